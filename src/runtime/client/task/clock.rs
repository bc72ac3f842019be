//! The clock of the session's deadlines.

use quorate_core::types::{Instant, Span};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// If the wall clock moves against the monotonic clock by more than this many milliseconds, we
/// assume that the machine was suspended.
const MAX_CLOCK_DRIFT_MS: u128 = 5_000;

/// Converts between tokio's time and that of the session, which counts from the client's start.
pub(super) struct Clock {
    began: tokio::time::Instant,
    /// The difference between the wall clock and this monotonic clock, in milliseconds. It is
    /// measured when the client starts, and again whenever we detect that the machine was
    /// suspended.
    offset: i128,
}

impl Clock {
    pub(super) fn new(began: tokio::time::Instant) -> Clock {
        Clock { began, offset: offset_from_wall_clock(began) }
    }

    pub(super) fn now(&self) -> Instant {
        Instant(Span::from(self.began.elapsed()).0)
    }

    pub(super) fn instant_of(&self, moment: std::time::Instant) -> Instant {
        Instant(Span::from(moment.saturating_duration_since(self.began.into_std())).0)
    }

    /// None if the instant is too far away for a timer.
    pub(super) fn moment_of(&self, instant: Instant) -> Option<tokio::time::Instant> {
        self.began.checked_add(Duration::from_micros(instant.0))
    }

    /// Whether the machine seems to have been suspended since the last call. The monotonic clock
    /// stands still during a suspension, so we detect one by comparing it with the wall clock.
    pub(super) fn has_slept(&mut self) -> bool {
        let offset = offset_from_wall_clock(self.began);
        let has_slept = offset.abs_diff(self.offset) > MAX_CLOCK_DRIFT_MS;
        if has_slept {
            self.offset = offset;
        }
        has_slept
    }
}

fn offset_from_wall_clock(began: tokio::time::Instant) -> i128 {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let signed = |time: Duration| i128::try_from(time.as_millis()).unwrap_or(i128::MAX);
    signed(wall) - signed(began.elapsed())
}
