//! Writes the files of a trial cluster, and of later replicas and clients, with new keys.

use super::cluster::{ClientEntry, ReplicaEntry};
use super::founding::{FoundingError, check_names};
use super::party::default_grants;
use super::paths::{CONFIG, KEYS, paths};
use super::{AccessGrant, ClusterFile, ConfigError, KeyError, keys, template};
use quorate_core::crypto::{ClusterId, PublicKey, SecretKey};
use quorate_core::name::Name;
use quorate_core::types::{Committee, MAX_REPLICAS, MIN_REPLICAS, ReplicaId};
use quorate_message::address::is_host;
use quorate_message::origin::ClientConflict;
use quorate_message::{AdminRequest, Admins, EpochProof, Origin, Parameters, ReplicaRequest};
use quorate_os::durable::{self, Access};
use quorate_state::ClientRecord;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The parties of a trial cluster with `n` replicas are the first `n` of these.
pub const TRIAL_PARTIES: [&str; 10] =
    ["acme", "bolt", "cora", "dune", "echo", "fern", "gale", "halo", "iris", "jade"];

/// Options for a new cluster.
#[derive(Clone, Debug)]
pub struct InitOptions {
    /// Directory for its files. It is created if it does not exist.
    pub directory: PathBuf,
    /// Name of the cluster, for people.
    pub name: String,
    /// Number of replicas.
    pub replicas: u16,
    /// Number of clients with all rights.
    pub clients: u32,
    /// Number of administrators. More than half of them must approve a change.
    pub admins: u16,
    /// The parties, with the rights of their own clients; see [`InitOptions::with_parties`].
    pub parties: Vec<(Name, Vec<AccessGrant>)>,
    /// Host of all replicas. Their addresses may be changed later.
    pub host: String,
    /// Ports of the replicas.
    pub ports: Ports,
    /// Parameters of the cluster.
    pub parameters: Parameters,
    /// The restored state with which it starts. The caller stores the base.
    pub origin: Option<Origin>,
    /// The clients of that base.
    pub restored_clients: Vec<ClientRecord>,
    /// Whether that base has policies.
    pub has_policies: bool,
}

/// The ports of the replicas.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Ports {
    /// Replica `i` gets the port `base + i`, and `base + i + 100` for operators.
    From(u16),
    /// The ports of each replica: for replicas and clients, and for operators.
    Given(Vec<(u16, u16)>),
}

/// Difference between a replica's admin port and its other port.
const ADMIN_PORT_OFFSET: u16 = MAX_REPLICAS;

impl Default for InitOptions {
    fn default() -> InitOptions {
        InitOptions {
            directory: PathBuf::from("quorate-demo"),
            name: "demo".to_string(),
            replicas: MIN_REPLICAS,
            clients: 2,
            admins: 1,
            parties: Vec::new(),
            host: "127.0.0.1".to_string(),
            ports: Ports::From(7100),
            parameters: Parameters::recommended(),
            origin: None,
            restored_clients: Vec::new(),
            has_policies: false,
        }
    }
}

/// The files of a new cluster.
#[derive(Clone, Debug)]
pub struct Layout {
    /// Directory of all files.
    pub directory: PathBuf,
    /// Id of the cluster.
    pub id: ClusterId,
    /// Path of `cluster.toml`.
    pub cluster: PathBuf,
    /// Path of each replica's file.
    pub replicas: Vec<PathBuf>,
    /// Path of each client's file: first those with all rights, then those of the parties.
    pub clients: Vec<PathBuf>,
    /// Path of each administrator's private key.
    pub admins: Vec<PathBuf>,
}

