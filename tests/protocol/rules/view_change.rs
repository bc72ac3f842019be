//! View change: rules VC-1 to VC-15. Terms are in `terms`.

use quorate_core::types::{Digest, Instant, Nonce, ReplicaId, Seq, Span, Timestamp, View};
use quorate_core::wire::List;
use quorate_message::batch::NULL;
use quorate_message::{
    Batch, DropReason, Evidence, Fetch, PeerMessage, PreparedCertificate, Signed, SignedVote,
    SlotStatus, StatusMessage, ViewChange,
};
use quorate_replica::{Notice, Record, ReplicaSettings, To, ViewChangeReason};
use world::parameters;
use world::solo::{Behind, Out, Solo};

/// VC-6.
#[test]
fn view_changes_for_a_later_view_still_count_after_entering_a_view() {
    let mut solo = Solo::new(3);
    solo.view_change_from(0, 2);
    solo.enter(1, Vec::new());
    assert_eq!(solo.view(), 1);
    solo.view_change_from(2, 2);
    assert_eq!(solo.view(), 2);
}

/// NC-1.
#[test]
fn replies_name_the_current_view() {
    let mut solo = Solo::new(3);
    solo.enter(1, Vec::new());
    let batch = solo.batch(1);
    assert_eq!(solo.decide(1, 1, &batch).replies()[0].view, View(1));
}

/// VC-1.
#[test]
fn backup_complains_if_nothing_executes_in_time() {
    let mut solo = with_waiting_request(1);
    let timeout = solo.replica().view_change_timeout();
    assert!(solo.pass(Span(timeout.0 - 1)).complaints().is_empty());
    let out = solo.pass(Span(1));
    assert_eq!(out.complaints(), [(1, ViewChangeReason::Silence)]);
    assert!(out.view_changes().is_empty());
}

/// VC-4: a complaint binds its sender to nothing.
#[test]
fn backup_keeps_voting_until_a_quorum_complains() {
    let mut solo = with_waiting_request(1);
    assert_eq!(solo.pass(Span::seconds(100)).complaints().len(), 1);
    solo.peer(2, PeerMessage::Complaint(View(1)));
    let batch = solo.batch(1);
    assert_eq!(solo.prepare_batch(0, 1, &batch).commits().len(), 1);
    let out = solo.peer(3, PeerMessage::Complaint(View(1)));
    assert_eq!((senders(&out.view_changes()), solo.view()), (vec![1], 1));
}

/// VC-6, VC-4: with `W` complaints, a faulty replica could make one correct replica leave alone.
#[test]
fn weak_quorum_of_complaints_is_joined_but_ends_no_view() {
    let mut solo = Solo::of(7, 6);
    let mut complain = |by| solo.peer(by, PeerMessage::Complaint(View(1)));
    assert!(complain(1).complaints().is_empty() && complain(2).complaints().is_empty());
    let out = complain(3);
    assert_eq!(
        (out.complaints(), out.view_changes()),
        (vec![(1, ViewChangeReason::Joined)], vec![])
    );
    assert_eq!(complain(4).view_changes().len(), 1);
}

/// VC-4.
#[test]
fn complaint_is_repeated_until_the_view_is_entered() {
    let mut solo = with_waiting_request(2);
    let repeats = |solo: &mut Solo| {
        let out = solo.pass(Span::milliseconds(500));
        out.count(|message| matches!(message, PeerMessage::Complaint(View(1)))) > 0
    };
    solo.pass(Span::seconds(2));
    assert!(repeats(&mut solo));
    solo.others_complain(1);
    solo.restart();
    assert!(repeats(&mut solo));
    solo.enter(1, Vec::new());
    assert!(!repeats(&mut solo));
}

/// VC-2, P10: another client is served all the time.
#[test]
fn backup_complains_if_one_request_waits_for_four_timeouts() {
    let mut solo = with_waiting_request(1);
    for seq in 1..=8 {
        solo.decide_write(seq);
        let expected = Vec::from_iter((seq == 8).then_some((1, ViewChangeReason::Deadline)));
        assert_eq!(solo.pass(Span::milliseconds(500)).complaints(), expected);
    }
    assert_eq!(solo.replica().view_change_timeout(), solo.settings.view_change_timeout);
}

#[test]
fn backup_without_waiting_requests_keeps_view() {
    let mut solo = Solo::new(1);
    assert!(solo.pass(Span::seconds(100)).complaints().is_empty());
}

#[test]
fn primary_does_not_suspect_itself() {
    let mut solo = with_waiting_request(0);
    assert!(solo.pass(Span::seconds(100)).complaints().is_empty());
}

/// VC-1: the execution of any batch restarts the wait for silence.
#[test]
fn execution_restarts_view_change_timer() {
    let mut solo = with_waiting_request(1);
    let timeout = solo.replica().view_change_timeout();
    solo.pass(Span(timeout.0 - 1));
    solo.decide_write(1);
    assert!(solo.pass(timeout).complaints().is_empty(), "the primary may need time to execute it");
    assert_eq!(solo.pass(Span::milliseconds(1)).complaints().len(), 1);
}

/// Requires that the first complaint about a request comes at the longest deadline, which is 12 s.
fn expect_patience_until_longest_deadline(solo: &mut Solo, sent: Instant) {
    let just_before = sent.plus(Span::milliseconds(11_999));
    assert_eq!(solo.pass(just_before.since(solo.now)).complaints(), []);
    assert_eq!(solo.pass(Span::milliseconds(1)).complaints(), [(1, ViewChangeReason::Deadline)]);
}

