//! The error that a caller may get for each way in which a request of the gateway can fail.

use quorate_client::Error;
use quorate_kv::KvRefusal;
use quorate_session::SubmitError;
use quorate_state::Denial;
use tonic::Code;

/// The code of an error, and the beginning of its message.
pub(super) type Told = (Code, &'static str);

pub(super) const TIMED_OUT: Told = (Code::Unavailable, "etcdserver: request timed out");
pub(super) const NO_LEADER: Told = (Code::Unavailable, "etcdserver: no leader");
pub(super) const COMPACTED: Told =
    (Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted");
pub(super) const TOO_LARGE: Told = (Code::InvalidArgument, "etcdserver: request is too large");
const TOO_MANY: Told = (Code::ResourceExhausted, "etcdserver: too many requests");
const NO_SPACE: Told = (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded");
const DENIED: Told = (Code::PermissionDenied, "etcdserver: permission denied");

/// What a caller may be told about an error.
///
/// The matches are exhaustive, so whoever adds an error comes here, and adds it to the faults of
/// the scripted cluster, too.
#[deny(clippy::wildcard_enum_match_arm)]
pub(super) fn meaning_of(error: &Error) -> Told {
    match error {
        Error::Unknown { .. }
        | Error::NotSent { .. }
        | Error::NoQuorum { .. }
        | Error::ReadFailure(_)
        | Error::Unreadable
        | Error::Closed => TIMED_OUT,
        Error::NotAuthorised(_) => DENIED,
        Error::InvalidRequest(SubmitError::TooManyBytes { .. }) => TOO_LARGE,
        Error::InvalidRequest(_) => TOO_MANY,
        Error::Refused(refusal) => meaning_of_refusal(refusal),
        _ => quorate_core::unknown_variant(),
    }
}

#[deny(clippy::wildcard_enum_match_arm)]
fn meaning_of_refusal(refusal: &KvRefusal) -> Told {
    match refusal {
        KvRefusal::Denied(denial) => match denial {
            Denial::Unlisted | Denial::Forbidden { .. } => DENIED,
            Denial::RateLimited { .. } => TOO_MANY,
            Denial::QueryTooLarge { .. } | Denial::TooMuchWork { .. } => TOO_LARGE,
            Denial::ResultTooLarge { .. } => (Code::Internal, "the operation was executed"),
            Denial::NeedsVersion { .. } => (Code::Unimplemented, "the operation needs protocol"),
            _ => quorate_core::unknown_variant(),
        },
        KvRefusal::Unreadable => (Code::Internal, ""),
        KvRefusal::ReadOnly => DENIED,
        KvRefusal::Limit(_) => TOO_LARGE,
        KvRefusal::Full { .. } | KvRefusal::Quota { .. } | KvRefusal::PartyQuota { .. } => NO_SPACE,
        KvRefusal::Policy(_) => (Code::ResourceExhausted, ""),
        // These are facts about a request or about the data, so only the store may report them.
        KvRefusal::KeyEmpty
        | KvRefusal::WriteAsQuery
        | KvRefusal::TooManyActions
        | KvRefusal::Nesting
        | KvRefusal::ChangedTwice { .. }
        | KvRefusal::Missing { .. }
        | KvRefusal::NoLease { .. }
        | KvRefusal::LeaseExists { .. }
        | KvRefusal::OtherLease { .. }
        | KvRefusal::Compacted
        | KvRefusal::Future
        | KvRefusal::RevisionTooHigh { .. }
        | KvRefusal::Program(_) => unreachable!("{refusal:?} is no fault"),
    }
}
