//! Ordered operations: assigns their numbers, counts the replies, and retries.

use super::outcome::{
    Done, OperationOutcome, ReadFailure, ReadResponse, ReadSource, ReceiptFailure, Recipient,
    SubmitError, Ticket, TicketOutcome,
};
use super::output::Output;
use super::receipt_collection::ExecutedBundle;
use super::retry::RetryPolicy;
use super::settings::Settings;
use super::tally::Tally;
use quorate_core::crypto::{ClusterId, Signer};
use quorate_core::types::{
    ClientId, Committee, Digest, Instant, ReplicaId, RequestNumber, Seq, SessionId, Span,
};
use quorate_core::wire::Blob;
use quorate_message::{ClientMessage, Parameters, Reject, Reply, ReplyOutcome, Request, Signed};
use quorate_state::Refusal;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum operations that wait for room in the window.
pub const MAX_WAITING_OPERATIONS: u64 = 4_096;

/// Maximum bytes of operations that wait for room in the window.
pub const MAX_WAITING_BYTES: u64 = 16 << 20;

/// The identity that signs the requests.
pub(super) struct Author {
    pub(super) client: ClientId,
    pub(super) session: SessionId,
    pub(super) cluster: ClusterId,
    pub(super) signer: Box<dyn Signer>,
}

/// Parameters and settings that apply to all requests.
#[derive(Clone, Copy)]
pub(super) struct Config {
    pub(super) committee: Committee,
    pub(super) parameters: Parameters,
    pub(super) settings: Settings,
}

/// The highest numbers of this client.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Numbers {
    /// The highest number assigned to an operation.
    pub(super) used: RequestNumber,
    /// The highest number known to be executed.
    pub(super) executed: RequestNumber,
}

/// A replica's reply about one number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Report {
    operation: Digest,
    outcome: ReportedOutcome,
    seq: Seq,
}

/// The outcome in a reply. Digests of results are enough to compare replies: the reply that
/// completes the count has the full result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ReportedOutcome {
    Refused(Refusal),
    Executed(Digest),
}

impl Report {
    /// Orders the replies of one replica; the highest rank counts. An operation may be refused
    /// several times before it is executed, and an execution is final.
    fn rank(&self) -> (bool, Seq) {
        (self.is_executed(), self.seq)
    }

    fn is_executed(&self) -> bool {
        matches!(self.outcome, ReportedOutcome::Executed(_))
    }
}

/// An operation without an outcome.
struct Operation {
    /// The first number of its bundle.
    bundle: RequestNumber,
    digest: Digest,
    reports: Tally<Report>,
}

/// Whether the caller still waits for the outcome.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Caller {
    Waits,
    WasToldUnknown,
}

/// Whether the caller requested receipts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Receipts {
    NotRequested,
    Requested,
    /// The caller requested receipts, but there will be none.
    Failed(ReceiptFailure),
}

struct Bundle {
    ticket: Ticket,
    operations: Vec<Blob>,
    outcomes: Vec<Option<OperationOutcome>>,
    deadline: Instant,
    caller: Caller,
    receipts: Receipts,
    /// `None` while the bundle waits for room in the window.
    sent: Option<Sent>,
    /// Replicas that refuse to queue the request, and why.
    refusals: Tally<Refusal>,
    /// Why the request was last refused without an outcome.
    declined: Option<Refusal>,
}

struct Sent {
    request: Signed<Request>,
    /// When it was last sent to the primary or to all replicas.
    asked: Instant,
    retry_at: Instant,
    pause: Span,
}

impl Bundle {
    fn bytes(&self) -> u64 {
        bytes(&self.operations)
    }
}

fn bytes(operations: &[Blob]) -> u64 {
    operations.iter().map(|operation| operation.len() as u64).sum()
}

