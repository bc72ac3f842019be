//! A faulty replica, a faulty client or a stranger sends the most expensive messages. Writes of
//! others must keep a third of their speed, and the view must not change.

use crate::operation::connections::as_replica;
use crate::support::{
    Cluster, ReplicaProcesses, SESSION, peer_frame, start_processes, status_of, until, within,
};
use bytes::Bytes;
use quorate_client::KeyValueClient;
use quorate_client::internal::ClientConfig;
use quorate_config::keys::Keys;
use quorate_core::crypto::SecretKey;
use quorate_core::types::{ClientId, Digest, ReplicaId, RequestNumber, Seq, SessionId, View};
use quorate_core::wire::{self, Blob};
use quorate_kv::{Action, Content, Field, KvOperation, KvResult, Range, Sort};
use quorate_message::{
    ClientMessage, Evidence, Fetch, Parameters, PeerMessage, PrePrepare, Prepare,
    PreparedCertificate, Request, Signed, Verified, ViewChange,
};
use quorate_net::client_query::ClientQuery;
use quorate_net::{ConnectionLimits, Endpoint};
use quorate_state::KeyRange;
use quorate_state::tree::Path;
use quorate_testkit::internal::admin;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinSet;

/// The faulty replica does not run. The test connects in its name.
const FAULTY: u16 = 3;

/// The attacked replica is the primary, which every write needs. All replicas share the
/// processors of this machine, so an attack on all of them would count several times.
const VICTIM: u16 = 0;

/// Writes in one measurement, one after the other.
const WRITES: u8 = 50;

/// Pairs of measurements, without and with the attack. The median counts, unless the first one is
/// clear.
const ROUNDS: usize = 3;

/// Maximum pairs of measurements that are repeated because the machine was overloaded.
const MAX_REPEATS: usize = 20;

/// Maximum ratio of the duration of writes with the attack to that without.
const MAX_SLOWDOWN: f64 = 3.0;

/// Maximum duration of writes without an attack on a machine that is not overloaded.
const MAX_CALM: Duration = Duration::from_secs(2);

/// Maximum share of a processor that an attacker may take from the victim: its budget (LI-2) and a
/// margin. On an overloaded machine, even this share slows the writes. So there, a slowdown with a
/// smaller share is measured again.
const MAX_SHARE: f64 = 0.3;

/// Frames that must be sent before the measurement begins.
const FIRST_FRAMES: u32 = 6;

/// Duration of a flood whose effect is checked afterwards.
const FLOOD_TIME: Duration = Duration::from_secs(4);

/// Held by the test that runs. Several attacks at once would starve each other's replicas on a
/// small machine.
static ONE_ATTACK: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// T6, X6
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn writes_stay_fast_under_forged_certificates() {
    attack_by_replica(40, |cluster| {
        vec![peer_frame(&PeerMessage::ViewChange(view_change(cluster, 230, [FAULTY; 3])))]
    })
    .await;
}

/// T6, X6: all 1,537 signatures are valid.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn writes_stay_fast_under_repeated_view_changes() {
    attack_by_replica(100, |cluster| {
        vec![peer_frame(&PeerMessage::ViewChange(view_change(cluster, 512, [0, 1, 2])))]
    })
    .await;
}

/// D1, X6: an empty operation takes more memory than bytes in the frame.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn writes_stay_fast_under_requests_of_many_empty_operations() {
    attack_by_replica(60, |cluster| {
        let request = Request {
            client: ClientId(1),
            key: signer(cluster, FAULTY).public(),
            session: SESSION,
            first: RequestNumber(1),
            acknowledged: RequestNumber(0),
            operations: vec![Blob::default(); 400_000].into(),
        };
        let name = cluster.config(0).directory.cluster();
        vec![peer_frame(&PeerMessage::Relay(Signed::sign(
            request,
            &name,
            &signer(cluster, FAULTY),
        )))]
    })
    .await;
}

