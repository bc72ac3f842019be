//! Tests of rebuilding trees from stored entries.

use super::*;
use std::collections::BTreeMap;

type StoredEntries = BTreeMap<Box<[u8]>, Entry>;

/// Applies the changes to the stored entries, as a state writer does.
fn store_changes(changes: TreeDifferences<'_>, entries: &mut StoredEntries, stamps: &mut Stamps) {
    for change in changes {
        match change {
            TreeDifference::Put(key, entry) => drop(entries.insert(key.into(), entry.clone())),
            TreeDifference::Remove(key) => {
                assert!(entries.remove(key).is_some(), "a removed key existed");
            }
            TreeDifference::Stamp(nibbles, Some(stamp)) => drop(stamps.insert(nibbles, stamp)),
            TreeDifference::Stamp(nibbles, None) => {
                assert!(stamps.remove(&nibbles).is_some(), "a removed stamp existed");
            }
        }
    }
}

fn rebuild_tree(entries: &StoredEntries, stamps: &Stamps) -> Tree {
    let entries = entries.iter().map(|(key, entry)| (key.clone(), entry.clone()));
    Tree::rebuild(entries, stamps).expect("sorted keys")
}

/// Applies the changes between two trees to the first one.
fn apply_changes(before: &Tree, changes: TreeDifferences<'_>, stamps: &Stamps) -> Tree {
    let mut entries = Vec::new();
    let mut stamped = Vec::new();
    for change in changes {
        match change {
            TreeDifference::Put(key, entry) => entries.push((Box::from(key), Some(entry.clone()))),
            TreeDifference::Remove(key) => entries.push((Box::from(key), None)),
            TreeDifference::Stamp(nibbles, _) => stamped.push(nibbles),
        }
    }
    let stamped = stamped.iter().map(|nibbles| &**nibbles);
    before.with_changes(entries, stamps, stamped).expect("keys that are short enough")
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn tree_is_rebuilt_from_stored_entries(
        rounds in prop::collection::vec(changes(25), 1..6),
    ) {
        let mut tree = Tree::new();
        let mut entries = StoredEntries::new();
        let mut stamps = Stamps::new();
        let mut stamp = 1;
        for round in rounds {
            let before = tree.clone();
            change(&mut tree, &round, stamp);
            stamp += round.len() as u64;
            store_changes(tree.changes_since(&before), &mut entries, &mut stamps);
            let rebuilt = rebuild_tree(&entries, &stamps);
            prop_assert_eq!(rebuilt.digest(), tree.digest());
            prop_assert_eq!(rebuilt.len(), tree.len());
            let changed = apply_changes(&before, tree.changes_since(&before), &stamps);
            prop_assert_eq!(changed.digest(), tree.digest());
            prop_assert_eq!(changed.len(), tree.len());
        }
    }

    #[test]
    fn changes_transform_one_tree_into_the_other(
        first in changes(30),
        second in changes(30),
    ) {
        let before = tree_of(&first);
        let after = tree_of(&second);
        let mut entries = StoredEntries::new();
        let mut stamps = Stamps::new();
        store_changes(before.changes_since(&Tree::new()), &mut entries, &mut stamps);
        store_changes(after.changes_since(&before), &mut entries, &mut stamps);
        prop_assert_eq!(rebuild_tree(&entries, &stamps).digest(), after.digest());
        let changed = apply_changes(&before, after.changes_since(&before), &stamps);
        prop_assert_eq!(changed.digest(), after.digest());
    }

    #[test]
    fn rebuilt_tree_behaves_like_original(first in changes(40), second in changes(40)) {
        let mut tree = tree_of(&first);
        let mut entries = StoredEntries::new();
        let mut stamps = Stamps::new();
        store_changes(tree.changes_since(&Tree::new()), &mut entries, &mut stamps);
        let mut rebuilt = rebuild_tree(&entries, &stamps);
        change(&mut tree, &second, 100);
        change(&mut rebuilt, &second, 100);
        prop_assert_eq!(rebuilt.digest(), tree.digest());
    }
}

#[test]
fn equal_trees_have_no_differences() {
    let before = grown(4096);
    let mut after = before.clone();
    assert_eq!(after.changes_since(&before).count(), 0);
    let key = Digest::of(&7u64.to_le_bytes());
    after.put(&key.0[..16], Blob::from("new"), Seq(2));
    let entry = Entry::new(Blob::from("new"), Seq(2));
    let changes: Vec<TreeDifference> = after.changes_since(&before).collect();
    assert_eq!(changes, [TreeDifference::Put(&key.0[..16], &entry)]);
}

#[test]
fn changes_are_in_order_of_keys() {
    let before = tree_of(&[]);
    let after = grown(500);
    let changes = after.changes_since(&before).filter_map(|change| match change {
        TreeDifference::Put(key, _) => Some(key),
        TreeDifference::Remove(_) | TreeDifference::Stamp(..) => None,
    });
    let content = content(&after, &KeyRange::all());
    assert!(changes.eq(content.iter().map(|(key, _)| &key[..])));
}

#[test]
fn changed_tree_shares_unchanged_nodes() {
    let before = grown(4096);
    let key = Digest::of(&7u64.to_le_bytes());
    let entry = Entry::new(Blob::default(), Seq(2));
    let entries = [(Box::from(&key.0[..16]), Some(entry))];
    let after = before.with_changes(entries, &Stamps::new(), []).expect("a short key");
    let all = before.count_shared_nodes(&before);
    assert!(all - after.count_shared_nodes(&before) <= 6);
}

#[test]
fn refuses_unsorted_entries_and_long_keys() {
    let entry = Entry::new(Blob::default(), Seq(1));
    let of = |keys: &[&[u8]]| {
        let entries = keys.iter().map(|key| (Box::from(*key), entry.clone()));
        Tree::rebuild(entries, &Stamps::new()).map(|tree| tree.len())
    };
    assert_eq!(of(&[b"", b"a", b"ab", b"b"]), Ok(4));
    assert_eq!(of(&[b"b", b"a"]), Err(InvalidEntries::Unsorted));
    assert_eq!(of(&[b"a", b"a"]), Err(InvalidEntries::Unsorted));
    let long = [0; MAX_KEY_BYTES + 1];
    assert_eq!(of(&[&long]), Err(InvalidEntries::TooLong));
    let entries = [(Box::from(&long[..]), Some(entry.clone()))];
    let changed = Tree::new().with_changes(entries, &Stamps::new(), []);
    assert_eq!(changed.err(), Some(InvalidEntries::TooLong));
}

#[test]
fn deep_tree_is_rebuilt_with_little_stack() {
    let test = || {
        let mut tree = nested();
        tree.remove(&[0; NESTED_BYTES - 1], Seq(9));
        let mut entries = StoredEntries::new();
        let mut stamps = Stamps::new();
        store_changes(tree.changes_since(&Tree::new()), &mut entries, &mut stamps);
        assert_eq!(rebuild_tree(&entries, &stamps).digest(), tree.digest());
        let changed = apply_changes(&Tree::new(), tree.changes_since(&Tree::new()), &stamps);
        assert_eq!(changed.digest(), tree.digest());
    };
    #[expect(clippy::disallowed_types, reason = "only a new thread has a stack of known size")]
    let small = std::thread::Builder::new().stack_size(64 << 10);
    small.spawn(test).expect("a thread").join().expect("the test succeeds");
}
