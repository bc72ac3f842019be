//! Starting a replica from its disk (ST-3).
//!
//! The disk has a saved state, and a log with the batches that were executed since. The replica
//! executes them again, which takes it to its stable checkpoint and usually beyond (ST-7). Above
//! that checkpoint, the log also has its votes and prepared certificates.

use crate::core::Core;
use crate::epoch::Epochs;
use crate::mempool::Mempool;
use crate::serve::agreed_timers::AgreedTimers;
use crate::states::States;
use crate::states::saved::effort_of;
use crate::sync::Synchroniser;
use crate::sync::fetches::Whereabouts;
use crate::watchdog::Watchdog;
use crate::{
    DiskContents, Effects, Now, RandomBytes, Replica, ReplicaSettings, StartError, VerifiedRecord,
    ViewChangeReason,
};
use quorate_core::crypto::{PublicKey, Signer, SignerFactory, VotingSecret};
use quorate_core::types::{Digest, Nonce, ReplicaId, Seq};
use quorate_execution::Executor;
use quorate_message::{
    ActiveEpoch, Batch, CheckpointCertificate, CommitCertificate, DropReason, Verified,
    VerifiedStartAnswer,
};
use quorate_pbft as pbft;
use quorate_state::{Base, RawService, Tree};
use std::collections::BTreeMap;
use std::sync::Arc;

/// What a replica needs to start, besides the contents of the disk.
pub struct StartOptions {
    pub id: ReplicaId,
    pub settings: ReplicaSettings,
    /// The identity key of this replica, and its signer.
    pub identity: (PublicKey, Arc<dyn Signer>),
    /// Creates the signers of voting keys.
    pub create_signer: SignerFactory,
    /// The secret of a founding member's first voting key. It is used only if the disk has no keys
    /// yet. None if the replica lost its disk.
    pub first_secret: Option<VotingSecret>,
    /// A secure source of random bytes.
    pub random: RandomBytes,
    pub service: Arc<dyn RawService>,
    /// A random number that is new each time the process starts, so that peers' answers to an
    /// earlier run cannot be replayed.
    pub nonce: Nonce,
}

/// The batches that the log has as executed.
type DecidedBatches = BTreeMap<Seq, (Verified<CommitCertificate>, Option<Batch>)>;

/// The records of the log, grouped by the component that needs them.
#[derive(Default)]
struct SortedLog {
    of_agreement: Vec<pbft::Record>,
    /// The batches to which the records in `of_agreement` refer.
    batches: BTreeMap<Digest, Batch>,
    decided: DecidedBatches,
}

impl SortedLog {
    /// Groups the records, and passes those of evidence and complaints directly to the watchdog.
    fn new(records: Vec<VerifiedRecord>, id: ReplicaId, watchdog: &mut Watchdog) -> SortedLog {
        let mut log = SortedLog::default();
        for record in records {
            match record {
                VerifiedRecord::Agreement(record, batch) => {
                    log.of_agreement.push(record);
                    log.batches.extend(batch.map(|batch| (batch.digest(), batch)));
                }
                VerifiedRecord::Decided(certificate, batch) => {
                    log.decided.insert(certificate.seq(), (certificate, batch));
                }
                VerifiedRecord::Evidence(evidence) => watchdog.restore_evidence(evidence),
                VerifiedRecord::Complaint(view) => watchdog.on_complaint(id, view),
                VerifiedRecord::Epoch(_) => {}
            }
        }
        log
    }
}

/// Maximum size of the waiting requests of one client, in full batches.
const MAX_WAITING_BATCHES: u64 = 4;

