//! Passes each call from its caller to the session, and returns the outcome to the caller.

use super::ClientTask;
use crate::callers::Call;
use crate::error::Error;
use quorate_core::types::Instant;
use quorate_message::batch::Lane;
use quorate_session::outcome::{SubmitError, Ticket, TicketOutcome};
use std::collections::{BTreeMap, VecDeque};

/// A call on its way to the session.
pub(crate) struct Waiting {
    pub(crate) call: Call,
    pub(crate) deadline: Instant,
}

/// The calls that have no outcome yet.
#[derive(Default)]
pub(super) struct Calls {
    /// The calls that the task has taken from its channels, but that the session has no room for.
    pub(super) waiting: VecDeque<Waiting>,
    pub(super) in_progress: BTreeMap<Ticket, Call>,
}

impl ClientTask {
    /// Whether the task accepts more calls for this lane. If not, it stops reading that lane's
    /// channel, so callers have to wait.
    pub(super) fn has_room(&self, lane: Lane) -> bool {
        // The calls in `waiting` come from the channel of commands, and not from that of data. They
        // may have begun later, so a data call that waited behind them could miss its deadline.
        (lane == Lane::Data || self.calls.waiting.is_empty()) && self.session.has_room(lane)
    }

    /// Gives a call to the session, or keeps it until the session has room.
    pub(super) fn submit(&mut self, now: Instant, waiting: Waiting) {
        if waiting.deadline <= now {
            let is_read = waiting.call.is_read();
            let error =
                if is_read { self.error_of_unanswered_read() } else { self.error_of_unsent() };
            return waiting.call.fail(error);
        }
        let submitted = match &waiting.call {
            Call::Submit(operations, _) => {
                self.session.submit_shared(now, operations.clone(), waiting.deadline)
            }
            Call::OrderRead(read, _) => {
                self.session.submit_settling(now, read.clone(), waiting.deadline)
            }
            Call::SubmitWithReceipts(operations, _) => {
                self.session.submit_with_receipts(now, operations.clone(), waiting.deadline)
            }
            Call::Read(query, operation, _) | Call::ReadEach(query, operation, _) => {
                self.session.ask(now, *query, operation.clone(), waiting.deadline)
            }
        };
        match submitted {
            Ok(ticket) => drop(self.calls.in_progress.insert(ticket, waiting.call)),
            Err(error) if is_temporary(error) => self.calls.waiting.push_back(waiting),
            Err(error) => waiting.call.fail(Error::InvalidRequest(error)),
        }
    }

    pub(super) fn submit_waiting(&mut self) {
        let now = self.clock.now();
        for waiting in std::mem::take(&mut self.calls.waiting) {
            self.submit(now, waiting);
        }
        self.session.send_due(now);
    }

    /// Drops the unsent writes that nobody waits for, and that nobody expects to take effect.
    pub(super) fn discard_unwanted(&mut self, now: Instant) {
        let calls = &mut self.calls.in_progress;
        let has_gone = |ticket| matches!(calls.get(&ticket), Some(Call::Submit(_, reply) | Call::OrderRead(_, reply)) if reply.is_closed());
        for ticket in self.session.discard_unsent(now, has_gone) {
            calls.remove(&ticket);
        }
    }

    pub(super) fn on_outcome(&mut self, ticket: Ticket, outcome: TicketOutcome) {
        self.on_limit_checked(ticket, &outcome);

        // The caller gets an error now, so nobody waits for a later outcome. Unless we abandon the
        // request, the session would keep resending it, and the request would keep occupying the
        // session's limited window of open requests.
        if matches!(outcome, TicketOutcome::Unknown { .. }) {
            self.session.abandon(self.clock.now(), ticket);
        }
        let Some(call) = self.calls.in_progress.remove(&ticket) else { return };
        match (outcome, call) {
            (TicketOutcome::Done(done), Call::Submit(_, reply) | Call::OrderRead(_, reply)) => {
                drop(reply.send(Ok(done)))
            }
            (TicketOutcome::Receipted { done, receipts }, Call::SubmitWithReceipts(_, reply)) => {
                drop(reply.send(Ok((done, receipts))))
            }
            (TicketOutcome::Read(response), Call::Read(.., reply)) => {
                drop(reply.send(Ok(response)))
            }
            (TicketOutcome::Each(responses), Call::ReadEach(.., reply)) => {
                drop(reply.send(Ok(responses)))
            }
            (failure, call) => call.fail(self.error_of(failure)),
        }
    }
}

/// Whether the session may accept the same request later.
fn is_temporary(error: SubmitError) -> bool {
    match error {
        SubmitError::QueueFull { .. }
        | SubmitError::TooManyReads(_)
        | SubmitError::OutcomesNotTaken(_) => true,
        SubmitError::Empty
        | SubmitError::TooManyWatches(_)
        | SubmitError::TooManyOperations { .. }
        | SubmitError::TooManyBytes { .. } => false,
    }
}
