//! Parts of a tree, which replicas send to each other.

use super::node::{Branch, Leaf, Node, Slot};
use super::outline::Item;
use bincode::{Decode, Encode};
use quorate_core::types::Seq;
use quorate_core::wire::{self, Blob, List};

/// A subtree, cut to a size. Digests replace omitted subtrees. Leaves include their values.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Part {
    pub(super) items: List<Item>,
}

impl Part {
    /// Builds a part that begins with this node. The tree's digests are up to date.
    ///
    /// The part is filled in the order of keys, a branch with all its leaves at a time, until one
    /// does not fit. So a part omits a few large subtrees instead of many leaves. With `since`, it
    /// also omits nodes that have not changed since that sequence number.
    pub(super) fn new(node: &Node, since: Option<Seq>, budget_bytes: usize) -> Part {
        let items = Vec::new();
        let open = Vec::new();
        let mut builder = PartBuilder { items, open, since, free_bytes: budget_bytes };
        builder.begin(node);
        while let Some(slots) = builder.open.last_mut() {
            match slots.next() {
                Some(slot) => builder.fill(slot),
                None => drop(builder.open.pop()),
            }
        }
        Part { items: builder.items.into() }
    }

    /// The size of the encoding in bytes.
    pub fn encoded_bytes(&self) -> usize {
        wire::size(self)
    }
}

/// Builds a part.
struct PartBuilder<'a> {
    items: Vec<Item>,
    /// The remaining slots of the open branches.
    open: Vec<std::slice::Iter<'a, Slot>>,
    /// Nodes that have not changed since this sequence number are omitted.
    since: Option<Seq>,
    /// The free bytes, after reserving space for the digests of all open slots and for accepted
    /// leaves.
    free_bytes: usize,
}

/// The additional bytes of a complete item compared to its digest.
fn additional_bytes(item: &Item) -> usize {
    wire::size(item).saturating_sub(Item::HIDDEN_BYTES)
}

impl<'a> PartBuilder<'a> {
    fn begin(&mut self, node: &'a Node) {
        match node {
            Node::Leaf(leaf) => self.items.push(leaf.item()),
            Node::Branch(branch) => {
                let min_bytes =
                    wire::size(&branch.item()) + branch.slots.len() * Item::HIDDEN_BYTES;
                self.free_bytes = self.free_bytes.saturating_sub(8 + min_bytes);
                self.show(branch);
            }
        }
    }

    fn show(&mut self, branch: &'a Branch) {
        self.items.push(branch.item());
        self.open.push(branch.slots.iter());
    }

    /// Adds the content of a slot, or its digest.
    fn fill(&mut self, slot: &'a Slot) {
        let is_uppermost = self.open.len() == 1;
        match &slot.node {
            node if !self.has_changed(node) => self.hide(slot),
            // Space for this leaf was reserved with its branch.
            Node::Leaf(leaf) if !is_uppermost => self.items.push(leaf.item()),
            Node::Leaf(leaf) => {
                let bytes = additional_bytes(&leaf.item());
                if self.reserve(bytes) { self.items.push(leaf.item()) } else { self.hide(slot) }
            }
            Node::Branch(branch) => {
                let bytes = self.bytes_with_leaves(branch);
                if self.reserve(bytes) { self.show(branch) } else { self.stop_and_hide(slot) }
            }
        }
    }

    fn has_changed(&self, node: &Node) -> bool {
        self.since.is_none_or(|since| node.changed() > since)
    }

    /// The additional bytes of a branch with its leaves compared to its digest.
    fn bytes_with_leaves(&self, branch: &Branch) -> usize {
        let slots = branch.slots.iter().map(|slot| match &slot.node {
            Node::Leaf(leaf) if self.has_changed(&slot.node) => wire::size(&leaf.item()),
            Node::Leaf(_) | Node::Branch(_) => Item::HIDDEN_BYTES,
        });
        let bytes = wire::size(&branch.item()) + slots.sum::<usize>();
        bytes - Item::HIDDEN_BYTES
    }

    /// Reserves bytes. Returns false if there are not enough.
    fn reserve(&mut self, bytes: usize) -> bool {
        let free_bytes = self.free_bytes.checked_sub(bytes);
        self.free_bytes = free_bytes.unwrap_or(self.free_bytes);
        free_bytes.is_some()
    }

    fn hide(&mut self, slot: &Slot) {
        self.items.push(Item::Hidden(slot.known_digest()));
    }

    /// Omits a branch and everything after it for which no space is reserved.
    fn stop_and_hide(&mut self, slot: &Slot) {
        self.free_bytes = 0;
        self.hide(slot);
    }
}

impl Leaf {
    fn item(&self) -> Item {
        let key = Blob::from(&*self.key);
        let value = self.entry.value.to_blob();
        Item::Leaf { key, changed: self.entry.changed, value }
    }
}

impl Branch {
    /// The branch as an item, without its slots.
    pub(super) fn item(&self) -> Item {
        Item::Branch { changed: self.changed, prefix: self.prefix.clone(), steps: self.steps }
    }
}
