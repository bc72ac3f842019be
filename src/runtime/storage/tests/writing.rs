//! Writing the log: durability, full and failing disks, and the removal of old segments.

use super::*;

pub(super) const SMALL: u64 = 2048;

pub(super) fn data() -> &'static Path {
    Path::new("/")
}

pub(super) fn without_threads(segment_bytes: u64) -> StorageOptions {
    StorageOptions { has_threads: false, ledger_bytes: 0, ..options(segment_bytes) }
}

pub(super) fn open(
    files: &SimulatedFiles,
    segment_bytes: u64,
) -> Result<(Log, log::Replayed), StorageError> {
    open_with(files, &without_threads(segment_bytes))
}

pub(super) fn open_with(
    files: &SimulatedFiles,
    options: &StorageOptions,
) -> Result<(Log, log::Replayed), StorageError> {
    Log::open(Arc::new(files.restart()), data(), identity(), options)
}

pub(super) fn records(files: &SimulatedFiles) -> Vec<Record> {
    open(files, SMALL).expect("a log that is intact").1.records
}

/// Writes records, while the thread for the segments keeps up.
pub(super) fn write(log: &mut Log, records: &[Record]) {
    log.append(None, records).expect("a log that runs takes records");
    log.sync().expect("the disk works");
    log.do_housekeeping();
}

pub(super) fn compact(log: &mut Log, compaction: &Compaction) {
    log.append(Some(compaction), &[]).expect("a log that runs takes records");
    write(log, &[]);
}

pub(super) fn segments(files: &SimulatedFiles) -> usize {
    let paths = files.paths();
    paths.iter().filter(|path| path.extension().is_some_and(|end| end == "log")).count()
}

/// S8: a crash after a sync.
#[test]
fn restart_finds_exactly_the_synced_records() {
    let files = SimulatedFiles::new(0);
    let (mut log, replayed) = open(&files, SMALL).expect("a new log");
    assert!(replayed.is_new);
    for seq in 1..=60 {
        write(&mut log, &[vote(seq), note(seq)]);
    }
    log.append(None, &[vote(61)]).expect("the log accepts records");
    drop(log);
    assert!(segments(&files) > 3);
    for seed in 0..8 {
        let expected: Vec<Record> = (1..=60).flat_map(|seq| [vote(seq), note(seq)]).collect();
        assert_eq!(records(&after_power_failure(&files, seed)), expected);
    }
}

#[test]
fn all_queued_records_share_one_sync() {
    let files = SimulatedFiles::new(0);
    let (mut log, _) = open(&files, 1 << 16).expect("a new log");
    write(&mut log, &[vote(1)]);
    let before = files.syncs();
    for seq in 2..20 {
        log.append(None, &[vote(seq)]).expect("the log accepts records");
    }
    assert!(log.has_waiting());
    log.sync().expect("the disk works");
    assert!(!log.has_waiting());
    log.sync().expect("nothing to do");
    assert_eq!(files.syncs() - before, 1);
}

#[test]
fn frame_larger_than_a_segment_makes_it_grow() {
    let files = SimulatedFiles::new(0);
    let (mut log, _) = open(&files, SMALL).expect("a new log");
    let many: Vec<Record> = (1..=100).map(vote).collect();
    write(&mut log, &[note(1)]);
    write(&mut log, &many);
    write(&mut log, &[note(2)]);
    drop(log);
    let expected: Vec<Record> = [note(1)].into_iter().chain(many).chain([note(2)]).collect();
    assert_eq!(records(&files), expected);
}

/// S5: a failed sync.
#[test]
fn log_writes_nothing_after_failed_sync() {
    let files = SimulatedFiles::new(0);
    let (mut log, _) = open(&files, 1 << 16).expect("a new log");
    write(&mut log, &[vote(1)]);
    log.append(None, &[vote(2)]).expect("the log accepts records");
    files.fail_sync(Some(0));
    assert!(matches!(log.sync(), Err(StorageError::Failed { doing: "syncing", .. })));
    assert!(matches!(log.sync(), Err(StorageError::Stopped(_))));
    assert!(matches!(log.append(None, &[vote(3)]), Err(StorageError::Stopped(_))));
    drop(log);
    for seed in 0..20 {
        let found = records(&after_power_failure(&files, seed));
        assert!(found == [vote(1)] || found == [vote(1), vote(2)]);
    }
}

