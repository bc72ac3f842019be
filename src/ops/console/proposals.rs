//! The proposals and change requests that the cluster keeps, as diffs; and the policies.

use super::{ApiError, Context};
use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use quorate_admin::governance::policies::ListedPolicy;
use quorate_admin::governance::{Powers, ProposalReport, Review, fetch_all};
use quorate_admin::items::{DiffLine, ListedRequest, RequestReport};
use quorate_client::internal::current_epoch;
use quorate_client::{Error, KeyValueClient, KvRefusal, RequestStatus};
use quorate_core::crypto::ClusterId;
use quorate_core::name::Name;
use quorate_message::parameters::Difference;
use quorate_message::{Change, ClientChange, ProposalStatus, SignedProposal, Verdict};
use serde::Serialize;
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// How long a response is reused, for each ordered query that it took. These count against the client's rate.
const REUSE_PER_QUERY: Duration = Duration::from_secs(1);

/// Maximum change requests on the page: the open ones first, and then the latest.
const MAX_REQUESTS: usize = 20;

/// The last response, and when it expires.
#[derive(Default)]
pub(super) struct Cache(Mutex<Option<(Proposals, Instant)>>);

#[derive(Serialize)]
struct Proposals {
    threshold: u16,
    admins: Vec<Name>,
    powers: Vec<String>,
    warnings: Vec<String>,
    policies: Vec<[String; 2]>,
    proposals: Vec<ShownProposal>,
    requests: Vec<ShownRequest>,
    more_requests: usize,
}

#[derive(Serialize)]
struct ShownRequest {
    #[serde(flatten)]
    request: ListedRequest,
    diffs: Vec<Diff>,
}

/// The object of `proposal show`, and what only the page needs.
#[derive(Serialize)]
struct ShownProposal {
    #[serde(flatten)]
    report: ProposalReport,
    proposer: Name,
    withdrawals: Vec<Name>,
    diffs: Vec<Diff>,
    afterwards: Vec<String>,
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
    let client = context.store.client();
    let ((overview, mut kept), powers) = (fetch_all(client).await?, Powers::fetch(client).await?);
    let (requests, more_requests) = fetch_requests(&context.store).await?;
    let (consequences, cluster) = (powers.consequences(), current_epoch(client).cluster());
    let queries = u32::try_from(kept.len() + 3).unwrap_or(u32::MAX);
    kept.sort_by_key(|(signed, status)| Reverse((status.is_open(), signed.proposal.expires)));
    let proposals = Proposals {
        threshold: overview.admins.needed,
        admins: overview.admins.names.0,
        powers: consequences.lines(),
        warnings: consequences.warnings,
        policies: powers.policies().map(|it| ListedPolicy::new(it).text).collect(),
        proposals: kept.into_iter().map(|it| describe_proposal(it, cluster, &powers)).collect(),
        requests,
        more_requests,
    };
    let (proposals, _) = cached.insert((proposals, Instant::now() + REUSE_PER_QUERY * queries));
    Ok(Json(proposals).into_response())
}

/// Also returns the number of those that are left out.
async fn fetch_requests(store: &KeyValueClient) -> Result<(Vec<ShownRequest>, usize), Error> {
    let mut all = store.requests().await?;
    all.sort_by_key(|request| Reverse((request.status == RequestStatus::Open, request.number)));
    let mut shown = Vec::new();
    for request in all.iter().take(MAX_REQUESTS) {
        let report = match store.request(request.number).await {
            // Its proposer has replaced it meanwhile.
            Err(Error::Service(KvRefusal::Policy(_))) => continue,
            requested => RequestReport::fetch(store, requested?).await?,
        };
        let diffs = report.diffs().map(describe_edit).collect();
        shown.push(ShownRequest { request: ListedRequest::new(&report.request), diffs });
    }
    Ok((shown, all.len().saturating_sub(MAX_REQUESTS)))
}

fn describe_edit((title, lines): (String, Vec<DiffLine>)) -> Diff {
    let line = |DiffLine { sign, text }| {
        let kind = match sign {
            '+' => LineKind::Add,
            '-' => LineKind::Remove,
            _ => LineKind::Same,
        };
        Line { kind, text }
    };
    Diff { title, lines: lines.into_iter().map(line).collect() }
}

fn describe_proposal(
    (signed, status): (SignedProposal, ProposalStatus),
    cluster: ClusterId,
    powers: &Powers,
) -> ShownProposal {
    let Review { signed, report, .. } = Review::new(signed, Some(status), cluster, Some(powers));
    ShownProposal {
        proposer: signed.proposal.id.proposer.clone(),
        withdrawals: signed.voters(Verdict::Withdraw).0,
        diffs: signed.proposal.changes.iter().map(describe_change).collect(),
        afterwards: report.consequences.as_ref().map(|it| it.lines()).unwrap_or_default(),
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
        Change::Client(ClientChange::SetRights { .. }) | Change::SetPolicy { .. } => {
            [LineKind::Remove, LineKind::Add].into_iter().zip(parts).collect()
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
