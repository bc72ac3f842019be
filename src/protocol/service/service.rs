//! The trait that applications implement.

use crate::{Data, KeyRange, Snapshot, Touched};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;
use std::time::Duration;

/// The client that has sent an operation or a query.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Caller {
    /// The number of the client, as `client list` shows it.
    pub client: u32,
    /// The name of the party that owns this client, if one does. A party may have many clients, and
    /// replace them, so rules about organisations should use this.
    pub party: Option<String>,
}

/// The circumstances of an operation. They are the same on every replica.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Context {
    /// The client that signed the operation.
    pub caller: Caller,
    /// The agreed time since the Unix epoch. It decreases only if wrong clocks had moved it into
    /// the future, and were corrected. Timers do not depend on it.
    pub time: Duration,
}

/// The circumstances in which a timer has expired. No client has caused that.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Expiry {
    /// The number that was passed to [`Data::start_timer`].
    pub timer: u64,
    /// The agreed time since the Unix epoch.
    pub time: Duration,
}

/// A replicated service: a deterministic state machine over its own keys and values.
///
/// The replicas agree on one order of all operations, and each replica calls [`Service::apply`] for
/// them in that order. To answer distant clients sooner, a replica may also call it ahead of time,
/// on another thread and on a copy of the data, even for an operation that is never decided.
///
/// # Rules
///
/// - **Be deterministic.** The same operation on the same data must have the same result and the
///   same effect on every replica. Use no clock, no random numbers and no `HashMap` or `HashSet`,
///   and keep no state outside [`Data`].
/// - **Never panic.** Clients may send any value of your types, and a panic stops every replica.
///   Use checked arithmetic.
/// - **Let accesses unwind.** A request that reads or writes too much is stopped by unwinding, and
///   fails with [`Denial::TooMuchWork`](crate::Denial::TooMuchWork). Do not catch panics, and do
///   not access the data in a destructor. See [below](#why-accesses-unwind) for the reason.
/// - **Keep results stable.** Results and errors are part of the replicated state, and old and new
///   code run side by side during an upgrade. Return enums, not messages. To change the behaviour,
///   store a version in the data, and let an operation raise it after all replicas are upgraded.
///   Your first release should already read that version, and know that operation.
///   The same holds for the keys that you access, because replicas must count the same work.
/// - **Bound your data.** It is held in memory, and only your service can refuse to add more.
/// - **Box large variants** in the lists of operations and queries. One byte of a request can
///   become one list element in memory.
///
/// # Why accesses unwind
///
/// The limit on work protects the other clients from your service, so it must not depend on your
/// code. If each access returned a `Result`, a service that ignored one error, or read a range
/// through an iterator adapter, would go on with missing data, and could keep every replica busy
/// for ever. Unwinding stops it at the same access on all replicas, and its changes are rolled back.
/// The price is that a replica cannot be built with `panic = "abort"`, which the compiler will tell
/// you. This behaviour is part of the stable API.
///
/// # Encoding
///
/// All types are encoded with bincode, by position and without names: add enum variants at the end,
/// and do not add or reorder fields. Serde's `flatten`, `untagged`, `tag` and `skip_serializing_if`
/// do not work. Malformed input never reaches the service. That includes trailing bytes, and values
/// that are nested more than 64 levels deep.
pub trait Service: Send + Sync + 'static {
    /// The name of the service. A replica refuses to start with the data of a service that has
    /// another name, and `status` points out a replica that runs one.
    const NAME: &'static str;
    /// The version of your code, usually `env!("CARGO_PKG_VERSION")`. `status` shows it for each
    /// replica, so that you can tell when all of them are upgraded.
    const VERSION: &'static str;

    /// A request that may change the data. If the service panics over it, the replica logs its
    /// `Debug` output.
    type Operation: Serialize + DeserializeOwned + Debug;
    /// The result of a successful operation.
    type Output: Serialize + DeserializeOwned;
    /// Why the service refuses an operation.
    type Error: Serialize + DeserializeOwned;
    /// A request that only reads.
    type Query: Serialize + DeserializeOwned + Debug;
    /// The result of a query.
    type Response: Serialize + DeserializeOwned;

    /// Executes an operation. If it returns an error, its changes are rolled back.
    fn apply(
        &self,
        context: &Context,
        operation: Self::Operation,
        data: &mut Data<'_>,
    ) -> Result<Self::Output, Self::Error>;

    /// Answers a client's query. Queries have no agreed time: a read that needs it is an operation.
    fn query(&self, caller: &Caller, query: Self::Query, data: &Snapshot<'_>) -> Self::Response;

    /// All keys that an operation may read or write. The client needs access to them (CM-4).
    /// Any other access fails the operation.
    ///
    /// By default, these are all keys, so only clients with full access can send operations.
    fn operation_keys(&self, _caller: &Caller, _operation: &Self::Operation) -> Vec<Touched> {
        vec![Touched::read(KeyRange::all()), Touched::written(KeyRange::all())]
    }

    /// A range with all keys that a query may read. The client needs read access to it.
    ///
    /// By default, a query may read any key.
    fn query_keys(&self, _caller: &Caller, _query: &Self::Query) -> Option<KeyRange> {
        None
    }

    /// Called when a timer of [`Data::start_timer`] expires.
    ///
    /// If it reads or writes too much, its changes are rolled back, and it is not called again.
    fn timer_expired(&self, _expiry: &Expiry, _data: &mut Data<'_>) {}
}
