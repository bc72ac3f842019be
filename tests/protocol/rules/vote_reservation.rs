//! Vote reservations: rules OP-3 to OP-5.

use quorate_core::types::{Digest, Seq, View};
use quorate_message::{PeerMessage, SignedVote};
use quorate_replica::{
    Input, Notice, Outgoing, Participation, Record, ReplicaSettings, ViewChangeReason,
};
use world::parameters;
use world::solo::{Out, Solo};

/// Length of a reserved range.
const AHEAD: u64 = 4;

#[test]
fn prepare_needs_no_sync_in_reserved_range() {
    let mut solo = solo(1);
    let (_, first) = propose(&mut solo, 1);
    assert_eq!(votes(&first), (0, 1), "no range is reserved");
    assert_eq!(reservation(&first), Some((View(0), Seq(1 + AHEAD))));
    let (_, out) = propose(&mut solo, 2);
    assert_eq!(votes(&out), (0, 1), "the reservation is not synced yet");
    sync_reservation(&mut solo, &first);
    let (_, out) = propose(&mut solo, 3);
    assert_eq!(votes(&out), (1, 0));
    assert!(out.records.iter().any(|record| matches!(record, Record::Prepare(_))));
    let (_, out) = propose(&mut solo, 6);
    assert_eq!(votes(&out), (0, 1), "the number is above the range");
}

#[test]
fn proposal_needs_no_sync_in_reserved_range() {
    let mut solo = solo(0);
    let out = solo.submit_write(0, 1);
    assert_eq!(votes(&out), (0, 1));
    sync_reservation(&mut solo, &out);
    let out = solo.submit_write(1, 1);
    assert_eq!(votes(&out), (1, 0));
}

/// OP-3: the disk may not even hold the new-view of the next view.
#[test]
fn reservation_ends_with_its_view() {
    let mut solo = solo(2);
    let (_, out) = propose(&mut solo, 1);
    sync_reservation(&mut solo, &out);
    solo.enter(1, Vec::new());
    let batch = solo.batch(2);
    let out = solo.propose(1, 1, &batch);
    assert_eq!(votes(&out), (0, 1));
    assert_eq!(reservation(&out), Some((View(1), Seq(1 + AHEAD))));
}

/// ST-1: a commit needs its prepared certificate on disk.
#[test]
fn commit_needs_sync_in_reserved_range() {
    let mut solo = solo(1);
    let (digest, out) = propose(&mut solo, 1);
    sync_reservation(&mut solo, &out);
    let out = solo.prepare_from(2, 0, 1, digest);
    let is_commit = |outgoing: &Outgoing| matches!(outgoing, Outgoing::Peer(_, _, message) if matches!(**message, PeerMessage::Commit(_)));
    assert!(out.after_sync.iter().any(is_commit));
    assert!(!out.immediate.iter().any(is_commit));
}

/// OP-4: the log holds the prepare for number 1, which is repeated. The one for number 2 is lost.
#[test]
fn restarted_backup_sends_no_prepares_in_reserved_range() {
    let (mut solo, _) = with_lost_vote();
    solo.restart();
    for seq in 2..=1 + AHEAD {
        let other = solo.batch(40 + seq);
        assert_eq!(solo.propose(0, seq, &other).prepares(), [], "{seq}");
    }
    let beyond = solo.batch(50);
    assert_eq!(solo.propose(0, 2 + AHEAD, &beyond).prepares().len(), 1);
    let status = solo.status(0, 0, 0);
    solo.pass(solo.settings.status_interval);
    let prepares = solo.hear_status(2, status).prepares();
    assert!(prepares.iter().any(|vote| vote.seq == Seq(1)), "{prepares:?}");
    assert!(prepares.iter().all(|vote| vote.seq != Seq(2)), "{prepares:?}");
}

/// OP-4: no other batch can be prepared at that number in this view.
#[test]
fn restarted_backup_commits_in_reserved_range() {
    let (mut solo, digest) = with_lost_vote();
    solo.restart();
    let batch = solo.batch(2);
    solo.propose(0, 2, &batch);
    solo.prepare_from(2, 0, 2, digest);
    assert_eq!(solo.prepare_from(3, 0, 2, digest).commits().len(), 1);
}

/// OP-4.
#[test]
fn restarted_backup_prepares_in_next_view() {
    let (mut solo, _) = with_lost_vote();
    solo.restart();
    solo.enter(2, Vec::new());
    let batch = solo.batch(7);
    assert_eq!(solo.propose(2, 1, &batch).prepares().len(), 1);
}

