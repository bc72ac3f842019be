use super::*;
use crate::format::{Header, LedgerFileKind, Writer};
use quorate_core::types::Digest;
use std::fs::{self, File};

const CLUSTER: ClusterId = ClusterId(Digest([1; 32]));
const RECORD: LedgerRecord = LedgerRecord::State(None);

/// An appender whose segments have two records.
fn appender(directory: &Path) -> Appender {
    let resume = Resume::open(directory, CLUSTER).expect("a ledger");
    resume.into_appender().expect("a ledger").with_segment_bytes(70)
}

fn append(appender: &mut Appender, count: usize) {
    for _ in 0..count {
        appender.append(&RECORD).expect("a writable disk");
    }
    appender.flush().expect("a writable disk");
}

fn read_on(reader: &mut DirectoryReader) -> Result<usize, FileError> {
    std::iter::from_fn(|| reader.read().transpose())
        .try_fold(0, |count, record| record.map(|_| count + 1))
}

fn count(directory: &Path) -> Result<usize, FileProblem> {
    let count =
        DirectoryReader::open(directory, CLUSTER).and_then(|mut reader| read_on(&mut reader));
    count.map_err(|error| error.problem)
}

fn second_segment(directory: &Path) -> PathBuf {
    locate(directory).expect("a ledger").join("00000001.ledger")
}

fn cut(path: &Path, bytes: u64) {
    let file = File::options().write(true).open(path).expect("a segment");
    file.set_len(file.metadata().expect("a file").len() - bytes).expect("a writable disk");
}

#[test]
fn reader_follows_across_segments_and_a_torn_frame() {
    let temporary = tempfile::tempdir().expect("a directory");
    let directory = temporary.path();
    append(&mut appender(directory), 4);
    cut(&second_segment(directory), 3);
    let mut reader = DirectoryReader::open(directory, CLUSTER).expect("a ledger");
    assert_eq!(read_on(&mut reader).ok(), Some(3));
    // The end frame replaces the torn one.
    let mut appender = appender(directory);
    appender.begin_state().and_then(|()| appender.sync()).expect("a writable disk");
    append(&mut appender, 5);
    assert_eq!(read_on(&mut reader).ok(), Some(5));
    assert_eq!(count(directory).ok(), Some(8));
}

#[test]
fn state_appears_as_a_whole_or_not_at_all() {
    let temporary = tempfile::tempdir().expect("a directory");
    let directory = temporary.path();
    for (is_synced, expected) in [(false, 0), (true, 7)] {
        let mut appender = appender(directory);
        appender.begin_state().expect("a writable disk");
        append(&mut appender, 7);
        assert_eq!(count(directory).ok(), Some(0));
        if is_synced {
            appender.sync().expect("a writable disk");
        }
        drop(appender);
        assert_eq!(count(directory).ok(), Some(expected));
    }
}

#[test]
fn only_one_appender_gets_the_ledger() {
    let directory = tempfile::tempdir().expect("a directory");
    let _first = appender(directory.path());
    for path in [directory.path().to_owned(), locate(directory.path()).expect("a ledger")] {
        let second = Resume::open(&path, CLUSTER).err().map(|error| error.problem);
        assert!(matches!(second, Some(FileProblem::Locked)), "{second:?}");
    }
}

#[test]
fn ledgers_of_two_hosts_fit_into_one_backup() {
    let backup = tempfile::tempdir().expect("a directory");
    let mut copies = Vec::new();
    for records in [5, 1] {
        let host = tempfile::tempdir().expect("a directory");
        append(&mut appender(host.path()), records);
        let ledger = locate(host.path()).expect("a ledger");
        let copy = backup.path().join(ledger.strip_prefix(host.path()).expect("it is inside"));
        fs::rename(ledger, &copy).expect("the name is free");
        copies.push(copy);
    }
    assert_eq!(count(&copies[0]).ok(), Some(5));
    assert_eq!(count(&copies[1]).ok(), Some(1));
    assert!(matches!(count(backup.path()), Err(FileProblem::SeveralLedgers(_))));
    assert!(Resume::open(backup.path(), CLUSTER).is_err());
}

#[test]
fn ledger_without_a_subdirectory_is_continued_in_place() {
    let temporary = tempfile::tempdir().expect("a directory");
    append(&mut appender(temporary.path()), 3);
    let of_release_0_7 = temporary.path().join("ledger");
    fs::rename(locate(temporary.path()).expect("a ledger"), &of_release_0_7).expect("moved");
    append(&mut appender(&of_release_0_7), 2);
    assert_eq!(count(&of_release_0_7).ok(), Some(5));
    assert!(of_release_0_7.join("00000002.ledger").exists());

    // In a backup, the old ledger must not hide the ledger of a later host.
    let host = tempfile::tempdir().expect("a directory");
    append(&mut appender(host.path()), 1);
    let later = locate(host.path()).expect("a ledger");
    fs::rename(later, of_release_0_7.join("begun-later")).expect("moved");
    assert!(matches!(count(&of_release_0_7), Err(FileProblem::SeveralLedgers(_))));
    assert_eq!(count(&of_release_0_7.join(".")).ok(), Some(5));
}

#[test]
fn missing_cut_or_foreign_segment_is_an_error() {
    let problem = |damage: &dyn Fn(&Path)| {
        let directory = tempfile::tempdir().expect("a directory");
        append(&mut appender(directory.path()), 6);
        damage(&second_segment(directory.path()));
        count(directory.path()).expect_err("a problem")
    };
    let replace = |kind, cluster| {
        problem(&|path| {
            let file = File::create(path).expect("a writable disk");
            Writer::new(file, Header { kind, cluster }).and_then(Writer::finish).expect("written");
        })
    };
    let removed = problem(&|path| fs::remove_file(path).expect("a segment"));
    assert!(matches!(removed, FileProblem::MissingSegment));
    let renamed =
        problem(&|path| fs::rename(path, path.with_file_name("1.ledger")).expect("moved"));
    assert!(matches!(renamed, FileProblem::SegmentName(_)));
    let unended = problem(&|path| cut(path, 12));
    assert!(matches!(unended, FileProblem::Format(FormatError::Truncated { .. })));
    assert!(matches!(replace(LedgerFileKind::Snapshot, CLUSTER), FileProblem::NotASegment));
    assert!(matches!(
        replace(LedgerFileKind::Ledger, ClusterId(Digest([2; 32]))),
        FileProblem::OtherCluster(_)
    ));
}
