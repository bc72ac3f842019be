//! Tests of certificates: `Q` distinct, listed replicas signed the same body (`V3` to `V5`; MS-3,
//! MS-4).

use super::{clusters, refused};
use quorate_core::types::{ClientId, Digest, ReplicaId, RequestNumber, Seq, Timestamp, View};
use quorate_message::{
    Batch, Commit, CommitCertificate, DropReason, Endorsement, Parameters, PeerMessage, Prepare,
    PreparedCertificate, ReceiptBody, Signed, Verified,
};
use world::certificates::{CLIENTS, digest, endorsement, endorsements, parameters, receipt_body};
use world::{Cluster, committed_of, prepared_of, receipted_of, stable_of};

/// Verifies a certificate with the given content and members.
type JudgeParts = fn(&Cluster, View, Seq, Digest, Vec<Endorsement>) -> Result<(), DropReason>;

/// One kind of certificate.
struct Kind {
    name: &'static str,
    /// Whether the certificate names a view.
    has_view: bool,
    /// The members of a valid certificate.
    members: fn(&Cluster) -> Vec<u16>,
    /// Valid signatures of these replicas.
    sign: fn(&Cluster, &[u16], View, Seq, Digest) -> Vec<Endorsement>,
    /// Verifies a certificate with the given content and members.
    judge: JudgeParts,
}

const VIEW: View = View(2);
const SEQ: Seq = Seq(4);

const KINDS: [Kind; 4] = [
    Kind {
        name: "prepared",
        has_view: true,
        members: |cluster| cluster.lowest_backups(VIEW.0),
        sign: |cluster, by, view, seq, digest| {
            endorsements(by, |by| cluster.prepare(by, view.0, seq.0, digest))
        },
        judge: |cluster, view, seq, digest, members| {
            let proposal = cluster.pre_prepare(view.0, seq.0, digest);
            cluster.verifier.verify(prepared_of(proposal, members)).map(drop)
        },
    },
    Kind {
        name: "commit",
        has_view: true,
        members: Cluster::lowest,
        sign: |cluster, by, view, seq, digest| {
            endorsements(by, |by| cluster.commit(by, view.0, seq.0, digest))
        },
        judge: |cluster, view, seq, digest, members| {
            cluster.verifier.verify(committed_of(view, seq, digest, members)).map(drop)
        },
    },
    Kind {
        name: "checkpoint",
        has_view: false,
        members: Cluster::lowest,
        sign: |cluster, by, _, seq, digest| {
            endorsements(by, |by| cluster.checkpoint(by, seq.0, digest))
        },
        judge: |cluster, _, seq, digest, members| {
            cluster.verifier.verify(stable_of(seq, digest, members)).map(drop)
        },
    },
    Kind {
        name: "receipt",
        has_view: false,
        members: Cluster::lowest,
        sign: |cluster, by, _, seq, digest| {
            endorsements(by, |by| cluster.receipt(by, seq.0, digest))
        },
        judge: |cluster, _, seq, digest, members| {
            let forged = receipted_of(receipt_body(seq.0, digest), members);
            cluster.verifier.verify(forged).map(drop)
        },
    },
];

/// Verifies a certificate with these members.
type Judge<'a> = &'a dyn Fn(Vec<Endorsement>) -> Result<(), DropReason>;

