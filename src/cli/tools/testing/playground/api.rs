//! The routes that are added to the console: faults, the network, liars, the verdict and the load.
//! `docs/reference/dev.md` describes them.

use super::DemoError;
use super::cluster::{Action, Cluster, ReplicaReport};
use super::guarantees::Guarantees;
use super::load::{Counts, Load};
use super::network::{NetworkReport, NetworkRequest, SiteName};
use axum::body::Bytes;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use quorate_byzantine::{BehaviourKind, find_behaviour};
use quorate_client::Client;
use quorate_client::internal::await_late_answers;
use quorate_console::{ApiError, FaultReporter, MarkKind};
use quorate_core::types::ReplicaId;
use quorate_testkit::Finding;
use quorate_testkit::internal::{ListedBehaviour, list_behaviours};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, OnceLock};

pub(super) struct Controls {
    cluster: Arc<Cluster>,
    load: Arc<Load>,
    /// The clients of the gateways.
    gateways: Vec<Client>,
    marker: OnceLock<FaultReporter>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FaultRequest {
    replica: SiteName,
    action: ActionName,
    behaviour: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
enum ActionName {
    Kill,
    Pause,
    CutOff,
    Wipe,
    Corrupt,
    Heal,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LoadRequest {
    is_running: bool,
}

#[derive(Serialize)]
struct DemoReport {
    behaviours: Vec<ListedBehaviour>,
    replicas: Vec<ReplicaReport>,
    load: Counts,
    guarantees: Guarantees,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct VerdictRequest {
    allow_idle: bool,
    allow_divergence: bool,
}

#[derive(Serialize)]
struct VerdictReport {
    has_passed: bool,
    findings: Vec<FindingReport>,
}

#[derive(Serialize)]
struct FindingReport {
    message: String,
    #[serde(flatten)]
    finding: Finding,
}

#[derive(Serialize)]
struct Liars {
    liars: Vec<Liar>,
}

#[derive(Serialize)]
struct Liar {
    replica: u16,
    name: String,
    wrong_answers: u64,
    is_proven_faulty: bool,
}

impl Controls {
    pub(super) fn new(
        cluster: Arc<Cluster>,
        load: Arc<Load>,
        gateways: Vec<Client>,
    ) -> Arc<Controls> {
        Arc::new(Controls { cluster, load, gateways, marker: OnceLock::new() })
    }

    pub(super) fn router(self: &Arc<Self>) -> Router {
        Router::new()
            .route("/api/faults", get(show).post(set_fault).delete(heal_all))
            .route("/api/network", get(show_network).post(change_network).delete(heal_network))
            .route("/api/verdict", get(judge))
            .route("/api/liars", get(list_liars))
            .route("/api/load", post(set_load))
            .with_state(Arc::clone(self))
    }

    /// From now on, actions appear in the console's diagram.
    pub(super) fn draw_with(&self, marker: FaultReporter) {
        self.marker.get_or_init(|| marker);
    }

    pub(super) async fn apply(&self, id: u16, action: Action) -> Result<(), DemoError> {
        let (kind, text) = match action {
            Action::Kill => (MarkKind::Fault, "killed".to_owned()),
            Action::Pause => (MarkKind::Fault, "paused".to_owned()),
            Action::CutOff => (MarkKind::Fault, "cut off".to_owned()),
            Action::Wipe => (MarkKind::Fault, "disk wiped".to_owned()),
            Action::Corrupt(behaviour) => (MarkKind::Fault, format!("byzantine: {behaviour}")),
            Action::Heal => (MarkKind::Heal, "healed".to_owned()),
        };
        let mark =
            || self.marker.get().map(|marker| marker.mark(kind, ReplicaId(id), text.clone()));
        // A fault must be drawn before its effects. A liar's answers count until its process has
        // ended.
        if action != Action::Heal {
            mark();
        }
        self.cluster.apply(id, action).await?;
        if action == Action::Heal {
            mark();
            self.acquit_honest_replicas().await;
        }
        Ok(())
    }

    /// More than `f` liars outvote honest replicas, so those may have wrong answers, too.
    async fn acquit_honest_replicas(&self) {
        let Some(marker) = self.marker.get() else { return };
        let (replicas, _) = self.cluster.report().await;
        for replica in replicas.iter().filter(|replica| replica.behaviour.is_none()) {
            marker.forget_wrong_answers(ReplicaId(replica.id));
        }
    }
}

impl FaultRequest {
    fn action(&self) -> Result<Action, ApiError> {
        Ok(match self.action {
            ActionName::Kill => Action::Kill,
            ActionName::Pause => Action::Pause,
            ActionName::CutOff => Action::CutOff,
            ActionName::Wipe => Action::Wipe,
            ActionName::Heal => Action::Heal,
            ActionName::Corrupt => {
                let name = self.behaviour.as_deref().ok_or_else(|| {
                    ApiError::usage("\"corrupt\" needs a \"behaviour\": GET /api/faults lists them")
                })?;
                Action::Corrupt(find_behaviour(name).map_err(ApiError::usage)?.name)
            }
        })
    }
}

async fn show(State(controls): State<Arc<Controls>>) -> Json<DemoReport> {
    let (replicas, guarantees) = controls.cluster.report().await;
    Json(DemoReport {
        behaviours: list_behaviours(BehaviourKind::is_for_applications),
        replicas,
        load: controls.load.counts(),
        guarantees,
    })
}

async fn set_fault(
    controls: State<Arc<Controls>>,
    body: Bytes,
) -> Result<Json<DemoReport>, ApiError> {
    let request: FaultRequest = parse(&body)?;
    controls.apply(request.replica.replica(&controls.cluster)?, request.action()?).await?;
    controls.cluster.await_starts().await?;
    Ok(show(controls).await)
}

async fn heal_all(controls: State<Arc<Controls>>) -> Result<Json<DemoReport>, ApiError> {
    NetworkRequest::HEAL.apply(&controls.cluster)?;
    let (replicas, _) = controls.cluster.report().await;
    for replica in replicas.iter().filter(|replica| replica.fault.is_some()) {
        controls.apply(replica.id, Action::Heal).await?;
    }
    controls.cluster.await_starts().await?;
    Ok(show(controls).await)
}

async fn show_network(State(controls): State<Arc<Controls>>) -> Json<NetworkReport> {
    Json(NetworkReport::of(&controls.cluster))
}

async fn change_network(
    controls: State<Arc<Controls>>,
    body: Bytes,
) -> Result<Json<NetworkReport>, ApiError> {
    let request: NetworkRequest = parse(&body)?;
    controls.cluster.await_attacks().await;
    request.apply(&controls.cluster)?;
    Ok(show_network(controls).await)
}

async fn heal_network(controls: State<Arc<Controls>>) -> Result<Json<NetworkReport>, ApiError> {
    NetworkRequest::HEAL.apply(&controls.cluster)?;
    Ok(show_network(controls).await)
}

async fn judge(
    State(controls): State<Arc<Controls>>,
    request: Result<Query<VerdictRequest>, QueryRejection>,
) -> Result<Json<VerdictReport>, ApiError> {
    let Query(request) = request.map_err(|error| ApiError::usage(error.body_text()))?;
    let findings = controls.cluster.judge(request.allow_idle, request.allow_divergence).await?;
    let has_passed = findings.is_empty();
    let report = |finding: Finding| FindingReport { message: finding.to_string(), finding };
    Ok(Json(VerdictReport { has_passed, findings: findings.into_iter().map(report).collect() }))
}

async fn list_liars(State(controls): State<Arc<Controls>>) -> Result<Json<Liars>, ApiError> {
    let marker = controls.marker.get().ok_or(DemoError::Stopped)?;
    for gateway in &controls.gateways {
        await_late_answers(gateway).await;
    }
    let (wrong_answers, proven) = marker.find_liars().await;
    let judge = |id| Liar {
        replica: id,
        name: controls.cluster.name(id).to_owned(),
        wrong_answers: wrong_answers.get(&ReplicaId(id)).copied().unwrap_or(0),
        is_proven_faulty: proven.contains(&ReplicaId(id)),
    };
    let all = controls.cluster.ids().map(judge);
    Ok(Json(Liars {
        liars: all.filter(|liar| liar.wrong_answers > 0 || liar.is_proven_faulty).collect(),
    }))
}

async fn set_load(
    controls: State<Arc<Controls>>,
    body: Bytes,
) -> Result<Json<DemoReport>, ApiError> {
    let LoadRequest { is_running } = parse(&body)?;
    controls.load.set_running(is_running);
    Ok(show(controls).await)
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(body)
        .map_err(|error| ApiError::usage(format!("the request's JSON is invalid: {error}")))
}

impl From<DemoError> for ApiError {
    fn from(error: DemoError) -> ApiError {
        match error {
            DemoError::NoSuchReplica { .. }
            | DemoError::NoLinks
            | DemoError::NoSuchClient { .. } => ApiError::usage(error),
            DemoError::Stopped | DemoError::Cluster(_) => ApiError::refused(error),
            _ => ApiError::internal(error),
        }
    }
}
