//! Checks that answers to clients match the agreed history.

use super::ledger::VoteContent;
use super::replay::StateSummary;
use super::{Checker, Invariant};
use crate::linearizability as clients;
use crate::linearizability::Judgement;
use quorate_core::types::{ClientId, ClientProcess, Digest, Epoch, ReplicaId, RequestNumber};
use quorate_core::wire::Blob;
use quorate_kv::invariants::Bookkeeping;
use quorate_kv::{Action, KeyValue, KvOperation, KvResult, Range, StoreSummary, WatchQuery};
use quorate_message::{ReceiptBody, ReplyOutcome, Signed, ToClient, VerifiedClientMessage};
use quorate_receipt::Receipt as Receipted;
use quorate_replica::{Notice, Participation, Replica};
use quorate_session::{
    Done, ReadFailure, ReadResponse, ReadSource, ReplicaResponses, Ticket, TicketOutcome,
};
use quorate_state::{KeyRange, RawService, RawSnapshot, SessionRefusal};
use std::collections::BTreeSet;

/// Maximum waiting reads that a replica answers in one step.
pub(super) const MAX_ANSWERED: usize = 64;

/// A quorum read of a process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Query(pub(super) ClientProcess, pub(super) RequestNumber);

impl Query {
    fn asked(client: ClientProcess, message: &VerifiedClientMessage) -> Option<Query> {
        let VerifiedClientMessage::Read(number, _) = message else { return None };
        Some(Query(client, *number))
    }

    pub(super) fn answered(client: ClientProcess, message: &ToClient) -> Option<Query> {
        let ToClient::ReadAnswer { number, .. } = message else { return None };
        Some(Query(client, *number))
    }
}

/// What a client submitted under a ticket.
#[derive(Clone, Default)]
pub(super) struct Submission {
    pub(super) operations: Vec<Blob>,
    /// The highest number that any client had learned from a result.
    pub(super) known: u64,
}

fn list_all() -> KvOperation {
    KvOperation::list_prefix(b"", 0)
}

/// Whether a read asks for the latest data.
fn is_about_latest(operation: &[u8]) -> bool {
    match KvOperation::from_bytes(operation) {
        Ok(KvOperation::Do(Action::Range(range))) => range.revision == 0,
        _ => true,
    }
}

impl Checker {
    /// Compares a replica's agreed time, hash chain and sessions with the model.
    pub(super) fn check_summary(&mut self, id: ReplicaId, seq: u64, summary: &StateSummary) {
        let Some(expected) = self.replay.summary(seq).cloned() else { return };
        if summary.time != expected.time {
            let problem = format!(
                "{id:?} has agreed time {:?} at s{seq}, expected {:?}",
                summary.time, expected
            );
            self.fail(Invariant::Time, problem);
        }
        if summary.chain != expected.chain || summary.sessions != expected.sessions {
            // A thousand equal sessions would hide the difference.
            let problem = format!(
                "{id:?} has {:?} at s{seq}, expected {:?}",
                summary.without_sessions_of(&expected),
                expected.without_sessions_of(summary)
            );
            self.fail(Invariant::Validity, problem);
        }
        let latest = self.inspections.latest_clock.0.saturating_add(self.cluster.tolerance);
        if summary.time.0 > latest {
            let problem = format!(
                "agreed time {:?} at s{seq} is ahead of all clocks; the limit is {latest}",
                summary.time
            );
            self.fail(Invariant::Time, problem);
        }
        let before = seq.checked_sub(1).and_then(|before| self.replay.summary(before));
        if before.is_some_and(|before| before.time > summary.time)
            && !self.replay.corrections.contains(&seq)
        {
            self.fail(Invariant::Time, format!("the agreed time went back at s{seq}"));
        }
    }

