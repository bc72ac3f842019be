//! Operations and results of the key-value store, and the rules for well-formed operations.

use crate::{
    ChangeRequest, ConsentOperation, Edit, HistoryPage, HistoryQuery, LeaseId, LimitError,
    MAX_KEY_BYTES, PolicyError, ProgramError,
};
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::marked::MarkedValue;
use quorate_core::types::{ClientId, Digest, Span};
use quorate_core::wire::{self, Blob, List, Malformed};
use quorate_state::rights::Touched;
use quorate_state::tree::KeyRange;
use quorate_state::{Denial, Owner};

/// Maximum bytes of all items that a range returns. A single larger item is allowed.
pub const MAX_PAGE_BYTES: Frozen<usize> = 1 << 20;

/// Maximum actions and comparisons in one list of a transaction.
pub const MAX_LIST: Frozen<usize> = 128;

/// Maximum actions and comparisons in a transaction.
pub const MAX_ACTIONS: Frozen<usize> = 512;

/// Maximum nested transactions.
pub const MAX_BLOCKS: Frozen<usize> = 64;

/// The highest revision that [`KvOperation::RaiseRevision`] accepts. It leaves room for later
/// restores.
pub const MAX_RAISED_REVISION: Frozen<u64> = 1 << 50;

/// An operation of the key-value store.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum KvOperation {
    /// Reads or changes keys.
    Do(Action),
    /// A transaction: several actions that take effect together, or not at all. The first block is
    /// the transaction itself. Each of the others is nested in an earlier one.
    Txn(List<Block>),
    /// Deletes the history before a revision.
    Compact(u64),
    /// Asks for the latest revision.
    Revision,
    /// Creates, renews or ends a lease.
    Lease(LeaseOperation),
    /// Asks for one page of the changes of keys.
    Watch(WatchQuery),
    /// Asks for the size of the store.
    Size,
    /// Raises the latest revision to this one, and deletes the history before it. Keys and leases
    /// stay as they are. Has no effect if the store has reached that revision. Needs all rights.
    RaiseRevision(u64),
    /// Like [`KvOperation::Size`], but needs the right to read these keys. It reads none of them
    /// (RD-11).
    CheckRead(KeyRange),
    /// Proposes, approves or reads a change of keys under a consent policy.
    Consent(ConsentOperation),
    /// Asks for the space that each client and party uses. Needs the right to read all keys.
    Usage,
    /// Calls a WebAssembly program of release 0.7. It is always refused (PO-7).
    Call { prefix: Blob, input: Blob, code: Option<Digest> },
    /// Uploads the module of such a program. It is always refused, too.
    Upload(Blob),
    /// Asks who has changed a key, when, and who agreed. It is ordered like a write (HI-1).
    History(HistoryQuery),
}

/// Asks for changes of keys after a revision.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WatchQuery {
    /// The keys.
    pub keys: KeyRange,
    /// The last revision whose changes are known.
    pub after: u64,
    /// The last revision of interest; 0 for the latest.
    pub until: u64,
    /// The number of known changes of the next revision: an answer may end within a revision.
    pub skip: u32,
}

/// A change of a key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Event {
    /// The revision of the change.
    pub revision: u64,
    /// The key.
    pub key: Blob,
    /// The key after the change; none if it was deleted.
    pub item: Option<Item>,
    /// The key before the change; none if it did not exist, or the watch did not ask for it. If
    /// both values are large, this one is left out, and the version is 0.
    pub previous: Option<Item>,
    /// The client that wrote or deleted the key; none if the key's lease expired.
    pub writer: Option<ClientId>,
}

/// An operation on leases. A key that is attached to a lease is deleted when the lease ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum LeaseOperation {
    /// Creates a lease with this ID, which must not be 0. It ends if it is not renewed for this
    /// time.
    Grant(LeaseId, Span),
    /// Renews a lease.
    KeepAlive(LeaseId),
    /// Ends a lease, and deletes its keys.
    Revoke(LeaseId),
    /// Asks for the remaining time and the keys of a lease.
    Info(LeaseId),
    /// Asks for the IDs of the leases that the client may see.
    List,
}

