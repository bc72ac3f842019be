//! Two of four disks are destroyed, and the two others found a new cluster: rules RS-1 to RS-6.

use crate::support::{
    Cluster, ReplicaProcesses, TEST_TIMEOUT, builder, cluster_of_processes, connect, contents_of,
    expect_exit, frequent_checkpoints, leased, pin_new_cluster, start_processes, status_of, until,
};
use quorate_client::{ClientBuilder, Edit, Error, KeyValueClient};
use quorate_config::{ClusterFile, Layout, ports};
use quorate_core::types::{ClientId, Span};
use quorate_kv::{KvRefusal, LeaseId, LeaseOperation, MAX_REQUESTS};

use serde_json::Value;
use std::fs;
use std::path::Path;

const RESTORE: &str = "a.snap b.snap --cluster config/cluster.toml";
const LONG_LEASE: LeaseId = LeaseId(7);
const SHORT_LEASE: LeaseId = LeaseId(8);

async fn client(config: &Path) -> KeyValueClient {
    let builder = ClientBuilder::from_file(config).expect("a valid configuration");
    connect(builder.timeout(TEST_TIMEOUT)).await
}

/// Writes keys one after another. Returns the last revision.
async fn write(client: &KeyValueClient, keys: std::ops::Range<u8>) -> u64 {
    let mut revision = 0;
    for key in keys {
        revision = client.put(&[b'k', key], &[key]).await.expect("a quorum").revision;
    }
    revision
}

async fn require_keys(client: &KeyValueClient, keys: std::ops::Range<u8>) {
    for key in keys {
        let item = client.get(&[b'k', key]).await.expect("a quorum");
        assert_eq!(item.map(|item| item.value.to_vec()), Some(vec![key]), "key {key}");
    }
}

/// Kills all replicas, destroys the disks of 0 and 2, and saves those of 1 and 3.
fn lose_quorum(old: &mut ReplicaProcesses) {
    let layout = old.layout().clone();
    let refusal = expect_exit(&layout, 7, "snapshot save a.snap --from-data data/replica-1");
    assert!(refusal.contains("stop the replica"), "{refusal}");
    old.kill_all();
    let data = layout.directory.join("data");
    for id in [0, 2] {
        fs::remove_dir_all(data.join(format!("replica-{id}"))).expect("the replica has run");
    }
    let before = contents_of(&data);
    expect_exit(&layout, 0, "snapshot save a.snap --from-data data/replica-1");
    expect_exit(
        &layout,
        0,
        "snapshot save b.snap --from-data data/replica-3 --epoch-proofs a.snap",
    );
    for (file, why) in [("a.snap", "exists"), ("data/replica-3/log/c.snap", "must not change")] {
        let refusal =
            expect_exit(&layout, 2, &format!("snapshot save {file} --from-data data/replica-3"));
        assert!(refusal.contains(why), "{refusal}");
    }
    assert!(contents_of(&data) == before, "saving a disk has changed it");
}

fn start(layout: Layout) -> ReplicaProcesses {
    let mut processes = ReplicaProcesses::new(env!("CARGO_BIN_EXE_quorate"), layout);
    processes.start_all();
    processes
}

/// Gives the replicas of a trial cluster free ports.
fn trial_layout(directory: &Path) -> Layout {
    let layout = quorate_testkit::internal::existing_layout(directory)
        .expect("valid files")
        .expect("a cluster");
    let mut file = ClusterFile::load(&layout.cluster).expect("a valid file");
    for (id, (port, admin)) in ports::free(4).into_iter().enumerate() {
        file.replicas[id].address = format!("127.0.0.1:{port}");
        let text = fs::read_to_string(&layout.replicas[id])
            .expect("a file")
            .replace(&format!(":{}", 7200 + id), &format!(":{admin}"));
        fs::write(&layout.replicas[id], text).expect("a writable disk");
    }
    fs::write(&layout.cluster, file.to_text()).expect("a writable disk");
    layout
}

