//! Voting keys: a replica signs the votes of each epoch with another key (EP-2).

use super::{PublicKey, SecretKey, Signer};
use crate::types::Digest;
use bincode::{Decode, Encode};
use std::fmt;
use std::sync::Arc;
use zeroize::Zeroize;

/// Creates the signer of a seed, and its public key. Simulations use a cheaper scheme than nodes.
pub type SignerFactory = fn(&[u8; 32]) -> (PublicKey, Arc<dyn Signer>);

/// Creates an Ed25519 signer.
pub fn ed25519_signer(seed: &[u8; 32]) -> (PublicKey, Arc<dyn Signer>) {
    let key = SecretKey::from_seed(seed);
    (key.public(), Arc::new(key))
}

/// The seed of a voting key. Erased from memory when dropped, and never printed.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct VotingSecret([u8; 32]);

impl VotingSecret {
    /// The secret with this seed, which must come from a secure random source.
    pub fn new(seed: [u8; 32]) -> VotingSecret {
        VotingSecret(seed)
    }

    /// The secret of the key that follows this one.
    ///
    /// `random` is new in each process. So a previous copy of this secret does not give the next
    /// one.
    pub fn next(&self, random: &[u8; 32]) -> VotingSecret {
        VotingSecret(Digest::of_parts(&[b"quorate1 nextkey", random, &self.0]).0)
    }

    /// Creates the signer, and its public key.
    pub fn signer(&self, create: SignerFactory) -> (PublicKey, Arc<dyn Signer>) {
        create(&self.0)
    }
}

impl Drop for VotingSecret {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

impl fmt::Debug for VotingSecret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "VotingSecret(..)")
    }
}
