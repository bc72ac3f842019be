//! Rebuilds trees from stored entries and stamps.

use super::node::{Branch, Leaf, Node, Slot, Walk};
use super::path::{MAX_KEY_BYTES, Prefix, Step, Steps, common_nibbles, nibble};
use super::{Entry, Tree};
use quorate_core::types::Seq;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The stamps of branches that do not follow from their content, by the nibbles of their path.
pub type Stamps = BTreeMap<Box<[u8]>, Seq>;

/// Why entries do not form a tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidEntries {
    /// The keys are unsorted or repeated.
    #[error("the keys are unsorted or repeated")]
    Unsorted,
    /// A key exceeds [`MAX_KEY_BYTES`].
    #[error("a key exceeds the maximum length")]
    TooLong,
}

/// A branch that may receive more slots.
struct OpenBranch {
    /// The number of nibbles before its slots.
    depth: usize,
    steps: Steps,
    slots: Vec<Slot>,
}

/// Builds a tree from sorted entries. It hashes nothing, so that several threads can share the
/// hashing afterwards.
struct Builder<'a> {
    stamps: &'a Stamps,
    /// The branches on the path to the last entry, the root first.
    open: Vec<OpenBranch>,
    last: Option<Arc<Leaf>>,
}

impl Tree {
    /// Builds a tree from sorted entries and the stamps of branches.
    pub fn rebuild(
        entries: impl IntoIterator<Item = (Box<[u8]>, Entry)>,
        stamps: &Stamps,
    ) -> Result<Tree, InvalidEntries> {
        let root = OpenBranch { depth: 0, steps: Steps::default(), slots: Vec::new() };
        let mut builder = Builder { stamps, open: vec![root], last: None };
        for (key, entry) in entries {
            builder.add(Leaf { key: key[..].into(), entry })?;
        }
        Ok(builder.finish())
    }

    /// Applies changes of entries and stamps to this tree, and returns the result.
    ///
    /// An entry of none removes its key. `stamped` lists the branches whose stamps may have
    /// changed. The trees share all unchanged nodes.
    pub fn with_changes<'a>(
        &self,
        entries: impl IntoIterator<Item = (Box<[u8]>, Option<Entry>)>,
        stamps: &Stamps,
        stamped: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<Tree, InvalidEntries> {
        let mut tree = self.clone();
        tree.digest();
        for (key, entry) in entries {
            if key.len() > MAX_KEY_BYTES {
                return Err(InvalidEntries::TooLong);
            }
            match entry {
                Some(entry) => drop(tree.put_counting(&key, entry, &mut Walk::default())),
                None => drop(tree.remove(&key, Seq::GENESIS)),
            }
        }
        tree.digest.take();
        let root = Arc::make_mut(&mut tree.root);
        for nibbles in stamped {
            root.clear_digests(nibbles);
        }
        root.update_stamps(stamps);
        Ok(tree)
    }
}

