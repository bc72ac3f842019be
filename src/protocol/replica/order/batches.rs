//! Stores the contents of batches. The agreement itself only handles their digests.

use crate::observation::observe;
use crate::sync::fetches::{Missing, Whereabouts};
use crate::{Chore, Replica};
use quorate_core::types::{Digest, Seq};
use quorate_message::batch::NULL;
use quorate_message::{Batch, PeerMessage, Reject, Signed};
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

    fn take_except(&mut self, needed: &BTreeSet<Digest>) -> Vec<Batch> {
        let unused: Vec<Digest> =
            self.batches.keys().copied().filter(|digest| !needed.contains(digest)).collect();
        unused.iter().filter_map(|digest| self.batches.remove(digest)).collect()
    }

    /// Returns the batch for which this replica has voted, or `None` if that is the null batch.
    /// Panics if the batch is missing.
    pub(super) fn voted_for(&self, digest: Digest) -> Option<Batch> {
        assert!(self.has(digest), "a replica keeps each batch that it has named to the agreement");
        self.get(digest).cloned()
    }
}

impl Replica {
    pub(crate) fn fetch_batch(&mut self, digest: Digest, whereabouts: Whereabouts) {
        self.sync.fetch_batch(digest, whereabouts, observe!(self), &mut self.out);
    }

    /// Handles a batch that this replica fetched by its digest.
    pub(crate) fn on_batch(&mut self, batch: Batch) -> Result<(), Reject> {
        let digest = batch.digest();

        // A batch carries no signature of a replica, so any peer can make one up. We keep it only
        // if an accepted proposal names its digest, or if we are fetching it. Otherwise a peer
        // could fill our memory.
        let is_proposed =
            self.agreement.views().accepted(Seq::GENESIS).any(|(_, other)| other == digest);
        if !is_proposed && !self.sync.fetches.contains(Missing::Batch(digest)) {
            return Err(Reject::Unrequested);
        }

        self.store_batch(batch);
        self.due.new_view = true;
        Ok(())
    }

    /// Keeps a batch that a certificate or an accepted proposal names.
    pub(crate) fn store_batch(&mut self, batch: Batch) {
        self.sync.fetches.remove(Missing::Batch(batch.digest()));
        self.agreement.on_batch(batch.digest());
        self.batches.add(batch);
    }

    /// Deletes the batches that no certificate and no accepted proposal names, and stops fetching
    /// items that are no longer needed.
    pub(crate) fn delete_unused_batches(&mut self) {
        let needed = self.agreement.retain_needed_batches();
        let unused = self.batches.take_except(&needed);
        if !unused.is_empty() {
            self.out.chore(Chore::free(unused));
        }
        let stable = self.stable();
        let is_active = self.is_active();
        self.sync.fetches.retain(|item| match item {
            // During a view change, the new primary also fetches batches that others have prepared.
            Missing::Batch(digest) => !is_active || needed.contains(&digest),
            Missing::Proposal(seq) => seq > stable,
        });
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
