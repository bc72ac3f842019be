//! This replica's states at checkpoints, and whether they are the certified ones (CP-1, CP-2, CP-5).
//!
//! A checkpoint takes these steps at one replica:
//!
//! 1. Execution reaches its number, and another thread hashes the state
//!    ([`Replica::on_own_checkpoint`]).
//! 2. The state is **durable**: a start could reproduce it. Usually the log is enough for that, and
//!    [`saved_states`](super::saved_states) says when it is not. The replica votes for the digest
//!    ([`Replica::vote_for_checkpoint`]).
//! 3. A quorum of votes match, so the checkpoint is **certified** ([`Replica::learn_certificate`]).
//!    At a slow replica, that may happen before the first two steps.
//! 4. The replica has both the certificate and the durable state, so the checkpoint is **stable**
//!    here ([`Replica::advance_stable`]). If the two differ, the replica has **diverged**, and
//!    fetches the certified state.

use super::saved_states::{Milestone, SMALL_EFFORT, SavedStates};
use crate::observation::observe;
use crate::{Chore, Notice, Replica, Save};
use quorate_core::types::{Digest, Seq};
use quorate_message::{CheckpointCertificate, Verified};
use quorate_state::Tree;
use std::collections::BTreeMap;
use std::mem;

/// This replica's state at a checkpoint.
struct OwnCheckpoint {
    state: Milestone,
    tree: Tree,
    /// Whether a start can reproduce the state from this replica's disk.
    is_durable: bool,
}

/// A state whose digest is being computed.
struct UnhashedCheckpoint {
    tree: Tree,
    effort: u64,
}

/// This replica's states, and the certificates that wait for them.
#[derive(Default)]
pub(crate) struct Checkpoints {
    /// The checkpoint with which the epoch began.
    start: Seq,
    /// The highest certificate seen. The stable checkpoint may be lower, until this replica has a
    /// durable state there.
    best: Option<Verified<CheckpointCertificate>>,
    /// Certificates that `best` has replaced, and that of a fetched state. On a slow disk, `best`
    /// is always ahead of the durable states, so only these can become stable.
    superseded: BTreeMap<Seq, Verified<CheckpointCertificate>>,
    /// This replica's states at checkpoints.
    ///
    /// The oldest is that of the stable checkpoint before the current one, because peers may still
    /// fetch it. After a change of epoch, older ones stay until the next stable checkpoint.
    own: BTreeMap<Seq, OwnCheckpoint>,
    /// The checkpoint of the last state that this replica has fetched in this epoch.
    last_fetched: Seq,
    /// Whether the disk has had no room since that state was fetched.
    has_lacked_room: bool,
    unhashed: BTreeMap<Seq, UnhashedCheckpoint>,
    /// The effort to execute all batches again that this process has executed (CP-7).
    effort: u64,
    pub(crate) saved: SavedStates,
    /// Whether this replica's state differs from a certified one.
    pub(crate) diverged: bool,
    /// Whether the digests in the diverged state may not be those of its values (ST-14).
    pub(crate) has_wrong_value: bool,
    /// The certificate of the last checkpoint of the epoch, if it became stable while handling the
    /// current input.
    pub(crate) last_of_epoch: Option<Verified<CheckpointCertificate>>,
}

impl Checkpoints {
    /// Begins an epoch at its first checkpoint. Keeps this replica's own states, unless they may be
    /// wrong.
    pub(crate) fn begin_epoch(&mut self, start: Seq) {
        if self.diverged {
            self.own.clear();
            self.saved.forget_all();
        }
        self.saved.forget_below(start);

        // Usually, a stable checkpoint drops the older states. But a replica that lags may go from
        // one epoch to the next without one, and would keep a state of each.
        let oldest_needed = self.start.min(self.last_durable());
        self.own.retain(|seq, _| *seq >= oldest_needed);

        // Only the first state of the epoch can still become durable.
        self.own.retain(|seq, own| own.is_durable || *seq >= start);
        self.unhashed.retain(|seq, _| *seq >= start && !self.diverged);
        *self = Checkpoints {
            start,
            own: mem::take(&mut self.own),
            unhashed: mem::take(&mut self.unhashed),
            effort: self.effort,
            saved: mem::take(&mut self.saved),
            diverged: self.diverged,
            has_wrong_value: self.has_wrong_value,
            ..Checkpoints::default()
        };
    }

