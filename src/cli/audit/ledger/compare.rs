//! `quorate ledger compare`: finds a fork, and the replicas that signed both sides.

use crate::audit::offline::{OfflineArgs, progress_bar};
use crate::globals::Globals;
use crate::{Failure, files};
use clap::Args;
use quorate_admin::audit::{ComparisonVerdict, judge};
use quorate_admin::evidence;
use quorate_ledger::{LedgerAudit, LedgerComparison, compare};
use quorate_os::durable::{Access, create_dir_all};
use quorate_receipt::ProvedConflict;
use quorate_state::RawService;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Check that two ledgers have the same history
///
/// Two ledgers of the same cluster can contradict each other only if more replicas are faulty than
/// the cluster tolerates. In that case, the command reports the first batch that differs, and names
/// the replicas that signed both histories. It names a replica only if it has evidence that
/// 'quorate evidence verify' accepts.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate ledger compare ours theirs --cluster cluster.toml --cluster-id $ID
  quorate ledger compare ours theirs --config client.toml --evidence-dir fork

Exits with 4 if there is a fork or a ledger is invalid, and with 1 if some batches cannot be compared.")]
pub struct Compare {
    /// The directory of the first ledger
    first: PathBuf,
    /// The directory of the second ledger
    second: PathBuf,
    /// Write the evidence into this directory, one new file for each replica
    #[arg(long, value_name = "DIR")]
    evidence_dir: Option<PathBuf>,
    #[command(flatten)]
    offline: OfflineArgs,
}

impl Compare {
    pub fn run(&self, globals: &Globals, service: Arc<dyn RawService>) -> Result<(), Failure> {
        let genesis = self.offline.genesis(globals)?;
        let open = |path| LedgerAudit::ledger(path, Arc::clone(&genesis), Arc::clone(&service));
        let mut first = open(&self.first)?;
        let mut second = open(&self.second)?;
        let bar = progress_bar(first.total_bytes().saturating_add(second.total_bytes()));
        let mut comparison = compare([&mut first, &mut second], |bytes| bar.set_position(bytes));
        drop(bar);
        let (verdict, report) = judge(&mut comparison, [&first, &second], genesis)?;
        globals.output().show(&report)?;
        let result = match verdict {
            ComparisonVerdict::Same => Ok(()),
            ComparisonVerdict::Partial => Err(Failure::refused(
                "some batches before a gap may be of another history, because the other ledger lacks \
                 them: compare with a ledger that has them",
            )),
            ComparisonVerdict::Forked(conflicts) => self.report_fork(&comparison, &conflicts),
        };
        result.map_err(Failure::beside_answer)
    }

    fn report_fork(
        &self,
        comparison: &LedgerComparison,
        conflicts: &[ProvedConflict],
    ) -> Result<(), Failure> {
        for error in &comparison.errors {
            note!("quorate: warning: a ledger is invalid: {error}");
        }
        if let Some(directory) = &self.evidence_dir {
            save(directory, comparison)?;
        }
        let conflicts: Vec<String> = conflicts.iter().map(evidence::describe).collect();
        let evidence = match (&self.evidence_dir, conflicts.join("; ")) {
            (_, none) if none.is_empty() => "the ledgers have no conflicting signatures".to_owned(),
            (Some(directory), all) => format!("{all}; the evidence is in {}", directory.display()),
            (None, all) => format!("{all}; save the evidence with --evidence-dir DIR"),
        };
        Err(Failure::not_verified(format!(
            "the history has a fork, so more than f replicas are faulty: {evidence}"
        )))
    }
}

fn save(directory: &Path, comparison: &LedgerComparison) -> Result<(), Failure> {
    create_dir_all(directory, Access::Public).map_err(|error| {
        let directory = directory.display();
        Failure::local(format!("cannot create {directory} ({error}): check the permissions"))
    })?;
    comparison.evidence.iter().try_for_each(|(replica, record)| {
        files::write_new(&directory.join(format!("replica-{replica}.evidence")), &record.to_bytes())
    })
}