/// VC-3.
#[test]
fn certified_checkpoint_ahead_excuses_the_primary_until_the_longest_deadline() {
    let mut solo = with_waiting_request(1);
    let sent = solo.now;
    solo.stable_from(2, 8, Digest::of(b"somewhere"));
    expect_patience_until_longest_deadline(&mut solo, sent);
}

/// VC-3: the others are more than a window ahead, so they cannot need this replica's complaint.
#[test]
fn timers_stop_during_state_transfer() {
    let mut behind = Behind::new(1);
    behind.solo.submit_write(3, 1);
    assert!(behind.solo.pass(Span::seconds(50)).complaints().is_empty());
    assert_eq!(behind.solo.replica().memory_usage().waiting, 1);
}

/// VC-3: number 2 is decided, number 1 is missing here, and `W` other replicas have executed
/// both. A faulty primary can prolong such a lag, so it must not excuse the primary for good.
#[test]
fn weak_quorum_ahead_excuses_the_primary_until_the_longest_deadline() {
    let mut solo = with_waiting_request(1);
    let sent = solo.now;
    solo.decide_write(2);
    solo.status_from(2, 0, 0, 2);
    solo.status_from(3, 0, 0, 2);
    expect_patience_until_longest_deadline(&mut solo, sent);
    assert!(!solo.replica().has_timeout_grown());
}

/// VC-3: a faulty primary sends its certificates only to replica 2, which has left the view.
#[test]
fn replica_outside_view_does_not_excuse_primary() {
    let mut solo = with_waiting_request(1);
    solo.decide_write(2);
    solo.status_from(2, 1, 0, 2);
    solo.status_from(0, 0, 0, 2);
    let reasons = solo.pass(Span::seconds(5)).complaints();
    assert_eq!(reasons.first(), Some(&(1, ViewChangeReason::Silence)));
}

/// VC-2, VC-3: a faulty primary lets this replica fall behind again and again, and never executes
/// the waiting request.
#[test]
fn repeated_gaps_do_not_excuse_primary() {
    let mut solo = with_waiting_request(1);
    let mut reasons = Vec::new();
    for first in (1..=29).step_by(2) {
        let [low, high] =
            [first, first + 1].map(|seq| Batch::new(Timestamp(solo.wall().0 + seq), Vec::new()));
        solo.decide(0, first + 1, &high);
        solo.status_from(2, 0, 0, first + 1);
        solo.status_from(3, 0, 0, first + 1);
        reasons.extend(solo.pass(Span::milliseconds(900)).complaints());
        solo.decide(0, first, &low);
        reasons.extend(solo.pass(Span::milliseconds(100)).complaints());
    }
    assert_eq!(reasons, [(1, ViewChangeReason::Deadline)]);
}

/// VC-3: number 2 is decided, and number 1 is missing. Fewer than `W` replicas have executed it,
/// so the primary may never have proposed it.
#[test]
fn timers_run_if_missing_number_was_executed_by_too_few() {
    let mut solo = with_waiting_request(1);
    solo.decide_write(2);
    solo.status_from(2, 0, 0, 2);
    assert_eq!(solo.pass(Span::seconds(2)).complaints(), [(1, ViewChangeReason::Silence)]);
}

/// NC-2.
#[test]
fn backup_forwards_lost_request_until_execution() {
    let settings =
        ReplicaSettings { view_change_timeout: Span::seconds(60), ..ReplicaSettings::default() };
    let mut solo = Solo::with(4, 1, parameters(), settings);
    let request = solo.write(0, 1);
    let out = solo.submit(&request);
    solo.fetch_offers(out);
    let relays = |solo: &mut Solo| solo.pass_and_fetch_offers(Span::seconds(1)).relays();
    for _ in 0..3 {
        assert_eq!(relays(&mut solo), [], "the primary has not taken the last offer");
        solo.status_from(0, 0, 0, 0);
        assert_eq!(relays(&mut solo), [(To::Peer(ReplicaId(0)), request.clone())]);
    }
    solo.status_from(0, 0, 0, 0);
    solo.decide_requests(1, &[&request]);
    assert_eq!(relays(&mut solo), []);
}

/// VC-1.
#[test]
fn backup_complains_if_proposal_stays_undecided() {
    let mut solo = Solo::new(1);
    let batch = solo.batch(1);
    solo.propose(0, 1, &batch);
    assert_eq!(solo.pass(Span::seconds(2)).complaints(), [(1, ViewChangeReason::Silence)]);
}

/// ST-1.
#[test]
fn view_change_leaves_after_sync_of_its_record() {
    let (_, out) = after_leaving(1);
    assert!(!out.sends_votes_before_sync());
    let view_change = &out.view_changes()[0];
    assert!(
        out.records
            .iter()
            .any(|record| matches!(record, Record::ViewChange(logged) if logged == view_change))
    );
}

/// VC-4: a view change stops prepares and commits only.
#[test]
fn replica_executes_and_signs_checkpoints_during_view_change() {
    let (mut solo, _) = after_leaving(1);
    let out = solo.decide_up_to(8);
    assert_eq!(out.executed().len(), 8);
    assert_eq!(out.checkpoints().len(), 1);
    assert!(!solo.replica().is_active());
}

