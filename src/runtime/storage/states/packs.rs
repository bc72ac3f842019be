//! The files of large values, beside the database.
//!
//! The database would write such a value twice and read it back once. A file is written once, and
//! deleted without being read.
//!
//! A pack counts only while the database lists it. So it is durable before the transaction that
//! adds it commits, and deleted after the one that removes it. All others are **strays**.
//!
//! A crash leaves strays, and a start deletes them. But an operator who moves a damaged database
//! away turns all packs into strays, and may need both again. Those stay until another state is
//! saved.

use crate::error::{IoResult, StorageError};
use crate::file_system::FileSystem;
use crate::small_file;
use std::io::ErrorKind;
use std::mem;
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
    strays: Vec<u64>,
    /// The strays that may belong to another database, in order.
    spared: Vec<u64>,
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
            spared: Vec::new(),
        }
    }

    /// Compares the directory with the database's list, which is durable and in order.
    pub(super) fn find_strays(&mut self, listed: &[u64]) -> Result<(), StorageError> {
        self.added.clear();
        self.removed.clear();
        crate::ensure_directory(&*self.files, &self.directory)?;
        let names = match self.files.names(&self.directory) {
            // We inspect a directory that we must not change.
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            names => names.or_fatal("reading", &self.directory)?,
        };
        let number = |name: &String| u64::from_str_radix(name.strip_suffix(".pack")?, 16).ok();
        self.strays = names.iter().filter_map(number).collect();
        self.strays.retain(|number| listed.binary_search(number).is_err());
        self.strays.sort_unstable();
        let last = listed.last().max(self.strays.last());
        self.next = last.map_or(0, |last| last.saturating_add(1));
        Ok(())
    }

    pub(super) fn spare_strays(&mut self) {
        self.spared = mem::take(&mut self.strays);
    }

    pub(super) fn delete_strays(&mut self) -> Result<(), StorageError> {
        for number in mem::take(&mut self.strays) {
            if self.spared.binary_search(&number).is_err() {
                let path = self.path(number);
                self.files.remove(&path).or_full_or_fatal("removing", &path)?;
            }
        }
        Ok(())
    }

    pub(super) fn delete_spared(&mut self) {
        let spared = mem::take(&mut self.spared);
        self.delete(spared);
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
        if mem::take(&mut self.added).is_empty() {
            return Ok(());
        }
        self.files.sync_directory(&self.directory).or_fatal("syncing", &self.directory)
    }

    pub(super) fn after_commit(&mut self) {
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
            // The next start tries again, and reports the error.
            drop(self.files.remove(&self.path(number)));
        }
    }
}
