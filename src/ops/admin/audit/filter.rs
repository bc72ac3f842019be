//! Selects operations of a ledger.

use super::AuditError;
use quorate_core::types::{Seq, Timestamp};
use quorate_core::wire::Blob;
use quorate_ledger::ExecutedOperation;
use quorate_state::{KeyRange, State};

/// An operation must match all conditions that are given.
pub struct OperationFilter {
    /// The keys of which one must have changed.
    pub keys: Option<KeyRange>,
    /// The client that caused the operation, or that it changed.
    pub client: Option<String>,
    /// Only changes of the cluster's configuration.
    pub changes: bool,
    pub since: Option<Timestamp>,
    /// Exclusive.
    pub until: Option<Timestamp>,
    pub from: Seq,
}

impl OperationFilter {
    /// Whether an operation matches the conditions other than the keys. It has changed the clients
    /// `subjects`.
    pub(super) fn matches(&self, operation: &ExecutedOperation, subjects: &[Blob]) -> bool {
        let mut names = subjects.iter().chain([operation.cause.client_name()]);
        self.client.as_ref().is_none_or(|client| names.any(|name| client.as_bytes() == &**name))
            && (!self.changes || operation.change.is_some())
            && self.includes(operation.seq, Some(operation.time))
    }

    /// Whether the start of an epoch matches. Within a gap, its time is unknown.
    pub(super) fn matches_epoch(&self, start: Seq, time: Option<Timestamp>) -> bool {
        self.client.is_none() && self.keys.is_none() && self.includes(start, time)
    }

    fn includes(&self, seq: Seq, time: Option<Timestamp>) -> bool {
        self.since.zip(time).is_none_or(|(since, time)| time >= since)
            && self.until.zip(time).is_none_or(|(until, time)| time < until)
            && seq >= self.from
    }

    /// A mistyped name must not look like a client that did nothing.
    pub fn require_known_client(&self, state: &State) -> Result<(), AuditError> {
        let Some(name) = &self.client else { return Ok(()) };
        if state.clients_since(None).any(|(_, record)| *record.name == *name.as_bytes()) {
            return Ok(());
        }
        Err(AuditError::UnknownClient(name.clone()))
    }
}
