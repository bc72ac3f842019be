//! Simulates a replica's disk: the real storage code on a simulated file system.
//!
//! It also records which data the storage reported as durable. The checker relies on that, and each
//! start must find it again.
//!
//! The state database is slow, so only some disks have it. The others use [`StatesInMemory`].

mod damage;
mod durable;
#[cfg(test)]
mod tests;

pub use damage::Outlook;

use super::checker::OnDisk;
use damage::Unrepaired;
use durable::{Appended, DurableData, DurableLog};
use quorate_core::random::Random;
use quorate_core::sync::Mutex;
use quorate_core::types::{Digest, Epoch, Seq};
use quorate_core::wire;
use quorate_driver::Disk as _;
use quorate_message::{EpochProof, LedgerResponse};
use quorate_replica::{
    ArchiveRange, ArchiveRead, Compaction, DeferredAnswer, Durable, Record, Save, StoredKeys,
};
use quorate_state::Tree;
use quorate_storage::file_system::FileSystem;
use quorate_storage::log::{KEY_FILE, Log, Replayed};
use quorate_storage::simulated::{SimulatedFiles, StatesInMemory, rescue_archive, set_aside};
use quorate_storage::{
    DiskOwner, FileKind, Found, OnSaved, Storage, StorageError, StorageOptions, Worker,
};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// One in this many disks has the real store of states.
const STORES_EVERY: u64 = 6;

/// Sizes of a log segment in bytes; each disk draws one.
const SEGMENT_BYTES: [u64; 3] = [4 << 10, 16 << 10, 64 << 10];

/// One in this many disks writes each record in its own frame, with its own sync. So a crash can
/// separate records that were appended together.
const SINGLE_RECORDS_EVERY: u64 = 8;

/// Upper limits for the operations before a crash. A sync takes few, writing a state takes many.
const MAX_OPERATIONS: [u64; 3] = [8, 40, 400];

/// Upper limit for the syncs before one fails.
const MAX_SYNCS: u64 = 4;

/// Pages that are left on a full disk. With a few, a write fails after its first parts.
const FREE_PAGES: [usize; 6] = [0, 0, 0, 1, 3, 12];

const DIRECTORY: &str = "/data";

/// No run fills a log of this size.
const UNLIMITED_BYTES: u64 = 1 << 30;

/// Sizes up to which a log keeps an archive; each disk draws one.
const LEDGER_BYTES: [u64; 5] = [0, 32 << 10, 256 << 10, UNLIMITED_BYTES, UNLIMITED_BYTES];

/// A simulated disk of one replica.
pub struct Disk {
    files: SimulatedFiles,
    options: StorageOptions,
    /// None if the disk has the state database.
    states_in_memory: Option<StatesInMemory>,
    open: Option<Open>,
    /// Data that the storage reported as durable.
    durable: DurableData,
    /// Appended data that is not synced.
    unsynced: Vec<Appended>,
    /// The latest epoch whose proof is durable.
    proven: Epoch,
    /// Keys whose write has begun, and was not confirmed.
    unconfirmed_keys: Option<StoredKeys>,
    is_marked_rolled_back: bool,
    pub slow: bool,
    /// Decides during which writes a nearly full disk is full.
    pub shortages: Option<Random>,
    is_full: bool,
    is_failing: bool,
    /// States that remain after the next crash, if the disk ignores syncs now.
    remaining_states: Option<BTreeMap<Seq, Tree>>,
    damage: Option<Unrepaired>,
}

/// What a running process has.
struct Open {
    identity: DiskOwner,
    /// None after a shutdown.
    storage: Option<Storage>,
    /// States to write whose result was not reported yet.
    saving: BTreeMap<Seq, Tree>,
    /// States that were just reported as saved.
    saved: Arc<Mutex<Vec<(Seq, Digest)>>>,
    /// Whether a sync of the log has failed.
    is_torn: bool,
    will_crash: bool,
    /// The batch that a follower has just not got from the log.
    unserved: Arc<Mutex<Option<Seq>>>,
    /// A duty that the storage has neglected.
    neglect: Option<&'static str>,
    has_state_error: Arc<AtomicBool>,
}

