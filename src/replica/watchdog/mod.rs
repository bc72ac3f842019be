//! Decides when to leave a view. **A mistake here makes the cluster slow**, or stalls it: a faulty
//! primary stays, or a correct one is replaced.
//!
//! # Invariants
//!
//! - The [`Watchdog`] gets events and a read-only [`Observation`]. It returns deadlines and reasons to
//!   leave the view. It cannot sign, send or write anything, and leaving a view is safe at any time.
//! - The view-change timeout never grows beyond its configured maximum (VC-8). It also extends the
//!   tolerance for the age of a proposal (NC-6).
//! - A replica that is behind does not blame the primary for its own lag (VC-3).
//!
//! | file | contents |
//! | --- | --- |
//! | this one | the events and the verdicts (VC-1 to VC-3, VC-14, VC-16 to VC-19) |
//! | `progress` | the view-change timeout, its timers, and latency samples (VC-8) |
//! | `fairness` | the requesters that recent batches served (VC-1) |
//! | `evidence` | the replicas that are proven faulty (EV) |

mod evidence;
mod fairness;
mod progress;

pub use evidence::MAX_EVIDENCE;

use crate::mempool::{Pool, requester_of};
use crate::observation::Observation;
use crate::serve::executor::Executed;
use crate::{Settings, ViewChangeReason};
use evidence::Accusations;
use fairness::Fairness;
use progress::{Blame, MAX_SAMPLES_AT_ONCE, ProgressMonitor};
use quorate_core::types::{Instant, ReplicaId, Seq, Span};
use quorate_message::{ActiveEpoch, Batch};
use std::sync::Arc;

/// Watches the primary, to detect one that is silent, unfair, slow or proven faulty.
pub(crate) struct Watchdog {
    progress: ProgressMonitor,
    fairness: Fairness,
    pub(crate) accusations: Accusations,
}

impl Watchdog {
    pub(crate) fn new(
        id: ReplicaId,
        epoch: Arc<ActiveEpoch>,
        settings: &Settings,
        now: Instant,
    ) -> Watchdog {
        Watchdog {
            progress: ProgressMonitor::new(settings, now),
            fairness: Fairness::default(),
            accusations: Accusations::new(id, epoch),
        }
    }

    // Verdicts.

    /// Returns the reason to leave the view now, if the primary is silent, unfair or slow.
    pub(crate) fn judge_primary(
        &mut self,
        pool: &Pool,
        replica: &Observation<'_>,
    ) -> Option<ViewChangeReason> {
        if !watches_primary(replica) {
            None
        } else if self.is_timed_out(pool, replica) {
            Some(ViewChangeReason::NothingExecuted)
        } else if self.is_primary_unfair(pool, replica) {
            Some(ViewChangeReason::Unfair)
        } else if self.progress.is_primary_slow() {
            self.progress.double_slow_tolerance();
            Some(ViewChangeReason::Slow)
        } else if replica.views.has_any_left() && self.progress.may_follow(replica.now) {
            // That replica votes again only in the next view. Until then, a quorum may need the faulty replicas.
            // A faulty replica may only pretend to have left, so each view lasts for a minimum time.
            Some(ViewChangeReason::ReplicaLeft)
        } else {
            None
        }
    }

    /// Whether [`Self::judge_primary`] would blame the primary for something that has waited too long.
    pub(crate) fn is_overdue(&self, pool: &Pool, replica: &Observation<'_>) -> bool {
        watches_primary(replica)
            && (self.is_timed_out(pool, replica) || self.is_primary_unfair(pool, replica))
    }

    /// Returns when this replica suspects the primary for lack of progress.
    pub(crate) fn deadline(&self, pool: &Pool, replica: &Observation<'_>) -> Option<Instant> {
        if !watches_primary(replica) || self.is_behind(replica) {
            return None;
        }
        // After a restart, executed batches must be decided again: a peer that lacks them may
        // find the commit certificates nowhere else.
        let slots = replica.views.slots(replica.provable_through.next());
        let slots =
            slots.filter(|(seq, _)| *seq > replica.executed || !replica.entries.is_decided(*seq));
        let undecided = slots.filter_map(|(_, slot)| slot.proposed()).min();
        let blocked_query = replica.reads.blocked_since(self.ordered_through(replica.executed));
        let query_deadline = blocked_query.map(|since| self.progress.query_deadline(since));
        self.progress.deadline(undecided, pool.oldest()).into_iter().chain(query_deadline).min()
    }

    fn is_timed_out(&self, pool: &Pool, replica: &Observation<'_>) -> bool {
        self.deadline(pool, replica).is_some_and(|due| due <= replica.now)
    }

