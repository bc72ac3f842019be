//! Certificates: signatures of a quorum over the same body.
//!
//! A certificate stores the body once, and an [`Endorsement`] for each member. It has exactly as
//! many members as required, in strictly ascending order of replicas, so none counts twice.
//!
//! The fields are private. A certificate is either built here from verified votes, or decoded and
//! then checked by [`Verified::check`].

use super::checks::ensure;
use super::{
    Checkpoint, Commit, EpochContext, MessageError, PrePrepare, Prepare, Signable, Signed, Verified,
};
use bincode::{Decode, Encode};
use quorate_core::crypto::Signature;
use quorate_core::types::{Committee, Digest, ReplicaId, Seq, View};
use quorate_core::wire::List;
use std::collections::BTreeMap;

/// The signature of one member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct Endorsement {
    /// The member.
    pub by: ReplicaId,
    /// Its signature of the certificate's body.
    pub signature: Signature,
}

/// A pre-prepare and the matching prepares of enough backups to form a quorum together with the
/// primary (MS-3).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct PreparedCertificate {
    proposal: Signed<PrePrepare>,
    prepares: List<Endorsement>,
}

/// The statement on which all signers of a [`Certificate`] agree. It consists of all fields of the
/// signed body except the author.
pub trait Claim: Copy {
    /// The body that each replica signs.
    type Body: Signable<Context: AsRef<EpochContext>> + PartialEq;

    /// The body that this replica signs to endorse the claim.
    fn body_of(self, by: ReplicaId) -> Self::Body;

    /// The replica that signs this body.
    fn author_of(body: &Self::Body) -> ReplicaId;

    /// Checks the rules that apply only once a quorum has signed the claim.
    fn check(self, _: &EpochContext) -> Result<(), MessageError> {
        Ok(())
    }
}

/// The signatures of a quorum of replicas for the same claim.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct Certificate<C> {
    claim: C,
    endorsements: List<Endorsement>,
}

/// Matching commits of a quorum of replicas, which decide a batch.
pub type CommitCertificate = Certificate<CommitClaim>;

/// Matching checkpoints of a quorum of replicas, which prove the digest of the state.
pub type CheckpointCertificate = Certificate<CheckpointClaim>;

/// A [`Commit`] without its author.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Encode, Decode)]
pub struct CommitClaim {
    view: View,
    seq: Seq,
    digest: Digest,
}

impl Claim for CommitClaim {
    type Body = Commit;

    fn body_of(self, by: ReplicaId) -> Commit {
        Commit { view: self.view, seq: self.seq, digest: self.digest, by }
    }

    fn author_of(body: &Commit) -> ReplicaId {
        body.by
    }
}

/// A [`Checkpoint`] without its author.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Encode, Decode)]
pub struct CheckpointClaim {
    seq: Seq,
    digest: Digest,
}

impl Claim for CheckpointClaim {
    type Body = Checkpoint;

    fn body_of(self, by: ReplicaId) -> Checkpoint {
        Checkpoint { seq: self.seq, digest: self.digest, by }
    }

    fn author_of(body: &Checkpoint) -> ReplicaId {
        body.by
    }

    /// A single replica whose state has diverged may sign a wrong digest. But if a quorum certifies
    /// another final state for the epoch than the proven one, the former members are forging
    /// history (EP-9).
    fn check(self, epoch: &EpochContext) -> Result<(), MessageError> {
        let agrees = |(seq, digest)| seq != self.seq || digest == self.digest;
        ensure(epoch.proven_end.is_none_or(agrees), MessageError::ContradictsProvenEnd)
    }
}

/// Picks one endorsement from each of the `needed` replicas with the lowest IDs. Returns `None` if
/// too few distinct replicas have signed.
fn members(
    endorsements: impl IntoIterator<Item = Endorsement>,
    needed: usize,
) -> Option<List<Endorsement>> {
    let distinct: BTreeMap<ReplicaId, Endorsement> =
        endorsements.into_iter().map(|endorsement| (endorsement.by, endorsement)).collect();
    let chosen: List<Endorsement> = distinct.into_values().take(needed).collect();
    (chosen.len() == needed).then_some(chosen)
}

