//! Certificates: which signatures exist, and which ones byzantine replicas can add.

use super::rules::Epochs;
use super::state::{Batch, Epoch, NONE, State, quorum};
use crate::replica_set::ReplicaSet;

impl State {
    pub fn epoch(&self, epoch: usize) -> &Epoch {
        self.epochs[epoch].as_ref().expect("has begun")
    }

    pub fn epoch_mut(&mut self, epoch: usize) -> &mut Epoch {
        self.epochs[epoch].as_mut().expect("has begun")
    }

    pub fn newest_epoch(&self) -> usize {
        self.epochs.iter().flatten().count() - 1
    }

    pub fn byzantine(&self) -> ReplicaSet {
        ReplicaSet::filter(|replica| self.replicas[replica].byzantine)
    }

    /// Whether `replica` has the secret of its key in `epoch`.
    pub fn can_sign(&self, replica: usize, epoch: usize) -> bool {
        let key = self.epoch(epoch).keys[replica];
        key.is_some_and(|key| self.replicas[replica].secrets.has(key))
    }

    /// Whether the state of `replica` contains the write.
    pub fn shows_write(&self, replica: usize) -> bool {
        let own = &self.replicas[replica];
        let at = self.epoch(own.epoch as usize);
        let has_executed = |batch: u8| {
            batch != NONE && at.batches[batch as usize].is_some_and(|batch| batch.write)
        };
        at.written || has_executed(own.executed)
    }
}

impl Epochs {
    /// Adds the members for which the adversary knows the secret of `epoch`.
    ///
    /// After all faults, only signatures of correct replicas that can send them again remain.
    pub fn available(&self, state: &State, signed: ReplicaSet, epoch: usize) -> ReplicaSet {
        if state.faults_are_over {
            let can_resend = |replica: usize| {
                let own = &state.replicas[replica];
                own.is_correct() && own.epoch as usize == epoch
            };
            return signed.and(ReplicaSet::filter(can_resend));
        }
        signed.or(ReplicaSet::filter(|replica| {
            let key = state.epoch(epoch).keys[replica];
            key.is_some_and(|key| state.replicas[replica].stolen & 1 << key.0 != 0)
        }))
    }

    pub fn is_decided(&self, state: &State, epoch: usize, batch: usize) -> bool {
        let at = state.epoch(epoch);
        at.batches[batch].is_some()
            && self.available(state, at.commits[batch], epoch).len() >= quorum(&at.keys)
    }

    /// Whether a closing certificate exists for `batch`.
    pub fn is_closed(&self, state: &State, epoch: usize, batch: usize) -> bool {
        let at = state.epoch(epoch);
        let Some(Batch { next, .. }) = at.batches[batch] else { return false };
        let needed = if self.rules.close_by_old_quorum { quorum(&at.keys) } else { quorum(&next) };
        self.available(state, at.closings[batch], epoch).len() >= needed
    }
}
