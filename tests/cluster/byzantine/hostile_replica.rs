//! Floods in the other direction: a byzantine replica attacks a real gateway, and other clients
//! (K12, LI-7, RD-13).
//!
//! Replicas 0 to 2 and the victim are processes of the real binary. The attacker has only the keys
//! of replica 3.

use super::usage::{median, sum_of};
use crate::support::{
    Background, Cluster, ReplicaProcesses, TEST_TIMEOUT, cluster_of_processes, connect, frame,
    peak_memory, send_http, start_processes, until, within,
};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use quorate_admin::health::Observer;
use quorate_client::internal::{Offences, offences};
use quorate_config::ports;
use quorate_core::types::{ClientId, Digest, Epoch, Nonce, ReplicaId, RequestNumber};
use quorate_core::wire::{self, Blob};
use quorate_kv::{Event, Item, LeaseId};
use quorate_message::stream::{Page, StreamId, StreamedEvent, WatchCredit};
use quorate_message::{
    ClientMessage, Confirmation, LedgerRecord, LedgerResponse, Parameters, Signed, ToClient,
};
use quorate_net::client_query::encode_response;
use quorate_net::{Acceptor, Connection, Principal};
use quorate_state::stream::Position;
use quorate_testkit::internal::admin;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::{JoinSet, block_in_place};

const MIB: usize = 1 << 20;

/// No attack may make the gateway's peak memory grow by more than this.
const MAX_MEMORY_GROWTH: u64 = 96 << 20;

/// Nor may its writes take more than this many times as long as those of a gateway that is spared.
const MAX_SLOWDOWN: f64 = 2.0;

/// Nor may an event reach a watch later than this after its write has returned.
const MAX_WATCH_LAG: Duration = Duration::from_secs(2);

/// A measurement lasts until the attacker has been suspended this often. So it covers the attacks, and
/// not only the pauses between them.
const SUSPENSIONS: u64 = 3;

/// The only client that replica 3 attacks. To all others, it is silent.
const VICTIM: ClientId = ClientId(0);

/// The size of the watched values. Only carriers send such events in full.
const VALUE_BYTES: usize = 1_000;

/// What replica 3 sends to a client.
trait Attack: Send + Sync + 'static {
    /// The frames with which it answers a message.
    fn respond(&self, _: ClientMessage) -> Vec<Bytes> {
        Vec::new()
    }

    /// The frames that it sends unasked. They are sent again and again, as fast as the client
    /// reads.
    fn flood(&self) -> Vec<Bytes> {
        Vec::new()
    }
}

/// The same frames, again and again.
struct Flood(Vec<Bytes>);

impl Attack for Flood {
    fn flood(&self) -> Vec<Bytes> {
        self.0.clone()
    }
}

