//! Shorthands for the testkit's clusters, and for the commands that tests run against them.

use bytes::Bytes;
use quorate_client::internal::ClientConfig;
use quorate_client::{ClientBuilder, KeyValueClient};
use quorate_config as config;
use quorate_config::{InitOptions, Layout, Ports};
use quorate_core::crypto::SecretKey;
use quorate_core::types::{ClientId, Digest, Epoch, ProcessId, ReplicaId, Seq, SessionId, Span};
use quorate_core::wire;
use quorate_kv::{KvOperation, LeaseId, Put};
use quorate_message::{Parameters, PeerMessage};
use quorate_net::node_status::NodeStatus;
use quorate_net::{Connection, ConnectionLimits, Endpoint};
use quorate_node::internal::ReplicaConfig;
use quorate_node::{Node, NodeBuilder};
use quorate_storage as storage;
use quorate_storage::Storage;
use quorate_testkit::ClusterBuilder;
use quorate_testkit::internal::http::{self, Response};
use quorate_testkit::internal::{Processes, admin};
use std::collections::BTreeMap;
use std::fs;
use std::future::Future;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

/// Ends a test that hangs. Results must not depend on it, since a busy machine is slow.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(300);

/// The session of the requests that tests sign themselves.
pub const SESSION: SessionId = SessionId::first(ProcessId(0));

/// Waits for a future. After the timeout, panics with the description.
pub async fn within<T>(description: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(TEST_TIMEOUT, future).await {
        Ok(value) => value,
        Err(_) => panic!("timeout after {TEST_TIMEOUT:?}: {description}"),
    }
}

/// Pause between two checks of a condition.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits until a condition holds.
pub async fn until(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    within(description, async {
        while !condition().await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    })
    .await;
}

/// Repeats `find` until it returns a value.
pub async fn until_some<T>(description: &str, mut find: impl AsyncFnMut() -> Option<T>) -> T {
    let mut found = None;
    until(description, async || {
        found = find().await;
        found.is_some()
    })
    .await;
    found.expect("awaited above")
}

/// Like [`until_some`], in tests without a runtime.
pub fn until_found<T>(description: &str, mut find: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        if let Some(found) = find() {
            return found;
        }
        assert!(Instant::now() < deadline, "timeout after {TEST_TIMEOUT:?}: {description}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The status at this admin address, if the replica answers.
pub fn status_at(admin: SocketAddr) -> Option<NodeStatus> {
    tokio::task::block_in_place(|| admin::status(admin)).ok()
}

/// Asks a replica for its status until it answers. On a busy machine, that may take a while.
pub async fn status_of(processes: &Processes, id: u16) -> NodeStatus {
    until_some("a status", async || status_at(processes.admin(id))).await
}

/// Encodes a message between replicas in the first epoch.
pub fn peer_frame(message: &PeerMessage) -> Bytes {
    message.to_frame(Epoch::FIRST).into()
}

/// Encodes a message between a client and a replica.
pub fn frame(message: &impl bincode::Encode) -> Bytes {
    wire::encode(message).into()
}

/// Requires that the replica closes the connection, and sends no further frame.
pub async fn require_closed(connection: &mut Connection) {
    let end = within("the replica closes the connection", connection.reader.next()).await;
    assert!(!matches!(end, Ok(Some(_))), "{end:?}");
}

#[track_caller]
pub fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in: {text}");
    }
}

pub fn frequent_checkpoints() -> Parameters {
    Parameters {
        checkpoint_interval: 8,
        window: 32,
        recovery_spacing: Span::ZERO,
        ..Parameters::recommended()
    }
}

/// The testkit's options, with two clients.
pub fn builder(parameters: Parameters) -> ClusterBuilder {
    quorate_testkit::Cluster::builder().clients(2).parameters(parameters)
}

/// A cluster of the testkit, whose errors panic. So does a divergence, when it is dropped.
pub struct Cluster {
    pub kit: quorate_testkit::Cluster,
    pub layout: Layout,
    /// The seeds of the first voting keys. The replicas delete the files.
    seeds: Vec<[u8; 32]>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            assert_eq!(self.kit.take_divergence(), None);
        }
    }
}

impl Cluster {
    /// Creates the files, and starts no replica.
    pub fn create(builder: ClusterBuilder) -> Cluster {
        let kit = builder.create().expect("valid options");
        let layout = kit.layout().clone();
        let seed = |path: &PathBuf| {
            let keys = ReplicaConfig::load(path).expect("a valid configuration").keys();
            *keys.expect("valid keys").first.expect("no replica has run").seed()
        };
        let seeds = layout.replicas.iter().map(seed).collect();
        Cluster { kit, layout, seeds }
    }

