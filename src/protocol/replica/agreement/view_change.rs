//! View changes: asking for a view, sending its new-view, and entering it (VC-4 to VC-13).
//!
//! [The parent module](super) explains why a view change keeps every decided batch. The `watchdog`
//! decides when one begins. It is safe at any time.

use super::views::{EarlyVote, EnteredView};
use crate::mempool::Room;
use crate::observation::observe;
use crate::sync::fetches::Whereabouts;
use crate::{Notice, Record, Replica, To, ViewChangeReason};
use quorate_core::types::{Digest, ReplicaId, Seq, View};
use quorate_message::batch::NULL;
use quorate_message::{
    NewView, PeerMessage, PrePrepare, Reject, Signed, Verified, ViewChange, new_view,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl Replica {
    // Asking for a view.

    /// Leaves the current view and sends a view-change for a later one (VC-4).
    ///
    /// From then on, this replica signs no pre-prepare, prepare or commit of a lower view.
    pub(crate) fn start_view_change(&mut self, view: View, why: ViewChangeReason) {
        self.out.notice(Notice::AsksForView { left: self.view(), asked: view, why });

        // This needs the slots, which leaving the view drops.
        self.requeue_undecided_requests();
        self.views.leave_for(view);
        self.peers.note_view_change(self.now.instant);
        self.fetches.remove_proposals();
        self.send_view_change();
        self.try_send_new_view();
    }

    /// Signs, records and sends a view-change for the current view (VC-5).
    fn send_view_change(&mut self) {
        let view = self.view();
        // We report every certificate above our stable checkpoint, even for batches that we have
        // executed. We may be the only correct replica in the new primary's quorum that has it.
        let prepared = self.entries.all_prepared();
        let body = ViewChange {
            view,
            by: self.id,
            stable: self.checkpoints.certificate.clone().map(Verified::into_inner),
            prepared: prepared.map(|certificate| certificate.clone().into_inner()).collect(),
        };

        // Signing this closes all lower views. A commit there could otherwise decide a batch that
        // the list above does not mention.
        let view_change = self.vote_guard.sign(body);
        self.vote_guard.forget_left_views();

        // The record keeps these views closed after a restart, too.
        self.out.record(Record::ViewChange(Signed::clone(&view_change)));
        self.out.send(To::Everyone, PeerMessage::ViewChange(Signed::clone(&view_change)));
        self.views.add_view_change(view_change);
    }

    /// Puts the requests of undecided batches back into the pool.
    ///
    /// The next view may drop these batches. Then its primary must propose the requests again, and
    /// this replica must notice if it does not.
    pub(crate) fn requeue_undecided_requests(&mut self) {
        let undecided = self
            .views
            .accepted(self.executed().next())
            .filter(|(seq, _)| !self.entries.is_decided(*seq));
        let batches = undecided.filter_map(|(_, digest)| self.entries.batch(digest));
        for item in batches.flat_map(|batch| batch.items()) {
            if self.executor.is_open(item, self.now.wall) {
                self.mempool.add(item.clone(), Room::Common, observe!(self));
            }
        }
    }

    /// Handles the view-change of a peer. Keeps the one for the highest view of each.
    pub(crate) fn on_view_change(
        &mut self,
        view_change: Verified<Signed<ViewChange>>,
    ) -> Result<(), Reject> {
        let ViewChange { view, by, .. } = view_change.body;
        if by == self.id {
            return Err(Reject::FromSelf);
        }
        self.peers.store_latest(&view_change);

        // A checkpoint certificate proves itself, however old the message around it is.
        if let Some(certificate) = view_change.stable() {
            self.learn_certificate(certificate);
        }
        if let Some(earlier) = self.views.view_change_of(by)
            && view <= earlier.body.view
        {
            if let Some(evidence) = view_change.conflict(earlier) {
                self.report_evidence(Some(evidence));
                return Err(Reject::Conflict);
            }
            return Err(if view < earlier.body.view { Reject::OldView } else { Reject::Duplicate });
        }
        if self.views.has_reached(view) {
            return Err(Reject::OldView);
        }
        self.views.add_view_change(view_change);

        // One view-change does not make us leave our view, because its author may be faulty. It
        // counts as one complaint (VC-6).
        self.on_complaint(by, view);
        self.try_send_new_view();
        Ok(())
    }

    // Sending a new-view, as the new primary.

    /// Sends the new-view if this replica is the new primary and can build it (VC-9, VC-10).
    ///
    /// It needs a quorum of view-changes, and all batches that these choose.
    pub(crate) fn try_send_new_view(&mut self) {
        let may_send = self.views.is_primary() && self.may_vote() && self.views.has_asked();
        if self.is_active() || !may_send {
            return;
        }

        // A view-change for an earlier view would not do. Its author may have committed batches in
        // the views between, and the message would not show them.
        let candidates: BTreeMap<ReplicaId, Verified<Signed<ViewChange>>> = self
            .views
            .view_changes()
            .filter(|view_change| view_change.body.view == self.view())
            .map(|view_change| (view_change.body.by, view_change.clone()))
            .collect();
        if let Some(picked) = self.choose_view_changes(candidates) {
            self.send_new_view(picked);
        }
    }

    /// Picks the quorum of view-changes for the new-view, or none if this replica must wait.
    ///
    /// Any quorum is safe, but not each lets the view make progress: a faulty replica may show a
    /// certificate and withhold its batch, and then no backup could vote for it. So we first fetch
    /// the chosen batches. If that takes too long, we try without the view-change that names one.
    fn choose_view_changes(
        &mut self,
        mut candidates: BTreeMap<ReplicaId, Verified<Signed<ViewChange>>>,
    ) -> Option<Vec<Verified<Signed<ViewChange>>>> {
        let quorum = self.committee.quorum();
        while candidates.len() >= quorum {
            let own = candidates.get(&self.id)?.clone();
            let others = candidates.values().filter(|other| other.body.by != self.id);
            let mut picked: Vec<_> = others.take(quorum - 1).cloned().collect();
            picked.push(own);
            picked.sort_by_key(|view_change| view_change.body.by);

            let missing = missing_batches(self.epoch.start(), &picked, |seq, digest| {
                seq > self.executed() && !self.entries.has_batch(digest)
            });
            if missing.is_empty() {
                return Some(picked);
            }
            for (digest, whereabouts) in &missing {
                self.fetch_batch(*digest, whereabouts.clone());
            }
            if self.may_wait_for_batches() {
                return None;
            }

            // We cannot tell who withholds the batch, so the suspect may be correct. That is safe,
            // because every quorum shows all decided batches. If only our own view-change names the
            // batch, or too few are left, we keep waiting.
            let names_missing_batch = |view_change: &ViewChange| {
                let prepared = &view_change.prepared;
                prepared.iter().any(|certificate| missing.contains_key(&certificate.digest()))
            };
            let suspect = candidates
                .values()
                .map(|signed| &signed.body)
                .find(|view_change| view_change.by != self.id && names_missing_batch(view_change))?
                .by;
            candidates.remove(&suspect);
        }
        None
    }

    /// Whether this new primary still has time to wait for missing batches. The first call in a
    /// view starts that time.
    ///
    /// It waits for half of the backups' timeout. The other half remains for the new-view to reach
    /// them.
    fn may_wait_for_batches(&mut self) -> bool {
        let now = self.now.instant;
        let mut patience = self.watchdog.timeouts.view_change().halved();
        if self.sources.is_receiving(now) {
            patience = patience.plus(self.settings.max_extension(&self.epoch).halved());
        }
        let missing_since = self.views.note_missing_batches(now);
        now.since(missing_since) < patience
    }

    /// Sends the new-view that follows from these view-changes, and enters the view.
    fn send_new_view(&mut self, picked: Vec<Verified<Signed<ViewChange>>>) {
        let view = self.view();
        let by = self.id;
        assert_eq!(picked.len(), self.committee.quorum(), "fewer could miss a decided batch");
        assert!(picked.iter().all(|signed| signed.body.view == view), "all are for this view");

        let plan = new_view::choose(self.epoch.start(), picked.iter().map(|signed| &signed.body));
        let pre_prepares = plan
            .chosen
            .into_iter()
            .map(|(seq, digest)| PrePrepare { view, seq, digest, by })
            .map(|proposal| self.vote_guard.sign(proposal).into_inner())
            .collect();
        let view_changes = picked.into_iter().map(Verified::into_inner).collect();
        let new_view = self.vote_guard.sign(NewView { view, by, view_changes, pre_prepares });

        self.out.record(Record::NewView(Signed::clone(&new_view)));
        self.record_own_proposals(&new_view.body);
        self.out.send(To::Everyone, PeerMessage::NewView(Signed::clone(&new_view)));
        self.enter_view(new_view);
    }

    /// Records the pre-prepares of this replica's own new-view one by one.
    ///
    /// A compaction keeps only the latest new-view. With these records, they stay in the log until
    /// their numbers are stable, like all other votes.
    pub(crate) fn record_own_proposals(&mut self, new_view: &NewView) {
        if new_view.by == self.id {
            let stable = self.stable();
            let proposals = new_view.pre_prepares.iter();
            for proposal in proposals.filter(|proposal| proposal.body.seq > stable) {
                self.out.record(Record::PrePrepare(proposal.clone(), None));
            }
        }
    }

    // Entering a view.

    /// Handles a new-view. The verifier has checked that it follows from a quorum of view-changes
    /// (VC-11). That proves the view, so we enter it even if we have not asked for it.
    pub(crate) fn on_new_view(
        &mut self,
        new_view: Verified<Signed<NewView>>,
    ) -> Result<(), Reject> {
        let body = &new_view.body;
        if body.by == self.id {
            return Err(Reject::FromSelf);
        }
        self.peers.store_latest(&new_view);

        // A second, different new-view for our view proves its primary faulty.
        if body.view == self.view()
            && self.is_active()
            && let Some(entered) = self.views.entered().cloned()
        {
            self.report_evidence(new_view.conflict(&entered));
        }
        if self.views.has_reached(body.view) {
            return Err(Reject::OldView);
        }

        // After a restart, we must still know which numbers this new-view has settled. Otherwise we
        // could accept a second one, with other batches.
        self.out.record(Record::NewView(Signed::clone(&new_view)));
        self.enter_view(new_view);
        Ok(())
    }

    /// Enters a view, and votes on its chosen batches again (VC-12).
    ///
    /// That includes batches that we have executed, because a replica that has not may need our
    /// votes for its quorum.
    fn enter_view(&mut self, entered: EnteredView) {
        let entered = Arc::new(entered);
        let view = entered.body.view;

        // Save what the old view still holds, and replace its slots.
        self.requeue_undecided_requests();
        let early_votes = self.views.take_early_votes();
        self.views.enter(Arc::clone(&entered), self.stable());
        self.peers.note_view_change(self.now.instant);
        self.out.notice(Notice::Entered(view));
        self.fetches.remove_proposals();

        // We may never have sent a view-change, so the lower views may still be open.
        self.vote_guard.enter_view(view);

        // A replica that is still starting needs its old votes, to compare them with the copies
        // that its peers hold (ST-5).
        if self.may_vote() {
            self.vote_guard.forget_left_views();
        }
        self.views.accept_chosen(self.stable(), self.window_end(), self.now.instant);

        // Reads wait for each batch that we have committed. This view may have dropped some of
        // them, and an idle cluster would never execute those numbers.
        let last_chosen = self.views.chosen_by(&entered);
        let is_ruled_out = |prepared_in, seq| self.views.is_ruled_out(prepared_in, seq);
        self.reads.rebase_barrier(view, last_chosen, self.executor.executed(), is_ruled_out);

        self.restart_view_timers();
        if let Some(certificate) = entered.stable() {
            self.learn_certificate(certificate);
        }
        self.fetch_chosen_batches(&entered.body);
        self.delete_unused_batches();

        // Resume the normal case.
        self.advance_all_slots();
        self.tick_offers();
        self.propose();
        for vote in early_votes {
            // A vote that no longer fits is dropped, as if it had arrived now.
            let _ = match vote {
                EarlyVote::Prepare(vote) => self.on_prepare(vote),
                EarlyVote::Commit(vote) => self.on_commit(vote),
            };
        }
    }

    /// Marks the requests of chosen batches as proposed, and fetches the batches that are missing.
    fn fetch_chosen_batches(&mut self, body: &NewView) {
        for PrePrepare { seq, digest, .. } in body.pre_prepares.iter().map(|signed| &signed.body) {
            if let Some(batch) = self.entries.batch(*digest).cloned() {
                self.mark_proposed(*seq, &batch);
            } else if *digest != NULL && *seq > self.stable() {
                let holders = body
                    .view_changes
                    .iter()
                    .flat_map(|signed| &signed.body.prepared)
                    .filter(|certificate| certificate.digest() == *digest)
                    .flat_map(|certificate| certificate.voters());
                let whereabouts =
                    Whereabouts { voters: holders.collect(), ..Whereabouts::unknown(*seq) };
                self.fetch_batch(*digest, whereabouts);
            }
        }
    }
}

/// Returns the missing batches that view-changes select, each with the replicas that prepared it.
fn missing_batches(
    start: Seq,
    view_changes: &[Verified<Signed<ViewChange>>],
    is_missing: impl Fn(Seq, Digest) -> bool,
) -> BTreeMap<Digest, Whereabouts> {
    let plan = new_view::choose(start, view_changes.iter().map(|signed| &signed.body));
    let chosen: BTreeSet<Digest> = plan
        .chosen
        .into_iter()
        .filter(|(seq, digest)| is_missing(*seq, *digest))
        .map(|(_, digest)| digest)
        .collect();
    let mut missing: BTreeMap<Digest, Whereabouts> = BTreeMap::new();
    for certificate in view_changes.iter().flat_map(|signed| &signed.body.prepared) {
        if chosen.contains(&certificate.digest()) {
            let unknown = || Whereabouts::unknown(certificate.seq());
            let whereabouts = missing.entry(certificate.digest()).or_insert_with(unknown);
            whereabouts.voters.extend(certificate.voters());
        }
    }
    missing
}
