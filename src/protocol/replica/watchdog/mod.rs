//! Decides when to leave a view. **A mistake here makes the cluster slow**, or stalls it: a faulty
//! primary stays, or a correct one is replaced.
//!
//! A replica that wants to replace the primary *complains*, and keeps voting. The view ends when
//! enough replicas complain. A backup has four reasons of its own, in [`Watchdog::complaint_due`]:
//!
//! | rule | a backup complains if |
//! | --- | --- |
//! | VC-1, silence | something waits, and the primary has sent nothing for the timeout |
//! | VC-2, deadline | something has waited for four timeouts |
//! | VC-20, term | the primary has led for a little longer than its predecessors |
//! | VC-21, no primary | the primary has resigned, is unavailable, or is proven faulty |
//!
//! A backup never asks *why* something waits, because a hostile client could make any excuse look
//! true or false. So such a client can have a correct primary replaced after one deadline. But the
//! organisation behind that client gains nothing: a view change is cheap, and when the terms of
//! other primaries are cut short, the term of its own replica shrinks, too.
//!
//! # Invariants
//!
//! - The [`Watchdog`] gets events and a read-only [`Core`]. It returns deadlines and reasons
//!   to complain. It cannot sign, send or write anything, and leaving a view is safe at any time.
//! - Nothing that a primary says or sends extends the deadline or its term.
//! - The view-change timeout never grows beyond its ceiling (VC-8). That also bounds the
//!   tolerated age of a proposal (NC-6).
//!
//! | file | contents |
//! | --- | --- |
//! | this one | the reasons to complain |
//! | `complaints` | the complaints of all members, and when they end a view (VC-4, VC-6) |
//! | `rotation` | which primaries are passed over at once (VC-21) |
//! | `terms` | how long a primary may lead (VC-20) |
//! | `timeout` | the view-change timeout (VC-8), and the agreement time that other timers scale with |
//! | `evidence` | the replicas that are proven faulty (EV) |

mod complaints;
mod evidence;
mod rotation;
mod terms;
mod timeout;

pub use evidence::{MAX_EVIDENCE, MAX_REPEATED_EVIDENCE_BYTES};

use crate::core::Core;
use crate::mempool::Pool;
use crate::peers::IDLE_FACTOR;
use crate::peers::{Lag, Peers};
use crate::{ReplicaSettings, ViewChangeReason};
use complaints::Complaints;
use evidence::Accusations;
use quorate_core::types::{Committee, Instant, ReplicaId, Span, View};
use quorate_message::{ActiveEpoch, Evidence, Verified};
use quorate_state::work::Work;
use rotation::PrimaryFacts;
use std::sync::Arc;
use terms::Terms;
use timeout::Timeouts;

/// A replica counts as absent if no status has shown for this long that it may vote. The unit is
/// the interval between the status messages of an idle replica (VC-21).
const MAX_ABSENCE_INTERVALS: u64 = 3;

/// The primary sends nothing while it executes a batch, and its machine may be slow. So we tolerate
/// its silence for this many times the batch's estimated execution time before the timeout begins
/// to run (VC-1).
const MAX_SLOWNESS: u64 = 6;

/// What the watchdog needs to know from the other components.
pub(crate) struct Surroundings<'a> {
    pub(crate) pool: &'a Pool,
    pub(crate) peers: &'a Peers,
    /// Since when a read has been waiting for a batch to be executed, if any read is waiting.
    pub(crate) read_blocked_since: Option<Instant>,
    pub(crate) is_in_transfer: bool,
}

/// Watches the primary, and decides when this replica should complain about it, which means calling
/// for a view change.
pub(crate) struct Watchdog {
    complaints: Complaints,
    timeouts: Timeouts,
    accusations: Accusations,
    terms: Terms,
    /// How far this replica is behind the others.
    own_lag: Lag,
    /// The view for which we are timing the primary, including its term (the time that it may lead
    /// before it is routinely replaced).
    view: View,
    /// When this replica sent its view-change for this view, or began to vote. Time that a request
    /// or proposal has waited before then does not count against the primary.
    timed_from: Instant,
    /// When a batch was last executed, or the timers were restarted.
    last_progress: Instant,
    /// Until when the cluster counts as busy, even if no request waits at this replica. A primary
    /// is routinely replaced after its term, and only busy time counts towards that term.
    busy_until: Instant,
    /// Until when the primary may be silent because it executes a batch or begins its view.
    excused_until: Instant,
    /// Since when the primary has been expected to propose batches even without requests, for
    /// example to reach the end of the epoch (CP-4).
    empty_batches_owed: Option<Instant>,
    /// The time up to which `on_tick` has updated the primary's time in office and the adaptive
    /// timeout.
    counted_until: Instant,
    /// Whether this process is about to stop, and so resigns whenever it is the primary.
    is_stopping: bool,
}

