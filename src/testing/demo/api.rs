//! The routes that are added to the console: faults, liars and the load. `docs/guides/dev.md`
//! describes them.

use crate::DemoError;
use crate::cluster::{Action, Cluster, ReplicaReport};
use crate::guarantees::Guarantees;
use crate::load::{Counts, Load};
use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use quorate_byzantine::{behaviours, find_behaviour};
use quorate_client::Client;
use quorate_client::internal::await_late_answers;
use quorate_console::{ApiError, FaultReporter, MarkKind};
use quorate_core::types::ReplicaId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fmt::Display;
use std::sync::{Arc, OnceLock};

pub(crate) struct Controls {
    cluster: Arc<Cluster>,
    load: Arc<Load>,
    /// The clients of the gateways.
    gateways: Vec<Client>,
    marker: OnceLock<FaultReporter>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FaultRequest {
    replica: u16,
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
    behaviours: Vec<BehaviourReport>,
    replicas: Vec<ReplicaReport>,
    load: Counts,
    guarantees: Guarantees,
}

#[derive(Serialize)]
struct BehaviourReport {
    name: &'static str,
    description: &'static str,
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
    pub(crate) fn new(
        cluster: Arc<Cluster>,
        load: Arc<Load>,
        gateways: Vec<Client>,
    ) -> Arc<Controls> {
        Arc::new(Controls { cluster, load, gateways, marker: OnceLock::new() })
    }

    pub(crate) fn router(self: &Arc<Self>) -> Router {
        Router::new()
            .route("/api/faults", get(show).post(set_fault).delete(heal_all))
            .route("/api/liars", get(list_liars))
            .route("/api/load", post(set_load))
            .with_state(Arc::clone(self))
    }

    /// From now on, actions appear in the console's diagram.
    pub(crate) fn draw_with(&self, marker: FaultReporter) {
        self.marker.get_or_init(|| marker);
    }

    pub(crate) async fn apply(&self, id: u16, action: Action) -> Result<(), DemoError> {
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
                    bad_request("\"corrupt\" needs a \"behaviour\": GET /api/faults lists them")
                })?;
                Action::Corrupt(find_behaviour(name).map_err(bad_request)?.name)
            }
        })
    }
}

async fn show(State(controls): State<Arc<Controls>>) -> Json<DemoReport> {
    let (replicas, guarantees) = controls.cluster.report().await;
    Json(DemoReport {
        behaviours: behaviours()
            .into_iter()
            .map(|behaviour| BehaviourReport { name: behaviour.name, description: behaviour.about })
            .collect(),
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
    controls.apply(request.replica, request.action()?).await?;
    controls.cluster.await_starts().await?;
    Ok(show(controls).await)
}

async fn heal_all(controls: State<Arc<Controls>>) -> Result<Json<DemoReport>, ApiError> {
    let (replicas, _) = controls.cluster.report().await;
    for replica in replicas.iter().filter(|replica| replica.fault.is_some()) {
        controls.apply(replica.id, Action::Heal).await?;
    }
    controls.cluster.await_starts().await?;
    Ok(show(controls).await)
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
        .map_err(|error| bad_request(format!("the request's JSON is invalid: {error}")))
}

fn bad_request(message: impl Display) -> ApiError {
    ApiError::new(StatusCode::BAD_REQUEST, "usage", message)
}

impl From<DemoError> for ApiError {
    fn from(error: DemoError) -> ApiError {
        match error {
            DemoError::NoSuchReplica { .. } => bad_request(error),
            DemoError::Stopped => ApiError::new(StatusCode::CONFLICT, "refused", error),
            _ => ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "local", error),
        }
    }
}
