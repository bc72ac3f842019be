//! Measures the timers that are part of the replicated state, such as those of leases, and reports
//! when they expire (TM-2).
//!
//! No replica can be trusted to say that a lease has expired. So each one measures for itself, and
//! signs a report, which is ordered like a request. A timer expires when `f + 1` members have
//! reported it, because one of them is correct and has really waited.
//!
//! Each replica measures with its own monotonic clock, from the moment at which it executed the
//! batch that started the timer. After a restart, it measures the whole time again. A state
//! transfer does not restart the measurement, because a faulty primary can cause transfers at will.

use crate::core::Core;
use crate::epoch::voting_keys::VotingKeys;
use crate::peers::IDLE_FACTOR;
use crate::peers::Peers;
use crate::{Effects, To};
use quorate_core::types::{Instant, Seq, Span};
use quorate_message::{MAX_REPORTED_TIMERS, PeerMessage, Signed, TimerReport, Verified};
use quorate_state::State;
use quorate_state::work::{CAP, Work};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

/// The longest silence that does not count as an outage, as a multiple of the interval between an
/// idle replica's status messages. Lease timers pause during an outage, because clients might be
/// unable to renew their leases then (TM-4). The limit applies in two ways:
///
/// - A peer that is silent for longer counts as disconnected. It is an outage if we are not
///   connected to a quorum.
/// - A longer gap between our own ticks suggests that our process was suspended.
const MAX_SILENCE: u64 = 2;

/// If a batch costs at least this much to execute, timers pause during its execution, because no
/// client can renew a lease meanwhile (TM-4). Ordinary requests cannot make a batch so expensive.
const HEAVY_BATCH: Work = CAP.times(6);

/// We look for timers that no longer exist in the replicated state only after at least this many
/// new ones were added, because that search reads all timers in the state.
const MIN_CLEANED: usize = 1_000;

/// This replica's local measurements of the timers in the replicated state, such as those of
/// leases.
#[derive(Default)]
pub(crate) struct AgreedTimers {
    /// The stopwatch against which all timers run. It pauses during an outage, when clients cannot
    /// renew their leases.
    measured: Span,
    /// When the measured time was last updated.
    updated: Instant,
    /// When the first very expensive batch (see `HEAVY_BATCH`) since `updated` began to execute, if
    /// there was one. The time from then until the next update is not added to `measured` (TM-4).
    heavy_batch_at: Option<Instant>,
    /// These two fields tell how long the window of sequence numbers has been full. `window_end` is
    /// the end of the window at the last update, and `had_room_at` is when the window last moved or
    /// had an unused sequence number.
    window_end: Seq,
    had_room_at: Instant,
    /// For each timer's id, the batch that started the timer, and the value of `measured` at which
    /// it expires.
    running: BTreeMap<u64, (Seq, Span)>,
    ends: BTreeSet<(Span, u64)>,
    /// When `running` has more entries than this, we remove the timers that were stopped.
    cleaned_at: usize,
    /// The last batch that changed a timer, as of our last look at the state. Only timers that were
    /// started after it are new to us.
    followed: Option<Seq>,
    /// The last report of expired timers that we sent. We repeat it for as long as executing it
    /// would still change the replicated state.
    report: Option<Verified<Signed<TimerReport>>>,
    report_due: Instant,
    /// When the earliest timer in `report` expired.
    first_ended_at: Instant,
}

impl AgreedTimers {
    /// Measures all timers of a state from the beginning.
    pub(crate) fn new(state: &State, now: Instant) -> AgreedTimers {
        let mut timers = AgreedTimers { updated: now, ..AgreedTimers::default() };
        timers.track_started(state, now);
        timers
    }

