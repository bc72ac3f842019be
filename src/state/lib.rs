//! The replicated state, and the services that run on it.
//!
//! - [`Service`] is the trait that you implement to replicate your own application.
//! - [`kv`] is the key-value service that comes with Quorate.
//! - [`State`] executes requests. It holds the service's data and the clients' sessions.
//! - [`tree`] is the authenticated map that stores the state, with snapshots and proofs.
//!
//! Everything here is deterministic: replicas that execute the same requests have the same state, byte
//! for byte.

pub mod clients;
pub mod data;
mod denial;
mod limits;
pub mod namespace;
pub mod reader;
pub mod rights;
pub mod session;
pub mod state;
pub mod timers;
pub mod tree;

pub use clients::{ClientChange, ClientKeys, ClientRecord, ClientRefusal, Clients};
pub use data::{Data, View};
pub use denial::Denial;
pub use reader::{Reader, Replies};
pub use rights::{Right, Rights, Touched};
pub use session::Kept;
pub use state::{
    Executed, Limits, Moment, NotAState, NumberStatus, Outcome, Refusal, RequestRef, State,
};
pub use tree::{Entry, KeyRange, Tree};

use quorate_core::types::{ClientId, Seq, Timestamp};
use quorate_core::wire::{self, Blob};

/// The circumstances of an operation. They are the same on every replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Context {
    /// The client that signed the operation. The client is listed; the service decides what it may
    /// do.
    pub client: ClientId,
    /// The agreed time. It never decreases.
    pub time: Timestamp,
    /// The sequence number of the batch, which all operations in the batch share.
    pub seq: Seq,
    /// The space for data.
    pub space: Space,
    /// Whether the client may read and write all keys.
    pub may_do_everything: bool,
    /// Whether the client may write any key.
    pub may_write: bool,
}

/// How much data a service may store. It refuses operations that would need more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Maximum bytes of present data.
    pub data: u64,
    /// Bytes of earlier versions of the data, above which the oldest are deleted.
    pub history: u64,
    /// Maximum bytes of data that the client of the operation wrote; none if there is no limit.
    pub client: Option<u64>,
}

/// The answer to a quorum read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The result, in the service's encoding.
    pub result: Vec<u8>,
    /// The sequence number at which the data last changed. Matching answers must agree on it
    /// (RD-2).
    pub changed: Seq,
}

