//! All that callers, replicas and the clock can do.

use super::*;
use quorate_message::{ClientNames, ReceiptBody, Signed};
use quorate_state::KeyRange;
use quorate_state::stream::{Position, Topic};

type Step = fn(&mut Model, &mut Random);

const CORRECT: [u16; 3] = [0, 1, 2];
const LIAR: u16 = 3;

/// Gives the steps other weights in each run, so that some runs are outages, and others are calm.
pub(super) fn choose_mix(random: &mut Random) -> Vec<Step> {
    let weights: &[(Step, &[usize])] = &[
        (Model::write_together, &[10, 30]),
        (Model::write_alone, &[0, 5]),
        (Model::write_with_receipts, &[0, 4, 12]),
        (Model::read, &[0, 8, 20]),
        (Model::fill_the_queue, if random.below(30) == 0 { &[2] } else { &[0] }),
        (Model::abandon, &[0, 2, 6]),
        (Model::abandon_ordered_read, &[0, 2]),
        (Model::settle, &[0, 3, 8]),
        (Model::discard, &[0, 4]),
        (Model::call_something_else, &[0, 4]),
        (Model::begin_session, &[1, 15]),
        (Model::execute, &[2, 25]),
        (Model::reply, &[2, 25]),
        (Model::reply_tentatively, &[0, 5]),
        (Model::answer_all_and_idle, &[0, 2]),
        (Model::sign_receipts, &[0, 1, 10]),
        (Model::answer_read, &[2, 20]),
        (Model::mislead, &[0, 5]),
        (Model::refuse_client, &[0, 0, 1]),
        (Model::expire_session, &[0, 0, 2]),
        (Model::wait_briefly, &[15]),
        (Model::wait_long, &[0, 3, 8]),
        (Model::pause_process, &[0, 0, 1]),
    ];
    weights.iter().flat_map(|(step, weights)| vec![*step; one_of(random, weights)]).collect()
}

/// Callers.
impl Model {
    fn any_deadline(&self, random: &mut Random) -> Instant {
        let milliseconds = one_of(random, &[3, 40, 700, 1_500, 3_000, 9_000]);
        self.now().plus(Span::milliseconds(milliseconds))
    }

    /// Long operations go to the lane for data, and only two of them fit into a request.
    fn any_operations(&self, random: &mut Random) -> Vec<Blob> {
        match random.below(3) {
            0 => self.new_operations(random.between(1, 2), 27),
            _ => self.new_operations(one_of(random, &[1, 1, 1, 2, 3, BUNDLE]), 0),
        }
    }

    fn new_operations(&self, count: u64, bytes: usize) -> Vec<Blob> {
        let names = (self.tickets.len()..).take(count as usize);
        names.map(|name| format!("{name:.<bytes$}").as_str().into()).collect()
    }

    fn add(&mut self, ticket: Ticket, kind: Kind, operations: Vec<Blob>, deadline: Instant) {
        self.tickets.extend(operations.iter().map(|operation| (operation.clone(), ticket)));
        let caller = Caller {
            kind,
            operations,
            began: self.now(),
            deadline,
            is_told: false,
            settles: 0,
            settled_at: None,
            signed: None,
            answers: BTreeSet::new(),
        };
        assert!(self.callers.insert(ticket, caller).is_none(), "{ticket:?} is given twice");
    }

    fn share(&mut self, operations: Vec<Blob>, deadline: Instant) {
        let ticket = self.client.session.submit_shared(self.now(), operations.clone(), deadline);
        let kind = Kind::Shared(Lane::of(&operations));
        self.add(ticket.expect("within the limits"), kind, operations, deadline);
    }

    fn send_due(&mut self) {
        self.client.session.send_due(self.now());
        self.judge();
    }

    fn write_together(&mut self, random: &mut Random) {
        for _ in 0..random.between(1, 4) {
            self.share(self.any_operations(random), self.any_deadline(random));
        }
        self.send_due();
    }

    fn fill_the_queue(&mut self, _: &mut Random) {
        if self.reached.contains("queue is full") {
            return;
        }
        let deadline = self.now().plus(Span(1));
        let lane = Lane::of(&self.new_operations(BUNDLE, 0));
        for _ in 0..MAX_WAITING_OPERATIONS / BUNDLE {
            if self.client.session.has_room(lane) {
                self.share(self.new_operations(BUNDLE, 0), deadline);
            }
        }
        self.reach("queue is full");
        self.send_due();
        self.wait(Span(1));
    }

