//! The policies, the powers of the parties, and the proposals that the cluster keeps.
//!
//! As for change requests, the list has only headers, and the page fetches the details of one
//! proposal.

use super::diffs::{Diff, describe_change};
use super::{ApiError, Context};
use axum::Json;
use axum::extract::{Query, State};
use quorate_admin::governance::policies::ListedPolicy;
use quorate_admin::governance::{
    Consequences, OversizedProposal, Powers, ProposalReport, Review, fetch_all,
};
use quorate_client::Client;
use quorate_client::internal::current_epoch;
use quorate_core::name::Name;
use quorate_core::types::Timestamp;
use quorate_message::{AdminVerdict, Admins, CommandRefusal, ProposalStatus, SignedProposal};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// How long a response is reused, for each ordered query that it took. These count against the
/// client's rate.
const REUSE_PER_QUERY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Cache(Mutex<Option<Arc<Fetched>>>);

/// What the cluster has answered.
struct Fetched {
    admins: Admins,
    powers: Powers,
    /// The open ones first, and then the latest.
    proposals: Vec<(SignedProposal, ProposalStatus)>,
    too_large: Vec<OversizedProposal>,
    expires: Instant,
}

#[derive(Serialize)]
pub(super) struct Proposals {
    threshold: u16,
    admins: Vec<Name>,
    powers: PowersTable,
    warnings: Vec<String>,
    policies: Vec<[String; 2]>,
    proposals: Vec<ProposalHeader>,
    too_large: Vec<OversizedProposal>,
}

/// Who has which power, as the command line shows it.
#[derive(Serialize)]
struct PowersTable {
    titles: [&'static str; 3],
    rows: Vec<[String; 3]>,
    notes: Vec<String>,
}

impl PowersTable {
    fn of(consequences: &Consequences) -> PowersTable {
        let rows = consequences.rows();
        PowersTable { titles: Consequences::COLUMNS, rows, notes: consequences.notes() }
    }
}

#[derive(Serialize)]
struct ProposalHeader {
    id: String,
    proposer: Name,
    status: &'static str,
    expires: Timestamp,
    titles: Vec<String>,
    approved_by: Vec<Name>,
    withdrawn_by: Vec<Name>,
    approvals: u16,
}

#[derive(Deserialize)]
pub(super) struct OneProposal {
    id: String,
}

#[derive(Serialize)]
pub(super) struct ProposalDetails {
    diffs: Vec<Diff>,
    warnings: Vec<String>,
    afterwards: Option<PowersTable>,
    /// What has become of it. None while it only waits for approvals.
    outcome: Option<String>,
    approve_command: String,
}

impl Cache {
    async fn get(&self, client: &Client) -> Result<Arc<Fetched>, ApiError> {
        let mut cached = self.0.lock().await;
        if let Some(fetched) = cached.as_ref().filter(|fetched| Instant::now() < fetched.expires) {
            return Ok(Arc::clone(fetched));
        }
        let (overview, kept) = fetch_all(client).await?;
        let mut proposals = kept.readable;
        let too_large = kept.too_large;
        let powers = Powers::fetch(client).await?;
        proposals
            .sort_by_key(|(signed, status)| Reverse((status.is_open(), signed.proposal.expires)));
        let queries = u32::try_from(proposals.len() + too_large.len() + 3).unwrap_or(u32::MAX);
        let expires = Instant::now() + REUSE_PER_QUERY * queries;
        let fetched =
            Arc::new(Fetched { admins: overview.admins, powers, proposals, too_large, expires });
        *cached = Some(Arc::clone(&fetched));
        Ok(fetched)
    }
}

pub(super) async fn list_proposals(
    State(context): State<Arc<Context>>,
) -> Result<Json<Proposals>, ApiError> {
    let fetched = context.proposals.get(context.store.client()).await?;
    let consequences = fetched.powers.consequences();
    let headers = fetched.proposals.iter().map(|(signed, status)| header(signed, status));
    Ok(Json(Proposals {
        threshold: fetched.admins.needed,
        admins: fetched.admins.names.to_vec(),
        powers: PowersTable::of(&consequences),
        warnings: consequences.warnings,
        policies: fetched.powers.policies().map(|policy| ListedPolicy::new(policy).text).collect(),
        proposals: headers.collect(),
        too_large: fetched.too_large.clone(),
    }))
}

fn header(signed: &SignedProposal, status: &ProposalStatus) -> ProposalHeader {
    let proposal = &signed.proposal;
    let report = ProposalReport::new(signed, Some(status.clone()));
    ProposalHeader {
        id: proposal.id.to_string(),
        proposer: proposal.id.proposer.clone(),
        status: report.status_word(),
        expires: proposal.expires,
        titles: report.titles(),
        approved_by: report.approvers,
        withdrawn_by: signed.voters(AdminVerdict::Withdraw).0,
        approvals: proposal.needed(),
    }
}

pub(super) async fn get_proposal(
    State(context): State<Arc<Context>>,
    Query(OneProposal { id }): Query<OneProposal>,
) -> Result<Json<ProposalDetails>, ApiError> {
    let client = context.store.client();
    let fetched = context.proposals.get(client).await?;
    let found = fetched.proposals.iter().find(|(signed, _)| signed.proposal.id.to_string() == id);
    let (signed, status) = found.ok_or_else(|| ApiError::refused(CommandRefusal::NoProposal))?;
    let cluster = current_epoch(client).cluster();
    let Review { report, .. } =
        Review::new(signed.clone(), Some(status.clone()), cluster, Some(&fetched.powers));
    Ok(Json(ProposalDetails {
        diffs: signed.proposal.changes.iter().map(describe_change).collect(),
        afterwards: report.changed_powers().map(PowersTable::of),
        outcome: (*status != ProposalStatus::Open).then(|| report.outcome()),
        approve_command: report.approve_command(),
        warnings: report.warnings,
    }))
}
