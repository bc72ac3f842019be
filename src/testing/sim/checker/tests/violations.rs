//! At least one way to break each invariant.

use super::*;
use quorate_core::invariants::{Inspection, Invariants};
use quorate_kv::LeaseId;

type Violate = fn(&mut Checker);

/// Violations, each with the invariant that the checker must report.
pub(super) const VIOLATIONS: &[(&str, Invariant, Violate)] = &[
    ("two decisions for one number", Invariant::Agreement, |checker| {
        checker.record_decision(r(0), Seq(1), A);
        checker.record_decision(r(1), Seq(1), B);
    }),
    ("a possible second decision", Invariant::Agreement, |checker| {
        record_sent(checker, &commit(0, 0, 1, A));
        checker.record_decision(r(1), Seq(1), B);
        checker.check_second_quorum(r(0), 0, 0);
        assert!(checker.violation.is_none(), "one correct replica may stay in an old view");
        checker.check_second_quorum(r(2), 0, 0);
    }),
    ("a lease that ends too early", Invariant::Time, |checker| {
        checker.require_lease(LeaseId(100), Instant(0));
    }),
    ("two states at one number", Invariant::Agreement, |checker| {
        checker.check_state(r(0), Seq(4), A);
        checker.check_state(r(1), Seq(4), B);
    }),
    ("a diverged replica", Invariant::Agreement, |checker| {
        checker.check_notice(r(0), &Notice::Diverged { seq: Seq(4), certified: A, own: B });
    }),
    ("an unsigned request", Invariant::Validity, |checker| {
        accept_batch(checker, 0, vec![BatchItem::Request(put(1))]);
    }),
    ("a request with a wrong signature", Invariant::Validity, |checker| {
        let mut request = put(1);
        checker.record_request(&request.body);
        request.signature.0[0] ^= 1;
        accept_batch(checker, 0, vec![BatchItem::Request(request)]);
    }),
    ("a batch that no replica sent", Invariant::Validity, |checker| {
        checker.check_batch(r(0), Epoch::FIRST, A);
    }),
    ("a batch with a repeated request", Invariant::Validity, |checker| {
        let request = put(1);
        checker.record_request(&request.body);
        accept_batch(
            checker,
            0,
            vec![BatchItem::Request(request.clone()), BatchItem::Request(request)],
        );
    }),
    ("a batch with too many items", Invariant::Validity, |checker| {
        let requests: Vec<_> = (1..4).map(put).collect();
        for request in &requests {
            checker.record_request(&request.body);
        }
        accept_batch(checker, 0, requests.into_iter().map(BatchItem::Request).collect());
    }),
    ("a voting key that the replica did not announce", Invariant::Validity, |checker| {
        accept_batch(checker, 1, vec![BatchItem::NextKey(next_key(1, true))]);
    }),
    ("a request executed twice", Invariant::Validity, |checker| {
        execute_put(checker);
        let mut summary = checker.replay.summary(1).cloned().expect("executed");
        summary.sessions[0].1.clear();
        checker.inspections.latest_clock = Timestamp(1_000);
        checker.check_summary(r(0), 1, &summary);
    }),
    ("wrong data", Invariant::Validity, |checker| {
        execute_put(checker);
        checker.compare_content(r(0), 1, &nothing().to_bytes());
    }),
    ("two conflicting votes", Invariant::Honesty, |checker| {
        checker.contents.checked.extend([A, B]);
        let first = prepare(1, 0, 1, A);
        let second = prepare(1, 0, 1, B);
        let records = [prepare_record(&first), prepare_record(&second)];
        send(checker, 1, &first, &records);
        send(checker, 1, &second, &records);
    }),
    ("a new vote after a view-change", Invariant::Honesty, |checker| {
        sign_as_step(checker, 1, PeerMessage::ViewChange(view_change(1, 1)));
        sign_as_step(checker, 1, prepare(1, 0, 1, A));
    }),
    ("a new vote after a sent view-change and a restart", Invariant::Honesty, |checker| {
        let left = PeerMessage::ViewChange(view_change(1, 1));
        sign_as_step(checker, 1, left.clone());
        record_sent(checker, &left);
        restart(checker, 1, 0);
        sign_as_step(checker, 1, prepare(1, 0, 1, A));
    }),
    ("a view-change without the certificate of a commit", Invariant::Honesty, |checker| {
        for vote in &votes_in(Epoch::FIRST, &commit(1, 0, 1, A)) {
            checker.ledger.record_sent(vote).expect("no conflicting vote");
        }
        let left = view_change(1, 1);
        let records = [Record::ViewChange(left.clone())];
        send(checker, 1, &PeerMessage::ViewChange(left), &records);
    }),
    ("a rollback reported for an intact disk", Invariant::Honesty, |checker| {
        checker.check_notice(r(0), &Notice::RolledBack);
    }),
    ("a decision with too few commits", Invariant::Certificates, |checker| {
        record_signed(checker, &commit(0, 0, 1, A));
        checker.check_commit_quorum(r(0), 0, 1, A);
    }),
    ("an unsigned stable checkpoint", Invariant::Certificates, |checker| {
        checker.check_checkpoint_quorum(r(0), 4, A);
    }),
    ("a view with too few view-changes", Invariant::Certificates, |checker| {
        view_changes_of(checker, &[0]);
        checker.check_view_change_quorum(r(0), 1);
    }),
    ("a certificate with too few members", Invariant::Certificates, |checker| {
        record_commits(checker, 0..3);
        checker.check_claim(r(0), &claim(&[0, 1]), 3);
    }),
    ("a certificate with a repeated member", Invariant::Certificates, |checker| {
        record_commits(checker, 0..3);
        checker.check_claim(r(0), &claim(&[0, 1, 1]), 3);
    }),
    ("a certificate with a member that did not sign", Invariant::Certificates, |checker| {
        record_commits(checker, 0..2);
        checker.check_claim(r(0), &claim(&[0, 1, 2]), 3);
    }),
    ("a certificate with an unlisted member", Invariant::Certificates, |checker| {
        record_commits(checker, 0..2);
        checker.check_claim(r(0), &claim(&[0, 1, 9]), 3);
    }),
    ("a new-view with too few view-changes", Invariant::Certificates, |checker| {
        let view_changes = view_changes_of(checker, &[0, 1]);
        checker.check_new_view(r(0), Epoch::FIRST, &new_view(view_changes, vec![]));
    }),
    ("a new-view with an unsigned view-change", Invariant::Certificates, |checker| {
        let mut view_changes = view_changes_of(checker, &[0, 1]);
        view_changes.push(view_change(2, 1));
        checker.check_new_view(r(0), Epoch::FIRST, &new_view(view_changes, vec![]));
    }),
    ("a new-view with a wrong batch", Invariant::Certificates, |checker| {
        let view_changes = view_changes_of(checker, &[0, 1, 2]);
        checker.check_new_view(r(0), Epoch::FIRST, &new_view(view_changes, vec![A]));
    }),
    ("two configurations of an epoch", Invariant::Agreement, |checker| {
        checker.check_epoch(r(0), Epoch(1), second_epoch());
        checker.check_epoch(r(2), Epoch(1), EpochFacts { id: SigningDomain(B), ..second_epoch() });
    }),
    ("an epoch that begins without a lost disk", Invariant::Validity, |checker| {
        execute_next_keys(checker, false, 12);
        checker.check_epoch(r(0), Epoch(1), second_epoch());
    }),
    ("an epoch that begins too early", Invariant::Validity, |checker| {
        execute_next_keys(checker, true, 12);
        checker.check_epoch(r(0), Epoch(1), second_epoch_from(8, key_in_second_epoch));
    }),
    ("an epoch without an announced key", Invariant::Validity, |checker| {
        execute_next_keys(checker, true, 12);
        let old_key = |id| genesis().replicas[usize::from(id)];
        checker.check_epoch(r(0), Epoch(1), second_epoch_from(12, old_key));
    }),
    ("an epoch without the commanded parameters", Invariant::Validity, |checker| {
        execute_command(checker, set_window(), 12);
        checker.check_epoch(r(0), Epoch(1), second_epoch());
    }),
    ("an epoch with a removed member", Invariant::Validity, |checker| {
        let mut facts = second_epoch();
        facts.configuration.members.0.pop();
        facts.id = id_of(&facts.configuration);
        execute_next_keys(checker, true, 12);
        checker.check_epoch(r(0), Epoch(1), facts);
    }),
    ("a vote for a number after the end of its epoch", Invariant::Honesty, |checker| {
        execute_next_keys(checker, true, 2);
        let votes = votes_in(Epoch::FIRST, &prepare(2, 0, 13, A));
        checker.check_epoch_of_vote(&votes[0], Epoch::FIRST);
    }),
    ("a vote in an epoch that has ended", Invariant::Honesty, |checker| {
        let votes = votes_in(Epoch::FIRST, &prepare(2, 0, 1, A));
        checker.check_epoch_of_vote(&votes[0], Epoch(1));
    }),
    ("a start in an earlier epoch than that of a vote", Invariant::Durability, |checker| {
        let votes = votes_in(Epoch(1), &prepare(2, 0, 13, A));
        checker.record_epoch_of_sent(&votes[0]);
        checker.check_restored_epoch(r(2));
    }),
    ("a vote after only one start answer", Invariant::Certificates, |checker| {
        checker.record_start_answer(r(1), r(0));
        checker.check_start_answers(r(1));
    }),
    ("a vote that is not written", Invariant::Durability, |checker| {
        let said = Outgoing::Peer(To::Everyone, Epoch::FIRST, Box::new(prepare(1, 0, 1, A)));
        checker.check_votes_written(r(1), [&said].into_iter(), &[], Epoch::FIRST);
    }),
    ("a vote reservation above the window", Invariant::Bounds, |checker| {
        checker.check_reserved_range(r(1), 0, 8, (0, 9));
    }),
    ("a vote reservation in another view", Invariant::Bounds, |checker| {
        checker.check_reserved_range(r(1), 0, 8, (1, 8));
    }),
    ("a primary that gives up its view without a reservation", Invariant::Progress, |checker| {
        checker.check_reserved_range(r(0), 0, 8, (0, 4));
        checker.record_observation(r(0), Observation { executed: 4, ..Observation::default() });
        checker.check_abdication(r(0), 0);
    }),
    ("a backup that gives up a view as its primary", Invariant::Progress, |checker| {
        checker.check_reserved_range(r(1), 0, 8, (0, 4));
        checker.check_abdication(r(1), 0);
    }),
    ("a backup that follows a primary which stays", Invariant::FalseAccusation, |checker| {
        checker.check_complaint(r(1), 0, 1, ViewChangeReason::PrimaryResigned);
    }),
    ("a replica that joins the faulty ones alone", Invariant::FalseAccusation, |checker| {
        checker.check_complaint(r(1), 0, 1, ViewChangeReason::Joined);
    }),
    ("a replica that leaves its view alone", Invariant::Certificates, |checker| {
        checker.check_complaint(r(1), 0, 1, ViewChangeReason::Silence);
        checker.check_complaint_quorum(r(1), 1);
    }),
    ("a term without an end", Invariant::Progress, |checker| {
        for seconds in 0..200 {
            let seen = Observation { executed: seconds, is_content: true, ..waiting(seconds) };
            checker.check_term(r(1), &seen);
        }
    }),
    ("a replica that ignores a rolled-back disk", Invariant::Honesty, |checker| {
        let votes = votes_in(Epoch::FIRST, &prepare(1, 0, 1, A));
        checker.fail_ignored_rollback(r(1), &votes[0]);
    }),
    ("evidence lost at a restart", Invariant::Durability, |checker| {
        send(checker, 1, &PeerMessage::Evidence(evidence(3, B)), &[]);
        checker.check_restored_evidence(r(1), &[]);
    }),
    ("a sent vote that is not on disk", Invariant::Durability, |checker| {
        checker.contents.checked.insert(A);
        send(checker, 1, &prepare(1, 0, 1, A), &[]);
    }),
    ("a sent commit whose certificate is not on disk", Invariant::Durability, |checker| {
        send(checker, 1, &commit(1, 0, 1, A), &[prepare_record(&prepare(1, 0, 1, A))]);
    }),
    ("a sent vote whose new-view is not on disk", Invariant::Durability, |checker| {
        checker.contents.checked.insert(A);
        let vote = prepare(2, 1, 1, A);
        send(checker, 2, &vote, &[prepare_record(&vote)]);
    }),
    ("a sent view-change that is not on disk", Invariant::Durability, |checker| {
        send(checker, 1, &PeerMessage::ViewChange(view_change(1, 1)), &[]);
    }),
    ("a sent checkpoint whose state is not on disk", Invariant::Durability, |checker| {
        let body = Checkpoint { seq: Seq(4), digest: A, by: r(1) };
        let vote = sign(body);
        let records = [Record::Checkpoint(vote.clone())];
        send(checker, 1, &PeerMessage::Checkpoint(vote), &records);
    }),
    ("a skipped sequence number", Invariant::Monotony, |checker| {
        checker.check_execution(r(0), Seq(2), NULL);
    }),
    ("a decreasing view", Invariant::Monotony, |checker| {
        checker.record_observation(r(0), Observation { view: 2, ..Observation::default() });
        checker.record_observation(r(0), Observation { view: 1, ..Observation::default() });
    }),
    ("a decreasing stable checkpoint", Invariant::Monotony, |checker| {
        checker.record_observation(r(0), Observation { stable: 8, ..Observation::default() });
        checker.record_observation(r(0), Observation { stable: 4, ..Observation::default() });
    }),
    ("a wrong agreed time", Invariant::Time, |checker| {
        execute_put(checker);
        checker.inspections.latest_clock = Timestamp(1_000);
        let mut summary = checker.replay.summary(1).cloned().expect("executed");
        summary.time.0 += 1;
        checker.check_summary(r(0), 1, &summary);
    }),
    ("an agreed time ahead of all clocks", Invariant::Time, |checker| {
        checker.cluster.tolerance = 10;
        checker.inspections.latest_clock = Timestamp(500);
        execute_put(checker);
        let summary = checker.replay.summary(1).cloned().expect("executed");
        checker.check_summary(r(0), 1, &summary);
    }),
    ("a wrong reply", Invariant::Clients, |checker| {
        execute_put(checker);
        checker.check_answer(r(0), 1, PROCESS, &reply("a lie"));
    }),
    ("a result of another session accepted by a client", Invariant::Clients, |checker| {
        execute_put(checker);
        let mut again = put(2).body;
        again.session.valid_from = Seq(2);
        sign_put(checker, &again);
        accept_put_result(checker);
    }),
    ("an operation signed for a second session", Invariant::Clients, |checker| {
        execute_put(checker);
        let mut again = put(1).body;
        again.session.valid_from = Seq(2);
        checker.check_signed_once(&again);
    }),
    ("an operation signed for a second number", Invariant::Clients, |checker| {
        execute_put(checker);
        checker.check_signed_once(&put(2).body);
    }),
    ("an operation executed twice", Invariant::Validity, |checker| {
        execute_put(checker);
        checker.replay.executions.entry(PROCESS).or_default().push((1, 0));
        checker.check_executed_once();
    }),
    ("a false report of an expiry", Invariant::Clients, |checker| {
        execute_put(checker);
        let expired = ToClient::Refused(Epoch::FIRST, RequestNumber(1), SessionRefusal::Expired);
        checker.check_answer(r(0), 1, PROCESS, &expired);
    }),
    ("a result older than its request", Invariant::Clients, |checker| {
        execute_put(checker);
        checker.traffic.highest_learned = 1;
        accept_put_result(checker);
    }),
    ("one result accepted for two operations", Invariant::Clients, |checker| {
        execute_put(checker);
        accept_put_result(checker);
        assert_eq!(checker.violation, None);
        checker.traffic.highest_learned = 0;
        accept_put_result(checker);
    }),
    ("a correct result from one member and an outsider", Invariant::Clients, |checker| {
        execute_put(checker);
        accept_put_result_of(checker, &[0, 9]);
    }),
    ("a verified prepare of the primary", Invariant::Certificates, |checker| {
        checker.check_verified(r(2), Epoch::FIRST, &prepare(1, 0, 1, A));
        assert_eq!(checker.violation, None);
        checker.check_verified(r(2), Epoch::FIRST, &prepare(0, 0, 1, A));
    }),
    ("a compaction that loses a sent vote", Invariant::Durability, |checker| {
        checker.contents.checked.insert(A);
        let vote = prepare(1, 0, 1, A);
        send(checker, 1, &vote, &[prepare_record(&vote)]);
        checker.record_compaction(r(1), 0);
        assert_eq!(checker.violation, None);
        checker.check_promises(r(1), || OnDisk::of_log(&[]));
    }),
    ("a wrong read", Invariant::Clients, |checker| {
        execute_put(checker);
        let get = Blob::from(KvOperation::get(b"key").to_bytes());
        let read = Ticket::Read(RequestNumber(1));
        checker.record_submission(PROCESS, read, vec![get.clone()]);
        let result = Blob::from(nothing().to_bytes());
        let answer = ToClient::ReadAnswer {
            number: RequestNumber(1),
            epoch: Epoch::FIRST,
            operation: Digest::of(&get),
            result,
            changed: Seq(0),
        };
        checker.check_answer(r(0), 1, PROCESS, &answer);
    }),
    ("a read answered by a replica that may not vote", Invariant::Clients, |checker| {
        checker.check_may_answer_reads(r(0), 4, false);
    }),
    ("a read answered from an older state than before", Invariant::Clients, |checker| {
        checker.record_executed(r(0), 8);
        restart(checker, 0, 4);
        checker.check_may_answer_reads(r(0), 4, true);
    }),
    ("a read answered before a decided batch is executed", Invariant::Clients, |checker| {
        for id in 0..2 {
            record_sent(checker, &commit(id, 0, 5, A));
        }
        ask_and_answer(checker, 4);
    }),
    ("a wrong bound for born", Invariant::Clients, |checker| {
        execute_put(checker);
        let executed = Seq(1);
        let bound = Seq(1);
        let nonce = Nonce(1);
        let epoch = Epoch::FIRST;
        let view = View(0);
        let answer = ToClient::Session { nonce, epoch, executed, bound, view };
        checker.check_answer(r(0), 1, PROCESS, &answer);
    }),
    ("a wrong result accepted by a client", Invariant::Clients, |checker| {
        execute_put(checker);
        let ticket = Ticket::Submitted(1);
        let operations = put(1).body.operations.to_vec();
        checker.record_submission(PROCESS, ticket, operations);
        let done = Done { seq: Seq(1), result: Blob::from("a lie") };
        checker.check_outcome(PROCESS, ticket, &TicketOutcome::Done(vec![done]));
    }),
    ("a history that is not linearizable", Invariant::Clients, |checker| {
        let seen = Action::Get(Some(Some(Blob::from("never written"))));
        let event = Event { action: seen, asked: Instant(0), answered: Some(Instant(1)) };
        checker.histories.insert(Blob::from("key"), vec![event]);
        checker.judge_histories();
    }),
    ("a collection above its limit", Invariant::Bounds, |checker| {
        let inspection =
            |inspection: &mut Inspection| inspection.at_most("slots", 9, inspection.scale.window);
        checker.inspect_component(r(0), &Component(inspection));
    }),
    ("a count that has drifted", Invariant::Bounds, |checker| {
        checker.inspect_component(
            r(0),
            &Component(|inspection| inspection.recounted("the bytes", 10, 9)),
        );
    }),
    ("a vote above the window", Invariant::Bounds, |checker| {
        for vote in &votes_in(Epoch::FIRST, &prepare(1, 0, 9, A)) {
            checker.check_window(vote);
        }
    }),
    ("a log that is not truncated", Invariant::Bounds, |checker| {
        checker.contents.checked.insert(A);
        let stable = stable_at(12);
        let old = (1..8).flat_map(|seq| (0..3).map(move |view| prepare(1, view, seq, A)));
        let records: Vec<Record> = old.map(|vote| prepare_record(&vote)).chain([stable]).collect();
        send(checker, 1, &prepare(1, 0, 1, A), &records);
    }),
    ("a backup that never suspects an idle primary", Invariant::Progress, |checker| {
        for seconds in 0..30 {
            checker.check_wait(r(1), &waiting(seconds));
        }
    }),
    ("a working primary that is suspected", Invariant::Progress, |checker| {
        checker.expect_stable_primaries([r(0), r(1), r(2)].into());
        for id in 0..3 {
            checker.record_entered_view(r(id), 4);
        }
        checker.check_complaint(r(2), 4, 5, ViewChangeReason::Silence);
    }),
    ("a correct primary accused of a proven fault", Invariant::FalseAccusation, |checker| {
        checker.check_complaint(r(2), 4, 5, ViewChangeReason::ProvenFaulty);
    }),
    (
        "a proven-faulty primary left although it must be kept",
        Invariant::FalseAccusation,
        |checker| {
            checker.allow_faulty_primaries();
            checker.check_complaint(r(2), 3, 4, ViewChangeReason::ProvenFaulty);
        },
    ),
    ("a skipped correct primary", Invariant::FalseAccusation, |checker| {
        checker.check_complaint(r(2), 3, 5, ViewChangeReason::Silence);
    }),
    ("a client without an answer", Invariant::Progress, |checker| {
        checker.fail_progress("c0 waits".to_string());
    }),
    ("evidence against a correct replica", Invariant::FalseAccusation, |checker| {
        checker.check_evidence(r(0), &evidence(1, B));
    }),
    ("evidence without a conflict", Invariant::FalseAccusation, |checker| {
        checker.check_evidence(r(0), &evidence(3, A));
    }),
    ("evidence with a wrong signature", Invariant::FalseAccusation, |checker| {
        let Evidence::Prepare(first, mut second) = evidence(3, B) else { return };
        second.signature.0[0] ^= 1;
        checker.check_evidence(r(0), &Evidence::Prepare(first, second));
    }),
];

/// A component with these invariants.
struct Component(fn(&mut Inspection));

impl Invariants for Component {
    fn check_invariants(&self, inspection: &mut Inspection) {
        self.0(inspection);
    }
}
