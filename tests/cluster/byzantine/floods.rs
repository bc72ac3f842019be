//! Floods from strangers, clients and a replica. Others must be served meanwhile, and the node's
//! memory must stay below the limits stated here.

use super::usage::metric;
use crate::operation::connections::{as_client, as_replica};
use crate::support::{
    self, Cluster, POLL_INTERVAL, SESSION, cluster_of_processes, peer_frame, require_closed,
    start_processes, status_at, until, within,
};
use bytes::Bytes;
use quorate_client::KeyValueClient;
use quorate_core::types::{ClientId, Epoch, Nonce, RequestNumber, Seq};
use quorate_core::wire::{self, Blob};
use quorate_kv::KvOperation;
use quorate_message::{ClientMessage, Fetch, Parameters, PeerMessage, Request, Signed};
use quorate_testkit::internal::{Processes, admin};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpSocket;

/// The replica that receives the flood.
const VICTIM: u16 = 1;

const MIB: u64 = 1 << 20;

/// Minimum time between two strangers.
const BETWEEN: Duration = Duration::from_micros(100);

/// Maximum connections that the strangers keep open.
const OPEN_CONNECTIONS: usize = 10_000;

/// K6, X1: meanwhile, other replicas restart, and clients connect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn flood_of_strangers_needs_little_memory_and_blocks_no_party() {
    raise_file_limit();
    let (cluster, mut processes) = cluster_of_processes(Parameters::recommended());
    let client = cluster.client(0).await;
    write(&client).await;
    let before = peak_memory(&processes);
    let address = cluster.config(usize::from(VICTIM)).listen_address().expect("an address");
    let is_over = Arc::new(AtomicBool::new(false));
    let min = count("FLOOD_CONNECTIONS", 1_000);
    let mut flood = tokio::spawn(connect_strangers(address, min, Arc::clone(&is_over)));
    let evicted = "quorate_refused_connections_total{cause=\"handshake_evicted\"}";
    until("handshakes are evicted", async || metric(&processes, VICTIM, evicted).await > 0).await;
    for replica in [0, 2, 3] {
        write(&client).await;
        // A restarted replica can connect despite the flood, and so can a new client.
        processes.kill(replica);
        processes.start(replica).expect("the replica starts");
        until("the restarted replica is connected", async || {
            status_at(processes.admin(replica)).is_some_and(|status| {
                status.is_voting() && status.peers.iter().all(|peer| peer.connected)
            })
        })
        .await;
        write(&cluster.client(1).await).await;
    }
    is_over.store(true, Ordering::Relaxed);
    let connections = loop {
        write(&client).await;
        if let Ok(connections) = tokio::time::timeout(POLL_INTERVAL, &mut flood).await {
            break connections.expect("no panic");
        }
    };
    require_growth(&processes, before, 32 * MIB, &format!("{connections} strangers"));
    processes.require_alive(VICTIM).expect("the replica runs");
}

/// K6, X6: each client has many connections, asks for large results, and reads none.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn clients_that_read_no_answers_need_limited_memory() {
    raise_file_limit();
    let clients = count("FLOOD_CLIENTS", 2);
    let cluster = Cluster::create_files_for_clients(1 + clients);
    let mut processes = start_processes(&cluster, &[0, 1, 2, 3]);
    let client = cluster.client(0).await;
    let large = vec![7; 256 << 10];
    client.put(b"large", &large).await.expect("written");
    write(&client).await;
    let before = peak_memory(&processes);
    let get = KvOperation::get(b"large").to_bytes();
    let reads: Vec<Bytes> = (0..1_000)
        .map(|number| ClientMessage::Read(RequestNumber(number), get.clone().into()))
        .map(|message| wire::encode(&message).into())
        .collect();
    let mut connections = Vec::new();
    for number in 0..clients {
        // With fewer, the limit of each connection alone would keep the memory low enough.
        for _ in 0..100 {
            let id = usize::try_from(1 + number).expect("a few");
            let mut connection = as_client(&cluster, id, VICTIM).await;
            // The replica may close this connection because the client's outboxes are full.
            let _ = connection.writer.write(&reads).await;
            connections.push(connection);
        }
    }
    write(&client).await;
    let max = u64::from(clients) * 160 * MIB;
    require_growth(&processes, before, max, &format!("{clients} clients that read nothing"));
    processes.require_alive(VICTIM).expect("the replica runs");
}

