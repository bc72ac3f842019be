//! Batches: the unit that the replicas order.
//!
//! A batch keeps its encoded bytes. The digest covers the bytes as received, and the log, the
//! network and the execution share one copy.

use super::bodies::{NextKey, Request, Signed, TimerReport};
use bincode::de::{BorrowDecode, BorrowDecoder, Decoder};
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use quorate_core::crypto::PublicKey;
use quorate_core::types::{ClientId, Digest, ReplicaId, RequestNumber, SessionId, Timestamp};
use quorate_core::wire::{self, Blob, List};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

/// The digest of the null batch (MS-2). No bytes hash to it.
pub const NULL: Digest = Digest([0; 32]);

/// An item of a batch.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Item {
    /// A client's request.
    Request(Signed<Request>),
    /// A replica's voting key for the next epoch.
    NextKey(Signed<NextKey>),
    /// A replica's report of ended timers. It is executed after all other items of its batch.
    TimerReport(Signed<TimerReport>),
}

/// Identifies an item. Only a faulty client signs different requests with the same key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ItemKey {
    Request(RequestKey),
    /// A replica's announcement of a key, by the digest of its body.
    NextKey(ReplicaId, Digest),
    /// A replica's report of ended timers, by the digest of its body.
    TimerReport(ReplicaId, Digest),
}

/// A request without its operations. The requests of a session sort by their first number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RequestKey {
    pub client: ClientId,
    pub session: SessionId,
    pub first: RequestNumber,
    pub acknowledged: RequestNumber,
    /// The key that signed it. Any key can sign a request in the name of a client.
    pub key: PublicKey,
}

impl Item {
    /// The key of this item.
    pub fn key(&self) -> ItemKey {
        match self {
            Item::Request(Signed { body, .. }) => {
                let Request { client, session, first, acknowledged, key, .. } = *body;
                ItemKey::Request(RequestKey { client, session, first, acknowledged, key })
            }
            Item::NextKey(Signed { body, .. }) => {
                ItemKey::NextKey(body.replica, Digest::of(&wire::encode(body)))
            }
            Item::TimerReport(Signed { body, .. }) => {
                ItemKey::TimerReport(body.replica, Digest::of(&wire::encode(body)))
            }
        }
    }

    /// The number of a request's last operation; 0 for other items.
    pub fn last(&self) -> u64 {
        match self {
            Item::Request(request) => request.body.last().map_or(u64::MAX, |number| number.0),
            Item::NextKey(_) | Item::TimerReport(_) => 0,
        }
    }
}

#[derive(Encode, Decode)]
struct Content {
    time: Timestamp,
    items: List<Item>,
}

struct Inner {
    bytes: Blob,
    digest: Digest,
    time: Timestamp,
    items: Vec<Item>,
}

/// A list of items and the time that the primary proposes. Cheap to clone.
#[derive(Clone)]
pub struct Batch(Arc<Inner>);

impl Batch {
    /// A batch of these items.
    pub fn new(time: Timestamp, items: Vec<Item>) -> Batch {
        let content = Content { time, items: List(items) };
        let bytes = Blob::from(wire::encode(&content));
        Batch::assemble(bytes, content)
    }

    fn assemble(bytes: Blob, content: Content) -> Batch {
        let digest = Digest::of(&bytes);
        Batch(Arc::new(Inner { bytes, digest, time: content.time, items: content.items.0 }))
    }

    /// The digest of time and items.
    pub fn digest(&self) -> Digest {
        self.0.digest
    }

    /// The proposed time.
    pub fn time(&self) -> Timestamp {
        self.0.time
    }

    /// The items in the order of execution.
    pub fn items(&self) -> &[Item] {
        &self.0.items
    }

    /// The encoded size in bytes.
    pub fn size(&self) -> usize {
        self.0.bytes.len()
    }

    /// Whether this is an empty batch: a time without items (MS-2).
    pub fn is_empty(&self) -> bool {
        self.0.items.is_empty()
    }

    /// Whether two items have the same key.
    pub fn repeats_an_item(&self) -> bool {
        let mut seen = BTreeSet::new();
        self.0.items.iter().any(|item| !seen.insert(item.key()))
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
        self.0.bytes.encode(encoder)
    }
}

impl<C> Decode<C> for Batch {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let bytes = Blob::decode(decoder)?;
        let content = wire::decode(&bytes, wire::MAX_BYTES)
            .map_err(|_| DecodeError::Other("these bytes are not a batch"))?;
        Ok(Batch::assemble(bytes, content))
    }
}

impl<'de, C> BorrowDecode<'de, C> for Batch {
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(
        decoder: &mut D,
    ) -> Result<Self, DecodeError> {
        Batch::decode(decoder)
    }
}
