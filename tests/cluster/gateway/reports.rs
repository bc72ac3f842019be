//! What a gateway reports to operators and probes, while one replica tells plausible lies.
//!
//! The gateway chooses these numbers among the answers of several replicas. A random liar would
//! seldom tell the lie that matters in time, so this one repeats a lie until the test changes it.
//! Waiting for the truth therefore tolerates a slow machine, but not a gateway that is deceived.

use super::outages::Served;
use crate::operation::health::wait_for_page;
use crate::support::{Cluster, send_http, until, until_found, within};
use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_core::sync::Mutex;
use quorate_gateway::api::health::HealthCheckRequest;
use quorate_gateway::api::health::health_check_response::ServingStatus::Serving;
use quorate_gateway::api::health::health_client::HealthClient;
use quorate_kv::{KvOutcome, KvRefusal, KvResult};
use quorate_message::{Parameters, ToClient};
use quorate_net::node_status::is_data_full;
use quorate_node::internal::Interceptor;
use quorate_replica::Outgoing;
use serde_json::{Value, json};
use std::sync::Arc;

const LIAR: usize = 2;
const LATECOMER: usize = 3;

const QUOTA_BYTES: u64 = 100_000;

#[derive(Clone, Copy, Debug)]
enum Lie {
    /// Adds this much to each revision and size.
    Shift(i64),
    Refusal,
}

const FAR: i64 = 1_000_000;
const LIES: [Lie; 5] =
    [Lie::Shift(-FAR), Lie::Shift(-1), Lie::Shift(1), Lie::Shift(FAR), Lie::Refusal];

impl Lie {
    fn tell(self, mut revision: u64, mut outcome: KvOutcome) -> KvResult {
        let Lie::Shift(shift) = self else { return KvResult::Refused(KvRefusal::Compacted) };
        revision = revision.saturating_add_signed(shift);
        if let KvOutcome::Size { data_bytes, .. } = &mut outcome {
            *data_bytes = data_bytes.saturating_add_signed(shift);
        }
        KvResult::Done { revision, outcome }
    }
}

struct Faults {
    lie: Lie,
    lies_told: usize,
    /// Whether the latecomer's answers to reads are lost, so that each quorum includes the liar.
    needs_liar: bool,
    /// Whether all pages of watches are lost.
    loses_pages: bool,
}

struct Faulty {
    replica: usize,
    faults: Arc<Mutex<Faults>>,
}

impl Interceptor for Faulty {
    fn on_send(&self, mut message: Outgoing, send: &mut dyn FnMut(Outgoing)) {
        let Outgoing::Client(_, answer) = &mut message else { return send(message) };
        let mut faults = self.faults.lock();
        match answer {
            ToClient::Page(_) if faults.loses_pages => return,
            ToClient::ReadAnswer { .. } if self.replica == LATECOMER && faults.needs_liar => return,
            ToClient::ReadAnswer { result, .. } if self.replica == LIAR => {
                if let Ok(KvResult::Done { revision, outcome }) = KvResult::from_bytes(result) {
                    *result = faults.lie.tell(revision, outcome).to_bytes().into();
                    faults.lies_told += 1;
                }
            }
            _ => {}
        }
        send(message);
    }
}

async fn start(lie: Lie) -> (Cluster, Arc<Mutex<Faults>>) {
    let faults = Faults { lie, lies_told: 0, needs_liar: true, loses_pages: false };
    let faults = Arc::new(Mutex::new(faults));
    let parameters = Parameters { data_bytes: QUOTA_BYTES, ..Parameters::recommended() };
    let mut cluster = Cluster::create_files(parameters);
    for replica in 0..4 {
        let faulty = Faulty { replica, faults: Arc::clone(&faults) };
        cluster.start_node(replica, cluster.node_builder(replica).interceptor(faulty)).await;
    }
    (cluster, faults)
}

struct Truth {
    revision: u64,
    data_bytes: u64,
    is_full: bool,
}

/// Writes a value of this size, and returns the state that all replicas then have.
async fn write(cluster: &Cluster, bytes: usize) -> Truth {
    let written = cluster.client(1).await.put("a", vec![7; bytes]).await.expect("written");
    cluster.wait_until_executed(written.seq).await;
    let status = cluster.node(0).status();
    Truth {
        revision: written.revision,
        data_bytes: status.service["data_bytes"],
        is_full: is_data_full(status.service["data_bytes"], QUOTA_BYTES),
    }
}

/// Calls a method with JSON, and repeats the call if the replicas are too slow.
fn call(served: &Served, method: &str, body: Value) -> Value {
    let line = format!("POST /v3/{method}");
    let body = body.to_string();
    until_found(&line, || {
        let response = send_http(served.address, &line, "Host: localhost", body.as_bytes());
        (response.code != 503).then(|| response.json())
    })
}

