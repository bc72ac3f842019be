//! The three phases, and the window.

use super::solo::Solo;
use crate::{Admission, Event, Evidence, MessageError};
use quorate_core::types::{Seq, View};

/// NC-4.
#[test]
fn rejects_proposal_during_view_change() {
    let mut solo = Solo::new(3);
    solo.leave_for(1);
    assert_eq!(solo.view(), 1);
    let batch = super::batch(1);
    let out = solo.propose(1, 1, batch);
    assert_eq!(out.reject, Some(MessageError::ChangingViews));
    assert!(out.prepares.is_empty());
}

/// NC-4: `h < s <= h + L`.
#[test]
fn rejects_proposals_below_and_above_window() {
    let mut solo = Solo::new(1);
    solo.make_stable(8, None);
    let batch = super::batch(99);
    assert_eq!(solo.propose(0, 8, batch).reject, Some(MessageError::BelowWindow));
    assert_eq!(solo.propose(0, 9, batch).prepares.len(), 1);
    let other = super::batch(98);
    assert_eq!(solo.propose(0, 40, other).prepares.len(), 1);
    assert_eq!(solo.propose(0, 41, other).reject, Some(MessageError::AboveWindow));
}

/// NC-8, MS-3: the pre-prepare and `Q - 1` prepares are needed.
#[test]
fn backup_commits_only_with_quorum_of_prepares() {
    for (replicas, needed_of_others) in [(4, 1), (5, 2), (6, 2), (7, 3)] {
        let mut solo = Solo::of(replicas, 1);
        assert_eq!(
            solo.committee.quorum() - 2,
            needed_of_others,
            "besides the primary and this backup"
        );
        let batch = super::batch(1);
        solo.propose(0, 1, batch);
        let backups = Vec::from_iter(2..replicas);
        for by in &backups[..needed_of_others - 1] {
            assert!(solo.prepare_from(*by, 0, 1, batch).commits.is_empty());
        }
        let out = solo.prepare_from(backups[needed_of_others - 1], 0, 1, batch);
        assert_eq!(out.commits.len(), 1, "{replicas}");
    }
}

/// MS-3: the primary's own pre-prepare does not count as a prepare.
#[test]
fn primary_commits_only_with_quorum_of_prepares() {
    let mut solo = Solo::new(0);
    let batch = super::batch(1);
    solo.agreement.propose(Seq(1), batch);
    assert!(solo.prepare_from(1, 0, 1, batch).commits.is_empty());
    assert_eq!(solo.prepare_from(2, 0, 1, batch).commits.len(), 1);
}

/// MS-3.
#[test]
fn prepares_for_other_digest_view_or_number_do_not_count() {
    let mut solo = Solo::of(7, 1);
    let batch = super::batch(1);
    let other = super::batch(2);
    solo.propose(0, 1, batch);
    solo.prepare_from(2, 0, 1, batch);
    solo.prepare_from(3, 0, 1, batch);
    assert!(solo.prepare_from(4, 0, 1, other).commits.is_empty());
    assert!(solo.prepare_from(4, 0, 2, batch).commits.is_empty());
    let out = solo.prepare_from(5, 1, 1, batch);
    assert_eq!(out.reject, Some(MessageError::FutureView));
    assert!(out.commits.is_empty());
    assert_eq!(solo.prepare_from(6, 0, 1, batch).commits.len(), 1);
}

#[test]
fn prepare_received_before_proposal_counts() {
    let mut solo = Solo::new(1);
    let batch = super::batch(1);
    assert!(solo.prepare_from(2, 0, 1, batch).commits.is_empty());
    assert_eq!(solo.propose(0, 1, batch).commits.len(), 1);
}

/// EV-1: the conflicting commit does not count. Replica 2's first commit for the batch does.
#[test]
fn conflicting_commits_of_one_replica_are_evidence() {
    let mut solo = Solo::new(1);
    let batch = super::batch(1);
    let other = super::batch(2);
    solo.propose(0, 1, batch);
    solo.prepare_from(2, 0, 1, batch);
    solo.commit_from(2, 0, 1, other);
    let out = solo.commit_from(2, 0, 1, batch);
    assert!(matches!(out.evidence[..], [Evidence::Commit(..)]));
    assert!(out.decided.is_empty(), "two of three commits");
    assert_eq!(solo.commit_from(3, 0, 1, batch).decided, [1]);
}

/// EP-16
#[test]
fn window_stops_at_the_end_of_the_epoch() {
    let mut solo = Solo::new(1);
    solo.make_stable(16, Some(Seq(40)));
    assert_eq!(solo.propose(0, 40, super::batch(1)).prepares.len(), 1);
    assert_eq!(solo.propose(0, 41, super::batch(2)).reject, Some(MessageError::AboveWindow));
}

