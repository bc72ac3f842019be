//! Tests that evidence needs two conflicting signatures of one replica (`P1`, `B1`; EV-1).

use super::{Cluster, clusters, commit, digest, signed, signed_by, view_change};
use crate::{Checkpoint, Commit, Evidence, MessageError, PrePrepare, Prepare, Signed};
use quorate_core::types::{Digest, ReplicaId, Seq, View};

#[test]
fn conflicting_messages_are_evidence_against_their_author() {
    let cluster = Cluster::of(4);
    let place = |text| (ReplicaId(2), View(2), Seq(8), digest(text));
    let mut all = Vec::from(pairs(place("a"), place("b")));

    let empty = view_change(2, 2, None, vec![]);
    let full = view_change(2, 2, Some(cluster.any_stable(8, digest("state"))), vec![]);
    let new_view = |change: &Signed<_>| Box::new(cluster.new_view(2, vec![change.clone()], &[]));
    all.push(Evidence::NewView(new_view(&empty), new_view(&full)));
    all.push(Evidence::ViewChange(Box::new(empty), Box::new(full)));

    for evidence in all {
        let proved = cluster.verify(evidence).expect("valid evidence");
        assert_eq!(proved.accused(), ReplicaId(2));
    }
}

type Place = (ReplicaId, View, Seq, Digest);

/// Evidence of each of the four kinds that state one digest for one number.
fn pairs(one: Place, other: Place) -> [Evidence; 4] {
    macro_rules! vote {
        ($kind:ident, $place:expr) => {{
            let (by, view, seq, digest) = $place;
            signed($kind { view, seq, digest, by })
        }};
    }
    let checkpoint = |(by, _, seq, digest): Place| -> Signed<Checkpoint> {
        signed(Checkpoint { seq, digest, by })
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
        for evidence in pairs(place, conflict) {
            assert_eq!(cluster.check(evidence), Ok(()));
        }
        let harmless: [Place; 3] =
            [place, (ReplicaId(1), View(1), Seq(8), b), (ReplicaId(2), View(1), Seq(4), b)];
        for other in harmless {
            for evidence in pairs(place, other) {
                let verdict = cluster.check(evidence);
                assert_eq!(verdict, Err(MessageError::NoConflict), "{other:?}");
            }
        }
        // Votes in different views do not conflict. Checkpoints have no view.
        let elsewhere = (ReplicaId(1), View(2), Seq(4), b);
        let [pre_prepares, prepares, commits, _] = pairs(place, elsewhere);
        for evidence in [pre_prepares, prepares, commits] {
            assert_eq!(cluster.check(evidence), Err(MessageError::NoConflict));
        }
    }
}

#[test]
fn view_changes_conflict_only_within_one_view() {
    let cluster = Cluster::of(4);
    let stable = cluster.any_stable(8, digest("state"));
    let first = view_change(2, 2, Some(stable), vec![cluster.any_prepared(1, 9, digest("a"))]);
    let judge = |other: Signed<_>| {
        let evidence = Evidence::ViewChange(Box::new(first.clone()), Box::new(other));
        cluster.check(evidence)
    };
    assert_eq!(judge(first.clone()), Err(MessageError::NoConflict));
    assert_eq!(judge(view_change(2, 2, None, vec![])), Ok(()));
    assert_eq!(judge(view_change(2, 3, None, vec![])), Err(MessageError::NoConflict));
    assert_eq!(judge(view_change(1, 2, None, vec![])), Err(MessageError::NoConflict));
}

/// B3
#[test]
fn evidence_needs_two_signatures_of_the_accused() {
    let cluster = Cluster::of(4);
    let one = commit(1, 0, 1, digest("a"));
    let other = commit(1, 0, 1, digest("b"));
    let forged = signed_by(2, other.body);
    for evidence in
        [Evidence::Commit(one.clone(), forged.clone()), Evidence::Commit(forged, one.clone())]
    {
        assert_eq!(cluster.check(evidence), Err(MessageError::BadSignature));
    }
    let stranger = |text| commit(cluster.stranger(), 0, 1, digest(text));
    let evidence = Evidence::Commit(stranger("a"), stranger("b"));
    assert_eq!(cluster.check(evidence), Err(MessageError::UnknownAuthor));
    assert_eq!(cluster.check(Evidence::Commit(one, other)), Ok(()));
}
