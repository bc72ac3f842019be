//! Tests of certificates: `Q` distinct, listed replicas signed the same body (`V3` to `V5`; MS-3,
//! MS-4).

use super::{Ballot, Cluster, LIMIT, Verdict, clusters, commit, digest, prepare, signed};
use super::{committed_of, prepared_of, stable_of};
use crate::{Commit, CommitCertificate, Endorsement, MessageError, NULL, Prepare};
use crate::{PreparedCertificate, Signed, Verified, VoteKind};
use quorate_core::types::{ReplicaId, Seq, View};

const VIEW: View = View(2);
const SEQ: Seq = Seq(4);

/// The kinds of votes of which certificates consist.
const KINDS: [VoteKind; 3] = [VoteKind::Prepare, VoteKind::Commit, VoteKind::Checkpoint];

fn ballot(kind: VoteKind) -> Ballot {
    Ballot { kind, view: VIEW, seq: SEQ, digest: digest("a") }
}

/// The signers of a valid certificate in `VIEW`.
fn signers(cluster: &Cluster, kind: VoteKind) -> Vec<u16> {
    if kind == VoteKind::Prepare { cluster.lowest_backups(VIEW.0) } else { cluster.lowest() }
}

/// Checks a certificate that claims this ballot, and has these members.
fn verdict_on(cluster: &Cluster, ballot: Ballot, members: Vec<Endorsement>) -> Verdict {
    let Ballot { kind, view, seq, digest } = ballot;
    match kind {
        VoteKind::Prepare => {
            cluster.check(prepared_of(cluster.pre_prepare(view.0, seq.0, digest), members))
        }
        VoteKind::Commit => cluster.check(committed_of(view, seq, digest, members)),
        _ => cluster.check(stable_of(seq, digest, members)),
    }
}

/// Checks a certificate with these members.
type Judge<'a> = &'a dyn Fn(Vec<Endorsement>) -> Verdict;

