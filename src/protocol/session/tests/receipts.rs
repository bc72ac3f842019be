//! Tests of receipts: how they are collected, and what they prove.

use super::*;
use proptest::prelude::*;
use quorate_core::types::{Committee, Epoch, Timestamp};
use quorate_core::wire;
use quorate_message as message;
use quorate_message::{ReceiptCertificate, Signed, Verifier};
use quorate_receipt::{InvalidReceipt, Receipt, ReceiptFormatError, authenticate};

/// The receipt that a correct replica signs.
pub(super) fn body(
    by: u16,
    number: u64,
    seq: u64,
    operation: &str,
    result: &str,
) -> message::ReceiptBody {
    message::ReceiptBody {
        client: ME,
        names: message::ClientNames::new(b"client-0", &Default::default()),
        number: RequestNumber(number),
        seq: Seq(seq),
        time: Timestamp(seq),
        operation: SESSION.digest_of(&client_key().public(), operation.as_bytes()),
        result: Digest::of(result.as_bytes()),
        by: ReplicaId(by),
    }
}

fn signed_by(
    signer: u16,
    replicas: u16,
    body: message::ReceiptBody,
) -> Signed<message::ReceiptBody> {
    Signed::sign(body, &genesis(replicas).cluster(), &replica_key(signer))
}

pub(super) fn verifier(replicas: u16) -> Verifier<Ed25519> {
    Verifier::new(genesis(replicas).checked().expect("a valid genesis"), Ed25519)
}

impl TestClient {
    fn submit_with_receipts(&mut self, operations: &[&str]) -> Ticket {
        let operations = operations.iter().map(|operation| Blob::from(*operation)).collect();
        self.session
            .submit_with_receipts(self.now, operations, self.session.deadline_from(self.now))
            .expect("within the limits")
    }

    /// Delivers a receipt signed by one of four replicas.
    fn deliver_receipt(&mut self, body: message::ReceiptBody) -> Result<(), DropReason> {
        self.deliver_receipt_of(4, body)
    }

    /// Delivers a receipt signed by one of this many replicas.
    fn deliver_receipt_of(
        &mut self,
        replicas: u16,
        body: message::ReceiptBody,
    ) -> Result<(), DropReason> {
        let by = body.by.0;
        self.deliver(by, ToClient::Receipt(Epoch::FIRST, signed_by(by, replicas, body).into()))
    }

    /// Takes the outgoing queries for receipts: the recipients and numbers.
    pub(super) fn queries(&mut self) -> Vec<(Recipient, u64)> {
        let outgoing = self.outgoing();
        let asked = outgoing.into_iter().filter_map(|(to, message)| match message {
            ClientMessage::Receipt(_, number) => Some((to, number.0)),
            _ => None,
        });
        asked.collect()
    }

    /// A client that requested a receipt for `a`. Three of four replicas executed it at 9, under
    /// number 1.
    pub(super) fn with_executed_operation() -> (TestClient, Ticket) {
        let mut client = TestClient::new();
        let ticket = client.request_receipt();
        (client, ticket)
    }

    /// Requests a receipt for `a`, which is executed at 9, under number 1.
    pub(super) fn request_receipt(&mut self) -> Ticket {
        let ticket = self.submit_with_receipts(&["a"]);
        self.deliver_replies(0..3, &executed(1, 9, "a", "fine"));
        ticket
    }

    pub(super) fn only_receipts(
        &mut self,
    ) -> (Ticket, Vec<Done>, Result<Vec<Receipt>, ReceiptFailure>) {
        match self.only_outcome() {
            (ticket, TicketOutcome::Receipted { done, receipts }) => (ticket, done, receipts),
            other => panic!("an outcome without receipts: {other:?}"),
        }
    }
}

/// A valid receipt.
fn receipt() -> Receipt {
    let (mut client, _) = TestClient::with_executed_operation();
    for by in [0, 1, 2] {
        client.deliver_receipt(body(by, 1, 9, "a", "fine")).expect("the receipt is valid");
    }
    client.only_receipts().2.expect("three replicas signed").remove(0)
}

