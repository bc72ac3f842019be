//! The options of a service whose configuration is read-only.

use clap::Args;
use quorate_config::ServiceDirectories;
use std::path::PathBuf;

const HEADING: &str = "Service options";

#[derive(Args)]
pub struct Directories {
    /// Save epoch proofs in this directory, and never write the configured cluster file
    #[arg(long, value_name = "DIR", help_heading = HEADING)]
    state_dir: Option<PathBuf>,
    /// Read the private keys from here, whatever their permissions, e.g. systemd's credentials
    ///
    /// The files keep their names. A replica's first voting key must then be in --state-dir, where
    /// it can be deleted.
    #[arg(long, value_name = "DIR", help_heading = HEADING, requires = "state_dir")]
    key_dir: Option<PathBuf>,
}

impl From<&Directories> for ServiceDirectories {
    fn from(options: &Directories) -> ServiceDirectories {
        ServiceDirectories { state: options.state_dir.clone(), keys: options.key_dir.clone() }
    }
}
