//! The replicated state, and the rules that execute each operation at most once.
//!
//! # The tree
//!
//! | first byte of the key | owner |
//! | --- | --- |
//! | `00` | the system: entries of the protocol; below `service/`, the limits, the listed clients and the policies |
//! | `01` | the clients' sessions ([`super::session`]) |
//! | `02` | the service's data ([`super::data`]) |
//! | `03` | the clients' debts |
//!
//! After sealing, the tree and its digest cover everything that affects later requests. Between
//! two checkpoints, session changes are kept outside the tree, because that is faster. All
//! replicas seal the state at each checkpoint.
//!
//! # Execution of a request
//!
//! The caller has verified the request's signature, size and numbers (CL-4).
//!
//! 1. A request has no effect if its client is not listed, or if its session is expired or only valid in
//!    the future (CL-14).
//! 2. The session's acknowledged number rises to that of the request, and replies up to it are
//!    deleted (CL-5).
//! 3. The operations are executed in order. An operation whose number was executed before is
//!    skipped. One without room for its result is refused, and so are all later ones in the request
//!    (CL-7, CL-8). A refusal is not stored.
//! 4. If an operation was executed, the session is created or refreshed. That may evict another one
//!    (CL-15).

mod metered;
#[cfg(test)]
mod tests;
mod trace;

pub use super::limits::{RequestLimits, SessionRefusal};
pub use trace::{ExecutionStep, KeyWrite, StepCause};

use super::clients::{self, ClientRecord, client_in, put_client};
use super::data::TreeChange;
use super::debts::Debts;
use super::namespace::{SYSTEM, key_in};
use super::reader::{Reader, Replies};
use super::registry::{Registry, RegistryChanges};
use super::session::{Kept, REPLY_OVERHEAD, Session};
use super::sessions::{self, SessionSummary, Sessions};
use super::timers::{self, Timer};
use super::tree::Tree;
use super::work::{CAP, COMMAND, REPLY_BYTE, Work};
use super::{
    Base, Protection, QueryOutput, RawContext, RawService, Rights, Space, party_bytes, policy,
};
use quorate_core::Frozen;
use quorate_core::crypto::PublicKey;
use quorate_core::marked::KnownHashes;
use quorate_core::operations::Operations;
use quorate_core::types::{
    ClientId, Digest, Epoch, ReplicaId, RequestNumber, Seq, SessionId, Span, Timestamp,
};
use quorate_core::wire::{self, Blob, MAX_BYTES};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// The prefix of system entries that belong to this module.
const OWN_NAMES: Frozen<&[u8]> = b"service/";

const LIMITS: Frozen<&[u8]> = b"service/limits";

/// The position of a batch in the agreed order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment {
    /// The sequence number of the batch.
    pub seq: Seq,
    /// The agreed time of the batch.
    pub time: Timestamp,
}

/// A borrowed request with everything that its execution needs.
#[derive(Clone, Copy, Debug)]
pub struct RequestRef<'a> {
    pub client: ClientId,
    /// The key that signed the request.
    pub key: PublicKey,
    pub session: SessionId,
    /// The number of the first operation. The others have the numbers that follow.
    pub first: RequestNumber,
    /// The process needs no replies up to this number.
    pub acknowledged: RequestNumber,
    /// The operations in order.
    pub operations: &'a Operations,
}

/// The outcome of one operation of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperationOutcome {
    /// The number of the operation.
    pub number: RequestNumber,
    /// The digest of the requested operation (CL-2).
    pub operation: Digest,
    pub outcome: ExecutionOutcome,
}

/// The kinds of outcomes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExecutionOutcome {
    /// The operation was executed now.
    Executed(Kept),
    /// An operation with this number was executed earlier. Its reply is still stored.
    Repeated,
    /// The number was acknowledged or has expired, so there is no reply.
    Acknowledged,
    /// The operation was not executed.
    Refused(SessionRefusal),
}

impl ExecutionOutcome {
    fn reply_bytes(&self) -> u64 {
        match self {
            ExecutionOutcome::Executed(kept) => kept.bytes(),
            _ => REPLY_OVERHEAD,
        }
    }
}

