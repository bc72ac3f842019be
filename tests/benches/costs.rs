//! Maximum cost of each kind of message: CPU time, memory and response size. Prints a table.
#![allow(missing_docs)]

use quorate_core::crypto::Ed25519;
use quorate_core::types::{
    ClientId, Digest, Epoch, Nonce, ReplicaId, RequestNumber, Seq, Span, View,
};
use quorate_core::wire;
use quorate_kv::{Action, Content, Field, KvOperation, Range, Sort};
use quorate_message::bodies::MAX_REPORTED_TIMERS;
use quorate_message::verify::MAX_EPOCH_PROOFS;
use quorate_message::{
    Batch, BatchItem, ClientMessage, Evidence, Fetch, NewView, Parameters, PeerMessage,
    ReceivedMessage, Request, Signed, SignedVote, SlotStatus, StartAnswer, StatusMessage,
    UnverifiedMessage, VerifiedPeerMessage, Verifier, ViewChange,
};
use quorate_replica::{Durable, Input, Outgoing, ReplicaSettings, To};
use quorate_state::KeyRange;
use quorate_state::tree::{Part, Path, Tree, TreeDownload};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use world::World;

/// Measurements of each message. The best one counts, because other programs run too.
const ROUNDS: usize = 7;

#[derive(Clone, Copy)]
enum From {
    Peer,
    Client,
}

struct Kind {
    name: &'static str,
    from: From,
    frame: Vec<u8>,
}

impl Kind {
    fn peer(name: &'static str, message: &PeerMessage) -> Kind {
        Kind { name, from: From::Peer, frame: message.to_frame(Epoch::FIRST) }
    }

    fn client(name: &'static str, message: &ClientMessage) -> Kind {
        Kind { name, from: From::Client, frame: wire::encode(message) }
    }
}

#[derive(Clone, Copy)]
struct Cost {
    decoding: Duration,
    judging: Duration,
    handling: Duration,
    answering: Duration,
    answer_bytes: usize,
}

impl Cost {
    fn sum(&self) -> Duration {
        self.decoding + self.judging + self.handling + self.answering
    }
}

struct Bench {
    world: World,
    verifier: Verifier<Ed25519>,
    /// The digest of the state to which the measured part belongs.
    fetched_state: Digest,
}

impl Bench {
    fn decode(&self, kind: &Kind) -> Option<UnverifiedMessage> {
        match kind.from {
            From::Peer => self.verifier.decode_peer(&kind.frame).ok(),
            From::Client => self.verifier.decode_client(&kind.frame).ok(),
        }
    }

    /// Checks a part as a state transfer does. The replica has no transfer, and would drop the
    /// part.
    fn accept_part(&self, path: &Path, part: Part) -> Duration {
        let mut download = TreeDownload::new(self.fetched_state, Tree::new());
        let began = Instant::now();
        download.accept(path, part).expect("a part of that state");
        began.elapsed()
    }

    /// Returns the cost of a message, and the peak bytes that one round allocates besides the
    /// frame.
    fn measure(&mut self, kind: &Kind) -> (Cost, u64) {
        let mut costs = Vec::with_capacity(ROUNDS);
        let mut peak_bytes = 0;
        for _ in 0..ROUNDS {
            settle_allocator();
            let allocated = allocation_counter::measure(|| costs.push(self.cost(kind)));
            peak_bytes = allocated.bytes_max.max(peak_bytes);
        }
        // The first measurement may include work that later ones skip.
        let (first, rest) = costs.split_first().expect("several");
        let best = rest.iter().min_by_key(|cost| cost.sum()).expect("several");
        let has_more_work = first.handling > 4 * best.handling.max(Duration::from_micros(20));
        let cost = if has_more_work { first } else { best };
        let answer_bytes = costs.iter().map(|cost| cost.answer_bytes).max().expect("several");
        (Cost { answer_bytes, ..*cost }, peak_bytes)
    }

