//! Simulates a replica's disk: the real storage code on a simulated file system.
//!
//! It also records which data the storage reported as durable. The checker relies on that, and each
//! start must find it again.
//!
//! The log is always the real one. The real store of states is slow, so only some disks have it.
//! The others use a map.

use super::checker::OnDisk;
use quorate_core::crypto::VotingSecret;
use quorate_core::random::Random;
use quorate_core::types::{Digest, Epoch, Seq};
use quorate_message::EpochProof;
use quorate_replica::{Compaction, Save};
use quorate_replica::{Durable, Record};
use quorate_state::Tree;
use quorate_storage as storage;
use quorate_storage::file_system::FileSystem;
use quorate_storage::log::Log;
use quorate_storage::simulated::SimulatedFiles;
use quorate_storage::{Identity, Options, Storage, StorageError};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};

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

const DIRECTORY: &str = "/data";

/// Result of writing a state.
pub(crate) type Saved = Result<(Seq, Digest), StorageError>;

/// A simulated disk of one replica.
pub struct Disk {
    files: SimulatedFiles,
    options: Options,
    has_store: bool,
    /// Storage of the running process.
    open: Option<Open>,
    /// Data that the storage reported as durable.
    durable: DurableData,
    /// Appended data that is not synced.
    unsynced: Vec<Appended>,
    /// Epoch proofs, each with the epoch that it begins. All are durable at once.
    epoch_proofs: BTreeMap<Epoch, Arc<EpochProof>>,
    pub slow: bool,
    /// States that remain after the next crash, if the disk ignores syncs now.
    remaining_states: Option<BTreeMap<Seq, Tree>>,
    /// Whether a saved state may be damaged.
    lost_state: bool,
}

/// Storage of a running process.
struct Open {
    identity: Identity,
    store: Store,
    /// States to write whose result was not reported yet.
    saving: BTreeMap<Seq, Tree>,
}

enum Store {
    Full(Storage, Receiver<Saved>),
    Log(Log),
}

/// Data that a start finds.
pub struct Found {
    /// Log records after the latest compaction.
    pub records: Vec<Record>,
    pub states: BTreeMap<Seq, Tree>,
    /// Epoch proofs from epoch 0 on. After a crash, they may reach beyond the epoch of the log.
    pub epoch_proofs: Vec<EpochProof>,
}

impl Found {
    /// Returns the secret of the voting keys; none in a new log.
    pub fn voting_secret(&self) -> Option<&VotingSecret> {
        voting_secret(&self.records)
    }
}

/// Log records and saved states.
#[derive(Clone, Default)]
struct DurableData {
    records: Vec<Record>,
    /// Stable checkpoint at which the log begins.
    below: Seq,
    states: BTreeMap<Seq, Tree>,
}

#[derive(Clone)]
#[expect(clippy::large_enum_variant, reason = "nearly all are records")]
enum Appended {
    Record(Record),
    Compaction(Compaction),
}

impl Disk {
    pub fn new(random: &mut Random) -> Disk {
        let segment_bytes = random.pick(&SEGMENT_BYTES).copied().unwrap_or(SEGMENT_BYTES[0]);
        let frame_bytes = if random.below(SINGLE_RECORDS_EVERY) == 0 { 1 } else { usize::MAX };
        Disk {
            has_store: random.below(STORES_EVERY) == 0,
            files: SimulatedFiles::new(random.any()),
            options: Options {
                segment_bytes,
                frame_bytes,
                cache_bytes: 1 << 20,
                has_threads: false,
            },
            open: None,
            durable: DurableData::default(),
            unsynced: Vec::new(),
            epoch_proofs: BTreeMap::new(),
            slow: false,
            remaining_states: None,
            lost_state: false,
        }
    }

    /// Opens the storage for a new process. `recover` first sets all existing data aside.
    pub fn open(&mut self, identity: Identity, recover: bool) -> Result<Found, StorageError> {
        self.files = self.files.restart();
        if recover {
            storage::simulated::set_aside(&self.files, Path::new(DIRECTORY))?;
            (self.durable, self.lost_state) = (DurableData::default(), false);
            self.unsynced.clear();
            self.epoch_proofs.clear();
        }
        let (store, found) = self.open_store(identity)?;
        self.open = Some(Open { identity, store, saving: BTreeMap::new() });
        Ok(found)
    }