    fn write_alone(&mut self, random: &mut Random) {
        let operations = self.any_operations(random);
        let ticket = self.client.session.submit(self.now(), operations.clone());
        let deadline = self.client.session.deadline_from(self.now());
        self.add(ticket.expect("within the limits"), Kind::Alone, operations, deadline);
        self.judge();
    }

    fn write_with_receipts(&mut self, random: &mut Random) {
        let operations = self.any_operations(random);
        let deadline = self.any_deadline(random);
        let now = self.now();
        let ticket = self.client.session.submit_with_receipts(now, operations.clone(), deadline);
        self.add(ticket.expect("within the limits"), Kind::WithReceipts, operations, deadline);
        self.judge();
    }

    fn read(&mut self, random: &mut Random) {
        let operations = self.new_operations(1, 0);
        let operation = operations[0].clone();
        let query = one_of(random, &[Query::Latest, Query::Past, Query::Each, Query::Revision]);
        let now = self.now();
        let mut deadline = self.any_deadline(random);
        let ticket = if query == Query::Latest && random.below(2) == 0 {
            deadline = self.client.session.deadline_from(now);
            self.client.session.read(now, operation)
        } else {
            self.client.session.ask(now, query, operation, deadline)
        };
        self.add(ticket.expect("within the limits"), Kind::Read(query), operations, deadline);
        self.judge();
    }

    fn abandon(&mut self, random: &mut Random) {
        let tickets = match random.below(4) {
            0 => Vec::from_iter(self.tickets.values().copied()),
            _ => Vec::from_iter(self.callers.keys().copied()),
        };
        if let Some(ticket) = random.pick(&tickets) {
            self.give_up(*ticket);
        }
    }

    /// Independent steps rarely hit the time in which a read is signed and has no result yet.
    fn abandon_ordered_read(&mut self, random: &mut Random) {
        self.read(random);
        self.answer_read(random);
        self.begin_session(random);
        let is_ordered =
            |caller: &Caller| matches!(caller.kind, Kind::Read(_)) && caller.signed.is_some();
        if let Some((&ticket, _)) = self.callers.iter().find(|(_, caller)| is_ordered(caller)) {
            self.give_up(ticket);
        }
    }

    /// A caller with an unknown outcome gives up, as the real client does, and sends a read.
    fn settle(&mut self, random: &mut Random) {
        if let Some((&ticket, _)) = self.callers.iter().rfind(|(_, caller)| caller.is_told) {
            self.give_up(ticket);
        }
        let operations = self.new_operations(1, 0);
        let deadline = self.any_deadline(random);
        let must_wait = self.client.session.acknowledged().0 < self.unsettled;
        let kind = if must_wait { Kind::Settling } else { Kind::Shared(Lane::of(&operations)) };
        let now = self.now();
        let ticket = self.client.session.submit_settling(now, operations[0].clone(), deadline);
        let ticket = ticket.expect("within the limits");
        self.add(ticket, kind, operations, deadline);
        self.callers.get_mut(&ticket).expect("it was just added").settles = self.unsettled;
        self.send_due();
    }

    fn give_up(&mut self, ticket: Ticket) {
        let caller = self.callers.remove(&ticket);
        if let Some(Caller { is_told: true, signed: Some((index, _)), .. }) = caller {
            self.unsettled = self.unsettled.max(*self.requests[index].numbers.end());
        }
        let was_open = self.client.session.abandon(self.now(), ticket);
        assert_eq!(was_open, caller.is_some(), "abandoning {ticket:?}: {caller:?}");
        if matches!(caller, Some(Caller { kind: Kind::Read(_), signed: Some(_), .. })) {
            self.reach("ordered read is abandoned");
        }
        self.judge();
    }

    fn discard(&mut self, random: &mut Random) {
        let writers = self.callers.keys().filter(|ticket| matches!(ticket, Ticket::Submitted(_)));
        let gone = BTreeSet::from_iter(writers.copied().filter(|_| random.below(2) == 0));
        let now = self.now();
        let is_old = |caller: &Caller| now.since(caller.began) >= Span::seconds(1);
        let unwanted =
            self.queued().filter(|(ticket, caller)| gone.contains(ticket) && is_old(caller));
        let expected = BTreeSet::from_iter(unwanted.map(|(ticket, _)| *ticket));

        let discarded = self.client.session.discard_unsent(now, |ticket| gone.contains(&ticket));
        assert_eq!(BTreeSet::from_iter(discarded), expected, "the wrong callers are discarded");
        for ticket in expected {
            self.callers.remove(&ticket);
            self.reach("caller is discarded");
        }
        self.send_due();
    }

