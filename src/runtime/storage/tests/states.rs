//! The state database: compared with a model, after crashes, and with damaged files.

use super::*;
use proptest::prelude::*;
use quorate_state::tree::{Entry, KeyRange};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};

fn open(path: &Path, stable: u64) -> Result<(States, Loaded), StorageError> {
    open_states(Arc::new(OsFileSystem), path, stable)
}

fn assert_all_lost(path: &Path) {
    let (_, loaded) = open(path, 10).expect("damage is no error");
    assert!(loaded.is_damaged);
    assert!(loaded.states.is_empty());
}

fn reopened(path: &Path, stable: u64) -> BTreeMap<Seq, Digest> {
    let (_, loaded) = open(path, stable).unwrap_or_else(|error| panic!("{error}"));
    assert!(!loaded.is_damaged);
    loaded.states.iter().map(|(seq, tree)| (*seq, tree.digest())).collect()
}

fn carry_out(states: &mut States, jobs: &[Job]) {
    states.carry_out(jobs).expect("the disk works");
}

fn job(seq: u64, tree: &Tree) -> Job {
    Job::Save(Save {
        seq: Seq(seq),
        digest: tree.digest(),
        tree: tree.clone(),
        is_fetched: false,
        is_stable: false,
    })
}

fn put(tree: &mut Tree, key: u64, value: u64, seq: u64) {
    put_bytes(tree, key, value.to_le_bytes().to_vec(), seq);
}

/// Puts a value of up to 24 KB, or sometimes 80 KB. Several keys may have the same one, also after
/// it was deleted.
fn put_large(tree: &mut Tree, key: u64, value: u64, seq: u64) {
    let value = value % 30;
    let times = if value.is_multiple_of(16) { 10_000 } else { 1 + (value * value * 4) as usize };
    put_bytes(tree, key, value.to_le_bytes().repeat(times), seq);
}

fn put_bytes(tree: &mut Tree, key: u64, value: Vec<u8>, seq: u64) {
    tree.put(&name(key), value.into(), Seq(seq));
}

/// Keys of all prefixes, and the empty one.
fn name(key: u64) -> Vec<u8> {
    match key {
        0 => Vec::new(),
        _ => Digest::of(&key.to_le_bytes()).0[..20].to_vec(),
    }
}

fn remove(tree: &mut Tree, key: u64, seq: u64) {
    tree.remove(&name(key), Seq(seq));
}

#[derive(Clone, Debug)]
enum Step {
    Put(u64, u64),
    Remove(u64),
    Empty,
    Save,
    /// Continues from an earlier state, as after a divergence. It may be the snapshot.
    GoBack(u64),
    /// Saves several states and forgets the earlier ones, in one transaction.
    SaveSeveral(u64),
    Forget(u64),
    Reopen,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        10 => (0..40u64, any::<u64>()).prop_map(|(key, value)| Step::Put(key, value)),
        6 => (0..40u64).prop_map(Step::Remove),
        1 => Just(Step::Empty),
        5 => Just(Step::Save),
        2 => (1..4u64).prop_map(Step::SaveSeveral),
        1 => (1..4u64).prop_map(Step::GoBack),
        2 => (0..4u64).prop_map(Step::Forget),
        1 => Just(Step::Reopen),
    ];
    prop::collection::vec(step, 0..60)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    #[ignore = "slow without optimization"]
    fn database_holds_saved_states(steps in steps()) {
        let directory = directory();
        let path = directory.path().join("states.redb");
        let (mut states, _) = open(&path, 0).expect("a new database");
        let mut tree = Tree::new();
        let mut seq = 0;
        let mut stable = 0;
        let mut model: BTreeMap<Seq, Tree> = BTreeMap::new();
        for step in steps {
            match step {
                Step::Put(key, value) => put_large(&mut tree, key, value, seq + 1),
                Step::Remove(key) => remove(&mut tree, key, seq + 1),
                Step::Empty => (0..40).for_each(|key| remove(&mut tree, key, seq + 1)),
                Step::SaveSeveral(count) => {
                    let mut jobs = Vec::new();
                    for back in 0..count {
                        seq += 7;
                        put_large(&mut tree, back, seq, seq);
                        jobs.push(job(seq, &tree));
                        jobs.push(Job::Forget(Seq(seq - 7 * (back % 2))));
                        stable = seq - 7 * (back % 2);
                        model.insert(Seq(seq), tree.clone());
                        model = model.split_off(&Seq(stable));
                    }
                    carry_out(&mut states, &jobs);
                }
                Step::Save => {
                    seq += 1;
                    carry_out(&mut states, &[job(seq, &tree)]);
                    model.insert(Seq(seq), tree.clone());
                }
                Step::GoBack(back) => {
                    seq = seq.saturating_sub(back).max(stable).max(1);
                    put(&mut tree, 99, back, seq);
                    carry_out(&mut states, &[job(seq, &tree)]);
                    model.split_off(&Seq(seq));
                    model.insert(Seq(seq), tree.clone());
                }
                Step::Forget(back) => {
                    stable = seq.saturating_sub(back).max(stable);
                    carry_out(&mut states, &[Job::Forget(Seq(stable))]);
                    model = model.split_off(&Seq(stable));
                }
                Step::Reopen => {
                    drop(states);
                    let (again, loaded) = open(&path, stable).expect("the same database");
                    states = again;
                    prop_assert!(!loaded.is_damaged);
                    let digests = |states: &BTreeMap<Seq, Tree>| -> Vec<(Seq, Digest)> {
                        states.iter().map(|(seq, tree)| (*seq, tree.digest())).collect()
                    };
                    prop_assert_eq!(digests(&loaded.states), digests(&model));
                }
            }
        }
        drop(states);
        let digests: BTreeMap<Seq, Digest> =
            model.iter().map(|(seq, tree)| (*seq, tree.digest())).collect();
        prop_assert_eq!(reopened(&path, stable), digests);
    }
}

