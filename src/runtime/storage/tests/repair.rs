//! Damage that costs no promise, and its repair (ST-10 to ST-14).

use super::epoch_proofs::epoch_proof;
use super::writing::{SMALL, compact, data, open, without_threads, write};
use super::*;
use crate::simulated::Damage;
use quorate_state::tree::{Entry, TreeValue};
use std::sync::mpsc::{self, Receiver};

const SAVED: u64 = 4;
const STABLE: u64 = 12;
const LAST: u64 = 14;

fn is_promise(record: &Record) -> bool {
    record.seq().is_none_or(|seq| seq > Seq(STABLE))
}

fn promises(records: &[Record]) -> Vec<Record> {
    records.iter().filter(|record| is_promise(record)).cloned().collect()
}

/// The records of a number, which two syncs write. The second refers to the batch of the first.
fn syncs_of(seq: u64) -> [Vec<Record>; 2] {
    let batch = batch(seq, 40);
    [vec![proposed(seq, &batch)], vec![decided(seq, &batch), vote(seq)]]
}

fn last_compaction(saved: u64) -> Compaction {
    Compaction { saved: Seq(saved), ..compaction(STABLE, vec![note(1), stable(STABLE)]) }
}

/// ST-11, in both directions: no frame before the oldest promise costs the key, and each later one
/// does.
#[test]
fn start_refuses_exactly_the_damage_from_the_oldest_promise_on() {
    let files = SimulatedFiles::new(0);
    let (mut log, _) = open(&files, SMALL).expect("a new log");
    let mut frame_ends = Vec::new();
    for seq in 1..=LAST {
        for records in syncs_of(seq) {
            write(&mut log, &records);
            frame_ends.push((log.position(), seq > STABLE));
        }
        if seq == 6 {
            compact(&mut log, &compaction(SAVED, vec![note(0)]));
            frame_ends.push((log.position(), false));
        }
    }
    compact(&mut log, &last_compaction(SAVED));
    frame_ends.push((log.position(), true));
    write(&mut log, &[note(2)]);
    let expected = promises(&super::writing::records(&files.copy(0)));

    for (end, has_promise) in frame_ends {
        let files = files.copy(0);
        let path = data().join(format!("log/{:016x}.log", end.segment));
        let Ok(mut bytes) = files.read(&path) else { continue };
        bytes[end.offset as usize - 33] ^= 1;
        files.put(&path, &bytes);
        match open(&files, SMALL) {
            Ok((log, found)) => {
                assert!(!has_promise, "damage before {end:?} went unnoticed");
                assert_eq!(promises(&found.records), expected);
                assert!(log.health().is_damaged(FileKind::Log));
            }
            Err(error) => assert!(has_promise, "{error}"),
        }
    }
}

/// ST-11: the votes of an ended epoch must not come back with the loss of its last compaction.
#[test]
fn records_before_a_break_do_not_count() {
    let files = SimulatedFiles::new(0);
    let (mut log, _) = open(&files, SMALL).expect("a new log");
    write(&mut log, &[vote(LAST)]);
    let lost = log.position().offset as usize;
    compact(&mut log, &Compaction { begins_epoch: true, ..compaction(SAVED, vec![note(1)]) });
    compact(&mut log, &last_compaction(SAVED));

    let files = files.restart();
    let path = data().join("log/0000000000000001.log");
    let mut bytes = files.read(&path).expect("it exists");
    bytes[lost] ^= 1;
    files.put(&path, &bytes);
    assert_eq!(super::writing::records(&files), last_compaction(SAVED).head);
}

/// ST-11: unlike zeros, an unreadable last frame cannot be a torn write.
#[test]
fn unreadable_end_is_refused_even_after_a_power_failure() {
    let files = SimulatedFiles::new(0);
    let (mut log, _) = open(&files, SMALL).expect("a new log");
    write(&mut log, &[vote(1)]);
    files.lose_power(0);
    files.damage(&data().join("log/0000000000000001.log"), Damage::UnreadableSector, false);
    let error = open(&files, SMALL).map(drop).expect_err("it may hide a vote");
    assert!(error.to_string().contains("cannot read"), "{error}");
}

