//! The names of the clients that wrote keys.

use crate::error::RETRY_PAUSE;
use crate::{Error, Item, KeyValueClient};
use quorate_core::name::Name;
use quorate_core::types::ClientId;
use quorate_state::ClientRecord;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[doc(hidden)]
impl KeyValueClient {
    /// The names of at least these clients. It asks the cluster only if one of them is new to this
    /// client and its clones.
    pub async fn writers(&self, wanted: &[ClientId]) -> Result<Arc<Writers>, Error> {
        // A query returns a page of clients, beginning at the given ID. We visit the writers in
        // ascending order, so that one page often covers the next few writers too.
        for &writer in BTreeSet::from_iter(wanted) {
            if !self.known_writers().knows(writer) {
                let clients = self.client.clients_from(writer).await?;
                Arc::make_mut(&mut self.client.writers.lock()).extend(clients);
            }
        }
        Ok(self.known_writers())
    }

    /// The names of the clients that made these changes. Like a watch, this waits during an outage.
    pub async fn writers_of(&self, events: &[quorate_kv::Event]) -> Result<Arc<Writers>, Error> {
        let ids = Vec::from_iter(events.iter().filter_map(|event| event.writer));
        loop {
            match self.writers(&ids).await {
                Err(error) if error.is_outage() => tokio::time::sleep(RETRY_PAUSE).await,
                learned => return learned,
            }
        }
    }

    /// The names that were looked up so far.
    pub fn known_writers(&self) -> Arc<Writers> {
        Arc::clone(&self.client.writers.lock())
    }

    pub async fn name_items(&self, items: Vec<quorate_kv::Item>) -> Result<Vec<Item>, Error> {
        let writers = self.writers(&Vec::from_iter(items.iter().map(|item| item.writer))).await?;
        Ok(items.into_iter().map(|item| Item::new(item, &writers)).collect())
    }
}

/// A cache of the names and parties of clients. Entries never go stale, because a client keeps its
/// name and party even after it is revoked.
#[derive(Clone, Default)]
pub struct Writers(BTreeMap<ClientId, Writer>);

#[derive(Clone)]
struct Writer {
    name: String,
    party: Option<Name>,
}

impl Writers {
    pub(crate) fn extend(&mut self, clients: impl IntoIterator<Item = (ClientId, ClientRecord)>) {
        for (id, record) in clients {
            let name = record.name.escape_ascii().to_string();
            self.0.insert(id, Writer { name, party: record.owner.party().cloned() });
        }
    }

    pub(crate) fn knows(&self, writer: ClientId) -> bool {
        self.0.contains_key(&writer)
    }

    /// The name of a client, or its number if it has no name. A `writer` of `None` means that the
    /// change was caused by the expiry of a lease.
    pub fn name(&self, writer: Option<ClientId>) -> String {
        let Some(writer) = writer else { return "(expired)".to_owned() };
        let name = self.0.get(&writer).map(|known| &known.name).filter(|name| !name.is_empty());
        name.cloned().unwrap_or_else(|| format!("#{}", writer.0))
    }

    /// The party of a client, if it has one.
    pub fn party(&self, writer: ClientId) -> Option<&Name> {
        self.0.get(&writer)?.party.as_ref()
    }
}