    fn cost(&mut self, kind: &Kind) -> Cost {
        let began = Instant::now();
        let decoded = self.decode(kind);
        let decoding = began.elapsed();
        let none = Duration::ZERO;
        let mut cost =
            Cost { decoding, judging: none, handling: none, answering: none, answer_bytes: 0 };
        let Some(decoded) = decoded else { return cost };
        let began = Instant::now();
        let (_, judged) = self.verifier.verify_messages(vec![((), decoded)]).remove(0);
        cost.judging = began.elapsed();
        let input = match judged.expect("a valid signature") {
            ReceivedMessage::Peer(epoch, message) => {
                if let VerifiedPeerMessage::Part(_, path, part) = *message {
                    return Cost { handling: self.accept_part(&path, part), ..cost };
                }
                Input::Peer { from: ReplicaId(3), epoch, message }
            }
            ReceivedMessage::Client(message) => {
                Input::Client { from: world::process_of(ClientId(1)), message }
            }
        };
        self.world.now = self.world.now.plus(Span::seconds(1));
        let now = self.world.now_at(ReplicaId(1));
        let replica = self.world.nodes[1].replica.as_mut().expect("the replica runs");
        let began = Instant::now();
        let mut effects = replica.handle(now, input);
        let checks = effects.take_checks();
        cost.handling = began.elapsed();
        let began = Instant::now();
        for batch in checks {
            drop(self.verifier.check(batch));
        }
        cost.judging += began.elapsed();
        let parts = effects.into_parts();
        let began = Instant::now();
        let outputs = parts.after_sync.release(&Durable::after_sync());
        let late = outputs.answers.into_iter().flat_map(|answer| answer.make());
        cost.answer_bytes =
            parts.immediate.into_iter().chain(outputs.messages).chain(late).map(sent).sum();
        cost.answering = began.elapsed();
        cost
    }
}

/// Lets the allocator sort the blocks that earlier messages have freed. It sorts some at each large
/// allocation.
fn settle_allocator() {
    for _ in 0..10_000 {
        drop(std::hint::black_box(Vec::<u8>::with_capacity(64 << 10)));
    }
}

/// Encodes a message, and returns the bytes sent to all recipients.
fn sent(outgoing: Outgoing) -> usize {
    match outgoing {
        Outgoing::Peer(To::Everyone, epoch, message) => 3 * message.to_frame(epoch).len(),
        Outgoing::Peer(To::Peer(_), epoch, message) => message.to_frame(epoch).len(),
        Outgoing::Client(_, message) => wire::encode(&message).len(),
        Outgoing::Reserved(..) => 0,
    }
}

/// A view-change with a certificate for each number of the window.
fn view_change(world: &World, replica: u16, view: u64) -> Signed<ViewChange> {
    let stable = world.replica(1).stable_certificate().map(|certificate| (**certificate).clone());
    let base = world.replica(1).stable().0;
    let backups: Vec<u16> = (1..4).filter(|id| *id != (replica + 1) % 3 + 1).collect();
    // Equal signatures are checked once, so each view has other digests.
    let digest = |seq: u64| Digest::of_parts(&[&view.to_le_bytes(), &seq.to_le_bytes()]);
    let certificate = |seq: u64| world.prepared(0, seq, digest(seq), &backups);
    let window = world.genesis.parameters.window;
    let prepared = (base + 1..=base + window).map(certificate).collect();
    world.view_change_with(replica, view, stable, prepared)
}

fn new_view(world: &World, view: u64, replicas: [u16; 3]) -> Signed<NewView> {
    let view_changes = replicas.map(|replica| view_change(world, replica, view));
    world.new_view(view, view_changes.to_vec())
}

