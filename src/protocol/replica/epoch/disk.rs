//! The data that a replica reads from its disk at startup, its verification, and the errors that
//! keep the replica from starting.

use super::voting_keys::StoredKeys;
use crate::{Record, VerifiedRecord};
use quorate_core::crypto::Scheme;
use quorate_core::format::VersionError;
use quorate_core::types::Seq;
use quorate_execution::RestoreStateError;
use quorate_message::origin::{ClientConflict, Origin};
use quorate_message::{
    ActiveEpoch, DropReason, EpochProof, VerifiedEpochProof, VerifiedGenesis, Verifier,
};
use quorate_state::{Base, Tree};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The contents of the disk at startup, as the storage has read them.
#[derive(Clone, Default)]
pub struct RawDisk {
    /// The records of the log that are not obsolete, in order.
    pub records: Vec<Record>,
    /// The voting keys. `None` until the replica's first start has stored them.
    pub keys: Option<StoredKeys>,
    /// The epoch proofs, from the first on.
    pub epoch_proofs: Vec<EpochProof>,
    /// The saved states by sequence number. The log's batches can be replayed on the first of them.
    pub states: BTreeMap<Seq, Tree>,
}

/// The verified contents of the disk at startup.
pub struct DiskContents {
    pub(crate) epoch: Arc<ActiveEpoch>,
    pub(crate) records: Vec<VerifiedRecord>,
    pub(crate) keys: Option<StoredKeys>,
    /// The epoch proofs from epoch 0 to `epoch`.
    pub(crate) epoch_proofs: Vec<VerifiedEpochProof>,
    pub(crate) states: BTreeMap<Seq, Tree>,
    pub(crate) base: Option<Base>,
}

impl DiskContents {
    /// Verifies the epoch proofs from epoch 0 on, and then the records in the epoch of the log.
    pub fn verify<S: Scheme>(
        genesis: Arc<VerifiedGenesis>,
        disk: RawDisk,
        verifier_for: impl Fn(&Arc<ActiveEpoch>) -> Verifier<S>,
    ) -> Result<DiskContents, StartError> {
        DiskContents::verify_with(genesis, disk, verifier_for, |verifier, records| {
            records.into_iter().map(|record| VerifiedRecord::verify(verifier, record)).collect()
        })
    }

    /// Like `verify`, for a host that spreads [`VerifiedRecord::verify`] over several threads.
    pub fn verify_with<S: Scheme>(
        genesis: Arc<VerifiedGenesis>,
        disk: RawDisk,
        verifier_for: impl Fn(&Arc<ActiveEpoch>) -> Verifier<S>,
        verify_all: impl FnOnce(&Verifier<S>, Vec<Record>) -> Vec<Result<VerifiedRecord, DropReason>>,
    ) -> Result<DiskContents, StartError> {
        let RawDisk { mut records, keys, mut epoch_proofs, states } = disk;
        let count = usize::try_from(Record::epoch_of(&records).0).unwrap_or(usize::MAX);

        // The proof of an epoch is written before its log. After a crash between the two, we are
        // still in the epoch of the log, and learn the next one again.
        epoch_proofs.truncate(count);
        let first = ActiveEpoch::first(genesis);
        let chain = verifier_for(&first).chain(epoch_proofs).map_err(|reject| match reject {
            DropReason::ContradictsClusterFile => StartError::OtherEpochs,
            other => StartError::EpochProofs(other),
        })?;
        if chain.len() < count {
            return Err(StartError::EpochProofs(DropReason::NotHere));
        }
        let epoch = chain.last().map_or(first, |last| Arc::clone(&last.epoch));

        // If disk damage has destroyed the compaction that began this epoch, the log still contains
        // batches of the previous epoch. We drop them, because their certificates are not valid in
        // this one (ST-11).
        records.retain(|record| !matches!(record, Record::Decided(certificate, _) if certificate.seq() <= epoch.start()));
        let verified = verify_all(&verifier_for(&epoch), records).into_iter().enumerate();
        let records = verified
            .map(|(index, record)| record.map_err(|reject| StartError::Record { index, reject }))
            .collect::<Result<_, _>>()?;
        Ok(DiskContents { epoch, records, keys, epoch_proofs: chain, states, base: None })
    }

    /// Returns the description of the snapshot from which this cluster was restored, if the caller
    /// must load that snapshot's state (the base). The base is needed in two cases:
    ///
    /// - The disk has no saved state to continue from (RS-6).
    /// - No checkpoint is certified yet. The saved state might then be wrong, so we compute it
    ///   again from the base (CP-10).
    pub fn wanted_base(&self) -> Option<&Origin> {
        let is_certificate = |record: &VerifiedRecord| {
            matches!(record, VerifiedRecord::Agreement(quorate_pbft::Record::Stable(_), _))
        };
        let has_certificate =
            !self.epoch_proofs.is_empty() || self.records.iter().any(is_certificate);
        self.epoch.genesis().origin.as_ref().filter(|_| self.states.is_empty() || !has_certificate)
    }

    /// Adds the restored state that [`DiskContents::wanted_base`] has asked for.
    pub fn set_base(&mut self, base: Base) {
        self.base = Some(base);
    }

    /// The epoch of the log; epoch 0 for a new log.
    pub fn epoch(&self) -> &Arc<ActiveEpoch> {
        &self.epoch
    }
}

/// Advice for data that can no longer be used.
const RECOVER: &str =
    "move everything out of the data directory, run 'quorate member recover', and start the node";

/// Why a replica cannot start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    /// An epoch proof is invalid or missing.
    #[error(
        "the epoch proofs in the data directory are invalid ({0:?}): the disk is damaged; \
         {RECOVER}"
    )]
    EpochProofs(DropReason),
    /// The disk and the cluster file have conflicting proofs of how the same epoch ended.
    #[error(
        "the cluster file and the data directory prove different epochs: a quorum of earlier replicas \
         has signed two histories. Keep both, and compare the cluster file with those of the other parties"
    )]
    OtherEpochs,
    /// A record of the log is invalid.
    #[error(
        "record {index} of the log is invalid ({reject:?}): the disk is damaged, or another \
         version wrote the log; {RECOVER}"
    )]
    Record {
        /// Index of the record, from 0.
        index: usize,
        /// Why it is invalid.
        reject: DropReason,
    },
    /// The saved state cannot be read.
    #[error("the saved state cannot be read ({0}): {RECOVER}")]
    State(RestoreStateError),
    /// The state is intact, but needs another release.
    #[error(transparent)]
    Version(VersionError),
    /// The cluster was restored from a snapshot and has no checkpoint yet, but this replica lacks
    /// the file with the restored state.
    #[error(
        "this cluster starts from a restored state, but base.state is missing: put the file that \
         'quorate snapshot restore' wrote beside this replica's cluster.toml"
    )]
    NoBase,
    /// The clients in the cluster file conflict with those in the restored state.
    #[error("the cluster file does not fit base.state: {0}")]
    Base(ClientConflict),
    /// A saved state is for another sequence number than the one under which it was saved.
    #[error(
        "the file for the state of batch {expected} holds that of batch {found}: it is damaged; \
         {RECOVER}"
    )]
    WrongState {
        /// The number under which the state was saved.
        expected: Seq,
        /// The number that the state names.
        found: Seq,
    },
}

impl From<RestoreStateError> for StartError {
    fn from(error: RestoreStateError) -> StartError {
        match error {
            RestoreStateError::Unreadable => StartError::State(error),
            RestoreStateError::Version(error) => StartError::Version(error),
            RestoreStateError::Clients(conflict) => StartError::Base(conflict),
        }
    }
}
