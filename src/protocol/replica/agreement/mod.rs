//! Agreement on the order of batches within one epoch. **A mistake here can fork the cluster.**
//!
//! # Invariants
//!
//! - A replica never signs two conflicting votes, not even across restarts. Every vote is signed
//!   by `vote_guard`, which refuses a conflict.
//! - A vote leaves the replica only after it is on disk, or a reservation that covers it is
//!   (OP-3 to OP-5).
//! - A replica signs no vote in a view that it has asked to leave (VC-4).
//! - A batch is executed only with a commit certificate, and after all lower numbers.
//! - A new view keeps every batch that may have been decided in an earlier one (VC-9).
//! - Certificates are deleted only at or below a stable checkpoint (CP).
//!
//! None of these depends on *when* a replica leaves a view, or on *which* waiting requests a primary
//! proposes. The `watchdog` and the `mempool` decide only that.
//!
//! | file | contents |
//! | --- | --- |
//! | `normal_case` | proposals, prepares, commits, execution (NC) |
//! | `view_change` | sending view-changes, sending and entering new-views (VC) |
//! | `checkpoints` | checkpoints, the window, garbage collection, divergence (CP) |
//! | `vote_guard` | the votes that this replica has signed |
//! | `vote_reservation` | votes that are sent before they are on disk (OP-3 to OP-5) |
//! | `shared_checks` | which replicas check clients' signatures (OP-1, OP-2) |
//! | `views`, `slot`, `tally` | the current view, its slots, and the votes in each |
//! | `entries` | prepared and decided certificates, and their batches |

pub(crate) mod checkpoints;
pub(crate) mod entries;
mod normal_case;
pub(crate) mod shared_checks;
pub(crate) mod slot;
pub(crate) mod tally;
mod view_change;
pub(crate) mod views;
pub(crate) mod vote_guard;
pub(crate) mod vote_reservation;
