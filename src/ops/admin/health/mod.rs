//! Derives the health of the cluster from a probe and from the status reports of its replicas.
//!
//! Only the probe decides whether the cluster is available. The reports, of which `f` may be false,
//! explain why not, and how close the cluster is to failing. Only the [`Observer`] does I/O.
//!
//! The parties distrust each other, so a wrong accusation is worse than none. A line names a
//! replica only for what this client has seen or verified, what that replica reports itself, or
//! what `W` replicas report, of which one is correct.

mod advice;
mod awaited;
mod causes;
mod clocks;
mod diagnosis;
mod links;
mod observer;
#[cfg(test)]
mod outages;
mod outdated;
mod problem;
mod proposals;
mod replicas;
mod report;
mod row;
mod runbook;
mod split;
mod startup;
#[cfg(test)]
mod tests;
mod tolerance;
mod waits;

pub use advice::Advice;
pub use awaited::Awaited;
pub use causes::{Allegation, HealthCause, Space};
pub use observer::{Checkup, Observer, compare_answers, reports_evidence};
pub use outdated::OutdatedClients;
pub use problem::ReplicaProblem;
pub use replicas::Replicas;
pub use row::{CertificateError, Row};
pub use split::{Side, WayOut};
pub use waits::ConfirmedWait;

use crate::evidence::Accused;
use quorate_client::internal::{ClockOffset, Responses, is_refused};
use quorate_core::crypto::Ed25519;
use quorate_core::types::{Committee, ReplicaId, Span};
use quorate_message::{ActiveEpoch, Verifier};
use quorate_net::node_status::{
    ChangeStatus, ClientsStatus, NodeStatus, OpenProposal, highest_credible,
};
use quorate_session::WrongAnswers;
use runbook::Runbook;
use serde::Serialize;
use std::collections::BTreeMap;

/// The health of the cluster in one word.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum HealthVerdict {
    /// Requests are executed, and nothing needs attention.
    Healthy,
    /// The replicas have just started, and are still connecting. Requests may be executed already.
    Starting,
    /// Requests are executed, but a replica has a problem, or there is a [`HealthCause`].
    Degraded,
    /// Requests are executed, but this client's writes that add data are refused.
    Full,
    /// No request is executed, although a quorum participates.
    Stalled,
    /// No request is executed, and fewer replicas than a quorum participate.
    NoQuorum,
    /// The replicas have signed different states, and none has a quorum. Requests are executed
    /// until the window is full, but their results may differ.
    Split,
    /// The replicas refuse this client, so it knows nothing about their health.
    Refused,
    /// This client has seen more than `f` replicas misbehave.
    FaultLimitExceeded,
}

/// What this client has observed.
#[derive(Default)]
pub struct Observations {
    /// Whether the cluster has executed a request in time.
    pub is_probe_executed: bool,
    pub answers: Responses<NodeStatus>,
    pub clocks: BTreeMap<ReplicaId, ClockOffset>,
    pub accused: Accused,
    pub wrong_answers: WrongAnswers,
}

/// Health of the cluster.
pub struct Health {
    pub outdated_clients: OutdatedClients,
    pub verdict: HealthVerdict,
    pub causes: Vec<HealthCause>,
    pub is_probe_executed: bool,
    pub committee: Committee,
    pub replicas: Replicas,
    /// Number of participating replicas.
    pub participating: usize,
    spare_replicas: usize,
    pub rows: Vec<Row>,
    /// The long waits of the last ten minutes.
    pub waits: Vec<ConfirmedWait>,
    /// The change of members or parameters in progress; empty if there is none.
    pub change: Vec<String>,
    pub open_proposals: Vec<OpenProposal>,
    /// Numbers about the service's data, which at least one correct replica has reached.
    pub service: BTreeMap<String, u64>,
    /// The quota of this client's party, unless the client is exempt from it.
    pub quota: Option<Space>,
    /// What each replica waits for; empty if the cluster is available and a quorum participates.
    pub diagnosis: Vec<String>,
    pub advice: Vec<Advice>,
}

