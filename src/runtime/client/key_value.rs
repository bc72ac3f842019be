//! The client of the key-value service.

use super::Client;
use super::error::Error;
use super::{Items, Lease, Lock, Watch};
use crate::health::current_epoch;
use quorate_core::types::{Seq, Span};
use quorate_core::wire::Blob;
use quorate_kv::{
    Action, Block, Compare, Item, KvOperation, KvOutcome, KvRefusal, KvResult, LeaseId,
    LeaseOperation, Put, Range,
};
use quorate_receipt::Receipt;
use quorate_session::outcome::{Done, ReadResponse, ReadSource, ReceiptFailure, ReplicaResponses};
use quorate_state::KeyRange;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long `compact` waits before it deletes history. Watches usually receive a change within this
/// time, and a watch fails if changes that it still needs are deleted.
const PAUSE_BEFORE_COMPACTION: Duration = Duration::from_millis(200);

/// How a read is performed. Both modes return the latest data.
///
/// ```no_run
/// # async fn example(client: quorate_client::KeyValueClient) -> Result<(), quorate_client::Error> {
/// use quorate_client::ReadMode;
///
/// let latest = client.get_as("motd", ReadMode::Quorum).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub enum ReadMode {
    /// Asks the replicas directly, and returns the latest value once a quorum of them (three of
    /// four) agrees. This is the usual choice. A read at a given revision needs only `f + 1`
    /// matching answers, where `f` is the number of faulty replicas that the cluster tolerates. The
    /// specification describes these reads in RD-2 and RD-9.
    #[default]
    Quorum,
    /// Sends the read through consensus like a write, which is slower. The specification describes
    /// this in RD-1.
    Ordered,
}

/// When an operation was executed.
///
/// ```no_run
/// # async fn example(client: quorate_client::KeyValueClient) -> Result<(), quorate_client::Error> {
/// let written = client.put("motd", "hello").await?;
/// // Later writes do not change this answer.
/// let item = client.get_at("motd", written.revision).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Written {
    /// The revision of the store after the operation.
    pub revision: u64,
    /// The sequence number of the batch that contained the operation, which is that batch's
    /// position in the cluster's total order.
    pub seq: Seq,
}

/// The result of a compare-and-set.
///
/// ```no_run
/// # async fn example(client: quorate_client::KeyValueClient) -> Result<(), quorate_client::Error> {
/// use quorate_client::CasResult;
///
/// match client.compare_and_set("owner", None, "mary").await? {
///     CasResult::Set(at) => println!("set at revision {}", at.revision),
///     CasResult::Mismatch { found, .. } => println!("another owner: {found:?}"),
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CasResult {
    /// The key had the expected value, and has the new one now.
    Set(Written),
    /// The key had another value, and was not changed.
    Mismatch {
        /// The key with its value; `None` if it does not exist.
        found: Option<Item>,
        /// When the values were compared.
        at: Written,
    },
}

/// The result of a transaction.
///
/// [`Txn`] has an example.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct TxnResult {
    /// Whether all comparisons were successful.
    pub has_matched: bool,
    /// The outcomes of the executed actions, in order.
    pub outcomes: Vec<KvOutcome>,
    /// When the transaction was executed.
    pub at: Written,
}

impl TxnResult {
    /// Converts the outcome of a transaction without nested ones.
    #[doc(hidden)]
    pub fn from_outcome((at, outcome): (Written, KvOutcome)) -> Result<TxnResult, Error> {
        let KvOutcome::Txn(blocks) = outcome else { return Err(Error::Unreadable) };
        let first = blocks.into_iter().next().ok_or(Error::Unreadable)?;
        let outcomes = first.outcomes.into_iter().collect();
        Ok(TxnResult { has_matched: first.has_matched, outcomes, at })
    }
}

