//! Property tests: each value has one encoding, and no input causes a panic (`D1` to `D3`).

use crate::samples::{self, Samples};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::TestRunner;
use quorate_core::crypto::{Check, PublicKey, Scheme, Signature};
use quorate_core::types::{
    ClientId, Digest, Epoch, Instant, Nonce, ProcessId, ReplicaId, RequestNumber, Seq, SessionId,
    Span, Timestamp, View,
};
use quorate_core::wire::{self, Blob, List, Malformed, Wire};
use quorate_message::ResponseHead;
use quorate_message::{
    Batch, BatchItem, Checkpoint, CheckpointCertificate, ClientMessage, Commit, CommitCertificate,
    DropReason, Endorsement, EpochProof, Evidence, Fetch, FutureTime, Genesis, Marker, NewView,
    NextKey, Offer, Parameters, PeerMessage, PrePrepare, Prepare, PreparedCertificate, ReceiptBody,
    ReceiptCertificate, Reply, ReplyOutcome, Request, Signed, SignedVote, StartAnswer,
    StatusMessage, TimerReport, ToClient, Verifier, ViewChange,
};
use quorate_replica::Record;
use quorate_state::SessionRefusal;
use quorate_state::tree::Path;
use std::fmt::Debug;
use std::sync::Arc;
use world::{Cluster, committed_of, prepared_of, receipted_of, stable_of};

/// Small numbers, which often match, and numbers near the limits.
fn number() -> impl Strategy<Value = u64> {
    prop_oneof![
        4 => 0u64..20,
        1 => select(vec![u64::MAX, u64::MAX - 1, u64::MAX / 2, u64::MAX / 2 - 1, 1 << 32]),
        1 => any::<u64>(),
    ]
}

fn digest() -> impl Strategy<Value = Digest> {
    prop_oneof![Just(Digest([0; 32])), any::<[u8; 32]>().prop_map(Digest)]
}

fn signature() -> impl Strategy<Value = Signature> {
    vec(any::<u8>(), 64).prop_map(|bytes| Signature(bytes.try_into().expect("64 bytes")))
}

fn signed<T: Debug>(body: impl Strategy<Value = T>) -> impl Strategy<Value = Signed<T>> {
    (body, signature()).prop_map(|(body, signature)| Signed { body, signature })
}

fn replica() -> impl Strategy<Value = ReplicaId> {
    prop_oneof![8 => 0u16..5, 1 => any::<u16>()].prop_map(ReplicaId)
}

fn blob() -> impl Strategy<Value = Blob> {
    vec(any::<u8>(), 0..12).prop_map(Blob::from)
}

fn place() -> impl Strategy<Value = (View, Seq, Digest, ReplicaId)> {
    (number().prop_map(View), number().prop_map(Seq), digest(), replica())
}

fn pre_prepare() -> impl Strategy<Value = Signed<PrePrepare>> {
    signed(place().prop_map(|(view, seq, digest, by)| PrePrepare { view, seq, digest, by }))
}

fn prepare() -> impl Strategy<Value = Signed<Prepare>> {
    signed(place().prop_map(|(view, seq, digest, by)| Prepare { view, seq, digest, by }))
}

fn commit() -> impl Strategy<Value = Signed<Commit>> {
    signed(place().prop_map(|(view, seq, digest, by)| Commit { view, seq, digest, by }))
}

fn checkpoint() -> impl Strategy<Value = Signed<Checkpoint>> {
    signed(place().prop_map(|(_, seq, digest, by)| Checkpoint { seq, digest, by }))
}

fn members() -> impl Strategy<Value = Vec<Endorsement>> {
    let ordered = (0..4u16, signature()).prop_map(|(skipped, signature)| {
        let ids = (0..4).filter(|id| *id != skipped);
        ids.map(|id| Endorsement { by: ReplicaId(id), signature }).collect()
    });
    let any = (replica(), signature()).prop_map(|(by, signature)| Endorsement { by, signature });
    prop_oneof![ordered, vec(any, 0..4)]
}

fn prepared() -> impl Strategy<Value = PreparedCertificate> {
    (pre_prepare(), members()).prop_map(|(proposal, mut members)| {
        members.retain(|member| member.by != proposal.body.by);
        members.truncate(2);
        prepared_of(proposal, members)
    })
}

