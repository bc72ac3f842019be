//! The storage, as a step sees it.

use quorate_core::types::{Epoch, Seq};
use quorate_message::EpochProof;
use quorate_replica::{ArchiveRead, Compaction, DeferredAnswer, Durable, Record, Save, StoredKeys};
use quorate_storage::{Storage, StorageError};

/// [`Storage`] documents the methods. The simulator wraps it to see what becomes durable, and the
/// tests of single rules keep their records in memory.
pub trait Disk {
    fn add_epoch_proof(&mut self, epoch: Epoch, proof: &EpochProof) -> Result<(), StorageError>;
    fn append(
        &mut self,
        compaction: Option<Compaction>,
        records: &[Record],
    ) -> Result<(), StorageError>;
    fn sync(&mut self) -> Result<Durable, StorageError>;
    fn store_keys(&mut self, keys: &StoredKeys) -> Result<(), StorageError>;
    fn save(&mut self, save: Save);
    fn read_archive(&mut self, read: ArchiveRead) -> DeferredAnswer;
    fn mark_rolled_back(&mut self) -> Result<(), StorageError>;
    fn poll_repair(&mut self) -> Result<Option<Seq>, StorageError>;
}

impl Disk for Storage {
    fn add_epoch_proof(&mut self, epoch: Epoch, proof: &EpochProof) -> Result<(), StorageError> {
        Storage::add_epoch_proof(self, epoch, proof)
    }

    fn append(
        &mut self,
        compaction: Option<Compaction>,
        records: &[Record],
    ) -> Result<(), StorageError> {
        Storage::append(self, compaction, records)
    }

    fn sync(&mut self) -> Result<Durable, StorageError> {
        Storage::sync(self)
    }

    fn store_keys(&mut self, keys: &StoredKeys) -> Result<(), StorageError> {
        Storage::store_keys(self, keys)
    }

    fn save(&mut self, save: Save) {
        Storage::save(self, save);
    }

    fn read_archive(&mut self, read: ArchiveRead) -> DeferredAnswer {
        let reader = self.archive_reader();
        read.answer(move |range| reader.read(range))
    }

    fn mark_rolled_back(&mut self) -> Result<(), StorageError> {
        Storage::mark_rolled_back(self)
    }

    fn poll_repair(&mut self) -> Result<Option<Seq>, StorageError> {
        Storage::poll_repair(self)
    }
}
