//! The normal case: propose, prepare, commit, execute (NC-3 to NC-9, NC-13).

use super::slot::Slot;
use super::tally::Counted;
use super::views::EarlyVote;
use super::vote_reservation::ReservableVote;
use crate::observation::observe;
use crate::sync::fetches::{Missing, Whereabouts};
use crate::{Notice, Record, Replica, To};
use quorate_core::types::{Digest, Instant, ReplicaId, Seq, Span};
use quorate_execution::ItemOutcome;
use quorate_message::{
    Batch, Commit, CommitCertificate, Item, LedgerRecord, PeerMessage, PrePrepare, Prepare,
    Proposed, Reject, Reply, Signed, ToClient, Verified, VerifiedBatch,
};
use quorate_state::work;

/// A backup holds proposals of this many times `batch_bytes` (NC-13). A correct primary has less than
/// that in progress.
const MAX_HELD_BATCHES: u64 = 4;

impl Replica {
    // Proposing, as the primary.

    /// Proposes waiting requests, as far as the pipeline and the batching delay allow.
    pub(crate) fn propose(&mut self) {
        while let Some(seq) = self.next_seq_to_propose() {
            let agreement_time = || self.watchdog.timeouts.agreement_time();
            let should_delay = self.mempool.should_delay_batch(seq, agreement_time, observe!(self));
            if should_delay && !self.is_empty_batch_due() {
                return;
            }
            let items = self.mempool.take_batch(observe!(self));
            if items.is_empty() && !self.is_empty_batch_due() {
                return;
            }
            // Backups compare this time with their clocks, so it is not the agreed time, which may
            // be later.
            let batch = Batch::new(self.now.wall, items);
            self.propose_batch(seq, batch);
        }
    }

    /// The next number to propose, if this replica may propose now.
    pub(crate) fn next_seq_to_propose(&self) -> Option<Seq> {
        let next = self.views.next_seq(self.executed())?;
        let in_flight = next.previous().since(self.executed());
        let may_propose = self.may_vote()
            && self.views.is_primary()
            && in_flight < self.pipeline()
            && next <= self.window_end()
            && self.proposed_bytes_above(self.executed())
                < self.mempool.allowance(&self.epoch.parameters)
            && !self.vote_guard.is_lost(self.view(), next);
        may_propose.then_some(next)
    }

    /// Maximum batches that a correct primary has in progress.
    ///
    /// At the end of an epoch, most of them are empty. Many at once share the syncs of the log, and
    /// clients wait less.
    pub(crate) fn pipeline(&self) -> u64 {
        let factor = if self.epoch_end().is_some() { 8 } else { 1 };
        self.settings.pipeline.saturating_mul(factor)
    }

    fn propose_batch(&mut self, seq: Seq, batch: Batch) {
        let digest = batch.digest();
        let proposal =
            self.vote_guard.sign(PrePrepare { view: self.view(), seq, digest, by: self.id });
        self.out.record(Record::PrePrepare(Signed::clone(&proposal), Some(batch.clone())));
        let vote = ReservableVote::PrePrepare(Signed::clone(&proposal), batch.clone());
        let bytes = batch.size() as u64;
        for to in self.proposal_recipients(seq, bytes) {
            self.send_vote(to, seq, vote.clone());
        }
        let in_progress = self.proposed_bytes_above(self.executed()) + bytes;
        self.mempool.on_proposed(seq, in_progress, self.now.instant);
        self.views.note_proposed(seq);
        self.accept_proposal(proposal, Some(batch));
    }

    // Accepting a proposal.

