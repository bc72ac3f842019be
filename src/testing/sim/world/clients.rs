//! Simulates the processes of correct clients: submits operations and checks their outcomes.

use super::party::FOLLOWER;
use super::watches::Mirror;
use super::{Purpose, Task, World};
use crate::linearizability::{Action, Event};
use crate::plan::Plan;
use quorate_core::crypto::{PublicKey, Signer};
use quorate_core::model::Signatures;
use quorate_core::random::Random;
use quorate_core::types::{ClientId, ClientProcess, Instant, ProcessId, ReplicaId, Span};
use quorate_core::wire::{self, Blob};
use quorate_kv::random_operations as operations;
use quorate_kv::{
    Action as Read, HistoryQuery, KvOperation, KvOutcome, KvRefusal, KvResult, LeaseId,
    LeaseOperation, Range,
};
use quorate_message::{ClientMessage, ResponseHead, TimerReport, ToClient};
use quorate_session as client;
use quorate_session::{
    Done, Query, ReadFailure, ReadSource, Recipient, Session, Ticket, TicketOutcome,
};
use quorate_state::{KeyRange, SessionRefusal};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

/// A value of this size is stored apart from its key, in a pack.
const PACKED_VALUE_BYTES: usize = 1 << 10;

/// A session is inspected in one of this many steps.
const INSPECTION_EVERY: u64 = 4;

/// Maximum callers of a client that wait at the same time.
const MAX_PENDING: usize = 3;

/// An open request of a client.
struct Pending {
    /// Keys, with the operation on each.
    steps: Vec<(Blob, Action)>,
    submitted: Instant,
    /// Whether the request only keeps the cluster busy: see [`World::keep_busy`].
    is_extra: bool,
    purpose: Purpose,
    /// Whether the client first asks for the latest revision.
    asks_revision: bool,
}

impl Pending {
    /// A request that is not one of the client's operations.
    fn extra(submitted: Instant, purpose: Purpose) -> Pending {
        Pending { steps: Vec::new(), submitted, is_extra: true, purpose, asks_revision: false }
    }
}

/// A process of a correct client.
pub(super) struct Client {
    pub(super) id: ClientProcess,
    /// The key with which the process signs.
    key: PublicKey,
    /// Whether the process has given up, because its client was revoked.
    has_given_up: bool,
    pub(super) session: Session<Signatures>,
    pub(super) random: Random,
    /// Number of operations still to submit.
    pub(super) left: u64,
    pending: BTreeMap<Ticket, Pending>,
    pub(super) answered: u64,
    wakes_at: Instant,
    /// Keys and values that the client has written, for compare-and-set.
    wrote: BTreeSet<(Blob, Blob)>,
    /// Latest revision of the store in the client's results.
    pub(super) revision: u64,
    pub(super) mirror: Option<Mirror>,
}

impl Client {
    pub(super) fn is_served(&self) -> bool {
        let has_all_results =
            self.left == 0 && self.pending.values().all(|request| request.is_extra);
        has_all_results || self.has_given_up
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn waits_for(&self, purpose: Purpose) -> bool {
        self.pending.values().any(|request| request.purpose == purpose)
    }

    pub(super) fn describe(&self) -> String {
        format!("{} left, {:?} pending", self.left, self.pending.keys())
    }

    /// Draws an operation, with its key and its form in the client's history.
    fn draw(&mut self, index: usize, plan: &Plan) -> (KvOperation, Blob, Action) {
        let key = Blob::from(format!("key{}", self.random.below(plan.keys)).as_str());
        let unique = self.random.below(1 << 24);
        // Some values repeat: a change and a change back can look like no change.
        let mut value = match self.random.below(4) {
            0 => ["a", "b"][usize::from(self.random.in_thousand(500))].to_string(),
            _ => format!("c{index} {} {unique}", self.left),
        };
        if plan.large_values {
            value += &"+".repeat(usize::try_from(self.random.below(250)).unwrap_or(0));
        } else if unique.is_multiple_of(4) {
            value += &"+".repeat(PACKED_VALUE_BYTES);
        }
        let value = Blob::from(value.as_str());
        match self.random.below(6) {
            0 | 1 => {
                let put = KvOperation::put(&key, &value);
                (put, key, Action::Put(value))
            }
            2 => (KvOperation::delete(&key), key, Action::Delete),
            3 => {
                let known =
                    self.wrote.iter().rev().find(|(at, _)| *at == key).map(|(_, value)| value);
                let expected = known.cloned().filter(|_| self.random.in_thousand(500));
                let action = Action::CompareAndSet(expected.clone(), value.clone(), None);
                let operation = KvOperation::compare_and_set(&key, expected.as_deref(), &value);
                (operation, key, action)
            }
            _ => (KvOperation::get(&key), key, Action::Get(None)),
        }
    }
}

impl World {
    /// Returns the client whose keys a correct process uses.
    pub(super) fn client_id(&self, index: usize) -> ClientId {
        let before = if self.plan.hostile_first { self.plan.hostile.len() } else { 0 };
        let own = if index <= self.plan.siblings as usize { 0 } else { index };
        ClientId(u32::try_from(before + own).unwrap_or(0))
    }

