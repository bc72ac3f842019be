//! Leases.

use super::AnswerStream;
use crate::api::etcdserverpb as pb;
use crate::api::etcdserverpb::lease_server::Lease;
use crate::convert::signed;
use crate::errors::unexpected;
use crate::{Gateway, errors};
use futures_util::StreamExt;
use quorate_client::Error;
use quorate_core::types::Span;
use quorate_core::wire::Blob;
use quorate_kv::{KvOperation, KvOutcome, KvRefusal, LeaseId, LeaseOperation};
use tonic::{Request, Response, Status, Streaming};

/// Maximum renewals of a stream at the same time.
const MAX_RENEWALS: usize = 256;

/// A random number for a new lease.
pub(super) fn new_lease() -> Result<i64, Status> {
    let random =
        getrandom::u64().map_err(|_| Status::internal("the system has no random numbers"))?;
    Ok((random >> 1).max(1).cast_signed())
}

/// Whole seconds, rounded down: a client must not rely on a lease for too long.
fn seconds(span: Span) -> i64 {
    signed(span.0 / 1_000_000)
}

/// The revision, the time to live, the remaining time and the keys of a lease.
type LeaseState = (u64, Span, Span, Vec<Blob>);

impl Gateway {
    /// Executes an operation on a lease.
    async fn lease(&self, operation: LeaseOperation) -> Result<LeaseState, Error> {
        let execute = || self.0.client.execute(KvOperation::Lease(operation));
        match errors::patiently(execute).await? {
            (at, KvOutcome::Lease { ttl, remaining, keys }) => {
                Ok((at.revision, ttl, remaining, keys.0))
            }
            _ => Err(Error::Unreadable),
        }
    }

    /// Like [`Gateway::lease`]. None if the lease has expired, even if another client has taken its
    /// number.
    async fn live_lease(&self, operation: LeaseOperation) -> Result<Option<LeaseState>, Status> {
        match self.lease(operation).await {
            Ok(state) => Ok(Some(state)),
            Err(Error::Refused(KvRefusal::NoLease { .. } | KvRefusal::OtherLease { .. })) => {
                Ok(None)
            }
            Err(error) => Err(errors::of(&error)),
        }
    }

    /// Renews a lease. An expired lease is reported with a TTL of 0, because an error would end the
    /// stream, which other leases share.
    async fn renew(&self, id: i64) -> Result<pb::LeaseKeepAliveResponse, Status> {
        let (revision, ttl) =
            match self.live_lease(LeaseOperation::KeepAlive(LeaseId(id.cast_unsigned()))).await? {
                Some((revision, ttl, ..)) => (revision, seconds(ttl)),
                None => (self.highest_revision(), 0),
            };
        Ok(pb::LeaseKeepAliveResponse { header: self.header(revision), id, ttl })
    }
}

#[tonic::async_trait]
impl Lease for Gateway {
    type LeaseKeepAliveStream = AnswerStream<pb::LeaseKeepAliveResponse>;

    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Result<Response<pb::LeaseGrantResponse>, Status> {
        let pb::LeaseGrantRequest { ttl, id } = request.into_inner();
        let id = if id == 0 { new_lease()? } else { id };
        let ttl = Span::seconds(1).times(u64::try_from(ttl).unwrap_or(0));
        let grant = LeaseOperation::Grant(LeaseId(id.cast_unsigned()), ttl);
        let (revision, ttl, ..) = self.lease(grant).await.map_err(|error| errors::of(&error))?;
        let header = self.header(revision);
        let ttl = seconds(ttl);
        let error = String::new();
        Ok(Response::new(pb::LeaseGrantResponse { header, id, ttl, error }))
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        let id = request.get_ref().id.cast_unsigned();
        let (revision, ..) = self
            .lease(LeaseOperation::Revoke(LeaseId(id)))
            .await
            .map_err(|error| errors::of(&error))?;
        Ok(Response::new(pb::LeaseRevokeResponse { header: self.header(revision) }))
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let gateway = self.clone();
        let renewals = request.into_inner().map(move |request| {
            let gateway = gateway.clone();
            // Each renewal runs in its own task, because this stream is not polled while the caller
            // reads nothing. A paused renewal would keep its place in the client library's queue.
            let renewal =
                tokio::spawn(
                    async move { gateway.unless_overdue(gateway.renew(request?.id)).await? },
                );
            async move { renewal.await.unwrap_or_else(|_| Err(errors::timeout())) }
        });
        // Many renewals at the same time share a request to the cluster. The first error ends the
        // stream.
        Ok(Response::new(Box::pin(renewals.buffered(MAX_RENEWALS))))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        let pb::LeaseTimeToLiveRequest { id, keys: has_keys } = request.into_inner();
        let mut response = pb::LeaseTimeToLiveResponse { id, ttl: -1, ..Default::default() };
        let revision =
            match self.live_lease(LeaseOperation::Info(LeaseId(id.cast_unsigned()))).await? {
                Some((revision, ttl, remaining, keys)) => {
                    response.ttl = seconds(remaining);
                    response.granted_ttl = seconds(ttl);
                    if has_keys {
                        response.keys = keys.into_iter().map(bytes::Bytes::from_owner).collect();
                    }
                    revision
                }
                None => self.highest_revision(),
            };
        Ok(Response::new(pb::LeaseTimeToLiveResponse { header: self.header(revision), ..response }))
    }

    async fn lease_leases(
        &self,
        _: Request<pb::LeaseLeasesRequest>,
    ) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
        let all = self.execute(KvOperation::Lease(LeaseOperation::List)).await?;
        let (revision, KvOutcome::Leases(all)) = all else { return Err(unexpected()) };
        let leases = all.into_iter().map(|id| pb::LeaseStatus { id: id.0.cast_signed() }).collect();
        Ok(Response::new(pb::LeaseLeasesResponse { header: self.header(revision), leases }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_time_is_rounded_down() {
        assert_eq!([Span(1_999_999), Span(2_000_000)].map(seconds), [1, 2]);
    }
}
