//! A fast substitute for the state database, which would take most of the time of a simulation.
//!
//! All versions of its content stay in memory. A simulated file has the number of the current one,
//! so crashes, full disks and failed syncs still decide which version a start finds.

use super::SimulatedFiles;
use crate::error::IoResult;
use crate::file_system::{FileSystem, Handle};
use crate::state_writer::{OnSaved, StateStore};
use crate::states::{Job, Loaded};
use crate::{DiskOwner, Found, STATES, Storage, StorageError, StorageOptions};
use quorate_core::sync::Mutex;
use quorate_core::types::Seq;
use quorate_state::Tree;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

type Version = BTreeMap<Seq, Tree>;

/// The versions of one disk and its copies, by their numbers. Version 0 is empty.
#[derive(Clone, Default)]
pub struct StatesInMemory(Arc<Mutex<BTreeMap<u64, Version>>>);

struct Store {
    versions: StatesInMemory,
    path: PathBuf,
    file: Box<dyn Handle>,
    current: Version,
}

impl StatesInMemory {
    /// Like [`Storage::open_on`], but without the state database.
    pub fn open(
        &self,
        files: &SimulatedFiles,
        directory: &Path,
        identity: DiskOwner,
        options: StorageOptions,
        on_saved: OnSaved,
    ) -> Result<(Storage, Found), StorageError> {
        let shared = Arc::new(files.clone());
        Storage::open_with(shared, directory, identity, options, on_saved, |path, stable| {
            let mut store = self.load(files, path).or_full_or_fatal("reading", path)?;
            // The version may exist only in the cache of the system.
            store.commit(store.current.clone())?;
            let latest = store.current.keys().next_back().copied().unwrap_or_default();
            let states = store.current.clone().split_off(&stable.min(latest));
            Ok((Box::new(store), Loaded { states, damaged: Vec::new() }))
        })
    }

    /// Deletes the newest state of a stopped replica, if its disk works.
    pub fn lose_newest(&self, files: &SimulatedFiles, directory: &Path) {
        let path = directory.join(STATES);
        if matches!(files.exists(&path), Ok(true))
            && let Ok(mut store) = self.load(files, &path)
        {
            store.current.pop_last();
            drop(store.commit(store.current.clone()));
        }
    }

    fn load(&self, files: &SimulatedFiles, path: &Path) -> io::Result<Store> {
        let file = match files.open(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => files.create(path)?,
            opened => opened?,
        };
        let number = files.read(path)?.try_into().map_or(0, u64::from_le_bytes);
        let current = self.0.lock().get(&number).cloned().unwrap_or_default();
        Ok(Store { versions: self.clone(), path: path.to_owned(), file, current })
    }
}

impl Store {
    fn commit(&mut self, next: Version) -> Result<(), StorageError> {
        let mut versions = self.versions.0.lock();
        let number = versions.len() as u64 + 1;
        versions.insert(number, next.clone());
        self.file.write_at(0, &number.to_le_bytes()).or_full_or_fatal("writing", &self.path)?;
        self.file.sync().or_fatal("syncing", &self.path)?;
        self.current = next;
        Ok(())
    }
}

impl StateStore for Store {
    fn carry_out(&mut self, jobs: &[Job]) -> Result<(), StorageError> {
        let mut next = self.current.clone();
        for job in jobs {
            match job {
                Job::Save(save) => {
                    next.split_off(&save.seq);
                    next.insert(save.seq, save.tree.clone());
                }
                Job::Forget(below) => {
                    let latest = next.keys().next_back().copied().unwrap_or_default();
                    next = next.split_off(below.min(&latest));
                }
            }
        }
        self.commit(next)
    }

    fn reopen(&mut self) -> Result<(), StorageError> {
        self.commit(self.current.clone())
    }
}
