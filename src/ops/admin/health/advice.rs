//! What the operator should do.

use super::runbook::Runbook;
use super::{Health, HealthCause, HealthVerdict, ReplicaProblem, Row, rounded_span};
use quorate_core::quote;
use quorate_core::types::{Committee, ReplicaId};
use quorate_net::node_status::{DiskProblem, NotReady, ReportedParticipation};

/// A recommended action.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Advice {
    /// This replica does not participate.
    Replica(ReplicaId, ReplicaProblem),
    /// A quorum participates, and the reports show no reason why nothing is executed.
    Stalled,
    /// No replica responds at all.
    OldClusterFile,
    /// So many replicas are unreachable or have no voting key that the rest is no quorum.
    LostQuorum,
}

impl Advice {
    /// The name in the JSON output.
    pub fn name(self) -> &'static str {
        match self {
            Advice::Replica(..) => "replica",
            Advice::Stalled => "stalled",
            Advice::OldClusterFile => "old_cluster_file",
            Advice::LostQuorum => "lost_quorum",
        }
    }

    /// The replica to repair; `None` if the advice is about the whole cluster.
    pub fn replica(self) -> Option<ReplicaId> {
        match self {
            Advice::Replica(id, _) => Some(id),
            Advice::Stalled | Advice::OldClusterFile | Advice::LostQuorum => None,
        }
    }

    /// The advice as a sentence. `health` must be the one that it came from.
    pub fn describe(self, health: &Health) -> String {
        match self {
            Advice::Replica(id, problem) => {
                format!("{}; see {}", describe_repair(id, problem, health), problem.runbook())
            }
            Advice::Stalled => format!(
                "check the load, the disks and the logs of the replicas, and the network between \
                 them; see {}",
                Runbook::NoProgress
            ),
            Advice::OldClusterFile => format!(
                "if replicas were replaced or moved, this cluster.toml may be too old: replace it \
                 with a current one of your party, or see {}",
                Runbook::ChangedAddresses
            ),
            Advice::LostQuorum => format!(
                "if the data of these replicas is gone for good, do not touch the other disks, and \
                 follow {}. If they have moved, see {}",
                Runbook::LostQuorum,
                Runbook::ChangedAddresses
            ),
        }
    }
}

pub(super) fn advise(
    rows: &[Row],
    causes: &[HealthCause],
    verdict: HealthVerdict,
    committee: Committee,
) -> Vec<Advice> {
    let is_state_lost = causes.iter().any(|cause| matches!(cause, HealthCause::StateLost { .. }));
    let needs_advice = |row: &&Row| match row.problem {
        // The headline of a starting cluster has the only advice: to wait.
        Some(ReplicaProblem::Starting) => verdict != HealthVerdict::Starting,
        // The usual advice is to let the transfer end, which it cannot.
        Some(ReplicaProblem::NotReady(NotReady::FetchingState | NotReady::Diverged)) => {
            !is_state_lost
        }
        _ => true,
    };
    let repairs = rows
        .iter()
        .filter(needs_advice)
        .filter_map(|row| Some(Advice::Replica(row.id, row.problem?)));
    let may_be_lost = |row: &&Row| match &row.answer {
        Ok(_) => row.has_lost_key(),
        Err(silence) => !silence.is_refusal && !row.is_reached_only_by_peers(rows, committee),
    };
    let lost = rows.iter().filter(may_be_lost).count();
    let for_cluster = match verdict {
        _ if rows.iter().all(|row| row.answer.is_err()) => Some(Advice::OldClusterFile),
        HealthVerdict::Stalled if !causes.iter().any(HealthCause::may_explain_stall) => {
            Some(Advice::Stalled)
        }
        HealthVerdict::NoQuorum if lost + committee.quorum() > committee.size() => {
            Some(Advice::LostQuorum)
        }
        _ => None,
    };
    repairs.chain(for_cluster).collect()
}

