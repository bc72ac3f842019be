//! What this replica has heard from the others: their statuses, and when it last heard them.
//! The synchroniser keeps this up to date, and lends it to the components that judge a peer.
//!
//! All of it is unsigned, and so only a hint.

use quorate_core::types::{Committee, Instant, ReplicaId, Seq, Span, View};
use quorate_message::StatusMessage;
use std::collections::BTreeMap;

/// An idle replica sends its status this many times less often.
pub(crate) const IDLE_FACTOR: u64 = 5;

/// Measures how far one replica (the follower) is behind another (the leader), in time and not in
/// sequence numbers.
#[derive(Clone, Copy, Default)]
pub(crate) struct Lag {
    caught_up_at: Instant,
    /// A timestamp, and the sequence number that the leader had executed then. When the follower
    /// reaches that sequence number, `caught_up_at` advances to that timestamp.
    next_mark: (Instant, Seq),
}

impl Lag {
    /// Notes the last sequence numbers that the follower and the leader have executed.
    pub(crate) fn measure(&mut self, follower: Seq, leader: Seq, now: Instant) {
        let (marked_at, mark) = self.next_mark;
        if follower >= mark.min(leader) {
            self.caught_up_at = if follower >= leader { now } else { marked_at };
            self.next_mark = (now, leader);
        }
    }

    /// Returns the latest moment for which the follower is known to have caught up: it has executed
    /// everything that the leader had executed by then.
    pub(crate) fn caught_up_at(&self) -> Instant {
        self.caught_up_at
    }
}

/// What this replica knows about one peer.
#[derive(Default)]
struct Peer {
    status: Option<StatusMessage>,
    /// When the peer's last message arrived.
    heard: Option<Instant>,
    /// Whether the peer's connection has closed since its last message.
    is_disconnected: bool,
    /// When a status of the peer last showed that it may vote.
    seen_voting: Instant,
    /// When this replica last answered the peer's status with checkpoint messages.
    helped: Option<Instant>,
    /// When this replica last sent the peer the certificates that prove the epoch changes up to the
    /// current epoch.
    epoch_proofs_sent: Option<Instant>,
    /// If the peer still lacks the current new-view at this time, we forward the new-view to it.
    new_view_due: Option<Instant>,
}

impl Peer {
    /// Returns the last sequence number that the peer has executed.
    fn executed(&self) -> Seq {
        self.status.as_ref().map_or(Seq::GENESIS, |status| status.executed)
    }
}

