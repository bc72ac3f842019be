//! Habits from etcdctl, and advice for common mistakes.

use crate::support::{
    Cluster, assert_has, cluster_of_processes, expect_exit, frequent_checkpoints, quorate,
    replace_in_file, run_in, start_processes,
};
use quorate_message::Parameters;
use quorate_testkit::internal::admin;
use std::fs::{self, File};
use tokio::task::block_in_place;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcdctl_habits_work() {
    let cluster = Cluster::start(frequent_checkpoints()).await;
    let run = |line: &str| {
        let line = format!("--config config/client-0.toml {line} --timeout 300s");
        block_in_place(|| expect_exit(&cluster.layout, 0, &line))
    };
    let lines = cluster.layout.directory.join("lines");
    fs::write(&lines, "put a/1 x\nput a/2 y\nput b z\n").expect("a writable disk");
    let mut txn = quorate();
    txn.args(["txn", "--file", "-", "--timeout", "300s", "--config"])
        .arg(&cluster.layout.clients[0]);
    txn.stdin(File::open(lines).expect("the file exists"));
    assert!(block_in_place(|| txn.output()).expect("the binary starts").status.success());
    assert_eq!(run("get --prefix --keys-only"), "a/1\na/2\nb\n");
    assert!(run("del a/ --prefix").starts_with("deleted 2 "));
    assert_eq!(run("get --prefix --keys-only"), "b\n");
    let page = |path| block_in_place(|| admin::get(cluster.node(0).admin_address(), path));
    assert!(page("/").expect("a page").1.contains("/metrics"));
    let (_, metrics) = page("/metrics").expect("a page");
    assert!(metrics.contains("quorate_build_info{version="), "{metrics}");
    assert!(!metrics.contains("quorate_disk_free_bytes 0\n"), "{metrics}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_party_and_wrong_signing_key_are_named() {
    let cluster = Cluster::start(frequent_checkpoints()).await;
    let run = |code, line: &str| {
        let line = format!("--config config/client-0.toml {line} --timeout 300s");
        block_in_place(|| expect_exit(&cluster.layout, code, &line))
    };
    let set = "policy set deals/ consent --parties admin-0,blot --admin-key keys/admin-0.key";
    for options in ["", "--no-rights"] {
        let printed = run(2, &format!("{set} {options}"));
        assert!(printed.contains("blot is no party"), "{printed}");
    }

    replace_in_file(&cluster.layout.clients[0], "keys/client-0.key", "keys/client-1.key");
    let printed = run(3, "put a 1");
    assert!(printed.contains("names another client's key"), "{printed}");
}

#[test]
fn common_mistakes_get_advice() {
    let Cluster { layout, .. } = &Cluster::create_files(frequent_checkpoints());
    let has = |code, line: &str, text: &str| {
        let output = run_in(&layout.directory, line);
        let printed =
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert_eq!(output.status.code(), Some(code), "{printed}");
        assert!(printed.contains(text), "{text}: {printed}");
    };
    has(2, "get key", "QUORATE_CONFIG");
    has(2, "consent show acme/1", "use 'quorate proposal'");
    has(2, "consent approve acme/1", "use 'quorate proposal'");
    has(2, "proposal show 1 --config config/client-0.toml", "use 'quorate consent'");
    expect_exit(layout, 0, "party new-key echo --dir new/vault");

    let check = "config check config/replica-0.toml";
    let file = &layout.replicas[0];
    replace_in_file(file, "\n[storage]\n", "\n[storage]\nview_change_timeout = 2\n");
    has(7, check, "`view_change_timeout` belongs in [settings]");
    replace_in_file(file, "view_change_timeout = 2\n", "ledger_bytes = \"1MiB\"\n");
    replace_in_file(file, "\n[settings]\n", "\n[settings]\nview_change_timeout = 2\n");
    has(7, check, "needs a unit");
    replace_in_file(file, "view_change_timeout = 2\n", "view_change_timeout = \"1ms\"\n");
    has(0, check, "warning: view_change_timeout");
    replace_in_file(file, "# max_view_change_timeout = \"3s\"", "max_view_change_timeout = \"1s\"");
    has(0, check, "warning: max_view_change_timeout is below its default of 3s");
    replace_in_file(file, "../data/replica-0", "/dev/null/data");
    has(0, check, "warning: this user cannot create");
    let text = fs::read_to_string(&layout.cluster).expect("the file exists");
    fs::write(&layout.cluster, text.replacen("127.0.0.1", "10.0.0.1", 3)).expect("a writable disk");
    has(0, "config check config/cluster.toml", "warning: replica-3 has the loopback address");
}

#[test]
fn new_cluster_gets_no_value_that_is_never_right() {
    let directory = tempfile::tempdir().expect("a directory");
    for (number, (refused, nearest)) in [
        ("result_bytes=1114111", "result_bytes=1088KiB"),
        ("bundle_bytes=90111", "bundle_bytes=88KiB"),
        ("client_window=2049", "client_window=2048"),
        ("time_tolerance=999ms", "time_tolerance=1s"),
        ("time_tolerance=61s", "time_tolerance=60s"),
        ("recovery_spacing=59s", "recovery_spacing=1m"),
    ]
    .into_iter()
    .enumerate()
    {
        let (name, limit) = nearest.split_once('=').expect("an assignment");
        for command in ["init", "party assemble a.party", "snapshot restore a.snapshot"] {
            let output = run_in(directory.path(), &format!("{command} --set {refused} --dir new"));
            let printed = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.code(), Some(2), "{printed}");
            assert_has(&printed, &[&format!("{name} must be"), limit]);
        }
        let output = run_in(directory.path(), &format!("init --set {nearest} --dir {number}"));
        assert!(output.status.success(), "{output:?}");
    }
}