/// S8: a process that ended between a write and its sync reads its record back from the system's
/// cache. The record must be durable before anything depends on it.
#[test]
fn replayed_records_survive_power_failure() {
    for operations in 0..12 {
        let files = SimulatedFiles::new(0);
        let (mut log, _) = open(&files, SMALL).expect("a new log");
        // The next frame does not fit, and starts a segment.
        let many: Vec<Record> = (1..=8).map(vote).collect();
        write(&mut log, &many);
        log.append(None, &many).expect("the log accepts records");
        files.end_after(operations);
        let _ = log.sync();
        drop(log);
        let replayed = records(&files);
        for seed in 0..20 {
            assert_eq!(
                records(&after_power_failure(&files, seed)),
                replayed,
                "{operations} operations, {seed}"
            );
        }
    }
}

/// S9: a crash during the removal of segments, and another one during the next start.
#[test]
fn interrupted_compaction_keeps_needed_segments() {
    for (first, second) in (0..16).flat_map(|first| (0..24).map(move |second| (first, second))) {
        let files = SimulatedFiles::new(first);
        let (mut log, _) = open(&files, SMALL).expect("a new log");
        for seq in 1..=30 {
            write(&mut log, &[vote(seq)]);
        }
        let compaction = compaction(30, vec![note(7)]);
        log.append(Some(&compaction), &[]).expect("the log accepts records");
        files.end_after(first);
        let _ = log.sync();
        log.do_housekeeping();
        drop(log);
        let replayed = records(&files.copy(0));
        let process = Arc::new(files.restart());
        files.end_after(second);
        let _ = Log::open(process, data(), identity(), &without_threads(SMALL));
        for seed in 0..8 {
            let found = records(&after_power_failure(&files, seed));
            let is_whole = found == replayed || found == (1..=30).map(vote).collect::<Vec<_>>();
            assert!(is_whole, "{first}, {second} operations, {seed}");
        }
    }
}

/// S5: a failed sync before a restart. The next sync may report success for data that was lost.
#[test]
fn records_after_failed_sync_and_restart_are_durable() {
    for seed in 0..240 {
        let first = seed % 10;
        let second = seed / 10 % 6;
        let files = SimulatedFiles::new(seed);
        let (mut log, _) = open(&files, SMALL).expect("a new log");
        write(&mut log, &(1..=8).map(vote).collect::<Vec<_>>());
        // The frame starts a new segment, and covers several pages.
        log.append(None, &(1..=80).map(vote).collect::<Vec<_>>()).expect("the log accepts records");
        files.fail_sync(Some(first));
        let _ = log.sync();
        drop(log);
        let torn = after_power_failure(&files, seed);
        for files in [files, torn] {
            files.fail_sync(Some(second));
            let _ = open(&files, SMALL);
            files.fail_sync(None);
            let (mut log, mut replayed) = open(&files, SMALL).expect("the disk works");
            write(&mut log, &[note(1)]);
            replayed.records.push(note(1));
            // The remains of a torn frame must not appear behind the next one.
            log.append(None, &(1..=60).map(vote).collect::<Vec<_>>())
                .expect("the log accepts records");
            files.end_after(1);
            let _ = log.sync();
            drop(log);
            for loss in 0..4 {
                let found = records(&after_power_failure(&files, loss));
                let is_whole = found.starts_with(&replayed.records);
                assert!(is_whole, "syncs {first} and {second}, seeds {seed} and {loss}");
            }
        }
    }
}

