//! Normal case: rules NC-1 to NC-13.

use quorate_core::types::{ReplicaId, RequestNumber, Seq, Span, Timestamp, View};
use quorate_message::batch::NULL;
use quorate_message::{
    Author, Batch, BatchItem, DropReason, Evidence, Fetch, Parameters, PeerMessage, PrePrepare,
    Signed,
};
use quorate_replica::{Record, ReplicaSettings, To};
use world::cluster::Cluster;
use world::parameters;
use world::solo::{Out, Solo, put};

#[test]
fn backup_forwards_request_to_primary_and_waits_for_it() {
    let mut solo = Solo::new(1);
    let request = solo.write(0, 1);
    let out = solo.submit(&request);
    assert_eq!(out.relays(), []);
    let out = solo.fetch_offers(out);
    assert_eq!(out.relays(), [(To::Peer(ReplicaId(0)), request)]);
    assert_eq!(solo.replica().memory_usage().waiting, 1);
}

#[test]
fn primary_proposes_single_request_at_once() {
    let mut solo = Solo::new(0);
    let request = solo.write(0, 1);
    let out = solo.submit(&request);
    let proposals = out.proposals();
    assert_eq!(proposals.len(), 1);
    assert_eq!(proposals[0].0, Seq(1));
    assert_eq!(proposals[0].1.items(), [BatchItem::Request(request)]);
}

/// The primary has at most `pipeline` undecided proposals. Requests that come then wait for the
/// next batch.
#[test]
fn requests_beyond_pipeline_depth_share_next_batch() {
    let mut solo = Solo::new(0);
    let depth = solo.settings.pipeline;
    let out = submit_many(&mut solo, depth + 3, &put("a", "b"));
    assert_eq!(out.proposals().len() as u64, depth);
    let batch = out.proposals()[0].1.clone();
    let out = solo.decide(0, 1, &batch);
    assert_eq!(out.executed(), [1]);
    let later = out.proposals();
    assert_eq!(later.len(), 1, "one proposal was decided");
    assert_eq!(later[0].1.items().len(), 3, "all waiting requests are in one batch");
}

/// NC-3: the undecided proposals have at most the bytes of two full batches, or slightly more.
#[test]
fn requests_beyond_undecided_bytes_limit_share_next_batch() {
    let parameters = Parameters { batch_bytes: 9_000, bundle_bytes: 2_000, ..parameters() };
    let settings =
        ReplicaSettings { pipeline: 20, eager_batches: 20, ..ReplicaSettings::default() };
    let mut solo = Solo::with(4, 0, parameters, settings);
    let out = submit_many(&mut solo, 11, &put("a", &"b".repeat(1_900)));
    assert_eq!(out.proposals().len(), 9, "eight proposals were below the limit");
    let batch = out.proposals()[0].1.clone();
    let out = solo.decide(0, 1, &batch);
    assert_eq!(out.proposals().len(), 1, "one proposal was decided");
    assert_eq!(out.proposals()[0].1.items().len(), 2);
}

/// With `eager_batches: 1`, a second small batch waits until the first is decided.
#[test]
fn small_batch_waits_for_decision_of_eager_batches() {
    let settings = ReplicaSettings { pipeline: 8, eager_batches: 1, ..ReplicaSettings::default() };
    let mut solo = Solo::with(4, 0, parameters(), settings);
    let out = submit_many(&mut solo, 3, &put("a", "b"));
    assert_eq!(out.proposals().len(), 1, "only the first request is proposed at once");
    let first = out.proposals()[0].1.clone();
    let out = solo.decide(0, 1, &first);
    assert_eq!(out.proposals().len(), 1, "the other requests follow in one batch");
    assert_eq!(out.proposals()[0].1.items().len(), 2);
}

/// Batches that wait for the network do not hold up the next ones. Batches that only queue up do.
#[test]
fn distant_primary_has_more_small_batches_in_progress() {
    for (durations, in_progress) in [([30, 30], 6), ([2, 30], 1), ([30, 2], 1)] {
        let settings =
            ReplicaSettings { pipeline: 8, eager_batches: 1, ..ReplicaSettings::default() };
        let mut solo = Solo::with(4, 0, parameters(), settings);
        for (number, duration) in (1..).zip(durations) {
            let proposals = solo.submit_write(0, number).proposals();
            solo.pass(Span::milliseconds(duration));
            solo.decide(0, number, &proposals[0].1);
        }
        let proposals = (3..12).map(|number| solo.submit_write(0, number).proposals().len());
        assert_eq!(proposals.sum::<usize>(), in_progress, "{durations:?}");
    }
}

