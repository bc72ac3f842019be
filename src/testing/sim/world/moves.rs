//! Plays the moves of hostile parties, in the schedules of the search for stalls.

use super::{Host, Task, World};
use crate::plan::{Action, Age, Kind};
use quorate_byzantine::Behaviour;
use quorate_core::types::{ClientId, Epoch, ReplicaId, Span};
use quorate_message::{ClientMessage, Fetch, PeerMessage};
use std::collections::{BTreeMap, BTreeSet};

/// This is shorter than any timeout that a repeated message could restart.
const REPEAT_INTERVAL: Span = Span::milliseconds(100);

/// The behaviour of a player. It changes nothing, because the moves depend on the phase of the
/// schedule, which only the world knows.
pub(super) struct Player;

impl Behaviour for Player {}

/// The messages that each player could repeat, including those that it has never let out.
pub(super) type OldMessages = BTreeMap<(ReplicaId, Kind, Age), PeerMessage>;

impl World {
    /// The actions of the current phase against a peer, or regardless of the peer.
    pub(super) fn actions(&self, against: Option<ReplicaId>) -> impl Iterator<Item = &Action> {
        let is_ally = against.is_some_and(|peer| self.plan.players.contains(&peer));
        let moves = self.plan.moves.iter().filter(move |candidate| {
            !is_ally
                && self.phases.current().is_some_and(|phase| candidate.phases.contains(&phase))
                && against.is_none_or(|peer| candidate.peers.contains(peer))
        });
        moves.map(|current| &current.action)
    }

    pub(super) fn is_player(&self, host: Host) -> bool {
        self.plan.players.contains(&self.nodes[host].id)
    }

    /// Applies the moves to a message that a player's correct code sends.
    pub(super) fn play_outgoing(&mut self, from: Host, to: ReplicaId, mut message: PeerMessage) {
        let id = self.nodes[from].id;
        let kind = Kind::of(&message);
        self.old_messages.entry((id, kind, Age::First)).or_insert_with(|| message.clone());
        self.old_messages.insert((id, kind, Age::Latest), message.clone());

        let mut delay = Span::ZERO;
        for action in self.actions(Some(to)) {
            match (action, &mut message) {
                (Action::Drop(kinds), _) if kinds.contains(&kind) => return,
                (Action::Hold(kinds, span), _) if kinds.contains(&kind) => delay = *span,
                (Action::Misreport { executed, stable }, PeerMessage::Status(status)) => {
                    status.executed.0 = status.executed.0.saturating_add_signed(*executed);
                    status.stable.0 = status.stable.0.saturating_add_signed(*stable);
                }
                (Action::AnswerMinimally, PeerMessage::Decided(_, batch)) => *batch = None,
                _ => {}
            }
        }
        if delay == Span::ZERO {
            self.send_as_player(from, to, message);
        } else {
            self.schedule_after(delay, Task::SendHeld { from, to, message: Box::new(message) });
        }
    }

    /// Applies the moves to a message for a player. Returns the frame that its correct code gets.
    pub(super) fn play_incoming(&self, from: ReplicaId, message: &PeerMessage) -> Option<Vec<u8>> {
        let kind = Kind::of(message);
        let mut message = message.clone();
        for action in self.actions(Some(from)) {
            match (action, &mut message) {
                (Action::Ignore(kinds), _) if kinds.contains(&kind) => return None,
                (Action::AnswerMinimally, PeerMessage::Fetch(Fetch::Part(.., bytes))) => *bytes = 0,
                _ => {}
            }
        }
        Some(message.to_frame(Epoch::FIRST))
    }

    pub(super) fn ignores_client(
        &self,
        host: Host,
        from: ClientId,
        message: &ClientMessage,
    ) -> bool {
        let ignores_requests = |action: &Action| matches!(action, Action::Ignore(kinds) if kinds.contains(&Kind::Request));
        self.is_player(host)
            && matches!(message, ClientMessage::Request(_))
            && self.hostile.iter().all(|own| own.id != from)
            && self.actions(None).any(ignores_requests)
    }

    pub(super) fn repeat_old_messages(&mut self) {
        self.schedule_after(REPEAT_INTERVAL, Task::RepeatOldMessages);
        for to in self.replicas() {
            let mut repeated = BTreeSet::new();
            for action in self.actions(Some(to)) {
                if let Action::Repeat(kinds, age) = action {
                    repeated.extend(kinds.iter().map(|kind| (*kind, *age)));
                }
            }
            for (kind, age) in repeated {
                for from in self.plan.players.clone() {
                    if let Some(message) = self.old_messages.get(&(from, kind, age)) {
                        self.send_as_player(usize::from(from.0), to, message.clone());
                    }
                }
            }
        }
    }

    /// No move ends an epoch, so all messages belong to the first one.
    pub(super) fn send_as_player(&mut self, from: Host, to: ReplicaId, message: PeerMessage) {
        self.transmit_altered(from, to, Epoch::FIRST, message);
    }
}