/// The status of a session's request number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NumberStatus {
    /// The number was acknowledged or has expired. It will not be executed any more.
    Acknowledged,
    /// An operation with this number was executed, and its reply is stored.
    Executed,
    /// The number can still be executed.
    Open,
}

/// The tree does not contain a state of this version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a readable state: another version wrote it, or it is not the state of a replica")]
pub struct NotAStateError;

/// The replicated state and its service. A clone is a snapshot.
#[derive(Clone)]
pub struct State {
    service: Arc<dyn RawService>,
    limits: RequestLimits,
    tree: Tree,
    debts: Debts,
    /// What the service has changed recently. Not part of the replicated state.
    changes: Vec<TreeChange>,
    /// The recent work. Not part of the replicated state.
    work: Work,
    cached: BTreeMap<ClientId, CachedClient>,
    /// The clients with newly expired numbers. Not part of the replicated state.
    expired: BTreeSet<ClientId>,
    /// The recent steps, if they are recorded. Not part of the replicated state.
    trace: Option<Vec<ExecutionStep>>,
}

/// Executes an operation that is not for the service. None if it is for the service.
type Protocol<'a> = dyn FnMut(&[u8], &mut Registry<'_>) -> Option<Vec<u8>> + 'a;

/// A client whose sessions were loaded from the tree.
#[derive(Clone)]
struct CachedClient {
    sessions: Sessions,
    client: Arc<ClientRecord>,
}

impl State {
    /// Returns a copy that another instance of the service executes.
    pub fn with_service(&self, service: Arc<dyn RawService>) -> State {
        State { service, ..self.clone() }
    }

    /// Estimates the work of a clone. It shares the tree, but copies the sessions in memory.
    pub fn work_of_copy(&self) -> Work {
        let sessions: usize = self.cached.values().map(|client| client.sessions.count()).sum();
        crate::work::ITEM.times((self.cached.len() + sessions) as u64)
    }

    /// The state of a new cluster with these clients.
    pub fn genesis(
        service: Arc<dyn RawService>,
        limits: RequestLimits,
        clients: impl IntoIterator<Item = ClientId>,
    ) -> State {
        let mut state = State::with_tree(service, limits, Tree::new());
        state.set_limits(limits, Seq::GENESIS);
        for client in clients {
            state.set_client(client, ClientRecord::default(), Seq::GENESIS);
        }
        state
    }

    /// The state of a restored cluster. The caller sets all clients, which also creates their
    /// indexes.
    pub fn on_base(service: Arc<dyn RawService>, limits: RequestLimits, base: Base) -> State {
        let mut state = State::with_tree(service, limits, base.into_tree());
        state.set_limits(limits, Seq::GENESIS);
        state
    }

    /// Restores the state from a tree that was read from disk or transferred.
    pub fn from_tree(service: Arc<dyn RawService>, tree: Tree) -> Result<State, NotAStateError> {
        let stored = tree.get(&system_key(LIMITS)).ok_or(NotAStateError)?;
        let limits: RequestLimits =
            wire::decode(&stored.value.whole(), MAX_BYTES).map_err(|_| NotAStateError)?;
        Ok(State::with_tree(service, limits, tree))
    }

    fn with_tree(service: Arc<dyn RawService>, limits: RequestLimits, tree: Tree) -> State {
        let debts = Debts::load(&tree);
        let changes = Vec::new();
        State {
            service,
            limits,
            tree,
            debts,
            changes,
            work: Work(0),
            cached: BTreeMap::new(),
            expired: BTreeSet::new(),
            trace: None,
        }
    }

    /// The tree as of the last seal, with later changes of the service's data. Session changes may
    /// be missing.
    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Writes all session changes to the tree. A clone of the tree is then a snapshot of the
    /// state.
    pub fn seal(&mut self, seq: Seq) -> &Tree {
        for (client, cached) in &mut self.cached {
            cached.sessions.seal(&mut self.tree, *client, seq);
        }
        &self.tree
    }

    /// The digest of the current state, for comparisons at the same sequence number. It may differ
    /// from the digest of every checkpoint.
    pub fn digest(&self) -> Digest {
        self.clone().seal(Seq(u64::MAX)).digest()
    }

