//! Carries out the decisions of the watchdog and the mempool.
//!
//! These two components can make the replica complain (say that it wants a later view), ask for a
//! later view, forward items that it has received, and keep evidence. Each of these
//! actions is safe at any time, so a mistake there can only cost progress.

use crate::core::Core;
use crate::mempool::Mempool;
use crate::serve::reads::Reads;
use crate::sync::Synchroniser;
use crate::watchdog::Surroundings;
use crate::{Notice, Record, Replica, To, ViewChangeReason};
#[cfg(feature = "testing")]
use quorate_core::types::Span;
use quorate_core::types::{Instant, ReplicaId, View};
use quorate_message::batch::ItemKey;
use quorate_message::{BatchItem, DropReason, Evidence, Fetch, Offer, PeerMessage, Verified};

fn surroundings<'a>(
    mempool: &'a Mempool,
    reads: &Reads,
    sync: &'a Synchroniser,
    core: &Core,
) -> Surroundings<'a> {
    Surroundings {
        pool: mempool.pool(),
        peers: sync.peers(),
        read_blocked_since: reads.blocked_since(core.executed()),
        is_in_transfer: sync.is_in_transfer(),
    }
}

impl Replica {
    pub(crate) fn surroundings(&self) -> Surroundings<'_> {
        surroundings(&self.mempool, &self.reads, &self.sync, &self.core)
    }

    // Complaints.

    /// Returns when this replica complains about its view, unless there is progress.
    pub fn complaint_due(&self) -> Option<Instant> {
        self.watchdog.complaint_due(&self.surroundings(), &self.core).map(|(due, _)| due)
    }

    /// Runs the watchdog's timers, and complains about the current view if one of them has expired.
    pub(crate) fn tick_watchdog(&mut self) {
        self.update_empty_batch_timer();
        let now = self.core.now;

        // A waiting item may have become invalid since it arrived, for example because its key has
        // expired. The primary is right not to propose such items, so we remove them before we
        // blame it for a delay.
        let is_stalled = self.watchdog.is_stalled(&self.surroundings(), &self.core);
        if is_stalled || self.complaint_due().is_some_and(|due| due <= now) {
            self.mempool.remove_invalid_items(&self.core);
        }
        let seen = surroundings(&self.mempool, &self.reads, &self.sync, &self.core);
        self.watchdog.on_tick(&seen, &self.core);
        let complaint = self.watchdog.complaint_due(&self.surroundings(), &self.core);
        let Some((_, why)) = complaint.filter(|(due, _)| *due <= now) else { return };
        self.complain(self.view().next(), why);
        self.process_complaints();
    }

    /// Tells all peers that this replica wants a later view. It keeps voting until they agree.
    pub(crate) fn complain(&mut self, wanted: View, why: ViewChangeReason) {
        self.watchdog.on_own_complaint(wanted, why);
        self.out.record(Record::Complaint(self.wanted_view()));
        self.out.notice(Notice::Complains { left: self.view(), wanted, why });
        if let Some(wanted) = self.watchdog.open_complaint(&self.core) {
            self.out.send(To::Everyone, PeerMessage::Complaint(wanted));
        }
        self.hasten_status();
    }

    /// Returns this replica's current view, or the later view that it wants if it has complained.
    pub fn wanted_view(&self) -> View {
        self.watchdog.wanted_view(&self.core)
    }

    /// Handles the complaint of a member.
    pub(crate) fn on_complaint(&mut self, by: ReplicaId, wanted: View) {
        self.watchdog.on_complaint(by, wanted);
        self.process_complaints();
    }

    /// Complains too once `f + 1` members have complained about the view, because at least one of
    /// them is correct (VC-6). Leaves the view once a quorum has complained (VC-4).
    ///
    /// Like Raft's pre-vote, a complaint only says that its sender wants a later view, and the
    /// sender keeps voting in the current one. Since leaving takes a quorum of complaints, faulty
    /// backups cannot end a view, and no correct replica leaves a view alone.
    pub(crate) fn process_complaints(&mut self) {
        let committee = self.core.epoch.committee();
        let current = self.view();

        // Every view-change that we send is triggered here. A view-change has to list all of our
        // prepared certificates. After a restart, we don't know whether our log has lost some of
        // them until the peers have answered our query for lost votes. So we sign no view-change
        // until we are allowed to vote.
        if !self.core.may_vote() {
            return;
        }
        if let Some(view) = self.watchdog.complaints().view_to_join(current, committee) {
            self.complain(view, ViewChangeReason::Joined);
        }
        if let Some(asked) = self.watchdog.complaints().view_to_ask_for(current, committee) {
            let why = self.watchdog.complaints().own_reason();
            self.out.notice(Notice::AsksForView { left: current, asked, why });
            self.watchdog.on_ask_for_view(asked, self.sync.peers(), &self.core);
            self.core.agreement.start_view_change(asked);
            self.core.agreement.skip_votes_on_decided();
            self.due.new_view = true;
        }
    }

    // Forwarding.

    /// Sends the primary an offer: the IDs of the requests and other items that wait at this
    /// backup. The primary then fetches those that it lacks (NC-2).
    pub(crate) fn tick_offers(&mut self) {
        if let Some(offer) = self.mempool.take_offer(&self.core) {
            self.out
                .send(To::Peer(self.core.agreement.views().primary()), PeerMessage::Offer(offer));
        }
    }

    /// Handles a backup's offer, which lists the IDs of the items that wait at that backup. This
    /// primary fetches those that it lacks.
    pub(crate) fn on_offer(&mut self, from: ReplicaId, offer: &Offer) -> Result<(), DropReason> {
        if !self.core.agreement.views().is_primary() {
            return Err(DropReason::Unrequested);
        }

        // The backup is waiting for these items, and will complain unless it hears from us within
        // its timeout. So we send our next status message early, as a sign of life (VC-1).
        self.hasten_status();
        let wanted = self.mempool.choose_offered(from, offer, &self.core);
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
    ) -> Result<(), DropReason> {
        if to != self.core.agreement.views().primary() {
            return Err(DropReason::Unrequested);
        }
        for item in self.mempool.take_offered(offered, keys, self.core.now) {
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
        if self.watchdog.track_empty_batches(self.core.needs_empty_batches(), self.core.now) {
            self.hasten_status();
        }
    }

    // Evidence (EV).

    /// Keeps evidence that a replica has signed conflicting messages, and sends it to all peers if
    /// it is new (EV-1).
    pub(crate) fn report_evidence(&mut self, evidence: Option<Verified<Evidence>>) {
        let Some(evidence) = evidence else { return };
        if self.on_evidence(&evidence).is_ok() {
            self.sync.spread_evidence(evidence.into_inner(), &self.core, &mut self.out);
        }
    }

    /// Records evidence if it is new.
    pub(crate) fn on_evidence(&mut self, evidence: &Verified<Evidence>) -> Result<(), DropReason> {
        if !self.watchdog.on_evidence(evidence) {
            return Err(DropReason::Duplicate);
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
        self.watchdog.tolerate_faulty_primaries();
    }

    /// Sets the times that adapt to slow links, as far as their ceilings allow.
    ///
    /// Tests of the worst case use this to give a hostile party what it would otherwise have to
    /// earn.
    #[cfg(feature = "testing")]
    pub fn assume_slow_links(&mut self, timeout: Span, response_time: Span) {
        self.watchdog.assume_grown_timeout(timeout);
        self.sync.assume_slow(response_time, &self.core);
    }
}
