//! Queries of the members, administrators, policies and proposals. Any client may send them.

use quorate_client::{Client, Error};
use quorate_message::proposal::KEPT_PROPOSALS;
use quorate_message::{
    Command, CommandRefusal, Overview, ProposalId, ProposalStatus, Response, SignedProposal,
};
use quorate_state::Protection;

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

/// Queries all proposals that the cluster keeps, open or closed.
pub async fn fetch_all(
    client: &Client,
) -> Result<(Overview, Vec<(SignedProposal, ProposalStatus)>), QueryError> {
    let (overview, mut kept) = (overview(client).await?, Vec::new());
    for (proposer, next) in overview.admins.names.iter().zip(&overview.next_serials) {
        for serial in next.saturating_sub(KEPT_PROPOSALS).max(1)..*next {
            let show = Command::Show(ProposalId { proposer: proposer.clone(), serial });
            let response = match client.command(&show).await? {
                // The proposer skipped the number, or has replaced the proposal meanwhile.
                Err(CommandRefusal::NoProposal) => continue,
                result => result.map_err(QueryError::Refused)?,
            };
            if let Response::Proposal(signed, status) = response {
                kept.push((signed, status));
            }
        }
    }
    Ok((overview, kept))
}
