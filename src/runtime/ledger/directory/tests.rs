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

fn cut(path: &Path, bytes: u64) {
    let file = File::options().write(true).open(path).expect("a segment");
    file.set_len(file.metadata().expect("a file").len() - bytes).expect("a writable disk");
}

#[test]
fn reader_follows_across_segments_and_a_torn_frame() {
    let temporary = tempfile::tempdir().expect("a directory");
    let directory = temporary.path();
    append(&mut appender(directory), 4);
    cut(&directory.join("00000001.ledger"), 3);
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
    let second = Resume::open(directory.path(), CLUSTER).err().map(|error| error.problem);
    assert!(matches!(second, Some(FileProblem::Locked)), "{second:?}");
}

#[test]
fn missing_cut_or_foreign_segment_is_an_error() {
    let problem = |damage: &dyn Fn(&Path)| {
        let directory = tempfile::tempdir().expect("a directory");
        append(&mut appender(directory.path()), 6);
        damage(&directory.path().join("00000001.ledger"));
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
