//! Which batches a snapshot or ledger has, and what vouches for them.

use quorate_core::types::Seq;

/// What is known about a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BatchStatus {
    /// It is not in the input. A later certified state contains its effects.
    Missing,
    /// A quorum committed it. Its results are those of this binary: no checkpoint confirms them.
    Decided,
    /// A quorum committed it, and signed the state that its re-execution led to.
    Certified,
}

/// Consecutive batches with the same status.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stretch {
    pub first: Seq,
    pub last: Seq,
    pub status: BatchStatus,
}

/// The status of every batch from number 1 to the end of the input.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Coverage(Vec<Stretch>);

impl Coverage {
    /// In order, and without holes.
    pub fn stretches(&self) -> &[Stretch] {
        &self.0
    }

    /// The stretches of missing batches.
    pub fn gaps(&self) -> impl DoubleEndedIterator<Item = &Stretch> {
        self.0.iter().filter(|stretch| stretch.status == BatchStatus::Missing)
    }

    /// The last number.
    pub fn reached(&self) -> Seq {
        self.0.last().map_or(Seq::GENESIS, |stretch| stretch.last)
    }

    /// Adds the batches up to `last`, if there are any.
    pub(crate) fn extend(&mut self, last: Seq, status: BatchStatus) {
        let first = self.reached().next();
        match self.0.last_mut() {
            _ if last < first => {}
            Some(stretch) if stretch.status == status => stretch.last = last,
            _ => self.0.push(Stretch { first, last, status }),
        }
    }

    /// Notes that the execution matches a checkpoint. That says nothing about batches before a gap.
    pub(crate) fn certify(&mut self, checkpoint: Seq) {
        let Some(decided) = self.0.pop_if(|stretch| stretch.status == BatchStatus::Decided) else {
            return;
        };
        self.extend(checkpoint.min(decided.last), BatchStatus::Certified);
        self.extend(decided.last, BatchStatus::Decided);
    }
}
