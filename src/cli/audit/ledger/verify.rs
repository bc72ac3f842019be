//! `quorate ledger verify`: checks a ledger offline.

use super::offline::OfflineArgs;
use super::requirements::Requirements;
use super::summary;
use crate::Failure;
use clap::Args;
use quorate_ledger::Audit;
use quorate_state::RawService;
use std::path::PathBuf;
use std::sync::Arc;

/// Verify a ledger offline
///
/// Checks the signatures of replicas and clients, the order and the epochs, executes all batches again, and
/// compares the state with each certified checkpoint. Reports the gaps, and how far the ledger reaches.
/// Needs only the cluster file, and contacts no replica.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate ledger verify audit --cluster demo/config/cluster.toml
  quorate ledger verify audit --cluster demo/config/cluster.toml --require-from 1 --require-through 5000

Exits with 4 if verification fails, or if the ledger is empty or lacks required batches.")]
pub struct Verify {
    /// The directory of the ledger
    directory: PathBuf,
    #[command(flatten)]
    requirements: Requirements,
    #[command(flatten)]
    offline: OfflineArgs,
}

impl Verify {
    pub fn run(&self, service: Arc<dyn RawService>) -> Result<(), Failure> {
        let genesis = self.offline.genesis()?;
        let mut audit = Audit::ledger(&self.directory, genesis, Arc::clone(&service))?;
        let totals = summary::read_all(&mut audit)?;
        let report = summary::report(&audit, &totals, &*service)?;
        self.requirements.check(&audit, false)?;
        self.offline.print(&report)?;
        if let Some(gap) = audit.coverage().gaps().next_back() {
            note!("quorate: warning: the ledger is complete only after batch {}", gap.last);
        }
        Ok(())
    }
}
