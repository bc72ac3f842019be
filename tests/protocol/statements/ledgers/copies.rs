//! Draws the ledgers that an auditor gets, and works out what they cover together.

use super::history::History;
use quorate_core::random::Random;
use quorate_ledger::{LedgerRecord, state_records};
use std::collections::BTreeSet;

/// One follower's ledger, which may begin late, have gaps, and end early.
#[derive(Default)]
pub struct Ledger {
    pub records: Vec<LedgerRecord>,
    batches: BTreeSet<usize>,
    states: BTreeSet<usize>,
    /// The checkpoints whose certificates it has, in any form.
    certified: BTreeSet<usize>,
    /// The ends of the epochs whose proofs it has.
    epochs: BTreeSet<usize>,
}

impl Ledger {
    pub fn draw(history: &History, random: &mut Random) -> Ledger {
        let last = history.steps.len() - 1;
        let end = if random.in_thousand(600) {
            last
        } else {
            (random.below(last as u64 + 3) as usize).saturating_sub(3)
        };
        let mut ledger = Ledger::default();
        let mut seq = 0;
        let mut jumps = random.in_thousand(450);
        if let Some(base) = history.base.as_ref().filter(|_| !jumps) {
            ledger.records.push(LedgerRecord::State(None));
            ledger.records.extend(state_records(base));
            ledger.states.insert(0);
        }
        // A follower may get the certificate of a checkpoint only after some further batches.
        let mut late = None;
        while seq < end {
            if jumps {
                let later = (seq + 1..=end).filter(|seq| history.steps[*seq].checkpoint.is_some());
                let Some(&state) = random.pick(&Vec::from_iter(later.take(3))) else { break };
                ledger.add_state(history, state, true);
                (seq, late) = (state, None);
            } else {
                seq += 1;
                let step = &history.steps[seq];
                ledger.records.extend(step.record.clone());
                ledger.batches.insert(seq);
                // At the very end, a plain checkpoint can stand in for the proof of an epoch.
                if step.end_of_epoch.is_some() && (seq < end || random.in_thousand(400)) {
                    late = None;
                    ledger.add_epochs(history, seq);
                } else if step.checkpoint.is_some() {
                    late = Some(seq);
                }
                if let Some(checkpoint) = late.take_if(|_| random.in_thousand(600)) {
                    let (certificate, _) =
                        history.steps[checkpoint].checkpoint.clone().expect("one");
                    ledger.records.push(LedgerRecord::Checkpoint(certificate));
                    ledger.certified.insert(checkpoint);
                }
            }
            jumps = random.in_thousand(30);
        }
        ledger
    }

    /// What a snapshot has that an audit has saved at this checkpoint. If an epoch ends there, the
    /// audit may not have had the proof of that.
    pub fn of_snapshot(history: &History, seq: usize, has_proof: bool) -> Ledger {
        let mut ledger = Ledger::default();
        if seq > 0 {
            ledger.add_state(history, seq, has_proof);
        }
        ledger
    }

    fn add_epochs(&mut self, history: &History, last: usize) {
        for (seq, step) in history.steps[..=last].iter().enumerate() {
            if let Some(proof) = &step.end_of_epoch
                && self.epochs.insert(seq)
            {
                self.records.push(LedgerRecord::Epoch(proof.clone()));
                self.certified.insert(seq);
            }
        }
    }

    fn add_state(&mut self, history: &History, seq: usize, has_proof: bool) {
        self.add_epochs(history, if has_proof { seq } else { seq - 1 });
        let step = &history.steps[seq];
        let (certificate, tree) = step.checkpoint.as_ref().expect("a checkpoint");
        self.records
            .push(LedgerRecord::State((!self.epochs.contains(&seq)).then(|| certificate.clone())));
        self.records.extend(state_records(tree));
        self.states.insert(seq);
        self.certified.insert(seq);
    }
}

/// The most that anybody could learn from some ledgers.
#[derive(Debug)]
pub struct Extent {
    /// The batches that are there, after any that the auditor has asked to leave out.
    pub batches: BTreeSet<usize>,
    /// The states that nothing but their signatures vouches for.
    pub states_after_gaps: Vec<usize>,
    pub end: usize,
    pub certified: usize,
    pub epochs: usize,
    /// A restored cluster's ledger needs some state.
    pub has_state: bool,
}

impl Extent {
    pub fn of(ledgers: &[Ledger], start: usize, history: &History) -> Extent {
        let union = |part: fn(&Ledger) -> &BTreeSet<usize>| {
            BTreeSet::from_iter(ledgers.iter().flat_map(part).copied())
        };
        let batches = union(|ledger| &ledger.batches).split_off(&(start + 1));
        let states = union(|ledger| &ledger.states);
        let is_after_gap = |seq: &usize| *seq > start && !batches.contains(seq);
        Extent {
            states_after_gaps: states.iter().copied().filter(is_after_gap).collect(),
            end: batches.iter().chain(&states).max().copied().unwrap_or(0),
            batches,
            certified: union(|ledger| &ledger.certified).pop_last().unwrap_or(0),
            epochs: union(|ledger| &ledger.epochs).len(),
            has_state: history.base.is_none() || !states.is_empty(),
        }
    }

    pub fn is_unbroken_from(&self, first: usize) -> bool {
        first <= self.end && (first..=self.end).all(|seq| self.batches.contains(&seq))
    }
}
