//! Begins the next epoch in all components (EP-7 to EP-9).
//!
//! A new epoch is like a restart without any votes, from the state at the last checkpoint. This
//! replica keeps its state, the waiting requests, its view-change timeout, and its record of how
//! long the recent primaries served. Everything else belongs to the epoch that ended.

use crate::epoch::epoch_proofs_after;
use crate::{Compaction, Notice, Replica, To};
use quorate_core::types::{Epoch, ReplicaId};
use quorate_message::epoch::CONFIGURATION;
use quorate_message::{
    CheckpointCertificate, DropReason, EpochProof, Verified, VerifiedEpochProof,
};
use quorate_state::KeyRange;
use quorate_state::state::system_key;
use std::sync::Arc;

impl Replica {
    /// Begins the next epoch if the last checkpoint of this one became stable (EP-7).
    ///
    /// This runs only after the current input has been handled completely, because that input and
    /// its consequences still belong to the old epoch.
    pub(crate) fn begin_due_epoch(&mut self) {
        let Some(certificate) = self.core.states.take_last_certificate() else { return };
        let tree = self.core.states.state(certificate.seq()).expect("a stable state is on disk");
        let configuration = tree.prove(&KeyRange::single(system_key(CONFIGURATION)));
        let epoch_proof =
            EpochProof { certificate: CheckpointCertificate::clone(&certificate), configuration };
        let record = epoch_proof.proved_record();
        let Some(epoch) = record.and_then(|record| self.core.epoch.followed_by(&record)) else {
            // The certified state names no valid next epoch. That can only happen if more than `f`
            // replicas are faulty, and we have fetched an invalid state that they certified.
            return;
        };
        let previous = self.core.epoch.number();
        let next = VerifiedEpochProof {
            epoch_proof: Arc::new(epoch_proof.clone()),
            certificate: certificate.clone(),
            epoch,
        };
        self.begin_epoch(vec![next], certificate);

        // We might be the only replica that has received a quorum of votes for the last checkpoint,
        // and we send no more votes in the old epoch. So the others might need this proof to follow
        // us into the new epoch (EP-8).
        self.out.send_epoch_proofs(To::Everyone, previous, vec![epoch_proof]);
    }

    /// Handles the proofs of later epochs. The verifier has checked that they form a chain which
    /// starts from our epoch or from an earlier one.
    pub(crate) fn on_epoch_proofs(
        &mut self,
        epoch_proofs: Vec<VerifiedEpochProof>,
    ) -> Result<(), DropReason> {
        // We skip proofs until one directly follows our epoch. We compare epoch ids and not epoch
        // numbers, because former members could use their old keys to sign a second history with
        // the same numbers (EP-9).
        let is_elsewhere =
            |proof: &VerifiedEpochProof| proof.epoch.previous != self.core.epoch.id();
        let epoch_proofs = Vec::from_iter(epoch_proofs.into_iter().skip_while(is_elsewhere));
        let (Some(first), Some(last)) = (epoch_proofs.first(), epoch_proofs.last()) else {
            return Err(DropReason::OtherEpoch);
        };
        let end = first.certificate.clone();
        if end.seq() == self.executed() && !self.core.states.is_diverged() {
            // We have computed the last state of our epoch ourselves, and it will be on disk soon.
            // Its checkpoint then becomes stable, and we begin the next epoch without fetching
            // anything.
            self.learn_certificate(end);
            return Ok(());
        }
        let start = last.certificate.clone();
        self.begin_epoch(epoch_proofs, start);
        Ok(())
    }

    /// Begins the last of the proven epochs. Fetches the state with which that epoch begins if this
    /// replica lacks it.
    pub(crate) fn begin_epoch(
        &mut self,
        epoch_proofs: Vec<VerifiedEpochProof>,
        start: Verified<CheckpointCertificate>,
    ) {
        let Some(epoch) = epoch_proofs.last().map(|last| Arc::clone(&last.epoch)) else { return };
        let number = epoch.number();
        assert!(self.core.agreement.is_drained(), "its outputs belong to the epoch that ends");
        assert_eq!(start.seq(), epoch.start(), "an epoch begins at its certified checkpoint");

        // The requests of undecided batches and the certified state carry over into the new epoch.
        self.requeue_requests(&self.core.agreement.undecided());
        self.core.states.on_epoch_proof(&start);

        self.out.notice(Notice::BeganEpoch(number, epoch.start()));
        self.watchdog.begin_epoch(&epoch, self.core.agreement.views().primary(), self.core.now);
        self.core.epoch = epoch;
        self.core.agreement = self.epochs.begin(&epoch_proofs, &self.core.settings, &mut self.out);
        self.core.participation = self.epochs.begin_start_query(self.core.now, &mut self.out);
        self.reset_for_epoch();

        self.out.begin_epoch(number, Compaction { begins_epoch: true, ..self.compaction() });

        self.mempool.on_new_epoch();
        self.agreed_timers.begin_epoch(self.core.executor.state());
        self.mempool.on_enter_view(self.core.now);
        self.proposer.on_enter_view();
        self.update_empty_batch_timer();
        if self.executed() < start.seq() || self.core.states.is_diverged() {
            self.sync.begin_transfer(start, &self.core, &mut self.out);
        }
        self.tick_start_query();
    }

    /// Drops everything that belongs to the epoch that has ended.
    fn reset_for_epoch(&mut self) {
        let start = self.core.epoch.start();
        if self.core.states.is_diverged() {
            self.sync.recall_states(&self.core, &mut self.out);
        }
        self.core.batches = Default::default();
        self.core.proposals = Default::default();
        self.checkers = Default::default();
        self.due = Default::default();
        self.core.states.begin_epoch(start, self.core.epoch.parameters.window);
        self.sync.begin_epoch(&self.core);
        self.reads.reset_barrier(start);
    }

    /// Rejects a message of another epoch. If its sender is in an earlier epoch, we send it the
    /// epoch proofs that it needs to catch up (EP-8).
    pub(crate) fn on_other_epoch(
        &mut self,
        from: ReplicaId,
        epoch: Epoch,
    ) -> Result<(), DropReason> {
        let pause = self.core.settings.status_interval.halved();
        if epoch < self.core.epoch.number()
            && self.sync.try_send_epoch_proofs(from, self.core.now, pause)
        {
            self.out.send_epoch_proofs(
                To::Peer(from),
                epoch,
                epoch_proofs_after(self.epochs.proofs(), epoch),
            );
        }
        Err(DropReason::OtherEpoch)
    }
}
