//! An administrator reads an existing proposal, and votes on it.

use super::{
    AdminKey, GovernanceError, Powers, ProposalReport, RefusedError, Submitter, checks, queries,
};
use quorate_config::ClusterFile;
use quorate_core::crypto::ClusterId;
use quorate_message::{AdminVerdict, ProposalId, ProposalStatus, SignedProposal};

/// A proposal from the cluster or from a file, with all warnings for its reader.
pub struct Review {
    pub signed: SignedProposal,
    pub report: ProposalReport,
    cluster: ClusterId,
}

impl Review {
    /// `powers` are the current ones, if they are known.
    pub fn new(
        signed: SignedProposal,
        status: Option<ProposalStatus>,
        cluster: ClusterId,
        powers: Option<&Powers>,
    ) -> Review {
        let mut report = ProposalReport::new(&signed, status).with_consequences(powers);
        let risk = checks::offline(&signed.proposal, false).err();
        report.warnings.extend(risk.map(|risk| risk.to_string()));
        Review { signed, report, cluster }
    }

    pub async fn fetch(
        submitter: &Submitter<'_>,
        id: &ProposalId,
    ) -> Result<Review, GovernanceError> {
        let (signed, status) = queries::fetch(submitter.client, id).await?;
        let cluster = submitter.config.cluster.id();
        if !status.is_open() {
            return Ok(Review::new(signed, Some(status), cluster, None));
        }
        let powers = Powers::fetch(submitter.client).await?;
        let warning = submitter.warn_of_outdated_clients(&signed.proposal).await;
        let mut review = Review::new(signed, Some(status), cluster, Some(&powers));
        review.report.warnings.extend(warning);
        Ok(review)
    }

    pub fn of_file(signed: SignedProposal, file: &ClusterFile) -> Review {
        let mut review = Review::new(signed, None, file.id(), None);
        if review.signed.proposal.admins != file.admins {
            review.report.warnings.push(
                "the administrators differ from the founding ones, so their names cannot be verified offline; \
                 the cluster executes the proposal only if they are its current ones"
                    .into(),
            );
        }
        review
    }

    /// Refuses a proposal that this key should not approve, and adds the warnings for its owner.
    pub fn for_approval(mut self, key: &AdminKey, force: bool) -> Result<Review, GovernanceError> {
        let proposal = &self.signed.proposal;
        let voter = key.name_in(&proposal.admins)?;
        let id = &proposal.id;
        if !self.report.is_open() {
            self.report = self.report.require_success()?;
        }
        if self.signed.voters(AdminVerdict::Withdraw).contains(voter) {
            return Err(RefusedError::Withdrawn(voter.clone()).into());
        }
        // An approval can be withdrawn only from an open proposal, and opening one needs its
        // proposer's signature. Without that, this voter could not take its approval back.
        if *voter != id.proposer && !self.report.approvers.contains(&id.proposer) {
            return Err(RefusedError::Unsigned.into());
        }
        if *voter != id.proposer && self.report.status.is_none() {
            self.report.warnings.push(format!(
                "an approval can be withdrawn only once the proposal is open in the cluster: sign only a \
                 file that you saved yourself with 'quorate proposal show {id} --save'"
            ));
        }
        checks::offline(proposal, force)?;
        Ok(self)
    }

    /// Adds a vote without sending it.
    pub fn sign(
        mut self,
        key: &AdminKey,
        verdict: AdminVerdict,
    ) -> Result<SignedProposal, GovernanceError> {
        key.name_in(&self.signed.proposal.admins)?;
        key.sign(|signer| self.signed.vote(verdict, &self.cluster, signer))?;
        Ok(self.signed)
    }

    /// Adds a vote, and sends it. Only an approval waits for a healthy cluster.
    pub async fn vote(
        self,
        submitter: &Submitter<'_>,
        key: &AdminKey,
        verdict: AdminVerdict,
        force: bool,
    ) -> Result<ProposalReport, GovernanceError> {
        if verdict == AdminVerdict::Approve {
            let is_executed = self.report.applied().is_some();
            checks::online(submitter, &self.signed.proposal, force || is_executed).await?;
        }
        let mut report = submitter.send_votes(self.sign(key, verdict)?).await?;
        report.warnings.extend(submitter.warn_of_outdated_clients(&report.proposal).await);
        match (verdict, report.applied()) {
            (AdminVerdict::Approve, _) => Ok(report.require_success()?),
            (AdminVerdict::Withdraw, Some(_)) => Err(RefusedError::AlreadyExecuted.into()),
            (AdminVerdict::Withdraw, None) => Ok(report),
        }
    }
}
