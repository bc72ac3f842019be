//! The view-change timeout, and the timers and latency samples behind the watchdog's verdicts.

use crate::Settings;
use quorate_core::types::{Instant, Seq, Span};
use std::collections::VecDeque;

/// Maximum time samples kept of each kind.
const MAX_SAMPLES: usize = 32;

/// Maximum ordering times that one proposal adds. These are the longest: the primary chooses
/// which requests it orders first, and could hide a delay behind many fast ones.
pub(super) const MAX_SAMPLES_AT_ONCE: usize = 4;

/// The view-change timeout is at least this many times the median agreement time.
const MIN_AGREEMENTS_PER_TIMEOUT: u64 = 4;

/// Minimum samples before a primary can count as slow.
const MIN_SLOW_SAMPLES: usize = 12;

/// A primary may always take this many agreement times to order a request: a small batch waits for others.
const MIN_SLOW_FACTOR: u64 = 3;

/// Maximum factor by which the test for a slow primary is relaxed.
const MAX_SLOW_TOLERANCE: u64 = 1 << 10;

/// Samples in one view after which the test for a slow primary becomes stricter again.
const STABLE_VIEW_SAMPLES: u64 = 256;

/// Minimum time that a view lasts before others follow the only replica that has left it, in configured
/// view-change timeouts.
const MIN_VIEW_TIMEOUTS: u64 = 30;

/// Batches that must be executed in each timeout while the end of an epoch needs them. If one were enough, a
/// faulty primary could delay its own removal for hours. One full batch meets this minimum.
const MIN_EMPTY_BATCHES: u64 = 16;

/// How many times a lag excuses the primary between two operations.
const MAX_EXCUSED_LAGS: u64 = 4;

/// The limits of the grace period: the fetch timeout divided by these numbers.
const GRACE_DIVISORS: [u64; 2] = [64, 8];

/// Who is at fault when a replica leaves a view.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Blame {
    /// The primary, or a timeout that is too short.
    PrimaryOrTimeout,
    /// The view ends for a reason that a longer timeout would not have prevented.
    NotTimeout,
}

/// The view-change timeout of this replica, and the measurements behind it.
pub(super) struct ProgressMonitor {
    settings: Settings,
    /// The view-change timeout `T` (VC-8).
    view_change_timeout: Span,
    /// When a batch was last executed, or the timers were restarted.
    last_progress: Instant,
    /// When a client's operation was last executed, or the timers were restarted. Empty batches
    /// and repeated requests do not count: a primary could propose them forever.
    last_operation: Instant,
    /// When the timers were last restarted.
    last_restart: Instant,
    /// How many times this replica has fallen behind since the last operation. A faulty primary can cause that
    /// again and again (VC-17).
    lags: u64,
    /// Whether it is still behind.
    is_lagging: bool,
    /// When the timeout last shrank.
    last_shrink: Instant,
    /// Whether an awaited request was executed since the last view change.
    had_progress: bool,
    /// The number of executed batches. A large one counts as several.
    executed_batches: u64,
    /// Since when the primary owes empty batches (CP-4), and `executed_batches` then.
    empty_batches_owed: Option<(Instant, u64)>,
    /// All numbers up to this one have a proposal or are decided.
    ordered_through: Seq,
    /// Ordering times: from the arrival of a request here, while the primary had room, until
    /// its number and all lower ones have a proposal, less the deductions of VC-19.
    ordering_times: VecDeque<Span>,
    /// Agreement times in this view: from the end of ordering until execution.
    agreement_times: VecDeque<Span>,
    /// The latest agreement times in any view.
    agreement_times_any_view: VecDeque<Span>,
    /// How long the latest proposals of primaries arrived after the first votes for them.
    lateness: VecDeque<Span>,
    samples_in_view: u64,
    /// When this replica may begin to follow the only one that has left the view.
    follow_due: Instant,
    /// Factor that relaxes the test for a slow primary. It doubles with each view change for this
    /// reason: if all primaries seem slow, the cause is something else.
    slow_tolerance: u64,
    /// Stable checkpoints since this view was entered.
    checkpoints_in_view: u64,
    /// The last number that the new-view of this view chose.
    view_start: Seq,
}

