//! Double-sign protection: signs all votes, and never two conflicting ones (ST-3).
//!
//! Quorums are safe only because a correct replica does not contradict itself. The guard holds the
//! voting key and remembers what it has signed, so a bug elsewhere stops this replica before it can
//! fork the cluster.
//!
//! Messages from peers can lead this replica towards a vote that it must not cast. In such places,
//! the caller asks [`VoteGuard::allows`] before it signs. A failed assertion in this file is
//! therefore a bug of this replica, and no received message can cause it.

use crate::{PrePrepare, Signed, Verified, Vote, VoteId, VoteKind};
use quorate_core::crypto::{Signer, SigningDomain};
use quorate_core::types::{Digest, Seq, View};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Signs all votes of this replica; panics rather than sign two conflicting ones.
#[cfg_attr(test, derive(Clone))]
pub(crate) struct VoteGuard {
    /// The id of the epoch, for which all votes are signed.
    domain: SigningDomain,
    signer: Option<Arc<dyn Signer>>,
    /// The digest of each signed vote that may still matter.
    signed: BTreeMap<VoteId, Digest>,
    /// The highest view asked for or entered. No pre-prepare, prepare or commit of a lower view is
    /// signed (VC-4).
    min_view: View,
    /// The range of sequence numbers for which a crash might have erased our votes from the log. It
    /// is set once a restart has replayed the log, and stays `None` in an epoch that began without
    /// a restart.
    unlogged: Option<UnloggedVotes>,
}

/// The pre-prepares and prepares that this replica may have sent before a crash, although its log
/// lacks them (OP-4). It does not know their digests, so it must not cast them again.
#[derive(Clone, Copy, Hash)]
pub(crate) struct UnloggedVotes {
    pub(crate) view: View,
    pub(crate) above: Seq,
    pub(crate) up_to: Seq,
}

impl VoteGuard {
    /// Creates the guard of an epoch. Without a signer, nothing can be signed.
    pub(crate) fn new(domain: SigningDomain, signer: Option<Arc<dyn Signer>>) -> VoteGuard {
        VoteGuard { domain, signer, signed: BTreeMap::new(), min_view: View::FIRST, unlogged: None }
    }

    /// Whether this replica may sign a vote.
    pub(crate) fn allows(&self, body: &impl Vote) -> bool {
        let vote = body.id();

        // Our view-change has told the next primary all that we did in the lower views. A later
        // vote there could help to decide a batch that the new view does not know.
        let is_normal_case =
            matches!(vote.kind, VoteKind::PrePrepare | VoteKind::Prepare | VoteKind::Commit);
        if is_normal_case && vote.view < self.min_view {
            return false;
        }

        // If we have cast this vote before, we may repeat it, but only for the same digest.
        if let Some(signed) = self.signed_digest(vote) {
            return signed == body.digest();
        }

        // Only pre-prepares and prepares are sent before their records are on disk. If a crash may
        // have erased such a vote from the log, a new one could contradict it, so we abstain.
        let is_reservable = matches!(vote.kind, VoteKind::PrePrepare | VoteKind::Prepare);
        !(is_reservable && self.must_abstain(vote.view, vote.seq))
    }

    /// Whether this replica may have sent a pre-prepare or prepare for this sequence number before
    /// a crash, although its log lacks that vote.
    pub(crate) fn must_abstain(&self, view: View, seq: Seq) -> bool {
        self.unlogged.is_some_and(|unlogged| {
            view == unlogged.view && unlogged.above < seq && seq <= unlogged.up_to
        })
    }

    /// Forbids new pre-prepares and prepares where the log may have lost some (OP-4).
    pub(crate) fn forbid_unlogged_votes(&mut self, unlogged: UnloggedVotes) {
        assert!(self.unlogged.is_none(), "a second range would lift the first one");
        self.unlogged = Some(unlogged);
    }

    /// The digest that this replica signed for a vote, if any.
    pub(crate) fn signed_digest(&self, vote: VoteId) -> Option<Digest> {
        self.signed.get(&vote).copied()
    }

