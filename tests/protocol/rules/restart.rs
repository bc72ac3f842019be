//! Restarts from the disk: rules ST-1 to ST-3.

use crate::epochs::handle;
use quorate_core::types::{ReplicaId, Seq, Span, View};
use quorate_message::{DropReason, Fetch, PeerMessage};
use quorate_replica::{
    Durable, Effects, Input, Participation, Record, StartError, VerifiedRecord, ViewChangeReason,
};
use quorate_state::Tree;
use world::solo::{Out, Solo};
use world::{Disk, World};

/// ST-3, S8: votes after the restart have the same bytes.
#[test]
fn restarted_replica_repeats_same_votes() {
    let mut solo = Solo::new(1);
    let batch = solo.batch(1);
    let first = sent_votes(&solo.prepare_batch(0, 1, &batch));
    assert_eq!(first.len(), 2);
    let mut out = solo.restart();
    assert_eq!(*solo.participation(), Participation::Voting);
    out.extend(solo.repeat_votes(0));
    let again = sent_votes(&out);
    assert!(first.iter().all(|vote| again.contains(vote)));
    assert!(again.iter().all(|vote| first.contains(vote)));
}

/// ST-3.
#[test]
fn restarted_replica_does_not_contradict_its_prepare() {
    let mut solo = Solo::new(1);
    let batch = solo.batch(1);
    let other = solo.batch(2);
    solo.propose(0, 1, &batch);
    let mut out = solo.restart();
    let refused = solo.propose(0, 1, &other);
    assert_eq!(refused.reject(), Some(DropReason::Conflict));
    out.extend(refused);
    out.extend(solo.prepare_from(2, 0, 1, other.digest()));
    out.extend(solo.prepare_from(3, 0, 1, other.digest()));
    assert_eq!(out.votes(), 0);
    // The batch that it prepared before is still accepted.
    solo.propose(0, 1, &batch);
    assert_eq!(solo.prepare_from(2, 0, 1, batch.digest()).commits().len(), 1);
}

/// LI-1: the log has a batch for each view in which a number was prepared.
#[test]
fn restart_does_not_keep_batches_of_earlier_views() {
    let mut solo = Solo::new(3);
    for view in 0..3 {
        if view > 0 {
            solo.enter(view, Vec::new());
        }
        let batch = solo.batch(view + 1);
        assert_eq!(solo.prepare_batch(view, 1, &batch).commits().len(), 1);
    }
    solo.restart();
    assert_eq!(solo.replica().memory_usage().batches, 1);
}

/// The vote was lost before it was synced, so it was never sent.
#[test]
fn vote_that_was_never_on_disk_may_be_replaced() {
    let mut solo = Solo::new(1);
    let batch = solo.batch(1);
    let other = solo.batch(2);
    solo.propose(0, 1, &batch);
    solo.disk = Disk::default();
    solo.restart();
    assert_eq!(solo.propose(0, 1, &other).prepares().len(), 1);
}

/// ST-3.
#[test]
fn restarted_primary_reuses_no_number() {
    let mut solo = Solo::new(0);
    let first = solo.submit_write(0, 1).proposals();
    solo.restart();
    let out = solo.submit_write(1, 1);
    assert!(out.proposals().iter().all(|(seq, _)| *seq > Seq(1)));
    let out = solo.repeat_votes(0);
    assert!(out.proposals().contains(&first[0]), "the first proposal is repeated with its batch");
}

/// ST-3: the view, and the batches that its new-view chose.
#[test]
fn restarted_replica_is_in_same_view() {
    let mut solo = Solo::new(3);
    let digest = solo.batch(1).digest();
    let certificate = solo.prepared(0, 1, digest, &[1, 2]);
    solo.enter(1, vec![certificate]);
    let out = solo.restart();
    assert_eq!(solo.view(), 1);
    assert!(solo.replica().is_active());
    assert!(out.fetches().iter().any(|(_, fetch)| *fetch == Fetch::Batch(digest)));
    let other = solo.batch(5);
    assert_eq!(solo.propose(1, 1, &other).reject(), Some(DropReason::Conflict));
}

