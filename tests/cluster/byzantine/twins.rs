//! Two running copies of one replica, each with a disk of its own.

use crate::support::{
    Cluster, ReplicaProcesses, assert_has, builder, copy_directory, frequent_checkpoints,
    replace_in_file, start_processes, status_at, until,
};
use quorate_client::KeyValueClient;
use quorate_config::ports;
use quorate_testkit::internal::ProcessError;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// The replica that runs twice.
const TWIN: u16 = 3;

/// Its second copy, among the processes.
const SECOND: u16 = 4;

/// The other replicas.
const CORRECT: [u16; 3] = [0, 1, 2];

/// Exit code: other replicas hold messages that this replica lacks.
const NOT_VERIFIED: Option<i32> = Some(4);

/// Time for which the network connects the others to one of the two copies.
const TURN: Duration = Duration::from_millis(700);

/// S11, X5: the other replicas reach one copy at a time. Each copy is the primary for a while.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn two_copies_of_one_replica_do_not_harm_others() {
    let builder = builder(frequent_checkpoints()).set("view_change_timeout", "400ms");
    let cluster = Arc::new(Cluster::create(builder.controlled_network()));
    let config = cluster.config(usize::from(TWIN));
    let listed: SocketAddr = config.address.parse().expect("an address");
    let (second_config, second_address) = configure_second(&cluster);
    let mut switch = JoinSet::new();
    switch.spawn(alternate(Arc::clone(&cluster), [listed, second_address]));
    let mut processes = start_processes(&cluster, &[0, 1, 2, 3]);
    let client = cluster.client(0).await;
    let last = write_and_read(&client, "before").await;
    require_correct(&processes, last).await;
    let first = processes.admin(TWIN);
    until("the first copy has executed all", async || {
        status_at(first).is_some_and(|status| status.is_voting() && status.executed >= last)
    })
    .await;

    processes.terminate(TWIN);
    let copied = config.data.with_extension("copy");
    copy_directory(&config.data, &copied);
    processes.add(second_config).expect("a valid configuration");
    processes.start(SECOND).expect("the copy starts");
    processes.start(TWIN).expect("the replica starts");
    // There is nothing new to vote on yet, so both copies may vote. One of them may also notice
    // the other and end.
    let mut first_ends = false;
    let mut second_ends = false;
    until("both copies vote or end", async || {
        first_ends = first_ends || processes.require_alive(TWIN).is_err();
        second_ends = second_ends || has_second_ended(&mut processes);
        let votes = |admin| status_at(admin).is_some_and(|status| status.is_voting());
        (first_ends || votes(first)) && (second_ends || votes(processes.admin(SECOND)))
    })
    .await;
    println!("ended by itself: first copy {first_ends}, second copy {second_ends}");
    require_correct(&processes, write_and_read(&client, "two copies").await).await;
    for round in 0..6 {
        // The other replicas are killed when they are primary, so that each copy becomes primary.
        let primary = status_at(processes.admin(round % 3)).map(|status| status.primary);
        if let Some(id) = primary.filter(|id| CORRECT.contains(id)) {
            processes.kill(id);
            processes.start(id).expect("the replica starts");
        }
        let last = write_and_read(&client, &format!("round {round}")).await;
        require_correct(&processes, last).await;
    }
    // Whether there is evidence depends on chance.
    println!("{:?}", status_at(processes.admin(0)).map(|status| (status.view, status.evidence)));

    // The operator ends the second copy. The first one lacks the messages that the second one
    // signed.
    processes.kill(SECOND);
    switch.shutdown().await;
    cluster.kit.network().redirect(TWIN, listed);
    processes.terminate(TWIN);
    require_correct(&processes, write_and_read(&client, "without both").await).await;
    processes.start(TWIN).expect("the replica starts");
    let mut ended = None;
    until("the first copy votes or ends", async || {
        ended = processes.require_alive(TWIN).err();
        ended.is_some() || status_at(first).is_some_and(|status| status.is_voting())
    })
    .await;
    if let Some(ended) = ended {
        let ProcessError::Ended { status, tail, .. } = ended else { panic!("{ended}") };
        println!("{tail}");
        assert_eq!(status.code(), NOT_VERIFIED, "{tail}");
        assert_has(&tail, &["lost data", "two processes", "member recover"]);
        std::fs::remove_dir_all(cluster.config(usize::from(TWIN)).data).expect("it exists");
        processes.start_with(TWIN, &["--recover"]).expect("the replica starts");
    }
    until("the replica has caught up", async || {
        processes.require_alive(TWIN).expect("the replica runs");
        let executed = client.put(b"more", b"value").await.expect("written").seq;
        status_at(first).is_some_and(|status| status.is_voting() && status.executed + 8 >= executed)
    })
    .await;
    // Without replica 0, the others need its votes.
    processes.kill(0);
    let last = write_and_read(&client, "without replica 0").await;
    require_correct_except(&processes, last, Some(0)).await;
}

