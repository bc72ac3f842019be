//! `quorate snapshot verify`: checks a snapshot offline.

use crate::cli::Failure;
use crate::cli::ledger::offline::OfflineArgs;
use crate::cli::ledger::summary;
use clap::Args;
use quorate_ledger::Audit;
use quorate_state::RawService;
use std::path::PathBuf;
use std::sync::Arc;

/// Verify a snapshot offline
///
/// Checks every byte and signature, and executes the batches after the certified state. Needs only the
/// cluster file, and contacts no replica.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate snapshot verify monday.snapshot --cluster demo/config/cluster.toml
  quorate snapshot verify monday.snapshot --cluster demo/config/cluster.toml -o json

Exits with 4 if verification fails.")]
pub struct Verify {
    /// The snapshot file
    file: PathBuf,
    #[command(flatten)]
    offline: OfflineArgs,
}

impl Verify {
    pub fn run(&self, service: Arc<dyn RawService>) -> Result<(), Failure> {
        let mut audit = Audit::snapshot(&self.file, self.offline.genesis()?, Arc::clone(&service))?;
        let totals = summary::read_all(&mut audit)?;
        self.offline.print(&summary::report(&audit, &totals, &*service)?)
    }
}
