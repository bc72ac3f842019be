//! Tests of the verifier's rules: for each, a message that just keeps it and one that breaks it.
//!
//! The crate `pbft` tests the rules of its own messages. Here we only show that they are applied.

mod epoch_proofs;
mod receipts;
mod requests;
mod together;

use crate::samples::Samples;
use quorate_core::types::{ClientId, Digest, ReplicaId, Seq, Timestamp, View};
use quorate_core::wire::{self, List};
use quorate_message::{Author, Batch, DropReason, Fetch, PeerMessage, StatusMessage};
use world::Cluster;
use world::certificates::{digest, request_body};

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
fn receipt_and_next_key_need_signature_of_named_replica() {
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
                let receipt = cluster.sign_as(signer, cluster.receipt(named, 4, a).body);
                let next_key = cluster.sign_as(signer, cluster.next_key(named, 0).body);
                let peer = |message| cluster.verifier.peer(message).map(drop);
                assert_eq!(cluster.verifier.verify(receipt).map(drop), expected);
                assert_eq!(peer(PeerMessage::NextKey(next_key)), expected);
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

/// B3. Each message of the algorithm ends with a signature, apart from its batch.
#[test]
fn each_message_of_the_algorithm_goes_through_its_check() {
    let samples = Samples::new();
    let verifier = &samples.cluster.verifier;
    let mut forgeries = 0;
    for message in samples.peer_messages() {
        assert!(verifier.peer(message.clone()).is_ok(), "{message:?}");
        let forged = match message {
            PeerMessage::Propose(proposal, batch) => {
                PeerMessage::Propose(spoiled(&proposal), batch)
            }
            PeerMessage::Decided(certificate, batch) => {
                PeerMessage::Decided(spoiled(&certificate), batch)
            }
            PeerMessage::Prepare(_)
            | PeerMessage::Commit(_)
            | PeerMessage::Checkpoint(_)
            | PeerMessage::ViewChange(_)
            | PeerMessage::NewView(_)
            | PeerMessage::Stable(_)
            | PeerMessage::StartAnswer(_)
            | PeerMessage::Evidence(_) => spoiled(&message),
            _ => continue,
        };
        assert_eq!(refused(verifier.peer(forged.clone())), DropReason::BadSignature, "{forged:?}");
        forgeries += 1;
    }
    assert_eq!(forgeries, 10);
}

#[test]
fn checks_use_the_checkpoint_interval_and_window_of_the_cluster() {
    let cluster = Cluster::of(4);
    let a = digest("a");
    let checkpoint = |seq| cluster.verifier.verify(cluster.checkpoint(1, seq, a));
    assert!(checkpoint(4).is_ok());
    assert_eq!(refused(checkpoint(2)), DropReason::OutOfRange);

    let view_change = |seq| {
        let prepared = vec![cluster.any_prepared(0, seq, a)];
        cluster.verifier.verify(cluster.view_change_with(1, 1, None, prepared))
    };
    assert!(view_change(8).is_ok());
    assert_eq!(refused(view_change(9)), DropReason::BadViewChange);
}

/// The same value with another last byte.
fn spoiled<T: wire::Wire>(value: &T) -> T {
    let mut bytes = wire::encode(value);
    *bytes.last_mut().expect("not empty") ^= 1;
    wire::decode(&bytes, wire::MAX_BYTES).expect("any signature can be decoded")
}

/// `P4`
#[test]
fn rejects_batch_that_does_not_match_its_digest() {
    use quorate_message::batch::NULL;
    let cluster = Cluster::of(4);
    let batch = cluster.batch(1);
    let other = cluster.batch(2);
    let empty = Batch::new(Timestamp(1), vec![]);
    let judge = |digest: Digest, body: Option<&Batch>| {
        let proposal = cluster.pre_prepare(0, 1, digest);
        let proposed = cluster.verifier.peer(PeerMessage::Propose(proposal, body.cloned()));
        let certificate = cluster.any_committed(0, 1, digest);
        let decided = cluster.verifier.peer(PeerMessage::Decided(certificate, body.cloned()));
        let verdict = proposed.map(drop);
        // A large batch does not come with its commit certificate (SY-1).
        assert_eq!(decided.map(drop), body.map_or(Ok(()), |_| verdict));
        verdict
    };
    assert_eq!(judge(batch.digest(), Some(&batch)), Ok(()));
    assert_eq!(judge(empty.digest(), Some(&empty)), Ok(()));
    assert_eq!(judge(NULL, None), Ok(()));
    assert_eq!(judge(batch.digest(), Some(&other)), Err(DropReason::WrongDigest));
    assert_eq!(judge(batch.digest(), None), Err(DropReason::WrongDigest));
    assert_eq!(judge(NULL, Some(&batch)), Err(DropReason::WrongDigest));
    assert_eq!(judge(NULL, Some(&empty)), Err(DropReason::WrongDigest));
}

/// N4, D3
#[test]
fn rejects_impossible_numbers_and_views() {
    let cluster = Cluster::of(4);
    let status = Samples::new().status();
    let last = u64::MAX / 2 - 1;
    // The highest valid number, and the first one above it.
    for (number, expected) in [(last, Ok(())), (last + 1, Err(DropReason::OutOfRange))] {
        let peer = |message| cluster.verifier.peer(message).map(drop);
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
    }
    let end = StatusMessage { executed: Seq(u64::MAX), ..status };
    assert_eq!(refused(cluster.verifier.peer(PeerMessage::Status(end))), DropReason::OutOfRange);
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

/// It must fit twice, because evidence has two of them.
#[test]
fn largest_new_view_of_accepted_genesis_fits_in_message() {
    use quorate_core::wire::{MAX_BYTES, encode};
    use quorate_message::Parameters;
    use quorate_message::genesis::{BadGenesis, Genesis};
    for cluster in clusters() {
        let a = digest("a");
        let window = 8;
        let prepared: Vec<_> = (5..5 + window).map(|seq| cluster.any_prepared(0, seq, a)).collect();
        let stable = cluster.any_stable(4, digest("state"));
        let changes = (0..cluster.quorum())
            .map(|by| cluster.view_change_with(by, 1, Some(stable.clone()), prepared.clone()))
            .collect();
        let proposals: Vec<(u64, Digest)> = (5..5 + window).map(|seq| (seq, a)).collect();
        let case = cluster.new_view_with(1, changes, &proposals);
        let bytes = encode(&case).len() as u64;
        assert!(cluster.verifier.peer(PeerMessage::NewView(case)).is_ok());
        // The bytes that each further number in the window adds.
        let certificate = encode(&prepared[0]).len() as u64;
        let proposal = encode(prepared[0].proposal()).len() as u64;
        let each = u64::from(cluster.quorum()) * certificate + proposal;
        let largest = (MAX_BYTES as u64 - (64 << 10)) / 2;
        let most_window = window + (largest - bytes) / each;
        let check = |window| {
            let parameters = Parameters { window, ..cluster.genesis.parameters };
            Genesis { parameters, ..Genesis::clone(&cluster.genesis) }.check()
        };
        let fits = |window| {
            let parameters = Parameters { window, ..cluster.genesis.parameters };
            parameters.max_new_view_bytes(cluster.committee) <= largest
        };
        assert!(fits(most_window) && !fits(most_window + 1), "{most_window} is the last to fit");
        let most_window = most_window.min(4_096);
        assert!(check(most_window).is_ok(), "{most_window} is allowed");
        assert!(matches!(check(most_window + 1), Err(BadGenesis::Parameters(_))));
    }
}
