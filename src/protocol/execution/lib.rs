//! Executes decided batches on the replicated state. **A mistake here makes replicas diverge, or
//! lets someone change the cluster without approval.**
//!
//! Replicas and the offline verifier of ledgers both run the [`Executor`], and must get the same
//! results even if they are different releases. So no result of this crate may change within a
//! protocol version.
//!
//! # Invariants
//!
//! - Execution is deterministic: it depends only on the state and the batch, never on a replica's
//!   clock or settings.
//! - An operation is executed at most once (CL).
//! - Members and parameters change only between epochs, as the state's [`NextEpoch`] says.
//!
//! | file | contents |
//! | --- | --- |
//! | `executor` | the replicated state, and the execution of a batch |
//! | `governance/` | who may change replicas, clients, parameters and administrators (GV, CM) |
//! | `next_epoch` | the members, voting keys and parameters of the next epoch (EP) |
//! | `time_correction` | when the agreed time is set back (TM-6) |

mod executor;
mod governance;
mod next_epoch;
mod time_correction;

pub use executor::{
    Agreed, BatchOutcome, ExecutedItem, Executor, ItemOutcome, OperationReply, RestoreStateError,
};
pub use governance::entries::changes_after;
pub use governance::open_proposals;
pub use governance::staleness::basis_of;
pub use next_epoch::NextEpoch;
