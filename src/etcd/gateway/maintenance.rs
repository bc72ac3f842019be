//! Members, status, health and logins.

use super::api::etcdserverpb as pb;
use super::api::etcdserverpb::auth_server::Auth;
use super::api::etcdserverpb::cluster_server::Cluster;
use super::api::etcdserverpb::maintenance_server::Maintenance;
use super::api::health as hc;
use super::api::health::health_check_response::ServingStatus;
use super::api::health::health_server::Health;
use super::connection::Connection;
use super::convert::signed;
use super::denial::Denial;
use super::kv::AnswerStream;
use super::server::ReachedAt;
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

/// How long a page waits for the size. Kubernetes gives a probe one second by default.
const MAX_SIZE_WAIT: Duration = Duration::from_millis(750);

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
#[derive(Clone, Copy)]
pub(super) struct Size {
    pub(super) revision: u64,
    /// This leaves the history out, which has a limit of its own and never fills the store. So the
    /// store is full when this reaches the quota, as etcd's alerts assume.
    pub(super) data_bytes: u64,
    pub(super) quota_bytes: u64,
    pub(super) is_full: bool,
}

/// The last size that the cluster has told, and when it was last asked.
#[derive(Default)]
pub(super) struct RecentSize {
    size: Option<Size>,
    asked: Option<Instant>,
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

    /// The size for pages, which anybody may ask for, and which must also answer in an outage.
    pub(super) async fn recent_size(&self) -> Option<Size> {
        let recent = &self.0.recent_size;
        let is_due = {
            let mut recent = recent.lock();
            let is_due = recent.asked.is_none_or(|asked| asked.elapsed() >= PROBE_VALIDITY);
            if is_due {
                recent.asked = Some(Instant::now());
            }
            is_due
        };
        if is_due && self.0.quorum.is_present() {
            let gateway = self.clone();
            // On a slow link, the answer serves the next page.
            let asking = tokio::spawn(async move {
                if let Ok(Ok(size)) = timeout(MAX_REQUEST_WAIT, gateway.size()).await {
                    gateway.0.recent_size.lock().size = Some(size);
                }
            });
            let _ = timeout(MAX_SIZE_WAIT, asking).await;
        }
        recent.lock().size
    }

    async fn size(&self) -> Result<Size, Status> {
        let query = KvOperation::Size.to_bytes().into();
        let answers =
            self.0.client.client().read_each(query).await.map_err(|error| errors::of(&error))?;
        let mut revisions = Vec::new();
        let mut sizes = Vec::new();
        for result in &answers.results {
            if let Ok(KvResult::Done { revision, outcome: KvOutcome::Size { data_bytes, .. } }) =
                KvResult::from_bytes(result)
            {
                revisions.push(revision);
                sizes.push(data_bytes);
            }
        }
        let revision = answers.reached(revisions).unwrap_or(0);
        let data_bytes = answers.reached(sizes).unwrap_or(0);
        let quota_bytes = current_epoch(self.0.client.client()).parameters.data_bytes;
        let is_full = is_data_full(data_bytes, quota_bytes);
        Ok(Size { revision, data_bytes, quota_bytes, is_full })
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
        let Size { revision, data_bytes, quota_bytes, is_full } = self.size().await?;
        let alarm = is_full.then_some("memberID:1 alarm:NOSPACE");
        let stall = self.0.feeds.stalls.is_stalled().then_some(stalls::ADVICE);
        Ok(Response::new(pb::StatusResponse {
            header: self.header(revision),
            version: ETCD_VERSION.to_owned(),
            db_size: signed(data_bytes),
            db_size_in_use: signed(data_bytes),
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
        let log = move |denial: &Denial| gateway.log_denial(peer, denial);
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
