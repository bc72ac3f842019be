//! View changes: asking for a view, sending its new-view, and entering it (VC-4 to VC-12).
//!
//! [The first page](crate) explains why a view change keeps every decided batch. The caller decides
//! when one begins. It is safe at any time.

use crate::views::{EarlyVote, EnteredView};
use crate::{Agreement, Event, Message, Record};
use crate::{MessageError, NewView, PrePrepare, Signed, Verified, ViewChange, new_view};
use quorate_core::types::{Digest, ReplicaId, Seq, View};
use std::sync::Arc;

/// # The view change
impl Agreement {
    /// Leaves the current view, and sends a view-change for a later one (VC-4, VC-5).
    ///
    /// From then on, this replica signs no pre-prepare, prepare or commit of a lower view.
    ///
    /// # Panics
    /// If this replica does not vote, or the view is not above its current one.
    pub fn start_view_change(&mut self, view: View) {
        assert!(self.may_vote(), "an unchecked log may lack certificates that we promised to show");
        self.report(Event::LeftView(self.undecided()));
        self.views.leave_for(view);

        // We report every certificate above our stable checkpoint, even for batches that we have
        // executed. Of the view-changes that the new primary picks, ours might be the only one with
        // that certificate.
        let prepared = self.certificates.all_prepared();
        let body = ViewChange {
            view,
            by: self.id,
            stable: self.stable_certificate().cloned().map(Verified::into_inner),
            prepared: prepared.cloned().map(Verified::into_inner).collect(),
        };

        // Once we have signed the view-change, the guard refuses all votes in lower views. A late
        // commit there could otherwise decide a batch that the list above does not mention.
        let view_change = self.vote_guard.sign(body);
        self.vote_guard.forget_left_views();

        // We log the view-change, so that we don't vote in the lower views after a restart either.
        self.persist(Record::ViewChange(view_change.clone()));
        self.send_after_sync(Message::ViewChange(view_change.clone()));
        self.views.add_view_change(view_change);
    }

    /// Handles the view-change of a peer. For each peer, only the view-change for the highest view
    /// is kept.
    pub fn on_view_change(
        &mut self,
        view_change: Verified<Signed<ViewChange>>,
    ) -> Result<(), MessageError> {
        let ViewChange { view, by, .. } = view_change.body;
        self.require_other(by)?;

        // A checkpoint certificate carries the signatures of a quorum, so we can use it even if the
        // view-change around it is outdated.
        if let Some(certificate) = view_change.stable() {
            self.report(Event::Certified(certificate));
        }
        if let Some(earlier) = self.views.view_change_of(by)
            && view <= earlier.body.view
        {
            if let Some(evidence) = view_change.conflict(earlier) {
                self.report_evidence(Some(evidence));
                return Err(MessageError::Conflict);
            }
            return Err(if view < earlier.body.view {
                MessageError::OldView
            } else {
                MessageError::Duplicate
            });
        }
        if self.views.has_reached(view) {
            return Err(MessageError::OldView);
        }

        // One view-change does not make us leave our view, because its author may be faulty.
        self.views.add_view_change(view_change);
        self.report(Event::AskedForView(by, view));
        Ok(())
    }

    /// The view-changes from which this replica may build a new-view, in the order of their
    /// authors. None unless it waits for a view of which it is the primary.
    pub fn new_view_candidates(&self) -> impl Iterator<Item = &Verified<Signed<ViewChange>>> {
        let may_lead = self.may_vote() && self.views.is_primary() && !self.views.is_active();

        // A view-change for an earlier view would not do. Its author may have committed batches in
        // the views between, and the message would not show them.
        let all = self.views.view_changes();
        all.filter(move |view_change| may_lead && view_change.body.view == self.view())
    }

    /// Builds a new-view from the view-changes of these authors, sends it, and enters the view
    /// (VC-9). It is safe to pick any quorum of the candidates.
    ///
    /// Returns false, and does nothing, if fewer than a quorum of the authors have a view-change
    /// for this view. That can happen at any time, because a faulty author can replace its
    /// view-change by one for a later view.
    #[must_use]
    pub fn send_new_view(&mut self, authors: &[ReplicaId]) -> bool {
        let view = self.view();
        let by = self.id;
        let picked = self.new_view_candidates().filter(|signed| authors.contains(&signed.body.by));
        let quorum = self.committee.quorum();
        let picked = Vec::from_iter(picked.take(quorum).cloned().map(Verified::into_inner));

        // With fewer view-changes than a quorum, the new view could miss a decided batch.
        if picked.len() < quorum {
            return false;
        }

        let plan = new_view::choose(self.views.start(), picked.iter().map(|signed| &signed.body));
        let pre_prepares = plan
            .chosen
            .into_iter()
            .map(|(seq, digest)| PrePrepare { view, seq, digest, by })
            .map(|proposal| self.vote_guard.sign(proposal).into_inner())
            .collect();
        let view_changes = picked.into();
        let new_view = self.vote_guard.sign(NewView { view, by, view_changes, pre_prepares });

        self.persist(Record::NewView(new_view.clone()));
        self.persist_own_proposals(&new_view);
        self.send_after_sync(Message::NewView(new_view.clone()));
        self.enter_view(new_view);
        true
    }

