//! The connected clients that a switch of the protocol version would lock out (EP-22).

use quorate_client::internal::Responses;
use quorate_core::types::Committee;
use quorate_net::node_status::NodeStatus;
use serde::Serialize;
use std::collections::BTreeMap;

/// The names of these clients.
#[derive(Clone, Debug, Serialize)]
pub struct OutdatedClients(Vec<String>);

impl OutdatedClients {
    /// A client connects to all replicas. So we can require `W` reports, and faulty replicas can
    /// neither add a name nor hide one.
    pub(crate) fn find(answers: &Responses<NodeStatus>, committee: Committee) -> OutdatedClients {
        let mut reports: BTreeMap<&String, usize> = BTreeMap::new();
        for name in answers.values().flatten().flat_map(|status| &status.outdated_clients) {
            *reports.entry(name).or_default() += 1;
        }
        reports.retain(|_, count| *count >= committee.weak_quorum());
        OutdatedClients(reports.into_keys().cloned().collect())
    }

    /// None if there are no such clients.
    pub fn warning(&self) -> Option<String> {
        (!self.0.is_empty()).then(|| {
            format!(
                "these clients are too old to reconnect after a switch of the protocol version, \
                 so upgrade them: {}",
                self.0.join(", ")
            )
        })
    }
}
