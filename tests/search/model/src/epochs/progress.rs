//! Progress: from each state, the next epoch can open once all faults are over.

use super::rules::Epochs;
use super::state::{State, members, quorum};
use crate::replica_set::ReplicaSet;
use stateright::Model;

impl Epochs {
    /// Whether `Q` members report that they have the first state of `epoch` or a later one.
    pub fn is_open(&self, state: &State, epoch: usize) -> bool {
        let reports = |replica: usize| {
            let own = &state.replicas[replica];
            own.byzantine || (own.has_disk() && own.epoch as usize >= epoch && !own.lacks_state)
        };
        let keys = &state.epoch(epoch).keys;
        members(keys).and(ReplicaSet::filter(reports)).len() >= quorum(keys)
    }

    /// Lets correct replicas take all steps that they can, without further faults.
    ///
    /// No such step prevents another, so their order does not matter.
    pub fn can_open_next_epochs(&self, state: &State) -> bool {
        let mut state = State { faults_are_over: true, ..*state };
        let mut steps = Vec::new();
        loop {
            steps.clear();
            self.actions(&state, &mut steps);
            let Some(next) = steps.iter().find_map(|&step| self.next_state(&state, step)) else {
                break;
            };
            state = next;
        }
        let newest = state.newest_epoch();
        let keys = &state.epoch(newest).keys;
        let has_entered = |replica: usize| {
            let own = &state.replicas[replica];
            own.is_correct() && own.epoch as usize == newest && !own.lacks_state
        };
        // If all changes are refused, no further epoch is needed.
        let needs_no_epoch = newest == self.last_epoch()
            || (state.epoch(newest).batches[0].is_none()
                && self.possible_batches(&state, newest).is_empty());
        needs_no_epoch && ReplicaSet::filter(has_entered).and(members(keys)).len() >= quorum(keys)
    }
}
