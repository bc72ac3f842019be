//! Checkpoints: rules CP-1 to CP-5.

use quorate_core::types::{Digest, ReplicaId, Seq, Span, Timestamp};
use quorate_message::{
    Batch, BatchItem, DropReason, Evidence, Fetch, Parameters, PeerMessage, StatusMessage, Verified,
};
use quorate_replica::{Notice, Record, ReplicaSettings, ViewChangeReason};
use world::parameters;
use world::solo::{Behind, Out, Solo, put};

/// CP-2, NC-11.
#[test]
fn stable_checkpoint_keeps_the_fetches_of_later_proposals() {
    let mut solo = Solo::new(1);
    solo.decide_up_to(8);
    let batch = solo.batch(9);
    solo.prepare_from(2, 0, 9, batch.digest());
    solo.stabilise(8);
    let fetches = solo.pass(solo.settings.fetch_timeout).fetches();
    assert!(fetches.iter().any(|(_, fetch)| matches!(fetch, Fetch::Proposal(_, Seq(9)))));
}

/// CP-1.
#[test]
fn checkpoint_is_signed_after_state_is_on_disk() {
    let mut solo = with_slow_disk(1);
    let out = solo.decide_up_to(8);
    assert!(out.checkpoints().is_empty());
    assert_eq!(out.saves.len(), 1);
    assert!(solo.pass(Span::seconds(3)).checkpoints().is_empty());
    let out = solo.saved(out.saves[0].clone());
    assert_eq!(out.checkpoints().len(), 1);
    assert_eq!(out.checkpoints()[0].digest, solo.replica().state().digest());
}

/// ST-1.
#[test]
fn checkpoint_vote_leaves_after_sync_of_its_record() {
    let mut solo = with_slow_disk(1);
    let saves = solo.decide_up_to(8).saves;
    let out = solo.saved(saves[0].clone());
    assert!(!out.sends_votes_before_sync());
    let vote = out.checkpoints()[0];
    assert!(
        out.records
            .iter()
            .any(|record| matches!(record, Record::Checkpoint(logged) if logged.body == vote))
    );
}

/// CP-1.
#[test]
fn checkpoints_are_taken_at_multiples_of_interval() {
    let mut solo = Solo::new(1);
    let mut out = solo.advance_to(24);
    out.extend(solo.decide_up_to(26));
    let numbers: Vec<u64> = out.checkpoints().iter().map(|vote| vote.seq.0).collect();
    assert_eq!(numbers, [8, 16, 24]);
    let vote = PeerMessage::Checkpoint(solo.checkpoint(2, 12, Digest::of(b"")));
    assert_eq!(solo.verify(vote), Some(DropReason::OutOfRange));
}

/// CP-2.
#[test]
fn checkpoint_is_stable_only_with_quorum_of_votes() {
    for replicas in [4, 5, 6, 7] {
        let mut solo = Solo::of(replicas, 1);
        solo.decide_up_to(8);
        let digest = solo.replica().state().digest();
        let others = solo.others();
        let needed = solo.committee.quorum() - 1;
        for by in &others[..needed - 1] {
            solo.checkpoint_from(*by, 8, digest);
        }
        assert_eq!(solo.stable(), 0);
        let again = solo.checkpoint_from(others[0], 8, digest);
        assert_eq!(again.reject(), Some(DropReason::Duplicate));
        assert_eq!(solo.stable(), 0);
        solo.checkpoint_from(others[needed - 1], 8, digest);
        assert_eq!(solo.stable(), 8, "{replicas}");
    }
}

/// EV-1: the digest of replica 2 differs from the others'.
#[test]
fn different_checkpoints_of_two_replicas_are_no_evidence() {
    let mut solo = Solo::new(1);
    solo.decide_up_to(8);
    let digest = solo.replica().state().digest();
    solo.checkpoint_from(0, 8, digest);
    let out = solo.checkpoint_from(2, 8, Digest::of(b"another"));
    assert!(out.evidence().is_empty());
    assert!(solo.replica().evidence().is_empty());
    assert_eq!(solo.stable(), 0);
    solo.checkpoint_from(3, 8, digest);
    assert_eq!(solo.stable(), 8);
}

