//! The node's clocks. The monotonic clock drives timers; the wall clock gives batches their
//! proposed time.

use quorate_core::types::{Instant, Span, Timestamp};
use quorate_replica::Now;
use std::time::{Duration, SystemTime};

/// Both clocks of a node.
#[derive(Clone, Copy)]
pub(super) struct Clock {
    started: std::time::Instant,
    /// Added to the wall clock, in tests of clock skew.
    ahead: Duration,
}

impl Clock {
    /// Starts a clock at zero.
    pub(super) fn start() -> Clock {
        Clock { started: std::time::Instant::now(), ahead: Duration::ZERO }
    }

    pub(super) fn ahead_by(self, ahead: Duration) -> Clock {
        Clock { ahead, ..self }
    }

    /// Reads both clocks. A wall clock before 1970 counts as 1970.
    pub(super) fn now(&self) -> Now {
        let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Now {
            instant: Instant(Span::from(self.started.elapsed()).0),
            wall: Timestamp(Span::from(wall.saturating_add(self.ahead)).0),
        }
    }

    /// Converts a replica's deadline to system time. None if it never comes.
    pub(super) fn at(&self, moment: Instant) -> Option<std::time::Instant> {
        match moment {
            Instant(u64::MAX) => None,
            Instant(after) => self.started.checked_add(Duration::from_micros(after)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_that_never_comes_is_none() {
        let clock = Clock::start();
        assert_eq!(clock.at(Instant(u64::MAX)), None);
        let now = clock.now();
        assert!(clock.at(now.instant).is_some_and(|moment| moment <= std::time::Instant::now()));
    }
}
