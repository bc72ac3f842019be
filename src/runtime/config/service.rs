//! The directories of a service whose configuration is read-only, so that it cannot change what
//! other processes trust.

use crate::follower::InstallError;
use crate::{ClusterFile, ConfigError, KeyFiles};
use std::io::Write;
use std::path::{Path, PathBuf};

/// By default, a process saves epoch proofs in its cluster file, and reads its keys where its
/// configuration says.
#[derive(Clone, Default, Debug)]
pub struct ServiceDirectories {
    /// The directory with the service's own copy of the cluster file, and with a replica's first
    /// voting key if `keys` is set.
    pub state: Option<PathBuf>,
    /// The directory with copies of the private keys, which a service manager keeps from other
    /// users.
    pub keys: Option<PathBuf>,
}

impl ServiceDirectories {
    /// Adds the epochs that the service has saved to the configured cluster file. Returns the
    /// result, and the path at which to save later epochs.
    pub fn follow(
        &self,
        configured: ClusterFile,
        path: &Path,
    ) -> Result<(ClusterFile, PathBuf), ConfigError> {
        let Some(state) = &self.state else { return Ok((configured, path.to_owned())) };
        let path = state.join("cluster.toml");
        Ok((refresh_copy(configured, &path)?, path))
    }

    /// Where a client finds its keys.
    pub fn client_keys(&self, configured: KeyFiles) -> KeyFiles {
        let Some(keys) = &self.keys else { return configured };
        let [key, tls_key] = [configured.key, configured.tls_key].map(|file| move_to(keys, &file));
        KeyFiles { key, tls_key, skip_permission_check: true }
    }

    /// Where a replica finds its keys. It must be able to delete its first voting key (EP-2).
    pub fn replica_keys(&self, configured: KeyFiles) -> KeyFiles {
        let files = self.client_keys(configured);
        match self.state.as_ref().filter(|_| self.keys.is_some()) {
            Some(state) => KeyFiles { key: move_to(state, &files.key), ..files },
            None => files,
        }
    }
}

fn move_to(directory: &Path, file: &Path) -> PathBuf {
    directory.join(file.file_name().unwrap_or_default())
}

/// Replaces a service's copy of a cluster file by the configured one, and returns the result.
///
/// Only the copy's later epochs stay: they are verified, while its addresses are not. A copy that
/// is damaged, or belongs to another cluster, has none. A copy of another protocol version is
/// refused: it may hold the latest epochs of a cluster that another release still serves.
pub(crate) fn refresh_copy(
    mut configured: ClusterFile,
    path: &Path,
) -> Result<ClusterFile, ConfigError> {
    let failed = |error| ConfigError::Copy { path: path.to_owned(), error };
    let copy = match ClusterFile::load(path) {
        Err(error @ ConfigError::Version { .. }) => return Err(error),
        loaded => loaded.ok().filter(|copy| copy.id() == configured.id()),
    };
    if let Some(copy) = &copy {
        copy.require_same_history(&configured.epoch_proofs).map_err(failed)?;
        if copy.epoch_proofs.len() > configured.epoch_proofs.len() {
            configured.epoch_proofs.clone_from(&copy.epoch_proofs);
        }
    }
    if copy.as_ref() != Some(&configured) {
        quorate_os::durable::replace_private(path, |out| {
            out.write_all(configured.to_text().as_bytes())
        })
        .map_err(|error| failed(InstallError::Io(error)))?;
    }
    Ok(configured)
}