/// Gives the second copy its own data directory and ports. Returns its file and its address.
fn configure_second(cluster: &Cluster) -> (PathBuf, SocketAddr) {
    let first = &cluster.layout.replicas[usize::from(TWIN)];
    let first_admin = cluster.config(usize::from(TWIN)).admin.to_string();
    let second = first.with_file_name("second.toml");
    let (port, admin_port) = ports::free(1)[0];
    let address = SocketAddr::from(([127, 0, 0, 1], port));
    fs::copy(first, &second).expect("a writable disk");
    replace_in_file(&second, "data/replica-3", "data/replica-3.copy");
    replace_in_file(&second, &first_admin, &format!("127.0.0.1:{admin_port}"));
    replace_in_file(&second, "[log]", &format!("listen = \"{address}\"\n\n[log]"));
    (second, address)
}

/// Its only reason may be that it must not vote.
fn has_second_ended(processes: &mut ReplicaProcesses) -> bool {
    match processes.require_alive(SECOND) {
        Ok(()) => false,
        Err(ProcessError::Ended { status, .. }) if status.code() == NOT_VERIFIED => true,
        Err(error) => panic!("{error}"),
    }
}

/// Leads the connections to the two copies in turn.
async fn alternate(cluster: Arc<Cluster>, copies: [SocketAddr; 2]) {
    for copy in copies.into_iter().cycle() {
        cluster.kit.network().redirect(TWIN, copy);
        tokio::time::sleep(TURN).await;
    }
}

/// Writes 20 keys, reads them, and returns the number of the last write.
async fn write_and_read(client: &KeyValueClient, phase: &str) -> u64 {
    let mut last = 0;
    for number in 0..20u8 {
        let key = format!("{phase} {number}");
        last = client.put(key.as_bytes(), &[number]).await.expect("written").seq;
    }
    for number in 0..20u8 {
        let key = format!("{phase} {number}");
        let found = client.get(key.as_bytes()).await.expect("read");
        assert_eq!(found.map(|found| found.value), Some(vec![number].into()));
    }
    last
}

/// Waits until the other replicas vote and have executed up to this number. They must not
/// diverge, nor hold evidence against each other.
async fn require_correct(processes: &ReplicaProcesses, executed: u64) {
    require_correct_except(processes, executed, None).await;
}

/// Like [`require_correct`], while this replica is down.
async fn require_correct_except(processes: &ReplicaProcesses, executed: u64, down: Option<u16>) {
    until("the other replicas vote and have executed all", async || {
        CORRECT.into_iter().filter(|id| Some(*id) != down).all(|id| {
            status_at(processes.admin(id)).is_some_and(|status| {
                let accused: Vec<u16> =
                    status.evidence.iter().map(|record| record.replica).collect();
                assert!(accused.iter().all(|id| *id == TWIN), "{accused:?}");
                assert!(!status.diverged, "{status:?}");
                status.is_voting() && status.executed >= executed
            })
        })
    })
    .await;
}