/// A response to a ledger query, full of records that take five bytes on the wire and 150 in
/// memory.
fn inflating_response(nonce: Nonce, bytes: usize) -> Bytes {
    let record = wire::encode(&LedgerRecord::State(None));
    let count = (bytes - 64) / record.len();
    let mut frame = wire::encode(&ToClient::Ledger(nonce, LedgerResponse::Records(vec![].into())));
    frame.truncate(frame.len() - size_of::<u64>());
    frame.extend((count as u64).to_le_bytes());
    frame.extend(record.repeat(count));
    frame.into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn gateway_withstands_frames_of_the_maximum_size() {
    let attack = |_: &Cluster| Flood(vec![inflating_response(Nonce(0), wire::MAX_BYTES)]);
    attack_gateway(attack, "oversized").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn gateway_withstands_large_responses_that_nobody_asked_for() {
    let attack = |_: &Cluster| Flood(vec![inflating_response(Nonce(0), 4 * MIB)]);
    attack_gateway(attack, "flood").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn gateway_withstands_a_flood_of_small_messages() {
    let attack = |_: &Cluster| Flood(vec![frame(&ToClient::NotReady(RequestNumber(1))); 1_000]);
    attack_gateway(attack, "flood").await;
}

/// Confirms the client's open nonce again and again, with the signature of another statement.
struct BadSignatures(Mutex<Signed<Confirmation>>);

impl Attack for BadSignatures {
    fn respond(&self, message: ClientMessage) -> Vec<Bytes> {
        if let ClientMessage::Confirm(nonce) = message {
            self.0.lock().expect("no panic").body.nonce = nonce;
        }
        Vec::new()
    }

    fn flood(&self) -> Vec<Bytes> {
        let forged = self.0.lock().expect("no panic").clone();
        let is_nonce_known = forged.body.nonce != Nonce(0);
        let copies = if is_nonce_known { 500 } else { 0 };
        vec![frame(&ToClient::Confirmed(Epoch::FIRST, forged)); copies]
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn gateway_withstands_bad_signatures() {
    let attack = |cluster: &Cluster| {
        let body = Confirmation { client: ClientId(0), nonce: Nonce(0), by: ReplicaId(3) };
        let domain = cluster.config(3).directory.cluster();
        BadSignatures(Mutex::new(Signed::sign(body, &domain, &cluster.voting_key(3))))
    };
    attack_gateway(attack, "bad_signature").await;
}

/// Claims the next event before any correct replica can, adds one of 4 GiB, and never delivers
/// either.
#[derive(Default)]
struct FalseLength {
    stream: Mutex<Option<StreamId>>,
    next_event: Mutex<Option<Event>>,
}

impl Attack for Arc<FalseLength> {
    fn respond(&self, message: ClientMessage) -> Vec<Bytes> {
        if let ClientMessage::Credit(grant) = message {
            *self.stream.lock().expect("no panic") = Some(grant.stream);
        }
        Vec::new()
    }

    fn flood(&self) -> Vec<Bytes> {
        let Some(stream) = *self.stream.lock().expect("no panic") else { return Vec::new() };
        let Some(event) = self.next_event.lock().expect("no panic").take() else {
            return Vec::new();
        };
        let events = vec![
            (event.revision, StreamedEvent::abridged(&wire::encode(&event).into())),
            (event.revision, StreamedEvent::Digest(Digest::default(), u32::MAX)),
        ];
        let page = Page {
            stream,
            epoch: Epoch::FIRST,
            spent: 0,
            from: Position::after(0),
            events: events.into(),
            through: 0,
            is_refused: false,
        };
        vec![frame(&ToClient::Page(page))]
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "measures time: CI runs it alone"]
async fn false_length_does_not_stop_the_watches_of_a_gateway() {
    let liar = Arc::new(FalseLength::default());
    let battle = Battle::start(|_| Arc::clone(&liar)).await;
    battle.is_attacking.store(true, Ordering::Relaxed);
    let gateway = GatewayProcess::start(&battle, VICTIM).await;
    let mut watch = gateway.watch();
    until("the liar has a stream", async || liar.stream.lock().expect("no panic").is_some()).await;

    let revision = gateway.put("small", b"1") + 1;
    let key = Blob::from("watched/first");
    let value = vec![b'x'; VALUE_BYTES];
    let writer = ClientId(0);
    let item = Item {
        key: key.clone(),
        value: value.clone().into(),
        created: revision,
        modified: revision,
        version: 1,
        lease: LeaseId::NONE,
        writer,
    };
    let event = Event { revision, key, item: Some(item), previous: None, writer: Some(writer) };
    *liar.next_event.lock().expect("no panic") = Some(event);
    until("the lie is sent", async || liar.next_event.lock().expect("no panic").is_none()).await;
    assert_eq!(gateway.put("watched/first", &value), revision);

    let lag = median((0..5).map(|round| gateway.watch_lag(&mut watch, round)));
    assert!(lag <= MAX_WATCH_LAG, "the watch lags by {lag:?}");
}

/// Sends large events of the far future. The client cannot refute them, so it could keep them for
/// ever.
#[derive(Default)]
struct FutureEvents {
    last_grant: Mutex<Option<WatchCredit>>,
    sent: AtomicU64,
}

impl Attack for FutureEvents {
    fn respond(&self, message: ClientMessage) -> Vec<Bytes> {
        if let ClientMessage::Credit(grant) = message {
            *self.last_grant.lock().expect("no panic") = Some(grant);
        }
        Vec::new()
    }

    fn flood(&self) -> Vec<Bytes> {
        let Some(grant) = self.last_grant.lock().expect("no panic").clone() else {
            return Vec::new();
        };
        let revision = u64::MAX / 2 + self.sent.fetch_add(1, Ordering::Relaxed);
        let event = StreamedEvent::Full(vec![b'!'; MIB].into());
        let page = Page {
            stream: grant.stream,
            epoch: Epoch::FIRST,
            spent: grant.spent,
            from: grant.from,
            events: vec![(revision, event)].into(),
            through: grant.from.through,
            is_refused: false,
        };
        vec![frame(&ToClient::Page(page))]
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn gateway_withstands_large_events_that_nobody_confirms() {
    attack_gateway(|_| FutureEvents::default(), "flood").await;
}

/// Answers each query for the ledger with an [`inflating_response`].
struct InflatingLedger;

impl Attack for InflatingLedger {
    fn respond(&self, message: ClientMessage) -> Vec<Bytes> {
        match message {
            ClientMessage::Ledger(nonce, _) => vec![inflating_response(nonce, 4 * MIB)],
            _ => Vec::new(),
        }
    }
}

/// The follower has asked for this response, so only the limit of memory protects it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ledger_follower_disconnects_and_names_a_replica_whose_response_inflates() {
    let battle = Battle::start(|_| InflatingLedger).await;
    let address = free_address();
    let arguments = ["ledger", "follow", "ledger", "--metrics", &address.to_string()];
    let follower = Victim::start(&battle, VICTIM, &arguments, address).await;
    battle.is_attacking.store(true, Ordering::Relaxed);
    follower.wait_until_named("quorate_ledger", "malformed").await;
}

/// `status` asks each replica over a connection of its own, and the responses are JSON.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_refuses_a_response_of_millions_of_values() {
    let attack = |_: &Cluster| Flood(vec![encode_response(&vec![0; MIB])]);
    let battle = Battle::start(attack).await;
    battle.is_attacking.store(true, Ordering::Relaxed);
    until("status names the invalid response", async || {
        let output = block_in_place(|| battle.processes.run(&["status", "-o", "json"]));
        String::from_utf8_lossy(&output.stdout).contains("too many values")
    })
    .await;
}

/// A replica may claim evidence in its status, and then never send it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_replica_does_not_make_status_wait_for_its_evidence() {
    let battle = Battle::start(|_| Flood(Vec::new())).await;
    battle.cluster.client(0).await.put(b"started", b"").await.expect("three replicas run");
    let longer_than_the_test = 2 * TEST_TIMEOUT;
    let observer = Observer::new(battle.cluster.client_builder(0), longer_than_the_test)
        .expect("a valid configuration");
    let evidence = within("the evidence of a quorum", observer.fetch_evidence()).await;
    assert!(evidence.is_empty());
}

/// The defences must not hit correct replicas, whose response is only too large for what the client
/// knows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn client_with_an_old_cluster_file_blames_nobody_for_a_value_above_its_limit() {
    let (cluster, processes) = cluster_of_processes(Parameters::recommended());
    let outdated = cluster.client_builder(1);
    let limits = "result_bytes=8MiB bundle_bytes=8MiB batch_bytes=9MiB client_kept_bytes=20MiB";
    let change = format!("config set {limits} --force --admin-key keys/admin-0.key");
    block_in_place(|| processes.expect(0, &change));
    let writer = cluster.client(0).await;
    let value = vec![7; 6 * MIB];
    until("the limits are raised", async || {
        writer.put(b"small", b"").await.is_ok() && writer.put(b"large", &value).await.is_ok()
    })
    .await;

    let reader = connect(outdated).await;
    let item = reader.get(b"large").await.expect("read").expect("it was written");
    assert!(*item.value == *value);
    assert_eq!(*offences(reader.client()).borrow(), Offences::new());
}

/// Requires that an attack stays within the bounds above, and that the gateway names its sender for
/// this cause.
async fn attack_gateway<A: Attack>(attack: impl FnOnce(&Cluster) -> A, cause: &str) {
    let battle = Battle::start(attack).await;
    let gateway = GatewayProcess::start(&battle, VICTIM).await;
    let spared = GatewayProcess::start(&battle, ClientId(1)).await;
    let mut watch = gateway.watch();
    gateway.time_write();
    spared.time_write();

    // The gateways write in turn, so a busy machine slows both down alike.
    let mut attacked = Vec::new();
    let mut control = Vec::new();
    let mut lags = Vec::new();
    let connections = || battle.connections.load(Ordering::Relaxed);
    let connections_before = connections();
    battle.is_attacking.store(true, Ordering::Relaxed);
    until("the attacker is suspended again and again", async || {
        for _ in 0..10 {
            attacked.push(gateway.time_write());
            control.push(spared.time_write());
        }
        lags.push(gateway.watch_lag(&mut watch, lags.len()));
        gateway.0.require_bounded_memory();
        let offences = sum_of(&gateway.0.metrics(), "quorate_gateway_replica_offences_total");
        // It has also lost its connection each time, and was dialled again in between.
        offences >= SUSPENSIONS && connections() - connections_before >= SUSPENSIONS - 1
    })
    .await;

    let slowdown = attacked.iter().sum::<Duration>().div_duration_f64(control.iter().sum());
    let lag = lags.into_iter().max().expect("one round");
    let pause_of_machine = control.into_iter().max().expect("one round");
    println!("writes take {slowdown:.2} times as long, and the watch lags by up to {lag:.0?}");
    assert!(slowdown <= MAX_SLOWDOWN, "the attack slows the gateway down");
    assert!(lag <= MAX_WATCH_LAG + pause_of_machine, "the attack delays the watch");
    gateway.0.wait_until_named("quorate_gateway", cause).await;
    println!(
        "memory: {} MiB, at first {}",
        gateway.0.peak_memory() >> 20,
        gateway.0.calm_memory >> 20
    );
}

/// Three correct replicas, and an attacker at the address of the fourth.
struct Battle {
    /// While this is false, the attacker only reads.
    is_attacking: Arc<AtomicBool>,
    /// How often the victim has connected to the attacker.
    connections: Arc<AtomicU64>,
    _attacker: JoinSet<()>,
    processes: ReplicaProcesses,
    cluster: Cluster,
}

impl Battle {
    async fn start<A: Attack>(attack: impl FnOnce(&Cluster) -> A) -> Battle {
        let cluster = Cluster::create_files(Parameters::recommended());
        let attack = Arc::new(attack(&cluster));
        let address = cluster.config(3).listen_address().expect("an address");
        let endpoint = cluster.replica_endpoint(3);
        let runtime = tokio::runtime::Handle::current();
        let mut acceptor =
            Acceptor::listen(&endpoint, address, runtime).await.expect("a free port");

        let is_attacking = Arc::new(AtomicBool::new(false));
        let switch = Arc::clone(&is_attacking);
        let connections = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&connections);
        let mut attacker = JoinSet::new();
        attacker.spawn(async move {
            let mut tasks = JoinSet::new();
            loop {
                let connection = acceptor.accept().await;
                match connection.principal {
                    Principal::Client(VICTIM) => {
                        counter.fetch_add(1, Ordering::Relaxed);
                        tasks.spawn(serve(connection, Arc::clone(&attack), Arc::clone(&switch)));
                    }
                    Principal::Client(_) => {
                        tasks.spawn(serve(connection, Arc::new(Flood(Vec::new())), Arc::default()));
                    }
                    Principal::Replica(_) => {}
                }
            }
        });
        let processes = start_processes(&cluster, &[0, 1, 2]);
        Battle { is_attacking, connections, _attacker: attacker, processes, cluster }
    }
}

/// Attacks the client of one connection, until that ends.
async fn serve(
    connection: Connection,
    attack: Arc<impl Attack>,
    is_attacking: Arc<AtomicBool>,
) -> Option<()> {
    /// For how long the attacker waits for a message before it continues its flood.
    const PAUSE: Duration = Duration::from_millis(1);
    let Connection { mut reader, mut writer, .. } = connection;
    loop {
        let mut frames = Vec::new();
        if let Ok(received) = tokio::time::timeout(PAUSE, reader.next()).await {
            let received = received.ok()??;
            // Requests for heartbeats or a status are no messages of the protocol.
            if let Ok(message) = wire::decode(&received, wire::MAX_BYTES) {
                frames = attack.respond(message);
            }
        }
        if is_attacking.load(Ordering::Relaxed) {
            frames.extend(attack.flood());
            writer.write(&frames).await.ok()?;
        }
    }
}

fn free_address() -> SocketAddr {
    let (port, _) = ports::free(1)[0];
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// A process of a client that serves metrics.
struct Victim {
    process: Background,
    address: SocketAddr,
    log: PathBuf,
    /// The peak memory before the attack.
    calm_memory: u64,
}

impl Victim {
    async fn start(
        battle: &Battle,
        client: ClientId,
        arguments: &[&str],
        address: SocketAddr,
    ) -> Victim {
        let directory = &battle.cluster.layout.directory;
        let log = directory.join(format!("client-{client}.log"));
        let file = File::create(&log).expect("a writable disk");
        let mut command = battle.processes.command_of(client, arguments);
        command.current_dir(directory);
        command.stdout(file.try_clone().expect("an open file")).stderr(file);
        let process = Background::spawn(&mut command);
        let mut victim = Victim { process, address, log, calm_memory: 0 };
        until("the victim serves metrics", async || !victim.metrics().is_empty()).await;
        victim.calm_memory = victim.peak_memory();
        victim
    }

    fn metrics(&self) -> String {
        let page = block_in_place(|| admin::get(self.address, "/metrics"));
        page.map(|(_, text)| text).unwrap_or_default()
    }

    fn peak_memory(&self) -> u64 {
        peak_memory(self.process.0.id())
    }

    fn require_bounded_memory(&self) {
        let growth = self.peak_memory().saturating_sub(self.calm_memory);
        assert!(growth <= MAX_MEMORY_GROWTH, "the victim needs {} MiB more", growth >> 20);
    }

    /// Waits until the log and the metrics name replica 3, and requires that they blame no other
    /// one.
    async fn wait_until_named(&self, prefix: &str, cause: &str) {
        let offences = || {
            let metrics = self.metrics();
            let is_counted =
                |line: &&str| line.contains("_replica_offences_total{") && !line.ends_with(" 0");
            Vec::from_iter(metrics.lines().filter(is_counted).map(str::to_owned))
        };
        let expected = format!(
            r#"{prefix}_replica_offences_total{{replica="3",name="replica-3",cause="{cause}"}}"#
        );
        let is_expected = |line: &String| line.starts_with(&expected);
        until("the metrics name the attacker", async || {
            let is_named = offences().iter().any(is_expected);
            self.require_bounded_memory();
            is_named
        })
        .await;
        assert!(offences().iter().all(|line| line.contains("replica-3")), "{:?}", offences());

        let is_warning = |line: &str| {
            line.contains("disconnected")
                && (line.contains("replica-3") || line.contains("replica 3"))
        };
        until("the log names the attacker", async || {
            fs::read_to_string(&self.log).expect("a log").lines().any(is_warning)
        })
        .await;
    }
}

struct GatewayProcess(Victim);

impl GatewayProcess {
    async fn start(battle: &Battle, client: ClientId) -> GatewayProcess {
        let address = free_address();
        let arguments = ["gateway", "--listen", &address.to_string()];
        GatewayProcess(
            within("the gateway starts", Victim::start(battle, client, &arguments, address)).await,
        )
    }

    fn headers(&self) -> String {
        format!("Host: {}\r\nContent-Type: application/json", self.0.address)
    }

    /// Returns the revision of the write.
    fn put(&self, key: &str, value: &[u8]) -> u64 {
        let key = BASE64_STANDARD.encode(key);
        let body =
            serde_json::json!({ "key": key, "value": BASE64_STANDARD.encode(value) }).to_string();
        let response =
            send_http(self.0.address, "POST /v3/kv/put", &self.headers(), body.as_bytes());
        assert_eq!(response.code, 200, "{}", response.text());
        response.json()["header"]["revision"]
            .as_str()
            .map(str::parse)
            .expect("a revision")
            .expect("a number")
    }

    fn time_write(&self) -> Duration {
        let began = Instant::now();
        self.put("busy", &[b'x'; VALUE_BYTES]);
        began.elapsed()
    }

    /// Opens a watch of the prefix `watched/`.
    fn watch(&self) -> TcpStream {
        let key = BASE64_STANDARD.encode("watched/");
        let end = BASE64_STANDARD.encode("watched0");
        let body =
            serde_json::json!({ "create_request": { "key": key, "range_end": end } }).to_string();
        let mut stream = TcpStream::connect(self.0.address).expect("the gateway listens");
        let head = format!("POST /v3/watch HTTP/1.1\r\n{}\r\n", self.headers());
        write!(stream, "{head}Content-Length: {}\r\n\r\n{body}", body.len()).expect("a connection");
        assert!(read_until(&mut stream, "created", TEST_TIMEOUT), "the watch was not created");
        stream
    }

    /// Writes a watched key, and returns how much later its event arrives.
    fn watch_lag(&self, watch: &mut TcpStream, round: usize) -> Duration {
        let key = format!("watched/{round}");
        self.put(&key, &[b'x'; VALUE_BYTES]);
        let began = Instant::now();
        let has_arrived = read_until(watch, &BASE64_STANDARD.encode(key), TEST_TIMEOUT);
        assert!(has_arrived, "the watch has stalled");
        began.elapsed()
    }
}

/// Reads until this text has arrived. Returns false if nothing arrives for the timeout.
fn read_until(stream: &mut TcpStream, text: &str, timeout: Duration) -> bool {
    stream.set_read_timeout(Some(timeout)).expect("an open socket");
    let mut received = Vec::new();
    let mut buffer = [0; 4_096];
    while !String::from_utf8_lossy(&received).contains(text) {
        match block_in_place(|| stream.read(&mut buffer)) {
            Ok(0) | Err(_) => return false,
            Ok(bytes) => received.extend_from_slice(&buffer[..bytes]),
        }
    }
    true
}