    /// Handles a pre-prepare (NC-4).
    ///
    /// Another module checks the batch, which may take time (NC-5, NC-6).
    pub(crate) fn on_pre_prepare(
        &mut self,
        proposal: Verified<Signed<PrePrepare>>,
        batch: Proposed,
    ) -> Result<(), Reject> {
        let PrePrepare { view, seq, by, .. } = proposal.body;
        if by == self.id {
            return Err(Reject::FromSelf);
        }
        self.peers.store_latest(&proposal);
        self.require_active_view(view, by)?;
        self.require_window(seq)?;
        if let Some(accepted) = self.views.slot(seq).and_then(|slot| slot.proposal.clone()) {
            return self.on_repeated_proposal(&accepted, &proposal, batch.exempt());
        }
        if seq <= self.views.chosen_up_to().expect("the view is active") {
            // A chosen batch needs no checks (NC-7). The slot is missing if the window did not include
            // the number when this replica entered the view.
            if !self.views.is_chosen(&proposal.body) {
                return Err(Reject::NotChosen);
            }
            self.accept_proposal(proposal, batch.exempt());
            return Ok(());
        }
        if self.vote_guard.has_prepared_other(&proposal.body) {
            return Err(Reject::Conflict);
        }
        if !self.has_room_for_proposal(seq) {
            return Err(Reject::AboveWindow);
        }
        match batch {
            Proposed::Null => Err(Reject::NotChosen),
            Proposed::Invalid(_, reject) => {
                self.reject_proposal(proposal);
                Err(reject)
            }
            Proposed::Unverified(batch) => self.on_unchecked_batch(proposal, batch),
        }
    }

    /// Whether the successor of the primary could still fetch all unexecuted batches in time (NC-13).
    ///
    /// The next number is exempt, so proposals in any order cannot block execution.
    pub(crate) fn has_room_for_proposal(&self, seq: Seq) -> bool {
        // A replica that fetches a state keeps voting.
        let done = self.executed().max(self.checkpoints.highest_certified());
        let limit = self.epoch.parameters.batch_bytes.saturating_mul(MAX_HELD_BATCHES);
        seq <= done.next() || self.proposed_bytes_above(done) < limit
    }

    /// Returns the size of the proposed batches above a number.
    pub(crate) fn proposed_bytes_above(&self, seq: Seq) -> u64 {
        let bytes = |slot: &Slot| match &slot.unaccepted {
            Some(unaccepted) => unaccepted.body.size(),
            None => {
                slot.digest().and_then(|digest| self.entries.batch(digest)).map_or(0, Batch::size)
            }
        };
        self.views.slots(seq.next()).map(|(_, slot)| bytes(slot) as u64).sum()
    }

    /// Handles a pre-prepare for a number with an accepted proposal.
    ///
    /// The same proposal may bring a missing batch. Another one is evidence against the primary.
    fn on_repeated_proposal(
        &mut self,
        accepted: &Verified<Signed<PrePrepare>>,
        proposal: &Verified<Signed<PrePrepare>>,
        batch: Option<Batch>,
    ) -> Result<(), Reject> {
        if accepted.body.digest != proposal.body.digest {
            self.report_evidence(proposal.conflict(accepted));
            return Err(Reject::Conflict);
        }
        match batch {
            Some(batch) if !self.entries.has_batch(batch.digest()) => self.on_batch(batch),
            _ => Err(Reject::Duplicate),
        }
    }

    /// Accepts a proposal after the signature check of its batch.
    pub(crate) fn accept_checked(
        &mut self,
        proposal: Verified<Signed<PrePrepare>>,
        batch: VerifiedBatch,
    ) {
        self.accept_proposal(proposal, Some(batch.into_batch()));
    }

    /// Marks the requests of a batch as proposed, to avoid proposing them twice.
    ///
    /// Executed batches are left out: a request that was refused there may be proposed again.
    pub(crate) fn mark_proposed(&mut self, seq: Seq, batch: &Batch) {
        if seq > self.executed() {
            for item in batch.items().iter() {
                self.mempool.mark_proposed(item);
            }
        }
    }

    /// Whether an accepted batch that is not executed yet contains this item.
    pub(crate) fn is_awaiting_execution(&self, waiting: &Item) -> bool {
        let batches = self
            .views
            .accepted(self.executed().next())
            .filter_map(|(_, digest)| self.entries.batch(digest));
        let key = waiting.key();
        batches.flat_map(|batch| batch.items()).any(|item| item.key() == key)
    }

    /// Accepts a proposal, and casts the votes that follow.
    ///
    /// The proposal must be this replica's own, chosen by the new-view, or have a checked batch.
    fn accept_proposal(&mut self, proposal: Verified<Signed<PrePrepare>>, batch: Option<Batch>) {
        self.report_evidence(self.views.conflict_with_rejected(&proposal));
        let seq = proposal.body.seq;
        if let Some(batch) = batch {
            self.mark_proposed(seq, &batch);
            self.store_batch(batch);
        }
        let now = self.now.instant;
        self.fetches.remove(Missing::Proposal(seq));
        self.views.accept(proposal, now);
        self.advance_slot(seq);
        // If the number was decided before its batch arrived, it can be executed now.
        self.execute_decided();
    }