fn state(seq: u64) -> Save {
    let mut tree = Tree::new();
    for key in 1..=seq {
        tree.put(&key.to_be_bytes(), vec![key as u8; 400 * key as usize].into(), Seq(key));
    }
    Save { seq: Seq(seq), digest: tree.digest(), tree, is_fetched: false, is_stable: false }
}

/// A storage, and what a replica does for it.
struct Process {
    storage: Storage,
    found: RawDisk,
    reports: Receiver<Result<(Seq, Digest), StorageError>>,
}

impl Process {
    fn start(files: &SimulatedFiles) -> Result<Process, StorageError> {
        let (report, reports) = mpsc::channel();
        let on_saved = Box::new(move |outcome| drop(report.send(outcome)));

        // A copy of the promises takes several frames.
        let options = StorageOptions { frame_bytes: 500, ..without_threads(SMALL) };
        let files = Arc::new(files.restart());
        let (storage, found) = Storage::open_on(files, data(), identity(), options, on_saved)?;
        Ok(Process { storage, found: found.disk, reports })
    }

    fn write(
        &mut self,
        compaction: Option<Compaction>,
        records: &[Record],
    ) -> Result<(), StorageError> {
        self.storage.append(compaction, records)?;
        self.storage.sync()?;
        self.storage.work(Worker::Housekeeping);
        Ok(())
    }

    fn save(&mut self, save: Save) -> Result<(), StorageError> {
        self.storage.save(save);
        self.storage.work(Worker::States);
        self.reports.try_recv().expect("a report").map(drop)
    }

    fn scrub(&mut self) -> Result<(), StorageError> {
        for worker in [Worker::Scrub, Worker::Housekeeping, Worker::States] {
            self.storage.work(worker);
        }
        self.reports.try_iter().try_for_each(|report| report.map(drop))?;
        if let Some(seq) = self.storage.poll_repair()? {
            self.write(None, &[])?;
            self.save(state(seq.0))?;
            self.write(Some(last_compaction(seq.0)), &[])?;
        }
        Ok(())
    }
}

/// A stopped replica with every kind of file.
fn used_disk() -> SimulatedFiles {
    let files = SimulatedFiles::new(0);
    let fill = || {
        let mut process = Process::start(&files)?;
        process.storage.add_epoch_proof(Epoch(1), &epoch_proof())?;
        process.storage.store_keys(&keys(1))?;
        for records in (1..=LAST).flat_map(syncs_of) {
            process.write(None, &records)?;
        }
        process.save(state(SAVED))?;
        process.write(Some(last_compaction(SAVED)), &[])
    };
    fill().expect("the disk works");
    files.restart()
}

/// Requires all promises, and a state from which the log leads to the last batch.
fn assert_complete(found: &RawDisk, before: &RawDisk) {
    assert_eq!(promises(&found.records), promises(&before.records));
    assert_eq!(found.keys, before.keys);
    assert_eq!(found.epoch_proofs, before.epoch_proofs);
    let (saved, tree) = found.states.last_key_value().expect("a state");
    assert_eq!(tree.digest(), state(saved.0).digest);
    assert!(tree.matches_digests());
    for seq in saved.0 + 1..=LAST {
        assert!(found.records.contains(&decided(seq, &batch(seq, 40))), "batch {seq} is lost");
    }
}

/// One way to damage a disk.
#[derive(Clone, Debug)]
struct Place {
    path: PathBuf,
    damage: Damage,
    at: usize,
}

impl Place {
    /// Each written byte, sector and file at or below a path, with each damage that it can have.
    fn all(files: &SimulatedFiles, below: &Path) -> Vec<Place> {
        let mut places = Vec::new();
        for path in files.paths().into_iter().filter(|path| path.starts_with(below)) {
            for damage in Damage::ALL {
                let offsets = files.places_of(damage, &path).into_iter();
                places.extend(offsets.map(|at| Place { path: path.clone(), damage, at }));
            }
        }
        places
    }
}