/// With 40 clients, a second small batch may follow the first. With 200, the second batch waits until
/// it serves half of them, although no single batch has served that many before. That does not apply
/// if agreement is slow even without load, because the replicas are far apart.
#[test]
fn second_batch_waits_for_half_of_many_active_clients() {
    for (clients, agreement_ms, expected) in
        [(40, 1, vec![1, 1]), (200, 1, vec![1, 100]), (200, 6, vec![1, 1, 64, 64, 64])]
    {
        let settings = ReplicaSettings { batching_delay: Span::ZERO, ..ReplicaSettings::default() };
        let mut solo = Solo::stopped(0, Cluster::new(4, clients, parameters()), settings);
        solo.restart();
        let first = solo.submit_write(0, 1).proposals();
        solo.pass(Span::milliseconds(agreement_ms));
        solo.decide(0, 1, &first[0].1);
        let requests = Vec::from_iter((0..clients).map(|client| solo.write(client, 2)));
        for (seq, quarter) in (2..).zip(requests.chunks(requests.len() / 4)) {
            solo.decide_requests(seq, &Vec::from_iter(quarter));
        }

        let proposals = (0..clients).flat_map(|id| solo.submit_write(id, 3).proposals());
        let sizes = Vec::from_iter(proposals.map(|(_, batch)| batch.items().len()));
        assert_eq!(sizes, expected, "{clients} clients, {agreement_ms} ms");
    }
}

/// After a decision, the next batch waits until as many clients have asked as before.
#[test]
fn next_batch_waits_for_expected_number_of_clients() {
    let mut solo = primary_after_one_batch(Span::milliseconds(5), Span::seconds(1));
    let proposals = solo.submit_write(0, 2).proposals();
    assert_eq!(proposals.len(), 1);
    assert_eq!(proposals[0].1.items().len(), 3);
}

/// The delay is at most the duration of the last agreement, and at most the configured maximum.
#[test]
fn batching_delay_is_limited_by_agreement_time_and_setting() {
    for (duration, max, delay) in [(5, 1_000, 5), (50, 20, 20)] {
        let mut solo =
            primary_after_one_batch(Span::milliseconds(duration), Span::milliseconds(max));
        assert!(solo.pass(Span::milliseconds(delay - 1)).proposals().is_empty());
        let proposals = solo.pass(Span::milliseconds(1)).proposals();
        assert_eq!(proposals.len(), 1, "duration {duration}, maximum {max}");
        assert_eq!(proposals[0].1.items().len(), 2, "the first client did not ask again");
    }
}

#[test]
fn batching_delay_does_not_apply_to_single_client() {
    let settings =
        ReplicaSettings { batching_delay: Span::seconds(1), ..ReplicaSettings::default() };
    let mut solo = Solo::with(4, 0, parameters(), settings);
    for number in 1..10 {
        let proposals = solo.submit_write(0, number).proposals();
        solo.pass(Span::milliseconds(5));
        solo.decide(0, number, &proposals[0].1);
    }
}

#[test]
fn batch_keeps_limit_of_requests() {
    let parameters = Parameters { batch_items: 2, ..parameters() };
    let settings = ReplicaSettings { pipeline: 1, ..ReplicaSettings::default() };
    let mut solo = Solo::with(4, 0, parameters, settings);
    let out = submit_many(&mut solo, 6, &put("a", "b"));
    let first = out.proposals()[0].1.clone();
    let out = solo.decide(0, 1, &first);
    assert_eq!(out.proposals()[0].1.items().len(), 2);
}

#[test]
fn batch_keeps_limit_of_bytes() {
    let parameters = Parameters {
        batch_bytes: 4_000,
        bundle_bytes: 3_000,
        bundle_operations: 4,
        ..parameters()
    };
    let settings = ReplicaSettings { pipeline: 1, ..ReplicaSettings::default() };
    let mut solo = Solo::with(4, 0, parameters, settings);
    let large = put("a", &"x".repeat(1_500));
    let out = submit_many(&mut solo, 6, &large);
    let first = out.proposals()[0].1.clone();
    let out = solo.decide(0, 1, &first);
    let batch = &out.proposals()[0].1;
    assert!(batch.size() <= 4_000);
    assert_eq!(batch.items().len(), 2);
    assert!(solo.is_genuine(batch));
}

