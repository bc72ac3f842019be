//! Faulty peers cannot keep moving the target of a state transfer (SY-3).
//!
//! Two replicas of seven are hostile, and two correct ones catch up on slow links. Each of these two
//! truthfully tells the other that it lacks the state, so the hostile ones can bring the number of
//! denials to `W`. A new target at each checkpoint would waste all parts that are on their way.

use quorate_core::types::{ReplicaId, Seq, Span};
use quorate_core::wire::{self, Priority};
use quorate_link::PIECE_BYTES;
use quorate_message::{Fetch, PeerMessage};
use quorate_replica::{Input, ReplicaSettings};
use std::collections::{BTreeMap, VecDeque};
use world::{Cluster, Flight, R0, R1, R2, R3, Signatures, World, put};

const HOSTILE: [ReplicaId; 2] = [R0, R1];
const VICTIMS: [ReplicaId; 2] = [ReplicaId(5), ReplicaId(6)];

const STEP: Span = Span::milliseconds(10);

/// 5 Mbit/s, which is the slowest supported link.
const BYTES_PER_STEP: usize = 6_250;

/// With our short interval, a checkpoint follows every 0.8 s, as it does with the default interval
/// at 160 batches a second.
const STEPS_PER_BATCH: u64 = 10;

/// The link of a victim, which its incoming connections share equally.
#[derive(Default)]
struct SlowLink {
    /// The messages of each sender, with their bytes that have yet to arrive.
    queues: BTreeMap<ReplicaId, VecDeque<(Flight, usize)>>,
}

impl SlowLink {
    fn add(&mut self, flight: Flight) {
        let queue = self.queues.entry(flight.from).or_default();
        let is_bulk = |flight: &Flight| flight.message.priority() == Priority::Bulk;
        let place = queue.partition_point(|(queued, _)| is_bulk(&flight) || !is_bulk(queued));
        let bytes = wire::size(&flight.message);
        queue.insert(place, (flight, bytes));
    }

    fn carry_for_one_step(&mut self, world: &mut World) {
        let mut room = BYTES_PER_STEP;
        while let Some(share @ 1..) = room.checked_div(self.queues.len()) {
            for queue in self.queues.values_mut() {
                let (flight, missing) = queue.pop_front().expect("empty queues are removed");
                room -= missing.min(share);
                let rest = missing.saturating_sub(share);
                if rest == 0 {
                    world.arrive(flight);
                    continue;
                }
                if rest / PIECE_BYTES != missing / PIECE_BYTES {
                    world.input(flight.to, Input::Sending(flight.from));
                }
                queue.push_front((flight, rest));
            }
            self.queues.retain(|_, queue| !queue.is_empty());
        }
    }
}

fn write(world: &mut World, key: &str, bytes: usize) {
    let last = world.replica(2).executed().0;
    let request = world.request(0, last + 1, last, &[&put(key, &"x".repeat(bytes))]);
    world.submit(&request, ReplicaId(world.primary(world.replica(2).view().0)));
    world.history.clear();
}

/// Returns a cluster in which the victims have just started, and lack 4 MB.
fn after_an_outage() -> World {
    let signatures = Signatures::Modelled { forgeable: Vec::new() };
    let cluster = Cluster::with_signatures(7, 1, world::parameters(), signatures);
    let mut world = World::of(cluster, ReplicaSettings::default());
    for victim in VICTIMS {
        world.crash(victim);
    }
    for key in 0..100 {
        write(&mut world, &format!("k{key}"), 40_000);
        world.pass(STEP.times(2));
    }
    for victim in VICTIMS {
        world.start(victim);
    }
    world
}

/// Lets the hostile replicas say, unasked, that they lack the states of the last checkpoints.
fn deny_recent_states(world: &mut World) {
    for from in HOSTILE {
        for age in 0..3 {
            let stable = world.replica(from.0).stable();
            let seq = Seq(stable.0 - age * world.epoch.parameters.checkpoint_interval);
            world.craft(from, &VICTIMS, &PeerMessage::NoState(seq));
        }
    }
}

/// Returns the time until a victim is within two checkpoints of the others, but a minute at most.
/// The hostile replicas never send a part.
fn time_to_catch_up(with_each_batch: fn(&mut World)) -> Span {
    let mut world = after_an_outage();
    world.hold(|flight| VICTIMS.contains(&flight.to));
    world.lose(|flight| {
        HOSTILE.contains(&flight.to)
            && matches!(flight.message, PeerMessage::Fetch(Fetch::Part(..)))
    });
    let has_caught_up = |world: &World| {
        let lag =
            |id: &ReplicaId| world.replica(2).executed().since(world.replica(id.0).executed());
        VICTIMS.iter().any(|id| lag(id) <= 2 * world.epoch.parameters.checkpoint_interval)
    };

    let began = world.now;
    let mut links: BTreeMap<ReplicaId, SlowLink> = BTreeMap::new();
    while !has_caught_up(&world) && world.now.since(began) < Span::seconds(60) {
        write(&mut world, "hostile", 1);
        with_each_batch(&mut world);
        for _ in 0..STEPS_PER_BATCH {
            world.pass(STEP);
            for flight in world.held.drain(..) {
                links.entry(flight.to).or_default().add(flight);
            }
            for link in links.values_mut() {
                link.carry_for_one_step(&mut world);
            }
        }
    }
    world.now.since(began)
}

/// SY-3
#[test]
fn peers_that_deny_a_state_are_no_worse_than_silent_ones() {
    let beside_silence = time_to_catch_up(|_| {});
    let beside_denials = time_to_catch_up(deny_recent_states);

    println!("{beside_silence} beside silent peers, and {beside_denials} beside denying ones");
    assert!(beside_silence <= Span::seconds(20));
    assert!(beside_denials <= beside_silence.times(2));
}

/// SY-3: all replicas are correct here, but the victim reaches only `W` of its peers. These have
/// deleted the state by the time that they are asked for it.
#[test]
fn target_moves_although_half_of_the_peers_are_out_of_reach() {
    let victim = ReplicaId(4);
    let mut world = World::new(5);
    world.isolate(victim);
    world.order(1..=8);
    world.heal();
    world.lose(move |flight| flight.from == victim && [R2, R3].contains(&flight.to));
    world.hold(|flight| matches!(flight.message, PeerMessage::Fetch(Fetch::Part(..))));
    world.wait("a transfer has begun", |world| world.replica(victim.0).is_in_transfer());
    world.order(9..=48);
    world.release();

    world.pass(Span::seconds(25));

    assert!(world.have_all_executed(48), "{:?}", world.executed());
}