    /// Rejects a proposal with an invalid batch, and keeps it as possible evidence.
    pub(crate) fn reject_proposal(&mut self, proposal: Verified<Signed<PrePrepare>>) {
        self.report_evidence(self.views.conflict_with_rejected(&proposal));
        let slot = self.views.slot_mut(proposal.body.seq, self.now.instant);
        let unaccepted = slot.unaccepted.as_ref();
        let evidence = unaccepted.and_then(|unaccepted| proposal.conflict(&unaccepted.proposal));
        slot.rejected.get_or_insert(proposal);
        self.report_evidence(evidence);
    }

    // Voting.

    pub(crate) fn on_prepare(&mut self, vote: Verified<Signed<Prepare>>) -> Result<(), Reject> {
        let Prepare { view, seq, digest, by } = vote.body;
        if by == self.id {
            return Err(Reject::FromSelf);
        }
        self.peers.store_latest(&vote);
        if self.views.awaits(view) {
            self.require_window(seq)?;
            self.views.keep_early_vote(EarlyVote::Prepare(vote));
            return Ok(());
        }
        self.require_active_view(view, by)?;
        self.require_window(seq)?;
        if let Counted::Conflicting(earlier) =
            self.views.slot_mut(seq, self.now.instant).prepares.count(vote.clone())?
        {
            self.report_evidence(vote.conflict(&earlier));
        }
        self.send_conflicting_proposal(seq, digest, by);
        self.deliveries.on_prepare(by, seq);
        self.measure_checker(by, seq);
        self.try_accept(seq);
        self.note_missing_proposal(seq);
        self.advance_slot(seq);
        Ok(())
    }

    pub(crate) fn on_commit(&mut self, vote: Verified<Signed<Commit>>) -> Result<(), Reject> {
        let Commit { view, seq, by, .. } = vote.body;
        if by == self.id {
            return Err(Reject::FromSelf);
        }
        self.peers.store_latest(&vote);
        if self.views.awaits(view) {
            self.require_window(seq)?;
            self.views.keep_early_vote(EarlyVote::Commit(vote));
            return Ok(());
        }
        self.require_active_view(view, by)?;
        self.require_window(seq)?;
        if let Counted::Conflicting(earlier) =
            self.views.slot_mut(seq, self.now.instant).commits.count(vote.clone())?
        {
            self.report_evidence(vote.conflict(&earlier));
        }
        self.note_missing_proposal(seq);
        self.advance_slot(seq);
        Ok(())
    }

    /// Sends the accepted proposal to a backup that prepared another digest, once for each slot.
    ///
    /// That backup then holds two conflicting pre-prepares: evidence against the primary.
    fn send_conflicting_proposal(&mut self, seq: Seq, digest: Digest, to: ReplicaId) {
        let Some(slot) = self.views.slot(seq) else { return };
        if slot.conflict_shown || slot.digest() == Some(digest) {
            return;
        }
        let Some(message) = self.entries.proposal_message(slot) else { return };
        self.views.slot_mut(seq, self.now.instant).conflict_shown = true;
        // This waits for the sync: the proposal may be this replica's own, and not on disk yet.
        self.out.send(To::Peer(to), message);
    }

    /// Casts all votes and decisions that are possible for a number now.
    pub(crate) fn advance_slot(&mut self, seq: Seq) {
        self.try_prepare(seq);
        self.try_commit(seq);
        self.try_decide(seq);
    }

    /// Casts all votes and decisions that are possible now.
    pub(crate) fn advance_all_slots(&mut self) {
        let numbers: Vec<Seq> = self.views.slots(Seq::GENESIS).map(|(seq, _)| seq).collect();
        for seq in numbers {
            self.advance_slot(seq);
        }
    }