/// The result of a read.
///
/// ```no_run
/// # async fn example(client: quorate_client::KeyValueClient) -> Result<(), quorate_client::Error> {
/// let read = client.get("motd").await?;
/// if let Some(item) = read.found {
///     println!("{:?}, read as {:?}", item.value, read.how);
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct ReadResult<T> {
    /// The data.
    pub found: T,
    /// Whether the data came from a quorum read or went through consensus, and how recent it is.
    pub how: ReadSource,
}

/// Part of a list of keys, in order.
///
/// ```no_run
/// # async fn example(client: quorate_client::KeyValueClient) -> Result<(), quorate_client::Error> {
/// use quorate_client::ReadMode;
///
/// let first = client.list("users/", None, 100, ReadMode::Quorum).await?.found;
/// println!("{:?}", first.items);
/// if let Some(next) = first.next {
///     let second = client.list("users/", Some(&next[..]), 100, ReadMode::Quorum).await?.found;
///     println!("{:?}", second.items);
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ListResult {
    /// The keys and their values.
    pub items: Vec<Item>,
    /// The number of keys that were found.
    pub count: u64,
    /// The key at which the next page begins, or `None` if the list is complete.
    pub next: Option<Blob>,
}

/// The result of an ordered operation, with the receipt that proves it to others.
///
/// [`Txn::commit_with_receipt`] has an example.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Receipted<T> {
    /// The result of the operation, or the reason why the store refused it. A refusal also comes
    /// with a receipt.
    pub result: Result<T, Error>,
    /// The receipt, or the reason why none could be obtained. `result` is valid in either case.
    pub receipt: Result<Receipt, ReceiptFailure>,
}

/// A client of a cluster that replicates the key-value service.
///
/// A write fails with [`Error::Unknown`] if its outcome is unknown: it may have been
/// executed, or may still be.
///
/// ```no_run
/// use quorate_client::{CasResult, Error, KeyValueClient};
///
/// /// Takes a lock. False if another client holds it.
/// async fn lock(client: &KeyValueClient, owner: &[u8]) -> Result<bool, Error> {
///     let result = client.compare_and_set("lock", None, owner).await?;
///     Ok(matches!(result, CasResult::Set(_)))
/// }
/// ```
#[derive(Clone)]
pub struct KeyValueClient {
    client: Client,
}

quorate_core::debug_as_name!(KeyValueClient);

impl KeyValueClient {
    /// Wraps a connected client.
    pub fn new(client: Client) -> KeyValueClient {
        KeyValueClient { client }
    }

    /// The wrapped client.
    #[doc(hidden)]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Closes the client and all its clones. Requests in progress fail with [`Error::Closed`].
    pub async fn close(self) {
        self.client.close().await;
    }

    /// How many wrong answers each replica has given. See [`Client::wrong_answers`] for its limits.
    pub async fn wrong_answers(&self) -> BTreeMap<u16, u64> {
        self.client.wrong_answers().await
    }

