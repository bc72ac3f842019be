//! Tests of the tree, with helpers for the tests of other modules.

use super::*;
use proptest::prelude::*;
use std::collections::BTreeMap;

mod proofs;
mod rebuilds;
mod transfers;

/// A change of the tree.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Put(Vec<u8>, Vec<u8>),
    Remove(Vec<u8>),
}

/// Keys that often share prefixes, contain each other, or are equal.
pub(super) fn keys() -> impl Strategy<Value = Vec<u8>> {
    let byte = prop::sample::select(vec![0x00, 0x01, 0x10, 0x11, 0xf0, 0xff]);
    prop_oneof![
        4 => prop::collection::vec(byte, 0..5),
        1 => prop::collection::vec(any::<u8>(), 0..5),
    ]
}

pub(super) fn changes(most: usize) -> impl Strategy<Value = Vec<Change>> {
    let value = prop::collection::vec(any::<u8>(), 0..3);
    let change = prop_oneof![
        2 => (keys(), value).prop_map(|(key, value)| Change::Put(key, value)),
        1 => keys().prop_map(Change::Remove),
    ];
    prop::collection::vec(change, 0..most)
}

pub(super) fn ranges() -> impl Strategy<Value = KeyRange> {
    prop_oneof![
        3 => keys().prop_map(|key| KeyRange::single(&key)),
        2 => keys().prop_map(|key| KeyRange::prefix(&key)),
        2 => (keys(), keys()).prop_map(|(from, until)| KeyRange::between(&from, &until)),
        1 => keys().prop_map(|from| KeyRange { from: from.into(), until: None }),
        1 => Just(KeyRange::all()),
    ]
}

/// Applies the changes. Change number `n` has the stamp `first + n`.
pub(super) fn change(tree: &mut Tree, changes: &[Change], first: u64) {
    for (change, stamp) in changes.iter().zip(first..) {
        match change {
            Change::Put(key, value) => drop(tree.put(key, value[..].into(), Seq(stamp))),
            Change::Remove(key) => drop(tree.remove(key, Seq(stamp))),
        }
    }
}

pub(super) fn tree_of(changes: &[Change]) -> Tree {
    let mut tree = Tree::new();
    change(&mut tree, changes, 1);
    tree
}

/// A tree with this many pseudo-random keys of sixteen bytes.
pub(super) fn grown(entries: u64) -> Tree {
    let mut tree = Tree::new();
    for number in 0..entries {
        let digest = Digest::of(&number.to_le_bytes());
        tree.put(&digest.0[..16], digest.0[..].into(), Seq(1));
    }
    tree
}

type Content = Vec<(Vec<u8>, Entry)>;

pub(super) fn content(tree: &Tree, range: &KeyRange) -> Content {
    tree.range(range).map(|(key, entry)| (key.to_vec(), entry.clone())).collect()
}

/// The expected content, computed with a map.
#[derive(Clone, Default)]
struct Model {
    entries: BTreeMap<Vec<u8>, Entry>,
    changes: Vec<(Vec<u8>, Seq)>,
}

impl Model {
    fn change(&mut self, change: &Change, changed: Seq) -> Option<Blob> {
        let (key, old) = match change {
            Change::Put(key, value) => {
                let entry = Entry::new(&value[..], changed);
                (key, self.entries.insert(key.clone(), entry))
            }
            Change::Remove(key) => (key, Some(self.entries.remove(key)).filter(Option::is_some)?),
        };
        self.changes.push((key.clone(), changed));
        old.map(|entry| entry.value.to_blob())
    }

