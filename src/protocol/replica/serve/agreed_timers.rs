//! Measures the agreed timers, such as those of leases, and reports their ends (TM-2).
//!
//! No replica can be trusted to say that a lease has expired. So each one measures for itself, and
//! signs a report, which is ordered like a request. A timer ends when `f + 1` members have reported
//! it, because one of them is correct and has really waited.
//!
//! Each replica measures with its own monotonic clock, from the moment at which it executed the
//! batch that started the timer. After a restart, it measures the whole time again. A state
//! transfer does not restart the measurement, because a faulty primary can cause transfers at will.

use crate::epoch::voting_keys::VotingKeys;
use crate::observation::Observation;
use crate::sync::catch_up::IDLE_FACTOR;
use crate::sync::peers::Peers;
use crate::{Effects, To};
use quorate_core::types::{Instant, Seq, Span};
use quorate_message::{MAX_REPORTED_TIMERS, PeerMessage, Signed, TimerReport, Verified};
use quorate_state::State;
use quorate_state::work::{CAP, Work};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

/// The longest tolerated silence, in status intervals of an idle cluster. A peer that is silent for
/// longer counts as disconnected. If this replica gets no tick for longer, we assume that its
/// process was suspended. Neither kind of outage should count against a lease.
const MAX_SILENCE: u64 = 2;

/// The work from which the execution of a batch counts as an outage (TM-4). Ordinary requests
/// cannot fill a batch with that much.
const HEAVY_BATCH: Work = CAP.times(6);

/// We look for stopped timers only after at least this many new ones were added, because that
/// search reads all timers in the state.
const MIN_CLEANED: usize = 1_000;

/// The timers that this replica measures.
#[derive(Default)]
pub(crate) struct AgreedTimers {
    /// The time measured so far. It stands still during an outage.
    measured: Span,
    /// When the measured time was last updated.
    updated: Instant,
    /// When the first heavy batch since `updated` began to execute, if there was one. The time from
    /// then until the next update is not measured (TM-4).
    heavy_batch_at: Option<Instant>,
    /// The end of the window of sequence numbers at the last update. `had_room_at` is when the
    /// window last moved or had a free number, which shows how long it has been full.
    window_end: Seq,
    had_room_at: Instant,
    /// For each timer's id, the batch that started the timer, and the value of `measured` at which
    /// it ends.
    running: BTreeMap<u64, (Seq, Span)>,
    ends: BTreeSet<(Span, u64)>,
    /// When `running` has more entries than this, we remove the timers that were stopped.
    cleaned_at: usize,
    /// The last batch that changed a timer, as of our last look at the state. Only timers that were
    /// started after it are new to us.
    followed: Option<Seq>,
    /// The report that was sent last. We repeat it for as long as executing it would have an
    /// effect.
    report: Option<Verified<Signed<TimerReport>>>,
    report_due: Instant,
    /// When the earliest timer in `report` ended.
    first_ended_at: Instant,
}

impl AgreedTimers {
    /// Measures all timers of a state from the beginning.
    pub(crate) fn new(state: &State, now: Instant) -> AgreedTimers {
        let mut timers = AgreedTimers { updated: now, ..AgreedTimers::default() };
        timers.track_started(state, now);
        timers
    }

    /// Returns when this replica must report a timer or repeat a report.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let end = self.ends.first().map(|(end, _)| self.updated.plus(end.minus(self.measured)));
        let next = if self.report.is_some() { Some(self.updated) } else { end };
        next.map(|next| next.max(self.report_due))
    }

    /// Forgets the sent report once it was executed, so that the next one may follow at once.
    pub(crate) fn settle_report(&mut self, is_open: impl Fn(&TimerReport) -> bool, now: Instant) {
        if self.report.take_if(|sent| !is_open(&sent.body)).is_some() {
            self.report_due = now;
        }
    }

    /// The time from which our latest report counts as waiting for the primary: the end of its
    /// earliest timer, and not the time at which we sent it.
    ///
    /// A replica has only one report in progress at a time, so ended timers can queue up. If the
    /// deadline began anew with each report, a faulty primary could order each one just in time,
    /// and so keep a lease alive that is queued behind thousands of others (TM-2).
    pub(crate) fn report_waits_since(&self) -> Instant {
        self.first_ended_at
    }

    /// Notes the work of a batch whose execution began at this time.
    pub(crate) fn on_work(&mut self, work: Work, began: Instant) {
        if work >= HEAVY_BATCH {
            self.heavy_batch_at.get_or_insert(began);
        }
    }

    /// Begins to measure the timers that were started in the state since the last call.
    pub(crate) fn track_started(&mut self, state: &State, now: Instant) {
        let latest = state.last_timer_change();
        if self.followed == Some(latest) {
            return;
        }
        let measured = self.measured.plus(now.since(self.updated));
        let is_new = |started| self.followed.is_none_or(|followed| started > followed);
        let started = state.timers_since(self.followed).filter(|(_, timer)| is_new(timer.started));
        for (id, timer) in started {
            if self.running.get(&id).is_some_and(|(started, _)| *started == timer.started) {
                continue;
            }

            // Our clock may run up to 1 % faster than the client's, and we must not end its lease
            // early.
            let end = measured.plus(timer.span).plus(Span(timer.span.0 / 100));
            if let Some((_, former)) = self.running.insert(id, (timer.started, end)) {
                self.ends.remove(&(former, id));
            }
            self.ends.insert((end, id));
        }
        self.followed = Some(latest);
        if self.running.len() > self.cleaned_at {
            self.forget_stopped(state);
        }
    }

    /// Learns the timers of a fetched state. Measurements in progress continue.
    pub(crate) fn resume(&mut self, state: &State, now: Instant) {
        // We look at all timers of the state again, even those that we have already measured to
        // their end, because our reports for them may have been dropped during the state transfer.
        self.followed = None;
        self.track_started(state, now);
    }

    /// Forgets the timers that were stopped.
    fn forget_stopped(&mut self, state: &State) {
        let running: BTreeSet<u64> = state.timers_since(None).map(|(id, _)| id).collect();
        self.running.retain(|id, _| running.contains(id));
        self.ends.retain(|(_, id)| running.contains(id));
        self.cleaned_at = 2 * running.len() + MIN_CLEANED;
    }

    /// Makes this replica report all ended timers again, because a report counts only in the epoch
    /// in which it was signed.
    pub(crate) fn begin_epoch(&mut self, state: &State) {
        self.report = None;
        for (id, timer) in state.timers_since(None) {
            // A timer that runs in the state, but no longer here, is one that we have already
            // measured to its end. So it is due at once.
            if let Entry::Vacant(place) = self.running.entry(id) {
                place.insert((timer.started, self.measured));
                self.ends.insert((self.measured, id));
            }
        }
    }

    /// Measures the time since the last tick, unless there was an outage.
    fn advance(&mut self, now: Instant, is_connected: bool, max_pause: Span) {
        let passed = self.heavy_batch_at.take().unwrap_or(now).since(self.updated);
        if is_connected && passed <= max_pause {
            self.measured = self.measured.plus(passed);
        }
        self.updated = now;
    }

    /// Removes the timers that have ended by this replica's clock, up to the limit of one report.
    /// Returns those for which `is_open` says that the state still lacks our report.
    fn take_ended(&mut self, is_open: impl Fn(u64, Seq) -> bool) -> Vec<(u64, Seq)> {
        let mut ended = Vec::new();
        self.first_ended_at = self.updated;
        while let Some((end, id)) =
            self.ends.first().copied().filter(|(end, _)| *end <= self.measured)
        {
            self.ends.remove(&(end, id));
            if let Some((started, _)) = self.running.remove(&id)
                && is_open(id, started)
            {
                let overdue = self.measured.minus(end);
                let ended_at = Instant(self.updated.0.saturating_sub(overdue.0));
                self.first_ended_at = self.first_ended_at.min(ended_at);
                ended.push((id, started));
            }
            if ended.len() == MAX_REPORTED_TIMERS {
                break;
            }
        }
        ended
    }
}

