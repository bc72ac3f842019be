//! Statuses, retransmission and fetching of missing data (VC-15, SY-1).
//!
//! Each replica reports its status to the others now and then. The others answer with the messages
//! that the status shows to be missing. So replicas catch up after lost messages or a partition,
//! even if no client sends a request.

use crate::observation::observe;
use crate::serve::deferred::DeferredAnswer;
use crate::{Replica, To};
use quorate_core::types::{Instant, ReplicaId, Seq, Span};
use quorate_message::{
    Batch, CheckpointCertificate, CommitCertificate, Fetch, Parameters, PeerMessage, Reject,
    Signed, SlotStatus, Status, Verified,
};

/// Maximum decided batches in one answer.
const MAX_BATCHES_PER_ANSWER: u64 = 32;

/// About twice the time that a replica needs to verify a signature.
const SIGNATURE_CHECK_TIME: Span = Span(100);

/// An idle replica sends its status this many times less often.
pub(crate) const IDLE_FACTOR: u64 = 5;

/// Returns the bytes of batches after which an answer gets no further batch.
fn max_answer_bytes(parameters: &Parameters) -> usize {
    usize::try_from(parameters.batch_bytes).unwrap_or(usize::MAX)
}

impl Replica {
    /// Sends messages that a peer fetched, or lacks according to its status.
    pub(crate) fn answer(&mut self, to: ReplicaId, messages: Vec<PeerMessage>) {
        if !messages.is_empty() {
            self.out.defer_answer(DeferredAnswer::to_replica(to, self.epoch.number(), move || {
                messages
            }));
        }
    }

    /// Sends a peer the data that it fetches.
    pub(crate) fn on_fetch(&mut self, from: ReplicaId, fetch: Fetch) -> Result<(), Reject> {
        match fetch {
            Fetch::Batch(digest) => {
                let batch = self.entries.batch(digest).cloned().ok_or(Reject::NotHere)?;
                self.answer(from, vec![PeerMessage::Batch(batch)]);
            }
            Fetch::Proposal(view, seq) => {
                let slot = self.views.slot(seq).filter(|_| self.view() == view);
                let message = slot.and_then(|slot| self.entries.proposal_message(slot));
                self.answer(from, vec![message.ok_or(Reject::NotHere)?]);
            }
            // These batches are deleted.
            Fetch::Decided(start) if start <= self.stable() => self.send_stable(from),
            Fetch::Decided(start) => {
                let max_bytes = max_answer_bytes(&self.epoch.parameters);
                let messages = self.entries.decided_from(start, MAX_BATCHES_PER_ANSWER, max_bytes);
                if messages.is_empty() {
                    return Err(Reject::NotHere);
                }
                self.answer(from, messages);
            }
            Fetch::NewView(view)
                if self.views.entered().is_some_and(|new| new.body.view >= view) =>
            {
                self.answer_with_new_view(from);
            }
            Fetch::Stable(above) if self.checkpoints.highest_certified() > above => {
                self.send_stable(from);
            }
            Fetch::NewView(_) | Fetch::Stable(_) => return Err(Reject::NotHere),
            Fetch::Part(seq, path, since, bytes) => self.send_part(from, seq, path, since, bytes),
        }
        Ok(())
    }

    // Status.

    /// Sends the status if it is due, forwards overdue requests, and fetches decided batches.
    pub(crate) fn tick_status(&mut self) {
        let now = self.now.instant;
        if self.peers.status_due() > now {
            return;
        }
        let idle = self.is_idle();
        let factor = if idle { IDLE_FACTOR } else { 1 };
        self.peers.schedule_status(now.plus(self.settings.status_interval.times(factor)));
        let status = self.status();
        self.out.send(To::Everyone, PeerMessage::Status(status));
        self.repeat_complaint();
        // The status does not show that the first certificate of the epoch is missing.
        if let Some(vote) = self.checkpoints.uncertified_vote(self.id) {
            self.out.send(To::Everyone, PeerMessage::Checkpoint(vote.clone()));
        }
        let overdue =
            self.mempool.take_overdue(self.watchdog.timeouts.view_change(), observe!(self));
        self.forward(overdue);
        self.fetch_decided();
        self.free_unused_states();
    }

    /// Whether this replica has nothing to do, and no replica is known to be behind.
    fn is_idle(&self) -> bool {
        self.may_vote()
            && self.is_active()
            && self.mempool.pool().held() == 0
            && self.reads.blocked_since(self.executed()).is_none()
            && !self.needs_empty_batches()
            && self.highest_seen() == self.executed()
            && self.checkpoints.is_settled()
            && self.peers.with_executed(self.executed().next()).next().is_none()
    }

    /// Returns the last number up to which this replica can prove its executed batches to others.
    ///
    /// Commit certificates are not on disk. After a restart, the votes for executed batches must be
    /// collected again, or a peer that is behind could not fetch them anywhere.
    pub(crate) fn provable_through(&self) -> Seq {
        self.entries.decided_through().min(self.executed())
    }

