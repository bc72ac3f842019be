//! Replays each input alone, and keeps what it adds to the others (RS-2).

use super::forks::{ForkCheck, history_digest};
use super::pending::{Pending, Tail};
use super::stop::Stop;
use super::{Input, Point, RestoreError, UnreachedEpoch, Until};
use crate::{Event, LedgerRecord, Replay, ReplayError};
use quorate_core::crypto::{PublicKey, Scheme};
use quorate_core::types::{Committee, Epoch};
use quorate_message::ActiveEpoch;
use quorate_replica::Executor;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// All that the inputs contain.
pub(super) struct History {
    /// The state after all batches that can be executed.
    pub(super) last: Point,
    /// The state at which the restore was told to stop.
    pub(super) stop: Option<Point>,
    pub(super) tail: Tail,
    pub(super) unreached_epoch: Option<UnreachedEpoch>,
    pub(super) committee: Committee,
    pub(super) old_replicas: BTreeSet<PublicKey>,
}

pub(super) struct Merge {
    /// The latest state that an input has reached alone.
    latest: Option<Executor>,
    stop: Stop,
    forks: ForkCheck,
    pending: Pending,
    first_epoch: Arc<ActiveEpoch>,
    /// The later epochs, each with an input that proves it.
    epochs: BTreeMap<Epoch, (Arc<ActiveEpoch>, String)>,
}

impl Merge {
    pub(super) fn new(first_epoch: Arc<ActiveEpoch>, until: Until) -> Merge {
        let (forks, pending, epochs) = Default::default();
        Merge { latest: None, stop: Stop::new(until), forks, pending, first_epoch, epochs }
    }

    /// Reads an input to its end. The replay is new, so no other input can cause its errors.
    pub(super) fn read<S: Scheme + Clone, E: From<RestoreError>>(
        &mut self,
        Input { name, is_disk, records }: Input<'_, E>,
        replay: Replay<S>,
    ) -> Result<(), E> {
        let mut replay = replay.for_disk(is_disk);
        for record in records {
            self.apply(&name, &mut replay, record?, is_disk)?;
        }
        self.add_state(replay.take_executor().map_err(invalid(&name))?);
        Ok(())
    }

    fn apply<S: Scheme + Clone>(
        &mut self,
        input: &str,
        replay: &mut Replay<S>,
        record: LedgerRecord,
        is_disk: bool,
    ) -> Result<(), RestoreError> {
        match (&record, replay.executor()) {
            (LedgerRecord::Decided(it, batch), Ok(executor))
                if it.seq() == replay.reached().next() =>
            {
                self.stop.before_batch(executor, batch.as_ref());
            }
            // The replay would drop its state, but a disk may have no later one.
            (LedgerRecord::Epoch(it), Ok(_))
                if is_disk && it.certificate.seq() > replay.reached() =>
            {
                self.add_state(replay.take_executor().map_err(invalid(input))?);
            }
            (_, Ok(executor)) => self.stop.before_batch(executor, None),
            (_, Err(_)) => {}
        }
        match replay.apply(record).map_err(invalid(input))? {
            Event::Batch(batch) => {
                let executor = replay.executor().map_err(invalid(input))?;
                self.forks.add(input, batch.seq, history_digest(executor))
            }
            Event::State { seq, .. } => {
                let executor = replay.executor().map_err(invalid(input))?;
                self.stop.after_gap(executor);
                self.forks.add(input, seq, history_digest(executor))
            }
            Event::Epoch(epoch) => {
                let proof = replay.epoch_proofs().last().expect("it began this epoch");
                self.forks.add(input, proof.certificate.seq(), proof.certificate.digest())?;
                self.add_epoch(input, epoch)
            }
            Event::Pending(batch) => {
                self.pending.add(input, replay.verifier().epoch().number(), batch)
            }
            Event::Part | Event::Checkpoint(_) => Ok(()),
        }
    }

    fn add_epoch(&mut self, input: &str, epoch: Arc<ActiveEpoch>) -> Result<(), RestoreError> {
        let start = epoch.start();
        let (known, other) = self.epochs.entry(epoch.number()).or_insert((epoch, input.into()));
        let conflict = || RestoreError::conflict(other, input, start.min(known.start()));
        (known.start() == start).then_some(()).ok_or_else(conflict)
    }

    pub(super) fn add_state(&mut self, executor: Option<Executor>) {
        let Some(executor) = executor else { return };
        self.stop.before_batch(&executor, None);
        if self.latest.as_ref().is_none_or(|latest| latest.executed() < executor.executed()) {
            self.latest = Some(executor);
        }
    }

    pub(super) fn has_state(&self) -> bool {
        self.latest.is_some()
    }

    /// Executes the pending batches. Fails where only the operator can choose how far to go.
    pub(super) fn finish(self) -> Result<History, RestoreError> {
        let Merge { latest, mut stop, forks, pending, first_epoch, epochs } = self;
        let last_epoch = epochs
            .values()
            .next_back()
            .map(|(epoch, input)| UnreachedEpoch { input: input.clone(), start: epoch.start() });
        let Some(mut executor) = latest else {
            return Err(last_epoch.map_or(RestoreError::NoBase, RestoreError::NoEpochState));
        };
        let tail = pending.execute(&mut executor, &mut stop, &forks)?;
        let (last, until) = (Point::of(&executor), stop.until);
        let stop = stop.finish(last.seq)?;
        if tail.is_refuted && stop.as_ref().unwrap_or(&last).seq > tail.decided {
            return Err(RestoreError::Replaced { decided: tail.decided });
        }
        let unreached_epoch = last_epoch.filter(|epoch| tail.decided < epoch.start);
        if let Some(after) = tail.view_change_after.filter(|_| !matches!(until, Until::Seq(_))) {
            let end = stop.as_ref().unwrap_or(&last).seq;
            return Err(RestoreError::ViewChange { after, end });
        }
        let later = epochs.values().map(|(epoch, _)| epoch);
        let committee = later.clone().next_back().unwrap_or(&first_epoch).committee();
        let members = later.chain([&first_epoch]).flat_map(|epoch| &epoch.members);
        let old_replicas = members.map(|member| member.identity).collect();
        Ok(History { last, stop, tail, unreached_epoch, committee, old_replicas })
    }
}

fn invalid(input: &str) -> impl FnOnce(ReplayError) -> RestoreError {
    move |error| RestoreError::Invalid { input: input.into(), error }
}
