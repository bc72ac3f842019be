//! A cluster survives two releases that execute an operation differently: rules CP-9 and CP-10.

use crate::saved_states::signed;
use quorate_core::types::{ClientId, Digest, Epoch, ReplicaId, Seq, Span};
use quorate_kv::{KeyValue, KvOperation};
use quorate_message::PeerMessage;
use quorate_replica::{Notice, Record};
use quorate_state::{RawContext, RawData, RawService, RawSnapshot};
use std::sync::Arc;
use world::cluster::put;
use world::solo::{Out, Solo};
use world::{R0, R1, R2, R3, World};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Release {
    Old,
    /// Leaves another state after the rare operation.
    New,
}

fn rare_operation() -> Vec<u8> {
    put("rare", "operation")
}

impl RawService for Release {
    fn apply(&self, context: &RawContext, operation: &[u8], data: &mut RawData<'_>) -> Vec<u8> {
        if *self == Release::New && operation == rare_operation() {
            data.put(b"extra", "value");
        }
        KeyValue.apply(context, operation, data)
    }

    fn query(&self, client: ClientId, operation: &[u8], data: &RawSnapshot<'_>) -> Vec<u8> {
        KeyValue.query(client, operation, data)
    }
}

/// Kills replicas, and starts them with a release.
fn install(world: &mut World, release: Release, replicas: &[ReplicaId]) {
    for &id in replicas {
        world.node_mut(id).service = Arc::new(release);
        world.restart(id);
    }
    world.pass(Span::seconds(2));
}

fn upgraded(size: u16, replicas: &[ReplicaId]) -> World {
    let mut world = World::new(size);
    for id in world.ids() {
        let release = if replicas.contains(&id) { Release::New } else { Release::Old };
        world.node_mut(id).service = Arc::new(release);
        world.restart(id);
    }
    world.pass(Span::seconds(2));
    world
}

/// Orders the rare operation, and more writes than the window has room for.
fn fill_window(world: &mut World) {
    world.submit_to_all(&world.request(1, 1, 0, &[&rare_operation()]));
    for number in 1..=35 {
        world.submit_to_all(&world.write(3, number));
        world.deliver_all();
    }
    world.pass(Span::seconds(1));
}

fn assert_window_is_full(world: &World) {
    for replica in world.running() {
        assert_eq!(replica.executed(), replica.stable().plus(32));
    }
}

fn assert_continues(world: &mut World) {
    world.submit_to_all(&world.write(2, 1));
    world.wait("a quorum executes a further write", |world| {
        world.replies(2, 1).len() >= usize::from(world.quorum())
    });
    world.wait("all have one state", |world| {
        world.digests().windows(2).all(|pair| pair[0] == pair[1])
    });
    assert!(world.running().all(|replica| replica.evidence().is_empty()));
}

/// CP-9: nobody hears of the split before the window is full.
#[test]
fn split_ends_in_either_direction() {
    for (release, replicas) in [(Release::Old, [R0, R1]), (Release::New, [R2, R3])] {
        let mut world = upgraded(4, &[R0, R1]);
        world.order(1..=8);
        world.hold(|flight| matches!(flight.message, PeerMessage::Checkpoint(_)));
        fill_window(&mut world);
        world.release();

        // A restart with the same release uses up no checkpoint.
        for _ in 0..3 {
            install(&mut world, Release::New, &[R0, R1]);
        }
        assert_window_is_full(&world);

        install(&mut world, release, &replicas);
        assert_continues(&mut world);
    }
}

/// CP-9: the two old replicas see only one other digest, which a faulty replica could have signed.
#[test]
fn split_beside_a_dead_replica_ends_in_either_direction() {
    for (release, replicas) in [(Release::Old, &[R0][..]), (Release::New, &[R1, R2])] {
        let mut world = upgraded(4, &[R0]);
        world.order(1..=8);
        world.crash(R3);
        fill_window(&mut world);
        assert_window_is_full(&world);

        install(&mut world, release, replicas);
        assert_continues(&mut world);
    }
}

/// CP-9
#[test]
fn split_ends_after_the_sides_have_swapped_their_releases() {
    let mut world = upgraded(4, &[R0, R1]);
    fill_window(&mut world);
    world.crash(R2);
    world.crash(R3);
    install(&mut world, Release::Old, &[R0, R1]);
    install(&mut world, Release::New, &[R2, R3]);
    assert_window_is_full(&world);

    install(&mut world, Release::Old, &[R2]);
    assert_continues(&mut world);
}

/// CP-9: the two are `f + 1`, but the other four are a quorum.
#[test]
fn six_replicas_at_four_to_two_do_not_pause() {
    let mut world = upgraded(6, &[R1, R2]);
    fill_window(&mut world);
    assert_continues(&mut world);
}

/// CP-9
#[test]
fn one_peer_cannot_make_a_replica_sign_ahead() {
    let mut solo = Solo::new(1);
    assert_eq!(signed(&solo.decide_up_to(32)), [8]);
    assert_eq!(signed(&solo.checkpoint_from(2, 32, solo.state_at(32).digest())), [0_u64; 0]);
    assert_eq!(signed(&solo.checkpoint_from(3, 16, Digest::of(b"other"))), [0_u64; 0]);
    assert_eq!(signed(&solo.checkpoint_from(0, 8, solo.state_at(8).digest())), [16]);
}

/// CP-9: the peers may be waiting for this vote, and we can cast no earlier one.
#[test]
fn replica_signs_a_state_whose_predecessor_it_lacks() {
    let mut donor = Solo::new(2);
    donor.decide_up_to(24);

    // A crash came after a fetched state was saved, and before its certificate was logged.
    let mut solo = Solo::new(1);
    solo.disk.states.insert(Seq(24), donor.state_at(24).clone());
    let _ = solo.start();
    assert_eq!(signed(&solo.answer_start()), [24]);
}

