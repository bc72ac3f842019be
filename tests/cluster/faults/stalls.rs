//! Replicas that are paused or fall behind, and networks that delay or lose data.

use crate::support::{
    Cluster, POLL_INTERVAL, TEST_TIMEOUT, frequent_checkpoints, replace_in_file, start_processes,
    status_of, until, within,
};
use quorate_client::KeyValueClient;
use quorate_message::Parameters;
use quorate_net::status::NodeStatus;
use quorate_testkit::internal::{Processes, admin};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// How long a process is paused (S14).
const PAUSE: Duration = Duration::from_secs(10);

/// S14.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn paused_replicas_block_no_writes_and_catch_up() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    let mut processes = start_processes(&cluster, &[0, 1, 2, 3]);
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
    for parameters in [Parameters::default(), frequent_checkpoints()] {
        let mut cluster = Cluster::start(parameters).await;
        let client = cluster.client(0).await;
        client.put(b"first", b"").await.expect("written");
        cluster.stop_replica(3).await;
        for number in 0..40u8 {
            client.put(&[number], &value).await.expect("a quorum runs");
        }
        let last = client.put(b"last", b"").await.expect("written");
        cluster.start_replica(3).await;
        cluster.wait_until_executed(last.seq.0).await;
    }
}

/// X1, X6, N1, N2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn cluster_survives_slow_cut_and_half_open_connections() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    let mut proxies = Vec::new();
    for (id, (inner, _)) in quorate_config::ports::free(4).into_iter().enumerate() {
        let listed = cluster.config(id).cluster.replicas[id].address.clone();
        let own = format!("listen = \"127.0.0.1:{inner}\"\n\n[log]");
        replace_in_file(&cluster.layout.replicas[id], "[log]", &own);
        replace_in_file(
            &cluster.layout.replicas[id],
            "[settings]",
            "[settings]\nview_change_timeout = \"400ms\"",
        );
        let target = SocketAddr::from(([127, 0, 0, 1], inner));
        proxies.push(Proxy::start(listed.parse().expect("an address"), target).await);
    }
    let mut processes = start_processes(&cluster, &[0, 1, 2, 3]);
    let client = cluster.client(0).await;
    let set_all = |link| proxies.iter().for_each(|proxy| proxy.set(link));
    wait_until_executed(&processes, write(&client, "open").await).await;

    set_all(Link::Slow(Duration::from_millis(10)));
    write(&client, "slow").await;
    set_all(Link::Open);
    for link in [Link::Cut, Link::HalfOpen, Link::Slow(Duration::from_millis(300))] {
        // First a backup, then the primary.
        for is_primary in [false, true] {
            let status = status_of(&processes, 0).await;
            let id = if is_primary { status.primary } else { (status.primary + 1) % 4 };
            proxies[usize::from(id)].set(link);
            let last = write(&client, &format!("{link:?} {is_primary}")).await;
            proxies[usize::from(id)].set(Link::Open);
            wait_until_executed(&processes, last).await;
        }
    }
    for link in [Link::Cut, Link::HalfOpen] {
        set_all(link);
        let writes = tokio::spawn({
            let client = client.clone();
            async move { write(&client, "without a network").await }
        });
        until("replica 0 has lost all peers", async || {
            let status = tokio::task::block_in_place(|| admin::status(processes.admin(0)));
            status.is_ok_and(|status| {
                let lost = status.peers.iter().filter(|peer| {
                    !peer.connected || peer.last_seen_ago_ms.is_none_or(|seen| seen > 1_000)
                });
                lost.count() == 3
            })
        })
        .await;
        set_all(Link::Open);
        let last = within("the writes end", writes).await.expect("no panic");
        wait_until_executed(&processes, last).await;
    }
    for id in 0..4 {
        processes.require_alive(id).expect("the replica runs");
    }
}

/// Writes ten keys, and returns the number of the last write.
async fn write(client: &KeyValueClient, phase: &str) -> u64 {
    let mut last = 0;
    for number in 0..10 {
        let key = format!("{phase} {number}");
        last = client.put(key.as_bytes(), phase.as_bytes()).await.expect("written").seq.0;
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

/// State of a network link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Link {
    /// Data arrives.
    Open,
    /// Data arrives late.
    Slow(Duration),
    /// Connections are closed, and new ones are refused.
    Cut,
    /// Connections stay open, but no data arrives.
    HalfOpen,
}

/// A proxy in front of one replica. It carries the encrypted connections of all others.
pub struct Proxy {
    link: watch::Sender<Link>,
    _task: JoinSet<()>,
}

impl Proxy {
    pub async fn start(listen: SocketAddr, target: SocketAddr) -> Proxy {
        let listener = TcpListener::bind(listen).await.expect("a free port");
        let link = watch::Sender::new(Link::Open);
        let state = link.subscribe();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let Ok((near, _)) = listener.accept().await else { continue };
                connections.spawn(carry(near, target, state.clone()));
                while connections.try_join_next().is_some() {}
            }
        });
        Proxy { link, _task: task }
    }

    pub fn set(&self, link: Link) {
        self.link.send_replace(link);
    }
}

/// Carries one connection in both directions.
async fn carry(near: TcpStream, target: SocketAddr, link: watch::Receiver<Link>) {
    if *link.borrow() == Link::Cut {
        return;
    }
    let Ok(far) = TcpStream::connect(target).await else { return };
    let (near_read, near_write) = near.into_split();
    let (far_read, far_write) = far.into_split();
    tokio::select! {
        () = pump(near_read, far_write, link.clone()) => {}
        () = pump(far_read, near_write, link) => {}
    }
}

/// Carries data in one direction until the connection ends.
async fn pump(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, mut link: watch::Receiver<Link>) {
    let mut buffer = vec![0; 16 << 10];
    loop {
        let state = *link.borrow_and_update();
        match state {
            Link::Cut => return,
            Link::HalfOpen => {
                // Data was lost meanwhile, so this connection cannot continue.
                let _ = link.changed().await;
                return;
            }
            Link::Open | Link::Slow(_) => {}
        }
        tokio::select! {
            changed = link.changed() => if changed.is_err() { return },
            read = from.read(&mut buffer) => {
                let Ok(count @ 1..) = read else { return };
                if let Link::Slow(delay) = state {
                    tokio::time::sleep(delay).await;
                }
                if to.write_all(&buffer[..count]).await.is_err() {
                    return;
                }
            }
        }
    }
}
