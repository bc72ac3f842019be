//! Limits: rule LI-1.

use quorate_core::types::{Digest, ReplicaId, View};
use quorate_message::{Batch, DropReason, Evidence, NewView, NextKey, Parameters, PeerMessage};
use quorate_replica::{Record, ReplicaSettings};
use world::solo::{Solo, put};
use world::{R0, World, client_key, parameters};

/// N4: two faulty replicas vote for many numbers, views and digests.
#[test]
fn memory_for_votes_is_limited_by_window_and_replicas() {
    let mut solo = Solo::new(3);
    let window = solo.genesis.parameters.window;
    for round in 0..5u8 {
        let digest = Digest::of(&[round]);
        for seq in 1..=window + 20 {
            for by in [1, 2] {
                solo.prepare_from(by, 0, seq, digest);
                solo.commit_from(by, 0, seq, digest);
                solo.commit_from(by, u64::from(round) + 1, seq, digest);
            }
        }
        for seq in 1..=12 {
            solo.checkpoint_from(1, seq * 8, digest);
        }
        for view in 1..20 {
            solo.view_change_from(1, view + u64::from(round) * 20);
        }
    }
    let held = solo.replica().memory_usage();
    assert!(held.slots as u64 <= window);
    assert!(held.checkpoints as u64 <= 2 * 4 * window / 8);
    assert_eq!((held.view_changes, held.prepared, held.decided, held.batches), (1, 0, 0, 0));
    assert!(held.evidence <= quorate_replica::MAX_EVIDENCE);
    assert_eq!(held.signed_votes, 0);
}

/// Two conflicting votes are evidence. A third one adds nothing.
#[test]
fn third_conflicting_vote_of_one_replica_is_dropped() {
    let mut solo = Solo::new(3);
    for (index, expected) in [(0u8, None), (1, None), (2, Some(DropReason::Duplicate))] {
        let out = solo.commit_from(1, 0, 1, Digest::of(&[index]));
        assert_eq!(out.reject(), expected);
    }
}

/// EV-1.
#[test]
fn conflicting_votes_for_many_numbers_give_one_evidence_record() {
    let mut solo = Solo::new(3);
    let mut sent = 0;
    for seq in 1..=10 {
        solo.commit_from(1, 0, seq, Digest::of(b"one"));
        sent += solo.commit_from(1, 0, seq, Digest::of(b"other")).evidence().len();
    }
    assert_eq!((sent, solo.replica().evidence().len()), (1, 1));
}

/// EV-1: the replica that found the conflict has sent the evidence to all.
#[test]
fn evidence_from_peer_is_kept_but_not_forwarded() {
    let mut solo = Solo::new(3);
    let commit = |content: &[u8]| solo.commit(1, 0, 1, Digest::of(content));
    let evidence = Evidence::Commit(commit(b"one"), commit(b"other"));
    let out = solo.peer(2, PeerMessage::Evidence(evidence.clone()));
    assert_eq!((out.reject(), out.evidence().len()), (None, 0));
    assert_eq!(solo.replica().evidence().len(), 1);
    let out = solo.peer(2, PeerMessage::Evidence(evidence));
    assert_eq!(out.reject(), Some(DropReason::Duplicate));
}

/// The replica keeps one record for each faulty replica and kind of message, and no record that
/// would fill its log.
#[test]
fn evidence_records_are_limited_in_number_and_size() {
    let mut solo = Solo::new(3);
    let receive =
        |solo: &mut Solo, evidence| solo.peer(2, PeerMessage::Evidence(evidence)).reject();
    for seq in 1..=3 {
        let commit = |content: &[u8]| solo.commit(1, 0, seq, Digest::of(content));
        let evidence = Evidence::Commit(commit(b"one"), commit(b"other"));
        let expected = (seq > 1).then_some(DropReason::Duplicate);
        assert_eq!(receive(&mut solo, evidence), expected);
        assert_eq!(solo.replica().evidence().len(), 1);
    }
    let large = conflicting_new_views(&solo, 40_000);
    assert_eq!(receive(&mut solo, large), Some(DropReason::Duplicate));
    assert_eq!(solo.replica().evidence().len(), 1);
    let small = conflicting_new_views(&solo, 2);
    assert_eq!(receive(&mut solo, small), None);
    assert_eq!(solo.replica().evidence().len(), 2);
}

