//! The callers that wait for a request. Several share one if their operations form one bundle.

use super::error::Error;
use quorate_core::types::Instant;
use quorate_core::wire::Blob;
use quorate_session::outcome::{OperationOutcome, TicketOutcome};
use quorate_session::requests::outcome_of_bundle;
use tokio::sync::oneshot;

/// Sends the outcome to a waiting caller.
pub(super) type AnswerSender = oneshot::Sender<Result<TicketOutcome, Error>>;

/// A waiting caller, with its part of a bundle.
pub(super) struct Caller {
    pub(super) answer: AnswerSender,
    pub(super) operations: Vec<Blob>,
    pub(super) submitted: Instant,
    pub(super) deadline: Instant,
}

/// The callers of one request, in the order of their operations. Never empty.
pub(super) type Callers = Vec<Caller>;

impl Caller {
    /// Sends the outcome. Does nothing if the caller no longer waits.
    pub(super) fn answer(self, outcome: Result<TicketOutcome, Error>) {
        let _ = self.answer.send(outcome);
    }
}

/// Sends each caller the outcome of its own operations.
///
/// Returns the callers whose numbers were all used by other sessions. Their operations will never
/// be executed, and can be submitted again (CL-3). For a whole bundle the session does that
/// itself.
pub(super) fn answer_each(mut callers: Callers, outcome: Result<TicketOutcome, Error>) -> Callers {
    if callers.len() == 1 {
        callers.remove(0).answer(outcome);
        return callers;
    }
    let mut resubmit = Vec::new();
    match outcome {
        Ok(TicketOutcome::Done(mut done)) => {
            for caller in callers.into_iter().rev() {
                let own = done.split_off(done.len() - caller.operations.len());
                caller.answer(Ok(TicketOutcome::Done(own)));
            }
        }
        Ok(
            TicketOutcome::Refused { mut outcomes, .. }
            | TicketOutcome::Superseded { mut outcomes },
        ) => {
            for caller in callers.into_iter().rev() {
                let own = outcomes.split_off(outcomes.len() - caller.operations.len());
                if own.iter().all(OperationOutcome::is_superseded) {
                    resubmit.push(caller);
                } else {
                    caller.answer(Ok(outcome_of_bundle(own)));
                }
            }
        }
        other => callers.into_iter().for_each(|caller| caller.answer(other.clone())),
    }
    resubmit.reverse();
    resubmit
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::{Digest, RequestNumber, Seq};
    use quorate_session::outcome::Done;
    use quorate_state::Refusal;

    type AnswerReceiver = oneshot::Receiver<Result<TicketOutcome, Error>>;

    fn caller(operations: usize) -> (Caller, AnswerReceiver) {
        let (answer, receiver) = oneshot::channel();
        let operations = vec![Blob::from("x"); operations];
        (Caller { answer, operations, submitted: Instant(0), deadline: Instant(0) }, receiver)
    }

    fn done(result: u8) -> Done {
        Done { seq: Seq(1), result: Blob::from(vec![result]) }
    }

    /// The answers to callers with one, two and one operations. `None` if the operations are to
    /// be submitted again.
    fn answers(outcome: TicketOutcome) -> Vec<Option<TicketOutcome>> {
        let (callers, receivers): (Vec<_>, Vec<_>) = [1, 2, 1].map(caller).into_iter().unzip();
        let resubmit = answer_each(callers, Ok(outcome));
        let answer = |mut receiver: AnswerReceiver| {
            receiver.try_recv().ok().map(|answer| answer.expect("an outcome"))
        };
        let answers: Vec<_> = receivers.into_iter().map(answer).collect();
        assert_eq!(resubmit.len(), answers.iter().filter(|answer| answer.is_none()).count());
        answers
    }

    fn superseded(number: u64) -> OperationOutcome {
        let number = RequestNumber(number);
        OperationOutcome::Superseded { number, executed: Digest([1; 32]), done: done(9) }
    }

    #[test]
    fn each_caller_gets_results_of_its_own_operations() {
        let all = (0..4).map(done).collect();
        assert_eq!(
            answers(TicketOutcome::Done(all)),
            [
                Some(TicketOutcome::Done(vec![done(0)])),
                Some(TicketOutcome::Done(vec![done(1), done(2)])),
                Some(TicketOutcome::Done(vec![done(3)])),
            ]
        );
    }

    #[test]
    fn refusal_is_reported_only_to_the_caller_of_that_operation() {
        let refusal = Refusal::NumbersEnd;
        let refused = OperationOutcome::Refused(refusal);
        let executed = |result| OperationOutcome::Done(done(result));
        let outcomes = vec![executed(0), executed(1), superseded(12), refused.clone()];
        assert_eq!(
            answers(TicketOutcome::Superseded { outcomes }),
            [
                Some(TicketOutcome::Done(vec![done(0)])),
                Some(TicketOutcome::Superseded { outcomes: vec![executed(1), superseded(12)] }),
                Some(TicketOutcome::Refused { reason: refusal, outcomes: vec![refused] }),
            ]
        );
    }

    #[test]
    fn fully_superseded_callers_are_returned_for_resubmission() {
        let executed = OperationOutcome::Done(done(3));
        let outcomes = vec![superseded(10), superseded(11), superseded(12), executed];
        assert_eq!(
            answers(TicketOutcome::Superseded { outcomes }),
            [None, None, Some(TicketOutcome::Done(vec![done(3)]))]
        );
    }
}