fn max_waiting_bytes(epoch: &ActiveEpoch) -> usize {
    let bytes = epoch.parameters.batch_bytes.saturating_mul(MAX_WAITING_BATCHES);
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// The first state of the cluster, for a replica that has saved none.
fn first_executor(
    epoch: &ActiveEpoch,
    service: Arc<dyn RawService>,
    base: Option<Base>,
) -> Result<Executor, StartError> {
    Ok(match base {
        Some(base) => Executor::on_base(epoch.genesis(), service, base)?,
        None => Executor::genesis(epoch.genesis(), service),
    })
}

impl Replica {
    /// Starts a replica from the contents of its disk. The effects hold its first messages.
    pub fn start(
        now: Now,
        options: StartOptions,
        disk: DiskContents,
    ) -> Result<(Replica, Effects), StartError> {
        let StartOptions { id, settings, .. } = options;
        let DiskContents { epoch, records, keys, epoch_proofs, states, base } = disk;
        let executor = first_executor(&epoch, Arc::clone(&options.service), base)?;
        let mut watchdog = Watchdog::new(id, Arc::clone(&epoch), &settings, now.instant);
        let SortedLog { of_agreement, batches, decided } =
            SortedLog::new(records, id, &mut watchdog);
        let mut out = Effects::in_epoch(epoch.number());
        let (epochs, agreement) =
            Epochs::start(options, &epoch, epoch_proofs, keys, of_agreement, &mut out);
        let core = Core {
            id,
            settings,
            epoch,
            participation: epochs.begin_start_query(now.instant, &mut out),
            agreement,
            batches: Default::default(),
            proposals: Default::default(),
            executor,
            states: States::new(settings.replay_bytes),
            now: now.instant,
            wall_clock: now.wall,
        };

        let mut replica = Replica {
            epochs,
            checkers: Default::default(),
            empty_batch_limit: Default::default(),
            agreed_timers: AgreedTimers::new(core.executor.state(), core.now),
            work_since_tick: Default::default(),
            sync: Synchroniser::new(&core),
            mempool: Mempool::new(max_waiting_bytes(&core.epoch)),
            proposer: Default::default(),
            watchdog,
            reads: Default::default(),
            tentative: Default::default(),
            due: Default::default(),
            out,
            core,
        };
        replica.restore(states, batches, decided)?;

        // A cluster that was restored from a backup begins with the backup's data, its base state.
        // We refuse to start if this replica has a voting key, but neither has that data nor is
        // fetching a state. A replica with a voting key answers reads, and here it would answer
        // them from an empty state (RS-6).
        if replica.epochs.has_key()
            && replica.core.executor.lacks_base()
            && !replica.is_in_transfer()
        {
            return Err(StartError::NoBase);
        }
        if replica.core.agreement.is_halted() || replica.is_state_ahead_of_log() {
            replica.core.participation.halt(&mut replica.out);
        } else {
            replica.core.states.on_started(replica.core.epoch_end());
            replica.on_tick();
            replica.settle();
            replica.begin_due_epoch();
            replica.begin_proven_epoch();
            replica.settle();
            replica.save_stable_state(replica.saving_limit());
            replica.permit_compaction();
        }
        let effects = std::mem::take(&mut replica.out);
        Ok((replica, effects))
    }

    /// Begins the latest epoch for which the cluster's configuration file has a proof, if the disk
    /// is still in an earlier epoch (EP-9).
    ///
    /// We jump straight to that epoch instead of asking the members of each earlier epoch for its
    /// successor, because those members might all have left the cluster and turned faulty since.
    fn begin_proven_epoch(&mut self) {
        let mut later = self.core.epoch.genesis().proven_epochs();
        later.retain(|proven| proven.epoch.number() > self.core.epoch.number());
        if let Some(start) = later.last().map(|last| last.certificate.clone()) {
            self.begin_epoch(later, start);
            self.check_restored_state();
        }
    }

    /// Whether the saved state is later than the end of the log's epoch (ST-6).
    ///
    /// A state of the next epoch is saved only after the log of that epoch was synced. So if the
    /// state is ahead, the log must be an old copy, which lacks votes that we may have cast since.
    fn is_state_ahead_of_log(&self) -> bool {
        let configuration = self.core.executor.configuration();
        let next = self.core.epoch.number().next();
        configuration.epoch > next
            || (configuration.epoch == next && self.executed() > configuration.start)
    }

    // Replaying the log.

    /// Restores the states, the batches, and the sequence number that must be executed before reads
    /// are answered (the read barrier). The agreement has already been restored from its own
    /// records.
    fn restore(
        &mut self,
        states: BTreeMap<Seq, Tree>,
        mut batches: BTreeMap<Digest, Batch>,
        decided: DecidedBatches,
    ) -> Result<(), StartError> {
        self.core.states.begin_epoch(self.core.epoch.start(), self.core.epoch.parameters.window);
        if let Some(certificate) = self.stable_certificate() {
            self.core.states.restore_stable(certificate.clone());
        }
        self.reproduce_states(states, &decided)?;
        self.restore_decided(decided);
        self.settle();

        // We keep only the batches that the agreement still needs. The log has more, because
        // batches of earlier views stay there until a stable checkpoint covers their numbers.
        for digest in self.core.agreement.retain_needed_batches() {
            if let Some(batch) = batches.remove(&digest) {
                self.store_batch(batch);
            }
        }
        let views = self.core.agreement.views();
        for (seq, _) in views.slots(Seq::GENESIS) {
            self.core.proposals.restore(seq, self.core.now);
        }

        // Before the crash, we may have sent commits that let clients see writes. The log may lack
        // the last decisions, so reads must wait for every batch that may have been decided: those
        // that we have prepared, and those that the last new-view has carried over (RD-4).
        let prepared = self.core.agreement.highest_open_prepared().map(|open| open.seq());
        let chosen = views.entered().map(|entered| views.chosen_by(entered));
        let barrier = prepared.max(chosen).unwrap_or(self.core.epoch.start());
        self.reads.reset_barrier(self.core.epoch.start());
        self.reads.raise_barrier(views.last_entered(), barrier);

        self.update_empty_batch_timer();
        self.check_restored_state();
        self.fetch_missing_state();
        Ok(())
    }

    /// Rebuilds the checkpoint states from before the restart, by loading the saved states and
    /// replaying the logged batches (ST-7).
    ///
    /// Usually there is one saved state, at or below the stable checkpoint. There might also be a
    /// later saved state, if we have fetched one or have reached the end of the epoch. Even then we
    /// compute the state of the stable checkpoint, because peers might still need it.
    fn reproduce_states(
        &mut self,
        mut states: BTreeMap<Seq, Tree>,
        decided: &DecidedBatches,
    ) -> Result<(), StartError> {
        if let Some((&first, _)) = states.range(..=self.stable()).next_back() {
            // If the log still has batches that this saved state covers, it was not compacted after
            // the save, as happens with the save at shutdown. We compact it now, or each restart
            // would read those batches again.
            self.due.compaction |= decided.range(..=first).next().is_some();
            states = states.split_off(&first);
        }
        for (expected, tree) in states {
            if expected > self.stable() {
                self.execute_again(decided, expected);
            }
            if !self.core.states.restore_saved(expected, tree.clone(), self.core.epoch_end()) {
                break;
            }
            self.core.executor = self.core.executor.replace(tree)?;
            let found = self.executed();
            if found != expected {
                return Err(StartError::WrongState { expected, found });
            }
        }
        self.execute_again(decided, Seq(u64::MAX));
        self.agreed_timers = AgreedTimers::new(self.core.executor.state(), self.core.now);
        Ok(())
    }

    /// Executes the logged batches up to the sequence number `last`, or to the first gap. We send
    /// no replies, because a client that did not get its result before the restart will ask again.
    fn execute_again(&mut self, decided: &DecidedBatches, last: Seq) {
        for (&seq, (certificate, batch)) in decided.range(self.executed().next()..) {
            let is_in_epoch =
                seq > self.core.epoch.start() && self.core.epoch_end().is_none_or(|end| seq <= end);
            let is_next = seq == self.executed().next() && !self.core.executor.lacks_base();
            if seq > last || !is_next || !is_in_epoch {
                return;
            }
            let executed = self.core.executor.execute(certificate.digest(), batch.as_ref());
            self.core.states.on_executed(effort_of(batch.as_ref(), executed.work));
            if let Some(tree) = executed.checkpoint {
                self.core.states.restore_replayed(seq, tree);
            }
        }
    }

    /// Restores the decided batches in the window, because peers that are behind may ask for them.
    /// If our stable state is damaged, we also need them ourselves, to execute them once we have
    /// fetched that state (ST-10).
    fn restore_decided(&mut self, mut decided: DecidedBatches) {
        let last = self.core.agreement.window_end();
        let above_stable = decided.split_off(&self.stable().next());
        for (_, (certificate, batch)) in above_stable.into_iter().filter(|(seq, _)| *seq <= last) {
            if let Some(batch) = batch {
                self.store_batch(batch);
            }
            self.core.agreement.restore_decision(certificate);
        }
    }

    /// Fetches the state of the stable checkpoint if replaying the log has not reached it. That
    /// happens if a saved state or a batch was damaged (ST-12), or if a crash interrupted the fetch
    /// with which the epoch began.
    fn fetch_missing_state(&mut self) {
        if self.executed() < self.stable()
            && let Some(certificate) = self.restored_certificate()
        {
            self.sync.begin_transfer(certificate, &self.core, &mut self.out);
        }
    }

    /// The certificate of the stable checkpoint. At the start of an epoch, until the new members
    /// have signed its first checkpoint, this is the previous epoch's certificate from the epoch
    /// proof.
    pub(crate) fn restored_certificate(&self) -> Option<Verified<CheckpointCertificate>> {
        if let Some(certificate) = self.stable_certificate() {
            return Some(certificate.clone());
        }
        if self.stable() != self.core.epoch.start() {
            return None;
        }
        self.epochs.start_certificate().cloned()
    }

    /// Reports a divergence if the restored state differs from its certificate.
    fn check_restored_state(&mut self) {
        if let Some(certificate) = self.restored_certificate() {
            self.core.states.check_restored(certificate);
        }
    }

    // The start query: after a restart and in each new epoch, a replica asks its peers for its own
    // latest signatures before it votes, to find out whether its disk has lost any (ST-4, ST-5).

    pub(crate) fn on_start_query(
        &mut self,
        from: ReplicaId,
        nonce: Nonce,
    ) -> Result<(), DropReason> {
        self.core.participation.on_start_query(from, &mut self.out);

        // An answer is much larger than the query, so we answer the same query again only if our
        // earlier answer was lost.
        if !self.sync.try_answer_start(from, nonce, self.core.now) {
            return Err(DropReason::Duplicate);
        }
        self.epochs.answer_start_query(from, nonce, &self.core, &mut self.out);
        Ok(())
    }

    /// Handles a peer's answer to the query that this replica sends after a restart and in each new
    /// epoch. The replica halts if the answer shows that its log has lost votes, and otherwise may
    /// vote once a quorum has answered.
    pub(crate) fn on_start_answer(
        &mut self,
        from: ReplicaId,
        answer: VerifiedStartAnswer,
    ) -> Result<(), DropReason> {
        self.core.participation.require_open_query(answer.nonce)?;
        self.core.agreement.compare_log_with(&answer);
        if self.core.agreement.is_halted() {
            self.core.participation.halt(&mut self.out);
            return Ok(());
        }
        let is_first = self.core.participation.count_start_answer(
            from,
            self.core.epoch.committee().quorum(),
            &mut self.out,
        );

        // An answer can make reads wait until we have executed a higher sequence number. Only the
        // first answer of each peer may do so, because a faulty peer could otherwise raise that
        // number again and again.
        if is_first {
            self.raise_barrier_for(&answer);
        }
        if let Some(certificate) = answer.stable {
            self.learn_certificate(certificate);
        }
        self.due.voting = true;
        Ok(())
    }

    /// Makes reads wait for all batches that may have been decided, as far as a peer knows (RD-4).
    fn raise_barrier_for(&mut self, answer: &VerifiedStartAnswer) {
        // Reads must wait for the batch in the peer's highest prepared certificate, unless we know
        // that it was not decided. We know that if a later new-view ends below the batch's sequence
        // number, because a new-view carries over all decided batches. Reads must not wait in that
        // case, since an idle cluster might never execute that sequence number.
        if let Some(certificate) = &answer.highest
            && !self.core.agreement.views().is_ruled_out(certificate.view(), certificate.seq())
        {
            self.reads.raise_barrier(certificate.view(), certificate.seq());
        }
        if let Some(certificate) = &answer.stable {
            self.reads.raise_barrier(answer.view, certificate.seq());
        }
    }

    /// Begins to vote if the checks that follow a restart or a new epoch are complete, and casts
    /// all votes that this replica has held back until then.
    pub(crate) fn try_begin_voting(&mut self) {
        let quorum = self.core.epoch.committee().quorum();
        if !self.core.participation.try_end_start(quorum, &self.core.states, &mut self.out) {
            return;
        }
        self.watchdog.restart_timers(self.core.now);
        self.core.agreement.begin_voting(self.core.epoch_end());
        self.core.proposals.retain_window(self.stable(), self.core.agreement.window_end());
        self.vote_for_checkpoints();

        // The log may hold proposals without their batches.
        for (seq, digest) in Vec::from_iter(self.core.agreement.views().accepted(Seq::GENESIS)) {
            self.fetch_batch(digest, Whereabouts::unknown(seq));
        }

        // A restarted primary cannot propose the next sequence number if it may already have done
        // so before the crash. It then resigns at once, or the cluster would stand still until the
        // backups time out (OP-5).
        if self.core.agreement.must_resign(self.executed()) {
            self.complain(self.view().next(), ViewChangeReason::CannotPropose);
        }
        self.process_complaints();
        self.due.new_view = true;
        self.due.proposal = true;
    }
}