/// A replicated service: a deterministic state machine over its own keys and values.
///
/// Implement this trait to replicate your own application. The replicas agree on one order of all
/// operations, and each replica calls [`Service::apply`] for them in that order. Operations and results
/// are bytes in an encoding of your choice.
///
/// # Requirements
///
/// - **Determinism.** The same operation on the same data must have the same result and the same
///   effect on every replica. Use no clock, no random numbers and no hash map's order, and store
///   nothing outside `data`. The agreed time is [`Context::time`].
/// - **No panics.** Clients may send any bytes, and a panic would stop every replica.
/// - **Refusals without effect.** To refuse an operation, return an error code, and leave the data
///   unchanged. Results are part of the replicated state: rewording a stored message makes replicas diverge.
/// - **Reads.** [`Service::apply`] must answer queries, too: `Client::read` orders a query if the
///   replicas' answers differ.
/// - **Rights.** [`Service::touches`] must name every key that the operation reads or writes.
/// - **Limits.** Keys have at most [`data::MAX_KEY_BYTES`], results at most [`Limits::result_bytes`].
///   If a result is longer, the client gets a refusal, although the operation took effect.
/// - **Upgrades.** While replicas are upgraded one at a time, old and new code must have the same
///   results. To change the behaviour, store its version in `data`, and let an operation raise it
///   after all replicas are upgraded.
///
/// # Example
///
/// A ledger in which each client owns the account with its number. A client can transfer money from its
/// own account, and read any balance.
///
/// ```
/// use quorate_state::{Context, Data, KeyRange, Limits, Moment, Outcome};
/// use quorate_state::{RequestRef, Service, State, View};
/// use quorate_core::types::{ClientId, RequestNumber, Seq, SessionId, Timestamp};
/// use quorate_core::wire::{self, Blob};
/// use std::sync::Arc;
///
/// struct Ledger;
///
/// const INITIAL_BALANCE: u64 = 100;
///
/// const TRANSFERRED: u8 = 0;
/// const SAME_ACCOUNT: u8 = 1;
/// const INSUFFICIENT_BALANCE: u8 = 2;
/// const OVERFLOW: u8 = 3;
/// const MALFORMED: u8 = 4;
///
/// /// Decodes a stored balance. Accounts without one have the initial balance.
/// fn balance(stored: Option<&[u8]>) -> u64 {
///     let bytes = stored.and_then(|bytes| bytes.try_into().ok());
///     bytes.map_or(INITIAL_BALANCE, u64::from_le_bytes)
/// }
///
/// impl Service for Ledger {
///     /// Executes a transfer: the recipient's account and the amount.
///     fn apply(&self, context: &Context, operation: &[u8], data: &mut Data<'_>) -> Vec<u8> {
///         let Ok((recipient, amount)) = wire::decode::<(u32, u64)>(operation, 12) else {
///             // A quorum read arrives here if the replicas' answers differ (RD-2).
///             return self.query(context.client, operation, &data.view());
///         };
///         let sender = context.client.0;
///         if sender == recipient {
///             return vec![SAME_ACCOUNT];
///         }
///         let balance_of = |account: u32| {
///             balance(data.get(&account.to_be_bytes()).map(|entry| &*entry.value))
///         };
///         let Some(sender_balance) = balance_of(sender).checked_sub(amount) else {
///             return vec![INSUFFICIENT_BALANCE];
///         };
///         let Some(recipient_balance) = balance_of(recipient).checked_add(amount) else {
///             return vec![OVERFLOW];
///         };
///         data.put(&sender.to_be_bytes(), sender_balance.to_le_bytes().to_vec());
///         data.put(&recipient.to_be_bytes(), recipient_balance.to_le_bytes().to_vec());
///         vec![TRANSFERRED]
///     }
///
///     /// Reads the balance of an account.
///     fn query(&self, _client: ClientId, operation: &[u8], data: &View<'_>) -> Vec<u8> {
///         let Ok(account) = wire::decode::<u32>(operation, 4) else {
///             return vec![MALFORMED];
///         };
///         let stored = data.get(&account.to_be_bytes());
///         balance(stored.map(|entry| &*entry.value)).to_le_bytes().to_vec()
///     }
///
///     /// A query reads only the key of its account.
///     fn proof_range(&self, operation: &[u8]) -> Option<KeyRange> {
///         let account = wire::decode::<u32>(operation, 4).ok()?;
///         Some(KeyRange::single(&account.to_be_bytes()))
///     }
/// }
///
/// // Test a service without a cluster: execute a request on a state, as each replica does.
/// let (alice, bob) = (ClientId(1), ClientId(2));
/// let mut state = State::genesis(Arc::new(Ledger), Limits::default(), [alice, bob]);
/// let executed = state.execute(
///     &Moment { seq: Seq(1), time: Timestamp(1_000) },
///     RequestRef {
///         client: alice,
///         session: SessionId(7),
///         first: RequestNumber(1),
///         acknowledged: RequestNumber(0),
///         operations: &[wire::encode(&(bob.0, 30u64)).into()],
///     },
/// );
/// let Outcome::Executed(stored) = &executed[0].outcome else { panic!("not executed") };
/// assert_eq!(stored.result, Blob::from(vec![TRANSFERRED]));
///
/// let answer = state.query(alice, &wire::encode(&bob.0));
/// assert_eq!(answer.result, 130u64.to_le_bytes());
/// assert_eq!(answer.changed, Seq(1));
/// ```
pub trait Service: Send + Sync {
    /// Applies an operation and returns its result.
    ///
    /// The replica also calls it for read-only operations that are ordered like writes (RD-1).
    /// [`Data::view`] lets them share the code of [`Service::query`].
    fn apply(&self, context: &Context, operation: &[u8], data: &mut Data<'_>) -> Vec<u8>;

    /// Answers a read-only operation on executed data, and refuses operations that write (RD-2).
    ///
    /// A query has no agreed time. Refuse operations that need it: clients can send them with
    /// `Client::read_ordered`, and [`Service::apply`] answers them.
    fn query(&self, client: ClientId, operation: &[u8], data: &View<'_>) -> Vec<u8>;

    /// The keys that [`Service::query`] may read for this operation.
    ///
    /// With this range, a client can verify the answer of a single replica (RD-6). Return `None` for
    /// operations that write, for malformed ones, and for queries without such proved reads.
    fn proof_range(&self, operation: &[u8]) -> Option<KeyRange>;

    /// The part of [`Service::proof_range`] that the query reads on this data.
    ///
    /// Override it for operations that may stop early, such as lists with a limit. The client
    /// repeats the call with only the proved keys in `data`, and must get the same range.
    fn proved_range(&self, operation: &[u8], _data: &View<'_>) -> Option<KeyRange> {
        self.proof_range(operation)
    }

    /// The keys that an operation reads and writes. A client must have the rights to all of them (CM-4).
    ///
    /// By default, these are all keys. So only clients with all rights can use a service that does not
    /// implement this. Return nothing for malformed operations, which the service refuses itself.
    fn touches(&self, _operation: &[u8]) -> Vec<Touched> {
        vec![Touched::read(KeyRange::all()), Touched::written(KeyRange::all())]
    }

    /// Whether an operation renews something that ends otherwise, such as a lease. It may then exceed the
    /// client's maximum rate for a while (CM-9).
    fn is_renewal(&self, _operation: &[u8]) -> bool {
        false
    }

    /// Whether a query reads about one key, with a value of at most `max_bytes`. The replica answers such
    /// queries at once, and others on another thread.
    fn is_cheap(&self, operation: &[u8], data: &View<'_>, max_bytes: usize) -> bool {
        let range = self.proof_range(operation).filter(KeyRange::is_single);
        range.is_some_and(|range| {
            data.get(&range.from).is_none_or(|entry| entry.value.len() <= max_bytes)
        })
    }

    /// The keys whose changes a query waits for, if its answer is not known yet. None for most queries.
    ///
    /// The replica asks again when one of the keys has changed. The answer must not depend on the time at
    /// which it is given: so it matches those of other replicas, which may be ahead.
    fn awaits(&self, _operation: &[u8], _data: &View<'_>) -> Option<Vec<KeyRange>> {
        None
    }

    /// Acts on the end of a timer that [`Data::start_timer`] has started.
    ///
    /// A timer never ends before its time has passed since the operation that started it. It may end
    /// seconds later. No client has caused this: [`Context::client`] is [`ClientId::NONE`].
    fn timer_ended(&self, _context: &Context, _timer: u64, _data: &mut Data<'_>) {}

    /// Numbers about the service's data, with short names, for operators.
    fn statistics(&self, _data: &View<'_>) -> Vec<(&'static str, u64)> {
        Vec::new()
    }

    /// Encodes a denial as a result of this service. Do not include its message: results are part of
    /// the checkpoint digest, so they must not change between releases.
    fn refusal(&self, denial: Denial) -> Vec<u8> {
        wire::encode(&denial)
    }
}

/// Computes the answer to a query from proved entries (RD-6).
///
/// The entries must be all that a proof shows in the operation's [`Service::proof_range`]. Their
/// keys are those of the tree ([`data::data_key`]), each with its value and the number at which it
/// was written.
pub fn answer_from_proof<K: AsRef<[u8]>>(
    service: &dyn Service,
    client: ClientId,
    operation: &[u8],
    entries: impl IntoIterator<Item = (K, Blob, Seq)>,
) -> Vec<u8> {
    let mut tree = Tree::new();
    for (key, value, changed) in entries {
        tree.put(key.as_ref(), value, changed);
    }
    service.query(client, operation, &View::new(&tree))
}
