//! Models the sessions of a client (CL-8, CL-14, CL-15), and checks that each operation is executed
//! once.

use super::{Checker, Invariant, replay};
use crate::Coverage;
use quorate_core::crypto::PublicKey;
use quorate_core::types::{ClientProcess, Digest, RequestNumber, Seq, SessionId};
use quorate_core::wire::Blob;
use quorate_message::{Parameters, Request};
use quorate_replica::Replica;
use quorate_state::namespace::SESSIONS;
use quorate_state::{KeyRange, SessionSummary};
use std::collections::{BTreeMap, BTreeSet};

/// Bytes that a stored result counts besides its length.
const OVERHEAD: u64 = 1_024;

#[derive(Clone)]
pub(super) struct Session {
    id: SessionId,
    acknowledged: u64,
    /// The bytes of each stored result.
    kept: BTreeMap<u64, u64>,
}

impl Session {
    pub(super) fn acknowledge(&mut self, up_to: u64) {
        self.acknowledged = self.acknowledged.max(up_to);
        self.kept.retain(|number, _| *number > up_to);
    }

    pub(super) fn is_open(&self, number: u64) -> bool {
        number > self.acknowledged && !self.kept.contains_key(&number)
    }

    pub(super) fn has_room(&self, number: u64, limits: &Parameters) -> bool {
        let is_lowest = (self.acknowledged + 1..number).all(|below| !self.is_open(below));
        let places = if is_lowest { 1 } else { 2 };
        self.bytes() + places * (limits.result_bytes + OVERHEAD) <= limits.client_kept_bytes
    }

    pub(super) fn keep(&mut self, number: u64, bytes: usize) {
        self.kept.insert(number, bytes as u64 + OVERHEAD);
    }

    fn bytes(&self) -> u64 {
        self.kept.values().sum()
    }
}

#[derive(Clone, Default)]
pub(super) struct ClientSessions {
    /// The least recently used first.
    live: Vec<Session>,
    /// All sessions that were ever evicted. The state remembers only their floor.
    evicted: BTreeSet<SessionId>,
}

impl ClientSessions {
    fn floor(&self) -> Seq {
        self.evicted.iter().map(|id| id.valid_from).max().unwrap_or_default()
    }

    /// Returns a copy of the session for a request in the batch `seq`, or why the request has no
    /// effect.
    pub(super) fn open(&self, id: SessionId, seq: u64) -> Result<Session, &'static str> {
        match self.live.iter().find(|session| session.id.process == id.process) {
            Some(session) if session.id == id => Ok(session.clone()),
            Some(session) if session.id.valid_from > id.valid_from => {
                Err("session replaced before its request")
            }
            _ if self.evicted.contains(&id) => Err("session evicted before its request"),
            _ if id.valid_from <= self.floor() => Err("session born below the floor"),
            _ if id.valid_from.0 > seq => Err("session born in the future"),
            _ => Ok(Session { id, acknowledged: 0, kept: BTreeMap::new() }),
        }
    }

    /// Stores the session after a request.
    pub(super) fn close(
        &mut self,
        session: Session,
        is_used: bool,
        limits: &Parameters,
        events: &mut Coverage,
    ) {
        if !is_used {
            let mut from_latest = self.live.iter_mut().rev().enumerate();
            if let Some((age, known)) = from_latest.find(|(_, known)| known.id == session.id) {
                *known = session;
                if age > 0 {
                    events.count("session not refreshed by a replay");
                }
            }
            return;
        }
        self.live.retain(|other| other.id.process != session.id.process);
        self.live.push(session);
        if self.live.len() as u64 > limits.client_sessions {
            self.evicted.insert(self.live.remove(0).id);
            events.count("session evicted");
        }
        while self.live.iter().map(Session::bytes).sum::<u64>() > 2 * limits.client_kept_bytes {
            let oldest = self
                .live
                .iter_mut()
                .find(|session| !session.kept.is_empty())
                .expect("the bytes are those of results");
            oldest.acknowledge(oldest.kept.keys().copied().max().unwrap_or(0));
            events.count("session lost its results");
        }
    }

    pub(super) fn summary(&self) -> (Seq, Vec<SessionSummary>) {
        let summarize = |session: &Session| SessionSummary {
            id: session.id,
            acknowledged: RequestNumber(session.acknowledged),
            kept_bytes: session.bytes(),
        };
        (self.floor(), self.live.iter().map(summarize).collect())
    }

    /// One entry for the client, for each session and for each result.
    pub(super) fn entries(&self) -> usize {
        1 + self.live.iter().map(|session| 1 + session.kept.len()).sum::<usize>()
    }
}

