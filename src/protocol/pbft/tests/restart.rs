//! What a replica knows after a restart, and how it notices a log that has lost data.
//!
//! The search shows that a restart breaks no promise. These tests show that the replica also gets
//! on with its work.

use super::solo::Solo;
use super::{batch, sign};
use crate::{Commit, MessageError, NULL, PreparedCertificate, Record, SignedVote, StartAnswer};
use quorate_core::model::Model;
use quorate_core::types::{Nonce, ReplicaId, Seq, View};

/// ST-3
#[test]
fn backup_refuses_another_batch_than_it_has_prepared() {
    let mut solo = Solo::new(1);
    solo.propose(0, 1, batch(1));
    solo.restart();
    assert_eq!(solo.propose(0, 1, batch(2)).reject, Some(MessageError::Conflict));
    assert_eq!(solo.propose(0, 1, batch(1)).reject, None);
}

/// ST-3
#[test]
fn primary_goes_on_with_its_proposal() {
    let mut solo = Solo::new(0);
    solo.agreement.propose(Seq(1), batch(1));
    solo.drain();
    solo.restart();
    solo.agreement.on_batch(batch(1));
    assert_eq!(solo.agreement.next_seq(Seq(0)), Some(Seq(2)));
    solo.prepare_from(1, 0, 1, batch(1));
    assert_eq!(solo.prepare_from(2, 0, 1, batch(1)).commits.len(), 1);
}

/// ST-3
#[test]
fn sends_its_commit_again_without_logging_it_again() {
    let mut solo = Solo::new(1);
    solo.decide(1, batch(1));
    let records = solo.log.len();
    solo.reopen();
    solo.agreement.on_batch(batch(1));
    assert_eq!(solo.begin_voting().commits.len(), 1);
    assert_eq!(solo.log.len(), records);
}

/// VC-11
#[test]
fn backup_still_has_the_chosen_batches() {
    let mut solo = Solo::new(3);
    let certificate = solo.prepared(1, batch(1));
    solo.enter(1, &[certificate]);
    solo.restart();
    assert!(matches!(solo.log[..], [Record::NewView(_)]), "the proposals are the primary's");
    solo.agreement.on_batch(batch(1));
    assert_eq!(solo.drain().prepares.len(), 1);
}

/// A compaction keeps these records when a later view replaces the new-view.
#[test]
fn primary_logs_each_chosen_proposal_even_if_a_crash_comes_between() {
    let mut solo = Solo::new(1);
    solo.make_stable(8, None);
    let certificate = solo.prepared(9, batch(9));
    solo.lead(1, &[certificate]);
    let is_chosen = |record: &&Record| matches!(record, Record::Chosen(_));
    assert_eq!(solo.log.iter().filter(is_chosen).count(), 1);

    solo.log.pop();
    solo.reopen();
    assert_eq!(solo.log.iter().filter(is_chosen).count(), 1);
    solo.make_stable(9, None);
    solo.reopen();
    assert_eq!(solo.log.iter().filter(is_chosen).count(), 1);
}

#[test]
fn restores_only_decisions_in_its_window() {
    let mut solo = Solo::new(1);
    solo.make_stable(8, None);
    solo.reopen();
    for seq in [8, 9, 9, 41] {
        solo.agreement.restore_decision(solo.committed(seq, batch(seq)));
    }
    assert_eq!(solo.agreement.certificates().count_decided(), 1);
    assert_eq!(solo.agreement.certificates().decided_through(), Seq(9));
}

/// A compacted log may have copies of older records behind its head.
#[test]
fn records_that_are_repeated_later_change_nothing() {
    let mut solo = Solo::new(3);
    solo.vote_for_checkpoint(8);
    solo.make_stable(8, None);
    solo.propose(0, 17, batch(1));
    solo.prepare_from(2, 0, 17, batch(1));
    solo.leave_for(1);
    solo.enter_above(Some(8), 1, &[]);
    let repeated = solo.log.clone();
    solo.make_stable(16, None);
    solo.propose(1, 17, batch(2));
    solo.prepare_from(2, 1, 17, batch(2));

    solo.log.extend(repeated);
    solo.restart();
    let agreement = &solo.agreement;
    assert_eq!(agreement.stable(), Seq(16));
    assert_eq!(agreement.count_checkpoint_votes(), 0);
    assert_eq!(Vec::from_iter(agreement.views().accepted(Seq(0))), [(Seq(17), batch(2))]);
    assert_eq!(agreement.certificates().prepared(Seq(17)).map(|proof| proof.view()), Some(View(1)));
}

/// ST-6
#[test]
fn halts_for_good_if_its_log_lacks_the_new_view_of_a_vote() {
    let mut solo = Solo::new(3);
    solo.enter(1, &[]);
    solo.propose(1, 1, batch(1));
    solo.log.remove(0);
    solo.reopen();
    assert!(solo.agreement.is_halted());
    solo.agreement.stop();
    assert!(solo.agreement.is_halted());
}

fn empty_answer() -> StartAnswer {
    StartAnswer {
        nonce: Nonce(0),
        view: View(0),
        highest: None,
        stable: None,
        held: Vec::new().into(),
    }
}

fn answer_with(vote: impl Into<SignedVote>) -> StartAnswer {
    StartAnswer { held: vec![vote.into()].into(), ..empty_answer() }
}

fn answer_with_certificate(certificate: PreparedCertificate) -> StartAnswer {
    StartAnswer { highest: Some(certificate), ..empty_answer() }
}

fn halts_at(solo: &mut Solo, answer: StartAnswer) -> bool {
    let answer = answer.verify(&solo.epoch, &Model).expect("a valid answer");
    solo.agreement.compare_log_with(&answer);
    solo.agreement.is_halted()
}

fn reopened(id: u16) -> Solo {
    let mut solo = Solo::new(id);
    solo.reopen();
    solo
}

/// ST-5: replicas 0, 1 and 2 have signed these certificates.
#[test]
fn halts_if_a_certificate_has_a_vote_that_its_log_lacks() {
    for id in 0..4 {
        let mut solo = reopened(id);
        let answer = answer_with_certificate(solo.prepared(1, batch(1)));
        assert_eq!(halts_at(&mut solo, answer), id != 3);

        let mut solo = reopened(id);
        let answer = StartAnswer { stable: Some(solo.certified(8).into_inner()), ..empty_answer() };
        assert_eq!(halts_at(&mut solo, answer), id != 3);
    }
}

/// ST-5
#[test]
fn does_not_halt_at_a_certificate_with_a_vote_that_it_has_logged() {
    let mut primary = Solo::new(0);
    primary.agreement.propose(Seq(1), batch(1));
    primary.drain();
    let mut backup = Solo::new(1);
    backup.propose(0, 1, batch(1));
    for mut solo in [primary, backup] {
        solo.reopen();
        let answer = answer_with_certificate(solo.prepared(1, batch(1)));
        assert!(!halts_at(&mut solo, answer));
    }
}

/// ST-5: a replica that votes forgets its old votes, but one that still listens must not.
#[test]
fn does_not_halt_at_a_vote_of_a_view_that_it_has_left() {
    let commit = sign(Commit { view: View(0), seq: Seq(1), digest: NULL, by: ReplicaId(3) });
    let mut solo = Solo::new(3);
    solo.decide(1, NULL);
    solo.reopen();
    solo.enter(1, &[]);
    assert!(!halts_at(&mut solo, answer_with(commit.clone().into_inner())));
    solo.begin_voting();
    assert!(!halts_at(&mut solo, answer_with(commit.into_inner())));
}
