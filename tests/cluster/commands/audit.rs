//! The offline commands, on the ledgers of real replicas in memory. There, a test chooses every
//! batch.

use crate::support::{Background, Cluster, quorate};
use quorate_config::ClusterFile;
use quorate_core::crypto::SecretKey;
use quorate_core::types::{ClientId, Digest, ReplicaId, Seq, Span, Timestamp};
use quorate_kv::{Action, Delete, KvOperation, LeaseId, LeaseOperation, Put};
use quorate_ledger::directory::{Appender, Resume};
use quorate_ledger::format::{Condition, DiskLabel, Header, LedgerFileKind, Writer};
use quorate_ledger::{LedgerRecord, state_records};
use quorate_message::{
    AdminRequest, AdminVerdict, Admins, Batch, BatchItem, Change, ChangeProposal, ClientChange,
    ClientRequest, Command, ProposalId, Signed, SignedProposal,
};
use quorate_replica::ReplicaSettings;
use quorate_state::{KeyRange, Owner, Rights};
use serde_json::{Value, json};
use std::fs;
use tempfile::TempDir;
use world::ledger::{Original, Recorder};
use world::{R0, R2, R3, World, client_key, put};

/// A directory with the cluster file of the replicas in memory.
struct Auditor {
    directory: TempDir,
    file: ClusterFile,
}

impl Auditor {
    fn of(cluster: &world::Cluster) -> Auditor {
        let genesis = &cluster.genesis;
        let files = Cluster::create_files_for_clients(4);
        let mut file = ClusterFile::load(&files.layout.cluster).expect("a valid file");
        file.name = String::from_utf8_lossy(&genesis.name).into_owned();
        file.parameters = genesis.parameters;
        file.admins = genesis.admins.clone();
        for (id, replica) in file.replicas.iter_mut().enumerate() {
            replica.key = genesis.replicas[id];
            replica.tls_key = genesis.identities[id];
        }
        for (id, client) in file.clients.iter_mut().enumerate() {
            client.key = genesis.clients[id];
            client.tls_key = genesis.client_identities[id];
        }
        assert_eq!(file.genesis(), ***genesis);
        let directory = tempfile::tempdir().expect("a directory");
        fs::write(directory.path().join("cluster.toml"), file.to_text()).expect("a writable disk");
        Auditor { directory, file }
    }

    /// Appends to a ledger with small segments.
    fn store(&self, name: &str, records: &[LedgerRecord]) -> Appender {
        let mut appender = Resume::open(&self.directory.path().join(name), self.file.id())
            .and_then(Resume::into_appender)
            .expect("a ledger")
            .with_segment_bytes(4_000);
        records.iter().try_for_each(|record| appender.append(record)).expect("a writable disk");
        appender.flush().expect("a writable disk");
        appender
    }

    /// Writes a file that claims to be the disk of a voting replica.
    fn store_disk(&self, name: &str, replica: ReplicaId, records: &[LedgerRecord]) {
        let label = DiskLabel { replica, condition: Condition::Voting };
        let mut writer = Writer::for_disk(Vec::new(), self.file.id(), label).expect("memory");
        records.iter().try_for_each(|record| writer.write(record)).expect("memory");
        let path = self.directory.path().join(name);
        fs::write(path, writer.finish().expect("memory")).expect("a writable disk");
    }

    fn command(&self, line: &str) -> std::process::Command {
        let mut command = quorate();
        command.current_dir(&self.directory).args(line.split(' '));
        command.args(["--cluster", "cluster.toml"]);
        if !line.starts_with("snapshot restore") {
            command.args(["--cluster-id", &self.file.id().0.to_string()]);
        }
        command
    }

    /// Requires an exit code, and returns the output, then the errors.
    fn text(&self, code: i32, line: &str) -> String {
        let output = self.command(line).output().expect("the binary starts");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
        println!("$ quorate {line}\n{text}");
        assert_eq!(output.status.code(), Some(code));
        text
    }

    fn json(&self, code: i32, line: &str) -> Vec<Value> {
        let text = self.text(code, &format!("{line} -o json"));
        let objects = text.lines().filter(|line| !line.starts_with("quorate: "));
        objects.map(|line| serde_json::from_str(line).expect("an object")).collect()
    }
}

/// One field of all entries but the final report.
fn column(entries: &[Value], pointer: &str) -> Value {
    let entries = entries.iter().filter(|entry| entry["kind"] != "ledger");
    entries.map(|entry| entry.pointer(pointer).cloned().unwrap_or_default()).collect()
}

fn stretch(first: u64, last: u64) -> Value {
    json!({ "first": first, "last": last })
}

fn send(recorder: &mut Recorder, client: u32, operation: &[u8]) -> u64 {
    let number = recorder.solo.executed() + 1;
    let request = recorder.solo.request(client, number, number - 1, &[operation]);
    recorder.decide(vec![BatchItem::Request(request)])
}

/// The vote with which the only administrator changes a client.
fn approved(recorder: &Recorder, serial: u64, change: ClientChange) -> Vec<u8> {
    approved_by_last(&recorder.solo.genesis.admins, recorder, serial, Change::Client(change))
}