/// Runs a check for each kind of certificate and cluster size, with the members of a valid one.
fn for_each_kind(check: impl Fn(&Cluster, &Kind, Vec<Endorsement>, Judge<'_>)) {
    for cluster in clusters() {
        for kind in KINDS {
            let members = (kind.members)(&cluster);
            let signed = (kind.sign)(&cluster, &members, VIEW, SEQ, digest("a"));
            let judge = |members| (kind.judge)(&cluster, VIEW, SEQ, digest("a"), members);
            assert_eq!(judge(signed.clone()), Ok(()), "{} of {}", kind.name, cluster.size());
            check(&cluster, &kind, signed, &judge);
        }
    }
}

#[test]
fn certificate_of_any_quorum_is_valid() {
    for cluster in clusters() {
        let highest: Vec<u16> = (cluster.size() - cluster.quorum()..cluster.size()).collect();
        for kind in &KINDS[1..] {
            let members = (kind.sign)(&cluster, &highest, VIEW, SEQ, digest("a"));
            assert_eq!((kind.judge)(&cluster, VIEW, SEQ, digest("a"), members), Ok(()));
        }
    }
}

/// V3
#[test]
fn rejects_certificate_with_one_member_less_or_more() {
    for_each_kind(|cluster, kind, members, judge| {
        let mut few = members.clone();
        few.pop();
        assert_eq!(judge(few), Err(DropReason::BadCertificate), "{}", kind.name);
        assert_eq!(judge(vec![]), Err(DropReason::BadCertificate), "{}", kind.name);
        let last = cluster.size() - 1;
        assert!(members.iter().all(|member| member.by.0 < last), "{} is no member", last);
        let mut many = members;
        many.extend((kind.sign)(cluster, &[last], VIEW, SEQ, digest("a")));
        assert_eq!(judge(many), Err(DropReason::BadCertificate), "{}", kind.name);
    });
}

/// V3
#[test]
fn rejects_repeated_or_unordered_members() {
    for_each_kind(|_, kind, members, judge| {
        let mut doubled = members.clone();
        doubled[1] = doubled[0];
        assert_eq!(judge(doubled), Err(DropReason::BadCertificate), "{}", kind.name);
        let mut swapped = members.clone();
        swapped.swap(0, 1);
        assert_eq!(judge(swapped), Err(DropReason::BadCertificate), "{}", kind.name);
        let mut reversed = members;
        reversed.reverse();
        assert_eq!(judge(reversed), Err(DropReason::BadCertificate), "{}", kind.name);
    });
}

/// V3
#[test]
fn rejects_unlisted_member() {
    for_each_kind(|cluster, kind, mut members, judge| {
        let stranger = (kind.sign)(cluster, &[cluster.stranger()], VIEW, SEQ, digest("a"));
        *members.last_mut().expect("a quorum") = stranger[0];
        assert_eq!(judge(members), Err(DropReason::UnknownAuthor), "{}", kind.name);
    });
}

/// V3
#[test]
fn rejects_certificate_with_one_invalid_signature() {
    for_each_kind(|_, kind, members, judge| {
        for place in 0..members.len() {
            let mut broken = members.clone();
            broken[place].signature.0[40] ^= 1;
            assert_eq!(judge(broken), Err(DropReason::BadSignature), "{} at {place}", kind.name);
            let mut others = members.clone();
            others[place].signature = members[(place + 1) % members.len()].signature;
            assert_eq!(judge(others), Err(DropReason::BadSignature), "{} at {place}", kind.name);
        }
    });
}

/// V4
#[test]
fn rejects_signatures_for_other_view_number_or_digest() {
    for cluster in clusters() {
        for kind in KINDS {
            let members = (kind.members)(&cluster);
            let a = digest("a");
            // The other view has the same primary, so that only the view differs.
            let other_view = View(VIEW.0 + u64::from(cluster.size()));
            let mut others =
                vec![(VIEW, Seq(8), a), (VIEW, SEQ, digest("b")), (VIEW, SEQ, Digest([0; 32]))];
            if kind.has_view {
                others.push((other_view, SEQ, a));
            }
            for (view, seq, digest) in others {
                let signed = (kind.sign)(&cluster, &members, view, seq, digest);
                let verdict = (kind.judge)(&cluster, VIEW, SEQ, a, signed);
                assert_eq!(verdict, Err(DropReason::BadSignature), "{} {view} {seq}", kind.name);
            }
        }
    }
}

/// B4
#[test]
fn rejects_prepares_in_commit_certificate() {
    for cluster in clusters() {
        let members = (KINDS[0].sign)(&cluster, &cluster.lowest(), VIEW, SEQ, digest("a"));
        let verdict = (KINDS[1].judge)(&cluster, VIEW, SEQ, digest("a"), members);
        assert_eq!(verdict, Err(DropReason::BadSignature));
    }
}

/// V3: the pre-prepare is already the vote of the primary.
#[test]
fn rejects_prepare_of_primary() {
    for cluster in clusters() {
        let primary = cluster.primary(VIEW.0);
        let mut members = cluster.lowest_backups(VIEW.0);
        *members.last_mut().expect("backups") = primary;
        members.sort_unstable();
        let signed = endorsements(&members, |by| cluster.prepare(by, VIEW.0, SEQ.0, digest("a")));
        let verdict = (KINDS[0].judge)(&cluster, VIEW, SEQ, digest("a"), signed);
        assert_eq!(verdict, Err(DropReason::BadCertificate));
    }
}

/// V3
#[test]
fn prepared_certificate_needs_pre_prepare_of_primary() {
    for cluster in clusters() {
        let a = digest("a");
        let prepares = endorsements(&cluster.lowest_backups(VIEW.0), |by| {
            cluster.prepare(by, VIEW.0, SEQ.0, a)
        });
        let mut forged = cluster.pre_prepare(VIEW.0, SEQ.0, a);
        forged.signature.0[0] ^= 1;
        let verdict = cluster.verifier.verify(prepared_of(forged, prepares.clone()));
        assert_eq!(refused(verdict), DropReason::BadSignature);
        let mut usurped = cluster.pre_prepare(VIEW.0, SEQ.0, a).body;
        usurped.by = ReplicaId(cluster.size() - 1);
        let verdict = cluster.verifier.verify(prepared_of(cluster.sign(usurped), prepares));
        assert_eq!(refused(verdict), DropReason::WrongRole);
    }
}

/// D3
#[test]
fn rejects_certificates_for_impossible_numbers_and_views() {
    for cluster in clusters() {
        let far = u64::MAX / 2;
        for kind in KINDS {
            let members = (kind.members)(&cluster);
            let mut places = vec![(VIEW, Seq::GENESIS), (VIEW, Seq(far / 4 * 4 + 4))];
            if kind.has_view {
                places.push((View(far), SEQ));
            }
            if kind.name == "checkpoint" {
                places.push((VIEW, Seq(5)));
            }
            for (view, seq) in places {
                let signed = (kind.sign)(&cluster, &members, view, seq, digest("a"));
                let verdict = (kind.judge)(&cluster, view, seq, digest("a"), signed);
                assert_eq!(verdict, Err(DropReason::OutOfRange), "{} {view} {seq}", kind.name);
            }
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

#[test]
fn verifier_accepts_certificates_built_from_votes() {
    for cluster in clusters() {
        let committee = cluster.genesis.committee();
        let a = digest("a");
        let verified = |vote: Signed<Prepare>| -> Verified<Signed<Prepare>> {
            cluster.verifier.verify(vote).expect("a valid vote")
        };
        let proposal = cluster.pre_prepare(VIEW.0, SEQ.0, a);
        let proposal = cluster.verifier.verify(proposal).expect("a valid proposal");
        // The prepares of all backups, unordered, among prepares for other numbers and digests.
        let mut votes: Vec<Verified<Signed<Prepare>>> = Vec::new();
        for by in (0..cluster.size()).rev().filter(|by| *by != cluster.primary(VIEW.0)) {
            votes.push(verified(cluster.prepare(by, VIEW.0, SEQ.0 + 1, a)));
            votes.push(verified(cluster.prepare(by, VIEW.0, SEQ.0, digest("b"))));
            let matching: Vec<_> = votes.iter().filter(|vote| vote.body.digest == a).collect();
            let before = PreparedCertificate::new(committee, &proposal, matching);
            let enough = votes.len() / 3 >= usize::from(cluster.quorum() - 1);
            assert_eq!(before.is_some(), enough);
            votes.push(verified(cluster.prepare(by, VIEW.0, SEQ.0, a)));
        }
        let made = PreparedCertificate::new(committee, &proposal, &votes).expect("enough");
        assert!(cluster.verifier.verify(made.into_inner()).is_ok());

        let commits: Vec<Verified<Signed<Commit>>> = (0..cluster.size())
            .rev()
            .map(|by| cluster.verifier.verify(cluster.commit(by, VIEW.0, SEQ.0, a)).expect("true"))
            .collect();
        let few = commits.iter().take(usize::from(cluster.quorum()) - 1);
        assert!(CommitCertificate::new(committee, VIEW, SEQ, a, few).is_none());
        let doubled = commits.iter().take(usize::from(cluster.quorum()) - 1).cycle().take(50);
        assert!(CommitCertificate::new(committee, VIEW, SEQ, a, doubled).is_none());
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

        let made = CommitCertificate::new(committee, VIEW, SEQ, a, &commits).expect("enough");
        let voters: Vec<ReplicaId> = made.voters().collect();
        assert_eq!(voters, cluster.lowest().into_iter().map(ReplicaId).collect::<Vec<_>>());
        assert!(cluster.verifier.verify(made.into_inner()).is_ok());
    }
}
