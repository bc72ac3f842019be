//! Faults, and the bound that the design sets for them.

use super::rules::{Epochs, FaultBound};
use super::state::{Keys, NONE, Replica, State, max_faulty, members};
use crate::replica_set::ReplicaSet;
use crate::voting_keys::{Key, Secrets};

impl State {
    /// Whether `replica` lost its disk, and `keys` list no key that it can use.
    pub fn lacks_key(&self, replica: usize, keys: &Keys) -> bool {
        let own = &self.replicas[replica];
        let is_waiting = own.is_correct() && !own.has_disk() && !own.switched_off;
        is_waiting && keys[replica].is_some_and(|key| !own.secrets.has(key))
    }

    /// Members that cannot take part, because of a fault of their own.
    pub fn out_of_order(&self, keys: &Keys) -> ReplicaSet {
        members(keys).and(ReplicaSet::filter(|replica| {
            self.replicas[replica].byzantine || self.lacks_key(replica, keys)
        }))
    }

    /// Counts the correct members of the next epoch that have the link which follows `epoch`.
    fn count_links(&self, epoch: usize) -> usize {
        let has_link = |replica: usize| {
            let own = &self.replicas[replica];
            own.is_correct() && own.has_disk() && own.epoch as usize > epoch
        };
        let next = self.epochs.get(epoch + 1).and_then(Option::as_ref);
        next.map_or(0, |next| members(&next.keys).and(ReplicaSet::filter(has_link)).len())
    }
}

impl Epochs {
    /// Counts a fault of `replica` in each epoch that it has not left.
    fn count_fault(&self, state: &mut State, replica: usize) {
        state.faults_left -= 1;
        for epoch in 0..=state.newest_epoch() {
            let has_links = state.count_links(epoch) >= self.min_links;
            let at = state.epoch_mut(epoch);
            let has_left = at.left.has(replica) && !at.left_while_reading.has(replica) && has_links;
            if at.keys[replica].is_some() && !has_left {
                at.faulty = at.faulty.with(replica);
            }
        }
    }

    pub fn turn_byzantine(&self, state: &mut State, replica: usize) {
        self.count_fault(state, replica);
        let own = &mut state.replicas[replica];
        own.byzantine = true;
        let Secrets { current, next } = own.secrets;
        let first = if self.rules.erase_keys { current.unwrap_or(next) } else { Key(0) };
        own.stolen |= (first.0..=next.0).fold(0, |keys, key| keys | 1 << key);
    }

    pub fn lose_disk(&self, state: &mut State, replica: usize) {
        self.count_fault(state, replica);
        self.empty_disk(&mut state.replicas[replica]);
    }

    /// M-4: an operator replaces a byzantine replica by a correct one with an empty disk.
    pub fn repair(&self, state: &mut State, replica: usize) {
        let own = &mut state.replicas[replica];
        own.byzantine = false;
        self.empty_disk(own);
    }

    fn empty_disk(&self, own: &mut Replica) {
        if self.rules.new_key_after_loss {
            own.secrets.lose_disk();
        }
        own.epoch = NONE;
        own.committed = NONE;
        own.executed = NONE;
        own.closed = false;
        own.lacks_state = false;
    }

    /// Records that `replica` left earlier epochs when it entered `epoch` (EP-4).
    ///
    /// If a scenario keeps old secrets, the bound stays the same: erasure is there to justify it.
    pub fn record_left(&self, state: &mut State, replica: usize, epoch: usize) {
        let key = state.epoch(epoch).keys[replica];
        let is_reading = state.reader.has_begun && self.bound != FaultBound::WithoutReads;
        for at in state.epochs[..epoch].iter_mut().flatten() {
            let is_erased = at.keys[replica] != key || self.bound == FaultBound::UntilNextEpoch;
            if at.keys[replica].is_some() && is_erased && !at.left.has(replica) {
                at.left = at.left.with(replica);
                if is_reading {
                    at.left_while_reading = at.left_while_reading.with(replica);
                }
            }
        }
    }

    /// Whether the faults so far are allowed. Others are not explored.
    pub fn is_within_bound(&self, state: &State) -> bool {
        state.epochs.iter().flatten().all(|at| at.faulty.len() <= max_faulty(&at.keys))
            && (!self.progress || self.may_begin_proposed_epoch(state))
    }

    /// Whether M-3 holds in the next epoch, too. A new member may become faulty before it begins.
    fn may_begin_proposed_epoch(&self, state: &State) -> bool {
        let newest = state.newest_epoch();
        let mut proposed = state.epoch(newest).batches.iter().flatten().map(|batch| &batch.next);
        newest == self.last_epoch()
            || proposed.all(|keys| state.out_of_order(keys).len() <= max_faulty(keys))
    }
}
