//! Goes through the life of a data directory, with each kind of fault at each file operation.
//!
//! The simulator draws its faults at random, and so rarely hits the one sync of a start. Here no
//! operation is left out, and the same rules judge all of them.

use super::epoch_proofs::epoch_proof;
use super::writing::without_threads;
use super::*;
use std::sync::mpsc::{self, Receiver};

const SEGMENT_BYTES: u64 = 1280;

/// Enough for all writes, but so little that the archive gives way.
const FEW_PAGES: usize = 2_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Kill,
    FailedOperation,
    FailedSync,
}

/// What a replica relies on.
#[derive(Clone, Debug, Default, PartialEq)]
struct Kept {
    highest_vote: Seq,
    latest_state: Seq,
    epoch_proofs: usize,
    epoch_of_keys: Option<Epoch>,
}

impl Kept {
    fn found(found: &Found) -> Kept {
        let votes: Vec<Seq> = found.disk.records.iter().filter_map(Record::seq).collect();
        assert!(votes.is_sorted_by(|vote, next| vote.next() == *next), "a gap in {votes:?}");
        for (seq, tree) in &found.disk.states {
            assert_eq!(tree.digest(), state(*seq).digest);
        }
        Kept {
            highest_vote: votes.last().copied().unwrap_or_default(),
            latest_state: found.disk.states.keys().last().copied().unwrap_or_default(),
            epoch_proofs: found.disk.epoch_proofs.len(),
            epoch_of_keys: found.disk.keys.as_ref().map(|keys| keys.epoch),
        }
    }

    fn includes(&self, other: &Kept) -> bool {
        self.highest_vote >= other.highest_vote
            && self.latest_state >= other.latest_state
            && self.epoch_proofs >= other.epoch_proofs
            && self.epoch_of_keys >= other.epoch_of_keys
    }
}

fn state(seq: Seq) -> Save {
    let mut tree = Tree::new();
    tree.put(b"key", seq.0.to_le_bytes().repeat(200).into(), seq);
    Save { seq, digest: tree.digest(), tree, is_fetched: false, is_stable: false }
}

struct Process {
    storage: Storage,
    saved: Receiver<Result<(Seq, Digest), StorageError>>,
    found: Kept,
}

fn start(files: &SimulatedFiles) -> Result<Process, StorageError> {
    let (report, saved) = mpsc::channel();
    let on_saved = Box::new(move |outcome| drop(report.send(outcome)));
    // The second life reuses segments of the first.
    let options =
        StorageOptions { ledger_bytes: 4 * SEGMENT_BYTES, ..without_threads(SEGMENT_BYTES) };
    let files = Arc::new(files.clone());
    let opened = Storage::open_on(files, Path::new("/data"), identity(), options, on_saved);
    let (storage, found) = opened?;
    assert_eq!(storage.health(), DiskHealth::default());
    Ok(Process { storage, saved, found: Kept::found(&found) })
}

/// Starts, fills more than one segment, and takes a checkpoint. Notes what the storage has
/// confirmed.
fn live(files: &SimulatedFiles, confirmed: &mut Kept) -> Result<Process, StorageError> {
    let mut process = start(files)?;
    let storage = &mut process.storage;
    *confirmed = process.found.clone();
    for _ in 0..18 {
        let seq = confirmed.highest_vote.next();
        storage.append(None, &[vote(seq.0)])?;
        storage.sync()?;
        confirmed.highest_vote = seq;
        if storage.has_work(Worker::Housekeeping) {
            storage.work(Worker::Housekeeping);
        }
    }

    let checkpoint = confirmed.highest_vote;
    storage.save(state(checkpoint));
    storage.work(Worker::States);
    process.saved.try_recv().expect("a report")?;
    confirmed.latest_state = checkpoint;

    let epoch = Epoch(confirmed.epoch_proofs as u64 + 1);
    storage.add_epoch_proof(epoch, &epoch_proof())?;
    confirmed.epoch_proofs += 1;

    let compaction =
        Compaction { begins_epoch: true, ..compaction(checkpoint.0, vec![note(epoch.0)]) };
    storage.append(Some(compaction), &[vote(checkpoint.next().0)])?;
    storage.sync()?;
    confirmed.highest_vote = checkpoint.next();
    storage.store_keys(&keys(epoch.0))?;
    confirmed.epoch_of_keys = Some(epoch);
    storage.work(Worker::Housekeeping);
    Ok(process)
}

/// Tries the fault at each operation of the first and of the second life of a directory.
fn try_everywhere(fault: Fault, seed: u64) {
    let new = SimulatedFiles::new(0);
    let used = SimulatedFiles::new(0);
    let mut after_first_life = Kept::default();
    live(&used, &mut after_first_life).expect("the disk works");
    for (disk, confirmed) in [(new, Kept::default()), (used, after_first_life)] {
        for free_pages in [None, Some(FEW_PAGES)] {
            disk.set_free(free_pages, false);
            let mut step = 0;
            while try_at(fault, step, &disk.copy(1000 * seed + step).restart(), confirmed.clone()) {
                step += 1;
            }
            assert!(step > 10, "a life has many operations");
        }
    }
}

/// Returns whether the life was long enough for the fault to happen.
fn try_at(fault: Fault, step: u64, files: &SimulatedFiles, mut confirmed: Kept) -> bool {
    match fault {
        Fault::Kill => files.end_after(step),
        Fault::FailedOperation => files.fail_operation(Some(step)),
        Fault::FailedSync => files.fail_sync(Some(step)),
    }
    let outcome = live(files, &mut confirmed);
    let has_happened = files.has_ended() || (fault != Fault::Kill && !files.awaits_failure());
    let files = files.restart();
    files.fail_operation(None);
    files.fail_sync(None);
    let context = format!("{fault:?} at step {step}");
    assert!(outcome.is_ok() || has_happened, "{context}: an error without a fault");

    let restart = |files: &SimulatedFiles| {
        start(&files.restart()).unwrap_or_else(|error| panic!("{context}: {error}"))
    };
    // To lose all unsynced data is not the worst case: a deletion may stay without its cause.
    for kept in [0, 500] {
        let after_power_failure = files.copy(step);
        after_power_failure.lose_power(kept);
        let found = restart(&after_power_failure).found;
        assert!(found.includes(&confirmed), "{context}: {confirmed:?}, but then {found:?}");
    }

    // A replica acts on what it finds at its start, so that must be on the disk, too.
    let next = restart(&files);
    assert!(next.found.includes(&confirmed), "{context}: {confirmed:?}, but then {:?}", next.found);
    files.lose_power(0);
    let found = restart(&files).found;
    assert!(found.includes(&next.found), "{context}: {:?}, but then {found:?}", next.found);

    live(&files.restart(), &mut confirmed).unwrap_or_else(|error| panic!("{context}: {error}"));
    has_happened
}

#[test]
#[ignore = "slow without optimization"]
fn kill_loses_nothing_that_was_confirmed_or_found() {
    try_everywhere(Fault::Kill, 0);
}

#[test]
#[ignore = "slow without optimization"]
fn failed_operation_loses_nothing_that_was_confirmed_or_found() {
    try_everywhere(Fault::FailedOperation, 0);
}

#[test]
#[ignore = "slow without optimization"]
fn failed_sync_loses_nothing_that_was_confirmed_or_found() {
    // The seed decides which of the data reaches the disk in spite of the failure.
    for seed in 0..3 {
        try_everywhere(Fault::FailedSync, seed);
    }
}
