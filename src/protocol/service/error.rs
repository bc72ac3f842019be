//! Failures of a request that do not come from the service's own code.

use crate::{Denial, MAX_KEY_BYTES};
use bincode::{Decode, Encode};

/// Why a request has no result from the service.
///
/// The request had no effect, except after [`Denial::ResultTooLarge`].
// The encoding is part of the checkpoint digest: add variants only at the end.
#[derive(Clone, PartialEq, Eq, Encode, Decode, thiserror::Error)]
#[non_exhaustive]
pub enum ServiceError {
    /// The request exceeds the client's access rights or a limit.
    #[error(transparent)]
    Denied(Denial),
    /// The replicas cannot decode the request.
    #[error(
        "the service cannot decode the request: it is nested too deeply, or the client uses other \
         types than the replicas; use the same version of the service on both sides"
    )]
    Malformed,
    /// An operation was sent as a read.
    #[error("an operation was sent as a read: submit it instead")]
    NotAQuery,
    /// The service tried to write a key of more than [`MAX_KEY_BYTES`].
    #[error("the request needs a key of more than {MAX_KEY_BYTES} bytes: use a shorter name")]
    KeyTooLong,
    /// The service read a stored value with another type than it had written.
    #[error(
        "the service cannot decode a stored value: it is nested too deeply, or was written with \
         another type; correct the service"
    )]
    UnreadableValue,
    /// A request, result or value cannot be encoded.
    #[error(
        "a value cannot be encoded: it is nested too deeply, its Serialize implementation failed, or it \
         needs a self-describing format; remove serde attributes such as 'flatten'"
    )]
    Unencodable,
    /// The service accessed a key that it had not declared for the request.
    #[error(
        "the service accessed a key that it did not declare: correct its operation_keys or query_keys"
    )]
    UndeclaredKey,
}

quorate_core::debug_as_display!(ServiceError);
