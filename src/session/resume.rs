//! Finds free request numbers for a session that lost its own (CL-9).
//!
//! The session asks all replicas. Each reports the highest number that was executed for this
//! client, and the highest that was acknowledged. A faulty replica may report any number, and a
//! replica that is behind reports a low one. The session computes two numbers:
//!
//! - *reached*: `W` replicas report an execution at or above it. One of them is correct, so
//!   numbers up to there were used.
//! - *covered*: `Q` replicas report nothing above it. One correct replica among them executed
//!   every operation that a client accepted as done before the question. So none lies above.
//!
//! The session asks until `covered` is at most a window above `reached`, and `Q` replicas report no
//! execution above `reached`. So no earlier session knew a higher executed number, and its requests have
//! numbers at most two windows above. The answers of all correct replicas are enough for that once they
//! have executed the same, whatever `f` faulty ones report. Then the session
//! acknowledges `reached + window`, the highest number that the state accepts (CL-4), and
//! continues above it. A faulty replica can neither use up the numbers, nor make the session
//! start below the acknowledged ones, where it would get no replies.
//!
//! Safety does not depend on this. Requests of earlier sessions with the same numbers may still
//! be in flight. The first operation ordered under a number is executed, and the reply names its
//! session (CL-2), so this session submits its own again under the next number (CL-3).

use quorate_core::types::{Committee, ReplicaId, RequestNumber};
use std::collections::BTreeMap;

/// The numbers that one replica reported.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Report {
    /// The highest executed number.
    executed: RequestNumber,
    /// The highest number that was executed or acknowledged.
    used: RequestNumber,
}

/// The result of evaluating the reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Learned {
    /// Too few reports, or they differ too much.
    NotYet,
    /// The highest number that was certainly executed.
    Reached(RequestNumber),
}

/// The replicas' reports about this client's numbers.
#[derive(Debug, Default)]
pub(super) struct Resume {
    reports: BTreeMap<ReplicaId, Report>,
}

impl Resume {
    /// Records a replica's report in place of its earlier one.
    pub(super) fn record(
        &mut self,
        replica: ReplicaId,
        executed: RequestNumber,
        acknowledged: RequestNumber,
    ) {
        self.reports.insert(replica, Report { executed, used: executed.max(acknowledged) });
    }