/// Only the choice of such a value is refused.
#[test]
fn cluster_that_has_a_value_that_is_never_right_works_and_can_be_changed() {
    let parameters = Parameters { result_bytes: 64 << 10, ..frequent_checkpoints() };
    let (_cluster, processes) = cluster_of_processes(parameters);
    processes.expect(0, "put key value");
    let set = |assignment| format!("config set {assignment} --admin-key keys/admin-0.key");
    processes.expect(0, &set("leases=100"));
    assert_has(&processes.expect(2, &set("client_window=4096")), &["at most 2048"]);
}

#[test]
fn replica_with_the_former_setting_decline_turn_starts_and_warns_once() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    cluster.edit_replica_configs("\n[settings]\n", "\n[settings]\ndecline_turn = true\n");
    let checked = expect_exit(&cluster.layout, 0, "config check config/replica-0.toml");
    assert!(checked.contains("warning: decline_turn is ignored"), "{checked}");

    let processes = start_processes(&cluster, &[0, 1, 2, 3]);
    processes.expect(0, "put key value");
    let log = fs::read_to_string(processes.log(1)).expect("a log");
    assert_eq!(log.matches("decline_turn is ignored").count(), 1, "{log}");
}

/// A terminal would obey a cursor movement in a file, and could then show another cluster's ID.
#[test]
fn text_from_a_file_sends_no_commands_to_a_terminal() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let run = |line: &str| {
        let output = run_in(directory.path(), line);
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
        assert!(!printed.contains(['\x1b', '\r', '\u{202e}']), "{printed:?}");
        (output.status.code(), printed)
    };
    assert_eq!(run("init --dir .").0, Some(0));
    let file = directory.path().join("config/cluster.toml");
    let genuine = fs::read_to_string(&file).expect("the file exists");
    let check_with = |line: &str| {
        let name = genuine.lines().find(|line| line.starts_with("name = ")).expect("a name");
        fs::write(&file, genuine.replacen(name, line, 1)).expect("a writable disk");
        run("config check config/cluster.toml")
    };

    let (code, printed) = check_with(r#"name = "\u001b[66Dforged""#);
    assert!(code == Some(7) && printed.contains("control characters"), "{printed}");
    let (code, printed) = check_with("name = \"\u{202e}forged\"");
    assert!(code == Some(0) && printed.contains("202e"), "{printed}");
    let (code, printed) = check_with("name = \"demo\"\n\"\\u001b[2J\\r\" = 1");
    assert!(code == Some(7) && printed.contains("[2J"), "{printed}");
}