impl quorate_driver::Disk for Disk {
    fn add_epoch_proof(&mut self, epoch: Epoch, proof: &EpochProof) -> Result<(), StorageError> {
        self.with_shortage(300, |disk| disk.storage().add_epoch_proof(epoch, proof))?;
        self.proven = epoch;
        Ok(())
    }

    fn append(
        &mut self,
        compaction: Option<Compaction>,
        records: &[Record],
    ) -> Result<(), StorageError> {
        self.storage().append(compaction.clone(), records)?;
        self.unsynced.extend(compaction.map(Appended::Compaction));
        self.unsynced.extend(records.iter().cloned().map(Appended::Record));
        Ok(())
    }

    fn sync(&mut self) -> Result<Durable, StorageError> {
        let begins_epoch = self.unsynced.iter().any(Appended::begins_epoch);
        let must_write = self.has_unsynced();
        let result =
            self.with_shortage(if begins_epoch { 500 } else { 5 }, |disk| disk.storage().sync());
        self.process().is_torn = result.is_err();
        if result.is_ok() && must_write {
            self.durable.apply(take(&mut self.unsynced));
            if begins_epoch && Record::epoch_of(&self.durable.log.records) > self.proven {
                self.process().neglect = Some("has the log of an epoch without its proof");
            }
        }
        result
    }

    fn store_keys(&mut self, keys: &StoredKeys) -> Result<(), StorageError> {
        if keys.epoch != Record::epoch_of(&self.durable.log.records) {
            self.process().neglect = Some("gets the keys of an epoch before its first records");
        }
        self.unconfirmed_keys = Some(keys.clone());
        self.with_shortage(300, |disk| disk.storage().store_keys(keys))?;
        let previous = std::mem::replace(&mut self.durable.keys, self.unconfirmed_keys.take());
        if let Some(previous) = previous {
            self.check_erased(&previous, keys);
        }
        Ok(())
    }

    fn save(&mut self, save: Save) {
        // Other states from this number on were wrong.
        self.durable.states.retain(|seq, tree| *seq < save.seq || tree.digest() == save.digest);
        if save.is_stable {
            let certifies = |record: &Record| matches!(record, Record::Stable(stable) if stable.seq() >= save.seq);
            if !self.durable.log.records.iter().any(certifies) {
                self.process().neglect = Some("may delete states for one without a certificate");
            }
            self.durable.stable_saves.insert(save.seq);
        }
        if save.is_fetched {
            // The storage need not write the states that still wait (SY-4).
            self.process().saving.clear();
        }
        self.process().saving.insert(save.seq, save.tree.clone());
        self.storage().save(save);
    }

    fn read_archive(&mut self, read: ArchiveRead) -> DeferredAnswer {
        let reader = self.open_storage().expect("the process runs").archive_reader();
        let unserved = Arc::clone(&self.process().unserved);
        read.answer(move |range| {
            let response = reader.read(range);
            if !matches!(&response, LedgerResponse::Records(records) if !records.is_empty()) {
                *unserved.lock() = Some(range.after.next());
            }
            response
        })
    }

    fn mark_rolled_back(&mut self) -> Result<(), StorageError> {
        self.storage().mark_rolled_back()?;
        self.is_marked_rolled_back = !self.ignores_syncs();
        Ok(())
    }

    fn poll_repair(&mut self) -> Result<Option<Seq>, StorageError> {
        self.storage().poll_repair()
    }
}

