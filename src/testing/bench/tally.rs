//! Collects latencies, pauses and errors.

use hdrhistogram::Histogram;
use quorate_client::Error;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Maximum recorded latency, in microseconds; longer ones count as this.
const MAX_LATENCY_US: u64 = 600_000_000;

/// Significant digits of recorded latencies.
const SIGNIFICANT_DIGITS: u8 = 3;

/// Latencies, pauses and errors of one run.
#[derive(Clone)]
pub(crate) struct Tally {
    pub(crate) times: Histogram<u64>,
    last_answer: Option<Instant>,
    /// Longest time after an answer in which no client got another one.
    pub(crate) longest_pause: Duration,
    /// Count and first message of each kind of error.
    pub(crate) errors: BTreeMap<&'static str, (u64, String)>,
}

impl Tally {
    pub(crate) fn new() -> Tally {
        let times = Histogram::new_with_bounds(1, MAX_LATENCY_US, SIGNIFICANT_DIGITS);
        Tally {
            times: times.expect("the bounds are valid"),
            last_answer: None,
            longest_pause: Duration::ZERO,
            errors: BTreeMap::new(),
        }
    }

    /// Records an answer to a request that was sent, or due, at `since`.
    pub(crate) fn record_answer(&mut self, since: Instant, now: Instant) {
        self.times.saturating_record(micros(now.saturating_duration_since(since)).max(1));
        let last = self.last_answer.replace(now).unwrap_or(now);
        self.longest_pause = self.longest_pause.max(now.saturating_duration_since(last));
    }

    /// Ends the measurement. A pause that still lasts then counts, too.
    pub(crate) fn record_end(&mut self, now: Instant) {
        let last = self.last_answer.unwrap_or(now);
        self.longest_pause = self.longest_pause.max(now.saturating_duration_since(last));
    }

    pub(crate) fn record_error(&mut self, error: &Error) {
        let kind = self.errors.entry(kind(error)).or_insert_with(|| (0, error.to_string()));
        kind.0 += 1;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.times.is_empty()
    }

    /// The most frequent error, in one line.
    pub(crate) fn main_error(&self) -> String {
        match self.errors.values().max_by_key(|(count, _)| *count) {
            Some((count, message)) => format!("{count} errors, e.g. {message}"),
            None => "no answers and no errors".to_owned(),
        }
    }
}

/// A duration in microseconds.
pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[deny(clippy::wildcard_enum_match_arm)]
fn kind(error: &Error) -> &'static str {
    match error {
        Error::Refused(_) => "refused",
        Error::Unknown { .. } => "unknown_outcome",
        Error::NotSent { .. } => "not_sent",
        Error::NoQuorum { .. } => "no_quorum",
        Error::NotAuthorised(_) => "not_authorised",
        Error::ReadFailure(_) => "read_failed",
        Error::InvalidRequest(_) => "invalid_request",
        Error::Unreadable => "not_verified",
        Error::Closed => "client_closed",
        _ => quorate_core::unknown_variant(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_pause_is_time_between_two_answers() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut tally = Tally::new();
        for (since, now) in [(5, 20), (21, 22), (9, 52), (40, 55)] {
            tally.record_answer(at(since), at(now));
        }
        assert_eq!(tally.longest_pause, Duration::from_millis(30));
        assert_eq!((tally.times.len(), tally.times.max()), (4, 43_007));
    }

    #[test]
    fn pause_that_outlasts_the_measurement_counts() {
        let start = Instant::now();
        let mut tally = Tally::new();
        tally.record_answer(start, start);
        tally.record_end(start + Duration::from_secs(2));
        assert_eq!(tally.longest_pause, Duration::from_secs(2));
    }
}
