//! A second statement of which messages are valid, and of what a new view must choose.
//!
//! It follows `docs/spec`, and prefers being obviously right to being fast. It must not call the
//! crate's checks, or any helper that has logic of its own, because a mistake there would then be
//! on both sides of each comparison. For the same reason, it computes quorums and primaries itself,
//! and verifies each signature where it meets it.

use crate::new_view::NewViewPlan;
use crate::{
    Checkpoint, CheckpointCertificate, Commit, CommitCertificate, Endorsement, EpochContext,
    Evidence, NewView, PrePrepare, Prepare, PreparedCertificate, Signable, Signed, SignedVote,
    StartAnswer, ViewChange,
};
use quorate_core::crypto::{Check, Scheme};
use quorate_core::model::Model;
use quorate_core::types::{Digest, ReplicaId, Seq, View};

/// Views and sequence numbers must be below this limit, so that no arithmetic overflows (D3).
const LIMIT: u64 = u64::MAX / 2;

/// VC-9, step by step, for an epoch that began at `start`.
pub(super) fn choose(start: Seq, view_changes: &[&ViewChange]) -> NewViewPlan {
    let checkpoints = view_changes.iter().map(|change| checkpoint_of(change, start));
    let stable = checkpoints.max().unwrap_or(start);

    let certificates: Vec<PrePrepare> = view_changes
        .iter()
        .flat_map(|change| &change.prepared)
        .map(|certificate| certificate.proposal().body)
        .collect();
    let highest_prepared = certificates.iter().map(|certificate| certificate.seq).max();

    let mut chosen = Vec::new();
    let mut seq = stable;
    while highest_prepared.is_some_and(|highest| seq < highest) {
        seq = Seq(seq.0 + 1);
        let rivals = certificates.iter().filter(|certificate| certificate.seq == seq);
        let highest_view = rivals.clone().map(|certificate| certificate.view).max();
        let winners = rivals.filter(|certificate| Some(certificate.view) == highest_view);

        // The winners differ only if more than `f` replicas are faulty. The highest digest is then
        // chosen, so that all replicas still make the same choice.
        let digest = winners.map(|certificate| certificate.digest).max();
        let null_batch = Digest([0; 32]);
        chosen.push((seq, digest.unwrap_or(null_batch)));
    }
    NewViewPlan { stable, chosen }
}

/// A value that a replica can check without any state.
pub(super) trait Reference {
    /// Whether a replica in this epoch must accept the value.
    fn is_valid(&self, epoch: &EpochContext) -> bool;
}

/// NC-4. The proven end of the epoch does not matter here, because a pre-prepare certifies nothing
/// without prepares.
impl Reference for Signed<PrePrepare> {
    fn is_valid(&self, epoch: &EpochContext) -> bool {
        let PrePrepare { view, seq, by, .. } = self.body;
        is_view(view) && is_number(seq) && by == primary(epoch, view) && has_signed(by, self, epoch)
    }
}

/// MS-3 and EP-9.
impl Reference for Signed<Prepare> {
    fn is_valid(&self, epoch: &EpochContext) -> bool {
        let Prepare { view, seq, by, .. } = self.body;
        is_view(view)
            && is_number(seq)
            && !is_after_end(seq, epoch)
            && by != primary(epoch, view)
            && has_signed(by, self, epoch)
    }
}

/// NC-8 and EP-9.
impl Reference for Signed<Commit> {
    fn is_valid(&self, epoch: &EpochContext) -> bool {
        let Commit { view, seq, by, .. } = self.body;
        is_view(view) && is_number(seq) && !is_after_end(seq, epoch) && has_signed(by, self, epoch)
    }
}

/// CP-1, EP-9 and EP-22.
impl Reference for Signed<Checkpoint> {
    fn is_valid(&self, epoch: &EpochContext) -> bool {
        let Checkpoint { seq, by, .. } = self.body;
        let start = epoch.start.0;
        let is_due = match epoch.checkpoint_interval {
            Some(interval) => seq.0 >= start && seq.0 % interval == start % interval,
            None => true,
        };
        is_number(seq) && is_due && !is_after_end(seq, epoch) && has_signed(by, self, epoch)
    }
}

