//! Connections to a node: invalid messages, refused principals, and the pages for operators.

use crate::support::{
    Cluster, TEST_TIMEOUT, cluster_of_processes, frame, frequent_checkpoints, peer_frame,
    pin_new_cluster, replace_in_file, require_closed, send_http, start_processes, until, within,
};
use bytes::Bytes;
use quorate_client::Error;
use quorate_core::crypto::{SecretKey, Signer};
use quorate_core::types::{ClientId, Digest, Nonce, ReplicaId, Seq, View};
use quorate_message::{ActiveEpoch, ClientMessage, Parameters, PeerMessage, Prepare, Signed};
use quorate_net::node_status::NodeStatus;
use quorate_net::{
    Connection, ConnectionLimits, ConnectionRefusal, DialError, Endpoint, Identity, Principal,
};
use quorate_node::internal::Interceptor;
use quorate_testkit::internal::admin;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, mpsc};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_reports_health_status_and_metrics() {
    let mut cluster = Cluster::start(frequent_checkpoints()).await;
    let client = cluster.client(0).await;
    for number in 0..20u8 {
        client.put(b"key", &[number]).await.expect("written");
    }
    cluster.wait_until_executed(20).await;
    let admin = cluster.node(1).admin_address();
    assert_eq!(ask(admin, "/livez").0, 200);
    let is_ready = async || ask(admin, "/readyz") == (200, "ready\n".to_owned());
    until("the node is ready", is_ready).await;
    let has_checkpoint = |status: &NodeStatus| status.stable > 0;
    within("a checkpoint", cluster.node(1).wait_for(has_checkpoint)).await;

    let (code, status) = ask(admin, "/status");
    assert_eq!(code, 200);
    let status: NodeStatus = serde_json::from_str(&status).expect("a status");
    let role = if status.primary == 1 { "primary" } else { "backup" };
    assert_eq!((status.id, status.role.to_string().as_str()), (1, role));
    assert_eq!(status.peers.len(), 3);
    assert!(status.executed >= 20);
    assert!(status.stable_certificate.is_some());

    let (code, metrics) = ask(admin, "/metrics");
    assert_eq!(code, 200);
    for name in [
        "quorate_executed_seq ",
        "quorate_log_sync_seconds_count",
        "quorate_consensus_phase_seconds_count",
        "quorate_service{name=\"revision\"} ",
    ] {
        assert!(metrics.lines().any(|line| line.starts_with(name)), "{name}\n{metrics}");
    }
    assert_eq!(ask(admin, "/evidence"), (200, "[]".to_owned()));

    for id in [0, 2, 3] {
        cluster.stop_replica(id).await;
    }
    until("the node reports too few replicas", async || {
        let (code, reasons) = ask(admin, "/readyz?verbose");
        code == 503 && reasons.contains("are needed")
    })
    .await;
}

/// A web page could otherwise read them through an operator's browser, if its host name leads to
/// this address.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operator_pages_are_served_only_under_allowed_host_names() {
    let mut cluster = Cluster::create_files(frequent_checkpoints());
    replace_in_file(
        &cluster.layout.replicas[0],
        "# admin_allowed_hosts = []",
        "admin_allowed_hosts = [\"node-0.example\"]",
    );
    cluster.start_replica(0).await;
    let admin = cluster.node(0).admin_address();
    for host in ["127.0.0.1:7200", "[::1]:7200", "LocalHost", "node-0.example:7200"] {
        assert_eq!(ask_as(host, admin, "/livez"), (200, "alive\n".to_owned()), "{host}");
    }
    for host in ["evil.example", "127.0.0.1.evil.example:7200", "localhost@evil.example", ""] {
        for page in ["/status", "/evidence", "/metrics", "/nothing"] {
            let (code, text) = ask_as(host, admin, page);
            assert_eq!(code, 403, "{host:?} {page}: {text}");
            assert!(text.contains("admin_allowed_hosts"), "{text}");
        }
    }
}