fn committed() -> impl Strategy<Value = CommitCertificate> {
    (place(), members())
        .prop_map(|((view, seq, digest, _), members)| committed_of(view, seq, digest, members))
}

fn stable() -> impl Strategy<Value = CheckpointCertificate> {
    (place(), members()).prop_map(|((_, seq, digest, _), members)| stable_of(seq, digest, members))
}

fn receipt() -> impl Strategy<Value = ReceiptBody> {
    (number(), number(), number(), digest(), digest(), replica()).prop_map(
        |(client, number, seq, operation, result, by)| ReceiptBody {
            client: ClientId(u32::try_from(client % 1000).expect("small")),
            names: quorate_message::ClientNames::new(&result.0, &Default::default()),
            number: RequestNumber(number),
            seq: Seq(seq),
            time: Timestamp(number ^ seq),
            operation,
            result,
            by,
        },
    )
}

fn receipted() -> impl Strategy<Value = ReceiptCertificate> {
    (receipt(), members()).prop_map(|(body, members)| receipted_of(body, members))
}

fn view_change() -> impl Strategy<Value = Signed<ViewChange>> {
    let parts = (number(), replica(), prop::option::of(stable()), vec(prepared(), 0..3));
    signed(parts.prop_map(|(view, by, stable, prepared)| ViewChange {
        view: View(view),
        by,
        stable,
        prepared: List(prepared),
    }))
}

fn new_view() -> impl Strategy<Value = Signed<NewView>> {
    let parts = (number(), replica(), vec(view_change(), 0..4), vec(pre_prepare(), 0..4));
    signed(parts.prop_map(|(view, by, view_changes, pre_prepares)| NewView {
        view: View(view),
        by,
        view_changes: List(view_changes),
        pre_prepares: List(pre_prepares),
    }))
}

fn request() -> impl Strategy<Value = Signed<Request>> {
    let client = prop_oneof![4 => 0u32..4, 1 => any::<u32>()];
    let numbers = (number(), number(), number());
    let parts = (client, key(), numbers, vec(blob(), 0..4));
    signed(parts.prop_map(|(client, key, (session, first, acknowledged), operations)| Request {
        client: ClientId(client),
        key,
        session: SessionId { process: ProcessId(session.into()), valid_from: Seq(session) },
        first: RequestNumber(first),
        acknowledged: RequestNumber(acknowledged),
        operations: operations.into(),
    }))
}

fn key() -> impl Strategy<Value = PublicKey> {
    any::<[u8; 32]>().prop_map(PublicKey)
}

fn next_key() -> impl Strategy<Value = Signed<NextKey>> {
    let parts = (replica(), key(), key(), key(), any::<bool>());
    signed(parts.prop_map(|(replica, identity, replaces, key, disk_was_lost)| NextKey {
        replica,
        identity,
        replaces,
        key,
        disk_was_lost,
    }))
}

fn timer_report() -> impl Strategy<Value = Signed<TimerReport>> {
    let ended = vec((number(), number().prop_map(Seq)), 0..3);
    let time = |(time, corrections)| FutureTime { time: Timestamp(time), corrections };
    let future_time = proptest::option::of((number(), number()).prop_map(time));
    let parts = (replica(), key(), ended, future_time);
    signed(parts.prop_map(|(replica, identity, ended, future_time)| TimerReport {
        replica,
        identity,
        ended: List(ended),
        future_time,
    }))
}

fn epoch_proofs() -> impl Strategy<Value = List<EpochProof>> {
    let proof = Samples::new().proof();
    let epoch_proof = move |certificate| EpochProof { certificate, configuration: proof.clone() };
    vec(stable().prop_map(epoch_proof), 0..3).prop_map(List)
}

fn item() -> impl Strategy<Value = BatchItem> {
    prop_oneof![
        request().prop_map(BatchItem::Request),
        next_key().prop_map(BatchItem::NextKey),
        timer_report().prop_map(BatchItem::TimerReport),
    ]
}

fn batch() -> impl Strategy<Value = Batch> {
    (number(), vec(item(), 0..4)).prop_map(|(time, items)| Batch::new(Timestamp(time), items))
}

