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
//!
//! Keys of `pieces` and `records` end with the index of a chunk (`chunks`).
//!
//! Deltas are kept until no piece of the snapshot is older. Each change of the tables is one
//! transaction, so one complete state exists at any time. A state is used only if it has the digest
//! that was stored with it.

mod chunks;
mod rows;
mod snapshot;

use super::Identity;
use super::error::{self, StorageError};
use super::file_system::FileSystem;
use super::store;
use quorate_core::crypto::ClusterId;
use quorate_core::panic_guard::catch_panic;
use quorate_core::types::{Digest, ReplicaId, Seq};
use quorate_core::wire;
use quorate_replica::Save;
use quorate_state::Tree;
use quorate_state::tree::{Difference, Stamps};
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

const ABOUT: TableDefinition<&str, &[u8]> = TableDefinition::new("about");
const STATES: TableDefinition<u64, [u8; 32]> = TableDefinition::new("states");
const PIECES: TableDefinition<(&[u8], u32), &[u8]> = TableDefinition::new("pieces");
const DELTAS: TableDefinition<(u64, u32, u32), &[u8]> = TableDefinition::new("records");
const STAMPS: TableDefinition<&[u8], u64> = TableDefinition::new("stamps");
const STAMPED: TableDefinition<(u64, &[u8]), Option<u64>> = TableDefinition::new("stamped");

/// Version of this format.
const VERSION: u32 = 4;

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
    identity: Identity,
    /// Maximum bytes of the database's cache.
    cache_bytes: usize,
    /// None only while the database is reopened.
    database: Option<Database>,
    stored: Stored,
}

/// The content of the database.
#[derive(Clone, Default)]
struct Stored {
    /// They share memory with the replica's own states.
    trees: BTreeMap<Seq, Tree>,
    /// The checkpoint of the snapshot.
    snapshot: Option<Seq>,
    rewrite: Rewrite,
    /// Bytes of the deltas above the snapshot.
    delta_bytes: BTreeMap<Seq, u64>,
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
    /// The content is invalid.
    Corrupt(&'static str),
    Foreign(Identity),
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
        identity: Identity,
        cache_bytes: usize,
        stable: Seq,
    ) -> Result<(States, Loaded), StorageError> {
        let (path, database, stored) = (path.to_owned(), None, Stored::default());
        let mut states = States { files, path, identity, cache_bytes, database, stored };
        let loaded = states.with_database(|states| states.load())?;
        let intact = loaded.states.keys().next_back().copied();
        let latest = intact.unwrap_or_default();
        let mut first = stable.min(latest);
        if !loaded.damaged.is_empty() {
            if stable > latest {
                let damaged = loaded.damaged.iter().map(Seq::to_string).collect::<Vec<_>>();
                let damaged = damaged.join(", ");
                return Err(StorageError::StateLost { path: states.path.clone(), stable, damaged });
            }
            states.with_database(|states| states.keep_only(intact))?;
            first = latest;
        }
        let all = loaded.states.into_iter().filter(|(seq, _)| *seq >= first).collect();
        Ok((states, Loaded { states: all, damaged: loaded.damaged }))
    }

    /// Does all jobs in one durable transaction. Calls `pause` after each row of entries.
    pub(super) fn carry_out(
        &mut self,
        jobs: &[Job],
        pause: &mut dyn FnMut(),
    ) -> Result<(), StorageError> {
        self.with_database(|states| {
            let mut stored = states.stored.clone();
            let transaction = states.begin()?;
            for job in jobs {
                match job {
                    Job::Save(save) => stored.save(&transaction, save, pause)?,
                    Job::Forget(below) => stored.forget(&transaction, *below, pause)?,
                }
            }
            commit(transaction)?;
            states.stored = stored;
            Ok(())
        })
    }