#[test]
fn receipt_with_another_time_or_name_does_not_count() {
    let truth = body(0, 1, 9, "a", "fine");
    let names = message::ClientNames::new(b"other", &Default::default());
    for lie in [
        message::ReceiptBody { time: Timestamp(0), ..truth },
        message::ReceiptBody { names, ..truth },
    ] {
        let (mut client, _) = TestClient::with_executed_operation();
        assert_eq!(client.deliver_receipt(lie), Ok(()));
        for by in 1..4 {
            assert_eq!(client.outcomes(), []);
            assert_eq!(client.deliver_receipt(body(by, 1, 9, "a", "fine")), Ok(()));
        }
        let certificate = &client.only_receipts().2.expect("three replicas agree")[0].certificate;
        assert_eq!(
            (certificate.claim().time, certificate.claim().names),
            (truth.time, truth.names)
        );
    }
}

#[test]
fn receipts_prove_executed_operations() {
    let mut client = TestClient::new();
    let ticket = client.submit_with_receipts(&["a", "b"]);
    client.deliver_replies(0..3, &executed(1, 9, "a", "first"));
    assert_eq!(client.queries(), [], "operation 1 has no outcome yet");
    client.deliver_replies(0..3, &executed(2, 9, "b", "second"));
    assert_eq!(client.queries(), [(Recipient::All, 1), (Recipient::All, 2)]);
    for by in [3, 1, 0] {
        assert_eq!(client.outcomes(), []);
        assert_eq!(
            client.session.acknowledged(),
            RequestNumber(0),
            "the replicas must keep the results"
        );
        assert_eq!(client.deliver_receipt(body(by, 2, 9, "b", "second")), Ok(()));
        assert_eq!(client.deliver_receipt(body(by, 1, 9, "a", "first")), Ok(()));
    }
    let (reported, all, receipts) = client.only_receipts();
    assert_eq!((reported, all), (ticket, vec![done(9, "first"), done(9, "second")]));
    assert_eq!(client.session.acknowledged(), RequestNumber(2));
    assert_eq!(client.session.next_deadline(), None);
    let wanted = [(1, "a", "first"), (2, "b", "second")];
    for (receipt, (number, operation, result)) in
        receipts.expect("three replicas signed").into_iter().zip(wanted)
    {
        let decoded = Receipt::from_bytes(&receipt.to_bytes()).expect("a receipt");
        assert_eq!(decoded, receipt);
        let proved = authenticate(&verifier(4), &decoded).expect("a valid receipt");
        assert_eq!(proved.cluster, genesis(4).cluster());
        assert_eq!(proved.epoch, Epoch::FIRST);
        assert_eq!(proved.epoch_end, None);
        assert_eq!(proved.client, ME);
        assert_eq!(proved.key, client_key().public());
        assert_eq!(proved.client_name.as_str(), "client-0");
        assert_eq!(proved.party, None);
        assert_eq!(proved.session, SESSION);
        assert_eq!(proved.time, Timestamp(9));
        assert_eq!(proved.number, RequestNumber(number));
        assert_eq!(proved.seq, Seq(9));
        assert_eq!(proved.operation, operation.into());
        assert_eq!(proved.result, result.into());
        assert_eq!(proved.voters, [0, 1, 3].map(ReplicaId));
        let names = Vec::from_iter(proved.voter_names.iter().map(|name| name.as_str()));
        assert_eq!(names, ["replica-0", "replica-1", "replica-3"]);
    }
}

