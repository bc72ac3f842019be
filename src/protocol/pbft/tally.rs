//! Counts the votes of replicas for one sequence number, or for one checkpoint.

use crate::{MessageError, Signed, Verified, Vote};
use quorate_core::types::{Digest, ReplicaId};
use std::collections::BTreeMap;

/// Maximum conflicting votes kept for each replica.
///
/// Two different votes prove that the replica is faulty, so there is no need to keep more. Both
/// count for their digests, so the order in which they arrive does not matter.
const MAX_VOTES_PER_REPLICA: usize = 2;

/// The votes for one sequence number in one view, or for one checkpoint.
#[derive(Clone, Debug)]
#[cfg_attr(test, derive(Hash))]
pub struct Tally<T> {
    votes: BTreeMap<ReplicaId, Vec<Verified<Signed<T>>>>,
}

impl<T> Default for Tally<T> {
    fn default() -> Self {
        Tally { votes: BTreeMap::new() }
    }
}

pub(crate) enum Counted<T> {
    /// The first vote of this replica.
    First,
    /// The replica has voted for another digest before. This is the earlier vote.
    Conflicting(Box<Verified<Signed<T>>>),
}

impl<T: Vote> Tally<T> {
    /// Counts a vote, once for each replica and digest.
    pub(crate) fn count(&mut self, vote: Verified<Signed<T>>) -> Result<Counted<T>, MessageError> {
        let votes = self.votes.entry(vote.body.by()).or_default();
        if votes.len() >= MAX_VOTES_PER_REPLICA
            || votes.iter().any(|earlier| earlier.body.digest() == vote.body.digest())
        {
            return Err(MessageError::Duplicate);
        }
        let counted = match votes.first() {
            None => Counted::First,
            Some(earlier) => Counted::Conflicting(Box::new(earlier.clone())),
        };
        votes.push(vote);
        Ok(counted)
    }

    /// The votes for a digest, at most one from each replica, in the order of the replicas' ids.
    pub fn matching(&self, digest: Digest) -> impl Iterator<Item = &Verified<Signed<T>>> {
        self.votes.values().flatten().filter(move |vote| vote.body.digest() == digest)
    }

    /// The first vote of a replica.
    pub fn vote_of(&self, replica: ReplicaId) -> Option<&Verified<Signed<T>>> {
        self.votes.get(&replica).and_then(|votes| votes.first())
    }

    /// All digests with a vote, in ascending order.
    pub fn digests(&self) -> impl Iterator<Item = Digest> {
        let mut seen: Vec<Digest> =
            self.votes.values().flatten().map(|vote| vote.body.digest()).collect();
        seen.sort_unstable();
        seen.dedup();
        seen.into_iter()
    }

    pub(crate) fn bodies(&self) -> impl Iterator<Item = &T> {
        self.votes.values().flatten().map(|vote| &vote.body)
    }

    /// The authors of all votes.
    pub fn voters(&self) -> impl Iterator<Item = ReplicaId> {
        self.votes.values().flatten().map(|vote| vote.body.by())
    }

    /// The authors of all votes for other digests than this one.
    pub fn voters_except(&self, digest: Option<Digest>) -> impl Iterator<Item = ReplicaId> {
        self.votes
            .values()
            .flatten()
            .filter(move |vote| Some(vote.body.digest()) != digest)
            .map(|vote| vote.body.by())
    }

    /// The number of votes held; at most two for each replica.
    pub fn held(&self) -> usize {
        self.votes.values().map(Vec::len).sum()
    }

    pub(crate) fn count_own(&mut self, vote: Verified<Signed<T>>) {
        let counted = self.count(vote);
        assert!(counted.is_ok(), "this replica votes once in each tally");
    }
}

#[cfg(any(test, feature = "testing"))]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl<T: Vote> Tally<T> {
        pub(crate) fn ids(&self) -> impl Iterator<Item = crate::VoteId> {
            self.votes.values().flatten().map(|vote| vote.body.id())
        }
    }

    impl<T> Invariants for Tally<T> {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Tally {
                counted: votes;
            });
            inspection.only_members("voters", votes.keys());
            let most = votes.values().map(Vec::len).max().unwrap_or(0);
            inspection.at_most("votes of one replica", most, MAX_VOTES_PER_REPLICA);
        }
    }
}
