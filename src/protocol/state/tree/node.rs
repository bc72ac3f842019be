//! The nodes of the tree: changes and digests.
//!
//! A node's digest is stored in its slot. So a branch can be hashed without loading its children.

use super::path::{Prefix, Step, Steps, common_nibbles};
use super::value::TreeValue;
use quorate_core::Frozen;
use quorate_core::types::{Digest, Seq};
use smallvec::SmallVec;
use std::cmp::Ordering;
use std::hint::black_box;
use std::mem;
use std::sync::{Arc, OnceLock};

/// A value and its stamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The sequence number that last wrote the value.
    pub changed: Seq,
    pub value: TreeValue,
}

impl Entry {
    pub fn new(value: impl Into<TreeValue>, changed: Seq) -> Entry {
        Entry { changed, value: value.into() }
    }
}

/// The key of a leaf. Short keys are stored in the leaf, which avoids a pointer.
pub(super) type Key = SmallVec<[u8; 24]>;

#[derive(Clone, Debug)]
pub(super) struct Leaf {
    /// The complete key, so a leaf does not depend on its position.
    pub(super) key: Key,
    pub(super) entry: Entry,
}

#[derive(Clone, Debug)]
pub(super) enum Node {
    Leaf(Arc<Leaf>),
    Branch(Arc<Branch>),
}

/// A slot of a branch: a node and its digest, if it is up to date.
#[derive(Clone, Debug)]
pub(super) struct Slot {
    pub(super) node: Node,
    pub(super) digest: OnceLock<Digest>,
}

/// A branch. The keys below it share the path to the branch and then the prefix.
#[derive(Debug, Default)]
pub(super) struct Branch {
    /// The latest change of any key below, including removals.
    pub(super) changed: Seq,
    pub(super) prefix: Prefix,
    pub(super) steps: Steps,
    /// One slot for each step, in the same order.
    pub(super) slots: Vec<Slot>,
    /// The number of leaves below. It follows from the slots, so no digest covers it.
    pub(super) leaves: u32,
}

/// Counts the branches that an access passes (WK-1).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Walk {
    /// The sequence number of the access, if it is a change.
    pub(crate) seq: Seq,
    pub(crate) branches: u64,
    /// How many of the passed branches last changed before `seq`.
    pub(crate) stale_branches: u64,
}

impl Walk {
    /// Counts a branch whose slots differ in the nibble at `depth`, unless that is in the first
    /// byte.
    pub(super) fn pass(&mut self, branch: &Branch, depth: usize) {
        if depth >= 2 {
            self.branches += 1;
            self.stale_branches += u64::from(branch.changed < self.seq);
        }
    }
}

const LEAF_TAG: Frozen<&[u8]> = b"quorate tree leaf";
const BRANCH_TAG: Frozen<&[u8]> = b"quorate tree branch";

/// The digest of a leaf.
pub(super) fn leaf_digest(key: &[u8], changed: Seq, value: Digest) -> Digest {
    let changed = changed.0.to_le_bytes();
    let length = (key.len() as u64).to_le_bytes();
    Digest::of_parts(&[LEAF_TAG, &changed, &length, key, &value.0])
}

/// The digest of a branch.
pub(super) fn branch_digest(
    changed: Seq,
    prefix: &Prefix,
    steps: Steps,
    slots: impl Iterator<Item = Digest>,
) -> Digest {
    let mut bytes = Vec::with_capacity(BRANCH_TAG.len() + 20 + prefix.len() + 32 * steps.len());
    bytes.extend_from_slice(BRANCH_TAG);
    bytes.extend_from_slice(&changed.0.to_le_bytes());
    bytes.extend_from_slice(&(prefix.len() as u64).to_le_bytes());
    bytes.extend_from_slice(prefix.nibbles());
    bytes.extend_from_slice(&steps.bits().to_le_bytes());
    for digest in slots {
        bytes.extend_from_slice(&digest.0);
    }
    Digest::of(&bytes)
}

impl Leaf {
    fn new(key: &[u8], entry: Entry) -> Arc<Leaf> {
        Arc::new(Leaf { key: key.into(), entry })
    }

    pub(super) fn digest(&self) -> Digest {
        leaf_digest(&self.key, self.entry.changed, self.entry.value.digest())
    }
}

impl Node {
    pub(super) fn is_leaf(&self) -> bool {
        matches!(self, Node::Leaf(_))
    }