/// The vote of the last of these administrators, whose keys count down from 99.
fn approved_by_last(admins: &Admins, recorder: &Recorder, serial: u64, change: Change) -> Vec<u8> {
    let last = admins.names.len() - 1;
    let mut signed = SignedProposal::new(ChangeProposal {
        id: ProposalId { proposer: admins.names[last].clone(), serial },
        expires: Timestamp(recorder.solo.wall().0 + Span::seconds(60).0),
        admins: admins.clone(),
        basis: quorate_execution::basis_of(recorder.solo.replica().state()),
        changes: vec![change].into(),
    });
    let key = client_key(99 - last as u32);
    signed
        .vote(AdminVerdict::Approve, &recorder.solo.genesis.cluster(), &key)
        .expect("an administrator");
    Command::Vote(signed).to_operation().to_vec()
}

fn revoke_client_3() -> ClientChange {
    let owner = Owner::Party("admin-0".parse().expect("a name"));
    ClientChange::Revoke { name: "client-3".parse().expect("a name"), owner }
}

#[test]
fn show_finds_every_change_of_a_key_and_nothing_else() {
    let mut recorder = Recorder::default();
    let cluster = recorder.solo.cluster.clone();
    let lease = |operation| KvOperation::Lease(operation).to_bytes();
    let leased = |lease| {
        let key = "k".into();
        let value = Some("leased".into());
        KvOperation::Do(Action::Put(Put { key, value, lease, returns_previous: false })).to_bytes()
    };
    let first = cluster.request(1, 1, 0, &[&put("k", "\x1b[2J\nkind: gap"), &put("k2", "")]);
    recorder.decide(vec![BatchItem::Request(first.clone())]);
    // A repeated request, one that reuses its numbers, and one that a stranger signed in a client's
    // name.
    let stranger = SecretKey::from_seed(&[60; 32]);
    let mut forged = cluster.request(2, 1, 0, &[&put("k", "forged")]).body;
    forged.key = stranger.public();
    let forged = Signed::sign(forged, &cluster.genesis.cluster(), &stranger);
    let reused = cluster.request(1, 2, 0, &[&put("k", "reused")]);
    recorder.decide([first, reused, forged].map(BatchItem::Request).to_vec());
    send(&mut recorder, 2, &KvOperation::compare_and_set(b"k", None, b"failed").to_bytes());
    let delete = Delete { keys: KeyRange::prefix(b"k"), returns_previous: false };
    send(&mut recorder, 2, &KvOperation::Do(Action::Delete(delete)).to_bytes());
    send(&mut recorder, 2, &KvOperation::compare_and_set(b"k", None, b"set").to_bytes());
    send(&mut recorder, 3, &lease(LeaseOperation::Grant(LeaseId(7), Span::seconds(5))));
    send(&mut recorder, 3, &leased(Some(LeaseId(7))));
    send(&mut recorder, 3, &lease(LeaseOperation::Revoke(LeaseId(7))));
    let started =
        send(&mut recorder, 3, &lease(LeaseOperation::Grant(LeaseId(9), Span::seconds(5))));
    send(&mut recorder, 3, &leased(Some(LeaseId(9))));
    for replica in [0, 2] {
        recorder.decide(vec![BatchItem::TimerReport(
            cluster.timer_report(replica, &[(9, Seq(started))]),
        )]);
    }
    let auditor = Auditor::of(&cluster);
    auditor.store("ledger", &recorder.records);

    let entries = auditor.json(0, "ledger show ledger --key k");
    assert_eq!(column(&entries, "/seq"), json!([1, 4, 5, 7, 8, 10, 12]));
    assert_eq!(column(&entries, "/client"), json!([1, 2, 2, 3, 3, 3, null]));
    assert_eq!(column(&entries, "/confirmed_by_checkpoint"), json!([8, 8, 8, 8, 8, null, null]));
    assert_eq!(column(&entries, "/changed_keys/0/revision"), json!([2, 4, 5, 6, 7, 8, 9]));
    let values = json!(["\x1b[2J\nkind: gap", null, "set", "leased", null, "leased", null]);
    assert_eq!(column(&entries, "/changed_keys/0/item/value"), values);
    assert_eq!(entries[0]["signing_key"], json!(client_key(1).public().to_string()));
    assert_eq!(entries[1]["other_changed_keys"], 1);
    assert_eq!([&entries[6]["kind"], &entries[6]["owner_name"]], ["lease expiry", "client-3"]);
    assert_eq!(entries[7]["proven"]["batches_only_committed"], json!([stretch(9, 12)]));

    let selected =
        |options: &str| column(&auditor.json(0, &format!("ledger show ledger {options}")), "/seq");
    assert_eq!(selected("--client client-2"), json!([3, 4, 5]));
    assert_eq!(selected("--prefix k --client client-1"), json!([1, 1]));
    assert_eq!(selected("--since 2023-11-14 --until 2023-11-15 --from-seq 10"), json!([10, 12]));
    assert_eq!(selected("--since 2023-11-15"), json!([]));
    assert!(auditor.text(1, "ledger show ledger --client nobody").contains("no client was named"));
    let text = auditor.text(0, "ledger show ledger --key k");
    assert!(!text.contains('\x1b') && !text.contains("\nkind: gap"));
    assert!(text.contains("\"leased\"  (lease "), "{text}");
    let last = text.lines().find(|line| line.starts_with("12* ")).expect("an unconfirmed line");
    assert!(last.contains("(expiry)") && last.ends_with("\"k\"  (deleted)"), "{text}");

    // Also the operations that changed no key have a line.
    let text = auditor.text(0, "ledger show ledger");
    for seq in selected("--from-seq 1").as_array().expect("a list") {
        let seq = seq.to_string();
        assert!(text.lines().any(|line| line.split([' ', '*']).next() == Some(&seq)), "{text}");
    }
}

