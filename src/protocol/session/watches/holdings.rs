//! Bounds the memory that one replica can occupy with events that nobody confirms (RD-12).
//!
//! Credit bounds each stream, but a session may have hundreds of watches. A fixed bound for all of
//! them would also stop correct replicas, whose events wait while the callers are slow. But those
//! events wait in the streams of all correct replicas. So a replica may hold a fixed amount more
//! than the `W`-th fullest one, and that is no fuller than a correct one.

use crate::tally::Tally;
use quorate_core::types::{Committee, ReplicaId};

/// How much more credit the events of one replica may use than those of the `W`-th fullest.
const MAX_EXCESS: u64 = 16 << 20;

/// The credit that each replica's events use, in all watches of a session.
#[derive(Default)]
pub(super) struct Holdings(Tally<u64>);

impl Holdings {
    pub(super) fn add(&mut self, replica: ReplicaId, held: u64) {
        self.0.record(replica, self.of(replica) + held);
    }

    pub(super) fn subtract(&mut self, replica: ReplicaId, held: u64) {
        self.0.record(replica, self.of(replica) - held);
    }

    /// Whether a replica must send no further events for now. That is so for at most `f` of them.
    pub(super) fn is_full(&self, replica: ReplicaId, committee: Committee) -> bool {
        let held = self.of(replica);
        let usual = || self.0.reached_by(committee.weak_quorum()).unwrap_or(0);
        held > MAX_EXCESS && held - MAX_EXCESS > usual()
    }

    pub(super) fn of(&self, replica: ReplicaId) -> u64 {
        self.0.of(replica).copied().unwrap_or(0)
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Holdings {
        fn check_invariants(&self, inspection: &mut Inspection) {
            let Holdings(by_replica) = self;
            by_replica.check_invariants(inspection);
        }
    }
}
