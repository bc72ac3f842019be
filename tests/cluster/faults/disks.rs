//! Damaged, lost, old, foreign and full disks. The node must end with an exit code and a message
//! that give advice.

#[cfg(target_os = "linux")]
use crate::operation::health::{wait_for_page, wait_for_status};
use crate::support::{
    Cluster, ReplicaProcesses, TEST_TIMEOUT, assert_has, copy_directory, frequent_checkpoints,
    replace_in_file, replica_processes, status_at, status_of, until, until_some, within,
};
use quorate_client::KeyValueClient;
use quorate_core::types::ReplicaId;
#[cfg(target_os = "linux")]
use quorate_node::{DiskProblem, RunState};
use quorate_testkit::internal::ProcessError;
#[cfg(target_os = "linux")]
use rustix::process::{Pid, Resource, Rlimit};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use tokio::net::TcpStream;

/// The replica with the failing disk.
const FAULTY: u16 = 3;

/// Exit code: a local problem that needs the operator.
const LOCAL: Option<i32> = Some(7);

/// Exit code: other replicas hold messages that this replica lost.
const NOT_VERIFIED: Option<i32> = Some(4);

/// Exit code: a restart may help.
#[cfg(target_os = "linux")]
const TEMPORARY: Option<i32> = Some(8);

const SMALL_SEGMENTS: &str = "[testing]\nsegment_bytes = 65536\n[storage]";

/// S1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn torn_end_of_log_is_cut_off_and_reported() {
    let mut scenario = Scenario::begin().await;
    scenario.processes.terminate(FAULTY);

    // The power failed during the last write, before the synced position was noted.
    let segment = scenario.segments().remove(0);
    let bytes = fs::read(&segment).expect("the file exists");
    flip(&segment, bytes.iter().rposition(|byte| *byte != 0).expect("records"));
    flip(&scenario.data().join("voting-keys"), 0);

    scenario.processes.start(FAULTY).expect("the replica starts");
    scenario.wait_until_caught_up().await;
    let messages = scenario.messages();
    let last_start = messages.rsplit("cut_bytes=").next().expect("a report");
    assert!(!last_start.starts_with('0'), "{messages}");
}

/// ST-8
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn node_refuses_its_keys_without_the_current_log() {
    let mut scenario = Scenario::begin().await;
    scenario.processes.terminate(FAULTY);
    let log = scenario.data().join("log");
    let backup = scenario.data().with_extension("backup");
    copy_directory(&log, &backup);
    scenario.processes.start(FAULTY).expect("the replica starts");
    scenario.write(10).await;
    scenario.wait_until_caught_up().await;
    scenario.processes.terminate(FAULTY);

    fs::remove_dir_all(&log).expect("it exists");
    fs::remove_file(scenario.data().join("states.redb")).expect("it exists");
    scenario.start_and_fail(LOCAL, &["voting-keys holds keys"]).await;

    fs::rename(&backup, &log).expect("the new log is empty");
    scenario.start_and_fail(LOCAL, &["is an old copy"]).await;
}

/// EP-2: beside such a file, a lost disk would look like a first start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a mount namespace"]
async fn replica_votes_only_after_its_first_key_is_gone() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    let key = cluster.config(usize::from(FAULTY)).key_files.key;
    let keys = key.parent().expect("a directory").display().to_string();
    let processes = started_by(&cluster, "read-only", &WITH_READ_ONLY_KEYS.replace("KEYS", &keys));
    let client = cluster.client(0).await;
    let mut scenario = Scenario { cluster, processes, client };
    scenario.processes.start_each(&[0, 1, 2]);
    scenario.write(1).await;

    // A restart changes nothing, although the data directory has the key by then.
    for _ in 0..2 {
        scenario.start_and_fail(LOCAL, &["Remove the file"]).await;
    }

    fs::remove_file(key).expect("it is read-only only for the replica");
    scenario.processes.start(FAULTY).expect("the replica starts");
    scenario.wait_until_caught_up().await;
    assert_eq!(status_of(&scenario.processes, FAULTY).await.epoch, 0, "it has kept its key");
}

