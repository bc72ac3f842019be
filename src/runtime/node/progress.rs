//! Measures how far a peer is behind, in time. A number of batches would mean nothing without the
//! load.
//!
//! The peer cannot measure this itself: behind a full link, the statuses of the others arrive late,
//! too.

use quorate_core::types::{Instant, Span};
use std::collections::VecDeque;

/// Maximum positions that are kept. They cover minutes, and a longer delay is reported as that
/// long.
const MAX_POSITIONS: usize = 4_096;

/// How far a replica has come.
#[derive(Clone, Copy)]
pub(super) struct Position {
    /// Epoch, view, and whether the view is entered. A replica outside the view executes, but does
    /// not vote.
    pub(super) view: (u64, u64, bool),
    pub(super) executed: u64,
}

impl Position {
    fn has_reached(self, other: Position) -> bool {
        self.view >= other.view && self.executed >= other.executed
    }
}

/// When this replica reached its latest positions.
#[derive(Default)]
pub(super) struct Progress(VecDeque<(Position, Instant)>);

impl Progress {
    pub(super) fn record(&mut self, now: Instant, own: Position) {
        if self.0.back().is_some_and(|(latest, _)| latest.has_reached(own)) {
            return;
        }
        if self.0.len() == MAX_POSITIONS {
            self.0.pop_front();
        }
        self.0.push_back((own, now));
    }

    /// How long this replica has been ahead of a position.
    pub(super) fn time_ahead_of(&self, now: Instant, peer: Position) -> Span {
        let first_ahead = self.0.partition_point(|(own, _)| peer.has_reached(*own));
        self.0.get(first_ahead).map_or(Span::ZERO, |(_, since)| now.since(*since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_is_behind_since_the_first_batch_or_view_that_it_lacks() {
        let position = |view, executed| Position { view: (0, view, true), executed };
        let mut progress = Progress::default();
        for (now, view, executed) in [(0, 0, 5), (70, 0, 5), (80, 0, 6), (90, 1, 6), (99, 1, 9)] {
            progress.record(Instant(now), position(view, executed));
        }
        let behind =
            |view, executed| progress.time_ahead_of(Instant(100), position(view, executed)).0;
        assert_eq!(behind(0, 5), 20, "idle time does not count");
        assert_eq!([behind(0, 9), behind(1, 8), behind(1, 9)], [10, 1, 0]);
    }
}
