//! "Split cluster" in docs/guides/runbooks.md, with two releases that store a policy differently.

use crate::operation::system_services::start_service;
use crate::support::{
    Background, Cluster, ReplicaProcesses, cluster_of_processes, frequent_checkpoints,
    start_processes, status_of, until,
};
use quorate_client::internal::order_probe;
use quorate_core::types::Seq;
use quorate_testkit::internal::{Processes, admin};
use serde_json::Value;
use std::fs;
use std::process::Command;

const FOLLOW: &str = "ledger follow ledger --config config/client-1.toml";

/// CP-9, CP-11.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn split_ends_when_an_upgraded_replica_goes_back() {
    split_and_repair(|old, new| {
        assert!(new.terminate(3).is_some_and(|status| status.success()));
        old.start(3).expect("the replica starts");
    })
    .await;
}

/// CP-9, CP-11.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn split_ends_when_a_killed_replica_goes_forward() {
    split_and_repair(|old, new| {
        old.kill(1);
        new.start(1).expect("the replica starts");
    })
    .await;
}

/// The policy is set before the upgrade, so only a comparison of the batches that the new release has
/// executed again can find the difference.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn upgrade_to_a_faulty_release_stops_after_the_first_replica() {
    let (cluster, mut old) = cluster_of_processes(frequent_checkpoints());
    let _follower = start_service(&cluster, FOLLOW);
    old.expect(0, "policy set names/ write-once --admin-key keys/admin-0.key");

    // In the hardest case, the very first request of the check completes a checkpoint.
    let client = cluster.client(1).await;
    let interval = frequent_checkpoints().checkpoint_interval;
    let mut executed = Seq(status_of(&old, 0).await.executed);
    while !executed.next().0.is_multiple_of(interval) {
        executed = order_probe(client.client()).await.expect("the cluster is healthy");
    }
    until("replica 3 has caught up", async || status_of(&old, 3).await.executed >= executed.0)
        .await;

    // After SIGKILL, the replica has saved no later state, so it must execute its log again.
    old.kill(3);
    let _new = start_new_release(&cluster, &[3]);
    assert!(compare_releases(&cluster, 3, 4).contains("Upgrade no further replica"));

    // It then fetches the right state, and computes the later checkpoints like the others. It need
    // not have noticed a divergence: if it has missed the batch of the checkpoint, which the others
    // delete immediately, then it has never computed a state that it could compare.
    let checked = status_of(&old, 0).await.executed;
    until("a later checkpoint", async || {
        client.put("after", "the divergence").await.expect("three replicas agree");
        status_of(&old, 3).await.stable > checked
    })
    .await;
    assert!(compare_releases(&cluster, 3, 4).contains("Upgrade no further replica"));
    compare_releases(&cluster, 9, 2);
    let same =
        format!("member verify 2 --ledger ledger --previous {}", env!("CARGO_BIN_EXE_quorate"));
    assert!(old.expect(2, &same).contains("nothing to compare"));
}

/// The policy is set before the upgrade, so the states differ only because the new release executes
/// its log again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn faulty_release_reports_its_divergence_at_the_first_checkpoint_that_it_computes() {
    let (cluster, mut old) = cluster_of_processes(frequent_checkpoints());
    old.expect(0, "policy set names/ write-once --admin-key keys/admin-0.key");
    let set = status_of(&old, 0).await.executed;
    until("replica 3 has caught up", async || status_of(&old, 3).await.executed >= set).await;
    old.kill(3);
    let _new = start_new_release(&cluster, &[3]);

    // Without replica 2, the others cannot leave replica 3 behind, so it fetches no state.
    old.kill(2);
    let client = cluster.client(1).await;
    let checkpoint = frequent_checkpoints().checkpoint_interval;
    until("replica 3 has computed the checkpoint", async || {
        order_probe(client.client()).await.expect("three replicas run");
        status_of(&old, 3).await.executed >= checkpoint
    })
    .await;

    old.start(2).expect("the replica starts");
    until("it has diverged", async || status_of(&old, 3).await.diverged_at == Some(checkpoint))
        .await;
    let (_, metrics) = admin::get(old.admin(3), "/metrics").expect("the replica runs");
    assert!(metrics.contains("quorate_has_diverged 1"), "{metrics}");
}

/// While a replica of a busy cluster restarts, the others move on. It then fetches a state over
/// whatever it has computed. A hostile client can bring that about on purpose.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn check_is_conclusive_although_the_replica_has_fetched_a_state() {
    let (cluster, mut old) = cluster_of_processes(frequent_checkpoints());
    let client = cluster.client(1).await;
    let _follower = start_service(&cluster, FOLLOW);
    for is_disputed in [false, true] {
        old.kill(3);
        if is_disputed {
            old.expect(0, "policy set names/ write-once --admin-key keys/admin-0.key");
        }
        for _ in 0..2 * frequent_checkpoints().window {
            client.put("busy", "cluster").await.expect("three replicas run");
        }
        let mut new = start_new_release(&cluster, &[3]);
        let verdict = compare_releases(&cluster, 3, if is_disputed { 4 } else { 0 });
        let expected = if is_disputed { "does not accept the ledger" } else { "Both releases" };
        assert!(verdict.contains(expected), "{verdict}");
        new.kill(3);
        old.start(3).expect("the replica starts");
    }
}

