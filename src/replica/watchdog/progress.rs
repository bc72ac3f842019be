//! Progress monitor: decides when a backup suspects the primary (VC-1 to VC-3, VC-8, VC-14, VC-16).
//!
//! It watches waiting requests, undecided proposals and the empty batches that the end of an epoch
//! needs. It also measures the primary, to detect one that is unfair or slow.

use crate::epoch::next_epoch::NextEpoch;
use crate::mempool::pool::{Pool, requester_of};
use crate::serve::executor::Executed;
use crate::{Replica, Settings, ViewChangeReason};
use quorate_core::types::{Instant, Seq, Span};
use quorate_message::batch::ItemKey;
use quorate_message::{Batch, Item, PeerMessage};
use std::collections::VecDeque;

/// Maximum time samples kept of each kind.
const MAX_SAMPLES: usize = 32;

/// Maximum ordering times that one proposal adds. These are the longest: the primary chooses
/// which requests it orders first, and could hide a delay behind many fast ones.
const MAX_SAMPLES_AT_ONCE: usize = 4;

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
/// faulty primary could delay its own removal for hours. A full batch counts as so many.
const MIN_EMPTY_BATCHES: u64 = 16;

/// How many times a lag excuses the primary between two operations.
const MAX_EXCUSED_LAGS: u64 = 4;

/// Maximum requests of each client that a replica forwards to a new primary.
const MAX_FORWARDED_PER_CLIENT: usize = 64;

/// The limits of the grace period: the fetch timeout divided by these numbers.
const GRACE_DIVISORS: [u64; 2] = [64, 8];

