//! The options of a service whose configuration is read-only.

use clap::Args;
use quorate_config::ServiceDirectories;
use std::path::PathBuf;

const HEADING: &str = "Service options";

#[derive(Args)]
pub struct Directories {
    /// Keep an up-to-date copy of cluster.toml in this directory, so that the original can be
    /// read-only
    ///
    /// Whenever the replicas or their voting keys change, the process saves a proof of that change
    /// (an epoch proof). Without this option, it writes these proofs to the configured
    /// cluster.toml.
    #[arg(long, value_name = "DIR", help_heading = HEADING)]
    state_dir: Option<PathBuf>,
    /// Read the private keys from this directory without checking their permissions, e.g. from
    /// systemd's credentials directory
    ///
    /// The key files must have the same names as in the configuration. A replica's first voting key
    /// must be in --state-dir instead, because the replica has to be able to delete that key.
    #[arg(long, value_name = "DIR", help_heading = HEADING, requires = "state_dir")]
    key_dir: Option<PathBuf>,
}

impl From<&Directories> for ServiceDirectories {
    fn from(options: &Directories) -> ServiceDirectories {
        ServiceDirectories { state: options.state_dir.clone(), keys: options.key_dir.clone() }
    }
}