/// An action on one key or a range of keys.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Action {
    /// Reads keys.
    Range(Range),
    /// Writes a key.
    Put(Put),
    /// Deletes keys.
    Delete(Delete),
    /// Executes a nested transaction, by its index in the list of blocks.
    Nested(u32),
}

/// Reads the keys of a range, in order.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Range {
    /// The keys.
    pub keys: KeyRange,
    /// The revision at which to read; 0 for the latest.
    pub revision: u64,
    /// Maximum items; 0 for no limit.
    pub limit: u32,
    /// What to return of each key.
    pub content: Content,
    /// Whether to count all keys of the range, also those that the limit and the filter leave out.
    pub counts_all: bool,
    /// Only keys that were last changed, or created, within these revisions. A page may then be
    /// empty although it names a next key.
    pub filter: Option<Filter>,
    /// Another order than that of the keys. It applies before the limit.
    pub sort: Option<Sort>,
}

/// What a range returns of each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Content {
    /// The key and its value.
    Items,
    /// The key without its value.
    Keys,
    /// Nothing: the keys are only counted.
    Count,
}

/// Revisions of keys that a range returns. All bounds are included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Filter {
    /// The lowest and highest revision of the last change.
    pub modified: (u64, u64),
    /// The lowest and highest revision of the creation.
    pub created: (u64, u64),
}

/// The order of the items of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Sort {
    /// The field to compare. Equal items are in the order of their keys.
    pub by: Field,
    /// Whether the greatest comes first.
    pub is_descending: bool,
}

/// A field of an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Field {
    /// The key.
    Key,
    /// The value.
    Value,
    /// The number of changes since the key was created.
    Version,
    /// The revision at which the key was created.
    Created,
    /// The revision of the last change.
    Modified,
}

/// Writes a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    /// The key.
    pub key: Blob,
    /// The new value; none to keep the current one.
    pub value: Option<Blob>,
    /// The lease with which the key ends: 0 for no lease, none to keep the current one.
    pub lease: Option<LeaseId>,
    /// Whether to return the previous item.
    pub returns_previous: bool,
}

/// Like a derived encoding, but a large value is marked.
impl Encode for Put {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Put { key, value, lease, returns_previous } = self;
        (key, value.clone().map(MarkedValue), lease, returns_previous).encode(encoder)
    }
}

impl<C> Decode<C> for Put {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Put, DecodeError> {
        let (key, value, lease, returns_previous): (_, Option<MarkedValue>, _, _) =
            Decode::decode(decoder)?;
        Ok(Put { key, value: value.map(|MarkedValue(value)| value), lease, returns_previous })
    }
}

bincode::impl_borrow_decode!(Put);

/// Deletes the keys of a range.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Delete {
    /// The keys.
    pub keys: KeyRange,
    /// Whether to return the deleted items.
    pub returns_previous: bool,
}

/// A part of a transaction: the comparisons decide which actions are executed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Block {
    /// The comparisons. They see the state before the transaction.
    pub compares: List<Compare>,
    /// Executed if all comparisons hold.
    pub then: List<Action>,
    /// Executed otherwise.
    pub otherwise: List<Action>,
}

/// Compares a field of a key, or of each key in a range.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Compare {
    /// The keys. If there is none, all numbers are 0, and no value compares successfully.
    pub keys: KeyRange,
    /// The expected field.
    pub target: Target,
    /// How the current field relates to the expected one.
    pub relation: Relation,
}

/// The expected field of a comparison.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Target {
    /// The value.
    Value(Blob),
    /// The number of changes since the key was created; 0 if it does not exist.
    Version(u64),
    /// The revision at which the key was created.
    Created(u64),
    /// The revision of the last change.
    Modified(u64),
    /// The lease of the key.
    Lease(LeaseId),
}

