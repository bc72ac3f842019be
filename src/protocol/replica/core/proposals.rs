//! Data about the proposals of the current view that the agreement does not keep: the proposals
//! that are not accepted yet, and when the others were accepted and voted on. All of it is reset
//! when the replica leaves the view.

use quorate_core::types::{Committee, Instant, ReplicaId, Seq};
use quorate_message::{Evidence, PrePrepare, Signed, UnverifiedBatch, Verified, VerifiedBatch};
use quorate_pbft::Slot;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(crate) struct Proposals {
    pub(crate) pending: BTreeMap<Seq, PendingProposal>,
    /// Proposals with invalid batches. We keep them because a second proposal for the same number
    /// would prove that the primary has equivocated.
    pub(crate) rejected: BTreeMap<Seq, Verified<Signed<PrePrepare>>>,
    accepted: BTreeMap<Seq, Times>,
    /// If a peer votes for a different proposal than the one that we accepted, we send it our
    /// proposal as evidence against the primary. We do that only once for each sequence number, and
    /// remember those numbers here.
    pub(crate) conflicts_shown: BTreeSet<Seq>,
    /// Since when this replica, as the new primary, has been waiting for a batch that its new-view
    /// would carry over.
    pub(crate) missing_batches_since: Option<Instant>,
    /// When this replica last executed a batch of an earlier primary.
    pub(crate) inherited_at: Instant,
}

#[derive(Clone, Copy)]
struct Times {
    accepted_at: Instant,
    /// When this replica last sent a proposal or vote for the sequence number, or else when it
    /// accepted the proposal.
    voted_at: Instant,
}

impl Proposals {
    pub(crate) fn pending(&self, seq: Seq) -> Option<&PendingProposal> {
        self.pending.get(&seq)
    }

    pub(crate) fn all_pending(&self) -> impl Iterator<Item = (Seq, &PendingProposal)> {
        self.pending.iter().map(|(seq, pending)| (*seq, pending))
    }

    /// The highest sequence number with a pending or rejected proposal.
    pub(crate) fn last_unaccepted(&self) -> Option<Seq> {
        self.pending.keys().next_back().max(self.rejected.keys().next_back()).copied()
    }

    /// Returns evidence if this replica has rejected another proposal for the same number.
    pub(crate) fn conflict_with_rejected(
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

    /// Returns, for each proposal from the sequence number `first` on, when it was accepted, or
    /// when it arrived if it is not accepted yet.
    pub(crate) fn times_from(&self, first: Seq) -> impl Iterator<Item = (Seq, Instant)> {
        let accepted = self.accepted.range(first..).map(|(seq, times)| (*seq, times.accepted_at));
        accepted.chain(self.pending.range(first..).map(|(seq, pending)| (*seq, pending.since)))
    }

    pub(crate) fn on_accepted(&mut self, seq: Seq, now: Instant) {
        self.accepted.insert(seq, Times { accepted_at: now, voted_at: now });
    }

    pub(crate) fn on_voted(&mut self, seq: Seq, now: Instant) {
        self.accepted.entry(seq).and_modify(|times| times.voted_at = now);
    }

    /// Notes a sequence number on which this replica voted before it restarted. The vote may never
    /// have been sent, so we record it as sent at the earliest possible instant, which makes it due
    /// for retransmission.
    pub(crate) fn restore(&mut self, seq: Seq, now: Instant) {
        self.accepted.insert(seq, Times { accepted_at: now, voted_at: Instant(0) });
    }

    /// Forgets all sequence numbers outside the window.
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
/// Its batch still needs a signature check, or its timestamp is far from this replica's clock. In
/// both cases, we also accept the proposal once `f + 1` other replicas have voted for it, because
/// at least one of them is correct.
#[derive(Clone, Debug)]
pub(crate) struct PendingProposal {
    pub(crate) proposal: Verified<Signed<PrePrepare>>,
    pub(crate) body: BatchState,
    /// When the proposal arrived.
    pub(crate) since: Instant,
}

impl PendingProposal {
    /// Returns the batch as verified if `f + 1` other replicas have voted for its proposal, because
    /// a correct replica must then have checked the clients' signatures in it (OP-1).
    pub(crate) fn checked_by_others(
        &self,
        slot: &Slot,
        committee: Committee,
        own: ReplicaId,
    ) -> Option<VerifiedBatch> {
        let PendingProposal { proposal, body, .. } = self;
        let votes = slot.prepares().matching(proposal.body.digest);
        // Even if we have checked the signatures ourselves, we may still need the votes of others,
        // for example because the batch's timestamp is far from our clock.
        VerifiedBatch::checked_by_others(committee, own, proposal, body.batch(), votes)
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
    /// The batch, whatever the progress of its check.
    pub(crate) fn batch(&self) -> &UnverifiedBatch {
        match self {
            BatchState::Unverified(batch) | BatchState::Checking(batch) => batch,
            BatchState::Verified(batch) => batch.as_unverified(),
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
