//! A source that is slow or stingy, but sends only valid data, is no worse than a dead one (TR-5).

use quorate_core::types::{Instant, ReplicaId, Span};
use quorate_message::{Fetch, Marker, Parameters, PeerMessage};
use quorate_replica::{ReplicaSettings, To};
use std::collections::BTreeMap;
use world::solo::{Out, Solo};
use world::{Cluster, Flight, R0, R3, Signatures, World, put};

const LATENCY: Span = Span::milliseconds(10);

const TIMEOUT: Span = Span::milliseconds(500);

/// Just within the fetch timeout, after a round trip.
const DELAY: Span = Span::milliseconds(470);

/// How long a correct source takes in the tests of a single replica.
const CORRECT_ANSWER: Span = Span::milliseconds(300);

/// The size of each cluster, and its faulty replicas.
const CLUSTERS: [(u16, &[u16]); 5] = [(4, &[0]), (4, &[1]), (4, &[3]), (7, &[0, 1]), (7, &[2, 6])];

/// What the victim has missed.
#[derive(Clone, Copy, Debug)]
enum Backlog {
    /// A change of the last of many nested keys, which it has.
    DeepChange,
    /// Many small keys.
    WideState,
    /// Values of which none fits into a part with others.
    LargeValues,
    /// Batches that are too large to come with their certificates.
    Batches,
}

/// What the faulty replicas do.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Tactic {
    Dead,
    /// They answer late, and fill their parts with data that has not changed.
    Padding,
    /// They answer late, with one level of the tree or one decision.
    SlowAndStingy,
    QuickAndStingy,
}

impl Tactic {
    /// Changes a message from or to a faulty replica.
    fn change(self, message: &mut PeerMessage, victim_has: u64) {
        match (self, message) {
            (Tactic::Padding, PeerMessage::Fetch(Fetch::Part(_, _, since, bytes))) => {
                *since = None;
                *bytes /= 3;
            }
            (Tactic::Padding, _) => {}
            (_, PeerMessage::Fetch(Fetch::Part(.., bytes))) => *bytes = 0,
            (_, PeerMessage::Status(status)) => status.executed.0 = victim_has + 1,
            (_, PeerMessage::Decided(_, batch)) => *batch = None,
            _ => {}
        }
    }
}

fn write(world: &mut World, puts: &[Vec<u8>]) {
    const MAX_OPERATIONS: u64 = 256;
    let acknowledged = world.replica(0).executed().0 * MAX_OPERATIONS;
    let operations = Vec::from_iter(puts.iter().map(Vec::as_slice));
    world.submit(&world.request(0, acknowledged + 1, acknowledged, &operations), R0);
    world.pass(Span::milliseconds(20));
}

/// Returns a cluster in which the victim has just been connected again.
fn leave_behind(size: u16, victim: ReplicaId, backlog: Backlog) -> World {
    let parameters = match backlog {
        Backlog::Batches => Parameters::default(),
        _ => world::parameters(),
    };
    let signatures = Signatures::Modelled { forgeable: Vec::new() };
    let cluster = Cluster::with_signatures(size, 1, parameters, signatures);
    let mut world = World::of(cluster, ReplicaSettings::default());
    let nested = |level| put(&"a".repeat(level), &"x".repeat(20_000));
    if let Backlog::DeepChange = backlog {
        write(&mut world, &Vec::from_iter((1..60).map(nested)));
    }

    world.isolate(victim);
    for round in 0..if let Backlog::Batches = backlog { 100 } else { 8 } {
        let puts = match backlog {
            Backlog::DeepChange => vec![put(&"a".repeat(60), "x")],
            Backlog::WideState => {
                (0..250).map(|key| put(&format!("{round}{key}"), &"x".repeat(100))).collect()
            }
            Backlog::LargeValues => vec![put(&round.to_string(), &"x".repeat(300_000))],
            Backlog::Batches => vec![put("key", &"x".repeat(4_200))],
        };
        write(&mut world, &puts);
    }
    world.heal();
    world
}

