//! Ordered operations: assigns their numbers, counts the replies, and retries.
//!
//! A **bundle** is a list of operations that travel in one signed request, for one or more callers.
//! Each operation gets a number when its bundle leaves the [`Queue`], and is then **open** until
//! `W` replicas have reported the same result for it, or a quorum has done so tentatively.

use super::delivery::{Delivery, Sent};
use super::outcome::{
    Done, ReadFailure, ReadResponse, ReadSource, ReceiptFailure, SubmitError, Ticket, TicketOutcome,
};
use super::output::Output;
use super::queue::{Queue, Sharing, Submission, bytes};
use super::receipt_collection::ExecutedBundle;
use super::settings::ClientSettings;
use super::tally::Tally;
use super::wrong_answers::AcceptedResults;
use quorate_core::crypto::{ClusterId, Signer};
use quorate_core::types::{
    ClientId, Committee, Digest, Instant, ReplicaId, RequestNumber, Seq, SessionId, Span, View,
};
use quorate_core::wire::Blob;
use quorate_message::transport::SMALL_BYTES;
use quorate_message::{Command, DropReason, Parameters, Reply, ReplyOutcome, Request, Signed};
use quorate_state::{SessionRefusal, clients};
use std::collections::{BTreeMap, BTreeSet};

/// Time without a result after which a session may have been evicted (CL-16).
const MAX_IDLE: Span = Span::seconds(2);

/// The identity that signs the requests.
pub(super) struct RequestSigner {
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
    pub(super) settings: ClientSettings,
}

/// A replica's reply about one number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Report {
    outcome: ReportedOutcome,
    seq: Seq,
}

/// The outcome in a reply. Digests of results are enough to compare replies: the reply that
/// completes the count has the full result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ReportedOutcome {
    Refused(SessionRefusal),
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

/// A replica's tentative reply about one number (TE-3).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct TentativeReport {
    view: View,
    seq: Seq,
    result: Digest,
}

/// An operation without an outcome.
struct Operation {
    /// The first number of its bundle.
    bundle: RequestNumber,
    digest: Digest,
    reports: Tally<Report>,
    /// The tentative replies. They are counted apart from the final replies, which we may still
    /// need from the same replicas.
    tentative: Tally<TentativeReport>,
}

/// Whether the caller requested receipts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Receipts {
    NotRequested,
    Requested,
    /// The caller requested receipts, but there will be none.
    Failed(ReceiptFailure),
}

/// One caller's part of a bundle.
struct Caller {
    /// `None` once the caller has abandoned its operations.
    ticket: Option<Ticket>,
    operations: usize,
    /// `None` once the caller has been told that the outcome is unknown, or has abandoned its
    /// operations.
    deadline: Option<Instant>,
}

struct Bundle {
    sharing: Sharing,
    /// The callers in the order of their operations.
    callers: Vec<Caller>,
    operations: Vec<Blob>,
    outcomes: Vec<Option<Done>>,
    sent_at: Instant,
    sent: Sent,
    /// The earliest deadline of its callers, which we need after each message.
    deadline: Option<Instant>,
    receipts: Receipts,
    /// Replicas that refuse to queue the request, and why.
    refusals: Tally<SessionRefusal>,
    /// Why the request was last refused without an outcome.
    declined: Option<SessionRefusal>,
}

impl Bundle {
    fn tickets(&self) -> impl Iterator<Item = Ticket> {
        self.callers.iter().filter_map(|caller| caller.ticket)
    }

    /// An ordered read has a bundle to itself.
    fn is_read(&self) -> bool {
        matches!(self.callers[0].ticket, Some(Ticket::Read(_)))
    }
}

fn first_deadline(callers: &[Caller]) -> Option<Instant> {
    callers.iter().filter_map(|caller| caller.deadline).min()
}

