//! kills replicas at random moments under load. No acknowledged write may be lost, and all
//! results must be linearizable.
//!
//! `QUORATE_ROUNDS` is the number of rounds (default 20), and `QUORATE_SEED` the seed of the
//! random choices.

use crate::linearizability::{Action, Event, Judgement, judge};
use crate::support::{
    Cluster, builder, frequent_checkpoints, start_processes, status_at, stored_states, until,
    within,
};
use quorate_client::{Error, Item, KeyValueClient};
use quorate_core::random::Random;
use quorate_core::types::{Instant, Span};
use quorate_core::wire::Blob;
use quorate_testkit::internal::Processes;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Concurrent tasks of each client.
const TASKS: usize = 4;

/// After this number of operations, new keys are used. So the history of each key stays short
/// enough to check.
const OPERATIONS_PER_KEYS: u64 = 24;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn no_acknowledged_write_is_lost_under_random_kills() {
    let number = |name| std::env::var(name).ok().map(|text: String| text.parse().expect(name));
    let rounds: u64 = number("QUORATE_ROUNDS").unwrap_or(20);
    let seed = number("QUORATE_SEED").unwrap_or_else(|| u64::from(std::process::id()));
    println!("{rounds} rounds with QUORATE_SEED={seed}");
    let mut random = Random::new(seed);

    let builder = builder(frequent_checkpoints()).set("view_change_timeout", "300ms");
    let cluster = Cluster::create(builder.set("segment_bytes", 65536));
    let mut processes = start_processes(&cluster, &[0, 1, 2, 3]);
    let load = Arc::new(Load::new());
    let mut tasks = JoinSet::new();
    let patient = cluster.client(0).await;
    // Operations of this client often time out, so their outcome is unknown.
    let impatient = cluster.client_with_short_timeout(1).await;
    for task in 0..2 * TASKS {
        let client = if task % 2 == 0 { patient.clone() } else { impatient.clone() };
        tasks.spawn(Arc::clone(&load).run_client(client, random.fork()));
    }
    for round in 1..=rounds {
        kill_and_restart(&mut processes, &load, &mut random).await;
        processes.require_all_alive();
        if round % 50 == 0 {
            let answered = *load.answered.borrow();
            let unknown = &load.unknown;
            let took = load.began.elapsed().as_secs();
            println!("{round} rounds, {answered} answers, {unknown:?} unknown, {took} s");
        }
    }
    let keys = load.finish(tasks, &patient).await;
    wait_until_equal(&processes, &patient).await;
    processes.terminate_all();
    let all: Vec<_> = (0..4).map(|id| stored_states(&cluster, id)).collect();
    for (seq, digest) in &all[0] {
        for (id, other) in all.iter().enumerate() {
            let is_equal = other.get(seq).is_none_or(|other| other == digest);
            assert!(is_equal, "replica {id} has another state at {seq}");
        }
    }
    let shared = all[0].keys().filter(|seq| all.iter().all(|states| states.contains_key(seq)));
    assert!(shared.count() > 0, "no state is on all disks: {all:?}");
    for id in 0..4 {
        let log = std::fs::read_to_string(processes.log(id)).expect("the log exists");
        for bad in ["panicked", "differs from the one that a quorum certified"] {
            assert!(!log.contains(bad), "replica {id}, seed {seed}:\n{log}");
        }
    }
    let events = *load.answered.borrow();
    println!(
        "{rounds} rounds, {events} answers on {keys} keys, {:?} unknown outcomes, in {:?}",
        load.unknown,
        load.began.elapsed()
    );
}

/// The running clients, and the results that they got.
pub struct Load {
    began: std::time::Instant,
    submitted: AtomicU64,
    answered: watch::Sender<u64>,
    unknown: AtomicU64,
    is_over: AtomicBool,
    histories: Mutex<BTreeMap<String, Vec<Event>>>,
}

impl Load {
    pub fn new() -> Load {
        Load {
            began: std::time::Instant::now(),
            submitted: AtomicU64::new(0),
            answered: watch::Sender::new(0),
            unknown: AtomicU64::new(0),
            is_over: AtomicBool::new(false),
            histories: Mutex::default(),
        }
    }

    pub fn now(&self) -> Instant {
        Instant(u64::try_from(self.began.elapsed().as_micros()).expect("a short test"))
    }

    fn record(&self, key: String, event: Event) {
        self.histories.lock().expect("no panic").entry(key).or_default().push(event);
    }

    /// Waits until this number of further operations has been answered.
    pub async fn wait_for_answers(&self, count: u64) {
        let mut answered = self.answered.subscribe();
        let goal = *answered.borrow() + count;
        let reached = within("answers", answered.wait_for(|answered| *answered >= goal)).await;
        reached.expect("the sender exists");
    }

    /// Ends the clients, reads all keys, and requires linearizable histories. Returns the number of
    /// keys.
    pub async fn finish(&self, tasks: JoinSet<()>, reader: &KeyValueClient) -> usize {
        self.is_over.store(true, Ordering::Relaxed);
        within("the last answers", tasks.join_all()).await;

        let keys: Vec<String> = self.histories.lock().expect("no panic").keys().cloned().collect();
        for key in &keys {
            let asked = self.now();
            let found = value(reader.get(key.as_bytes()).await.expect("read"));
            let answered = Some(self.now());
            self.record(key.clone(), Event { action: Action::Get(Some(found)), asked, answered });
        }
        for (key, events) in &*self.histories.lock().expect("no panic") {
            assert_ne!(judge(events), Judgement::Impossible, "key {key}: {events:#?}");
        }
        keys.len()
    }