/// Damages a file of a running process, and requires that a scrub leaves no known damage. The page
/// cache hides what it has missed, until the power fails.
fn damage_and_scrub(process: &mut Process, files: &SimulatedFiles, place: &Place) {
    println!("{place:?}");
    files.damage_at(&place.path, place.at, place.damage, true);
    process.scrub().expect("the disk works");
    assert_eq!(process.storage.health().damaged, BTreeMap::new());
}

fn assert_intact_after_power_failure(process: &Process, files: &SimulatedFiles) {
    files.lose_power(0);

    // A scrub that overlooks one copy would overlook it again below, so we compare them ourselves.
    let is_small =
        |path: &PathBuf| path.ends_with("manifest") || path.starts_with(data().join("links"));
    for path in files.paths().into_iter().filter(is_small) {
        let bytes = files.restart().read(&path).expect("the file was repaired");
        let (first, second) = bytes.split_at(bytes.len() / 2);
        assert!(first == second, "the copies in {path:?} differ");
    }

    let mut next = Process::start(files).expect("all damage was repaired");
    assert_eq!(next.storage.health(), DiskHealth::default());
    assert_complete(&next.found, &process.found);

    // A start is content with one copy of a small file. Only a scrub shows that both are there.
    next.storage.work(Worker::Scrub);
    let health = DiskHealth { archive_gaps: 0, ..next.storage.health() };
    assert_eq!(health, DiskHealth { scrubs: 1, ..DiskHealth::default() });
}

fn assert_scrub_repairs(disk: &SimulatedFiles, places: &[Place]) {
    assert!(!places.is_empty());
    for (seed, place) in (0..).zip(places) {
        let files = disk.copy(seed);
        let mut process = Process::start(&files).expect("an intact disk");
        damage_and_scrub(&mut process, &files, place);
        assert_intact_after_power_failure(&process, &files);
    }
}

/// ST-13. Damage only at the end of a file would miss the first copy of a small file, and each
/// frame or value that an intact one follows.
#[test]
fn scrub_repairs_any_damage_from_the_start_to_the_end_of_any_file() {
    let disk = used_disk();
    let places = Place::all(&disk, data());
    let kinds = places.chunk_by(|one, other| one.path == other.path && one.damage == other.damage);
    for kind in kinds {
        let mut sample =
            Vec::from_iter((0..=4).map(|quarter| kind[(kind.len() - 1) * quarter / 4].clone()));
        sample.dedup_by_key(|place| place.at);
        assert_scrub_repairs(&disk, &sample);
    }
}

/// ST-13
#[test]
#[ignore = "slow: CI runs it in a release build"]
fn scrub_repairs_damage_at_every_place() {
    let disk = used_disk();
    assert_scrub_repairs(&disk, &Place::all(&disk, data()));
}

/// ST-13. A disk that has failed once usually fails again, also in what the repair has just
/// written.
fn assert_scrub_repairs_again_and_again(seed: u64) {
    let disk = used_disk();
    let mut random = Random::new(seed);
    for part in ["", "log", "log/manifest", KEY_FILE, "links", STATES, crate::states::VALUES] {
        let files = disk.copy(seed);
        let mut process = Process::start(&files).expect("an intact disk");
        for _ in 0..4 {
            // We pick the kind of damage before its place, because nearly all places are for
            // flipped bits.
            let damage = *random.pick(&Damage::ALL).expect("there are four");
            let mut places = Place::all(&files, &data().join(part));
            places.retain(|place| place.damage == damage);
            damage_and_scrub(&mut process, &files, random.pick(&places).expect("it has data"));
        }
        assert_intact_after_power_failure(&process, &files);
    }
}

