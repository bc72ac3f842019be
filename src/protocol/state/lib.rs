//! The state of which every replica keeps an identical copy, and the interface of the services that
//! run on it. A **service** is the application that the cluster replicates, such as the key-value
//! store.
//!
//! - [`RawService`] is a service on bytes. Applications use the crate `quorate-service` instead.
//! - [`State`] executes requests. It holds the service's data and the clients' sessions.
//! - [`work`] counts what the service does, so that clients pay for it.
//! - [`tree`] is the authenticated map that stores the state, with snapshots and proofs.
//!
//! Everything here is deterministic: replicas that execute the same requests have the same state,
//! byte for byte.

mod base;
pub mod clients;
mod consortium;
pub mod data;
mod debts;
mod denial;
mod fingerprint;
mod limits;
pub mod namespace;
pub mod policy;
pub mod reader;
mod registry;
pub mod rights;
pub mod session;
mod sessions;
pub mod state;
pub mod stream;
pub mod timers;
pub mod tree;
pub mod versions;
pub mod work;

pub use base::{Base, BaseError};
pub use clients::{ClientKeys, ClientRecord, Owner};
pub use data::{RawData, RawSnapshot, StoredValue};
pub use debts::Debt;
pub use denial::Denial;
pub use fingerprint::{Fingerprint, StatePart};
pub use limits::party_bytes;
pub use policy::{Amendment, Policy, PolicyRefusal, Protection, Reassignment};
pub use reader::{Reader, Replies};
pub use registry::{ClientRefusal, Registry};
pub use rights::{Right, Rights, Touched};
pub use session::{Kept, REPLY_OVERHEAD};
pub use sessions::SessionSummary;
pub use state::{
    ExecutionOutcome, ExecutionStep, KeyWrite, Moment, NotAStateError, NumberStatus,
    OperationOutcome, RequestLimits, RequestRef, SessionRefusal, State, StepCause,
};
pub use tree::{Entry, KeyRange, Tree};
pub use work::Work;

/// The highest revision with which a restored cluster may start. No store can write often enough to
/// get from here to 2^53, above which jq and JavaScript round the revisions in JSON.
pub const MAX_RESTORED_REVISION: Frozen<u64> = 1 << 52;

use quorate_core::types::{ClientId, Seq, Timestamp};
use quorate_core::{Frozen, wire};

/// The circumstances of an operation. They are the same on every replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawContext {
    /// The client that signed the operation. The client is listed; the service decides what it may
    /// do.
    pub client: ClientId,
    /// The owner of that client.
    pub owner: Owner,
    /// The agreed time. It decreases only after wrong clocks (TM-6).
    pub time: Timestamp,
    /// The sequence number of the batch, which all operations in the batch share.
    pub seq: Seq,
    /// The space for data.
    pub space: Space,
    /// Whether the client may read and write all keys.
    pub may_do_everything: bool,
    /// Whether the client may write any key.
    pub may_write: bool,
    /// The work at which the operation is stopped (WK-1).
    pub cap: Work,
    /// The protocol version of the epoch. A rule that a later version changes must ask for it.
    pub protocol_version: u16,
}

/// How much data a service may store. It refuses operations that would need more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Maximum bytes of current data.
    pub data: u64,
    /// Bytes of earlier versions of the data, above which the oldest are deleted.
    pub history: u64,
    /// Maximum bytes of data that the client of the operation wrote; none if there is no limit.
    pub client: Option<u64>,
    /// Maximum bytes of data that count against the quota of one party (CM-12).
    pub party: u64,
    /// Whether the keys that the client writes count against its party's quota.
    pub uses_party_quota: bool,
    /// Maximum leases of all clients.
    pub leases: u64,
}

/// The answer to a quorum read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryOutput {
    /// The result, in the service's encoding.
    pub result: Vec<u8>,
    /// The sequence number at which the data last changed. Matching answers must agree on it
    /// (RD-2).
    pub changed: Seq,
    /// The work of answering (WK-1).
    pub work: Work,
}

/// The [name](RawService::name) of the key-value store.
pub const STORE_NAME: &str = "quorate-store";

