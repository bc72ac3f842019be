//! When a replica sends tentative replies: rules TE-1, TE-2, TE-4 and TE-5.

use quorate_core::types::{ClientId, Epoch, Span};
use quorate_kv::KeyValue;
use quorate_message::{Batch, PeerMessage, Reply, ToClient};
use quorate_replica::{Notice, Outgoing, ReplicaSettings};
use quorate_state::{RawContext, RawData, RawService, RawSnapshot};
use std::sync::Arc;
use world::solo::{Out, Solo, get, put};
use world::{R0, R2, World, parameters};

/// A backup that has executed batch 1, and so has measured how long agreement takes.
fn with_threshold(tentative_threshold: Span) -> Solo {
    let settings = ReplicaSettings { tentative_threshold, ..ReplicaSettings::default() };
    let mut solo = Solo::with(4, 3, parameters(), settings);
    solo.decide_up_to(1);
    solo
}

fn distant() -> Solo {
    with_threshold(Span::ZERO)
}

/// Lets the replica prepare a batch and send its commit. Nobody else commits.
fn commit(solo: &mut Solo, view: u64, seq: u64, batch: &Batch) -> Out {
    let out = solo.prepare_batch(view, seq, batch);
    assert_eq!(out.commits().len(), 1);
    out
}

fn tentative(out: &Out) -> Vec<Reply> {
    let reply = |(_, message)| match message {
        ToClient::Tentative(reply, Epoch::FIRST) => Some(reply),
        _ => None,
    };
    out.to_clients().into_iter().filter_map(reply).collect()
}

fn numbers(out: &Out) -> Vec<u64> {
    tentative(out).iter().map(|reply| reply.seq.0).collect()
}

/// TE-1, TE-2
#[test]
fn tentative_reply_leaves_with_the_commit_and_equals_the_final_one() {
    let mut solo = distant();
    let batch = solo.batch(2);
    let out = commit(&mut solo, 0, 2, &batch);
    assert_eq!(numbers(&out), [2]);
    assert!(!out.immediate.iter().any(|sent| matches!(sent, Outgoing::Client(..))));
    assert_eq!(solo.executed(), 1);
    assert_eq!(solo.decide(0, 2, &batch).replies(), tentative(&out));
}

/// TE-1: a result depends on all earlier batches.
#[test]
fn tentative_reply_waits_for_the_commits_of_all_earlier_numbers() {
    let mut solo = distant();
    let [second, third] = [2, 3].map(|number| solo.batch(number));
    assert!(tentative(&commit(&mut solo, 0, 3, &third)).is_empty());
    assert!(tentative(&solo.propose(0, 2, &second)).is_empty());
    assert_eq!(numbers(&solo.prepare_from(1, 0, 2, second.digest())), [2, 3]);
}

/// TE-4: the others have decided another batch in a view that this replica has not heard of.
#[test]
fn speculative_state_is_dropped_if_another_batch_is_decided() {
    let mut solo = distant();
    let writing =
        |solo: &Solo, value| solo.batch_of(&[&solo.request(1, 1, 0, &[&put("key", value)])]);
    let lost = writing(&solo, "lost");
    let decided = writing(&solo, "decided");
    commit(&mut solo, 0, 2, &lost);
    solo.decide(1, 2, &decided);

    let reading = solo.batch_of(&[&solo.request(0, 2, 1, &[&get("key")])]);
    let early = tentative(&commit(&mut solo, 0, 3, &reading));
    assert_eq!(early[0].outcome, solo.decide(1, 3, &reading).replies()[0].outcome);
}

/// TE-1, TE-4: commits of an earlier view do not count for the new one.
#[test]
fn new_view_begins_with_a_new_speculative_state() {
    let mut solo = distant();
    let lost = solo.batch(2);
    commit(&mut solo, 0, 2, &lost);
    solo.enter(1, Vec::new());

    let [second, third] = [1, 2].map(|number| solo.batch_of(&[&solo.write(1, number)]));
    assert!(tentative(&commit(&mut solo, 1, 3, &third)).is_empty());
    let replies = tentative(&commit(&mut solo, 1, 2, &second));
    assert_eq!(Vec::from_iter(replies.iter().map(|reply| reply.view.0)), [1, 1]);
}

/// TE-4: the copy of a diverged state has executed the right batches, so its hash chain does not
/// show that it is wrong.
#[test]
fn speculative_state_does_not_survive_the_repair_of_a_diverged_state() {
    let settings = ReplicaSettings {
        tentative_threshold: Span::ZERO,
        vote_reservation: 0,
        ..ReplicaSettings::default()
    };
    let mut world = World::with(4, parameters(), settings);
    world.order(1..=8);
    world.pass(Span::seconds(1));
    world.order(9..=10);
    world.node_mut(R2).service = Arc::new(FaultyRelease);
    world.restart(R2);
    world.pass(Span::seconds(2));

    world.hold(|flight| !matches!(flight.message, PeerMessage::Fetch(_) | PeerMessage::Part(..)));
    order_across_a_distance(&mut world, 11, &put("rare", "right"));
    order_across_a_distance(&mut world, 12, &put("other", "value"));
    world.release();
    world.pass(Span::milliseconds(1));
    assert!(world.notices_of(R2).any(|notice| matches!(notice, Notice::TransferDone(_))));

    world.hold(|_| true);
    order_across_a_distance(&mut world, 13, &get("rare"));
    let mut outcomes = Vec::new();
    for (_, _, message) in world.to_clients.iter().filter(|(by, ..)| *by == R2) {
        if let ToClient::Tentative(reply, _) | ToClient::Reply(reply) = message
            && reply.number.0 == 13
        {
            outcomes.push(&reply.outcome);
        }
    }
    let [tentative, last] = outcomes[..] else { panic!("{outcomes:?}") };
    assert_eq!(tentative, last);
}

/// Stores another value for one rare operation.
struct FaultyRelease;

impl RawService for FaultyRelease {
    fn apply(&self, context: &RawContext, operation: &[u8], data: &mut RawData<'_>) -> Vec<u8> {
        let wrong = put("rare", "wrong");
        let is_rare = operation == put("rare", "right");
        KeyValue.apply(context, if is_rare { &wrong } else { operation }, data)
    }

    fn query(&self, client: ClientId, operation: &[u8], data: &RawSnapshot<'_>) -> Vec<u8> {
        KeyValue.query(client, operation, data)
    }
}

/// Orders an operation while each message that the world holds takes 10 ms.
fn order_across_a_distance(world: &mut World, number: u64, operation: &[u8]) {
    world.submit(&world.request(0, number, number - 1, &[operation]), R0);
    for _ in 0..4 {
        world.deliver_all();
        let on_the_way = std::mem::take(&mut world.held);
        world.pass(Span::milliseconds(10));
        for flight in on_the_way {
            world.arrive(flight);
        }
    }
}

/// TE-5: agreement is mostly slow here, as under load, but distance would never allow a fast batch.
#[test]
fn replica_executes_only_once_while_any_recent_agreement_was_fast() {
    let mut solo = with_threshold(Span::milliseconds(10));
    let is_answered_early = |seq: &u64| {
        let batch = solo.batch(*seq);
        let out = commit(&mut solo, 0, *seq, &batch);
        solo.pass(Span::milliseconds(if *seq == 5 { 1 } else { 20 }));
        solo.decide(0, *seq, &batch);
        if seq.is_multiple_of(parameters().checkpoint_interval) {
            solo.stabilise(*seq);
        }
        !tentative(&out).is_empty()
    };
    assert_eq!(Vec::from_iter((2..40).filter(is_answered_early)), [3, 4, 5, 38, 39]);
}
