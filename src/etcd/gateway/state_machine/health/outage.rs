//! What becomes of calls while the cluster has no [quorum](super::quorum).
//!
//! | call | with etcd's metadata `hasleader` | without it |
//! | --- | --- | --- |
//! | a new one | "no leader" | starts as usual |
//! | a read in progress | "no leader" | "request timed out" at the gateway's timeout |
//! | a write in progress | "request timed out": it may still be executed | the same, at the gateway's timeout |
//! | an open stream, or a waiter for a lock | "no leader" | continues after the outage |

use crate::errors;
use tonic::Status;

/// How a method is affected by an outage.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Read,
    Write,
    /// Writes a key, and then waits for its turn, however long that takes.
    Queue,
    Stream,
}

/// When an outage ends a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Patience {
    /// At once. During an outage, such a call is refused before it begins.
    None,
    /// When it has taken the gateway's timeout. Each request to the cluster has that timeout, but a
    /// call may wait for those of others first. With a quorum, a call that needs many requests may take
    /// longer, such as a long list on a slow link.
    Timeout,
    Unlimited,
}

/// How an outage affects one call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Exposure {
    /// When an outage ends the call, as long as its response has not begun.
    pub(crate) patience: Patience,
    /// Whether an outage also ends the stream of its response.
    pub(crate) ends_stream: bool,
    /// Whether the call may leave a change behind. Its method can correct this while it runs.
    pub(crate) may_have_effect: bool,
}

impl Exposure {
    pub(crate) fn of(path: &str, requires_leader: bool) -> Exposure {
        let kind = Kind::of(path);
        let patience = match kind {
            _ if requires_leader => Patience::None,
            Kind::Queue => Patience::Unlimited,
            Kind::Read | Kind::Write | Kind::Stream => Patience::Timeout,
        };
        Exposure {
            patience,
            ends_stream: requires_leader && kind == Kind::Stream,
            may_have_effect: matches!(kind, Kind::Write | Kind::Queue),
        }
    }
}

/// The error of a call without patience. Clients repeat a call after "no leader", so only a call
/// without an effect may get that error.
pub(crate) fn error(may_have_effect: bool) -> Status {
    if may_have_effect { errors::timeout() } else { errors::no_leader() }
}

impl Kind {
    fn of(path: &str) -> Kind {
        match path.rsplit('/').next().unwrap_or_default() {
            "Range" | "LeaseTimeToLive" | "LeaseLeases" | "Leader" | "Status" | "Alarm"
            | "Check" => Kind::Read,
            "Lock" | "Campaign" => Kind::Queue,
            // A renewal may be executed after its stream has ended, as in etcd. That only prolongs
            // the lease.
            "Watch" | "LeaseKeepAlive" | "Observe" | "RangeStream" => Kind::Stream,
            // "Request timed out" promises nothing, so it is right for any method.
            _ => Kind::Write,
        }
    }
}