/// S9: a kill between two transactions.
#[test]
fn kill_between_transactions_leaves_complete_states() {
    let directory = directory();
    let path = directory.path().join("states.redb");
    let copy = directory.path().join("copy");
    let (mut states, _) = open(&path, 0).expect("a new database");
    let mut tree = Tree::new();
    for seq in 1..20 {
        for key in 0..50 {
            put_large(&mut tree, key * seq % 97, key * 977 + seq, seq);
        }
        remove(&mut tree, seq, seq);
        let mut jobs = vec![job(seq, &tree)];
        if seq % 3 == 0 {
            jobs.push(Job::Forget(Seq(seq - 1)));
        }
        carry_out(&mut states, &jobs);
        // A kill leaves the same bytes as a copy of the open file.
        fs::copy(&path, &copy).expect("room for a copy");
        let stable = seq - seq % 3;
        let found = reopened(&copy, stable.saturating_sub(1));
        assert_eq!(found.last_key_value(), Some((&Seq(seq), &tree.digest())));
        assert_eq!(found.first_key_value().map(|(seq, _)| seq.0), Some(stable.max(2) - 1));
    }
}

const PIECES: TableDefinition<(&[u8], u32), &[u8]> = TableDefinition::new("pieces");
const DELTAS: TableDefinition<(u64, u32, u32), &[u8]> = TableDefinition::new("records");

/// Changes a byte in a row of a table.
fn damage<K: redb::Key + 'static>(
    path: &Path,
    table: TableDefinition<K, &[u8]>,
    key: K::SelfType<'static>,
    which: fn(&mut [u8]) -> Option<&mut u8>,
) {
    let database = Database::create(path).expect("the database file");
    let transaction = database.begin_write().expect("the database works");
    {
        let mut table = transaction.open_table(table).expect("it exists");
        let row = table.get(&key).expect("readable").expect("it exists");
        let mut damaged = row.value().to_vec();
        drop(row);
        *which(&mut damaged).expect("not empty") ^= 1;
        table.insert(&key, &damaged[..]).expect("room for it");
    }
    transaction.commit().expect("room for it");
}

fn three_states(path: &Path) -> Tree {
    let (mut states, _) = open(path, 0).expect("a new database");
    let mut tree = Tree::new();
    for key in 0..100 {
        put(&mut tree, key, 1, 1);
    }
    carry_out(&mut states, &[job(10, &tree)]);
    put(&mut tree, 5, 2, 11);
    carry_out(&mut states, &[job(20, &tree)]);
    put(&mut tree, 6, 2, 21);
    carry_out(&mut states, &[job(30, &tree)]);
    tree
}

/// S3: a snapshot without digest.
#[test]
fn snapshot_without_digest_is_refused() {
    let directory = directory();
    let path = directory.path().join("states.redb");
    three_states(&path);
    let database = Database::create(&path).expect("the database file");
    let transaction = database.begin_write().expect("the database works");
    let states = TableDefinition::<u64, [u8; 32]>::new("states");
    transaction.open_table(states).expect("it exists").remove(10).expect("the database works");
    transaction.commit().expect("room for it");
    drop(database);
    assert_all_lost(&path);
}

