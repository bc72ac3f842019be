//! The states when the disk is full or fails.

use super::*;
use std::sync::mpsc::{self, Receiver};

const STATES: &str = "/states.redb";

const LARGE_BYTES: usize = 512 << 10;

/// The unit of the simulated disk's free space.
const PAGE_BYTES: usize = 4 << 10;

fn open(files: &SimulatedFiles) -> Result<States, StorageError> {
    let files = Arc::new(files.restart());
    let (states, loaded) = open_states(files, Path::new(STATES), 0)?;
    assert!(!loaded.is_damaged);
    Ok(states)
}

type Reports = Receiver<Result<(Seq, Digest), StorageError>>;

fn state_writer(files: &SimulatedFiles, has_thread: bool) -> (StateWriter, Reports) {
    let (tell, reports) = mpsc::channel();
    let on_saved = Box::new(move |saved| drop(tell.send(saved)));
    (
        StateWriter::new(Box::new(open(files).expect("a new database")), on_saved, has_thread),
        reports,
    )
}

fn save(seq: u64) -> (Job, Digest) {
    let mut tree = Tree::new();
    tree.put(&[7; 20], seq.to_le_bytes().to_vec().into(), Seq(seq));
    let digest = tree.digest();
    (Job::Save(Save { seq: Seq(seq), digest, tree, is_fetched: false, is_stable: false }), digest)
}

/// S7: opening the database needs space too.
#[test]
fn full_disk_delays_saving_of_states() {
    let files = SimulatedFiles::new(0);
    let (mut state_writer, reports) = state_writer(&files, false);
    files.set_free(Some(0), true);
    let (job, digest) = save(10);
    state_writer.queue().push(job);
    for _ in 0..3 {
        state_writer.work();
        assert!(state_writer.has_work(), "the state is still queued");
        let report = reports.try_recv().expect("each attempt is reported");
        assert!(report.as_ref().is_err_and(StorageError::is_full), "{report:?}");
    }
    files.set_free(None, false);
    state_writer.work();
    assert!(!state_writer.has_work());
    assert_eq!(reports.recv().expect("a report").expect("there is room"), (Seq(10), digest));
}

/// A state that shares no value with the others.
fn large_state(seq: u64, is_fetched: bool) -> Save {
    let mut tree = Tree::new();
    tree.put(b"key", vec![seq as u8; LARGE_BYTES].into(), Seq(seq));
    Save { seq: Seq(seq), digest: tree.digest(), tree, is_fetched, is_stable: false }
}

/// S7, SY-4: the disk needs room only for the fetched state, and not for all that have waited.
#[test]
fn writer_continues_when_there_is_room_for_the_fetched_state() {
    let files = SimulatedFiles::new(0);
    let (mut state_writer, reports) = state_writer(&files, false);
    files.set_free(Some(0), true);
    for seq in 1..=32 {
        state_writer.queue().push(Job::Save(large_state(seq, false)));
    }
    state_writer.work();
    let fetched = large_state(100, true);
    state_writer.queue().push(Job::Save(fetched.clone()));

    files.set_free(Some(16 * LARGE_BYTES / PAGE_BYTES), true);
    state_writer.work();
    let saved = Vec::from_iter(reports.try_iter().flatten());
    assert_eq!(saved, [(fetched.seq, fetched.digest)]);
}

/// S7: the log may need the room.
#[test]
fn state_that_does_not_fit_leaves_no_values() {
    let files = SimulatedFiles::new(0);
    let (mut state_writer, _reports) = state_writer(&files, false);
    files.set_free(Some(LARGE_BYTES / 2 / PAGE_BYTES), false);
    state_writer.queue().push(Job::Save(large_state(1, false)));
    state_writer.work();
    assert!(state_writer.has_work());
    assert!(!files.paths().iter().any(|path| path.starts_with("/values")));
}

/// S7: a full disk.
#[test]
fn state_writer_thread_continues_when_disk_has_room() {
    let files = SimulatedFiles::new(0);
    let (state_writer, reports) = state_writer(&files, true);
    files.set_free(Some(0), true);
    let (job, digest) = save(10);
    state_writer.queue().push(job);
    let first = reports.recv().expect("a report");
    assert!(first.as_ref().is_err_and(StorageError::is_full), "{first:?}");
    files.set_free(None, false);
    assert_eq!(reports.iter().flatten().next(), Some((Seq(10), digest)));
}

/// S7, S9: a crash or a full disk during the creation of the database.
#[test]
fn interrupted_creation_of_database_is_repeated() {
    let mut operations = 0;
    loop {
        let files = SimulatedFiles::new(operations);
        let process = Arc::new(files.restart());
        files.end_after(operations);
        let path = Path::new(STATES);
        let begun = open_states(process, path, 0).map(drop);
        for files in [after_power_failure(&files, operations), files] {
            open(&files).unwrap_or_else(|error| panic!("after {operations} operations: {error}"));
        }
        if begun.is_ok() {
            break;
        }
        operations += 1;
    }
    assert!(operations > 3, "the creation takes several operations");
}

/// S3: a read error does not count as a missing database.
#[test]
fn failed_operation_never_replaces_database() {
    for operation in 0..40 {
        let files = SimulatedFiles::new(0);
        let mut states = open(&files).expect("a new database");
        states.carry_out(&[save(10).0]).expect("the disk works");
        drop(states);
        files.fail_operation(Some(operation));
        let _ = open(&files);
        files.fail_operation(None);
        let (_, loaded) = open_states(Arc::new(files.restart()), Path::new(STATES), 10)
            .unwrap_or_else(|error| panic!("operation {operation}: {error}"));
        assert!(loaded.states.contains_key(&Seq(10)));
    }
}

/// S5: a failed sync.
#[test]
fn failed_sync_of_states_is_final() {
    let files = SimulatedFiles::new(0);
    let mut states = open(&files).expect("a new database");
    files.fail_sync(Some(0));
    let error = states.carry_out(&[save(10).0]).expect_err("the sync fails");
    assert!(matches!(error, StorageError::Failed { .. }), "{error}");
}

/// S3: a file that is not a database. That must not look like a failing disk.
#[test]
fn file_that_is_no_database_is_damage() {
    let files = SimulatedFiles::new(0);
    files.put(Path::new(STATES), &[0; 4096]);
    let (_, loaded) = open_states(Arc::new(files), Path::new(STATES), 0).expect("the disk works");
    assert!(loaded.is_damaged);
}