/// All bundles and ordered reads without an outcome.
pub(super) struct Requests {
    author: RequestSigner,
    config: Config,
    /// The highest number assigned to an operation.
    used: RequestNumber,
    /// The end of the last bundle with a caller that has given up after an unknown outcome.
    pub(super) unsettled: RequestNumber,
    bundles: BTreeMap<RequestNumber, Bundle>,
    open: BTreeMap<RequestNumber, Operation>,
    /// Bundles refused for lack of room. They are signed again with a newer acknowledgement.
    without_room: BTreeSet<RequestNumber>,
    /// Bundles that must not be acknowledged before they have receipts.
    awaiting_receipts: BTreeSet<RequestNumber>,
    /// Executed bundles whose receipts were not requested from the replicas yet.
    executed: Vec<ExecutedBundle>,
    pub(super) queue: Queue,
    pub(super) delivery: Delivery,
    /// When the session began or last had a result. None if it must not be used again once it is
    /// idle.
    active_at: Option<Instant>,
    /// The lowest `valid_from` that the next session may have.
    min_valid_from: Seq,
    /// The replicas that reported an expiry in this session.
    expiries: BTreeSet<ReplicaId>,
    accepted: AcceptedResults,
}

impl Requests {
    pub(super) fn new(author: RequestSigner, config: Config) -> Requests {
        Requests {
            author,
            config,
            used: RequestNumber(0),
            unsettled: RequestNumber(0),
            bundles: BTreeMap::new(),
            open: BTreeMap::new(),
            without_room: BTreeSet::new(),
            awaiting_receipts: BTreeSet::new(),
            executed: Vec::new(),
            queue: Queue::default(),
            delivery: Delivery::new(config.committee, &config.parameters, config.settings),
            active_at: None,
            min_valid_from: Seq::GENESIS,
            expiries: BTreeSet::new(),
            accepted: AcceptedResults::default(),
        }
    }

    /// Whether operations wait for a new session, because there is none or it is idle (CL-16).
    pub(super) fn needs_session(&self, now: Instant) -> bool {
        self.active_at.is_none_or(|active_at| now.since(active_at) >= MAX_IDLE)
            && self.lowest_needed().is_none()
            && !self.queue.is_empty()
    }

    /// When a process that has had a session asks for the next `valid_from` in advance. None while
    /// operations are open.
    pub(super) fn renewal_due(&self) -> Option<Instant> {
        let due = self.active_at.map_or(Instant(0), |active_at| active_at.plus(MAX_IDLE.halved()));
        (self.min_valid_from > Seq::GENESIS
            && self.lowest_needed().is_none()
            && self.queue.is_empty())
        .then_some(due)
    }

    /// Signs further requests for this `valid_from`, unless it is too low.
    pub(super) fn begin_session(&mut self, now: Instant, valid_from: Seq) {
        // Replicas treat a lower `valid_from` of the same process as expired.
        if valid_from >= self.min_valid_from {
            self.author.session.valid_from = valid_from;
            self.min_valid_from = valid_from;
            self.active_at = Some(now);
            self.expiries.clear();
        }
    }

    pub(super) fn mark_idle(&mut self) {
        self.active_at = None;
    }

    /// Counts a report that the numbers up to this one have expired. Returns the number of reports.
    pub(super) fn count_expiry(
        &mut self,
        from: ReplicaId,
        number: RequestNumber,
    ) -> Result<usize, DropReason> {
        // Replicas report the same about numbers that this process has acknowledged itself.
        if number.min(self.used) <= self.acknowledged() {
            return Err(DropReason::Acknowledged);
        }
        self.expiries.insert(from);
        Ok(self.expiries.len())
    }

    pub(super) fn may_be_expired(&self) -> bool {
        !self.expiries.is_empty()
    }

    /// Gives up all sent bundles after an expiry (CL-13).
    ///
    /// They may have been executed, and another session would execute them again.
    pub(super) fn end_session(&mut self, out: &mut Output) {
        for first in Vec::from_iter(self.bundles.keys().copied()) {
            self.decline(first, SessionRefusal::Expired, out);
            self.remove(first);
        }
        self.active_at = None;
        self.min_valid_from = self.author.session.valid_from.next();
    }

    /// The number of reads that are being ordered.
    pub(super) fn reads(&self) -> usize {
        self.bundles.values().filter(|bundle| bundle.is_read()).count() + self.queue.count_reads()
    }

    /// The number to acknowledge: all below the lowest one that is still needed. Replicas delete
    /// the results up to it, so it must never pass an open operation.
    pub(super) fn acknowledged(&self) -> RequestNumber {
        self.lowest_needed().map_or(self.used, |number| RequestNumber(number.0 - 1))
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
        let bytes = bytes(operations);
        let limit = parameters.bundle_bytes;
        if bytes > limit {
            return Err(SubmitError::TooManyBytes { bytes, limit });
        }
        Ok(())
    }

