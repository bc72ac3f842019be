//! Counts matching answers of replicas.

use quorate_core::types::ReplicaId;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};

/// The latest answer of each replica to one query.
#[derive(Clone, Debug)]
pub(super) struct Tally<T> {
    answers: BTreeMap<ReplicaId, T>,
}

impl<T> Default for Tally<T> {
    fn default() -> Self {
        Tally { answers: BTreeMap::new() }
    }
}

impl<T: PartialEq> Tally<T> {
    /// Records an answer in place of the replica's earlier one. Returns how many match it now,
    /// itself included.
    pub(super) fn record(&mut self, replica: ReplicaId, answer: T) -> usize {
        let is_match = |(other, known): &(&ReplicaId, &T)| **other != replica && **known == answer;
        let matching = self.answers.iter().filter(is_match).count() + 1;
        self.answers.insert(replica, answer);
        matching
    }

    /// The answer of this replica.
    pub(super) fn of(&self, replica: ReplicaId) -> Option<&T> {
        self.answers.get(&replica)
    }

    /// All answers.
    pub(super) fn answers(&self) -> impl Iterator<Item = &T> {
        self.answers.values()
    }

    /// The replicas whose answers pass the filter.
    pub(super) fn replicas_where(&self, is_listed: impl Fn(&T) -> bool) -> BTreeSet<ReplicaId> {
        let listed = self.answers.iter().filter(|(_, answer)| is_listed(answer));
        listed.map(|(replica, _)| *replica).collect()
    }

    /// Removes the answer of this replica.
    pub(super) fn remove(&mut self, replica: ReplicaId) {
        self.answers.remove(&replica);
    }

    /// The number of replicas that answered.
    pub(super) fn count(&self) -> usize {
        self.answers.len()
    }

    /// The number of answers that pass the filter.
    pub(super) fn count_where(&self, is_counted: impl Fn(&T) -> bool) -> usize {
        self.answers.values().filter(|answer| is_counted(answer)).count()
    }

    /// The size of the largest group of matching answers, among those that pass the filter.
    pub(super) fn max_matching(&self, is_counted: impl Fn(&T) -> bool) -> usize {
        let answers = || self.answers.values().filter(|answer| is_counted(answer));
        let matching = |answer: &T| answers().filter(|other| *other == answer).count();
        answers().map(matching).max().unwrap_or(0)
    }
}

impl<T: Ord + Copy> Tally<T> {
    /// The highest value that at least `count` replicas reported or exceeded.
    pub(super) fn reached_by(&self, count: usize) -> Option<T> {
        let mut answers: SmallVec<[T; 8]> = self.answers.values().copied().collect();
        answers.sort_unstable_by(|left, right| right.cmp(left));
        answers.get(count.checked_sub(1)?).copied()
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl<T> Invariants for Tally<T> {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Tally {
                counted: answers;
            });
            inspection.only_members("answers", answers.keys());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ReplicaId = ReplicaId(0);
    const B: ReplicaId = ReplicaId(1);
    const C: ReplicaId = ReplicaId(2);

    #[test]
    fn counts_matching_answers_of_different_replicas() {
        let mut tally = Tally::default();
        assert_eq!(tally.record(A, 'x'), 1);
        assert_eq!(tally.record(B, 'y'), 1);
        assert_eq!(tally.record(C, 'x'), 2);
        assert_eq!(tally.count(), 3);
    }

    #[test]
    fn counts_repeated_answer_once() {
        let mut tally = Tally::default();
        tally.record(A, 'x');
        assert_eq!(tally.record(A, 'x'), 1);
        assert_eq!(tally.count(), 1);
    }

    #[test]
    fn changed_answer_replaces_the_first() {
        let mut tally = Tally::default();
        tally.record(A, 'x');
        tally.record(A, 'y');
        assert_eq!(tally.record(B, 'x'), 1);
        assert_eq!(tally.of(A), Some(&'y'));
    }

    #[test]
    fn max_matching_ignores_filtered_answers() {
        let mut tally = Tally::default();
        assert_eq!(tally.max_matching(|_| true), 0);
        tally.record(A, 'x');
        tally.record(B, 'x');
        tally.record(C, 'y');
        assert_eq!(tally.max_matching(|_| true), 2);
        assert_eq!(tally.max_matching(|answer| *answer != 'x'), 1);
    }

    #[test]
    fn reached_by_returns_highest_value_that_enough_replicas_reached() {
        let mut tally = Tally::default();
        for (replica, answer) in [(A, 5), (B, u64::MAX), (C, 3)] {
            tally.record(replica, answer);
        }
        assert_eq!(tally.reached_by(0), None);
        assert_eq!(tally.reached_by(1), Some(u64::MAX));
        assert_eq!(tally.reached_by(2), Some(5));
        assert_eq!(tally.reached_by(3), Some(3));
        assert_eq!(tally.reached_by(4), None);
    }
}
