//! Executes the agreed history again, with a simple model.
//!
//! The sessions, answers and agreed time of all correct replicas are compared with it. The model
//! shares encodings with the service, but no other code.

use super::clients::Clients;
use super::members::{Members, Occasion, max_faulty, quorum};
use super::sessions::{ClientSessions, Session};
use crate::Coverage;
use crate::release::Disputed;
use quorate_core::crypto::PublicKey;
use quorate_core::types::{
    ClientId, ClientProcess, Digest, Epoch, ReplicaId, Seq, Span, Timestamp,
};
use quorate_core::wire::{self, Blob};
use quorate_kv::model::{Store, refusal_of_version};
use quorate_kv::{Action, HistoryPage, KvOperation, KvOutcome, KvRefusal, KvResult, LeaseId};
use quorate_message::{
    Batch, BatchItem, Command, CommandRefusal, CommandResult, Configuration, Genesis, ItemKey,
    Parameters, ProposalStanding, ProposalStatus, Request, Response, TimerReport,
};
use quorate_state::{Denial, KeyRange, SessionSummary};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Answer {
    /// Sequence number at which it was executed.
    pub seq: u64,
    pub time: Timestamp,
    pub result: Blob,
    is_disputed: bool,
}

impl Answer {
    /// Whether a correct replica of any release may have this result.
    pub fn allows(&self, result: &Blob) -> bool {
        self.result == *result || (self.is_disputed && **result == *Disputed::new_result())
    }
}

/// Agreed state after a sequence number, without the data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StateSummary {
    /// Agreed time.
    pub time: Timestamp,
    /// Hash chain of the executed batches.
    pub chain: Digest,
    /// The floor and the sessions of each client of the genesis, the least recently used first.
    pub sessions: Vec<(Seq, Vec<SessionSummary>)>,
}

impl StateSummary {
    pub fn without_sessions_of(&self, other: &StateSummary) -> StateSummary {
        let mut rest = self.clone();
        for ((_, own), (_, others)) in rest.sessions.iter_mut().zip(&other.sessions) {
            own.retain(|session| !others.contains(session));
        }
        rest
    }
}

#[derive(Clone)]
struct ReadAnswer {
    result: Blob,
    /// The replica claims that the result has been the same since this number.
    changed: u64,
}

#[derive(Clone)]
pub struct Replay {
    pub(super) members: Members,
    /// The clients, by the sequence numbers that changed any of them.
    clients: BTreeMap<u64, Clients>,
    executed: u64,
    summaries: Vec<StateSummary>,
    sessions: Vec<ClientSessions>,
    store: Store,
    /// The results by client, digest of the operation and number.
    answers: BTreeMap<(ClientId, Digest, u64), Answer>,
    refused: BTreeSet<(ClientId, u64, u64)>,
    /// The executed numbers of each process in order, each with the number that its request
    /// acknowledged.
    pub(super) executions: BTreeMap<ClientProcess, Vec<(u64, u64)>>,
    pub(crate) events: Coverage,
    /// The agreed time that each replica has last reported as being in the future, by epoch (TM-6).
    future_times: BTreeMap<(Epoch, ReplicaId), u64>,
    /// The numbers of the batches that have set the agreed time back.
    pub(super) corrections: Vec<u64>,
    /// The number of executed changes after each batch.
    changes: Vec<u64>,
    /// The answers of correct replicas to each read of a client, by the number that they had
    /// executed.
    reads: BTreeMap<(ClientId, Blob), BTreeMap<u64, ReadAnswer>>,
    /// The first skipped request of each batch that has reached its cap of work.
    skipped: BTreeMap<Seq, ItemKey>,
    /// The numbers of the batches that the releases execute differently.
    pub(crate) disputes: Vec<u64>,
}

/// No simulated load reaches the cap of a batch with fewer operations.
const MIN_OPERATIONS_BEFORE_SKIP: usize = 1_000;

impl Replay {
    /// Starts a model with an empty history.
    pub fn new(genesis: &Genesis) -> Replay {
        let clients = genesis.clients.len();
        let sessions = vec![(Seq(0), Vec::new()); clients];
        let chain = genesis.cluster().0;
        let summary = StateSummary { time: Timestamp(0), chain, sessions };
        Replay::from(Members::new(genesis), summary)
    }

