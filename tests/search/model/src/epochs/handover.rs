//! The hand-over: committing and closing in an epoch, and entering the next one.

use super::rules::Epochs;
use super::state::{NONE, State};
use crate::replica_set::REPLICAS;

impl Epochs {
    pub fn commit(&self, state: &mut State, replica: usize, batch: usize) {
        state.replicas[replica].committed = batch as u8;
        let at = state.epoch_mut(state.replicas[replica].epoch as usize);
        let has_committed = at.commits[0].or(at.commits[1]).has(replica);
        at.commits[batch] = at.commits[batch].with(replica);
        state.committed_twice |= has_committed;
    }

    pub fn sign_close(&self, state: &mut State, replica: usize) {
        let own = &mut state.replicas[replica];
        own.closed = true;
        let epoch = own.epoch as usize;
        let batch = own.executed as usize;
        let at = state.epoch_mut(epoch);
        at.closings[batch] = at.closings[batch].with(replica);
    }

    /// Whether a replica can show the closing certificates up to `epoch`.
    fn can_fetch_link(&self, state: &State, epoch: usize) -> bool {
        let has_link = |replica: usize| {
            let own = &state.replicas[replica];
            own.is_correct() && own.has_disk() && own.epoch as usize >= epoch
        };
        !state.faults_are_over
            || epoch == 0
            || (0..REPLICAS).any(has_link)
            || (0..2).any(|batch| self.is_closed(state, epoch - 1, batch))
    }

    /// Whether a replica can send the first state of `epoch`. A certificate proves this state.
    pub fn can_fetch_state(&self, state: &State, epoch: usize) -> bool {
        (0..REPLICAS).any(|replica| {
            let own = &state.replicas[replica];
            let has_executed_end = own.epoch as usize + 1 == epoch && own.executed != NONE;
            let has_begun = own.has_disk() && own.epoch as usize >= epoch && !own.lacks_state;
            let has_state = has_begun || has_executed_end;
            has_state && (own.is_correct() || !state.faults_are_over)
        })
    }

    /// EP-8: a replica needs the link and its listed key, but not the state.
    ///
    /// A removed replica also records that the epoch began.
    pub fn may_enter(&self, state: &State, replica: usize, epoch: usize) -> bool {
        let own = &state.replicas[replica];
        let keys = &state.epoch(epoch).keys;
        let is_later = !own.has_disk() || epoch > own.epoch as usize;
        if !is_later || !self.can_fetch_link(state, epoch) {
            return false;
        }
        if keys[replica].is_none() {
            return own.has_disk();
        }
        state.can_sign(replica, epoch)
    }

    pub fn enter(&self, state: &mut State, replica: usize, epoch: usize) {
        let key = state.epoch(epoch).keys[replica];
        let own = &mut state.replicas[replica];
        let has_executed_end = own.epoch as usize + 1 == epoch && own.executed != NONE;
        // Only `progress` needs the time without the state.
        own.lacks_state = self.progress && epoch > 0 && !has_executed_end;
        own.epoch = epoch as u8;
        own.committed = NONE;
        own.executed = NONE;
        own.closed = false;
        match key {
            // A removed replica keeps no key.
            None => own.secrets.lose_disk(),
            Some(key) => {
                own.secrets.begin_epoch(key);
                own.announce(epoch);
            }
        }
        self.record_left(state, replica, epoch);
    }
}
