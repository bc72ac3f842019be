//! Snapshots and ledgers. Both are a certified state and the batches after it, so they share one
//! [`format`](mod@format) and one verifier, [`Replay`]. The verifier needs only the genesis and the service.
//!
//! [`directory`] stores a ledger. [`Audit`] verifies files, and [`compare()`] finds forks.

mod audit;
mod compare;
mod coverage;
pub mod directory;
pub mod disk;
mod file;
pub mod format;
mod order;
mod prefetch;
mod replay;
pub mod restore;

pub use audit::Audit;
pub use compare::{Comparison, Fork, compare};
pub use coverage::{Coverage, Status, Stretch};
pub use file::{FileError, Problem};
pub use prefetch::Cached;
pub use quorate_message::{ExecutedOperation, LedgerRecord};
pub use replay::{Event, ExecutedBatch, PendingBatch, Replay, ReplayError};

use quorate_state::Tree;
use quorate_state::tree::TreeDownload;

/// Approximate bytes of one part of a state in a file.
const PART_BYTES: usize = 1 << 20;

/// The records that follow [`LedgerRecord::State`] for this state.
pub fn state_records(tree: &Tree) -> impl Iterator<Item = LedgerRecord> {
    // A download names the subtrees that the parts so far have left out.
    let mut download = TreeDownload::new(tree.digest(), Tree::new());
    std::iter::from_fn(move || {
        let (path, _) = download.wanted(1).pop()?;
        let part = tree.part(&path, PART_BYTES).expect("the tree has the subtree");
        download.accept(&path, part.clone()).expect("the part is of this tree");
        Some(LedgerRecord::Part(path, part))
    })
}