#[test]
fn change_appears_once_with_its_approvers() {
    let mut recorder = Recorder::default();
    let vote = approved(&recorder, 1, revoke_client_3());
    let request = recorder.solo.request(0, 1, 0, &[&put("a", "1"), &vote]);
    recorder.decide(vec![BatchItem::Request(request)]);
    // Its result says "executed", too.
    send(&mut recorder, 1, &vote);
    send(&mut recorder, 3, &put("a", "revoked"));
    let auditor = Auditor::of(&recorder.solo);
    auditor.store("ledger", &recorder.records);
    let entries = auditor.json(0, "ledger show ledger");
    assert_eq!(column(&entries, "/change/approved_by"), json!([null, ["admin-0"], null]));
    assert_eq!(column(&auditor.json(0, "ledger show ledger --changes"), "/index"), json!([1]));
    let text = auditor.text(0, "ledger show ledger --changes");
    let (columns, change) = text.split_once("governance: ").expect("a line");
    assert!(columns.trim_end().ends_with(" admin-0") && change.contains("client-3"), "{text}");
}

#[test]
fn gaps_and_the_end_are_reported() {
    let mut recorder = Recorder::default();
    recorder.fill(16);
    let state = recorder.state();
    recorder.fill(25);
    let auditor = Auditor::of(&recorder.solo);
    auditor.store("whole", &recorder.records);
    recorder.records.splice(11..18, state);
    auditor.store("gap", &recorder.records);

    let report = &auditor.json(0, "ledger verify gap")[0]["proven"];
    assert_eq!(report["seq"], 25);
    assert_eq!(report["missing_batches"], json!([stretch(11, 16)]));
    assert_eq!(report["batches_certified_by_checkpoints"], json!([stretch(1, 8), stretch(17, 24)]));
    assert_eq!(report["batches_only_committed"], json!([stretch(9, 10), stretch(25, 25)]));
    auditor.text(0, "ledger verify gap --require-from 17");
    assert!(auditor.text(4, "ledger verify gap --require-from 15").contains("15 to 16"));
    auditor.text(4, "ledger verify gap --require-from 16");
    assert!(auditor.text(4, "ledger verify gap --require-from 26").contains("ends at batch 25"));
    let list = "ledger verify gap --prefix k0 --max-age 36500d";
    assert!(auditor.text(0, list).starts_with("The list \"k0\" had 1 key at "));
    assert!(auditor.text(4, &format!("{list} --consent-of admin-0")).contains("11 to 16"));

    // The state after the gap does not confirm the batches before it.
    let entries = auditor.json(0, "ledger show gap --key k0 --from-seq 10");
    assert_eq!(entries[0]["confirmed_by_checkpoint"], Value::Null);
    assert_eq!(entries[1]["missing_batches"], stretch(11, 16));
    assert_eq!(entries[1]["key_after_gap"]["value"], "16");
    assert_eq!(entries[2]["confirmed_by_checkpoint"], 24);
    assert!(auditor.text(0, "ledger show gap --key other").contains("\nGAP: batches 11 to 16"));
    assert_eq!(
        auditor.json(0, "ledger compare gap whole")[0]["proven"]["same_batches_through"],
        25
    );
}

