//! Why there is no connection to a replica.

use super::{ConnectionRefusal, DialError};
use std::fmt;
use std::io::ErrorKind;
use std::sync::Arc;

/// Why there is no connection to a replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Disconnection {
    /// The cause, to compare with that of other replicas.
    pub cause: DisconnectCause,
    /// The problem, its cause and its fix, for people.
    pub message: Arc<str>,
}

/// The cause of a [`Disconnection`]. It is equal for replicas that have the same problem.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DisconnectCause {
    /// The first attempt to connect is pending.
    Dialing,
    /// The cluster file does not list the replica.
    UnknownReplica,
    /// The operating system cannot connect.
    Io(ErrorKind),
    /// The cluster file does not list the TLS key that the replica presents.
    UnknownKey,
    /// The replica belongs to another cluster.
    OtherCluster,
    /// One side refused the other for another reason.
    Refused(Box<ConnectionRefusal>),
    /// An established connection ended.
    Ended,
    /// This node has ended the connection for a while, because of what the replica sent.
    Suspended,
}

impl Disconnection {
    /// Combines a cause and its message.
    pub fn new(cause: DisconnectCause, message: impl Into<Arc<str>>) -> Disconnection {
        Disconnection { cause, message: message.into() }
    }
}

impl From<&DialError> for Disconnection {
    fn from(error: &DialError) -> Disconnection {
        let cause = match error {
            DialError::Unknown(_) => DisconnectCause::UnknownReplica,
            DialError::Unreachable { error, .. } => DisconnectCause::Io(error.kind()),
            DialError::Refused { refusal, .. } => match refusal {
                ConnectionRefusal::NotListed(_) => DisconnectCause::UnknownKey,
                ConnectionRefusal::ClusterMismatch(_) => DisconnectCause::OtherCluster,
                other => DisconnectCause::Refused(Box::new(other.clone())),
            },
        };
        Disconnection::new(cause, error.to_string())
    }
}

impl fmt::Display for Disconnection {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.message)
    }
}
