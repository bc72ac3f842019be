//! The inputs of `States`: events from execution, from peers, from the disk, and during startup.

use super::{Condition, Fetched, Output, OwnState, Stage, States};
use crate::Save;
use quorate_core::types::{Digest, Seq};
use quorate_message::{CheckpointCertificate, Verified};
use quorate_state::Tree;
use std::mem;

impl States {
    // Execution.

    /// Adds the estimated cost of replaying an executed batch after a restart to the running total
    /// (CP-7).
    pub(crate) fn on_executed(&mut self, effort: u64) {
        self.effort += effort;
    }

    /// Takes the state with which execution has reached a checkpoint.
    pub(crate) fn on_checkpoint(&mut self, seq: Seq, tree: Tree, epoch_end: Option<Seq>) {
        self.epoch_end = epoch_end;
        self.add(seq, tree.clone(), Stage::Hashing);
        self.outputs.push_back(Output::Hash(seq, tree));
    }

    /// Notes that the states up to this checkpoint are hashed, so that they can be signed as soon
    /// as they would survive a crash.
    pub(crate) fn on_hashed(&mut self, seq: Seq) {
        for (_, own) in self.own.range_mut(..=seq) {
            if own.stage == Stage::Hashing {
                own.stage = Stage::Hashed;
            }
        }
        self.make_states_durable();
    }

    fn add(&mut self, seq: Seq, tree: Tree, stage: Stage) {
        self.own.insert(seq, OwnState { stage, tree, effort: self.effort });
    }

    /// Marks the states from `seq` on as possibly wrong. Also forgets the saved states, so that we
    /// do not rely on them to reproduce later states after a restart. No later state is then signed
    /// until a new one has been saved.
    fn suspect_from(&mut self, seq: Seq) {
        for (_, own) in self.own.range_mut(seq..) {
            own.stage = Stage::Suspect;
        }
        self.saved.forget_all();
    }

    // The peers.

    /// Stores a checkpoint certificate if it is the highest so far. Returns whether it was stored.
    pub(crate) fn on_certificate(&mut self, certificate: Verified<CheckpointCertificate>) -> bool {
        if certificate.seq() <= self.highest_certified() {
            return false;
        }
        self.certificates.insert(certificate.seq(), certificate);
        self.compare_with_certificates();
        self.outputs.push_back(Output::Vote);
        if self.has_wrong_value() {
            self.outputs.push_back(Output::FetchLatest);
        }
        self.delete_unneeded();
        true
    }

    /// Takes a certified state that was fetched from peers. If our own state was wrong, this
    /// repairs it.
    pub(crate) fn on_fetched(
        &mut self,
        certificate: Verified<CheckpointCertificate>,
        tree: Tree,
        epoch_end: Option<Seq>,
    ) {
        let seq = certificate.seq();
        assert!(seq >= self.stable, "no transfer goes below the stable checkpoint");
        if self.is_diverged() {
            // We do not know where the error began. Only certified states are known to be right.
            self.suspect_from(self.stable.next());
        }
        self.condition = Condition::Sound;
        self.epoch_end = epoch_end;
        self.add(seq, tree, Stage::Hashed);

        // We store the certificate again, because a higher one may have displaced it during the
        // transfer. Without it, the fetched checkpoint could not become stable, and a replica that
        // fetches more slowly than its peers advance would never get a new stable checkpoint.
        if seq > self.stable {
            self.certificates.insert(seq, certificate);
        }
        self.continue_from(seq);
    }

    /// Makes the certified state at `seq` the starting point for future restarts, by saving it.
    /// Earlier states are dropped unless a restart could already reproduce them (SY-4). Later
    /// states count as safe from a crash only once this save has finished, because a restart would
    /// compute them from this state (CP-6).
    fn continue_from(&mut self, seq: Seq) {
        self.fetched = Fetched { seq, has_lacked_room: false };
        self.saved.forget_all();
        let save = Save { is_fetched: true, ..self.begin_saving(seq) };
        self.outputs.push_back(Output::Save(save));
        self.delete_unneeded();
    }

    // The disk.

    /// Returns the state of the stable checkpoint for saving, if reaching it by replaying the log
    /// after a restart would cost at least `limit` (CP-7).
    ///
    /// Call this after startup and after each input. Calling it only when the stable checkpoint
    /// moves could deadlock: once saving has fallen too far behind, the stable checkpoint does not
    /// move until a save has finished.
    pub(crate) fn take_due_save(&mut self, limit: u64) -> Option<Save> {
        let is_due = !self.is_diverged() && self.saved.is_due(self.stable_state()?, limit);
        is_due.then(|| self.begin_saving(self.stable))
    }

    /// Handles the report that a state is on disk.
    pub(crate) fn on_saved(&mut self, seq: Seq, digest: Digest) {
        if !self.saved.on_saved(seq, digest, self.stable) {
            return;
        }
        if self.saved.certified() == seq {
            self.outputs.push_back(Output::Compact);
        }
        self.make_states_durable();
    }

    /// Handles a full disk. If a fetched state does not fit, a later state is allowed to take its
    /// place, because the later state might be smaller (SY-4).
    ///
    /// If we have already computed the state of the highest certified checkpoint by executing
    /// batches, we save that state instead. Otherwise we only permit another state transfer.
    pub(crate) fn on_no_room(&mut self) {
        if self.is_fetched_state_saved() || self.is_diverged() {
            return;
        }
        self.fetched.has_lacked_room = true;
        let Some(best) = self.best() else { return };
        if best.seq() > self.fetched.seq && self.digest(best.seq()) == Some(best.digest()) {
            self.continue_from(best.seq());
        }
    }

