//! Catching up with other replicas. **A mistake here leaves a replica behind**, as long as the first
//! two invariants hold.
//!
//! # Invariants
//!
//! - A fetched batch is used only if a proposal or a certificate names its digest.
//! - A fetched state is installed only if it matches the digest of a checkpoint certificate (SY-2).
//! - A peer's status is an unsigned hint. It never counts as a vote.
//! - The work that a peer can request is limited.
//!
//! | file | contents |
//! | --- | --- |
//! | `catch_up` | status, retransmission, responses to fetches, decided batches (VC-15, SY-1) |
//! | `fetches` | fetching missing batches and proposals (NC-11) |
//! | `transfer` | fetching the state of a checkpoint (SY-2, SY-3) |
//! | `peers` | the statuses and latest votes of other replicas |

pub(crate) mod catch_up;
pub(crate) mod fetches;
pub(crate) mod peers;
pub(crate) mod transfer;