/// T6, X6: requests of a few bytes for megabytes of state and decided batches.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn writes_stay_fast_under_fetches() {
    let _alone = ONE_ATTACK.lock().await;
    let cluster = Cluster::create_files(Parameters::default());
    let mut processes = start_processes(&cluster, &[0, 1, 2]);
    let client = cluster.client(0).await;
    for number in 0..16u8 {
        client.put(&[number], &vec![7; 256 << 10]).await.expect("written");
    }
    let is_stable = async || status_of(&processes, 0).await.stable > 0;
    while !is_stable().await {
        write(&client).await;
    }
    // At any time, one of these is the latest checkpoint.
    let checkpoints = (1..=4).map(|number| Seq(number * 128));
    let fetches = checkpoints.flat_map(|seq| {
        [Fetch::Part(seq, Path::root(), None, u32::MAX), Fetch::Decided(seq.next())]
    });
    let frames = fetches.map(|fetch| peer_frame(&PeerMessage::Fetch(fetch))).collect();
    let attack = Attack::of_replica(&cluster, 5_000, frames);
    attack.run(&client, &mut processes).await;
}

/// K6, X6: the client asks for receipts of large results, and repeats a request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn writes_stay_fast_under_requests_for_stored_results() {
    let _alone = ONE_ATTACK.lock().await;
    let cluster = Cluster::create_files(Parameters::default());
    let mut processes = start_processes(&cluster, &[0, 1, 2, 3]);
    let large = LargeValue::of(&cluster);
    let mut frames = vec![bytes(&ClientMessage::Receipt(SESSION, RequestNumber(2))); 7];
    frames.push(bytes(&ClientMessage::Request(large.gets.clone())));
    let attack = Attack { first: large.first(), ..Attack::of_client(&cluster, 500, frames) };
    attack.run(&cluster.client(0).await, &mut processes).await;
}

/// K2, X6
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn writes_stay_fast_under_forged_requests() {
    let _alone = ONE_ATTACK.lock().await;
    let cluster = Cluster::create_files(Parameters::default());
    let mut processes = start_processes(&cluster, &[0, 1, 2, 3]);
    let large = LargeValue::of(&cluster);
    let forged = Signed { signature: large.put.signature, ..large.gets };
    let attack = Attack::of_client(&cluster, 5_000, vec![bytes(&ClientMessage::Request(forged))]);
    attack.run(&cluster.client(0).await, &mut processes).await;
}

/// CM-2, X6: the signature is valid, but no client has the key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn writes_stay_fast_under_requests_of_unlisted_key() {
    let _alone = ONE_ATTACK.lock().await;
    let cluster = Cluster::create_files(Parameters::default());
    let mut processes = start_processes(&cluster, &[0, 1, 2, 3]);
    let unlisted = SecretKey::from_seed(&[77; 32]);
    let body = Request { key: unlisted.public(), ..LargeValue::of(&cluster).gets.body };
    let request = Signed::sign(body, &cluster.config(0).directory.cluster(), &unlisted);
    let attack = Attack::of_client(&cluster, 5_000, vec![bytes(&ClientMessage::Request(request))]);
    attack.run(&cluster.client(0).await, &mut processes).await;
}

/// K6, X6: the client reads a large value, and sorts all keys, and asks for a proof of a long list.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn writes_stay_fast_under_proofs_and_large_reads() {
    let _alone = ONE_ATTACK.lock().await;
    let cluster = Cluster::create_files_for_clients(3);
    let mut processes = start_processes(&cluster, &[0, 1, 2, 3]);
    write_many_keys(&cluster).await;
    let large = LargeValue::of(&cluster);
    let number = RequestNumber(1);
    let frames = vec![
        bytes(&ClientMessage::Prove(
            number,
            KvOperation::list_prefix(b"", 1_000).to_bytes().into(),
        )),
        bytes(&ClientMessage::Read(number, sort_all_keys())),
        bytes(&ClientMessage::Read(number, large.get.to_bytes().into())),
    ];
    let attack = Attack { first: large.first(), ..Attack::of_client(&cluster, 200, frames) };
    attack.run(&cluster.client(0).await, &mut processes).await;
}

/// WK-2, X6: each operation sorts all keys, in the event loop of every replica.
///
/// The attacker is an ordinary client, which may have an eighth of the replicas' time. With all
/// rights it may have half, which is all that a slow machine has if four replicas share two cores.
/// So that half is tested in counted time, in `tests/protocol/rules/client_changes.rs`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a release build, for which the prices of work are set"]
async fn writes_stay_fast_under_ordered_scans() {
    require_release_build();
    let _alone = ONE_ATTACK.lock().await;
    let cluster = Cluster::create_files_for_clients(3);
    let mut processes = start_processes(&cluster, &[0, 1, 2, 3]);
    write_many_keys(&cluster).await;
    let rights = "--allow r: --allow rw:own/";
    processes.expect(0, &format!("client rights client-1 {rights} --admin-key keys/admin-0.key"));
    let attacker = cluster.client_builder(1).connect().await.expect("a valid configuration");
    let first = within("a scan", attacker.submit_one(sort_all_keys())).await.expect("ordered");
    let first = KvResult::from_bytes(&first.result).expect("a result of the store");
    assert!(matches!(first, KvResult::Done { .. }), "a refused scan is no attack: {first:?}");
    require_speed(&cluster.client(0).await, &mut processes, |sent| {
        let attacker = attacker.clone();
        async move {
            loop {
                // Most operations are refused, because the client exceeds its rate.
                drop(attacker.submit(vec![sort_all_keys(); 256]).await);
                sent.fetch_add(1, Ordering::Relaxed);
            }
        }
    })
    .await;
}