/// A faulty replica could otherwise make each checkpoint write megabytes.
#[test]
fn compacted_log_repeats_only_small_evidence() {
    for (proposals, is_repeated) in [(2, true), (1_000, false)] {
        let parameters = Parameters { window: 512, ..parameters() };
        let mut solo = Solo::with(4, 3, parameters, ReplicaSettings::default());
        solo.peer(2, PeerMessage::Evidence(conflicting_new_views(&solo, proposals)));
        assert_eq!(solo.replica().evidence().len(), 1);
        let head = solo.advance_to(8).compaction.expect("the log is compacted").head;
        assert_eq!(head.iter().any(|record| matches!(record, Record::Evidence(_))), is_repeated);
    }
}

/// Evidence against replica 1: a new-view with one pre-prepare, and one with this number.
fn conflicting_new_views(solo: &Solo, proposals: usize) -> Evidence {
    let new_view = |proposals| {
        let view = View(1);
        let by = ReplicaId(1);
        let pre_prepares = vec![solo.pre_prepare(1, 1, Digest::of(b"one")); proposals].into();
        Box::new(solo.sign(NewView { view, by, view_changes: vec![].into(), pre_prepares }))
    };
    Evidence::NewView(new_view(proposals), new_view(1))
}

#[test]
fn unrequested_batches_are_not_kept() {
    let mut solo = Solo::new(3);
    for number in 1..=100 {
        let batch = solo.batch(number);
        solo.peer(1, PeerMessage::Batch(batch));
    }
    assert_eq!(solo.replica().memory_usage().batches, 0);
}

/// A faulty primary proposes two batches for each of 60 numbers; the window has 32.
#[test]
fn memory_for_proposals_is_limited_by_window() {
    let settings = quorate_replica::ReplicaSettings { pipeline: 60, ..Default::default() };
    let mut solo = Solo::with(4, 3, world::parameters(), settings);
    for seq in 1..=60 {
        let batch = solo.batch(seq);
        solo.propose(0, seq, &batch);
        let conflicting = Batch::new(quorate_core::types::Timestamp(seq), Vec::new());
        solo.propose(0, seq, &conflicting);
    }
    let held = solo.replica().memory_usage();
    assert_eq!((held.slots, held.batches, held.signed_votes), (32, 32, 32));
}

/// A faulty replica relays 200 requests of one client with a window of 20.
#[test]
fn relayed_requests_are_limited_to_four_client_windows() {
    let parameters = Parameters { client_window: 20, bundle_operations: 4, ..parameters() };
    let mut solo = Solo::with(4, 0, parameters, ReplicaSettings::default());
    for number in 1..=200 {
        let request = solo.write(0, number);
        let out = solo.peer(1, PeerMessage::Relay(request));
        assert_eq!(out.reject().is_none(), number <= 80);
    }
    assert_eq!(solo.replica().memory_usage().waiting, 80);
}

/// CL-1: a faulty client could otherwise have its largest results sent once for each overlapping
/// request.
#[test]
fn request_that_overlaps_executed_numbers_gets_their_results_from_its_recipient_only() {
    let mut world = World::new(4);
    world.order(1..=1);
    world.to_clients.clear();
    world.submit(&world.request(0, 1, 0, &[&put("a", "b"), &put("c", "d")]), R0);
    world.deliver_all();
    assert_eq!((world.replies(0, 1).len(), world.replies(0, 2).len()), (1, 4));
}

/// A faulty replica announces 50 keys.
#[test]
fn waiting_next_keys_are_limited() {
    let mut solo = Solo::new(3);
    let next = solo.next_key(1, 1).body;
    for id in 0..50 {
        let next = solo.sign(NextKey { key: client_key(id).public(), ..next });
        solo.peer(1, PeerMessage::NextKey(next));
    }
    assert_eq!(solo.replica().memory_usage().waiting, 4);
}
