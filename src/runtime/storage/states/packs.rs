//! The files of large values, beside the database.
//!
//! The database would write such a value twice and read it back once. A file is written once, and
//! deleted without being read.
//!
//! A pack counts only while the database lists it. So it is durable before the transaction that adds
//! it commits, and deleted after the one that removes it. A start deletes all others.

use crate::error::{IoResult, StorageError};
use crate::file_system::FileSystem;
use crate::small_file;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;

/// The directory's name within the data directory.
pub(crate) const VALUES: &str = "values";

pub(super) struct PackFiles {
    files: Arc<dyn FileSystem>,
    directory: PathBuf,
    /// The number of the next pack. It is above all that the database may list.
    next: u64,
    /// The packs that the current transaction adds and removes.
    added: Vec<u64>,
    removed: Vec<u64>,
}

impl PackFiles {
    pub(super) fn new(files: Arc<dyn FileSystem>, directory: PathBuf) -> PackFiles {
        PackFiles { files, directory, next: 0, added: Vec::new(), removed: Vec::new() }
    }

    /// Deletes what interrupted transactions have left. `listed` is durable, and in order.
    pub(super) fn keep_only(&mut self, listed: &[u64]) -> Result<(), StorageError> {
        self.next = listed.last().map_or(0, |last| last.saturating_add(1));
        self.added.clear();
        self.removed.clear();
        crate::ensure_directory(&*self.files, &self.directory)?;
        let names = match self.files.names(&self.directory) {
            // We inspect a directory that we must not change.
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            names => names.or_fatal("reading", &self.directory)?,
        };
        for name in names {
            let number =
                name.strip_suffix(".pack").and_then(|digits| u64::from_str_radix(digits, 16).ok());
            if number.is_some_and(|number| listed.binary_search(&number).is_err()) {
                let path = self.directory.join(name);
                self.files.remove(&path).or_full_or_fatal("removing", &path)?;
            }
        }
        Ok(())
    }

    fn path(&self, number: u64) -> PathBuf {
        self.directory.join(format!("{number:016x}.pack"))
    }

    pub(super) fn next(&self) -> u64 {
        self.next
    }

    /// A missing pack is empty. The states that need it then have a wrong digest.
    pub(super) fn read(&self, number: u64) -> Result<Vec<u8>, StorageError> {
        small_file::read(&*self.files, &self.path(number)).map(Option::unwrap_or_default)
    }

    /// Writes the next pack. Each has its own sync, so that a sync of the log never waits for many.
    pub(super) fn add(&mut self, content: &[u8]) -> Result<(), StorageError> {
        let path = self.path(self.next);
        self.added.push(self.next);
        self.next += 1;
        let file = self.files.create(&path).or_full_or_fatal("creating", &path)?;
        file.write_at(0, content).or_full_or_fatal("writing", &path)?;
        file.sync().or_fatal("syncing", &path)?;
        file.uncache();
        Ok(())
    }

    pub(super) fn remove_after_commit(&mut self, number: u64) {
        self.removed.push(number);
    }

    pub(super) fn before_commit(&mut self) -> Result<(), StorageError> {
        if std::mem::take(&mut self.added).is_empty() {
            return Ok(());
        }
        self.files.sync_directory(&self.directory).or_fatal("syncing", &self.directory)
    }

    pub(super) fn after_commit(&mut self) {
        let removed = std::mem::take(&mut self.removed);
        self.delete(removed);
    }

    /// Frees the room of a transaction that failed before its commit. The log may need it.
    pub(super) fn abort(&mut self) {
        let added = std::mem::take(&mut self.added);
        self.delete(added);
    }

    fn delete(&self, numbers: Vec<u64>) {
        for number in numbers {
            // The next start tries again, and reports the error.
            drop(self.files.remove(&self.path(number)));
        }
    }
}
