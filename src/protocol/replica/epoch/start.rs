//! Starting a replica from its disk (ST-3).
//!
//! The disk has a saved state, and a log with the batches that were executed since. The replica
//! executes them again, which takes it to its stable checkpoint and usually beyond (ST-7). Above
//! that checkpoint, the log also has its votes and prepared certificates.

use super::epochs::Announcements;
use super::voting_keys::{RandomBytes, StoredKeys, VotingKeys};
use crate::agreement::checkpoints::Checkpoints;
use crate::agreement::entries::Entries;
use crate::agreement::saved_states::effort_of;
use crate::agreement::views::{EnteredView, Views};
use crate::agreement::vote_guard::VoteGuard;
use crate::agreement::vote_reservation::VoteReservation;
use crate::mempool::Mempool;
use crate::serve::agreed_timers::AgreedTimers;

use crate::serve::reads::Reads;
use crate::sync::deliveries::Deliveries;
use crate::sync::fetches::Fetches;
use crate::sync::lent_states::LentStates;
use crate::sync::peers::Peers;
use crate::sync::sources::Sources;
use crate::watchdog::Watchdog;
use crate::{
    Effects, Notice, Now, Participation, Record, Replica, ReplicaSettings, VerifiedRecord,
};
use quorate_core::crypto::{PublicKey, Scheme, Signer, SignerFactory, VotingSecret};
use quorate_core::types::{Nonce, RateLimit, ReplicaId, Seq, View};
use quorate_execution::{Executor, RestoreStateError};
use quorate_message::origin::{ClientConflict, Origin};
use quorate_message::{
    ActiveEpoch, Batch, CheckpointCertificate, Commit, CommitCertificate, EpochProof, PrePrepare,
    Prepare, PreparedCertificate, Reject, Verified, VerifiedGenesis, Verifier,
};
use quorate_state::{Base, RawService, Tree};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The inputs of a start, besides the contents of the disk.
pub struct StartOptions {
    pub id: ReplicaId,
    pub settings: ReplicaSettings,
    /// The permanent key of this replica, and its signer.
    pub identity: (PublicKey, Arc<dyn Signer>),
    /// Creates the signers of voting keys.
    pub create_signer: SignerFactory,
    /// The secret of the first voting key, for a disk without keys. None if the replica lost its
    /// disk.
    pub first_secret: Option<VotingSecret>,
    /// A secure source of random bytes.
    pub random: RandomBytes,
    pub service: Arc<dyn RawService>,
    /// A random number, new for each start.
    pub nonce: Nonce,
}

/// The contents of the disk at a start, as the storage has read them.
#[derive(Clone, Default)]
pub struct RawDisk {
    /// The records of the log that are not obsolete, in order.
    pub records: Vec<Record>,
    /// None until the first start has stored them.
    pub keys: Option<StoredKeys>,
    /// The epoch proofs, from the first on.
    pub epoch_proofs: Vec<EpochProof>,
    /// The saved states, from the one at which the log's batches begin.
    pub states: BTreeMap<Seq, Tree>,
}

/// The batches that the log has as executed.
type DecidedBatches = BTreeMap<Seq, (Verified<CommitCertificate>, Option<Batch>)>;

/// The verified contents of the disk at a start.
pub struct DiskContents {
    epoch: Arc<ActiveEpoch>,
    records: Vec<VerifiedRecord>,
    keys: Option<StoredKeys>,
    /// The epoch proofs from epoch 0 to `epoch`.
    epoch_proofs: Vec<Arc<EpochProof>>,
    states: BTreeMap<Seq, Tree>,
    base: Option<Base>,
}

