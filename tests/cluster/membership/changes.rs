//! An operator changes a cluster of processes. CI runs only the shortest of these tests; see
//! `docs/contributing/testing.md` for the others.
//!
//! `QUORATE_KEYS` is the number of values of 1,000 bytes that are written before the load (default
//! 1,000).

use crate::faults::torture::Load;
use crate::support::{
    Cluster, ReplicaProcesses, cluster_of_processes, expect_exit, start_processes, until_found,
};
use quorate_client::KeyValueClient;
use quorate_config::ports;
use quorate_core::random::Random;
use quorate_core::types::Instant;
use quorate_message::Parameters;
use quorate_testkit::internal::admin;
use std::ops::Range;
use std::sync::Arc;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

const BEHAVIOUR: &str = "equivocating";

/// Concurrent operations of the load.
const TASKS: u64 = 4;

/// Answers that the load must get in each epoch.
const ANSWERS: u64 = 200;

/// One member of each epoch is byzantine: first replica 3, then its successor.
#[test]
#[ignore = "starts eleven replicas under load: use a release build"]
fn history_is_linearizable_through_all_changes() {
    let cluster = Cluster::create_files(Parameters::recommended());
    let mut processes = start_processes(&cluster, &[0, 1, 2]);
    processes.make_byzantine(3, BEHAVIOUR);
    processes.make_byzantine(7, BEHAVIOUR);
    processes.start(3).expect("the replica starts");
    let mut run = Run::start(&cluster, processes);
    for old in 0..4 {
        run.step(&format!("replace replica {old}"), old + 1..old + 5, |processes| {
            join(processes, &format!("replace {old}"), old + 4);
        });
    }
    for id in 8..11 {
        run.step(&format!("grow to {}", id - 3), 4..id + 1, |processes| join(processes, "add", id));
    }
    // Only seven replicas tolerate a lost disk beside the byzantine replica.
    run.step("lose a disk", 4..11, |processes| {
        processes.kill(5);
        let data = cluster.layout.directory.join("new-5/data/replica");
        std::fs::remove_dir_all(data).expect("the directory exists");
        processes.start_with(5, &["--recover"]).expect("the replica starts");
    });
    for id in (8..11).rev() {
        run.step(&format!("shrink to {}", id - 4), 4..id, |processes| {
            change(processes, &format!("member remove {id}"));
        });
    }
    run.step("change the window", 4..8, |processes| change(processes, "config set window=1024"));
    assert_eq!(run.processes.json("config show")["parameters"]["window"], 1024);
    run.finish();
}

/// Measures the pause between two epochs of the same correct replicas.
#[test]
#[ignore = "slow: CI runs it in a release build"]
fn history_is_linearizable_through_plain_hand_overs() {
    let cluster = Cluster::create_files(Parameters::recommended());
    let mut run = Run::start(&cluster, start_processes(&cluster, &[0, 1, 2, 3]));
    for items in 501..=505 {
        let set = format!("config set batch_items={items}");
        run.step(&set, 0..4, |processes| change(processes, &set));
    }
    run.finish();
}

#[test]
#[ignore = "each epoch waits two minutes for the missing replica"]
fn replica_votes_after_five_missed_epochs() {
    let (_cluster, mut processes) = cluster_of_processes(Parameters::recommended());
    wait_for_epoch(&processes, 0..4, 0);
    processes.expect(0, "put epoch 0");
    processes.kill(3);
    for epoch in 1..=5 {
        change(&processes, &format!("config set batch_items={}", 500 + epoch));
        wait_for_epoch(&processes, 0..3, epoch);
        processes.expect(0, &format!("put epoch {epoch}"));
    }
    processes.start(3).expect("the replica starts");
    wait_for_epoch(&processes, 0..4, 5);
    // From now on, each quorum needs replica 3.
    processes.kill(0);
    processes.expect(0, "put other value");
    assert_eq!(processes.expect(0, "get epoch"), "5");
}

