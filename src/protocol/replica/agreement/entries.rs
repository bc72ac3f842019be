//! The certificates that outlive a view, and their batches.
//!
//! A view change drops all slots, but these entries stay until a stable checkpoint covers them.
//! Prepared certificates go into this replica's view-changes. Commit certificates tell it what to
//! execute, and convince peers that are behind.

use super::slot::Slot;
use quorate_core::types::{Committee, Digest, Seq};
use quorate_message::batch::NULL;
use quorate_message::transport::SMALL_BYTES;
use quorate_message::{
    Batch, CommitCertificate, PeerMessage, PreparedCertificate, Signed, SlotStatus, Verified,
};
use std::collections::{BTreeMap, BTreeSet};

/// The certificates above the stable checkpoint, and the batches that they name.
pub(crate) struct Entries {
    /// For each number, the prepared certificate of the highest view (VC-5). The log has each
    /// certificate and its batch.
    prepared: BTreeMap<Seq, Verified<PreparedCertificate>>,
    decided: BTreeMap<Seq, Verified<CommitCertificate>>,
    /// All numbers from the stable checkpoint up to here are decided.
    decided_through: Seq,
    /// The batches of all certificates and accepted proposals. Never holds an unchecked batch,
    /// because this replica may propose its requests again.
    batches: BTreeMap<Digest, Batch>,
}

impl Entries {
    /// No entries yet, in an epoch that began at `start`.
    pub(crate) fn new(start: Seq) -> Entries {
        Entries {
            prepared: BTreeMap::new(),
            decided: BTreeMap::new(),
            decided_through: start,
            batches: BTreeMap::new(),
        }
    }

    /// Returns the prepared certificate of the highest view for a number.
    pub(crate) fn prepared(&self, seq: Seq) -> Option<&Verified<PreparedCertificate>> {
        self.prepared.get(&seq)
    }

    /// Returns all prepared certificates in the order of their numbers.
    pub(crate) fn all_prepared(
        &self,
    ) -> impl DoubleEndedIterator<Item = &Verified<PreparedCertificate>> + ExactSizeIterator {
        self.prepared.values()
    }

    /// Stores a prepared certificate, unless one of the same or a higher view is known.
    ///
    /// The highest view must win. A view-change with an older certificate could revive a batch that
    /// a later view has replaced (VC-5).
    pub(crate) fn add_prepared(&mut self, certificate: Verified<PreparedCertificate>) {
        let known = self.prepared.get(&certificate.seq());
        if known.is_none_or(|known| known.view() < certificate.view()) {
            self.prepared.insert(certificate.seq(), certificate);
        }
    }

    /// Returns the commit certificate for a number.
    pub(crate) fn decided(&self, seq: Seq) -> Option<&Verified<CommitCertificate>> {
        self.decided.get(&seq)
    }

    /// Whether a number has a commit certificate.
    pub(crate) fn is_decided(&self, seq: Seq) -> bool {
        self.decided.contains_key(&seq)
    }

    /// Returns the number of commit certificates.
    pub(crate) fn count_decided(&self) -> usize {
        self.decided.len()
    }

    /// Returns the highest decided number.
    pub(crate) fn last_decided(&self) -> Option<Seq> {
        self.decided.keys().next_back().copied()
    }

    /// Returns the last number up to which all numbers are decided.
    pub(crate) fn decided_through(&self) -> Seq {
        self.decided_through
    }

    pub(crate) fn add_decided(&mut self, certificate: Verified<CommitCertificate>) {
        let earlier = self.decided.insert(certificate.seq(), certificate);
        assert!(earlier.is_none(), "a decision is never replaced");
        self.advance_decided_through();
    }

    fn advance_decided_through(&mut self) {
        while self.is_decided(self.decided_through.next()) {
            self.decided_through = self.decided_through.next();
        }
    }

    /// Returns the commit certificate for a number, if its batch is here.
    pub(crate) fn executable(&self, seq: Seq) -> Option<&Verified<CommitCertificate>> {
        self.decided(seq).filter(|certificate| self.has_batch(certificate.digest()))
    }

