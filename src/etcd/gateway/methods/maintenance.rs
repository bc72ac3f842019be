//! Members, status, health and logins.

use super::AnswerStream;
use crate::api::etcdserverpb as pb;
use crate::api::etcdserverpb::auth_server::Auth;
use crate::api::etcdserverpb::cluster_server::Cluster;
use crate::api::etcdserverpb::maintenance_server::Maintenance;
use crate::api::health as hc;
use crate::api::health::health_check_response::ServingStatus;
use crate::api::health::health_server::Health;
use crate::convert::signed;
use crate::server::ReachedAt;
use crate::server::connection::Connection;
use crate::server::denial::AccessError;
use crate::state_machine::health::{Condition, Size, stalls};
use crate::state_machine::{Answer, Call};
use crate::tasks::size;
use crate::{ETCD_VERSION, Gateway, errors};
use quorate_net::node_status::MAX_REQUEST_WAIT;
use std::sync::Arc;
use tokio::time::sleep;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// The key that `etcdctl endpoint health` reads.
const HEALTH_KEY: &[u8] = b"health";

impl Gateway {
    /// The condition of this gateway, which all health checks report.
    pub(crate) async fn condition(&self) -> Condition {
        match self.0.driver.begin(Call::Health).next().await {
            Ok(Answer::Condition(condition)) => condition,
            _ => Condition::Unavailable,
        }
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.0.driver.with(|machine| machine.is_stalled())
    }

    /// Fails the read of the key `health` while watches are stalled. `etcdctl endpoint health` only
    /// reads that key, and would otherwise report a stalled gateway as healthy.
    pub(super) fn fail_health_read_if_stalled(
        &self,
        read: &pb::RangeRequest,
    ) -> Result<(), Status> {
        let is_health_read = read.key == HEALTH_KEY && read.range_end.is_empty();
        if is_health_read && self.is_stalled() {
            return Err(Status::unavailable(stalls::ADVICE));
        }
        Ok(())
    }

    /// Whether the gateway serves requests and watches. With a full store it does: clients must be
    /// able to delete keys.
    async fn is_serving(&self) -> bool {
        matches!(self.condition().await, Condition::Healthy | Condition::Full)
    }

    /// The store's size for the metrics and health pages. It may be slightly old, because these
    /// pages need no token and must also answer in an outage.
    pub(crate) async fn recent_size(&self) -> Option<Size> {
        match self.0.driver.begin(Call::RecentSize).next().await {
            Ok(Answer::Size(size)) => size,
            _ => None,
        }
    }

    async fn size(&self) -> Result<Size, Status> {
        let is_party_full = async { self.recent_size().await?.is_party_full };
        size(self.0.client.client(), is_party_full).await.map_err(|error| errors::of(&error))
    }

    fn serving_status(is_healthy: bool) -> hc::HealthCheckResponse {
        let status = if is_healthy { ServingStatus::Serving } else { ServingStatus::NotServing };
        hc::HealthCheckResponse { status: status.into() }
    }
}

#[tonic::async_trait]
impl Cluster for Gateway {
    /// etcd's clients connect to the addresses in this list, so it must not name the replicas. We
    /// list a single member, which has the addresses of the gateways.
    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Result<Response<pb::MemberListResponse>, Status> {
        let mut addresses = self.0.options.advertise.clone();
        if addresses.is_empty() {
            self.0.advertise_warning.call_once(|| {
                tracing::warn!(
                    "a client has asked for the members, and may now forget all gateways but this \
                     one: pass --advertise with the URLs of all its gateways, even if there is only one"
                );
            });
            let reached_at = request.extensions().get::<ReachedAt>();
            addresses.extend(reached_at.map(|ReachedAt(url)| url.clone()));
        }
        let member = pb::Member {
            id: 1,
            name: "quorate".to_owned(),
            peer_ur_ls: addresses.clone(),
            client_ur_ls: addresses,
            is_learner: false,
        };
        // As in etcd, there is no revision. This method needs no token.
        let header = self.header(0);
        Ok(Response::new(pb::MemberListResponse { header, members: vec![member] }))
    }
}

