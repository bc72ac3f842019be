//! Tests of proofs: their content, and that forged proofs are refused.

use super::super::outline::Item;
use super::super::path::{Prefix, Step, Steps};
use super::*;
use quorate_core::wire::{self, List};

const LIMIT: usize = 1 << 20;

type ProvedEntries = Vec<(Blob, Blob, Seq)>;

fn expected_entries(content: Content) -> ProvedEntries {
    content
        .into_iter()
        .map(|(key, entry)| (key.into(), entry.value.to_blob(), entry.changed))
        .collect()
}

fn sample_tree() -> Tree {
    let mut tree = Tree::new();
    let keys = [&b"a"[..], b"ab", b"abc", b"abd", b"b", b"ba", b"c\xff", b"c\xff\xff", b"d"];
    for (key, stamp) in keys.iter().zip(1..) {
        tree.put(key, Blob::from(&key.repeat(2)[..]), Seq(stamp));
    }
    tree
}

fn proof_of(items: Vec<Item>) -> Proof {
    Proof { items: items.into() }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn proof_contains_entries_of_range(all in changes(60), range in ranges()) {
        let tree = tree_of(&all);
        let proof = tree.prove(&range);
        let expected = expected_entries(content(&tree, &range));
        prop_assert_eq!(proof.verify(tree.digest(), &range), Ok(expected));
        let bytes = wire::encode(&proof);
        prop_assert_eq!(wire::decode::<Proof>(&bytes, LIMIT), Ok(proof));
    }

    #[test]
    fn proof_of_another_range_never_gives_false_content(
        all in changes(40),
        proved in ranges(),
        range in ranges(),
    ) {
        let tree = tree_of(&all);
        if let Ok(found) = tree.prove(&proved).verify(tree.digest(), &range) {
            prop_assert_eq!(found, expected_entries(content(&tree, &range)));
        }
    }

    #[test]
    fn arbitrary_bytes_are_refused(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        if let Ok(proof) = wire::decode::<Proof>(&bytes, LIMIT) {
            prop_assert!(proof.verify(Tree::new().digest(), &KeyRange::all()).is_err());
        }
    }

    #[test]
    fn arbitrary_items_are_refused(items in prop::collection::vec(items(), 0..12)) {
        let proof = proof_of(items);
        prop_assert!(proof.verify(Digest::default(), &KeyRange::all()).is_err());
    }
}

pub(super) fn items() -> impl Strategy<Value = Item> {
    let steps = prop::collection::vec(any::<u8>(), 0..4).prop_map(|nibbles| steps(&nibbles));
    let blob = || keys().prop_map(Blob::from);
    prop_oneof![
        Just(Item::Hidden(Digest::default())),
        (blob(), blob()).prop_map(|(key, value)| Item::Leaf { key, changed: Seq(1), value }),
        blob().prop_map(|key| Item::LeafDigest { key, changed: Seq(1), value: Digest::default() }),
        (steps, keys(), 0..3usize).prop_map(|(steps, key, length)| {
            let prefix = Prefix::of(&key, 0, length.min(path::nibbles(&key)));
            Item::Branch { changed: Seq(1), prefix, steps }
        }),
    ]
}

fn steps(nibbles: &[u8]) -> Steps {
    let mut steps = Steps::default();
    for nibble in nibbles {
        steps.insert(Step::after(&[nibble << 4], 0));
    }
    steps
}

#[test]
fn proof_of_missing_key_is_empty() {
    let tree = sample_tree();
    for absent in [&b""[..], b"aa", b"abcd", b"c", b"c\xff\xfe", b"zzz"] {
        let range = KeyRange::single(absent);
        assert_eq!(tree.prove(&range).verify(tree.digest(), &range), Ok(Vec::new()));
    }
    let range = KeyRange::all();
    let empty = Tree::new();
    assert_eq!(empty.prove(&range).verify(empty.digest(), &range), Ok(Vec::new()));
}