/// K10
#[test]
fn rejects_false_and_forged_receipts() {
    let valid_body = |by| body(by, 1, 9, "a", "fine");
    let (mut client, _) = TestClient::with_executed_operation();
    let lies = [
        (body(3, 1, 9, "a", "a lie"), DropReason::WrongDigest),
        (body(3, 1, 8, "a", "fine"), DropReason::WrongDigest),
        (body(3, 1, 9, "b", "fine"), DropReason::WrongDigest),
        (body(3, 2, 9, "a", "fine"), DropReason::Unrequested),
        (message::ReceiptBody { client: ClientId(1), ..valid_body(3) }, DropReason::NotFromAuthor),
    ];
    for (lie, reject) in lies {
        assert_eq!(client.deliver_receipt(lie), Err(reject), "{lie:?}");
    }
    let signed_as =
        |named: u16| ToClient::Receipt(Epoch::FIRST, signed_by(3, 4, valid_body(named)).into());
    assert_eq!(client.deliver(3, signed_as(0)), Err(DropReason::NotFromAuthor));
    assert_eq!(client.deliver(0, signed_as(0)), Err(DropReason::BadSignature));
    for by in [0, 1] {
        assert_eq!(client.deliver_receipt(valid_body(by)), Ok(()));
        assert_eq!(client.deliver_receipt(valid_body(by)), Err(DropReason::Duplicate));
    }
    assert_eq!(client.outcomes(), [], "two valid receipts are no quorum");
    assert_eq!(client.deliver_receipt(valid_body(2)), Ok(()));
    assert!(client.only_receipts().2.is_ok());
    assert_eq!(client.deliver_receipt(valid_body(3)), Err(DropReason::Unrequested));
}

#[test]
fn missing_receipts_are_requested_again_with_backoff() {
    let (mut client, _) = TestClient::with_executed_operation();
    assert_eq!(client.queries(), [(Recipient::All, 1)]);
    assert_eq!(client.deliver_receipt(body(2, 1, 9, "a", "fine")), Ok(()));
    let others = [0, 1, 3].map(|replica| (Recipient::One(ReplicaId(replica)), 1));
    let mut spans = Vec::new();
    for _ in 0..4 {
        spans.push(client.wait_for_deadline().0);
        assert_eq!(client.queries(), others);
    }
    assert_eq!(spans, [100, 200, 400, 400]);
}

/// The outcome is accepted before all replicas have executed the operation.
#[test]
fn replica_that_cannot_sign_yet_triggers_one_early_retry() {
    let mut client = TestClient::new();
    client.submit_with_receipts(&["a"]);
    client.deliver_replies(0..2, &executed(1, 9, "a", "fine"));
    assert_eq!(client.queries(), [(Recipient::All, 1)]);
    let not_ready = |number| ToClient::NotReady(RequestNumber(number));
    assert_eq!(client.deliver(3, not_ready(2)), Err(DropReason::Unrequested));
    let others = [0, 1, 2, 3].map(|replica| (Recipient::One(ReplicaId(replica)), 1));
    let mut spans = Vec::new();
    for _ in 0..4 {
        assert_eq!(client.deliver(3, not_ready(1)), Ok(()));
        spans.push(client.wait_for_deadline().0);
        assert_eq!(client.queries(), others);
    }
    assert_eq!(spans, [4, 96, 200, 400]);
}

#[test]
fn outcome_is_reported_without_receipts_after_timeout() {
    let (mut client, ticket) = TestClient::with_executed_operation();
    for by in [0, 1] {
        assert_eq!(client.deliver_receipt(body(by, 1, 9, "a", "fine")), Ok(()));
    }
    client.wait(SETTINGS.timeout);
    let missing = Err(ReceiptFailure::TimedOut { signed: 2, needed: 3 });
    assert_eq!(client.only_receipts(), (ticket, vec![done(9, "fine")], missing));
    assert_eq!(client.session.acknowledged(), RequestNumber(1));
    assert_eq!(client.session.next_deadline(), None);
}