impl Disk {
    pub fn new(random: &mut Random) -> Disk {
        let segment_bytes = random.pick(&SEGMENT_BYTES).copied().unwrap_or(SEGMENT_BYTES[0]);
        let frame_bytes = if random.below(SINGLE_RECORDS_EVERY) == 0 { 1 } else { usize::MAX };
        // With segments of 1 KiB, most syncs span several of them.
        let segment_bytes =
            if frame_bytes == 1 && random.in_thousand(200) { 1 << 10 } else { segment_bytes };
        let ledger_bytes = random.pick(&LEDGER_BYTES).copied().unwrap_or(0);
        Disk {
            states_in_memory: (random.below(STORES_EVERY) > 0).then(StatesInMemory::default),
            files: SimulatedFiles::new(random.any()),
            options: StorageOptions {
                segment_bytes,
                frame_bytes,
                cache_bytes: 1 << 20,
                ledger_bytes,
                has_threads: false,
                ..StorageOptions::default()
            },
            open: None,
            durable: DurableData::default(),
            unsynced: Vec::new(),
            proven: Epoch::FIRST,
            unconfirmed_keys: None,
            is_marked_rolled_back: false,
            slow: false,
            shortages: None,
            is_full: false,
            is_failing: false,
            remaining_states: None,
            damage: None,
        }
    }

    fn process(&mut self) -> &mut Open {
        self.open.as_mut().expect("only a running process uses its disk")
    }

    fn storage(&mut self) -> &mut dyn quorate_driver::Disk {
        self.process().storage.as_mut().expect("the process has not shut down")
    }

    fn open_storage(&self) -> Option<&Storage> {
        self.open.as_ref()?.storage.as_ref()
    }

    /// Opens the storage for a new process. `recover` first sets all existing data aside.
    pub fn open(
        &mut self,
        identity: DiskOwner,
        recover: bool,
        on_saved: OnSaved,
    ) -> Result<Found, StorageError> {
        self.files = self.files.restart();
        self.open = None;
        if let Some(known) = &mut self.damage {
            known.is_scrubbed = false;
        }
        if recover {
            self.unconfirmed_keys = None;
            self.is_marked_rolled_back = false;
            if let Err(error) = set_aside(&self.files, Path::new(DIRECTORY)) {
                // After a failed sync, a file may look moved, and return with the next power
                // failure. So the operator reboots to see what is really there.
                self.files.lose_power(0);
                return Err(error);
            }
            self.durable = Default::default();
            self.damage = None;
            self.unsynced = Default::default();
            self.proven = Default::default();
        }
        let saved = Arc::<Mutex<Vec<_>>>::default();
        let has_state_error = Arc::<AtomicBool>::default();
        let results = Arc::clone(&saved);
        let has_failed = Arc::clone(&has_state_error);
        let on_saved: OnSaved = Box::new(move |result| {
            results.lock().extend(result.as_ref().ok().copied());
            has_failed
                .fetch_or(result.as_ref().is_err_and(|error| !error.is_full()), Ordering::Relaxed);
            on_saved(result);
        });
        if self.is_full {
            // A start that needs room takes it from the archive, too.
            self.durable.archive.clear();
        }
        let (storage, found) = self.open_files(identity, on_saved)?;
        assert!(!self.is_marked_rolled_back, "a start accepts a disk that was rolled back (ST-5)");
        let storage = Some(storage);
        let saving = BTreeMap::new();
        self.open = Some(Open {
            identity,
            storage,
            saving,
            saved,
            is_torn: false,
            will_crash: false,
            unserved: Arc::default(),
            neglect: None,
            has_state_error,
        });
        Ok(found)
    }

    fn open_files(
        &self,
        identity: DiskOwner,
        on_saved: OnSaved,
    ) -> Result<(Storage, Found), StorageError> {
        let path = Path::new(DIRECTORY);
        let options = self.options.clone();
        match &self.states_in_memory {
            Some(states) => states.open(&self.files, path, identity, options, on_saved),
            None => {
                Storage::open_on(Arc::new(self.files.clone()), path, identity, options, on_saved)
            }
        }
    }

    fn read_log(
        &self,
        files: &SimulatedFiles,
        identity: DiskOwner,
    ) -> Result<Replayed, StorageError> {
        let opened =
            Log::open(Arc::new(files.clone()), Path::new(DIRECTORY), identity, &self.options);
        opened.map(|(_, replayed)| replayed)
    }