    fn open_store(&self, identity: Identity) -> Result<(Store, Found), StorageError> {
        if self.has_store {
            return self.open_full(identity);
        }
        let (log, DurableData { records, below, .. }) = self.open_log(&self.files, identity)?;
        let states = self.durable.states.clone().split_off(&below);
        Ok((Store::Log(log), Found { records, states, epoch_proofs: self.all_epoch_proofs() }))
    }

    fn open_full(&self, identity: Identity) -> Result<(Store, Found), StorageError> {
        let (tell, saved) = mpsc::channel();
        let on_saved = Box::new(move |result| drop(tell.send(result)));
        let (files, options) = (Arc::new(self.files.clone()), self.options.clone());
        let opened = Storage::open_on(files, Path::new(DIRECTORY), identity, options, on_saved);
        let (storage, storage::Found { records, states, .. }) = opened?;
        Ok((
            Store::Full(storage, saved),
            Found { records, states, epoch_proofs: self.all_epoch_proofs() },
        ))
    }

    fn all_epoch_proofs(&self) -> Vec<EpochProof> {
        self.epoch_proofs.values().map(|epoch_proof| EpochProof::clone(epoch_proof)).collect()
    }

    fn open_log(
        &self,
        files: &SimulatedFiles,
        identity: Identity,
    ) -> Result<(Log, DurableData), StorageError> {
        let directory = Path::new(DIRECTORY).join("log");
        let opened = Log::open(Arc::new(files.clone()), &directory, identity, &self.options);
        let (log, found) = opened?;
        let (records, below) = (found.records, found.below);
        Ok((log, DurableData { records, below, states: BTreeMap::new() }))
    }

    /// Takes the found data as the durable data from now on.
    ///
    /// Returns a description of durable data that was not found.
    pub fn adopt(&mut self, found: &Found) -> Option<String> {
        let below = self.durable.below_of(&self.unsynced, &found.records);
        let lost_state = self.durable.states.iter().find(|(seq, tree)| {
            let is_there =
                found.states.get(seq).is_some_and(|found| found.digest() == tree.digest());
            Some(**seq) >= below && !is_there && !self.lost_state
        });
        let lost = match (below, lost_state) {
            (None, _) => Some("log records".to_owned()),
            (Some(_), Some((seq, _))) => Some(format!("the state at {seq:?}")),
            (Some(_), None) => None,
        };
        let (records, states) = (found.records.clone(), found.states.clone());
        self.durable = DurableData { records, states, below: below.unwrap_or_default() };
        self.unsynced.clear();
        lost
    }