/// D2, B3: other connections are not affected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_that_sends_garbage_is_disconnected_and_counted() {
    let mut cluster = Cluster::start(Parameters::recommended()).await;
    cluster.stop_replica(3).await;
    let mut faulty = as_replica(&cluster, 3, 1).await;
    faulty.writer.write(&[Bytes::from_static(b"garbage")]).await.expect("an open connection");
    require_closed(&mut faulty).await;
    let admin = cluster.node(1).admin_address();
    wait_for_metric(admin, |line| {
        line.starts_with("quorate_rejected_messages_total{")
            && line.contains("replica 3")
            && line.contains("malformed")
    })
    .await;
    let client = cluster.client(0).await;
    client.put(b"key", b"value").await.expect("a quorum runs");
}

/// B3: a correct replica forwards no message with a bad signature, so the sender itself is
/// faulty. It may connect again after a while.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_that_sends_bad_signature_is_disconnected_and_may_return() {
    let mut cluster = Cluster::start(Parameters::recommended()).await;
    cluster.stop_replica(3).await;
    let config = cluster.config(3);
    let by = ReplicaId(3);
    let vote = Prepare { view: View(0), seq: Seq(1), digest: Digest::default(), by };
    let good = Signed::sign(vote, &config.directory.cluster(), &cluster.voting_key(3));
    let forged = Signed { body: Prepare { seq: Seq(2), ..vote }, signature: good.signature };
    let mut faulty = as_replica(&cluster, 3, 1).await;
    let forged = peer_frame(&PeerMessage::Prepare(forged));
    faulty.writer.write(&[forged]).await.expect("an open connection");
    require_closed(&mut faulty).await;
    let admin = cluster.node(1).admin_address();
    wait_for_metric(admin, |line| line.contains("replica 3") && line.contains("bad_signature"))
        .await;
    wait_for_metric(admin, |line| {
        line.contains("closed_connections") && line.contains("bad_signature")
    })
    .await;
    // The status arrives on a later connection.
    cluster.start_replica(3).await;
    let has_sent_status = |status: &quorate_net::node_status::NodeStatus| {
        status.peers.iter().any(|peer| peer.id == 3 && peer.view.is_some())
    };
    within("a status of replica 3", cluster.node(1).wait_for(has_sent_status)).await;
    let client = cluster.client(0).await;
    client.put(b"key", b"value").await.expect("written");
}

/// A client sends a message of a replica.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_cannot_send_messages_of_replicas() {
    let cluster = Cluster::start(Parameters::recommended()).await;
    let mut client = as_client(&cluster, 0, 1).await;
    // As a client's message, these bytes are invalid or mean something else.
    let query = PeerMessage::StartQuery(Nonce(7));
    client.writer.write(&[frame(&query)]).await.expect("an open connection");
    require_closed(&mut client).await;
}