#[test]
fn outcome_after_deadline_has_no_receipts() {
    let mut client = TestClient::new();
    let ticket = client.submit_with_receipts(&["a"]);
    client.wait(SETTINGS.timeout);
    assert_eq!(client.only_outcome(), (ticket, TicketOutcome::Unknown { declined: None }));
    client.deliver_replies(0..3, &executed(1, 9, "a", "fine"));
    let missing = Err(ReceiptFailure::TooLate);
    assert_eq!(client.only_receipts(), (ticket, vec![done(9, "fine")], missing));
    assert_eq!(client.queries(), []);
}

/// CL-12, CL-13
#[test]
fn expiry_ends_the_wait_for_receipts() {
    let (mut client, ticket) = TestClient::with_executed_operation();
    assert_eq!(client.deliver(0, expired(1)), Ok(()));
    assert_eq!(client.outcomes(), []);
    assert_eq!(client.deliver(1, expired(1)), Ok(()));
    let done = vec![done(9, "fine")];
    let receipts = Err(ReceiptFailure::Expired);
    assert_eq!(client.only_outcome(), (ticket, TicketOutcome::Receipted { done, receipts }));
    assert_eq!(client.session.acknowledged(), RequestNumber(1));
}

#[test]
fn abandoned_bundle_no_longer_waits_for_receipts() {
    let mut client = TestClient::new();
    let open = client.submit_with_receipts(&["a"]);
    let done = client.submit_with_receipts(&["b"]);
    client.deliver_replies(0..3, &executed(2, 9, "b", "fine"));
    assert_eq!(client.session.acknowledged(), RequestNumber(0));
    assert!(client.session.abandon(client.now, open));
    assert_eq!(client.session.acknowledged(), RequestNumber(1));
    assert!(client.session.abandon(client.now, done));
    assert!(!client.session.abandon(client.now, done));
    assert_eq!(client.session.acknowledged(), RequestNumber(2));
    assert_eq!((client.outcomes(), client.session.next_deadline()), (vec![], None));
}

/// Receipts refer to one request with all operations.
#[test]
fn bundle_with_receipts_is_signed_again_whole() {
    let mut client = TestClient::after_submitting(&["a"]);
    client.submit_with_receipts(&["b", "c"]);
    client.deliver_replies(0..3, &executed(2, 9, "b", "fine"));
    client.deliver_replies(0..3, &refused(3, 9, "c", NO_ROOM));
    client.requests();
    client.deliver_replies(0..3, &executed(1, 9, "a", "fine"));
    let (to, again) = client.requests().remove(0);
    assert_eq!((to, again.first, again.operations.len()), (Recipient::All, RequestNumber(2), 2));
    assert_eq!(again.acknowledged, RequestNumber(1));
    client.outcomes();
    client.deliver_replies(0..3, &executed(3, 10, "c", "fine"));
    for (number, seq, operation) in [(2, 9, "b"), (3, 10, "c")] {
        for by in [0, 1, 2] {
            assert_eq!(client.deliver_receipt(body(by, number, seq, operation, "fine")), Ok(()));
        }
    }
    let receipts = client.only_receipts().2.expect("three replicas signed");
    assert!(receipts.iter().all(|receipt| authenticate(&verifier(4), receipt).is_ok()));
}

/// Otherwise the rest of the bundle would never be executed.
#[test]
fn bundle_gives_up_receipts_if_its_own_results_leave_no_room() {
    let mut client = TestClient::new();
    let ticket = client.submit_with_receipts(&["a", "b"]);
    client.requests();
    client.deliver_replies(0..3, &refused(2, 9, "b", NO_ROOM));
    assert_eq!(client.requests(), []);
    client.deliver_replies(0..3, &executed(1, 9, "a", "fine"));
    let (_, rest) = client.requests().remove(0);
    assert_eq!((rest.first, rest.acknowledged), (RequestNumber(2), RequestNumber(1)));
    client.deliver_replies(0..3, &executed(2, 10, "b", "fine"));
    let all = vec![done(9, "fine"), done(10, "fine")];
    assert_eq!(client.only_receipts(), (ticket, all, Err(ReceiptFailure::NoRoom)));
}