/// OP-5.
#[test]
fn restarted_primary_with_reserved_range_resigns() {
    let mut primary = solo(0);
    let out = primary.submit_write(0, 1);
    sync_reservation(&mut primary, &out);
    let out = primary.restart();
    assert_eq!(out.complaints(), [(1, ViewChangeReason::CannotPropose)]);

    let mut backup = solo(2);
    backup.peer(3, PeerMessage::Complaint(View(1)));
    assert_eq!(backup.tick().complaints(), [], "replica 3 is not the primary");
    let mut backup = solo(2);
    backup.peer(0, PeerMessage::Complaint(View(1)));
    assert_eq!(backup.tick().complaints(), [(1, ViewChangeReason::PrimaryResigned)]);
}

/// At a regular stop, the log holds all votes, and the rest of the range is released.
#[test]
fn regular_stop_releases_reserved_range() {
    let mut primary = solo(0);
    let out = primary.submit_write(0, 1);
    sync_reservation(&mut primary, &out);
    let out = primary.input(Input::Shutdown);
    assert_eq!(reservation(&out), Some((View(0), Seq(1))));
    let out = primary.restart();
    assert_eq!(out.complaints(), []);
    assert_eq!(primary.submit_write(1, 1).proposals().len(), 1);

    let mut backup = solo(1);
    let (_, out) = propose(&mut backup, 1);
    sync_reservation(&mut backup, &out);
    backup.input(Input::Shutdown);
    backup.restart();
    assert_eq!(propose(&mut backup, 2).1.prepares().len(), 1);
}

/// ST-5, S10: a crash may lose a prepare in a reserved range, but neither a commit nor a prepare
/// above the range.
#[test]
fn lost_prepare_in_reserved_range_does_not_halt_replica() {
    let (mut solo, digest) = with_lost_vote();
    let _ = solo.start();
    let vote = SignedVote::Prepare(solo.prepare(1, 0, 2, digest));
    let out = solo.answer_start_from(2, vec![vote]);
    assert!(!out.notices.contains(&Notice::RolledBack));
    let commit = SignedVote::Commit(solo.commit(1, 0, 2, digest));
    solo.answer_start_from(3, vec![commit]);
    assert_eq!(*solo.participation(), Participation::Halted);

    let (mut solo, digest) = with_lost_vote();
    let _ = solo.start();
    let beyond = SignedVote::Prepare(solo.prepare(1, 0, 2 + AHEAD, digest));
    solo.answer_start_from(2, vec![beyond]);
    assert_eq!(*solo.participation(), Participation::Halted);
}

/// OP-3.
#[test]
fn log_compaction_keeps_reservation() {
    let mut solo = solo(1);
    let interval = solo.genesis.parameters.checkpoint_interval;
    solo.decide_up_to(interval - 1);
    let (_, out) = propose(&mut solo, interval + 1);
    let range = reservation(&out).expect("a range is reserved");
    solo.decide_write(interval);
    let out = solo.stabilise(interval);
    let head = out.compaction.expect("the log is compacted").head;
    assert!(head.contains(&Record::Reserved(range.0, range.1)), "{head:?}");
}

fn solo(id: u16) -> Solo {
    let settings = ReplicaSettings { vote_reservation: AHEAD, ..ReplicaSettings::default() };
    Solo::with(4, id, parameters(), settings)
}

/// Whether this is a prepare or a pre-prepare.
fn is_vote(outgoing: &Outgoing) -> bool {
    let Outgoing::Peer(_, _, message) = outgoing else { return false };
    matches!(**message, PeerMessage::Prepare(_) | PeerMessage::Propose(..))
}

/// Number of votes that leave at once, and number of votes that wait for a sync.
fn votes(out: &Out) -> (usize, usize) {
    let count = |of: &[Outgoing]| of.iter().filter(|outgoing| is_vote(outgoing)).count();
    (count(&out.immediate), count(&out.after_sync))
}

/// The range that was reserved: its view and its last number.
fn reservation(out: &Out) -> Option<(View, Seq)> {
    out.records.iter().find_map(|record| match record {
        Record::Reserved(view, up_to) => Some((*view, *up_to)),
        _ => None,
    })
}

/// The record of the reservation is synced.
fn sync_reservation(solo: &mut Solo, out: &Out) {
    let (view, up_to) = reservation(out).expect("a range is reserved");
    assert!(out.after_sync.contains(&Outgoing::Reserved(view, up_to)));
    solo.input(Input::Reserved(view, up_to));
}

/// The primary proposes a batch at this number.
fn propose(solo: &mut Solo, seq: u64) -> (Digest, Out) {
    let batch = solo.batch(seq);
    (batch.digest(), solo.propose(0, seq, &batch))
}

/// A backup that has reserved a range, and has lost its prepare for number 2 in a crash.
fn with_lost_vote() -> (Solo, Digest) {
    let mut solo = solo(1);
    let (_, out) = propose(&mut solo, 1);
    sync_reservation(&mut solo, &out);
    let (digest, out) = propose(&mut solo, 2);
    assert_eq!(votes(&out), (1, 0));
    let is_lost = |record: &Record| record.seq() == Some(Seq(2));
    solo.disk.log.retain(|record| !is_lost(record));
    (solo, digest)
}