/// The view-change timeout of this replica, and the measurements behind it.
pub(crate) struct ProgressMonitor {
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
    pub(crate) fn new(settings: &Settings, now: Instant) -> ProgressMonitor {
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
    pub(crate) fn timeout(&self) -> Span {
        self.view_change_timeout
    }

    /// Whether this replica was behind when it last looked.
    pub(crate) fn is_lagging(&self) -> bool {
        self.is_lagging
    }

    /// Returns the earliest timeout of a decision, a request or an empty batch.
    fn deadline(&self, undecided: Option<Instant>, request: Option<Instant>) -> Option<Instant> {
        let undecided = undecided.map(|since| since.max(self.last_progress));
        let request = request.map(|since| since.max(self.last_operation));
        let empty = self.empty_batches_owed.map(|(since, _)| since);
        let since = undecided.into_iter().chain(empty).chain(request).min()?;
        Some(since.plus(self.view_change_timeout))
    }

    /// Restarts all timers and measurements for a view whose new-view chose up to `last_chosen`.
    fn enter_view(&mut self, last_chosen: Seq, now: Instant) {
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
    fn count_checkpoint(&mut self, stable: Seq, rotation: u64) -> bool {
        if stable > self.view_start {
            self.checkpoints_in_view += 1;
            // The view made progress, even if no request waited at this replica.
            self.keep_timeout();
        }
        rotation > 0 && self.checkpoints_in_view >= rotation
    }

    /// Notes that a batch was executed, and whether it served a client. `fill` is its part of the maximum
    /// size, in percent.
    pub(crate) fn note_execution(&mut self, served: bool, fill: u64, now: Instant) {
        self.last_progress = now;
        self.executed_batches += 1 + MIN_EMPTY_BATCHES * fill / 100;
        if served {
            self.note_operation(now);
        }
    }

    /// Notes that a fetched state contains so many further batches.
    pub(crate) fn note_fetched(&mut self, batches: u64) {
        self.executed_batches += batches;
    }

    /// Notes that an operation of a client was executed.
    pub(crate) fn note_operation(&mut self, now: Instant) {
        self.last_operation = now;
        self.lags = 0;
    }

    /// Restarts the timers for requests and proposals.
    pub(crate) fn restart_timers(&mut self, now: Instant) {
        self.last_restart = now;
        self.last_progress = now;
        self.last_operation = now;
        self.empty_batches_owed = self.empty_batches_owed.map(|(_, from)| (now, from));
    }

    /// Restarts the timers while this replica is behind and when it has caught up, unless it has fallen behind
    /// too often.
    pub(crate) fn track_lag(&mut self, is_behind: bool, now: Instant) {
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
    pub(crate) fn on_view_change(&mut self) {
        if !self.had_progress {
            self.view_change_timeout =
                self.view_change_timeout.times(2).min(self.settings.max_view_change_timeout);
        }
        self.had_progress = false;
    }

    /// Whether others may already follow the only replica that has left the view (VC-16). They may have entered it
    /// a little earlier.
    pub(crate) fn may_others_follow(&self, now: Instant) -> bool {
        now.plus(self.settings.view_change_timeout.times(2)) >= self.follow_due
    }

    /// Keeps the timeout at the next view change, which no failure of the primary caused.
    pub(crate) fn keep_timeout(&mut self) {
        self.had_progress = true;
    }

    /// Halves the timeout after an awaited request was executed, at most once per timeout.
    ///
    /// It stays above a few agreement times, or normal agreement would look like a failure. A
    /// primary cannot inflate that bound by delaying proposals: agreement is measured from the
    /// proposal on.
    fn shrink_timeout(&mut self, now: Instant) {
        self.had_progress = true;
        if now.since(self.last_shrink) >= self.view_change_timeout {
            self.last_shrink = now;
            self.halve_timeout();
        }
    }

    fn halve_timeout(&mut self) {
        let has_samples = self.agreement_times_any_view.len() as u64 >= MIN_AGREEMENTS_PER_TIMEOUT;
        let agreement = if has_samples { median(&self.agreement_times_any_view) } else { Span(0) };
        let min =
            self.settings.view_change_timeout.max(agreement.times(MIN_AGREEMENTS_PER_TIMEOUT));
        self.view_change_timeout =
            self.view_change_timeout.halved().max(min.min(self.view_change_timeout));
    }

    /// Adds the ordering times of the requests up to a number, given their arrivals here.
    fn measure_ordering(&mut self, through: Seq, mut arrivals: Vec<Instant>, now: Instant) {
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
    pub(crate) fn measure_agreement(&mut self, ordered: Option<Instant>, now: Instant) {
        if let Some(ordered) = ordered {
            push(&mut self.agreement_times, now.since(ordered));
            push(&mut self.agreement_times_any_view, now.since(ordered));
        }
    }

    /// Returns the median agreement time in this view, or 0 without samples.
    pub(crate) fn agreement_time(&self) -> Span {
        median(&self.agreement_times)
    }

    /// Adds how long a proposal of the primary arrived after the first vote for it.
    pub(crate) fn measure_lateness(&mut self, lateness: Span) {
        push(&mut self.lateness, lateness);
    }

    /// Returns how long a proposal may arrive after the first vote for it (NC-11).
    pub(crate) fn grace_period(&self) -> Span {
        let [least, most] = GRACE_DIVISORS.map(|part| Span(self.settings.fetch_timeout.0 / part));
        median(&self.lateness).clamp(least, most)
    }

    /// Returns how long this replica waits for others to check a batch (OP-2).
    ///
    /// This is the usual agreement time, which covers the syncs and messages of the others. It has
    /// a configured minimum, and a maximum of a quarter of the view-change timeout.
    pub(crate) fn check_timeout(&self) -> Span {
        let max = Span(self.settings.view_change_timeout.0 / 4);
        self.settings.shared_checks_timeout.max(self.agreement_time().min(max))
    }

    /// Whether the primary takes much longer to order requests than agreement takes (VC-14).
    fn is_primary_slow(&self) -> bool {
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

    fn double_slow_tolerance(&mut self) {
        self.slow_tolerance = self.slow_tolerance.saturating_mul(2).min(MAX_SLOW_TOLERANCE);
    }
}

/// Returns when the longest-known requests of a batch arrived here. Only requests that the
/// primary had room for count.
pub(crate) fn earliest_arrivals(pool: &Pool, batch: &Batch) -> Vec<Instant> {
    let arrivals = batch.items().iter().filter_map(|item| pool.arrival_with_room(item.key()));
    let mut arrivals: Vec<Instant> = arrivals.collect();
    arrivals.sort_unstable();
    arrivals.truncate(MAX_SAMPLES_AT_ONCE);
    arrivals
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

impl Replica {
    // Timers.

    /// Whether this replica is behind its peers, so that the primary is not at fault (VC-3).
    ///
    /// If this replica has executed its whole window, it waits for a checkpoint, not for the primary.
    /// The window ends with the epoch.
    pub(crate) fn is_behind(&self) -> bool {
        self.lacks_batches()
            || self.provable_through().max(self.checkpoints.highest_certified())
                >= self.window_end()
    }

    /// Whether others have executed more than this replica.
    ///
    /// A commit certificate above the executed number is not enough. The primary may have left a
    /// gap below it, and then no replica can execute it. After a state transfer, there may be no
    /// certificate yet. Replicas that have left the view do not count: the primary could send
    /// certificates only to one of them, and keep all others behind.
    fn lacks_batches(&self) -> bool {
        let (executed, weak_quorum) = (self.executed(), self.committee.weak_quorum());
        let may_have_gap = self.progress.is_lagging
            || self.entries.last_decided() > Some(executed)
            || self.reads.blocked_since(executed).is_some();
        self.checkpoints.highest_certified() > executed
            || self.transfer.is_some()
            || may_have_gap && self.peers.count_ahead(self.view(), executed.next()) >= weak_quorum
    }

    /// Measures the ordering time of proposals that follow the previous ones without a gap.
    ///
    /// Proposals above a gap are not ordered yet, because they cannot be executed. A primary that
    /// leaves a gap still has room, however many numbers it proposes above it.
    pub(crate) fn measure_ordering(&mut self) {
        let now = self.now.instant;
        let mut through = self.progress.ordered_through.max(self.executed());
        let mut arrivals = Vec::new();
        if !self.is_active() {
            return;
        }
        loop {
            let next = through.next();
            if self.views.slot(next).is_some_and(|slot| slot.proposal.is_some()) {
                let slot = self.views.slot_mut(next, now);
                slot.ordered_at = Some(now);
                arrivals.append(&mut slot.known_since);
            } else if !self.entries.is_decided(next) {
                break;
            }
            through = next;
        }
        self.progress.measure_ordering(through, arrivals, now);
    }

    /// Whether the primary could propose a new request at once. This depends on the numbers in
    /// progress and the requests that already wait.
    pub(crate) fn primary_has_room(&self) -> bool {
        let ordered = self.progress.ordered_through.max(self.executed());
        let in_progress = ordered.since(self.executed());
        let (items, bytes) = self.pool.backlog();
        let parameters = &self.epoch.parameters;
        let has_backlog =
            items as u64 >= parameters.batch_items || bytes as u64 >= parameters.batch_bytes;
        in_progress < self.pipeline().div_ceil(2)
            && self.views.bytes_in_flight(self.executed(), ordered)
                < parameters.batch_bytes.div_ceil(2)
            && (!has_backlog || self.neglects_backlog())
    }

    /// Whether the primary proposes nothing or small batches while requests wait for long. Then these are no
    /// excuse.
    fn neglects_backlog(&self) -> bool {
        let is_long = |since| self.now.instant.since(since) > self.settings.slow_primary_min_delay;
        let is_idle = self.progress.ordered_through <= self.executed()
            && is_long(self.progress.last_progress);
        (is_idle || !self.fairness.is_latest_large()) && self.pool.oldest().is_some_and(is_long)
    }

    /// Returns when this replica suspects the primary for lack of progress.
    pub(crate) fn progress_deadline(&self) -> Option<Instant> {
        if !self.watches_primary() || self.is_behind() {
            return None;
        }
        // After a restart, executed batches must be decided again: a peer that lacks them may
        // find the commit certificates nowhere else.
        let slots = self.views.slots(self.provable_through().next());
        let slots =
            slots.filter(|(seq, _)| *seq > self.executed() || !self.entries.is_decided(*seq));
        let undecided = slots.filter_map(|(_, slot)| slot.proposed()).min();
        let deadline = self.progress.deadline(undecided, self.pool.oldest());
        deadline.into_iter().chain(self.query_deadline()).min()
    }

    /// Returns when a query has waited too long for a number that is not ordered (VC-18).
    ///
    /// Executed batches do not restart this timer: a primary could fill a gap one batch at a time.
    fn query_deadline(&self) -> Option<Instant> {
        let since = self.reads.blocked_since(self.progress.ordered_through.max(self.executed()))?;
        Some(since.max(self.progress.last_restart).plus(self.progress.timeout()))
    }

    /// Suspects the primary if it made no progress in time, or is unfair or slow.
    pub(crate) fn tick_progress(&mut self) {
        let now = self.now.instant;
        self.update_empty_batch_timer();
        self.progress.track_lag(self.is_behind(), self.now.instant);
        if !self.watches_primary() {
            return;
        }
        let is_due = |replica: &Replica| replica.progress_deadline().is_some_and(|due| due <= now);
        if is_due(self) || self.is_primary_unfair() {
            // The keys of some requests may have expired since.
            self.remove_void_items();
        }
        if is_due(self) {
            self.suspect_primary(ViewChangeReason::NothingExecuted);
        } else if self.is_primary_unfair() {
            self.suspect_primary(ViewChangeReason::Unfair);
        } else if self.progress.is_primary_slow() {
            self.progress.double_slow_tolerance();
            self.suspect_primary(ViewChangeReason::Slow);
        } else if self.views.has_any_left() && now >= self.progress.follow_due {
            // That replica votes again only in the next view. Until then, a quorum may need the faulty replicas.
            // A faulty replica may only pretend to have left, so each view lasts for a minimum time.
            self.progress.keep_timeout();
            self.suspect_primary(ViewChangeReason::ReplicaLeft);
        }
    }

    /// Whether a client has waited for the timeout while others were served repeatedly (VC-1).
    ///
    /// A full window is no excuse: the primary chose whom it served in it.
    fn is_primary_unfair(&self) -> bool {
        if self.lacks_batches() {
            return false;
        }
        let (now, timeout) = (self.now.instant, self.progress.timeout());
        let overdue = self
            .pool
            .oldest_of_each()
            .filter(|(_, waiting)| waiting.since.plus(timeout) <= now)
            .map(|(requester, waiting)| (requester, waiting.excused_through));
        self.fairness.is_any_starved(overdue)
    }

    /// Whether this replica judges the primary: it votes, and is an active backup.
    fn watches_primary(&self) -> bool {
        self.may_vote() && self.is_active() && !self.views.is_primary()
    }

    // Empty batches (CP-4).

    /// Starts the timer for empty batches when the epoch ends, and stops it afterwards.
    pub(crate) fn update_empty_batch_timer(&mut self) {
        let is_owed = self.needs_empty_batches();
        let (executed, owed) = (self.progress.executed_batches, self.progress.empty_batches_owed);
        if is_owed && owed.is_none() {
            self.peers.hasten_status(self.now.instant, self.settings.status_interval);
        }
        // While the epoch waits for keys, the time must pass, not many batches.
        let enough = if self.epoch_end().is_some() { MIN_EMPTY_BATCHES } else { 1 };
        let owed = owed.filter(|(_, from)| executed < from + enough);
        self.progress.empty_batches_owed =
            is_owed.then(|| owed.unwrap_or((self.now.instant, executed)));
    }

    /// Whether the epoch needs further batches, even empty ones, to reach its end (CP-4).
    ///
    /// Once its last checkpoint has a certificate, further batches would not help.
    pub(crate) fn needs_empty_batches(&self) -> bool {
        match self.epoch_end() {
            Some(end) => end > self.checkpoints.highest_certified(),
            // While the end waits for keys, only batches let the agreed time pass.
            None => self.executor.plan_of(self.epoch.number()).is_some_and(NextEpoch::is_ending),
        }
    }

    /// Returns when this primary may propose an empty batch, if one is needed.
    pub(crate) fn empty_batch_deadline(&self) -> Option<Instant> {
        let is_needed = self.needs_empty_batches() && self.next_seq_to_propose().is_some();
        if self.epoch_end().is_some() {
            return is_needed.then_some(self.progress.last_progress);
        }
        // While the epoch waits for keys, one batch at a time lets the agreed time pass.
        let is_idle = self.highest_proposed() == self.executed();
        let pause = self.settings.view_change_timeout.halved().halved();
        (is_needed && is_idle).then(|| self.progress.last_progress.plus(pause))
    }

    pub(crate) fn is_empty_batch_due(&self) -> bool {
        self.empty_batch_deadline().is_some_and(|due| due <= self.now.instant)
    }

    // Executed requests.

    /// Stops waiting for the requests of an executed batch.
    pub(crate) fn on_batch_executed(&mut self, seq: Seq, executed: &Executed) {
        for item in &executed.items {
            let is_removed = match &item.refused {
                Some(request) => self.pool.remove_refused(request),
                None => self.pool.remove_executed(item.key),
            };
            if is_removed {
                self.progress.shrink_timeout(self.now.instant);
            }
            if item.is_first_time && self.watches_primary() {
                let (requester, number) = requester_of(item.key);
                self.fairness.record(seq, requester, number);
            }
            if let ItemKey::Request(client, first, _) = item.key {
                let state = self.executor.state();
                let max_operations = self.epoch.parameters.bundle_operations;
                let is_open = |number| self.executor.may_execute(client, number);
                let numbers = first.0..=item.last;
                let floor = state.floor(client);
                self.pool.remove_settled(client, floor, numbers, max_operations, is_open);
            }
        }
        executed.void.iter().for_each(|key| self.pool.remove_same(*key));
        if executed.planned || executed.changed_clients {
            self.remove_void_items();
        }
        if executed.changed_timers {
            let (executor, now) = (&self.executor, self.now.instant);
            self.agreed_timers.track_started(executor.state(), now);
            self.agreed_timers.settle_report(|report| executor.accepts_report(report), now);
            self.pool.remove_void_of_replicas(|item| match item {
                Item::TimerReport(report) => !executor.accepts_report(&report.body),
                Item::Request(_) | Item::NextKey(_) => false,
            });
        }
        self.update_empty_batch_timer();
    }

    /// Stops waiting for all requests that the state shows as executed, after a state transfer.
    pub(crate) fn remove_settled_requests(&mut self) {
        let state = self.executor.state();
        for client in self.pool.clients() {
            let is_open = |number| self.executor.may_execute(client, number);
            self.pool.remove_all_settled(client, state.floor(client), is_open);
        }
        self.remove_void_items();
    }

    /// Stops waiting for announcements that have no effect any more, and for requests of revoked
    /// clients.
    pub(crate) fn remove_void_items(&mut self) {
        let (executor, now) = (&self.executor, self.now.wall);
        self.pool.remove_void(|item| match item {
            Item::Request(request) => !executor.is_signed(&request.body),
            Item::NextKey(next) => !executor.accepts_next_key(&next.body, now),
            Item::TimerReport(report) => !executor.accepts_report(&report.body),
        });
    }

    /// Restarts all timers and measurements for a new view. The new-view chose the numbers up to
    /// `last_chosen`.
    pub(crate) fn restart_progress_monitor(&mut self, last_chosen: Seq) {
        let now = self.now.instant;
        self.pool.restart_timers(now, last_chosen.plus(self.pipeline()));
        self.fairness.clear();
        self.progress.enter_view(last_chosen, now);
        self.update_empty_batch_timer();
    }

    // Forwarding requests to the primary (NC-2).

    /// Forwards waiting requests to the primary of a new view.
    ///
    /// The amount is limited. The remaining requests follow when they are overdue, or when their
    /// clients repeat them.
    pub(crate) fn forward_to_new_primary(&mut self) {
        if self.views.is_primary() || !self.is_active() {
            return;
        }
        let start = usize::from(self.id.0);
        let waiting = self.pool.earliest_of_each(MAX_FORWARDED_PER_CLIENT, start);
        waiting.into_iter().for_each(|item| self.forward_item(item));
    }

    /// Forwards requests again that the primary has not proposed.
    pub(crate) fn forward_overdue_requests(&mut self) {
        if self.views.is_primary() || !self.is_active() {
            return;
        }
        let (now, start) = (self.now.instant, usize::from(self.id.0));
        let interval = self.settings.status_interval;
        let max_interval = self.progress.timeout().halved();
        let overdue = self.pool.take_overdue(now, interval, max_interval, start);
        overdue.into_iter().for_each(|item| self.forward_item(item));
    }

    pub(crate) fn forward_item(&mut self, item: Item) {
        let message = match item {
            Item::Request(request) => PeerMessage::Relay(request),
            Item::NextKey(next) => PeerMessage::NextKey(next),
            Item::TimerReport(report) => PeerMessage::TimerReport(report),
        };
        self.out.send_now(crate::To::Peer(self.views.primary()), message);
    }

    // Rotation.

    /// Counts a stable checkpoint, and leaves the view if the configured rotation is due (VC-14).
    pub(crate) fn consider_rotation(&mut self) {
        let is_due = self.progress.count_checkpoint(self.stable(), self.epoch.parameters.rotation);
        if is_due && self.is_active() {
            // With short views, the timeout would otherwise double at each turn of a silent primary, and never
            // shrink in time.
            self.progress.halve_timeout();
            self.suspect_primary(ViewChangeReason::Rotation);
        }
    }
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
        (0..6).for_each(|_| monitor.on_view_change());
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
