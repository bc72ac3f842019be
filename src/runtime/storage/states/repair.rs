//! Replaces a damaged database by a new one, from the states in memory (ST-13, ST-14).
//!
//! A damaged database takes no further transaction. It stays as it is until the new one is complete
//! and takes its name, so a crash leaves one of the two. Both share the intact packs, which
//! usually are most of the state, so a repair needs little room.

use super::values::Values;
use super::{
    ABOUT, DISTRUSTED, Job, States, StoreError, Stored, check_owner, commit, create_tables,
};
use crate::error::{IoResult, StorageError};
use crate::health::FileKind;
use crate::store;
use quorate_core::types::Seq;
use quorate_state::Tree;
use quorate_state::tree::TreeValue;
use std::collections::BTreeMap;
use std::mem;

impl States {
    /// Hashes the values whose stored digests the start has relied on (ST-14).
    pub(super) fn confirm_values(&mut self) -> Result<(), StorageError> {
        if mem::take(&mut self.unconfirmed).iter().all(TreeValue::matches_digest) {
            return Ok(());
        }
        self.shared.report_damage(self.packs.directory());

        // A wrong value may crash the replica, and would do so after each start, so we mark the
        // database as unusable. If the mark cannot be written, the next start finds the value too.
        drop(self.with_database(|states| states.mark_distrusted()));
        Err(self.distrust_memory())
    }

    fn mark_distrusted(&self) -> Result<(), StoreError> {
        let Some(database) = &self.database else { return Ok(()) };
        let transaction = database.begin_write()?;
        transaction.open_table(ABOUT)?.insert(DISTRUSTED, &[][..])?;
        commit(transaction)
    }

    /// Forgets the states in memory, so that only a fetched one can replace those on disk.
    fn distrust_memory(&mut self) -> StorageError {
        self.committed.clear();
        self.stored = Stored::default();
        StorageError::WrongValue
    }

    /// Writes a new database with the states that these jobs leave.
    pub(super) fn repair(&mut self, jobs: &[Job]) -> Result<(), StorageError> {
        self.close_database();
        let states = Job::apply_all(jobs, self.committed.clone());

        // We have no recent state to write until the replica has fetched one. Meanwhile we keep the
        // damaged database, because a rescue may need what is left of it.
        let latest = states.keys().next_back().copied().unwrap_or_default();
        if latest < self.needed && !jobs.iter().any(Job::is_save) {
            return Ok(());
        }
        if !states.values().all(Tree::matches_digests) {
            return Err(self.distrust_memory());
        }
        if let Err(error) = self.with_database(|own| own.replace_database(&states)) {
            // We remove the unfinished database, to leave its room to the log or a smaller state.
            self.close_database();
            drop(self.shared.files.remove(&store::unfinished(&self.shared.path)));

            // We delete the new packs only after a full disk. After another error, the new database
            // may already have replaced the old one, and would need them.
            if error.is_full() {
                self.packs.abort();
            }
            return Err(error);
        }
        self.needed = latest;
        self.shared.health.report_intact(FileKind::States);
        Ok(())
    }

    fn replace_database(&mut self, states: &BTreeMap<Seq, Tree>) -> Result<(), StoreError> {
        let values = Values::salvage(&mut self.packs).map_err(StoreError::File)?;
        self.stored = Stored { values, ..Stored::default() };
        let unfinished = store::unfinished(&self.shared.path);
        let (database, checksums) =
            store::create(&*self.shared.files, &unfinished, self.cache_bytes)?;
        self.database = Some(database);
        self.is_stale = false;

        let identity = self.identity;
        self.transact(|stored, target| {
            check_owner(target.transaction, identity)?;
            create_tables(target.transaction)?;
            stored.values.list_all(target.transaction)?;
            for (seq, tree) in states {
                stored.save(target, *seq, tree)?;
            }
            stored.values.forget_unused();
            Ok(())
        })?;

        let files = &*self.shared.files;
        let path = &self.shared.path;
        files.rename(&unfinished, path)?;
        let directory = path.parent().expect("a file is in a directory");
        files.sync_directory(directory).or_fatal("syncing", directory).map_err(StoreError::File)?;

        // The rename is durable, so no crash can bring back the old database. Only now may we
        // delete the damaged packs that it lists.
        self.shared.expected.lock().database = Some(checksums);
        self.after_commit();
        Ok(())
    }
}