    /// None of these calls may change what the callers are told.
    fn call_something_else(&mut self, random: &mut Random) {
        let now = self.now();
        let deadline = self.any_deadline(random);
        let invalid = [(0, 0), (BUNDLE + 1, 0), (3, 27)];
        let (count, bytes) = one_of(random, &invalid);
        let invalid = self.new_operations(count, bytes);
        let session = &mut self.client.session;
        match random.below(8) {
            0 => session.set_primary_down(now, random.below(2) == 0),
            1 => session.on_clock_stopped(),
            2 => {
                for replica in session.epoch().committee().replicas() {
                    session.on_sending(now, replica);
                }
            }
            3 => session.on_tick(now),
            4 => {
                let previous = List::default();
                let topic = Topic { keys: KeyRange::all(), previous, reports_revisions: false };
                let watch = session.watch(now, topic, Position::after(1), 1_000);
                self.watches.push(watch.expect("there are few watches"));
            }
            5 => {
                if let Some(watch) = self.watches.pop() {
                    assert!(session.take_progress(now, watch).is_none());
                    session.cancel_watch(watch);
                }
            }
            _ => {
                assert!(session.submit_shared(now, invalid.clone(), deadline).is_err());
                assert!(session.submit_with_receipts(now, invalid.clone(), deadline).is_err());
                assert!(session.submit(now, invalid).is_err());
            }
        }
        self.send_due();
    }
}

/// Replicas.
impl Model {
    fn deliver(&mut self, from: u16, message: ToClient) {
        // The session rightly drops many messages, such as those about ended requests.
        let _ = self.client.deliver(from, message);
    }

    fn begin_session(&mut self, _: &mut Random) {
        let Some(nonce) = self.session_query.take() else { return };
        self.seq = self.seq.next();
        for replica in 0..4 {
            let executed = self.seq;
            let bound = Seq::GENESIS;
            let answer =
                ToClient::Session { nonce, epoch: Epoch::FIRST, executed, bound, view: View(0) };
            self.deliver(replica, answer);
        }
        self.judge();
    }

    fn reply_about(&self, number: u64, seq: Seq, outcome: ReplyOutcome) -> Reply {
        let operation = self.numbers[&number].digest;
        Reply { client: ME, number: RequestNumber(number), view: View(0), seq, operation, outcome }
    }

    fn true_reply(&self, number: u64) -> Option<Reply> {
        let Numbered { operation, executed_at, .. } = &self.numbers[&number];
        Some(self.reply_about(
            number,
            (*executed_at)?,
            ReplyOutcome::Executed(result_of(operation)),
        ))
    }

    /// Mostly an open request, but replicas also answer those that nobody waits for any more.
    fn any_request(&self, random: &mut Random) -> Option<usize> {
        match random.below(8) {
            0 => self.requests.len().checked_sub(1 + random.below(4) as usize),
            _ => random.pick(&self.open_requests()).copied(),
        }
    }

    fn execute(&mut self, random: &mut Random) {
        let Some(index) = self.any_request(random) else { return };
        let numbers = &self.requests[index].numbers;
        let beyond = one_of(random, &[0, 4]);
        let room = random.between(*numbers.start(), numbers.end() + beyond);
        self.execute_below(index, room);

        // The replies about each operation may be lost, or arrive at once.
        let share = one_of(random, &[0, 500, 500, 1_000]);
        for number in self.requests[index].numbers.clone() {
            if random.in_thousand(share) {
                CORRECT[..2].iter().for_each(|replica| self.reply_once(number, *replica));
            }
        }
    }

    /// Has no room for the results from a number on, unless all earlier results are acknowledged.
    fn execute_below(&mut self, index: usize, end: u64) {
        let request = &self.requests[index];
        let acknowledged = request.latest.acknowledged;
        if request.has_expired || request.lacked_room_at == Some(acknowledged) {
            return;
        }
        self.seq = self.seq.next();
        for number in request.latest.numbers() {
            let executed_at = &mut self.numbers.get_mut(&number).expect("it is known").executed_at;
            if executed_at.is_none() && number >= end && number > acknowledged.0 + 1 {
                self.requests[index].lacked_room_at = Some(acknowledged);
                self.requests[index].refusal = Some(NO_ROOM);
                let refusal = self.reply_about(number, self.seq, ReplyOutcome::Refused(NO_ROOM));
                self.client.deliver_replies(CORRECT, &refusal);
                return self.judge();
            }
            executed_at.get_or_insert(self.seq);
        }
    }

