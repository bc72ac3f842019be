//! `cluster.toml`: the replicas, clients and parameters of a cluster.

use super::parameter_table::ParameterTable;
use super::parse::{ConfigKind, parse};
use super::{AccessGrant, ConfigError, read, template, wrong};
use quorate_core::crypto::{ClusterId, Ed25519, PublicKey};
use quorate_core::format::{Format, VersionError};
use quorate_core::hex::unhex;
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Digest, Seq};
use quorate_core::wire;
use quorate_message::address::is_address;
use quorate_message::genesis::{ClientProfile, Genesis};
use quorate_message::{Admins, EpochProof, Origin, Parameters, VerifiedGenesis, version};
use quorate_net::Directory;
use quorate_net::directory::BadDirectory;
use quorate_state::{Owner, Rights};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// The configuration of a cluster. The lists are ordered by number.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterFile {
    /// Name of the cluster, for people.
    pub name: String,
    /// Parameters, which are the same on all replicas.
    pub parameters: Parameters,
    /// The first administrators.
    pub admins: Admins,
    pub replicas: Vec<ReplicaEntry>,
    pub clients: Vec<ClientEntry>,
    /// The proofs of the later epochs, from epoch 1 on (EP-9).
    pub epoch_proofs: Vec<EpochProof>,
    /// The restored state with which the cluster started.
    pub origin: Option<Origin>,
}

/// An entry for a replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaEntry {
    pub name: Name,
    /// Address, as `host:port`.
    pub address: String,
    /// Public key that verifies its votes in the first epoch.
    pub key: PublicKey,
    /// Permanent public key, for TLS and for announcements of later voting keys.
    pub tls_key: PublicKey,
}

/// An entry for a client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientEntry {
    pub name: Name,
    /// The party that owns it, unless that follows from its name (CM-6).
    pub owner: Option<Name>,
    /// The keys that it may read and write.
    pub allow: Vec<AccessGrant>,
    /// Its rate limit, in writes per second.
    pub max_rate: Option<u32>,
    /// Its quota, in bytes.
    pub max_bytes: Option<u64>,
    /// Public key that verifies its requests.
    pub key: PublicKey,
    /// Public key for TLS.
    pub tls_key: PublicKey,
}

impl ClientEntry {
    pub fn rights(&self) -> Rights {
        Rights {
            max_rate: self.max_rate,
            max_bytes: self.max_bytes,
            ..AccessGrant::rights(&self.allow)
        }
    }

    /// The limits that it has, with their values in TOML.
    pub(super) fn limits(&self) -> impl Iterator<Item = (&'static str, String)> {
        let limits = [("max_rate", self.max_rate.map(u64::from)), ("max_bytes", self.max_bytes)];
        limits.into_iter().filter_map(|(field, value)| Some((field, value?.to_string())))
    }
}

