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
//! that was stored with it. `scrub` looks for damage, and `repair` replaces a damaged database.
//! `room` handles a full disk.

mod chunks;
mod packs;
mod repair;
mod room;
mod rows;
mod scrub;
mod snapshot;
mod values;

use super::error::{self, StorageError};
use super::store;
use super::{Cores, DiskOwner, StorageOptions};
use packs::PackFiles;
use quorate_core::crypto::ClusterId;
use quorate_core::panic_guard::catch_panic;
use quorate_core::types::{Digest, ReplicaId, Seq};
use quorate_core::wire;
use quorate_replica::Save;
use quorate_state::Tree;
use quorate_state::tree::{Entry, KeyRange, Stamps, TreeDifference, TreeValue};
use redb::{
    Database, Durability, ReadTransaction, ReadableDatabase, ReadableTable, TableDefinition,
    WriteTransaction,
};
use rows::Row;
use snapshot::Rewrite;
use std::collections::BTreeMap;
use std::mem;
use std::ops::{Bound, RangeBounds, RangeInclusive};
use std::path::PathBuf;
use std::sync::Arc;
use values::{Target, Values};

pub(crate) use packs::VALUES;
pub(crate) use scrub::StateFiles;

const ABOUT: TableDefinition<&str, &[u8]> = TableDefinition::new("about");
const STATES: TableDefinition<u64, [u8; 32]> = TableDefinition::new("states");
const PIECES: TableDefinition<(&[u8], u32), &[u8]> = TableDefinition::new("pieces");
const DELTAS: TableDefinition<(u64, u32, u32), &[u8]> = TableDefinition::new("records");
const PACKS: TableDefinition<u64, ()> = TableDefinition::new("packs");
const STAMPS: TableDefinition<&[u8], u64> = TableDefinition::new("stamps");
const STAMPED: TableDefinition<(u64, &[u8]), Option<u64>> = TableDefinition::new("stamped");

/// The key in [`ABOUT`] that marks a database with a wrong value (ST-14).
const DISTRUSTED: &str = "distrusted";

/// Version of this format.
const VERSION: u32 = 8;

/// A change of the stored states.
pub(super) enum Job {
    /// Saves a state, and deletes those with higher numbers, which were wrong.
    Save(Save),
    /// Deletes states below this number.
    Forget(Seq),
    /// Changes no state. Like any job, it confirms the loaded values and repairs known damage.
    Repair,
}

impl Job {
    pub(super) fn is_save(&self) -> bool {
        matches!(self, Job::Save(_))
    }

    /// The states that remain after these jobs.
    pub(super) fn apply_all(jobs: &[Job], mut states: BTreeMap<Seq, Tree>) -> BTreeMap<Seq, Tree> {
        for job in jobs {
            match job {
                Job::Save(save) => {
                    states.retain(|seq, _| *seq < save.seq && !save.is_stable);
                    states.insert(save.seq, save.tree.clone());
                }
                Job::Forget(below) => {
                    let first = states.range(..=below).next_back().map(|(seq, _)| *seq);
                    states = states.split_off(&first.unwrap_or_default());
                }
                Job::Repair => {}
            }
        }
        states
    }
}

/// The state database.
pub(super) struct States {
    shared: Arc<StateFiles>,
    identity: DiskOwner,
    /// Maximum bytes of the database's cache.
    cache_bytes: usize,
    /// None while the database is reopened, or waits for its repair.
    database: Option<Database>,
    packs: PackFiles,
    stored: Stored,
    /// Whether `stored` has the changes of a transaction that was not committed.
    is_stale: bool,
    /// The intact states as of the last commit, from which a repair starts.
    committed: BTreeMap<Seq, Tree>,
    /// The checkpoint that the database must reach. Without a state at or above it, the database
    /// counts as damaged, and a repair waits for a new state before it replaces the file.
    needed: Seq,
    /// The values that the start has not hashed (ST-14).
    unconfirmed: Vec<TreeValue>,
    /// Whether the last attempt has found the disk full.
    has_lacked_room: bool,
}

/// The content of the database.
#[derive(Default)]
struct Stored {
    /// The stored states. Their trees share memory with the replica's own states.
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

/// What reading the database has found.
struct Loaded {
    stored: Stored,
    has_damaged_state: bool,
    large_values: values::Loaded,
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
    /// Opens or creates the database, and reads the intact states from `needed` on, or the latest.
    ///
    /// Damage is only reported. Nothing is deleted before a job has brought a replacement (ST-10).
    pub(super) fn open(
        shared: Arc<StateFiles>,
        identity: DiskOwner,
        options: &StorageOptions,
        needed: Seq,
    ) -> Result<(States, BTreeMap<Seq, Tree>), StorageError> {
        let mut states = States {
            packs: PackFiles::new(Arc::clone(&shared.files), shared.path.with_file_name(VALUES)),
            shared,
            identity,
            cache_bytes: options.cache_bytes,
            database: None,
            stored: Stored::default(),
            is_stale: false,
            committed: BTreeMap::new(),
            needed,
            unconfirmed: Vec::new(),
            has_lacked_room: false,
        };
        states.noting_damage(|states| {
            states.unconfirmed = states.load(options.cores())?.into_values().collect();
            states.after_commit();
            Ok(())
        })?;
        let latest = states.committed.keys().next_back().copied().unwrap_or_default();
        let found = states.committed.clone().split_off(&needed.min(latest));
        Ok((states, found))
    }