    /// Whether this replica prepared another digest for the sequence number of a proposal before a
    /// restart.
    ///
    /// This check sees only the prepares that reached the log. That is enough, because the replica
    /// abstains from all sequence numbers for which a crash may have erased a prepare (OP-4).
    pub(crate) fn has_prepared_other(&self, proposal: &PrePrepare) -> bool {
        let prepare = VoteId { kind: VoteKind::Prepare, ..proposal.id() };
        self.signed_digest(prepare).is_some_and(|signed| signed != proposal.digest)
    }

    /// Signs a vote. Before the vote is sent, the caller must log either the vote itself or, for a
    /// commit, the prepared certificate behind it.
    pub(crate) fn sign<T: Vote>(&mut self, body: T) -> Verified<Signed<T>> {
        assert!(self.allows(&body), "would sign two conflicting bodies for {:?}", body.id());
        self.remember(&body);
        Verified::sign(body, self.domain, self.signer().as_ref())
    }

    pub(crate) fn has_key(&self) -> bool {
        self.signer.is_some()
    }

    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn lowest_open_view(&self) -> View {
        self.min_view
    }

    fn signer(&self) -> &Arc<dyn Signer> {
        self.signer.as_ref().expect("only a replica with a listed key signs votes")
    }

    /// Remembers a vote from the log.
    pub(crate) fn remember_logged(&mut self, body: &impl Vote) {
        // Once the log is replayed, `unlogged` holds the sequence numbers from which we must
        // abstain, because a crash might have erased our votes on them. But `allows` lets us repeat
        // any remembered vote, even on those numbers, so remembering a vote after the replay would
        // bypass the ban.
        assert!(self.unlogged.is_none(), "only the replay of the log adds votes");
        self.remember(body);
    }

    fn remember(&mut self, body: &impl Vote) {
        let vote = body.id();
        self.signed.entry(vote).or_insert_with(|| body.digest());
        if vote.kind == VoteKind::ViewChange {
            self.min_view = self.min_view.max(vote.view);
        }
    }

    /// Forgets the votes that this replica can never be asked to cast again.
    ///
    /// These are votes on sequence numbers up to the stable checkpoint, and view-changes and
    /// new-views below the current view. We keep our vote for the stable checkpoint itself, because
    /// we can still be asked to sign it: an epoch's first checkpoint is stable before the members
    /// sign it (EP-7).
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
    /// The replica signs nothing more in those views. Forgetting them limits the remembered votes
    /// to a few for each sequence number in progress, even if many views pass without a stable
    /// checkpoint. Do not call this between a restart and the first vote. In that phase, the
    /// replica checks whether its log has lost data, by comparing its old votes with the copies
    /// that peers hold (ST-5).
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

#[cfg(any(test, feature = "testing"))]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for VoteGuard {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => VoteGuard {
                counted: signed;
                single: signer;
                fixed: domain, min_view, unlogged;
            });
            inspection.at_most(
                "entries of the vote guard",
                signed.len(),
                4 * inspection.scale.window + 2,
            );
        }
    }
}

#[cfg(test)]
mod fingerprint {
    use super::*;
    use crate::tests::search::fingerprint::hash_proof;
    use std::hash::{Hash, Hasher};

    impl Hash for VoteGuard {
        fn hash<H: Hasher>(&self, hasher: &mut H) {
            let VoteGuard { domain, signer, signed, min_view, unlogged } = self;
            domain.hash(hasher);
            signer.is_some().hash(hasher);
            min_view.hash(hasher);
            unlogged.hash(hasher);
            signed.len().hash(hasher);
            for (vote, digest) in signed {
                vote.hash(hasher);
                match vote.kind {
                    // These digests cover the signatures inside the message.
                    VoteKind::ViewChange | VoteKind::NewView => hash_proof(digest, hasher),
                    _ => digest.hash(hasher),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Commit;
    use quorate_core::types::ReplicaId;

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