    /// Compares a replica's plan for the next epoch with the model. Most of it has an effect only
    /// much later.
    pub(super) fn check_plan(&mut self, id: ReplicaId, replica: &Replica) {
        if replica.executed().0 != self.replay.executed() {
            return;
        }
        let plan = &replica.agreed().next_epoch;
        for (member, expected) in self.replay.members.planned() {
            let found =
                (plan.key_of(member), plan.has_announced(member), plan.earliest_recovery(member));
            if found != expected {
                let problem =
                    format!("{id:?} plans {found:?} for {member:?}, expected {expected:?}");
                self.fail(Invariant::Validity, problem);
            }
        }
    }

    /// Checks that a replica tells its operator of each change and correction in the batches that
    /// it executes.
    pub(super) fn check_reported_changes(&mut self, id: ReplicaId, notices: &[Notice]) {
        for notice in notices {
            let Notice::Executed(seq, _) = notice else { continue };
            let is_reported = |number| {
                notices.iter().any(|notice| {
                    matches!(notice, Notice::Changed(record) if (record.applied.seq, record.applied.number) == (*seq, number))
                })
            };
            let tells_time = notices.iter().any(|notice| matches!(notice, Notice::TimeSetBack(_)));
            // A correction changes nothing if the primary's own clock is one of the wrong ones.
            let time_at = |seq| self.replay.summary(seq).map(|summary| summary.time);
            let is_set_back =
                self.replay.corrections.contains(&seq.0) && time_at(seq.0) < time_at(seq.0 - 1);
            let omits_time = is_set_back && !tells_time;
            if omits_time || !self.replay.changes_in(seq.0).all(is_reported) {
                self.fail(
                    Invariant::Validity,
                    format!("{id:?} does not report all that {seq:?} has changed"),
                );
            }
        }
    }

    /// Compares a replica's whole data with the model.
    pub(super) fn check_content(&mut self, id: ReplicaId, replica: &Replica) {
        let seq = replica.executed().0;
        if self.replay.summary(seq).is_none() {
            return;
        }
        let operation = list_all().to_bytes();
        // The model has no pages.
        if self.replay.query(&operation, seq).len() > quorate_kv::MAX_PAGE_BYTES {
            return;
        }
        // We read the data directly, without regard to the rights of any client.
        let data = RawSnapshot::new(replica.state().tree());
        self.inspect_component(id, &Bookkeeping(&data));
        let content = KeyValue.query(ClientId(0), &operation, &data);
        self.compare_content(id, seq, &content);
        let summary = StoreSummary::of(&data);
        let expected = self.replay.retained(seq);
        if (summary.first, summary.history_bytes) != expected {
            let problem = format!("{id:?} has {summary:?} at s{seq}, expected {expected:?}");
            self.fail(Invariant::Validity, problem);
        }
        let first = expected.0.max(1);
        let range = Range { revision: first, ..Range::of(KeyRange::all()) };
        let changes = WatchQuery { keys: KeyRange::all(), after: first - 1, until: first, skip: 0 };
        for operation in [KvOperation::Do(Action::Range(range)), KvOperation::Watch(changes)] {
            let bytes = operation.to_bytes();
            if *KeyValue.query(ClientId(0), &bytes, &data) != *self.replay.query(&bytes, seq) {
                let problem = format!("{id:?} at s{seq} has a wrong answer to {operation:?}");
                self.fail(Invariant::Validity, problem);
            }
        }
    }

    pub(super) fn compare_content(&mut self, id: ReplicaId, seq: u64, content: &[u8]) {
        let expected = self.replay.query(&list_all().to_bytes(), seq);
        if *content != *expected {
            let problem = format!("data of {id:?} at s{seq} differs from the agreed history");
            self.fail(Invariant::Validity, problem);
        }
    }