#[test]
fn scrub_repairs_repeated_damage() {
    assert_scrub_repairs_again_and_again(0);
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn scrub_repairs_repeated_damage_at_many_places() {
    (1..200).for_each(assert_scrub_repairs_again_and_again);
}

#[test]
fn scrub_leaves_an_intact_disk_alone() {
    let mut process = Process::start(&used_disk()).expect("an intact disk");
    process.save(state(STABLE)).expect("the disk works");
    process.scrub().expect("the disk works");
    assert_eq!(process.storage.health(), DiskHealth { scrubs: 1, ..DiskHealth::default() });
}

fn assert_second_copy_replaces(damage: Damage) {
    let disk = used_disk();
    let before = Process::start(&disk).expect("an intact disk").found;
    for name in [KEY_FILE, "log/manifest", "links"] {
        let mut places = Place::all(&disk, &data().join(name));
        places.retain(|place| place.damage == damage);
        assert!(places.len() >= 2, "{name} has two copies");
        for place in places {
            let files = disk.copy(0);
            files.damage_at(&place.path, place.at, damage, false);
            let next = Process::start(&files).unwrap_or_else(|error| panic!("{place:?}: {error}"));
            assert_complete(&next.found, &before);
        }
    }
}

#[test]
fn second_copy_replaces_a_bad_sector_of_a_small_file() {
    assert_second_copy_replaces(Damage::UnreadableSector);
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn second_copy_replaces_any_wrong_bytes_of_a_small_file() {
    assert_second_copy_replaces(Damage::ZeroedSector);
    assert_second_copy_replaces(Damage::FlippedBit);
}

/// ST-10, ST-12. Without a running process, nothing can be repaired from memory.
#[test]
#[ignore = "slow: CI runs it in a release build"]
fn start_loads_no_wrong_state_after_damage_at_any_place() {
    let disk = used_disk();
    let places = [STATES, crate::states::VALUES].map(|name| Place::all(&disk, &data().join(name)));
    for place in places.concat() {
        let files = disk.copy(0);
        files.damage_at(&place.path, place.at, place.damage, false);
        let next = Process::start(&files).unwrap_or_else(|error| panic!("{place:?}: {error}"));
        let is_reported = next.storage.health().damaged.contains_key(&FileKind::States);
        assert!(is_reported || next.found.states.contains_key(&Seq(SAVED)), "{place:?}");
        for (seq, tree) in &next.found.states {
            assert!(tree.digest() == state(seq.0).digest && tree.matches_digests(), "{place:?}");
        }
    }
}

/// ST-10. If we take the damage back after any fault in a repair, all data must still be there.
#[test]
#[ignore = "slow without optimization"]
fn interrupted_repair_has_deleted_nothing_too_early() {
    let faults: [fn(&SimulatedFiles, u64); 4] = [
        |files, step| files.end_after(step),
        |files, step| files.fail_operation(Some(step)),
        |files, step| files.fail_sync(Some(step)),
        |files, step| files.set_free(Some(step as usize), step % 2 == 0),
    ];
    let disk = used_disk();
    for fault in faults {
        // The storage survives a few faults, so one success does not show the end of the repair.
        let mut successes = (0..1_000).filter(|step| repair_with_fault(&disk, fault, *step));
        assert!(successes.nth(40).is_some(), "the faults must reach the end of the repair");
    }
}

/// Returns whether the repair has succeeded all the same.
fn repair_with_fault(disk: &SimulatedFiles, fault: fn(&SimulatedFiles, u64), step: u64) -> bool {
    let files = disk.copy(step);
    let mut process = Process::start(&files).expect("an intact disk");
    for path in files.paths() {
        files.damage(&path, Damage::FlippedBit, true);
    }
    fault(&files, step);
    let is_repaired = process.scrub().is_ok() && process.storage.health().repairs == 5;

    files.lose_power(step % 3 * 450);
    files.fail_operation(None);
    files.fail_sync(None);
    files.set_free(None, false);
    if !is_repaired {
        files.undo_damage();
    }
    let mut next = Process::start(&files).unwrap_or_else(|error| panic!("at {step}: {error}"));
    assert_complete(&next.found, &process.found);

    // An incomplete copy of the promises must not become the head of a later compaction.
    next.write(Some(last_compaction(SAVED)), &[]).expect("the disk works");
    assert_complete(&Process::start(&files).expect("an intact disk").found, &process.found);
    is_repaired
}

/// ST-10, ST-12
#[test]
fn damaged_state_stays_until_a_fetched_one_replaces_it() {
    for name in [STATES, crate::states::VALUES] {
        let files = used_disk();
        files.damage(&data().join(name), Damage::MissingFile, false);
        let mut process = Process::start(&files).expect("the log is intact");
        assert!(process.found.states.is_empty());
        process.scrub().expect("the disk works");
        assert!(process.storage.health().damaged.contains_key(&FileKind::States));

        let put_back = files.copy(0);
        put_back.undo_damage();
        assert_complete(&Process::start(&put_back).expect("an intact disk").found, &process.found);

        process.save(state(STABLE)).expect("the disk works");
        assert_eq!(process.storage.health().repairs, 1);
        assert_complete(&Process::start(&files).expect("an intact disk").found, &process.found);
    }
}

/// The state with the right digest, but with a value that was wrong before it got its checksum.
fn with_wrong_value(right: Save) -> Save {
    let key = SAVED.to_be_bytes();
    let digest = right.tree.get(&key).expect("it exists").value.digest();
    let entry = Entry::new(TreeValue::with_digest(vec![0xee; 2_000].into(), digest), Seq(SAVED));
    let tree = right.tree.with_changes([(key.into(), Some(entry))], &BTreeMap::new(), []);
    Save { tree: tree.expect("a valid key"), ..right }
}

/// ST-14
#[test]
fn wrong_value_is_reported_and_never_reused() {
    let files = SimulatedFiles::new(0);
    let mut first = Process::start(&files).expect("a new disk");
    first.save(with_wrong_value(state(SAVED))).expect("the disk works");

    let mut second = Process::start(&files).expect("the checksums are right");
    assert_eq!(second.found.states[&Seq(SAVED)].digest(), state(SAVED).digest);
    assert!(matches!(second.scrub(), Err(StorageError::WrongValue)));
    let inherited = second.save(with_wrong_value(state(STABLE)));
    assert!(matches!(inherited, Err(StorageError::WrongValue)));
    second.save(state(SAVED)).expect("this one was fetched");

    let mut third = Process::start(&files).expect("an intact disk");
    assert!(third.found.states[&Seq(SAVED)].matches_digests());
    third.scrub().expect("the wrong value is gone");
}

/// ST-14: the replay may panic over the value, before the usual check has begun.
#[test]
fn wrong_value_cannot_crash_a_second_start() {
    let files = SimulatedFiles::new(0);
    let mut first = Process::start(&files).expect("a new disk");
    first.save(with_wrong_value(state(SAVED))).expect("the disk works");
    let crashed = quorate_core::panic_guard::catch_panic(|| {
        let _second = Process::start(&files);
        panic!("the service cannot read its state");
    });
    assert!(crashed.is_err());
    assert!(Process::start(&files).expect("the log is intact").found.states.is_empty());
}

#[test]
fn scrub_replaces_an_old_manifest() {
    let files = SimulatedFiles::new(0);
    let mut process = Process::start(&files).expect("a new disk");
    let path = Manifest::path(data());
    let old = process.storage.files.read(&path).expect("it exists");
    for records in (1..=LAST).flat_map(syncs_of) {
        process.write(None, &records).expect("the disk works");
    }
    small_file::replace(&*process.storage.files, &path, &old).expect("the disk works");
    process.scrub().expect("the disk works");
    Process::start(&files).expect("the manifest is current");
}

#[test]
fn first_copy_of_a_truncated_file_is_enough() {
    let files = used_disk();
    let path = data().join(KEY_FILE);
    let bytes = files.read(&path).expect("it exists");
    files.put(&path, &bytes[..bytes.len() - 512]);
    assert_eq!(Process::start(&files).expect("one copy is whole").found.keys, Some(keys(1)));
}

#[test]
fn repair_avoids_a_spare_in_which_the_start_has_found_damage() {
    const SEGMENT_BYTES: usize = 8192;
    let files = SimulatedFiles::new(0);
    write(&mut open(&files, SEGMENT_BYTES as u64).expect("a new log").0, &[vote(1)]);
    let spare = data().join("log/0000000000000002.log");
    files.restart().put(&spare, &[vec![0; SEGMENT_BYTES - 1], vec![1]].concat());
    files.damage(&spare, Damage::UnreadableSector, false);

    let (mut log, _) = open(&files, SEGMENT_BYTES as u64).expect("no frame can be there");
    log.do_housekeeping();
    assert!(log.begin_repair().expect("the log runs").is_some());
    assert_eq!(log.position().segment, 3);
}

#[test]
fn error_in_one_file_does_not_keep_the_scrub_from_the_others() {
    let files = used_disk();
    let mut process = Process::start(&files).expect("an intact disk");
    files.damage(&Manifest::path(data()), Damage::FlippedBit, true);
    files.fail_operation(Some(0));
    process.storage.work(Worker::Scrub);
    assert!(process.storage.health().damaged.contains_key(&FileKind::Manifest));
}

/// SY-4: a later, smaller state needs the room that the failed repair has taken.
#[test]
fn repair_that_does_not_fit_leaves_no_files() {
    let disk = used_disk();
    disk.damage(&data().join(STATES), Damage::MissingFile, false);
    for pages in 0.. {
        let files = disk.copy(0);
        let mut process = Process::start(&files).expect("the log is intact");
        let before = files.paths();
        files.set_free(Some(pages), false);
        if process.save(state(STABLE)).is_ok() {
            return;
        }
        assert_eq!(files.paths(), before, "with {pages} free pages");
    }
}

/// SY-4. Small values are in the database, which does not free the room of a failed transaction.
#[test]
fn shrinking_state_is_saved_once_it_leaves_room_for_the_next() {
    let with_keys = |seq, keys: u64| {
        let mut tree = Tree::new();
        for key in 0..keys {
            tree.put(&key.to_be_bytes(), vec![1; 900].into(), Seq(1));
        }
        Save { seq: Seq(seq), digest: tree.digest(), tree, is_fetched: true, is_stable: false }
    };
    let files = SimulatedFiles::new(0);
    let mut process = Process::start(&files).expect("a new disk");
    files.set_free(Some(1_000), false);
    assert!(process.save(with_keys(1, 5_000)).is_err());
    let free = process.storage.files.free_bytes(data()).expect("the disk works");
    assert!(free > 3 << 20, "{free} bytes are left for the log");
    assert!(process.save(with_keys(2, 3_500)).is_err());
    process.save(with_keys(3, 1_000)).expect("it fits twice");
}

#[test]
fn running_storage_survives_the_loss_of_its_subdirectories() {
    let directory = directory();
    let open = || {
        Storage::open(directory.path(), identity(), without_threads(SMALL), |_| ())
            .expect("an intact directory")
    };
    let (mut storage, _) = open();
    storage.append(None, &[vote(LAST)]).expect("the log runs");
    storage.sync().expect("the disk works");
    for name in [log::DIRECTORY, crate::states::VALUES] {
        fs::remove_dir_all(directory.path().join(name)).expect("it exists");
    }
    storage.save(state(SAVED));
    for worker in Worker::ALL {
        storage.work(worker);
    }
    storage.poll_repair().and_then(|_| storage.sync()).expect("the disk works");
    drop(storage);

    let found = open().1.disk;
    assert_eq!(found.records, [vote(LAST)]);
    assert!(found.states.contains_key(&Seq(SAVED)));
}

/// The unmounted disk may come back, and its log would then be an old copy with the same keys.
#[test]
fn running_storage_does_not_continue_its_log_in_place_of_an_unmounted_disk() {
    let parent = directory();
    let data = parent.path().join("data");
    let opened = Storage::open(&data, identity(), without_threads(SMALL), |_| ());
    let (mut storage, _) = opened.expect("a new directory");
    fs::rename(&data, parent.path().join("moved")).expect("it exists");
    storage.work(Worker::Housekeeping);
    storage.append(None, &[vote(1)]).expect("the log runs");
    assert!(matches!(storage.sync(), Err(StorageError::Missing { .. })));
}

/// To delete the earlier state takes room, which the log may free only after the save.
#[test]
fn stable_state_is_saved_alone_after_a_full_disk() {
    let files = used_disk();
    let mut process = Process::start(&files).expect("an intact disk");
    files.set_free(Some(0), false);
    process.save(Save { is_stable: true, ..state(STABLE) }).expect_err("the disk is full");
    files.set_free(None, false);
    process.storage.work(Worker::States);
    assert_eq!(Process::start(&files).expect("an intact disk").found.states.len(), 2);
}