impl Health {
    /// Derives the health. `verifier` is that of the first epoch, and `epoch` is the latest one.
    fn new(
        mut observed: Observations,
        verifier: &Verifier<Ed25519>,
        epoch: &ActiveEpoch,
        replicas: Replicas,
    ) -> Health {
        let committee = epoch.committee();
        let is_probe_executed = observed.is_probe_executed;
        let outdated_clients = OutdatedClients::find(&observed.answers, committee);
        let is_split = split::find_split(&observed.answers, committee).is_some();
        if is_split {
            // In a split, correct replicas give different answers. This client has accepted those
            // of the quicker side, so we must not report the others as lies.
            observed.wrong_answers.clear();
        }
        let mut rows = row::assess_replicas(&observed, verifier, committee);
        startup::mark_starting(&mut rows);
        let service = service_numbers(&observed.answers, committee);
        let participating = rows.iter().filter(|row| row.problem.is_none()).count();
        let store = service.get("data_bytes").map(|&bytes| Space {
            bytes,
            limit: epoch.parameters.data_bytes,
            is_quota: false,
        });
        let quota = own_quota(&observed.answers, epoch);
        let spaces = store.into_iter().chain(quota);
        let mut causes =
            causes::find_causes(&rows, &observed, spaces, committee, &epoch.parameters);
        let waits = waits::confirm(&rows, committee);
        let is_starting = startup::is_cluster_starting(&rows, committee);
        let past = observed.accused.past.into_iter();
        causes
            .extend(past.map(|(accused, holders)| HealthCause::PastEvidence { accused, holders }));
        let byzantine =
            rows.iter().filter(|row| row.problem.is_some_and(ReplicaProblem::is_byzantine)).count();
        let has_quorum = participating >= committee.quorum();
        let verdict = match is_probe_executed {
            _ if byzantine > committee.faults() => HealthVerdict::FaultLimitExceeded,
            _ if is_split => HealthVerdict::Split,
            true if causes.iter().any(|cause| matches!(cause, HealthCause::Full { .. })) => {
                HealthVerdict::Full
            }
            _ if is_starting && byzantine == 0 => HealthVerdict::Starting,
            true if participating == committee.size()
                && !causes.iter().any(HealthCause::degrades) =>
            {
                HealthVerdict::Healthy
            }
            true => HealthVerdict::Degraded,
            false if is_refused(&observed.answers, committee) => HealthVerdict::Refused,
            false if has_quorum => HealthVerdict::Stalled,
            false => HealthVerdict::NoQuorum,
        };
        let is_headline_enough = matches!(
            verdict,
            HealthVerdict::Starting | HealthVerdict::Refused | HealthVerdict::Split
        );
        if is_headline_enough {
            causes.retain(|cause| !matches!(cause, HealthCause::Waiting(_)));
        }
        let diagnosis = if (is_probe_executed && has_quorum) || is_headline_enough {
            Vec::new()
        } else {
            diagnosis::diagnose(&rows, committee, epoch.parameters.window, &replicas)
        };
        Health {
            outdated_clients,
            advice: advice::advise(&rows, &causes, verdict, committee),
            change: describe_change(&observed.answers, committee, &replicas),
            open_proposals: proposals::confirm(&observed.answers, committee),
            spare_replicas: tolerance::count_spare_replicas(
                &rows,
                committee,
                epoch.parameters.time_tolerance,
            ),
            verdict,
            causes,
            is_probe_executed,
            committee,
            replicas,
            participating,
            rows,
            waits,
            service,
            quota,
            diagnosis,
        }
    }

    /// Whether the cluster executes all requests, and its answers can be trusted.
    pub fn is_available(&self) -> bool {
        match self.verdict {
            HealthVerdict::Healthy | HealthVerdict::Degraded => true,
            HealthVerdict::Starting => self.is_probe_executed,
            HealthVerdict::Full
            | HealthVerdict::Stalled
            | HealthVerdict::NoQuorum
            | HealthVerdict::Split
            | HealthVerdict::Refused
            | HealthVerdict::FaultLimitExceeded => false,
        }
    }

    /// The clients, if the reports of a weak quorum match.
    pub fn clients(&self) -> Option<&ClientsStatus> {
        let reports =
            || self.rows.iter().filter_map(|row| row.answer.as_ref().ok()?.clients.as_ref());
        let needed = self.committee.weak_quorum();
        reports().find(|report| reports().filter(|other| other == report).count() >= needed)
    }

