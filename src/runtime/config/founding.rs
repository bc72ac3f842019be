//! Founds a cluster of several parties, without a trusted machine (ID-7).
//!
//! Each party creates its keys with [`new_party`]. Anyone builds the cluster file from the party
//! files with [`assemble`]. Each party checks that file and writes its configuration with [`join`].
//!
//! No step overwrites a file, and each can be repeated.

use super::cluster::{ClientEntry, ReplicaEntry, canonical_address, require_address};
use super::init::{create_key_directory, require_free_number, write_new};
use super::party::{Founder, PartyFile};
use super::paths::{CONFIG, paths};
use super::roles::{Role, stem};
use super::{AccessGrant, ClusterFile, ConfigError, InitError, KeyError, keys, template};
use quorate_core::crypto::{PublicKey, SecretKey};
use quorate_core::name::{Name, NameError};
use quorate_core::types::{ClientId, Committee, MIN_REPLICAS};
use quorate_message::command::MAX_ADMINS;
use quorate_message::{Admins, Parameters};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::{Path, PathBuf};

/// A party's own copy of its party file, in the directory of its configuration.
pub(super) const OWN_FILE: &str = "own.party";

/// Why a step of founding fails.
#[derive(Debug, thiserror::Error)]
pub enum FoundingError {
    /// An option is invalid.
    #[error("{0}")]
    Option(String),
    /// The name of the cluster is invalid.
    #[error("the cluster's name: {0}")]
    ClusterName(#[from] NameError),
    /// Too few or too many parties.
    #[error(
        "found {0} parties, but a cluster is founded by {MIN_REPLICAS} to {MAX_ADMINS}: with fewer, it \
         tolerates no faulty party; further replicas can join later"
    )]
    Count(usize),
    /// Two parties have the same name.
    #[error("two parties have the name {0}: name each party once, or let one choose another name")]
    SameName(Name),
    /// Two parties have the same address.
    #[error("{0} and {1} have the same address, {2}: each replica needs its own")]
    SameAddress(Name, Name, String),
    /// A key is listed twice.
    #[error("{0} and {1} list the same key, {2}: each party must create its own keys")]
    SameKey(Name, Name, PublicKey),
    /// The admin key has not signed a party file.
    #[error(
        "the admin key of {0} has not signed its party file: {0} must run 'quorate party sign' on the \
         machine with that key"
    )]
    Unsigned(Name),
    /// The names of the further clients would be too long.
    #[error(
        "the name {0} leaves no room for that of the client {0}-monitor: use at most 24 characters"
    )]
    LongName(Name),
    /// A party that joins a running cluster has further clients in its file.
    #[error(
        "the party file of {0} is for founding a cluster: {0} must delete that file and config/own.party, \
         and repeat 'quorate party new' with --first-client-only"
    )]
    FurtherClients(Name),
    /// The directory belongs to a party with other options.
    #[error(
        "{path} describes a party with another `{field}`: repeat the same options, or choose another \
         --dir. If no cluster uses this party yet, you can delete that file; the keys are kept"
    )]
    OtherParty { path: PathBuf, field: &'static str },
    /// The directory belongs to no party.
    #[error("{0} belongs to no party: pass the --dir that you gave to 'quorate party new'")]
    NoParty(PathBuf),
    /// The cluster file has entries that belong to no party.
    #[error(
        "the cluster file does not list exactly one replica, one administrator and the usual clients for \
         each party, or lists later members: do not use it; build it yourself with 'quorate party assemble'"
    )]
    NotFounding,
    /// The cluster file does not list this party.
    #[error(
        "the cluster file does not list {0}: build it with 'quorate party assemble', with your file \
         among the others"
    )]
    NotListed(Name),
    /// The cluster file has another entry for this party.
    #[error(
        "the cluster file lists {field} = {found} for {party}, but your party file has {expected}: do \
         not use it; build it yourself with 'quorate party assemble'"
    )]
    Altered { party: Name, field: &'static str, found: String, expected: String },
    /// The party has joined another cluster.
    #[error(
        "this party has already joined another cluster, in {0}. If its replica has never run, delete \
         the .toml files there; otherwise create a new party in another --dir"
    )]
    OtherCluster(PathBuf),
    /// An output file exists with other content.
    #[error("{0} exists with other content and is not overwritten: move it away, and try again")]
    Exists(PathBuf),
    #[error(transparent)]
    Init(#[from] InitError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Key(#[from] KeyError),
}

