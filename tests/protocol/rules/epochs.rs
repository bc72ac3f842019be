//! Epochs: rules EP-1 to EP-9.
//!
//! The checkpoint interval is 8 and the window 32. So a lost disk that is announced at 1 ends the
//! epoch at 40.

use quorate_core::crypto::VotingSecret;
use quorate_core::types::{Epoch, ReplicaId, RequestNumber, Seq, Span, Timestamp};
use quorate_core::wire::{Blob, List};
use quorate_kv::{KvOperation, LeaseId, LeaseOperation};
use quorate_message::{
    Batch, BatchItem, ClientMessage, DropReason, EpochProof, Fetch, NextKey, Parameters,
    PeerMessage, Signed, SignedVote, ToClient, VerifiedPeerMessage,
};
use quorate_replica::{
    Durable, Effects, Input, Notice, Participation, Record, ReplicaSettings, To, ViewChangeReason,
};
use world::solo::{Behind, Out, Solo, get, parts_asked, put};
use world::{Disk, R0, R1, R2, R3, RANDOM, World, parameters, voting_secret};

/// How long an epoch waits for the keys of all members, with the default tolerance of the time
/// (EP-16).
const KEY_WAIT: Span = Span::seconds(140);

/// EP-1.
#[test]
fn votes_of_former_epoch_are_rejected() {
    let mut solo = Solo::new(2);
    let former = solo.cluster.clone();
    end_epoch(&mut solo);
    solo.answer_start();
    let batch = solo.batch(41);
    let vote = PeerMessage::Commit(former.commit(0, 0, 41, batch.digest()));
    assert_eq!(solo.verify(vote.clone()), Some(DropReason::BadSignature));
    let (epoch, message) =
        solo.verifier.peer_frame(&vote.to_frame(Epoch(0))).expect("an old message is no fault");
    assert!(matches!(message, VerifiedPeerMessage::OtherEpoch));
    let input = Input::Peer { from: ReplicaId(0), epoch, message: Box::new(message) };
    assert_eq!(solo.input(input).reject(), Some(DropReason::OtherEpoch));
    assert_eq!(solo.commit_from(0, 0, 41, batch.digest()).reject(), None);
}

/// EP-1: views start again, with another primary. Sequence numbers go on.
#[test]
fn replica_one_is_first_primary_of_epoch_one() {
    let mut solo = Solo::new(1);
    solo.enter(2, Vec::new());
    end_epoch(&mut solo);
    assert_eq!(solo.view(), 0);
    solo.answer_start();
    let request = solo.write(1, 1);
    let proposals = solo.submit(&request).proposals();
    assert_eq!(proposals[0].0, Seq(41));
    assert_eq!(proposals[0].1.items(), [BatchItem::Request(request)]);
}

/// EP-8: a faulty peer hurries to send only the first proof. That arrives before a correct peer's
/// answer is verified, or just after.
#[test]
fn quick_epoch_proof_does_not_displace_a_longer_chain() {
    for is_verified_before in [false, true] {
        let mut solo = Solo::new(2);
        let (next, first) = solo.next_epoch(40);
        let (_, second) = next.next_epoch(80);
        let chain = PeerMessage::EpochProofs(List(vec![first.clone(), second])).to_frame(Epoch(0));
        let early = solo.verifier.peer_frame(&chain);
        solo.peer(0, PeerMessage::EpochProofs(List(vec![first])));

        let verified = if is_verified_before { early } else { solo.verifier.peer_frame(&chain) };
        let (epoch, message) = verified.expect("one proof is new");
        solo.input(Input::Peer { from: R1, epoch, message: Box::new(message) });
        assert_eq!(solo.replica().epoch().number(), Epoch(2));
        assert_eq!(solo.verifier.peer_frame(&chain).err(), Some(DropReason::OtherEpoch));
    }
}

/// EP-9: the members of epoch 0 have signed a second end, which was verified while the first one
/// arrived.
#[test]
fn overtaken_chain_of_another_history_is_not_followed() {
    let mut solo = Solo::new(2);
    let (other, fork) = solo.next_epoch(48);
    let chain = PeerMessage::EpochProofs(List(vec![fork, other.next_epoch(80).1]));
    let (epoch, message) = solo.verifier.peer_frame(&chain.to_frame(Epoch(0))).expect("valid");
    solo.peer(1, PeerMessage::EpochProofs(List(vec![solo.next_epoch(40).1])));

    solo.input(Input::Peer { from: R0, epoch, message: Box::new(message) });
    assert_eq!(solo.replica().epoch().start(), Seq(40));
    assert!(solo.verifier.peer_frame(&chain.to_frame(Epoch(0))).is_err());
}

/// EP-2.
#[test]
fn log_holds_no_secret_of_former_epoch() {
    let mut solo = Solo::new(2);
    let first = voting_secret(R2, 0);
    let second = first.next(&RANDOM);
    assert_eq!(secrets(&solo.disk), [first, second.clone()]);
    let next = solo.next_key(2, 0);
    solo.order_next_key(1, &next);
    end_epoch(&mut solo);
    let third = second.next(&RANDOM);
    assert_eq!(secrets(&solo.disk), [second, third]);
}

/// EP-2: the epoch keeps this replica's key, so the old file would look like a current one. But an
/// old copy of the disk has its next key.
#[test]
fn start_replaces_the_keys_that_a_crash_left_in_the_previous_epoch() {
    let mut solo = Solo::new(2);
    let before = solo.disk.keys.clone();
    let (_, proof) = solo.next_epoch(40);
    solo.peer(0, epoch_proofs(&proof));
    let after = solo.disk.keys.clone();
    assert_ne!(secrets_of(&before), secrets_of(&after));

    solo.disk.keys = before;
    let _ = solo.start();
    assert_eq!(solo.disk.keys, after);
}

