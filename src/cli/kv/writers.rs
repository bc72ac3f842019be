//! The names of the clients that wrote keys, for `--writer`.

use quorate_client::{Error, KeyValueClient};
use quorate_core::types::ClientId;
use serde_json::{Value, json};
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

    /// Adds the fields `writer` and `writer_id` to an object. Both are null without a client.
    pub fn add_to(&self, object: &mut Value, writer: Option<ClientId>) {
        object["writer"] = json!(writer.map(|_| self.name(writer)));
        object["writer_id"] = json!(writer.map(|writer| writer.0));
    }
}
