//! A gateway that cannot serve says so, and one that is only slow does not.

use super::support::{gateway_with, listen};
use crate::operation::health::wait_for_page;
use crate::support::{
    Cluster, builder, cluster_of_processes, send_http, start_processes, status_of, until, within,
};
use quorate_client::ClientBuilder;
use quorate_core::types::ReplicaId;
use quorate_gateway::api::etcdserverpb as pb;
use quorate_gateway::api::etcdserverpb::kv_client::KvClient;
use quorate_gateway::api::etcdserverpb::lease_client::LeaseClient;
use quorate_gateway::api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_gateway::api::etcdserverpb::watch_client::WatchClient;
use quorate_gateway::api::etcdserverpb::watch_request::RequestUnion;
use quorate_gateway::api::health::HealthCheckRequest;
use quorate_gateway::api::health::health_check_response::ServingStatus;
use quorate_gateway::api::health::health_client::HealthClient;
use quorate_gateway::api::v3electionpb::election_client::ElectionClient;
use quorate_gateway::api::v3electionpb::{CampaignRequest, LeaderRequest};
use quorate_gateway::api::v3lockpb::lock_client::LockClient;
use quorate_gateway::api::v3lockpb::{LockRequest, UnlockRequest};
use quorate_gateway::{Gateway, GatewayOptions};
use quorate_message::{Parameters, PeerMessage, ToClient};
use quorate_node::internal::Interceptor;
use quorate_replica::{Outgoing, To};
use quorate_testkit::Site;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tonic::codegen::tokio_stream::{StreamExt, once, pending};
use tonic::{Code, Request, Status, Streaming};

const NO_LEADER: &str = "etcdserver: no leader";
const TIMED_OUT: &str = "etcdserver: request timed out";

#[derive(Clone)]
pub(super) struct Served {
    pub(super) gateway: Gateway,
    pub(super) address: SocketAddr,
}

impl Served {
    pub(super) async fn new(builder: ClientBuilder) -> Served {
        let gateway = gateway_with(builder, GatewayOptions::default()).await;
        let address = listen(&gateway).await;
        Served { gateway, address }
    }

    fn kv(&self) -> KvClient<Gateway> {
        KvClient::new(self.gateway.clone())
    }

    /// Writes the key `a`, and requires a leader.
    async fn put(&self, value: &[u8]) -> Result<(), Status> {
        let put =
            pb::PutRequest { key: "a".into(), value: value.to_vec().into(), ..Default::default() };
        within("a put ends", self.kv().put(with_leader(put))).await.map(drop)
    }

    /// Watches the key `a` from a revision on.
    pub(super) async fn watch(
        &self,
        start_revision: i64,
        requires_leader: bool,
    ) -> Result<Events, Status> {
        let create =
            pb::WatchCreateRequest { key: "a".into(), start_revision, ..Default::default() };
        let requests =
            once(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
        let request = if requires_leader { with_leader(requests) } else { Request::new(requests) };
        let mut events = WatchClient::new(self.gateway.clone()).watch(request).await?.into_inner();
        assert!(next(&mut events).await?.created);
        Ok(events)
    }

    async fn grant(&self, id: i64) {
        let grant = pb::LeaseGrantRequest { id, ttl: 1_000 };
        LeaseClient::new(self.gateway.clone()).lease_grant(grant).await.expect("granted");
    }

    pub(super) async fn wait_for_metric(&self, line: &str) {
        wait_for_page(self.address, "/metrics", 200, &format!("quorate_gateway_{line}\n")).await;
    }

    /// Waits until the gateway has served a write, so that it is connected.
    async fn wait_until_serving(&self) {
        until("a write succeeds", async || self.put(b"").await.is_ok()).await;
    }

    pub(super) async fn grpc_health(&self) -> ServingStatus {
        let mut health = HealthClient::new(self.gateway.clone());
        health.check(HealthCheckRequest::default()).await.expect("a status").into_inner().status()
    }
}

type Events = Streaming<pb::WatchResponse>;

fn with_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", "true".parse().expect("a valid value"));
    request
}

fn get(key: &'static str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.into(), ..Default::default() }
}

async fn next<T>(stream: &mut Streaming<T>) -> Result<T, Status> {
    Ok(within("a message or an error", stream.message())
        .await?
        .expect("a stream ends only with an error"))
}

async fn next_value(events: &mut Events) -> Vec<u8> {
    let response = next(events).await.expect("an event");
    response.events[0].kv.as_ref().expect("each event has a key").value.to_vec()
}

