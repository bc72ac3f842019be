//! Reads, writes and transactions.

use super::api::etcdserverpb as pb;
use super::api::etcdserverpb::kv_server::Kv;
use super::api::mvccpb::KeyValue;
use super::convert::{self, signed};
use super::mirror::{self, Excerpt, Page};
use super::outage::Effect;
use super::revisions::Check;
use super::select::select;
use super::{Gateway, errors};
use quorate_client::ListResult;
use quorate_client::{Error, ReadMode};
use quorate_core::wire::Blob;
use quorate_kv::{
    Action, Content, Field, KvOperation, KvOutcome, KvRefusal, LimitError, MAX_PAGE_BYTES, Range,
};
use quorate_session::mirror::keys_of_page;
use quorate_state::KeyRange;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use tokio::sync::{Semaphore, mpsc};
use tonic::codegen::tokio_stream::Stream;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status};

/// A stream of answers.
pub(super) type AnswerStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Parts of a range that wait for the client.
const MAX_PARTS: usize = 2;

/// How often a read of the latest revision starts again because that revision was compacted.
const MAX_RESTARTS: usize = 8;

/// Limits the ranges that clients read from the cluster at the same time. More would hold up writes
/// and renewals of leases, because the client library has a limit for all requests.
static READS: Semaphore = Semaphore::const_new(256);

/// A range at one revision, which is read in parts.
struct Parts<'a> {
    gateway: &'a Gateway,
    range: Range,
    /// Where the next part begins; none after the last one.
    next: Option<Blob>,
    /// The number of items so far.
    items: u64,
}

impl<'a> Parts<'a> {
    fn new(gateway: &'a Gateway, range: Range) -> Parts<'a> {
        let next = Some(range.keys.from.clone());
        Parts { gateway, range, next, items: 0 }
    }

    /// The next items; none after the last ones.
    async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, Status> {
        let limit = u64::from(self.range.limit);
        let Some(from) = self.next.clone().filter(|_| limit == 0 || self.items < limit) else {
            return Ok(None);
        };
        let range = Range {
            keys: KeyRange { from, ..self.range.keys.clone() },
            limit: u32::try_from(limit.saturating_sub(self.items)).unwrap_or(u32::MAX),
            counts_all: false,
            ..self.range.clone()
        };
        let found = self.read(range.clone()).await?;
        self.next = found.next;
        let items: Vec<KeyValue> = found.items.into_iter().map(convert::key_value).collect();
        self.items += items.len() as u64;
        if let Some(keys) = keys_of_page(&range, self.next.as_ref())
            && mirror::takes_pages_of(&self.range)
        {
            self.gateway.0.mirror.offer(&Page { keys, revision: range.revision, items: &items });
        }
        Ok(Some(items))
    }

    async fn read(&self, range: Range) -> Result<ListResult, Status> {
        let client = self.gateway.0.client.clone();

        // The range names its revision, so `f + 1` equal answers are enough. That revision is
        // recent because of the check, not because of this read.
        let read = async move {
            errors::patiently(|| client.range(range.clone(), ReadMode::Quorum)).await
        };
        let read = with_permit(&READS, read).await.unwrap_or(Err(Error::Closed));
        read.map(|read| read.found).map_err(|error| errors::of(&error))
    }

    /// The number of all keys in the range, also of those that a limit or filter leaves out.
    async fn count(&self) -> Result<u64, Status> {
        let (mut count, mut next) = match self.range.filter {
            None => (self.items, self.next.clone()),
            Some(_) => (0, Some(self.range.keys.from.clone())),
        };
        while let Some(from) = next {
            let keys = KeyRange { from, ..self.range.keys.clone() };
            let revision = self.range.revision;
            let content = Content::Count;
            let range = Range { revision, content, ..Range::of(keys) };
            let found = self.read(range).await?;
            count += found.count;
            next = found.next;
        }
        Ok(count)
    }
}

/// Runs a read to its end, even if the caller stops waiting: the session keeps the read open, so it
/// must keep its permit.
async fn with_permit<T: Send + 'static>(
    permits: &'static Semaphore,
    read: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let permit = permits.acquire().await;
    let task = tokio::spawn(async move {
        let _permit = permit;
        read.await
    });
    task.await.ok()
}