/// How two fields relate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Relation {
    /// They are equal.
    Equal,
    /// They differ.
    NotEqual,
    /// The current one is greater.
    Greater,
    /// The current one is less.
    Less,
}

/// A key with its value and history.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Item {
    /// The key.
    pub key: Blob,
    /// The value.
    pub value: Blob,
    /// The revision at which the key was created.
    pub created: u64,
    /// The revision of the last change.
    pub modified: u64,
    /// The number of changes since the key was created, from 1.
    pub version: u64,
    /// The lease with which the key ends; 0 if there is none.
    pub lease: LeaseId,
    /// The client that wrote the key last.
    pub writer: ClientId,
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum KvResult {
    /// The operation was executed.
    Done {
        /// The latest revision after the operation. It is 0 in answers to queries that do not ask
        /// for it.
        revision: u64,
        /// The outcome.
        outcome: KvOutcome,
    },
    /// The operation was refused and had no effect.
    Refused(KvRefusal),
}

/// The outcome of an action or of a whole operation.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum KvOutcome {
    /// The keys of a range.
    Range {
        /// The items.
        items: List<Item>,
        /// The number of keys that were found. It may be too low if there are more.
        count: u64,
        /// The key at which the next part of the range begins; none if this is all of it. If the
        /// range is sorted, it is the first key that the limit left out.
        next: Option<Blob>,
    },
    /// The key was written.
    Put {
        /// The previous item, if the action asked for it and there was one.
        previous: Option<Item>,
    },
    /// The keys do not exist any more.
    Deleted {
        /// The number of deleted keys.
        count: u64,
        /// The deleted items, if the action asked for them.
        previous: List<Item>,
    },
    /// The outcomes of a transaction and of the nested ones that were executed.
    Txn(List<BlockOutcome>),
    /// The outcome of a nested transaction, by its index in the list of outcomes.
    Nested(u32),
    /// There is only the revision.
    Revision,
    /// A lease that was created, renewed or asked for.
    Lease {
        /// How long it lives after each renewal.
        ttl: Span,
        /// The remaining time, by the agreed time. It may be wrong by twice the time tolerance.
        remaining: Span,
        /// Its keys, if they were asked for.
        keys: List<Blob>,
    },
    /// The IDs of the leases that the client may see.
    Leases(List<LeaseId>),
    /// Changes of keys.
    Events {
        /// The changes in order.
        events: List<Event>,
        /// The events are complete up to this revision. Any later events in the list belong to the
        /// next revision, and may be only some of its events.
        through: u64,
    },
    /// The size of the store.
    Size {
        /// The lowest revision that can be read; 0 if no history was deleted.
        first: u64,
        /// The bytes that count against the parameter `data_bytes`.
        data_bytes: u64,
        /// The bytes of the history.
        history_bytes: u64,
        /// The number of leases.
        leases: u64,
    },
    /// A change request after the operation, with its edits.
    Request(Box<ChangeRequest>, List<Edit>),
    /// The next change requests that the client may see.
    Requests(List<ChangeRequest>),
    /// The bytes that count against the quotas. Those who use none are left out.
    Usage {
        /// Each client's keys and leases.
        clients: List<(ClientId, u64)>,
        /// The keys of those clients of each owner that share its quota, and its permanent entries.
        parties: List<(Owner, u64)>,
    },
    /// Only release 0.7 has this outcome, for the call of a WebAssembly program.
    Called,
    /// A page of the history of a key.
    History(HistoryPage),
}

/// The outcome of a part of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BlockOutcome {
    /// Whether all comparisons were successful.
    pub has_matched: bool,
    /// The outcomes of the executed actions.
    pub outcomes: List<KvOutcome>,
}