/// A state with a large value, and nearly as many keys as an operation may read.
///
/// Three large results are stored for client 1.
fn filled() -> World {
    let mut world = World::with(4, Parameters::recommended(), ReplicaSettings::default());
    let put = |key: &[u8], bytes: usize| KvOperation::put(key, &vec![7; bytes]).to_bytes();
    let mut number = 0;
    let mut submit = |world: &mut World, puts: Vec<Vec<u8>>| {
        let operations: Vec<&[u8]> = puts.iter().map(Vec::as_slice).collect();
        let request = world.request(0, number + 1, number, &operations);
        number += operations.len() as u64;
        world.submit(&request, ReplicaId(0));
        world.deliver_all();
    };
    submit(&mut world, vec![put(b"large", 1 << 20)]);
    for bundle in 0..399u32 {
        let key = |key: u32| (250 * bundle + key).to_be_bytes();
        submit(&mut world, (0..250).map(|index| put(&key(index), 100)).collect());
    }
    let request = large_reads(&world);
    world.submit(&request, ReplicaId(0));
    world.deliver_all();
    world.to_clients.clear();
    world
}

/// Gives replica 1 three batches of the maximum size: two decided ones, and a proposal behind a
/// gap. Returns the largest fetches for them.
fn fetches_of_large_batches(world: &mut World) -> Vec<Kind> {
    let first = world.replica(1).executed().0 + 1;
    let operation = vec![7; (2 << 20) - 1_000];
    let batch = |world: &World, number: u64| {
        let requests = [number, number + 1].map(|first| world.request(3, first, 0, &[&operation]));
        Batch::new(world.now_at(ReplicaId(1)).wall, requests.map(BatchItem::Request).into())
    };
    // An answer with decided batches ends with the one that reaches `batch_bytes`.
    for offset in 0..2 {
        let batch = batch(world, 1 + 2 * offset);
        let committed = world.committed(0, first + offset, batch.digest(), &[0, 2, 3]);
        world.inject(ReplicaId(3), ReplicaId(1), PeerMessage::Decided(committed, Some(batch)));
    }
    let seq = first + 10;
    let batch = batch(world, 5);
    let digest = batch.digest();
    let proposal = world.pre_prepare(0, seq, batch.digest());
    world.inject(ReplicaId(0), ReplicaId(1), PeerMessage::Propose(proposal, Some(batch)));
    let fetch = |name, fetch| Kind::peer(name, &PeerMessage::Fetch(fetch));
    vec![
        fetch("fetch of a batch", Fetch::Batch(digest)),
        fetch("fetch of a proposal", Fetch::Proposal(View(0), Seq(seq))),
        fetch("fetch of decided entries", Fetch::Decided(Seq(first))),
    ]
}

/// Fetches of the largest part of the state, and of the largest that has no large value.
fn fetches_of_parts(world: &World) -> Vec<Kind> {
    const PART_BYTES: usize = 256 << 10;
    let state = world.replica(1).state().tree();
    let mut download = TreeDownload::new(state.digest(), Tree::new());
    let mut paths = BTreeMap::new();
    while let Some((path, _)) = download.wanted(1).pop() {
        let part = state.part(&path, PART_BYTES).expect("a wanted node");
        paths.insert(part.encoded_bytes(), path.clone());
        download.accept(&path, part).expect("a part of that state");
    }
    let fetch = |name, max_bytes: usize| {
        let (_, path) = paths.range(..max_bytes).next_back().expect("a part");
        let fetch = Fetch::Part(world.replica(1).stable(), path.clone(), None, u32::MAX);
        Kind::peer(name, &PeerMessage::Fetch(fetch))
    };
    vec![fetch("fetch of a part", 2 * PART_BYTES), fetch("fetch of a part with 1 MiB", usize::MAX)]
}

/// An operation that reads and sorts all keys, and returns one.
fn sort_all_keys() -> Vec<u8> {
    let sort = Some(Sort { by: Field::Modified, is_descending: true });
    let range =
        Range { limit: 1, content: Content::Keys, sort, ..Range::of(KeyRange::prefix(b"")) };
    KvOperation::Do(Action::Range(range)).to_bytes()
}

/// A decided batch whose operations each sort all keys, until the client exceeds its rate (WK-2).
fn decided_scans(world: &World, seq: u64) -> PeerMessage {
    let request = world.request(3, 7, 0, &[&sort_all_keys()[..]; 256]);
    let batch = Batch::new(world.now_at(ReplicaId(1)).wall, vec![BatchItem::Request(request)]);
    PeerMessage::Decided(world.committed(0, seq, batch.digest(), &[0, 2, 3]), Some(batch))
}