async fn lose_disk(cluster: &mut ReplicaProcesses, id: u16) {
    cluster.kill(id);
    let data = cluster.layout().directory.join(format!("data/replica-{id}"));
    fs::remove_dir_all(data).expect("the replica has run");
    cluster.start_with(id, &["--recover"]).expect("the replica starts");
    until("all replicas vote in the next epoch", async || {
        let mut are_voting = true;
        for id in cluster.ids() {
            let status = status_of(cluster, id).await;
            are_voting &= status.epoch > 0 && status.is_voting();
        }
        are_voting
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn two_disks_restore_keys_clients_and_leases_after_an_epoch_change() {
    let (files, mut old) = cluster_of_processes(frequent_checkpoints());
    let layout = &files.layout;
    let writer = files.client(0).await;
    write(&writer, 0..3).await;
    old.expect(0, "client add billing --dir billing --allow rw:b/ --admin-key keys/admin-0.key");
    old.expect(0, "client revoke client-1 --admin-key keys/admin-0.key");
    lose_disk(&mut old, 1).await;
    write(&writer, 3..13).await;
    old.expect(0, "put paid yes --receipt old.receipt");
    for (lease, ttl) in [(LONG_LEASE, 3_600), (SHORT_LEASE, 3)] {
        writer.lease(LeaseOperation::Grant(lease, Span::seconds(ttl))).await.expect("a quorum");
    }
    // On a slow machine, the short lease may expire early. Otherwise, only the new cluster can
    // delete this key.
    let _ = writer.execute(leased(b"short", b"", SHORT_LEASE)).await;
    let revision =
        writer.execute(leased(b"long", b"", LONG_LEASE)).await.expect("a quorum").0.revision;
    lose_quorum(&mut old);

    expect_exit(layout, 0, "snapshot verify a.snap --config config/client-0.toml");
    let good = fs::read(layout.directory.join("b.snap")).expect("a snapshot");
    let mut bad = good.clone();
    bad[good.len() / 2] ^= 1;
    fs::write(layout.directory.join("b.snap"), bad).expect("a writable disk");
    let refusal = expect_exit(layout, 4, &format!("snapshot restore --dir new {RESTORE}"));
    assert!(refusal.contains("b.snap") && refusal.contains("changed"), "{refusal}");
    assert!(!layout.directory.join("new").exists());
    fs::write(layout.directory.join("b.snap"), good).expect("a writable disk");
    let report = expect_exit(
        layout,
        0,
        &format!("snapshot restore --dir new --clients 1 {RESTORE} -o json"),
    );
    let report: Value = serde_json::from_str(&report).expect("one object");
    let clients: Vec<_> = report["clients"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|client| (client["name"].as_str(), client["is_revoked"] == true))
        .collect();
    assert_eq!(
        clients,
        [(Some("client-0"), false), (Some("client-1"), true), (Some("billing"), false)]
    );
    let raised = report["revision"].as_u64().expect("a revision");
    assert!(raised >= revision + 1_000_000_000, "{report}");
    let assumptions = report["assumptions"].to_string();
    assert!(assumptions.contains("b.snap claims to be the disk of replica 3."), "{assumptions}");
    // A second restore of the same inputs must start above the revisions of the first.
    let margin = "--revision-margin 2000000000";
    assert!(assumptions.contains(margin), "{assumptions}");
    let second =
        expect_exit(layout, 0, &format!("snapshot restore --dir second {RESTORE} {margin}"));
    assert!(second.contains(&format!("to {},", raised + 1_000_000_000)), "{second}");

    let layout = trial_layout(&layout.directory.join("new"));
    let base = layout.directory.join("config/base.state");
    let content = fs::read(&base).expect("a base");
    fs::remove_file(&base).expect("a base");
    let node = "node --config config/replica-0.toml";
    assert!(expect_exit(&layout, 7, node).contains("base.state is missing"));
    fs::write(&base, &content[..content.len() - 1]).expect("a writable disk");
    assert!(expect_exit(&layout, 7, node).contains("not the state that the cluster file names"));
    fs::write(&base, content).expect("a writable disk");
    let mut new = start(layout.clone());
    for id in new.ids() {
        until("an idle cluster certifies its base", async || status_of(&new, id).await.stable > 0)
            .await;
    }
    fs::remove_file(&base).expect("a base");

    let reader = client(&layout.clients[0]).await;
    require_keys(&reader, 0..13).await;
    let past = reader.get_at(b"paid", revision).await;
    assert!(matches!(past, Err(Error::Refused(KvRefusal::Compacted))), "{past:?}");
    expect_exit(
        &layout,
        4,
        "receipt verify ../old.receipt --question operation --config config/client-0.toml",
    );
    // An application keeps its keys and its rights, and needs only the new cluster file and its id.
    fs::copy(&layout.cluster, files.layout.directory.join("billing/config/cluster.toml"))
        .expect("a copy");
    pin_new_cluster(&files.layout.directory.join("billing/config/billing.toml"), &files.layout);
    let billing = client(&files.layout.directory.join("billing/config/billing.toml")).await;
    assert!(billing.put(b"b/1", b"").await.expect("its own prefix").revision > raised);
    assert!(billing.put(b"other", b"").await.is_err());
    let (_, _, keys) = reader.lease(LeaseOperation::Info(LONG_LEASE)).await.expect("a lease");
    assert_eq!(keys, ["long".into()]);
    until("the short lease expires", async || {
        reader.get(b"short").await.expect("a quorum").is_none()
    })
    .await;

    new.kill_all();
    new.start_all();
    write(&reader, 13..14).await;
    lose_disk(&mut new, 2).await;
    new.kill(0);
    require_keys(&reader, 0..14).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn parties_restore_two_disks_from_before_the_first_checkpoint() {
    let (files, mut old) = cluster_of_processes(frequent_checkpoints());
    let layout = &files.layout;
    write(&files.client(0).await, 0..3).await;
    lose_quorum(&mut old);
    // The new disk of a recovering replica does not count.
    old.start_with(0, &["--recover"]).expect("the replica starts");
    status_of(&old, 0).await;
    old.kill(0);
    expect_exit(layout, 0, "snapshot save empty.snap --from-data data/replica-0");
    fs::copy(layout.directory.join("a.snap"), layout.directory.join("copy.snap")).expect("a copy");
    let one =
        "snapshot restore --dir one a.snap copy.snap empty.snap --cluster config/cluster.toml";
    let report = expect_exit(layout, 0, &format!("{one} --until-time 2999-01-01"));
    for line in ["acknowledged writes may be missing", "had no voting key", "nothing is left out"] {
        assert!(report.contains(line), "{report}");
    }

    let parties = ["acme", "bolt", "cora", "dune"];
    let ports = ports::free(4);
    for (name, (port, _)) in parties.iter().zip(&ports) {
        expect_exit(
            layout,
            0,
            &format!("party new {name} --address 127.0.0.1:{port} --dir {name}"),
        );
    }
    let without_id =
        "snapshot restore --name trade --party acme.party bolt.party cora.party dune.party";
    expect_exit(layout, 2, &format!("{without_id} --dir out {RESTORE}"));
    let other_id = "0".repeat(64);
    expect_exit(layout, 4, &format!("{without_id} --cluster-id {other_id} --dir out {RESTORE}"));
    let restore = format!("{without_id} --cluster-id {}", layout.id.0);
    let report = expect_exit(layout, 0, &format!("{restore} --dir out {RESTORE}"));
    assert!(report.contains("its owner is not in the new cluster"), "{report}");
    let swapped = RESTORE.replace("a.snap b.snap", "b.snap a.snap");
    expect_exit(layout, 0, &format!("{restore} --dir again {swapped}"));
    let [out, again] =
        ["out", "again"].map(|name| contents_of(&layout.directory.join(name)).into_values());
    assert!(out.eq(again), "each party gets the same bytes");
    fs::write(layout.directory.join("again/base.state"), "other").expect("a writable disk");
    expect_exit(layout, 4, "party join again/cluster.toml --dir acme --trust-copy");
    let refusal = expect_exit(layout, 4, "party join out/cluster.toml --dir acme");
    assert!(refusal.contains("rebuild that state yourself"), "{refusal}");
    for (name, (_, admin)) in parties.iter().zip(&ports) {
        let mut join = format!("party join out/cluster.toml --dir {name} --admin-port {admin}");
        let trusts_copy = *name == "dune";
        if trusts_copy {
            join += " --trust-copy";
        } else {
            let rebuilt = expect_exit(layout, 0, &format!("{restore} --dir {name} {RESTORE}"));
            assert!(
                rebuilt.contains(&format!("join {name}/cluster.toml --dir {name}")),
                "{rebuilt}"
            );
        }
        let shown = expect_exit(layout, 0, &join);
        assert_eq!(shown.contains("you have not rebuilt"), trusts_copy, "{shown}");
        assert!(shown.contains("bolt (id 3, owner bolt)"), "{shown}");
        let file = ClusterFile::load(&layout.directory.join("out/cluster.toml")).expect("a file");
        assert!(shown.contains(&file.clients[1].key.to_string()), "{shown}");
    }
    fs::remove_file(layout.directory.join("bolt/cluster.toml")).expect("its own build");
    let other = format!("{restore} --dir bolt {RESTORE} --revision-margin 7000000000");
    assert!(expect_exit(layout, 7, &other).contains("has already joined another cluster"));

    let configs = |file| parties.map(|name| layout.directory.join(name).join("config").join(file));
    let replicas = configs("replica.toml").to_vec();
    let clients = configs("client.toml").to_vec();
    let mut new = start(Layout { replicas, clients: clients.clone(), ..layout.clone() });
    let bolt = client(&clients[1]).await;
    require_keys(&bolt, 0..3).await;
    bolt.put(b"bolt/1", b"").await.expect("its own prefix");

    // The restored cluster can be restored, too, but only with new keys.
    until("a checkpoint", async || status_of(&new, 1).await.stable > 0).await;
    new.terminate_all();
    fs::remove_file(layout.directory.join("acme/config/base.state")).expect("a base");
    assert!(expect_exit(layout, 0, "party join out/cluster.toml --dir acme").contains("already"));
    expect_exit(layout, 0, "snapshot save c.snap --from-data bolt/data/replica");
    let id = ClusterFile::load(&layout.directory.join("out/cluster.toml")).expect("a file").id().0;
    let second =
        format!("{without_id} --dir second c.snap --cluster out/cluster.toml --cluster-id {id}");
    assert!(
        expect_exit(layout, 2, &second).contains("has the keys of a replica of the old cluster")
    );
    let refusal =
        expect_exit(layout, 4, "snapshot restore --dir x a.snap --cluster out/cluster.toml");
    assert!(refusal.contains("belongs to cluster"), "{refusal}");
    for (name, (port, _)) in parties.iter().zip(&ports) {
        fs::remove_file(layout.directory.join(format!("{name}.party"))).expect("a party file");
        // As in the runbook, the new cluster gets the paths of the old one.
        fs::rename(layout.directory.join(name), layout.directory.join(format!("{name}-old")))
            .expect("a directory");
        expect_exit(
            layout,
            0,
            &format!("party new {name} --address 127.0.0.1:{port} --dir {name}"),
        );
    }
    let second = second.replace("out/cluster.toml", "bolt-old/config/cluster.toml");
    assert!(expect_exit(layout, 0, &second).contains("those that it had last stay valid"));
    expect_exit(layout, 0, "party join second/cluster.toml --dir bolt --trust-copy");
    let file = ClusterFile::load(&layout.directory.join("second/cluster.toml")).expect("a file");
    assert_eq!(file.genesis().client_ids(), Vec::from_iter((2..18).map(ClientId)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn ledger_undoes_a_mistake_but_not_a_later_revocation() {
    let (files, mut old) = cluster_of_processes(frequent_checkpoints());
    let layout = &files.layout;
    let writer = files.client(0).await;
    write(&writer, 0..10).await;
    old.expect(0, "snapshot save early.snap");
    old.expect(0, "ledger follow ledger --once");
    write(&writer, 10..12).await;
    let mistake = writer.delete(&[b'k', 3]).await.expect("a quorum");
    old.expect(0, "client revoke client-1 --admin-key keys/admin-0.key");
    // More than a window, so the latest state is after the mistake.
    let revision = write(&writer, 12..50).await;
    old.expect(0, "ledger follow ledger --once");
    old.expect(0, "snapshot save late.snap");
    old.kill_all();

    let options =
        format!("--cluster config/cluster.toml --clients 1 --until-seq {}", mistake.seq - 1);
    let refusal =
        expect_exit(layout, 2, &format!("snapshot restore --dir new late.snap {options}"));
    assert!(refusal.contains("cannot stop there"), "{refusal}");
    let report = expect_exit(
        layout,
        0,
        &format!("snapshot restore --dir new late.snap ledger early.snap {options}"),
    );
    assert!(report.contains("it was revoked later"), "{report}");
    let layout = trial_layout(&layout.directory.join("new"));
    let new = start(layout.clone());
    // This waits for the first checkpoint, because the batches before it need the base.
    new.expect(0, "snapshot save first.snap");
    for id in new.ids() {
        until("the replica has loaded its base", async || status_of(&new, id).await.stable > 0)
            .await;
    }
    new.expect(0, "ledger follow ledger --once");
    expect_exit(&layout, 0, "snapshot verify first.snap --config config/client-0.toml");
    // RS-6: the ledger has the base, so only its first start needs the file.
    fs::remove_file(layout.directory.join("config/base.state")).expect("a base");
    new.expect(0, "ledger follow ledger --once");
    expect_exit(&layout, 0, "ledger verify ledger --require-from 1 --config config/client-0.toml");
    expect_exit(
        &layout,
        0,
        "snapshot restore --dir again ledger --cluster config/cluster.toml --until-seq 1",
    );
    new.expect(0, "ledger follow late --once");
    expect_exit(&layout, 4, "ledger verify late --require-from 1 --config config/client-0.toml");
    let reader = client(&layout.clients[0]).await;
    require_keys(&reader, 0..12).await;
    assert!(reader.get(&[b'k', 12]).await.expect("a quorum").is_none());
    assert_eq!(reader.revision().await.expect("a quorum"), revision + 1_000_000_000);
}

/// RS-1
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_disk_restores_its_archive_even_without_its_state() {
    let files = Cluster::create_files(frequent_checkpoints());
    // Every quorum needs replica 1, so it skips no batch.
    let mut old = start_processes(&files, &[0, 1, 2]);
    let layout = &files.layout;
    let writer = files.client(0).await;
    write(&writer, 0..10).await;
    let last = writer.delete(&[b'k', 3]).await.expect("a quorum").seq;
    until("replica 1 has executed all writes", async || status_of(&old, 1).await.executed >= last)
        .await;
    old.terminate_all();
    let require_all_decided = |name: &str| {
        expect_exit(layout, 0, &format!("snapshot save {name}.snap --from-data data/replica-1"));
        let line = format!(
            "snapshot restore --dir {name} {name}.snap --cluster config/cluster.toml -o json"
        );
        let report: Value =
            serde_json::from_str(&expect_exit(layout, 0, &line)).expect("an object");
        assert!(report["last_decided_seq"].as_u64() >= Some(last), "{report}");
    };
    require_all_decided("intact");
    fs::remove_file(layout.directory.join("data/replica-1/states.redb")).expect("a database");
    require_all_decided("stateless");
}

/// RS-1
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disk_with_a_damaged_log_gives_its_state_but_does_not_count() {
    let files = Cluster::create_files(frequent_checkpoints());
    let mut old = start_processes(&files, &[0, 1, 2]);
    let layout = &files.layout;
    write(&files.client(0).await, 0..10).await;
    until("a stable checkpoint", async || status_of(&old, 1).await.stable > 0).await;
    old.terminate_all();
    let segment = layout.directory.join("data/replica-1/log/0000000000000001.log");
    let mut bytes = fs::read(&segment).expect("a segment");

    // The last frame may hold a promise (ST-11).
    let end = bytes.iter().rposition(|byte| *byte != 0).expect("records");
    bytes[end] ^= 1;
    fs::write(segment, bytes).expect("a writable disk");
    let saved = expect_exit(layout, 0, "snapshot save a.snap --from-data data/replica-1");
    assert!(saved.contains(", checkpoint "), "{saved}");
    let report =
        expect_exit(layout, 0, "snapshot restore --dir new a.snap --cluster config/cluster.toml");
    assert!(report.contains("does not count: its log is damaged"), "{report}");
}

/// HI-3, HI-5
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn proof_of_a_consent_outlasts_its_request_its_value_and_its_cluster() {
    let files = Cluster::create(builder(frequent_checkpoints()).replicas(5));
    let old = start_processes(&files, &[0, 1, 2, 3, 4]);
    let govern = |line: &str| old.expect(0, &format!("{line} --admin-key keys/admin-0.key"));
    govern(&format!(
        "party add {} --approvals 1 --force",
        old.request("party new-key bolt --dir bolt")
    ));
    old.expect(0, "client add app --dir app --allow rw:deal/ --admin-key bolt/keys/admin.key");
    govern("policy set deal/ consent --parties bolt,admin-0");
    let proposer = files.client(0).await;
    let propose = async |value: &str| {
        let edits = vec![Edit::put("deal/fee", value)];
        proposer.request_change(edits).await.expect("an open request").number
    };
    let number = propose("120").await;
    // A replica that lags would refuse the new client.
    let seq = proposer.put("other", "").await.expect("a quorum").seq;
    old.wait_until_executed(seq);
    let bolt = client(&files.layout.directory.join("app/config/app.toml")).await;
    bolt.approve(number).await.expect("executed");
    let revision = format!("change --revision {}", proposer.revision().await.expect("a quorum"));
    // Its clients have all rights, so this is the permanent entry alone.
    assert!(old.expect(0, "client list").contains("\nadmin-0 uses "));

    for _ in 0..MAX_REQUESTS {
        proposer.withdraw(propose("0").await).await.expect("withdrawn");
    }
    old.expect(1, &format!("consent show {number}"));
    prove_fee(&old, 0, "state --max-age 1d");

    bolt.approve(propose("130").await).await.expect("executed");
    assert!(prove_fee(&old, 4, "state --max-age 1d").contains("NOT in the state"));
    proposer.compact(write(&proposer, 0..2).await).await.expect("a quorum");
    govern("member remove 4 --force");
    until("the members have changed", async || status_of(&old, 0).await.epoch > 0).await;
    let verdict = prove_fee(&old, 0, &revision);
    assert!(verdict.contains("CHANGED again") && !verdict.contains("restored"), "{verdict}");

    old.expect(0, "snapshot save saved");
    let restore = "snapshot restore --dir new saved --cluster config/cluster.toml --clients 1";
    expect_exit(&files.layout, 0, restore);
    drop(old);
    let new = start(trial_layout(&files.layout.directory.join("new")));
    assert!(prove_fee(&new, 0, &revision).contains("restored cluster"));
    let shown = new.expect(0, "history deal/fee");
    let compacted = shown.lines().find(|line| line.contains("sha256:")).expect("the first value");
    assert!(compacted.contains(" admin-0,bolt ") && compacted.contains("RESTORE"), "{shown}");
}

/// Gets a new receipt, and returns the verdict on the claim that both parties agreed to 120.
#[track_caller]
fn prove_fee(cluster: &ReplicaProcesses, code: i32, question: &str) -> String {
    cluster.expect(0, "history deal/fee --receipt fee.receipt");
    let claim = "--key deal/fee --value 120 --consent-of admin-0,bolt";
    let line = format!("receipt verify fee.receipt {claim} --question {question}");
    let report = cluster.expect(code, &line);
    fs::remove_file(cluster.layout().directory.join("fee.receipt")).expect("a receipt");
    report.lines().next().expect("a verdict").to_owned()
}
