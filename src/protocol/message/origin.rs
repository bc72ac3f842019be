//! The origin of a restored cluster, and the clients with which any cluster starts (RS-5).

use super::genesis::Genesis;
use bincode::{Decode, Encode};
use quorate_core::crypto::ClusterId;
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Digest, MAX_CLIENTS, Seq};
use quorate_core::wire::{Blob, List};
use quorate_state::clients::MAX_KEYS;
use quorate_state::{ClientKeys, ClientRecord, Owner};
use std::collections::BTreeSet;

/// Identifies the backup from which a cluster was restored.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Origin {
    /// The earlier cluster.
    pub cluster: ClusterId,
    /// The sequence number of the earlier cluster's last batch that was restored.
    pub seq: Seq,
    /// The digest of the restored state, which is called the [`Base`](quorate_state::Base).
    pub base: Digest,
    /// The ID of each client that the genesis lists.
    pub client_ids: List<ClientId>,
}

/// Why the clients that a genesis lists conflict with the clients in the restored state.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ClientConflict {
    #[error(
        "the first clients do not have the numbers that follow from the restored clients: create the \
         cluster file again with 'quorate snapshot restore'"
    )]
    Numbers,
    #[error(
        "a restored client of another owner has the name {0}: choose another name for that party, or \
         fewer --clients for a trial. If it is a party's further client, that party can pass \
         --first-client-only to 'quorate party new'"
    )]
    Name(Name),
    #[error(
        "a restored client has a key of {0}: create new keys with 'quorate party new' in a new --dir"
    )]
    Key(Name),
}

/// Assigns IDs to the initial clients with these names. Each gets the ID of the restored client
/// with the same name or, if there is none, an unused ID.
pub fn number_clients<'a>(
    names: impl IntoIterator<Item = &'a Name>,
    restored: &[ClientRecord],
) -> List<ClientId> {
    let mut unused = restored.len()..;
    let number = |name: &Name| {
        let known = restored.iter().position(|record| *record.name == *name.as_str().as_bytes());
        known.or_else(|| unused.next()).and_then(|id| u32::try_from(id).ok())
    };
    names.into_iter().map(number).map(|id| id.map_or(ClientId::NONE, ClientId)).collect()
}

impl Genesis {
    /// The ID of each client that the genesis lists.
    pub fn client_ids(&self) -> Vec<ClientId> {
        match &self.origin {
            Some(origin) => origin.client_ids.to_vec(),
            None => (0..).map(ClientId).take(self.clients.len()).collect(),
        }
    }

    /// All clients with which the cluster starts, indexed by ID: the `restored` clients, if the
    /// cluster was restored from a snapshot, merged with those that the genesis lists.
    ///
    /// A sole administrator normally takes over all restored clients. That does not happen if the
    /// restored state has policies, because policies rely on who owns each client (RS-5).
    pub fn clients_at_start(
        &self,
        restored: &[ClientRecord],
        has_policies: bool,
    ) -> Result<Vec<ClientRecord>, ClientConflict> {
        let heir =
            self.admins.names.first().filter(|_| self.admins.names.len() == 1 && !has_policies);
        let ids =
            number_clients(self.client_profiles.iter().map(|profile| &profile.name), restored);
        if *ids != *self.client_ids() || ids.iter().any(|id| id.0 as usize >= MAX_CLIENTS) {
            return Err(ClientConflict::Numbers);
        }
        let keys = restored.iter().flat_map(|record| &record.keys);
        let used: BTreeSet<_> = keys.flat_map(|keys| [keys.signing, keys.tls]).collect();
        let mut clients = self.with_owners(restored, heir);
        for (id, (name, first)) in ids.iter().zip(self.first_clients()) {
            if first
                .keys
                .iter()
                .any(|keys| used.contains(&keys.signing) || used.contains(&keys.tls))
            {
                return Err(ClientConflict::Key(name.clone()));
            }
            match clients.get_mut(id.0 as usize) {
                None => clients.push(first),
                // Leases and written keys refer to their client by ID, so a revoked client's ID may
                // be reused only by the same owner, or by a sole administrator who inherits all
                // clients.
                Some(known)
                    if known.is_revoked && (known.owner == first.owner || heir.is_some()) =>
                {
                    *known = first;
                }
                Some(known) if known.owner == first.owner => {
                    known.keys =
                        first.keys.iter().chain(&known.keys).take(MAX_KEYS).copied().collect();
                }
                Some(_) => return Err(ClientConflict::Name(name.clone())),
            }
        }
        Ok(clients)
    }

    /// The clients that the genesis lists, with their names.
    pub fn first_clients(&self) -> impl Iterator<Item = (&Name, ClientRecord)> {
        let keys = self.clients.iter().zip(&self.client_identities);
        keys.zip(&self.client_profiles).map(|((signing, tls), profile)| {
            let keys = vec![ClientKeys { signing: *signing, tls: *tls, until: None }].into();
            let name = Blob::from(profile.name.as_str());
            let rights = profile.rights.clone();
            let owner = profile
                .owner
                .clone()
                .filter(|owner| self.admins.names.contains(owner))
                .map_or(Owner::Nobody, Owner::Party);
            (&profile.name, ClientRecord { name, owner, keys, rights, is_revoked: false })
        })
    }

    /// Gives each restored client to the new administrator that has its owner's name, and revokes
    /// the client if there is no such administrator (CM-11). If `heir` is given, that administrator
    /// gets all clients instead.
    fn with_owners(&self, restored: &[ClientRecord], heir: Option<&Name>) -> Vec<ClientRecord> {
        let adopt = |record: &ClientRecord| {
            let owner = match (&record.owner, heir) {
                (_, Some(heir)) => Some(Owner::Party(heir.clone())),
                (Owner::Party(name), None) => {
                    self.admins.names.contains(name).then(|| record.owner.clone())
                }
                (Owner::Nobody, None) => Some(Owner::Nobody),
            };
            let Some(owner) = owner.filter(|_| !record.is_revoked) else {
                return record.clone().revoked();
            };
            ClientRecord { owner, ..record.clone() }
        };
        restored.iter().map(adopt).collect()
    }
}
