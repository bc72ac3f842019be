//! Executes the records of all inputs in the order of their numbers, and then the prepared batches (RS-2).

use super::cursor::Cursor;
use super::{Input, Point, RestoreError, Until};
use crate::{Event, LedgerRecord, Replay, ReplayError};
use quorate_core::crypto::{PublicKey, Scheme};
use quorate_core::types::{Committee, Digest, Epoch, ReplicaId, Seq, View};
use quorate_message::{Batch, Origin, PreparedCertificate, ViewChange, new_view};
use quorate_replica::Executor;
use std::collections::{BTreeMap, BTreeSet};

/// All that the inputs contain.
pub(super) struct History {
    /// The state after all batches.
    pub(super) last: Point,
    /// The state at which the restore stops, if that is earlier.
    pub(super) stop: Option<Point>,
    pub(super) decided: Seq,
    pub(super) missing: usize,
    pub(super) committee: Committee,
    pub(super) old_replicas: BTreeSet<PublicKey>,
}

/// Keeps the state at which the restore stops.
struct Stop {
    until: Until,
    point: Option<Point>,
}

impl Stop {
    /// Call this before a batch is executed.
    fn before_batch(&mut self, executor: &Executor, batch: Option<&Batch>) {
        let is_beyond = match self.until {
            Until::End => false,
            Until::Seq(last) => executor.executed() >= last,
            Until::Time(last) => batch.is_some_and(|batch| batch.time() > last),
        };
        if is_beyond && self.point.is_none() {
            self.point = Some(Point::of(executor));
        }
    }

    /// Call this after a gap. Fails if the restore must stop within it.
    fn after_gap(&self, executor: &Executor, after: Seq) -> Result<(), RestoreError> {
        let next = executor.executed();
        let is_beyond = match self.until {
            Until::End => false,
            Until::Seq(last) => next > last,
            Until::Time(last) => executor.agreed().time > last,
        };
        if is_beyond && self.point.is_none() {
            Err(RestoreError::Gap { after, next })
        } else {
            Ok(())
        }
    }
}

pub(super) struct Merge<S> {
    replay: Replay<S>,
    stop: Stop,
    /// The last executed batch.
    executed: Option<(Seq, Digest)>,
    prepared: Vec<(Epoch, PreparedCertificate)>,
    /// The batches of these certificates.
    batches: BTreeMap<Digest, Batch>,
    old_replicas: BTreeSet<PublicKey>,
    /// The input that supplied the last epoch proof.
    last_proof: Option<String>,
}

impl<S: Scheme + Clone> Merge<S> {
    pub(super) fn new(replay: Replay<S>, until: Until) -> Merge<S> {
        let old_replicas = replay.verifier().epoch().members.iter().map(|it| it.identity).collect();
        let (stop, prepared, batches) = (Stop { until, point: None }, Vec::new(), BTreeMap::new());
        Merge { replay, stop, executed: None, prepared, batches, old_replicas, last_proof: None }
    }

    /// Reads all inputs to their ends.
    pub(super) fn read<E: From<RestoreError>>(
        &mut self,
        inputs: Vec<Input<'_, E>>,
    ) -> Result<(), E> {
        let cursors = inputs.into_iter().map(|input| Cursor::new(input, &self.replay));
        let mut cursors = cursors.collect::<Result<Vec<_>, E>>()?;
        loop {
            let open = cursors.iter_mut().filter(|cursor| cursor.position().is_some());
            let Some(cursor) = open.min_by_key(|cursor| cursor.position()) else { return Ok(()) };
            if let Some(record) = cursor.advance(&self.replay, self.executed)? {
                self.apply(cursor.name(), record)?;
            }
        }
    }

    /// The origin of a restored cluster, if the inputs end before its first checkpoint (RS-6).
    pub(super) fn wanted_base(&self) -> Option<&Origin> {
        let origin = self.replay.verifier().epoch().genesis().origin.as_ref();
        origin.filter(|_| self.has_no_state() && self.replay.epoch_proofs().is_empty())
    }

    fn has_no_state(&self) -> bool {
        self.replay.executor().is_err() && self.replay.download().is_none()
    }

    fn apply(&mut self, input: &str, record: LedgerRecord) -> Result<(), RestoreError> {
        if let Ok(executor) = self.replay.executor() {
            let batch = match &record {
                LedgerRecord::Decided(_, batch) => batch.as_ref(),
                _ => None,
            };
            self.stop.before_batch(executor, batch);
        }
        let invalid = |error: ReplayError| RestoreError::Invalid { input: input.into(), error };
        match self.replay.apply(record).map_err(invalid)? {
            Event::Batch(batch) => self.executed = Some((batch.seq, batch.digest)),
            Event::State { after, .. } => {
                self.stop.after_gap(self.replay.executor().map_err(invalid)?, after)?;
            }
            Event::Epoch(epoch) => {
                self.last_proof = Some(input.into());
                self.old_replicas.extend(epoch.members.iter().map(|member| member.identity));
            }
            Event::Prepared(certificate, batch) => {
                let epoch = self.replay.verifier().epoch().number();
                self.prepared.push((epoch, certificate.into_inner()));
                self.batches.extend(batch.map(|batch| (batch.digest(), batch)));
            }
            Event::Part | Event::Checkpoint(_) => {}
        }
        Ok(())
    }

    /// Executes the batches that a new view would choose from the prepared certificates of all disks (VC-9).
    /// `on_base` is the first state, if [`Merge::wanted_base`] asks for it.
    pub(super) fn finish(self, on_base: Option<Executor>) -> Result<History, RestoreError> {
        if let Some(input) = self.last_proof.clone().filter(|_| self.has_no_state()) {
            let seq = self.replay.verifier().epoch().start();
            return Err(RestoreError::NoEpochState { input, seq });
        }
        let Merge { replay, mut stop, prepared, batches, old_replicas, .. } = self;
        let committee = replay.verifier().epoch().committee();
        let mut executor = replay.into_executor().ok().or(on_base).ok_or(RestoreError::NoState)?;
        let (decided, epoch) = (executor.executed(), executor.configuration().epoch);
        let prepared = prepared.into_iter().filter(|(of, _)| *of == epoch).map(|(_, it)| it);
        let prepared = prepared.collect();
        let all = ViewChange { view: View::FIRST, by: ReplicaId(0), stable: None, prepared };
        let window_end = decided.plus(executor.configuration().parameters.window);
        if let Some(beyond) = all.prepared.iter().find(|it| it.seq() > window_end) {
            return Err(RestoreError::BeyondWindow { reached: decided, prepared: beyond.seq() });
        }
        let numbers: BTreeSet<Seq> = all.prepared.iter().map(PreparedCertificate::seq).collect();
        let mut missing = 0;
        for (seq, digest) in new_view::decide(decided, [&all]).chosen {
            if executor.configuration().epoch != epoch {
                break;
            }
            missing += usize::from(!numbers.contains(&seq));
            stop.before_batch(&executor, batches.get(&digest));
            executor.execute(digest, batches.get(&digest));
        }
        let last = Point::of(&executor);
        if matches!(stop.until, Until::Seq(seq) if seq > last.seq) {
            return Err(RestoreError::BeyondEnd(last.seq));
        }
        let stops_at_genesis = stop.point.as_ref().is_some_and(|point| point.seq == Seq::GENESIS);
        if stops_at_genesis && matches!(stop.until, Until::Time(_)) {
            return Err(RestoreError::BeforeStart);
        }
        Ok(History { last, stop: stop.point, decided, missing, committee, old_replicas })
    }
}
