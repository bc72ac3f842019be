//! Evidence against faulty replicas, which ends their views (EV-1, VC-21).
//!
//! Evidence is a pair of conflicting messages that one replica has signed. Safety does not need it.
//! But a primary that equivocates can delay all requests without ever exceeding a timeout. Evidence
//! ends such a primary's view at once. It is valid only in the epoch in which the messages were
//! signed.

use quorate_core::types::{ReplicaId, View};
use quorate_core::wire;
use quorate_message::{ActiveEpoch, Evidence, Verified};
use std::mem::discriminant;
use std::sync::Arc;

/// Maximum records of evidence kept.
pub const MAX_EVIDENCE: usize = 64;

/// Maximum size of a record of evidence, in bytes. Two conflicting new-views can be very large.
const MAX_EVIDENCE_BYTES: u64 = 4 << 20;

/// Maximum size of a record of evidence that is written again when the log is compacted, in bytes.
/// Larger records may be lost in a restart. The only consequence is that the accused replica can
/// become the primary again. Operators still have the evidence, because the node keeps a copy for
/// them in a separate file.
pub const MAX_REPEATED_EVIDENCE_BYTES: usize = 64 << 10;

/// Whether two records accuse the same replica of the same kind of conflict.
fn is_same_accusation(first: &Evidence, second: &Evidence) -> bool {
    first.accused() == second.accused() && discriminant(first) == discriminant(second)
}

/// The proofs from this epoch that a replica has signed conflicting messages. This replica skips
/// the views in which such a replica would be the primary.
pub(crate) struct Accusations {
    epoch: Arc<ActiveEpoch>,
    records: Vec<Verified<Evidence>>,
    /// Ignores evidence against primaries. Only the simulator can set it.
    tolerates_faulty_primaries: bool,
}

impl Accusations {
    pub(crate) fn new(epoch: Arc<ActiveEpoch>) -> Accusations {
        Accusations { epoch, records: Vec::new(), tolerates_faulty_primaries: false }
    }

    #[cfg(feature = "testing")]
    pub(crate) fn tolerate_faulty_primaries(&mut self) {
        self.tolerates_faulty_primaries = true;
    }

    /// Drops the evidence of the epoch that ended.
    pub(crate) fn begin_epoch(&mut self, epoch: Arc<ActiveEpoch>) {
        self.epoch = epoch;
        self.records.clear();
    }

    pub(crate) fn all(&self) -> &[Verified<Evidence>] {
        &self.records
    }

    /// Keeps evidence, unless it adds nothing or exceeds a limit. Returns whether it was added.
    ///
    /// One record for each replica and kind is enough.
    pub(crate) fn add(&mut self, evidence: &Verified<Evidence>) -> bool {
        let is_known = self.records.iter().any(|known| is_same_accusation(known, evidence));
        let is_full = self.records.len() >= MAX_EVIDENCE;
        let max_bytes = self.epoch.parameters.max_evidence_bytes(self.epoch.committee());
        let is_large =
            || wire::size::<Evidence>(evidence) as u64 > max_bytes.min(MAX_EVIDENCE_BYTES);
        if is_known || is_full || is_large() {
            return false;
        }
        self.records.push(evidence.clone());
        true
    }

    /// Restores evidence from the log, which may contain the same record several times.
    pub(crate) fn restore(&mut self, evidence: Verified<Evidence>) {
        if !self.records.contains(&evidence) {
            self.records.push(evidence);
        }
    }

    /// The records that are written again when the log is compacted, so that they survive a
    /// restart.
    pub(crate) fn repeated(&self) -> impl Iterator<Item = Evidence> {
        let small = self
            .records
            .iter()
            .map(|evidence| &**evidence)
            .filter(|evidence| wire::size(*evidence) <= MAX_REPEATED_EVIDENCE_BYTES);
        small.cloned()
    }

    /// The smallest evidence against a replica.
    pub(crate) fn against(&self, replica: ReplicaId) -> Option<&Verified<Evidence>> {
        let evidence = self.records.iter().filter(|evidence| evidence.accused() == replica);
        evidence.min_by_key(|evidence| wire::size::<Evidence>(evidence))
    }

    /// Whether this replica skips a view, because its primary is proven faulty (VC-21).
    ///
    /// With evidence against more than `f` replicas, this replica skips no view, because the view
    /// changes might otherwise never end.
    pub(crate) fn skips(&self, view: View) -> bool {
        let committee = self.epoch.committee();
        let primary = committee.primary(view);
        let is_faulty = |id: &ReplicaId| self.records.iter().any(|known| known.accused() == *id);
        is_faulty(&primary)
            && !self.tolerates_faulty_primaries
            && committee.replicas().filter(is_faulty).count() <= committee.faults()
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Accusations {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Accusations {
                counted: records;
                single: epoch;
                fixed: tolerates_faulty_primaries;
            });
            inspection.is_current("the committee for evidence", self.epoch.committee());
            for record in records {
                inspection.only_members("evidence", [&record.accused()]);
                let alike = records.iter().filter(|other| is_same_accusation(record, other));
                inspection.at_most("records of one accusation", alike.count(), 1);
            }
            inspection.at_most("records of evidence", records.len(), MAX_EVIDENCE);
        }
    }
}
