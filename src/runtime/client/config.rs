//! `client-N.toml`: the configuration of one client.

use quorate_config::keys::{KeyError, KeyFiles, Keys};
use quorate_config::parse::{ConfigKind, parse};
use quorate_config::text::{RawSpan, table};
use quorate_config::{
    AddressTable, ClusterFile, ConfigError, ServiceDirectories, beside, read, wrong,
};
use quorate_core::types::ClientId;
use quorate_net::Directory;
use quorate_session::ClientSettings;
use serde::Deserialize;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The configuration of a client, with that of its cluster.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// Path of the file.
    pub path: PathBuf,
    /// Configuration of the cluster.
    pub cluster: ClusterFile,
    /// Path of the cluster's file.
    pub cluster_path: PathBuf,
    /// Path of the cluster file to which the client saves the proofs of later epochs, so that it
    /// knows the current members after a restart.
    pub followed_path: PathBuf,
    /// Addresses and keys of the replicas and clients.
    pub directory: Arc<Directory>,
    /// Number of the client, or [`ClientId::NONE`] if it has to ask the replicas for it.
    pub id: ClientId,
    /// Paths of its private keys.
    pub key_files: KeyFiles,
    /// Settings of the client.
    pub settings: ClientSettings,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawClient {
    cluster: PathBuf,
    cluster_id: String,
    id: Option<u32>,
    key: PathBuf,
    tls_key: PathBuf,
    #[serde(default)]
    insecure_key_permissions: bool,
    #[serde(default)]
    addresses: AddressTable,
    #[serde(default)]
    settings: RawSettings,
}

table!(RawSettings of ClientSettings {
    retry_interval: RawSpan > 0,
    timeout: RawSpan > 0,
    read_timeout: RawSpan > 0,
});

impl RawClient {
    fn key_files(&self, path: &Path) -> KeyFiles {
        KeyFiles {
            key: beside(path, &self.key),
            tls_key: beside(path, &self.tls_key),
            skip_permission_check: self.insecure_key_permissions,
        }
    }

    fn into_settings(self, path: &Path) -> Result<ClientSettings, ConfigError> {
        self.settings.require_positive("settings").map_err(|what| wrong(path, what))?;
        let mut settings: ClientSettings = self.settings.into();
        settings.max_retry_interval = settings.max_retry_interval.max(settings.retry_interval);
        Ok(settings)
    }
}

impl ClientConfig {
    /// Loads and checks the client's configuration file and the cluster file. The private keys are
    /// loaded separately, by [`ClientConfig::keys`].
    pub fn load(path: &Path) -> Result<ClientConfig, ConfigError> {
        ClientConfig::load_for_service(path, &ServiceDirectories::default())
    }

    /// Like [`ClientConfig::load`], for a system service whose keys and writable cluster file may
    /// be in separate directories.
    pub fn load_for_service(
        path: &Path,
        own: &ServiceDirectories,
    ) -> Result<ClientConfig, ConfigError> {
        let raw: RawClient = parse(ConfigKind::Client, path, &read(path)?)?;
        let cluster_path = beside(path, &raw.cluster);
        let cluster = ClusterFile::load_pinned(&cluster_path, path, &raw.cluster_id)?;
        let (cluster, followed_path) = own.follow(cluster, &cluster_path)?;
        let overrides = raw.addresses.checked(path)?;
        let directory = Arc::new(cluster.directory_of(&cluster_path)?.with_overrides(overrides));
        Ok(ClientConfig {
            path: path.to_path_buf(),
            cluster,
            cluster_path,
            followed_path,
            directory,
            id: raw.id.map_or(ClientId::NONE, ClientId),
            key_files: own.client_keys(raw.key_files(path)),
            settings: raw.into_settings(path)?,
        })
    }

    /// Loads the file of another client. If that file names the same cluster file, the loaded copy
    /// is reused, because checking all the keys in a cluster file is by far the slowest step.
    pub fn load_sibling(&self, path: &Path) -> Result<ClientConfig, ConfigError> {
        let raw: RawClient = parse(ConfigKind::Client, path, &read(path)?)?;
        let is_same_cluster = beside(path, &raw.cluster) == self.cluster_path
            && raw.cluster_id.parse() == Ok(self.directory.cluster());
        if !is_same_cluster || raw.addresses.checked(path)? != *self.directory.overrides() {
            return ClientConfig::load(path);
        }
        Ok(ClientConfig {
            path: path.to_path_buf(),
            id: raw.id.map_or(ClientId::NONE, ClientId),
            key_files: raw.key_files(path),
            settings: raw.into_settings(path)?,
            ..self.clone()
        })
    }

    /// Loads the private keys.
    pub fn keys(&self) -> Result<Keys, KeyError> {
        self.key_files.load(self.id)
    }
}
