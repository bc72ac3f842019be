//! A faulty replica or client sends the most expensive messages.
//!
//! Each test names the [`Defence`] that must act, because a fast machine could also absorb the
//! attack without any. While it acts, the writes of others must keep a third of their speed, and
//! the view must not change.

use super::usage::{ONE_ATTACK, cpu_time, median, metric, spare_time};
use crate::operation::connections::as_replica;
use crate::support::{
    Cluster, ReplicaProcesses, SESSION, cluster_of_processes, frame, peer_frame, start_processes,
    status_of, until, within,
};
use bytes::Bytes;
use quorate_client::KeyValueClient;
use quorate_client::internal::ClientConfig;
use quorate_config::keys::Keys;
use quorate_core::crypto::SecretKey;
use quorate_core::types::{ClientId, Digest, ReplicaId, RequestNumber, Seq, SessionId, View};
use quorate_core::wire::Blob;
use quorate_kv::{Action, Content, Field, KvOperation, KvRefusal, KvResult, Range, Sort};
use quorate_message::{
    ClientMessage, Evidence, Fetch, Parameters, PeerMessage, PrePrepare, Prepare,
    PreparedCertificate, Request, Signed, Verified, ViewChange,
};
use quorate_net::Endpoint;
use quorate_net::client_query::ClientQuery;
use quorate_state::tree::Path;
use quorate_state::{Denial, KeyRange};
use quorate_testkit::internal::admin;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// The faulty replica does not run. The test connects in its name.
const FAULTY: u16 = 3;

/// The attacked replica is the primary, which every write needs. All replicas share the
/// processors of this machine, so an attack on all of them would count several times.
const VICTIM: u16 = 0;

/// Writes in one measurement, one after the other.
const WRITES: u8 = 50;

/// Pairs of measurements, without and with the attack. The median counts.
const ROUNDS: usize = 5;

/// Maximum ratio of the duration of writes with the attack to that without.
const MAX_SLOWDOWN: f64 = 3.0;

/// Maximum share of a core that an attacker may take from the victim at the usual priority: its
/// budget (LI-2) and a margin. On a shared machine, a slowdown with a smaller share may be noise.
const MAX_SHARE: f64 = 0.3;

/// No noise explains this slowdown in most rounds. An attack can block writes without any CPU time.
const MAX_NOISY_SLOWDOWN: f64 = 5.0;

/// If this variable is set, nobody else uses the machine or its host, so every slowdown counts.
pub(super) const IDLE_MACHINE: &str = "QUORATE_IDLE_MACHINE";

/// For how long a replica reads no message of a sender after a bad signature (LI-4).
const PENALTY: Duration = Duration::from_secs(2);

/// What the victim must do about an attack.
#[derive(Clone, Copy, Debug)]
enum Defence {
    /// The next message of this sender waits, because it is beyond its budget (LI-2).
    Throttling(&'static str),
    /// The sender's work runs on the thread of low priority (LI-2).
    SpareThread,
    /// Forwarded requests are dropped before they are decoded (LI-2).
    DroppedRelays,
    /// A bad signature closes the connection, and no other one is checked for a while (LI-4).
    Penalty,
    /// Operations are refused for their client's debt (WK-2). The attacker counts these.
    Debt,
}

impl Defence {
    /// A number that grows whenever the defence acts.
    async fn count(self, processes: &ReplicaProcesses, by_attacker: &AtomicU32) -> u64 {
        let series = match self {
            Defence::Throttling(sender) => &format!("quorate_throttled_total{{from=\"{sender}\"}}"),
            Defence::SpareThread => return spare_time(processes, VICTIM).as_millis() as u64,
            Defence::DroppedRelays => DROPPED_RELAYS,
            Defence::Penalty => "quorate_closed_connections_total{cause=\"bad_signature\"}",
            Defence::Debt => return by_attacker.load(Ordering::Relaxed).into(),
        };
        metric(processes, VICTIM, series).await
    }
}

const DROPPED_RELAYS: &str = "quorate_dropped_relayed_requests_total";

/// T6, X6
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn writes_stay_fast_under_forged_certificates() {
    attack_by_replica(Defence::Penalty, 40, |cluster| {
        vec![peer_frame(&PeerMessage::ViewChange(view_change(cluster, 230, [FAULTY; 3])))]
    })
    .await;
}

/// T6, X6: all 1,537 signatures of each are valid. Six take turns, so that the victim has always
/// forgotten the next one's.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn writes_stay_fast_under_repeated_view_changes() {
    attack_by_replica(Defence::SpareThread, 100, |cluster| {
        (1..=6)
            .map(|view| view_change_to(View(view), cluster, 512, [0, 1, 2]))
            .map(|message| peer_frame(&PeerMessage::ViewChange(message)))
            .collect()
    })
    .await;
}

