//! The calls to etcd. All of them only read.

use crate::api::etcdserverpb as pb;
use crate::api::etcdserverpb::kv_client::KvClient;
use crate::api::etcdserverpb::lease_client::LeaseClient;
use crate::api::etcdserverpb::watch_client::WatchClient;
use crate::api::etcdserverpb::watch_request::RequestUnion;
use crate::api::mvccpb::KeyValue;
use crate::etcd_cluster_id;
use crate::import::connection::{Channel, Connector};
use crate::import::identity::Identity;
use crate::import::{EtcdSource, ImportError, SourceError};
use bytes::Bytes;
use quorate_client::KeyRange;
use quorate_core::crypto::ClusterId;
use quorate_core::types::Span;
use quorate_kv::LeaseId;
use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tonic::codegen::tokio_stream::{self, StreamExt};
use tonic::{Code, Response, Status, Streaming};

/// Time within which a connection must be ready.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Time within which etcd must answer a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum time for which a call is repeated while etcd is unavailable.
const MAX_OUTAGE: Duration = Duration::from_secs(30);

/// Pause before a call is repeated.
pub(super) const PAUSE: Duration = Duration::from_millis(200);

/// Maximum bytes of a response.
const MAX_RESPONSE_BYTES: usize = 128 << 20;

/// The size that we aim at for a page. etcd counts all remaining keys of the range for each page,
/// so reading in small pages is slow.
const PAGE_BYTES: usize = 16 << 20;

/// Keys of the first page, whose sizes are unknown.
const FIRST_PAGE_KEYS: usize = 64;

/// Maximum keys of a page.
const MAX_PAGE_KEYS: usize = 20_000;

/// A range of keys in an etcd cluster. It is cheap to clone.
#[derive(Clone)]
pub(super) struct Etcd {
    connector: Arc<Connector>,
    pub(super) identity: Arc<Identity>,
    /// The current connection, on which [`Identity`] has verified that etcd is still the same
    /// cluster. It is `None` after a failure, so that the next call connects again.
    channel: Arc<Mutex<Option<Channel>>>,
    key: Bytes,
    range_end: Bytes,
}

/// How far a paged read of all keys at one revision has come.
pub(super) struct Cursor {
    revision: u64,
    /// The key at which the next page begins, or `None` after the last page.
    from: Option<Bytes>,
    limit: usize,
}

/// Whether the call may succeed with a new connection and token. The list is broad because gRPC
/// reports a broken connection with several different codes.
fn is_transient(status: &Status) -> bool {
    use Code::{Cancelled, DeadlineExceeded, Internal, Unauthenticated, Unavailable, Unknown};
    matches!(
        status.code(),
        Unavailable | Unknown | Internal | Cancelled | DeadlineExceeded | Unauthenticated
    )
}

/// Whether etcd has compacted the requested revision. Other errors have the same gRPC code, so we
/// must compare the message, as etcd's own clients do.
pub(super) fn is_compacted(status: &Status) -> bool {
    status.message() == "etcdserver: mvcc: required revision has been compacted"
}

fn timed_out<T>(_: T) -> Status {
    Status::deadline_exceeded("timed out")
}

impl Etcd {
    /// Connects, and requires that the keys can be read. A mistake in the options is reported
    /// without retries.
    pub(super) async fn connect(
        source: EtcdSource,
        keys: &KeyRange,
        target: ClusterId,
    ) -> Result<Etcd, ImportError> {
        // etcd has no empty bounds. A zero byte as `key` means "from the first key", and as
        // `range_end` it means "to the last key".
        let bound = |key: &[u8]| Bytes::copy_from_slice(if key.is_empty() { b"\0" } else { key });
        let key = bound(&keys.from);
        let range_end = bound(keys.until.as_deref().unwrap_or(b""));
        let connector = Arc::new(Connector::new(source)?);
        let identity = Arc::new(Identity::new(etcd_cluster_id(target), key.clone()));
        let etcd = Etcd { connector, identity, channel: Arc::default(), key, range_end };
        let request = pb::RangeRequest { count_only: true, ..etcd.all_at(0) };
        let probe = etcd.attempt(&|channel| range(channel, request.clone())).await;
        probe.map_err(|status| etcd.error_of(&status))?;
        Ok(etcd)
    }