    /// Returns the data that would survive a crash now, as the disk reported it.
    pub fn durable_data(&self) -> OnDisk<'_> {
        OnDisk {
            records: self.durable.records.iter().collect(),
            states: &self.durable.states,
            lost_state: self.lost_state,
        }
    }

    /// Whether the durable log holds the secret of the voting keys.
    pub fn has_voting_secret(&self) -> bool {
        voting_secret(&self.durable.records).is_some()
    }

    /// Whether the disk has the real store of states.
    pub fn has_store(&self) -> bool {
        self.has_store
    }

    /// Whether a saved state may be damaged.
    pub fn may_lack_state(&self) -> bool {
        self.lost_state
    }

    /// Whether appended data is not synced.
    pub fn has_unsynced(&self) -> bool {
        !self.unsynced.is_empty()
    }

    pub fn ignores_syncs(&self) -> bool {
        self.remaining_states.is_some()
    }

    /// Appends to the log without a sync.
    pub fn append(
        &mut self,
        compaction: Option<Compaction>,
        records: Vec<Record>,
    ) -> Result<(), StorageError> {
        let Some(open) = &mut self.open else { return Ok(()) };
        match &mut open.store {
            Store::Full(storage, _) => storage.append(compaction.clone(), &records)?,
            Store::Log(log) => log.append(compaction.as_ref(), &records)?,
        }
        self.unsynced.extend(compaction.map(Appended::Compaction));
        self.unsynced.extend(records.into_iter().map(Appended::Record));
        Ok(())
    }

    /// Writes the epoch proofs with which epochs begin.
    pub fn add_epoch_proofs(&mut self, epoch_proofs: Vec<(Epoch, Arc<EpochProof>)>) {
        self.epoch_proofs.extend(epoch_proofs);
    }

    pub fn sync(&mut self) -> Result<Durable, StorageError> {
        let durable = self.open.as_mut().expect("only a running process syncs").store.sync()?;
        self.durable.apply(std::mem::take(&mut self.unsynced));
        Ok(durable)
    }

    /// Schedules a state to be written.
    pub fn save(&mut self, save: Save) {
        let Some(open) = &mut self.open else { return };
        // Later states were wrong.
        self.durable.states.split_off(&save.seq.next());
        open.saving.insert(save.seq, save.tree.clone());
        if let Store::Full(storage, _) = &mut open.store {
            storage.save(save);
        }
    }

    /// Writes scheduled states. Returns the results, and whether work remains.
    pub fn write_states(&mut self) -> (Vec<Saved>, bool) {
        let Some(open) = &mut self.open else { return (Vec::new(), false) };
        let (saved, is_left) = match &mut open.store {
            Store::Full(storage, saved) => {
                let is_left = storage.work();
                (saved.try_iter().collect(), is_left)
            }
            Store::Log(_) => {
                let saved = open.saving.iter().map(|(seq, tree)| Ok((*seq, tree.digest())));
                (saved.collect::<Vec<Saved>>(), false)
            }
        };
        for (seq, digest) in saved.iter().flatten() {
            if let Some(tree) = open.saving.remove(seq).filter(|tree| tree.digest() == *digest) {
                self.durable.states.insert(*seq, tree);
            }
        }
        (saved, is_left)
    }

    /// Syncs and writes everything, for a shutdown in good order. Returns whether the log was synced.
    pub fn flush(&mut self) -> bool {
        let is_synced = self.open.is_some() && self.sync().is_ok();
        if is_synced {
            self.write_states();
        }
        is_synced
    }

    /// Ends the process, possibly within a disk operation. The power may fail too, and the next
    /// starts may crash.
    ///
    /// Returns whether the process ended between the syncs of one written state.
    pub fn crash(&mut self, random: &mut Random) -> bool {
        if self.open.is_none() {
            return false;
        }
        let (mut is_torn, mut is_in_commit) = (false, false);
        if random.in_thousand(500) {
            self.plan_crash(random);
            if self.has_unsynced() && self.files.syncs().is_multiple_of(2) {
                self.files.end_after(1); // Between a write and its sync.
            }
            is_torn = self.sync().is_err();
            let before = self.files.syncs();
            let (saved, _) = self.write_states();
            is_in_commit = saved.iter().any(Result::is_err) && self.files.syncs() > before;
        }
        self.files = self.files.restart();
        let identity = self.open.take().expect("checked above").identity;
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
            drop(self.open_store(identity));
            self.may_lose_power(random);
        }
        if is_torn || remaining_states.is_some() {
            self.find_remaining(identity, remaining_states);
        }
        is_in_commit
    }

    /// Checks that the log is readable whichever sectors of its last write are lost.
    fn check_torn_write(&self, identity: Identity) {
        let is_good = |seed, kept| {
            let files = self.files.copy(seed);
            files.lose_power(kept);
            files.fail_sync(None);
            files.fail_operation(None);
            files.set_free(None, false);
            let opened = self.open_log(&files.restart(), identity);
            opened.is_ok_and(|(_, found)| {
                self.durable.below_of(&self.unsynced, &found.records).is_some()
            })
        };
        // A disk may be damaged for other reasons.
        if is_good(0, 0) && is_good(0, 1_000) {
            assert!((1..16).all(|seed| is_good(seed, 600)), "a torn write damages the log");
        }
    }

    /// Ends the process within one of its next operations.
    fn plan_crash(&self, random: &mut Random) {
        let most = random.pick(&MAX_OPERATIONS).copied().unwrap_or(MAX_OPERATIONS[0]);
        self.files.end_after(random.below(most));
    }

    fn may_lose_power(&self, random: &mut Random) {
        if random.in_thousand(700) {
            self.files.lose_power(random.pick(&[0, 500, 900]).copied().unwrap_or(0));
        }
    }

    /// Finds out which data remained after a crash within a sync, or on a disk that ignored syncs.
    ///
    /// Data that a correct disk lost is not removed from the expected data. The next start will
    /// report it.
    fn find_remaining(
        &mut self,
        identity: Identity,
        remaining_states: Option<BTreeMap<Seq, Tree>>,
    ) {
        let files = self.files.copy(0);
        files.fail_sync(None);
        files.fail_operation(None);
        let Ok((_, found)) = self.open_log(&files, identity) else { return };
        let is_whole = self.durable.below_of(&self.unsynced, &found.records).is_some();
        if is_whole || remaining_states.is_some() {
            let states =
                remaining_states.unwrap_or_else(|| std::mem::take(&mut self.durable.states));
            self.durable = DurableData { states, ..found };
            self.unsynced.clear();
        }
    }

    /// Copies the durable data, as a backup does.
    pub fn copy(&self, random: &mut Random) -> Disk {
        let files = self.files.copy(random.any());
        files.lose_power(0);
        files.fail_sync(None);
        files.fail_operation(None);
        files.set_free(None, false);
        let states = self.remaining_states.as_ref().unwrap_or(&self.durable.states).clone();
        Disk {
            files,
            options: self.options.clone(),
            has_store: self.has_store,
            open: None,
            durable: DurableData { states, ..self.durable.clone() },
            unsynced: self.unsynced.clone(),
            epoch_proofs: self.epoch_proofs.clone(),
            slow: false,
            remaining_states: None,
            lost_state: self.lost_state,
        }
    }

    /// Makes the disk ignore syncs until the next crash. `false` syncs everything and ends that.
    pub fn ignore_syncs(&mut self, ignores: bool) {
        self.remaining_states = ignores
            .then(|| self.remaining_states.take().unwrap_or_else(|| self.durable.states.clone()));
        self.files.ignore_syncs(ignores);
    }

    /// Makes one of the next syncs or other operations fail.
    pub fn fail(&self, random: &mut Random) {
        match random.below(3) {
            0 => self.files.fail_operation(Some(random.below(MAX_OPERATIONS[1]))),
            _ => self.files.fail_sync(Some(random.below(MAX_SYNCS))),
        }
    }

    /// Ends all planned failures.
    pub fn stop_failing(&self) {
        self.files.fail_sync(None);
        self.files.fail_operation(None);
    }

    /// Fills the disk, or frees it.
    pub fn fill(&self, is_full: bool, random: &mut Random) {
        let free = is_full.then_some(0);
        self.files.set_free(free, is_full && random.in_thousand(300));
    }

    pub fn corrupt_log(&self) {
        self.files.corrupt(&Path::new(DIRECTORY).join("log"));
    }

    /// Damages the store of states, or deletes the newest state.
    pub fn corrupt_states(&mut self) {
        self.lost_state = true;
        if self.has_store {
            self.files.corrupt(&Path::new(DIRECTORY).join("states.redb"))
        } else {
            drop(self.durable.states.pop_last())
        }
    }

    /// Removes the store of states. If that fails, the next start refuses it again.
    pub fn remove_states(&mut self) {
        self.lost_state = true;
        let path = Path::new(DIRECTORY).join("states.redb");
        drop(self.files.remove(&path));
    }
}

