//! Snapshots and ledgers of a running cluster (LG).

use crate::support::{
    Cluster, ReplicaProcesses, TEST_TIMEOUT, cluster_of_processes, expect_exit,
    frequent_checkpoints, replica_processes, start_processes, status_of, until, within,
};
use quorate_client::internal::{Pace, save_snapshot};
use quorate_client::{Client, KeyValueClient, Ledger, LedgerError, LedgerEvent};
use quorate_core::types::{Epoch, ReplicaId, Seq};
use quorate_kv::KeyValue;
use quorate_ledger::{LedgerAudit, LedgerRecord};
use quorate_message::{LedgerResponse, Parameters, ToClient};
use quorate_testkit::Site;
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::task::block_in_place;

const ADMIN: &str = "--admin-key keys/admin-0.key";

fn files_in(directory: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> = fs::read_dir(directory)
        .into_iter()
        .flatten()
        .map(|file| file.expect("a name").path())
        .collect();
    files.sort();
    files
}

/// Verifies a snapshot or ledger offline. Returns the result, and the numbers around each gap.
fn verify(cluster: &Cluster, path: &Path) -> (LedgerAudit, Vec<(u64, u64)>) {
    let genesis = Arc::clone(cluster.client_config(0).directory.genesis());
    let open = if path.is_dir() { LedgerAudit::ledger } else { LedgerAudit::snapshot };
    let mut audit = open(path, genesis, Arc::new(KeyValue)).expect("a header");
    while audit.next_event().expect("a valid record").is_some() {}
    audit.executor().expect("a complete state");
    let gaps = audit.coverage().gaps().map(|gap| (gap.first.0 - 1, gap.last.0)).collect();
    (audit, gaps)
}

/// The files of a replica's log, without its manifest.
fn segments(cluster: &Cluster, id: usize) -> Vec<PathBuf> {
    let entries = fs::read_dir(cluster.config(id).data.join("log")).expect("the replica runs");
    let paths = entries.map(|entry| entry.expect("a name").path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "log")).collect()
}

/// Writes one batch after another. Returns the last number.
async fn write(client: &KeyValueClient, batches: u32) -> Seq {
    let mut last = Seq(0);
    for number in 0..batches {
        last = Seq(client.put(&number.to_be_bytes(), b"value").await.expect("written").seq);
    }
    last
}

fn run(processes: &ReplicaProcesses, code: i32, line: &str) -> String {
    block_in_place(|| processes.expect(code, line))
}

async fn connect(cluster: &Cluster, client: usize) -> Client {
    cluster.client_builder(client).connect().await.expect("a valid configuration")
}

