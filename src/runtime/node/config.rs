//! `replica-N.toml`: the configuration of one replica.

use quorate_config::keys::{KeyError, KeyFiles, ReplicaKeys};
use quorate_config::parse::{ConfigKind, parse};
use quorate_config::text::{RawOptionalSpan, RawSize, RawSpan, table};
use quorate_config::{
    AddressTable, ClusterFile, ConfigError, ServiceDirectories, beside, read, wrong,
};
use quorate_core::types::{ReplicaId, Span};
use quorate_net::{ConnectionLimits, Directory};
use quorate_replica::ReplicaSettings;
use serde::Deserialize;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use tracing_subscriber::filter::{LevelFilter, ParseError, Targets};

/// The configuration of a replica, with that of its cluster.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// Path of the file.
    pub path: PathBuf,
    /// Configuration of the cluster.
    pub cluster: ClusterFile,
    /// Path of the cluster's file.
    pub cluster_path: PathBuf,
    /// The cluster file in which later epochs are saved.
    pub followed_path: PathBuf,
    /// Addresses and keys of the replicas and clients.
    pub directory: Arc<Directory>,
    /// Number of the replica.
    pub id: ReplicaId,
    /// Paths of its private keys.
    pub key_files: KeyFiles,
    /// Data directory.
    pub data: PathBuf,
    /// Address of the replica, as `host:port`.
    pub address: String,
    /// Listen address for replicas and clients, as `host:port`. Default: the replica's address.
    pub listen: Option<String>,
    /// Listen address for operators.
    pub admin: SocketAddr,
    /// Host names accepted in requests to the admin address, besides the default ones.
    pub admin_allowed_hosts: Vec<String>,
    /// Settings of the text log.
    pub log: LogSettings,
    /// Settings of the replica.
    pub settings: ReplicaSettings,
    /// Limits of connections.
    pub limits: ConnectionLimits,
    /// Settings of the storage.
    pub storage: StorageSettings,
    /// Whether the file still has the setting `decline_turn` of release 0.8.
    pub has_decline_turn: bool,
}

/// Settings of the text log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogSettings {
    /// Format of the lines.
    pub format: LogFormat,
    /// `error`, `warn`, `info`, `debug` or `trace`; or a list with levels for single modules.
    pub level: String,
}

impl Default for LogSettings {
    fn default() -> LogSettings {
        LogSettings { format: LogFormat::Text, level: "info".to_string() }
    }
}

impl LogSettings {
    /// Parses the level. Refuses unknown words: the filter would take them for the names of
    /// modules, and log nothing.
    pub fn filter(&self) -> Result<Targets, String> {
        let is_bare = |part: &&str| !part.contains('=');
        let is_level = |part: &str| !part.is_empty() && part.parse::<LevelFilter>().is_ok();
        let mut bare = self.level.split(',').map(str::trim).filter(is_bare);
        match bare.find(|part| !is_level(part)) {
            Some(word) => Err(self.invalid_level(&format!("{word:?} is not a level"))),
            None => self
                .level
                .replace(' ', "")
                .parse()
                .map_err(|error: ParseError| self.invalid_level(&error.to_string())),
        }
    }

    fn invalid_level(&self, why: &str) -> String {
        format!(
            "log.level {:?} is invalid ({why}): write error, warn, info, debug or trace; or add \
             levels for single modules, e.g. \"info,quorate_net=debug\"",
            self.level
        )
    }
}

/// Format of the text log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Text for people.
    Text,
    /// One JSON object for each line.
    Json,
}

/// Settings of the storage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StorageSettings {
    /// Size of a log file, in bytes. One more file is always allocated in advance.
    pub segment_bytes: u64,
    /// Bytes of executed batches that the replica keeps for followers of the ledger (LG-2).
    pub ledger_bytes: u64,
    /// The pause between two checks of all files (ST-13).
    pub scrub_interval: Span,
}

