//! How the output refers to replicas.

use quorate_core::name::Name;
use quorate_core::types::ReplicaId;
use std::collections::BTreeMap;

/// What this client knows about the members without asking them.
#[derive(Default)]
pub struct Replicas {
    pub addresses: BTreeMap<ReplicaId, String>,
    pub names: BTreeMap<ReplicaId, Name>,
}

impl Replicas {
    /// How all texts and tables name a replica: `2 (cora)`. A default name is omitted.
    pub fn name(&self, id: ReplicaId) -> String {
        let name = self.names.get(&id).filter(|name| **name != Name::numbered("replica", id.0));
        name.map_or_else(|| id.to_string(), |name| format!("{id} ({name})"))
    }

    /// The names of several replicas, separated by commas.
    pub fn names(&self, ids: impl IntoIterator<Item = ReplicaId>) -> String {
        ids.into_iter().map(|id| self.name(id)).collect::<Vec<_>>().join(", ")
    }
}
