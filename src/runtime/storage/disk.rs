//! The storage, as a running replica uses it.

use crate::error::IoResult;
use crate::states::Job;
use crate::{ROLLED_BACK, Storage, StorageError};
use quorate_core::types::{Epoch, Seq};
use quorate_message::EpochProof;
use quorate_replica::{ArchiveRead, Compaction, DeferredAnswer, Durable, Record, Save, StoredKeys};

/// A node uses a [`Storage`]. The simulator wraps it to see what becomes durable, and the tests of
/// single rules keep their records in memory.
pub trait Disk {
    /// Writes the epoch proof with which an epoch begins, durably.
    fn add_epoch_proof(&mut self, epoch: Epoch, proof: &EpochProof) -> Result<(), StorageError>;

    /// Queues a compaction and then records for the next [`Disk::sync`].
    fn append(
        &mut self,
        compaction: Option<Compaction>,
        records: &[Record],
    ) -> Result<(), StorageError>;

    /// Makes all queued records durable, usually with one write and one sync. Decided batches alone
    /// wait for a later call (ST-7).
    ///
    /// After [`StorageError::Full`] the records stay queued for the next call. No message that
    /// depends on them may be sent before a call succeeds. After any other error, nothing is
    /// written again.
    fn sync(&mut self) -> Result<Durable, StorageError>;

    /// Replaces the voting keys, durably. Call this after the sync of the records that come with
    /// them (ST-8).
    fn store_keys(&mut self, keys: &StoredKeys) -> Result<(), StorageError>;

    /// Queues a state for writing.
    fn save(&mut self, save: Save);

    /// Returns the answer to a follower's query, which reads the archive when it is made.
    fn read_archive(&mut self, read: ArchiveRead) -> DeferredAnswer;

    /// Marks the directory as an old copy, so that [`Storage::open`] refuses it from now on (ST-5).
    fn mark_rolled_back(&mut self) -> Result<(), StorageError>;

    /// Lets repairs proceed. Call this between steps. The first call begins the checks in the
    /// background, which would otherwise slow down the start.
    ///
    /// Returns a checkpoint if a repair of the log was queued for the next sync. The repair is
    /// complete after a compaction with a saved state at or above that checkpoint (ST-13).
    fn poll_repair(&mut self) -> Result<Option<Seq>, StorageError>;
}

impl Disk for Storage {
    fn add_epoch_proof(&mut self, epoch: Epoch, proof: &EpochProof) -> Result<(), StorageError> {
        self.chain.write(epoch, proof)
    }

    fn append(
        &mut self,
        compaction: Option<Compaction>,
        records: &[Record],
    ) -> Result<(), StorageError> {
        self.log.append(compaction.as_ref(), records)
    }

    fn sync(&mut self) -> Result<Durable, StorageError> {
        let durable = self.log.sync()?;

        // The log now has the certificate of this state, so it can replace the earlier ones (CP-8).
        if self.log.saved() > self.forgotten {
            self.forgotten = self.log.saved();
            self.state_writer.queue().push(Job::Forget(self.forgotten));
        }
        Ok(durable)
    }

    fn store_keys(&mut self, keys: &StoredKeys) -> Result<(), StorageError> {
        self.log.store_keys(keys)
    }

    fn save(&mut self, save: Save) {
        self.state_writer.queue().push(Job::Save(save));
    }

    fn read_archive(&mut self, read: ArchiveRead) -> DeferredAnswer {
        let reader = self.archive_reader();
        read.answer(move |range| reader.read(range))
    }

    fn mark_rolled_back(&mut self) -> Result<(), StorageError> {
        let path = self.directory.join(ROLLED_BACK);
        let marked =
            self.files.create(&path).and_then(|_| self.files.sync_directory(&self.directory));
        marked.or_full_or_fatal("creating", &path)
    }

    fn poll_repair(&mut self) -> Result<Option<Seq>, StorageError> {
        if !std::mem::replace(&mut self.has_begun_checks, true) {
            self.state_writer.queue().push(Job::Repair);
            self.scrubber.start();
        }
        self.log.begin_repair()
    }
}
