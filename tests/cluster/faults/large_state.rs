//! Measures the start of a replica with the largest state that we recommend.
//!
//! Four such replicas do not fit on one machine. So the test computes the state itself, and saves
//! it in the data directory of one replica.

use crate::support::{Cluster, SESSION, peak_memory, replica_processes, status_of};
use quorate_client::internal::ClientConfig;
use quorate_config::{InitOptions, Ports, ports};
use quorate_core::types::{ClientId, ReplicaId, RequestNumber, Timestamp};
use quorate_core::wire::Blob;
use quorate_execution::Executor;
use quorate_kv::{KeyValue, KvOperation};
use quorate_message::{Batch, BatchItem, Parameters, Request, Signed};
use quorate_node::internal::ReplicaConfig;
use quorate_replica::Save;
use quorate_storage::{Disk, DiskOwner, Storage, StorageOptions};
use std::process::Command;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

const GIB: u64 = 1 << 30;
const DATA_BYTES: u64 = 8 * GIB;
const MAX_MEMORY: u64 = 14 * GIB;

const VALUE_BYTES: u64 = 4 << 10;
const PUTS_PER_BATCH: u64 = 64;

/// The variables that name the configuration files to the process that computes the state.
const REPLICA_FILE: &str = "QUORATE_FILL_REPLICA";
const CLIENT_FILE: &str = "QUORATE_FILL_CLIENT";

/// That process reports the sequence number of its state in a line that begins like this.
const SAVED: &str = "the state has the number ";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement: needs 14 GiB of memory and of disk"]
async fn replica_starts_with_8_gib_of_data() {
    if let Some((replica, client)) = files_to_fill() {
        let state = fill_state(&replica, &client);
        eprintln!("{SAVED}{}", state.seq.0);
        return save(&replica, state);
    }
    let cluster = Cluster::create_files_with(InitOptions {
        ports: Ports::Given(ports::free(4)),
        parameters: Parameters { data_bytes: DATA_BYTES + GIB, ..Parameters::recommended() },
        ..InitOptions::default()
    });
    let mut processes = replica_processes(&cluster);
    let patience = Duration::from_secs(1_800);

    // The first start creates the log and the voting keys.
    processes.start(0).expect("the replica starts");
    processes.wait_alive(0, patience).expect("the replica runs");
    processes.terminate(0);
    let seq = fill_in_another_process(&cluster);

    let began = Instant::now();
    processes.start(0).expect("the replica starts");
    processes.wait_alive(0, patience).expect("the replica runs");
    let status = status_of(&processes, 0).await;
    let took = began.elapsed();
    let memory = peak_memory(processes.process(0).expect("the replica runs"));
    let data = status.service["data_bytes"];
    println!("{} MiB of data: {took:.1?}, peak memory {} MiB", data >> 20, memory >> 20);

    assert_eq!(status.executed, seq);
    assert!(data >= DATA_BYTES);
    assert!(memory <= MAX_MEMORY);
}

/// Runs this test once more, only to compute and save the state. Returns its sequence number.
///
/// The allocator keeps the memory of a dropped state until its process ends. In this process, that
/// would double the memory that the test needs.
fn fill_in_another_process(cluster: &Cluster) -> u64 {
    let output = Command::new(std::env::current_exe().expect("the path of this test"))
        .args(["--ignored", "--nocapture", "replica_starts_with_8_gib_of_data"])
        .env(REPLICA_FILE, &cluster.layout.replicas[0])
        .env(CLIENT_FILE, &cluster.layout.clients[0])
        .output()
        .expect("the test starts");
    assert!(output.status.success(), "the state was not saved: {output:?}");

    let report = String::from_utf8_lossy(&output.stderr);
    let seq = report.lines().find_map(|line| line.strip_prefix(SAVED)?.parse().ok());
    seq.expect("the process reports its number")
}

/// The configurations of the replica and the client, if this process is to compute the state.
fn files_to_fill() -> Option<(ReplicaConfig, ClientConfig)> {
    let replica = ReplicaConfig::load(std::env::var_os(REPLICA_FILE)?.as_ref());
    let client = ClientConfig::load(std::env::var_os(CLIENT_FILE)?.as_ref());
    Some((replica.expect("a valid configuration"), client.expect("a valid configuration")))
}

/// Executes puts of new keys, up to the first checkpoint that has enough data.
fn fill_state(replica: &ReplicaConfig, client: &ClientConfig) -> Save {
    let directory = &replica.directory;
    let key = client.keys().expect("valid keys").signer;
    let mut executor = Executor::genesis(directory.genesis(), Arc::new(KeyValue));
    let mut written = 0;
    loop {
        let request = Request {
            client: ClientId(0),
            key: key.public(),
            session: SESSION,
            first: RequestNumber(written + 1),
            acknowledged: RequestNumber(written),
            operations: (written..written + PUTS_PER_BATCH).map(put).collect(),
        };
        written += PUTS_PER_BATCH;

        let signed = Signed::sign(request, &directory.cluster(), &key);
        let batch = Batch::new(Timestamp(1), vec![BatchItem::Request(signed)]);
        let outcome = executor.execute(batch.digest(), Some(&batch));
        if let Some(tree) = outcome.checkpoint
            && written * VALUE_BYTES >= DATA_BYTES
        {
            let seq = executor.executed();
            return Save { seq, digest: tree.digest(), tree, is_fetched: false, is_stable: false };
        }
    }
}

/// Each value is different, because equal ones are stored only once.
fn put(number: u64) -> Blob {
    let value = number.to_le_bytes().repeat(VALUE_BYTES as usize / 8);
    Blob::from(KvOperation::put(format!("key/{number:08}").as_bytes(), &value[..]).to_bytes())
}

fn save(config: &ReplicaConfig, state: Save) {
    let owner = DiskOwner { cluster: config.directory.cluster(), replica: ReplicaId(0) };
    let (sender, reports) = mpsc::channel();
    let on_saved = move |report| drop(sender.send(report));
    let opened = Storage::open(&config.data, owner, StorageOptions::default(), on_saved);
    let (mut storage, _) = opened.expect("a regular stop");
    storage.save(state);
    reports.recv().expect("a report").expect("the disk has room");
}
