//! The differences between two trees. Shared subtrees are skipped.
//!
//! Removals leave no entry, but they change the stamps of branches. So a difference is also
//! reported for a stamp that does not follow from the entries below.

use super::node::{Branch, Node, Slot};
use super::path::{Step, nibble, nibbles};
use super::{Entry, Tree};
use quorate_core::types::Seq;
use std::iter;

/// The approximate memory of a leaf, and of its share of the branches above it.
const NODE_BYTES: usize = 300;

/// A difference between two trees.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TreeDifference<'a> {
    /// The entry is new or has changed.
    Put(&'a [u8], &'a Entry),
    /// The entry was removed.
    Remove(&'a [u8]),
    /// The stamp of a branch has changed. The nibbles are its path. The stamp is none if the
    /// branch is gone, or if its stamp now follows from its entries.
    Stamp(Box<[u8]>, Option<Seq>),
}

/// An iterator over the differences. Each key and each branch occurs once.
pub struct TreeDifferences<'a> {
    /// The pairs still to compare, the next one last.
    open: Vec<Pair<'a>>,
    /// The difference in the stamp of the last branch, which is returned first.
    stamp_change: Option<TreeDifference<'a>>,
}

/// The nodes of both trees at the same position. At least one exists.
#[derive(Clone, Copy)]
struct Pair<'a> {
    /// The number of nibbles before the position.
    depth: usize,
    before: Option<Side<'a>>,
    after: Option<Side<'a>>,
}

/// A node of one tree. The first `skipped` nibbles of its prefix are above the position.
#[derive(Clone, Copy)]
struct Side<'a> {
    node: &'a Node,
    slot: Option<&'a Slot>,
    skipped: usize,
}

impl Tree {
    /// The changes from `before` to this tree, in the order of keys.
    pub fn changes_since<'a>(&'a self, before: &'a Tree) -> TreeDifferences<'a> {
        self.digest();
        before.digest();
        let mut changes = TreeDifferences { open: Vec::new(), stamp_change: None };
        if self.digest() != before.digest() {
            changes.compare_branches(0, &before.root, &self.root);
        }
        changes
    }

    /// Estimates the memory of this tree's entries that a later tree has replaced or removed.
    pub fn bytes_changed_in(&self, later: &Tree) -> u64 {
        let bytes = |change| match change {
            TreeDifference::Put(key, entry) => NODE_BYTES + key.len() + entry.value.len(),
            TreeDifference::Remove(_) | TreeDifference::Stamp(..) => 0,
        };
        self.changes_since(later).map(|change| bytes(change) as u64).sum()
    }
}

impl<'a> Side<'a> {
    fn of(slot: &'a Slot) -> Side<'a> {
        Side { node: &slot.node, slot: Some(slot), skipped: 0 }
    }

    /// The steps that all keys below the node share from the position on. For a leaf, those of its
    /// whole key.
    fn steps(self, depth: usize) -> impl Iterator<Item = Step> + 'a {
        let (prefix, key): (&[u8], Option<&[u8]>) = match self.node {
            Node::Branch(branch) => (&branch.prefix.nibbles()[self.skipped..], None),
            Node::Leaf(leaf) => (&[], Some(&leaf.key)),
        };
        let ends = key.into_iter().flat_map(move |key| {
            let rest = (depth..nibbles(key)).map(|index| Step::nibble(nibble(key, index)));
            rest.chain(iter::once(Step::END))
        });
        prefix.iter().map(|nibble| Step::nibble(*nibble)).chain(ends)
    }

    /// The same node, seen from a position further down.
    fn skip(self, steps: usize) -> Side<'a> {
        Side { slot: None, skipped: self.skipped + steps, ..self }
    }

    fn is_same(self, other: Side) -> bool {
        match (self.slot, other.slot) {
            (Some(slot), Some(other)) => slot.known_digest() == other.known_digest(),
            _ => false,
        }
    }
}

impl Branch {
    /// The stamp, if it does not follow from the content.
    pub(super) fn own_stamp(&self) -> Option<Seq> {
        Some(self.changed).filter(|changed| *changed > self.latest_change_below())
    }

    /// The latest stamp of the slots.
    pub(super) fn latest_change_below(&self) -> Seq {
        self.slots.iter().map(|slot| slot.node.changed()).max().unwrap_or_default()
    }

    /// The first `depth` nibbles of all keys below the branch.
    fn path_nibbles(&self, depth: usize) -> Box<[u8]> {
        let mut branch = self;
        loop {
            match branch.slots.first().map(|slot| &slot.node) {
                None => return Box::default(),
                Some(Node::Branch(below)) => branch = below,
                Some(Node::Leaf(leaf)) => {
                    return (0..depth).map(|index| nibble(&leaf.key, index)).collect();
                }
            }
        }
    }
}