/// The model in `tests/protocol/statements/ledgers` covers honest ledgers, and the verdicts.
#[test]
fn audit_continues_across_ledgers_and_from_its_own_snapshot() {
    let mut recorder = Recorder::default();
    let mut states = Vec::new();
    for last in [8, 16, 24] {
        recorder.fill(last);
        states.push((recorder.state(), recorder.records.len()));
    }
    recorder.fill(26);
    let auditor = Auditor::of(&recorder.solo);
    auditor.store("old", &recorder.records[..19]);
    for (name, (state, end)) in ["from-9", "from-17", "from-25"].into_iter().zip(&states) {
        auditor.store(name, &[state, &recorder.records[*end..]].concat());
    }
    assert!(auditor.text(0, "ledger verify from-17 old").contains("every batch up to number 26"));
    assert!(auditor.text(4, "ledger verify old from-25 --require-from 1").contains("18 to 24"));

    assert!(
        auditor
            .text(0, "ledger verify old --save first --max-age 36500d")
            .contains("after batch 16")
    );
    auditor.text(0, "snapshot verify first --require-through 16");
    let next = auditor
        .json(0, "ledger verify from-9 --since-snapshot first --save second --max-age 36500d");
    assert_eq!(next[0]["proven"]["executed_operations"], 10);
    auditor.text(0, "snapshot verify second --require-through 24");

    // The sender cannot move the beginning, and a failed audit saves nothing.
    let refusal = auditor
        .text(4, "ledger verify from-25 --since-snapshot first --save third --max-age 36500d");
    assert!(refusal.contains("17 to 24") && !auditor.directory.path().join("third").exists());
    assert!(
        auditor
            .text(7, "ledger verify from-25 --since-snapshot from-25")
            .contains("not a regular file")
    );
    let list = "ledger verify from-17 --prefix k0 --max-age 36500d --consent-of admin-0";
    assert!(auditor.text(4, list).contains("lacks the batches 1 to 16"));
    assert!(
        auditor.text(4, &format!("{list} --since 2000-01-01T00:00:00Z")).contains("does not cover")
    );
    assert_eq!(
        auditor.text(4, &format!("{list} --require-from 26")).matches("\"k0\"  ").count(),
        2
    );

    // These replicas have signed another history, too. Neither may continue or replace the other.
    let mut fork = Recorder::default();
    fork.decide(Vec::new());
    for seq in 2..=16 {
        fork.decide(vec![BatchItem::Request(fork.solo.write(1, seq - 1))]);
    }
    auditor.store("fork", &fork.records);
    auditor.store("uncertified", &fork.records[..fork.records.len() - 1]);
    assert!(
        auditor
            .text(4, "ledger verify old fork")
            .contains("differs from another input at number 1")
    );
    assert!(auditor.text(4, "ledger verify old old fork").contains("differs from another input"));
    auditor.text(2, "ledger verify old --save unsafe");
    assert!(auditor.text(4, "ledger verify fork from-17").contains("at number 16"));
    assert!(auditor.text(4, "ledger verify uncertified from-17").contains("at checkpoint 16"));
}

#[test]
fn name_of_a_ledger_forges_no_line() {
    let auditor = Auditor::of(&Recorder::default().solo);
    let forged = auditor.directory.path().join("sent/begun-\nThe ledger is valid.");
    fs::create_dir_all(&forged).expect("a writable disk");
    fs::write(forged.join("00000000.ledger"), "junk").expect("a writable disk");
    assert_eq!(auditor.text(4, "ledger verify sent").lines().count(), 1);
}

#[test]
fn copies_of_a_cluster_file_must_continue_each_other() {
    let first = Recorder::default().solo.cluster;
    let auditor = Auditor::of(&first);
    let (second, real) = first.next_epoch(8);
    let (made_up, forged) = first.next_epoch(16);
    for (name, epoch_proofs) in [
        ("acme", vec![real.clone()]),
        ("bolt", vec![real, second.next_epoch(24).1]),
        ("dune", vec![forged, made_up.next_epoch(24).1]),
    ] {
        let text = ClusterFile { epoch_proofs, ..auditor.file.clone() }.to_text();
        fs::write(auditor.directory.path().join(name), text).expect("a writable disk");
    }
    let check = |files: &str| {
        let mut command = quorate();
        command.current_dir(&auditor.directory).args(["config", "check", "-o", "json"]);
        let output = command.args(files.split(' ')).output().expect("the binary starts");
        let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        assert_eq!(output.status.success(), report["problem"].is_null());
        report["latest"].as_str().map(str::to_owned)
    };
    for files in ["acme bolt", "bolt acme", "cluster.toml bolt acme"] {
        assert_eq!(check(files).as_deref(), Some("bolt"));
    }
    for files in ["acme dune", "dune acme", "bolt dune", "cluster.toml acme dune", "dune"] {
        assert_eq!(check(files), None);
    }
}

#[test]
fn empty_or_short_ledger_does_not_show_that_nothing_happened() {
    let mut recorder = Recorder::default();
    recorder.fill(3);
    let auditor = Auditor::of(&recorder.solo);
    auditor.store("empty", &[]);
    auditor.store("short", &recorder.records);
    for command in ["ledger verify", "ledger show --key k0"] {
        assert!(auditor.text(4, &format!("{command} empty")).contains("is empty"));
        auditor.text(0, &format!("{command} empty --allow-empty"));
        auditor.text(0, &format!("{command} short --require-from 3"));
        let refusal = auditor.text(4, &format!("{command} short --require-from 4"));
        assert!(refusal.contains("ends at batch 3"));
    }
}

