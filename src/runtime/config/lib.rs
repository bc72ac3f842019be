//! Configuration files of nodes and clients.
//!
//! - `cluster.toml` lists the replicas and clients with their public keys, and the parameters of
//!   the cluster ([`ClusterFile`]). It is public, and the same for all. The cluster's id is its
//!   digest, without the addresses, so a replica may move to another address.
//! - `replica-N.toml` and `client-N.toml` contain the paths and settings of one replica or client
//!   (the node and the client load them).
//! - Private keys have files of their own ([`keys`]).
//!
//! Paths in a file are relative to the file. Unknown keys are refused, because most of them are
//! spelling mistakes. [`init()`] writes all files of a trial cluster; [`founding`] creates a
//! cluster of several parties.

mod addresses;
pub mod base_file;
pub mod cluster;
mod follower;
pub mod founding;
mod grant;
pub mod init;
pub mod keys;
pub mod new_client;
mod parameter_table;
pub mod parse;
pub mod party;
pub mod paths;
pub mod ports;
pub mod regular;
pub mod roles;
mod service;
pub mod template;
pub mod text;
pub mod volume;
mod warning;

pub use addresses::AddressTable;
pub use cluster::ClusterFile;
pub use follower::{FileFollower, FollowError, InstallError, install_epochs};
use founding::FoundingError;
pub use grant::{AccessGrant, GrantError, unescape};
pub use init::{
    InitError, InitOptions, Layout, Ports, TRIAL_PARTIES, init, init_admin, init_replica,
};
pub use keys::{KeyError, KeyFiles, Keys, ReplicaKeys};
pub use service::ServiceDirectories;
pub use warning::ConfigWarning;

use quorate_core::crypto::ClusterId;
use quorate_core::format::VersionError;
use quorate_net::directory::BadDirectory;
use std::io;
use std::path::{Path, PathBuf};

/// Why a configuration cannot be loaded.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file cannot be read.
    #[error(
        "cannot read {path} ({error}): correct the path. 'quorate party join', 'quorate client new' \
         and, for a trial, 'quorate init' write the configuration files"
    )]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// The system's error.
        error: io::Error,
    },
    /// The file is not valid TOML, or has an unknown key or a value of the wrong type.
    #[error(
        "{path} is invalid{}: {what}; the files that 'quorate init' writes show all settings",
        line.map_or_else(String::new, |line| format!(" at line {line}"))
    )]
    Syntax {
        /// Path of the file.
        path: PathBuf,
        /// Line of the mistake, if it has one.
        line: Option<usize>,
        /// The mistake.
        what: String,
    },
    /// The file is another kind of configuration file, such as a client's instead of a replica's.
    #[error(
        "{path} is the file of a {found}, but the file of a {wanted} is needed: correct the path, \
         which may also come from QUORATE_CONFIG"
    )]
    OtherKind {
        /// Path of the file.
        path: PathBuf,
        /// Kind of the file.
        found: &'static str,
        /// Required kind.
        wanted: &'static str,
    },
    /// The file has another protocol version. It may be valid.
    #[error("{path}: {error}")]
    Version {
        /// Path of the file.
        path: PathBuf,
        /// The version, and what to do.
        #[doc(hidden)]
        error: VersionError,
    },
    /// A cluster file does not have the id that the user expects.
    #[error(
        "{path} describes cluster {}, and not {}: it is forged, edited, or of another cluster; get \
         the parties' cluster.toml",
        found.0.short(),
        expected.0
    )]
    OtherCluster {
        /// Path of the file.
        path: PathBuf,
        /// The id that follows from the file.
        found: ClusterId,
        /// The id that the user expects.
        expected: ClusterId,
    },
    /// A value is invalid.
    #[error("{path}: {what}")]
    Wrong {
        /// Path of the file.
        path: PathBuf,
        /// The mistake, and how to correct it.
        what: String,
    },
    /// The replicas, clients or parameters are invalid.
    #[error("{path} does not describe a valid cluster: {error}")]
    Cluster {
        /// Path of the file.
        path: PathBuf,
        /// The mistake.
        #[doc(hidden)]
        error: BadDirectory,
    },
    /// A service's own copy of the cluster file cannot be brought up to date.
    #[error(
        "cannot update {path}, this service's copy of the cluster file ({error}): check that its directory \
         is writable, and compare 'quorate config check' of both files with the other parties"
    )]
    Copy {
        /// Path of the copy.
        path: PathBuf,
        /// The cause.
        #[doc(hidden)]
        error: InstallError,
    },
    /// A private key cannot be loaded.
    #[error(transparent)]
    Key(
        #[doc(hidden)]
        #[from]
        KeyError,
    ),
}

quorate_core::debug_as_display!(ConfigError);

/// Maximum size of a configuration file, in bytes. 100,000 clients need less.
const MAX_BYTES: u64 = 64 << 20;

/// Reads a configuration file.
pub fn read(path: &Path) -> Result<String, ConfigError> {
    let failed = |error| ConfigError::Read { path: path.to_path_buf(), error };
    let bytes = regular::read(path, MAX_BYTES).map_err(failed)?;
    String::from_utf8(bytes)
        .map_err(|_| failed(io::Error::new(io::ErrorKind::InvalidData, "it is not UTF-8 text")))
}

/// The error for an invalid value in a file.
pub fn wrong(path: &Path, what: String) -> ConfigError {
    ConfigError::Wrong { path: path.to_path_buf(), what }
}

/// Resolves a path that is relative to a file.
pub fn beside(file: &Path, path: &Path) -> PathBuf {
    file.parent().unwrap_or(Path::new("")).join(path)
}
