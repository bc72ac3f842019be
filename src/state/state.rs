//! The replicated state, and the rules that execute each operation at most once.
//!
//! # The tree
//!
//! | first byte of the key | owner |
//! | --- | --- |
//! | `00` | the system: entries of the protocol; below `service/`, the limits and the listed clients |
//! | `01` | the clients' sessions ([`super::session`]) |
//! | `02` | the service's data ([`super::data`]) |
//!
//! After sealing, the tree and its digest cover everything that affects later requests. Between
//! two checkpoints, session changes are kept outside the tree, because that is faster. All
//! replicas seal the state at each checkpoint.
//!
//! # Execution of a request
//!
//! 1. A malformed request has no effect: each of its operations is refused. That is a request of
//!    an unlisted client, a request that is empty or above a limit, or one with impossible numbers
//!    (CL-4).
//! 2. The client's acknowledged number rises to that of the request, and replies up to it are
//!    deleted (CL-5).
//! 3. The operations are executed in order. An operation whose number was executed before returns
//!    the stored reply. One above the window, or without room for its result, is refused, and so
//!    are all later ones in the request (CL-7, CL-8). A refusal is not stored.

#[cfg(test)]
mod tests;

pub use super::limits::{Limits, Refusal};

use super::clients::{self, ClientRecord, Clients, client_in, put_client};
use super::data::{Data, data_range};
use super::namespace::{SYSTEM, key_in};
use super::reader::{Reader, Replies};
use super::session::{self, Kept, Session};
use super::timers::{self, Timer};
use super::tree::{KeyRange, Tree};
use super::{Context, QueryOutput, RawService, Space};
use quorate_core::types::{
    ClientId, Digest, Epoch, ReplicaId, RequestNumber, Seq, SessionId, Timestamp,
};
use quorate_core::wire::{self, Blob, MAX_BYTES};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The prefix of system entries that belong to this module.
const OWN_NAMES: &[u8] = b"service/";

const LIMITS: &[u8] = b"service/limits";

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
    /// The client's session.
    pub session: SessionId,
    /// The number of the first operation. The others have the numbers that follow.
    pub first: RequestNumber,
    /// The client has received all replies up to this number.
    pub acknowledged: RequestNumber,
    /// The operations in order.
    pub operations: &'a [Blob],
}

/// The outcome of one operation of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Executed {
    /// The number of the operation.
    pub number: RequestNumber,
    /// The digest of the requested operation and its session.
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
    /// The client had acknowledged the number, so there is no reply.
    Acknowledged,
    /// The operation was not executed.
    Refused(Refusal),
}

/// The status of a client's request number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NumberStatus {
    /// The client acknowledged the number. It will not be executed any more.
    Acknowledged,
    /// An operation with this number was executed, and its reply is stored.
    Executed,
    /// The number can still be executed.
    Open,
    /// The number is above the window and would be refused.
    BeyondWindow,
}

/// The tree does not contain a state of this version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a readable state: another version wrote it, or it is not the state of a replica")]
pub struct NotAState;

/// The replicated state and its service. A clone is a snapshot.
#[derive(Clone)]
pub struct State {
    service: Arc<dyn RawService>,
    limits: Limits,
    tree: Tree,
    cached: BTreeMap<ClientId, CachedSession>,
}

/// Executes an operation that is not for the service. None if it is for the service.
type Protocol<'a> = dyn FnMut(&[u8], &mut Clients<'_>) -> Option<Vec<u8>> + 'a;

/// The cached session of a client.
#[derive(Clone)]
struct CachedSession {
    session: Session,
    client: Arc<ClientRecord>,
}

impl State {
    /// The state of a new cluster with these clients.
    pub fn genesis(
        service: Arc<dyn RawService>,
        limits: Limits,
        clients: impl IntoIterator<Item = ClientId>,
    ) -> State {
        let mut state = State::with_tree(service, limits, Tree::new());
        state.set_limits(limits, Seq::GENESIS);
        for client in clients {
            state.set_client(client, ClientRecord::default(), Seq::GENESIS);
        }
        state
    }

    /// Restores the state from a tree that was read from disk or transferred.
    pub fn from_tree(service: Arc<dyn RawService>, tree: Tree) -> Result<State, NotAState> {
        let stored = tree.get(&system_key(LIMITS)).ok_or(NotAState)?;
        let limits: Limits = wire::decode(&stored.value, MAX_BYTES).map_err(|_| NotAState)?;
        Ok(State::with_tree(service, limits, tree))
    }

