//! The states on disk: a snapshot of one checkpoint, and a delta for each later one.
//!
//! | table | content |
//! | --- | --- |
//! | `about` | the owner of the states, and the checkpoint of the snapshot |
//! | `states` | the digest of each state |
//! | `pieces` | the entries of the snapshot, in pieces of different age (`snapshot`) |
//! | `records` | the entries that each delta puts and removes (`rows`) |
//! | `stamps` | the snapshot's branches that have stamps of their own |
//! | `stamped` | the stamps that each delta changes |
//! | `packs` | the files that hold the large values of all these entries (`values`, `packs`) |
//!
//! Keys of `pieces` and `records` end with the index of a chunk (`chunks`).
//!
//! Deltas are kept until no piece of the snapshot is older. Each change of the tables is one
//! transaction, so one complete state exists at any time. A state is used only if it has the digest
//! that was stored with it.

mod chunks;
mod packs;
mod rows;
mod snapshot;
mod values;

use super::DiskOwner;
use super::error::{self, StorageError};
use super::file_system::FileSystem;
use super::store;
use packs::PackFiles;
use quorate_core::crypto::ClusterId;
use quorate_core::panic_guard::catch_panic;
use quorate_core::types::{Digest, ReplicaId, Seq};
use quorate_core::wire;
use quorate_replica::Save;
use quorate_state::Tree;
use quorate_state::tree::{Entry, KeyRange, Stamps, TreeDifference};
use redb::{
    Database, Durability, ReadTransaction, ReadableDatabase, ReadableTable, TableDefinition,
    WriteTransaction,
};
use rows::Row;
use snapshot::Rewrite;
use std::collections::BTreeMap;
use std::mem;
use std::ops::{Bound, RangeBounds, RangeInclusive};
use std::path::{Path as FilePath, PathBuf};
use std::sync::Arc;
use values::{Target, Values};

pub(crate) use packs::VALUES;

const ABOUT: TableDefinition<&str, &[u8]> = TableDefinition::new("about");
const STATES: TableDefinition<u64, [u8; 32]> = TableDefinition::new("states");
const PIECES: TableDefinition<(&[u8], u32), &[u8]> = TableDefinition::new("pieces");
const DELTAS: TableDefinition<(u64, u32, u32), &[u8]> = TableDefinition::new("records");
const PACKS: TableDefinition<u64, ()> = TableDefinition::new("packs");
const STAMPS: TableDefinition<&[u8], u64> = TableDefinition::new("stamps");
const STAMPED: TableDefinition<(u64, &[u8]), Option<u64>> = TableDefinition::new("stamped");

/// Version of this format.
const VERSION: u32 = 8;

/// A change of the stored states.
pub(super) enum Job {
    /// Saves a state, and deletes those with higher numbers, which were wrong.
    Save(Save),
    /// Deletes states below this number.
    Forget(Seq),
}

/// The state database.
pub(super) struct States {
    files: Arc<dyn FileSystem>,
    path: PathBuf,
    identity: DiskOwner,
    /// Maximum bytes of the database's cache.
    cache_bytes: usize,
    /// None only while the database is reopened.
    database: Option<Database>,
    packs: PackFiles,
    stored: Stored,
    /// Whether `stored` has the changes of a transaction that was not committed.
    is_stale: bool,
}

/// The content of the database.
#[derive(Default)]
struct Stored {
    /// They share memory with the replica's own states.
    trees: BTreeMap<Seq, Tree>,
    /// The checkpoint of the snapshot.
    snapshot: Option<Seq>,
    rewrite: Rewrite,
    /// The deltas above the snapshot.
    deltas: BTreeMap<Seq, Delta>,
    values: Values,
}

#[derive(Default)]
struct Delta {
    /// The bytes of its rows.
    bytes: u64,
    /// The large values of its entries. They are released if the delta is dropped.
    added: Vec<Digest>,
    /// The large values of the entries that it replaces or removes. They are released when the
    /// snapshot passes the delta.
    replaced: Vec<Digest>,
}

impl Delta {
    fn note_change(&mut self, before: &Tree, key: &[u8], entry: Option<&Entry>) {
        self.added.extend(entry.and_then(|entry| entry.value.digest_if_large()));
        self.replaced.extend(before.get(key).and_then(|entry| entry.value.digest_if_large()));
    }
}

