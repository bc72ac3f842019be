//! Floods that never become a frame: TLS records without data, and endless handshakes (X1, X5, X7,
//! LI-8, LI-9).
//!
//! Replicas 0 to 2 are processes of the real binary. The attacker has the keys of replica 3 and of
//! client 1, and sends as fast as its victim reads.

use super::usage::{ONE_ATTACK, cpu_time, median, metric};
use crate::support::{
    Cluster, ReplicaProcesses, peer_frame, start_processes, status_of, until, within,
};
use bytes::Bytes;
use quorate_client::KeyValueClient;
use quorate_client::internal::{Offence, offences};
use quorate_core::types::{Nonce, ReplicaId};
use quorate_message::{Parameters, PeerMessage};
use quorate_net::Endpoint;
use quorate_net::heartbeat::{self, ReplicaStanding};
use quorate_net::hostile::{RawTls, Waste, client_hello, endless_handshake};
use quorate_net::strangers::thread_cpu_time;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use std::{fs, io, thread};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::oneshot;
use tokio::task::{JoinSet, block_in_place};

/// The primary, which every write needs.
const VICTIM: u16 = 0;

/// No correct member has this address.
const ATTACKERS_HOST: [u8; 4] = [127, 1, 0, 1];

/// The connections that the attacker opens side by side.
const CONNECTIONS: usize = 8;

/// The most that an idle victim may use of a core: the eighth for handshakes, and a margin for
/// accepting connections and for waking its threads. Without throttling, it uses two thirds.
const MAX_SHARE: f64 = 0.4;

/// The duration of one measurement.
const PERIOD: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
enum Member {
    Replica,
    Client,
}

#[derive(Clone, Copy, Debug)]
struct Records {
    waste: Waste,
    /// Whether valid frames come between them.
    has_trickle: bool,
}