/// X5.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn newest_connection_of_a_process_replaces_only_its_own() {
    let cluster = Cluster::start(Parameters::recommended()).await;
    let process = cluster.client_endpoint(0);
    let sibling = cluster.client_endpoint(0);
    let ask = async |connection: &mut Connection| {
        let query = [frame(&ClientMessage::Session(Nonce(1)))];
        connection.writer.write(&query).await.expect("an open connection");
        assert!(matches!(within("an answer", connection.reader.next()).await, Ok(Some(_))));
    };
    let mut first = process.dial(ReplicaId(1)).await.expect("an accepted connection");
    ask(&mut first).await;
    ask(&mut sibling.dial(ReplicaId(1)).await.expect("an accepted connection")).await;
    ask(&mut first).await;
    ask(&mut process.dial(ReplicaId(1)).await.expect("an accepted connection")).await;
    require_closed(&mut first).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_with_different_parameters_is_told_the_difference() {
    let mut cluster = Cluster::create_files(Parameters::recommended());
    for id in 0..3 {
        cluster.start_replica(id).await;
    }
    let path = &cluster.layout.cluster;
    let text = std::fs::read_to_string(path).expect("the file exists");
    let window = i64::try_from(Parameters::recommended().window).expect("small");
    let mut table: toml::Table = text.parse().expect("valid TOML");
    let parameters = table.entry("parameters").or_insert(toml::Table::new().into());
    let window = toml::Value::Integer(2 * window);
    parameters.as_table_mut().expect("a table").insert("window".into(), window);
    std::fs::write(path, table.to_string()).expect("a writable disk");
    pin_new_cluster(&cluster.layout.replicas[3], &cluster.layout);
    pin_new_cluster(&cluster.layout.clients[0], &cluster.layout);
    cluster.start_replica(3).await;
    let names_parameters = |status: &NodeStatus| {
        status
            .peers
            .iter()
            .all(|peer| peer.reason.as_ref().is_some_and(|reason| reason.contains("parameters")))
    };
    within("a reason of each peer", cluster.node(3).wait_for(names_parameters)).await;
    // The client has the changed file, too.
    let client = cluster.client_with_short_timeout(0).await;
    until("the client gets the reason", async || {
        let error = client.put(b"key", b"value").await.expect_err("no quorum accepts the client");
        error.to_string().contains("parameters")
    })
    .await;
}

/// One of the two refusing replicas may be faulty, and the other behind.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_of_less_than_a_quorum_are_not_final() {
    let (cluster, mut processes) = cluster_of_processes(Parameters::recommended());
    let port = |id: u16| {
        let address = &cluster.config(0).cluster.replicas[usize::from(id)].address;
        address.parse::<SocketAddr>().expect("an address").port()
    };
    let ports = (0..4).map(|id| (port(id), processes.admin(id).port())).collect();
    let other_cluster = Cluster::create_files_at(Parameters::recommended(), ports);
    for id in 2..4 {
        processes.kill(id);
    }
    let client = other_cluster.client_with_short_timeout(0).await;
    let unsent = within("the timeout", client.put(b"key", b"value")).await;
    assert!(matches!(unsent, Err(Error::NotSent { .. })), "{unsent:?}");
}

/// CM-7: the replica listens before it knows the clients on its disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn unknown_key_is_refused_only_temporarily_while_replica_starts() {
    let cluster = Cluster::create_files(Parameters::recommended());
    let (resume, paused) = mpsc::channel();
    let node = cluster.node_builder(0).interceptor(PausedStart(Mutex::new(paused)));
    let starting = tokio::spawn(node.start());
    let identity = Identity::new(Principal::Client(ClientId(9)), SecretKey::from_seed(&[9; 32]));
    let endpoint =
        Endpoint::new(cluster.client_config(0).directory, identity, ConnectionLimits::default())
            .expect("a client may have any key");
    until("a temporary refusal", async || {
        let error = endpoint.dial(ReplicaId(0)).await.expect_err("the key is not listed");
        let DialError::Refused { refusal, .. } = error else { return false };
        assert!(!matches!(refusal, ConnectionRefusal::KeyRefused(_)), "{refusal}");
        matches!(refusal, ConnectionRefusal::NotListedYet)
    })
    .await;
    drop(resume);
    within("the start", starting).await.expect("no panic").expect("the replica starts");
}

