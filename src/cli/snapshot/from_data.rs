//! `quorate snapshot save --from-data`: saves the disk of a stopped replica.

use crate::cli::Failure;
use crate::cli::access::Output;
use quorate_config::regular;
use quorate_ledger::disk::DiskSnapshot;
use quorate_ledger::format::{Header, Kind, Writer};
use quorate_storage::{Found, Inspected, StorageError};
use serde_json::json;
use std::path::Path;

pub(super) fn save(data: &Path, path: &Path, output: Output) -> Result<(), Failure> {
    let Inspected { identity, found, is_rolled_back } = inspect(data)?;
    if is_rolled_back {
        note!(
            "WARNING: this directory lost data or is an old copy: do not count it as a current disk"
        );
    }
    let Found { records, epoch_proofs, states, .. } = found;
    let disk =
        DiskSnapshot::new(records, epoch_proofs, states).map_err(|error| unusable(data, &error))?;
    let header = Header { kind: Kind::Disk, cluster: identity.cluster };
    let written = regular::replace_private(path, |out| {
        let bar = indicatif::ProgressBar::new_spinner();
        let mut writer = Writer::new(bar.wrap_write(out), header)?;
        disk.records().try_for_each(|record| writer.write(&record))?;
        writer.finish().map(drop)
    });
    let (file, replica, stable) = (path.display(), identity.replica, disk.stable());
    written.map_err(|error| {
        Failure::local(format!(
            "cannot write {file} ({error}): check the path, the permissions and the free space"
        ))
    })?;
    let state = if stable.0 > 0 { format!("checkpoint {stable}") } else { "no checkpoint".into() };
    let text = format!(
        "Saved replica {replica} of cluster {} to {file}: {state}, and {} prepared batches.\n\
         One disk may lack acknowledged writes. Save all surviving disks, and pass all files to \
         'quorate init --restore'.\n",
        identity.cluster.0.short(),
        disk.prepared()
    );
    let json = json!({
        "cluster": identity.cluster.0.to_string(),
        "replica": replica.0,
        "checkpoint": stable.0,
        "prepared": disk.prepared(),
        "rolled_back": is_rolled_back,
    });
    output.print(&text, &json)
}

/// The advice of storage errors is for a cluster that still has its quorum, so it is left out.
fn inspect(data: &Path) -> Result<Inspected, Failure> {
    let problem = match quorate_storage::inspect(data) {
        Ok(Some(inspected)) => return Ok(inspected),
        Ok(None) => {
            return Err(Failure::local(format!(
                "{} is not the data directory of a replica: pass the `data` of its configuration",
                data.display()
            )));
        }
        Err(StorageError::InUse { holder, .. }) => {
            return Err(Failure::local(format!(
                "{} is in use by {holder}: stop the replica first, or omit --from-data to save a running cluster",
                data.display()
            )));
        }
        Err(StorageError::NotPermitted { path, error }) => {
            return Err(Failure::local(format!(
                "cannot read {} ({error}): run this command as the user of the replica",
                path.display()
            )));
        }
        Err(StorageError::Damaged { path, offset, what }) => {
            format!("{} is damaged at byte {offset}: {what}", path.display())
        }
        Err(StorageError::Missing { path, why }) => format!("{} is missing: {why}", path.display()),
        Err(StorageError::Unreadable { path, why }) => format!("{}: {why}", path.display()),
        Err(StorageError::StateLost { path, .. }) => format!("{} is damaged", path.display()),
        Err(other) => return Err(Failure::local(other)),
    };
    Err(unusable(data, &problem))
}

fn unusable(data: &Path, problem: &dyn std::fmt::Display) -> Failure {
    Failure::local(format!(
        "cannot save {} ({problem}): keep the directory as it is, and use the other disks and your backups",
        data.display()
    ))
}
