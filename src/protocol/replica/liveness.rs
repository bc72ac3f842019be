//! Carries out the decisions of the watchdog and the mempool.
//!
//! These two components can make the replica complain (say that it wants a later view), ask for a
//! later view, propose or forward items that it has received, and keep evidence. Each of these
//! actions is safe at any time, so a mistake there can only cost progress.

use crate::observation::observe;
use crate::watchdog::next_view;
use crate::{Notice, Record, Replica, To, ViewChangeReason};
#[cfg(feature = "testing")]
use quorate_core::types::Span;
use quorate_core::types::{Instant, ReplicaId, View};
use quorate_message::batch::ItemKey;
use quorate_message::{BatchItem, Evidence, Fetch, Offer, PeerMessage, Reject, Verified};

impl Replica {
    // Complaints.

    /// Returns when this replica complains about its view, unless there is progress.
    pub fn complaint_due(&self) -> Option<Instant> {
        self.watchdog
            .complaint_due(self.mempool.pool(), &self.sync.peers, observe!(self))
            .map(|(due, _)| due)
    }

    /// Returns the view that this replica would want if it complained now. That is normally the
    /// next view, but we skip the views of replicas that have declined to be the primary (VC-22).
    pub fn next_view(&self) -> View {
        next_view(&self.sync.peers, observe!(self))
    }

    /// Runs the watchdog's timers, and complains about the current view if one of them has expired.
    pub(crate) fn tick_watchdog(&mut self) {
        self.update_empty_batch_timer();
        let now = self.now.instant;

        // A waiting item may have become invalid since it arrived, for example because its key has
        // expired. The primary is right not to propose such items, so we remove them before we
        // blame it for a delay.
        let is_stalled =
            self.watchdog.is_stalled(self.mempool.pool(), &self.sync.peers, observe!(self));
        if is_stalled || self.complaint_due().is_some_and(|due| due <= now) {
            self.mempool.remove_invalid_items(observe!(self));
        }
        self.watchdog.on_tick(self.mempool.pool(), &self.sync.peers, observe!(self));
        let complaint =
            self.watchdog.complaint_due(self.mempool.pool(), &self.sync.peers, observe!(self));
        let Some((_, why)) = complaint.filter(|(due, _)| *due <= now) else { return };
        self.complain(self.next_view(), why);
        self.process_complaints();
    }

    /// Tells all peers that this replica wants a later view. It keeps voting until they agree.
    pub(crate) fn complain(&mut self, wanted: View, why: ViewChangeReason) {
        self.watchdog.complaints.add_own(wanted, why);
        self.out.record(Record::Complaint(self.wanted_view()));
        self.out.notice(Notice::Complains { left: self.view(), wanted, why });
        if let Some(wanted) = self.watchdog.open_complaint(observe!(self)) {
            self.out.send(To::Everyone, PeerMessage::Complaint(wanted));
        }
        self.hasten_status();
    }

    /// Returns this replica's current view, or the later view that it wants if it has complained.
    pub fn wanted_view(&self) -> View {
        self.watchdog.wanted_view(observe!(self))
    }

    /// Handles the complaint of a member.
    pub(crate) fn on_complaint(&mut self, by: ReplicaId, wanted: View) {
        self.watchdog.complaints.add(by, wanted);
        self.process_complaints();
    }

    /// Complains too once `f + 1` members have complained about the view, because at least one of
    /// them is correct (VC-6). Leaves the view once a quorum has complained (VC-4).
    ///
    /// Like Raft's pre-vote, a complaint only says that its sender wants a later view, and the
    /// sender keeps voting in the current one. Since leaving takes a quorum of complaints, faulty
    /// backups cannot end a view, and no correct replica leaves a view alone.
    pub(crate) fn process_complaints(&mut self) {
        let committee = self.epoch.committee();
        let current = self.view();

        // Every view-change that we send is triggered here. A view-change has to list all of our
        // prepared certificates. After a restart, we don't know whether our log has lost some of
        // them until the peers have answered our query for lost votes. So we sign no view-change
        // until we are allowed to vote.
        if !self.may_vote() {
            return;
        }
        if let Some(view) = self.watchdog.complaints.view_to_join(current, committee) {
            self.complain(view, ViewChangeReason::Joined);
        }
        if let Some(asked) = self.watchdog.complaints.view_to_ask_for(current, committee) {
            let why = self.watchdog.complaints.own_reason();
            self.out.notice(Notice::AsksForView { left: current, asked, why });
            self.watchdog.on_ask_for_view(asked, &self.sync.peers, observe!(self));
            self.agreement.start_view_change(asked);
            self.agreement.skip_votes_on_decided();
            self.due.new_view = true;
        }
    }

    // Proposing and forwarding.

    /// Returns when this primary must propose a batch, even if no further request arrives.
    pub(crate) fn proposal_deadline(&self) -> Option<Instant> {
        let seq = self.next_seq_to_propose()?;
        let agreement_time = || self.watchdog.timeouts.agreement_time();
        let batching = self.mempool.batching_deadline(seq, agreement_time, observe!(self));
        self.empty_batch_deadline().into_iter().chain(batching).min()
    }