#[test]
fn unchanged_states_need_no_deltas() {
    let directory = directory();
    let path = directory.path().join("states.redb");
    let (mut states, _) = open(&path, 0).expect("a new database");
    let mut tree = Tree::new();
    put(&mut tree, 1, 1, 1);
    for seq in 1..20 {
        carry_out(&mut states, &[job(seq, &tree)]);
    }
    drop(states);
    let database = Database::create(&path).expect("the database file");
    let read = database.begin_read().expect("readable");
    let records = read.open_table(DELTAS).expect("it exists");
    assert_eq!(records.iter().expect("readable").count(), 0);
}

/// S3: damage in an entry of the snapshot, or in its number, which decides which deltas are needed.
#[test]
fn damaged_snapshot_is_refused() {
    for which in [<[u8]>::last_mut, <[u8]>::first_mut] {
        let directory = directory();
        let path = directory.path().join("states.redb");
        three_states(&path);
        damage(&path, PIECES, (&[], 0), which);
        assert_all_lost(&path);
    }
}

/// S3: damage in a delta.
#[test]
fn damaged_delta_leaves_earlier_states_usable() {
    let directory = directory();
    let path = directory.path().join("states.redb");
    let mut tree = three_states(&path);
    damage(&path, DELTAS, (20, 0, 0), <[u8]>::last_mut);
    let (mut states, loaded) = open(&path, 10).expect("one state is intact");
    assert!(loaded.is_damaged);
    assert_eq!(loaded.states.keys().copied().collect::<Vec<_>>(), [Seq(10)]);
    put(&mut tree, 7, 7, 31);
    carry_out(&mut states, &[job(20, &tree)]);
    drop(states);
    assert_eq!(reopened(&path, 10).get(&Seq(20)), Some(&tree.digest()));
}

/// S16: a wrong state is replaced.
#[test]
fn replaced_state_leaves_no_entries() {
    let directory = directory();
    let path = directory.path().join("states.redb");
    let (mut states, _) = open(&path, 0).expect("a new database");
    let mut first = Tree::new();
    for key in 0..100 {
        put(&mut first, key, 1, 1);
    }
    let mut wrong = first.clone();
    for key in 0..90 {
        remove(&mut wrong, key, 2);
    }
    for key in 0..20 {
        put_bytes(&mut wrong, key, vec![2; 10_000], 2);
    }
    let mut right = first.clone();
    put(&mut right, 99, 2, 2);
    carry_out(&mut states, &[job(1, &first), job(2, &wrong)]);
    carry_out(&mut states, &[job(2, &right)]);
    drop(states);
    assert_eq!(reopened(&path, 1)[&Seq(2)], right.digest());
}

#[test]
fn values_of_several_chunks_survive_deltas_and_rewrites() {
    let directory = directory();
    let path = directory.path().join("states.redb");
    let mut tree = Tree::new();
    for seq in 1..=12 {
        let (mut states, _) = open(&path, 0).expect("an intact database");
        let bytes = [200_000, 60_030, 10, 70_000, 130_000][seq as usize % 5];
        put_bytes(&mut tree, seq * 5 % 7, vec![7; bytes], seq);
        carry_out(&mut states, &[job(seq, &tree), Job::Forget(Seq(seq - 1))]);
        drop(states);
        assert_eq!(reopened(&path, seq)[&Seq(seq)], tree.digest());
    }
}

/// Bytes of the rows of a table in an open database.
fn bytes_in<K: redb::Key + 'static>(path: &Path, table: TableDefinition<K, &[u8]>) -> usize {
    let copy = path.with_extension("copy");
    fs::copy(path, &copy).expect("room for a copy");
    let database = Database::create(&copy).expect("the database file");
    let table = database.begin_read().expect("readable").open_table(table).expect("it exists");
    table.iter().expect("readable").map(|row| row.expect("readable").1.value().len()).sum()
}

fn packs(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path.with_file_name("values")).expect("it was created");
    entries.map(|entry| entry.expect("readable").path()).collect()
}

fn pack_bytes(path: &Path) -> usize {
    packs(path).iter().map(|pack| fs::read(pack).expect("readable").len()).sum()
}

fn random_value(dice: &mut Random) -> Vec<u8> {
    dice.below(u64::MAX).to_le_bytes().repeat(512)
}

