//! Ed25519 verification by ZIP 215, with `ed25519-zebra`.

use super::{Check, Scheme};
use crate::types::Digest;
use ed25519_zebra::{Signature, VerificationKey, VerificationKeyBytes, batch};
use rand_core::{Infallible, TryCryptoRng, TryRng, utils};

/// The signature scheme of all nodes and clients. Single checks and batches always agree (ID-3).
#[derive(Clone, Copy, Debug, Default)]
pub struct Ed25519;

impl Scheme for Ed25519 {
    fn verify(&self, check: &Check) -> bool {
        let signature = Signature::from_bytes(&check.signature.0);
        VerificationKey::try_from(check.key.0)
            .is_ok_and(|key| key.verify(&signature, &check.statement).is_ok())
    }

    fn verify_all(&self, checks: &[Check]) -> bool {
        if checks.len() < 2 {
            return checks.iter().all(|check| self.verify(check));
        }
        let mut batch = batch::Verifier::new();
        for check in checks {
            let key = VerificationKeyBytes::from(check.key.0);
            batch.queue((key, Signature::from_bytes(&check.signature.0), &check.statement));
        }
        batch.verify(Coefficients::of(checks)).is_ok()
    }
}

/// The source of a batch's coefficients. It is seeded with a hash of the whole batch, so nobody can
/// choose signatures after seeing the coefficients, and verification needs no system randomness.
struct Coefficients {
    seed: Digest,
    counter: u64,
}

impl Coefficients {
    fn of(checks: &[Check]) -> Coefficients {
        let digest = |check: &Check| {
            Digest::of_parts(&[&check.key.0, &check.signature.0, &check.statement]).0
        };
        let seed = Digest::of(&checks.iter().flat_map(digest).collect::<Vec<u8>>());
        Coefficients { seed, counter: 0 }
    }
}

impl TryRng for Coefficients {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        utils::next_word_via_fill(self)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        utils::next_word_via_fill(self)
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        for chunk in bytes.chunks_mut(32) {
            self.counter += 1;
            let block = Digest::of_parts(&[&self.seed.0, &self.counter.to_le_bytes()]);
            chunk.copy_from_slice(&block.0[..chunk.len()]);
        }
        Ok(())
    }
}

impl TryCryptoRng for Coefficients {}
