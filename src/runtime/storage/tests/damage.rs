//! Damages each byte of a small log. The log must return the synced records, or refuse to open.

use super::writing::{data, open, without_threads};
use super::*;

const SMALL: u64 = 1280;

/// The first block of the key file.
const POSITION_BYTES: usize = 4096;

/// A log of three segments, as after a power failure: it has lost the note of its synced
/// position.
///
/// Holds the records of each sync, and begin and end of each frame in the last segment.
struct Sample {
    files: SimulatedFiles,
    synced: Vec<Vec<Record>>,
    last: PathBuf,
    frames: Vec<(usize, usize)>,
}

fn sample() -> Sample {
    sample_of(0)
}

/// Creates a log with a random id that follows from the seed.
fn sample_of(seed: u64) -> Sample {
    let files = SimulatedFiles::new(seed);
    let (mut log, _) = open(&files, SMALL).expect("a new log");
    let mut synced = Vec::new();
    let mut frames = Vec::new();
    let mut active = None;
    for seq in 1..30 {
        let records = vec![vote(seq), note(seq)];
        log.do_housekeeping();
        log.append(None, &records).expect("the log accepts records");
        log.sync().expect("the disk works");
        synced.push(records);
        let (path, end) = position(&log);
        if active.as_ref() != Some(&path) {
            frames = vec![(0, end)];
            active = Some(path.clone());
        } else {
            frames.push((frames.last().expect("one before").1, end));
        }
        if path.ends_with("0000000000000003.log") && frames.len() == 3 {
            break;
        }
    }
    let last = active.expect("something was written");
    drop(log);
    let files = files.restart();
    forget_position(&files);
    Sample { files, synced, last, frames }
}

fn position(log: &Log) -> (PathBuf, usize) {
    let log::frame::Position { segment, offset } = log.position();
    (data().join(format!("log/{segment:016x}.log")), offset as usize)
}

fn forget_position(files: &SimulatedFiles) {
    let path = data().join(KEY_FILE);
    let mut bytes = bytes(files, &path);
    bytes[..POSITION_BYTES].fill(0);
    files.put(&path, &bytes);
}

fn bytes(files: &SimulatedFiles, path: &Path) -> Vec<u8> {
    files.copy(0).read(path).expect("it exists")
}

impl Sample {
    /// Replaces a file of the log, opens it, and returns how many syncs are left.
    fn found(&self, path: &Path, bytes: Vec<u8>) -> Result<usize, StorageError> {
        let files = self.files.copy(0);
        files.put(path, &bytes);
        let (_, replayed) = open(&files, SMALL)?;
        let count = (0..=self.synced.len())
            .find(|count| self.synced[..*count].concat() == replayed.records);
        Ok(count.expect("the log returns a prefix of the synced records"))
    }

    /// The files that a start needs. The last segment is a spare.
    fn needed(&self) -> Vec<PathBuf> {
        let is_spare = |path: &PathBuf| path.extension().is_some() && *path > self.last;
        self.files.paths().into_iter().filter(|path| !is_spare(path)).collect()
    }

    fn last_frame(&self) -> (usize, usize) {
        *self.frames.last().expect("there are three")
    }
}

/// S1, S2, S6
#[test]
fn wrong_byte_in_log_is_refused_or_harmless() {
    let sample = sample();
    let all = sample.synced.len();
    let (begin, end) = sample.last_frame();
    for path in sample.needed() {
        let bytes = bytes(&sample.files, &path);
        let is_key_file = path.ends_with(KEY_FILE);
        let first = if is_key_file { POSITION_BYTES - 8 } else { 0 };
        for at in first..bytes.len() {
            let mut bytes = bytes.clone();
            bytes[at] ^= 1 << (at % 8);
            match sample.found(&path, bytes) {
                // The byte is padding or free space.
                Ok(found) if found == all => {}
                // Without the synced position, a damaged last frame looks like a torn one.
                Ok(found) if path == sample.last && (begin..end).contains(&at) => {
                    assert_eq!(found, all - 1)
                }
                Ok(_) => panic!("{} at {at} went unnoticed", path.display()),
                Err(StorageError::Damaged { path: named, .. }) => {
                    assert_eq!(named, path, "at {at}")
                }
                Err(error) => panic!("{} at {at}: {error}", path.display()),
            }
        }
    }
}

/// S1: a torn write.
#[test]
fn torn_last_record_is_cut_off() {
    let sample = sample();
    let all = sample.synced.len();
    let bytes = bytes(&sample.files, &sample.last);
    let (begin, end) = sample.last_frame();
    let written = end - bytes[..end].iter().rev().take_while(|byte| **byte == 0).count();
    for cut in begin..=end {
        let expected = if cut < written { all - 1 } else { all };
        let mut zeros = bytes.clone();
        zeros[cut..].fill(0);
        assert_eq!(
            sample.found(&sample.last, zeros).expect("a torn end is cut off"),
            expected,
            "at {cut}"
        );
        let found = sample.found(&sample.last, bytes[..cut].to_vec());
        assert!((all - 1..=expected).contains(&found.expect("a torn end is cut off")), "at {cut}");
    }
}

