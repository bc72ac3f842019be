//! Members, status, health, and the answers of a cluster without users and passwords.

use super::api::etcdserverpb as pb;
use super::api::etcdserverpb::auth_server::Auth;
use super::api::etcdserverpb::cluster_server::Cluster;
use super::api::etcdserverpb::maintenance_server::Maintenance;
use super::api::health as hc;
use super::api::health::health_check_response::ServingStatus;
use super::api::health::health_server::Health;
use super::convert::signed;
use super::kv::AnswerStream;
use super::server::Authority;
use super::{ETCD_VERSION, Gateway, errors, stalls};
use quorate_client::internal::{current_epoch, probe};
use quorate_kv::{KvOperation, KvOutcome, KvResult};
use quorate_net::status::{MAX_REQUEST_WAIT, is_data_full};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// Time for which the result of a probe answers further health checks. It limits the load that they
/// cause.
const PROBE_VALIDITY: Duration = Duration::from_secs(1);

/// The key that `etcdctl endpoint health` reads.
const HEALTH_KEY: &[u8] = b"health";

/// What a health check has found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Condition {
    Healthy,
    /// Reads and deletes work, but large writes are refused. This is etcd's alarm `NOSPACE`.
    Full,
    /// Requests may work, but watches and locks do not.
    Stalled,
    Unavailable,
}

/// Numbers that a correct replica has reached.
struct Size {
    revision: u64,
    data_bytes: u64,
    history_bytes: u64,
    is_full: bool,
}

impl Gateway {
    /// The condition of this gateway, which all health checks report.
    pub(super) async fn condition(&self) -> Condition {
        if !self.0.quorum.is_present() {
            return Condition::Unavailable;
        }
        if self.0.feeds.stalls.is_stalled() {
            return Condition::Stalled;
        }
        self.probe_cluster().await
    }

    /// `etcdctl endpoint health` calls no health check, but reads one key. That read would not
    /// notice a stall.
    pub(super) fn fail_health_read_if_stalled(
        &self,
        read: &pb::RangeRequest,
    ) -> Result<(), Status> {
        let is_health_read = read.key == HEALTH_KEY && read.range_end.is_empty();
        if is_health_read && self.0.feeds.stalls.is_stalled() {
            return Err(Status::unavailable(stalls::ADVICE));
        }
        Ok(())
    }

    /// Sends the cluster a test request. Concurrent checks share one probe.
    async fn probe_cluster(&self) -> Condition {
        let mut last = Arc::clone(&self.0.last_probe).lock_owned().await;
        if let Some((_, condition)) = last.filter(|(ended, _)| ended.elapsed() < PROBE_VALIDITY) {
            return condition;
        }
        let gateway = self.clone();
        // The probe outlives a caller that gives up, so that the next caller does not start another
        // one.
        let probing = tokio::spawn(async move {
            let (is_executed, size) = tokio::join!(
                probe(gateway.0.client.client(), MAX_REQUEST_WAIT),
                timeout(MAX_REQUEST_WAIT, gateway.size())
            );
            let condition = match size {
                _ if !is_executed => Condition::Unavailable,
                Ok(Ok(Size { is_full: true, .. })) => Condition::Full,
                _ => Condition::Healthy,
            };
            *last = Some((Instant::now(), condition));
            condition
        });
        probing.await.unwrap_or(Condition::Unavailable)
    }

    /// Whether the gateway serves requests and watches. With a full store it does: clients must be
    /// able to delete keys.
    async fn is_serving(&self) -> bool {
        matches!(self.condition().await, Condition::Healthy | Condition::Full)
    }

    async fn size(&self) -> Result<Size, Status> {
        let query = KvOperation::Size.to_bytes().into();
        let answers =
            self.0.client.client().read_each(query).await.map_err(|error| errors::of(&error))?;
        let sizes: Vec<(u64, u64, u64)> = answers
            .results
            .iter()
            .filter_map(|result| {
                let Ok(KvResult::Done { revision, outcome }) = KvResult::from_bytes(result) else {
                    return None;
                };
                let KvOutcome::Size { data_bytes, history_bytes, .. } = outcome else {
                    return None;
                };
                Some((revision, data_bytes, history_bytes))
            })
            .collect();
        let reached = |of: fn(&(u64, u64, u64)) -> u64| {
            answers.reached(sizes.iter().map(of).collect()).unwrap_or(0)
        };
        let data_bytes = reached(|size| size.1);
        let history_bytes = reached(|size| size.2);
        let limit = current_epoch(self.0.client.client()).parameters.data_bytes;
        let is_full = is_data_full(data_bytes, limit);
        Ok(Size { revision: reached(|size| size.0), data_bytes, history_bytes, is_full })
    }

    fn serving_status(is_healthy: bool) -> hc::HealthCheckResponse {
        let status = if is_healthy { ServingStatus::Serving } else { ServingStatus::NotServing };
        hc::HealthCheckResponse { status: status.into() }
    }
}

#[tonic::async_trait]
impl Cluster for Gateway {
    /// Clients of etcd connect to the addresses in this list. So there is one member: the gateways.
    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Result<Response<pb::MemberListResponse>, Status> {
        let mut addresses = self.0.options.advertise.clone();
        if addresses.is_empty() {
            let authority = request.extensions().get::<Authority>();
            addresses.extend(authority.map(|Authority(url)| url.clone()));
        }
        let member = pb::Member {
            id: 1,
            name: "quorate".to_owned(),
            peer_ur_ls: addresses.clone(),
            client_ur_ls: addresses,
            is_learner: false,
        };
        let header = self.header(self.highest_revision());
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
        let is_full = self.size().await?.is_full;
        if is_full && request.get_ref().action() == pb::alarm_request::AlarmAction::Deactivate {
            return Err(Status::failed_precondition(
                "the store is still full, and the alarm ends by itself when there is room: delete keys",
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
        let Size { revision, data_bytes: data, history_bytes, is_full } = self.size().await?;
        let total = data.saturating_add(history_bytes);
        let alarm = is_full.then_some("memberID:1 alarm:NOSPACE");
        let stall = self.0.feeds.stalls.is_stalled().then_some(stalls::ADVICE);
        Ok(Response::new(pb::StatusResponse {
            header: self.header(revision),
            version: ETCD_VERSION.to_owned(),
            db_size: signed(total),
            db_size_in_use: signed(data),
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
        _: Request<pb::AuthStatusRequest>,
    ) -> Result<Response<pb::AuthStatusResponse>, Status> {
        let header = self.header(self.highest_revision());
        Ok(Response::new(pb::AuthStatusResponse { header, enabled: false, auth_revision: 1 }))
    }

    async fn authenticate(
        &self,
        _: Request<pb::AuthenticateRequest>,
    ) -> Result<Response<pb::AuthenticateResponse>, Status> {
        Err(errors::auth_not_enabled())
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
