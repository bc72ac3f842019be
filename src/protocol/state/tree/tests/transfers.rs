//! Tests of downloads: they end with the wanted tree, transfer only differences, and accept no
//! wrong parts.

use super::super::outline::Item;
use super::*;
use quorate_core::types::{Committee, ReplicaId};
use quorate_core::wire;

const LIMIT: usize = 64 << 20;

/// Downloads all missing parts from the source.
pub(super) fn fetch(mut download: TreeDownload, source: &Tree, max_bytes: usize) -> Tree {
    fetch_all(&mut download, source, max_bytes, usize::MAX);
    download.finish().expect("nothing is missing")
}

/// Downloads subtrees, at most `limit` at a time, until none is missing.
fn fetch_all(download: &mut TreeDownload, source: &Tree, max_bytes: usize, limit: usize) {
    while !download.is_complete() {
        fetch_some(download, source, max_bytes, limit);
    }
}

/// Downloads the first missing subtrees, at most `limit`.
fn fetch_some(download: &mut TreeDownload, source: &Tree, max_bytes: usize, limit: usize) {
    for (path, _) in download.wanted(limit) {
        let (since, budget) = download.query(&path, max_bytes);
        let part = source.part_since(&path, since, budget).expect("the source has the subtree");
        let bytes = wire::encode(&part);
        let part = wire::decode(&bytes, LIMIT).expect("it was encoded");
        let before = download.progress().bytes;
        download.accept(&path, part).expect("a valid part");
        assert_eq!(download.progress().bytes - before, bytes.len() as u64);
    }
}

/// A download from several sources.
struct SharedDownload {
    download: TreeDownload,
    cuts: Cuts,
}

impl SharedDownload {
    fn wanted_from(&self, source: u16) -> Vec<Path> {
        self.cuts.wanted(&self.download, &[ReplicaId(source)], usize::MAX).into_keys().collect()
    }

    fn add(&mut self, from: u16, path: &Path, part: &Part) -> Result<(), PartError> {
        for (path, part) in self.download.missing_in(path, part, LIMIT)? {
            self.download.accept(&path, part).expect("a valid part of a missing subtree");
        }
        let members = Committee::new(4).expect("a valid size");
        self.cuts.on_part(&self.download, members, ReplicaId(from), path, part);
        Ok(())
    }

    /// Returns the number of requests that a source needs to complete the download.
    fn finish_with(mut self, source: u16, target: &Tree) -> usize {
        let mut requests = 0;
        while let Some(path) = self.wanted_from(source).pop() {
            let (since, bytes) = self.download.query(&path, 256 << 10);
            let part = target.part_since(&path, since, bytes).expect("a subtree");
            self.add(source, &path, &part).expect("a valid part");
            requests += 1;
        }
        assert_same(&self.download.finish().expect("nothing is missing"), target);
        requests
    }
}

fn hide(part: &mut Part, is_hidden_leaf: impl Fn(&Item) -> bool) {
    let digests = super::super::outline::digests(&part.items).expect("a valid shape");
    for (item, digest) in part.items.0.iter_mut().zip(digests) {
        if is_hidden_leaf(item) {
            *item = Item::Hidden(digest);
        }
    }
}

fn shared(target: &Tree, base: Tree) -> SharedDownload {
    SharedDownload { download: TreeDownload::later(target.digest(), base), cuts: Cuts::default() }
}

/// SY-2: source 0 sends all branches and all unchanged values, and hides each changed one.
#[test]
fn cuts_of_a_stingy_source_cost_the_others_no_request() {
    let mut base = Tree::new();
    base.put(b"padding", vec![0; 8 << 20].into(), Seq(1));
    let mut target = base.clone();
    for key in 0..1_000u16 {
        target.put(&key.to_be_bytes(), Blob::from("new"), Seq(2));
    }
    let mut part = target.part(&Path::root(), LIMIT).expect("a root");
    hide(&mut part, |item| matches!(item, Item::Leaf { changed: Seq(2), .. }));

    let mut shared = shared(&target, base.clone());
    let too_large = shared.download.missing_in(&Path::root(), &part, 256 << 10);
    assert_eq!(too_large.err(), Some(PartError::TooLarge));
    shared.add(0, &Path::root(), &part).expect("a valid part");
    assert_eq!(shared.wanted_from(0).len(), 1_000);
    let wrong = base.part(&Path::root(), 0).expect("a root");
    assert_eq!(shared.add(2, &Path::root(), &wrong), Err(PartError::WrongDigest));
    assert_eq!(shared.finish_with(1, &target), 1);
}

