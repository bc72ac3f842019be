//! Why one replica does not participate.

use quorate_client::internal::NoResponse;
use quorate_core::types::{Committee, ReplicaId};
use quorate_net::status::{NotReady, Status};
use std::fmt;

/// Why a replica does not participate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Problem {
    /// It has just started, and is still connecting.
    Starting,
    Unreachable,
    /// Its host accepts connections, but the replica does not respond.
    Unresponsive,
    /// The replica and this client refuse each other.
    Refused,
    /// There is valid evidence against it.
    ProvenFaulty,
    /// It gave this client an answer that contradicts the agreed history.
    WrongAnswers,
    InvalidCertificate,
    /// It reports the number of another replica.
    WrongId,
    /// It reports that someone else has announced a key in its name.
    Impersonated,
    /// It is ready by its own report, but `W` peers report that they cannot connect to it.
    UnreachableForPeers,
    /// `W` peers report that it is at least this many milliseconds behind them.
    Behind(u64),
    /// The first reason that its `/readyz` gives.
    NotReady(NotReady),
}

impl Problem {
    /// The problem that shows in a replica's own response.
    pub fn reported(
        id: ReplicaId,
        answer: &Result<Status, NoResponse>,
        committee: Committee,
    ) -> Option<Problem> {
        match answer {
            Err(NoResponse { is_refusal: true, .. }) => Some(Problem::Refused),
            Err(NoResponse { is_hung: true, .. }) => Some(Problem::Unresponsive),
            Err(_) => Some(Problem::Unreachable),
            Ok(status) if status.id != id.0 => Some(Problem::WrongId),
            Ok(status) if status.foreign_key.is_some() => Some(Problem::Impersonated),
            Ok(status) => {
                status.not_ready_reasons(committee.quorum()).first().copied().map(Problem::NotReady)
            }
        }
    }

    /// Whether this client has seen the replica misbehave. Reports of other replicas never suffice.
    pub(super) fn is_byzantine(self) -> bool {
        use Problem::{InvalidCertificate, ProvenFaulty, WrongAnswers, WrongId};
        matches!(self, ProvenFaulty | WrongAnswers | InvalidCertificate | WrongId)
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Problem::Starting => "starting",
            Problem::Unreachable => "unreachable",
            Problem::Unresponsive => "unresponsive",
            Problem::Behind(_) => "behind",
            Problem::Refused => "connection refused",
            Problem::ProvenFaulty => "proven faulty",
            Problem::WrongAnswers => "wrong answers",
            Problem::InvalidCertificate => "invalid certificate",
            Problem::WrongId => "wrong id",
            Problem::Impersonated => "impersonated",
            Problem::UnreachableForPeers | Problem::NotReady(NotReady::CutOff { .. }) => "cut off",
            Problem::NotReady(NotReady::Stopped) => "stopped",
            Problem::NotReady(NotReady::Hangs(_)) => "stalled",
            Problem::NotReady(NotReady::Diverged) => "diverged",
            Problem::NotReady(NotReady::FetchingState) => "fetching state",
            Problem::NotReady(NotReady::NoProgress(_)) => "no progress",
            Problem::NotReady(NotReady::NotVoting(participation)) => return participation.fmt(out),
            Problem::NotReady(
                NotReady::CannotWriteLog(disk) | NotReady::CannotWriteCheckpoints(disk),
            ) => return disk.fmt(out),
        })
    }
}
