//! Why one replica does not participate.

use super::runbook::Runbook;
use quorate_client::internal::NoResponse;
use quorate_core::types::{Committee, ReplicaId};
use quorate_net::node_status::{NodeStatus, NotReady, ReportedParticipation};
use std::fmt;

/// Why a replica does not participate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplicaProblem {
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
    /// `W` peers report that two processes use its TLS key.
    SharedKey,
    /// It is ready by its own report, but `W` peers report that they cannot connect to it.
    UnreachableForPeers,
    /// `W` peers report that it has flooded them, so a correct one has suspended it.
    Flooding,
    /// `W` peers report that they run another service than it does.
    OtherService,
    /// `W` peers report that it is at least this many milliseconds behind them.
    Behind(u64),
    /// The first reason that its `/readyz` gives.
    NotReady(NotReady),
}

impl ReplicaProblem {
    /// The problem that shows in a replica's own response.
    pub fn reported(
        id: ReplicaId,
        answer: &Result<NodeStatus, NoResponse>,
        committee: Committee,
    ) -> Option<ReplicaProblem> {
        match answer {
            Err(NoResponse { is_refusal: true, .. }) => Some(ReplicaProblem::Refused),
            Err(NoResponse { is_hung: true, .. }) => Some(ReplicaProblem::Unresponsive),
            Err(_) => Some(ReplicaProblem::Unreachable),
            Ok(status) if status.id != id.0 => Some(ReplicaProblem::WrongId),
            Ok(status) if status.foreign_key.is_some() => Some(ReplicaProblem::Impersonated),
            Ok(status) => status
                .not_ready_reasons(committee.quorum())
                .first()
                .copied()
                .map(ReplicaProblem::NotReady),
        }
    }

    pub(super) fn runbook(self) -> Runbook {
        use ReportedParticipation::{AwaitingNextEpoch, Halted};
        match self {
            ReplicaProblem::Starting
            | ReplicaProblem::Unreachable
            | ReplicaProblem::Unresponsive => Runbook::ReplicaDown,
            ReplicaProblem::UnreachableForPeers => Runbook::ReplicaNotReady,
            ReplicaProblem::Refused => Runbook::RefusedClient,
            ReplicaProblem::ProvenFaulty
            | ReplicaProblem::WrongAnswers
            | ReplicaProblem::InvalidCertificate
            | ReplicaProblem::WrongId => Runbook::FaultyReplica,
            ReplicaProblem::Impersonated | ReplicaProblem::SharedKey => {
                Runbook::ImpersonatedReplica
            }
            ReplicaProblem::Flooding => Runbook::Flood,
            ReplicaProblem::OtherService => Runbook::OtherService,
            ReplicaProblem::Behind(_) => Runbook::SlowCluster,
            ReplicaProblem::NotReady(reason) => match reason {
                NotReady::CannotWriteLog(_) | NotReady::CannotWriteCheckpoints(_) => {
                    Runbook::UnwritableDisk
                }
                NotReady::NotVoting(AwaitingNextEpoch | Halted) => Runbook::LostDisk,
                NotReady::Diverged => Runbook::DivergedReplica,
                NotReady::Stopped | NotReady::Hangs(_) => Runbook::ReplicaDown,
                NotReady::FetchingState
                | NotReady::NoProgress(_)
                | NotReady::NotVoting(_)
                | NotReady::CutOff { .. } => Runbook::ReplicaNotReady,
            },
        }
    }

    /// Whether this client has seen the replica misbehave. Reports of other replicas never suffice.
    pub(super) fn is_byzantine(self) -> bool {
        use ReplicaProblem::{InvalidCertificate, ProvenFaulty, WrongAnswers, WrongId};
        matches!(self, ProvenFaulty | WrongAnswers | InvalidCertificate | WrongId)
    }
}

impl fmt::Display for ReplicaProblem {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            ReplicaProblem::Starting => "starting",
            ReplicaProblem::Unreachable => "unreachable",
            ReplicaProblem::Unresponsive => "unresponsive",
            ReplicaProblem::Flooding => "flooding",
            ReplicaProblem::OtherService => "other service",
            ReplicaProblem::Behind(_) => "behind",
            ReplicaProblem::Refused => "keys refused",
            ReplicaProblem::ProvenFaulty => "proven faulty",
            ReplicaProblem::WrongAnswers => "wrong answers",
            ReplicaProblem::InvalidCertificate => "invalid certificate",
            ReplicaProblem::WrongId => "wrong id",
            ReplicaProblem::Impersonated => "impersonated",
            ReplicaProblem::SharedKey => "shared key",
            ReplicaProblem::UnreachableForPeers
            | ReplicaProblem::NotReady(NotReady::CutOff { .. }) => "cut off",
            ReplicaProblem::NotReady(NotReady::Stopped) => "stopped",
            ReplicaProblem::NotReady(NotReady::Hangs(_)) => "stalled",
            ReplicaProblem::NotReady(NotReady::Diverged) => "diverged",
            ReplicaProblem::NotReady(NotReady::FetchingState) => "fetching state",
            ReplicaProblem::NotReady(NotReady::NoProgress(_)) => "no progress",
            ReplicaProblem::NotReady(NotReady::NotVoting(participation)) => {
                return participation.fmt(out);
            }
            ReplicaProblem::NotReady(
                NotReady::CannotWriteLog(disk) | NotReady::CannotWriteCheckpoints(disk),
            ) => return disk.fmt(out),
        })
    }
}
