//! When real replicas replace their primary: by a timer, at the end of its term, and when it stops.

use crate::support::{
    Cluster, builder, frequent_checkpoints, replace_in_file, start_processes, status_of, until,
    within,
};
use quorate_net::node_status::NodeStatus;
use quorate_testkit::ClusterBuilder;
use quorate_testkit::internal::Processes;
use std::time::Duration;

/// Tolerance for rounding.
const ROUNDING_MS: u64 = 50;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn status_shows_when_backup_will_complain() {
    let mut cluster =
        Cluster::start_with(builder(frequent_checkpoints()).set("view_change_timeout", "5s")).await;
    let client = cluster.client(0).await;
    let written = client.put(b"one", b"1").await.expect("written");
    cluster.wait_until_executed(written.seq).await;
    let view = cluster.wait_until_idle().await;
    let id = |ahead: u64| usize::try_from((view + ahead) % 4).expect("few");
    cluster.stop_replica(id(2)).await;
    cluster.stop_replica(id(3)).await;
    // Two replicas are no quorum, so this write is never answered.
    let write = tokio::spawn(async move { client.put(b"two", b"2").await });
    let node = cluster.node(id(1));
    let before =
        within("a timer", node.wait_for(|status| status.view_change_timer.is_some())).await;
    let suspects =
        before.view_change_timer.as_ref().map(|timer| usize::from(timer.suspected_primary));
    assert_eq!(suspects, Some(id(0)));
    let timer = before.view_change_timer.as_ref().expect("awaited above");
    let complaint = |status: &NodeStatus| {
        status.last_view_change.clone().filter(|complaint| complaint.view == timer.next_view)
    };
    let after = within("a complaint", node.wait_for(|status| complaint(status).is_some())).await;
    let ago_ms = complaint(&after).expect("awaited above").ago_ms;
    let due = before.uptime_ms + timer.expires_in_ms;
    let done = after.uptime_ms - ago_ms;
    assert!(done + ROUNDING_MS >= due, "{done} is before {due}: {before:?}, {after:?}");
    // No other replica complains, so it stays in the view, without a timer.
    assert!(after.active && after.view == view && after.view_change_timer.is_none());
    // The uptime advances, although the rest of the status stays the same.
    let first = node.status().uptime_ms;
    until("a later uptime", async || node.status().uptime_ms > first).await;
    write.abort();
}

/// VC-20
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn primaries_take_turns_under_load() {
    let settings = builder(frequent_checkpoints()).set("view_change_timeout", "250ms");
    let cluster = Cluster::start_with(settings.set("term", "1s")).await;
    let client = cluster.client(0).await;
    until("a round of terms", async || {
        client.put(b"key", b"value").await.expect("written");
        let complaints = (0..4).filter_map(|id| cluster.node(id).status().last_view_change.clone());
        complaints
            .into_iter()
            .any(|complaint| complaint.view > 4 && complaint.reason.contains("term"))
    })
    .await;
}

/// VC-21, NC-1: no timeout or retry of a request could end this test in time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_or_killed_primary_is_replaced_without_a_timeout() {
    let cluster = Cluster::create(without_timeouts());
    let no_retries = "[settings]\nretry_interval = \"1h\"";
    replace_in_file(&cluster.layout.clients[0], "[settings]", no_retries);
    let mut processes = start_processes(&cluster, &[0, 1, 2, 3]);
    let all_vote = |processes: &mut Processes| {
        for id in 0..4 {
            processes.wait_ready(id, Duration::from_secs(120)).expect("it votes");
        }
    };
    all_vote(&mut processes);
    let client = cluster.client(0).await;
    client.put(b"key", b"1").await.expect("written");
    assert!(processes.terminate(0).is_some_and(|status| status.success()));
    client.put(b"key", b"2").await.expect("written");
    let complaint = status_of(&processes, 2).await.last_view_change.expect("it has complained");
    assert!(!complaint.reason.contains("down"), "the primary resigned first: {complaint:?}");
    processes.start(0).expect("it starts");
    all_vote(&mut processes);
    let primary = status_of(&processes, 2).await.primary;
    processes.kill(primary);
    client.put(b"key", b"3").await.expect("written");
}

fn without_timeouts() -> ClusterBuilder {
    let builder = builder(frequent_checkpoints());
    builder.set("view_change_timeout", "1h").set("max_view_change_timeout", "1h")
}