/// All bundles and ordered reads without an outcome.
pub(super) struct Requests {
    author: Author,
    config: Config,
    numbers: Numbers,
    bundles: BTreeMap<RequestNumber, Bundle>,
    open: BTreeMap<RequestNumber, Operation>,
    /// Bundles from this number on have not been sent.
    unsent_from: RequestNumber,
    /// Bundles refused for lack of room. They are signed again with a newer acknowledgement.
    without_room: BTreeSet<RequestNumber>,
    /// Bundles that must not be acknowledged before they have receipts.
    awaiting_receipts: BTreeSet<RequestNumber>,
    /// Executed bundles whose receipts were not requested from the replicas yet.
    executed: Vec<ExecutedBundle>,
    waiting_operations: u64,
    waiting_bytes: u64,
    retry_policy: RetryPolicy,
    /// Why the replicas accept none of this session's numbers any more.
    unusable: Option<Refusal>,
    /// Requests of an earlier session may have numbers up to here, and be executed.
    former_through: Option<RequestNumber>,
}

impl Requests {
    pub(super) fn new(author: Author, config: Config) -> Requests {
        Requests {
            author,
            config,
            numbers: Numbers::default(),
            bundles: BTreeMap::new(),
            open: BTreeMap::new(),
            unsent_from: RequestNumber(0),
            without_room: BTreeSet::new(),
            awaiting_receipts: BTreeSet::new(),
            executed: Vec::new(),
            waiting_operations: 0,
            waiting_bytes: 0,
            retry_policy: RetryPolicy::default(),
            unusable: None,
            former_through: None,
        }
    }

    /// Sets the numbers to continue from. Must be called before the first request.
    pub(super) fn continue_from(&mut self, numbers: Numbers) {
        assert!(self.bundles.is_empty(), "numbers cannot change while requests are open");
        self.numbers = numbers;
        self.unsent_from = numbers.used;
    }

    /// Notes that requests of an earlier session may have numbers up to this one.
    pub(super) fn expect_former_numbers(&mut self, through: RequestNumber) {
        self.former_through = Some(through);
    }

    /// Whether requests of an earlier session may have higher numbers than this session has used.
    pub(super) fn must_skip_former_numbers(&self) -> bool {
        self.former_through.is_some()
    }

    /// Whether a sent request has no outcome or no receipts yet, and so cannot be acknowledged.
    fn has_sent(&self) -> bool {
        let is_done = |first: &RequestNumber| !self.bundles.contains_key(first);
        self.bundles.values().any(|bundle| bundle.sent.is_some())
            || self.awaiting_receipts.iter().any(is_done)
    }

    /// Skips all numbers that an earlier session may have used, as soon as the state accepts their
    /// acknowledgement.
    ///
    /// Until then, only one request is sent. The others get new numbers now, and acknowledge the former ones. So
    /// an operation with an unknown outcome is settled once two later ones are executed.
    fn skip_former_numbers(&mut self) {
        if self.has_sent() {
            return;
        }
        let end = self.window_above(self.acknowledged());
        let Some(through) = self.former_through.take_if(|through| *through < end) else { return };
        self.numbers.used = self.numbers.used.max(through);
        let unsent = self.bundles.iter().filter(|(_, bundle)| bundle.sent.is_none());
        let unsent: Vec<RequestNumber> = unsent.map(|(first, _)| *first).collect();
        for bundle in unsent.into_iter().filter_map(|first| self.remove(first)).collect::<Vec<_>>()
        {
            self.renumber(&bundle);
        }
    }

    /// Whether the session needs new numbers, because the replicas accept none of its own.
    pub(super) fn are_numbers_unusable(&self) -> bool {
        self.unusable.is_some()
    }

    /// Gives up all open requests, and continues as a new session.
    ///
    /// The new session may get the same numbers again while old requests are still in flight.
    pub(super) fn restart(&mut self, session: SessionId, out: &mut Output) {
        let Some(refusal) = self.unusable else { return };
        let all: Vec<RequestNumber> = self.bundles.keys().copied().collect();
        for first in all {
            if self.bundles.get(&first).is_some_and(|bundle| bundle.sent.is_some()) {
                self.decline(first, refusal, out);
            } else {
                self.stop_waiting(first, out);
            }
            self.remove(first);
        }
        self.awaiting_receipts.clear();
        self.unusable = None;
        self.author.session = session;
    }