/// S1: a lost last record that was synced.
#[test]
fn lost_last_record_is_refused_if_it_was_synced() {
    let Sample { files, last, .. } = sample();
    let (mut log, _) = open(&files, SMALL).expect("an intact log");
    let (_, begin) = position(&log);
    log.append(None, &[note(77)]).expect("the log accepts records");
    log.sync().expect("the disk works");
    drop(log);
    let whole = bytes(&files, &last);
    let used = whole.iter().rposition(|byte| *byte != 0).expect("there are records");
    for cut in begin..=used {
        let mut bytes = whole.clone();
        bytes[cut..].fill(0);
        let files = files.copy(0);
        files.put(&last, &bytes);
        let error = open(&files, SMALL).map(drop).expect_err("a record is lost");
        let StorageError::Damaged { path, offset, .. } = &error else { panic!("{error}") };
        assert_eq!((path, *offset), (&last, begin as u64), "{error}");
        for operations in 0..12 {
            files.fail_operation(Some(operations));
            open(&files, SMALL)
                .map(drop)
                .expect_err("a read error does not count as a missing position");
        }
    }
}

/// S1: a torn write.
#[test]
fn log_accepts_records_after_torn_end_was_cut() {
    let sample = sample();
    let (begin, end) = sample.last_frame();
    for cut in begin..end {
        let files = sample.files.copy(0);
        let mut bytes = bytes(&files, &sample.last);
        bytes[cut..].fill(0);
        files.put(&sample.last, &bytes);
        let (mut log, found) = open(&files, SMALL).expect("a torn end is cut off");
        log.append(None, &[note(77)]).expect("the log accepts records");
        log.sync().expect("the disk works");
        drop(log);
        let (_, again) =
            open(&after_power_failure(&files, cut as u64), SMALL).expect("an intact log");
        let expected: Vec<Record> = found.records.into_iter().chain([note(77)]).collect();
        assert_eq!(again.records, expected);
    }
}

/// S2: a file that was cut short.
#[test]
fn truncated_log_file_loses_no_record_before_others() {
    truncate_at_multiples_of(15);
}

#[test]
#[ignore = "slow without optimization"]
fn log_file_may_be_truncated_at_any_byte() {
    truncate_at_multiples_of(1);
}

fn truncate_at_multiples_of(step: usize) {
    let sample = sample();
    let all = sample.synced.len();
    for path in sample.needed() {
        let bytes = bytes(&sample.files, &path);
        for length in (0..bytes.len()).step_by(step) {
            match sample.found(&path, bytes[..length].to_vec()) {
                Ok(found) if path == sample.last => assert!(found <= all),
                // Only free space is missing.
                Ok(found) => assert_eq!(found, all),
                Err(error) => assert!(matches!(error, StorageError::Damaged { .. }), "{error}"),
            }
        }
    }
}

/// S1: a crash may both cut a file short and leave any of its sectors unwritten.
#[test]
fn large_torn_record_is_cut_off_at_any_length() {
    const SEGMENT_BYTES: u64 = 1 << 13;
    let files = SimulatedFiles::new(0);
    let (mut log, _) = open(&files, SEGMENT_BYTES).expect("a new log");
    let mut ends = Vec::new();
    for records in [vec![vote(1)], (2..20).map(vote).collect()] {
        log.append(None, &records).expect("the log accepts records");
        log.sync().expect("the disk works");
        ends.push(position(&log).1);
    }
    let (path, _) = position(&log);
    drop(log);
    let files = files.restart();
    forget_position(&files);
    let whole = bytes(&files, &path);
    let begin = ends[0];
    let end = ends[1] - 48;
    let shorter = (begin..end).map(|length| whole[..length].to_vec());
    let with_hole = (begin.next_multiple_of(512)..end - 512).step_by(512).map(|sector| {
        let mut bytes = whole.clone();
        bytes[sector..sector + 512].fill(0);
        bytes
    });
    for bytes in shorter.chain(with_hole) {
        let files = files.copy(0);
        files.put(&path, &bytes);
        let (_, replayed) = open(&files, SEGMENT_BYTES).expect("a torn end is cut off");
        assert_eq!(replayed.records, [vote(1)]);
    }
}

/// S2: a valid record behind an invalid one proves that it is not a torn end.
#[test]
fn damage_before_last_record_is_refused() {
    let sample = sample();
    let bytes = bytes(&sample.files, &sample.last);
    for (begin, end) in &sample.frames[..2] {
        for (from, to) in
            [(*begin, *end), (begin + 4, *end), (*begin, begin + 16), (end - 60, *end)]
        {
            let mut bytes = bytes.clone();
            bytes[from..to].fill(0);
            let found = sample.found(&sample.last, bytes);
            assert!(matches!(found, Err(StorageError::Damaged { .. })), "{from} to {to}");
        }
    }
}