fn evidence() -> impl Strategy<Value = Evidence> {
    prop_oneof![
        (pre_prepare(), pre_prepare()).prop_map(|(one, other)| Evidence::PrePrepare(one, other)),
        (prepare(), prepare()).prop_map(|(one, other)| Evidence::Prepare(one, other)),
        (commit(), commit()).prop_map(|(one, other)| Evidence::Commit(one, other)),
        (checkpoint(), checkpoint()).prop_map(|(one, other)| Evidence::Checkpoint(one, other)),
        (view_change(), view_change())
            .prop_map(|(one, other)| Evidence::ViewChange(one.into(), other.into())),
        (new_view(), new_view())
            .prop_map(|(one, other)| Evidence::NewView(one.into(), other.into())),
    ]
}

fn path() -> impl Strategy<Value = Path> {
    vec(0u8..16, 0..8).prop_map(|nibbles| samples::path(&nibbles))
}

fn fetch() -> impl Strategy<Value = Fetch> {
    prop_oneof![
        digest().prop_map(Fetch::Batch),
        number().prop_map(|seq| Fetch::Decided(Seq(seq))),
        number().prop_map(|view| Fetch::NewView(View(view))),
        (number(), path(), option::of(number()), any::<u32>()).prop_map(
            |(seq, path, since, bytes)| Fetch::Part(Seq(seq), path, since.map(Seq), bytes)
        ),
        number().prop_map(|seq| Fetch::Stable(Seq(seq))),
        (number(), number()).prop_map(|(view, seq)| Fetch::Proposal(View(view), Seq(seq))),
    ]
}

fn held() -> impl Strategy<Value = SignedVote> {
    prop_oneof![
        pre_prepare().prop_map(SignedVote::PrePrepare),
        prepare().prop_map(SignedVote::Prepare),
        commit().prop_map(SignedVote::Commit),
        checkpoint().prop_map(SignedVote::Checkpoint),
        view_change().prop_map(SignedVote::ViewChange),
        new_view().prop_map(SignedVote::NewView),
    ]
}

fn status() -> impl Strategy<Value = StatusMessage> {
    let slots = vec(select(Samples::new().slots()), 0..10);
    let parts = (number(), any::<bool>(), number(), number(), slots, vec(replica(), 0..6));
    parts.prop_map(|(view, active, stable, executed, slots, view_changes)| StatusMessage {
        view: View(view),
        active,
        votes: active,
        stable: Seq(stable),
        executed: Seq(executed),
        slots: List(slots),
        declines: active,
        has_much_to_save: active,
        sent: Instant(stable),
        markers: view_changes.iter().map(|of| (*of, Instant(executed))).collect(),
        view_changes: List(view_changes),
    })
}

fn start_answer() -> impl Strategy<Value = StartAnswer> {
    let certificates = (prop::option::of(prepared()), prop::option::of(stable()));
    (number(), number(), certificates, vec(held(), 0..3)).prop_map(
        |(nonce, view, (highest, stable), held)| StartAnswer {
            nonce: Nonce(nonce),
            view: View(view),
            highest,
            stable,
            held: List(held),
        },
    )
}

fn peer_message() -> impl Strategy<Value = PeerMessage> {
    let body = || prop::option::of(batch());
    prop_oneof![
        request().prop_map(PeerMessage::Relay),
        next_key().prop_map(PeerMessage::NextKey),
        timer_report().prop_map(PeerMessage::TimerReport),
        (pre_prepare(), body()).prop_map(|(proposal, body)| PeerMessage::Propose(proposal, body)),
        prepare().prop_map(PeerMessage::Prepare),
        commit().prop_map(PeerMessage::Commit),
        checkpoint().prop_map(PeerMessage::Checkpoint),
        view_change().prop_map(PeerMessage::ViewChange),
        new_view().prop_map(PeerMessage::NewView),
        stable().prop_map(PeerMessage::Stable),
        status().prop_map(PeerMessage::Status),
        fetch().prop_map(PeerMessage::Fetch),
        (number(), number(), number()).prop_map(|(sent, status, proposed)| {
            PeerMessage::Marker(Marker {
                sent: Instant(sent),
                status: Instant(status),
                proposed: Seq(proposed),
                has_offered: sent > status,
            })
        }),
        (number(), vec(request(), 0..3)).prop_map(|(number, requests)| {
            let items = requests
                .into_iter()
                .map(|request| (BatchItem::Request(request).key(), number > 5))
                .collect();
            PeerMessage::Offer(Offer { sent: Instant(number), items })
        }),
        batch().prop_map(PeerMessage::Batch),
        (committed(), body()).prop_map(|(proof, body)| PeerMessage::Decided(proof, body)),
        (number(), path()).prop_map(|(seq, path)| PeerMessage::Part(
            Seq(seq),
            path,
            Samples::new().part()
        )),
        number().prop_map(|seq| PeerMessage::NoState(Seq(seq))),
        number().prop_map(|view| PeerMessage::Complaint(View(view))),
        number().prop_map(|nonce| PeerMessage::StartQuery(Nonce(nonce))),
        start_answer().prop_map(|answer| PeerMessage::StartAnswer(Box::new(answer))),
        evidence().prop_map(PeerMessage::Evidence),
        epoch_proofs().prop_map(PeerMessage::EpochProofs),
    ]
}

