//! The data directory: its owner, its permissions, and recovery.

use super::*;
use std::sync::mpsc::{self, Receiver};

type Reports = Receiver<Result<(Seq, Digest), StorageError>>;

fn open_as(
    directory: &Path,
    identity: DiskOwner,
) -> Result<(Storage, Found, Reports), StorageError> {
    let (tell, reports) = mpsc::channel();
    let on_saved = move |saved| drop(tell.send(saved));
    let (storage, found) = Storage::open(directory, identity, options(1 << 16), on_saved)?;
    Ok((storage, found, reports))
}

fn open(directory: &Path) -> (Storage, Found, Reports) {
    open_as(directory, identity()).unwrap_or_else(|error| panic!("{error}"))
}

fn refusal(directory: &Path) -> StorageError {
    open_as(directory, identity()).err().expect("a refusal")
}

fn state(seq: u64) -> Save {
    let mut tree = Tree::new();
    for number in 0..seq {
        tree.put(&number.to_be_bytes(), number.to_le_bytes()[..].to_vec().into(), Seq(number + 1));
    }
    Save { seq: Seq(seq), digest: tree.digest(), tree, is_fetched: false, is_stable: false }
}

fn save(storage: &mut Storage, reports: &Reports, save: Save) {
    let expected = (save.seq, save.digest);
    storage.save(save);
    let saved = reports.recv_timeout(Duration::from_secs(60)).expect("an answer");
    assert_eq!(saved.expect("the disk works"), expected);
}

fn compact(storage: &mut Storage, below: u64) {
    let compaction = compaction(below, vec![note(below)]);
    storage.append(Some(compaction), &[]).expect("the log accepts records");
    storage.sync().expect("the disk works");
}

#[test]
fn restart_finds_records_and_states() {
    let directory = directory();
    let (mut storage, found, reports) = open(directory.path());
    assert!(found.is_new);
    assert!(found.disk.records.is_empty() && found.disk.states.is_empty());
    storage.append(None, &[vote(1), note(1)]).expect("the log accepts records");
    storage.sync().expect("the disk works");
    save(&mut storage, &reports, state(100));
    save(&mut storage, &reports, state(200));
    compact(&mut storage, 100);
    drop(storage);
    let (_, found, _) = open(directory.path());
    assert!(!found.is_new);
    assert_eq!(found.disk.records, [note(100)]);
    let digests: Vec<(Seq, Digest)> =
        found.disk.states.iter().map(|(seq, tree)| (*seq, tree.digest())).collect();
    let expected = [state(100), state(200)].map(|save| (save.seq, save.digest));
    assert_eq!(digests, expected);
}

/// S11: two copies of one replica.
#[test]
fn second_process_on_one_directory_is_refused() {
    let directory = directory();
    let (storage, ..) = open(directory.path());
    let text = refusal(directory.path()).to_string();
    let process = format!("in use by process {}", std::process::id());
    assert!(text.contains(&process), "{text}");
    drop(storage);
    open(directory.path());
}

/// S12: data of another replica or cluster.
#[test]
fn directory_of_another_replica_or_cluster_is_refused() {
    let directory = directory();
    open(directory.path());
    let other = DiskOwner { replica: ReplicaId(3), ..identity() };
    let refused = open_as(directory.path(), other).err();
    assert!(matches!(refused, Some(StorageError::Foreign { replica: ReplicaId(2), .. })));
    fs::remove_dir_all(directory.path().join("log")).expect("it exists");
    let theirs = self::directory();
    let _ = open_as(theirs.path(), other).map(drop);
    let states = "states.redb";
    fs::copy(theirs.path().join(states), directory.path().join(states)).expect("both are there");
    open_as(&directory.path().join("new"), identity()).map(drop).expect("a new one");
    let new_log = directory.path().join("new").join("log");
    fs::rename(new_log, directory.path().join("log")).expect("it exists");
    fs::rename(directory.path().join("new").join(KEY_FILE), directory.path().join(KEY_FILE))
        .expect("it exists");
    let refused = open_as(directory.path(), identity()).err();
    assert!(matches!(refused, Some(StorageError::Foreign { replica: ReplicaId(3), .. })));
}

#[test]
fn states_without_log_are_refused() {
    let directory = directory();
    open(directory.path());
    fs::remove_dir_all(directory.path().join("log")).expect("it exists");
    let text = refusal(directory.path()).to_string();
    assert!(text.contains("manifest is missing"), "{text}");
    assert!(text.contains("member recover"), "{text}");
}

/// S3: a lost state.
#[test]
fn log_is_used_without_lost_states() {
    let directory = directory();
    let (mut storage, _, reports) = open(directory.path());
    save(&mut storage, &reports, state(100));
    storage.append(None, &[vote(101)]).expect("the log accepts records");
    compact(&mut storage, 100);
    drop(storage);
    fs::remove_file(directory.path().join("states.redb")).expect("it exists");
    let (_, found, _) = open(directory.path());
    assert!(!found.is_new && found.disk.states.is_empty());
}

/// ST-5
#[test]
fn directory_that_was_rolled_back_stays_refused() {
    let directory = directory();
    open(directory.path()).0.mark_rolled_back().expect("the disk works");
    assert!(matches!(refusal(directory.path()), StorageError::RolledBack { .. }));
    assert!(directory.path().join("log/manifest").exists());
}

/// Other users must not read the replicated state.
#[test]
fn created_directories_are_private() {
    let place = directory();
    let data = place.path().join("data").join("replica-0");
    drop(open(&data));
    for made in [&data, data.parent().expect("it has a parent")] {
        let mode = std::fs::metadata(made).expect("it exists").permissions().mode();
        assert_eq!(mode & 0o777, 0o700, "{}", made.display());
    }
}

#[test]
fn directory_accessible_to_other_users_is_refused() {
    let place = directory();
    let set = |mode| {
        let permissions = fs::Permissions::from_mode(mode);
        fs::set_permissions(place.path(), permissions).expect("our own");
    };
    for mode in [0o777, 0o750, 0o701] {
        set(mode);
        let text = refusal(place.path()).to_string();
        assert!(text.contains(&format!("mode {mode:o}")), "{text}");
        assert!(text.contains("chmod 700"), "{text}");
        assert_eq!(fs::read_dir(place.path()).expect("it exists").count(), 0, "nothing is written");
    }
    set(0o700);
    open(place.path());
}

/// The path does not exist, but the disk is fine.
#[cfg(target_os = "linux")]
#[test]
fn error_for_path_that_cannot_hold_files_says_so() {
    for path in ["/proc/quorate/data", "/dev/null/data"] {
        let error = refusal(Path::new(path));
        assert!(matches!(error, StorageError::NoPlace { .. }), "{error}");
    }
}