/// OP-3: its released reservation would not cover a later vote.
#[test]
fn stopped_agreement_signs_nothing() {
    let mut solo = Solo::new(1);
    solo.agreement.stop();
    assert_eq!(solo.propose(0, 1, super::batch(1)).votes(), 0);
}

/// Any view-change may bring an old certificate.
#[test]
fn old_checkpoint_and_the_last_one_do_not_move_the_window() {
    let mut solo = Solo::new(1);
    for seq in [16, 8, 40] {
        solo.make_stable(seq, Some(Seq(40)));
        assert_eq!(solo.agreement.stable(), Seq(16));
    }
}

/// EV-1
#[test]
fn conflicting_proposals_and_prepares_are_evidence() {
    let mut solo = Solo::new(1);
    let batch = super::batch(1);
    let other = super::batch(2);
    solo.propose(0, 1, batch);
    assert!(matches!(solo.propose(0, 1, other).evidence[..], [Evidence::PrePrepare(..)]));
    solo.prepare_from(2, 0, 1, other);
    assert!(matches!(solo.prepare_from(2, 0, 1, batch).evidence[..], [Evidence::Prepare(..)]));
}

#[test]
fn repeated_proposal_needs_no_second_check() {
    let mut solo = Solo::new(1);
    let proposal = solo.proposal(View(0), Seq(1), super::batch(1));
    assert_eq!(solo.agreement.on_pre_prepare(&proposal), Ok(Admission::NeedsCheck));
    assert!(matches!(solo.propose(0, 1, super::batch(1)).events[..], [Event::Accepted(_)]));
    assert_eq!(solo.agreement.on_pre_prepare(&proposal), Ok(Admission::Accepted));
}

#[test]
fn reports_each_vote_that_it_counts() {
    let mut solo = Solo::new(1);
    let batch = super::batch(1);
    assert!(matches!(solo.prepare_from(2, 0, 1, batch).events[..], [Event::Counted(..)]));
    assert!(matches!(solo.commit_from(2, 0, 1, batch).events[..], [Event::Counted(..)]));
}

/// A peer may send a replica's own vote back to it, and the replica's log may lack that vote.
#[test]
fn rejects_its_own_messages() {
    let mut solo = Solo::new(1);
    let batch = super::batch(1);
    let outcomes = [
        solo.prepare_from(1, 0, 1, batch),
        solo.commit_from(1, 0, 1, batch),
        solo.checkpoint_from(1, 8, batch),
        solo.view_change_from(1, 1, &[]),
        solo.enter(1, &[]),
    ];
    assert_eq!(outcomes.map(|outcome| outcome.reject), [Some(MessageError::FromSelf); 5]);
}

/// LI-1: that holds also for the votes that it keeps until a new-view arrives.
#[test]
fn rejects_votes_and_decisions_outside_the_window() {
    let mut solo = Solo::new(3);
    let batch = super::batch(1);
    solo.make_stable(8, None);
    for view in [0, 1] {
        for (seq, expected) in [(8, MessageError::BelowWindow), (41, MessageError::AboveWindow)] {
            assert_eq!(solo.prepare_from(2, view, seq, batch).reject, Some(expected));
            assert_eq!(solo.commit_from(2, view, seq, batch).reject, Some(expected));
            let decision = solo.committed(seq, batch);
            assert_eq!(solo.agreement.on_commit_certificate(decision), Err(expected));
        }
        solo.leave_for(view + 1);
    }
}

#[test]
fn primary_proposes_above_all_that_is_executed_or_stable() {
    let mut solo = Solo::new(0);
    assert_eq!(solo.agreement.next_seq(Seq(5)), Some(Seq(6)));
    assert_eq!(solo.agreement.next_seq(Seq(31)), Some(Seq(32)));
    assert_eq!(solo.agreement.next_seq(Seq(32)), None);

    solo.make_stable(8, None);
    assert_eq!(solo.agreement.next_seq(Seq(0)), Some(Seq(9)));
    solo.agreement.propose(Seq(17), super::batch(1));
    solo.make_stable(16, None);
    assert_eq!(solo.agreement.next_seq(Seq(0)), Some(Seq(18)));
}

#[test]
fn listening_replica_votes_as_soon_as_it_may() {
    let mut solo = Solo::new(1);
    solo.reopen();
    assert_eq!(solo.propose(0, 32, super::batch(1)).votes(), 0);
    assert_eq!(solo.begin_voting().prepares.len(), 1);
}
