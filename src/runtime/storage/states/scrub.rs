//! Checks the files of the saved states, on the thread of the scrub (ST-13).

use super::packs::{self, VALUES};
use crate::error::{IoResult, StorageError};
use crate::file_system::FileSystem;
use crate::health::{FileKind, Health};
use crate::reading::{self, Pace};
use crate::store::Checksums;
use quorate_core::sync::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Where the states are, and what their files should hold. Their writer keeps this up to date.
pub(crate) struct StateFiles {
    pub(crate) files: Arc<dyn FileSystem>,
    /// The file of the database.
    pub(crate) path: PathBuf,
    pub(crate) health: Health,
    pub(super) expected: Mutex<Expected>,
}

/// The files that the scrub should find. The writer removes a file from here before it replaces or
/// deletes the file. So a mismatch is damage only if the file is still listed after the read.
#[derive(Default)]
pub(super) struct Expected {
    pub(super) database: Option<Arc<Checksums>>,
    /// The length of each pack.
    pub(super) packs: BTreeMap<u64, u64>,
}

impl StateFiles {
    pub(crate) fn new(files: Arc<dyn FileSystem>, path: &Path, health: Health) -> Arc<StateFiles> {
        Arc::new(StateFiles { files, path: path.to_owned(), health, expected: Mutex::default() })
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.health.is_damaged(FileKind::States)
    }

    pub(crate) fn report_damage(&self, path: &Path) {
        self.health.report_damage(FileKind::States, path);
    }

    /// Stops at the first damage, because a repair reads everything anyway.
    pub(crate) fn check(&self, pace: Pace) -> Result<(), StorageError> {
        let database = self.check_database(pace);
        let packs = self.expected.lock().packs.clone();
        let packs = packs.into_iter().take_while(|_| !self.is_damaged());
        database.and(reading::check_each(packs, |(number, length)| {
            let path = packs::path(&self.path.with_file_name(VALUES), number);
            let is_intact = reading::read_uncached(&*self.files, &path, pace)?
                .is_some_and(|pack| pack.len() as u64 == length && packs::is_intact(number, &pack));
            if !is_intact && self.expected.lock().packs.contains_key(&number) {
                self.report_damage(&path);
            }
            Ok(())
        }))
    }

    fn check_database(&self, pace: Pace) -> Result<(), StorageError> {
        let Some(checksums) = self.expected.lock().database.clone() else { return Ok(()) };
        if checksums.match_disk(&*self.files, &self.path, pace).or_fatal("reading", &self.path)? {
            return Ok(());
        }
        let expected = self.expected.lock();
        if expected.database.as_ref().is_some_and(|current| Arc::ptr_eq(current, &checksums)) {
            self.report_damage(&self.path);
        }
        Ok(())
    }
}
