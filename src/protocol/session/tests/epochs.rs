//! Tests of receipts from later epochs (EP-9).

use super::receipts::{body, verifier};
use super::watches::{events, page, watching};
use super::*;
use quorate_core::wire;
use quorate_message::epoch::CONFIGURATION;
use quorate_message::stream::{MAX_CREDIT, Page};
use quorate_message::verify::MAX_EPOCH_PROOFS;
use quorate_message::{ActiveEpoch, Configuration, EpochProof, Signed};
use quorate_message::{Checkpoint, CheckpointCertificate, Verified};
use quorate_receipt::{InvalidReceipt, Receipt, authenticate};
use quorate_state::state::system_key;
use quorate_state::{KeyRange, Tree};

const CHECKPOINT: Seq = Seq(128);

/// A certificate of a quorum of an epoch's members.
fn certificate_by(epoch: &ActiveEpoch, seq: Seq, digest: Digest) -> CheckpointCertificate {
    let sign = |by: ReplicaId| {
        Verified::sign(
            Checkpoint { seq, digest, by },
            epoch.id(),
            &voting_key(epoch.number(), by.0),
        )
    };
    let committee = epoch.committee();
    let votes: Vec<_> = committee.replicas().take(committee.quorum()).map(sign).collect();
    CheckpointCertificate::new(committee, seq, digest, &votes).expect("a quorum").into_inner()
}

/// The voting key of a replica in an epoch.
pub(super) fn voting_key(epoch: Epoch, replica: u16) -> SecretKey {
    if epoch == Epoch::FIRST {
        return replica_key(replica);
    }
    let seed = Digest::of_parts(&[&epoch.0.to_le_bytes(), &replica.to_le_bytes()]);
    SecretKey::from_seed(&seed.0)
}

/// The epoch after this one. Each epoch of these tests has `CHECKPOINT` numbers.
pub(super) fn next(epoch: &ActiveEpoch) -> Configuration {
    let number = epoch.number().next();
    let mut next = Configuration::clone(epoch);
    next.previous = epoch.id();
    next.epoch = number;
    next.start = epoch.start().plus(CHECKPOINT.0);
    next.primary = ReplicaId((number.0 % 4) as u16);
    for member in &mut next.members.0 {
        member.key = voting_key(number, member.id.0).public();
    }
    next
}

/// The epoch proof to an epoch, made at the checkpoint `at` of the epoch before.
pub(super) fn epoch_proof_at(
    at: Seq,
    before: &ActiveEpoch,
    configuration: &Configuration,
) -> EpochProof {
    let key = system_key(CONFIGURATION);
    let mut tree = Tree::new();
    tree.put(&key, wire::encode(configuration).into(), configuration.start);
    EpochProof {
        certificate: certificate_by(before, at, tree.digest()),
        configuration: tree.prove(&KeyRange::single(&key)),
    }
}

/// The epochs from 0 to `last`, and the epoch proofs between them.
fn chain(last: u64) -> (Vec<Arc<ActiveEpoch>>, Vec<EpochProof>) {
    let genesis = genesis(4).checked().expect("a valid genesis");
    let mut epochs = vec![ActiveEpoch::first(Arc::clone(&genesis))];
    let mut epoch_proofs = Vec::new();
    for _ in 0..last {
        let before = epochs.last().expect("epoch 0");
        let configuration = next(before);
        epoch_proofs.push(epoch_proof_at(configuration.start, before, &configuration));
        epochs.push(
            before.followed_by(&wire::encode(&configuration)).expect("a valid configuration"),
        );
    }
    (epochs, epoch_proofs)
}

/// The receipt of a correct replica for the first operation.
fn receipt(epoch: &ActiveEpoch, by: u16) -> ToClient {
    let key = voting_key(epoch.number(), by);
    let signed = Signed::sign(body(by, 1, 9, "a", "fine"), epoch.id(), &key);
    ToClient::Receipt(epoch.number(), signed.into())
}

fn epoch_proofs_message(epoch_proofs: &[EpochProof]) -> ToClient {
    ToClient::EpochProofs(epoch_proofs.to_vec().into())
}

/// Takes the outgoing queries for epoch proofs: the replicas and the latest known epochs.
fn asked_for_epoch_proofs(client: &mut TestClient) -> Vec<(Recipient, u64)> {
    let outgoing = client.outgoing().into_iter();
    let asked = outgoing.filter_map(|(to, message)| match message {
        ClientMessage::EpochProofs(epoch) => Some((to, epoch.0)),
        _ => None,
    });
    asked.collect()
}

fn one(replica: u16) -> Recipient {
    Recipient::One(ReplicaId(replica))
}

