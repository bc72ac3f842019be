//! Turns the content of a replica's data directory into a snapshot (RS-1).

use crate::state_records;
use quorate_core::types::{Digest, Seq};
use quorate_message::batch::NULL;
use quorate_message::{
    Batch, CheckpointCertificate, EpochProof, LedgerRecord, PreparedCertificate,
};
use quorate_replica::Record;
use quorate_state::Tree;
use std::collections::BTreeMap;

/// The part of a disk that a restore needs. It has no secret, and its signatures are not verified yet.
pub struct DiskSnapshot {
    epoch_proofs: Vec<EpochProof>,
    /// The stable checkpoint, unless it is the start of the epoch.
    certificate: Option<CheckpointCertificate>,
    /// None before the first checkpoint, while the first state of the epoch is being fetched, or if it is lost.
    state: Option<Tree>,
    stable: Seq,
    /// The decided batch for each number, or else the prepared one.
    batches: BTreeMap<Seq, LedgerRecord>,
}

/// Why a disk gives no snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DiskError {
    #[error("the proof of its epoch is missing")]
    NoEpochProof,
    #[error("its log lacks the prepared batch {0}")]
    NoBatch(Seq),
}

impl DiskSnapshot {
    /// Takes the stable state, and for each later number the decided batch, or else the prepared one of the
    /// highest view (VC-5). `read_archive` returns the decided batches above a number.
    ///
    /// `foreign_proofs` are the epoch proofs of another disk. If they lead to a later epoch, and this
    /// disk has the first state of that epoch, the snapshot is that state.
    pub fn new(
        log: Vec<Record>,
        mut epoch_proofs: Vec<EpochProof>,
        mut states: BTreeMap<Seq, Tree>,
        foreign_proofs: Vec<EpochProof>,
        read_archive: impl FnOnce(Seq) -> Vec<LedgerRecord>,
    ) -> Result<DiskSnapshot, DiskError> {
        let epoch = usize::try_from(Record::epoch_of(&log).0).unwrap_or(usize::MAX);
        if let Some(last) = foreign_proofs.last().filter(|_| foreign_proofs.len() > epoch)
            && let Some(tree) = take_state(&mut states, &last.certificate)
        {
            return Ok(DiskSnapshot {
                stable: last.certificate.seq(),
                epoch_proofs: foreign_proofs,
                certificate: None,
                state: Some(tree),
                batches: BTreeMap::new(),
            });
        }
        // A crash may have come between the last proof and the log of its epoch.
        let end = epoch_proofs.get(epoch).map_or(Seq(u64::MAX), |proof| proof.certificate.seq());
        epoch_proofs.truncate(epoch);
        if epoch_proofs.len() < epoch {
            return Err(DiskError::NoEpochProof);
        }
        let (mut certificates, mut all_prepared) = (Vec::new(), Vec::new());
        let mut batches: BTreeMap<Digest, Batch> = BTreeMap::new();
        for record in log {
            let batch = match record {
                Record::Stable(certificate) => {
                    certificates.push(certificate);
                    None
                }
                Record::Prepared(certificate, batch) => {
                    all_prepared.push(certificate);
                    batch
                }
                Record::PrePrepare(_, batch) => batch,
                _ => None,
            };
            batches.extend(batch.map(|batch| (batch.digest(), batch)));
        }
        let certificate = certificates.into_iter().max_by_key(CheckpointCertificate::seq);
        let latest = certificate.as_ref().or(epoch_proofs.last().map(|proof| &proof.certificate));
        let stable = latest.map_or(Seq::GENESIS, CheckpointCertificate::seq);
        let state = latest.and_then(|latest| take_state(&mut states, latest));
        // Without a state, the older batches may still continue a backup.
        let archived = read_archive(if state.is_some() { stable } else { Seq::GENESIS });
        let decided = archived.into_iter().filter_map(|record| match &record {
            LedgerRecord::Decided(it, _) if it.seq() <= end => Some((it.seq(), record)),
            _ => None,
        });
        let mut records: BTreeMap<Seq, LedgerRecord> = decided.collect();
        // Of the certificates for one number, the last one stays.
        all_prepared.sort_by_key(PreparedCertificate::view);
        let open = all_prepared
            .into_iter()
            .filter(|it| it.seq() > stable && !records.contains_key(&it.seq()));
        let highest: BTreeMap<Seq, _> = open.map(|it| (it.seq(), it)).collect();
        for (seq, certificate) in highest {
            let batch = batches.get(&certificate.digest()).cloned();
            if batch.is_none() && certificate.digest() != NULL {
                return Err(DiskError::NoBatch(seq));
            }
            records.insert(seq, LedgerRecord::Prepared(certificate, batch));
        }
        Ok(DiskSnapshot { epoch_proofs, certificate, state, stable, batches: records })
    }

    /// The stable checkpoint.
    pub fn stable(&self) -> Seq {
        self.stable
    }

    /// The number of the epoch.
    pub fn epoch(&self) -> usize {
        self.epoch_proofs.len()
    }

    /// Whether the stable state is lost, or the replica was still fetching it (EP-8).
    pub fn lacks_state(&self) -> bool {
        self.state.is_none() && self.stable > Seq::GENESIS
    }

    /// The number of batches with a commit certificate.
    pub fn decided(&self) -> usize {
        self.batches.values().filter(|it| matches!(it, LedgerRecord::Decided(..))).count()
    }

    /// The number of batches that are only prepared.
    pub fn prepared(&self) -> usize {
        self.batches.len() - self.decided()
    }

    /// The records of a file of the kind [`Disk`](crate::format::Kind::Disk).
    pub fn records(&self) -> impl Iterator<Item = LedgerRecord> {
        let mut batches = self.batches.iter().peekable();
        let mut earlier_epochs = Vec::new();
        for proof in &self.epoch_proofs {
            while let Some((_, batch)) =
                batches.next_if(|(seq, _)| **seq <= proof.certificate.seq())
            {
                earlier_epochs.push(batch.clone());
            }
            earlier_epochs.push(LedgerRecord::Epoch(proof.clone()));
        }
        let state = self.state.iter().flat_map(|tree| {
            std::iter::once(LedgerRecord::State(self.certificate.clone()))
                .chain(state_records(tree))
        });
        earlier_epochs.into_iter().chain(state).chain(batches.map(|(_, batch)| batch.clone()))
    }
}

fn take_state(states: &mut BTreeMap<Seq, Tree>, certified: &CheckpointCertificate) -> Option<Tree> {
    states.remove(&certified.seq()).filter(|tree| tree.digest() == certified.digest())
}

/// Whether a log has the voting key of its epoch. Otherwise it has only the next one (EP-2, EP-5).
pub fn has_voting_key(log: &[Record]) -> bool {
    let mut secrets = log.iter().filter_map(|record| match record {
        Record::VotingSecret(secret) => Some(secret),
        _ => None,
    });
    secrets.next().is_some_and(|first| secrets.any(|other| other != first))
}