fn client_message() -> impl Strategy<Value = ClientMessage> {
    prop_oneof![
        request().prop_map(ClientMessage::Request),
        (number(), blob())
            .prop_map(|(number, read)| { ClientMessage::Read(RequestNumber(number), read) }),
        number().prop_map(|nonce| ClientMessage::Session(Nonce(nonce))),
        number().prop_map(|number| ClientMessage::Receipt(world::SESSION, RequestNumber(number))),
        number().prop_map(|epoch| ClientMessage::EpochProofs(Epoch(epoch))),
    ]
}

fn refusal() -> impl Strategy<Value = SessionRefusal> {
    select(Samples::new().refusals())
}

fn outcome() -> impl Strategy<Value = ReplyOutcome> {
    let refused = refusal().prop_map(ReplyOutcome::Refused);
    prop_oneof![blob().prop_map(ReplyOutcome::Executed), refused]
}

fn to_client() -> impl Strategy<Value = ToClient> {
    let numbers = || (number(), number(), number(), number());
    prop_oneof![
        (numbers(), digest(), outcome()).prop_map(
            |((client, number, view, seq), operation, outcome)| {
                ToClient::Reply(Reply {
                    client: ClientId(u32::try_from(client % 1000).expect("small")),
                    number: RequestNumber(number),
                    view: View(view),
                    seq: Seq(seq),
                    operation,
                    outcome,
                })
            }
        ),
        (numbers(), digest(), blob()).prop_map(|((number, _, _, changed), operation, result)| {
            let number = RequestNumber(number);
            let changed = Seq(changed);
            ToClient::ReadAnswer { number, epoch: Epoch(changed.0), operation, result, changed }
        }),
        number().prop_map(|number| ToClient::NotReady(RequestNumber(number))),
        (number(), refusal()).prop_map(|(number, refusal)| ToClient::Refused(
            Epoch::FIRST,
            RequestNumber(number),
            refusal
        )),
        numbers().prop_map(|(nonce, executed, bound, view)| ToClient::Session {
            epoch: Epoch(0),
            nonce: Nonce(nonce),
            executed: Seq(executed),
            bound: Seq(bound),
            view: View(view),
        }),
        (number(), signed(receipt()))
            .prop_map(|(epoch, receipt)| ToClient::Receipt(Epoch(epoch), receipt.into())),
        epoch_proofs().prop_map(ToClient::EpochProofs),
    ]
}

fn record() -> impl Strategy<Value = Record> {
    let body = || prop::option::of(batch());
    prop_oneof![
        (pre_prepare(), body()).prop_map(|(proposal, body)| Record::PrePrepare(proposal, body)),
        prepare().prop_map(Record::Prepare),
        (prepared(), body()).prop_map(|(proof, body)| Record::Prepared(proof, body)),
        (committed(), body()).prop_map(|(proof, body)| Record::Decided(proof, body)),
        checkpoint().prop_map(Record::Checkpoint),
        stable().prop_map(Record::Stable),
        view_change().prop_map(Record::ViewChange),
        new_view().prop_map(Record::NewView),
        evidence().prop_map(Record::Evidence),
        number().prop_map(|epoch| Record::Epoch(Epoch(epoch), Digest::default())),
        (number(), number()).prop_map(|(view, seq)| Record::Reserved(View(view), Seq(seq))),
        number().prop_map(|view| Record::Complaint(View(view))),
    ]
}

