//! The worst case of a wait, and attacks that come close to it.

use crate::hostile_scene::{Attack, HONEST_CLIENT, HOSTILE_CLIENT, Scene};
use quorate_core::types::{ReplicaId, Seq, Span};
use quorate_message::{Parameters, PeerMessage};
use quorate_replica::{Input, Replica, ReplicaSettings};
use std::collections::VecDeque;
use world::{Cluster, Flight, R1, R3, World};

/// The figure of the threat model, without the time until a client turns to the backups.
const WORST_CASE: Span = Span::milliseconds(39_300);

/// The hostile replica keeps talking, but casts no vote on any batch.
struct Abstention {
    helps_to_change_views: bool,
}

impl Attack for Abstention {
    fn lets_pass(&mut self, flight: &mut Flight, _: &mut World, hostile: &[ReplicaId]) -> bool {
        use PeerMessage::{Commit, Complaint, Decided, NewView, Prepare, Propose, ViewChange};
        match flight.message {
            _ if !hostile.contains(&flight.from) => true,
            Propose(..) | Prepare(_) | Commit(_) | Decided(..) => false,
            Complaint(_) | ViewChange(_) | NewView(_) => self.helps_to_change_views,
            _ => true,
        }
    }

    fn act(&mut self, _: &mut World, _: &[ReplicaId]) {}
}

impl Scene<Abstention> {
    fn crash(&mut self, id: ReplicaId) {
        self.world.crash(id);
        for peer in self.world.ids().filter(|peer| *peer != id) {
            self.world.input(peer, Input::Disconnected(id));
        }
    }

    fn time_honest_put(&mut self) -> Span {
        let sent = self.world.now;
        let number = self.put(HONEST_CLIENT);
        self.await_honest_put(number).since(sent)
    }
}

/// VC-8: these are the figures of the specification and of the reference.
#[test]
fn ceiling_and_worst_case_follow_from_the_members_and_the_settings() {
    let usual = ReplicaSettings::default();
    let fast = ReplicaSettings { max_view_change_timeout: Some(Span::seconds(1)), ..usual };
    let patient = ReplicaSettings { view_change_timeout: Span::seconds(5), ..usual };
    for (replicas, settings, ceiling, worst_case_ms) in [
        (4, usual, 3, 39_800),
        (4, fast, 1, 23_800),
        (4, patient, 5, 65_800),
        (7, usual, 6, 114_400),
        (7, fast, 1, 54_400),
        (10, usual, 9, 225_800),
    ] {
        let epoch = Cluster::new(replicas, 1, Parameters::default()).epoch;
        assert_eq!(settings.max_timeout(&epoch), Span::seconds(ceiling));
        assert_eq!(settings.worst_case_wait(&epoch), Span::milliseconds(worst_case_ms));
    }
}

/// VC-8: while a correct replica is down, the hostile one makes every primary stall.
#[test]
#[ignore = "slow without optimization"]
fn outage_raises_the_timeout_only_to_its_ceiling() {
    let mut scene = Scene::new(4, Parameters::default(), ReplicaSettings::default());
    scene.order_up_to(Seq(1), Span::milliseconds(500));
    scene.crash(R3);
    scene.attack = Some(Abstention { helps_to_change_views: true });
    scene.put(HOSTILE_CLIENT);
    scene.pass(Span::seconds(120));
    assert_eq!(scene.world.replica(1).view_change_timeout(), Span::seconds(3));

    scene.world.start(R3);
    scene.attack = Some(Abstention { helps_to_change_views: false });
    let returned = scene.world.now;
    let mut longest = Span::ZERO;
    while scene.world.now.since(returned) < Span::seconds(200) {
        longest = longest.max(scene.time_honest_put());
        scene.pass(Span::seconds(1));
    }

    assert!(longest <= WORST_CASE, "{longest}");
}

/// OP-4: a replica that has crashed sits out the rest of its view. Without the hostile replica's
/// votes, that view lasts until its deadline, although its primary is correct.
#[test]
fn crash_before_a_hostile_term_costs_a_second_deadline() {
    // The timeouts are at their ceiling from the start, and the terms as short as that allows.
    let settings = ReplicaSettings {
        view_change_timeout: Span::seconds(3),
        term: Span::seconds(12),
        ..ReplicaSettings::default()
    };
    let mut scene = Scene::new(4, Parameters::default(), settings);
    while scene.world.replica(1).view().0 < 3 || !scene.world.replica(1).is_active() {
        scene.put(HOSTILE_CLIENT);
        scene.pass(Span::milliseconds(500));
    }
    scene.time_honest_put();
    scene.crash(R1);
    scene.world.start(R1);
    scene.pass(Span::milliseconds(500));
    scene.attack = Some(Abstention { helps_to_change_views: false });

    let wait = scene.time_honest_put();

    assert!((Span::seconds(23)..=WORST_CASE).contains(&wait), "{wait}");
}

/// M-6, VC-8: each proposal takes 16 s to arrive, which is longer than the longest deadline. The
/// replicas must say so, and twice the ceiling must end the stall, as the runbook promises.
#[test]
fn replicas_report_a_ceiling_that_is_too_low_for_their_links() {
    let mut world = World::with(4, Parameters::default(), ReplicaSettings::default());
    world.submit_to_all(&world.write(0, 1));
    pass_with_slow_proposals(&mut world, Span::seconds(90));
    assert_eq!(world.executed(), [0; 4]);
    assert!(world.running().all(Replica::is_timeout_capped));

    // The wait that operators see does not begin anew with each view.
    let wait = world.replica(1).waits().next().expect("the write is waiting");
    assert!(wait.in_total >= Span::seconds(90));
    assert!(wait.in_this_view <= Span::seconds(12));

    for id in world.ids() {
        world.node_mut(id).settings.max_view_change_timeout = Some(Span::seconds(6));
        world.restart(id);
    }
    world.submit_to_all(&world.write(0, 1));
    pass_with_slow_proposals(&mut world, Span::seconds(120));
    assert_eq!(world.executed(), [1; 4]);
    assert!(!world.running().any(Replica::is_timeout_capped));
}

fn pass_with_slow_proposals(world: &mut World, span: Span) {
    world.hold(|flight| matches!(flight.message, PeerMessage::Propose(..)));
    let end = world.now.plus(span);
    let mut on_the_way = VecDeque::new();
    while world.now < end {
        world.pass(Span::milliseconds(100));
        let arrival = world.now.plus(Span::seconds(16));
        on_the_way.extend(world.held.drain(..).map(|flight| (arrival, flight)));
        while on_the_way.front().is_some_and(|(arrival, _)| *arrival <= world.now) {
            let (_, flight) = on_the_way.pop_front().expect("we have just seen it");
            world.arrive(flight);
        }
    }
}
