//! Request files, administrators, and the values that the commands for changes print and accept.

use crate::support::{
    Cluster, cluster_of_processes, frequent_checkpoints, replica_processes, until_found,
};
use quorate_admin::governance::PublicFile;
use quorate_config::party::PartyFile;
use quorate_core::crypto::SecretKey;
use quorate_core::types::ReplicaId;
use quorate_message::parameters::Parameter;
use quorate_message::{Parameters, ReplicaRequest};
use serde_json::json;
use std::fs;

const KEY: &str = "--admin-key keys/admin-0.key";

#[test]
fn member_request_is_refused_if_tampered_swapped_or_for_another_cluster() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    let processes = replica_processes(&cluster);
    let new = "member new --id 4 --address db5:7100";
    let refused = |code, request: &str, complaint: &str| {
        for command in ["add", "replace 3"] {
            let refusal = processes.expect(code, &format!("member {command} {request} {KEY}"));
            assert!(refusal.contains(complaint), "{refusal}");
        }
    };
    processes.expect(0, "init --dir other");
    let foreign = processes.request(&format!("{new} --dir a --cluster other/config/cluster.toml"));
    refused(4, &foreign, "is for another cluster");
    refused(4, &processes.request("party new-key echo --dir echo"), "is no member request");

    let own = processes.request(&format!("{new} --dir b --cluster config/cluster.toml"));
    refused(2, "replica-4.member", "nothing was signed");
    let path = cluster.layout.directory.join("replica-4.member");
    let id = &cluster.layout.id;
    let request = ReplicaRequest::load(&path, id).expect("a valid request");
    let thief = SecretKey::from_seed(&[7; 32]);
    for tampered in [
        ReplicaRequest { id: ReplicaId(5), ..request.clone() },
        ReplicaRequest { address: "thief:1".into(), ..request.clone() },
        ReplicaRequest { identity: thief.public(), ..request.clone() },
    ] {
        fs::write(&path, tampered.to_text()).expect("a writable disk");
        refused(4, &own, "was changed after it was signed");
    }
    for (address, complaint) in
        [("db5:7100", "--fingerprint does not match"), ("\x1b ", r#""\x1b\x20""#)]
    {
        let swapped = ReplicaRequest::new(request.id, address.into(), id, &thief);
        fs::write(&path, swapped.to_text()).expect("a writable disk");
        refused(4, &own, complaint);
    }
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn administrators_are_rotated_added_replaced_and_removed() {
    let (_cluster, processes) = cluster_of_processes(frequent_checkpoints());
    let [own, bolt, cora, dune] = ["admin-0", "bolt", "cora", "dune"]
        .map(|name| processes.request(&format!("party new-key {name} --dir {name}")));
    let admin = |code, line: String| processes.expect(code, &format!("party {line}"));
    assert!(admin(7, "new-key bolt --dir bolt".into()).contains("is not overwritten"));
    assert!(admin(1, format!("add {own} {KEY}")).contains("already an administrator"));
    assert!(admin(1, format!("rotate {bolt} {KEY}")).contains("only bolt can propose"));
    assert!(admin(0, format!("rotate {own} {KEY}")).contains("replaces its current key"));
    assert!(admin(1, format!("add {bolt} {KEY}")).contains("is not the admin key"));

    let first = "--admin-key admin-0/keys/admin.key";
    let both = format!("{first} --admin-key bolt/keys/admin.key");
    assert!(admin(2, format!("add {bolt} {bolt} {first}")).contains("bolt is named twice"));
    let surplus = format!("add {bolt} --fingerprint other {first}");
    assert!(admin(2, surplus).contains("more fingerprints than files"));
    assert!(admin(0, format!("add {bolt} {cora} {first}")).contains("Afterwards, 2 of 3"));
    assert!(admin(1, format!("replace cora {cora} {both}")).contains("never reused"));
    assert!(admin(2, format!("remove cora cora {both}")).contains("cora is named twice"));
    assert!(admin(0, format!("replace cora {dune} {both}")).contains("Afterwards, 2 of 3"));
    assert!(admin(2, format!("approvals 2 {both}")).contains("already needs"));
    assert!(admin(1, format!("approvals 1 {both}")).contains("could take over"));
    admin(0, format!("approvals 1 --force {both}"));
    admin(0, format!("remove bolt dune {first}"));
    let listed = json!([{ "name": "admin-0", "key": own.rsplit(' ').next() }]);
    assert_eq!(processes.json("party list"), json!({ "admins": listed, "approvals": 1 }));
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn printed_rights_sizes_and_parameters_are_accepted_as_input() {
    let (cluster, processes) = cluster_of_processes(frequent_checkpoints());
    for (name, typed, printed) in [("a", "rw:café/", r"rw:caf\xc3\xa9/"), ("b", "none", "none")] {
        let options = |right| format!("--allow {right} --max-rate 5 --max-bytes 1GiB");
        processes.json(&format!("client add {name} --dir {name} {} {KEY}", options(typed)));
        let list = processes.expect(0, "client list");
        let row = Vec::from_iter(list.lines().last().expect("a row").split_whitespace());
        assert_eq!(row[1..6], [name, "admin-0", printed, "5", "1GiB"]);
        let same = processes.expect(2, &format!("client rights {name} {} {KEY}", options(printed)));
        assert!(same.contains("already has these rights"), "{same}");

        let new = format!("party new {name} --dir party-{name} --address 127.0.0.1:1");
        let [first, again] =
            [typed, printed].map(|right| processes.json(&format!("{new} {}", options(right))));
        assert_eq!(first, again);
        let rights = PartyFile::load(&cluster.layout.directory.join(format!("{name}.party")))
            .expect("a party file")
            .founder()
            .client
            .rights();
        assert_eq!((rights.keys.is_empty(), rights.max_bytes), (typed == "none", Some(1 << 30)));
        assert!(
            processes.expect(2, &format!("{new} --allow none --allow r:")).contains("contradicts")
        );
    }
    processes.expect(0, "client check a write café/1");
    processes.expect(2, &format!("client rights a {KEY}"));

    let unchanged = format!("config set {} {KEY}", processes.expect(0, "config show"));
    assert!(processes.expect(2, &unchanged).contains("already has these parameters"));
}

#[test]
fn command_in_the_book_gives_an_old_cluster_the_parameters_of_a_new_one() {
    let page = include_str!("../../../docs/reference/limits.md");
    let command = page.lines().find(|line| line.starts_with("$ quorate config set client_window"));
    let command = command.expect("the page has it").trim_start_matches("$ quorate ");

    // With frequent checkpoints, the epoch ends sooner.
    let quick = |parameters| Parameters { checkpoint_interval: 8, window: 32, ..parameters };
    let (_cluster, processes) = cluster_of_processes(quick(Parameters::default()));
    let before = processes.expect(0, "config show");
    processes.expect(0, &command.replace("admin.key", "admin-0.key --force"));
    let after = until_found("the next epoch", || {
        Some(processes.expect(0, "config show")).filter(|shown| *shown != before)
    });

    let mut raised = Parameters::default();
    for setting in after.split_whitespace() {
        let (name, value) = setting.split_once('=').expect("a parameter with its value");
        let parameter: Parameter = name.parse().expect("a known parameter");
        parameter.set(&mut raised, value).expect("a valid value");
    }
    assert_eq!(raised, quick(Parameters::recommended()));
}
