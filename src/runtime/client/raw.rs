//! The store in its own, frozen types, for Quorate's gateway, command line and console.
//!
//! These tools pass results on without looking up names, and use operations that applications do
//! not need. The client's documented methods are built on the ones here.

use crate::health::current_epoch;
use crate::{Client, Error, KeyValueClient};
use quorate_core::types::{Seq, Span};
use quorate_core::wire::Blob;
use quorate_kv::{
    Action, ChangeRequest, ConsentOperation, Edit, HistoryPage, HistoryQuery, Item, KvOperation,
    KvOutcome, KvRefusal, KvResult, LeaseId, LeaseOperation, MAX_KEPT_REQUESTS,
    MAX_LISTED_REQUESTS, Range,
};
use quorate_receipt::Receipt;
use quorate_session::outcome::{Done, ReadResponse, ReadSource, ReceiptFailure, ReplicaResponses};
use quorate_state::KeyRange;

/// How a read is performed. Both modes return the latest data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadMode {
    /// Asks the replicas directly, and returns the latest value once a quorum of them agrees
    /// (RD-2). A read at a given revision needs only `f + 1` matching answers (RD-9).
    Quorum,
    /// Sends the read through consensus like a write, which is slower (RD-1).
    Ordered,
}

/// When an operation was executed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Executed {
    /// The revision of the store after the operation.
    pub revision: u64,
    /// The sequence number of the batch that contained the operation.
    pub seq: Seq,
}

/// The result of a read of a range.
#[derive(Clone, PartialEq, Debug)]
pub struct RangeRead {
    /// The keys.
    pub found: RangePage,
    /// Whether the data came from a quorum read or went through consensus, and how recent it is.
    pub how: ReadSource,
}

/// Part of a list of keys, in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RangePage {
    /// The keys and their values.
    pub items: Vec<Item>,
    /// The number of keys that were found.
    pub count: u64,
    /// The key at which the next page begins, or `None` if the list is complete.
    pub next: Option<Blob>,
}

impl RangePage {
    pub(crate) fn of(outcome: KvOutcome) -> Result<RangePage, Error> {
        let KvOutcome::Range { items, count, next } = outcome else {
            return Err(Error::Unreadable);
        };
        Ok(RangePage { items: items.0, count, next })
    }
}

/// Like [`Receipted`](crate::Receipted), for any operation.
#[derive(Debug)]
pub struct RawReceipted {
    /// The result, or the store's refusal.
    pub result: Result<(Executed, KvOutcome), Error>,
    /// The receipt of that result or refusal.
    pub receipt: Result<Receipt, ReceiptFailure>,
}

/// A change request with its edits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Requested {
    /// The status of the request, and which parties have consented.
    pub request: ChangeRequest,
    /// The changes that the request makes to keys.
    pub edits: Vec<Edit>,
}

/// The value that an edit replaces.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Replaced {
    /// The key does not exist.
    Nothing,
    /// The key has this value.
    Value(Blob),
    /// The request is closed, and the earlier value has been compacted out of the history.
    Compacted,
}

impl Requested {
    /// Converts the outcome of an operation on one request.
    pub fn from_outcome(outcome: KvOutcome) -> Result<Requested, Error> {
        let KvOutcome::Request(request, edits) = outcome else { return Err(Error::Unreadable) };
        Ok(Requested { request: *request, edits: edits.0 })
    }
}

#[doc(hidden)]
impl KeyValueClient {
    /// The wrapped client.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Executes any operation. Returns its outcome, and when it was executed.
    pub async fn execute(&self, operation: KvOperation) -> Result<(Executed, KvOutcome), Error> {
        operation.check().map_err(Error::Refused)?;
        let submitted = self.client.submit_one(operation.to_bytes().into()).await;
        self.decode_done(&submitted.map_err(|error| failure_of(&operation, error))?)
    }

    /// Executes any operation, and requests its receipt.
    pub async fn execute_with_receipt(
        &self,
        operation: KvOperation,
    ) -> Result<RawReceipted, Error> {
        operation.check().map_err(Error::Refused)?;
        let submitted = self.client.submit_with_receipt(operation.to_bytes().into()).await;
        let (done, receipt) = submitted.map_err(|error| failure_of(&operation, error))?;
        Ok(RawReceipted { result: self.decode_done(&done), receipt })
    }

