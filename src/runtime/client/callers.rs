//! The calls that the client's task passes to the session.

use super::error::Error;
use quorate_core::wire::Blob;
use quorate_receipt::Receipt;
use quorate_session::{Done, Query, ReadResponse, ReceiptFailure, ReplicaResponses};
use tokio::sync::oneshot;

/// Sends the result to a waiting caller. Sending fails only if the caller no longer waits.
pub(super) type ReplyTo<T> = oneshot::Sender<Result<T, Error>>;

/// A receipt for each operation of a request, or why there are none.
pub(super) type Receipts = Result<Vec<Receipt>, ReceiptFailure>;

/// A request, and the way back to its caller. Each kind has its own type of result.
pub(super) enum Call {
    Submit(Vec<Blob>, ReplyTo<Vec<Done>>),
    SubmitWithReceipts(Vec<Blob>, ReplyTo<(Vec<Done>, Receipts)>),
    OrderRead(Blob, ReplyTo<Vec<Done>>),
    Read(Query, Blob, ReplyTo<ReadResponse>),
    ReadEach(Query, Blob, ReplyTo<ReplicaResponses>),
}

impl Call {
    pub(super) fn is_read(&self) -> bool {
        matches!(self, Call::Read(..) | Call::ReadEach(..))
    }

    pub(super) fn fail(self, error: Error) {
        match self {
            Call::Submit(_, reply) | Call::OrderRead(_, reply) => drop(reply.send(Err(error))),
            Call::SubmitWithReceipts(_, reply) => drop(reply.send(Err(error))),
            Call::Read(.., reply) => drop(reply.send(Err(error))),
            Call::ReadEach(.., reply) => drop(reply.send(Err(error))),
        }
    }
}