#[test]
fn receipt_of_later_epoch_is_valid_for_holders_of_genesis() {
    let (epochs, epoch_proofs) = chain(2);
    let (mut client, _) = TestClient::with_executed_operation();
    client.outgoing();
    for by in [0, 0, 1] {
        assert_eq!(client.deliver(by, receipt(&epochs[2], by)), Err(DropReason::OtherEpoch));
    }
    assert_eq!(asked_for_epoch_proofs(&mut client), [(one(0), 0), (one(1), 0)]);
    assert_eq!(client.deliver(0, epoch_proofs_message(&epoch_proofs)), Ok(()));
    assert_eq!(
        client.deliver(1, epoch_proofs_message(&epoch_proofs)),
        Err(DropReason::OldCertificate)
    );
    assert_eq!(client.wait_for_deadline(), Span(0), "the receipts are due again");
    assert_eq!(client.queries().len(), 4);
    for by in [0, 1, 2] {
        assert_eq!(client.deliver(by, receipt(&epochs[2], by)), Ok(()));
    }
    let saved = client.only_receipts().2.expect("three replicas signed").remove(0);
    assert_eq!(saved.epoch_proofs.0, epoch_proofs);
    let read = Receipt::from_bytes(&saved.to_bytes()).expect("a receipt");
    assert_eq!(authenticate(&verifier(4), &read).map(|proved| proved.seq), Ok(Seq(9)));

    for wrong in [&epoch_proofs[..1], &[]] {
        let mut changed = read.clone();
        changed.epoch_proofs = wrong.to_vec().into();
        let verdict = authenticate(&verifier(4), &changed);
        assert_eq!(verdict, Err(InvalidReceipt::Certificate(DropReason::BadSignature)));
    }
    let mut changed = read;
    changed.epoch_proofs.0.swap(0, 1);
    let verdict = authenticate(&verifier(4), &changed);
    assert_eq!(verdict, Err(InvalidReceipt::EpochProofs(DropReason::BadSignature)));
}

/// CL-4: a gateway need not restart when its cluster raises the window.
#[test]
fn running_session_uses_the_window_of_a_later_epoch() {
    let mut client = TestClient::new();
    for _ in 0..3 * WINDOW {
        client.submit(&["a"]);
    }
    let highest_sent = |client: &mut TestClient| {
        client.requests().into_iter().map(|(_, request)| request.first.0).max()
    };
    assert_eq!(highest_sent(&mut client), Some(WINDOW));

    let (epochs, _) = chain(0);
    let mut raised = next(&epochs[0]);
    raised.parameters.client_window = 2 * WINDOW;
    let proof = epoch_proof_at(raised.start, &epochs[0], &raised);
    let from_later_epoch = ToClient::Refused(Epoch(1), RequestNumber(1), SessionRefusal::Unlisted);
    assert_eq!(client.deliver(2, from_later_epoch), Err(DropReason::OtherEpoch));
    assert_eq!(client.deliver(2, epoch_proofs_message(&[proof])), Ok(()));
    assert_eq!(highest_sent(&mut client), Some(2 * WINDOW));
}

/// CL-13: the members of the previous epoch may all be behind.
#[test]
fn refusals_of_two_epochs_do_not_count_together() {
    let mut client = TestClient::after_submitting(&["a"]);
    let refusal =
        |epoch| ToClient::Refused(Epoch(epoch), RequestNumber(1), SessionRefusal::Unlisted);
    assert_eq!(client.deliver(2, refusal(1)), Err(DropReason::OtherEpoch));
    assert_eq!(client.deliver(2, epoch_proofs_message(&chain(1).1)), Ok(()));
    assert_eq!(client.deliver(3, refusal(0)), Err(DropReason::OtherEpoch));
    for by in [0, 1, 2] {
        assert_eq!(client.outcomes(), []);
        assert_eq!(client.deliver(by, refusal(1)), Ok(()));
    }
    assert_eq!(
        client.only_outcome().1,
        TicketOutcome::Unknown { declined: Some(SessionRefusal::Unlisted) }
    );
}

#[test]
fn receipts_of_two_epochs_do_not_count_together() {
    let (epochs, epoch_proofs) = chain(1);
    let (mut client, _) = TestClient::with_executed_operation();
    for by in [0, 1] {
        assert_eq!(client.deliver(by, receipt(&epochs[0], by)), Ok(()));
    }
    assert_eq!(client.deliver(2, receipt(&epochs[1], 2)), Err(DropReason::OtherEpoch));
    client.outgoing();
    assert_eq!(client.deliver(2, epoch_proofs_message(&epoch_proofs)), Ok(()));
    assert_eq!(client.wait_for_deadline(), Span(0));
    assert_eq!(client.queries(), [0, 1, 2, 3].map(|replica| (one(replica), 1)));
    assert_eq!(client.deliver(3, receipt(&epochs[0], 3)), Err(DropReason::OtherEpoch));
    for by in [0, 1, 2] {
        assert_eq!(client.outcomes(), []);
        assert_eq!(client.deliver(by, receipt(&epochs[1], by)), Ok(()));
    }
    let receipts = client.only_receipts().2.expect("three replicas signed in epoch 1");
    assert!(authenticate(&verifier(4), &receipts[0]).is_ok());
}