/// EP-20: an idle cluster stays idle, so the first checkpoint comes first.
#[test]
fn replica_announces_next_key_after_first_checkpoint() {
    let mut solo = Solo::new(1);
    solo.decide_up_to(7);
    assert_eq!(announced(&solo.pass(Span::seconds(1))), []);
    solo.decide_up_to(8);
    let out = solo.tick();
    let next = solo.next_key(1, 0);
    assert_eq!(announced(&out), std::slice::from_ref(&next));
    assert!(!next.body.disk_was_lost);
    solo.order_next_key(9, &next);
    assert_eq!(announced(&solo.pass(Span::seconds(10))), []);
    assert_eq!(solo.replica().agreed().next_epoch.end(), None, "a new key ends no epoch");
}

/// EP-3, VC-1: a backup waits for the announcement like for a client's request.
#[test]
fn backup_forwards_next_key_and_waits_for_it() {
    let mut solo = Solo::new(1);
    let next = solo.next_key(3, 1);
    let out = solo.peer(3, PeerMessage::NextKey(next.clone()));
    let mut out = solo.fetch_offers(out);
    let again = solo.peer(2, PeerMessage::NextKey(next.clone()));
    assert_eq!((out.reject(), again.reject()), (None, Some(DropReason::Duplicate)));
    out.extend(solo.pass(Span::seconds(2)));
    let is_forwarded = |(to, message): &(To, &PeerMessage)| {
        *to == To::Peer(R0) && **message == PeerMessage::NextKey(next.clone())
    };
    assert!(out.peers().iter().any(is_forwarded));
    assert_eq!(out.complaints(), [(1, ViewChangeReason::Silence)]);
}

#[test]
fn primary_proposes_next_key() {
    let mut solo = Solo::new(0);
    let next = solo.next_key(3, 1);
    let out = solo.peer(3, PeerMessage::NextKey(next.clone()));
    assert_eq!(out.proposals()[0].1.items(), [BatchItem::NextKey(next)]);
}

/// EP-3.
#[test]
fn replayed_next_key_has_no_effect() {
    let mut solo = Solo::new(1);
    let first = solo.next_key(3, 1);
    let second = replacing(&solo, &first, 2);
    for (seq, next) in (1..).zip([&first, &second, &first]) {
        solo.order_next_key(seq, next);
    }
    assert_eq!(solo.peer(3, PeerMessage::NextKey(first.clone())).reject(), WRONG);
    solo.advance_to(40);
    assert_eq!(solo.epoch.voting_key(R3).expect("listed"), second.body.key);
    let refused = solo.verify(PeerMessage::NextKey(second));
    assert_eq!(refused, Some(DropReason::BadSignature), "it is signed for the previous epoch");
}

/// EP-3.
#[test]
fn planned_next_key_is_accepted_once() {
    let mut solo = Solo::new(1);
    let first = solo.next_key(3, 0);
    solo.order_next_key(1, &first);
    let replaces = first.body.key;
    let key = solo.next_key(3, 1).body.key;
    let second = solo.sign(NextKey { replaces, key, ..first.body });
    assert_eq!(solo.peer(3, PeerMessage::NextKey(second)).reject(), WRONG);
}

/// EP-4: replica 2 was down. Its votes with the old key count.
#[test]
fn replica_without_announcement_keeps_its_key() {
    let mut solo = Solo::new(1);
    let key = solo.epoch.voting_key(R2);
    let keys = vec![solo.next_key(3, 1), solo.next_key(0, 0), solo.next_key(1, 0)];
    solo.order_next_keys(1, keys);
    assert_eq!(solo.replica().agreed().next_epoch.end(), None, "the epoch waits for replica 2");
    solo.now = solo.now.plus(KEY_WAIT);
    solo.decide_up_to(2);
    assert_eq!(solo.replica().agreed().next_epoch.end(), Some(Seq(40)));
    solo.advance_to(40);
    assert_eq!(solo.epoch.voting_key(R2), key);
    solo.answer_start();
    let digest = solo.batch(41).digest();
    assert_eq!(solo.commit_from(2, 0, 41, digest).reject(), None);
}

/// EP-16: if replicas 1 and 2 are down, the next epoch could not begin.
#[test]
fn epoch_waits_for_a_quorum_of_its_next_members() {
    let mut solo = Solo::new(1);
    solo.order_next_keys(1, vec![solo.next_key(3, 1), solo.next_key(0, 0)]);
    solo.now = solo.now.plus(KEY_WAIT.times(10));
    solo.decide_up_to(2);
    assert_eq!(solo.replica().agreed().next_epoch.end(), None);
    solo.order_next_keys(3, vec![solo.next_key(1, 0)]);
    assert_eq!(solo.replica().agreed().next_epoch.end(), Some(Seq(40)));
}

/// EP-16: a faulty primary moves the agreed time by the tolerance, back at first and then ahead.
#[test]
fn faulty_clock_does_not_shorten_the_wait_for_keys() {
    let mut solo = Solo::new(1);
    let keys = vec![solo.next_key(3, 1), solo.next_key(0, 0), solo.next_key(1, 0)];
    solo.order_next_keys(1, keys);
    solo.now = solo.now.plus(Span::seconds(139));
    solo.decide_up_to(2);
    assert_eq!(solo.replica().agreed().next_epoch.end(), None);
}