fn genesis() -> impl Strategy<Value = Genesis> {
    let keys = || vec(key(), 0..5);
    let name = vec(any::<u8>(), 0..5);
    let parts = (name, keys(), keys(), keys(), vec(number(), 18));
    parts.prop_map(|(name, replicas, identities, clients, numbers)| {
        let parameters = Parameters {
            protocol_version: numbers[12] as u16,
            checkpoint_interval: numbers[0],
            window: numbers[1],
            batch_items: numbers[2],
            batch_bytes: numbers[3],
            bundle_operations: numbers[4],
            bundle_bytes: numbers[5],
            client_window: numbers[6],
            client_kept_bytes: numbers[7],
            client_sessions: numbers[15],
            result_bytes: numbers[8],
            data_bytes: numbers[13],
            party_percent: numbers[11],
            history_bytes: numbers[14],
            leases: numbers[16],
            operation_work: Span(numbers[17]),
            time_tolerance: Span(numbers[9]),
            recovery_spacing: Span(numbers[10]),
            added: std::array::from_fn(|index| numbers[index]),
        };
        Genesis {
            name: List(name),
            replica_names: quorate_core::name::Name::sequence("replica", replicas.len()),
            client_profiles: quorate_message::ClientProfile::sequence(clients.len()),
            replicas: List(replicas),
            identities: List(identities),
            admins: Default::default(),
            client_identities: List(clients.clone()),
            clients: List(clients),
            parameters,
            origin: None,
        }
    })
}

/// Decodes bytes, and checks that the value has no other encoding.
fn require_canonical<T: Wire>(bytes: &[u8]) -> Option<T> {
    let value: T = wire::decode(bytes, wire::MAX_BYTES).ok()?;
    assert_eq!(wire::encode(&value), bytes, "two encodings of one value");
    Some(value)
}

/// The bits to flip: all in short encodings, some in long ones, and always the first 200, which
/// hold tags and lengths.
fn bits(length: usize) -> impl Iterator<Item = usize> {
    let step = (length / 60).max(1);
    (0..8 * length).filter(move |bit| *bit < 200 || bit / 8 % step == bit % 8)
}

/// D2: checks the round trip, and that no similar bytes decode to the same value.
fn require_one_encoding<T: Wire + PartialEq + Debug>(value: &T) {
    let bytes = wire::encode(value);
    let again: T = require_canonical(&bytes).expect("a valid encoding");
    assert_eq!(again, *value);
    for bit in bits(bytes.len()) {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        if let Some(other) = require_canonical::<T>(&flipped) {
            assert_ne!(other, *value, "bit {bit} makes no difference");
        }
    }
    let step = (bytes.len() / 100).max(1);
    for length in (0..bytes.len()).step_by(step).chain([bytes.len() - 1]) {
        assert!(require_canonical::<T>(&bytes[..length]).is_none(), "the first {length} bytes");
    }
    let mut longer = bytes;
    longer.push(0);
    let trailing = wire::decode::<T>(&longer, wire::MAX_BYTES).expect_err("a trailing byte");
    assert_eq!(trailing, Malformed::Trailing { extra: 1 });
}

fn for_any<T: Wire + PartialEq + Debug>(cases: u32, values: impl Strategy<Value = T>) {
    let config = ProptestConfig { cases, failure_persistence: None, ..ProptestConfig::default() };
    let outcome = TestRunner::new(config).run(&values, |value| {
        require_one_encoding(&value);
        Ok(())
    });
    if let Err(failure) = outcome {
        panic!("{failure}");
    }
}

/// D2
#[test]
fn peer_messages_have_one_encoding() {
    for_any(200, peer_message());
}

/// LI-7
#[test]
fn client_decodes_each_response_and_finds_its_query_in_the_first_bytes() {
    for message in Samples::new().to_client() {
        let expected = match &message {
            ToClient::Reply(reply) => ResponseHead::Reply(reply.client, reply.number),
            ToClient::ReadAnswer { number, .. } => ResponseHead::ReadAnswer(*number),
            ToClient::NotReady(_) => ResponseHead::NotReady,
            ToClient::Refused(..) => ResponseHead::Refused,
            ToClient::Session { .. } => ResponseHead::Session,
            ToClient::Receipt(..) => ResponseHead::Receipt,
            ToClient::EpochProofs(_) => ResponseHead::EpochProofs,
            ToClient::Confirmed(..) => ResponseHead::Confirmed,
            ToClient::Marker(..) => ResponseHead::Marker,
            ToClient::Ledger(nonce, _) => ResponseHead::Ledger(*nonce),
            ToClient::Page(page) => ResponseHead::Page(page.stream),
            ToClient::Tentative(reply, _) => ResponseHead::Tentative(reply.client, reply.number),
        };
        let frame = wire::encode(&message);
        assert_eq!(ResponseHead::of(&frame), Ok(expected));
        assert_eq!(wire::decode_untrusted(&frame), Ok(message));
    }
}

