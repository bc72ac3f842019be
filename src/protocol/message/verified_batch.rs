//! Types that tell whether the clients' signatures in a batch are valid (NC-5, OP-1).
//!
//! A batch arrives as an [`UnverifiedBatch`], but a backup accepts a proposal only with a
//! [`VerifiedBatch`]. There are two ways to obtain one:
//!
//! - [`super::Verifier::check`] verifies every signature, or its [parts](super::BatchPart) do.
//! - Enough other replicas accepted the batch ([`VerifiedBatch::checked_by_others`]).
//!
//! If the digest alone suffices, because a new-view or a certificate shows it,
//! [`UnverifiedBatch::without_check`] returns the batch without a check (NC-7).
//!
//! # Why shared signature checks are safe
//!
//! *A correct replica proposes or prepares a digest only if all requests in the batch are signed
//! by their clients.* Assume the opposite, and take the first correct replica that signed for a
//! batch with a forged request. It had one of four reasons:
//!
//! - It verified the signatures. By ID-3 they are valid for everybody.
//! - `W` other replicas accepted the batch for this view and number. One of them is correct and
//!   signed earlier, so this replica was not the first. That is why a replica's own vote does not
//!   count, and no replica counts twice.
//! - A new-view chose the digest. Then a prepared certificate of an earlier view exists, and a
//!   correct member of it signed earlier.
//! - It proposed the batch. Then it had verified the requests on arrival, or taken them from a
//!   batch that it accepted for one of these reasons.
//!
//! Each case is a contradiction. So every decided batch is genuine. The argument does not depend
//! on timing, or on which replicas check.

use super::batch::{Batch, BatchItem};
use super::command::{Command, MAX_COMMAND_SIGNATURES};
use super::drop_reason::DropReason;
use quorate_core::types::{Committee, Digest, Epoch, ReplicaId, Timestamp};
use quorate_pbft::{PrePrepare, Prepare, Signed, Verified};
use std::collections::BTreeSet;

/// The batch that came with a pre-prepare. Its digest matches.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Proposed {
    /// The null batch, which has no content.
    Null,
    /// The batch is within all limits and has no duplicate items. The clients' signatures are not
    /// verified yet.
    Unverified(UnverifiedBatch),
    /// The batch exceeds a limit or has a duplicate item. It is acceptable only if a new-view chose
    /// it, because it may then already be decided.
    Invalid(Batch, DropReason),
}

impl Proposed {
    /// The bytes of the batch.
    pub fn size(&self) -> usize {
        match self {
            Proposed::Null => 0,
            Proposed::Unverified(batch) => batch.size(),
            Proposed::Invalid(batch, _) => batch.size(),
        }
    }

    /// The batch without a check of signatures or limits; see [`UnverifiedBatch::without_check`].
    pub fn without_check(self) -> Option<Batch> {
        match self {
            Proposed::Null => None,
            Proposed::Unverified(batch) => Some(batch.without_check()),
            Proposed::Invalid(batch, _) => Some(batch),
        }
    }
}

/// A batch whose clients' signatures are not verified.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnverifiedBatch(Batch);

impl UnverifiedBatch {
    /// Called by the verifier for a batch within the limits.
    pub(super) fn within_limits(batch: Batch) -> UnverifiedBatch {
        UnverifiedBatch(batch)
    }

    /// The digest of the batch.
    pub fn digest(&self) -> Digest {
        self.0.digest()
    }

    /// The timestamp that the primary has proposed for the batch.
    pub fn time(&self) -> Timestamp {
        self.0.time()
    }

    /// The maximum number of signatures in the batch.
    pub fn signatures(&self) -> usize {
        let items = self.0.items();
        let has_command = |item: &&BatchItem| match item {
            BatchItem::Request(request) => {
                request.body.operations.iter().any(|operation| Command::is_one(operation))
            }
            BatchItem::NextKey(_) | BatchItem::TimerReport(_) => false,
        };
        items.len() + MAX_COMMAND_SIGNATURES * items.iter().filter(has_command).count()
    }

    /// The encoded size in bytes.
    pub fn size(&self) -> usize {
        self.0.size()
    }

    /// Whether the batch contains no items, and so carries only a timestamp.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The batch without a check of the signatures.
    ///
    /// Use this only if a new-view or a certificate names the batch's digest. Such a batch may
    /// already be decided, so a replica must not refuse it (NC-7).
    pub fn without_check(self) -> Batch {
        self.0
    }

    pub(super) fn items(&self) -> &[BatchItem] {
        self.0.items()
    }
}

/// A batch in which every request is signed by its client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VerifiedBatch(UnverifiedBatch);

impl VerifiedBatch {
    /// Called by the verifier after checking all signatures.
    pub(super) fn checked(batch: UnverifiedBatch) -> VerifiedBatch {
        VerifiedBatch(batch)
    }

    /// Treats a proposed batch as verified if `f + 1` replicas other than `own` have accepted it.
    /// At least one of them is correct, so the clients' signatures must be valid (OP-1).
    ///
    /// The pre-prepare shows that the primary has accepted the batch, and a matching prepare shows
    /// the same for a backup. Each replica counts once.
    pub fn checked_by_others<'a>(
        committee: Committee,
        own: ReplicaId,
        proposal: &Verified<Signed<PrePrepare>>,
        batch: &UnverifiedBatch,
        prepares: impl IntoIterator<Item = &'a Verified<Signed<Prepare>>>,
    ) -> Option<VerifiedBatch> {
        let PrePrepare { view, seq, digest, by } = proposal.body;
        let matching = prepares
            .into_iter()
            .map(|vote| &vote.body)
            .filter(|vote| vote.view == view && vote.seq == seq && vote.digest == digest);
        let accepted_by: BTreeSet<ReplicaId> = std::iter::once(by)
            .chain(matching.map(|vote| vote.by))
            .filter(|replica| *replica != own)
            .collect();
        let is_accepted = batch.digest() == digest && accepted_by.len() >= committee.weak_quorum();
        is_accepted.then(|| VerifiedBatch(batch.clone()))
    }

    /// The digest of the batch.
    pub fn digest(&self) -> Digest {
        self.0.digest()
    }

    /// Returns the batch as an `UnverifiedBatch`, so that it must be checked again before it is
    /// accepted.
    pub fn as_unverified(&self) -> &UnverifiedBatch {
        &self.0
    }

    pub fn into_batch(self) -> Batch {
        self.0.without_check()
    }
}

/// The result of checking a batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BatchVerdict {
    /// The epoch for which the signatures were checked.
    pub epoch: Epoch,
    /// The digest of the batch.
    pub digest: Digest,
    /// The batch, or the reason to refuse it.
    pub verdict: Result<VerifiedBatch, DropReason>,
}
