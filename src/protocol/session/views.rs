//! Guesses the primary from the views that replicas report.

use super::tally::Tally;
use quorate_core::types::{Committee, ReplicaId, View};

/// The view that each replica reported last.
///
/// Replicas report views as [`Committee::view_for_clients`] gives them.
#[derive(Debug, Default)]
pub(super) struct Views {
    /// The first view of the epoch.
    first: View,
    reported: Tally<View>,
}

impl Views {
    /// The views of an epoch that begins with this one.
    pub(super) fn since(first: View) -> Views {
        Views { first, ..Views::default() }
    }

    /// Records the view of a replica.
    pub(super) fn record(&mut self, replica: ReplicaId, view: View) {
        self.reported.record(replica, view);
    }

    /// The primary of the highest view that `W` replicas report or exceed (NC-1).
    ///
    /// One of them is correct, so faulty replicas cannot name a view that nobody has entered.
    pub(super) fn primary(&self, committee: Committee) -> ReplicaId {
        let reached = self.reported.reached_by(committee.weak_quorum());
        committee.primary(reached.unwrap_or(self.first))
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Views {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Views {
                nested: reported;
                fixed: first;
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn four() -> Committee {
        Committee::new(4).expect("four replicas are enough")
    }

    #[test]
    fn primary_is_that_of_the_view_reached_by_weak_quorum() {
        let mut views = Views::default();
        assert_eq!(views.primary(four()), ReplicaId(0));
        views.record(ReplicaId(1), View(1));
        assert_eq!(views.primary(four()), ReplicaId(0), "one replica is no weak quorum");
        views.record(ReplicaId(3), View(2));
        assert_eq!(views.primary(four()), ReplicaId(1));
        views.record(ReplicaId(2), View(2));
        assert_eq!(views.primary(four()), ReplicaId(2));
    }

    /// K1
    #[test]
    fn one_faulty_replica_cannot_change_the_guessed_primary() {
        let mut views = Views::default();
        for correct in [0, 1, 2] {
            views.record(ReplicaId(correct), View(6));
        }
        for lie in [View(7), View(u64::MAX), View(0)] {
            views.record(ReplicaId(3), lie);
            assert_eq!(views.primary(four()), ReplicaId(2));
        }
    }

    /// A replica reports a lower view than before when a new epoch has begun.
    #[test]
    fn lower_view_replaces_earlier_report() {
        let mut views = Views::default();
        for replica in [0, 1, 2].map(ReplicaId) {
            views.record(replica, View(5));
            views.record(replica, View(2));
        }
        assert_eq!(views.primary(four()), ReplicaId(2));
    }
}