/// Runs a test for each kind of certificate and cluster size, with the members of a valid one.
fn for_each_kind(test: fn(&Cluster, VoteKind, Vec<Endorsement>, Judge<'_>)) {
    for cluster in clusters() {
        for kind in KINDS {
            let members = ballot(kind).endorsements(&signers(&cluster, kind));
            let judge = |members| verdict_on(&cluster, ballot(kind), members);
            assert_eq!(judge(members.clone()), Ok(()), "{kind:?} of {}", cluster.size());
            test(&cluster, kind, members, &judge);
        }
    }
}

#[test]
fn certificate_of_any_quorum_is_valid() {
    for cluster in clusters() {
        let highest: Vec<u16> = (cluster.size() - cluster.quorum()..cluster.size()).collect();
        for kind in [VoteKind::Commit, VoteKind::Checkpoint] {
            let members = ballot(kind).endorsements(&highest);
            assert_eq!(verdict_on(&cluster, ballot(kind), members), Ok(()));
        }
    }
}

/// V3
#[test]
fn rejects_certificate_with_one_member_less_or_more() {
    for_each_kind(|cluster, kind, members, judge| {
        let mut few = members.clone();
        few.pop();
        assert_eq!(judge(few), Err(MessageError::BadCertificate), "{kind:?}");
        assert_eq!(judge(vec![]), Err(MessageError::BadCertificate), "{kind:?}");
        let last = cluster.size() - 1;
        assert!(members.iter().all(|member| member.by.0 < last), "{} is no member", last);
        let mut many = members;
        many.extend(ballot(kind).endorsements(&[last]));
        assert_eq!(judge(many), Err(MessageError::BadCertificate), "{kind:?}");
    });
}

/// V3
#[test]
fn rejects_repeated_or_unordered_members() {
    for_each_kind(|_, kind, members, judge| {
        let mut doubled = members.clone();
        doubled[1] = doubled[0];
        assert_eq!(judge(doubled), Err(MessageError::BadCertificate), "{kind:?}");
        let mut swapped = members.clone();
        swapped.swap(0, 1);
        assert_eq!(judge(swapped), Err(MessageError::BadCertificate), "{kind:?}");
        let mut reversed = members;
        reversed.reverse();
        assert_eq!(judge(reversed), Err(MessageError::BadCertificate), "{kind:?}");
    });
}

/// V3
#[test]
fn rejects_unlisted_member() {
    for_each_kind(|cluster, kind, mut members, judge| {
        let stranger = ballot(kind).endorsements(&[cluster.stranger()]);
        *members.last_mut().expect("a quorum") = stranger[0];
        assert_eq!(judge(members), Err(MessageError::UnknownAuthor), "{kind:?}");
    });
}

/// V3
#[test]
fn rejects_certificate_with_one_invalid_signature() {
    for_each_kind(|_, kind, members, judge| {
        for place in 0..members.len() {
            let mut broken = members.clone();
            broken[place].signature.0[40] ^= 1;
            assert_eq!(judge(broken), Err(MessageError::BadSignature), "{kind:?} at {place}");
            let mut others = members.clone();
            others[place].signature = members[(place + 1) % members.len()].signature;
            assert_eq!(judge(others), Err(MessageError::BadSignature), "{kind:?} at {place}");
        }
    });
}

/// V4
#[test]
fn rejects_signatures_for_other_view_number_or_digest() {
    for_each_kind(|cluster, kind, _, judge| {
        let claimed = ballot(kind);
        let mut others = vec![
            Ballot { seq: Seq(8), ..claimed },
            Ballot { digest: digest("b"), ..claimed },
            Ballot { digest: NULL, ..claimed },
        ];
        if kind != VoteKind::Checkpoint {
            // The other view has the same primary, so that only the view differs.
            others.push(Ballot { view: View(VIEW.0 + u64::from(cluster.size())), ..claimed });
        }
        for other in others {
            let members = other.endorsements(&signers(cluster, kind));
            assert_eq!(judge(members), Err(MessageError::BadSignature), "{other:?}");
        }
    });
}

/// B4
#[test]
fn rejects_prepares_in_commit_certificate() {
    for cluster in clusters() {
        let prepares = ballot(VoteKind::Prepare).endorsements(&cluster.lowest());
        let verdict = verdict_on(&cluster, ballot(VoteKind::Commit), prepares);
        assert_eq!(verdict, Err(MessageError::BadSignature));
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
        let prepares = ballot(VoteKind::Prepare).endorsements(&members);
        let verdict = verdict_on(&cluster, ballot(VoteKind::Prepare), prepares);
        assert_eq!(verdict, Err(MessageError::BadCertificate));
    }
}

/// V3
#[test]
fn prepared_certificate_needs_pre_prepare_of_primary() {
    for cluster in clusters() {
        let a = digest("a");
        let prepares = ballot(VoteKind::Prepare).endorsements(&cluster.lowest_backups(VIEW.0));
        let mut forged = cluster.pre_prepare(VIEW.0, SEQ.0, a);
        forged.signature.0[0] ^= 1;
        let verdict = cluster.check(prepared_of(forged, prepares.clone()));
        assert_eq!(verdict, Err(MessageError::BadSignature));
        let mut usurped = cluster.pre_prepare(VIEW.0, SEQ.0, a).body;
        usurped.by = ReplicaId(cluster.size() - 1);
        let verdict = cluster.check(prepared_of(signed(usurped), prepares));
        assert_eq!(verdict, Err(MessageError::WrongRole));
    }
}

/// D3
#[test]
fn rejects_certificates_for_impossible_numbers_and_views() {
    for_each_kind(|cluster, kind, _, _| {
        let valid = ballot(kind);
        let mut impossible = vec![
            Ballot { seq: Seq::GENESIS, ..valid },
            Ballot { seq: Seq(LIMIT.next_multiple_of(4)), ..valid },
        ];
        impossible.push(match kind {
            VoteKind::Checkpoint => Ballot { seq: Seq(5), ..valid },
            _ => Ballot { view: View(LIMIT), ..valid },
        });
        for ballot in impossible {
            let members = ballot.endorsements(&signers(cluster, kind));
            let verdict = verdict_on(cluster, ballot, members);
            assert_eq!(verdict, Err(MessageError::OutOfRange), "{ballot:?}");
        }
    });
}

#[test]
fn certificates_built_from_votes_are_valid() {
    for cluster in clusters() {
        let committee = cluster.epoch.committee;
        let a = digest("a");
        let verified = |vote: Signed<Prepare>| -> Verified<Signed<Prepare>> {
            cluster.verify(vote).expect("a valid vote")
        };
        let proposal = cluster.pre_prepare(VIEW.0, SEQ.0, a);
        let proposal = cluster.verify(proposal).expect("a valid proposal");
        // The prepares of all backups, unordered, among prepares for other numbers and digests.
        let mut votes: Vec<Verified<Signed<Prepare>>> = Vec::new();
        for by in (0..cluster.size()).rev().filter(|by| *by != cluster.primary(VIEW.0)) {
            votes.push(verified(prepare(by, VIEW.0, SEQ.0 + 1, a)));
            votes.push(verified(prepare(by, VIEW.0, SEQ.0, digest("b"))));
            let matching: Vec<_> = votes.iter().filter(|vote| vote.body.digest == a).collect();
            let before = PreparedCertificate::new(committee, &proposal, matching);
            let enough = votes.len() / 3 >= usize::from(cluster.quorum() - 1);
            assert_eq!(before.is_some(), enough);
            votes.push(verified(prepare(by, VIEW.0, SEQ.0, a)));
        }
        let made = PreparedCertificate::new(committee, &proposal, &votes).expect("enough");
        assert_eq!(cluster.check(made.into_inner()), Ok(()));

        let commits: Vec<Verified<Signed<Commit>>> = (0..cluster.size())
            .rev()
            .map(|by| cluster.verify(commit(by, VIEW.0, SEQ.0, a)).expect("true"))
            .collect();
        let few = commits.iter().take(usize::from(cluster.quorum()) - 1);
        assert!(CommitCertificate::new(committee, VIEW, SEQ, a, few).is_none());
        let doubled = commits.iter().take(usize::from(cluster.quorum()) - 1).cycle().take(50);
        assert!(CommitCertificate::new(committee, VIEW, SEQ, a, doubled).is_none());

        let made = CommitCertificate::new(committee, VIEW, SEQ, a, &commits).expect("enough");
        let voters: Vec<ReplicaId> = made.voters().collect();
        assert_eq!(voters, cluster.lowest().into_iter().map(ReplicaId).collect::<Vec<_>>());
        assert_eq!(cluster.check(made.into_inner()), Ok(()));
    }
}