    pub(super) fn add_client(&mut self, index: usize, mut random: Random) {
        let (id, session) = self.start_process(index, &mut random);
        let at = Instant(random.below(500_000));
        self.clients.push(Client {
            id,
            key: self.current_signer(id.client).key(),
            has_given_up: false,
            session,
            random,
            left: self.plan.operations,
            pending: BTreeMap::new(),
            answered: 0,
            wakes_at: Instant(u64::MAX),
            wrote: BTreeSet::new(),
            revision: 1,
            mirror: None,
        });
        self.schedule_at(at, Task::SubmitRequest { client: index });
    }

    /// The key that actors have last given to a correct client, or else its first one.
    fn current_signer(&self, id: ClientId) -> Box<dyn Signer> {
        let current = self.checker.client_record(id).and_then(|record| record.keys.first());
        let first = || self.plan.signatures.signer(usize::from(self.plan.replicas) + id.0 as usize);
        current.and_then(|keys| self.actors.keyring.get(&keys.signing)).unwrap_or_else(first)
    }

    /// Restarts the processes whose keys were replaced, and ends those of revoked clients. As with
    /// a real operator, that takes a while, in which they go on with their old keys.
    pub(super) fn follow_changed_clients(&mut self) {
        for index in 0..self.clients.len() {
            let client = &mut self.clients[index];
            let record = self.checker.client_record(client.id.client).expect("a first client");
            if record.is_current_key(&client.key) || !client.random.in_thousand(20) {
                continue;
            }
            if record.is_revoked {
                self.coverage.count_once("run a correct client that was revoked");
                client.has_given_up = true;
                client.mirror = None;
            } else {
                self.coverage.count_once("run a correct client with new keys");
                self.restart_client(ClientId(index as u32));
            }
        }
    }

    fn start_process(
        &self,
        index: usize,
        random: &mut Random,
    ) -> (ClientProcess, Session<Signatures>) {
        let id = self.client_id(index);
        let setup = client::Setup {
            client: id,
            signer: self.current_signer(id),
            genesis: Arc::clone(&self.genesis),
            scheme: self.plan.signatures,
        };
        let interval = self.plan.retry_interval;
        let shorter = Span(random.between(interval.0 / 10, interval.0));
        let settings = client::ClientSettings {
            retry_interval: if self.plan.has_hostile_party { interval } else { shorter },
            max_retry_interval: interval.times(4),
            timeout: self.plan.timeout,
            ..client::ClientSettings::default()
        };
        let process = ProcessId(u128::from(random.any()));
        let mut session = Session::new(setup, settings, process);
        if random.in_thousand(500) {
            session.stay_ready();
        }
        (ClientProcess { client: id, process }, session)
    }

    pub(super) fn tick_client(&mut self, index: usize) {
        let now = self.now;
        self.clients[index].session.on_tick(now);
        self.process_client_output(index);
    }

