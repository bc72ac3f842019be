//! Proposing batches as the primary, and receiving them as a backup (NC-3 to NC-5, NC-13).

use crate::proposer::{Decision, Situation};
use crate::sync::fetches::Missing;
use crate::sync::sources::Download;
use crate::{Replica, To};
use quorate_core::types::{Digest, Instant, ReplicaId, Seq};
use quorate_message::{Batch, DropReason, PrePrepare, Proposed, Signed, Verified, VerifiedBatch};
use quorate_pbft::Admission;

impl Replica {
    /// Proposes a batch of waiting requests if the proposer says so, and returns whether it did.
    pub(crate) fn propose_next(&mut self) -> bool {
        let core = &self.core;
        let Some(seq) = self.proposer.next_seq(core) else { return false };
        self.mempool.end_expired_holds(core.now);
        let situation =
            Situation::before(seq, self.mempool.pool(), self.sync.peers(), &self.watchdog, core);
        let decision = self.proposer.decide(&situation);
        if decision == Decision::Wait {
            return false;
        }
        let usual_bytes = self.proposer.usual_batch_bytes(&core.epoch.parameters);
        let items = self.mempool.take_batch(usual_bytes, self.proposer.min_agreement(), core);
        if items.is_empty() && decision != Decision::ProposeEvenIfEmpty {
            return false;
        }
        // The batch's timestamp is our wall-clock time, because backups compare it with their own
        // clocks. We cannot use the replicated clock, which earlier batches have set, since that
        // may be ahead of the backups' clocks.
        let batch = Batch::new(self.core.wall_clock, items);

        self.proposer.on_proposed(seq, batch.size(), core);
        self.core.agreement.propose(seq, batch.digest());
        self.core.batches.add(batch);
        true
    }

    /// Returns when this primary may have to propose a batch, even if no further request arrives.
    pub(crate) fn proposal_deadline(&self) -> Option<Instant> {
        let core = &self.core;
        let seq = self.proposer.next_seq(core)?;
        let situation =
            Situation::before(seq, self.mempool.pool(), self.sync.peers(), &self.watchdog, core);
        self.proposer.deadline(&situation)
    }

    /// Handles a proposal. It comes either directly from the primary, or from a backup in response
    /// to our fetch.
    pub(crate) fn on_proposal_message(
        &mut self,
        from: ReplicaId,
        proposal: Verified<Signed<PrePrepare>>,
        batch: Proposed,
    ) -> Result<(), DropReason> {
        let PrePrepare { seq, digest, by, .. } = proposal.body;
        let bytes = batch.size();
        if from == by {
            self.sync.on_primary_proposal(from, seq, bytes, self.core.now);
        }
        // If we are fetching this batch, a certificate names it. So we need the batch even if we
        // reject the proposal, for example because we have left its view.
        let wanted = self.sync.fetches().contains(Missing::Batch(digest)).then(|| batch.clone());
        let mut result = self.on_pre_prepare(proposal, batch);
        if let Some(batch) = wanted.and_then(Proposed::without_check)
            && self.sync.fetches().contains(Missing::Batch(digest))
        {
            result = self.on_batch(batch);
        }
        // A proposal that comes from a replica other than its author is the response to our fetch.
        // We count the fetch as answered only if the response has given us the proposal that we
        // were missing. If a useless response counted too, we would fetch again immediately,
        // instead of after a timeout.
        if from != by && self.core.voters_for_missing_proposal(seq).is_empty() {
            self.sync.on_response(from, &Download::Proposal(seq), bytes, &self.core);
        }
        result
    }

    /// Handles the primary's proposal of a batch (NC-4).
    ///
    /// The verifier has checked that the primary of its view signed it, and that the batch has its
    /// digest. The clients' signatures in the batch are not checked yet. That takes time, so
    /// `shared_checks` does it, and then calls [`Replica::accept_checked`] (NC-5, NC-6).
    fn on_pre_prepare(
        &mut self,
        proposal: Verified<Signed<PrePrepare>>,
        batch: Proposed,
    ) -> Result<(), DropReason> {
        let admission = self.pass_vote(proposal.clone(), |agreement, proposal| {
            agreement.on_pre_prepare(&proposal)
        })?;
        if admission == Admission::Accepted {
            // We have already accepted this proposal, but the copy may bring a batch that we still
            // lack.
            let missing =
                batch.without_check().filter(|batch| !self.core.batches.has(batch.digest()));
            return self.on_batch(missing.ok_or(DropReason::Duplicate)?);
        }
        if !self.core.has_room_for_proposal(proposal.body.seq) {
            return Err(DropReason::AboveWindow);
        }
        match batch {
            // Only a new-view may use the null batch, to fill a gap.
            Proposed::Null => Err(DropReason::NotChosen),
            Proposed::Invalid(_, reject) => {
                self.reject_proposal(proposal);
                Err(reject)
            }
            Proposed::Unverified(batch) => self.on_unchecked_batch(proposal, batch),
        }
    }

    /// Accepts a proposal after the signature check of its batch.
    pub(super) fn accept_checked(
        &mut self,
        proposal: Verified<Signed<PrePrepare>>,
        batch: VerifiedBatch,
    ) {
        assert_eq!(batch.digest(), proposal.body.digest, "the checked batch is the proposed one");
        self.core.proposals.pending.remove(&proposal.body.seq);
        if self.core.agreement.accept(proposal).is_ok() {
            self.sync.on_found(Missing::Batch(batch.digest()));
            self.core.batches.add(batch.into_batch());
        }
    }

    /// Rejects a proposal with an invalid batch, and keeps it as possible evidence.
    pub(super) fn reject_proposal(&mut self, proposal: Verified<Signed<PrePrepare>>) {
        let seq = proposal.body.seq;
        self.report_evidence(self.core.proposals.conflict_with_rejected(&proposal));
        let pending = self.core.proposals.pending(seq);
        self.report_evidence(pending.and_then(|pending| proposal.conflict(&pending.proposal)));
        self.core.proposals.rejected.entry(seq).or_insert(proposal);
    }

    /// Sends the accepted proposal to a backup that prepared another digest, once for each slot.
    ///
    /// That backup then holds two conflicting pre-prepares: evidence against the primary.
    pub(super) fn send_conflicting_proposal(&mut self, seq: Seq, digest: Digest, to: ReplicaId) {
        let Some(slot) = self.core.agreement.views().slot(seq) else { return };
        if slot.digest() == Some(digest) || self.core.proposals.conflicts_shown.contains(&seq) {
            return;
        }
        let Some(message) = self.core.batches.proposal_message(slot) else { return };
        self.core.proposals.conflicts_shown.insert(seq);
        // We send the message only after the log is synced, because the proposal might be our own,
        // and not on disk yet.
        self.out.send(To::Peer(to), message);
    }
}
