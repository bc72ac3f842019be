//! The timers in a node's status: each must expire at the time that the status names.

use crate::support::{Cluster, frequent_checkpoints, replace_in_file, until, within};
use quorate_net::status::Status;
use quorate_node::Node;

/// Tolerance for rounding.
const ROUNDING_MS: u64 = 50;

/// Long enough that the test sees the timer, also on a busy machine.
const TIMEOUT: &str = "5s";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_shows_when_backup_will_suspect_primary() {
    let mut cluster = start(4).await;
    let client = cluster.client(0).await;
    let written = client.put(b"one", b"1").await.expect("written");
    cluster.wait_until_executed(written.seq.0).await;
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
    assert!(asks_by_own_timer(node, &before).await);
    // No other replica asks for a view, so it waits without a timer.
    let waits_for_others = |status: &Status| !status.active && status.view_change_timer.is_none();
    within("no timer", node.wait_for(waits_for_others)).await;
    // The uptime advances, although the rest of the status stays the same.
    let first = node.status().uptime_ms;
    until("a later uptime", async || node.status().uptime_ms > first).await;
    write.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_shows_when_replica_will_give_up_on_new_view() {
    let mut cluster = start(7).await;
    let client = cluster.client(0).await;
    let written = client.put(b"one", b"1").await.expect("written");
    cluster.wait_until_executed(written.seq.0).await;
    let view = cluster.wait_until_idle().await;
    let id = |ahead: u64| usize::try_from((view + ahead) % 7).expect("few");
    // The primary of this view and that of the next.
    cluster.stop_replica(id(1)).await;
    cluster.stop_replica(id(0)).await;
    let write = tokio::spawn(async move { client.put(b"two", b"2").await });
    let gives_up = async |ahead: u64| {
        let node = cluster.node(id(ahead));
        let waits = |status: &Status| {
            status.view == view + 1 && !status.active && status.view_change_timer.is_some()
        };
        let before = within("a timer", node.wait_for(waits)).await;
        let timer = before.view_change_timer.as_ref().expect("awaited above");
        assert_eq!((usize::from(timer.suspected_primary), timer.next_view), (id(1), view + 2));
        asks_by_own_timer(node, &before).await
    };
    // Some of them may follow the others before their own timers expire.
    let (a, b, c, d, e) =
        tokio::join!(gives_up(2), gives_up(3), gives_up(4), gives_up(5), gives_up(6));
    assert!([a, b, c, d, e].contains(&true));
    within("the write", write).await.expect("no panic").expect("a quorum runs");
}

/// Starts this number of replicas with the view-change timeout [`TIMEOUT`].
async fn start(replicas: u16) -> Cluster {
    let mut cluster = Cluster::create_files_for(replicas, frequent_checkpoints());
    for id in 0..usize::from(replicas) {
        let timeout = format!("[settings]\nview_change_timeout = \"{TIMEOUT}\"");
        replace_in_file(&cluster.layout.replicas[id], "[settings]", &timeout);
        cluster.start_replica(id).await;
    }
    cluster
}

/// Waits until a node asks for the view that its timer names. Returns whether its own timer was
/// the reason, which then must not have expired early.
async fn asks_by_own_timer(node: &Node, before: &Status) -> bool {
    let timer = before.view_change_timer.as_ref().expect("awaited above");
    let last_view_change = |status: &Status| {
        status
            .last_view_change
            .clone()
            .filter(|last_view_change| last_view_change.view == timer.next_view)
    };
    let after =
        within("a view change", node.wait_for(|status| last_view_change(status).is_some())).await;
    let asked = last_view_change(&after).expect("awaited above");
    if asked.reason == "enough other replicas asked for it" {
        return false;
    }
    let (due, done) = (before.uptime_ms + timer.expires_in_ms, after.uptime_ms - asked.ago_ms);
    assert!(done + ROUNDING_MS >= due, "{done} is before {due}: {before:?}, {after:?}");
    true
}