    fn status(&self) -> Status {
        let executed = self.provable_through();
        // A replica that fetches the state at the start of an epoch is far below the window.
        let max = executed.plus(self.epoch.parameters.window).min(self.window_end());
        let last = self.highest_seen().min(max).max(executed);
        let slot_status = |seq| self.entries.status(seq, self.views.slot(seq), self.committee);
        let slots = (executed.0 + 1..=last.0).map(Seq).map(slot_status).collect();
        let view_changes = self.views.view_changes();
        let current = view_changes.filter(|message| message.body.view >= self.view());
        let view_changes = current.map(|message| message.body.by).collect();
        Status {
            view: self.view(),
            active: self.is_active(),
            votes: self.may_vote(),
            stable: self.stable(),
            executed,
            slots,
            view_changes,
        }
    }

    /// Handles the status of a replica, and sends the messages that the peer lacks.
    ///
    /// These are much larger than the status, so their rate is limited.
    pub(crate) fn on_status(&mut self, from: ReplicaId, status: Status) -> Result<(), Reject> {
        let now = self.now.instant;
        let pause = self.settings.status_interval.halved();
        if status.executed < self.provable_through() {
            // The peer must learn within its timeout that it is behind (VC-3).
            self.peers.hasten_status(now, self.settings.status_interval);
        }
        if status.votes {
            self.peers.measure_lag(from, status.executed, self.provable_through(), now);
        }
        let of_member = self.committee.has(from).then(|| status.clone());
        if self.peers.on_status(from, of_member, now, pause) {
            let may_have_data = self.may_have_data(from);
            if may_have_data {
                self.help_with_view(from, &status);
            }
            self.help_with_checkpoints(from, &status);
            if may_have_data {
                self.help_with_slots(from, &status);
            }
        }
        Ok(())
    }

    /// Helps a peer into the current view: with the evidence against its primary, and with the new-view or
    /// this replica's view-change.
    fn help_with_view(&mut self, from: ReplicaId, status: &Status) {
        let evidence = self.watchdog.accusations.against(self.committee.primary(status.view));
        let has_complained = self.wanted_view() > self.views.last_entered().max(status.view);
        if let Some(evidence) = evidence.filter(|_| has_complained).cloned() {
            self.answer(from, vec![PeerMessage::Evidence(evidence.into_inner())]);
        }
        let is_there = status.view > self.view() || (status.view == self.view() && status.active);
        if is_there {
            return;
        }
        if self.is_active() {
            self.answer_with_new_view(from);
            return;
        }
        let is_missing = status.view < self.view() || !status.view_changes.contains(&self.id);
        if let Some(own) = self.views.own_view_change().filter(|_| is_missing).cloned()
            && self.try_repeat_view(from, own.body.prepared.len())
        {
            self.answer(from, vec![PeerMessage::ViewChange(own.into_inner())]);
        }
    }

    /// Whether to send a peer view-changes or a new-view with this many prepared certificates again.
    ///
    /// The peer verifies each copy in full, and all other replicas may send one. Copies must not arrive
    /// faster than that, or the votes behind them would never be read (VC-15).
    pub(crate) fn try_repeat_view(&mut self, to: ReplicaId, certificates: usize) -> bool {
        let signatures = certificates * self.committee.quorum() * (self.committee.size() - 1);
        let longest = self.settings.max_view_change_timeout.halved();
        let pause = SIGNATURE_CHECK_TIME.times(signatures as u64).min(longest);
        // A peer that missed the original must get a copy before it gives up on the view.
        let first_pause = pause.min(self.watchdog.timeouts.view_change().halved());
        self.peers.try_repeat_view(to, self.now.instant, first_pause, pause)
    }

    /// Sends the stable checkpoint and this replica's later checkpoint messages.
    fn help_with_checkpoints(&mut self, from: ReplicaId, status: &Status) {
        // A replica that left needs the first certificate of the epoch to stop.
        let has_left = !self.committee.has(from) && status.stable == self.epoch.start();
        if has_left || status.stable < self.checkpoints.highest_certified() {
            self.send_stable(from);
        }
        let own = self.checkpoints.votes_of(self.id, status.stable.next());
        self.answer(from, own.cloned().map(PeerMessage::Checkpoint).collect());
    }

    /// Sends the highest known checkpoint certificate, even if this replica lacks its state: the
    /// peer may have the state and lack only the certificate.
    pub(crate) fn send_stable(&mut self, to: ReplicaId) {
        let known = self.checkpoints.best().into_iter().chain(&self.checkpoints.certificate);
        let known = known.max_by_key(|certificate| certificate.seq());
        if let Some(certificate) = known.cloned() {
            let message = PeerMessage::Stable(certificate.into_inner());
            self.answer(to, vec![message]);
        }
    }

