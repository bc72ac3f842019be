//! The congestion window: how many bytes the primary may have in progress (NC-3).
//!
//! If the primary proposed more than the network carries in a second, the excess would only queue
//! up in the network, and delay all later requests.

use quorate_core::types::{Instant, Seq, Span};
use quorate_message::Parameters;
use std::collections::VecDeque;

/// The time that a batch should take at most, from its proposal to its execution.
const TARGET: Span = Span::seconds(1);

/// The window at the beginning, and its minimum.
const MIN_BYTES: u64 = 256 << 10;

/// The maximum window, in full batches.
const MAX_BATCHES: u64 = 2;

#[derive(Default)]
pub(super) struct CongestionWindow {
    measured: u64,
    /// For each unexecuted batch of this primary: its sequence number, when it was proposed, and
    /// the total bytes in progress at that time, including the batch itself.
    proposed: VecDeque<(Seq, Instant, u64)>,
}

impl CongestionWindow {
    pub(super) fn bytes(&self, parameters: &Parameters) -> u64 {
        self.measured.max(MIN_BYTES).min(parameters.batch_bytes.saturating_mul(MAX_BATCHES))
    }

    /// Forgets the proposals of the previous view. The measured size is kept, because a replica may
    /// be primary only briefly, and should not spend that time on growing the window again.
    pub(super) fn begin_view(&mut self) {
        self.proposed.clear();
    }

    pub(super) fn on_proposed(&mut self, seq: Seq, in_progress: u64, now: Instant) {
        self.proposed.push_back((seq, now, in_progress));
    }

    pub(super) fn on_executed(&mut self, executed: Seq, now: Instant) {
        while let Some((_, at, bytes)) = self.proposed.front().filter(|(seq, ..)| *seq <= executed)
        {
            // The new window is the number of bytes that the measured rate would carry in the
            // target time. But a link can carry a short burst much faster than sustained traffic,
            // which would inflate the window. So we treat each batch as having taken at least half
            // of the target time. The result is then at most twice the bytes that were in progress.
            let taken = now.since(*at).max(TARGET.halved());
            let fitting = bytes.saturating_mul(TARGET.0) / taken.0;
            self.measured = if taken > TARGET { fitting } else { fitting.max(self.measured) };
            self.proposed.pop_front();
        }
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for CongestionWindow {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => CongestionWindow {
                counted: proposed;
                fixed: measured;
            });
            inspection.at_most("measured proposals", proposed.len(), inspection.scale.window);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn congestion_window_doubles_on_a_fast_link_and_follows_a_slow_one() {
        let mut congestion_window = CongestionWindow::default();
        let mut after = |kib: u64, milliseconds: u64| {
            congestion_window.on_proposed(Seq(1), kib << 10, Instant(0));
            congestion_window.on_executed(Seq(1), Instant(milliseconds * 1_000));
            congestion_window.bytes(&Parameters::default()) >> 10
        };
        assert_eq!([after(1, 1), after(256, 1), after(1, 1)], [256, 512, 512]);
        assert_eq!(
            [after(8_000, 10), after(2_000, 5_000), after(2_000, 10_000)],
            [8_192, 400, 256]
        );
    }
}