    /// Writes a value, whether or not the key has one.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Written, Error> {
        self.put_with_lease(key.as_ref(), value.as_ref(), LeaseId::NONE).await
    }

    /// Writes a value, and attaches the key to a lease, unless `lease` is `LeaseId::NONE`.
    #[doc(hidden)]
    pub async fn put_with_lease(
        &self,
        key: &[u8],
        value: &[u8],
        lease: LeaseId,
    ) -> Result<Written, Error> {
        let key = key.into();
        let value = Some(value.into());
        let lease = Some(lease);
        let put = Put { key, value, lease, returns_previous: false };
        self.execute(KvOperation::Do(Action::Put(put))).await.map(|(at, _)| at)
    }

    /// Deletes a key. Returns whether it existed.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<(Written, bool), Error> {
        match self.execute(KvOperation::delete(key.as_ref())).await? {
            (at, KvOutcome::Deleted { count, .. }) => Ok((at, count > 0)),
            _ => Err(Error::Unreadable),
        }
    }

    /// Writes a value if the key currently has the `expected` value. Pass `None` to require that
    /// the key does not exist.
    pub async fn compare_and_set(
        &self,
        key: impl AsRef<[u8]>,
        expected: Option<&[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<CasResult, Error> {
        let operation = KvOperation::compare_and_set(key.as_ref(), expected, value.as_ref());
        let TxnResult { has_matched, outcomes, at } = self.transaction(operation).await?;
        match outcomes.into_iter().next() {
            Some(KvOutcome::Put { .. }) if has_matched => Ok(CasResult::Set(at)),
            Some(KvOutcome::Range { items, .. }) => {
                Ok(CasResult::Mismatch { found: items.into_iter().next(), at })
            }
            _ => Err(Error::Unreadable),
        }
    }

    /// Builds a transaction: several actions that take effect together, or not at all.
    ///
    /// ```no_run
    /// use quorate_client::{Action, Compare, Error, KeyValueClient};
    ///
    /// /// Moves a task from one queue to another, unless another client was faster.
    /// async fn take(client: &KeyValueClient) -> Result<bool, Error> {
    ///     let taken = client
    ///         .txn()
    ///         .when(Compare::exists("open/7"))
    ///         .then(Action::delete("open/7"))
    ///         .then(Action::put("active/7", "host-1"))
    ///         .commit()
    ///         .await?;
    ///     Ok(taken.has_matched)
    /// }
    /// ```
    pub fn txn(&self) -> Txn<'_> {
        Txn { client: self, block: Block::default() }
    }

    /// Starts a watch that returns each change to these keys from now on.
    pub async fn watch(&self, keys: KeyRange) -> Result<Watch, Error> {
        Ok(self.watch_after(keys, self.revision().await?))
    }

    /// Starts a watch that returns each change to these keys after the revision `after`, including
    /// changes that have already happened.
    ///
    /// ```no_run
    /// use quorate_client::{Error, KeyRange, KeyValueClient};
    ///
    /// /// Prints all settings, and then each change of them.
    /// async fn follow(client: &KeyValueClient) -> Result<(), Error> {
    ///     let keys = KeyRange::prefix("settings/");
    ///     let mut settings = client.items(keys.clone());
    ///     while let Some(item) = settings.next().await? {
    ///         println!("{item:?}");
    ///     }
    ///     let mut changes = client.watch_after(keys, settings.revision());
    ///     loop {
    ///         println!("{:?}", changes.next().await?);
    ///     }
    /// }
    /// ```
    pub fn watch_after(&self, keys: KeyRange, after: u64) -> Watch {
        Watch::new(self.clone(), keys, after)
    }

    /// Creates a lease, and renews it in the background.
    ///
    /// The lease expires `ttl` after its last renewal, or up to a few seconds later. The minimum
    /// `ttl` is 2 seconds. Use 10 seconds or more if the lease should survive the failure of a
    /// replica.
    pub async fn grant(&self, ttl: Duration) -> Result<Lease, Error> {
        Lease::grant(self, ttl).await
    }

    /// Waits for the lock called `name`, and acquires it. Only one client at a time can hold a lock
    /// of that name. The lock is held through a new lease with the given `ttl`, and is lost if that
    /// lease ends. Other clients can read `value` to learn who holds the lock.
    ///
    /// ```no_run
    /// use quorate_client::{Error, KeyValueClient};
    /// use std::time::Duration;
    ///
    /// async fn lead(client: &KeyValueClient) -> Result<(), Error> {
    ///     let lock = client.lock("leader", "host-1", Duration::from_secs(15)).await?;
    ///     tokio::select! {
    ///         () = lock.lost() => println!("another host may lead now"),
    ///         () = work(lock.token()) => lock.unlock().await?,
    ///     }
    ///     Ok(())
    /// }
    /// # async fn work(_: u64) {}
    /// ```
    pub async fn lock(
        &self,
        name: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Lock, Error> {
        Lock::acquire(self.grant(ttl).await?, name.as_ref(), value.as_ref()).await
    }

    /// Executes an operation on leases. Returns the time to live, the remaining time and the keys.
    #[doc(hidden)]
    pub async fn lease(&self, operation: LeaseOperation) -> Result<(Span, Span, Vec<Blob>), Error> {
        match self.execute(KvOperation::Lease(operation)).await? {
            (_, KvOutcome::Lease { ttl, remaining, keys }) => {
                Ok((ttl, remaining, keys.into_iter().collect()))
            }
            _ => Err(Error::Unreadable),
        }
    }

    /// The numbers of this client's leases, or of all leases if it has all rights.
    #[doc(hidden)]
    pub async fn leases(&self) -> Result<Vec<LeaseId>, Error> {
        match self.execute(KvOperation::Lease(LeaseOperation::List)).await? {
            (_, KvOutcome::Leases(all)) => Ok(all.into_iter().collect()),
            _ => Err(Error::Unreadable),
        }
    }

    /// Deletes the history before a revision. Earlier revisions cannot be read any more.
    ///
    /// This method waits a moment first, because a watch fails if changes are deleted before it has
    /// received them.
    pub async fn compact(&self, revision: u64) -> Result<Written, Error> {
        tokio::time::sleep(PAUSE_BEFORE_COMPACTION).await;
        self.execute(KvOperation::Compact(revision)).await.map(|(at, _)| at)
    }

    /// The latest revision.
    pub async fn revision(&self) -> Result<u64, Error> {
        self.revision_by(ReplicaResponses::latest_revision).await
    }

    /// Returns a revision that at least one correct replica has reached, but which might not be the
    /// latest.
    ///
    /// This is cheaper than finding the latest revision. During concurrent writes the replicas
    /// report different revisions, and finding the latest can then take a round of consensus, which
    /// counts against the client's rate limit.
    #[doc(hidden)]
    pub async fn recent_revision(&self) -> Result<u64, Error> {
        self.revision_by(|responses| responses.reached(responses.revisions())).await
    }

    /// Lets `choose` pick one of the revisions that the replicas report. If the responses are
    /// inconclusive, the query is ordered like a write instead (RD-10).
    async fn revision_by(
        &self,
        choose: fn(&ReplicaResponses) -> Option<u64>,
    ) -> Result<u64, Error> {
        let responses = self.client.check_revision(KvOperation::Revision.to_bytes().into()).await;
        if let Some(chosen) = responses.ok().as_ref().and_then(choose) {
            return Ok(chosen);
        }
        self.execute(KvOperation::Revision).await.map(|(at, _)| at.revision)
    }

    /// Reads the latest value of a key; `None` if it does not exist.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<ReadResult<Option<Item>>, Error> {
        self.get_as(key.as_ref(), ReadMode::Quorum).await
    }

    /// Reads a key as it was at an earlier revision.
    pub async fn get_at(
        &self,
        key: impl AsRef<[u8]>,
        revision: u64,
    ) -> Result<Option<Item>, Error> {
        let range = Range { revision, ..Range::of(KeyRange::single(key)) };
        let read = self.range(range, ReadMode::Quorum).await?;
        Ok(read.found.items.into_iter().next())
    }

    /// Reads a key in the given mode.
    pub async fn get_as(
        &self,
        key: impl AsRef<[u8]>,
        how: ReadMode,
    ) -> Result<ReadResult<Option<Item>>, Error> {
        let read = self.range(Range::of(KeyRange::single(key)), how).await?;
        Ok(ReadResult { found: read.found.items.into_iter().next(), how: read.how })
    }

    /// Lists the keys that have a prefix, in order and with their values. A `limit` of 0 returns as
    /// many keys as fit into one answer.
    ///
    /// To read a long list, call this again with `from` set to [`ListResult::next`].
    pub async fn list(
        &self,
        prefix: impl AsRef<[u8]>,
        from: Option<&[u8]>,
        limit: u32,
        how: ReadMode,
    ) -> Result<ReadResult<ListResult>, Error> {
        let KeyRange { from: first, until } = KeyRange::prefix(prefix);
        let keys = KeyRange { from: from.map_or(first, Blob::from), until };
        self.range(Range { limit, ..Range::of(keys) }, how).await
    }

    /// Reads all keys of a range, however many, at the latest revision.
    pub fn items(&self, keys: KeyRange) -> Items {
        Items::new(self.clone(), keys)
    }

    /// Reads a range of keys. If the range names a revision, the data cannot change any more, so
    /// `f + 1` matching answers are enough instead of a quorum.
    pub async fn range(
        &self,
        range: Range,
        how: ReadMode,
    ) -> Result<ReadResult<ListResult>, Error> {
        match self.read(KvOperation::Do(Action::Range(range)), how).await? {
            (how, KvOutcome::Range { items, count, next }) => {
                let items = items.into_iter().collect();
                Ok(ReadResult { found: ListResult { items, count, next }, how })
            }
            _ => Err(Error::Unreadable),
        }
    }

    /// Reads a key, with a receipt that proves its value or its absence to others. The read is
    /// ordered like a write.
    pub async fn get_with_receipt(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Receipted<Option<Item>>, Error> {
        let Receipted { result, receipt } =
            self.execute_with_receipt(KvOperation::get(key.as_ref())).await?;
        let result = result.and_then(|(_, outcome)| match outcome {
            KvOutcome::Range { items, .. } => Ok(items.into_iter().next()),
            _ => Err(Error::Unreadable),
        });
        Ok(Receipted { result, receipt })
    }

    /// Executes any operation. Returns its outcome, and when it was executed.
    #[doc(hidden)]
    pub async fn execute(&self, operation: KvOperation) -> Result<(Written, KvOutcome), Error> {
        operation.check().map_err(Error::Service)?;
        let mut submitted = self.client.submit_one(operation.to_bytes().into()).await;
        if matches!(operation, KvOperation::History(_)) {
            submitted = submitted.map_err(Error::of_read);
        }
        self.decode_done(&submitted?)
    }

    /// Executes any operation, and requests its receipt.
    #[doc(hidden)]
    pub async fn execute_with_receipt(
        &self,
        operation: KvOperation,
    ) -> Result<Receipted<(Written, KvOutcome)>, Error> {
        operation.check().map_err(Error::Service)?;
        let mut submitted =
            self.client.submit_with_receipts(vec![operation.to_bytes().into()]).await;
        if operation.is_read() || matches!(operation, KvOperation::History(_)) {
            submitted = submitted.map_err(Error::of_read);
        }
        let (done, receipts) = submitted?;
        let receipt = receipts.map(|mut receipts| receipts.pop()).transpose();
        let (done, receipt) = done.first().zip(receipt).ok_or(Error::Unreadable)?;
        Ok(Receipted { result: self.decode_done(done), receipt })
    }

    fn decode_done(&self, Done { seq, result }: &Done) -> Result<(Written, KvOutcome), Error> {
        let (revision, mut outcome) = decode(result)?;
        if let KvOutcome::History(page) = &mut outcome {
            // The replicas compute `is_cluster_restored` from their stored data. But whoever
            // restores a cluster from a backup supplies that data, and could forge it to hide the
            // restore. So we also check whether the genesis (the founding configuration) records a
            // restore. The genesis cannot be forged, because the cluster ID is its hash (HI-5).
            page.is_cluster_restored |= current_epoch(&self.client).genesis().origin.is_some();
        }
        Ok((Written { revision, seq: *seq }, outcome))
    }

    async fn transaction(&self, operation: KvOperation) -> Result<TxnResult, Error> {
        self.execute(operation).await.and_then(TxnResult::from_outcome)
    }

    /// Reads at a revision. That data never changes, so `f + 1` equal answers are enough (RD-9).
    async fn read_past(&self, operation: Blob) -> Result<ReadResponse, Error> {
        let answer = self.client.read_past(operation.clone()).await?;
        match KvResult::from_bytes(&answer.result) {
            // At least one of the `f + 1` answers is from a correct replica. That is also enough to
            // believe that the revision was compacted, because a compaction is permanent.
            Ok(KvResult::Refused(KvRefusal::Compacted) | KvResult::Done { .. }) => Ok(answer),
            // Any other refusal might be wrong. The one correct replica among the `f + 1` might be
            // lagging, and not yet know the revision or a newly granted access right. So we repeat
            // the read with a full quorum.
            Ok(KvResult::Refused(_)) | Err(_) => self.client.read(operation).await,
        }
    }

    /// Answers any operation that only reads.
    #[doc(hidden)]
    pub async fn read(
        &self,
        operation: KvOperation,
        how: ReadMode,
    ) -> Result<(ReadSource, KvOutcome), Error> {
        operation.check().map_err(Error::Service)?;
        let bytes = Blob::from(operation.to_bytes());
        let is_past =
            matches!(&operation, KvOperation::Do(Action::Range(range)) if range.revision > 0);
        let answer = match how {
            ReadMode::Quorum if is_past => self.read_past(bytes).await?,
            ReadMode::Quorum => self.client.read(bytes).await?,
            ReadMode::Ordered => self.client.read_ordered(bytes).await?,
        };
        Ok((answer.how, decode(&answer.result)?.1))
    }
}

/// The revision and the outcome in a result.
fn decode(result: &[u8]) -> Result<(u64, KvOutcome), Error> {
    match KvResult::from_bytes(result).map_err(|_| Error::Unreadable)? {
        KvResult::Done { revision, outcome } => Ok((revision, outcome)),
        KvResult::Refused(refusal) => Err(Error::Service(refusal)),
    }
}

/// A transaction that is being built. See [`KeyValueClient::txn`].
///
/// ```no_run
/// # async fn example(client: quorate_client::KeyValueClient) -> Result<(), quorate_client::Error> {
/// use quorate_client::{Action, Compare};
///
/// let create = client.txn().when(Compare::absent("owner")).then(Action::put("owner", "mary"));
/// let result = create.otherwise(Action::get("owner")).commit().await?;
/// println!("created: {}, {:?}", result.has_matched, result.outcomes);
/// # Ok(()) }
/// ```
#[must_use = "a transaction has no effect before it is committed"]
pub struct Txn<'a> {
    client: &'a KeyValueClient,
    block: Block,
}

