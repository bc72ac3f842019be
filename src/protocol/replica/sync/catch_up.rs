//! Status messages, markers (probes for lost messages), responses to fetches, and fetches of commit
//! certificates (TR-2, SY-1).
//!
//! Each replica reports its status to the others now and then. So replicas catch up after lost
//! messages or a partition, even if no client sends a request.

use super::Synchroniser;
use super::fetches::Missing;
use super::sources::{Download, Kind};
use super::transfer::WantedPart;
use crate::core::Core;
use crate::mempool::Pool;
use crate::peers::IDLE_FACTOR;
use crate::watchdog::Watchdog;
use crate::{Effects, To};
use quorate_core::types::{ReplicaId, Seq};
use quorate_message::transport::SMALL_BYTES;
use quorate_message::{
    CommitCertificate, DropReason, Fetch, Marker, PeerMessage, SlotStatus, StatusMessage, Verified,
};
use std::collections::BTreeMap;

/// Maximum commit certificates in one answer.
const MAX_DECIDED_PER_ANSWER: u64 = 32;

impl Synchroniser {
    /// Sends a peer the data that it fetches.
    pub(crate) fn on_fetch(
        &mut self,
        from: ReplicaId,
        fetch: Fetch,
        core: &Core,
        out: &mut Effects,
    ) -> Result<(), DropReason> {
        match fetch {
            Fetch::Batch(digest) => {
                let batch = core.batches.get(digest).cloned().ok_or(DropReason::NotHere)?;
                out.answer(from, vec![PeerMessage::Batch(batch)]);
            }
            Fetch::Proposal(view, seq) => {
                let slot = core.views().slot(seq).filter(|_| core.views().current() == view);
                let message = slot.and_then(|slot| core.batches.proposal_message(slot));
                out.answer(from, vec![message.ok_or(DropReason::NotHere)?]);
            }
            // We have deleted the batches up to our stable checkpoint. Its certificate tells the
            // peer to fetch the state instead.
            Fetch::Decided(start) if start <= core.agreement.stable() => {
                send_stable(from, core, out)
            }
            Fetch::Decided(start) => {
                let messages = decided_from(start, core);
                if messages.is_empty() {
                    return Err(DropReason::NotHere);
                }
                out.answer(from, messages);
            }
            Fetch::NewView(view)
                if core.views().entered().is_some_and(|new| new.body.view >= view) =>
            {
                self.answer_with_new_view(from, core, out);
            }
            Fetch::Stable(above) if core.states.highest_certified() > above => {
                send_stable(from, core, out);
            }
            // With this fetch, the primary asks for client requests that we have announced to it.
            // The caller answers it from the mempool, so there is nothing to send here.
            Fetch::Offered(..) => return Err(DropReason::NotHere),
            Fetch::NewView(_) | Fetch::Stable(_) => return Err(DropReason::NotHere),
            Fetch::Part(seq, path, since, bytes) => {
                self.send_part(from, WantedPart { seq, path, since, bytes }, core, out)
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
        has_blocked_read: bool,
        watchdog: &Watchdog,
        core: &Core,
        out: &mut Effects,
    ) {
        let now = core.now;
        if self.peers.status_due() > now {
            return;
        }
        let idle = !has_blocked_read && self.is_idle(pool, core);
        let factor = if idle { IDLE_FACTOR } else { 1 };
        self.peers.schedule_status(now.plus(core.settings.status_interval.times(factor)));
        let status = self.status(core);
        out.send(To::Everyone, PeerMessage::Status(status));
        if let Some(wanted) = watchdog.open_complaint(core) {
            out.send(To::Everyone, PeerMessage::Complaint(wanted));
        }
        // An epoch's first checkpoint is stable from the beginning, but the new members must still
        // sign it to give it a certificate (EP-7). A peer's status does not show whether the peer
        // lacks that certificate, so we repeat our vote with each status until we have the
        // certificate ourselves.
        let first_vote = core.agreement.own_checkpoint_votes().next();
        if let Some(vote) = first_vote.filter(|vote| vote.body.seq == core.agreement.stable()) {
            out.send(To::Everyone, PeerMessage::Checkpoint(vote.clone()));
        }
        for peer in self.followers(core) {
            let has_offered = peer == core.views().primary() && pool.has_unproposed();
            let marker = Marker {
                proposed: core.highest_proposed(),
                has_offered,
                ..self.deliveries.next_marker(peer, now)
            };
            // A marker is a probe for lost messages: once it arrives, the peer knows that any
            // earlier message from us that is still missing is lost. So the marker must not
            // overtake our answers to that peer. We ensure this by queueing it as an answer,
            // because the answers to one peer leave in order.
            out.answer(peer, vec![PeerMessage::Marker(marker)]);
        }
        self.fetch_decided(core, out);
        self.reconsider_sources(core);
        self.evidence.tick(core, out);
        self.lent_states.review_lent_states(core, out);
    }

    /// Whether this replica has nothing to do, and no replica is known to be behind.
    fn is_idle(&self, pool: &Pool, core: &Core) -> bool {
        core.may_vote()
            && core.views().is_active()
            && pool.held() == 0
            && !core.needs_empty_batches()
            && core.highest_seen() == core.executed()
            && core.states.is_settled()
            && self.peers.with_executed(core.executed().next()).next().is_none()
    }

    fn status(&self, core: &Core) -> StatusMessage {
        let executed = core.provable_through();
        // The status has one entry for each sequence number above `executed`, so we limit the
        // number of entries to the window size. Stopping at `window_end` would not achieve that,
        // because the window begins at the stable checkpoint. While we fetch the first state of an
        // epoch, `executed` can be far below the stable checkpoint.
        let max = executed.plus(core.epoch.parameters.window).min(core.window_end());
        let last = core.highest_seen().min(max).max(executed);
        let slots = (executed.0 + 1..=last.0).map(|seq| slot_status(Seq(seq), core)).collect();
        let view_changes = core.views().view_changes();
        let current = view_changes.filter(|message| message.body.view >= core.views().current());
        let view_changes = current.map(|message| message.body.by).collect();
        StatusMessage {
            view: core.views().current(),
            active: core.views().is_active(),
            votes: core.may_vote(),
            stable: core.agreement.stable(),
            executed,
            slots,
            view_changes,
            declines: false,
            has_much_to_save: core.states.has_much_to_save(),
            sent: core.now,
            markers: self.deliveries.received_markers(),
        }
    }

    pub(crate) fn on_marker(
        &mut self,
        from: ReplicaId,
        marker: Marker,
        watchdog: &Watchdog,
        core: &Core,
        out: &mut Effects,
    ) {
        self.deliveries.on_marker(from, marker);
        self.sources.on_marker(from, marker, core.now);
        self.fetches.examine_at(core.now);
        let now = core.now;
        let interval = core.settings.status_interval;
        let is_waiting = marker.proposed > core.provable_through()
            || !core.views().is_active()
            || !core.may_vote();
        let is_stuck = is_waiting && now.since(watchdog.last_progress()) >= interval.halved();
        if is_stuck || marker.has_offered {
            // A message from this peer may have been lost. We send our status right away, so that
            // the peer can repeat the message without waiting for our next regular status.
            self.peers.hasten_status(now, interval);
            out.send(To::Peer(from), PeerMessage::Status(self.status(core)));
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
        core: &Core,
        out: &mut Effects,
    ) {
        let now = core.now;
        let pause = core.settings.status_interval.halved();
        if status.executed < core.provable_through() {
            // The peer is behind, so we send our status early to let it know. A peer that is
            // unaware of its own lag would blame the primary when its waiting requests time out
            // (VC-3).
            self.peers.hasten_status(now, core.settings.status_interval);
        }
        let is_beyond_window =
            status.stable.plus(core.epoch.parameters.window) < core.agreement.stable();
        self.deliveries.on_status(from, &status, is_beyond_window);
        let of_member = core.epoch.committee().has(from).then(|| status.clone());
        if self.peers.on_status(from, of_member, now, pause) {
            help_with_checkpoints(from, &status, core, out);
        }
        if core.may_have_data(from) {
            self.repeat_lost(from, &status, watchdog, core, out);
        }
    }

    // Decided batches.

    /// Asks a peer that is ahead for commit certificates, unless some are on their way.
    ///
    /// Also fetches a state if the peers have probably deleted the next batch.
    fn fetch_decided(&mut self, core: &Core, out: &mut Effects) {
        if self.is_next_batch_gone(core) {
            self.skip_to_best_checkpoint(core, out);
        }
        let now = core.now;
        let start = first_undecided(core);
        let has_room = start <= core.window_end() || start == core.executed().next();
        if !has_room || self.sources.awaits(now, is_decided) {
            return;
        }

        let mut ahead = BTreeMap::from_iter(self.peers.with_executed(start));
        if ahead.len() < core.epoch.committee().weak_quorum()
            && core.states.highest_certified() >= start
        {
            // The checkpoint certificate proves that at least `f + 1` correct replicas have
            // executed `start`, although fewer statuses show that so far. So we consider all peers,
            // and not only those that claim to be ahead, which may be faulty.
            for peer in core.others() {
                ahead.entry(peer).or_insert(start);
            }
        }
        ahead.retain(|peer, _| {
            self.is_worth_asking(*peer, start) && !self.sources.has_open(*peer, is_decided)
        });
        let candidates = ahead.keys().map(|peer| (*peer, 0));
        let Some(peer) = self.sources.choose(Kind::Decided, candidates, now) else { return };

        let last_useful = start.plus(MAX_DECIDED_PER_ANSWER - 1).min(core.window_end()).max(start);
        self.sources.note_request(peer, Download::Decided(ahead[&peer].min(last_useful)), now);
        out.send(To::Peer(peer), PeerMessage::Fetch(Fetch::Decided(start)));
    }

    /// Whether the correct peers have probably deleted the batch that this replica needs next.
    fn is_next_batch_gone(&self, core: &Core) -> bool {
        let next = core.executed().next();

        // The reports of `f + 1` peers are enough, whatever has become of our own fetches. A faulty
        // peer can hold those, crowd them out, or answer each of them just in time.
        let deleted = core.others().filter(|peer| self.peers.has_deleted(*peer, next));
        if deleted.count() >= core.epoch.committee().weak_quorum() {
            return true;
        }
        let Some(decision) = core.certificates().decided(next) else { return false };
        self.fetches.attempts(Missing::Batch(decision.digest())) > 1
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
        core: &Core,
        out: &mut Effects,
    ) {
        let is_last = self.sources.on_response(from, &Download::Decided(seq), 0, core.now);
        self.sources.note_delivery(from, core.now);
        if is_last && first_undecided(core) > seq {
            self.fetch_decided(core, out);
        } else if is_last {
            self.sources.charge_failure(from, Kind::Decided);
        }
    }

    // Checkpoints.

    /// Notes a peer's checkpoint certificate. Returns whether it is the answer to our fetch of
    /// decided batches, which means that the peer has deleted those batches.
    pub(crate) fn on_stable(&mut self, from: ReplicaId, seq: Seq, core: &Core) -> bool {
        let is_answer =
            seq >= first_undecided(core) && self.sources.on_declined(from, is_decided, core.now);
        if is_answer {
            self.sources.charge_failure(from, Kind::Decided);
        }
        is_answer
    }

    /// Begins a state transfer to the highest certified checkpoint, if that is ahead of us and we
    /// cannot execute the next batch. Returns whether a transfer began.
    pub(crate) fn skip_to_best_checkpoint(&mut self, core: &Core, out: &mut Effects) -> bool {
        if !core.states.may_fetch_state() {
            return false;
        }
        let can_execute =
            !core.executor.lacks_base() && core.executable(core.executed().next()).is_some();
        let is_stuck = self.transfer.is_none() && !can_execute;
        let Some(best) = core.states.best().cloned() else { return false };
        if !is_stuck || best.seq() <= core.executed() {
            return false;
        }
        self.begin_transfer(best, core, out);
        true
    }
}

/// Returns the commit certificates from `start` on, for a peer. Small batches come with them.
fn decided_from(start: Seq, core: &Core) -> Vec<PeerMessage> {
    let numbers = start.0..start.plus(MAX_DECIDED_PER_ANSWER).0;
    let message = |certificate: &Verified<CommitCertificate>| {
        let batch = core.batches.get(certificate.digest());
        let small = batch.filter(|batch| batch.size() <= SMALL_BYTES);
        PeerMessage::Decided(CommitCertificate::clone(certificate), small.cloned())
    };
    numbers.map_while(|seq| core.executable(Seq(seq))).map(message).collect()
}

/// Returns how far agreement on a sequence number has come.
fn slot_status(seq: Seq, core: &Core) -> SlotStatus {
    if core.certificates().is_decided(seq) {
        return SlotStatus::Decided;
    }
    match core.views().slot(seq).filter(|slot| slot.proposal().is_some()) {
        Some(slot) if slot.is_prepared(core.epoch.committee()) => SlotStatus::Prepared,
        Some(_) => SlotStatus::Proposed,
        None if core.proposals.pending(seq).is_some() => SlotStatus::Proposed,
        None => SlotStatus::Empty,
    }
}

fn is_decided(download: &Download) -> bool {
    download.kind() == Kind::Decided
}

fn first_undecided(core: &Core) -> Seq {
    core.certificates().decided_through().max(core.executed()).next()
}

/// Sends the highest known checkpoint certificate, even if this replica lacks its state: the
/// peer may have the state and lack only the certificate.
pub(crate) fn send_stable(to: ReplicaId, core: &Core, out: &mut Effects) {
    let known = core
        .states
        .best()
        .into_iter()
        .chain(core.agreement.stable_certificate())
        .max_by_key(|certificate| certificate.seq());
    if let Some(certificate) = known.cloned() {
        let message = PeerMessage::Stable(certificate.into_inner());
        out.answer(to, vec![message]);
    }
}

/// Sends the stable checkpoint and this replica's later checkpoint messages.
fn help_with_checkpoints(from: ReplicaId, status: &StatusMessage, core: &Core, out: &mut Effects) {
    // A replica that was removed from the cluster may shut down only once it has seen the
    // certificate for the first checkpoint of the new epoch, so we send it ours (EP-13).
    let has_left = !core.epoch.committee().has(from) && status.stable == core.epoch.start();
    if has_left || status.stable < core.states.highest_certified() {
        send_stable(from, core, out);
    }
    let own = core.agreement.own_checkpoint_votes().filter(|vote| vote.body.seq > status.stable);
    out.answer(from, own.cloned().map(PeerMessage::Checkpoint).collect());
}
