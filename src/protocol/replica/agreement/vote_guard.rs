//! Double-sign protection: signs all votes, and never two conflicting ones (ST-3).
//!
//! Callers ask `VoteGuard::allows` first. A failed assertion in here is a bug of this replica;
//! no received message can cause it.

use quorate_core::crypto::{Signer, SigningDomain};
use quorate_core::types::{Digest, Seq, View};
use quorate_message::{Body, PrePrepare, Signed, Verified, Vote, VoteId, VoteKind};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Signs receipts only. May be used on any thread.
pub(crate) struct ReceiptSigner {
    domain: SigningDomain,
    signer: Arc<dyn Signer>,
}

impl ReceiptSigner {
    pub(crate) fn sign<T: Body>(&self, body: T) -> Signed<T> {
        Signed::sign(body, self.domain, self.signer.as_ref())
    }
}

/// Signs all votes of this replica; panics rather than sign two conflicting ones.
pub struct VoteGuard {
    /// The id of the epoch, for which all votes are signed.
    domain: SigningDomain,
    signer: Option<Arc<dyn Signer>>,
    /// The digest of each signed vote that may still matter.
    signed: BTreeMap<VoteId, Digest>,
    /// The highest view asked for or entered. No pre-prepare, prepare or commit of a lower view is
    /// signed (VC-4).
    min_view: View,
    /// The pre-prepares and prepares that a crash may have removed from the log (OP-4).
    ///
    /// Those of this view, above the first number and up to the second.
    lost: (View, Seq, Seq),
}

impl VoteGuard {
    /// Creates the guard of an epoch. Without a signer, nothing can be signed.
    pub(crate) fn new(domain: SigningDomain, signer: Option<Arc<dyn Signer>>) -> VoteGuard {
        let lost = (View::FIRST, Seq::GENESIS, Seq::GENESIS);
        let signed = BTreeMap::new();
        VoteGuard { domain, signer, signed, min_view: View::FIRST, lost }
    }

    /// Whether this replica may sign a vote.
    pub(crate) fn allows(&self, body: &impl Vote) -> bool {
        let vote = body.id();
        let is_in_view =
            matches!(vote.kind, VoteKind::PrePrepare | VoteKind::Prepare | VoteKind::Commit);
        let is_in_left_view = is_in_view && vote.view < self.min_view;
        let may_be_lost = matches!(vote.kind, VoteKind::PrePrepare | VoteKind::Prepare)
            && self.is_lost(vote.view, vote.seq);
        let signed = self.signed.get(&vote);
        !is_in_left_view && signed.map_or(!may_be_lost, |signed| *signed == body.digest())
    }

    /// Whether the log may have lost a pre-prepare or prepare for this number.
    pub(crate) fn is_lost(&self, in_view: View, seq: Seq) -> bool {
        let (view, above, up_to) = self.lost;
        in_view == view && above < seq && seq <= up_to
    }

    /// Forbids new pre-prepares and prepares where the log may have lost some (OP-4).
    ///
    /// The range begins after `above` and ends with `up_to`.
    pub(crate) fn forbid_lost_votes(&mut self, view: View, above: Seq, up_to: Seq) {
        self.lost = (view, above, up_to);
    }

    /// The digest that this replica signed for a vote, if any.
    pub(crate) fn signed_digest(&self, vote: VoteId) -> Option<Digest> {
        self.signed.get(&vote).copied()
    }

    /// Whether this replica prepared another digest for the number of a proposal before a restart.
    ///
    /// Prepares that a crash removed from the log do not matter here: this replica does not prepare
    /// such a number again (OP-4).
    pub(crate) fn has_prepared_other(&self, proposal: &PrePrepare) -> bool {
        let prepare = VoteId { kind: VoteKind::Prepare, ..proposal.id() };
        self.signed_digest(prepare).is_some_and(|signed| signed != proposal.digest)
    }

    pub(crate) fn sign<T: Vote>(&mut self, body: T) -> Verified<Signed<T>> {
        assert!(self.allows(&body), "would sign two conflicting bodies for {:?}", body.id());
        self.remember(&body);
        Verified::sign(body, self.domain, self.signer().as_ref())
    }

    /// Returns the signer of votes, for byzantine replicas in tests.
    pub(crate) fn vote_signer(&self) -> Option<Arc<dyn Signer>> {
        self.signer.clone()
    }

    fn signer(&self) -> &Arc<dyn Signer> {
        self.signer.as_ref().expect("only a replica with a listed key signs votes")
    }

    /// Returns a signer for receipts. These cannot conflict.
    pub(crate) fn receipt_signer(&self) -> ReceiptSigner {
        ReceiptSigner { domain: self.domain, signer: Arc::clone(self.signer()) }
    }

    /// Remembers a signed vote, also one from the log.
    pub(crate) fn remember(&mut self, body: &impl Vote) {
        let vote = body.id();
        self.signed.insert(vote, body.digest());
        if vote.kind == VoteKind::ViewChange {
            self.min_view = self.min_view.max(vote.view);
        }
    }

    /// Forgets the votes that no longer matter.
    ///
    /// These are votes on numbers up to the stable checkpoint, and view-changes and new-views below
    /// the current view. The vote for that checkpoint itself still matters at the start of an epoch.
    pub(crate) fn forget_settled(&mut self, stable: Seq, view: View) {
        self.signed.retain(|vote, _| match vote.kind {
            VoteKind::ViewChange | VoteKind::NewView => vote.view >= view,
            VoteKind::PrePrepare | VoteKind::Prepare | VoteKind::Commit => vote.seq > stable,
            VoteKind::Checkpoint => vote.seq >= stable,
        });
    }

    /// Enters a view: from now on, nothing is signed in lower ones.
    pub(crate) fn enter_view(&mut self, view: View) {
        self.min_view = self.min_view.max(view);
    }

    /// Forgets the votes of all views that this replica has left.
    ///
    /// It signs nothing more there. This limits the remembered votes to a few for each number of
    /// the window, even if many views pass without a stable checkpoint. Do not call this before the
    /// start has compared the votes with those that peers hold (ST-5).
    pub(crate) fn forget_left_views(&mut self) {
        let min_view = self.min_view;
        self.signed.retain(|vote, _| match vote.kind {
            VoteKind::Checkpoint => true,
            VoteKind::PrePrepare
            | VoteKind::Prepare
            | VoteKind::Commit
            | VoteKind::ViewChange
            | VoteKind::NewView => vote.view >= min_view,
        });
    }

    /// The number of remembered votes.
    pub(crate) fn held(&self) -> usize {
        self.signed.len()
    }
}

#[cfg(feature = "testing")]
mod audit {
    use super::*;
    use quorate_core::audit::{Audit, Audited};
    use quorate_core::fields;

    impl Audited for VoteGuard {
        fn audit(&self, audit: &mut Audit) {
            fields!(audit, self => VoteGuard {
                counted: signed;
                single: signer;
                fixed: domain, min_view, lost;
            });
            audit.at_most("entries of the vote guard", signed.len(), 4 * audit.scale.window + 2);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::ReplicaId;
    use quorate_message::Commit;

    /// VC-4
    #[test]
    fn votes_of_left_views_are_refused() {
        let mut guard = VoteGuard::new(SigningDomain(Digest([0; 32])), None);
        guard.enter_view(View(2));
        let seq = Seq(1);
        let digest = Digest([1; 32]);
        let by = ReplicaId(0);
        let is_allowed = |view| guard.allows(&Commit { view: View(view), seq, digest, by });
        assert_eq!([1, 2, 3].map(is_allowed), [false, true, true]);
    }
}