/// CP-1: the value moves to another key, as it does into the history.
#[test]
fn large_value_is_stored_once_and_stays_while_a_state_has_it() {
    let directory = directory();
    let path = directory.path().join("states.redb");
    let (mut states, _) = open(&path, 0).expect("a new database");
    let mut tree = Tree::new();
    for seq in 1..=5 {
        remove(&mut tree, seq - 1, seq);
        put_bytes(&mut tree, seq, vec![7; 50_000], seq);
        carry_out(&mut states, &[job(seq, &tree), Job::Forget(Seq(seq))]);
        assert_eq!(pack_bytes(&path), 50_040);
        assert!(bytes_in(&path, PIECES) + bytes_in(&path, DELTAS) < 1_000);
    }
    let with_value = tree.digest();
    remove(&mut tree, 5, 6);
    carry_out(&mut states, &[job(6, &tree)]);
    drop(states);
    let (mut states, loaded) = open(&path, 5).expect("the same database");
    assert_eq!(loaded.states[&Seq(5)].digest(), with_value);
    carry_out(&mut states, &[Job::Forget(Seq(6))]);
    assert_eq!(pack_bytes(&path), 0);
}

/// The operator has moved the database away, and may need it again until the state is fetched.
#[test]
fn values_of_a_lost_database_stay_until_a_state_is_saved() {
    let directory = directory();
    let path = directory.path().join("states.redb");
    let kept = directory.path().join("kept.redb");
    let mut tree = Tree::new();
    put_bytes(&mut tree, 1, vec![7; 50_000], 1);
    let (mut states, _) = open(&path, 0).expect("a new database");
    carry_out(&mut states, &[job(1, &tree)]);
    drop(states);

    fs::rename(&path, &kept).expect("it exists");
    for _ in 0..2 {
        let (mut states, _) = open(&path, 1).expect("the state will be fetched");
        states.reopen().expect("the disk works");
    }
    assert_eq!(reopened(&kept, 1)[&Seq(1)], tree.digest());

    let (mut states, _) = open(&path, 1).expect("the state will be fetched");
    put_bytes(&mut tree, 1, vec![8; 20_000], 2);
    carry_out(&mut states, &[job(2, &tree)]);
    assert_eq!(pack_bytes(&path), 20_040);
}

#[test]
fn pack_that_disappears_is_replaced_when_its_values_must_move() {
    let directory = directory();
    let path = directory.path().join("states.redb");
    let (mut states, _) = open(&path, 0).expect("a new database");
    let mut tree = Tree::new();
    put_bytes(&mut tree, 1, vec![1; 50_000], 1);
    put_bytes(&mut tree, 2, vec![2; 2_000], 1);
    carry_out(&mut states, &[job(1, &tree)]);
    fs::remove_file(&packs(&path)[0]).expect("it exists");

    remove(&mut tree, 1, 2);
    carry_out(&mut states, &[job(2, &tree), Job::Forget(Seq(2))]);
    drop(states);
    assert_eq!(reopened(&path, 2)[&Seq(2)], tree.digest());
}

/// Some values of each pack outlive all others.
#[test]
fn dead_values_take_at_most_half_the_room_of_the_live_ones() {
    let directory = directory();
    let path = directory.path().join("states.redb");
    let (mut states, _) = open(&path, 0).expect("a new database");
    let mut tree = Tree::new();
    let mut dice = Random::new(4);
    for seq in 1..=30 {
        for key in 0..100 {
            put_bytes(&mut tree, key, random_value(&mut dice), seq);
        }
        for key in 0..5 {
            put_bytes(&mut tree, 1_000 * seq + key, random_value(&mut dice), seq);
        }
        carry_out(&mut states, &[job(seq, &tree), Job::Forget(Seq(seq))]);
        assert!(2 * pack_bytes(&path) <= 3 * tree.len() * (4_096 + 40));
        if seq % 6 == 0 {
            drop(states);
            assert_eq!(reopened(&path, seq)[&Seq(seq)], tree.digest());
            (states, _) = open(&path, seq).expect("the same database");
        }
    }
}

/// S3: damage in a large value or in its digest, and a lost pack.
#[test]
fn damaged_value_is_refused() {
    for at in [Some(0), Some(4), Some(36), Some(5_000), None] {
        let directory = directory();
        let path = directory.path().join("states.redb");
        let mut tree = Tree::new();
        put_bytes(&mut tree, 1, vec![7; 5_000], 1);
        carry_out(&mut open(&path, 0).expect("a new database").0, &[job(10, &tree)]);
        let pack = packs(&path).remove(0);
        let mut bytes = fs::read(&pack).expect("readable");
        fs::remove_file(&pack).expect("it exists");
        if let Some(at) = at {
            bytes[at] ^= 1;
            fs::write(&pack, bytes).expect("writable");
        }
        assert_all_lost(&path);
    }
}

