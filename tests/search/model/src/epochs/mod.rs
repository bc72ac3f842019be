//! The hand-over between epochs: agreement, reads of clients, and progress.

mod configuration;
mod faults;
mod forced;
mod handover;
mod progress;
mod rules;
mod signatures;
mod state;
mod steps;

pub use rules::{Change, Epochs, FaultBound, Rules};
pub use steps::describe;

pub const ONE_DECISION: &str = "one decision for each number";
pub const ONE_CLOSE: &str = "one closing certificate for each epoch";
pub const NO_LOST_WRITE: &str = "an acknowledged write is in all later states";
pub const NO_SECOND_COMMIT: &str = "no correct replica commits twice in one epoch";
pub const NO_STALE_READ: &str = "no quorum of answers without an acknowledged write";
pub const NO_FALSE_REPLY: &str = "no weak quorum of false replies";
pub const PROGRESS: &str = "the next epoch can open";
