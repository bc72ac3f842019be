//! The response to `/api/cluster`. What the console has verified and what replicas report are separate objects.

use super::Context;
use crate::output::now_us;
use quorate_admin::evidence::Record;
use quorate_admin::health::Problem;
use quorate_admin::health::Row;
use quorate_admin::health::{Health, Verdict};
use quorate_core::types::{ReplicaId, View};
use quorate_message::ActiveEpoch;
use quorate_net::status::{Status, highest_credible};
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::sync::Arc;

/// The result of one survey.
pub(super) struct Findings {
    pub(super) health: Health,
    pub(super) epoch: Arc<ActiveEpoch>,
    pub(super) evidence: Arc<[Record]>,
    pub(super) revision: Option<u64>,
}

/// One point of the charts.
#[derive(Serialize)]
pub(super) struct Sample {
    pub(super) at_ms: u64,
    pub(super) writes_per_second: Option<f64>,
    pub(super) latency_ms: Option<f64>,
    pub(super) view: Option<u64>,
}

pub(super) fn describe(
    context: &Context,
    findings: &Findings,
    history: &VecDeque<Sample>,
) -> Value {
    let Findings { health, epoch, evidence, revision } = findings;
    let client = health.clients().map(|clients| clients.own_name.clone());
    let views = (0..).take(health.committee.replicas().count());
    json!({
        "demo": context.is_demo,
        "name": context.cluster_name,
        "id": epoch.cluster().0.to_string(),
        "client": client.unwrap_or_else(|| format!("#{}", context.client_id.0)),
        "updated_ms": now_us() / 1_000,
        "epoch": epoch.number().0,
        "faults": health.committee.faults(),
        "quorum": health.committee.quorum(),
        "primaries": Value::from_iter(views.map(|view| health.committee.primary(View(view)).0)),
        "verdict": {
            "level": level(health.verdict),
            "summary": health.headline(),
            "failures_tolerated": health.failures_tolerated(),
        },
        "advice": advice(health),
        "verified": {
            "is_available": health.is_probe_executed,
            "stable_checkpoint": health.rows.iter().filter_map(verified_checkpoint).max(),
            "revision": revision,
        },
        "reported": reported_view(health, epoch),
        "replicas": Value::from_iter(health.rows.iter().map(|row| describe_replica(row, findings))),
        "evidence": Vec::from_iter(evidence.iter().map(Record::summary)),
        "history": history,
    })
}

fn level(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Healthy => "healthy",
        Verdict::Degraded | Verdict::Full => "degraded",
        Verdict::Stalled | Verdict::NoQuorum => "unavailable",
        Verdict::FaultLimitExceeded => "unsafe",
    }
}

/// All lines that `status` prints besides its table.
fn advice(health: &Health) -> Value {
    let causes = health.causes.iter().map(|cause| (None, cause.describe(&health.replicas)));
    let actions = health.advice.iter().map(|it| (it.replica().map(|id| id.0), it.describe(health)));
    let details = health.change.iter().chain(&health.diagnosis).map(|text| (None, text.clone()));
    let all = causes.chain(actions).chain(details);
    all.map(|(replica, text)| json!({ "replica": replica, "text": text })).collect()
}

fn verified_checkpoint(row: &Row) -> Option<u64> {
    row.verified.as_ref().ok().copied().filter(|seq| *seq > 0)
}

/// The view that a correct replica has reached, and the term of its primary.
fn reported_view(health: &Health, epoch: &ActiveEpoch) -> Value {
    let statuses = health.rows.iter().filter_map(|row| row.answer.as_ref().ok());
    let statuses: Vec<&Status> = statuses.filter(|it| it.epoch == epoch.number().0).collect();
    let faults = health.committee.faults();
    let view = highest_credible(statuses.iter().map(|status| status.view), faults);
    let in_view = || statuses.iter().filter(|status| Some(status.view) == view);
    json!({
        "view": view,
        "primary": view.map(|view| health.committee.primary(View(view)).0),
        "term_ms": highest_credible(in_view().map(|status| status.term_ms), faults),
        "term_used_ms": highest_credible(in_view().map(|status| status.term_used_ms), faults),
    })
}

fn describe_replica(row: &Row, Findings { health, .. }: &Findings) -> Value {
    let reported = row.answer.as_ref().ok().map(|status| {
        let is_connected =
            |id: &ReplicaId| status.peers.iter().any(|peer| peer.id == id.0 && peer.connected);
        let peers = health.committee.replicas().filter(is_connected).map(|id| id.0);
        json!({
            "state": describe_state(status),
            "is_primary": status.is_primary(),
            "view": status.view,
            "executed": status.executed,
            "lag": row.lag,
            "clock_offset_ms": row.clock.map(|clock| clock.ms),
            "version": status.version,
            "waiting_requests": status.memory.waiting_requests,
            "connected_to": Value::from_iter(peers),
        })
    });
    json!({
        "id": row.id.0,
        "name": health.replicas.names.get(&row.id).map(ToString::to_string),
        "address": health.replicas.addresses.get(&row.id),
        "is_reachable": row.answer.is_ok(),
        "problem": row.problem.map(|problem| problem.to_string()),
        "verified": {
            "wrong_answers": row.wrong_answers,
            "is_proven_faulty": row.problem == Some(Problem::ProvenFaulty),
            "stable_checkpoint": verified_checkpoint(row),
        },
        "reported": reported,
    })
}

fn describe_state(status: &Status) -> String {
    if status.in_state_transfer {
        "fetching state".to_owned()
    } else if status.is_voting() && !status.active {
        "changing views".to_owned()
    } else {
        status.participation.to_string().replace('_', " ")
    }
}
