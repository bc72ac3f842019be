//! The JSON form of a [`Checkup`].

use super::{Checkup, ConfirmedWait, HealthVerdict, OutdatedClients, Replicas, Row};
use quorate_core::name::Name;
use quorate_core::types::{Digest, ReplicaId};
use quorate_net::node_status::{ClientsStatus, NodeStatus, OpenProposal};
use serde::{Serialize, Serializer};
use std::collections::BTreeMap;

#[derive(Serialize)]
struct CheckupJson<'a> {
    cluster: Digest,
    health: HealthVerdict,
    available: bool,
    test_request_ms: Option<u64>,
    causes: Vec<CauseJson>,
    failures_tolerated: usize,
    participating: usize,
    replicas: usize,
    quorum: usize,
    changes: &'a [String],
    open_proposals: &'a [OpenProposal],
    clients: Option<&'a ClientsStatus>,
    outdated_clients: &'a OutdatedClients,
    service: &'a BTreeMap<String, u64>,
    quota: Option<QuotaJson>,
    diagnosis: &'a [String],
    advice: Vec<AdviceJson>,
    waits: &'a [ConfirmedWait],
    members: Vec<RowJson<'a>>,
}

#[derive(Serialize)]
struct QuotaJson {
    used_bytes: u64,
    max_bytes: u64,
}

#[derive(Serialize)]
struct CauseJson {
    cause: &'static str,
    message: String,
}

#[derive(Serialize)]
struct AdviceJson {
    advice: &'static str,
    replica: Option<ReplicaId>,
    message: String,
}

#[derive(Serialize)]
struct RowJson<'a> {
    id: ReplicaId,
    name: Option<&'a Name>,
    address: Option<&'a String>,
    participating: bool,
    problem: Option<String>,
    clock_offset_ms: Option<i64>,
    wrong_answers: u64,
    reachable: bool,
    connection_error: Option<String>,
    last_seen_ago_ms: Option<u64>,
    lag: Option<u64>,
    verified_checkpoint: Option<u64>,
    certificate_error: Option<String>,
    status: Option<&'a NodeStatus>,
}

impl Serialize for Checkup {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let health = &self.health;
        let replicas = &self.health.replicas;
        let causes = health
            .causes
            .iter()
            .map(|cause| CauseJson { cause: cause.name(), message: cause.describe(replicas) });
        let advice = health.advice.iter().map(|advice| AdviceJson {
            advice: advice.name(),
            replica: advice.replica(),
            message: advice.describe(health),
        });
        let json = CheckupJson {
            cluster: self.cluster.0,
            health: health.verdict,
            available: health.is_available(),
            test_request_ms: self.probe_ms,
            causes: causes.collect(),
            failures_tolerated: health.failures_tolerated(),
            participating: health.participating,
            replicas: health.committee.size(),
            quorum: health.committee.quorum(),
            changes: &health.change,
            open_proposals: &health.open_proposals,
            clients: health.clients(),
            outdated_clients: &health.outdated_clients,
            service: &health.service,
            quota: health
                .quota
                .map(|quota| QuotaJson { used_bytes: quota.bytes, max_bytes: quota.limit }),
            diagnosis: &health.diagnosis,
            advice: advice.collect(),
            waits: &health.waits,
            members: health.rows.iter().map(|row| RowJson::new(row, replicas)).collect(),
        };
        json.serialize(serializer)
    }
}

impl<'a> RowJson<'a> {
    fn new(row: &'a Row, replicas: &'a Replicas) -> RowJson<'a> {
        RowJson {
            id: row.id,
            name: replicas.names.get(&row.id),
            address: replicas.addresses.get(&row.id),
            participating: row.problem.is_none(),
            problem: row.problem.map(|problem| problem.to_string()),
            clock_offset_ms: row.clock.map(|clock| clock.ms),
            wrong_answers: row.wrong_answers,
            reachable: row.answer.is_ok(),
            connection_error: row.answer.as_ref().err().map(ToString::to_string),
            last_seen_ago_ms: row.last_seen_ago_ms,
            lag: row.lag,
            verified_checkpoint: row.verified.as_ref().ok().copied(),
            certificate_error: row.verified.as_ref().err().map(ToString::to_string),
            status: row.answer.as_ref().ok(),
        }
    }
}