/// D2
#[test]
fn client_messages_and_answers_have_one_encoding() {
    for_any(100, client_message());
    for_any(100, to_client());
}

/// D2
#[test]
fn records_have_one_encoding() {
    for_any(100, record());
}

/// D2
#[test]
fn nested_types_have_one_encoding() {
    for_any(40, genesis());
    for_any(40, batch());
    for_any(20, item());
    for_any(20, fetch());
    for_any(40, held());
    for_any(40, evidence());
    for_any(20, prepared());
    for_any(20, committed());
    for_any(20, stable());
    for_any(20, receipted());
    for_any(10, outcome());
    for_any(10, refusal());
    for_any(4, select(Samples::new().slots()));
}

/// D2
#[test]
fn parts_and_proofs_have_one_encoding() {
    let samples = Samples::new();
    require_one_encoding(&samples.part());
    require_one_encoding(&samples.proof());
    require_one_encoding(&samples::path(&[6, 6, 7]));
}

/// A signature scheme that accepts all signatures, so that random values reach the other rules.
#[derive(Clone, Copy)]
struct AcceptsAll;

impl Scheme for AcceptsAll {
    fn verify(&self, _: &Check) -> bool {
        true
    }
}

/// An encoded message for replicas in epoch 0.
fn framed(message: &[u8]) -> Vec<u8> {
    [&Epoch::FIRST.0.to_le_bytes(), message].concat()
}

fn lenient_verifier() -> Verifier<AcceptsAll> {
    Verifier::new(Arc::clone(&Cluster::of(4).genesis), AcceptsAll)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, ..ProptestConfig::default() })]

    /// D3
    #[test]
    #[ignore = "slow without optimization"]
    fn verifier_does_not_panic_on_any_values(
        peer in peer_message(),
        client in client_message(),
        receipt in signed(receipt()),
        receipted in receipted(),
    ) {
        let verifier = lenient_verifier();
        let _ = verifier.verify(receipt);
        let _ = verifier.verify(receipted);
        let expected = verifier.peer(peer.clone()).err();
        prop_assert_eq!(verifier.peer_frame(&peer.to_frame(Epoch::FIRST)).err(), expected);
        let packed = peer.to_packed_frame(verifier.epoch());
        prop_assert_eq!(PeerMessage::from_trusted_frame(&packed), Ok((Epoch::FIRST, peer)));
        let expected = verifier.client(client.clone()).err();
        prop_assert_eq!(verifier.client_bytes(&wire::encode(&client)).err(), expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3_000, ..ProptestConfig::default() })]

    /// D3
    #[test]
    #[ignore = "slow without optimization"]
    fn verifier_does_not_panic_on_any_bytes(tag in 0u8..20, bytes in vec(any::<u8>(), 0..300)) {
        let verifier = lenient_verifier();
        let tagged = [&[tag, 0, 0, 0], bytes.as_slice()].concat();
        let zeroed: Vec<u8> = tagged.iter().map(|byte| if *byte < 200 { 0 } else { *byte }).collect();
        for bytes in [bytes, tagged, zeroed] {
            let _ = verifier.peer_frame(&bytes);
            let _ = verifier.peer_frame(&framed(&bytes));
            let _ = verifier.client_bytes(&bytes);
        }
    }

    /// D3: replaces, inserts, deletes and changes bytes of valid messages.
    #[test]
    fn verifier_does_not_panic_on_mutated_messages(
        which in any::<prop::sample::Index>(),
        other in any::<prop::sample::Index>(),
        at in any::<prop::sample::Index>(),
        from in any::<prop::sample::Index>(),
        length in 0usize..40,
        byte in any::<u8>(),
    ) {
        let (verifier, encoded) = messages_to_mutate();
        let one = which.get(encoded);
        let other = other.get(encoded);
        let at = at.index(one.len());
        let from = from.index(other.len());
        let piece = &other[from..(from + length).min(other.len())];
        let end = (at + length).min(one.len());
        let overwritten = [&one[..at], piece, &one[end..]].concat();
        let inserted = [&one[..at], piece, &one[at..]].concat();
        let lost = [&one[..at], &one[end..]].concat();
        let mut changed = one.clone();
        changed[at] = byte;
        for bytes in [overwritten, inserted, lost, changed] {
            let _ = verifier.peer_frame(&framed(&bytes));
            let _ = verifier.client_bytes(&bytes);
            require_canonical::<PeerMessage>(&bytes);
        }
    }
}