/// LI-2, X6: each request has 256 operations. It is ordered without effect, and can be sent again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn writes_stay_fast_under_refused_bundles() {
    let _alone = ONE_ATTACK.lock().await;
    let cluster = Cluster::create_files(Parameters::default());
    let mut processes = start_processes(&cluster, &[0, 1, 2, 3]);
    let attack = Attack::of_client(&cluster, 5_000, requests(&cluster, 1..=257, 256));
    attack.run(&cluster.client(0).await, &mut processes).await;
}

/// NC-2, X6: the primary learns these requests only from the backups, which suspect it if it drops
/// them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn primary_drops_nothing_of_a_flood_at_the_backups() {
    flood_backups_until(|dropped, _| dropped == 0).await;
}

/// NC-2, VC-2, X6
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a release build: a debug build may keep a request waiting for several timeouts"]
async fn primary_keeps_its_view_under_a_flood_at_the_backups() {
    require_release_build();
    flood_backups_until(|dropped, view_changes| dropped == 0 && view_changes == 0).await;
}

fn require_release_build() {
    if crate::support::is_debug_build() {
        panic!("this test needs a release build: add --release");
    }
}

/// Requires a round whose numbers of dropped requests and view changes are acceptable.
async fn flood_backups_until(is_acceptable: fn(u64, u64) -> bool) {
    let _alone = ONE_ATTACK.lock().await;
    // A primary that the machine has paused receives too many requests at once.
    for _ in 0..ROUNDS {
        let cluster = Cluster::create_files(Parameters::default());
        let processes = start_processes(&cluster, &[0, 1, 2, 3]);
        write(&cluster.client(0).await).await;
        let first = status_of(&processes, 1).await.view;
        let backups = (0..4).filter(|id| u64::from(*id) != first % 4);
        let sent = Arc::new(AtomicU32::new(0));
        let mut senders = JoinSet::new();
        for (to, numbers) in backups.zip([1..=256, 257..=512]) {
            let attack = Attack::of_client(&cluster, 10_000, requests(&cluster, numbers, 1));
            senders.spawn(Arc::new(attack).send(ReplicaId(to), Arc::clone(&sent)));
        }
        until("the attack begins", async || sent.load(Ordering::Relaxed) >= FIRST_FRAMES).await;
        tokio::time::sleep(FLOOD_TIME).await;
        senders.shutdown().await;
        let dropped: u64 = (0..4).map(|id| dropped_relays(&processes, id)).sum();
        let view = status_of(&processes, 1).await.view;
        println!("{dropped} requests were dropped; from view {first} to {view}");
        if is_acceptable(dropped, view - first) {
            return;
        }
    }
    panic!("the primary dropped requests or lost its view in each round");
}

/// K6, X6: a client repeatedly asks for a large evidence record about the faulty replica.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn writes_stay_fast_under_requests_for_status_and_evidence() {
    let _alone = ONE_ATTACK.lock().await;
    let cluster = Cluster::create_files(Parameters::default());
    let mut processes = start_processes(&cluster, &[0, 1, 2]);
    let [first, second] = [512, 511].map(|count| Box::new(view_change(&cluster, count, [0, 1, 2])));
    let evidence = peer_frame(&PeerMessage::Evidence(Evidence::ViewChange(first, second)));
    until("the replica votes", async || status_of(&processes, VICTIM).await.is_voting()).await;
    let mut faulty = as_replica(&cluster, usize::from(FAULTY), VICTIM).await;
    faulty.writer.write(&[evidence]).await.expect("an open connection");
    until("the replica has the record", async || {
        let records = tokio::task::block_in_place(|| admin::evidence(processes.admin(VICTIM)));
        records.is_ok_and(|records| !records.is_empty())
    })
    .await;
    let frames = [ClientQuery::Status, ClientQuery::Evidence, ClientQuery::Trace]
        .map(ClientQuery::frame)
        .to_vec();
    let attack = Attack::of_client(&cluster, 2_000, frames);
    attack.run(&cluster.client(0).await, &mut processes).await;
}