/// Options for a new party.
#[derive(Clone, Debug)]
pub struct PartyOptions {
    /// Directory for its keys and configuration.
    pub directory: PathBuf,
    pub name: Name,
    /// Address of its replica, as `host:port`.
    pub address: String,
    /// Rights of its first client, from [`AccessGrant::combine`].
    pub allow: Vec<AccessGrant>,
    /// Rate limit of its first client, in writes per second.
    pub max_rate: Option<u32>,
    /// Quota of its first client, in bytes.
    pub max_bytes: Option<u64>,
    /// The public admin key, if the private one is on another machine.
    pub admin_key: Option<PublicKey>,
    /// Whether it gets a client for each [`Role`], too.
    pub has_further_clients: bool,
}

/// Creates the keys of a party, and writes its party file to `output`.
pub fn new_party(options: &PartyOptions, output: &Path) -> Result<PartyFile, FoundingError> {
    require_address(&options.address).map_err(FoundingError::Option)?;
    // TOML has no larger integers.
    if options.max_bytes.is_some_and(|bytes| i64::try_from(bytes).is_err()) {
        return Err(FoundingError::Option(
            "--max-bytes is too large: omit it to have only the party's quota".into(),
        ));
    }
    if let Some(Err(reason)) = options.admin_key.map(PublicKey::listed) {
        return Err(FoundingError::Option(format!("invalid admin key: {reason}")));
    }
    if options.has_further_clients {
        Role::Monitor.name(&options.name)?;
    }
    let own = options.directory.join(CONFIG).join(OWN_FILE);
    // The first start deletes the voting key, and it must not be created again (EP-2).
    if !own.exists() {
        write_new(&own, &create_keys(options)?.to_text())?;
    }
    let file = PartyFile::load(&own)?;
    let founder = file.founder();
    let differences = [
        ("name", *founder.name() != options.name),
        ("address", founder.replica.address != options.address),
        ("allow", founder.client.allow != options.allow),
        ("max_rate", founder.client.max_rate != options.max_rate),
        ("max_bytes", founder.client.max_bytes != options.max_bytes),
        ("backup_key", founder.further_keys.is_some() != options.has_further_clients),
        ("admin_key", options.admin_key != (!file.is_complete()).then_some(founder.admin_key)),
    ];
    if let Some((field, _)) = differences.into_iter().find(|(_, differs)| *differs) {
        return Err(FoundingError::OtherParty { path: own, field });
    }
    // The admin key may have signed the output since.
    match PartyFile::load(output) {
        Ok(existing) if existing.founder() == founder => Ok(existing),
        _ => write_once(output, &file.to_text()).map(|()| file),
    }
}

/// Creates the keys that an interrupted attempt has not created yet, and signs with all of them.
fn create_keys(options: &PartyOptions) -> Result<PartyFile, FoundingError> {
    let PartyOptions { directory, name, address, allow, max_rate, max_bytes, admin_key, .. } =
        options.clone();
    let key_directory = create_key_directory(&directory)?;
    let mut secrets = Vec::new();
    let mut create = |path: PathBuf| -> Result<PublicKey, FoundingError> {
        if !path.exists() {
            keys::store(&path, &keys::generate().map_err(InitError::Randomness)?)?;
        }
        let secret: SecretKey = keys::load(&path, false)?;
        let public = secret.public();
        secrets.push(secret);
        Ok(public)
    };
    let admin_key = admin_key.map_or_else(|| create(key_directory.join("admin.key")), Ok)?;
    let mut create_pair = |stem: &str| -> Result<[PublicKey; 2], FoundingError> {
        let [_, key, tls_key] = paths(&directory, stem);
        Ok([create(key)?, create(tls_key)?])
    };
    let [key, tls_key] = create_pair("replica")?;
    let replica = ReplicaEntry { name: name.clone(), address, key, tls_key };
    let [key, tls_key] = create_pair("client")?;
    let client =
        ClientEntry { name: name.clone(), owner: None, allow, max_rate, max_bytes, key, tls_key };
    let mut further_keys = None;
    if options.has_further_clients {
        let [backup, monitor, app] =
            Role::ALL.map(|role| create_pair(stem(&role.name(&name)?, &name)));
        further_keys = Some([backup?, monitor?, app?]);
    }
    Ok(PartyFile::new(Founder { replica, admin_key, client, further_keys }, &secrets))
}

/// Builds the cluster file. Its bytes do not depend on the order of the parties.
///
/// By default, a quorum of the parties must approve a change.
pub fn assemble(
    name: &str,
    parties: &[PartyFile],
    approvals: Option<u16>,
    parameters: Parameters,
) -> Result<ClusterFile, FoundingError> {
    if let Some(party) = parties.iter().find(|party| !party.is_complete()) {
        return Err(FoundingError::Unsigned(party.founder().name().clone()));
    }
    let mut founders: Vec<Founder> = parties.iter().map(|party| party.founder().clone()).collect();
    founders.sort_by(|first, second| first.name().cmp(second.name()));
    let quorum = u16::try_from(check_founders(name, &founders)?.quorum());
    let file = ClusterFile {
        name: name.to_string(),
        parameters,
        admins: Admins {
            keys: founders.iter().map(|founder| founder.admin_key).collect(),
            names: founders.iter().map(|founder| founder.name().clone()).collect(),
            needed: approvals.unwrap_or(quorum.expect("there are at most 16 parties")),
        },
        replicas: founders.iter().map(|founder| founder.replica.clone()).collect(),
        clients: clients_of(&founders)?,
        epoch_proofs: Vec::new(),
        origin: None,
    };
    file.directory().map_err(|error| FoundingError::Option(error.to_string()))?;
    Ok(file)
}