/// VC-4, VC-15: the replica repeats the same bytes to peers that lack them.
#[test]
fn view_change_is_repeated_until_view_is_entered() {
    let (mut solo, out) = after_leaving(3);
    let view_change = out.view_changes()[0].clone();
    assert_eq!(solo.status_from(2, 0, 0, 0).view_changes(), std::slice::from_ref(&view_change));
    assert_eq!(solo.status_from(2, 0, 0, 0).view_changes(), [view_change]);
    let mut has_it = solo.status(1, 0, 0);
    has_it.active = false;
    has_it.view_changes = List(vec![ReplicaId(3)]);
    assert!(solo.hear_status(2, has_it).view_changes().is_empty(), "replica 2 has it");
    solo.enter(1, Vec::new());
    assert!(solo.status_from(2, 0, 0, 0).view_changes().is_empty());
}

/// VC-6, VC-1: two view-changes of others make the replica join. With its own, these are `Q`.
#[test]
fn joins_view_change_of_weak_quorum_then_starts_timer() {
    let mut solo = Solo::new(3);
    solo.view_change_from(1, 1);
    let out = solo.view_change_from(2, 1);
    assert_eq!(out.complaints(), [(1, ViewChangeReason::Joined)]);
    let timeout = solo.replica().view_change_timeout();
    assert_eq!(solo.pass(timeout).complaints(), [(2, ViewChangeReason::Silence)]);
}

/// VC-8: all primaries are silent, and each complaint takes far longer than a trial to arrive.
#[test]
fn timeout_grows_however_slow_the_network_is_and_shrinks_afterwards() {
    // No peer sends a status here. With this interval, none counts as down.
    let settings = ReplicaSettings { status_interval: Span::seconds(100), ..Default::default() };
    let mut solo = Solo::with(7, 6, parameters(), settings);
    for (view, expected) in [(1, 1), (2, 1), (3, 1), (4, 2), (5, 2), (7, 2)] {
        solo.others_complain(view);
        let complaints = solo.pass(Span::seconds(200)).complaints();
        assert_eq!(complaints, [(view + 1, ViewChangeReason::Silence)]);
        solo.tick();
        assert_eq!(solo.replica().view_change_timeout(), Span::seconds(expected), "view {view}");
    }

    solo.enter(8, Vec::new());
    for expected in [2, 1, 1] {
        solo.pass(solo.replica().deadline().times(7));
        solo.tick();
        assert_eq!(solo.replica().view_change_timeout(), Span::seconds(expected));
    }
}

/// VC-6.
#[test]
fn replica_joins_lowest_view_of_weak_quorum() {
    let mut solo = Solo::new(3);
    assert!(solo.view_change_from(2, 9).complaints().is_empty());
    let out = solo.view_change_from(1, 5);
    assert_eq!(out.complaints(), [(5, ViewChangeReason::Joined)]);
    assert_eq!(out.view_changes()[0].body.view, View(5));
    let mut solo = Solo::of(7, 6);
    solo.view_change_from(3, 4);
    assert!(solo.view_change_from(1, 4).complaints().is_empty(), "two of three");
    assert_eq!(solo.view_change_from(2, 8).complaints(), [(4, ViewChangeReason::Joined)]);
}

/// VC-6, V1. (The primary is an exception: backups follow it out of its own view, VC-21.)
#[test]
fn view_changes_of_one_backup_move_no_replica() {
    let mut solo = Solo::new(3);
    for view in (1..50).chain([1_000_000]) {
        assert!(solo.view_change_from(1, view).complaints().is_empty());
    }
    assert_eq!(solo.view(), 0);
    assert_eq!(solo.replica().memory_usage().view_changes, 1);
    assert!(solo.pass(Span::seconds(100)).complaints().is_empty());
}

/// V1: one view-change is kept for each sender.
#[test]
fn only_highest_view_change_of_each_sender_is_kept() {
    let mut solo = Solo::new(3);
    assert_eq!(solo.view_change_from(0, 1_000_000).reject(), None);
    assert_eq!(solo.view_change_from(0, 2).reject(), Some(DropReason::OldView));
    assert_eq!(solo.view_change_from(0, 1_000_000).reject(), Some(DropReason::Duplicate));
    assert_eq!(solo.view_change_from(1, 3).complaints(), [(3, ViewChangeReason::Joined)]);
}

/// VC-5.
#[test]
fn view_change_holds_prepared_certificates_of_highest_view() {
    let mut solo = Solo::new(3);
    solo.advance_to(8);
    let batches = [solo.batch(9), solo.batch(10)];
    solo.prepare_batch(0, 9, &batches[0]);
    solo.prepare_batch(0, 10, &batches[1]);
    let certificates = vec![
        solo.prepared(0, 9, batches[0].digest(), &[1, 2]),
        solo.prepared(0, 10, batches[1].digest(), &[1, 2]),
    ];
    solo.enter(1, certificates);
    // Only number 9 is prepared again in view 1.
    let mut out = solo.prepare_from(0, 1, 9, batches[0].digest());
    out.extend(solo.prepare_from(2, 1, 9, batches[0].digest()));
    assert_eq!(out.commits().len(), 1);
    solo.restart();
    assert_eq!(solo.view(), 1);
    solo.view_change_from(0, 2);
    let out = solo.view_change_from(1, 2);
    let view_change = &out.view_changes()[0].body;
    assert_eq!(view_change.stable_seq(Seq::GENESIS), Seq(8));
    let certified: Vec<_> = view_change
        .prepared
        .iter()
        .map(|certificate| (certificate.seq(), certificate.view()))
        .collect();
    assert_eq!(certified, [(Seq(9), View(1)), (Seq(10), View(0))]);
    assert_eq!(solo.verify(PeerMessage::ViewChange(out.view_changes()[0].clone())), None);
}

