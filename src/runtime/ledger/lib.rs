//! Reads, writes and verifies the files in which a cluster's data is kept outside its replicas. A
//! **snapshot** is a backup of the state, and a **ledger** is the history of decided batches, for
//! auditors. Both carry the replicas' certificates, so a reader need not trust whoever supplied
//! them.
//!
//! Both consist of a certified state and the batches after it, so they share one
//! [`format`](mod@format) and one verifier, [`Replay`]. The verifier needs only the service, and
//! the genesis with which the cluster was founded.
//!
//! [`directory`] stores a ledger. [`LedgerAudit`] verifies files, and [`compare()`] finds forks.

mod audit;
mod compare;
mod coverage;
pub mod directory;
mod file;
pub mod format;
mod joined;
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