/// EV-1.
#[test]
fn conflicting_checkpoints_of_one_replica_are_evidence() {
    let mut solo = Solo::new(1);
    solo.checkpoint_from(2, 8, Digest::of(b"one"));
    let out = solo.checkpoint_from(2, 8, Digest::of(b"other"));
    assert!(matches!(out.evidence()[..], [Evidence::Checkpoint(..)]));
}

/// ST-3: the replica loses its state, but not its log. Then it executes other batches.
#[test]
fn restarted_replica_signs_no_conflicting_checkpoint() {
    let mut solo = Solo::new(1);
    solo.decide_up_to(8);
    // The checkpoint was not stable yet.
    solo.disk.states.clear();
    solo.disk.log.retain(|record| !matches!(record, Record::Decided(..)));
    solo.restart();
    assert_eq!(solo.executed(), 0);
    let mut out = Out::default();
    for seq in 1..=8 {
        out.extend(solo.decide_requests(seq, &[&solo.write(2, seq)]));
    }
    assert_eq!(solo.executed(), 8);
    out.extend(solo.pass(Span::seconds(3)));
    assert!(out.checkpoints().is_empty());
}

/// CP-2.
#[test]
fn log_is_compacted_after_state_is_on_disk() {
    let mut solo = with_slow_disk(1);
    let saves = solo.decide_up_to(8).saves;
    let digest = solo.replica().state().digest();
    let out = solo.stable_from(2, 8, digest);
    assert_eq!(solo.stable(), 0);
    assert!(out.compaction.is_none());
    let out = solo.saved(saves[0].clone());
    assert_eq!(solo.stable(), 8);
    let compaction = out.compaction.expect("the log is compacted");
    assert_eq!(compaction.below, Seq(8));
    assert!(
        compaction
            .head
            .iter()
            .any(|record| matches!(record, Record::Stable(logged) if logged.seq() == Seq(8)))
    );
}

/// `L >= 2K`.
#[test]
fn rejects_window_below_two_checkpoint_intervals() {
    let with = |window| Parameters { checkpoint_interval: 8, window, ..parameters() };
    assert!(with(16).check().is_ok());
    assert!(with(15).check().is_err());
}

#[test]
fn rejects_checkpoints_outside_window() {
    let mut solo = Solo::new(1);
    solo.advance_to(8);
    let digest = Digest::of(b"");
    assert_eq!(solo.checkpoint_from(2, 8, digest).reject(), Some(DropReason::BelowWindow));
    assert_eq!(solo.checkpoint_from(2, 40, digest).reject(), None);
    assert_eq!(solo.checkpoint_from(2, 48, digest).reject(), Some(DropReason::AboveWindow));
}

/// CP-2.
#[test]
fn data_below_stable_checkpoint_is_deleted() {
    let mut solo = Solo::new(1);
    let mut requests = Vec::new();
    for seq in 1..=9 {
        let batch = solo.batch(seq);
        solo.propose(0, seq, &batch);
        solo.prepare_from(2, 0, seq, batch.digest());
        solo.commits_from(&[2, 3], 0, seq, batch.digest());
        requests.push(batch);
    }
    assert_eq!(solo.executed(), 9);
    solo.stabilise(8);
    let held = solo.replica().memory_usage();
    assert_eq!((held.slots, held.prepared, held.decided, held.batches), (1, 1, 1, 1));
    let old = solo.disk.log.iter().filter_map(Record::seq).filter(|seq| seq.0 <= 8).count();
    assert_eq!(old, 0);
}

/// CP-5, C1, S16.
#[test]
fn diverged_replica_stops_and_fetches_correct_state() {
    let mut donor = Solo::new(2);
    donor.advance_to(8);
    let mut solo = Solo::new(1);
    solo.decide_up_to(7);
    solo.decide_requests(8, &[&solo.write(2, 1)]);
    let certified = donor.state_at(8).digest();
    let own = solo.replica().state().digest();
    assert_ne!(certified, own);
    let mut out = solo.stable_from(2, 8, certified);
    assert!(out.notices.contains(&Notice::Diverged { seq: Seq(8), certified, own }));
    assert!(solo.replica().is_diverged());
    assert!(solo.replica().is_in_transfer());
    assert_eq!(solo.stable(), 0);
    // It gives its wrong state to no peer.
    let fetch = Fetch::Part(Seq(8), quorate_state::tree::Path::root(), None, 1 << 18);
    let answer = solo.peer(3, PeerMessage::Fetch(fetch));
    assert!(matches!(answer.peers()[..], [(_, PeerMessage::NoState(Seq(8)))]));
    // It neither executes nor signs checkpoints.
    let mut stopped = Out::default();
    for seq in 9..=16 {
        stopped.extend(solo.decide_write(seq));
    }
    assert!(stopped.executed().is_empty());
    assert!(stopped.checkpoints().is_empty());
    // It fetches the certified state, and then continues.
    out.extend(solo.serve_state(8, donor.state_at(8), &out));
    assert!(!solo.replica().is_diverged());
    assert_eq!(solo.stable(), 8);
    assert_eq!(solo.executed(), 16);
    assert_eq!(out.checkpoints().iter().map(|vote| vote.seq.0).collect::<Vec<_>>(), [16]);
}

