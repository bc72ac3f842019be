//! Tests of receipt certificates: `Q` distinct, listed replicas signed the same receipt (MS-4).

use super::{clusters, refused};
use quorate_core::types::{ClientId, Digest, ReplicaId, RequestNumber, Seq, Timestamp};
use quorate_message::{DropReason, Endorsement, Parameters, ReceiptBody, Signed, Verified};
use world::certificates::{CLIENTS, digest, endorsement, endorsements, parameters, receipt_body};
use world::{Cluster, receipted_of};

const SEQ: Seq = Seq(4);

/// The signatures of these replicas for the receipt that most tests claim.
fn members(cluster: &Cluster, signers: &[u16]) -> Vec<Endorsement> {
    endorsements(signers, |by| cluster.receipt(by, SEQ.0, digest("a")))
}

fn verdict_on(cluster: &Cluster, seq: Seq, members: Vec<Endorsement>) -> Result<(), DropReason> {
    cluster.verifier.verify(receipted_of(receipt_body(seq.0, digest("a")), members)).map(drop)
}

/// V3
#[test]
fn certificate_needs_exactly_one_ordered_quorum_of_members() {
    for cluster in clusters() {
        let verdict_after = |change: &dyn Fn(&mut Vec<u16>)| {
            let mut signers = cluster.lowest();
            change(&mut signers);
            verdict_on(&cluster, SEQ, members(&cluster, &signers))
        };
        let highest = cluster.size() - cluster.quorum()..cluster.size();
        assert_eq!(verdict_after(&|_| {}), Ok(()));
        assert_eq!(verdict_after(&|signers| *signers = highest.clone().collect()), Ok(()));

        let last = usize::from(cluster.quorum()) - 1;
        let bad = Err(DropReason::BadCertificate);
        assert_eq!(verdict_after(&|signers| signers.truncate(last)), bad);
        assert_eq!(verdict_after(&|signers| signers.clear()), bad);
        assert_eq!(verdict_after(&|signers| signers.push(cluster.size() - 1)), bad);
        assert_eq!(verdict_after(&|signers| signers[1] = signers[0]), bad);
        assert_eq!(verdict_after(&|signers| signers.swap(0, 1)), bad);
        assert_eq!(verdict_after(&|signers| signers.reverse()), bad);

        let with_stranger = verdict_after(&|signers| signers[last] = cluster.stranger());
        assert_eq!(with_stranger, Err(DropReason::UnknownAuthor));
    }
}

/// V3
#[test]
fn rejects_certificate_with_one_invalid_signature() {
    for cluster in clusters() {
        let members = members(&cluster, &cluster.lowest());
        for place in 0..members.len() {
            let mut broken = members.clone();
            broken[place].signature.0[40] ^= 1;
            assert_eq!(verdict_on(&cluster, SEQ, broken), Err(DropReason::BadSignature));
            let mut others = members.clone();
            others[place].signature = members[(place + 1) % members.len()].signature;
            assert_eq!(verdict_on(&cluster, SEQ, others), Err(DropReason::BadSignature));
        }
    }
}

/// V4
#[test]
fn rejects_signatures_for_other_number_or_result() {
    for cluster in clusters() {
        for (seq, result) in [(8, digest("a")), (SEQ.0, digest("b")), (SEQ.0, Digest([0; 32]))] {
            let members = endorsements(&cluster.lowest(), |by| cluster.receipt(by, seq, result));
            assert_eq!(verdict_on(&cluster, SEQ, members), Err(DropReason::BadSignature));
        }
    }
}

/// D3
#[test]
fn rejects_certificates_for_impossible_sequence_numbers() {
    for cluster in clusters() {
        for seq in [0, u64::MAX / 2 + 1] {
            let members =
                endorsements(&cluster.lowest(), |by| cluster.receipt(by, seq, digest("a")));
            assert_eq!(verdict_on(&cluster, Seq(seq), members), Err(DropReason::OutOfRange));
        }
    }
}

#[test]
fn rejects_receipts_with_different_contents() {
    for cluster in clusters() {
        let body = receipt_body(SEQ.0, digest("a"));
        let members = endorsements(&cluster.lowest(), |by| cluster.receipt(by, SEQ.0, digest("a")));
        let judge = |body, members| cluster.verifier.verify(receipted_of(body, members)).map(drop);
        assert_eq!(judge(body, members.clone()), Ok(()));
        let others = [
            ReceiptBody { client: ClientId(2), ..body },
            ReceiptBody {
                names: quorate_message::ClientNames::new(b"other", &Default::default()),
                ..body
            },
            ReceiptBody { number: RequestNumber(8), ..body },
            ReceiptBody { seq: Seq(5), ..body },
            ReceiptBody { time: Timestamp(5), ..body },
            ReceiptBody { operation: digest("another"), ..body },
            ReceiptBody { result: digest("another"), ..body },
        ];
        for other in others {
            assert_eq!(judge(other, members.clone()), Err(DropReason::BadSignature), "{other:?}");
            // One member with another content invalidates the certificate.
            let mut mixed = members.clone();
            let by = mixed[1].by;
            mixed[1] = endorsement(&cluster.sign(ReceiptBody { by, ..other }));
            assert_eq!(judge(body, mixed), Err(DropReason::BadSignature), "{other:?}");
        }
    }
}

#[test]
fn rejects_receipts_for_number_zero() {
    for cluster in clusters() {
        let body = receipt_body(SEQ.0, digest("a"));
        let zero = ReceiptBody { number: RequestNumber(0), ..body };
        let sign = |by: &u16| cluster.sign(ReceiptBody { by: ReplicaId(*by), ..zero });
        let members = cluster.lowest().iter().map(|by| endorsement(&sign(by))).collect();
        let forged = receipted_of(zero, members);
        assert_eq!(refused(cluster.verifier.verify(forged)), DropReason::OutOfRange);
        assert_eq!(refused(cluster.verifier.verify(sign(&1))), DropReason::OutOfRange);
    }
}

/// `B4`: both clusters have the same keys.
#[test]
fn rejects_receipts_of_other_cluster() {
    let cluster = Cluster::of(4);
    let other = Cluster::new(4, CLIENTS, Parameters { batch_items: 4, ..parameters() });
    assert_eq!(cluster.genesis.replicas, other.genesis.replicas);
    let receipted = other.any_receipted(SEQ.0, digest("a"));
    assert!(other.verifier.verify(receipted.clone()).is_ok());
    assert_eq!(refused(cluster.verifier.verify(receipted)), DropReason::BadSignature);
    let receipt = other.receipt(1, SEQ.0, digest("a"));
    assert_eq!(refused(cluster.verifier.verify(receipt)), DropReason::BadSignature);
}

#[test]
fn verifier_accepts_certificate_built_from_receipts() {
    for cluster in clusters() {
        let committee = cluster.genesis.committee();
        let a = digest("a");
        let receipts: Vec<Verified<Signed<ReceiptBody>>> = (0..cluster.size())
            .rev()
            .flat_map(|by| [cluster.receipt(by, SEQ.0, digest("b")), cluster.receipt(by, SEQ.0, a)])
            .map(|receipt| cluster.verifier.verify(receipt).expect("true"))
            .collect();
        let body = receipt_body(SEQ.0, a);
        let few = receipts.iter().take(2 * usize::from(cluster.quorum()) - 1);
        assert!(body.certify(committee, few).is_none());
        let made = body.certify(committee, &receipts).expect("enough");
        assert_eq!(made.body_of(&made.endorsements()[0]), ReceiptBody { by: ReplicaId(0), ..body });
        assert!(cluster.verifier.verify(made.into_inner()).is_ok());
    }
}
