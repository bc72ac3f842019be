//! Decides which states are saved, and which are durable without that (CP-1, CP-6 to CP-8).
//!
//! A replica that signs a checkpoint promises that the state survives a crash. To write each such
//! state would repeat what the log has already: the batches that lead to it. So most states are
//! only **durable**: a start can compute them from a saved state and the log.
//!
//! ```text
//! saved                            stable
//!   ▼                                ▼
//!  1024 ── 1152 ── 1280 ── 1408 ── 1536 ── 1664 ── 1700 executed
//!   └───────── a start executes these batches again ────┘
//! ```
//!
//! The more batches follow the saved state, the longer a start takes. So their **effort** is added
//! up, and at a limit the stable state is saved in the background.

use quorate_core::types::{Digest, Seq};
use quorate_message::{Batch, CheckpointCertificate};
use quorate_state::Work;

/// What a batch counts besides its size: a start reads its votes, and verifies its certificate.
const BATCH_BYTES: u64 = 4 << 10;

/// A second of work counts as this many bytes.
const BYTES_PER_SECOND: u64 = 16 << 20;

/// A state that less effort separates from a saved one is saved in some tens of milliseconds.
pub(crate) const SMALL_EFFORT: u64 = 8 << 20;

/// The effort to execute a batch again at a start, in bytes.
pub(crate) fn effort_of(batch: Option<&Batch>, work: Work) -> u64 {
    let of_size = BATCH_BYTES + batch.map_or(0, Batch::size) as u64;
    let of_work = work.0 / (1_000_000_000 / BYTES_PER_SECOND);
    of_size.max(of_work)
}

/// A state at a checkpoint.
#[derive(Clone, Copy)]
pub(super) struct Milestone {
    pub(super) seq: Seq,
    pub(super) digest: Digest,
    /// The effort of all batches that this process had executed by then.
    pub(super) effort: u64,
}

/// The states that are on disk, or on their way there.
#[derive(Default)]
pub(super) struct SavedStates {
    /// The latest saved state from which the log leads to the current one. None after a state
    /// transfer or in a new epoch, until its first state is saved.
    latest: Option<Milestone>,
    /// The states that are being written, in ascending order.
    pending: Vec<Milestone>,
    /// The latest saved state that is known to have a certificate on disk.
    certified: Seq,
    /// A state at or above this one is saved soon, however little effort that spares.
    required: Seq,
}

impl SavedStates {
    /// The state below which the log may be deleted (CP-8).
    pub(super) fn certified(&self) -> Seq {
        self.certified
    }

    /// Has a state saved once the stable checkpoint is at least this one.
    pub(super) fn require(&mut self, seq: Seq) {
        self.required = self.required.max(seq);
    }

    /// Whether a new state must be saved before it is durable (CP-6).
    pub(super) fn must_save(&self, seq: Seq, ends_epoch: bool) -> bool {
        match self.pending.last().or(self.latest.as_ref()) {
            // A start executes no batches of an earlier epoch, so the next one needs this state.
            Some(newest) => ends_epoch && newest.seq < seq,
            None => true,
        }
    }

    /// Whether the log makes a state durable (CP-1, CP-6).
    ///
    /// The records of its batches may not be synced yet. But they precede those of the vote and of
    /// the stable checkpoint, which rely on them (ST-7).
    pub(super) fn reproduces(&self, seq: Seq, ends_epoch: bool) -> bool {
        self.latest.is_some_and(|latest| !ends_epoch || latest.seq == seq)
    }

    /// Whether the stable state should be saved (CP-7).
    pub(super) fn is_due(&self, stable: Milestone, limit: u64) -> bool {
        // A state that is being written may make this one unnecessary. And saving a state deletes
        // those above it, for which we may have voted.
        let Some(latest) = self.latest.filter(|_| self.pending.is_empty()) else { return false };
        let is_uncertified = self.certified < latest.seq;
        let is_required = latest.seq < self.required && self.required <= stable.seq;
        stable.seq > latest.seq
            && (is_uncertified || is_required || self.effort_up_to(stable) >= limit)
    }

    /// Whether saving lags so far behind that no further checkpoint may become durable (CP-7).
    ///
    /// Only the batches up to the stable checkpoint count, because saving that state always ends
    /// the wait. If later ones counted, a single heavy interval would stop all replicas for ever.
    pub(super) fn is_overdue(&self, stable: Milestone, limit: u64) -> bool {
        self.effort_up_to(stable) >= limit.saturating_mul(2).max(1)
    }

    #[cfg(any(test, feature = "testing"))]
    pub(super) fn is_saving(&self) -> bool {
        !self.pending.is_empty()
    }

    pub(super) fn effort_up_to(&self, state: Milestone) -> u64 {
        self.latest.map_or(0, |latest| state.effort.saturating_sub(latest.effort))
    }

    pub(super) fn begin_saving(&mut self, state: Milestone) {
        let newest = self.pending.last().or(self.latest.as_ref());
        assert!(newest.is_none_or(|newest| newest.seq < state.seq), "it would delete a later one");
        self.pending.push(state);
    }

    /// Handles the report that a state is on disk. Returns whether it was still expected.
    pub(super) fn on_saved(&mut self, seq: Seq, digest: Digest, stable: Seq) -> bool {
        // A state transfer may have replaced a wrong state at this number while it was being
        // written. The report for that one must not stand for the new one.
        let is_reported = |state: &Milestone| state.seq == seq && state.digest == digest;
        let Some(index) = self.pending.iter().position(is_reported) else { return false };
        self.latest = self.pending.drain(..=index).next_back();

        // Up to the stable checkpoint, we only save states that were stable when we began.
        if seq <= stable {
            self.certified = self.certified.max(seq);
        }
        true
    }

    /// Notes a certificate that is in the log, or is part of an epoch proof.
    pub(super) fn on_certificate(&mut self, certificate: &CheckpointCertificate) {
        let is_for_latest = self.latest.is_some_and(|latest| {
            latest.seq == certificate.seq() && latest.digest == certificate.digest()
        });
        if is_for_latest {
            self.certified = self.certified.max(certificate.seq());
        }
    }

    /// Notes a state that a start has found on disk.
    pub(super) fn restore(&mut self, state: Milestone) {
        self.latest = Some(state);
    }

    /// Forgets the states below a number, from which the log does not lead to the later ones.
    pub(super) fn forget_below(&mut self, seq: Seq) {
        self.latest = self.latest.filter(|latest| latest.seq >= seq);
        self.pending.retain(|state| state.seq >= seq);
    }

    /// Forgets all states, because the next one replaces them.
    pub(super) fn forget_all(&mut self) {
        self.latest = None;
        self.pending.clear();
    }
}

#[cfg(any(test, feature = "testing"))]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for SavedStates {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => SavedStates {
                counted: pending;
                fixed: latest, certified, required;
            });
            // The last state of an epoch may wait behind one other.
            inspection.at_most("states that are being saved", pending.len(), 2);
        }
    }
}
