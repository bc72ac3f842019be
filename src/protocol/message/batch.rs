//! Batches: the unit that the replicas order.

use super::bodies::{NextKey, Request, TimerReport};
use super::command::Command;
use quorate_core::Frozen;
pub use quorate_pbft::NULL;
use quorate_pbft::Signed;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use quorate_core::crypto::PublicKey;
use quorate_core::types::{ClientId, Digest, ReplicaId, RequestNumber, SessionId, Timestamp};
use quorate_core::wire::{self, Blob, List};
use std::fmt;
use std::sync::{Arc, OnceLock};

/// An item of a batch.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum BatchItem {
    /// A client's request.
    Request(Signed<Request>),
    /// A replica's voting key for the next epoch.
    NextKey(Signed<NextKey>),
    /// A replica's report that timers have expired by its clock. A report is executed after all
    /// other items of its batch.
    TimerReport(Signed<TimerReport>),
}

/// Identifies a batch item. Two different requests have the same `ItemKey` only if their client is
/// faulty.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub enum ItemKey {
    Request(RequestKey),
    /// A replica's announcement of its next voting key, identified by the digest of its body.
    NextKey(ReplicaId, Digest),
    /// A replica's report of expired timers, identified by the digest of its body.
    TimerReport(ReplicaId, Digest),
}

/// Identifies a request by all its fields except the operations. The requests of one session sort
/// by the number of their first operation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct RequestKey {
    pub client: ClientId,
    pub session: SessionId,
    pub first: RequestNumber,
    pub acknowledged: RequestNumber,
    /// The public key that signed the request. Anyone can sign a request in a client's name with a
    /// key of their own, so this field is needed to tell such a forgery from the client's real
    /// request.
    pub key: PublicKey,
    pub lane: Lane,
}

/// Each client's requests wait in one of two queues, so that a backlog of bulk data cannot delay
/// the client's lease renewals or its revocation (LI-6).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub enum Lane {
    /// For requests that contain only administrative commands (GV-1) and tiny operations, such as
    /// those on leases.
    Control,
    Data,
}

impl Lane {
    pub const ALL: [Lane; 2] = [Lane::Control, Lane::Data];

    /// The largest ordinary operation that may use the control lane. We chose the size of an
    /// operation that grants a lease, so that such operations just fit. The lane decides a client's
    /// debt in the replicated state.
    const MAX_CONTROL_BYTES: Frozen<usize> = 24;

    /// The lane of a request with these operations.
    pub fn of(operations: &[Blob]) -> Lane {
        let is_control = |operation: &Blob| {
            operation.len() <= Lane::MAX_CONTROL_BYTES || Command::is_one(operation)
        };
        if operations.iter().all(is_control) { Lane::Control } else { Lane::Data }
    }
}

impl BatchItem {
    pub fn key(&self) -> ItemKey {
        match self {
            BatchItem::Request(Signed { body, .. }) => {
                let Request { client, session, first, acknowledged, key, .. } = *body;
                let lane = Lane::of(&body.operations);
                ItemKey::Request(RequestKey { client, session, first, acknowledged, key, lane })
            }
            BatchItem::NextKey(Signed { body, .. }) => {
                ItemKey::NextKey(body.replica, Digest::of(&wire::encode(body)))
            }
            BatchItem::TimerReport(Signed { body, .. }) => {
                ItemKey::TimerReport(body.replica, Digest::of(&wire::encode(body)))
            }
        }
    }

    /// The number of a request's operations; 0 for other items.
    pub fn operations(&self) -> u64 {
        match self {
            BatchItem::Request(request) => request.body.operations.len() as u64,
            BatchItem::NextKey(_) | BatchItem::TimerReport(_) => 0,
        }
    }

    /// The number of a request's last operation; 0 for other items.
    pub fn last(&self) -> u64 {
        match self {
            BatchItem::Request(request) => request.body.last().map_or(u64::MAX, |number| number.0),
            BatchItem::NextKey(_) | BatchItem::TimerReport(_) => 0,
        }
    }
}

/// Encodes an item for computing the digest of its batch. Large operations are represented by their
/// hashes, so that their bytes need to be hashed only once (ID-8).
struct AbridgedItem<'a>(&'a BatchItem);

impl Encode for AbridgedItem<'_> {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        match self.0 {
            // An encoded enum begins with its variant's index, which is 0 for `BatchItem::Request`.
            BatchItem::Request(Signed { body, signature }) => {
                (0u32, body.abridged(), signature).encode(encoder)
            }
            item @ (BatchItem::NextKey(_) | BatchItem::TimerReport(_)) => item.encode(encoder),
        }
    }
}

struct Inner {
    time: Timestamp,
    items: List<BatchItem>,
    digest: Digest,
    size: usize,
    sorted_keys: OnceLock<Vec<ItemKey>>,
}

/// A list of items, and the timestamp that the primary proposes for them. Cheap to clone.
#[derive(Clone)]
pub struct Batch(Arc<Inner>);

impl Batch {
    /// A batch of these items.
    pub fn new(time: Timestamp, items: Vec<BatchItem>) -> Batch {
        let abridged: List<AbridgedItem<'_>> = items.iter().map(AbridgedItem).collect();
        let digest = Digest::of(&wire::encode(&(time, abridged)));
        let items = List(items);
        let size = wire::size(&(time, &items));
        Batch(Arc::new(Inner { time, items, digest, size, sorted_keys: OnceLock::new() }))
    }

    /// The digest of the timestamp and the items.
    pub fn digest(&self) -> Digest {
        self.0.digest
    }

    /// The timestamp that the primary has proposed for the batch.
    pub fn time(&self) -> Timestamp {
        self.0.time
    }

    /// The items in the order of execution.
    pub fn items(&self) -> &[BatchItem] {
        &self.0.items
    }

    /// The encoded size in bytes.
    pub fn size(&self) -> usize {
        self.0.size
    }

    /// Whether the batch contains no items. Unlike the null batch, such a batch still has a
    /// timestamp (MS-2).
    pub fn is_empty(&self) -> bool {
        self.0.items.is_empty()
    }

    /// Whether two items have the same key.
    pub fn repeats_an_item(&self) -> bool {
        self.sorted_keys().windows(2).any(|pair| pair[0] == pair[1])
    }

    /// Whether an item has this key.
    pub fn contains(&self, key: &ItemKey) -> bool {
        self.sorted_keys().binary_search(key).is_ok()
    }

    fn sorted_keys(&self) -> &[ItemKey] {
        self.0.sorted_keys.get_or_init(|| {
            let mut keys = Vec::from_iter(self.items().iter().map(BatchItem::key));
            keys.sort_unstable();
            keys
        })
    }
}

impl PartialEq for Batch {
    fn eq(&self, other: &Batch) -> bool {
        self.0.digest == other.0.digest
    }
}

impl Eq for Batch {}

impl fmt::Debug for Batch {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "batch {:?} of {}", self.0.digest, self.0.items.len())
    }
}

impl Encode for Batch {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (self.0.time, &self.0.items).encode(encoder)
    }
}

impl<C> Decode<C> for Batch {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (time, List(items)) = Decode::decode(decoder)?;
        Ok(Batch::new(time, items))
    }
}

bincode::impl_borrow_decode!(Batch);