#[test]
fn rejects_reply_to_unsent_request() {
    let mut client = TestClient::new();
    for _ in 0..WINDOW {
        client.submit(&["filler"]);
    }
    client.submit_with_receipts(&["a"]);
    let reply = ToClient::Reply(executed(WINDOW + 1, 9, "a", "fine"));
    assert_eq!(client.deliver(0, reply), Err(DropReason::Unrequested));
}

#[test]
fn changed_receipt_is_rejected_with_exact_reason() {
    let verifier = verifier(4);
    let error_of =
        |receipt: &Receipt| authenticate(&verifier, receipt).expect_err("the receipt was changed");
    let resigned = |request: Request| Signed::sign(request, &genesis(4).cluster(), &client_key());
    let valid = receipt();
    assert!(authenticate(&verifier, &valid).is_ok());

    let mut other = valid.clone();
    other.result = "a lie".into();
    assert_eq!(error_of(&other), InvalidReceipt::OtherResult);

    let mut other = valid.clone();
    other.request.body.operations = vec!["b".into()].into();
    assert_eq!(error_of(&other), InvalidReceipt::Request);

    // The client can sign another operation, but the replicas certified the executed one.
    let mut other = valid.clone();
    other.request.body.operations = vec!["b".into()].into();
    other.request = resigned(other.request.body);
    assert_eq!(error_of(&other), InvalidReceipt::OtherOperation(RequestNumber(1)));
    other.request = valid.request.clone();
    other.request.body.session = SessionId::first(ProcessId(3));
    other.request = resigned(other.request.body);
    assert_eq!(error_of(&other), InvalidReceipt::OtherOperation(RequestNumber(1)));
    other.request.body.first = RequestNumber(2);
    other.request = resigned(other.request.body);
    assert_eq!(error_of(&other), InvalidReceipt::OtherNumber(RequestNumber(1)));

    let mut members = valid.certificate.endorsements().to_vec();
    members.pop();
    let mut other = valid.clone();
    other.certificate = certificate(body(0, 1, 9, "a", "fine"), members);
    assert_eq!(error_of(&other), InvalidReceipt::Certificate(DropReason::BadCertificate));

    let other_cluster = Verifier::new(
        Genesis { name: List(b"another cluster".to_vec()), ..genesis(4) }
            .checked()
            .expect("a valid genesis"),
        Ed25519,
    );
    let verdict = authenticate(&other_cluster, &valid);
    assert_eq!(verdict, Err(InvalidReceipt::OtherCluster(valid.cluster)));
    let renamed = Receipt { cluster: other_cluster.epoch().cluster(), ..valid };
    assert_eq!(authenticate(&other_cluster, &renamed), Err(InvalidReceipt::OtherGenesis));
    let genesis_details = other_cluster.epoch().genesis().details();
    let verdict = authenticate(&other_cluster, &Receipt { genesis_details, ..renamed });
    assert_eq!(verdict, Err(InvalidReceipt::Request));
}

/// Other verifiers need not know the limits of requests, which depend on the parameters.
#[test]
fn request_that_its_client_signs_again_proves_the_same() {
    let valid = receipt();
    let request = Request { acknowledged: valid.request.body.first, ..valid.request.body.clone() };
    let request = Signed::sign(request, &genesis(4).cluster(), &client_key());
    let signed_again = Receipt { request, ..valid.clone() };
    let proved = authenticate(&verifier(4), &valid).expect("a valid receipt");
    assert_eq!(authenticate(&verifier(4), &signed_again), Ok(proved));
}