/// NC-3.
#[test]
fn primary_proposes_nothing_above_window() {
    let parameters = Parameters { checkpoint_interval: 8, window: 16, ..parameters() };
    let settings = ReplicaSettings { pipeline: 64, ..ReplicaSettings::default() };
    let mut solo = Solo::with(4, 0, parameters, settings);
    let out = submit_many(&mut solo, 20, &put("a", "b"));
    assert_eq!(out.proposals().iter().map(|proposal| proposal.0.0).max(), Some(16));
}

#[test]
fn primary_proposes_nothing_during_view_change() {
    let mut solo = Solo::new(0);
    solo.view_change_from(1, 1);
    solo.view_change_from(2, 1);
    assert!(!solo.replica().is_active());
    assert!(solo.submit_write(0, 1).proposals().is_empty());
}

#[test]
fn backup_proposes_nothing() {
    let mut solo = Solo::new(2);
    assert!(solo.submit_write(0, 1).proposals().is_empty());
}

/// NC-8.
#[test]
fn backup_prepares_valid_proposal() {
    let mut solo = Solo::new(1);
    let batch = solo.batch(1);
    let out = solo.propose(0, 1, &batch);
    let prepares = out.prepares();
    assert_eq!(prepares.len(), 1);
    let vote = prepares[0];
    assert_eq!((vote.view, vote.seq, vote.digest), (View(0), Seq(1), batch.digest()));
    assert_eq!(vote.by, ReplicaId(1));
}

/// NC-4.
#[test]
fn rejects_proposal_not_signed_by_primary() {
    let solo = Solo::new(1);
    let batch = solo.batch(1);
    let body = PrePrepare { view: View(0), seq: Seq(1), digest: batch.digest(), by: ReplicaId(2) };
    let proposal = solo.sign(body);
    assert_eq!(
        solo.verify(PeerMessage::Propose(proposal, Some(batch.clone()))),
        Some(DropReason::WrongRole)
    );
    let forged =
        PrePrepare { view: View(0), seq: Seq(1), digest: batch.digest(), by: ReplicaId(0) };
    let forged = solo.sign_as(Author::Replica(ReplicaId(2)), forged);
    assert_eq!(
        solo.verify(PeerMessage::Propose(forged, Some(batch))),
        Some(DropReason::BadSignature)
    );
}

/// NC-4.
#[test]
fn rejects_proposal_for_other_view() {
    let mut solo = Solo::new(2);
    let batch = solo.batch(1);
    assert_eq!(solo.propose(1, 1, &batch).reject(), Some(DropReason::FutureView));
    solo.enter(1, Vec::new());
    assert_eq!(solo.propose(0, 1, &batch).reject(), Some(DropReason::OldView));
    assert!(has_prepared(&solo.propose(1, 1, &batch)));
}

/// NC-4, EV-1: the replica records the evidence and sends it to the others.
#[test]
fn two_proposals_for_one_number_are_evidence() {
    let mut solo = Solo::new(1);
    let first = solo.batch(1);
    let second = solo.batch(2);
    solo.propose(0, 1, &first);
    let out = solo.propose(0, 1, &second);
    assert_eq!(out.reject(), Some(DropReason::Conflict));
    assert!(out.prepares().is_empty());
    assert!(matches!(out.evidence()[..], [Evidence::PrePrepare(..)]));
    assert!(out.records.iter().any(|record| matches!(record, Record::Evidence(_))));
    assert_eq!(solo.replica().evidence().len(), 1);
    assert_eq!(solo.replica().evidence()[0].accused(), ReplicaId(0));
    assert!(solo.verifier.verify(out.evidence()[0].clone()).is_ok(), "anyone can verify it");
}

/// The first pre-prepare was not accepted, because of its time. It still counts as evidence.
#[test]
fn second_proposal_is_evidence_though_first_was_not_accepted() {
    let mut solo = Solo::new(1);
    let bad_time = Batch::new(Timestamp(9), vec![BatchItem::Request(solo.write(0, 1))]);
    assert_eq!(solo.propose(0, 1, &bad_time).reject(), Some(DropReason::BadTime));
    let again = solo.propose(0, 1, &bad_time);
    assert!(again.evidence().is_empty(), "a repeated pre-prepare is no evidence");
    let other = solo.batch(2);
    let out = solo.propose(0, 1, &other);
    assert!(matches!(out.evidence()[..], [Evidence::PrePrepare(..)]));
}

