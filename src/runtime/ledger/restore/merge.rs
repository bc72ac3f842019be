//! Replays each input alone, and keeps what it adds to the others (RS-2).

use super::clients::reapply;
use super::forks::{ForkCheck, history_digest};
use super::pending::Pending;
use super::stop::Stop;
use super::{
    CLUSTER_FILE, LaterDecision, Point, RestoreError, RestoreInput, Restored, UnreachedEpoch, Until,
};
use crate::{LedgerRecord, Replay, ReplayError, ReplayEvent};
use quorate_core::crypto::Scheme;
use quorate_core::types::{Epoch, Seq};
use quorate_execution::Executor;
use quorate_message::{ActiveEpoch, EpochProof, VerifiedEpochProof};
use quorate_state::{Base, MAX_RESTORED_REVISION, RawService, RawSnapshot};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) struct Merge {
    /// The latest state that an input has reached alone.
    latest: Option<Executor>,
    /// The latest other state that is not beyond the stop. We keep only one, because each further
    /// state would need as much memory again.
    earlier: Option<Executor>,
    stop: Stop,
    /// The history digests.
    forks: ForkCheck,
    /// The digests of the decided batches, executed or not.
    batches: ForkCheck,
    pending: Pending,
    first_epoch: Arc<ActiveEpoch>,
    /// The later epochs, each with an input that proves it, unless only the cluster file does.
    epochs: BTreeMap<Epoch, (Arc<ActiveEpoch>, Option<String>)>,
}

impl Merge {
    pub(super) fn new(first_epoch: Arc<ActiveEpoch>, until: Until) -> Merge {
        let mut forks = ForkCheck::default();
        let mut epochs = BTreeMap::new();
        for VerifiedEpochProof { epoch_proof, epoch, .. } in first_epoch.genesis().proven_epochs() {
            forks
                .add(CLUSTER_FILE, epoch.start(), epoch_proof.certificate.digest())
                .expect("each epoch starts at a higher number");
            epochs.insert(epoch.number(), (epoch, None));
        }
        Merge {
            latest: Default::default(),
            earlier: Default::default(),
            stop: Stop::new(until),
            forks,
            batches: Default::default(),
            pending: Default::default(),
            first_epoch,
            epochs,
        }
    }

    /// Reads an input to its end. The replay is new, so no other input can cause its errors.
    pub(super) fn read<S: Scheme + Clone, E: From<RestoreError>>(
        &mut self,
        RestoreInput { name, is_disk, records }: RestoreInput<'_, E>,
        replay: Replay<S>,
    ) -> Result<(), E> {
        let mut replay = replay.for_disk(is_disk);
        for record in records {
            self.apply(&name, &mut replay, record?)?;
        }
        self.add_state(replay.take_executor().map_err(invalid(&name))?);
        Ok(())
    }

    fn apply<S: Scheme + Clone>(
        &mut self,
        input: &str,
        replay: &mut Replay<S>,
        record: LedgerRecord,
    ) -> Result<(), RestoreError> {
        match (&record, replay.executor()) {
            (LedgerRecord::Decided(certificate, batch), Ok(executor))
                if certificate.seq() == replay.reached().next() =>
            {
                self.stop.before_batch(executor, batch.as_ref());
            }
            // This record jumps ahead, so the replay would drop the state that it has reached. We
            // keep that state, because pending batches may continue it.
            (
                LedgerRecord::Epoch(EpochProof { certificate, .. })
                | LedgerRecord::State(Some(certificate)),
                Ok(_),
            ) if certificate.seq() > replay.reached() => {
                self.add_state(replay.take_executor().map_err(invalid(input))?);
            }
            (_, Ok(executor)) => self.stop.before_batch(executor, None),
            (_, Err(_)) => {}
        }
        match replay.apply(record).map_err(invalid(input))? {
            ReplayEvent::Batch(batch) => {
                self.batches.add(input, batch.seq, batch.digest)?;
                let executor = replay.executor().map_err(invalid(input))?;
                self.forks.add(input, batch.seq, history_digest(executor))
            }
            ReplayEvent::State { seq, .. } => {
                let executor = replay.executor().map_err(invalid(input))?;
                self.stop.after_gap(executor);
                self.forks.add(input, seq, history_digest(executor))
            }
            ReplayEvent::Epoch(epoch) => {
                let proof = replay.epoch_proofs().last().expect("it began this epoch");
                self.forks.add(input, proof.certificate.seq(), proof.certificate.digest())?;
                self.add_epoch(input, epoch)
            }
            ReplayEvent::Pending(batch) => {
                if batch.is_decided {
                    self.batches.add(input, batch.seq, batch.digest)?;
                }
                self.pending.add(input, replay.verifier().epoch().number(), batch);
                Ok(())
            }
            ReplayEvent::Part | ReplayEvent::Checkpoint(_) => Ok(()),
        }
    }

