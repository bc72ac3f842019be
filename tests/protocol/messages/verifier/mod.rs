//! Tests of the verifier's rules: for each, a message that just keeps it and one that breaks it.

mod certificates;
mod epoch_proofs;
mod evidence;
mod requests;
mod together;
mod views;

use crate::samples::Samples;
use quorate_core::types::{ClientId, Nonce, ReplicaId, Seq, View};
use quorate_core::wire::{self, List};
use quorate_message::{Author, DropReason, Fetch, PeerMessage, StatusMessage};
use world::certificates::{digest, request_body};
use world::{Cluster, stable_of};

/// The cluster sizes of most tests.
fn clusters() -> [Cluster; 2] {
    [Cluster::of(4), Cluster::of(7)]
}

/// The reason why a message is refused.
#[track_caller]
fn refused<T: std::fmt::Debug>(result: Result<T, DropReason>) -> DropReason {
    result.expect_err("it must be refused")
}

/// B3
#[test]
fn vote_needs_signature_of_named_replica() {
    for cluster in clusters() {
        let a = digest("a");
        for signer in 0..=cluster.stranger() {
            let signer = Author::Replica(ReplicaId(signer));
            for named in 0..cluster.size() {
                let expected = if signer == Author::Replica(ReplicaId(named)) {
                    Ok(())
                } else {
                    Err(DropReason::BadSignature)
                };
                let commit = cluster.sign_as(signer, cluster.commit(named, 1, 1, a).body);
                let checkpoint = cluster.sign_as(signer, cluster.checkpoint(named, 4, a).body);
                let receipt = cluster.sign_as(signer, cluster.receipt(named, 4, a).body);
                let next_key = cluster.sign_as(signer, cluster.next_key(named, 0).body);
                let view_change = cluster.view_change_with(named, 1, None, vec![]).body;
                let view_change = cluster.sign_as(signer, view_change);
                let peer = |message| cluster.verifier.peer(message).map(drop);
                assert_eq!(peer(PeerMessage::Commit(commit)), expected);
                assert_eq!(cluster.verifier.verify(receipt).map(drop), expected);
                assert_eq!(peer(PeerMessage::Checkpoint(checkpoint)), expected);
                assert_eq!(peer(PeerMessage::NextKey(next_key)), expected);
                assert_eq!(peer(PeerMessage::ViewChange(view_change)), expected);
                if named != cluster.primary(1) {
                    let prepare = cluster.sign_as(signer, cluster.prepare(named, 1, 1, a).body);
                    assert_eq!(peer(PeerMessage::Prepare(prepare)), expected);
                }
            }
        }
    }
}

#[test]
fn client_key_signs_no_votes_and_replica_key_no_requests() {
    let cluster = Cluster::of(4);
    let request = request_body(1, 1, 0, &["a"]);
    let request = cluster.sign_as(Author::Replica(ReplicaId(1)), request);
    assert_eq!(refused(cluster.verifier.verify(request)), DropReason::BadSignature);
    let vote = cluster.commit(1, 1, 1, digest("a")).body;
    let vote = cluster.sign_as(Author::Client(ClientId(1)), vote);
    assert_eq!(refused(cluster.verifier.peer(PeerMessage::Commit(vote))), DropReason::BadSignature);
}

/// P7
#[test]
fn only_primary_proposes_and_only_backups_prepare() {
    for cluster in clusters() {
        let batch = cluster.batch(1);
        for view in 0..u64::from(2 * cluster.size()) {
            for by in 0..cluster.size() {
                let is_primary = by == cluster.primary(view);
                let mut proposal = cluster.pre_prepare(view, 1, batch.digest()).body;
                proposal.by = ReplicaId(by);
                let proposal = PeerMessage::Propose(cluster.sign(proposal), Some(batch.clone()));
                let prepare = cluster.prepare(by, view, 1, batch.digest());
                let prepare = PeerMessage::Prepare(prepare);
                let (right, wrong) =
                    if is_primary { (proposal, prepare) } else { (prepare, proposal) };
                assert!(cluster.verifier.peer(right).is_ok());
                assert_eq!(refused(cluster.verifier.peer(wrong)), DropReason::WrongRole);
            }
        }
    }
}