    /// Returns a model of the same cluster with an empty history.
    pub fn begun_anew(&self) -> Replay {
        let empty = Replay::from(self.members.begun_anew(), self.summaries[0].clone());
        Replay { skipped: self.skipped.clone(), ..empty }
    }

    /// The model counts no work, so the first replica tells it where a batch stops (NC-9).
    pub fn skip_from(&mut self, seq: Seq, first: ItemKey) {
        self.skipped.entry(seq).or_insert(first);
    }

    fn from(members: Members, summary: StateSummary) -> Replay {
        let sessions = vec![ClientSessions::default(); summary.sessions.len()];
        let mut store = Store::new(members.present().parameters.history_bytes);
        store.protocol_version = members.version_after(0);
        store.room.result_bytes = members.present().parameters.result_bytes;
        store.parties = members.parties();
        store.follow(&[], members.clients().records(), 0);
        let clients = BTreeMap::from([(0, members.clients().clone())]);
        Replay {
            members,
            clients,
            executed: 0,
            summaries: vec![summary],
            sessions,
            store,
            answers: BTreeMap::new(),
            refused: BTreeSet::new(),
            executions: BTreeMap::new(),
            events: Coverage::default(),
            future_times: BTreeMap::new(),
            corrections: Vec::new(),
            changes: vec![0],
            reads: BTreeMap::new(),
            skipped: BTreeMap::new(),
            disputes: Vec::new(),
        }
    }

    /// Returns the parameters of the current epoch.
    fn limits(&self) -> &Parameters {
        &self.members.present().parameters
    }

    /// Returns the last executed number.
    pub fn executed(&self) -> u64 {
        self.executed
    }

    /// For how long after the last batch a correct primary may hold back a client (SC-4).
    pub fn longest_hold(&self) -> Span {
        let time = self.summaries[self.summaries.len() - 1].time;
        self.members.clients().longest_hold(time)
    }

    /// Executes the batch of the next number. The null batch has no body.
    pub fn execute(&mut self, digest: Digest, batch: Option<&Batch>) {
        self.executed += 1;
        let time = self.summaries[self.summaries.len() - 1].time;
        let proposed = batch.map_or(time, Batch::time);
        let mut time = time.max(proposed);
        let previous_chain = self.summaries[self.summaries.len() - 1].chain;
        let chain = Digest::of_parts(&[&previous_chain.0, &digest.0]);
        self.members.begin_batch(chain);
        self.store.time = time;
        let mut operations = 0;
        let mut is_skipping = false;
        for item in batch.into_iter().flat_map(Batch::items) {
            is_skipping |= operations >= MIN_OPERATIONS_BEFORE_SKIP
                && self.skipped.get(&Seq(self.executed)) == Some(&item.key());
            match item {
                BatchItem::Request(_) if is_skipping => {}
                BatchItem::Request(request) => {
                    operations += request.body.operations.len();
                    self.request(&request.body, time);
                }
                BatchItem::NextKey(next) => self.members.announce(&next.body, time.0),
                BatchItem::TimerReport(_) => {}
            }
        }
        for item in batch.into_iter().flat_map(Batch::items) {
            let BatchItem::TimerReport(report) = item else { continue };
            let present = self.members.present();
            let is_member = present.members.iter().any(|member| {
                (member.id, member.identity) == (report.body.replica, report.body.identity)
            });
            if is_member {
                let needed = max_faulty(present.members.len()) + 1;
                let epoch = present.epoch;
                self.store.report_timers(
                    report.body.replica,
                    &report.body.ended,
                    epoch,
                    needed,
                    self.executed,
                );
                if self.completes_correction(&report.body, time.0) {
                    self.events.count("agreed time set back");
                    self.future_times.clear();
                    self.corrections.push(self.executed);
                    self.members.set_time_back(time.0, proposed.0);
                    self.inform_store();
                    time = proposed;
                    self.store.time = time;
                }
            }
        }
        self.members.end_batch(self.executed, time.0);
        if self.store.protocol_version != self.limits().protocol_version {
            self.store.protocol_version = self.limits().protocol_version;
            self.events.count("version switched");
        }
        if self.clients_at(self.executed).records() != self.members.clients().records() {
            self.clients.insert(self.executed, self.members.clients().clone());
        }
        let before = &self.summaries[self.summaries.len() - 1];
        let summary = StateSummary {
            time,
            chain,
            sessions: self
                .sessions
                .iter()
                .take(before.sessions.len())
                .map(ClientSessions::summary)
                .collect(),
        };
        self.summaries.push(summary);
        self.changes.push(self.members.changes());
    }