fn large_reads(world: &World) -> Signed<Request> {
    let get = KvOperation::get(b"large").to_bytes();
    world.request(1, 1, 0, &[&get, &get, &get])
}

/// A start answer in which all six signed messages are full new-views.
fn start_answer(world: &World) -> PeerMessage {
    let held = (1..=6).map(|view| SignedVote::NewView(new_view(world, view, [0, 1, 2]))).collect();
    let answer = StartAnswer { nonce: Nonce(7), view: View(0), highest: None, stable: None, held };
    PeerMessage::StartAnswer(Box::new(answer))
}

/// The longest chain of epoch proofs that fits in a message.
fn epoch_proofs(world: &World) -> PeerMessage {
    let mut cluster = world.cluster.clone();
    let epoch_proof = |epoch: u64| {
        let (next, epoch_proof) = cluster.next_epoch(epoch * world.genesis.parameters.window);
        cluster = next;
        epoch_proof
    };
    PeerMessage::EpochProofs((1..=MAX_EPOCH_PROOFS as u64).map(epoch_proof).collect())
}

/// A state with short keys and empty values: its parts have the most nodes for their size.
fn dense_state() -> Tree {
    let mut state = Tree::new();
    for key in 0..100_000u32 {
        state.put(&key.to_be_bytes(), wire::Blob::default(), Seq(1));
    }
    state
}

/// Messages of peers that change neither the view nor the replicated state.
fn reports_and_answers(world: &World, fetched_state: &Tree) -> Vec<Kind> {
    let ended: Vec<_> = (1..=MAX_REPORTED_TIMERS as u64).map(|timer| (timer, Seq(1))).collect();
    let report = |ended: &[(u64, Seq)]| PeerMessage::TimerReport(world.timer_report(3, ended));
    let stable = world.replica(1).stable_certificate().expect("a stable checkpoint");
    let request = world.request(2, 1, 0, &vec![&[][..]; 256]);
    let batch =
        Batch::new(world.now_at(ReplicaId(1)).wall, vec![BatchItem::Request(request); 1_900]);
    let part = fetched_state.part(&Path::root(), 4 << 20).expect("the root");
    vec![
        Kind::peer("next key", &PeerMessage::NextKey(world.next_key(3, 1))),
        Kind::peer("timer report", &report(&ended[..1])),
        Kind::peer("timer report, 256 timers", &report(&ended)),
        Kind::peer("stable checkpoint", &PeerMessage::Stable((**stable).clone())),
        Kind::peer("start answer", &start_answer(world)),
        Kind::peer("part of a state", &PeerMessage::Part(stable.seq(), Path::root(), part)),
        Kind::peer("batch of empty operations, unrequested", &PeerMessage::Batch(batch)),
    ]
}

