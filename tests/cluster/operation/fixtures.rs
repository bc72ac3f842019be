//! This binary must read the files that a cluster of each protocol version has written. They are in
//! `tests/fixtures`. A version that keeps the formats of files has only those that show its own rules.

mod create;
mod programs;
mod refused;

use crate::support::{ReplicaProcesses, copy_directory, run_in, until_found};
use quorate_config::{ClusterFile, base_file, ports};
use quorate_core::format;
use quorate_core::types::Digest;
use quorate_kv::KeyValue;
use quorate_ledger::{LedgerAudit, ReplayEvent};
use quorate_message::version;
use quorate_node::internal::ReplicaConfig;
use quorate_state::StepCause;
use quorate_state::versions::KEY_HISTORY;
use quorate_testkit::internal::existing_layout;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

/// The configuration, keys and data directories of all replicas.
const ARCHIVE: &str = "replicas-with-public-test-keys.tar.gz";

const RESTORE: &str = "snapshot restore --dir new snapshot --cluster cluster.toml --clients 2";

const PARTIES: [&str; 4] = ["acme", "bolt", "cora", "dune"];

/// Signatures and digests cover its operation by a hash (ID-8).
fn large_value() -> String {
    "large".repeat(1_000)
}

fn directory(version: u16) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/fixtures/v{version}/cluster"))
}

/// Runs a check on a copy of the fixtures of a version, with the content of `expected.json`.
fn with_fixtures(version: u16, check: impl Fn(&Path, &Value)) {
    let copy = tempfile::tempdir().expect("a directory");
    let passed = catch_unwind(AssertUnwindSafe(|| {
        copy_directory(&directory(version), copy.path());
        let expected = fs::read(copy.path().join("expected.json")).expect("a fixture");
        check(copy.path(), &serde_json::from_slice(&expected).expect("JSON"));
    }));
    assert!(
        passed.is_ok(),
        "A format or a rule of execution of protocol version {version} has changed, which breaks existing \
         clusters. See tests/fixtures/README.md for what to do."
    );
}

/// Runs a command that must succeed, and returns its output.
fn run(directory: &Path, line: &str) -> String {
    let output = run_in(directory, line);
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn tar(directory: &Path, arguments: &[&str]) {
    let status = Command::new("tar").current_dir(directory).args(arguments).status();
    assert!(status.expect("tar is installed").success());
}

/// Executes a snapshot or ledger. The state at its end, and each result on the way, determine the
/// value.
fn replay(directory: &Path, name: &str) -> Value {
    let file = ClusterFile::load(&directory.join("cluster.toml")).expect("a valid cluster file");
    let genesis = file.genesis().checked().expect("a genesis");
    let path = directory.join(name);
    let open = if path.is_dir() { LedgerAudit::ledger } else { LedgerAudit::snapshot };
    let mut audit = open(&path, genesis, Arc::new(KeyValue)).expect("a header");
    let mut results = Digest([0; 32]);
    let mut operations = 0;
    let mut expiries = 0;
    while let Some(event) = audit.next_event().expect("a valid record") {
        let ReplayEvent::Batch(batch) = event else { continue };
        for operation in batch.executed.operations {
            match operation.cause {
                StepCause::Request { result, .. } => {
                    results = Digest::of_parts(&[&results.0, &result]);
                    operations += 1;
                }
                StepCause::Expiry { .. } => expiries += 1,
            }
        }
    }
    let executor = audit.executor().expect("a complete state");
    json!({
        "cluster": file.id().0.to_string(),
        "epoch": executor.configuration().epoch.0,
        "seq": executor.executed().0,
        "certified": audit.replay().certified().0,
        "state": executor.state().tree().digest().to_string(),
        "chain": executor.agreed().chain.to_string(),
        "operations": operations,
        "results": results.to_string(),
        "expiries": expiries,
    })
}

/// The digests of the states in the data directory of each replica, by sequence number.
fn stored_states(directory: &Path) -> Value {
    let states = |id| {
        let states = quorate_storage::inspect(&directory.join(format!("data/replica-{id}")))
            .expect("readable")
            .expect("a data directory")
            .states;
        states.iter().map(|(seq, tree)| (seq.to_string(), tree.digest().to_string())).collect()
    };
    (0..4).map::<Value, _>(states).collect()
}

/// The id of the cluster if its file lists no parameters but its version. So their defaults are
/// part of the format.
fn id_with_default_parameters(directory: &Path) -> Value {
    let path = directory.join("cluster.toml");
    let mut table: toml::Table = fs::read_to_string(&path).expect("text").parse().expect("TOML");
    let parameters = table["parameters"].as_table_mut().expect("a table");
    parameters.retain(|name, _| name == "protocol_version");
    ClusterFile::parse(&path, &table.to_string()).expect("a valid file").id().0.to_string().into()
}

/// Replaces the ports of the day on which the fixtures were created.
fn use_free_ports(directory: &Path) {
    let config = directory.join("config");
    let mut new = BTreeMap::new();
    let file = ClusterFile::load(&config.join("cluster.toml")).expect("a valid cluster file");
    for (id, (port, admin_port)) in ports::free(4).into_iter().enumerate() {
        let admin = ReplicaConfig::load(&config.join(format!("replica-{id}.toml")))
            .expect("a valid configuration")
            .admin;
        new.insert(file.replicas[id].address.clone(), format!("127.0.0.1:{port}"));
        new.insert(admin.to_string(), format!("127.0.0.1:{admin_port}"));
    }
    for entry in fs::read_dir(config).expect("a directory") {
        let path = entry.expect("a name").path();
        let Ok(text) = fs::read_to_string(&path) else { continue };
        let parts = text.split('"').map(|part| new.get(part).map_or(part, String::as_str));
        fs::write(path, parts.collect::<Vec<_>>().join("\"")).expect("a writable disk");
    }
}

/// This pins the semantics of the store and of governance, and the prices of work.
#[test]
fn ledger_and_snapshots_execute_to_the_same_state() {
    for version in version::SUPPORTED {
        with_fixtures(version, |directory, expected| {
            for name in ["ledger", "snapshot"] {
                assert_eq!(replay(directory, name), expected[name], "{name}");
            }
        });
    }
    with_fixtures(format::VERSION, |directory, expected| {
        assert_eq!(replay(directory, "disk-snapshot"), expected["disk-snapshot"]);
        assert_eq!(id_with_default_parameters(directory), expected["id-with-default-parameters"]);
    });
}

/// Parties that restore with different releases must arrive at the same cluster.
#[test]
fn snapshot_restores_to_the_same_base_and_version() {
    for version in version::SUPPORTED {
        with_fixtures(version, |directory, _| {
            run(directory, RESTORE);
            let path = directory.join("restored/cluster.toml");
            let old = ClusterFile::load(&path).expect("a valid cluster file");
            let new = ClusterFile::load(&directory.join("new/config/cluster.toml"));
            let new = new.expect("a valid cluster file");
            assert_eq!(new.origin, old.origin);
            assert_eq!(new.parameters.protocol_version, version);

            let base = base_file::load(&path, &old.origin.expect("it was restored"), |_, _| ());
            assert!(base.expect("the state that the cluster file names").is_some());
        });
    }
}

#[test]
fn restore_cannot_lower_the_version() {
    with_fixtures(KEY_HISTORY, |directory, _| {
        let output = run_in(directory, &format!("{RESTORE} --set=protocol_version=3"));
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("cannot lower"), "{output:?}");
    });
}

