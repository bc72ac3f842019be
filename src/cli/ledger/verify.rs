//! `quorate ledger verify`: checks a ledger offline.

use super::offline::OfflineArgs;
use super::summary;
use crate::cli::Failure;
use clap::Args;
use quorate_ledger::{Audit, Coverage, Stretch};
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

Exits with 4 if verification fails, or if required batches are missing.")]
pub struct Verify {
    /// The directory of the ledger
    directory: PathBuf,
    /// Fail unless the ledger has the batch with this sequence number, and no gap after it
    #[arg(long, value_name = "SEQ")]
    require_from: Option<u64>,
    /// Fail unless the ledger has the batch with this sequence number, e.g. that of a receipt
    #[arg(long, value_name = "SEQ")]
    require_through: Option<u64>,
    #[command(flatten)]
    offline: OfflineArgs,
}

impl Verify {
    pub fn run(&self, service: Arc<dyn RawService>) -> Result<(), Failure> {
        let genesis = self.offline.genesis()?;
        let mut audit = Audit::ledger(&self.directory, genesis, Arc::clone(&service))?;
        let totals = summary::read_all(&mut audit)?;
        let report = summary::report(&audit, &totals, &*service)?;
        self.require(audit.coverage())?;
        self.offline.print(&report)?;
        if let Some(gap) = audit.coverage().gaps().next_back() {
            note!("quorate: warning: the ledger is complete only after batch {}", gap.last);
        }
        Ok(())
    }

    fn require(&self, coverage: &Coverage) -> Result<(), Failure> {
        let (from, through) = (self.require_from.map(|from| from.max(1)), self.require_through);
        let is_required = |gap: &&Stretch| {
            from.is_some_and(|from| from <= gap.last.0)
                || through.is_some_and(|seq| (gap.first.0..=gap.last.0).contains(&seq))
        };
        let reached = coverage.reached();
        let problem = match (coverage.gaps().find(is_required), from.max(through)) {
            (Some(gap), _) => format!("lacks the batches {} to {}", gap.first, gap.last),
            (None, Some(last)) if reached.0 < last => {
                format!("ends at batch {reached}, before {last}")
            }
            (None, _) => return Ok(()),
        };
        Err(Failure::not_verified(format!(
            "the ledger {problem}: its follower was offline, or batches were removed; use another copy"
        )))
    }
}
