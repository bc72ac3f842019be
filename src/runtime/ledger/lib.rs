//! Snapshots and ledgers. Both are a certified state and the batches after it, so they share one
//! [`format`](mod@format) and one verifier, [`Replay`]. The verifier needs only the genesis and the
//! service.
//!
//! [`directory`] stores a ledger. [`LedgerAudit`] verifies files, and [`compare()`] finds forks.

mod audit;
mod compare;
mod coverage;
pub mod directory;
mod file;
pub mod format;
mod order;
mod prefetch;
mod replay;
pub mod restore;

pub use audit::LedgerAudit;
pub use compare::{Fork, LedgerComparison, compare};
pub use coverage::{BatchStatus, Coverage, Stretch};
pub use file::{FileError, FileProblem};
pub use prefetch::Cached;
pub use quorate_message::{ExecutedOperation, LedgerRecord, state_records};
pub use replay::{ExecutedBatch, PendingBatch, Replay, ReplayError, ReplayEvent};