    /// Returns when this replica must next report an expired timer, or repeat a report.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let end = self.ends.first().map(|(end, _)| self.updated.plus(end.minus(self.measured)));
        let next = if self.report.is_some() { Some(self.updated) } else { end };
        next.map(|next| next.max(self.report_due))
    }

    /// Forgets our last report of expired timers if `is_open` says that executing it would no
    /// longer have an effect. Only one report is in progress at a time, so this lets the next one
    /// be sent at once.
    pub(crate) fn settle_report(&mut self, is_open: impl Fn(&TimerReport) -> bool, now: Instant) {
        if self.report.take_if(|sent| !is_open(&sent.body)).is_some() {
            self.report_due = now;
        }
    }

    /// Returns when the primary's deadline for ordering our latest report of expired timers began
    /// to run. We count from the expiry of the report's earliest timer, and not from when we sent
    /// the report.
    ///
    /// A replica has only one report in progress at a time, so expired timers can queue up. If the
    /// primary's deadline for ordering began anew with each report, a faulty primary could order
    /// each report just in time. A lease whose expiry is queued behind thousands of others would
    /// then stay alive far too long (TM-2).
    pub(crate) fn report_waits_since(&self) -> Instant {
        self.first_ended_at
    }

    /// Notes the cost of a batch whose execution began at `began`, so that the timers can pause
    /// during a very expensive batch.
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

            // We add 1 % to the duration, because our clock may run that much faster than the
            // client's, and its lease must not expire early.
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
        // We look at all timers of the state again, even those that have already expired by our
        // clock, because our reports of their expiry may have been dropped during the state
        // transfer.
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

    /// Makes this replica report all expired timers again, because a report counts only in the
    /// epoch in which it was signed.
    pub(crate) fn begin_epoch(&mut self, state: &State) {
        self.report = None;
        for (id, timer) in state.timers_since(None) {
            // We remove a timer from `running` when it expires by our clock. So if the replicated
            // state has a timer that `running` lacks, that timer has expired already, and must be
            // reported again at once.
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

    /// Removes the timers that have expired by this replica's clock, up to the limit of one report.
    /// Returns only those that still need reporting, which `is_open` tells for each timer.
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
    /// Sends a signed report to all replicas if timers have expired. We also send one if the
    /// replicated clock is far ahead of our wall clock, so that the cluster can set it back (TM-6).
    /// Returns the report, so that the caller can queue it for ordering like the reports of other
    /// replicas.
    pub(crate) fn tick(
        &mut self,
        keys: &VotingKeys,
        peers: &Peers,
        deadline: Span,
        is_in_transfer: bool,
        core: &Core,
        out: &mut Effects,
    ) -> Option<Verified<Signed<TimerReport>>> {
        let now = core.now;
        let max_pause = core.settings.status_interval.times(IDLE_FACTOR * MAX_SILENCE);

        // Once all sequence numbers in the window are used, nothing can be ordered, not even the
        // renewal of a lease. But if that always paused the timers, a faulty primary could keep
        // leases alive by filling the window whenever it moves. So a full window pauses the timers
        // only at the end of an epoch, or once it has stayed full for the duration `deadline`.
        let is_full = core.executed() >= core.window_end();
        if !is_full || core.window_end() != self.window_end {
            self.had_room_at = now;
            self.window_end = core.window_end();
        }
        let is_blocked = core.epoch_end().is_some_and(|end| core.executed() >= end)
            || now.since(self.had_room_at) >= deadline;

        // Clients cannot renew their leases while the cluster orders nothing. We pause the timers
        // during such an outage, because each outage would otherwise cost the clients their locks
        // (TM-4). A primary that is merely slow does not count as an outage, because a faulty one
        // could then keep leases alive by being slow.
        let is_connected = core.may_vote()
            && core.views().is_active()
            && !is_in_transfer
            && peers.hears_quorum(core.epoch.committee(), now, max_pause)
            && !is_blocked;
        self.advance(now, is_connected, max_pause);
        if self.report_due > now || core.epoch.member(core.id).is_none() {
            return None;
        }
        let executor = &core.executor;
        let sent = self.report.take();
        let report = sent.filter(|sent| executor.accepts_report(&sent.body)).or_else(|| {
            let id = core.id;
            let epoch = core.epoch.number();
            let state = executor.state();
            let is_open = |timer, started| state.lacks_report(timer, id, epoch, started);
            let ended = self.take_ended(is_open);
            let identity = keys.identity();
            let future_time = executor.future_time(id, core.wall_clock);
            let body = TimerReport { replica: id, identity, ended: ended.into(), future_time };
            let is_needed = !body.ended.is_empty() || future_time.is_some();
            is_needed.then(|| keys.sign_report(body, core.epoch.id()))
        })?;
        self.report_due = now.plus(core.settings.status_interval);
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
