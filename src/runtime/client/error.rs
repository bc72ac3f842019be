//! Errors of a client. Each says whether the operation may have been executed.

use quorate_core::types::ReplicaId;
use quorate_kv::KvRefusal;
use quorate_net::endpoint::BadEndpoint;
use quorate_net::{DisconnectCause, Disconnection};
use quorate_session::{ReadFailure, SubmitError};
use quorate_state::{self as state, Denial};
use std::fmt;
use std::time::Duration;

/// Pause before a retry, after too few replicas have answered.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);

const SEE_STATUS: &str = "run 'quorate status' to see which replicas are missing";

/// The replicas to which the client has no connection. Display this value to see their names and
/// why each one is disconnected.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct DisconnectedReplicas(pub(super) Vec<(ReplicaId, String, Disconnection)>);

impl DisconnectedReplicas {
    /// The numbers of the replicas.
    #[doc(hidden)]
    pub fn ids(&self) -> Vec<u16> {
        self.0.iter().map(|(replica, ..)| replica.0).collect()
    }
}

impl fmt::Display for DisconnectedReplicas {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return write!(out, "all replicas are connected, but too few answer");
        }
        write!(out, "not connected: ")?;
        for (index, (_, label, why)) in self.0.iter().enumerate() {
            let is_same =
                |(.., other): &&(ReplicaId, String, Disconnection)| other.cause == why.cause;
            if self.0[..index].iter().any(|earlier| is_same(&earlier)) {
                continue;
            }
            let separator = if index == 0 { "" } else { "; " };
            match why.cause {
                DisconnectCause::Dialing | DisconnectCause::Ended | DisconnectCause::Suspended => {
                    write!(out, "{separator}{label}: {why}")?;
                }
                // The message of a failed connection attempt already names the replica.
                _ => write!(out, "{separator}{why}")?,
            }
            let others: Vec<&str> = self.0[index + 1..]
                .iter()
                .filter(is_same)
                .map(|(_, label, _)| label.as_str())
                .collect();
            match others.as_slice() {
                [] => {}
                [other] => write!(out, " (same for {other})")?,
                [first @ .., last] => write!(out, " (same for {} and {last})", first.join(", "))?,
            }
        }
        Ok(())
    }
}

/// Why a request or read failed, or why its outcome is unknown.
///
/// Its `Debug` output is the same message as its `Display` output, so you can return it from
/// `main`.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The store refused the operation, and [`Error::refusal`] says why. The operation had no
    /// effect, except after [`Refusal::ResultTooLarge`].
    #[error("the service refused the operation: {0}")]
    Refused(#[doc(hidden)] KvRefusal),
    /// The operation may have been executed, or may still be. Do not treat this as a failure.
    ///
    /// See [the crate's documentation](crate) for how to find out.
    #[error(
        "the outcome is unknown: {}; the operation may have been executed, or may still be, so \
         check its effect before you repeat it{}",
        why_unknown(*declined, missing),
        if declined.is_none() { format!("; {SEE_STATUS}") } else { String::new() }
    )]
    Unknown {
        /// The reason for the latest refusal of the request by at least `f + 1` replicas, or `None`
        /// if the request simply timed out.
        #[doc(hidden)]
        declined: Option<state::SessionRefusal>,
        /// The replicas without a connection.
        missing: DisconnectedReplicas,
    },
    /// The request was never sent. The operation will never be executed.
    #[error(
        "nothing was sent before the timeout, so the operation had no effect: {missing}; {SEE_STATUS}"
    )]
    NotSent {
        /// The replicas without a connection.
        missing: DisconnectedReplicas,
    },
    /// Too few replicas answered a read.
    #[error("too few replicas answered in time: {missing}; {SEE_STATUS}")]
    NoQuorum {
        /// The replicas without a connection.
        missing: DisconnectedReplicas,
    },
    /// The replicas refuse connections or requests of this client.
    #[error("the replicas do not accept this client: {0}")]
    NotAuthorised(String),
    /// The read failed.
    #[error(transparent)]
    ReadFailure(#[doc(hidden)] ReadFailure),
    /// The request exceeds a limit. Nothing was sent.
    #[error(transparent)]
    InvalidRequest(#[doc(hidden)] SubmitError),
    /// The result cannot be decoded.
    #[error(
        "the answer cannot be decoded: the cluster replicates another service, or runs another \
         version; 'quorate status' shows which"
    )]
    Unreadable,
    /// The client was closed, or its task failed.
    #[error(
        "the client was closed or failed: operations in progress may have been executed, or may \
         still be; connect a new client to go on"
    )]
    Closed,
}