    /// Checks a message that a replica sends to a client.
    pub(super) fn check_answer(
        &mut self,
        id: ReplicaId,
        executed: u64,
        to: ClientProcess,
        message: &ToClient,
    ) {
        let client = to.client;
        let is_correct = match message {
            ToClient::Reply(reply) => {
                let number = reply.number.0;
                let seq = reply.seq.0;
                match &reply.outcome {
                    ReplyOutcome::Executed(result) => {
                        let answer = self.replay.answer(client, reply.operation, number);
                        answer.map_or(self.replay.executed() < seq, |answer| {
                            answer.seq == seq && answer.allows(result)
                        })
                    }
                    ReplyOutcome::Refused(_) => {
                        self.replay.executed() < seq || self.replay.was_refused(client, number, seq)
                    }
                }
            }
            ToClient::ReadAnswer { operation, result, changed, .. } => {
                let operation = self.traffic.queries.get(operation);
                operation.filter(|_| self.replay.executed() >= executed).is_none_or(|operation| {
                    self.replay.accepts_read(client, operation, executed, result, changed.0)
                })
            }
            ToClient::Session { executed: reported, bound, .. } => {
                let summary = self.replay.summary(executed);
                let sessions = summary.and_then(|summary| summary.sessions.get(client.0 as usize));
                reported.0 == executed
                    && sessions.is_none_or(|(floor, _)| bound.0 == floor.0.midpoint(executed))
            }
            ToClient::Refused(_, number, SessionRefusal::Expired) => {
                self.may_report_expiry(to, *number, executed)
            }
            ToClient::Refused(_, _, SessionRefusal::Unlisted) => {
                let key = self.traffic.processes.get(&to).and_then(|process| process.key);
                key.is_none_or(|key| !self.replay.has_key(client, key, executed))
            }
            ToClient::NotReady(_)
            | ToClient::Tentative(..)
            | ToClient::Page(_)
            | ToClient::Refused(..)
            | ToClient::EpochProofs(_)
            | ToClient::Ledger(..)
            | ToClient::Marker(..)
            | ToClient::Confirmed(..) => true,
            ToClient::Receipt(_, receipt) => {
                let ReceiptBody { client: whose, names, number, seq, time, operation, result, by } =
                    receipt.body;
                self.traffic.receipts.insert((by, whose, number.0, seq.0, operation, result));
                let answer = self.replay.answer(whose, operation, number.0);
                by == id
                    && whose == client
                    && self.replay.client(whose).is_none_or(|record| {
                        names.client().is_some_and(|name| name.to_blob() == record.name)
                            && names.party().as_ref() == record.owner.party()
                    })
                    && answer.is_some_and(|answer| {
                        (answer.seq, answer.time) == (seq.0, time)
                            && Digest::of(&answer.result) == result
                    })
            }
        };
        if !is_correct {
            let problem =
                format!("{id:?} at s{executed} sent {client:?} a wrong answer: {message:?}");
            self.fail(Invariant::Clients, problem);
        }
    }

    /// Checks that a replica refuses a request for its key only if it may answer reads (CL-12).
    pub(super) fn check_refusal(&mut self, id: ReplicaId, replica: &Replica, message: &ToClient) {
        if let ToClient::Refused(_, _, SessionRefusal::Unlisted) = message {
            let may_vote = *replica.participation() == Participation::Voting;
            self.check_may_answer_reads(id, replica.executed().0, may_vote);
        }
    }

    /// Checks that only reads of later revisions wait on a replica that has executed all proposals.
    pub(super) fn check_waiting_reads(&mut self, id: ReplicaId, replica: &Replica, held: usize) {
        let is_current = replica.executed().0 >= self.highest_voted;
        if is_current && held > replica.waiting_queries() {
            let problem = format!("{id:?} has executed all proposals, but lets reads wait");
            self.fail(Invariant::Progress, problem);
        }
    }

