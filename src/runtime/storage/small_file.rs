//! Files that are read and replaced as a whole: the manifest, the voting keys and the epoch proofs.

use crate::error::{IoResult, StorageError};
use crate::file_system::{FileSystem, Handle};
use bincode::{Decode, Encode};
use quorate_core::wire;
use std::io::ErrorKind;
use std::path::Path;

/// The version of the data directory. In every version, the manifest begins with its magic bytes
/// and this number, and ends with a checksum of all bytes before it.
pub(crate) const VERSION: u32 = 5;

/// Reads a file, if it exists.
pub(crate) fn read(files: &dyn FileSystem, path: &Path) -> Result<Option<Vec<u8>>, StorageError> {
    match files.read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).or_fatal("reading", path),
    }
}

/// Replaces a file durably, so that a crash leaves the old or the new one. Returns the new one.
pub(crate) fn replace(
    files: &dyn FileSystem,
    path: &Path,
    bytes: &[u8],
) -> Result<Box<dyn Handle>, StorageError> {
    let new = path.with_extension("new");
    let file = files.create(&new).or_full_or_fatal("writing", path)?;
    file.write_at(0, bytes).or_full_or_fatal("writing", path)?;
    file.sync().or_fatal("syncing", path)?;
    files.rename(&new, path).or_full_or_fatal("writing", path)?;
    let directory = path.parent().expect("a file is in a directory");
    files.sync_directory(directory).or_fatal("syncing", path)?;
    Ok(file)
}

/// Encodes a value behind magic bytes and the version, with a checksum.
pub(crate) fn encode(magic: &[u8; 8], value: &impl Encode) -> Vec<u8> {
    let mut bytes = magic.to_vec();
    bytes.extend_from_slice(&VERSION.to_le_bytes());
    wire::encode_into(value, &mut bytes);
    let checksum = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    bytes
}

/// The inverse of [`encode`], for bytes of the file at `path`.
pub(crate) fn decode<T: Decode<()>>(
    magic: &[u8; 8],
    bytes: &[u8],
    path: &Path,
) -> Result<T, StorageError> {
    let damaged = || {
        let what = "the content is not as written".to_owned();
        StorageError::Damaged { path: path.to_owned(), offset: 0, what }
    };
    let (covered, checksum) = bytes.split_last_chunk().ok_or_else(damaged)?;
    if crc32fast::hash(covered).to_le_bytes() != *checksum {
        return Err(damaged());
    }
    let fields = covered.strip_prefix(magic).ok_or_else(damaged)?;
    let (version, value) = fields.split_first_chunk().ok_or_else(damaged)?;
    let found = u32::from_le_bytes(*version);
    if found != VERSION {
        return Err(StorageError::OtherVersion { path: path.to_owned(), found, expected: VERSION });
    }
    wire::decode(value, wire::MAX_BYTES).map_err(|_| damaged())
}