    /// Whether the stable checkpoint is the latest one that this replica knows.
    pub(crate) fn is_settled(&self, stable: Seq) -> bool {
        self.highest_certified() == stable
            && self.unhashed.is_empty()
            && self.own.keys().next_back().is_none_or(|seq| *seq <= stable)
    }

    pub(crate) fn has_much_to_save(&self, stable: Seq) -> bool {
        self.own.get(&stable).is_some_and(|own| self.saved.effort_up_to(own.state) >= SMALL_EFFORT)
    }

    pub(crate) fn add_effort(&mut self, effort: u64) {
        self.effort += effort;
    }

    /// Keeps this replica's state at a checkpoint. It is not durable yet.
    fn add_state(&mut self, seq: Seq, tree: Tree, effort: u64) -> Milestone {
        let state = Milestone { seq, digest: tree.digest(), effort };
        self.own.insert(seq, OwnCheckpoint { state, tree, is_durable: false });
        state
    }

    /// Keeps a state that a start has found on disk.
    pub(crate) fn restore_saved_state(&mut self, seq: Seq, tree: Tree, epoch_start: Seq) {
        let state = Milestone { seq, digest: tree.digest(), effort: self.effort };
        self.own.insert(seq, OwnCheckpoint { state, tree, is_durable: true });
        if seq >= epoch_start {
            self.saved.restore(state);
        }
    }

    /// Keeps a state that a start has computed from the log.
    pub(crate) fn restore_replayed_state(&mut self, seq: Seq, tree: Tree) {
        self.add_state(seq, tree, self.effort);
    }

    /// This replica's state at a checkpoint, if it is still held.
    pub(crate) fn state(&self, seq: Seq) -> Option<&Tree> {
        self.own.get(&seq).map(|own| &own.tree)
    }

    /// This replica's latest state at a checkpoint.
    pub(crate) fn latest_state(&self) -> Option<&Tree> {
        self.own.values().next_back().map(|own| &own.tree)
    }

    /// Whether a tree is a snapshot of one of this replica's states.
    pub(crate) fn has_tree(&self, tree: &Tree) -> bool {
        self.own.values().any(|own| own.tree.ptr_eq(tree))
    }

    /// The numbers of this replica's states.
    pub(crate) fn states(&self) -> Vec<Seq> {
        self.own.keys().copied().collect()
    }

    /// Whether this replica can reproduce the stable state, or a later one, from its own disk.
    pub(crate) fn is_durable_from(&self, stable: Seq) -> bool {
        if stable == Seq::GENESIS {
            return true;
        }
        !self.diverged && self.own.range(stable..).any(|(_, own)| own.is_durable)
    }

    /// Whether this replica can restore a state from its own disk. True if there was no checkpoint
    /// yet.
    pub(crate) fn has_any_state_saved(&self) -> bool {
        self.highest_certified() == Seq::GENESIS || self.last_durable() > Seq::GENESIS
    }

    /// Whether this replica can reproduce the state of a certificate from its own disk.
    fn has_durable(&self, certificate: &CheckpointCertificate) -> bool {
        let own = self.own.get(&certificate.seq());
        own.is_some_and(|own| own.is_durable && own.state.digest == certificate.digest())
    }

    /// Whether the disk has the last fetched state, or a later one. True if no state was fetched.
    fn is_fetched_state_saved(&self) -> bool {
        self.last_durable() >= self.last_fetched
    }

    /// Whether another state may be fetched (SY-4).
    ///
    /// The window moves only when the fetched state is on disk. If a later one could always replace
    /// it, a slow disk would finish only states that are already dropped. But a state that does not
    /// fit may never do so, while a later one is smaller.
    pub(crate) fn may_fetch_state(&self) -> bool {
        self.is_fetched_state_saved() || self.has_lacked_room
    }