    /// Delivers a message to its process. Replies also reach the other processes of the client,
    /// which must not accept them (CL-2).
    pub(super) fn deliver_to_client(
        &mut self,
        from: ReplicaId,
        to: ClientProcess,
        message: ToClient,
    ) {
        let frame = wire::encode(&message);
        let head = ResponseHead::of(&frame).expect("each message has a beginning");
        self.checker.check_response_frame(from, &frame);
        if to.process == FOLLOWER {
            return self.deliver_to_party(from, message);
        }
        for index in 0..self.clients.len() {
            let Client { id, ref mut session, .. } = self.clients[index];
            let is_reply = matches!(message, ToClient::Reply(_) | ToClient::Tentative(..));
            if id != to && (id.client != to.client || !is_reply) {
                continue;
            }
            let known = session.epoch().number();
            self.checker.record_delivery(id, from, &message);
            // Like a real client, the process drops what it does not expect. Rejected messages have
            // no effect, either.
            if !session.expects(from, head) {
                continue;
            }
            match session.on_message(self.now, from, message.clone()) {
                Ok(()) => self.checker.check_accepted(id.client, known, &message),
                Err(reject) => self.checker.check_rejected(from, &message, reject),
            }
            self.process_client_output(index);
        }
    }

    pub(super) fn note_sending_to_client(&mut self, from: ReplicaId, to: ClientProcess) {
        let clients = self.clients.iter_mut().filter(|client| client.id == to);
        for client in clients {
            client.session.on_sending(self.now, from);
        }
    }

    /// Submits a further request, unless too many are open.
    pub(super) fn submit_request(&mut self, index: usize) {
        let is_done = self.clients[index].left == 0;
        let goes_on = (self.plan.is_busy && self.healed.is_none()) || self.has_unserved_client();
        if (is_done && !goes_on) || self.clients[index].has_given_up {
            return;
        }
        if self.clients[index].pending.len() < MAX_PENDING && !self.is_load_ahead_of_term() {
            if self.clients[index].random.in_thousand(100) {
                self.watch(index);
            } else {
                self.submit_random(index);
                // Some callers come at the same moment, so that they can share a request.
                let client = &self.clients[index];
                if client.left % 6 == 5 && client.pending.len() < MAX_PENDING {
                    self.submit_random(index);
                }
                self.clients[index].session.send_due(self.now);
            }
        }
        let pause = Span(self.clients[index].random.between(1_000, self.plan.max_pause.0));
        self.schedule_after(pause, Task::SubmitRequest { client: index });
        self.process_client_output(index);
    }

    /// Lets served clients submit more as long as another client waits. A busy cluster must serve
    /// all clients.
    pub(super) fn keep_busy(&mut self) {
        for client in 0..self.clients.len() {
            if self.clients[client].left == 0 {
                self.schedule_after(Span(1), Task::SubmitRequest { client });
            }
        }
    }

    fn has_unserved_client(&self) -> bool {
        self.healed.is_some() && self.clients.iter().any(|client| !client.is_served())
    }