impl ProgressMonitor {
    pub(super) fn new(settings: &Settings, now: Instant) -> ProgressMonitor {
        ProgressMonitor {
            settings: *settings,
            view_change_timeout: settings.view_change_timeout,
            last_progress: now,
            last_operation: now,
            last_restart: now,
            lags: 0,
            is_lagging: false,
            last_shrink: now,
            had_progress: false,
            executed_batches: 0,
            empty_batches_owed: None,
            ordered_through: Seq::GENESIS,
            ordering_times: VecDeque::new(),
            agreement_times: VecDeque::new(),
            agreement_times_any_view: VecDeque::new(),
            lateness: VecDeque::new(),
            samples_in_view: 0,
            follow_due: now.plus(settings.view_change_timeout.times(MIN_VIEW_TIMEOUTS)),
            slow_tolerance: 1,
            checkpoints_in_view: 0,
            view_start: Seq::GENESIS,
        }
    }

    /// Returns the view-change timeout.
    pub(super) fn timeout(&self) -> Span {
        self.view_change_timeout
    }

    /// Whether this replica was behind when it last looked.
    pub(super) fn is_lagging(&self) -> bool {
        self.is_lagging
    }

    /// Returns the earliest timeout of a decision, a request or an empty batch.
    pub(super) fn deadline(
        &self,
        undecided: Option<Instant>,
        request: Option<Instant>,
    ) -> Option<Instant> {
        let undecided = undecided.map(|since| since.max(self.last_progress));
        let request = request.map(|since| since.max(self.last_operation));
        let empty = self.empty_batches_owed.map(|(since, _)| since);
        let since = undecided.into_iter().chain(empty).chain(request).min()?;
        Some(since.plus(self.view_change_timeout))
    }

    /// Restarts all timers and measurements for a view whose new-view chose up to `last_chosen`.
    pub(super) fn enter_view(&mut self, last_chosen: Seq, now: Instant) {
        (self.lags, self.is_lagging) = (0, false);
        self.restart_timers(now);
        self.empty_batches_owed = None;
        self.ordered_through = Seq::GENESIS;
        self.ordering_times.clear();
        self.agreement_times.clear();
        self.samples_in_view = 0;
        let min = self.settings.view_change_timeout.times(MIN_VIEW_TIMEOUTS);
        self.follow_due = now.plus(min.max(self.view_change_timeout.times(2)));
        self.checkpoints_in_view = 0;
        self.view_start = last_chosen;
    }

    /// Counts a stable checkpoint. Returns whether the view has had `rotation` of them (VC-14).
    pub(super) fn count_checkpoint(&mut self, stable: Seq, rotation: u64) -> bool {
        if stable > self.view_start {
            self.checkpoints_in_view += 1;
            // The view made progress, even if no request waited at this replica.
            self.had_progress = true;
        }
        rotation > 0 && self.checkpoints_in_view >= rotation
    }

    /// Notes that a batch was executed, and whether it served a client. `fill` is its part of the maximum
    /// size, in percent.
    pub(super) fn note_execution(&mut self, served: bool, fill: u64, now: Instant) {
        self.last_progress = now;
        self.executed_batches += 1 + MIN_EMPTY_BATCHES * fill / 100;
        if served {
            self.note_operation(now);
        }
    }

    /// Notes that a fetched state contains so many further batches.
    pub(super) fn note_fetched(&mut self, batches: u64) {
        self.executed_batches += batches;
    }

    /// Notes that an operation of a client was executed.
    pub(super) fn note_operation(&mut self, now: Instant) {
        self.last_operation = now;
        self.lags = 0;
    }

    /// Restarts the timers for requests and proposals.
    pub(super) fn restart_timers(&mut self, now: Instant) {
        self.last_restart = now;
        self.last_progress = now;
        self.last_operation = now;
        self.empty_batches_owed = self.empty_batches_owed.map(|(_, from)| (now, from));
    }