    /// Returns etcd's latest revision. This also verifies etcd's identity again, because behind a
    /// proxy, etcd can be replaced without our connection breaking.
    pub(super) async fn revision(&self) -> Result<u64, ImportError> {
        let latest = self.call(|channel| self.identity.verify(channel)).await;
        latest.map_err(|status| self.error_of(&status))
    }

    /// The number of keys at a revision.
    pub(super) async fn count(&self, revision: u64) -> Result<u64, ImportError> {
        let request = pb::RangeRequest { count_only: true, ..self.all_at(revision) };
        let response = self.call(|channel| range(channel, request.clone())).await;
        Ok(response.map_err(|status| self.error_of(&status))?.count.try_into().unwrap_or(0))
    }

    /// A cursor for reading all keys as they were at a revision.
    pub(super) fn cursor(&self, revision: u64) -> Cursor {
        Cursor { revision, from: Some(self.key.clone()), limit: FIRST_PAGE_KEYS }
    }

    /// Reads the next page of keys, which is empty after the last one. etcd can limit a page only
    /// by its number of keys, so we adjust that number to the sizes that we have seen.
    pub(super) async fn page(&self, cursor: &mut Cursor) -> Result<Vec<KeyValue>, ImportError> {
        let Some(key) = cursor.from.take() else { return Ok(Vec::new()) };
        let page = loop {
            let key = key.clone();
            let limit = cursor.limit as i64;
            let request = pb::RangeRequest { key, limit, ..self.all_at(cursor.revision) };
            let is_too_large = |status: &Status| {
                matches!(status.code(), Code::OutOfRange | Code::ResourceExhausted)
                    && !is_compacted(status)
            };
            match self.call(|channel| range(channel, request.clone())).await {
                Err(status) if limit > 1 && is_too_large(&status) => {
                    cursor.limit = cursor.limit.div_ceil(8);
                }
                page => break page.map_err(|status| self.error_of(&status))?,
            }
        };
        let newest = page.kvs.iter().max_by_key(|kv| kv.mod_revision);
        self.identity.record(cursor.revision.cast_signed(), newest);
        let bytes: usize = page.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
        let fitting = PAGE_BYTES / (bytes / page.kvs.len().max(1)).max(1);
        cursor.limit = fitting.min(4 * cursor.limit).clamp(1, MAX_PAGE_KEYS);
        let last = page.kvs.last().filter(|_| page.more);
        cursor.from = last.map(|last| [&last.key[..], b"\0"].concat().into());
        Ok(page.kvs)
    }