#[tonic::async_trait]
impl Maintenance for Gateway {
    async fn alarm(
        &self,
        request: Request<pb::AlarmRequest>,
    ) -> Result<Response<pb::AlarmResponse>, Status> {
        if request.get_ref().action() == pb::alarm_request::AlarmAction::Activate {
            return Err(Status::unimplemented(
                "alarms cannot be activated: to stop writes, use 'quorate client rights'",
            ));
        }
        let is_full = self.size().await?.is_full();
        if is_full && request.get_ref().action() == pb::alarm_request::AlarmAction::Deactivate {
            return Err(Status::failed_precondition(
                "the store or this party's quota is still full, and the alarm ends by itself when \
                 there is room: delete keys",
            ));
        }
        let alarm = pb::AlarmMember { member_id: 1, alarm: pb::AlarmType::Nospace.into() };
        let header = self.header(self.highest_revision());
        Ok(Response::new(pb::AlarmResponse {
            header,
            alarms: Vec::from_iter(is_full.then_some(alarm)),
        }))
    }

    async fn status(
        &self,
        _: Request<pb::StatusRequest>,
    ) -> Result<Response<pb::StatusResponse>, Status> {
        let size @ Size { revision, data_bytes, quota_bytes, .. } = self.size().await?;
        let alarm = size.is_full().then_some("memberID:1 alarm:NOSPACE");
        let stall = self.is_stalled().then_some(stalls::ADVICE);
        // JSON leaves out a field that is 0. etcd's size never is, so scripts expect the field.
        let db_size = signed(data_bytes.max(1));
        Ok(Response::new(pb::StatusResponse {
            header: self.header(revision),
            version: ETCD_VERSION.to_owned(),
            db_size,
            db_size_in_use: db_size,
            db_size_quota: signed(quota_bytes),
            errors: alarm.into_iter().chain(stall).map(str::to_owned).collect(),
            leader: 1,
            raft_index: revision,
            raft_applied_index: revision,
            raft_term: 1,
            storage_version: "3.7.0".to_owned(),
            ..Default::default()
        }))
    }

    /// The cluster needs no defragmentation.
    async fn defragment(
        &self,
        _: Request<pb::DefragmentRequest>,
    ) -> Result<Response<pb::DefragmentResponse>, Status> {
        // etcd has no header here.
        Ok(Response::new(pb::DefragmentResponse { header: None }))
    }
}

#[tonic::async_trait]
impl Auth for Gateway {
    async fn auth_status(
        &self,
        request: Request<pb::AuthStatusRequest>,
    ) -> Result<Response<pb::AuthStatusResponse>, Status> {
        let header = self.header(self.highest_revision());
        let connection = request.extensions().get::<Arc<Connection>>();
        let enabled = connection.is_some_and(|connection| connection.caller.needs_password());
        Ok(Response::new(pb::AuthStatusResponse { header, enabled, auth_revision: 1 }))
    }

    async fn authenticate(
        &self,
        mut request: Request<pb::AuthenticateRequest>,
    ) -> Result<Response<pb::AuthenticateResponse>, Status> {
        let connection = request.extensions_mut().remove::<Arc<Connection>>();
        let caller = &connection.as_ref().ok_or_else(errors::auth_not_enabled)?.caller;
        let pb::AuthenticateRequest { name, password } = request.into_inner();
        let gateway = self.clone();
        let peer = caller.address;
        let log = move |denial: &AccessError| gateway.log_denial(peer, denial);
        let token = caller.log_in(&name, password, log).await.map_err(|denial| denial.status())?;
        let header = self.header(self.highest_revision());
        Ok(Response::new(pb::AuthenticateResponse { header, token }))
    }
}

#[tonic::async_trait]
impl Health for Gateway {
    type WatchStream = AnswerStream<hc::HealthCheckResponse>;

    async fn check(
        &self,
        _: Request<hc::HealthCheckRequest>,
    ) -> Result<Response<hc::HealthCheckResponse>, Status> {
        Ok(Response::new(Gateway::serving_status(self.is_serving().await)))
    }

    async fn watch(
        &self,
        _: Request<hc::HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (answers, receiver) = tokio::sync::mpsc::channel(1);
        let gateway = self.clone();
        tokio::spawn(async move {
            let mut known = None;
            while !answers.is_closed() {
                let is_healthy = gateway.is_serving().await;
                if known != Some(is_healthy) {
                    known = Some(is_healthy);
                    let _ = answers.send(Ok(Gateway::serving_status(is_healthy))).await;
                }
                sleep(MAX_REQUEST_WAIT).await;
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }
}
