//! The records of snapshots and ledgers, and the queries with which clients fetch them (LG).

use super::batch::Batch;
use super::certificate::{CheckpointCertificate, CommitCertificate, PreparedCertificate};
use super::epoch::EpochProof;
use bincode::{Decode, Encode};
use quorate_core::types::{Epoch, Seq};
use quorate_core::wire::List;
use quorate_state::tree::{Part, Path, Tree, TreeDownload};

/// One record of a snapshot or ledger, not verified yet. The null batch has no body.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum LedgerRecord {
    /// The next epoch begins. Later certificates are signed for it.
    Epoch(EpochProof),
    /// The state of this checkpoint follows in parts. None for the state with which the epoch
    /// began, which in epoch 0 is the base of a restored cluster (RS-6).
    State(Option<CheckpointCertificate>),
    /// A part of that state. Its parent comes before it.
    Part(Path, Part),
    /// The next batch.
    Decided(CommitCertificate, Option<Batch>),
    /// A quorum signed the state after an earlier batch. The certificates are in the order of their
    /// numbers.
    Checkpoint(CheckpointCertificate),
    /// A batch from a replica's disk, which may or may not be decided.
    Prepared(PreparedCertificate, Option<Batch>),
}

/// The approximate size of a part in a response.
pub const LEDGER_PART_BYTES: usize = 512 << 10;

/// A client's query for records. If it needs epoch proofs first, it gets these instead.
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
    /// The replica has deleted or skipped them.
    Gone,
    /// The client may not read all keys.
    Forbidden,
}

/// Approximate bytes of one part of a state in a file.
const FILE_PART_BYTES: usize = 1 << 20;

/// The records that follow [`LedgerRecord::State`] for this state.
pub fn state_records(tree: &Tree) -> impl Iterator<Item = LedgerRecord> {
    // A download names the subtrees that the parts so far have left out.
    let mut download = TreeDownload::new(tree.digest(), Tree::new());
    std::iter::from_fn(move || {
        let (path, _) = download.wanted(1).pop()?;
        let part = tree.part(&path, FILE_PART_BYTES).expect("the tree has the subtree");
        download.accept(&path, part.clone()).expect("the part is of this tree");
        Some(LedgerRecord::Part(path, part))
    })
}
