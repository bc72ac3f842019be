//! Evidence and divergences stay visible until an operator dismisses them.

use crate::byzantine::attacks::view_change;
use crate::operation::connections::as_replica;
use crate::operation::health::{has_cause, start_without_data, wait_for_page, wait_for_status};
use crate::support::{
    Cluster, builder, expect_exit, frequent_checkpoints, peer_frame, until, within,
};
use quorate_core::types::ClientId;
use quorate_kv::KeyValue;
use quorate_message::{Evidence, Parameters, PeerMessage};
use quorate_state::{RawContext, RawData, RawService, RawSnapshot};
use std::sync::Arc;
use tokio::task::block_in_place;

fn dismiss(cluster: &Cluster, holder: usize, what: &str, code: i32) -> String {
    let line = format!("evidence dismiss {what} --config config/replica-{holder}.toml");
    block_in_place(|| expect_exit(&cluster.layout, code, &line))
}

async fn write_until_checkpoint(cluster: &Cluster, id: usize) {
    let client = cluster.client(1).await;
    let first = client.put(b"key", b"value").await.expect("written").seq;
    until("a stable checkpoint", async || {
        client.put(b"key", b"value").await.expect("written");
        let status = cluster.node(id).status();
        status.stable > first && status.executed >= status.stable && !status.diverged
    })
    .await;
}

/// Starts a cluster whose other replicas hold evidence against replica 3. A compacted log omits so
/// large a record.
async fn start_with_evidence() -> Cluster {
    let mut cluster = Cluster::create_files(Parameters { window: 512, ..frequent_checkpoints() });
    let [first, second] = [400, 1].map(|count| Box::new(view_change(&cluster, count, [0, 1, 2])));
    let frames = [peer_frame(&PeerMessage::Evidence(Evidence::ViewChange(first, second)))];
    for id in 0..3 {
        cluster.start_replica(id).await;
    }
    cluster.wait_until_executed(0).await;
    for id in 0..3 {
        let mut faulty = as_replica(&cluster, 3, id).await;
        faulty.writer.write(&frames).await.expect("an open connection");
        within("evidence", cluster.node(id.into()).wait_for(|status| !status.evidence.is_empty()))
            .await;
    }
    cluster.start_replica(3).await;
    cluster
}

/// EV-1
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn large_evidence_survives_a_restart_and_cannot_be_dismissed_in_its_epoch() {
    let mut cluster = start_with_evidence().await;
    write_until_checkpoint(&cluster, 1).await;
    cluster.stop_replica(1).await;
    cluster.start_replica(1).await;
    assert_eq!(cluster.node(1).status().evidence.len(), 1);
    assert!(dismiss(&cluster, 1, "--against 3", 1).contains("current epoch"));
}

/// EV-1
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn accused_cannot_erase_evidence_by_ending_the_epoch() {
    let mut cluster = start_with_evidence().await;
    cluster.wait_until_executed(0).await;
    start_without_data(&mut cluster, &[3], "empty").await;
    for id in 0..3 {
        let status =
            within("the next epoch", cluster.node(id).wait_for(|status| status.epoch > 0)).await;
        assert_eq!(status.evidence.len(), 1);
    }
    cluster.stop_replica(0).await;
    cluster.start_replica(0).await;
    let admin = cluster.node(0).admin_address();
    let layout = &cluster.layout;
    wait_for_page(admin, "/metrics", 200, "quorate_evidence_records 1").await;
    wait_for_page(admin, "/metrics", 200, "quorate_evidence_against{accused=\"replica 3").await;
    wait_for_status(layout, |status| status["members"][3]["problem"] == "proven faulty").await;
    let list = "evidence list --config config/client-0.toml --timeout 300s";
    block_in_place(|| expect_exit(layout, 4, list));

    dismiss(&cluster, 0, "--against 2", 1);
    dismiss(&cluster, 0, "--against 3", 0);
    dismiss(&cluster, 1, "--against 3", 0);
    wait_for_page(admin, "/metrics", 200, "quorate_evidence_records 0").await;
    // The last holder may be faulty, so it cannot keep a repaired replica from counting.
    wait_for_status(layout, |status| {
        status["participating"] == 4 && has_cause(status, "past_evidence")
    })
    .await;
    dismiss(&cluster, 2, "--against 3", 0);
    wait_for_status(layout, |status| status["health"] == "healthy").await;
    block_in_place(|| expect_exit(layout, 0, list));
}

/// Stores a key that the other replicas do not have.
struct DifferentService;

impl RawService for DifferentService {
    fn apply(&self, context: &RawContext, operation: &[u8], data: &mut RawData<'_>) -> Vec<u8> {
        data.put(b"extra", "value");
        KeyValue.apply(context, operation, data)
    }

    fn query(&self, client: ClientId, operation: &[u8], data: &RawSnapshot<'_>) -> Vec<u8> {
        KeyValue.query(client, operation, data)
    }
}

/// CP-5
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn repaired_divergence_is_reported_until_it_is_dismissed() {
    let mut cluster = Cluster::create(builder(frequent_checkpoints()).allow_divergence());
    for id in 0..3 {
        cluster.start_replica(id).await;
    }
    let node = cluster.node_builder(3).raw_service(Arc::new(DifferentService));
    cluster.start_node(3, node).await;
    let client = cluster.client(1).await;
    until("a divergence", async || {
        client.put(b"key", b"value").await.expect("written");
        cluster.node(3).status().diverged_at.is_some()
    })
    .await;
    cluster.stop_replica(3).await;
    cluster.start_replica(3).await;
    // A wrong state may be on the disk, and cause another divergence at the next checkpoint.
    write_until_checkpoint(&cluster, 3).await;
    let status = wait_for_status(&cluster.layout, |status| status["failures_tolerated"] == 1).await;
    assert!(status["health"] == "degraded" && has_cause(&status, "past_divergence"), "{status}");
    wait_for_page(cluster.node(3).admin_address(), "/metrics", 200, "quorate_has_diverged 1").await;
    dismiss(&cluster, 3, "--divergence", 0);
    wait_for_status(&cluster.layout, |status| status["health"] == "healthy").await;
}
