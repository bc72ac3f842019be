//! `quorate node`: runs one replica.

use super::Failure;
use super::serve::ServeArgs;
use clap::Args;
use quorate_state::RawService;
use std::sync::Arc;

/// Run one replica
///
/// It runs until SIGTERM or Ctrl-C, until it is removed from the cluster, or until an error.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate node --config demo/config/replica-0.toml
  quorate node --config demo/config/replica-0.toml --recover

Exit codes: 0 stopped by a signal or removed, 2 usage, 4 the data was lost or rolled back (restart it
with --recover), 7 configuration, keys or data, 8 a problem that may pass, e.g. a full disk")]
pub struct Run {
    #[command(flatten)]
    args: ServeArgs,
}

impl Run {
    /// Runs the command.
    pub fn run(&self, service: Arc<dyn RawService>) -> Result<(), Failure> {
        self.args.run(|node| node.raw_service(service))
    }
}
