use super::*;
use quorate_core::types::{Digest, View};
use quorate_message::Endorsement;
use std::ops::RangeInclusive;

/// A null batch without signatures, which the archive does not check.
fn batch(seq: u64) -> LedgerRecord {
    let bytes = wire::encode(&(View(0), Seq(seq), Digest::default(), Vec::<Endorsement>::new()));
    LedgerRecord::Decided(wire::decode(&bytes, bytes.len()).expect("a certificate"), None)
}

/// Runs an archive until it has written these batches.
fn write(data: &Path, max_bytes: u64, numbers: RangeInclusive<u64>) -> ArchiveReader {
    let options = StorageOptions { ledger_bytes: max_bytes, ..StorageOptions::default() };
    let archive = Archive::open(Arc::new(crate::OsFileSystem), data, &options);
    archive.append(numbers.map(batch).collect(), false);
    archive.reader()
}

/// Reads until a batch is gone, or `last` is reached. Returns the last number read.
fn reach(reader: &ArchiveReader, mut after: u64, last: u64) -> u64 {
    loop {
        let range =
            ArchiveRange { after: Seq(after), last: Seq(last), certified: Seq(0), bytes: 500 };
        let LedgerResponse::Records(records) = reader.read(range) else { return after };
        assert!(!records.is_empty(), "the archive is written");
        for record in records {
            after += 1;
            assert_eq!(record, batch(after));
        }
    }
}

#[test]
fn restart_repeats_no_batch_and_a_state_transfer_leaves_a_gap() {
    let data = tempfile::tempdir().expect("a directory");
    write(data.path(), 1 << 20, 1..=20);
    write(data.path(), 1 << 20, 17..=30);
    let reader = write(data.path(), 1 << 20, 41..=50);
    assert_eq!([0, 18, 35, 40].map(|after| reach(&reader, after, 99)), [30, 30, 35, 50]);
    assert_eq!(reach(&reader, 0, 25), 25, "nothing above the executed number is served");
    assert_eq!(Archive::inspect(data.path()), Vec::from_iter((1..=30).chain(41..=50).map(batch)));
}

#[test]
fn oldest_batches_are_deleted_at_the_limit() {
    let data = tempfile::tempdir().expect("a directory");
    let bytes = || -> u64 {
        std::fs::read_dir(data.path().join("ledger"))
            .expect("a directory")
            .map(|file| file.and_then(|file| file.metadata()).expect("a file").len())
            .sum()
    };
    let reader = write(data.path(), 8_000, 1..=500);
    assert!((4_000..8_100).contains(&bytes()), "{}", bytes());
    assert_eq!([0, 460].map(|after| reach(&reader, after, 999)), [0, 500]);
    let disabled = write(data.path(), 0, 501..=510);
    assert_eq!((bytes(), reach(&disabled, 500, 999)), (0, 500));
}

#[test]
fn damaged_batch_is_not_served_and_is_written_again_after_a_restart() {
    let data = tempfile::tempdir().expect("a directory");
    let reader = write(data.path(), 1 << 20, 1..=10);
    let path = segment::path(&data.path().join("ledger"), Seq(1));
    let mut bytes = std::fs::read(&path).expect("a segment");
    let last_digest = bytes.len() - 20;
    bytes[last_digest] ^= 1;
    std::fs::write(&path, bytes).expect("a writable disk");
    assert_eq!(reach(&reader, 0, 99), 9);
    assert_eq!(reach(&write(data.path(), 1 << 20, 9..=12), 0, 99), 12);
}

#[test]
fn unwritable_directory_only_loses_the_batches() {
    let data = tempfile::tempdir().expect("a directory");
    std::fs::write(data.path().join("ledger"), b"not a directory").expect("a writable disk");
    assert_eq!(reach(&write(data.path(), 1 << 20, 1..=10), 0, 99), 0);
}

/// The checksum does not cover the header. A follower would take the replica for a liar.
#[test]
fn batch_with_a_damaged_number_is_not_served_as_another() {
    let data = tempfile::tempdir().expect("a directory");
    let reader = write(data.path(), 1 << 20, 2..=3);
    let path = segment::path(&data.path().join("ledger"), Seq(2));
    let mut bytes = std::fs::read(&path).expect("a segment");
    bytes[1] ^= 1;
    std::fs::write(&path, bytes).expect("a writable disk");
    assert_eq!(reach(&reader, 2, 99), 2);
}

#[test]
fn segment_that_cannot_be_opened_is_still_deleted() {
    let data = tempfile::tempdir().expect("a directory");
    write(data.path(), 1 << 20, 5..=6);
    let path = segment::path(&data.path().join("ledger"), Seq(1));
    std::os::unix::fs::symlink("nowhere", &path).expect("a writable disk");
    write(data.path(), 0, 7..=7);
    assert!(!path.is_symlink());
}
