//! What followers of the ledger and a rescue get from the log (LG-2, RS-1).

use super::writing::{SMALL, compact, data, open_with, segments, without_threads, write};
use super::*;
use crate::simulated::{Damage, rescue_archive};
use quorate_message::{LedgerRecord, LedgerResponse};
use quorate_replica::ArchiveRange;

const LAST: u64 = 64;

fn open(files: &SimulatedFiles) -> Log {
    let options = StorageOptions { ledger_bytes: u64::MAX, ..without_threads(SMALL) };
    open_with(files, &options).expect("a start needs no archive").0
}

/// Batches are decided three numbers after their proposal, so often in another segment.
fn filled(files: &SimulatedFiles) -> Log {
    let mut log = open(files);
    for seq in 1..=LAST + 3 {
        write(&mut log, &[proposed(seq, &batch(seq, 300))]);
        if let Some(seq) = seq.checked_sub(3).filter(|seq| *seq > 0) {
            write(&mut log, &[decided(seq, &batch(seq, 300))]);
            if seq % 8 == 0 {
                compact(&mut log, &compaction(seq, vec![stable(seq)]));
            }
        }
    }
    log
}

fn after(seq: u64) -> ArchiveRange {
    let last = Seq(u64::MAX);
    ArchiveRange { after: Seq(seq), last, certified: last, epoch_end: None, bytes: usize::MAX }
}

/// The numbers of the served batches, and those of the certificates as negative ones.
fn served(log: &Log, range: ArchiveRange) -> Vec<i64> {
    let LedgerResponse::Records(records) = log.reader().read(range) else { return Vec::new() };
    let number = |record| match record {
        LedgerRecord::Decided(certificate, body) => {
            assert_eq!(body, Some(batch(certificate.seq().0, 300)));
            certificate.seq().0 as i64
        }
        LedgerRecord::Checkpoint(certificate) => -(certificate.seq().0 as i64),
        other => panic!("{other:?}"),
    };
    records.into_iter().map(number).collect()
}

#[test]
fn follower_gets_all_batches_from_any_number_also_after_a_restart() {
    let files = SimulatedFiles::new(0);
    let check = |log: Log| {
        for seq in 0..=LAST {
            assert_eq!(served(&log, after(seq)), Vec::from_iter(seq as i64 + 1..=LAST as i64));
        }
    };
    check(filled(&files));
    check(open(&files));
}

#[test]
fn response_keeps_to_its_range() {
    let log = filled(&SimulatedFiles::new(0));
    let range = ArchiveRange { last: Seq(17), certified: Seq(0), ..after(6) };
    assert_eq!(served(&log, range), [7, 8, -8, 9, 10, 11, 12, 13, 14, 15, 16, -16, 17]);
    assert_eq!(served(&log, ArchiveRange { bytes: 1, ..range }), [7]);
    let range = ArchiveRange { last: Seq(16), certified: Seq(8), ..after(14) };
    assert_eq!(served(&log, range), [15, 16, -16]);
    assert_eq!(served(&log, ArchiveRange { epoch_end: Some(Seq(16)), ..range }), [15, 16]);
}

#[test]
fn follower_gets_nothing_that_is_not_synced_or_not_decided() {
    let mut log = filled(&SimulatedFiles::new(0));
    assert_eq!(served(&log, after(LAST)), [0_i64; 0]);
    write(&mut log, &[decided(LAST + 1, &batch(LAST + 1, 300))]);
    assert_eq!(served(&log, after(LAST)), [0_i64; 0]);
    write(&mut log, &[vote(LAST + 4)]);
    assert_eq!(served(&log, after(LAST)), [LAST as i64 + 1]);
}

/// A crash before a fetched state was saved leaves later batches, and the replica fills the gap.
#[test]
fn batches_need_not_be_in_order() {
    let mut log = open(&SimulatedFiles::new(0));
    for seq in (1..=5).chain(20..=25).chain(6..=22) {
        write(&mut log, &[decided(seq, &batch(seq, 300)), note(0)]);
    }
    assert_eq!(served(&log, after(0)), Vec::from_iter(1..=25));
}

#[test]
#[ignore = "slow without optimization"]
fn damaged_or_missing_archive_is_only_a_gap() {
    let original = SimulatedFiles::new(0);
    drop(filled(&original));
    let is_segment = |path: &PathBuf| path.extension().is_some_and(|end| end == "log");
    let manifest = Manifest::read(&original.copy(0), data()).expect("intact").expect("it exists");
    let archive = Vec::from_iter(
        original.paths().into_iter().filter(is_segment).take(manifest.first_needed as usize - 1),
    );
    assert!(archive.len() > 10);
    for (seed, path) in (0..).zip(&archive) {
        let files = original.copy(seed);
        if seed % 2 == 0 {
            files.damage(path, Damage::ZeroedSector, false);
        } else {
            files.remove(path).expect("it exists")
        }
        let log = open(&files);
        log.files().check_archive(&mut |_| Ok(())).expect("the disk works");
        assert_eq!(log.archive_gaps(), 1 - seed % 2);
        let gaps = (0..LAST).filter(|seq| served(&log, after(*seq)).is_empty()).count();
        assert!(gaps <= 6 && (gaps > 0 || seed % 2 == 0), "{gaps} gaps without {path:?}");
        let rescued = rescue_archive(&files.copy(0), data());
        assert_eq!(rescued.iter().filter_map(Record::seq).count(), LAST as usize - gaps);
    }
}

/// S7
#[test]
fn archive_gives_way_on_a_full_disk() {
    let files = SimulatedFiles::new(0);
    let mut log = filled(&files);
    let before = segments(&files);
    files.set_free(Some(0), false);
    log.append(None, &[proposed(99, &batch(99, 20_000))]).expect("the log runs");
    assert!(log.sync().is_err_and(|error| error.is_full()));
    assert!(log.has_housekeeping());
    log.do_housekeeping();
    log.sync().expect("the deleted archive has made room");
    assert!(segments(&files) < before / 4);
}

/// S7: a start replaces its small files, and that needs room.
#[test]
fn archive_gives_way_to_a_start_on_a_full_disk() {
    let files = SimulatedFiles::new(0);
    drop(filled(&files));
    files.set_free(Some(0), false);
    let log = open(&files);
    assert_eq!(served(&log, after(LAST - 1)), [LAST as i64]);
}
