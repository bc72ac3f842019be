//! What RS-1 and RS-2 promise for a set of inputs.
//!
//! The oracle pools what the raw disks hold, and takes the states from the true history. So it shares
//! neither the snapshots nor the replays with the restore.

use super::run::Run;
use quorate_core::types::{Digest, Seq, View};
use quorate_execution::Executor;
use quorate_ledger::restore::{LeftOut, Until};
use quorate_message::batch::NULL;
use quorate_message::{Batch, EpochProof};
use quorate_replica::Record;
use std::collections::{BTreeMap, BTreeSet};
use world::Disk;

#[derive(Clone)]
pub struct Certified {
    pub is_decided: bool,
    pub view: View,
    pub digest: Digest,
    pub batch: Option<Batch>,
}

/// All that the inputs hold together.
#[derive(Default)]
pub struct Contents {
    pub states: BTreeSet<Seq>,
    pub epoch_starts: BTreeSet<Seq>,
    pub batches: BTreeMap<Seq, Vec<Certified>>,
}

/// A `RestoreError` with the numbers that it advises.
#[derive(PartialEq, Debug)]
pub enum SessionRefusal {
    Gap,
    BeforeStart,
    BeyondEnd(Seq),
    Replaced { decided: Seq },
    UnreachedEpoch { end: Seq },
    UnreachedBatch { end: Seq },
    ViewChange { after: Seq },
}

impl SessionRefusal {
    /// The number that the error's text suggests for `--until-seq`.
    pub fn advised_end(&self) -> Option<Seq> {
        match *self {
            SessionRefusal::Gap | SessionRefusal::BeforeStart | SessionRefusal::BeyondEnd(_) => {
                None
            }
            SessionRefusal::Replaced { decided } => Some(decided),
            SessionRefusal::UnreachedEpoch { end } | SessionRefusal::UnreachedBatch { end } => {
                Some(end)
            }
            SessionRefusal::ViewChange { after } => Some(after),
        }
    }
}

/// The history that continues the latest state.
pub struct Continuation {
    /// The state after each number, from the genesis on.
    pub states: BTreeMap<Seq, Executor>,
    pub decided: Seq,
    pub end: Seq,
    pub view_change_after: Option<Seq>,
    is_refuted: bool,
}

fn rank(certified: &Certified) -> (bool, View) {
    (certified.is_decided, certified.view)
}

fn is_beyond(state: &Executor, until: Until) -> bool {
    match until {
        Until::End => false,
        Until::Seq(seq) => state.executed() > seq,
        Until::Time(time) => state.agreed().time > time,
    }
}

impl Contents {
    /// RS-1
    pub fn add_disk(&mut self, disk: &Disk, proofs: &[EpochProof]) {
        self.epoch_starts.extend(proofs.iter().map(|proof| proof.certificate.seq()));
        let records = || disk.archive.iter().chain(&disk.log);
        let mut checkpoints = Vec::from_iter(proofs.iter().map(|proof| &proof.certificate));
        let mut bodies = BTreeMap::from([(NULL, None)]);
        for record in records() {
            match record {
                Record::Stable(certificate) => checkpoints.push(certificate),
                Record::PrePrepare(_, Some(batch)) | Record::Prepared(_, Some(batch)) => {
                    bodies.insert(batch.digest(), Some(batch.clone()));
                }
                _ => {}
            }
        }
        checkpoints.retain(|stable| {
            disk.states.get(&stable.seq()).is_some_and(|tree| tree.digest() == stable.digest())
        });
        self.states.extend(checkpoints.iter().map(|stable| stable.seq()).max());

        let mut found = Vec::new();
        for record in records() {
            match record {
                Record::Decided(certificate, batch) => {
                    let view = certificate.view();
                    let digest = certificate.digest();
                    let batch = batch.clone();
                    found.push((
                        certificate.seq(),
                        Certified { is_decided: true, view, digest, batch },
                    ));
                }
                Record::Prepared(certificate, _) => {
                    let view = certificate.view();
                    let digest = certificate.digest();
                    let Some(batch) = bodies.get(&digest).cloned() else { continue };
                    found.push((
                        certificate.seq(),
                        Certified { is_decided: false, view, digest, batch },
                    ));
                }
                _ => {}
            }
        }
        // The map keeps the last entry for each number, which has the highest rank.
        found.sort_by_key(|(_, certified)| rank(certified));
        for (seq, best) in BTreeMap::from_iter(found) {
            self.batches.entry(seq).or_default().push(best);
        }
    }