    /// The number of reads that are being ordered.
    pub(super) fn reads(&self) -> usize {
        self.bundles.values().filter(|bundle| matches!(bundle.ticket, Ticket::Read(_))).count()
    }

    pub(super) fn numbers(&self) -> Numbers {
        self.numbers
    }

    /// The number to acknowledge: all below the lowest open one, but no more than the state
    /// accepts (CL-4).
    pub(super) fn acknowledged(&self) -> RequestNumber {
        let settled =
            self.lowest_needed().map_or(self.numbers.used, |number| RequestNumber(number.0 - 1));
        settled.min(self.window_above(self.numbers.executed))
    }

    /// The lowest number that still needs an outcome or a receipt.
    fn lowest_needed(&self) -> Option<RequestNumber> {
        self.open.keys().next().into_iter().chain(self.awaiting_receipts.first()).min().copied()
    }

    fn window_above(&self, number: RequestNumber) -> RequestNumber {
        RequestNumber(number.0.saturating_add(self.config.parameters.client_window))
    }

    /// Checks a bundle against the limits of the cluster.
    pub(super) fn check_limits(&self, operations: &[Blob]) -> Result<(), SubmitError> {
        let parameters = &self.config.parameters;
        let count = operations.len() as u64;
        let limit = parameters.bundle_operations;
        if count == 0 {
            return Err(SubmitError::Empty);
        }
        if count > limit {
            return Err(SubmitError::TooManyOperations { operations: count, limit });
        }
        let (bytes, limit) = (bytes(operations), parameters.bundle_bytes);
        if bytes > limit {
            return Err(SubmitError::TooManyBytes { bytes, limit });
        }
        Ok(())
    }

    /// Checks that a bundle fits into the window or into the queue behind it.
    pub(super) fn check_room(&self, operations: &[Blob]) -> Result<(), SubmitError> {
        let count = operations.len() as u64;
        let fits = self.numbers.used.checked_plus(count).is_some_and(|last| {
            self.waiting_operations == 0 && last <= self.window_above(self.acknowledged())
        });
        let waiting = self.waiting_operations + count;
        // The waiting ones get new numbers, which must fit into one window.
        let is_first = self.former_through.is_some();
        let window = self.config.parameters.client_window;
        let limit =
            if is_first { window.min(MAX_WAITING_OPERATIONS) } else { MAX_WAITING_OPERATIONS };
        if !fits && waiting > limit {
            let oldest = self.lowest_needed().unwrap_or(self.numbers.used);
            return Err(SubmitError::QueueFull { waiting: self.waiting_operations, limit, oldest });
        }
        let (bytes, limit) = (self.waiting_bytes + bytes(operations), MAX_WAITING_BYTES);
        if !fits && bytes > limit {
            return Err(SubmitError::QueueTooLarge { bytes, limit });
        }
        Ok(())
    }

    /// Assigns numbers to a bundle and queues it. Without a given ticket, the numbers become its
    /// ticket.
    pub(super) fn enqueue(
        &mut self,
        operations: Vec<Blob>,
        ticket: Option<Ticket>,
        deadline: Instant,
    ) -> Result<Ticket, SubmitError> {
        let count = operations.len() as u64;
        let error = || SubmitError::NumbersEnd;
        let first = self.numbers.used.next().ok_or_else(error)?;
        let last = self.numbers.used.checked_plus(count).ok_or_else(error)?;
        self.numbers.used = last;
        self.waiting_operations += count;
        self.waiting_bytes += bytes(&operations);
        for (number, operation) in (first.0..=last.0).map(RequestNumber).zip(&operations) {
            let digest = self.author.session.digest_of(operation);
            let operation = Operation { bundle: first, digest, reports: Tally::default() };
            self.open.insert(number, operation);
        }
        let ticket = ticket.unwrap_or(Ticket::Submitted(first, last));
        let bundle = Bundle {
            ticket,
            outcomes: vec![None; operations.len()],
            operations,
            deadline,
            caller: Caller::Waits,
            receipts: Receipts::NotRequested,
            sent: None,
            refusals: Tally::default(),
            declined: None,
        };
        self.bundles.insert(first, bundle);
        Ok(ticket)
    }

