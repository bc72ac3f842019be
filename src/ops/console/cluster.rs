//! The response to `/api/cluster`. What the console has verified and what replicas report are
//! separate objects.

use super::Context;
use super::clock::wall_clock;
use quorate_admin::evidence::{HeldEvidence, RecordSummary};
use quorate_admin::health::{ConfirmedWait, Health, HealthVerdict, ReplicaProblem, Row};
use quorate_core::name::Name;
use quorate_core::types::{Digest, Epoch, ReplicaId, Timestamp, View};
use quorate_message::ActiveEpoch;
use quorate_net::node_status::{NodeStatus, highest_credible};
use serde::Serialize;
use std::collections::VecDeque;
use std::sync::Arc;

/// The result of one survey.
pub(super) struct Findings {
    pub(super) health: Health,
    pub(super) epoch: Arc<ActiveEpoch>,
    pub(super) evidence: Arc<[HeldEvidence]>,
    pub(super) revision: Option<u64>,
}

/// One point of the charts.
#[derive(Clone, Serialize)]
pub(super) struct Sample {
    pub(super) at: Timestamp,
    pub(super) writes_per_second: Option<f64>,
    pub(super) latency_ms: Option<f64>,
    pub(super) view: Option<u64>,
}

#[derive(Serialize)]
pub(super) struct ClusterReport {
    demo: bool,
    name: String,
    id: Digest,
    client: String,
    updated: Timestamp,
    epoch: Epoch,
    faults: usize,
    quorum: usize,
    /// The primaries of the first views; the order then repeats.
    primaries: Vec<ReplicaId>,
    verdict: Headline,
    advice: Vec<Note>,
    verified: VerifiedCluster,
    pub(super) reported: ReportedView,
    replicas: Vec<ReplicaReport>,
    waits: Vec<ConfirmedWait>,
    evidence: Vec<RecordSummary>,
    history: VecDeque<Sample>,
}

