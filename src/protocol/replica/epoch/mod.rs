//! Starting from the log, and changing epochs. **A mistake here can fork the cluster.**
//!
//! # Invariants
//!
//! - After a restart, a replica knows every vote that it may have sent (ST-3). If a peer shows it
//!   one that its disk has lost, it halts (ST-5).
//! - A replica that has lost its disk does not vote again in the same epoch (EP-5).
//! - Votes are signed for one epoch, and are invalid in all others.
//! - An epoch ends at a certified checkpoint, whose state names the members of the next one. So
//!   all correct replicas begin the next epoch with the same state and members.
//!
//! | file | contents |
//! | --- | --- |
//! | `start` | restoring a replica from its log, and the start query (ST) |
//! | `epochs` | voting keys, epoch proofs, and the beginning of the next epoch (EP) |
//! | `disk_snapshot` | what a restore takes from a replica's disk (RS-1) |
//! | `retained` | what the log keeps of earlier epochs for a restore |

pub(crate) mod disk_snapshot;
pub(crate) mod epochs;
mod retained;
pub(crate) mod start;