/// Two upgraded replicas and a hostile one, which switches to their release, are a quorum.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn check_does_not_succeed_by_outvoting_the_old_release() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    let _old = start_processes(&cluster, &[1]);
    let new = start_new_release(&cluster, &[0, 2, 3]);
    let _follower = Background::spawn(&mut command_of_new_release(&cluster, FOLLOW));
    new.expect(0, "policy set names/ write-once --admin-key keys/admin-0.key");

    let verdict = compare_releases(&cluster, 2, 4);
    assert!(verdict.contains("does not accept the ledger"), "{verdict}");
}

/// `repair` gets the processes of the old release, 0 and 1, and those of the new one, 2 and 3.
async fn split_and_repair(repair: impl FnOnce(&mut Processes, &mut Processes)) {
    let cluster = Cluster::create_files(frequent_checkpoints());
    let mut old = start_processes(&cluster, &[0, 1]);
    let mut new = start_new_release(&cluster, &[2, 3]);
    let client = cluster.client(1).await;
    old.expect(0, "policy set names/ write-once --admin-key keys/admin-0.key");
    for _ in 0..frequent_checkpoints().checkpoint_interval {
        client.put("during", "the split").await.expect("the window has room");
    }
    for id in 0..4 {
        until("the split is seen", async || status_of(&old, id).await.split.is_some()).await;
    }
    assert_split_is_named(&old);

    let impatient = cluster.client_with_short_timeout(1).await;
    until("the window is full", async || {
        let _ = impatient.put("filler", "").await;
        let status = status_of(&old, 0).await;
        status.executed == status.stable + frequent_checkpoints().window
    })
    .await;
    let status = status_of(&old, 0).await;
    let disputed = status.stable + frequent_checkpoints().checkpoint_interval;
    assert_eq!(status.uncertified_state.map(|state| state.seq), Some(disputed));

    repair(&mut old, &mut new);
    for _ in 0..frequent_checkpoints().window {
        client.put("after", "the split").await.expect("the window moves");
    }
    until("the split ends", async || status_of(&old, 0).await.split.is_none()).await;
    let count_in_log = |text| fs::read_to_string(old.log(0)).expect("a log").matches(text).count();
    until("the end is logged", async || count_in_log("the split has ended") == 1).await;
    assert_eq!(count_in_log("the cluster is split"), 1);
    assert!(old.expect(0, "get during").contains("the split"));
    old.expect(0, "evidence list");
}

fn assert_split_is_named(processes: &ReplicaProcesses) {
    let output = processes.run(&["status", "-o", "json"]);
    let status: Value = serde_json::from_slice(&output.stdout).expect("one object");
    assert_eq!(output.status.code(), Some(3), "{status}");
    assert_eq!(status["health"], "split", "{status}");
    assert_eq!(status["causes"][0]["cause"], "split", "{status}");
    let digest = |id: usize| &status["members"][id]["status"]["uncertified_state"]["digest"];
    assert_eq!(digest(0), digest(1), "{status}");
    assert_ne!(digest(0), digest(3), "{status}");

    let (_, metrics) = admin::get(processes.admin(0), "/metrics").expect("the replica runs");
    assert!(metrics.contains("quorate_is_split 1"), "{metrics}");
}

/// Runs the check of the upgrade guide with the new release, and requires this exit code.
fn compare_releases(cluster: &Cluster, replica: u16, code: i32) -> String {
    let check = format!("member verify {replica} --ledger ledger --config config/client-0.toml");
    let mut command = command_of_new_release(cluster, &check);
    let output = command.args(["--previous", env!("CARGO_BIN_EXE_quorate")]).output();
    let output = output.expect("the binary starts");
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).expect("text")
}

/// A command of the program of [`start_new_release`].
fn command_of_new_release(cluster: &Cluster, line: &str) -> Command {
    let mut command = Command::new(cluster.layout.directory.join("quorate-new"));
    command.current_dir(&cluster.layout.directory).args(line.split_whitespace());
    command
}

/// Starts replicas from a copy of the binary in which one letter of a key differs.
fn start_new_release(cluster: &Cluster, ids: &[u16]) -> ReplicaProcesses {
    let program = cluster.layout.directory.join("quorate-new");
    fs::copy(env!("CARGO_BIN_EXE_quorate"), &program).expect("a writable disk");
    let mut sed = Command::new("sed");
    sed.env("LC_ALL", "C").args(["-i", "s,service/policy/,service/policz/,g"]).arg(&program);
    assert!(sed.status().expect("sed is installed").success());

    let mut processes = ReplicaProcesses::new(program, cluster.layout.clone());
    processes.start_each(ids);
    processes
}
