//! Queries of the members, administrators, policies and proposals. Any client may send them.

use quorate_client::{Client, Error};
use quorate_message::proposal::KEPT_PROPOSALS;
use quorate_message::{
    Command, CommandRefusal, Overview, ProposalId, ProposalStatus, Response, SignedProposal,
};
use quorate_state::Protection;
use serde::Serialize;

#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    #[error(transparent)]
    Client(#[from] Error),
    #[error(transparent)]
    Refused(#[from] CommandRefusal),
}

/// Sends a command that changes nothing.
async fn query(client: &Client, command: Command) -> Result<Response, QueryError> {
    let unanswered = |error| match error {
        Error::Unknown { declined: None, missing } => Error::NoQuorum { missing },
        error => error,
    };
    client.command(&command).await.map_err(unanswered)?.map_err(QueryError::Refused)
}

/// Queries the current members and administrators. This needs no admin key.
pub async fn overview(client: &Client) -> Result<Overview, QueryError> {
    match query(client, Command::Overview).await? {
        Response::Overview(overview) => Ok(*overview),
        _ => Err(Error::Unreadable.into()),
    }
}

/// Queries all policies, in the order of their prefixes.
pub async fn policies(client: &Client) -> Result<Vec<Protection>, QueryError> {
    match query(client, Command::Policies).await? {
        Response::Policies(policies) => Ok(policies.0),
        _ => Err(Error::Unreadable.into()),
    }
}

pub(super) async fn fetch(
    client: &Client,
    id: &ProposalId,
) -> Result<(SignedProposal, ProposalStatus), QueryError> {
    match query(client, Command::Show(id.clone())).await? {
        Response::Proposal(signed, status) => Ok((signed, status)),
        _ => Err(Error::Unreadable.into()),
    }
}

/// All proposals that the cluster keeps, open or closed.
#[derive(Debug, Default)]
pub struct KeptProposals {
    pub readable: Vec<(SignedProposal, ProposalStatus)>,
    pub too_large: Vec<OversizedProposal>,
}

/// A proposal that does not fit into a result.
#[derive(Clone, Debug, Serialize)]
pub struct OversizedProposal {
    pub id: String,
    pub is_open: bool,
    /// Its size, and how to raise the limit.
    pub problem: String,
}

/// Queries all proposals that the cluster keeps.
pub async fn fetch_all(client: &Client) -> Result<(Overview, KeptProposals), QueryError> {
    let overview = overview(client).await?;
    let mut kept = KeptProposals::default();
    for (proposer, next) in overview.admins.names.iter().zip(&overview.next_serials) {
        for serial in next.saturating_sub(KEPT_PROPOSALS).max(1)..*next {
            let id = ProposalId { proposer: proposer.clone(), serial };
            match client.command(&Command::Show(id.clone())).await? {
                Ok(Response::Proposal(signed, status)) => kept.readable.push((signed, status)),
                Ok(_) => return Err(Error::Unreadable.into()),
                // The proposer skipped the number, or has replaced the proposal meanwhile.
                Err(CommandRefusal::NoProposal) => {}
                // One party's proposal must not hide those of the others.
                Err(refusal @ CommandRefusal::ProposalTooLarge { is_open, .. }) => {
                    let problem = refusal.to_string();
                    kept.too_large.push(OversizedProposal { id: id.to_string(), is_open, problem });
                }
                Err(refusal) => return Err(refusal.into()),
            }
        }
    }
    Ok((overview, kept))
}