    /// The numbers of the changes that a batch has executed.
    pub fn changes_in(&self, seq: u64) -> impl Iterator<Item = u64> + use<> {
        let counts = self.changes.get(seq as usize - 1..=seq as usize);
        counts.map_or(0..0, |counts| counts[0] + 1..counts[1] + 1)
    }

    /// Counts a member's report of a future time. Returns whether a quorum has made one within a
    /// minute (TM-6).
    fn completes_correction(&mut self, report: &TimerReport, time: u64) -> bool {
        let current = self.members.present();
        let last_minute = time.saturating_sub(60_000_000)..=time;
        self.future_times
            .retain(|(epoch, _), at| *epoch == current.epoch && last_minute.contains(at));
        if let Some(reported) = report.future_time
            && reported.corrections == self.corrections.len() as u64
            && last_minute.contains(&reported.time.0)
        {
            self.future_times.entry((current.epoch, report.replica)).or_insert(reported.time.0);
        }
        self.future_times.len() >= quorum(current.members.len())
    }

    /// Returns the configuration of an epoch, if it has begun.
    pub fn epoch(&self, epoch: Epoch) -> Option<&Configuration> {
        self.members.epoch(epoch)
    }

    /// Returns the lowest revision that could be read after a sequence number, and the size of the
    /// history.
    pub fn retained(&self, seq: u64) -> (u64, u64) {
        self.store.retained_at(seq)
    }

    fn clients_at(&self, seq: u64) -> &Clients {
        self.clients.range(..=seq).next_back().expect("the genesis has clients").1
    }

    /// Whether a correct replica may give this answer to a read, after executing the number `at`
    /// (RD-2).
    pub fn accepts_read(
        &mut self,
        client: ClientId,
        operation: &Blob,
        at: u64,
        result: &Blob,
        changed: u64,
    ) -> bool {
        // The model knows the change requests only as they are now. It judges them when they are
        // read in order.
        let decoded = KvOperation::from_bytes(operation);
        if !matches!(decoded, Ok(KvOperation::Consent(_))) {
            let (expected, since) = self.read(client, operation, at);
            if expected != *result || !(since..=at).contains(&changed) {
                return false;
            }
        }
        let names_last_change = match decoded {
            Ok(KvOperation::Do(Action::Range(range))) => range.revision == 0,
            Ok(KvOperation::Txn(_) | KvOperation::Consent(_)) => true,
            _ => false,
        };
        if !names_last_change {
            return true;
        }
        // Clients rely on the claim that a result has not changed, so no other answer may
        // contradict it.
        let answers = self.reads.entry((client, operation.clone())).or_default();
        let contradicts = |(other_at, other): (&u64, &ReadAnswer)| {
            let overlaps = changed <= *other_at && other.changed <= at;
            overlaps && other.result != *result
        };
        let is_consistent = !answers.iter().any(contradicts);
        answers.insert(at, ReadAnswer { result: result.clone(), changed });
        is_consistent
    }

    /// Returns the answer to a client's read after a number, and the lowest last change that it may
    /// name (CM-5).
    pub fn read(&self, client: ClientId, operation: &[u8], at: u64) -> (Blob, u64) {
        if let Some(denial) = refusal_of_version(operation, self.members.version_after(at)) {
            return (KvResult::Refused(KvRefusal::Denied(denial)).to_bytes().into(), 0);
        }
        let index = client.0 as usize;
        let clients = self.clients_at(at);
        let is_same = |(_, earlier): &(&u64, &Clients)| {
            earlier.records().get(index) == clients.records().get(index)
        };
        let unchanged = self.clients.range(..=at).rev().take_while(is_same);
        let changed = unchanged.last().map_or(0, |(seq, _)| *seq);
        match clients.refusal_of_read(client, operation) {
            Some(denial) => {
                (KvResult::Refused(KvRefusal::Denied(denial)).to_bytes().into(), changed)
            }
            None => (self.reply(operation, at), changed.max(self.last_change(operation, at))),
        }
    }