/// ST-1.
#[test]
fn batches_certified_by_view_change_are_on_disk() {
    let mut solo = Solo::new(3);
    let batch = solo.batch(1);
    solo.prepare_batch(0, 1, &batch);
    solo.view_change_from(2, 1);
    let out = solo.view_change_from(1, 1);
    for certificate in &out.view_changes()[0].body.prepared {
        let holds = |record: &Record| match record {
            Record::PrePrepare(_, body) | Record::Prepared(_, body) => {
                body.as_ref().is_some_and(|batch| batch.digest() == certificate.digest())
            }
            _ => false,
        };
        assert!(solo.disk.log.iter().any(holds));
    }
    assert_eq!(out.view_changes()[0].body.prepared.len(), 1);
}

/// ST-1: otherwise, view changes and restarts between two checkpoints could fill the disks.
#[test]
fn log_has_each_prepared_certificate_once_with_its_batch() {
    let mut solo = Solo::new(3);
    let batch = solo.batch(1);
    solo.prepare_batch(0, 1, &batch);
    let certificate = solo.disk.log.iter().find_map(|record| match record {
        Record::Prepared(certificate, _) => Some(certificate.clone()),
        _ => None,
    });
    for view in 1..=2 {
        solo.enter(view, certificate.iter().cloned().collect());
        let backup = solo.backups(view).into_iter().find(|id| *id != 3).expect("a backup");
        assert_eq!(solo.prepare_from(backup, view, 1, batch.digest()).commits().len(), 1);
        solo.restart();
    }
    let recorded = solo.disk.log.iter().filter_map(|record| match record {
        Record::Prepared(certificate, batch) => Some((certificate.view().0, batch.is_some())),
        _ => None,
    });
    assert_eq!(recorded.collect::<Vec<_>>(), [(0, true), (1, true), (2, true)]);
    // It still has the batch.
    solo.commits_from(&solo.others(), 2, 1, batch.digest());
    assert_eq!(solo.executed(), 1);
}

/// VC-9: `Q` view-changes are needed, the primary's own included.
#[test]
fn new_primary_sends_new_view_only_with_quorum_of_view_changes() {
    for replicas in [4, 5, 6, 7] {
        let mut solo = Solo::of(replicas, 1);
        let others = solo.others();
        let mut out = Out::default();
        for from in &others[..solo.committee.quorum() - 2] {
            out.extend(solo.view_change_from(*from, 1));
        }
        out.extend(solo.others_complain(1));
        assert_eq!(solo.view(), 1);
        assert!(out.new_views().is_empty(), "{replicas}");
        let out = solo.view_change_from(others[solo.committee.quorum() - 2], 1);
        let new_view = &out.new_views()[0];
        assert_eq!(new_view.body.view_changes.len(), solo.committee.quorum());
        assert!(senders(&new_view.body.view_changes).contains(&1));
        assert!(solo.replica().is_active());
        assert!(out.notices.contains(&Notice::Entered(View(1))));
    }
}

#[test]
fn view_changes_for_other_views_do_not_count_for_new_view() {
    let (mut solo, _) = after_leaving(1);
    solo.view_change_from(0, 5);
    let out = solo.view_change_from(2, 1);
    assert!(out.new_views().is_empty());
    assert_eq!(solo.view_change_from(3, 1).new_views().len(), 1);
}

/// ST-1, VC-11.
#[test]
fn new_view_leaves_after_sync_of_its_record() {
    let (mut solo, _) = after_leaving(1);
    solo.view_change_from(0, 1);
    let out = solo.view_change_from(2, 1);
    assert!(!out.sends_votes_before_sync());
    let new_view = &out.new_views()[0];
    assert!(
        out.records
            .iter()
            .any(|record| matches!(record, Record::NewView(logged) if logged == new_view))
    );
    assert_eq!(solo.verify(PeerMessage::NewView(new_view.clone())), None);
}

/// VC-9.
#[test]
fn new_view_chooses_highest_certificates_and_fills_gaps_with_null() {
    let mut solo = Solo::new(2);
    let old = solo.batch(1);
    let new = solo.batch(2);
    let third = solo.batch(3);
    let in_view_0 = solo.prepared(0, 2, old.digest(), &[1, 3]);
    let in_view_1 = solo.prepared(1, 2, new.digest(), &[0, 3]);
    let later = solo.prepared(0, 4, third.digest(), &[1, 3]);
    let first = solo.view_change_with(ReplicaId(0), 2, None, vec![in_view_0, later]);
    let second = solo.view_change_with(ReplicaId(1), 2, None, vec![in_view_1]);
    solo.peer(0, PeerMessage::ViewChange(first));
    solo.peer(1, PeerMessage::ViewChange(second));
    assert_eq!(solo.view(), 2);
    let mut out = solo.peer(0, PeerMessage::Batch(new.clone()));
    assert!(out.new_views().is_empty(), "a chosen batch is missing");
    out.extend(solo.peer(0, PeerMessage::Batch(third.clone())));
    let chosen: Vec<_> = out.new_views()[0]
        .body
        .pre_prepares
        .iter()
        .map(|proposal| (proposal.body.seq, proposal.body.digest))
        .collect();
    let expected =
        [(Seq(1), NULL), (Seq(2), new.digest()), (Seq(3), NULL), (Seq(4), third.digest())];
    assert_eq!(chosen, expected);
}

