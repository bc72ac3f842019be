//! Tests of requests and batches: limits, numbers, and invalid items (`P4`, `P5`, `P14`, `K4`).

use super::refused;
use quorate_core::types::{ClientId, RequestNumber, Timestamp};
use quorate_core::wire::Blob;
use quorate_message::Proposed;
use quorate_message::{
    Author, Batch, BatchItem, ClientMessage, DropReason, Parameters, PeerMessage, Signed,
    VerifiedPeerMessage,
};
use world::Cluster;
use world::certificates::{CLIENTS, parameters, request_body};

fn judge(
    cluster: &Cluster,
    first: u64,
    acknowledged: u64,
    operations: &[&str],
) -> Result<(), DropReason> {
    let request = cluster.sign(request_body(0, first, acknowledged, operations));
    let alone = cluster.verifier.verify(request.clone()).map(drop);
    let relayed = cluster.verifier.peer(PeerMessage::Relay(request.clone())).map(drop);
    let sent = cluster.verifier.client(ClientMessage::Request(request.clone())).map(drop);
    let batched = verdict_on(cluster, Batch::new(Timestamp(1), vec![BatchItem::Request(request)]));
    assert_eq!(
        [&relayed, &sent, &batched],
        [&alone; 3],
        "the verdict depends on how the request arrives"
    );
    alone
}

#[test]
fn rejects_bundle_above_limits() {
    let cluster = Cluster::of(4);
    assert_eq!(judge(&cluster, 1, 0, &["a"; 4]), Ok(()));
    assert_eq!(judge(&cluster, 1, 0, &["a"; 5]), Err(DropReason::TooLarge));
    let most = "x".repeat(256);
    let half = "x".repeat(128);
    assert_eq!(judge(&cluster, 1, 0, &[&most]), Ok(()));
    assert_eq!(judge(&cluster, 1, 0, &[&half, &half]), Ok(()));
    assert_eq!(judge(&cluster, 1, 0, &[&most, ""]), Ok(()), "an empty operation is allowed");
    assert_eq!(judge(&cluster, 1, 0, &[&most, "x"]), Err(DropReason::TooLarge));
    assert_eq!(judge(&cluster, 1, 0, &[&half, &half, "x"]), Err(DropReason::TooLarge));
}

/// K4
#[test]
fn rejects_requests_with_impossible_numbers() {
    let cluster = Cluster::of(4);
    let end = u64::MAX;
    assert_eq!(
        judge(&cluster, 1, 0, &[]),
        Err(DropReason::OutOfRange),
        "a request without operations"
    );
    assert_eq!(judge(&cluster, 0, 0, &["a"]), Err(DropReason::OutOfRange), "numbers start at 1");
    assert_eq!(judge(&cluster, 7, 6, &["a"]), Ok(()));
    assert_eq!(judge(&cluster, 7, 7, &["a"]), Err(DropReason::OutOfRange));
    assert_eq!(judge(&cluster, 7, end, &["a"]), Err(DropReason::OutOfRange));
    assert_eq!(judge(&cluster, end, end - 1, &["a"]), Ok(()));
    assert_eq!(judge(&cluster, end, end - 1, &["a", "b"]), Err(DropReason::OutOfRange));
    assert_eq!(judge(&cluster, end - 1, end - 2, &["a", "b"]), Ok(()));
    assert_eq!(judge(&cluster, end - 2, end - 3, &["a"; 4]), Err(DropReason::OutOfRange));
}

/// K7: whether the client has the key is judged by the replicated state.
#[test]
fn request_is_valid_if_the_named_key_signed_it() {
    let cluster = Cluster::of(4);
    let unknown = cluster.sign(request_body(world::certificates::CLIENTS, 1, 0, &["a"]));
    assert!(cluster.verifier.verify(unknown).is_ok());
    let body = request_body(0, 1, 0, &["a"]);
    let forged = cluster.sign_as(Author::Client(ClientId(1)), body.clone());
    assert_eq!(refused(cluster.verifier.verify(forged)), DropReason::BadSignature);
    let mut changed = cluster.sign(body);
    changed.body.operations = vec![Blob::from("b")].into();
    assert_eq!(refused(cluster.verifier.verify(changed)), DropReason::BadSignature);
}

