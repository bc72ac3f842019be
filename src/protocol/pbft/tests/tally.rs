//! Compares the tally of votes with a simple reference, in every state that three replicas can
//! reach by voting for three digests.

use super::{batch, sign};
use crate::tally::{Counted, Tally};
use crate::{Commit, MessageError, NULL, Signed, Verified};
use quorate_core::types::{Digest, ReplicaId, Seq, View};
use std::collections::BTreeSet;

/// The lowest and the highest id that a member can have, and one between them.
const REPLICAS: [ReplicaId; 3] = [ReplicaId(0), ReplicaId(5), ReplicaId(127)];

const DIGESTS: [Digest; 3] = [NULL, Digest([1; 32]), Digest([0xff; 32])];

fn vote(by: ReplicaId, digest: Digest) -> Verified<Signed<Commit>> {
    sign(Commit { view: View(0), seq: Seq(1), digest, by })
}

/// All counted votes, in the order of their authors, and for each author in the order of arrival.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Reference(Vec<Commit>);

#[derive(PartialEq, Debug)]
enum Verdict {
    First,
    Conflicting(Commit),
    Rejected(MessageError),
}

impl Reference {
    fn such_that(&self, holds: &dyn Fn(&Commit) -> bool) -> Vec<Commit> {
        self.0.iter().copied().filter(holds).collect()
    }

    /// Counts a replica's votes for its first two digests, once each.
    fn count(&mut self, vote: Commit) -> Verdict {
        let before = self.such_that(&|earlier| earlier.by == vote.by);
        if before.len() == 2 || before.contains(&vote) {
            return Verdict::Rejected(MessageError::Duplicate);
        }
        let place = self.such_that(&|earlier| earlier.by <= vote.by).len();
        self.0.insert(place, vote);
        before.first().map_or(Verdict::First, |earlier| Verdict::Conflicting(*earlier))
    }
}

fn compare(tally: &Tally<Commit>, reference: &Reference) {
    let authors =
        |votes: &[Commit]| -> Vec<ReplicaId> { votes.iter().map(|vote| vote.by).collect() };
    let mut digests = Vec::new();
    for digest in DIGESTS {
        let matching = reference.such_that(&|vote| vote.digest == digest);
        if !matching.is_empty() {
            digests.push(digest);
        }
        assert!(tally.matching(digest).map(|vote| vote.body).eq(matching), "{reference:?}");
        let others = reference.such_that(&|vote| vote.digest != digest);
        assert!(tally.voters_except(Some(digest)).eq(authors(&others)), "{reference:?}");
    }
    for replica in REPLICAS {
        let first = reference.such_that(&|vote| vote.by == replica).first().copied();
        assert_eq!(tally.vote_of(replica).map(|vote| vote.body), first, "{reference:?}");
    }
    assert!(tally.digests().eq(digests), "{reference:?}");
    assert!(tally.bodies().eq(&reference.0), "{reference:?}");
    assert!(tally.voters().eq(authors(&reference.0)), "{reference:?}");
    assert!(tally.voters_except(None).eq(authors(&reference.0)), "{reference:?}");
    assert_eq!(tally.held(), reference.0.len(), "{reference:?}");
}

/// Tries each vote in this state, and continues from each state that has not been seen yet.
fn explore(tally: &Tally<Commit>, reference: &Reference, seen: &mut BTreeSet<Reference>) {
    compare(tally, reference);
    if !seen.insert(reference.clone()) {
        return;
    }
    for by in REPLICAS {
        for digest in DIGESTS {
            let vote = vote(by, digest);
            let mut tally = tally.clone();
            let mut reference = reference.clone();
            let expected = reference.count(vote.body);
            let verdict = match tally.count(vote) {
                Ok(Counted::First) => Verdict::First,
                Ok(Counted::Conflicting(earlier)) => Verdict::Conflicting(earlier.body),
                Err(error) => Verdict::Rejected(error),
            };
            assert_eq!(verdict, expected, "{by:?} votes for {digest:?}: {reference:?}");
            explore(&tally, &reference, seen);
        }
    }
}

/// B1, B2
#[test]
fn tally_matches_reference_implementation() {
    let mut seen = BTreeSet::new();
    explore(&Tally::default(), &Reference::default(), &mut seen);

    // Each of the three replicas has cast no vote, one of three, or one of six ordered pairs.
    assert_eq!(seen.len(), 10 * 10 * 10);
}

/// B1: sending first gains a faulty replica nothing, and a third vote is ignored.
#[test]
fn conflicting_votes_both_count_and_are_evidence() {
    let mut tally = Tally::default();
    let one = vote(ReplicaId(1), batch(1));
    let other = vote(ReplicaId(1), batch(2));
    assert!(matches!(tally.count(one.clone()), Ok(Counted::First)));
    let Ok(Counted::Conflicting(earlier)) = tally.count(other.clone()) else {
        panic!("the replica voted for another digest before")
    };
    assert_eq!(*earlier, one);
    assert!(other.conflict(&earlier).is_some(), "conflicting votes are evidence");
    assert!(matches!(tally.count(vote(ReplicaId(1), batch(3))), Err(MessageError::Duplicate)));
    assert_eq!(tally.held(), 2);
}
