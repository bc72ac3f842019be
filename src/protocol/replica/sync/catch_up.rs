//! Status messages, markers (probes for lost messages), responses to fetches, and fetches of commit
//! certificates (TR-2, SY-1).
//!
//! Each replica reports its status to the others now and then. So replicas catch up after lost
//! messages or a partition, even if no client sends a request.

use super::Synchroniser;
use super::fetches::Missing;
use super::sources::{Download, Kind};
use super::transfer::WantedPart;
use crate::mempool::Pool;
use crate::observation::Observation;
use crate::watchdog::Watchdog;
use crate::{Effects, To};
use quorate_core::types::{ReplicaId, Seq};
use quorate_message::transport::SMALL_BYTES;
use quorate_message::{
    CommitCertificate, Fetch, Marker, PeerMessage, Reject, SlotStatus, StatusMessage, Verified,
};
use std::collections::BTreeMap;

/// Maximum commit certificates in one answer.
const MAX_DECIDED_PER_ANSWER: u64 = 32;

/// An idle replica sends its status this many times less often.
pub(crate) const IDLE_FACTOR: u64 = 5;

impl Synchroniser {
    /// Sends a peer the data that it fetches.
    pub(crate) fn on_fetch(
        &mut self,
        from: ReplicaId,
        fetch: Fetch,
        replica: &Observation<'_>,
        out: &mut Effects,
    ) -> Result<(), Reject> {
        match fetch {
            Fetch::Batch(digest) => {
                let batch = replica.batches.get(digest).cloned().ok_or(Reject::NotHere)?;
                out.answer(from, vec![PeerMessage::Batch(batch)]);
            }
            Fetch::Proposal(view, seq) => {
                let slot = replica.views.slot(seq).filter(|_| replica.views.current() == view);
                let message = slot.and_then(|slot| replica.batches.proposal_message(slot));
                out.answer(from, vec![message.ok_or(Reject::NotHere)?]);
            }
            // We have deleted the batches up to our stable checkpoint. Its certificate tells the
            // peer to fetch the state instead.
            Fetch::Decided(start) if start <= replica.agreement.stable() => {
                send_stable(from, replica, out)
            }
            Fetch::Decided(start) => {
                let messages = decided_from(start, replica);
                if messages.is_empty() {
                    return Err(Reject::NotHere);
                }
                out.answer(from, messages);
            }
            Fetch::NewView(view)
                if replica.views.entered().is_some_and(|new| new.body.view >= view) =>
            {
                self.answer_with_new_view(from, replica, out);
            }
            Fetch::Stable(above) if replica.states.highest_certified() > above => {
                send_stable(from, replica, out);
            }
            // With this fetch, the primary asks for client requests that we have announced to it.
            // The caller answers it from the mempool, so there is nothing to send here.
            Fetch::Offered(..) => return Err(Reject::NotHere),
            Fetch::NewView(_) | Fetch::Stable(_) => return Err(Reject::NotHere),
            Fetch::Part(seq, path, since, bytes) => {
                self.send_part(from, WantedPart { seq, path, since, bytes }, replica, out)
            }
        }
        Ok(())
    }

    // Status.

    /// Sends the status to all peers if it is due. Also does the other periodic work with the same
    /// interval, such as probing for lost messages, and repeating our complaint (a call for a view
    /// change) until we have entered the view that it asks for.
    pub(crate) fn tick_status(
        &mut self,
        pool: &Pool,
        watchdog: &Watchdog,
        replica: &Observation<'_>,
        out: &mut Effects,
    ) {
        let now = replica.now;
        if self.peers.status_due() > now {
            return;
        }
        let idle = self.is_idle(pool, replica);
        let factor = if idle { IDLE_FACTOR } else { 1 };
        self.peers.schedule_status(now.plus(replica.settings.status_interval.times(factor)));
        let status = self.status(replica);
        out.send(To::Everyone, PeerMessage::Status(status));
        if let Some(wanted) = watchdog.open_complaint(replica) {
            out.send(To::Everyone, PeerMessage::Complaint(wanted));
        }
        // An epoch's first checkpoint is stable from the beginning, but the new members must still
        // sign it to give it a certificate (EP-7). A peer's status does not show whether the peer
        // lacks that certificate, so we repeat our vote with each status until we have the
        // certificate ourselves.
        let first_vote = replica.agreement.own_checkpoint_votes().next();
        if let Some(vote) = first_vote.filter(|vote| vote.body.seq == replica.agreement.stable()) {
            out.send(To::Everyone, PeerMessage::Checkpoint(vote.clone()));
        }
        for peer in self.followers(replica) {
            let has_offered = peer == replica.views.primary() && pool.has_unproposed();
            let marker = Marker {
                proposed: replica.highest_proposed(),
                has_offered,
                ..self.deliveries.next_marker(peer, now)
            };
            // A marker is a probe for lost messages: once it arrives, the peer knows that any
            // earlier message from us that is still missing is lost. So the marker must not
            // overtake our answers to that peer. We ensure this by queueing it as an answer,
            // because the answers to one peer leave in order.
            out.answer(peer, vec![PeerMessage::Marker(marker)]);
        }
        self.fetch_decided(replica, out);
        self.reconsider_sources(replica);
        self.evidence.tick(replica, out);
        self.lent_states.review_lent_states(replica, out);
    }