/// S2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn node_refuses_damaged_or_missing_log_and_recovers() {
    let mut scenario = Scenario::begin().await;
    scenario.processes.terminate(FAULTY);
    let segment = scenario.segments().remove(0);
    let bytes = fs::read(&segment).expect("the file exists");
    flip(&segment, bytes.iter().rposition(|byte| *byte != 0).expect("records"));
    let name = segment.display().to_string();
    scenario.start_and_fail(LOCAL, &[&name, "is damaged at byte", "member recover"]).await;
    scenario.processes.start_with(FAULTY, &["--recover"]).expect("the replica starts");
    // Damaged data is not discarded.
    scenario.wait_until_ended(LOCAL, &[]).await;
    scenario.recover().await;

    // The same command line keeps an intact disk, and its voting key.
    let epoch = status_of(&scenario.processes, FAULTY).await.epoch;
    scenario.processes.kill(FAULTY);
    scenario.processes.start_with(FAULTY, &["--recover"]).expect("the replica starts");
    scenario.wait_until_caught_up().await;
    assert_eq!(status_of(&scenario.processes, FAULTY).await.epoch, epoch);

    scenario.write(8).await;
    scenario.wait_until_caught_up().await;
    scenario.processes.terminate(FAULTY);
    let segment = scenario.segments().pop().expect("a log file");
    fs::remove_file(&segment).expect("the file exists");
    let name = segment.display().to_string();
    scenario.start_and_fail(LOCAL, &[&name, "is missing", "member recover"]).await;
    scenario.recover().await;
}

/// S3: each sixth of the file is damaged in turn.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn damaged_state_is_replaced() {
    let mut scenario = Scenario::begin().await;
    scenario.processes.terminate(FAULTY);
    let data = scenario.data();
    let whole = scenario.data().with_extension("whole");
    copy_directory(&data, &whole);
    let length = fs::read(data.join("states.redb")).expect("the file exists").len();
    for part in 0..6 {
        fs::remove_dir_all(&data).expect("the directory exists");
        copy_directory(&whole, &data);
        let mut bytes = fs::read(data.join("states.redb")).expect("the file exists");
        let from = length / 6 * part;
        bytes[from..from + length / 6].fill(0x5a);
        fs::write(data.join("states.redb"), bytes).expect("a writable disk");
        scenario.processes.start(FAULTY).expect("the replica starts");
        scenario.processes.wait_ready(FAULTY, TEST_TIMEOUT).expect("the replica votes");
        scenario.processes.kill(FAULTY);
    }
    fs::remove_file(data.join("states.redb")).expect("the file exists");
    scenario.processes.start(FAULTY).expect("the replica starts");
    scenario.wait_until_caught_up().await;
}

/// S10.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn node_refuses_old_backup_or_empty_disk() {
    let mut scenario = Scenario::begin().await;
    scenario.processes.terminate(FAULTY);
    let data = scenario.data();
    let backup = scenario.data().with_extension("backup");
    copy_directory(&data, &backup);
    scenario.processes.start(FAULTY).expect("the replica starts");
    scenario.wait_until_caught_up().await;
    scenario.write(3).await;
    scenario.wait_until_caught_up().await;
    scenario.processes.kill(FAULTY);
    fs::remove_dir_all(&data).expect("the directory exists");
    copy_directory(&backup, &data);
    scenario.start_and_fail(NOT_VERIFIED, &["lost data", "member recover"]).await;
    scenario.processes.start_with(FAULTY, &["--recover"]).expect("the replica starts");
    scenario.wait_until_ended(NOT_VERIFIED, &["an earlier start found"]).await;

    fs::remove_dir_all(&data).expect("the directory exists");
    scenario.start_and_fail(NOT_VERIFIED, &["member recover"]).await;
    scenario.recover().await;
    // Without replica 0, the others need its votes.
    scenario.processes.kill(0);
    scenario.wait_until_caught_up().await;
}

/// EP-2, S10: no other replica runs, so none can show this replica its earlier votes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_refuses_empty_disk_after_all_replicas_have_stopped() {
    let mut scenario = Scenario::begin().await;
    scenario.processes.kill_all();
    fs::remove_dir_all(scenario.data()).expect("the directory exists");
    scenario.start_and_fail(NOT_VERIFIED, &["this replica ran before"]).await;
}