/// ID-8
#[test]
fn signature_and_digests_cover_every_byte_of_a_large_operation() {
    let cluster = Cluster::new(4, CLIENTS, Parameters { bundle_bytes: 1 << 10, ..parameters() });
    let large = "x".repeat(300);
    let genuine = cluster.sign(request_body(0, 1, 0, &["a", &large, &large]));
    assert!(cluster.verifier.verify(genuine.clone()).is_ok());
    let digest = |request| Batch::new(Timestamp(1), vec![BatchItem::Request(request)]).digest();
    for at in [0, 150, 299] {
        let mut other = large.clone();
        other.replace_range(at..=at, "y");
        let mut changed = genuine.clone();
        changed.body = request_body(0, 1, 0, &["a", &large, &other]);
        assert_eq!(refused(cluster.verifier.verify(changed.clone())), DropReason::BadSignature);
        assert_ne!(changed.body.digests().last(), genuine.body.digests().last());
        assert_eq!(changed.body.digests().last(), Some(changed.body.digest_of(other.as_bytes())));
        assert_ne!(digest(changed), digest(genuine.clone()));
    }
}

#[test]
fn rejects_read_above_bundle_size() {
    let cluster = Cluster::of(4);
    for (bytes, expected) in [(256, Ok(())), (257, Err(DropReason::TooLarge))] {
        let operation = Blob::from(vec![0; bytes]);
        let client = |message| cluster.verifier.client(message).map(drop);
        assert_eq!(client(ClientMessage::Read(RequestNumber(1), operation)), expected);
    }
}

fn item(cluster: &Cluster, client: u32, first: u64, operations: &[&str]) -> BatchItem {
    BatchItem::Request(cluster.sign(request_body(client, first, 0, operations)))
}

fn judge_batch(cluster: &Cluster, items: Vec<BatchItem>) -> Result<(), DropReason> {
    let batch = Batch::new(Timestamp(1), items);
    // The verifier accepts the proposal and judges its batch separately, because a batch that a
    // new-view chose is accepted whatever it contains (NC-7).
    let proposal = cluster.pre_prepare(0, 1, batch.digest());
    let Ok(VerifiedPeerMessage::Propose(_, proposed)) =
        cluster.verifier.peer(PeerMessage::Propose(proposal, Some(batch.clone())))
    else {
        panic!("the proposal itself is valid")
    };
    assert_eq!(cluster.verifier.proposed(batch.clone()), proposed);
    match proposed {
        Proposed::Null => panic!("not the null batch"),
        Proposed::Invalid(_, reject) => Err(reject),
        Proposed::Unverified(unchecked) => {
            let checked = cluster.verifier.check(unchecked.clone());
            for size in 1..=3 {
                let parts = || cluster.verifier.divide(unchecked.clone(), size);
                for parts in [parts(), parts().into_iter().rev().collect()] {
                    let verdicts =
                        parts.into_iter().filter_map(|part| part.check(cluster.verifier.scheme()));
                    assert_eq!(Vec::from_iter(verdicts), std::slice::from_ref(&checked));
                }
            }
            assert_eq!(checked.digest, batch.digest());
            checked.verdict.map(drop)
        }
    }
}

/// The verdict on a batch without a proposal.
fn verdict_on(cluster: &Cluster, batch: Batch) -> Result<(), DropReason> {
    match cluster.verifier.proposed(batch) {
        Proposed::Null => panic!("not the null batch"),
        Proposed::Invalid(_, reject) => Err(reject),
        Proposed::Unverified(batch) => cluster.verifier.check(batch).verdict.map(drop),
    }
}

