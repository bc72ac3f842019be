//! The state of a cluster: epochs with all signatures ever made in them, replicas and a client.

use crate::replica_set::{self, REPLICAS, ReplicaSet};
use crate::voting_keys::{Key, Secrets};
use std::hash::{Hash, Hasher};

/// Epochs of the longest scenario.
pub const EPOCHS: usize = 3;
/// No epoch, or no batch.
pub const NONE: u8 = u8::MAX;

/// The voting keys that a configuration lists, by replica. Only members have one.
pub type Keys = [Option<Key>; REPLICAS];

pub fn members(keys: &Keys) -> ReplicaSet {
    ReplicaSet::filter(|replica| keys[replica].is_some())
}

pub fn max_faulty(keys: &Keys) -> usize {
    replica_set::max_faulty(members(keys).len())
}

pub fn quorum(keys: &Keys) -> usize {
    replica_set::quorum(members(keys).len())
}

pub fn weak_quorum(keys: &Keys) -> usize {
    replica_set::weak_quorum(members(keys).len())
}

/// All decisions of an epoch as one: perhaps the client's write, and the next configuration.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Batch {
    pub write: bool,
    pub next: Keys,
}

/// An epoch that has begun, and all signatures made in it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Epoch {
    pub keys: Keys,
    /// The first state of the epoch contains the write.
    pub written: bool,
    /// Up to two conflicting batches.
    pub batches: [Option<Batch>; 2],
    /// Members that signed a commit, by batch.
    pub commits: [ReplicaSet; 2],
    /// Members that signed the closing checkpoint, by batch.
    pub closings: [ReplicaSet; 2],
    /// EP-4: members that have left the epoch.
    pub left: ReplicaSet,
    /// Those of them that left after the read began.
    pub left_while_reading: ReplicaSet,
    /// Members that were faulty before they left.
    pub faulty: ReplicaSet,
}

