//! `quorate snapshot verify`: checks a snapshot offline.

use crate::Failure;
use crate::audit::ledger::offline::{OfflineArgs, empty_input};
use crate::audit::ledger::summary;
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

Exits with 4 if verification fails, or if the snapshot is empty or ends too early.")]
pub struct Verify {
    /// The snapshot file
    file: PathBuf,
    /// Fail if the snapshot ends before this sequence number, e.g. the one that 'snapshot save' printed
    #[arg(long, value_name = "SEQ")]
    require_through: Option<u64>,
    /// Accept a snapshot without a state or batch, although anyone can write one
    #[arg(long)]
    allow_empty: bool,
    #[command(flatten)]
    offline: OfflineArgs,
}

impl Verify {
    pub fn run(&self, service: Arc<dyn RawService>) -> Result<(), Failure> {
        let mut audit = Audit::snapshot(&self.file, self.offline.genesis()?, Arc::clone(&service))?;
        let totals = summary::read_all(&mut audit)?;
        let report = summary::report(&audit, &totals, &*service)?;
        let reached = audit.coverage().reached();
        if audit.is_empty() && !self.allow_empty {
            return Err(empty_input(format_args!("{} is", self.file.display())));
        }
        if let Some(last) = self.require_through.filter(|last| reached.0 < *last) {
            return Err(Failure::not_verified(format!(
                "the snapshot ends at batch {reached}, before {last}: it is older, or batches were \
                 removed; use another copy"
            )));
        }
        self.offline.print(&report)
    }
}
