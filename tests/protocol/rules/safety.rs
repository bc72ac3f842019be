//! Tests that a replica keeps its signed promises across restarts and compactions.

use quorate_core::types::{ClientId, Digest, Epoch, Seq, Span, View};
use quorate_kv::KeyValue;
use quorate_message::PeerMessage;
use quorate_replica::{Durable, Input, Outgoing, Participation, Record};
use quorate_state as service;
use quorate_state::{RawContext, RawData, RawService};
use std::sync::Arc;
use world::{Disk, R0, R1, R2, R3, World};

/// A second restart reads the log that the first one wrote.
#[test]
fn replica_that_lost_its_disk_votes_after_each_restart() {
    let mut world = World::new(4);
    world.order(1..=3);
    world.lose_disk(R3);
    world.pass(Span::seconds(10));
    assert!(world.is_voting(R3));
    let mut nonces = Vec::new();
    for _ in 0..3 {
        world.restart(R3);
        nonces.extend(world.network.iter().find_map(|flight| match flight.message {
            PeerMessage::StartQuery(nonce) if flight.from == R3 => Some(nonce),
            _ => None,
        }));
        world.deliver_all();
        assert!(world.is_voting(R3));
    }
    nonces.dedup();
    assert_eq!(nonces.len(), 3, "each start uses a new nonce");
}

/// The proposals of a new-view bind its primary even if the log is compacted after that view.
/// Otherwise start answers with them would look like a rollback.
#[test]
fn primary_remembers_new_view_of_past_view_after_restart() {
    let mut world = World::new(4);
    world.order(1..=6);
    world.lose(|flight| matches!(flight.message, PeerMessage::Commit(_)));
    for number in 7..=11 {
        world.submit_to_all(&world.write(0, number));
    }
    world.deliver_all();
    while world.views() != [View(1); 4] || !world.replica(1).is_active() {
        world.pass(Span::milliseconds(100));
    }
    let log = &world.node(R1).disk.log;
    let new_view = log.iter().find_map(|record| match record {
        Record::NewView(new_view) => Some(new_view.body.clone()),
        _ => None,
    });
    let last = new_view
        .expect("it sent the new-view")
        .pre_prepares
        .last()
        .cloned()
        .expect("prepared batches are chosen");
    assert!(last.body.seq > Seq(8));
    let batch = world.node(R0).disk.log.iter().find_map(|record| match record {
        Record::PrePrepare(proposal, batch) if proposal.body.digest == last.body.digest => {
            batch.clone()
        }
        _ => None,
    });
    world.inject_each(R1, &[R0, R2, R3], &PeerMessage::Propose(last, batch));
    while world.views() != [View(2); 4] {
        world.pass(Span::milliseconds(100));
    }
    world.heal();
    world.pass(Span::seconds(3));
    assert_eq!(world.replica(1).stable(), Seq(8));

    world.restart(R1);
    world.deliver_all();
    assert!(world.is_voting(R1));
}

/// The log may be compacted later, or never before the crash.
#[test]
fn stable_checkpoint_survives_crash_before_compaction() {
    let mut world = World::new(4);
    for node in &mut world.nodes {
        node.keeps_whole_log = true;
    }
    world.order(1..=45);
    assert_eq!(world.replica(2).stable(), Seq(40));
    world.restart(R2);
    assert_eq!(world.replica(2).stable(), Seq(40));
    assert!(world.replica(2).stable_certificate().is_some());
}

/// It cannot ask for the next view before it may vote. So it must not set a timer for that.
#[test]
fn starting_replica_sets_no_new_view_timer() {
    let mut world = World::new(4);
    world.order(1..=2);
    world.isolate(R3);
    for other in [R1, R2] {
        world.inject(other, R3, PeerMessage::Complaint(View(1)));
    }
    assert_eq!(world.replica(3).view(), View(1));
    world.restart(R3);
    for other in [R1, R2] {
        world.inject(other, R3, PeerMessage::ViewChange(world.view_change(other, 1)));
    }
    world.pass(Span::seconds(5));
    assert!(world.replica(3).next_deadline() > world.now);
}

