//! What reads and writes of keys return.
//!
//! The store's own types are part of a frozen encoding, so they can never gain a field, and they
//! identify clients by number. These can grow, and have names.

use crate::raw::Executed;
use crate::writers::Writers;
use crate::{Error, KeyValueClient, ReceiptFailure};
use bytes::Bytes;
use quorate_core::types::Timestamp;
use quorate_core::wire::Blob;
use quorate_kv::{self as raw, KvOutcome, LeaseId};
use quorate_receipt::Receipt;
use std::time::{Duration, SystemTime};

/// A key with its value.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Item {
    /// The key.
    pub key: Bytes,
    /// The value. You can compare it with a `&str`, and use it wherever a `&[u8]` is needed.
    pub value: Bytes,
    /// The revision at which the key was created.
    pub created: u64,
    /// The revision of the key's latest write.
    pub modified: u64,
    /// The number of writes since the key was created.
    pub version: u64,
    /// The [lease](crate::Lease::id) with which the key will be deleted, if it has one.
    pub lease: Option<u64>,
    /// The name of the client that wrote the key last. In the result of a write, this is a number
    /// such as `#7` if the cluster failed before we could look up the name.
    pub writer: String,
    /// The party of that client, if it has one.
    pub party: Option<String>,
}

impl Item {
    /// The value as text.
    pub fn text(&self) -> Result<&str, std::str::Utf8Error> {
        str::from_utf8(&self.value)
    }

    #[doc(hidden)]
    pub fn new(item: raw::Item, writers: &Writers) -> Item {
        Item {
            key: bytes_of(item.key),
            value: bytes_of(item.value),
            created: item.created,
            modified: item.modified,
            version: item.version,
            lease: (item.lease != LeaseId::NONE).then_some(item.lease.0),
            writer: writers.name(Some(item.writer)),
            party: writers.party(item.writer).map(ToString::to_string),
        }
    }
}

/// The result of reading one key, with the revision of the store.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Found {
    /// The key with its value, or `None` if the key does not exist.
    pub item: Option<Item>,
    /// The revision of the store at which the key was read. A [watch](KeyValueClient::watch_after)
    /// after this revision returns exactly the later changes.
    pub revision: u64,
}

/// The result of any write: a put, a delete, a compare-and-set or a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Written {
    /// The revision of the store afterwards.
    pub revision: u64,
    /// The sequence number of the batch in which the replicas executed the write.
    pub seq: u64,
    /// Whether all conditions held. It is true for a write without conditions.
    pub has_matched: bool,
    /// The number of keys that were deleted.
    pub deleted: u64,
    /// The keys that the transaction's [gets](crate::Action::get) have found, in the order of those
    /// actions. A key that does not exist is left out.
    pub items: Vec<Item>,
}

impl Written {
    pub(crate) async fn new(client: &KeyValueClient, at: Executed, outcome: KvOutcome) -> Written {
        // Our transactions are never nested, so they have one block.
        let (has_matched, outcomes) = match outcome {
            KvOutcome::Txn(blocks) => (
                blocks.iter().all(|block| block.has_matched),
                blocks.into_iter().flat_map(|block| block.outcomes).collect(),
            ),
            outcome => (true, vec![outcome]),
        };
        let mut deleted = 0;
        let mut found = Vec::new();
        for outcome in outcomes {
            match outcome {
                KvOutcome::Deleted { count, .. } => deleted += count,
                KvOutcome::Range { items, .. } => found.extend(items),
                _ => {}
            }
        }

        // A write cannot be repeated, so its result matters more than the names in it.
        let ids = Vec::from_iter(found.iter().map(|item| item.writer));
        let writers = client.writers(&ids).await.unwrap_or_else(|_| client.known_writers());
        let items = found.into_iter().map(|item| Item::new(item, &writers)).collect();
        Written { revision: at.revision, seq: at.seq.0, has_matched, deleted, items }
    }
}

/// A change of a key. All changes of one transaction have the same revision.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Event {
    /// The key.
    pub key: Bytes,
    /// The key with its new value, or `None` if it was deleted.
    pub item: Option<Item>,
    /// The revision of the change.
    pub revision: u64,
    /// The name of the client that wrote or deleted the key, or `None` if its lease has expired.
    pub writer: Option<String>,
    /// The party of that client, if it has one.
    pub party: Option<String>,
}

impl Event {
    #[doc(hidden)]
    pub fn new(event: raw::Event, writers: &Writers) -> Event {
        Event {
            key: bytes_of(event.key),
            item: event.item.map(|item| Item::new(item, writers)),
            revision: event.revision,
            writer: event.writer.map(|writer| writers.name(Some(writer))),
            party: event.writer.and_then(|writer| writers.party(writer)).map(ToString::to_string),
        }
    }
}

/// The result of an operation, with the receipt that proves it to others.
///
/// [`Txn::commit_with_receipt`](crate::Txn::commit_with_receipt) has an example.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Receipted<T, E = Error> {
    /// The result of the operation, or the reason why the cluster refused it. A refusal also comes
    /// with a receipt.
    pub result: Result<T, E>,
    /// The contents of a receipt file, or the reason why none could be obtained. `result` is valid
    /// in either case.
    pub receipt: Result<Vec<u8>, ReceiptFailure>,
}

impl<T, E> Receipted<T, E> {
    pub(crate) fn new(result: Result<T, E>, receipt: Result<Receipt, ReceiptFailure>) -> Self {
        Receipted { result, receipt: receipt.map(|receipt| receipt.to_bytes()) }
    }
}

pub(crate) fn bytes_of(blob: Blob) -> Bytes {
    Bytes::from_owner(blob)
}

pub(crate) fn system_time(time: Timestamp) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_micros(time.0)
}

pub(crate) fn names(names: &[impl ToString]) -> Vec<String> {
    names.iter().map(ToString::to_string).collect()
}
