//! The verifier of the present epoch, which all threads share.

use quorate_core::crypto::Listed;
use quorate_message::{ActiveEpoch, Verifier};
use std::sync::{Arc, PoisonError, RwLock};

/// Holds the verifier of the replica's present epoch.
pub(super) struct CurrentVerifier(RwLock<Arc<Verifier<Arc<Listed>>>>);

impl CurrentVerifier {
    pub(super) fn new(epoch: Arc<ActiveEpoch>, keys: Listed) -> CurrentVerifier {
        CurrentVerifier(RwLock::new(Arc::new(Verifier::for_epoch(epoch, Arc::new(keys)))))
    }

    /// Returns the present verifier.
    pub(super) fn get(&self) -> Arc<Verifier<Arc<Listed>>> {
        Arc::clone(&self.0.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Replaces the verifier if the replica has begun another epoch. Returns whether it has.
    pub(super) fn follow(&self, epoch: &Arc<ActiveEpoch>) -> bool {
        let before = self.get();
        if before.epoch().number() == epoch.number() {
            return false;
        }
        let keys = before.scheme().with_replicas(&epoch.voting_keys());
        let verifier = Verifier::for_epoch(Arc::clone(epoch), Arc::new(keys));
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(verifier);
        true
    }
}
