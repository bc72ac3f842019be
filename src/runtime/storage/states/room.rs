//! Continues after the disk was too full for a state (SY-4).

use super::{Job, States, rows};
use crate::Cores;
use crate::error::{IoResult, StorageError};
use quorate_state::tree::TreeDifference;
use std::io::ErrorKind;

impl States {
    /// Opens the database again after the disk was full, as of the last commit.
    pub(crate) fn reopen(&mut self) -> Result<(), StorageError> {
        if !self.is_stale || self.shared.is_damaged() {
            return Ok(());
        }
        self.close_database();

        // A commit that has failed may be on disk all the same.
        let mut known = Vec::from_iter(self.committed.values().cloned());
        known.extend(self.stored.trees.values().cloned());
        self.noting_damage(|states| {
            states.load(Cores::ONE)?;

            // Those that were read share no memory with the replica's states.
            for tree in states.stored.trees.values_mut() {
                if let Some(known) = known.iter().find(|known| known.digest() == tree.digest()) {
                    *tree = known.clone();
                }
            }
            if states.shared.is_damaged() {
                return Ok(());
            }
            states.after_commit();

            // The file has kept all that the failed transaction has added to it.
            states.database.as_mut().expect("it was just loaded").compact()?;
            states.is_stale = false;
            Ok(())
        })
    }

    /// Refuses a fetched state unless there is room for twice its rows.
    ///
    /// While the data shrinks, the replica offers one state after another. The first that just fits
    /// would fill the disk for good, because the database needs room even to delete.
    pub(super) fn require_room(&self, jobs: &[Job]) -> Result<(), StorageError> {
        let fetched = jobs.iter().find_map(|job| match job {
            Job::Save(save) if save.is_fetched => Some(&save.tree),
            _ => None,
        });
        let Some(fetched) = fetched else { return Ok(()) };
        let latest = self.committed.values().next_back().cloned().unwrap_or_default();
        let added = fetched.changes_since(&latest).map(|change| match change {
            TreeDifference::Put(key, entry) => rows::stored_bytes(key, Some(entry)) as u64,
            TreeDifference::Remove(_) | TreeDifference::Stamp(..) => 0,
        });
        let path = &self.shared.path;
        let directory = path.parent().expect("a file is in a directory");
        let free = self.shared.files.free_bytes(directory).or_fatal("examining", directory)?;
        if free < 2 * added.sum::<u64>() {
            return Err(StorageError::Full {
                path: path.clone(),
                error: ErrorKind::StorageFull.into(),
            });
        }
        Ok(())
    }
}
