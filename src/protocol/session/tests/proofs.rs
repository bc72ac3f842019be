//! Tests of proved reads.

use super::*;
use quorate_core::crypto::SigningDomain;
use quorate_core::types::{Committee, Epoch, Timestamp};
use quorate_core::wire;
use quorate_kv::{Action, KvOperation, KvResult, Range, entry_key};
use quorate_message::epoch::PROTOCOL;
use quorate_message::{Checkpoint, CheckpointCertificate, Verified, Verifier};
use quorate_state::state::system_key;
use quorate_state::tree::{Proof, ProofError};
use quorate_state::{
    KeyRange, Moment, RawContext, RawData, RawService, RawSnapshot, RequestLimits, RequestRef,
    Space, State, Tree, data,
};

pub(super) const CHECKPOINT: Seq = Seq(128);
const TIME: Timestamp = Timestamp(5_000);

/// The parts of a proof: the certificate, the content and the protocol's record.
pub(super) type ProofParts = (CheckpointCertificate, Proof, Proof);

fn put(key: &str, value: &str) -> Blob {
    KvOperation::put(key.as_bytes(), value.as_bytes()).to_bytes().into()
}

fn get(key: &str) -> Blob {
    KvOperation::get(key.as_bytes()).to_bytes().into()
}

/// The state of a correct replica at the checkpoint, with one key.
pub(super) fn state(value: &str) -> Tree {
    let mut state = State::genesis(Arc::new(KeyValue), RequestLimits::default(), [ME]);
    let request = RequestRef {
        client: ME,
        key: client_key().public(),
        session: SESSION,
        first: RequestNumber(1),
        acknowledged: RequestNumber(0),
        operations: &vec![put("key", value)].into(),
    };
    state.execute(&Moment { seq: Seq(100), time: TIME }, request);
    let agreed = (CHECKPOINT, TIME);
    state.set_system(PROTOCOL, wire::encode(&agreed).into(), CHECKPOINT);
    state.tree().clone()
}

fn certificate(digest: Digest, signers: [u16; 3]) -> CheckpointCertificate {
    certificate_by(CHECKPOINT, digest, &genesis(4).cluster().domain(), signers.map(replica_key))
}

/// A certificate of the replicas 0, 1 and 2 with these keys, for an epoch.
pub(super) fn certificate_by(
    seq: Seq,
    digest: Digest,
    epoch: &SigningDomain,
    keys: [SecretKey; 3],
) -> CheckpointCertificate {
    let sign = |(by, key): (ReplicaId, &SecretKey)| {
        Verified::sign(Checkpoint { seq, digest, by }, epoch, key)
    };
    let votes: Vec<_> = (0..).map(ReplicaId).zip(&keys).map(sign).collect();
    let committee = Committee::new(4).expect("four replicas are enough");
    CheckpointCertificate::new(committee, seq, digest, &votes)
        .expect("three replicas are a quorum")
        .into_inner()
}

fn proof_of(tree: &Tree, key: &str) -> ProofParts {
    let content = tree.prove(&KeyRange::single(entry_key(key.as_bytes())));
    let protocol = tree.prove(&KeyRange::single(system_key(PROTOCOL)));
    (certificate(tree.digest(), [0, 1, 2]), content, protocol)
}

fn message((certificate, proof, time): ProofParts) -> ToClient {
    ToClient::Proved { number: READ, epoch: Epoch::FIRST, certificate, proof, time }
}

pub(super) fn read_proved(client: &mut TestClient, key: &str, freshness: Freshness) -> Ticket {
    client.session.read_proved(client.now, get(key), freshness).expect("a get is provable")
}

/// Takes the outgoing queries. Returns the replicas that they go to.
pub(super) fn asked(client: &mut TestClient) -> Vec<u16> {
    let asked = client.session.take_outgoing().into_iter().map(|message| match message {
        (Recipient::One(replica), ClientMessage::Prove(READ, _)) => replica.0,
        other => panic!("not a query for a proof: {other:?}"),
    });
    asked.collect()
}

