//! The other replicas: their statuses, their latest messages, and the fetches that follow from them.

use quorate_core::types::{Committee, Instant, ReplicaId, Seq, Span, View};
use quorate_message::{Signed, SignedVote, Status, Verified, Vote, VoteId, VoteKind};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The latest vote of each kind from one replica. The replica asks for them when it starts, to
/// detect lost data (ST-4, ST-5). Responses share the votes, which may be large.
#[derive(Clone, Default)]
pub(crate) struct LatestVotes(BTreeMap<VoteKind, Arc<SignedVote>>);

impl LatestVotes {
    /// Returns all votes, to send them.
    pub(crate) fn all(&self) -> Vec<SignedVote> {
        self.0.values().map(|vote| SignedVote::clone(vote)).collect()
    }
}

/// The data about another replica.
#[derive(Default)]
struct Peer {
    status: Option<Status>,
    /// When its last message arrived.
    heard: Option<Instant>,
    /// Whether its connection has closed since.
    is_disconnected: bool,
    /// The peer has executed everything that this replica had executed at this time.
    caught_up_at: Instant,
    /// A later time, and the number that this replica had executed then.
    next_mark: (Instant, Seq),
    /// When this replica last answered its status.
    helped: Option<Instant>,
    /// When this replica last sent it the proofs of this epoch.
    epoch_proofs_sent: Option<Instant>,
    /// When this replica last repeated a view-change or new-view to it.
    view_repeated: Instant,
    /// When this replica may send it batches again.
    batches_due: Instant,
    /// Sent to the peer when it restarts (ST-4).
    latest: LatestVotes,
}

impl Peer {
    /// Returns the last number that the peer has executed.
    fn executed(&self) -> Seq {
        self.status.as_ref().map_or(Seq::GENESIS, |status| status.executed)
    }
}

/// A fetch of decided batches in progress.
struct DecidedFetch {
    from: ReplicaId,
    start: Seq,
    due: Instant,
    /// All peers asked for the batches from `start` on. The first one may answer last.
    asked: BTreeSet<ReplicaId>,
    /// Bytes of the batches that have arrived since.
    bytes: usize,
}

/// All other replicas.
pub(crate) struct Peers {
    peers: BTreeMap<ReplicaId, Peer>,
    /// When this replica started, or began the epoch.
    created: Instant,
    decided_fetch: Option<DecidedFetch>,
    /// When this replica sends its next status.
    status_due: Instant,
    /// The earliest time of the next fetch of a new-view.
    view_fetch_due: Instant,
    /// When this replica last left or entered a view.
    view_changed: Instant,
}

impl Peers {
    /// Knows nothing about the peers yet. The first status is due now.
    pub(crate) fn new(now: Instant) -> Peers {
        Peers {
            peers: BTreeMap::new(),
            created: now,
            decided_fetch: None,
            status_due: now,
            view_fetch_due: now,
            view_changed: Instant(0),
        }
    }

    /// Notes that a peer is connected.
    pub(crate) fn note_heard(&mut self, from: ReplicaId, now: Instant) {
        let peer = self.peers.entry(from).or_default();
        (peer.heard, peer.is_disconnected) = (Some(now), false);
    }

    pub(crate) fn note_disconnected(&mut self, peer: ReplicaId) {
        self.peers.entry(peer).or_default().is_disconnected = true;
    }