/// A vote for another batch makes the primary send its proposal again. The proposal must be on disk
/// first. Otherwise the primary could propose another batch after a crash.
#[test]
fn proposal_is_repeated_only_when_on_disk() {
    let mut world = World::new(4);
    world.submit(&world.write(0, 1), R0);
    let vote = world.prepare(R3, 0, 1, Digest::of(b"else"));
    let message = world.verifier.peer(PeerMessage::Prepare(vote)).expect("a valid signature");
    let now = world.now_at(R0);
    let primary = world.node_mut(R0).replica.as_mut().expect("it runs");
    let from = R3;
    let epoch = Epoch::FIRST;
    let effects = primary.handle(now, Input::Peer { from, epoch, message: Box::new(message) });
    let parts = effects.into_parts();
    let is_proposal = |outgoing: &Outgoing| matches!(outgoing, Outgoing::Peer(_, _, message) if matches!(**message, PeerMessage::Propose(..)));
    assert!(!parts.immediate.iter().any(is_proposal));
    assert!(parts.after_sync.release(&Durable::after_sync()).messages.iter().any(is_proposal));
}

/// The new view contains numbers above the window of replica 3. It must accept them once its window
/// has moved.
#[test]
fn slow_replica_accepts_chosen_batches_once_its_window_moves() {
    let mut world = World::new(4);
    world.isolate(R3);
    world.order(1..=40);
    world.lose(|flight| matches!(flight.message, PeerMessage::Commit(_)));
    world.order(41..=43);
    world.crash(R0);
    world.heal();
    world.lose(|flight| {
        let helps = matches!(flight.message, PeerMessage::Part(..) | PeerMessage::Decided(..));
        matches!(flight.message, PeerMessage::Commit(_)) || (flight.to == R3 && helps)
    });
    world.submit_to_all(&world.write(1, 1));
    while !(world.replica(3).view() == View(1) && world.replica(3).is_active()) {
        world.pass(Span::milliseconds(50));
    }
    assert_eq!(world.replica(3).executed(), Seq(0));
    world.heal();
    world.pass(Span::milliseconds(1_500));
    assert!(world.have_all_executed(44));
    assert_eq!(world.views(), [View(1); 3]);
}

/// A service that behaves differently on one replica.
struct DifferentService;

impl RawService for DifferentService {
    fn apply(&self, context: &RawContext, operation: &[u8], data: &mut RawData<'_>) -> Vec<u8> {
        data.put(b"extra", "value");
        KeyValue.apply(context, operation, data)
    }

    fn query(
        &self,
        client: ClientId,
        operation: &[u8],
        data: &service::RawSnapshot<'_>,
    ) -> Vec<u8> {
        KeyValue.query(client, operation, data)
    }
}

/// S16: the saved state is wrong, and so is all that a start computes from it. The logged batches
/// are right, and count again on top of the fetched state.
#[test]
fn diverged_replica_does_not_restart_from_later_wrong_states() {
    let mut world = World::new(4);
    world.node_mut(R3).service = Arc::new(DifferentService);
    world.restart(R3);
    world.deliver_all();
    world.lose(|flight| {
        let is_checkpoint =
            matches!(flight.message, PeerMessage::Checkpoint(_) | PeerMessage::Stable(_));
        flight.to == R3 && is_checkpoint
    });
    world.order(1..=17);
    world.order(18..=22);
    assert!(world.node(R3).disk.states.contains_key(&Seq(8)));

    // With its first batch, the start would compute that state again (CP-10).
    world.crash(R3);
    let is_first =
        |record: &Record| matches!(record, Record::Decided(..)) && record.seq() == Some(Seq(1));
    world.node_mut(R3).disk.log.retain(|record| !is_first(record));
    world.node_mut(R3).service = Arc::new(KeyValue);
    world.heal();
    world.lose(|flight| {
        let is_decision =
            matches!(flight.message, PeerMessage::Commit(_) | PeerMessage::Decided(..));
        flight.to == R3 && is_decision
    });
    world.start(R3);
    world.pass(Span::seconds(2));
    assert!(
        world.replica(3).stable() >= Seq(16),
        "it noticed the divergence and fetched the correct state"
    );
    world.restart(R3);
    assert!(!world.replica(3).is_diverged());
    world.heal();
    world.pass(Span::seconds(2));
    assert_eq!(world.digests()[3], world.digests()[0]);
}

/// S10: after the restart, no replica has messages of replica 3 in memory, but its votes are in
/// their certificates.
#[test]
fn wiped_replica_is_refused_because_of_its_votes_in_certificates() {
    let mut world = World::new(4);
    world.isolate(R2);
    world.order(1..=3);
    for id in world.ids() {
        world.crash(id);
    }
    world.node_mut(R3).disk = Disk::default();
    for id in world.ids() {
        world.start(id);
    }
    world.deliver_all();
    assert_eq!(*world.replica(3).participation(), Participation::Halted);
}