quorate_core::debug_as_display!(Error);

/// Why the store has refused an operation. The error's message has the details and the remedy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Refusal {
    /// The revision was deleted from the history. Read the current keys instead.
    Compacted,
    /// The lease has ended, and any lock that was held through it is lost.
    NoLease,
    /// The client lacks a right.
    Forbidden,
    /// A policy forbids the change, or the change request cannot be made or approved.
    Policy,
    /// The store is full, or the quota of the client or of its party.
    Full,
    /// The client has exceeded its rate limit, and can try again after this time.
    RateLimited(Duration),
    /// The operation was executed, but its result was too large to return.
    ResultTooLarge,
    /// Any other reason, such as an empty key or a transaction with too many actions. Later
    /// releases may give some of these reasons a variant of their own.
    Other,
}

impl Error {
    /// Why the store has refused the operation, or `None` for any other error.
    pub fn refusal(&self) -> Option<Refusal> {
        let Error::Refused(refusal) = self else { return None };
        Some(match refusal {
            KvRefusal::Compacted => Refusal::Compacted,
            KvRefusal::NoLease { .. } => Refusal::NoLease,
            KvRefusal::Denied(Denial::Forbidden { .. } | Denial::Unlisted)
            | KvRefusal::OtherLease { .. }
            | KvRefusal::ReadOnly => Refusal::Forbidden,
            KvRefusal::Policy(_) => Refusal::Policy,
            KvRefusal::Full { .. } | KvRefusal::Quota { .. } | KvRefusal::PartyQuota { .. } => {
                Refusal::Full
            }
            KvRefusal::Denied(Denial::RateLimited { retry_after }) => {
                Refusal::RateLimited(Duration::from(*retry_after))
            }
            KvRefusal::Denied(Denial::ResultTooLarge { .. }) => Refusal::ResultTooLarge,
            _ => Refusal::Other,
        })
    }

    /// Whether the operation may have been executed, or may still be. If this returns `false`, it
    /// is safe to send the operation again.
    ///
    /// Taking a lock and campaigning in an election each consist of several operations, and this
    /// method describes only the operation that failed. It is always safe to try again, but the new
    /// attempt may have to wait until the failed attempt's lease has been revoked or has expired.
    ///
    /// Use this method in the wildcard arm of a `match`, because later releases may add variants.
    pub fn may_have_taken_effect(&self) -> bool {
        match self {
            // The operation was executed, and only its result was dropped.
            Error::Refused(KvRefusal::Denied(Denial::ResultTooLarge { .. })) => true,
            Error::Unknown { .. } | Error::Unreadable | Error::Closed => true,
            Error::Refused(_)
            | Error::NotSent { .. }
            | Error::NoQuorum { .. }
            | Error::NotAuthorised(_)
            | Error::ReadFailure(_)
            | Error::InvalidRequest(_) => false,
        }
    }

    /// Whether the error is temporary: too few replicas served the request in time, or the client's
    /// session expired. You can retry the request if executing it twice would be harmless.
    pub fn is_outage(&self) -> bool {
        match self {
            Error::Unknown { declined, .. } => *declined != Some(state::SessionRefusal::Unlisted),
            Error::NotSent { .. } | Error::NoQuorum { .. } => true,
            Error::ReadFailure(failure) => {
                *failure == ReadFailure::Declined(state::SessionRefusal::Expired)
            }
            _ => false,
        }
    }

    /// Converts the error of a read that was ordered like a write. A read has no effect, so an
    /// unknown outcome becomes a plain failure.
    pub(super) fn of_read(self) -> Error {
        match self {
            Error::Unknown { declined: Some(state::SessionRefusal::Expired), .. } => {
                Error::ReadFailure(ReadFailure::Declined(state::SessionRefusal::Expired))
            }
            Error::Unknown {
                declined: Some(refusal @ state::SessionRefusal::Unlisted), ..
            } => Error::NotAuthorised(refusal.to_string()),
            Error::Unknown { missing, .. } | Error::NotSent { missing } => {
                Error::NoQuorum { missing }
            }
            other => other,
        }
    }
}