impl Epoch {
    pub fn new(keys: Keys, written: bool) -> Epoch {
        Epoch {
            keys,
            written,
            batches: [None; 2],
            commits: Default::default(),
            closings: Default::default(),
            left: ReplicaSet::NONE,
            left_while_reading: ReplicaSet::NONE,
            faulty: ReplicaSet::NONE,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct Replica {
    pub byzantine: bool,
    /// A removed replica was switched off for good.
    pub switched_off: bool,
    /// The epoch that it entered last. `NONE` for an empty disk.
    pub epoch: u8,
    pub secrets: Secrets,
    /// Keys with a secret that the adversary knows, as bits.
    pub stolen: u8,
    /// For each epoch, the keys that the replica announced there for the next epoch, as bits.
    pub announced: [u8; EPOCHS - 1],
    /// EP-8: it began its epoch without the state, and fetches it.
    pub lacks_state: bool,
    /// The batch of its epoch that it committed to.
    pub committed: u8,
    /// The batch of its epoch that it executed.
    pub executed: u8,
    /// It signed the closing checkpoint of its epoch.
    pub closed: bool,
}

impl Replica {
    pub fn is_correct(&self) -> bool {
        !self.byzantine
    }

    pub fn has_disk(&self) -> bool {
        self.epoch != NONE
    }

    /// Signs a `NextKey` in `epoch`.
    pub fn announce(&mut self, epoch: usize) {
        if let Some(keys) = self.announced.get_mut(epoch) {
            *keys |= 1 << self.secrets.next.0;
        }
    }
}

/// A client that knows epoch 0, and reads while another client writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Reader {
    /// The latest epoch that it has verified.
    pub epoch: u8,
    pub has_begun: bool,
    /// Members that confirmed this epoch for the client's nonce.
    pub confirmations: ReplicaSet,
    /// A quorum confirmed this epoch or an earlier one.
    pub confirmed: bool,
    /// Correct members that answered without the acknowledged write.
    pub stale_answers: ReplicaSet,
    /// Members that were byzantine during the read.
    pub false_answers: ReplicaSet,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct State {
    /// Replicas that the scenario treats alike.
    pub interchangeable: ReplicaSet,
    pub epochs: [Option<Epoch>; EPOCHS],
    pub replicas: [Replica; REPLICAS],
    pub faults_left: u8,
    /// The epoch in which a client received enough matching replies to the write.
    pub acknowledged: u8,
    pub reader: Reader,
    /// A correct replica committed twice in one epoch.
    pub committed_twice: bool,
    /// Byzantine replicas are silent, and no further fault happens. Only `progress` sets it.
    pub faults_are_over: bool,
}

/// Bytes for each epoch in a record: three keys, and the signatures.
const BYTES_PER_EPOCH: usize = 4;
const BYTES_OF_REPLICA: usize = 7 + EPOCHS - 1;

/// Everything that a state says about one replica.
type Record = [u8; BYTES_OF_REPLICA + BYTES_PER_EPOCH * EPOCHS];

/// States that differ only in the order of interchangeable replicas have the same hash. The checker
/// explores one of them.
impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let mut records: [Record; REPLICAS] = std::array::from_fn(|replica| self.record(replica));
        let mut count = 0;
        for replica in (0..REPLICAS).filter(|&replica| self.interchangeable.has(replica)) {
            records.swap(count, replica);
            count += 1;
        }
        records[..count].sort_unstable();
        hasher.write(records.as_flattened());
        for epoch in self.epochs.iter().flatten() {
            let [first, second] =
                epoch.batches.map(|batch| batch.map_or(NONE, |batch| batch.write as u8));
            hasher.write(&[epoch.written as u8, first, second]);
        }
        let Reader { epoch, has_begun, confirmed, .. } = self.reader;
        let flags = [has_begun, confirmed, self.committed_twice, self.faults_are_over];
        let flags = flags.into_iter().fold(0, |bits, flag| bits << 1 | flag as u8);
        hasher.write(&[self.faults_left, self.acknowledged, epoch, flags]);
    }
}

impl State {
    fn record(&self, replica: usize) -> Record {
        let own = &self.replicas[replica];
        let Reader { confirmations, stale_answers, false_answers, .. } = self.reader;
        let flags = [
            own.byzantine,
            own.switched_off,
            own.closed,
            confirmations.has(replica),
            stale_answers.has(replica),
            false_answers.has(replica),
            own.lacks_state,
        ];
        let flags = flags.into_iter().fold(0, |bits, flag| bits << 1 | flag as u8);
        let mut record = [0; _];
        record[..4].copy_from_slice(&[flags, own.epoch, own.committed, own.executed]);
        let current = own.secrets.current.map_or(NONE, |key| key.0);
        record[4..7].copy_from_slice(&[current, own.secrets.next.0, own.stolen]);
        record[7..BYTES_OF_REPLICA].copy_from_slice(&own.announced);
        let epochs = record[BYTES_OF_REPLICA..].chunks_exact_mut(BYTES_PER_EPOCH);
        for (bytes, at) in epochs.zip(self.epochs.iter().flatten()) {
            let byte = |key: Option<Key>| key.map_or(NONE, |key| key.0);
            let [first, second] =
                at.batches.map(|batch| byte(batch.and_then(|batch| batch.next[replica])));
            // Who has left an epoch matters only to further faults.
            let for_faults = if self.faults_left > 0 {
                [at.left, at.left_while_reading, at.faulty]
            } else {
                [ReplicaSet::NONE; 3]
            };
            let [commits, closings] = [at.commits, at.closings];
            let sets = [
                commits[0],
                commits[1],
                closings[0],
                closings[1],
                for_faults[0],
                for_faults[1],
                for_faults[2],
            ];
            let signed = sets.into_iter().fold(0, |bits, set| bits << 1 | set.has(replica) as u8);
            bytes.copy_from_slice(&[byte(at.keys[replica]), first, second, signed]);
        }
        record
    }
}
