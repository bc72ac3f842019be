//! Decides how long the primary has before a request goes to all replicas (NC-1).

use super::settings::Settings;
use quorate_core::types::{Latency, Span};

/// Minimum bytes of a large bundle.
const LARGE_BYTES: u64 = 64 << 10;

/// Maximum wait before all replicas are asked, in multiples of the retry interval.
const MAX_RETRY_FACTOR: u64 = 4;

/// Recent latencies of small and of large bundles.
#[derive(Default)]
pub(super) struct RetryPolicy([Latency; 2]);

impl RetryPolicy {
    /// Records the time from the last sending of a request to its outcome.
    ///
    /// Time before that does not count, or a primary that answers only after a retry would get
    /// more time for the next request.
    pub(super) fn record_latency(&mut self, bytes: u64, latency: Span) {
        let estimate = &mut self.0[usize::from(bytes >= LARGE_BYTES)];
        if estimate.average() == Span::ZERO {
            *estimate = Latency::new(latency);
        } else {
            estimate.record(latency);
        }
    }

    /// How long the primary has before all replicas are asked.
    ///
    /// The delay grows with the latency, because retries would slow a busy cluster down. It is
    /// limited, so a primary that always answers just in time gains little.
    pub(super) fn retry_delay(&self, bytes: u64, settings: &Settings) -> Span {
        let usual = self.0[usize::from(bytes >= LARGE_BYTES)].average();
        let limit =
            settings.retry_interval.times(MAX_RETRY_FACTOR).min(settings.max_retry_interval);
        usual.times(2).min(limit).max(settings.retry_interval)
    }
}
