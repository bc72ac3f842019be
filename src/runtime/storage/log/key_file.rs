//! The voting keys, in a file that is bound to one log (ST-8).
//!
//! The log outlives many keys, so they cannot be part of it. But a key must never outlive the votes
//! that it has signed, or the replica could contradict them. So this file names the log, and says
//! how far that was synced. A start refuses a log that is missing, is another one, or ends earlier.
//!
//! The same position tells a lost end of the log from a frame that a crash has torn (ST-2).
//!
//! | offset | content | written |
//! | --- | --- | --- |
//! | 0 | the latest position, and its tag | after each sync of the log, without a sync of its own |
//! | 4096 | the log's id, the position at that time, and the keys | only into a new file |
//!
//! The latest position has a block to itself, so that writing it cannot harm the keys. It is never
//! ahead of the log, but may be behind after a power failure.

use super::frame::{self, LogId, Position};
use crate::error::StorageError;
use crate::file_system::{FileSystem, Handle};
use crate::small_file;
use bincode::{Decode, Encode};
use quorate_core::wire;
use quorate_replica::StoredKeys;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The file's name within the data directory.
pub const KEY_FILE: &str = "voting-keys";

const MAGIC: &[u8; 8] = b"QUORKEY\0";
const BLOCK_BYTES: usize = 4096;

#[derive(Encode, Decode)]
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
        let mut bound: BoundKeys = small_file::decode(MAGIC, rest, &path)?;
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
        let mut bytes = vec![0; BLOCK_BYTES];
        bytes.extend(small_file::encode(MAGIC, self));
        small_file::replace(files, &data.join(KEY_FILE), &bytes)
    }
}

fn tag_of(log: &LogId, synced: Position) -> u64 {
    frame::tag(log, synced, MAGIC)
}

/// The file while its log is open.
pub(super) struct KeyFile {
    files: Arc<dyn FileSystem>,
    data: PathBuf,
    log: LogId,
    file: Box<dyn Handle>,
}

impl KeyFile {
    pub(super) fn create(
        files: Arc<dyn FileSystem>,
        data: &Path,
        log: LogId,
        keys: Option<&StoredKeys>,
        synced: Position,
    ) -> Result<KeyFile, StorageError> {
        let file = BoundKeys { log, synced, keys: keys.cloned() }.write(&*files, data)?;
        Ok(KeyFile { files, data: data.to_owned(), log, file })
    }

    pub(super) fn replace(
        &mut self,
        keys: &StoredKeys,
        synced: Position,
    ) -> Result<(), StorageError> {
        let bound = BoundKeys { log: self.log, synced, keys: Some(keys.clone()) };
        self.file = bound.write(&*self.files, &self.data)?;
        Ok(())
    }

    pub(super) fn note_synced(&self, synced: Position) {
        // A failure is harmless: an old position only detects less.
        let _ = self.file.write_at(0, &wire::encode(&(synced, tag_of(&self.log, synced))));
    }
}
