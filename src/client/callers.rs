//! The callers that wait for a request. Several share one if their operations form one bundle.

use super::error::{Error, count_executed};
use quorate_core::types::Instant;
use quorate_core::wire::Blob;
use quorate_session::{
    Done, Freshness, OperationOutcome, Query, ReadResponse, Receipt, ReceiptFailure,
    ReplicaResponses,
};
use tokio::sync::oneshot;

/// Sends the result to a waiting caller. Sending fails only if the caller no longer waits.
pub(super) type ReplyTo<T> = oneshot::Sender<Result<T, Error>>;

/// A receipt for each operation of a request, or why there are none.
pub(super) type Receipts = Result<Vec<Receipt>, ReceiptFailure>;

/// A request that is never bundled with others. Each kind has its own type of result.
pub(super) enum Call {
    SubmitWithReceipts(Vec<Blob>, ReplyTo<(Vec<Done>, Receipts)>),
    Read(Query, Blob, ReplyTo<ReadResponse>),
    ReadProved(Blob, Freshness, ReplyTo<ReadResponse>),
    ReadEach(Blob, ReplyTo<ReplicaResponses>),
}

impl Call {
    pub(super) fn is_read(&self) -> bool {
        !matches!(self, Call::SubmitWithReceipts(..))
    }

    /// Whether the caller no longer waits.
    pub(super) fn is_abandoned(&self) -> bool {
        match self {
            Call::SubmitWithReceipts(_, reply) => reply.is_closed(),
            Call::Read(.., reply) | Call::ReadProved(.., reply) => reply.is_closed(),
            Call::ReadEach(_, reply) => reply.is_closed(),
        }
    }

    pub(super) fn fail(self, error: Error) {
        match self {
            Call::SubmitWithReceipts(_, reply) => drop(reply.send(Err(error))),
            Call::Read(.., reply) | Call::ReadProved(.., reply) => drop(reply.send(Err(error))),
            Call::ReadEach(_, reply) => drop(reply.send(Err(error))),
        }
    }
}

/// A waiting caller, with its part of a bundle.
pub(super) struct Caller {
    pub(super) reply: ReplyTo<Vec<Done>>,
    pub(super) operations: Vec<Blob>,
    pub(super) submitted: Instant,
    pub(super) deadline: Instant,
}

/// The callers of one bundle, in the order of their operations. Never empty.
pub(super) type Callers = Vec<Caller>;

/// Who waits for the outcome of a ticket.
pub(super) enum Pending {
    Bundle(Callers),
    Call(Call),
}

impl Pending {
    pub(super) fn fail(self, error: Error) {
        match self {
            Pending::Bundle(callers) => {
                callers.into_iter().for_each(|caller| drop(caller.reply.send(Err(error.clone()))));
            }
            Pending::Call(call) => call.fail(error),
        }
    }
}

/// Sends each caller of an executed bundle the results of its own operations.
pub(super) fn share_results(callers: Callers, done: Vec<Done>) {
    let mut done = done.into_iter();
    for Caller { reply, operations, .. } in callers {
        let _ = reply.send(Ok(done.by_ref().take(operations.len()).collect()));
    }
}

/// Sends each caller of a bundle that was not fully executed the outcome of its own operations.
///
/// Returns the callers whose numbers were all used by other sessions. Their operations will never
/// be executed, and can be submitted again (CL-3). For a whole bundle the session does that
/// itself.
pub(super) fn share_outcomes(callers: Callers, outcomes: Vec<OperationOutcome>) -> Callers {
    let is_shared = callers.len() > 1;
    let (mut outcomes, mut resubmit) = (outcomes.into_iter(), Vec::new());
    for caller in callers {
        let own: Vec<_> = outcomes.by_ref().take(caller.operations.len()).collect();
        if is_shared && own.iter().all(OperationOutcome::is_superseded) {
            resubmit.push(caller);
        } else {
            let _ = caller.reply.send(results_of(own));
        }
    }
    resubmit
}

/// The results of a caller's operations, if all of them were executed.
fn results_of(outcomes: Vec<OperationOutcome>) -> Result<Vec<Done>, Error> {
    let done = outcomes.iter().map(|outcome| match outcome {
        OperationOutcome::Done(done) => Some(done.clone()),
        OperationOutcome::Refused(_) | OperationOutcome::Superseded { .. } => None,
    });
    done.collect::<Option<_>>().ok_or_else(|| error_of_outcomes(outcomes))
}

/// The error for operations of which at least one was not executed.
pub(super) fn error_of_outcomes(outcomes: Vec<OperationOutcome>) -> Error {
    let are_all_refused =
        count_executed(&outcomes) == 0 && !outcomes.iter().any(OperationOutcome::is_superseded);
    match outcomes.first() {
        Some(OperationOutcome::Refused(reason)) if are_all_refused => Error::Refused(*reason),
        _ => Error::PartlyExecuted { outcomes },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::{Digest, RequestNumber, Seq};
    use quorate_state::Refusal;

    type Reply = Result<Vec<Done>, Error>;

    fn caller(operations: usize) -> (Caller, oneshot::Receiver<Reply>) {
        let (reply, receiver) = oneshot::channel();
        let operations = vec![Blob::from("x"); operations];
        (Caller { reply, operations, submitted: Instant(0), deadline: Instant(0) }, receiver)
    }

    fn done(result: u8) -> Done {
        Done { seq: Seq(1), result: Blob::from(vec![result]) }
    }

    /// The replies to callers with one, two and one operations. `None` if the operations are to
    /// be submitted again.
    fn replies(share: impl FnOnce(Callers) -> Callers) -> Vec<Option<Reply>> {
        let (callers, receivers): (Vec<_>, Vec<_>) = [1, 2, 1].map(caller).into_iter().unzip();
        let resubmit = share(callers);
        let replies: Vec<_> = receivers.into_iter().map(|mut it| it.try_recv().ok()).collect();
        assert_eq!(resubmit.len(), replies.iter().filter(|reply| reply.is_none()).count());
        replies
    }

    fn superseded(number: u64) -> OperationOutcome {
        let number = RequestNumber(number);
        OperationOutcome::Superseded { number, executed: Digest([1; 32]), done: done(9) }
    }

    #[test]
    fn each_caller_gets_results_of_its_own_operations() {
        let share = |callers| {
            share_results(callers, (0..4).map(done).collect());
            Vec::new()
        };
        assert_eq!(
            replies(share),
            [Some(Ok(vec![done(0)])), Some(Ok(vec![done(1), done(2)])), Some(Ok(vec![done(3)]))]
        );
    }

    #[test]
    fn refusal_is_reported_only_to_the_caller_of_that_operation() {
        let refusal = Refusal::NumbersEnd;
        let refused = OperationOutcome::Refused(refusal);
        let executed = |result| OperationOutcome::Done(done(result));
        let outcomes = vec![executed(0), executed(1), superseded(12), refused];
        assert_eq!(
            replies(|callers| share_outcomes(callers, outcomes)),
            [
                Some(Ok(vec![done(0)])),
                Some(Err(Error::PartlyExecuted { outcomes: vec![executed(1), superseded(12)] })),
                Some(Err(Error::Refused(refusal))),
            ]
        );
    }

    #[test]
    fn fully_superseded_callers_are_returned_for_resubmission() {
        let executed = OperationOutcome::Done(done(3));
        let outcomes = vec![superseded(10), superseded(11), superseded(12), executed];
        assert_eq!(
            replies(|callers| share_outcomes(callers, outcomes)),
            [None, None, Some(Ok(vec![done(3)]))]
        );
    }
}