    /// The latest state that this replica can reproduce from its own disk.
    fn last_durable(&self) -> Seq {
        let mut own = self.own.iter().rev();
        own.find(|(_, own)| own.is_durable).map_or(Seq::GENESIS, |(seq, _)| *seq)
    }

    /// The number of states and certificates held.
    pub(crate) fn held(&self) -> usize {
        self.own.len() + self.unhashed.len() + self.superseded.len()
    }

    /// The states that are not durable yet.
    pub(crate) fn undurable(&self) -> impl Iterator<Item = Seq> {
        self.own.iter().filter(|(_, own)| !own.is_durable).map(|(seq, _)| *seq)
    }

    /// The highest number with a checkpoint certificate.
    pub(crate) fn highest_certified(&self) -> Seq {
        self.best.as_ref().map_or(self.start, |certificate| certificate.seq())
    }

    /// The highest certificate seen since the beginning of the epoch.
    pub(crate) fn best(&self) -> Option<&Verified<CheckpointCertificate>> {
        self.best.as_ref()
    }

    /// Keeps a certificate if it is the highest so far. Returns whether it is.
    fn add_certificate(
        &mut self,
        certificate: Verified<CheckpointCertificate>,
        stable: Seq,
        window_end: Seq,
    ) -> bool {
        if certificate.seq() <= self.highest_certified() {
            return false;
        }
        let window = stable.next()..=window_end;
        let superseded = self.best.replace(certificate);
        if let Some(superseded) = superseded.filter(|former| window.contains(&former.seq())) {
            self.superseded.insert(superseded.seq(), superseded);
        }
        true
    }

    /// Returns the highest certificate that this replica can act on, and the digest of its own
    /// state at that number.
    ///
    /// A different state shows a divergence immediately. An equal one counts only when it is
    /// durable, because the certificates up to it are then forgotten.
    fn find_comparable(&self, stable: Seq) -> Option<(Verified<CheckpointCertificate>, Digest)> {
        let highest_first = self.best.iter().chain(self.superseded.values().rev());
        highest_first
            .filter(|certificate| certificate.seq() > stable)
            .filter_map(|certificate| Some((certificate, self.own.get(&certificate.seq())?)))
            .find(|(certificate, own)| own.is_durable || own.state.digest != certificate.digest())
            .map(|(certificate, own)| (certificate.clone(), own.state.digest))
    }

    /// Notes a new stable checkpoint, and returns the states that are no longer needed.
    fn advance(&mut self, certificate: &CheckpointCertificate, previous: Seq) -> Vec<Tree> {
        self.saved.on_certificate(certificate);
        self.superseded.retain(|number, _| *number > certificate.seq());
        let kept = self.own.split_off(&previous);
        mem::replace(&mut self.own, kept).into_values().map(|own| own.tree).collect()
    }

    /// Notes the stable checkpoint of the log.
    pub(crate) fn restore(&mut self, certificate: Option<Verified<CheckpointCertificate>>) {
        self.best = certificate;
    }

    /// Keeps a fetched state, which ends a divergence. Drops the own states that may be wrong, and
    /// those that are not durable yet (SY-4).
    fn add_fetched_state(
        &mut self,
        certificate: Verified<CheckpointCertificate>,
        tree: Tree,
        stable: Seq,
    ) -> Milestone {
        let seq = certificate.seq();
        let had_diverged = mem::take(&mut self.diverged);
        self.has_wrong_value = false;
        self.own.retain(|number, _| *number < seq);
        if had_diverged {
            // We do not know where the error began. Only certified states are known to be right.
            self.own.retain(|number, _| *number <= stable);
        }
        self.unhashed.clear();
        self.skip_unsaved_states(certificate);
        self.add_state(seq, tree, self.effort)
    }