/// P14
#[test]
fn rejects_batch_above_limits() {
    let cluster = Cluster::of(4);
    assert_eq!(judge_batch(&cluster, vec![]), Ok(()), "an empty batch");
    let items: Vec<BatchItem> = (1..=4).map(|first| item(&cluster, 0, first, &["a"])).collect();
    assert_eq!(judge_batch(&cluster, items[..3].to_vec()), Ok(()));
    assert_eq!(judge_batch(&cluster, items), Err(DropReason::TooLarge));

    let largest = "x".repeat(256);
    let bytes = |cluster: &Cluster| {
        let items = (0..2).map(|client| item(cluster, client, 1, &[&largest])).collect();
        Batch::new(Timestamp(1), items)
    };
    let size = bytes(&cluster).size() as u64;
    for (limit, expected) in [(size, Ok(())), (size - 1, Err(DropReason::TooLarge))] {
        let cluster = Cluster::new(4, CLIENTS, Parameters { batch_bytes: limit, ..parameters() });
        assert_eq!(verdict_on(&cluster, bytes(&cluster)), expected);
    }
}

#[test]
fn largest_bundle_fits_in_smallest_allowed_batch() {
    let tight = Parameters { batch_items: 1, batch_bytes: 256 + 16 * 4 + 256, ..parameters() };
    let cluster = Cluster::new(4, CLIENTS, tight);
    let quarter = "x".repeat(64);
    assert_eq!(judge_batch(&cluster, vec![item(&cluster, 0, 1, &[quarter.as_str(); 4])]), Ok(()));
}

/// P12
#[test]
fn rejects_batch_with_repeated_item() {
    let cluster = Cluster::of(4);
    let one = item(&cluster, 0, 1, &["a"]);
    let verdict = judge_batch(&cluster, vec![one.clone(), one.clone()]);
    assert_eq!(verdict, Err(DropReason::RepeatedItem));
    // Two operations with the same number count as one item (`K3`).
    let other = item(&cluster, 0, 1, &["b"]);
    let verdict = judge_batch(&cluster, vec![one.clone(), other]);
    assert_eq!(verdict, Err(DropReason::RepeatedItem));
    let others = vec![one, item(&cluster, 1, 1, &["a"]), item(&cluster, 0, 2, &["a"])];
    assert_eq!(judge_batch(&cluster, others), Ok(()));
    let next_key = |lost_disks| BatchItem::NextKey(cluster.next_key(2, lost_disks));
    assert_eq!(judge_batch(&cluster, vec![next_key(0), next_key(1)]), Ok(()));
    assert_eq!(
        judge_batch(&cluster, vec![next_key(0), next_key(0)]),
        Err(DropReason::RepeatedItem)
    );
}

/// P5
#[test]
fn rejects_batch_with_one_invalid_item() {
    let cluster = Cluster::of(4);
    let good: Vec<BatchItem> = (1..=3).map(|first| item(&cluster, 0, first, &["a"])).collect();
    let spoilers: [(DropReason, BatchItem); 4] = [
        (DropReason::ForgedRequest, {
            let body = request_body(1, 1, 0, &["a"]);
            BatchItem::Request(cluster.sign_as(Author::Client(ClientId(2)), body))
        }),
        (DropReason::OutOfRange, item(&cluster, 1, 1, &[])),
        (DropReason::TooLarge, item(&cluster, 1, 1, &["a"; 5])),
        (DropReason::ForgedRequest, {
            let Signed { body, mut signature } = cluster.next_key(1, 0);
            signature.0[0] ^= 1;
            BatchItem::NextKey(Signed { body, signature })
        }),
    ];
    for (cause, spoiler) in spoilers {
        for place in 0..3 {
            let mut items = good.clone();
            items[place] = spoiler.clone();
            assert_eq!(judge_batch(&cluster, items), Err(cause), "at {place}");
        }
    }
}

/// D2
#[test]
fn digest_of_batch_with_small_operations_is_that_of_its_encoding() {
    let cluster = Cluster::of(4);
    let batch = cluster.batch(1);
    let bytes = quorate_core::wire::encode(&batch);
    let again: Batch = quorate_core::wire::decode(&bytes, 1 << 20).expect("a valid encoding");
    assert_eq!(again.digest(), batch.digest());
    assert_eq!(again.items(), batch.items());
    assert_eq!(batch.digest(), quorate_core::types::Digest::of(&bytes));
}
