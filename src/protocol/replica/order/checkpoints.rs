//! Carries out what [`States`](crate::states::States) decides about checkpoints.

use crate::states::Output;
use crate::states::saved::SMALL_EFFORT;
use crate::{Chore, Notice, Replica, Save};
use quorate_message::{CheckpointCertificate, Verified};

impl Replica {
    pub(crate) fn on_states_output(&mut self, output: Output) {
        match output {
            Output::Hash(seq, tree) => self.out.chore(Chore::hash(seq, tree)),
            Output::Save(save) => self.save(save),
            Output::Vote => self.vote_for_checkpoints(),
            Output::MakeStable(certificate) => self.make_stable(certificate),
            Output::Diverged { certificate, own } => {
                let seq = certificate.seq();
                self.out.notice(Notice::Diverged { seq, certified: certificate.digest(), own });
                self.sync.begin_transfer(certificate, &self.core, &mut self.out);
            }
            Output::WrongValue => {
                self.out.notice(Notice::WrongValue(self.stable()));

                // The wrong value might have spread to two other places: the old states that we
                // keep for downloads by others, and our own running state transfer, which reuses
                // parts of our state. So we end those downloads and the transfer.
                self.sync.recall_states(&self.core, &mut self.out);
                self.sync.abandon_transfer(&mut self.out);
            }
            Output::FetchLatest => {
                let latest = self.core.states.best().cloned().or(self.restored_certificate());
                if let Some(latest) = latest.filter(|_| !self.is_in_transfer()) {
                    self.sync.begin_transfer(latest, &self.core, &mut self.out);
                }
            }
            Output::Compact => self.due.compaction = true,
            Output::Free(trees) => self.out.chore(Chore::free(trees)),
        }
    }

    /// Sends checkpoint votes for the states that may be signed now (CP-1, CP-9). The agreement
    /// skips each checkpoint for which this replica has already voted, even if the digest was
    /// different.
    pub(crate) fn vote_for_checkpoints(&mut self) {
        let signable = self.core.states.signable(
            self.core.id,
            &self.core.epoch,
            self.core.agreement.checkpoint_votes(),
        );
        for (seq, digest) in signable {
            self.core.agreement.vote_for_checkpoint(seq, digest);
        }
    }

    /// Keeps a checkpoint certificate if it is the highest so far. Returns whether it is.
    pub(crate) fn learn_certificate(
        &mut self,
        certificate: Verified<CheckpointCertificate>,
    ) -> bool {
        self.core.agreement.certify_start(&certificate)
            || self.core.states.on_certificate(certificate)
    }

    /// Moves the window to a new stable checkpoint, and drops everything up to it (CP-2).
    fn make_stable(&mut self, certificate: Verified<CheckpointCertificate>) {
        let seq = certificate.seq();
        self.out.notice(Notice::Stable(seq, certificate.digest()));

        // If we have executed the whole window of sequence numbers, the primary has been unable to
        // propose while it waited for this checkpoint to move the window. We report progress, so
        // that the watchdog does not take that pause for a failure of the primary (VC-3).
        if self.executed() >= self.core.agreement.window_end() {
            self.watchdog.on_progress(self.core.now);
        }
        self.core.agreement.make_stable(certificate, self.core.epoch_end());
        assert_eq!(self.stable(), seq, "the agreement and the states have one stable checkpoint");
        self.core.proposals.retain_window(seq, self.core.agreement.window_end());
        self.due.deletion = true;
        self.due.proposal = true;
    }

    /// Returns how many bytes of batches a restart may have to replay before this replica saves its
    /// state. Depending on the replica's ID, that is between half and all of `replay_bytes`.
    ///
    /// Saving slows a replica down. If all replicas had the same limit, they would all save at the
    /// same checkpoint, and clients would notice because no quorum would be running at full speed.
    pub(crate) fn saving_limit(&self) -> u64 {
        let limit = self.core.settings.replay_bytes;
        let own = limit - limit / 6 * u64::from(self.core.id.0 % 4);

        // At the end of an epoch, clients have to wait until its last state is saved. So we save
        // more often as the end approaches, which leaves little for that last save to write.
        if self.core.needs_empty_batches() { own.min(SMALL_EFFORT) } else { own }
    }

    /// Saves the stable state if a restart would have to replay at least `limit` bytes of batches
    /// to reach it (CP-7).
    pub(crate) fn save_stable_state(&mut self, limit: u64) {
        if !self.is_halted()
            && let Some(save) = self.core.states.take_due_save(limit)
        {
            self.save(save);
        }
    }

    fn save(&mut self, save: Save) {
        // The host is allowed to delete the earlier saved states only if the log has the
        // certificate of this state, since an uncertified state might be wrong. It is not enough to
        // check that the checkpoint is stable, because an epoch's first checkpoint is stable before
        // its certificate for the new epoch has been logged (EP-7). So we look at the certificate
        // itself.
        let logged = self.stable_certificate().map(|certificate| certificate.digest());
        let is_stable = !save.is_fetched && logged == Some(save.digest);
        self.out.save(Save { is_stable, ..save });
    }
}