/// Encoded valid messages and a verifier for them, made once.
fn messages_to_mutate() -> &'static (Verifier<AcceptsAll>, Vec<Vec<u8>>) {
    static MESSAGES: std::sync::OnceLock<(Verifier<AcceptsAll>, Vec<Vec<u8>>)> =
        std::sync::OnceLock::new();
    MESSAGES.get_or_init(|| {
        let samples = Samples::new();
        let peers = samples.peer_messages();
        let clients = samples.client_messages();
        let encoded = peers.iter().map(wire::encode).chain(clients.iter().map(wire::encode));
        (lenient_verifier(), encoded.collect())
    })
}

/// Flips single bits. The verifier must reject each result.
#[test]
fn signature_covers_each_bit_of_a_message() {
    let samples = Samples::new();
    let verifier = &samples.cluster.verifier;
    for message in samples.peer_messages() {
        let is_fully_signed = match &message {
            PeerMessage::Relay(_)
            | PeerMessage::NextKey(_)
            | PeerMessage::TimerReport(_)
            | PeerMessage::Prepare(_)
            | PeerMessage::Commit(_)
            | PeerMessage::Checkpoint(_)
            | PeerMessage::ViewChange(_)
            | PeerMessage::Stable(_)
            | PeerMessage::Evidence(_)
            | PeerMessage::EpochProofs(_) => true,
            // Parts of these are checked elsewhere, by their digest, or not at all.
            PeerMessage::Propose(..)
            | PeerMessage::NewView(_)
            | PeerMessage::Decided(..)
            | PeerMessage::Status(_)
            | PeerMessage::Fetch(_)
            | PeerMessage::Batch(_)
            | PeerMessage::Part(..)
            | PeerMessage::NoState(_)
            | PeerMessage::Complaint(_)
            | PeerMessage::Marker(_)
            | PeerMessage::Offer(_)
            | PeerMessage::StartQuery(_)
            | PeerMessage::StartAnswer(_) => false,
        };
        if !is_fully_signed {
            continue;
        }
        let bytes = wire::encode(&message);
        let name = samples::name_of_peer(&message);
        for bit in bits(bytes.len()).filter(|bit| *bit >= 32) {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(verifier.peer_frame(&framed(&flipped)).is_err(), "{name}, bit {bit}");
        }
    }
}

#[test]
fn signature_covers_each_bit_of_a_receipt() {
    let cluster = Cluster::of(4);
    let result = Digest::of(b"done");
    let receipt = wire::encode(&cluster.receipt(3, 9, result));
    let receipted = wire::encode(&cluster.any_receipted(9, result));
    for bit in bits(receipt.len()) {
        let mut flipped = receipt.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let other = wire::decode(&flipped, wire::MAX_BYTES);
        let taken =
            other.is_ok_and(|other: Signed<ReceiptBody>| cluster.verifier.verify(other).is_ok());
        assert!(!taken, "a receipt, bit {bit}");
    }
    for bit in bits(receipted.len()) {
        let mut flipped = receipted.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let other = wire::decode::<ReceiptCertificate>(&flipped, wire::MAX_BYTES);
        let taken = other.is_ok_and(|other| cluster.verifier.verify(other).is_ok());
        assert!(!taken, "a certificate of receipts, bit {bit}");
    }
}

#[test]
fn flipped_bit_in_proposal_decision_or_new_view_is_rejected() {
    let samples = Samples::new();
    let verifier = &samples.cluster.verifier;
    for message in samples.peer_messages() {
        let has_body = matches!(
            message,
            PeerMessage::Propose(..) | PeerMessage::Decided(..) | PeerMessage::NewView(..)
        );
        let bytes = wire::encode(&message);
        for bit in bits(bytes.len()).filter(|bit| has_body && *bit >= 32) {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let name = samples::name_of_peer(&message);
            assert!(verifier.peer_frame(&framed(&flipped)).is_err(), "{name}, bit {bit}");
        }
    }
}

