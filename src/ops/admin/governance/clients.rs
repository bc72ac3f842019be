//! The clients of a cluster, and the keys of new ones.

use super::error::KeyLossError;
use super::{ArgumentError, GovernanceError, Planner, RefusedError};
use quorate_client::internal::{ReadMode, current_epoch};
use quorate_client::{Client, Error, KeyValueClient};
use quorate_config::new_client::NewClient;
use quorate_config::roles::Role;
use quorate_config::{AccessGrant, ClusterFile};
use quorate_core::crypto::PublicKey;
use quorate_core::name::Name;
use quorate_core::size::Size;
use quorate_core::types::{ClientId, Timestamp};
use quorate_kv::{KvOperation, KvOutcome, KvRefusal};
use quorate_message::{Change, ClientChange, ClientRequest, CommandRefusal};
use quorate_state::{ClientRecord, Denial, KeyRange, Owner, Right, Rights};
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::Path;

/// A client's record, with texts that are safe to print.
#[derive(Serialize)]
pub struct ListedClient {
    pub id: ClientId,
    pub name: String,
    pub owner: String,
    pub is_revoked: bool,
    pub rights: Vec<String>,
    pub max_rate: Option<u32>,
    pub max_bytes: Option<Size>,
    pub keys: Vec<ListedKeys>,
}

#[derive(Serialize)]
pub struct ListedKeys {
    pub key: PublicKey,
    pub tls_key: PublicKey,
    pub valid_until: Option<Timestamp>,
}

impl ListedClient {
    pub fn new(id: ClientId, record: &ClientRecord) -> ListedClient {
        let keys = record.keys.iter().map(|keys| ListedKeys {
            key: keys.signing,
            tls_key: keys.tls,
            valid_until: keys.until,
        });
        ListedClient {
            id,
            name: record.name.escape_ascii().to_string(),
            owner: record.owner.to_string(),
            is_revoked: record.is_revoked,
            rights: record.rights.keys.iter().map(AccessGrant::describe).collect(),
            max_rate: record.rights.max_rate,
            max_bytes: record.rights.max_bytes.map(Size),
            keys: keys.collect(),
        }
    }
}

/// The space that clients and parties use in the key-value store.
pub struct Usage {
    pub clients: BTreeMap<ClientId, u64>,
    pub parties: Vec<PartyUsage>,
}

/// What counts against a party's quota: the keys of the clients that share it (CM-12), and its
/// permanent entries (HI-4).
#[derive(Serialize)]
pub struct PartyUsage {
    pub owner: String,
    pub used_bytes: u64,
    pub max_bytes: u64,
}

/// Queries the usage. None if the client may not read all keys.
pub async fn usage(store: &KeyValueClient) -> Result<Option<Usage>, Error> {
    let (clients, parties) = match store.read(KvOperation::Usage, ReadMode::Quorum).await {
        Ok((_, KvOutcome::Usage { clients, parties })) => (clients, parties),
        Ok(_) => return Err(Error::Unreadable),
        Err(Error::Refused(KvRefusal::Denied(_))) => return Ok(None),
        Err(error) => return Err(error),
    };
    let max_bytes = current_epoch(store.client()).parameters.party_quota();
    let party = |(owner, used_bytes): (Owner, u64)| PartyUsage {
        owner: owner.to_string(),
        used_bytes,
        max_bytes,
    };
    Ok(Some(Usage {
        clients: clients.into_iter().collect(),
        parties: parties.into_iter().map(party).collect(),
    }))
}

/// Queries a client that was not revoked.
pub async fn find(
    client: &Client,
    name: &Name,
) -> Result<(ClientId, ClientRecord), GovernanceError> {
    let mut valid = client.clients().await?.into_iter().filter(|(_, record)| !record.is_revoked);
    let found = valid.find(|(_, record)| *record.name == *name.as_str().as_bytes());
    found.ok_or_else(|| RefusedError::UnknownClient(name.clone()).into())
}

/// The right that allows reading or writing a key.
pub fn deciding_right<'a>(
    rights: &'a Rights,
    key: &[u8],
    is_write: bool,
) -> Result<&'a Right, Denial> {
    let mut covering = rights.keys.iter().filter(|right| right.keys.contains(key));
    let found = covering.find(|right| if is_write { right.write } else { right.read });
    found.ok_or_else(|| Denial::Forbidden { keys: KeyRange::single(key), is_write })
}

pub fn revocation(name: &Name, record: ClientRecord) -> Result<ClientChange, GovernanceError> {
    if record.is_party_client() {
        return Err(CommandRefusal::PartyClient.into());
    }
    Ok(ClientChange::Revoke { name: name.clone(), owner: record.owner })
}

/// The party that owns a new client. By default, that is the only founding administrator.
pub fn owner_of_new<'a>(
    name: &Name,
    given: Option<&'a Name>,
    file: &'a ClusterFile,
) -> Result<&'a Name, GovernanceError> {
    let only = file.admins.names.first().filter(|_| file.admins.names.len() == 1);
    Ok(given.or(only).ok_or_else(|| ArgumentError::NoOwner(name.clone()))?)
}

/// The clients whose keys are created in a directory while they are proposed.
pub struct LocalKeys<'a> {
    directory: &'a Path,
    pub created: Vec<NewClient>,
}

impl LocalKeys<'_> {
    pub fn new(directory: &Path) -> LocalKeys<'_> {
        LocalKeys { directory, created: Vec::new() }
    }

    /// Creates the keys of a client of the proposer.
    pub fn create(
        &mut self,
        name: &Name,
        planner: &Planner<'_>,
        may_replace: bool,
    ) -> Result<Box<ClientRequest>, GovernanceError> {
        let Planner { proposer, file, .. } = planner;
        let client = NewClient::create(self.directory, name, proposer, file, may_replace)?;
        let request = Box::new(client.request.clone());
        self.created.push(client);
        Ok(request)
    }

    /// Creates those of the proposer's further clients that are not among `existing`, and plans to
    /// add them. They get the limits of its first client, as they would have at the founding.
    pub fn add_further_clients(
        &mut self,
        planner: &Planner<'_>,
        existing: &[(ClientId, ClientRecord)],
    ) -> Result<Vec<Change>, GovernanceError> {
        let party = planner.proposer;
        let find = |name: &Name| {
            existing.iter().map(|(_, record)| record).find(|record| record.name == name.to_blob())
        };
        let limits = find(party).map(|first| first.rights.clone()).unwrap_or_default();
        let mut changes = Vec::new();
        for role in Role::ALL {
            let name = role.name(party).map_err(ArgumentError::FurtherClient)?;
            if find(&name).is_none() {
                let keys = AccessGrant::rights(&role.grants(party)).keys;
                let rights = Rights { keys, ..limits.clone() };
                let request = self.create(&name, planner, false)?;
                changes.push(Change::Client(ClientChange::Add { request, rights }));
            }
        }
        if changes.is_empty() { Err(ArgumentError::HasFurtherClients.into()) } else { Ok(changes) }
    }

    /// Deletes the keys, unless the cluster may have them or a blocked proposal can still install
    /// them. If their rotation has shut out the client that has carried it, we install them.
    pub fn clean_up_after(&self, error: &GovernanceError) {
        for client in self.created.iter().rev() {
            if error.is_final() {
                client.discard();
            } else if let GovernanceError::Unconfirmed { loss: KeyLossError::Rotated(_), .. } =
                error
            {
                drop(client.install());
            }
        }
    }
}
