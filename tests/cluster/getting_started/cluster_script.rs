//! `scripts/cluster.sh`, in a checkout of its own.

use crate::getting_started::demo::processes_in;
use crate::support::{TEST_TIMEOUT, quorate, until_found};
use quorate_testkit::internal::admin;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use tempfile::TempDir;

struct Checkout {
    directory: TempDir,
    base_port: u16,
    /// Keeps other tests away from the ports.
    _claim: TcpListener,
}

impl Checkout {
    fn new() -> Checkout {
        let directory =
            tempfile::Builder::new().prefix("a checkout").tempdir().expect("a directory");
        for name in ["config", "keys", "scripts"] {
            let path = directory.path().join(name);
            fs::create_dir(&path).expect("a writable disk");
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("our directory");
        }
        // A copy could not be executed while a child of another test still has it open for writing.
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/cluster.sh");
        let copied = Command::new("cp").arg(script).arg(directory.path().join("scripts")).status();
        assert!(copied.expect("cp runs").success());

        // The script needs ports at fixed distances, so these lie below the range of `ports::free`.
        let bind = |port: u16| TcpListener::bind(("127.0.0.1", port)).ok();
        let claim = |first: u16| {
            let claim = bind(first + 4)?;
            let are_free =
                (first..first + 4).all(|port| bind(port).and(bind(port + 100)).is_some());
            are_free.then_some((first, claim))
        };
        let (base_port, _claim) =
            (10_000..11_800).step_by(200).find_map(claim).expect("free ports");
        Checkout { directory, base_port, _claim }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn script(&self, line: &str) -> Command {
        let mut command = Command::new(self.path("scripts/cluster.sh"));
        command.args(line.split_whitespace()).current_dir("/");
        command.env("QUORATE", env!("CARGO_BIN_EXE_quorate"));
        command.env("QUORATE_PORT", self.base_port.to_string());
        command
    }

    #[track_caller]
    fn expect(&self, code: i32, line: &str) -> String {
        text_of(code, self.script(line).output().expect("the script starts"))
    }

    fn pause_replicas(&self) {
        for replica in 0..4 {
            let saved = fs::read_to_string(self.path(&format!("data/replica-{replica}.pid")));
            let id = saved.expect("the replica runs").trim().parse().expect("a number");
            let process = Pid::from_raw(id).expect("a process id");
            kill_process(process, Signal::STOP).expect("the replica runs");
        }
    }

    #[track_caller]
    fn as_acme(&self, code: i32, line: &str) -> String {
        let mut command = quorate();
        command.args(line.split(' ')).arg(format!("--timeout={}s", TEST_TIMEOUT.as_secs()));
        command.env("QUORATE_CONFIG", self.path("config/client-acme.toml"));
        text_of(code, command.output().expect("the binary starts"))
    }
}

impl Drop for Checkout {
    fn drop(&mut self) {
        let _ = self.script("stop").output();
    }
}

#[track_caller]
fn text_of(code: i32, output: Output) -> String {
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
fn cluster_keeps_its_data_through_a_stop_and_outvotes_a_liar() {
    let checkout = Checkout::new();
    assert!(checkout.expect(0, "start").contains("quorate put acme/greeting hello"));
    assert_eq!(processes_in(checkout.directory.path()), 4);
    checkout.as_acme(0, "put acme/greeting hello");
    let denied = checkout.as_acme(1, "put bolt/price 1");
    assert!(denied.contains("permission denied"), "{denied}");
    assert!(denied.contains(r#"may read and write keys under "acme/""#), "{denied}");
    assert!(checkout.expect(1, "start").contains("already running"));

    checkout.expect(0, "stop");
    assert_eq!(processes_in(checkout.directory.path()), 0);
    assert!(checkout.expect(3, "status").contains("the cluster is stopped"));
    checkout.expect(0, "start");
    assert!(checkout.as_acme(0, "get acme/greeting").starts_with("hello"));

    assert!(checkout.expect(2, "byzantine 2 saint").contains("no behaviour 'saint'"));
    assert_eq!(processes_in(checkout.directory.path()), 4);
    checkout.expect(0, "byzantine 2 client-liar");
    until_found("the client names the liar", || {
        let printed = checkout.as_acme(0, "get acme/greeting");
        assert!(printed.starts_with("hello"), "{printed}");
        printed.contains("replica 2 (cora) gave a wrong answer").then_some(())
    });
    let is_byzantine = || {
        let status = checkout.script("status").output().expect("the script starts");
        String::from_utf8_lossy(&status.stdout).contains("byzantine: client-liar")
    };
    assert!(is_byzantine());
    assert!(checkout.expect(2, "restart nobody").contains("no replica 'nobody'"));
    checkout.expect(0, "restart cora");
    assert!(!is_byzantine());

    checkout.expect(0, "stop 1");
    fs::remove_dir_all(checkout.path("data/replica-1")).expect("a directory");
    let refusal = checkout.expect(1, "restart 1");
    assert!(
        refusal.contains("replica 1 has exited") && refusal.contains("member recover"),
        "{refusal}"
    );
    checkout.expect(0, "restart 1 --recover");

    // The script must still find its processes in a checkout that was moved. A running replica
    // would exit by itself as soon as it missed its data.
    checkout.pause_replicas();
    let elsewhere = tempfile::tempdir().expect("a directory");
    fs::rename(checkout.directory.path(), elsewhere.path()).expect("one file system");
    let stopped = Command::new(elsewhere.path().join("scripts/cluster.sh")).arg("stop").output();
    // The replicas may have created directories at the old place.
    let _ = fs::remove_dir_all(checkout.directory.path());
    fs::rename(elsewhere.path(), checkout.directory.path()).expect("one file system");
    assert!(text_of(0, stopped.expect("the script starts")).contains("Stopped replica 3"));

    checkout.expect(0, "restart 0");
    fs::write(checkout.path("keys/other.key"), "").expect("a writable disk");
    checkout.expect(0, "reset");
    let files = |name| fs::read_dir(checkout.path(name)).expect("a directory").count();
    assert_eq!((files("config"), files("keys"), files(".")), (0, 1, 3));
    assert_eq!(processes_in(checkout.directory.path()), 0);
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn replica_that_attacks_as_primary_gets_a_turn() {
    let checkout = Checkout::new();
    checkout.expect(0, "start");
    checkout.expect(0, "byzantine 0 equivocating");

    // Its restart has ended view 0, and its next one is 4. Without requests, no term ends by itself.
    let address = ([127, 0, 0, 1], checkout.base_port + 101).into();
    until_found("the next turn of replica 0", || {
        admin::status(address).ok().filter(|status| status.view >= 4)
    });
    checkout.as_acme(0, "put acme/greeting hello");
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn restart_fails_if_the_replica_halts_just_after_its_start() {
    let checkout = Checkout::new();
    let data = checkout.path("data/replica-3");
    let old_copy = checkout.path("old-copy");
    checkout.expect(0, "start");
    checkout.expect(0, "stop dune");
    text_of(0, Command::new("cp").arg("-a").args([&data, &old_copy]).output().expect("cp runs"));
    checkout.expect(0, "start");
    checkout.as_acme(0, "put acme/greeting hello");
    checkout.expect(0, "stop dune");
    fs::remove_dir_all(&data).expect("a directory");
    fs::rename(&old_copy, &data).expect("one file system");

    // The replica learns from the others that its disk is old. On a slow machine, the script may
    // have stopped waiting by then.
    let output = until_found("the script notices the halt", || {
        let output = checkout.script("restart dune").output().expect("the script starts");
        (!output.status.success()).then_some(output)
    });
    let refusal = text_of(1, output);
    assert!(refusal.contains("replica 3 has exited"), "{refusal}");
}

#[test]
fn reset_removes_all_that_an_interrupted_start_has_left() {
    let checkout = Checkout::new();
    let files = |name| fs::read_dir(checkout.path(name)).expect("a directory").count();
    fs::write(checkout.path("config/cluster.toml.aBc123.partial"), "").expect("a writable disk");
    checkout.expect(0, "reset");
    assert_eq!(files("config"), 0);

    fs::write(checkout.path("config/cluster.toml"), "name = \"checkout\"\n")
        .expect("a writable disk");
    for name in ["keys/replica-0.key", "config/replica-0.toml.aBc123.partial"] {
        fs::write(checkout.path(name), "").expect("a writable disk");
    }
    for command in ["start", "restart 0"] {
        let refusal = checkout.expect(1, command);
        assert!(refusal.contains("run 'scripts/cluster.sh reset'"), "{refusal}");
    }
    checkout.expect(0, "reset");
    assert_eq!((files("config"), files("keys")), (0, 0));
}

#[test]
fn script_leaves_ports_processes_and_clusters_of_others_alone() {
    let checkout = Checkout::new();
    let taken = TcpListener::bind(("127.0.0.1", checkout.base_port + 102)).expect("a free port");
    let refusal = checkout.expect(1, "start");
    let address = taken.local_addr().expect("an address");
    assert!(refusal.contains(&format!("replica 2 needs {address}")), "{refusal}");
    assert_eq!(processes_in(checkout.directory.path()), 0);

    // After a reboot, a saved process id may belong to anything.
    let mut other = Command::new("sleep").arg("600").spawn().expect("sleep starts");
    fs::write(checkout.path("data/replica-0.pid"), other.id().to_string())
        .expect("a writable disk");
    checkout.expect(0, "reset");
    let has_survived = other.try_wait().expect("our child").is_none();
    other.kill().and_then(|()| other.wait()).expect("our child");
    assert!(has_survived);

    let by_hand = quorate().args(["init", "--dir"]).arg(checkout.directory.path()).output();
    text_of(0, by_hand.expect("the binary starts"));
    assert!(checkout.expect(1, "reset").contains("did not create config/cluster.toml"));
    assert!(checkout.path("keys/replica-0.key").exists());
}
