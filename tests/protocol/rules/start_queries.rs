//! Queries of a starting replica: rules ST-4 and ST-5.

use quorate_core::types::{Digest, Nonce, Seq, Span};
use quorate_message::{DropReason, PeerMessage, SignedVote, StartAnswer};
use quorate_replica::{Notice, Participation, ReplicaSettings};
use world::solo::{Solo, empty_start_answer};
use world::{Disk, parameters};

/// ST-4: the query is repeated.
#[test]
fn starting_replica_queries_others_with_nonce() {
    let mut solo = Solo::before_start(4, 1, parameters(), ReplicaSettings::default());
    let mut out = solo.start();
    out.extend(solo.pass(Span::seconds(1)));
    let asked = out.pick(|message| match message {
        PeerMessage::StartQuery(nonce) => Some(*nonce),
        _ => None,
    });
    assert!(asked.len() >= 3);
    assert!(asked.iter().all(|nonce| *nonce == solo.nonce()));
}

/// ST-4.
#[test]
fn starting_replica_votes_only_after_quorum_of_answers() {
    let mut solo = starting(1);
    let batch = solo.batch(1);
    let mut out = solo.propose(0, 1, &batch);
    out.extend(solo.prepare_from(2, 0, 1, batch.digest()));
    out.extend(solo.answer_start_from(0, Vec::new()));
    out.extend(solo.answer_start_from(0, Vec::new()));
    out.extend(solo.decide_up_to(8));
    out.extend(solo.view_change_from(2, 1));
    assert_eq!(out.votes(), 0, "two of three answers: its own and replica 0's");
    let out = solo.answer_start_from(3, Vec::new());
    assert_eq!(*solo.participation(), Participation::Voting);
    assert!(out.notices.contains(&Notice::MayVote));
    assert_eq!(out.prepares().len(), 1);
    assert_eq!(out.checkpoints().len(), 1);
}

/// ST-4.
#[test]
fn starting_replica_sends_no_proposal_or_view_change() {
    for id in [0, 1] {
        let mut solo = starting(id);
        let mut out = solo.submit_write(0, 1);
        out.extend(solo.pass(Span::seconds(10)));
        assert_eq!(out.votes(), 0);
    }
}

#[test]
fn start_answer_with_wrong_nonce_does_not_count() {
    let mut solo = starting(1);
    for from in [0, 2, 3] {
        let answer = empty_start_answer(Nonce(1));
        let out = solo.peer(from, PeerMessage::StartAnswer(Box::new(answer)));
        assert_eq!(out.reject(), Some(DropReason::WrongNonce));
    }
    assert!(matches!(solo.participation(), Participation::Starting { .. }));
}

/// ST-4: otherwise, replicas that start at the same time would wait for each other.
#[test]
fn starting_replica_answers_start_queries() {
    let mut solo = starting(1);
    let out = solo.peer(2, PeerMessage::StartQuery(Nonce(5)));
    let answers = out.pick(|message| match message {
        PeerMessage::StartAnswer(answer) => Some(answer.nonce),
        _ => None,
    });
    assert_eq!(answers, [Nonce(5)]);
}

/// ST-4.
#[test]
fn start_answer_holds_latest_signatures_and_highest_certificates() {
    let mut solo = Solo::new(1);
    solo.advance_to(8);
    let batches = [solo.batch(9), solo.batch(10)];
    solo.prepare_batch(0, 9, &batches[0]);
    solo.prepare_batch(0, 10, &batches[1]);
    solo.commit_from(2, 0, 10, batches[1].digest());
    solo.commit_from(2, 0, 9, batches[0].digest());
    let view_change = solo.view_change(2, 4);
    solo.peer(2, PeerMessage::ViewChange(view_change.clone()));
    let out = solo.peer(2, PeerMessage::StartQuery(Nonce(5)));
    let answers = out.pick(|message| match message {
        PeerMessage::StartAnswer(answer) => Some((**answer).clone()),
        _ => None,
    });
    let answer = &answers[0];
    assert_eq!(answer.stable.as_ref().map(|certificate| certificate.seq()), Some(Seq(8)));
    assert_eq!(answer.highest.as_ref().map(|certificate| certificate.seq()), Some(Seq(10)));
    let digest = batches[1].digest();
    assert!(answer.held.contains(&SignedVote::Commit(solo.commit(2, 0, 10, digest))));
    assert!(answer.held.contains(&SignedVote::Prepare(solo.prepare(2, 0, 10, digest))));
    assert!(answer.held.contains(&SignedVote::ViewChange(view_change)));
    assert_eq!(answer.held.len(), 3);
    assert_eq!(solo.verify(PeerMessage::StartAnswer(Box::new(answer.clone()))), None);
}

/// ST-5, S10.
#[test]
fn replica_halts_if_its_log_lacks_own_signature() {
    let digest = Digest::of(b"lost");
    assert!(halts_on(|solo| own_votes(solo, digest, 0, 9).remove(0)), "a prepare");
    assert!(halts_on(|solo| own_votes(solo, digest, 0, 9).remove(1)), "a commit");
    assert!(halts_on(|solo| SignedVote::PrePrepare(solo.pre_prepare(1, 9, digest))));
    assert!(halts_on(|solo| SignedVote::Checkpoint(solo.checkpoint(1, 16, digest))));
    assert!(halts_on(|solo| SignedVote::ViewChange(solo.view_change(1, 1))));
    assert!(halts_on(|solo| {
        let view_changes = [0, 2, 3].map(|by| solo.view_change(by, 1)).to_vec();
        SignedVote::NewView(solo.new_view(1, view_changes))
    }));
}

