//! Limits the pages that applications read from the cluster at the same time.
//!
//! The client library has one limit for all requests, so further pages would hold up writes and
//! renewals of leases. It also keeps a read open after its caller has gone. So only the reply frees
//! a place.

use super::transitions::Transition;
use super::{Output, Question, Ticket};
use quorate_kv::Range;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct Lists {
    sent: BTreeSet<Ticket>,
    /// The pages that wait, keyed by their tickets' numbers, and so in the order of their arrival.
    waiting: BTreeMap<u64, (Ticket, Range)>,
}

impl Lists {
    pub(super) fn add(&mut self, ticket: Ticket, range: Range) {
        self.waiting.insert(ticket.number, (ticket, range));
    }

    /// Asks for the oldest waiting page, if there is room.
    pub(super) fn send_next(&mut self, limit: usize) -> Option<Output> {
        if self.sent.len() >= limit {
            Transition::ListWaitsForRoom.note();
            return None;
        }
        let (_, (ticket, range)) = self.waiting.pop_first()?;
        self.sent.insert(ticket);
        Some(Output::Ask(ticket, Question::List(range)))
    }

    /// Notes that nobody needs the reply to a question. Returns whether it is a list.
    pub(super) fn give_up(&mut self, ticket: Ticket) -> bool {
        self.waiting.remove(&ticket.number).is_some() || self.sent.contains(&ticket)
    }

    /// Returns whether this reply has freed a place.
    pub(super) fn on_reply(&mut self, ticket: Ticket) -> bool {
        self.sent.remove(&ticket)
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.sent.is_empty() && self.waiting.is_empty()
    }
}