/// The values in a result.
fn values(result: &Blob) -> Vec<Blob> {
    let result = KvResult::from_bytes(result).expect("a result");
    result.items().iter().map(|item| item.value.clone()).collect()
}

/// The replica that is asked first, which follows from the number of the read.
pub(super) const FIRST: u16 = 3;

#[test]
fn one_replica_can_prove_a_value() {
    let mut client = TestClient::new();
    let freshness = Freshness { seq: CHECKPOINT, time: TIME };
    let ticket = read_proved(&mut client, "key", freshness);
    assert_eq!(asked(&mut client), [FIRST]);
    assert_eq!(client.deliver(FIRST, message(proof_of(&state("value"), "key"))), Ok(()));
    let (reported, TicketOutcome::Read(answer)) = client.only_outcome() else {
        panic!("the read failed")
    };
    assert_eq!((reported, values(&answer.result)), (ticket, vec!["value".into()]));
    let ReadSource::Proved(proved) = answer.how else { panic!("not a proved read") };
    assert_eq!((proved.seq(), proved.time), (CHECKPOINT, TIME));
    assert_eq!(client.session.next_deadline(), None);
}

#[test]
fn one_replica_can_prove_absence() {
    let mut client = TestClient::new();
    read_proved(&mut client, "nothing", Freshness::default());
    assert_eq!(client.deliver(FIRST, message(proof_of(&state("value"), "nothing"))), Ok(()));
    let TicketOutcome::Read(answer) = client.only_outcome().1 else { panic!("the read failed") };
    assert_eq!(values(&answer.result), []);
}

/// K1
#[test]
fn forged_proof_is_rejected_and_next_replica_asked() {
    let valid = || proof_of(&state("value"), "key");
    let other = || proof_of(&state("a lie"), "key");
    let forgeries: [(&str, ProofParts, Reject); 6] = [
        ("a value", (valid().0, other().1, valid().2), Reject::WrongPart),
        (
            "absence",
            (valid().0, proof_of(&state("value"), "nothing").1, valid().2),
            Reject::WrongPart,
        ),
        ("a time", (valid().0, valid().1, other().2), Reject::WrongPart),
        ("no time", (valid().0, valid().1, valid().1), Reject::WrongPart),
        (
            "signatures",
            (certificate(state("a lie").digest(), [0, 1, 1]), other().1, other().2),
            Reject::BadSignature,
        ),
        ("another state's certificate", (other().0, valid().1, valid().2), Reject::WrongPart),
    ];
    for (what, forged, reject) in forgeries {
        let mut client = TestClient::new();
        read_proved(&mut client, "key", Freshness::default());
        assert_eq!(asked(&mut client), [FIRST]);
        assert_eq!(client.deliver(FIRST, message(forged)), Err(reject), "{what}");
        assert_eq!(client.outcomes(), [], "{what}");
        assert_eq!(asked(&mut client), [0], "{what}");
        assert_eq!(client.deliver(0, message(valid())), Ok(()), "{what}");
        assert!(matches!(client.only_outcome().1, TicketOutcome::Read(_)), "{what}");
    }
}

/// Another version may have written the record.
#[test]
fn state_without_readable_record_proves_no_time() {
    let mut tree = state("value");
    tree.put(&system_key(PROTOCOL), Blob::from("unreadable"), CHECKPOINT);
    let mut client = TestClient::new();
    read_proved(&mut client, "key", Freshness::default());
    assert_eq!(client.deliver(FIRST, message(proof_of(&tree, "key"))), Err(Reject::WrongPart));
}

#[test]
fn proofs_older_than_requested_fail_after_all_replicas_were_asked() {
    let later = Timestamp(TIME.0 + 1);
    for freshness in [
        Freshness { seq: CHECKPOINT.next(), time: TIME },
        Freshness { seq: CHECKPOINT, time: later },
    ] {
        let mut client = TestClient::new();
        let ticket = read_proved(&mut client, "key", freshness);
        for replica in [3, 0, 1, 2] {
            assert_eq!(asked(&mut client), [replica]);
            let answer = message(proof_of(&state("value"), "key"));
            assert_eq!(client.deliver(replica, answer), Err(Reject::OldCertificate));
        }
        let failure = ReadFailure::TooOld { seq: CHECKPOINT, time: TIME };
        assert_eq!(client.only_outcome(), (ticket, TicketOutcome::ReadFailure(failure)));
    }
}

