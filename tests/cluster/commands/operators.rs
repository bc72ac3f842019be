//! Commands for operators: status, evidence and receipts, also with `-o json`.

use crate::support::{ReplicaProcesses, TEST_TIMEOUT, frequent_checkpoints, until_found};
use quorate_config as config;
use quorate_config::ports;
use quorate_config::{InitOptions, Ports};
use quorate_testkit::Cluster;
use serde_json::Value;
#[cfg(target_os = "linux")]
use std::fs::File;
use std::io::PipeWriter;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use tempfile::TempDir;

/// Characters that JSON need not escape, and that a terminal acts on.
const HOSTILE: &str = "\u{9b}2J\u{202e}\u{1f512}";

const PROGRAM: &str = env!("CARGO_BIN_EXE_quorate");

/// One replica signs two votes. With it, and another one that is killed, no quorum is left.
#[test]
#[ignore = "slow: CI runs it in a release build"]
fn status_and_evidence_name_faulty_and_missing_replicas() {
    let directory = directory();
    let mut processes = processes(&directory, &[(1, "double-voter")]);
    for number in 0..10 {
        let key = format!("key {number}");
        assert_eq!(run_client(&directory, &["put", &key, "value"]).status.code(), Some(0));
    }
    let listed = until_found("evidence is listed", || {
        let listed = run_client(&directory, &["evidence", "list", "-o", "json"]);
        (listed.status.code() == Some(4)).then_some(listed)
    });
    let listed: Value = serde_json::from_str(&text(&listed)).expect("one object");
    assert_eq!(listed["records"][0]["replica"], 1);
    let id = listed["records"][0]["id"].as_str().expect("an id");
    let shown = run_client(&directory, &["evidence", "show", id, "--save", "lie"]);
    assert_eq!(shown.status.code(), Some(0));
    assert_eq!(text(&shown).matches("signature: ").count(), 2);
    assert_eq!(run_client(&directory, &["evidence", "verify", "lie"]).status.code(), Some(0));

    let status = || {
        let output = run_client(&directory, &["status", "-o", "json"]);
        let status = serde_json::from_str::<Value>(&text(&output)).expect("one object");
        (output.status.code(), status)
    };
    // On a busy machine, it may take a while until all correct replicas answer in time.
    until_found("a proved checkpoint, and only the faulty replica missing", || {
        let (code, before) = status();
        let proved = before["members"][0]["verified_checkpoint"].as_u64();
        let is_expected = proved >= Some(8)
            && (&before["health"], &before["failures_tolerated"])
                == (&"degraded".into(), &0.into())
            && before["members"][1]["problem"] == "proven faulty";
        (is_expected && code == Some(0)).then_some(())
    });
    processes.kill(3);
    let missing = "2 of 4 replicas participating, 3 required; \
                   missing: replica 1 (proven faulty), replica 3 (unreachable)";
    let after = until_found("only the faulty and the killed replica missing", || {
        let (_, after) = status();
        (after["diagnosis"][0] == missing).then_some(after)
    });
    // Whether requests are still executed is up to the faulty replica.
    assert!(after["health"] == "degraded" || after["health"] == "no_quorum", "{after}");
    assert_eq!(after["members"][3]["reachable"], false);
    assert!(after["members"][0]["status"]["age_ms"].is_u64(), "{after}");
    assert!(after["advice"].as_array().is_some_and(|advice| advice.len() == 2), "{after}");
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn receipts_are_verified_without_running_cluster() {
    let directory = directory();
    let processes = processes(&directory, &[]);
    let code = |arguments: &[&str]| run_client(&directory, arguments).status.code();
    assert_eq!(code(&["put", "invoice", "paid", "--receipt", "put"]), Some(0));
    assert_eq!(code(&["put", "hostile", HOSTILE, "--receipt", "hostile"]), Some(0));
    assert_eq!(code(&["put", "invoice", "paid", "--receipt", "put"]), Some(7));
    let unsaved = run_client(&directory, &["put", "invoice", "late", "--receipt", "nowhere/put"]);
    let stderr = String::from_utf8_lossy(&unsaved.stderr);
    assert_eq!(unsaved.status.code(), Some(7), "{stderr}");
    assert!(stderr.contains("the request was not sent"), "{stderr}");
    assert_eq!(code(&["get", "invoice", "--receipt", "get"]), Some(0));
    assert_eq!(code(&["get", "invoice", "--read", "quorum", "--receipt", "none"]), Some(2));
    assert_eq!(code(&["txn", "if absent invoice", "put invoice x", "--receipt", "txn"]), Some(1));
    drop(processes);
    let verify = |file: &str| {
        run_client(&directory, &["receipt", "verify", file, "--question=operation", "-o", "json"])
    };
    let facts = [
        ("put", "/client_name", "client-0"),
        ("put", "/result/type", "written"),
        ("hostile", "/operation/value", HOSTILE),
        ("get", "/result/items/0/value", "paid"),
    ];
    for (file, path, expected) in facts {
        let (verdict, code) = object(&verify(file));
        assert_eq!(code, Some(0), "{file}");
        assert_eq!(verdict["proven"].pointer(path), Some(&expected.into()), "{verdict}");
    }
    assert!(verify("hostile").stdout.is_ascii());
    for file in ["put", "get"] {
        let path = directory.path().join(file);
        let mut bytes = std::fs::read(&path).expect("the file exists");
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        std::fs::write(&path, bytes).expect("a writable disk");
        assert_eq!(verify(file).status.code(), Some(4), "{file}");
    }
    assert_eq!(verify("cluster/config/client-0.toml").status.code(), Some(4));
    assert_eq!(verify("nothing").status.code(), Some(7));
}

/// The data directory holds the whole state.
#[test]
fn files_of_node_are_private_to_its_user() {
    use std::os::unix::fs::PermissionsExt;
    let directory = directory();
    let processes = processes(&directory, &[]);
    assert_eq!(run_client(&directory, &["put", "key", "value"]).status.code(), Some(0));
    let mut paths = vec![directory.path().join("cluster/data/replica-0")];
    let mut files = 0;
    while let Some(path) = paths.pop() {
        // The node may delete files meanwhile.
        let Ok(metadata) = path.metadata() else { continue };
        let expected = if metadata.is_dir() { 0o700 } else { 0o600 };
        assert_eq!(metadata.permissions().mode() & 0o777, expected, "{}", path.display());
        match path.read_dir() {
            Ok(entries) => paths.extend(entries.flatten().map(|entry| entry.path())),
            Err(_) => files += 1,
        }
    }
    assert!(files >= 3, "a lock, a log and states");
    drop(processes);
}

/// With this option, a node ends with its parent process.
#[test]
fn node_ends_when_standard_input_closes_if_configured() {
    assert_eq!(node_until_stdin_closes(Stdio::null()), Some(0));
}

/// The reader of the log has ended, or the disk for the log is full.
#[test]
fn node_continues_if_its_log_cannot_be_written() {
    assert_eq!(node_until_stdin_closes(closed_pipe().into()), Some(0));
}

#[test]
fn command_keeps_exit_code_if_error_cannot_be_written() {
    let directory = directory();
    let mut command = Command::new(PROGRAM);
    command
        .current_dir(directory.path())
        .args(["get", "key", "--config", "nothing"])
        .stderr(closed_pipe());
    assert_eq!(command.status().expect("the binary starts").code(), Some(7));
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn commands_end_without_error_if_output_is_closed() {
    let directory = directory();
    let _processes = processes(&directory, &[]);
    assert_eq!(run_client(&directory, &["put", "key", "value"]).status.code(), Some(0));
    let commands = [
        &["get", "key"][..],
        &["get", "--prefix", "-o", "json"],
        &["put", "key", "other"],
        &["status", "--watch"],
        &["status", "--watch", "-o", "json"],
    ];
    let commands = commands.into_iter().map(|command| [command, &CLIENT].concat());
    for command in commands.chain([vec!["completions", "bash"]]) {
        let mut program = Command::new(PROGRAM);
        program.current_dir(directory.path()).args(&command).stdout(closed_pipe());
        let output = program.stderr(Stdio::piped()).output().expect("the binary starts");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!((output.status.code(), &*stderr), (Some(0), ""), "{command:?}");
    }
}

/// Otherwise, the user might take the write for failed, and repeat it.
#[cfg(target_os = "linux")]
#[test]
fn write_is_reported_as_done_if_its_result_cannot_be_written() {
    let directory = directory();
    let _processes = processes(&directory, &[]);
    for command in
        [&["put", "key", "1"][..], &["txn", "if value key = 1", "put key 2"], &["del", "key"]]
    {
        let full = File::options().write(true).open("/dev/full").expect("the file exists");
        let mut program = Command::new(PROGRAM);
        program.current_dir(directory.path()).args(command);
        program.args(CLIENT).stdout(full);
        let output = program.stderr(Stdio::piped()).output().expect("the binary starts");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(7), "{command:?}: {stderr}");
        assert!(
            stderr.contains("the operation succeeded, but cannot write to standard output"),
            "{command:?}: {stderr}"
        );
    }
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn json_output_is_one_object_for_each_outcome() {
    let directory = directory();
    let mut processes = processes(&directory, &[]);
    let json_within = |timeout: &str, arguments: &[&str]| {
        let client = [&CLIENT[..2], &["--timeout", timeout, "-o", "json"]].concat();
        let output = quorate(&directory, &[arguments, &client].concat());
        let (object, code) = object(&output);
        let error = object["error"].as_str().map(str::to_owned);
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        let message = object["message"].as_str().unwrap_or_default();
        assert!(stderr.contains(message), "{object} {stderr}");
        (error, code)
    };
    let json = |arguments: &[&str]| json_within("300s", arguments);
    let named = |name: &str, code| (Some(name.to_owned()), Some(code));
    assert_eq!(json(&["put", "key", "1"]), (None, Some(0)));
    let negative_answers = [&["get", "nothing"][..], &["txn", "if absent key", "put key 1"]];
    for answer in negative_answers {
        assert_eq!(json(answer), (None, Some(1)), "{answer:?}");
    }
    assert_eq!(json(&["put", "", "1"]), named("refused", 1));
    assert_eq!(json(&["get", "key", "--read", "quorum", "--receipt", "r"]), named("usage", 2));
    processes.kill(2);
    processes.kill(3);
    // No quorum is left, so each command waits until its timeout.
    let json_without_quorum = |arguments: &[&str]| json_within("2s", arguments);
    let unsent = json_without_quorum(&["put", "key", "2"]);
    assert_eq!(unsent, named("not_sent", 3), "a session needs a quorum to begin");
    assert_eq!(json_without_quorum(&["get", "key"]), named("no_quorum", 3));
    assert_eq!(json_without_quorum(&["status"]), (None, Some(3)));
    processes.kill(0);
    processes.kill(1);
    assert_eq!(json_without_quorum(&["put", "key", "3"]), named("not_sent", 3));
    assert_eq!(json_without_quorum(&["evidence", "list"]), named("no_quorum", 3));
}

#[test]
fn json_output_is_one_object_for_file_errors() {
    let directory = directory();
    let json = |arguments: &[&str]| {
        let (object, code) = object(&quorate(&directory, &[arguments, &["-o", "json"]].concat()));
        (object["error"].as_str().map(str::to_owned), code)
    };
    let local = (Some("local".to_owned()), Some(7));
    assert_eq!(json(&["get", "key", "--config", "nothing"]), local);
    assert_eq!(
        json(&["receipt", "verify", "nothing", "--question=operation", "--config", "nothing"]),
        local
    );
    assert_eq!(json(&["evidence", "verify", "nothing", "--config", "nothing"]), local);
    assert_eq!(json(&["bench", "--dir", "nothing"]), local);
    assert_eq!(json(&["config", "check", "nothing"]), (None, Some(7)));
    let usage = (Some("usage".to_owned()), Some(2));
    assert_eq!(json(&["get", "key"]), usage);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn in_process_cluster_tolerates_stopped_and_byzantine_replica() {
    let builder =
        Cluster::builder().replicas(7).byzantine(5, "two-faced").parameters(frequent_checkpoints());
    let mut cluster = builder.start().await.expect("the cluster starts");
    let client = cluster.key_value().await.expect("valid files");
    client.put(b"greeting", b"hello").await.expect("written");
    cluster.stop(0).await.expect("the replica stops");
    client.put(b"greeting", b"goodbye").await.expect("written without the primary");
    cluster.start(0).await.expect("the replica starts");
    cluster.wait_ready(0).await.expect("the replica catches up");
    let directory = cluster.layout().directory.clone();
    cluster.shutdown().await.expect("all replicas stop");
    assert!(!Path::new(&directory).exists(), "its files are deleted");
}

/// The user has the configuration of another cluster, but with the addresses of this one.
#[test]
fn client_of_other_cluster_is_refused_with_exit_code() {
    let directory = directory();
    let mut processes = processes(&directory, &[]);
    let ports = ports::free(4);
    let options = InitOptions {
        directory: directory.path().join("other"),
        ports: Ports::Given(ports),
        ..InitOptions::default()
    };
    let other = config::init(&options).expect("a new directory");
    let text = std::fs::read_to_string(&other.cluster).expect("the file exists");
    let own = directory.path().join("cluster/config/cluster.toml");
    let own = std::fs::read_to_string(own).expect("the file exists");
    let addresses = |text: &str| -> Vec<String> {
        text.lines().filter(|line| line.starts_with("address")).map(str::to_owned).collect()
    };
    let moved = addresses(&text).into_iter().zip(addresses(&own));
    let text = moved.fold(text, |text, (from, to)| text.replace(&from, &to));
    std::fs::write(&other.cluster, text).expect("a writable disk");
    let client = ["--config", "other/config/client-0.toml", "--timeout", "300s"];
    let commands = [&["status"][..], &["evidence", "list"], &["get", "key"], &["put", "key", "1"]];
    let assert_all_refused = || {
        for command in commands {
            let output = quorate(&directory, &[command, &client].concat());
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.code(), Some(6), "{command:?}: {stderr}");
        }
    };
    assert_all_refused();
    // The exit code is the same if a replica is down.
    processes.kill(3);
    assert_all_refused();
    let replica = ["get", "key", "--config", "other/config/replica-0.toml"];
    let output = quorate(&directory, &replica);
    assert_eq!(output.status.code(), Some(7));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains("is the file of a replica"), "{stderr}");
}

/// Runs `quorate` in this directory until it ends.
fn quorate(directory: &TempDir, arguments: &[&str]) -> Output {
    let mut command = Command::new(PROGRAM);
    command.current_dir(directory.path()).env_remove("QUORATE_CONFIG").args(arguments);
    command.stdin(Stdio::null()).output().expect("the binary starts")
}

/// The standard output.
fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn directory() -> TempDir {
    tempfile::tempdir().expect("a directory")
}

/// Starts four replicas, of which some have a byzantine behaviour, and waits until they serve.
fn processes(directory: &TempDir, byzantine: &[(u16, &str)]) -> ReplicaProcesses {
    let options = InitOptions {
        directory: directory.path().join("cluster"),
        ports: Ports::Given(ports::free(4)),
        parameters: frequent_checkpoints(),
        ..InitOptions::default()
    };
    let layout = config::init(&options).expect("an empty directory");
    let mut processes = ReplicaProcesses::new(PROGRAM, layout);
    for (id, behaviour) in byzantine {
        processes.make_byzantine(*id, behaviour);
    }
    processes.start_all();
    for id in processes.ids() {
        processes.wait_ready(id, TEST_TIMEOUT).expect("the replica serves");
    }
    processes
}

/// Client options with a timeout that suits slow machines.
const CLIENT: [&str; 4] = ["--config", "cluster/config/client-0.toml", "--timeout", "300s"];

/// Runs a client command.
fn run_client(directory: &TempDir, arguments: &[&str]) -> Output {
    quorate(directory, &[arguments, &CLIENT].concat())
}

/// Closes the standard input of a node at once, and returns its exit code.
fn node_until_stdin_closes(log: Stdio) -> Option<i32> {
    let directory = directory();
    let options = InitOptions {
        directory: directory.path().join("cluster"),
        ports: Ports::Given(ports::free(4)),
        ..InitOptions::default()
    };
    let layout = config::init(&options).expect("a new directory");
    let mut command = Command::new(PROGRAM);
    command.args(["node", "--until-stdin-closes", "--config"]).arg(&layout.replicas[0]);
    command.stdin(Stdio::piped()).stderr(log);
    let mut child = command.spawn().expect("the binary starts");
    drop(child.stdin.take());
    child.wait().expect("the process ends").code()
}

/// A pipe without a reader: writing to it fails.
fn closed_pipe() -> PipeWriter {
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    writer
}

/// The JSON object on standard output, and the exit code.
fn object(output: &Output) -> (Value, Option<i32>) {
    let stdout = text(output);
    let object = serde_json::from_str(&stdout);
    (object.unwrap_or_else(|error| panic!("{error}: {stdout}")), output.status.code())
}