impl Default for StorageSettings {
    fn default() -> StorageSettings {
        StorageSettings {
            segment_bytes: 16 << 20,
            ledger_bytes: 1 << 30,
            scrub_interval: Span::seconds(60 * 60),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawReplica {
    cluster: PathBuf,
    cluster_id: String,
    id: u16,
    key: PathBuf,
    tls_key: PathBuf,
    #[serde(default)]
    insecure_key_permissions: bool,
    data: PathBuf,
    address: Option<String>,
    listen: Option<String>,
    admin: SocketAddr,
    #[serde(default)]
    admin_allowed_hosts: Vec<String>,
    #[serde(default)]
    log: RawLog,
    #[serde(default)]
    addresses: AddressTable,
    #[serde(default)]
    settings: RawSettings,
    #[serde(default)]
    limits: RawLimits,
    #[serde(default)]
    storage: RawStorage,
    #[serde(default)]
    testing: RawTesting,
}

/// Settings with which a short test on one machine reaches code that otherwise needs a distant
/// cluster, much data or hours. Operators have no use for them.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawTesting {
    tentative_threshold: Option<RawSpan>,
    segment_bytes: Option<RawSize>,
    scrub_interval: Option<RawSpan>,
}

table!(RawLog of LogSettings { format: LogFormat, level: String });

table!(RawSettings of ReplicaSettings {
    view_change_timeout: RawSpan > 0,
    max_view_change_timeout: RawOptionalSpan,
    term: RawSpan > 0,
    fetch_timeout: RawSpan > 0,
    pipeline: u64 > 0,
    replay_bytes: RawSize > 0,
} ignoring decline_turn);

table!(RawLimits of ConnectionLimits {
    max_client_connections: usize > 0,
    max_connections_per_client: usize > 0,
    max_client_connections_per_second: u32 > 0,
});

table!(RawStorage of StorageSettings { ledger_bytes: RawSize });

impl ReplicaConfig {
    /// Loads the replica's file and the cluster's, and checks them. [`ReplicaConfig::keys`] loads
    /// the keys.
    pub fn load(path: &Path) -> Result<ReplicaConfig, ConfigError> {
        ReplicaConfig::load_for_service(path, &ServiceDirectories::default())
    }

    /// Like [`ReplicaConfig::load`], for a service with directories of its own.
    pub fn load_for_service(
        path: &Path,
        own: &ServiceDirectories,
    ) -> Result<ReplicaConfig, ConfigError> {
        let raw: RawReplica = parse(ConfigKind::Replica, path, &read(path)?)?;
        let cluster_path = beside(path, &raw.cluster);
        let cluster = ClusterFile::load_pinned(&cluster_path, path, &raw.cluster_id)?;
        let (cluster, followed_path) = own.follow(cluster, &cluster_path)?;
        let overrides = raw.addresses.checked(path)?;
        let directory = Arc::new(cluster.directory_of(&cluster_path)?.with_overrides(overrides));
        let id = ReplicaId(raw.id);
        let listed = directory.address_of(id).or_else(|| directory.founder_address(id));
        let Some(address) = listed.or(raw.address) else {
            return Err(wrong(
                path,
                format!(
                    "replica {id} is not in {}: correct `id` or `cluster`; or, for a replica that \
                     joins a running cluster, set `address`",
                    cluster_path.display()
                ),
            ));
        };
        raw.settings.require_positive("settings").map_err(|what| wrong(path, what))?;
        raw.limits.require_positive("limits").map_err(|what| wrong(path, what))?;
        let mut config = ReplicaConfig {
            path: path.to_path_buf(),
            cluster,
            cluster_path,
            followed_path,
            directory,
            id,
            key_files: own.replica_keys(KeyFiles {
                key: beside(path, &raw.key),
                tls_key: beside(path, &raw.tls_key),
                skip_permission_check: raw.insecure_key_permissions,
            }),
            data: beside(path, &raw.data),
            address,
            listen: raw.listen,
            admin: raw.admin,
            admin_allowed_hosts: raw.admin_allowed_hosts,
            log: raw.log.into(),
            has_decline_turn: raw.settings.decline_turn.is_some(),
            settings: raw.settings.into(),
            limits: raw.limits.into(),
            storage: raw.storage.into(),
        };
        if let Some(threshold) = raw.testing.tentative_threshold {
            config.settings.tentative_threshold = threshold.into();
        }
        if let Some(bytes) = raw.testing.segment_bytes {
            config.storage.segment_bytes = bytes.into();
        }
        if let Some(interval) = raw.testing.scrub_interval {
            config.storage.scrub_interval = interval.into();
        }
        config.check().map_err(|what| wrong(path, what))?;
        Ok(config)
    }

    /// The size up to which the log keeps segments that a start does not need.
    ///
    /// Between two saved states, the log needs about twice `replay_bytes` anyway. To delete these
    /// segments and create them again would write each byte once more.
    pub(crate) fn log_bytes(&self) -> u64 {
        match self.storage.ledger_bytes {
            0 => 0,
            bytes => bytes.max(self.settings.replay_bytes.saturating_mul(2)),
        }
    }

    /// Refuses settings with which the node could not serve.
    fn check(&self) -> Result<(), String> {
        self.log.filter()?;
        self.require_separate_data()?;
        let settings = &self.settings;
        if settings.max_view_change_timeout.is_some_and(|max| max < settings.view_change_timeout) {
            let what = "settings.max_view_change_timeout must not be less than \
                        settings.view_change_timeout";
            return Err(what.into());
        }
        if !(1 << 16..=1 << 32).contains(&self.storage.segment_bytes) {
            return Err("testing.segment_bytes must be from 65536 to 4294967296".into());
        }
        Ok(())
    }

    /// Refuses a data directory inside the directory of the keys or of the configuration. These
    /// directories are copied to other hosts and restored from backups, which must never happen to
    /// the data.
    fn require_separate_data(&self) -> Result<(), String> {
        let KeyFiles { key, tls_key, .. } = &self.key_files;
        let data = resolve(&self.data);
        let files = [(key, "keys"), (tls_key, "keys"), (&self.path, "configuration")];
        let conflict = files.into_iter().find(|(file, _)| {
            let directory = file.parent().unwrap_or(Path::new(""));
            data.starts_with(resolve(directory))
        });
        match conflict {
            Some((_, content)) => Err(format!(
                "the data directory {} is in the directory of the {content}: set `data` to a separate \
                 directory, e.g. \"../data/replica-{}\"",
                data.display(),
                self.id
            )),
            None => Ok(()),
        }
    }

    /// Loads the private keys, and compares them with the keys in the cluster's file.
    pub fn keys(&self) -> Result<ReplicaKeys, KeyError> {
        self.key_files.load_replica(&self.directory, self.id)
    }

    /// Whether the listen address has a name that cannot be resolved now.
    pub fn awaits_name(&self) -> bool {
        let address = self.listen.as_deref().unwrap_or(&self.address);
        let found = address.to_socket_addrs();
        found.is_err_and(|error| error.kind() != std::io::ErrorKind::InvalidInput)
    }

    /// Resolves the listen address for replicas and clients. That may take a while.
    pub fn listen_address(&self) -> Result<SocketAddr, ConfigError> {
        let address = self.listen.as_deref().unwrap_or(&self.address);
        let found = address.to_socket_addrs().map(|mut found| found.next());
        match found {
            Ok(Some(found)) if do_overlap(found, self.admin) => Err(wrong(
                &self.path,
                format!(
                    "`admin` ({}) uses the same port as the listen address for replicas and \
                     clients ({found}): give `admin` another port",
                    self.admin
                ),
            )),
            Ok(Some(found)) => Ok(found),
            Ok(None) => Err(wrong(
                &self.path,
                format!("{address:?} has no IP address: correct `listen` or the DNS entry"),
            )),
            Err(error) => Err(wrong(
                &self.path,
                format!(
                    "cannot resolve the listen address {address:?} ({error}): set `listen`, e.g. \
                     to \"0.0.0.0:7100\", or correct the address in the cluster's file"
                ),
            )),
        }
    }
}

/// Whether a process cannot listen on both addresses.
fn do_overlap(first: SocketAddr, second: SocketAddr) -> bool {
    let is_any_ip = first.ip().is_unspecified() || second.ip().is_unspecified();
    let is_same_port = first.port() != 0 && first.port() == second.port();
    is_same_port && (is_any_ip || first.ip() == second.ip())
}

/// Resolves a path to an absolute one. Follows links in the part that exists.
fn resolve(path: &Path) -> PathBuf {
    let path = Path::new(".").join(path);
    let path = std::path::absolute(&path).unwrap_or(path);
    let existing =
        path.ancestors().find_map(|directory| Some((directory, directory.canonicalize().ok()?)));
    let Some((existing, real)) = existing else { return path };
    let rest = path.strip_prefix(existing).unwrap_or(Path::new(""));
    rest.components().fold(real, |mut resolved, part| {
        match part {
            Component::ParentDir => drop(resolved.pop()),
            part => resolved.push(part),
        }
        resolved
    })
}