    /// Creates the files of four replicas, and starts none.
    pub fn create_files(parameters: Parameters) -> Cluster {
        Cluster::create(builder(parameters))
    }

    /// Like [`Cluster::create_files`], with these ports.
    pub fn create_files_at(parameters: Parameters, ports: Vec<(u16, u16)>) -> Cluster {
        let ports = Ports::Given(ports);
        Cluster::create_files_with(InitOptions { ports, parameters, ..InitOptions::default() })
    }

    /// Like [`Cluster::create_files`], with this number of clients.
    pub fn create_files_for_clients(clients: u32) -> Cluster {
        Cluster::create(builder(Parameters::recommended()).clients(clients))
    }

    /// Like [`Cluster::create_files`], with these options.
    pub fn create_files_with(options: InitOptions) -> Cluster {
        Cluster::create(quorate_testkit::Cluster::builder().init_options(options))
    }

    /// Creates and starts four replicas.
    pub async fn start(parameters: Parameters) -> Cluster {
        Cluster::start_with(builder(parameters)).await
    }

    /// Unlike the testkit's `start`, it does not wait until the replicas are ready.
    pub async fn start_with(builder: ClusterBuilder) -> Cluster {
        let mut cluster = Cluster::create(builder);
        for id in 0..4 {
            cluster.start_replica(id).await;
        }
        cluster
    }

    pub fn config(&self, id: usize) -> ReplicaConfig {
        ReplicaConfig::load(&self.layout.replicas[id]).expect("a valid configuration")
    }

    /// Replaces text in the configuration of each replica. See [`replace_in_file`].
    pub fn edit_replica_configs(&self, old: &str, new: &str) {
        for config in &self.layout.replicas {
            replace_in_file(config, old, new);
        }
    }

    /// The voting key of a replica in the first epoch.
    pub fn voting_key(&self, id: usize) -> SecretKey {
        SecretKey::from_seed(&self.seeds[id])
    }

    pub fn node_builder(&self, id: usize) -> NodeBuilder {
        self.kit.node_builder(id as u16).expect("valid keys")
    }

    pub async fn start_replica(&mut self, id: usize) {
        self.start_node(id, self.node_builder(id)).await;
    }

    pub async fn start_node(&mut self, id: usize, node: NodeBuilder) {
        self.kit.start_node(id as u16, node).await.expect("the replica starts");
    }

    /// Stops a replica regularly.
    pub async fn stop_replica(&mut self, id: usize) {
        within("a replica stops", self.take_node(id).stop()).await.expect("a regular stop");
    }

    pub fn node(&self, id: usize) -> &Node {
        self.kit.nodes().get(&(id as u16)).expect("the replica runs")
    }

    pub fn take_node(&mut self, id: usize) -> Node {
        self.kit.nodes_mut().remove(&(id as u16)).expect("the replica runs")
    }

    pub fn client_config(&self, client: usize) -> ClientConfig {
        ClientConfig::load(&self.layout.clients[client]).expect("a valid configuration")
    }

    pub fn client_builder(&self, client: usize) -> ClientBuilder {
        self.kit.client_builder(client as u32).expect("a valid configuration").timeout(TEST_TIMEOUT)
    }

    /// An endpoint with the TLS key of a replica.
    pub fn replica_endpoint(&self, id: usize) -> Endpoint {
        let config = self.config(id);
        let identity = config.keys().expect("valid keys").identity;
        Endpoint::new(config.directory, identity, ConnectionLimits::default())
            .expect("a listed identity")
    }

    /// An endpoint with the TLS key of a client.
    pub fn client_endpoint(&self, client: usize) -> Endpoint {
        let config = self.client_config(client);
        let identity = config.keys().expect("valid keys").identity;
        Endpoint::new(config.directory, identity, ConnectionLimits::default())
            .expect("a listed identity")
    }

    pub async fn client(&self, client: usize) -> KeyValueClient {
        connect(self.client_builder(client)).await
    }

    /// A client with a timeout of half a second.
    pub async fn client_with_short_timeout(&self, client: usize) -> KeyValueClient {
        connect(self.client_builder(client).timeout(Duration::from_millis(500))).await
    }

    /// Waits until all running replicas vote and have executed up to this number.
    pub async fn wait_until_executed(&self, executed: u64) {
        for node in self.kit.nodes().values() {
            let has_executed =
                |status: &NodeStatus| status.is_voting() && status.executed >= executed;
            within("a replica catches up", node.wait_for(has_executed)).await;
        }
    }