/// EP-2: the key that replica 2 announced too late is in old copies of its disk.
#[test]
fn replica_replaces_key_that_next_epoch_does_not_list() {
    let mut solo = Solo::new(2);
    let before = secrets(&solo.disk);
    let keys = vec![solo.next_key(3, 1), solo.next_key(0, 0), solo.next_key(1, 0)];
    solo.order_next_keys(1, keys);
    solo.now = solo.now.plus(KEY_WAIT);
    solo.decide_up_to(2);
    solo.advance_to(40);
    let after = secrets(&solo.disk);
    assert_eq!(after.len(), 2);
    assert!(after[0] == before[0] && after[1] != before[1]);
}

/// EP-16.
#[test]
fn epoch_ends_at_first_checkpoint_one_window_after_lost_disk() {
    for (r, z) in [(1, 40), (8, 40), (9, 48)] {
        let mut solo = Solo::new(1);
        solo.advance_to((r - 1) / 8 * 8);
        solo.decide_up_to(r - 1);
        solo.order_lost_disk(r);
        assert_eq!(solo.replica().agreed().next_epoch.end(), Some(Seq(z)), "executed at {r}");
    }
}

/// EP-16: the window would go further.
#[test]
fn no_number_above_end_of_epoch_is_accepted() {
    let mut solo = Solo::before_end_of_epoch(2);
    solo.advance_to(32);
    let last = solo.batch(40);
    let above = solo.batch(41);
    assert_eq!(solo.propose(0, 40, &last).reject(), None);
    let too_high = Some(DropReason::AboveWindow);
    assert_eq!(solo.propose(0, 41, &above).reject(), too_high);
    assert_eq!(solo.commit_from(1, 0, 41, above.digest()).reject(), too_high);
    assert_eq!(solo.decide(0, 41, &above).reject(), too_high);
}

/// EP-16: no client sends a request.
#[test]
fn empty_batches_end_epoch_of_idle_cluster() {
    let mut world = World::new(4);
    world.lose_disk(R3);
    world.pass(Span::seconds(5));
    assert_eq!(epochs(&world), [1; 4]);
    assert!(world.ids().all(|id| world.is_voting(id)));
    assert!(world.views().iter().all(|view| view.0 == 0), "{:?}", world.views());
    world.order(1..=3);
    assert_eq!(world.executed(), [43; 4]);
    assert!(world.digests().iter().all(|digest| *digest == world.digests()[0]));
}

/// CP-4, VC-20: a faulty primary lets one batch be executed in each timeout.
#[test]
fn primary_delays_end_of_epoch_for_one_term_at_most() {
    let settings = ReplicaSettings { term: Span::seconds(4), ..ReplicaSettings::default() };
    let mut solo = Solo::with(4, 1, parameters(), settings);
    solo.order_lost_disk(1);
    let mut reasons = Vec::new();
    for seq in 2..7 {
        let batch = Batch::new(Timestamp(solo.wall().0 + seq), Vec::new());
        solo.decide(0, seq, &batch);
        reasons.extend(solo.pass(Span::milliseconds(900)).complaints());
    }
    assert_eq!(reasons, [(1, ViewChangeReason::EndOfTerm)]);
}

/// VC-20: replica 1 leads in the last view of one epoch, and in the first of the next.
#[test]
fn primary_that_stays_in_a_new_epoch_gets_no_new_term() {
    for (last_view, expected) in [(1, Span::seconds(4)), (3, Span::ZERO)] {
        let mut solo = Solo::new(2);
        solo.enter(last_view, Vec::new());
        solo.decide_up_to(1);
        solo.pass(Span::seconds(6));
        end_epoch(&mut solo);
        let (_, used) = solo.replica().term();
        assert_eq!(used, expected);
    }
}

/// TM-4: the last checkpoint takes long to become stable, so nobody could renew the lease.
#[test]
fn leases_do_not_age_during_the_pause_at_the_end_of_an_epoch() {
    let mut solo = Solo::before_end_of_epoch(2);
    solo.advance_to(32);
    solo.decide_up_to(39);
    let grant = KvOperation::Lease(LeaseOperation::Grant(LeaseId(7), Span::seconds(2)));
    solo.decide_requests(40, &[&solo.request(1, 1, 0, &[&grant.to_bytes()])]);
    assert_eq!(solo.replica().state().timers_since(None).count(), 1);
    for _ in 0..10 {
        solo.others_send_status(0, 0);
        let is_report = |message: &_| matches!(message, PeerMessage::TimerReport(_));
        assert_eq!(solo.pass(Span::milliseconds(500)).count(is_report), 0);
    }
}

/// EP-5: each replica is the first primary of one of these epochs.
#[test]
fn all_replicas_may_lose_their_disks_in_turn() {
    let mut world = World::new(4);
    for id in world.ids() {
        world.order(u64::from(id.0) * 3 + 1..=u64::from(id.0) * 3 + 3);
        world.lose_disk(id);
        world.wait("the replica votes", move |world| world.is_voting(id));
        world.pass(Span::seconds(3));
        assert_eq!(epochs(&world), [u64::from(id.0) + 1; 4]);
    }
    world.order(13..=15);
    assert!(world.have_all_executed(15));
    assert!(world.digests().iter().all(|digest| *digest == world.digests()[0]));
    assert_eq!(world.replies(0, 15).len(), 4);
}