#[track_caller]
fn assert_unavailable<T: Debug>(result: Result<T, Status>, message: &str) {
    let status = result.expect_err(message);
    assert_eq!((status.code(), status.message()), (Code::Unavailable, message));
}

/// Turns a fault of all replicas on and off.
#[derive(Clone, Default)]
struct Switch(Arc<AtomicBool>);

impl Switch {
    fn set(&self, is_on: bool) {
        self.0.store(is_on, Ordering::SeqCst);
    }
}

/// Whether a replica loses a message.
type Loses = fn(ReplicaId, &Outgoing) -> bool;

struct Lossy {
    replica: ReplicaId,
    switch: Switch,
    loses: Loses,
}

impl Interceptor for Lossy {
    fn on_send(&self, message: Outgoing, send: &mut dyn FnMut(Outgoing)) {
        if !self.switch.0.load(Ordering::SeqCst) {
            return send(message);
        }
        let copies = match message {
            Outgoing::Peer(To::Everyone, epoch, message) => {
                let peers = (0..4).map(ReplicaId).filter(|peer| *peer != self.replica);
                peers.map(|peer| Outgoing::Peer(To::Peer(peer), epoch, message.clone())).collect()
            }
            message => vec![message],
        };
        copies.into_iter().filter(|copy| !(self.loses)(self.replica, copy)).for_each(send);
    }
}

async fn start_lossy(cluster: &mut Cluster, loses: Loses) -> Switch {
    let switch = Switch::default();
    for id in 0..4 {
        let lossy = Lossy { replica: ReplicaId(id), switch: switch.clone(), loses };
        let node = cluster.node_builder(id.into()).interceptor(lossy);
        cluster.start_node(usize::from(id), node).await;
    }
    switch
}

/// TR-4. The replicas keep their connections open, and no application sends anything when the
/// outage begins.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn gateway_that_the_replicas_refuse_has_no_quorum() {
    let (cluster, processes) = cluster_of_processes(Parameters::recommended());
    let served = Served::new(cluster.client_builder(1)).await;
    served.wait_until_serving().await;
    let revoke = "client revoke client-1 --admin-key keys/admin-0.key";
    tokio::task::block_in_place(|| processes.expect(0, revoke));
    served.wait_for_metric("has_quorum 0").await;
    wait_for_page(served.address, "/metrics", 200, "etcd_server_has_leader 0\n").await;
    assert_unavailable(served.kv().range(with_leader(get("a"))).await, NO_LEADER);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn calls_that_require_a_leader_are_refused_while_two_replicas_hang() {
    let (cluster, processes) = cluster_of_processes(Parameters::recommended());
    let served = Served::new(cluster.client_builder(0)).await;
    let idle = Served::new(cluster.client_builder(0)).await;
    served.wait_until_serving().await;
    let gateway = &served.gateway;
    for lease in 1..=3 {
        served.grant(lease).await;
    }

    let mut watch = served.watch(0, true).await.expect("a watch");
    let mut patient_watch = served.watch(0, false).await.expect("a watch");
    let renewals = once(pb::LeaseKeepAliveRequest { id: 1 }).chain(pending());
    let mut renewals = LeaseClient::new(gateway.clone())
        .lease_keep_alive(with_leader(renewals))
        .await
        .expect("a stream")
        .into_inner();
    next(&mut renewals).await.expect("renewed");
    let lock = |lease| {
        let mut locks = LockClient::new(gateway.clone());
        async move { locks.lock(with_leader(LockRequest { name: "lock".into(), lease })).await }
    };
    let held = lock(1).await.expect("a free lock").into_inner();
    let waiter = tokio::spawn(lock(2));
    let mut elections = ElectionClient::new(gateway.clone());
    let mut leaders = elections
        .observe(with_leader(LeaderRequest { name: "lock".into() }))
        .await
        .expect("a stream")
        .into_inner();
    next(&mut leaders).await.expect("a leader");
    until("the waiter is in the queue", async || {
        served.kv().range(get("lock/2")).await.expect("read").into_inner().count == 1
    })
    .await;

    processes.pause(1);
    processes.pause(2);
    assert_unavailable(next(&mut watch).await, NO_LEADER);
    assert_unavailable(next(&mut renewals).await, NO_LEADER);
    assert_unavailable(next(&mut leaders).await, NO_LEADER);
    assert_unavailable(within("the waiter ends", waiter).await.expect("no panic"), NO_LEADER);
    idle.wait_for_metric("has_quorum 0").await;
    for served in [&served, &idle] {
        assert_unavailable(served.put(b"refused").await, NO_LEADER);
        assert_unavailable(served.kv().range(with_leader(get("a"))).await, NO_LEADER);
        assert_unavailable(served.watch(0, true).await, NO_LEADER);
        assert_eq!(served.grpc_health().await, ServingStatus::NotServing);
    }
    let campaign = CampaignRequest { name: "lock".into(), lease: 3, value: "".into() };
    assert_unavailable(elections.campaign(with_leader(campaign)).await, NO_LEADER);
    let headers = "Host: localhost\r\nGrpc-Metadata-Hasleader: true";
    let refused = send_http(served.address, "POST /v3/kv/put", headers, br#"{"key":"YQ=="}"#);
    assert_eq!((refused.code, refused.json()["message"].as_str()), (503, Some(NO_LEADER)));

    processes.resume(1);
    served.wait_for_metric("has_quorum 1").await;
    processes.resume(2);
    served.put(b"written").await.expect("written");
    assert_eq!(next_value(&mut patient_watch).await, b"written", "no refused write was sent");
    let unlock = UnlockRequest { key: held.key };
    LockClient::new(gateway.clone()).unlock(unlock).await.expect("released");
    within("the refused waiter has left the queue", lock(3)).await.expect("a free lock");
}

/// TR-4. The gateway reaches all replicas, and each of them answers it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn write_that_was_sent_into_a_partition_times_out_and_is_executed_later() {
    let mut cluster = Cluster::create_files(Parameters::recommended());
    let partition = start_lossy(&mut cluster, |sender, message| {
        matches!(message, Outgoing::Peer(To::Peer(peer), ..) if peer.0 / 2 != sender.0 / 2)
    })
    .await;
    let served = Served::new(cluster.client_builder(0)).await;
    served.wait_until_serving().await;
    served.grant(1).await;
    let mut watch = served.watch(0, false).await.expect("a watch");

    partition.set(true);
    let mut kv = served.kv();
    let mut locks = LockClient::new(served.gateway.clone());
    let (put, lock, read_only) = tokio::join!(
        served.put(b"late"),
        locks.lock(with_leader(LockRequest { name: "lock".into(), lease: 1 })),
        kv.txn(with_leader(pb::TxnRequest::default())),
    );
    assert_unavailable(put, TIMED_OUT);
    assert_unavailable(lock, TIMED_OUT);
    assert_unavailable(read_only, NO_LEADER);
    assert_unavailable(served.put(b"refused").await, NO_LEADER);

    partition.set(false);
    assert_eq!(next_value(&mut watch).await, b"late");
    served.wait_until_serving().await;
}

