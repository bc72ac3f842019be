//! The voting keys: they are erased when they are replaced, and never outlive their log (ST-8).

use super::writing::{SMALL, open, write};
use super::*;

fn key_path() -> PathBuf {
    Path::new("/").join(KEY_FILE)
}

/// A log with keys and votes, and a copy from before the last vote.
fn voting_replica(seed: u64) -> (SimulatedFiles, SimulatedFiles) {
    let files = SimulatedFiles::new(seed);
    let (mut log, _) = open(&files, SMALL).expect("a new log");
    log.store_keys(&keys(0)).expect("the disk works");
    write(&mut log, &[vote(1)]);
    let backup = files.copy(0);
    write(&mut log, &[vote(2)]);
    (files, backup)
}

fn with_key_file(files: &SimulatedFiles, from: &SimulatedFiles) -> SimulatedFiles {
    let mixed = files.copy(0);
    mixed.put(&key_path(), &from.copy(0).read(&key_path()).expect("it exists"));
    mixed
}

fn refusal(files: &SimulatedFiles) -> String {
    let text = open(files, SMALL).map(drop).expect_err("a refusal").to_string();
    assert!(text.contains("member recover"), "{text}");
    text
}

#[test]
fn keys_are_refused_with_an_older_log() {
    let (files, backup) = voting_replica(0);
    assert!(refusal(&with_key_file(&backup, &files)).contains("old copy"));
}

#[test]
fn keys_are_refused_with_another_log_of_the_same_replica() {
    let (files, _) = voting_replica(0);
    let (other, _) = voting_replica(1);
    assert!(refusal(&with_key_file(&other, &files)).contains("another log"));
}

#[test]
fn keys_are_refused_without_a_log() {
    let (files, _) = voting_replica(0);
    let text = refusal(&with_key_file(&SimulatedFiles::new(0), &files));
    assert!(text.contains("manifest is missing"), "{text}");
}

/// The log has all votes, so the replica cannot contradict them.
#[test]
fn older_key_file_is_harmless() {
    let (files, backup) = voting_replica(0);
    let (_, found) = open(&with_key_file(&files, &backup), SMALL).expect("an intact log");
    assert_eq!(found.records, [vote(1), vote(2)]);
}

/// The key file's latest position is not synced, but the position at which the keys were stored is.
#[test]
fn keys_of_an_epoch_are_refused_with_the_previous_log_even_after_a_power_failure() {
    let (files, _) = voting_replica(0);
    let (mut log, _) = open(&files, SMALL).expect("an intact log");
    let previous = files.copy(0);
    write(&mut log, &[note(1)]);
    log.store_keys(&keys(1)).expect("the disk works");
    files.lose_power(0);
    refusal(&with_key_file(&previous, &files.restart()));
}

/// EP-2
#[test]
fn keys_are_replaced_as_a_whole_and_leave_no_secret() {
    let old_secret = quorate_core::wire::encode(&keys(0).current.expect("it has one"));
    for (operations, seed) in
        (0..8).flat_map(|operations| (0..4).map(move |seed| (operations, seed)))
    {
        let (files, _) = voting_replica(0);
        let (mut log, _) = open(&files, SMALL).expect("an intact log");
        files.end_after(operations);
        let is_confirmed = log.store_keys(&keys(1)).is_ok();
        drop(log);

        let files = after_power_failure(&files, seed);
        let found = open(&files, SMALL).expect("an intact log").1.keys;
        let is_replaced = found == Some(keys(1));
        assert!(is_replaced || (!is_confirmed && found == Some(keys(0))));
        let files = files.restart();
        let mut contents = files.paths().into_iter().flat_map(|path| files.read(&path));
        let has_secret = contents.any(|bytes| bytes.windows(32).any(|window| window == old_secret));
        assert_eq!(has_secret, !is_replaced);
    }
}

/// RS-1: the log may have the only copies of acknowledged writes.
#[test]
fn rescue_reads_the_log_beside_a_damaged_key_file() {
    let directory = directory();
    let opened = Storage::open(directory.path(), identity(), options(SMALL), |_| ());
    let (mut storage, _) = opened.expect("a new directory");
    storage.append(None, &[vote(1)]).expect("the log runs");
    storage.sync().expect("the disk works");
    storage.store_keys(&keys(0)).expect("the disk works");
    drop(storage);
    fs::write(directory.path().join(KEY_FILE), b"damaged").expect("the disk works");

    let inspected = inspect(directory.path()).expect("readable").expect("it has a log");
    assert_eq!(inspected.log.expect("the log is intact"), [vote(1)]);
    assert!(!inspected.has_voting_key);
}
