//! The file of a replica's first voting key.
//!
//! The first start copies the key into the log, and deletes the file. So a replica that lost its disk
//! cannot vote with that key again (EP-2).

use crate::NodeError;
use rustix::fs::Access;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The path of the key file.
pub(super) struct FirstKey(pub(super) PathBuf);

impl FirstKey {
    /// Checks that the replica may start with an empty data directory. The file tells its first start
    /// from a lost disk.
    pub(super) fn check_empty_start(&self, exists: bool, recover: bool) -> Result<(), NodeError> {
        match (exists, recover) {
            (false, false) => Err(NodeError::NoVotingKey),
            (false, true) => {
                tracing::warn!(
                    "the data directory is empty, but this replica ran before: recovering with a new \
                     voting key. If a volume is not mounted, stop the node and mount it"
                );
                Ok(())
            }
            (true, true) if rustix::fs::access(self.directory(), Access::WRITE_OK).is_err() => {
                Err(NodeError::PermanentFirstKey(self.0.clone()))
            }
            (true, _) => Ok(()),
        }
    }

    fn directory(&self) -> &Path {
        self.0.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
    }

    /// Deletes the file. Call this when the key is on disk in the log.
    pub(super) fn erase(&self) {
        // After a power failure, the file must not be there again.
        let sync = || fs::File::open(self.directory())?.sync_all();
        match fs::remove_file(&self.0).and_then(|()| sync()) {
            Ok(()) => tracing::info!(
                path = %self.0.display(),
                "deleted the key file of the first start: the data directory has the voting key"
            ),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(
                path = %self.0.display(), %error,
                "cannot delete the first voting key: delete it yourself, also from backups. A replica \
                 that lost its disk could vote with it again"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_that_cannot_be_deleted_is_refused_only_with_recover() {
        let key = FirstKey("/dev/null/keys/replica.key".into());
        assert!(key.check_empty_start(true, false).is_ok());
        assert!(matches!(key.check_empty_start(true, true), Err(NodeError::PermanentFirstKey(_))));
    }
}