    /// Requests receipts for the bundle queued last.
    pub(super) fn request_receipts(&mut self) {
        if let Some(mut bundle) = self.bundles.last_entry() {
            bundle.get_mut().receipts = Receipts::Requested;
            self.awaiting_receipts.insert(*bundle.key());
        }
    }

    /// Whether an operation has no outcome yet.
    pub(super) fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Forgets all replies, and asks the members of a new epoch for them at once.
    pub(super) fn begin_epoch(
        &mut self,
        now: Instant,
        committee: Committee,
        parameters: Parameters,
    ) {
        (self.config.committee, self.config.parameters) = (committee, parameters);
        self.open.values_mut().for_each(|operation| operation.reports = Tally::default());
        for bundle in self.bundles.values_mut() {
            bundle.refusals = Tally::default();
            if let Some(sent) = &mut bundle.sent {
                sent.retry_at = now;
            }
        }
    }

    /// Makes all sent requests due for a retry.
    pub(super) fn retry_now(&mut self, now: Instant) {
        let sent = self.bundles.values_mut().filter_map(|bundle| bundle.sent.as_mut());
        sent.for_each(|sent| sent.retry_at = now);
    }

    /// Takes the executed bundles that need receipts.
    pub(super) fn take_executed(&mut self) -> Vec<ExecutedBundle> {
        std::mem::take(&mut self.executed)
    }

    /// Allows the acknowledgement of a bundle, because its receipts are complete or given up.
    pub(super) fn release(&mut self, first: RequestNumber) {
        self.awaiting_receipts.remove(&first);
    }

    /// Lets an open bundle continue without receipts.
    fn give_up_receipts(&mut self, first: RequestNumber, failure: ReceiptFailure) {
        if let Some(bundle) = self.bundles.get_mut(&first)
            && bundle.receipts == Receipts::Requested
        {
            bundle.receipts = Receipts::Failed(failure);
            self.awaiting_receipts.remove(&first);
        }
    }

    /// Gives up the receipts of bundles whose own results use up the room for the rest of them.
    ///
    /// This is so if everything before the bundle is acknowledged. Its results must then be
    /// acknowledged too, or the rest would never be executed.
    fn make_room(&mut self) {
        let is_full = |first: &RequestNumber| {
            self.bundles.get(first).is_some_and(|bundle| {
                let acknowledged = bundle.sent.as_ref().map(|sent| sent.request.body.acknowledged);
                acknowledged.and_then(RequestNumber::next) == Some(*first)
                    && bundle.outcomes.iter().any(Option::is_some)
            })
        };
        let full: Vec<RequestNumber> = self.without_room.iter().copied().filter(is_full).collect();
        full.into_iter().for_each(|first| self.give_up_receipts(first, ReceiptFailure::NoRoom));
    }

    /// Signs and sends the queued bundles that fit into the window, to the primary alone.
    pub(super) fn send_queued(&mut self, now: Instant, primary: ReplicaId, out: &mut Output) {
        self.make_room();
        self.skip_former_numbers();
        let acknowledged = self.acknowledged();
        let end = self.window_above(acknowledged);
        let settings = self.config.settings;
        let (lowest, mut sent_through) = (self.lowest_needed(), None);
        let is_first = self.former_through.is_some();
        let mut must_wait = is_first && self.has_sent();
        for (first, bundle) in self.bundles.range_mut(self.unsent_from..) {
            if bundle.sent.is_some() {
                continue;
            }
            if must_wait {
                break;
            }
            must_wait = is_first;
            let count = bundle.operations.len() as u64;
            let last = first.0 + (count - 1);
            if last > end.0 {
                // All numbers in between were abandoned, so no result will ever make room.
                if lowest == Some(*first) && acknowledged.next() < lowest {
                    self.unusable = Some(Refusal::BeyondWindow { last: end });
                }
                break;
            }
            let request = sign(&self.author, *first, acknowledged, &bundle.operations);
            let bytes = bundle.bytes();
            out.send(Recipient::One(primary), ClientMessage::Request(request.clone()));
            let pause = self.retry_policy.retry_delay(bytes, &settings);
            let retry_at = now.plus(pause);
            bundle.sent = Some(Sent { request, asked: now, retry_at, pause });
            self.waiting_operations -= count;
            self.waiting_bytes -= bytes;
            sent_through = Some(RequestNumber(last));
        }
        self.unsent_from = sent_through.unwrap_or(self.unsent_from);
        self.resend_without_room(now, acknowledged, out);
    }

