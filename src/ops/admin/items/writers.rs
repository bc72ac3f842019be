//! The names of the clients that wrote keys.

use quorate_client::{Error, KeyValueClient};
use quorate_core::types::ClientId;
use std::collections::BTreeMap;

/// The names of clients. They never change, and revoked clients keep theirs.
#[derive(Clone, Default)]
pub struct Writers(BTreeMap<ClientId, String>);

impl Writers {
    /// Asks the cluster for the names, unless those of these clients are known.
    pub async fn learn(
        &mut self,
        client: &KeyValueClient,
        writers: impl IntoIterator<Item = ClientId>,
    ) -> Result<(), Error> {
        if writers.into_iter().any(|writer| !self.0.contains_key(&writer)) {
            let clients = client.client().clients().await?.into_iter();
            self.0 =
                clients.map(|(id, record)| (id, record.name.escape_ascii().to_string())).collect();
        }
        Ok(())
    }

    /// The name of a client, or its number if it has none. No client means that a lease expired.
    pub fn name(&self, writer: Option<ClientId>) -> String {
        let Some(writer) = writer else { return "(expired)".to_owned() };
        let name = self.0.get(&writer).filter(|name| !name.is_empty());
        name.cloned().unwrap_or_else(|| format!("#{}", writer.0))
    }
}