/// VC-5, and the third condition of VC-11.
impl Reference for Signed<ViewChange> {
    fn is_valid(&self, epoch: &EpochContext) -> bool {
        let ViewChange { view, by, stable, prepared } = &self.body;
        let checkpoint = checkpoint_of(&self.body, epoch.start);
        let proposals = || prepared.iter().map(|certificate| certificate.proposal().body);
        let is_in_window = |seq: Seq| seq > checkpoint && seq.0 - checkpoint.0 <= epoch.window;

        view.0 > 0
            && is_view(*view)
            && has_signed(*by, self, epoch)
            && stable.iter().all(|certificate| certificate.is_valid(epoch))
            && prepared.iter().all(|certificate| certificate.is_valid(epoch))
            && proposals().all(|proposal| proposal.view < *view)
            && proposals().all(|proposal| is_in_window(proposal.seq))
            && ascend(proposals().map(|proposal| proposal.seq.0).collect())
    }
}

/// VC-11.
impl Reference for Signed<NewView> {
    fn is_valid(&self, epoch: &EpochContext) -> bool {
        let NewView { view, by, view_changes, pre_prepares } = &self.body;
        let bodies: Vec<&ViewChange> = view_changes.iter().map(|change| &change.body).collect();
        let follows_from_view_changes = || {
            let chosen = choose(epoch.start, &bodies).chosen;
            let proposed = pre_prepares.iter().map(|signed| (signed.body.seq, signed.body.digest));
            proposed.eq(chosen)
        };

        *by == primary(epoch, *view)
            && has_signed(*by, self, epoch)
            && view_changes.len() == quorum(epoch)
            && ascend(bodies.iter().map(|change| u64::from(change.by.0)).collect())
            && bodies.iter().all(|change| change.view == *view)
            && view_changes.iter().all(|change| change.is_valid(epoch))
            && pre_prepares.iter().all(|proposal| proposal.body.view == *view)
            && pre_prepares.iter().all(|proposal| proposal.is_valid(epoch))
            && follows_from_view_changes()
    }
}

impl Reference for SignedVote {
    fn is_valid(&self, epoch: &EpochContext) -> bool {
        match self {
            SignedVote::PrePrepare(vote) => vote.is_valid(epoch),
            SignedVote::Prepare(vote) => vote.is_valid(epoch),
            SignedVote::Commit(vote) => vote.is_valid(epoch),
            SignedVote::Checkpoint(vote) => vote.is_valid(epoch),
            SignedVote::ViewChange(vote) => vote.is_valid(epoch),
            SignedVote::NewView(vote) => vote.is_valid(epoch),
        }
    }
}

/// MS-3 and MS-4.
impl Reference for PreparedCertificate {
    fn is_valid(&self, epoch: &EpochContext) -> bool {
        let PrePrepare { view, seq, digest, .. } = self.proposal().body;
        let has_prepared = |&Endorsement { by, signature }| {
            Signed { body: Prepare { view, seq, digest, by }, signature }.is_valid(epoch)
        };
        self.proposal().is_valid(epoch)
            && are_distinct(self.prepares(), quorum(epoch) - 1)
            && self.prepares().iter().all(has_prepared)
    }
}

/// MS-3 and MS-4.
impl Reference for CommitCertificate {
    fn is_valid(&self, epoch: &EpochContext) -> bool {
        let has_committed = |&Endorsement { by, signature }| {
            let body = Commit { view: self.view(), seq: self.seq(), digest: self.digest(), by };
            Signed { body, signature }.is_valid(epoch)
        };
        are_distinct(self.endorsements(), quorum(epoch))
            && self.endorsements().iter().all(has_committed)
    }
}