    fn submit_random(&mut self, index: usize) {
        let plan = &self.plan;
        let now = self.now;
        let deadline = now.plus(plan.timeout);
        let max = plan.parameters.bundle_operations.min(3);
        let client = &mut self.clients[index];
        let (operation, key, action) = client.draw(index, plan);
        let mut range = operations::draw_range(&mut client.random, "t/", client.revision);
        if client.random.in_thousand(100) {
            range.keys = KeyRange::single(b"");
        }
        self.checker.check_mirror_rules(&range);
        let bytes = Blob::from(operation.to_bytes());
        let mut operations = vec![bytes.clone()];
        let mut steps = vec![(key, action)];
        let reads = operation.is_read();
        let prefers_mirror = reads && client.mirror.is_some() && client.random.in_thousand(400);
        let submitted = match if prefers_mirror { 2 } else { client.random.below(12) } {
            10 | 11 if reads => {
                steps.clear();
                let limit = if client.random.in_thousand(500) { 0 } else { 2 };
                let range = KvOperation::list_prefix(b"key", limit);
                let bytes = Blob::from(range.to_bytes());
                operations = vec![bytes.clone()];
                client.session.read(now, bytes)
            }
            2 | 3 if reads => {
                operations = vec![Blob::from(KvOperation::Revision.to_bytes())];
                client.session.ask(
                    now,
                    Query::Revision,
                    operations[0].clone(),
                    client.session.deadline_from(now),
                )
            }
            0 | 1 | 4..=7 if reads => client.session.read(now, bytes),
            4 => {
                let query = HistoryQuery::of(steps.remove(0).0);
                operations = vec![
                    KvOperation::History(query).to_bytes().into(),
                    operations::draw_history(&mut client.random, "t/", client.revision),
                ];
                operations.truncate(max as usize);
                client.session.submit_with_receipts(
                    now,
                    operations.clone(),
                    client.session.deadline_from(now),
                )
            }
            5..=7 => {
                steps.clear();
                let has_room = plan.parameters.bundle_operations >= 6;
                let drawn = if client.left == 3 && has_room {
                    operations::move_between_leases("t/")
                } else if client.left == 4 && has_room && !plan.large_values {
                    // With large values, the limit of a result is too low for a watch of these
                    // changes.
                    operations::churn("t/")
                } else {
                    let count = client.random.between(1, plan.parameters.bundle_operations.min(8));
                    let draw = |_| operations::draw(&mut client.random, "t/", client.revision);
                    (0..count).map(draw).collect()
                };
                operations =
                    drawn.iter().map(|operation| Blob::from(operation.to_bytes())).collect();
                client.session.submit_shared(now, operations.clone(), deadline)
            }
            8.. => {
                let mut bundle = vec![bytes];
                for _ in 1..client.random.between(1, max) {
                    let (operation, key, action) = client.draw(index, plan);
                    bundle.push(Blob::from(operation.to_bytes()));
                    steps.push((key, action));
                }
                operations.clone_from(&bundle);
                if client.random.in_thousand(300) {
                    client.session.submit_with_receipts(
                        now,
                        bundle,
                        client.session.deadline_from(now),
                    )
                } else {
                    client.session.submit_shared(now, bundle, deadline)
                }
            }
            _ => client.session.submit_shared(now, vec![bytes], deadline),
        };
        let Ok(ticket) = submitted else { return };
        let is_extra = client.left == 0;
        client.left = client.left.saturating_sub(1);
        let values = steps.iter().filter_map(|(key, action)| match action {
            Action::Put(value) | Action::CompareAndSet(_, value, _) => {
                Some((key.clone(), value.clone()))
            }
            Action::Delete | Action::Get(_) => None,
        });
        client.wrote.extend(values);
        let purpose = Purpose::Check;
        let asks_revision = operations[0][..] == KvOperation::Revision.to_bytes()
            && matches!(ticket, Ticket::Read(_));
        let pending = Pending { steps, submitted: now, is_extra, purpose, asks_revision };
        client.pending.insert(ticket, pending);
        let id = self.clients[index].id;
        self.checker.record_submission(id, ticket, operations);
    }

    /// Renews each lease once when a replica reports its end. The renewal races with the reports.
    pub(super) fn renew_late(&mut self, report: &TimerReport) {
        for (lease, _) in &report.ended {
            if self.renewed.insert(*lease) {
                let renewal = KvOperation::Lease(LeaseOperation::KeepAlive(LeaseId(*lease)));
                self.submit_extra(0, Purpose::Check, vec![renewal.to_bytes().into()]);
            }
        }
    }

    pub(super) fn put_large_value(&mut self, bytes: usize) {
        // A request may be larger than one value.
        let values = vec![b'+'; bytes];
        let puts = values.chunks(1 << 20).enumerate().map(|(index, value)| {
            KvOperation::put(format!("large{}/{index}", self.order).as_bytes(), value)
        });
        let operations = puts.map(|put| put.to_bytes().into()).collect();
        if self.submit_extra(0, Purpose::Check, operations) {
            // The run does not end before the put has its result.
            let mut pending = self.clients[0].pending.iter_mut();
            let put = pending.rfind(|(ticket, _)| matches!(ticket, Ticket::Submitted(_)));
            if let Some((_, put)) = put {
                put.is_extra = false;
            }
        }
    }

    /// Submits operations beside the client's own. Returns whether the client can do that now.
    pub(super) fn submit_extra(
        &mut self,
        index: usize,
        purpose: Purpose,
        operations: Vec<Blob>,
    ) -> bool {
        let session = &mut self.clients[index].session;
        let Ok(ticket) = session.submit(self.now, operations.clone()) else { return false };
        self.await_extra(index, ticket, purpose, operations);
        self.process_client_output(index);
        true
    }