/// S12.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn node_refuses_data_of_other_replica_or_cluster() {
    let mut scenario = Scenario::begin().await;
    scenario.processes.terminate(FAULTY);
    let data = scenario.data();
    let own = scenario.data().with_extension("own");
    fs::rename(&data, &own).expect("the directory exists");
    scenario.processes.terminate(2);
    copy_directory(&scenario.cluster.config(2).data, &data);
    scenario.start_and_fail(LOCAL, &["belongs to replica 2"]).await;
    fs::remove_dir_all(&data).expect("the directory exists");
    scenario.processes.start(2).expect("the replica starts");

    // Data of replica 3 of another cluster.
    let mut other = Cluster::create_files(frequent_checkpoints());
    other.start_replica(usize::from(FAULTY)).await;
    other.stop_replica(usize::from(FAULTY)).await;
    copy_directory(&other.config(usize::from(FAULTY)).data, &data);
    let named = format!("replica {FAULTY} of the cluster {}", &other.layout.id.0.to_string()[..6]);
    scenario.start_and_fail(LOCAL, &[&named]).await;
    fs::remove_dir_all(&data).expect("the directory exists");
    fs::rename(&own, &data).expect("the directory exists");
    scenario.processes.start(FAULTY).expect("the replica starts");
    scenario.wait_until_caught_up().await;
}

/// S11.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_process_with_same_data_is_refused() {
    let mut scenario = Scenario::begin().await;
    let config = &scenario.cluster.layout.replicas[usize::from(FAULTY)];
    let (listen, admin) = quorate_config::ports::free(1)[0];
    let second = config.with_file_name("second.toml");
    let text = fs::read_to_string(config).expect("the file exists");
    let own = format!("\"127.0.0.1:{}\"", scenario.processes.admin(FAULTY).port());
    let text = text
        .replace(&own, &format!("\"127.0.0.1:{admin}\""))
        .replace("[log]", &format!("listen = \"127.0.0.1:{listen}\"\n[log]"));
    fs::write(&second, text).expect("a writable disk");
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    let output =
        command.args(["node", "--config"]).arg(&second).output().expect("the replica starts");
    let message = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), LOCAL, "{message}");
    let holder = scenario.processes.process(FAULTY).expect("the replica runs");
    assert!(message.contains(&format!("is in use by process {holder}")), "{message}");
    scenario.wait_until_caught_up().await;
}

/// S7, with a full file system.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root or user namespaces, to mount a file system"]
async fn replica_with_full_disk_stops_until_there_is_space() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    cluster.edit_replica_configs("[storage]", SMALL_SEGMENTS);
    let mut scenario = Scenario::begin_with(cluster, |cluster| {
        started_by(cluster, "on-a-small-disk", ON_A_SMALL_DISK)
    })
    .await;

    let process = scenario.processes.process(FAULTY).expect("the replica runs");
    let root = PathBuf::from(format!("/proc/{process}/root"));
    let data = root.join(scenario.data().strip_prefix("/").expect("an absolute path"));
    assert!(data.join("log").exists(), "{}", data.display());
    let filler = data.join("filler");
    let mut filled = fs::File::create(&filler).expect("room for a name");
    let mut filling = Ok(());
    while filling.is_ok() {
        filling = std::io::Write::write_all(&mut filled, &[1; 4096]);
    }
    drop(filled);

    // The others continue, and this replica reports the full disk.
    let processes = &scenario.processes;
    let mut number = 0u32;
    let client = &scenario.client;
    until("the replica reports a full disk", async || {
        number += 1;
        let key = (number % 4).to_be_bytes();
        client.put(&key, &[7; 100_000]).await.expect("a quorum runs");
        status_at(processes.admin(FAULTY))
            .is_some_and(|status| status.run_state == RunState::Blocked(DiskProblem::Full))
    })
    .await;
    for number in 0..5u32 {
        client.put(&number.to_be_bytes(), b"small").await.expect("a quorum runs");
    }
    wait_for_page(processes.admin(FAULTY), "/readyz?verbose", 503, "disk full").await;
    wait_for_status(&scenario.cluster.layout, |status| {
        status["health"] == "degraded" && status["advice"].to_string().contains("3 has a full disk")
    })
    .await;
    assert!(scenario.messages().contains("no room to write"), "{}", scenario.messages());

    fs::remove_file(&filler).expect("the file exists");
    scenario.wait_until_caught_up().await;
    assert_has(&scenario.messages(), &["there is room on the disk again"]);
    // It must also write checkpoints again: without replica 0, the others need its votes.
    scenario.write(30).await;
    scenario.processes.kill(0);
    scenario.wait_until_caught_up().await;
}

