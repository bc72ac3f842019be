//! The records of snapshots and ledgers.

use super::batch::Batch;
use super::certificate::{CheckpointCertificate, CommitCertificate, PreparedCertificate};
use super::epoch::EpochProof;
use bincode::{Decode, Encode};
use quorate_state::tree::{Part, Path};

/// One record of a snapshot or ledger, not verified yet. The null batch has no body.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum LedgerRecord {
    /// The next epoch begins. Later certificates are signed for it.
    Epoch(EpochProof),
    /// The state of this checkpoint follows in parts. None for the state with which the epoch began.
    State(Option<CheckpointCertificate>),
    /// A part of that state. Its parent comes before it.
    Part(Path, Part),
    /// The next batch.
    Decided(CommitCertificate, Option<Batch>),
    /// A quorum signed the state after the previous batch.
    Checkpoint(CheckpointCertificate),
    /// A batch from a replica's disk, which may or may not be decided.
    Prepared(PreparedCertificate, Option<Batch>),
}
