//! Saves verified epoch proofs in `cluster.toml`, so that the next process starts in the latest epoch (EP-9).

use super::{ClusterFile, regular};
use quorate_message::{ActiveEpoch, EpochProof, Member};
use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Attempts to take the lock that another writer holds, and the pause after each.
const LOCK_ATTEMPTS: usize = 50;
const LOCK_PAUSE: Duration = Duration::from_millis(10);

/// The cluster file could not be updated. Running processes are not affected.
#[derive(Debug, thiserror::Error)]
#[error(
    "the members have changed, but {path} cannot be updated ({error}): replace it with the \
     cluster.toml of a replica, or the next start relies on the previous members"
)]
pub struct FollowError {
    path: PathBuf,
    error: io::Error,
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
    /// A file may be read-only on purpose, so a failure counts only if the members or their addresses have changed.
    pub fn follow(
        &mut self,
        epoch: &Arc<ActiveEpoch>,
        epoch_proofs: Vec<EpochProof>,
    ) -> Result<(), FollowError> {
        if epoch.number() <= self.known.number() {
            return Ok(());
        }
        let [before, now] = [&self.known, epoch].map(|it| it.members.iter().map(Member::contact));
        let has_same_members = before.eq(now);
        match self.write(epoch_proofs) {
            Ok(()) => self.known = Arc::clone(epoch),
            Err(_) if has_same_members => {}
            Err(error) => return Err(FollowError { path: self.path.clone(), error }),
        }
        Ok(())
    }

    fn write(&self, epoch_proofs: Vec<EpochProof>) -> io::Result<()> {
        // A link must stay a link.
        let path = self.path.canonicalize()?;
        let _lock = lock(path.parent().unwrap_or(&path))?;
        // Another process may have written a later epoch, or an operator another file.
        let current = ClusterFile::load(&path).map_err(io::Error::other)?;
        if current.id() != self.known.cluster() || current.epoch_proofs.len() >= epoch_proofs.len()
        {
            return Ok(());
        }
        // This process may have started from an older file, and followed replicas that had left.
        let mut both = current.epoch_proofs.iter().zip(&epoch_proofs);
        if !both.all(|(saved, own)| saved.has_checkpoint(&own.certificate)) {
            return Err(io::Error::other("it proves other epochs than this process has followed"));
        }
        // A rename would ignore that the file is read-only.
        OpenOptions::new().write(true).open(&path)?;
        let text = ClusterFile { epoch_proofs, ..current }.to_text();
        regular::replace(&path, text.as_bytes(), regular::OtherOwner::Refused)
    }
}

/// Excludes other writers. It locks the directory, because the file itself is replaced.
fn lock(directory: &Path) -> io::Result<File> {
    let directory = File::open(directory)?;
    for _ in 0..LOCK_ATTEMPTS {
        match directory.try_lock() {
            Ok(()) => return Ok(directory),
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_PAUSE),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    Err(io::Error::other("another process has locked its directory"))
}
