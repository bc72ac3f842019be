//! How much longer a read waits while large answers arrive (TR-3).

use quorate_core::types::{Instant, ReplicaId, Span};
use std::collections::BTreeMap;

/// For how long a replica counts as sending after a part of a large message has arrived.
const SENDING_FOR: Span = Span::seconds(1);

/// An extended timeout is examined this often.
const STEP: Span = Span::milliseconds(100);

/// Senders that may all be faulty get this many times as long as the last answer took.
const MAX_SPREAD_FACTOR: u64 = 3;

pub(super) struct Arrivals {
    /// The most by which a timeout is extended for a transfer in progress (`E` in TR-3).
    pub(super) max_extension: Span,
    last: BTreeMap<ReplicaId, Instant>,
}

impl Arrivals {
    pub(super) fn new(max_extension: Span) -> Arrivals {
        Arrivals { max_extension, last: BTreeMap::new() }
    }

    pub(super) fn note_sending(&mut self, from: ReplicaId, at: Instant) {
        let last = self.last.entry(from).or_default();
        *last = at.max(*last);
    }

    pub(super) fn is_sending(&self, replica: ReplicaId, now: Instant) -> bool {
        self.last.get(&replica).is_some_and(|at| now.since(*at) < SENDING_FOR)
    }

    /// Returns the new end of a timeout that has expired, if a query may wait longer.
    ///
    /// `last_answer` is the time that the last answer took, if the senders may all be faulty.
    pub(super) fn extend(
        &self,
        now: Instant,
        asked: Instant,
        last_answer: Option<Span>,
    ) -> Option<Instant> {
        let limit = last_answer.map_or(self.max_extension, |delay| {
            delay.times(MAX_SPREAD_FACTOR).min(self.max_extension)
        });
        Some(asked.plus(limit).min(now.plus(STEP))).filter(|end| *end > now)
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Arrivals {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Arrivals {
                counted: last;
                fixed: max_extension;
            });
            inspection.one_per_replica("arrivals", last.len());
        }
    }
}
