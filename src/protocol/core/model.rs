//! Cheap signatures for simulations.
//!
//! A modelled signature is a keyed checksum. The public key suffices to forge one, but simulated
//! byzantine replicas only use their own [`ModelSigner`]. Production builds omit this module.

use crate::crypto::{
    Check, Ed25519, PublicKey, Scheme, SecretKey, Signature, Signer, SignerFactory, ed25519_signer,
};
use std::sync::{Arc, OnceLock};

fn checksum(key: &[u8; 32], statement: &[u8]) -> Signature {
    let mut lanes = [0x9e37_79b9_7f4a_7c15u64, 0xc2b2_ae3d_27d4_eb4f];
    let mut mix = |word: u64| {
        lanes[0] = (lanes[0] ^ word).wrapping_mul(0xff51_afd7_ed55_8ccd).rotate_left(29);
        lanes[1] = (lanes[1].wrapping_add(word)).wrapping_mul(0xc4ce_b9fe_1a85_ec53) ^ lanes[0];
    };
    let (words, rest) = statement.as_chunks();
    for word in key.as_chunks().0.iter().chain(words) {
        mix(u64::from_le_bytes(*word));
    }
    if !rest.is_empty() {
        let mut word = [0; 8];
        word[..rest.len()].copy_from_slice(rest);
        mix(u64::from_le_bytes(word));
    }
    mix(statement.len() as u64);
    let mut bytes = [0; 64];
    bytes[..8].copy_from_slice(&lanes[0].to_le_bytes());
    bytes[8..16].copy_from_slice(&lanes[1].to_le_bytes());
    Signature(bytes)
}

/// Signs with a modelled key.
#[derive(Clone, Copy)]
pub struct ModelSigner(pub PublicKey);

impl Signer for ModelSigner {
    fn sign(&self, statement: &[u8]) -> Signature {
        checksum(&self.0.0, statement)
    }

    fn key(&self) -> PublicKey {
        self.0
    }
}

/// Verifies modelled signatures.
#[derive(Clone, Copy, Debug, Default)]
pub struct Model;

impl Scheme for Model {
    fn verify(&self, check: &Check) -> bool {
        checksum(&check.key.0, &check.statement) == check.signature
    }
}

/// Signature scheme of a simulation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Signatures {
    /// Cheap checksums.
    #[default]
    Modelled,
    /// Ed25519, as in a node.
    Real,
}

/// Maximum number of keys with an index.
const MAX_KEYS: usize = 128;

/// Returns the seed of the key with an index.
pub fn seed(index: usize) -> [u8; 32] {
    [u8::try_from(index + 1).expect("fewer keys than a byte counts"); 32]
}

/// Returns the first `count` public keys.
///
/// Both schemes use the same keys, because a genesis accepts only points of the curve.
pub fn public_keys(count: usize) -> Vec<PublicKey> {
    static KEYS: OnceLock<Vec<PublicKey>> = OnceLock::new();
    let all = KEYS.get_or_init(|| {
        (0..MAX_KEYS).map(|index| SecretKey::from_seed(&seed(index)).public()).collect()
    });
    all[..count].to_vec()
}

fn modelled_signer(seed: &[u8; 32]) -> (PublicKey, Arc<dyn Signer>) {
    let key = SecretKey::from_seed(seed).public();
    (key, Arc::new(ModelSigner(key)))
}

impl Signatures {
    /// Returns the function that creates signers.
    pub fn factory(self) -> SignerFactory {
        match self {
            Signatures::Modelled => modelled_signer,
            Signatures::Real => ed25519_signer,
        }
    }

    /// Returns the key at this index, with its signer.
    pub fn identity(self, index: usize) -> (PublicKey, Arc<dyn Signer>) {
        (public_keys(index + 1)[index], Arc::from(self.signer(index)))
    }

    /// Returns the signer for the key at this index.
    pub fn signer(self, index: usize) -> Box<dyn Signer> {
        match self {
            Signatures::Modelled => Box::new(ModelSigner(public_keys(index + 1)[index])),
            Signatures::Real => Box::new(SecretKey::from_seed(&seed(index))),
        }
    }
}

impl Scheme for Signatures {
    fn verify(&self, check: &Check) -> bool {
        match self {
            Signatures::Modelled => Model.verify(check),
            Signatures::Real => Ed25519.verify(check),
        }
    }

    fn verify_all(&self, checks: &[Check]) -> bool {
        match self {
            Signatures::Modelled => Model.verify_all(checks),
            Signatures::Real => Ed25519.verify_all(checks),
        }
    }
}
