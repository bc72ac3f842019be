//! Decides when to leave a view. **A mistake here makes the cluster slow**, or stalls it: a faulty
//! primary stays, or a correct one is replaced.
//!
//! A replica that is unhappy with the primary *complains*, and keeps voting. The view ends when
//! enough replicas complain. There are four reasons, all in [`Watchdog::complaint_due`]:
//!
//! | rule | the replica complains if |
//! | --- | --- |
//! | VC-1 | something waits, and no batch is executed for the timeout |
//! | VC-2 | one request or query waits for four timeouts |
//! | VC-20 | the primary's term is over |
//! | VC-21 | the primary has resigned, is unavailable, or is proven faulty |
//!
//! None of them needs to be precise: a view change is cheap, and a faulty primary that escapes the
//! others stays for one term.
//!
//! # Invariants
//!
//! - The [`Watchdog`] gets events and a read-only [`Observation`]. It returns deadlines and reasons
//!   to complain. It cannot sign, send or write anything, and leaving a view is safe at any time.
//! - The view-change timeout never grows beyond its configured maximum (VC-8). It also extends the
//!   tolerance for the age of a proposal (NC-6).
//!
//! | file | contents |
//! | --- | --- |
//! | this one | the reasons to complain |
//! | `complaints` | the complaints of all members, and when they end a view (VC-4, VC-6) |
//! | `timeout` | the view-change timeout (VC-8), and the latencies that other timers scale with |
//! | `evidence` | the replicas that are proven faulty (EV) |

mod complaints;
mod evidence;
mod timeout;

pub use evidence::{MAX_EVIDENCE, MAX_REPEATED_EVIDENCE_BYTES};

use crate::mempool::Pool;
use crate::observation::Observation;
use crate::sync::catch_up::IDLE_FACTOR;
use crate::sync::peers::Peers;
use crate::{ReplicaSettings, ViewChangeReason};
use complaints::Complaints;
use evidence::Accusations;
use quorate_core::types::{Instant, ReplicaId, Seq, Span, View};
use quorate_message::ActiveEpoch;
use quorate_state::work::{CAP, Work};
use std::sync::Arc;
use timeout::Timeouts;

/// View-change timeouts after which one request or query starves (VC-2).
const STARVATION_TIMEOUTS: u64 = 4;

/// The lag above which a replica is passed over as the primary, in status intervals of an idle
/// cluster (VC-21).
const MAX_LAG_INTERVALS: u64 = 3;

/// The work from which a batch may take other replicas a large part of a timeout (TR-3).
const HEAVY_BATCH: Work = CAP.times(3);

/// The slowest replica that the others wait for takes this many times as long as the nominal core.
const MAX_SLOWNESS: u64 = 6;

