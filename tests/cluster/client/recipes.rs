//! Runs the examples of docs/reference/store.md and of the client crate.

mod configuration;
mod discovery;
mod election;
#[expect(dead_code, reason = "the test replaces `main`")]
#[path = "../../../src/runtime/client/examples/job_queue.rs"]
pub mod job_queue;

use crate::support::{Cluster, frequent_checkpoints, within};
use quorate_client::{KeyRange, KeyValueClient};
use quorate_kv::{LeaseId, LeaseOperation};
use std::time::Duration;
use tokio::sync::Notify;

/// No lease expires or is renewed during the test.
const TTL: Duration = Duration::from_secs(3_600);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recipes_of_store_guide_work() {
    let cluster = Cluster::start(frequent_checkpoints()).await;
    let host = cluster.client(0).await;
    let other = cluster.client(1).await;
    within("configuration", settings_are_pushed(&host, &other)).await;
    within("discovery", address_is_listed_until_lease_is_dropped(&host, &other)).await;
    within("election", former_leader_is_fenced(&host, &other)).await;
}

async fn settings_are_pushed(host: &KeyValueClient, other: &KeyValueClient) {
    other.put(b"settings/a", b"1").await.expect("written");
    let (sender, mut applied) = tokio::sync::mpsc::unbounded_channel();
    let apply = |key, value| sender.send((key, value)).expect("a receiver");
    let changes = async {
        assert_eq!(applied.recv().await, Some(("settings/a".into(), Some("1".into()))));
        other.put(b"unrelated", b"x").await.expect("written");
        other.put(b"settings/b", b"2").await.expect("written");
        other.delete(b"settings/a").await.expect("deleted");
        assert_eq!(applied.recv().await, Some(("settings/b".into(), Some("2".into()))));
        assert_eq!(applied.recv().await, Some(("settings/a".into(), None)));
    };
    tokio::select! {
        ended = configuration::follow_settings(host, apply) => panic!("{ended:?}"),
        () = changes => {}
    }
}

async fn address_is_listed_until_lease_is_dropped(host: &KeyValueClient, other: &KeyValueClient) {
    let mut hosts = other.watch(KeyRange::prefix(b"hosts/")).await.expect("a revision");
    let mut address = async || hosts.next().await.expect("a change").item.map(|item| item.value);
    let lease = discovery::announce(host, "10.0.0.7:8080", TTL).await.expect("announced");
    assert_eq!(address().await, Some("10.0.0.7:8080".into()));
    drop(lease);
    assert_eq!(address().await, None);
}

async fn former_leader_is_fenced(host: &KeyValueClient, other: &KeyValueClient) {
    let mut leaders = other.election(b"leader").observe().await.expect("a revision");
    let mut leader =
        async || leaders.next().await.expect("read").map(|item| (item.value, item.created));
    assert_eq!(leader().await, None);
    let first = election::lead(host, "host-1", TTL).await.expect("elected");
    assert_eq!(leader().await, Some(("host-1".into(), first.token())));
    assert!(election::publish(host, &first, b"1").await.expect("executed"));

    // Like a paused process, the first leader does not notice the end of its lease.
    other.lease(LeaseOperation::Revoke(LeaseId(first.lease().id()))).await.expect("revoked");
    let second = election::lead(other, "host-2", TTL).await.expect("elected");
    assert_eq!(leader().await, Some(("host-2".into(), second.token())));
    assert!(second.token() > first.token());
    assert!(election::publish(other, &second, b"2").await.expect("executed"));
    assert!(!election::publish(host, &first, b"stale").await.expect("executed"));
    assert_eq!(host.get(b"plan").await.expect("read").expect("a plan").value, "2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_queue_example_hands_the_job_of_a_stalled_worker_to_another() {
    let cluster = Cluster::start(frequent_checkpoints()).await;
    let host = cluster.client(0).await;
    let other = cluster.client(1).await;
    let stalled_lease = host.grant(TTL).await.expect("granted");
    let lease = other.grant(TTL).await.expect("granted");
    let has_claimed = Notify::new();
    let stalled = job_queue::work(&host, &stalled_lease, async |_| {
        has_claimed.notify_one();
        std::future::pending().await
    });
    let successor = async {
        has_claimed.notified().await;
        other.lease(LeaseOperation::Revoke(LeaseId(stalled_lease.id()))).await.expect("revoked");
        job_queue::work(&other, &lease, async |input| input.to_ascii_uppercase()).await
    };
    let jobs = async {
        assert_eq!(job_queue::run_job(&host, b"1", b"one").await, Ok("ONE".into()));
        assert_eq!(job_queue::run_job(&host, b"2", b"two").await, Ok("TWO".into()));
        assert_eq!(job_queue::run_job(&host, b"1", b"again").await, Ok("ONE".into()));
    };
    tokio::select! {
        ended = stalled => panic!("{ended:?}"),
        ended = successor => panic!("{ended:?}"),
        () = within("the jobs finish", jobs) => {}
    }
}

#[test]
fn store_guide_shows_the_tested_examples() {
    let page = include_str!("../../../docs/reference/store.md");
    for (file, code) in [
        ("configuration.rs", include_str!("recipes/configuration.rs")),
        ("discovery.rs", include_str!("recipes/discovery.rs")),
        ("election.rs", include_str!("recipes/election.rs")),
    ] {
        assert!(
            page.contains(&format!("```rust\n{code}```")),
            "copy {file} to docs/reference/store.md"
        );
    }
}