/// Why an operation was refused.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum KvRefusal {
    /// The operation is malformed.
    #[error("malformed operation: client and replica may have different versions")]
    Unreadable,
    /// A key is empty.
    #[error("the key is empty")]
    KeyEmpty,
    /// The operation writes, so it cannot be a query.
    #[error("the operation writes: send it as a request, not as a query")]
    WriteAsQuery,
    /// The transaction has too many actions.
    #[error(
        "a transaction has at most {MAX_LIST} comparisons and {MAX_LIST} actions, and \
         {MAX_ACTIONS} with all nested ones: split it"
    )]
    TooManyActions,
    /// A nested transaction does not exist, or is nested in several others.
    #[error("a nested transaction is missing or used twice")]
    Nesting,
    /// The transaction changes a key twice.
    #[error("the transaction changes the key {:?} twice", String::from_utf8_lossy(key))]
    ChangedTwice {
        /// The key.
        key: Blob,
    },
    /// A key that should keep its value or lease does not exist.
    #[error("the key {:?} does not exist", String::from_utf8_lossy(key))]
    Missing {
        /// The key.
        key: Blob,
    },
    /// The lease does not exist.
    #[error("the lease {lease} does not exist, or has ended")]
    NoLease {
        /// The lease.
        lease: LeaseId,
    },
    /// The number of a new lease is 0 or in use.
    #[error("the lease {lease} exists, or its number is 0")]
    LeaseExists {
        /// The lease.
        lease: LeaseId,
    },
    /// The lease belongs to another client.
    #[error(
        "the lease {lease} belongs to another client: only clients that may write everything can \
         use it"
    )]
    OtherLease {
        /// The lease.
        lease: LeaseId,
    },
    /// A client without write access asked for a lease.
    #[error("a read-only client cannot have leases: ask for write access to the keys of the lease")]
    ReadOnly,
    /// The history of this revision was deleted.
    #[error("the history of this revision was deleted: read the current keys")]
    Compacted,
    /// The revision does not exist yet.
    #[error("this revision does not exist yet")]
    Future,
    /// The operation exceeds a limit of the store.
    #[error(transparent)]
    Limit(#[from] LimitError),
    /// The data would exceed the limit of the cluster.
    #[error(
        "the cluster is full: its data would exceed {limit} bytes. Delete keys, or raise the limit \
         with 'quorate config set data_bytes'"
    )]
    Full {
        /// The maximum, in bytes.
        limit: u64,
    },
    /// The data of the client would exceed its limit.
    #[error(
        "the data of this client would exceed {limit} bytes: delete keys, or ask for a higher limit"
    )]
    Quota {
        /// The maximum, in bytes.
        limit: u64,
    },
    /// The replica refused the operation on behalf of the store.
    #[error(transparent)]
    Denied(Denial),
    /// The revision cannot be raised that far.
    #[error("the revision cannot be raised above {limit}: choose a smaller margin")]
    RevisionTooHigh {
        /// The highest possible revision.
        limit: u64,
    },
    /// A policy forbids the operation.
    #[error(transparent)]
    Policy(#[from] PolicyError),
    /// The data of a party would exceed its quota, or its permanent entries their share (HI-4).
    #[error(
        "the data of the clients that share this party's quota would exceed {limit} bytes: delete \
         keys, or raise 'quorate config set party_percent'. If this was an approval, the proposer's \
         party may lack room to record it: see 'quorate client list', or raise data_bytes"
    )]
    PartyQuota {
        /// The maximum, in bytes.
        limit: u64,
    },
    /// The operation is a call or an upload of a WebAssembly program.
    #[error(
        "only release 0.7 supports WebAssembly programs: to enforce your own rules, see docs/examples/balances.md"
    )]
    Program(ProgramError),
}

impl Range {
    /// Reads the latest values of these keys.
    pub fn of(keys: KeyRange) -> Range {
        let revision = 0;
        let limit = 0;
        let content = Content::Items;
        Range { keys, revision, limit, content, counts_all: false, filter: None, sort: None }
    }

    /// Whether the range is sorted or counted as a whole, so that the store must not split it into
    /// pages. Only the range's own `limit` may cut it short.
    pub(super) fn is_whole(&self) -> bool {
        self.sort.is_some() || self.counts_all
    }
}