    /// Drops the states below a certified one that are not durable, and forgets all pending saves.
    fn skip_unsaved_states(&mut self, certificate: Verified<CheckpointCertificate>) {
        let seq = certificate.seq();

        // That is safe. This replica has not voted for them (CP-1), and has deleted no log record
        // because of them (CP-2). Nobody needs those votes any more.
        self.own.retain(|number, own| own.is_durable || *number >= seq);
        self.saved.forget_all();
        self.last_fetched = seq;
        self.has_lacked_room = false;

        // An earlier certificate is useless without its state. On a full disk, nothing becomes
        // stable, so each transfer would leave one behind.
        self.superseded.retain(|number, _| *number > seq || self.own.contains_key(number));

        // A higher certificate may come before the state is on disk, so this one must stay.
        // Otherwise, a replica that fetches or saves states more slowly than its peers make them
        // would never have a stable checkpoint.
        self.superseded.insert(seq, certificate);
    }
}

impl Replica {
    /// Has this replica's state at a checkpoint hashed. Execution continues meanwhile.
    pub(crate) fn on_own_checkpoint(&mut self, seq: Seq, tree: Tree) {
        self.out.chore(Chore::hash(seq, tree.clone()));
        let effort = self.checkpoints.effort;
        self.checkpoints.unhashed.insert(seq, UnhashedCheckpoint { tree, effort });
    }

    /// Continues with the states up to a checkpoint, which was just hashed.
    pub(crate) fn on_state_hashed(&mut self, seq: Seq) {
        let later = self.checkpoints.unhashed.split_off(&seq.next());
        let hashed = mem::replace(&mut self.checkpoints.unhashed, later);
        for (seq, UnhashedCheckpoint { tree, effort }) in hashed {
            self.checkpoints.add_state(seq, tree, effort);
        }
        self.advance_checkpoints();
    }

    /// Saves a fetched state. Later ones become durable only when it is on disk (CP-6).
    pub(crate) fn on_fetched_state(
        &mut self,
        certificate: Verified<CheckpointCertificate>,
        tree: Tree,
    ) {
        let state = self.checkpoints.add_fetched_state(certificate, tree.clone(), self.stable());
        self.checkpoints.saved.begin_saving(state);
        self.out.save(Save {
            seq: state.seq,
            digest: state.digest,
            tree,
            is_fetched: true,
            is_stable: false,
        });
    }

    /// Lets a later state take the place of a fetched one that does not fit on the disk (SY-4).
    ///
    /// Within its window, this replica computes that state itself. Otherwise it will fetch one.
    pub(crate) fn on_no_room(&mut self) {
        let checkpoints = &mut self.checkpoints;
        if checkpoints.is_fetched_state_saved() || checkpoints.diverged {
            return;
        }
        checkpoints.has_lacked_room = true;
        let Some(best) = checkpoints.best.clone() else { return };
        let Some(own) = checkpoints.own.get(&best.seq()) else { return };
        let state = own.state;
        if state.seq > checkpoints.last_fetched && state.digest == best.digest() {
            let tree = own.tree.clone();
            checkpoints.skip_unsaved_states(best);
            checkpoints.saved.begin_saving(state);
            self.out.save(Save {
                seq: state.seq,
                digest: state.digest,
                tree,
                is_fetched: true,
                is_stable: false,
            });
        }
    }

    /// Handles the report that the state at a checkpoint is on disk.
    pub(crate) fn on_state_saved(&mut self, seq: Seq, digest: Digest) {
        let stable = self.stable();
        if self.checkpoints.saved.on_saved(seq, digest, stable) {
            self.due.compaction |= self.checkpoints.saved.certified() == seq;
            self.advance_checkpoints();
            self.try_begin_voting();
        }
    }

    /// Takes each step that has become possible for this replica's own states.
    fn advance_checkpoints(&mut self) {
        for seq in self.make_states_durable() {
            self.vote_for_checkpoint(seq);
        }

        // Our votes may have completed a higher certificate, which then goes first.
        self.settle();
        self.compare_with_certificates();
    }

