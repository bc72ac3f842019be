//! The promises of a session to each of its callers.
//!
//! 1. A caller gets the results of its own operations, as soon as its request has all results.
//! 2. Otherwise it is told at its own deadline, unless enough replicas refuse the request earlier.
//! 3. An operation gets one number. It gets none if its caller was told so, or has left the queue.
//! 4. The queue keeps its order, and holds an operation back only briefly.
//! 5. The session acknowledges all numbers that nobody needs any more, and no others.
//! 6. A settling read acknowledges the unknown outcomes before it, and nobody else waits for that.

use super::*;
use crate::pacing::{MAX_BUNDLES, USUAL_BUNDLES};

/// The longest that operations wait for those of other callers.
const MAX_PACING: Span = Span::milliseconds(25);

impl Model {
    /// Runs the timers that are due, and checks all that the session has done since the last call.
    pub(super) fn judge(&mut self) {
        self.check_outputs();
        for ticks in 0.. {
            if self.client.session.next_deadline().is_none_or(|due| due > self.now()) {
                break;
            }
            assert!(ticks < 5, "a timer stays due");
            self.client.session.on_tick(self.now());
            self.check_outputs();
        }
        for (ticket, caller) in &self.callers {
            assert!(!self.is_outcome_due(caller), "{ticket:?} has no outcome: {caller:?}");
        }
        let acknowledged = self.client.session.acknowledged();
        self.check_acknowledgement(acknowledged);
        self.check_room();
        let now = self.now();
        for caller in self.callers.values_mut().filter(|caller| caller.settles <= acknowledged.0) {
            caller.settled_at.get_or_insert(now);
        }
        let is_free = self.may_send();
        self.free_since = is_free.then(|| self.free_since.unwrap_or(self.now()));
        self.check_that_the_queue_moves();
    }

    fn check_outputs(&mut self) {
        // Outcomes come first, because they can make room in the window for these requests.
        for (ticket, outcome) in self.client.outcomes() {
            self.check_outcome(ticket, &outcome);
        }
        for (_, message) in self.client.outgoing() {
            match message {
                ClientMessage::Request(request) => self.check_request(request.body),
                ClientMessage::Session(nonce) => {
                    // A later session would delete the results of this one.
                    assert_eq!(
                        self.max_acknowledgement(),
                        self.used(),
                        "the session is still needed"
                    );
                    self.session_query = Some(nonce);
                }
                _ => {}
            }
        }
    }
}

/// Outcomes.
impl Model {
    fn request_of(&self, caller: &Caller) -> Option<&Sent> {
        caller.signed.map(|(index, _)| &self.requests[index])
    }

    fn has_enough_answers(caller: &Caller) -> bool {
        caller.answers.len() >= if caller.kind == Kind::Read(Query::Past) { 2 } else { 3 }
    }

    fn fewest_receipts(&self, caller: &Caller) -> usize {
        self.numbers_of(caller).iter().map(|number| number.receipts.len()).min().unwrap_or(0)
    }

    fn is_outcome_due(&self, caller: &Caller) -> bool {
        let request = self.request_of(caller);
        let is_over = caller.deadline <= self.now() || request.is_some_and(|sent| sent.is_declined);
        let has_results = request
            .is_some_and(|request| !request.has_expired && self.first_unproven(request).is_none());
        let lacks_receipts = caller.kind == Kind::WithReceipts
            && !caller.is_told
            && self.fewest_receipts(caller) < 3;
        (is_over && !caller.is_told)
            || (has_results && !lacks_receipts)
            || Model::has_enough_answers(caller)
    }

    /// The results of a caller's operations, if enough replicas have reported all of them.
    fn proven_results(&self, caller: &Caller) -> Option<Vec<Done>> {
        caller.signed?;
        let done = |number: &Numbered| {
            let seq = number.executed_at.filter(|_| number.is_proven)?;
            Some(Done { seq, result: result_of(&number.operation) })
        };
        self.numbers_of(caller).into_iter().map(done).collect()
    }

