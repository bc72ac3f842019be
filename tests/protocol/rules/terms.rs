//! Terms and hand-overs: rules VC-20 and VC-21.

use quorate_core::types::{ReplicaId, Span, View};
use quorate_message::{Batch, BatchItem, Parameters, PeerMessage};
use quorate_replica::{Input, Notice, ReplicaSettings, ViewChangeReason};
use world::solo::{Out, Solo};
use world::{R0, R1, R2, R3, World, parameters, put};

const TERM: Span = Span::seconds(4);

/// VC-20: no time passes during a hand-over, and no timeout grows.
#[test]
fn each_replica_is_primary_in_turn() {
    let mut world = cluster(4);
    write_for(&mut world, Span::seconds(20));
    assert_eq!(entered(&world, R2), [1, 2, 3, 4]);
    let timeout = ReplicaSettings::default().view_change_timeout;
    assert!(world.running().all(|replica| replica.view_change_timeout() == timeout));
}

/// VC-20: the term ends at a stable checkpoint, where view-changes have no certificates.
#[test]
fn term_ends_at_a_checkpoint() {
    let mut world = cluster(4);
    write_for(&mut world, Span::seconds(5));
    let certificates = world.history.iter().filter_map(|flight| match &flight.message {
        PeerMessage::NewView(new_view) => Some(new_view.body.pre_prepares.len()),
        _ => None,
    });
    assert_eq!(certificates.max(), Some(0));
}

/// VC-20, P11: the primary executes a batch just before each timeout, and reaches no checkpoint.
#[test]
fn term_of_a_slow_primary_ends_without_a_checkpoint() {
    let mut solo = Solo::with(4, 1, parameters(), settings());
    for seq in 1..=6 {
        assert!(solo.pass(Span::milliseconds(900)).complaints().is_empty());
        let batch = solo.batch(seq);
        solo.decide(0, seq, &batch);
    }
    assert_eq!(solo.tick().complaints(), [(1, ViewChangeReason::EndOfTerm)]);
}

/// VC-20: the primary answers just before a timeout, which starts only when the clients ask the
/// backups.
#[test]
fn time_before_the_backups_hear_of_a_request_counts() {
    let mut solo = Solo::with(4, 1, parameters(), settings());
    for seq in 1..=2 {
        solo.pass(Span::milliseconds(2_900));
        let batch = solo.batch(seq);
        solo.decide(0, seq, &batch);
    }
    assert_eq!(solo.tick().complaints(), [(1, ViewChangeReason::EndOfTerm)]);
}

/// VC-1: the faulty primary sends old decisions instead of its new-view.
#[test]
fn executions_do_not_extend_the_wait_for_a_new_view() {
    let mut solo = Solo::new(3);
    solo.others_complain(1);
    solo.pass(Span::milliseconds(900));
    solo.decide_up_to(1);
    let complaints = solo.pass(Span::milliseconds(100)).complaints();
    assert_eq!(complaints, [(2, ViewChangeReason::NewViewTimeout)]);
}

/// VC-21, M-6: the statuses of the new primary wait behind its large new-view.
#[test]
fn new_primary_has_the_whole_timeout() {
    let settings = ReplicaSettings { view_change_timeout: Span::seconds(10), ..settings() };
    let mut solo = Solo::with(4, 3, parameters(), settings);
    solo.others_complain(1);
    assert_eq!(solo.pass(Span::seconds(9)).complaints(), []);
}

/// VC-20.
#[test]
fn idle_time_does_not_count() {
    let mut world = World::new(4);
    for number in 1..=3 {
        world.order(number..=number);
        world.pass(ReplicaSettings::default().term);
    }
    assert_eq!(world.views(), [View(0); 4]);
}

/// VC-21: these replicas cost no timeout, in any round.
#[test]
fn hand_over_passes_over_replicas_that_are_down_or_behind() {
    let mut world = cluster(7);
    world.crash(R1);
    world.lose(|flight| {
        let is_kept = matches!(flight.message, PeerMessage::Status(_) | PeerMessage::Complaint(_));
        flight.to == R2 && !is_kept
    });
    write_for(&mut world, Span::seconds(6));
    assert_eq!(entered(&world, R0), [3]);
}

/// VC-21: the faulty primary complains for a far view, and tells each replica something else.
#[test]
fn faulty_primary_cannot_choose_its_successor() {
    let mut world = cluster(4);
    world.crash(R0);
    for (to, view) in [(R1, 3), (R2, 3), (R3, 1_000)] {
        world.inject(R0, to, PeerMessage::Complaint(View(view)));
    }
    world.pass(Span::seconds(10));
    assert_eq!(entered(&world, R3), [1]);
}