/// S5, for the log and for the store of states. The C compiler is the one that links Rust
/// programs.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn failed_sync_ends_node_until_restart() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    cluster.edit_replica_configs("[storage]", SMALL_SEGMENTS);
    // By default, the state is saved only after more than 100 MiB of writes.
    cluster.edit_replica_configs("[settings]", "[settings]\nreplay_bytes = \"1MiB\"");
    let directory = cluster.layout.directory.clone();
    let in_directory = |text: &str| text.replace("DIRECTORY", &directory.display().to_string());
    let source = directory.join("failing-syncs.c");
    fs::write(&source, in_directory(FAILING_SYNCS)).expect("a writable disk");
    let library = source.with_extension("so");
    let mut cc = Command::new("cc");
    cc.args(["-shared", "-fPIC", "-o"]).args([&library, &source]);
    assert!(cc.status().is_ok_and(|status| status.success()), "the C code compiles");

    let script = in_directory(WITH_FAILING_SYNCS);
    let mut scenario =
        Scenario::begin_with(cluster, |cluster| started_by(cluster, "with-failing-syncs", &script))
            .await;
    for file in [".log", "/states.redb"] {
        fs::write(directory.join("fail"), file).expect("a writable disk");
        println!("a sync of {file} fails");
        let data = scenario.data().display().to_string();
        let parts = [data.as_str(), "the disk may be failing", "then start the node again"];
        assert_ended(scenario.write_until_ended().await, LOCAL, &parts);
        assert!(!directory.join("fail").exists(), "{file}: no sync failed");
        assert!(!directory.join("again").exists(), "{file}: the replica repeated the failed sync");
        scenario.write(8).await;

        scenario.processes.start(FAULTY).expect("the replica starts");
        scenario.wait_until_caught_up().await;
        // Without replica 0, the others need its votes.
        scenario.processes.kill(0);
        scenario.write(8).await;
        scenario.wait_until_caught_up().await;
        scenario.processes.start(0).expect("the replica starts");
        for id in 0..4 {
            scenario.processes.wait_ready(id, TEST_TIMEOUT).expect("the replica serves");
            let status = status_of(&scenario.processes, id).await;
            assert!(status.evidence.is_empty(), "{file}: {:?}", status.evidence);
        }
    }
}

/// K6: clients, strangers and admin connections each try to take more files than the replica has.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn connections_leave_files_for_the_log() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    let config = &cluster.layout.replicas[usize::from(FAULTY)];
    replace_in_file(config, "[storage]", SMALL_SEGMENTS);
    let mut scenario = Scenario::begin_with(cluster, |cluster| {
        started_by(cluster, "with-64-files", WITH_64_FILES)
    })
    .await;
    let listen = scenario.cluster.config(usize::from(FAULTY)).listen_address().expect("an address");
    let endpoint = scenario.cluster.client_endpoint(1);
    let mut clients = Vec::new();
    let mut strangers = Vec::new();
    while let Ok(connection) = within("a handshake", endpoint.dial(ReplicaId(FAULTY))).await {
        clients.push(connection);
    }
    for address in [listen, scenario.processes.admin(FAULTY)].repeat(64) {
        strangers.push(
            within("a connection", TcpStream::connect(address)).await.expect("the replica listens"),
        );
    }
    let last = scenario.segments().pop();
    until("the replica opens another log file", async || {
        scenario.client.put(b"key", &[7; 10_000]).await.expect("a quorum runs");
        scenario.processes.require_alive(FAULTY).expect("the replica runs");
        scenario.segments().pop() > last
    })
    .await;
    scenario.wait_until_caught_up().await;
    assert!(!scenario.messages().contains("Too many open files"), "{}", scenario.messages());
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn node_without_file_descriptors_asks_for_a_restart() {
    let mut scenario = Scenario::begin().await;
    let process = scenario.processes.process(FAULTY).expect("the replica runs");
    let none = Rlimit { current: Some(0), maximum: Some(0) };
    rustix::process::prlimit(Pid::from_raw(process.cast_signed()), Resource::Nofile, none)
        .expect("a process of this test");
    assert_ended(scenario.write_until_ended().await, TEMPORARY, &["no file descriptor is left"]);
    scenario.processes.start(FAULTY).expect("the replica starts");
    scenario.wait_until_caught_up().await;
}