#[test]
fn refuses_proof_with_any_bit_flipped() {
    let tree = sample_tree();
    let root = tree.digest();
    for range in [KeyRange::single(b"abc"), KeyRange::single(b"aa"), KeyRange::prefix(b"c")] {
        let valid = wire::encode(&tree.prove(&range));
        for bit in 0..valid.len() * 8 {
            let mut bytes = valid.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let decoded = wire::decode::<Proof>(&bytes, LIMIT);
            assert!(
                decoded.is_err() || decoded.is_ok_and(|proof| proof.verify(root, &range).is_err()),
                "bit {bit} makes no difference",
            );
        }
        for length in 0..valid.len() {
            assert!(wire::decode::<Proof>(&valid[..length], LIMIT).is_err());
        }
    }
}

#[test]
fn refuses_proof_of_another_state() {
    let tree = sample_tree();
    let range = KeyRange::prefix(b"ab");
    let mut newer = tree.clone();
    newer.put(b"abd", Blob::from("abdabd"), Seq(100));
    assert_eq!(tree.prove(&range).verify(newer.digest(), &range), Err(ProofError::WrongRoot));
}

#[test]
fn refuses_proof_that_omits_part_of_range() {
    let tree = sample_tree();
    let range = KeyRange::prefix(b"ab");
    let root = tree.digest();
    let valid = tree.prove(&range).items.0;
    let digests = outline::digests(&valid).expect("the outline of a tree");
    for (index, item) in valid.iter().enumerate() {
        let mut items = valid.clone();
        match item {
            Item::Hidden(_) | Item::LeafDigest { .. } => continue,
            Item::Leaf { key, changed, value } => {
                let value = value::value_digest(value);
                let neighbour = Item::LeafDigest { key: key.clone(), changed: *changed, value };
                items[index] = neighbour;
                let proof = proof_of(items.clone());
                assert_eq!(proof.verify(root, &range), Err(ProofError::Hidden));
                items[index] = Item::Hidden(digests[index]);
            }
            Item::Branch { .. } => {
                let end = index + size_of_subtree(&valid[index..]);
                items.splice(index..end, [Item::Hidden(digests[index])]);
            }
        }
        assert_eq!(outline::digests(&items).expect("still one tree")[0], root);
        assert_eq!(proof_of(items).verify(root, &range), Err(ProofError::Hidden));
    }
}

/// The number of items in the subtree that begins with the first item.
fn size_of_subtree(items: &[Item]) -> usize {
    let mut missing = 1;
    let end = items.iter().position(|item| {
        missing -= 1;
        if let Item::Branch { steps, .. } = item {
            missing += steps.len();
        }
        missing == 0
    });
    end.expect("a whole subtree") + 1
}

#[test]
fn refuses_proof_with_missing_repeated_or_swapped_items() {
    let tree = sample_tree();
    let range = KeyRange::prefix(b"ab");
    let root = tree.digest();
    let valid = tree.prove(&range).items.0;
    for index in 0..valid.len() {
        let mut without = valid.clone();
        let mut twice = valid.clone();
        without.remove(index);
        assert!(proof_of(without).verify(root, &range).is_err(), "{index} dropped");
        twice.insert(index, valid[index].clone());
        assert!(proof_of(twice).verify(root, &range).is_err(), "{index} repeated");
        for other in 0..index {
            let mut swapped = valid.clone();
            swapped.swap(index, other);
            let result = proof_of(swapped).verify(root, &range);
            assert!(result.is_err(), "{index} and {other} swapped");
        }
    }
}

#[test]
fn refuses_proof_with_entries_outside_range() {
    let tree = sample_tree();
    let root = tree.digest();
    let all = KeyRange::all();
    let narrow = KeyRange::single(b"abc");
    assert_eq!(tree.prove(&all).verify(root, &narrow), Err(ProofError::OutsideRange));
    let mut items = tree.prove(&KeyRange::single(b"dd")).items.0;
    let neighbour = items.iter_mut().find(|item| matches!(item, Item::LeafDigest { .. }));
    let key = Blob::from("d");
    let value = Blob::from("dd");
    *neighbour.expect("the only key there") = Item::Leaf { key, changed: Seq(9), value };
    assert_eq!(outline::digests(&items).expect("one tree")[0], root);
    let result = proof_of(items).verify(root, &KeyRange::single(b"dd"));
    assert_eq!(result, Err(ProofError::OutsideRange));
}