#[test]
fn forged_ledger_fails_before_its_operations_are_shown() {
    let mut recorder = Recorder::default();
    recorder.fill(9);
    let cluster = &recorder.solo.cluster;
    let auditor = Auditor::of(&recorder.solo);
    let forge = |name: &str, message: &str, edit: &dyn Fn(&mut Vec<LedgerRecord>)| {
        let mut records = recorder.records.clone();
        edit(&mut records);
        auditor.store(name, &records);
        assert!(auditor.text(4, &format!("ledger verify {name}")).contains(message));
        assert_eq!(
            column(&auditor.json(4, &format!("ledger show {name}")), "/error"),
            json!(["not_verified"])
        );
    };
    forge("removed", "records were removed", &|records| drop(records.remove(3)));
    // As with a binary that has another service.
    forge("diverged", "does not give the state", &|records| {
        records[8] = LedgerRecord::Checkpoint(cluster.any_stable(8, Digest::of(b"other")));
    });
    // Even a quorum cannot invent a request.
    forge("invented", "ForgedRequest", &|records| {
        let mut request = cluster.write(0, 4);
        request.body.operations = vec![put("k0", "invented").into()].into();
        let batch = Batch::new(Timestamp(0), vec![BatchItem::Request(request)]);
        records[3] =
            LedgerRecord::Decided(cluster.any_committed(0, 4, batch.digest()), Some(batch));
    });
    forge("prepared", "undecided", &|records| records[3] = prepared(&recorder, 0, 4));
    auditor.text(7, "ledger verify .");

    // The quorum that signed a wrong state is named, although that ledger is invalid.
    auditor.store("genuine", &recorder.records);
    let report = &auditor.json(4, "ledger compare genuine diverged")[0]["proven"];
    assert_eq!(report["differing_checkpoint"], 8);
    assert_eq!(
        column(report["signed_both_histories"].as_array().expect("a list"), "/replica"),
        json!([0, 2])
    );
    assert_eq!(auditor.json(4, "ledger compare genuine removed")[0]["error"], "not_verified");
}

/// A sample of what the fuzzer tries.
#[test]
fn edited_records_prove_nothing_false() {
    let original = Original::default();
    assert_eq!(original.forge(&[]), 12);
    let edits = (0..120_u32).map(|seed| Digest::of(&seed.to_le_bytes()));
    assert!(edits.filter(|edit| original.forge(&edit.0[..5]) < 12).count() > 80);
}

#[test]
fn show_follows_a_growing_ledger() {
    let mut recorder = Recorder::default();
    recorder.fill(9);
    let auditor = Auditor::of(&recorder.solo);
    auditor.store("ledger", &recorder.records[..1]);
    let mut command = auditor.command("ledger show ledger --follow -o json");
    let (_show, lines) = Background::with_lines(&mut command);
    let mut entries = lines.map_while(|line| serde_json::from_str::<Value>(&line).ok());
    let mut seen: Vec<Value> = entries.by_ref().take(2).collect();
    auditor.store("ledger", &recorder.records[1..]);
    seen.extend(entries.take(9));

    let numbers: Vec<u64> =
        column(&seen, "/seq").as_array().into_iter().flatten().filter_map(Value::as_u64).collect();
    assert_eq!(numbers, [1, 2, 3, 4, 5, 6, 7, 8, 9]);
    assert!(seen.iter().any(|entry| entry["confirms_batches"] == stretch(1, 8)), "{seen:?}");
}

#[test]
fn snapshot_is_valid_only_as_it_was_written() {
    let mut recorder = Recorder::default();
    recorder.fill(10);
    let auditor = Auditor::of(&recorder.solo);
    let encode_as = |kind, records: &[LedgerRecord]| {
        let header = Header { kind, cluster: auditor.file.id() };
        let mut writer = Writer::new(Vec::new(), header).expect("memory");
        for record in records {
            writer.write(record).expect("memory");
        }
        writer.finish().expect("memory")
    };
    let encode = |records: &[LedgerRecord]| encode_as(LedgerFileKind::Snapshot, records);
    let verify = |code, bytes: &[u8]| {
        fs::write(auditor.directory.path().join("file"), bytes).expect("a writable disk");
        auditor.text(code, "snapshot verify file")
    };
    let restore = |code, options: &str| {
        auditor.text(code, format!("snapshot restore --dir new file {options}").trim_end())
    };
    let records = [&recorder.state(), &recorder.records[9..]].concat();
    let file = encode(&records);
    let report = verify(0, &file);
    for line in ["reaches sequence number: 10\n", "starts from checkpoint: 8\n", "revision: 11\n"] {
        assert!(report.contains(line), "{line}");
    }
    auditor.text(0, "snapshot verify file --require-through 10");
    assert!(auditor.text(4, "snapshot verify file --require-through 11").contains("batch 10"));
    assert!(verify(4, &encode(&[])).contains("is empty"));
    auditor.text(0, "snapshot verify file --allow-empty");
    assert!(restore(4, "").contains("file is empty"));
    verify(4, &encode_as(LedgerFileKind::Disk, &[]));
    assert!(restore(4, "").contains("the history is empty"));
    let inner_gap = [&recorder.records[..3], &records].concat();
    assert!(verify(4, &encode(&inner_gap)).contains("at most one state"));
    assert!(restore(4, "").contains("at most one state"));
    let disk = |numbers: &[u64]| {
        let prepared = numbers.iter().map(|seq| prepared(&recorder, 0, *seq));
        encode_as(LedgerFileKind::Disk, &[recorder.state(), prepared.collect()].concat())
    };
    assert!(verify(0, &disk(&[9, 10])).contains("prepared batches: 2"));
    for numbers in [&[9, 9][..], &[10, 9], &[8]] {
        assert!(verify(4, &disk(numbers)).contains("once and in order"));
        assert!(restore(4, "").contains("once and in order"));
    }
    assert!(verify(4, &file[..file.len() - 40]).contains("cut off"));
    assert!(verify(4, &[&file[..], b"x"].concat()).contains("continues after its end"));
    assert!(verify(4, &encode(&records[..1])).contains("state is missing"));
    assert!(verify(4, b"").contains("not a snapshot"));
    verify(4, &encode(&[]));
    restore(0, "--allow-empty");
}