/// S7: a full disk.
#[test]
fn full_disk_delays_records_and_loses_none() {
    let files = SimulatedFiles::new(0);
    let (mut log, _) = open(&files, SMALL).expect("a new log");
    files.set_free(Some(1), false);
    let mut synced = 0;
    let refused = loop {
        synced += 1;
        log.append(None, &[vote(synced)]).expect("the log accepts records");
        if let Err(error) = log.sync() {
            break error;
        }
    };
    assert!(refused.is_full(), "{refused}");
    for seed in 0..8 {
        let expected: Vec<Record> = (1..synced).map(vote).collect();
        let restarted = after_power_failure(&files, seed);
        restarted.set_free(None, false);
        assert_eq!(records(&restarted), expected);
    }
    assert!(log.sync().is_err_and(|error| error.is_full()));
    log.append(None, &[vote(synced + 1)]).expect("the log accepts records while the disk is full");
    files.set_free(None, false);
    log.sync().expect("the disk has room again");
    drop(log);
    let expected: Vec<Record> = (1..=synced + 1).map(vote).collect();
    assert_eq!(records(&files), expected);
}

/// S7: a write that stops half-way. The next frame is longer and starts a segment.
#[test]
fn partial_write_on_full_disk_leaves_no_damage() {
    let files = SimulatedFiles::new(0);
    let (mut log, _) = open(&files, SMALL).expect("a new log");
    write(&mut log, &[vote(1)]);
    log.append(None, &[vote(2), vote(3)]).expect("the log accepts records");
    files.set_free(Some(0), true);
    assert!(log.sync().is_err_and(|error| error.is_full()));
    log.append(None, &(4..=12).map(vote).collect::<Vec<_>>()).expect("the log accepts records");
    assert!(log.sync().is_err_and(|error| error.is_full()));
    files.set_free(None, false);
    log.sync().expect("the disk has room again");
    drop(log);
    for seed in 0..20 {
        assert_eq!(
            records(&after_power_failure(&files, seed)),
            (1..=12).map(vote).collect::<Vec<_>>()
        );
    }
}

/// S7: the disk is full after the first of two frames, which holds a compaction.
#[test]
fn compaction_survives_when_next_frame_is_delayed() {
    let files = SimulatedFiles::new(0);
    let options = StorageOptions { frame_bytes: 600, ..without_threads(SMALL) };
    let (mut log, _) = open_with(&files, &options).expect("a new log");
    write(&mut log, &[vote(1)]);
    let compaction = compaction(50, (0..3).map(note).collect());
    log.append(Some(&compaction), &(3..400).map(note).collect::<Vec<_>>())
        .expect("the log accepts records");
    files.set_free(Some(0), false);
    assert!(log.sync().is_err_and(|error| error.is_full()));
    files.set_free(None, false);
    log.sync().expect("the disk has room again");
    for number in 400..500 {
        write(&mut log, &[note(number)]);
    }
    drop(log);
    assert_eq!(records(&files), (0..500).map(note).collect::<Vec<_>>());
}

/// D1: much data for one sync.
#[test]
fn large_sync_is_split_into_frames() {
    let files = SimulatedFiles::new(0);
    let options = StorageOptions { frame_bytes: 600, ..without_threads(SMALL) };
    let (mut log, _) = open_with(&files, &options).expect("a new log");
    let votes: Vec<Record> = (1..=100).map(vote).collect();
    let before = files.syncs();
    write(&mut log, &votes);
    assert!(files.syncs() - before > 10, "each has its own sync");
    let compaction = compaction(90, (0..3).map(note).collect());
    let later: Vec<Record> = (101..=140).map(vote).chain((3..80).map(note)).collect();
    log.append(Some(&compaction), &later).expect("the log accepts records");
    log.sync().expect("the disk works");
    for seq in 141..=200 {
        write(&mut log, &[vote(seq)]);
    }
    drop(log);
    let head = (0..3).map(note).chain((91..=100).map(vote));
    let expected: Vec<Record> = head.chain(later).chain((141..=200).map(vote)).collect();
    assert_eq!(records(&files), expected);
}

