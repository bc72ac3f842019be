//! Checks the documented promises of each public method, whatever happens between its requests.
//!
//! A **story** calls some methods as an application would, on a [scripted](super::scripted) client.
//! It runs once without faults, to count its requests. It then runs again with plans that aim
//! refusals, outages, late answers, compactions and another client's writes at those requests. The
//! story compares each result with the store's true history, and the cluster checks the promises of
//! leases and locks whenever a request arrives or the store changes.
//!
//! | module | stories about |
//! | --- | --- |
//! | `calls` | reads and writes, which end by themselves |
//! | `streams` | lists and watches, which must lose nothing if their caller stops waiting |
//! | `leases` | leases, locks, elections, and closing the client |
//! | `typed` | the client of another service |
//!
//! A `Ledger` needs signed histories, so its model is in `tests/protocol/statements/ledgers`.
//!
//! `QUORATE_SEEDS=7..8` replays a story with its plans, and a wider range searches further. Only the
//! IDs of the leases, and the choices of `tokio::select!`, differ from run to run.

mod calls;
mod leases;
mod streams;
mod typed;

use super::scripted::{
    Cluster, Fate, Fault, Plan, Script, TIMEOUT, block_on, one_in, one_of, writes_of_others,
};
use crate::{DisconnectedReplicas, Error, Item, KeyValueClient};
use quorate_core::random::Random;
use quorate_core::types::ClientId;
use quorate_kv::{self as raw, KvOperation, KvRefusal};
use quorate_state::{KeyRange, SessionRefusal};
use std::cell::RefCell;
use std::ops::Range;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::watch;

/// The plans with which each story runs.
const PLANS: usize = 6;

/// A client that has sent nothing but renewals for this long has done all that it will do. This is
/// longer than any of its pauses.
const QUIET: Duration = Duration::from_millis(1_500);

const COMPACTED: Error = Error::Refused(KvRefusal::Compacted);

/// How the wait for a method has ended.
#[derive(Debug)]
enum End<T> {
    Returned(T),
    /// The plan has made the caller drop the future.
    HungUp,
    /// The method was still waiting when all faults had healed.
    Waiting,
}

struct Scene {
    client: KeyValueClient,
    cluster: Cluster,
    plan: Plan,
    random: RefCell<Random>,
    /// The first promise that was broken inside the cluster's tasks, where a panic would get lost.
    broken: Rc<RefCell<Option<&'static str>>>,
}

/// Runs a story for each of these seeds, or for three times as many others if `is_long`.
fn explore(story: impl AsyncFn(&Scene), seeds: u64, is_long: bool) {
    let chosen = std::env::var("QUORATE_SEEDS").ok().map(|text| {
        let bounds = text.split_once("..");
        let seeds = bounds.and_then(|(first, end)| Some(first.parse().ok()?..end.parse().ok()?));
        seeds.expect("QUORATE_SEEDS is a range, such as 7..8")
    });
    let usual: Range<u64> = if is_long { seeds..4 * seeds } else { 0..seeds };
    for seed in chosen.unwrap_or(usual) {
        let random = &mut Random::new(!seed);
        let calm = Plan { has_streams: !one_in(random, 3), ..Plan::default() };
        let requests = run(&story, seed, calm.clone());
        for _ in 0..PLANS {
            run(&story, seed, any_plan(&calm, requests, random));
        }
    }
}

/// Returns the number of requests.
fn run(story: impl AsyncFn(&Scene), seed: u64, plan: Plan) -> usize {
    /// Prints what has happened if the story fails.
    struct Narrator<'a>(&'a Scene, u64);
    impl Drop for Narrator<'_> {
        fn drop(&mut self) {
            let Narrator(Scene { cluster, plan, .. }, seed) = self;
            if std::thread::panicking() {
                let story = cluster.record().story.join("\n");
                println!("QUORATE_SEEDS={seed}..{} fails with {plan:?}\n\n{story}", *seed + 1);
            }
        }
    }

    block_on(async {
        let mut random = Random::new(seed);
        let (mut script, client) = Script::with_client();
        script.has_laggards = one_in(&mut random, 4);
        let cluster = Cluster::start(script, watch::Sender::new(true));
        cluster.store().has_small_pages = one_in(&mut random, 2);
        cluster.let_leases_expire();
        cluster.begin(&plan);
        let client = KeyValueClient::new(client);
        let scene = Scene { client, cluster, plan, random: random.into(), broken: Rc::default() };
        let _narrator = Narrator(&scene, seed);
        story(&scene).await;
        assert_eq!(*scene.broken.borrow(), None);
        scene.cluster.record().requests
    })
}

/// Unlike [`Plan::any`], this draws the kinds of faults equally often, and puts them close together.
fn any_plan(calm: &Plan, requests: usize, random: &mut Random) -> Plan {
    let mut plan = calm.clone();
    let first = random.below(requests as u64) as usize;
    let near = |random: &mut Random| first + one_of(random, &[0, 0, 1, 1, 2, 3]);
    plan.faults.push((first, any_fault(random)));
    for _ in 0..one_of(random, &[0, 0, 1, 2]) {
        plan.faults.push((near(random), any_fault(random)));
    }
    let mut writes = writes_of_others();
    writes.extend(["held/", "free/", "a/"].map(delete_prefix));
    for _ in 0..random.below(4) {
        plan.writes.push((near(random), one_of(random, &writes)));
    }
    plan.writes.sort_by_key(|(position, _)| *position);
    plan
}