    /// Whether this replica has nothing to do, and no replica is known to be behind.
    fn is_idle(&self, pool: &Pool, replica: &Observation<'_>) -> bool {
        replica.may_vote
            && replica.views.is_active()
            && pool.held() == 0
            && replica.read_blocked_since.is_none()
            && !replica.needs_empty_batches()
            && replica.highest_seen() == replica.executed
            && replica.states.is_settled()
            && self.peers.with_executed(replica.executed.next()).next().is_none()
    }

    fn status(&self, replica: &Observation<'_>) -> StatusMessage {
        let executed = replica.provable_through;
        // The status has one entry for each sequence number above `executed`, so we limit the
        // number of entries to the window size. Stopping at `window_end` would not achieve that,
        // because the window begins at the stable checkpoint. While we fetch the first state of an
        // epoch, `executed` can be far below the stable checkpoint.
        let max = executed.plus(replica.epoch.parameters.window).min(replica.window_end);
        let last = replica.highest_seen().min(max).max(executed);
        let slots = (executed.0 + 1..=last.0).map(|seq| slot_status(Seq(seq), replica)).collect();
        let view_changes = replica.views.view_changes();
        let current = view_changes.filter(|message| message.body.view >= replica.views.current());
        let view_changes = current.map(|message| message.body.by).collect();
        StatusMessage {
            view: replica.views.current(),
            active: replica.views.is_active(),
            votes: replica.may_vote,
            stable: replica.agreement.stable(),
            executed,
            slots,
            view_changes,
            declines: replica.settings.decline_turn,
            has_much_to_save: replica.states.has_much_to_save(),
            sent: replica.now,
            markers: self.deliveries.received_markers(),
        }
    }

    pub(crate) fn on_marker(
        &mut self,
        from: ReplicaId,
        marker: Marker,
        watchdog: &Watchdog,
        replica: &Observation<'_>,
        out: &mut Effects,
    ) {
        self.deliveries.on_marker(from, marker);
        self.sources.on_marker(from, marker, replica.now);
        self.fetches.examine_at(replica.now);
        let now = replica.now;
        let interval = replica.settings.status_interval;
        let is_waiting = marker.proposed > replica.provable_through
            || !replica.views.is_active()
            || !replica.may_vote;
        let is_stuck = is_waiting && now.since(watchdog.last_progress()) >= interval.halved();
        if is_stuck || marker.has_offered {
            // A message from this peer may have been lost. We send our status right away, so that
            // the peer can repeat the message without waiting for our next regular status.
            self.peers.hasten_status(now, interval);
            out.send(To::Peer(from), PeerMessage::Status(self.status(replica)));
        }
    }