/// D1, D2, T6.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn replica_that_sends_length_bombs_and_floods_needs_limited_memory() {
    let cluster = Cluster::create_files(Parameters::recommended());
    let mut processes = start_processes(&cluster, &[0, 1, 2]);
    let client = cluster.client(0).await;
    write(&client).await;
    let before = peak_memory(&processes);
    for (number, bomb) in length_bombs().into_iter().enumerate() {
        // The rate of connections is limited for each party, so a replica and a client take
        // turns.
        let (mut sender, bomb) = if number % 2 == 0 {
            let frame = [&Epoch::FIRST.0.to_le_bytes()[..], &bomb].concat();
            (as_replica(&cluster, 3, VICTIM).await, frame.into())
        } else {
            (as_client(&cluster, 1, VICTIM).await, bomb)
        };
        sender.writer.write(&[bomb]).await.expect("an open connection");
        require_closed(&mut sender).await;
    }
    write(&client).await;
    require_growth(&processes, before, 16 * MIB, "length bombs");
    // A frame of another epoch is not decoded, and its connection ends only for being idle.
    let log = std::fs::read_to_string(processes.log(VICTIM)).expect("a log");
    let is_about_bomb = |line: &str| line.contains("invalid message") && line.contains("replica 3");
    assert!(log.lines().any(is_about_bomb), "{log}");

    let before = peak_memory(&processes);
    let mut faulty = as_replica(&cluster, 3, VICTIM).await;
    let fetches = (1..200u64).map(|seq| PeerMessage::Fetch(Fetch::Decided(Seq(seq))));
    let queries = (1..200u64).map(|nonce| PeerMessage::StartQuery(Nonce(nonce)));
    let flood: Vec<Bytes> = fetches.chain(queries).map(|message| peer_frame(&message)).collect();
    for _ in 0..50 {
        faulty.writer.write(&flood).await.expect("an open connection");
    }
    write(&client).await;
    require_growth(&processes, before, 64 * MIB, "a flood of fetches");

    // The largest frames, with as many operations as fit.
    let before = peak_memory(&processes);
    let config = cluster.config(3);
    let genesis = config.directory.genesis();
    let max = genesis.parameters.max_peer_message_bytes(genesis.committee());
    let operations = usize::try_from(max / 8).expect("a small number") - 100;
    let key = cluster.voting_key(3);
    let body = Request {
        client: ClientId(0),
        key: key.public(),
        session: SESSION,
        first: RequestNumber(1),
        acknowledged: RequestNumber(0),
        operations: vec![Blob::default(); operations].into(),
    };
    let relayed = PeerMessage::Relay(Signed::sign(body, &config.directory.cluster(), &key));
    let largest = peer_frame(&relayed);
    // Without optimization, decoding is slow, and the sender then waits minutes for its budget.
    for _ in 0..if support::is_debug_build() { 1 } else { 3 } {
        let mut faulty = as_replica(&cluster, 3, VICTIM).await;
        faulty.writer.write(&[largest.clone(), largest.clone()]).await.expect("an open connection");
        // The replica closes the connection at a larger frame.
        let _ = faulty.writer.write(&[Bytes::from(vec![0; wire::MAX_BYTES])]).await;
        require_closed(&mut faulty).await;
    }
    write(&client).await;
    wait_for_empty_inbox(&processes).await;
    require_growth(&processes, before, 128 * MIB, "the largest frames");
    processes.require_alive(VICTIM).expect("the replica runs");
}

/// Peak memory of the replica's process, in bytes.
fn peak_memory(processes: &Processes) -> u64 {
    support::peak_memory(processes.process(VICTIM).expect("the replica runs"))
}

/// Requires that the peak memory grew by at most `max` bytes.
fn require_growth(processes: &Processes, before: u64, max: u64, cause: &str) {
    let growth = peak_memory(processes).saturating_sub(before);
    println!("{cause}: {} MiB before, {} MiB more", before / MIB, growth / MIB);
    assert!(growth <= max, "{cause}: {} MiB more than before", growth / MIB);
}

async fn write(client: &KeyValueClient) {
    for number in 0..10u8 {
        within("a write", client.put(b"key", &[number])).await.expect("written");
    }
}

/// The value of this environment variable, or the default.
fn count(name: &str, default: u32) -> u32 {
    std::env::var(name).map_or(default, |text| text.parse().expect(name))
}

/// Allows this process as many connections as the system permits.
fn raise_file_limit() {
    let max = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: max, maximum: max })
        .expect("a permitted operation");
}

/// Connects at least `min` times and until `is_over`, from 1,000 addresses. Sends nothing, or
/// invalid data. Returns the number of connections.
async fn connect_strangers(to: SocketAddr, min: u32, is_over: Arc<AtomicBool>) -> u32 {
    let mut open = VecDeque::new();
    let mut number = 0;
    while number < min || !is_over.load(Ordering::Relaxed) {
        let [_, _, high, low] = (number % 1_000).to_be_bytes();
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(SocketAddr::from(([127, 1, high, low], 0))).expect("a loopback address");
        let mut stranger =
            within("a connection", socket.connect(to)).await.expect("the replica listens");
        // The replica may have closed the connection already.
        let _ = match number % 3 {
            0 => Ok(()),
            // Only the header of a TLS record of 16 KiB.
            1 => stranger.write_all(&[22, 3, 1, 0x40, 0]).await,
            _ => stranger.write_all(&[0x55; 4096]).await,
        };
        if open.len() == OPEN_CONNECTIONS {
            open.pop_front();
        }
        open.push_back(stranger);
        number += 1;
        // The replicas and the client share these processors.
        tokio::time::sleep(BETWEEN).await;
    }
    number
}

/// Messages of every kind, with inner lengths that are larger than the message.
fn length_bombs() -> Vec<Bytes> {
    let kinds = 0..20u32;
    let claims = [u64::MAX, 1 << 32, 64 << 20];
    let bomb = |kind: u32, claim: u64| {
        let mut bytes = kind.to_le_bytes().to_vec();
        for _ in 0..64 {
            bytes.extend_from_slice(&claim.to_le_bytes());
        }
        Bytes::from(bytes)
    };
    kinds.flat_map(|kind| claims.map(|claim| bomb(kind, claim))).collect()
}

/// Waits until the replica's queues of received messages are empty.
async fn wait_for_empty_inbox(processes: &Processes) {
    until("the replica has handled all messages", async || {
        let ask = || admin::get(processes.admin(VICTIM), "/metrics");
        let Ok((_, metrics)) = tokio::task::block_in_place(ask) else { return false };
        let depths = metrics.lines().filter(|line| line.starts_with("quorate_inbox"));
        depths.filter_map(|line| line.rsplit(' ').next()).all(|depth| depth == "0")
    })
    .await;
}