#[test]
fn receipt_of_one_client_does_not_prove_request_of_another() {
    let second = SecretKey::from_seed(&[201; 32]);
    let mut both = genesis(4);
    both.clients.0.push(second.public());
    both.client_identities.0.push(second.public());
    both.client_profiles = message::ClientProfile::sequence(2);
    let cluster = both.cluster();
    let verifier = Verifier::new(both.checked().expect("a valid genesis"), Ed25519);
    let request = Request {
        client: ClientId(1),
        key: second.public(),
        session: SESSION,
        first: RequestNumber(1),
        acknowledged: RequestNumber(0),
        operations: vec!["a".into()].into(),
    };
    let members = [0, 1, 2].map(|by| {
        let body = body(by, 1, 9, "a", "fine");
        let signature = Signed::sign(body, &cluster, &replica_key(by)).signature;
        message::Endorsement { by: body.by, signature }
    });
    let receipt = Receipt {
        cluster,
        genesis_details: verifier.epoch().genesis().details(),
        request: Signed::sign(request, &cluster, &second),
        result: "fine".into(),
        epoch_proofs: List::default(),
        certificate: certificate(body(0, 1, 9, "a", "fine"), members.to_vec()),
    };
    let expected = InvalidReceipt::OtherClient { requested_by: ClientId(1), certified_for: ME };
    assert_eq!(authenticate(&verifier, &receipt), Err(expected));
}

#[test]
fn decoding_error_tells_what_is_wrong() {
    let bytes = receipt().to_bytes();
    assert_eq!(Receipt::from_bytes(b""), Err(ReceiptFormatError::NoHead));
    assert_eq!(Receipt::from_bytes(b"quorate receipt"), Err(ReceiptFormatError::NoHead));
    assert_eq!(Receipt::from_bytes(&bytes[1..]), Err(ReceiptFormatError::NoHead));
    let mut later = bytes.clone();
    let header_bytes = "quorate receipt 2\n".len();
    later[header_bytes - 2] += 1;
    assert!(matches!(Receipt::from_bytes(&later), Err(ReceiptFormatError::OtherVersion(_))));
    for length in header_bytes..bytes.len() {
        let cut = Receipt::from_bytes(&bytes[..length]);
        assert!(matches!(cut, Err(ReceiptFormatError::Malformed(_))), "{length}");
    }
    let longer = [&bytes[..], &[0]].concat();
    assert!(matches!(Receipt::from_bytes(&longer), Err(ReceiptFormatError::Malformed(_))));
}

#[test]
fn receipt_with_any_flipped_bit_is_rejected() {
    let verifier = verifier(4);
    let bytes = receipt().to_bytes();
    for bit in 0..8 * bytes.len() {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let proved = Receipt::from_bytes(&flipped)
            .is_ok_and(|receipt| authenticate(&verifier, &receipt).is_ok());
        assert!(!proved, "bit {bit}");
    }
}

/// A certificate with the given parts. The library itself builds only valid ones.
fn certificate(
    body: message::ReceiptBody,
    members: Vec<message::Endorsement>,
) -> ReceiptCertificate {
    let message::ReceiptBody { client, names, number, seq, time, operation, result, .. } = body;
    let parts = (client, names, number, seq, time, operation, result, List(members));
    wire::decode(&wire::encode(&parts), wire::MAX_BYTES).expect("the parts of a certificate")
}

/// A message that the session gets when it asks for receipts.
#[derive(Clone, Debug)]
enum Sent {
    /// A valid receipt.
    Valid { by: u16 },
    /// A false receipt of a faulty replica, in any replica's name.
    False { faulty: u16, named: u16, result: u8, seq: u64 },
    /// A valid receipt of one replica, sent by a faulty one.
    Copy { faulty: u16, of: u16 },
}

fn sent(replicas: u16, faults: u16) -> impl Strategy<Value = Sent> {
    let any = || 0..replicas;
    let faulty = || 0..faults;
    prop_oneof![
        2 => any().prop_map(|by| Sent::Valid { by }),
        3 => (faulty(), any(), 0u8..3, 8u64..10)
            .prop_map(|(faulty, named, result, seq)| Sent::False { faulty, named, result, seq }),
        1 => (faulty(), any()).prop_map(|(faulty, of)| Sent::Copy { faulty, of }),
    ]
}