impl Watchdog {
    pub(crate) fn new(
        id: ReplicaId,
        epoch: Arc<ActiveEpoch>,
        settings: &ReplicaSettings,
        now: Instant,
    ) -> Watchdog {
        Watchdog {
            complaints: Complaints::new(id),
            timeouts: Timeouts::new(settings, settings.max_timeout(&epoch)),
            accusations: Accusations::new(epoch),
            terms: Terms::new(settings.term),
            own_lag: Lag::default(),
            view: View::FIRST,
            timed_from: now,
            last_progress: now,
            busy_until: now,
            excused_until: now,
            empty_batches_owed: None,
            counted_until: now,
            is_stopping: false,
        }
    }

    pub(crate) fn complaints(&self) -> &Complaints {
        &self.complaints
    }

    pub(crate) fn timeouts(&self) -> &Timeouts {
        &self.timeouts
    }

    pub(crate) fn accusations(&self) -> &Accusations {
        &self.accusations
    }

    // Verdicts.

    /// Returns when and why this replica will complain (call for a view change), unless an event
    /// such as progress changes that first.
    pub(crate) fn complaint_due(
        &self,
        seen: &Surroundings<'_>,
        core: &Core,
    ) -> Option<(Instant, ViewChangeReason)> {
        if !self.is_content(core) {
            return None;
        }
        if let Some(why) = self.why_primary_is_gone(seen.peers, core) {
            return Some((core.now, why));
        }
        if core.views().is_primary() {
            return None;
        }
        let waiting_since = self.waiting_since(seen, core);
        let silence = waiting_since
            .map(|since| (self.silence_due(since, seen.peers, core), ViewChangeReason::Silence));
        let deadline = waiting_since
            .map(|since| since.plus(self.timeouts.deadline()))
            .or_else(|| self.end_of_exemption(seen, core))
            .map(|due| (due, ViewChangeReason::Deadline));
        let is_term_over = self.term_used() >= self.term();
        let term = is_term_over.then_some((core.now, ViewChangeReason::EndOfTerm));
        [silence, deadline, term].into_iter().flatten().min()
    }

    /// The current view of this replica, or the later view that it has called for in a complaint.
    pub(crate) fn wanted_view(&self, core: &Core) -> View {
        self.complaints.wanted_by(core.id).max(core.views().current())
    }

    /// The view that this replica has called for in a complaint, if it has not entered that view
    /// yet. The caller repeats the complaint for as long as this returns a view.
    pub(crate) fn open_complaint(&self, core: &Core) -> Option<View> {
        let wanted = self.wanted_view(core);
        (core.may_vote() && wanted > core.views().last_entered()).then_some(wanted)
    }

    /// Whether this replica votes, and has not called for a later view than its current one.
    fn is_content(&self, core: &Core) -> bool {
        core.may_vote() && !self.complaints.has_complained(core.id, core.views().current())
    }

    /// Returns when this replica began to wait for the primary in this view. We go by the oldest
    /// thing that is outstanding, such as a request, a proposal or the new-view.
    ///
    /// The result can lie in the future. That happens if all waiting requests are from clients that
    /// are over their rate limit, because the primary is not allowed to propose those yet (SC-4).
    fn oldest_wait(&self, seen: &Surroundings<'_>, core: &Core) -> Option<Instant> {
        if !core.views().is_active() {
            return Some(self.timed_from);
        }
        let next_empty_batch = self.empty_batches_owed.map(|since| since.max(self.last_progress));
        let waits =
            [seen.pool.oldest(), seen.read_blocked_since, oldest_undecided(core), next_empty_batch];
        let oldest = waits.into_iter().flatten().min()?;
        Some(oldest.max(self.timed_from))
    }