    pub fn latest_state(&self) -> Seq {
        self.states.last().copied().unwrap_or(Seq::GENESIS)
    }

    pub fn chosen(&self, seq: Seq) -> Option<&Certified> {
        self.batches.get(&seq)?.iter().max_by_key(|certified| rank(certified))
    }

    pub fn is_decided(&self, seq: Seq) -> bool {
        self.chosen(seq).is_some_and(|chosen| chosen.is_decided)
    }

    /// Whether a batch that is only prepared lies between these numbers, and the batch at `seq` has
    /// only certificates of higher views.
    fn follows_view_change(&self, decided: Seq, seq: Seq, digest: Digest) -> bool {
        let certificates = || self.batches[&seq].iter().filter(|other| other.digest == digest);
        (decided.0 + 1..seq.0)
            .filter_map(|earlier| self.chosen(Seq(earlier)))
            .filter(|earlier| !earlier.is_decided)
            .any(|earlier| certificates().all(|later| later.view > earlier.view))
    }

    pub fn continuation(&self, run: &Run, until: Until) -> Continuation {
        let mut end = self.latest_state();
        let mut decided = end;
        let mut states = run.states.clone();
        states.retain(|seq, _| *seq <= end);
        let mut view_change_after = None;
        let mut is_refuted = false;
        while let Some(next) = self.chosen(end.next()).filter(|_| !is_refuted) {
            let seq = end.next();
            let mut state = states[&end].clone();
            state.execute(next.digest, next.batch.as_ref());
            states.insert(seq, state);
            if self.follows_view_change(decided, seq, next.digest) {
                // An operator who stops earlier has not accepted the doubtful part.
                if is_beyond(&states[&seq], until) {
                    break;
                }
                view_change_after.get_or_insert(end);
            }
            if self.epoch_starts.contains(&seq) || (next.is_decided && decided == end) {
                is_refuted = states[&seq].agreed().chain != run.states[&seq].agreed().chain;
                if !is_refuted {
                    decided = seq;
                    view_change_after = None;
                }
            }
            end = seq;
        }
        Continuation { states, decided, end, view_change_after, is_refuted }
    }

    /// The number that the operator has named. A time names one only if a later batch is reached.
    fn named_end(
        &self,
        history: &Continuation,
        until: Until,
    ) -> Result<Option<Seq>, SessionRefusal> {
        let first_beyond = history.states.values().find(|state| is_beyond(state, until));
        let (named, last_needed) = match (until, first_beyond.map(Executor::executed)) {
            (Until::Seq(seq), _) if seq > history.end => {
                return Err(SessionRefusal::BeyondEnd(history.end));
            }
            (Until::Seq(seq), _) => (seq, seq),
            (_, Some(next)) => (Seq(next.0 - 1), next),
            (_, None) => return Ok(None),
        };
        let start = self.states.range(..=named).next_back().copied().unwrap_or(Seq::GENESIS);
        let is_covered = (start.0 + 1..=last_needed.0).all(|seq| self.is_decided(Seq(seq)));
        if named < self.latest_state() && !is_covered {
            return Err(SessionRefusal::Gap);
        }
        if named == Seq::GENESIS && matches!(until, Until::Time(_)) {
            return Err(SessionRefusal::BeforeStart);
        }
        Ok(Some(named))
    }

    /// The last number that the restore must include (RS-2).
    pub fn verdict(&self, history: &Continuation, until: Until) -> Result<Seq, SessionRefusal> {
        let named = self.named_end(history, until)?;
        let last = named.unwrap_or(history.end);
        if history.is_refuted && last > history.decided {
            return Err(SessionRefusal::Replaced { decided: history.decided });
        }
        if named.is_none() {
            let end = history.view_change_after.unwrap_or(last);
            if self.epoch_starts.last() > Some(&last) {
                return Err(SessionRefusal::UnreachedEpoch { end });
            }
            if self.above(last).is_some_and(|left_out| left_out.decided > 0) {
                return Err(SessionRefusal::UnreachedBatch { end });
            }
        }
        match history.view_change_after {
            Some(after) if !matches!(until, Until::Seq(_)) => {
                Err(SessionRefusal::ViewChange { after })
            }
            _ => Ok(last),
        }
    }

    pub fn above(&self, end: Seq) -> Option<LeftOut> {
        let later = Vec::from_iter(self.batches.keys().copied().filter(|seq| *seq > end));
        let decided = later.iter().filter(|seq| self.is_decided(**seq)).count();
        let prepared = later.len() - decided;
        Some(LeftOut { first: *later.first()?, last: *later.last()?, decided, prepared })
    }
}
