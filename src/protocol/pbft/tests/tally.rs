//! Compares the tally of votes with a simple reference implementation.

use crate::tally::{Counted, Tally};
use crate::{Commit, MessageError, Signed, Verified};
use proptest::prelude::*;
use quorate_core::types::{Digest, ReplicaId, Seq, View};

/// The replica and digest of a vote. A small integer stands for the digest.
type Ballot = (u16, u8);

fn vote((replica, letter): Ballot) -> Verified<Signed<Commit>> {
    let body =
        Commit { view: View(0), seq: Seq(1), digest: Digest([letter; 32]), by: ReplicaId(replica) };
    super::sign(body)
}

/// All counted votes, in the order of arrival.
#[derive(Default)]
struct Reference(Vec<Ballot>);

#[derive(PartialEq, Debug)]
enum Verdict {
    First,
    Conflicting(Ballot),
    Duplicate,
}

impl Reference {
    fn of(&self, replica: u16) -> Vec<Ballot> {
        self.0.iter().filter(|ballot| ballot.0 == replica).copied().collect()
    }

    /// Counts a replica's votes for its first two digests, once each.
    fn count(&mut self, ballot: Ballot) -> Verdict {
        let before = self.of(ballot.0);
        if before.len() == 2 || before.iter().any(|earlier| earlier.1 == ballot.1) {
            return Verdict::Duplicate;
        }
        self.0.push(ballot);
        before.first().map_or(Verdict::First, |earlier| Verdict::Conflicting(*earlier))
    }
}

fn ballot(vote: &Verified<Signed<Commit>>) -> Ballot {
    let Commit { digest, by, .. } = vote.body;
    (by.0, digest.0[0])
}

fn compare(tally: &Tally<Commit>, reference: &Reference) {
    for letter in 0..5 {
        let digest = Digest([letter; 32]);
        let mut expected: Vec<Ballot> =
            reference.0.iter().filter(|ballot| ballot.1 == letter).copied().collect();
        expected.sort_unstable();
        let matching: Vec<Ballot> = tally.matching(digest).map(ballot).collect();
        assert_eq!(matching, expected, "one vote of each replica, in order");
    }
    for replica in 0..5 {
        let expected = reference.of(replica).first().copied();
        assert_eq!(tally.vote_of(ReplicaId(replica)).map(ballot), expected);
    }
    let mut letters: Vec<u8> = reference.0.iter().map(|ballot| ballot.1).collect();
    letters.sort_unstable();
    letters.dedup();
    let digests: Vec<u8> = tally.digests().map(|digest| digest.0[0]).collect();
    assert_eq!(digests, letters);
    assert_eq!(tally.held(), reference.0.len());
    assert!(tally.held() <= 2 * 4);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    /// B1, B2
    #[test]
    fn tally_matches_reference_implementation(
        ballots in prop::collection::vec((0u16..4, 1u8..4), 0..40),
    ) {
        let mut tally = Tally::default();
        let mut reference = Reference::default();
        for cast in ballots {
            let verdict = match tally.count(vote(cast)) {
                Ok(Counted::First) => Verdict::First,
                Ok(Counted::Conflicting(earlier)) => Verdict::Conflicting(ballot(&earlier)),
                Err(reject) => {
                    assert_eq!(reject, MessageError::Duplicate);
                    Verdict::Duplicate
                }
            };
            prop_assert_eq!(verdict, reference.count(cast));
            compare(&tally, &reference);
        }
    }
}

/// B1: sending first gains a faulty replica nothing, and a third vote is ignored.
#[test]
fn conflicting_votes_both_count_and_are_evidence() {
    let mut tally = Tally::default();
    let one = vote((1, 1));
    let other = vote((1, 2));
    assert!(matches!(tally.count(one.clone()), Ok(Counted::First)));
    let Ok(Counted::Conflicting(earlier)) = tally.count(other.clone()) else {
        panic!("the replica voted for another digest before")
    };
    assert_eq!(*earlier, one);
    assert!(other.conflict(&earlier).is_some(), "conflicting votes are evidence");
    assert!(matches!(tally.count(vote((1, 3))), Err(MessageError::Duplicate)));
    assert_eq!(tally.held(), 2);
}
