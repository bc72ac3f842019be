//! Nodes on a machine with several processors. The caller's runtime serves the connections, and
//! the replica has a thread of its own.

use crate::support::{Cluster, frequent_checkpoints, within};
use quorate_net::node_status::NodeStatus;

/// Concurrent operations of the client.
const CALLERS: usize = 32;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn caller_runtime_serves_many_requests_at_once() {
    let cluster = Cluster::start(frequent_checkpoints()).await;
    let client = cluster.client(0).await;
    for round in 0..8 {
        let tasks = (0..CALLERS).map(|caller| {
            let client = client.clone();
            tokio::spawn(async move {
                let key = format!("{round} {caller}");
                client.put(key.as_bytes(), b"value").await.expect("written");
                client.get(key.as_bytes()).await.expect("read").is_some()
            })
        });
        for task in tasks.collect::<Vec<_>>() {
            assert!(within("an answer", task).await.expect("no panic"));
        }
    }
    cluster.wait_until_executed(8).await;
}

/// A stopped node has freed its addresses and synced its data.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: CI runs it in a release build"]
async fn nodes_on_caller_runtime_restart_during_writes() {
    let mut cluster = Cluster::start(frequent_checkpoints()).await;
    let client = cluster.client(0).await;
    let mut last = 0;
    for round in 0..2 {
        for id in 0..4 {
            cluster.stop_replica(id).await;
            for number in 0..10 {
                let key = format!("{round} {id} {number}");
                let written = client.put(key.as_bytes(), key.as_bytes()).await.expect("written");
                last = written.seq;
            }
            cluster.start_replica(id).await;
            let has_caught_up = |status: &NodeStatus| status.is_voting() && status.executed >= last;
            within("the replica catches up", cluster.node(id).wait_for(has_caught_up)).await;
        }
    }
    for id in 0..4 {
        cluster.stop_replica(id).await;
    }
    for id in 0..4 {
        cluster.start_replica(id).await;
    }
    let got = client.get(b"1 3 9").await.expect("read");
    assert_eq!(got.map(|found| found.value), Some("1 3 9".into()));
    cluster.wait_until_executed(last).await;
    assert!((0..4).all(|id| cluster.node(id).status().evidence.is_empty()));
}