fn time_to_catch_up(size: u16, faulty: &[u16], backlog: Backlog, tactic: Tactic) -> Span {
    let victim = (0..size).rfind(|id| !faulty.contains(id)).expect("a correct replica");
    let mut world = leave_behind(size, ReplicaId(victim), backlog);
    world.hold(move |flight| flight.from.0 == victim || flight.to.0 == victim);
    let began = world.now;
    let goal = world.replica(0).executed();
    assert!(world.replica(victim).executed().plus(8) <= goal, "{:?}", world.executed());

    let mut on_the_way: BTreeMap<Instant, Vec<Flight>> = BTreeMap::new();
    while world.replica(victim).executed() < goal && world.now.since(began) < Span::seconds(60) {
        for mut flight in std::mem::take(&mut world.held) {
            let is_from_faulty = faulty.contains(&flight.from.0);
            if is_from_faulty && tactic == Tactic::Dead {
                continue;
            }
            let is_fetch = matches!(flight.message, PeerMessage::Fetch(_));
            if is_from_faulty || (is_fetch && faulty.contains(&flight.to.0)) {
                tactic.change(&mut flight.message, world.replica(victim).executed().0);
            }
            let is_status = matches!(flight.message, PeerMessage::Status(_));
            let is_slow = is_from_faulty && !is_status && tactic != Tactic::QuickAndStingy;
            let arrival = world.now.plus(LATENCY).plus(if is_slow { DELAY } else { Span::ZERO });
            on_the_way.entry(arrival).or_default().push(flight);
        }
        world.pass(LATENCY);
        while let Some(due) = on_the_way.first_entry().filter(|first| *first.key() <= world.now) {
            due.remove().into_iter().for_each(|flight| world.arrive(flight));
        }
        world.deliver_all();
    }
    world.now.since(began)
}

fn compare_with_dead_sources(size: u16, faulty: &[u16], backlog: Backlog) {
    let dead = time_to_catch_up(size, faulty, backlog, Tactic::Dead);
    let one_timeout_each = TIMEOUT.times(faulty.len() as u64);
    assert!(
        dead < TIMEOUT.plus(one_timeout_each),
        "{backlog:?} takes {dead} if {faulty:?} are dead"
    );
    for tactic in [Tactic::Padding, Tactic::SlowAndStingy, Tactic::QuickAndStingy] {
        let time = time_to_catch_up(size, faulty, backlog, tactic);
        println!("{backlog:?}, {faulty:?} of {size}, {tactic:?}: {time}, and {dead} if dead");
        assert!(time <= dead.plus(one_timeout_each));
    }
}

fn lone_victim(size: u16, faulty: &[u16]) -> Solo {
    let victim = (0..size).rfind(|id| !faulty.contains(id)).expect("a correct replica");
    let signatures = Signatures::Modelled { forgeable: Vec::new() };
    let cluster = Cluster::with_signatures(size, 4, Parameters::default(), signatures);
    let mut solo = Solo::stopped(victim, cluster, ReplicaSettings::default());
    solo.restart();
    solo
}

/// How a faulty source answers a fetch of decisions.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Trick {
    JustInTime,
    /// It answers at once, but leaves out the first decision.
    Useless,
    /// It sends only a marker, which shows that the fetch is lost.
    Lost,
}

/// Lets time pass until the victim has asked a peer for something, and returns that peer.
fn next_source(solo: &mut Solo, mut out: Out) -> u16 {
    for _ in 0..1_000 {
        if let Some((To::Peer(peer), _)) = out.fetches().first() {
            return peer.0;
        }
        out = solo.pass(LATENCY);
    }
    panic!("the victim fetches nothing");
}

/// The victim fetches decisions from peers that stay just ahead of it. The faulty ones offer nothing
/// at first, and so try to save their shares for later.
fn assert_only_own_share_is_wasted(size: u16, faulty: &[u16], trick: Trick) {
    const TURNS_EACH: u64 = 6;
    let mut solo = lone_victim(size, faulty);
    let turns = TURNS_EACH * u64::from(size - 1);
    let mut spent: BTreeMap<u16, Span> = BTreeMap::new();
    let offer = |solo: &mut Solo, seq, has_attack_begun: bool| {
        for peer in solo.others() {
            if has_attack_begun || !faulty.contains(&peer) {
                solo.peer(peer, PeerMessage::Status(solo.status(0, 0, seq)));
            }
        }
    };
    offer(&mut solo, 2, false);
    let mut source = next_source(&mut solo, Out::default());
    for turn in 0..2 * turns {
        let asked = solo.now;
        let first = solo.executed() + 1;
        let last = first + 1;
        let decision = |solo: &Solo, seq| solo.decided(0, seq, &solo.batch(seq));
        let out = match faulty.contains(&source).then_some(trick) {
            Some(Trick::Useless) => solo.peer(source, decision(&solo, last)),
            Some(Trick::Lost) => {
                solo.pass(Span(1));
                let marker = Marker { status: solo.now, ..Marker::default() };
                solo.peer(source, PeerMessage::Marker(marker))
            }
            trick => {
                solo.pass(if trick.is_some() { DELAY } else { CORRECT_ANSWER });
                offer(&mut solo, last + 2, turn >= turns);
                solo.peer(source, decision(&solo, first));
                solo.peer(source, decision(&solo, last))
            }
        };
        let next = next_source(&mut solo, out);
        if turn > turns {
            spent.entry(source).or_default().0 += solo.now.since(asked).0;
        }
        source = next;
    }

    // A source may be owed one timeout, and its last turn may take another.
    let of_correct = spent.iter().filter(|(peer, _)| !faulty.contains(peer));
    let share = of_correct.map(|(_, time)| *time).max().unwrap_or_default();
    for peer in faulty {
        let context = format!("{trick:?} by {faulty:?} of {size}: {spent:?}");
        assert!(spent.contains_key(peer), "{context}");
        assert!(spent[peer] <= share.plus(TIMEOUT.times(2)), "{context}");
    }
}