    /// Restarts the timers while this replica is behind and when it has caught up, unless it has fallen behind
    /// too often.
    pub(super) fn track_lag(&mut self, is_behind: bool, now: Instant) {
        if !is_behind && !self.is_lagging {
            return;
        }
        self.lags += u64::from(!self.is_lagging);
        self.is_lagging = is_behind;
        self.last_progress = now;
        if self.lags <= MAX_EXCUSED_LAGS {
            self.restart_timers(now);
        }
    }

    /// Doubles the timeout if the view that ends made no progress (VC-8).
    pub(super) fn leave_view(&mut self, blame: Blame) {
        if blame == Blame::PrimaryOrTimeout && !self.had_progress {
            self.view_change_timeout =
                self.view_change_timeout.times(2).min(self.settings.max_view_change_timeout);
        }
        self.had_progress = false;
    }

    /// Whether others may already follow the only replica that has left the view (VC-16). They may have entered it
    /// a little earlier.
    pub(super) fn may_others_follow(&self, now: Instant) -> bool {
        now.plus(self.settings.view_change_timeout.times(2)) >= self.follow_due
    }

    /// Whether the view has lasted long enough to follow the only replica that has left it (VC-16).
    pub(super) fn may_follow(&self, now: Instant) -> bool {
        now >= self.follow_due
    }

    /// Returns the number up to which all numbers have a proposal or are decided.
    pub(super) fn ordered_through(&self, executed: Seq) -> Seq {
        self.ordered_through.max(executed)
    }

    /// Returns when a batch was last executed, or the timers were restarted.
    pub(super) fn last_progress(&self) -> Instant {
        self.last_progress
    }

    /// Returns when a query has waited too long for a number that is not ordered (VC-18).
    ///
    /// Executed batches do not restart this timer: a primary could fill a gap one batch at a time.
    pub(super) fn query_deadline(&self, blocked_since: Instant) -> Instant {
        blocked_since.max(self.last_restart).plus(self.view_change_timeout)
    }

    /// Runs the timer for empty batches while the primary owes them (CP-4). Returns whether it starts now.
    pub(super) fn track_empty_batches(
        &mut self,
        is_owed: bool,
        is_end_fixed: bool,
        now: Instant,
    ) -> bool {
        let starts = is_owed && self.empty_batches_owed.is_none();
        // While the epoch waits for keys, the time must pass, not many batches.
        let enough = if is_end_fixed { MIN_EMPTY_BATCHES } else { 1 };
        let executed = self.executed_batches;
        let owed = self.empty_batches_owed.filter(|(_, from)| executed < from + enough);
        self.empty_batches_owed = is_owed.then(|| owed.unwrap_or((now, executed)));
        starts
    }

    /// Halves the timeout after an awaited request was executed, at most once per timeout.
    ///
    /// It stays above a few agreement times, or normal agreement would look like a failure. A
    /// primary cannot inflate that bound by delaying proposals: agreement is measured from the
    /// proposal on.
    pub(super) fn shrink_timeout(&mut self, now: Instant) {
        self.had_progress = true;
        if now.since(self.last_shrink) >= self.view_change_timeout {
            self.last_shrink = now;
            self.halve_timeout();
        }
    }

    pub(super) fn halve_timeout(&mut self) {
        let has_samples = self.agreement_times_any_view.len() as u64 >= MIN_AGREEMENTS_PER_TIMEOUT;
        let agreement = if has_samples { median(&self.agreement_times_any_view) } else { Span(0) };
        let min =
            self.settings.view_change_timeout.max(agreement.times(MIN_AGREEMENTS_PER_TIMEOUT));
        self.view_change_timeout =
            self.view_change_timeout.halved().max(min.min(self.view_change_timeout));
    }

    /// Adds the ordering times of the requests up to a number, given their arrivals here.
    pub(super) fn measure_ordering(
        &mut self,
        through: Seq,
        mut arrivals: Vec<Instant>,
        now: Instant,
    ) {
        self.ordered_through = through;
        arrivals.sort_unstable();
        for arrival in arrivals.into_iter().take(MAX_SAMPLES_AT_ONCE) {
            push(&mut self.ordering_times, now.since(arrival));
            self.samples_in_view += 1;
        }
        if self.samples_in_view >= STABLE_VIEW_SAMPLES {
            self.samples_in_view = 0;
            self.slow_tolerance = (self.slow_tolerance / 2).max(1);
        }
    }