/// LI-1: the log holds prepares of view 0, and a new-view of view 2.
#[test]
fn restart_drops_own_votes_of_views_left_by_new_view() {
    let mut solo = Solo::new(1);
    for seq in 1..=8 {
        let batch = solo.batch(seq);
        solo.propose(0, seq, &batch);
    }
    assert_eq!(solo.replica().memory_usage().signed_votes, 8, "its prepares");
    let new_view = solo.new_view(2, [0, 2, 3].map(|by| solo.view_change(by, 2)).to_vec());
    solo.peer(2, PeerMessage::NewView(new_view));
    assert_eq!((solo.view(), solo.replica().memory_usage().signed_votes), (2, 0));
    solo.restart();
    assert_eq!(*solo.participation(), Participation::Voting);
    assert_eq!((solo.view(), solo.replica().memory_usage().signed_votes), (2, 0));
}

/// ST-3: the view-change has the same bytes, although its content would now be different.
#[test]
fn restarted_replica_repeats_same_view_change() {
    let mut solo = Solo::new(3);
    let batch = solo.batch(1);
    solo.prepare_batch(0, 1, &batch);
    solo.view_change_from(2, 1);
    let view_change = solo.view_change_from(1, 1).view_changes();
    solo.decide(0, 1, &batch);
    solo.decide_up_to(8);
    solo.stabilise(8);
    let mut out = solo.restart();
    assert_eq!(solo.view(), 1);
    assert!(!solo.replica().is_active());
    out.extend(solo.status_from(2, 0, 0, 0));
    assert!(!out.view_changes().is_empty());
    assert!(out.view_changes().iter().all(|repeated| *repeated == view_change[0]));
}

/// ST-3: another view-change arrives, but the new-view stays the same.
#[test]
fn restarted_primary_repeats_same_new_view() {
    let mut solo = Solo::new(1);
    solo.view_change_from(0, 1);
    let new_view = solo.view_change_from(2, 1).new_views();
    assert_eq!(new_view.len(), 1);
    solo.restart();
    assert!(solo.replica().is_active());
    let mut out = solo.view_change_from(3, 1);
    out.extend(solo.status_from(3, 0, 0, 0));
    assert_eq!(out.new_views(), new_view);
}

/// S1, S8: a crash cut off the log behind the new-view, and with it the new-view's pre-prepares.
/// The replica logs them again at its start. Otherwise, a later view would delete the new-view
/// from the log. A peer that still has one of the pre-prepares would then prove a loss of data
/// (ST-5).
#[test]
fn restart_restores_pre_prepares_of_new_view_that_a_crash_cut_off() {
    let mut solo = Solo::new(1);
    let batch = solo.batch(1);
    solo.propose(0, 1, &batch);
    solo.prepare_from(2, 0, 1, batch.digest());
    solo.view_change_from(0, 1);
    let new_view = solo.view_change_from(2, 1).new_views().remove(0);
    assert_eq!(new_view.body.pre_prepares.len(), 1);
    let is_proposal = |record: &Record| matches!(record, Record::PrePrepare(proposal, None) if proposal.body.view == View(1));
    assert!(solo.disk.log.iter().any(is_proposal));
    let end = solo.disk.log.iter().position(|record| matches!(record, Record::NewView(..)));
    solo.disk.log.truncate(end.expect("the new-view is in the log") + 1);
    solo.restart();
    assert!(solo.disk.log.iter().any(is_proposal));
}

/// ST-3.
#[test]
fn restarted_replica_repeats_same_checkpoint_vote() {
    let mut solo = Solo::new(1);
    let first = sent_votes(&solo.decide_up_to(8));
    let mut out = solo.restart();
    assert_eq!(solo.executed(), 8);
    out.extend(solo.repeat_votes(0));
    let mut again = sent_votes(&out);
    again.dedup();
    assert_eq!(again, first);
}

