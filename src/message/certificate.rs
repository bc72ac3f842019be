//! Certificates: signatures of a quorum over the same body.
//!
//! A certificate stores the body once, and an [`Endorsement`] for each member. It has exactly as
//! many members as required, in strictly ascending order of replicas, so none counts twice.
//!
//! The fields are private. A certificate is either built here from verified votes, or decoded and
//! then checked by the [`super::Verifier`].

use super::bodies::{Checkpoint, Commit, PrePrepare, Prepare, Receipt, Signed};
use super::verified::Verified;
use bincode::{Decode, Encode};
use quorate_core::crypto::Signature;
use quorate_core::types::{ClientId, Committee, Digest, ReplicaId, RequestNumber, Seq, View};
use quorate_core::wire::List;
use std::collections::BTreeMap;

/// The signature of one member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct Endorsement {
    /// The member.
    pub by: ReplicaId,
    /// The signature.
    pub signature: Signature,
}

/// A pre-prepare and matching prepares of `Q - 1` backups (MS-3).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct PreparedCertificate {
    proposal: Signed<PrePrepare>,
    prepares: List<Endorsement>,
}

/// Matching commits of `Q` replicas, which decide a batch.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct CommitCertificate {
    view: View,
    seq: Seq,
    digest: Digest,
    commits: List<Endorsement>,
}

/// Matching checkpoints of `Q` replicas, which make the checkpoint stable.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct CheckpointCertificate {
    seq: Seq,
    digest: Digest,
    checkpoints: List<Endorsement>,
}

/// Matching receipts of `Q` replicas, which prove the result of an operation.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct ReceiptCertificate {
    client: ClientId,
    number: RequestNumber,
    seq: Seq,
    operation: Digest,
    result: Digest,
    receipts: List<Endorsement>,
}

/// The endorsements of the `needed` lowest replicas, one for each. None if there are too few.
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
        Some(Verified::new(PreparedCertificate { proposal, prepares }))
    }

    /// The view of the pre-prepare.
    pub fn view(&self) -> View {
        self.proposal.body.view
    }

    /// The sequence number.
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

    /// All signers: the primary and the backups.
    pub fn voters(&self) -> impl Iterator<Item = ReplicaId> {
        std::iter::once(self.proposal.body.by).chain(self.prepares.iter().map(|member| member.by))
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
    ) -> Option<Verified<CommitCertificate>> {
        let matching = commits
            .into_iter()
            .filter(|vote| {
                vote.body.view == view && vote.body.seq == seq && vote.body.digest == digest
            })
            .map(|vote| Endorsement { by: vote.body.by, signature: vote.signature });
        let commits = members(matching, committee.quorum())?;
        Some(Verified::new(CommitCertificate { view, seq, digest, commits }))
    }

    /// The view of the commits.
    pub fn view(&self) -> View {
        self.view
    }

    /// The sequence number.
    pub fn seq(&self) -> Seq {
        self.seq
    }

    /// The digest of the batch.
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// The endorsements of the members.
    pub fn commits(&self) -> &[Endorsement] {
        &self.commits
    }

    /// The commit that this member signed.
    pub fn commit_of(&self, member: &Endorsement) -> Commit {
        Commit { view: self.view, seq: self.seq, digest: self.digest, by: member.by }
    }

    /// All signers.
    pub fn voters(&self) -> impl Iterator<Item = ReplicaId> {
        self.commits.iter().map(|member| member.by)
    }
}

impl CheckpointCertificate {
    /// Builds a certificate from the checkpoints that match. None if there are too few.
    pub fn new<'a>(
        committee: Committee,
        seq: Seq,
        digest: Digest,
        votes: impl IntoIterator<Item = &'a Verified<Signed<Checkpoint>>>,
    ) -> Option<Verified<CheckpointCertificate>> {
        let matching = votes
            .into_iter()
            .filter(|vote| vote.body.seq == seq && vote.body.digest == digest)
            .map(|vote| Endorsement { by: vote.body.by, signature: vote.signature });
        let checkpoints = members(matching, committee.quorum())?;
        Some(Verified::new(CheckpointCertificate { seq, digest, checkpoints }))
    }

    /// The sequence number.
    pub fn seq(&self) -> Seq {
        self.seq
    }

    /// The digest of the state.
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// The endorsements of the members.
    pub fn checkpoints(&self) -> &[Endorsement] {
        &self.checkpoints
    }

    /// The checkpoint that this member signed.
    pub fn checkpoint_of(&self, member: &Endorsement) -> Checkpoint {
        Checkpoint { seq: self.seq, digest: self.digest, by: member.by }
    }

    /// All signers.
    pub fn voters(&self) -> impl Iterator<Item = ReplicaId> {
        self.checkpoints.iter().map(|member| member.by)
    }
}

impl ReceiptCertificate {
    /// Builds a certificate from the receipts that match `expected`. None if there are too few.
    pub fn new<'a>(
        committee: Committee,
        expected: &Receipt,
        receipts: impl IntoIterator<Item = &'a Verified<Signed<Receipt>>>,
    ) -> Option<Verified<ReceiptCertificate>> {
        let matching = receipts
            .into_iter()
            .filter(|receipt| receipt.body.has_equal_content(expected))
            .map(|receipt| Endorsement { by: receipt.body.by, signature: receipt.signature });
        let receipts = members(matching, committee.quorum())?;
        let Receipt { client, number, seq, operation, result, .. } = *expected;
        let certificate = ReceiptCertificate { client, number, seq, operation, result, receipts };
        Some(Verified::new(certificate))
    }

    /// The client of the operation.
    pub fn client(&self) -> ClientId {
        self.client
    }

    /// The number of the operation.
    pub fn number(&self) -> RequestNumber {
        self.number
    }

    /// The sequence number of the batch that contained it.
    pub fn seq(&self) -> Seq {
        self.seq
    }

    /// The digest of the operation and its session.
    pub fn operation(&self) -> Digest {
        self.operation
    }

    /// The digest of the result.
    pub fn result(&self) -> Digest {
        self.result
    }

    /// The endorsements of the members.
    pub fn receipts(&self) -> &[Endorsement] {
        &self.receipts
    }

    /// The receipt that this member signed.
    pub fn receipt_of(&self, member: &Endorsement) -> Receipt {
        let ReceiptCertificate { client, number, seq, operation, result, .. } = *self;
        Receipt { client, number, seq, operation, result, by: member.by }
    }

    /// All signers.
    pub fn voters(&self) -> impl Iterator<Item = ReplicaId> {
        self.receipts.iter().map(|member| member.by)
    }
}