    /// Like `oldest_wait`, but returns none if the wait may be due to this replica's own lag, and
    /// not to the primary (VC-3).
    ///
    /// A faulty primary can keep a backup slightly behind for ever, so lag must not excuse the
    /// primary for good. We consider the moment at which the wait exceeded its deadline. Once we
    /// have executed everything that the others had executed at that moment, and are still waiting,
    /// our lag cannot be the cause. We then blame the primary after all.
    fn waiting_since(&self, seen: &Surroundings<'_>, core: &Core) -> Option<Instant> {
        let since = self.oldest_wait(seen, core)?;
        let was_late_everywhere =
            since.plus(self.timeouts.deadline()) <= self.own_lag.caught_up_at();
        let is_exempt = core.views().is_active() && is_behind(seen, core) && !was_late_everywhere;
        (!is_exempt).then_some(since)
    }

    /// Returns when this replica complains about its oldest wait even if it is still behind (VC-3).
    ///
    /// A primary that keeps having batches executed has many ways to prolong a lag, so only a timer
    /// can bound the worst case. A full window needs no timer, because nothing is executed then.
    fn end_of_exemption(&self, seen: &Surroundings<'_>, core: &Core) -> Option<Instant> {
        let since = self.oldest_wait(seen, core).filter(|_| !is_window_full(core))?;
        Some(since.plus(self.timeouts.longest_deadline()))
    }

    /// Returns a time that shows how far this replica lags: it has executed everything that the
    /// others had executed at that time. If it is not behind, the result is the current time
    /// (VC-3).
    pub(crate) fn caught_up_at(&self, seen: &Surroundings<'_>, core: &Core) -> Instant {
        if is_behind(seen, core) { self.own_lag.caught_up_at() } else { core.now }
    }

    /// Returns when the primary will have been silent for too long (VC-1).
    fn silence_due(&self, waiting_since: Instant, peers: &Peers, core: &Core) -> Instant {
        let heard = peers.heard_at(core.views().primary()).unwrap_or_default();
        let last_sign_of_life = heard.max(self.last_progress).max(self.excused_until);
        waiting_since.max(last_sign_of_life).plus(self.timeouts.view_change())
    }

    /// Whether the primary has stalled: it is silent, or we have waited for it for two view-change
    /// timeouts without executing any batch, or for three without one of its own. A stall suggests
    /// that the timeout may be too short for this network (VC-8).
    ///
    /// A single request that waits too long is no stall, because any client can cause that by
    /// overloading the primary, and could then drive up the timeout. But no client can keep a
    /// correct primary from executing anything at all.
    pub(crate) fn is_stalled(&self, seen: &Surroundings<'_>, core: &Core) -> bool {
        let Some(since) = self.waiting_since(seen, core) else { return false };
        let is_silent =
            !core.views().is_primary() && self.silence_due(since, seen.peers, core) <= core.now;
        let timeout = self.timeouts.view_change();
        let is_stuck = core.now.since(since.max(self.last_progress)) >= timeout.times(2);

        // A faulty replica can have the batches of earlier views decided whenever it likes, so they
        // do not show that this view works. But they may be heavy, so they get some more time.
        let has_own_batch = core.views().is_free(core.executed());
        let has_not_begun = !has_own_batch && core.now.since(since) >= timeout.times(3);
        self.is_content(core) && (is_silent || is_stuck || has_not_begun)
    }

    /// Returns why there is no point in waiting for the primary of the current view (VC-21).
    fn why_primary_is_gone(&self, peers: &Peers, core: &Core) -> Option<ViewChangeReason> {
        let views = core.views();
        if views.is_primary() {
            return self.is_stopping.then_some(ViewChangeReason::Stopping);
        }

        // We judge the new primary's absence only as of the moment when we sent our view-change.
        // After that moment, its status messages might be queued behind a large new-view.
        let primary = views.primary();
        let absence = self.timed_from.since(peers.seen_voting_at(primary));
        let facts = PrimaryFacts {
            is_accused: self.accusations.skips(views.current()),
            has_resigned: self.complaints.has_complained(primary, views.current()),
            is_disconnected: peers.is_disconnected(primary),
            is_absent: !views.is_active() && absence > max_absence(core),
        };
        facts.reason_to_pass_over()
    }

    // Events.

    pub(crate) fn on_complaint(&mut self, by: ReplicaId, wanted: View) {
        self.complaints.add(by, wanted);
    }

    pub(crate) fn on_own_complaint(&mut self, wanted: View, why: ViewChangeReason) {
        self.complaints.add_own(wanted, why);
    }

    /// Keeps evidence, and returns whether it is new.
    pub(crate) fn on_evidence(&mut self, evidence: &Verified<Evidence>) -> bool {
        self.accusations.add(evidence)
    }

    pub(crate) fn restore_evidence(&mut self, evidence: Verified<Evidence>) {
        self.accusations.restore(evidence);
    }