    /// The latest change at or below this node.
    pub(super) fn changed(&self) -> Seq {
        match self {
            Node::Leaf(leaf) => leaf.entry.changed,
            Node::Branch(branch) => branch.changed,
        }
    }

    fn leaves(&self) -> u32 {
        match self {
            Node::Leaf(_) => 1,
            Node::Branch(branch) => branch.leaves,
        }
    }

    /// The number of references to the node.
    fn reference_count(&self) -> usize {
        match self {
            Node::Leaf(leaf) => Arc::strong_count(leaf),
            Node::Branch(branch) => Arc::strong_count(branch),
        }
    }

    /// Whether the key belongs at or below this node. They agree up to `depth`.
    fn is_on_path_of(&self, key: &[u8], depth: usize) -> bool {
        match self {
            Node::Leaf(leaf) => *leaf.key == *key,
            Node::Branch(branch) => branch.prefix.order(key, depth).is_eq(),
        }
    }
}

impl Slot {
    /// A slot without a digest yet.
    pub(super) fn new(node: Node) -> Slot {
        Slot { node, digest: OnceLock::new() }
    }

    /// A slot with a known digest.
    pub(super) fn with_digest(node: Node, digest: Digest) -> Slot {
        Slot { node, digest: digest.into() }
    }

    /// The digest. The caller has computed the digests of the tree.
    pub(super) fn known_digest(&self) -> Digest {
        *self.digest.get().expect("callers compute the digests first")
    }

    /// Replaces the node by a branch that holds it and a new leaf.
    ///
    /// The keys agree up to `depth`, and differ later.
    fn split_with_leaf(&mut self, key: &[u8], depth: usize, entry: Entry) {
        let before = self.node.changed();
        let common = match &self.node {
            Node::Leaf(leaf) => common_nibbles(&leaf.key, key, depth),
            Node::Branch(branch) => branch.prefix.common(key, depth),
        };
        let mut branch_above = Branch {
            changed: before.max(entry.changed),
            prefix: Prefix::of(key, depth, common),
            steps: Steps::default(),
            slots: Vec::new(),
            leaves: self.node.leaves() + 1,
        };
        let leaf = Leaf::new(key, entry);
        let mut old = mem::replace(self, Slot::new(Node::Leaf(leaf.clone())));
        let step = old.push_down(depth, common);
        branch_above.insert(step, old);
        branch_above.insert(Step::after(key, depth + common), Slot::new(Node::Leaf(leaf)));
        self.node = Node::Branch(Arc::new(branch_above));
    }

    /// Moves the node below a new branch that takes the next `common` nibbles. Returns its step
    /// there.
    fn push_down(&mut self, depth: usize, common: usize) -> Step {
        match &mut self.node {
            Node::Leaf(leaf) => Step::after(&leaf.key, depth + common),
            Node::Branch(branch) => {
                let (step, rest) = branch.prefix.split_below(common);
                Arc::make_mut(branch).prefix = rest;
                self.digest.take();
                step
            }
        }
    }

    /// Moves the node to the place of its parent, which has no other slots left.
    fn pull_up(mut self, parent: &Prefix, step: Step) -> Slot {
        if let Node::Branch(branch) = &mut self.node {
            Arc::make_mut(branch).prefix = parent.join(step, &branch.prefix);
            self.digest.take();
        }
        self
    }
}

impl Clone for Branch {
    fn clone(&self) -> Branch {
        self.load_reference_counts();
        Branch { prefix: self.prefix.clone(), slots: self.slots.clone(), ..*self }
    }
}

/// A tree can be deeper than the stack, so this does not recurse.
impl Drop for Branch {
    fn drop(&mut self) {
        self.load_reference_counts();
        let mut slots = mem::take(&mut self.slots);
        while let Some(slot) = slots.pop() {
            if let Node::Branch(child) = slot.node
                && let Some(mut child) = Arc::into_inner(child)
            {
                child.load_reference_counts();
                slots.append(&mut child.slots);
            }
        }
    }
}

impl Branch {
    pub(super) fn new(changed: Seq, prefix: Prefix, steps: Steps, slots: Vec<Slot>) -> Branch {
        let leaves = slots.iter().map(|slot| slot.node.leaves()).sum();
        Branch { changed, prefix, steps, slots, leaves }
    }