/// The states found at the start.
pub(super) struct Loaded {
    /// Intact states.
    pub(super) states: BTreeMap<Seq, Tree>,
    /// Damaged states.
    pub(super) damaged: Vec<Seq>,
}

/// A failed operation of the database.
enum StoreError {
    Store(redb::Error),
    /// An operation on the files of large values.
    File(StorageError),
    /// The content is invalid.
    Corrupt(&'static str),
    Foreign(DiskOwner),
    OtherVersion(u32),
}

impl<E: Into<redb::Error>> From<E> for StoreError {
    fn from(error: E) -> StoreError {
        StoreError::Store(error.into())
    }
}

impl States {
    /// Opens or creates the database, and reads the states from `stable` on, or the latest.
    ///
    /// Refuses to delete damaged states that the log needs. An error of this program could damage
    /// those of all replicas.
    pub(super) fn open(
        files: Arc<dyn FileSystem>,
        path: &FilePath,
        identity: DiskOwner,
        cache_bytes: usize,
        stable: Seq,
    ) -> Result<(States, Loaded), StorageError> {
        let path = path.to_owned();
        let database = None;
        let packs = PackFiles::new(Arc::clone(&files), path.with_file_name(VALUES));
        let stored = Stored::default();
        let mut states =
            States { files, path, identity, cache_bytes, database, packs, stored, is_stale: false };
        let loaded = states.with_database(|states| states.load())?;
        let intact = loaded.states.keys().next_back().copied();
        let latest = intact.unwrap_or_default();
        if stable > latest {
            states.packs.spare_strays();
        }
        states.packs.delete_strays()?;

        let mut first = stable.min(latest);
        if !loaded.damaged.is_empty() {
            if stable > latest {
                let damaged =
                    loaded.damaged.iter().map(Seq::to_string).collect::<Vec<_>>().join(", ");
                return Err(StorageError::StateLost { path: states.path.clone(), stable, damaged });
            }
            states.with_database(|states| states.keep_only(intact))?;
            first = latest;
        }
        let all = loaded.states.into_iter().filter(|(seq, _)| *seq >= first).collect();
        Ok((states, Loaded { states: all, damaged: loaded.damaged }))
    }

    /// Does all jobs in one durable transaction.
    pub(super) fn carry_out(&mut self, jobs: &[Job]) -> Result<(), StorageError> {
        self.with_database(|states| {
            states.change(|stored, target| {
                for job in jobs {
                    match job {
                        Job::Save(save) => stored.save(target, save)?,
                        Job::Forget(below) => stored.forget(target.transaction, *below)?,
                    }
                }
                Ok(())
            })
        })?;
        if jobs.iter().any(|job| matches!(job, Job::Save(_))) {
            self.packs.delete_spared();
        }
        Ok(())
    }

    /// Opens the database again after the disk was full, as of the last commit.
    pub(super) fn reopen(&mut self) -> Result<(), StorageError> {
        self.close_database();
        let known = self.stored.trees.clone();
        self.with_database(|states| {
            if !states.load()?.damaged.is_empty() {
                return Err(StoreError::Corrupt("a state is damaged"));
            }
            states.packs.delete_strays().map_err(StoreError::File)?;

            // Those that were read share no memory with the replica's states.
            for (seq, tree) in &mut states.stored.trees {
                if let Some(known) = known.get(seq).filter(|known| known.digest() == tree.digest())
                {
                    *tree = known.clone();
                }
            }
            Ok(())
        })
    }

    /// Calls a function on the database, and converts its errors and panics.
    fn with_database<T>(
        &mut self,
        call: impl FnOnce(&mut States) -> Result<T, StoreError>,
    ) -> Result<T, StorageError> {
        let result = catch_panic(|| call(self));
        let path = self.path.clone();
        result
            .unwrap_or(Err(StoreError::Corrupt("the database panicked")))
            .map_err(|error| error.into_error(path))
    }

    /// Closes the file. The database may panic again.
    fn close_database(&mut self) {
        let database = self.database.take();
        let _ = catch_panic(|| drop(database));
    }

