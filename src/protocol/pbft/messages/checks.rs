//! What makes a message valid, whatever the state of the replica that receives it.
//!
//! Each check collects the signatures that it meets, and [`super::Verified::check`] then verifies
//! them together.

use super::{
    Certificate, Checkable, Checkpoint, Claim, Commit, Endorsement, MessageError, NewView,
    PrePrepare, Prepare, PreparedCertificate, Signable, Signed, ViewChange, Vote,
};
use crate::new_view;
use quorate_core::crypto::{Check, PublicKey, SigningDomain};
use quorate_core::types::{Committee, Digest, ReplicaId, Seq, View};
use std::collections::BTreeMap;

type Verdict = Result<(), MessageError>;

/// All that the checks need to know about an epoch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EpochContext {
    /// The members, and which of them is the primary of each view.
    pub committee: Committee,
    /// The key with which each member signs its votes.
    pub voting_keys: BTreeMap<ReplicaId, PublicKey>,
    /// The id of the epoch, which each signature covers.
    pub domain: SigningDomain,
    /// The checkpoint from which the epoch starts.
    pub start: Seq,
    /// How many numbers above its stable checkpoint a replica votes on.
    pub window: u64,
    /// The distance between checkpoints. It is unknown in an epoch with a newer protocol version
    /// than ours, which may take its checkpoints at other numbers (EP-22).
    pub checkpoint_interval: Option<u64>,
    /// The number and state digest of the last checkpoint, if we hold a proof that the epoch has
    /// ended there. It is `None` for an epoch that is still running.
    pub proven_end: Option<(Seq, Digest)>,
}

/// The rules of one kind of message.
pub(super) trait Rules {
    fn rules(&self, epoch: &EpochContext, signatures: &mut Vec<Check>) -> Verdict;
}

impl Rules for PrePrepare {
    fn rules(&self, epoch: &EpochContext, _: &mut Vec<Check>) -> Verdict {
        require_place(self.view, self.seq)?;
        epoch.require_primary(self.by, self.view)
    }
}

impl Rules for Prepare {
    fn rules(&self, epoch: &EpochContext, _: &mut Vec<Check>) -> Verdict {
        epoch.require_in_epoch(self.seq)?;
        require_place(self.view, self.seq)?;
        // The pre-prepare is already the primary's vote. If it could also send a prepare, the
        // primary would count twice towards the quorum.
        match epoch.require_primary(self.by, self.view) {
            Ok(()) => Err(MessageError::WrongRole),
            Err(_) => Ok(()),
        }
    }
}

impl Rules for Commit {
    fn rules(&self, epoch: &EpochContext, _: &mut Vec<Check>) -> Verdict {
        epoch.require_in_epoch(self.seq)?;
        require_place(self.view, self.seq)
    }
}

impl Rules for Checkpoint {
    fn rules(&self, epoch: &EpochContext, _: &mut Vec<Check>) -> Verdict {
        epoch.require_in_epoch(self.seq)?;
        require_place(View::FIRST, self.seq)?;

        ensure(epoch.may_be_checkpoint(self.seq), MessageError::OutOfRange)
    }
}

impl Rules for ViewChange {
    fn rules(&self, epoch: &EpochContext, signatures: &mut Vec<Check>) -> Verdict {
        require_view(self.view)?;
        // A correct replica prepares only within its window, so it never has more certificates than
        // that. Rejecting longer lists bounds the signatures that we must verify.
        if self.view == View::FIRST || self.prepared.len() as u64 > epoch.window {
            return Err(MessageError::BadViewChange);
        }
        if let Some(certificate) = &self.stable {
            certificate.check(epoch, signatures)?;
        }
        let mut previous = self.stable_seq(epoch.start);
        let end = previous.plus(epoch.window);
        for certificate in &self.prepared {
            // The new view fills each gap below the highest certificate with a null batch, so a
            // sequence number far beyond the window would make the new-view message huge.
            let is_in_order = previous < certificate.seq() && certificate.seq() <= end;

            // A view-change may contain only certificates from views before the one that it asks
            // for.
            let is_earlier = certificate.view() < self.view;
            if !is_in_order || !is_earlier {
                return Err(MessageError::BadViewChange);
            }
            certificate.check(epoch, signatures)?;
            previous = certificate.seq();
        }
        Ok(())
    }
}

impl Rules for NewView {
    fn rules(&self, epoch: &EpochContext, signatures: &mut Vec<Check>) -> Verdict {
        require_view(self.view)?;
        if self.view == View::FIRST {
            return Err(MessageError::BadNewView);
        }
        epoch.require_primary(self.by, self.view)?;
        // We check the view-changes first, because the work of computing the expected pre-prepares
        // is bounded only if the view-changes are valid.
        self.check_view_changes(epoch, signatures)?;
        self.check_pre_prepares(epoch, signatures)
    }
}