    fn reply(&mut self, random: &mut Random) {
        let Some(index) = self.any_request(random) else { return };
        let replica = one_of(random, &CORRECT);
        let numbers = &self.requests[index].numbers;
        match random.below(3) {
            0 => self.reply_once(random.between(*numbers.start(), *numbers.end()), replica),
            1 => self.reply_to(index, &[replica]),
            _ => self.reply_to(index, &CORRECT),
        }
    }

    fn reply_to(&mut self, index: usize, replicas: &[u16]) {
        for replica in replicas {
            for number in self.requests[index].numbers.clone() {
                self.reply_once(number, *replica);
            }
        }
    }

    fn reply_once(&mut self, number: u64, replica: u16) {
        let Some(reply) = self.true_reply(number) else { return };
        let numbered = self.numbers.get_mut(&number).expect("it is known");
        numbered.replies.insert(replica);
        numbered.is_proven |= numbered.replies.len() >= 2;
        self.deliver_result(replica, ToClient::Reply(reply), number);
    }

    fn deliver_result(&mut self, from: u16, message: ToClient, number: u64) {
        let request = self.requests.iter().rfind(|request| request.numbers.contains(&number));
        self.active_at.insert(request.expect("it was sent").kind, self.now());
        self.deliver(from, message);
        self.judge();
    }

    /// A result takes a quorum of tentative replies, and even those are not enough for a caller
    /// that wants receipts.
    fn reply_tentatively(&mut self, random: &mut Random) {
        let Some(index) = self.any_request(random) else { return };
        let request = &self.requests[index];
        let counts = request.kind != Kind::WithReceipts;
        if !counts && !self.surely_needs_receipts(request) {
            return;
        }
        for number in request.numbers.clone() {
            let Some(reply) = self.true_reply(number) else { continue };
            for replica in CORRECT {
                self.numbers.get_mut(&number).expect("it is known").is_proven |=
                    counts && replica == 2;
                self.deliver_result(
                    replica,
                    ToClient::Tentative(reply.clone(), Epoch::FIRST),
                    number,
                );
            }
        }
    }

    fn awaiting_receipts(&self) -> Vec<usize> {
        let callers = self.callers.values().filter(|caller| caller.kind == Kind::WithReceipts);
        let requests = callers.filter_map(|caller| Some(caller.signed?.0));
        requests.filter(|index| self.first_unproven(&self.requests[*index]).is_none()).collect()
    }

    fn sign_receipts(&mut self, random: &mut Random) {
        if let Some(index) = random.pick(&self.awaiting_receipts()) {
            self.sign_receipts_of(*index, &CORRECT[random.below(3) as usize..]);
        }
    }

    fn sign_receipts_of(&mut self, index: usize, replicas: &[u16]) {
        let cluster = self.client.session.epoch().cluster();
        for replica in replicas {
            for number in self.requests[index].numbers.clone() {
                let numbered = self.numbers.get_mut(&number).expect("it is known");
                if !numbered.receipts.insert(*replica) {
                    continue;
                }
                let body = ReceiptBody {
                    client: ME,
                    names: ClientNames::new(b"client-0", &Default::default()),
                    number: RequestNumber(number),
                    seq: numbered.executed_at.expect("it has a result"),
                    time: Default::default(),
                    operation: numbered.digest,
                    result: Digest::of(&result_of(&numbered.operation)),
                    by: ReplicaId(*replica),
                };
                let signed = Signed::sign(body, &cluster, &replica_key(*replica));
                self.deliver(*replica, ToClient::Receipt(Epoch::FIRST, signed.into()));
                self.judge();
            }
        }
    }

    fn answer_read(&mut self, random: &mut Random) {
        let reads = self.callers.keys().filter_map(|ticket| match ticket {
            Ticket::Read(number) => Some(*number),
            Ticket::Submitted(_) => None,
        });
        let Some(&number) = random.pick(&Vec::from_iter(reads)) else { return };
        let is_troubled = random.below(2) == 0;
        for replica in CORRECT.into_iter().skip(one_of(random, &[0, 0, 1, 2])) {
            let Some(caller) = self.callers.get_mut(&Ticket::Read(number)) else { return };
            let answer = ToClient::ReadAnswer {
                number,
                epoch: Epoch::FIRST,
                operation: Digest::of(&caller.operations[0]),
                result: result_of(&caller.operations[0]),
                changed: Seq(1),
            };
            if is_troubled {
                self.deliver(replica, ToClient::NotReady(number));
            } else if self.client.deliver(replica, answer).is_ok() {
                caller.answers.insert(replica);
            }
            self.judge();
        }
    }