    /// Whether an operation has no outcome yet.
    pub(super) fn has_open(&self) -> bool {
        !self.open.is_empty() || !self.queue.is_empty()
    }

    /// Forgets all replies, and asks the members of a new epoch for them at once.
    pub(super) fn begin_epoch(
        &mut self,
        now: Instant,
        committee: Committee,
        parameters: Parameters,
    ) {
        self.config.committee = committee;
        self.config.parameters = parameters;
        self.delivery.begin_epoch(committee, &parameters);
        self.expiries.clear();
        for operation in self.open.values_mut() {
            operation.reports = Tally::default();
            operation.tentative = Tally::default();
        }
        for bundle in self.bundles.values_mut() {
            bundle.refusals = Tally::default();
            bundle.sent.begin_epoch(now);
        }
    }

    /// Makes all sent requests due for a retry.
    pub(super) fn retry_now(&mut self, now: Instant) {
        for bundle in self.bundles.values_mut() {
            bundle.sent.retry_at = now;
        }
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
                bundle.sent.request.body.acknowledged.next() == Some(*first)
                    && bundle.outcomes.iter().any(Option::is_some)
            })
        };
        let full: Vec<RequestNumber> = self.without_room.iter().copied().filter(is_full).collect();
        for first in full {
            self.give_up_receipts(first, ReceiptFailure::NoRoom);
        }
    }

    /// Signs and sends the queued bundles that fit into the window, to the primary alone.
    pub(super) fn send_queued(&mut self, now: Instant, primary: ReplicaId, out: &mut Output) {
        self.make_room();
        let acknowledged = self.acknowledged();
        let end = self.window_above(acknowledged);
        let open = self.bundles.values_mut().map(|bundle| &mut bundle.sent);
        self.delivery.follow_primary(now, primary, open, out);

        // Replicas would reject a request that ends beyond the window.
        while let room = end.0.saturating_sub(self.used.0)
            && let Some(submissions) =
                self.queue.take_bundle(now, acknowledged, room, &self.config.parameters)
        {
            self.send(now, submissions, out);
        }
        self.resend_without_room(now, acknowledged, out);
    }

    /// Gives the next numbers to the operations of a bundle, and sends them.
    fn send(&mut self, now: Instant, submissions: Vec<Submission>, out: &mut Output) {
        let Submission { sharing, wants_receipts, .. } = submissions[0];
        let callers = Vec::from_iter(submissions.iter().map(|submission| Caller {
            ticket: Some(submission.ticket),
            operations: submission.operations.len(),
            deadline: Some(submission.deadline),
        }));
        let deadline = first_deadline(&callers);
        let operations =
            Vec::from_iter(submissions.into_iter().flat_map(|submission| submission.operations));

        let first = RequestNumber(self.used.0 + 1);
        let request = sign(&self.author, first, self.acknowledged(), &operations);
        for digest in request.body.digests() {
            self.used.0 += 1;
            let operation = Operation {
                bundle: first,
                digest,
                reports: Tally::default(),
                tentative: Tally::default(),
            };
            self.open.insert(self.used, operation);
        }
        if wants_receipts {
            self.awaiting_receipts.insert(first);
        }
        let bundle = Bundle {
            sharing,
            callers,
            outcomes: vec![None; operations.len()],
            operations,
            sent_at: now,
            sent: self.delivery.send(now, request, out),
            deadline,
            receipts: if wants_receipts { Receipts::Requested } else { Receipts::NotRequested },
            refusals: Tally::default(),
            declined: None,
        };
        self.bundles.insert(first, bundle);
    }

    /// Records the latency of a bundle, at its first outcome.
    fn record_latency(&mut self, now: Instant, first: RequestNumber) {
        let bundle = self.bundles.get(&first);
        if let Some(bundle) = bundle.filter(|bundle| bundle.outcomes.iter().all(Option::is_none)) {
            self.delivery.on_outcome(now, &bundle.sent);
        }
    }

    /// Signs requests that were refused for lack of room again, once more is acknowledged than
    /// in their last version.
    fn resend_without_room(&mut self, now: Instant, acknowledged: RequestNumber, out: &mut Output) {
        let Requests { author, bundles, without_room, delivery, .. } = self;
        without_room.retain(|first| {
            let Some(bundle) = bundles.get_mut(first) else { return false };
            let sent = &mut bundle.sent;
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
            let request = sign(author, rest, acknowledged, &bundle.operations[settled..]);
            delivery.replace(now, sent, request, out);
            false
        });
    }

    /// Whether a reply about this number can settle an operation, or show that its sender lies.
    pub(super) fn expects_reply(&self, number: RequestNumber) -> bool {
        self.open.contains_key(&number) || self.accepted.has(number)
    }

    /// Handles a replica's reply about one operation.
    pub(super) fn on_reply(
        &mut self,
        now: Instant,
        from: ReplicaId,
        reply: Reply,
        out: &mut Output,
    ) -> Result<(), DropReason> {
        if reply.client != self.author.client {
            return Err(DropReason::NotFromAuthor);
        }
        if self.accepted.note_late_reply(from, &reply) {
            out.count_wrong_answer(from);
        }
        if reply.number <= self.acknowledged() {
            return Err(DropReason::Acknowledged);
        }
        let Some(operation) = self.open.get_mut(&reply.number) else {
            return Err(DropReason::Unrequested);
        };

        // The digest covers the session and the key. So a reply for the same number of another
        // process, or of an earlier session, cannot pass for ours.
        if operation.digest != reply.operation {
            return Err(DropReason::WrongDigest);
        }
        let outcome = match &reply.outcome {
            ReplyOutcome::Refused(refusal) => ReportedOutcome::Refused(*refusal),
            ReplyOutcome::Executed(result) => {
                if result.len() as u64 > self.config.parameters.result_bytes {
                    return Err(DropReason::TooLarge);
                }
                ReportedOutcome::Executed(Digest::of(result))
            }
        };
        let report = Report { outcome, seq: reply.seq };
        // Replies may overtake each other. An old refusal must not replace the result.
        let is_stale = |known: &Report| *known == report || known.rank() > report.rank();
        if operation.reports.of(from).is_some_and(is_stale) {
            return Err(DropReason::Duplicate);
        }
        let bundle = operation.bundle;
        let matching = operation.reports.record(from, report);
        if let Some(bundle) = self.bundles.get_mut(&bundle) {
            bundle.refusals.remove(from);
        }

        // One of `W` replicas is correct, and a correct one replies only after the batch was
        // decided.
        if matching < self.config.committee.weak_quorum() {
            return Ok(());
        }
        match outcome {
            ReportedOutcome::Executed(result) => self.accept(now, reply, result, out),
            ReportedOutcome::Refused(refusal) => {
                self.record_latency(now, bundle);
                self.without_room.insert(bundle);
                let bundle = self.bundles.get_mut(&bundle).expect("open operations have a bundle");
                bundle.declined = Some(refusal);
            }
        }
        Ok(())
    }

    /// Whether tentative replies can settle the operation with this number (TE-3).
    ///
    /// When a quorum has replied tentatively, it is possible that no replica has executed the
    /// operation yet. But a receipt needs an executed operation, and so do the callers of commands,
    /// and a follower of the ledger that asks for the present.
    pub(super) fn expects_tentative_reply(&self, number: RequestNumber) -> bool {
        let Some(operation) = self.open.get(&number) else { return false };
        let bundle = &self.bundles[&operation.bundle];
        let bytes = &bundle.operations[(number.0 - operation.bundle.0) as usize];
        let is_for_service = !Command::is_one(bytes) && clients::decode_query(bytes).is_none();
        is_for_service && bundle.receipts != Receipts::Requested
    }

    /// Handles a tentative reply of the latest epoch (TE-3).
    ///
    /// A correct replica may send one for a batch that a later view replaces. So it is never a
    /// wrong answer.
    pub(super) fn on_tentative_reply(
        &mut self,
        now: Instant,
        from: ReplicaId,
        reply: Reply,
        out: &mut Output,
    ) -> Result<(), DropReason> {
        if reply.client != self.author.client {
            return Err(DropReason::NotFromAuthor);
        }
        if !self.expects_tentative_reply(reply.number) {
            return Err(DropReason::Unrequested);
        }
        let operation = self.open.get_mut(&reply.number).expect("an expected number is open");
        if operation.digest != reply.operation {
            return Err(DropReason::WrongDigest);
        }
        let result = match &reply.outcome {
            ReplyOutcome::Executed(result) if result.len() <= SMALL_BYTES => Digest::of(result),
            ReplyOutcome::Executed(_) | ReplyOutcome::Refused(_) => {
                return Err(DropReason::Unrequested);
            }
        };
        if operation.tentative.of(from).is_some_and(|known| known.view >= reply.view) {
            return Err(DropReason::Duplicate);
        }

        // The replies stand for commits, so we count them like commits: a quorum, in one view.
        // Fewer could all be missing from the next view change. And a batch that was committed in
        // several views can still lose against one that was prepared in between.
        let report = TentativeReport { view: reply.view, seq: reply.seq, result };
        if operation.tentative.record(from, report) >= self.config.committee.quorum() {
            self.accept(now, reply, result, out);
        }
        Ok(())
    }

    /// Ends an operation with the result that enough replicas have reported.
    fn accept(&mut self, now: Instant, reply: Reply, result: Digest, out: &mut Output) {
        let operation = &self.open[&reply.number];
        let bundle = operation.bundle;
        let report = Report { outcome: ReportedOutcome::Executed(result), seq: reply.seq };
        let wrong =
            operation.reports.replicas_where(|other| other.is_executed() && *other != report);
        for replica in &wrong {
            out.count_wrong_answer(*replica);
        }
        self.accepted.add(&reply, result, wrong);
        self.record_latency(now, bundle);
        self.active_at = Some(now);

        let ReplyOutcome::Executed(result) = reply.outcome else {
            unreachable!("the caller has the digest of the result");
        };
        self.settle(now, reply.number, Done { seq: reply.seq, result }, out);
    }

    /// Handles the message that a replica does not queue a request.
    ///
    /// That replica may be behind or faulty. If `Q` replicas send the same refusal, the others
    /// are too few to accept the request, and the wait ends.
    pub(super) fn on_not_queued(
        &mut self,
        from: ReplicaId,
        number: RequestNumber,
        refusal: SessionRefusal,
        out: &mut Output,
    ) -> Result<(), DropReason> {
        let (first, bundle) =
            self.bundles.range_mut(..=number).next_back().ok_or(DropReason::Unrequested)?;
        let is_within = number.0 - first.0 < bundle.operations.len() as u64;
        if !is_within {
            return Err(DropReason::Unrequested);
        }
        if bundle.refusals.of(from) == Some(&refusal) {
            return Err(DropReason::Duplicate);
        }
        let first = *first;
        if bundle.refusals.record(from, refusal) >= self.config.committee.quorum() {
            self.decline(first, refusal, out);
        }
        Ok(())
    }

    /// Ends the wait for a bundle that the replicas refuse without an outcome.
    fn decline(&mut self, first: RequestNumber, refusal: SessionRefusal, out: &mut Output) {
        let bundle = self.bundles.get_mut(&first).expect("only open bundles are declined");
        bundle.declined = Some(refusal);
        self.stop_waiting(first, Instant(u64::MAX), out);
    }

    /// Records the result of an operation, and ends its bundle if it was the last one.
    fn settle(&mut self, now: Instant, number: RequestNumber, done: Done, out: &mut Output) {
        let operation = self.open.remove(&number).expect("only open operations are settled");
        let first = operation.bundle;
        let bundle = self.bundles.get_mut(&first).expect("open operations have a bundle");
        let index = usize::try_from(number.0 - first.0).expect("an index in the bundle");
        let earlier = bundle.outcomes[index].replace(done);
        assert!(earlier.is_none(), "an operation gets one outcome");
        if bundle.outcomes.iter().all(Option::is_some) {
            let bundle = self.remove(first).expect("the bundle was found above");
            let latency = now.since(bundle.sent_at);
            self.queue.on_executed(bundle.sharing, now, latency, bundle.callers.len());
            self.on_done(first, bundle, out);
        }
    }

    /// Gives each caller of an executed bundle its own results, or requests their receipts first.
    fn on_done(&mut self, first: RequestNumber, bundle: Bundle, out: &mut Output) {
        let mut results = bundle.outcomes.into_iter().flatten();
        for Caller { ticket, operations, .. } in bundle.callers {
            let mut done = Vec::from_iter(results.by_ref().take(operations));
            let Some(ticket) = ticket else { continue };
            let outcome = match bundle.receipts {
                Receipts::NotRequested if matches!(ticket, Ticket::Read(_)) => {
                    let Done { seq, result } = done.pop().expect("a read is one operation");
                    TicketOutcome::Read(ReadResponse { result, how: ReadSource::Ordered { seq } })
                }
                Receipts::NotRequested => TicketOutcome::Done(done),
                Receipts::Failed(failure) => {
                    TicketOutcome::Receipted { done, receipts: Err(failure) }
                }
                Receipts::Requested => {
                    let deadline = bundle.deadline.expect("the receipts end with the wait");
                    let request = bundle.sent.request;
                    self.awaiting_receipts.insert(first);
                    self.executed.push(ExecutedBundle { ticket, request, done, deadline });
                    return;
                }
            };
            out.report(ticket, outcome);
        }
    }

    /// Tells the callers whose deadlines are up to `until` that their bundle has no outcome.
    fn stop_waiting(&mut self, first: RequestNumber, until: Instant, out: &mut Output) {
        let Some(bundle) = self.bundles.get_mut(&first) else { return };
        let declined = bundle.declined;
        for caller in &mut bundle.callers {
            let is_late = caller.deadline.take_if(|deadline| *deadline <= until).is_some();
            let Some(ticket) = caller.ticket.filter(|_| is_late) else { continue };
            let outcome = match ticket {
                // A signed request cannot be taken back: any replica may still get it executed.
                Ticket::Submitted(_) => TicketOutcome::Unknown { declined },
                Ticket::Read(_) => TicketOutcome::ReadFailure(
                    declined.map_or(ReadFailure::TimedOut, ReadFailure::Declined),
                ),
            };
            out.report(ticket, outcome);
        }
        bundle.deadline = first_deadline(&bundle.callers);

        // A read has no effect, so its outcome does not matter any more.
        if bundle.is_read() {
            self.remove(first);
        }
        self.give_up_receipts(first, ReceiptFailure::TooLate);
    }

    /// Gives up a caller's operations. False if they are not open. The numbers of a bundle can be
    /// acknowledged once all its callers have given up.
    pub(super) fn abandon(&mut self, ticket: Ticket) -> bool {
        for (&first, bundle) in &mut self.bundles {
            let mut callers = bundle.callers.iter_mut();
            let Some(caller) = callers.find(|caller| caller.ticket == Some(ticket)) else {
                continue;
            };
            caller.ticket = None;
            if caller.deadline.take().is_none() {
                let last = RequestNumber(first.0 + (bundle.operations.len() as u64 - 1));
                self.unsettled = self.unsettled.max(last);
            }
            bundle.deadline = first_deadline(&bundle.callers);
            if bundle.tickets().next().is_none() {
                self.remove(first);
            }
            return true;
        }
        !self.queue.remove(|submission| submission.ticket == ticket).is_empty()
    }

    /// The numbers of the open request with a caller's operations, and the first of that caller's.
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn numbers_of(
        &self,
        ticket: Ticket,
    ) -> Option<(std::ops::RangeInclusive<u64>, u64)> {
        let (first, bundle) = self
            .bundles
            .iter()
            .find(|(_, bundle)| bundle.tickets().any(|other| other == ticket))?;
        let earlier = bundle.callers.iter().take_while(|caller| caller.ticket != Some(ticket));
        let offset: usize = earlier.map(|caller| caller.operations).sum();
        Some((first.0..=first.0 + bundle.operations.len() as u64 - 1, first.0 + offset as u64))
    }

    fn remove(&mut self, first: RequestNumber) -> Option<Bundle> {
        let bundle = self.bundles.remove(&first)?;
        self.without_room.remove(&first);
        self.awaiting_receipts.remove(&first);
        let last = first.0 + (bundle.operations.len() as u64 - 1);
        for number in (first.0..=last).map(RequestNumber) {
            self.open.remove(&number);
        }
        self.queue.on_ended(bundle.sharing);
        Some(bundle)
    }

    /// Repeats the requests that a replica neither holds nor has answered when it answers a marker
    /// (TR-2).
    pub(super) fn on_marker(
        &mut self,
        now: Instant,
        from: ReplicaId,
        marker: Instant,
        waiting: &[RequestNumber],
        out: &mut Output,
    ) {
        for sent in self.bundles.values_mut().map(|bundle| &mut bundle.sent) {
            let numbers = sent.request.body.numbers();
            let mut open =
                self.open.range(RequestNumber(*numbers.start())..=RequestNumber(*numbers.end()));
            let is_answered = open
                .all(|(_, operation)| operation.reports.of(from).is_some_and(Report::is_executed));
            if !is_answered && !waiting.contains(&sent.request.body.first) {
                self.delivery.repeat(now, (from, marker), sent, out);
            }
        }
    }

    /// Retries due requests, and ends the wait of callers at their deadline.
    pub(super) fn on_tick(&mut self, now: Instant, out: &mut Output) {
        let open =
            self.bundles.values_mut().map(|bundle| (&mut bundle.sent, bundle.deadline.is_some()));
        self.delivery.retry(now, self.author.session, open, out);
        let is_late = |deadline: Option<Instant>| deadline.is_some_and(|deadline| deadline <= now);
        let late = self.bundles.iter().filter(|(_, bundle)| is_late(bundle.deadline));
        for first in Vec::from_iter(late.map(|(first, _)| *first)) {
            self.stop_waiting(first, now, out);
        }
    }

    /// Ends the wait of the callers whose operations are still unsigned at their deadline.
    pub(super) fn expire_queued(&mut self, now: Instant, out: &mut Output) {
        if self.queue.first_deadline().is_some_and(|deadline| deadline <= now) {
            for ticket in self.queue.remove(|submission| submission.deadline <= now) {
                let outcome = match ticket {
                    Ticket::Submitted(_) => TicketOutcome::NotSent,
                    Ticket::Read(_) => TicketOutcome::ReadFailure(ReadFailure::TimedOut),
                };
                out.report(ticket, outcome);
            }
        }
    }

    pub(super) fn next_deadline(&self, may_send: bool) -> Option<Instant> {
        let of_bundles =
            self.bundles.values().flat_map(|bundle| [bundle.deadline, Some(bundle.sent.retry_at)]);
        let of_queue = [self.queue.first_deadline(), self.queue.next_due().filter(|_| may_send)];
        of_bundles.chain(of_queue).flatten().min()
    }
}

