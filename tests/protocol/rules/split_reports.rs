//! When a replica reports a split: rule CP-11.

use quorate_core::types::{Digest, ReplicaId, Seq};
use quorate_message::PeerMessage;
use world::solo::Solo;

/// Each word has the digests that one replica signs, from replica 1 on.
fn sign(solo: &mut Solo, seq: u64, votes: &str) {
    for (by, digests) in (1_u16..).zip(votes.split(' ')) {
        for digest in digests.bytes() {
            solo.checkpoint_from(by, seq, Digest::of(&[digest]));
        }
    }
}

/// CP-11.
#[test]
fn split_is_reported_only_if_no_digest_can_get_a_quorum() {
    for (replicas, votes, is_split) in [
        (4, "ab", false),
        (4, "a bc", false),
        (4, "a a b", false),
        (4, "a b c", true),
        (6, "a a a b b", false),
        (6, "a a b b c", true),
        (7, "a bc de", false),
        (7, "a a a b b", false),
        (7, "a a a b b b", true),
    ] {
        let mut solo = Solo::of(replicas, 0);
        sign(&mut solo, 8, votes);
        assert_eq!(solo.replica().split().is_some(), is_split, "{votes} of {replicas}");
    }
}

/// CP-11.
#[test]
fn report_ends_with_a_later_certificate() {
    let mut solo = Solo::new(0);
    sign(&mut solo, 8, "a b c");
    assert_eq!(solo.replica().split().map(|split| split.seq), Some(Seq(8)));
    solo.stable_from(1, 16, Digest::of(b"a"));
    assert_eq!(solo.replica().split(), None);
}

/// CP-11.
#[test]
fn split_is_final_only_if_no_checkpoint_of_the_window_is_left() {
    for left in [8, 24, 32] {
        let mut solo = Solo::new(0);
        for seq in [8, 16, 24, 32] {
            sign(&mut solo, seq, if seq == left { "a b" } else { "a b c" });
        }
        let split = solo.replica().split().expect("a split");
        assert!(!split.is_final, "{left} is left");
        assert_eq!(split.signed_last.contains(&ReplicaId(3)), left != 32);

        sign(&mut solo, left, "a b c");
        assert!(solo.replica().split().expect("a split").is_final);
    }
}

/// CP-11, EP-1: after a change of the interval, checkpoints are no multiples of it.
#[test]
fn checkpoints_that_are_left_are_counted_from_the_start_of_the_epoch() {
    let mut solo = Solo::new(0);
    let mut next = solo.configuration(40, |id| solo.next_key(id, 0).body.key);
    next.parameters.checkpoint_interval = 16;
    let proof = solo.epoch_proof_to(&next, 40);
    solo.peer(1, PeerMessage::EpochProofs(vec![proof].into()));

    sign(&mut solo, 56, "a b c");
    sign(&mut solo, 72, "a");
    let split = solo.replica().split().expect("a split");
    assert_eq!(Vec::from_iter(split.signed_last), [ReplicaId(1)]);
}