/// SY-2, SY-3: the others have deleted the state by the time that source 0 answers. It sends all
/// branches, and every tenth value.
#[test]
fn cuts_of_a_stingy_source_do_not_outlive_their_target() {
    let mut target = Tree::new();
    for key in 0..1_000u16 {
        target.put(&key.to_be_bytes(), Blob::from("new"), Seq(2));
    }
    let mut part = target.part(&Path::root(), LIMIT).expect("a root");
    hide(&mut part, |item| matches!(item, Item::Leaf { key, .. } if key[1] % 10 != 0));
    let mut shared = shared(&target, Tree::new());
    shared.add(0, &Path::root(), &part).expect("a valid part");

    target.put(b"later", Blob::default(), Seq(3));
    let download = shared.download.retarget(target.digest(), &shared.cuts);
    assert_eq!(SharedDownload { download, cuts: Cuts::default() }.finish_with(1, &target), 1);
}

/// SY-2: otherwise, each correct source would send the same parts.
#[test]
fn cuts_count_for_all_if_the_part_is_full_or_two_sources_agree() {
    let mut target = Tree::new();
    for key in 0..1_000u16 {
        target.put(&key.to_be_bytes(), vec![0; 1_000].into(), Seq(1));
    }
    for (bytes, senders) in [(256 << 10, 1), (0, 2)] {
        let mut shared = shared(&target, Tree::new());
        let part = target.part(&Path::root(), bytes).expect("a root");
        for from in 0..senders {
            assert_eq!(shared.wanted_from(3), [Path::root()]);
            shared.add(from, &Path::root(), &part).expect("a valid part");
        }
        assert_eq!(shared.wanted_from(3), shared.wanted_from(0));
    }
}

fn assert_same(tree: &Tree, other: &Tree) {
    assert_eq!(tree.digest(), other.digest());
    assert_eq!(tree.len(), other.len());
    assert_eq!(content(tree, &KeyRange::all()), content(other, &KeyRange::all()));
    // The adopted digest must match the nodes.
    let mut changed = tree.clone();
    let mut expected = other.clone();
    changed.put(b"another", Blob::default(), Seq(u64::MAX));
    expected.put(b"another", Blob::default(), Seq(u64::MAX));
    assert_eq!(changed.digest(), expected.digest());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn download_ends_with_wanted_tree(
        common in changes(40),
        own in changes(10),
        other in changes(10),
        max_bytes in 0..2000usize,
    ) {
        let mut base = tree_of(&common);
        let mut target = tree_of(&common);
        change(&mut base, &own, 100);
        change(&mut target, &other, 200);
        let fetched = fetch(TreeDownload::new(target.digest(), base), &target, max_bytes);
        assert_same(&fetched, &target);
    }

    #[test]
    fn download_from_earlier_state_ends_with_wanted_tree(
        common in changes(40),
        other in changes(20),
        max_bytes in 0..2000usize,
    ) {
        let base = tree_of(&common);
        let mut target = base.clone();
        change(&mut target, &other, 200);
        let fetched = fetch(TreeDownload::later(target.digest(), base), &target, max_bytes);
        assert_same(&fetched, &target);
    }

    /// A wrong assumption about the local tree costs more requests, but the download still
    /// succeeds.
    #[test]
    fn download_succeeds_if_local_tree_is_not_an_earlier_state(
        common in changes(40),
        own in changes(10),
        other in changes(10),
        max_bytes in 0..2000usize,
    ) {
        let mut base = tree_of(&common);
        let mut target = tree_of(&common);
        change(&mut base, &own, 200);
        change(&mut target, &other, 200);
        let fetched = fetch(TreeDownload::later(target.digest(), base), &target, max_bytes);
        assert_same(&fetched, &target);
    }

    #[test]
    fn part_of_a_correct_source_is_never_too_large(all in changes(80), max_bytes in 700..3000usize) {
        let target = tree_of(&all);
        let part = target.part(&Path::root(), max_bytes).expect("a root");
        prop_assert!(part.encoded_bytes() <= max_bytes);
    }

    /// Each step asks a source, and may deliver one of the answers that are on their way.
    #[test]
    fn any_source_completes_a_download_after_overlapping_parts(
        common in changes(40),
        other in changes(40),
        steps in prop::collection::vec((0..3u16, 0..1000usize, 0..8usize), 0..30),
        later in changes(3),
    ) {
        let base = tree_of(&common);
        let mut target = base.clone();
        change(&mut target, &other, 200);
        let mut shared = shared(&target, base);
        let mut on_the_way = Vec::new();
        for (source, bytes, delivered) in steps {
            for path in shared.wanted_from(source).into_iter().take(2) {
                on_the_way.push((source, target.part(&path, bytes).expect("a subtree"), path));
            }
            if delivered < on_the_way.len() {
                let (from, part, path) = on_the_way.remove(delivered);
                let result = shared.add(from, &path, &part);
                prop_assert!(matches!(result, Ok(()) | Err(PartError::Unrequested)));
            }
        }
        if !later.is_empty() {
            change(&mut target, &later, 300);
            let download = shared.download.retarget(target.digest(), &shared.cuts);
            shared = SharedDownload { download, cuts: Cuts::default() };
        }
        shared.finish_with(0, &target);
    }

    #[test]
    fn download_survives_changes_of_target(
        common in changes(40),
        steps in prop::collection::vec((changes(8), 0..4usize), 1..5),
        max_bytes in 0..1000usize,
        fell_behind in any::<bool>(),
    ) {
        let mut target = tree_of(&common);
        let mut first = 100;
        let base = if fell_behind { target.clone() } else { Tree::new() };
        change(&mut target, &[Change::Put(vec![1], vec![1])], 99);
        let mut download = TreeDownload::later(target.digest(), base);
        for (all, fetched) in &steps {
            fetch_some(&mut download, &target, max_bytes, *fetched);
            change(&mut target, all, first);
            first += 100;
            download = download.retarget(target.digest(), &Cuts::default());
        }
        assert_same(&fetch(download, &target, max_bytes), &target);
    }

    #[test]
    fn arbitrary_parts_are_refused_without_effect(items in prop::collection::vec(proofs::items(), 0..12)) {
        let tree = tree_of(&[Change::Put(vec![1], vec![1])]);
        let mut download = TreeDownload::new(tree.digest(), Tree::new());
        let part = Part { items: items.into() };
        prop_assert!(download.accept(&Path::root(), part).is_err());
        prop_assert_eq!(download.wanted(9), vec![(Path::root(), tree.digest())]);
    }
}

