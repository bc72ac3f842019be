//! Loads a configuration file of any kind.

#[cfg(test)]
mod tests;

use quorate_client::internal::ClientConfig;
use quorate_config::parse::Kind;
use quorate_config::{ClusterFile, ConfigError, read};
use quorate_node::internal::ReplicaConfig;
use std::path::Path;

pub enum AnyFile {
    Cluster(Box<ClusterFile>),
    Replica(Box<ReplicaConfig>),
    Client(Box<ClientConfig>),
}

impl AnyFile {
    /// Loads a file, and detects its kind.
    pub fn load(path: &Path) -> Result<AnyFile, ConfigError> {
        let text = read(path)?;
        match Kind::of(path, &text)? {
            Kind::Cluster => Ok(AnyFile::Cluster(Box::new(ClusterFile::parse(path, &text)?))),
            Kind::Replica => Ok(AnyFile::Replica(Box::new(ReplicaConfig::load(path)?))),
            Kind::Client => Ok(AnyFile::Client(Box::new(ClientConfig::load(path)?))),
        }
    }
}
