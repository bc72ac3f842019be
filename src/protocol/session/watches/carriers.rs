//! Which replicas send large events in full (RD-13).
//!
//! Receiving each large event from all replicas would waste the client's link. So only `W`
//! replicas, the *carriers*, send it in full, and the others send its digest. One of `W` replicas
//! is correct, so the faulty ones cannot withhold an event.
//!
//! The correct carrier may be slow or far behind, though, while another one is silent. The client
//! notices that when the other replicas agree on the digest of an event that no carrier has
//! delivered. Once it has waited like this for a second in all, the next replica takes the place of
//! the oldest carrier. Nothing that a replica claims changes that time.

use crate::arrivals::Arrivals;
use quorate_core::types::{Committee, Instant, ReplicaId, Span};
use std::collections::VecDeque;

/// How far the carriers may fall behind the agreed digests, in all, before one of them is replaced.
const MAX_LAG: Span = Span::seconds(1);

/// Time counts this much less while all carriers are sending. Then the client's own link is
/// probably full, and a further copy of the event would only delay it.
const SENDING_DISCOUNT: u64 = 10;

/// While the carriers are behind, their lag is updated this often.
const UPDATE_INTERVAL: Span = Span::milliseconds(100);

/// The carriers of all watches of a session.
pub(super) struct Carriers {
    /// All members. The first `count` of them are the carriers, and the next one has the next turn.
    in_turn: VecDeque<ReplicaId>,
    count: usize,
    /// For how long these carriers have kept the watches waiting.
    lag: Span,
    /// While they are behind: the time up to which `lag` is counted.
    counted_until: Option<Instant>,
}

impl Carriers {
    /// Different values of `spread` begin with different carriers, so that the processes of clients
    /// share the load.
    pub(super) fn new(committee: Committee, spread: u64) -> Carriers {
        let mut in_turn: VecDeque<ReplicaId> = committee.replicas().collect();
        in_turn.rotate_left((spread % committee.size() as u64) as usize);
        Carriers { in_turn, count: committee.weak_quorum(), lag: Span::ZERO, counted_until: None }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = ReplicaId> {
        self.in_turn.iter().copied().take(self.count)
    }

    pub(super) fn has(&self, replica: ReplicaId) -> bool {
        self.all().any(|carrier| carrier == replica)
    }

    /// Notes whether some watch now lacks an event on which the streams agree. Returns the replica
    /// that is no longer a carrier, if that replaces one.
    pub(super) fn set_behind(
        &mut self,
        now: Instant,
        is_behind: bool,
        arrivals: &Arrivals,
    ) -> Option<ReplicaId> {
        let was_behind = self.counted_until.is_some();
        let is_update_due = self.next_update().is_some_and(|due| due <= now);
        if is_behind == was_behind && !is_update_due {
            return None;
        }
        self.count_lag(now, arrivals);
        self.counted_until = is_behind.then_some(now);
        if self.lag < MAX_LAG {
            return None;
        }
        // All carriers were late, so there is no need to find out which one is to blame.
        self.lag = Span::ZERO;
        self.in_turn.rotate_left(1);
        self.in_turn.back().copied()
    }

    fn count_lag(&mut self, now: Instant, arrivals: &Arrivals) {
        let Some(since) = self.counted_until else { return };
        let waited = now.since(since);
        // A faulty carrier can pretend to send, but not in the name of the correct one.
        let are_all_sending = self.all().all(|carrier| arrivals.is_sending(carrier, now));
        let counted = if are_all_sending { Span(waited.0 / SENDING_DISCOUNT) } else { waited };
        self.lag = self.lag.plus(counted);
    }

    /// When [`Carriers::set_behind`] must be called again, even without a change.
    pub(super) fn next_update(&self) -> Option<Instant> {
        self.counted_until.map(|since| since.plus(UPDATE_INTERVAL))
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Carriers {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Carriers {
                counted: in_turn;
                fixed: count, lag, counted_until;
            });
            inspection.each_sender("turns of one carrier", in_turn.iter(), 1);
            inspection.only_members("carriers", in_turn);
        }
    }
}