/// A range at its revision, or else at the latest one.
fn pinned(range: &Range, latest: u64) -> Range {
    let revision = if range.revision > 0 { range.revision } else { latest };
    Range { revision, ..range.clone() }
}

impl Gateway {
    /// The range of a request, and a check that was sent after the request arrived.
    async fn checked(&self, request: &pb::RangeRequest) -> Result<(Range, Check), Status> {
        let range = convert::range(request)?;
        let check = self.0.revisions.check().await.map_err(|error| errors::of(&error))?;
        let revision = u64::try_from(request.revision).unwrap_or(0);
        if revision > check.confirmed.latest {
            return Err(errors::future_revision());
        }
        Ok((Range { revision, ..range }, check))
    }

    /// Reads keys.
    ///
    /// A compaction may overtake a long list. Before the next attempt, we then try to load the keys
    /// into the mirror, which needs no history.
    pub(super) async fn read(
        &self,
        request: &pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        if let Some(response) = self.read_serializable(request).await {
            return Ok(response);
        }
        for _ in 0..=MAX_RESTARTS {
            match self.read_once(request).await {
                Err(status) if request.revision <= 0 && status.code() == Code::OutOfRange => {}
                answer => return answer,
            }
            let range = convert::range(request)?;
            Box::pin(self.0.mirror.fill(&self.0.client, &range.keys)).await;
        }
        tracing::warn!(
            "compactions keep overtaking a list that is not in the mirror: raise --mirror, or compact to \
             an older revision"
        );
        Err(errors::compacted())
    }

    /// Answers a read from the mirror without a new check, if the client and the operator allow
    /// that (RD-11).
    async fn read_serializable(&self, request: &pb::RangeRequest) -> Option<pb::RangeResponse> {
        if !request.serializable || request.revision > 0 {
            return None;
        }
        let check = self.0.revisions.recent_check(self.highest_revision())?;
        let range = Range { revision: 0, ..convert::range(request).ok()? };
        let excerpt = self.0.mirror.look_up(&range, &check).await?;
        Some(self.read_excerpt(&excerpt, &range, &check))
    }

    async fn read_once(&self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        let (range, check) = self.checked(request).await?;
        match self.0.mirror.look_up(&range, &check).await {
            Some(excerpt) => Ok(self.read_excerpt(&excerpt, &range, &check)),
            // Boxed, so that hits do not move a large future around.
            None => Box::pin(self.read_after_miss(&range, &check)).await,
        }
    }

    /// Reads a range that the mirror does not have in full.
    async fn read_after_miss(
        &self,
        range: &Range,
        check: &Check,
    ) -> Result<pb::RangeResponse, Status> {
        if let Some(first_keys) = self.0.mirror.look_up_page(range, check).await {
            return self.read_page_from_mirror(first_keys, range, check).await;
        }
        self.0.metrics.mirror_misses.inc();
        self.read_cluster(range, check.confirmed.latest).await
    }

    /// Answers a limited list whose items are in the mirror, although later keys of its range are
    /// not.
    async fn read_page_from_mirror(
        &self,
        first_keys: Excerpt,
        range: &Range,
        check: &Check,
    ) -> Result<pb::RangeResponse, Status> {
        let page = self.read_excerpt(&first_keys, range, check);

        // The response also has the count of the whole range, which we must ask the replicas for.
        // Items and count must be of one revision. We take the earliest one that is recent enough,
        // and at which the mirror's items are right.
        let revision = check.confirmed.latest.max(first_keys.changed);
        drop(first_keys);
        let count = signed(Parts::new(self, pinned(range, revision)).count().await?);
        Ok(pb::RangeResponse { header: self.header(revision), count, ..page })
    }

    fn read_excerpt(&self, excerpt: &Excerpt, range: &Range, check: &Check) -> pb::RangeResponse {
        self.0.metrics.mirror_hits.inc();
        let (kvs, more) = select(excerpt.items(), range, KeyValue::clone);

        // The items are unchanged up to `through`, which may be later than the check. The header
        // must not name a revision below one of theirs.
        let header = self.header(excerpt.through.max(check.confirmed.latest));
        pb::RangeResponse { header, kvs, more, count: signed(excerpt.count()) }
    }