/// K6, X1: a stranger repeats the first bytes of a client's handshake, and cannot finish it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn writes_stay_fast_under_replayed_handshakes() {
    let _alone = ONE_ATTACK.lock().await;
    let cluster = Cluster::create_files(Parameters::default());
    let mut processes = start_processes(&cluster, &[0, 1, 2, 3]);
    let client = cluster.client(0).await;
    let hello = Arc::new(client_hello(&cluster).await);
    let to = cluster.config(usize::from(VICTIM)).listen_address().expect("an address");
    require_speed(&client, &mut processes, |sent| {
        let hello = Arc::clone(&hello);
        async move {
            let mut pace = tokio::time::interval(Duration::from_micros(250));
            // No replica has these addresses. Together, they may begin as many handshakes as all.
            for host in (1..=8).cycle() {
                pace.tick().await;
                let socket = TcpSocket::new_v4().expect("a socket");
                socket.bind(SocketAddr::from(([127, 1, 0, host], 0))).expect("a loopback address");
                let Ok(mut stream) = socket.connect(to).await else { continue };
                if stream.write_all(&hello).await.is_ok() {
                    sent.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
    })
    .await;
}

/// The number of forwarded requests that a replica has dropped.
fn dropped_relays(processes: &ReplicaProcesses, id: u16) -> u64 {
    let metrics = tokio::task::block_in_place(|| admin::get(processes.admin(id), "/metrics"));
    let (_, text) = metrics.expect("the replica runs");
    let name = "quorate_dropped_relayed_requests_total ";
    let count = text.lines().find_map(|line| line.strip_prefix(name)?.parse().ok());
    count.expect("a counter")
}

/// Writes 10,000 keys as client 2.
async fn write_many_keys(cluster: &Cluster) {
    let filler = cluster.client_builder(2).connect().await.expect("a valid configuration");
    for bundle in 0..40u32 {
        let puts = (0..250u32).map(|key| {
            let put = KvOperation::put(&(250 * bundle + key).to_be_bytes(), &[7; 200]);
            Blob::from(put.to_bytes())
        });
        within("a request", filler.submit(puts.collect())).await.expect("written");
    }
}

/// An operation that reads and sorts all keys, and returns one.
fn sort_all_keys() -> Blob {
    let sort = Some(Sort { by: Field::Modified, is_descending: true });
    let range =
        Range { limit: 1, content: Content::Keys, sort, ..Range::of(KeyRange::prefix(b"")) };
    KvOperation::Do(Action::Range(range)).to_bytes().into()
}

/// Writes [`WRITES`] times, and returns the duration.
async fn write(client: &KeyValueClient) -> Duration {
    let began = Instant::now();
    for number in 0..WRITES {
        within("a write", client.put(b"key", &[number])).await.expect("written");
    }
    began.elapsed()
}

/// Writes [`WRITES`] times, and returns the duration and the victim's CPU time.
async fn measure(client: &KeyValueClient, processes: &ReplicaProcesses) -> (Duration, Duration) {
    let path = format!("/proc/{}/stat", processes.process(VICTIM).expect("the replica runs"));
    let processor_time = || {
        let stat = std::fs::read_to_string(&path).expect("Linux");
        let ticks = stat
            .rsplit_once(')')
            .expect("a name")
            .1
            .split_whitespace()
            .skip(11)
            .take(2)
            .map(|ticks| ticks.parse::<u64>().expect("a number"));
        Duration::from_millis(10 * ticks.sum::<u64>())
    };
    let before = processor_time();
    (write(client).await, processor_time() - before)
}

/// Measures a client's writes without and with the attack, and compares the median of some rounds.
async fn require_speed<A: Future<Output = ()> + Send + 'static>(
    client: &KeyValueClient,
    processes: &mut ReplicaProcesses,
    attack: impl Fn(Arc<AtomicU32>) -> A,
) {
    write(client).await;
    let mut slowdowns = Vec::new();
    let mut lost_views = 0;
    let mut repeats = 0;
    while slowdowns.len() < ROUNDS {
        let first = status_of(processes, VICTIM).await.view;
        let (calm, calm_work) = measure(client, processes).await;
        let second = status_of(processes, VICTIM).await.view;
        let sent = Arc::new(AtomicU32::new(0));
        let sender = tokio::spawn(attack(Arc::clone(&sent)));
        until("the attack begins", async || sent.load(Ordering::Relaxed) >= FIRST_FRAMES).await;
        let (attacked, work) = measure(client, processes).await;
        sender.abort();
        let share = work.saturating_sub(calm_work).div_duration_f64(attacked);
        let sent = sent.load(Ordering::Relaxed);
        println!("{calm:?}, attacked {attacked:?}, {share:.2} of a processor, {sent} sent");
        let slowdown = attacked.div_duration_f64(calm);
        if slowdown >= MAX_SLOWDOWN && calm > MAX_CALM && share <= MAX_SHARE {
            repeats += 1;
            assert!(
                repeats <= MAX_REPEATS,
                "the attack slows writes, or the machine is too busy to tell"
            );
            continue;
        }
        slowdowns.push(slowdown);
        // On a busy machine, views change without an attack, too.
        let has_lost_view = status_of(processes, VICTIM).await.view - second > second - first;
        lost_views += usize::from(has_lost_view);
        if slowdowns[0] < MAX_SLOWDOWN / 2.0 && lost_views == 0 {
            break;
        }
    }
    slowdowns.sort_by(f64::total_cmp);
    assert!(
        slowdowns[slowdowns.len() / 2] < MAX_SLOWDOWN,
        "writes take longer: {slowdowns:.1?} times"
    );
    assert!(lost_views <= slowdowns.len() / 2, "the attack changed views in {lost_views} rounds");
    processes.require_alive(VICTIM).expect("the replica runs");
}

/// Frames that a listed replica or client sends repeatedly.
struct Attack {
    from: Endpoint,
    /// Sent once on each connection.
    first: Vec<Bytes>,
    /// Sent in turn afterwards.
    frames: Vec<Bytes>,
    /// Frames per second.
    rate: u32,
}

impl Attack {
    /// An attack by the faulty replica.
    fn of_replica(cluster: &Cluster, rate: u32, frames: Vec<Bytes>) -> Attack {
        let config = cluster.config(usize::from(FAULTY));
        let identity = config.keys().expect("valid keys").identity;
        let from = Endpoint::new(config.directory, identity, ConnectionLimits::default());
        Attack { from: from.expect("a listed identity"), first: Vec::new(), frames, rate }
    }

    /// An attack by client 1.
    fn of_client(cluster: &Cluster, rate: u32, frames: Vec<Bytes>) -> Attack {
        Attack { from: cluster.client_endpoint(1), first: Vec::new(), frames, rate }
    }

    /// Sends the frames, reads all answers, and connects again when a connection ends.
    async fn send(self: Arc<Self>, to: ReplicaId, sent: Arc<AtomicU32>) {
        let mut pace = tokio::time::interval(Duration::from_secs(1) / self.rate);
        loop {
            pace.tick().await;
            let Ok(connection) = self.from.dial(to).await else { continue };
            let mut reader = connection.reader;
            let mut writer = connection.writer;
            let writing = async {
                writer.write(&self.first).await?;
                for frame in self.frames.iter().cycle() {
                    pace.tick().await;
                    writer.write(std::slice::from_ref(frame)).await?;
                    sent.fetch_add(1, Ordering::Relaxed);
                }
                std::io::Result::Ok(())
            };
            let reading = async { while let Ok(Some(_)) = reader.next().await {} };
            tokio::select! {
                _ = writing => {}
                () = reading => {}
            }
        }
    }

    /// Runs this attack while the client writes.
    async fn run(self, client: &KeyValueClient, processes: &mut ReplicaProcesses) {
        let attack = Arc::new(self);
        require_speed(client, processes, |sent| Arc::clone(&attack).send(ReplicaId(VICTIM), sent))
            .await;
    }
}

/// Requests of client 1 with these first numbers, each with this many empty operations.
/// Requests that are ordered and never executed, because their session is born in the future.
fn requests(cluster: &Cluster, numbers: RangeInclusive<u64>, operations: usize) -> Vec<Bytes> {
    let config = cluster.client_config(1);
    let keys = config.keys().expect("valid keys");
    let session = SessionId { born: Seq(u64::MAX), ..SESSION };
    let request =
        |first| sign_request(&config, &keys, session, first, vec![Blob::default(); operations]);
    numbers.map(|first| bytes(&ClientMessage::Request(request(first)))).collect()
}

fn sign_request(
    config: &ClientConfig,
    keys: &Keys,
    session: SessionId,
    first: u64,
    operations: impl IntoIterator<Item = Blob>,
) -> Signed<Request> {
    let body = Request {
        client: config.id,
        key: keys.signer.public(),
        session,
        first: RequestNumber(first),
        acknowledged: RequestNumber(0),
        operations: operations.into_iter().collect(),
    };
    Signed::sign(body, &config.directory.cluster(), &keys.signer)
}

/// The faulty replica sends these frames to a cluster of the other three.
async fn attack_by_replica(rate: u32, frames: impl FnOnce(&Cluster) -> Vec<Bytes>) {
    let _alone = ONE_ATTACK.lock().await;
    let cluster = Cluster::create_files(Parameters::default());
    let mut processes = start_processes(&cluster, &[0, 1, 2]);
    let client = cluster.client(0).await;
    let attack = Attack::of_replica(&cluster, rate, frames(&cluster));
    attack.run(&client, &mut processes).await;
}

fn bytes(message: &impl bincode::Encode) -> Bytes {
    wire::encode(message).into()
}

fn signer(cluster: &Cluster, replica: u16) -> SecretKey {
    cluster.voting_key(usize::from(replica))
}

/// A view-change of the faulty replica with this number of certificates. The signers are those of
/// the pre-prepare and of the prepares of replicas 1 and 2.
pub fn view_change(cluster: &Cluster, certificates: u64, signers: [u16; 3]) -> Signed<ViewChange> {
    let config = cluster.config(usize::from(FAULTY));
    let name = config.directory.cluster();
    let committee = config.directory.genesis().committee();
    let keys = signers.map(|id| signer(cluster, id));
    let prepared = (1..=certificates)
        .map(|seq| {
            let view = View(0);
            let digest = Digest::of(&seq.to_le_bytes());
            let seq = Seq(seq);
            let proposal = PrePrepare { view, seq, digest, by: ReplicaId(0) };
            let proposal = Verified::sign(proposal, &name, &keys[0]);
            let votes = [1, 2].map(|replica| {
                let vote = Prepare { view, seq, digest, by: ReplicaId(replica) };
                Verified::sign(vote, &name, &keys[usize::from(replica)])
            });
            PreparedCertificate::new(committee, &proposal, &votes)
                .expect("matching votes")
                .into_inner()
        })
        .collect();
    let body = ViewChange { view: View(1), by: ReplicaId(FAULTY), stable: None, prepared };
    Signed::sign(body, &name, &signer(cluster, FAULTY))
}

/// A write and reads of a value of 1 MiB by client 1.
struct LargeValue {
    put: Signed<Request>,
    get: KvOperation,
    gets: Signed<Request>,
}

impl LargeValue {
    fn of(cluster: &Cluster) -> LargeValue {
        let config = cluster.client_config(1);
        let keys = config.keys().expect("valid keys");
        let request = |first: u64, operations: Vec<KvOperation>| {
            let operations = operations.iter().map(|operation| operation.to_bytes().into());
            sign_request(&config, &keys, SESSION, first, operations)
        };
        let key = Blob::from("large");
        let put = KvOperation::put(&key, &vec![7; 1 << 20]);
        let get = KvOperation::get(&key);
        LargeValue { put: request(1, vec![put]), gets: request(2, vec![get.clone(); 3]), get }
    }

    /// The requests that store the value, and large results.
    fn first(&self) -> Vec<Bytes> {
        let requests = [self.put.clone(), self.gets.clone()];
        requests.map(|request| bytes(&ClientMessage::Request(request))).into()
    }
}

/// The first bytes of a TLS handshake of client 1.
async fn client_hello(cluster: &Cluster) -> Vec<u8> {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    let mut config = cluster.config(0).cluster;
    config.replicas[0].address = address;
    let directory = config.directory().expect("only an address differs");
    let endpoint = Endpoint::new(
        directory,
        cluster.client_config(1).keys().expect("valid keys").identity,
        ConnectionLimits::default(),
    )
    .expect("a listed identity");
    let seen = async {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        let mut hello = vec![0; 4096];
        let length = stream.read(&mut hello).await.expect("the client speaks first");
        hello.truncate(length);
        hello
    };
    tokio::select! {
        hello = seen => hello,
        _ = endpoint.dial(ReplicaId(0)) => panic!("the handshake cannot end"),
    }
}