    /// Checks that a replica may answer reads.
    ///
    /// It must be allowed to vote. It must have executed as far as ever before, because it may have
    /// answered reads there.
    pub(super) fn check_may_answer_reads(&mut self, id: ReplicaId, executed: u64, may_vote: bool) {
        let ever = self.decisions.highest_executed.get(&id).copied().unwrap_or_default();
        let is_behind = executed < ever && !self.roster.may_lack_data(id);
        if !may_vote || is_behind {
            let problem = format!(
                "{id:?} at s{executed} answered a read; may vote: {may_vote}, once at s{ever}"
            );
            self.fail(Invariant::Clients, problem);
        }
    }

    /// Checks that a replica answers no reads after the last number of its epoch (RD-2).
    pub(super) fn check_epoch_of_answer(&mut self, id: ReplicaId, epoch: Epoch, executed: u64) {
        if self.replay.end_of(epoch).is_some_and(|end| executed >= end) {
            let problem = format!("{id:?} answered a read at s{executed}, the end of {epoch:?}");
            self.fail(Invariant::Clients, problem);
        }
    }

    /// Records which number a replica must execute before it answers a read (RD-3).
    ///
    /// That is the highest decided number for which it had sent a commit when the query came.
    pub fn record_client_query(
        &mut self,
        id: ReplicaId,
        client: ClientProcess,
        message: &VerifiedClientMessage,
    ) {
        if let VerifiedClientMessage::Credit(grant) = message {
            self.traffic.topics.insert((client, grant.stream.watch), grant.topic.clone());
        }
        let Some(query) = Query::asked(client, message) else { return };
        if !self.roster.honest.contains(&id) || self.roster.may_lack_data(id) {
            return;
        }
        let required = self.required_for_reads(id);
        self.traffic.read_positions.entry((id, query)).or_default().push(required);
    }

    /// Checks what a replica would do with a read now. A real one rarely arrives at the critical
    /// moment.
    pub(super) fn check_read_barrier(&mut self, id: ReplicaId, replica: &Replica) {
        let Some(barrier) = replica.read_barrier() else { return };
        let executed = self.decisions.executed.get(&id).copied().unwrap_or_default();
        let barrier = barrier.max(executed).0;
        let required = self.required_for_reads(id);
        if barrier < required && !self.roster.may_lack_data(id) {
            let problem =
                format!("{id:?} would answer a read at s{barrier}, before decided s{required}");
            self.fail(Invariant::Clients, problem);
        }
    }

    fn required_for_reads(&self, id: ReplicaId) -> u64 {
        let is_decided =
            |content: &VoteContent| self.may_be_quorum(content.0, &self.ledger.senders(content));
        let executed = self.decisions.executed.get(&id).copied().unwrap_or_default().0;
        let decided = self.ledger.committed_above(id, executed).filter(is_decided);
        decided.map(|(_, _, _, seq, _)| seq).max().unwrap_or_default()
    }

    /// Checks that an answer is recent enough.
    ///
    /// A query that was delivered twice may be answered twice, in any order. So the lowest
    /// recorded number applies.
    pub(super) fn check_read_position(&mut self, id: ReplicaId, executed: u64, query: Query) {
        let positions = self.traffic.read_positions.entry((id, query)).or_default();
        let lowest = (0..positions.len()).min_by_key(|index| positions[*index]);
        let required = lowest.map_or(0, |index| positions.swap_remove(index));
        if executed < required && !self.roster.may_lack_data(id) {
            let problem = format!(
                "{id:?} at s{executed} answered {query:?} before executing decided s{required}"
            );
            self.fail(Invariant::Clients, problem);
        }
    }

