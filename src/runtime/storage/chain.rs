//! The epoch proofs, one file for each. They are never deleted.

use super::error::StorageError;
use super::file_system::FileSystem;
use crate::health::{FileKind, Health};
use crate::reading::{self, Pace};
use crate::small_file;
use quorate_core::sync::Mutex;
use quorate_core::types::Epoch;
use quorate_message::EpochProof;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The directory of the epoch proofs.
pub(super) const EPOCH_PROOFS: &str = "links";

const MAGIC: &[u8; 8] = b"QUORLNK\0";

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
    health: Health,
    /// The proofs on disk. Whoever writes a file holds this lock.
    written: Mutex<BTreeMap<Epoch, EpochProof>>,
}

impl Chain {
    /// Opens or creates the directory, and reads the epoch proofs up to the first one that is
    /// damaged or missing.
    pub(super) fn open(
        files: Arc<dyn FileSystem>,
        directory: PathBuf,
        health: Health,
    ) -> Result<(Chain, Vec<EpochProof>), StorageError> {
        super::ensure_directory(&*files, &directory)?;
        let chain = Chain { files, directory, health, written: Mutex::default() };
        let mut epoch_proofs = Vec::new();
        while let Some(epoch_proof) = chain.read(Epoch(epoch_proofs.len() as u64 + 1))? {
            epoch_proofs.push(epoch_proof);
        }
        chain.written.lock().extend((1..).map(Epoch).zip(epoch_proofs.iter().cloned()));

        // The previous process may have ended before its sync, or because the sync failed. A power
        // failure would then still remove the last file. After a failure, another sync may succeed
        // without storing anything, so the file is written again.
        if let Some(last) = epoch_proofs.last() {
            chain.write(Epoch(epoch_proofs.len() as u64), last)?;
        }
        Ok((chain, epoch_proofs))
    }

    /// The file of the epoch proof with which an epoch begins.
    pub(super) fn path(&self, epoch: Epoch) -> PathBuf {
        self.directory.join(file_name(epoch))
    }

    fn read(&self, epoch: Epoch) -> Result<Option<EpochProof>, StorageError> {
        let path = self.path(epoch);
        let Some(bytes) = small_file::read(&*self.files, &path)? else { return Ok(None) };
        let decoded = small_file::decode::<(Epoch, EpochProof)>(MAGIC, &bytes, &path).ok();
        Ok(decoded.filter(|(found, _)| *found == epoch).map(|(_, epoch_proof)| epoch_proof))
    }

    /// Writes the epoch proof with which an epoch begins, durably. An existing file is replaced.
    pub(super) fn write(&self, epoch: Epoch, epoch_proof: &EpochProof) -> Result<(), StorageError> {
        let mut written = self.written.lock();
        self.replace(epoch, epoch_proof)?;
        written.insert(epoch, epoch_proof.clone());
        Ok(())
    }

    fn replace(&self, epoch: Epoch, epoch_proof: &EpochProof) -> Result<(), StorageError> {
        small_file::replace(&*self.files, &self.path(epoch), &encode(epoch, epoch_proof)).map(drop)
    }

    /// Compares the files with the proofs in memory, and replaces those that differ (ST-13).
    pub(super) fn check_and_repair(
        &self,
        pace: Pace,
        on_failed_write: impl FnOnce(StorageError),
    ) -> Result<(), StorageError> {
        let expected = self.written.lock().clone();
        let mut differing = Vec::new();
        let checked = reading::check_each(&expected, |(&epoch, epoch_proof)| {
            let found = reading::read_uncached(&*self.files, &self.path(epoch), pace)?;
            if found.as_deref() != Some(&encode(epoch, epoch_proof)) {
                differing.push(epoch);
            }
            Ok(())
        });

        // The replica may have replaced a proof while we read.
        let written = self.written.lock();
        differing.retain(|epoch| written[epoch] == expected[epoch]);
        let repaired = differing.into_iter().try_for_each(|epoch| {
            self.health.report_damage(FileKind::EpochProofs, &self.path(epoch));
            super::ensure_directory(&*self.files, &self.directory)?;
            self.replace(epoch, &written[&epoch])
        });
        match repaired {
            Ok(()) => self.health.report_intact(FileKind::EpochProofs),
            Err(error) => on_failed_write(error),
        }
        checked
    }
}

fn encode(epoch: Epoch, epoch_proof: &EpochProof) -> Vec<u8> {
    small_file::encode(MAGIC, &(epoch, epoch_proof)).to_vec()
}