/// EP-5: it executes and serves decided batches.
#[test]
fn replica_without_disk_does_not_vote_before_its_key_is_listed() {
    let mut solo = without_disk(3);
    let batch = solo.batch(2);
    let next = solo.next_key(3, 1);
    let mut out = solo.answer_start();
    out.extend(solo.propose(0, 2, &batch));
    out.extend(solo.order_next_key(1, &next));
    out.extend(solo.advance_to(32));
    out.extend(solo.decide_up_to(39));
    out.extend(solo.view_change_from(0, 1));
    out.extend(solo.view_change_from(1, 1));
    out.extend(solo.pass(Span::seconds(5)));
    let read = ClientMessage::Read(RequestNumber(1), Blob::from(get("k0")));
    out.extend(solo.client(0, read));
    assert_eq!((out.votes(), out.replies().len()), (0, 0));
    assert_eq!(solo.executed(), 39);
    let served = solo.peer(1, PeerMessage::Fetch(Fetch::Decided(Seq(33))));
    assert_eq!(served.count(|message| matches!(message, PeerMessage::Decided(..))), 7);
    solo.advance_to(40);
    assert!(matches!(solo.participation(), Participation::Starting { .. }));
    let checkpoints = solo.answer_start().checkpoints();
    assert_eq!(*solo.participation(), Participation::Voting);
    assert_eq!(checkpoints[0].seq, Seq(40));
}

/// EP-5: an announcement that was not executed is repeated, with the same key after a restart.
#[test]
fn replica_without_disk_repeats_its_announcement() {
    let mut solo = without_disk(3);
    let next = solo.next_key(3, 1);
    let again = announced(&solo.pass(Span::seconds(2)));
    assert!(again.len() > 1 && again.iter().all(|repeated| *repeated == next));
    let out = solo.start();
    assert_eq!(*solo.participation(), Participation::AwaitingNextEpoch);
    assert_eq!(announced(&out), [next]);
}

/// EP-5, S10: the key file still has the secret of epoch 0, but peers hold votes of this replica.
#[test]
fn replica_with_first_secret_and_empty_disk_halts() {
    let mut solo = Solo::new(1);
    solo.disk = Disk::default();
    let _ = solo.start();
    let digest = solo.batch(1).digest();
    let vote = SignedVote::Prepare(solo.prepare(1, 0, 1, digest));
    solo.answer_start_from(2, vec![vote]);
    assert_eq!(*solo.participation(), Participation::Halted);
}

/// ST-5: the old secret gives the key of the current epoch, but the votes of that epoch are lost.
#[test]
fn replica_with_restored_disk_of_former_epoch_halts() {
    let mut solo = Solo::new(2);
    let old = solo.disk.clone();
    let (_, epoch_proof) = end_epoch(&mut solo).epoch_proofs.remove(0);
    // The vote for the first checkpoint, and one for a batch.
    let body = solo.answer_start().checkpoints().remove(0);
    let checkpoint = solo.sign(body);
    let batch = solo.batch(41);
    let vote = solo.propose(0, 41, &batch).pick(|message| match message {
        PeerMessage::Prepare(vote) => Some(vote.clone()),
        _ => None,
    });
    for held in [SignedVote::Checkpoint(checkpoint), SignedVote::Prepare(vote[0].clone())] {
        solo.crash();
        solo.disk = old.clone();
        solo.restart();
        assert_eq!(*solo.participation(), Participation::Voting);
        solo.peer(0, epoch_proofs(&epoch_proof));
        assert!(matches!(solo.participation(), Participation::Starting { .. }));
        solo.answer_start_from(0, vec![held]);
        assert_eq!(*solo.participation(), Participation::Halted);
    }
}

/// EP-6: `f` is 2.
#[test]
fn at_most_f_lost_disks_are_accepted_in_one_epoch() {
    let mut solo = Solo::of(7, 1);
    let next = [4, 5, 6].map(|id| solo.next_key(id, 1));
    for (seq, next) in (1..).zip(&next) {
        solo.order_next_keys(seq, vec![next.clone()]);
    }
    let planned = (0..4).map(|id| solo.next_key(id, 0)).collect();
    solo.order_next_keys(4, planned);
    solo.now = solo.now.plus(KEY_WAIT);
    solo.advance_to(40);
    let key_of = |id: u16| solo.epoch.voting_key(ReplicaId(id)).expect("listed");
    assert_eq!([4, 5].map(key_of), [0, 1].map(|index: usize| next[index].body.key));
    assert_eq!(key_of(6), next[2].body.replaces);
    // The refused replica announces a key for the epoch after.
    let next = solo.next_key(6, 1);
    solo.order_next_key(41, &next);
    assert_eq!(solo.replica().agreed().next_epoch.end(), Some(Seq(80)));
}

/// EP-6: the first new key was lost, too, before it was listed.
#[test]
fn replica_may_lose_two_disks_in_one_epoch() {
    let mut solo = Solo::new(1);
    let first = solo.next_key(3, 1);
    solo.order_next_key(1, &first);
    solo.advance_to(16);
    let second = replacing(&solo, &first, 2);
    solo.order_next_key(17, &second);
    solo.advance_to(40);
    assert_eq!(solo.epoch.voting_key(R3).expect("listed"), second.body.key);
}

/// EP-6.
#[test]
fn one_replica_ends_epochs_at_minimum_distance() {
    let mut solo = in_next_epoch(1);
    let next = solo.next_key(3, 1);
    solo.order_next_key(41, &next);
    assert_eq!(solo.replica().agreed().next_epoch.end(), None);
    solo.now = solo.now.plus(solo.genesis.parameters.recovery_spacing);
    solo.order_next_key(42, &next);
    assert_eq!(solo.replica().agreed().next_epoch.end(), Some(Seq(80)));
}

