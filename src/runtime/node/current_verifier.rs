//! The verifier of the current epoch, which all threads share.

use quorate_core::crypto::Ed25519;
use quorate_core::sync::RwLock;
use quorate_message::{ActiveEpoch, Verifier};
use std::sync::Arc;

/// Holds the verifier of the replica's current epoch.
pub(super) struct CurrentVerifier(RwLock<Arc<Verifier<Ed25519>>>);

impl CurrentVerifier {
    pub(super) fn new(epoch: Arc<ActiveEpoch>) -> CurrentVerifier {
        CurrentVerifier(RwLock::new(Arc::new(Verifier::for_epoch(epoch, Ed25519))))
    }

    /// Returns the current verifier.
    pub(super) fn get(&self) -> Arc<Verifier<Ed25519>> {
        Arc::clone(&self.0.read())
    }

    /// Replaces the verifier if the replica has begun another epoch. Returns whether it has.
    pub(super) fn follow(&self, epoch: &Arc<ActiveEpoch>) -> bool {
        let before = self.get();
        if before.epoch().number() == epoch.number() {
            return false;
        }
        let verifier = Verifier::for_epoch(Arc::clone(epoch), Ed25519);
        *self.0.write() = Arc::new(verifier);
        true
    }
}