    /// Takes the found data as the durable data from now on.
    ///
    /// Returns a description of durable data that was not found.
    pub fn adopt(&mut self, found: &Found) -> Option<String> {
        let found = &found.disk;
        let saved = self.beginning_of(&found.records);
        let replacement = found.states.keys().rfind(|seq| self.durable.stable_saves.contains(seq));
        let first_needed = saved.max(replacement.copied());
        let lost_state = self.durable.states.iter().find(|(seq, tree)| {
            let is_there =
                found.states.get(seq).is_some_and(|found| found.digest() == tree.digest());
            Some(**seq) >= first_needed && !is_there && !self.is_damaged()
        });
        let unconfirmed = self.unconfirmed_keys.take();
        let has_keys =
            found.keys == self.durable.keys || (unconfirmed.is_some() && found.keys == unconfirmed);
        let lost = match (saved, lost_state) {
            (None, _) => Some("log records".to_owned()),
            (Some(_), Some((seq, _))) => Some(format!("the state at {seq:?}")),
            _ if (found.epoch_proofs.len() as u64) < self.proven.0 && !self.is_damaged() => {
                Some("an epoch proof".into())
            }
            _ if !has_keys => Some("its voting keys".into()),
            _ => None,
        };
        self.proven = Epoch(found.epoch_proofs.len() as u64);
        self.durable.log = DurableLog::of(&found.records, saved.unwrap_or_default());
        self.durable.states = found.states.clone();
        self.durable.keys = found.keys.clone();
        self.unsynced.clear();
        let lost = lost.or_else(|| self.find_lost_archive());
        if lost.is_some() {
            self.durable.archive.clear();
        }
        lost
    }

    /// The saved state at which a log with these records begins, unless it lacks durable ones.
    fn beginning_of(&self, found: &[Record]) -> Option<Seq> {
        let is_enough =
            if self.is_damaged() { DurableLog::has_promises_in } else { DurableLog::equals };
        self.durable.log.beginning_of(&self.unsynced, |log| is_enough(log, found))
    }

    /// A copy of the files on which no operation fails.
    fn reliable_files(&self, seed: u64) -> SimulatedFiles {
        let files = self.files.copy(seed);
        files.fail_sync(None);
        files.fail_operation(None);
        files.set_free(None, false);
        files
    }

    /// Whether a follower must get this batch (LG-2).
    fn must_serve(&self, seq: Seq) -> bool {
        let is_archived =
            self.options.ledger_bytes == UNLIMITED_BYTES && self.durable.archive.contains(&seq);
        (is_archived || self.durable.log.decided.contains_key(&seq)) && !self.is_damaged()
    }

    /// Describes a batch that a follower or a rescue (RS-1) would miss.
    fn find_lost_archive(&self) -> Option<String> {
        let reader = self.open_storage().filter(|_| !self.is_failing)?.archive_reader();
        let rescued = rescue_archive(&self.files, Path::new(DIRECTORY));
        let rescued: BTreeSet<Seq> = rescued.iter().filter_map(Record::seq).collect();
        let mut served_through = Seq::GENESIS;
        for &seq in self.durable.archive.iter().filter(|seq| self.must_serve(**seq)) {
            if seq > served_through {
                let last = Seq(u64::MAX);
                let after = seq.previous();
                let range = ArchiveRange {
                    after,
                    last,
                    certified: last,
                    epoch_end: None,
                    bytes: usize::MAX,
                };
                if let LedgerResponse::Records(records) = reader.read(range) {
                    served_through = after.plus(records.len() as u64);
                }
            }
            if seq > served_through || !rescued.contains(&seq) {
                return Some(format!("the decided batch {seq:?}"));
            }
        }
        None
    }

