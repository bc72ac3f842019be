//! Measures whether a connection limits its sender.

use std::time::{Duration, Instant};

/// The weight of a write falls to `1/e` in this time.
const MEMORY: Duration = Duration::from_secs(5);

/// A link is saturated if its writer waits for this part of the time.
const SATURATED: f64 = 0.6;

/// A longer write says that the peer has paused, not how fast its link is.
const MAX_WRITE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Saturation {
    seconds: f64,
    bytes: f64,
    updated: Option<Instant>,
}

impl Saturation {
    pub(crate) fn on_written(&mut self, bytes: usize, began: Instant, now: Instant) {
        let weight = self.weight(now);
        self.seconds = self.seconds * weight + (now - began).min(MAX_WRITE).as_secs_f64();
        self.bytes = self.bytes * weight + bytes as f64;
        self.updated = Some(now);
    }

    /// The link's rate in kbit/s, if it is saturated.
    pub(crate) fn kbit_per_second(&self, now: Instant) -> Option<u64> {
        let is_saturated = self.seconds * self.weight(now) >= SATURATED * MEMORY.as_secs_f64();
        is_saturated.then(|| (self.bytes / self.seconds / 125.0) as u64)
    }

    fn weight(&self, now: Instant) -> f64 {
        self.updated.map_or(0.0, |at| (-(now - at).div_duration_f64(MEMORY)).exp())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_is_saturated_while_its_writer_mostly_waits() {
        let mut link = Saturation::default();
        let mut now = Instant::now();
        // For twenty seconds, at 10 Mbit/s.
        let mut write = |busy: u64| {
            for _ in 0..200 {
                now += Duration::from_millis(100);
                link.on_written(1_250 * busy as usize, now - Duration::from_millis(busy), now);
            }
            link.kbit_per_second(now).map(|rate| (rate + 500) / 1_000)
        };
        assert_eq!([write(40), write(90), write(1)], [None, Some(10), None]);
    }
}