fn prepared(recorder: &Recorder, view: u64, seq: u64) -> LedgerRecord {
    let batch = recorder.solo.batch(seq);
    LedgerRecord::Prepared(recorder.solo.any_prepared(view, seq, batch.digest()), Some(batch))
}

/// RS-2
#[test]
fn restore_stops_before_a_missing_batch_and_warns() {
    let mut recorder = Recorder::default();
    recorder.fill(4);
    let auditor = Auditor::of(&recorder.solo);
    auditor.store_disk("hole", R0, &[1, 3].map(|seq| prepared(&recorder, 0, seq)));
    let report = auditor.text(0, "snapshot restore --dir short hole");
    assert!(report.contains("up to sequence number 1,"));
    assert!(report.contains("WARNING: no input has batch 2, so batches 3 to 3 are left out"));
    assert!(auditor.text(0, "snapshot verify hole").contains("first missing batch: 2"));
    auditor.store_disk("rest", R2, &[prepared(&recorder, 0, 2), recorder.records[3].clone()]);
    let report = auditor.text(0, "snapshot restore --dir whole hole rest");
    assert!(report.contains("Batches 1 to 4 rest on prepared") && !report.contains("left out"));
}

/// RS-2
#[test]
fn restore_of_disks_without_a_state_needs_a_named_end() {
    let mut recorder = Recorder::default();
    recorder.fill(4);
    let auditor = Auditor::of(&recorder.solo);
    auditor.store_disk("decided", R0, &recorder.records[3..4]);
    auditor.store_disk("prepared", R2, &[prepared(&recorder, 0, 4)]);
    auditor.store_disk("stale", R3, &[prepared(&recorder, 0, 1), prepared(&recorder, 1, 2)]);
    for (inputs, advice) in [
        ("decided", "--until-seq 0 to give up"),
        ("decided --allow-empty", "--until-seq 0 to give up"),
        ("prepared", "the history is empty"),
        // The advice must not lead past a batch that a view change may have replaced.
        ("decided stale", "--until-seq 1 to give up"),
    ] {
        assert!(auditor.text(4, &format!("snapshot restore --dir new {inputs}")).contains(advice));
        assert!(!auditor.directory.path().join("new").exists());
    }
    let report = auditor.text(0, "snapshot restore --dir new decided --until-seq 0");
    assert!(report.contains("batches 4 to 4 are left out"));
}

/// RS-2
#[test]
fn restore_continues_a_possibly_replaced_batch_only_on_request() {
    let recorder = Recorder::default();
    let auditor = Auditor::of(&recorder.solo);
    auditor.store_disk("stale", R0, &[prepared(&recorder, 0, 1), prepared(&recorder, 1, 2)]);
    assert!(auditor.text(4, "snapshot restore --dir no stale").contains("follows batch 1"));
    let warns = |options: &str| {
        auditor.text(0, &format!("snapshot restore stale {options}")).contains("may have replaced")
    };
    assert!(!warns("--dir before --until-seq 1") && warns("--dir beyond --until-seq 2"));
    // Either certificate shows that one view had both batches.
    for (view, seq) in [(1, 1), (0, 2)] {
        auditor.store_disk("other", R2, &[prepared(&recorder, view, seq)]);
        assert!(!warns(&format!("other --dir view-{view}")));
    }
}

#[test]
fn restore_warns_whatever_the_labels_of_disks_claim() {
    let recorder = Recorder::default();
    let auditor = Auditor::of(&recorder.solo);
    auditor.store_disk("disk", R0, &[prepared(&recorder, 0, 1)]);
    auditor.store_disk("copy", R2, &[prepared(&recorder, 0, 1)]);
    auditor.store_disk("empty", R3, &[]);
    let report = auditor.text(0, "snapshot restore --dir new disk copy empty");
    assert!(report.contains("WARNING: acknowledged writes may be missing"));
}

/// RS-2
#[test]
fn restore_names_the_input_that_is_invalid_alone() {
    let mut recorder = Recorder::default();
    recorder.fill(8);
    let auditor = Auditor::of(&recorder.solo);
    auditor.store_disk("partless", R0, &recorder.state()[..1]);
    recorder.fill(17);
    auditor.store_disk("honest", R2, &recorder.state());
    auditor.store("stateless", &recorder.records[18..]);
    for forged in ["partless", "stateless"] {
        for inputs in [format!("honest {forged}"), format!("{forged} honest")] {
            let refusal = auditor.text(4, &format!("snapshot restore --dir new {inputs}"));
            assert!(refusal.contains(forged) && !refusal.contains("honest"));
        }
    }
}