    /// Handles the status of a replica, and sends the messages that the peer lacks.
    ///
    /// Those messages are much larger than the status, so we limit how often we send them.
    pub(crate) fn on_status(
        &mut self,
        from: ReplicaId,
        status: StatusMessage,
        watchdog: &Watchdog,
        replica: &Observation<'_>,
        out: &mut Effects,
    ) {
        let now = replica.now;
        let pause = replica.settings.status_interval.halved();
        if status.executed < replica.provable_through {
            // The peer is behind, so we send our status early to let it know. A peer that is
            // unaware of its own lag would blame the primary when its waiting requests time out
            // (VC-3).
            self.peers.hasten_status(now, replica.settings.status_interval);
        }
        if status.votes {
            self.peers.measure_lag(from, status.executed, replica.provable_through, now);
        }
        let is_beyond_window =
            status.stable.plus(replica.epoch.parameters.window) < replica.agreement.stable();
        self.deliveries.on_status(from, &status, is_beyond_window);
        let of_member = replica.epoch.committee().has(from).then(|| status.clone());
        if self.peers.on_status(from, of_member, now, pause) {
            help_with_checkpoints(from, &status, replica, out);
        }
        if replica.may_have_data(from) {
            self.repeat_lost(from, &status, watchdog, replica, out);
        }
    }

    // Decided batches.

    /// Asks a peer that is ahead for commit certificates, unless some are on their way.
    ///
    /// Also fetches a state if the peers have probably deleted the next batch.
    fn fetch_decided(&mut self, replica: &Observation<'_>, out: &mut Effects) {
        if self.is_next_batch_gone(replica) {
            self.skip_to_best_checkpoint(replica, out);
        }
        let now = replica.now;
        let start = first_undecided(replica);
        let has_room = start <= replica.window_end || start == replica.executed.next();
        if !has_room || self.sources.awaits(now, is_decided) {
            return;
        }

        let mut ahead = BTreeMap::from_iter(self.peers.with_executed(start));
        if ahead.len() < replica.epoch.committee().weak_quorum()
            && replica.states.highest_certified() >= start
        {
            // The checkpoint certificate proves that at least `f + 1` correct replicas have
            // executed `start`, although fewer statuses show that so far. So we consider all peers,
            // and not only those that claim to be ahead, which may be faulty.
            for peer in replica.others() {
                ahead.entry(peer).or_insert(start);
            }
        }
        ahead.retain(|peer, _| {
            self.is_worth_asking(*peer, start) && !self.sources.has_open(*peer, is_decided)
        });
        let candidates = ahead.keys().map(|peer| (*peer, 0));
        let Some(peer) = self.sources.choose(Kind::Decided, candidates, now) else { return };

        let last_useful = start.plus(MAX_DECIDED_PER_ANSWER - 1).min(replica.window_end).max(start);
        self.sources.note_request(peer, Download::Decided(ahead[&peer].min(last_useful)), now);
        out.send(To::Peer(peer), PeerMessage::Fetch(Fetch::Decided(start)));
    }

    /// Whether the correct peers have probably deleted the batch that this replica needs next.
    fn is_next_batch_gone(&self, replica: &Observation<'_>) -> bool {
        let next = replica.executed.next();
        let Some(decision) = replica.certificates.decided(next) else { return false };
        match self.fetches.attempts(Missing::Batch(decision.digest())) {
            None | Some(0) => false,
            // After the first attempt to fetch the batch, we consider it gone if `f + 1` peers
            // report having deleted it. Waiting until a second attempt is needed would let a faulty
            // peer keep us slow: it could retain the old batches, and send each one just before the
            // timeout.
            Some(1) => {
                let deleted = replica.others().filter(|peer| self.peers.has_deleted(*peer, next));
                deleted.count() >= replica.epoch.committee().weak_quorum()
            }
            Some(_) => true,
        }
    }

    /// Whether to ask a peer for a decision or its batch.
    ///
    /// Usually we ask even a peer that has deleted the batch, because its refusal is what makes us
    /// begin a state transfer. Once a transfer is running, such refusals are useless. We still ask
    /// the peers that have the batch, because executing batches may catch us up before the transfer
    /// does (SY-1).
    pub(super) fn is_worth_asking(&self, peer: ReplicaId, seq: Seq) -> bool {
        !self.is_in_transfer() || !self.peers.has_deleted(peer, seq)
    }

    /// Notes a commit certificate that this replica has handled. After the last one of an answer,
    /// asks for more.
    pub(crate) fn after_decided(
        &mut self,
        from: ReplicaId,
        seq: Seq,
        replica: &Observation<'_>,
        out: &mut Effects,
    ) {
        let is_last = self.sources.on_response(from, &Download::Decided(seq), 0, replica.now);
        self.sources.note_delivery(from, replica.now);
        if is_last && first_undecided(replica) > seq {
            self.fetch_decided(replica, out);
        } else if is_last {
            self.sources.charge_failure(from, Kind::Decided);
        }
    }