impl Action {
    /// Reads a key.
    pub fn get(key: impl AsRef<[u8]>) -> Action {
        Action::Range(Range::of(KeyRange::single(key)))
    }

    /// Writes a key.
    pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Action {
        let key = key.as_ref().into();
        let value = Some(value.as_ref().into());
        let lease = Some(LeaseId::NONE);
        Action::Put(Put { key, value, lease, returns_previous: false })
    }

    /// Deletes a key.
    pub fn delete(key: impl AsRef<[u8]>) -> Action {
        Action::Delete(Delete { keys: KeyRange::single(key), returns_previous: false })
    }
}

impl Compare {
    /// The key has this value.
    pub fn value(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Compare {
        let target = Target::Value(value.as_ref().into());
        Compare { keys: KeyRange::single(key), target, relation: Relation::Equal }
    }

    /// The key was last changed at this revision; 0 if it must not exist.
    pub fn modified(key: impl AsRef<[u8]>, revision: u64) -> Compare {
        let target = Target::Modified(revision);
        Compare { keys: KeyRange::single(key), target, relation: Relation::Equal }
    }

    /// The key does not exist.
    pub fn absent(key: impl AsRef<[u8]>) -> Compare {
        Compare::modified(key, 0)
    }

    /// The key exists.
    pub fn exists(key: impl AsRef<[u8]>) -> Compare {
        Compare { relation: Relation::NotEqual, ..Compare::absent(key) }
    }
}

impl KvOperation {
    /// Reads a key.
    pub fn get(key: &[u8]) -> KvOperation {
        KvOperation::Do(Action::get(key))
    }

    /// Writes a key.
    pub fn put(key: &[u8], value: &[u8]) -> KvOperation {
        KvOperation::Do(Action::put(key, value))
    }

    /// Deletes a key.
    pub fn delete(key: &[u8]) -> KvOperation {
        KvOperation::Do(Action::delete(key))
    }

    /// Writes a key if it has the expected value, or else reads it. None expects that the key does
    /// not exist.
    pub fn compare_and_set(key: &[u8], expected: Option<&[u8]>, value: &[u8]) -> KvOperation {
        let compare =
            expected.map_or_else(|| Compare::absent(key), |value| Compare::value(key, value));
        let block = Block {
            compares: vec![compare].into(),
            then: vec![Action::put(key, value)].into(),
            otherwise: vec![Action::get(key)].into(),
        };
        KvOperation::Txn(vec![block].into())
    }

    /// Lists the keys with a prefix; `limit` 0 for as many as fit into an answer.
    pub fn list_prefix(prefix: &[u8], limit: u32) -> KvOperation {
        let keys = KeyRange::prefix(prefix);
        KvOperation::Do(Action::Range(Range { limit, ..Range::of(keys) }))
    }

    /// Whether the operation only reads, and can be sent as a query.
    pub fn is_read(&self) -> bool {
        // A query for a history has to be ordered, although it writes nothing.
        !self.may_write() && !matches!(self, KvOperation::History(_))
    }

    /// Whether the operation may change anything, so that its outcome is unknown after a timeout.
    pub fn may_write(&self) -> bool {
        let is_write = |action: &Action| matches!(action, Action::Put(_) | Action::Delete(_));
        match self {
            KvOperation::Do(_) | KvOperation::Txn(_) => self.actions().any(is_write),
            KvOperation::Consent(operation) => !operation.is_read(),
            KvOperation::Revision
            | KvOperation::Watch(_)
            | KvOperation::Size
            | KvOperation::CheckRead(_)
            | KvOperation::History(_)
            | KvOperation::Usage => false,
            KvOperation::Compact(_)
            | KvOperation::RaiseRevision(_)
            | KvOperation::Lease(_)
            | KvOperation::Call { .. }
            | KvOperation::Upload(_) => true,
        }
    }