impl<'a> TreeDifferences<'a> {
    /// Compares the stamps of two branches at the same position, and adds their slots to the
    /// queue.
    fn compare_branches(&mut self, depth: usize, before: &'a Branch, after: &'a Branch) {
        let stamp = after.own_stamp();
        if stamp != before.own_stamp() {
            // Either branch may be an empty root.
            self.stamp_change = Some(TreeDifference::Stamp(after.path_nibbles(depth), stamp));
        }
        for step in Step::all().rev() {
            let before = before.slot(step);
            let after = after.slot(step);
            let before = before.map(Side::of);
            let after = after.map(Side::of);
            self.push(Pair { depth: depth + 1, before, after });
        }
    }

    fn push(&mut self, pair: Pair<'a>) {
        let is_same = match (pair.before, pair.after) {
            (None, None) => true,
            (Some(before), Some(after)) => before.is_same(after),
            _ => false,
        };
        if !is_same {
            self.open.push(pair);
        }
    }

    fn compare(&mut self, pair: Pair<'a>) -> Option<TreeDifference<'a>> {
        match (pair.before, pair.after) {
            (None, None) => None,
            (Some(side), None) | (None, Some(side)) => {
                self.compare_with_missing(pair.depth, side, pair.after.is_some())
            }
            (Some(before), Some(after)) => self.compare_both(pair.depth, before, after),
        }
    }

    /// Reports a subtree that exists in only one of the trees.
    fn compare_with_missing(
        &mut self,
        depth: usize,
        side: Side<'a>,
        is_added: bool,
    ) -> Option<TreeDifference<'a>> {
        let branch = match side.node {
            Node::Leaf(leaf) if is_added => {
                return Some(TreeDifference::Put(&leaf.key, &leaf.entry));
            }
            Node::Leaf(leaf) => return Some(TreeDifference::Remove(&leaf.key)),
            Node::Branch(branch) => branch,
        };
        let depth = depth + branch.prefix.len() - side.skipped;
        for slot in branch.slots.iter().rev() {
            let slot = Some(Side::of(slot));
            let (before, after) = if is_added { (None, slot) } else { (slot, None) };
            self.push(Pair { depth: depth + 1, before, after });
        }
        let stamp = branch.own_stamp()?;
        Some(TreeDifference::Stamp(branch.path_nibbles(depth), Some(stamp).filter(|_| is_added)))
    }

    fn compare_both(
        &mut self,
        depth: usize,
        before: Side<'a>,
        after: Side<'a>,
    ) -> Option<TreeDifference<'a>> {
        let mut steps = before.steps(depth);
        let mut others = after.steps(depth);
        let mut common = 0;
        loop {
            match (steps.next(), others.next()) {
                (Some(step), Some(other)) if step == other => common += 1,
                (Some(step), Some(other)) => {
                    // The keys differ here. Report them in order.
                    let removed = Pair { depth, before: Some(before), after: None };
                    let added = Pair { depth, before: None, after: Some(after) };
                    let (first, second) =
                        if step < other { (removed, added) } else { (added, removed) };
                    self.push(second);
                    self.push(first);
                    return None;
                }
                (None, None) => return self.compare_ends(depth + common, before, after),
                (None, Some(step)) => {
                    let descendant = after.skip(common + 1);
                    return self.compare_below(depth + common, before, step, descendant, false);
                }
                (Some(step), None) => {
                    let descendant = before.skip(common + 1);
                    return self.compare_below(depth + common, after, step, descendant, true);
                }
            }
        }
    }

    /// Compares two nodes with the same keys: two branches, or two leaves.
    fn compare_ends(
        &mut self,
        depth: usize,
        before: Side<'a>,
        after: Side<'a>,
    ) -> Option<TreeDifference<'a>> {
        match (before.node, after.node) {
            (Node::Leaf(before), Node::Leaf(after)) => (before.entry != after.entry)
                .then_some(TreeDifference::Put(&after.key, &after.entry)),
            (Node::Branch(before), Node::Branch(after)) => {
                self.compare_branches(depth, before, after);
                self.stamp_change.take()
            }
            _ => unreachable!("only leaves end with the end of a key"),
        }
    }

    /// Compares a branch with a node of the other tree that belongs into one of its slots.
    fn compare_below(
        &mut self,
        depth: usize,
        side: Side<'a>,
        at: Step,
        descendant: Side<'a>,
        is_added: bool,
    ) -> Option<TreeDifference<'a>> {
        let Node::Branch(branch) = side.node else { unreachable!("leaves have no slots") };
        for step in Step::all().rev() {
            let own = branch.slot(step).map(Side::of);
            let other = Some(descendant).filter(|_| step == at);
            let (before, after) = if is_added { (other, own) } else { (own, other) };
            self.push(Pair { depth: depth + 1, before, after });
        }
        let stamp = branch.own_stamp()?;
        Some(TreeDifference::Stamp(branch.path_nibbles(depth), Some(stamp).filter(|_| is_added)))
    }
}

impl<'a> Iterator for TreeDifferences<'a> {
    type Item = TreeDifference<'a>;

    fn next(&mut self) -> Option<TreeDifference<'a>> {
        if let Some(stamp_change) = self.stamp_change.take() {
            return Some(stamp_change);
        }
        loop {
            let pair = self.open.pop()?;
            if let Some(change) = self.compare(pair) {
                return Some(change);
            }
        }
    }
}
