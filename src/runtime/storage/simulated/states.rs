//! A fast substitute for the state database, which would take most of the time of a simulation.
//!
//! All versions of its content stay in memory. A simulated file has the number of the current one,
//! twice, so damage, crashes, full disks and failed syncs still decide which version a start finds.

use super::SimulatedFiles;
use crate::error::IoResult;
use crate::state_writer::{OnSaved, StateStore};
use crate::states::{Job, StateFiles};
use crate::{DiskOwner, FileKind, Found, Storage, StorageError, StorageOptions, small_file};
use quorate_core::sync::Mutex;
use quorate_core::types::Seq;
use quorate_state::Tree;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

type Version = BTreeMap<Seq, Tree>;

/// The versions of one disk and its copies, by their numbers. Version 0 is empty.
#[derive(Clone, Default)]
pub struct StatesInMemory(Arc<Mutex<BTreeMap<u64, Version>>>);

struct Store {
    versions: StatesInMemory,
    shared: Arc<StateFiles>,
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
        Storage::open_with(shared, directory, identity, &options, on_saved, |shared, stable| {
            let mut store = self.load(shared, stable)?;
            // The version may exist only in the cache of the system.
            store.reopen()?;
            let latest = store.current.keys().next_back().copied().unwrap_or_default();
            let states = store.current.clone().split_off(&stable.min(latest));
            Ok((Box::new(store), states))
        })
    }

    fn load(&self, shared: Arc<StateFiles>, needed: Seq) -> Result<Store, StorageError> {
        let bytes = small_file::read(&*shared.files, &shared.path)?.unwrap_or_default();
        let number = bytes.split_first_chunk().filter(|(first, second)| first == second);
        let number = number.map_or(0, |(first, _)| u64::from_le_bytes(*first));
        let current = self.0.lock().get(&number).cloned().unwrap_or_default();
        if current.is_empty() && needed > Seq::GENESIS {
            shared.report_damage(&shared.path);
        }
        Ok(Store { versions: self.clone(), shared, current })
    }
}

impl Store {
    fn commit(&mut self, next: Version) -> Result<(), StorageError> {
        let mut versions = self.versions.0.lock();
        let number = versions.len() as u64 + 1;
        versions.insert(number, next.clone());
        let StateFiles { files, path, health, .. } = &*self.shared;
        let file = match files.open(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => files.create(path),
            opened => opened,
        };
        let file = file.or_full_or_fatal("opening", path)?;
        file.write_at(0, &number.to_le_bytes().repeat(2)).or_full_or_fatal("writing", path)?;
        file.sync().or_fatal("syncing", path)?;
        health.report_intact(FileKind::States);
        self.current = next;
        Ok(())
    }
}

impl StateStore for Store {
    fn carry_out(&mut self, jobs: &[Job]) -> Result<(), StorageError> {
        let has_effect = |job: &Job| match job {
            Job::Save(_) => true,
            Job::Forget(_) => !self.shared.is_damaged(),
            Job::Repair => false,
        };
        if !jobs.iter().any(has_effect) {
            return Ok(());
        }
        self.commit(Job::apply_all(jobs, self.current.clone()))
    }

    fn reopen(&mut self) -> Result<(), StorageError> {
        if self.shared.is_damaged() { Ok(()) } else { self.commit(self.current.clone()) }
    }
}