/// MS-3, MS-4 and EP-9.
impl Reference for CheckpointCertificate {
    fn is_valid(&self, epoch: &EpochContext) -> bool {
        let has_attested = |&Endorsement { by, signature }| {
            let body = Checkpoint { seq: self.seq(), digest: self.digest(), by };
            Signed { body, signature }.is_valid(epoch)
        };
        let is_another_end = epoch
            .proven_end
            .is_some_and(|(end, state)| self.seq() == end && self.digest() != state);
        are_distinct(self.endorsements(), quorum(epoch))
            && self.endorsements().iter().all(has_attested)
            && !is_another_end
    }
}

/// EV-1. The two votes prove a fault even if they break other rules.
impl Reference for Evidence {
    fn is_valid(&self, epoch: &EpochContext) -> bool {
        macro_rules! conflict {
            ($one:ident, $other:ident, same: $($field:ident),+) => {
                $($one.body.$field == $other.body.$field)&&+
                    && $one.body != $other.body
                    && has_signed($one.body.by, $one, epoch)
                    && has_signed($other.body.by, $other, epoch)
            };
        }
        match self {
            Evidence::PrePrepare(one, other) => conflict!(one, other, same: by, view, seq),
            Evidence::Prepare(one, other) => conflict!(one, other, same: by, view, seq),
            Evidence::Commit(one, other) => conflict!(one, other, same: by, view, seq),
            Evidence::Checkpoint(one, other) => conflict!(one, other, same: by, seq),
            Evidence::ViewChange(one, other) => conflict!(one, other, same: by, view),
            Evidence::NewView(one, other) => conflict!(one, other, same: by, view),
        }
    }
}

/// ST-4. An answer has room for as many votes as there are kinds of votes.
impl Reference for StartAnswer {
    fn is_valid(&self, epoch: &EpochContext) -> bool {
        is_view(self.view)
            && self.held.len() <= 6
            && self.held.iter().all(|vote| vote.is_valid(epoch))
            && self.highest.iter().all(|certificate| certificate.is_valid(epoch))
            && self.stable.iter().all(|certificate| certificate.is_valid(epoch))
    }
}

/// M-1 and M-2.
fn quorum(epoch: &EpochContext) -> usize {
    let replicas = epoch.voting_keys.len();
    let faulty = (replicas - 1) / 3;
    (replicas + faulty + 1).div_ceil(2)
}

/// VC-14. The committee only tells us the epoch's first primary.
fn primary(epoch: &EpochContext, view: View) -> ReplicaId {
    let first = epoch.committee.primary(View(0));
    let turns = view.0 % epoch.voting_keys.len() as u64;
    let members = epoch.voting_keys.keys().cycle();
    let mut from_first = members.skip_while(|member| **member != first);
    *from_first.nth(turns as usize).expect("the turns never end")
}

/// Whether `author` is a member, and has signed the body for this epoch (MS-1, ID-2).
fn has_signed<T: Signable>(author: ReplicaId, signed: &Signed<T>, epoch: &EpochContext) -> bool {
    let Some(&key) = epoch.voting_keys.get(&author) else { return false };
    let statement = signed.body.statement(epoch.domain);
    Model.verify(&Check { key, statement, signature: signed.signature })
}

/// Whether there are exactly `count` signers. They must be in order, because each value has only
/// one encoding.
fn are_distinct(signers: &[Endorsement], count: usize) -> bool {
    signers.len() == count && ascend(signers.iter().map(|signer| u64::from(signer.by.0)).collect())
}

/// Whether the numbers are sorted, and none is repeated.
fn ascend(numbers: Vec<u64>) -> bool {
    (1..numbers.len()).all(|index| numbers[index - 1] < numbers[index])
}

fn checkpoint_of(change: &ViewChange, start: Seq) -> Seq {
    match &change.stable {
        Some(certificate) => certificate.seq(),
        None => start,
    }
}

fn is_view(view: View) -> bool {
    view.0 < LIMIT
}

fn is_number(seq: Seq) -> bool {
    1 <= seq.0 && seq.0 < LIMIT
}

fn is_after_end(seq: Seq, epoch: &EpochContext) -> bool {
    epoch.proven_end.is_some_and(|(end, _)| seq > end)
}