impl PreparedCertificate {
    /// Builds a certificate from a pre-prepare and the prepares that match it. None if there are
    /// too few.
    pub fn new<'a>(
        committee: Committee,
        proposal: &Verified<Signed<PrePrepare>>,
        prepares: impl IntoIterator<Item = &'a Verified<Signed<Prepare>>>,
    ) -> Option<Verified<PreparedCertificate>> {
        let body = &proposal.body;

        // The pre-prepare is the primary's vote, so a prepare of the primary does not count.
        let matching = prepares
            .into_iter()
            .filter(|vote| {
                vote.body.view == body.view
                    && vote.body.seq == body.seq
                    && vote.body.digest == body.digest
                    && vote.body.by != body.by
            })
            .map(|vote| Endorsement { by: vote.body.by, signature: vote.signature });
        let prepares = members(matching, committee.quorum() - 1)?;
        let proposal = Signed::clone(proposal);
        Some(Verified(PreparedCertificate { proposal, prepares }))
    }

    /// The reverse of [`PreparedCertificate::signatures`]. Like a decoded certificate, the result
    /// is not verified. None without a signature of the primary.
    pub fn from_signatures(
        proposal: PrePrepare,
        mut signatures: Vec<Endorsement>,
    ) -> Option<PreparedCertificate> {
        let primary = signatures.iter().position(|member| member.by == proposal.by)?;
        let proposal = Signed { body: proposal, signature: signatures.remove(primary).signature };
        Some(PreparedCertificate { proposal, prepares: signatures.into() })
    }

    /// The view of the pre-prepare.
    pub fn view(&self) -> View {
        self.proposal.body.view
    }

    /// The sequence number of the batch.
    pub fn seq(&self) -> Seq {
        self.proposal.body.seq
    }

    /// The digest of the batch.
    pub fn digest(&self) -> Digest {
        self.proposal.body.digest
    }

    /// The pre-prepare.
    pub fn proposal(&self) -> &Signed<PrePrepare> {
        &self.proposal
    }

    /// The endorsements of the backups.
    pub fn prepares(&self) -> &[Endorsement] {
        &self.prepares
    }

    /// The prepare that this member signed.
    pub fn prepare_of(&self, member: &Endorsement) -> Prepare {
        let PrePrepare { view, seq, digest, .. } = self.proposal.body;
        Prepare { view, seq, digest, by: member.by }
    }

    /// The signature of the pre-prepare, and those of the prepares.
    pub fn signatures(&self) -> impl Iterator<Item = Endorsement> {
        let primary = Endorsement { by: self.proposal.body.by, signature: self.proposal.signature };
        std::iter::once(primary).chain(self.prepares.iter().copied())
    }

    /// All signers: the primary and the backups.
    pub fn voters(&self) -> impl Iterator<Item = ReplicaId> {
        self.signatures().map(|member| member.by)
    }
}

impl<C: Claim> Certificate<C> {
    /// Builds a certificate from the bodies that match the claim. None if there are too few.
    pub fn from_matching<'a>(
        committee: Committee,
        claim: C,
        signed: impl IntoIterator<Item = &'a Verified<Signed<C::Body>>>,
    ) -> Option<Verified<Self>>
    where
        C::Body: 'a,
    {
        let matching = signed.into_iter().filter_map(|signed| {
            let by = C::author_of(&signed.body);
            let endorsement = Endorsement { by, signature: signed.signature };
            (signed.body == claim.body_of(by)).then_some(endorsement)
        });
        let endorsements = members(matching, committee.quorum())?;
        Some(Verified(Certificate { claim, endorsements }))
    }

    /// What all members have signed.
    pub fn claim(&self) -> C {
        self.claim
    }

    /// The signatures, in ascending order of replicas.
    pub fn endorsements(&self) -> &[Endorsement] {
        &self.endorsements
    }

    /// The body that this member signed.
    pub fn body_of(&self, member: &Endorsement) -> C::Body {
        self.claim.body_of(member.by)
    }

    /// All signers.
    pub fn voters(&self) -> impl Iterator<Item = ReplicaId> {
        self.endorsements.iter().map(|member| member.by)
    }
}

impl CommitCertificate {
    /// Builds a certificate from the commits that match. None if there are too few.
    pub fn new<'a>(
        committee: Committee,
        view: View,
        seq: Seq,
        digest: Digest,
        commits: impl IntoIterator<Item = &'a Verified<Signed<Commit>>>,
    ) -> Option<Verified<Self>> {
        Self::from_matching(committee, CommitClaim { view, seq, digest }, commits)
    }

    /// The view in which the batch was decided.
    pub fn view(&self) -> View {
        self.claim.view
    }

    /// The sequence number of the batch.
    pub fn seq(&self) -> Seq {
        self.claim.seq
    }

    /// The digest of the batch.
    pub fn digest(&self) -> Digest {
        self.claim.digest
    }
}

impl CheckpointCertificate {
    /// Builds a certificate from the checkpoints that match. None if there are too few.
    pub fn new<'a>(
        committee: Committee,
        seq: Seq,
        digest: Digest,
        votes: impl IntoIterator<Item = &'a Verified<Signed<Checkpoint>>>,
    ) -> Option<Verified<Self>> {
        Self::from_matching(committee, CheckpointClaim { seq, digest }, votes)
    }

    /// The last executed sequence number.
    pub fn seq(&self) -> Seq {
        self.claim.seq
    }

    /// The digest of the state.
    pub fn digest(&self) -> Digest {
        self.claim.digest
    }
}