    /// Records a request beside the client's own, which its session has just accepted.
    pub(super) fn await_extra(
        &mut self,
        index: usize,
        ticket: Ticket,
        purpose: Purpose,
        operations: Vec<Blob>,
    ) {
        self.clients[index].pending.insert(ticket, Pending::extra(self.now, purpose));
        self.checker.record_submission(self.clients[index].id, ticket, operations);
    }

    /// Tells the checker the numbers of the operations that have left a client's queue.
    fn record_numbers(&mut self, index: usize) {
        let Client { id, session, pending, .. } = &self.clients[index];
        for &ticket in pending.keys().filter(|ticket| matches!(ticket, Ticket::Submitted(_))) {
            let Some((request, first)) = session.numbers_of(ticket) else { continue };
            if first > *request.start() {
                self.coverage.count_once("run a request of several callers");
            }
            self.checker.record_numbers(*id, ticket, request, first);
        }
    }

    pub(super) fn process_client_output(&mut self, index: usize) {
        let id = self.clients[index].id;
        self.checker.record_client_step(id, self.now, self.clients[index].session.epoch());
        if self.steps.is_multiple_of(INSPECTION_EVERY) {
            self.checker.inspect_component(id, &self.clients[index].session);
        }
        self.follow_watch(index);
        self.record_numbers(index);
        for (ticket, outcome) in self.clients[index].session.take_outcomes() {
            self.check_outcome(index, ticket, outcome);
        }
        for replica in self.clients[index].session.take_wrong_answers().into_keys() {
            self.coverage.count("wrong answer noticed");
            self.checker.check_accusation(id, replica);
        }
        self.record_numbers(index);
        for (to, message) in self.clients[index].session.take_outgoing() {
            self.checker.record_client_message(id, &message);
            let primary = self.clients[index].session.primary();
            let is_request = matches!(message, ClientMessage::Request(_));
            if is_request && matches!(to, Recipient::One(replica) if replica != primary) {
                self.coverage.count("silent replicas asked");
            }
            let message = Rc::new(message);
            match to {
                Recipient::One(replica) => self.send_to_replica(id, replica, &message),
                Recipient::All => {
                    let members = self.clients[index].session.epoch().committee().replicas();
                    for to in members {
                        self.send_to_replica(id, to, &message);
                    }
                }
            }
        }
        let now = self.now;
        let client = &mut self.clients[index];
        if let Some(due) = client.session.next_deadline() {
            let due = due.max(Instant(now.0 + 1));
            if due < client.wakes_at || client.wakes_at <= now {
                client.wakes_at = due;
                self.schedule_at(due, Task::TickClient { client: index });
            }
        }
    }