    /// All actions, also those that may not be executed.
    fn actions(&self) -> impl Iterator<Item = &Action> {
        let (one, blocks) = match self {
            KvOperation::Do(action) => (Some(action), &[][..]),
            KvOperation::Txn(blocks) => (None, &blocks[..]),
            KvOperation::Compact(_)
            | KvOperation::RaiseRevision(_)
            | KvOperation::Revision
            | KvOperation::Lease(_)
            | KvOperation::Watch(_)
            | KvOperation::CheckRead(_)
            | KvOperation::Consent(_)
            | KvOperation::Usage
            | KvOperation::Call { .. }
            | KvOperation::Upload(_)
            | KvOperation::History(_)
            | KvOperation::Size => (None, &[][..]),
        };
        one.into_iter()
            .chain(blocks.iter().flat_map(|block| block.then.iter().chain(&block.otherwise)))
    }

    fn compares(&self) -> impl Iterator<Item = &Compare> {
        let blocks = if let KvOperation::Txn(blocks) = self { &blocks[..] } else { &[][..] };
        blocks.iter().flat_map(|block| &block.compares)
    }

    /// The number of its blocks, comparisons, actions and edits.
    pub(super) fn count_parts(&self) -> usize {
        if let KvOperation::Consent(operation) = self {
            return operation.edits().len();
        }
        let blocks = if let KvOperation::Txn(blocks) = self { blocks.len() } else { 0 };
        blocks + self.compares().count() + self.actions().count()
    }

    /// The keys that the operation may read and write. Those of a change request depend on the
    /// state, so `consent` checks the rights to them.
    pub(super) fn touches(&self) -> Vec<Touched> {
        match self {
            KvOperation::Do(_) | KvOperation::Txn(_) => self.touches_of_actions(),
            KvOperation::Usage => vec![Touched::read(KeyRange::all())],
            // Release 0.7 requires these rights before it looks for the program (PO-7).
            KvOperation::Call { prefix, .. } => {
                let keys = KeyRange::prefix(prefix);
                vec![Touched::written(keys.clone()), Touched::read(keys)]
            }
            KvOperation::Compact(_) => vec![Touched::written(KeyRange::all())],
            KvOperation::RaiseRevision(_) => {
                vec![Touched::written(KeyRange::all()), Touched::read(KeyRange::all())]
            }
            KvOperation::Watch(WatchQuery { keys, .. }) | KvOperation::CheckRead(keys) => {
                vec![Touched::read(keys.clone())]
            }
            KvOperation::History(query) => vec![Touched::read(KeyRange::single(&query.key))],
            KvOperation::Revision
            | KvOperation::Size
            | KvOperation::Lease(_)
            | KvOperation::Consent(_)
            | KvOperation::Upload(_) => Vec::new(),
        }
    }

    fn touches_of_actions(&self) -> Vec<Touched> {
        let mut touched: Vec<Touched> =
            self.compares().map(|compare| Touched::read(compare.keys.clone())).collect();
        for action in self.actions() {
            let (keys, is_written, is_read) = match action {
                Action::Range(range) => (range.keys.clone(), false, true),
                // A put that keeps the value or the lease fails if the key is missing. That reveals
                // whether the key exists, so it counts as a read.
                Action::Put(put) => {
                    let is_read =
                        put.returns_previous || put.value.is_none() || put.lease.is_none();
                    (KeyRange::single(&put.key), true, is_read)
                }
                // Deleting a range, or deleting within a transaction, can be refused for exceeding
                // a limit. That reveals whether the keys exist without changing them, so it counts
                // as a read (CM-4).
                Action::Delete(delete) => {
                    let is_plain = delete.keys.is_single() && matches!(self, KvOperation::Do(_));
                    (delete.keys.clone(), true, delete.returns_previous || !is_plain)
                }
                Action::Nested(_) => continue,
            };
            touched.extend(is_written.then(|| Touched::written(keys.clone())));
            touched.extend(is_read.then_some(Touched::read(keys)));
        }
        touched
    }

