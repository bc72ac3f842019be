//! Statuses, markers, responses to fetches, and fetches of commit certificates (TR-2, SY-1).
//!
//! Each replica reports its status to the others now and then. So replicas catch up after lost
//! messages or a partition, even if no client sends a request.

use super::fetches::Missing;
use super::sources::Download;
use crate::observation::observe;
use crate::serve::deferred::DeferredAnswer;
use crate::{Replica, To};
use quorate_core::types::{ReplicaId, Seq};
use quorate_core::wire;
use quorate_message::{
    Batch, CheckpointCertificate, CommitCertificate, Fetch, Marker, PeerMessage, Reject,
    StatusMessage, Verified,
};

/// Maximum commit certificates in one answer.
const MAX_DECIDED_PER_ANSWER: u64 = 32;

/// An idle replica sends its status this many times less often.
pub(crate) const IDLE_FACTOR: u64 = 5;

/// Fewer bytes reach all backups well within the view-change timeout, on any supported link.
const TRANSFER_BYTES: u64 = 16 << 10;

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
                let messages = self.entries.decided_from(start, MAX_DECIDED_PER_ANSWER);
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
            Fetch::Offered(sent, items) => self.send_offered(from, sent, &items)?,
            Fetch::NewView(_) | Fetch::Stable(_) => return Err(Reject::NotHere),
            Fetch::Part(seq, path, since, bytes) => self.send_part(from, seq, path, since, bytes),
        }
        Ok(())
    }

    // Status.

    /// Sends the status if it is due, with everything that is repeated as often.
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
        for peer in self.followers() {
            let has_offered = peer == self.views.primary() && self.mempool.pool().has_unproposed();
            let marker = Marker {
                proposed: self.highest_proposed(),
                has_offered,
                ..self.deliveries.next_marker(peer, now)
            };
            // Answers to one peer leave in order, so the marker follows all earlier ones.
            self.answer(peer, vec![PeerMessage::Marker(marker)]);
        }
        self.fetch_decided();
        self.review_lent_states();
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
    /// A fetched state brings no commit certificates. If they are missing above the stable
    /// checkpoint, we collect them, or a peer that is behind might not get them anywhere.
    pub(crate) fn provable_through(&self) -> Seq {
        self.entries.decided_through().min(self.executed())
    }

    fn status(&self) -> StatusMessage {
        let executed = self.provable_through();
        // A replica that fetches the state at the start of an epoch is far below the window.
        let max = executed.plus(self.epoch.parameters.window).min(self.window_end());
        let last = self.highest_seen().min(max).max(executed);
        let slot_status = |seq| self.entries.status(seq, self.views.slot(seq), self.committee);
        let slots = (executed.0 + 1..=last.0).map(Seq).map(slot_status).collect();
        let view_changes = self.views.view_changes();
        let current = view_changes.filter(|message| message.body.view >= self.view());
        let view_changes = current.map(|message| message.body.by).collect();
        StatusMessage {
            view: self.view(),
            active: self.is_active(),
            votes: self.may_vote(),
            stable: self.stable(),
            executed,
            slots,
            view_changes,
            declines: self.settings.decline_turn,
            awaits_transfer: self.awaits_transfer(),
            sent: self.now.instant,
            markers: self.deliveries.received_markers(),
        }
    }

    /// Whether this replica is the primary, and only needs time for large messages to arrive
    /// (TR-3).
    fn awaits_transfer(&self) -> bool {
        let now = self.now.instant;
        let timeout = self.watchdog.timeouts.view_change();
        let own_bytes = || match self.views.own_view_change() {
            Some(view_change) => wire::size(&view_change.body) as u64,
            None => self.proposed_bytes_above(self.provable_through()),
        };
        self.views.is_primary()
            && self.peers.hears_quorum(self.committee, now, timeout)
            && (own_bytes() > TRANSFER_BYTES || self.sources.is_receiving(now))
    }

    pub(crate) fn on_marker(&mut self, from: ReplicaId, marker: Marker) {
        self.deliveries.on_marker(from, marker);
        self.sources.on_marker(from, marker, self.now.instant);
        self.fetches.examine_at(self.now.instant);
        let now = self.now.instant;
        let interval = self.settings.status_interval;
        let is_waiting =
            marker.proposed > self.provable_through() || !self.is_active() || !self.may_vote();
        let is_stuck = is_waiting && now.since(self.watchdog.last_progress()) >= interval.halved();
        if is_stuck || marker.has_offered {
            // Something may be lost. The peer need not wait for the next status to learn that.
            self.peers.hasten_status(now, interval);
            self.out.send(To::Peer(from), PeerMessage::Status(self.status()));
        }
    }

    /// Handles the status of a replica, and sends the messages that the peer lacks.
    ///
    /// These are much larger than the status, so their rate is limited.
    pub(crate) fn on_status(
        &mut self,
        from: ReplicaId,
        status: StatusMessage,
    ) -> Result<(), Reject> {
        let now = self.now.instant;
        let pause = self.settings.status_interval.halved();
        if status.executed < self.provable_through() {
            // The peer must learn within its timeout that it is behind (VC-3).
            self.peers.hasten_status(now, self.settings.status_interval);
        }
        if status.votes {
            self.peers.measure_lag(from, status.executed, self.provable_through(), now);
        }
        let is_beyond_window = status.stable.plus(self.epoch.parameters.window) < self.stable();
        self.deliveries.on_status(from, &status, is_beyond_window);
        let of_member = self.committee.has(from).then(|| status.clone());
        if self.peers.on_status(from, of_member, now, pause) {
            self.help_with_checkpoints(from, &status);
        }
        if self.may_have_data(from) {
            self.repeat_lost(from, &status);
        }
        if from == self.views.primary() {
            self.mempool.repeat_offers(self.deliveries.taken(from), observe!(self));
        }
        Ok(())
    }

    /// Sends the stable checkpoint and this replica's later checkpoint messages.
    fn help_with_checkpoints(&mut self, from: ReplicaId, status: &StatusMessage) {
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
        let known = self
            .checkpoints
            .best()
            .into_iter()
            .chain(&self.checkpoints.certificate)
            .max_by_key(|certificate| certificate.seq());
        if let Some(certificate) = known.cloned() {
            let message = PeerMessage::Stable(certificate.into_inner());
            self.answer(to, vec![message]);
        }
    }

    // Decided batches.

    /// Asks the next peer that is ahead for commit certificates, unless some are on their way.
    ///
    /// Fetches a state instead if the peers have probably deleted the next batch.
    fn fetch_decided(&mut self) {
        let executed = self.executed();
        let now = self.now.instant;
        let next = self
            .entries
            .decided(executed.next())
            .map(|certificate| Missing::Batch(certificate.digest()));
        if next.and_then(|batch| self.fetches.attempts(batch)).is_some_and(|asked| asked > 1) {
            self.skip_to_best_checkpoint();
        }
        let start = self.first_undecided();
        let has_room = start <= self.window_end() || start == executed.next();
        if self.transfer.is_some() || !has_room {
            return;
        }
        let mut ahead: Vec<(ReplicaId, Seq)> = self.peers.with_executed(start).collect();
        if ahead.is_empty() && self.checkpoints.highest_certified() >= start {
            ahead = self.others().map(|peer| (peer, start)).collect();
        }
        let is_prompt = |peer: ReplicaId| !self.sources.is_avoided(peer, now);
        let has_prompt = ahead.iter().any(|(peer, _)| is_prompt(*peer));
        // Any peer can claim to be ahead, so a slow one must not keep this replica from asking a
        // prompt one.
        let is_decided = |download: &Download| matches!(download, Download::Decided(_));
        let is_coming = if has_prompt {
            self.others().any(|peer| is_prompt(peer) && self.sources.has_open(peer, is_decided))
        } else {
            self.sources.awaits(now, is_decided)
        };
        if is_coming {
            return;
        }
        let in_turn = ahead.iter().find(|(peer, _)| Some(*peer) > self.fetches.decided_from);
        let Some(&(peer, last)) = in_turn.or(ahead.first()) else { return };
        self.fetches.decided_from = Some(peer);
        let download = Download::Decided(last.min(start.plus(MAX_DECIDED_PER_ANSWER - 1)));
        if self.sources.ask(&download, [(peer, 0)], now).is_some() {
            self.out.send(To::Peer(peer), PeerMessage::Fetch(Fetch::Decided(start)));
        }
    }

    fn first_undecided(&self) -> Seq {
        self.entries.decided_through().max(self.executed()).next()
    }

    /// Handles a commit certificate, which is valid in every view.
    pub(crate) fn on_decided(
        &mut self,
        from: ReplicaId,
        certificate: Verified<CommitCertificate>,
        batch: Option<Batch>,
    ) -> Result<(), Reject> {
        let seq = certificate.seq();
        let is_last = self.sources.on_response(from, &Download::Decided(seq), 0, self.now.instant);
        self.sources.note_delivery(from, self.now.instant);
        self.require_window(seq)?;
        let is_new = seq > self.executed() && self.entries.executable(seq).is_none();
        if is_new {
            if let Some(batch) = batch {
                self.store_batch(batch);
            }
            self.decide(certificate);
            self.execute_decided();
        }
        if is_last && self.first_undecided() > seq {
            self.fetch_decided();
        }
        if is_new { Ok(()) } else { Err(Reject::Duplicate) }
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
        let is_answer = certificate.seq() >= self.first_undecided()
            && self.sources.on_declined(from, |download| matches!(download, Download::Decided(_)));
        let is_new = self.learn_certificate(certificate);
        let has_begun = is_answer && self.skip_to_best_checkpoint();
        if is_new || has_begun { Ok(()) } else { Err(Reject::OldCertificate) }
    }

    /// Begins a state transfer, unless it would not help. Returns whether it did.
    fn skip_to_best_checkpoint(&mut self) -> bool {
        // The window moves only when the fetched state is on disk, so another state would not help
        // before (SY-4). Keeping both would cost memory without a bound while the disk is full.
        // Replacing the first would let a slow disk finish only states that are already dropped, so
        // no checkpoint would ever become stable.
        if !self.checkpoints.is_fetched_state_saved() {
            return false;
        }
        let is_stuck = self.transfer.is_none() && !self.can_execute_next();
        let Some(best) = self.checkpoints.best().cloned() else { return false };
        if !is_stuck || best.seq() <= self.executed() {
            return false;
        }
        self.begin_transfer(best);
        true
    }
}