    fn content(&self, range: &KeyRange) -> Content {
        let entries = self.entries.iter().filter(|(key, _)| range.contains(key));
        entries.map(|(key, entry)| (key.clone(), entry.clone())).collect()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn tree_matches_map(all in changes(60), range in ranges()) {
        let mut tree = Tree::new();
        let mut model = Model::default();
        for (next, stamp) in all.iter().zip(1..) {
            let old = match next {
                Change::Put(key, value) => {
                    tree.put(key, value[..].into(), Seq(stamp)).map(|old| old.value.to_blob())
                }
                Change::Remove(key) => tree.remove(key, Seq(stamp)),
            };
            prop_assert_eq!(old, model.change(next, Seq(stamp)));
            prop_assert_eq!(tree.len(), model.entries.len());
            let (Change::Put(key, _) | Change::Remove(key)) = next;
            prop_assert_eq!(tree.get(key), model.entries.get(key));
        }
        prop_assert_eq!(content(&tree, &KeyRange::all()), model.content(&KeyRange::all()));
        prop_assert_eq!(content(&tree, &range), model.content(&range));
        prop_assert_eq!(tree.count(&range, &mut Walk::default()) as usize, model.content(&range).len());
        let last = tree.last(&range, &mut Walk::default());
        let last = last.map(|(key, entry)| (key.to_vec(), entry.clone()));
        prop_assert_eq!(last, model.content(&range).pop());
    }

    #[test]
    fn snapshot_is_not_affected_by_later_changes(before in changes(40), after in changes(40)) {
        let mut tree = tree_of(&before);
        let snapshot = tree.clone();
        prop_assert!(snapshot.ptr_eq(&tree));
        change(&mut tree, &after, 100);
        let same = tree_of(&before);
        prop_assert_eq!(content(&snapshot, &KeyRange::all()), content(&same, &KeyRange::all()));
        prop_assert_eq!(snapshot.digest(), same.digest());
        prop_assert_eq!(snapshot.len(), same.len());
        prop_assert_eq!(tree.digest(), {
            let mut emptied = same;
            change(&mut emptied, &after, 100);
            emptied.digest()
        });
    }

    #[test]
    fn digest_with_equal_stamps_depends_only_on_content(
        all in changes(60),
        digests in prop::collection::vec(any::<bool>(), 60),
    ) {
        let mut tree = Tree::new();
        for (next, asked) in all.iter().zip(digests) {
            change(&mut tree, std::slice::from_ref(next), 7);
            if asked {
                tree.digest();
            }
        }
        let mut emptied = Tree::new();
        for (key, entry) in content(&tree, &KeyRange::all()).into_iter().rev() {
            emptied.put(&key, entry.value.to_blob(), Seq(7));
        }
        if emptied.is_empty() && all.iter().any(|next| matches!(next, Change::Put(..))) {
            emptied.put(b"", Blob::default(), Seq(7));
            emptied.remove(b"", Seq(7));
        }
        prop_assert_eq!(tree.digest(), emptied.digest());
    }

    #[test]
    fn no_key_changed_after_last_change_of_range(all in changes(60), range in ranges()) {
        let mut tree = Tree::new();
        let mut model = Model::default();
        for (next, stamp) in all.iter().zip(1..) {
            model.change(next, Seq(stamp));
            change(&mut tree, std::slice::from_ref(next), stamp);
        }
        let changes = model.changes.iter().filter(|(key, _)| range.contains(key));
        let last = changes.map(|(_, changed)| *changed).max().unwrap_or_default();
        prop_assert!(tree.last_change(&range) >= last);
        if let Some(entry) = tree.get(&range.from).filter(|_| range.is_single()) {
            prop_assert_eq!(tree.last_change(&range), entry.changed);
        }
        let latest = model.changes.last().map(|(_, changed)| *changed).unwrap_or_default();
        prop_assert_eq!(tree.last_change(&KeyRange::all()), latest);
    }

    #[test]
    fn prefix_range_contains_keys_with_prefix(prefix in keys(), key in keys()) {
        prop_assert_eq!(KeyRange::prefix(&prefix).contains(&key), key.starts_with(&prefix));
        prop_assert_eq!(KeyRange::single(&prefix).contains(&key), key == prefix);
        prop_assert!(KeyRange::single(&key).is_single());
    }

    #[test]
    fn shared_nibbles_are_common_to_all_keys_of_range(range in ranges(), key in keys()) {
        let shared = range.shared_nibbles();
        prop_assert!(shared <= path::nibbles(&range.from));
        if range.contains(&key) {
            prop_assert!(path::common_nibbles(&range.from, &key, 0) >= shared);
        }
    }
}

#[test]
fn removing_missing_key_has_no_effect() {
    let mut tree = tree_of(&[Change::Put(b"ab".to_vec(), vec![1])]);
    let before = tree.digest();
    let snapshot = tree.clone();
    for absent in [&b""[..], b"a", b"abc", b"b"] {
        assert_eq!(tree.remove(absent, Seq(9)), None);
    }
    assert_eq!(tree.digest(), before);
    assert!(tree.ptr_eq(&snapshot), "the root must not be copied");
}

#[test]
fn empty_trees_have_equal_digests() {
    assert_eq!(
        Tree::new().digest().to_string(),
        "e89aa74d5e4fa396f197d0f5574cd10b21de0ee87d5fa63734d7436725c5f90f",
    );
}

#[test]
fn digest_matches_documentation() {
    let tree = tree_of(&[Change::Put(b"a".to_vec(), b"x".to_vec())]);
    let value = Digest::of(b"quorate tree valuex");
    let number = |number: u64| number.to_le_bytes();
    let leaf = Digest::of_parts(&[b"quorate tree leaf", &number(1), &number(1), b"a", &value.0]);
    let steps = (1u32 << (1 + 6)).to_le_bytes();
    let root = Digest::of_parts(&[b"quorate tree branch", &number(1), &number(0), &steps, &leaf.0]);
    assert_eq!(tree.digest(), root);
}

#[test]
fn change_after_snapshot_copies_only_its_path() {
    let mut tree = grown(4096);
    let snapshot = tree.clone();
    let all = tree.count_shared_nodes(&snapshot);
    tree.put(&Digest::of(&7u64.to_le_bytes()).0[..16], Blob::default(), Seq(2));
    let shared = tree.count_shared_nodes(&snapshot);
    assert!(all - shared <= 6, "{} of {all} nodes were copied", all - shared);
    assert!(!tree.ptr_eq(&snapshot));
}

#[test]
fn last_change_of_key_is_its_last_write() {
    let mut tree = Tree::new();
    tree.put(b"abc", Blob::from("1"), Seq(1));
    tree.put(b"abd", Blob::from("2"), Seq(2));
    tree.put(b"x", Blob::from("3"), Seq(3));
    assert_eq!(tree.last_change(&KeyRange::single(b"abc")), Seq(1));
    assert_eq!(tree.last_change(&KeyRange::single(b"abd")), Seq(2));
    assert_eq!(tree.last_change(&KeyRange::between(b"abc", b"abe")), Seq(2));
    assert_eq!(tree.last_change(&KeyRange::between(b"ab`", b"abo")), Seq(2));
    // The branch covers all keys that begin with "ab" and the nibble 6.
    assert_eq!(tree.last_change(&KeyRange::prefix(b"ab")), Seq(3));
    assert_eq!(tree.last_change(&KeyRange::all()), Seq(3));
    assert_eq!(tree.last_change(&KeyRange::between(b"abc", b"y")), Seq(3));
}

#[test]
fn last_change_of_missing_key_is_its_removal_or_later() {
    let mut tree = Tree::new();
    for (key, stamp) in [(&b"abc"[..], 1), (b"abd", 2), (b"abe", 3), (b"x", 4)] {
        tree.put(key, Blob::default(), Seq(stamp));
    }
    tree.remove(b"abd", Seq(5));
    assert_eq!(tree.last_change(&KeyRange::single(b"abd")), Seq(5));
    tree.put(b"x", Blob::default(), Seq(6));
    assert_eq!(tree.last_change(&KeyRange::single(b"abd")), Seq(5), "the branch keeps the stamp");
    assert_eq!(tree.last_change(&KeyRange::single(b"abc")), Seq(1), "a neighbour's removal");
}

#[test]
fn parent_keeps_stamp_of_removed_branch() {
    let mut tree = Tree::new();
    for (key, stamp) in [(&b"abc"[..], 1), (b"abd", 2), (b"x", 3)] {
        tree.put(key, Blob::default(), Seq(stamp));
    }
    tree.remove(b"abd", Seq(4));
    assert_eq!(tree.last_change(&KeyRange::single(b"abd")), Seq(4));
    tree.remove(b"abc", Seq(5));
    tree.remove(b"x", Seq(6));
    assert!(tree.is_empty());
    for key in [&b"abd"[..], b"x", b"never"] {
        assert_eq!(tree.last_change(&KeyRange::single(key)), Seq(6));
    }
    assert_ne!(tree.digest(), Tree::new().digest(), "the root keeps the stamp");
}

#[test]
#[should_panic(expected = "the key has 8257 bytes, which exceeds the limit")]
fn put_panics_on_key_above_maximum_length() {
    Tree::new().put(&[0; MAX_KEY_BYTES + 1], Blob::default(), Seq(1));
}

/// Recursion by this depth would overflow the stack of the tests. The time of the tests grows with
/// the square of the depth.
pub(super) const NESTED_BYTES: usize = 1_024;

/// Keys that each begin with the previous one, which creates a branch for every nibble.
pub(super) fn nested() -> Tree {
    let zeros = [0; NESTED_BYTES];
    let going_down = (0..=NESTED_BYTES).map(|length| zeros[..length].to_vec());
    let going_up = (0..NESTED_BYTES).rev().map(|length| [&zeros[..length], &[1]].concat());
    let entry = |key: Vec<u8>| (key.into(), Entry::new(Blob::default(), Seq(1)));
    Tree::rebuild(going_down.chain(going_up).map(entry), &Stamps::new()).expect("sorted keys")
}

#[test]
#[ignore = "slow without optimization"]
fn deep_tree_needs_little_stack() {
    let test = || {
        let mut tree = nested();
        let snapshot = tree.clone();
        let deepest = [0; NESTED_BYTES];
        let range = KeyRange::single(deepest);
        let root = tree.digest();
        let found = tree.prove(&range).verify(root, &range).expect("a valid proof");
        assert_eq!(found.len(), 1);
        assert_eq!(tree.range(&KeyRange::all()).count(), tree.len());
        let target = tree.digest();
        let fetched = transfers::fetch(TreeDownload::new(target, Tree::new()), &tree, 10_000);
        assert_eq!(fetched.len(), tree.len());
        drop(fetched);
        for length in [NESTED_BYTES, 0] {
            assert!(tree.remove(&deepest[..length], Seq(2)).is_some());
        }
        assert_eq!(tree.len(), snapshot.len() - 2);
        drop((tree, snapshot));
    };
    #[expect(clippy::disallowed_types, reason = "only a new thread has a stack of known size")]
    let small = std::thread::Builder::new().stack_size(64 << 10);
    small.spawn(test).expect("a thread").join().expect("the test succeeds");
}

#[test]
fn nodes_have_expected_sizes() {
    assert_eq!(size_of::<node::Slot>(), 56);
    assert_eq!(size_of::<node::Leaf>(), 64);
    assert_eq!(size_of::<node::Branch>(), 64);
}