/// The clients of a new cluster. The first clients come first, so that each has the number of its
/// party's replica.
fn clients_of(founders: &[Founder]) -> Result<Vec<ClientEntry>, FoundingError> {
    let mut clients = Vec::from_iter(founders.iter().map(|founder| founder.client.clone()));
    for founder in founders {
        clients.extend(founder.further_clients()?);
    }
    Ok(clients)
}

/// Writes `cluster.toml` to a directory, and returns its path.
pub fn publish(directory: &Path, file: &ClusterFile) -> Result<PathBuf, FoundingError> {
    let path = directory.join("cluster.toml");
    write_once(&path, &file.to_text())?;
    Ok(path)
}

/// Where `snapshot restore` leaves the cluster file that the party of a directory has built itself.
/// Its base lies beside it. A received file would not end up there by accident.
pub fn rebuilt_path(directory: &Path) -> PathBuf {
    directory.join(CONFIG).join("rebuilt.toml")
}

/// Saves a restored cluster's file at [`rebuilt_path`], and returns that path. Does nothing unless
/// the directory is that of a party which the file lists.
pub fn save_rebuilt(
    directory: &Path,
    file: &ClusterFile,
) -> Result<Option<PathBuf>, FoundingError> {
    let own = PartyFile::load(&directory.join(CONFIG).join(OWN_FILE));
    if !own.is_ok_and(|own| require_listed(own.founder(), file).is_ok()) {
        return Ok(None);
    }
    require_no_other_cluster(directory, file)?;
    let path = rebuilt_path(directory);
    match quorate_os::durable::replace_private(&path, |out| {
        out.write_all(file.to_text().as_bytes())
    }) {
        Ok(()) => Ok(Some(path)),
        Err(error) => Err(InitError::Write { path, error }.into()),
    }
}

fn require_no_other_cluster(directory: &Path, file: &ClusterFile) -> Result<(), FoundingError> {
    let config = directory.join(CONFIG);
    let joined = config.join("cluster.toml");
    if joined.exists() && ClusterFile::load(&joined)?.id() != file.id() {
        return Err(FoundingError::OtherCluster(config));
    }
    Ok(())
}

/// The rules that both [`assemble`] and [`join`] check: a party does not trust the one that ran
/// [`assemble`].
fn check_founders(cluster: &str, founders: &[Founder]) -> Result<Committee, FoundingError> {
    cluster.parse::<Name>()?;
    let names = Vec::from_iter(founders.iter().map(|founder| founder.name().clone()));
    let committee = check_names(&names)?;
    let mut addresses = BTreeMap::new();
    let mut keys = BTreeMap::new();
    for founder in founders {
        let name = founder.name();
        let address = &founder.replica.address;
        if let Some(other) = addresses.insert(canonical_address(address), name) {
            return Err(FoundingError::SameAddress(other.clone(), name.clone(), address.clone()));
        }
        for (_, key) in founder.keys() {
            if let Some(other) = keys.insert(key, name) {
                return Err(FoundingError::SameKey(other.clone(), name.clone(), key));
            }
        }
    }
    Ok(committee)
}

/// Requires the right number of parties, each with a name of its own.
pub(super) fn check_names(names: &[Name]) -> Result<Committee, FoundingError> {
    let mut seen = BTreeSet::new();
    for name in names {
        // The output of commands uses `replica-N` for a replica without a name, and `nobody` for no
        // approval at all.
        if name.as_str() == "nobody" || name.as_str().starts_with("replica-") {
            return Err(FoundingError::Option(format!(
                "the name {name} is reserved: choose another"
            )));
        }
        if !seen.insert(name) {
            return Err(FoundingError::SameName(name.clone()));
        }
    }
    let count = u16::try_from(names.len()).ok().filter(|_| names.len() <= MAX_ADMINS);
    count.and_then(Committee::new).ok_or(FoundingError::Count(names.len()))
}

