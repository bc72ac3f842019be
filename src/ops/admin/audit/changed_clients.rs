//! Finds the clients that an operation changed. Its change record does not name all of them.

use quorate_core::types::{ClientId, Seq};
use quorate_core::wire::Blob;
use quorate_ledger::{ExecutedBatch, ExecutedOperation};
use quorate_message::{Change, ChangeRecord};
use quorate_state::{ClientRecord, State};

/// The clients that a batch changed, as they are after it.
pub struct ChangedClients(Vec<(ClientId, ClientRecord)>);

impl ChangedClients {
    /// `state` must be the one after the batch.
    pub fn of(batch: &ExecutedBatch, state: &State) -> ChangedClients {
        if batch.executed.changes.is_empty() {
            return ChangedClients(Vec::new());
        }
        ChangedClients(state.clients_since(Some(Seq(batch.seq.0.saturating_sub(1)))).collect())
    }

    /// If the operation revoked clients together with their owner (CM-11), returns all clients that
    /// its batch revoked.
    pub fn revoked_by(&self, operation: &ExecutedOperation) -> Vec<Blob> {
        let has_cascaded =
            operation.change.as_ref().is_some_and(|change| change.applied.also_revoked > 0);
        let revoked = self.0.iter().filter(|(_, record)| has_cascaded && record.is_revoked);
        revoked.map(|(_, record)| record.name.clone()).collect()
    }

    /// The clients that the operation names, gave keys, or revoked.
    pub fn subjects_of(&self, operation: &ExecutedOperation) -> Vec<Blob> {
        let Some(ChangeRecord { applied, changes, .. }) = &operation.change else {
            return Vec::new();
        };
        let named = changes.iter().filter_map(|change| match change {
            Change::Client(change) => Some(change.name().to_string().as_str().into()),
            _ => None,
        });
        let keyed = self
            .0
            .iter()
            .filter(|(client, _)| applied.clients.contains(client))
            .map(|(_, record)| record.name.clone());
        named.chain(keyed).chain(self.revoked_by(operation)).collect()
    }
}