#[test]
fn compaction_removes_old_segments() {
    let files = SimulatedFiles::new(0);
    let (mut log, _) = open(&files, SMALL).expect("a new log");
    for seq in 1..=100 {
        write(&mut log, &[vote(seq)]);
    }
    let before = segments(&files);
    let compaction = compaction(90, vec![note(7)]);
    log.append(Some(&compaction), &[vote(101)]).expect("the log accepts records");
    assert_eq!(segments(&files), before, "no segment is removed before the sync");
    write(&mut log, &[]);
    assert!(segments(&files) <= 4);
    drop(log);
    let head = [note(7)].into_iter();
    let expected: Vec<Record> = head.chain((91..=101).map(vote)).collect();
    assert_eq!(records(&files), expected);
}

/// A record without a sequence number is needed until the next compaction repeats it.
#[test]
fn records_without_number_survive_until_next_compaction() {
    let files = SimulatedFiles::new(0);
    let (mut log, _) = open(&files, SMALL).expect("a new log");
    write(&mut log, &[vote(1)]);
    let compaction = compaction(50, vec![note(0)]);
    log.append(Some(&compaction), &[]).expect("the log accepts records");
    for number in 1..100 {
        write(&mut log, &[note(number)]);
    }
    drop(log);
    let expected: Vec<Record> = (0..100).map(note).collect();
    assert_eq!(records(&files), expected);
    let (mut log, _) = open(&files, SMALL).expect("the same log");
    for number in 100..150 {
        write(&mut log, &[note(number)]);
    }
    drop(log);
    assert_eq!(records(&files).len(), 150);
}

/// A start does not read the archive, so a vote must keep its segment out of it.
#[test]
fn vote_in_the_first_sync_of_an_epoch_keeps_its_segment() {
    let files = SimulatedFiles::new(0);
    let (mut log, _) = open(&files, SMALL).expect("a new log");
    let beginning = Compaction { begins_epoch: true, ..compaction(10, vec![]) };
    log.append(None, &[vote(1)]).expect("the log runs");
    log.append(Some(&beginning), &[vote(50)]).expect("the log runs");
    while segments(&files) < 4 {
        write(&mut log, &[note(1)]);
    }
    compact(&mut log, &compaction(10, vec![]));
    assert_eq!(records(&files), [vote(50)]);
}

/// ST-7
#[test]
fn decided_batch_needs_no_sync_and_is_on_disk_with_the_next_vote() {
    let files = SimulatedFiles::new(0);
    let (mut log, _) = open(&files, 1 << 16).expect("a new log");
    let executed = decided(1, &batch(1, 100));
    let before = files.syncs();
    log.append(None, std::slice::from_ref(&executed)).expect("the log runs");
    log.sync().expect("the disk works");
    assert_eq!(files.syncs(), before);

    write(&mut log, &[vote(2)]);
    assert_eq!(records(&after_power_failure(&files, 0)), [vote(2), executed]);
}

/// ST-7: a replica that only catches up casts no votes.
#[test]
fn decided_batches_alone_do_not_pile_up_in_memory() {
    let files = SimulatedFiles::new(0);
    let (mut log, _) = open(&files, 1 << 16).expect("a new log");
    for seq in 1..=4 {
        write(&mut log, &[decided(seq, &batch(seq, 600 << 10))]);
    }
    assert_eq!(records(&after_power_failure(&files, 0)).len(), 4);
}

#[test]
fn batch_is_written_once_also_across_a_restart() {
    let files = SimulatedFiles::new(0);
    let (mut log, _) = open(&files, 1 << 16).expect("a new log");
    let large = batch(5, 10_000);
    write(&mut log, &[proposed(5, &large)]);
    compact(&mut log, &compaction(4, vec![]));
    drop(log);
    let (mut log, _) = open(&files, 1 << 16).expect("an intact log");
    write(&mut log, &[decided(5, &large), vote(6)]);
    assert!(log.position().offset < 11_000);
    drop(log);
    assert_eq!(records(&files), [proposed(5, &large), vote(6), decided(5, &large)]);
}

