//! The voting keys, in a file that is bound to one log (ST-8).
//!
//! The log outlives many keys, so they cannot be part of it. But a key must never outlive the votes
//! that it has signed, or the replica could contradict them. So this file names the log, and says
//! how far that was synced. A start refuses a log that is missing, is another one, or ends earlier.
//!
//! That position also lets a start distinguish a log that has lost synced frames from one whose
//! last frame was torn by a crash (ST-2).
//!
//! | offset | content | written |
//! | --- | --- | --- |
//! | 0 | the latest position, and its tag | after each sync of the log, without a sync of its own |
//! | 4096 | twice: the log's id, the position at that time, and the keys | only into a new file |
//!
//! The latest position has a block to itself, so that writing it cannot harm the keys. It is never
//! ahead of the log, but may be behind after a power failure.

use super::frame::{self, LogId, Position};
use crate::error::StorageError;
use crate::file_system::{BLOCK_BYTES, FileSystem, Handle};
use crate::reading::{self, Pace};
use crate::small_file;
use bincode::{Decode, Encode};
use quorate_core::crypto::{SecretBytes, erasing_stack};
use quorate_core::sync::Mutex;
use quorate_core::wire;
use quorate_replica::StoredKeys;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The file's name within the data directory.
pub const KEY_FILE: &str = "voting-keys";

const MAGIC: &[u8; 8] = b"QUORKEY\0";

#[derive(Clone, PartialEq, Encode, Decode)]
pub(super) struct BoundKeys {
    pub(super) log: LogId,
    /// The log is on disk up to here.
    pub(super) synced: Position,
    /// None until the first start has stored them.
    pub(super) keys: Option<StoredKeys>,
}

impl BoundKeys {
    /// Reads the file of a data directory, if it exists.
    pub(super) fn read(
        files: &dyn FileSystem,
        data: &Path,
    ) -> Result<Option<BoundKeys>, StorageError> {
        let path = data.join(KEY_FILE);
        let Some(bytes) = small_file::read(files, &path)? else { return Ok(None) };
        let (first_block, rest) = bytes.split_at(BLOCK_BYTES.min(bytes.len()));
        let mut bound: BoundKeys = erasing_stack(|| small_file::decode(MAGIC, rest, &path))?;
        if let Ok((latest, tag)) = wire::decode_beginning::<(Position, u64)>(first_block)
            && tag == tag_of(&bound.log, latest)
        {
            bound.synced = bound.synced.max(latest);
        }
        Ok(Some(bound))
    }

    /// Replaces the file durably, which erases the keys that it had.
    pub(super) fn write(
        &self,
        files: &dyn FileSystem,
        data: &Path,
    ) -> Result<Box<dyn Handle>, StorageError> {
        let bytes = SecretBytes([&[0; BLOCK_BYTES][..], &self.encode()].concat());
        small_file::replace(files, &data.join(KEY_FILE), &bytes)
    }

    fn encode(&self) -> SecretBytes {
        erasing_stack(|| small_file::encode(MAGIC, self))
    }
}

fn tag_of(log: &LogId, synced: Position) -> u64 {
    frame::tag(log, synced, MAGIC)
}

/// Whether the file of a stopped replica has both copies of the keys.
pub(super) fn has_both_copies(bytes: &[u8]) -> bool {
    erasing_stack(|| bytes.get(BLOCK_BYTES..).is_some_and(small_file::has_both_copies))
}

/// The file while its log is open. The writer of the log shares it with the scrub.
pub(super) struct KeyFile {
    files: Arc<dyn FileSystem>,
    data: PathBuf,
    /// Whoever writes the file holds this lock, so a repair cannot bring back erased keys.
    written: Mutex<Written>,
}

struct Written {
    bound: BoundKeys,
    latest: Position,
    file: Box<dyn Handle>,
}

impl Written {
    fn new(files: &dyn FileSystem, data: &Path, bound: BoundKeys) -> Result<Written, StorageError> {
        Ok(Written { file: bound.write(files, data)?, latest: bound.synced, bound })
    }

    fn note_latest(&self) {
        // We ignore a failed write. The file then has an older position, which detects less data
        // loss but never refuses an intact log.
        let note = wire::encode(&(self.latest, tag_of(&self.bound.log, self.latest)));
        let _ = self.file.write_at(0, &note);
    }
}

impl KeyFile {
    pub(super) fn create(
        files: Arc<dyn FileSystem>,
        data: &Path,
        bound: BoundKeys,
    ) -> Result<KeyFile, StorageError> {
        let written = Mutex::new(Written::new(&*files, data, bound)?);
        Ok(KeyFile { files, data: data.to_owned(), written })
    }

    pub(super) fn path(&self) -> PathBuf {
        self.data.join(KEY_FILE)
    }

    pub(super) fn replace(&self, keys: &StoredKeys, synced: Position) -> Result<(), StorageError> {
        let mut written = self.written.lock();
        let bound = BoundKeys { log: written.bound.log, synced, keys: Some(keys.clone()) };
        *written = Written::new(&*self.files, &self.data, bound)?;
        Ok(())
    }

    pub(super) fn note_synced(&self, synced: Position) {
        let mut written = self.written.lock();
        written.latest = synced;
        written.note_latest();
    }

    /// Compares the file with the keys in memory.
    pub(super) fn is_intact(&self, pace: Pace) -> Result<bool, StorageError> {
        let expected = self.written.lock().bound.clone();
        let found = reading::read_uncached(&*self.files, &self.path(), pace)?.unwrap_or_default();
        let written = self.written.lock();

        // The latest position may change while we read the file, so we write it again instead of
        // checking it.
        written.note_latest();
        let was_replaced = written.bound != expected;
        Ok(was_replaced || found.get(BLOCK_BYTES..) == Some(&expected.encode()))
    }

    /// Writes the same keys into a new file.
    pub(super) fn rewrite(&self) -> Result<(), StorageError> {
        let mut written = self.written.lock();
        let bound = BoundKeys { synced: written.latest, ..written.bound.clone() };
        *written = Written::new(&*self.files, &self.data, bound)?;
        Ok(())
    }
}