#[test]
fn download_of_local_tree_is_complete_at_once() {
    let tree = grown(100);
    let download = TreeDownload::new(tree.digest(), tree.clone());
    assert!(download.is_complete());
    assert_eq!(download.wanted(10), vec![]);
    assert!(download.finish().expect("the download is complete").ptr_eq(&tree));
    let empty = TreeDownload::new(Tree::new().digest(), Tree::new());
    assert!(empty.is_complete());
}

#[test]
fn empty_tree_is_downloaded() {
    let fetched = fetch(TreeDownload::new(Tree::new().digest(), grown(9)), &Tree::new(), 1000);
    assert_same(&fetched, &Tree::new());
}

#[test]
fn download_without_local_data_needs_few_parts() {
    let target = grown(5_000);
    let mut download = TreeDownload::new(target.digest(), Tree::new());
    fetch_all(&mut download, &target, 64 << 10, 1);
    let progress = download.progress();
    let min_parts = progress.bytes / (64 << 10);
    assert!(progress.parts <= 6 * min_parts, "{} parts for {min_parts} full ones", progress.parts);
    assert_same(&download.finish().expect("the download is complete"), &target);
}

#[test]
fn download_from_earlier_state_transfers_only_changes() {
    let base = grown(20_000);
    let mut target = base.clone();
    for number in 0..5u64 {
        let key = &Digest::of(&number.to_le_bytes()).0[..16];
        target.put(key, Blob::from("new"), Seq(2));
    }
    target.remove(&Digest::of(&7u64.to_le_bytes()).0[..16], Seq(2));
    let mut download = TreeDownload::new(target.digest(), base.clone());
    fetch_all(&mut download, &target, 256 << 10, usize::MAX);
    let progress = download.progress();
    assert!(progress.parts <= 6 * 5, "{} parts", progress.parts);
    assert!(progress.bytes <= 6 * 5 * 4096, "{} bytes", progress.bytes);
    let fetched = download.finish().expect("the download is complete");
    assert_same(&fetched, &target);
    let shared = fetched.count_shared_nodes(&base);
    let all = base.count_shared_nodes(&base);
    assert!(shared * 100 >= all * 98, "{shared} of {all} nodes are shared with the base");
}

