//! Restricts a data directory to one process and one user.
//!
//! Two running copies of one replica would sign conflicting votes. The directory holds the whole
//! state, so other users must not read it.

use super::error::StorageError;
use crate::error::IoResult;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{Read, Seek, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The file's name within the data directory.
pub(crate) const LOCK: &str = "lock";

/// The user id of root.
const ROOT: u32 = 0;

/// Refuses a directory that other users can read, change or replace.
pub(super) fn require_private(directory: &Path) -> Result<(), StorageError> {
    let found = fs::metadata(directory).or_full_or_fatal("opening", directory)?;
    let path = directory.to_owned();
    let ours = rustix::process::geteuid().as_raw();
    if ![ours, ROOT].contains(&found.uid()) {
        return Err(StorageError::OtherOwner { path, owner: found.uid(), ours });
    }
    match found.mode() & 0o777 {
        mode if mode & 0o077 != 0 => Err(StorageError::OpenToOthers { path, mode }),
        _ => Ok(()),
    }
}

/// Excludes other processes from the directory. The system releases it when the process ends.
pub(super) struct Lock {
    _file: File,
}

impl Lock {
    pub(super) fn take(directory: &Path) -> Result<Lock, StorageError> {
        let path = directory.join(LOCK);
        let mut open = OpenOptions::new();
        let mut file = open
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            .open(&path)
            .or_full_or_fatal("opening", &path)?;
        require_locked(directory, &file, file.try_lock())?;
        // We write our process ID only for the error message of another process. The lock holds
        // even if this write fails.
        let _ = file.set_len(0).and_then(|()| file.rewind());
        let _ = writeln!(file, "{}", std::process::id());
        Ok(Lock { _file: file })
    }

    /// Keeps replicas out of the directory, without writing to it. None if no replica has ever used
    /// it.
    pub(super) fn share(directory: &Path) -> Result<Option<Lock>, StorageError> {
        let path = directory.join(LOCK);
        let file = match File::open(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            opened => opened.or_fatal("opening", &path)?,
        };
        require_locked(directory, &file, file.try_lock_shared())?;
        Ok(Some(Lock { _file: file }))
    }
}

fn require_locked(
    directory: &Path,
    mut file: &File,
    locked: Result<(), TryLockError>,
) -> Result<(), StorageError> {
    locked.map_err(|error| match error {
        TryLockError::WouldBlock => {
            let mut process = String::new();
            let _ = file.read_to_string(&mut process);
            let holder = match process.trim() {
                "" => "another process".to_owned(),
                process => format!("process {process}"),
            };
            StorageError::InUse { path: directory.to_owned(), holder }
        }
        TryLockError::Error(error) => StorageError::fatal("locking", &directory.join(LOCK), error),
    })
}
