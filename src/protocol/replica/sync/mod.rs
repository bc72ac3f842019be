//! Catching up with other replicas. **A mistake here leaves a replica behind**, as long as the
//! first two invariants hold.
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
//! | `catch_up` | statuses, responses to fetches, decided batches (SY-1) |
//! | `deliveries` | what each peer has taken of this replica's messages (TR-2) |
//! | `repeats` | repeating what a peer has lost (VC-15) |
//! | `sources` | what this replica expects from each peer, and whom it asks next (TR-3) |
//! | `fetches` | fetching missing batches and proposals (NC-11) |
//! | `transfer` | fetching the state of a checkpoint (SY-2, SY-3) |
//! | `lent_states` | old states that others are fetching (SY-3, LG-3) |
//! | `peers` | the statuses and latest votes of other replicas |

pub(crate) mod catch_up;
pub(crate) mod deliveries;
pub(crate) mod fetches;
pub(crate) mod lent_states;
pub(crate) mod peers;
mod repeats;
pub(crate) mod sources;
pub(crate) mod transfer;
