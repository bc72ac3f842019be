//! Reads files of which the disk may have lost some blocks.
//!
//! An ageing disk more often refuses to read a sector than it returns wrong bytes. Both are damage,
//! and neither makes the rest of the file useless. So an unreadable block is returned as zeros.

use crate::error::{IoResult, StorageError, is_unreadable};
use crate::file_system::{BLOCK_BYTES, FileSystem, Handle};
use quorate_core::crypto::SecretBytes;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::Path;

/// Bytes that are read at once past the cache. A write to the same file may wait for such a read.
pub(crate) const CHUNK_BYTES: usize = 128 << 10;

/// Is told the bytes of each read, and may pause or end the reading.
pub(crate) type Pace<'a> = &'a mut dyn FnMut(usize) -> io::Result<()>;

#[derive(Default)]
pub(crate) struct FileContent {
    pub(crate) bytes: Vec<u8>,
    pub(crate) unreadable: Vec<Range<u64>>,
}

/// Checks each file, also after an error in an earlier one. Returns the first error.
pub(crate) fn check_each<T>(
    files: impl IntoIterator<Item = T>,
    mut check: impl FnMut(T) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut result = Ok(());
    for file in files {
        result = result.and(check(file));
    }
    result
}

/// Reads a file, if it exists.
pub(crate) fn read(
    files: &dyn FileSystem,
    path: &Path,
) -> Result<Option<FileContent>, StorageError> {
    match files.read(path) {
        Ok(bytes) => Ok(Some(FileContent { bytes, unreadable: Vec::new() })),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) if is_unreadable(&error) => read_from_disk(files, path, &mut |_| Ok(())),
        Err(error) => Err(StorageError::fatal("reading", path, error)),
    }
}

/// Reads a file past the page cache, which may still have the intact copy of a damaged block.
/// Returns nothing unless the file exists and all of it is readable.
pub(crate) fn read_uncached(
    files: &dyn FileSystem,
    path: &Path,
    pace: Pace,
) -> Result<Option<SecretBytes>, StorageError> {
    let Some(content) = read_from_disk(files, path, pace)? else { return Ok(None) };
    let bytes = SecretBytes(content.bytes);
    Ok(content.unreadable.is_empty().then_some(bytes))
}

fn read_from_disk(
    files: &dyn FileSystem,
    path: &Path,
    pace: Pace,
) -> Result<Option<FileContent>, StorageError> {
    match files.open_uncached(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) if is_unreadable(&error) => {
            let all = 0..u64::MAX;
            Ok(Some(FileContent { bytes: Vec::new(), unreadable: vec![all] }))
        }
        opened => {
            opened.and_then(|file| read_chunks(&*file, pace)).map(Some).or_fatal("reading", path)
        }
    }
}

fn read_chunks(file: &dyn Handle, pace: Pace) -> io::Result<FileContent> {
    // The file may hold the voting keys, which a failed read must not leave behind either (EP-2).
    let mut bytes = SecretBytes(vec![0; file.length()? as usize]);
    let mut unreadable = Vec::new();
    for (offset, chunk) in (0..).step_by(CHUNK_BYTES).zip(bytes.chunks_mut(CHUNK_BYTES)) {
        pace(chunk.len())?;
        if try_read(file, offset, chunk)? {
            continue;
        }
        for (offset, block) in (offset..).step_by(BLOCK_BYTES).zip(chunk.chunks_mut(BLOCK_BYTES)) {
            if !try_read(file, offset, block)? {
                block.fill(0);
                unreadable.push(offset..offset + block.len() as u64);
            }
        }
    }
    Ok(FileContent { bytes: std::mem::take(&mut bytes), unreadable })
}

/// Returns false if the disk has lost some of these bytes.
pub(crate) fn try_read(file: &dyn Handle, offset: u64, bytes: &mut [u8]) -> io::Result<bool> {
    match file.read_at(offset, bytes) {
        Err(error) if is_unreadable(&error) || error.kind() == ErrorKind::UnexpectedEof => {
            Ok(false)
        }
        read => read.map(|()| true),
    }
}