/// ST-5, S10: the log ends after the view-change, and lacks the new-view of the same view.
#[test]
fn replica_halts_if_its_log_lacks_own_new_view() {
    let mut solo = Solo::new(1);
    solo.others_complain(1);
    assert_eq!((solo.view(), solo.replica().is_active()), (1, false));
    let _ = solo.start();
    let view_changes = [0, 1, 2].map(|by| solo.view_change(by, 1)).to_vec();
    let new_view = SignedVote::NewView(solo.new_view(1, view_changes));
    solo.answer_start_from(2, vec![new_view]);
    assert_eq!(*solo.participation(), Participation::Halted);
}

#[test]
fn replica_does_not_halt_on_own_new_view_in_log() {
    let mut solo = Solo::new(1);
    solo.view_change_from(0, 1);
    let new_view = solo.view_change_from(2, 1).new_views().remove(0);
    let _ = solo.start();
    solo.answer_start_from(2, vec![SignedVote::NewView(new_view)]);
    assert!(matches!(solo.participation(), Participation::Starting { .. }));
}

/// ST-5: these numbers are at or below the stable checkpoint.
#[test]
fn replica_does_not_halt_on_own_signatures_below_checkpoint() {
    let digest = Digest::of(b"lost");
    assert!(!halts_on(|solo| own_votes(solo, digest, 0, 8).remove(0)));
    assert!(!halts_on(|solo| own_votes(solo, digest, 0, 8).remove(1)));
    assert!(!halts_on(|solo| SignedVote::Checkpoint(solo.checkpoint(1, 8, digest))));
}

#[test]
fn replica_does_not_halt_on_own_votes_in_log() {
    let mut solo = Solo::new(1);
    let batch = solo.batch(1);
    solo.prepare_batch(0, 1, &batch);
    let _ = solo.start();
    let held = own_votes(&solo, batch.digest(), 0, 1);
    solo.answer_start_from(2, held);
    assert!(matches!(solo.participation(), Participation::Starting { .. }));
}

#[test]
fn replica_does_not_halt_on_signature_of_other_replica() {
    assert!(!halts_on(|solo| SignedVote::ViewChange(solo.view_change(2, 3))));
}

/// ST-5: the certificate holds a checkpoint signed by this replica.
#[test]
fn replica_halts_if_certificate_holds_own_lost_signature() {
    let mut solo = Solo::new(1);
    solo.decide_up_to(8);
    let digest = solo.replica().state().digest();
    for by in [0, 2] {
        solo.checkpoint_from(by, 8, digest);
    }
    let certificate = solo.replica().stable_certificate().expect("8 is stable").clone();
    solo.disk = Disk::default();
    let _ = solo.start();
    let stable = Some(certificate.into_inner());
    let answer = StartAnswer { stable, ..empty_start_answer(solo.nonce()) };
    solo.peer(2, PeerMessage::StartAnswer(Box::new(answer)));
    assert_eq!(*solo.participation(), Participation::Halted);
}

/// ST-5.
#[test]
fn halted_replica_ignores_all_messages() {
    let mut solo = starting(1);
    let view_change = SignedVote::ViewChange(solo.view_change(1, 1));
    solo.answer_start_from(2, vec![view_change]);
    assert_eq!(*solo.participation(), Participation::Halted);
    let batch = solo.batch(1);
    let mut out = solo.propose(0, 1, &batch);
    out.extend(solo.answer_start());
    out.extend(solo.decide_up_to(1));
    out.extend(solo.pass(Span::seconds(10)));
    assert!(out.peers().is_empty() && out.records.is_empty());
    assert_eq!(solo.executed(), 0);
}

/// The replica holds `Q` view-changes, but its timer starts only when it may vote.
#[test]
fn restart_during_view_change_starts_no_timer_before_answers() {
    let mut solo = Solo::new(3);
    solo.view_change_from(0, 1);
    solo.view_change_from(2, 1);
    assert_eq!(solo.view(), 1);
    let _ = solo.start();
    solo.view_change_from(0, 1);
    solo.view_change_from(2, 1);
    let out = solo.pass(Span::seconds(30));
    assert!(out.complaints().is_empty());
    assert_eq!(solo.view(), 1);
    solo.answer_start();
    let timeout = solo.replica().view_change_timeout();
    assert_eq!(solo.pass(timeout).complaints().len(), 1, "now the timer runs");
}

/// A replica that has just started, before any answer.
pub fn starting(id: u16) -> Solo {
    let mut solo = Solo::before_start(4, id, parameters(), ReplicaSettings::default());
    let _ = solo.start();
    solo
}

/// A prepare and a commit signed by the replica itself.
fn own_votes(solo: &Solo, digest: Digest, view: u64, seq: u64) -> Vec<SignedVote> {
    vec![
        SignedVote::Prepare(solo.prepare(solo.id.0, view, seq, digest)),
        SignedVote::Commit(solo.commit(solo.id.0, view, seq, digest)),
    ]
}

/// Whether a replica with stable checkpoint 8 halts if a start answer shows it this message.
fn halts_on(held: impl Fn(&Solo) -> SignedVote) -> bool {
    let mut solo = Solo::new(1);
    solo.advance_to(8);
    let _ = solo.start();
    let held = held(&solo);
    let out = solo.answer_start_from(2, vec![held]);
    let halted = *solo.participation() == Participation::Halted;
    assert_eq!(halted, out.notices.contains(&Notice::RolledBack));
    halted
}
