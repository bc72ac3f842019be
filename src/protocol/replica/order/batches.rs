//! Fetches, keeps and deletes the batches that the agreement needs.

use crate::sync::fetches::{Missing, Whereabouts};
use crate::{Chore, Replica};
use quorate_core::types::{Digest, Seq};
use quorate_message::{Batch, DropReason};

impl Replica {
    pub(crate) fn fetch_batch(&mut self, digest: Digest, whereabouts: Whereabouts) {
        self.sync.fetch_batch(digest, whereabouts, &self.core, &mut self.out);
    }

    /// Handles a batch that this replica fetched by its digest.
    pub(crate) fn on_batch(&mut self, batch: Batch) -> Result<(), DropReason> {
        let digest = batch.digest();

        // A batch carries no signature of a replica, so any peer can make one up. We keep it only
        // if an accepted proposal names its digest, or if we are fetching it. Otherwise a peer
        // could fill our memory.
        let is_proposed =
            self.core.agreement.views().accepted(Seq::GENESIS).any(|(_, other)| other == digest);
        if !is_proposed && !self.sync.fetches().contains(Missing::Batch(digest)) {
            return Err(DropReason::Unrequested);
        }

        self.store_batch(batch);
        self.due.new_view = true;
        Ok(())
    }

    /// Keeps a batch that a certificate or an accepted proposal names.
    pub(crate) fn store_batch(&mut self, batch: Batch) {
        self.sync.on_found(Missing::Batch(batch.digest()));
        self.core.agreement.on_batch(batch.digest());
        self.core.batches.add(batch);
    }

    /// Deletes the batches that no certificate and no accepted proposal names, and stops fetching
    /// items that are no longer needed.
    pub(crate) fn delete_unused_batches(&mut self) {
        let needed = self.core.agreement.retain_needed_batches();
        let unused = self.core.batches.take_except(&needed);
        if !unused.is_empty() {
            self.out.chore(Chore::free(unused));
        }
        let stable = self.stable();
        let is_active = self.is_active();
        self.sync.retain_fetches(|item| match item {
            // During a view change, the new primary also fetches batches that others have prepared.
            Missing::Batch(digest) => !is_active || needed.contains(&digest),
            Missing::Proposal(seq) => seq > stable,
        });
    }
}