#[test]
fn receipt_of_a_history_still_verifies() {
    with_fixtures(KEY_HISTORY, |directory, expected| {
        let id = expected["ledger"]["cluster"].as_str().expect("text");
        let cluster = format!("--cluster cluster.toml --cluster-id {id}");
        let claim =
            "--question state --key deal/fee --value 100 --consent-of admin-0 --max-age 36500d";
        run(directory, &format!("receipt verify receipt-of-history {cluster} {claim}"));
    });
}

#[test]
fn signed_files_still_verify() {
    with_fixtures(format::VERSION, |directory, _| {
        let file =
            ClusterFile::load(&directory.join("cluster.toml")).expect("a valid cluster file");
        let id = file.id().0;
        for (line, content) in [
            ("receipt verify receipt --question change --key invoice --value paid", "paid"),
            ("receipt verify receipt-of-consent --question operation", "status: executed"),
            ("receipt verify receipt-of-refusal --question refusal", "refused"),
            (
                "receipt verify receipt-of-read --question state --key invoice --max-age 36500d",
                "paid",
            ),
            ("evidence verify evidence", "replica-3"),
        ] {
            let output =
                run(directory, &format!("{line} --cluster cluster.toml --cluster-id {id}"));
            assert!(output.contains(content), "{line}: {output}");
        }
        for (line, content) in [
            ("proposal show proposal", "approved by admin-0: 1 of 1"),
            ("snapshot restore --dir new snapshot ledger", "new/config"),
        ] {
            let output = run(directory, &format!("{line} --cluster cluster.toml"));
            assert!(output.contains(content), "{line}: {output}");
        }
        let parties = PARTIES.map(|name| format!("{name}.party")).join(" ");
        run(directory, &format!("party assemble --dir founded --name trade {parties}"));
    });
}

#[test]
fn replicas_start_from_their_data_directories() {
    with_fixtures(format::VERSION, |directory, expected| {
        tar(directory, &["--no-same-owner", "-xzf", ARCHIVE]);
        assert_eq!(stored_states(directory), expected["stored-states"]);
        use_free_ports(directory);
        let layout = existing_layout(directory).expect("valid files").expect("a cluster");
        let mut processes = ReplicaProcesses::new(env!("CARGO_BIN_EXE_quorate"), layout);
        processes.start_all();
        until_found("all replicas vote", || {
            processes.require_all_alive();
            let status = |id| quorate_testkit::internal::admin::status(processes.admin(id));
            (0..4).all(|id| status(id).is_ok_and(|status| status.is_voting())).then_some(())
        });

        assert_eq!(processes.expect(0, "get large"), large_value());
        assert_eq!(processes.expect(0, "get only-in-the-log"), large_value());
        let fingerprint = expected["request-fingerprint"].as_str().expect("text");
        let add = "client add billing billing.request --allow r: --admin-key keys/admin-0.key";
        processes.expect(0, &format!("{add} --fingerprint {fingerprint}"));

        // The archives still have the first batch, and the old ledger can be continued.
        for ledger in ["new-ledger", "ledger"] {
            let followed = processes.json(&format!("ledger follow {ledger} --once"));
            assert_eq!(followed["gaps"], json!([]));
            assert!(followed["seq"].as_u64() > expected["ledger"]["seq"].as_u64());
        }
    });
}