    /// Records the latency of a bundle, at its first outcome.
    fn record_latency(&mut self, now: Instant, first: RequestNumber) {
        let bundle = self.bundles.get(&first);
        if let Some(bundle) = bundle.filter(|bundle| bundle.outcomes.iter().all(Option::is_none))
            && let Some(sent) = &bundle.sent
        {
            let latency = now.since(sent.asked);
            self.retry_policy.record_latency(bundle.bytes(), latency);
        }
    }

    /// Signs requests that were refused for lack of room again, once more is acknowledged than
    /// in their last version.
    fn resend_without_room(&mut self, now: Instant, acknowledged: RequestNumber, out: &mut Output) {
        let Requests { author, bundles, without_room, .. } = self;
        without_room.retain(|first| {
            let Some(bundle) = bundles.get_mut(first) else { return false };
            let Some(sent) = &mut bundle.sent else { return false };
            if sent.request.body.acknowledged >= acknowledged {
                return true;
            }
            // Receipts refer to one request, so it must keep all operations.
            let settled = match bundle.receipts {
                Receipts::Requested => 0,
                Receipts::NotRequested | Receipts::Failed(_) => {
                    bundle.outcomes.iter().take_while(|outcome| outcome.is_some()).count()
                }
            };
            let rest = RequestNumber(first.0 + settled as u64);
            sent.request = sign(author, rest, acknowledged, &bundle.operations[settled..]);
            sent.asked = now;
            out.send(Recipient::All, ClientMessage::Request(sent.request.clone()));
            false
        });
    }

    /// Handles a replica's reply about one operation.
    pub(super) fn on_reply(
        &mut self,
        now: Instant,
        from: ReplicaId,
        reply: Reply,
        out: &mut Output,
    ) -> Result<(), Reject> {
        if reply.client != self.author.client {
            return Err(Reject::NotFromAuthor);
        }
        if reply.number <= self.acknowledged() {
            return Err(Reject::Acknowledged);
        }
        let Some(operation) = self.open.get_mut(&reply.number) else {
            return Err(Reject::Unrequested);
        };
        let outcome = match &reply.outcome {
            ReplyOutcome::Refused(refusal) => ReportedOutcome::Refused(*refusal),
            ReplyOutcome::Executed(result) => {
                if result.len() as u64 > self.config.parameters.result_bytes {
                    return Err(Reject::TooLarge);
                }
                ReportedOutcome::Executed(Digest::of(result))
            }
        };
        let report = Report { operation: reply.operation, outcome, seq: reply.seq };
        if operation
            .reports
            .of(from)
            .is_some_and(|known| *known == report || known.rank() > report.rank())
        {
            return Err(Reject::Duplicate);
        }
        let bundle = operation.bundle;
        let is_ours = operation.digest == report.operation;
        if is_ours && self.bundles.get(&bundle).is_none_or(|bundle| bundle.sent.is_none()) {
            return Err(Reject::Unrequested);
        }
        let matching = operation.reports.record(from, report);
        if let Some(bundle) = self.bundles.get_mut(&bundle) {
            bundle.refusals.remove(from);
        }
        if matching < self.config.committee.weak_quorum() {
            return Ok(());
        }
        self.record_latency(now, bundle);
        let Reply { number, seq, operation, outcome, .. } = reply;
        match outcome {
            ReplyOutcome::Executed(result) => {
                self.numbers.executed = self.numbers.executed.max(number);
                let done = Done { seq, result };
                let outcome = if is_ours {
                    OperationOutcome::Done(done)
                } else {
                    OperationOutcome::Superseded { number, executed: operation, done }
                };
                self.settle(number, outcome, out);
            }
            ReplyOutcome::Refused(refusal) if is_ours => self.on_refused(number, refusal, out),
            // Another session's operation was refused. Ours may still be executed.
            ReplyOutcome::Refused(_) => {}
        }
        Ok(())
    }