    /// Sends a false reply or refusal, which is never enough to end anybody's wait. Replica 2 may
    /// be behind.
    fn mislead(&mut self, random: &mut Random) {
        let Some(index) = self.any_request(random) else { return };
        let number = *self.requests[index].numbers.start();
        let refused = |refusal| ToClient::Refused(Epoch::FIRST, RequestNumber(number), refusal);
        let lies = [ReplyOutcome::Executed("a lie".into()), ReplyOutcome::Refused(NO_ROOM)];
        let lie = self.reply_about(number, self.seq.plus(1_000), one_of(random, &lies));
        match random.below(4) {
            0 => self.deliver(LIAR, refused(SessionRefusal::Expired)),
            1 => self.deliver(one_of(random, &[2, LIAR]), refused(SessionRefusal::Unlisted)),
            _ => self.deliver(LIAR, ToClient::Reply(lie)),
        }
        self.judge();
    }

    fn refuse_client(&mut self, random: &mut Random) {
        let Some(&index) = random.pick(&self.open_requests()) else { return };
        let request = &mut self.requests[index];
        request.refusal = Some(SessionRefusal::Unlisted);
        request.is_declined = true;
        let number = RequestNumber(*request.numbers.end());
        for replica in CORRECT {
            self.deliver(
                replica,
                ToClient::Refused(Epoch::FIRST, number, SessionRefusal::Unlisted),
            );
        }
        self.judge();
    }

    fn expire_session(&mut self, _: &mut Random) {
        let Some(&index) = [self.open_requests(), self.awaiting_receipts()].concat().first() else {
            return;
        };
        self.expired_session = Some(self.requests[index].latest.session.valid_from);
        for request in &mut self.requests {
            request.refusal = Some(SessionRefusal::Expired);
            request.is_declined = true;
            request.has_expired = true;
        }
        for replica in [0, 1] {
            self.deliver(replica, expired(self.used()));
        }
        self.judge();
        self.callers.retain(|_, caller| !caller.is_told);
    }

    fn answer_all(&mut self, random: &mut Random) {
        self.begin_session(random);
        for index in self.open_requests() {
            self.execute_below(index, u64::MAX);
            self.reply_to(index, &CORRECT[..2]);
        }
    }

    /// Only receipts and reads may then be left, and the session becomes idle beside them.
    fn answer_all_and_idle(&mut self, random: &mut Random) {
        for _ in 0..4 {
            self.answer_all(random);
            self.wait(Span::milliseconds(30));
        }
        self.wait(Span::milliseconds(one_of(random, &[0, 1_100, 2_100])));
    }

    /// The correct replicas answer everything, and nobody may be left without an outcome.
    pub(super) fn heal(&mut self, random: &mut Random) {
        for watch in self.watches.drain(..) {
            self.client.session.cancel_watch(watch);
        }
        let began = self.now();
        while !self.callers.is_empty() {
            assert!(self.now().since(began) < Span::seconds(10), "{:?} never end", self.callers);
            self.answer_all(random);
            for index in self.awaiting_receipts() {
                self.sign_receipts_of(index, &CORRECT);
            }
            self.wait(Span::milliseconds(100));
        }
        assert_eq!(self.client.session.acknowledged(), RequestNumber(self.used()));
        let wrong = self.client.session.take_wrong_answers();

        // In a later epoch, the liar's successor has an ID that is four higher.
        let liar = self.client.situation.member(LIAR).0 % 4;
        assert!(wrong.keys().all(|id| id.0 % 4 == liar), "{wrong:?}");
    }
}

/// The clock.
impl Model {
    fn wait_briefly(&mut self, random: &mut Random) {
        self.wait(Span::milliseconds(one_of(random, &[1, 4, 10, 30, 100])));
    }

    fn wait_long(&mut self, random: &mut Random) {
        self.wait(Span::milliseconds(one_of(random, &[400, 1_000, 2_500])));
    }

    /// Stops at each timer of the session, and at each caller's deadline.
    fn wait(&mut self, span: Span) {
        let end = self.now().plus(span);
        while self.now() < end {
            let waiting = self.callers.values().filter(|caller| !caller.is_told);
            let stops = waiting.map(|caller| caller.deadline);
            self.client.now =
                stops.chain(self.client.session.next_deadline()).fold(end, Instant::min);
            self.check_that_the_queue_moves();
            self.judge();
        }
    }

    /// Several timers and deadlines are then due at once.
    fn pause_process(&mut self, random: &mut Random) {
        self.client.now = self.now().plus(Span::milliseconds(one_of(random, &[50, 3_000])));
        self.free_since = None;
        self.judge();
    }
}