/// D1, X6: an empty operation takes more memory than bytes in the frame.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn writes_stay_fast_under_requests_of_many_empty_operations() {
    attack_by_replica(Defence::DroppedRelays, 60, |cluster| {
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
    let cluster = Cluster::create_files(Parameters::recommended());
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
    attack.run(Defence::Throttling("replica 3"), &client, &mut processes).await;
}

/// K2, X6
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn writes_stay_fast_under_forged_requests() {
    let _alone = ONE_ATTACK.lock().await;
    let (cluster, mut processes) = cluster_of_processes(Parameters::recommended());
    let large = LargeValue::of(&cluster);
    let forged = Signed { signature: large.put.signature, ..large.gets };
    let attack = Attack::of_client(&cluster, 5_000, vec![frame(&ClientMessage::Request(forged))]);
    attack.run(Defence::Penalty, &cluster.client(0).await, &mut processes).await;
}

/// K6, X6: the client reads a large value, sorts all keys, and asks for a long list. It
/// also asks for the receipt of a large result, and repeats the request that has stored it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn writes_stay_fast_under_requests_for_large_answers() {
    let _alone = ONE_ATTACK.lock().await;
    let cluster = Cluster::create_files_for_clients(3);
    let mut processes = start_processes(&cluster, &[0, 1, 2, 3]);
    write_many_keys(&cluster).await;
    let large = LargeValue::of(&cluster);
    let number = RequestNumber(1);
    let frames = vec![
        frame(&ClientMessage::Read(number, KvOperation::list_prefix(b"", 1_000).to_bytes().into())),
        frame(&ClientMessage::Read(number, sort_all_keys())),
        frame(&ClientMessage::Read(number, large.get.to_bytes().into())),
        frame(&ClientMessage::Receipt(SESSION, RequestNumber(2))),
        frame(&ClientMessage::Request(large.gets.clone())),
    ];
    let attack = Attack { first: large.first(), ..Attack::of_client(&cluster, 1_000, frames) };
    attack.run(Defence::SpareThread, &cluster.client(0).await, &mut processes).await;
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
    require_defence(Defence::Debt, &cluster.client(0).await, &mut processes, |refusals| {
        let attacker = attacker.clone();
        async move {
            loop {
                let answers = attacker.submit(vec![sort_all_keys(); 256]).await;
                if answers.iter().flatten().any(|done| is_refused_for_debt(&done.result)) {
                    refusals.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
    })
    .await;
}

fn is_refused_for_debt(result: &[u8]) -> bool {
    let result = KvResult::from_bytes(result);
    matches!(result, Ok(KvResult::Refused(KvRefusal::Denied(Denial::RateLimited { .. }))))
}

/// LI-2, CM-2, X6: small requests with valid signatures, which can be sent again and again. Every
/// other one has 256 operations, and is ordered without effect. No client has the key of the rest.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn writes_stay_fast_under_refused_requests() {
    let _alone = ONE_ATTACK.lock().await;
    let (cluster, mut processes) = cluster_of_processes(Parameters::recommended());
    let unlisted = SecretKey::from_seed(&[77; 32]);
    let body = Request { key: unlisted.public(), ..LargeValue::of(&cluster).gets.body };
    let request = Signed::sign(body, &cluster.config(0).directory.cluster(), &unlisted);
    let of_unlisted = frame(&ClientMessage::Request(request));
    let bundles = requests(&cluster, 1, 1..=257, 256).into_iter();
    let frames = bundles.flat_map(|bundle| [bundle, of_unlisted.clone()]).collect();
    let attack = Attack::of_client(&cluster, 10_000, frames);
    attack.run(Defence::Throttling("clients"), &cluster.client(0).await, &mut processes).await;
}

pub(super) fn require_release_build() {
    if crate::support::is_debug_build() {
        panic!("this test needs a release build: add --release");
    }
}

/// K6, X6: a client repeatedly asks for a large evidence record about the faulty replica.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn writes_stay_fast_under_requests_for_status_and_evidence() {
    let _alone = ONE_ATTACK.lock().await;
    let cluster = Cluster::create_files(Parameters::recommended());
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
    let attack = Attack::of_client(&cluster, 10_000, frames);
    attack.run(Defence::SpareThread, &cluster.client(0).await, &mut processes).await;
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

/// Writes [`WRITES`] times, and returns the duration and the victim's CPU time at the usual
/// priority.
async fn measure(client: &KeyValueClient, processes: &ReplicaProcesses) -> (Duration, Duration) {
    let used = || cpu_time(processes, VICTIM).saturating_sub(spare_time(processes, VICTIM));
    let before = used();
    (write(client).await, used().saturating_sub(before))
}

/// A client's writes without an attack, and then with it.
struct Round {
    slowdown: f64,
    /// How much of a core the attack has taken from the victim.
    share: f64,
    has_lost_view: bool,
}

/// Requires that the defence acts in each round, and that the median round is fast enough.
async fn require_defence<A: Future<Output = ()> + Send + 'static>(
    defence: Defence,
    client: &KeyValueClient,
    processes: &mut ReplicaProcesses,
    attack: impl Fn(Arc<AtomicU32>) -> A,
) {
    write(client).await;
    let began = Instant::now();
    let by_attacker = Arc::new(AtomicU32::new(0));
    let count = async || defence.count(processes, &by_attacker).await;
    let view = async || status_of(processes, VICTIM).await.view;
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        let first_view = view().await;
        let (calm, calm_work) = measure(client, processes).await;
        let second_view = view().await;

        let before = count().await;
        let attacker = tokio::spawn(attack(Arc::clone(&by_attacker)));
        until(&format!("{defence:?} acts"), async || count().await > before).await;
        let (attacked, work) = measure(client, processes).await;
        attacker.abort();
        rounds.push(Round {
            slowdown: attacked.div_duration_f64(calm),
            share: work.saturating_sub(calm_work).div_duration_f64(attacked),
            // On a busy machine, views change without an attack, too.
            has_lost_view: view().await - second_view > second_view - first_view,
        });
    }
    for Round { slowdown, share, .. } in &rounds {
        println!("writes take {slowdown:.2} times as long, and the attack {share:.2} cores");
    }

    if let Defence::Penalty = defence {
        let penalties = count().await;
        // A penalty also closes the connection that an earlier round has left waiting.
        let allowed = (1 + ROUNDS) as f64 + began.elapsed().div_duration_f64(PENALTY);
        assert!(penalties as f64 <= allowed, "{penalties} penalties in {:?}", began.elapsed());
    }
    let is_idle = std::env::var_os(IDLE_MACHINE).is_some();
    let is_too_slow = |round: &Round| {
        let may_be_noise = !is_idle && round.share <= MAX_SHARE;
        round.slowdown >= if may_be_noise { MAX_NOISY_SLOWDOWN } else { MAX_SLOWDOWN }
    };
    assert!(!median(rounds.iter().map(is_too_slow)), "the attack slows the writes down");
    assert!(!median(rounds.iter().map(|round| round.has_lost_view)), "the attack changes views");
    processes.require_alive(VICTIM).expect("the replica runs");
}