#[test]
fn repeated_proposal_is_rejected_as_duplicate() {
    let mut solo = Solo::new(1);
    let batch = solo.batch(1);
    solo.propose(0, 1, &batch);
    let out = solo.propose(0, 1, &batch);
    assert_eq!(out.reject(), Some(DropReason::Duplicate));
    assert!(out.prepares().is_empty());
}

/// NC-5.
#[test]
fn rejects_proposal_whose_batch_has_another_digest() {
    let solo = Solo::new(1);
    let batch = solo.batch(1);
    let other = solo.batch(2);
    let proposal = solo.pre_prepare(0, 1, batch.digest());
    assert_eq!(
        solo.verify(PeerMessage::Propose(proposal.clone(), Some(other))),
        Some(DropReason::WrongDigest)
    );
    assert_eq!(solo.verify(PeerMessage::Propose(proposal, None)), Some(DropReason::WrongDigest));
}

/// NC-5: no repeated request, no forged request, and at most `batch_items` requests.
#[test]
fn rejects_invalid_batches() {
    let parameters = Parameters { batch_items: 3, ..parameters() };
    let mut solo = Solo::with(4, 1, parameters, ReplicaSettings::default());
    let good = solo.write(0, 1);
    let mut forged = solo.write(1, 1);
    forged.signature.0[3] ^= 1;
    let stolen = Signed { body: solo.write(2, 1).body, signature: good.signature };
    let three = [solo.write(1, 2), solo.write(1, 3), solo.write(1, 4)];
    let bad = [
        (solo.batch_of(&[&good, &good]), DropReason::RepeatedItem),
        (solo.batch_of(&[&good, &forged]), DropReason::ForgedRequest),
        (solo.batch_of(&[&good, &stolen]), DropReason::ForgedRequest),
        (solo.batch_of(&[&good, &three[0], &three[1], &three[2]]), DropReason::TooLarge),
    ];
    for (seq, (batch, cause)) in (1..).zip(&bad) {
        let out = solo.propose(0, seq, batch);
        assert_eq!(out.reject(), Some(*cause), "{seq}");
        assert!(out.prepares().is_empty());
    }
    let batch = solo.batch_of(&[&good, &three[0], &three[1]]);
    assert!(has_prepared(&solo.propose(0, 1, &batch)), "a valid batch is still accepted");
}

#[test]
fn accepts_batch_with_request_already_executed_or_proposed() {
    let mut solo = Solo::new(1);
    let batch = solo.batch(1);
    solo.decide(0, 1, &batch);
    solo.now = solo.now.plus(Span::milliseconds(1));
    let again = solo.batch(1);
    assert_ne!(batch.digest(), again.digest());
    assert!(has_prepared(&solo.propose(0, 2, &again)));
    assert!(has_prepared(&solo.propose(0, 3, &again)));
}

/// CM-2: the replica prepares and decides the batch. At execution, the request has no effect.
#[test]
fn request_of_revoked_client_has_no_effect_at_execution_only() {
    let mut solo = crate::clients::without_client_three(1);
    let request = solo.write(3, 1);
    let batch = solo.batch_of(&[&request]);
    assert!(has_prepared(&solo.propose(0, 9, &batch)));
    let data_before = solo.replica().state().sessions(quorate_core::types::ClientId(3));
    let out = solo.decide(0, 9, &batch);
    assert_eq!(out.executed(), [9]);
    assert_eq!(out.replies(), []);
    assert_eq!(solo.replica().state().sessions(quorate_core::types::ClientId(3)), data_before);
    assert_eq!(data_before, []);
}

/// NC-7: the new-view chose a batch with a forged request. Its digest is all that counts.
#[test]
fn accepts_batch_chosen_by_new_view_despite_forged_request() {
    let mut solo = Solo::new(3);
    let mut forged = solo.write(0, 1);
    forged.signature.0[3] ^= 1;
    let batch = solo.batch_of(&[&forged]);
    let certificate = solo.prepared(0, 1, batch.digest(), &[1, 2]);
    let out = solo.enter(1, vec![certificate]);
    assert!(out.prepares().is_empty(), "the batch is missing");
    assert!(!out.fetches().is_empty());
    let out = solo.peer(2, PeerMessage::Batch(batch.clone()));
    assert_eq!(out.prepares()[0].digest, batch.digest());
}

