//! `quorate snapshot save --from-data`: saves the disk of a stopped replica.

use crate::Failure;
use crate::output::Output;
use indicatif::ProgressBar;
use quorate_ledger::format::Condition;
use quorate_node::internal::{SalvageError, SavedDisk, save_disk};
use std::path::Path;
use std::time::Duration;

pub(super) fn save(
    data: &Path,
    path: &Path,
    proofs_from: Option<&Path>,
    output: Output,
) -> Result<(), Failure> {
    let spinner = ProgressBar::new_spinner();
    spinner.enable_steady_tick(Duration::from_millis(200));
    let saved = save_disk(data, path, proofs_from)?;
    spinner.finish_and_clear();
    warn(&saved);
    let SavedDisk { cluster, replica, epoch, checkpoint, decided, prepared, .. } = saved;
    let cluster = cluster.short();
    let file = path.display();
    let binary = crate::binary_name();
    let state =
        if checkpoint.0 > 0 { format!("checkpoint {checkpoint}") } else { "no checkpoint".into() };
    let text = format!(
        "Saved replica {replica} of cluster {cluster} to {file}: epoch {epoch}, {state}, {decided} decided \
         and {prepared} prepared batches.\n\
         One disk may lack acknowledged writes. Save all surviving disks, and pass all files to \
         '{binary} snapshot restore'.\n"
    );
    output.print(&text, &saved)
}

fn warn(disk: &SavedDisk) {
    let cause = match disk.condition {
        Condition::RolledBack => Some("this directory lost data or is an old copy, so it"),
        Condition::NoVotingKey => Some(
            "this replica was still recovering or joining, or its file voting-keys is missing or \
             damaged, so it",
        ),
        Condition::DamagedLog => {
            Some("the log is damaged, so the file has only the state and the archive, and")
        }
        Condition::Voting => None,
    };
    if let Some(cause) = cause {
        note!("WARNING: {cause} does not count as a surviving disk");
    }
    if !disk.has_state {
        note!(
            "WARNING: this replica had lost its latest state, or was still fetching it. 'quorate snapshot verify' \
             may refuse the file, but the restore needs it: add the other disks and a backup, too"
        );
    }
}

impl From<SalvageError> for Failure {
    fn from(error: SalvageError) -> Failure {
        match error {
            SalvageError::InDataDirectory(_) | SalvageError::Exists(_) => Failure::usage(error),
            SalvageError::EpochProofs(error) => error.into(),
            _ => Failure::local(error),
        }
    }
}
