//! Checks the agreed timers: a correct replica measures the whole time before it reports an end
//! (TM-2, TM-4).

use super::{Checker, Invariant};
use quorate_core::types::{Instant, ReplicaId, Span};
use quorate_kv::LeaseId;
use quorate_message::TimerReport;
use std::collections::BTreeMap;

/// Executed batches by replica, with the time that it could have measured until then, and new
/// reports.
#[derive(Default)]
pub(super) struct Measurements {
    executed: BTreeMap<ReplicaId, BTreeMap<u64, Instant>>,
    reports: Vec<(ReplicaId, TimerReport)>,
    /// The total length of each replica's previous outages, and the beginning of the current one.
    outages: BTreeMap<ReplicaId, (Span, Option<Instant>)>,
    /// The end of an outage that a replica may measure, because it only looks at its ticks.
    tolerance: Span,
}

impl Measurements {
    /// Forgets a replica that restarts: it measures from the beginning.
    pub(super) fn forget(&mut self, id: ReplicaId) {
        self.executed.remove(&id);
        self.outages.remove(&id);
        self.reports.retain(|(by, _)| *by != id);
    }

    /// Returns the time on a replica's monotonic clock, without its outages.
    pub(super) fn measure(&mut self, id: ReplicaId, now: Instant, is_serving: bool) -> Instant {
        let (total, since) = self.outages.entry(id).or_default();
        if !is_serving {
            since.get_or_insert(now);
        } else if let Some(since) = since.take() {
            *total = total.plus(now.since(since).minus(self.tolerance));
        }
        Instant(since.unwrap_or(now).0 - total.0)
    }

    /// Records a report until the time of this step is known.
    pub(super) fn record_report(&mut self, id: ReplicaId, report: &TimerReport) {
        self.reports.push((id, report.clone()));
    }
}

impl Checker {
    /// Allows replicas to measure this much of each outage: the longest time between two of their
    /// ticks.
    pub fn tolerate_outage(&mut self, span: Span) {
        self.measurements.tolerance = span;
    }

    /// Whether any lease exists. Each of them ends some time after the last renewal.
    pub fn has_leases(&self) -> bool {
        self.replay.has_leases()
    }

    pub fn has_lease(&self, lease: LeaseId) -> bool {
        self.replay.has_lease(lease)
    }

    /// Requires that a lease exists, because its client still relies on it (TM-5).
    pub fn require_lease(&mut self, lease: LeaseId, now: Instant) {
        if !self.replay.has_lease(lease) {
            let problem =
                format!("lease {lease} has ended, but its client relies on it at {now:?}");
            self.fail(Invariant::Time, problem);
        }
    }

    /// Records which batches a replica has executed in this step, and judges its reports.
    pub(super) fn check_timers(&mut self, id: ReplicaId, before: u64, executed: u64, now: Instant) {
        let own = self.measurements.executed.entry(id).or_default();
        for seq in before + 1..=executed {
            _ = own.entry(seq).or_insert(now);
        }
        let mut reports = std::mem::take(&mut self.measurements.reports);
        // Another replica may have crashed in the step of its report.
        reports.retain(|(by, _)| *by == id);
        for (timer, started) in reports.iter().flat_map(|(_, report)| &report.ended) {
            let begun = self.measurements.executed.get(&id).and_then(|own| own.get(&started.0));
            let span = self.replay.timer_span(*timer, started.0);
            let is_early =
                begun.zip(span).is_some_and(|(begun, span)| now.0 < begun.0.saturating_add(span));
            if is_early {
                let problem = format!(
                    "{id:?} reported the end of timer {timer} at {now:?}: it began at {begun:?} and \
                     runs for {span:?}"
                );
                self.fail(Invariant::Time, problem);
            }
        }
    }
}