/// NC-7.
#[test]
fn accepts_batch_chosen_by_new_view_despite_bad_time() {
    let mut solo = Solo::new(3);
    let batch = Batch::new(Timestamp(5), vec![BatchItem::Request(solo.write(0, 1))]);
    let certificate = solo.prepared(0, 1, batch.digest(), &[1, 2]);
    solo.enter(1, vec![certificate]);
    let out = solo.peer(2, PeerMessage::Batch(batch.clone()));
    assert_eq!(out.prepares()[0].digest, batch.digest());
}

/// NC-6.
#[test]
fn rejects_batch_with_time_beyond_tolerance() {
    let mut solo = Solo::new(1);
    let tolerance = solo.genesis.parameters.time_tolerance.0;
    let wall = solo.wall().0;
    let at = |solo: &Solo, time: u64, number: u64| {
        Batch::new(Timestamp(time), vec![BatchItem::Request(solo.write(0, number))])
    };
    let oldest = wall - tolerance - solo.replica().deadline().0;
    let early = at(&solo, oldest, 1);
    let late = at(&solo, wall + tolerance, 2);
    assert!(has_prepared(&solo.propose(0, 1, &early)));
    assert!(has_prepared(&solo.propose(0, 2, &late)));
    let early = at(&solo, oldest - 1, 3);
    let late = at(&solo, wall + tolerance + 1, 4);
    assert_eq!(solo.propose(0, 3, &early).reject(), Some(DropReason::BadTime));
    assert_eq!(solo.propose(0, 4, &late).reject(), Some(DropReason::BadTime));
}

/// NC-6: with `n = 7`, three other replicas must have accepted the batch. The pre-prepare counts
/// as one.
#[test]
fn accepts_bad_time_if_weak_quorum_accepted_batch() {
    let mut solo = Solo::of(7, 1);
    let batch = Batch::new(Timestamp(9), vec![BatchItem::Request(solo.write(0, 1))]);
    assert_eq!(solo.propose(0, 1, &batch).reject(), Some(DropReason::BadTime));
    let out = solo.prepare_from(2, 0, 1, batch.digest());
    assert!(out.prepares().is_empty(), "two of three");
    let other = solo.batch(5).digest();
    assert!(solo.prepare_from(3, 0, 1, other).prepares().is_empty(), "another digest");
    assert!(has_prepared(&solo.prepare_from(4, 0, 1, batch.digest())));
}

/// CP-4.
#[test]
fn empty_batches_are_accepted_at_limited_rate() {
    let mut solo = Solo::new(1);
    let mut accepted = 0;
    let mut refused = 0;
    for seq in 1..=30 {
        let batch = Batch::new(Timestamp(solo.wall().0 + seq), Vec::new());
        match solo.propose(0, seq, &batch).reject() {
            None => accepted += 1,
            Some(DropReason::EmptyBatchTooSoon) => refused += 1,
            other => panic!("{other:?}"),
        }
    }
    assert!(accepted > 0 && refused > 0, "{accepted} {refused}");
    solo.now = solo.now.plus(Span::milliseconds(100));
    let batch = Batch::new(solo.wall(), Vec::new());
    assert_eq!(solo.propose(0, 31, &batch).reject(), None);
}

/// MS-2.
#[test]
fn rejects_null_batch_outside_new_view() {
    let mut solo = Solo::new(1);
    let proposal = solo.pre_prepare(0, 1, NULL);
    let out = solo.peer(0, PeerMessage::Propose(proposal, None));
    assert_eq!(out.reject(), Some(DropReason::NotChosen));
    assert!(out.prepares().is_empty());
}

/// ST-1.
#[test]
fn prepare_leaves_after_sync_of_its_record() {
    let mut solo = Solo::new(1);
    let batch = solo.batch(1);
    let out = solo.propose(0, 1, &batch);
    assert!(has_prepared(&out));
    assert!(!out.sends_votes_before_sync());
    let recorded = out.records.iter().any(|record| match record {
        Record::Prepare(vote) => vote.body == out.prepares()[0],
        _ => false,
    });
    assert!(recorded, "the same step records the prepare");
}

