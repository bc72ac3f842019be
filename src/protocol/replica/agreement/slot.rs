//! A slot: the proposal and the votes for one number in the current view.
//!
//! Whether the slot is prepared or committed is computed from these, never stored.

use super::tally::Tally;
use quorate_core::types::{Committee, Digest, Instant, ReplicaId, Seq, Timestamp, View};
use quorate_message::{
    Batch, Commit, CommitCertificate, PrePrepare, Prepare, PreparedCertificate, Signed,
    UnverifiedBatch, Verified, VerifiedBatch,
};
use std::collections::BTreeSet;

/// A proposal that this replica has not accepted yet (NC-5, NC-6).
///
/// Its batch still needs a signature check, or its time is far from this replica's clock. Votes
/// of `W` other replicas make up for both.
#[derive(Clone, Debug)]
pub(crate) struct UnacceptedProposal {
    pub(crate) proposal: Verified<Signed<PrePrepare>>,
    pub(crate) body: BatchState,
    /// When the proposal arrived.
    pub(crate) since: Instant,
}

/// A proposed batch and the progress of its signature check.
#[derive(Clone, Debug)]
pub(crate) enum BatchState {
    /// The check has not started.
    Unverified(UnverifiedBatch),
    /// The check is running.
    Checking(UnverifiedBatch),
    /// All signatures are valid.
    Verified(VerifiedBatch),
}

impl BatchState {
    pub(crate) fn digest(&self) -> Digest {
        match self {
            BatchState::Unverified(batch) | BatchState::Checking(batch) => batch.digest(),
            BatchState::Verified(batch) => batch.digest(),
        }
    }

    pub(crate) fn time(&self) -> Timestamp {
        match self {
            BatchState::Unverified(batch) | BatchState::Checking(batch) => batch.time(),
            BatchState::Verified(batch) => batch.time(),
        }
    }

    pub(crate) fn size(&self) -> usize {
        match self {
            BatchState::Unverified(batch) | BatchState::Checking(batch) => batch.size(),
            BatchState::Verified(batch) => batch.size(),
        }
    }

    /// The batch, for uses that need no signature check because a certificate names its digest.
    pub(crate) fn exempt(self) -> Batch {
        match self {
            BatchState::Unverified(batch) | BatchState::Checking(batch) => batch.exempt(),
            BatchState::Verified(batch) => batch.into_batch(),
        }
    }
}

/// The proposal and the votes for one number in the current view.
#[derive(Clone, Debug)]
pub(crate) struct Slot {
    /// The accepted proposal.
    pub(crate) proposal: Option<Verified<Signed<PrePrepare>>>,
    /// A proposal that is not accepted yet.
    pub(crate) unaccepted: Option<UnacceptedProposal>,
    /// A proposal with an invalid batch. Together with another one, it is evidence against the
    /// primary.
    pub(crate) rejected: Option<Verified<Signed<PrePrepare>>>,
    pub(crate) prepares: Tally<Prepare>,
    pub(crate) commits: Tally<Commit>,
    /// This replica has sent no proposal or vote for the number after this time.
    pub(crate) voted_at: Instant,
    /// When the proposal was accepted.
    pub(crate) accepted_at: Option<Instant>,
    /// Whether this replica has sent its proposal to a voter for another one.
    pub(crate) conflict_shown: bool,
}

impl Slot {
    pub(crate) fn new(now: Instant) -> Slot {
        Slot {
            proposal: None,
            unaccepted: None,
            rejected: None,
            prepares: Tally::default(),
            commits: Tally::default(),
            voted_at: now,
            accepted_at: None,
            conflict_shown: false,
        }
    }

    /// The digest of the accepted proposal.
    pub(crate) fn digest(&self) -> Option<Digest> {
        self.proposal.as_ref().map(|proposal| proposal.body.digest)
    }

    /// When a proposal was accepted, or else arrived.
    pub(crate) fn proposed(&self) -> Option<Instant> {
        self.accepted_at.or_else(|| self.unaccepted.as_ref().map(|unaccepted| unaccepted.since))
    }

    /// Whether a quorum has voted for the accepted proposal: the primary by its pre-prepare, and
    /// the others by their prepares (MS-3).
    pub(crate) fn is_prepared(&self, committee: Committee) -> bool {
        self.proposal.as_ref().is_some_and(|proposal| {
            let primary = proposal.body.by;
            let prepares = self.prepares.matching(proposal.body.digest);
            prepares.filter(|vote| vote.body.by != primary).count() >= committee.quorum() - 1
        })
    }

    /// The prepared certificate, if the slot is prepared.
    pub(crate) fn prepared(&self, committee: Committee) -> Option<Verified<PreparedCertificate>> {
        let proposal = self.proposal.as_ref()?;
        let matching = self.prepares.matching(proposal.body.digest);
        PreparedCertificate::new(committee, proposal, matching)
    }

    /// The commit certificate, if a quorum of commits match. They may be for another batch than the
    /// one that a faulty primary has shown this replica.
    pub(crate) fn committed(
        &self,
        committee: Committee,
        view: View,
        seq: Seq,
    ) -> Option<Verified<CommitCertificate>> {
        if self.commits.held() < committee.quorum() {
            return None;
        }
        self.commits.digests().find_map(|digest| {
            let matching = self.commits.matching(digest);
            CommitCertificate::new(committee, view, seq, digest, matching)
        })
    }

    /// Returns the replicas that voted for a proposal that is not here. None if this replica has
    /// accepted a proposal for the number.
    pub(crate) fn voters_for_missing_proposal(&self) -> BTreeSet<ReplicaId> {
        if self.proposal.is_some() {
            return BTreeSet::new();
        }
        let received = self.unaccepted.as_ref().map(|unaccepted| unaccepted.body.digest());
        self.prepares.voters_except(received).chain(self.commits.voters_except(received)).collect()
    }

    /// Returns the batch of a pending proposal, for a digest that a certificate names.
    pub(crate) fn unaccepted_batch(&self, digest: Digest) -> Option<Batch> {
        let body = &self.unaccepted.as_ref()?.body;
        (body.digest() == digest).then(|| body.clone().exempt())
    }

    /// Returns the pending batch as genuine if `W` other replicas voted for its proposal (OP-1).
    pub(crate) fn checked_by_others(
        &self,
        committee: Committee,
        own: ReplicaId,
    ) -> Option<VerifiedBatch> {
        let UnacceptedProposal { proposal, body, .. } = self.unaccepted.as_ref()?;
        let votes = self.prepares.matching(proposal.body.digest);
        let checked = |batch: &UnverifiedBatch| {
            VerifiedBatch::checked_by_others(committee, own, proposal, batch, votes)
        };
        match body {
            BatchState::Unverified(batch) | BatchState::Checking(batch) => checked(batch),
            // The signatures are good, so the votes are needed for the proposed time.
            BatchState::Verified(batch) => checked(&batch.as_unverified()),
        }
    }
}

#[cfg(feature = "testing")]
mod audit {
    use super::*;
    use quorate_core::audit::{Audit, Audited};
    use quorate_core::fields;

    impl Audited for Slot {
        fn audit(&self, audit: &mut Audit) {
            fields!(audit, self => Slot {
                audited: prepares, commits;
                single: proposal, unaccepted, rejected;
                fixed: voted_at, accepted_at, conflict_shown;
            });
        }
    }
}
