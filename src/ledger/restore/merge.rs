//! Executes the records of all inputs in the order of their numbers, and then the prepared batches (RS-2).

use super::{Input, Point, RestoreError, Until};
use crate::{Event, LedgerRecord, Replay, ReplayError};
use quorate_core::crypto::{PublicKey, Scheme};
use quorate_core::types::{Committee, Digest, Epoch, ReplicaId, Seq, View};
use quorate_message::{Batch, PreparedCertificate, ViewChange, new_view};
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

/// An input with its next record.
struct Cursor<'a, E> {
    input: Input<'a, E>,
    next: Option<LedgerRecord>,
    /// The start of the epoch of its records.
    epoch_start: Seq,
    /// Whether its parts belong to a state that is known already.
    skips_parts: bool,
}

impl<E> Cursor<'_, E> {
    fn advance(&mut self) -> Result<Option<LedgerRecord>, E> {
        Ok(std::mem::replace(&mut self.next, self.input.records.next().transpose()?))
    }

    /// The place of the next record among those of all inputs. The end of an epoch is signed in two epochs.
    fn position(&self) -> Option<(Seq, Seq, u8)> {
        let (seq, rank) = match self.next.as_ref()? {
            // These belong to the state before them.
            LedgerRecord::Part(..) | LedgerRecord::Prepared(..) => return Some(Default::default()),
            LedgerRecord::Decided(certificate, _) => (certificate.seq(), 1),
            LedgerRecord::State(Some(certificate)) => (certificate.seq(), 2),
            LedgerRecord::State(None) => (self.epoch_start, 2),
            LedgerRecord::Checkpoint(certificate) => (certificate.seq(), 3),
            LedgerRecord::Epoch(proof) => (proof.certificate.seq(), 4),
        };
        Some((seq, self.epoch_start, rank))
    }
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
}

impl<S: Scheme + Clone> Merge<S> {
    pub(super) fn new(replay: Replay<S>, until: Until) -> Merge<S> {
        let old_replicas = replay.verifier().epoch().members.iter().map(|it| it.identity).collect();
        let (stop, prepared, batches) = (Stop { until, point: None }, Vec::new(), BTreeMap::new());
        Merge { replay, stop, executed: None, prepared, batches, old_replicas }
    }

    /// Reads all inputs to their ends.
    pub(super) fn read<E: From<RestoreError>>(
        &mut self,
        inputs: Vec<Input<'_, E>>,
    ) -> Result<(), E> {
        let mut cursors = Vec::new();
        for input in inputs {
            let mut cursor =
                Cursor { input, next: None, epoch_start: Seq::GENESIS, skips_parts: false };
            cursor.advance()?;
            cursors.push(cursor);
        }
        loop {
            let open = cursors.iter_mut().filter(|cursor| cursor.next.is_some());
            let Some(cursor) = open.min_by_key(|cursor| cursor.position()) else { return Ok(()) };
            if let Some(record) = cursor.advance()?
                && let Some(record) = self.unless_known(cursor, record)?
            {
                self.apply(&cursor.input.name, record)?;
            }
        }
    }

    /// Compares a record that another input has supplied already. Returns what is left to apply.
    fn unless_known<E>(
        &self,
        cursor: &mut Cursor<'_, E>,
        record: LedgerRecord,
    ) -> Result<Option<LedgerRecord>, RestoreError> {
        let name = &cursor.input.name;
        let require_same = |seq, known: Digest, found: Digest| {
            let conflict = || RestoreError::Conflict { input: name.clone(), seq };
            (known == found).then_some(None).ok_or_else(conflict)
        };
        match record {
            LedgerRecord::Part(..) if cursor.skips_parts => Ok(None),
            LedgerRecord::State(certificate) => {
                let seq = certificate.as_ref().map_or(cursor.epoch_start, |it| it.seq());
                cursor.skips_parts = seq == self.replay.reached() && self.replay.executor().is_ok();
                Ok(if cursor.skips_parts {
                    certificate.map(LedgerRecord::Checkpoint)
                } else {
                    Some(LedgerRecord::State(certificate))
                })
            }
            LedgerRecord::Decided(ref certificate, _) => match self.executed {
                Some((seq, known)) if seq == certificate.seq() => {
                    require_same(seq, known, certificate.digest())
                }
                _ => Ok(Some(record)),
            },
            LedgerRecord::Epoch(ref proof) => {
                let seq = proof.certificate.seq();
                cursor.epoch_start = seq;
                let mut known = self.replay.epoch_proofs().iter().map(|known| &known.certificate);
                match known.rfind(|known| known.seq() == seq) {
                    Some(known) => require_same(seq, known.digest(), proof.certificate.digest()),
                    None => Ok(Some(record)),
                }
            }
            // A ledger may have a certificate after later batches.
            LedgerRecord::Checkpoint(it) if it.seq() < self.replay.certified() => Ok(None),
            record => Ok(Some(record)),
        }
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
    pub(super) fn finish(self) -> Result<History, RestoreError> {
        let Merge { replay, mut stop, prepared, batches, old_replicas, .. } = self;
        let committee = replay.verifier().epoch().committee();
        let mut executor = replay.into_executor().map_err(|_| RestoreError::NoState)?;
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
        Ok(History { last, stop: stop.point, decided, missing, committee, old_replicas })
    }
}
