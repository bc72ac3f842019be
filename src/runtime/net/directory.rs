//! The members of a cluster: their TLS keys, and the addresses of replicas.
//!
//! Every key comes from the genesis, a verified epoch proof or the agreed state (EP-9). A cluster
//! file and the local configuration add only addresses.

use quorate_core::crypto::{BadKey, ClusterId, PublicKey};
use quorate_core::name::Name;
use quorate_core::sync::RwLock;
use quorate_core::types::{ClientId, Committee, Principal, ReplicaId, Timestamp};
use quorate_core::wire;
use quorate_message::Parameters;
use quorate_message::genesis::{BadGenesis, VerifiedGenesis};
use quorate_message::{ActiveEpoch, Contact, DropReason, Member};
use quorate_state::{ClientRecord, Owner};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

/// Address and TLS key of a listed replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listed {
    /// `host:port`. Not part of the cluster's identity, so it may change.
    pub address: String,
    /// The replica's TLS key.
    pub tls_key: PublicKey,
}

/// Why the cluster file makes no valid directory.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadDirectory {
    /// The genesis is invalid.
    #[error(transparent)]
    Genesis(#[from] BadGenesis),
    /// A TLS key is weak or malformed.
    #[error("the TLS key of {0} is invalid: {1}")]
    Key(Principal, BadKey),
    /// A key is listed for two purposes.
    #[error(
        "the key {0} is listed twice: each replica and client needs its own TLS key, different \
         from its signing key"
    )]
    DuplicateKey(PublicKey),
    /// An epoch proof is invalid.
    #[error(
        "its epoch proofs are invalid ({0:?}): the file was changed; replace it with the cluster.toml \
         of your party"
    )]
    EpochProofs(DropReason),
}

/// The replicas and clients of a cluster, by TLS key and by ID. Both may change while the cluster
/// runs.
#[derive(Debug)]
pub struct Directory {
    genesis: Arc<VerifiedGenesis>,
    cluster: ClusterId,
    name: String,
    /// The addresses of the first replicas in the cluster file, in the order of IDs.
    first_addresses: Vec<String>,
    /// The addresses that the local operator has set. They precede all others.
    overrides: BTreeMap<ReplicaId, String>,
    /// Whether the local replica may not have executed the latest changes again since its start.
    is_outdated: AtomicBool,
    replicas: RwLock<Replicas>,
    /// The names of the members, and of those that have just left.
    replica_names: RwLock<BTreeMap<ReplicaId, Name>>,
    clients: RwLock<ClientKeys>,
}

/// The TLS keys and names of all clients.
#[derive(Debug, Default)]
struct ClientKeys {
    by_key: BTreeMap<PublicKey, ClientKey>,
    by_client: BTreeMap<ClientId, BTreeSet<PublicKey>>,
    /// The clients that are not revoked. Only replicas know the names.
    names: BTreeMap<ClientId, String>,
    /// The owners of the clients that share their party's quota.
    quota_owners: BTreeMap<ClientId, Owner>,
}

/// The TLS key of a client.
#[derive(Clone, Copy, Debug)]
struct ClientKey {
    client: ClientId,
    until: Option<Timestamp>,
}

/// The replicas that may connect now, and the rules for connections.
#[derive(Debug, Default)]
struct Replicas {
    listed: BTreeMap<ReplicaId, Listed>,
    by_key: BTreeMap<PublicKey, ReplicaId>,
    max_replica_frame: usize,
    max_client_frame: usize,
    protocol_version: u16,
}

impl Directory {
    /// Creates the directory of the latest proven epoch. The addresses are those of the first
    /// replicas.
    pub fn new(
        genesis: Arc<VerifiedGenesis>,
        first_addresses: Vec<String>,
    ) -> Result<Directory, BadDirectory> {
        let mut principals = BTreeMap::new();
        let replica_keys = (0..)
            .map(|id| Principal::Replica(ReplicaId(id)))
            .zip(genesis.identities.iter().copied());
        let clients =
            genesis.client_ids().into_iter().zip(genesis.client_identities.iter().copied());
        let client_keys = clients.clone().map(|(id, key)| (Principal::Client(id), key));
        let signing: BTreeSet<PublicKey> =
            genesis.replicas.iter().chain(&genesis.clients).copied().collect();
        for (principal, key) in replica_keys.chain(client_keys) {
            key.listed().map_err(|reason| BadDirectory::Key(principal, reason))?;
            if signing.contains(&key) || principals.insert(key, principal).is_some() {
                return Err(BadDirectory::DuplicateKey(key));
            }
        }
        let clients = RwLock::new(ClientKeys {
            quota_owners: BTreeMap::new(),
            by_key: clients
                .clone()
                .map(|(client, key)| (key, ClientKey { client, until: None }))
                .collect(),
            by_client: clients.map(|(client, key)| (client, BTreeSet::from([key]))).collect(),
            names: BTreeMap::new(),
        });
        let cluster = genesis.cluster();
        let name = String::from_utf8_lossy(&genesis.name).into_owned();
        let latest = genesis.latest_epoch();
        let directory = Directory {
            replica_names: RwLock::new(BTreeMap::new()),
            genesis,
            cluster,
            name,
            first_addresses,
            overrides: BTreeMap::new(),
            is_outdated: AtomicBool::new(false),
            replicas: RwLock::new(Replicas::default()),
            clients,
        };
        directory.set_replicas(latest.members.iter().map(Member::contact), &latest);
        Ok(directory)
    }