impl Builder<'_> {
    fn add(&mut self, leaf: Leaf) -> Result<(), InvalidEntries> {
        if leaf.key.len() > MAX_KEY_BYTES {
            return Err(InvalidEntries::TooLong);
        }
        let leaf = Arc::new(leaf);
        if let Some(last) = self.last.replace(leaf.clone()) {
            if last.key >= leaf.key {
                return Err(InvalidEntries::Unsorted);
            }
            self.complete_up_to(&last, common_nibbles(&last.key, &leaf.key, 0));
        }
        Ok(())
    }

    /// Adds a leaf to the tree, and completes the branches that cannot receive more slots. The
    /// next key shares `common` nibbles with it.
    fn complete_up_to(&mut self, leaf: &Arc<Leaf>, common: usize) {
        let mut slot = Slot::new(Node::Leaf(leaf.clone()));
        while let Some(open) = self.open.pop_if(|open| open.depth > common) {
            let above = self.open.last().map_or(0, |above| above.depth).max(common);
            // The branch begins one step after the end of its parent.
            slot = self.complete(open, leaf, slot, above + 1);
        }
        if self.open.last().is_some_and(|open| open.depth < common) {
            self.open.push(OpenBranch {
                depth: common,
                steps: Steps::default(),
                slots: Vec::new(),
            });
        }
        let open = self.open.last_mut().expect("the root is completed last");
        open.push(leaf, slot);
    }

    /// Completes a branch with its last slot. Its prefix starts at `begin`.
    fn complete(&self, mut open: OpenBranch, leaf: &Leaf, slot: Slot, begin: usize) -> Slot {
        open.push(leaf, slot);
        let prefix = Prefix::of(&leaf.key, begin, open.depth - begin);
        let nibbles = || (0..open.depth).map(|index| nibble(&leaf.key, index)).collect();
        let branch = self.branch(open.steps, open.slots, prefix, nibbles);
        Slot::new(Node::Branch(Arc::new(branch)))
    }

    fn branch(
        &self,
        steps: Steps,
        slots: Vec<Slot>,
        prefix: Prefix,
        nibbles: impl Fn() -> Box<[u8]>,
    ) -> Branch {
        let mut branch = Branch::new(Seq::GENESIS, prefix, steps, slots);
        let own = if self.stamps.is_empty() { None } else { self.stamps.get(&nibbles()) };
        branch.changed = own.copied().unwrap_or_else(|| branch.latest_change_below());
        branch.slots.shrink_to_fit();
        branch
    }

    fn finish(mut self) -> Tree {
        if let Some(last) = self.last.take() {
            self.complete_up_to(&last, 0);
        }
        let root = self.open.pop().expect("the root is completed last");
        let root = self.branch(root.steps, root.slots, Prefix::default(), Box::default);
        Tree { root: Arc::new(root), digest: Default::default() }
    }
}

impl OpenBranch {
    /// Adds the last slot, which contains the leaf.
    fn push(&mut self, leaf: &Leaf, slot: Slot) {
        self.steps.insert(Step::after(&leaf.key, self.depth));
        self.slots.push(slot);
    }
}

impl Branch {
    /// Removes the digests on the path to a branch.
    fn clear_digests(&mut self, nibbles: &[u8]) {
        let mut branch = self;
        let mut depth = 0;
        while let Some(next) = nibbles.get(depth).filter(|nibble| **nibble <= 0xf) {
            let Some(index) = branch.index(Step::nibble(*next)) else { return };
            let slot = &mut branch.slots[index];
            let Node::Branch(child) = &mut slot.node else { return };
            depth += 1 + child.prefix.len();
            slot.digest.take();
            branch = Arc::make_mut(child);
        }
    }

    /// Sets the stamp of each branch without a digest: the listed one, or the latest below it.
    fn update_stamps(&mut self, stamps: &Stamps) {
        let mut found = self.compute_stamps(stamps).into_iter();
        let mut open = vec![self];
        while let Some(branch) = open.pop() {
            branch.changed = found.next().expect("both loops visit the same branches");
            let unhashed = branch.slots.iter_mut().filter(|slot| slot.digest.get().is_none());
            open.extend(unhashed.filter_map(|slot| match &mut slot.node {
                Node::Branch(branch) => Some(Arc::make_mut(branch)),
                Node::Leaf(_) => None,
            }));
        }
    }

    /// The stamps of all branches without a digest, parents before children.
    fn compute_stamps(&self, stamps: &Stamps) -> Vec<Seq> {
        let mut found: Vec<(Seq, usize)> = Vec::new();
        let mut own: Vec<bool> = Vec::new();
        let mut open: Vec<(&Branch, usize, Vec<u8>)> = vec![(self, 0, Vec::new())];
        while let Some((branch, above, nibbles)) = open.pop() {
            let index = found.len();
            let listed = stamps.get(&nibbles[..]).copied();
            own.push(listed.is_some());
            found.push((listed.unwrap_or_default(), above));
            for (step, slot) in branch.steps.zip(&branch.slots) {
                match &slot.node {
                    Node::Branch(below) if slot.digest.get().is_none() => {
                        let mut nibbles = nibbles.clone();
                        nibbles.extend(step.as_nibble());
                        nibbles.extend_from_slice(below.prefix.nibbles());
                        open.push((below, index, nibbles));
                    }
                    node if listed.is_none() => found[index].0 = found[index].0.max(node.changed()),
                    _ => {}
                }
            }
        }
        for index in (1..found.len()).rev() {
            let (stamp, above) = found[index];
            if !own[above] {
                found[above].0 = found[above].0.max(stamp);
            }
        }
        found.into_iter().map(|(stamp, _)| stamp).collect()
    }
}
