//! Restarts, state transfers and epoch changes that interrupt the agreement.

use quorate_core::types::{Epoch, Seq, Span, View};
use quorate_core::wire::List;
use quorate_message::{EpochProof, PeerMessage, SignedVote};
use quorate_replica::{Input, Notice, Participation, ReplicaSettings};
use world::solo::{Behind, Out, Solo, parts_asked};
use world::{Cluster, R1, R2, R3, Signatures, World, parameters};

/// ST-3, VC-5.
#[test]
#[ignore = "slow without optimization"]
fn restarts_during_view_change_keep_the_prepared_batch() {
    interrupt_view_change(1, |world| world.restart(R1));
    interrupt_view_change(1, |world| world.ids().for_each(|id| world.restart(id)));
    interrupt_view_change(1, |world| {
        world.input(R2, Input::Shutdown);
        world.restart(R2);
    });
}

/// EP-7, VC-5.
#[test]
#[ignore = "slow without optimization"]
fn lost_disk_during_view_change_keeps_the_prepared_batch() {
    interrupt_view_change(5, |world| {
        world.lose_disk(R1);
        world.wait("the next epoch", |world| world.is_voting(R1));
    });
}

/// SY-2, VC-12: the chosen number is above the window until the fetched state is stable.
#[test]
#[ignore = "slow without optimization"]
fn state_that_arrives_during_view_change_releases_the_vote() {
    for arrives_at in 0..4 {
        let mut behind = Behind::new(2);
        let solo = &behind.solo;
        let batch = solo.batch(41);
        let stable = solo.certified(40, behind.donor.state_at(40).digest());
        let prepared = solo.prepared(0, 41, batch.digest(), &[R1, R3]);
        let ask = |by| solo.view_change_with(by, 1, Some(stable.clone()), vec![prepared.clone()]);
        let view_changes = [0, 1, 3].map(ask);
        let messages = [
            PeerMessage::ViewChange(view_changes[1].clone()),
            PeerMessage::ViewChange(view_changes[2].clone()),
            PeerMessage::NewView(solo.new_view(1, view_changes.to_vec())),
            PeerMessage::Batch(batch),
        ];
        let mut out = Out::default();
        for (step, message) in messages.into_iter().enumerate() {
            if step == arrives_at {
                out.extend(behind.finish());
            }
            out.extend(behind.solo.peer(1, message));
        }
        assert_eq!(out.prepares().len(), 1, "at step {arrives_at}");
    }
}

/// EP-7: one message ends the epoch, and completes the quorum for this primary's new-view.
#[test]
fn view_change_with_the_last_checkpoint_begins_the_next_epoch() {
    let mut solo = Solo::before_last_checkpoint(1);
    let last = solo.certified(40, solo.state_at(40).digest());
    solo.view_change_from(2, 1);
    let view_change = solo.view_change_with(R3, 1, Some(last), Vec::new());
    solo.peer(3, PeerMessage::ViewChange(view_change));
    solo.restart();
    assert_eq!(solo.epoch.number(), Epoch(1));
    assert_eq!(solo.view(), 0);
    assert_eq!(solo.submit_write(1, 1).proposals()[0].0, Seq(41));
}

/// EP-16: a restarted agreement learns the end of the epoch only when it begins to vote.
#[test]
fn restarted_replica_does_not_vote_above_the_end_of_the_epoch() {
    let mut solo = Solo::before_last_checkpoint(2);
    let batch = solo.batch(41);
    let mut out = solo.start();
    out.extend(solo.propose(0, 41, &batch));
    out.extend(solo.answer_start());
    assert_eq!(out.prepares(), []);
}

/// EP-9, CP-5: only the cluster file tells the replica that its state is not the certified one.
#[test]
fn start_compares_its_state_with_the_epoch_proof_in_the_cluster_file() {
    let (_, of_same_state) = in_next_epoch(1);
    let (_, of_other_state) = Solo::new(1).next_epoch(40);
    for (proof, has_diverged) in [(of_same_state, false), (of_other_state, true)] {
        let mut solo = Solo::before_last_checkpoint(2);
        solo.cluster = solo.cluster.with_file(vec![proof]);
        let out = solo.start();
        let reports = out.events(|notice| matches!(notice, Notice::Diverged { .. }).then_some(()));
        assert_eq!(reports.len(), usize::from(has_diverged));
        assert_eq!(solo.replica().is_in_transfer(), has_diverged);
    }
}