    /// Evaluates the reports (see the module's documentation).
    pub(super) fn learned(&self, committee: Committee, window: u64) -> Learned {
        let mut executed: Vec<RequestNumber> =
            self.reports.values().map(|report| report.executed).collect();
        executed.sort_unstable_by(|left, right| right.cmp(left));
        let mut used: Vec<RequestNumber> =
            self.reports.values().map(|report| report.used).collect();
        used.sort_unstable();
        let reached = executed.get(committee.weak_quorum() - 1);
        let covered = used.get(committee.quorum() - 1);
        // The `Q`-th lowest.
        let highest = executed.len().checked_sub(committee.quorum()).map(|index| executed[index]);
        match (reached, covered) {
            (Some(reached), Some(covered))
                if covered.0 <= reached.0.saturating_add(window)
                    && highest.is_some_and(|highest| highest <= *reached) =>
            {
                Learned::Reached(*reached)
            }
            _ => Learned::NotYet,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const WINDOW: u64 = 10;

    fn learned(size: u16, answers: &[(u64, u64)]) -> Learned {
        let mut resume = Resume::default();
        for (replica, (executed, acknowledged)) in (0..).map(ReplicaId).zip(answers) {
            resume.record(replica, RequestNumber(*executed), RequestNumber(*acknowledged));
        }
        resume.learned(Committee::new(size).expect("within the limits"), WINDOW)
    }

    fn reached(number: u64) -> Learned {
        Learned::Reached(RequestNumber(number))
    }

    #[test]
    fn fewer_than_quorum_of_reports_are_not_enough() {
        assert_eq!(learned(4, &[(5, 5), (5, 5)]), Learned::NotYet);
        assert_eq!(learned(4, &[(5, 5), (5, 5), (5, 5)]), reached(5));
    }

    /// K1, K4
    #[test]
    fn huge_number_of_faulty_replica_needs_reports_of_all_correct_ones() {
        let lie = (u64::MAX, u64::MAX);
        assert_eq!(learned(4, &[lie, (5, 5), (5, 5)]), Learned::NotYet);
        assert_eq!(learned(4, &[lie, (5, 5), (5, 5), (5, 5)]), reached(5));
    }

    /// K1
    #[test]
    fn number_known_to_one_correct_replica_is_covered() {
        let (faulty, behind, current) = ((0, 0), (0, 0), (99, 99));
        assert_eq!(learned(4, &[faulty, behind, current]), Learned::NotYet);
        assert_eq!(learned(4, &[faulty, current, current]), reached(99));
    }

    /// An earlier session may have used numbers up to two windows above 20.
    #[test]
    fn execution_that_one_replica_reports_may_be_the_latest() {
        assert_eq!(learned(4, &[(20, 0), (15, 0), (12, 0)]), Learned::NotYet);
        assert_eq!(learned(4, &[(20, 0), (20, 0), (12, 0)]), reached(20));
        assert_eq!(learned(4, &[(99, 0), (20, 0), (20, 0), (12, 0)]), reached(20));
    }

    #[test]
    fn acknowledged_numbers_count_as_used_without_execution() {
        assert_eq!(learned(4, &[(5, 15), (5, 15), (5, 15)]), reached(5));
        assert_eq!(learned(4, &[(5, 16), (5, 16), (5, 16)]), Learned::NotYet);
    }

    proptest! {
        /// K1: whatever `f` faulty replicas report, the new numbers are above all accepted
        /// operations of earlier sessions, and within the range that the state accepts.
        #[test]
        fn numbers_of_accepted_operations_are_never_reused(
            size in prop::sample::select(vec![4u16, 5, 6, 7, 10]),
            truth in 0u64..60,
            knowing in prop::collection::vec(any::<bool>(), 10),
            behind in prop::collection::vec(0u64..60, 10),
            lies in prop::collection::vec(prop_oneof![0u64..200, Just(u64::MAX)], 10),
            silent in prop::collection::vec(any::<bool>(), 10),
        ) {
            let committee = Committee::new(size).expect("within the limits");
            let correct = committee.size() - committee.faults();
            // The operation at `truth` was accepted, so a quorum committed it, with at most `f`
            // faulty replicas.
            let certain = committee.quorum() - committee.faults();
            let is_current: Vec<bool> =
                (0..correct).map(|index| index < certain || knowing[index]).collect();
            let mut resume = Resume::default();
            for index in 0..committee.size() {
                let replica = ReplicaId(u16::try_from(index).expect("small"));
                if silent[index] {
                    continue;
                }
                let number = if index >= correct {
                    lies[index]
                } else if is_current[index] {
                    truth
                } else {
                    behind[index].min(truth)
                };
                resume.record(replica, RequestNumber(number), RequestNumber(number));
            }
            if let Learned::Reached(reached) = resume.learned(committee, WINDOW) {
                prop_assert!(reached.0 <= truth, "the state would refuse the next numbers");
                prop_assert!(reached.0 + WINDOW >= truth, "a number of an accepted operation is used again");
            }
        }

        #[test]
        fn reports_of_all_correct_replicas_are_always_enough(
            size in prop::sample::select(vec![4u16, 5, 6, 7, 10]),
            truth in 0u64..1_000,
            lies in prop::collection::vec((any::<u64>(), any::<u64>(), any::<bool>()), 10),
        ) {
            let committee = Committee::new(size).expect("within the limits");
            let mut resume = Resume::default();
            for (index, replica) in committee.replicas().enumerate() {
                let (executed, acknowledged, answers) = lies[index];
                if index >= committee.faults() {
                    resume.record(replica, RequestNumber(truth), RequestNumber(truth));
                } else if answers {
                    resume.record(replica, RequestNumber(executed), RequestNumber(acknowledged));
                }
            }
            prop_assert_eq!(
                resume.learned(committee, WINDOW),
                Learned::Reached(RequestNumber(truth))
            );
        }
    }
}
