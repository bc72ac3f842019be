//! A model of several callers with different deadlines, who share one session.
//!
//! Random steps make calls, play the replicas, and let time pass. The session's timers run only
//! when it asks for that, so a forgotten timer shows as a late outcome. After each input, the model
//! checks every request that leaves, and the outcome of each caller by itself.
//!
//! | module | contains |
//! | --- | --- |
//! | `steps` | all that callers, replicas and the clock can do |
//! | `judge` | the promises |
//!
//! `QUORATE_SEEDS=7..8` replays a run, and a wider range searches further.

mod judge;
mod steps;

use super::*;
use quorate_core::random::Random;
use quorate_message::batch::Lane;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

const STEPS: usize = 120;

/// The cases that the runs must have reached. The runs say nothing about a case that they miss.
const CASES: &[&str] = &[
    "done",
    "done after its deadline",
    "unknown",
    "unknown while another caller of the request waits",
    "unknown after a refusal",
    "not sent",
    "not sent before an older caller",
    "receipts",
    "receipts time out",
    "receipts are too late",
    "receipts have no room",
    "receipts expire",
    "quorum read",
    "ordered read",
    "separate answers",
    "read fails",
    "ordered read is abandoned",
    "settling read has waited",
    "settling read is overtaken",
    "caller is discarded",
    "queue is full",
    "request is signed again",
    "many requests are in progress",
];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Kind {
    Shared(Lane),
    Alone,
    /// A read that has to wait for an acknowledgement.
    Settling,
    WithReceipts,
    Read(Query),
}

/// A caller that may still get an outcome.
#[derive(Debug)]
struct Caller {
    kind: Kind,
    operations: Vec<Blob>,
    began: Instant,
    deadline: Instant,
    /// Whether it has been told that the outcome is unknown.
    is_told: bool,
    /// The number that its request must acknowledge, and since when that has been possible.
    settles: u64,
    settled_at: Option<Instant>,
    /// Its request among [`Model::requests`], and its first number, once it is signed.
    signed: Option<(usize, u64)>,
    /// The replicas that have given the true answer to its quorum read.
    answers: BTreeSet<u16>,
}

/// A request, in all versions that were signed.
#[derive(Debug)]
struct Sent {
    kind: Kind,
    numbers: RangeInclusive<u64>,
    tickets: Vec<Ticket>,
    latest: Request,
    /// The acknowledgement in the last version for whose results the replicas had no room.
    lacked_room_at: Option<RequestNumber>,
    /// The last refusal that enough replicas have reported.
    refusal: Option<SessionRefusal>,
    /// Whether a refusal has ended the wait of its callers.
    is_declined: bool,
    has_expired: bool,
}

/// What the replicas have done about a number.
#[derive(Debug)]
struct Numbered {
    operation: Blob,
    digest: Digest,
    executed_at: Option<Seq>,
    replies: BTreeSet<u16>,
    /// Whether enough replicas have reported its result.
    is_proven: bool,
    receipts: BTreeSet<u16>,
}

struct Model {
    client: TestClient,
    window: u64,
    callers: BTreeMap<Ticket, Caller>,
    /// Each operation is unique, so it names its caller.
    tickets: BTreeMap<Blob, Ticket>,
    requests: Vec<Sent>,
    numbers: BTreeMap<u64, Numbered>,
    seq: Seq,
    /// The session's unanswered question for a `valid_from`.
    session_query: Option<Nonce>,
    expired_session: Option<Seq>,
    /// The highest number whose caller has given up after an unknown outcome.
    unsettled: u64,
    /// When a request of each kind was last sent or had a result.
    active_at: BTreeMap<Kind, Instant>,
    /// Since when nothing has kept the session from sending. `None` while something does.
    free_since: Option<Instant>,
    watches: Vec<WatchId>,
    reached: BTreeSet<&'static str>,
}

#[test]
fn each_caller_gets_the_right_outcome_at_the_right_time() {
    explore(0..150);
}