/// S6: a block in the wrong place.
#[test]
fn record_in_wrong_place_is_refused() {
    let sample = sample();
    let bytes = bytes(&sample.files, &sample.last);
    let [(one, two), (_, three), _] = sample.frames[..] else { panic!("three frames") };
    assert_eq!(two - one, three - two, "frames of one size");
    let mut swapped = bytes.clone();
    swapped[one..two].copy_from_slice(&bytes[two..three]);
    swapped[two..three].copy_from_slice(&bytes[one..two]);
    assert!(matches!(sample.found(&sample.last, swapped), Err(StorageError::Damaged { .. })));
    let mut doubled = bytes.clone();
    doubled.copy_within(one..two, two);
    assert!(matches!(sample.found(&sample.last, doubled), Err(StorageError::Damaged { .. })));
}

/// S12: the log of another replica or cluster.
#[test]
fn log_of_another_replica_or_cluster_is_refused() {
    let sample = sample();
    let others = [
        DiskOwner { replica: ReplicaId(1), ..identity() },
        DiskOwner { cluster: ClusterId(Digest([8; 32])), ..identity() },
    ];
    for other in others {
        let files = Arc::new(sample.files.copy(0));
        let opened = Log::open(files, data(), other, &without_threads(SMALL));
        assert!(matches!(opened.err(), Some(StorageError::Foreign { replica: ReplicaId(2), .. })));
    }
}

/// S6, S12: a segment of another log of the same replica.
#[test]
fn segment_of_another_log_is_refused() {
    let sample = sample();
    let other = sample_of(1);
    for path in sample.needed() {
        let found = sample.found(&path, bytes(&other.files, &path));
        // Only the synced position shows that the last segment had frames.
        assert!(found.is_err() || path == sample.last, "{}", path.display());
    }
    let files = sample.files.copy(0);
    drop(open(&files, SMALL).expect("a start stores the position"));
    let files = files.restart();
    files.put(&sample.last, &bytes(&other.files, &sample.last));
    assert!(open(&files, SMALL).is_err());
}

/// ST-9
#[test]
fn old_manifest_is_refused() {
    let files = SimulatedFiles::new(0);
    drop(open(&files, SMALL).expect("a new log"));
    let path = Manifest::path(data());
    let error = sample().found(&path, bytes(&files, &path)).expect_err("it hides votes");
    assert!(error.to_string().contains("old copy"), "{error}");
}

/// S6: a whole file in the wrong place.
#[test]
fn file_with_the_content_of_another_is_refused() {
    let sample = sample();
    let paths = sample.needed();
    for path in paths.iter().filter(|path| **path != sample.last) {
        for other in paths.iter().filter(|other| *other != path) {
            let found = sample.found(path, bytes(&sample.files, other));
            assert!(found.is_err(), "{} as {}", other.display(), path.display());
        }
    }
}

/// S6: the disk has lost a write, and so has kept what an earlier process wrote at that place.
#[test]
fn record_of_an_earlier_attempt_is_refused() {
    let sample = sample();
    let attempts = [[note(70), note(72)], [note(71), note(72)]].map(|records| {
        let files = sample.files.copy(0);
        let (mut log, _) = open(&files, SMALL).expect("an intact log");
        let mut ends = Vec::new();
        for record in records {
            log.append(None, &[record]).expect("the log accepts records");
            log.sync().expect("the disk works");
            ends.push(position(&log).1);
        }
        (bytes(&files, &sample.last), ends[0])
    });
    let [(earlier, end), (mut later, _)] = attempts;
    later[..end].copy_from_slice(&earlier[..end]);
    assert!(matches!(sample.found(&sample.last, later), Err(StorageError::Damaged { .. })));
}

#[test]
fn missing_log_file_is_refused() {
    let sample = sample();
    for path in sample.files.paths() {
        let files = sample.files.copy(0);
        files.remove(&path).expect("it exists");
        let opened = open(&files, SMALL);
        match opened.err() {
            Some(StorageError::Missing { path: missing, .. }) => assert_eq!(missing, path),
            other => panic!("{}: {other:?}", path.display()),
        }
    }
}

#[test]
fn damage_error_names_file_position_and_fix() {
    let sample = sample();
    let mut bytes = bytes(&sample.files, &sample.last);
    bytes[sample.frames[1].0 + 40] ^= 1;
    let error = sample.found(&sample.last, bytes).expect_err("damage");
    let text = error.to_string();
    assert!(text.contains("0000000000000003.log"), "{text}");
    assert!(text.contains(&format!("byte {}", sample.frames[1].0)), "{text}");
    assert!(text.contains("member recover"), "{text}");
}