fn any_fault(random: &mut Random) -> Fault {
    let fate = one_of(random, &[Fate::Lost, Fate::Executed, Fate::Late]);
    let delay = Duration::from_secs(one_of(random, &[1, 3, 8]));
    let unknown = Error::Unknown { declined: None, missing: DisconnectedReplicas::default() };
    match random.below(12) {
        0 => Fault::Outage(3 * TIMEOUT / 2, fate),
        1 => Fault::HangsUp,
        2 | 3 => Fault::Compacts,
        4 => Fault::DelaysRequest(delay),
        5 => Fault::DelaysAnswer(delay),
        6 => Fault::Suspends(delay),
        7 => Fault::Fails(unknown, fate, one_of(random, &[1, 2])),
        8 => Fault::RefusesStream,
        _ => one_of(random, &Fault::all()),
    }
}

fn delete_prefix(prefix: &str) -> KvOperation {
    let delete = raw::Delete { keys: KeyRange::prefix(prefix), returns_previous: false };
    KvOperation::Do(raw::Action::Delete(delete))
}

/// The name of a client of the scripted cluster, which is also that of its party.
fn name_of(client: ClientId) -> String {
    ["acme", "dune"][client.0 as usize].to_owned()
}

/// What the application should see of an item.
fn named(item: &raw::Item) -> Item {
    Item {
        key: item.key.to_vec().into(),
        value: item.value.to_vec().into(),
        created: item.created,
        modified: item.modified,
        version: item.version,
        lease: Some(item.lease.0).filter(|lease| *lease > 0),
        writer: name_of(item.writer),
        party: Some(name_of(item.writer)),
    }
}

/// Whether the error only says that too few replicas have served a request.
fn is_outage(error: &Error) -> bool {
    match error {
        Error::Unknown { declined, .. } => *declined != Some(SessionRefusal::Unlisted),
        other => {
            matches!(other, Error::NotSent { .. } | Error::NoQuorum { .. } | Error::ReadFailure(_))
        }
    }
}

impl Scene {
    fn below(&self, count: u64) -> u64 {
        self.random.borrow_mut().below(count)
    }

    fn one_of<T: Clone>(&self, choices: &[T]) -> T {
        one_of(&mut self.random.borrow_mut(), choices)
    }

    fn revision(&self) -> u64 {
        self.cluster.store().revision()
    }

    fn items_at(&self, keys: &KeyRange, revision: u64) -> Vec<Item> {
        self.cluster.store().items_at(keys, revision).iter().map(named).collect()
    }

    fn item_at(&self, key: impl AsRef<[u8]>, revision: u64) -> Option<Item> {
        self.items_at(&KeyRange::single(key), revision).pop()
    }

    fn is_calm(&self) -> bool {
        self.plan.faults.is_empty()
    }

    /// Waits for a method, unless the caller hangs up or nothing happens any more.
    async fn wait<T>(&self, step: &str, method: impl Future<Output = T>) -> End<T> {
        self.cluster.note(step);
        tokio::select! {
            biased;
            result = pin!(method) => End::Returned(result),
            () = self.cluster.hang_up() => End::HungUp,
            () = self.cluster.heal(QUIET) => End::Waiting,
        }
    }

    /// Waits for a method that must end by itself. Returns `None` if the caller hangs up.
    async fn call<T>(&self, step: &str, method: impl Future<Output = T>) -> Option<T> {
        match self.wait(step, method).await {
            End::Returned(result) => Some(result),
            End::HungUp => None,
            End::Waiting => panic!("{step} never returns"),
        }
    }

    /// Calls a method that changes nothing. Returns `None` unless it succeeds.
    async fn read<T>(
        &self,
        step: &str,
        method: impl Future<Output = Result<T, Error>>,
    ) -> Option<T> {
        self.call(step, method).await?.inspect_err(|error| self.check_error_of_read(error)).ok()
    }

    /// Requires that one of the client's requests has really ended with this error.
    fn check_error(&self, error: &Error) {
        let record = self.cluster.record();
        let mut met = record.failures.iter().chain(&record.refusals);
        let is_met = met.any(|met| met == error || met.clone().of_read() == *error);
        assert!(is_met, "nothing justifies this error: {error}");
    }

    fn check_error_of_read(&self, error: &Error) {
        self.check_error(error);
        assert!(!matches!(error, Error::Unknown { .. }), "a read has an unknown outcome");
    }

    /// For a method that keeps waiting during an outage.
    fn check_final_error(&self, error: &Error) {
        self.check_error(error);
        assert!(!is_outage(error), "an outage ends the wait: {error}");
    }
}

#[test]
fn no_public_method_is_left_out() {
    let stories = [
        include_str!("calls.rs"),
        include_str!("leases.rs"),
        include_str!("streams.rs"),
        include_str!("typed.rs"),
    ];
    let files = std::fs::read_dir(env!("CARGO_MANIFEST_DIR")).expect("the code is there");
    let sources = files.filter_map(|file| std::fs::read_to_string(file.ok()?.path()).ok());
    for source in sources.filter(|source| source.contains("KeyValueClient")) {
        // The methods of an `impl` are indented, and the hidden ones are no promise to anybody.
        let blocks = source.split("\n}\n").filter(|block| !block.contains("#[doc(hidden)]\nimpl"));
        for block in blocks.map(|block| block.replace("#[doc(hidden)]\n    pub", "")) {
            for method in block.split("\n    pub async fn ").skip(1) {
                let name = method.split(['(', '<']).next().expect("a split has a first part");
                let is_called = stories.iter().any(|story| story.contains(&format!(".{name}(")));
                assert!(is_called || name == "connect", "no story calls {name}");
            }
        }
    }
}
