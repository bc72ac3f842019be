//! The routes that the demo adds to the console: faults and the load.

use super::cluster::{Action, Cluster, ReplicaReport};
use super::guarantees::Guarantees;
use super::load::{Counts, Load};
use crate::tools::testing::byzantine_node::Behaviours;
use crate::{Exit, Failure};
use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use quorate_byzantine::find_behaviour;
use quorate_console::{ApiError, MarkKind, Marker};
use quorate_core::types::ReplicaId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, OnceLock};

pub(super) struct Controls {
    cluster: Arc<Cluster>,
    load: Arc<Load>,
    marker: OnceLock<Marker>,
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
    #[serde(flatten)]
    behaviours: Behaviours,
    replicas: Vec<ReplicaReport>,
    load: Counts,
    guarantees: Guarantees,
}

impl Controls {
    pub(super) fn new(cluster: Arc<Cluster>, load: Arc<Load>) -> Arc<Controls> {
        Arc::new(Controls { cluster, load, marker: OnceLock::new() })
    }

    pub(super) fn router(self: &Arc<Self>) -> Router {
        Router::new()
            .route("/api/demo", get(show))
            .route("/api/demo/fault", post(set_fault))
            .route("/api/demo/load", post(set_load))
            .with_state(Arc::clone(self))
    }

    /// From now on, actions appear in the console's diagram.
    pub(super) fn draw_with(&self, marker: Marker) {
        self.marker.get_or_init(|| marker);
    }

    pub(super) async fn apply(&self, id: u16, action: Action) -> Result<(), Failure> {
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
        // A fault must be drawn before its effects. A liar's answers count until its process has ended.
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
    fn action(&self) -> Result<Action, Failure> {
        Ok(match self.action {
            ActionName::Kill => Action::Kill,
            ActionName::Pause => Action::Pause,
            ActionName::CutOff => Action::CutOff,
            ActionName::Wipe => Action::Wipe,
            ActionName::Heal => Action::Heal,
            ActionName::Corrupt => {
                let name = self.behaviour.as_deref().ok_or_else(|| {
                    Failure::usage("\"corrupt\" needs a \"behaviour\": /api/demo lists them")
                })?;
                Action::Corrupt(find_behaviour(name).map_err(Failure::usage)?.name)
            }
        })
    }
}

async fn show(State(controls): State<Arc<Controls>>) -> Json<DemoReport> {
    let (replicas, guarantees) = controls.cluster.report().await;
    Json(DemoReport {
        behaviours: Behaviours::all(),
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
    Ok(show(controls).await)
}

async fn set_load(
    controls: State<Arc<Controls>>,
    body: Bytes,
) -> Result<Json<DemoReport>, ApiError> {
    let LoadRequest { is_running } = parse(&body)?;
    controls.load.set_running(is_running);
    Ok(show(controls).await)
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(body)
        .map_err(|error| Failure::usage(format!("the request's JSON is invalid: {error}")))
}

impl From<Failure> for ApiError {
    fn from(failure: Failure) -> ApiError {
        let status = match failure.exit {
            Exit::Refused => StatusCode::CONFLICT,
            Exit::Usage => StatusCode::BAD_REQUEST,
            Exit::NoQuorum | Exit::Temporary => StatusCode::SERVICE_UNAVAILABLE,
            Exit::NotVerified => StatusCode::BAD_GATEWAY,
            Exit::NotAuthorised => StatusCode::FORBIDDEN,
            Exit::Local => StatusCode::INTERNAL_SERVER_ERROR,
        };
        ApiError::new(status, failure.name, failure.message)
    }
}