    /// The index of the slot for a step.
    pub(super) fn index(&self, step: Step) -> Option<usize> {
        self.steps.contains(step).then(|| self.steps.rank(step))
    }

    /// The slot for a step.
    pub(super) fn slot(&self, step: Step) -> Option<&Slot> {
        self.index(step).map(|index| &self.slots[index])
    }

    fn insert(&mut self, step: Step, slot: Slot) {
        // Most branches never grow again, so reserve no extra capacity.
        self.slots.reserve_exact(1);
        self.slots.insert(self.steps.rank(step), slot);
        self.steps.insert(step);
    }

    fn take(&mut self, step: Step) -> Slot {
        let slot = self.slots.remove(self.steps.rank(step));
        self.steps.remove(step);
        slot
    }

    /// Loads the reference counts of all children before they change.
    ///
    /// The nodes are scattered in memory. Reads overlap, but successive updates wait for each
    /// other.
    fn load_reference_counts(&self) {
        for slot in &self.slots {
            black_box(slot.node.reference_count());
        }
    }

    fn stamp(&mut self, changed: Seq) {
        self.changed = self.changed.max(changed);
    }

    pub(super) fn get(&self, key: &[u8], walk: &mut Walk) -> Option<&Entry> {
        let mut branch = self;
        let mut depth = 0;
        loop {
            walk.pass(branch, depth);
            match &branch.slot(Step::after(key, depth))?.node {
                Node::Leaf(leaf) => return (*leaf.key == *key).then_some(&leaf.entry),
                Node::Branch(child) if child.prefix.order(key, depth + 1).is_eq() => {
                    depth += 1 + child.prefix.len();
                    branch = child;
                }
                Node::Branch(_) => return None,
            }
        }
    }

    /// The number of keys below the root that sort before this one.
    pub(super) fn rank(&self, key: &[u8], walk: &mut Walk) -> u32 {
        let mut branch = self;
        let mut depth = 0;
        let mut rank = 0;
        loop {
            walk.pass(branch, depth);
            let step = Step::after(key, depth);
            let before = &branch.slots[..branch.steps.rank(step)];
            rank += before.iter().map(|slot| slot.node.leaves()).sum::<u32>();
            match branch.slot(step).map(|slot| &slot.node) {
                None => return rank,
                Some(Node::Leaf(leaf)) => return rank + u32::from(*leaf.key < *key),
                Some(Node::Branch(child)) => match child.prefix.order(key, depth + 1) {
                    Ordering::Less => return rank + child.leaves,
                    Ordering::Greater => return rank,
                    Ordering::Equal => {
                        depth += 1 + child.prefix.len();
                        branch = child;
                    }
                },
            }
        }
    }

    /// The leaf below the root that has this [`rank`](Branch::rank).
    pub(super) fn select(&self, mut rank: u32, walk: &mut Walk) -> Option<&Leaf> {
        let mut slots = self.slots.iter();
        let mut depth = 0;
        loop {
            match &slots.next()?.node {
                node if rank >= node.leaves() => rank -= node.leaves(),
                Node::Leaf(leaf) => return Some(leaf),
                Node::Branch(child) => {
                    depth += 1 + child.prefix.len();
                    walk.pass(child, depth);
                    slots = child.slots.iter();
                }
            }
        }
    }

    /// Sets an entry below the root, and returns the previous one.
    pub(super) fn put(&mut self, key: &[u8], entry: Entry, walk: &mut Walk) -> Option<Entry> {
        let is_new = self.get(key, &mut Walk::default()).is_none();
        let mut branch = self;
        let mut depth = 0;
        loop {
            walk.pass(branch, depth);
            branch.stamp(entry.changed);
            branch.leaves += u32::from(is_new);
            let step = Step::after(key, depth);
            let Some(index) = branch.index(step) else {
                branch.insert(step, Slot::new(Node::Leaf(Leaf::new(key, entry))));
                return None;
            };
            let slot = &mut branch.slots[index];
            depth += 1;
            if !slot.node.is_on_path_of(key, depth) {
                slot.split_with_leaf(key, depth, entry);
                return None;
            }
            slot.digest.take();
            match &mut slot.node {
                Node::Leaf(leaf) => {
                    return Some(mem::replace(&mut Arc::make_mut(leaf).entry, entry));
                }
                Node::Branch(child) => {
                    depth += child.prefix.len();
                    branch = Arc::make_mut(child);
                }
            }
        }
    }