/// A running cluster of four processes, and a client.
struct Scenario {
    cluster: Cluster,
    processes: ReplicaProcesses,
    client: KeyValueClient,
}

impl Scenario {
    /// Starts four replicas with small log segments, and fills their disks.
    async fn begin() -> Scenario {
        let cluster = Cluster::create_files(frequent_checkpoints());
        cluster.edit_replica_configs("[storage]", SMALL_SEGMENTS);
        Scenario::begin_with(cluster, replica_processes).await
    }

    async fn begin_with(
        cluster: Cluster,
        create_processes: impl Fn(&Cluster) -> ReplicaProcesses,
    ) -> Scenario {
        let processes = create_processes(&cluster);
        let client = cluster.client(0).await;
        let mut scenario = Scenario { cluster, processes, client };
        scenario.processes.start_all();
        scenario.write(30).await;
        scenario.wait_until_caught_up().await;
        scenario
    }

    async fn write(&self, count: u32) {
        for number in 0..count {
            let key = format!("key {number}");
            self.client.put(key.as_bytes(), b"value").await.expect("written");
        }
    }

    fn data(&self) -> PathBuf {
        self.cluster.config(usize::from(FAULTY)).data
    }

    /// The files of the log, the oldest first.
    fn segments(&self) -> Vec<PathBuf> {
        let paths = fs::read_dir(self.data().join("log"))
            .expect("a log")
            .map(|name| name.expect("a name").path());
        let mut segments: Vec<PathBuf> =
            paths.filter(|path| path.extension().is_some_and(|end| end == "log")).collect();
        segments.sort();
        segments
    }

    /// The node's log messages.
    fn messages(&self) -> String {
        fs::read_to_string(self.processes.log(FAULTY)).expect("the log exists")
    }

    /// Starts the replica, which must end by itself. See [`assert_ended`].
    async fn start_and_fail(&mut self, code: Option<i32>, parts: &[&str]) {
        self.processes.start(FAULTY).expect("the replica starts");
        self.wait_until_ended(code, parts).await;
    }

    async fn wait_until_ended(&mut self, code: Option<i32>, parts: &[&str]) {
        let has_ended = async || self.processes.require_alive(FAULTY).err();
        assert_ended(until_some("the replica ends", has_ended).await, code, parts);
    }

    /// The others keep executing writes, until this replica ends.
    #[cfg(target_os = "linux")]
    async fn write_until_ended(&mut self) -> ProcessError {
        until_some("the replica ends", async || {
            self.client.put(b"key", &[7; 10_000]).await.expect("a quorum runs");
            self.processes.require_alive(FAULTY).err()
        })
        .await
    }

    /// Waits until the replica votes and has executed everything.
    async fn wait_until_caught_up(&mut self) {
        let last = self.client.put(b"last", b"value").await.expect("written").seq;
        let processes = &mut self.processes;
        until("the replica has caught up", async || {
            processes.require_alive(FAULTY).expect("the replica runs");
            status_at(processes.admin(FAULTY))
                .is_some_and(|status| status.is_voting() && status.executed >= last)
        })
        .await;
    }

    /// Follows the advice in the message: starts the replica without data, and with a permit.
    async fn recover(&mut self) {
        fs::remove_dir_all(self.data()).expect("the directory exists");
        let recover = format!("member recover --config config/replica-{FAULTY}.toml");
        crate::support::expect_exit(&self.cluster.layout, 0, &recover);
        self.processes.start(FAULTY).expect("the replica starts");
        self.wait_until_caught_up().await;
    }
}

