//! The proposals that the cluster keeps, with their changes as diffs.

use super::{ApiError, Context};
use axum::Json;
use axum::extract::State;
use quorate_admin::governance::{ProposalReport, fetch_all};
use quorate_core::name::Name;
use quorate_message::describe::rights;
use quorate_message::parameters::Difference;
use quorate_message::{Change, ClientChange, ProposalStatus, SignedProposal, Verdict};
use serde::Serialize;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// How long a response is reused, for each ordered query that it took. These count against the client's rate.
const REUSE_PER_QUERY: Duration = Duration::from_secs(1);

/// The last response, and when it expires.
#[derive(Default)]
pub(super) struct Cache(Mutex<Option<(Value, Instant)>>);

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
enum LineKind {
    Add,
    Remove,
    Same,
}

pub(super) async fn list_proposals(
    State(context): State<Arc<Context>>,
) -> Result<Json<Value>, ApiError> {
    let mut cached = context.proposals.0.lock().await;
    if let Some((response, expires)) = &*cached
        && Instant::now() < *expires
    {
        return Ok(Json(response.clone()));
    }
    let (overview, mut kept) =
        fetch_all(context.store.client()).await.map_err(crate::Failure::from)?;
    let queries = u32::try_from(kept.len() + 1).unwrap_or(u32::MAX);
    kept.sort_by_key(|(signed, status)| Reverse((status.is_open(), signed.proposal.expires)));
    let response = json!({
        "threshold": overview.admins.needed,
        "admins": names(&overview.admins.names),
        "proposals": Value::from_iter(kept.into_iter().map(describe_proposal)),
    });
    *cached = Some((response.clone(), Instant::now() + REUSE_PER_QUERY * queries));
    Ok(Json(response))
}

fn names(names: &[Name]) -> Value {
    names.iter().map(Name::as_str).collect()
}

fn describe_proposal((signed, status): (SignedProposal, ProposalStatus)) -> Value {
    let (proposal, view) = (&signed.proposal, ProposalReport::new(&signed, Some(status)));
    json!({
        "id": proposal.id.to_string(),
        "proposer": proposal.id.proposer.as_str(),
        "state": view.status_word(),
        "expires": proposal.expires.to_string(),
        "approvals": names(&signed.voters(Verdict::Approve)),
        "withdrawals": names(&signed.voters(Verdict::Withdraw)),
        "needed": proposal.needed(),
        "changes": Value::from_iter(proposal.changes.iter().map(describe_change)),
        "warnings": view.warnings,
        "approve_command": view.approve_command(),
    })
}

/// The lines of `proposal show`. A change that names the previous value shows both.
fn describe_change(change: &Change) -> Value {
    let text = change.to_string();
    let mut parts = text.split("; ").map(str::to_owned);
    let mut title = parts.next().unwrap_or_default();
    let lines: Vec<(LineKind, String)> = match change {
        Change::SetParameters { from, to } => {
            title = "set parameters".to_owned();
            let both = |Difference { name, from, to }| {
                [
                    (LineKind::Remove, format!("{name} = {from}")),
                    (LineKind::Add, format!("{name} = {to}")),
                ]
            };
            from.diff(*to).flat_map(both).collect()
        }
        Change::Client(ClientChange::SetRights { from, to, .. }) => {
            let consequences = parts.skip(2).map(|line| (LineKind::Same, line));
            let both = [(LineKind::Remove, rights(from)), (LineKind::Add, rights(to))];
            both.into_iter().chain(consequences).collect()
        }
        Change::Remove(_)
        | Change::RemoveAdmin(_)
        | Change::Client(ClientChange::Revoke { .. }) => {
            parts.map(|line| (LineKind::Remove, line)).collect()
        }
        Change::Admit { .. }
        | Change::Move(..)
        | Change::AddParty { .. }
        | Change::SetAdmin(_)
        | Change::SetNeeded(_)
        | Change::Client(ClientChange::Add { .. } | ClientChange::Rotate { .. }) => {
            parts.map(|line| (LineKind::Add, line)).collect()
        }
    };
    let lines = lines.into_iter().map(|(kind, text)| json!({ "kind": kind, "text": text }));
    json!({ "title": title, "lines": Value::from_iter(lines) })
}
