//! Rebuilds an agreement from its write-ahead log, and says what that log must keep (ST-3).

use crate::agreement::Mode;
use crate::views::EnteredView;
use crate::{Agreement, AgreementOptions, Record};
use quorate_core::types::View;
use quorate_message::{
    Commit, CommitCertificate, PrePrepare, Prepare, PreparedCertificate, Verified,
};
use std::sync::Arc;

/// # Restarts
impl Agreement {
    /// Continues an epoch in the same view, and refuses the same votes as before.
    ///
    /// Then name the batches in the log with [`Agreement::on_batch`]. Nothing is signed before
    /// [`Agreement::begin_voting`].
    pub fn restart(options: AgreementOptions, records: Vec<Record>) -> Agreement {
        let mut agreement = Agreement::new(options);
        if lacks_new_view(&records) {
            agreement.mode = Mode::Halted;
        }
        for record in records {
            agreement.replay(record);
        }
        agreement.forget_stable_numbers();
        agreement.forbid_unlogged_votes();

        let window_end = agreement.window_end();
        agreement.views.remove_above(window_end);
        for proposal in agreement.views.unaccepted_chosen(agreement.stable(), window_end) {
            agreement.views.accept(proposal);
        }

        // A crash may have separated the new-view in the log from its pre-prepares.
        if let Some(entered) = agreement.views.entered().cloned() {
            agreement.persist_own_proposals(&entered);
        }
        agreement
    }

    /// Keeps a decision that the caller has logged itself, and does not report it again.
    pub fn restore_decision(&mut self, certificate: Verified<CommitCertificate>) {
        let seq = certificate.seq();
        if self.require_window(seq).is_ok() && !self.certificates.is_decided(seq) {
            self.certificates.add_decided(certificate);
        }
    }

    /// The guard remembers each vote, whatever its view. The slots get only those of the current
    /// view, so that they count towards its quorums again. A compacted log may repeat a record, so
    /// duplicates are ignored.
    fn replay(&mut self, record: Record) {
        match record {
            Record::PrePrepare(proposal) | Record::Chosen(proposal) => {
                let PrePrepare { view, seq, .. } = proposal.body;
                self.vote_guard.remember_logged(&proposal.body);
                if let Some(slot) = self.views.restored_slot(view, seq) {
                    slot.proposal = Some(proposal);
                    self.views.note_proposed(seq);
                }
            }
            Record::Prepare(vote) => {
                let Prepare { view, seq, .. } = vote.body;
                self.vote_guard.remember_logged(&vote.body);
                if let Some(slot) = self.views.restored_slot(view, seq) {
                    let _ = slot.prepares.count(vote);
                }
            }
            Record::Prepared(certificate) => self.restore_prepared(certificate),
            // It may have left already, so it counts even if the state was damaged since. Otherwise
            // the last intact copy of that state might never get its certificate (ST-12).
            Record::Checkpoint(vote) => {
                self.vote_guard.remember_logged(&vote.body);
                self.checkpoints.add_own_vote(vote);
            }
            Record::Stable(certificate) => {
                if certificate.seq() >= self.stable() {
                    self.checkpoints.advance(certificate);
                }
            }
            Record::ViewChange(view_change) => {
                let view = view_change.body.view;
                self.vote_guard.remember_logged(&view_change.body);
                if view > self.view() {
                    self.views.leave_for(view);
                    self.views.add_view_change(view_change);
                }
            }
            Record::NewView(new_view) => self.restore_new_view(new_view),
            Record::Reserved(view, up_to) => self.vote_reservation.restore(view, up_to),
        }
    }

    /// Restores a prepared certificate.
    fn restore_prepared(&mut self, certificate: Verified<PreparedCertificate>) {
        let view = certificate.view();
        let seq = certificate.seq();
        let digest = certificate.digest();

        // Commits are not logged. We logged this certificate in order to commit, so we must assume
        // that the commit has left.
        self.vote_guard.remember_logged(&Commit { view, seq, digest, by: self.id });
        if let Some(slot) = self.views.restored_slot(view, seq) {
            slot.proposal = Some(certificate.verified_proposal());
            for vote in certificate.verified_prepares() {
                let _ = slot.prepares.count(vote);
            }
        }
        self.certificates.add_prepared(certificate);
    }

    fn restore_new_view(&mut self, entered: EnteredView) {
        let body = &entered.body;
        let view = body.view;
        if body.by == self.id {
            self.vote_guard.remember_logged(body);
            for proposal in &body.pre_prepares {
                self.vote_guard.remember_logged(&proposal.body);
            }
        }

        // The head of a compacted log repeats the latest new-view.
        if self.views.has_reached(view) {
            return;
        }
        self.vote_guard.enter_view(view);
        self.views.enter(Arc::new(entered), self.stable());
    }

    /// The records with which a compacted log begins.
    ///
    /// Once these are synced, a restart gets them first, and then the votes and prepared
    /// certificates above the stable checkpoint. It must get no other older record: an old
    /// reservation would replace the one in the head.
    pub fn log_head(&self) -> Vec<Record> {
        assert!(self.is_drained(), "the head must not be ahead of the log");
        let mut head = Vec::from_iter(self.stable_certificate().cloned().map(Record::Stable));

        // A peer may show us this vote. If we had forgotten it, we would conclude that our log was
        // rolled back, and halt (ST-5).
        head.extend(self.checkpoints.vote_for_start().cloned().map(Record::Checkpoint));

        // Without these two, we would restart in view 0, and could vote in views that we have left.
        head.extend(self.views.entered().map(|entered| Record::NewView(Verified::clone(entered))));
        head.extend(self.views.own_view_change().cloned().map(Record::ViewChange));

        head.extend(self.vote_reservation.repeated(self.view(), self.stable()));
        head
    }

    /// The prepared certificate of the highest number that may still be decided (RD-4).
    ///
    /// The latest new-view may have left out others.
    pub fn highest_open_prepared(&self) -> Option<&Verified<PreparedCertificate>> {
        self.certificates
            .all_prepared()
            .rev()
            .find(|certificate| !self.views.is_ruled_out(certificate.view(), certificate.seq()))
    }
}

/// Whether a log has a vote before the new-view of its view, and so has lost data (ST-6).
///
/// A replica votes only in a view that it has entered. Without that record, the vote would be in
/// the guard but in no slot, and a primary would try to use its number again.
fn lacks_new_view(records: &[Record]) -> bool {
    let mut entered = View::FIRST;
    for record in records {
        let voted_in = match record {
            Record::NewView(new_view) => {
                entered = entered.max(new_view.body.view);
                continue;
            }
            Record::PrePrepare(proposal) | Record::Chosen(proposal) => proposal.body.view,
            Record::Prepare(vote) => vote.body.view,
            Record::Prepared(certificate) => certificate.view(),
            _ => continue,
        };
        if voted_in > entered {
            return true;
        }
    }
    false
}