    /// Reads keys from the replicas. The answer may be larger than a part that they send at once.
    pub(super) async fn read_cluster(
        &self,
        wanted: &Range,
        latest: u64,
    ) -> Result<pb::RangeResponse, Status> {
        let mut range = pinned(wanted, latest);
        let sort = range.sort;
        let limit = range.limit;
        let is_count = range.content == Content::Count;
        if sort.is_some_and(|sort| sort.by == Field::Value) && !is_count {
            range.content = Content::Items;
        }
        let fetched = match (sort, range.filter) {
            // The limit applies after sorting.
            (Some(_), _) => 0,
            // The next key need not match the filter. Only another item shows that there are more.
            (None, Some(_)) if limit > 0 => limit.saturating_add(1),
            (None, _) => limit,
        };
        let mut parts = Parts::new(self, Range { sort: None, limit: fetched, ..range });
        let mut items = Vec::new();
        if !is_count {
            while let Some(more) = parts.next().await? {
                items.extend(more);
            }
        }
        let count = signed(parts.count().await?);
        let (kvs, has_more) = select(items.into_iter(), wanted, |item| item);
        // At an earlier revision, the next part may begin with a key that did not exist then.
        let more =
            has_more || (parts.next.is_some() && !is_count && count > signed(kvs.len() as u64));
        Ok(pb::RangeResponse { header: self.header(latest), kvs, more, count })
    }

    /// Sends a range in parts. Only the last message has the header and the count.
    async fn stream(
        &self,
        request: &pb::RangeRequest,
        answers: &mpsc::Sender<Result<pb::RangeStreamResponse, Status>>,
    ) -> Result<(), Status> {
        let message = |response| Ok(pb::RangeStreamResponse { range_response: Some(response) });
        // An error means that the client does not wait any more.
        let gone = |_| Status::cancelled("the client is gone");
        if request.count_only {
            let response = self.read(request).await?;
            return answers.send(message(response)).await.map_err(gone);
        }
        let (range, check) = self.checked(request).await?;
        // A client may stop receiving, so a stream must hold neither an excerpt nor more than a few
        // parts.
        let excerpt = self.0.mirror.look_up(&range, &check).await;
        let small = excerpt.filter(|excerpt| fits_one_part(excerpt, &range));
        if let Some(response) = small.map(|excerpt| self.read_excerpt(&excerpt, &range, &check)) {
            return answers.send(message(response)).await.map_err(gone);
        }
        self.0.metrics.mirror_misses.inc();
        let mut parts = Parts::new(self, pinned(&range, check.confirmed.latest));
        let mut kvs = Vec::<KeyValue>::new();
        let mut total = 0;
        while let Some(items) = parts.next().await? {
            total += items.len() as u64;
            if !kvs.is_empty() {
                let kvs = std::mem::take(&mut kvs);
                let response = pb::RangeResponse { kvs, ..Default::default() };
                answers.send(message(response)).await.map_err(gone)?;
            }
            kvs.extend(items);
        }
        let is_cut = parts.next.is_some();
        let count = parts.count().await?;
        let more = is_cut && count > total;
        let count = signed(count);
        let last =
            pb::RangeResponse { header: self.header(check.confirmed.latest), kvs, more, count };
        answers.send(message(last)).await.map_err(gone)
    }

    /// Executes an operation. Returns its result, and the revision after it.
    pub(super) async fn execute(&self, operation: KvOperation) -> Result<(u64, KvOutcome), Status> {
        let done = errors::patiently(|| self.0.client.execute(operation.clone())).await;
        let (at, outcome) = done.map_err(|error| errors::of(&error))?;
        Ok((at.revision, outcome))
    }

    /// Like [`Gateway::execute`]. None if the operation was refused because it would return too
    /// much.
    pub(super) async fn execute_if_small(
        &self,
        operation: KvOperation,
    ) -> Result<Option<(u64, KvOutcome)>, Status> {
        match errors::patiently(|| self.0.client.execute(operation.clone())).await {
            Ok((at, outcome)) => Ok(Some((at.revision, outcome))),
            Err(Error::Service(KvRefusal::Limit(LimitError::Result { .. }))) => Ok(None),
            Err(error) => Err(errors::of(&error)),
        }
    }

    pub(super) fn txn_response(
        &self,
        (revision, outcome): (u64, KvOutcome),
    ) -> Result<pb::TxnResponse, Status> {
        let KvOutcome::Txn(blocks) = outcome else { return Err(unexpected()) };
        let response = convert::transaction_response(blocks.0, revision)?;
        Ok(pb::TxnResponse { header: self.header(revision), ..response })
    }
}