    /// Opens the database again after the disk was full, as of the last commit.
    pub(super) fn reopen(&mut self) -> Result<(), StorageError> {
        self.close_database();
        let known = self.stored.trees.clone();
        self.with_database(|states| {
            if !states.load()?.damaged.is_empty() {
                return Err(StoreError::Corrupt("a state is damaged"));
            }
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
        let result = result.unwrap_or(Err(StoreError::Corrupt("the database panicked")));
        result.map_err(|error| error.into_error(path))
    }

    /// Closes the file. The database may panic again.
    fn close_database(&mut self) {
        let database = self.database.take();
        let _ = catch_panic(|| drop(database));
    }

    fn begin(&self) -> Result<WriteTransaction, StoreError> {
        let database =
            self.database.as_ref().ok_or(StoreError::Corrupt("the database is closed"))?;
        Ok(database.begin_write()?)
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
        let (stored, loaded) = read_all(&database.begin_read()?)?;
        self.stored = stored;
        Ok(loaded)
    }

    /// Deletes all states except the intact one, if there is one.
    fn keep_only(&mut self, intact: Option<Seq>) -> Result<(), StoreError> {
        let mut stored = self.stored.clone();
        let transaction = self.begin()?;
        match intact {
            Some(intact) => {
                stored.drop_from(&transaction, intact.next())?;
                stored.forget(&transaction, intact, &mut || ())?;
            }
            None => {
                clear_states(&transaction)?;
                transaction.open_table(ABOUT)?.remove("whole")?;
                stored = Stored::default();
            }
        }
        commit(transaction)?;
        self.stored = stored;
        Ok(())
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
fn check_owner(transaction: &WriteTransaction, identity: Identity) -> Result<(), StoreError> {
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
            let named = wire::decode::<(ClusterId, ReplicaId)>(owner, owner.len());
            let (cluster, replica) =
                named.map_err(|_| StoreError::Corrupt("its owner is missing"))?;
            let other = Identity { cluster, replica };
            if other == identity { Ok(()) } else { Err(StoreError::Foreign(other)) }
        }
    }
}

fn create_tables(transaction: &WriteTransaction) -> Result<(), StoreError> {
    transaction.open_table(STATES)?;
    transaction.open_table(PIECES)?;
    transaction.open_table(DELTAS)?;
    transaction.open_table(STAMPS)?;
    transaction.open_table(STAMPED)?;
    Ok(())
}

/// Deletes all states.
fn clear_states(transaction: &WriteTransaction) -> Result<(), StoreError> {
    transaction.delete_table(STATES)?;
    transaction.delete_table(PIECES)?;
    transaction.delete_table(DELTAS)?;
    transaction.delete_table(STAMPS)?;
    transaction.delete_table(STAMPED)?;
    create_tables(transaction)
}

fn read_all(transaction: &ReadTransaction) -> Result<(Stored, Loaded), StoreError> {
    let mut stored = Stored::default();
    let mut loaded = Loaded { states: BTreeMap::new(), damaged: Vec::new() };
    if let Some(bytes) = transaction.open_table(ABOUT)?.get("whole")? {
        let bytes = bytes.value().try_into();
        let bytes = bytes.map_err(|_| StoreError::Corrupt("its snapshot has no number"))?;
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
    (last, stored.rewrite) = snapshot::read(transaction, snapshot, &stamps)?;
    for (seq, digest) in digests {
        if seq > snapshot
            && let Some(before) = last.take()
        {
            let (after, bytes) = read_delta(transaction, seq, &before, &mut stamps)?;
            last = after;
            stored.delta_bytes.insert(seq, bytes);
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
    Ok((stored, loaded))
}

/// Applies the delta of a state to the previous state. Returns the result, unless the delta is
/// invalid, and the delta's bytes.
fn read_delta(
    transaction: &ReadTransaction,
    seq: Seq,
    before: &Tree,
    stamps: &mut Stamps,
) -> Result<(Option<Tree>, u64), StoreError> {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    let deltas = transaction.open_table(DELTAS)?;
    for row in chunks::join(deltas.range(delta_rows(seq..=seq))?, |(.., index)| index) {
        let (_, row) = row?;
        bytes += row.len() as u64;
        for found in rows::entries(&row) {
            let Some((key, entry)) = found else { return Ok((None, bytes)) };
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
    Ok((before.with_changes(entries, stamps, stamped.iter().map(|branch| &**branch)).ok(), bytes))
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
    fn save(
        &mut self,
        transaction: &WriteTransaction,
        save: &Save,
        pause: &mut dyn FnMut(),
    ) -> Result<(), StoreError> {
        let seq = save.seq;
        self.drop_from(transaction, seq.next())?;
        if self.trees.get(&seq).is_some_and(|tree| tree.digest() == save.digest) {
            return Ok(());
        }
        match self.trees.range(..seq).next_back() {
            Some((_, before)) => {
                remove_deltas(transaction, seq..=seq)?;
                let bytes = write_delta(transaction, seq, save.tree.changes_since(before), pause)?;
                self.delta_bytes.insert(seq, bytes);
            }
            None => {
                clear_states(transaction)?;
                self.trees.clear();
                self.delta_bytes.clear();
                write_stamps(transaction, &save.tree)?;
                self.rewrite = snapshot::write(transaction, seq, &save.tree, pause)?;
                self.set_snapshot(transaction, seq)?;
            }
        }
        transaction.open_table(STATES)?.insert(seq.0, save.digest.0)?;
        self.trees.insert(seq, save.tree.clone());
        Ok(())
    }

    /// Deletes the states from a number on, except the snapshot.
    fn drop_from(&mut self, transaction: &WriteTransaction, from: Seq) -> Result<(), StoreError> {
        let from = self.snapshot.map_or(from, |snapshot| from.max(snapshot.next()));
        remove_deltas(transaction, from..=Seq(u64::MAX))?;
        transaction.open_table(STATES)?.retain_in(from.0.., |_, _| false)?;
        self.trees.split_off(&from);
        self.delta_bytes.split_off(&from);
        Ok(())
    }

    /// Moves the snapshot to the last state at or below the number.
    fn forget(
        &mut self,
        transaction: &WriteTransaction,
        below: Seq,
        pause: &mut dyn FnMut(),
    ) -> Result<(), StoreError> {
        let Some(snapshot) = self.snapshot else { return Ok(()) };
        let next = self.trees.range(..=below).next_back().map(|(seq, _)| *seq);
        let Some(next) = next.filter(|next| *next > snapshot) else { return Ok(()) };
        fold_stamps(transaction, snapshot.next()..=next)?;
        transaction.open_table(STATES)?.retain_in(..next.0, |_, _| false)?;
        self.trees = self.trees.split_off(&next);
        self.set_snapshot(transaction, next)?;
        let above = self.delta_bytes.split_off(&next.next());
        let bytes = mem::replace(&mut self.delta_bytes, above).into_values().sum();
        let done = self.rewrite.advance(transaction, next, &self.trees[&next], bytes, pause)?;
        let mut deltas = transaction.open_table(DELTAS)?;
        Ok(deltas.retain_in(delta_rows(Seq::GENESIS..=done), |_, _| false)?)
    }

    fn set_snapshot(&mut self, transaction: &WriteTransaction, seq: Seq) -> Result<(), StoreError> {
        self.snapshot = Some(seq);
        transaction.open_table(ABOUT)?.insert("whole", &seq.0.to_le_bytes()[..])?;
        Ok(())
    }
}

/// Writes the delta of a state. Returns the bytes of its entries.
fn write_delta<'a>(
    transaction: &WriteTransaction,
    seq: Seq,
    changes: impl Iterator<Item = Difference<'a>>,
    pause: &mut dyn FnMut(),
) -> Result<u64, StoreError> {
    let mut deltas = transaction.open_table(DELTAS)?;
    let mut stamped = transaction.open_table(STAMPED)?;
    let (mut row, mut number, mut bytes) = (Row::default(), 0, 0);
    let mut insert = |number, row: &Row| {
        chunks::split(row.bytes())
            .try_for_each(|(index, chunk)| deltas.insert((seq.0, number, index), chunk).map(drop))
    };
    for change in changes {
        let (key, entry) = match change {
            Difference::Put(key, entry) => (key, Some(entry)),
            Difference::Remove(key) => (key, None),
            Difference::Stamp(branch, stamp) => {
                stamped.insert((seq.0, &branch[..]), stamp.map(|stamp| stamp.0))?;
                continue;
            }
        };
        if !row.has_room(key, entry) {
            insert(number, &row)?;
            bytes += row.bytes().len() as u64;
            number += 1;
            row.clear();
            pause();
        }
        row.push(key, entry);
    }
    insert(number, &row)?;
    Ok(bytes + row.bytes().len() as u64)
}

/// Writes the stamps of a new snapshot.
fn write_stamps(transaction: &WriteTransaction, tree: &Tree) -> Result<(), StoreError> {
    let mut stamps = transaction.open_table(STAMPS)?;
    for change in tree.changes_since(&Tree::new()) {
        if let Difference::Stamp(branch, Some(stamp)) = change {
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