    /// Whether a client may sign with this key after a number.
    pub fn has_key(&self, client: ClientId, key: PublicKey, at: u64) -> bool {
        let summary = self.summary(at);
        summary.is_some_and(|summary| self.clients_at(at).has_key(client, key, summary.time))
    }

    pub fn may_read(&self, client: ClientId, keys: &KeyRange, at: u64) -> bool {
        let read = KvOperation::CheckRead(keys.clone()).to_bytes();
        self.clients_at(at).refusal_of_read(client, &read).is_none()
    }

    pub fn revision_at(&self, seq: u64) -> u64 {
        self.store.revision_at(seq)
    }

    /// Returns the changes of these keys after a revision and up to another one.
    pub fn events(&self, keys: &KeyRange, after: u64, end: u64) -> Vec<quorate_kv::Event> {
        self.store.events(keys, after, end)
    }

    /// Returns the last number of an epoch, if it is known.
    pub fn end_of(&self, epoch: Epoch) -> Option<u64> {
        if epoch == self.members.present().epoch {
            return self.members.end();
        }
        self.epoch(epoch.next()).map(|next| next.start.0)
    }

    fn request(&mut self, request: &Request, time: Timestamp) {
        let client = request.client;
        let Ok(index) = usize::try_from(client.0) else { return };
        let is_signed = self.members.clients().has_key(client, request.key, time);
        if !is_signed || request.operations.is_empty() {
            return;
        }
        self.sessions.resize_with(self.sessions.len().max(index + 1), ClientSessions::default);
        let paid_for_size = self.members.clients().paid_for_size(request, time.0);
        let mut session = match self.sessions[index].open(request.session, self.executed) {
            Ok(session) => session,
            Err(event) => {
                // The numbers of a session that is not born yet are open.
                if request.session.valid_from.0 > self.executed {
                    self.pay_at_least(client, paid_for_size);
                }
                return self.events.count(event);
            }
        };
        self.members.clients_mut().prepay(client, paid_for_size, time.0);
        let is_open = numbers(request).any(|number| session.is_open(number));
        if is_open {
            session.acknowledge(request.acknowledged.0);
        }
        let mut is_used = false;
        for (number, operation) in numbers(request).zip(&request.operations) {
            is_used |= self.operation(&mut session, request, number, operation, time);
        }
        self.pay_at_least(client, paid_for_size.filter(|_| is_open));
        let limits = *self.limits();
        self.sessions[index].close(session, is_used, &limits, &mut self.events);
        for (index, sessions) in self.sessions.iter_mut().enumerate() {
            if self.members.clients().is_revoked(index) {
                *sessions = ClientSessions::default();
            }
        }
    }

    fn pay_at_least(&mut self, client: ClientId, until: Option<u64>) {
        if let Some(until) = until {
            self.members.clients_mut().pay_at_least(client, until);
        }
    }

    /// Returns whether the operation is executed.
    fn operation(
        &mut self,
        session: &mut Session,
        request: &Request,
        number: u64,
        operation: &Blob,
        time: Timestamp,
    ) -> bool {
        let client = request.client;
        if !session.is_open(number) {
            return false;
        }
        if !session.has_room(number, self.limits()) {
            self.refused.insert((client, number, self.executed));
            return false;
        }
        // A command earlier in this request may have revoked its sender.
        if self.members.clients().is_revoked(client.0 as usize) {
            self.events.count("client revoked within its request");
            return false;
        }
        self.store.caller = self.members.clients().caller(client);
        let result: Blob = match Command::from_operation(operation) {
            Some(Ok(command)) => {
                let key = request.key;
                let seq = self.executed;
                let store = &self.store;
                let at = Occasion { client, key, seq, time: time.0, store };
                let result = self.members.execute(&command, at);
                if let Some(store) = self.members.take_amended_store() {
                    self.events.count("keys amended");
                    self.store = store;
                }
                self.count_command(&result);
                self.inform_store();
                wire::encode(&result).into()
            }
            Some(Err(_)) | None => {
                let result = match self.members.refuse(client, operation, time.0) {
                    Some(denial) => KvResult::Refused(KvRefusal::Denied(denial)),
                    None => self.store.execute(operation, time.0, self.executed),
                };
                self.count_result(&result);
                result.to_bytes().into()
            }
        };
        let result = self.bounded(result);
        session.keep(number, result.len());
        let is_disputed = Disputed::of(operation).is_some();
        self.disputes.extend(is_disputed.then_some(self.executed));
        let answer = Answer { seq: self.executed, time, result, is_disputed };
        self.answers.insert((client, name(request, operation), number), answer);
        let executions = self.executions.entry(request.process()).or_default();
        executions.push((number, request.acknowledged.0));
        true
    }

