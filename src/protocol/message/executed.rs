//! The operations that a batch really executed, which can be fewer than the batch contains.

use super::proposal::ChangeRecord;
use quorate_core::types::{Seq, Timestamp};
use quorate_state::{KeyWrite, StepCause};

/// An operation or a timer expiry that was executed, exactly once and at this place of the total
/// order.
///
/// A batch may also contain repeated requests, requests of expired sessions, and requests that
/// anyone signed in a client's name. They have no effect, and never become an `ExecutedOperation`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExecutedOperation {
    /// The sequence number of the batch.
    pub seq: Seq,
    /// The position among the executed operations of the batch, from 0.
    pub index: u64,
    /// The cluster's clock when the batch was executed.
    pub time: Timestamp,
    /// What caused this step. For a client's request, this includes the operation and its result.
    pub cause: StepCause,
    /// The changed keys of the service's data. For the key-value store, the function `events_of`
    /// decodes them.
    pub writes: Vec<KeyWrite>,
    /// The change to replicas, clients or administrators that the operation made, if any, and who
    /// approved it.
    pub change: Option<ChangeRecord>,
}