fn fits_one_part(excerpt: &Excerpt, range: &Range) -> bool {
    let mut sizes = excerpt.sizes(range).map(|bytes| size_of::<KeyValue>() + bytes);
    sizes.try_fold(MAX_PAGE_BYTES, usize::checked_sub).is_some()
}

/// The error for a result of another kind than that of the operation.
pub(super) fn unexpected() -> Status {
    Status::internal("the cluster replicates another service, or runs another version")
}

#[tonic::async_trait]
impl Kv for Gateway {
    type RangeStreamStream = AnswerStream<pb::RangeStreamResponse>;

    async fn range(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        let request = request.get_ref();
        self.fail_health_read_if_stalled(request)?;
        if let Some(rest) = self.virtual_key(&request.key) {
            return Box::pin(self.read_virtual(rest, request)).await.map(Response::new);
        }
        self.read(request).await.map(Response::new)
    }

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let request = request.into_inner();
        let range = convert::range(&request)?;
        if range.sort.is_some() || range.filter.is_some() {
            return Err(Status::unimplemented(
                "RangeStream does not support sorting and filters: use Range",
            ));
        }
        let (answers, receiver) = mpsc::channel(MAX_PARTS);
        let gateway = self.clone();
        tokio::spawn(async move {
            if let Err(status) = gateway.stream(&request, &answers).await {
                // An error means that the client does not wait any more.
                let _ = answers.send(Err(status)).await;
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn put(
        &self,
        request: Request<pb::PutRequest>,
    ) -> Result<Response<pb::PutResponse>, Status> {
        if let Some(rest) = self.virtual_key(&request.get_ref().key) {
            return Box::pin(self.put_virtual(rest, request.get_ref())).await.map(Response::new);
        }
        let put = Action::Put(convert::put(request.get_ref())?);
        let (revision, KvOutcome::Put { previous }) = self.execute(KvOperation::Do(put)).await?
        else {
            return Err(unexpected());
        };
        let header = self.header(revision);
        let prev_kv = previous.map(convert::key_value);
        Ok(Response::new(pb::PutResponse { header, prev_kv }))
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let delete = Action::Delete(convert::delete(request.get_ref())?);
        let Some((revision, outcome)) = self.execute_if_small(KvOperation::Do(delete)).await?
        else {
            return Box::pin(self.large_deletion(request.into_inner())).await.map(Response::new);
        };
        let KvOutcome::Deleted { count, previous } = outcome else { return Err(unexpected()) };
        let prev_kvs = previous.into_iter().map(convert::key_value).collect();
        let header = self.header(revision);
        let deleted = signed(count);
        Ok(Response::new(pb::DeleteRangeResponse { header, deleted, prev_kvs }))
    }

    async fn txn(
        &self,
        request: Request<pb::TxnRequest>,
    ) -> Result<Response<pb::TxnResponse>, Status> {
        let operation = convert::transaction(request.get_ref())?;
        Effect::of(&request).set_possible(!operation.is_read());
        let response = match self.execute_if_small(operation).await? {
            Some(done) => self.txn_response(done),
            None => Box::pin(self.large_txn(request.get_ref())).await,
        };
        response.map(Response::new)
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        let to = u64::try_from(request.get_ref().revision).unwrap_or(0);
        let done = errors::patiently(|| self.0.client.compact(to)).await;
        let revision = done.map_err(|error| errors::of(&error))?.revision;
        self.0.feeds.forget_before(to);
        self.0.compacted.fetch_max(to, Ordering::Relaxed);
        Ok(Response::new(pb::CompactionResponse { header: self.header(revision) }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn abandoned_read_keeps_its_permit_until_it_ends() {
        static PERMITS: Semaphore = Semaphore::const_new(1);
        let (end, read) = oneshot::channel::<()>();
        tokio::select! {
            biased;
            _ = with_permit(&PERMITS, read) => panic!("the read has not ended"),
            () = std::future::ready(()) => {}
        }
        assert_eq!(PERMITS.available_permits(), 0);
        end.send(()).expect("the read is still open");
        drop(PERMITS.acquire().await);
    }
}
