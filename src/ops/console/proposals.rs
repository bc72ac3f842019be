//! The proposals that the cluster keeps, with their changes as diffs.

use super::{ApiError, Context};
use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use quorate_admin::governance::{ProposalReport, fetch_all};
use quorate_core::name::Name;
use quorate_message::describe::rights;
use quorate_message::parameters::Difference;
use quorate_message::{Change, ClientChange, ProposalStatus, SignedProposal, Verdict};
use serde::Serialize;
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// How long a response is reused, for each ordered query that it took. These count against the client's rate.
const REUSE_PER_QUERY: Duration = Duration::from_secs(1);

/// The last response, and when it expires.
#[derive(Default)]
pub(super) struct Cache(Mutex<Option<(Proposals, Instant)>>);

#[derive(Serialize)]
struct Proposals {
    threshold: u16,
    admins: Vec<Name>,
    proposals: Vec<ShownProposal>,
}

/// The object of `proposal show`, and what only the page needs.
#[derive(Serialize)]
struct ShownProposal {
    #[serde(flatten)]
    report: ProposalReport,
    proposer: Name,
    withdrawals: Vec<Name>,
    diffs: Vec<Diff>,
    approve_command: String,
}

#[derive(Serialize)]
struct Diff {
    title: String,
    lines: Vec<Line>,
}

#[derive(Serialize)]
struct Line {
    kind: LineKind,
    text: String,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
enum LineKind {
    Add,
    Remove,
    Same,
}

pub(super) async fn list_proposals(
    State(context): State<Arc<Context>>,
) -> Result<Response, ApiError> {
    let mut cached = context.proposals.0.lock().await;
    if let Some((proposals, expires)) = &*cached
        && Instant::now() < *expires
    {
        return Ok(Json(proposals).into_response());
    }
    let (overview, mut kept) = fetch_all(context.store.client()).await?;
    let queries = u32::try_from(kept.len() + 1).unwrap_or(u32::MAX);
    kept.sort_by_key(|(signed, status)| Reverse((status.is_open(), signed.proposal.expires)));
    let proposals = Proposals {
        threshold: overview.admins.needed,
        admins: overview.admins.names.0,
        proposals: kept.into_iter().map(describe_proposal).collect(),
    };
    let (proposals, _) = cached.insert((proposals, Instant::now() + REUSE_PER_QUERY * queries));
    Ok(Json(proposals).into_response())
}

fn describe_proposal((signed, status): (SignedProposal, ProposalStatus)) -> ShownProposal {
    let report = ProposalReport::new(&signed, Some(status));
    ShownProposal {
        proposer: signed.proposal.id.proposer.clone(),
        withdrawals: signed.voters(Verdict::Withdraw).0,
        diffs: signed.proposal.changes.iter().map(describe_change).collect(),
        approve_command: report.approve_command(),
        report,
    }
}

/// The lines of `proposal show`. A change that names the previous value shows both.
fn describe_change(change: &Change) -> Diff {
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
    Diff { title, lines: lines.into_iter().map(|(kind, text)| Line { kind, text }).collect() }
}
