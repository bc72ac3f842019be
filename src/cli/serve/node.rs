//! `quorate node`: runs one replica.

use super::directories::Directories;
use super::metrics::MetricsHost;
use super::replica::ServeArgs;
use crate::Failure;
use crate::globals::Globals;
use clap::Args;
use quorate_node::internal::ReplicaConfig;
use quorate_state::RawService;
use std::sync::Arc;

/// Run one replica
///
/// Runs until it receives SIGTERM or Ctrl-C, is removed from the cluster, or fails.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate node --config replica.toml
  quorate node --config replica.toml --recover

Exits with 0 when stopped or removed, with 4 if its data was lost or rolled back (the message has the
fix), with 7 if the configuration, keys or data are unusable, and with 8 if a restart may help.")]
pub struct Run {
    #[command(flatten)]
    args: ServeArgs,
    #[command(flatten)]
    directories: Directories,
    #[command(flatten)]
    metrics: MetricsHost,
}

impl Run {
    pub fn run(&self, globals: &Globals, service: Arc<dyn RawService>) -> Result<(), Failure> {
        let mut config =
            ReplicaConfig::load_for_service(globals.config_path()?, &(&self.directories).into())?;
        config.admin = self.metrics.apply_to(config.admin);
        self.args.run(config, |node| node.raw_service(service).wait_for_admin_address())
    }
}
