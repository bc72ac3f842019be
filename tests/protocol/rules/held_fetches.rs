//! A faulty peer cannot make a fast link pass for a slow one, and so hold a fetch for long (TR-3).
//!
//! The first `f` replicas and client 0 are hostile. They leave one correct replica, the victim,
//! behind at a checkpoint, and sign no later checkpoint. Once their client has filled the window,
//! all writes wait for the victim, which in turn waits for a fetch that they never answer.

use crate::hostile_scene::{Attack, HONEST_CLIENT, LATENCY, Scene, logged_decision};
use quorate_core::types::{Instant, ReplicaId, Seq, Span};
use quorate_message::{Fetch, Marker, Parameters, PeerMessage};
use quorate_replica::ReplicaSettings;
use world::{Flight, R0, R1, R2, R3, World};

/// The three phases of a batch.
const BATCH_TIME: Span = Span::milliseconds(3);

/// An old certificate counts as arriving data, which restarts the timeout of 500 ms.
const REPEAT_INTERVAL: Span = Span::milliseconds(300);

const LONGEST_WAIT: Span = Span::seconds(2);

struct HeldFetches {
    victim: ReplicaId,
    /// The last checkpoint that the hostile replicas sign.
    checkpoint: Seq,
    window_end: Seq,
    old_decision: PeerMessage,
    repeated_at: Instant,
    /// Whom the victim has asked in vain, and when.
    held: Vec<(ReplicaId, Instant)>,
}

impl HeldFetches {
    /// Changes a message of a hostile replica, and returns whether it is sent.
    fn lets_out(&self, flight: &mut Flight) -> bool {
        match &mut flight.message {
            PeerMessage::Checkpoint(vote) => vote.body.seq <= self.checkpoint,
            PeerMessage::Stable(_) | PeerMessage::Complaint(_) => false,
            PeerMessage::Status(status) if flight.to == self.victim => {
                status.executed = self.window_end;
                status.stable = Seq::GENESIS;
                true
            }
            _ => flight.to != self.victim,
        }
    }
}

impl Attack for HeldFetches {
    fn lets_pass(&mut self, flight: &mut Flight, world: &mut World, hostile: &[ReplicaId]) -> bool {
        let is_fetch =
            matches!(flight.message, PeerMessage::Fetch(Fetch::Decided(_) | Fetch::Part(..)));
        if is_fetch && flight.from == self.victim && hostile.contains(&flight.to) {
            self.held.push((flight.to, world.now));
            return false;
        }
        !hostile.contains(&flight.from) || self.lets_out(flight)
    }

    fn act(&mut self, world: &mut World, hostile: &[ReplicaId]) {
        let now = world.now;
        if now.since(self.repeated_at) > REPEAT_INTERVAL {
            self.repeated_at = now;
            for from in hostile {
                world.inject(*from, self.victim, self.old_decision.clone());
            }
        }

        // Just before the longest extension ends, a marker passes the victim on to the next hostile
        // replica. The last one sends it into a state transfer, where it can be held again.
        let longest = ReplicaSettings::default().max_extension(&world.epoch);
        for (from, _) in self.held.extract_if(.., |(_, asked)| now.since(*asked) > longest) {
            let answer = if Some(&from) == hostile.last() {
                let mut certificates = world.running().filter_map(|peer| peer.stable_certificate());
                let signed = certificates.find(|stable| stable.seq() == self.checkpoint);
                PeerMessage::Stable(signed.expect("the window is full").clone().into_inner())
            } else {
                PeerMessage::Marker(Marker { status: now, ..Marker::default() })
            };
            world.inject(from, self.victim, answer);
        }
    }
}