/// K7, X2, X3, X4: the log of a node has JSON lines, if configured, and its metrics count refused
/// connections. An interrupt signal stops it regularly.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_connections_are_logged_and_counted_with_cause() {
    let cluster = Cluster::create_files(Parameters::recommended());
    replace_in_file(&cluster.layout.replicas[1], "[log]", "[log]\nformat = \"json\"");
    let mut processes = start_processes(&cluster, &[0, 1, 2, 3]);
    processes.wait_ready(1, TEST_TIMEOUT).expect("the replica serves");

    let config = |id| cluster.config(id);
    let addresses: Vec<SocketAddr> = (0..4)
        .map(|id| config(0).cluster.replicas[id].address.parse().expect("an address"))
        .collect();
    let ports = (0..4u16).map(|id| (addresses[usize::from(id)].port(), processes.admin(id).port()));
    let other_cluster = Cluster::create_files_at(Parameters::recommended(), ports.collect());
    let client = other_cluster.client(0).await;
    let refused = within("the refusal", client.put(b"key", b"value")).await;
    assert!(matches!(refused, Err(Error::NotAuthorised(_))), "{refused:?}");
    let mut stream = TcpStream::connect(addresses[1]).await.expect("the node listens");
    stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await.expect("an open connection");
    let _ = stream.read_to_end(&mut Vec::new()).await;

    let counted = |cause: &str| {
        let Ok((_, metrics)) = admin::get(processes.admin(1), "/metrics") else { return false };
        let label = format!("quorate_refused_connections_total{{cause=\"{cause}\"}} ");
        metrics.lines().any(|line| line.starts_with(&label) && !line.ends_with(" 0"))
    };
    until("both refusals are counted", async || {
        tokio::task::block_in_place(|| counted("refused_by_peer") && counted("handshake_failed"))
    })
    .await;
    let process =
        processes.process(1).and_then(|id| i32::try_from(id).ok()).expect("the replica runs");
    let process = rustix::process::Pid::from_raw(process).expect("a process has a number");
    rustix::process::kill_process(process, rustix::process::Signal::INT)
        .expect("a process of this test");
    until("the node ends", async || processes.require_alive(1).is_err()).await;

    let log = std::fs::read_to_string(processes.log(1)).expect("the log exists");
    let lines: Vec<serde_json::Value> =
        log.lines().map(|line| serde_json::from_str(line).expect("an object")).collect();
    for cause in ["refused_by_peer", "handshake_failed"] {
        let line = lines.iter().find(|line| line["cause"] == cause).expect("a line for each cause");
        assert_eq!(line["level"], "WARN", "{line}");
        assert!(line["message"].as_str().is_some_and(|message| message.len() > 40), "{line}");
    }
    assert!(lines.iter().any(|line| line["message"] == "stopped"), "{log}");
}

/// Gets a page for operators: its HTTP code and its text.
fn ask(admin: SocketAddr, path: &str) -> (u16, String) {
    ask_as("localhost", admin, path)
}

/// Like [`ask`], with this host name in the request.
fn ask_as(host: &str, admin: SocketAddr, path: &str) -> (u16, String) {
    let page = send_http(admin, &format!("GET {path}"), &format!("Host: {host}"), b"");
    (page.code, page.text())
}

/// Waits until a line of the node's metrics meets a condition.
async fn wait_for_metric(admin: SocketAddr, condition: impl Fn(&str) -> bool) {
    until("a metric", async || ask(admin, "/metrics").1.lines().any(&condition)).await;
}

/// Holds up the start of a node until the sender is dropped.
struct PausedStart(Mutex<mpsc::Receiver<()>>);

impl Interceptor for PausedStart {
    fn on_epoch(&self, _: &Arc<ActiveEpoch>, _: Option<Arc<dyn Signer>>) {
        self.0.lock().expect("no panic").recv().expect_err("the test sends nothing");
    }
}

/// Connects in the name of a replica that is down.
pub async fn as_replica(cluster: &Cluster, id: usize, to: u16) -> Connection {
    let endpoint = cluster.replica_endpoint(id);
    within("a connection", endpoint.dial(ReplicaId(to))).await.expect("an accepted connection")
}

/// Connects in the name of a client.
pub async fn as_client(cluster: &Cluster, id: usize, to: u16) -> Connection {
    let endpoint = cluster.client_endpoint(id);
    within("a connection", endpoint.dial(ReplicaId(to))).await.expect("an accepted connection")
}
