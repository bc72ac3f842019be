//! Injects faults, and checks what `quorate status`, `/readyz`, the metrics and the gateway report.

use crate::support::{Cluster, frequent_checkpoints, quorate, until, within};
use quorate_config::{Layout, ports};
use quorate_message::Parameters;
use quorate_net::status::Status;
use quorate_node::NodeBuilder;
use quorate_node::internal::ReplicaConfig;
use quorate_testkit::internal::admin;
use serde_json::Value;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::task::block_in_place;

/// Repeats `quorate status` until its output meets a condition, and returns that output.
async fn wait_for_status(layout: &Layout, condition: impl Fn(&Value) -> bool) -> Value {
    let mut status = Value::Null;
    until("the expected status", async || {
        let mut command = quorate();
        command
            .args(["status", "-o", "json", "--timeout", "2s", "--config"])
            .arg(&layout.clients[0]);
        let output = block_in_place(|| command.output()).expect("the binary starts");
        status = serde_json::from_slice(&output.stdout).expect("one object");
        println!("{} {} {}", status["health"], status["causes"], status["advice"]);
        assert_eq!(output.status.code(), Some(if status["available"] == true { 0 } else { 3 }));
        condition(&status)
    })
    .await;
    status
}

fn has_cause(status: &Value, text: &str) -> bool {
    status["causes"].to_string().contains(text)
}

/// Waits until a page has this status code, and contains this text.
async fn wait_for_page(address: SocketAddr, path: &str, code: u16, text: &str) {
    until(text, async || {
        let page = block_in_place(|| admin::get(address, path));
        page.is_ok_and(|page| page.0 == code && page.1.contains(text))
    })
    .await;
}

#[cfg(feature = "gateway")]
async fn start_gateway(
    builder: quorate_client::ClientBuilder,
) -> (SocketAddr, quorate_client::KeyValueClient) {
    use quorate_gateway::{Gateway, Options, Security};
    let cluster = builder.directory().cluster();
    let client = crate::support::connect(builder).await;
    let gateway = Gateway::new(client.clone(), cluster, Options::default());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(async move { gateway.serve(listener, Security::Plain).await });
    (address, client)
}