    /// Number of replicas that can be stopped now, whichever they are.
    pub fn failures_tolerated(&self) -> usize {
        if self.is_available() || self.verdict == HealthVerdict::Full {
            self.spare_replicas
        } else {
            0
        }
    }

    /// The health in one line.
    pub fn headline(&self) -> String {
        let size = self.committee.size();
        let quorum = self.committee.quorum();
        let participating = self.participating;
        let tolerates = match self.failures_tolerated() {
            0 => "tolerates no further failure".to_owned(),
            1 => "tolerates 1 further failure".to_owned(),
            count => format!("tolerates {count} further failures"),
        };
        let count = format!("{participating} of {size} replicas participating");
        match self.verdict {
            HealthVerdict::Healthy => {
                format!("healthy: all {size} replicas participating; {tolerates}")
            }
            HealthVerdict::Starting => {
                "starting: the replicas are connecting to each other; ask again in a few seconds"
                    .to_owned()
            }
            HealthVerdict::Degraded if participating < quorum => format!(
                "degraded: {count}; requests are still executed, but depend on a replica with a problem"
            ),
            HealthVerdict::Degraded => format!("degraded: {count}; {tolerates}"),
            HealthVerdict::Full => {
                format!("FULL: reads and deletes work, but large writes are refused; {count}")
            }
            HealthVerdict::Stalled => {
                format!("STALLED: {count}, but a test request was not executed in time")
            }
            HealthVerdict::NoQuorum => format!("UNAVAILABLE: {count}, {quorum} required"),
            HealthVerdict::Split => format!(
                "SPLIT: the replicas have signed different states, and none has a quorum; {}",
                if self.is_probe_executed {
                    "answers may differ, and writes will stop"
                } else {
                    "writes have stopped"
                }
            ),
            HealthVerdict::Refused => {
                "REFUSED: the replicas refuse this client, so their health is unknown".to_owned()
            }
            HealthVerdict::FaultLimitExceeded => format!(
                "FAULT LIMIT EXCEEDED: more than {} of {size} replicas are faulty, or execute \
                 requests differently; answers may be wrong",
                self.committee.faults()
            ),
        }
    }
}

/// Describes the change in progress that enough replicas report for one of them to be correct.
fn describe_change(
    answers: &Responses<NodeStatus>,
    committee: Committee,
    replicas: &Replicas,
) -> Vec<String> {
    let changes: Vec<&ChangeStatus> =
        answers.values().flatten().filter_map(|status| status.change.as_ref()).collect();
    let is_credible = |change: &&&ChangeStatus| {
        changes.iter().filter(|other| other == change).count() >= committee.weak_quorum()
    };
    let Some(change) = changes.iter().find(is_credible) else { return Vec::new() };
    let waiting = change.may_join.iter().map(|id| {
        let name = replicas.name(ReplicaId(*id));
        format!(
            "replica {name} may join: start it. 'quorate member remove {id}' cancels that; \
             see {}",
            Runbook::UnfinishedChange
        )
    });
    let mut lines: Vec<String> = waiting.collect();
    if let Some(end) = change.end {
        lines.push(format!("the next epoch begins after number {end}"));
    } else if change.is_ending {
        let ids = replicas.names(change.missing_keys.iter().copied().map(ReplicaId));
        lines.push(format!("the next epoch waits about two minutes for a key of replica {ids}"));
    }
    lines
}

fn own_quota(answers: &Responses<NodeStatus>, epoch: &ActiveEpoch) -> Option<Space> {
    let reported = answers.values().flatten().filter_map(|status| status.party_bytes);
    let bytes = highest_credible(reported, epoch.committee().faults())?;
    Some(Space { bytes, limit: epoch.parameters.party_quota(), is_quota: true })
}

fn service_numbers(answers: &Responses<NodeStatus>, committee: Committee) -> BTreeMap<String, u64> {
    let reports = || answers.values().flatten().map(|status| &status.service);
    let credible = |name: &String| {
        let values = reports().filter_map(|numbers| numbers.get(name).copied());
        Some((name.clone(), highest_credible(values, committee.faults())?))
    };
    reports().flat_map(BTreeMap::keys).filter_map(credible).collect()
}

/// Reported milliseconds, for display.
pub fn rounded_span(ms: u64) -> Span {
    Span::milliseconds(ms).rounded()
}