fn why_unknown(declined: Option<state::SessionRefusal>, missing: &DisconnectedReplicas) -> String {
    match declined {
        None => format!("too few replicas answered in time ({missing})"),
        Some(refusal) => format!("the replicas refused the latest attempt ({refusal})"),
    }
}

/// Why a client cannot start.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The TLS key is invalid, or the operating system provides no random numbers.
    #[error(transparent)]
    Endpoint(
        #[doc(hidden)]
        #[from]
        BadEndpoint,
    ),
    /// The configuration names no ID, and the replicas do not know the client's keys.
    #[error(
        "the replicas refuse this client's keys: the proposal that adds them still lacks approvals, \
         or they have been revoked or replaced; see 'quorate client list'. If that lists them, get a \
         current cluster file, because the replicas in yours have left the cluster"
    )]
    NotListed,
    /// The configuration names no ID, and too few replicas have told the client its ID. The text
    /// says why the attempts to ask them have failed.
    #[error("too few replicas have told this client its ID; check that the cluster runs:{0}")]
    UnknownId(String),
}

quorate_core::debug_as_display!(ConnectError);

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_net::DialError;
    use std::io::ErrorKind;

    fn text(replicas: Vec<(ReplicaId, Disconnection)>) -> String {
        let labelled = replicas.into_iter().map(|(id, why)| (id, format!("replica {id}"), why));
        DisconnectedReplicas(labelled.collect()).to_string()
    }

    fn unreachable(id: u16, host: &str) -> (ReplicaId, Disconnection) {
        let replica = ReplicaId(id);
        let error = ErrorKind::ConnectionRefused.into();
        (
            replica,
            (&DialError::Unreachable {
                replica: format!("replica {id}"),
                address: host.to_owned(),
                error,
            })
                .into(),
        )
    }

    #[test]
    fn refusal_has_no_effect_unless_only_its_result_was_dropped() {
        let dropped = Denial::ResultTooLarge { bytes: 2, limit: 1 };
        assert!(Error::Refused(KvRefusal::Denied(dropped)).may_have_taken_effect());
        assert!(!Error::Refused(KvRefusal::Compacted).may_have_taken_effect());
    }

    #[test]
    fn timeout_may_have_an_effect_only_for_a_write_that_was_sent() {
        let missing = DisconnectedReplicas::default;
        let unknown = Error::Unknown { declined: None, missing: missing() };
        assert!(unknown.may_have_taken_effect());
        assert!(!unknown.of_read().may_have_taken_effect());
        assert!(!Error::NotSent { missing: missing() }.may_have_taken_effect());
    }

    #[test]
    fn ordered_read_of_a_revoked_client_is_no_outage() {
        let declined = Some(state::SessionRefusal::Unlisted);
        let unknown = Error::Unknown { declined, missing: DisconnectedReplicas::default() };
        assert!(matches!(unknown.of_read(), Error::NotAuthorised(_)));
    }

    #[test]
    fn same_cause_of_several_replicas_is_written_once() {
        let first = format!("not connected: {}", unreachable(0, "oslo").1);
        let mut replicas = vec![unreachable(0, "oslo")];
        assert_eq!(text(replicas.clone()), first);
        replicas.push(unreachable(1, "rome"));
        assert_eq!(text(replicas.clone()), format!("{first} (same for replica 1)"));
        replicas.push((ReplicaId(3), Disconnection::new(DisconnectCause::Dialing, "no answer")));
        replicas.extend([unreachable(5, "lima"), unreachable(6, "kyiv")]);
        let expected =
            format!("{first} (same for replica 1, replica 5 and replica 6); replica 3: no answer");
        assert_eq!(text(replicas), expected);
    }

    #[test]
    fn causes_that_differ_only_in_numbers_are_both_written() {
        let refused = |id, supported| {
            let principal = quorate_net::Principal::Replica(ReplicaId(id));
            let refusal = quorate_net::ConnectionRefusal::VersionMismatch {
                principal,
                supported,
                version: 2,
            };
            let replica = ReplicaId(id);
            let address = "host".to_owned();
            (
                replica,
                (&DialError::Refused { replica: format!("replica {id}"), address, refusal }).into(),
            )
        };
        let text = text(vec![refused(0, vec![1]), refused(1, vec![3])]);
        assert!(text.contains("versions [1]") && text.contains("versions [3]"), "{text}");
    }
}