/// VC-9: no batch is chosen at or below the highest stable checkpoint.
#[test]
fn new_view_starts_above_highest_stable_checkpoint() {
    let mut solo = Solo::new(1);
    let mut donor = Solo::new(2);
    donor.advance_to(8);
    let certificate = solo.certified(8, donor.state_at(8).digest());
    let low = solo.prepared(0, 3, solo.batch(3).digest(), &[2, 3]);
    let first = solo.view_change_with(ReplicaId(0), 1, None, vec![low]);
    let second = solo.view_change_with(ReplicaId(2), 1, Some(certificate), Vec::new());
    solo.peer(0, PeerMessage::ViewChange(first));
    let out = solo.peer(2, PeerMessage::ViewChange(second));
    assert!(out.new_views()[0].body.pre_prepares.is_empty());
}

/// VC-10.
#[test]
fn new_primary_leaves_out_view_change_with_unavailable_batch() {
    let mut solo = Solo::new(1);
    let withheld = solo.prepared(0, 1, Digest::of(b"unavailable"), &[2, 3]);
    let incomplete = solo.view_change_with(ReplicaId(0), 1, None, vec![withheld]);
    let mut out = solo.peer(0, PeerMessage::ViewChange(incomplete));
    out.extend(solo.view_change_from(2, 1));
    let spare = solo.view_change_with(3, 1, None, vec![solo.any_prepared(0, 2, NULL)]);
    out.extend(solo.peer(3, PeerMessage::ViewChange(spare)));
    assert!(out.new_views().is_empty());
    assert!(!out.fetches().is_empty(), "it tries to fetch the batch first");
    let out = solo.pass(Span::milliseconds(900));
    assert_eq!(senders(&out.new_views()[0].body.view_changes), [1, 2, 3]);
    assert_eq!(out.new_views()[0].body.pre_prepares[0].body.digest, NULL);
    assert_eq!(solo.view(), 1);
}

/// With this timeout, three copies of a window of certificates take too long on the slowest link.
const SHORT_TIMEOUT: Span = Span::milliseconds(100);

fn full_window(solo: &Solo) -> Vec<PreparedCertificate> {
    (1..=parameters().window).map(|seq| solo.any_prepared(0, seq, NULL)).collect()
}

/// The new primary, with the view-changes of replicas 0 and 2. Those of `large` have a full window.
fn primary_with_large_view_changes(large: &[u16]) -> (Solo, Out) {
    let settings = ReplicaSettings { view_change_timeout: SHORT_TIMEOUT, ..Default::default() };
    let mut solo = Solo::with(4, 1, parameters(), settings);
    let mut out = Out::default();
    for by in [0, 2] {
        let prepared = if large.contains(&by) { full_window(&solo) } else { Vec::new() };
        let view_change = solo.view_change_with(by, 1, None, prepared);
        out.extend(solo.peer(by, PeerMessage::ViewChange(view_change)));
    }
    (solo, out)
}

/// VC-10
#[test]
fn new_primary_does_not_wait_for_a_smaller_view_change() {
    let (_, out) = primary_with_large_view_changes(&[0]);
    assert_eq!(senders(&out.new_views()[0].body.view_changes), [0, 1, 2]);
}

/// A replica that has left for view 1 with 20 certificates. Three copies of them take 29 ms.
fn after_large_view_change(id: u16) -> (Solo, Out) {
    let settings = ReplicaSettings { view_change_timeout: SHORT_TIMEOUT, ..Default::default() };
    let mut solo = Solo::with(4, id, parameters(), settings);
    for seq in 1..=20 {
        let batch = solo.batch(seq);
        solo.prepare_batch(0, seq, &batch);
        solo.decide(0, seq, &batch);
    }
    let out = solo.others_complain(1);
    (solo, out)
}

/// TR-8
#[test]
fn large_view_change_goes_only_to_the_new_primary_and_the_complaint_to_all() {
    let (mut backup, out) = after_large_view_change(3);
    let own = PeerMessage::ViewChange(out.view_changes().remove(0));
    assert_eq!(out.view_changes().len(), 1);
    assert!(out.peers().contains(&(To::Peer(ReplicaId(1)), &own)));
    assert!(out.peers().contains(&(To::Everyone, &PeerMessage::Complaint(View(1)))));

    assert_eq!(backup.status_from(1, 0, 0, 0).view_changes().len(), 1, "it was lost");
    assert!(backup.status_from(2, 0, 0, 0).view_changes().is_empty());

    let (_, of_primary) = after_large_view_change(1);
    assert!(of_primary.view_changes().is_empty());
}

/// TR-8
#[test]
fn new_primary_may_be_silent_while_large_view_changes_and_its_new_view_travel() {
    let (mut backup, _) = after_large_view_change(3);
    assert_eq!(backup.pass(SHORT_TIMEOUT.plus(Span::milliseconds(55))).complaints(), []);
    assert_eq!(backup.pass(Span::milliseconds(10)).complaints(), [(2, ViewChangeReason::Silence)]);
}