    /// Handles an operation that was ordered and refused, according to `W` replicas.
    fn on_refused(&mut self, number: RequestNumber, refusal: Refusal, out: &mut Output) {
        let bundle = self.open.get(&number).expect("the number is open").bundle;
        match refusal {
            Refusal::TooMuchKept { .. } | Refusal::BeyondWindow { .. } => {
                self.without_room.insert(bundle);
                // So many numbers were abandoned without an execution that the session cannot
                // acknowledge more. There will never be room.
                if self.lowest_needed() == Some(number) && self.acknowledged().next() < Some(number)
                {
                    self.unusable = Some(refusal);
                }
                let bundle = self.bundles.get_mut(&bundle).expect("open operations have a bundle");
                bundle.declined = Some(refusal);
            }
            // The same signed request may be ordered again later, and executed.
            Refusal::Unlisted | Refusal::Acknowledged | Refusal::AcknowledgesTooFar { .. } => {
                self.decline(bundle, refusal, out);
            }
            Refusal::BundleTooLong { .. }
            | Refusal::BundleTooLarge { .. }
            | Refusal::OperationTooLarge { .. }
            | Refusal::NumbersEnd
            | Refusal::AcknowledgesItself => {
                self.settle(number, OperationOutcome::Refused(refusal), out);
            }
        }
    }

    /// Handles the message that a replica does not queue a request.
    ///
    /// That replica may be behind or faulty. If `Q` replicas send the same refusal, the others
    /// are too few to accept the request, and the wait ends.
    pub(super) fn on_not_queued(
        &mut self,
        from: ReplicaId,
        number: RequestNumber,
        refusal: Refusal,
        out: &mut Output,
    ) -> Result<(), Reject> {
        let (first, bundle) =
            self.bundles.range_mut(..=number).next_back().ok_or(Reject::Unrequested)?;
        let is_within = number.0 - first.0 < bundle.operations.len() as u64;
        if !is_within || bundle.sent.is_none() {
            return Err(Reject::Unrequested);
        }
        // This session acknowledges no open numbers, so another session did. It does acknowledge
        // numbers whose outcome it knows, and then the refusal means nothing.
        let is_open = self.open.range(*first..=number).next().is_some();
        if refusal == Refusal::Acknowledged && !is_open {
            return Err(Reject::Acknowledged);
        }
        if bundle.refusals.of(from) == Some(&refusal) {
            return Err(Reject::Duplicate);
        }
        let first = *first;
        if bundle.refusals.record(from, refusal) >= self.config.committee.quorum() {
            self.decline(first, refusal, out);
        }
        Ok(())
    }

    /// Ends the wait for a bundle that the replicas refuse without an outcome.
    fn decline(&mut self, first: RequestNumber, refusal: Refusal, out: &mut Output) {
        let bundle = self.bundles.get_mut(&first).expect("only open bundles are declined");
        bundle.declined = Some(refusal);
        if means_stale_numbers(refusal) {
            self.unusable = Some(refusal);
        }
        self.stop_waiting(first, out);
    }

    /// Records the final outcome of an operation, and ends its bundle if it was the last one.
    fn settle(&mut self, number: RequestNumber, outcome: OperationOutcome, out: &mut Output) {
        let operation = self.open.remove(&number).expect("only open operations are settled");
        let first = operation.bundle;
        let bundle = self.bundles.get_mut(&first).expect("open operations have a bundle");
        let index = usize::try_from(number.0 - first.0).expect("an index in the bundle");
        bundle.outcomes[index] = Some(outcome);
        if bundle.outcomes.iter().all(Option::is_some) {
            let mut bundle = self.remove(first).expect("the bundle was found above");
            let outcomes: Vec<OperationOutcome> =
                std::mem::take(&mut bundle.outcomes).into_iter().flatten().collect();
            let is_superseded = outcomes.iter().all(OperationOutcome::is_superseded);
            if is_superseded && bundle.caller == Caller::Waits && self.renumber(&bundle) {
                return;
            }
            match outcome_of(bundle.ticket, outcomes) {
                TicketOutcome::Done(done) => self.on_done(first, bundle, done, out),
                other => out.report(bundle.ticket, other),
            }
        }
    }

