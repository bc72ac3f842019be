//! The streams and queries that wait for a change, indexed by the keys that they wait for (RD-8).
//!
//! When a key changes, an interval tree finds the watches for that key in logarithmic time, without
//! visiting the others.

use quorate_core::types::Instant;
use quorate_state::KeyRange;
use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};

/// Identifies a watch by its time of arrival, and by a counter that makes the id unique.
pub(super) type WatchId = (Instant, u64);

pub(super) struct Watches<T> {
    idle: BTreeMap<WatchId, (T, Vec<KeyRange>)>,
    /// An index of the key ranges for which the idle watches wait.
    index: Subtree,
    /// The watches that must be examined again.
    woken: VecDeque<T>,
    added: u64,
}

impl<T> Default for Watches<T> {
    fn default() -> Watches<T> {
        Watches { idle: BTreeMap::new(), index: None, woken: VecDeque::new(), added: 0 }
    }
}

impl<T> Watches<T> {
    pub(super) fn len(&self) -> usize {
        self.idle.len() + self.woken.len()
    }

    pub(super) fn has_woken(&self) -> bool {
        !self.woken.is_empty()
    }

    /// Adds a watch that is idle until a key in one of the ranges changes.
    pub(super) fn add(&mut self, watch: T, since: Instant, ranges: Vec<KeyRange>) -> WatchId {
        self.added += 1;
        let id = (since, self.added);
        for range in &ranges {
            insert(&mut self.index, range, id);
        }
        self.idle.insert(id, (watch, ranges));
        id
    }

    /// Wakes the watches that wait for this key.
    pub(super) fn wake(&mut self, key: &[u8]) {
        while let Some(id) = find(&self.index, key) {
            self.wake_watch(id);
        }
    }

    /// Wakes the watches in the order of their arrival, and stops at the first one whose arrival
    /// timestamp does not satisfy `is_due`. The caller must therefore make sure that if `is_due`
    /// holds for one timestamp, it also holds for all earlier ones.
    pub(super) fn wake_oldest(&mut self, is_due: impl Fn(Instant) -> bool) {
        while let Some(id) = self.idle.keys().next().filter(|(since, _)| is_due(*since)) {
            self.wake_watch(*id);
        }
    }

    pub(super) fn take_woken(&mut self) -> Option<T> {
        self.woken.pop_front()
    }

    /// Wakes a watch, unless it is woken already.
    pub(super) fn wake_watch(&mut self, id: WatchId) {
        let Some((watch, ranges)) = self.idle.remove(&id) else { return };
        for range in &ranges {
            remove(&mut self.index, range, id);
        }
        self.woken.push_back(watch);
    }
}

/// An interval tree: an AVL tree of ranges, in the order of their first keys.
type Subtree = Option<Box<Node>>;

struct Node {
    range: KeyRange,
    watch: WatchId,
    /// The left and the right subtree.
    children: [Subtree; 2],
    height: u8,
    /// The range with the highest end in this subtree.
    last_ending: KeyRange,
}

impl Node {
    fn order_of(&self, range: &KeyRange, watch: WatchId) -> Ordering {
        (&range.from, watch).cmp(&(&self.range.from, self.watch))
    }

    /// Computes the fields that depend on the children.
    fn update(&mut self) {
        self.height = 1 + height(&self.children[0]).max(height(&self.children[1]));
        let ranges = self.children.iter().flatten().map(|child| &child.last_ending);
        let last =
            ranges.chain([&self.range]).max_by_key(|range| (range.until.is_none(), &range.until));
        self.last_ending = last.expect("the node has a range").clone();
    }

    /// Moves the child on this side to the place of the node.
    fn rotate(self: &mut Box<Node>, side: usize) {
        let mut child = self.children[side].take().expect("the higher side has a node");
        self.children[side] = child.children[1 - side].take();
        self.update();
        std::mem::swap(self, &mut child);
        self.children[1 - side] = Some(child);
        self.update();
    }

    /// Restores the invariants after a subtree has gained or lost a node.
    fn rebalance(self: &mut Box<Node>) {
        let [left, right] = self.children.each_ref().map(height);
        let side = usize::from(right > left);
        let is_uneven = left.abs_diff(right) > 1;
        let Some(child) = self.children[side].as_mut().filter(|_| is_uneven) else {
            return self.update();
        };
        if height(&child.children[1 - side]) > height(&child.children[side]) {
            child.rotate(1 - side);
        }
        self.rotate(side);
    }
}

fn height(tree: &Subtree) -> u8 {
    tree.as_ref().map_or(0, |node| node.height)
}

