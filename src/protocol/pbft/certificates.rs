//! The certificates that outlive a view.
//!
//! A view change drops all proposals and votes, but certificates stay until a stable checkpoint
//! covers them. Prepared certificates go into this replica's view-changes. Commit certificates tell
//! the replica what to execute, and convince peers that are behind.

use crate::{CommitCertificate, PreparedCertificate, Verified};
use quorate_core::types::{Digest, Seq};
use std::collections::BTreeMap;

/// The certificates above the stable checkpoint.
#[cfg_attr(test, derive(Clone, Hash))]
pub struct Certificates {
    /// For each sequence number, the prepared certificate of the highest view (VC-5). The log has
    /// each certificate and its batch.
    prepared: BTreeMap<Seq, Verified<PreparedCertificate>>,
    decided: BTreeMap<Seq, Verified<CommitCertificate>>,
    /// All sequence numbers from the stable checkpoint up to here are decided.
    decided_through: Seq,
}

impl Certificates {
    /// No certificates yet, in an epoch that began at `start`.
    pub(crate) fn new(start: Seq) -> Certificates {
        Certificates { prepared: BTreeMap::new(), decided: BTreeMap::new(), decided_through: start }
    }

    /// Returns the prepared certificate of the highest view for a sequence number.
    pub fn prepared(&self, seq: Seq) -> Option<&Verified<PreparedCertificate>> {
        self.prepared.get(&seq)
    }

    /// Returns all prepared certificates in the order of their sequence numbers.
    pub fn all_prepared(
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

    /// Returns the commit certificate for a sequence number.
    pub fn decided(&self, seq: Seq) -> Option<&Verified<CommitCertificate>> {
        self.decided.get(&seq)
    }

    /// Whether a sequence number has a commit certificate.
    pub fn is_decided(&self, seq: Seq) -> bool {
        self.decided.contains_key(&seq)
    }

    /// Returns the number of commit certificates.
    pub fn count_decided(&self) -> usize {
        self.decided.len()
    }

    /// Returns the highest decided sequence number.
    pub fn last_decided(&self) -> Option<Seq> {
        self.decided.keys().next_back().copied()
    }

    /// Returns the highest sequence number up to which all batches are decided, without a gap.
    pub fn decided_through(&self) -> Seq {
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

    /// Deletes the certificates up to a stable checkpoint.
    pub(crate) fn remove_through(&mut self, stable: Seq) {
        self.prepared.retain(|seq, _| *seq > stable);
        self.decided.retain(|seq, _| *seq > stable);
        self.decided_through = self.decided_through.max(stable);
        self.advance_decided_through();
    }

    /// The batches that the certificates name.
    pub(crate) fn digests(&self) -> impl Iterator<Item = Digest> {
        let prepared = self.prepared.values().map(|certificate| certificate.digest());
        prepared.chain(self.decided.values().map(|certificate| certificate.digest()))
    }
}

#[cfg(any(test, feature = "testing"))]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Certificates {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Certificates {
                counted: prepared, decided;
                fixed: decided_through;
            });
            let window = inspection.scale.window;
            inspection.at_most("prepared certificates", prepared.len(), window);
            inspection.at_most("commit certificates", decided.len(), window);
        }
    }
}
