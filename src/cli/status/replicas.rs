//! How the output refers to replicas.

use quorate_core::types::ReplicaId;
use std::collections::BTreeMap;

/// What this client knows about the members without asking them.
#[derive(Default)]
pub(super) struct Replicas {
    pub(super) addresses: BTreeMap<ReplicaId, String>,
}

impl Replicas {
    /// How all texts and tables name a replica.
    pub(super) fn name(&self, id: ReplicaId) -> String {
        id.to_string()
    }

    /// The names of several replicas, separated by commas.
    pub(super) fn names(&self, ids: impl IntoIterator<Item = ReplicaId>) -> String {
        ids.into_iter().map(|id| self.name(id)).collect::<Vec<_>>().join(", ")
    }
}