/// ST-1: the record holds the pre-prepare and its batch.
#[test]
fn proposal_leaves_after_sync_of_its_record() {
    let mut solo = Solo::new(0);
    let out = solo.submit_write(0, 1);
    assert!(!out.sends_votes_before_sync());
    let (_, batch) = &out.proposals()[0];
    let recorded = out.records.iter().any(|record| match record {
        Record::PrePrepare(proposal, recorded) => {
            proposal.body.digest == batch.digest() && recorded.as_ref() == Some(batch)
        }
        _ => false,
    });
    assert!(recorded);
}

/// ST-1: the record holds the prepared certificate and the batch.
#[test]
fn commit_leaves_after_sync_of_certificate_and_batch() {
    let mut solo = Solo::new(1);
    let batch = solo.batch(1);
    solo.propose(0, 1, &batch);
    let out = solo.prepare_from(2, 0, 1, batch.digest());
    assert_eq!(out.commits().len(), 1);
    assert!(!out.sends_votes_before_sync());
    let recorded = out.records.iter().any(|record| match record {
        Record::Prepared(certificate, recorded) => {
            certificate.digest() == batch.digest() && recorded.as_ref() == Some(&batch)
        }
        _ => false,
    });
    assert!(recorded);
}

/// ST-1: the primary logs the batch with its pre-prepare, and not again with the certificate.
#[test]
fn primary_logs_each_batch_that_it_commits_to() {
    let mut solo = Solo::new(0);
    let batch = solo.submit_write(0, 1).proposals()[0].1.clone();
    solo.prepare_from(1, 0, 1, batch.digest());
    solo.prepare_from(2, 0, 1, batch.digest());
    let holds = |record: &Record| match record {
        Record::PrePrepare(_, logged) | Record::Prepared(_, logged) => {
            logged.as_ref() == Some(&batch)
        }
        _ => false,
    };
    assert!(solo.disk.log.iter().any(holds));
}

/// NC-8, MS-3.
#[test]
fn batch_is_decided_only_with_quorum_of_commits() {
    for replicas in [4, 5, 6, 7] {
        let mut solo = Solo::of(replicas, 1);
        let batch = solo.batch(1);
        solo.propose(0, 1, &batch);
        let backups = solo.backups(0);
        for by in &backups {
            solo.prepare_from(*by, 0, 1, batch.digest());
        }
        let needed = solo.committee.quorum() - 1;
        for by in &backups[..needed - 1] {
            assert!(solo.commit_from(*by, 0, 1, batch.digest()).decided().is_empty());
        }
        let out = solo.commit_from(0, 0, 1, batch.digest());
        assert_eq!(out.decided(), [1], "{replicas}");
        assert_eq!(out.executed(), [1]);
    }
}

/// EV-1.
#[test]
fn conflicting_prepares_of_one_replica_are_evidence() {
    let mut solo = Solo::new(1);
    let batch = solo.batch(1);
    let other = solo.batch(2);
    solo.prepare_from(2, 0, 1, batch.digest());
    let out = solo.prepare_from(2, 0, 1, other.digest());
    assert!(matches!(out.evidence()[..], [Evidence::Prepare(..)]));
    assert!(out.evidence()[0].is_conflict());
}

/// MS-3: a replica that did not prepare the batch decides it by a commit certificate.
#[test]
fn received_commit_certificate_decides_batch() {
    let mut solo = Solo::new(1);
    let out = solo.decide_write(1);
    assert_eq!((out.decided(), out.executed()), (vec![1], vec![1]));
    assert!(out.commits().is_empty());
}

#[test]
fn missing_decided_batch_is_fetched_then_executed() {
    let mut solo = Solo::new(3);
    let batch = solo.batch(1);
    let out = solo.commits_from(&[0, 1, 2], 0, 1, batch.digest());
    assert_eq!((out.decided(), out.executed()), (vec![1], vec![]));
    assert!(!out.fetches().is_empty());
    assert_eq!(solo.peer(2, PeerMessage::Batch(batch)).executed(), [1]);
}

/// NC-9.
#[test]
fn batches_execute_in_order_of_numbers() {
    let mut solo = Solo::new(1);
    let batches = [solo.batch(1), solo.batch(2), solo.batch(3)];
    assert!(solo.decide(0, 3, &batches[2]).executed().is_empty());
    assert!(solo.decide(0, 2, &batches[1]).executed().is_empty());
    assert_eq!(solo.decide(0, 1, &batches[0]).executed(), [1, 2, 3]);
}

