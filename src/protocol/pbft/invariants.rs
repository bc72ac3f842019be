//! The invariants of agreement that span several structures.
//!
//! They take time in proportion to the window, so only the simulator and the tests check them.

use crate::Agreement;
use quorate_core::fields;
use quorate_core::invariants::{Inspection, Invariants};
use quorate_core::types::Seq;

impl Invariants for Agreement {
    fn check_invariants(&self, inspection: &mut Inspection) {
        inspection.members = Some(self.committee);
        fields!(inspection, self => Agreement {
            counted: vote_guard, batches, outputs;
            nested: views, certificates, checkpoints;
            fixed: id, committee, mode, vote_reservation, settled;
        });
        inspection.at_most("digests of batches", batches.len(), 3 * inspection.scale.window);
        inspection.holds("the caller has taken all outputs", outputs.is_empty());
        // A replica that has restarted, and does not vote yet, also remembers the votes of earlier
        // views, so the guard's size limit holds only once the replica votes.
        if self.may_vote() {
            vote_guard.check_invariants(inspection);
        }
        self.check_views(inspection);
        self.check_slots(inspection);
        self.check_certificates(inspection);
    }
}

impl Agreement {
    fn check_views(&self, inspection: &mut Inspection) {
        let is_closed = self.vote_guard.lowest_open_view() == self.view();
        inspection
            .holds("the vote guard has closed exactly the views below the current one", is_closed);

        let is_justified = if self.views.is_active() {
            self.views.last_entered() == self.view()
        } else {
            self.views.has_asked()
        };
        inspection.holds("the view was entered by its new-view, or asked for", is_justified);
    }

    fn check_slots(&self, inspection: &mut Inspection) {
        for (seq, slot) in self.views.slots(Seq::GENESIS) {
            inspection.holds("slots are above the stable checkpoint", seq > self.stable());

            let is_in_place = slot.proposal.as_ref().is_none_or(|proposal| {
                proposal.body.view == self.view() && proposal.body.seq == seq
            });
            inspection
                .holds("a slot's proposal is for its number and the current view", is_in_place);

            let mut votes = slot.prepares.ids().chain(slot.commits.ids());
            let are_in_place = votes.all(|vote| vote.view == self.view() && vote.seq == seq);
            inspection
                .holds("a slot's votes are for its number and the current view", are_in_place);

            if let Some(commit) = slot.commits.vote_of(self.id) {
                let has_certificate = self.certificates.prepared(seq).is_some_and(|certificate| {
                    certificate.view() == self.view() && certificate.digest() == commit.body.digest
                });
                inspection.holds("a view-change would report each own commit", has_certificate);
            }
        }
    }

    fn check_certificates(&self, inspection: &mut Inspection) {
        for certificate in self.certificates.all_prepared() {
            let is_open = certificate.seq() > self.stable();
            inspection.holds("prepared certificates are above the stable checkpoint", is_open);

            let is_reached = certificate.view() <= self.view();
            inspection.holds("no prepared certificate is of a future view", is_reached);

            let has_batch = self.has_batch(certificate.digest());
            inspection.holds("each prepared batch is held for the next primary", has_batch);
        }
    }
}
