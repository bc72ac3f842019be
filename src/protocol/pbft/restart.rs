//! Rebuilds an agreement from its write-ahead log, and says what that log must keep (ST-3).

use crate::agreement::Mode;
use crate::views::EnteredView;
use crate::{Agreement, AgreementOptions, EpochContext, Record};
use crate::{Commit, CommitCertificate, PrePrepare, Prepare, PreparedCertificate, Verified};
use quorate_core::types::View;
use std::sync::Arc;

/// # Restarts
impl Agreement {
    /// Rebuilds an agreement from the records of its log. The replica continues in the same view,
    /// and will not contradict any vote that it cast before.
    ///
    /// Afterwards, call [`Agreement::on_batch`] for each batch that the log holds. Nothing is
    /// signed before [`Agreement::begin_voting`].
    pub fn restart(epoch: &EpochContext, options: AgreementOptions, log: Vec<Record>) -> Agreement {
        let mut agreement = Agreement::new(epoch, options);
        if lacks_new_view(&log) {
            agreement.mode = Mode::Halted;
        }
        for record in log {
            agreement.replay(record);
        }
        agreement.forget_stable_numbers();
        agreement.forbid_unlogged_votes();

        let window_end = agreement.window_end();
        agreement.views.remove_above(window_end);
        for proposal in agreement.views.unaccepted_chosen(agreement.stable(), window_end) {
            agreement.views.accept(proposal);
        }

        // A primary logs its new-view first, and then each pre-prepare of that new-view as a
        // separate record. A crash may have come in between, so we log the pre-prepares again.
        if let Some(entered) = agreement.views.entered().cloned() {
            agreement.persist_own_proposals(&entered);
        }
        agreement
    }

    /// Restores a commit certificate that the caller has logged itself. The caller knows this
    /// decision already, so no event reports it.
    pub fn restore_decision(&mut self, certificate: Verified<CommitCertificate>) {
        let seq = certificate.seq();
        if self.require_window(seq).is_ok() && !self.certificates.is_decided(seq) {
            self.certificates.add_decided(certificate);
        }
    }

    /// Replays one record of the log. The vote guard remembers the votes of all views, so that we
    /// never contradict them. Votes of the current view also return to their slots, where they
    /// count towards quorums again. A compacted log may repeat a record, so duplicates are ignored.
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
            // We may have sent this vote already, so we keep it even if our copy of the state has
            // been damaged since. Another replica might hold the last intact copy of that state,
            // and need our vote to complete the checkpoint's certificate (ST-12).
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
        // that we have sent the commit.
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

        // A compacted log begins with a copy of the latest new-view, so we may have entered this
        // view already.
        if self.views.has_reached(view) {
            return;
        }
        self.vote_guard.enter_view(view);
        self.views.enter(Arc::new(entered), self.stable());
    }

    /// The records with which a compacted log begins.
    ///
    /// Once these records are synced, they replace the older part of the log. After a crash, the
    /// caller must pass them to `restart` first, followed by the votes and prepared certificates
    /// above the stable checkpoint. It must pass no other older record. In particular, an old
    /// `Record::Reserved` would override the current reservation, and we would no longer know for
    /// which sequence numbers the log might lack our votes.
    ///
    /// # Panics
    /// If an output has not been taken with [`Agreement::poll`] yet.
    pub fn log_head(&self) -> Vec<Record> {
        assert!(self.is_drained(), "the head must not be ahead of the log");
        let mut head = Vec::from_iter(self.stable_certificate().cloned().map(Record::Stable));

        // After a restart, a peer may show us our vote for the epoch's first checkpoint. If our log
        // lacked that vote, we would conclude that the log was rolled back, and halt (ST-5).
        head.extend(self.checkpoints.vote_for_start().cloned().map(Record::Checkpoint));

        // Without our latest new-view and view-change, we would restart in view 0, and could vote
        // in views that we have left.
        head.extend(self.views.entered().map(|entered| Record::NewView(Verified::clone(entered))));
        head.extend(self.views.own_view_change().cloned().map(Record::ViewChange));

        head.extend(self.vote_reservation.repeated(self.view(), self.stable()));
        head
    }

    /// The prepared certificate of the highest sequence number that may still be decided (RD-4).
    ///
    /// A new-view carries over every batch that may have been decided in an earlier view. So if a
    /// certificate is from an earlier view, and its sequence number is above all those in the
    /// latest new-view, its batch was not decided and we ignore it.
    pub fn highest_open_prepared(&self) -> Option<&Verified<PreparedCertificate>> {
        self.certificates
            .all_prepared()
            .rev()
            .find(|certificate| !self.views.is_ruled_out(certificate.view(), certificate.seq()))
    }
}

/// Whether a log has a vote before the new-view of its view, and so has lost data (ST-6).
///
/// A replica votes only in a view that it has entered, so an intact log has the new-view first. If
/// we went on without the new-view, the replay would remember the vote as signed, but would not
/// restore it as part of the current view. A primary would then try to propose the same sequence
/// number again.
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