/// All other replicas.
pub(crate) struct Peers {
    peers: BTreeMap<ReplicaId, Peer>,
    /// When this replica started, or began the epoch.
    created: Instant,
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
            status_due: now,
            view_fetch_due: now,
            view_changed: Instant(0),
        }
    }

    /// Notes that a peer is connected.
    pub(crate) fn note_heard(&mut self, from: ReplicaId, now: Instant) {
        let peer = self.peers.entry(from).or_default();
        peer.heard = Some(now);
        peer.is_disconnected = false;
    }

    pub(crate) fn note_disconnected(&mut self, peer: ReplicaId) {
        self.peers.entry(peer).or_default().is_disconnected = true;
    }

    /// Whether the peer's connection has closed since its last message.
    pub(crate) fn is_disconnected(&self, peer: ReplicaId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.is_disconnected)
    }

    /// When a status of the peer last showed that it may vote. A peer that we have only just begun
    /// to listen to gets the benefit of the doubt (VC-21).
    pub(crate) fn seen_voting_at(&self, peer: ReplicaId) -> Instant {
        self.peers.get(&peer).map_or(self.created, |peer| peer.seen_voting.max(self.created))
    }

    /// When any data of a peer last arrived.
    pub(crate) fn heard_at(&self, peer: ReplicaId) -> Option<Instant> {
        self.peers.get(&peer)?.heard
    }

    /// Whether a message of a peer arrived within this time.
    pub(crate) fn is_heard(&self, peer: ReplicaId, now: Instant, within: Span) -> bool {
        self.heard_at(peer).is_some_and(|at| now.since(at) <= within)
    }

    /// Whether enough other members for a quorum were heard within this time.
    pub(crate) fn hears_quorum(&self, members: Committee, now: Instant, within: Span) -> bool {
        let heard = members.replicas().filter(|member| self.is_heard(*member, now, within));
        heard.count() + 1 >= members.quorum()
    }

    /// The number of members that would take long to save their states, according to their status
    /// messages.
    pub(crate) fn count_with_much_to_save(&self) -> usize {
        let statuses = self.peers.values().filter_map(|peer| peer.status.as_ref());
        statuses.filter(|status| status.has_much_to_save).count()
    }

    // Statuses.

    /// Stores a peer's status, which is `None` if the peer is not a member. Returns whether we
    /// should send the peer the checkpoint messages that it lacks, which we do at most once per
    /// `pause`.
    pub(crate) fn on_status(
        &mut self,
        from: ReplicaId,
        status: Option<StatusMessage>,
        now: Instant,
        pause: Span,
    ) -> bool {
        let peer = self.peers.entry(from).or_default();
        if status.as_ref().is_some_and(|status| status.votes) {
            peer.seen_voting = now;
        }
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

    /// Returns the peers that have executed `seq`, each with the last sequence number that it has
    /// executed.
    pub(crate) fn with_executed(&self, seq: Seq) -> impl Iterator<Item = (ReplicaId, Seq)> {
        self.peers
            .iter()
            .map(|(replica, peer)| (*replica, peer.executed()))
            .filter(move |(_, executed)| *executed >= seq)
    }

    /// Whether a peer has deleted the batch with this sequence number, according to its last status
    /// message.
    pub(crate) fn has_deleted(&self, peer: ReplicaId, seq: Seq) -> bool {
        let status = self.peers.get(&peer).and_then(|peer| peer.status.as_ref());
        status.is_some_and(|status| status.stable >= seq)
    }

    /// Returns the highest sequence number that at least `count` peers report having executed.
    pub(crate) fn executed_by(&self, count: usize) -> Seq {
        let mut numbers = Vec::from_iter(self.peers.values().map(Peer::executed));
        numbers.sort_unstable();
        numbers.into_iter().nth_back(count - 1).unwrap_or_default()
    }

    /// Returns the number of peers that report having entered `view` and executed `seq`.
    pub(crate) fn count_ahead(&self, view: View, seq: Seq) -> usize {
        let statuses = self.peers.values().filter_map(|peer| peer.status.as_ref());
        let is_ahead = |status: &&StatusMessage| {
            status.active && status.view == view && status.executed >= seq
        };
        statuses.filter(is_ahead).count()
    }

    /// Notes that this replica has left or entered a view. The view-change or new-view may still be
    /// on its way to the peers, so we wait before we repeat it.
    pub(crate) fn note_view_change(&mut self, now: Instant) {
        self.view_changed = now;
        for peer in self.peers.values_mut() {
            peer.new_view_due = None;
        }
    }

    /// Whether it is time to forward the new-view to a peer that lacks it. The first call for that
    /// peer in a view starts a delay, whose length `wait` returns.
    pub(crate) fn is_new_view_due(
        &mut self,
        to: ReplicaId,
        now: Instant,
        wait: impl FnOnce() -> Span,
    ) -> bool {
        let peer = self.peers.entry(to).or_default();
        *peer.new_view_due.get_or_insert_with(|| now.plus(wait())) <= now
    }

    pub(crate) fn view_changed(&self) -> Instant {
        self.view_changed
    }

    // Epochs.

    /// Whether to send a peer in an earlier epoch the certificates that prove the current one. We
    /// do so at most once per `pause`.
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

    // Fetches.

    /// Whether to fetch a new-view now: at most once per `pause`.
    pub(crate) fn try_fetch_view(&mut self, now: Instant, pause: Span) -> bool {
        let is_due = self.view_fetch_due <= now;
        if is_due {
            self.view_fetch_due = now.plus(pause);
        }
        is_due
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Peers {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Peers {
                counted: peers;
                fixed: created, status_due, view_fetch_due, view_changed;
            });
            inspection.one_per_replica("peers", peers.len());
            peers.check_invariants(inspection);
        }
    }

    impl Invariants for Peer {
        fn check_invariants(&self, _inspection: &mut Inspection) {
            fields!(_inspection, self => Peer {
                single: status;
                fixed: heard, is_disconnected, seen_voting, helped, epoch_proofs_sent, new_view_due;
            });
        }
    }
}
