//! Sets of replicas, and the sizes of quorums.

use std::fmt;

/// Replicas of the largest scenario.
pub const REPLICAS: usize = 7;

/// A set of replicas, as bits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct ReplicaSet(pub u8);

impl ReplicaSet {
    /// No replica.
    pub const NONE: ReplicaSet = ReplicaSet(0);

    pub fn has(self, replica: usize) -> bool {
        self.0 & (1 << replica) != 0
    }

    pub fn with(self, replica: usize) -> ReplicaSet {
        ReplicaSet(self.0 | 1 << replica)
    }

    pub fn and(self, other: ReplicaSet) -> ReplicaSet {
        ReplicaSet(self.0 & other.0)
    }

    pub fn or(self, other: ReplicaSet) -> ReplicaSet {
        ReplicaSet(self.0 | other.0)
    }

    pub fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    pub fn iter(self) -> impl Iterator<Item = usize> {
        (0..REPLICAS).filter(move |&replica| self.has(replica))
    }

    /// Returns the replicas that pass `test`.
    pub fn filter(test: impl Fn(usize) -> bool) -> ReplicaSet {
        (0..REPLICAS).filter(|&replica| test(replica)).fold(ReplicaSet::NONE, ReplicaSet::with)
    }
}

impl fmt::Debug for ReplicaSet {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.debug_set().entries(self.iter()).finish()
    }
}

/// `f`: the maximum number of faulty members.
pub fn max_faulty(members: usize) -> usize {
    (members - 1) / 3
}

/// `Q`: two quorums share a correct member.
pub fn quorum(members: usize) -> usize {
    (members + max_faulty(members) + 1).div_ceil(2)
}

/// `W`: at least one member is correct.
pub fn weak_quorum(members: usize) -> usize {
    max_faulty(members) + 1
}
