//! A source whose answers are all valid, and as slow and as small as its peers accept (TR-5).

use super::{Behaviour, ByzantineReplica, Delayed, Outbound};
use quorate_core::types::{Instant, ReplicaId, Span};
use quorate_message::{Fetch, PeerMessage, VerifiedPeerMessage};

/// Within the default fetch timeout, even after a round trip.
const DELAY: Span = Span::milliseconds(400);

/// A peer is thought to be catching up for this long after it has asked for a part.
const ATTACK_FOR: Span = Span::seconds(1);

/// Sends a state slowly, and meanwhile all else that is fetched.
#[derive(Default)]
pub(super) struct Trickler {
    delayed: Delayed,
    attacks_until: Instant,
}

impl Behaviour for Trickler {
    /// Changes a peer's fetch, so that this replica's correct code fills only a third of a part,
    /// and includes data that the peer has already.
    fn on_receive(&mut self, _: &ByzantineReplica, message: &mut VerifiedPeerMessage) {
        if let VerifiedPeerMessage::Fetch(Fetch::Part(_, _, since, bytes)) = message {
            *since = None;
            *bytes /= 3;
        }
    }

    fn on_send(&mut self, Outbound { sender, to, message }: Outbound) -> Vec<PeerMessage> {
        if matches!(message, PeerMessage::Part(..)) {
            self.attacks_until = sender.now.plus(ATTACK_FOR);
        }
        if sender.now < self.attacks_until && is_answer(&message) {
            return self.delayed.hold(sender.now.plus(DELAY), to, message);
        }
        vec![message]
    }

    fn on_time(&mut self, _: &mut ByzantineReplica, now: Instant) -> Vec<(ReplicaId, PeerMessage)> {
        self.delayed.due(now)
    }

    fn next(&self) -> Option<Instant> {
        self.delayed.next()
    }
}

/// Markers count, too. If one overtook an answer, the peer would ask elsewhere at once (TR-2).
fn is_answer(message: &PeerMessage) -> bool {
    use PeerMessage::{Batch, Decided, Marker, Part};
    matches!(message, Part(..) | Batch(_) | Decided(..) | Marker(_))
}

/// Keeps a backup behind until it fetches a state, and then leaves the cluster without a spare.
#[derive(Default)]
pub(super) struct TransferForcer {
    trickler: Trickler,
    has_proposed: bool,
}

impl Behaviour for TransferForcer {
    fn on_receive(&mut self, receiver: &ByzantineReplica, message: &mut VerifiedPeerMessage) {
        self.trickler.on_receive(receiver, message);
    }

    fn on_send(&mut self, outbound: Outbound) -> Vec<PeerMessage> {
        let Outbound { sender, to, message } = &outbound;
        let members = sender.committee().replicas();
        let predecessor = members.clone().filter(|id| *id < sender.id).max().or(members.max());
        let is_victim = Some(*to) == predecessor;
        self.has_proposed |= matches!(message, PeerMessage::Propose(..));

        let is_dropped = match message {
            _ if sender.now < self.trickler.attacks_until => !is_victim || !is_answer(message),
            PeerMessage::Propose(..) | PeerMessage::Commit(_) => is_victim && self.has_proposed,
            _ => false,
        };
        if is_dropped { vec![] } else { self.trickler.on_send(outbound) }
    }

    fn on_time(
        &mut self,
        sender: &mut ByzantineReplica,
        now: Instant,
    ) -> Vec<(ReplicaId, PeerMessage)> {
        self.trickler.on_time(sender, now)
    }

    fn next(&self) -> Option<Instant> {
        self.trickler.next()
    }
}
