//! The normal case: propose, prepare, commit, execute (NC-3 to NC-9, NC-13).
//!
//! The functions are in the order in which a batch passes them. Messages may arrive in any order,
//! so the handlers only store them in the [`Slot`] of their number. [`Replica::advance_slot`] then
//! takes each step that has become possible.

use super::saved_states::effort_of;
use super::slot::Slot;
use super::tally::Counted;
use super::views::EarlyVote;
use super::vote_reservation::ReservableVote;
use crate::observation::observe;
use crate::sync::fetches::{Missing, Whereabouts};
use crate::{Notice, Record, Replica, To};
use quorate_core::types::{Digest, Instant, ReplicaId, Seq, Span};
use quorate_execution::ItemOutcome;
use quorate_message::batch::NULL;
use quorate_message::{
    Batch, BatchItem, Commit, CommitCertificate, PeerMessage, PrePrepare, Prepare,
    PreparedCertificate, Proposed, Reject, Reply, Signed, ToClient, Verified, VerifiedBatch,
};
use quorate_state::work;

/// A backup holds unexecuted proposals of at most this many full batches (NC-13). A correct primary
/// has less than that in progress.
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
        if !self.may_vote() || !self.views.is_primary() {
            return None;
        }
        let next = self.views.next_seq(self.executed())?;

        // A batch that we proposed for this number before a crash may be missing in the log. A
        // second one would be an equivocation (OP-4).
        if self.vote_guard.must_abstain(self.view(), next) {
            return None;
        }
        let in_flight = next.previous().since(self.executed());
        let has_room = in_flight < self.pipeline()
            && next <= self.window_end()
            && self.proposed_bytes_above(self.executed())
                < self.mempool.allowance(&self.epoch.parameters);
        has_room.then_some(next)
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
        assert!(self.views.is_primary(), "only the primary proposes");
        assert!(seq > self.stable(), "the guard has forgotten the votes up to the checkpoint");
        assert!(self.views.is_free(seq), "a new batch never replaces a chosen one");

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

    /// Handles the primary's proposal of a batch (NC-4).
    ///
    /// The verifier has checked that the primary of its view signed it, and that the batch has its
    /// digest. The clients' signatures in the batch are not checked yet. That takes time, so
    /// `shared_checks` does it, and then calls [`Replica::accept_checked`] (NC-5, NC-6).
    pub(crate) fn on_pre_prepare(
        &mut self,
        proposal: Verified<Signed<PrePrepare>>,
        batch: Proposed,
    ) -> Result<(), Reject> {
        let PrePrepare { view, seq, by, .. } = proposal.body;
        if by == self.id {
            return Err(Reject::FromSelf);
        }

        // Even a vote that we reject may show its author, after a restart, that its disk has lost
        // data (ST-5).
        self.peers.store_latest(&proposal);
        self.require_active_view(view, by)?;
        self.require_window(seq)?;

        // The first accepted proposal stays. If we prepared two for one view and number, two
        // batches could both get a prepared certificate.
        if let Some(accepted) = self.views.slot(seq).and_then(|slot| slot.proposal.clone()) {
            return self.on_repeated_proposal(&accepted, &proposal, batch.exempt());
        }
        // These numbers may have been decided in an earlier view, so the primary has no say about
        // them. Usually we accepted them with the new-view, but not if they were above our window.
        if !self.views.is_free(seq) {
            if !self.views.is_chosen(&proposal.body) {
                return Err(Reject::NotChosen);
            }

            // A chosen batch is not checked again. Its time may be too old by now, and yet it must
            // not be refused (NC-7).
            self.accept_proposal(proposal, batch.exempt());
            return Ok(());
        }

        // A backup logs its prepare, but not the proposal. So after a restart the slot is empty,
        // and only the guard knows which batch we accepted.
        if self.vote_guard.has_prepared_other(&proposal.body) {
            return Err(Reject::Conflict);
        }
        if !self.has_room_for_proposal(seq) {
            return Err(Reject::AboveWindow);
        }
        match batch {
            // Only a new-view may use the null batch, to fill a gap.
            Proposed::Null => Err(Reject::NotChosen),
            Proposed::Invalid(_, reject) => {
                self.reject_proposal(proposal);
                Err(reject)
            }
            Proposed::Unverified(batch) => self.on_unchecked_batch(proposal, batch),
        }
    }

    /// Whether this backup may hold another proposal (NC-13).
    ///
    /// Without a limit, a faulty primary could get a whole window of large batches prepared, and
    /// resign. Its successor would have to fetch them all, and would run out of time.
    ///
    /// The next number is exempt, so proposals in any order cannot block execution.
    pub(crate) fn has_room_for_proposal(&self, seq: Seq) -> bool {
        // A replica that fetches a state executes nothing, but the others may need its votes. So
        // batches up to a certified checkpoint count as done.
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
    pub(super) fn accept_checked(
        &mut self,
        proposal: Verified<Signed<PrePrepare>>,
        batch: VerifiedBatch,
    ) {
        let accepted = self.views.slot(proposal.body.seq).and_then(Slot::digest);
        assert!(accepted.is_none(), "a backup accepts one proposal for each view and number");
        assert_eq!(batch.digest(), proposal.body.digest, "the checked batch is the proposed one");
        self.accept_proposal(proposal, Some(batch.into_batch()));
    }

    /// Marks the requests of a batch as proposed, to avoid proposing them twice.
    ///
    /// Executed batches are left out: a request that was refused there may be proposed again.
    pub(crate) fn mark_proposed(&mut self, seq: Seq, batch: &Batch) {
        if seq > self.executed() {
            for item in batch.items() {
                self.mempool.mark_proposed(item);
            }
        }
    }

    /// Whether an accepted batch that is not executed yet contains this item.
    pub(crate) fn is_awaiting_execution(&self, waiting: &BatchItem) -> bool {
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

        // A peer may forward any signed message, also one of ours. Our votes enter a tally only
        // when we sign them, together with their log records.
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

        let slot = self.views.slot_mut(seq, self.now.instant);
        if let Counted::Conflicting(earlier) = slot.prepares.count(vote.clone())? {
            self.report_evidence(vote.conflict(&earlier));
        }
        self.send_conflicting_proposal(seq, digest, by);
        self.deliveries.on_prepare(by, seq);

        // A prepare also says that its author has checked the clients' signatures in the batch,
        // which may save us that work (OP-1).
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

        let slot = self.views.slot_mut(seq, self.now.instant);
        if let Counted::Conflicting(earlier) = slot.commits.count(vote.clone())? {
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

    /// Tells all replicas which proposal this backup has accepted (NC-8).
    fn try_prepare(&mut self, seq: Seq) {
        // The pre-prepare is the primary's vote. With a prepare, it would count twice.
        if !self.may_vote() || self.views.is_primary() {
            return;
        }
        let Some(slot) = self.views.slot(seq) else { return };
        let Some(digest) = slot.digest() else { return };
        if slot.prepares.vote_of(self.id).is_some() {
            return;
        }

        // A certificate names only the digest. Whoever must execute or propose the batch later
        // fetches it from the voters, so we vote only for a batch that we have.
        if !self.entries.has_batch(digest) {
            return;
        }

        // After a crash, we may have prepared this number without a trace in the log or the slot.
        // The guard knows where that is possible (OP-4).
        let body = Prepare { view: self.view(), seq, digest, by: self.id };
        if !self.vote_guard.allows(&body) {
            return;
        }
        let vote = self.vote_guard.sign(body);
        self.out.record(Record::Prepare(Signed::clone(&vote)));
        self.send_vote(To::Everyone, seq, ReservableVote::Prepare(Signed::clone(&vote)));

        let slot = self.views.slot_mut(seq, self.now.instant);
        slot.prepares.count_own(vote);
        slot.voted_at = self.now.instant;
    }

    /// Tells all replicas that this one holds a prepared certificate (NC-8).
    ///
    /// A commit is a promise to show that certificate in every later view change, until a
    /// certificate of a higher view or a stable checkpoint replaces it.
    fn try_commit(&mut self, seq: Seq) {
        if !self.may_vote() {
            return;
        }
        let Some(slot) = self.views.slot(seq) else { return };
        let Some(digest) = slot.digest() else { return };
        let has_voted = slot.commits.vote_of(self.id).is_some();
        if has_voted || !slot.is_prepared(self.committee) {
            return;
        }

        // Our record may be the only copy of a decided batch that survives a power failure.
        if !self.entries.has_batch(digest) {
            return;
        }
        let body = Commit { view: self.view(), seq, digest, by: self.id };
        if !self.vote_guard.allows(&body) {
            return;
        }
        let certificate = slot.prepared(self.committee).expect("the slot is prepared");
        assert_eq!(certificate.view(), body.view, "a commit rests on prepares of its own view");
        assert_eq!(certificate.seq(), body.seq, "a commit rests on prepares of its own number");

        // The promise must survive a crash, so the commit leaves only when this record is on disk
        // (ST-1). The commit needs no record of its own, because it follows from the certificate.
        // After a restart, we send the commits for our logged certificates again.
        let is_logged = self.entries.prepared(seq).is_some_and(|logged| logged.view() == body.view);
        if !is_logged {
            let batch = self.entries.batch(digest).cloned();
            self.out.record(Record::Prepared(PreparedCertificate::clone(&certificate), batch));
        }
        self.entries.add_prepared(certificate);

        // Our commit may complete a quorum elsewhere, and a client may then see the write. So we
        // answer no read until we have executed it (RD-3).
        self.reads.raise_barrier(self.view(), seq);

        let vote = self.vote_guard.sign(body);
        self.out.send(To::Everyone, PeerMessage::Commit(Signed::clone(&vote)));

        let slot = self.views.slot_mut(seq, self.now.instant);
        slot.commits.count_own(vote);
        slot.voted_at = self.now.instant;
    }

    /// Decides a number once a quorum of commits match.
    ///
    /// This replica need not be one of them, nor have seen the proposal: signed commits convince
    /// anybody.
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

        // Correct replicas have voted for this batch, so we need not check its signatures.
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
    /// After much work, it pauses until the next tick, so that the replies leave and other inputs
    /// get their turn.
    pub(crate) fn execute_decided(&mut self) {
        let before = self.executed();
        while self.execution_deadline().is_none() && self.execute_next() {}
        if self.executed() > before {
            self.propose();
        }
    }

    /// Executes the next batch. Returns false if it is not decided or not here.
    fn execute_next(&mut self) -> bool {
        // Our state is wrong, missing or about to be replaced, so its results would be worthless.
        if self.checkpoints.diverged || self.transfer.is_some() || self.executor.lacks_base() {
            return false;
        }

        // The numbers after the end of this epoch belong to the members of the next one (EP-16).
        let seq = self.executed().next();
        if self.epoch_end().is_some_and(|end| seq > end) {
            return false;
        }
        let Some(certificate) = self.entries.executable(seq) else { return false };
        let digest = certificate.digest();
        let batch = self.entries.batch(digest).cloned();
        assert_eq!(certificate.seq(), seq, "a batch is executed at its decided number");
        assert!(batch.is_some() || digest == NULL, "only the null batch has no content");

        let executed = self.executor.execute(digest, batch.as_ref());
        assert_eq!(self.executed(), seq, "execution advances by one number at a time");
        self.work_since_tick = self.work_since_tick.plus(executed.work);

        let first_skipped = executed.items.iter().find(|item| item.outcome == ItemOutcome::Skipped);
        if let Some(item) = first_skipped {
            self.out.notice(Notice::Skipped(seq, item.key));
        }
        self.out.notice(Notice::Executed(seq, digest));

        // We may have fetched this batch without voting for it. Our next checkpoint vote promises
        // that the log has it all the same (CP-1).
        self.checkpoints.add_effort(effort_of(batch.as_ref(), executed.work));
        self.out.record(Record::Decided(CommitCertificate::clone(certificate), batch));
        self.on_executed(seq, executed);
        true
    }

    /// Passes the effects of an executed batch on to the other components and to the clients.
    fn on_executed(&mut self, seq: Seq, executed: quorate_execution::BatchOutcome) {
        let now = self.now.instant;
        self.mempool.on_executed(&executed, observe!(self));
        if let Some(accepted) = self.views.slot(seq).and_then(|slot| slot.accepted_at) {
            self.watchdog.timeouts.measure_agreement(now.since(accepted));
        }
        self.watchdog.on_progress(self.mempool.pool(), now);
        self.watchdog.on_work(seq, executed.work, now);
        self.measure_for_shadow(seq, executed.work);
        self.update_empty_batch_timer();

        if executed.changed_timers {
            let executor = &self.executor;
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

        // A batch carries no signature of a replica. Only a digest in a proposal or certificate
        // makes it worth keeping; otherwise a peer could fill our memory.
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