/// The victim misses each proposal, and the faulty backups vote first, so it can ask only them. They
/// answer just in time. Returns how often the victim waits for that, although a correct backup has
/// voted meanwhile.
fn waits_for_early_voters(size: u16, faulty: &[u16]) -> usize {
    let mut solo = lone_victim(size, faulty);
    let helper = (1..size).find(|id| !faulty.contains(id)).expect("a correct backup");
    let mut waits = 0;
    let backups = faulty.iter().filter(|id| **id != 0);
    for (seq, &early) in (1..=12).zip(backups.cycle()) {
        let batch = solo.batch(seq);
        let mut is_asked_after_vote = |voter| {
            let mut out = solo.prepare_from(voter, 0, seq, batch.digest());
            out.extend(solo.pass(LATENCY.times(4)));
            out.fetches().iter().any(|(to, _)| *to == To::Peer(ReplicaId(voter)))
        };
        assert!(is_asked_after_vote(early));
        let is_helped = is_asked_after_vote(helper);
        let answer = solo.proposal(0, seq, &batch);
        if is_helped {
            solo.peer(helper, answer.clone());
        } else {
            waits += 1;
            solo.pass(DELAY.minus(LATENCY.times(8)));
        }
        solo.peer(early, answer);
        solo.decide(0, seq, &batch);
    }
    waits
}

/// The victim misses each proposal. The faulty backups vote together with a correct one, but never
/// answer. Returns how often they are asked.
fn fetches_from_mute_voters(size: u16, faulty: &[u16]) -> usize {
    let mut solo = lone_victim(size, faulty);
    let helper = (1..size).find(|id| !faulty.contains(id)).expect("a correct backup");
    let mut fetches = 0;
    for seq in 1..=8 {
        let batch = solo.batch(seq);
        for &voter in faulty.iter().filter(|id| **id != 0).chain([&helper]) {
            solo.prepare_from(voter, 0, seq, batch.digest());
        }
        while next_source(&mut solo, Out::default()) != helper {
            fetches += 1;
        }
        solo.pass(CORRECT_ANSWER);
        solo.peer(helper, solo.proposal(0, seq, &batch));
        solo.decide(0, seq, &batch);
    }
    fetches
}

/// SY-2: the defence against stingy sources must not leave all values to the first correct one.
#[test]
fn large_values_are_fetched_from_all_peers() {
    let mut world = leave_behind(4, R3, Backlog::LargeValues);
    world.hold(|flight| matches!(&flight.message, PeerMessage::Part(.., part) if part.encoded_bytes() > 300_000));
    world.wait("values are on their way", |world| !world.held.is_empty());
    for peer in 0..3 {
        let values = world.held.iter().filter(|flight| flight.from.0 == peer).count();
        assert!((1..=4).contains(&values), "replica {peer} sends {values}");
    }
}

/// TR-5
#[test]
fn source_cannot_send_a_deep_tree_level_by_level() {
    compare_with_dead_sources(4, &[0], Backlog::DeepChange);
}

/// TR-5. These downloads have many steps, so a source can try its trick again and again.
#[test]
fn slow_sources_cost_little_whatever_their_ids() {
    for (size, faulty) in CLUSTERS {
        for trick in [Trick::JustInTime, Trick::Useless, Trick::Lost] {
            assert_only_own_share_is_wasted(size, faulty, trick);
        }
        let waits = waits_for_early_voters(size, faulty);
        assert!(waits <= 2 * faulty.len(), "{faulty:?} of {size} are awaited {waits} times");
        let fetches = fetches_from_mute_voters(size, faulty);
        assert!(fetches <= faulty.len(), "{faulty:?} of {size} are asked {fetches} times");
    }
}

/// TR-5
#[test]
#[ignore = "slow without optimization"]
fn catch_up_beside_slow_sources_takes_about_as_long_as_beside_dead_ones() {
    for (size, faulty) in CLUSTERS {
        for backlog in [Backlog::DeepChange, Backlog::WideState, Backlog::Batches] {
            compare_with_dead_sources(size, faulty, backlog);
        }
    }
}
