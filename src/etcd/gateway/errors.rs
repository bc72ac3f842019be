//! etcd's errors. Clients compare their texts and codes, so both must be exact.

use crate::state_machine::retry::Retry;
use quorate_client::Error;
use quorate_kv::{KvRefusal, LimitError, PolicyError};
use quorate_net::refusal::Counters;
use quorate_session::SubmitError;
use quorate_state::Denial;
use std::fmt::Display;
use std::sync::LazyLock;
use std::time::Duration;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

macro_rules! errors {
    ($($name:ident $code:ident $text:literal;)*) => {
        $(pub(super) fn $name() -> Status {
            Status::new(Code::$code, concat!("etcdserver: ", $text))
        })*
    };
}

errors! {
    empty_key InvalidArgument "key is not provided";
    key_not_found InvalidArgument "key not found";
    value_provided InvalidArgument "value is provided";
    lease_provided InvalidArgument "lease is provided";
    invalid_sort InvalidArgument "invalid sort option";
    too_many_operations InvalidArgument "too many operations in txn request";
    duplicate_key InvalidArgument "duplicate key given in txn request";
    request_too_large InvalidArgument "request is too large";
    compacted OutOfRange "mvcc: required revision has been compacted";
    future_revision OutOfRange "mvcc: required revision is a future revision";
    no_space ResourceExhausted "mvcc: database space exceeded";
    too_many_requests ResourceExhausted "too many requests";
    lease_not_found NotFound "requested lease not found";
    lease_exists FailedPrecondition "lease already exists";
    lease_ttl_too_large OutOfRange "too large lease TTL";
    permission_denied PermissionDenied "permission denied";
    auth_not_enabled FailedPrecondition "authentication is not enabled";
    authentication_failed InvalidArgument "authentication failed, invalid user ID or password";
    user_empty InvalidArgument "user name is empty";
    invalid_token Unauthenticated "invalid auth token";
    no_leader Unavailable "no leader";
    timeout Unavailable "request timed out";
}

/// The error for a result of another kind than that of the operation.
pub(super) fn unexpected() -> Status {
    Status::internal("the cluster replicates another service, or runs another version")
}

/// The metadata of a refusal that names its limit.
pub(super) const LIMIT_HEADER: &str = "quorate-limit";

/// Limits the log to one line a second for each cause. A client may repeat a request in a loop.
static LOGGED: LazyLock<Counters> = LazyLock::new(Counters::default);

fn warn(cause: &'static str, problem: &str, why: &impl Display) {
    if let Some(suppressed) = LOGGED.count(cause) {
        tracing::warn!(cause, suppressed, "{problem}: {why}");
    }
}

/// Logs that a request exceeds a limit, and names that in the metadata of etcd's error.
fn exceeded(mut status: Status, limit: &'static str, why: &impl Display) -> Status {
    warn(limit, "refused a request", why);
    status.metadata_mut().insert(LIMIT_HEADER, MetadataValue::from_static(limit));
    status
}

/// Like [`exceeded`], for a limit that etcd lacks. No client expects an exact text, so it can say
/// more.
fn exceeded_own(limit: &'static str, why: &impl Display) -> Status {
    let message = format!("{}: {why}", request_too_large().message());
    exceeded(Status::invalid_argument(message), limit, why)
}

/// Converts the error of a failed request. etcd's clients do not repeat a write after any of these
/// errors, so a write whose outcome is unknown is not executed twice.
#[deny(clippy::wildcard_enum_match_arm)]
pub(super) fn of(error: &Error) -> Status {
    match error {
        Error::Refused(refusal) => of_refusal(refusal),
        Error::NotAuthorised(_) => {
            warn("not_authorised", "the cluster refuses this gateway", error);
            permission_denied()
        }
        Error::InvalidRequest(
            SubmitError::TooManyWatches(_)
            | SubmitError::QueueFull { .. }
            | SubmitError::TooManyReads(_)
            | SubmitError::OutcomesNotTaken(_),
        ) => too_many_requests(),
        Error::InvalidRequest(why) => exceeded(request_too_large(), "bundle_bytes", why),
        Error::Unknown { .. }
        | Error::NotSent { .. }
        | Error::NoQuorum { .. }
        | Error::ReadFailure(_)
        | Error::Unreadable
        | Error::Closed => {
            warn("no_answer", "a request failed", error);
            timeout()
        }
        _ => quorate_core::unknown_variant(),
    }
}

