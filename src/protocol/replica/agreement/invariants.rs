//! The invariants of agreement that span several structures.
//!
//! They take time in proportion to the window, so only the simulator and the tests check them.

use crate::{Participation, Replica};
use quorate_core::audit::Audit;
use quorate_core::types::Seq;

impl Replica {
    pub(crate) fn check_invariants(&self, audit: &mut Audit) {
        self.check_views(audit);
        self.check_slots(audit);
        self.check_certificates(audit);
        self.check_saving(audit);
    }

    fn check_saving(&self, audit: &mut Audit) {
        let is_out = self.checkpoints.diverged || self.participation == Participation::Halted;
        let waits_in_vain = self.is_saving_overdue() && !self.checkpoints.saved.is_saving();
        audit.holds("a state that checkpoints wait for is being saved", is_out || !waits_in_vain);
    }

    fn check_views(&self, audit: &mut Audit) {
        let is_closed = self.vote_guard.lowest_open_view() == self.view();
        audit.holds("the vote guard has closed exactly the views below the current one", is_closed);

        let is_justified = if self.is_active() {
            self.views.last_entered() == self.view()
        } else {
            self.views.has_asked()
        };
        audit.holds("the view was entered by its new-view, or asked for", is_justified);

        let could_vote_twice = self.awaits_next_epoch() && self.vote_guard.has_key();
        audit.holds("a replica that lost its disk has no voting key", !could_vote_twice);
    }

    fn check_slots(&self, audit: &mut Audit) {
        for (seq, slot) in self.views.slots(Seq::GENESIS) {
            audit.holds("slots are above the stable checkpoint", seq > self.stable());

            let is_in_place = slot.proposal.as_ref().is_none_or(|proposal| {
                proposal.body.view == self.view() && proposal.body.seq == seq
            });
            audit.holds("a slot's proposal is for its number and the current view", is_in_place);

            if let Some(commit) = slot.commits.vote_of(self.id) {
                let has_certificate = self.entries.prepared(seq).is_some_and(|certificate| {
                    certificate.view() == self.view() && certificate.digest() == commit.body.digest
                });
                audit.holds("a view-change would report each own commit", has_certificate);
            }
        }
    }

    fn check_certificates(&self, audit: &mut Audit) {
        for certificate in self.entries.all_prepared() {
            let is_open = certificate.seq() > self.stable();
            audit.holds("prepared certificates are above the stable checkpoint", is_open);

            let is_reached = certificate.view() <= self.view();
            audit.holds("no prepared certificate is of a future view", is_reached);

            let has_batch = self.entries.has_batch(certificate.digest());
            audit.holds("each prepared batch is held for the next primary", has_batch);
        }
    }
}