#[test]
fn is_relay_recognizes_encoded_relays() {
    for message in Samples::new().peer_messages() {
        let name = samples::name_of_peer(&message);
        let is_relay = matches!(message, PeerMessage::Relay(_));
        assert_eq!(PeerMessage::is_relay(&message.to_frame(Epoch(7))), is_relay, "{name}");
    }
}

mod false_lengths {
    //! Encoded lengths that claim more elements than there are (`D1`).
    //!
    //! A separate process measures the memory, so that other tests do not count.

    use super::*;
    use std::process::Command;

    const ALONE: &str = "QUORATE_ALONE";

    /// The peaks of resident memory and of address space so far, in bytes.
    fn peaks() -> Option<(u64, u64)> {
        let status = std::fs::read_to_string("/proc/self/status").ok()?;
        let field = |name: &str| -> Option<u64> {
            let line = status.lines().find(|line| line.starts_with(name))?;
            line.split_whitespace().nth(1)?.parse::<u64>().ok().map(|kilobytes| kilobytes << 10)
        };
        Some((field("VmHWM:")?, field("VmPeak:")?))
    }

    /// Decodes the message with a false length at each position.
    fn decode_with_false_lengths(message: &[u8], verifier: &Verifier<AcceptsAll>) {
        for at in 0..message.len().saturating_sub(8).min(700) {
            for claim in [1u64 << 20, 1 << 32, 1 << 40, 1 << 62, u64::MAX] {
                let mut changed = message.to_vec();
                changed[at..at + 8].copy_from_slice(&claim.to_le_bytes());
                let _ = verifier.peer_frame(&framed(&changed));
                let _ = verifier.client_bytes(&changed);
                let _ = wire::decode::<Record>(&changed, wire::MAX_BYTES);
            }
        }
    }

    /// A message of a megabyte whose list claims as many elements as bytes follow. The decoder
    /// refuses only higher claims, although each element takes many bytes.
    fn padded(head: &[u8]) -> Vec<u8> {
        // Copying is fast without optimization, unlike `resize`.
        static PADDING: [u8; 1 << 20] = [0xff; 1 << 20];
        [head, &(1u64 << 20).to_le_bytes(), &PADDING].concat()
    }

    fn measure() {
        let samples = Samples::new();
        let verifier = lenient_verifier();
        let messages: Vec<Vec<u8>> = samples.peer_messages().iter().map(wire::encode).collect();
        let records: Vec<Vec<u8>> = samples.records().iter().map(wire::encode).collect();
        let view_change = wire::encode(&samples.view_change(2));
        let (resident, space) = peaks().expect("a readable /proc/self/status");
        for message in messages.iter().chain(&records) {
            decode_with_false_lengths(message, &verifier);
            for cut in 4..message.len().min(200) {
                let _ = verifier.peer_frame(&padded(&framed(&message[..cut])));
            }
        }
        for cut in 0..view_change.len().min(200) {
            let padded = padded(&view_change[..cut]);
            let _ = wire::decode::<List<Signed<ViewChange>>>(&padded, wire::MAX_BYTES);
        }
        let (resident_after, space_after) =
            peaks().expect("the process status was readable before");
        let resident = resident_after - resident;
        let space = space_after - space;
        assert!(resident < 16 << 20, "{resident} more bytes are resident");
        assert!(space < 32 << 20, "{space} more bytes are reserved");
    }

    #[test]
    #[ignore = "needs /proc, and is slow without optimization"]
    fn false_lengths_allocate_little_memory() {
        if std::env::var_os(ALONE).is_some() {
            return measure();
        }
        let own = std::env::current_exe().expect("the path of this test");
        let mut alone = Command::new(own);
        alone.args([
            "properties::false_lengths::false_lengths_allocate_little_memory",
            "--exact",
            "--include-ignored",
        ]);
        let output = alone.env(ALONE, "1").output().expect("to run this test again");
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{text}");
        assert!(text.contains("1 passed"), "the test has another name: {text}");
    }
}

#[test]
fn rejects_frame_above_size_limit() {
    let bytes = vec![0; wire::MAX_BYTES + 1];
    assert_eq!(
        lenient_verifier().peer_frame(&framed(&bytes)).expect_err("too large"),
        DropReason::Malformed
    );
}