    /// Records the pre-prepares of this replica's own new-view one by one.
    ///
    /// Compacting the log keeps only the latest new-view. With records of their own, the
    /// pre-prepares stay in the log until a stable checkpoint covers their sequence numbers, like
    /// all other votes.
    pub(crate) fn persist_own_proposals(&mut self, new_view: &EnteredView) {
        if new_view.body.by == self.id {
            let stable = self.stable();
            for proposal in new_view.proposals().filter(|proposal| proposal.body.seq > stable) {
                self.persist(Record::Chosen(proposal));
            }
        }
    }

    /// Handles a new-view. The verifier has checked that it follows from a quorum of view-changes
    /// (VC-11). That proves the view, so we enter it even if we have sent no view-change for it.
    pub fn on_new_view(&mut self, new_view: Verified<Signed<NewView>>) -> Result<(), MessageError> {
        let NewView { view, by, .. } = new_view.body;
        self.require_other(by)?;

        // A second, different new-view for our view proves its primary faulty.
        if view == self.view()
            && self.views.is_active()
            && let Some(entered) = self.views.entered()
        {
            self.report_evidence(new_view.conflict(entered));
        }
        if self.views.has_reached(view) {
            return Err(MessageError::OldView);
        }

        // After a restart, we must still know which batches this new-view has chosen. Otherwise we
        // could accept a second new-view for the same view, with other batches.
        self.persist(Record::NewView(new_view.clone()));
        self.enter_view(new_view);
        Ok(())
    }

    /// Enters a view, and votes again on the batches that its new-view carries over from earlier
    /// views (VC-12).
    ///
    /// That includes batches that we have executed, because a replica that has not decided them may
    /// need our votes for its quorum. [`Agreement::skip_votes_on_decided`] can save most of these
    /// votes.
    fn enter_view(&mut self, entered: EnteredView) {
        let entered = Arc::new(entered);
        self.report(Event::LeftView(self.undecided()));
        let early_votes = self.views.take_early_votes();
        self.views.enter(Arc::clone(&entered), self.stable());

        // We may enter this view without having sent a view-change. In that case, the guard does
        // not know yet that it must refuse votes in lower views.
        self.vote_guard.enter_view(entered.body.view);

        // A restarted replica that does not vote yet must keep its old votes. It compares them with
        // the copies that its peers hold, to check whether its log has lost data (ST-5).
        if self.may_vote() {
            self.vote_guard.forget_left_views();
        }
        self.report(Event::Entered(Arc::clone(&entered)));
        if let Some(certificate) = entered.stable() {
            self.report(Event::Certified(certificate));
        }

        self.accept_chosen();
        for vote in early_votes {
            // These votes arrived before the new-view. We handle each as if it had arrived now, and
            // drop it if it is rejected.
            let _ = match vote {
                EarlyVote::Prepare(vote) => self.on_prepare(vote),
                EarlyVote::Commit(vote) => self.on_commit(vote),
            };
        }
    }

    /// Accepts the proposals of the new-view, as far as they are in the window.
    ///
    /// Their batches are not checked again. A batch that the new-view carries over may already be
    /// decided, so we must not refuse it, even if its timestamp looks too old by now (NC-7).
    pub(crate) fn accept_chosen(&mut self) {
        for proposal in self.views.unaccepted_chosen(self.stable(), self.window_end()) {
            self.accept_proposal(proposal);
        }
    }

    /// Makes a view change cheaper: in later views, this replica will not vote again on the batches
    /// that it has decided so far (VC-12).
    ///
    /// Leaving out a vote is always safe, and the certificates of earlier views stay. But a peer
    /// that is behind may need those votes, so whoever calls this must also call
    /// [`Agreement::on_peer_progress`].
    pub fn skip_votes_on_decided(&mut self) {
        self.settled = self.certificates.decided_through();
    }

    /// Handles the news that a peer has decided batches only up to `decided_through`. If we have
    /// skipped voting again on later batches in this view, we cast those votes now, because the
    /// peer needs them.
    pub fn on_peer_progress(&mut self, decided_through: Seq) {
        if decided_through < self.settled {
            self.settled = decided_through;
            self.advance_all_slots();
        }
    }

    /// The accepted proposals that are not decided, and that a later view may therefore drop.
    pub fn undecided(&self) -> Vec<(Seq, Digest)> {
        let accepted = self.views.accepted(Seq::GENESIS);
        accepted.filter(|(seq, _)| !self.certificates.is_decided(*seq)).collect()
    }
}