impl Scene<HeldFetches> {
    /// Attacks at the next checkpoint, and returns how long an honest put then waits.
    fn stall(&mut self, victim: ReplicaId) -> Span {
        while self.world.primary(self.world.replica(0).view().0) != 0 {
            self.put(HONEST_CLIENT);
            self.pass(Span::seconds(3));
        }

        // The victim will lack the last two proposals before the checkpoint. The correct peers delete
        // those, so it asks them again and again, and one of them always has an open fetch.
        let Parameters { checkpoint_interval, window, .. } = self.world.epoch.parameters;
        let soon = self.world.replica(0).executed().plus(3);
        let checkpoint = Seq(soon.0.next_multiple_of(checkpoint_interval));
        self.order_up_to(Seq(checkpoint.0 - 2), BATCH_TIME.times(2));

        let old_decision = logged_decision(&self.world, R0, |_| true);
        let began = self.world.now;
        let window_end = checkpoint.plus(window);
        self.attack = Some(HeldFetches {
            victim,
            checkpoint,
            window_end,
            old_decision: old_decision.expect("a batch since the last checkpoint"),
            repeated_at: began,
            held: Vec::new(),
        });
        while self.attack.as_ref().is_some_and(|attack| attack.held.is_empty()) {
            assert!(self.world.now.since(began) < Span::seconds(5), "the victim does not ask");
            self.pass(LATENCY);
        }

        self.order_up_to(window_end, BATCH_TIME);
        let sent = self.world.now;
        let number = self.put(HONEST_CLIENT);
        let wait = self.await_honest_put(number).since(sent);
        self.attack = None;
        self.pass(Span::seconds(1));
        wait
    }
}

fn assert_short_stalls(size: u16, victims: &[ReplicaId]) {
    let mut scene = Scene::new(size, Parameters::default(), ReplicaSettings::default());
    for victim in victims {
        let wait = scene.stall(*victim);
        println!("with {victim:?} of {size} as the victim, the put has waited for {wait}");
        assert!(wait <= LONGEST_WAIT);
    }
}

/// TR-3
#[test]
fn one_party_of_four_cannot_stop_writes_by_holding_a_fetch() {
    assert_short_stalls(4, &[R3]);
}

/// TR-3: each victim keeps its own shares of time (TR-5), so these do not stop a repetition.
#[test]
#[ignore = "slow without optimization"]
fn one_party_cannot_hold_one_victim_after_the_other() {
    assert_short_stalls(4, &[R2, R1]);
}

/// TR-3
#[test]
#[ignore = "slow without optimization"]
fn two_parties_of_seven_cannot_stop_writes_by_holding_fetches() {
    assert_short_stalls(7, &[ReplicaId(6)]);
}

/// Interrupts the links of replica 1 just when the victim asks it for a proposal, which a faulty
/// primary can keep its victim doing throughout its term. The answer arrives late, but is not lost.
fn interrupt_replica_1(scene: &mut Scene<HeldFetches>, pause: Span) {
    scene.put(HONEST_CLIENT);
    let world = &mut scene.world;
    let mut late = Vec::new();
    let mut ends_at = None;
    while ends_at.is_none_or(|end| world.now < end) {
        world.deliver_all();
        let on_the_way = std::mem::take(&mut world.held);
        world.pass(LATENCY);
        for flight in on_the_way {
            match (flight.from, flight.to, &flight.message) {
                (R0, R3, PeerMessage::Propose(..)) if ends_at.is_none() => continue,
                (R3, R1, PeerMessage::Fetch(_)) => _ = ends_at.get_or_insert(world.now.plus(pause)),
                _ => {}
            }
            if ends_at.is_some() && [flight.from, flight.to].contains(&R1) {
                late.push(flight);
            } else {
                world.arrive(flight);
            }
        }
    }
    late.into_iter().for_each(|flight| world.arrive(flight));
}

/// TR-3
#[test]
fn one_late_answer_does_not_make_a_fast_link_pass_for_a_slow_one() {
    let mut scene = Scene::new(4, Parameters::default(), ReplicaSettings::default());
    scene.pass(Span::seconds(1));
    interrupt_replica_1(&mut scene, Span::seconds(6));
    scene.pass(Span::seconds(5));

    let wait = scene.stall(R3);

    assert!(wait <= LONGEST_WAIT, "{wait}");
}
