//! Many processes with the keys of one client.

use crate::support::{
    Background, Cluster, TEST_TIMEOUT, cluster_of_processes, expect_exit, quorate, until, within,
};
use quorate_client::Error;
use quorate_core::types::Span;
use quorate_kv::{LeaseId, LeaseOperation};
use quorate_message::Parameters;
use quorate_state::SessionRefusal;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::task::{JoinSet, spawn_blocking};

/// All files below a directory, except those of the replicas.
fn client_files(directory: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(directory)
        .expect("a directory")
        .map(|entry| entry.expect("a name").path());
    let mut files: Vec<PathBuf> = paths
        .flat_map(|path| if path.is_dir() { client_files(&path) } else { vec![path] })
        .filter(|path| {
            path.file_name().is_some_and(|name| name.to_string_lossy().contains("client"))
        })
        .collect();
    files.sort();
    files
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn commands_share_one_configuration_and_write_no_files() {
    let (cluster, processes) = cluster_of_processes(Parameters::recommended());
    let files = client_files(&cluster.layout.directory);
    let mut watch = processes.command(&["watch", "k", "--from-revision", "1"]);
    let (watch, mut lines) = Background::with_lines(&mut watch);
    // The second put runs while the watch is certainly connected.
    for value in ["one", "two"] {
        processes.expect(0, &format!("put k {value}"));
        assert!(lines.next().expect("a change").ends_with(value));
    }
    drop(watch);

    let timeout = format!("{}s", TEST_TIMEOUT.as_secs());
    let mut lock = quorate();
    lock.env("QUORATE_CONFIG", &cluster.layout.clients[0]);
    lock.args(["lock", "job", "--timeout", &timeout, "--", env!("CARGO_BIN_EXE_quorate")]);
    let output =
        lock.args(["put", "a", "b", "--timeout", &timeout]).output().expect("the binary starts");
    assert!(output.status.success(), "{output:?}");
    assert_eq!(processes.expect(0, "get a").trim(), "b");
    assert_eq!(client_files(&cluster.layout.directory), files);
}

/// CL-2: all clients are connected together, and use the same request numbers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn sixty_four_clients_use_one_key_together() {
    let cluster = Cluster::start(Parameters::recommended()).await;
    let mut tasks = JoinSet::new();
    for _ in 0..64 {
        let client = cluster.client(0).await;
        tasks.spawn(async move {
            let first = client.put(b"key", b"same").await.expect("written").revision;
            (first, client)
        });
    }
    let mut revisions = Vec::new();
    let clients = within("all writes", tasks.join_all()).await;
    for (first, client) in &clients {
        revisions.extend([*first, client.put(b"key", b"same").await.expect("written").revision]);
    }
    revisions.sort_unstable();
    assert_eq!(revisions, (2..2 + 128).collect::<Vec<_>>(), "each write once, with its own result");
}

/// CL-13: each write evicts the other client's session.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn evicted_client_continues() {
    let cluster =
        Cluster::start(Parameters { client_sessions: 1, ..Parameters::recommended() }).await;
    let client = cluster.client(0).await;
    let sibling = cluster.client(0).await;
    let write =
        async |client: &quorate_client::KeyValueClient| match client.put(b"key", b"value").await {
            Ok(_) => true,
            Err(Error::Unknown { declined: Some(SessionRefusal::Expired), .. }) => false,
            Err(other) => panic!("{other}"),
        };
    // On a slow machine, the client may be idle, and then starts a new session by itself.
    until("an expiry", async || {
        while !write(&client).await {}
        while !write(&sibling).await {}
        !write(&client).await
    })
    .await;
    assert!(write(&client).await, "the next write uses a new session");
}

/// CL-15: the busy client writes between any two commands. A killed command's request may come
/// late.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn commands_that_exit_or_are_killed_do_not_disturb_a_busy_client() {
    const COMMANDS: u64 = 40;
    let (cluster, processes) =
        cluster_of_processes(Parameters { client_sessions: 12, ..Parameters::recommended() });
    let busy = cluster.client(0).await;
    let mut writes = 0;
    for turn in 0..COMMANDS {
        let mut put = processes.command(&["put", "other", "value"]);
        let command = spawn_blocking(move || {
            let mut put = put.stdout(Stdio::null()).spawn().expect("the binary starts");
            let is_killed = turn % 4 == 3;
            if is_killed {
                // Any moment will do.
                std::thread::sleep(Duration::from_millis(2 * turn));
                put.kill().expect("it has not been awaited");
            }
            put.wait().expect("it has started").success() || is_killed
        });
        loop {
            busy.put(b"busy", b"value").await.expect("its session stays");
            writes += 1;
            if command.is_finished() {
                break;
            }
        }
        assert!(command.await.expect("no panic"), "command {turn} failed");
    }
    let found = busy.get(b"busy").await.expect("read").expect("written");
    assert_eq!(found.version, writes);
}

/// SC-4: the primary takes one of these puts in eight seconds, and they fill all queues of the
/// process.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_renewal_overtakes_data_that_is_held_back() {
    let (cluster, _processes) = cluster_of_processes(Parameters::recommended());
    let limit = "client rights client-0 --allow rw: --max-rate 1 --admin-key keys/admin-0.key";
    expect_exit(&cluster.layout, 0, &format!("{limit} --config config/client-0.toml"));
    let client = cluster.client(0).await;
    client.lease(LeaseOperation::Grant(LeaseId(7), Span::seconds(3_600))).await.expect("a lease");
    let mut puts = JoinSet::new();
    for client in vec![client.clone(); 160] {
        puts.spawn(async move { client.put(b"key", &vec![0; 512 << 10]).await });
    }
    puts.join_next().await;
    within("the renewal", client.lease(LeaseOperation::KeepAlive(LeaseId(7))))
        .await
        .expect("the lease");
    assert!(std::iter::from_fn(|| puts.try_join_next()).count() < 20);
}
