//! `quorate snapshot verify`: checks a snapshot offline.

use crate::Failure;
use crate::audit::offline::{OfflineArgs, verify_all};
use crate::globals::Globals;
use crate::output::now;
use clap::Args;
use quorate_admin::audit::{Requirements, Totals, signed};
use quorate_core::types::Seq;
use quorate_ledger::LedgerAudit;
use quorate_state::RawService;
use std::path::PathBuf;
use std::sync::Arc;

/// Verify a snapshot offline
///
/// A snapshot consists of a state that a quorum of replicas has signed, and the batches of requests
/// that followed it. The command checks every byte and signature, and executes these batches. It
/// needs only the cluster file and the cluster id, and contacts no replica.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate snapshot verify monday.snapshot --cluster cluster.toml --cluster-id $ID
  quorate snapshot verify monday.snapshot --config client.toml -o json

Exits with 4 if verification fails, or if the snapshot is empty or ends too early.")]
pub struct Verify {
    /// The snapshot file
    file: PathBuf,
    /// Fail if the snapshot ends before this sequence number, e.g. the one that 'snapshot save'
    /// printed
    #[arg(long, value_name = "SEQ")]
    require_through: Option<u64>,
    /// Accept an empty snapshot, which proves nothing because anyone can create one
    #[arg(long)]
    allow_empty: bool,
    #[command(flatten)]
    offline: OfflineArgs,
}

impl Verify {
    pub fn run(&self, globals: &Globals, service: Arc<dyn RawService>) -> Result<(), Failure> {
        let mut audit = LedgerAudit::snapshot(
            &self.file,
            self.offline.genesis(globals)?,
            Arc::clone(&service),
        )?;
        let mut totals = Totals::default();
        verify_all(&mut audit, |event, _| {
            totals.count(event);
            Ok(())
        })?;
        let through = self.require_through.map(Seq);
        let requirements =
            Requirements { through, allow_empty: self.allow_empty, ..Requirements::default() };
        let report = totals.report(&audit, &*service, &requirements)?;
        requirements.check(&audit, now()..=now())?;
        globals.output().show(&signed(report, &audit, &requirements))
    }
}