/// Changes are sent in large parts, with the digests of their neighbours.
#[test]
fn many_changes_need_few_parts() {
    let base = grown(20_000);
    let mut target = base.clone();
    let key = |number: u64| Digest::of(&number.to_le_bytes()).0;
    for number in (0..20_000).step_by(10) {
        target.put(&key(number)[..16], Blob::from("new"), Seq(2));
        target.put(&key(20_000 + number)[..16], Blob::from("one more"), Seq(2));
        target.remove(&key(1 + number)[..16], Seq(2));
    }
    let parts = |mut download: TreeDownload| {
        fetch_all(&mut download, &target, 64 << 10, usize::MAX);
        let progress = download.progress();
        assert_same(&download.finish().expect("the download is complete"), &target);
        (progress.parts, progress.bytes)
    };
    let (parts_assumed, bytes_assumed) = parts(TreeDownload::later(target.digest(), base.clone()));
    let (parts_compared, bytes_compared) = parts(TreeDownload::new(target.digest(), base));
    assert!(10 * parts_assumed < parts_compared, "{parts_assumed} parts, {parts_compared}");
    assert!(bytes_assumed < bytes_compared, "{bytes_assumed} bytes, {bytes_compared}");
}

/// A missing subtree below an unchanged branch proves that the local tree is not an earlier state.
#[test]
fn wrong_assumption_about_local_tree_is_detected_early() {
    let tree = grown(5_000);
    let key = |number: u64| Digest::of(&number.to_le_bytes()).0;
    let mut wrong = tree.clone();
    let mut target = tree;
    for number in 0..500 {
        wrong.put(&key(number)[..16], Blob::from("wrong"), Seq(1));
    }
    target.put(&key(7)[..16], Blob::from("new"), Seq(2));
    let parts = |mut download: TreeDownload| {
        fetch_all(&mut download, &target, 64 << 10, usize::MAX);
        download.progress().parts
    };
    let compared = parts(TreeDownload::new(target.digest(), wrong.clone()));
    let later = parts(TreeDownload::later(target.digest(), wrong));
    assert!(later < compared + compared / 4, "{later} parts, {compared}");
}

/// Downloaded parts are not requested again after a change of the target, even if the local tree
/// is older.
#[test]
fn download_from_earlier_state_survives_change_of_target() {
    let base = grown(20_000);
    let put = |target: &mut Tree, numbers: std::ops::Range<u64>, seq: Seq| {
        for number in numbers {
            target.put(&Digest::of(&number.to_le_bytes()).0[..16], Blob::from("new"), seq);
        }
    };
    let mut older = base.clone();
    put(&mut older, 0..5_000, Seq(2));
    let mut newer = older.clone();
    put(&mut newer, 5_000..5_020, Seq(3));
    let at_once = fetched_bytes(TreeDownload::later(newer.digest(), base.clone()), &newer);
    let mut download = TreeDownload::later(older.digest(), base);
    while download.progress().bytes < at_once / 2 {
        fetch_some(&mut download, &older, 16 << 10, 1);
    }
    let redirected = fetched_bytes(download.retarget(newer.digest(), &Cuts::default()), &newer);
    assert!(redirected < at_once + at_once / 8, "{redirected} bytes, and at once {at_once}");
}

fn fetched_bytes(mut download: TreeDownload, target: &Tree) -> u64 {
    fetch_all(&mut download, target, 16 << 10, 1);
    let bytes = download.progress().bytes;
    assert_same(&download.finish().expect("the download is complete"), target);
    bytes
}

#[test]
fn downloaded_data_is_reused_for_new_target() {
    let older = grown(5_000);
    let mut newer = older.clone();
    newer.put(b"one more", Blob::from("new"), Seq(2));
    let mut download = TreeDownload::new(older.digest(), Tree::new());
    while download.progress().bytes < 200_000 {
        fetch_some(&mut download, &older, 16 << 10, 1);
    }
    let before = download.progress();
    let mut download = download.retarget(newer.digest(), &Cuts::default());
    fetch_all(&mut download, &newer, 16 << 10, 1);
    let after = download.progress();
    let whole = wire::encode(&newer.part(&Path::root(), usize::MAX).expect("all")).len() as u64;
    let extra = after.bytes - whole;
    assert!(extra < 100_000, "{extra} bytes more than the tree has, {} before", before.bytes);
    assert_same(&download.finish().expect("the download is complete"), &newer);
}

