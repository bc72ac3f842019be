//! Ranges of keys, and iteration over them.

use super::node::{Branch, Entry, Node, Slot};
use super::path::{Path, Step, common_nibbles, highest_nibbles, is_next_after, nibbles};
use bincode::{Decode, Encode};
use quorate_core::types::Seq;
use quorate_core::wire::Blob;
use std::cmp::Ordering;

/// A range of keys: from a first key up to, but not including, another one.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Encode, Decode)]
pub struct KeyRange {
    /// The first key of the range.
    pub from: Blob,
    /// The first key after the range; none if the range has no end.
    pub until: Option<Blob>,
}

impl KeyRange {
    /// All keys.
    pub fn all() -> KeyRange {
        KeyRange { from: Blob::default(), until: None }
    }

    /// Only this key.
    pub fn single(key: &[u8]) -> KeyRange {
        KeyRange::between(key, &[key, &[0]].concat())
    }

    /// All keys with this prefix.
    pub fn prefix(prefix: &[u8]) -> KeyRange {
        let until = prefix.iter().rposition(|&byte| byte < 0xff).map(|last| {
            let mut until = prefix[..=last].to_vec();
            until[last] += 1;
            Blob::from(until)
        });
        KeyRange { from: prefix.into(), until }
    }

    /// The keys from `from` up to, but not including, `until`.
    pub fn between(from: &[u8], until: &[u8]) -> KeyRange {
        KeyRange { from: from.into(), until: Some(until.into()) }
    }

    /// Whether the range contains the key.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.from[..] <= *key && self.is_before_end(key)
    }

    /// Whether the range contains all keys of another one.
    #[doc(hidden)]
    pub fn covers(&self, other: &KeyRange) -> bool {
        let ends_later = match (&self.until, &other.until) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(until), Some(other)) => until >= other,
        };
        other.is_empty() || self.from <= other.from && ends_later
    }

    /// Whether the range cannot contain any key.
    pub fn is_empty(&self) -> bool {
        !self.is_before_end(&self.from)
    }

    /// Whether the range can contain only its first key.
    #[doc(hidden)]
    pub fn is_single(&self) -> bool {
        let until = self.until.as_ref().and_then(|until| until.split_last());
        until.is_some_and(|(&last, rest)| last == 0 && *rest == self.from[..])
    }

    fn is_before_end(&self, key: &[u8]) -> bool {
        self.until.as_ref().is_none_or(|until| *key < until[..])
    }

    /// Whether the region of the path may overlap the range.
    ///
    /// It may be true for a few regions that do not overlap. Provers and verifiers share this
    /// function, so they agree.
    pub(super) fn may_overlap(&self, path: &Path) -> bool {
        let ends_before = || path.order(&self.from) == Ordering::Less;
        let begins_after = |until: &Blob| match path.order(until) {
            Ordering::Less => false,
            Ordering::Equal => path.depth() >= nibbles(until),
            Ordering::Greater => true,
        };
        !self.is_empty() && !ends_before() && !self.until.as_ref().is_some_and(begins_after)
    }

    /// The number of nibbles that all possible keys of the range share.
    pub(super) fn shared_nibbles(&self) -> usize {
        let Some(until) = &self.until else { return highest_nibbles(&self.from, 0) };
        let common = common_nibbles(&self.from, until, 0);
        if common == nibbles(&self.from) || self.is_empty() {
            return common;
        }
        if is_next_after(until, &self.from, common) {
            common + 1 + highest_nibbles(&self.from, common + 1)
        } else {
            common
        }
    }
}

/// An iterator over the entries of a range in the order of their keys.
#[derive(Clone, Debug)]
pub struct Entries<'a> {
    /// The remaining slots of the open branches, the innermost last.
    open: Vec<std::slice::Iter<'a, Slot>>,
    range: KeyRange,
    /// Entries that have not changed since are omitted.
    since: Option<Seq>,
}

impl<'a> Entries<'a> {
    pub(super) fn new(root: &'a Branch, range: &KeyRange) -> Entries<'a> {
        let mut entries = Entries { open: Vec::new(), range: range.clone(), since: None };
        entries.seek(root);
        entries
    }

    /// Omits the entries that have not changed after a number. The cost depends on the others.
    pub fn changed_after(self, seq: Seq) -> Entries<'a> {
        Entries { since: Some(seq), ..self }
    }

    /// Opens the branches on the path to the first key of the range.
    fn seek(&mut self, root: &'a Branch) {
        let (mut next, mut depth) = (Some(root), 0);
        while let Some(branch) = next {
            let step = Step::after(&self.range.from, depth);
            let mut slots = branch.slots_from(step).iter();
            next = None;
            if let Some(Slot { node: Node::Branch(child), .. }) = branch.slot(step) {
                let order = child.prefix.order(&self.range.from, depth + 1);
                if order.is_le() {
                    slots.next();
                }
                next = Some(&**child).filter(|_| order.is_eq());
                depth += 1 + child.prefix.len();
            }
            self.open.push(slots);
        }
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = (&'a [u8], &'a Entry);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let Some(slot) = self.open.last_mut()?.next() else {
                self.open.pop();
                continue;
            };
            match &slot.node {
                node if self.since.is_some_and(|since| node.changed() <= since) => {}
                Node::Branch(branch) => self.open.push(branch.slots.iter()),
                // The leaf in the slot of the range's first key may precede it.
                Node::Leaf(leaf) if *leaf.key < self.range.from[..] => {}
                Node::Leaf(leaf) if self.range.is_before_end(&leaf.key) => {
                    return Some((&leaf.key, &leaf.entry));
                }
                Node::Leaf(_) => self.open.clear(),
            }
        }
    }
}
