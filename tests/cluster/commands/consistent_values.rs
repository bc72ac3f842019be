//! What one command prints, another accepts, and the global options work in every position.

use crate::support::{Background, Cluster, cluster_of_processes, expect_exit};
use quorate_message::Parameters;
use serde_json::Value;

const CONFIG: &str = "--config config/client-0.toml";

/// The first object that a command prints.
fn first_object(cluster: &Cluster, line: &str) -> Value {
    let output = expect_exit(&cluster.layout, 0, &format!("{line} {CONFIG} -o json --timeout 1m"));
    serde_json::from_str(output.lines().next().expect("an object")).expect("JSON")
}

#[test]
fn lease_id_of_every_command_is_accepted_by_revoke() {
    let (cluster, processes) = cluster_of_processes(Parameters::recommended());
    let run = |line: &str| first_object(&cluster, line);
    let granted = run("lease grant 1h");
    let lease = granted["lease"].as_str().expect("a string, which JavaScript cannot round");
    run(&format!("put k v --lease {lease} --receipt receipt"));
    run("ledger follow ledger --once");
    std::fs::write(cluster.layout.directory.join("txn"), "get k").expect("a writable disk");
    for (line, pointer) in [
        ("get k", "/lease"),
        ("get --prefix", "/items/0/lease"),
        ("txn --file txn", "/results/0/items/0/lease"),
        ("lease list", "/leases/0"),
        (&format!("lease show {lease}"), "/lease"),
        ("receipt verify receipt --question operation", "/proven/operation/lease"),
        ("ledger show ledger --key k", "/operation/lease"),
    ] {
        assert_eq!(run(line).pointer(pointer), Some(&granted["lease"]), "{line}");
    }

    let mut watch = processes.command(&["watch", "--from-revision", "2", "-o", "json"]);
    let (watch, mut lines) = Background::with_lines(&mut watch);
    let event: Value = serde_json::from_str(&lines.next().expect("an event")).expect("JSON");
    drop(watch);
    assert_eq!(event["lease"], lease);

    assert_eq!(run(&format!("lease revoke {lease}"))["keys"][0]["key"], "k");
    assert_eq!(run("get --prefix")["items"], Value::Array(Vec::new()));
}

#[test]
fn printed_times_and_keys_are_accepted_as_bounds() {
    let (cluster, _processes) = cluster_of_processes(Parameters::recommended());
    let run = |line: &str| first_object(&cluster, line);
    run("put a 1");
    run("put b 2 --receipt receipt");
    run("ledger follow ledger --once --max-bandwidth 1GiB");
    let receipt = run("receipt verify receipt --question operation");
    let time = receipt["proven"]["time"].as_str().expect("a time");
    assert_eq!(run(&format!("ledger show ledger --since {time}"))["operation"]["key"], "b");
    assert_eq!(run("get b --prefix --from a")["items"][0]["key"], "b", "--from keeps the prefix");
}

#[test]
fn global_options_work_before_between_and_after_subcommands() {
    let (cluster, _processes) = cluster_of_processes(Parameters::recommended());
    let all = format!("{CONFIG} -o json --timeout 1m");
    for line in [
        format!("{all} lease list"),
        format!("lease {all} list"),
        format!("lease list {all}"),
        format!("-o json lease {CONFIG} list --timeout 1m"),
    ] {
        assert_eq!(expect_exit(&cluster.layout, 0, &line), "{\"leases\":[]}\n", "{line}");
    }
}
