//! `quorate snapshot save --from-data`: saves the disk of a stopped replica.

use crate::Failure;
use crate::output::Output;
use quorate_core::crypto::ClusterId;
use quorate_ledger::LedgerRecord;
use quorate_ledger::format::{Condition, DiskLabel, Writer};
use quorate_ledger::restore::InputFile;
use quorate_message::EpochProof;
use quorate_replica::{DiskSnapshot, has_voting_key};
use quorate_storage::{Archive, Inspected, StorageError};
use serde_json::json;
use std::path::Path;

pub(super) fn save(
    data: &Path,
    path: &Path,
    proofs_from: Option<&Path>,
    output: Output,
) -> Result<(), Failure> {
    require_new_file(data, path)?;
    let Inspected { identity, log, states, epoch_proofs, is_rolled_back } = inspect(data)?;
    let condition = match &log {
        _ if is_rolled_back => Condition::RolledBack,
        Ok(records) if has_voting_key(records) => Condition::Voting,
        Ok(_) => Condition::NoVotingKey,
        Err(_) => Condition::DamagedLog,
    };
    let foreign = proofs_from.map(|path| read_epoch_proofs(path, identity.cluster)).transpose()?;
    let (records, archive) = (log.unwrap_or_default(), Archive::inspect(data));
    let disk =
        DiskSnapshot::new(records, epoch_proofs, states, foreign.unwrap_or_default(), archive);
    let disk = disk.map_err(|error| unusable(data, &error))?;
    warn(&disk, condition);
    let label = DiskLabel { replica: identity.replica, condition };
    let written = quorate_durable::replace_private(path, |out| {
        let bar = indicatif::ProgressBar::new_spinner();
        let mut writer = Writer::for_disk(bar.wrap_write(out), identity.cluster, label)?;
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
        "Saved replica {replica} of cluster {} to {file}: epoch {}, {state}, {} decided and {} prepared batches.\n\
         One disk may lack acknowledged writes. Save all surviving disks, and pass all files to \
         'quorate init --restore'.\n",
        identity.cluster.0.short(),
        disk.epoch(),
        disk.decided(),
        disk.prepared()
    );
    let json = json!({
        "cluster": identity.cluster.0.to_string(),
        "replica": replica.0,
        "epoch": disk.epoch(),
        "checkpoint": stable.0,
        "decided": disk.decided(),
        "prepared": disk.prepared(),
        "rolled_back": is_rolled_back,
        "has_state": !disk.lacks_state(),
        "counts": condition == Condition::Voting,
    });
    output.print(&text, &json)
}

/// A disk may be stale or empty, so it must not replace a backup. And it may be the last one, so it must not change.
fn require_new_file(data: &Path, path: &Path) -> Result<(), Failure> {
    let directory = path.parent().map(|parent| Path::new(".").join(parent));
    let directory = directory.and_then(|directory| directory.canonicalize().ok());
    let problem =
        if directory.zip(data.canonicalize().ok()).is_some_and(|(it, data)| it.starts_with(data)) {
            "is in the data directory, which must not change: choose another directory"
        } else if path.symlink_metadata().is_ok() {
            "exists, and the snapshot of a disk may have less: choose another name"
        } else {
            return Ok(());
        };
    Err(Failure::usage(format!("{} {problem}", path.display())))
}

/// The epoch proofs in a snapshot. The restore verifies them.
fn read_epoch_proofs(path: &Path, cluster: ClusterId) -> Result<Vec<EpochProof>, Failure> {
    let (mut file, mut proofs) = (InputFile::open(path, cluster)?, Vec::new());
    while let Some(record) = file.read()? {
        if let LedgerRecord::Epoch(proof) = record {
            proofs.push(proof);
        }
    }
    Ok(proofs)
}

fn warn(disk: &DiskSnapshot, condition: Condition) {
    match condition {
        Condition::RolledBack => {
            note!(
                "WARNING: this directory lost data or is an old copy, so it does not count as a surviving disk"
            );
        }
        Condition::NoVotingKey => {
            note!(
                "WARNING: this replica was still recovering or joining, so it does not count as a surviving disk"
            );
        }
        Condition::DamagedLog => {
            note!(
                "WARNING: the log is damaged, so the file has only the state and the archive, and does not count as a surviving disk"
            );
        }
        Condition::Voting => {}
    }
    if disk.lacks_state() {
        note!(
            "WARNING: this replica had lost its latest state, or was still fetching it. 'quorate snapshot verify' \
             may refuse the file, but the restore needs it: add the other disks and a backup, too"
        );
    }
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
        "cannot save {} ({problem}): keep the directory as it is, and use the other disks and your backups; \
         if only states.redb is damaged, save a copy of the directory without that file",
        data.display()
    ))
}