/// TR-4. Replica 3 tells its peers and the gateway that all is well, and never votes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn liar_does_not_hide_an_outage_for_longer_than_view_changes_take() {
    // These settings shorten the worst case to 17 seconds.
    let builder = builder(Parameters::recommended()).set("max_view_change_timeout", "1s");
    let mut cluster = Cluster::create(builder.set("fetch_timeout", "100ms"));
    let lies = start_lossy(&mut cluster, |sender, message| match message {
        Outgoing::Peer(.., message) => {
            sender.0 == 3 && !matches!(**message, PeerMessage::Status(_))
        }
        _ => false,
    })
    .await;
    let served = Served::new(cluster.client_builder(0)).await;
    served.wait_until_serving().await;
    cluster.stop_replica(2).await;
    lies.set(true);
    assert_unavailable(served.put(b"sent").await, TIMED_OUT);
    assert_unavailable(served.put(b"refused").await, NO_LEADER);
    cluster.start_replica(2).await;
    served.wait_until_serving().await;
}

/// The second read arrives while the ordered check of the first is in flight.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn calls_that_require_no_leader_end_at_the_timeout() {
    const TIMEOUT: Duration = Duration::from_secs(20);
    let mut cluster = Cluster::start(Parameters::recommended()).await;
    let served = Served::new(cluster.client_builder(0).timeout(TIMEOUT)).await;
    served.wait_until_serving().await;
    cluster.stop_replica(1).await;
    cluster.stop_replica(2).await;
    let mut calls = tokio::task::JoinSet::new();
    for delay in [0, 1].map(Duration::from_secs) {
        for call in ["read", "watch", "lock"] {
            let served = served.clone();
            calls.spawn(async move {
                tokio::time::sleep(delay).await;
                let began = Instant::now();
                let lock = LockRequest { name: "lock".into(), lease: 1 };
                let result = match call {
                    "read" => served.kv().range(get("a")).await.map(drop),
                    "watch" => served.watch(0, false).await.map(drop),
                    _ => LockClient::new(served.gateway).lock(lock).await.map(drop),
                };
                assert_unavailable(result, TIMED_OUT);
                assert!(began.elapsed() < TIMEOUT * 7 / 4, "the {call} has waited for another one");
            });
        }
    }
    within("all calls end", calls.join_all()).await;
}