fn sign(
    author: &RequestSigner,
    first: RequestNumber,
    acknowledged: RequestNumber,
    operations: &[Blob],
) -> Signed<Request> {
    let operations = operations.to_vec().into();
    let RequestSigner { client, session, .. } = *author;
    let key = author.signer.key();
    let body = Request { client, key, session, first, acknowledged, operations };
    Signed::sign(body, &author.cluster, &*author.signer)
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Requests {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Requests {
                counted: bundles, open, without_room, awaiting_receipts, executed, expiries;
                nested: queue, delivery, accepted;
                single: author;
                fixed: config, used, unsettled, active_at, min_valid_from;
            });
            inspection.is_current("the committee for requests", config.committee);
            let mut sent = bundles.values().map(|bundle| &bundle.sent);
            let are_current = sent.all(|sent| sent.request.body.session == self.author.session);
            inspection.holds("each sent request belongs to the current session", are_current);

            let window = inspection.scale.client_window;
            inspection.at_most("open operations", open.len(), window);
            inspection.at_most(
                "bundles that await receipts",
                awaiting_receipts.len() + executed.len(),
                window + bundles.len(),
            );
            inspection.only_members("reports of an expiry", expiries);
            open.check_invariants(inspection);
            bundles.check_invariants(inspection);

            let unsettled = bundles.iter().flat_map(|(first, bundle)| {
                let numbered = (first.0..).map(RequestNumber).zip(&bundle.outcomes);
                numbered.filter(|(_, outcome)| outcome.is_none()).map(|(number, _)| number)
            });
            inspection.recounted(
                "the open numbers",
                open.keys().copied().collect::<Vec<_>>(),
                unsettled.collect(),
            );
            let are_open = without_room.iter().all(|first| bundles.contains_key(first));
            inspection.holds("only open bundles lack room", are_open);
        }
    }

    impl Invariants for Bundle {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Bundle {
                counted: callers, operations, outcomes;
                nested: sent, refusals;
                fixed: sharing, sent_at, deadline, receipts, declined;
            });
            inspection.recounted("the number of outcomes", outcomes.len(), operations.len());
            let shares = callers.iter().map(|caller| caller.operations).sum();
            inspection.recounted("the first deadline", self.deadline, first_deadline(callers));
            inspection.recounted("the operations of all callers", shares, operations.len());
        }
    }

    impl Invariants for Operation {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Operation {
                nested: reports, tentative;
                fixed: bundle, digest;
            });
        }
    }
}
