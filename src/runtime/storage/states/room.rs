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

        // A failed commit may have reached the disk anyway, so the file may hold the states from
        // before or after it.
        let mut known = Vec::from_iter(self.committed.values().cloned());
        known.extend(self.stored.trees.values().cloned());
        self.noting_damage(|states| {
            states.load(Cores::ONE)?;

            // Trees read from the file share no memory with the replica's states, so we replace
            // them with the equal trees that we already had.
            for tree in states.stored.trees.values_mut() {
                if let Some(known) = known.iter().find(|known| known.digest() == tree.digest()) {
                    *tree = known.clone();
                }
            }
            if states.shared.is_damaged() {
                return Ok(());
            }
            states.after_commit();

            // The failed transaction has grown the file, and only compacting gives that space back.
            states.database.as_mut().expect("it was just loaded").compact()?;
            states.is_stale = false;
            Ok(())
        })
    }

    /// Refuses a fetched state unless there is room for twice its rows.
    ///
    /// While the cluster's data shrinks, the replica offers us ever smaller states. Without this
    /// margin, the first one that barely fits would fill the disk for good, because the database
    /// needs room even to delete.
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