#[test]
fn read_moves_on_from_silent_and_unready_replicas() {
    let mut client = TestClient::new();
    let ticket = read_proved(&mut client, "key", Freshness::default());
    assert_eq!(asked(&mut client), [3]);
    assert_eq!(client.wait_for_deadline(), SETTINGS.proof_timeout);
    assert_eq!(asked(&mut client), [0]);
    assert_eq!(client.deliver(0, ToClient::NotReady(READ)), Ok(()));
    assert_eq!(client.deliver(0, ToClient::NotReady(READ)), Err(Reject::Duplicate));
    assert_eq!(asked(&mut client), [1]);
    assert_eq!(client.deliver(1, ToClient::NotReady(READ)), Ok(()));
    assert_eq!(asked(&mut client), [2]);
    client.wait(SETTINGS.proof_timeout);
    assert_eq!(client.only_outcome(), (ticket, TicketOutcome::ReadFailure(ReadFailure::NoProof)));
}

#[test]
fn late_answer_does_not_end_wait_for_current_replica() {
    let mut client = TestClient::new();
    read_proved(&mut client, "key", Freshness::default());
    client.wait(SETTINGS.proof_timeout);
    assert_eq!(asked(&mut client), [3, 0]);
    assert_eq!(client.deliver(1, ToClient::NotReady(READ)), Err(Reject::Unrequested));
    assert_eq!(client.deliver(3, ToClient::NotReady(READ)), Ok(()));
    assert_eq!(asked(&mut client), [0; 0], "replica 0 still has time to answer");
    assert_eq!(client.deliver(0, message(proof_of(&state("value"), "key"))), Ok(()));
    assert!(matches!(client.only_outcome().1, TicketOutcome::Read(_)));
}

#[test]
fn rejects_proved_read_of_unprovable_operation() {
    let mut client = TestClient::new();
    let refused = client.session.read_proved(client.now, put("key", "value"), Freshness::default());
    assert_eq!(refused, Err(SubmitError::NoSuchProof));
}

/// Verifies a proof of epoch 0 with only the genesis.
fn verify(parts: ProofParts, operation: &Blob) -> Result<ProvedAnswer, InvalidProof> {
    let (certificate, content, protocol) = parts;
    let operation = operation.clone();
    let epoch_proofs = List::default();
    let proof = SavedProof { client: ME, operation, epoch_proofs, certificate, content, protocol };
    let verifier = Verifier::new(genesis(4).checked().expect("a valid genesis"), Ed25519);
    proof.verify(&verifier, &KeyValue)
}

#[test]
fn proof_can_be_verified_without_session() {
    let check =
        |parts: ProofParts, operation: &Blob| verify(parts, operation).map(|proved| proved.result);
    let tree = state("value");
    assert!(check(proof_of(&tree, "key"), &get("key")).is_ok());
    assert_eq!(check(proof_of(&tree, "key"), &put("key", "")), Err(InvalidProof::NoSuchProof));
    let (certificate, _, protocol) = proof_of(&tree, "key");
    let nothing = wire::decode::<Proof>(&[0; 8], 8).expect("an empty proof");
    let checked = check((certificate, nothing, protocol), &get("key"));
    assert!(matches!(checked, Err(InvalidProof::Content(_))), "{checked:?}");
}

/// The service needs a tree of the keys in the proof, which takes seconds to build if a liar
/// invents many (LI-7).
#[test]
fn false_proof_is_refused_before_the_service_sees_its_keys() {
    let (certificate, _, protocol) = proof_of(&state("value"), "key");
    let (_, invented, _) = proof_of(&state("a lie"), "key");
    // If the service were asked, it would refuse this operation with another error.
    let checked = verify((certificate, invented, protocol), &put("key", ""));
    assert_eq!(checked.err(), Some(InvalidProof::Content(ProofError::WrongRoot)));
}