    fn check_outcome(&mut self, ticket: Ticket, outcome: &TicketOutcome) {
        let Some(mut caller) = self.callers.remove(&ticket) else {
            panic!("{ticket:?} has ended, but is told {outcome:?}");
        };
        let case = match caller.kind {
            Kind::Read(query) => self.case_of_read(&caller, query, outcome),
            _ => self.case_of_write(ticket, &caller, outcome),
        };
        let Some(case) = case else {
            let request = self.request_of(&caller);
            panic!("at {:?}, {caller:?} is told {outcome:?}; its request: {request:?}", self.now());
        };
        self.reach(case);
        if matches!(outcome, TicketOutcome::Unknown { .. }) {
            caller.is_told = true;
            self.callers.insert(ticket, caller);
        }
    }

    /// Names the reason for an outcome, or returns `None` if nothing justifies it.
    fn case_of_write(
        &self,
        ticket: Ticket,
        caller: &Caller,
        outcome: &TicketOutcome,
    ) -> Option<&'static str> {
        let is_late = caller.deadline <= self.now();
        let Some(request) = self.request_of(caller) else {
            let is_behind = |(other, waiting): (&Ticket, &Caller)| {
                *other < ticket && waiting.kind == caller.kind
            };
            let case = if self.queued().any(is_behind) {
                "not sent before an older caller"
            } else {
                "not sent"
            };
            return (is_late && *outcome == TicketOutcome::NotSent).then_some(case);
        };
        let results = self.proven_results(caller);
        let wants_receipts = caller.kind == Kind::WithReceipts;
        match outcome {
            TicketOutcome::Done(done) if !wants_receipts && results.as_ref() == Some(done) => {
                Some(if caller.is_told { "done after its deadline" } else { "done" })
            }
            TicketOutcome::Receipted { done, receipts }
                if wants_receipts && results.as_ref() == Some(done) =>
            {
                match receipts {
                    Ok(receipts) => {
                        let proven = receipts.iter().map(|receipt| &receipt.result);
                        let are_own = proven.eq(done.iter().map(|done| &done.result));
                        (are_own && self.fewest_receipts(caller) >= 3).then_some("receipts")
                    }
                    Err(ReceiptFailure::TimedOut { signed, .. }) => (is_late
                        && *signed == self.fewest_receipts(caller))
                    .then_some("receipts time out"),
                    Err(ReceiptFailure::TooLate) => {
                        caller.is_told.then_some("receipts are too late")
                    }
                    Err(ReceiptFailure::NoRoom) => {
                        request.lacked_room_at.map(|_| "receipts have no room")
                    }
                    Err(ReceiptFailure::Expired) => {
                        request.has_expired.then_some("receipts expire")
                    }
                }
            }
            TicketOutcome::Unknown { declined }
                if !caller.is_told && *declined == request.refusal =>
            {
                let mut others = request.tickets.iter().filter_map(|other| self.callers.get(other));
                let case = if others.any(|other| other.deadline > self.now()) {
                    "unknown while another caller of the request waits"
                } else {
                    "unknown"
                };
                if request.is_declined {
                    Some("unknown after a refusal")
                } else {
                    is_late.then_some(case)
                }
            }
            _ => None,
        }
    }

    fn case_of_read(
        &self,
        caller: &Caller,
        query: Query,
        outcome: &TicketOutcome,
    ) -> Option<&'static str> {
        let is_separate = matches!(query, Query::Each | Query::Revision);
        let truth = result_of(&caller.operations[0]);
        let request = self.request_of(caller);
        match outcome {
            TicketOutcome::Read(ReadResponse { result, how })
                if !is_separate && *result == truth =>
            {
                match *how {
                    ReadSource::Quorum { .. } => {
                        Model::has_enough_answers(caller).then_some("quorum read")
                    }
                    ReadSource::Ordered { seq } => {
                        (self.proven_results(caller)?[0].seq == seq).then_some("ordered read")
                    }
                }
            }
            TicketOutcome::Each(responses) if is_separate && Model::has_enough_answers(caller) => {
                responses
                    .results
                    .iter()
                    .all(|result| *result == truth)
                    .then_some("separate answers")
            }
            TicketOutcome::ReadFailure(failure) => {
                let refusal = request.and_then(|request| request.refusal);
                let expected = refusal.map_or(ReadFailure::TimedOut, ReadFailure::Declined);

                // A read with separate answers is never ordered, so it gives up earlier.
                let patience = ClientSettings::default().read_timeout;
                let may_fail = caller.deadline <= self.now()
                    || request.is_some_and(|request| request.is_declined)
                    || (is_separate && self.now().since(caller.began) >= patience);
                (may_fail && *failure == expected).then_some("read fails")
            }
            _ => None,
        }
    }
}