fn describe_repair(id: ReplicaId, problem: ReplicaProblem, health: &Health) -> String {
    let row = health.rows.iter().find(|row| row.id == id).expect("advice comes from a row");
    // Some problems end by themselves only while the cluster executes requests.
    let is_available = health.is_probe_executed;
    let replicas = &health.replicas;
    let name = replicas.name(id);
    let error = row
        .answer
        .as_ref()
        .err()
        .map_or("", |failure| failure.cause.as_ref().unwrap_or(&failure.why));
    let recovery_wait_ms = row.answer.as_ref().map_or(0, |status| status.recovery_wait_ms);
    let inspect = "stop it, and check whether its host is compromised";
    match problem {
        ReplicaProblem::Starting => format!("replica {name} is starting: wait"),
        ReplicaProblem::Refused => {
            format!("replica {name} and this client refuse each other: {error}")
        }
        ReplicaProblem::Unreachable => {
            let address = replicas.addresses.get(&id).map_or("its address", String::as_str);
            if row.is_reached_only_by_peers(&health.rows, health.committee) {
                format!(
                    "this client cannot reach replica {name}, but its peers can: check the address \
                     {address}, and the network to it: {error}"
                )
            } else {
                format!("start replica {name}, or restore the network to {address}: {error}")
            }
        }
        ReplicaProblem::Unresponsive => format!(
            "replica {name} accepts connections but does not respond: its disk hangs, or it is \
             starting, paused or overloaded; check /readyz?verbose at its admin address"
        ),
        ReplicaProblem::Behind(ms) => format!(
            "replica {name} is {} behind the others: unless that shrinks, check its bandwidth, disk \
             and CPU",
            rounded_span(ms)
        ),
        ReplicaProblem::ProvenFaulty => format!(
            "replica {name} signed conflicting messages: run 'quorate evidence list', {inspect} or \
             its key is in use twice. After the repair, each party dismisses the evidence"
        ),
        // A split shows in the answers before it shows at a checkpoint.
        ReplicaProblem::WrongAnswers if health.verdict == HealthVerdict::FaultLimitExceeded => {
            format!(
                "replica {name} has answered differently from others, and this client cannot tell \
                 who is right: compare their releases, because the cluster may be split"
            )
        }
        ReplicaProblem::WrongAnswers => format!(
            "replica {name} gave this client an answer that contradicts the agreed history, and \
             was outvoted: unless it runs another release than the others, {inspect}"
        ),
        ReplicaProblem::InvalidCertificate => {
            let error = row.verified.as_ref().err().map(ToString::to_string).unwrap_or_default();
            format!("replica {name} reports an invalid checkpoint certificate ({error}): {inspect}")
        }
        ReplicaProblem::Flooding => {
            format!("replica {name} floods the others, which have suspended it: {inspect}")
        }
        ReplicaProblem::OtherService => format!(
            "replica {name} runs the service {}, unlike others: start the same binary on all replicas",
            quote::text(row.service_name().unwrap_or_default().as_bytes())
        ),
        ReplicaProblem::WrongId => {
            format!("replica {name} claims to be another replica: {inspect}")
        }
        ReplicaProblem::Impersonated => format!(
            "replica {name} reports that someone else has announced a voting key in its name: if \
             its TLS key may be stolen, run 'quorate member replace'"
        ),
        ReplicaProblem::SharedKey => format!(
            "two processes use the TLS key of replica {name}: stop the second one, or run 'quorate \
             member replace' if the key may be stolen"
        ),
        ReplicaProblem::UnreachableForPeers => format!(
            "several replicas report that they cannot connect to replica {name}: check its address \
             and firewall"
        ),
        ReplicaProblem::NotReady(NotReady::NotVoting(ReportedParticipation::AwaitingNextEpoch))
            if is_available && recovery_wait_ms > 0 =>
        {
            format!(
                "replica {name} has lost its disk again within recovery_spacing, and gets a new \
                 voting key in {}: wait, or run 'quorate member replace'",
                rounded_span(recovery_wait_ms)
            )
        }
        ReplicaProblem::NotReady(reason) => {
            format!("replica {name} {}", advise_not_ready(reason, is_available))
        }
    }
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
        NotVoting(ReportedParticipation::Starting) if is_available => {
            "queries the others before it votes: wait; if that does not end, check its connections"
        }
        NotVoting(ReportedParticipation::Starting) => {
            "votes only after a quorum has answered it: start or reconnect the missing replicas"
        }
        NotVoting(ReportedParticipation::AwaitingNextEpoch) if is_available => {
            "has no voting key, and votes again in the next epoch: wait"
        }
        NotVoting(ReportedParticipation::AwaitingNextEpoch) => {
            "has no voting key, and gets one only while the others execute requests: repair them first"
        }
        NotVoting(ReportedParticipation::Halted) if !is_available => {
            "has lost data, runs on an old copy of its data, or runs twice, and can recover only \
             while the others execute requests: keep its data, and repair them first"
        }
        NotVoting(ReportedParticipation::Halted) => {
            "has lost data, runs on an old copy of its data, or runs twice: make sure that no other \
             process uses its keys, empty its data directory, run 'quorate member recover', and start it"
        }
        NotReady::Diverged => {
            "has a state that differs from the certified one, and fetches the correct state: check its log"
        }
        NotReady::FetchingState => {
            "fetches the state, because it is behind or has lost its own: if that does not \
             end, check its log and connections"
        }
        NotReady::CutOff { .. } => {
            "reaches too few of the others to take part: restore the network between them"
        }
        NotReady::NoProgress(_) => {
            "executes nothing although the others do: check its log and connections"
        }
        NotVoting(_) | CannotWriteLog(_) | CannotWriteCheckpoints(_) => {
            "reports an unknown state: check its version and its log"
        }
    }
}