/// EP-7.
#[test]
fn next_epoch_begins_with_empty_log() {
    let mut solo = Solo::before_last_checkpoint(2);
    assert_eq!(solo.epoch.number(), Epoch(0), "the last checkpoint is not stable");
    let out = solo.stabilise(40);
    assert!(out.notices.contains(&Notice::BeganEpoch(Epoch(1), Seq(40))));
    assert_eq!((solo.stable(), solo.executed()), (40, 40));
    assert_eq!(solo.replica().stable_certificate(), None);
    assert!(begins_next_epoch(&solo.disk.log), "{:?}", solo.disk.log);
}

/// EP-7, ST-1: effects of several inputs share one sync.
#[test]
fn merged_effects_keep_no_record_of_former_epoch() {
    let mut solo = Solo::before_end_of_epoch(2);
    solo.advance_to(32);
    solo.decide_up_to(39);
    let batch = solo.batch(40);
    let messages = [solo.proposal(0, 40, &batch), solo.decided(0, 40, &batch)];
    let mut merged = handle(&mut solo, messages[0].clone());
    assert!(matches!(merged.records(), [Record::Prepare(_)]));
    merged.merge(handle(&mut solo, messages[1].clone()));
    let digest = solo.replica().state().digest();
    merged.merge(handle_input(&mut solo, Input::Saved(Seq(40), digest)));
    let certificate = solo.certified(40, digest);
    merged.merge(handle(&mut solo, PeerMessage::Stable(certificate)));
    merged.merge(handle_input(&mut solo, Input::Tick));
    let parts = merged.into_parts();
    let head = parts.compaction.expect("the log begins again").head;
    assert!(begins_next_epoch(&head), "{head:?}");
    assert_eq!(parts.records, []);
    let outputs = parts.after_sync.release(&Durable::after_sync());
    assert_eq!((parts.epoch_proofs.len(), outputs.saves.len()), (1, 1));
}

/// EP-7, ST-4: the members sign the last checkpoint again in the new epoch.
#[test]
fn replica_votes_in_next_epoch_after_start_answers() {
    let mut solo = Solo::new(2);
    end_epoch(&mut solo);
    let batch = solo.batch(41);
    let mut out = solo.propose(0, 41, &batch);
    out.extend(solo.answer_start_from(0, Vec::new()));
    assert_eq!(out.votes(), 0);
    let out = solo.answer_start_from(1, Vec::new());
    assert_eq!(*solo.participation(), Participation::Voting);
    assert_eq!((out.prepares().len(), out.checkpoints().len()), (1, 1));
    let digest = out.checkpoints()[0].digest;
    solo.checkpoint_from(0, 40, digest);
    assert_eq!(solo.replica().stable_certificate(), None);
    solo.checkpoint_from(1, 40, digest);
    let certificate = solo.replica().stable_certificate().expect("three replicas signed it");
    assert_eq!(certificate.seq(), Seq(40));
}

/// EP-7.
#[test]
fn waiting_request_is_proposed_in_next_epoch() {
    let mut world = World::new(4);
    world.lose_disk(R3);
    world.lose(|flight| matches!(flight.message, PeerMessage::Commit(_)) && flight.epoch.0 == 0);
    world.pass(Span::milliseconds(100));
    world.submit(&world.write(0, 1), R2);
    world.heal();
    world.pass(Span::seconds(10));
    assert_eq!(epochs(&world), [1; 4]);
    assert!(world.replies(0, 1).len() >= 3);
}

/// EP-7.
#[test]
fn new_primary_proposes_request_of_former_epoch() {
    let mut solo = Solo::new(1);
    let request = solo.write(1, 1);
    solo.submit(&request);
    end_epoch(&mut solo);
    assert_eq!(solo.answer_start().proposals()[0].1.items(), [BatchItem::Request(request)]);
}

/// EP-7: the crash comes before the epoch proof is on disk, before the new log, or after it.
#[test]
fn crash_at_each_step_of_hand_over_is_harmless() {
    let mut solo = Solo::before_last_checkpoint(2);
    let before = solo.disk.clone();
    let (_, epoch_proof) = solo.stabilise(40).epoch_proofs.remove(0);
    let after = solo.disk.clone();
    let between = Disk { epoch_proofs: after.epoch_proofs.clone(), ..before.clone() };
    let with_old_keys = Disk { keys: before.keys.clone(), ..after.clone() };
    for (disk, epoch) in [(before, 0), (between, 0), (with_old_keys, 1), (after, 1)] {
        solo.crash();
        solo.disk = disk;
        let _ = solo.start();
        assert_eq!(solo.epoch.number(), Epoch(epoch));
        if epoch == 0 {
            solo.peer(0, epoch_proofs(&epoch_proof));
        }
        assert_eq!((solo.epoch.number(), solo.disk.epoch_proofs.len()), (Epoch(1), 1));
        solo.answer_start();
        assert_eq!(*solo.participation(), Participation::Voting);
    }
}