    /// Notes how long a batch has taken from its acceptance to its execution.
    pub(crate) fn measure_agreement(&mut self, time: Span) {
        self.timeouts.measure_agreement(time);
    }

    #[cfg(feature = "testing")]
    pub(crate) fn tolerate_faulty_primaries(&mut self) {
        self.accusations.tolerate_faulty_primaries();
    }

    #[cfg(feature = "testing")]
    pub(crate) fn assume_grown_timeout(&mut self, timeout: Span) {
        self.timeouts.assume_grown(timeout);
    }

    /// Starts the timers of a view as soon as this replica sends its view-change for that view, so
    /// that the new primary gains no time by sending its new-view late.
    pub(crate) fn on_ask_for_view(&mut self, view: View, peers: &Peers, core: &Core) {
        let committee = core.epoch.committee();
        let primary = committee.primary(view);
        self.start_clocks_of(view, committee, core.now);

        // A primary's term (how long it may lead) follows the mean duration of the recent views. We
        // include this view in that mean if its primary is reachable, even if we never enter the
        // view. The reason is that a faulty primary can leave its successor so far behind that it
        // misses its deadline. That short view must shorten the faulty primary's own next term.
        let is_heard = peers.is_heard(primary, core.now, max_absence(core));
        if primary == core.id || (is_heard && !peers.is_disconnected(primary)) {
            self.terms.on_primary_alive();
        }
    }

    fn start_clocks_of(&mut self, view: View, committee: Committee, now: Instant) {
        self.view = view;
        self.terms.begin_next(self.timeouts.deadline(), committee);
        self.timeouts.on_next_view(committee);
        self.restart_timers(now);
    }

    /// Notes a view that this replica has entered, perhaps without having sent a view-change for
    /// it.
    pub(crate) fn on_enter_view(&mut self, view: View, committee: Committee, now: Instant) {
        if view != self.view {
            self.start_clocks_of(view, committee, now);
        }
        self.terms.on_primary_alive();
    }

    /// Begins the first view of an epoch. If the primary stays the same, the time that it has
    /// already led still counts towards its routine replacement.
    pub(crate) fn begin_epoch(
        &mut self,
        epoch: &Arc<ActiveEpoch>,
        last_primary: ReplicaId,
        now: Instant,
    ) {
        let committee = epoch.committee();
        self.complaints.begin_epoch();
        self.timeouts.begin_epoch(epoch);
        self.accusations.begin_epoch(Arc::clone(epoch));
        self.view = View::FIRST;
        if committee.primary(View::FIRST) != last_primary {
            self.terms.begin_next(self.timeouts.deadline(), committee);
        }
        self.terms.on_primary_alive();
        self.restart_timers(now);
    }

    /// Counts the time since the last tick towards the primary's term, after which it is routinely
    /// replaced (VC-20). Also adapts the view-change timeout (VC-8).
    pub(crate) fn on_tick(&mut self, seen: &Surroundings<'_>, core: &Core) {
        let now = core.now;
        let last_tick = std::mem::replace(&mut self.counted_until, now);
        let passed = now.since(last_tick);
        if !seen.is_in_transfer && !is_window_full(core) {
            let confirmed = seen.peers.executed_by(core.epoch.committee().weak_quorum());
            let furthest = confirmed.max(core.states.highest_certified());
            self.own_lag.measure(core.executed(), furthest, now);
        }
        let waiting_since = self.waiting_since(seen, core);

        let after_execution = self.busy_until.since(last_tick);
        let waited = waiting_since.map_or(Span::ZERO, |since| now.since(since));
        self.terms.add_busy_time(after_execution.plus(waited).min(passed));

        // Time in which the primary does not stall eventually lowers the timeout. Once we have
        // called for a view change, `is_stalled` is always false, so we must not count that time.
        // Otherwise a network that takes long to complete the view change would look healthy.
        if self.is_stalled(seen, core) {
            self.timeouts.on_stall(core.views().primary());
        } else if self.is_content(core) {
            self.timeouts.on_calm(passed, core.epoch.committee());
        }
    }

    /// Restarts the timers, because nothing that waited so far was the primary's fault.
    pub(crate) fn restart_timers(&mut self, now: Instant) {
        self.timed_from = now;
        self.last_progress = now;
        self.counted_until = now;
    }