fn insert(tree: &mut Subtree, range: &KeyRange, watch: WatchId) {
    let Some(node) = tree else {
        let last_ending = range.clone();
        let range = range.clone();
        *tree =
            Some(Box::new(Node { range, watch, children: [None, None], height: 1, last_ending }));
        return;
    };
    let side = usize::from(node.order_of(range, watch).is_gt());
    insert(&mut node.children[side], range, watch);
    node.rebalance();
}

fn remove(tree: &mut Subtree, range: &KeyRange, watch: WatchId) {
    let Some(node) = tree else { return };
    let order = node.order_of(range, watch);
    if order.is_ne() {
        remove(&mut node.children[usize::from(order.is_gt())], range, watch);
    } else if let Some(next) = take_first(&mut node.children[1]) {
        node.range = next.range;
        node.watch = next.watch;
    } else {
        *tree = node.children[0].take();
        return;
    }
    node.rebalance();
}

fn take_first(tree: &mut Subtree) -> Subtree {
    let node = tree.as_mut()?;
    if let Some(first) = take_first(&mut node.children[0]) {
        node.rebalance();
        return Some(first);
    }
    let rest = node.children[1].take();
    std::mem::replace(tree, rest)
}

/// Finds any watch with a range that contains the key.
fn find(mut tree: &Subtree, key: &[u8]) -> Option<WatchId> {
    while let Some(node) = tree {
        if node.range.contains(key) {
            return Some(node.watch);
        }
        // If some range in the left subtree ends after the key, we need to search only there.
        // Either that range contains the key, or it begins after the key, and then so do all ranges
        // in the right subtree.
        let [left, right] = &node.children;
        let ends_later = left.as_ref().is_some_and(|left| left.last_ending.is_before_end(key));
        tree = if ends_later { left } else { right };
    }
    None
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl<T> Watches<T> {
        pub(in crate::serve) fn all(&self) -> impl Iterator<Item = &T> {
            self.idle.values().map(|(watch, _)| watch).chain(&self.woken)
        }
    }

    fn count_nodes(tree: &Subtree) -> usize {
        tree.as_ref().map_or(0, |node| 1 + node.children.iter().map(count_nodes).sum::<usize>())
    }

    /// The number of watches is not checked here, because the type that owns them limits it.
    impl<T> Invariants for Watches<T> {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Watches {
                counted: idle, index, woken;
                fixed: added;
            });
            let ranges = idle.values().map(|(_, ranges)| ranges.len()).sum();
            inspection.recounted("the number of watched ranges", count_nodes(index), ranges);
            inspection.at_most("woken watches", woken.len(), *added as usize);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::random::Random;

    fn take_all(watches: &mut Watches<u64>) -> Vec<u64> {
        let mut woken: Vec<u64> = std::iter::from_fn(|| watches.take_woken()).collect();
        woken.sort_unstable();
        woken
    }

    #[test]
    fn key_wakes_the_same_watches_as_a_linear_scan() {
        let mut random = Random::new(1);
        let mut watches = Watches::default();
        let mut all = Vec::new();
        for number in 0..3_000 {
            let mut range = || {
                let from = random.below(200) as u8;
                let until =
                    (random.below(50) > 0).then(|| vec![from + random.below(9) as u8].into());
                KeyRange { from: vec![from].into(), until }
            };
            let ranges = vec![range(), range()];
            watches.add(number, Instant(random.below(9)), ranges.clone());
            all.push((number, ranges));
            if number % 8 == 0 {
                let key = [random.below(210) as u8];
                watches.wake(&key);
                let matching = all
                    .extract_if(.., |(_, ranges)| ranges.iter().any(|range| range.contains(&key)));
                assert_eq!(
                    take_all(&mut watches),
                    matching.map(|(watch, _)| watch).collect::<Vec<_>>()
                );
            }
        }
        watches.wake_oldest(|_| true);
        assert_eq!(take_all(&mut watches).len(), all.len());
        assert!(watches.index.is_none());
    }

    #[test]
    fn index_stays_shallow_if_keys_arrive_in_order() {
        let mut watches = Watches::default();
        for number in 0..4_096_u64 {
            watches.add(number, Instant(number), vec![KeyRange::single(number.to_be_bytes())]);
        }
        assert!(height(&watches.index) <= 13);
        watches.wake_oldest(|since| since < Instant(4_090));
        assert_eq!(take_all(&mut watches).len(), 4_090);
        assert_eq!(height(&watches.index), 3);
    }
}
