//! The limits of clients' requests, and the reasons to refuse an operation.

use super::{Denial, RawService};
use bincode::{Decode, Encode};
use quorate_core::types::RequestNumber;

/// The limits for clients' requests. They are part of the state, because they affect execution.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Limits {
    /// Maximum request numbers above the acknowledged one.
    pub window: u64,
    /// Maximum bytes of results stored for a client.
    pub kept_bytes: u64,
    /// Maximum bytes of a result. An operation is executed only if a result of this size can be
    /// stored.
    pub result_bytes: u64,
    /// Maximum bytes of an operation.
    pub operation_bytes: u64,
    /// Maximum operations in a request.
    pub bundle_operations: u64,
    /// Maximum bytes of all operations in a request.
    pub bundle_bytes: u64,
    /// Maximum bytes of the service's data.
    pub data_bytes: u64,
    /// Bytes of earlier versions of the data, above which the oldest are deleted.
    pub history_bytes: u64,
}

impl Limits {
    /// Replaces a result above the limit by a refusal.
    pub(super) fn bounded(&self, result: Vec<u8>, service: &dyn RawService) -> Vec<u8> {
        let (bytes, limit) = (result.len() as u64, self.result_bytes);
        if bytes <= limit {
            return result;
        }
        let mut refusal = service.refusal(Denial::ResultTooLarge { bytes, limit });
        refusal.truncate(usize::try_from(limit).unwrap_or(usize::MAX));
        refusal
    }
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            window: 512,
            kept_bytes: 4 << 20,
            result_bytes: (1 << 20) + (64 << 10),
            operation_bytes: (2 << 20) + (64 << 10),
            bundle_operations: 256,
            bundle_bytes: (2 << 20) + (64 << 10),
            data_bytes: 2 << 30,
            history_bytes: 256 << 20,
        }
    }
}

/// Why an operation was not executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, thiserror::Error)]
pub enum Refusal {
    /// The client is not listed.
    #[error("the cluster does not list this client: ask the operator to add its key")]
    Unlisted,
    /// Too many operations in the request.
    #[error("the request has {operations} operations, but the limit is {limit}: split it")]
    BundleTooLong {
        /// The number of operations.
        operations: u64,
        /// The maximum.
        limit: u64,
    },
    /// The operations of the request are too large together.
    #[error("the request has {bytes} bytes, but the limit is {limit}: split it")]
    BundleTooLarge {
        /// Their size in bytes.
        bytes: u64,
        /// The maximum.
        limit: u64,
    },
    /// An operation is too large.
    #[error("an operation of {bytes} bytes, and the limit is {limit}")]
    OperationTooLarge {
        /// Its size in bytes.
        bytes: u64,
        /// The maximum.
        limit: u64,
    },
    /// The request's numbers would overflow.
    #[error("the client has used all request numbers: create a new client")]
    NumbersEnd,
    /// The request acknowledges its own numbers.
    #[error("the request acknowledges its own numbers: this is a bug in the client")]
    AcknowledgesItself,
    /// The request acknowledges numbers that the client cannot have used.
    #[error(
        "the request acknowledges numbers above {limit}, which cannot have been used: the client \
         must ask for its numbers again"
    )]
    AcknowledgesTooFar {
        /// The highest number that it may acknowledge.
        limit: RequestNumber,
    },
    /// The number is above the client's window.
    #[error("the window ends at number {last}: acknowledge answers before sending more")]
    BeyondWindow {
        /// The last number of the window.
        last: RequestNumber,
    },
    /// The results stored for the client leave no room for another one.
    #[error(
        "{bytes} bytes of results are stored, and another result could exceed the limit of \
         {limit}: acknowledge replies before sending more"
    )]
    TooMuchKept {
        /// The stored bytes.
        bytes: u64,
        /// The maximum.
        limit: u64,
    },
    /// The number was acknowledged, so another session with the same key is in use (CL-10). It is
    /// unknown whether this operation was executed.
    #[error(
        "another session with this client's key has gone past this number: does somebody else use \
         the key, or are requests of an earlier session still under way?"
    )]
    Acknowledged,
}