    /// The longest time without an answer, among the pauses that ended in this period.
    pub fn longest_pause(&self, period: &std::ops::Range<Instant>) -> Span {
        let histories = self.histories.lock().expect("no panic");
        let mut times: Vec<Instant> =
            histories.values().flatten().filter_map(|event| event.answered).collect();
        times.sort_unstable();
        let pauses = times.windows(2).filter(|pair| period.contains(&pair[1]));
        pauses.map(|pair| pair[1].since(pair[0])).max().unwrap_or(Span::ZERO)
    }

    /// Submits random operations until the test is over.
    pub async fn run_client(self: Arc<Load>, client: KeyValueClient, mut random: Random) {
        let mut seen: Option<Blob> = None;
        while !self.is_over.load(Ordering::Relaxed) {
            let number = self.submitted.fetch_add(1, Ordering::Relaxed);
            let key = format!("{:06}-{}", number / OPERATIONS_PER_KEYS, random.below(2));
            let asked = self.now();
            let value = Blob::from(number.to_string().as_str());
            let result = submit_operation(&client, &key, value, &mut seen, &mut random).await;
            let Some((action, is_answered)) = result else { continue };
            let answered = is_answered.then(|| self.now());
            self.record(key, Event { action, asked, answered });
            if is_answered {
                self.answered.send_modify(|answered| *answered += 1);
            } else {
                self.unknown.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

fn value(found: Option<Item>) -> Option<Blob> {
    found.map(|found| found.value[..].into())
}

/// Submits a random operation. Returns the operation and whether it was answered, or `None` if it
/// certainly had no effect.
async fn submit_operation(
    client: &KeyValueClient,
    key: &str,
    new: Blob,
    seen: &mut Option<Blob>,
    random: &mut Random,
) -> Option<(Action, bool)> {
    let key = key.as_bytes();
    let (action, error) = match random.below(10) {
        0..=3 => {
            let put = client.put(key, &new).await;
            (Action::Put(new), put.err())
        }
        4 => (Action::Delete, client.delete(key).await.err()),
        5 | 6 => {
            let expected = seen.clone();
            let set = client.compare_and_set(key, expected.as_deref(), &new).await;
            let is_done = set.as_ref().ok().map(|set| set.has_matched);
            (Action::CompareAndSet(expected, new, is_done), set.err())
        }
        _ => {
            // Rust's `get` reads at a revision, and the other clients read without one.
            let got = if random.below(2) == 0 {
                client.get(key).await.map(value)
            } else {
                client.raw_get(key, None).await.map(|item| item.map(|item| item.value))
            };
            let found = got.as_ref().ok().cloned();
            if let Some(found) = &found {
                seen.clone_from(found);
            }
            // A read without an answer proves nothing.
            match got {
                Ok(_) => (Action::Get(found), None),
                Err(Error::Unknown { .. } | Error::NoQuorum { .. } | Error::NotSent { .. }) => {
                    return None;
                }
                Err(Error::ReadFailure(_)) => return None,
                Err(error) => panic!("a read: {error}"),
            }
        }
    };
    match error {
        None => Some((action, true)),
        Some(Error::Unknown { .. }) => Some((action, false)),
        Some(Error::NotSent { .. }) => None,
        Some(error) => panic!("{action:?}: {error}"),
    }
}

/// Chooses the replicas that are killed next.
fn choose_victims(processes: &Processes, random: &mut Random) -> Vec<u16> {
    let any = u16::try_from(random.below(4)).expect("four");
    match random.below(4) {
        0 => vec![any],
        1 => vec![status_at(processes.admin(any)).map_or(any, |status| status.primary)],
        2 => vec![any, (any + 1) % 4],
        _ => (0..4).map(|id| (any + id) % 4).collect(),
    }
}

/// Waits for a random time up to this maximum.
async fn wait_randomly(random: &mut Random, max_ms: u64) {
    let micros = random.below(max_ms * 1_000);
    tokio::time::sleep(std::time::Duration::from_micros(micros)).await;
}

/// Kills one or more replicas, and starts them again.
async fn kill_and_restart(processes: &mut Processes, load: &Load, random: &mut Random) {
    load.wait_for_answers(random.between(1, 30)).await;
    wait_randomly(random, 30).await;
    let victims = choose_victims(processes, random);
    for id in &victims {
        processes.kill(*id);
    }
    if victims.len() == 1 && random.in_thousand(500) {
        load.wait_for_answers(random.between(1, 30)).await;
    }
    for id in victims {
        processes.start(id).expect("the replica starts");
        // Some replicas are killed again during their start.
        if random.in_thousand(200) {
            wait_randomly(random, 300).await;
            processes.require_alive(id).expect("the replica starts");
            processes.kill(id);
            processes.start(id).expect("the replica starts");
        }
    }
}

/// Waits until all replicas vote and have the same last number and the same stable checkpoint.
async fn wait_until_equal(processes: &Processes, client: &KeyValueClient) {
    let last = client.put(b"last", b"written").await.expect("written").seq;
    until("all replicas have the same state", async || {
        let statuses: Option<Vec<_>> = (0..4).map(|id| status_at(processes.admin(id))).collect();
        statuses.is_some_and(|statuses| {
            let first = (statuses[0].executed, statuses[0].stable);
            statuses.iter().all(|status| {
                let has_caught_up =
                    status.is_voting() && !status.diverged && status.executed >= last;
                let is_correct = status.evidence.is_empty();
                assert!(is_correct, "a replica signed conflicting messages: {:?}", status.evidence);
                has_caught_up && (status.executed, status.stable) == first
            })
        })
    })
    .await;
}