    fn inform_store(&mut self) {
        self.store.parties = self.members.parties();
        self.store.follow(self.members.policies(), self.members.clients().records(), self.executed);
    }

    /// Counts the status of a proposal and the reason of a refusal, each by its name.
    fn count_command(&mut self, result: &CommandResult) {
        let name = |text: String| text.split(['(', ' ']).next().unwrap_or_default().to_string();
        let refusal = match result {
            Ok(Response::Voted(ProposalStanding { status, .. })) => {
                self.events.count(&format!("proposal {}", name(format!("{status:?}"))));
                let (ProposalStatus::Blocked(refusal) | ProposalStatus::Refused(refusal)) = status
                else {
                    return;
                };
                refusal
            }
            Ok(_) => return,
            Err(refusal) => refusal,
        };
        let refusal = match refusal {
            CommandRefusal::Client(refusal) => format!("Client{refusal:?}"),
            CommandRefusal::Policy(refusal) => format!("Policy{refusal:?}"),
            refusal => format!("{refusal:?}"),
        };
        self.events.count(&format!("refusal {}", name(refusal)));
    }

    fn count_result(&mut self, result: &KvResult) {
        match result {
            KvResult::Done { outcome: KvOutcome::Request(request, _), .. } => {
                self.events.count(&format!("change request {}", request.status.name()));
            }
            KvResult::Refused(KvRefusal::Program(_)) => self.events.count("call or upload refused"),
            KvResult::Refused(KvRefusal::Policy(_)) => self.events.count("refused by a policy"),
            KvResult::Refused(KvRefusal::Denied(Denial::NeedsVersion { needed: 4, .. })) => {
                self.events.count("history refused before the switch");
            }
            KvResult::Done { outcome: KvOutcome::History(page), .. } => self.count_history(page),
            KvResult::Done { .. } | KvResult::Refused(_) => {}
        }
    }

    fn count_history(&mut self, page: &HistoryPage) {
        if page.next.is_some() {
            self.events.count("history with a further page");
        }
        for line in &page.lines {
            let kind = line.change().map_or("gap", |change| change.cause.name());
            self.events.count(&format!("history line {kind}"));
        }
        let (first, _) = self.retained(self.executed);
        for change in page.changes() {
            match (change.revision < first, change.time) {
                (true, Some(_)) => self.events.count("history line that outlived its compaction"),
                (false, None) => self.events.count("history line from before the switch"),
                _ => {}
            }
        }
    }

    /// All clients after the agreed history so far, by number.
    pub fn client_records(&self) -> &[quorate_state::ClientRecord] {
        self.members.clients().records()
    }

    /// The policies after the agreed history so far.
    pub fn policies(&self) -> &[quorate_state::Protection] {
        self.members.policies()
    }

    /// The members and administrators after the agreed history so far.
    pub fn overview(&self) -> quorate_message::Overview {
        let summary = self.summary(self.executed());
        self.members.overview(summary.expect("each number has a summary").time.0)
    }

    /// The revision of the store after the agreed history so far.
    pub fn revision(&self) -> u64 {
        self.revision_at(self.executed())
    }

    /// The number of the latest change request.
    pub fn last_request(&self) -> u64 {
        self.store.last_request()
    }

    /// Returns the maximum entries that the sessions of all clients need in the state now.
    pub fn session_entries(&self) -> usize {
        self.sessions.iter().map(ClientSessions::entries).sum()
    }

    /// Returns the agreed state after a number, if that was executed.
    pub fn summary(&self, seq: u64) -> Option<&StateSummary> {
        usize::try_from(seq).ok().and_then(|seq| self.summaries.get(seq))
    }

    /// Returns how long a timer runs that still has this start.
    pub fn timer_span(&self, timer: u64, started: u64) -> Option<u64> {
        self.store.timer_span(timer, started)
    }

    pub fn has_admins(&self) -> bool {
        self.members.has_admins()
    }

    pub fn client(&self, client: ClientId) -> Option<&quorate_state::ClientRecord> {
        self.members.clients().records().get(client.0 as usize)
    }