/// TR-8, EV-1
#[test]
fn large_evidence_goes_to_one_peer_at_a_time_and_not_during_a_view_change() {
    let recipients = |out: Out| {
        let mut sent = out.peers();
        sent.retain(|(_, message)| matches!(message, PeerMessage::Evidence(_)));
        Vec::from_iter(sent.into_iter().map(|(to, _)| to))
    };
    let status_interval = Span::milliseconds(10);
    let settings = ReplicaSettings {
        view_change_timeout: SHORT_TIMEOUT,
        status_interval,
        ..Default::default()
    };
    let mut backup = Solo::with(4, 3, parameters(), settings);
    backup.enter(1, Vec::new());

    let mut out = backup.enter(1, full_window(&backup));
    out.extend(backup.others_complain(2));
    out.extend(backup.pass(SHORT_TIMEOUT));
    out.extend(backup.status_from(2, 1, 0, 0));
    assert_eq!(recipients(out), []);

    // Three copies take 72 ms.
    backup.enter(2, Vec::new());
    assert_eq!(recipients(backup.pass(Span::milliseconds(70))), [To::Peer(ReplicaId(0))]);
    assert_eq!(recipients(backup.pass(Span::seconds(1))), [To::Peer(ReplicaId(2))]);
}

/// TR-8, ST-4
#[test]
fn former_primary_is_shown_its_large_new_view_until_a_later_commit_and_view_replace_it() {
    let is_shown = |committed_in: u64, has_view_ended: bool| {
        let mut solo = Solo::new(3);
        solo.enter(1, full_window(&solo));
        solo.commit_from(1, committed_in, 1, NULL);
        if has_view_ended {
            solo.enter(2, Vec::new());
        }
        let held = solo.peer(1, PeerMessage::StartQuery(Nonce(5))).pick(|sent| match sent {
            PeerMessage::StartAnswer(answer) => Some(answer.held.clone()),
            _ => None,
        });
        held[0].iter().any(|vote| matches!(vote, SignedVote::NewView(_)))
    };

    assert!(is_shown(0, true));
    assert!(is_shown(1, false));
    assert!(!is_shown(1, true));
}

/// How long replica 2 must report that it lacks a large new-view, until this replica sends that.
fn wait_for_new_view_from(solo: &mut Solo) -> Span {
    solo.next_marker();
    let markers = List(vec![(solo.id, solo.next_marker())]);
    let status = StatusMessage { active: false, markers, ..solo.status(1, 0, 0) };
    let began = solo.now;
    while solo.peer(2, PeerMessage::Status(status.clone())).new_views().is_empty() {
        assert!(solo.now.since(began) < Span::seconds(1), "the peer is left behind");
        solo.now = solo.now.plus(Span::milliseconds(1));
    }
    solo.now.since(began)
}

/// TR-7. V8.
#[test]
fn backups_leave_the_primary_time_for_its_new_view_and_then_take_turns() {
    let (mut primary, _) = primary_with_large_view_changes(&[0, 2]);
    assert_eq!(wait_for_new_view_from(&mut primary), Span::ZERO, "its own copy is lost");

    for (id, earlier_copies) in [(3, 3), (0, 4)] {
        let mut backup = Solo::new(id);
        backup.enter(1, full_window(&backup));
        // The new-view has 12 KB.
        let one_copy = Span::milliseconds(23);

        let waited = wait_for_new_view_from(&mut backup);

        assert_eq!(waited.0 / one_copy.0, earlier_copies, "replica {id}");
    }
}

/// VC-11, EV-1. V7.
#[test]
fn second_new_view_for_one_view_is_rejected_as_evidence() {
    let mut solo = Solo::new(3);
    let digest = solo.batch(1).digest();
    solo.enter(1, Vec::new());
    let certificate = solo.prepared(0, 1, digest, &[1, 2]);
    let out = solo.enter(1, vec![certificate]);
    assert_eq!(out.reject(), Some(DropReason::OldView));
    assert!(matches!(out.evidence()[..], [Evidence::NewView(..)]));
    assert_eq!(solo.replica().memory_usage().slots, 0);
}

/// VC-11.
#[test]
fn new_view_is_recorded_before_votes_in_it() {
    let mut solo = Solo::new(3);
    let certificate = solo.prepared(0, 2, solo.batch(1).digest(), &[1, 2]);
    let out = solo.enter(1, vec![certificate]);
    assert_eq!(out.prepares()[0].digest, NULL, "the null batch at number 1 needs no fetch");
    let at = |which: fn(&Record) -> bool| out.records.iter().position(which);
    let opened = at(|record| matches!(record, Record::NewView(..)));
    let voted = at(|record| matches!(record, Record::Prepare(_)));
    assert!(opened.is_some() && opened < voted);
    assert!(!out.sends_votes_before_sync());
}

/// VC-11: this replica is behind the new-view's checkpoint, so it has no slots for the numbers up
/// to it.
#[test]
fn primary_may_propose_only_above_the_checkpoint_of_its_new_view() {
    for seq in [1, 8, 9] {
        let mut solo = Solo::new(3);
        let stable = solo.certified(8, Digest::of(b"state"));
        let view_changes = [0, 1, 2]
            .map(|by| solo.view_change_with(ReplicaId(by), 1, Some(stable.clone()), Vec::new()));
        let new_view = solo.new_view(1, view_changes.into());
        solo.peer(1, PeerMessage::NewView(new_view));
        let batch = solo.batch(1);
        let is_refused = solo.propose(1, seq, &batch).reject() == Some(DropReason::NotChosen);
        assert_eq!(is_refused, seq <= 8, "number {seq}");
    }
}

/// VC-11.
#[test]
fn rejects_other_proposals_for_numbers_chosen_by_new_view() {
    let mut solo = Solo::new(3);
    solo.advance_to(8);
    let certificate = solo.prepared(0, 10, solo.batch(10).digest(), &[1, 2]);
    solo.enter(1, vec![certificate]);
    let other = solo.batch(77);
    for seq in [9, 10] {
        let out = solo.propose(1, seq, &other);
        assert_eq!(out.reject(), Some(DropReason::Conflict), "{seq}");
        assert!(out.prepares().is_empty());
    }
    assert_eq!(solo.propose(1, 11, &other).prepares().len(), 1);
}