/// EP-7, S7: no checkpoint within an epoch becomes stable at this replica.
#[test]
fn replica_that_fetches_each_epoch_drops_the_states_of_older_ones() {
    let mut behind = Behind { solo: Solo::new(2), donor: Solo::new(1), asked: vec![], target: 0 };
    let mut starts = Vec::new();
    for _ in 0..4 {
        let Behind { solo, donor, .. } = &mut behind;
        // A replica cannot end one epoch right after another.
        donor.now = donor.now.plus(Span::seconds(24 * 3600));
        donor.order_lost_disk(donor.executed() + 1);
        let start = donor.replica().agreed().next_epoch.end().expect("the epoch ends");
        let (_, proof) = donor.advance_to(start.0).epoch_proofs.remove(0);
        donor.answer_start();

        let mut out = solo.peer(1, PeerMessage::EpochProofs(List(vec![EpochProof::clone(&proof)])));
        solo.status_from(0, 0, start.0, start.0);
        out.extend(solo.pass(Span::milliseconds(200)));
        behind.asked = parts_asked(&out);
        behind.target = start.0;
        behind.finish();
        starts.push(start);
    }
    let is_held = |start| behind.solo.replica().checkpoint_state(start).is_some();
    assert_eq!(Vec::from_iter(starts.into_iter().map(is_held)), [false, false, true, true]);
}

/// ST-5: the vote and the compaction are in one step.
#[test]
fn vote_for_fetched_first_checkpoint_survives_a_restart() {
    let (donor, proof) = in_next_epoch(1);
    let mut solo = Solo::new(2);
    let mut out = solo.peer(1, PeerMessage::EpochProofs(List(vec![proof])));
    out.extend(solo.answer_start());
    let solo = fetch_first_state(solo, donor, out);
    assert_eq!(*solo.participation(), Participation::Voting);
    assert_knows_its_first_vote(solo);
}

/// ST-5: to save the state again compacts the log, while the checkpoint has no certificate.
#[test]
fn vote_for_first_checkpoint_survives_a_later_compaction() {
    let (donor, _) = in_next_epoch(1);
    let (mut solo, _) = in_next_epoch(2);
    assert_eq!(solo.answer_start().checkpoints().len(), 1);
    solo.disk.states.clear();
    let out = solo.start();
    assert_knows_its_first_vote(fetch_first_state(solo, donor, out));
}

// Helpers.

/// Runs a view change again and again, and interrupts it `stride` messages later each time.
fn interrupt_view_change(stride: usize, interrupt: impl Fn(&mut World)) {
    for delivered in (0..).step_by(stride) {
        let signatures = Signatures::Modelled { forgeable: Vec::new() };
        let cluster = Cluster::with_signatures(4, 4, parameters(), signatures);
        let mut world = World::of(cluster, ReplicaSettings::default());
        world.lose(|flight| matches!(flight.message, PeerMessage::Commit(_)) && flight.to != R3);
        world.order(1..=1);
        world.wait("one decision", |world| world.executed() == [0, 0, 0, 1]);
        world.heal();
        for to in world.ids() {
            for from in world.ids().filter(|from| *from != to) {
                world.inject(from, to, PeerMessage::Complaint(View(1)));
            }
        }
        for _ in 0..delivered {
            let Some(flight) = world.network.pop_front() else { return };
            world.deliver(flight);
        }
        interrupt(&mut world);
        world.submit_to_all(&world.write(1, 1));
        world.wait(&format!("one state, after {delivered} messages"), |world| {
            world.replies(1, 1).len() >= 3
                && world.replies(0, 1).iter().any(|(by, _)| *by != R3)
                && world.ids().all(|id| world.is_voting(id))
                && world.digests().windows(2).all(|pair| pair[0] == pair[1])
        });
    }
}

fn in_next_epoch(id: u16) -> (Solo, EpochProof) {
    let mut solo = Solo::before_last_checkpoint(id);
    let (_, proof) = solo.stabilise(40).epoch_proofs.remove(0);
    (solo, EpochProof::clone(&proof))
}

fn fetch_first_state(mut solo: Solo, donor: Solo, mut out: Out) -> Solo {
    solo.status_from(0, 0, 40, 40);
    out.extend(solo.pass(Span::milliseconds(200)));
    let mut behind = Behind { asked: parts_asked(&out), solo, donor, target: 40 };
    behind.finish();
    behind.solo
}

fn assert_knows_its_first_vote(mut solo: Solo) {
    let vote = solo.checkpoint(solo.id, 40, solo.state_at(40).digest());
    let _ = solo.start();
    solo.answer_start_from(0, vec![SignedVote::Checkpoint(vote)]);
    assert_ne!(*solo.participation(), Participation::Halted);
}
