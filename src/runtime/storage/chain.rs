//! The epoch proofs, one file for each. They are never deleted.

use super::error::StorageError;
use super::file_system::FileSystem;
use crate::small_file;
use quorate_core::types::Epoch;
use quorate_core::wire;
use quorate_message::EpochProof;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The directory of the epoch proofs.
pub(super) const EPOCH_PROOFS: &str = "links";

fn file_name(epoch: Epoch) -> String {
    format!("epoch-{epoch}")
}

/// Whether the replica of a data directory has begun a later epoch than this one. The replica may
/// be running.
pub fn has_epoch_ended(data: &Path, epoch: Epoch) -> bool {
    data.join(EPOCH_PROOFS).join(file_name(epoch.next())).exists()
}

/// The epoch proofs of a data directory.
pub(super) struct Chain {
    files: Arc<dyn FileSystem>,
    directory: PathBuf,
}

impl Chain {
    /// Opens or creates the directory, and reads all epoch proofs in order.
    pub(super) fn open(
        files: Arc<dyn FileSystem>,
        directory: PathBuf,
    ) -> Result<(Chain, Vec<EpochProof>), StorageError> {
        super::ensure_directory(&*files, &directory)?;
        let chain = Chain { files, directory };
        let mut epoch_proofs = Vec::new();
        while let Some(epoch_proof) = chain.read(Epoch(epoch_proofs.len() as u64 + 1))? {
            epoch_proofs.push(epoch_proof);
        }
        // The previous process may have ended before its sync, or because the sync failed. A power
        // failure would then still remove the last file. After a failure, another sync may succeed
        // without storing anything, so the file is written again.
        if let Some(last) = epoch_proofs.last() {
            chain.write(Epoch(epoch_proofs.len() as u64), last)?;
        }
        Ok((chain, epoch_proofs))
    }

    /// The file of the epoch proof with which an epoch begins.
    fn path(&self, epoch: Epoch) -> PathBuf {
        self.directory.join(file_name(epoch))
    }

    fn read(&self, epoch: Epoch) -> Result<Option<EpochProof>, StorageError> {
        let path = self.path(epoch);
        let Some(bytes) = small_file::read(&*self.files, &path)? else { return Ok(None) };
        let epoch_proof = wire::decode(&bytes, wire::MAX_BYTES).map_err(|malformed| {
            StorageError::Damaged { path, offset: 0, what: malformed.to_string() }
        })?;
        Ok(Some(epoch_proof))
    }

    /// Writes the epoch proof with which an epoch begins, durably. An existing file is replaced.
    pub(super) fn write(&self, epoch: Epoch, epoch_proof: &EpochProof) -> Result<(), StorageError> {
        small_file::replace(&*self.files, &self.path(epoch), &wire::encode(epoch_proof)).map(drop)
    }
}