    /// Submits a bundle again under new numbers, because other sessions used all of its own
    /// (CL-3). False if there are no numbers left.
    ///
    /// A number is executed once, so no request signed so far can execute these operations. A
    /// bundle that was executed in part is not completed, because that would change its order.
    fn renumber(&mut self, bundle: &Bundle) -> bool {
        let operations = bundle.operations.clone();
        let is_queued = self.enqueue(operations, Some(bundle.ticket), bundle.deadline).is_ok();
        if is_queued && bundle.receipts != Receipts::NotRequested {
            self.request_receipts();
        }
        is_queued
    }

    /// Reports an executed bundle, or requests its receipts first.
    fn on_done(&mut self, first: RequestNumber, bundle: Bundle, done: Vec<Done>, out: &mut Output) {
        let Bundle { ticket, deadline, sent, receipts, .. } = bundle;
        match receipts {
            Receipts::NotRequested => out.report(ticket, TicketOutcome::Done(done)),
            Receipts::Failed(failure) => {
                out.report(ticket, TicketOutcome::Receipted { done, receipts: Err(failure) });
            }
            Receipts::Requested => {
                let request = sent.expect("replies to unsent requests are rejected").request;
                self.awaiting_receipts.insert(first);
                self.executed.push(ExecutedBundle { ticket, request, done, deadline });
            }
        }
    }

    /// Reports to the caller that a bundle has no outcome, at the deadline or after a refusal.
    fn stop_waiting(&mut self, first: RequestNumber, out: &mut Output) {
        let Some(bundle) = self.bundles.get_mut(&first) else { return };
        if bundle.caller == Caller::WasToldUnknown {
            return;
        }
        let (ticket, declined) = (bundle.ticket, bundle.declined);
        match ticket {
            Ticket::Submitted(..) if bundle.sent.is_some() => {
                bundle.caller = Caller::WasToldUnknown;
                self.give_up_receipts(first, ReceiptFailure::TooLate);
                out.report(ticket, TicketOutcome::Unknown { declined });
            }
            Ticket::Submitted(..) => {
                self.remove(first);
                out.report(ticket, TicketOutcome::NotSent);
            }
            // A read has no effect, so its outcome does not matter any more.
            Ticket::Read(_) | Ticket::Proof(_) => {
                self.remove(first);
                let failure = declined.map_or(ReadFailure::TimedOut, ReadFailure::Declined);
                out.report(ticket, TicketOutcome::ReadFailure(failure));
            }
        }
    }

    /// Gives up a bundle, so that its numbers can be acknowledged. False if it is not open.
    pub(super) fn abandon(&mut self, ticket: Ticket) -> bool {
        let first = self.bundles.iter().find(|(_, bundle)| bundle.ticket == ticket);
        first.map(|(first, _)| *first).is_some_and(|first| self.remove(first).is_some())
    }

    fn remove(&mut self, first: RequestNumber) -> Option<Bundle> {
        let bundle = self.bundles.remove(&first)?;
        self.without_room.remove(&first);
        self.awaiting_receipts.remove(&first);
        let last = first.0 + (bundle.operations.len() as u64 - 1);
        for number in (first.0..=last).map(RequestNumber) {
            self.open.remove(&number);
        }
        if bundle.sent.is_none() {
            self.waiting_operations -= bundle.operations.len() as u64;
            self.waiting_bytes -= bundle.bytes();
        }
        Some(bundle)
    }

