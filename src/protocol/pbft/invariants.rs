//! The invariants of agreement that span several structures.
//!
//! They take time in proportion to the window, so only the simulator and the tests check them.

use crate::Agreement;
use quorate_core::audit::{Audit, Audited};
use quorate_core::fields;
use quorate_core::types::Seq;

impl Audited for Agreement {
    fn audit(&self, audit: &mut Audit) {
        audit.members = Some(self.committee);
        fields!(audit, self => Agreement {
            counted: vote_guard, batches, outputs;
            audited: views, certificates, checkpoints;
            fixed: id, committee, mode, vote_reservation, settled;
        });
        audit.at_most("digests of batches", batches.len(), 3 * audit.scale.window);
        audit.holds("the caller has taken all outputs", outputs.is_empty());
        // While it starts, a replica also remembers the votes of earlier views.
        if self.may_vote() {
            vote_guard.audit(audit);
        }
        self.check_views(audit);
        self.check_slots(audit);
        self.check_certificates(audit);
    }
}

impl Agreement {
    fn check_views(&self, audit: &mut Audit) {
        let is_closed = self.vote_guard.lowest_open_view() == self.view();
        audit.holds("the vote guard has closed exactly the views below the current one", is_closed);

        let is_justified = if self.views.is_active() {
            self.views.last_entered() == self.view()
        } else {
            self.views.has_asked()
        };
        audit.holds("the view was entered by its new-view, or asked for", is_justified);
    }

    fn check_slots(&self, audit: &mut Audit) {
        for (seq, slot) in self.views.slots(Seq::GENESIS) {
            audit.holds("slots are above the stable checkpoint", seq > self.stable());

            let is_in_place = slot.proposal.as_ref().is_none_or(|proposal| {
                proposal.body.view == self.view() && proposal.body.seq == seq
            });
            audit.holds("a slot's proposal is for its number and the current view", is_in_place);

            let mut votes = slot.prepares.ids().chain(slot.commits.ids());
            let are_in_place = votes.all(|vote| vote.view == self.view() && vote.seq == seq);
            audit.holds("a slot's votes are for its number and the current view", are_in_place);

            if let Some(commit) = slot.commits.vote_of(self.id) {
                let has_certificate = self.certificates.prepared(seq).is_some_and(|certificate| {
                    certificate.view() == self.view() && certificate.digest() == commit.body.digest
                });
                audit.holds("a view-change would report each own commit", has_certificate);
            }
        }
    }

    fn check_certificates(&self, audit: &mut Audit) {
        for certificate in self.certificates.all_prepared() {
            let is_open = certificate.seq() > self.stable();
            audit.holds("prepared certificates are above the stable checkpoint", is_open);

            let is_reached = certificate.view() <= self.view();
            audit.holds("no prepared certificate is of a future view", is_reached);

            let has_batch = self.has_batch(certificate.digest());
            audit.holds("each prepared batch is held for the next primary", has_batch);
        }
    }
}