    /// Handles damage in the log up to `seq`: arranges to save a state at or above that number, so
    /// that a restart no longer needs the damaged records (ST-13).
    pub(crate) fn on_log_damaged(&mut self, seq: Seq) {
        self.saved.require(seq);

        // The storage can give up the damaged records only after a compaction has told it that a
        // later state is saved. Such a state might be on disk already, so we request a compaction
        // now, instead of waiting for the next save.
        self.outputs.push_back(Output::Compact);
    }

    /// Gives up all states, because one of their values is wrong (ST-14).
    ///
    /// After an ordinary divergence, we keep the states whose digests match their certificates.
    /// Here a matching digest proves nothing. A state's digest is computed from the stored digests
    /// of its values, and not from the values themselves, so even a state with the certified digest
    /// might contain the wrong value.
    pub(crate) fn on_wrong_value(&mut self) {
        if self.has_wrong_value() {
            return;
        }
        self.condition = Condition::WrongValue;
        self.suspect_from(Seq::GENESIS);
        self.delete_unneeded();
        self.outputs.push_back(Output::WrongValue);
        self.outputs.push_back(Output::FetchLatest);
    }

    // Epochs.

    /// Notes the certificate with which a later epoch begins.
    ///
    /// If the certificate is for our latest saved state, the log up to that state can be deleted.
    /// Otherwise we keep the log since our last certified state, so that operators could still
    /// restore the cluster from this disk while we fetch the new epoch's state (EP-8).
    pub(crate) fn on_epoch_proof(&mut self, start: &CheckpointCertificate) {
        self.saved.on_certificate(start);
    }

    /// Begins an epoch at its first checkpoint. Keeps our states, unless they may be wrong.
    pub(crate) fn begin_epoch(&mut self, start: Seq, window: u64) {
        if self.is_diverged() {
            self.suspect_from(Seq::GENESIS);
        }
        self.saved.forget_below(start);
        *self = States {
            epoch_start: start,
            stable: start,
            window,
            // Old states are deleted when `oldest_needed` rises, which normally happens with each
            // new stable checkpoint. A replica that lags may pass through several epochs without
            // getting one, so we also raise the value here. Otherwise the replica would keep one
            // state for each of these epochs.
            oldest_needed: self.stable.min(self.last_durable()),
            own: mem::take(&mut self.own),
            saved: mem::take(&mut self.saved),
            outputs: mem::take(&mut self.outputs),
            condition: self.condition,
            effort: self.effort,
            ..States::new(self.replay_bytes)
        };
        self.delete_unneeded();
    }

    // The steps of a restart, in the order in which they are called (ST-7).

    /// Restores the stable checkpoint from its certificate in the log.
    pub(crate) fn restore_stable(&mut self, certificate: Verified<CheckpointCertificate>) {
        self.stable = certificate.seq();
        self.certificates.insert(certificate.seq(), certificate);
    }

    /// Restores a state that was saved on disk, and returns whether it is used. We discard the
    /// saved state if it might lack a certificate, and replaying the log has produced a different
    /// state for the same checkpoint.
    ///
    /// An uncertified state may have been computed by another software release, which executes
    /// differently. If we kept that state, this replica would go on disagreeing with its peers even
    /// after its operator has switched to their release (CP-10).
    pub(crate) fn restore_saved(&mut self, seq: Seq, tree: Tree, epoch_end: Option<Seq>) -> bool {
        // There are two ways in which a state above the stable checkpoint gets saved. Either we
        // computed it, and `must_save` demanded the save (CP-6), or we fetched it. A fetched state
        // was certified by a quorum, so we always trust it. A computed state may be uncertified, so
        // if replaying the log has given a different state, we prefer the replayed one.
        let may_be_own = self.saved.must_save(seq, epoch_end == Some(seq));
        if may_be_own && self.digest(seq).is_some_and(|replayed| replayed != tree.digest()) {
            assert!(seq > self.stable, "a start computes no saved state up to the stable one");
            return false;
        }
        self.add(seq, tree, Stage::Durable);
        if seq >= self.epoch_start {
            self.saved.restore(self.own[&seq].milestone(seq));
        }
        true
    }

    /// Takes a state that was computed from the log.
    pub(crate) fn restore_replayed(&mut self, seq: Seq, tree: Tree) {
        if seq >= self.stable {
            self.add(seq, tree, Stage::Hashed);
        }
    }

    /// Compares the restored state of the stable checkpoint with its certificate.
    pub(crate) fn check_restored(&mut self, certificate: Verified<CheckpointCertificate>) {
        self.saved.on_certificate(&certificate);
        if let Some(own) = self.digest(certificate.seq())
            && own != certificate.digest()
        {
            self.diverge(certificate, own);
        }
    }

    /// Ends the restart. Marks each restored state that another restart could reproduce as durable,
    /// so that it may be signed.
    pub(crate) fn on_started(&mut self, epoch_end: Option<Seq>) {
        self.epoch_end = epoch_end;
        self.make_states_durable();
    }
}
