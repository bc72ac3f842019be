//! Translates a replica's monotonic time to the console's, by the round trips of queries. No I/O.

use quorate_core::types::{Span, Timestamp};
use std::time::UNIX_EPOCH;

pub(super) fn wall_clock() -> Timestamp {
    Timestamp(Span::from(UNIX_EPOCH.elapsed().unwrap_or_default()).0)
}

/// Two clocks drift apart by at most one part in this many.
const DRIFT_DIVISOR: u64 = 10_000;

/// The best reading of a replica's clock. It is valid for one connection: a restart resets that
/// clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct RemoteClock {
    /// The console's time at which the replica's clock showed `remote_us`.
    local_us: u64,
    remote_us: u64,
    error_us: u64,
}

impl RemoteClock {
    /// The reading from a query that was sent and answered at these times of the console.
    pub(super) fn read(asked_us: u64, remote_us: u64, answered_us: u64) -> RemoteClock {
        let error_us = answered_us.saturating_sub(asked_us).div_ceil(2);
        RemoteClock { local_us: asked_us + error_us, remote_us, error_us }
    }

    /// Keeps this reading if it is more precise than a later one, and agrees with it.
    pub(super) fn or_better(self, later: RemoteClock) -> RemoteClock {
        let error_us = self.error_us + later.local_us.saturating_sub(self.local_us) / DRIFT_DIVISOR;
        let agrees = self
            .to_local(later.remote_us)
            .is_some_and(|local| local.abs_diff(later.local_us) <= error_us + later.error_us);
        if agrees && error_us < later.error_us { self } else { later }
    }

    pub(super) fn to_local(self, remote_us: u64) -> Option<u64> {
        let local = i128::from(self.local_us) + i128::from(remote_us) - i128::from(self.remote_us);
        u64::try_from(local).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_round_trip_does_not_replace_a_precise_reading_unless_the_clock_jumped() {
        let precise = RemoteClock::read(1_000, 100, 1_200);
        let slow = RemoteClock::read(2_000, 1_100, 10_000);
        assert_eq!(precise.or_better(slow).to_local(1_100), Some(2_100));
        let jumped = RemoteClock::read(2_000, u64::MAX, 10_000);
        assert_eq!(precise.or_better(jumped).to_local(u64::MAX), Some(6_000));
        assert_eq!(jumped.to_local(0), None);
    }
}