/// Watches the primary.
pub(crate) struct Watchdog {
    pub(crate) complaints: Complaints,
    pub(crate) timeouts: Timeouts,
    pub(crate) accusations: Accusations,
    /// When this replica last asked for a view, entered one, or began to vote.
    restarted: Instant,
    /// When a batch was last executed, or the timers were restarted.
    last_progress: Instant,
    /// Since when the epoch needs empty batches (CP-4).
    empty_batches_owed: Option<Instant>,
    /// The rest of the primary's term (VC-20).
    term_left: Span,
    /// How much longer a term that is over may wait for a stable checkpoint.
    grace_left: Span,
    /// Whether a timeout has expired, and is being extended (TR-3).
    is_overdue: bool,
    /// The busy time up to this instant has counted towards the term.
    charged_until: Instant,
    /// How long the new-view has taken so far, if it is overdue.
    waited_for_view: Span,
    /// A heavy batch that the primary or a quorum may still be executing, and until when at most.
    heavy_batch: Option<(Seq, Instant)>,
    /// When this replica last waited for such a batch.
    heavy_batch_at: Option<Instant>,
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
        let mut watchdog = Watchdog {
            complaints: Complaints::new(id),
            timeouts: Timeouts::new(settings, now),
            accusations: Accusations::new(epoch),
            restarted: now,
            last_progress: now,
            empty_batches_owed: None,
            term_left: Span::ZERO,
            grace_left: Span::ZERO,
            is_overdue: false,
            charged_until: now,
            waited_for_view: Span::ZERO,
            heavy_batch: None,
            heavy_batch_at: None,
            is_stopping: false,
        };
        watchdog.on_new_view(settings, now);
        watchdog
    }

    // Verdicts.

    /// Returns when and why this replica complains about its view, unless something happens before.
    ///
    /// A primary that waits for a transfer gets more time while it is heard, and so does one that
    /// executes a heavy batch (TR-3).
    pub(crate) fn complaint_due(
        &self,
        pool: &Pool,
        peers: &Peers,
        replica: &Observation<'_>,
    ) -> Option<(Instant, ViewChangeReason)> {
        use ViewChangeReason::{NewViewTimeout, NothingExecuted, Starvation};
        let (due, why) = self.unextended_due(pool, peers, replica)?;
        let views = replica.views;
        let heard = peers
            .awaited_transfer_at(views.primary(), views.current())
            .max(self.heavy_batch_at)
            .filter(|_| matches!(why, NewViewTimeout | NothingExecuted | Starvation));
        let limit = due.plus(replica.settings.max_extension(replica.epoch));
        let extended = heard.map(|at| at.plus(self.timeouts.view_change()).clamp(due, limit));
        Some((extended.unwrap_or(due), why))
    }

    /// The view of this replica, or the later one that it has complained for.
    pub(crate) fn wanted_view(&self, replica: &Observation<'_>) -> View {
        self.complaints.wanted_by(replica.id).max(replica.views.current())
    }

    /// The view that this replica wants and has not entered. Its complaint is repeated until then.
    pub(crate) fn open_complaint(&self, replica: &Observation<'_>) -> Option<View> {
        let wanted = self.wanted_view(replica);
        (replica.may_vote && wanted > replica.views.last_entered()).then_some(wanted)
    }

    /// Whether clients may have been unable to renew their leases at some point after this time
    /// (TM-4).
    pub(crate) fn is_stalled(&self, id: ReplicaId, view: View, since: Instant) -> bool {
        let was_executing = self.heavy_batch.is_some() || self.heavy_batch_at > Some(since);
        was_executing || self.is_overdue || self.complaints.has_complained(id, view)
    }

    fn unextended_due(
        &self,
        pool: &Pool,
        peers: &Peers,
        replica: &Observation<'_>,
    ) -> Option<(Instant, ViewChangeReason)> {
        let views = replica.views;
        let timeout = self.timeouts.view_change();
        if !replica.may_vote || self.complaints.has_complained(replica.id, views.current()) {
            return None;
        }
        if let Some(why) = self.why_primary_is_gone(peers, replica) {
            return Some((replica.now, why));
        }
        if !views.is_active() {
            return Some((self.restarted.plus(timeout), ViewChangeReason::NewViewTimeout));
        }
        if self.term_left == Span::ZERO && self.grace_left == Span::ZERO {
            return Some((replica.now, ViewChangeReason::EndOfTerm));
        }
        if views.is_primary() || is_behind(peers, replica) {
            return None;
        }
        let oldest = pool.oldest().into_iter().chain(replica.read_blocked_since).min();
        let waiting = [oldest, oldest_undecided(replica), self.empty_batches_owed];
        let stall = waiting.into_iter().flatten().min().map(|since| {
            (since.max(self.last_progress).plus(timeout), ViewChangeReason::NothingExecuted)
        });
        let starvation = oldest.map(|since| {
            let limit = timeout.times(STARVATION_TIMEOUTS);
            (since.max(self.restarted).plus(limit), ViewChangeReason::Starvation)
        });
        stall.into_iter().chain(starvation).min()
    }

    /// Returns why there is no point in waiting for the primary of the current view (VC-21).
    fn why_primary_is_gone(
        &self,
        peers: &Peers,
        replica: &Observation<'_>,
    ) -> Option<ViewChangeReason> {
        let views = replica.views;
        let primary = replica.views.primary();
        let max_lag = replica.settings.status_interval.times(IDLE_FACTOR * MAX_LAG_INTERVALS);
        // Later, its statuses may wait behind a large new-view.
        let lags = || self.restarted.since(peers.caught_up_at(primary)) > max_lag;
        if views.is_primary() {
            self.is_stopping.then_some(ViewChangeReason::Stopping)
        } else if self.accusations.skips(views.current()) {
            Some(ViewChangeReason::ProvenFaulty)
        } else if self.complaints.has_complained(primary, views.current()) {
            Some(ViewChangeReason::PrimaryResigned)
        } else if peers.is_disconnected(primary) || (!views.is_active() && lags()) {
            Some(ViewChangeReason::PrimaryUnavailable)
        } else {
            None
        }
    }

    // Events.

    /// Starts the timers and the term of a view that this replica has asked for.
    pub(crate) fn on_new_view(&mut self, settings: &ReplicaSettings, now: Instant) {
        self.term_left = settings.term;
        self.grace_left = settings.term.halved().halved();
        self.waited_for_view = Span::ZERO;
        self.timeouts.delay_shrinking(now);
        self.restart_timers(now);
    }

    /// Starts the timers and the term of a view. An extended wait for its new-view counts towards
    /// the term.
    pub(crate) fn on_enter_view(&mut self, settings: &ReplicaSettings, now: Instant) {
        let waited = self.waited_for_view;
        self.on_new_view(settings, now);
        self.term_left = self.term_left.minus(waited);
    }

    /// Notes whether a timeout is being extended. That time counts towards the term immediately.
    pub(crate) fn on_tick(&mut self, pool: &Pool, peers: &Peers, replica: &Observation<'_>) {
        if let Some((seq, until)) = self.heavy_batch {
            self.heavy_batch_at = Some(replica.now);
            self.heavy_batch
                .take_if(|_| until <= replica.now || have_others_executed(seq, peers, replica));
        }
        self.is_overdue =
            self.unextended_due(pool, peers, replica).is_some_and(|(due, _)| due <= replica.now);
        if self.is_overdue {
            self.charge_term(replica.now);
            if !replica.views.is_active() {
                self.waited_for_view = replica.now.since(self.restarted);
            }
        }
    }

    /// Counts the time since the last charge towards the term, up to the limit of VC-2. A backup
    /// cannot tell an idle cluster from one whose clients have not given up on the primary yet.
    fn charge_term(&mut self, now: Instant) {
        let longest = self.timeouts.view_change().times(STARVATION_TIMEOUTS);
        let busy = now.since(self.charged_until).min(longest);
        self.grace_left = self.grace_left.minus(busy.minus(self.term_left));
        self.term_left = self.term_left.minus(busy);
        self.charged_until = now;
    }

    /// Restarts the timers, because nothing that waited so far was the primary's fault.
    pub(crate) fn restart_timers(&mut self, now: Instant) {
        self.restarted = now;
        self.last_progress = now;
        self.charged_until = now;
        self.is_overdue = false;
    }

    /// Notes that a batch was executed, a state fetched, or a full window opened.
    pub(crate) fn on_progress(&mut self, pool: &Pool, now: Instant) {
        self.charge_term(now);
        self.last_progress = now;
        self.timeouts.shrink(pool.oldest(), now);
    }

    /// Notes the work of a batch whose execution began at this time.
    pub(crate) fn on_work(&mut self, seq: Seq, work: Work, began: Instant) {
        if work >= HEAVY_BATCH {
            let until = began.plus(work.times(MAX_SLOWNESS).time());
            let until = self.heavy_batch.map_or(until, |(_, earlier)| until.max(earlier));
            self.heavy_batch = Some((seq, until));
        }
    }

    /// Ends a term that is over: just after a stable checkpoint, view-changes have few
    /// certificates.
    pub(crate) fn on_stable_checkpoint(&mut self) {
        if self.term_left == Span::ZERO {
            self.grace_left = Span::ZERO;
        }
    }

    /// Makes this replica resign whenever it is the primary.
    pub(crate) fn on_stopping(&mut self) {
        self.is_stopping = true;
    }

    /// Notes whether the primary owes empty batches (CP-4). Returns whether that begins now.
    pub(crate) fn track_empty_batches(&mut self, is_owed: bool, now: Instant) -> bool {
        let begins = is_owed && self.empty_batches_owed.is_none();
        self.empty_batches_owed = is_owed.then(|| self.empty_batches_owed.unwrap_or(now));
        begins
    }

    /// The rest of the primary's term (VC-20).
    pub(crate) fn term_left(&self) -> Span {
        self.term_left
    }

    /// When a batch was last executed, or the timers were restarted.
    pub(crate) fn last_progress(&self) -> Instant {
        self.last_progress
    }
}

