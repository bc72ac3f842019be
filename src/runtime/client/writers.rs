//! The names of the clients that wrote keys.

use crate::{Error, KeyValueClient};
use quorate_core::name::Name;
use quorate_core::types::ClientId;
use std::collections::{BTreeMap, BTreeSet};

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
    /// Asks the cluster for the names of those `writers` that are not cached yet.
    pub async fn learn(
        &mut self,
        client: &KeyValueClient,
        writers: impl IntoIterator<Item = ClientId>,
    ) -> Result<(), Error> {
        // A query returns a page of clients, beginning at the given ID. We visit the writers in
        // ascending order, so that one page often covers the next few writers too.
        for writer in BTreeSet::from_iter(writers) {
            if self.knows(writer) {
                continue;
            }
            let clients = client.client().clients_from(writer).await?.into_iter();
            let writers = clients.map(|(id, record)| {
                let name = record.name.escape_ascii().to_string();
                (id, Writer { name, party: record.owner.party().cloned() })
            });
            self.0.extend(writers);
        }
        Ok(())
    }

    /// Whether the name of this client was learned.
    pub fn knows(&self, writer: ClientId) -> bool {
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
