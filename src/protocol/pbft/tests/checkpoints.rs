//! Votes on checkpoints, and what a stable checkpoint deletes.

use super::solo::Solo;
use super::{batch, epoch, options};
use crate::{EpochContext, Evidence, MessageError, Record};
use quorate_core::types::{ReplicaId, Seq};

/// CP-1
#[test]
fn quorum_of_matching_votes_certifies_a_checkpoint() {
    let mut solo = Solo::new(1);
    solo.checkpoint_from(0, 8, batch(8));
    solo.checkpoint_from(2, 8, batch(8));
    assert!(solo.checkpoint_from(3, 8, batch(7)).certified.is_empty());
    assert_eq!(solo.vote_for_checkpoint(8).certified, [8]);

    solo.vote_for_checkpoint(32);
    assert!(solo.checkpoint_from(0, 32, batch(32)).certified.is_empty());
    assert_eq!(solo.checkpoint_from(2, 32, batch(32)).certified, [32]);
}

/// EV-1
#[test]
fn conflicting_votes_of_one_replica_are_evidence() {
    let mut solo = Solo::new(1);
    solo.checkpoint_from(0, 8, batch(8));
    assert!(matches!(
        solo.checkpoint_from(0, 8, batch(7)).evidence[..],
        [Evidence::Checkpoint(..)]
    ));
}

#[test]
fn votes_once_and_only_above_its_stable_checkpoint() {
    let mut solo = Solo::new(1);
    assert!(solo.vote_for_checkpoint(0).checkpoints.is_empty(), "nobody signs the genesis");
    assert_eq!(solo.vote_for_checkpoint(8).checkpoints.len(), 1);
    assert!(solo.vote_for_checkpoint(8).checkpoints.is_empty());

    solo.make_stable(16, None);
    assert!(solo.vote_for_checkpoint(16).checkpoints.is_empty());
    assert_eq!(solo.checkpoint_from(0, 16, batch(16)).reject, Some(MessageError::BelowWindow));
    assert_eq!(solo.checkpoint_from(0, 56, batch(56)).reject, Some(MessageError::AboveWindow));
}

/// CP-1: a vote for a checkpoint belongs to no view.
#[test]
fn votes_in_any_view_and_during_a_view_change() {
    let mut solo = Solo::new(3);
    solo.enter(1, &[]);
    assert_eq!(solo.vote_for_checkpoint(8).checkpoints.len(), 1);
    solo.leave_for(2);
    assert_eq!(solo.vote_for_checkpoint(16).checkpoints.len(), 1);
}

/// CP-2
#[test]
fn stable_checkpoint_deletes_all_that_it_covers() {
    let mut solo = Solo::new(1);
    for seq in [8, 9] {
        solo.decide(seq, batch(seq));
    }
    solo.vote_for_checkpoint(8);
    solo.make_stable(8, None);

    let certificates = solo.agreement.certificates();
    assert_eq!(certificates.count_decided(), 1);
    assert_eq!(certificates.decided_through(), Seq(9));
    assert_eq!(solo.agreement.retain_needed_batches(), [batch(9)].into());

    // The prepare and the commit for number 9 remain, and so does the vote for the checkpoint.
    assert_eq!(solo.agreement.count_signed_votes(), 3);
    solo.make_stable(16, None);
    assert_eq!(solo.agreement.count_signed_votes(), 0);
}

/// EP-7, ST-5
#[test]
fn log_keeps_the_vote_for_the_start_of_an_epoch_until_that_is_certified() {
    let mut solo = Solo::with(EpochContext { start: Seq(8), ..epoch(4) }, options(ReplicaId(1)));
    assert_eq!(solo.checkpoint_from(0, 7, batch(7)).reject, Some(MessageError::BelowWindow));
    assert_eq!(solo.vote_for_checkpoint(8).checkpoints.len(), 1);
    assert!(matches!(solo.agreement.log_head()[..], [Record::Checkpoint(_)]));

    let certificate = solo.certified(8);
    assert!(solo.agreement.certify_start(&certificate));
    solo.drain();
    assert!(matches!(solo.agreement.log_head()[..], [Record::Stable(_)]));
    solo.restart();
    assert!(matches!(solo.agreement.log_head()[..], [Record::Stable(_)]));
}