    /// Runs one transaction. After a failure, only [`States::reopen`] allows another one.
    fn change(
        &mut self,
        change: impl FnOnce(&mut Stored, &mut Target) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let database = self.database.as_ref().filter(|_| !self.is_stale);
        let transaction =
            database.ok_or(StoreError::Corrupt("the database is closed"))?.begin_write()?;
        self.is_stale = true;
        let target = &mut Target { transaction: &transaction, packs: &mut self.packs };
        let changed =
            change(&mut self.stored, target).and_then(|()| self.stored.values.finish(target));
        changed.inspect_err(|_| self.packs.abort())?;
        self.packs.before_commit().map_err(StoreError::File)?;
        commit(transaction)?;
        self.packs.after_commit();
        self.is_stale = false;
        Ok(())
    }

    /// Opens the file and reads everything.
    fn load(&mut self) -> Result<Loaded, StoreError> {
        let database = store::open(&*self.files, &self.path, self.cache_bytes)?;
        let database = self.database.insert(database);
        // On a damaged file, the database could panic twice and end the process.
        database.check_integrity()?;
        let transaction = database.begin_write()?;
        check_owner(&transaction, self.identity)?;
        create_tables(&transaction)?;
        commit(transaction)?;
        let transaction = database.begin_read()?;
        self.packs.find_strays(&values::listed_packs(&transaction)?).map_err(StoreError::File)?;
        let (stored, loaded) = read_all(&transaction, &self.packs)?;
        self.stored = stored;
        self.is_stale = false;
        Ok(loaded)
    }