/// Maximum length of the cluster's name, in bytes.
const MAX_NAME_BYTES: usize = 256;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawCluster {
    name: String,
    #[serde(default)]
    admins: Vec<RawAdmin>,
    approvals: Option<u16>,
    #[serde(default)]
    parameters: ParameterTable,
    replica: Vec<RawReplica>,
    #[serde(default)]
    client: Vec<RawClient>,
    #[serde(default)]
    epoch: Vec<RawEpoch>,
    restored: Option<RawOrigin>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawOrigin {
    from_cluster: String,
    seq: u64,
    base: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawAdmin {
    name: String,
    key: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawEpoch {
    proof: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawReplica {
    id: u16,
    name: String,
    address: String,
    key: String,
    tls_key: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawClient {
    id: u32,
    name: String,
    owner: Option<String>,
    allow: Vec<String>,
    max_rate: Option<u32>,
    max_bytes: Option<u64>,
    key: String,
    tls_key: String,
}

impl ClusterFile {
    /// Loads and checks the file.
    pub fn load(path: &Path) -> Result<ClusterFile, ConfigError> {
        ClusterFile::parse(path, &read(path)?)
    }

    /// Loads the file that a configuration names, and requires the cluster id that the
    /// configuration pins. Processes rewrite the cluster file, so that file alone must not decide
    /// whom they trust.
    pub fn load_pinned(path: &Path, config: &Path, id: &str) -> Result<ClusterFile, ConfigError> {
        let file = ClusterFile::load(path)?;
        let found = file.id().0.to_string();
        if found.eq_ignore_ascii_case(id) {
            return Ok(file);
        }
        let what = format!(
            "`cluster_id` is {id:?}, but {} describes cluster {found}: that file was replaced or \
             edited; get a current cluster.toml of your party. Change `cluster_id` only to move to \
             another cluster, such as a restored one, after comparing its id with the other parties",
            path.display()
        );
        Err(wrong(config, what))
    }

    /// Loads a file that may come from anyone, and requires that it describes this cluster.
    pub fn load_expected(path: &Path, expected: ClusterId) -> Result<ClusterFile, ConfigError> {
        let file = ClusterFile::load(path)?;
        let found = file.id();
        if found != expected {
            return Err(ConfigError::OtherCluster { path: path.into(), found, expected });
        }
        Ok(file)
    }

    /// Parses and checks the text of a file. Errors name the path.
    pub fn parse(path: &Path, text: &str) -> Result<ClusterFile, ConfigError> {
        require_version(path, text)?;
        let raw: RawCluster = parse(ConfigKind::Cluster, path, text)?;
        let file = raw.checked().map_err(|what| wrong(path, what))?;
        file.directory_of(path)?;
        Ok(file)
    }

    /// The genesis of the cluster. Its digest is the cluster's id. It covers all names, keys,
    /// rights and parameters, but no address.
    pub fn genesis(&self) -> Genesis {
        let profile = |client: &ClientEntry| ClientProfile {
            name: client.name.clone(),
            owner: self.owner_of(client).party().cloned(),
            rights: client.rights(),
        };
        Genesis {
            name: self.name.as_bytes().to_vec().into(),
            replicas: self.replicas.iter().map(|replica| replica.key).collect(),
            identities: self.replicas.iter().map(|replica| replica.tls_key).collect(),
            replica_names: self.replicas.iter().map(|replica| replica.name.clone()).collect(),
            client_profiles: self.clients.iter().map(profile).collect(),
            clients: self.clients.iter().map(|client| client.key).collect(),
            client_identities: self.clients.iter().map(|client| client.tls_key).collect(),
            admins: self.admins.clone(),
            parameters: self.parameters,
            origin: self.origin.clone(),
        }
    }

    /// The owner of one of this file's clients.
    pub fn owner_of(&self, client: &ClientEntry) -> Owner {
        client.owner.clone().map_or_else(|| self.admins.owner_of(&client.name), Owner::Party)
    }

    /// The text of this file.
    pub fn to_text(&self) -> String {
        template::cluster(self)
    }

    /// The cluster's id.
    pub fn id(&self) -> ClusterId {
        self.genesis().cluster()
    }

    /// The genesis with the epochs that this file proves: all that a process may trust at its
    /// start.
    pub fn verified(&self) -> Result<Arc<VerifiedGenesis>, BadDirectory> {
        let genesis = self.genesis().checked()?;
        genesis
            .with_epoch_proofs(self.epoch_proofs.clone(), Ed25519)
            .map_err(BadDirectory::EpochProofs)
    }

    /// The number and id of the latest epoch of a loaded file. The id covers all epochs before it,
    /// so it tells apart two histories of one cluster, which the number does not.
    pub fn describe_epoch(&self) -> String {
        let epoch = self.verified().expect("a loaded cluster file is valid").latest_epoch();
        format!("epoch {} with the id {}", epoch.number(), epoch.id().0)
    }

    /// The directory of replicas and clients, for connections.
    pub fn directory(&self) -> Result<Directory, BadDirectory> {
        let addresses = self.replicas.iter().map(|replica| replica.address.clone());
        Directory::new(self.verified()?, addresses.collect())
    }

    /// The same as [`ClusterFile::directory`], with errors that name the path.
    pub fn directory_of(&self, path: &Path) -> Result<Directory, ConfigError> {
        self.directory().map_err(|error| ConfigError::Cluster { path: path.to_path_buf(), error })
    }
}

/// Refuses the file of a cluster that this binary cannot serve, before its other settings are read:
/// they may differ between versions.
///
/// The file names the version with which the cluster was founded. The cluster may have switched to
/// a later one since (EP-15), so this binary need not support that version. But no cluster can
/// switch to a lower one.
fn require_version(path: &Path, text: &str) -> Result<(), ConfigError> {
    // The parser explains why a text is no cluster file, or why its version is no number.
    let Ok(table) = toml::from_str::<toml::Table>(text) else { return Ok(()) };
    if ConfigKind::in_table(&table) != Some(ConfigKind::Cluster) {
        return Ok(());
    }
    let declared = table
        .get("parameters")
        .and_then(|parameters| parameters.get("protocol_version"))
        .ok_or_else(|| wrong(path, "[parameters] must contain protocol_version".into()))?;
    match parse_version(declared) {
        Some(found) if found > version::LATEST => {
            let error = VersionError { format: Format::Cluster, found };
            Err(ConfigError::Version { path: path.to_owned(), error })
        }
        _ => Ok(()),
    }
}

fn parse_version(value: &toml::Value) -> Option<u16> {
    match value {
        toml::Value::String(number) => number.parse().ok(),
        number => number.as_integer()?.try_into().ok(),
    }
}

impl RawCluster {
    fn checked(self) -> Result<ClusterFile, String> {
        if self.name.is_empty() || self.name.len() > MAX_NAME_BYTES {
            return Err(format!("name must have 1 to {MAX_NAME_BYTES} bytes"));
        }
        // A line break in the name could forge the line with which people compare the cluster's ID.
        if self.name.contains(char::is_control) {
            return Err("name must not contain control characters".to_owned());
        }
        require_numbered("replica", self.replica.iter().map(|replica| u64::from(replica.id)))?;
        let origin = self.restored.map(|origin| origin.checked(&self.client)).transpose()?;
        if origin.is_none() {
            require_numbered("client", self.client.iter().map(|client| u64::from(client.id)))?;
        }
        // Addresses must differ only in the first epoch. Later, a new replica may have taken over
        // the address of one that has left.
        if self.epoch.is_empty() {
            require_distinct_addresses(&self.replica)?;
        }
        let replicas = self.replica.into_iter().map(RawReplica::checked);
        let clients = self.client.into_iter().map(|client| client.checked(&self.admins));
        let admins = self.admins.iter().map(|admin| key("admins", "key", &admin.key));
        let admin_names = self.admins.iter().map(|admin| name("admins", &admin.name));
        Ok(ClusterFile {
            name: self.name,
            parameters: self.parameters.0,
            admins: Admins {
                keys: admins.collect::<Result<_, _>>()?,
                names: admin_names.collect::<Result<_, _>>()?,
                needed: self.approvals.unwrap_or(u16::from(!self.admins.is_empty())),
            },
            replicas: replicas.collect::<Result<_, _>>()?,
            clients: clients.collect::<Result<_, _>>()?,
            epoch_proofs: self.epoch.iter().map(RawEpoch::decode).collect::<Result<_, _>>()?,
            origin,
        })
    }
}

/// Checks that the entries are numbered from 0, in order.
fn require_numbered(kind: &str, ids: impl Iterator<Item = u64>) -> Result<(), String> {
    match (0..).zip(ids).find(|(expected, id)| expected != id) {
        None => Ok(()),
        Some((expected, id)) => Err(format!(
            "found {kind} {id} instead of {kind} {expected}: number the entries 0, 1, 2 and so on, \
             in this order"
        )),
    }
}

/// Checks that no two replicas have the same address.
fn require_distinct_addresses(replicas: &[RawReplica]) -> Result<(), String> {
    let mut seen = BTreeMap::new();
    for replica in replicas {
        if let Some(other) = seen.insert(canonical_address(&replica.address), replica.id) {
            return Err(format!(
                "replicas {other} and {} have the same address, {:?}: give each replica its own",
                replica.id, replica.address
            ));
        }
    }
    Ok(())
}

impl RawReplica {
    fn checked(self) -> Result<ReplicaEntry, String> {
        let owner = format!("replica {}", self.id);
        require_address(&self.address).map_err(|what| format!("{owner}: {what}"))?;
        let signing_key = key(&owner, "key", &self.key)?;
        let tls_key = key(&owner, "tls_key", &self.tls_key)?;
        Ok(ReplicaEntry {
            name: name(&owner, &self.name)?,
            address: self.address,
            key: signing_key,
            tls_key,
        })
    }
}

impl RawOrigin {
    fn checked(self, clients: &[RawClient]) -> Result<Origin, String> {
        let digest = |field: &str, text: &str| {
            let bytes = unhex(text).and_then(|bytes| bytes.try_into().ok());
            bytes.map(Digest).ok_or(format!("restored.{field} must have 64 hexadecimal digits"))
        };
        Ok(Origin {
            cluster: ClusterId(digest("from_cluster", &self.from_cluster)?),
            seq: Seq(self.seq),
            base: digest("base", &self.base)?,
            client_ids: clients.iter().map(|client| ClientId(client.id)).collect(),
        })
    }
}

impl RawEpoch {
    fn decode(&self) -> Result<EpochProof, &'static str> {
        let proof = unhex(&self.proof).and_then(|bytes| wire::decode(&bytes, wire::MAX_BYTES).ok());
        proof.ok_or("an epoch proof is damaged: replace the file with a current one of your party")
    }
}

impl RawClient {
    fn checked(self, admins: &[RawAdmin]) -> Result<ClientEntry, String> {
        let entry = format!("client {}", self.id);
        let is_listed = |owner: &String| admins.iter().any(|admin| admin.name == *owner);
        if !self.owner.as_ref().is_none_or(is_listed) {
            return Err(format!("{entry}: its owner must be one of the admins"));
        }
        Ok(ClientEntry {
            key: key(&entry, "key", &self.key)?,
            tls_key: key(&entry, "tls_key", &self.tls_key)?,
            name: name(&entry, &self.name)?,
            owner: self.owner.map(|owner| name(&entry, &owner)).transpose()?,
            allow: grants(&entry, &self.allow)?,
            max_rate: self.max_rate,
            max_bytes: self.max_bytes,
        })
    }
}

pub(super) fn name(owner: &str, text: &str) -> Result<Name, String> {
    text.parse().map_err(|error| format!("{owner}: {error}"))
}

pub(super) fn grants(owner: &str, texts: &[String]) -> Result<Vec<AccessGrant>, String> {
    let grants: Result<Vec<AccessGrant>, _> = texts.iter().map(|text| text.parse()).collect();
    grants
        .and_then(|grants| AccessGrant::combine(&grants))
        .map_err(|error| format!("{owner}: {error}"))
}

/// The host and port of an address, in a form that ignores case and leading zeros of the port.
pub(super) fn canonical_address(address: &str) -> (String, Option<u16>) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    (host.to_ascii_lowercase(), port.parse().ok())
}

pub(super) fn key(owner: &str, field: &str, text: &str) -> Result<PublicKey, String> {
    text.parse().map_err(|error| format!("{owner}: {field}: {error}"))
}

/// Checks that an address has the form `host:port`. Does not resolve the host.
pub(super) fn require_address(address: &str) -> Result<(), String> {
    if !is_address(address) {
        return Err(format!("{address:?} is not an address: write \"host:port\""));
    }
    Ok(())
}
