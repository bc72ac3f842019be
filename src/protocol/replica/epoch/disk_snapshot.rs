//! Turns the content of a replica's data directory into a snapshot (RS-1).

use crate::Record;
use quorate_core::types::{Digest, Seq};
use quorate_message::batch::NULL;
use quorate_message::{
    Batch, CheckpointCertificate, EpochProof, LedgerRecord, PreparedCertificate, state_records,
};
use quorate_state::Tree;
use std::collections::BTreeMap;

/// The part of a disk that a restore needs. It has no secret, and its signatures are not verified
/// yet.
pub struct DiskSnapshot {
    epoch_proofs: Vec<EpochProof>,
    /// The latest saved state that has a certificate.
    state: Option<(CheckpointCertificate, Tree)>,
    /// The latest certificate of a checkpoint.
    latest: Option<CheckpointCertificate>,
    /// For each sequence number, the decided batch, or the prepared batch if no decision is known.
    batches: BTreeMap<Seq, LedgerRecord>,
}

/// The reason why no snapshot can be made from a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DiskError {
    #[error("the proof of its epoch is missing")]
    NoEpochProof,
    #[error("its log lacks the prepared batch {0}")]
    NoBatch(Seq),
}

impl DiskSnapshot {
    /// Builds a snapshot from the contents of a disk. The snapshot contains:
    ///
    /// - the latest state that the log or an epoch proof certifies;
    /// - all decided batches;
    /// - for each undecided sequence number above that state, the batch that was prepared in the
    ///   highest view (VC-5).
    ///
    /// `log` holds the records that a restart would read, and `archive` the older records that are
    /// still on disk. `foreign_proofs` are the epoch proofs from another replica's disk, which may
    /// certify a later state.
    pub fn new(
        log: Vec<Record>,
        epoch_proofs: Vec<EpochProof>,
        states: BTreeMap<Seq, Tree>,
        foreign_proofs: Vec<EpochProof>,
        archive: Vec<Record>,
    ) -> Result<DiskSnapshot, DiskError> {
        let epoch_proofs = std::cmp::max_by_key(foreign_proofs, epoch_proofs, Vec::len);
        if (epoch_proofs.len() as u64) < Record::epoch_of(&log).0 {
            return Err(DiskError::NoEpochProof);
        }
        let mut certificates =
            Vec::from_iter(epoch_proofs.iter().map(|proof| proof.certificate.clone()));
        let mut records = BTreeMap::new();
        let mut all_prepared = Vec::new();
        let mut batches: BTreeMap<Digest, Batch> = BTreeMap::new();
        for record in archive.into_iter().chain(log) {
            let batch = match record {
                Record::Stable(certificate) => {
                    certificates.push(certificate);
                    None
                }
                Record::Prepared(certificate, batch) => {
                    all_prepared.push(certificate);
                    batch
                }
                Record::Decided(certificate, batch) => {
                    records.insert(certificate.seq(), LedgerRecord::Decided(certificate, batch));
                    None
                }
                Record::PrePrepare(_, batch) => batch,
                _ => None,
            };
            batches.extend(batch.map(|batch| (batch.digest(), batch)));
        }
        certificates.sort_by_key(CheckpointCertificate::seq);
        let latest = certificates.last().cloned();
        let certified = latest.as_ref().map_or(Seq::GENESIS, CheckpointCertificate::seq);
        let state = certificates.into_iter().rev().find_map(|certificate| {
            let tree = states
                .get(&certificate.seq())
                .filter(|tree| tree.digest() == certificate.digest())?;
            Some((certificate, tree.clone()))
        });
        let stable = state.as_ref().map_or(Seq::GENESIS, |(certificate, _)| certificate.seq());
        // We sort by view, so that the map below keeps the certificate of the highest view for each
        // number.
        all_prepared.sort_by_key(PreparedCertificate::view);
        let open = all_prepared.into_iter().filter(|certificate| {
            certificate.seq() > stable && !records.contains_key(&certificate.seq())
        });
        let highest: BTreeMap<Seq, _> =
            open.map(|certificate| (certificate.seq(), certificate)).collect();
        for (seq, certificate) in highest {
            let batch = batches.get(&certificate.digest()).cloned();
            if batch.is_some() || certificate.digest() == NULL {
                records.insert(seq, LedgerRecord::Prepared(certificate, batch));
            } else if seq > certified {
                return Err(DiskError::NoBatch(seq));
            }
        }
        Ok(DiskSnapshot { epoch_proofs, state, latest, batches: records })
    }

    /// The latest checkpoint, if the decided batches lead from the state to it. Without it, a reader
    /// would not notice that it executes them differently than the cluster did.
    fn later_checkpoint(&self) -> Option<&CheckpointCertificate> {
        let latest = self.latest.as_ref().filter(|latest| latest.seq() > self.stable())?;
        let ends_epoch = self.epoch_proofs.iter().any(|proof| proof.has_checkpoint(latest));
        (self.state.is_some() && !self.lacks_state() && !ends_epoch).then_some(latest)
    }

    /// The sequence number of the snapshot's state, or 0 if the snapshot has no state.
    pub fn stable(&self) -> Seq {
        self.state.as_ref().map_or(Seq::GENESIS, |(certificate, _)| certificate.seq())
    }

    /// The number of the epoch.
    pub fn epoch(&self) -> usize {
        self.epoch_proofs.len()
    }

    /// Whether the snapshot falls short of the latest certified checkpoint, even if its decided
    /// batches are executed on its state. In that case, either data has been lost, or the replica
    /// was still fetching that state (EP-8).
    pub fn lacks_state(&self) -> bool {
        let is_decided =
            |seq| matches!(self.batches.get(&Seq(seq)), Some(LedgerRecord::Decided(..)));
        let certified = self.latest.as_ref().map_or(0, |latest| latest.seq().0);
        !(self.stable().0 + 1..=certified).all(is_decided)
    }

    /// The number of batches with a commit certificate.
    pub fn decided(&self) -> usize {
        self.batches.values().filter(|record| matches!(record, LedgerRecord::Decided(..))).count()
    }

    /// The number of batches that are only prepared.
    pub fn prepared(&self) -> usize {
        self.batches.len() - self.decided()
    }

    /// The records of the snapshot's file.
    pub fn records(&self) -> impl Iterator<Item = LedgerRecord> {
        let batches = self.batches.iter().map(|(seq, batch)| (*seq, batch.clone()));
        let proofs = self
            .epoch_proofs
            .iter()
            .map(|proof| (proof.certificate.seq(), LedgerRecord::Epoch(proof.clone())));
        let checkpoint = self
            .later_checkpoint()
            .map(|certificate| (certificate.seq(), LedgerRecord::Checkpoint(certificate.clone())));
        let mut before: Vec<_> = batches.chain(checkpoint).chain(proofs).collect();
        // The sort is stable, so a proof follows the last batch of the epoch that it ends.
        before.sort_by_key(|(seq, _)| *seq);
        let after = before.split_off(before.partition_point(|(seq, _)| *seq <= self.stable()));
        let state = self.state.iter().flat_map(|(certificate, tree)| {
            let begins_epoch =
                self.epoch_proofs.iter().any(|proof| proof.has_checkpoint(certificate));
            let header = LedgerRecord::State((!begins_epoch).then(|| certificate.clone()));
            std::iter::once(header).chain(state_records(tree))
        });
        let [before, after] =
            [before, after].map(|numbered| numbered.into_iter().map(|(_, record)| record));
        before.chain(state).chain(after)
    }
}
