//! All ways in which a request of the gateway can fail, and the error that its caller may get.

use super::store::writes_of_others;
use super::{one_in, one_of};
use quorate_client::{DisconnectedReplicas, Error};
use quorate_core::random::Random;
use quorate_core::types::Span;
use quorate_kv::{KvOperation, KvRefusal, LimitError, PolicyError};
use quorate_session::{ReadFailure, SubmitError};
use quorate_state::{Denial, KeyRange, SessionRefusal};
use std::time::Duration;
use tonic::Code;

/// The timeout of the gateway's client.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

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

/// What becomes of an operation whose result the gateway doesn't get.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Fate {
    Lost,
    Executed,
    /// It is executed after the call has ended.
    Late,
}

#[derive(Clone, Debug)]
pub(super) enum Fault {
    /// So many requests in a row fail with this error.
    Fails(Error, Fate, usize),
    /// The quorum is lost for so long. This is the fate of the writes that time out meanwhile.
    Outage(Duration, Fate),
    /// The caller gives up while the request is on its way.
    HangsUp,
    /// Another client writes a key, and compacts the history up to that revision.
    Compacts,
}

/// What happens during a call. The numbers count the requests that the gateway sends.
#[derive(Clone, Default, Debug)]
pub(super) struct Plan {
    pub(super) faults: Vec<(usize, Fault)>,
    /// The writes of another client, in order. If the gateway sends too few requests, they happen
    /// when the call has ended, or has been waiting for a while.
    pub(super) writes: Vec<(usize, KvOperation)>,
    pub(super) begins_in_outage: bool,
}

impl Plan {
    pub(super) fn any(requests: usize, random: &mut Random) -> Plan {
        let mut plan = Plan { begins_in_outage: one_in(random, 12), ..Plan::default() };
        let position = |random: &mut Random| random.below(requests as u64 + 2) as usize;
        let faults = Fault::all();
        for _ in 0..random.between(1, 3) {
            plan.faults.push((position(random), one_of(random, &faults)));
        }
        for _ in 0..random.below(3) {
            plan.writes.push((position(random), one_of(random, &writes_of_others())));
        }
        plan.writes.sort_by_key(|(position, _)| *position);
        plan
    }
}

impl Fault {
    pub(super) fn all() -> Vec<Fault> {
        let mut all = vec![Fault::Outage(TIMEOUT / 2, Fate::Lost)];
        for fate in [Fate::Lost, Fate::Executed, Fate::Late] {
            // The other two are repeated, because no further fault is like them.
            all.extend([Fault::Outage(3 * TIMEOUT, fate), Fault::HangsUp, Fault::Compacts]);
        }
        for error in errors() {
            let fates: &[Fate] = match error {
                Error::Refused(_) if error.may_have_taken_effect() => &[Fate::Executed],
                _ if error.may_have_taken_effect() => &[Fate::Lost, Fate::Executed, Fate::Late],
                _ => &[Fate::Lost],
            };
            for fate in fates {
                all.push(Fault::Fails(error.clone(), *fate, 1));
            }
            // The gateway may have another way to ask, or may repeat its request.
            all.push(Fault::Fails(error, fates[0], 8));
        }
        all
    }
}

/// An example of each error that [`meaning_of`] does not leave to the store.
fn errors() -> Vec<Error> {
    let missing = DisconnectedReplicas::default;
    let denied = |denial| Error::Refused(KvRefusal::Denied(denial));
    vec![
        Error::Unknown { declined: None, missing: missing() },
        Error::Unknown { declined: Some(SessionRefusal::Expired), missing: missing() },
        Error::Unknown { declined: Some(SessionRefusal::Unlisted), missing: missing() },
        Error::NotSent { missing: missing() },
        Error::NoQuorum { missing: missing() },
        Error::ReadFailure(ReadFailure::Declined(SessionRefusal::Expired)),
        Error::Unreadable,
        Error::Closed,
        Error::NotAuthorised("revoked".to_owned()),
        Error::InvalidRequest(SubmitError::TooManyReads(1)),
        Error::InvalidRequest(SubmitError::TooManyBytes { bytes: 2, limit: 1 }),
        denied(Denial::Unlisted),
        denied(Denial::Forbidden { keys: KeyRange::all(), is_write: false }),
        denied(Denial::RateLimited { retry_after: Span::milliseconds(500) }),
        denied(Denial::QueryTooLarge { bytes: 2, limit: 1 }),
        denied(Denial::ResultTooLarge { bytes: 2, limit: 1 }),
        denied(Denial::TooMuchWork { cap: Span(1) }),
        denied(Denial::NeedsVersion { needed: 4, current: 3 }),
        Error::Refused(KvRefusal::Unreadable),
        Error::Refused(KvRefusal::ReadOnly),
        Error::Refused(KvRefusal::Limit(LimitError::Value { bytes: 2, max: 1 })),
        Error::Refused(KvRefusal::Limit(LimitError::Leases { max: 1 })),
        Error::Refused(KvRefusal::Full { limit: 1 }),
        Error::Refused(KvRefusal::Quota { limit: 1 }),
        Error::Refused(KvRefusal::PartyQuota { limit: 1 }),
        Error::Refused(KvRefusal::Policy(PolicyError::TooManyRequests)),
    ]
}

/// What a caller may be told about an error.
///
/// The matches are exhaustive, so whoever adds an error comes here, and adds it to [`errors`], too.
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
        _ => quorate_core::unknown_variant(),
    }
}

/// Whether the cluster can give this refusal to an operation that only reads.
pub(super) fn can_refuse_read(refusal: &KvRefusal) -> bool {
    matches!(refusal, KvRefusal::Denied(_) | KvRefusal::Unreadable)
}
