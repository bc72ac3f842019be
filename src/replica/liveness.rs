//! Carries out the decisions of the watchdog and the mempool.
//!
//! They can make the replica ask for a later view, propose or forward items that it has received, and
//! keep evidence. Each of these is safe at any time.

use crate::epoch::next_epoch::NextEpoch;
use crate::observation::observe;
use crate::{Notice, Record, Replica, To, ViewChangeReason};
use quorate_core::types::{Instant, Seq};
use quorate_message::{Evidence, Item, PeerMessage, Reject, Verified};

impl Replica {
    // Watching the primary.

    /// Returns when this replica suspects the primary for lack of progress.
    pub(crate) fn watchdog_deadline(&self) -> Option<Instant> {
        self.watchdog.deadline(self.mempool.pool(), observe!(self))
    }

    /// Asks for the next view if the watchdog suspects the primary.
    pub(crate) fn tick_watchdog(&mut self) {
        self.update_empty_batch_timer();
        let replica = observe!(self);
        self.watchdog.track_lag(replica);
        if self.watchdog.is_overdue(self.mempool.pool(), replica) {
            // The keys of some requests may have expired since they arrived.
            self.mempool.remove_invalid_items(replica);
        }
        if let Some(why) = self.watchdog.judge_primary(self.mempool.pool(), replica) {
            self.suspect_primary(why);
        }
    }

    /// Restarts all timers and measurements for a view whose new-view chose up to `last_chosen`.
    pub(crate) fn restart_view_timers(&mut self, last_chosen: Seq) {
        self.mempool.on_enter_view(last_chosen, observe!(self));
        self.watchdog.on_enter_view(last_chosen, self.now.instant);
        self.update_empty_batch_timer();
    }

    /// Measures the ordering time of proposals that follow the previous ones without a gap.
    ///
    /// Proposals above a gap are not ordered yet, because they cannot be executed. A primary that
    /// leaves a gap still has room, however many numbers it proposes above it.
    pub(crate) fn measure_ordering(&mut self) {
        let now = self.now.instant;
        let mut through = self.watchdog.ordered_through(self.executed());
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
        self.watchdog.on_ordered(through, arrivals, now);
    }

    // Proposing and forwarding.

    /// Returns when this primary must propose a batch, even if no further request arrives.
    pub(crate) fn proposal_deadline(&self) -> Option<Instant> {
        let seq = self.next_seq_to_propose()?;
        let agreement_time = || self.watchdog.agreement_time();
        let batching = self.mempool.batching_deadline(seq, agreement_time, observe!(self));
        self.empty_batch_deadline().into_iter().chain(batching).min()
    }

    /// Sends items to the primary (NC-2).
    pub(crate) fn forward(&mut self, items: impl IntoIterator<Item = Item>) {
        for item in items {
            let message = match item {
                Item::Request(request) => PeerMessage::Relay(request),
                Item::NextKey(next) => PeerMessage::NextKey(next),
                Item::TimerReport(report) => PeerMessage::TimerReport(report),
            };
            self.out.send_now(To::Peer(self.views.primary()), message);
        }
    }

    // Empty batches (CP-4).

    /// Starts the timer for empty batches when the epoch ends, and stops it afterwards.
    pub(crate) fn update_empty_batch_timer(&mut self) {
        let (is_owed, is_end_fixed) = (self.needs_empty_batches(), self.epoch_end().is_some());
        if self.watchdog.track_empty_batches(is_owed, is_end_fixed, self.now.instant) {
            self.peers.hasten_status(self.now.instant, self.settings.status_interval);
        }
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
    fn empty_batch_deadline(&self) -> Option<Instant> {
        let is_needed = self.needs_empty_batches() && self.next_seq_to_propose().is_some();
        if self.epoch_end().is_some() {
            return is_needed.then_some(self.watchdog.last_progress());
        }
        // While the epoch waits for keys, one batch at a time lets the agreed time pass.
        let is_idle = self.highest_proposed() == self.executed();
        let pause = self.settings.view_change_timeout.halved().halved();
        (is_needed && is_idle).then(|| self.watchdog.last_progress().plus(pause))
    }

    pub(crate) fn is_empty_batch_due(&self) -> bool {
        self.empty_batch_deadline().is_some_and(|due| due <= self.now.instant)
    }

    // Evidence (EV).

    /// Keeps evidence, and sends it to all peers if it is new (EV-1).
    pub(crate) fn report_evidence(&mut self, evidence: Option<Verified<Evidence>>) {
        let Some(evidence) = evidence else { return };
        if self.on_evidence(&evidence).is_ok() {
            self.out.send(To::Everyone, PeerMessage::Evidence(evidence.into_inner()));
        }
    }

    /// Records evidence if it is new.
    pub(crate) fn on_evidence(&mut self, evidence: &Verified<Evidence>) -> Result<(), Reject> {
        if !self.watchdog.accusations.add(evidence) {
            return Err(Reject::Duplicate);
        }
        self.out.record(Record::Evidence(Evidence::clone(evidence)));
        self.out.notice(Notice::Evidence(Evidence::clone(evidence)));
        Ok(())
    }

    /// Disables EV-2: this replica follows primaries that are proven faulty.
    ///
    /// The simulator uses this to test faulty primaries for longer.
    #[cfg(feature = "testing")]
    pub fn tolerate_faulty_primaries(&mut self) {
        self.watchdog.accusations.tolerate_faulty_primaries();
    }

    /// Now, if this replica must leave the view of a faulty primary.
    pub(crate) fn faulty_primary_deadline(&self) -> Option<Instant> {
        let must_leave = self.may_vote() && self.watchdog.accusations.skips(self.view());
        must_leave.then_some(self.now.instant)
    }

    /// Asks for the next view if the primary is proven faulty.
    pub(crate) fn leave_faulty_primary(&mut self) {
        if self.faulty_primary_deadline().is_some() {
            self.suspect_primary(ViewChangeReason::ProvenFaulty);
        }
    }
}
