//! The files of large values, beside the database.
//!
//! The database would write such a value twice and read it back once. A file is written once, and
//! deleted without being read.
//!
//! A pack counts only while the database lists it. So it is durable before the transaction that
//! adds it commits, and deleted after the one that removes it. All others are **strays**.
//!
//! A crash leaves strays, and a start deletes them. But if the database is damaged, its list cannot
//! be trusted, and all packs stay until the repair.
//!
//! Each value is stored as a CRC-32 (4), its digest (32), its length (4) and its bytes. The
//! checksum covers the other three and the number of the pack.

use crate::error::{IoResult, StorageError};
use crate::file_system::FileSystem;
use crate::reading;
use quorate_core::types::Digest;
use quorate_state::tree::TreeValue;
use std::io::ErrorKind;
use std::mem;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The directory's name within the data directory.
pub(crate) const VALUES: &str = "values";

/// Bytes before each value.
pub(super) const HEAD_BYTES: usize = 40;

pub(super) fn path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:016x}.pack"))
}

fn checksum(pack: u64, covered: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new_with_initial(pack as u32);
    hasher.update(covered);
    hasher.finalize().to_le_bytes()
}

/// Appends a value to the content of a pack.
pub(super) fn push_value(pack: u64, content: &mut Vec<u8>, digest: Digest, value: &TreeValue) {
    let start = content.len();
    let (head, rest) = value.parts();
    for part in [&[0; 4], &digest.0[..], &(value.len() as u32).to_le_bytes(), head, rest] {
        content.extend_from_slice(part);
    }
    let (sum, covered) = content[start..].split_at_mut(4);
    sum.copy_from_slice(&checksum(pack, covered));
}

/// The values of a pack with their digests; None for a damaged one.
pub(super) fn values(pack: u64, mut rest: &[u8]) -> impl Iterator<Item = Option<(Digest, &[u8])>> {
    std::iter::from_fn(move || (!rest.is_empty()).then(|| split_first(pack, &mut rest)))
}

/// Takes the first value off `content`, and returns `None` if the value is damaged. If the start of
/// the next value cannot be found either, `content` is left empty.
fn split_first<'a>(pack: u64, content: &mut &'a [u8]) -> Option<(Digest, &'a [u8])> {
    let (sum, covered) = mem::take(content).split_first_chunk()?;
    let (digest, rest) = covered.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (value, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    *content = rest;
    let is_intact = *sum == checksum(pack, &covered[..covered.len() - rest.len()]);
    is_intact.then_some((Digest(*digest), value))
}

pub(super) fn is_intact(pack: u64, content: &[u8]) -> bool {
    values(pack, content).all(|value| value.is_some())
}

pub(super) struct PackFiles {
    files: Arc<dyn FileSystem>,
    directory: PathBuf,
    /// The number of the next pack. It is above all that the database may list.
    next: u64,
    /// The packs that the current transaction adds and removes.
    added: Vec<u64>,
    removed: Vec<u64>,
    strays: Vec<u64>,
}

impl PackFiles {
    pub(super) fn new(files: Arc<dyn FileSystem>, directory: PathBuf) -> PackFiles {
        PackFiles {
            files,
            directory,
            next: 0,
            added: Vec::new(),
            removed: Vec::new(),
            strays: Vec::new(),
        }
    }

    /// Compares the directory with the database's list, which is durable and in order.
    pub(super) fn find_strays(&mut self, listed: &[u64]) -> Result<(), StorageError> {
        self.added.clear();
        self.removed.clear();
        crate::ensure_directory(&*self.files, &self.directory)?;
        let names = match self.files.names(&self.directory) {
            // `inspect` uses a read-only file system, which does not really create the directory.
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            names => names.or_fatal("reading", &self.directory)?,
        };
        let number = |name: &String| u64::from_str_radix(name.strip_suffix(".pack")?, 16).ok();
        self.strays = names.iter().filter_map(number).collect();
        self.strays.retain(|number| listed.binary_search(number).is_err());
        self.strays.sort_unstable();
        let last = listed.last().max(self.strays.last());
        self.next = self.next.max(last.map_or(0, |last| last.saturating_add(1)));
        Ok(())
    }

    /// Offers each pack in the directory to a new database. Those that `adopt` refuses are deleted
    /// after the next commit.
    pub(super) fn offer_all(
        &mut self,
        mut adopt: impl FnMut(u64, &[u8]) -> bool,
    ) -> Result<(), StorageError> {
        self.find_strays(&[])?;
        for number in mem::take(&mut self.strays) {
            let path = self.path(number);
            let content = reading::read_uncached(&*self.files, &path, &mut |_| Ok(()))?;
            if content.is_some_and(|content| adopt(number, &content)) {
                // The process that wrote this pack may have crashed before it synced the pack.
                self.files.open(&path).and_then(|file| file.sync()).or_fatal("syncing", &path)?;
            } else {
                self.remove_after_commit(number);
            }
        }
        self.files.sync_directory(&self.directory).or_fatal("syncing", &self.directory)
    }

    pub(super) fn delete_strays(&mut self) -> Result<(), StorageError> {
        for number in mem::take(&mut self.strays) {
            let path = self.path(number);
            self.files.remove(&path).or_full_or_fatal("removing", &path)?;
        }
        Ok(())
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(super) fn path(&self, number: u64) -> PathBuf {
        path(&self.directory, number)
    }

    pub(super) fn next(&self) -> u64 {
        self.next
    }

    /// A missing pack reads as empty, so the states that need it fail their digest check.
    pub(super) fn read(&self, number: u64) -> Result<Vec<u8>, StorageError> {
        Ok(reading::read(&*self.files, &self.path(number))?.unwrap_or_default().bytes)
    }

    /// Writes the next pack. Each has its own sync, so that a sync of the log never waits for many.
    pub(super) fn add(&mut self, content: &[u8]) -> Result<(), StorageError> {
        let path = self.path(self.next);
        self.added.push(self.next);
        self.next += 1;
        let file = match self.files.create(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let why = "it is missing".to_owned();
                return Err(StorageError::Unreadable { path: self.directory.clone(), why });
            }
            created => created.or_full_or_fatal("creating", &path)?,
        };
        file.write_at(0, content).or_full_or_fatal("writing", &path)?;
        file.sync().or_fatal("syncing", &path)?;
        file.uncache();
        Ok(())
    }

    pub(super) fn remove_after_commit(&mut self, number: u64) {
        self.removed.push(number);
    }

    pub(super) fn before_commit(&self) -> Result<(), StorageError> {
        if self.added.is_empty() {
            return Ok(());
        }
        self.files.sync_directory(&self.directory).or_fatal("syncing", &self.directory)
    }

    pub(super) fn after_commit(&mut self) {
        self.added.clear();
        let removed = mem::take(&mut self.removed);
        self.delete(removed);
    }

    /// Frees the room of a transaction that failed before its commit. The log may need it.
    pub(super) fn abort(&mut self) {
        let added = mem::take(&mut self.added);
        self.delete(added);
    }

    fn delete(&self, numbers: Vec<u64>) {
        for number in numbers {
            // If this fails, the pack is a stray. The next start deletes it or reports the error.
            drop(self.files.remove(&self.path(number)));
        }
    }
}