    /// Checks the outcome that a client accepted.
    pub fn check_outcome(
        &mut self,
        client: ClientProcess,
        ticket: Ticket,
        outcome: &TicketOutcome,
    ) {
        let submission = self.traffic.tickets.get(&(client, ticket)).cloned().unwrap_or_default();
        let Submission { operations, known } = submission;
        match (ticket, outcome) {
            (Ticket::Submitted(_), TicketOutcome::Done(done)) => {
                self.check_confirmation(client);
                for (operation, done) in operations.iter().zip(done) {
                    self.check_result(client, operation, known, done);
                }
            }
            (Ticket::Submitted(_), TicketOutcome::Receipted { done, receipts }) => {
                let mut receipts = receipts.iter().flatten();
                for (operation, done) in operations.iter().zip(done) {
                    let numbers = self.check_result(client, operation, known, done);
                    if let Some(receipt) = receipts.next() {
                        self.check_receipt(client.client, &numbers, done, receipt);
                    }
                }
            }
            (_, TicketOutcome::Unknown { declined: Some(refusal) })
            | (_, TicketOutcome::ReadFailure(ReadFailure::Declined(refusal))) => {
                self.check_refusals(client, ticket, *refusal);
            }
            (Ticket::Read(number), TicketOutcome::Each(answers)) => {
                self.check_revision(client, number, known, answers)
            }
            (Ticket::Read(number), TicketOutcome::Read(answer)) => {
                if let Some(operation) = operations.first() {
                    self.check_confirmation(client);
                    if let ReadSource::Quorum { changed } = answer.how {
                        let answer = (&answer.result, changed);
                        let is_latest = is_about_latest(operation);
                        self.check_read_quorum(client, number, answer, is_latest);
                    }
                    self.check_read(client, operation, known, answer);
                }
            }
            _ => {}
        }
    }

    /// Checks the latest revision as a client derives it from the answers of several replicas
    /// (RD-10). It must include everything that was known before, and exist.
    fn check_revision(
        &mut self,
        client: ClientProcess,
        number: RequestNumber,
        known: u64,
        answers: &ReplicaResponses,
    ) {
        let revision = |result: &[u8]| match KvResult::from_bytes(result) {
            Ok(KvResult::Done { revision, .. }) => Some(revision),
            _ => None,
        };
        let told: Vec<u64> = answers.results.iter().filter_map(|result| revision(result)).collect();
        let Some(latest) = answers.latest_revision() else { return };
        self.check_latest_revision(client, number, &answers.results, told, latest);
        let query = KvOperation::Revision.to_bytes();
        let at = |seq| revision(&self.replay.query(&query, seq)).unwrap_or_default();
        if !(at(known)..=at(self.replay.executed())).contains(&latest) {
            let problem =
                format!("{client:?} took {latest} for the latest revision after s{known}");
            self.fail(Invariant::Clients, problem);
        }
    }

    /// Checks the result of a read.
    ///
    /// It must match the state at the number that the answer names. If it names none, any state
    /// since the submission will do.
    fn check_read(
        &mut self,
        client: ClientProcess,
        operation: &Blob,
        known: u64,
        answer: &ReadResponse,
    ) {
        let is_correct = match &answer.how {
            ReadSource::Ordered { seq } => {
                let done = Done { seq: *seq, result: answer.result.clone() };
                !self.check_result(client, operation, known, &done).is_empty()
            }
            ReadSource::Quorum { .. } => {
                // The past does not change. A slow replica may know revisions that others have
                // deleted.
                let from = if is_about_latest(operation) { known } else { 0 };
                (from..=self.replay.executed())
                    .any(|seq| self.replay.read(client.client, operation, seq).0 == answer.result)
            }
        };
        if !is_correct {
            let problem = format!("{client:?} accepted a wrong read: {answer:?}");
            self.fail(Invariant::Clients, problem);
        }
    }