/// Replicas 0 and 1 run twice in the second epoch: once with replica 2, and once with replica 3.
#[test]
fn compare_names_the_replicas_that_forked_the_history() {
    let [(first, ours), (_, theirs)] = [(R3, "ours"), (R2, "theirs")].map(|(isolated, value)| {
        let settings = ReplicaSettings { eager_batches: u64::MAX, ..ReplicaSettings::default() };
        let mut world = World::of(world::Cluster::with_distinct_keys(), settings);
        world.order(1..=10);
        world.lose_disk(R3);
        world.wait("the next epoch", |world| {
            world.epoch.number().0 == 1 && world.ids().all(|id| world.is_voting(id))
        });
        world.order(11..=11);
        let common = world.executed()[0];
        world.isolate(isolated);
        world.submit_to_all(&world.request(1, 1, 0, &[&put("contract", value)]));
        world.deliver_all();
        world.order(12..=24);
        (common, world.ledger(R0))
    });
    let auditor = Auditor::of(&world::Cluster::with_distinct_keys());
    auditor.store("ours", &ours);
    auditor.store("theirs", &theirs);
    // Each is valid by itself.
    assert_eq!(auditor.json(0, "ledger verify theirs")[0]["proven"]["epoch"], 1);
    auditor.text(0, "ledger compare ours ours");
    let changes = auditor.json(0, "ledger show ours --changes");
    assert_eq!(column(&changes, "/configuration/epoch"), json!([1]));
    assert_eq!(column(&changes, "/configuration/members/3/id"), json!([3]));
    let report = &auditor.json(4, "ledger compare ours theirs")[0]["proven"];
    assert_eq!(
        [&report["same_batches_through"], &report["first_differing_batch"]],
        [first, first + 1]
    );
    let faulty = report["signed_both_histories"].as_array().expect("a list");
    assert_eq!(column(faulty, "/replica"), json!([0, 1]));
    auditor.text(4, "ledger compare ours theirs --evidence-dir fork");
    for replica in [0, 1] {
        let proof = auditor.json(0, &format!("evidence verify fork/replica-{replica}.evidence"));
        assert_eq!([&proof[0]["proven"]["replica"], &proof[0]["proven"]["epoch"]], [replica, 1]);
    }
}

/// Commits of different views do not conflict, so only a checkpoint can convict their signers.
#[test]
fn fork_without_conflicting_votes_names_nobody() {
    let [mut ours, mut theirs] = [(); 2].map(|()| Recorder::default());
    let auditor = Auditor::of(&ours.solo);
    ours.fill(8);
    send(&mut theirs, 1, &put("contract", "other"));
    theirs.fill(8);
    for record in &mut theirs.records {
        if let LedgerRecord::Decided(certificate, _) = record {
            *certificate = ours.solo.any_committed(1, certificate.seq().0, certificate.digest());
        }
    }
    auditor.store("ours", &ours.records);
    let compare = |name: &str, records: &[LedgerRecord]| {
        auditor.store(name, records);
        let report = auditor.json(4, &format!("ledger compare ours {name}")).remove(0);
        let faulty = report["proven"]["signed_both_histories"].as_array().expect("a list").len();
        (report["proven"]["first_differing_batch"].as_u64(), faulty)
    };
    assert_eq!(compare("batches", &theirs.records[..8]), (Some(1), 0));
    assert_eq!(compare("checkpoint", &theirs.records), (Some(1), 3));
    assert_eq!(compare("state", &theirs.state()), (None, 3));
    auditor.store("early", &ours.records[..3]);
    assert!(auditor.text(1, "ledger compare early state").contains("cannot be compared"));
}

/// The keeper of a forked ledger appends a state of the other history, which is public.
#[test]
fn matching_state_does_not_vouch_for_the_batches_before_a_gap() {
    let [mut ours, mut theirs] = [(); 2].map(|()| Recorder::default());
    let auditor = Auditor::of(&ours.solo);
    ours.fill(16);
    theirs.fill(3);
    send(&mut theirs, 1, &put("contract", "other"));
    auditor.store("whole", &ours.records);
    auditor.store("late", &ours.state());
    auditor.store("theirs", &[theirs.records, ours.state()].concat());
    let report = &auditor.json(1, "ledger compare late theirs")[0]["proven"];
    assert_eq!(report["second_ledger"]["batches_not_compared"], json!([stretch(1, 4)]));
    assert_eq!([&report["same_batches_through"], &report["last_matching_hash_chain"]], [0, 16]);
    assert!(!auditor.text(1, "ledger compare theirs late").contains("agree"));
    let report = &auditor.json(4, "ledger compare whole theirs")[0]["proven"];
    assert_eq!([&report["same_batches_through"], &report["first_differing_batch"]], [3, 4]);
    auditor.text(0, "ledger compare late whole");
}

