//! All ways in which a request of the client can fail.

use super::{TIMEOUT, one_in, one_of, writes_of_others};
use crate::{DisconnectedReplicas, Error};
use quorate_core::random::Random;
use quorate_core::types::Span;
use quorate_kv::{KvOperation, KvRefusal, LimitError, PolicyError};
use quorate_session::{ReadFailure, SubmitError};
use quorate_state::{Denial, KeyRange, SessionRefusal};
use std::time::Duration;

/// What becomes of an operation whose result the client doesn't get.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Fate {
    Lost,
    Executed,
    /// It is executed after the call has ended.
    Late,
}

#[derive(Clone, Debug)]
pub enum Fault {
    /// So many requests in a row fail with this error.
    Fails(Error, Fate, usize),
    /// The quorum is lost for this long. The `Fate` applies to the writes that time out meanwhile.
    Outage(Duration, Fate),
    /// The caller gives up while the request is on its way.
    HangsUp,
    /// Another client writes a key, and compacts the history up to that revision.
    Compacts,
    /// The request takes this long to reach the store.
    DelaysRequest(Duration),
    /// The request's answer takes this long, and the other client makes its next write meanwhile.
    DelaysAnswer(Duration),
    /// Like a delayed answer, but the client's machine sleeps, so its timers stand still.
    Suspends(Duration),
    /// The replicas refuse the next page of a stream.
    RefusesStream,
}

/// What happens during a call. The numbers count the requests that the client sends.
#[derive(Clone, Default, Debug)]
pub struct Plan {
    pub faults: Vec<(usize, Fault)>,
    /// The writes of another client, in order. If the client sends too few requests, they happen
    /// when the call has ended, or has been waiting for a while.
    pub writes: Vec<(usize, KvOperation)>,
    pub begins_in_outage: bool,
    /// Whether the replicas stream the events of a watch. If not, the watch has to order queries.
    pub has_streams: bool,
}

impl Plan {
    pub fn any(requests: usize, random: &mut Random) -> Plan {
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
    /// All faults but those that matter only with streams, or if leases can expire.
    pub fn all() -> Vec<Fault> {
        let mut all = vec![Fault::Outage(TIMEOUT / 2, Fate::Lost)];
        for fate in [Fate::Lost, Fate::Executed, Fate::Late] {
            // `HangsUp` and `Compacts` are added once for each fate, because no other fault is like
            // them.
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
            // The client may have another way to ask, or may repeat its request.
            all.push(Fault::Fails(error, fates[0], 8));
        }
        all
    }
}

/// An example of each error that is not a fact about the request or about the data.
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

/// Whether the cluster can give this refusal to an operation that only reads.
pub(super) fn can_refuse_read(refusal: &KvRefusal) -> bool {
    matches!(refusal, KvRefusal::Denied(_) | KvRefusal::Unreadable)
}