    /// Deletes all states except the intact one, if there is one.
    fn keep_only(&mut self, intact: Option<Seq>) -> Result<(), StoreError> {
        self.change(|stored, &mut Target { transaction, .. }| {
            let Some(intact) = intact else {
                transaction.open_table(ABOUT)?.remove("whole")?;
                return stored.clear(transaction);
            };
            stored.drop_from(transaction, intact.next())?;
            stored.forget(transaction, intact)
        })
    }
}

impl Drop for States {
    fn drop(&mut self) {
        self.close_database();
    }
}

impl StoreError {
    fn into_error(self, path: PathBuf) -> StorageError {
        match self {
            StoreError::Store(redb::Error::Io(error)) if error::is_out_of_space(&error) => {
                StorageError::Full { path, error }
            }
            StoreError::Store(redb::Error::Io(error)) if !error::is_corruption(&error) => {
                StorageError::fatal("using", &path, error)
            }
            StoreError::Store(error) => StorageError::Unreadable { path, why: error.to_string() },
            StoreError::File(error) => error,
            StoreError::Corrupt(why) => StorageError::Unreadable { path, why: why.to_owned() },
            StoreError::Foreign(other) => {
                let cluster = other.cluster.0.short();
                StorageError::Foreign { path, replica: other.replica, cluster }
            }
            StoreError::OtherVersion(found) => {
                StorageError::OtherVersion { path, found, expected: VERSION }
            }
        }
    }
}

/// Commits durably. Opening the file is then fast even after a crash.
fn commit(mut transaction: WriteTransaction) -> Result<(), StoreError> {
    transaction.set_durability(Durability::Immediate)?;
    transaction.set_two_phase_commit(true);
    transaction.set_quick_repair(true);
    Ok(transaction.commit()?)
}

/// Records the owner and the version of a new database, or checks those of an existing one.
fn check_owner(transaction: &WriteTransaction, identity: DiskOwner) -> Result<(), StoreError> {
    let mut about = transaction.open_table(ABOUT)?;
    let found = about.get("whose")?.map(|found| found.value().to_vec());
    match found {
        None => {
            let mut bytes = VERSION.to_le_bytes().to_vec();
            wire::encode_into(&(identity.cluster, identity.replica), &mut bytes);
            about.insert("whose", &bytes[..])?;
            Ok(())
        }
        Some(bytes) => {
            let (version, owner) = bytes
                .split_first_chunk::<4>()
                .ok_or(StoreError::Corrupt("its owner is missing"))?;
            let version = u32::from_le_bytes(*version);
            if version != VERSION {
                return Err(StoreError::OtherVersion(version));
            }
            let (cluster, replica) = wire::decode::<(ClusterId, ReplicaId)>(owner, owner.len())
                .map_err(|_| StoreError::Corrupt("its owner is missing"))?;
            let other = DiskOwner { cluster, replica };
            if other == identity { Ok(()) } else { Err(StoreError::Foreign(other)) }
        }
    }
}

fn create_tables(transaction: &WriteTransaction) -> Result<(), StoreError> {
    transaction.open_table(STATES)?;
    transaction.open_table(PIECES)?;
    transaction.open_table(DELTAS)?;
    transaction.open_table(PACKS)?;
    transaction.open_table(STAMPS)?;
    transaction.open_table(STAMPED)?;
    Ok(())
}

fn read_all(
    transaction: &ReadTransaction,
    packs: &PackFiles,
) -> Result<(Stored, Loaded), StoreError> {
    let (values, large_values) = Values::read(transaction, packs)?;
    let mut stored = Stored { values, ..Stored::default() };
    let mut loaded = Loaded { states: BTreeMap::new(), damaged: Vec::new() };
    if let Some(bytes) = transaction.open_table(ABOUT)?.get("whole")? {
        let bytes = bytes
            .value()
            .try_into()
            .map_err(|_| StoreError::Corrupt("its snapshot has no number"))?;
        stored.snapshot = Some(Seq(u64::from_le_bytes(bytes)));
    }
    let mut digests = BTreeMap::new();
    for row in transaction.open_table(STATES)?.iter()? {
        let (seq, digest) = row?;
        digests.insert(Seq(seq.value()), Digest(digest.value()));
    }
    let Some(snapshot) = stored.snapshot else { return Ok((stored, loaded)) };
    if !digests.contains_key(&snapshot) {
        return Err(StoreError::Corrupt("its snapshot has no digest"));
    }
    let mut stamps = Stamps::new();
    for row in transaction.open_table(STAMPS)?.iter()? {
        let (branch, stamp) = row?;
        stamps.insert(branch.value().into(), Seq(stamp.value()));
    }
    let mut last;
    (last, stored.rewrite) = snapshot::read(transaction, snapshot, &stamps, &large_values)?;
    for (_, entry) in last.iter().flat_map(|tree| tree.range(&KeyRange::all())) {
        entry.value.digest_if_large().inspect(|digest| _ = stored.values.retain(digest));
    }
    for (seq, digest) in digests {
        if seq > snapshot
            && let Some(before) = last.take()
        {
            let (after, delta) = read_delta(transaction, seq, &before, &mut stamps, &large_values)?;
            last = after;
            for digest in &delta.added {
                _ = stored.values.retain(digest);
            }
            stored.deltas.insert(seq, delta);
        }
        match &last {
            Some(tree) if tree.digest() == digest => {
                loaded.states.insert(seq, tree.clone());
                stored.trees.insert(seq, tree.clone());
            }
            Some(tree) => {
                loaded.damaged.push(seq);
                stored.trees.insert(seq, tree.clone());
            }
            None => loaded.damaged.push(seq),
        }
    }
    stored.values.forget_unused();
    Ok((stored, loaded))
}

/// Applies the delta of a state to the previous state. Returns the result, unless the delta is
/// invalid, and the delta.
fn read_delta(
    transaction: &ReadTransaction,
    seq: Seq,
    before: &Tree,
    stamps: &mut Stamps,
    values: &values::Loaded,
) -> Result<(Option<Tree>, Delta), StoreError> {
    let mut entries = Vec::new();
    let mut delta = Delta::default();
    let deltas = transaction.open_table(DELTAS)?;
    for row in chunks::join(deltas.range(delta_rows(seq..=seq))?, |(.., index)| index) {
        let (_, row) = row?;
        delta.bytes += row.len() as u64;
        for found in rows::entries(&row, values) {
            let Some((key, entry)) = found else { return Ok((None, delta)) };
            delta.note_change(before, key, entry.as_ref());
            entries.push((Box::from(key), entry));
        }
    }
    let mut stamped = Vec::new();
    for row in transaction.open_table(STAMPED)?.range(stamp_rows(seq..=seq))? {
        let (key, stamp) = row?;
        let branch: Box<[u8]> = key.value().1.into();
        match stamp.value() {
            Some(stamp) => drop(stamps.insert(branch.clone(), Seq(stamp))),
            None => drop(stamps.remove(&branch)),
        }
        stamped.push(branch);
    }
    Ok((before.with_changes(entries, stamps, stamped.iter().map(|branch| &**branch)).ok(), delta))
}

/// The rows of these deltas.
fn delta_rows(seqs: RangeInclusive<Seq>) -> RangeInclusive<(u64, u32, u32)> {
    (seqs.start().0, 0, 0)..=(seqs.end().0, u32::MAX, u32::MAX)
}

/// The changed stamps of these deltas.
fn stamp_rows(seqs: RangeInclusive<Seq>) -> impl RangeBounds<(u64, &'static [u8])> + 'static {
    let (start, end) = seqs.into_inner();
    let end = end.0.checked_add(1);
    let end = end.map_or(Bound::Unbounded, |end| Bound::Excluded((end, &[][..])));
    (Bound::Included((start.0, &[][..])), end)
}

impl Stored {
    fn save(&mut self, target: &mut Target, save: &Save) -> Result<(), StoreError> {
        let transaction = target.transaction;
        let seq = save.seq;
        self.drop_from(transaction, seq.next())?;
        if self.trees.get(&seq).is_some_and(|tree| tree.digest() == save.digest) {
            return Ok(());
        }
        match self.trees.range(..seq).next_back() {
            Some((_, before)) => {
                remove_deltas(transaction, seq..=seq)?;
                let delta = write_delta(target, save, before, &mut self.values)?;
                self.values.release(self.deltas.insert(seq, delta).unwrap_or_default().added);
            }
            None => {
                self.clear(transaction)?;
                let entries = save.tree.range(&KeyRange::all()).map(|(_, entry)| entry);
                self.values.add_all(target, entries)?;
                write_stamps(transaction, &save.tree)?;
                self.rewrite = snapshot::write(transaction, seq, &save.tree)?;
                self.set_snapshot(transaction, seq)?;
            }
        }
        transaction.open_table(STATES)?.insert(seq.0, save.digest.0)?;
        self.trees.insert(seq, save.tree.clone());
        Ok(())
    }

    /// Deletes all states.
    fn clear(&mut self, transaction: &WriteTransaction) -> Result<(), StoreError> {
        *self = Stored { values: mem::take(&mut self.values), ..Stored::default() };
        self.values.release_all();
        transaction.delete_table(STATES)?;
        transaction.delete_table(PIECES)?;
        transaction.delete_table(DELTAS)?;
        transaction.delete_table(STAMPS)?;
        transaction.delete_table(STAMPED)?;
        create_tables(transaction)
    }

    /// Deletes the states from a number on, except the snapshot.
    fn drop_from(&mut self, transaction: &WriteTransaction, from: Seq) -> Result<(), StoreError> {
        let from = self.snapshot.map_or(from, |snapshot| from.max(snapshot.next()));
        remove_deltas(transaction, from..=Seq(u64::MAX))?;
        transaction.open_table(STATES)?.retain_in(from.0.., |_, _| false)?;
        self.trees.split_off(&from);
        self.values
            .release(self.deltas.split_off(&from).into_values().flat_map(|state| state.added));
        Ok(())
    }

    /// Moves the snapshot to the last state at or below the number.
    fn forget(&mut self, transaction: &WriteTransaction, below: Seq) -> Result<(), StoreError> {
        let Some(snapshot) = self.snapshot else { return Ok(()) };
        let next = self.trees.range(..=below).next_back().map(|(seq, _)| *seq);
        let Some(next) = next.filter(|next| *next > snapshot) else { return Ok(()) };
        fold_stamps(transaction, snapshot.next()..=next)?;
        transaction.open_table(STATES)?.retain_in(..next.0, |_, _| false)?;
        self.trees = self.trees.split_off(&next);
        self.set_snapshot(transaction, next)?;
        let above = self.deltas.split_off(&next.next());
        let passed = mem::replace(&mut self.deltas, above);
        let bytes = passed.values().map(|delta| delta.bytes).sum();
        self.values.release(passed.into_values().flat_map(|delta| delta.replaced));
        let done = self.rewrite.advance(transaction, next, &self.trees[&next], bytes)?;
        let mut deltas = transaction.open_table(DELTAS)?;
        Ok(deltas.retain_in(delta_rows(Seq::GENESIS..=done), |_, _| false)?)
    }

    fn set_snapshot(&mut self, transaction: &WriteTransaction, seq: Seq) -> Result<(), StoreError> {
        self.snapshot = Some(seq);
        transaction.open_table(ABOUT)?.insert("whole", &seq.0.to_le_bytes()[..])?;
        Ok(())
    }
}

/// Writes the delta of a state, and its new large values.
fn write_delta(
    target: &mut Target,
    Save { seq, tree, .. }: &Save,
    before: &Tree,
    values: &mut Values,
) -> Result<Delta, StoreError> {
    let transaction = target.transaction;
    let mut deltas = transaction.open_table(DELTAS)?;
    let mut stamped = transaction.open_table(STAMPED)?;
    let mut row = Row::default();
    let mut number = 0;
    let mut delta = Delta::default();
    let mut large = Vec::new();
    let mut insert = |number, row: &Row| {
        chunks::split(row.bytes())
            .try_for_each(|(index, chunk)| deltas.insert((seq.0, number, index), chunk).map(drop))
    };
    for change in tree.changes_since(before) {
        let (key, entry) = match change {
            TreeDifference::Put(key, entry) => (key, Some(entry)),
            TreeDifference::Remove(key) => (key, None),
            TreeDifference::Stamp(branch, stamp) => {
                stamped.insert((seq.0, &branch[..]), stamp.map(|stamp| stamp.0))?;
                continue;
            }
        };
        if !row.has_room(key, entry) {
            insert(number, &row)?;
            delta.bytes += row.bytes().len() as u64;
            number += 1;
            row.clear();
        }
        row.push(key, entry);
        delta.note_change(before, key, entry);
        large.extend(entry.filter(|entry| entry.value.digest_if_large().is_some()));
    }
    values.add_all(target, large.into_iter())?;
    insert(number, &row)?;
    delta.bytes += row.bytes().len() as u64;
    Ok(delta)
}

/// Writes the stamps of a new snapshot.
fn write_stamps(transaction: &WriteTransaction, tree: &Tree) -> Result<(), StoreError> {
    let mut stamps = transaction.open_table(STAMPS)?;
    for change in tree.changes_since(&Tree::new()) {
        if let TreeDifference::Stamp(branch, Some(stamp)) = change {
            stamps.insert(&branch[..], stamp.0)?;
        }
    }
    Ok(())
}

/// Applies the changed stamps of these deltas to those of the snapshot.
fn fold_stamps(
    transaction: &WriteTransaction,
    seqs: RangeInclusive<Seq>,
) -> Result<(), StoreError> {
    let mut stamps = transaction.open_table(STAMPS)?;
    let mut stamped = transaction.open_table(STAMPED)?;
    for row in stamped.extract_from_if(stamp_rows(seqs), |_, _| true)? {
        let (key, stamp) = row?;
        let (_, branch) = key.value();
        match stamp.value() {
            Some(stamp) => drop(stamps.insert(branch, stamp)?),
            None => drop(stamps.remove(branch)?),
        }
    }
    Ok(())
}

fn remove_deltas(
    transaction: &WriteTransaction,
    seqs: RangeInclusive<Seq>,
) -> Result<(), StoreError> {
    transaction.open_table(DELTAS)?.retain_in(delta_rows(seqs.clone()), |_, _| false)?;
    Ok(transaction.open_table(STAMPED)?.retain_in(stamp_rows(seqs), |_, _| false)?)
}

#[cfg(feature = "testing")]
mod audit {
    use super::*;
    use quorate_core::audit::{Audit, Audited};
    use quorate_core::fields;

    /// What was counted transaction by transaction must be what a start would count.
    impl Audited for States {
        fn audit(&self, audit: &mut Audit) {
            let Some(database) = self.database.as_ref().filter(|_| !self.is_stale) else { return };
            let transaction = database.begin_read().map_err(StoreError::from);
            let Ok((found, loaded)) =
                transaction.and_then(|transaction| read_all(&transaction, &self.packs))
            else {
                return audit.holds("the stored states can be read", false);
            };
            audit.recounted("the damaged states", Vec::new(), loaded.damaged);
            fields!(audit, &self.stored => Stored {
                counted: trees, deltas, values;
                single: rewrite;
                fixed: snapshot;
            });
            audit.recounted("the checkpoint of the snapshot", *snapshot, found.snapshot);
            audit.recounted("the stored states", digests(trees), digests(&found.trees));
            audit.recounted("the deltas", sizes(deltas), sizes(&found.deltas));
            values.compare(&found.values, audit);
        }
    }

    fn digests(trees: &BTreeMap<Seq, Tree>) -> Vec<(Seq, Digest)> {
        trees.iter().map(|(seq, tree)| (*seq, tree.digest())).collect()
    }

    fn sizes(deltas: &BTreeMap<Seq, Delta>) -> Vec<(Seq, u64, usize, usize)> {
        let size = |(seq, delta): (&Seq, &Delta)| {
            (*seq, delta.bytes, delta.added.len(), delta.replaced.len())
        };
        deltas.iter().map(size).collect()
    }
}