/// Returns the view that a complaint asks for: the next one whose primary does not decline (VC-22).
pub(crate) fn next_view(peers: &Peers, replica: &Observation<'_>) -> View {
    let committee = replica.epoch.committee();
    let declines = |member: &ReplicaId| {
        if *member == replica.id { replica.settings.decline_turn } else { peers.declines(*member) }
    };
    let passed_over: Vec<_> =
        committee.replicas().filter(declines).take(committee.faults()).collect();
    let mut view = replica.views.current().next();
    for _ in 0..passed_over.len() {
        if passed_over.contains(&committee.primary(view)) {
            view = view.next();
        }
    }
    view
}

/// Whether the primary and a quorum are known to have executed a number that this replica has
/// executed.
fn have_others_executed(seq: Seq, peers: &Peers, replica: &Observation<'_>) -> bool {
    let done: Vec<_> = peers.with_executed(seq).map(|(peer, _)| peer).chain([replica.id]).collect();
    done.contains(&replica.views.primary()) && done.len() >= replica.epoch.committee().quorum()
}

/// Returns when the oldest undecided proposal arrived.
///
/// After a restart, executed batches must be decided again: a peer that lacks them may find the
/// commit certificates nowhere else.
fn oldest_undecided(replica: &Observation<'_>) -> Option<Instant> {
    let proposals = replica
        .proposals
        .times_from(replica.provable_through.next())
        .filter(|(seq, _)| *seq > replica.executed || !replica.certificates.is_decided(*seq));
    proposals.map(|(_, since)| since).min()
}

/// Whether this replica waits for its peers or for a checkpoint, not for the primary (VC-3).
///
/// Replicas that have left the view do not count as ahead: the primary could send certificates only
/// to one of them, and keep all others behind.
pub(crate) fn is_behind(peers: &Peers, replica: &Observation<'_>) -> bool {
    let executed = replica.executed;
    let certified = replica.checkpoints.highest_certified();
    let ahead = peers.count_ahead(replica.views.current(), executed.next());
    replica.is_in_transfer
        || certified > executed
        || replica.provable_through.max(certified) >= replica.window_end
        || ahead >= replica.epoch.committee().weak_quorum()
}

#[cfg(feature = "testing")]
mod audit {
    use super::*;
    use quorate_core::audit::{Audit, Audited};
    use quorate_core::fields;

    impl Audited for Watchdog {
        fn audit(&self, audit: &mut Audit) {
            fields!(audit, self => Watchdog {
                audited: complaints, timeouts, accusations;
                fixed: restarted, last_progress, empty_batches_owed, term_left, grace_left,
                    is_overdue, charged_until, waited_for_view, heavy_batch, heavy_batch_at,
                    is_stopping;
            });
        }
    }
}
