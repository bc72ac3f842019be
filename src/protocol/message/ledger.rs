//! The records of snapshots and ledgers, and the queries with which clients fetch them (LG).

use super::batch::Batch;
use super::epoch::EpochProof;
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::types::{Epoch, Seq};
use quorate_core::wire::List;
use quorate_pbft::{CheckpointCertificate, CommitCertificate, PreparedCertificate};
use quorate_state::tree::{Part, Path, Tree, TreeDownload};

/// One record of a snapshot or a ledger (the exported history of batches), not verified yet. Where
/// a record has an optional batch, `None` stands for the null batch.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum LedgerRecord {
    /// The next epoch begins. Later certificates are signed for it.
    Epoch(EpochProof),
    /// Announces the state at this checkpoint, which follows in `Part` records. Without a
    /// certificate, the record announces the state with which the epoch began. For epoch 0, that is
    /// the backup from which the cluster was restored (RS-6).
    State(Option<CheckpointCertificate>),
    /// A part of the announced state's Merkle tree. Each part comes after its parent.
    Part(Path, Part),
    /// The next decided batch, with its commit certificate.
    Decided(CommitCertificate, Option<Batch>),
    /// A quorum's certificate for the state after an earlier batch. These records come in ascending
    /// order of their sequence numbers.
    Checkpoint(CheckpointCertificate),
    /// A batch from a replica's disk, which may or may not be decided.
    Prepared(PreparedCertificate, Option<Batch>),
}

/// The approximate size of one part of a state in a response to a client.
pub const LEDGER_PART_BYTES: Frozen<usize> = 512 << 10;

/// A client's query for records. If the client does not know the epoch of these records yet, the
/// replica answers with the missing epoch proofs instead.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum LedgerQuery {
    /// The [`LedgerRecord::State`] of the stable checkpoint, for a client that knows this epoch.
    State(Epoch),
    /// A part of the state at a checkpoint.
    Part(Seq, Path),
    /// Executed batches, and the certificates of their checkpoints.
    Batches {
        /// The latest epoch that the client knows.
        epoch: Epoch,
        /// The last batch that the client has.
        after: Seq,
        /// The last checkpoint for which the client has a certificate.
        certified: Seq,
    },
}

/// The response to a [`LedgerQuery`].
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum LedgerResponse {
    /// The records; none if the replica does not have them yet.
    Records(List<LedgerRecord>),
    /// The replica has deleted the records, or never had them because it skipped ahead.
    Gone,
    /// The client lacks the right to read all keys, which ledger queries require.
    Forbidden,
}

/// Approximate bytes of one part of a state in a file.
const FILE_PART_BYTES: usize = 1 << 20;

/// The records that follow [`LedgerRecord::State`] for this state.
pub fn state_records(tree: &Tree) -> impl Iterator<Item = LedgerRecord> {
    // A part has a limited size, so it can leave out subtrees that later parts must supply.
    // `TreeDownload` already tracks the missing subtrees, so we simulate a download of the tree.
    let mut download = TreeDownload::new(tree.digest(), Tree::new());
    std::iter::from_fn(move || {
        let (path, _) = download.wanted(1).pop()?;
        let part = tree.part(&path, FILE_PART_BYTES).expect("the tree has the subtree");
        download.accept(&path, part.clone()).expect("the part is of this tree");
        Some(LedgerRecord::Part(path, part))
    })
}