/// EP-8: it missed one or three changes, and has only the first state.
#[test]
#[ignore = "slow without optimization"]
fn replica_that_missed_epochs_gets_epoch_proofs_and_state_and_votes() {
    for missed in [1, 3] {
        let parameters = Parameters { recovery_spacing: Span::ZERO, ..parameters() };
        // Long intervals keep the minutes of waiting cheap.
        let settings = ReplicaSettings {
            view_change_timeout: Span::seconds(10),
            status_interval: Span::seconds(2),
            ..ReplicaSettings::default()
        };
        let mut world = World::with(7, parameters, settings);
        let absent = ReplicaId(5);
        world.order(1..=3);
        world.isolate(absent);
        for epoch in 1..=missed {
            world.lose_disk(ReplicaId(6));
            // The epoch waits for the key of the absent replica.
            world.pass(KEY_WAIT.times(2));
            assert_eq!(world.epoch.number(), Epoch(epoch));
        }
        // No other replica has the state at the start of the epoch any more.
        world.order(4..=40);
        assert_eq!(world.executed()[5], 3);
        world.heal();
        world.pass(Span::seconds(30));
        assert_eq!(epochs(&world), [missed; 7]);
        assert!(world.is_voting(absent));
        assert_eq!(world.digests()[5], world.digests()[0]);
    }
}

/// EP-8: the state at the start of the epoch is not here yet.
#[test]
fn replica_fetches_first_state_of_epoch_after_restart() {
    let mut donor = Solo::new(1);
    let (_, epoch_proof) = end_epoch(&mut donor).epoch_proofs.remove(0);
    let mut solo = Solo::new(2);
    solo.peer(1, epoch_proofs(&epoch_proof));
    for _ in 0..2 {
        assert_eq!(solo.epoch.number(), Epoch(1));
        assert!(solo.replica().is_in_transfer());
        solo.answer_start();
        assert!(matches!(solo.participation(), Participation::Starting { .. }));
        let _ = solo.start();
    }
}

/// EP-16: the replica learns that the epoch ends at 40 only when it has fetched its lost state.
#[test]
fn replica_that_lost_its_state_does_not_vote_above_the_end_of_the_epoch() {
    let [mut solo, donor] = [1, 2].map(|id| {
        let mut solo = Solo::before_end_of_epoch(id);
        solo.advance_to(16);
        solo
    });
    let certificate = solo.certified(16, donor.state_at(16).digest());
    solo.disk.states.clear();
    let mut out = solo.start();
    for seq in [40, 41] {
        let batch = solo.batch(seq);
        assert_eq!(solo.propose(0, seq, &batch).reject(), None);
    }
    solo.status_from(0, 0, 16, 16);
    out.extend(solo.pass(Span::milliseconds(200)));
    out.extend(solo.peer(0, PeerMessage::Stable(certificate)));
    let mut behind = Behind { asked: parts_asked(&out), solo, donor, target: 16 };
    let mut out = behind.finish();
    out.extend(behind.solo.answer_start());
    let prepared: Vec<Seq> = out.prepares().iter().map(|vote| vote.seq).collect();
    assert_eq!(prepared, [Seq(40)]);
}

/// ST-6: the disk has lost the end of the log, but not the states that were saved later.
#[test]
fn replica_with_state_of_later_epoch_than_its_log_halts() {
    let mut solo = Solo::new(2);
    let old_log = solo.disk.log.clone();
    let _ = end_epoch(&mut solo);
    solo.answer_start();
    solo.advance_to(56);
    solo.input(Input::Shutdown);
    solo.disk.log = old_log;
    let _ = solo.start();
    assert_eq!((solo.epoch.number(), solo.executed()), (Epoch::FIRST, 56));
    assert_eq!(*solo.participation(), Participation::Halted);
}

/// EP-8: a replica in an earlier epoch gets the epoch proofs, but not for each message.
#[test]
fn message_of_earlier_epoch_is_answered_with_epoch_proofs_once() {
    let mut solo = in_next_epoch(1);
    let mut hear = || {
        let from = R2;
        let epoch = Epoch(0);
        solo.input(Input::Peer { from, epoch, message: Box::new(VerifiedPeerMessage::OtherEpoch) })
    };
    let out = hear();
    assert_eq!(out.reject(), Some(DropReason::OtherEpoch));
    assert!(matches!(out.peers()[..], [(To::Peer(R2), PeerMessage::EpochProofs(_))]));
    assert!(hear().peers().is_empty());
}

/// EP-9.
#[test]
fn client_gets_epoch_proofs_and_receipt_of_present_epoch() {
    let mut solo = in_next_epoch(1);
    let out = solo.client(0, ClientMessage::EpochProofs(Epoch(0)));
    let [(_, ToClient::EpochProofs(epoch_proofs))] = &out.to_clients()[..] else {
        panic!("no links")
    };
    assert_eq!(epoch_proofs.len(), 1);
    assert_eq!(
        solo.client(0, ClientMessage::EpochProofs(Epoch(1))).reject(),
        Some(DropReason::NotHere)
    );
    let request = solo.request(1, 1, 0, &[&put("a", "b")]);
    solo.decide_requests(41, &[&request]);
    let out = solo.client(1, ClientMessage::Receipt(world::SESSION, RequestNumber(1)));
    let [(_, ToClient::Receipt(epoch, receipt))] = &out.to_clients()[..] else {
        panic!("no receipt")
    };
    assert_eq!((*epoch, receipt.clone()), (Epoch(1), solo.sign(receipt.body).into()));
}

