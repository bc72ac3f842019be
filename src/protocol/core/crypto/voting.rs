//! Voting keys: a replica signs the votes of each epoch with another key (EP-2).

use super::{PublicKey, SecretKey, Signer, erasing_stack};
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
///
/// The bytes are on the heap and all clones share them, so moving a secret leaves no copy behind.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct VotingSecret(Arc<Seed>);

#[derive(PartialEq, Eq, Encode, Decode)]
struct Seed([u8; 32]);

impl VotingSecret {
    /// The secret with the seed that `create` returns, which must come from a secure random source.
    /// It is a function so that the caller has no copy on its stack.
    pub fn new(create: impl FnOnce() -> [u8; 32]) -> VotingSecret {
        erasing_stack(|| VotingSecret(Arc::new(Seed(create()))))
    }

    /// The secret of the key that follows this one.
    ///
    /// `random` is new in each process. So a previous copy of this secret does not give the next
    /// one.
    pub fn next(&self, random: &[u8; 32]) -> VotingSecret {
        VotingSecret::new(|| Digest::of_parts(&[b"quorate1 nextkey", random, self.seed()]).0)
    }

    /// Creates the signer, and its public key.
    pub fn signer(&self, create: SignerFactory) -> (PublicKey, Arc<dyn Signer>) {
        create(self.seed())
    }

    fn seed(&self) -> &[u8; 32] {
        let Seed(bytes) = &*self.0;
        bytes
    }
}

impl Drop for Seed {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

impl fmt::Debug for VotingSecret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "VotingSecret(..)")
    }
}
