//! Tests of the functions that build verified values from other ones, without checking them again.
//! A mistake in these would let a replica trust, store or send something that is invalid.

use super::{Cluster, DOMAIN, checkpoint, commit, digest, prepare, view_change};
use crate::tests::sign;
use crate::{
    Checkpoint, CheckpointCertificate, Commit, CommitCertificate, Evidence, NULL, NewView,
    PrePrepare, Prepare, PreparedCertificate, Signable, Signed, SignedVote, Verified, ViewChange,
    Vote, VoteId, VoteKind,
};
use quorate_core::types::{Digest, ReplicaId, Seq, View};
use quorate_core::wire;

/// ID-2, B4. The reference shares `statement` with the checks, so it cannot notice a mistake here.
#[test]
fn signature_covers_the_kind_the_epoch_and_the_body() {
    let tags = [
        PrePrepare::TAG,
        Prepare::TAG,
        Commit::TAG,
        Checkpoint::TAG,
        ViewChange::TAG,
        NewView::TAG,
    ];
    for (index, tag) in tags.iter().enumerate() {
        assert!(!tags[..index].contains(tag), "two kinds of votes have the same tag");
    }
    let body = commit(1, 2, 3, digest("a")).body;
    let expected = [&Commit::TAG[..], &DOMAIN.0.0, &wire::encode(&body)].concat();
    assert_eq!(body.statement(DOMAIN), expected);
}

#[test]
fn each_kind_of_vote_tells_its_id_author_and_digest() {
    let id = |kind, view, seq| VoteId { kind, view: View(view), seq: Seq(seq) };
    let a = digest("a");
    for vote in Cluster::of(4).vote_of_each_kind() {
        let (expected_id, expected_digest) = match &vote {
            SignedVote::PrePrepare(_) => (id(VoteKind::PrePrepare, 2, 12), a),
            SignedVote::Prepare(_) => (id(VoteKind::Prepare, 2, 12), a),
            SignedVote::Commit(_) => (id(VoteKind::Commit, 2, 12), a),
            SignedVote::Checkpoint(_) => (id(VoteKind::Checkpoint, 0, 12), a),
            SignedVote::ViewChange(signed) => {
                (id(VoteKind::ViewChange, 2, 0), Digest::of(&wire::encode(&signed.body)))
            }
            SignedVote::NewView(signed) => {
                (id(VoteKind::NewView, 2, 0), Digest::of(&wire::encode(&signed.body)))
            }
        };
        assert_eq!(vote.id(), expected_id);
        assert_eq!(vote.digest(), expected_digest);
        let is_of_primary = matches!(vote, SignedVote::PrePrepare(_) | SignedVote::NewView(_));
        assert_eq!(vote.by(), ReplicaId(if is_of_primary { 2 } else { 3 }));
    }
}

/// EV-1
#[test]
fn votes_conflict_if_only_their_content_differs() {
    let earlier = sign(commit(1, 2, 3, digest("a")).body);
    for other in [
        earlier.body,
        commit(0, 2, 3, NULL).body,
        commit(1, 0, 3, NULL).body,
        commit(1, 2, 4, NULL).body,
    ] {
        assert!(!other.conflicts_with(&earlier.body), "{other:?}");
        assert_eq!(sign(other).conflict(&earlier), None, "{other:?}");
    }
    let later = commit(1, 2, 3, NULL);
    let evidence = sign(later.body).conflict(&earlier).expect("only the digest differs");
    assert_eq!(*evidence, Evidence::Commit(earlier.into_inner(), later));

    let of_two = Evidence::Commit(commit(1, 2, 3, NULL), commit(0, 2, 3, NULL));
    assert_eq!(of_two.authors(), (ReplicaId(1), ReplicaId(0)));
}

/// MS-3. In a cluster of five or six, a quorum is not `2f + 1`.
#[test]
fn prepared_certificate_is_built_from_matching_prepares_of_backups() {
    for cluster in [4, 5, 6, 7].map(Cluster::of) {
        let a = digest("a");
        let proposal = sign(cluster.pre_prepare(1, 4, a).body);
        let mut votes = vec![sign(prepare(cluster.primary(1), 1, 4, a).body)];
        for by in cluster.lowest_backups(1).into_iter().rev() {
            let others = [
                prepare(by, 0, 4, a),
                prepare(by, 2, 4, a),
                prepare(by, 1, 8, a),
                prepare(by, 1, 4, NULL),
            ];
            votes.extend(others.map(|vote| sign(vote.body)));
            assert_eq!(PreparedCertificate::new(cluster.epoch.committee, &proposal, &votes), None);
            let matching = sign(prepare(by, 1, 4, a).body);
            votes.extend([matching.clone(), matching]);
        }
        votes.push(sign(prepare(cluster.size() - 1, 1, 4, a).body));
        let built = PreparedCertificate::new(cluster.epoch.committee, &proposal, &votes);
        assert_eq!(built.as_deref(), Some(&cluster.any_prepared(1, 4, a)));
    }
}

