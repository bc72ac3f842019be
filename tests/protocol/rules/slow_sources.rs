//! A source that is slow or stingy, but sends only valid data, is no worse than a dead one (TR-5).

use quorate_core::types::{Instant, ReplicaId, Span};
use quorate_message::{Fetch, Parameters, PeerMessage};
use quorate_replica::ReplicaSettings;
use std::collections::BTreeMap;
use world::{Cluster, Flight, R0, R3, Signatures, World, put};

const LATENCY: Span = Span::milliseconds(10);

/// Just within the fetch timeout, after a round trip.
const DELAY: Span = Span::milliseconds(470);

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
    assert!(dead < Span::seconds(3), "{backlog:?} takes {dead} if {faulty:?} are dead");
    for tactic in [Tactic::Padding, Tactic::SlowAndStingy, Tactic::QuickAndStingy] {
        let time = time_to_catch_up(size, faulty, backlog, tactic);
        println!("{backlog:?}, {faulty:?} of {size}, {tactic:?}: {time}, and {dead} if dead");
        assert!(time <= dead.times(2).plus(Span::seconds(2)));
    }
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

/// TR-5
#[test]
#[ignore = "slow without optimization"]
fn slow_sources_cost_little_whatever_their_ids() {
    let clusters: [(u16, &[u16]); 5] =
        [(4, &[0]), (4, &[1]), (4, &[3]), (7, &[0, 1]), (7, &[2, 6])];
    for (size, faulty) in clusters {
        for backlog in [Backlog::DeepChange, Backlog::WideState, Backlog::Batches] {
            compare_with_dead_sources(size, faulty, backlog);
        }
    }
}
