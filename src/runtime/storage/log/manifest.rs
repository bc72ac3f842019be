//! The list of the log's segments, so that a missing one is noticed (ST-9).

use super::entry::SeqRange;
use super::frame::LogId;
use crate::error::StorageError;
use crate::file_system::FileSystem;
use crate::small_file;
use bincode::{Decode, Encode};
use quorate_core::wire::List;
use std::path::{Path, PathBuf};

const MAGIC: &[u8; 8] = b"QUORMAN\0";

#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub(crate) struct Manifest {
    pub(crate) id: LogId,
    /// The segments before `first_needed`, with the sequence numbers that each holds, so that a
    /// start need not read them. Some may have been reused or deleted since.
    pub(super) archive: List<ArchivedSegment>,
    pub(crate) first_needed: u64,
    /// The last segment that may have frames.
    pub(super) last: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub(super) struct ArchivedSegment {
    pub(super) number: u64,
    pub(super) file_bytes: u64,
    /// The end of its last frame.
    pub(super) end: u64,
    pub(super) numbers: SeqRange,
}

impl Manifest {
    pub(crate) fn path(data: &Path) -> PathBuf {
        data.join(super::DIRECTORY).join("manifest")
    }

    /// Reads the manifest of a data directory, if it exists.
    pub(crate) fn read(
        files: &dyn FileSystem,
        data: &Path,
    ) -> Result<Option<Manifest>, StorageError> {
        let path = Manifest::path(data);
        let Some(bytes) = small_file::read(files, &path)? else { return Ok(None) };
        Manifest::decode(&bytes, &path).map(Some)
    }

    pub(super) fn decode(bytes: &[u8], path: &Path) -> Result<Manifest, StorageError> {
        small_file::decode(MAGIC, bytes, path)
    }

    /// Replaces the manifest, durably.
    pub(super) fn write(&self, files: &dyn FileSystem, data: &Path) -> Result<(), StorageError> {
        small_file::replace(files, &Manifest::path(data), &small_file::encode(MAGIC, self))
            .map(drop)
    }
}