    /// Does all jobs in one durable transaction.
    pub(super) fn carry_out(&mut self, jobs: &[Job]) -> Result<(), StorageError> {
        self.confirm_values()?;
        if self.has_lacked_room {
            self.require_room(jobs)?;
        }
        let result = self.change_or_repair(jobs);
        self.has_lacked_room = result.as_ref().is_err_and(StorageError::is_full);
        if self.has_lacked_room {
            // Reopening frees the space that the failed attempt took, which the log may need.
            self.reopen()?;
        }
        result
    }

    fn change_or_repair(&mut self, jobs: &[Job]) -> Result<(), StorageError> {
        let has_changes = jobs.iter().any(|job| !matches!(job, Job::Repair));
        if has_changes && !self.shared.is_damaged() {
            self.noting_damage(|states| {
                states.transact(|stored, target| stored.carry_out(target, jobs))?;
                states.after_commit();
                Ok(())
            })?;
        }
        if self.shared.is_damaged() { self.repair(jobs) } else { Ok(()) }
    }

    /// Like [`States::with_database`], but damage is reported for a repair, and is no error.
    fn noting_damage(
        &mut self,
        call: impl FnOnce(&mut States) -> Result<(), StoreError>,
    ) -> Result<(), StorageError> {
        match self.with_database(call) {
            Err(StorageError::Unreadable { path, why }) => {
                tracing::warn!(why, "cannot read the saved states");
                self.shared.report_damage(&path);
                Ok(())
            }
            other => other,
        }
    }

    /// Calls a function on the database, and converts its errors and panics.
    fn with_database<T>(
        &mut self,
        call: impl FnOnce(&mut States) -> Result<T, StoreError>,
    ) -> Result<T, StorageError> {
        let result = catch_panic(|| call(self));
        let path = self.shared.path.clone();
        result
            .unwrap_or(Err(StoreError::Corrupt("the database panicked")))
            .map_err(|error| error.into_error(path))
    }

    /// Closes the file. A damaged database may panic even while it closes, so we catch that.
    fn close_database(&mut self) {
        self.shared.expected.lock().database = None;
        let database = self.database.take();
        let _ = catch_panic(|| drop(database));
    }

    /// Runs one transaction. After a failure, only [`States::reopen`] allows another one.
    fn transact(
        &mut self,
        change: impl FnOnce(&mut Stored, &mut Target) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let database = self.database.as_ref().filter(|_| !self.is_stale);
        self.is_stale = true;
        let transaction =
            database.ok_or(StoreError::Corrupt("the database is closed"))?.begin_write()?;
        let target = &mut Target { transaction: &transaction, packs: &mut self.packs };
        let changed =
            change(&mut self.stored, target).and_then(|()| self.stored.values.finish(target));
        changed.inspect_err(|_| self.packs.abort())?;
        self.packs.before_commit().map_err(StoreError::File)?;
        commit(transaction)?;
        self.is_stale = false;
        Ok(())
    }

    /// Updates our bookkeeping after a commit, and deletes the packs that are no longer listed.
    fn after_commit(&mut self) {
        self.committed = self.stored.trees.clone();
        if !self.shared.is_damaged() {
            self.needed = self.committed.keys().next_back().copied().unwrap_or_default();
        }
        self.shared.expected.lock().packs = self.stored.values.pack_lengths();
        self.packs.after_commit();
    }

