//! Decides what `quorate ledger verify` says about a history.

use super::list::{ListAudit, ListQuestion};
use super::{AuditError, Requirements, Totals, signed};
use quorate_core::types::{Seq, Timestamp};
use quorate_ledger::{LedgerAudit, LedgerRecord, ReplayEvent, state_records};
use quorate_receipt::Report;
use quorate_state::{RawService, Tree};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// How many checkpoints we keep in memory while they wait for their certificates.
const MAX_KEPT_STATES: usize = 8;

/// Follows the events of a [`LedgerAudit`].
pub struct Verification {
    requirements: Requirements,
    totals: Totals,
    list: Option<ListAudit>,
}

pub struct Verdict {
    pub report: Report,
    /// One line for each key of the list, with its value.
    pub keys: Vec<String>,
}

impl Verification {
    pub fn new(requirements: Requirements, list: Option<ListQuestion>) -> Verification {
        let list = list.map(|question| ListAudit::new(question, requirements.from));
        Verification { requirements, totals: Totals::default(), list }
    }

    /// Adds the event that the audit has just returned.
    pub fn add(&mut self, event: &ReplayEvent, audit: &LedgerAudit) -> Result<(), AuditError> {
        self.totals.count(event);
        self.list.as_mut().map_or(Ok(()), |list| list.add(event, audit))
    }

    /// `run` is the time from the start of the command until now.
    pub fn finish(
        mut self,
        audit: &LedgerAudit,
        service: &dyn RawService,
        run: RangeInclusive<Timestamp>,
    ) -> Result<Verdict, AuditError> {
        if let Some(list) = &self.list
            && let Some(first) = list.first_needed_batch()?
        {
            // A missing batch may have a change that one party made alone.
            self.requirements.from = Some(first);
        }
        let report = self.totals.report(audit, service, &self.requirements)?;
        self.requirements.check(audit, run)?;
        self.requirements.require_kept(audit.coverage().reached())?;
        let Verdict { report, keys } = match self.list {
            Some(list) => list.finish(audit, report)?,
            None => Verdict { report, keys: Vec::new() },
        };
        Ok(Verdict { report: signed(report, audit, &self.requirements), keys })
    }
}

/// Follows the events of a [`LedgerAudit`], and keeps its last certified state.
#[derive(Default)]
pub struct CertifiedState(BTreeMap<Seq, Tree>);

impl CertifiedState {
    /// Adds the event that the audit has just returned.
    pub fn add(&mut self, event: &ReplayEvent, audit: &LedgerAudit) -> Result<(), AuditError> {
        match event {
            ReplayEvent::Batch(batch) => {
                self.0.extend(batch.executed.checkpoint.clone().map(|tree| (batch.seq, tree)))
            }
            ReplayEvent::State { seq, .. } => {
                _ = self.0.insert(*seq, audit.executor()?.state().tree().clone())
            }
            _ => {}
        }
        self.0 = self.0.split_off(&audit.replay().certified());
        if self.0.len() > MAX_KEPT_STATES {
            self.0.pop_first();
        }
        Ok(())
    }

    /// The number of that state, and the records of its snapshot. Before the first checkpoint, the
    /// snapshot is empty, because the genesis already determines the state.
    pub fn to_snapshot(
        &self,
        audit: &LedgerAudit,
    ) -> Result<(Seq, impl Iterator<Item = LedgerRecord>), AuditError> {
        let replay = audit.replay();
        let seq = replay.certified();
        let tree = self.0.get(&seq).filter(|_| seq > Seq::GENESIS);
        if tree.is_none() && (seq > Seq::GENESIS || self.0.len() == MAX_KEPT_STATES) {
            return Err(AuditError::NoRecentState(seq));
        }
        let proofs = replay.epoch_proofs().iter().cloned().map(LedgerRecord::Epoch);
        let is_start_of_epoch = replay.verifier().epoch().start() == seq;
        let head =
            LedgerRecord::State(replay.certificate().filter(|_| !is_start_of_epoch).cloned());
        let state = tree.map(|tree| std::iter::once(head).chain(state_records(tree)));
        Ok((seq, proofs.chain(state.into_iter().flatten())))
    }
}