    /// Answers any operation that only reads.
    pub async fn read(
        &self,
        operation: KvOperation,
        how: ReadMode,
    ) -> Result<(ReadSource, KvOutcome), Error> {
        operation.check().map_err(Error::Refused)?;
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

    /// Reads a range of keys. If the range names a revision, the data cannot change any more, so
    /// `f + 1` matching answers are enough instead of a quorum.
    pub async fn range(&self, range: Range, how: ReadMode) -> Result<RangeRead, Error> {
        let (how, outcome) = self.read(KvOperation::Do(Action::Range(range)), how).await?;
        Ok(RangeRead { found: RangePage::of(outcome)?, how })
    }

    /// Reads a key in one round trip, at a revision or else at the latest one.
    pub async fn raw_get(&self, key: &[u8], revision: Option<u64>) -> Result<Option<Item>, Error> {
        let range = Range { revision: revision.unwrap_or(0), ..Range::of(KeyRange::single(key)) };
        Ok(self.range(range, ReadMode::Quorum).await?.found.items.pop())
    }

    /// Reads one page of a key's history.
    pub async fn raw_history(&self, query: HistoryQuery) -> Result<HistoryPage, Error> {
        match self.execute(KvOperation::History(query)).await? {
            (_, KvOutcome::History(page)) => Ok(page),
            _ => Err(Error::Unreadable),
        }
    }

    /// Executes an operation on leases. Returns the time to live, the remaining time and the keys.
    pub async fn lease(&self, operation: LeaseOperation) -> Result<(Span, Span, Vec<Blob>), Error> {
        match self.execute(KvOperation::Lease(operation)).await? {
            (_, KvOutcome::Lease { ttl, remaining, keys }) => {
                Ok((ttl, remaining, keys.into_iter().collect()))
            }
            _ => Err(Error::Unreadable),
        }
    }

    /// The numbers of this client's leases, or of all leases if it has all rights.
    pub async fn leases(&self) -> Result<Vec<LeaseId>, Error> {
        match self.execute(KvOperation::Lease(LeaseOperation::List)).await? {
            (_, KvOutcome::Leases(all)) => Ok(all.into_iter().collect()),
            _ => Err(Error::Unreadable),
        }
    }

    /// Reads a change request.
    pub async fn raw_change_request(&self, number: u64) -> Result<Requested, Error> {
        let show = KvOperation::Consent(ConsentOperation::Show(number));
        Requested::from_outcome(self.read(show, ReadMode::Quorum).await?.1)
    }

    /// Lists the change requests that the client is allowed to see, oldest first. The list includes
    /// closed requests for as long as the store keeps them.
    pub async fn raw_change_requests(&self) -> Result<Vec<ChangeRequest>, Error> {
        let mut all: Vec<ChangeRequest> = Vec::new();
        loop {
            let list = ConsentOperation::List(all.last().map_or(0, |last| last.number));
            let (_, outcome) = self.read(KvOperation::Consent(list), ReadMode::Quorum).await?;
            let KvOutcome::Requests(page) = outcome else { return Err(Error::Unreadable) };
            let is_last = page.len() < MAX_LISTED_REQUESTS;
            all.extend(page);
            // If parties keep opening requests, we might never reach the last page. So we stop at
            // the number of requests that the store keeps: any further request was opened after
            // this call began.
            if is_last || all.len() >= MAX_KEPT_REQUESTS {
                return Ok(all);
            }
        }
    }

    /// Reads the value that an edit of a request replaces.
    pub async fn replaced_by(&self, edit: &Edit) -> Result<Replaced, Error> {
        let Some(revision) = edit.replaces.filter(|revision| *revision > 0) else {
            return Ok(Replaced::Nothing);
        };
        let item = match self.raw_get(&edit.key, None).await? {
            Some(current) if current.modified == revision => Some(current),
            _ => match self.raw_get(&edit.key, Some(revision)).await {
                Err(Error::Refused(KvRefusal::Compacted)) => None,
                earlier => earlier?,
            },
        };
        Ok(item.map_or(Replaced::Compacted, |item| Replaced::Value(item.value)))
    }

    /// Returns a revision that at least one correct replica has reached, but which might not be the
    /// latest.
    ///
    /// This is cheaper than finding the latest revision. During concurrent writes the replicas
    /// report different revisions, and finding the latest can then take a round of consensus, which
    /// counts against the client's rate limit.
    pub async fn recent_revision(&self) -> Result<u64, Error> {
        self.revision_by(|responses| responses.reached(responses.revisions())).await
    }

    /// Lets `choose` pick one of the revisions that the replicas report. If the responses are
    /// inconclusive, the query is ordered like a write instead (RD-10).
    pub(crate) async fn revision_by(
        &self,
        choose: fn(&ReplicaResponses) -> Option<u64>,
    ) -> Result<u64, Error> {
        let responses = self.client.check_revision(KvOperation::Revision.to_bytes().into()).await;
        if let Some(chosen) = responses.ok().as_ref().and_then(choose) {
            return Ok(chosen);
        }
        self.execute(KvOperation::Revision).await.map(|(at, _)| at.revision)
    }

    pub(super) fn decode_done(
        &self,
        Done { seq, result }: &Done,
    ) -> Result<(Executed, KvOutcome), Error> {
        let (revision, mut outcome) = decode(result)?;
        if let KvOutcome::History(page) = &mut outcome {
            // The replicas compute `is_cluster_restored` from their stored data. But whoever
            // restores a cluster from a backup supplies that data, and could forge it to hide the
            // restore. So we also check whether the genesis (the founding configuration) records a
            // restore. The genesis cannot be forged, because the cluster ID is its hash (HI-5).
            page.is_cluster_restored |= current_epoch(&self.client).genesis().origin.is_some();
        }
        Ok((Executed { revision, seq: *seq }, outcome))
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
}

/// An operation that changes nothing has no outcome that could be unknown.
fn failure_of(operation: &KvOperation, error: Error) -> Error {
    if operation.may_write() { error } else { error.of_read() }
}

/// The revision and the outcome in a result.
fn decode(result: &[u8]) -> Result<(u64, KvOutcome), Error> {
    match KvResult::from_bytes(result).map_err(|_| Error::Unreadable)? {
        KvResult::Done { revision, outcome } => Ok((revision, outcome)),
        KvResult::Refused(refusal) => Err(Error::Refused(refusal)),
    }
}
