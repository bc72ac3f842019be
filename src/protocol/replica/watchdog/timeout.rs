//! The view-change timeout (VC-8), and the latencies that other timers scale with.

use crate::ReplicaSettings;
use quorate_core::types::{Instant, Span};
use std::collections::VecDeque;

/// Maximum samples kept of each latency.
const MAX_SAMPLES: usize = 32;

/// The view-change timeout does not shrink below this many median agreement times.
const MIN_AGREEMENTS_PER_TIMEOUT: u64 = 4;

/// The latest samples of a latency.
#[derive(Default)]
struct Samples(VecDeque<Span>);

impl Samples {
    fn add(&mut self, sample: Span) {
        if self.0.len() == MAX_SAMPLES {
            self.0.pop_front();
        }
        self.0.push_back(sample);
    }

    /// The median, or 0 without samples.
    fn median(&self) -> Span {
        let mut sorted: Vec<Span> = self.0.iter().copied().collect();
        sorted.sort_unstable();
        sorted.get(sorted.len().saturating_sub(1) / 2).copied().unwrap_or_default()
    }
}

/// The timeouts that adapt to the network.
pub(crate) struct Timeouts {
    settings: ReplicaSettings,
    view_change: Span,
    /// When the view-change timeout last shrank, or the view changed.
    shrunk: Instant,
    /// From the acceptance of a proposal to its execution.
    agreement: Samples,
}

impl Timeouts {
    pub(super) fn new(settings: &ReplicaSettings, now: Instant) -> Timeouts {
        Timeouts {
            settings: *settings,
            view_change: settings.view_change_timeout,
            shrunk: now,
            agreement: Samples::default(),
        }
    }

    /// The view-change timeout `T`.
    pub(crate) fn view_change(&self) -> Span {
        self.view_change
    }

    /// Doubles the view-change timeout, because it has expired.
    pub(crate) fn double(&mut self, now: Instant) {
        self.view_change = self.view_change.times(2).min(self.settings.max_view_change_timeout);
        self.delay_shrinking(now);
    }

    pub(super) fn delay_shrinking(&mut self, now: Instant) {
        self.shrunk = now;
    }

    /// Halves the view-change timeout after an execution, at most once per timeout.
    ///
    /// It stays while a request has waited for long. Otherwise a faulty primary could shrink it
    /// with useless batches, until the view changes of correct primaries no longer fit.
    pub(super) fn shrink(&mut self, oldest_request: Option<Instant>, now: Instant) {
        let half = self.view_change.halved();
        if now.since(self.shrunk) >= self.view_change
            && oldest_request.is_none_or(|since| now.since(since) < half)
        {
            let min = self
                .agreement
                .median()
                .times(MIN_AGREEMENTS_PER_TIMEOUT)
                .max(self.settings.view_change_timeout);
            self.view_change = min.clamp(half, self.view_change);
            self.shrunk = now;
        }
    }

    pub(crate) fn measure_agreement(&mut self, time: Span) {
        self.agreement.add(time);
    }

    /// The median agreement time, or 0 without samples.
    pub(crate) fn agreement_time(&self) -> Span {
        self.agreement.median()
    }

    /// How long this replica waits for others to check a batch (OP-2).
    ///
    /// This is the usual agreement time, which covers the syncs and messages of the others. It has
    /// a configured minimum, and a maximum of a quarter of the view-change timeout.
    pub(crate) fn check_timeout(&self) -> Span {
        let max = self.settings.view_change_timeout.halved().halved();
        self.settings.shared_checks_timeout.max(self.agreement_time().min(max))
    }
}

#[cfg(feature = "testing")]
mod audit {
    use super::*;
    use quorate_core::audit::{Audit, Audited};
    use quorate_core::fields;

    impl Audited for Timeouts {
        fn audit(&self, audit: &mut Audit) {
            fields!(audit, self => Timeouts {
                counted: agreement;
                fixed: settings, view_change, shrunk;
            });
            audit.at_most("samples of the latency", agreement.0.len(), MAX_SAMPLES);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers N1.
    #[test]
    fn timeout_stays_above_several_agreement_times() {
        let settings = ReplicaSettings {
            view_change_timeout: Span::milliseconds(100),
            ..ReplicaSettings::default()
        };
        let mut now = Instant(0);
        let mut timeouts = Timeouts::new(&settings, now);
        for _ in 0..6 {
            timeouts.double(now);
        }
        assert_eq!(timeouts.view_change(), Span::milliseconds(6_400));
        let mut execute = |agreement: Span, oldest_request| {
            for _ in 0..MAX_SAMPLES {
                now = now.plus(timeouts.view_change());
                timeouts.measure_agreement(agreement);
                timeouts.shrink(oldest_request, now);
            }
            timeouts.view_change()
        };
        assert_eq!(execute(Span::milliseconds(400), Some(Instant(0))), Span::milliseconds(6_400));
        assert_eq!(execute(Span::milliseconds(400), None), Span::milliseconds(1_600));
        assert_eq!(execute(Span::milliseconds(1), None), settings.view_change_timeout);
    }
}