fn check_methods(served: &Served, truth: &Truth) {
    let revision = truth.revision.to_string();
    let status = call(served, "maintenance/status", json!({}));
    assert_eq!(status["raftIndex"], revision);
    assert_eq!(status["raftAppliedIndex"], revision);
    assert_eq!(status["dbSize"], truth.data_bytes.to_string());
    assert_eq!(status["dbSizeInUse"], truth.data_bytes.to_string());
    assert_eq!(status["dbSizeQuota"], QUOTA_BYTES.to_string());
    assert_eq!(status["leader"], "1");
    assert_eq!(status["errors"], json!(truth.is_full.then_some(["memberID:1 alarm:NOSPACE"])));

    let alarms = call(served, "maintenance/alarm", json!({}));
    let no_space = json!([{"memberID": "1", "alarm": "NOSPACE"}]);
    assert_eq!(alarms["alarms"], json!(truth.is_full.then_some(no_space)));
    let disarmed = call(served, "maintenance/alarm", json!({"action": "DEACTIVATE"}));
    assert_eq!(disarmed["error"].is_string(), truth.is_full, "{disarmed}");

    // `etcdctl endpoint health` reads this key.
    let health = call(served, "kv/range", json!({"key": BASE64_STANDARD.encode("health")}));
    let authentication = call(served, "auth/status", json!({}));
    for response in [status, alarms, health, authentication] {
        assert_eq!(response["header"]["revision"], revision, "{response}");
    }

    let urls = ["http://localhost"];
    let members = json!([{"ID": "1", "name": "quorate", "peerURLs": urls, "clientURLs": urls}]);
    assert_eq!(call(served, "cluster/member/list", json!({}))["members"], members);
    assert_eq!(call(served, "maintenance/defragment", json!({})), json!({}));
}

async fn check_metrics(served: &Served, truth: &Truth) {
    // The sizes are absent until the gateway knows them.
    wait_for_page(served.address, "/metrics", 200, "etcd_mvcc_db_total_size_in_bytes").await;
    let page = send_http(served.address, "GET /metrics", "Host: localhost", b"").text();
    for (name, value) in [
        ("etcd_debugging_mvcc_current_revision", truth.revision),
        ("etcd_mvcc_db_total_size_in_bytes", truth.data_bytes),
        ("etcd_mvcc_db_total_size_in_use_in_bytes", truth.data_bytes),
        ("etcd_server_quota_backend_bytes", QUOTA_BYTES),
        ("quorate_gateway_watches_stalled", 0),
    ] {
        assert!(page.contains(&format!("\n{name} {value}\n")), "{name} is not {value}: {page}");
    }
    for line in page.lines().filter(|line| line.contains("{replica=")) {
        let names_liar = line.contains(&format!("replica=\"{LIAR}\""));
        assert!(names_liar || line.ends_with(" 0"), "a correct replica is blamed: {line}");
    }
    wait_for_page(served.address, "/metrics", 200, "\netcd_server_has_leader 1\n").await;
}

async fn check_probes(served: &Served, truth: &Truth) {
    let (code, health) = if truth.is_full { (503, "ALARM NOSPACE") } else { (200, "true") };
    for (path, code, text) in [
        ("/health", code, health),
        ("/health?serializable=true", code, health),
        ("/health?exclude=NOSPACE", 200, "true"),
        ("/readyz?verbose", 200, "[+]linearizable_read ok"),
        ("/livez", 200, "ok"),
        ("/version", 200, r#""etcdserver":"3.7."#),
    ] {
        wait_for_page(served.address, path, code, text).await;
    }
    until("gRPC's health check passes", async || served.grpc_health().await == Serving).await;

    let mut client = HealthClient::new(served.gateway.clone());
    let changes = client.watch(HealthCheckRequest::default()).await;
    let mut changes = changes.expect("a stream").into_inner();
    let serves = async {
        while changes.message().await.expect("no error").expect("no end").status() != Serving {}
    };
    within("gRPC's health stream reports a serving gateway", serves).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn operators_and_probes_see_no_false_answer() {
    let (cluster, faults) = start(LIES[0]).await;
    for (bytes, is_full) in [(1_000, false), (97_000, true)] {
        let truth = write(&cluster, bytes).await;
        assert_eq!(truth.is_full, is_full);
        for lie in LIES {
            println!("the store has {} bytes, and the lie is {lie:?}", truth.data_bytes);
            faults.lock().lie = lie;
            let told_before = faults.lock().lies_told;
            // Pages reuse their numbers for a second, so each lie gets a new gateway.
            let served = Served::new(cluster.client_builder(0)).await;
            for needs_liar in [false, true].repeat(3) {
                faults.lock().needs_liar = needs_liar;
                check_methods(&served, &truth);
            }
            check_metrics(&served, &truth).await;
            check_probes(&served, &truth).await;
            assert!(faults.lock().lies_told > told_before);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn liar_does_not_invent_a_stall_of_watches() {
    let (cluster, faults) = start(Lie::Shift(1)).await;
    let truth = write(&cluster, 1).await;
    let served = Served::new(cluster.client_builder(0)).await;
    let _watch = served.watch(0, false).await.expect("a watch");
    // The gateway asks for the revision once a second, and ten seconds behind it are a stall.
    let enough = faults.lock().lies_told + 12;
    until("the gateway keeps asking", async || faults.lock().lies_told >= enough).await;
    check_metrics(&served, &truth).await;
    check_methods(&served, &truth);
    check_probes(&served, &truth).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn liar_does_not_hide_a_stall_of_watches() {
    let (cluster, faults) = start(Lie::Shift(-1)).await;
    write(&cluster, 1).await;
    let served = Served::new(cluster.client_builder(0)).await;
    let _watch = served.watch(0, false).await.expect("a watch");
    faults.lock().loses_pages = true;
    write(&cluster, 1).await;
    served.wait_for_metric("watches_stalled 1").await;
    wait_for_page(served.address, "/readyz", 503, "have stalled").await;
}