    /// Sends the votes that a peer in the same view lacks. The primary also sends proposals.
    fn help_with_slots(&mut self, from: ReplicaId, status: &Status) {
        if status.view != self.view() || !status.active {
            return;
        }
        let now = self.now.instant;
        let long_ago = Instant(now.0.saturating_sub(self.settings.status_interval.0));
        // Large batches may still be on their way.
        let max_transit = self.watchdog.timeouts.view_change().halved().halved();
        let transit = self.watchdog.timeouts.agreement_time().times(2).min(max_transit);
        let batch_pause = self.settings.status_interval.max(transit);
        let may_send_batches = self.views.is_primary() && self.peers.may_send_batches(from, now);
        let max_bytes = max_answer_bytes(&self.epoch.parameters);
        let mut messages = Vec::new();
        let mut bytes = 0;
        for (seq, slot) in self.views.slots(status.executed.next()) {
            if slot.since > long_ago {
                continue;
            }
            let index = usize::try_from(seq.since(status.executed) - 1).unwrap_or(usize::MAX);
            let has = status.slots.get(index).copied().unwrap_or(SlotStatus::Empty);
            let is_overdue = slot.since.plus(batch_pause) <= now;
            if has == SlotStatus::Empty && may_send_batches && is_overdue && bytes < max_bytes {
                let batch = slot.digest().and_then(|digest| self.entries.batch(digest));
                bytes += batch.map_or(0, Batch::size);
                messages.extend(self.entries.proposal_message(slot));
            }
            if matches!(has, SlotStatus::Empty | SlotStatus::Proposed)
                && let Some(vote) = slot.prepares.vote_of(self.id)
            {
                messages.push(PeerMessage::Prepare(Signed::clone(vote)));
            }
            if has != SlotStatus::Decided
                && let Some(vote) = slot.commits.vote_of(self.id)
            {
                messages.push(PeerMessage::Commit(Signed::clone(vote)));
            }
        }
        if bytes > 0 {
            self.peers.pause_batches(from, now.plus(batch_pause));
        }
        self.answer(from, messages);
    }

    // Decided batches.

    /// Asks a peer that is ahead for decided batches, unless a fetch is in progress. Peers take
    /// turns.
    fn fetch_decided(&mut self) {
        if self.transfer.is_some() || self.peers.is_fetching_decided(self.now.instant) {
            return;
        }
        let executed = self.executed();
        let ahead: Vec<ReplicaId> = self.peers.with_executed(executed.next()).collect();
        let has_later_checkpoint = self.checkpoints.highest_certified() > executed;
        let candidates =
            if ahead.is_empty() && has_later_checkpoint { self.others().collect() } else { ahead };
        if let Some(from) = self.peers.next_decided_source(&candidates) {
            self.fetch_decided_from(from);
        }
    }

    fn fetch_decided_from(&mut self, from: ReplicaId) {
        let start = self.executed().next();
        let due = self.now.instant.plus(self.settings.fetch_timeout);
        self.peers.start_decided_fetch(from, start, due);
        self.out.send(To::Peer(from), PeerMessage::Fetch(Fetch::Decided(start)));
    }

    /// Fetches the next decided batches after all fetched ones were executed.
    pub(crate) fn fetch_next_batches(&mut self) {
        let max_bytes = max_answer_bytes(&self.epoch.parameters);
        let source =
            self.peers.continued_decided_source(self.executed(), MAX_BATCHES_PER_ANSWER, max_bytes);
        if let Some(from) = source {
            self.fetch_decided_from(from);
        }
    }

    /// Handles a decided batch with its commit certificate, which is valid in every view.
    pub(crate) fn on_decided(
        &mut self,
        certificate: Verified<CommitCertificate>,
        batch: Option<Batch>,
    ) -> Result<(), Reject> {
        let seq = certificate.seq();
        self.require_window(seq)?;
        if seq <= self.executed() || self.entries.executable(seq).is_some() {
            return Err(Reject::Duplicate);
        }
        if let Some(batch) = batch {
            self.peers.note_decided(batch.size());
            self.store_batch(batch);
        }
        if self.entries.is_decided(seq) {
            self.execute_decided();
        } else {
            self.decide(certificate);
        }
        Ok(())
    }

    fn can_execute_next(&self) -> bool {
        !self.executor.lacks_base() && self.entries.executable(self.executed().next()).is_some()
    }

    // Checkpoints.

    /// Handles a checkpoint certificate from a peer.
    ///
    /// If it answers a fetch of decided batches, the peer has deleted them. Then this replica
    /// begins a state transfer (SY-1), unless it can execute the next batch anyway.
    pub(crate) fn on_stable(
        &mut self,
        from: ReplicaId,
        certificate: Verified<CheckpointCertificate>,
    ) -> Result<(), Reject> {
        let is_answer = self.peers.was_asked_for_decided(from, self.executed().next());
        let is_new = self.learn_certificate(certificate);
        let best = self.checkpoints.best().cloned();
        if let Some(best) = best
            && is_answer
            && self.transfer.is_none()
            && best.seq() > self.executed()
            && !self.can_execute_next()
        {
            self.begin_transfer(best);
            return Ok(());
        }
        if is_new { Ok(()) } else { Err(Reject::OldCertificate) }
    }
}