    /// Whether a client has waited for the timeout while others were served repeatedly (VC-1).
    ///
    /// A full window is no excuse: the primary chose whom it served in it.
    fn is_primary_unfair(&self, pool: &Pool, replica: &Observation<'_>) -> bool {
        if self.lacks_batches(replica) {
            return false;
        }
        let overdue = pool
            .oldest_of_each()
            .filter(|(_, waiting)| waiting.since.plus(self.timeout()) <= replica.now)
            .map(|(requester, waiting)| (requester, waiting.excused_through));
        self.fairness.is_any_starved(overdue)
    }

    /// Whether this replica is behind its peers, so that the primary is not at fault (VC-3).
    ///
    /// If this replica has executed its whole window, it waits for a checkpoint, not for the primary.
    /// The window ends with the epoch.
    fn is_behind(&self, replica: &Observation<'_>) -> bool {
        self.lacks_batches(replica)
            || replica.provable_through.max(replica.checkpoints.highest_certified())
                >= replica.window_end
    }

    /// Whether others have executed more than this replica.
    ///
    /// A commit certificate above the executed number is not enough. The primary may have left a
    /// gap below it, and then no replica can execute it. After a state transfer, there may be no
    /// certificate yet. Replicas that have left the view do not count: the primary could send
    /// certificates only to one of them, and keep all others behind.
    fn lacks_batches(&self, replica: &Observation<'_>) -> bool {
        let (view, executed) = (replica.views.current(), replica.executed);
        let weak_quorum = replica.epoch.committee().weak_quorum();
        let may_have_gap = self.is_lagging()
            || replica.entries.last_decided() > Some(executed)
            || replica.reads.blocked_since(executed).is_some();
        replica.checkpoints.highest_certified() > executed
            || replica.is_in_transfer
            || may_have_gap && replica.peers.count_ahead(view, executed.next()) >= weak_quorum
    }

    /// Whether the primary could propose a new request immediately. This depends on the numbers in
    /// progress and the requests that already wait.
    pub(crate) fn primary_has_room(&self, pool: &Pool, replica: &Observation<'_>) -> bool {
        let ordered = self.ordered_through(replica.executed);
        let (items, bytes) = pool.backlog();
        let parameters = &replica.epoch.parameters;
        let has_backlog =
            items as u64 >= parameters.batch_items || bytes as u64 >= parameters.batch_bytes;
        ordered.since(replica.executed) < replica.pipeline.div_ceil(2)
            && replica.views.bytes_in_flight(replica.executed, ordered)
                < parameters.batch_bytes.div_ceil(2)
            && (!has_backlog || self.neglects_backlog(pool, replica))
    }

    /// Whether the primary is idle or sends small batches despite a backlog. If so, the backlog does not
    /// explain its latency.
    fn neglects_backlog(&self, pool: &Pool, replica: &Observation<'_>) -> bool {
        let is_long = |since| replica.now.since(since) > replica.settings.slow_primary_min_delay;
        let is_idle = self.ordered_through(replica.executed) == replica.executed
            && is_long(self.last_progress());
        (is_idle || !self.fairness.is_latest_large()) && pool.oldest().is_some_and(is_long)
    }

    // Events.

    /// Restarts the timers, because this replica may vote from now on.
    pub(crate) fn on_voting(&mut self, now: Instant) {
        self.progress.restart_timers(now);
    }

    /// Notes how long a proposal of the primary arrived after the first vote for it.
    pub(crate) fn on_proposal(&mut self, lateness: Span) {
        self.progress.measure_lateness(lateness);
    }

    /// Notes that all numbers up to `through` are ordered, with the [`earliest_arrivals`] of their batches.
    pub(crate) fn on_ordered(&mut self, through: Seq, arrivals: Vec<Instant>, now: Instant) {
        self.progress.measure_ordering(through, arrivals, now);
    }

    /// Notes the batch that was just executed. `was_awaited` says whether one of its items waited here.
    pub(crate) fn on_executed(
        &mut self,
        batch: Option<&Batch>,
        executed: &Executed,
        was_awaited: bool,
        replica: &Observation<'_>,
    ) {
        let (seq, now, parameters) = (replica.executed, replica.now, &replica.epoch.parameters);
        let ordered_at = replica.views.slot(seq).and_then(|slot| slot.ordered_at);
        self.progress.measure_agreement(ordered_at, now);
        let (bytes, items) = (batch.map_or(0, Batch::size) as u64, executed.items.len() as u64);
        let fill = (100 * bytes / parameters.batch_bytes).max(100 * items / parameters.batch_items);
        self.progress.note_execution(executed.served, fill, now);
        if was_awaited {
            self.progress.shrink_timeout(now);
        }
        self.fairness.record_fill(seq, fill);
        if watches_primary(replica) {
            for item in executed.items.iter().filter(|item| item.is_first_time) {
                let (requester, number) = requester_of(item.key);
                self.fairness.record(seq, requester, number);
            }
        }
    }

