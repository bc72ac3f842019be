//! Drafts and signs new proposals.

use super::{
    AdminKey, ArgumentError, GovernanceError, Planner, RefusedError, Submitter, checks, overview,
};
use quorate_client::Client;
use quorate_core::name::Name;
use quorate_core::types::{Span, Timestamp};
use quorate_core::wire;
use quorate_message::command::MAX_COMMAND_BYTES;
use quorate_message::proposal::KEPT_PROPOSALS;
use quorate_message::{
    AdminVerdict, Change, ChangeProposal, Command, ProposalId, Response, SignedProposal,
};

/// Room in a command for the votes of all administrators.
const VOTES_BYTES: usize = 2 << 10;

/// The administrator who proposes a change.
pub struct Proposer {
    /// Its key, followed by those of other administrators who approve immediately.
    pub keys: Vec<AdminKey>,
    /// Its name, if its key is on another machine.
    pub name: Option<Name>,
    pub lifetime: Span,
    /// Skips the checks that an operator may override.
    pub force: bool,
}

impl Proposer {
    /// Builds a proposal with the planned changes, checks it, and signs it with all keys. Sends no
    /// vote.
    pub async fn draft(
        &self,
        submitter: &Submitter<'_>,
        plan: impl FnOnce(Planner<'_>) -> Result<Vec<Change>, GovernanceError>,
    ) -> Result<SignedProposal, GovernanceError> {
        let overview = &overview(submitter.client).await?;
        let file = &submitter.config.cluster;
        let admins = &overview.admins;
        let name = self.keys.first().map(|key| key.name_in(admins)).transpose()?;
        let index = name
            .or(self.name.as_ref())
            .and_then(|name| admins.position(name))
            .ok_or(ArgumentError::UnknownProposer)?;
        let proposer = &admins.names[index];
        let proposal = ChangeProposal {
            id: ProposalId { proposer: proposer.clone(), serial: overview.next_serials[index] },
            expires: Timestamp(overview.time.0.saturating_add(self.lifetime.0)),
            admins: admins.clone(),
            basis: overview.basis,
            changes: plan(Planner { overview, file, proposer })?.into(),
        };
        if proposal.has_too_many_changes() {
            return Err(ArgumentError::TooManyChanges.into());
        }
        if wire::size(&proposal) + VOTES_BYTES > MAX_COMMAND_BYTES {
            return Err(ArgumentError::TooLarge.into());
        }
        self.require_room(submitter.client, &proposal.id).await?;
        checks::online(submitter, &proposal, self.force).await?;
        let mut signed = SignedProposal::new(proposal);
        for key in &self.keys {
            key.name_in(admins)?;
            key.sign(|signer| signed.vote(AdminVerdict::Approve, &file.id(), signer))?;
        }
        Ok(signed)
    }

    /// Refuses a proposal that would take the place of an open one (GV-3).
    async fn require_room(&self, client: &Client, new: &ProposalId) -> Result<(), GovernanceError> {
        let old = ProposalId { serial: new.serial.saturating_sub(KEPT_PROPOSALS), ..new.clone() };
        if self.force || old.serial == 0 {
            return Ok(());
        }
        // The number may have been skipped, and the client's debt must not block a revocation
        // (GV-6).
        let shown = client.command(&Command::Show(old.clone())).await?;
        if matches!(shown, Ok(Response::Proposal(_, status)) if status.is_open()) {
            return Err(RefusedError::DropsOpenProposal(old).into());
        }
        Ok(())
    }
}