/// MS-3
#[test]
fn other_certificates_are_built_from_a_quorum_of_matching_votes() {
    for cluster in [4, 5, 6, 7].map(Cluster::of) {
        let a = digest("a");
        let committee = cluster.epoch.committee;
        let mut commits = Vec::new();
        let mut checkpoints = Vec::new();
        for by in 0..cluster.size() {
            let matching = commit(by, 1, 4, a);
            let others = [
                commit(by, 0, 4, a),
                commit(by, 2, 4, a),
                commit(by, 1, 8, a),
                commit(by, 1, 4, NULL),
            ];
            commits.extend([sign(matching.body), sign(matching.body)]);
            commits.extend(others.map(|vote| sign(vote.body)));
            let votes = [
                checkpoint(by, 4, a),
                checkpoint(by, 4, a),
                checkpoint(by, 8, a),
                checkpoint(by, 4, NULL),
            ];
            checkpoints.extend(votes.map(|vote| sign(vote.body)));

            let expected = (by + 1 >= cluster.quorum()).then_some(Ok(()));
            let committed = CommitCertificate::new(committee, View(1), Seq(4), a, &commits);
            assert_eq!(committed.map(|built| cluster.check(built.into_inner())), expected);
            let stable = CheckpointCertificate::new(committee, Seq(4), a, &checkpoints);
            assert_eq!(stable.map(|built| cluster.check(built.into_inner())), expected);
        }
        let built = CommitCertificate::new(committee, View(1), Seq(4), a, &commits).expect("all");
        assert_eq!(built.view(), View(1));
        assert_eq!(built.seq(), Seq(4));
        assert_eq!(built.digest(), a);
        let built = CheckpointCertificate::new(committee, Seq(4), a, &checkpoints);
        assert_eq!(built.as_deref(), Some(&cluster.any_stable(4, a)));
    }
}

#[test]
fn prepared_certificate_can_be_taken_apart_and_put_together() {
    let cluster = Cluster::of(4);
    let a = digest("a");
    let certificate = cluster.verify(cluster.any_prepared(1, 4, a)).expect("valid");
    let proposal = cluster.pre_prepare(1, 4, a);
    assert_eq!(*certificate.verified_proposal(), proposal);
    let prepares: Vec<_> = certificate.verified_prepares().map(Verified::into_inner).collect();
    assert_eq!(prepares, [prepare(0, 1, 4, a), prepare(2, 1, 4, a)]);
    assert!(certificate.voters().eq([1, 0, 2].map(ReplicaId)));

    let signatures: Vec<_> = certificate.signatures().collect();
    let backups = &signatures[1..];
    assert_eq!(PreparedCertificate::from_signatures(proposal.body, backups.to_vec()), None);
    for place in 0..signatures.len() {
        let mut reordered = backups.to_vec();
        reordered.insert(place, signatures[0]);
        let rebuilt = PreparedCertificate::from_signatures(proposal.body, reordered);
        assert_eq!(rebuilt.as_ref(), Some(&*certificate), "the primary is at {place}");
    }
}

#[test]
fn new_view_yields_its_proposals_and_its_highest_checkpoint() {
    let cluster = Cluster::of(4);
    let a = digest("a");
    let stable_at = |seq| (seq > 0).then(|| cluster.any_stable(seq, digest("state")));
    for checkpoints in [[0, 0, 0], [8, 4, 0], [4, 8, 4], [0, 4, 8]] {
        let highest = checkpoints.into_iter().max().expect("three");
        let mut changes: Vec<Signed<ViewChange>> = Vec::new();
        for (by, seq) in (0..).zip(checkpoints) {
            let change =
                view_change(by, 1, stable_at(seq), vec![cluster.any_prepared(0, seq + 2, a)]);
            let verified = cluster.verify(change.clone()).expect("valid");
            assert_eq!(verified.stable().map(Verified::into_inner), stable_at(seq));
            changes.push(change);
        }
        let new_view = cluster.new_view(1, changes, &[(highest + 1, NULL), (highest + 2, a)]);
        let verified = cluster.verify(new_view.clone()).expect("valid");
        assert_eq!(verified.stable().map(Verified::into_inner), stable_at(highest));
        assert!(verified.proposals().map(Verified::into_inner).eq(new_view.body.pre_prepares));
    }
}