/// NC-13, P16: the primary leaves number 1 out, so nothing is executed and its successor is up to
/// date.
#[test]
fn successor_fetches_few_of_the_batches_that_were_hidden_from_it() {
    for numbers in [(2..=30).collect::<Vec<u64>>(), (2..=30).rev().collect()] {
        let mut world = World::with(4, small_batches(), settings());
        world.crash(R0);
        for seq in numbers {
            propose_large_batch(&mut world, seq, &[R2, R3]);
        }
        for to in [R1, R2, R3] {
            world.inject(R0, to, PeerMessage::Complaint(View(1)));
        }
        world.pass(Span::milliseconds(500));
        assert_eq!(entered(&world, R3), [1]);
        let fetched = world
            .history
            .iter()
            .filter(|flight| flight.to == R1 && matches!(flight.message, PeerMessage::Batch(_)));
        assert_eq!(fetched.count(), 5);
    }
}

/// VC-10: all faulty replicas have voted for the batch, and none of them sends it.
#[test]
fn successor_asks_a_correct_voter_within_half_of_the_timeout() {
    let mut solo = Solo::of(13, 1);
    let hidden = solo.prepared(0, 1, solo.batch(1).digest(), &[2, 3, 4, 5, 6, 7, 8, 9]);
    let mut out = Out::default();
    for by in 2..10 {
        let view_change = solo.view_change_with(ReplicaId(by), 1, None, vec![hidden.clone()]);
        out.extend(solo.peer(by, PeerMessage::ViewChange(view_change)));
    }
    out.extend(solo.pass(Span::milliseconds(450)));
    assert_eq!(out.fetches().len(), solo.committee.weak_quorum());
}

/// NC-13: the primary fills the backups from the end of the window, and then closes the gap.
#[test]
fn backup_keeps_few_proposals_behind_a_gap_and_still_takes_the_next() {
    let mut world = World::with(4, small_batches(), settings());
    world.crash(R0);
    for seq in (1..=30).rev() {
        propose_large_batch(&mut world, seq, &[R1, R2, R3]);
    }
    assert!(world.running().all(|replica| replica.executed().0 == 1));
    for seq in 2..=25 {
        propose_large_batch(&mut world, seq, &[R1, R2, R3]);
    }
    assert!(world.running().all(|replica| replica.executed().0 == 30));
}

/// VC-21.
#[test]
fn stopping_primary_hands_over_immediately() {
    let mut world = cluster(4);
    world.input(R0, Input::HandOver);
    world.pass(Span::milliseconds(1));
    assert!(world.ids().all(|id| entered(&world, id) == [1]));
}

/// VC-21: the next primary is gone, too.
#[test]
fn closed_connections_end_a_view_immediately() {
    let mut world = cluster(7);
    for gone in [R1, R0] {
        world.crash(gone);
        for id in 2..7 {
            world.input(ReplicaId(id), Input::Disconnected(gone));
        }
    }
    world.pass(Span::milliseconds(1));
    assert_eq!(entered(&world, R3), [2]);
}

/// VC-21: the replica is back before its turn.
#[test]
fn reconnected_replica_gets_its_turn() {
    let mut world = cluster(4);
    for id in [R0, R2, R3] {
        world.input(id, Input::Disconnected(R1));
    }
    write_for(&mut world, Span::seconds(6));
    assert_eq!(entered(&world, R3), [1]);
}

/// Parameters with which five large batches exceed the limit of NC-13.
fn small_batches() -> Parameters {
    Parameters { batch_bytes: 50_000, bundle_bytes: 45_000, ..parameters() }
}

/// Replica 0 proposes a batch of 40 kB to these replicas.
fn propose_large_batch(world: &mut World, seq: u64, to: &[ReplicaId]) {
    let request = world.request(0, seq, seq - 1, &[&put("large", &"x".repeat(40_000))]);
    let batch = Batch::new(world.now_at(R1).wall, vec![BatchItem::Request(request)]);
    let message = PeerMessage::Propose(world.pre_prepare(0, seq, batch.digest()), Some(batch));
    for to in to {
        world.inject(R0, *to, message.clone());
    }
    world.deliver_all();
}

fn settings() -> ReplicaSettings {
    ReplicaSettings { term: TERM, ..ReplicaSettings::default() }
}

fn cluster(replicas: u16) -> World {
    World::with(replicas, parameters(), settings())
}

/// Writes every 100 ms, and requires each write to succeed within a millisecond.
fn write_for(world: &mut World, span: Span) {
    for number in 1..=span.0 / 100_000 {
        world.submit_to_all(&world.request(0, number, number - 1, &[b""]));
        world.pass(Span::milliseconds(1));
        assert!(world.replies(0, number).len() >= 3, "write {number}: {:?}", world.views());
        world.pass(Span::milliseconds(99));
    }
}

fn entered(world: &World, id: ReplicaId) -> Vec<u64> {
    let view = |notice: &Notice| match notice {
        Notice::Entered(view) => Some(view.0),
        _ => None,
    };
    world.notices_of(id).filter_map(view).collect()
}