impl DiskContents {
    /// Verifies the epoch proofs from epoch 0 on, and then the records in the epoch of the log.
    pub fn verify<S: Scheme>(
        genesis: Arc<VerifiedGenesis>,
        disk: RawDisk,
        verifier_for: impl Fn(&Arc<ActiveEpoch>) -> Verifier<S>,
    ) -> Result<DiskContents, StartError> {
        let RawDisk { records, keys, mut epoch_proofs, states } = disk;
        let count = usize::try_from(Record::epoch_of(&records).0).unwrap_or(usize::MAX);

        // The proof of an epoch is written before its log. After a crash between the two, we are
        // still in the epoch of the log, and learn the next one again.
        epoch_proofs.truncate(count);
        let first = ActiveEpoch::first(genesis);
        let chain = verifier_for(&first).chain(epoch_proofs).map_err(|reject| match reject {
            Reject::ContradictsClusterFile => StartError::OtherEpochs,
            other => StartError::EpochProofs(other),
        })?;
        if chain.len() < count {
            return Err(StartError::EpochProofs(Reject::NotHere));
        }
        let epoch = chain.last().map_or(first, |last| Arc::clone(&last.epoch));
        let verifier = verifier_for(&epoch);
        let verify = |(index, record)| {
            VerifiedRecord::verify(&verifier, record)
                .map_err(|reject| StartError::Record { index, reject })
        };
        let records = records.into_iter().enumerate().map(verify).collect::<Result<_, _>>()?;
        let epoch_proofs = chain.into_iter().map(|verified| verified.epoch_proof).collect();
        Ok(DiskContents { epoch, records, keys, epoch_proofs, states, base: None })
    }

    /// The origin of a restored cluster, if the disk has no state to continue from (RS-6).
    pub fn wanted_base(&self) -> Option<&Origin> {
        self.epoch.genesis().origin.as_ref().filter(|_| self.states.is_empty())
    }

    /// Adds the base that [`DiskContents::wanted_base`] names.
    pub fn set_base(&mut self, base: Base) {
        self.base = Some(base);
    }

    /// The epoch of the log; epoch 0 for a new log.
    pub fn epoch(&self) -> &Arc<ActiveEpoch> {
        &self.epoch
    }
}

/// Advice for data that can no longer be used.
const RECOVER: &str =
    "move everything out of the data directory, and start the node with --recover";

/// Why a replica cannot start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    /// An epoch proof is invalid or missing.
    #[error(
        "the epoch proofs in the data directory are invalid ({0:?}): the disk is damaged; \
         {RECOVER}"
    )]
    EpochProofs(Reject),
    /// The disk and the cluster file prove different ends of one epoch.
    #[error(
        "the cluster file and the data directory prove different epochs: a quorum of earlier replicas \
         has signed two histories. Keep both, and compare the cluster file with those of the other parties"
    )]
    OtherEpochs,
    /// A record of the log is invalid.
    #[error(
        "record {index} of the log is invalid ({reject:?}): the disk is damaged, or another \
         version wrote the log; {RECOVER}"
    )]
    Record {
        /// Index of the record, from 0.
        index: usize,
        /// Why it is invalid.
        reject: Reject,
    },
    /// The saved state cannot be read.
    #[error("the saved state cannot be read ({0}): {RECOVER}")]
    State(#[from] RestoreStateError),
    /// A restored cluster has no checkpoint yet, and the replica has no base.
    #[error(
        "this cluster starts from a restored state, but base.state is missing: put the file that \
         'quorate snapshot restore' wrote beside this replica's cluster.toml"
    )]
    NoBase,
    /// The genesis does not fit its base.
    #[error("the cluster file does not fit base.state: {0}")]
    Base(#[from] ClientConflict),
    /// The saved state belongs to another number.
    #[error(
        "the file for the state of batch {expected} holds that of batch {found}: it is damaged; \
         {RECOVER}"
    )]
    WrongState {
        /// The number under which the state was saved.
        expected: Seq,
        /// The number that the state names.
        found: Seq,
    },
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