    /// Whether the peer's connection has closed since its last message.
    pub(crate) fn is_disconnected(&self, peer: ReplicaId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.is_disconnected)
    }

    /// Notes the numbers that a voting peer and this replica have executed.
    pub(crate) fn measure_lag(&mut self, from: ReplicaId, executed: Seq, own: Seq, now: Instant) {
        let peer = self.peers.entry(from).or_default();
        let (marked_at, mark) = peer.next_mark;
        if executed >= mark.min(own) {
            peer.caught_up_at = if executed >= own { now } else { marked_at };
            peer.next_mark = (now, own);
        }
    }

    /// The latest time whose batches the peer is known to have executed. It stands still while the peer is
    /// down, may not vote, or is stuck (VC-21).
    pub(crate) fn caught_up_at(&self, peer: ReplicaId) -> Instant {
        self.peers.get(&peer).map_or(self.created, |peer| peer.caught_up_at.max(self.created))
    }

    /// Returns the number of other members from which a message arrived within this time.
    pub(crate) fn count_heard(&self, members: Committee, now: Instant, within: Span) -> usize {
        let is_recent = |peer: &Peer| peer.heard.is_some_and(|heard| now.since(heard) <= within);
        self.peers.iter().filter(|(id, peer)| members.has(**id) && is_recent(peer)).count()
    }

    // Statuses.

    /// Stores the status of a member. Returns whether to help the replica: once per `pause`.
    pub(crate) fn on_status(
        &mut self,
        from: ReplicaId,
        status: Option<Status>,
        now: Instant,
        pause: Span,
    ) -> bool {
        let peer = self.peers.entry(from).or_default();
        peer.status = status;
        let must_help = peer.helped.is_none_or(|helped| now.since(helped) >= pause);
        if must_help {
            peer.helped = Some(now);
        }
        must_help
    }

    /// Returns when this replica sends its next status.
    pub(crate) fn status_due(&self) -> Instant {
        self.status_due
    }

    /// Sets the time of the next status.
    pub(crate) fn schedule_status(&mut self, due: Instant) {
        self.status_due = due;
    }

    /// Sends the next status within an interval, because this replica is no longer idle.
    pub(crate) fn hasten_status(&mut self, now: Instant, interval: Span) {
        self.status_due = self.status_due.min(now.plus(interval));
    }

    /// Returns the peers that have executed a number.
    pub(crate) fn with_executed(&self, seq: Seq) -> impl Iterator<Item = ReplicaId> {
        let peers = self.peers.iter().filter(move |(_, peer)| peer.executed() >= seq);
        peers.map(|(replica, _)| *replica)
    }

    /// Returns the number of peers that are in a view and have executed a number.
    pub(crate) fn count_ahead(&self, view: View, seq: Seq) -> usize {
        let statuses = self.peers.values().filter_map(|peer| peer.status.as_ref());
        let is_ahead =
            |status: &&Status| status.active && status.view == view && status.executed >= seq;
        statuses.filter(is_ahead).count()
    }

    /// Whether this replica may send batches to a peer again.
    pub(crate) fn may_send_batches(&self, to: ReplicaId, now: Instant) -> bool {
        self.peers.get(&to).is_none_or(|peer| peer.batches_due <= now)
    }

    /// Pauses the sending of batches to a peer.
    pub(crate) fn pause_batches(&mut self, to: ReplicaId, until: Instant) {
        self.peers.entry(to).or_default().batches_due = until;
    }

    /// Notes that a view-change or new-view is on its way to all peers.
    pub(crate) fn note_view_change(&mut self, now: Instant) {
        self.view_changed = now;
    }

    /// Whether to repeat a view-change or new-view to a peer now: `pause` after the previous copy, and
    /// `first_pause` after the original.
    pub(crate) fn try_repeat_view(
        &mut self,
        to: ReplicaId,
        now: Instant,
        first_pause: Span,
        pause: Span,
    ) -> bool {
        let peer = self.peers.entry(to).or_default();
        let is_due = if peer.view_repeated > self.view_changed {
            now.since(peer.view_repeated) >= pause
        } else {
            now.since(self.view_changed) >= first_pause
        };
        if is_due {
            peer.view_repeated = now;
        }
        is_due
    }

    // Latest messages.

    /// Whether to send a peer the proofs of this epoch now: once per `pause`.
    pub(crate) fn try_send_epoch_proofs(
        &mut self,
        to: ReplicaId,
        now: Instant,
        pause: Span,
    ) -> bool {
        let peer = self.peers.entry(to).or_default();
        let is_due = peer.epoch_proofs_sent.is_none_or(|sent| now.since(sent) >= pause);
        if is_due {
            peer.epoch_proofs_sent = Some(now);
        }
        is_due
    }

    /// Stores a vote if it is the latest of its kind from its signer.
    pub(crate) fn store_latest<T: Vote>(&mut self, vote: &Verified<Signed<T>>)
    where
        Signed<T>: Into<SignedVote>,
    {
        let LatestVotes(latest) = &mut self.peers.entry(vote.body.by()).or_default().latest;
        let id = vote.body.id();
        // A correct replica signs the votes of one kind in this order.
        let position = |id: VoteId| (id.seq, id.view);
        if latest.get(&id.kind).is_none_or(|latest| position(latest.id()) < position(id)) {
            latest.insert(id.kind, Arc::new(Signed::clone(vote).into()));
        }
    }

    /// Returns the latest messages of a peer.
    pub(crate) fn latest_of(&self, peer: ReplicaId) -> LatestVotes {
        self.peers.get(&peer).map(|peer| peer.latest.clone()).unwrap_or_default()
    }

    // Fetches.

    /// Whether to fetch a new-view now: at most once per `pause`.
    pub(crate) fn try_fetch_view(&mut self, now: Instant, pause: Span) -> bool {
        let is_due = self.view_fetch_due <= now;
        if is_due {
            self.view_fetch_due = now.plus(pause);
        }
        is_due
    }

    /// Whether a fetch of decided batches is in progress.
    pub(crate) fn is_fetching_decided(&self, now: Instant) -> bool {
        self.decided_fetch.as_ref().is_some_and(|fetch| fetch.due > now)
    }

    /// Chooses the peer to ask for decided batches. The candidates take turns.
    pub(crate) fn next_decided_source(&self, candidates: &[ReplicaId]) -> Option<ReplicaId> {
        let last = self.decided_fetch.as_ref().map(|fetch| fetch.from);
        let next = candidates.iter().find(|peer| last.is_some_and(|last| **peer > last));
        next.or(candidates.first()).copied()
    }

    /// Notes that this replica asks a peer for the decided batches from `start` on.
    pub(crate) fn start_decided_fetch(&mut self, from: ReplicaId, start: Seq, due: Instant) {
        let previous = self.decided_fetch.take().filter(|fetch| fetch.start == start);
        let mut asked = previous.map(|fetch| fetch.asked).unwrap_or_default();
        asked.insert(from);
        self.decided_fetch = Some(DecidedFetch { from, start, due, asked, bytes: 0 });
    }

    /// Returns the peer that was asked last if it has more batches than those that it sent.
    ///
    /// One answer has at most `max` batches and ends after `max_bytes`. All up to `executed` were executed.
    pub(crate) fn continued_decided_source(
        &self,
        executed: Seq,
        max: u64,
        max_bytes: usize,
    ) -> Option<ReplicaId> {
        let fetch = self.decided_fetch.as_ref()?;
        let is_full = executed.next().since(fetch.start) >= max || fetch.bytes >= max_bytes;
        let is_ahead = self.peers.get(&fetch.from).is_some_and(|peer| peer.executed() > executed);
        (is_full && is_ahead).then_some(fetch.from)
    }

    /// Notes that a decided batch of this size has arrived.
    pub(crate) fn note_decided(&mut self, bytes: usize) {
        if let Some(fetch) = &mut self.decided_fetch {
            fetch.bytes += bytes;
        }
    }

    /// Whether a peer was asked for the decided batches from `start` on.
    pub(crate) fn was_asked_for_decided(&self, peer: ReplicaId, start: Seq) -> bool {
        let fetch = self.decided_fetch.as_ref().filter(|fetch| fetch.start == start);
        fetch.is_some_and(|fetch| fetch.asked.contains(&peer))
    }
}