    /// Opens the file and reads everything. Returns the large values.
    fn load(&mut self, cores: Cores) -> Result<values::Loaded, StoreError> {
        // We do not create an empty database in place of a missing one, because an operator may
        // have moved the file and may put it back.
        if self.needed > Seq::GENESIS && !self.shared.files.exists(&self.shared.path)? {
            return Err(StoreError::Corrupt("it is missing"));
        }
        let (database, checksums) =
            store::open(&*self.shared.files, &self.shared.path, self.cache_bytes)?;
        let database = self.database.insert(database);
        // We check the whole file first. Using a damaged one could make the database panic again
        // while it unwinds, which would abort the process.
        database.check_integrity()?;
        let transaction = database.begin_write()?;
        check_owner(&transaction, self.identity)?;
        create_tables(&transaction)?;
        commit(transaction)?;
        let transaction = database.begin_read()?;
        self.packs.find_strays(&values::listed_packs(&transaction)?).map_err(StoreError::File)?;
        let loaded = read_all(&transaction, &self.packs, cores)?;
        self.stored = loaded.stored;

        let latest = self.stored.trees.keys().next_back().copied().unwrap_or_default();
        if let Some(pack) = self.stored.values.damaged {
            self.shared.report_damage(&self.packs.path(pack));
        } else if loaded.has_damaged_state || latest < self.needed {
            self.shared.report_damage(&self.shared.path);
        } else {
            self.shared.expected.lock().database = Some(checksums);
            self.packs.delete_strays().map_err(StoreError::File)?;
        }
        Ok(loaded.large_values)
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
    cores: Cores,
) -> Result<Loaded, StoreError> {
    if transaction.open_table(ABOUT)?.get(DISTRUSTED)?.is_some() {
        return Err(StoreError::Corrupt("an earlier process has found a wrong value in it"));
    }
    let (values, large_values) = Values::read(transaction, packs, cores)?;
    let mut stored = Stored { values, ..Stored::default() };
    let mut has_damaged_state = false;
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
    let Some(snapshot) = stored.snapshot else {
        return Ok(Loaded { stored, has_damaged_state, large_values });
    };
    if !digests.contains_key(&snapshot) {
        return Err(StoreError::Corrupt("its snapshot has no digest"));
    }
    let mut stamps = Stamps::new();
    for row in transaction.open_table(STAMPS)?.iter()? {
        let (branch, stamp) = row?;
        stamps.insert(branch.value().into(), Seq(stamp.value()));
    }
    let mut last;
    (last, stored.rewrite) = snapshot::read(transaction, snapshot, &stamps, &large_values, cores)?;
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
        cores.map(last.iter().flat_map(Tree::hashing_tasks).collect(), |task| task());
        match last.as_ref().filter(|tree| tree.digest() == digest) {
            Some(tree) => _ = stored.trees.insert(seq, tree.clone()),
            None => has_damaged_state = true,
        }
    }
    stored.values.forget_unused();
    Ok(Loaded { stored, has_damaged_state, large_values })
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
    fn carry_out(&mut self, target: &mut Target, jobs: &[Job]) -> Result<(), StoreError> {
        for job in jobs {
            match job {
                Job::Save(save) => {
                    self.save(target, save.seq, &save.tree)?;
                    if save.is_stable {
                        self.forget(target.transaction, save.seq)?;
                    }
                }
                Job::Forget(below) => self.forget(target.transaction, *below)?,
                Job::Repair => {}
            }
        }
        Ok(())
    }

    fn save(&mut self, target: &mut Target, seq: Seq, tree: &Tree) -> Result<(), StoreError> {
        let transaction = target.transaction;
        self.drop_from(transaction, seq.next())?;
        if self.trees.get(&seq).is_some_and(|stored| stored.digest() == tree.digest()) {
            return Ok(());
        }
        match self.trees.range(..seq).next_back() {
            Some((_, before)) => {
                remove_deltas(transaction, seq..=seq)?;
                let delta = write_delta(target, seq, tree, before, &mut self.values)?;
                self.values.release(self.deltas.insert(seq, delta).unwrap_or_default().added);
            }
            None => {
                if self.snapshot.is_some() {
                    self.clear(transaction)?;
                }
                let entries = tree.range(&KeyRange::all()).map(|(_, entry)| entry);
                self.values.add_all(target, entries)?;
                write_stamps(transaction, tree)?;
                self.rewrite = snapshot::write(transaction, seq, tree)?;
                self.set_snapshot(transaction, seq)?;
            }
        }
        transaction.open_table(STATES)?.insert(seq.0, tree.digest().0)?;
        self.trees.insert(seq, tree.clone());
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
    seq: Seq,
    tree: &Tree,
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
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    /// What was counted transaction by transaction must be what a start would count.
    impl Invariants for States {
        fn check_invariants(&self, inspection: &mut Inspection) {
            let Some(database) = self.database.as_ref().filter(|_| !self.is_stale) else { return };
            let transaction = database.begin_read().map_err(StoreError::from);
            let Ok(Loaded { stored: found, has_damaged_state, .. }) =
                transaction.and_then(|transaction| read_all(&transaction, &self.packs, Cores::ONE))
            else {
                return inspection.holds("the stored states can be read", false);
            };
            inspection.holds("the stored states are intact", !has_damaged_state);
            fields!(inspection, &self.stored => Stored {
                counted: trees, deltas, values;
                single: rewrite;
                fixed: snapshot;
            });
            inspection.recounted("the checkpoint of the snapshot", *snapshot, found.snapshot);
            inspection.recounted("the stored states", digests(trees), digests(&found.trees));
            inspection.recounted("the deltas", sizes(deltas), sizes(&found.deltas));
            values.compare(&found.values, inspection);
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
