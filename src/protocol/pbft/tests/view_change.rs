//! Leaving and entering views.

use super::solo::Solo;
use crate::{Evidence, MessageError};

/// EV-1.
#[test]
fn conflicting_view_changes_of_one_replica_are_evidence() {
    let mut solo = Solo::new(3);
    solo.view_change_from(0, 1, &[]);
    let digest = super::batch(1);
    let certificate = solo.prepared(1, digest);
    let out = solo.view_change_from(0, 1, &[certificate]);
    assert_eq!(out.reject, Some(MessageError::Conflict));
    assert!(matches!(out.evidence[..], [Evidence::ViewChange(..)]));
}

/// VC-5.
#[test]
fn view_change_omits_batches_that_were_not_prepared() {
    let mut solo = Solo::new(3);
    let batch = super::batch(1);
    solo.propose(0, 1, batch);
    let out = solo.leave_for(1);
    assert!(out.view_changes[0].prepared.is_empty());
}

/// VC-13.
#[test]
fn votes_that_overtake_the_new_view_count() {
    let mut solo = Solo::new(3);
    let batch = super::batch(1);
    solo.propose(0, 1, batch);
    solo.leave_for(1);
    let early = [
        solo.prepare_from(2, 1, 1, batch),
        solo.commit_from(1, 1, 1, batch),
        solo.commit_from(2, 1, 1, batch),
    ];
    assert!(early.iter().all(|out| out.votes() == 0 && out.decided.is_empty()));
    let certificate = solo.prepared(1, batch);
    assert_eq!(solo.enter(1, &[certificate]).decided, [1]);
}

/// N3.
#[test]
fn views_never_go_back() {
    let mut solo = Solo::new(3);
    solo.enter(6, &[]);
    assert_eq!(solo.enter(5, &[]).reject, Some(MessageError::OldView));
    assert_eq!(solo.view_change_from(0, 6, &[]).reject, Some(MessageError::OldView));
    assert_eq!(solo.view(), 6);
    solo.restart();
    assert_eq!(solo.view(), 6);
}

/// VC-4. B6.
#[test]
fn no_votes_in_old_view_after_view_change() {
    let mut solo = Solo::new(1);
    let batch = super::batch(1);
    let next = super::batch(2);
    solo.propose(0, 1, batch);
    solo.leave_for(1);
    assert_eq!(solo.view(), 1);
    let out = solo.prepare_from(2, 0, 1, batch);
    assert_eq!(out.reject, Some(MessageError::OldView));
    assert_eq!(out.votes(), 0);
    assert_eq!(solo.propose(0, 2, next).votes(), 0);
}

/// VC-4, ST-3.
#[test]
fn no_votes_in_old_view_after_restart() {
    let mut solo = Solo::new(2);
    solo.leave_for(1);
    solo.restart();
    let batch = super::batch(1);
    let out = solo.propose(0, 1, batch);
    assert_eq!(out.reject, Some(MessageError::OldView));
    assert!(out.prepares.is_empty());
}

/// NC-8, VC-12
#[test]
fn chosen_batch_gets_a_vote_only_when_the_caller_holds_it() {
    let mut solo = Solo::new(3);
    let batch = super::batch(1);
    let certificate = solo.prepared(1, batch);
    assert_eq!(solo.enter(1, &[certificate]).votes(), 0);
    solo.agreement.on_batch(batch);
    assert_eq!(solo.drain().prepares.len(), 1);
}

#[test]
fn author_that_withdraws_its_view_change_only_delays_the_new_view() {
    let mut solo = Solo::new(1);
    solo.leave_for(1);
    for (by, view) in [(2, 1), (3, 1), (3, 5)] {
        solo.view_change_from(by, view, &[]);
    }
    let all = Vec::from_iter(solo.committee.replicas());
    assert!(!solo.agreement.send_new_view(&all));
    solo.view_change_from(0, 1, &[]);
    assert!(solo.agreement.send_new_view(&all));
}
