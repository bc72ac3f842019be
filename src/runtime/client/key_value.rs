//! The client of the key-value store: reads and writes of single keys.

use crate::raw::{RangePage, RawReceipted, ReadMode};
use crate::{Action, Client, Compare, Error, Found, Item, Receipted, Written};
use quorate_kv::{self as raw, KvOperation, KvRefusal, Range};
use quorate_session::ReplicaResponses;
use quorate_state::KeyRange;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long `compact` waits before it deletes history. Watches usually receive a change within this
/// time, and a watch fails if changes that it still needs are deleted.
const PAUSE_BEFORE_COMPACTION: Duration = Duration::from_millis(200);

/// A client of a cluster that replicates the key-value store.
///
/// Every read returns the latest data unless you name a revision, and every write returns a
/// [`Written`]. A write that fails with [`Error::Unknown`] may have been executed, or may still be.
///
/// ```no_run
/// use quorate_client::{Error, KeyValueClient};
///
/// /// Claims a name. Returns false if somebody else was faster.
/// async fn claim(client: &KeyValueClient, owner: &str) -> Result<bool, Error> {
///     Ok(client.compare_and_set("names/shop", None, owner).await?.has_matched)
/// }
/// ```
#[derive(Clone)]
pub struct KeyValueClient {
    pub(crate) client: Client,
}

quorate_core::debug_as_name!(KeyValueClient);

impl KeyValueClient {
    /// Wraps a connected client.
    pub fn new(client: Client) -> KeyValueClient {
        KeyValueClient { client }
    }

    /// Releases the client's locks and leases, and closes it. See [`Client::close`].
    pub async fn close(self) {
        self.client.close().await;
    }

    /// How many wrong answers each replica has given. See [`Client::wrong_answers`] for its limits.
    pub async fn wrong_answers(&self) -> BTreeMap<String, u64> {
        self.client.wrong_answers().await
    }

    /// Reads the latest value of a key, in one round trip to the replicas. Returns `None` if the key
    /// does not exist.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Item>, Error> {
        self.name_item(self.raw_get(key.as_ref(), None).await?).await
    }

    /// Like [`KeyValueClient::get`], together with the revision of the store, which takes a second
    /// round trip.
    ///
    /// You need that revision to [watch](KeyValueClient::watch_after) exactly the later changes, or
    /// to read further keys [as they were at the same moment](KeyValueClient::get_at).
    pub async fn get_with_revision(&self, key: impl AsRef<[u8]>) -> Result<Found, Error> {
        self.find(Range::of(KeyRange::single(key))).await
    }

    /// Reads a key as it was at a revision. An empty store has revision 1.
    pub async fn get_at(
        &self,
        key: impl AsRef<[u8]>,
        revision: u64,
    ) -> Result<Option<Item>, Error> {
        // To the replicas, revision 0 would mean the latest one.
        self.name_item(self.raw_get(key.as_ref(), Some(revision.max(1))).await?).await
    }

    /// Reads a key by sending the read through consensus like a write. That is slower, but it
    /// [settles the unknown outcome](crate#unknown-outcomes) of this client's earlier writes.
    pub async fn get_ordered(&self, key: impl AsRef<[u8]>) -> Result<Found, Error> {
        let get = KvOperation::get(key.as_ref());
        get.check().map_err(Error::Refused)?;
        let (at, outcome) =
            self.decode_done(&self.client.order_read(get.to_bytes().into()).await?)?;
        self.found_in(RangePage::of(outcome)?, at.revision).await
    }

    /// Reads a key through consensus, with a receipt that proves the key's value or its absence to
    /// others.
    pub async fn get_with_receipt(&self, key: impl AsRef<[u8]>) -> Result<Receipted<Found>, Error> {
        let RawReceipted { result, receipt } =
            self.execute_with_receipt(KvOperation::get(key.as_ref())).await?;
        let found = match result {
            Ok((at, outcome)) => Ok(self.found_in(RangePage::of(outcome)?, at.revision).await?),
            Err(refusal) => Err(refusal),
        };
        Ok(Receipted::new(found, receipt))
    }

    /// Writes a value, whether or not the key has one.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Written, Error> {
        self.write(KvOperation::put(key.as_ref(), value.as_ref())).await
    }

    /// Deletes a key. [`Written::deleted`] says whether it existed.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Written, Error> {
        self.write(KvOperation::delete(key.as_ref())).await
    }

    /// Writes a value if the key currently has the `expected` value. Pass `None` to require that
    /// the key does not exist.
    ///
    /// [`Written::has_matched`] says whether the value was written. If it was not, and the key
    /// exists, [`Written::items`] has its current value.
    pub async fn compare_and_set(
        &self,
        key: impl AsRef<[u8]>,
        expected: Option<&[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Written, Error> {
        let is_expected = match expected {
            Some(expected) => Compare::value(&key, expected),
            None => Compare::absent(&key),
        };
        let set = self.txn().when(is_expected).then(Action::put(&key, value));
        set.otherwise(Action::get(key)).commit().await
    }

    /// Deletes the history before a revision. Earlier revisions cannot be read any more.
    ///
    /// This method waits a moment first, because a watch fails if changes are deleted before it has
    /// received them.
    pub async fn compact(&self, revision: u64) -> Result<Written, Error> {
        tokio::time::sleep(PAUSE_BEFORE_COMPACTION).await;
        self.write(KvOperation::Compact(revision)).await
    }

    /// The latest revision.
    pub async fn revision(&self) -> Result<u64, Error> {
        self.revision_by(ReplicaResponses::latest_revision).await
    }

    /// Reads one page of a range, at the revision that the range names or else at the latest one.
    /// Returns that revision, too.
    pub(crate) async fn read_page(&self, range: Range) -> Result<(u64, RangePage), Error> {
        // The answer to a quorum read has no revision, or the replicas' answers would differ
        // whenever any key changed. So we find the latest revision first, and then read at that
        // one.
        let revision = if range.revision == 0 { self.revision().await? } else { range.revision };
        match self.range(Range { revision, ..range.clone() }, ReadMode::Quorum).await {
            // The store was compacted between our two requests. That could happen again and again,
            // whereas an ordered read gets its revision with its answer.
            Err(Error::Refused(KvRefusal::Compacted)) if range.revision == 0 => {
                let (at, outcome) =
                    self.execute(KvOperation::Do(raw::Action::Range(range))).await?;
                Ok((at.revision, RangePage::of(outcome)?))
            }
            read => Ok((revision, read?.found)),
        }
    }

    /// Reads the first key of a range.
    pub(crate) async fn find(&self, range: Range) -> Result<Found, Error> {
        let (revision, page) = self.read_page(range).await?;
        self.found_in(page, revision).await
    }

    async fn found_in(&self, page: RangePage, revision: u64) -> Result<Found, Error> {
        Ok(Found { item: self.name_item(page.items.into_iter().next()).await?, revision })
    }

    async fn name_item(&self, item: Option<raw::Item>) -> Result<Option<Item>, Error> {
        Ok(self.name_items(Vec::from_iter(item)).await?.pop())
    }

    pub(crate) async fn write(&self, operation: KvOperation) -> Result<Written, Error> {
        let (at, outcome) = self.execute(operation).await?;
        Ok(Written::new(self, at, outcome).await)
    }
}
