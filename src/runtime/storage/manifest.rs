//! The list of the log's segments, so that a missing one is noticed.
//!
//! The manifest also tells the version of the data directory. So in every version, it begins with
//! the magic bytes and the version, and ends with a checksum of all bytes before it.

use super::error::StorageError;
use super::file_system::FileSystem;
use super::frame::{BadHeader, Name, VERSION, require_version};
use std::path::{Path, PathBuf};

const MAGIC: &[u8; 8] = b"QUORMAN\0";
const NAME_BYTES: usize = 56;
const BYTES: usize = 8 + NAME_BYTES + 8 + 8 + 4;

/// The segments of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Manifest {
    pub(super) name: Name,
    /// The first needed segment. Older ones may still exist.
    pub(super) first: u64,
    /// The last segment when this was written. Later ones may exist.
    pub(super) last: u64,
}

fn path(directory: &Path) -> PathBuf {
    directory.join("manifest")
}

impl Manifest {
    /// Reads the manifest of a directory, if it exists.
    pub(super) fn read(
        files: &dyn FileSystem,
        directory: &Path,
    ) -> Result<Option<Manifest>, StorageError> {
        let path = path(directory);
        let bytes = match files.read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(StorageError::fatal("reading", &path, error)),
        };
        Manifest::decode(&bytes).map(Some).map_err(|bad| match bad {
            BadHeader::OtherVersion(found) => {
                StorageError::OtherVersion { path, found, expected: VERSION }
            }
            BadHeader::NotALog | BadHeader::WrongChecksum => StorageError::Damaged {
                path,
                offset: 0,
                what: "the content is not as written".to_owned(),
            },
        })
    }

    /// Replaces the manifest, durably.
    pub(super) fn write(
        &self,
        files: &dyn FileSystem,
        directory: &Path,
    ) -> Result<(), StorageError> {
        let path = path(directory);
        let new = directory.join("manifest.new");
        let failed = |error| StorageError::from_io("writing", &path, error);
        let failed_for_good = |error| StorageError::fatal("syncing", &path, error);
        let file = files.create(&new).map_err(failed)?;
        file.write_at(0, &self.encode()).map_err(failed)?;
        file.sync().map_err(failed_for_good)?;
        files.rename(&new, &path).map_err(failed)?;
        files.sync_directory(directory).map_err(failed_for_good)
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        self.name.encode(&mut bytes);
        bytes.extend_from_slice(&self.first.to_le_bytes());
        bytes.extend_from_slice(&self.last.to_le_bytes());
        let checksum = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&checksum.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<Manifest, BadHeader> {
        let (covered, checksum) = bytes.split_last_chunk().ok_or(BadHeader::NotALog)?;
        let fields = covered.strip_prefix(MAGIC).ok_or(BadHeader::NotALog)?;
        if crc32fast::hash(covered).to_le_bytes() != *checksum {
            return Err(BadHeader::WrongChecksum);
        }
        // Another version may have other fields.
        require_version(fields)?;
        if bytes.len() != BYTES {
            return Err(BadHeader::NotALog);
        }
        let number = |at: usize| {
            u64::from_le_bytes(fields[at..at + 8].try_into().expect("a slice of eight"))
        };
        let first = number(NAME_BYTES);
        let last = number(NAME_BYTES + 8);
        Ok(Manifest { name: Name::decode(fields)?, first, last })
    }
}