    // Checkpoints.

    /// Notes a peer's checkpoint certificate. Returns whether it is the answer to our fetch of
    /// decided batches, which means that the peer has deleted those batches.
    pub(crate) fn on_stable(
        &mut self,
        from: ReplicaId,
        seq: Seq,
        replica: &Observation<'_>,
    ) -> bool {
        let is_answer = seq >= first_undecided(replica)
            && self.sources.on_declined(from, is_decided, replica.now);
        if is_answer {
            self.sources.charge_failure(from, Kind::Decided);
        }
        is_answer
    }

    /// Begins a state transfer to the highest certified checkpoint, if that is ahead of us and we
    /// cannot execute the next batch. Returns whether a transfer began.
    pub(crate) fn skip_to_best_checkpoint(
        &mut self,
        replica: &Observation<'_>,
        out: &mut Effects,
    ) -> bool {
        if !replica.states.may_fetch_state() {
            return false;
        }
        let can_execute =
            !replica.executor.lacks_base() && replica.executable(replica.executed.next()).is_some();
        let is_stuck = self.transfer.is_none() && !can_execute;
        let Some(best) = replica.states.best().cloned() else { return false };
        if !is_stuck || best.seq() <= replica.executed {
            return false;
        }
        self.begin_transfer(best, replica, out);
        true
    }
}

/// Returns the commit certificates from `start` on, for a peer. Small batches come with them.
fn decided_from(start: Seq, replica: &Observation<'_>) -> Vec<PeerMessage> {
    let numbers = start.0..start.plus(MAX_DECIDED_PER_ANSWER).0;
    let message = |certificate: &Verified<CommitCertificate>| {
        let batch = replica.batches.get(certificate.digest());
        let small = batch.filter(|batch| batch.size() <= SMALL_BYTES);
        PeerMessage::Decided(CommitCertificate::clone(certificate), small.cloned())
    };
    numbers.map_while(|seq| replica.executable(Seq(seq))).map(message).collect()
}

/// Returns how far agreement on a sequence number has come.
fn slot_status(seq: Seq, replica: &Observation<'_>) -> SlotStatus {
    if replica.certificates.is_decided(seq) {
        return SlotStatus::Decided;
    }
    match replica.views.slot(seq).filter(|slot| slot.proposal().is_some()) {
        Some(slot) if slot.is_prepared(replica.epoch.committee()) => SlotStatus::Prepared,
        Some(_) => SlotStatus::Proposed,
        None if replica.proposals.pending(seq).is_some() => SlotStatus::Proposed,
        None => SlotStatus::Empty,
    }
}

fn is_decided(download: &Download) -> bool {
    download.kind() == Kind::Decided
}

fn first_undecided(replica: &Observation<'_>) -> Seq {
    replica.certificates.decided_through().max(replica.executed).next()
}

/// Sends the highest known checkpoint certificate, even if this replica lacks its state: the
/// peer may have the state and lack only the certificate.
pub(crate) fn send_stable(to: ReplicaId, replica: &Observation<'_>, out: &mut Effects) {
    let known = replica
        .states
        .best()
        .into_iter()
        .chain(replica.agreement.stable_certificate())
        .max_by_key(|certificate| certificate.seq());
    if let Some(certificate) = known.cloned() {
        let message = PeerMessage::Stable(certificate.into_inner());
        out.answer(to, vec![message]);
    }
}

/// Sends the stable checkpoint and this replica's later checkpoint messages.
fn help_with_checkpoints(
    from: ReplicaId,
    status: &StatusMessage,
    replica: &Observation<'_>,
    out: &mut Effects,
) {
    // A replica that was removed from the cluster may shut down only once it has seen the
    // certificate for the first checkpoint of the new epoch, so we send it ours (EP-13).
    let has_left = !replica.epoch.committee().has(from) && status.stable == replica.epoch.start();
    if has_left || status.stable < replica.states.highest_certified() {
        send_stable(from, replica, out);
    }
    let own = replica.agreement.own_checkpoint_votes().filter(|vote| vote.body.seq > status.stable);
    out.answer(from, own.cloned().map(PeerMessage::Checkpoint).collect());
}