#[test]
fn forged_epoch_proofs_are_rejected() {
    let (epochs, epoch_proofs) = chain(2);
    let later = epoch_proof_at(Seq(2 * CHECKPOINT.0), &epochs[0], &next(&epochs[0]));
    let mut two_signers = epoch_proofs[0].clone();
    let certificate = &two_signers.certificate;
    let members = List(certificate.endorsements()[..2].to_vec());
    let parts = wire::encode(&(certificate.seq(), certificate.digest(), members));
    two_signers.certificate = wire::decode(&parts, wire::MAX_BYTES).expect("the parts are those");
    let mut other_state = epoch_proofs[0].clone();
    other_state.configuration = epoch_proofs[1].configuration.clone();
    let skipping = Configuration { epoch: Epoch(2), ..next(&epochs[0]) };
    let skipping = epoch_proof_at(skipping.start, &epochs[0], &skipping);

    let (mut client, _) = TestClient::with_executed_operation();
    assert_eq!(
        client.deliver(0, epoch_proofs_message(&epoch_proofs)),
        Err(DropReason::Unrequested)
    );
    assert_eq!(client.deliver(0, receipt(&epochs[2], 0)), Err(DropReason::OtherEpoch));
    let forgeries = [
        (
            "wrong order",
            vec![epoch_proofs[1].clone(), epoch_proofs[0].clone()],
            DropReason::BadSignature,
        ),
        ("first link missing", vec![epoch_proofs[1].clone()], DropReason::BadSignature),
        ("start is not the certificate's number", vec![later], DropReason::BadEpochProof),
        ("too few signatures", vec![two_signers], DropReason::BadCertificate),
        ("configuration of another state", vec![other_state], DropReason::BadEpochProof),
        ("not the next epoch", vec![skipping], DropReason::BadEpochProof),
        ("no links", vec![], DropReason::OldCertificate),
        (
            "too many links",
            vec![epoch_proofs[0].clone(); MAX_EPOCH_PROOFS + 1],
            DropReason::TooLarge,
        ),
    ];
    for (what, forged, reject) in forgeries {
        assert_eq!(client.deliver(0, epoch_proofs_message(&forged)), Err(reject), "{what}");
        // Each query allows one answer.
        assert_eq!(
            client.deliver(0, epoch_proofs_message(&epoch_proofs)),
            Err(DropReason::Unrequested)
        );
        client.wait(Span(100));
        assert_eq!(client.deliver(0, receipt(&epochs[2], 0)), Err(DropReason::OtherEpoch));
    }
    assert_eq!(client.deliver(0, epoch_proofs_message(&epoch_proofs)), Ok(()));
}

#[test]
fn long_chain_is_requested_in_parts() {
    let (epochs, epoch_proofs) = chain(MAX_EPOCH_PROOFS as u64 + 1);
    let (mut client, _) = TestClient::with_executed_operation();
    let last = epochs.last().expect("an epoch");
    assert_eq!(client.deliver(0, receipt(last, 0)), Err(DropReason::OtherEpoch));
    assert_eq!(asked_for_epoch_proofs(&mut client), [(one(0), 0)]);
    assert_eq!(client.deliver(0, epoch_proofs_message(&epoch_proofs[..MAX_EPOCH_PROOFS])), Ok(()));
    assert_eq!(asked_for_epoch_proofs(&mut client), [(one(0), MAX_EPOCH_PROOFS as u64)]);
    assert_eq!(client.deliver(0, epoch_proofs_message(&epoch_proofs[MAX_EPOCH_PROOFS..])), Ok(()));
    assert_eq!(client.deliver(0, receipt(last, 0)), Ok(()));
}