/// EP-4: replica 3 was faulty, and has left epoch 0. Then replica 2 becomes faulty. Votes that both
/// sign for epoch 0 change nothing.
#[test]
fn replicas_that_left_epoch_cannot_rewrite_it() {
    let mut world = World::new(4);
    let former = world.cluster.clone();
    world.order(1..=3);
    world.lose_disk(R3);
    world.pass(Span::seconds(5));
    assert_eq!(epochs(&world), [1; 4]);
    let digests = world.digests();
    let forged = former.stable(48, quorate_core::types::Digest::of(b"forged"), &[1, 2, 3]);
    for epoch in [0, 1] {
        let frame = PeerMessage::Stable(forged.clone()).to_frame(Epoch(epoch));
        for to in [R0, R1] {
            world.inject_frame(R2, to, &frame);
        }
    }
    world.pass(Span::seconds(1));
    assert_eq!(world.digests(), digests);
    assert!(world.running().all(|replica| !replica.is_diverged() && !replica.is_in_transfer()));
}

// Helpers.

/// EP-16: the primary moves the agreed time by twice the tolerance in two batches, so the epoch
/// does not wait for the keys of the others.
#[test]
fn primary_cannot_skip_the_wait_for_keys() {
    let mut solo = Solo::new(1);
    let tolerance = solo.genesis.parameters.time_tolerance;
    let wall = solo.wall();
    let early = Timestamp(wall.0 - tolerance.0);
    let late = Timestamp(wall.0 + tolerance.0);
    // Only the faulty primary itself claims a lost disk.
    let lost = Batch::new(early, vec![BatchItem::NextKey(solo.next_key(0, 1))]);
    let empty = Batch::new(late, Vec::new());
    for (seq, batch) in (1..).zip([lost, empty]) {
        let out = solo.prepare_batch(0, seq, &batch);
        assert_eq!(out.prepares().len(), 1, "an honest backup accepts it");
        solo.commits_from(&[0, 2], 0, seq, batch.digest());
        assert_eq!(solo.executed(), seq);
    }
    assert_eq!(solo.replica().agreed().next_epoch.end(), None, "no time has passed");
}

/// CP-5, RD-5: the replica has diverged at the last checkpoint, and restarts in the next epoch
/// before it has the right state.
#[test]
fn diverged_replica_is_still_diverged_after_restart_in_next_epoch() {
    let mut donor = Solo::before_last_checkpoint(1);
    let (_, epoch_proof) = donor.stabilise(40).epoch_proofs.remove(0);
    let mut solo = Solo::before_end_of_epoch(2);
    solo.advance_to(32);
    // A defect of this replica's memory.
    let wrong = solo.batch_of(&[&solo.write(3, 1)]);
    solo.decide(0, 33, &wrong);
    solo.decide_up_to(40);
    solo.peer(0, epoch_proofs(&epoch_proof));
    assert!(solo.replica().is_diverged());
    solo.peer(0, epoch_proofs(&epoch_proof));
    assert_eq!(solo.epoch.number(), Epoch(1));
    assert!(solo.replica().is_diverged() && solo.replica().is_in_transfer());
    solo.crash();
    let _ = solo.start();
    assert!(
        solo.replica().is_diverged() || solo.replica().is_in_transfer(),
        "the wrong state counts as right"
    );
    let out = solo.answer_start();
    assert_eq!(out.checkpoints().len(), 0, "it signs the wrong state");
}

/// The same without a known divergence: the state file is damaged while the replica is down. In
/// epoch 0 a restart compares the state with the certificate.
#[test]
fn damaged_first_state_of_epoch_is_noticed_at_restart() {
    let mut solo = Solo::before_end_of_epoch(2);
    solo.advance_to(40);
    solo.crash();
    let tree = solo.disk.states.get_mut(&Seq(40)).expect("saved");
    let key = quorate_kv::entry_key(b"k0");
    tree.put(&key, quorate_core::wire::Blob::from(&b"rot"[..]), Seq(40));
    let _ = solo.start();
    assert!(solo.replica().is_diverged());
}

/// A faulty replica repeats the vote of another. The answers go to that one, and use up its budget.
#[test]
fn repeated_vote_of_other_replica_causes_no_answers_to_it() {
    let mut solo = Solo::before_end_of_epoch(1);
    solo.advance_to(40);
    solo.answer_start();
    let digest = solo.state_at(40).digest();
    let vote = solo.checkpoint(2, 40, digest);
    solo.checkpoint_from(0, 40, digest);
    solo.checkpoint_from(2, 40, digest);
    assert!(solo.replica().stable_certificate().is_some());
    let mut answers = 0;
    for _ in 0..100 {
        let out = solo.peer(0, PeerMessage::Checkpoint(vote.clone()));
        let to_two = out.peers().iter().filter(|(to, _)| *to == To::Peer(R2)).count();
        answers += to_two;
    }
    assert!(answers <= 1, "{answers} answers to replica 2, which asked for nothing");
}

/// SY-3, EP-8: the second disk that is ever lost. Since the epoch began, two checkpoints became
/// stable. So no replica has the state at its start any more, and the recovering replica asks for
/// it without a pause.
#[test]
fn replica_without_disk_in_later_epoch_does_not_flood_its_peers() {
    let mut world = World::new(4);
    world.lose_disk(R3);
    world.pass(Span::seconds(5));
    assert_eq!(world.epoch.number(), Epoch(1));
    world.order(1..=40);
    world.lose_disk(R2);
    world.pass(Span::seconds(5));
    assert!(world.is_voting(R2));
}

