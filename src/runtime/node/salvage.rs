//! Saves the disk of a stopped replica as a snapshot, after the loss of a quorum.

use quorate_core::crypto::ClusterId;
use quorate_core::types::{Digest, ReplicaId, Seq};
use quorate_ledger::format::{Condition, DiskLabel, Writer};
use quorate_ledger::restore::InputFile;
use quorate_ledger::{FileError, LedgerRecord};
use quorate_message::EpochProof;
use quorate_replica::{DiskError, DiskSnapshot};
use quorate_storage::{Inspected, StorageError};
use std::io;
use std::path::{Path, PathBuf};

/// What the snapshot of a disk contains.
#[derive(serde::Serialize)]
pub struct SavedDisk {
    pub cluster: Digest,
    pub replica: ReplicaId,
    pub epoch: usize,
    /// The checkpoint of the saved state; 0 if there is none.
    pub checkpoint: Seq,
    pub decided: usize,
    pub prepared: usize,
    pub has_state: bool,
    #[serde(skip)]
    pub condition: Condition,
    rolled_back: bool,
    /// Whether a restore counts it as a surviving disk.
    counts: bool,
}

/// Why a disk was not saved.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    #[error("{0} is in the data directory, which must not change: choose another directory")]
    InDataDirectory(PathBuf),
    #[error("{0} exists, and the snapshot of a disk may have less: choose another name")]
    Exists(PathBuf),
    #[error(
        "{0} is not the data directory of a replica, or has lost log/manifest: pass the `data` of the \
         replica's configuration"
    )]
    NoData(PathBuf),
    #[error(
        "{data} is in use by {holder}: stop the replica first, or omit --from-data to save a running cluster"
    )]
    InUse { data: PathBuf, holder: String },
    #[error("cannot read {path} ({error}): run this command as the user of the replica")]
    NotPermitted { path: PathBuf, error: io::Error },
    #[error(
        "cannot save {data} ({problem}): keep the directory as it is, and use the other disks and your \
         backups"
    )]
    Unusable { data: PathBuf, problem: String },
    #[error(
        "cannot save {0}, because the proof of its epoch is missing in links/: save another disk first, \
         and pass that file with --epoch-proofs"
    )]
    NoEpochProof(PathBuf),
    #[error("cannot write {path} ({error}): check the path, the permissions and the free space")]
    Write { path: PathBuf, error: io::Error },
    #[error(transparent)]
    Storage(StorageError),
    #[error(transparent)]
    EpochProofs(#[from] FileError),
}

/// Saves the directory `data` to a new file, without changing the directory. `proofs_from` is
/// another disk's snapshot, with epoch proofs that this disk lacks.
pub fn save_disk(
    data: &Path,
    path: &Path,
    proofs_from: Option<&Path>,
) -> Result<SavedDisk, SalvageError> {
    require_new_file(data, path)?;
    let Inspected { identity, log, archive, has_voting_key, states, epoch_proofs, is_rolled_back } =
        inspect(data)?;
    let condition = match &log {
        _ if is_rolled_back => Condition::RolledBack,
        Ok(_) if has_voting_key => Condition::Voting,
        Ok(_) => Condition::NoVotingKey,
        Err(_) => Condition::DamagedLog,
    };
    let foreign = proofs_from.map(|path| read_epoch_proofs(path, identity.cluster)).transpose()?;
    let records = log.unwrap_or_default();
    let disk =
        DiskSnapshot::new(records, epoch_proofs, states, foreign.unwrap_or_default(), archive)
            .map_err(|error| match error {
                DiskError::NoEpochProof => SalvageError::NoEpochProof(data.into()),
                other => SalvageError::Unusable { data: data.into(), problem: other.to_string() },
            })?;
    let label = DiskLabel { replica: identity.replica, condition };
    let written = quorate_os::durable::replace_private(path, |out| {
        let mut writer = Writer::for_disk(out, identity.cluster, label)?;
        disk.records().try_for_each(|record| writer.write(&record))?;
        writer.finish().map(drop)
    });
    written.map_err(|error| SalvageError::Write { path: path.into(), error })?;
    Ok(SavedDisk {
        cluster: identity.cluster.0,
        replica: identity.replica,
        epoch: disk.epoch(),
        checkpoint: disk.stable(),
        decided: disk.decided(),
        prepared: disk.prepared(),
        has_state: !disk.lacks_state(),
        condition,
        rolled_back: is_rolled_back,
        counts: condition == Condition::Voting,
    })
}

/// A disk may be stale or empty, so it must not replace a backup. And it may be the last one, so it
/// must not change.
fn require_new_file(data: &Path, path: &Path) -> Result<(), SalvageError> {
    let directory = path.parent().map(|parent| Path::new(".").join(parent));
    let directory = directory.and_then(|directory| directory.canonicalize().ok());
    if directory.zip(data.canonicalize().ok()).is_some_and(|(path, data)| path.starts_with(data)) {
        Err(SalvageError::InDataDirectory(path.into()))
    } else if path.symlink_metadata().is_ok() {
        Err(SalvageError::Exists(path.into()))
    } else {
        Ok(())
    }
}

/// The epoch proofs in a snapshot. The restore verifies them.
fn read_epoch_proofs(path: &Path, cluster: ClusterId) -> Result<Vec<EpochProof>, FileError> {
    let mut file = InputFile::open(path, cluster)?;
    let mut proofs = Vec::new();
    while let Some(record) = file.read()? {
        if let LedgerRecord::Epoch(proof) = record {
            proofs.push(proof);
        }
    }
    Ok(proofs)
}

/// The advice of storage errors is for a cluster that still has its quorum, so it is left out.
fn inspect(data: &Path) -> Result<Inspected, SalvageError> {
    let problem = match quorate_storage::inspect(data) {
        Ok(inspected) => return inspected.ok_or_else(|| SalvageError::NoData(data.into())),
        Err(StorageError::InUse { holder, .. }) => {
            return Err(SalvageError::InUse { data: data.into(), holder });
        }
        Err(StorageError::NotPermitted { path, error }) => {
            return Err(SalvageError::NotPermitted { path, error });
        }
        Err(StorageError::Damaged { path, offset, what }) => {
            format!("{} is damaged at byte {offset}: {what}", path.display())
        }
        Err(StorageError::Missing { path, why }) => format!("{} is missing: {why}", path.display()),
        Err(other) => return Err(SalvageError::Storage(other)),
    };
    Err(SalvageError::Unusable { data: data.into(), problem })
}