    fn check_outcome(&mut self, index: usize, ticket: Ticket, outcome: TicketOutcome) {
        let Some(pending) = self.clients[index].pending.remove(&ticket) else { return };
        self.clients[index].answered += 1;
        self.check_wait_of_client(pending.submitted);
        let id = self.clients[index].id;
        self.checker.check_outcome(id, ticket, &outcome);
        if let Purpose::Checkup(service) = pending.purpose {
            self.clients[index].session.abandon(self.now, ticket);
            return self.note_checkup_outcome(service, &outcome);
        }
        let results: Vec<Blob> = match outcome {
            TicketOutcome::Done(done) => self.collect_results(index, done),
            TicketOutcome::Receipted { done, receipts } => {
                let event = if receipts.is_ok() { "receipts" } else { "no receipts" };
                self.coverage.count(event);
                self.collect_results(index, done)
            }
            TicketOutcome::Each(answers) => {
                let Some(latest) = answers.latest_revision() else {
                    return self.coverage.count("latest revision unknown");
                };
                let key = pending.steps.first().map(|(key, _)| key);
                if key.is_some_and(|key| self.read_mirror(index, key, pending.submitted, &answers))
                {
                    return;
                }
                return self.read_at(index, latest, pending);
            }
            TicketOutcome::ReadFailure(ReadFailure::TimedOut) if pending.asks_revision => {
                return self.coverage.count("latest revision unknown");
            }
            TicketOutcome::Read(answer) if is_compacted(&answer.result) => {
                return self.coverage.count("read of a deleted revision");
            }
            TicketOutcome::Read(answer) => {
                let how = match &answer.how {
                    ReadSource::Quorum { .. } => "read by quorum",
                    ReadSource::Ordered { .. } => "read ordered",
                };
                self.coverage.count(how);
                vec![answer.result]
            }
            TicketOutcome::ReadFailure(ReadFailure::TimedOut) if pending.steps.is_empty() => {
                return self.coverage.count("list timed out");
            }
            TicketOutcome::Unknown { declined: Some(SessionRefusal::Expired) }
            | TicketOutcome::ReadFailure(ReadFailure::Declined(SessionRefusal::Expired)) => {
                self.coverage.count("session expired under a request");
                return self.record_unanswered(pending);
            }
            // The checker has compared each refusal of a correct replica with the client's keys.
            TicketOutcome::Unknown { declined: Some(SessionRefusal::Unlisted) }
            | TicketOutcome::ReadFailure(ReadFailure::Declined(SessionRefusal::Unlisted)) => {
                return self.time_out(index, ticket, pending);
            }
            TicketOutcome::Unknown { .. }
            | TicketOutcome::NotSent
            | TicketOutcome::ReadFailure(ReadFailure::TimedOut | ReadFailure::Declined(_))
                if self.now >= pending.submitted.plus(self.plan.timeout) =>
            {
                return self.time_out(index, ticket, pending);
            }
            other @ (TicketOutcome::Unknown { .. }
            | TicketOutcome::NotSent
            | TicketOutcome::ReadFailure(_)) => {
                let problem = format!("c{index} {ticket:?} ended with {other:?}");
                return self.checker.fail_client(problem);
            }
        };
        match pending.purpose {
            Purpose::Check | Purpose::Checkup(_) => {
                self.record_results(index, ticket, pending, results)
            }
            Purpose::Command(change) => self.finish_command(change, &results[0]),
            Purpose::Renewal => self.finish_renewal(pending.submitted, &results[0]),
            Purpose::Lock(step) => self.finish_lock_step(index, step, pending.submitted, &results),
        }
    }

    /// Adds the results of a request to the histories of its keys.
    fn record_results(
        &mut self,
        index: usize,
        ticket: Ticket,
        pending: Pending,
        results: Vec<Blob>,
    ) {
        if pending.steps.is_empty() {
            return self.coverage.count("transaction or read of a range");
        }
        if results.len() != pending.steps.len() {
            let problem = format!("c{index} {ticket:?} has {} results", results.len());
            return self.checker.fail_client(problem);
        }
        if results.len() > 1 {
            self.coverage.count("bundle of several operations");
        }
        for ((key, action), result) in pending.steps.into_iter().zip(results) {
            // An operation that is never executed does not belong to the history.
            let result = KvResult::from_bytes(&result).ok();
            // Actors may take the client's rights or protect its keys. The model has judged that.
            if let Some(KvResult::Refused(KvRefusal::Denied(_) | KvRefusal::Policy(_))) = result
                && self.plan.authority.is_some()
            {
                continue;
            }
            let action = match completed(action, result) {
                Ok(action) => action,
                Err(problem) => return self.checker.fail_client(format!("c{index} {problem}")),
            };
            self.log(|| format!("c{index} completed {action:?} of {key:?}"));
            let event = Event { action, asked: pending.submitted, answered: Some(self.now) };
            self.checker.histories.entry(key).or_default().push(event);
        }
    }

    /// Continues a read at the latest revision when it began.
    fn read_at(&mut self, index: usize, revision: u64, pending: Pending) {
        let Some((key, _)) = pending.steps.first() else { return };
        let range = Range { revision, ..Range::of(KeyRange::single(key)) };
        let operation = Blob::from(KvOperation::Do(Read::Range(range)).to_bytes());
        let client = &mut self.clients[index];
        let now = self.now;
        let Ok(ticket) = client.session.ask(
            now,
            Query::Past,
            operation.clone(),
            client.session.deadline_from(now),
        ) else {
            return;
        };
        client.pending.insert(ticket, Pending { asks_revision: false, ..pending });
        self.coverage.count("read at a revision");
        self.checker.record_submission(self.clients[index].id, ticket, vec![operation]);
    }

