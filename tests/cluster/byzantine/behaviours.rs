//! Each byzantine behaviour once, in a process beside three correct replicas. The byzantine
//! replica is first a backup, then takes part in a view change, and then is the primary.

use crate::support::{
    Cluster, builder, frequent_checkpoints, replica_processes, status_at, stored_states, until,
};
use quorate_byzantine::behaviours;
use quorate_client::KeyValueClient;
use quorate_net::node_status::NodeStatus;
use quorate_testkit::internal::ProcessError;

/// The byzantine replica is the primary of view 1.
const BYZANTINE: u16 = 1;

const CORRECT: [u16; 3] = [0, 2, 3];

/// Simulated clusters meet all behaviours in every run of CI. Real ones meet a quarter of them:
/// `QUORATE_QUARTER` is 0 to 3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn cluster_tolerates_a_quarter_of_byzantine_behaviours() {
    let first = std::env::var("QUORATE_QUARTER").map_or(0, |text| text.parse().expect("0 to 3"));
    assert!(first < 4, "QUORATE_QUARTER is 0 to 3");
    for behaviour in behaviours().iter().skip(first).step_by(4) {
        let began = std::time::Instant::now();
        println!("{}", behaviour.name);
        run_behaviour(behaviour.name).await;
        println!("{}: {:?}", behaviour.name, began.elapsed());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn equivocating_primary_of_the_testkit_is_convicted() {
    let builder = quorate_testkit::Cluster::builder().byzantine(0, "equivocating");
    let cluster = builder.start().await.expect("a cluster");
    let client = cluster.key_value().await.expect("a client");

    until("a backup has evidence against the primary", async || {
        client.put(b"price", b"42").await.expect("written");
        let mut backups = (1..4).filter_map(|id| cluster.status(id));
        backups.any(|status| status.evidence.iter().any(|record| record.replica == 0))
    })
    .await;
    cluster.shutdown().await.expect("a regular end");
}

/// Writes ten keys at the same time, and reads them.
async fn write_and_read(client: &KeyValueClient, phase: &str) {
    let mut tasks = tokio::task::JoinSet::new();
    for number in 0..10 {
        let client = client.clone();
        let key = format!("{phase} {number}");
        tasks.spawn(async move {
            client.put(key.as_bytes(), key.as_bytes()).await.expect("written");
            let found = client.get(key.as_bytes()).await.expect("read");
            assert_eq!(found.map(|found| found.value), Some(key.clone().into()));
            // The command line and the Python client read without a revision, which needs a quorum.
            let found = client.raw_get(key.as_bytes(), None).await.expect("read");
            assert_eq!(found.map(|found| found.value), Some(key.as_str().into()));
        });
    }
    tasks.join_all().await;
}

/// Runs a cluster with this behaviour, and requires that the correct replicas serve and agree.
async fn run_behaviour(behaviour: &str) {
    let cluster =
        Cluster::create(builder(frequent_checkpoints()).set("view_change_timeout", "300ms"));
    let mut processes = replica_processes(&cluster);
    processes.make_byzantine(BYZANTINE, behaviour);
    processes.start_all();
    let client = cluster.client(0).await;
    write_and_read(&client, "as a backup").await;

    // Without the primary and the byzantine replica, both others must take part. So none of the
    // correct replicas may still be starting or behind.
    until("the correct replicas vote and have executed the same", async || {
        let statuses: Option<Vec<NodeStatus>> =
            CORRECT.iter().map(|id| status_at(processes.admin(*id))).collect();
        statuses.is_some_and(|statuses| {
            statuses.iter().all(|status| {
                status.is_voting()
                    && !status.in_state_transfer
                    && status.executed == statuses[0].executed
            })
        })
    })
    .await;

    // The primary is paused until the others complain.
    processes.pause(0);
    let writes = tokio::spawn({
        let client = client.clone();
        async move { write_and_read(&client, "in a view change").await }
    });
    until("the correct backups complain", async || {
        let has_complained = |status: NodeStatus| status.last_view_change.is_some();
        [2, 3].into_iter().all(|id| status_at(processes.admin(id)).is_some_and(has_complained))
    })
    .await;
    processes.resume(0);
    writes.await.expect("no panic");
    write_and_read(&client, "as a primary").await;
    // Single writes, one in each batch, up to the next checkpoint.
    let mut last = 0;
    for number in 0..frequent_checkpoints().checkpoint_interval {
        let key = format!("up to a checkpoint {number}");
        last = client.put(key.as_bytes(), b"value").await.expect("written").seq;
    }

    until("the correct replicas have executed all and have a stable checkpoint", async || {
        CORRECT.into_iter().all(|id| {
            status_at(processes.admin(id)).is_some_and(|status| {
                let accused = status.evidence.iter().find(|record| record.replica != BYZANTINE);
                assert!(accused.is_none(), "{behaviour}: {accused:?}");
                status.is_voting()
                    && !status.diverged
                    && status.executed >= last
                    && status.stable > 0
            })
        })
    })
    .await;
    for id in CORRECT {
        processes.require_alive(id).expect("the replica runs");
    }
    // The byzantine replica may halt: its peers may show it a message that it signed but did not
    // log.
    if let Err(ProcessError::Ended { status, tail, .. }) = processes.require_alive(BYZANTINE) {
        assert_eq!(status.code(), Some(4), "{behaviour}: {tail}");
    }
    processes.terminate_all();
    let all: Vec<_> = CORRECT.iter().map(|id| stored_states(&cluster, usize::from(*id))).collect();
    for (seq, digest) in &all[0] {
        let is_equal = all.iter().all(|states| states.get(seq).is_none_or(|other| other == digest));
        assert!(is_equal, "{behaviour}: two states at {seq}");
    }
    for id in CORRECT {
        let log = std::fs::read_to_string(processes.log(id)).expect("the log exists");
        assert!(!log.contains("panicked"), "{behaviour}: replica {id}:\n{log}");
    }
}