fn cases() -> impl Strategy<Value = (u16, u16, Vec<Sent>)> {
    prop::sample::select(vec![(4u16, 1u16), (6, 1), (7, 2)]).prop_flat_map(|(replicas, faults)| {
        let all = prop::collection::vec(sent(replicas, faults), 0..30);
        (Just(replicas), Just(faults), all)
    })
}

const RESULTS: [&str; 3] = ["fine", "a lie", "another"];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    /// K10
    #[test]
    fn receipts_are_valid_and_correct_replicas_are_enough((replicas, faults, all) in cases()) {
        let mut client = TestClient::with_replicas(replicas);
        client.submit_with_receipts(&["a"]);
        client.deliver_replies(faults..replicas, &executed(1, 9, "a", "fine"));
        let valid_body = |by| body(by, 1, 9, "a", "fine");
        for sent in all {
            let (from, receipt) = match sent {
                Sent::Valid { by } => (by, signed_by(by, replicas, valid_body(by))),
                Sent::False { faulty, named, result, seq } => {
                    let lie = body(named, 1, seq, "a", RESULTS[usize::from(result)]);
                    (named, signed_by(faulty, replicas, lie))
                }
                Sent::Copy { faulty, of } => (faulty, signed_by(of, replicas, valid_body(of))),
            };
            let _ = client.deliver(from, ToClient::Receipt(Epoch::FIRST, receipt.into()));
        }
        for by in faults..replicas {
            let _ = client.deliver_receipt_of(replicas, valid_body(by));
        }
        let receipts = client.only_receipts().2.expect("the correct replicas are a quorum");
        let proved = authenticate(&verifier(replicas), &receipts[0]).expect("the receipt is valid");
        prop_assert_eq!((proved.seq, proved.result), (Seq(9), "fine".into()));
    }

    /// K10: `f` faulty replicas have all signatures of correct ones, and sign in any name.
    #[test]
    fn faulty_replicas_cannot_forge_a_receipt(
        (replicas, faults) in prop::sample::select(vec![(4u16, 1u16), (6, 1), (7, 2)]),
        picks in prop::collection::vec((any::<bool>(), 0u16..7, 0u16..7), 0..7),
    ) {
        let lie = body(0, 1, 9, "a", "a lie");
        let committee = Committee::new(replicas).expect("within the limits");
        let mut members: Vec<message::Endorsement> = picks
            .into_iter()
            .map(|(is_correct, signer, named)| {
                let (signer, named) = if is_correct {
                    (faults + signer % (replicas - faults), None)
                } else {
                    (signer % faults, Some(named % replicas))
                };
                let by = ReplicaId(named.unwrap_or(signer));
                let body = if is_correct {
                    message::ReceiptBody { by, ..body(signer, 1, 9, "a", "fine") }
                } else {
                    message::ReceiptBody { by, ..lie }
                };
                let signature = signed_by(signer, replicas, body).signature;
                message::Endorsement { by, signature }
            })
            .collect();
        members.sort_by_key(|member| member.by);
        members.dedup_by_key(|member| member.by);
        members.truncate(committee.quorum());
        let request = Request {
            client: ME,
            key: client_key().public(),
            session: SESSION,
            first: RequestNumber(1),
            acknowledged: RequestNumber(0),
            operations: vec!["a".into()].into(),
        };
        let receipt = Receipt {
            cluster: genesis(replicas).cluster(),
            genesis_details: verifier(replicas).epoch().genesis().details(),
            request: Signed::sign(request, &genesis(replicas).cluster(), &client_key()),
            result: "a lie".into(),
            epoch_proofs: List::default(),
            certificate: certificate(lie, members),
        };
        prop_assert!(matches!(
            authenticate(&verifier(replicas), &receipt),
            Err(InvalidReceipt::Certificate(_))
        ));
    }
}