#[test]
fn complete_download_can_continue_with_new_target() {
    let older = grown(500);
    let mut newer = older.clone();
    newer.put(b"one more", Blob::from("new"), Seq(2));
    let mut download =
        TreeDownload::new(older.digest(), older.clone()).retarget(newer.digest(), &Cuts::default());
    assert!(!download.is_complete());
    fetch_all(&mut download, &newer, 64 << 10, 1);
    assert!(download.progress().parts <= 4);
}

#[test]
fn refused_part_has_no_effect() {
    let target = grown(300);
    let other = grown(301);
    let mut download = TreeDownload::new(target.digest(), Tree::new());
    let part = |tree: &Tree, path: &Path| tree.part(path, 2000).expect("the path exists");
    let refused = download.accept(&Path::root(), part(&other, &Path::root()));
    assert_eq!(refused, Err(PartError::WrongDigest), "a part of another state");
    assert_eq!(download.wanted(9), vec![(Path::root(), target.digest())]);
    let without_content = Part { items: vec![Item::Hidden(target.digest())].into() };
    assert_eq!(download.accept(&Path::root(), without_content), Err(PartError::WithoutContent));

    download.accept(&Path::root(), part(&target, &Path::root())).expect("a valid part");
    let duplicate = download.accept(&Path::root(), part(&target, &Path::root()));
    assert_eq!(duplicate, Err(PartError::Unrequested), "a duplicate");
    let wanted = download.wanted(2);
    let misplaced = download.accept(&wanted[1].0, part(&target, &wanted[0].0));
    assert!(misplaced.is_err(), "another subtree's part");
    assert_eq!(download.wanted(2), wanted);
    assert_eq!(download.progress().parts, 1);
    assert!(download.clone().finish().is_err());
    assert_same(&fetch(download, &target, 2000), &target);
}

#[test]
fn refuses_part_with_any_bit_flipped() {
    let target = grown(20);
    let valid = wire::encode(&target.part(&Path::root(), 500).expect("the path exists"));
    let mut download = TreeDownload::new(target.digest(), Tree::new());
    for bit in 0..valid.len() * 8 {
        let mut bytes = valid.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        if let Ok(part) = wire::decode::<Part>(&bytes, LIMIT) {
            assert!(download.accept(&Path::root(), part).is_err(), "bit {bit}");
        }
    }
    assert_eq!(download.progress().parts, 0);
}

#[test]
fn refuses_part_with_leaf_without_value() {
    let target = tree_of(&[Change::Put(b"a".to_vec(), b"x".to_vec())]);
    let proof = target.prove(&KeyRange::single(b"b"));
    let bytes = wire::encode(&proof);
    let part = wire::decode::<Part>(&bytes, LIMIT).expect("both are outlines");
    let mut download = TreeDownload::new(target.digest(), Tree::new());
    assert_eq!(download.accept(&Path::root(), part), Err(PartError::WithoutValue));
}

#[test]
fn value_above_part_size_is_sent_alone() {
    let mut target = grown(50);
    target.put(b"large", Blob::from(vec![7; 100_000]), Seq(2));
    let mut download = TreeDownload::new(target.digest(), Tree::new());
    let mut large = 0;
    while !download.is_complete() {
        for (path, _) in download.wanted(usize::MAX) {
            let part = target.part(&path, 4000).expect("the path exists");
            if part.encoded_bytes() > 4000 {
                assert_eq!(part.items.len(), 1);
                large += 1;
            }
            download.accept(&path, part).expect("a valid part");
        }
    }
    assert_eq!(large, 1);
    assert_same(&download.finish().expect("the download is complete"), &target);
}

#[test]
fn parts_exist_only_for_paths_of_nodes() {
    let tree = tree_for_paths();
    let mut download = TreeDownload::new(tree.digest(), Tree::new());
    let part = tree.part(&Path::root(), 0).expect("the root");
    download.accept(&Path::root(), part).expect("a valid part");
    let (path, _) = download.wanted(1).remove(0);
    assert!(tree.part(&path, 0).is_some());
    assert!(Tree::new().part(&path, 0).is_none());
    let beyond = path.below(&path::Prefix::default(), path::Step::END);
    assert!(tree.part(&beyond, 0).is_none());
}

fn tree_for_paths() -> Tree {
    tree_of(&[Change::Put(b"abc".to_vec(), vec![1]), Change::Put(b"abd".to_vec(), vec![2])])
}