/// TR-4. The view change takes twice as long as a gateway needs to notice an outage.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn long_view_change_is_no_outage() {
    let cluster =
        Cluster::create(builder(Parameters::recommended()).set("view_change_timeout", "10s"));
    let processes = start_processes(&cluster, &[0, 1, 2, 3]);
    let served = Served::new(cluster.client_builder(0)).await;
    served.wait_until_serving().await;
    let mut watch = served.watch(0, true).await.expect("a watch");
    processes.pause(status_of(&processes, 0).await.primary);
    served.put(b"written").await.expect("written by the next primary");
    assert_eq!(next_value(&mut watch).await, b"written");
}

/// TR-4. At 64 KiB/s, the write takes 16 seconds to reach the replicas, and so does its event on
/// the way back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn slow_link_is_neither_an_outage_nor_a_stall() {
    let cluster =
        Cluster::start_with(builder(Parameters::recommended()).controlled_network()).await;
    let served = Served::new(cluster.client_builder(0)).await;
    served.wait_until_serving().await;
    let mut watch = served.watch(0, true).await.expect("a watch");

    cluster.kit.network().around(Site::Client(0)).limit(64 << 10);
    let began = Instant::now();
    let transfer = tokio::spawn({
        let served = served.clone();
        async move {
            served.put(&vec![7; 1 << 20]).await.expect("written");
            next_value(&mut watch).await.len()
        }
    });
    until("the event arrives", async || {
        let metrics = send_http(served.address, "GET /metrics", "Host: localhost", b"").text();
        assert!(metrics.contains("quorate_gateway_watches_stalled 0"), "{metrics}");
        transfer.is_finished()
    })
    .await;
    assert_eq!(transfer.await.expect("no panic"), 1 << 20);
    assert!(began.elapsed() > Duration::from_secs(30), "the gateway has bypassed the limit");
}

fn is_page(_: ReplicaId, message: &Outgoing) -> bool {
    matches!(message, Outgoing::Client(_, ToClient::Page(_)))
}

/// Reads and writes keep working. Only the second gateway's watch reads the history.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn all_health_checks_fail_while_watches_are_stalled() {
    let mut cluster = Cluster::create_files(Parameters::recommended());
    let lost_pages = start_lossy(&mut cluster, is_page).await;
    let writer = Served::new(cluster.client_builder(0)).await;
    writer.wait_until_serving().await;
    let following = Served::new(cluster.client_builder(0)).await;
    let replaying = Served::new(cluster.client_builder(0)).await;
    let current = Served::new(cluster.client_builder(0)).await;
    let mut live = following.watch(0, false).await.expect("a watch");

    lost_pages.set(true);
    writer.put(b"missed").await.expect("written");
    let _unread = current.watch(0, false).await.expect("a watch");
    let mut past = replaying.watch(2, false).await.expect("a watch");
    for stalled in [&following, &replaying] {
        stalled.wait_for_metric("watches_stalled 1").await;
        for path in ["/health", "/readyz"] {
            wait_for_page(stalled.address, path, 503, "watches of this gateway have stalled").await;
        }
        wait_for_page(stalled.address, "/livez", 200, "ok").await;
        assert_eq!(stalled.grpc_health().await, ServingStatus::NotServing);
        let etcdctl = stalled.kv().range(get("health")).await.expect_err("unhealthy");
        assert!(etcdctl.message().contains("stalled"), "{etcdctl}");
        let status =
            MaintenanceClient::new(stalled.gateway.clone()).status(pb::StatusRequest {}).await;
        assert!(status.expect("a status").into_inner().errors.concat().contains("stalled"));
        stalled.kv().range(get("a")).await.expect("other reads work");
    }
    // Its watch has received nothing for as long, but has missed nothing.
    assert_eq!(current.grpc_health().await, ServingStatus::Serving);

    lost_pages.set(false);
    assert_eq!(next_value(&mut live).await, b"missed");
    next_value(&mut past).await;
    for recovered in [&following, &replaying] {
        wait_for_page(recovered.address, "/health", 200, "true").await;
        recovered.kv().range(get("health")).await.expect("healthy");
    }
}
