//! Connects the [`Agreement`](quorate_pbft::Agreement) to batches, states and the log. **This is
//! where the replica does its duties as the caller of [`quorate_pbft`].**
//!
//! | duty | where |
//! | --- | --- |
//! | Log each record with its batch, and send messages only after their sync. | `outputs` |
//! | Accept only valid batches. | `proposing`, `shared_checks` |
//! | Keep the batches that the agreement needs. | `batches` |
//! | Execute in order, and take only a certified state. | `execution` |
//! | Vote for a state, and make it stable, only when it is durable. | `checkpoints`, for `states/` |
//! | Compact the log only after copying the records that are still needed. | `compaction` |
//!
//! `new_view` only matters for progress. It picks a quorum of view-changes whose batches the new
//! primary can obtain.

mod batches;
mod checkpoints;
mod compaction;
mod execution;
mod new_view;
mod outputs;
mod proposing;
pub(crate) mod shared_checks;