/// Requests.
impl Model {
    fn check_request(&mut self, request: Request) {
        let numbers = request.numbers();
        let bytes: usize = request.operations.iter().map(|operation| operation.len()).sum();
        assert!(request.operations.len() as u64 <= BUNDLE && bytes as u64 <= BUNDLE_BYTES);
        assert!(*numbers.end() <= request.acknowledged.0 + self.window, "{request:?} is too far");
        assert!(Some(request.session.valid_from) > self.expired_session, "{request:?} has expired");
        assert!(
            request.acknowledged.0 <= self.max_acknowledgement(),
            "{request:?} deletes results"
        );
        if *numbers.start() > self.used() {
            return self.check_new_request(request);
        }

        for (number, digest) in numbers.clone().zip(request.digests()) {
            assert_eq!(self.numbers[&number].digest, digest, "number {number} has two meanings");
        }
        let sent = self.requests.iter_mut().rfind(|sent| sent.numbers.contains(numbers.start()));
        let sent = sent.expect("each number has a request");
        let mut left_out = *sent.numbers.start()..*numbers.start();
        assert!(left_out.all(|number| self.numbers[&number].is_proven), "{request:?} lacks some");
        assert_eq!(numbers.end(), sent.numbers.end(), "{request:?} has another end");
        if request.acknowledged > sent.latest.acknowledged {
            sent.latest = request;
            self.reach("request is signed again");
        }
    }

    fn check_new_request(&mut self, request: Request) {
        let mut number = self.used() + 1;
        assert_eq!(request.first.0, number, "{request:?} skips numbers");
        let mut tickets =
            Vec::from_iter(request.operations.iter().map(|bytes| self.tickets[bytes]));
        tickets.dedup();

        let mut operations = Vec::new();
        let mut kinds = BTreeSet::new();
        for ticket in &tickets {
            self.check_turn(*ticket, tickets[0]);
            let caller = self.callers.get_mut(ticket).expect("it has its turn");
            assert!(request.acknowledged.0 >= caller.settles, "{caller:?} settles too little");
            caller.signed = Some((self.requests.len(), number));
            number += caller.operations.len() as u64;
            operations.extend(caller.operations.clone());
            kinds.insert(caller.kind);
        }
        assert_eq!(request.operations[..], operations, "a caller's operations stay together");
        let kind = kinds.pop_first().expect("a request has a caller");
        let may_share = kinds.is_empty() && matches!(kind, Kind::Shared(_));
        assert!(tickets.len() == 1 || may_share, "{tickets:?} must not share a request");

        for ((number, digest), operation) in
            request.numbers().zip(request.digests()).zip(operations)
        {
            let numbered = Numbered {
                operation,
                digest,
                executed_at: None,
                replies: BTreeSet::new(),
                is_proven: false,
                receipts: BTreeSet::new(),
            };
            self.numbers.insert(number, numbered);
        }
        self.requests.push(Sent {
            kind,
            numbers: request.numbers(),
            tickets,
            latest: request,
            lacked_room_at: None,
            refusal: None,
            is_declined: false,
            has_expired: false,
        });
        if kind == Kind::Settling {
            self.reach("settling read has waited");
        } else if self.queued().any(|(_, caller)| caller.kind == Kind::Settling) {
            self.reach("settling read is overtaken");
        }
        self.session_query = None;
        self.active_at.insert(kind, self.now());
        let in_progress = self.in_progress(kind);
        assert!(in_progress <= MAX_BUNDLES || !may_share, "too many requests are in progress");
        if in_progress >= USUAL_BUNDLES {
            self.reach("many requests are in progress");
        }
    }

