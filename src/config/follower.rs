//! Keeps `cluster.toml` current, so that a new process finds the cluster after its members have changed.
//!
//! The entries only say where to look. A new process still verifies all epoch proofs from the genesis on.

use super::{ClusterFile, regular};
use quorate_message::{ActiveEpoch, Configuration};
use quorate_net::Listed;
use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Attempts to take the lock that another writer holds, and the pause after each.
const LOCK_ATTEMPTS: usize = 50;
const LOCK_PAUSE: Duration = Duration::from_millis(10);

/// The cluster file could not be updated. Running processes are not affected.
#[derive(Debug, thiserror::Error)]
#[error(
    "the members have changed, but {path} cannot be updated ({error}): replace it with the \
     cluster.toml of a replica, or a restart may not find the cluster"
)]
pub struct FollowError {
    path: PathBuf,
    error: io::Error,
}

/// Writes the members of later epochs to a cluster file, which several processes may share.
#[derive(Clone, Debug)]
pub struct FileFollower {
    path: PathBuf,
    /// The content, as far as this process knows.
    known: ClusterFile,
}

impl FileFollower {
    pub fn new(path: &Path, known: ClusterFile) -> FileFollower {
        // The process may change its working directory.
        FileFollower { path: std::path::absolute(path).unwrap_or_else(|_| path.into()), known }
    }

    /// Records the members of a verified epoch. Touches the disk only if their keys or addresses have changed.
    pub fn follow(&mut self, epoch: &ActiveEpoch) -> Result<(), FollowError> {
        let Some(updated) = with_members(&self.known, epoch) else { return Ok(()) };
        self.write(epoch).map_err(|error| FollowError { path: self.path.clone(), error })?;
        self.known = updated;
        Ok(())
    }

    fn write(&self, epoch: &ActiveEpoch) -> io::Result<()> {
        // A link must stay a link.
        let path = self.path.canonicalize()?;
        let _lock = lock(path.parent().unwrap_or(&path))?;
        // Another process may have written a later epoch, or an operator another file.
        let current = ClusterFile::load(&path).map_err(io::Error::other)?;
        let updated = with_members(&current, epoch).filter(|_| current.id() == self.known.id());
        let Some(updated) = updated else { return Ok(()) };
        // A rename would ignore that the file is read-only.
        OpenOptions::new().write(true).open(&path)?;
        let text = updated.to_text();
        // The cluster accepts some addresses that the file does not. These must not prevent a restart.
        ClusterFile::parse(&path, &text).map_err(io::Error::other)?;
        regular::replace(&path, text.as_bytes(), regular::OtherOwner::Refused)
    }
}

/// The file with these members. None if it lists them already, or those of a later epoch.
fn with_members(file: &ClusterFile, current: &Configuration) -> Option<ClusterFile> {
    if current.epoch <= file.epoch {
        return None;
    }
    let mut updated = ClusterFile { joined: Vec::new(), epoch: current.epoch, ..file.clone() };
    for member in &*current.members {
        let address = String::from_utf8_lossy(&member.address).into_owned();
        let first = updated.replicas.get_mut(usize::from(member.id.0));
        match first.filter(|first| first.tls_key == member.identity) {
            Some(_) if address.is_empty() => {}
            Some(first) => first.address = address,
            None => updated.joined.push((member.id, Listed { address, tls_key: member.identity })),
        }
    }
    (updated.replicas != file.replicas || updated.joined != file.joined).then_some(updated)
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
