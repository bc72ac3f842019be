//! The services of the packages: read-only configurations, the ledger's follower and scheduled
//! snapshots.

use crate::support::{
    Background, Cluster, cluster_of_processes, expect_exit, frequent_checkpoints, quorate,
    replace_in_file, start_processes, until_found,
};
use quorate_config::{ClusterFile, ports};
use quorate_testkit::internal::admin;
use std::fs;
use std::net::SocketAddr;
use std::process::Stdio;

/// Runs a command in the cluster's directory, until the result is dropped.
pub fn start_service(cluster: &Cluster, line: &str) -> Background {
    let mut command = quorate();
    command.current_dir(&cluster.layout.directory).args(line.split_whitespace());
    Background::spawn(command.stdout(Stdio::null()))
}

fn metric(address: SocketAddr, name: &str) -> Option<u64> {
    let (_, text) = admin::get(address, "/metrics").ok()?;
    text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
}

pub fn free_addresses() -> [SocketAddr; 2] {
    <[u16; 2]>::from(ports::free(1)[0]).map(|port| SocketAddr::from(([127, 0, 0, 1], port)))
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn services_save_epochs_in_their_own_directories() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    let root = &cluster.layout.directory;
    for (from, to) in [
        ("config/cluster.toml", "etc/cluster.toml"),
        ("config/replica-3.toml", "etc/replica.toml"),
        ("config/client-1.toml", "etc/client.toml"),
        ("keys/replica-3.key", "replica/replica-3.key"),
        ("keys/replica-3-tls.key", "credentials/replica-3-tls.key"),
        ("keys/client-1.key", "credentials/client-1.key"),
        ("keys/client-1-tls.key", "credentials/client-1-tls.key"),
        ("config/cluster.toml", "follower/cluster.toml"),
    ] {
        fs::create_dir_all(root.join(to).with_file_name("")).expect("a writable disk");
        fs::copy(root.join(from), root.join(to)).expect(from);
        if from.starts_with("keys") {
            fs::remove_file(root.join(from)).expect(from);
        }
    }
    fs::write(root.join("follower/cluster.toml"), "damaged").expect("a writable disk");
    let processes = start_processes(&cluster, &[0, 1, 2]);
    let node = "node --config etc/replica.toml --key-dir credentials --state-dir replica";
    let follow =
        "ledger follow ledger --config etc/client.toml --key-dir credentials --state-dir follower";
    let services = [node, follow].map(|line| start_service(&cluster, line));
    until_found("the first key is deleted", || {
        (!root.join("replica/replica-3.key").exists()).then_some(())
    });
    processes.expect(0, "config set batch_items=500 --force --admin-key keys/admin-0.key");
    let load = |directory: &str| ClusterFile::load(&root.join(directory).join("cluster.toml")).ok();
    for directory in ["replica", "follower"] {
        until_found("a saved epoch", || {
            load(directory).filter(|disk| disk.epoch_proofs.len() == 1)
        });
    }
    drop(services);
    let configured = load("etc").expect("a valid file");
    assert!(configured.epoch_proofs.is_empty());

    // A compromised service has changed an address in its copy. Its next start takes only the
    // epochs from there.
    replace_in_file(&root.join("follower/cluster.toml"), &configured.replicas[0].address, "evil:1");
    expect_exit(&cluster.layout, 0, &format!("{follow} --once --timeout 2m"));
    let copy = load("follower").expect("a valid file");
    assert!(copy.replicas == configured.replicas && copy.epoch_proofs.len() == 1);
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn schedule_keeps_the_latest_snapshots_through_an_outage() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    let [address, _] = free_addresses();
    let options = format!("--every 1s --keep 2 --metrics {address} --timeout 2s");
    let line = format!("snapshot schedule backups {options} --config config/client-0.toml");
    let schedule = start_service(&cluster, &line);
    let metric = |name: &str| metric(address, &format!("quorate_snapshot_{name} "));
    until_found("a failure", || metric("failures_total").filter(|count| *count > 0));
    assert_eq!((metric("time_seconds"), metric("interval_seconds")), (Some(0), Some(1)));

    let processes = start_processes(&cluster, &[0, 1, 2, 3]);
    let seq = processes.json("put key value")["seq"].as_u64();
    let mut time = 0;
    for _ in 0..4 {
        time = until_found("a new snapshot", || {
            metric("time_seconds").filter(|seconds| *seconds > time)
        });
    }
    drop(schedule);
    let files = fs::read_dir(cluster.layout.directory.join("backups")).expect("a directory");
    let mut names =
        Vec::from_iter(files.flatten().filter_map(|file| file.file_name().into_string().ok()));
    names.retain(|name| name.ends_with(".snapshot"));
    // It may have been killed between saving one and deleting another.
    assert!((2..=3).contains(&names.len()), "{names:?}");
    let verified =
        processes.json(&format!("snapshot verify backups/{}", names.iter().max().expect("a name")));
    assert!(verified["proven"]["seq"].as_u64() >= seq, "{verified}");
}

#[test]
fn follower_shows_that_it_is_current_while_the_cluster_is_idle() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    let [address, _] = free_addresses();
    let _processes = start_processes(&cluster, &[0, 1, 2, 3]);
    let began = std::time::UNIX_EPOCH.elapsed().expect("a clock").as_secs();
    let line = format!("ledger follow ledger --metrics {address} --config config/client-0.toml");
    let _follower = start_service(&cluster, &line);
    let time = || metric(address, "quorate_ledger_time_seconds ");
    until_found("a current batch", || time().filter(|time| *time >= began));
    assert!(metric(address, "quorate_ledger_seq ") > Some(0));
}

#[test]
fn taken_metrics_port_stops_no_backup() {
    let (cluster, _processes) = cluster_of_processes(frequent_checkpoints());
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = taken.local_addr().expect("an address");
    let options = format!("--once --metrics {address} --timeout 2m --config config/client-0.toml");
    expect_exit(&cluster.layout, 0, &format!("ledger follow ledger {options}"));
}
