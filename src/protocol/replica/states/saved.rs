//! Decides which states are written to disk, and which are durable without being written (CP-1,
//! CP-6 to CP-8).
//!
//! A replica that signs a checkpoint promises that the state survives a crash. To write each such
//! state would repeat what the log has already: the batches that lead to it. So most states are
//! only **durable**: a restart can compute them from a saved state and the log.
//!
//! ```text
//! saved                            stable
//!   ▼                                ▼
//!  1024 ── 1152 ── 1280 ── 1408 ── 1536 ── 1664 ── 1700 executed
//!   └──────── a restart executes these batches again ───┘
//! ```
//!
//! The more batches follow the saved state, the longer a restart takes. So their **effort** (the
//! estimated cost of replaying them) is added up, and at a limit the stable state is saved in the
//! background.

use quorate_core::types::{Digest, Seq};
use quorate_message::{Batch, CheckpointCertificate};
use quorate_state::Work;

/// The fixed cost of replaying a batch after a restart, in bytes, which is added to the batch's
/// size. It accounts for reading the batch's votes and verifying its certificate.
const BATCH_BYTES: u64 = 4 << 10;

/// The cost of replaying the log after a restart is estimated in bytes. To convert execution time
/// to that unit, one second counts as this many bytes.
const BYTES_PER_SECOND: u64 = 16 << 20;

/// If replaying the batches since the last saved state would cost less than this (see `effort_of`),
/// so little has changed that saving the state takes only some tens of milliseconds.
pub(crate) const SMALL_EFFORT: u64 = 8 << 20;

/// Estimates the cost ("effort") of executing a batch again after a restart. The unit is bytes: the
/// result is the batch's size or its execution time converted to bytes, whichever is larger.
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
    /// The estimated cost of replaying all batches that this process had executed when it reached
    /// this state. The difference between two states is the cost of getting from one to the other
    /// after a restart.
    pub(super) effort: u64,
}

/// The states that are on disk, or on their way there.
#[derive(Default)]
pub(super) struct SavedStates {
    /// The latest saved state from which replaying the log would reproduce the current state. None
    /// after a state transfer or in a new epoch, until its first state is saved.
    latest: Option<Milestone>,
    /// The states that are being written, in ascending order.
    pending: Vec<Milestone>,
    /// The latest saved state that is known to have its checkpoint certificate on disk, too.
    certified: Seq,
    /// The log is damaged up to this sequence number, so a restart could not replay it. A state at
    /// or above this number must therefore be saved soon, even if no routine save is due.
    required: Seq,
}

impl SavedStates {
    /// The latest checkpoint whose state and certificate are both on disk. The log below it may be
    /// deleted (CP-8).
    pub(super) fn certified(&self) -> Seq {
        self.certified
    }

    /// Requests a save as soon as the stable checkpoint has reached `seq`.
    pub(super) fn require(&mut self, seq: Seq) {
        self.required = self.required.max(seq);
    }

    /// Whether a new state must itself be written to disk in order to survive a crash, because
    /// replaying the log could not reproduce it (CP-6).
    pub(super) fn must_save(&self, seq: Seq, ends_epoch: bool) -> bool {
        match self.pending.last().or(self.latest.as_ref()) {
            // A restart does not replay the batches of earlier epochs, so the last state of an
            // epoch must be on disk for the next epoch to start from.
            Some(newest) => ends_epoch && newest.seq < seq,
            None => true,
        }
    }

    /// Whether a restart could reproduce the state at `seq` from the latest saved state and the
    /// log, which makes it durable (CP-1, CP-6).
    ///
    /// The log records of the state's batches may not be synced yet. That is safe, because the
    /// records of our checkpoint vote and of the stable checkpoint come later in the log, so
    /// syncing either of them also syncs the batches (ST-7).
    pub(super) fn reproduces(&self, seq: Seq, ends_epoch: bool) -> bool {
        self.latest.is_some_and(|latest| !ends_epoch || latest.seq == seq)
    }

    /// Whether the stable state should be saved (CP-7).
    pub(super) fn is_due(&self, stable: Milestone, limit: u64) -> bool {
        // We begin no save while another one is running, for two reasons. First, the running save
        // might make a new one unnecessary. Second, it might be writing a later state, whose
        // checkpoint we have signed. Saving the stable state would delete that later state, because
        // each save deletes the saved states above it.
        let Some(latest) = self.latest.filter(|_| self.pending.is_empty()) else { return false };
        let is_uncertified = self.certified < latest.seq;
        let is_required = latest.seq < self.required && self.required <= stable.seq;
        stable.seq > latest.seq
            && (is_uncertified || is_required || self.effort_up_to(stable) >= limit)
    }

    /// Whether saving lags so far behind that a restart would have to replay twice the `limit`. New
    /// checkpoints must then wait to be signed until a save has finished (CP-7).
    ///
    /// Only the batches up to the stable checkpoint count, so that saving the stable state always
    /// ends the wait. If later batches counted, too, a single checkpoint interval with heavy
    /// batches could exceed the limit by itself, and stop all replicas for ever.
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
        // We compare the digest, too, because a state transfer may have replaced a wrong state at
        // this sequence number while it was being written. The report for the wrong state must not
        // make us believe that the new one is on disk.
        let is_reported = |state: &Milestone| state.seq == seq && state.digest == digest;
        let Some(index) = self.pending.iter().position(is_reported) else { return false };
        self.latest = self.pending.drain(..=index).next_back();

        // A state at or below the stable checkpoint is known to be certified, because we save such
        // a state only if it was stable when the save began.
        if seq <= stable {
            self.certified = self.certified.max(seq);
        }
        true
    }

    /// Notes a checkpoint certificate that is stored on disk, either in the log or in the proof of
    /// an epoch change.
    pub(super) fn on_certificate(&mut self, certificate: &CheckpointCertificate) {
        let is_for_latest = self.latest.is_some_and(|latest| {
            latest.seq == certificate.seq() && latest.digest == certificate.digest()
        });
        if is_for_latest {
            self.certified = self.certified.max(certificate.seq());
        }
    }

    /// Notes a state that was found on disk during a restart.
    pub(super) fn restore(&mut self, state: Milestone) {
        self.latest = Some(state);
    }

    /// Forgets the saved states below `seq`, the start of an epoch, because replaying the log from
    /// them cannot produce the states of that epoch.
    pub(super) fn forget_below(&mut self, seq: Seq) {
        self.latest = self.latest.filter(|latest| latest.seq >= seq);
        self.pending.retain(|state| state.seq >= seq);
    }

    /// Forgets all saved states and running saves, because the next state that is saved replaces
    /// them.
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
            // There is usually at most one save, but the last state of an epoch may be queued
            // behind another one.
            inspection.at_most("states that are being saved", pending.len(), 2);
        }
    }
}