    /// Adds the agreement time of a batch that is executed now.
    pub(super) fn measure_agreement(&mut self, ordered: Option<Instant>, now: Instant) {
        if let Some(ordered) = ordered {
            push(&mut self.agreement_times, now.since(ordered));
            push(&mut self.agreement_times_any_view, now.since(ordered));
        }
    }

    /// Returns the median agreement time in this view, or 0 without samples.
    pub(super) fn agreement_time(&self) -> Span {
        median(&self.agreement_times)
    }

    /// Adds how long a proposal of the primary arrived after the first vote for it.
    pub(super) fn measure_lateness(&mut self, lateness: Span) {
        push(&mut self.lateness, lateness);
    }

    /// Returns how long a proposal may arrive after the first vote for it (NC-11).
    pub(super) fn grace_period(&self) -> Span {
        let [least, most] = GRACE_DIVISORS.map(|part| Span(self.settings.fetch_timeout.0 / part));
        median(&self.lateness).clamp(least, most)
    }

    /// Returns how long this replica waits for others to check a batch (OP-2).
    ///
    /// This is the usual agreement time, which covers the syncs and messages of the others. It has
    /// a configured minimum, and a maximum of a quarter of the view-change timeout.
    pub(super) fn check_timeout(&self) -> Span {
        let max = Span(self.settings.view_change_timeout.0 / 4);
        self.settings.shared_checks_timeout.max(self.agreement_time().min(max))
    }

    /// Whether the primary takes much longer to order requests than agreement takes (VC-14).
    pub(super) fn is_primary_slow(&self) -> bool {
        if self.ordering_times.len() < MIN_SLOW_SAMPLES
            || self.agreement_times.len() < MIN_SLOW_SAMPLES
        {
            return false;
        }
        let agreement = median(&self.agreement_times);
        // A faulty primary can make agreement slow, too.
        let most = self.view_change_timeout.halved().max(agreement.times(MIN_SLOW_FACTOR));
        let usual = agreement.times(self.settings.slow_primary_factor).min(most);
        let allowed = usual.max(self.settings.slow_primary_min_delay);
        median(&self.ordering_times) > allowed.times(self.slow_tolerance)
    }

    pub(super) fn double_slow_tolerance(&mut self) {
        self.slow_tolerance = self.slow_tolerance.saturating_mul(2).min(MAX_SLOW_TOLERANCE);
    }
}

fn push(samples: &mut VecDeque<Span>, sample: Span) {
    if samples.len() == MAX_SAMPLES {
        samples.pop_front();
    }
    samples.push_back(sample);
}

fn median(samples: &VecDeque<Span>) -> Span {
    let mut sorted: Vec<Span> = samples.iter().copied().collect();
    sorted.sort_unstable();
    sorted.get(sorted.len() / 2).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers N1.
    #[test]
    fn timeout_stays_above_several_agreement_times() {
        let settings =
            Settings { view_change_timeout: Span::milliseconds(100), ..Settings::default() };
        let mut now = Instant(0);
        let mut monitor = ProgressMonitor::new(&settings, now);
        (0..6).for_each(|_| monitor.leave_view(Blame::PrimaryOrTimeout));
        assert_eq!(monitor.view_change_timeout, Span::milliseconds(6_400));
        let slow = Span::milliseconds(400);
        for _ in 0..MIN_AGREEMENTS_PER_TIMEOUT {
            monitor.measure_agreement(Some(now), now.plus(slow));
        }
        let mut execute = |monitor: &mut ProgressMonitor, agreement: Span| {
            let ordered = now.plus(monitor.view_change_timeout);
            now = ordered.plus(agreement);
            monitor.measure_agreement(Some(ordered), now);
            monitor.shrink_timeout(now);
        };
        (0..20).for_each(|_| execute(&mut monitor, slow));
        assert_eq!(monitor.view_change_timeout, Span::milliseconds(1_600));
        (0..2 * MAX_SAMPLES).for_each(|_| execute(&mut monitor, Span::milliseconds(1)));
        assert_eq!(monitor.view_change_timeout, settings.view_change_timeout);
    }
}
