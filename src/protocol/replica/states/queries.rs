//! Read-only queries about this replica's checkpoint states, for use by other components.

use super::saved::{Milestone, SMALL_EFFORT};
use super::{Condition, Stage, States};
use quorate_core::types::{Digest, Seq};
use quorate_message::{CheckpointCertificate, Verified};
use quorate_state::Tree;

impl States {
    /// Whether this replica knows that its state is wrong, and has not replaced it yet.
    pub(crate) fn is_diverged(&self) -> bool {
        self.condition != Condition::Sound
    }

    /// Whether this replica knows that its state is wrong because a stored value does not match its
    /// stored digest. The digests in its state then say nothing reliable about the values (ST-14).
    pub(crate) fn has_wrong_value(&self) -> bool {
        self.condition == Condition::WrongValue
    }

    // States. These queries ignore a state that is still being hashed.

    /// This replica's state at a checkpoint, if it is still held.
    pub(crate) fn state(&self, seq: Seq) -> Option<&Tree> {
        self.own.get(&seq).filter(|own| own.has_digest()).map(|own| &own.tree)
    }

    pub(super) fn digest(&self, seq: Seq) -> Option<Digest> {
        self.state(seq).map(Tree::digest)
    }

    pub(super) fn hashed(&self) -> impl DoubleEndedIterator<Item = &Tree> {
        self.own.values().filter(|own| own.has_digest()).map(|own| &own.tree)
    }

    pub(crate) fn latest_state(&self) -> Option<&Tree> {
        self.hashed().next_back()
    }

    /// Whether a tree is a snapshot of one of this replica's states.
    pub(crate) fn has_tree(&self, tree: &Tree) -> bool {
        self.hashed().any(|own| own.ptr_eq(tree))
    }

    pub(super) fn stable_state(&self) -> Option<Milestone> {
        let own = self.own.get(&self.stable).filter(|own| own.has_digest())?;
        Some(own.milestone(self.stable))
    }

    // Certificates.

    /// The highest checkpoint certificate seen since the beginning of the epoch.
    pub(crate) fn best(&self) -> Option<&Verified<CheckpointCertificate>> {
        self.certificates.values().next_back()
    }

    /// The highest sequence number with a checkpoint certificate.
    pub(crate) fn highest_certified(&self) -> Seq {
        self.best().map_or(self.epoch_start, |certificate| certificate.seq())
    }

    /// Whether this replica holds a state and a certificate for a checkpoint, and they differ.
    pub(crate) fn contradicts_certificate(&self, seq: Seq) -> bool {
        let both = self.digest(seq).zip(self.certificates.get(&seq));
        both.is_some_and(|(own, certificate)| own != certificate.digest())
    }

    /// Whether the stable checkpoint is the latest one that this replica knows.
    pub(crate) fn is_settled(&self) -> bool {
        self.highest_certified() == self.stable
            && self.own.iter().all(|(seq, own)| *seq <= self.stable && own.has_digest())
    }

    /// The number of states held, and of certificates besides the highest.
    pub(crate) fn held(&self) -> usize {
        self.own.len() + self.certificates.len().saturating_sub(1)
    }

    // The disk.

    pub(super) fn at_stage(&self, stage: Stage) -> impl DoubleEndedIterator<Item = Seq> {
        self.own.iter().filter(move |(_, own)| own.stage == stage).map(|(seq, _)| *seq)
    }

    /// The checkpoints whose states are hashed, but could not yet be reproduced from our disk after
    /// a crash.
    pub(crate) fn undurable(&self) -> impl Iterator<Item = Seq> {
        self.at_stage(Stage::Hashed)
    }

    /// The latest state that this replica can reproduce from its own disk.
    pub(super) fn last_durable(&self) -> Seq {
        self.at_stage(Stage::Durable).next_back().unwrap_or(Seq::GENESIS)
    }

    /// Whether this replica can reproduce the state of a certificate from its own disk.
    pub(super) fn has_durable(&self, certificate: &CheckpointCertificate) -> bool {
        let own = self.own.get(&certificate.seq());
        own.is_some_and(|own| {
            own.stage == Stage::Durable && own.tree.digest() == certificate.digest()
        })
    }

    /// Whether this replica can reproduce the stable state, or a later one, from its own disk.
    pub(crate) fn is_stable_state_durable(&self) -> bool {
        self.stable == Seq::GENESIS || (!self.is_diverged() && self.last_durable() >= self.stable)
    }

    /// Whether this replica can restore a state from its own disk. True if there was no checkpoint
    /// yet.
    pub(crate) fn has_any_state_saved(&self) -> bool {
        self.highest_certified() == Seq::GENESIS || self.last_durable() > Seq::GENESIS
    }

    /// Whether the disk has the last fetched state, or a later one. True if no state was fetched.
    pub(super) fn is_fetched_state_saved(&self) -> bool {
        self.last_durable() >= self.fetched.seq
    }

    /// Whether we are allowed to fetch another state. Normally, the previously fetched state must
    /// be on disk first (SY-4).
    ///
    /// A fetched checkpoint becomes stable, and lets us vote on later sequence numbers, only once
    /// its state is on disk. If we kept fetching later states, a slow disk would never catch up:
    /// each state would be replaced before its save had finished, and no checkpoint would become
    /// stable.
    ///
    /// The exception is a full disk: the fetched state might never fit, while a later state might
    /// be smaller.
    pub(crate) fn may_fetch_state(&self) -> bool {
        self.is_fetched_state_saved() || self.fetched.has_lacked_room
    }

    /// The latest checkpoint whose state and certificate are both on disk. The log below it may be
    /// deleted (CP-8).
    pub(crate) fn saved_and_certified(&self) -> Seq {
        self.saved.certified()
    }

    pub(crate) fn has_much_to_save(&self) -> bool {
        self.stable_state().is_some_and(|stable| self.saved.effort_up_to(stable) >= SMALL_EFFORT)
    }

    /// Whether a restart would have to replay so much of the log that new checkpoints must wait to
    /// be signed until the state of the stable checkpoint is saved (CP-7).
    pub(super) fn is_saving_overdue(&self) -> bool {
        self.stable_state().is_some_and(|stable| self.saved.is_overdue(stable, self.replay_bytes))
    }
}