/// CP-3: one replica has not saved its state, and another one has fetched it.
#[test]
fn state_digest_does_not_depend_on_replica() {
    let mut first = Solo::new(1);
    let mut second = Solo::new(2);
    first.advance_to(8);
    second.holds_saves = true;
    second.decide_up_to(8);
    assert_eq!(first.replica().state().digest(), second.replica().state().digest());
    let mut behind = Behind::new(3);
    behind.finish();
    assert_eq!(behind.solo.replica().state().digest(), behind.donor.state_at(40).digest());
}

/// CP-3: each of these runs differs from the first in one thing.
#[test]
fn state_digest_covers_data_sessions_time_history_and_next_keys() {
    let base = 1_700_000_000_000_000;
    let plain = |solo: &Solo, seq: u64| solo.request(0, seq, seq - 1, &[&put("a", "b")]);
    let with = |solo: &Solo, seq: u64, time: u64| {
        Batch::new(Timestamp(base + time), vec![BatchItem::Request(plain(solo, seq))])
    };
    let ending_with = |item: fn(&Solo) -> BatchItem| {
        digest_after(|solo, seq| match seq {
            8 => Batch::new(Timestamp(base + 9), vec![item(solo)]),
            _ => with(solo, seq, 9),
        })
    };
    let all = [
        digest_after(|solo, seq| with(solo, seq, 9)),
        digest_after(|solo, seq| with(solo, seq, if seq == 8 { 10 } else { 9 })),
        // Another time in the middle, so only the hash chain of the batches differs.
        digest_after(|solo, seq| with(solo, seq, if seq == 3 { 8 } else { 9 })),
        // Another value.
        ending_with(|solo| BatchItem::Request(solo.request(0, 8, 7, &[&put("a", "c")]))),
        // A lower acknowledged number.
        ending_with(|solo| BatchItem::Request(solo.request(0, 8, 6, &[&put("a", "b")]))),
        // An announced key; then the same with another key.
        ending_with(|solo| BatchItem::NextKey(solo.next_key(3, 0))),
        ending_with(|solo| BatchItem::NextKey(solo.next_key(3, 1))),
    ];
    for (index, digest) in all.iter().enumerate() {
        assert!(!all[..index].contains(digest), "{index}");
    }
}

/// CP-3.
#[test]
fn state_digest_covers_parameters() {
    let after = |parameters: Parameters| {
        let mut solo = Solo::with(4, 1, parameters, ReplicaSettings::default());
        solo.decide_up_to(8);
        solo.replica().state().digest()
    };
    let digest = after(parameters());
    assert_eq!(digest, after(parameters()));
    assert_ne!(digest, after(Parameters { client_sessions: 511, ..parameters() }));
}

/// CP-4.
#[test]
fn primary_proposes_empty_batches_until_epoch_ends() {
    let mut solo = Solo::new(0);
    let proposals = solo.order_lost_disk(1).proposals();
    assert!(proposals.len() as u64 > solo.settings.pipeline, "they share syncs of the log");
    assert!(proposals.iter().all(|(_, batch)| batch.is_empty()));
}

/// CP-4: one member that cannot save must not delay the end.
#[test]
fn primary_hurries_to_the_end_once_a_quorum_has_little_to_save() {
    let mut solo = Solo::new(0);
    let slow = StatusMessage { has_much_to_save: true, ..solo.status(0, 0, 0) };
    solo.hear_status(1, slow.clone());
    solo.hear_status(2, slow);
    assert_eq!(solo.order_lost_disk(1).proposals().len(), 0);
    let timeout = solo.replica().view_change_timeout();
    assert_eq!(solo.pass(timeout.halved()).proposals().len(), 1, "the backups see progress");

    let mut out = solo.status_from(2, 0, 0, 1);
    out.extend(solo.tick());
    assert!(out.proposals().len() as u64 > solo.settings.pipeline);
}