    fn collect_results(&mut self, index: usize, done: Vec<Done>) -> Vec<Blob> {
        let client = &mut self.clients[index];
        for result in &done {
            if let Ok(KvResult::Done { revision, .. }) = KvResult::from_bytes(&result.result) {
                client.revision = client.revision.max(revision);
            }
        }
        done.into_iter().map(|done| done.result).collect()
    }

    /// Gives up a request after its timeout, and submits another one instead.
    fn time_out(&mut self, index: usize, ticket: Ticket, pending: Pending) {
        self.coverage.count("ticket timed out");
        let now = self.now;
        let client = &mut self.clients[index];
        client.session.abandon(now, ticket);
        if !pending.is_extra {
            client.left += 1;
        }
        self.record_unanswered(pending);
        if !self.clients[index].is_served() {
            self.schedule_after(Span(1), Task::SubmitRequest { client: index });
        }
    }

    /// Gives up an open request. It may be executed at any time, or never.
    fn forget_pending(&mut self, index: usize, ticket: Ticket) {
        if let Some(pending) = self.clients[index].pending.remove(&ticket) {
            self.record_unanswered(pending);
        }
    }

    fn record_unanswered(&mut self, pending: Pending) {
        if let Purpose::Command(change) = pending.purpose {
            self.retry_change(change);
        }
        for (key, action) in pending.steps {
            if action != Action::Get(None) {
                let event = Event { action, asked: pending.submitted, answered: None };
                self.checker.histories.entry(key).or_default().push(event);
            }
        }
    }

    pub(super) fn forget_all_pending(&mut self, index: usize) {
        let tickets: Vec<Ticket> = self.clients[index].pending.keys().copied().collect();
        for ticket in tickets {
            self.forget_pending(index, ticket);
        }
    }

    /// Kills a process, and starts another one with the same keys.
    pub(super) fn restart_client(&mut self, nth: ClientId) {
        let index = usize::try_from(nth.0).unwrap_or(usize::MAX);
        let Some(mut random) = self.clients.get_mut(index).map(|client| client.random.fork())
        else {
            return;
        };
        self.forget_all_pending(index);
        let (id, session) = self.start_process(index, &mut random);
        self.clients[index].id = id;
        self.clients[index].session = session;
        self.clients[index].key = self.current_signer(id.client).key();
        self.clients[index].mirror = None;
        self.process_client_output(index);
    }

    /// Gives up all open requests of a client.
    pub(super) fn abandon_requests(&mut self, id: ClientId) {
        let index = usize::try_from(id.0).unwrap_or(usize::MAX);
        let now = self.now;
        let Some(client) = self.clients.get_mut(index) else { return };
        let tickets: Vec<Ticket> = client.pending.keys().copied().collect();
        for ticket in tickets {
            // Giving up one request may have made room for the next.
            self.record_numbers(index);
            if self.clients[index].session.abandon(now, ticket) {
                self.coverage.count("ticket abandoned");
                self.forget_pending(index, ticket);
            }
        }
        self.process_client_output(index);
    }
}

/// Whether a read came too late, because another client has deleted the history.
fn is_compacted(result: &[u8]) -> bool {
    KvResult::from_bytes(result) == Ok(KvResult::Refused(KvRefusal::Compacted))
}

fn completed(action: Action, result: Option<KvResult>) -> Result<Action, String> {
    let Some(KvResult::Done { outcome, .. }) = result else {
        return Err(format!("{action:?} has the impossible result {result:?}"));
    };
    match (action, outcome) {
        (Action::Get(_), KvOutcome::Range { items, .. }) => {
            Ok(Action::Get(Some(items.first().map(|item| item.value.clone()))))
        }
        (Action::CompareAndSet(expected, value, _), KvOutcome::Txn(blocks)) => {
            let has_matched = blocks.first().map(|block| block.has_matched);
            Ok(Action::CompareAndSet(expected, value, has_matched))
        }
        (put @ Action::Put(_), KvOutcome::Put { .. }) => Ok(put),
        (Action::Delete, KvOutcome::Deleted { .. }) => Ok(Action::Delete),
        (action, outcome) => Err(format!("{action:?} has the impossible outcome {outcome:?}")),
    }
}
