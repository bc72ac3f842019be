//! Outlines: encoded trees with digests in place of omitted subtrees.
//!
//! The nodes are in preorder. The checks use no recursion, and memory proportional to the input.

use super::node::{branch_digest, leaf_digest};
use super::path::{MAX_KEY_BYTES, Path, Prefix, Step, Steps};
use super::value::value_digest;
use bincode::{Decode, Encode};
use quorate_core::types::{Digest, Seq};
use quorate_core::wire::Blob;

/// An item of an outline. A branch is followed by the items of its slots.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub(super) enum Item {
    /// The digest of an omitted subtree.
    Hidden(Digest),
    /// A leaf with the digest of its value.
    LeafDigest { key: Blob, changed: Seq, value: Digest },
    /// A complete leaf.
    Leaf { key: Blob, changed: Seq, value: Blob },
    /// A branch without its slots.
    Branch { changed: Seq, prefix: Prefix, steps: Steps },
}

impl Item {
    /// Bytes of an encoded hidden item: a tag and a digest.
    pub(super) const HIDDEN_BYTES: usize = 4 + 32;
}

/// Why an outline does not belong to any tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidShape {
    /// The number of items does not match the slots of the branches.
    #[error("the number of nodes does not match the branches")]
    WrongCount,
    /// The first item is not a branch without a prefix.
    #[error("the first node is not a root")]
    InvalidRoot,
    /// A branch other than the root has fewer than two slots.
    #[error("a branch has fewer than two slots")]
    TooFewSlots,
    /// The branch is too deep, or a key would end between two nibbles of a byte.
    #[error("a branch is at an impossible depth")]
    ImpossibleDepth,
    /// The keys of the node do not belong at its position.
    #[error("a node is at the wrong position")]
    Misplaced,
}

/// The digest of each item with everything below it.
pub(super) fn digests(items: &[Item]) -> Result<Vec<Digest>, InvalidShape> {
    digests_and_values(items).map(|digests| digests.of_items)
}

/// Digests by the index of their item.
pub(super) struct Digests {
    pub(super) of_items: Vec<Digest>,
    /// Zero unless the item is a complete leaf.
    pub(super) of_values: Vec<Digest>,
}

/// Like `digests`, but also returns the digests of the values, for a caller that keeps them.
pub(super) fn digests_and_values(items: &[Item]) -> Result<Digests, InvalidShape> {
    let mut of_values = vec![Digest::default(); items.len()];
    let mut digests = vec![Digest::default(); items.len()];
    // The loop goes backwards. These are the items without a parent so far, the first one last.
    let mut without_parent: Vec<usize> = Vec::new();
    for (index, item) in items.iter().enumerate().rev() {
        digests[index] = match item {
            Item::Hidden(digest) => *digest,
            Item::LeafDigest { key, changed, value } => leaf_digest(key, *changed, *value),
            Item::Leaf { key, changed, value } => {
                of_values[index] = value_digest(value);
                leaf_digest(key, *changed, of_values[index])
            }
            Item::Branch { changed, prefix, steps } => {
                let rest = without_parent
                    .len()
                    .checked_sub(steps.len())
                    .ok_or(InvalidShape::WrongCount)?;
                let slots = without_parent[rest..].iter().rev().map(|&slot| digests[slot]);
                let digest = branch_digest(*changed, prefix, *steps, slots);
                without_parent.truncate(rest);
                digest
            }
        };
        without_parent.push(index);
    }
    if without_parent.len() == 1 {
        Ok(Digests { of_items: digests, of_values })
    } else {
        Err(InvalidShape::WrongCount)
    }
}

/// Calls `visit` for each item with its path, after checking that it may stand there.
///
/// Stops at the first error.
pub(super) fn walk<'a, E: From<InvalidShape>>(
    items: &'a [Item],
    mut path: Path,
    mut visit: impl FnMut(&Path, &'a Item) -> Result<(), E>,
) -> Result<(), E> {
    // The open branches: the depth of their slots, and the remaining steps.
    let mut open: Vec<(usize, Steps)> = Vec::new();
    let mut is_complete = false;
    for item in items {
        if is_complete {
            return Err(InvalidShape::WrongCount.into());
        }
        require_place(&path, item)?;
        visit(&path, item)?;
        if let Item::Branch { prefix, steps, .. } = item {
            path.extend(prefix);
            open.push((path.depth(), *steps));
        }
        is_complete = !advance(&mut path, &mut open);
    }
    if is_complete { Ok(()) } else { Err(InvalidShape::WrongCount.into()) }
}

/// Moves the path to the next slot. Returns false after the last one.
fn advance(path: &mut Path, open: &mut Vec<(usize, Steps)>) -> bool {
    while let Some((depth, steps)) = open.last_mut() {
        if let Some(step) = steps.take_first() {
            path.truncate(*depth);
            path.push(step);
            return true;
        }
        open.pop();
    }
    false
}

/// Refuses an item that cannot stand at this path in any tree.
fn require_place(path: &Path, item: &Item) -> Result<(), InvalidShape> {
    match item {
        Item::Hidden(_) => Ok(()),
        Item::LeafDigest { .. } | Item::Leaf { .. } if path.is_root() => {
            Err(InvalidShape::InvalidRoot)
        }
        Item::LeafDigest { key, .. } | Item::Leaf { key, .. } => {
            let belongs_here = key.len() <= MAX_KEY_BYTES && path.order(key).is_eq();
            if belongs_here { Ok(()) } else { Err(InvalidShape::Misplaced) }
        }
        Item::Branch { prefix, steps, .. } if path.is_root() => match (prefix.len(), steps) {
            (0, _) => Ok(()),
            _ => Err(InvalidShape::InvalidRoot),
        },
        Item::Branch { prefix, steps, .. } => require_branch(path, prefix, *steps),
    }
}

fn require_branch(path: &Path, prefix: &Prefix, steps: Steps) -> Result<(), InvalidShape> {
    if path.is_complete_key() {
        return Err(InvalidShape::Misplaced);
    }
    if steps.len() < 2 {
        return Err(InvalidShape::TooFewSlots);
    }
    let depth = path.depth() + prefix.len();
    if Path::allows_branch_at(depth, steps.contains(Step::END)) {
        Ok(())
    } else {
        Err(InvalidShape::ImpossibleDepth)
    }
}