    /// Sends a prepare for the accepted proposal, if this backup holds the batch (NC-8).
    fn try_prepare(&mut self, seq: Seq) {
        if !self.may_vote() || self.views.is_primary() {
            return;
        }
        let Some(slot) = self.views.slot(seq) else { return };
        let Some(digest) = slot.digest() else { return };
        let body = Prepare { view: self.view(), seq, digest, by: self.id };
        let has_voted = slot.prepares.vote_of(self.id).is_some();
        if has_voted || !self.entries.has_batch(digest) || !self.vote_guard.allows(&body) {
            return;
        }
        let vote = self.vote_guard.sign(body);
        self.out.record(Record::Prepare(Signed::clone(&vote)));
        self.send_vote(To::Everyone, seq, ReservableVote::Prepare(Signed::clone(&vote)));
        let slot = self.views.slot_mut(seq, self.now.instant);
        slot.prepares.count_own(vote);
        slot.voted_at = self.now.instant;
    }

    /// Sends a commit for a prepared batch, after recording its certificate and the batch (NC-8,
    /// ST-1).
    fn try_commit(&mut self, seq: Seq) {
        if !self.may_vote() {
            return;
        }
        let Some(slot) = self.views.slot(seq) else { return };
        let Some(digest) = slot.digest() else { return };
        let body = Commit { view: self.view(), seq, digest, by: self.id };
        if slot.commits.vote_of(self.id).is_some()
            || !slot.is_prepared(self.committee)
            || !self.entries.has_batch(digest)
            || !self.vote_guard.allows(&body)
        {
            return;
        }
        let certificate = slot.prepared(self.committee).expect("the slot is prepared");
        // The primary has recorded the batch with its pre-prepare, unless the new-view chose it.
        let has_batch =
            self.views.is_primary() && self.views.chosen_up_to().is_some_and(|last| seq > last);
        if let Some(record) = self.entries.prepared_record(&certificate, has_batch) {
            self.out.record(record);
        }
        self.entries.add_prepared(certificate);
        self.reads.raise_barrier(self.view(), seq);
        let vote = self.vote_guard.sign(body);
        self.out.send(To::Everyone, PeerMessage::Commit(Signed::clone(&vote)));
        let slot = self.views.slot_mut(seq, self.now.instant);
        slot.commits.count_own(vote);
        slot.voted_at = self.now.instant;
    }

    /// Decides a number once `Q` commits match.
    fn try_decide(&mut self, seq: Seq) {
        if self.entries.is_decided(seq) {
            return;
        }
        let certificate =
            self.views.slot(seq).and_then(|slot| slot.committed(self.committee, self.view(), seq));
        if let Some(certificate) = certificate {
            self.decide(certificate);
        }
    }

    /// Stores a commit certificate. Fetches its batch if it is missing, else executes it.
    pub(crate) fn decide(&mut self, certificate: Verified<CommitCertificate>) {
        let seq = certificate.seq();
        let digest = certificate.digest();
        if seq <= self.stable() || self.entries.is_decided(seq) {
            return;
        }
        self.out.notice(Notice::Decided(seq, digest, certificate.view()));
        // The certificate makes the signature check of the batch unnecessary.
        if let Some(batch) = self.views.slot(seq).and_then(|slot| slot.unaccepted_batch(digest)) {
            self.store_batch(batch);
        }
        if !self.entries.has_batch(digest) {
            let voters = certificate.voters().collect();
            let primary = Some(self.committee.primary(certificate.view()));
            self.fetch_batch(digest, Whereabouts { seq, voters, primary });
        }
        self.entries.add_decided(certificate);
        self.execute_decided();
    }

    // Executing.

    /// Returns when execution continues, if it has paused.
    pub(crate) fn execution_deadline(&self) -> Option<Instant> {
        (self.work_since_tick >= work::CAP).then_some(self.now.instant)
    }

    pub(crate) fn resume_execution(&mut self) {
        if std::mem::take(&mut self.work_since_tick) >= work::CAP {
            self.execute_decided();
        }
    }

    /// Executes decided batches in order, up to the first gap (NC-9).
    ///
    /// After much work, it pauses until the next tick, so that the replies leave and other inputs get their turn.
    pub(crate) fn execute_decided(&mut self) {
        let before = self.executed();
        while self.execution_deadline().is_none() && self.execute_next() {}
        if self.executed() > before {
            self.propose();
        }
    }