impl AgreedTimers {
    /// Sends a report if timers have ended, or if the cluster's agreed time is far ahead of our
    /// wall clock (TM-6). Returns the report, so that the caller can queue it for ordering like the
    /// reports of other replicas.
    pub(crate) fn tick(
        &mut self,
        keys: &VotingKeys,
        peers: &Peers,
        deadline: Span,
        replica: &Observation<'_>,
        out: &mut Effects,
    ) -> Option<Verified<Signed<TimerReport>>> {
        let now = replica.now;
        let max_pause = replica.settings.status_interval.times(IDLE_FACTOR * MAX_SILENCE);

        // Nothing can be ordered while the window is full. But if that always paused the timers, a
        // faulty primary could keep leases alive by filling the window whenever it opens. So a full
        // window is an outage only at the end of an epoch, or once it has lasted for a whole
        // deadline.
        let is_full = replica.executed >= replica.window_end;
        if !is_full || replica.window_end != self.window_end {
            self.had_room_at = now;
            self.window_end = replica.window_end;
        }
        let is_blocked = replica.epoch_end().is_some_and(|end| replica.executed >= end)
            || now.since(self.had_room_at) >= deadline;

        // Clients cannot renew their leases while the cluster orders nothing. That time does not
        // count, or each outage would cost them their locks (TM-4). A primary that is merely slow
        // does not count as an outage, because a faulty one could then keep leases alive by being
        // slow.
        let is_connected = replica.may_vote
            && replica.views.is_active()
            && !replica.is_in_transfer
            && peers.hears_quorum(replica.epoch.committee(), now, max_pause)
            && !is_blocked;
        self.advance(now, is_connected, max_pause);
        if self.report_due > now || replica.epoch.member(replica.id).is_none() {
            return None;
        }
        let executor = replica.executor;
        let sent = self.report.take();
        let report = sent.filter(|sent| executor.accepts_report(&sent.body)).or_else(|| {
            let id = replica.id;
            let epoch = replica.epoch.number();
            let state = executor.state();
            let is_open = |timer, started| state.lacks_report(timer, id, epoch, started);
            let ended = self.take_ended(is_open);
            let identity = keys.identity();
            let future_time = executor.future_time(id, replica.wall_clock);
            let body = TimerReport { replica: id, identity, ended: ended.into(), future_time };
            let is_needed = !body.ended.is_empty() || future_time.is_some();
            is_needed.then(|| keys.sign_report(body, replica.epoch.id()))
        })?;
        self.report_due = now.plus(replica.settings.status_interval);
        out.send(To::Everyone, PeerMessage::TimerReport(Signed::clone(&report)));
        self.report = Some(report.clone());
        Some(report)
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for AgreedTimers {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => AgreedTimers {
                counted: running, ends;
                single: report;
                fixed: window_end, had_room_at, measured, updated, heavy_batch_at, cleaned_at, followed, report_due,
                    first_ended_at;
            });
            // Stopped timers are removed whenever there are more entries than `cleaned_at`. The
            // remaining timers run in the state, which limits their number.
            inspection.holds(
                "stopped timers are forgotten",
                running.len() <= (*cleaned_at).max(MIN_CLEANED),
            );
            let is_running =
                |(end, id): &(Span, u64)| running.get(id).is_some_and(|(_, ends)| ends == end);
            inspection.holds("each end belongs to a measured timer", ends.iter().all(is_running));
        }
    }
}
