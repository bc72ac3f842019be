//! Tests that evidence needs two conflicting signatures of one replica (`P1`, `B1`; EV-1).

use super::{clusters, refused};
use crate::samples::Samples;
use quorate_core::types::{Digest, ReplicaId, Seq, View};
use quorate_message::{
    Author, Checkpoint, Commit, DropReason, Evidence, PeerMessage, PrePrepare, Prepare, Signed,
};
use world::Cluster;
use world::certificates::digest;

#[test]
fn conflicting_messages_are_evidence_against_their_author() {
    let samples = Samples::new();
    let accused: Vec<u16> = samples
        .evidence()
        .into_iter()
        .map(|evidence| {
            let proved = samples.cluster.verifier.verify(evidence).expect("valid evidence");
            proved.accused().0
        })
        .collect();
    assert_eq!(accused, [2, 1, 1, 1, 2, 2]);
}

type Place = (ReplicaId, View, Seq, Digest);

/// Evidence of each of the four kinds that state one digest for one number.
fn pairs(cluster: &Cluster, one: Place, other: Place) -> [Evidence; 4] {
    macro_rules! vote {
        ($kind:ident, $place:expr) => {{
            let (by, view, seq, digest) = $place;
            cluster.sign($kind { view, seq, digest, by })
        }};
    }
    let checkpoint = |(by, _, seq, digest): Place| -> Signed<Checkpoint> {
        cluster.sign(Checkpoint { seq, digest, by })
    };
    [
        Evidence::PrePrepare(vote!(PrePrepare, one), vote!(PrePrepare, other)),
        Evidence::Prepare(vote!(Prepare, one), vote!(Prepare, other)),
        Evidence::Commit(vote!(Commit, one), vote!(Commit, other)),
        Evidence::Checkpoint(checkpoint(one), checkpoint(other)),
    ]
}

#[test]
fn messages_without_conflict_are_no_evidence() {
    for cluster in clusters() {
        let a = digest("a");
        let b = digest("b");
        let place = (ReplicaId(1), View(1), Seq(4), a);
        let conflict = (ReplicaId(1), View(1), Seq(4), b);
        for evidence in pairs(&cluster, place, conflict) {
            assert!(cluster.verifier.verify(evidence).is_ok());
        }
        let harmless: [Place; 3] =
            [place, (ReplicaId(1), View(1), Seq(8), b), (ReplicaId(2), View(1), Seq(4), b)];
        for other in harmless {
            for evidence in pairs(&cluster, place, other) {
                let verdict = cluster.verifier.peer(PeerMessage::Evidence(evidence));
                assert_eq!(refused(verdict), DropReason::NoConflict, "{other:?}");
            }
        }
        // Votes in different views do not conflict. Checkpoints have no view.
        let elsewhere = (ReplicaId(1), View(2), Seq(4), b);
        let [pre_prepares, prepares, commits, _] = pairs(&cluster, place, elsewhere);
        for evidence in [pre_prepares, prepares, commits] {
            assert_eq!(refused(cluster.verifier.verify(evidence)), DropReason::NoConflict);
        }
    }
}

#[test]
fn view_changes_conflict_only_within_one_view() {
    let samples = Samples::new();
    let cluster = &samples.cluster;
    let view_change = samples.view_change(2);
    let judge = |other: Signed<_>| {
        let evidence = Evidence::ViewChange(Box::new(view_change.clone()), Box::new(other));
        cluster.verifier.verify(evidence).map(drop)
    };
    assert_eq!(judge(view_change.clone()), Err(DropReason::NoConflict));
    assert_eq!(judge(cluster.view_change_with(2, 2, None, vec![])), Ok(()));
    assert_eq!(judge(cluster.view_change_with(2, 3, None, vec![])), Err(DropReason::NoConflict));
    assert_eq!(judge(cluster.view_change_with(1, 2, None, vec![])), Err(DropReason::NoConflict));
}

/// B3
#[test]
fn evidence_needs_two_signatures_of_the_accused() {
    let cluster = Cluster::of(4);
    let one = cluster.commit(1, 0, 1, digest("a"));
    let other = cluster.commit(1, 0, 1, digest("b"));
    let forged = cluster.sign_as(Author::Replica(ReplicaId(2)), other.body);
    for evidence in
        [Evidence::Commit(one.clone(), forged.clone()), Evidence::Commit(forged, one.clone())]
    {
        assert_eq!(refused(cluster.verifier.verify(evidence)), DropReason::BadSignature);
    }
    let stranger = |text| cluster.commit(cluster.stranger(), 0, 1, digest(text));
    let evidence = Evidence::Commit(stranger("a"), stranger("b"));
    assert_eq!(refused(cluster.verifier.verify(evidence)), DropReason::UnknownAuthor);
    assert!(cluster.verifier.verify(Evidence::Commit(one, other)).is_ok());
}
