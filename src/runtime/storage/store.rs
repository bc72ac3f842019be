//! Opens the database file of the states, and notices damage in it.
//!
//! The database verifies its checksums only in a pass over the whole file, during which it takes no
//! transaction. A start can afford that, but the scrub cannot. So we keep a checksum in memory for
//! each block that the start has read or that was written since. The scrub compares these with the
//! disk at its own pace, and the database never gets a block that has changed.

use super::file_system::{BLOCK_BYTES, FileSystem, Handle};
use crate::error::is_unreadable;
use crate::reading::{CHUNK_BYTES, Pace, try_read};
use quorate_core::sync::Mutex;
use redb::{Builder, Database, StorageBackend};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Opens or creates the database at `path`.
///
/// A new one gets this name only when it is complete. So a crash or a full disk leaves no partial
/// database.
pub(super) fn open(
    files: &dyn FileSystem,
    path: &Path,
    cache_bytes: usize,
) -> Result<(Database, Arc<Checksums>), redb::Error> {
    let file = match files.open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let new = unfinished(path);
            drop(create(files, &new, cache_bytes)?);
            files.rename(&new, path)?;
            files.open(path)?
        }
        opened => opened?,
    };
    open_file(file, cache_bytes)
}

/// The name of a database until it is complete.
pub(super) fn unfinished(path: &Path) -> PathBuf {
    path.with_extension("new")
}

pub(super) fn create(
    files: &dyn FileSystem,
    path: &Path,
    cache_bytes: usize,
) -> Result<(Database, Arc<Checksums>), redb::Error> {
    open_file(files.create(path)?, cache_bytes)
}

fn open_file(
    file: Box<dyn Handle>,
    cache_bytes: usize,
) -> Result<(Database, Arc<Checksums>), redb::Error> {
    let known = Known { length: file.length()?, blocks: BTreeMap::new() };
    let checksums = Arc::new(Checksums(Mutex::new(known)));
    let file = DatabaseFile {
        file,
        checksums: Arc::clone(&checksums),
        unsynced_bytes: AtomicUsize::new(0),
    };
    Ok((Builder::new().set_cache_size(cache_bytes).create_with_backend(file)?, checksums))
}

/// What the database file should hold. The file is written only while this lock is held, so the
/// scrub never compares a block that is being written.
#[derive(Debug)]
pub(super) struct Checksums(Mutex<Known>);

#[derive(Debug)]
struct Known {
    length: u64,
    /// The checksums of the blocks, by their offsets in the file.
    blocks: BTreeMap<u64, Block>,
}

/// The checksum of the first bytes of a block. Only the database's header does not fill one.
#[derive(Clone, Copy, Debug)]
struct Block {
    bytes: u32,
    checksum: u32,
}

impl Block {
    fn contradicts(self, content: &[u8]) -> bool {
        let covered = content.get(..self.bytes as usize);
        covered.is_some_and(|covered| crc32fast::hash(covered) != self.checksum)
    }
}

fn blocks_of(offset: u64, bytes: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    (offset..).step_by(BLOCK_BYTES).zip(bytes.chunks(BLOCK_BYTES))
}

impl Known {
    fn agrees_with(&self, offset: u64, bytes: &[u8]) -> bool {
        !blocks_of(offset, bytes).any(|(offset, content)| {
            self.blocks.get(&offset).is_some_and(|block| block.contradicts(content))
        })
    }

    /// Notes the content of unknown blocks. Returns whether the known blocks have the expected
    /// content.
    fn learn(&mut self, offset: u64, bytes: &[u8]) -> bool {
        let agrees = self.agrees_with(offset, bytes);
        if offset.is_multiple_of(BLOCK_BYTES as u64) {
            for (offset, content) in blocks_of(offset, bytes) {
                let block =
                    || Block { bytes: content.len() as u32, checksum: crc32fast::hash(content) };
                self.blocks.entry(offset).or_insert_with(block);
            }
        }
        agrees
    }

    fn forget(&mut self, offset: u64, bytes: usize) {
        let first = offset - offset % BLOCK_BYTES as u64;
        for block in (first..offset + bytes as u64).step_by(BLOCK_BYTES) {
            self.blocks.remove(&block);
        }
    }
}

impl Checksums {
    /// Whether the disk has what the database has read and written.
    pub(super) fn match_disk(
        &self,
        files: &dyn FileSystem,
        path: &Path,
        pace: Pace,
    ) -> io::Result<bool> {
        let file = match files.open_uncached(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound || is_unreadable(&error) => {
                return Ok(false);
            }
            opened => opened?,
        };
        let mut buffer = vec![0; CHUNK_BYTES];
        let mut next = 0;
        loop {
            pace(CHUNK_BYTES)?;
            let known = self.0.lock();
            let Some((&offset, _)) = known.blocks.range(next..).next() else {
                return Ok(file.length()? == known.length);
            };
            let chunk =
                &mut buffer[..CHUNK_BYTES.min(known.length.saturating_sub(offset) as usize)];
            if !try_read(&*file, offset, chunk)? || !known.agrees_with(offset, chunk) {
                return Ok(false);
            }
            next = offset + CHUNK_BYTES as u64;
        }
    }
}

/// Bytes after which the file is synced, also within a transaction.
///
/// A sync of the log may have to wait for all that the disk is writing. If a large state went there
/// at its commit, the replica would stand still for seconds.
const SYNC_BYTES: usize = 2 << 20;

/// The file of the database. The data directory is locked, so it needs no lock of its own.
#[derive(Debug)]
struct DatabaseFile {
    file: Box<dyn Handle>,
    checksums: Arc<Checksums>,
    unsynced_bytes: AtomicUsize,
}

impl StorageBackend for DatabaseFile {
    fn len(&self) -> io::Result<u64> {
        self.file.length()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let is_intact =
            try_read(&*self.file, offset, out)? && self.checksums.0.lock().learn(offset, out);
        if is_intact { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        let mut known = self.checksums.0.lock();
        known.blocks.split_off(&length);
        self.file.resize(length)?;
        known.length = length;
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.unsynced_bytes.store(0, Ordering::Relaxed);

        // A second sync might report success although data was lost. So the error must not look
        // like a full disk, after which we try again.
        self.file.sync().map_err(|error| io::Error::other(format!("a sync failed: {error}")))
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut known = self.checksums.0.lock();
        known.forget(offset, bytes.len());
        self.file.write_at(offset, bytes)?;
        known.learn(offset, bytes);
        drop(known);

        let earlier = self.unsynced_bytes.fetch_add(bytes.len(), Ordering::Relaxed);
        if earlier + bytes.len() >= SYNC_BYTES { self.sync_data() } else { Ok(()) }
    }
}