quorate_core::debug_as_name!(Txn '_);

impl Txn<'_> {
    /// Adds a comparison. All of them must be successful.
    pub fn when(mut self, compare: Compare) -> Self {
        self.block.compares.0.push(compare);
        self
    }

    /// Adds an action that is executed if all comparisons are successful.
    pub fn then(mut self, action: Action) -> Self {
        self.block.then.0.push(action);
        self
    }

    /// Adds an action that is executed if any comparison fails.
    pub fn otherwise(mut self, action: Action) -> Self {
        self.block.otherwise.0.push(action);
        self
    }

    /// Executes the transaction.
    pub async fn commit(self) -> Result<TxnResult, Error> {
        self.client.transaction(KvOperation::Txn(vec![self.block].into())).await
    }

    /// Executes the transaction, and requests a receipt that others can verify offline.
    ///
    /// `quorate receipt verify` and [`verify`](crate::verify) check a saved receipt.
    ///
    /// ```no_run
    /// use quorate_client::{Action, KeyValueClient};
    ///
    /// # async fn example(client: KeyValueClient) -> Result<(), Box<dyn std::error::Error>> {
    /// let paid = client.txn().then(Action::put("invoice/7", "paid")).commit_with_receipt().await?;
    /// println!("written at revision {}", paid.result?.at.revision);
    /// std::fs::write("invoice-7.receipt", paid.receipt?.to_bytes())?;
    /// # Ok(()) }
    /// ```
    pub async fn commit_with_receipt(self) -> Result<Receipted<TxnResult>, Error> {
        let operation = KvOperation::Txn(vec![self.block].into());
        let Receipted { result, receipt } = self.client.execute_with_receipt(operation).await?;
        Ok(Receipted { result: result.and_then(TxnResult::from_outcome), receipt })
    }
}