fn kinds(world: &World, fetches: Vec<Kind>, fetched_state: &Tree) -> Vec<Kind> {
    let stable = world.replica(1).stable();
    let next = world.replica(1).executed().0 + 1;
    let vote = world.prepare(3, 0, next, Digest::default());
    let empty = |count: usize| world.request(2, 1, 0, &vec![&[][..]; count]);
    let items: Vec<BatchItem> = (1..=512)
        .map(|first| BatchItem::Request(world.request(2, first, 0, &[&first.to_le_bytes()])))
        .collect();
    let batch = Batch::new(world.now_at(ReplicaId(1)).wall, items);
    let proposal = world.pre_prepare(0, next, batch.digest());
    let committed = world.committed(0, next, batch.digest(), &[0, 2, 3]);
    let decided = PeerMessage::Decided(committed, Some(batch.clone()));
    let status = StatusMessage {
        view: View(0),
        active: true,
        votes: true,
        stable: Seq(0),
        executed: stable,
        slots: vec![SlotStatus::Empty; 512].into(),
        ..StatusMessage::default()
    };
    let conflict = (new_view(world, 5, [0, 1, 2]), new_view(world, 5, [1, 2, 3]));
    let evidence = Evidence::NewView(Box::new(conflict.0), Box::new(conflict.1));
    let number = RequestNumber(1);
    let list = KvOperation::list_prefix(b"", 1_000).to_bytes();
    let get = KvOperation::get(b"large").to_bytes();
    let mut kinds = vec![
        Kind::peer("vote", &PeerMessage::Prepare(vote)),
        Kind::peer("proposal of 512 requests", &PeerMessage::Propose(proposal, Some(batch))),
        Kind::peer("relayed request", &PeerMessage::Relay(empty(1))),
        Kind::peer("status", &PeerMessage::Status(status)),
        Kind::peer("start query", &PeerMessage::StartQuery(Nonce(7))),
        Kind::peer("evidence", &PeerMessage::Evidence(evidence)),
        Kind::peer("view-change", &PeerMessage::ViewChange(view_change(world, 3, 1))),
        Kind::client("request", &ClientMessage::Request(empty(1))),
        Kind::client("request, 256 operations", &ClientMessage::Request(empty(256))),
        Kind::client("request, executed before", &ClientMessage::Request(large_reads(world))),
        Kind::client("read of 1 MiB", &ClientMessage::Read(number, get.into())),
        Kind::client("list", &ClientMessage::Read(number, list.into())),
        Kind::client("sort of 100,000 keys", &ClientMessage::Read(number, sort_all_keys().into())),
        Kind::client("receipt", &ClientMessage::Receipt(world::SESSION, number)),
        Kind::client("session", &ClientMessage::Session(Nonce(7))),
        Kind::client("confirmation", &ClientMessage::Confirm(Nonce(7))),
    ];
    kinds.extend(fetches);
    kinds.extend(reports_and_answers(world, fetched_state));
    // These messages change the state, the view and the epoch, so their order matters.
    kinds.extend([
        Kind::peer("decided batch of 512 requests", &decided),
        Kind::peer("decided batch of 256 such sorts", &decided_scans(world, next + 1)),
        Kind::peer("new view", &PeerMessage::NewView(new_view(world, 2, [0, 2, 3]))),
        Kind::peer("16 links", &epoch_proofs(world)),
        Kind::client("query for links", &ClientMessage::EpochProofs(Epoch::FIRST)),
        // The last message, because its many allocations slow down later ones.
        Kind::peer("relayed request, too many operations", &PeerMessage::Relay(empty(500_000))),
    ]);
    kinds
}

fn main() {
    let mut world = filled();
    let mut fetches = fetches_of_parts(&world);
    fetches.extend(fetches_of_large_batches(&mut world));
    let verifier = Verifier::new(Arc::clone(&world.genesis), Ed25519);
    let state = dense_state();
    let fetched_state = state.digest();
    let kinds = kinds(&world, fetches, &state);
    let mut bench = Bench { world, verifier, fetched_state };
    // The first signature check and the first input of a replica prepare data for later ones.
    bench.cost(&Kind::peer(
        "",
        &PeerMessage::Prepare(bench.world.prepare(2, 0, 500, Digest::default())),
    ));
    println!(
        "| message | bytes | decode | judge | loop | answer | answer bytes \
         | CPU ns per byte | answer bytes per byte | peak memory per byte |"
    );
    println!("|{}", " --- |".repeat(10));
    for kind in &kinds {
        let (cost, peak_bytes) = bench.measure(kind);
        let bytes = kind.frame.len() as f64;
        let micros = |duration: Duration| duration.as_secs_f64() * 1e6;
        println!(
            "| {} | {} | {:.0} | {:.0} | {:.0} | {:.0} | {} | {:.0} | {:.1} | {:.1} |",
            kind.name,
            kind.frame.len(),
            micros(cost.decoding),
            micros(cost.judging),
            micros(cost.handling),
            micros(cost.answering),
            cost.answer_bytes,
            cost.sum().as_nanos() as f64 / bytes,
            cost.answer_bytes as f64 / bytes,
            peak_bytes as f64 / bytes,
        );
    }
}