async fn start_with_clocks(seconds_ahead: [u64; 4]) -> Cluster {
    let mut cluster = Cluster::create_files(frequent_checkpoints());
    for (id, seconds) in seconds_ahead.into_iter().enumerate() {
        let node = cluster.node_builder(id).clock_ahead(Duration::from_secs(seconds));
        cluster.nodes[id] = Some(node.start().await.expect("the replica starts"));
    }
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clock_within_the_tolerance_is_a_warning() {
    let cluster = start_with_clocks([0, 0, 0, 6]).await;
    wait_for_status(&cluster.layout, |status| {
        status["health"] == "degraded" && has_cause(status, "the clock of replica 3 is")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_health_checks_fail_if_clocks_stop_the_writes() {
    let cluster = start_with_clocks([0, 100, 200, 300]).await;
    wait_for_status(&cluster.layout, |status| {
        assert_eq!(status["available"], false);
        status["health"] == "stalled"
            && has_cause(status, "clock_skew")
            && has_cause(status, "no_progress")
    })
    .await;
    let admin = cluster.node(1).admin_address();
    wait_for_page(admin, "/readyz?verbose", 503, "without executing a request").await;
    wait_for_page(admin, "/metrics", 200, "quorate_is_ready 0").await;
    #[cfg(feature = "gateway")]
    {
        let (gateway, _) = start_gateway(cluster.client_builder(1)).await;
        wait_for_page(gateway, "/health", 503, "executes no requests").await;
        wait_for_page(gateway, "/livez", 200, "true").await;
    }
}

/// Each side has wrong addresses for the other one. The client reaches all replicas.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partition_is_reported_with_its_sides() {
    let mut cluster = Cluster::create_files(frequent_checkpoints());
    let addresses: Vec<String> = (0..4).map(|id| cluster.config(id).address).collect();
    let original = fs::read_to_string(&cluster.layout.cluster).expect("the file exists");
    for (side, others) in [([0, 1], [2, 3]), ([2, 3], [0, 1])] {
        let cut = |text: String, id: usize| {
            text.replace(&addresses[id], &format!("127.0.0.1:{}", id + 1))
        };
        let text = others.into_iter().fold(original.clone(), cut);
        fs::write(&cluster.layout.cluster, text).expect("a writable disk");
        for id in side {
            cluster.start_replica(id).await;
        }
    }
    fs::write(&cluster.layout.cluster, original).expect("a writable disk");
    let status = wait_for_status(&cluster.layout, |status| {
        has_cause(status, "partition into {0, 1} and {2, 3}")
    })
    .await;
    assert_eq!(status["health"], "no_quorum");
    wait_for_page(cluster.node(0).admin_address(), "/metrics", 200, "quorate_is_ready 0").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_near_its_limit_is_a_warning() {
    let cluster =
        Cluster::start(Parameters { data_bytes: 100_000, ..frequent_checkpoints() }).await;
    wait_for_status(&cluster.layout, |status| status["health"] == "healthy").await;
    wait_for_page(cluster.node(0).admin_address(), "/metrics", 200, "quorate_is_ready 1").await;
    cluster.client(1).await.put(b"key", &[7; 95_000]).await.expect("written");
    let status = wait_for_status(&cluster.layout, |status| has_cause(status, "nearly_full")).await;
    assert_ne!(status["health"], "healthy");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_that_lies_to_clients_is_named() {
    let cluster = quorate_testkit::Cluster::builder().byzantine(2, "client-liar");
    let cluster = cluster.start().await.expect("the cluster starts");
    let status = wait_for_status(cluster.layout(), |status| {
        status["health"] == "degraded" && status["members"][2]["problem"] == "wrong answers"
    })
    .await;
    assert!([0, 1, 3].iter().all(|id| status["members"][id]["wrong_answers"] == 0), "{status}");
    #[cfg(feature = "gateway")]
    {
        let (gateway, client) = start_gateway(cluster.client_builder(1).expect("a client")).await;
        until("the gateway counts a wrong answer", async || {
            client.put(b"key", b"value").await.expect("written");
            let page = block_in_place(|| admin::get(gateway, "/metrics"));
            page.is_ok_and(|(_, text)| text.contains("wrong_answers_total{replica=\"2\"}"))
        })
        .await;
        wait_for_page(gateway, "/health", 200, "true").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_raises_an_alarm_if_a_copy_of_its_key_claims_a_lost_disk() {
    let cluster = Cluster::start(Parameters {
        recovery_spacing: Parameters::default().recovery_spacing,
        ..frequent_checkpoints()
    })
    .await;
    cluster.wait_until_executed(0).await;
    assert_eq!(cluster.node(2).status().foreign_key, None);
    let (port, admin_port) = ports::free(1)[0];
    let own = cluster.config(2);
    let copy = ReplicaConfig {
        data: own.data.with_extension("thief"),
        listen: Some(format!("127.0.0.1:{port}")),
        admin: SocketAddr::from(([127, 0, 0, 1], admin_port)),
        ..own
    };
    let thief = NodeBuilder::from_config(copy).expect("valid keys").recover(true);
    let thief = thief.start().await.expect("the copy starts");
    let has_alarm = |status: &Status| status.foreign_key.is_some();
    within("the alarm", cluster.node(2).wait_for(has_alarm)).await;
    thief.stop().await.expect("a regular stop");
    within("the next epoch", cluster.node(2).wait_for(|status| status.epoch > 0)).await;
    wait_for_page(cluster.node(2).admin_address(), "/metrics", 200, "quorate_is_impersonated 1")
        .await;
    wait_for_status(&cluster.layout, |status| status["members"][2]["problem"] == "impersonated")
        .await;
    assert!([0, 1, 3].iter().all(|id| !has_alarm(&cluster.node(*id).status())));
}