/// The parties of a cluster file. None unless [`assemble`] would list exactly these entries for
/// them, so that no client, owner or right can hide among those of the parties.
fn founders_of(file: &ClusterFile) -> Option<Vec<Founder>> {
    let mut founders = Vec::new();
    for (place, replica) in file.replicas.iter().enumerate() {
        let name = &replica.name;
        let keys_of = |role: Role| {
            let name = role.name(name).ok()?;
            let mut further = file.clients.iter().skip(file.replicas.len());
            further.find(|client| client.name == name).map(|client| [client.key, client.tls_key])
        };
        let further_keys = match Role::ALL.map(keys_of) {
            [Some(backup), Some(monitor), Some(app)] => Some([backup, monitor, app]),
            _ => None,
        };
        let client =
            ClientEntry { name: name.clone(), owner: None, ..file.clients.get(place)?.clone() };
        let admin_key = *file.admins.keys.get(place)?;
        founders.push(Founder { replica: replica.clone(), admin_key, client, further_keys });
    }
    let is_founding = founders.iter().map(Founder::name).eq(&file.admins.names)
        && clients_of(&founders).ok()? == file.clients;
    is_founding.then_some(founders)
}

/// A party that has joined a cluster.
#[derive(Clone, Debug)]
pub struct Joined {
    pub name: Name,
    /// Path of its replica's configuration.
    pub replica: PathBuf,
    /// Path of its client's configuration.
    pub client: PathBuf,
    /// Whether it had joined before. Then existing files were kept as they are.
    pub is_repeated: bool,
}

/// Checks that a cluster file lists the party of a directory exactly as its party file describes
/// it, and writes the configuration of its replica and clients. `data` is the replica's data
/// directory, as an absolute path.
///
/// A party that a proposal added to a running cluster is not listed. It passes the number of its
/// replica as `admitted`.
pub fn join(
    directory: &Path,
    file: &ClusterFile,
    admin_port: u16,
    data: Option<&str>,
    admitted: Option<u16>,
) -> Result<Joined, FoundingError> {
    let config = directory.join(CONFIG);
    if !config.join(OWN_FILE).exists() {
        return Err(FoundingError::NoParty(directory.to_path_buf()));
    }
    let own = PartyFile::load(&config.join(OWN_FILE))?;
    let own = own.founder();
    let name = own.name().clone();
    let (id, address) = match admitted {
        None => (require_listed(own, file)?, None),
        Some(id) => {
            require_free_number(file, id, own.replica.tls_key)?;
            (id, Some(own.replica.address.as_str()))
        }
    };
    let client_ids = file.genesis().client_ids();
    let client_id = |client: &ClientEntry| -> Option<ClientId> {
        Some(client_ids[file.clients.iter().position(|listed| listed == client)?])
    };

    let cluster = config.join("cluster.toml");
    let is_repeated = cluster.exists();
    require_no_other_cluster(directory, file)?;
    let [replica, ..] = paths(directory, "replica");
    let [client, ..] = paths(directory, "client");
    let mut files =
        vec![(replica.clone(), template::party_replica(file.id(), id, admin_port, data, address))];
    for entry in own.further_clients()?.iter().chain([&own.client]) {
        let stem = stem(&entry.name, &name);
        let [path, ..] = paths(directory, stem);
        files.push((path, template::client(file.id(), client_id(entry), stem)));
    }

    // The cluster file comes last, so its presence shows that the other files are for its cluster.
    files.push((cluster, file.to_text()));
    for (path, text) in files {
        if !(is_repeated && path.exists()) {
            write_once(&path, &text)?;
        }
    }
    Ok(Joined { name, replica, client, is_repeated })
}

/// Requires a founding cluster file that lists this party unchanged. Returns the party's number.
fn require_listed(own: &Founder, file: &ClusterFile) -> Result<u16, FoundingError> {
    let founders = founders_of(file).ok_or(FoundingError::NotFounding)?;
    check_founders(&file.name, &founders)?;
    let listed = (0_u16..).zip(&founders).find(|(_, founder)| founder.name() == own.name());
    let (id, listed) = listed.ok_or_else(|| FoundingError::NotListed(own.name().clone()))?;
    let [listed, signed] = [listed, own].map(|party| BTreeMap::from_iter(party.fields()));
    for field in listed.keys().chain(signed.keys()).copied() {
        let [found, expected] =
            [&listed, &signed].map(|fields| fields.get(field).map_or("none".into(), String::clone));
        if found != expected {
            return Err(FoundingError::Altered {
                party: own.name().clone(),
                field,
                found,
                expected,
            });
        }
    }
    Ok(id)
}

/// Writes a new file. Succeeds if the file already has this content.
fn write_once(path: &Path, text: &str) -> Result<(), FoundingError> {
    match write_new(path, text) {
        Err(InitError::Exists(_)) if super::read(path).is_ok_and(|found| found == text) => Ok(()),
        Err(InitError::Exists(path)) => Err(FoundingError::Exists(path)),
        result => Ok(result?),
    }
}
