//! Decides when a request goes to all replicas instead of the primary alone (NC-1).
//!
//! Backups must hear of some requests without the primary, or they cannot tell that it is slow.
//! If a client asked all replicas only after a timeout, a primary could always answer just
//! before it, however slowly, and stay in office. So a client with slow answers sends a small
//! request to all replicas at once now and then. The latency of these requests limits how long
//! the primary alone gets for the others.

use super::settings::Settings;
use quorate_core::types::{Instant, Latency, Span};

/// Minimum bytes of a large bundle. Large bundles are not sent to all replicas at once.
const LARGE_BYTES: u64 = 64 << 10;

/// Maximum wait before all replicas are asked, in multiples of the retry interval.
const MAX_RETRY_FACTOR: u64 = 4;

/// Answers are slow if they take more than the retry interval divided by this.
const SLOW_DIVISOR: u64 = 5;

/// Minimum pause between two early broadcasts, in multiples of the retry interval. Many slow
/// clients usually mean a busy cluster, which broadcasts would slow down further.
const BROADCAST_FACTOR: u64 = 2;

/// Recent latencies of requests, and the retry decisions that follow from them.
#[derive(Default)]
pub(super) struct RetryPolicy {
    /// Latency of large bundles.
    large: Latency,
    /// Latency of small bundles.
    small: Latency,
    /// Latency of small bundles that went to all replicas at once. A primary that delays only
    /// the other ones gains no time by that.
    broadcast: Latency,
    /// When a request last went to all replicas at once.
    last_broadcast: Option<Instant>,
}

impl RetryPolicy {
    /// Records the time from the last sending of a request to its outcome.
    ///
    /// Time before that does not count, or a primary that answers only after a retry would get
    /// more time for the next request.
    pub(super) fn record_latency(&mut self, bytes: u64, was_broadcast: bool, latency: Span) {
        let update = |estimate: &mut Latency| {
            if estimate.average() == Span::ZERO {
                *estimate = Latency::new(latency);
            } else {
                estimate.record(latency);
            }
        };
        update(if bytes >= LARGE_BYTES { &mut self.large } else { &mut self.small });
        if was_broadcast {
            update(&mut self.broadcast);
        }
    }

    /// How long the primary has before all replicas are asked.
    ///
    /// The delay grows with the latency, because retries would slow a busy cluster down. It is
    /// limited, so a primary that always answers just in time gains little.
    pub(super) fn retry_delay(&self, bytes: u64, settings: &Settings) -> Span {
        // Broadcasts stop when answers are fast again, so their latency may be out of date.
        let usual = if bytes >= LARGE_BYTES {
            self.large.average()
        } else {
            self.broadcast.average().min(self.small.average())
        };
        let limit =
            settings.retry_interval.times(MAX_RETRY_FACTOR).min(settings.max_retry_interval);
        usual.times(2).min(limit).max(settings.retry_interval)
    }

    /// Whether to send this new request to all replicas at once, so that backups can measure the
    /// primary. Remembers the time if so.
    pub(super) fn should_broadcast(
        &mut self,
        now: Instant,
        bytes: u64,
        settings: &Settings,
    ) -> bool {
        let next = |last: Instant| last.plus(settings.retry_interval.times(BROADCAST_FACTOR));
        let is_due = self.last_broadcast.is_none_or(|last| next(last) <= now);
        let is_slow = self.small.average().times(SLOW_DIVISOR) >= settings.retry_interval;
        let broadcasts = is_due && is_slow && bytes < LARGE_BYTES;
        if broadcasts {
            self.last_broadcast = Some(now);
        }
        broadcasts
    }
}