#[test]
fn refuses_impossible_outlines_by_cause() {
    let hidden = || Item::Hidden(Digest::default());
    let branch = |prefix: &[u8], steps| {
        let prefix = Prefix::of(prefix, 0, path::nibbles(prefix));
        Item::Branch { changed: Seq(1), prefix, steps }
    };
    let leaf = |key: &[u8]| Item::Leaf { key: key.into(), changed: Seq(1), value: Blob::default() };
    let root = |nibbles: &[u8]| branch(b"", steps(nibbles));
    let mut ending = steps(&[1]);
    ending.insert(Step::END);
    let odd_prefix = Prefix::of(&[0x11], 0, 1);
    let ends_within_byte =
        Item::Branch { changed: Seq(1), prefix: Prefix::default(), steps: ending };
    let ends_fine = Item::Branch { changed: Seq(1), prefix: odd_prefix, steps: ending };
    let long = vec![0x11; MAX_KEY_BYTES];
    let cases = [
        (vec![], InvalidShape::WrongCount),
        (vec![root(&[1])], InvalidShape::WrongCount),
        (vec![root(&[]), hidden()], InvalidShape::WrongCount),
        (vec![leaf(b"a")], InvalidShape::InvalidRoot),
        (vec![branch(b"a", steps(&[1, 2])), hidden(), hidden()], InvalidShape::InvalidRoot),
        (vec![root(&[1]), branch(b"", steps(&[1])), hidden()], InvalidShape::TooFewSlots),
        (vec![root(&[1]), branch(b"", steps(&[]))], InvalidShape::TooFewSlots),
        (vec![root(&[1]), ends_within_byte, hidden(), hidden()], InvalidShape::ImpossibleDepth),
        (
            vec![root(&[1]), branch(&long, steps(&[1, 2])), hidden(), hidden()],
            InvalidShape::ImpossibleDepth,
        ),
        (vec![root(&[6]), leaf(b"q")], InvalidShape::Misplaced),
        (vec![root(&[6]), leaf(&[b'a'; MAX_KEY_BYTES + 1])], InvalidShape::Misplaced),
        (
            vec![root(&[1]), ends_fine, root(&[1, 2]), hidden(), hidden(), hidden()],
            InvalidShape::Misplaced,
        ),
    ];
    for (items, cause) in cases {
        let found = outline::walk(&items, Path::root(), |_, _| Ok::<(), InvalidShape>(()));
        let counted = outline::digests(&items).map(|_| ());
        assert_eq!(found.and(counted), Err(cause), "{items:?}");
    }
}

#[test]
fn refuses_to_decode_impossible_paths_prefixes_and_steps() {
    let path = |steps: &[u8]| {
        let bytes = wire::encode(&Blob::from(steps));
        wire::decode::<Path>(&bytes, LIMIT)
    };
    assert!(path(&[]).is_ok());
    assert!(path(&[1, 16]).is_ok());
    assert!(path(&[1, 16, 0]).is_ok());
    assert!(path(&[17]).is_err(), "a nibble above 15");
    assert!(path(&[1, 0]).is_err(), "an end within a byte");
    assert!(path(&[0, 1]).is_err(), "a step after the end");
    assert!(path(&[1; 2 * MAX_KEY_BYTES]).is_ok());
    assert!(path(&[1; 2 * MAX_KEY_BYTES + 1]).is_err(), "too long");
    let prefix = |nibbles: &[u8]| {
        let bytes = wire::encode(&Blob::from(nibbles));
        wire::decode::<Prefix>(&bytes, LIMIT).is_ok()
    };
    assert!(prefix(&[0, 15]));
    assert!(!prefix(&[16]));
    assert!(!prefix(&[1; 2 * MAX_KEY_BYTES + 1]));
    assert!(wire::decode::<Steps>(&wire::encode(&(1u32 << 16)), LIMIT).is_ok());
    assert!(wire::decode::<Steps>(&wire::encode(&(1u32 << 17)), LIMIT).is_err());
    let range = KeyRange::prefix(b"ab");
    assert_eq!(wire::decode::<KeyRange>(&wire::encode(&range), LIMIT), Ok(range));
    let empty: List<u8> = List::default();
    assert!(wire::decode::<Proof>(&wire::encode(&empty), LIMIT).is_ok());
}