    fn add_epoch(&mut self, input: &str, epoch: Arc<ActiveEpoch>) -> Result<(), RestoreError> {
        let start = epoch.start();
        let (known, other) = self.epochs.entry(epoch.number()).or_insert((epoch, None));
        let other = other.get_or_insert_with(|| input.into());
        let conflict = || RestoreError::conflict(other, input, start.min(known.start()));
        if known.start() == start { Ok(()) } else { Err(conflict()) }
    }

    pub(super) fn add_state(&mut self, executor: Option<Executor>) {
        let Some(executor) = executor else { return };
        self.stop.before_batch(&executor, None);
        let other = match self.latest.as_ref().map(Executor::executed) {
            Some(latest) if latest == executor.executed() => None,
            Some(latest) if latest > executor.executed() => Some(executor),
            _ => self.latest.replace(executor),
        };
        let other = other.filter(|other| !self.stop.is_beyond(other));
        self.earlier = self.earlier.take().into_iter().chain(other).max_by_key(Executor::executed);
    }

    pub(super) fn has_state(&self) -> bool {
        self.latest.is_some()
    }

    /// Executes the pending batches, and builds the base. Fails where only the operator can choose
    /// how far to go.
    pub(super) fn finish(
        self,
        service: &Arc<dyn RawService>,
        revision_margin: u64,
    ) -> Result<Restored, RestoreError> {
        let Merge { latest, earlier, mut stop, mut forks, pending, first_epoch, epochs, .. } = self;
        // We prefer to name an epoch that an input proves, because that input's proofs can certify
        // the state of another disk.
        let epoch_after = |seq: Seq| {
            let later = epochs.values().filter(|(epoch, _)| seq < epoch.start());
            let (epoch, input) = later.max_by_key(|(_, input)| input.is_some())?;
            Some(UnreachedEpoch { input: input.clone(), start: epoch.start() })
        };
        let Some(mut executor) = latest else {
            let epoch = epoch_after(Seq::GENESIS).filter(|epoch| epoch.input.is_some());
            return Err(epoch.map_or(RestoreError::NoBase, RestoreError::NoEpochState));
        };
        if let Some(earlier) = earlier {
            pending.execute_decided(earlier, executor.executed(), &mut stop, &mut forks)?;
        }
        let tail = pending.execute(&mut executor, &mut stop, &forks)?;
        let last = Point::of(&executor);
        // The executor would keep a second state in memory while we build the base.
        drop(executor);
        let until = stop.until;
        let stop = stop.finish(last.seq)?;
        if tail.is_refuted && stop.as_ref().unwrap_or(&last).seq > tail.decided {
            return Err(RestoreError::Replaced { decided: tail.decided });
        }
        let unreached_epoch = epoch_after(tail.decided);
        let later_epoch = unreached_epoch.clone().map(LaterDecision::Epoch);
        // A time that no batch exceeds gives no stop, so it does not accept a loss.
        if stop.is_none()
            && let Some(proof) = later_epoch.or_else(|| tail.later_decision.clone())
        {
            // Naming an end also overrides the next check, so we advise one that passes it.
            let end = tail.view_change_after.unwrap_or(last.seq);
            return Err(RestoreError::Incomplete { end, proof });
        }
        if let Some(after) = tail.view_change_after.filter(|_| !matches!(until, Until::Seq(_))) {
            let end = stop.as_ref().unwrap_or(&last).seq;
            return Err(RestoreError::ViewChange { after, end });
        }
        let later = epochs.values().map(|(epoch, _)| epoch);
        let last_epoch = later.clone().next_back().unwrap_or(&first_epoch);
        let members = later.chain([&first_epoch]).flat_map(|epoch| &epoch.members);

        let raise = |highest: u64| {
            let raised = highest
                .checked_add(revision_margin)
                .filter(|raised| *raised <= MAX_RESTORED_REVISION);
            raised.map(|raised| (highest, raised)).ok_or(RestoreError::Revision)
        };
        let revisions = service.revision(&RawSnapshot::new(&last.tree)).map(raise).transpose()?;
        let end = last.seq;
        let later_clients = last.clients.clone();
        let later_policies = last.policies.clone();
        let Point { seq, time, parameters, tree, mut clients, policies } = stop.unwrap_or(last);
        let later_changes = reapply(&mut clients, &later_clients);
        Ok(Restored {
            base: Base::new(&**service, tree, clients, revisions.map(|(_, raised)| raised)),
            seq,
            time,
            parameters,
            decided: tail.decided,
            end,
            view_change_after: tail.view_change_after,
            left_out: tail.left_out,
            unreached_epoch,
            has_epoch_ended: seq < last_epoch.start(),
            committee: last_epoch.committee(),
            revisions,
            later_changes,
            has_later_policies: policies != later_policies,
            old_replicas: members.map(|member| member.identity).collect(),
        })
    }
}

fn invalid(input: &str) -> impl FnOnce(ReplayError) -> RestoreError {
    move |error| RestoreError::Invalid { input: input.into(), error }
}
