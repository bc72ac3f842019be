//! Why one replica does not participate, and what to do about it. No I/O.

use super::replicas::Replicas;
use super::row::Row;
use crate::duration::span;
use quorate_client::internal::NoResponse;
use quorate_core::types::{Committee, ReplicaId};
use quorate_net::status::{DiskProblem, NotReady, Participation, Status};
use std::fmt;

/// Why a replica does not participate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Problem {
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

/// The recommended action for a replica that does not participate. `is_available` tells whether the cluster
/// executes requests: without that, some problems never end by themselves.
pub(super) fn advise(row: &Row, is_available: bool, replicas: &Replicas) -> Option<String> {
    let name = replicas.name(row.id);
    let error = row.answer.as_ref().err().map_or("", |it| it.cause.as_ref().unwrap_or(&it.why));
    let recovery_wait_ms = row.answer.as_ref().map_or(0, |status| status.recovery_wait_ms);
    let inspect = "stop it, and check whether its host is compromised";
    Some(match row.problem? {
        Problem::Refused => format!("replica {name} and this client refuse each other: {error}"),
        Problem::Unreachable => {
            let address = replicas.addresses.get(&row.id).map_or("its address", String::as_str);
            format!("start replica {name}, or restore the network to {address}: {error}")
        }
        Problem::Unresponsive => format!(
            "replica {name} accepts connections but does not respond: its disk hangs, or it is \
             starting, paused or overloaded; check /readyz?verbose at its admin address"
        ),
        Problem::Behind(ms) => format!(
            "replica {name} is {} behind the others: unless that shrinks, check its bandwidth, disk \
             and CPU",
            span(ms)
        ),
        Problem::ProvenFaulty => format!(
            "replica {name} signed conflicting messages: run 'quorate evidence list', {inspect} or \
             its key is in use twice. After the repair, each party runs 'quorate evidence dismiss'"
        ),
        Problem::WrongAnswers => format!(
            "replica {name} gave this client an answer that contradicts the agreed history, and \
             was outvoted: {inspect}"
        ),
        Problem::InvalidCertificate => {
            let error = row.verified.as_ref().err().map_or("", String::as_str);
            format!("replica {name} reports an invalid checkpoint certificate ({error}): {inspect}")
        }
        Problem::WrongId => format!("replica {name} claims to be another replica: {inspect}"),
        Problem::Impersonated => format!(
            "replica {name} reports that someone else has announced a voting key in its name: if \
             its TLS key may be stolen, run 'quorate member replace'"
        ),
        Problem::UnreachableForPeers => format!(
            "several replicas report that they cannot connect to replica {name}: check its address \
             and firewall"
        ),
        Problem::NotReady(NotReady::NotVoting(Participation::AwaitingNextEpoch))
            if is_available && recovery_wait_ms > 0 =>
        {
            format!(
                "replica {name} has lost its disk again within recovery_spacing, and gets a new \
                 voting key in {}: wait, or run 'quorate member replace'",
                span(recovery_wait_ms)
            )
        }
        Problem::NotReady(reason) => {
            format!("replica {name} {}", advise_not_ready(reason, is_available))
        }
    })
}

fn advise_not_ready(reason: NotReady, is_available: bool) -> &'static str {
    use NotReady::{CannotWriteCheckpoints, CannotWriteLog, NotVoting};
    match reason {
        NotReady::Stopped => "has stopped: its log has the reason",
        NotReady::Hangs(_) => {
            "answers but processes nothing: check its disk, which may hang, and its log"
        }
        CannotWriteLog(DiskProblem::Full) | CannotWriteCheckpoints(DiskProblem::Full) => {
            "has a full disk: free some space, and it continues by itself"
        }
        CannotWriteLog(DiskProblem::ReadOnly) | CannotWriteCheckpoints(DiskProblem::ReadOnly) => {
            "has a read-only disk: mount it writable, and it continues by itself"
        }
        NotVoting(Participation::Starting) if is_available => {
            "queries the others before it votes: wait; if that does not end, check its connections"
        }
        NotVoting(Participation::Starting) => {
            "votes only after a quorum has answered it: start or reconnect the missing replicas"
        }
        NotVoting(Participation::AwaitingNextEpoch) if is_available => {
            "has no voting key, and votes again in the next epoch: wait"
        }
        NotVoting(Participation::AwaitingNextEpoch) => {
            "has no voting key, and gets one only while the others execute requests: repair them first"
        }
        NotVoting(Participation::Halted) => {
            "has lost data, runs on an old copy of its data, or runs twice: make sure that no other \
             process uses its keys, empty its data directory, and start it with 'quorate node --recover'"
        }
        NotVoting(Participation::Voting | Participation::Unknown) => {
            "reports an unknown state: check its version and its log"
        }
        NotReady::Diverged => {
            "has a state that differs from the certified one, and fetches the correct state: check its log"
        }
        NotReady::FetchingState => {
            "is too far behind and fetches the state: if that does not end, check its log and connections"
        }
        NotReady::CutOff { .. } => {
            "reaches too few of the others to take part: restore the network between them"
        }
        NotReady::NoProgress(_) => {
            "executes nothing although the others do: check its log and connections"
        }
    }
}