    /// The IDs of all leases. None if the user may not list them.
    pub(super) async fn leases(&self) -> Result<Option<BTreeSet<LeaseId>>, ImportError> {
        let list = |channel| async move {
            let mut client =
                LeaseClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES);
            client.lease_leases(pb::LeaseLeasesRequest {}).await
        };
        match self.call(list).await {
            Ok(list) => Ok(Some(
                list.leases.iter().map(|lease| LeaseId(lease.id.cast_unsigned())).collect(),
            )),
            Err(status) if status.code() == Code::PermissionDenied => Ok(None),
            Err(status) => Err(self.error_of(&status)),
        }
    }

    /// The TTL with which a lease was granted. None if it has expired or was revoked.
    pub(super) async fn granted_ttl(&self, lease: LeaseId) -> Result<Option<Span>, ImportError> {
        let ask = |channel| async move {
            let request = pb::LeaseTimeToLiveRequest { id: lease.0.cast_signed(), keys: false };
            LeaseClient::new(channel).lease_time_to_live(request).await
        };
        let found = self.call(ask).await.map_err(|status| self.error_of(&status))?;
        let seconds = u64::try_from(found.granted_ttl).ok().filter(|seconds| *seconds > 0);
        Ok(seconds.map(|seconds| Span(seconds.saturating_mul(1_000_000))))
    }

    /// All keys of a lease. No keys if the user may not read them.
    pub(super) async fn keys_of(&self, lease: LeaseId) -> Result<Vec<Bytes>, ImportError> {
        let ask = |channel| async move {
            let request = pb::LeaseTimeToLiveRequest { id: lease.0.cast_signed(), keys: true };
            let mut client =
                LeaseClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES);
            client.lease_time_to_live(request).await
        };
        match self.call(ask).await {
            Ok(found) => Ok(found.keys),
            Err(status) if status.code() == Code::PermissionDenied => Ok(Vec::new()),
            Err(status) => Err(self.error_of(&status)),
        }
    }

    /// Starts a watch of the changes after a revision.
    pub(super) async fn watch(
        &self,
        after: u64,
    ) -> Result<Streaming<pb::WatchResponse>, ImportError> {
        // etcd would cancel a watch whose token has expired. This call fails in that case, and its
        // retry logs in again.
        self.revision().await?;
        let create = pb::WatchCreateRequest {
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            start_revision: after.cast_signed().saturating_add(1),
            fragment: true,
            ..Default::default()
        };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let start = |channel| {
            let requests = tokio_stream::once(request.clone()).chain(tokio_stream::pending());
            let mut client =
                WatchClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES);
            async move { client.watch(requests).await }
        };
        self.call(start).await.map_err(|status| self.error_of(&status))
    }

    /// Takes the status with which a watch has ended, and fails unless a new watch may succeed.
    pub(super) fn require_transient(&self, status: &Status) -> Result<(), ImportError> {
        if is_transient(status) { Ok(()) } else { Err(self.error_of(status)) }
    }

    fn all_at(&self, revision: u64) -> pb::RangeRequest {
        let key = self.key.clone();
        let range_end = self.range_end.clone();
        pb::RangeRequest { key, range_end, revision: revision.cast_signed(), ..Default::default() }
    }

    /// Makes a call, and repeats it during an outage.
    async fn call<T, F>(&self, call: impl Fn(Channel) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let deadline = Instant::now() + MAX_OUTAGE;
        loop {
            match self.attempt(&call).await {
                Err(status) if is_transient(&status) && Instant::now() < deadline => {}
                result => return result,
            }
            *self.channel.lock().await = None;
            sleep(PAUSE).await;
        }
    }

    async fn attempt<T, F>(&self, call: &impl Fn(Channel) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let mut current = self.channel.lock().await;
        let channel = match current.clone() {
            Some(channel) => channel,
            None => {
                let channel = timeout(CONNECT_TIMEOUT, self.connector.connect())
                    .await
                    .map_err(timed_out)??;
                timeout(CALL_TIMEOUT, self.identity.verify(channel.clone()))
                    .await
                    .map_err(timed_out)??;
                channel
            }
        };
        *current = Some(channel.clone());
        drop(current);
        Ok(timeout(CALL_TIMEOUT, call(channel)).await.map_err(timed_out)??.into_inner())
    }

    fn error_of(&self, status: &Status) -> ImportError {
        if let Some(error) = status.source().and_then(|source| source.downcast_ref::<SourceError>())
        {
            return ImportError::Source(*error);
        }
        if is_compacted(status) {
            return ImportError::Compacted;
        }
        if !is_transient(status) || status.code() == Code::Unauthenticated {
            return ImportError::Refused(status.message().to_owned());
        }
        let cause = std::iter::successors(status.source(), |error| (*error).source()).last();
        let reason = cause
            .map_or_else(|| status.message().to_owned(), ToString::to_string)
            .replace(char::is_control, " ");
        ImportError::Unreachable { url: self.connector.url.clone(), reason }
    }
}

pub(super) async fn range(
    channel: Channel,
    request: pb::RangeRequest,
) -> Result<Response<pb::RangeResponse>, Status> {
    KvClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES).range(request).await
}
