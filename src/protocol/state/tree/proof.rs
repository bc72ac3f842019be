//! Proofs of the content of a range. They can be verified with the tree's digest alone.

use super::Tree;
use super::node::{Branch, Node, Slot};
use super::outline::{self, InvalidShape, Item};
use super::path::Path;
use super::range::KeyRange;
use bincode::{Decode, Encode};
use quorate_core::types::{Digest, Seq};
use quorate_core::wire::{Blob, List};

/// A proof of the complete content of a range.
///
/// It contains the branches that the range may touch, the values in the range, and digests in
/// place of all else. Each tree and range has exactly one proof.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Proof {
    pub(super) items: List<Item>,
}

/// Why a proof is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProofError {
    /// The outline does not belong to any tree.
    #[error("the proof is malformed: {0}")]
    InvalidShape(#[from] InvalidShape),
    /// The proof belongs to another state.
    #[error("the proof belongs to another state")]
    WrongRoot,
    /// The proof may omit entries of the range.
    #[error("the proof may omit entries of the range")]
    Hidden,
    /// The proof contains entries outside of the range.
    #[error("the proof contains entries outside of the range")]
    OutsideRange,
}

impl Proof {
    /// Builds the proof. The tree's digests are up to date.
    pub(super) fn build(tree: &Tree, range: &KeyRange) -> Proof {
        let items = Vec::new();
        let open = Vec::new();
        let path = Path::root();
        let mut builder = ProofBuilder { range, items, open, path };
        builder.show_root(tree);
        while let Some((depth, steps, slots)) = builder.open.last_mut() {
            match (steps.take_first(), slots.next()) {
                (Some(step), Some(slot)) => {
                    builder.path.truncate(*depth);
                    builder.path.push(step);
                    builder.show(slot);
                }
                _ => drop(builder.open.pop()),
            }
        }
        Proof { items: builder.items.into() }
    }

    /// Verifies the proof, and returns the entries of the range: key, value and stamp, in order.
    ///
    /// `root` is the digest of the tree. Keys of the range that are missing from the result do not
    /// exist.
    pub fn verify(
        &self,
        root: Digest,
        range: &KeyRange,
    ) -> Result<Vec<(Blob, Blob, Seq)>, ProofError> {
        let mut content = Vec::new();
        outline::walk(&self.items, Path::root(), |path, item| {
            let overlaps = range.may_overlap(path);
            match item {
                // A digest in place of a subtree is genuine, but could hide keys of the range.
                Item::Hidden(_) if overlaps => Err(ProofError::Hidden),
                Item::Hidden(_) => Ok(()),
                // Each range has exactly one proof, so a liar cannot make it larger.
                _ if !overlaps => Err(ProofError::OutsideRange),
                Item::LeafDigest { key, .. } if range.contains(key) => Err(ProofError::Hidden),
                Item::LeafDigest { .. } | Item::Branch { .. } => Ok(()),
                Item::Leaf { key, .. } if !range.contains(key) => Err(ProofError::OutsideRange),
                Item::Leaf { key, changed, value } => {
                    content.push((key.clone(), value.clone(), *changed));
                    Ok(())
                }
            }
        })?;
        match outline::digests(&self.items)?.first() {
            Some(digest) if *digest == root => Ok(content),
            _ => Err(ProofError::WrongRoot),
        }
    }
}

/// Builds a proof.
struct ProofBuilder<'a> {
    range: &'a KeyRange,
    items: Vec<Item>,
    /// The open branches: the depth of their slots, and the remaining steps and slots.
    open: Vec<(usize, super::path::Steps, std::slice::Iter<'a, Slot>)>,
    path: Path,
}

impl<'a> ProofBuilder<'a> {
    fn show_root(&mut self, tree: &'a Tree) {
        if self.range.may_overlap(&self.path) {
            self.show_branch(&tree.root)
        } else {
            self.items.push(Item::Hidden(tree.digest()))
        }
    }

    fn show(&mut self, slot: &'a Slot) {
        match &slot.node {
            _ if !self.range.may_overlap(&self.path) => {
                self.items.push(Item::Hidden(slot.known_digest()));
            }
            Node::Branch(branch) => self.show_branch(branch),
            Node::Leaf(leaf) => {
                let key = Blob::from(&*leaf.key);
                let changed = leaf.entry.changed;
                let value = &leaf.entry.value;
                self.items.push(if self.range.contains(&key) {
                    Item::Leaf { key, changed, value: value.to_blob() }
                } else {
                    Item::LeafDigest { key, changed, value: value.digest() }
                });
            }
        }
    }

    fn show_branch(&mut self, branch: &'a Branch) {
        self.items.push(branch.item());
        self.path.extend(&branch.prefix);
        self.open.push((self.path.depth(), branch.steps, branch.slots.iter()));
    }
}