/// Why the files could not be written.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// A file exists already.
    #[error("{0} exists already and is not overwritten: choose another --dir")]
    Exists(PathBuf),
    /// The names of two parties lead to one file name.
    #[error("two parties would both need the file {0}: give one of them another name")]
    SameFile(PathBuf),
    /// There are too few ports.
    #[error("too few ports for {0} replicas: choose a lower --base-port")]
    Ports(u16),
    /// The host is invalid.
    #[error(
        "--host {0:?} is not a host: write a name such as node.example or an IP address; the port \
         is set by --base-port"
    )]
    Host(String),
    /// The files of a new client would have a name with a fixed meaning.
    #[error(
        "the files of a client named {0} would be taken for other ones: put your party's name in front"
    )]
    ReservedName(Name),
    /// A new replica has the number of a first one.
    #[error(
        "the ID {0} was given to a founding replica, and cannot be used again, even to replace \
         that replica: choose another --id"
    )]
    FirstReplica(u16),
    /// A new replica has the number of a member.
    #[error(
        "the cluster file has another member with the number {0}: choose another number or, if that \
         member has left, use a current cluster.toml"
    )]
    NumberInUse(u16),
    /// A file cannot be written.
    #[error(
        "cannot write {path} ({error}): choose a --dir with free space where you may create files"
    )]
    Write {
        /// Path of the file.
        path: PathBuf,
        /// The system's error.
        error: io::Error,
    },
    /// A key cannot be written.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The system provides no randomness for the keys.
    #[error("cannot make keys: the system provides no randomness ({0})")]
    Randomness(getrandom::Error),
    /// The first clients do not fit the restored ones.
    #[error(transparent)]
    Clients(#[from] ClientConflict),
    /// The options contradict each other.
    #[error(transparent)]
    Config(#[from] ConfigError),
}

/// The new keys of a replica or client, and the stem of its file names.
struct NewKeys {
    stem: String,
    key: SecretKey,
    tls_key: SecretKey,
}

impl NewKeys {
    fn new(stem: String) -> Result<NewKeys, InitError> {
        let key = keys::generate().map_err(InitError::Randomness)?;
        let tls_key = keys::generate().map_err(InitError::Randomness)?;
        Ok(NewKeys { stem, key, tls_key })
    }

    fn public(&self) -> (PublicKey, PublicKey) {
        (self.key.public(), self.tls_key.public())
    }

    fn paths(&self, directory: &Path) -> [PathBuf; 3] {
        paths(directory, &self.stem)
    }

    /// Writes the keys and the configuration, and returns the path of the latter.
    fn store(&self, directory: &Path, text: &str) -> Result<PathBuf, InitError> {
        let [config, key, tls_key] = self.paths(directory);
        keys::store(&key, &self.key)?;
        keys::store(&tls_key, &self.tls_key)?;
        write_new(&config, text)?;
        Ok(config)
    }
}

/// Makes new keys, and writes the files of a cluster, its replicas and its clients. Writes nothing
/// if one of the files exists, or if the options are invalid.
pub fn init(options: &InitOptions) -> Result<Layout, InitError> {
    if !is_host(&options.host) {
        return Err(InitError::Host(options.host.clone()));
    }
    let ports = options.all_ports()?;
    let replicas: Vec<NewKeys> = (0..options.replicas)
        .map(|id| NewKeys::new(format!("replica-{id}")))
        .collect::<Result<_, _>>()?;
    let client_labels = (0..options.clients).map(|id| id.to_string()).chain(options.party_labels());
    let clients: Vec<NewKeys> = client_labels
        .map(|label| NewKeys::new(format!("client-{label}")))
        .collect::<Result<_, _>>()?;

    let admins: Vec<SecretKey> = (0..options.admins)
        .map(|_| keys::generate().map_err(InitError::Randomness))
        .collect::<Result<_, _>>()?;
    let admin_path = |id: u16| {
        let label = options.party_labels().nth(id.into()).unwrap_or_else(|| id.to_string());
        options.directory.join(KEYS).join(format!("admin-{label}.key"))
    };

    let cluster = options.directory.join(CONFIG).join("cluster.toml");
    let text = options.listing(&replicas, &clients, &admins, &ports).to_text();
    let parsed = ClusterFile::parse(&cluster, &text)?;
    if options.origin.is_some() {
        parsed.genesis().clients_at_start(&options.restored_clients, options.has_policies)?;
    }

    let directory = &options.directory;
    let all = replicas
        .iter()
        .chain(&clients)
        .flat_map(|party| party.paths(directory))
        .chain((0..options.admins).map(admin_path));
    let mut seen = BTreeSet::new();
    for path in [cluster.clone()].into_iter().chain(all) {
        if path.exists() {
            return Err(InitError::Exists(path));
        }
        // The parties `a` and `a-tls` would both need `client-a-tls.key`.
        if !seen.insert(path.clone()) {
            return Err(InitError::SameFile(path));
        }
    }
    create_key_directory(directory)?;
    write_new(&cluster, &text)?;
    let mut layout = Layout {
        directory: directory.clone(),
        id: parsed.id(),
        cluster,
        replicas: Vec::new(),
        clients: Vec::new(),
        admins: Vec::new(),
    };
    for (path, key) in (0..).map(admin_path).zip(&admins) {
        keys::store(&path, key)?;
        layout.admins.push(path);
    }
    for ((id, party), (_, admin)) in (0..).zip(&replicas).zip(&ports) {
        layout.replicas.push(party.store(directory, &template::replica(layout.id, id, *admin))?);
    }
    for (id, party) in parsed.genesis().client_ids().iter().zip(&clients) {
        layout
            .clients
            .push(party.store(directory, &template::client(layout.id, Some(*id), &party.stem))?);
    }
    Ok(layout)
}

/// Writes the files of a replica that joins a running cluster. Returns the path of its
/// configuration, and its public request.
pub fn init_replica(
    directory: &Path,
    cluster: &Path,
    id: u16,
    address: &str,
    admin_port: u16,
    data: Option<&str>,
) -> Result<(PathBuf, ReplicaRequest), InitError> {
    let text = fs::read_to_string(cluster)
        .map_err(|error| ConfigError::Read { path: cluster.to_path_buf(), error })?;
    let file = ClusterFile::parse(cluster, &text)?;
    let secret = keys::generate().map_err(InitError::Randomness)?;
    require_free_number(&file, id, secret.public())?;
    let [config, first_key, key] = paths(directory, "replica");
    let copy = directory.join(CONFIG).join("cluster.toml");
    let is_same = fs::read_to_string(&copy).is_ok_and(|existing| existing == text);
    let mut new = vec![&config, &first_key, &key];
    new.extend((!is_same).then_some(&copy));
    if let Some(existing) = new.into_iter().find(|path| path.exists()) {
        return Err(InitError::Exists(existing.clone()));
    }
    create_key_directory(directory)?;
    keys::store(&key, &secret)?;
    // The first start deletes this file. So a later one with an empty data directory is noticed.
    keys::store(&first_key, &keys::generate().map_err(InitError::Randomness)?)?;
    if !is_same {
        write_new(&copy, &text)?;
    }
    write_new(&config, &template::party_replica(file.id(), id, admin_port, data, Some(address)))?;
    Ok((config, ReplicaRequest::new(ReplicaId(id), address.into(), &file.id(), &secret)))
}

/// Creates an admin key, and returns its public request.
pub fn init_admin(directory: &Path, name: Name) -> Result<AdminRequest, InitError> {
    let path = create_key_directory(directory)?.join("admin.key");
    if path.exists() {
        return Err(InitError::Exists(path));
    }
    let secret = keys::generate().map_err(InitError::Randomness)?;
    keys::store(&path, &secret)?;
    Ok(AdminRequest::new(name, &secret))
}

/// Requires that a new replica with this number and identity key can start from a file.
pub(super) fn require_free_number(
    file: &ClusterFile,
    id: u16,
    identity: PublicKey,
) -> Result<(), InitError> {
    if usize::from(id) < file.replicas.len() {
        return Err(InitError::FirstReplica(id));
    }
    let latest = file.epoch_proofs.last().and_then(EpochProof::proved_configuration);
    match latest.as_ref().and_then(|latest| latest.member(ReplicaId(id))) {
        Some(member) if member.identity != identity => Err(InitError::NumberInUse(id)),
        _ => Ok(()),
    }
}

impl InitOptions {
    /// Founds the cluster from parties, as `quorate party assemble` does. Each has one replica, an
    /// admin key, and a client that writes under the party's name. A quorum of them must approve a
    /// change.
    pub fn with_parties(self, names: &[Name]) -> Result<InitOptions, FoundingError> {
        check_names(names)?;
        let count = u16::try_from(names.len()).expect("the number was checked");
        let parties = names.iter().map(|name| (name.clone(), default_grants(name))).collect();
        Ok(InitOptions { replicas: count, admins: count, parties, ..self })
    }

    /// Gives the replicas to the [`TRIAL_PARTIES`]. Replicas beyond those belong to no party.
    pub fn with_trial_parties(self) -> Result<InitOptions, FoundingError> {
        let replicas = self.replicas;
        let names = TRIAL_PARTIES.iter().take(replicas.into());
        let names: Vec<Name> = names.map(|name| name.parse().expect("a valid name")).collect();
        Ok(InitOptions { replicas, ..self.with_parties(&names)? })
    }

    /// What the files of each party are named after.
    fn party_labels(&self) -> impl Iterator<Item = String> {
        self.parties.iter().map(|(name, _)| name.to_string())
    }

    fn list_admins(&self, secrets: &[SecretKey]) -> Admins {
        let keys = secrets.iter().map(SecretKey::public).collect();
        if self.parties.is_empty() {
            let majority = if secrets.is_empty() { 0 } else { self.admins / 2 + 1 };
            return Admins::numbered(keys, majority);
        }
        let quorum = Committee::new(self.admins).map_or(0, Committee::quorum);
        let needed = u16::try_from(quorum).expect("a quorum is no larger than the committee");
        Admins { keys, names: self.parties.iter().map(|(name, _)| name.clone()).collect(), needed }
    }

    fn all_ports(&self) -> Result<Vec<(u16, u16)>, InitError> {
        let too_few = || InitError::Ports(self.replicas);
        match &self.ports {
            Ports::Given(ports) if ports.len() == usize::from(self.replicas) => Ok(ports.clone()),
            Ports::Given(_) => Err(too_few()),
            Ports::From(base) => (0..self.replicas)
                .map(|id| {
                    let port = base.checked_add(id).ok_or_else(too_few)?;
                    let admin = port.checked_add(ADMIN_PORT_OFFSET).ok_or_else(too_few)?;
                    Ok((port, admin))
                })
                .collect(),
        }
    }

    fn listing(
        &self,
        replicas: &[NewKeys],
        clients: &[NewKeys],
        admins: &[SecretKey],
        ports: &[(u16, u16)],
    ) -> ClusterFile {
        let replica = |(id, (party, (port, _))): (u16, (&NewKeys, &(u16, u16)))| {
            let (key, tls_key) = party.public();
            let name = match self.parties.get(usize::from(id)) {
                Some((name, _)) => name.clone(),
                None => Name::numbered("replica", id),
            };
            ReplicaEntry { name, address: format!("{}:{port}", self.host), key, tls_key }
        };
        let with_all_rights = (0..self.clients)
            .map(|id| (Name::numbered("client", id), vec![AccessGrant::everything()]));
        let profiles = with_all_rights.chain(self.parties.iter().cloned());
        let client = |((name, allow), party): ((Name, Vec<AccessGrant>), &NewKeys)| {
            let (key, tls_key) = party.public();
            ClientEntry { name, owner: None, allow, max_rate: None, max_bytes: None, key, tls_key }
        };
        ClusterFile {
            name: self.name.clone(),
            parameters: self.parameters,
            admins: self.list_admins(admins),
            replicas: (0..).zip(replicas.iter().zip(ports)).map(replica).collect(),
            clients: profiles.zip(clients).map(client).collect(),
            epoch_proofs: Vec::new(),
            origin: self.origin.clone(),
        }
    }
}

/// Creates a directory with a private subdirectory for keys, and returns the latter.
pub(super) fn create_key_directory(directory: &Path) -> Result<PathBuf, InitError> {
    let path = directory.join(KEYS);
    durable::create_dir_all(directory, Access::Public)
        .and_then(|()| keys::create_directory(&path))
        .map_err(|error| InitError::Write { path: path.clone(), error })?;
    // It may have existed before, with other permissions.
    keys::require_private_directory(&path)?;
    Ok(path)
}

pub(super) fn write_new(path: &Path, text: &str) -> Result<(), InitError> {
    let written = durable::create_dir_all(path.parent().unwrap_or(path), Access::Public)
        .and_then(|()| durable::create(path, Access::Public, text.as_bytes()));
    written.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => InitError::Exists(path.to_path_buf()),
        _ => InitError::Write { path: path.to_path_buf(), error },
    })
}
