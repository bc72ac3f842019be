//! The callers that wait for a request. Several callers share one request if their operations were
//! combined into a bundle.

use super::error::Error;
use quorate_core::types::Instant;
use quorate_core::wire::Blob;
use quorate_receipt::Receipt;
use quorate_session::{Done, Query, ReadResponse, ReceiptFailure, ReplicaResponses};
use tokio::sync::oneshot;

/// Sends the result to a waiting caller. Sending fails only if the caller no longer waits.
pub(super) type ReplyTo<T> = oneshot::Sender<Result<T, Error>>;

/// A receipt for each operation of a request, or why there are none.
pub(super) type Receipts = Result<Vec<Receipt>, ReceiptFailure>;

/// A request that is never bundled with others. Each kind has its own type of result.
pub(super) enum Call {
    SubmitWithReceipts(Vec<Blob>, ReplyTo<(Vec<Done>, Receipts)>),
    Read(Query, Blob, ReplyTo<ReadResponse>),
    ReadEach(Query, Blob, ReplyTo<ReplicaResponses>),
}

impl Call {
    pub(super) fn is_read(&self) -> bool {
        !matches!(self, Call::SubmitWithReceipts(..))
    }

    pub(super) fn fail(self, error: Error) {
        match self {
            Call::SubmitWithReceipts(_, reply) => drop(reply.send(Err(error))),
            Call::Read(.., reply) => drop(reply.send(Err(error))),
            Call::ReadEach(.., reply) => drop(reply.send(Err(error))),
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

/// The callers that wait for the outcome of one request that the session has accepted.
pub(super) enum Pending {
    Bundle(Callers),
    Call(Call),
}

impl Pending {
    pub(super) fn fail(self, error: Error) {
        match self {
            Pending::Bundle(callers) => {
                for caller in callers {
                    drop(caller.reply.send(Err(error.clone())));
                }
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

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::Seq;

    fn done(result: u8) -> Done {
        Done { seq: Seq(1), result: Blob::from(vec![result]) }
    }

    #[test]
    fn each_caller_gets_results_of_its_own_operations() {
        let caller = |operations| {
            let (reply, receiver) = oneshot::channel();
            let operations = vec![Blob::from("x"); operations];
            (Caller { reply, operations, submitted: Instant(0), deadline: Instant(0) }, receiver)
        };
        let (callers, receivers): (Vec<_>, Vec<_>) = [1, 2, 1].map(caller).into_iter().unzip();
        share_results(callers, (0..4).map(done).collect());
        let replies: Vec<_> =
            receivers.into_iter().flat_map(|mut receiver| receiver.try_recv()).collect();
        assert_eq!(replies, [Ok(vec![done(0)]), Ok(vec![done(1), done(2)]), Ok(vec![done(3)])]);
    }
}
