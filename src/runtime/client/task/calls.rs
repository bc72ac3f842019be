//! Passes each call from its caller to the session, and returns the outcome to the caller.

use super::{ClientTask, Submission};
use crate::bundling::Bundler;
use crate::callers::{Call, Pending, share_results};
use crate::error::Error;
use quorate_core::types::Instant;
use quorate_message::Parameters;
use quorate_message::batch::Lane;
use quorate_session::outcome::{SubmitError, Ticket, TicketOutcome};
use std::collections::{BTreeMap, VecDeque};

/// A call that the session has no room for yet.
pub(super) struct Waiting {
    pub(super) call: Call,
    pub(super) deadline: Instant,
}

/// The calls that have no outcome yet.
pub(super) struct Calls {
    pub(super) waiting: VecDeque<Waiting>,
    /// A bundler combines the operations of several callers into one request. Small control
    /// operations, such as lease renewals, and ordinary data travel in separate queues (lanes).
    /// Each lane has its own bundler, because the primary may hold back a rate-limited client's
    /// data, and a lease renewal in the same request would be delayed with it (SC-4).
    pub(super) bundlers: [Bundler; Lane::ALL.len()],
    /// The callers of each request that the session has accepted.
    pub(super) in_progress: BTreeMap<Ticket, Pending>,
    /// For each request in progress that came from a bundler: its lane, and when it was submitted.
    bundles: BTreeMap<Ticket, (Lane, Instant)>,
    /// When the bundlers were last asked for a bundle.
    last_bundling: Instant,
}

impl Calls {
    pub(super) fn new(parameters: &Parameters) -> Calls {
        Calls {
            waiting: VecDeque::new(),
            bundlers: Lane::ALL.map(|_| Bundler::new(parameters)),
            in_progress: BTreeMap::new(),
            bundles: BTreeMap::new(),
            last_bundling: Instant(0),
        }
    }

    /// Whether the task accepts more requests for this lane (the queue of control operations, or of
    /// data). If not, the task stops reading that lane's channel, so callers have to wait.
    pub(super) fn has_room(&self, lane: Lane) -> bool {
        self.waiting.is_empty() && self.bundlers[lane as usize].has_room()
    }

    /// When a waiting call times out, or a bundle must be sent.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let timeouts = self.waiting.iter().map(|waiting| waiting.deadline);
        let bundles_due = Lane::ALL.into_iter().filter_map(|lane| {
            self.bundlers[lane as usize].due(self.last_bundling, self.bundles_in(lane))
        });
        timeouts.chain(bundles_due).min()
    }

    pub(super) fn bundler(&mut self, lane: Lane) -> &mut Bundler {
        &mut self.bundlers[lane as usize]
    }

    fn bundles_in(&self, lane: Lane) -> usize {
        self.bundles.values().filter(|(of, _)| *of == lane).count()
    }

    /// Removes a finished request, and returns its callers.
    pub(super) fn take_pending(&mut self, ticket: Ticket) -> Option<Pending> {
        self.bundles.remove(&ticket);
        self.in_progress.remove(&ticket)
    }
}

impl ClientTask {
    pub(super) fn push(
        &mut self,
        lane: Lane,
        Submission { operations, deadline, reply }: Submission,
    ) {
        let now = self.clock.now();
        self.calls.bundler(lane).push(now, operations, deadline, reply);
    }

    pub(super) fn submit_waiting(&mut self) {
        let now = self.clock.now();
        while let Some(Waiting { call, deadline }) = self.calls.waiting.pop_front() {
            if deadline <= now {
                let is_read = call.is_read();
                call.fail(if is_read {
                    self.error_of_unanswered_read()
                } else {
                    self.error_of_unsent()
                });
                continue;
            }
            let submitted = self.submit_call(now, &call);
            if submitted.is_err_and(is_temporary) {
                self.calls.waiting.push_front(Waiting { call, deadline });
                break;
            }
            self.on_submitted(submitted, Pending::Call(call));
        }
        for lane in Lane::ALL {
            self.submit_bundles(lane, now);
        }
    }

    fn submit_call(&mut self, now: Instant, call: &Call) -> Result<Ticket, SubmitError> {
        match call {
            Call::SubmitWithReceipts(operations, _) => {
                self.session.submit_with_receipts(now, operations.clone())
            }
            Call::Read(query, operation, _) | Call::ReadEach(query, operation, _) => {
                self.session.ask(now, *query, operation.clone())
            }
        }
    }

    fn submit_bundles(&mut self, lane: Lane, now: Instant) {
        self.calls.last_bundling = now;
        while let Some(reply) = self.calls.bundler(lane).take_late(now) {
            let _ = reply.send(Err(self.error_of_unsent()));
        }
        while let in_progress = self.calls.bundles_in(lane)
            && let Some((operations, callers)) =
                self.calls.bundler(lane).take_bundle(now, in_progress)
        {
            let submitted = self.session.submit(now, operations);
            if submitted.is_err_and(is_temporary) {
                self.calls.bundler(lane).put_back(callers);
                return;
            }
            if let Ok(ticket) = submitted {
                self.calls.bundles.insert(ticket, (lane, now));
            }
            self.on_submitted(submitted, Pending::Bundle(callers));
        }
    }

    /// Remembers the callers of an accepted request, or sends them the error.
    fn on_submitted(&mut self, submitted: Result<Ticket, SubmitError>, pending: Pending) {
        match submitted {
            Ok(ticket) => {
                self.calls.in_progress.insert(ticket, pending);
            }
            Err(error) => pending.fail(Error::InvalidRequest(error)),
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
        let sent = self.calls.bundles.get(&ticket).copied();
        let Some(pending) = self.calls.take_pending(ticket) else { return };
        match (outcome, pending) {
            (TicketOutcome::Done(done), Pending::Bundle(callers)) => {
                if let Some((lane, sent)) = sent {
                    let now = self.clock.now();
                    self.calls.bundler(lane).on_done(now, sent, callers.len());
                }
                share_results(callers, done);
            }
            (
                TicketOutcome::Receipted { done, receipts },
                Pending::Call(Call::SubmitWithReceipts(_, reply)),
            ) => drop(reply.send(Ok((done, receipts)))),
            (TicketOutcome::Read(response), Pending::Call(Call::Read(.., reply))) => {
                drop(reply.send(Ok(response)))
            }
            (TicketOutcome::Each(responses), Pending::Call(Call::ReadEach(.., reply))) => {
                drop(reply.send(Ok(responses)));
            }
            (failure, pending) => pending.fail(self.error_of(failure)),
        }
    }
}

/// Whether the session may accept the same request later.
#[deny(clippy::wildcard_enum_match_arm)]
fn is_temporary(error: SubmitError) -> bool {
    match error {
        SubmitError::QueueFull { .. }
        | SubmitError::QueueTooLarge { .. }
        | SubmitError::TooManyReads(_)
        | SubmitError::OutcomesNotTaken(_) => true,
        SubmitError::Empty
        | SubmitError::TooManyWatches(_)
        | SubmitError::TooManyOperations { .. }
        | SubmitError::TooManyBytes { .. } => false,
        _ => quorate_core::unknown_variant(),
    }
}
