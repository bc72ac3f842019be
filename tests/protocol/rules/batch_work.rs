//! The work and the results of one batch are bounded, whoever proposed it (NC-9, WK-1).

use crate::commands::order;
use quorate_core::types::{ProcessId, SessionId, Span, View};
use quorate_message::{Batch, BatchItem, ReplyOutcome, Request, Signed, ToClient};
use quorate_replica::ReplicaSettings;
use world::solo::{Out, Solo};
use world::{Cluster, R0, World, get, parameters, put};

const MAX_RESULT_BYTES: usize = 32 << 20;

const READS: usize = 128;

/// Reading this value causes no debt (WK-2).
fn put_value(cluster: &Cluster) -> Signed<Request> {
    cluster.request(0, 1, 0, &[&put("v", &"x".repeat(12_000))])
}

/// A request for 1.5 MB of results. It has a session of its own, so CL-8 does not limit it.
fn reads(cluster: &Cluster, client: u32, process: u128) -> Signed<Request> {
    let body = cluster.request(client, 1, 0, &[&get("v")[..]; READS]).body;
    cluster.sign(Request { session: SessionId::first(ProcessId(1_000 + process)), ..body })
}

fn batch_of_reads(solo: &Solo, processes: std::ops::Range<u128>) -> Batch {
    let items = processes.map(|process| BatchItem::Request(reads(solo, 1, process)));
    Batch::new(solo.wall(), items.collect())
}

fn solo_with_value() -> Solo {
    let mut solo = Solo::new(1);
    let request = put_value(&solo);
    order(&mut solo, &request);
    solo
}

fn result_bytes(out: &Out) -> usize {
    out.to_clients().iter().map(|(_, message)| message.result_bytes()).sum()
}

#[test]
fn results_of_one_batch_are_bounded() {
    let mut solo = solo_with_value();
    let batch = batch_of_reads(&solo, 0..64);
    let bytes = result_bytes(&solo.decide(0, 2, &batch));
    assert_eq!(solo.executed(), 2);
    assert!((1..MAX_RESULT_BYTES).contains(&bytes), "{bytes}");
}

#[test]
fn batches_behind_a_gap_are_executed_in_several_steps() {
    let mut solo = solo_with_value();
    let mut steps = Vec::new();
    for seq in (2..=7).rev() {
        let batch = batch_of_reads(&solo, u128::from(seq) * 8..u128::from(seq + 1) * 8);
        steps.push(result_bytes(&solo.decide(0, seq, &batch)));
    }
    while solo.replica().next_deadline() <= solo.now {
        steps.push(result_bytes(&solo.tick()));
    }
    assert_eq!(solo.executed(), 7, "no time has passed");
    assert!(steps.iter().all(|bytes| *bytes < MAX_RESULT_BYTES), "{steps:?}");
}

/// A faulty primary puts a request only where its batch has no work left.
#[test]
fn backup_keeps_waiting_for_a_skipped_request() {
    let mut solo = solo_with_value();
    let victim = solo.write(2, 1);
    solo.submit(&victim);
    let items = [batch_of_reads(&solo, 0..32).items(), &[BatchItem::Request(victim)]].concat();
    let batch = Batch::new(solo.wall(), items);
    solo.decide(0, 2, &batch);
    assert_eq!(solo.pass(solo.replica().deadline()).complaints().len(), 1);
}

#[test]
#[ignore = "slow without optimization"]
fn correct_primary_proposes_skipped_requests_again() {
    // Each party has a window of its own (SC-2), and together they exceed the cap of a batch.
    let settings = ReplicaSettings { eager_batches: u64::MAX, ..ReplicaSettings::default() };
    let mut world = World::of(Cluster::with_party(1, 31, parameters()), settings);
    world.submit(&put_value(&world), R0);
    world.deliver_all();
    world.to_clients.clear();
    for client in 0..32 {
        world.submit(&reads(&world, client, client.into()), R0);
    }
    world.pass(Span::milliseconds(50));
    let has_value = |message: &ToClient| matches!(message, ToClient::Reply(reply) if matches!(&reply.outcome, ReplyOutcome::Executed(result) if result.len() > 12_000));
    let results =
        world.to_clients.iter().filter(|(by, _, message)| *by == R0 && has_value(message));
    assert_eq!(results.count(), 32 * READS);
    let ordered = world.batches.values().flat_map(Batch::items);
    assert!(ordered.filter(|item| item.last() == READS as u64).count() > 32, "some were skipped");
    assert_eq!(world.views(), [View::FIRST; 4]);
}