/// What a correct process has submitted and signed.
#[derive(Default)]
pub(super) struct Process {
    /// The key with which it signs.
    pub(super) key: Option<PublicKey>,
    /// The operations of its bundles, by number.
    submitted: BTreeMap<u64, Blob>,
    /// The operations of its quorum reads that it has not ordered.
    reads: Vec<Blob>,
    /// The session for which each number was signed.
    signed: BTreeMap<u64, SessionId>,
    /// The digest of each operation in the session of its latest signature.
    pub(super) names: BTreeMap<Blob, Digest>,
    /// Number of accepted results, by operation, sequence number and result.
    pub(super) taken: BTreeMap<(Blob, Seq, Blob), usize>,
}

impl Process {
    pub(super) fn submit_read(&mut self, operations: &[Blob]) {
        self.reads.extend_from_slice(operations);
    }

    pub(super) fn assign_numbers(&mut self, first: u64, operations: &[Blob]) {
        self.submitted.extend((first..).zip(operations.iter().cloned()));
    }

    /// Records a signature. Returns false unless each submitted operation has one number and one
    /// session.
    fn sign(&mut self, request: &Request, number: u64, operation: &Blob) -> bool {
        self.key = Some(request.key);
        self.names.insert(operation.clone(), replay::name(request, operation));
        if !self.submitted.contains_key(&number) {
            let Some(read) = self.reads.iter().position(|read| read == operation) else {
                return false;
            };
            self.submitted.insert(number, self.reads.swap_remove(read));
        }
        self.submitted[&number] == *operation
            && *self.signed.entry(number).or_insert(request.session) == request.session
    }
}

impl Checker {
    /// Checks that a process signs no operation in a way that could execute it twice (CL-13).
    pub(super) fn check_signed_once(&mut self, request: &Request) {
        let process = self.traffic.processes.entry(request.process()).or_default();
        let mut operations = (request.first.0..=u64::MAX).zip(&request.operations);
        if !operations.all(|(number, operation)| process.sign(request, number, operation)) {
            self.fail_client(format!(
                "an operation was signed for a second number or session: {request:?}"
            ));
        }
    }

    /// Checks that no number of a correct process was executed twice, or after a request that gave
    /// it up.
    pub fn check_executed_once(&mut self) {
        let is_wrong = |process: &&ClientProcess| {
            let mut executed = BTreeSet::new();
            let mut given_up = 0;
            self.replay.executions.get(process).into_iter().flatten().any(
                |(number, acknowledged)| {
                    given_up = given_up.max(*acknowledged);
                    *number <= given_up || !executed.insert(*number)
                },
            )
        };
        if let Some(process) = self.traffic.processes.keys().find(is_wrong) {
            let executions = &self.replay.executions[process];
            self.fail(Invariant::Validity, format!("{process:?} had {executions:?} executed"));
        }
    }

    /// Checks that evicted sessions and deleted results leave nothing in the tree.
    pub(super) fn check_session_entries(&mut self, replica: &Replica) {
        let entries = replica.state().tree().range(&KeyRange::prefix([SESSIONS])).count();
        let limit = self.replay.session_entries();
        if replica.executed().0 == self.replay.executed() && entries > limit {
            let problem = format!(
                "{:?} has {entries} entries for sessions; the limit is {limit}",
                replica.id()
            );
            self.fail(Invariant::Bounds, problem);
        }
    }

    /// Whether a replica may report that a number of a process is acknowledged or expired (CL-12).
    pub(super) fn may_report_expiry(
        &self,
        to: ClientProcess,
        number: RequestNumber,
        executed: u64,
    ) -> bool {
        let id = self.traffic.processes.get(&to).and_then(|process| process.signed.get(&number.0));
        let sessions = self
            .replay
            .summary(executed)
            .and_then(|summary| summary.sessions.get(to.client.0 as usize));
        let Some((id, (floor, sessions))) = id.zip(sessions) else { return true };
        match sessions.iter().find(|session| session.id.process == to.process) {
            Some(session) if session.id == *id => number <= session.acknowledged,
            current => {
                id.valid_from <= *floor
                    || current.is_some_and(|current| current.id.valid_from > id.valid_from)
            }
        }
    }

    /// Counts what happened to sessions in the agreed history.
    pub fn session_events(&self) -> &Coverage {
        &self.replay.events
    }

    /// The length of the agreed history.
    pub fn executed(&self) -> u64 {
        self.replay.executed()
    }
}