/// Whether a log has a vote before the new-view of its view, and so has lost data (ST-6).
///
/// A replica votes only in a view that it has entered. Without that record, the vote would be in
/// the guard but in no slot, and a primary would try to use its number again.
fn lacks_new_view(records: &[VerifiedRecord]) -> bool {
    let mut entered = View::FIRST;
    for record in records {
        let voted_in = match record {
            VerifiedRecord::NewView(new_view) => {
                entered = entered.max(new_view.body.view);
                continue;
            }
            VerifiedRecord::PrePrepare(proposal, _) => proposal.body.view,
            VerifiedRecord::Prepare(vote) => vote.body.view,
            VerifiedRecord::Prepared(certificate, _) => certificate.view(),
            _ => continue,
        };
        if voted_in > entered {
            return true;
        }
    }
    false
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
        let committee = epoch.committee();
        let start = epoch.start();
        let executor = first_executor(&epoch, options.service, base)?;

        let mut random = options.random;
        let stored = keys.clone().unwrap_or_else(|| {
            // Only a founding member's first start gets the secret of a listed key, from a file
            // that is then deleted. After a lost disk, we draw one that the epoch does not list, so
            // we cannot vote twice (EP-5).
            let next = options.first_secret.unwrap_or_else(|| VotingSecret::new(random()));
            StoredKeys { epoch: epoch.number(), current: None, next }
        });
        let StoredKeys { epoch: stored_in, current, next } = stored;
        let mut voting_keys =
            VotingKeys::new(current, next, random, options.create_signer, options.identity);
        let signer = if stored_in < epoch.number() {
            // A crash came between the first record of this epoch and its keys (EP-2).
            voting_keys.begin_epoch(epoch.voting_key(id))
        } else {
            voting_keys.adopt_listed_key(epoch.voting_key(id))
        };
        let has_key = signer.is_some();

        // A key that we have just drawn must be on disk before we announce it.
        let mut out = Effects::in_epoch(epoch.number());
        let to_store = voting_keys.stored(epoch.number());
        if keys.as_ref() != Some(&to_store) {
            out.store_keys(to_store);
        }

        let mut replica = Replica {
            id,
            committee,
            settings,
            participation: Participation::AwaitingNextEpoch,
            start_nonce: options.nonce,
            voting_keys,
            announcements: Announcements::default(),
            epoch_proofs,
            vote_guard: VoteGuard::new(epoch.id(), signer),
            agreed_timers: AgreedTimers::new(executor.state(), now.instant),
            executor,
            work_since_tick: Default::default(),
            views: Views::new(id, committee, start),
            entries: Entries::new(start),
            checkpoints: Checkpoints::default(),
            mempool: Mempool::new(max_waiting_bytes(&epoch)),
            watchdog: Watchdog::new(id, Arc::clone(&epoch), &settings, now.instant),
            peers: Peers::new(now.instant),
            deliveries: Deliveries::new(id),
            sources: Sources::new(&settings, &epoch),
            fetches: Fetches::default(),
            transfer: None,
            lent_states: LentStates::default(),
            empty_batch_limit: RateLimit::default(),
            checkers: Default::default(),
            vote_reservation: VoteReservation::default(),
            reads: Reads::default(),
            tentative: Default::default(),
            now,
            is_compaction_due: false,
            out,
            epoch,
        };
        replica.participation = replica.first_participation(has_key);
        replica.checkpoints.begin_epoch(start);
        replica.reads.reset_barrier(start);
        let lacks_new_view = lacks_new_view(&records);
        replica.replay_log(records, states)?;

        // A replica that may vote also answers reads, unless it is fetching a state. Without the
        // first state of a restored cluster, it would answer them from an empty one (RS-6).
        if has_key && replica.executor.lacks_base() && replica.transfer.is_none() {
            return Err(StartError::NoBase);
        }
        if lacks_new_view || replica.is_state_ahead_of_log() {
            replica.halt();
        } else {
            replica.make_states_durable();
            replica.on_tick();
            replica.begin_due_epoch();
            replica.begin_proven_epoch();
            replica.save_stable_state(replica.saving_limit());
            replica.permit_compaction();
        }
        let effects = std::mem::take(&mut replica.out);
        Ok((replica, effects))
    }

    /// Begins the latest epoch that the cluster file proves, if the disk is older (EP-9).
    ///
    /// The members of the epochs between may all have left and turned faulty since. We must not
    /// learn the way forward from them.
    fn begin_proven_epoch(&mut self) {
        let mut later = self.epoch.genesis().proven_epochs();
        later.retain(|proven| proven.epoch.number() > self.epoch.number());
        if let Some(start) = later.last().map(|last| last.certificate()) {
            self.begin_epoch(later, start);
            self.check_restored_state();
        }
    }

    /// Stops this replica for good, because its log has lost data (ST-5, ST-6).
    pub(super) fn halt(&mut self) {
        self.participation = Participation::Halted;
        self.out.notice(Notice::RolledBack);
    }

    // Replaying the log.

    /// Restores the view, the signed votes and the certificates from the log (ST-3).
    fn replay_log(
        &mut self,
        records: Vec<VerifiedRecord>,
        states: BTreeMap<Seq, Tree>,
    ) -> Result<(), StartError> {
        let mut decided = DecidedBatches::new();
        for record in records {
            self.replay_record(record, &mut decided);
        }
        self.reproduce_states(states, &decided)?;
        self.restore_decided(decided);
        self.drop_settled_slots();
        self.forbid_unlogged_votes();

        // Before the crash, we may have sent commits that let clients see writes. The log may lack
        // the last decisions, so reads wait for all that may have been (RD-4).
        let prepared = self.highest_open_prepared().map(|open| open.seq());
        let chosen = self.views.entered().map(|entered| self.views.chosen_by(entered));
        let barrier = prepared.max(chosen).unwrap_or(self.epoch.start());
        self.reads.raise_barrier(self.views.last_entered(), barrier);

        self.update_empty_batch_timer();
        self.views.accept_chosen(self.stable(), self.window_end(), self.now.instant);
        // The log keeps the batches of earlier views until their numbers are stable.
        self.delete_unused_batches();
        self.check_restored_state();
        // A crash may have separated the new-view in the log from its pre-prepares.
        if let Some(entered) = self.views.entered().cloned() {
            self.record_own_proposals(&entered.body);
        }
        self.fetch_missing_state();
        Ok(())
    }

    /// Computes the states that were durable before the restart (ST-7).
    ///
    /// Usually there is one saved state, at or below the stable checkpoint. A later one was fetched
    /// or ends the epoch. Peers may still need the stable state then, so we compute that, too.
    fn reproduce_states(
        &mut self,
        mut states: BTreeMap<Seq, Tree>,
        decided: &DecidedBatches,
    ) -> Result<(), StartError> {
        if let Some((&first, _)) = states.range(..=self.stable()).next_back() {
            states = states.split_off(&first);
        }
        for (expected, tree) in states {
            if expected > self.stable() {
                self.execute_again(decided, expected);
            }
            self.executor = self.executor.replace(tree.clone())?;
            let found = self.executed();
            if found != expected {
                return Err(StartError::WrongState { expected, found });
            }
            self.checkpoints.restore_saved_state(found, tree, self.epoch.start());
        }
        self.execute_again(decided, Seq(u64::MAX));
        self.agreed_timers = AgreedTimers::new(self.executor.state(), self.now.instant);
        Ok(())
    }

    /// Executes the logged batches below a number, up to the first gap. Their results were sent
    /// before the restart, and clients that lack one ask for it.
    fn execute_again(&mut self, decided: &DecidedBatches, until: Seq) {
        for (&seq, (certificate, batch)) in decided.range(self.executed().next()..) {
            let is_in_epoch =
                seq > self.epoch.start() && self.epoch_end().is_none_or(|end| seq <= end);
            let is_next = seq == self.executed().next() && !self.executor.lacks_base();
            if seq >= until || !is_next || !is_in_epoch {
                return;
            }
            let executed = self.executor.execute(certificate.digest(), batch.as_ref());
            self.checkpoints.add_effort(effort_of(batch.as_ref(), executed.work));
            if let Some(tree) = executed.checkpoint {
                self.checkpoints.restore_replayed_state(seq, tree);
            }
        }
    }

    /// Keeps the executed batches in the window, for peers that are behind.
    fn restore_decided(&mut self, mut decided: DecidedBatches) {
        let last = self.executed().min(self.window_end());
        let above_stable = decided.split_off(&self.stable().next());
        for (_, (certificate, batch)) in above_stable.into_iter().filter(|(seq, _)| *seq <= last) {
            if let Some(batch) = batch {
                self.entries.add_batch(batch);
            }
            self.entries.add_decided(certificate);
        }
    }

    /// Fetches the stable state if the disk does not reproduce it: a saved state was damaged, or a
    /// crash interrupted the fetch with which the epoch began.
    fn fetch_missing_state(&mut self) {
        if self.executed() < self.stable()
            && let Some(certificate) = self.restored_certificate()
        {
            self.begin_transfer(certificate);
        }
    }

    /// The certificate of the stable checkpoint. Until the members have signed the start of an
    /// epoch again, the proof of the epoch has it.
    fn restored_certificate(&self) -> Option<Verified<CheckpointCertificate>> {
        if let Some(certificate) = &self.checkpoints.certificate {
            return Some(certificate.clone());
        }
        if self.stable() != self.epoch.start() {
            return None;
        }
        self.epoch_proofs.last().map(|epoch_proof| Verified::of_epoch_proof(epoch_proof))
    }

    /// Reports a divergence if the restored state differs from its certificate.
    fn check_restored_state(&mut self) {
        let Some(certificate) = self.restored_certificate() else { return };
        self.checkpoints.saved.on_certificate(&certificate);
        let own = self.checkpoints.state(certificate.seq()).map(Tree::digest);
        if let Some(own) = own.filter(|own| *own != certificate.digest()) {
            self.on_divergence(&certificate, own);
        }
    }

    /// Restores one record.
    ///
    /// The guard remembers each vote, whatever its view. The slots get only those of the current
    /// view, so that they count towards its quorums again. A compacted log may repeat a vote, so
    /// duplicates are ignored.
    fn replay_record(&mut self, record: VerifiedRecord, decided: &mut DecidedBatches) {
        let now = self.now.instant;
        match record {
            VerifiedRecord::PrePrepare(proposal, batch) => {
                let PrePrepare { view, seq, .. } = proposal.body;
                self.vote_guard.remember_logged(&proposal.body);
                if let Some(batch) = batch {
                    self.entries.add_batch(batch);
                }
                if let Some(slot) = self.views.restored_slot(view, seq, now) {
                    slot.proposal = Some(proposal);
                    self.views.note_proposed(seq);
                }
            }
            VerifiedRecord::Prepare(vote) => {
                let Prepare { view, seq, .. } = vote.body;
                self.vote_guard.remember_logged(&vote.body);
                if let Some(slot) = self.views.restored_slot(view, seq, now) {
                    let _ = slot.prepares.count(vote);
                }
            }
            VerifiedRecord::Prepared(certificate, batch) => {
                self.restore_prepared(certificate, batch);
            }
            VerifiedRecord::Decided(certificate, batch) => {
                decided.insert(certificate.seq(), (certificate, batch));
            }
            // The vote counts again once the state is known to be durable (CP-1).
            VerifiedRecord::Checkpoint(vote) => self.vote_guard.remember_logged(&vote.body),
            VerifiedRecord::Stable(certificate) => self.checkpoints.restore(certificate),
            VerifiedRecord::ViewChange(view_change) => {
                let view = view_change.body.view;
                self.vote_guard.remember_logged(&view_change.body);
                if view > self.view() {
                    self.views.leave_for(view);
                    self.views.add_view_change(view_change);
                }
            }
            VerifiedRecord::NewView(new_view) => self.restore_new_view(new_view),
            VerifiedRecord::Evidence(evidence) => self.watchdog.accusations.restore(evidence),
            VerifiedRecord::Epoch(_) => {}
            VerifiedRecord::Reserved(view, up_to) => self.vote_reservation.restore(view, up_to),
            VerifiedRecord::Complaint(view) => self.watchdog.complaints.add(self.id, view),
        }
    }

    /// Restores a prepared certificate.
    fn restore_prepared(
        &mut self,
        certificate: Verified<PreparedCertificate>,
        batch: Option<Batch>,
    ) {
        let view = certificate.view();
        let seq = certificate.seq();
        let digest = certificate.digest();

        // Commits are not logged. We logged this certificate in order to commit, so we must assume
        // that the commit has left.
        self.vote_guard.remember_logged(&Commit { view, seq, digest, by: self.id });
        if let Some(batch) = batch {
            self.entries.add_batch(batch);
        }
        if let Some(slot) = self.views.restored_slot(view, seq, self.now.instant) {
            slot.proposal = Some(certificate.verified_proposal());
            for vote in certificate.verified_prepares() {
                let _ = slot.prepares.count(vote);
            }
        }
        self.entries.add_prepared(certificate);
    }

    fn restore_new_view(&mut self, entered: EnteredView) {
        let body = &entered.body;
        let view = body.view;
        if body.by == self.id {
            self.vote_guard.remember_logged(body);
            for proposal in &body.pre_prepares {
                self.vote_guard.remember_logged(&proposal.body);
            }
        }

        // The head of a compacted log repeats the latest new-view.
        if self.views.has_reached(view) {
            return;
        }
        self.vote_guard.enter_view(view);
        self.views.enter(Arc::new(entered), self.stable());
    }

    /// Drops all data up to the stable checkpoint, and the slots above the window.
    fn drop_settled_slots(&mut self) {
        let stable = self.stable();
        self.entries.remove_through(stable);
        self.views.remove_through(stable);
        self.views.remove_above(self.window_end());
        self.forget_settled_votes();
    }

    /// The prepared certificate of the highest number that may still be decided (RD-4).
    ///
    /// The latest new-view may have left out others.
    pub(super) fn highest_open_prepared(&self) -> Option<&Verified<PreparedCertificate>> {
        self.entries
            .all_prepared()
            .rev()
            .find(|certificate| !self.views.is_ruled_out(certificate.view(), certificate.seq()))
    }
}