    /// The current limits.
    pub fn limits(&self) -> &RequestLimits {
        &self.limits
    }

    /// Sets the limits for later requests. Stored results are kept even if they exceed the new
    /// limits.
    pub fn set_limits(&mut self, limits: RequestLimits, seq: Seq) {
        self.limits = limits;
        self.tree.put(&system_key(LIMITS), wire::encode(&limits).into(), seq);
    }

    /// Adds or changes a client. Its next request is judged by this record. The sessions of a
    /// revoked client are deleted.
    pub fn set_client(&mut self, client: ClientId, record: ClientRecord, seq: Seq) {
        put_client(&mut self.tree, client, &record, seq);
        self.follow_client(client, seq);
    }

    /// Makes the cache and the sessions of a client agree with its record in the tree.
    fn follow_client(&mut self, client: ClientId, seq: Seq) {
        let Some(record) = client_in(&self.tree, client) else { return };
        if record.is_revoked {
            self.cached.remove(&client);
            sessions::remove_all(&mut self.tree, client, seq);
        } else if let Some(cached) = self.cached.get_mut(&client) {
            cached.client = Arc::new(record);
        }
    }

    /// The record of a client that was not revoked.
    pub fn client(&self, client: ClientId) -> Option<Arc<ClientRecord>> {
        let record = match self.cached.get(&client) {
            Some(cached) => Some(Arc::clone(&cached.client)),
            None => client_in(&self.tree, client).map(Arc::new),
        };
        record.filter(|record| !record.is_revoked)
    }

    /// The clients whose records changed after a number, revoked ones included.
    pub fn clients_since(
        &self,
        seq: Option<Seq>,
    ) -> impl Iterator<Item = (ClientId, ClientRecord)> {
        clients::clients_since(&self.tree, seq)
    }

    /// All policies, in the order of their prefixes.
    pub fn policies(&self) -> Vec<Protection> {
        policy::all(&self.tree).collect()
    }

    /// When a client was last added, changed or revoked.
    pub fn last_client_change(&self) -> Seq {
        clients::last_change(&self.tree)
    }

    /// The running timers that were started or reported after a number.
    pub fn timers_since(&self, seq: Option<Seq>) -> impl Iterator<Item = (u64, Timer)> {
        timers::changed_since(&self.tree, seq)
    }

    /// When a timer was last started, stopped or reported.
    pub fn last_timer_change(&self) -> Seq {
        timers::last_change(&self.tree)
    }

    /// Whether a timer still runs since this start, and a replica has not reported its end in this
    /// epoch.
    pub fn lacks_report(&self, timer: u64, replica: ReplicaId, epoch: Epoch, started: Seq) -> bool {
        let timer = timers::get(&self.tree, timer);
        timer.is_some_and(|timer| timer.lacks_report(replica, epoch, started))
    }

    /// Counts a replica's report of the end of a timer. It ends after `needed` reports (TM-3).
    pub fn report_timer(
        &mut self,
        at: &Moment,
        id: u64,
        (replica, epoch, started): (ReplicaId, Epoch, Seq),
        needed: usize,
    ) {
        let timer = timers::get(&self.tree, id);
        let timer = timer.filter(|timer| timer.lacks_report(replica, epoch, started));
        let Some(mut timer) = timer else { return };
        if timer.report(replica, epoch) < needed {
            timers::put(&mut self.tree, id, &timer, at.seq);
        } else {
            self.expire_timer(at, id, timer);
        }
    }