/// Requires that the replica has ended with this exit code, and these parts in its last messages.
fn assert_ended(ended: ProcessError, code: Option<i32>, parts: &[&str]) {
    let ProcessError::Ended { status, tail, .. } = ended else { panic!("{ended:?}") };
    assert_eq!(status.code(), code, "{tail}");
    assert_has(&tail, parts);
}

/// Changes one byte of a file.
fn flip(path: &Path, at: usize) {
    let mut bytes = fs::read(path).expect("the file exists");
    bytes[at] ^= 0x55;
    fs::write(path, bytes).expect("a writable disk");
}

/// Replicas in processes that are started by this script.
fn started_by(cluster: &Cluster, name: &str, script: &str) -> ReplicaProcesses {
    let data = cluster.config(usize::from(FAULTY)).data;
    let script = script
        .replace("DATA", &data.display().to_string())
        .replace("PROGRAM", env!("CARGO_BIN_EXE_quorate"));
    let program = cluster.layout.directory.join(name);
    fs::write(&program, script).expect("a writable disk");
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))
        .expect("a permitted operation");
    ReplicaProcesses::new(program, cluster.layout.clone())
}

/// Runs replica 3 with its data on a small file system of its own. The others run as usual.
#[cfg(target_os = "linux")]
const ON_A_SMALL_DISK: &str = r#"#!/bin/sh
case "$*" in
*replica-3.toml*)
    exec unshare -rm sh -c '
        mkdir -p "$0" && mount -t tmpfs -o size=24m,mode=700 none "$0" && exec "$@"
    ' DATA PROGRAM "$@" ;;
*) exec PROGRAM "$@" ;;
esac
"#;

/// Runs replica 3 with its keys on a read-only mount, like a container's secret.
const WITH_READ_ONLY_KEYS: &str = r#"#!/bin/sh
case "$*" in
*replica-3.toml*) exec unshare -rm sh -c 'mount --bind -o ro "$0" "$0" && exec "$@"' KEYS PROGRAM "$@" ;;
*) exec PROGRAM "$@" ;;
esac
"#;

/// Runs replica 3 with a hard limit of open files. The others run as usual.
const WITH_64_FILES: &str = r#"#!/bin/sh
case "$*" in *replica-3.toml*) ulimit -n 64 ;; esac
exec PROGRAM "$@"
"#;

/// Makes one sync fail. The file `fail` holds the end of the path that the sync must have, and is
/// removed by the failing sync. Later syncs of the same path create the file `again`.
#[cfg(target_os = "linux")]
const FAILING_SYNCS: &str = r#"
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static int ends(const char *path, const char *end) {
    size_t length = strlen(path), wanted = strlen(end);
    return wanted > 0 && length >= wanted && strcmp(path + length - wanted, end) == 0;
}

static int fails(int file) {
    static char failed[4096];
    char link[64], path[4096] = "", end[64] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (readlink(link, path, sizeof path - 1) < 0) return 0;
    if (failed[0] && strcmp(path, failed) == 0)
        close(open("DIRECTORY/again", O_CREAT | O_WRONLY, 0600));
    int trigger = open("DIRECTORY/fail", O_RDONLY);
    if (trigger < 0) return 0;
    ssize_t count = read(trigger, end, sizeof end - 1);
    close(trigger);
    if (count < 0 || !ends(path, end) || unlink("DIRECTORY/fail") != 0) return 0;
    strcpy(failed, path);
    errno = EIO;
    return 1;
}

int fsync(int file) { return fails(file) ? -1 : (int)syscall(SYS_fsync, file); }
int fdatasync(int file) { return fails(file) ? -1 : (int)syscall(SYS_fdatasync, file); }
"#;

/// Runs replica 3 with the failing syncs. The others run as usual.
#[cfg(target_os = "linux")]
const WITH_FAILING_SYNCS: &str = r#"#!/bin/sh
case "$*" in
*replica-3.toml*) LD_PRELOAD=DIRECTORY/failing-syncs.so exec PROGRAM "$@" ;;
*) exec PROGRAM "$@" ;;
esac
"#;
