//! The output of a session.

use super::outcome::{Recipient, Ticket, TicketOutcome};
use super::wrong_answers::WrongAnswers;
use quorate_core::types::ReplicaId;
use quorate_message::ClientMessage;

/// Maximum messages that the caller has not taken. Further ones are dropped, as a network may do,
/// and sent again later.
pub const MAX_OUTGOING: usize = 8_192;

/// Messages and outcomes that the caller has not taken.
#[derive(Default)]
pub(super) struct Output {
    pub(super) outgoing: Vec<(Recipient, ClientMessage)>,
    pub(super) outcomes: Vec<(Ticket, TicketOutcome)>,
    pub(super) wrong_answers: WrongAnswers,
}

impl Output {
    pub(super) fn send(&mut self, to: Recipient, message: ClientMessage) {
        if self.outgoing.len() < MAX_OUTGOING {
            self.outgoing.push((to, message));
        }
    }

    pub(super) fn count_wrong_answer(&mut self, from: ReplicaId) {
        *self.wrong_answers.entry(from).or_default() += 1;
    }

    pub(super) fn report(&mut self, ticket: Ticket, outcome: TicketOutcome) {
        self.outcomes.push((ticket, outcome));
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Output {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Output {
                counted: outgoing, outcomes, wrong_answers;
            });
            inspection.at_most("outgoing messages", outgoing.len(), MAX_OUTGOING);
            inspection.at_most("outcomes", outcomes.len(), 3 * crate::MAX_OUTCOMES);
            inspection.one_per_replica("counts of wrong answers", wrong_answers.len());
        }
    }
}