fn decide_rare_operation(solo: &mut Solo, seq: u64) {
    solo.decide_requests(seq, &[&solo.request(1, 1, 0, &[&rare_operation()])]);
}

fn restart_with(solo: &mut Solo, release: Release) -> Out {
    solo.service = Arc::new(release);
    solo.restart()
}

/// CP-10
#[test]
fn first_saved_state_is_overwritten_before_anything_is_signed() {
    let mut solo = Solo::new(1);
    restart_with(&mut solo, Release::New);
    decide_rare_operation(&mut solo, 1);
    solo.decide_up_to(16);
    let abandoned = solo.state_at(8).digest();

    solo.holds_saves = true;
    let mut out = restart_with(&mut solo, Release::Old);
    out.extend(solo.decide_up_to(16));
    assert_eq!(signed(&out), [0_u64; 0]);
    assert_eq!(signed(&solo.write_states()), [16]);
    assert_ne!(solo.disk.states[&Seq(8)].digest(), abandoned);

    let votes = solo.disk.log.iter().filter(|record| matches!(record, Record::Checkpoint(_)));
    assert_eq!(Vec::from_iter(votes.filter_map(Record::seq)), [Seq(8), Seq(16)]);
}

/// CP-10: a crash came after the state was saved, and before its certificate was logged.
#[test]
fn fetched_state_is_not_computed_again() {
    let mut solo = Solo::new(1);
    let mut donor = Solo::new(2);
    restart_with(&mut solo, Release::New);
    for replica in [&mut solo, &mut donor] {
        replica.advance_to(8);
        decide_rare_operation(replica, 9);
        replica.decide_up_to(16);
    }
    solo.disk.states.insert(Seq(16), donor.state_at(16).clone());

    restart_with(&mut solo, Release::New);
    assert_eq!(solo.state_at(16).digest(), donor.state_at(16).digest());
}

/// CP-10: no vote for the last state has made the log sync its last batches.
#[test]
fn last_state_of_an_epoch_is_computed_again_after_a_crash() {
    let mut solo = Solo::new(1);
    restart_with(&mut solo, Release::New);
    solo.order_lost_disk(1);
    solo.advance_to(24);
    decide_rare_operation(&mut solo, 25);
    assert_eq!(signed(&solo.decide_up_to(40)), [32]);
    let abandoned = solo.disk.states[&Seq(40)].digest();

    assert_eq!(signed(&restart_with(&mut solo, Release::Old)), [40]);
    assert_ne!(solo.disk.states[&Seq(40)].digest(), abandoned);
    solo.stabilise(40);
    assert_eq!(solo.replica().epoch().number(), Epoch(1));
}

/// Replica 0 runs the new release, and 1 and 2 the old one. Replica 3 holds back its vote for their
/// state, which this returns.
fn split_beside_a_faulty_replica() -> (World, PeerMessage) {
    let mut world = upgraded(4, &[R0]);
    world.order(1..=8);
    world.crash(R3);
    fill_window(&mut world);
    let vote = world.checkpoint(R3, 16, world.node(R1).state_at(16).digest());
    (world, PeerMessage::Checkpoint(vote))
}

/// SY-3: before replica 2 has the certified state again, it has sent one peer a part of another
/// state, and has told the other one that it has none.
#[test]
fn split_with_a_late_certificate_ends_when_one_signer_returns() {
    let (mut world, late_vote) = split_beside_a_faulty_replica();
    world.crash(R0);
    install(&mut world, Release::New, &[R1, R2]);
    world.inject(R3, R1, late_vote);
    world.start(R0);
    world.pass(Span::seconds(10));
    assert!(world.running().all(|replica| replica.is_diverged()));

    install(&mut world, Release::Old, &[R2]);
    world.wait("the others fetch the state", |world| {
        world.running().all(|replica| replica.stable() >= Seq(16))
    });
    install(&mut world, Release::New, &[R2]);
    assert_continues(&mut world);
}

/// SY-3: all have diverged from one certificate, and have the state of the next.
#[test]
fn split_with_a_certificate_for_each_side_ends_with_the_later_one() {
    let (mut world, late_vote) = split_beside_a_faulty_replica();
    install(&mut world, Release::New, &[R1]);
    world.hold(|flight| matches!(&flight.message, PeerMessage::Checkpoint(vote) if vote.body.by == R2 && vote.body.seq == Seq(24)));
    install(&mut world, Release::New, &[R2]);
    world.inject_each(R3, &[R0, R1, R2], &late_vote);
    world.release();
    world.pass(Span::seconds(1));
    assert!(world.running().all(|replica| replica.is_diverged()));

    let vote = world.checkpoint(R3, 24, world.node(R0).state_at(24).digest());
    world.inject_each(R3, &[R0, R1, R2], &PeerMessage::Checkpoint(vote));
    assert_continues(&mut world);
}

/// PO-7: any client can put a refused upload into the log, so that is no sign of an old program.
#[test]
fn replica_that_replays_its_log_differently_fetches_the_state_despite_an_upload() {
    let mut world = upgraded(4, &[]);
    for number in 1..=46 {
        let operation = match number {
            18 => KvOperation::Upload("module".into()).to_bytes(),
            35 => rare_operation(),
            _ => put("key", "value"),
        };
        world.submit(&world.request(0, number, number - 1, &[&operation]), R0);
        world.deliver_all();
    }

    install(&mut world, Release::New, &[R2]);

    world.wait("the replica fetches the state", |world| {
        world.notices_of(R2).any(|notice| matches!(notice, Notice::TransferDone(_)))
    });
    assert_continues(&mut world);
}
