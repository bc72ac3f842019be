//! Leaving and entering views.

use super::solo::Solo;
use crate::{Event, Evidence, Message, MessageError, NULL};
use quorate_core::types::{ReplicaId, Seq, View};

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

/// NC-7
#[test]
fn null_batch_is_always_at_hand() {
    let mut solo = Solo::new(3);
    let certificate = solo.prepared(2, super::batch(1));
    let prepares = solo.enter(1, &[certificate]).prepares;
    assert_eq!(Vec::from_iter(prepares.iter().map(|vote| vote.digest)), [NULL]);
}

#[test]
fn keeps_only_the_latest_view_change_of_a_peer_until_that_view_begins() {
    let mut solo = Solo::new(3);
    let out = solo.view_change_from(0, 2, &[]);
    assert!(matches!(out.events[..], [Event::AskedForView(ReplicaId(0), View(2))]));
    assert_eq!(solo.view_change_from(0, 2, &[]).reject, Some(MessageError::Duplicate));
    assert_eq!(solo.view_change_from(0, 1, &[]).reject, Some(MessageError::OldView));

    solo.view_change_from(1, 5, &[]);
    solo.enter(2, &[]);
    let kept = solo.agreement.views().view_changes().map(|signed| signed.body.view);
    assert_eq!(Vec::from_iter(kept), [View(5)]);
}

#[test]
fn reports_the_undecided_proposals_of_a_view_that_it_leaves() {
    for asks in [true, false] {
        let mut solo = Solo::new(3);
        solo.decide(1, super::batch(1));
        solo.propose(0, 2, super::batch(2));
        let events = if asks { solo.leave_for(1).events } else { solo.enter(1, &[]).events };

        let Event::LeftView(undecided) = &events[0] else { panic!("{events:?}") };
        assert_eq!(undecided, &[(Seq(2), super::batch(2))]);
        assert_eq!(matches!(events[1..], [Event::Entered(_)]), !asks);
    }
}

/// LI-1: many views may pass without a checkpoint.
#[test]
fn forgets_its_votes_in_the_views_that_it_has_left() {
    let mut solo = Solo::new(3);
    solo.propose(0, 1, super::batch(1));
    solo.enter(1, &[]);
    assert_eq!(solo.agreement.count_signed_votes(), 0);

    solo.propose(1, 1, super::batch(1));
    solo.leave_for(2);
    assert_eq!(solo.agreement.count_signed_votes(), 1, "only the view-change remains");
    solo.restart();
    assert_eq!(solo.agreement.count_signed_votes(), 1, "although the log has the older votes");
}

#[test]
fn reports_the_checkpoints_in_view_changes_and_new_views() {
    let mut solo = Solo::new(3);
    assert_eq!(solo.enter_above(Some(8), 1, &[]).certified, [8]);

    let mut peer = Solo::new(2);
    peer.make_stable(16, None);
    let view_change = peer.leave_for(1).view_changes.remove(0);
    assert_eq!(solo.receive(Message::ViewChange(super::sign(view_change))).certified, [16]);
}

/// EV-1
#[test]
fn second_new_view_for_one_view_is_evidence() {
    let mut solo = Solo::new(3);
    solo.enter(1, &[]);
    let certificate = solo.prepared(1, super::batch(1));
    assert!(matches!(solo.enter(1, &[certificate]).evidence[..], [Evidence::NewView(..)]));
}

/// VC-10: the caller leaves out a view-change whose batch it cannot fetch.
#[test]
fn primary_uses_the_view_changes_that_its_caller_picks_and_only_once() {
    let mut solo = Solo::new(1);
    solo.leave_for(1);
    let withheld = solo.prepared(1, super::batch(1));
    solo.view_change_from(0, 1, &[withheld]);
    solo.view_change_from(2, 1, &[]);
    solo.view_change_from(3, 1, &[]);

    let authors = [1, 2, 3].map(ReplicaId);
    assert!(solo.agreement.send_new_view(&authors));
    assert!(solo.drain().new_views[0].body.pre_prepares.is_empty());
    assert!(!solo.agreement.send_new_view(&authors));
}

/// VC-11
#[test]
fn votes_on_a_chosen_batch_once_the_window_reaches_it() {
    let mut solo = Solo::new(3);
    let certificate = solo.prepared(33, NULL);
    let numbers =
        solo.enter_above(Some(8), 1, &[certificate]).prepares.into_iter().map(|vote| vote.seq.0);
    assert!(numbers.eq(9..=32));
    assert_eq!(solo.make_stable(8, None).prepares[0].seq, Seq(33));
}

/// VC-12
#[test]
fn skips_its_votes_on_decided_batches_until_a_peer_needs_them() {
    let mut solo = Solo::new(3);
    let batch = super::batch(1);
    solo.decide(1, batch);
    solo.agreement.skip_votes_on_decided();
    let certificate = solo.prepared(1, batch);
    assert_eq!(solo.enter(1, &[certificate]).votes(), 0);

    // A peer that is ahead must not make the replica skip more than it has decided.
    solo.agreement.on_peer_progress(Seq(2));
    assert_eq!(solo.propose(1, 2, super::batch(2)).prepares.len(), 1);
    solo.agreement.on_peer_progress(Seq(0));
    assert_eq!(solo.drain().prepares[0].seq, Seq(1));
}

/// LI-1
#[test]
fn drops_early_votes_up_to_a_stable_checkpoint() {
    let mut solo = Solo::new(3);
    solo.leave_for(1);
    solo.prepare_from(2, 1, 8, NULL);
    solo.prepare_from(2, 1, 9, NULL);
    solo.make_stable(8, None);
    assert_eq!(solo.agreement.views.take_early_votes().len(), 1);
}
