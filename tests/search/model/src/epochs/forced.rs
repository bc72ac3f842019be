//! Steps that the model takes at once, to explore fewer states.

use super::rules::Epochs;
use super::state::{Batch, Epoch, NONE, State, max_faulty, members, quorum, weak_quorum};
use crate::replica_set::{REPLICAS, ReplicaSet};

impl Epochs {
    /// Takes all steps that leave no choice, or that help most if they come early.
    pub fn take_forced_steps(&self, state: &mut State) {
        self.propose_only_batch(state);
        if !self.reader {
            self.sign_early(state);
        }
        self.begin_next_epoch(state);
        self.announce_lost_disks(state);
        if state.faults_are_over {
            return;
        }
        self.acknowledge_write(state);
        if self.reader {
            self.answer_reader(state);
        }
    }

    fn begin_next_epoch(&self, state: &mut State) {
        let newest = state.newest_epoch();
        if newest == self.last_epoch() {
            return;
        }
        let Some(batch) = (0..2).find(|&batch| self.is_closed(state, newest, batch)) else {
            return;
        };
        let Batch { write, next } = state.epoch(newest).batches[batch].expect("is closed");
        let mut epoch = Epoch::new(next, state.epoch(newest).written || write);
        epoch.faulty = state.out_of_order(&next);
        state.epochs[newest + 1] = Some(epoch);
        self.propose_only_batch(state);
    }

    /// EP-5: a replica without its disk announces a new key in each epoch.
    fn announce_lost_disks(&self, state: &mut State) {
        let newest = state.newest_epoch();
        for replica in 0..REPLICAS {
            if state.lacks_key(replica, &state.epoch(newest).keys) {
                state.replicas[replica].announce(newest);
            }
        }
    }

    /// A batch is proposed at once if the epoch can only ever have this one.
    fn propose_only_batch(&self, state: &mut State) {
        let epoch = state.newest_epoch();
        let is_fixed = epoch == 0 && !self.may_lose_disk && !self.may_repair && !self.late_keys;
        if state.epoch(epoch).batches[0].is_none()
            && (is_fixed || epoch == self.last_epoch())
            && let [only] = self.possible_batches(state, epoch)[..]
        {
            state.epoch_mut(epoch).batches[0] = Some(only);
        }
    }

    /// Without a reader, waiting to sign changes nothing. So replicas close as soon as they have
    /// executed, and commit at once if there is one batch.
    fn sign_early(&self, state: &mut State) {
        for replica in 0..REPLICAS {
            let own = state.replicas[replica];
            let epoch = own.epoch as usize;
            if own.byzantine
                || !own.has_disk()
                || own.lacks_state
                || !state.can_sign(replica, epoch)
            {
                continue;
            }
            if self.batches[epoch] == 1
                && own.committed == NONE
                && state.epoch(epoch).batches[0].is_some()
            {
                self.commit(state, replica, 0);
            }
            if own.executed != NONE && !own.closed && epoch < self.last_epoch() {
                self.sign_close(state, replica);
            }
        }
    }

    /// A client accepts the write with `W` matching replies. Byzantine members help it.
    fn acknowledge_write(&self, state: &mut State) {
        for epoch in 0..=state.newest_epoch() {
            let at = state.epoch(epoch);
            let replied = |replica: usize| {
                let own = &state.replicas[replica];
                let wrote = |batch: usize| at.batches[batch].is_some_and(|batch| batch.write);
                (0..2).any(|batch| at.closings[batch].has(replica) && wrote(batch))
                    || (own.is_correct()
                        && own.epoch as usize == epoch
                        && state.shows_write(replica))
            };
            let replies = members(&at.keys).and(ReplicaSet::filter(replied)).len();
            let byzantine =
                state.byzantine().and(members(&at.keys)).len().min(max_faulty(&at.keys));
            if state.acknowledged == NONE
                && replies > 0
                && replies + byzantine >= weak_quorum(&at.keys)
            {
                state.acknowledged = epoch as u8;
            }
        }
    }

    /// Members confirm the reader's epoch and answer its read.
    fn answer_reader(&self, state: &mut State) {
        let epoch = state.reader.epoch as usize;
        let keys = state.epoch(epoch).keys;
        for replica in (0..REPLICAS).filter(|&replica| keys[replica].is_some()) {
            let own = &state.replicas[replica];
            let has_begun = state.reader.has_begun;
            if own.byzantine && has_begun {
                state.reader.false_answers = state.reader.false_answers.with(replica);
            }
            let is_in_epoch = own.epoch as usize == epoch || !self.rules.confirm_epoch;
            if own.byzantine || !own.has_disk() || !is_in_epoch {
                continue;
            }
            let confirms = !own.closed || !self.rules.no_confirmation_while_closing;
            if has_begun && confirms && self.rules.confirm_epoch {
                state.reader.confirmations = state.reader.confirmations.with(replica);
            }
            // RD-3: a replica answers no read before it has executed its last commit.
            let must_execute = own.committed != NONE && own.executed == NONE;
            let answers =
                has_begun && !must_execute && (!own.closed || !self.rules.no_reads_while_closing);
            if state.acknowledged != NONE && answers && !state.shows_write(replica) {
                state.reader.stale_answers = state.reader.stale_answers.with(replica);
            }
        }
        let confirmations = self.available(state, state.reader.confirmations, epoch);
        state.reader.confirmed |= state.reader.has_begun && confirmations.len() >= quorum(&keys);
    }
}