fn voting_secret(records: &[Record]) -> Option<&VotingSecret> {
    records.iter().rev().find_map(|record| match record {
        Record::VotingSecret(secret) => Some(secret),
        _ => None,
    })
}

impl Store {
    fn sync(&mut self) -> Result<Durable, StorageError> {
        match self {
            Store::Full(storage, _) => storage.sync(),
            Store::Log(log) => log.sync().map(|(durable, _)| durable),
        }
    }
}

impl DurableData {
    fn apply(&mut self, appended: Vec<Appended>) {
        appended.into_iter().for_each(|entry| self.add(entry));
        self.states = self.states.split_off(&self.below);
    }

    fn add(&mut self, entry: Appended) {
        match entry {
            Appended::Record(record) => self.records.push(record),
            Appended::Compaction(Compaction { below, begins_epoch, head }) => {
                let is_kept = |seq| seq > below && !begins_epoch;
                self.records.retain(|record| record.seq().is_some_and(is_kept));
                self.records.splice(0..0, head);
                self.below = below;
            }
        }
    }

    /// Returns where a log with these records begins.
    ///
    /// The log may hold some of the appended data, in order. Returns none if it holds anything
    /// else.
    fn below_of(&self, appended: &[Appended], found: &[Record]) -> Option<Seq> {
        let mut data = DurableData { states: BTreeMap::new(), ..self.clone() };
        let mut appended = appended.iter().cloned();
        while data.records != found {
            data.add(appended.next()?);
        }
        Some(data.below)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::crypto::{ClusterId, PublicKey};
    use quorate_core::model::ModelSigner;
    use quorate_core::types::{ReplicaId, View};
    use quorate_message::{Prepare, Signed};

    const CLUSTER: ClusterId = ClusterId(Digest([7; 32]));

    fn vote(seq: u64) -> Record {
        let by = ReplicaId(1);
        let body = Prepare { view: View(0), seq: Seq(seq), digest: Digest::default(), by };
        Record::Prepare(Signed::sign(body, &CLUSTER, &ModelSigner(PublicKey([1; 32]))))
    }

    fn start(disk: &mut Disk) -> Option<String> {
        let identity = Identity { cluster: CLUSTER, replica: ReplicaId(1) };
        let found = disk.open(identity, false).unwrap_or_else(|error| panic!("{error}"));
        disk.adopt(&found)
    }

    /// Runs a random operation of a replica, or a random fault.
    fn step(disk: &mut Disk, tree: &mut Tree, seq: u64, random: &mut Random) {
        let saved = disk.durable.states.keys().next_back().copied();
        match random.below(12) {
            0..=3 => {
                let records = (0..random.below(6)).map(|more| vote(seq + more)).collect();
                disk.append(None, records).expect("the log takes records");
            }
            4 => {
                let head = vec![Record::Epoch(Epoch(seq))];
                let compaction = saved.map(|below| Compaction { below, begins_epoch: false, head });
                disk.append(compaction, vec![vote(seq)]).expect("the log takes records");
            }
            5..=7 => drop(disk.sync()),
            8 | 9 => {
                let value = vec![1; 1 + random.below(9_000) as usize];
                tree.put(&random.below(9).to_le_bytes(), value.into(), Seq(seq));
                disk.save(Save { seq: Seq(seq), digest: tree.digest(), tree: tree.clone() });
            }
            10 => drop(disk.write_states()),
            _ => {
                match random.below(4) {
                    0 => disk.fail(random),
                    1 => disk.fill(true, random),
                    _ => {}
                }
                let _ = disk.sync();
                disk.write_states();
                disk.crash(random);
                disk.stop_failing();
                disk.fill(false, random);
                assert_eq!(start(disk), None, "durable data was lost");
            }
        }
    }

    /// S1, S5, S7, S8, S9, S13.
    #[test]
    fn every_start_finds_all_durable_data() {
        for seed in 0..200 {
            let mut random = Random::new(seed);
            let (mut disk, mut tree) = (Disk::new(&mut random), Tree::new());
            assert_eq!(start(&mut disk), None);
            for seq in 1..60 {
                step(&mut disk, &mut tree, seq, &mut random);
            }
        }
    }

    /// After a failed sync of a name, a later sync may succeed without storing it.
    #[test]
    fn directory_whose_name_was_not_synced_is_created_again() {
        for seed in 0..100 {
            let mut random = Random::new(seed);
            let mut disk = Disk::new(&mut random);
            disk.files.fail_sync(Some(seed % 4));
            drop(disk.open(Identity { cluster: CLUSTER, replica: ReplicaId(1) }, false));
            disk.stop_failing();
            assert_eq!(start(&mut disk), None);
            disk.append(None, vec![vote(1)]).expect("the log takes records");
            disk.sync().expect("the disk works");
            disk.crash(&mut random);
            assert_eq!(start(&mut disk), None, "durable data was lost with seed {seed}");
        }
    }

    #[test]
    fn disk_that_ignores_syncs_loses_data_at_crash() {
        let mut random = Random::new(1);
        let mut disk = Disk::new(&mut random);
        start(&mut disk);
        disk.append(None, vec![vote(1)]).expect("the log takes records");
        disk.sync().expect("the disk works");
        disk.ignore_syncs(true);
        disk.append(None, vec![vote(2)]).expect("the log takes records");
        disk.sync().expect("the disk reports success");
        assert!(disk.durable_data().has(&vote(2)));
        let mut copy = disk.copy(&mut random);
        disk.crash(&mut random);
        assert!(start(&mut copy).is_some());
        assert_eq!(start(&mut disk), None, "the loss is known since the crash");
        for disk in [copy, disk] {
            assert!(disk.durable_data().has(&vote(1)) && !disk.durable_data().has(&vote(2)));
        }
    }
}