    /// Checks that a caller may be signed now, in a request that begins with the caller `first`.
    fn check_turn(&self, ticket: Ticket, first: Ticket) {
        let Some(caller) = self.callers.get(&ticket) else { panic!("{ticket:?} has ended") };
        assert!(caller.signed.is_none(), "{caller:?} gets a second number");
        assert!(caller.deadline > self.now(), "{caller:?} is signed after its deadline");
        for (other, waiting) in self.queued() {
            let is_ahead = waiting.kind == caller.kind && *other < ticket;
            let is_older = waiting.began < self.callers[&first].began;
            let is_overtaken = is_ahead
                || (is_older && self.is_due_since(waiting).is_some_and(|due| due <= self.now()));
            assert!(!is_overtaken, "{caller:?} overtakes {waiting:?}");
        }
    }

    fn in_progress(&self, kind: Kind) -> usize {
        self.requests.iter().filter(|sent| sent.kind == kind && self.is_open(sent)).count()
    }

    /// When a queued caller has surely waited long enough for others. An overloaded lane promises
    /// nothing.
    fn is_due_since(&self, caller: &Caller) -> Option<Instant> {
        if caller.kind == Kind::Settling {
            return caller.settled_at;
        }
        if !matches!(caller.kind, Kind::Shared(_)) {
            return Some(caller.began);
        }
        let active_at = self.active_at.get(&caller.kind).copied().unwrap_or_default();
        (self.in_progress(caller.kind) < USUAL_BUNDLES)
            .then(|| caller.began.max(active_at.plus(MAX_PACING)))
    }

    /// Whether there is a session, and the window has room for the next request.
    fn may_send(&self) -> bool {
        let unsigned = self.callers.values().filter(|caller| caller.signed.is_none());
        let wanted: usize = unsigned.map(|caller| caller.operations.len()).sum();
        let RequestNumber(acknowledged) = self.client.session.acknowledged();
        self.session_query.is_none()
            && self.used() + BUNDLE.min(wanted as u64) <= acknowledged + self.window
    }

    pub(super) fn check_that_the_queue_moves(&self) {
        let Some(free_since) = self.free_since else { return };
        let mut kinds = BTreeSet::new();
        for (_, caller) in self.queued().filter(|(_, caller)| kinds.insert(caller.kind)) {
            let due = self.is_due_since(caller).map(|due| due.max(free_since));
            assert!(due.is_none_or(|due| due >= self.now()), "{caller:?} is held back");
        }
    }

    fn check_room(&self) {
        for lane in [Lane::Control, Lane::Data] {
            let queued = self.queued().filter(|(_, caller)| caller.kind == Kind::Shared(lane));
            let count: usize = queued.map(|(_, caller)| caller.operations.len()).sum();
            let has_room = (count as u64) < MAX_WAITING_OPERATIONS;
            assert_eq!(self.client.session.has_room(lane), has_room, "{count} operations wait");
        }
    }
}

/// Acknowledgements.
impl Model {
    fn may_need_receipts(&self, request: &Sent) -> bool {
        request.kind == Kind::WithReceipts
            && self.callers.get(&request.tickets[0]).is_some_and(|caller| !caller.is_told)
    }

    /// The session may give up the receipts of a request that has lacked room.
    pub(super) fn surely_needs_receipts(&self, request: &Sent) -> bool {
        self.may_need_receipts(request) && request.lacked_room_at.is_none()
    }

    fn last_unneeded(&self, needs_receipts: fn(&Model, &Sent) -> bool) -> u64 {
        let needed = self.requests.iter().find_map(|request| {
            if needs_receipts(self, request) {
                return Some(*request.numbers.start());
            }
            self.is_open(request).then(|| self.first_unproven(request))?
        });
        needed.map_or(self.used(), |number| number - 1)
    }

    fn max_acknowledgement(&self) -> u64 {
        self.last_unneeded(Model::surely_needs_receipts)
    }

    fn check_acknowledgement(&self, RequestNumber(acknowledged): RequestNumber) {
        let allowed = self.last_unneeded(Model::may_need_receipts)..=self.max_acknowledgement();
        assert!(allowed.contains(&acknowledged), "{acknowledged} is acknowledged, not {allowed:?}");
    }
}