#[test]
fn invalid_batch_does_not_shield_its_signers() {
    let mut recorder = Recorder::default();
    recorder.fill(8);
    let cluster = &recorder.solo.cluster;
    let auditor = Auditor::of(&recorder.solo);
    auditor.store("ours", &recorder.records);
    let mut request = cluster.write(0, 4);
    request.body.operations = vec![put("k0", "invented").into()].into();
    let batch = Batch::new(Timestamp(0), vec![BatchItem::Request(request)]);
    let compare = |name: &str, view, rest: &[LedgerRecord]| {
        let certificate = cluster.any_committed(view, 4, batch.digest());
        let forked = [LedgerRecord::Decided(certificate, Some(batch.clone()))];
        auditor.store(name, &[&recorder.records[..3], &forked, rest].concat());
        let report = auditor.json(4, &format!("ledger compare ours {name}")).remove(0);
        assert_eq!(report["proven"]["first_differing_batch"], 4);
        report["proven"]["signed_both_histories"].as_array().expect("a list").len()
    };
    let checkpoint = LedgerRecord::Checkpoint(cluster.any_stable(8, Digest::of(b"other")));
    assert!(compare("commit", 0, &[]) >= 2);
    assert_eq!(compare("other-view", 1, &[]), 0);
    assert!(compare("checkpoint", 1, &[checkpoint]) >= 2);
}

#[test]
fn signed_state_that_breaks_the_service_is_an_error() {
    let mut recorder = Recorder::default();
    recorder.fill(9);
    let auditor = Auditor::of(&recorder.solo);
    // The store's summary says that it has compacted, and the key of its oldest change lacks a
    // revision.
    let data = 0x02;
    let mut tree = recorder.solo.state_at(8).clone();
    let mut summary = tree.get(&[data, 0x00]).expect("a summary").value.whole().to_vec();
    summary[8] = 1;
    tree.put(&[data, 0x00], summary.into(), Seq(8));
    tree.put(&[data, 0x03], "".into(), Seq(8));
    let mut records = vec![LedgerRecord::State(Some(recorder.solo.certified(8, tree.digest())))];
    records.extend(state_records(&tree).chain(recorder.records.last().cloned()));
    auditor.store("ours", &recorder.records);
    auditor.store("theirs", &records);
    for command in ["verify", "show"] {
        assert!(auditor.text(4, &format!("ledger {command} theirs")).contains("service failed"));
    }
    let report = &auditor.json(4, "ledger compare ours theirs")[0]["proven"];
    assert_eq!(report["signed_both_histories"].as_array().expect("a list").len(), 3);
}

#[test]
fn client_filter_shows_what_others_did_to_the_client() {
    let mut recorder = Recorder::default();
    let from =
        recorder.solo.replica().state().client(ClientId(3)).expect("a client").rights.clone();
    let name = "client-3".parse().expect("a name");
    let to = Rights { max_rate: Some(1), ..from.clone() };
    let vote = approved(&recorder, 1, ClientChange::SetRights { name, from: from.clone(), to });
    send(&mut recorder, 0, &vote);
    let dune = AdminRequest::new("dune".parse().expect("a name"), &client_key(98));
    let mut admins = recorder.solo.genesis.admins.clone();
    let vote = approved_by_last(&admins, &recorder, 2, Change::SetAdmin(dune.clone()));
    send(&mut recorder, 0, &vote);
    admins.names.0.push(dune.name.clone());
    admins.keys.0.push(dune.key);
    let request = Box::new(ClientRequest::new(
        "worker".parse().expect("a name"),
        Owner::Party(dune.name.clone()),
        &recorder.solo.genesis.cluster(),
        [&client_key(60), &client_key(61)],
    ));
    let add = Change::Client(ClientChange::Add { request, rights: from });
    for (serial, change) in [(1, add), (2, Change::RemoveAdmin(dune.name))] {
        let vote = approved_by_last(&admins, &recorder, serial, change);
        send(&mut recorder, 0, &vote);
    }
    let auditor = Auditor::of(&recorder.solo);
    auditor.store("ledger", &recorder.records);
    let changes = |name| auditor.json(0, &format!("ledger show ledger --changes --client {name}"));
    assert_eq!(column(&changes("client-3"), "/seq"), json!([1]));
    let revoked = column(&changes("worker"), "/clients_revoked_in_batch");
    assert_eq!(revoked, json!([null, ["worker"]]));
    assert_eq!(column(&changes("client-2"), "/seq"), json!([]));
}

/// In JSON, both the absent value and the one that is not UTF-8 are null.
#[test]
fn binary_value_does_not_look_absent() {
    let mut recorder = Recorder::default();
    for value in [Some(vec![0xff].into()), None] {
        let put = Put { key: "k".into(), value, lease: None, returns_previous: false };
        send(&mut recorder, 1, &KvOperation::Do(Action::Put(put)).to_bytes());
    }
    let auditor = Auditor::of(&recorder.solo);
    auditor.store("ledger", &recorder.records);
    let entries = auditor.json(0, "ledger show ledger");
    assert_eq!(column(&entries, "/operation/keeps_value"), json!([null, true]));
}
