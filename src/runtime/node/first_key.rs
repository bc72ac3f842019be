//! The file of a replica's first voting key.
//!
//! The first start copies the key into the data directory, and deletes the file. So a replica that
//! lost its disk cannot vote with that key again (EP-2). While the file remains, the replica does
//! not vote at all.
//!
//! Without that file, an empty data directory means either a lost disk or a volume that is not
//! mounted. Only a person can tell, and permits one recovery with a file in that directory.

use crate::NodeError;
use quorate_os::durable::{self, Access};
use quorate_replica::RawDisk;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

const PERMIT: &str = "may-recover";

/// Permits the replica with this data directory to recover at its next start. Returns false if the
/// directory still has the replica's keys.
pub fn permit_recovery(data: &Path) -> io::Result<bool> {
    if data.join(quorate_storage::KEY_FILE).exists() {
        return Ok(false);
    }
    durable::create_dir_all(data, Access::Private)?;

    // The caller may be root, so we never open an existing name, which could be a planted link.
    match fs::File::create_new(data.join(PERMIT)) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => Ok(true),
    }
}

pub(super) struct FirstKey {
    path: PathBuf,
    permit: PathBuf,
}

impl FirstKey {
    pub(super) fn new(path: PathBuf, data: &Path) -> FirstKey {
        FirstKey { path, permit: data.join(PERMIT) }
    }

    pub(super) fn is_recovery_permitted(&self) -> bool {
        self.permit.is_file()
    }

    /// Checks that the replica may start with this disk. If it has no keys, the file tells the
    /// first start from a lost disk. So `--recover` requires that the file can be deleted, and does
    /// not come back.
    pub(super) fn check(
        &self,
        disk: &RawDisk,
        exists: bool,
        recover: bool,
    ) -> Result<(), NodeError> {
        if disk.keys.is_some() {
            // A crash may have come before the deletion, but not after a vote.
            let has_voted = !disk.records.is_empty();
            if exists && recover && has_voted {
                return Err(NodeError::PermanentFirstKey(self.path.clone()));
            }
            return Ok(());
        }
        match (exists, recover) {
            (false, false) => Err(NodeError::NoVotingKey),
            (false, true) => {
                tracing::warn!(
                    "the data directory is empty, but this replica ran before: recovering with a new \
                     voting key"
                );
                Ok(())
            }
            (true, true) if !self.can_be_deleted() => {
                Err(NodeError::PermanentFirstKey(self.path.clone()))
            }
            (true, _) => Ok(()),
        }
    }

    /// Renames the file and back, which fails like its deletion, e.g. for a mounted file.
    fn can_be_deleted(&self) -> bool {
        let other = self.probe();
        fs::rename(&self.path, &other).and_then(|()| fs::rename(&other, &self.path)).is_ok()
    }

    fn probe(&self) -> PathBuf {
        self.path.with_extension("probe")
    }

    /// Deletes the file, and any permit to recover. Call this when the data directory has the key,
    /// and before the first vote.
    pub(super) fn erase(self) -> Result<(), NodeError> {
        drop(durable::remove(&self.permit));

        // A crash may have left the secret under its other name.
        drop(fs::remove_file(self.probe()));

        // On a read-only file system, even the deletion of a missing file fails.
        if let Ok(false) = self.path.try_exists() {
            return Ok(());
        }
        if let Err(error) = durable::remove(&self.path) {
            return Err(NodeError::FirstKeyRemains { path: self.path, error });
        }
        tracing::info!(
            path = %self.path.display(),
            "deleted the key file of the first start: the data directory has the voting key"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::crypto::VotingSecret;
    use quorate_core::types::{Epoch, Seq, View};
    use quorate_replica::{Record, StoredKeys};

    #[test]
    fn key_that_cannot_be_deleted_is_not_even_copied_with_recover() {
        let key = FirstKey::new("/dev/null/keys/replica.key".into(), Path::new("data"));
        assert!(key.check(&RawDisk::default(), true, false).is_ok());
        assert!(matches!(
            key.check(&RawDisk::default(), true, true),
            Err(NodeError::PermanentFirstKey(_))
        ));
    }

    #[test]
    fn key_that_comes_back_after_a_vote_is_refused_with_recover() {
        let key = FirstKey::new("replica.key".into(), Path::new("data"));
        let keys =
            StoredKeys { epoch: Epoch::FIRST, current: None, next: VotingSecret::new(|| [1; 32]) };
        let mut disk = RawDisk { keys: Some(keys), ..RawDisk::default() };
        assert!(key.check(&disk, true, true).is_ok());
        disk.records.push(Record::Reserved(View(0), Seq(64)));
        assert!(matches!(key.check(&disk, true, true), Err(NodeError::PermanentFirstKey(_))));
        assert!(key.check(&disk, false, true).is_ok());
    }
}
