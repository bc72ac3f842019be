//! Sends votes to the cluster. Any client may submit them, even one that they revoke.

use super::error::KeyLossError;
use super::{GovernanceError, ProposalReport, RefusedError, checks};
use crate::health::OutdatedClients;
use quorate_client::internal::{ClientConfig, Survey};
use quorate_client::{Client, ClientBuilder, ConnectError, Error};
use quorate_core::name::Name;
use quorate_message::{
    AdminVerdict, Change, ChangeProposal, ClientChange, Command, CommandRefusal, CommandResult,
    ProposalStatus, Response, SignedProposal,
};
use quorate_state::Owner;
use std::time::Duration;

/// How often a command without a reply checks whether its client is still listed.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

const DEFAULT_SURVEY_TIMEOUT: Duration = Duration::from_secs(2);

/// A connected client, with the configuration from which it opens further connections.
pub struct Submitter<'a> {
    pub client: &'a Client,
    pub config: &'a ClientConfig,
    /// How long a replica may take to report its health.
    pub survey_timeout: Option<Duration>,
}

impl Submitter<'_> {
    /// Sends a proposal that [`Proposer::draft`](super::Proposer::draft) has just checked.
    pub async fn open(&self, signed: SignedProposal) -> Result<ProposalReport, GovernanceError> {
        Ok(self.send_votes(signed).await?.require_success()?)
    }

    /// Names the clients that a proposal to switch the protocol version would lock out. That is only
    /// a warning, because any client could otherwise block the switch.
    pub async fn warn_of_outdated_clients(&self, proposal: &ChangeProposal) -> Option<String> {
        let is_switch = |change: &Change| match change {
            Change::SetParameters { from, to } => from.protocol_version != to.protocol_version,
            _ => false,
        };
        if !proposal.changes.iter().any(is_switch) {
            return None;
        }
        let survey = self.survey().ok()?;
        let statuses = survey.statuses().await;
        OutdatedClients::find(&statuses, survey.epoch().committee()).warning()
    }

    /// Checks a proposal from a file, and sends its votes.
    pub async fn submit(
        &self,
        signed: SignedProposal,
        force: bool,
    ) -> Result<ProposalReport, GovernanceError> {
        let is_withdrawal = !signed.voters(AdminVerdict::Withdraw).is_empty();
        // A withdrawal must not wait for a healthy cluster, unless the file's approvals are enough.
        let is_enough = signed.proposal.has_enough(&signed.voters(AdminVerdict::Approve));
        if is_enough || !is_withdrawal {
            checks::online(self, &signed.proposal, force).await?;
        }
        let mut report = self.send_votes(signed).await?;
        report.warnings.extend(self.warn_of_outdated_clients(&report.proposal).await);
        let is_withdrawn = is_withdrawal && report.status == Some(ProposalStatus::Withdrawn);
        Ok(if is_withdrawn { report } else { report.require_success()? })
    }

    /// Revokes this client, which has this name (CM-6).
    pub async fn revoke_self(&self, name: Name) -> Result<(), GovernanceError> {
        self.send(Command::RevokeSelf(name)).await?.transpose()?;
        Ok(())
    }

    pub(super) async fn send_votes(
        &self,
        signed: SignedProposal,
    ) -> Result<ProposalReport, GovernanceError> {
        let proposal = signed.proposal.clone();
        let id = proposal.id.clone();
        let expires = proposal.expires;
        let is_withdrawal = !signed.voters(AdminVerdict::Withdraw).is_empty();
        let loss = self.expected_loss(&proposal).await.unwrap_or(KeyLossError::Unexplained);
        let reply = self.send(Command::Vote(signed)).await;
        match reply.map_err(|error| GovernanceError::Vote { id: id.clone(), error })? {
            Some(Ok(Response::Voted(standing))) => {
                Ok(ProposalReport::after_vote(proposal, standing))
            }
            Some(Ok(_)) => Err(Error::Unreadable.into()),
            Some(Err(CommandRefusal::WrongSerial { next })) if id.serial > next => {
                Err(RefusedError::NotOpenYet { id, next, expires, is_withdrawal }.into())
            }
            Some(Err(refusal)) => Err(refusal.into()),
            None => Err(GovernanceError::Unconfirmed { id, loss }),
        }
    }

    pub(super) fn survey(&self) -> Result<Survey, GovernanceError> {
        let timeout = self.survey_timeout.unwrap_or(DEFAULT_SURVEY_TIMEOUT);
        let builder = ClientBuilder::from_file(&self.config.path)?;
        Ok(Survey::new(builder, timeout).map_err(ConnectError::from)?)
    }

    /// Sends a command that may revoke this client or its keys. None if they have become invalid:
    /// replicas then close the connections without a reply, and only a new connection shows why.
    async fn send(&self, command: Command) -> Result<Option<CommandResult>, Error> {
        tokio::select! {
            result = self.client.command(&command) => result.map(Some),
            () = self.until_unauthorised() => Ok(None),
        }
    }

    /// A probe that cannot start is skipped, because the command may still get its reply.
    async fn until_unauthorised(&self) {
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            let Ok(builder) = ClientBuilder::from_file(&self.config.path) else { continue };
            let probe = match builder.timeout(PROBE_INTERVAL).connect().await {
                Ok(probe) => probe,
                Err(ConnectError::NotListed) => return,
                Err(_) => continue,
            };
            let result = probe.clients().await;
            probe.close().await;
            if matches!(result, Err(Error::NotAuthorised(_))) {
                return;
            }
        }
    }

    /// How executing the proposal would invalidate the keys of this client.
    async fn expected_loss(&self, proposal: &ChangeProposal) -> Option<KeyLossError> {
        let may_invalidate = |change: &Change| {
            matches!(
                change,
                Change::RemoveAdmin(_)
                    | Change::Client(ClientChange::Revoke { .. } | ClientChange::Rotate { .. })
            )
        };
        proposal.changes.iter().find(|change| may_invalidate(change))?;
        let record = self.client.own_record().await.ok()??;
        let is_own = |name: &Name| *record.name == *name.as_str().as_bytes();
        let revoked = || Some(KeyLossError::Revoked(record.name.clone()));
        proposal.changes.iter().find_map(|change| match change {
            Change::RemoveAdmin(party) if record.owner == Owner::Party(party.clone()) => revoked(),
            Change::Client(ClientChange::Revoke { name, .. }) if is_own(name) => revoked(),
            Change::Client(ClientChange::Rotate { request, .. }) if is_own(&request.name) => {
                Some(KeyLossError::Rotated(request.name.clone()))
            }
            _ => None,
        })
    }
}