    /// Removes an existing entry below the root. A branch left with one slot is replaced by its
    /// content.
    pub(super) fn remove(&mut self, key: &[u8], changed: Seq) -> Entry {
        let mut branch = self;
        let mut depth = 0;
        loop {
            branch.stamp(changed);
            branch.leaves -= 1;
            let step = Step::after(key, depth);
            let index = branch.index(step).expect("the key exists");
            let Node::Branch(child) = &branch.slots[index].node else {
                return branch.take(step).into_entry();
            };
            depth += 1 + child.prefix.len();
            let step = Step::after(key, depth);
            if child.is_pair_with_leaf(step) {
                let (removed, left) = branch.branch_mut(index).split_pair(step);
                branch.slots[index] = left;
                return removed.into_entry();
            }
            branch = branch.branch_mut(index);
        }
    }

    /// The branch in a slot, for a change.
    fn branch_mut(&mut self, index: usize) -> &mut Branch {
        let slot = &mut self.slots[index];
        slot.digest.take();
        match &mut slot.node {
            Node::Branch(branch) => Arc::make_mut(branch),
            Node::Leaf(_) => unreachable!("callers pass the index of a branch"),
        }
    }

    /// Whether the branch has two slots, and a leaf in the slot for this step.
    fn is_pair_with_leaf(&self, step: Step) -> bool {
        let is_leaf = self.slot(step).is_some_and(|slot| matches!(slot.node, Node::Leaf(_)));
        self.slots.len() == 2 && is_leaf
    }

    /// Splits a branch with two slots into the one for this step and the other one.
    fn split_pair(&mut self, step: Step) -> (Slot, Slot) {
        let removed = self.take(step);
        let other = self.steps.take_first().expect("one of two slots remains");
        let left = self.slots.pop().expect("one of two slots remains");
        (removed, left.pull_up(&self.prefix, other))
    }

    /// Computes all missing digests below, children first, and returns the digest of this branch.
    pub(super) fn compute_digest(&self) -> Digest {
        let mut branches = Vec::new();
        let mut leaves = Vec::with_capacity(LEAVES_PER_GROUP);
        self.collect_unhashed(&mut branches, &mut leaves);
        let mut next = 0;
        while let Some((_, branch)) = branches.get(next) {
            branch.collect_unhashed(&mut branches, &mut leaves);
            next += 1;
        }
        hash_leaves(&mut leaves);
        for (slot, branch) in branches.iter().rev() {
            slot.digest.get_or_init(|| branch.hash());
        }
        self.hash()
    }

    /// Collects the branches without a digest, and hashes the leaves without one in groups.
    fn collect_unhashed<'a>(
        &'a self,
        branches: &mut Vec<(&'a Slot, &'a Branch)>,
        leaves: &mut Vec<(&'a Slot, &'a Leaf)>,
    ) {
        for slot in self.slots.iter().filter(|slot| slot.digest.get().is_none()) {
            match &slot.node {
                Node::Branch(branch) => branches.push((slot, branch)),
                Node::Leaf(leaf) => leaves.push((slot, leaf)),
            }
            if leaves.len() == LEAVES_PER_GROUP {
                hash_leaves(leaves);
            }
        }
    }

    /// The digest of a branch whose slots have digests.
    pub(super) fn hash(&self) -> Digest {
        let digests = self.slots.iter().map(Slot::known_digest);
        branch_digest(self.changed, &self.prefix, self.steps, digests)
    }
}

/// Leaves that are loaded before they are hashed.
const LEAVES_PER_GROUP: usize = 64;

/// Hashes the leaves in these slots.
///
/// The leaves are scattered in memory. Loading many at once saves most of the waiting time.
fn hash_leaves(leaves: &mut Vec<(&Slot, &Leaf)>) {
    for (_, leaf) in leaves.iter() {
        let (_, value) = leaf.entry.value.parts();
        black_box((leaf.key.first().copied(), value.first().copied(), value.last().copied()));
    }
    for (slot, leaf) in leaves.drain(..) {
        slot.digest.get_or_init(|| leaf.digest());
    }
}

impl Slot {
    /// The entry of the removed leaf in this slot.
    fn into_entry(self) -> Entry {
        match self.node {
            Node::Leaf(leaf) => leaf.entry.clone(),
            Node::Branch(_) => unreachable!("only leaves are removed"),
        }
    }
}
