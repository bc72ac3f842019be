//! `quorate ledger verify`: checks a ledger offline.

use super::requirements::RequirementArgs;
use crate::Failure;
use crate::audit::offline::{OfflineArgs, verify_all};
use crate::globals::Globals;
use clap::Args;
use quorate_ledger::LedgerAudit;
use quorate_state::RawService;
use std::path::PathBuf;
use std::sync::Arc;

/// Verify a ledger offline
///
/// Checks the signatures of replicas and clients, the order of the batches, and each change of the
/// replicas and their keys. The command then executes all batches again, and compares the result
/// with each checkpoint that a quorum has signed. It needs only the cluster file and the cluster
/// id, and contacts no replica.
///
/// A ledger with gaps, or whose end was cut off, is still valid. Read how far it reaches in the
/// report, or state what you expect with --require-from and --require-through.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate ledger verify audit --cluster cluster.toml --cluster-id $ID
  quorate ledger verify audit --config client.toml --require-from 1 --require-through 5000

Exits with 4 if verification fails, or if the ledger is empty or lacks required batches.")]
pub struct Verify {
    /// The directory of the ledger
    directory: PathBuf,
    #[command(flatten)]
    requirements: RequirementArgs,
    #[command(flatten)]
    offline: OfflineArgs,
}

impl Verify {
    pub fn run(&self, globals: &Globals, service: Arc<dyn RawService>) -> Result<(), Failure> {
        let genesis = self.offline.genesis(globals)?;
        let mut audit = LedgerAudit::ledger(&self.directory, genesis, Arc::clone(&service))?;
        let report = verify_all(&mut audit, &*service)?;
        self.requirements.of_reader(false).check(&audit)?;
        globals.output().show(&report)?;
        if let Some(gap) = audit.coverage().gaps().next_back() {
            note!("quorate: warning: the ledger is complete only after batch {}", gap.last);
        }
        Ok(())
    }
}
