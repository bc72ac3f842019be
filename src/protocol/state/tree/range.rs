//! Ranges of keys, and iteration over them.

use super::node::{Branch, Entry, Node, Slot, Walk};
use super::path::{Path, Step, common_nibbles, highest_nibbles, is_next_after, nibbles};
use bincode::de::{BorrowDecode, BorrowDecoder, Decoder};
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use quorate_core::types::Seq;
use quorate_core::wire::Blob;
use std::cmp::Ordering;

/// A range of keys: from a first key up to, but not including, another one.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct KeyRange {
    /// The first key of the range.
    #[doc(hidden)]
    pub from: Blob,
    /// The first key after the range; none if the range has no end.
    #[doc(hidden)]
    pub until: Option<Blob>,
}

// Applications use this type, and bincode must not become part of their API. A derived
// implementation cannot be hidden.
#[doc(hidden)]
impl Encode for KeyRange {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (&self.from, &self.until).encode(encoder)
    }
}

#[doc(hidden)]
impl<C> Decode<C> for KeyRange {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<KeyRange, DecodeError> {
        Decode::decode(decoder).map(|(from, until)| KeyRange { from, until })
    }
}

#[doc(hidden)]
impl<'de, C> BorrowDecode<'de, C> for KeyRange {
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(
        from: &mut D,
    ) -> Result<Self, DecodeError> {
        Decode::decode(from)
    }
}

impl KeyRange {
    /// All keys.
    pub fn all() -> KeyRange {
        KeyRange { from: Blob::default(), until: None }
    }

    /// Only this key.
    pub fn single(key: impl AsRef<[u8]>) -> KeyRange {
        let key = key.as_ref();
        KeyRange::between(key, [key, &[0]].concat())
    }

    /// All keys with this prefix.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> KeyRange {
        let prefix = prefix.as_ref();
        let until = prefix.iter().rposition(|&byte| byte < 0xff).map(|last| {
            let mut until = prefix[..=last].to_vec();
            until[last] += 1;
            Blob::from(until)
        });
        KeyRange { from: prefix.into(), until }
    }

    /// The keys from `from` up to, but not including, `until`.
    pub fn between(from: impl AsRef<[u8]>, until: impl AsRef<[u8]>) -> KeyRange {
        KeyRange { from: from.as_ref().into(), until: Some(until.as_ref().into()) }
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
        other.is_empty() || (self.from <= other.from && ends_later)
    }

    /// Whether the range cannot contain any key.
    pub fn is_empty(&self) -> bool {
        !self.is_before_end(&self.from)
    }

    /// Whether the range can contain only its first key.
    #[doc(hidden)]
    pub fn is_single(&self) -> bool {
        self.until
            .as_ref()
            .and_then(|until| until.split_last())
            .is_some_and(|(&last, rest)| last == 0 && *rest == self.from[..])
    }

    /// Whether the range ends after the key.
    #[doc(hidden)]
    pub fn is_before_end(&self, key: &[u8]) -> bool {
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
///
/// It enters only branches within the range, or on the path to one of its bounds. So deep keys next
/// to the range cost nothing.
#[derive(Clone, Debug)]
pub struct Entries<'a> {
    /// The remaining slots of the open branches, the innermost last.
    open: Vec<std::slice::Iter<'a, Slot>>,
    range: KeyRange,
    /// The next slots on the paths to both bounds, each with the depth below it.
    first: Option<(&'a Slot, usize)>,
    last: Option<(&'a Slot, usize)>,
    /// Entries that have not changed since this sequence number are omitted.
    since: Option<Seq>,
    walk: Walk,
}

impl<'a> Entries<'a> {
    pub(super) fn new(root: &'a Branch, range: &KeyRange) -> Entries<'a> {
        let mut entries = Entries {
            open: Default::default(),
            range: range.clone(),
            first: Default::default(),
            last: Default::default(),
            since: Default::default(),
            walk: Default::default(),
        };
        entries.enter(root, Some(0), Some(0));
        entries
    }

    /// Omits the entries that have not changed after a number. The cost depends on the entries that
    /// have changed.
    pub fn changed_after(self, seq: Seq) -> Entries<'a> {
        Entries { since: Some(seq), ..self }
    }

    /// The branches that were entered since the last call.
    pub(crate) fn take_walk(&mut self) -> Walk {
        std::mem::take(&mut self.walk)
    }

    /// Opens the slots of a branch that may overlap the range. If the branch is on the path to a
    /// bound, the argument for that bound is its depth.
    fn enter(&mut self, branch: &'a Branch, to_first: Option<usize>, to_last: Option<usize>) {
        self.walk.pass(branch, to_first.or(to_last).unwrap_or(usize::MAX));
        let mut slots = 0..branch.slots.len();
        if let Some(depth) = to_first {
            let step = Step::after(&self.range.from, depth);
            self.first = branch.slot(step).map(|slot| (slot, depth + 1));
            slots.start = branch.steps.rank(step);
        }
        if let Some((depth, until)) = to_last.zip(self.range.until.as_ref()) {
            let step = Step::after(until, depth);
            self.last = branch.slot(step).map(|slot| (slot, depth + 1));
            slots.end = branch.steps.rank(step) + usize::from(self.last.is_some());
        }
        self.open.push(branch.slots.get(slots).unwrap_or_default().iter());
    }

    /// Enters a branch, unless its prefix leads out of the range. The depths are those before the
    /// prefix.
    fn descend(&mut self, branch: &'a Branch, to_first: Option<usize>, to_last: Option<usize>) {
        let place = |depth, bound| (branch.prefix.order(bound, depth), depth + branch.prefix.len());
        let first = to_first.map(|depth| place(depth, &self.range.from));
        let last = to_last.zip(self.range.until.as_ref()).map(|(depth, until)| place(depth, until));
        if matches!(
            (first, last),
            (Some((Ordering::Less, _)), _) | (_, Some((Ordering::Greater, _)))
        ) {
            return;
        }
        let on_path = |(order, depth): (Ordering, usize)| order.is_eq().then_some(depth);
        self.enter(branch, first.and_then(on_path), last.and_then(on_path));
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
            let [to_first, to_last] = [self.first, self.last].map(|bound| {
                bound.filter(|(on_path, _)| std::ptr::eq(*on_path, slot)).map(|(_, depth)| depth)
            });
            match &slot.node {
                node if self.since.is_some_and(|since| node.changed() <= since) => {}
                Node::Branch(branch) => self.descend(branch, to_first, to_last),
                Node::Leaf(leaf) if to_first.is_some() && *leaf.key < self.range.from[..] => {}
                Node::Leaf(leaf) if to_last.is_some() && !self.range.is_before_end(&leaf.key) => {}
                Node::Leaf(leaf) => return Some((&leaf.key, &leaf.entry)),
            }
        }
    }
}