#[derive(Clone, Copy, Debug)]
enum Flood {
    /// Replica 3 answers all replicas and clients that dial it with these records.
    Answers(Records),
    Sends(Member, Records),
    Reconnects(Member),
    /// Makes the victim sign a handshake, and hangs up.
    AbandonsHandshakes,
    NeverEndsHandshakes,
    /// Connects, and sends nothing.
    HangsUp,
    /// A client sends nearly all of a large frame, and hangs up.
    AbandonsFrames,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn replica_that_answers_with_tickets_is_suspended_by_replicas_and_clients() {
    let _alone = ONE_ATTACK.lock().await;
    let target = Target::start().await;
    let _attacker =
        target.attack(Flood::Answers(Records { waste: Waste::Tickets, has_trickle: false }));
    target.require_contained("replica 3", "replica 3").await;
    target.wait_until_status_says("replica 3 floods the others").await;

    let offences = offences(target.writer.client());
    until("the client blames a replica", async || !offences.borrow().is_empty()).await;
    assert_eq!(Vec::from_iter(offences.borrow().keys()), [&(ReplicaId(3), Offence::TlsFlood)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn floods_at_the_listener_get_a_small_share_and_name_their_sender() {
    let key_updates = Records { waste: Waste::KeyUpdates, has_trickle: true };
    for (flood, label, name) in [
        (Flood::Sends(Member::Client, key_updates), "client 1", "client 1"),
        (Flood::Reconnects(Member::Replica), "replica 3", "replica 3"),
        (Flood::AbandonsHandshakes, "strangers", "127.1.0.1"),
    ] {
        let _alone = ONE_ATTACK.lock().await;
        let target = Target::start().await;
        let _attacker = target.attack(flood);
        target.require_contained(label, name).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn client_is_throttled_for_frames_that_it_never_completes() {
    let _alone = ONE_ATTACK.lock().await;
    let target = Target::start().await;
    let _attacker = target.attack(Flood::AbandonsFrames);
    let series = "quorate_throttled_total{from=\"clients\"}";
    until("it is throttled", async || metric(&target.processes, VICTIM, series).await > 0).await;
    target.write().await;
}

/// The control is a silent peer that uses as much CPU time as the attacker did, because both share
/// this machine with the cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a release build and an idle machine, and takes minutes"]
async fn writer_keeps_half_of_its_throughput_beside_each_flood() {
    let _alone = ONE_ATTACK.lock().await;
    let mut too_slow = Vec::new();
    for flood in all_floods() {
        let target = Target::start().await;
        let view = status_of(&target.processes, VICTIM).await.view;

        let attacker = target.attack(flood);
        let attacked = target.writes_per_second().await;
        let share = attacker.stop();
        let burner = Peer::spawn(burn(share));
        let control = target.writes_per_second().await;
        burner.stop();

        println!(
            "{attacked:.0} writes a second, control {control:.0} ({share:.2} cores): {flood:?}"
        );
        assert_eq!(status_of(&target.processes, VICTIM).await.view, view, "{flood:?}");
        too_slow.extend((attacked < control / 2.0).then_some(flood));
    }
    assert!(too_slow.is_empty(), "{too_slow:?}");
}

fn all_floods() -> Vec<Flood> {
    let members = [Member::Replica, Member::Client];
    let mut floods = vec![
        Flood::AbandonsHandshakes,
        Flood::NeverEndsHandshakes,
        Flood::HangsUp,
        Flood::AbandonsFrames,
    ];
    floods.extend(members.map(Flood::Reconnects));
    for waste in Waste::ALL {
        for has_trickle in [false, true] {
            let records = Records { waste, has_trickle };
            floods.push(Flood::Answers(records));
            floods.extend(members.map(|member| Flood::Sends(member, records)));
        }
    }
    floods
}

/// Three correct replicas and a client.
struct Target {
    writer: KeyValueClient,
    processes: ReplicaProcesses,
    cluster: Cluster,
}

impl Target {
    async fn start() -> Target {
        let cluster = Cluster::create_files(Parameters::recommended());
        let processes = start_processes(&cluster, &[0, 1, 2]);
        let target = Target { writer: cluster.client(0).await, processes, cluster };
        target.write().await;
        target
    }

    fn attack(&self, flood: Flood) -> Peer {
        let attacker = Attacker {
            flood,
            replica: self.cluster.replica_endpoint(3),
            client: self.cluster.client_endpoint(1),
            own_address: self.cluster.config(3).listen_address().expect("an address"),
            victim: self.cluster.config(VICTIM.into()).listen_address().expect("an address"),
        };
        Peer::spawn(attacker.run())
    }

    async fn write(&self) {
        within("a write", self.writer.put(b"key", b"value")).await.expect("written");
    }

    async fn writes_per_second(&self) -> f64 {
        let began = Instant::now();
        let mut writes = 0.0;
        while began.elapsed() < PERIOD {
            self.write().await;
            writes += 1.0;
        }
        writes / began.elapsed().as_secs_f64()
    }

    /// Requires that the victim names the attacker, gives it little time, and serves the others.
    async fn require_contained(&self, label: &str, name: &str) {
        let processes = &self.processes;
        let floods_of = async |label: &str| {
            metric(processes, VICTIM, &format!("quorate_floods_total{{from=\"{label}\"}}")).await
        };
        until("the metrics name the attacker", async || floods_of(label).await > 0).await;
        until("a warning names the attacker", async || {
            let log = fs::read_to_string(processes.log(VICTIM)).expect("a log");
            log.lines().any(|line| line.contains("WARN") && line.contains(name))
        })
        .await;
        // This needs new connections to the victim. Its word alone names no sender.
        self.wait_until_status_says("a flood of TLS records or connections").await;

        // A full budget comes on top of the share (LI-9). It lasts for a second or two, so the
        // median does not include it.
        let counted = floods_of(label).await;
        let mut shares = Vec::new();
        for _ in 0..5 {
            let began = Instant::now();
            let before = cpu_time(processes, VICTIM);
            tokio::time::sleep(Duration::from_secs(1)).await;
            shares.push((cpu_time(processes, VICTIM) - before).div_duration_f64(began.elapsed()));
        }
        let share = median(shares);
        println!("the victim of {name} uses {share:.2} cores");
        assert!(share <= MAX_SHARE, "the victim of {name} uses {share:.2} cores");

        // A small share proves nothing if the attacker has had no CPU time, or has stopped.
        until("the victim still throttles", async || floods_of(label).await > counted).await;

        self.write().await;
        for correct in ["replica 1", "replica 2", "client 0"] {
            assert_eq!(floods_of(correct).await, 0, "{correct}");
        }
    }

    async fn wait_until_status_says(&self, text: &str) {
        until(text, async || {
            let output = block_in_place(|| self.processes.run(&["status"]));
            String::from_utf8_lossy(&output.stdout).contains(text)
        })
        .await;
    }
}

/// Runs on a thread of its own, so that its CPU time is known. It ends when this is dropped.
struct Peer {
    running: oneshot::Sender<()>,
    thread: thread::JoinHandle<f64>,
}

impl Peer {
    fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Peer {
        let (running, stopped) = oneshot::channel();
        let thread = thread::spawn(|| {
            let began = Instant::now();
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(async {
                tokio::select! {
                    () = work => panic!("it has given up"),
                    _ = stopped => {}
                }
            });
            Duration::from(thread_cpu_time()).div_duration_f64(began.elapsed())
        });
        Peer { running, thread }
    }

    /// Returns how much of a core it has used.
    fn stop(self) -> f64 {
        drop(self.running);
        block_in_place(|| self.thread.join()).expect("no panic")
    }
}

/// Uses this much of a core.
async fn burn(share: f64) {
    let began = Instant::now();
    loop {
        let due = began.elapsed().mul_f64(share);
        while Duration::from(thread_cpu_time()) < due {}
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

#[derive(Clone)]
struct Attacker {
    flood: Flood,
    replica: Endpoint,
    client: Endpoint,
    own_address: SocketAddr,
    victim: SocketAddr,
}

impl Attacker {
    async fn run(self) {
        let connections = match self.flood {
            Flood::Answers(records) => return self.answer_all(records).await,
            // A replica's connections would replace each other.
            Flood::Sends(Member::Replica, _) => 1,
            _ => CONNECTIONS,
        };
        let mut tasks = JoinSet::new();
        for attacker in vec![self; connections] {
            tasks.spawn(async move {
                loop {
                    // An error means that the victim has closed the connection.
                    let _ = attacker.dial().await;
                }
            });
        }
        tasks.join_next().await;
    }

    async fn answer_all(&self, records: Records) {
        let listener = TcpListener::bind(self.own_address).await.expect("a free port");
        while let Ok((stream, _)) = listener.accept().await {
            let replica = self.replica.clone();
            tokio::spawn(async move {
                let raw = RawTls::accept(&replica, stream).await?;
                send(raw, records, ReplicaStanding::Serving.frame()).await
            });
        }
    }

    async fn dial(&self) -> io::Result<()> {
        let socket = TcpSocket::new_v4()?;
        socket.bind(SocketAddr::from((ATTACKERS_HOST, 0)))?;
        let mut stream = socket.connect(self.victim).await?;
        stream.set_nodelay(true)?;
        match self.flood {
            Flood::Answers(_) => unreachable!("it only listens"),
            Flood::Sends(member, records) => {
                let frame = match member {
                    Member::Replica => peer_frame(&PeerMessage::StartQuery(Nonce(1))),
                    Member::Client => heartbeat::REQUEST.into(),
                };
                return send(self.handshake(member, stream).await?, records, frame).await;
            }
            Flood::Reconnects(member) => {
                let mut raw = self.handshake(member, stream).await?;
                raw.add_hello();
                raw.flush().await?;
                stream = raw.stream;
            }
            // A reset leaves no port in use.
            Flood::HangsUp => return stream.set_zero_linger(),
            Flood::AbandonsFrames => {
                let mut raw = self.handshake(Member::Client, stream).await?;
                raw.add_hello();
                raw.add_incomplete_frame();
                raw.flush().await?;
                raw.stream.shutdown().await?;
                return raw.stream.read_to_end(&mut Vec::new()).await.map(drop);
            }
            Flood::AbandonsHandshakes => stream.write_all(&client_hello(&self.client)).await?,
            Flood::NeverEndsHandshakes => stream.write_all(&endless_handshake()).await?,
        }
        stream.read_u8().await.map(drop)
    }

    async fn handshake(&self, member: Member, stream: TcpStream) -> io::Result<RawTls> {
        let endpoint = match member {
            Member::Replica => &self.replica,
            Member::Client => &self.client,
        };
        RawTls::connect(endpoint, ReplicaId(VICTIM), stream).await
    }
}

/// Sends records until the connection ends.
async fn send(mut raw: RawTls, records: Records, frame: Bytes) -> io::Result<()> {
    raw.add_hello();
    loop {
        raw.add_waste(records.waste, &frame);
        if records.has_trickle {
            raw.add_frame(&frame);
        }
        raw.flush().await?;
    }
}