/// S9: the crash came after the state was on disk, and before the checkpoint was signed.
#[test]
fn restarted_replica_signs_checkpoint_that_was_saved_but_not_signed() {
    let mut solo = Solo::new(1);
    solo.holds_saves = true;
    let saves = solo.decide_up_to(8).saves;
    solo.disk.states.insert(saves[0].seq, saves[0].tree.clone());
    assert_eq!(solo.restart().checkpoints().len(), 1);
}

/// ST-1: the same step signs a view-change and compacts the log.
#[test]
fn view_change_signed_during_log_compaction_stays_in_log() {
    let mut solo = Solo::new(3);
    solo.decide_up_to(8);
    solo.peer(1, PeerMessage::Complaint(View(1)));
    let stable = solo.certified(8, solo.state_at(8).digest());
    let view_change = solo.view_change_with(ReplicaId(2), 1, Some(stable), Vec::new());
    let out = solo.peer(2, PeerMessage::ViewChange(view_change));
    assert!(out.compaction.is_some());
    assert_eq!(out.view_changes().len(), 1);
    let holds = |record: &Record| matches!(record, Record::ViewChange(logged) if *logged == out.view_changes()[0]);
    assert!(solo.disk.log.iter().any(holds));
    solo.restart();
    assert_eq!(solo.view(), 1, "the view-change is in the log");
}

/// VC-1: the proposal is undecided, so its timer runs after the restart.
#[test]
fn restarted_backup_starts_timer_for_undecided_proposals() {
    for is_prepared in [false, true] {
        let mut solo = Solo::new(1);
        let batch = solo.batch(1);
        if is_prepared {
            solo.prepare_batch(0, 1, &batch);
        } else {
            solo.propose(0, 1, &batch);
        }
        solo.restart();
        let timeout = solo.replica().view_change_timeout();
        let out = solo.pass(timeout);
        assert_eq!(out.complaints(), [(1, ViewChangeReason::Silence)], "{is_prepared}");
    }
}

/// EV-1: copies of the record are dropped.
#[test]
fn evidence_survives_restarts_without_duplicates() {
    let mut solo = Solo::new(1);
    let first = solo.batch(1);
    let second = solo.batch(2);
    solo.propose(0, 1, &first);
    solo.propose(0, 1, &second);
    for _ in 0..3 {
        let evidence = solo
            .disk
            .log
            .clone()
            .into_iter()
            .filter(|record| matches!(record, Record::Evidence(_)));
        solo.disk.log.extend(evidence.take(1).collect::<Vec<_>>());
        solo.restart();
        assert_eq!(solo.replica().evidence().len(), 1);
    }
}

/// ST-2, S2.
#[test]
fn rejects_damaged_log_record() {
    let mut solo = Solo::new(1);
    let batch = solo.batch(1);
    solo.prepare_batch(0, 1, &batch);
    for record in &solo.disk.log {
        assert!(VerifiedRecord::verify(&solo.verifier, record.clone()).is_ok());
    }
    let damaged = solo.disk.log.iter().find_map(|record| match record {
        Record::Prepare(vote) => {
            let mut vote = vote.clone();
            vote.body.digest.0[0] ^= 1;
            Some(Record::Prepare(vote))
        }
        _ => None,
    });
    let refused =
        VerifiedRecord::verify(&solo.verifier, damaged.expect("the log holds a prepare")).err();
    assert_eq!(refused, Some(DropReason::BadSignature));
}

/// The state is empty or of another number.
#[test]
fn start_fails_if_saved_state_does_not_match_log() {
    let mut solo = Solo::new(1);
    solo.advance_to(8);
    let state = solo.state_at(8).clone();
    assert!(start_error(&solo, Some((Seq(8), state.clone()))).is_none());
    assert!(matches!(
        start_error(&solo, Some((Seq(16), state))),
        Some(StartError::WrongState { expected: Seq(16), found: Seq(8) })
    ));
    let nothing = Tree::new();
    assert!(matches!(start_error(&solo, Some((Seq(8), nothing))), Some(StartError::State(_))));
}

