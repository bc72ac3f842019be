//! `[addresses]` in the file of a replica or client: where this process finds certain replicas.
//!
//! The cluster changes an address only with a quorum. If too many replicas lose their addresses at
//! once, the operators need this table to bring that quorum back.

use crate::cluster::require_address;
use crate::{ConfigError, wrong};
use quorate_core::types::ReplicaId;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::Path;

/// Addresses by the ids of their replicas, as they are written.
#[derive(Default, Deserialize)]
#[serde(transparent)]
pub struct AddressTable(BTreeMap<String, String>);

impl AddressTable {
    /// Accepts ids that the cluster file lacks: it may be older than these members.
    pub fn checked(&self, path: &Path) -> Result<BTreeMap<ReplicaId, String>, ConfigError> {
        let invalid = |what: String| wrong(path, format!("[addresses]: {what}"));
        let mut addresses = BTreeMap::new();
        for (key, address) in &self.0 {
            let id = key.parse().map_err(|_| {
                invalid(format!("{key:?} is not a replica's id: write e.g. 4 = \"host:port\""))
            })?;
            require_address(address).map_err(invalid)?;
            addresses.insert(ReplicaId(id), address.clone());
        }
        Ok(addresses)
    }
}