/// A replicated service whose operations and results are bytes.
///
/// The key-value store implements this trait directly. Applications implement
/// `quorate_service::Service`, whose documentation states the rules for both: be deterministic, and
/// never panic. In addition:
///
/// - [`RawService::apply`] must answer queries, too: a client orders a query if the replicas'
///   answers differ.
/// - [`RawService::touches`] must name every key that the operation reads or writes.
/// - Keys have at most [`data::MAX_KEY_BYTES`], results at most [`RequestLimits::result_bytes`].
pub trait RawService: Send + Sync {
    /// Tells this service's data and replicas from those of other services.
    fn name(&self) -> &'static str {
        STORE_NAME
    }

    /// The version of the service's own code, if it is not a part of Quorate.
    fn version(&self) -> Option<&'static str> {
        None
    }

    /// Describes an operation and its result for a person, if the service has types of its own.
    fn describe(&self, _operation: &[u8], _result: &[u8]) -> Option<(String, String)> {
        None
    }

    /// Describes the request over which the service's own code has panicked, if it has.
    fn panic_report(&self) -> Option<&str> {
        None
    }

    /// Applies an operation and returns its result.
    ///
    /// The replica also calls it for read-only operations that are ordered like writes (RD-1).
    /// [`RawData::snapshot`] lets them share the code of [`RawService::query`].
    fn apply(&self, context: &RawContext, operation: &[u8], data: &mut RawData<'_>) -> Vec<u8>;

    /// Answers a read-only operation on executed data, and refuses operations that write (RD-2).
    ///
    /// A query has no agreed time. Refuse operations that need it: clients can send them with
    /// `Client::read_ordered`, and [`RawService::apply`] answers them.
    fn query(&self, client: ClientId, operation: &[u8], data: &RawSnapshot<'_>) -> Vec<u8>;

    /// The keys that an operation reads and writes. A client must have the rights to all of them
    /// (CM-4).
    ///
    /// By default, these are all keys. So only clients with all rights can use a service that does
    /// not implement this. Return nothing for malformed operations, which the service refuses
    /// itself.
    fn touches(&self, _client: ClientId, _owner: &Owner, _operation: &[u8]) -> Vec<Touched> {
        vec![Touched::read(KeyRange::all()), Touched::written(KeyRange::all())]
    }

    /// Whether an operation renews something that ends otherwise, such as a lease. It is then
    /// accepted despite the client's debt for a while (WK-2). This is not metered, so it must take
    /// constant time.
    fn is_renewal(&self, _operation: &[u8]) -> bool {
        false
    }

    /// The keys whose changes a query waits for, if its answer is not known yet. None for most
    /// queries.
    ///
    /// The replica asks again when one of the keys has changed. The answer must not depend on the
    /// time at which it is given: so it matches those of other replicas, which may be ahead.
    fn awaits(&self, _operation: &[u8], _data: &RawSnapshot<'_>) -> Option<Vec<KeyRange>> {
        None
    }

    /// The events of a topic after a position: about `max_bytes`, and at least one if there is any
    /// (RD-8). None if the service refuses, or has no watches.
    ///
    /// The events must depend only on the topic and the agreed history.
    fn changes(
        &self,
        _topic: &stream::Topic,
        _from: stream::Position,
        _max_bytes: u64,
        _data: &RawSnapshot<'_>,
    ) -> Option<stream::TopicChanges> {
        None
    }

    /// Acts on the end of a timer that [`RawData::start_timer`] has started.
    ///
    /// A timer never ends before its time has passed since the operation that started it. It may
    /// end seconds later. No client has caused this: [`RawContext::client`] is [`ClientId::NONE`].
    fn timer_ended(&self, _context: &RawContext, _timer: u64, _data: &mut RawData<'_>) {}

    /// The latest revision, if the service gives its clients numbers that must never go back.
    fn revision(&self, _data: &RawSnapshot<'_>) -> Option<u64> {
        None
    }

    /// Prepares restored data for a new cluster, which continues at this revision (RS-3), at most
    /// [`MAX_RESTORED_REVISION`]. It is called only if the service has a [`RawService::revision`].
    fn restore(&self, _revision: u64, _data: &mut RawData<'_>) {}

    /// Whether no key has this prefix. None if the service does not enforce policies (PO-2).
    fn is_unused(&self, _prefix: &[u8], _data: &RawSnapshot<'_>) -> Option<bool> {
        None
    }

    /// Deletes or reassigns distinct keys as a proposal demands, or refuses and changes nothing
    /// (PO-6). Each amendment comes with the client that counts as its writer. The client of the
    /// context has carried the last approval.
    fn amend(
        &self,
        _amendments: &[(&Amendment, ClientId)],
        _context: &RawContext,
        _data: &mut RawData<'_>,
    ) -> Result<(), PolicyRefusal> {
        Err(PolicyRefusal::Unsupported)
    }

    /// Whether the data holds a WebAssembly module, as only the key-value store of release 0.7 can
    /// (PO-7).
    fn has_modules(&self, _data: &RawSnapshot<'_>) -> bool {
        false
    }

    /// Numbers about the service's data, with short names, for operators.
    fn statistics(&self, _data: &RawSnapshot<'_>) -> Vec<(&'static str, u64)> {
        Vec::new()
    }

    /// The bytes that count against the quota of each party that uses any (CM-12), for operators.
    /// `None` if the service has no quotas.
    fn party_usage(&self, _data: &RawSnapshot<'_>) -> Option<Vec<(Owner, u64)>> {
        None
    }

    /// Encodes a denial as a result of this service. Do not include its message: results are part
    /// of the checkpoint digest, so they must not change between releases.
    fn refusal(&self, denial: Denial) -> Vec<u8> {
        wire::encode(&denial)
    }
}
