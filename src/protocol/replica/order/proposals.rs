//! What the replica knows about the proposals of the current view, and the agreement does not: those
//! that are not accepted, and when things happened. Each view has a new value.

use quorate_core::types::{Committee, Digest, Instant, ReplicaId, Seq, Timestamp};
use quorate_message::{
    Batch, Evidence, PrePrepare, Signed, UnverifiedBatch, Verified, VerifiedBatch,
};
use quorate_pbft::Slot;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(crate) struct Proposals {
    pub(super) pending: BTreeMap<Seq, PendingProposal>,
    /// Proposals with invalid batches. Together with another one, each is evidence against the
    /// primary.
    pub(super) rejected: BTreeMap<Seq, Verified<Signed<PrePrepare>>>,
    accepted: BTreeMap<Seq, Times>,
    /// The numbers whose proposal this replica has sent to a voter for another one.
    pub(super) conflicts_shown: BTreeSet<Seq>,
    /// Since when this replica, as the new primary, has lacked a chosen batch.
    pub(super) missing_batches_since: Option<Instant>,
    /// When this replica last executed a batch of an earlier primary.
    pub(crate) inherited_at: Instant,
}

#[derive(Clone, Copy)]
struct Times {
    accepted_at: Instant,
    /// This replica has sent no proposal or vote for the number after this time.
    voted_at: Instant,
}

impl Proposals {
    pub(crate) fn pending(&self, seq: Seq) -> Option<&PendingProposal> {
        self.pending.get(&seq)
    }

    pub(crate) fn all_pending(&self) -> impl Iterator<Item = (Seq, &PendingProposal)> {
        self.pending.iter().map(|(seq, pending)| (*seq, pending))
    }

    /// The highest number with a pending or rejected proposal.
    pub(crate) fn last_unaccepted(&self) -> Option<Seq> {
        self.pending.keys().next_back().max(self.rejected.keys().next_back()).copied()
    }

    /// Returns evidence if this replica has rejected another proposal for the same number.
    pub(super) fn conflict_with_rejected(
        &self,
        proposal: &Verified<Signed<PrePrepare>>,
    ) -> Option<Verified<Evidence>> {
        proposal.conflict(self.rejected.get(&proposal.body.seq)?)
    }

    pub(crate) fn accepted_at(&self, seq: Seq) -> Option<Instant> {
        self.accepted.get(&seq).map(|times| times.accepted_at)
    }

    pub(crate) fn voted_at(&self, seq: Seq) -> Instant {
        self.accepted.get(&seq).map_or(Instant(0), |times| times.voted_at)
    }

    /// When each proposal from a number on was accepted, or else arrived.
    pub(crate) fn times_from(&self, first: Seq) -> impl Iterator<Item = (Seq, Instant)> {
        let accepted = self.accepted.range(first..).map(|(seq, times)| (*seq, times.accepted_at));
        accepted.chain(self.pending.range(first..).map(|(seq, pending)| (*seq, pending.since)))
    }

    pub(super) fn on_accepted(&mut self, seq: Seq, now: Instant) {
        self.accepted.insert(seq, Times { accepted_at: now, voted_at: now });
    }

    pub(super) fn on_voted(&mut self, seq: Seq, now: Instant) {
        self.accepted.entry(seq).and_modify(|times| times.voted_at = now);
    }

    /// Notes a number on which this replica has voted before its start. The vote may never have
    /// left, so it is due to be sent again.
    pub(crate) fn restore(&mut self, seq: Seq, now: Instant) {
        self.accepted.insert(seq, Times { accepted_at: now, voted_at: Instant(0) });
    }

    /// Forgets all numbers outside the window.
    pub(crate) fn retain_window(&mut self, stable: Seq, end: Seq) {
        let window = stable.next()..=end;
        self.pending.retain(|seq, _| window.contains(seq));
        self.rejected.retain(|seq, _| window.contains(seq));
        self.accepted.retain(|seq, _| window.contains(seq));
        self.conflicts_shown.retain(|seq| window.contains(seq));
    }
}

/// A proposal that this replica has not accepted yet (NC-5, NC-6).
///
/// Its batch still needs a signature check, or its time is far from this replica's clock. Votes
/// of `W` other replicas make up for both.
#[derive(Clone, Debug)]
pub(crate) struct PendingProposal {
    pub(crate) proposal: Verified<Signed<PrePrepare>>,
    pub(crate) body: BatchState,
    /// When the proposal arrived.
    pub(crate) since: Instant,
}

impl PendingProposal {
    /// Returns the pending batch as genuine if `W` other replicas voted for its proposal (OP-1).
    pub(crate) fn checked_by_others(
        &self,
        slot: &Slot,
        committee: Committee,
        own: ReplicaId,
    ) -> Option<VerifiedBatch> {
        let PendingProposal { proposal, body, .. } = self;
        let votes = slot.prepares().matching(proposal.body.digest);
        let checked = |batch: &UnverifiedBatch| {
            VerifiedBatch::checked_by_others(committee, own, proposal, batch, votes)
        };
        match body {
            BatchState::Unverified(batch) | BatchState::Checking(batch) => checked(batch),
            // The signatures are good, so the votes are needed for the proposed time.
            BatchState::Verified(batch) => checked(&batch.as_unverified()),
        }
    }
}

/// A proposed batch and the progress of its signature check.
#[derive(Clone, Debug)]
pub(crate) enum BatchState {
    /// The check has not started.
    Unverified(UnverifiedBatch),
    /// The check is running.
    Checking(UnverifiedBatch),
    /// All signatures are valid.
    Verified(VerifiedBatch),
}

impl BatchState {
    pub(crate) fn digest(&self) -> Digest {
        match self {
            BatchState::Unverified(batch) | BatchState::Checking(batch) => batch.digest(),
            BatchState::Verified(batch) => batch.digest(),
        }
    }

    pub(crate) fn time(&self) -> Timestamp {
        match self {
            BatchState::Unverified(batch) | BatchState::Checking(batch) => batch.time(),
            BatchState::Verified(batch) => batch.time(),
        }
    }

    pub(crate) fn size(&self) -> usize {
        match self {
            BatchState::Unverified(batch) | BatchState::Checking(batch) => batch.size(),
            BatchState::Verified(batch) => batch.size(),
        }
    }

    /// The batch, for uses that need no signature check because a certificate names its digest.
    pub(crate) fn exempt(self) -> Batch {
        match self {
            BatchState::Unverified(batch) | BatchState::Checking(batch) => batch.exempt(),
            BatchState::Verified(batch) => batch.into_batch(),
        }
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};
    use quorate_core::types::View;

    impl Proposals {
        pub(crate) fn check_view(&self, view: View, stable: Seq, inspection: &mut Inspection) {
            let pending = self.pending.iter().map(|(seq, pending)| (seq, &pending.proposal));
            for (seq, proposal) in pending.chain(&self.rejected) {
                let is_current =
                    proposal.body.view == view && proposal.body.seq == *seq && *seq > stable;
                inspection
                    .holds("unaccepted proposals are of the current view and window", is_current);
            }
        }
    }

    impl Invariants for Proposals {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Proposals {
                counted: pending, rejected, accepted, conflicts_shown;
                fixed: missing_batches_since, inherited_at;
            });
            let window = inspection.scale.window;
            inspection.at_most("pending proposals", pending.len(), window);
            inspection.at_most("rejected proposals", rejected.len(), window);
            inspection.at_most("times of proposals", accepted.len(), window);
            inspection.at_most("conflicts that were shown", conflicts_shown.len(), window);
        }
    }
}
