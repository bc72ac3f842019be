//! Files that are read and replaced as a whole: the manifest, the voting keys and the epoch proofs.
//!
//! Each holds its content twice, in different blocks. That costs nothing worth counting, and one
//! bad sector then cannot take the voting keys of a stopped replica.
//!
//! The voting keys must leave no copy in memory (EP-2), so every buffer here is erased after use.

use crate::error::{IoResult, StorageError};
use crate::file_system::{BLOCK_BYTES, FileSystem, Handle};
use crate::reading;
use bincode::{Decode, Encode};
use quorate_core::crypto::SecretBytes;
use quorate_core::wire;
use std::path::Path;

/// The version of the data directory. In every version, a copy of the manifest begins with its
/// magic bytes and this number, and ends with a checksum of all bytes before it.
pub(crate) const VERSION: u32 = 5;

const CHECKSUM_BYTES: usize = 4;

/// Reads a file, if it exists.
pub(crate) fn read(
    files: &dyn FileSystem,
    path: &Path,
) -> Result<Option<SecretBytes>, StorageError> {
    Ok(reading::read(files, path)?.map(|content| SecretBytes(content.bytes)))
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

/// Encodes two copies of a value, each behind magic bytes and the version, and with a checksum.
pub(crate) fn encode(magic: &[u8; 8], value: &impl Encode) -> SecretBytes {
    let head = [&magic[..], &VERSION.to_le_bytes()].concat();
    let copy_bytes =
        (head.len() + wire::size(value) + CHECKSUM_BYTES).next_multiple_of(BLOCK_BYTES);

    // We allocate the full size at once, because a growing buffer would leave unerased copies of
    // the voting keys in freed memory.
    let mut bytes = SecretBytes(Vec::with_capacity(2 * copy_bytes));
    bytes.extend_from_slice(&head);
    wire::encode_into(value, &mut bytes);
    bytes.resize(copy_bytes - CHECKSUM_BYTES, 0);
    let checksum = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    bytes.extend_from_within(..);
    bytes
}

pub(crate) fn has_both_copies(bytes: &[u8]) -> bool {
    let (first, second) = bytes.split_at(bytes.len() / 2);
    first == second && without_checksum(first).is_some()
}

fn without_checksum(copy: &[u8]) -> Option<&[u8]> {
    let (covered, checksum) = copy.split_last_chunk::<CHECKSUM_BYTES>()?;
    (crc32fast::hash(covered).to_le_bytes() == *checksum).then_some(covered)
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

    // The file may have lost its end, so the first copy can end with any block. A file of another
    // version may have just one copy.
    let first = (BLOCK_BYTES..bytes.len()).step_by(BLOCK_BYTES).map(|end| &bytes[..end]);
    let second = &bytes[bytes.len() / 2..];
    let mut intact = [second, bytes].into_iter().chain(first).filter_map(without_checksum);
    let fields = intact.find_map(|copy| copy.strip_prefix(magic)).ok_or_else(damaged)?;
    let (version, value) = fields.split_first_chunk().ok_or_else(damaged)?;
    let found = u32::from_le_bytes(*version);
    if found != VERSION {
        return Err(StorageError::OtherVersion { path: path.to_owned(), found, expected: VERSION });
    }
    wire::decode_beginning(value).map_err(|_| damaged())
}