impl NewView {
    /// Requires valid view-changes of a quorum of distinct replicas, all for this view.
    fn check_view_changes(&self, epoch: &EpochContext, signatures: &mut Vec<Check>) -> Verdict {
        // With fewer view-changes than a quorum, or with two from one replica, the primary could
        // leave out all correct replicas that have committed a decided batch.
        let is_quorum = self.view_changes.len() == epoch.committee.quorum();
        let are_distinct =
            self.view_changes.windows(2).all(|pair| pair[0].body.by < pair[1].body.by);
        ensure(is_quorum && are_distinct, MessageError::BadNewView)?;

        // A view-change for an earlier view would lack the certificates of any batches that its
        // author has committed since signing it.
        let are_current = self.view_changes.iter().all(|change| change.body.view == self.view);
        ensure(are_current, MessageError::BadNewView)?;

        self.view_changes.iter().try_for_each(|change| change.check(epoch, signatures))
    }

    /// Requires exactly the pre-prepares that follow from the view-changes (VC-11). The primary may
    /// choose which view-changes form its quorum, but they then determine the batches.
    fn check_pre_prepares(&self, epoch: &EpochContext, signatures: &mut Vec<Check>) -> Verdict {
        let view_changes = self.view_changes.iter().map(|change| &change.body);
        let expected = new_view::choose(epoch.start, view_changes)
            .chosen
            .into_iter()
            .map(|(seq, digest)| PrePrepare { view: self.view, seq, digest, by: self.by });
        let proposed = self.pre_prepares.iter().map(|proposal| proposal.body);
        ensure(proposed.eq(expected), MessageError::BadNewView)?;

        self.pre_prepares.iter().try_for_each(|proposal| proposal.check(epoch, signatures))
    }
}

impl Checkable for PreparedCertificate {
    type Context = EpochContext;
    type Error = MessageError;

    fn check(&self, epoch: &EpochContext, signatures: &mut Vec<Check>) -> Verdict {
        require_members(self.prepares(), epoch.committee.quorum() - 1)?;
        self.proposal().check(epoch, signatures)?;
        for member in self.prepares() {
            let vote = Signed { body: self.prepare_of(member), signature: member.signature };
            vote.body.rules(epoch, signatures).map_err(|_| MessageError::BadCertificate)?;
            signatures.push(epoch.signature_of(&vote)?);
        }
        Ok(())
    }
}

impl<C: Claim> Checkable for Certificate<C> {
    type Context = <C::Body as Signable>::Context;
    type Error = <C::Body as Signable>::Error;

    fn check(
        &self,
        context: &Self::Context,
        signatures: &mut Vec<Check>,
    ) -> Result<(), Self::Error> {
        let epoch = context.as_ref();
        require_members(self.endorsements(), epoch.committee.quorum())?;
        for member in self.endorsements() {
            let vote = Signed { body: self.body_of(member), signature: member.signature };
            vote.check(context, signatures)?;
        }
        Ok(self.claim().check(epoch)?)
    }
}

/// Requires exactly `needed` members in strictly ascending order.
///
/// The order rules out that one replica counts twice. The exact count bounds the signatures that a
/// certificate can make us check.
fn require_members(members: &[Endorsement], needed: usize) -> Verdict {
    let ordered = members.windows(2).all(|pair| pair[0].by < pair[1].by);
    ensure(members.len() == needed && ordered, MessageError::BadCertificate)
}

impl EpochContext {
    /// The signature of a vote, with the key and the statement for which it must be valid.
    pub(super) fn signature_of(&self, vote: &Signed<impl Vote>) -> Result<Check, MessageError> {
        let key = *self.voting_keys.get(&vote.body.by()).ok_or(MessageError::UnknownAuthor)?;
        Ok(Check { key, statement: vote.body.statement(self.domain), signature: vote.signature })
    }

    /// Rejects a sequence number beyond the proven end of this epoch. Removed replicas may have
    /// kept their voting keys, and could otherwise extend the history of an epoch that has ended
    /// (EP-9).
    pub fn require_in_epoch(&self, seq: Seq) -> Verdict {
        let is_inside = self.proven_end.is_none_or(|(end, _)| seq <= end);
        ensure(is_inside, MessageError::ContradictsProvenEnd)
    }

    fn require_primary(&self, by: ReplicaId, view: View) -> Verdict {
        ensure(self.committee.primary(view) == by, MessageError::WrongRole)
    }

    fn may_be_checkpoint(&self, seq: Seq) -> bool {
        let Some(interval) = self.checkpoint_interval else { return true };
        seq >= self.start && seq.since(self.start).is_multiple_of(interval)
    }
}

impl AsRef<EpochContext> for EpochContext {
    fn as_ref(&self) -> &EpochContext {
        self
    }
}

pub(super) fn ensure(holds: bool, error: MessageError) -> Verdict {
    if holds { Ok(()) } else { Err(error) }
}

/// Refuses views so high that later arithmetic could overflow.
pub fn require_view(view: View) -> Verdict {
    ensure(view.is_plausible(), MessageError::OutOfRange)
}

/// Refuses numbers so high that later arithmetic could overflow.
pub fn require_number(seq: Seq) -> Verdict {
    ensure(seq.0 < u64::MAX / 2, MessageError::OutOfRange)
}

/// Requires a view and a sequence number on which a replica could vote.
pub fn require_place(view: View, seq: Seq) -> Verdict {
    // Sequence number 0 stands for the state before the first batch, so nobody can vote on it.
    if seq == Seq::GENESIS {
        return Err(MessageError::OutOfRange);
    }
    require_view(view)?;
    require_number(seq)
}