    /// Returns up to `max` commit certificates from `start` on, for a peer. Small batches come with
    /// them.
    pub(crate) fn decided_from(&self, start: Seq, max: u64) -> Vec<PeerMessage> {
        let certificates = (start.0..start.plus(max).0).map_while(|seq| self.executable(Seq(seq)));
        let message = |certificate: &Verified<CommitCertificate>| {
            let batch =
                self.batch(certificate.digest()).filter(|batch| batch.size() <= SMALL_BYTES);
            PeerMessage::Decided(CommitCertificate::clone(certificate), batch.cloned())
        };
        certificates.map(message).collect()
    }

    /// Returns how far agreement on a number has come.
    pub(crate) fn status(&self, seq: Seq, slot: Option<&Slot>, committee: Committee) -> SlotStatus {
        if self.is_decided(seq) {
            return SlotStatus::Decided;
        }
        match slot.filter(|slot| slot.proposal.is_some() || slot.unaccepted.is_some()) {
            Some(slot) if slot.is_prepared(committee) => SlotStatus::Prepared,
            Some(_) => SlotStatus::Proposed,
            None => SlotStatus::Empty,
        }
    }

    /// Returns the accepted proposal of a slot with its batch, if both are here.
    pub(crate) fn proposal_message(&self, slot: &Slot) -> Option<PeerMessage> {
        let proposal =
            slot.proposal.as_ref().filter(|signed| self.has_batch(signed.body.digest))?;
        let batch = self.batch(proposal.body.digest).cloned();
        Some(PeerMessage::Propose(Signed::clone(proposal), batch))
    }

    /// Returns a batch. The null batch has none.
    pub(crate) fn batch(&self, digest: Digest) -> Option<&Batch> {
        self.batches.get(&digest)
    }

    /// Whether the batch with this digest is here. The null batch needs no storage.
    pub(crate) fn has_batch(&self, digest: Digest) -> bool {
        digest == NULL || self.batches.contains_key(&digest)
    }

    pub(crate) fn add_batch(&mut self, batch: Batch) {
        self.batches.insert(batch.digest(), batch);
    }

    /// Returns the number of batches.
    pub(crate) fn batches(&self) -> usize {
        self.batches.len()
    }

    /// Deletes the certificates up to a stable checkpoint.
    pub(crate) fn remove_through(&mut self, stable: Seq) {
        self.prepared.retain(|seq, _| *seq > stable);
        self.decided.retain(|seq, _| *seq > stable);
        self.decided_through = self.decided_through.max(stable);
        self.advance_decided_through();
    }

    /// The digests that a certificate or an accepted proposal names, even if the batch is missing.
    pub(crate) fn needed_batches(
        &self,
        accepted: impl Iterator<Item = Digest>,
    ) -> BTreeSet<Digest> {
        let prepared = self.prepared.values().map(|certificate| certificate.digest());
        let decided = self.decided.values().map(|certificate| certificate.digest());
        prepared.chain(decided).chain(accepted).collect()
    }

    pub(crate) fn take_batches_except(&mut self, needed: &BTreeSet<Digest>) -> Vec<Batch> {
        let unused: Vec<Digest> =
            self.batches.keys().copied().filter(|digest| !needed.contains(digest)).collect();
        unused.iter().filter_map(|digest| self.batches.remove(digest)).collect()
    }
}

#[cfg(feature = "testing")]
mod audit {
    use super::*;
    use quorate_core::audit::{Audit, Audited};
    use quorate_core::fields;

    impl Audited for Entries {
        fn audit(&self, audit: &mut Audit) {
            fields!(audit, self => Entries {
                counted: prepared, decided, batches;
                fixed: decided_through;
            });
            let window = audit.scale.window;
            audit.at_most("prepared certificates", prepared.len(), window);
            audit.at_most("commit certificates", decided.len(), window);
            audit.at_most("batches", batches.len(), 3 * window);
        }
    }
}