/// Repeats a request that the cluster refuses because of the client's rate, as [`Retry`] says.
pub(super) async fn patiently<T, Attempt: Future<Output = Result<T, Error>>>(
    mut request: impl FnMut() -> Attempt,
) -> Result<T, Error> {
    let mut retry = Retry::default();
    loop {
        let result = request().await;
        let pause = result.as_ref().err().and_then(|error| retry.pause_after(error));
        let Some(pause) = pause else { return result };
        tokio::time::sleep(pause).await;
    }
}

/// Whether the same request would be refused again.
pub(super) fn is_final(error: &Error) -> bool {
    matches!(error, Error::Refused(refusal) if pause_of(refusal).is_none())
}

/// How long to wait if the cluster refused a request because of the client's rate.
pub(super) fn pause_of(refusal: &KvRefusal) -> Option<Duration> {
    let KvRefusal::Denied(Denial::RateLimited { retry_after }) = refusal else { return None };
    Some(Duration::from_millis(retry_after.0.div_ceil(1_000)))
}

fn of_refusal(refusal: &KvRefusal) -> Status {
    match refusal {
        KvRefusal::KeyEmpty => empty_key(),
        KvRefusal::Limit(why @ LimitError::Value { .. }) => {
            exceeded(request_too_large(), why.name(), why)
        }
        KvRefusal::Limit(why @ LimitError::LeaseTtl { .. }) => {
            exceeded(lease_ttl_too_large(), why.name(), why)
        }
        KvRefusal::Limit(why) => exceeded_own(why.name(), why),
        KvRefusal::TooManyActions => exceeded(too_many_operations(), "txn_operations", refusal),
        KvRefusal::ChangedTwice { .. } => duplicate_key(),
        KvRefusal::Missing { .. } => key_not_found(),
        KvRefusal::NoLease { .. } => lease_not_found(),
        KvRefusal::LeaseExists { .. } => lease_exists(),
        KvRefusal::Compacted => compacted(),
        KvRefusal::Future | KvRefusal::RevisionTooHigh { .. } => future_revision(),
        KvRefusal::Full { .. } => exceeded(no_space(), "data_bytes", refusal),
        KvRefusal::Quota { .. } => exceeded(no_space(), "client_bytes", refusal),
        KvRefusal::PartyQuota { .. } => exceeded(no_space(), "party_percent", refusal),
        KvRefusal::Policy(error) => of_policy(error),
        KvRefusal::OtherLease { .. } | KvRefusal::ReadOnly => permission_denied(),
        KvRefusal::Denied(denial) => of_denial(denial, refusal),
        KvRefusal::Unreadable
        | KvRefusal::WriteAsQuery
        | KvRefusal::Nesting
        | KvRefusal::Program(_) => Status::internal(refusal.to_string()),
    }
}

#[deny(clippy::wildcard_enum_match_arm)]
fn of_denial(denial: &Denial, refusal: &KvRefusal) -> Status {
    match denial {
        Denial::NeedsVersion { .. } => Status::unimplemented(refusal.to_string()),
        Denial::RateLimited { .. } => exceeded(too_many_requests(), "client_rate", refusal),
        Denial::QueryTooLarge { .. } => exceeded(request_too_large(), "bundle_bytes", refusal),
        Denial::TooMuchWork { .. } => exceeded_own("operation_work", refusal),
        Denial::ResultTooLarge { .. } => {
            exceeded(Status::internal(refusal.to_string()), "result_bytes", refusal)
        }
        Denial::Unlisted | Denial::Forbidden { .. } => {
            warn("rights", "the cluster refused a request", refusal);
            permission_denied()
        }
        _ => quorate_core::unknown_variant(),
    }
}

/// etcd has no policies, so no client expects an exact text.
fn of_policy(error: &PolicyError) -> Status {
    let code = match error {
        PolicyError::WriteOnce { .. }
        | PolicyError::Owned { .. }
        | PolicyError::NeedsConsent { .. }
        | PolicyError::NeedsCall { .. }
        | PolicyError::Lease { .. }
        | PolicyError::NoParty { .. }
        | PolicyError::NotNamed => Code::PermissionDenied,
        PolicyError::NoConsentPolicy { .. } | PolicyError::RequestSize | PolicyError::Reserved => {
            Code::InvalidArgument
        }
        PolicyError::TooManyRequests => Code::ResourceExhausted,
        PolicyError::NoRequest { .. } => Code::NotFound,
        PolicyError::Modified { .. }
        | PolicyError::Closed { .. }
        | PolicyError::Withdrawn { .. } => Code::Aborted,
    };
    Status::new(code, error.to_string())
}