    /// Returns a session, from the cache or from the tree.
    ///
    /// If there is none, the error says why: `true` if it has expired, so that its requests must
    /// never run again, and `false` if it has not begun, so that its first request may still come.
    fn session(&self, client: ClientId, id: SessionId) -> Result<Cow<'_, Session>, bool> {
        let current = match self.cached.get(&client) {
            Some(cached) => cached.sessions.get(id.process).map(Cow::Borrowed),
            None => Session::load(&self.tree, client, id.process).map(Cow::Owned),
        };
        let valid_from = current.as_ref().map(|session| session.id().valid_from);
        let is_expired = || sessions::is_expired(id, valid_from, self.floor(client));
        current.filter(|_| valid_from == Some(id.valid_from)).ok_or_else(is_expired)
    }

    /// The system entry with this name.
    pub fn system(&self, name: &[u8]) -> Option<Blob> {
        self.tree.get(&system_key(name)).map(|entry| entry.value.to_blob())
    }

    /// Sets a system entry of the protocol.
    ///
    /// # Panics
    /// If the name begins with `service/`, which is reserved for this module.
    pub fn set_system(&mut self, name: &[u8], value: Blob, seq: Seq) {
        self.tree.put(&protocol_key(name), value, seq);
    }

    /// Executes a request, and returns the outcome of each operation in order.
    ///
    /// Returns none if the request has no effect. `protocol` executes operations that are not for
    /// the service.
    pub fn execute_with(
        &mut self,
        at: &Moment,
        request: RequestRef<'_>,
        mut protocol: impl FnMut(&[u8], &mut Registry<'_>) -> Option<Vec<u8>>,
    ) -> Vec<OperationOutcome> {
        let client = request.client;
        let Some(mut sessions) = self.take_sessions(client) else { return Vec::new() };
        let mut outcomes = Vec::new();
        if let Some(mut session) = sessions.take(client, request.session, at.seq) {
            session.acknowledge(&mut self.tree, request.acknowledged, at.seq);
            outcomes = self.execute_in_session(at, &request, &mut session, &mut protocol);
            let is_used = outcomes
                .iter()
                .any(|executed| matches!(executed.outcome, ExecutionOutcome::Executed(_)));

            // A client may have revoked itself.
            if self.cached.contains_key(&client)
                && sessions.put_back(&mut self.tree, session, is_used, &self.limits, at.seq)
            {
                self.expired.insert(client);
            }
        }
        if let Some(cached) = self.cached.get_mut(&client) {
            cached.sessions = sessions;
        }
        outcomes
    }

    /// Executes those operations of a request that the session has not executed before (CL-1).
    fn execute_in_session(
        &mut self,
        at: &Moment,
        request: &RequestRef<'_>,
        session: &mut Session,
        protocol: &mut Protocol<'_>,
    ) -> Vec<OperationOutcome> {
        let mut outcomes = Vec::new();
        let mut has_room = true;
        for ((number, operation), abridged) in numbered(request).zip(request.operations.abridged())
        {
            let digest = request.session.digest_of_abridged(&request.key, abridged);
            let outcome = match self.outcome_without_execution(session, number, &mut has_room) {
                Some(outcome) => outcome,
                None => {
                    // Without a result, an earlier operation has revoked the client.
                    let result = operation.lend(|| {
                        let known_hashes = abridged.known_hashes();
                        self.apply_and_trace(at, request, number, operation, known_hashes, protocol)
                    });
                    let Some(result) = result else { break };
                    let kept = Kept { operation: digest, seq: at.seq, time: at.time, result };
                    session.keep(number, kept.clone());
                    ExecutionOutcome::Executed(kept)
                }
            };
            self.work = self.work.plus(REPLY_BYTE.times(outcome.reply_bytes()));
            outcomes.push(OperationOutcome { number, operation: digest, outcome });
        }
        outcomes
    }

    fn apply_and_trace(
        &mut self,
        at: &Moment,
        request: &RequestRef<'_>,
        number: RequestNumber,
        operation: &Blob,
        known_hashes: KnownHashes,
        protocol: &mut Protocol<'_>,
    ) -> Option<Blob> {
        let context = self.context(at, request.client);
        let first_change = self.changes.len();
        let result = self.apply(&context, operation, known_hashes, protocol)?;
        self.record_step(first_change, request.client, |name| StepCause::Request {
            client: request.client,
            name,
            key: request.key,
            session: request.session,
            number,
            operation: operation.clone(),
            result: result.clone(),
        });
        Some(result)
    }

    /// Takes the sessions of a listed client out of the cache.
    fn take_sessions(&mut self, client: ClientId) -> Option<Sessions> {
        if let Some(cached) = self.cached.get_mut(&client) {
            return Some(std::mem::take(&mut cached.sessions));
        }
        let cached = CachedClient { sessions: Sessions::default(), client: self.client(client)? };
        self.cached.insert(client, cached);
        Some(Sessions::load(&self.tree, client))
    }

    /// Executes a request whose operations are all for the service.
    pub fn execute(&mut self, at: &Moment, request: RequestRef<'_>) -> Vec<OperationOutcome> {
        self.execute_with(at, request, |_, _| None)
    }

    /// The clients of which sessions or numbers have expired since the last call.
    pub fn take_expired_clients(&mut self) -> BTreeSet<ClientId> {
        std::mem::take(&mut self.expired)
    }

    /// The highest `valid_from` of a client's evicted sessions (CL-15).
    pub fn floor(&self, client: ClientId) -> Seq {
        match self.cached.get(&client) {
            Some(cached) => cached.sessions.floor(),
            None => sessions::saved_floor(&self.tree, client),
        }
    }

    /// All sessions of a client, the least recently used first.
    pub fn sessions(&self, client: ClientId) -> Vec<SessionSummary> {
        let summarize = |session: &Session| SessionSummary {
            id: session.id(),
            acknowledged: session.acknowledged(),
            kept_bytes: session.kept_bytes(),
        };
        match self.cached.get(&client) {
            Some(cached) => cached.sessions.iter().map(summarize).collect(),
            None => Sessions::load(&self.tree, client).iter().map(summarize).collect(),
        }
    }

    /// The number up to which a session's numbers are acknowledged or expired. In an expired
    /// session, all are.
    pub fn acknowledged(&self, client: ClientId, session: SessionId) -> RequestNumber {
        match self.session(client, session) {
            Ok(session) => session.acknowledged(),
            Err(is_expired) => RequestNumber(if is_expired { u64::MAX } else { 0 }),
        }
    }

    /// The status of a session's request number.
    pub fn status(
        &self,
        client: ClientId,
        session: SessionId,
        number: RequestNumber,
    ) -> NumberStatus {
        match self.session(client, session) {
            Ok(session) if number <= session.acknowledged() => NumberStatus::Acknowledged,
            Ok(session) if session.has_kept(&self.tree, number) => NumberStatus::Executed,
            Err(true) => NumberStatus::Acknowledged,
            Ok(_) | Err(false) => NumberStatus::Open,
        }
    }

    /// A snapshot of the replies stored for a session.
    pub fn replies(&self, client: ClientId, session: SessionId) -> Replies {
        let session = self.session(client, session).ok().map(Cow::into_owned);
        Replies { session, tree: self.tree.clone() }
    }

    /// A snapshot of the service's data.
    pub fn reader(&self) -> Reader {
        Reader::new(Arc::clone(&self.service), self.limits, self.tree.clone())
    }

    /// Answers a read-only operation on the current state (RD-2).
    pub fn query(&self, client: ClientId, operation: &[u8]) -> QueryOutput {
        self.reader().query(client, operation)
    }

    fn context(&self, at: &Moment, client: ClientId) -> RawContext {
        let RequestLimits {
            data_bytes, party_percent, history_bytes, operation_work, leases, ..
        } = self.limits;
        let record = self.client(client);
        let rights = record.as_ref().map(|record| &record.rights);
        let may_write = rights.is_some_and(Rights::allow_some_write);
        let may_do_everything = rights.is_some_and(Rights::are_unlimited);
        let space = Space {
            data: data_bytes,
            history: history_bytes,
            client: rights.and_then(|rights| rights.max_bytes),
            party: party_bytes(data_bytes, party_percent),
            uses_party_quota: rights.is_some_and(Rights::use_party_quota),
            leases,
        };
        let cap = if may_do_everything { Work::of_time(operation_work) } else { CAP };
        let owner = record.map(|record| record.owner.clone()).unwrap_or_default();
        let Moment { seq, time } = *at;
        RawContext {
            client,
            owner,
            time,
            seq,
            space,
            may_do_everything,
            may_write,
            cap,
            protocol_version: self.limits.protocol_version,
        }
    }

    /// Applies an operation, and returns its result. None if the client was revoked.
    fn apply(
        &mut self,
        context: &RawContext,
        operation: &Blob,
        known_hashes: KnownHashes,
        protocol: &mut Protocol<'_>,
    ) -> Option<Blob> {
        let client = self.client(context.client)?;
        let mut registry =
            Registry::new(&*self.service, &self.tree, context, self.debts.retry_after(context));
        let result = protocol(operation, &mut registry);
        let is_charged = registry.is_charged;
        self.adopt(registry.finish(), context.seq);
        if result.is_some() {
            self.work = self.work.plus(COMMAND);
        }
        if is_charged && let Some(result) = &result {
            self.charge_command(context, &client, operation, result);
        }
        let result = result
            .or_else(|| clients::answer(&self.tree, operation))
            .unwrap_or_else(|| self.apply_metered(context, &client, operation, known_hashes).0);
        Some(self.limits.bounded(result, &*self.service).into())
    }

    /// Adopts the changes of a [`Registry`].
    fn adopt(&mut self, draft: Option<RegistryChanges>, seq: Seq) {
        if let Some(RegistryChanges { tree, clients, data }) = draft {
            self.tree = tree;
            self.changes.extend(data);
            for client in clients {
                self.follow_client(client, seq);
            }
        }
    }

    /// Moves debts and the ends of keys back with the agreed time (TM-6).
    pub fn set_time_back(&mut self, at: Moment, step: Span) {
        self.debts.set_time_back(&mut self.tree, step, at.seq);
        self.with_registry(at, |registry| registry.set_time_back(step));
    }

    /// Changes the protocol's entries outside of a command.
    pub fn with_registry(&mut self, at: Moment, change: impl FnOnce(&mut Registry<'_>)) {
        let context = self.context(&at, ClientId::NONE);
        let mut registry = Registry::new(&*self.service, &self.tree, &context, Span::ZERO);
        change(&mut registry);
        self.adopt(registry.finish(), at.seq);
    }

    /// The outcome of an operation that must not be executed now.
    ///
    /// The last place in bytes is reserved for the lowest open number (CL-8). The process
    /// acknowledges nothing above that number, so otherwise it might never be executed. An
    /// operation without room leaves none for the rest of its request, which keeps the order.
    fn outcome_without_execution(
        &self,
        session: &Session,
        number: RequestNumber,
        has_room: &mut bool,
    ) -> Option<ExecutionOutcome> {
        if number <= session.acknowledged() {
            return Some(ExecutionOutcome::Acknowledged);
        }
        if session.has_kept(&self.tree, number) {
            return Some(ExecutionOutcome::Repeated);
        }
        let bytes = session.kept_bytes();
        let limit = self.limits.kept_bytes;
        // We do not know the result yet, so it needs a place for the largest one. The last place is
        // for the lowest open number. Without that, results that the process cannot acknowledge yet
        // could keep out the very operation that it waits for (CL-8).
        let place = self.limits.result_bytes.saturating_add(REPLY_OVERHEAD);
        let free_places = limit.saturating_sub(bytes) / place;
        let fits =
            || free_places > 1 || (free_places == 1 && session.is_lowest_open(&self.tree, number));

        // After one refusal, the rest of the request is refused too, to keep its order (CL-7).
        *has_room = *has_room && fits();
        (!*has_room)
            .then_some(ExecutionOutcome::Refused(SessionRefusal::TooMuchKept { bytes, limit }))
    }
}

impl fmt::Debug for State {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("State")
            .field("entries", &self.tree.len())
            .field("limits", &self.limits)
            .finish_non_exhaustive()
    }
}

/// The operations with their numbers, up to the overflow of numbers.
fn numbered<'a>(request: &RequestRef<'a>) -> impl Iterator<Item = (RequestNumber, &'a Blob)> {
    let first = request.first;
    let operations = request.operations.iter();
    (0..).zip(operations).map_while(move |(index, operation)| {
        first.checked_plus(index).map(|number| (number, operation))
    })
}

/// The key of a system entry in the tree.
pub fn system_key(name: &[u8]) -> Vec<u8> {
    key_in(SYSTEM, &[name])
}

/// The key of a system entry that the protocol may write.
pub(super) fn protocol_key(name: &[u8]) -> Vec<u8> {
    assert!(!name.starts_with(OWN_NAMES), "the name is reserved for the state's own entries");
    system_key(name)
}