/// CP-7
#[test]
fn replica_saves_its_stable_state_as_soon_as_the_epoch_must_end() {
    let mut solo = Solo::new(1);
    for seq in 1..=96 {
        solo.decide(0, seq, &solo.huge_batch(seq));
        if seq % 8 == 0 {
            assert!(solo.stabilise(seq).saves.is_empty());
        }
    }
    let saves = solo.order_lost_disk(97).saves;
    assert_eq!(Vec::from_iter(saves.iter().map(|save| save.seq)), [Seq(96)]);
}

/// CP-4, VC-2.
#[test]
fn backup_leaves_primary_that_owes_empty_batches() {
    let mut solo = Solo::before_end_of_epoch(1);
    let timeout = solo.replica().view_change_timeout();
    assert!(solo.pass(Span(timeout.0 - 1)).complaints().is_empty());
    assert_eq!(solo.pass(Span(1)).complaints(), [(1, ViewChangeReason::Silence)]);
}

/// VC-15: an idle replica sends its status less often. This one expects empty batches: it must
/// report a missing proposal before its timer expires.
#[test]
fn backup_that_expects_empty_batches_sends_status_often() {
    let mut solo = Solo::before_end_of_epoch(1);
    let timeout = solo.replica().view_change_timeout();
    let interval = solo.settings.status_interval;
    let statuses = (1..timeout.0 / interval.0).filter(|_| {
        let out = solo.pass(interval);
        out.peers().iter().any(|(_, message)| matches!(message, PeerMessage::Status(_)))
    });
    assert_eq!(statuses.count() as u64, timeout.0 / interval.0 - 1);
}

/// CP-4: only statuses are sent.
#[test]
fn idle_replica_sends_only_statuses_and_markers() {
    for id in [0, 1] {
        let mut solo = Solo::new(id);
        let next = solo.next_key(id, 0);
        solo.order_next_key(1, &next);
        solo.advance_to(8);
        solo.pass(Span::seconds(1));
        let out = solo.pass(Span::seconds(20));
        assert!(!out.peers().is_empty());
        assert!(out.peers().iter().all(|(_, message)| matches!(
            message,
            PeerMessage::Status(_) | PeerMessage::Marker(_)
        )));
        assert!(out.records.is_empty());
    }
}

/// CP-2.
#[test]
fn stable_checkpoint_has_valid_certificate() {
    let mut solo = Solo::new(1);
    solo.decide_up_to(8);
    let digest = solo.replica().state().digest();
    for by in [0, 2] {
        solo.checkpoint_from(by, 8, digest);
    }
    let certificate = solo
        .replica()
        .stable_certificate()
        .cloned()
        .map(Verified::into_inner)
        .expect("8 is stable");
    assert_eq!(certificate.voters().count(), solo.committee.quorum());
    assert!(certificate.voters().any(|voter| voter == ReplicaId(1)), "its own vote included");
    assert!(solo.verifier.verify(certificate).is_ok());
}

#[test]
fn stable_checkpoint_is_sent_on_request() {
    let mut solo = Solo::new(1);
    solo.advance_to(8);
    let out = solo.peer(2, PeerMessage::Fetch(Fetch::Stable(Seq(7))));
    assert_eq!(out.count(|message| matches!(message, PeerMessage::Stable(_))), 1);
    let out = solo.peer(2, PeerMessage::Fetch(Fetch::Stable(Seq(8))));
    assert_eq!(out.reject(), Some(DropReason::NotHere));
}

/// A replica with a slow disk: a state is saved only when the test says so.
fn with_slow_disk(id: u16) -> Solo {
    let mut solo = Solo::new(id);
    solo.holds_saves = true;
    solo
}

/// The digest at checkpoint 8, after these batches.
fn digest_after(batches: impl Fn(&Solo, u64) -> Batch) -> Digest {
    let mut solo = Solo::new(1);
    for seq in 1..=8 {
        let batch = batches(&solo, seq);
        solo.decide(0, seq, &batch);
    }
    solo.state_at(8).digest()
}
