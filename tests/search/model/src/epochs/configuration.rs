//! The next configuration: the keys and members that may follow an epoch.

use super::rules::{Change, Epochs};
use super::state::{Batch, Keys, State, max_faulty, members};
use crate::replica_set::REPLICAS;
use crate::voting_keys::Key;

/// Returns `keys` with another key for `replica`.
fn with_key(mut keys: Keys, replica: usize, key: Option<Key>) -> Keys {
    keys[replica] = key;
    keys
}

impl Epochs {
    pub fn last_epoch(&self) -> usize {
        self.changes.len()
    }

    /// Returns the batches that may be proposed in `epoch`, the one that helps most first.
    pub fn possible_batches(&self, state: &State, epoch: usize) -> Vec<Batch> {
        let at = state.epoch(epoch);
        let may_write = !at.written && self.write_in.contains(&(epoch as u8));
        let is_last = epoch == self.last_epoch();
        if is_last && self.batches[epoch] == 1 {
            return vec![Batch { write: may_write, next: [None; REPLICAS] }];
        }
        let nexts = if is_last {
            vec![[None; REPLICAS]]
        } else {
            self.possible_configurations(state, epoch)
        };
        let writes: &[bool] = if may_write { &[true, false] } else { &[false] };
        let mut batches = Vec::new();
        for next in nexts {
            for &write in writes {
                let batch = Batch { write, next };
                if !batches.contains(&batch) {
                    batches.push(batch);
                }
            }
        }
        batches
    }

    /// Returns the configurations that may follow `epoch`.
    fn possible_configurations(&self, state: &State, epoch: usize) -> Vec<Keys> {
        let mut all = Vec::new();
        for keys in self.possible_keys(state, epoch) {
            let next = self.change_members(keys, epoch);
            for replica in members(&next).iter().filter(|&replica| state.lacks_key(replica, &next))
            {
                all.extend(self.possible_returns(state, next, replica, epoch));
            }
            all.push(next);
        }
        // M-3: at most `f` members of the next epoch are faulty.
        all.retain(|next| state.out_of_order(next).len() <= max_faulty(next));
        all
    }

    /// Returns `next` with each key that `replica` announced before or after it lost its disk.
    ///
    /// Any of its announcements may be the last one that is executed.
    fn possible_returns(
        &self,
        state: &State,
        next: Keys,
        replica: usize,
        epoch: usize,
    ) -> impl Iterator<Item = Keys> {
        let announced = state.replicas[replica].announced[epoch];
        let keys = (0..u8::BITS as u8).rev().filter(move |key| announced & 1 << key != 0);
        keys.map(move |key| with_key(next, replica, Some(Key(key))))
    }

    /// EP-4: returns the keys that members with a disk may have in the next epoch.
    fn possible_keys(&self, state: &State, epoch: usize) -> Vec<Keys> {
        let current = state.epoch(epoch).keys;
        let announced: Keys = std::array::from_fn(|replica| {
            let own = &state.replicas[replica];
            let last = own.announced[epoch].checked_ilog2().map(|key| Key(key as u8));
            let has_announced = own.byzantine || own.has_disk();
            current[replica].map(|current| last.filter(|_| has_announced).unwrap_or(current))
        });
        let members = || members(&current).iter();
        let mut all = vec![announced];
        if self.late_keys {
            all.extend(members().map(|late| with_key(announced, late, current[late])));
        }
        all
    }

    fn change_members(&self, mut next: Keys, epoch: usize) -> Keys {
        // A new replica drew its key before it joined.
        let new_key = Some(Key(0));
        match self.changes[epoch] {
            Change::None => {}
            Change::Replace(old, new) => (next[old], next[new]) = (None, new_key),
            Change::Add(new) => next[new] = new_key,
        }
        next
    }
}