    #[cfg(test)]
    pub fn answer_count(&self) -> usize {
        self.answers.len()
    }

    pub fn has_leases(&self) -> bool {
        self.store.has_leases()
    }

    pub fn has_lease(&self, lease: LeaseId) -> bool {
        self.store.has_lease(lease)
    }

    /// Returns the result of a query after a number.
    pub fn query(&self, operation: &[u8], at: u64) -> Blob {
        self.store.query(operation, at).to_bytes().into()
    }

    /// Returns what a replica answers to a query after a number.
    pub fn reply(&self, operation: &[u8], at: u64) -> Blob {
        self.bounded(self.query(operation, at))
    }

    /// Replaces a result above the limit by a refusal. No simulated command changes that limit.
    fn bounded(&self, result: Blob) -> Blob {
        let bytes = result.len() as u64;
        let limit = self.limits().result_bytes;
        if bytes <= limit {
            return result;
        }
        let denial = Denial::ResultTooLarge { bytes, limit };
        KvResult::Refused(KvRefusal::Denied(denial)).to_bytes().into()
    }

    /// Returns the last number up to `at` that changed any key that a query may read.
    fn last_change(&self, operation: &[u8], at: u64) -> u64 {
        match KvOperation::from_bytes(operation) {
            Ok(KvOperation::Do(Action::Range(range)))
                if range.limit == 0 && range.revision == 0 =>
            {
                self.store.last_change(&range.keys, at)
            }
            _ => 0,
        }
    }

    /// Returns the result of an operation by its request number.
    pub fn answer(&self, client: ClientId, operation: Digest, number: u64) -> Option<&Answer> {
        self.answers.get(&(client, operation, number))
    }

    /// Returns the request numbers under which this operation had this result at `seq`.
    pub fn answered(
        &self,
        client: ClientId,
        operation: Digest,
        seq: Seq,
        result: &Blob,
    ) -> impl Iterator<Item = u64> {
        let answers = self.answers.range((client, operation, 0)..=(client, operation, u64::MAX));
        let is_this = move |answer: &Answer| answer.seq == seq.0 && answer.allows(result);
        answers.filter(move |(_, answer)| is_this(answer)).map(|((.., number), _)| *number)
    }

    /// Whether the request number was refused at `seq`.
    pub fn was_refused(&self, client: ClientId, number: u64, seq: u64) -> bool {
        self.refused.contains(&(client, number, seq))
    }
}

/// Digest of an operation of a request (CL-2).
pub fn name(request: &Request, operation: &[u8]) -> Digest {
    let session = wire::encode(&request.session);
    let operation = abridge(operation);
    Digest::of(&[&session, &request.key.0[..], &operation].concat())
}

/// An encoded request as its signature covers it (ID-8).
pub fn abridge_request(encoded: &[u8]) -> Vec<u8> {
    let request: Request = wire::decode(encoded, wire::MAX_BYTES).expect("an encoded request");
    let operations = request.operations.iter();
    let head = encoded.len() - operations.clone().map(wire::size).sum::<usize>();
    [encoded[..head].to_vec(), operations.flat_map(|operation| abridge(operation)).collect()]
        .concat()
}

/// An operation as signatures and digests cover it (ID-8).
fn abridge(operation: &[u8]) -> Vec<u8> {
    let length = (operation.len() as u64).to_le_bytes();
    let mut hashed = Vec::new();
    let mut rest = operation;
    while let Some((first, others)) = rest.split_first() {
        let marked = rest.strip_prefix(b"qval").and_then(|after| {
            let (length, after) = after.split_first_chunk()?;
            after.get(..u32::from_le_bytes(*length) as usize).filter(|value| value.len() >= 1024)
        });
        if let Some(value) = marked {
            hashed.extend(&rest[..8]);
            hashed.extend(Digest::of(value).0);
            rest = &rest[8 + value.len()..];
        } else {
            hashed.push(*first);
            rest = others;
        }
    }
    let hash = Digest::of(&hashed);
    [&length[..], if operation.len() > 256 { &hash.0 } else { operation }].concat()
}

fn numbers(request: &Request) -> impl Iterator<Item = u64> + use<> {
    let first = request.first.0;
    let count = request.operations.len() as u64;
    (0..count).map_while(move |index| first.checked_add(index))
}