    /// Repeats due requests, and ends the wait of callers at their deadline.
    pub(super) fn on_tick(&mut self, now: Instant, out: &mut Output) {
        let max_interval = self.config.settings.max_retry_interval;
        let mut late = Vec::new();
        for (first, bundle) in &mut self.bundles {
            if bundle.caller == Caller::Waits && bundle.deadline <= now {
                late.push(*first);
            }
            let Some(sent) = bundle.sent.as_mut().filter(|sent| sent.retry_at <= now) else {
                continue;
            };
            sent.pause = match bundle.caller {
                Caller::Waits => sent.pause.times(2).min(max_interval),
                Caller::WasToldUnknown => max_interval,
            };
            (sent.asked, sent.retry_at) = (now, now.plus(sent.pause));
            out.send(Recipient::All, ClientMessage::Request(sent.request.clone()));
        }
        late.into_iter().for_each(|first| self.stop_waiting(first, out));
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let next = |bundle: &Bundle| {
            let deadline = (bundle.caller == Caller::Waits).then_some(bundle.deadline);
            deadline.into_iter().chain(bundle.sent.as_ref().map(|sent| sent.retry_at)).min()
        };
        self.bundles.values().filter_map(next).min()
    }
}

impl OperationOutcome {
    /// Whether another session used the number of the operation.
    #[doc(hidden)]
    pub fn is_superseded(&self) -> bool {
        matches!(self, OperationOutcome::Superseded { .. })
    }
}

/// Whether a refusal shows that the session's numbers do not fit the replicas' state.
fn means_stale_numbers(refusal: Refusal) -> bool {
    matches!(
        refusal,
        Refusal::Acknowledged | Refusal::AcknowledgesTooFar { .. } | Refusal::BeyondWindow { .. }
    )
}

fn sign(
    author: &Author,
    first: RequestNumber,
    acknowledged: RequestNumber,
    operations: &[Blob],
) -> Signed<Request> {
    let operations = operations.to_vec().into();
    let Author { client, session, .. } = *author;
    let key = author.signer.key();
    // Another session may have used the first numbers, which settles them before they are sent.
    let acknowledged = acknowledged.min(RequestNumber(first.0.saturating_sub(1)));
    let body = Request { client, key, session, first, acknowledged, operations };
    Signed::sign(body, &author.cluster, &*author.signer)
}

/// Combines the outcomes of operations into that of their bundle or read.
fn outcome_of(ticket: Ticket, outcomes: Vec<OperationOutcome>) -> TicketOutcome {
    match ticket {
        Ticket::Submitted(..) => outcome_of_bundle(outcomes),
        Ticket::Read(_) | Ticket::Proof(_) => match outcomes.into_iter().next() {
            Some(OperationOutcome::Done(Done { seq, result })) => {
                TicketOutcome::Read(ReadResponse { result, how: ReadSource::Ordered { seq } })
            }
            Some(OperationOutcome::Refused(refusal)) => {
                TicketOutcome::ReadFailure(ReadFailure::Refused(refusal))
            }
            // With a free number, the read would have been submitted again.
            Some(OperationOutcome::Superseded { .. }) | None => {
                TicketOutcome::ReadFailure(ReadFailure::NumbersEnd)
            }
        },
    }
}

/// Combines the outcomes of operations into that of their bundle.
fn outcome_of_bundle(outcomes: Vec<OperationOutcome>) -> TicketOutcome {
    if outcomes.iter().any(OperationOutcome::is_superseded) {
        return TicketOutcome::Superseded { outcomes };
    }
    let refused = outcomes.iter().find_map(|outcome| match outcome {
        OperationOutcome::Refused(refusal) => Some(*refusal),
        OperationOutcome::Done(_) | OperationOutcome::Superseded { .. } => None,
    });
    if let Some(reason) = refused {
        return TicketOutcome::Refused { reason, outcomes };
    }
    let done = outcomes.into_iter().filter_map(|outcome| match outcome {
        OperationOutcome::Done(done) => Some(done),
        OperationOutcome::Refused(_) | OperationOutcome::Superseded { .. } => None,
    });
    TicketOutcome::Done(done.collect())
}