/// N4, D3
#[test]
fn rejects_impossible_numbers_and_views() {
    let cluster = Cluster::of(4);
    let a = digest("a");
    let status = Samples::new().status();
    let last = u64::MAX / 2 - 1;
    // The highest valid number, and the first one above it.
    for (number, expected) in [(last, Ok(())), (last + 1, Err(DropReason::OutOfRange))] {
        let peer = |message| cluster.verifier.peer(message).map(drop);
        let backup = (cluster.primary(number) + 1) % cluster.size();
        assert_eq!(peer(PeerMessage::Commit(cluster.commit(1, number, 1, a))), expected);
        assert_eq!(peer(PeerMessage::Commit(cluster.commit(1, 1, number, a))), expected);
        assert_eq!(peer(PeerMessage::Prepare(cluster.prepare(backup, number, 1, a))), expected);
        assert_eq!(peer(PeerMessage::Prepare(cluster.prepare(2, 1, number, a))), expected);
        let view_change = cluster.view_change_with(1, number, None, vec![]);
        assert_eq!(peer(PeerMessage::ViewChange(view_change)), expected);
        let fetches = [
            Fetch::NewView(View(number)),
            Fetch::Decided(Seq(number)),
            Fetch::Stable(Seq(number)),
            Fetch::Proposal(View(number), Seq(1)),
            Fetch::Proposal(View(1), Seq(number)),
            Fetch::Part(Seq(number), quorate_state::tree::Path::root(), None, 1),
        ];
        for fetch in fetches {
            assert_eq!(peer(PeerMessage::Fetch(fetch)), expected);
        }
        assert_eq!(peer(PeerMessage::NoState(Seq(number))), expected);
        let part = Samples::new().part();
        let root = quorate_state::tree::Path::root();
        assert_eq!(peer(PeerMessage::Part(Seq(number), root, part)), expected);
        let statuses = [
            StatusMessage { view: View(number), ..status.clone() },
            StatusMessage { stable: Seq(number), ..status.clone() },
            // The status has four slots above the executed number.
            StatusMessage { executed: Seq(number - 4), ..status.clone() },
        ];
        for status in statuses {
            assert_eq!(peer(PeerMessage::Status(status.clone())), expected, "{status:?}");
        }
        let mut answer = Samples::new().start_answer();
        answer.view = View(number);
        assert_eq!(peer(PeerMessage::StartAnswer(Box::new(answer))), expected);
    }
    let genesis = PeerMessage::Commit(cluster.commit(1, 1, 0, a));
    assert_eq!(refused(cluster.verifier.peer(genesis)), DropReason::OutOfRange);
    let end = PeerMessage::Checkpoint(cluster.checkpoint(1, u64::MAX - 3, a));
    assert_eq!(refused(cluster.verifier.peer(end)), DropReason::OutOfRange);
    let end = StatusMessage { executed: Seq(u64::MAX), ..status };
    assert_eq!(refused(cluster.verifier.peer(PeerMessage::Status(end))), DropReason::OutOfRange);
}

#[test]
fn rejects_checkpoint_between_intervals() {
    let cluster = Cluster::of(4);
    for seq in 0..=16 {
        let vote = cluster.checkpoint(1, seq, digest("state"));
        let verdict = cluster.verifier.peer(PeerMessage::Checkpoint(vote)).map(drop);
        let expected = if seq != 0 && seq % 4 == 0 { Ok(()) } else { Err(DropReason::OutOfRange) };
        assert_eq!(verdict, expected, "{seq}");
    }
}

#[test]
fn rejects_status_with_too_many_slots_or_replicas() {
    use quorate_message::SlotStatus::Empty;
    let cluster = Cluster::of(4);
    let status = |slots: usize, ids: u16| {
        let view_changes = (0..ids).map(ReplicaId).collect();
        let slots = List(vec![Empty; slots]);
        PeerMessage::Status(StatusMessage { slots, view_changes, ..Samples::new().status() })
    };
    assert!(cluster.verifier.peer(status(8, 4)).is_ok());
    assert_eq!(refused(cluster.verifier.peer(status(9, 4))), DropReason::TooLarge);
    assert_eq!(refused(cluster.verifier.peer(status(8, 5))), DropReason::TooLarge);
}

#[test]
fn rejects_start_answer_with_one_invalid_part() {
    let samples = Samples::new();
    let cluster = &samples.cluster;
    let judge = |answer| cluster.verifier.peer(PeerMessage::StartAnswer(Box::new(answer)));
    assert!(judge(samples.start_answer()).is_ok());

    let mut seven = samples.start_answer();
    seven.held.0.push(samples.held().swap_remove(0));
    assert_eq!(refused(judge(seven)), DropReason::TooLarge);

    let mut few = samples.start_answer();
    few.stable = Some(stable_of(Seq(8), digest("state"), vec![]));
    assert_eq!(refused(judge(few)), DropReason::BadCertificate);

    for place in 0..6 {
        let mut forged = samples.start_answer();
        let mut bytes = wire::encode(&forged.held[place]);
        // The last byte is the end of the outermost signature.
        *bytes.last_mut().expect("not empty") ^= 1;
        forged.held.0[place] = wire::decode(&bytes, wire::MAX_BYTES).expect("any signature");
        assert_eq!(refused(judge(forged)), DropReason::BadSignature, "{place}");
    }
    let mut nonce = samples.start_answer();
    nonce.nonce = Nonce(u64::MAX);
    assert!(judge(nonce).is_ok(), "only the replica knows which nonce it sent");
}