/// VC-12.
#[test]
fn executed_batch_is_voted_on_but_not_executed_again_in_new_view() {
    let mut solo = Solo::new(3);
    let batch = solo.batch(1);
    solo.prepare_batch(0, 1, &batch);
    solo.commits_from(&[0, 1], 0, 1, batch.digest());
    assert_eq!(solo.executed(), 1);
    let certificate = solo.prepared(0, 1, batch.digest(), &[1, 2]);
    let mut out = solo.enter(1, vec![certificate]);
    assert_eq!(out.prepares().len(), 1);
    out.extend(solo.prepare_from(0, 1, 1, batch.digest()));
    out.extend(solo.commit_from(0, 1, 1, batch.digest()));
    out.extend(solo.commit_from(1, 1, 1, batch.digest()));
    assert_eq!(out.commits().len(), 1);
    assert!(out.executed().is_empty());
    assert_eq!(solo.executed(), 1);
}

#[test]
fn missing_batch_is_fetched_from_replicas_that_prepared_it() {
    let mut solo = Solo::of(7, 6);
    let digest = solo.batch(1).digest();
    let certificate = solo.prepared(0, 1, digest, &[2, 3, 4, 5]);
    let mut out = solo.enter(1, vec![certificate]);
    out.extend(solo.pass(solo.settings.fetch_timeout.times(4)));
    let asked: Vec<_> = out
        .fetches()
        .into_iter()
        .filter(|(_, fetch)| *fetch == Fetch::Batch(digest))
        .map(|fetch| fetch.0)
        .collect();
    let holders = [0, 2, 3, 4, 5].map(|id| To::Peer(ReplicaId(id)));
    assert_eq!(asked[0], holders[0]);
    assert!(
        asked.len() >= 4 && asked.iter().take(5).all(|replica| holders.contains(replica)),
        "{asked:?}"
    );
}

/// VC-9, SY-1: the replica is in the view, but below the stable checkpoint of the new-view.
#[test]
fn replica_below_checkpoint_of_new_view_starts_state_transfer() {
    let mut solo = Solo::new(3);
    let certificate = solo.certified(40, Digest::of(b"far ahead"));
    let view_changes = [0, 1, 2]
        .map(|by| solo.view_change_with(ReplicaId(by), 1, Some(certificate.clone()), vec![]));
    let new_view = solo.new_view(1, view_changes.to_vec());
    solo.peer(1, PeerMessage::NewView(new_view));
    assert_eq!(solo.view(), 1);
    let out = solo.pass(Span::seconds(1));
    assert!(out.fetches().iter().any(|(_, fetch)| *fetch == Fetch::Decided(Seq(1))));
    assert!(out.complaints().is_empty());
    for from in [0, 1, 2] {
        solo.peer(from, PeerMessage::Stable(certificate.clone()));
    }
    assert!(solo.replica().is_in_transfer());
}

#[test]
fn waiting_requests_go_to_new_primary_with_new_timer() {
    let mut solo = with_waiting_request(3);
    let timeout = solo.replica().view_change_timeout();
    solo.pass(Span(timeout.0 - 1));
    let out = solo.enter(1, Vec::new());
    let out = solo.fetch_offers(out);
    assert_eq!(out.relays().len(), 1);
    assert_eq!(out.relays()[0].0, To::Peer(ReplicaId(1)));
    let timeout = solo.replica().view_change_timeout();
    assert!(solo.pass(Span(timeout.0 - 1)).complaints().is_empty());
    assert_eq!(solo.pass(Span(1)).complaints(), [(2, ViewChangeReason::Silence)]);
}

/// The replica knows the request only from a pre-prepare of the old view.
#[test]
fn undecided_requests_go_to_new_primary() {
    let mut solo = Solo::new(3);
    let batch = solo.batch(1);
    solo.propose(0, 1, &batch);
    let out = solo.enter(1, Vec::new());
    let out = solo.fetch_offers(out);
    assert_eq!(out.relays(), [(To::Peer(ReplicaId(1)), solo.write(0, 1))]);
}

/// VC-13.
#[test]
fn new_view_alone_moves_replica_to_later_view() {
    let mut solo = Solo::new(3);
    solo.enter(6, Vec::new());
    assert_eq!(solo.view(), 6);
    assert!(solo.replica().is_active());
    let batch = solo.batch(1);
    assert_eq!(solo.propose(6, 1, &batch).prepares().len(), 1);
}

/// VC-13.
#[test]
fn votes_and_statuses_of_higher_view_move_no_replica() {
    let mut solo = Solo::new(3);
    let batch = solo.batch(1);
    solo.propose(1, 1, &batch);
    for by in [0, 1, 2] {
        solo.commit_from(by, 1, 1, batch.digest());
        solo.status_from(by, 1, 0, 0);
    }
    assert_eq!(solo.view(), 0);
    assert_eq!(solo.executed(), 0);
    let out = solo.propose(0, 1, &batch);
    assert_eq!(out.prepares().len(), 1, "it still votes in view 0");
}

