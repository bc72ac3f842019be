//! Continues states with the batches that no disk could execute alone (RS-2).

use super::forks::{ForkCheck, history_digest};
use super::stop::Stop;
use super::{LaterDecision, LeftOut, RestoreError};
use crate::PendingBatch;
use quorate_core::types::{Digest, Epoch, Seq, View};
use quorate_execution::Executor;
use std::collections::BTreeMap;

/// The pending batches of all disks, by number.
#[derive(Default)]
pub(super) struct Pending {
    /// The decided batch, or else that of the highest view (VC-9), with its input.
    chosen: BTreeMap<(Seq, Epoch), (PendingBatch, String)>,
    /// The lowest view with a certificate for each batch.
    first_views: BTreeMap<(Seq, Digest), View>,
}

/// How far the executed batches are proven.
pub(super) struct Tail {
    /// All batches up to here are decided.
    pub(super) decided: Seq,
    /// The number after which the executed batches first continue in a later view, although an
    /// earlier one of them is only prepared.
    pub(super) view_change_after: Option<Seq>,
    /// Whether an epoch proof shows that a batch above `decided` was replaced.
    pub(super) is_refuted: bool,
    pub(super) left_out: Option<LeftOut>,
    /// The last decided batch of those that are left out.
    pub(super) later_decision: Option<LaterDecision>,
}

impl Pending {
    pub(super) fn add(&mut self, input: &str, epoch: Epoch, new: PendingBatch) {
        let first_view = self.first_views.entry((new.seq, new.digest)).or_insert(new.view);
        *first_view = new.view.min(*first_view);
        let rank = |batch: &PendingBatch| (batch.is_decided, batch.view, batch.digest);
        match self.chosen.get(&(new.seq, epoch)) {
            Some((known, _)) if rank(known) >= rank(&new) => {}
            _ => drop(self.chosen.insert((new.seq, epoch), (new, input.into()))),
        }
    }

    /// Executes decided batches up to the number of a later state, as far as they continue this
    /// one.
    pub(super) fn execute_decided(
        &self,
        mut executor: Executor,
        end: Seq,
        stop: &mut Stop,
        forks: &mut ForkCheck,
    ) -> Result<(), RestoreError> {
        while let Some((next, input)) = self.next_for(&executor)
            && next.is_decided
            && next.seq <= end
        {
            stop.before_batch(&executor, next.batch.as_ref());
            executor.execute(next.digest, next.batch.as_ref());
            forks.add(input, next.seq, history_digest(&executor))?;
        }
        stop.before_batch(&executor, None);
        Ok(())
    }

    /// Executes batches until one is missing.
    pub(super) fn execute(
        self,
        executor: &mut Executor,
        stop: &mut Stop,
        forks: &ForkCheck,
    ) -> Result<Tail, RestoreError> {
        let mut decided = executor.executed();
        let mut view_change_after = None;
        let mut is_refuted = false;
        // The lowest view of the executed batches that are only prepared.
        let mut undecided: Option<View> = None;
        while let Some((next, input)) = self.next_for(executor) {
            stop.before_batch(executor, next.batch.as_ref());
            if undecided.is_some_and(|view| view < self.first_views[&(next.seq, next.digest)]) {
                // RS-4 must not take keys from a history that the operator has declined.
                if stop.is_reached() {
                    break;
                }
                view_change_after.get_or_insert(executor.executed());
            }
            executor.execute(next.digest, next.batch.as_ref());
            undecided = undecided.into_iter().chain((!next.is_decided).then_some(next.view)).min();
            // An epoch proof confirms or refutes all batches before it.
            match forks.proven_at(next.seq) {
                Some((_, proven)) if proven == history_digest(executor) => {
                    undecided = None;
                    view_change_after = None;
                }
                Some(_) if undecided.is_some() => {
                    is_refuted = true;
                    break;
                }
                Some((other, _)) => return Err(RestoreError::conflict(other, input, next.seq)),
                None => {}
            }
            if undecided.is_none() {
                decided = next.seq;
            }
        }
        stop.before_batch(executor, None);
        Ok(Tail {
            decided,
            view_change_after,
            is_refuted,
            left_out: self.above(executor.executed()),
            later_decision: self.last_decided_above(executor.executed()),
        })
    }

    fn next_for(&self, executor: &Executor) -> Option<&(PendingBatch, String)> {
        self.chosen.get(&(executor.executed().next(), executor.configuration().epoch))
    }

    fn last_decided_above(&self, end: Seq) -> Option<LaterDecision> {
        let missing = end.next();
        let (batch, input) = self.chosen.values().rfind(|(batch, _)| batch.is_decided)?;
        let seq = batch.seq;
        (seq > end).then(|| LaterDecision::Batch { input: input.clone(), seq, missing })
    }

    fn above(&self, end: Seq) -> Option<LeftOut> {
        let later = self.chosen.range((end.next(), Epoch::FIRST)..).map(|(_, (batch, _))| batch);
        Some(LeftOut {
            first: later.clone().next()?.seq,
            last: later.clone().next_back()?.seq,
            decided: later.clone().filter(|batch| batch.is_decided).count(),
            prepared: later.filter(|batch| !batch.is_decided).count(),
        })
    }
}
