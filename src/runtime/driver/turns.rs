//! The order in which sources are served: round-robin, with a fixed share for all clients together.
//! So many clients cannot delay the messages of peers.

use crate::MessageSource;
use std::collections::VecDeque;

/// Turns of clients in each round, in which every peer has one.
const CLIENTS_PER_ROUND: usize = 8;

/// The sources that wait for a turn.
#[derive(Default)]
pub(crate) struct Turns {
    /// The rest of the current round.
    round: VecDeque<MessageSource>,
    peers: VecDeque<MessageSource>,
    clients: VecDeque<MessageSource>,
}

impl Turns {
    /// Gives a turn to a source that has none.
    pub(crate) fn push(&mut self, source: MessageSource) {
        let waiting = if source.is_client() { &mut self.clients } else { &mut self.peers };
        waiting.push_back(source);
    }

    /// Takes the next turn.
    pub(crate) fn pop(&mut self) -> Option<MessageSource> {
        if self.round.is_empty() {
            let clients = self.clients.len().min(CLIENTS_PER_ROUND);
            self.round.extend(self.peers.drain(..));
            self.round.extend(self.clients.drain(..clients));
        }
        self.round.pop_front()
    }

    /// Withdraws the turn of a source, if it has one. This is fast if the source has just got its
    /// turn.
    pub(crate) fn remove(&mut self, source: MessageSource) {
        for waiting in [&mut self.round, &mut self.peers, &mut self.clients] {
            if let Some(index) = waiting.iter().rposition(|other| *other == source) {
                waiting.remove(index);
                return;
            }
        }
    }

    pub(crate) fn is_in_round(&self) -> bool {
        !self.round.is_empty()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = MessageSource> {
        self.round.iter().chain(&self.peers).chain(&self.clients).copied()
    }
}