/// ST-1.
#[test]
fn reply_leaves_after_decision_and_sync() {
    let mut solo = Solo::new(1);
    let batch = solo.batch(1);
    solo.propose(0, 1, &batch);
    solo.prepare_from(2, 0, 1, batch.digest());
    let out = solo.commit_from(2, 0, 1, batch.digest());
    assert!(out.replies().is_empty(), "two of three commits");
    let out = solo.commit_from(3, 0, 1, batch.digest());
    let replies = out.replies();
    assert_eq!(replies.len(), 1);
    assert_eq!((replies[0].number, replies[0].seq), (RequestNumber(1), Seq(1)));
    assert!(!out.sends_votes_before_sync());
}

/// P1: the replica forwards its pre-prepare to a peer that prepared another digest.
#[test]
fn replica_shows_proposal_to_peer_that_prepared_another() {
    let mut solo = Solo::new(1);
    let batch = solo.batch(1);
    let other = solo.batch(2);
    solo.propose(0, 1, &batch);
    let out = solo.prepare_from(2, 0, 1, other.digest());
    let shown: Vec<_> = out
        .peers()
        .into_iter()
        .filter(|(to, message)| {
            *to == To::Peer(ReplicaId(2)) && matches!(message, PeerMessage::Propose(..))
        })
        .collect();
    assert_eq!(shown.len(), 1);
}

/// The replica has the commit certificate and the batch, but not the pre-prepare. It fetches that,
/// so that it can vote. It asks each voter once while no response is lost, and fetches no large
/// proposal.
#[test]
fn decided_proposal_is_fetched_only_if_it_is_small() {
    for (is_large, fetches) in [(false, 2), (true, 0)] {
        let mut solo = Solo::new(1);
        let batch = if is_large { solo.huge_batch(1) } else { solo.batch(1) };
        solo.commits_from(&[0, 2, 3], 0, 1, batch.digest());
        solo.peer(2, PeerMessage::Batch(batch));
        assert_eq!(solo.executed(), 1);
        assert_eq!(fetched_proposals(&mut solo, Span::seconds(60)).len(), fetches);
    }
}

#[test]
fn decided_proposal_far_below_last_execution_is_not_fetched() {
    let mut solo = Solo::new(1);
    let batch = solo.batch(1);
    solo.commit_from(2, 0, 1, batch.digest());
    solo.decide_up_to(20);
    assert_eq!(fetched_proposals(&mut solo, Span::seconds(60)), [0; 0]);
}

/// A correct primary proposes no further ahead. So a false vote there causes no traffic.
#[test]
fn proposals_are_fetched_up_to_twice_the_pipeline_ahead() {
    for (seq, is_fetched) in [(16, true), (17, false)] {
        let mut solo = Solo::new(1);
        solo.commit_from(2, 0, seq, solo.batch(seq).digest());
        let fetched = fetched_proposals(&mut solo, Span::milliseconds(900));
        assert_eq!(!fetched.is_empty(), is_fetched, "number {seq}");
    }
}

/// Client 0 submits the operation under each number up to `count`, and acknowledges none.
fn submit_many(solo: &mut Solo, count: u64, operation: &[u8]) -> Out {
    let mut out = Out::default();
    for number in 1..=count {
        let request = solo.request(0, number, 0, &[operation]);
        out.extend(solo.submit(&request));
    }
    out
}

/// A primary whose first batch took `duration` to be decided. Two other clients' requests wait.
fn primary_after_one_batch(duration: Span, batching_delay: Span) -> Solo {
    let settings = ReplicaSettings { pipeline: 1, batching_delay, ..ReplicaSettings::default() };
    let mut solo = Solo::with(4, 0, parameters(), settings);
    let (_, batch) = solo.submit_write(0, 1).proposals()[0].clone();
    for other in 1..3 {
        assert!(solo.submit_write(other, 1).proposals().is_empty());
    }
    solo.pass(duration);
    assert!(solo.decide(0, 1, &batch).proposals().is_empty(), "the first client may ask again");
    solo
}

/// Sequence numbers of the proposals that the replica fetches within `span`.
fn fetched_proposals(solo: &mut Solo, span: Span) -> Vec<u64> {
    let out = solo.pass(span);
    let fetched = out.fetches().into_iter().filter_map(|(_, fetch)| match fetch {
        Fetch::Proposal(_, seq) => Some(seq.0),
        _ => None,
    });
    fetched.collect()
}

/// Whether the replica sent exactly one prepare.
fn has_prepared(out: &Out) -> bool {
    out.prepares().len() == 1
}