    /// Uses these addresses in all epochs. A wrong one can only make its replica unreachable,
    /// because whoever answers there must have that replica's TLS key.
    pub fn with_overrides(mut self, overrides: BTreeMap<ReplicaId, String>) -> Directory {
        self.overrides = overrides;
        let latest = self.genesis.latest_epoch();
        self.set_replicas(latest.members.iter().map(Member::contact), &latest);
        self
    }

    /// A directory as this one was at first, which follows the later epochs by itself.
    pub fn independent_copy(&self) -> Directory {
        let copy = Directory::new(Arc::clone(&self.genesis), self.first_addresses.clone());
        copy.expect("this directory has the same members").with_overrides(self.overrides.clone())
    }

    pub fn overrides(&self) -> &BTreeMap<ReplicaId, String> {
        &self.overrides
    }

    /// Sets whether keys may be missing only because the local replica has just started (CM-7).
    pub fn set_outdated(&self, is_outdated: bool) {
        self.is_outdated.store(is_outdated, Ordering::SeqCst);
    }

    pub fn is_outdated(&self) -> bool {
        self.is_outdated.load(Ordering::SeqCst)
    }

    /// Replaces the replicas that may connect. An empty address stands for that in the cluster
    /// file.
    pub fn set_replicas<'a>(
        &self,
        replicas: impl IntoIterator<Item = Contact<'a>>,
        epoch: &ActiveEpoch,
    ) {
        let with_address = |Contact { id, identity, address }: Contact<'_>| {
            let address = if let Some(local) = self.overrides.get(&id) {
                local.clone()
            } else if address.is_empty() {
                self.first_addresses.get(usize::from(id.0)).cloned().unwrap_or_default()
            } else {
                String::from_utf8_lossy(address).into_owned()
            };
            (id, Listed { address, tls_key: identity })
        };
        let listed = replicas.into_iter().map(with_address).collect();
        let next = Replicas::new(listed, &epoch.parameters, epoch.committee());
        *self.replicas.write() = next;
        let members = epoch.former_members().iter().chain(&*epoch.members);
        *self.replica_names.write() =
            members.map(|member| (member.id, member.name.clone())).collect();
    }

    /// How messages refer to a replica or client: `replica 2 (cora)`. An unknown or default name is
    /// omitted.
    pub fn label(&self, principal: Principal) -> String {
        let label = match principal {
            Principal::Replica(id) => self.replica_names.read().get(&id).map(|name| name.label(id)),
            Principal::Client(id) => {
                let name = self.clients.read().names.get(&id).cloned();
                let name = name.filter(|name| *name != format!("client-{id}"));
                name.map(|name| format!("{principal} ({name})"))
            }
        };
        label.unwrap_or_else(|| principal.to_string())
    }

    /// The replicas that may connect.
    pub fn replicas(&self) -> BTreeMap<ReplicaId, Listed> {
        self.replicas.read().listed.clone()
    }

    /// Replaces the TLS keys of some clients. If these are all clients, there are no others any
    /// more. Returns the clients that have lost a key.
    pub fn set_clients(
        &self,
        changed: impl IntoIterator<Item = (ClientId, ClientRecord)>,
        are_all: bool,
    ) -> Vec<ClientId> {
        let mut clients = self.clients.write();
        let ClientKeys { by_key, by_client, names, quota_owners } = &mut *clients;
        let mut changed: BTreeMap<ClientId, ClientRecord> = changed.into_iter().collect();
        if are_all {
            for client in by_client.keys() {
                changed.entry(*client).or_default();
            }
        }
        let replace = |(client, record): (ClientId, ClientRecord)| {
            if record.keys.is_empty() {
                names.remove(&client);
            } else {
                names.insert(client, record.name.escape_ascii().to_string());
            }
            if record.rights.use_party_quota() {
                quota_owners.insert(client, record.owner.clone());
            } else {
                quota_owners.remove(&client);
            }
            let keys = record.keys.iter().map(|keys| keys.tls).collect();
            let before = by_client.insert(client, keys).unwrap_or_default();
            for key in &before {
                // The key may have passed to another client in this update, whose entry must stay.
                if by_key.get(key).is_some_and(|present| present.client == client) {
                    by_key.remove(key);
                }
            }
            let keys = record.keys.iter().map(|keys| (keys.tls, keys.until));
            by_key.extend(keys.map(|(key, until)| (key, ClientKey { client, until })));
            let has_lost = |key| by_key.get(key).is_none_or(|present| present.client != client);
            before.iter().any(has_lost).then_some(client)
        };
        changed.into_iter().filter_map(replace).collect()
    }

    /// The name of a client, and the number of clients that are not revoked.
    pub fn client_name_and_count(&self, client: ClientId) -> Option<(String, usize)> {
        let clients = self.clients.read();
        Some((clients.names.get(&client)?.clone(), clients.names.len()))
    }

    /// The party against whose quota the data of a client counts.
    pub fn quota_owner(&self, client: ClientId) -> Option<Owner> {
        self.clients.read().quota_owners.get(&client).cloned()
    }

    /// The replica or client with this TLS key.
    pub fn principal_of(&self, tls_key: &PublicKey) -> Option<Principal> {
        if let Some(replica) = self.replicas.read().by_key.get(tls_key) {
            return Some(Principal::Replica(*replica));
        }
        let clients = self.clients.read();
        let key = clients.by_key.get(tls_key)?;
        let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let is_valid = key.until.is_none_or(|until| now().as_micros() <= u128::from(until.0));
        is_valid.then_some(Principal::Client(key.client))
    }

    /// The TLS key of a replica.
    pub fn key_of(&self, replica: ReplicaId) -> Option<PublicKey> {
        self.replicas.read().listed.get(&replica).map(|replica| replica.tls_key)
    }

    /// The address of a replica: `host:port`.
    pub fn address_of(&self, replica: ReplicaId) -> Option<String> {
        self.replicas.read().listed.get(&replica).map(|replica| replica.address.clone())
    }

    /// The last proven address of one of the first replicas, even if it was removed.
    pub fn founder_address(&self, replica: ReplicaId) -> Option<String> {
        let first = self.first_addresses.get(usize::from(replica.0))?;
        let epochs = self.genesis.proven_epochs();
        let member = epochs.iter().rev().find_map(|proven| proven.epoch.member(replica));
        let moved = member.filter(|member| !member.address.is_empty());
        Some(
            moved.map_or_else(
                || first.clone(),
                |moved| String::from_utf8_lossy(&moved.address).into(),
            ),
        )
    }

    pub fn addresses(&self) -> Vec<String> {
        self.replicas.read().listed.values().map(|replica| replica.address.clone()).collect()
    }

    /// The cluster ID, which every signature covers.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The members and parameters of the cluster.
    pub fn genesis(&self) -> &Arc<VerifiedGenesis> {
        &self.genesis
    }

    /// The name of the cluster.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The protocol version that the cluster uses now.
    pub fn protocol_version(&self) -> u16 {
        self.replicas.read().protocol_version
    }

    /// Maximum bytes of a frame from this member: the largest message of a correct one.
    pub fn max_frame_bytes(&self, principal: Principal) -> usize {
        match principal {
            Principal::Replica(_) => self.replicas.read().max_replica_frame,
            Principal::Client(_) => self.replicas.read().max_client_frame,
        }
    }
}

impl Replicas {
    fn new(
        listed: BTreeMap<ReplicaId, Listed>,
        parameters: &Parameters,
        committee: Committee,
    ) -> Replicas {
        /// Bytes of a request besides its operations.
        const OVERHEAD: u64 = 4 << 10;
        let operations = parameters.bundle_operations.saturating_mul(16);
        let request = parameters.bundle_bytes.saturating_add(operations).saturating_add(OVERHEAD);
        let limit = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX).min(wire::MAX_BYTES);
        Replicas {
            by_key: listed.iter().map(|(id, replica)| (replica.tls_key, *id)).collect(),
            max_replica_frame: limit(parameters.max_peer_message_bytes(committee)),
            max_client_frame: limit(request),
            protocol_version: parameters.protocol_version,
            listed,
        }
    }
}