/// S3: the saved states of two replicas are lost, and their logs are compacted.
#[test]
fn replicas_fetch_lost_states_again() {
    let mut world = World::new(4);
    world.order(1..=17);
    world.pass(Span::seconds(3));
    assert!(world.have_all_executed(17));
    for id in [2, 3] {
        let lost = ReplicaId(id);
        world.crash(lost);
        world.node_mut(lost).disk.states.clear();
        world.start(lost);
        assert_eq!(world.replica(id).executed(), Seq(0));
    }
    world.pass(Span::seconds(3));
    assert!(world.have_all_executed(17));
    world.order(18..=20);
    assert!(world.have_all_executed(20));
}

/// S3, CP-1: three replicas have signed a checkpoint, and lose its state before anyone gets a vote.
#[test]
fn votes_for_a_lost_state_do_not_count_again() {
    let mut world = World::new(4);
    world.order(1..=9);
    world.pass(Span::seconds(3));
    world.crash(ReplicaId(3));
    world.lose(|flight| matches!(flight.message, PeerMessage::Checkpoint(_)));
    world.order(10..=17);
    let three = [0, 1, 2].map(ReplicaId);
    for lost in three {
        world.crash(lost);
        world.node_mut(lost).disk.states.clear();
    }
    world.heal();
    for id in (0..4).map(ReplicaId) {
        world.start(id);
    }
    world.pass(Span::seconds(10));
    assert!(world.have_all_executed(17));
}

/// Two proposals arrive in one step. Both prepares leave after the same sync.
#[test]
fn effects_of_several_messages_share_one_sync() {
    let mut solo = Solo::new(1);
    let batches = [solo.batch(1), solo.batch(2)];
    let messages = [solo.proposal(0, 1, &batches[0]), solo.proposal(0, 2, &batches[1])];
    let mut merged = Effects::default();
    for message in messages {
        merged.merge(handle(&mut solo, message));
    }
    let mut parts = merged.into_parts();
    assert_eq!(parts.records.len(), 2);
    assert!(parts.after_sync.try_release().is_none());
    assert_eq!(parts.after_sync.release(&Durable::after_sync()).messages.len(), 2);
}

/// S13.
#[test]
fn no_answered_request_is_lost_if_all_replicas_crash() {
    let mut world = World::new(4);
    world.order(1..=13);
    assert_eq!(world.replies(0, 13).len(), 4);
    // The replicas also order their next keys.
    world.pass(Span::seconds(1));
    let executed = world.executed();
    let digest = world.digests()[0];
    for id in world.ids() {
        world.crash(id);
    }
    for id in world.ids() {
        world.start(id);
    }
    world.pass(Span::seconds(5));
    assert_eq!(world.executed(), executed);
    assert!(world.digests().iter().all(|other| *other == digest));
    assert_eq!(world.views(), [View(1); 4], "the primary may have forgotten proposals (OP-5)");
}

/// All prepares, commits and checkpoints that were sent.
fn sent_votes(out: &Out) -> Vec<PeerMessage> {
    out.pick(|message| match message {
        PeerMessage::Prepare(_) | PeerMessage::Commit(_) | PeerMessage::Checkpoint(_) => {
            Some(message.clone())
        }
        _ => None,
    })
}

/// Starts a replica from the log of `solo` and this state, and returns the error.
fn start_error(solo: &Solo, state: Option<(Seq, Tree)>) -> Option<StartError> {
    let mut other = Solo::stopped(solo.id.0, solo.cluster.clone(), solo.settings);
    other.disk.log = solo.disk.log.clone();
    other.disk.keys = solo.disk.keys.clone();
    other.disk.states = state.into_iter().collect();
    other.try_start().err()
}

/// ST-3
#[test]
fn complaint_survives_a_compaction_and_a_restart() {
    let mut solo = Solo::new(1);
    solo.input(Input::Disconnected(ReplicaId(0)));
    let out = solo.tick();
    assert_eq!((out.complaints().len(), out.immediate.len()), (1, 0));
    assert!(solo.advance_to(8).compaction.is_some());
    solo.restart();
    assert_eq!((solo.view(), solo.replica().wanted_view().0), (0, 1));
}