    /// Waits until all running replicas are in one view and no view-change timer runs. Returns
    /// the view.
    pub async fn wait_until_idle(&self) -> u64 {
        until_some("all replicas are idle in one view", async || {
            let statuses: Vec<_> = self.kit.nodes().values().map(Node::status).collect();
            let first = statuses.first().map(|status| status.view);
            let is_idle = |status: &NodeStatus| status.active && status.view_change_timer.is_none();
            first.filter(|view| {
                statuses.iter().all(|status| is_idle(status) && status.view == *view)
            })
        })
        .await
    }
}

pub async fn connect(builder: ClientBuilder) -> KeyValueClient {
    KeyValueClient::new(builder.connect().await.expect("a valid configuration"))
}

/// Replicas in processes of their own. If the test fails, it prints their status and their last
/// log lines.
pub struct ReplicaProcesses(Processes);

impl Deref for ReplicaProcesses {
    type Target = Processes;

    fn deref(&self) -> &Processes {
        &self.0
    }
}

impl DerefMut for ReplicaProcesses {
    fn deref_mut(&mut self) -> &mut Processes {
        &mut self.0
    }
}

impl Drop for ReplicaProcesses {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for id in self.ids() {
            let status = admin::status(self.admin(id));
            println!("replica {id}, when the test failed: {status:?}");
            let log = fs::read_to_string(self.log(id)).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            println!("{}", lines[lines.len().saturating_sub(60)..].join("\n"));
        }
    }
}

impl ReplicaProcesses {
    /// Prepares one process of this program for each replica, and starts none.
    pub fn new(program: impl Into<PathBuf>, layout: Layout) -> ReplicaProcesses {
        ReplicaProcesses(Processes::new(program.into(), layout).expect("a valid configuration"))
    }

    pub fn start_each(&mut self, ids: &[u16]) {
        for id in ids {
            self.start(*id).expect("the replica starts");
        }
    }

    pub fn start_all(&mut self) {
        self.start_each(&Vec::from_iter(self.ids()));
    }

    pub fn kill_all(&mut self) {
        for id in self.ids() {
            self.kill(id);
        }
    }

    pub fn require_all_alive(&mut self) {
        for id in self.ids() {
            self.require_alive(id).expect("the replica runs");
        }
    }

    /// Waits until each replica has executed up to this number.
    pub fn wait_until_executed(&self, seq: u64) {
        for id in self.ids() {
            let status = || status_at(self.admin(id));
            until_found("a replica catches up", || {
                status().filter(|status| status.executed >= seq)
            });
        }
    }

    /// A command of client 0.
    pub fn command(&self, arguments: &[&str]) -> Command {
        self.command_of(ClientId(0), arguments)
    }

    pub fn command_of(&self, client: ClientId, arguments: &[&str]) -> Command {
        let mut command = quorate();
        command.args(arguments).arg("--config").arg(&self.layout().clients[client.0 as usize]);
        command.arg("--timeout").arg(format!("{}s", TEST_TIMEOUT.as_secs()));
        command
    }

    /// Runs a command of client 0 in the cluster's directory. It must succeed. Returns its JSON
    /// output.
    pub fn json(&self, line: &str) -> serde_json::Value {
        let output = self.expect(0, &format!("{line} -o json"));
        serde_json::from_str(&output).expect("one object")
    }

    /// Runs a command of client 0 in the cluster's directory. See [`expect_exit`].
    pub fn expect(&self, code: i32, line: &str) -> String {
        let timeout = TEST_TIMEOUT.as_secs();
        let line = format!("{line} --config config/client-0.toml --timeout {timeout}s");
        expect_exit(self.layout(), code, &line)
    }

    /// Runs a `new` command. Returns the arguments that pass its request file, and confirm it.
    pub fn request(&self, line: &str) -> String {
        let written = self.json(line);
        let field = |name: &str| written[name].as_str().expect("a text");
        format!("{} --fingerprint {}", field("file"), field("fingerprint"))
    }

    /// Runs a command of client 0 until it ends.
    pub fn run(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().expect("the binary starts")
    }
}

/// A process that is killed when it is dropped.
pub struct Background(pub Child);

impl Background {
    pub fn spawn(command: &mut Command) -> Background {
        Background(command.spawn().expect("the program starts"))
    }