    /// Executes the next batch. Returns false if it is not decided or not here.
    fn execute_next(&mut self) -> bool {
        let seq = self.executed().next();
        let is_in_epoch = self.epoch_end().is_none_or(|end| seq <= end);
        if self.checkpoints.diverged || self.transfer.is_some() || !is_in_epoch {
            return false;
        }
        let executable = self.entries.executable(seq).filter(|_| !self.executor.lacks_base());
        let Some(certificate) = executable else { return false };
        let digest = certificate.digest();
        let batch = self.entries.batch(digest).cloned();
        let executed = self.executor.execute(digest, batch.as_ref());
        self.work_since_tick = self.work_since_tick.plus(executed.work);
        if let Some(first) = executed.items.iter().find(|item| item.outcome == ItemOutcome::Skipped)
        {
            self.out.notice(Notice::Skipped(seq, first.key));
        }
        self.out.notice(Notice::Executed(seq, digest));
        self.out.archive(LedgerRecord::Decided(CommitCertificate::clone(certificate), batch));
        self.mempool.on_executed(&executed, observe!(self));
        if let Some(accepted) = self.views.slot(seq).and_then(|slot| slot.accepted_at) {
            self.watchdog.timeouts.measure_agreement(self.now.instant.since(accepted));
        }
        self.watchdog.on_progress(self.mempool.pool(), self.now.instant);
        self.watchdog.on_work(seq, executed.work, self.now.instant);
        self.update_empty_batch_timer();
        if executed.changed_timers {
            let executor = &self.executor;
            let now = self.now.instant;
            self.agreed_timers.track_started(executor.state(), now);
            self.agreed_timers.settle_report(|report| executor.accepts_report(report), now);
        }
        self.reads.wake_watches(&executed.changed_keys);
        self.send_replies(executed.answers);
        if executed.time_set_back > Span::ZERO {
            self.out.notice(Notice::TimeSetBack(executed.time_set_back));
        }
        for record in executed.changes {
            self.out.notice(Notice::Changed(Box::new(record)));
        }
        if let Some(tree) = executed.checkpoint {
            self.on_own_checkpoint(seq, tree);
        }
        true
    }

    /// Sends clients the results of their operations.
    ///
    /// A replica that lost its disk sends none. After another crash, it could restart from an older
    /// checkpoint, and then answer reads without the results that it had sent.
    fn send_replies(&mut self, answers: Vec<quorate_execution::OperationReply>) {
        if self.awaits_next_epoch() {
            return;
        }
        for answer in answers {
            let reply = Reply {
                client: answer.to.client,
                number: answer.number,
                view: self.views.for_clients(),
                seq: answer.seq,
                operation: answer.operation,
                outcome: answer.outcome,
            };
            self.out.reply(answer.to, ToClient::Reply(reply));
        }
    }

    // Batches.

    pub(crate) fn store_batch(&mut self, batch: Batch) {
        self.fetches.remove(Missing::Batch(batch.digest()));
        self.entries.add_batch(batch);
    }

    /// Handles a batch that this replica fetched by its digest.
    pub(crate) fn on_batch(&mut self, batch: Batch) -> Result<(), Reject> {
        let digest = batch.digest();
        let is_proposed = self.views.accepted(Seq::GENESIS).any(|(_, other)| other == digest);
        if !is_proposed && !self.fetches.contains(Missing::Batch(digest)) {
            return Err(Reject::Unrequested);
        }
        self.store_batch(batch);
        self.advance_all_slots();
        self.execute_decided();
        self.try_send_new_view();
        Ok(())
    }

    /// The highest number with an accepted proposal or a commit certificate.
    ///
    /// Votes do not count here: a faulty replica can vote on any number.
    pub(crate) fn highest_proposed(&self) -> Seq {
        let proposed = self.views.accepted(Seq::GENESIS).next_back().map(|(seq, _)| seq);
        let decided = self.entries.last_decided();
        proposed.max(decided).unwrap_or_default().max(self.executed())
    }

    /// The highest number with a proposal or a vote.
    pub(crate) fn highest_seen(&self) -> Seq {
        let slots = self.views.slots(Seq::GENESIS).next_back().map(|(seq, _)| seq);
        let decided = self.entries.last_decided();
        slots.max(decided).unwrap_or_default().max(self.executed())
    }
}