#[test]
#[ignore = "slow without optimization"]
fn callers_of_further_runs_get_the_right_outcomes() {
    explore(150..600);
}

#[allow(clippy::disallowed_methods, reason = "the session itself stays free of I/O")]
fn explore(seeds: std::ops::Range<u64>) {
    let chosen = std::env::var("QUORATE_SEEDS").ok().map(|text| {
        let bounds = text.split_once("..");
        let seeds = bounds.and_then(|(first, end)| Some(first.parse().ok()?..end.parse().ok()?));
        seeds.expect("QUORATE_SEEDS is a range, such as 7..8")
    });
    let mut missing = BTreeSet::from_iter(CASES.iter().copied());
    for seed in chosen.clone().unwrap_or(seeds) {
        let run = std::panic::catch_unwind(|| run(&mut Random::new(seed)));
        let reached = run.unwrap_or_else(|_| panic!("QUORATE_SEEDS={seed}..{} fails", seed + 1));
        missing.retain(|case| !reached.contains(case));
    }
    assert!(chosen.is_some() || missing.is_empty(), "no run has reached {missing:?}");
}

fn run(random: &mut Random) -> BTreeSet<&'static str> {
    let mut model = Model::new(random);
    let mix = steps::choose_mix(random);
    for _ in 0..STEPS {
        one_of(random, &mix)(&mut model, random);
    }
    model.heal(random);
    model.reached
}

fn one_of<T: Clone>(random: &mut Random, choices: &[T]) -> T {
    random.pick(choices).expect("there is a choice").clone()
}

fn result_of(operation: &[u8]) -> Blob {
    [b"result of ", operation].concat().into()
}

impl Model {
    fn new(random: &mut Random) -> Model {
        let window = one_of(random, &[WINDOW, WINDOW, 128]);
        let mut genesis = genesis(4);
        genesis.parameters.client_window = window;
        let timeout = Span::milliseconds(one_of(random, &[800, 4_000]));
        let settings = ClientSettings { timeout, ..ClientSettings::default() };
        let mut client = TestClient::with_genesis(genesis, settings);
        if random.below(4) == 0 {
            client.session.stay_ready();
        }
        Model {
            client,
            window,
            callers: BTreeMap::new(),
            tickets: BTreeMap::new(),
            requests: Vec::new(),
            numbers: BTreeMap::new(),
            seq: Seq(1),
            session_query: None,
            expired_session: None,
            unsettled: 0,
            active_at: BTreeMap::new(),
            free_since: None,
            watches: Vec::new(),
            reached: BTreeSet::new(),
        }
    }

    fn now(&self) -> Instant {
        self.client.now
    }

    fn reach(&mut self, case: &'static str) {
        assert!(CASES.contains(&case), "add '{case}' to CASES");
        self.reached.insert(case);
    }

    fn used(&self) -> u64 {
        self.numbers.len() as u64
    }

    fn first_unproven(&self, request: &Sent) -> Option<u64> {
        request.numbers.clone().find(|number| !self.numbers[number].is_proven)
    }

    /// Whether somebody may still get a result of this request.
    fn is_open(&self, request: &Sent) -> bool {
        !request.has_expired
            && request.tickets.iter().any(|ticket| self.callers.contains_key(ticket))
            && self.first_unproven(request).is_some()
    }

    fn open_requests(&self) -> Vec<usize> {
        (0..self.requests.len()).filter(|index| self.is_open(&self.requests[*index])).collect()
    }

    /// The writes that are not signed yet, the oldest first.
    fn queued(&self) -> impl Iterator<Item = (&Ticket, &Caller)> {
        let unsigned = self.callers.iter().filter(|(_, caller)| caller.signed.is_none());
        unsigned.filter(|(ticket, _)| matches!(ticket, Ticket::Submitted(_)))
    }

    fn numbers_of(&self, caller: &Caller) -> Vec<&Numbered> {
        let Some((_, first)) = caller.signed else { return Vec::new() };
        (first..).take(caller.operations.len()).map(|number| &self.numbers[&number]).collect()
    }
}