/// The quicker replica may be faulty, and fall silent now.
#[test]
fn replica_whose_proofs_were_overtaken_is_asked_for_the_rest() {
    let (epochs, epoch_proofs) = chain(MAX_EPOCH_PROOFS as u64 + 1);
    let (mut client, _) = TestClient::with_executed_operation();
    let last = epochs.last().expect("an epoch");
    for from in [0, 1] {
        assert_eq!(client.deliver(from, receipt(last, from)), Err(DropReason::OtherEpoch));
    }
    let first = epoch_proofs_message(&epoch_proofs[..MAX_EPOCH_PROOFS]);
    assert_eq!(client.deliver(0, first.clone()), Ok(()));
    client.outgoing();

    assert_eq!(client.deliver(1, first.clone()), Err(DropReason::OldCertificate));
    assert_eq!(asked_for_epoch_proofs(&mut client), [(one(1), MAX_EPOCH_PROOFS as u64)]);
    assert_eq!(client.deliver(1, first), Err(DropReason::OldCertificate));
    assert_eq!(asked_for_epoch_proofs(&mut client), [], "it cannot keep the client asking");
}

#[test]
fn unanswered_query_for_epoch_proofs_is_repeated_once_per_interval() {
    let (epochs, _) = chain(1);
    let (mut client, _) = TestClient::with_executed_operation();
    for (pause, expected) in [(Span(0), 1), (Span(99), 0), (Span(1), 1), (Span(50), 0)] {
        client.wait(pause);
        assert_eq!(client.deliver(0, receipt(&epochs[1], 0)), Err(DropReason::OtherEpoch));
        assert_eq!(asked_for_epoch_proofs(&mut client).len(), expected, "after {pause:?}");
    }
}

/// The genesis of a process whose cluster file has these epoch proofs.
fn genesis_with(epoch_proofs: &[EpochProof]) -> Arc<quorate_message::VerifiedGenesis> {
    let genesis = genesis(4).checked().expect("a valid genesis");
    genesis.with_epoch_proofs(epoch_proofs.to_vec(), Ed25519).expect("valid epoch proofs")
}

#[test]
fn receipt_of_ended_epoch_says_so_and_is_refused_above_the_end() {
    let (epochs, epoch_proofs) = chain(1);
    let (mut client, _) = TestClient::with_executed_operation();
    for by in [0, 1, 2] {
        assert_eq!(client.deliver(by, receipt(&epochs[0], by)), Ok(()));
    }
    let mut saved = client.only_receipts().2.expect("three replicas signed").remove(0);
    let current = quorate_message::Verifier::new(genesis_with(&epoch_proofs), Ed25519);
    let mut sign_for = |seq: Seq| {
        let sign = |by| {
            let body = body(by, 1, seq.0, "a", "fine");
            quorate_message::Verified::sign(body, epochs[0].id(), &replica_key(by))
        };
        let signed = [0, 1, 2].map(sign);
        saved.certificate =
            signed[0].body.certify(epochs[0].committee(), &signed).expect("a quorum").into_inner();
        saved.clone()
    };
    let last = sign_for(CHECKPOINT);
    let forged = sign_for(CHECKPOINT.next());
    assert!(authenticate(&verifier(4), &forged).is_ok());
    let refusal = InvalidReceipt::Certificate(DropReason::ContradictsClusterFile);
    assert_eq!(authenticate(&current, &forged), Err(refusal));
    for (verifier, end) in [(verifier(4), None), (current, Some(CHECKPOINT))] {
        assert_eq!(authenticate(&verifier, &last).expect("valid").epoch_end, end);
    }
}

#[test]
fn session_starts_in_the_latest_epoch_of_its_file() {
    let (epochs, epoch_proofs) = chain(2);
    let mut client = TestClient::with_verified(genesis_with(&epoch_proofs), SETTINGS);
    assert_eq!(client.primary(), epochs[2].primary);
    client.request_receipt();
    assert_eq!(client.deliver(0, receipt(&epochs[0], 0)), Err(DropReason::OtherEpoch));
    assert_eq!(client.deliver(0, receipt(&epochs[2], 0)), Ok(()));
}

/// RD-8, EP-19
#[test]
fn streams_of_different_epochs_do_not_count_together() {
    let mut client = watching(MAX_CREDIT);
    let (_, epoch_proofs) = chain(1);
    let earlier = page(1, &[(2, "a")], 2);
    let later = Page { epoch: Epoch(1), ..earlier.clone() };
    client.stream(0, earlier.clone());
    assert_eq!(client.deliver(1, ToClient::Page(later.clone())), Err(DropReason::OtherEpoch));
    assert_eq!(client.deliver(1, epoch_proofs_message(&epoch_proofs)), Ok(()));
    let stream = client.grants()[0].1.stream;
    assert_eq!(
        client.deliver(0, ToClient::Page(Page { stream, ..earlier })),
        Err(DropReason::OtherEpoch)
    );
    client.stream(1, Page { stream, ..later.clone() });
    assert_eq!(client.progress(), None);
    client.stream(2, Page { stream, ..later });
    assert_eq!(client.progress(), events(&["a"], 2));
}
