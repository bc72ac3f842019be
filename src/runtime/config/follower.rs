//! Saves verified epoch proofs in `cluster.toml`, so that the next process starts in the latest
//! epoch (EP-9).

use super::ClusterFile;
use quorate_core::crypto::ClusterId;
use quorate_message::{ActiveEpoch, EpochProof, Member};
use quorate_os::durable::{self, OtherOwner};
use rustix::fs::OFlags;
use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Attempts to take the lock that another writer holds, and the pause after each.
const LOCK_ATTEMPTS: usize = 50;
const LOCK_PAUSE: Duration = Duration::from_millis(10);

/// The cluster file could not be updated. Running processes are not affected.
#[derive(Debug, thiserror::Error)]
#[error(
    "the members have changed, but {path} cannot be updated ({error}): replace it with a \
     current one of your party, or the next start relies on the previous members"
)]
pub struct FollowError {
    path: PathBuf,
    error: InstallError,
}

/// Why a cluster file does not take epoch proofs.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    #[error("it belongs to cluster {}", .0.0.short())]
    OtherCluster(ClusterId),
    #[error("it proves other epochs, so a quorum of earlier replicas has signed two histories")]
    Fork,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Writes the proofs of later epochs to a cluster file, which several processes may share.
#[derive(Clone, Debug)]
pub struct FileFollower {
    path: PathBuf,
    /// The latest epoch in the file, as far as this process knows.
    known: Arc<ActiveEpoch>,
}

impl FileFollower {
    pub fn new(path: &Path, known: Arc<ActiveEpoch>) -> FileFollower {
        // The process may change its working directory.
        FileFollower { path: std::path::absolute(path).unwrap_or_else(|_| path.into()), known }
    }

    /// Saves the proofs from epoch 1 to a verified epoch, if it is a later one.
    ///
    /// A file may be read-only on purpose, so a failure counts only if the members or their
    /// addresses have changed.
    pub fn follow(
        &mut self,
        epoch: &Arc<ActiveEpoch>,
        epoch_proofs: Vec<EpochProof>,
    ) -> Result<(), FollowError> {
        if epoch.number() <= self.known.number() {
            return Ok(());
        }
        let [before, now] =
            [&self.known, epoch].map(|epoch| epoch.members.iter().map(Member::contact));
        let has_same_members = before.eq(now);
        match install_epochs(&self.path, epoch.cluster(), epoch_proofs) {
            // An operator may have put another file there, for the next start.
            Ok(()) | Err(InstallError::OtherCluster(_)) => self.known = Arc::clone(epoch),
            Err(InstallError::Io(_)) if has_same_members => {}
            Err(error) => return Err(FollowError { path: self.path.clone(), error }),
        }
        Ok(())
    }
}

/// Adds verified epoch proofs, from epoch 1 on, to an existing cluster file. The file never loses
/// or changes an epoch, and keeps its addresses.
pub fn install_epochs(
    path: &Path,
    cluster: ClusterId,
    epoch_proofs: Vec<EpochProof>,
) -> Result<(), InstallError> {
    // If the path is a symbolic link, we replace its target, so that the link stays a link.
    let path = path.canonicalize()?;
    let load_if_older = || {
        let current = ClusterFile::load(&path).map_err(io::Error::other)?;
        if current.id() != cluster {
            return Err(InstallError::OtherCluster(current.id()));
        }
        current.require_same_history(&epoch_proofs)?;
        Ok((current.epoch_proofs.len() < epoch_proofs.len()).then_some(current))
    };
    if load_if_older()?.is_none() {
        return Ok(());
    }
    // A rename would ignore that the file is read-only.
    let owner = OpenOptions::new().write(true).open(&path)?.metadata()?.uid();
    let _lock = lock(&path, owner)?;
    let Some(current) = load_if_older()? else { return Ok(()) };
    let text = ClusterFile { epoch_proofs, ..current }.to_text();
    Ok(durable::replace(&path, text.as_bytes(), OtherOwner::Refused)?)
}

impl ClusterFile {
    /// Requires that the file and these proofs agree on all epochs that both have.
    pub fn require_same_history(&self, proofs: &[EpochProof]) -> Result<(), InstallError> {
        let mut both = self.epoch_proofs.iter().zip(proofs);
        let is_same = both.all(|(saved, given)| saved.has_checkpoint(&given.certificate));
        if is_same { Ok(()) } else { Err(InstallError::Fork) }
    }
}

/// Excludes other writers, by a private file beside the cluster file. Any user could lock a public
/// one for good.
fn lock(path: &Path, owner: u32) -> io::Result<File> {
    let path = path.with_extension("lock");
    let mut options = OpenOptions::new();
    options.append(true).mode(0o600).custom_flags(OFlags::NOFOLLOW.bits().cast_signed());
    let lock = match options.clone().create_new(true).open(&path) {
        // Root may update the file of another user. It gives away only a lock that it has just
        // created.
        Ok(new) => fchown(&new, Some(owner), None).map(|()| new).inspect_err(|_| {
            // The owner of the cluster file could not open a lock that still belongs to us.
            let _ = std::fs::remove_file(&path);
        })?,
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => options.open(&path)?,
        Err(error) => return Err(error),
    };
    for _ in 0..LOCK_ATTEMPTS {
        match lock.try_lock() {
            Ok(()) => return Ok(lock),
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_PAUSE),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    Err(io::Error::other("another process has locked it"))
}