#[derive(Serialize)]
struct Headline {
    level: Level,
    summary: String,
    failures_tolerated: usize,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Level {
    Healthy,
    Degraded,
    Unavailable,
    Unsafe,
}

#[derive(Serialize)]
struct Note {
    replica: Option<ReplicaId>,
    text: String,
}

#[derive(Serialize)]
struct VerifiedCluster {
    is_available: bool,
    stable_checkpoint: Option<u64>,
    revision: Option<u64>,
}

#[derive(Serialize)]
pub(super) struct ReportedView {
    pub(super) view: Option<u64>,
    primary: Option<ReplicaId>,
    term_ms: Option<u64>,
    term_used_ms: Option<u64>,
}

#[derive(Serialize)]
struct ReplicaReport {
    id: ReplicaId,
    name: Option<Name>,
    address: Option<String>,
    is_reachable: bool,
    problem: Option<String>,
    verified: VerifiedReplica,
    reported: Option<ReportedReplica>,
}

#[derive(Serialize)]
struct VerifiedReplica {
    wrong_answers: u64,
    is_proven_faulty: bool,
    stable_checkpoint: Option<u64>,
}

#[derive(Serialize)]
struct ReportedReplica {
    state: String,
    is_primary: bool,
    view: u64,
    executed: u64,
    lag: Option<u64>,
    clock_offset_ms: Option<i64>,
    version: String,
    waiting_requests: usize,
    connected_to: Vec<ReplicaId>,
}

pub(super) fn describe(
    context: &Context,
    findings: &Findings,
    history: &VecDeque<Sample>,
) -> ClusterReport {
    let Findings { health, epoch, evidence, revision } = findings;
    let client = health.clients().map(|clients| clients.own_name.clone());
    let views = (0..).take(health.committee.replicas().count());
    ClusterReport {
        demo: context.is_demo,
        name: context.cluster_name.clone(),
        id: epoch.cluster().0,
        client: client.unwrap_or_else(|| format!("#{}", context.client_id.0)),
        updated: wall_clock(),
        epoch: epoch.number(),
        faults: health.committee.faults(),
        quorum: health.committee.quorum(),
        primaries: views.map(|view| health.committee.primary(View(view))).collect(),
        verdict: Headline {
            level: level(health.verdict),
            summary: health.headline(),
            failures_tolerated: health.failures_tolerated(),
        },
        advice: advice(health),
        verified: VerifiedCluster {
            is_available: health.is_probe_executed,
            stable_checkpoint: health.rows.iter().filter_map(verified_checkpoint).max(),
            revision: *revision,
        },
        reported: reported_view(health, epoch),
        replicas: health.rows.iter().map(|row| describe_replica(row, health)).collect(),
        waits: health.waits.clone(),
        evidence: evidence.iter().map(HeldEvidence::summary).collect(),
        history: history.clone(),
    }
}

fn level(verdict: HealthVerdict) -> Level {
    match verdict {
        HealthVerdict::Healthy => Level::Healthy,
        HealthVerdict::Starting | HealthVerdict::Degraded | HealthVerdict::Full => Level::Degraded,
        HealthVerdict::Stalled | HealthVerdict::NoQuorum | HealthVerdict::Refused => {
            Level::Unavailable
        }
        HealthVerdict::Split | HealthVerdict::FaultLimitExceeded => Level::Unsafe,
    }
}

/// All lines that `status` prints besides its table.
fn advice(health: &Health) -> Vec<Note> {
    let causes = health.causes.iter().map(|cause| (None, cause.describe(&health.replicas)));
    let actions = health.advice.iter().map(|advice| (advice.replica(), advice.describe(health)));
    let details = health.change.iter().chain(&health.diagnosis).map(|text| (None, text.clone()));
    let all = causes.chain(actions).chain(details);
    all.map(|(replica, text)| Note { replica, text }).collect()
}

fn verified_checkpoint(row: &Row) -> Option<u64> {
    row.verified.as_ref().ok().copied().filter(|seq| *seq > 0)
}

/// The view that a correct replica has reached, and the term of its primary.
fn reported_view(health: &Health, epoch: &ActiveEpoch) -> ReportedView {
    let statuses: Vec<&NodeStatus> = health
        .rows
        .iter()
        .filter_map(|row| row.answer.as_ref().ok())
        .filter(|status| status.epoch == epoch.number().0)
        .collect();
    let faults = health.committee.faults();
    let view = highest_credible(statuses.iter().map(|status| status.view), faults);
    let in_view = || statuses.iter().filter(|status| Some(status.view) == view);
    ReportedView {
        view,
        primary: view.map(|view| health.committee.primary(View(view))),
        term_ms: highest_credible(in_view().map(|status| status.term_ms), faults),
        term_used_ms: highest_credible(in_view().map(|status| status.term_used_ms), faults),
    }
}

fn describe_replica(row: &Row, health: &Health) -> ReplicaReport {
    let reported = row.answer.as_ref().ok().map(|status| {
        let is_connected =
            |id: &ReplicaId| status.peers.iter().any(|peer| peer.id == id.0 && peer.connected);
        let peers = health.committee.replicas().filter(is_connected);
        ReportedReplica {
            state: describe_state(status),
            is_primary: status.is_primary(),
            view: status.view,
            executed: status.executed,
            lag: row.lag,
            clock_offset_ms: row.clock.map(|clock| clock.ms),
            version: status.version.clone(),
            waiting_requests: status.memory.waiting_requests,
            connected_to: peers.collect(),
        }
    });
    ReplicaReport {
        id: row.id,
        name: health.replicas.names.get(&row.id).cloned(),
        address: health.replicas.addresses.get(&row.id).cloned(),
        is_reachable: row.answer.is_ok(),
        problem: row.problem.map(|problem| problem.to_string()),
        verified: VerifiedReplica {
            wrong_answers: row.wrong_answers,
            is_proven_faulty: row.problem == Some(ReplicaProblem::ProvenFaulty),
            stable_checkpoint: verified_checkpoint(row),
        },
        reported,
    }
}

fn describe_state(status: &NodeStatus) -> String {
    if status.in_state_transfer {
        "fetching state".to_owned()
    } else if status.is_voting() && !status.active {
        "changing views".to_owned()
    } else {
        status.participation.to_string().replace('_', " ")
    }
}
