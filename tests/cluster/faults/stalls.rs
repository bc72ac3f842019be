//! Replicas that are paused or fall behind, and networks that delay or lose data.

use crate::support::{
    Cluster, POLL_INTERVAL, TEST_TIMEOUT, builder, cluster_of_processes, frequent_checkpoints,
    start_processes, status_at, status_of, until, within,
};
use quorate_client::KeyValueClient;
use quorate_message::Parameters;
use quorate_net::node_status::NodeStatus;
use quorate_testkit::Links;
use quorate_testkit::internal::{Processes, admin};
use std::time::{Duration, Instant};

/// How long a process is paused (S14).
const PAUSE: Duration = Duration::from_secs(10);

/// S14.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn paused_replicas_block_no_writes_and_catch_up() {
    let (cluster, mut processes) = cluster_of_processes(frequent_checkpoints());
    let client = cluster.client(0).await;
    wait_until_executed(&processes, write(&client, "before").await).await;
    // First the primary of view 0. Then replica 3, which is a backup in views 0 to 2.
    for id in [0, 3] {
        let begun = Instant::now();
        processes.pause(id);
        let mut last = 0;
        while begun.elapsed() < PAUSE {
            last = write(&client, "meanwhile").await;
        }
        processes.resume(id);
        wait_until_executed(&processes, last).await;
        wait_until_executed(&processes, write(&client, "after").await).await;
    }
    for id in 0..4 {
        processes.require_alive(id).expect("the replica runs");
        let status = status_of(&processes, id).await;
        assert!(status.evidence.is_empty(), "{:?}", status.evidence);
    }
}

/// B5, X6: a replica that is far behind fetches much, but must not be taken for a flood. It
/// fetches decided batches in the first round, and a state in the second.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn replica_catches_up_after_many_large_writes() {
    let value = vec![7; 512 << 10];
    for parameters in [Parameters::recommended(), frequent_checkpoints()] {
        let mut cluster = Cluster::start(parameters).await;
        let client = cluster.client(0).await;
        client.put(b"first", b"").await.expect("written");
        cluster.stop_replica(3).await;
        for number in 0..40u8 {
            client.put(&[number], &value).await.expect("a quorum runs");
        }
        let last = client.put(b"last", b"").await.expect("written");
        cluster.start_replica(3).await;
        cluster.wait_until_executed(last.seq).await;
    }
}

/// X1, X6, N1, N2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn cluster_survives_slow_cut_and_half_open_connections() {
    let builder = builder(frequent_checkpoints()).set("view_change_timeout", "400ms");
    let cluster = Cluster::create(builder.controlled_network());
    let network = cluster.kit.network();
    let mut processes = start_processes(&cluster, &[0, 1, 2, 3]);
    let client = cluster.client(0).await;
    wait_until_executed(&processes, write(&client, "open").await).await;

    network.all().delay(Duration::from_millis(10));
    write(&client, "slow").await;
    network.all().heal();
    for fault in [Fault::Cut, Fault::HalfOpen, Fault::Slow] {
        // First a backup, then the primary.
        for is_primary in [false, true] {
            let status = status_of(&processes, 0).await;
            let id = if is_primary { status.primary } else { (status.primary + 1) % 4 };
            fault.begin(&network.around(id));
            let last = write(&client, &format!("{fault:?} {is_primary}")).await;
            fault.end(&network.around(id));
            wait_until_executed(&processes, last).await;
        }
    }
    for fault in [Fault::Cut, Fault::HalfOpen] {
        fault.begin(&network.all());
        let writes = tokio::spawn({
            let client = client.clone();
            async move { write(&client, "without a network").await }
        });
        until("replica 0 has lost all peers", async || {
            status_at(processes.admin(0)).is_some_and(|status| {
                let lost = status.peers.iter().filter(|peer| {
                    !peer.connected || peer.last_seen_ago_ms.is_none_or(|seen| seen > 1_000)
                });
                lost.count() == 3
            })
        })
        .await;
        fault.end(&network.all());
        let last = within("the writes end", writes).await.expect("no panic");
        wait_until_executed(&processes, last).await;
    }
    processes.require_all_alive();
}

/// Writes ten keys, and returns the number of the last write.
async fn write(client: &KeyValueClient, phase: &str) -> u64 {
    let mut last = 0;
    for number in 0..10 {
        let key = format!("{phase} {number}");
        last = client.put(key.as_bytes(), phase.as_bytes()).await.expect("written").seq;
    }
    last
}

/// Waits until all replicas vote, are connected, and have executed up to this number.
async fn wait_until_executed(processes: &Processes, executed: u64) {
    let is_ready = |status: &NodeStatus| {
        let is_connected = status.peers.iter().all(|peer| peer.connected);
        status.is_voting() && status.executed >= executed && is_connected
    };
    let mut statuses = Vec::new();
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !(statuses.len() == 4 && statuses.iter().all(is_ready)) {
        assert!(Instant::now() < deadline, "not all have executed {executed}: {statuses:#?}");
        tokio::time::sleep(POLL_INTERVAL).await;
        let addresses = (0..4).map(|id| processes.admin(id));
        statuses = tokio::task::block_in_place(|| addresses.flat_map(admin::status).collect());
    }
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Slow,
    /// Connections are closed, and so are new ones.
    Cut,
    /// Connections stay open, but their data is lost.
    HalfOpen,
}

impl Fault {
    fn begin(self, links: &Links) {
        match self {
            Fault::Slow => links.delay(Duration::from_millis(300)),
            Fault::Cut => links.disconnect(),
            Fault::HalfOpen => links.partition(),
        }
    }

    fn end(self, links: &Links) {
        if let Fault::HalfOpen = self {
            // Otherwise the data would only be late.
            links.disconnect();
        }
        links.heal();
    }
}