    /// Checks the rules that do not depend on the state. Replicas check them too.
    pub fn check(&self) -> Result<(), KvRefusal> {
        self.compares().try_for_each(|compare| require_range(&compare.keys))?;
        for action in self.actions() {
            match action {
                Action::Range(Range { keys, .. }) | Action::Delete(Delete { keys, .. }) => {
                    require_range(keys)?;
                }
                Action::Put(put) => require_key(&put.key)?,
                Action::Nested(_) => {}
            }
        }
        match self {
            KvOperation::Do(Action::Nested(_)) => Err(KvRefusal::Nesting),
            KvOperation::Txn(blocks) => check_blocks(blocks),
            KvOperation::Consent(operation) => operation.check(),
            KvOperation::Call { prefix, .. } => require_key(prefix),
            KvOperation::History(query) => require_key(&query.key),
            KvOperation::RaiseRevision(revision) if *revision > MAX_RAISED_REVISION => {
                Err(KvRefusal::RevisionTooHigh { limit: MAX_RAISED_REVISION })
            }
            KvOperation::Do(_)
            | KvOperation::Compact(_)
            | KvOperation::RaiseRevision(_)
            | KvOperation::Revision
            | KvOperation::Size
            | KvOperation::Usage
            | KvOperation::Upload(_)
            | KvOperation::Lease(_) => Ok(()),
            KvOperation::Watch(WatchQuery { keys, .. }) | KvOperation::CheckRead(keys) => {
                require_range(keys)
            }
        }
    }
}

impl Event {
    /// Decodes an event of a stream.
    pub fn from_bytes(bytes: &[u8]) -> Result<Event, Malformed> {
        wire::decode(bytes, wire::MAX_BYTES)
    }
}

impl KvResult {
    /// Encodes the result.
    pub fn to_bytes(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Decodes a result.
    pub fn from_bytes(bytes: &[u8]) -> Result<KvResult, Malformed> {
        wire::decode(bytes, wire::MAX_BYTES)
    }

    /// The items that a range has found. Other operations have none.
    pub fn items(&self) -> &[Item] {
        match self {
            KvResult::Done { outcome: KvOutcome::Range { items, .. }, .. } => items,
            _ => &[],
        }
    }
}

pub(super) fn require_key(key: &[u8]) -> Result<(), KvRefusal> {
    if key.is_empty() {
        return Err(KvRefusal::KeyEmpty);
    }
    Ok(LimitError::require_key(key, MAX_KEY_BYTES)?)
}

/// Unlike keys, the bounds of a range may be empty. A range that begins or ends after a key has a
/// bound that is one byte longer.
pub(super) fn require_range(keys: &KeyRange) -> Result<(), KvRefusal> {
    if keys.is_single() {
        return require_key(&keys.from);
    }
    require_bound(&keys.from).and(keys.until.as_deref().map_or(Ok(()), require_bound))
}

fn require_bound(key: &[u8]) -> Result<(), KvRefusal> {
    if key.len() <= MAX_KEY_BYTES + 1 { Ok(()) } else { require_key(key) }
}

/// Keys that a transaction changes.
struct Change {
    /// The number of the list of actions.
    list: usize,
    keys: KeyRange,
    /// Whether it writes a key. Otherwise, it deletes a range.
    is_written: bool,
}

/// Which lists of actions can run in the same execution of a transaction. Each block has two lists,
/// `then` and `otherwise`, and only one of them runs.
///
/// Element `i` has bit `j` set if the lists `i` and `j` can both run.
struct Lists(Vec<u128>);

const _: () = assert!(2 * MAX_BLOCKS <= u128::BITS as usize, "each list has a bit");

impl Lists {
    /// Adds the lists of the next block, which is nested in another list or is the first one.
    fn add_block(&mut self, nested_in: Option<usize>) {
        let [then, otherwise] = [self.0.len(), self.0.len() + 1];
        let others = nested_in.map_or(0, |list| self.0[list]);
        for (other, meets) in self.0.iter_mut().enumerate() {
            if others & 1 << other != 0 {
                *meets |= 1 << then | 1 << otherwise;
            }
        }
        self.0.extend([others | 1 << then, others | 1 << otherwise]);
    }
}

/// Checks the number of actions, the nesting, and that no key is written and changed again.
fn check_blocks(blocks: &[Block]) -> Result<(), KvRefusal> {
    let lists = |block: &Block| [block.compares.len(), block.then.len(), block.otherwise.len()];
    let is_long = blocks.iter().flat_map(lists).any(|length| length > MAX_LIST);
    let total: usize = blocks.iter().flat_map(lists).sum();
    if is_long || total > MAX_ACTIONS || blocks.len() > MAX_BLOCKS {
        return Err(KvRefusal::TooManyActions);
    }
    if blocks.is_empty() {
        return Err(KvRefusal::Nesting);
    }
    // The list in which each block is nested.
    let mut nested_in: Vec<Option<usize>> = vec![None; blocks.len()];
    let mut lists = Lists(Vec::new());
    let mut changes = Vec::new();
    for (index, block) in blocks.iter().enumerate() {
        if index > 0 && nested_in[index].is_none() {
            return Err(KvRefusal::Nesting);
        }
        lists.add_block(nested_in[index]);
        for (list, actions) in [(2 * index, &block.then), (2 * index + 1, &block.otherwise)] {
            for action in actions {
                match action {
                    Action::Range(_) => {}
                    Action::Put(Put { key, .. }) => {
                        let keys = KeyRange::single(key);
                        changes.push(Change { list, keys, is_written: true });
                    }
                    Action::Delete(Delete { keys, .. }) => {
                        changes.push(Change { list, keys: keys.clone(), is_written: false });
                    }
                    Action::Nested(nested) => {
                        let nested = usize::try_from(*nested).unwrap_or(usize::MAX);
                        let place = nested_in
                            .get_mut(nested)
                            .filter(|place| place.is_none())
                            .filter(|_| nested > index)
                            .ok_or(KvRefusal::Nesting)?;
                        *place = Some(list);
                    }
                }
            }
        }
    }
    require_single_changes(&lists, &changes)
}

/// Requires that no transaction writes a key that it also writes or deletes elsewhere.
///
/// Comparing every pair of changes would be too slow. Instead, we sweep over the written keys and
/// the ends of the deleted ranges, in the order of keys.
fn require_single_changes(lists: &Lists, changes: &[Change]) -> Result<(), KvRefusal> {
    #[derive(PartialEq, Eq, PartialOrd, Ord)]
    enum Border {
        End,
        Begin,
        Written,
    }
    let mut borders = Vec::with_capacity(2 * changes.len());
    for change in changes {
        if change.is_written {
            borders.push((&change.keys.from, Border::Written, change.list));
        } else if !change.keys.is_empty() {
            borders.push((&change.keys.from, Border::Begin, change.list));
            borders.extend(change.keys.until.iter().map(|end| (end, Border::End, change.list)));
        }
    }
    borders.sort_unstable();
    // The open deletions of each list, and the lists that have some.
    let mut open = vec![0_usize; lists.0.len()];
    let mut deleting = 0_u128;
    // The latest written key, and the lists that write it.
    let mut latest = None;
    let mut writing = 0_u128;
    for (key, border, list) in borders {
        match border {
            Border::Begin => open[list] += 1,
            Border::End => open[list] -= 1,
            Border::Written => {
                if latest.replace(key) != Some(key) {
                    writing = 0;
                }
                if lists.0[list] & (deleting | writing) != 0 {
                    return Err(KvRefusal::ChangedTwice { key: key.clone() });
                }
                writing |= 1 << list;
                continue;
            }
        }
        let bit = 1 << list;
        deleting = if open[list] > 0 { deleting | bit } else { deleting & !bit };
    }
    Ok(())
}