    /// Saves the states that the log cannot reproduce (CP-6). Returns those that have become
    /// durable.
    pub(crate) fn make_states_durable(&mut self) -> Vec<Seq> {
        if self.checkpoints.diverged {
            return Vec::new();
        }
        let is_overdue = self.is_saving_overdue();
        let mut durable = Vec::new();
        for seq in Vec::from_iter(self.checkpoints.undurable()) {
            let ends_epoch = self.epoch_end() == Some(seq);
            if self.checkpoints.saved.must_save(seq, ends_epoch) {
                self.save_own_state(seq);
            }
            let must_wait = is_overdue && seq > self.stable();
            if !must_wait && self.checkpoints.saved.reproduces(seq, ends_epoch) {
                self.checkpoints.own.entry(seq).and_modify(|own| own.is_durable = true);
                durable.push(seq);
            }
        }
        durable
    }

    /// Whether further checkpoints must wait until the stable state is saved (CP-7).
    pub(crate) fn is_saving_overdue(&self) -> bool {
        let stable = self.checkpoints.own.get(&self.stable());
        let limit = self.settings.replay_bytes;
        stable.is_some_and(|stable| self.checkpoints.saved.is_overdue(stable.state, limit))
    }

    /// The effort after which this replica saves its state: all of `replay_bytes`, or down to half.
    ///
    /// Saving slows a replica down. With one limit, all would save at the same checkpoint, and no
    /// quorum could hide that from the clients.
    pub(crate) fn saving_limit(&self) -> u64 {
        let limit = self.settings.replay_bytes;
        let own = limit - limit / 6 * u64::from(self.id.0 % 4);

        // Clients will wait for the save of the epoch's last state. So we write most of it while
        // they are still served.
        if observe!(self).needs_empty_batches() { own.min(SMALL_EFFORT) } else { own }
    }

    /// Saves the stable state if a start would have to replay this much to reach it (CP-7).
    ///
    /// This runs after the start and after each input, and not only when a checkpoint changes:
    /// while saving is overdue, none may ever change again.
    pub(crate) fn save_stable_state(&mut self, limit: u64) {
        let Some(own) = self.checkpoints.own.get(&self.stable()) else { return };
        let is_trusted = !self.checkpoints.diverged && !self.is_halted();
        if is_trusted && self.checkpoints.saved.is_due(own.state, limit) {
            self.save_own_state(self.stable());
        }
    }

    fn save_own_state(&mut self, seq: Seq) {
        let own = &self.checkpoints.own[&seq];
        self.checkpoints.saved.begin_saving(own.state);
        let digest = own.state.digest;
        let is_stable = self.stable_certificate().is_some_and(|stable| stable.digest() == digest);
        self.out.save(Save { seq, digest, tree: own.tree.clone(), is_fetched: false, is_stable });
    }

    /// Votes for this replica's state at a checkpoint, if that is durable and not known to be
    /// wrong (CP-1).
    pub(crate) fn vote_for_checkpoint(&mut self, seq: Seq) {
        let Some(own) = self.checkpoints.own.get(&seq) else { return };
        if own.is_durable && !self.checkpoints.diverged {
            self.agreement.vote_for_checkpoint(seq, own.state.digest);
        }
    }

    /// Keeps a checkpoint certificate if it is the highest so far. Returns whether it is.
    pub(crate) fn learn_certificate(
        &mut self,
        certificate: Verified<CheckpointCertificate>,
    ) -> bool {
        if self.agreement.certify_start(&certificate) {
            return true;
        }
        let is_highest = self.checkpoints.add_certificate(
            certificate,
            self.stable(),
            self.agreement.window_end(),
        );
        if is_highest {
            self.compare_with_certificates();
            self.replace_wrong_values();
        }
        is_highest
    }

    /// Compares this replica's states with the certificates, the highest first.
    ///
    /// An equal state that is durable makes its checkpoint stable (CP-2). A different one means
    /// that this replica has diverged (CP-5).
    fn compare_with_certificates(&mut self) {
        let Some((certificate, own)) = self.checkpoints.find_comparable(self.stable()) else {
            return;
        };
        if own == certificate.digest() {
            self.advance_stable(certificate);
        } else {
            self.on_divergence(&certificate, own);
        }
    }