    /// Checks that a quorum signed the receipt and that it matches the result.
    fn check_receipt(
        &mut self,
        client: ClientId,
        numbers: &[u64],
        done: &Done,
        receipt: &Receipted,
    ) {
        let certificate = &receipt.certificate;
        let number = certificate.claim().number.0;
        let result = Digest::of(&done.result);
        let operation = certificate.claim().operation;
        let seq = done.seq.0;
        let says_so = certificate.claim().client == client
            && numbers.contains(&number)
            && (certificate.claim().seq.0, certificate.claim().result) == (seq, result)
            && receipt.result == done.result;
        let members: BTreeSet<ReplicaId> = certificate.voters().collect();
        let epoch = Epoch(receipt.epoch_proofs.len() as u64);
        let may_lie = |id: &ReplicaId| self.roster.may_sign_anything(*id, epoch);
        let said = |id: &ReplicaId| {
            self.traffic.receipts.contains(&(*id, client, number, seq, operation, result))
        };
        let are_enough = members.len() >= self.quorum(epoch)
            && members.iter().all(|id| self.is_member(epoch, *id) && (may_lie(id) || said(id)));
        let are_signed = certificate.endorsements().iter().all(|member| {
            let body = certificate.body_of(member);
            self.verify_signatures(epoch, &Signed { body, signature: member.signature }).is_ok()
        });
        if !says_so || !are_enough || !are_signed {
            let problem =
                format!("{client:?} accepted an invalid receipt for {numbers:?}: {receipt:?}");
            self.fail(Invariant::Clients, problem);
        }
    }

    /// Checks that an operation of this very process had this result, after `known` was
    /// executed.
    ///
    /// Returns the request numbers under which it may have been executed.
    fn check_result(
        &mut self,
        client: ClientProcess,
        operation: &Blob,
        known: u64,
        done: &Done,
    ) -> Vec<u64> {
        self.traffic.highest_learned = self.traffic.highest_learned.max(done.seq.0);
        let process = self.traffic.processes.entry(client).or_default();
        let name = process.names.get(operation).copied();
        if let Some(name) = name {
            self.check_replies(client, name, done);
        }

        let answered =
            |name| self.replay.answered(client.client, name, done.seq, &done.result).collect();
        let numbers: Vec<u64> =
            name.filter(|_| done.seq.0 > known).map(answered).unwrap_or_default();
        // Each execution may be accepted for one operation only.
        let result = (operation.clone(), done.seq, done.result.clone());
        let process = self.traffic.processes.entry(client).or_default();
        let taken = process.taken.entry(result).or_default();
        *taken += 1;
        if *taken > numbers.len() {
            let problem =
                format!("{client:?} accepted {done:?} for an operation submitted after s{known}");
            self.fail(Invariant::Clients, problem);
        }
        numbers
    }

    /// Checks that a client counts wrong answers only for replicas that were faulty at some time.
    pub fn check_accusation(&mut self, client: ClientProcess, id: ReplicaId) {
        let was_faulty = self.roster.faulty.contains(&id) || self.roster.repaired.contains_key(&id);
        if self.roster.honest.contains(&id)
            && !was_faulty
            && !self.has_sent_disputed(client)
            && !self.roster.exempted.contains_key(&id)
        {
            self.fail_client(format!("{client:?} counted a wrong answer of the correct {id:?}"));
        }
    }

    /// Reports that a client accepted an impossible result.
    pub fn fail_client(&mut self, problem: String) {
        self.fail(Invariant::Clients, problem);
    }

    /// Checks a replica's whole data at the end of a run.
    pub fn inspect_last(&mut self, id: ReplicaId, replica: &Replica) {
        if self.roster.honest.contains(&id) {
            self.inspect_component(id, replica);
            self.check_content(id, replica);
        }
    }

    /// Checks that the operations on each key are linearizable.
    ///
    /// Returns the number of keys for which the search was given up.
    pub fn judge_histories(&mut self) -> u64 {
        let mut undecided = 0;
        let histories = std::mem::take(&mut self.histories);
        for (key, events) in &histories {
            match clients::judge(events) {
                Judgement::Linearizable => {}
                Judgement::Undecided => undecided += 1,
                Judgement::Impossible => {
                    let problem = format!("the history of {key:?} is not linearizable: {events:?}");
                    self.fail(Invariant::Clients, problem);
                }
            }
        }
        self.histories = histories;
        undecided
    }
}