    /// Notes that a state transfer skipped `batches`, and whether they served the oldest waiting item.
    pub(crate) fn on_state_fetched(&mut self, batches: u64, was_awaited: bool, now: Instant) {
        self.progress.note_fetched(batches);
        if was_awaited {
            self.progress.note_operation(now);
        }
    }

    /// Counts a stable checkpoint. Returns a reason to leave the view if the rotation is due (VC-14).
    pub(crate) fn on_stable_checkpoint(
        &mut self,
        replica: &Observation<'_>,
    ) -> Option<ViewChangeReason> {
        let (stable, rotation) = (replica.checkpoints.stable(), replica.epoch.parameters.rotation);
        let is_due = self.progress.count_checkpoint(stable, rotation);
        if !is_due || !replica.views.is_active() {
            return None;
        }
        // With short views, the timeout would otherwise double at each turn of a silent primary, and never
        // shrink in time.
        self.progress.halve_timeout();
        Some(ViewChangeReason::Rotation)
    }

    /// Adjusts the timeout just before this replica leaves its view (VC-8).
    pub(crate) fn on_leave_view(&mut self, why: ViewChangeReason, replica: &Observation<'_>) {
        use ViewChangeReason::*;
        let views = replica.views;
        let blame = match why {
            _ if self.accusations.skips(views.current()) => Blame::NotTimeout,
            CannotPropose | PrimaryLeft | ReplicaLeft => Blame::NotTimeout,
            Joined if views.has_primary_left() => Blame::NotTimeout,
            Joined if views.is_active() && self.progress.may_others_follow(replica.now) => {
                Blame::NotTimeout
            }
            Joined | NothingExecuted | Unfair | Slow | NewViewTimeout | Rotation | ProvenFaulty => {
                Blame::PrimaryOrTimeout
            }
        };
        self.progress.leave_view(blame);
        self.fairness.clear();
    }

    /// Restarts all timers and measurements for a view whose new-view chose up to `last_chosen`.
    pub(crate) fn on_enter_view(&mut self, last_chosen: Seq, now: Instant) {
        self.fairness.clear();
        self.progress.enter_view(last_chosen, now);
    }

    /// Excuses the primary while this replica is behind (VC-3, VC-17).
    pub(crate) fn track_lag(&mut self, replica: &Observation<'_>) {
        self.progress.track_lag(self.is_behind(replica), replica.now);
    }

    /// Runs the timer for empty batches while the primary owes them (CP-4). Returns whether it starts now.
    pub(crate) fn track_empty_batches(
        &mut self,
        is_owed: bool,
        is_end_fixed: bool,
        now: Instant,
    ) -> bool {
        self.progress.track_empty_batches(is_owed, is_end_fixed, now)
    }

    /// Forgets the batches that no waiting item can hold against the primary.
    pub(crate) fn prune(&mut self, pool: &Pool) {
        self.fairness.prune(pool.min_excused());
    }

    // Measurements, which other timers scale with.

    /// The view-change timeout (VC-8).
    pub(crate) fn timeout(&self) -> Span {
        self.progress.timeout()
    }

    /// The median agreement time in this view, or 0 without samples.
    pub(crate) fn agreement_time(&self) -> Span {
        self.progress.agreement_time()
    }

    /// How long a proposal may arrive after the first vote for it (NC-11).
    pub(crate) fn grace_period(&self) -> Span {
        self.progress.grace_period()
    }

    /// How long this replica waits for others to check a batch (OP-2).
    pub(crate) fn check_timeout(&self) -> Span {
        self.progress.check_timeout()
    }

    /// When a batch was last executed, or the timers were restarted.
    pub(crate) fn last_progress(&self) -> Instant {
        self.progress.last_progress()
    }

    /// The number up to which all numbers have a proposal or are decided.
    pub(crate) fn ordered_through(&self, executed: Seq) -> Seq {
        self.progress.ordered_through(executed)
    }

    /// Whether this replica was behind at the last call of [`Self::track_lag`].
    pub(crate) fn is_lagging(&self) -> bool {
        self.progress.is_lagging()
    }
}

/// Whether this replica judges the primary.
fn watches_primary(replica: &Observation<'_>) -> bool {
    replica.may_vote && replica.is_active_backup()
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
