//! The binary: its client commands, its exit codes, and nodes as processes.

use crate::support::{
    Background, Cluster, cluster_of_processes, connect, expect_exit, frequent_checkpoints, quorate,
    start_processes, until_found,
};
use quorate_client::ClientBuilder;
use quorate_message::Parameters;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

/// The exit code and the standard output.
fn code_and_text(output: Output) -> (Option<i32>, String) {
    (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn client_commands_return_results_and_exit_codes() {
    let (_cluster, mut processes) = cluster_of_processes(Parameters::recommended());
    let run = |arguments: &[&str]| code_and_text(processes.run(arguments));
    assert_eq!(run(&["put", "greeting", "hello"]), (Some(0), "written at revision 2\n".to_owned()));
    assert_eq!(run(&["get", "greeting"]), (Some(0), "hello".to_owned()));
    assert_eq!(run(&["get", "nothing"]).0, Some(1));
    assert_eq!(run(&["txn", "if absent greeting", "put greeting x"]).0, Some(1));
    assert_eq!(run(&["txn", "if value greeting = hello", "put greeting bye"]).0, Some(0));
    let (code, json) = run(&["get", "greeting", "--read", "ordered", "-o", "json"]);
    let json: serde_json::Value = serde_json::from_str(&json).expect("one object");
    assert_eq!((code, &json["value"]), (Some(0), &"bye".into()));
    assert_eq!(json["how"]["read"], "ordered");
    let (code, json) = run(&["get", "--prefix", "gree", "-o", "json"]);
    let json: serde_json::Value = serde_json::from_str(&json).expect("one object");
    assert_eq!((code, &json["items"][0]["key"]), (Some(0), &"greeting".into()));
    assert_eq!(json["next_hex"], serde_json::Value::Null);
    assert_eq!(run(&["put", "grey", "sky"]).0, Some(0));
    let (_, json) = run(&["get", "--prefix", "gre", "--limit", "1", "-o", "json"]);
    let json: serde_json::Value = serde_json::from_str(&json).expect("one object");
    let next = json["next_hex"].as_str().expect("the list continues");
    let (code, json) = run(&["get", "--prefix", "gre", "--from-hex", next, "-o", "json"]);
    let json: serde_json::Value = serde_json::from_str(&json).expect("one object");
    assert_eq!((code, json["items"].as_array().map(Vec::len)), (Some(0), Some(1)));
    assert_eq!(json["items"][0]["key"], "grey");
    let (_, status) = run(&["status"]);
    let header = status.lines().find(|line| line.contains("REPLICA")).expect("a table");
    assert!(header.len() <= 100, "{status}");
    assert_eq!(run(&["del", "greeting"]).0, Some(0));
    assert_eq!(run(&["put", "", "value"]).0, Some(1));
    assert_eq!(processes.terminate(2).and_then(|status| status.code()), Some(0));
}

#[test]
fn commands_accept_keys_and_values_of_any_bytes() {
    let (_cluster, processes) = cluster_of_processes(Parameters::recommended());
    let directory = tempfile::tempdir().expect("a directory");
    let value = directory.path().join("value");
    std::fs::write(&value, b"\0value\xff").expect("a writable disk");
    let run = |arguments: &[&str]| {
        let mut command = processes.command(arguments);
        let input = std::fs::File::open(&value).expect("the file exists");
        let output = command.stdin(input).output().expect("the binary starts");
        (output.status.code(), output.stdout)
    };
    assert_eq!(run(&["put", "--key-hex", "00fe", "-"]).0, Some(0));
    assert_eq!(run(&["get", "--key-hex", "00FE"]), (Some(0), b"\0value\xff".to_vec()));
    let (code, json) = run(&["get", "--prefix", "--key-hex", "00", "-o", "json"]);
    let json: serde_json::Value = serde_json::from_slice(&json).expect("one object");
    assert_eq!((code, &json["items"][0]["key_hex"]), (Some(0), &"00fe".into()));
    assert_eq!(run(&["del", "--key-hex", "00fe"]).0, Some(0));
    assert_eq!(run(&["get", "--key-hex", "00fe"]).0, Some(1));
}

#[test]
fn rejects_missing_or_ambiguous_keys_and_values() {
    let refused = [
        &["put", "--key-hex", "00"][..],
        &["put", "key", "value", "--key-hex", "00"],
        &["put", "key"],
        &["put", "--key-hex", "0", "value"],
        &["get"],
        &["get", "key", "--key-hex", "00"],
        &["del", "--key-hex", "no"],
        &["get", "key", "--limit", "1"],
        &["get", "--prefix", "--from", "key", "--from-hex", "00"],
    ];
    for arguments in &refused {
        assert_usage(arguments);
    }
}

#[test]
fn transaction_changes_several_keys_and_history_can_be_read_until_it_is_deleted() {
    let (_cluster, processes) = cluster_of_processes(Parameters::recommended());
    let run = |arguments: &[&str]| code_and_text(processes.run(arguments));
    let take =
        ["txn", "if absent leader", "put leader host-1", "put epoch 7", "else", "get leader"];
    assert_eq!(run(&take), (Some(0), "revision 2\nwritten\nwritten\n".to_owned()));
    assert_eq!(run(&take), (Some(1), "revision 2\n\"leader\" \"host-1\"\n".to_owned()));
    assert_eq!(run(&["txn", "take leader"]).0, Some(2));
    assert_eq!(run(&["put", "leader", "host-2"]).0, Some(0));
    assert_eq!(run(&["get", "leader"]), (Some(0), "host-2".to_owned()));
    assert_eq!(run(&["get", "leader", "--revision", "2"]), (Some(0), "host-1".to_owned()));
    let (_, listed) = run(&["get", "--prefix", "--revision", "2", "-o", "json"]);
    let listed: serde_json::Value = serde_json::from_str(&listed).expect("one object");
    assert_eq!(listed["items"].as_array().map(Vec::len), Some(2));
    let (_, got) = run(&["get", "lead", "--prefix", "--revision", "2", "-o", "json"]);
    let got: serde_json::Value = serde_json::from_str(&got).expect("one object");
    assert_eq!(got["items"], serde_json::json!([listed["items"][1]]));
    assert!(run(&["get", "lead", "--prefix"]).1.contains("host-2"));
    assert_eq!(run(&["compact", "3"]), (Some(0), "compacted revision 3\n".to_owned()));
    assert_eq!(run(&["get", "leader", "--revision", "2"]).0, Some(1));
    assert_eq!(run(&["compact", "9"]).0, Some(1), "it does not exist yet");
}

/// An event leaves out the previous value if both values are large.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_prints_large_previous_value_or_says_that_it_is_lost() {
    let cluster = Cluster::create_files_for_clients(2);
    let _processes = start_processes(&cluster, &[0, 1, 2, 3]);
    let client = cluster.client(0).await;
    for byte in [0xaa, 0xbb, 0xcc] {
        client.put(b"big", &vec![byte; 600_000]).await.expect("written");
    }
    client.compact(3).await.expect("compacted");
    let mut watch = quorate();
    watch
        .args(["watch", "--from-revision", "3", "-o", "json", "--config"])
        .arg(&cluster.layout.clients[1]);
    let (_watch, lines) = Background::with_lines(&mut watch);
    let parse = |line: String| serde_json::from_str(&line).expect("an object");
    let changes: Vec<serde_json::Value> = lines.take(2).map(parse).collect();
    assert!(changes[0]["previous_hex"].is_null() && changes[0]["is_previous_lost"] == true);
    assert!(changes[1]["previous_hex"] == "bb".repeat(600_000));
}

#[test]
fn get_list_and_watch_name_the_writer() {
    let cluster = Cluster::create_files_for_clients(2);
    let _processes = start_processes(&cluster, &[0, 1, 2, 3]);
    let command = |client: usize, words: &str| {
        let mut command = quorate();
        command.args(words.split(' ')).arg("--config").arg(&cluster.layout.clients[client]);
        command
    };
    let run = |client, words: &str| {
        let output = command(client, words).output().expect("the binary starts");
        assert!(output.status.success(), "{words}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    run(1, "put a x");
    assert_eq!(run(0, "get a --writer"), "written by client-1 at revision 2\nx");
    assert!(run(0, "get a --writer -o json").contains(r#""writer":"client-1""#));
    assert!(run(0, "get a --prefix --writer").contains("client-1"));
    run(0, "del a");
    let lease = run(1, "lease grant 1h");
    run(1, &format!("put b y --lease {}", lease.trim()));
    run(0, &format!("lease revoke {}", lease.trim()));
    let (_watch, lines) =
        Background::with_lines(&mut command(0, "watch --from-revision 2 --writer"));
    assert_eq!(
        Vec::from_iter(lines.take(4)),
        ["2 client-1 put a x", "3 client-0 del a", "4 client-1 put b y", "5 client-0 del b"]
    );
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn changes_are_watched_and_locks_and_leases_end() {
    let cluster = Cluster::create_files_for_clients(3);
    let processes = start_processes(&cluster, &[0, 1, 2, 3]);
    let run = |arguments: &[&str]| code_and_text(processes.run(arguments));
    assert_eq!(run(&["put", "a/1", "x"]).0, Some(0));
    assert_eq!(run(&["del", "a/1"]).0, Some(0));
    let config = cluster.layout.clients[1].display().to_string();
    let watch = ["watch", "a/", "--from-revision", "2", "--config", &config];
    let (watch, mut lines) = Background::with_lines(quorate().args(watch));
    let mut line = || lines.next().expect("a change");
    assert_eq!((line(), line()), ("2 put a/1 x".to_owned(), "3 del a/1".to_owned()));
    until_found("the status counts the watch", || {
        let status: serde_json::Value =
            serde_json::from_str(&run(&["status", "-o", "json"]).1).ok()?;
        status["service"]["watches"].as_u64().filter(|watches| *watches > 0)
    });

    let (code, lease) = run(&["lease", "grant", "1h"]);
    assert_eq!(code, Some(0));
    assert_eq!(run(&["put", "a/2", "y", "--lease", lease.trim()]).0, Some(0));
    assert_eq!(line(), "4 put a/2 y");
    assert_eq!(run(&["lease", "keep-alive", lease.trim(), "--once"]), (Some(0), lease.clone()));
    assert!(run(&["lease", "show", lease.trim()]).1.ends_with("a/2\n"));
    assert_eq!(run(&["lease", "revoke", lease.trim()]).0, Some(0));
    assert_eq!(line(), "5 del a/2");
    drop(watch);

    let shell = |script: &str| {
        let arguments = ["lock", "backup", "--config", &config, "--", "sh", "-c", script];
        code_and_text(quorate().args(arguments).output().expect("the binary starts"))
    };
    assert_eq!(shell("echo $QUORATE_TOKEN"), (Some(0), "6\n".to_owned()));
    assert_eq!(shell("exit 9").0, Some(9));
    // Nothing that the command has started goes on without the lock.
    assert_eq!(shell("setsid sh -c 'sleep 2; echo late' & exit 0"), (Some(0), String::new()));
    assert_eq!(run(&["get", "--prefix", "backup"]).1.lines().count(), 1, "only the header");
    assert_eq!(run(&["elect", "backup"]), (Some(1), String::new()));
    let follow = ["elect", "backup", "--follow", "-o", "json", "--config", &config];
    let (_holders, mut lines) = Background::with_lines(quorate().args(follow));
    let mut holder = || {
        let line = lines.next().expect("a holder");
        serde_json::from_str::<serde_json::Value>(&line).expect("JSON")["value"].clone()
    };
    assert_eq!(holder(), serde_json::Value::Null);

    // The shell waits for its child, which must end, too.
    let mut lock = quorate()
        .args([
            "lock",
            "backup",
            "--value",
            "host-1",
            "--config",
            &config,
            "--",
            "sh",
            "-c",
            "echo $$; sleep 1000; true",
        ])
        .stdout(Stdio::piped())
        .spawn()
        .expect("the binary starts");
    let mut output = BufReader::new(lock.stdout.take().expect("a pipe"));
    output.read_line(&mut String::new()).expect("the command has started");
    assert_eq!(holder(), "host-1");
    assert_eq!(run(&["elect", "backup"]), (Some(0), "host-1\n".to_owned()));
    let stopped = Command::new("kill").arg(lock.id().to_string()).status().expect("kill starts");
    assert!(stopped.success());
    assert_eq!(lock.wait().expect("it ends").code(), Some(128 + 15));
    assert_eq!(output.read_line(&mut String::new()).expect("all copies of the pipe are closed"), 0);
    assert_eq!(holder(), serde_json::Value::Null);
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn leader_resigns_on_signal_and_commands_end_with_their_lease() {
    let (cluster, processes) = cluster_of_processes(Parameters::recommended());
    let run =
        |arguments: &[&str]| String::from_utf8(processes.run(arguments).stdout).expect("text");
    // Starts a command of another client, and waits for its first line or its end.
    let start = |arguments: &[&str], rest: &[&str]| {
        let mut command = quorate();
        command.args(arguments).args(["--timeout", "5m", "--config"]);
        command.arg(&cluster.layout.clients[1]).args(rest).stdout(Stdio::piped());
        let mut child = command.spawn().expect("the binary starts");
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().expect("a pipe")).read_line(&mut line).expect("text");
        (child, line)
    };
    let exit_code = |mut child: Child| {
        until_found("the command ends", || child.try_wait().expect("a child")).code()
    };
    let (leader, elected) = start(&["elect", "a", "host-1", "--ttl", "1h", "-o", "json"], &[]);
    assert!(elected.contains(r#""token":2"#), "{elected}");
    assert_eq!(run(&["elect", "a", "-o", "json"]), elected);
    Command::new("kill").arg(leader.id().to_string()).status().expect("kill starts");
    assert_eq!(exit_code(leader), Some(0));
    assert_eq!(processes.run(&["elect", "a"]).status.code(), Some(1), "the leader has resigned");

    // On a slow machine, a lease may expire before it is revoked. The exit code is the same.
    let revoke = |(child, _): (Child, String)| {
        for lease in run(&["lease", "list"]).lines() {
            run(&["lease", "revoke", lease]);
        }
        exit_code(child)
    };
    assert_eq!(revoke(start(&["elect", "a", "host-1"], &[])), Some(3));
    assert_eq!(revoke(start(&["lock", "a"], &["--", "sh", "-c", "echo; sleep 1000"])), Some(3));
    let lease = run(&["lease", "grant", "5s"]);
    assert_eq!(revoke(start(&["lease", "keep-alive", lease.trim()], &[])), Some(1));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn no_fatal_signal_leaves_the_command_running_without_its_lock() {
    let (cluster, _processes) = cluster_of_processes(Parameters::recommended());
    // The loop ends with its parent, so that a failure closes the pipe.
    let script = "for s in USR1 USR2 ALRM TERM; do trap \"echo $s\" $s; done; \
                  echo $$; while kill -0 $PPID; do sleep 0.05; done";
    let mut lock = quorate()
        .args(["lock", "job", "--ttl", "1h", "--timeout", "5m", "--config"])
        .arg(&cluster.layout.clients[1])
        .args(["--", "sh", "-c", script])
        .stdout(Stdio::piped())
        .spawn()
        .expect("the binary starts");
    let mut lines = BufReader::new(lock.stdout.take().expect("a pipe")).lines();
    let mut line = || lines.next().expect("'quorate lock' runs").expect("text");
    let kill = |signal: &str, process: &str| {
        let status = Command::new("kill").args([&format!("-{signal}"), process]).status();
        assert!(status.expect("kill starts").success());
    };
    let command = line();
    let forwarded = ["USR1", "USR2", "ALRM"].map(|signal| (signal, signal));
    let stopping = ["ABRT", "XCPU", "VTALRM", "PWR", "40", "64"].map(|signal| (signal, "TERM"));
    for (sent, received) in forwarded.into_iter().chain(stopping) {
        kill(sent, &lock.id().to_string());
        assert_eq!(line(), received, "after signal {sent}");
    }
    kill("KILL", &command);
    assert_eq!(lock.wait().expect("it ends").code(), Some(128 + 9));
}

#[test]
fn rejects_options_that_do_not_apply() {
    let refused = [
        &["watch", "--from-revision", "0"][..],
        &["get", "key", "--prefix", "--receipt", "file"],
        &["elect", "name", "value", "--follow"],
        &["status", "--watch", "--every", "0s"],
    ];
    for arguments in &refused {
        assert_usage(arguments);
    }
}

/// The commands of docs/guides/members.md.
#[test]
#[ignore = "slow: CI runs it in a release build"]
fn dead_machine_is_replaced_in_three_commands() {
    let (cluster, mut processes) = cluster_of_processes(frequent_checkpoints());
    assert!(processes.run(&["put", "a", "1"]).status.success());
    processes.kill(3);

    let path = |path: &std::path::Path| path.display().to_string();
    let new = path(&cluster.layout.directory.join("new"));
    let (port, admin_port) = quorate_config::ports::free(1)[0];
    let address = format!("127.0.0.1:{port}");
    let admin_port = admin_port.to_string();
    let files = "--dir new --cluster config/cluster.toml";
    let request = processes.request(&format!(
        "member new {files} --id 4 --address {address} --admin-port {admin_port}"
    ));
    // Replica 2 could be away while it moves, and replicas 0 and 1 are no quorum.
    let unsafe_move = format!("member move 2 --address {address} --admin-key keys/admin-0.key");
    let refusal = processes.expect(1, &unsafe_move);
    assert!(refusal.contains("of the other members are healthy, and 3 are needed"), "{refusal}");
    let replace = format!("member replace 3 {request} --admin-key keys/admin-0.key");
    let taken = processes.expect(1, &format!("{replace} --name replica-2"));
    assert!(taken.contains("replica 2 already has this name"), "{taken}");
    let (_, fingerprint) = request.split_once("--").expect("an option");
    assert!(processes.expect(0, &replace).contains(fingerprint), "approvers can compare it");
    processes.expect(1, &replace);
    until_found("the status names the change", || {
        let status = String::from_utf8(processes.run(&["status"]).stdout).ok()?;
        status.contains("Change in progress:\n  replica 4 may join: start it").then_some(())
    });
    until_found("the metrics report the change", || {
        let (_, metrics) =
            quorate_testkit::internal::admin::get(processes.admin(0), "/metrics").ok()?;
        metrics.lines().any(|line| line == "quorate_change_in_progress 1").then_some(())
    });
    let mut node = quorate();
    node.args(["node", "--until-stdin-closes", "--config"]);
    node.arg(format!("{new}/config/replica.toml"));
    node.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    let _added = Background::spawn(&mut node);

    let members = until_found("the next epoch", || {
        let listed = processes.run(&["member", "list", "-o", "json"]);
        let listed: serde_json::Value = serde_json::from_slice(&listed.stdout).ok()?;
        (listed["epoch"] == 1).then(|| listed["members"].clone())
    });
    let ids: Vec<_> = members.as_array().expect("a list").iter().map(|one| &one["id"]).collect();
    assert_eq!(ids, [0, 1, 2, 4]);
    assert_eq!(members[3]["name"], "replica-3", "it took over the name");
    // The new replica is needed for a quorum.
    processes.kill(0);
    assert!(processes.run(&["put", "b", "2"]).status.success());
    assert_eq!(processes.run(&["get", "a"]).stdout, b"1");
}

/// The commands of "Other changes" in docs/guides/members.md.
#[test]
#[ignore = "slow: CI runs it in a release build"]
fn change_needs_both_of_two_administrators() {
    let (cluster, processes) = cluster_of_processes(frequent_checkpoints());
    let show = || processes.json("config show");
    let in_epoch = |epoch: u64| {
        until_found("the next epoch", || Some(show()).filter(|shown| shown["epoch"] == epoch))
    };
    let first = "--admin-key keys/admin-0.key";
    let second = "--admin-key second/keys/admin.key";
    let request = processes.request("party new-key admin-1 --dir second");
    let unconfirmed = processes.expect(2, &format!("party add admin-1.admin {first}"));
    assert!(unconfirmed.contains("nothing was signed"));
    let admins = format!("party add {request} --approvals 2 {first}");
    assert!(processes.expect(1, &admins).contains("one lost key blocks all changes"));
    processes.expect(0, &format!("{admins} --force"));
    assert_eq!(processes.json("party list")["approvals"], 2);
    let by_client = processes.expect(1, "config set window=64 --admin-key keys/client-0.key");
    assert!(by_client.contains("is not the admin key"), "{by_client}");

    // The proposer's key is on another machine.
    let draft = processes.json("config set window=64 --save change --proposer admin-1");
    let digest = draft["digest"].as_str().expect("a digest");
    let approve =
        |code, what: &str, key| processes.expect(code, &format!("proposal approve {what} {key}"));
    let file = format!("change --digest {digest}");
    assert!(approve(1, &file, first).contains("let the proposer sign first"));
    approve(0, &file, second);
    assert!(processes.expect(0, "proposal submit change").contains("approved by admin-1: 1 of 2"));
    assert!(processes.expect(0, "proposal list").contains("set window: 32 -> 64"));
    assert!(approve(2, "admin-1/1", first).contains("nothing was signed"));
    assert!(approve(4, "admin-1/1 --digest 00", first).contains("nothing was signed"));
    assert!(
        approve(0, &format!("admin-1/1 --digest {digest}"), first)
            .contains("Proposal admin-1/1 was executed")
    );
    assert_eq!(in_epoch(1)["parameters"]["window"], 64);

    processes.expect(0, &format!("config set window=32 {first}"));
    assert!(
        processes
            .expect(0, &format!("proposal withdraw admin-0/2 {first}"))
            .contains("was withdrawn")
    );
    assert!(approve(1, "admin-0/2", second).contains("was withdrawn"));
    assert_eq!(processes.json("proposal list")["proposals"], serde_json::json!([]));

    // The name is in use, so the proposal is blocked. It stays open, and its keys must stay, too.
    let add = format!("client add client-1 --dir kept {first} {second} --allow r:");
    assert!(processes.expect(1, &add).contains("It stays open"));
    assert!(cluster.layout.directory.join("kept/keys").exists());
    let long =
        format!("client rights client-1 --allow r:{} --save long {first}", "x".repeat(2_000));
    let shown = processes.expect(0, &long);
    let (_, end) = shown.split_once("in short:").expect("a repetition");
    assert!(end.len() < 1_000 && end.contains("change the rights of client client-1"), "{end}");

    // A file whose serial number is still to come cannot be withdrawn.
    let path = cluster.layout.directory.join("long");
    let text = std::fs::read_to_string(&path).expect("a file");
    let bytes =
        quorate_core::hex::unhex(text.lines().nth(1).expect("a body")).expect("hexadecimal");
    let mut early: quorate_message::SignedProposal =
        quorate_core::wire::decode(&bytes, 1 << 16).expect("a proposal");
    early.proposal.id.serial += 1;
    early.votes.0.clear();
    let body = quorate_core::hex::hex(&quorate_core::wire::encode(&early));
    std::fs::write(&path, format!("quorate proposal 3\n{body}\n")).expect("a writable disk");
    processes.expect(0, &format!("proposal withdraw long {second}"));
    assert!(processes.expect(1, "proposal submit long").contains("NOT withdrawn"));

    processes.expect(0, &format!("party remove admin-1 {first} {second}"));
    assert!(
        processes
            .expect(1, &format!("config set window=32 {second}"))
            .contains("is not the admin key")
    );
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn client_is_added_gets_new_keys_and_is_revoked() {
    let (cluster, processes) = cluster_of_processes(frequent_checkpoints());
    let path = |name: &str| cluster.layout.directory.join(name).display().to_string();
    let admin_key = cluster.layout.admins[0].display().to_string();
    let manage = |arguments: &[&str]| {
        let output =
            processes.run(&[&["client"], arguments, &["--admin-key", &admin_key]].concat());
        let stderr = String::from_utf8_lossy(&output.stderr);
        let warnings = stderr.lines().filter(|line| !line.starts_with("Wrote the keys of "));
        (output.status.code(), warnings.collect::<String>())
    };
    let put = |directory: &str, timeout: &str| {
        let config = format!("{}/config/billing.toml", path(directory));
        let arguments = ["put", "invoice/7", "paid", "--timeout", timeout, "--config", &config];
        quorate().args(arguments).output().expect("the binary starts").status.code()
    };
    // A replica that is behind still accepts the connection. Then the outcome is unknown.
    let wait_for_refusal = |directory: &str| {
        until_found("the refusal", || {
            let code = put(directory, "1s");
            assert_ne!(code, Some(0), "the keys in {directory} are invalid");
            (code == Some(6)).then_some(())
        });
    };
    let done = (Some(0), String::new());
    assert_eq!(manage(&["add", "billing", "--allow", "rw:", "--dir", &path("first")]), done);
    assert_eq!(put("first", "60s"), Some(0));
    let wait_for_status = |config: &str, line: &str| {
        until_found(line, || {
            let output = quorate().args(["status", "--config", &path(config)]).output().ok()?;
            String::from_utf8_lossy(&output.stdout).contains(line).then_some(())
        });
    };
    wait_for_status("first/config/billing.toml", "Clients: 3; this one is billing");
    let again = manage(&["add", "billing", "--allow", "rw:", "--dir", &path("again")]);
    assert!(again.0 == Some(1) && again.1.contains("never reused"), "{again:?}");
    assert!(!cluster.layout.directory.join("again").exists(), "a refusal leaves no keys behind");
    assert_eq!(manage(&["rotate", "billing", "--dir", &path("second"), "--overlap", "1h"]), done);
    assert_eq!((put("first", "60s"), put("second", "60s")), (Some(0), Some(0)));
    assert_eq!(manage(&["rotate", "billing", "--dir", &path("third"), "--overlap", "0s"]), done);
    wait_for_refusal("second");
    assert_eq!(put("third", "60s"), Some(0));
    assert_eq!(manage(&["rights", "billing", "--allow", "rw:orders/", "--allow", "r:"]), done);
    assert_eq!(put("third", "60s"), Some(1), "no right to write");
    let check = |access, key| processes.run(&["client", "check", "billing", access, key]);
    assert_eq!(check("write", "invoice/7").status.code(), Some(1));
    assert_eq!(check("read", "invoice/7").stdout, b"allowed by the right r:\n");
    assert_eq!(manage(&["rights", "billing", "--allow", "none"]), done);
    assert_eq!(check("read", "invoice/7").status.code(), Some(1));
    assert_eq!(manage(&["revoke", "billing"]), done);
    wait_for_status("config/client-0.toml", "Clients: 2; this one is client-0");
    wait_for_refusal("third");
    let listed = processes.run(&["client", "list", "-o", "json"]);
    let listed: serde_json::Value = serde_json::from_slice(&listed.stdout).expect("one object");
    let last = listed["clients"].as_array().and_then(|clients| clients.last()).expect("a client");
    assert_eq!((&last["name"], &last["is_revoked"]), (&"billing".into(), &true.into()));

    // The replicas usually close the connections of the previous keys before they reply.
    let (code, message) = manage(&["rotate", "client-0", "--dir", &path("own"), "--overlap", "0s"]);
    assert!(code == Some(0) || message.contains("now invalid"), "{message}");
    wait_for_status("own/config/client-0.toml", "this one is client-0");
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn added_client_revokes_itself_and_no_other() {
    let (cluster, processes) = cluster_of_processes(frequent_checkpoints());
    let new = expect_exit(
        &cluster.layout,
        0,
        "client new worker --cluster config/cluster.toml --dir worker",
    );
    let fingerprint = new.lines().find_map(|line| line.strip_prefix("Fingerprint: "));
    let add = format!(
        "client add worker worker.request --admin-key keys/admin-0.key --fingerprint {}",
        fingerprint.expect("a line")
    );
    let unconfirmed = processes.expect(2, "client add worker worker.request --allow rw:ops/*");
    assert!(unconfirmed.contains("'*' is no wildcard"), "{unconfirmed}");
    processes.expect(0, &format!("{add} --allow rw:ops/"));
    let as_worker = "--config worker/config/worker.toml --timeout 300s";
    expect_exit(&cluster.layout, 2, &format!("client revoke client-0 {as_worker}"));
    expect_exit(&cluster.layout, 0, &format!("client revoke worker {as_worker}"));
    assert_eq!(processes.json("client list")["clients"][2]["is_revoked"], true);
}

/// CM-7: no checkpoint has the new client, and two replicas cannot execute their logs again.
#[test]
#[ignore = "slow: CI runs it in a release build"]
fn new_client_is_not_told_that_it_is_unlisted_after_restart() {
    let (cluster, mut processes) = cluster_of_processes(Parameters::recommended());
    processes
        .expect(0, "client add billing --dir billing --allow rw: --admin-key keys/admin-0.key");
    processes.kill_all();
    processes.start_each(&[0, 1]);
    let put = "put key value --config billing/config/billing.toml --timeout";
    expect_exit(&cluster.layout, 3, &format!("{put} 2s"));
    processes.start_each(&[2, 3]);
    expect_exit(&cluster.layout, 0, &format!("{put} 300s"));
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn limited_client_is_refused_beyond_its_rights() {
    let (cluster, processes) = cluster_of_processes(frequent_checkpoints());
    let manage =
        |line: &str| processes.expect(0, &format!("client {line} --admin-key keys/admin-0.key"));
    let billing = |code, line: &str| {
        let line = format!("{line} --config billing/config/billing.toml --timeout 300s");
        expect_exit(&cluster.layout, code, &line)
    };
    manage("add billing --dir billing --allow rw:b/ --max-bytes 1000");
    // A replica that lags would refuse the new client.
    let added = processes.json("put other value")["seq"].as_u64().expect("a number");
    processes.wait_until_executed(added);
    let value = "x".repeat(500);
    billing(0, &format!("put b/1 {value}"));
    assert!(billing(1, &format!("put b/2 {value}")).contains("would exceed 1000 bytes"));
    manage("rights billing --allow rw:b/ --max-bytes 1");
    billing(0, "del b/1");
    assert!(billing(1, "watch other").contains("has no right to read"));

    billing(1, "put other 1 --receipt refusal");
    let verify = "receipt verify refusal --question refusal --config config/client-0.toml";
    let offline = expect_exit(&cluster.layout, 0, verify);
    assert!(offline.contains("reason: permission denied"), "{offline}");
    assert!(offline.contains("client name: \"billing\"\n  party: \"admin-0\""), "{offline}");
}

/// The client is restarted with its new files. Until then, it uses the previous ones.
#[test]
#[ignore = "slow: CI runs it in a release build"]
fn client_gets_new_keys_under_load_without_failed_write() {
    let (cluster, processes) = cluster_of_processes(frequent_checkpoints());
    let path = |name: &str| cluster.layout.directory.join(name).display().to_string();
    let admin_key = cluster.layout.admins[0].display().to_string();
    let manage = |command: &[&str], directory: &str| {
        let arguments = ["billing", "--dir", &path(directory)];
        let output = processes
            .run(&[&["client"], command, &arguments[..], &["--admin-key", &admin_key]].concat());
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    };
    manage(&["add", "--allow", "rw:"], "first");
    let configs = ["first", "second"].map(|name| path(name) + "/config/billing.toml");
    let (phase, mut phases) = tokio::sync::watch::channel(0);
    let load = std::thread::spawn(move || {
        let runtime = tokio::runtime::Runtime::new().expect("threads");
        runtime.block_on(async {
            for (turn, config) in (1..).zip(configs) {
                let builder = ClientBuilder::from_file(config).expect("valid files");
                let client = connect(builder).await;
                while *phases.borrow_and_update() < turn {
                    client.put(b"invoice", b"paid").await.expect("written");
                }
                client.close().await;
            }
        });
    });
    let pass = || std::thread::sleep(Duration::from_millis(300));
    pass();
    manage(&["rotate"], "second");
    pass();
    phase.send_replace(1);
    pass();
    phase.send_replace(2);
    load.join().expect("all writes succeeded");
}

/// EP-9: clients and verifiers need only the cluster file of the first day.
#[test]
#[ignore = "slow: CI runs it in a release build"]
fn clients_and_receipts_of_first_day_remain_valid_for_twelve_epochs() {
    const EPOCHS: u64 = 12;
    let (cluster, processes) = cluster_of_processes(frequent_checkpoints());
    let path = |path: &std::path::Path| path.display().to_string();
    let receipt = |name: &str| path(&cluster.layout.directory.join(name));
    let put = |key: &str, name: &str| {
        assert!(processes.run(&["put", key, "1", "--receipt", &receipt(name)]).status.success());
    };
    put("a", "first");
    let runtime = tokio::runtime::Runtime::new().expect("threads");
    let idle = runtime.block_on(cluster.client(1));
    let value = |key| runtime.block_on(idle.get(key)).expect("an answer").expect("a value").value;
    assert_eq!(value(b"a"), "1");

    let admin_key = path(&cluster.layout.admins[0]);
    let set = |change: &str| processes.run(&["config", "set", change, "--admin-key", &admin_key]);
    let refused = set("protocol_version=9");
    assert_eq!(refused.status.code(), Some(1), "no program supports this version");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("does not know protocol version 9"));
    let forced = "config set protocol_version=9 --force --admin-key keys/admin-0.key";
    assert!(processes.expect(1, forced).contains("a quorum is enough"));
    for epoch in 1..=EPOCHS {
        assert!(set(&format!("batch_items={}", 500 + epoch)).status.success());
        until_found("the next epoch", || {
            let listed = processes.run(&["member", "list", "-o", "json"]);
            let listed: serde_json::Value = serde_json::from_slice(&listed.stdout).ok()?;
            (listed["epoch"] == epoch).then_some(())
        });
    }
    put("b", "last");
    assert_eq!(value(b"b"), "1");
    let config = path(&cluster.layout.clients[0]);
    for name in ["first", "last"] {
        let verify =
            ["receipt", "verify", &receipt(name), "--question=operation", "--config", &config];
        assert!(quorate().args(verify).output().expect("the binary starts").status.success());
    }
}

#[test]
fn command_without_cluster_has_its_own_exit_code() {
    let cluster = Cluster::create_files(Parameters::recommended());
    let mut command = quorate();
    command.args(["put", "key", "value", "--timeout", "300ms", "--config"]);
    let output = command.arg(&cluster.layout.clients[0]).output().expect("the replica starts");
    assert_eq!(output.status.code(), Some(3));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains("nothing was sent"), "{stderr}");
    let mut command = quorate();
    let output =
        command.args(["get", "key", "--config", "/nowhere"]).output().expect("the replica starts");
    assert_eq!(output.status.code(), Some(7));
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn command_says_why_it_waits_for_a_stopped_cluster() {
    let cluster = Cluster::create_files(Parameters::recommended());
    let processes = start_processes(&cluster, &[]);
    let mut get = processes.command(&["get", "key", "-o", "json"]);
    let mut get = get.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");

    let mut warning = String::new();
    BufReader::new(get.stderr.take().expect("a pipe")).read_line(&mut warning).expect("a line");
    get.kill().expect("our child");
    let output = get.wait_with_output().expect("our child");
    assert!(warning.contains("still waiting for a quorum; not connected: "), "{warning}");
    assert!(output.stdout.is_empty(), "{output:?}");
}

#[test]
fn keep_alive_keeps_trying_during_outage() {
    let cluster = Cluster::create_files(Parameters::recommended());
    let mut command = quorate();
    command.args(["lease", "keep-alive", "7", "--timeout", "100ms", "--config"]);
    command.arg(&cluster.layout.clients[0]).stderr(Stdio::piped());
    let mut child = Background::spawn(&mut command);
    let attempts = BufReader::new(child.0.stderr.take().expect("a pipe"))
        .lines()
        .map_while(Result::ok)
        .filter(|line| line.contains("trying again"))
        .take(2)
        .count();

    assert_eq!(attempts, 2);
}

/// The command ends at once, although a pipe has no writer or a device has no end.
#[test]
fn errors_about_unusable_files_and_hosts_give_advice() {
    let directory = tempfile::tempdir().expect("a directory");
    let pipe = directory.path().join("pipe");
    let made = Command::new("mkfifo").arg(&pipe).status();
    assert!(made.is_ok_and(|status| status.success()));
    let cluster = Cluster::create_files(Parameters::recommended());
    let config = cluster.layout.clients[0].display().to_string();
    let pipe = pipe.display().to_string();
    let mistakes = [
        (&["init", "--dir", "/proc/x"][..], 7, "choose a --dir with free space"),
        (&["init", "--dir", "x", "--host", ""], 2, "--host \"\" is not a host"),
        (&["init", "--dir", "x", "--host", "node.example:99"], 2, "set by --base-port"),
        (&["init", "--dir", "x", "--set", "protocol_version=1"], 2, "omit the option"),
        (
            &["receipt", "verify", &pipe, "--question=operation", "--config", &config],
            7,
            "it is not a regular file",
        ),
        (
            &[
                "receipt",
                "verify",
                "x",
                "--question=operation",
                "--cluster",
                &pipe,
                "--config",
                &config,
            ],
            7,
            "it is not a regular file",
        ),
        (&["get", "key", "--config", "/dev/zero"], 7, "it is not a regular file"),
    ];
    for (arguments, code, message) in mistakes {
        let output = quorate()
            .current_dir(directory.path())
            .args(arguments)
            .output()
            .expect("the binary starts");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{stderr}");
        assert!(stderr.contains(message), "{stderr}");
    }
}

#[test]
fn config_check_reports_as_text_and_json() {
    let cluster = Cluster::create_files(Parameters::recommended());
    let check = |more: &[&str]| {
        let mut command = quorate();
        command.args(["config", "check"]).args(&cluster.layout.replicas).args(more);
        code_and_text(command.output().expect("the binary starts"))
    };
    let (code, report) = check(&[]);
    assert_eq!((code, report.lines().count()), (Some(0), 4), "{report}");
    let (code, report) = check(&["/nowhere", "-o", "json"]);
    let report: serde_json::Value = serde_json::from_str(&report).expect("one object");
    assert_eq!((code, &report["valid"]), (Some(7), &false.into()));
    assert!(report["files"][0]["problem"].is_null() && report["files"][4]["problem"].is_string());
}

/// As in `quorate init
/// head -0`.
#[test]
fn init_does_not_panic_if_output_is_closed() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut command = quorate();
    command.args(["init", "--dir"]).arg(directory.path().join("cluster"));
    let mut child = command.stdout(Stdio::piped()).spawn().expect("the binary starts");
    drop(child.stdout.take());
    assert_eq!(child.wait().expect("the process ends").code(), Some(0));
}

/// K6: a node that can open no further log segment ends, so many connections must not use up the
/// limit.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn node_raises_its_limit_of_open_files() {
    let cluster = Cluster::create_files(Parameters::recommended());
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -Sn 256 && exec \"$@\"", "sh", env!("CARGO_BIN_EXE_quorate")]);
    command.args(["node", "--config"]).arg(&cluster.layout.replicas[0]);
    command.env_remove("QUORATE_CONFIG").stdout(Stdio::null()).stderr(Stdio::null());
    let child = Background::spawn(&mut command);
    let limits = format!("/proc/{}/limits", child.0.id());
    until_found("its soft limit is its hard limit", || {
        let limits = std::fs::read_to_string(&limits).expect("the replica runs");
        let files: Vec<&str> = limits
            .lines()
            .find_map(|line| line.strip_prefix("Max open files"))
            .expect("one of the limits")
            .split_whitespace()
            .collect();
        (files[0] == files[1]).then_some(())
    });
}

/// The first of these is an option of etcdctl. Under a policy, such a value could stay for ever.
#[test]
fn unknown_option_is_not_stored_as_a_value() {
    assert_usage(&["put", "key", "--ignore-value"]);
    assert_usage(&["consent", "request", "--put", "key", "--ignore-value"]);
    for value in [&["-5"][..], &["--", "--value"]] {
        let output = quorate().args(["put", "--config", "/nowhere", "key"]).args(value).output();
        let problem = output.expect("the binary starts").stderr;
        assert!(String::from_utf8_lossy(&problem).contains("cannot read /nowhere"), "{value:?}");
    }
}

fn assert_usage(arguments: &[&str]) {
    let mut command = quorate();
    let output = command.args(arguments).args(["--config", "/nowhere"]).output();
    assert_eq!(output.expect("the replica starts").status.code(), Some(2), "{arguments:?}");
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs a namespace of its own"]
fn lock_does_not_start_a_command_that_it_could_not_kill() {
    let cluster = Cluster::create_files(Default::default());
    let output = std::process::Command::new("unshare")
        .args([
            "--map-root-user",
            "--mount",
            "sh",
            "-c",
            "mount -t tmpfs none /proc && exec \"$@\"",
            "sh",
        ])
        .args([env!("CARGO_BIN_EXE_quorate"), "lock", "job", "--timeout", "1s", "--", "true"])
        .env("QUORATE_CONFIG", &cluster.layout.clients[0])
        .output()
        .expect("unshare starts");
    assert_eq!(output.status.code(), Some(7), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("could not be killed"), "{output:?}");
}