/// Frames that a listed replica or client sends repeatedly.
pub(super) struct Attack {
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
        Attack::new(cluster.replica_endpoint(FAULTY.into()), rate, frames)
    }

    /// An attack by client 1.
    fn of_client(cluster: &Cluster, rate: u32, frames: Vec<Bytes>) -> Attack {
        Attack::new(cluster.client_endpoint(1), rate, frames)
    }

    pub(super) fn new(from: Endpoint, rate: u32, frames: Vec<Bytes>) -> Attack {
        Attack { from, first: Vec::new(), frames, rate }
    }

    /// Sends the frames, reads all answers, and connects again when a connection ends.
    pub(super) async fn send(self: Arc<Self>, to: ReplicaId, sent: Arc<AtomicU32>) {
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
    async fn run(
        self,
        defence: Defence,
        client: &KeyValueClient,
        processes: &mut ReplicaProcesses,
    ) {
        let attack = Arc::new(self);
        require_defence(defence, client, processes, |sent| {
            Arc::clone(&attack).send(ReplicaId(VICTIM), sent)
        })
        .await;
    }
}

/// Requests of a client with these first numbers, each with this many empty operations.
/// They are ordered and never executed, because their session is born in the future.
pub(super) fn requests(
    cluster: &Cluster,
    client: usize,
    numbers: RangeInclusive<u64>,
    operations: usize,
) -> Vec<Bytes> {
    let config = cluster.client_config(client);
    let keys = config.keys().expect("valid keys");
    let session = SessionId { valid_from: Seq(u64::MAX), ..SESSION };
    let request =
        |first| sign_request(&config, &keys, session, first, vec![Blob::default(); operations]);
    numbers.map(|first| frame(&ClientMessage::Request(request(first)))).collect()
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
async fn attack_by_replica(
    defence: Defence,
    rate: u32,
    frames: impl FnOnce(&Cluster) -> Vec<Bytes>,
) {
    let _alone = ONE_ATTACK.lock().await;
    let cluster = Cluster::create_files(Parameters::recommended());
    let mut processes = start_processes(&cluster, &[0, 1, 2]);
    let client = cluster.client(0).await;
    let attack = Attack::of_replica(&cluster, rate, frames(&cluster));
    attack.run(defence, &client, &mut processes).await;
}

fn signer(cluster: &Cluster, replica: u16) -> SecretKey {
    cluster.voting_key(usize::from(replica))
}

/// A view-change of the faulty replica with this number of certificates. The signers are those of
/// the pre-prepare and of the prepares of replicas 1 and 2.
pub fn view_change(cluster: &Cluster, certificates: u64, signers: [u16; 3]) -> Signed<ViewChange> {
    view_change_to(View(1), cluster, certificates, signers)
}

/// The same for any view. No two views have a certificate in common.
fn view_change_to(
    target: View,
    cluster: &Cluster,
    certificates: u64,
    signers: [u16; 3],
) -> Signed<ViewChange> {
    let config = cluster.config(usize::from(FAULTY));
    let name = config.directory.cluster();
    let committee = config.directory.genesis().committee();
    let keys = signers.map(|id| signer(cluster, id));
    let prepared = (1..=certificates)
        .map(|seq| {
            let view = View(0);
            let digest = Digest::of_parts(&[&target.0.to_le_bytes(), &seq.to_le_bytes()]);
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
    let body = ViewChange { view: target, by: ReplicaId(FAULTY), stable: None, prepared };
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
        requests.map(|request| frame(&ClientMessage::Request(request))).into()
    }
}
