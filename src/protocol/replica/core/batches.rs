//! Stores the contents of batches. The agreement itself only handles their digests.

use quorate_core::types::Digest;
use quorate_message::batch::NULL;
use quorate_message::{Batch, PeerMessage, Signed};
use quorate_pbft::Slot;
use std::collections::{BTreeMap, BTreeSet};

/// The batches of all certificates and accepted proposals. A batch whose client signatures nobody
/// has checked must never be stored here, because this replica may later propose its requests again
/// without checking them.
#[derive(Default)]
pub(crate) struct Batches {
    batches: BTreeMap<Digest, Batch>,
}

impl Batches {
    /// Returns the batch with this digest. Returns `None` for the null batch, which only fills a
    /// gap after a view change, and has no content.
    pub(crate) fn get(&self, digest: Digest) -> Option<&Batch> {
        self.batches.get(&digest)
    }

    /// Whether the batch with this digest is here. The null batch needs no storage.
    pub(crate) fn has(&self, digest: Digest) -> bool {
        digest == NULL || self.batches.contains_key(&digest)
    }

    /// Returns the number of batches.
    pub(crate) fn len(&self) -> usize {
        self.batches.len()
    }

    /// Returns the accepted proposal of a slot with its batch, if both are here.
    pub(crate) fn proposal_message(&self, slot: &Slot) -> Option<PeerMessage> {
        let proposal = slot.proposal().filter(|signed| self.has(signed.body.digest))?;
        let batch = self.get(proposal.body.digest).cloned();
        Some(PeerMessage::Propose(Signed::clone(proposal), batch))
    }

    pub(crate) fn add(&mut self, batch: Batch) {
        self.batches.insert(batch.digest(), batch);
    }

    pub(crate) fn take_except(&mut self, needed: &BTreeSet<Digest>) -> Vec<Batch> {
        let unused: Vec<Digest> =
            self.batches.keys().copied().filter(|digest| !needed.contains(digest)).collect();
        unused.iter().filter_map(|digest| self.batches.remove(digest)).collect()
    }

    /// Returns the batch for which this replica has voted, or `None` if that is the null batch.
    /// Panics if the batch is missing.
    pub(crate) fn voted_for(&self, digest: Digest) -> Option<Batch> {
        assert!(self.has(digest), "a replica keeps each batch that it has named to the agreement");
        self.get(digest).cloned()
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Batches {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Batches {
                counted: batches;
            });
            inspection.at_most("batches", batches.len(), 3 * inspection.scale.window);
        }
    }
}