/// Changes random keys and adds keys at the end.
#[test]
#[ignore = "slow without optimization"]
fn large_snapshot_is_rewritten_in_pieces() {
    let directory = directory();
    let path = directory.path().join("states.redb");
    let (mut states, _) = open(&path, 0).expect("a new database");
    let mut tree = Tree::new();
    let mut dice = Random::new(3);
    for key in 0..4000 {
        put_bytes(&mut tree, key, vec![1; 500], 1);
    }
    carry_out(&mut states, &[job(1, &tree)]);
    let mut most_records = 0;
    let mut left = 0;
    for seq in 2..80 {
        for _ in 0..100 {
            put_bytes(&mut tree, dice.below(4000), vec![seq as u8; 500], seq);
            remove(&mut tree, dice.below(4000), seq);
            tree.put(
                &[[0xff; 8], dice.below(1 << 60).to_be_bytes()].concat(),
                vec![2; 500].into(),
                Seq(seq),
            );
        }
        carry_out(&mut states, &[job(seq, &tree), Job::Forget(Seq(seq))]);
        if seq % 7 == 0 {
            drop(states);
            let (again, loaded) = open(&path, seq).expect("the same database");
            states = again;
            assert_eq!(loaded.states[&Seq(seq)].digest(), tree.digest());
            assert!(!loaded.is_damaged);
        }
        let pieces = bytes_in(&path, PIECES);
        let records = bytes_in(&path, DELTAS);
        let content: usize = tree.range(&KeyRange::all()).map(|(_, entry)| entry.value.len()).sum();
        assert!(pieces < content * 2, "{pieces} bytes for {content}");
        assert!(records < content, "{records} bytes of deltas for {content}");
        most_records = most_records.max(records);
        left += usize::from(records > 0);
    }
    assert!(
        most_records > 200_000 && left > 60,
        "{most_records}, {left}: the snapshot is rewritten completely each time"
    );
}

/// S3: damage anywhere in the file.
#[test]
fn wrong_byte_in_database_never_changes_a_state() {
    let directory = directory();
    let path = directory.path().join("states.redb");
    let copy = directory.path().join("copy");
    let tree = three_states(&path);
    let saved = reopened(&path, 10);
    assert_eq!(saved.get(&Seq(30)), Some(&tree.digest()));
    let bytes = fs::read(&path).expect("it exists");
    let used: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
    let mut dice = Random::new(1);
    for _ in 0..150 {
        let at = used[dice.below(used.len() as u64) as usize];
        let mut bytes = bytes.clone();
        bytes[at] ^= 1 << dice.below(8);
        fs::write(&copy, bytes).expect("room for a copy");
        let (_, loaded) = open(&copy, 10).unwrap_or_else(|error| panic!("byte {at}: {error}"));
        for (seq, tree) in loaded.states {
            assert_eq!(saved.get(&seq), Some(&tree.digest()), "byte {at}");
        }
    }
}

#[test]
#[ignore = "slow without optimization"]
fn hundred_thousand_keys_survive_restart() {
    let directory = directory();
    let path = directory.path().join("states.redb");
    let (mut states, _) = open(&path, 0).expect("a new database");
    let mut tree = Tree::new();
    for key in 0..100_000 {
        put(&mut tree, key, key, 1);
    }
    carry_out(&mut states, &[job(1, &tree)]);
    for key in 0..1000 {
        put(&mut tree, key * 7, 1, 2);
    }
    for key in 0..1000 {
        remove(&mut tree, key * 13 + 1, 2);
    }
    carry_out(&mut states, &[job(2, &tree)]);
    drop(states);
    let (_, loaded) = open(&path, 1).expect("the same database");
    let found = &loaded.states[&Seq(2)];
    assert_eq!(found.digest(), tree.digest());
    assert_eq!(found.len(), tree.len());
    assert!(
        found.count_shared_nodes(&loaded.states[&Seq(1)]) > 90_000,
        "states share unchanged nodes"
    );
    let entry: Option<&Entry> = found.get(&name(0));
    assert_eq!(entry.map(|entry| entry.changed), Some(Seq(2)));
}

/// CP-8
#[test]
fn stable_state_replaces_the_earlier_ones_in_the_same_write() {
    let directory = directory();
    let path = directory.path().join("states.redb");
    let tree = three_states(&path);
    let save =
        Save { seq: Seq(40), digest: tree.digest(), tree, is_fetched: false, is_stable: true };
    carry_out(&mut open(&path, 10).expect("intact").0, &[Job::Save(save)]);
    assert_eq!(Vec::from_iter(reopened(&path, 10).into_keys()), [Seq(40)]);
}
