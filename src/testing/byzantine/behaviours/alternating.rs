//! Alternates between several behaviours. Each can use what the others prepared.

use super::{Behaviour, ByzantineReplica, Outbound, OutboundReply};
use quorate_core::types::{Instant, ReplicaId, Span};
use quorate_message::{PeerMessage, ToClient, VerifiedPeerMessage};

/// Runs several behaviours in turn.
pub struct AlternatingBehaviour {
    behaviours: Vec<Box<dyn Behaviour>>,
    turn: Span,
}

impl AlternatingBehaviour {
    /// Runs each behaviour for the duration of `turn`. Panics if there is none.
    pub fn new(behaviours: Vec<Box<dyn Behaviour>>, turn: Span) -> AlternatingBehaviour {
        assert!(!behaviours.is_empty(), "a sender plays a behaviour");
        AlternatingBehaviour { behaviours, turn: Span(turn.0.max(1)) }
    }

    fn current(&mut self, now: Instant) -> &mut dyn Behaviour {
        let turns = now.0 / self.turn.0;
        let index = usize::try_from(turns % self.behaviours.len() as u64).unwrap_or(0);
        self.behaviours[index].as_mut()
    }
}

impl Behaviour for AlternatingBehaviour {
    fn on_send(&mut self, outbound: Outbound) -> Vec<PeerMessage> {
        self.current(outbound.sender.now).on_send(outbound)
    }

    fn on_reply(&mut self, outbound: OutboundReply) -> Vec<ToClient> {
        self.current(outbound.sender.now).on_reply(outbound)
    }

    fn on_receive(&mut self, receiver: &ByzantineReplica, message: &mut VerifiedPeerMessage) {
        self.current(receiver.now).on_receive(receiver, message);
    }

    fn on_time(
        &mut self,
        sender: &mut ByzantineReplica,
        now: Instant,
    ) -> Vec<(ReplicaId, PeerMessage)> {
        self.behaviours.iter_mut().flat_map(|behaviour| behaviour.on_time(sender, now)).collect()
    }

    fn next(&self) -> Option<Instant> {
        self.behaviours.iter().filter_map(|behaviour| behaviour.next()).min()
    }
}