    /// Returns the data that would survive a crash now, as the disk reported it.
    pub fn durable_data(&self) -> OnDisk<'_> {
        OnDisk {
            records: self.durable.log.records.iter().collect(),
            decided: &self.durable.log.decided,
            states: &self.durable.states,
            lost_state: self.is_damaged(),
        }
    }

    /// Returns a description of the durable data that a start would miss after a power failure now.
    pub fn probe(&mut self, random: &mut Random) -> Option<String> {
        let identity = self.open.as_ref()?.identity;
        let mut copy = self.copy(random);
        if copy.outlook(identity) != Outlook::KeepsKey {
            copy.undo_damage();
        }
        match copy.open(identity, false, Box::new(drop)) {
            Ok(found) => copy.adopt(&found),
            Err(error) => Some(error.to_string()),
        }
    }

    /// Whether the disk has the real store of states.
    pub fn has_store(&self) -> bool {
        self.states_in_memory.is_none()
    }

    /// Whether the next sync has anything to write.
    pub fn has_unsynced(&self) -> bool {
        self.unsynced.iter().any(Appended::is_awaited)
            || self.open_storage().is_some_and(Storage::has_waiting)
    }

    pub fn ignores_syncs(&self) -> bool {
        self.remaining_states.is_some()
    }

    /// Whether the process has just ended within a file operation.
    pub fn has_crashed(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.will_crash) && self.files.has_ended()
    }

    pub fn has_work(&self, worker: Worker) -> bool {
        let Some(storage) = self.open_storage() else { return false };

        // These threads also wake up by their timers, which matters only after damage.
        let is_due = self.damage.is_some_and(|known| match worker {
            Worker::Scrub => !known.is_scrubbed && storage.health().scrubs > 0,
            Worker::Housekeeping => true,
            Worker::States => false,
        });
        is_due || storage.has_work(worker)
    }

    pub fn work(&mut self, worker: Worker) {
        if self.has_work(worker) {
            self.with_shortage(400, |disk| {
                if let Some(storage) = &mut disk.process().storage {
                    storage.work(worker);
                    // What a full disk has kept the scrub from writing needs another pass.
                    let damaged = storage.health().damaged;
                    let is_left = [FileKind::VotingKeys, FileKind::EpochProofs]
                        .iter()
                        .any(|kind| damaged.contains_key(kind));
                    if worker == Worker::Scrub
                        && !storage.has_work(worker)
                        && !is_left
                        && let Some(known) = &mut disk.damage
                    {
                        known.is_scrubbed = true;
                    }
                }
                if worker == Worker::Housekeeping && disk.is_full {
                    // The archive gives way on a full disk.
                    disk.durable.archive.clear();
                }
                disk.record_saved_states();
            });
        }
    }

    /// With this chance per thousand, a nearly full disk is full during the write.
    fn with_shortage<T>(&mut self, chance: u64, write: impl FnOnce(&mut Disk) -> T) -> T {
        let random = self.shortages.as_mut().filter(|_| !self.is_full);
        let Some(mut random) =
            random.and_then(|random| random.in_thousand(chance).then(|| random.fork()))
        else {
            return write(self);
        };
        self.fill(true, &mut random);
        let result = write(self);
        self.fill(false, &mut random);
        result
    }

    /// No file may keep a secret that the replica has replaced (EP-2).
    fn check_erased(&mut self, previous: &StoredKeys, keys: &StoredKeys) {
        let secrets = |keys: &StoredKeys| {
            Vec::from_iter(keys.current.iter().chain([&keys.next]).map(wire::encode))
        };
        let mut erased = secrets(previous);
        erased.retain(|secret| !secrets(keys).contains(secret));
        let has_secret = |bytes: Vec<u8>| {
            bytes.windows(32).any(|window| {
                erased.iter().any(|secret| window[0] == secret[0] && window == secret)
            })
        };
        let is_key_file = |path: &std::path::PathBuf| {
            path.parent() == Some(Path::new(DIRECTORY))
                && path.file_stem() == Some(KEY_FILE.as_ref())
        };
        let paths = self.files.paths().into_iter().filter(is_key_file);
        if self.is_readable() && paths.flat_map(|path| self.files.read(&path)).any(has_secret) {
            self.process().neglect = Some("keeps the voting secret of an earlier epoch");
        }
    }

    /// Before any output of an epoch leaves, the disk must have the keys of that epoch (ST-8).
    pub fn check_keys(&mut self, epoch: Epoch) {
        if self.durable.keys.as_ref().is_none_or(|keys| keys.epoch != epoch) {
            self.process().neglect = Some("lacks the voting keys of its epoch");
        }
    }

    /// Whether no operation is planned to fail.
    fn is_readable(&self) -> bool {
        !self.is_failing && self.open.as_ref().is_some_and(|open| !open.will_crash)
    }

    /// The storage, if reading it neither fails nor finds damage that was done on purpose.
    pub fn readable_storage(&self) -> Option<&Storage> {
        self.open_storage().filter(|_| self.is_readable() && !self.is_damaged())
    }

    /// Checks the latest response from the log's archive.
    pub fn check_unserved(&mut self) {
        let unserved = self.process().unserved.lock().take();
        if unserved.is_some_and(|seq| self.is_readable() && self.must_serve(seq)) {
            self.process().neglect = Some("withholds a decided batch from a follower");
        }
    }

    /// Describes work that the storage should have done, and that none of its workers will do.
    pub fn find_neglect(&mut self) -> Option<&'static str> {
        let open = self.open.as_mut()?;
        let storage = open.storage.as_ref()?;
        let may_save =
            storage.has_work(Worker::States) || open.has_state_error.load(Ordering::Relaxed);
        if !open.saving.is_empty() && !may_save {
            Some("has dropped a state")
        } else {
            open.neglect.take()
        }
    }

    fn record_saved_states(&mut self) {
        let Some(open) = &mut self.open else { return };
        for (seq, digest) in take(&mut *open.saved.lock()) {
            if let Some(tree) = open.saving.remove(&seq).filter(|tree| tree.digest() == digest) {
                self.durable.states.insert(seq, tree);
            }
        }
    }

    /// Lets the workers finish, for a shutdown in good order.
    pub fn close(&mut self) {
        assert!(!self.has_unsynced(), "a replica stops without a sync of its log");
        self.process().storage = None;
        self.record_saved_states();
    }

    /// Ends the process, with each of its threads at any file operation. The power may fail too,
    /// and the next starts may crash.
    ///
    /// Returns whether the process ended between the syncs of one written state.
    pub fn crash(&mut self, random: &mut Random) -> bool {
        let is_in_commit = self.open_storage().is_some()
            && random.in_thousand(600)
            && self.interrupt_threads(random);
        self.files = self.files.restart();
        let Some(Open { identity, is_torn, .. }) = self.open.take() else { return false };
        if is_torn && self.remaining_states.is_none() {
            self.check_torn_write(identity);
        }
        let remaining_states = self.remaining_states.take();
        if remaining_states.is_some() {
            self.files.lose_power(0);
        } else {
            self.may_lose_power(random);
        }
        while random.in_thousand(200) {
            self.files = self.files.restart();
            self.plan_crash(random);
            drop(self.open_files(identity, Box::new(drop)));
            self.may_lose_power(random);
        }
        if is_torn || remaining_states.is_some() {
            self.find_remaining(identity, remaining_states);
        }
        is_in_commit
    }

    /// The threads use different files, so their order does not matter.
    fn interrupt_threads(&mut self, random: &mut Random) -> bool {
        let files = self.files.clone();
        let mut is_in_commit = false;
        for worker in Worker::ALL {
            let syncs = files.syncs();
            files.interrupt_after(draw_operations(random), || self.work(worker));
            is_in_commit |= worker == Worker::States && files.has_ended() && files.syncs() > syncs;
        }
        // The process often ends between a write and its sync.
        let operations = if random.in_thousand(500) { 1 } else { draw_operations(random) };
        drop(files.interrupt_after(operations, || self.sync()));
        is_in_commit
    }

    /// Checks that the log is readable whichever sectors of its last write are lost.
    fn check_torn_write(&self, identity: DiskOwner) {
        let is_good = |seed, kept| {
            let files = self.reliable_files(seed);
            files.undo_damage();
            files.lose_power(kept);
            let found = self.read_log(&files.restart(), identity);
            found.is_ok_and(|found| self.beginning_of(&found.records).is_some())
        };
        // A disk may be damaged for other reasons.
        if is_good(0, 0) && is_good(0, 1_000) {
            assert!((1..16).all(|seed| is_good(seed, 600)), "a torn write damages the log");
        }
    }

    /// Ends the process within one of its next operations.
    pub fn plan_crash(&mut self, random: &mut Random) {
        if let Some(open) = &mut self.open {
            open.will_crash = true;
        }
        self.files.end_after(draw_operations(random));
    }

    fn may_lose_power(&self, random: &mut Random) {
        if random.in_thousand(700) {
            self.files.lose_power(draw_kept_share(random));
        }
    }

    /// Finds out which data remained after a crash within a sync, or on a disk that ignored syncs.
    ///
    /// Data that a correct disk lost is not removed from the expected data. The next start will
    /// report it.
    fn find_remaining(
        &mut self,
        identity: DiskOwner,
        remaining_states: Option<BTreeMap<Seq, Tree>>,
    ) {
        let files = self.reliable_files(0);
        files.undo_damage();
        let Ok(found) = self.read_log(&files, identity) else { return };
        let is_whole = self.beginning_of(&found.records).is_some();
        if let Some(states) = &remaining_states {
            self.durable.states = states.clone();
            self.durable.keys = found.keys;
            self.durable.archive.clear();
        }
        if is_whole || remaining_states.is_some() {
            self.durable.log = DurableLog::of(&found.records, found.saved);
            self.unsynced.clear();
        }
    }

    /// Copies the durable data and a random part of the rest, as a backup does.
    pub fn copy(&self, random: &mut Random) -> Disk {
        let files = self.reliable_files(random.any());
        files.lose_power(if self.ignores_syncs() { 0 } else { draw_kept_share(random) });
        let states = self.remaining_states.as_ref().unwrap_or(&self.durable.states).clone();
        Disk {
            files,
            options: self.options.clone(),
            states_in_memory: self.states_in_memory.clone(),
            open: None,
            durable: DurableData { states, ..self.durable.clone() },
            unsynced: self.unsynced.clone(),
            proven: self.proven,
            unconfirmed_keys: self.unconfirmed_keys.clone(),
            is_marked_rolled_back: self.is_marked_rolled_back,
            shortages: None,
            is_full: false,
            is_failing: false,
            slow: false,
            remaining_states: None,
            damage: self.damage,
        }
    }

    /// Makes the disk ignore syncs until the next crash. `false` syncs everything and ends that.
    pub fn ignore_syncs(&mut self, ignores: bool) {
        self.remaining_states = ignores
            .then(|| self.remaining_states.take().unwrap_or_else(|| self.durable.states.clone()));
        self.files.ignore_syncs(ignores);
    }

    /// Makes one of the next syncs or other operations fail.
    pub fn fail(&mut self, random: &mut Random) {
        self.is_failing = true;
        match random.below(3) {
            0 => self.files.fail_operation(Some(random.below(MAX_OPERATIONS[1]))),
            _ => self.files.fail_sync(Some(random.below(MAX_SYNCS))),
        }
    }

    /// Ends all planned failures.
    pub fn stop_failing(&mut self) {
        self.is_failing = false;
        self.shortages = None;
        self.files.end_after(u64::MAX);
        self.files.fail_sync(None);
        self.files.fail_operation(None);
    }

    /// Fills the disk, or frees it.
    pub fn fill(&mut self, is_full: bool, random: &mut Random) {
        self.is_full = is_full;
        let free = is_full.then(|| random.pick(&FREE_PAGES).copied().unwrap_or(0));
        self.files.set_free(free, is_full && random.in_thousand(300));
    }
}

fn draw_operations(random: &mut Random) -> u64 {
    let most = random.pick(&MAX_OPERATIONS).copied().unwrap_or(MAX_OPERATIONS[0]);
    random.below(most)
}

/// The share of the unsynced data that a power failure leaves, per thousand.
fn draw_kept_share(random: &mut Random) -> u64 {
    random.pick(&[0, 100, 500, 900]).copied().unwrap_or(0)
}