    /// Also returns the lines of the standard output.
    pub fn with_lines(command: &mut Command) -> (Background, impl Iterator<Item = String> + use<>) {
        let mut process = Background::spawn(command.stdout(Stdio::piped()));
        let output = BufReader::new(process.0.stdout.take().expect("a pipe"));
        (process, output.lines().map(|line| line.expect("text")))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // An error means that the process has ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The peak memory of a process, in bytes.
#[cfg(target_os = "linux")]
pub fn peak_memory(process: u32) -> u64 {
    let text = fs::read_to_string(format!("/proc/{process}/status")).expect("the process runs");
    let line = text.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("a peak");
    let kib: u64 = line.trim().trim_end_matches(" kB").parse().expect("a number");
    kib << 10
}

/// Whether the replicas are built without optimization.
pub fn is_debug_build() -> bool {
    Path::new(env!("CARGO_BIN_EXE_quorate")).ends_with("debug/quorate")
}

/// A command that runs the binary.
pub fn quorate() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.env_remove("QUORATE_CONFIG");
    command
}

/// Runs the binary in a directory until it ends.
pub fn run_in(directory: &Path, line: &str) -> Output {
    let output = quorate().current_dir(directory).args(line.split_whitespace()).output();
    output.expect("the binary starts")
}

/// Runs the binary in the cluster's directory, and requires an exit code. Returns the standard
/// output after a success, else the error message.
pub fn expect_exit(layout: &Layout, code: i32, line: &str) -> String {
    let output = run_in(&layout.directory, line);
    assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    String::from_utf8_lossy(if code == 0 { &output.stdout } else { &output.stderr }).into_owned()
}

/// Creates four replicas, and starts each in a process of its own.
pub fn cluster_of_processes(parameters: Parameters) -> (Cluster, ReplicaProcesses) {
    let cluster = Cluster::create_files(parameters);
    let processes = start_processes(&cluster, &[0, 1, 2, 3]);
    (cluster, processes)
}

/// Starts these replicas in processes of their own.
pub fn start_processes(cluster: &Cluster, ids: &[u16]) -> ReplicaProcesses {
    let mut processes = replica_processes(cluster);
    processes.start_each(ids);
    processes
}

/// Prepares one process for each replica, and starts none.
pub fn replica_processes(cluster: &Cluster) -> ReplicaProcesses {
    ReplicaProcesses::new(env!("CARGO_BIN_EXE_quorate"), cluster.layout.clone())
}

/// Replaces text that occurs exactly once in a file.
pub fn replace_in_file(path: &Path, old: &str, new: &str) {
    let text = fs::read_to_string(path).expect("the file exists");
    assert_eq!(text.matches(old).count(), 1, "{old} in {}", path.display());
    fs::write(path, text.replace(old, new)).expect("a writable disk");
}

/// Makes a configuration accept the `cluster.toml` beside it, instead of this cluster.
pub fn pin_new_cluster(config: &Path, old: &Layout) {
    let file = config::ClusterFile::load(&config.with_file_name("cluster.toml"));
    replace_in_file(config, &old.id.0.to_string(), &file.expect("a valid file").id().0.to_string());
}

/// Copies a directory with its content and its permissions.
pub fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a writable disk");
    let mode = fs::metadata(from).expect("the file exists").permissions();
    fs::set_permissions(to, mode).expect("a permitted operation");
    for entry in fs::read_dir(from).expect("the file exists") {
        let path = entry.expect("a name").path();
        let target = to.join(path.file_name().expect("a file name"));
        if path.is_dir() {
            copy_directory(&path, &target);
        } else {
            fs::copy(&path, target).expect("a writable disk");
        }
    }
}

/// The content of all files below a directory.
pub fn contents_of(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            files.extend(contents_of(&path));
        } else {
            files.insert(path.clone(), fs::read(path).expect("a file"));
        }
    }
    files
}

/// The digests of all states on the disk of a stopped replica.
pub fn stored_states(cluster: &Cluster, id: usize) -> BTreeMap<Seq, Digest> {
    let config = cluster.config(id);
    let identity = storage::DiskOwner {
        cluster: config.directory.cluster(),
        replica: ReplicaId(u16::try_from(id).expect("four")),
    };
    let options = storage::StorageOptions {
        segment_bytes: config.storage.segment_bytes,
        ..storage::StorageOptions::default()
    };
    let opened = Storage::open(&config.data, identity, options, |_| ());
    let (_, found) = opened.expect("a regular stop");
    found.disk.states.iter().map(|(seq, tree)| (*seq, tree.digest())).collect()
}

/// Sends an HTTP request such as `GET /status`, with exactly these headers.
pub fn send_http(address: SocketAddr, line: &str, headers: &str, body: &[u8]) -> Response {
    let send = || http::request(address, line, headers, body, TEST_TIMEOUT);
    tokio::task::block_in_place(send).unwrap_or_else(|error| panic!("{line}: {error}"))
}

/// A put that attaches its key to a lease which the test has granted without a `Lease`.
pub fn leased(key: &[u8], value: &[u8], lease: LeaseId) -> KvOperation {
    let value = Some(value.into());
    let put = Put { key: key.into(), value, lease: Some(lease), returns_previous: false };
    KvOperation::Do(quorate_kv::Action::Put(put))
}
