//! The ledgers of real replicas, and forgeries of them.

use crate::solo::Solo;
use crate::{Cluster, World, client_key, committed_of, parameters, stable_of, voting_secret};
use quorate_core::crypto::ed25519_signer;
use quorate_core::types::{Digest, ReplicaId, Seq, View};
use quorate_core::wire;
use quorate_kv::KeyValue;
use quorate_ledger::{ExecutedOperation, Replay, ReplayEvent, state_records};
use quorate_message::{
    ActiveEpoch, Batch, BatchItem, Endorsement, Genesis, LedgerRecord, PeerMessage,
};
use quorate_replica::ReplicaSettings;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl Cluster {
    /// A cluster that a cluster file can describe, because no key has two purposes.
    pub fn with_distinct_keys() -> Cluster {
        let cluster = Cluster::new(4, 4, parameters());
        let voting_key = |id| voting_secret(ReplicaId(id), 1).signer(ed25519_signer).0;
        let genesis = Genesis {
            replicas: (0..4).map(voting_key).collect(),
            client_identities: (50..54).map(|id| client_key(id).public()).collect(),
            ..Genesis::clone(&cluster.genesis)
        };
        cluster.in_epoch(&ActiveEpoch::first(genesis.checked().expect("a valid genesis")))
    }
}

/// A real replica that executes any batches, and their ledger. The checkpoints are the replica's.
pub struct Recorder {
    pub solo: Solo,
    pub records: Vec<LedgerRecord>,
}

impl Default for Recorder {
    fn default() -> Recorder {
        let mut solo = Solo::stopped(1, Cluster::with_distinct_keys(), ReplicaSettings::default());
        solo.restart();
        Recorder { solo, records: Vec::new() }
    }
}

impl Recorder {
    /// Decides the next batch, and returns its number.
    pub fn decide(&mut self, items: Vec<BatchItem>) -> u64 {
        let solo = &mut self.solo;
        let batch = Batch::new(solo.wall(), items);
        let seq = solo.executed() + 1;
        solo.decide(0, seq, &batch);
        assert_eq!(solo.executed(), seq);
        let certificate = solo.any_committed(0, seq, batch.digest());
        self.records.push(LedgerRecord::Decided(certificate, Some(batch)));
        if let Some(state) = solo.replica().checkpoint_state(Seq(seq)) {
            self.records.push(LedgerRecord::Checkpoint(solo.certified(seq, state.digest())));
            solo.stabilise(seq);
        }
        seq
    }

    /// Client 0 writes until this number is executed.
    pub fn fill(&mut self, last: u64) {
        for seq in self.solo.executed() + 1..=last {
            self.decide(vec![BatchItem::Request(self.solo.write(0, seq))]);
        }
    }

    /// The records of the latest stable state.
    pub fn state(&self) -> Vec<LedgerRecord> {
        let seq = self.solo.stable();
        let tree = self.solo.state_at(seq);
        let head = LedgerRecord::State(Some(self.solo.certified(seq, tree.digest())));
        std::iter::once(head).chain(state_records(tree)).collect()
    }
}

impl World {
    /// The ledger of a replica, from the votes and batches that were sent.
    pub fn ledger(&self, id: ReplicaId) -> Vec<LedgerRecord> {
        let mut votes: BTreeMap<(Seq, Option<View>, Digest), BTreeSet<Endorsement>> =
            BTreeMap::new();
        for flight in &self.history {
            let (claim, by, signature) = match &flight.message {
                PeerMessage::Commit(vote) => (
                    (vote.body.seq, Some(vote.body.view), vote.body.digest),
                    vote.body.by,
                    vote.signature,
                ),
                PeerMessage::Checkpoint(vote) => {
                    ((vote.body.seq, None, vote.body.digest), vote.body.by, vote.signature)
                }
                _ => continue,
            };
            votes.entry(claim).or_default().insert(Endorsement { by, signature });
        }
        let node = self.node(id);
        let quorum = self.committee.quorum();
        let mut records = BTreeMap::new();
        for ((seq, view, digest), votes) in
            votes.into_iter().filter(|(_, votes)| votes.len() >= quorum)
        {
            let votes = votes.into_iter().take(quorum).collect();
            let record = match view {
                Some(view) => {
                    let batch = self.batches.get(&digest).cloned();
                    LedgerRecord::Decided(committed_of(view, seq, digest, votes), batch)
                }
                None => LedgerRecord::Checkpoint(stable_of(seq, digest, votes)),
            };
            records.insert((seq, view.is_none()), record);
        }
        for proof in node.disk.epoch_proofs.values() {
            records.insert((proof.certificate.seq(), true), LedgerRecord::Epoch((**proof).clone()));
        }
        records.retain(|(seq, _), _| *seq <= node.replica().executed());
        records.into_values().collect()
    }
}

/// A valid ledger with a gap, for a forger who has no keys.
pub struct Original {
    cluster: Cluster,
    records: Vec<LedgerRecord>,
    operations: BTreeMap<Seq, Vec<ExecutedOperation>>,
}

impl Default for Original {
    fn default() -> Original {
        let mut recorder = Recorder::default();
        recorder.fill(16);
        let state = recorder.state();
        recorder.fill(18);
        let Recorder { solo, mut records } = recorder;
        let mut original = Original {
            cluster: solo.cluster.clone(),
            records: Vec::new(),
            operations: BTreeMap::new(),
        };
        original.operations = original.replay(records.clone());
        assert_eq!(original.operations.len(), 18);
        records.splice(11..18, state);
        Original { records, ..original }
    }
}

impl Original {
    /// The operations of each batch, up to the first invalid record.
    fn replay(&self, records: Vec<LedgerRecord>) -> BTreeMap<Seq, Vec<ExecutedOperation>> {
        let genesis = Arc::clone(&self.cluster.genesis);
        let scheme = self.cluster.signatures.clone();
        let mut replay = Replay::new(genesis, Arc::new(KeyValue), scheme);
        let events = records.into_iter().map_while(|record| replay.apply(record).ok());
        let batches = events.filter_map(|event| match event {
            ReplayEvent::Batch(batch) => Some((batch.seq, batch.executed.operations)),
            _ => None,
        });
        batches.collect()
    }

    /// Removes, copies, swaps and changes records; five bytes describe each edit. Whatever is
    /// accepted must be true. Returns the number of accepted batches.
    pub fn forge(&self, edits: &[u8]) -> usize {
        let mut records: Vec<Vec<u8>> = self.records.iter().map(wire::encode).collect();
        for [kind, which, low, high, value] in edits.as_chunks().0.iter().take(64) {
            let Some(which) = usize::from(*which).checked_rem(records.len()) else { break };
            let at = usize::from(u16::from_le_bytes([*low, *high]));
            let other = at % records.len();
            let byte = at % records[which].len();
            match kind % 4 {
                0 => drop(records.remove(which)),
                1 => records.insert(other, records[which].clone()),
                2 => records.swap(which, other),
                _ => records[which][byte] ^= value,
            }
        }
        let records = records.iter().map_while(|bytes| wire::decode(bytes, wire::MAX_BYTES).ok());
        let accepted = self.replay(records.collect());
        for (seq, operations) in &accepted {
            assert_eq!(Some(operations), self.operations.get(seq), "batch {seq}");
        }
        accepted.len()
    }
}