/// CP-8: stable checkpoints make votes obsolete, but only a saved state the decided batches.
#[test]
fn decided_batches_stay_until_a_later_state_is_saved() {
    let files = SimulatedFiles::new(0);
    let (mut log, _) = open(&files, SMALL).expect("a new log");
    let executed = |seq| decided(seq, &batch(seq, 500));
    for seq in 1..=40 {
        write(&mut log, &[proposed(seq, &batch(seq, 500)), executed(seq)]);
    }
    compact(&mut log, &Compaction { saved: Seq(8), ..compaction(32, vec![]) });
    drop(log);

    // After a restart, the replica does not know which of its states has a certificate.
    let (mut log, _) = open(&files, SMALL).expect("an intact log");
    compact(&mut log, &Compaction { saved: Seq(0), ..compaction(40, vec![]) });
    drop(log);
    assert_eq!(records(&files), Vec::from_iter((9..=40).map(executed)));
}

#[test]
fn log_of_full_size_reuses_its_files() {
    let files = SimulatedFiles::new(0);
    let options = StorageOptions { ledger_bytes: 12 * SMALL, ..without_threads(SMALL) };
    let (mut log, _) = open_with(&files, &options).expect("a new log");
    for seq in 1..=600 {
        write(&mut log, &[vote(seq)]);
        if seq % 40 == 0 {
            compact(&mut log, &compaction(seq - 5, vec![]));
        }
        assert!(segments(&files) <= 12);
    }
    assert_eq!(segments(&files), 12);
    let spare =
        files.paths().into_iter().filter(|path| path.extension() == Some("log".as_ref())).max();
    let content = files.copy(0).read(&spare.expect("a segment")).expect("it exists");
    assert!(content.iter().any(|byte| *byte != 0), "it was neither created nor erased");
    drop(log);
    assert_eq!(records(&files), Vec::from_iter((596..=600).map(vote)));
}

/// ST-2: behind the torn frame lie valid frames of the segment's previous life.
#[test]
fn torn_end_in_a_reused_segment_is_ignored() {
    let files = SimulatedFiles::new(0);
    let (mut log, _) = open(&files, SMALL).expect("a new log");
    for seq in 1..=100 {
        write(&mut log, &[vote(seq)]);
        compact(&mut log, &compaction(seq - 1, vec![]));
    }
    for seq in 101..=130 {
        let torn = files.copy(seq);
        let (mut other, before) = open(&torn, SMALL).expect("an intact log");
        other.append(None, &vec![vote(seq); 7]).expect("the log runs");
        torn.end_after(1);
        other.sync().expect_err("the process ends between the write and the sync");
        for seed in 0..10 {
            let found = records(&after_power_failure(&torn, seed));
            assert!(found.starts_with(&before.records));
            assert!([0, 7].contains(&(found.len() - before.records.len())));
        }
        write(&mut log, &[vote(seq)]);
        compact(&mut log, &compaction(seq - 1, vec![]));
    }
}

#[test]
fn writing_does_not_wait_for_the_next_segment() {
    let files = SimulatedFiles::new(0);
    let (mut log, _) = open(&files, SMALL).expect("a new log");
    let before = files.syncs();
    for seq in 1..=50 {
        log.append(None, &[vote(seq)]).expect("the log runs");
        log.sync().expect("the disk works");
    }
    assert_eq!((files.syncs() - before, segments(&files)), (50, 1));
    drop(log);
    assert_eq!(records(&files).len(), 50);
}

/// S5
#[test]
fn failure_of_the_housekeeping_stops_the_log() {
    let files = SimulatedFiles::new(0);
    let (mut log, _) = open(&files, SMALL).expect("a new log");
    files.fail_operation(Some(0));
    log.do_housekeeping();
    log.append(None, &[vote(1)]).expect("the log runs");
    assert!(matches!(log.sync(), Err(StorageError::Failed { .. })));
}