    /// Reports that this replica's state differs from the certified one, and fetches that (CP-5).
    ///
    /// Until then, this replica stops executing and voting on checkpoints.
    pub(crate) fn on_divergence(
        &mut self,
        certificate: &Verified<CheckpointCertificate>,
        own: Digest,
    ) {
        if self.checkpoints.diverged {
            return;
        }
        self.checkpoints.diverged = true;
        let seq = certificate.seq();
        let certified = certificate.digest();
        self.out.notice(Notice::Diverged { seq, certified, own });
        self.sync.begin_transfer(certificate.clone(), observe!(self), &mut self.out);
    }

    /// Gives up all own states, because one of their values is wrong (ST-14).
    ///
    /// Unlike after another divergence, even a state with the certified digest may have that value,
    /// and so may a transfer that has reused parts of one.
    pub(crate) fn on_wrong_value(&mut self) {
        if mem::replace(&mut self.checkpoints.has_wrong_value, true) {
            return;
        }
        self.out.notice(Notice::WrongValue(self.stable()));
        self.checkpoints.diverged = true;
        self.checkpoints.unhashed.clear();
        self.checkpoints.saved.forget_all();
        self.out.chore(Chore::free(mem::take(&mut self.checkpoints.own)));
        self.sync.lent_states.end_all();
        self.sync.lent_states.free_returned_states(observe!(self), &mut self.out);
        self.sync.abandon_transfer(&mut self.out);
        self.replace_wrong_values();
    }

    /// Begins to fetch a whole state after a wrong value, as soon as one is certified.
    fn replace_wrong_values(&mut self) {
        if self.checkpoints.has_wrong_value
            && !self.is_in_transfer()
            && let Some(target) = self.checkpoints.best.clone().or(self.restored_certificate())
        {
            self.sync.begin_transfer(target, observe!(self), &mut self.out);
        }
    }

    /// Moves the window to a new stable checkpoint, and drops everything up to it (CP-2).
    ///
    /// The last checkpoint of an epoch begins the next one.
    fn advance_stable(&mut self, certificate: Verified<CheckpointCertificate>) {
        assert!(self.checkpoints.has_durable(&certificate), "the state must replace the votes");

        // The outputs of this agreement belong to this epoch and its log. So the next one begins
        // only when all of them are handled.
        if self.epoch_end() == Some(certificate.seq()) {
            self.checkpoints.last_of_epoch = Some(certificate);
            return;
        }
        let seq = certificate.seq();
        self.out.notice(Notice::Stable(seq, certificate.digest()));

        // With a full window, the primary could not propose. That time is no stall (VC-3).
        if self.executed() >= self.agreement.window_end() {
            self.watchdog.on_progress(self.now.instant);
        }

        let old_states = self.checkpoints.advance(&certificate, self.stable());
        self.out.chore(Chore::free(old_states));
        self.agreement.make_stable(certificate, self.epoch_end());
        self.proposals.retain_window(seq, self.agreement.window_end());
        self.due.deletion = true;
        self.due.compaction = true;
        self.due.proposal = true;
    }
}

#[cfg(feature = "testing")]
mod audit {
    use super::*;
    use quorate_core::audit::Scale;
    use quorate_core::audit::{Audit, Audited};
    use quorate_core::fields;

    impl Audited for Checkpoints {
        fn audit(&self, audit: &mut Audit) {
            fields!(audit, self => Checkpoints {
                counted: superseded, own, unhashed;
                audited: saved;
                single: best, last_of_epoch;
                fixed: start, last_fetched, has_lacked_room, effort, diverged, has_wrong_value;
            });
            let Scale { checkpoints, .. } = audit.scale;
            audit.at_most("superseded certificates", superseded.len(), checkpoints);
            // The states since the previous stable checkpoint stay, for peers that still fetch one.
            audit.at_most("own checkpoints", own.len(), 2 * checkpoints);
            audit.at_most("unhashed states", unhashed.len(), checkpoints);
        }
    }
}