/// RD-7
#[test]
fn list_proof_must_cover_the_range_up_to_last_key() {
    let mut tree = state("value");
    let space = Space { data: 1 << 20, history: 1 << 20, client: None, party: None, leases: 0 };
    let may_do_everything = true;
    let context = RawContext {
        owner: Default::default(),
        client: ME,
        time: TIME,
        seq: CHECKPOINT,
        space,
        may_do_everything,
        may_write: true,
        cap: quorate_state::work::CAP,
        protocol_version: quorate_core::format::VERSION,
        added_parameters: Default::default(),
    };
    for key in 0..1_000u32 {
        let put = KvOperation::put(&key.to_be_bytes(), b"x").to_bytes();
        let changes = &mut Vec::new();
        let meter = &quorate_state::work::Meter::without_cap();
        KeyValue.apply(
            &context,
            &put,
            &mut RawData::new(&mut tree, changes, meter, CHECKPOINT, ME),
        );
    }
    let list = |from: &[u8], limit| {
        let keys = KeyRange { from: from.into(), until: None };
        KvOperation::Do(Action::Range(Range { limit, ..Range::of(keys) }))
    };
    let check = |content: Proof, operation: &KvOperation| {
        let (certificate, _, protocol) = proof_of(&tree, "key");
        let operation = operation.to_bytes().into();
        let proved = verify((certificate, content, protocol), &operation);
        proved.map(|proved| KvResult::from_bytes(&proved.result).expect("a result"))
    };
    let list_proof = |operation: &KvOperation| {
        let range = KeyValue.proved_range(&operation.to_bytes(), &RawSnapshot::new(&tree));
        tree.prove(&data::data_range(&range.expect("a list is provable")))
    };
    let two = list(b"", 2);
    let proof = list_proof(&two);
    assert!(wire::size(&proof) < 8 << 10, "{} bytes", wire::size(&proof));
    let expected = KeyValue.query(ME, &two.to_bytes(), &RawSnapshot::new(&tree));
    assert_eq!(check(proof, &two), Ok(KvResult::from_bytes(&expected).expect("a result")));
    let too_short = check(list_proof(&list(b"", 1)), &two);
    assert!(matches!(too_short, Err(InvalidProof::Content(_))), "{too_short:?}");
    let without_the_first = check(list_proof(&list(&1u32.to_be_bytes(), 2)), &two);
    assert!(matches!(without_the_first, Err(InvalidProof::Content(_))), "{without_the_first:?}");
}

/// TR-3
#[test]
fn replica_that_trickles_its_proof_does_not_keep_the_next_one_from_being_asked() {
    let mut genesis = genesis(4);
    genesis.parameters.bundle_bytes = 1 << 20;
    let domain = genesis.cluster().domain();
    let mut client = TestClient::with_genesis(genesis, SETTINGS);
    read_proved(&mut client, "key", Freshness::default());
    assert_eq!(asked(&mut client), [FIRST]);
    client.session.on_sending(client.now, ReplicaId(FIRST));
    client.wait(SETTINGS.proof_timeout);
    assert_eq!(asked(&mut client), [0]);

    // One of two senders is correct, so the link is slow. A third copy would only take longer.
    client.session.on_sending(client.now, ReplicaId(0));
    client.wait(SETTINGS.proof_timeout);
    assert_eq!(asked(&mut client), []);
    let tree = state("value");
    let (_, content, time) = proof_of(&tree, "key");
    let signed = certificate_by(CHECKPOINT, tree.digest(), &domain, [0, 1, 2].map(replica_key));
    assert_eq!(client.deliver(FIRST, message((signed, content, time))), Ok(()));
    assert!(matches!(client.only_outcome().1, TicketOutcome::Read(_)));
}