    fn with_tree(service: Arc<dyn RawService>, limits: Limits, tree: Tree) -> State {
        State { service, limits, tree, cached: BTreeMap::new() }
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
            cached.session.seal(&mut self.tree, *client, seq);
        }
        &self.tree
    }

    /// The digest of the current state, for comparisons at the same sequence number. It may differ
    /// from the digest of every checkpoint.
    pub fn digest(&self) -> Digest {
        self.clone().seal(Seq(u64::MAX)).digest()
    }

    /// The current limits.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Sets the limits for later requests. Stored results are kept even if they exceed the new
    /// limits.
    pub fn set_limits(&mut self, limits: Limits, seq: Seq) {
        self.limits = limits;
        self.tree.put(&system_key(LIMITS), wire::encode(&limits).into(), seq);
    }

    /// Adds or changes a client. Its next request is judged by this record. The session of a revoked
    /// client is deleted.
    pub fn set_client(&mut self, client: ClientId, record: ClientRecord, seq: Seq) {
        put_client(&mut self.tree, client, &record, seq);
        if record.is_revoked {
            self.cached.remove(&client);
            session::remove(&mut self.tree, client, seq);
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

    /// Whether a timer still runs since this start, and a replica has not reported its end in this epoch.
    pub fn lacks_report(&self, timer: u64, replica: ReplicaId, epoch: Epoch, started: Seq) -> bool {
        let timer = timers::get(&self.tree, timer);
        timer.is_some_and(|timer| timer.lacks_report(replica, epoch, started))
    }

    /// Counts a replica's report of the end of a timer. It ends after `needed` reports (TM-3).
    /// Returns the number of entries that this has read or changed.
    pub fn report_timer(
        &mut self,
        at: &Moment,
        id: u64,
        (replica, epoch, started): (ReplicaId, Epoch, Seq),
        needed: usize,
    ) -> u64 {
        let timer = timers::get(&self.tree, id);
        let timer = timer.filter(|timer| timer.lacks_report(replica, epoch, started));
        let Some(mut timer) = timer else { return 0 };
        if timer.report(replica, epoch) < needed {
            timers::put(&mut self.tree, id, &timer, at.seq);
            return 1;
        }
        timers::stop(&mut self.tree, id, at.seq);
        let context = self.context(at, ClientId::NONE);
        let mut data = Data::new(&mut self.tree, at.seq);
        self.service.timer_ended(&context, id, &mut data);
        data.work()
    }

    /// The session of a client, cached or loaded.
    fn session(&self, client: ClientId) -> Cow<'_, Session> {
        match self.cached.get(&client) {
            Some(cached) => Cow::Borrowed(&cached.session),
            None => Cow::Owned(Session::load(&self.tree, client)),
        }
    }

    /// The system entry with this name.
    pub fn system(&self, name: &[u8]) -> Option<&Blob> {
        self.tree.get(&system_key(name)).map(|entry| &entry.value)
    }

    /// Sets a system entry of the protocol.
    ///
    /// # Panics
    /// If the name begins with `service/`, which is reserved for this module.
    pub fn set_system(&mut self, name: &[u8], value: Blob, seq: Seq) {
        assert!(!name.starts_with(OWN_NAMES), "the name is reserved for the state's own entries");
        self.tree.put(&system_key(name), value, seq);
    }

    /// Executes a request, and returns the outcome of each operation in order.
    ///
    /// Operations whose numbers would overflow are left out. `protocol` executes operations that are
    /// not for the service. The caller has checked that the client signed the request.
    pub fn execute_with(
        &mut self,
        at: &Moment,
        request: RequestRef<'_>,
        mut protocol: impl FnMut(&[u8], &mut Clients<'_>) -> Option<Vec<u8>>,
    ) -> Vec<Executed> {
        if request.operations.is_empty() {
            return Vec::new();
        }
        let session = self.session(request.client);
        if let Err(refusal) = self.require_well_formed(&session, &request) {
            return refuse_all(&request, refusal);
        }
        let mut session = match self.cached.get_mut(&request.client) {
            Some(cached) => std::mem::take(&mut cached.session),
            None => Session::load(&self.tree, request.client),
        };
        session.acknowledge(&mut self.tree, request.client, request.acknowledged, at.seq);
        let executed = numbered(&request)
            .map(|(number, operation)| {
                let context = self.context(at, request.client);
                let requested = || request.session.digest_of(operation);
                let protocol = &mut protocol;
                self.execute_operation(
                    &context,
                    &mut session,
                    number,
                    operation,
                    requested,
                    protocol,
                )
            })
            .collect();
        // A revoked client has no session.
        if let Some(client) = self.client(request.client) {
            self.cached.insert(request.client, CachedSession { session, client });
        }
        executed
    }

    /// Executes a request whose operations are all for the service.
    pub fn execute(&mut self, at: &Moment, request: RequestRef<'_>) -> Vec<Executed> {
        self.execute_with(at, request, |_, _| None)
    }

    /// The client's acknowledged number.
    pub fn floor(&self, client: ClientId) -> RequestNumber {
        self.session(client).record().acknowledged
    }

    /// The client's highest executed number. A client that lost its numbers continues above it.
    pub fn highest(&self, client: ClientId) -> RequestNumber {
        self.session(client).record().highest
    }

    /// The status of a client's request number.
    pub fn status(&self, client: ClientId, number: RequestNumber) -> NumberStatus {
        let session = self.session(client);
        if number <= session.record().acknowledged {
            return NumberStatus::Acknowledged;
        }
        if session.has_kept(&self.tree, client, number) {
            return NumberStatus::Executed;
        }
        if number > session.window_end(self.limits.window) {
            return NumberStatus::BeyondWindow;
        }
        NumberStatus::Open
    }

    /// The stored reply for a client's request number.
    pub fn kept(&self, client: ClientId, number: RequestNumber) -> Option<Kept> {
        self.session(client).kept(&self.tree, client, number)
    }

    /// A snapshot of the replies stored for a client.
    pub fn replies(&self, client: ClientId) -> Replies {
        let session = self.session(client).into_owned();
        Replies { client, session, tree: self.tree.clone() }
    }

    /// A snapshot of the service's data.
    pub fn reader(&self) -> Reader {
        Reader::new(Arc::clone(&self.service), self.limits, self.tree.clone())
    }

    /// The service's data in an earlier tree.
    pub fn reader_of(&self, tree: Tree) -> Reader {
        Reader::new(Arc::clone(&self.service), self.limits, tree)
    }

    /// Answers a read-only operation on the current state (RD-2).
    pub fn query(&self, client: ClientId, operation: &[u8]) -> QueryOutput {
        self.reader().query(client, operation)
    }

    /// The keys of the tree that prove the answer; none if the operation cannot be proved.
    pub fn proof_range(&self, operation: &[u8]) -> Option<KeyRange> {
        self.service.proof_range(operation).map(|range| data_range(&range))
    }

    fn context(&self, at: &Moment, client: ClientId) -> Context {
        let Limits { data_bytes, history_bytes, .. } = self.limits;
        let record = self.client(client);
        let max_bytes = record.as_ref().and_then(|client| client.rights.max_bytes);
        let may_write = record.as_ref().is_some_and(|client| client.rights.allow_some_write());
        let may_do_everything = record.is_some_and(|client| client.rights.are_unlimited());
        let space = Space { data: data_bytes, history: history_bytes, client: max_bytes };
        Context { client, time: at.time, seq: at.seq, space, may_do_everything, may_write }
    }

    /// Refuses malformed requests.
    fn require_well_formed(
        &self,
        session: &Session,
        request: &RequestRef<'_>,
    ) -> Result<(), Refusal> {
        if self.client(request.client).is_none() {
            return Err(Refusal::Unlisted);
        }
        self.require_within_limits(request.operations)?;
        let count = request.operations.len() as u64;
        if request.first.checked_plus(count.saturating_sub(1)).is_none() {
            return Err(Refusal::NumbersEnd);
        }
        if request.acknowledged >= request.first {
            return Err(Refusal::AcknowledgesItself);
        }
        let limit = session.max_acknowledged(self.limits.window);
        if request.acknowledged > limit {
            return Err(Refusal::AcknowledgesTooFar { limit });
        }
        Ok(())
    }

    fn require_within_limits(&self, operations: &[Blob]) -> Result<(), Refusal> {
        let count = operations.len() as u64;
        let limit = self.limits.bundle_operations;
        if count > limit {
            return Err(Refusal::BundleTooLong { operations: count, limit });
        }
        let limit = self.limits.operation_bytes;
        let largest = operations.iter().map(|operation| operation.len() as u64).max();
        if let Some(bytes) = largest.filter(|bytes| *bytes > limit) {
            return Err(Refusal::OperationTooLarge { bytes, limit });
        }
        let limit = self.limits.bundle_bytes;
        let bytes = operations.iter().map(|operation| operation.len() as u64).sum();
        if bytes > limit {
            return Err(Refusal::BundleTooLarge { bytes, limit });
        }
        Ok(())
    }

    fn execute_operation(
        &mut self,
        context: &Context,
        session: &mut Session,
        number: RequestNumber,
        operation: &Blob,
        requested: impl Fn() -> Digest,
        protocol: &mut Protocol<'_>,
    ) -> Executed {
        let Some(client) = self.client(context.client) else {
            let outcome = ExecutionOutcome::Refused(Refusal::Unlisted);
            return Executed { number, operation: requested(), outcome };
        };
        if number <= session.record().acknowledged {
            return Executed {
                number,
                operation: requested(),
                outcome: ExecutionOutcome::Acknowledged,
            };
        }
        if session.has_kept(&self.tree, context.client, number) {
            return Executed {
                number,
                operation: requested(),
                outcome: ExecutionOutcome::Repeated,
            };
        }
        if let Err(refusal) = self.require_room(context.client, session, number) {
            return Executed {
                number,
                operation: requested(),
                outcome: ExecutionOutcome::Refused(refusal),
            };
        }
        let mut clients = Clients::new(&self.tree, context.time);
        let result = protocol(operation, &mut clients);
        for (client, record) in clients.into_changed() {
            self.set_client(client, record, context.seq);
        }
        let result = result.or_else(|| clients::answer(&self.tree, operation));
        let result = result.unwrap_or_else(|| {
            let is_allowed = client.require(|| self.service.touches(context.client, operation));
            let is_renewal = || self.service.is_renewal(operation);
            match is_allowed.and_then(|()| clients::require_rate(session, context.time, is_renewal))
            {
                Ok(()) => {
                    let mut data = Data::new(&mut self.tree, context.seq);
                    let result = self.service.apply(context, operation, &mut data);
                    session.pay(client.rights.max_rate, data.work(), context.time);
                    result
                }
                Err(denial) => self.service.refusal(denial),
            }
        });
        let result = self.limits.bounded(result, &*self.service).into();
        let kept = Kept { operation: requested(), seq: context.seq, result };
        session.keep(number, kept.clone());
        Executed { number, operation: kept.operation, outcome: ExecutionOutcome::Executed(kept) }
    }

    /// Requires room for another reply in the window and in bytes.
    ///
    /// The last place in bytes is reserved for the lowest open number (CL-8). The client
    /// acknowledges nothing above that number, so otherwise it might never be executed. A rule
    /// that fails for an operation also fails for the rest of the request, which keeps the order.
    fn require_room(
        &self,
        client: ClientId,
        session: &Session,
        number: RequestNumber,
    ) -> Result<(), Refusal> {
        let last = session.window_end(self.limits.window);
        if number > last {
            return Err(Refusal::BeyondWindow { last });
        }
        let (bytes, limit) = (session.record().kept_bytes, self.limits.kept_bytes);
        let with_result = bytes.saturating_add(self.limits.result_bytes);
        let with_reserve = with_result.saturating_add(self.limits.result_bytes);
        let has_room = with_reserve <= limit
            || with_result <= limit && session.is_lowest_open(&self.tree, client, number);
        if has_room { Ok(()) } else { Err(Refusal::TooMuchKept { bytes, limit }) }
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

fn refuse_all(request: &RequestRef<'_>, refusal: Refusal) -> Vec<Executed> {
    numbered(request)
        .map(|(number, operation)| Executed {
            number,
            operation: request.session.digest_of(operation),
            outcome: ExecutionOutcome::Refused(refusal),
        })
        .collect()
}

/// The key of a system entry in the tree.
pub fn system_key(name: &[u8]) -> Vec<u8> {
    key_in(SYSTEM, &[name])
}