/// The batches of a stream up to the present.
async fn read_to_present(ledger: &mut Ledger) -> Result<Vec<LedgerEvent>, LedgerError> {
    ledger.stop_at_present().await?;
    let mut events = Vec::new();
    while let Some(event) = within("the next batch", ledger.next()).await? {
        events.push(event);
    }
    Ok(events)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_before_the_first_checkpoint_survives_failed_saves() {
    let (cluster, mut processes) = cluster_of_processes(Parameters::recommended());
    let last = write(&cluster.client(0).await, 3).await;
    let backups = cluster.layout.directory.join("backups");
    fs::create_dir(&backups).expect("a writable disk");
    block_in_place(|| processes.expect(7, "snapshot save keys/admin-0.key"));
    let saved = block_in_place(|| processes.json("snapshot save backups/good"));
    let files = [backups.join("good")];
    let (audit, gaps) = verify(&cluster, &files[0]);
    assert!(audit.replay().reached() >= last && gaps.is_empty(), "{saved}");
    assert_eq!(
        (&saved["checkpoint"], &saved["seq"]),
        (&0.into(), &audit.replay().reached().0.into())
    );
    assert_eq!(files[0].metadata().expect("a file").permissions().mode() & 0o777, 0o600);

    // Two saves with the same process id do not take each other's temporary file.
    let client = connect(&cluster, 0).await;
    let pace = Pace::default();
    let save = || save_snapshot(&client, &files[0], &pace);
    tokio::try_join!(save(), save()).expect("both are saved");
    verify(&cluster, &files[0]);
    let good = fs::read(&files[0]).expect("a file");

    run(&processes, 0, &format!("client add narrow --dir narrow --allow rw:narrow/ {ADMIN}"));
    let config = files_in(&cluster.layout.directory.join("narrow/config"));
    let config = config.iter().find(|file| !file.ends_with("cluster.toml")).expect("a file");
    let options = format!("--config {} --timeout {}s", config.display(), TEST_TIMEOUT.as_secs());
    for command in ["snapshot save backups/good", "ledger follow ledger"] {
        let refusal =
            block_in_place(|| expect_exit(&cluster.layout, 1, &format!("{command} {options}")));
        assert!(refusal.contains("may not read all keys"), "{refusal}");
    }
    for id in 2..4 {
        processes.kill(id);
    }
    let save = "snapshot save backups/good --config config/client-0.toml --timeout 300ms";
    block_in_place(|| expect_exit(&cluster.layout, 3, save));
    assert_eq!(files_in(&backups), files);
    assert_eq!(fs::read(&files[0]).expect("a file"), good);
}

/// TR-5: nested keys with large values can be fetched only one after the other. If the replicas
/// took turns by query, the distant one would take nearly all of the time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn slow_replica_gets_only_its_share_of_a_download() {
    const ROUND_TRIP: Duration = Duration::from_millis(800);
    let builder = quorate_testkit::Cluster::builder().controlled_network();
    let builder = builder.set("checkpoint_interval", 8).set("window", 16);
    let cluster = builder.start().await.expect("it starts");
    let writer = cluster.key_value().await.expect("a client");
    for level in 1..=72 {
        writer.put(vec![b'a'; level], vec![0; 270_000]).await.expect("written");
    }

    // Answers to queries that were open together count as one wait.
    let waits = Arc::new(std::sync::Mutex::new(Vec::<Instant>::new()));
    let seen = Arc::clone(&waits);
    let builder = cluster.client_builder(0).expect("a client").observer(move |from, message| {
        let mut waits = seen.lock().expect("no panic");
        let is_new = waits.last().is_none_or(|last| last.elapsed() >= ROUND_TRIP);
        if is_new && matches!((from, message), (ReplicaId(1), ToClient::Ledger(..))) {
            waits.push(Instant::now());
        }
    });
    let client = builder.connect().await.expect("a valid configuration");
    cluster.network().between([Site::Client(0)], [1]).delay(ROUND_TRIP / 2);

    let began = Instant::now();
    let file = cluster.directory().join("snapshot");
    save_snapshot(&client, &file, &Pace::default()).await.expect("saved");
    let total = began.elapsed();
    let waited = ROUND_TRIP * waits.lock().expect("no panic").len() as u32;
    assert!(waited <= total / 2 + 3 * ROUND_TRIP, "{waited:?} of {total:?}");
    cluster.shutdown().await.expect("no finding");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn snapshot_and_ledger_are_complete_under_load_with_a_liar_and_a_new_epoch() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    let mut processes = replica_processes(&cluster);
    processes.make_byzantine(2, "client-liar");
    processes.start_all();
    let writer = cluster.client(1).await;
    for number in 0..48u8 {
        writer.put(&[b'k', number], &[number; 100_000]).await.expect("written");
    }
    let is_loaded = Arc::new(AtomicBool::new(true));
    let loader = writer.clone();
    let goes_on = Arc::clone(&is_loaded);
    let load = tokio::spawn(async move {
        while goes_on.load(Ordering::Relaxed) {
            write(&loader, 1).await;
        }
    });
    let false_parts = Arc::new(AtomicUsize::new(0));
    let seen = Arc::clone(&false_parts);
    let builder = cluster.client_builder(0).observer(move |from, message| {
        if let (ReplicaId(2), ToClient::Ledger(_, LedgerResponse::Records(records))) =
            (from, message)
        {
            seen.fetch_add(
                matches!(records[..], [LedgerRecord::Part(..)]).into(),
                Ordering::Relaxed,
            );
        }
    });
    let client = builder.connect().await.expect("a valid configuration");

    // Slow downloads outlast several checkpoints, and one of them the epoch.
    let pace = Pace { bytes_per_second: 2 << 20, ..Pace::default() };
    let files = [cluster.layout.directory.join("snapshot")];
    let set = ["config", "set", "batch_items=500", "--force"];
    let mut change = processes
        .command(&set)
        .arg("--admin-key")
        .arg(&cluster.layout.admins[0])
        .stdout(Stdio::null())
        .spawn()
        .expect("it starts");
    until("a snapshot of the next epoch", async || {
        assert!(change.try_wait().expect("a child").is_none_or(|status| status.success()));
        let acknowledged = write(&writer, 1).await;
        let saved = save_snapshot(&client, &files[0], &pace).await.expect("saved");
        let (audit, gaps) = verify(&cluster, &files[0]);
        assert!(audit.replay().reached() >= acknowledged, "{saved:?}");
        assert_eq!(gaps, [(0, saved.checkpoint.0)]);
        saved.epoch > Epoch::FIRST && false_parts.load(Ordering::Relaxed) > 1
    })
    .await;
    assert!(change.wait().expect("it ran").success());
    is_loaded.store(false, Ordering::Relaxed);
    load.await.expect("all writes succeed");

    let acknowledged = write(&writer, 1).await;
    run(&processes, 0, "ledger follow ledger --once");
    let (audit, gaps) = verify(&cluster, &cluster.layout.directory.join("ledger"));
    assert!(audit.replay().reached() >= acknowledged && gaps.is_empty(), "{gaps:?}");
    assert_eq!(audit.replay().verifier().epoch().number(), Epoch(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn killed_follower_resumes_after_a_restart_of_the_cluster() {
    let (cluster, mut processes) = cluster_of_processes(frequent_checkpoints());
    let writer = cluster.client(1).await;
    let directory = cluster.layout.directory.join("ledger");
    let mut follow = processes.command(&["ledger", "follow"]);
    let mut follower = follow.arg(&directory).stderr(Stdio::null()).spawn().expect("it starts");
    let segment = || Some(files_in(&directory).first()?.join("00000000.ledger"));
    let bytes = || segment().and_then(|path| path.metadata().ok()).map_or(0, |file| file.len());
    until("the follower has saved some batches", async || {
        write(&writer, 1).await;
        bytes() > 8_000
    })
    .await;
    let second = run(&processes, 7, "ledger follow ledger --once");
    follower.kill().and_then(|()| follower.wait()).expect("it was running");
    assert!(second.contains("another process"), "{second}");
    File::options()
        .write(true)
        .open(segment().expect("a ledger"))
        .and_then(|file| file.set_len(bytes() - 5))
        .expect("a torn end");

    write(&writer, 20).await;
    block_in_place(|| processes.terminate_all());
    processes.start_all();
    let last = write(&writer, 20).await;
    run(&processes, 0, "ledger follow ledger --once");
    let (audit, gaps) = verify(&cluster, &directory);
    assert!(audit.replay().reached() >= last && gaps.is_empty(), "{gaps:?}");
    assert!(audit.replay().certified().plus(32) >= last, "the ledger has checkpoint certificates");

    // A consumer continues after its own position, first from the directory.
    let written = writer.put(b"newest", b"1").await.expect("written");
    let client = connect(&cluster, 0).await;
    let mut ledger = Ledger::open(&client, &directory).expect("a ledger").after(5);
    let events = read_to_present(&mut ledger).await.expect("no gap");
    for (expected, event) in (6..).zip(&events) {
        let LedgerEvent::Batch { seq, operations, .. } = event else { panic!("{event:?}") };
        let mut events = operations.iter().flat_map(|operation| operation.events());
        let is_newest = events.any(|event| {
            event.key == "newest" && event.writer.is_some_and(|name| name == "client-1")
        });
        assert_eq!((*seq, is_newest), (expected, expected == written.seq));
    }
    assert!(events.len() as u64 + 5 >= written.seq);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn gap_stops_a_follower_unless_it_is_allowed() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    // The log keeps whole segments, and all batches since the saved state.
    let storage = "[storage]\nledger_bytes = 0\n[testing]\nsegment_bytes = 65536";
    cluster.edit_replica_configs("[storage]", storage);
    cluster.edit_replica_configs("[settings]", "[settings]\nreplay_bytes = 1");
    let mut processes = start_processes(&cluster, &[0, 1, 2, 3]);
    let writer = cluster.client(1).await;
    let directory = cluster.layout.directory.join("ledger");
    let pass_checkpoint = async |processes: &ReplicaProcesses| {
        let last = write(&writer, 1).await;
        let earlier = Vec::from_iter((0..4).map(|id| segments(&cluster, id)));
        until(&format!("the deletion of batch {last}"), async || {
            writer.put(b"filler", &[0; 32 << 10]).await.expect("written");
            let is_deleted = |segments: &Vec<PathBuf>| !segments.iter().any(|path| path.exists());
            earlier.iter().all(is_deleted)
        })
        .await;

        // The follower's own request must not complete a checkpoint.
        let last = write(&writer, 1).await.0;
        let last = write(&writer, u32::try_from(9 - last % 8).expect("small")).await.0;
        for id in 0..4 {
            until("a stable checkpoint", async || status_of(processes, id).await.stable + 8 > last)
                .await;
        }
    };
    pass_checkpoint(&processes).await;
    let first = block_in_place(|| processes.json("ledger follow ledger --once"));
    let (audit, gaps) = verify(&cluster, &directory);
    assert!(matches!(gaps[..], [(0, _)]), "a new ledger begins with a state: {gaps:?}");
    assert_eq!(first["gaps"][0]["seq"], gaps[0].1, "{first}");

    pass_checkpoint(&processes).await;
    let error = run(&processes, 1, "ledger follow ledger --once");
    let expected = format!("after number {},", audit.replay().reached());
    assert!(error.contains(&expected) && error.contains("--allow-gap"), "{error}");
    run(&processes, 0, "ledger follow ledger --once --allow-gap");
    let (_, gaps) = verify(&cluster, &directory);
    assert!(
        matches!(gaps[..], [(0, _), (after, _)] if after == audit.replay().reached().0),
        "{gaps:?}"
    );

    // A consumer with a position notices the gap, although its directory is new.
    let client = connect(&cluster, 0).await;
    let new = cluster.layout.directory.join("new");
    let consumer = || Ledger::open(&client, &new).expect("a directory").after(2);
    let refused = read_to_present(&mut consumer()).await;
    assert!(matches!(refused, Err(LedgerError::Gap { after: 2 })), "{refused:?}");
    let events = read_to_present(&mut consumer().allow_gaps(true)).await.expect("allowed");
    assert!(matches!(events[0], LedgerEvent::Gap { after: 2, .. }), "{events:?}");

    // LG-5: during an outage, the silent replicas may still have the batch.
    pass_checkpoint(&processes).await;
    for id in 2..4 {
        processes.kill(id);
    }
    let impatient = cluster.client_builder(0).timeout(Duration::from_millis(500));
    let client = impatient.connect().await.expect("a valid configuration");
    let mut ledger = Ledger::open(&client, &directory).expect("a ledger");
    let error = loop {
        if let Err(error) = within("an error", ledger.next()).await {
            break error;
        }
    };
    assert!(error.is_outage(), "{error}");
}

/// LG-1
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn stream_ends_before_the_batch_that_takes_its_right() {
    let (cluster, processes) = cluster_of_processes(frequent_checkpoints());
    let writer = cluster.client(0).await;
    let client = connect(&cluster, 1).await;
    let mut ledger =
        Ledger::open(&client, cluster.layout.directory.join("ledger")).expect("a directory");
    let last = write(&writer, 12).await;
    while ledger.reached() < last.0 {
        within("a batch", ledger.next()).await.expect("it may read all keys");
    }
    run(&processes, 0, &format!("client rights client-1 --allow r:public/ {ADMIN}"));
    write(&writer, 12).await;
    let error = loop {
        match within("the end of the stream", ledger.next()).await {
            Ok(Some(LedgerEvent::Batch { operations, .. })) => {
                assert!(operations.iter().all(|operation| !operation.has_effect()));
            }
            other => break other.expect_err("the stream has no end and no gap"),
        }
    };
    assert!(matches!(error, LedgerError::Forbidden), "{error}");
}