/// A cluster under load, and the changes so far.
struct Run {
    processes: ReplicaProcesses,
    load: Arc<Load>,
    client: KeyValueClient,
    tasks: JoinSet<()>,
    steps: Vec<(String, Range<Instant>)>,
    runtime: Runtime,
}

impl Run {
    /// Fills the store, and starts the load.
    fn start(cluster: &Cluster, processes: ReplicaProcesses) -> Run {
        wait_for_epoch(&processes, 0..4, 0);
        let keys = std::env::var("QUORATE_KEYS").unwrap_or_else(|_| "1000".into());
        let fill = "bench --dir . --clients 2 --fill --value-bytes 1000 --duration 3s";
        expect_exit(&cluster.layout, 0, &format!("{fill} --keys {keys}"));
        let runtime = Runtime::new().expect("threads");
        let client = runtime.block_on(cluster.client(1));
        let load = Arc::new(Load::new());
        let mut tasks = JoinSet::new();
        for seed in 0..TASKS {
            let task = Arc::clone(&load).run_client(client.clone(), Random::new(seed));
            tasks.spawn_on(task, runtime.handle());
        }
        runtime.block_on(load.wait_for_answers(ANSWERS));
        Run { processes, load, client, tasks, steps: Vec::new(), runtime }
    }

    /// Makes a change, and waits until these members serve in the next epoch.
    fn step(&mut self, name: &str, members: Range<u16>, act: impl FnOnce(&mut ReplicaProcesses)) {
        println!("{name}");
        let began = self.steps.last().map_or_else(|| self.load.now(), |(_, period)| period.end);
        let epoch = self.processes.json("member list")["epoch"].as_u64().expect("a number");
        act(&mut self.processes);
        wait_for_epoch(&self.processes, members.clone(), epoch + 1);
        self.runtime.block_on(self.load.wait_for_answers(ANSWERS));
        let listed = self.processes.json("member list");
        let ids = listed["members"].as_array().expect("a list").iter().map(|member| &member["id"]);
        assert!(ids.eq(members), "{listed}");
        self.steps.push((name.to_owned(), began..self.load.now()));
    }

    /// Checks the history, and prints the duration and the longest pause of each change.
    fn finish(mut self) {
        self.steps.push(("all changes".into(), self.steps[0].1.start..self.load.now()));
        self.runtime.block_on(self.load.finish(self.tasks, &self.client));
        println!("\n| change | duration | longest pause |\n| --- | --- | --- |");
        for (name, period) in &self.steps {
            let seconds = period.end.since(period.start).0 as f64 / 1e6;
            let pause = self.load.longest_pause(period).0 / 1_000;
            println!("| {name} | {seconds:.1} s | {pause} ms |");
        }
    }
}

/// Makes a change with `--force`, because a byzantine replica may not count as available.
fn change(processes: &ReplicaProcesses, change: &str) {
    processes.expect(0, &format!("{change} --force --admin-key keys/admin-0.key"));
}

/// Creates, admits and starts a replica.
fn join(processes: &mut ReplicaProcesses, admission: &str, id: u16) {
    let (port, admin_port) = ports::free(1)[0];
    let replica = format!("{id} --address 127.0.0.1:{port}");
    let files = format!("--dir new-{id} --cluster config/cluster.toml");
    let new = format!("member new {files} --id {replica} --admin-port {admin_port}");
    change(processes, &format!("member {admission} {}", processes.request(&new)));
    let config = processes.layout().directory.join(format!("new-{id}/config/replica.toml"));
    processes.add(config).expect("a valid configuration");
    processes.start(id).expect("the replica starts");
}

/// Waits until the correct ones of these replicas vote in this epoch or a later one.
fn wait_for_epoch(processes: &ReplicaProcesses, replicas: Range<u16>, epoch: u64) {
    for id in replicas.filter(|id| processes.behaviour(*id).is_none()) {
        until_found(&format!("replica {id} votes in epoch {epoch}"), || {
            let status = admin::status(processes.admin(id)).ok()?;
            (status.epoch >= epoch && status.is_voting() && status.change.is_none()).then_some(())
        });
    }
}
