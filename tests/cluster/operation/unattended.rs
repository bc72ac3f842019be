//! What the services find out or put up with by themselves, and where they wait for a person.

use super::system_services::{free_addresses, start_service};
use crate::support::{
    Cluster, cluster_of_processes, expect_exit, frequent_checkpoints, replace_in_file,
    replica_processes, run_in, start_processes, status_at, until_found,
};
use quorate_testkit::internal::{ProcessError, admin};
use std::fs;
use std::net::{SocketAddr, TcpListener};

fn until_exported(address: SocketAddr, line: &str) {
    until_found(line, || {
        admin::get(address, "/metrics").ok().filter(|(_, page)| page.contains(line))
    });
}

/// A single replica might name another ID, under which all others would refuse the client.
#[test]
fn client_without_an_id_believes_two_replicas_but_not_one() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    let layout = &cluster.layout;
    replace_in_file(&layout.clients[1], "\nid = 1\n", "\n");
    let as_client = "--config config/client-1.toml";
    let mut processes = start_processes(&cluster, &[0]);
    until_found("replica 0 has started", || status_at(processes.admin(0)));
    let refusal = expect_exit(layout, 3, &format!("put key value {as_client} --timeout 2s"));
    assert!(refusal.contains("too few replicas have told this client its ID"), "{refusal}");
    assert!(refusal.contains("replica 3"), "{refusal}");

    processes.start_each(&[1, 2]);
    expect_exit(layout, 0, &format!("put key value {as_client} --timeout 300s"));
    assert!(processes.expect(0, "history key").contains("client-1"));

    expect_exit(layout, 0, "client new stranger --dir .");
    let refusal = expect_exit(layout, 6, "get key --config config/stranger.toml --timeout 300s");
    assert!(refusal.contains("still lacks approvals"), "{refusal}");
}

#[test]
fn rotation_replaces_the_keys_of_several_clients_in_place() {
    let (cluster, processes) = cluster_of_processes(frequent_checkpoints());
    let layout = &cluster.layout;
    let admin_key = "--dir own --admin-key keys/admin-0.key";
    for name in ["one", "two"] {
        processes.expect(0, &format!("client add {name} --allow rw: {admin_key}"));
    }
    let keys = || {
        ["one", "two"].map(|name| {
            fs::read(layout.directory.join(format!("own/keys/{name}.key"))).expect(name)
        })
    };
    let before = keys();

    // Neither a repeated addition nor a failed rotation may lose the keys that work.
    processes.expect(7, &format!("client add one --allow r: {admin_key}"));
    processes.expect(1, "client rotate one --dir own --admin-key keys/client-0.key");
    assert_eq!(keys(), before);

    // The cluster may get the keys of a saved rotation at any time, so a later attempt keeps them.
    let waiting = layout.directory.join("own/keys/one.next1");
    processes.expect(0, &format!("client rotate one --save rotation {admin_key}"));
    let saved_key = fs::read(&waiting).expect("a key");
    expect_exit(layout, 7, "client new replica --dir own");

    processes.expect(0, &format!("client rotate one,two --overlap 0s {admin_key}"));
    for (name, (old, new)) in ["one", "two"].into_iter().zip(before.into_iter().zip(keys())) {
        assert_ne!(old, new);
        assert_eq!(fs::read(&waiting).expect("a key"), saved_key);
        let put = format!("put key value --config own/config/{name}.toml --timeout 300s");
        until_found("the new keys work", || {
            run_in(&layout.directory, &put).status.success().then_some(())
        });
    }
}

#[test]
fn empty_data_directory_waits_for_a_permit_that_works_only_once() {
    let (cluster, mut processes) = cluster_of_processes(frequent_checkpoints());
    let recover = "member recover --config config/replica-3.toml";
    let is_voting = |address| status_at(address).filter(|status| status.is_voting());
    until_found("replica 3 votes", || is_voting(processes.admin(3)));
    assert!(expect_exit(&cluster.layout, 1, recover).contains("still has the replica's data"));

    for is_permitted in [false, true, false] {
        processes.kill(3);
        fs::remove_dir_all(cluster.config(3).data).expect("a data directory");
        if is_permitted {
            expect_exit(&cluster.layout, 0, recover);
        }
        processes.start(3).expect("the process starts");
        if is_permitted {
            assert_eq!(until_found("replica 3 votes", || is_voting(processes.admin(3))).epoch, 1);
            continue;
        }
        let ended = until_found("the replica stops", || processes.require_alive(3).err());
        let ProcessError::Ended { status, tail, .. } = ended else { panic!("{ended:?}") };
        assert!(status.code() == Some(4) && tail.contains("quorate member recover"), "{tail}");
    }
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn services_work_while_the_address_of_their_metrics_is_taken() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    let mut processes = replica_processes(&cluster);
    let [listen, metrics] = free_addresses();
    let taken = [processes.admin(0), metrics]
        .map(|address| TcpListener::bind(address).expect("a free port"));
    processes.start_each(&[0, 1, 2]);
    let gateway =
        format!("gateway --listen {listen} --metrics {metrics} --config config/client-0.toml");
    let _gateway = start_service(&cluster, &gateway);
    processes.expect(0, "put key value");
    until_exported(listen, "quorate_gateway_has_quorum 1");
    assert!(fs::read_to_string(processes.log(0)).expect("a log").contains("cannot serve metrics"));

    drop(taken);
    until_exported(processes.admin(0), "quorate_is_voting 1");
    until_exported(metrics, "quorate_gateway_has_quorum 1");
}

#[test]
fn metrics_tell_a_crash_from_a_restart_and_count_the_spare_replicas() {
    let (cluster, mut processes) = cluster_of_processes(frequent_checkpoints());
    let [metrics, _] = free_addresses();
    let check = format!("status --watch --metrics {metrics} --config config/client-0.toml");
    let _check = start_service(&cluster, &check);
    until_exported(metrics, "quorate_cluster_failures_tolerated 1");
    until_exported(metrics, "quorate_cluster_is_healthy 1");

    processes.kill(3);
    until_exported(metrics, "quorate_cluster_failures_tolerated 0");
    processes.start(3).expect("the replica starts");
    until_exported(processes.admin(3), "quorate_start_after_crash_time_seconds 1");
    processes.terminate(3);
    processes.start(3).expect("the replica starts");
    until_exported(processes.admin(3), "quorate_start_after_crash_time_seconds 0");
}