/// VC-15.
#[test]
fn new_view_is_sent_to_peer_in_earlier_view() {
    let mut solo = Solo::new(3);
    solo.enter(1, Vec::new());
    assert_eq!(solo.status_from(2, 0, 0, 0).new_views().len(), 1);
    assert_eq!(solo.status_from(2, 1, 0, 0).new_views().len(), 0);
    let mut fetch = || solo.peer(2, PeerMessage::Fetch(Fetch::NewView(View(1)))).new_views().len();
    assert_eq!([fetch(), fetch()], [1, 0], "the first copy may be on its way");
    let out = solo.peer(2, PeerMessage::Fetch(Fetch::NewView(View(2))));
    assert_eq!(out.reject(), Some(DropReason::NotHere));
}

/// VC-15.
#[test]
fn backup_repeats_votes_that_peer_lacks() {
    let mut solo = Solo::new(1);
    let batch = solo.batch(1);
    solo.prepare_batch(0, 1, &batch);
    solo.now = solo.now.plus(solo.settings.status_interval);
    let sent = |solo: &mut Solo, state: SlotStatus| {
        let message = status_with_slots(solo, &[state]);
        let out = solo.hear_status(2, message);
        assert!(out.proposals().is_empty());
        assert!(out.peers().iter().all(|(to, _)| *to == To::Peer(ReplicaId(2))));
        (out.prepares().len(), out.commits().len())
    };
    assert_eq!(sent(&mut solo, SlotStatus::Empty), (1, 1));
    assert_eq!(sent(&mut solo, SlotStatus::Proposed), (1, 1));
    assert_eq!(sent(&mut solo, SlotStatus::Prepared), (0, 1));
    assert_eq!(sent(&mut solo, SlotStatus::Decided), (0, 0));
}

/// VC-15.
#[test]
fn primary_repeats_proposal_that_peer_lacks() {
    let mut solo = Solo::new(0);
    let first = solo.submit_write(0, 1).proposals();
    solo.now = solo.now.plus(solo.settings.status_interval);
    let message = status_with_slots(&solo, &[]);
    assert_eq!(solo.hear_status(2, message).proposals(), first);
    let message = status_with_slots(&solo, &[SlotStatus::Proposed]);
    assert!(solo.hear_status(2, message).proposals().is_empty());
}

/// VC-15.
#[test]
fn votes_are_repeated_only_to_peers_in_same_view() {
    let mut solo = Solo::new(1);
    let batch = solo.batch(1);
    solo.prepare_batch(0, 1, &batch);
    solo.now = solo.now.plus(solo.settings.status_interval);
    let mut changing = solo.status(0, 0, 0);
    changing.active = false;
    assert!(solo.hear_status(2, changing).prepares().is_empty());
    assert!(solo.status_from(2, 3, 0, 0).prepares().is_empty());
}

/// VC-15: above `h` the replica repeats its own vote. To a peer below `h` it sends the
/// certificate.
#[test]
fn checkpoint_votes_and_certificates_are_repeated() {
    let mut solo = Solo::new(1);
    solo.decide_up_to(8);
    let vote = solo.status_from(2, 0, 0, 8).checkpoints();
    assert_eq!(vote.iter().map(|vote| vote.seq.0).collect::<Vec<_>>(), [8]);
    solo.stabilise(8);
    let out = solo.status_from(2, 0, 0, 8);
    assert!(out.checkpoints().is_empty());
    assert_eq!(out.count(|message| matches!(message, PeerMessage::Stable(_))), 1);
    let out = solo.status_from(2, 0, 8, 8);
    assert!(out.peers().is_empty());
}

/// A replica that has received a request of client 3.
fn with_waiting_request(id: u16) -> Solo {
    let mut solo = Solo::new(id);
    solo.submit_write(3, 1);
    solo
}

/// A replica with a waiting request that has asked for view 1.
fn after_leaving(id: u16) -> (Solo, Out) {
    let mut solo = with_waiting_request(id);
    let out = solo.others_complain(1);
    (solo, out)
}

/// The senders of these view-changes.
fn senders(view_changes: &[Signed<ViewChange>]) -> Vec<u16> {
    view_changes.iter().map(|view_change| view_change.body.by.0).collect()
}

/// A status with these states of the numbers above the stable checkpoint.
fn status_with_slots(solo: &Solo, states: &[SlotStatus]) -> quorate_message::StatusMessage {
    let mut status = solo.status(0, 0, 0);
    status.slots = List(states.to_vec());
    status
}

/// VC-8: a faulty primary has kept some decisions to itself, and lets one of them through now and
/// then while its correct successors lack a quorum. If that counted as their progress, the timeout
/// would never grow, and their views would stay too short for ever.
#[test]
fn batches_of_earlier_views_do_not_hide_a_stall() {
    let mut solo = Solo::new(3);
    let timeout = solo.replica().view_change_timeout();
    let batches = Vec::from_iter((1..=4).map(|seq| (seq, solo.batch(seq))));
    let prepared = batches.iter().map(|(seq, batch)| solo.any_prepared(0, *seq, batch.digest()));
    let prepared = Vec::from_iter(prepared);
    solo.submit_write(1, 1);

    for (view, withheld) in (1..).zip(batches.chunks(2)) {
        solo.others_complain(view);
        solo.enter(view, prepared.clone());
        for (seq, batch) in withheld {
            for _ in 0..8 {
                solo.others_send_status(view, solo.executed());
                solo.pass(Span(timeout.0 / 5));
            }
            assert_eq!(solo.decide(0, *seq, batch).executed(), [*seq]);
        }
    }
    solo.others_complain(3);
    assert_eq!(solo.replica().view_change_timeout(), timeout.times(2));
}