    /// Notes progress: a batch was executed, a state was fetched, or a new stable checkpoint has
    /// made further sequence numbers available after all were used up.
    pub(crate) fn on_progress(&mut self, now: Instant) {
        self.last_progress = now;

        // A primary is routinely replaced after it has led a busy cluster for a certain time. But a
        // backup cannot be sure that the cluster is idle: clients send their requests to the
        // primary first, and the primary might be delaying them. We therefore count the cluster as
        // busy for the duration of `deadline()` after each sign of progress.
        self.busy_until = now.plus(self.timeouts.deadline());
    }

    /// Excuses the primary's silence for the duration of a batch that we began to execute at
    /// `began`. The primary executes the same batch at about the same time, and sends nothing
    /// meanwhile.
    pub(crate) fn on_work(&mut self, work: Work, began: Instant) {
        let until = began.plus(work.times(MAX_SLOWNESS).time());
        self.excused_until = self.excused_until.max(until);
    }

    /// Excuses the new primary's silence after we have sent it a large view-change (TR-8).
    /// Receiving the view-changes can saturate the primary's network link for the duration
    /// `transfer`. Sending its new-view can take as long again, so we allow twice that time.
    ///
    /// Even the primary's small messages might not reach us meanwhile. TCP can stall a connection
    /// on a saturated link for seconds, and messages that follow the new-view have to wait while we
    /// verify it.
    pub(crate) fn on_large_view_change(&mut self, transfer: Span, now: Instant) {
        let until = now.plus(transfer.times(2).min(self.timeouts.deadline()));
        self.excused_until = self.excused_until.max(until);
    }

    /// Makes this replica resign whenever it is the primary.
    pub(crate) fn on_stopping(&mut self) {
        self.is_stopping = true;
    }

    /// Notes whether the primary must propose batches even without requests (CP-4). Returns whether
    /// this duty has just begun.
    pub(crate) fn track_empty_batches(&mut self, is_owed: bool, now: Instant) -> bool {
        let begins = is_owed && self.empty_batches_owed.is_none();
        self.empty_batches_owed = is_owed.then(|| self.empty_batches_owed.unwrap_or(now));
        begins
    }

    /// The length of the primary's term: how long it may lead before it is routinely replaced
    /// (VC-20).
    pub(crate) fn term(&self) -> Span {
        self.terms.length(self.timeouts.deadline())
    }

    pub(crate) fn term_used(&self) -> Span {
        self.terms.used(self.timeouts.deadline())
    }

    /// The time from which waits count against the current primary.
    pub(crate) fn timed_from(&self) -> Instant {
        self.timed_from
    }

    /// When a batch was last executed, or the timers were restarted.
    pub(crate) fn last_progress(&self) -> Instant {
        self.last_progress
    }
}

fn max_absence(core: &Core) -> Span {
    core.settings.status_interval.times(IDLE_FACTOR * MAX_ABSENCE_INTERVALS)
}

/// Returns when the oldest undecided proposal arrived.
///
/// A batch that we have executed counts as undecided if we lack its commit certificate, as can
/// happen after a restart. It must be decided again, because a peer that is behind may find the
/// certificate nowhere else.
fn oldest_undecided(core: &Core) -> Option<Instant> {
    let proposals = core
        .proposals
        .times_from(core.provable_through().next())
        .filter(|(seq, _)| *seq > core.executed() || !core.certificates().is_decided(*seq));
    proposals.map(|(_, since)| since).min()
}

/// Whether this replica waits for its peers or for a checkpoint, not for the primary (VC-3).
///
/// While we are behind, we do not blame the primary for delays. Only peers that are still in our
/// view count as ahead of us. Otherwise a faulty primary could send commit certificates only to a
/// replica that has left the view. All others would then think that they are behind, and would
/// never blame the primary.
pub(crate) fn is_behind(seen: &Surroundings<'_>, core: &Core) -> bool {
    let executed = core.executed();
    let certified = core.states.highest_certified();
    let ahead = seen.peers.count_ahead(core.views().current(), executed.next());
    seen.is_in_transfer
        || certified > executed
        || is_window_full(core)
        || ahead >= core.epoch.committee().weak_quorum()
}

fn is_window_full(core: &Core) -> bool {
    core.provable_through().max(core.states.highest_certified()) >= core.window_end()
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Watchdog {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Watchdog {
                nested: complaints, timeouts, accusations, terms;
                fixed: own_lag, view, timed_from, last_progress, busy_until, excused_until,
                    empty_batches_owed, counted_until, is_stopping;
            });
        }
    }
}