    /// Sends the primary an offer: the IDs of the requests and other items that wait at this
    /// backup. The primary then fetches those that it lacks (NC-2).
    pub(crate) fn tick_offers(&mut self) {
        if let Some(offer) = self.mempool.take_offer(observe!(self)) {
            self.out.send(To::Peer(self.agreement.views().primary()), PeerMessage::Offer(offer));
        }
    }

    /// Handles a backup's offer, which lists the IDs of the items that wait at that backup. This
    /// primary fetches those that it lacks.
    pub(crate) fn on_offer(&mut self, from: ReplicaId, offer: &Offer) -> Result<(), Reject> {
        if !self.agreement.views().is_primary() {
            return Err(Reject::Unrequested);
        }

        // The backup is waiting for these items, and will complain unless it hears from us within
        // its timeout. So we send our next status message early, as a sign of life (VC-1).
        self.hasten_status();
        let wanted = self.mempool.choose_offered(from, offer, observe!(self));
        if !wanted.is_empty() {
            let fetch = Fetch::Offered(offer.sent, wanted.into());
            self.out.send(To::Peer(from), PeerMessage::Fetch(fetch));
        }
        Ok(())
    }

    /// Sends the primary the items that it has asked for after we offered it their IDs. `offered`
    /// is the time at which we sent that offer.
    pub(crate) fn send_offered(
        &mut self,
        to: ReplicaId,
        offered: Instant,
        keys: &[ItemKey],
    ) -> Result<(), Reject> {
        if to != self.agreement.views().primary() {
            return Err(Reject::Unrequested);
        }
        for item in self.mempool.take_offered(offered, keys, self.now.instant) {
            let message = match item {
                BatchItem::Request(request) => PeerMessage::Relay(request),
                BatchItem::NextKey(next) => PeerMessage::NextKey(next),
                BatchItem::TimerReport(report) => PeerMessage::TimerReport(report),
            };
            self.out.send(To::Peer(to), message);
        }
        Ok(())
    }

    // Empty batches (CP-4).

    /// Starts the watchdog's timer when the cluster begins to need empty batches from the primary,
    /// for example to use up the remaining sequence numbers of an epoch that is ending. Stops the
    /// timer when no more are needed.
    pub(crate) fn update_empty_batch_timer(&mut self) {
        if self.watchdog.track_empty_batches(observe!(self).needs_empty_batches(), self.now.instant)
        {
            self.hasten_status();
        }
    }

    /// Returns when this primary may propose an empty batch, if one is needed.
    fn empty_batch_deadline(&self) -> Option<Instant> {
        let is_needed =
            observe!(self).needs_empty_batches() && self.next_seq_to_propose().is_some();
        if (self.epoch_end().is_some() && self.can_quorum_save_quickly())
            || (is_needed
                && observe!(self).lacks_first_checkpoint(observe!(self).highest_proposed()))
        {
            return is_needed.then_some(self.watchdog.last_progress());
        }
        // Otherwise we propose empty batches slowly, one at a time, because the epoch cannot end
        // yet. The epoch might be waiting for new voting keys. That wait times out by the
        // timestamps of batches, so an occasional batch is enough. Or the epoch might be waiting
        // for replicas to save their states. Going slowly then leaves its remaining sequence
        // numbers for clients' requests.
        let is_idle = observe!(self).highest_proposed() == self.executed();
        let pause = self.settings.view_change_timeout.halved().halved();
        (is_needed && is_idle).then(|| self.watchdog.last_progress().plus(pause))
    }

    /// Whether a quorum of members has little state left to save. Only then does the primary rush
    /// to the end of the epoch with empty batches. We can take the members' word for how much they
    /// have to save, because the epoch cannot end before a quorum has saved its last state anyway.
    fn can_quorum_save_quickly(&self) -> bool {
        let own = self.states.has_much_to_save();
        let slow = usize::from(own) + self.sync.peers.count_with_much_to_save();
        let committee = self.epoch.committee();
        slow + committee.quorum() <= committee.size()
    }

    pub(crate) fn is_empty_batch_due(&self) -> bool {
        self.empty_batch_deadline().is_some_and(|due| due <= self.now.instant)
    }

    // Evidence (EV).

    /// Keeps evidence that a replica has signed conflicting messages, and sends it to all peers if
    /// it is new (EV-1).
    pub(crate) fn report_evidence(&mut self, evidence: Option<Verified<Evidence>>) {
        let Some(evidence) = evidence else { return };
        if self.on_evidence(&evidence).is_ok() {
            self.sync.evidence.spread(evidence.into_inner(), observe!(self), &mut self.out);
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

    /// Stops this replica from complaining about a primary merely because evidence proves it
    /// faulty.
    ///
    /// The simulator uses this to test faulty primaries for longer.
    #[cfg(feature = "testing")]
    pub fn tolerate_faulty_primaries(&mut self) {
        self.watchdog.accusations.tolerate_faulty_primaries();
    }

    /// Sets the times that adapt to slow links, as far as their ceilings allow.
    ///
    /// Tests of the worst case use this to give a hostile party what it would otherwise have to earn.
    #[cfg(feature = "testing")]
    pub fn assume_slow_links(&mut self, timeout: Span, response_time: Span) {
        self.watchdog.timeouts.assume_grown(timeout);
        self.sync.sources.assume_slow(self.id, response_time, self.now.instant);
    }
}