/// EP-4, EP-16: the same as `primary_cannot_skip_the_wait_for_keys`, with a whole cluster. All
/// correct replicas run and hear each other, but none gets a new key in epoch 1. So none has left
/// epoch 0.
#[test]
fn faulty_primary_cannot_keep_running_replicas_in_old_epoch() {
    let mut world = World::new(4);
    let former = world.cluster.clone();
    let loss = former.next_key(0, 1);
    // The primary orders its own key only.
    world.lose(|flight| flight.to == R0 && matches!(flight.message, PeerMessage::NextKey(_)));
    world.node_mut(R0).wall_offset = -10_000_000;
    world.inject(R1, R0, PeerMessage::NextKey(loss));
    world.deliver_all();
    world.node_mut(R0).wall_offset = 9_700_000;
    world.pass(Span::milliseconds(900));
    let kept = [R1, R2, R3].map(|id| world.epoch.voting_key(id) == former.epoch.voting_key(id));
    let is_safe = world.epoch.number() == Epoch(0) || kept == [false; 3];
    assert!(is_safe, "epoch {}, kept their keys: {kept:?}", world.epoch.number());
}

/// EP-16: while the epoch waits for keys, one empty batch in each pause is enough.
#[test]
fn waiting_for_keys_takes_few_numbers() {
    let mut world = World::new(7);
    world.crash(ReplicaId(5));
    world.lose_disk(ReplicaId(6));
    world.pass(Span::seconds(9));
    assert_eq!(world.epoch.number(), Epoch(0));
    let executed = world.executed()[0];
    assert!(executed <= 50, "{executed} batches in 9 s, with a pause of 250 ms");
}

/// Whether this is the first record of epoch 1, and no other.
fn begins_next_epoch(log: &[Record]) -> bool {
    matches!(log[..], [Record::Epoch(Epoch(1), _)])
}

const WRONG: Option<DropReason> = Some(DropReason::WrongNextKey);

/// Replica 3 loses its disk, and the epoch ends.
fn end_epoch(solo: &mut Solo) -> Out {
    let epoch = solo.epoch.number();
    let at = solo.executed() + 1;
    let mut out = solo.order_lost_disk(at);
    let end = solo.replica().agreed().next_epoch.end().expect("the epoch ends");
    out.extend(solo.advance_to(end.0));
    assert_eq!(solo.epoch.number(), epoch.next());
    out
}

/// A replica that votes in epoch 1, which began at 40.
fn in_next_epoch(id: u16) -> Solo {
    let mut solo = Solo::new(id);
    end_epoch(&mut solo);
    solo.answer_start();
    assert_eq!(*solo.participation(), Participation::Voting);
    solo
}

/// A replica that has lost its disk in epoch 0, after its start.
pub fn without_disk(id: u16) -> Solo {
    let mut solo = Solo::before_start(4, id, parameters(), ReplicaSettings::default());
    solo.lose_disk();
    let next = solo.next_key(id, 1);
    let out = solo.start();
    assert_eq!(*solo.participation(), Participation::AwaitingNextEpoch);
    assert_eq!(announced(&out), [next]);
    solo
}

/// The announcement after another lost disk. It replaces the key of an earlier announcement.
fn replacing(solo: &Solo, earlier: &Signed<NextKey>, lost_disks: u8) -> Signed<NextKey> {
    let next = solo.next_key(earlier.body.replica, lost_disks).body;
    solo.sign(NextKey { replaces: earlier.body.key, ..next })
}

fn announced(out: &Out) -> Vec<Signed<NextKey>> {
    out.pick(|message| match message {
        PeerMessage::NextKey(next) => Some(next.clone()),
        _ => None,
    })
}

fn secrets(disk: &Disk) -> Vec<VotingSecret> {
    secrets_of(&disk.keys)
}

fn secrets_of(keys: &Option<quorate_replica::StoredKeys>) -> Vec<VotingSecret> {
    let keys = keys.clone().expect("the first start has stored them");
    keys.current.into_iter().chain([keys.next]).collect()
}

fn epoch_proofs(epoch_proof: &EpochProof) -> PeerMessage {
    PeerMessage::EpochProofs(List(vec![epoch_proof.clone()]))
}

/// The epoch of each running replica.
fn epochs(world: &World) -> Vec<u64> {
    world.running().map(|replica| replica.epoch().number().0).collect()
}

/// The effects of a message, before anything is written or sent.
pub fn handle(solo: &mut Solo, message: PeerMessage) -> Effects {
    let message = solo.verifier.peer(message).expect("a valid message");
    let from = R0;
    let epoch = solo.epoch.number();
    handle_input(solo, Input::Peer { from, epoch, message: Box::new(message) })
}

fn handle_input(solo: &mut Solo, input: Input) -> Effects {
    let now = solo.clock_at(solo.now);
    let verifier = solo.verifier.clone();
    let replica = solo.replica.as_mut().expect("it runs");
    replica.handle_synchronously(now, input, &verifier)
}

/// The runbook for too many `--recover`. The first announcement is ordered only after its replica
/// has its disk back, and costs that replica its key.
#[test]
fn restoring_all_disks_after_mistaken_recoveries_repairs_the_cluster() {
    let mut world = World::new(4);
    world.order(1..=10);
    world.pass(Span::seconds(1));
    let disks = [R2, R3].map(|id| (id, world.node(id).disk.clone()));
    world.crash(R3);
    for id in [R2, R3] {
        world.lose_disk(id);
        world.pass(Span::seconds(2));
    }
    for id in [R2, R3] {
        world.crash(id);
    }
    for (id, disk) in disks {
        world.node_mut(id).disk = disk;
        world.start(id);
    }
    world.wait("epoch 1", |world| {
        world.running().all(|replica| replica.epoch().number() == Epoch(1))
    });
    world.submit_to_all(&world.write(1, 1));
    world.wait("three replies", |world| world.replies(1, 1).len() == 3);
}
