//! Positions in the tree: nibbles, steps, prefixes and paths.

use bincode::de::{Decode, Decoder};
use bincode::enc::{Encode, Encoder};
use bincode::error::{DecodeError, EncodeError};
use quorate_core::Frozen;
use quorate_core::wire::Blob;
use smallvec::SmallVec;
use std::cmp::Ordering;
use std::fmt;

/// Maximum bytes of a key, including the first byte that names its owner. It bounds the depth of
/// the tree. The store needs twice the bytes of its own longest key, and a few more.
pub const MAX_KEY_BYTES: Frozen<usize> = (8 << 10) + 64;

/// Maximum nibbles of a key.
const MAX_NIBBLES: Frozen<usize> = 2 * MAX_KEY_BYTES;

/// The number of nibbles of a key.
pub(super) fn nibbles(key: &[u8]) -> usize {
    key.len() * 2
}

/// The nibble at an index. The high half of a byte comes first.
pub(super) fn nibble(key: &[u8], index: usize) -> u8 {
    match index % 2 {
        0 => key[index / 2] >> 4,
        _ => key[index / 2] & 0xf,
    }
}

/// The next element of a key: a nibble, or the end of the key.
///
/// The end sorts before all nibbles, so steps sort like keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Step(u8);

impl Step {
    pub(super) const END: Step = Step(0);

    pub(super) fn nibble(nibble: u8) -> Step {
        Step(nibble + 1)
    }

    /// All steps in ascending order.
    pub(super) fn all() -> impl DoubleEndedIterator<Item = Step> {
        (0..17).map(Step)
    }

    /// The step of a key after `depth` nibbles.
    pub(super) fn after(key: &[u8], depth: usize) -> Step {
        if depth < nibbles(key) { Step::nibble(nibble(key, depth)) } else { Step::END }
    }

    /// The nibble; none for the end.
    pub(super) fn as_nibble(self) -> Option<u8> {
        self.0.checked_sub(1)
    }
}

/// The steps for which a branch has slots. Bit 0 is the end, bit `1 + n` is nibble `n`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bincode::Encode)]
pub(super) struct Steps(u32);

impl Steps {
    /// Maximum number of steps: sixteen nibbles and the end.
    const MOST: u32 = 17;

    pub(super) fn bits(self) -> u32 {
        self.0
    }

    pub(super) fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    pub(super) fn contains(self, step: Step) -> bool {
        self.0 & (1 << step.0) != 0
    }

    pub(super) fn insert(&mut self, step: Step) {
        self.0 |= 1 << step.0;
    }

    pub(super) fn remove(&mut self, step: Step) {
        self.0 &= !(1 << step.0);
    }

    /// The number of smaller steps in the set, which is the index of the slot.
    pub(super) fn rank(self, step: Step) -> usize {
        (self.0 & ((1 << step.0) - 1)).count_ones() as usize
    }

    /// Removes and returns the smallest step.
    pub(super) fn take_first(&mut self) -> Option<Step> {
        let first = u8::try_from(self.0.trailing_zeros()).ok().map(Step).filter(|_| self.0 != 0)?;
        self.remove(first);
        Some(first)
    }
}

impl Iterator for Steps {
    type Item = Step;
    fn next(&mut self) -> Option<Step> {
        self.take_first()
    }
}

impl<C> Decode<C> for Steps {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        match u32::decode(decoder)? {
            bits if bits >> Steps::MOST == 0 => Ok(Steps(bits)),
            _ => Err(DecodeError::Other("a slot at a step that does not exist")),
        }
    }
}

bincode::impl_borrow_decode!(Steps);

/// The nibbles that a branch skips, one for each byte. Short prefixes are stored in the branch.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Prefix(SmallVec<[u8; 16]>);

impl Prefix {
    /// `length` nibbles of a key from `depth` on.
    pub(super) fn of(key: &[u8], depth: usize, length: usize) -> Prefix {
        Prefix((depth..depth + length).map(|index| nibble(key, index)).collect())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn nibbles(&self) -> &[u8] {
        &self.0
    }

    /// Compares the keys below the prefix with `key`, which agrees with them up to `depth`.
    ///
    /// `Equal` means that the key continues with the whole prefix.
    pub(super) fn order(&self, key: &[u8], depth: usize) -> Ordering {
        if self.0.is_empty() {
            return Ordering::Equal;
        }
        let common = self.common(key, depth);
        let compare = |own: &u8| Step::nibble(*own).cmp(&Step::after(key, depth + common));
        self.0.get(common).map_or(Ordering::Equal, compare)
    }

    /// The number of nibbles from `depth` on that the key shares with the prefix.
    ///
    /// Every lookup spends much of its time here, so it compares whole bytes.
    pub(super) fn common(&self, key: &[u8], depth: usize) -> usize {
        let odd = depth % 2;
        let key = key.get(depth / 2..).unwrap_or_default();
        let (own, key) = match (&self.0[..], key) {
            (own, key) if odd == 0 => (own, key),
            ([nibble, own @ ..], [byte, key @ ..]) if *nibble == byte & 0xf => (own, key),
            _ => return 0,
        };
        let pairs = own.as_chunks().0.iter().zip(key);
        let bytes = pairs.take_while(|([high, low], byte)| high << 4 | low == **byte).count();
        let half = own.get(2 * bytes).zip(key.get(bytes));
        odd + 2 * bytes + usize::from(half.is_some_and(|(nibble, byte)| *nibble == byte >> 4))
    }

    /// The step after the first `common` nibbles, and the prefix after that step.
    pub(super) fn split_below(&self, common: usize) -> (Step, Prefix) {
        (Step::nibble(self.0[common]), Prefix(SmallVec::from_slice(&self.0[common + 1..])))
    }

    /// The prefix of a branch that replaces its parent. `self` is the parent's prefix.
    pub(super) fn join(&self, step: Step, rest: &Prefix) -> Prefix {
        let own = self.0.iter().copied();
        Prefix(own.chain(step.as_nibble()).chain(rest.0.iter().copied()).collect())
    }
}

/// The number of nibbles from `depth` on that two keys share.
pub(super) fn common_nibbles(one: &[u8], other: &[u8], depth: usize) -> usize {
    let end = nibbles(one).min(nibbles(other));
    (depth..end).take_while(|&index| nibble(one, index) == nibble(other, index)).count()
}

/// The number of consecutive `f` nibbles from `depth` on.
pub(super) fn highest_nibbles(key: &[u8], depth: usize) -> usize {
    (depth..nibbles(key)).take_while(|&index| nibble(key, index) == 0xf).count()
}

/// Whether `above` is the first key after all keys that share the first `depth + 1` nibbles of
/// `key`. Both agree up to `depth`.
pub(super) fn is_next_after(above: &[u8], key: &[u8], depth: usize) -> bool {
    above.len() == depth / 2 + 1
        && nibble(above, depth) == nibble(key, depth) + 1
        && (depth % 2 == 1 || nibble(above, depth + 1) == 0)
}

fn unequal(one: Step, other: Step) -> Option<Ordering> {
    Some(one.cmp(&other)).filter(|order| order.is_ne())
}

impl Encode for Prefix {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.nibbles().encode(encoder)
    }
}

impl<C> Decode<C> for Prefix {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let nibbles = Blob::decode(decoder)?;
        if nibbles.len() > MAX_NIBBLES {
            return Err(DecodeError::Other("a prefix longer than any key"));
        }
        if nibbles.iter().any(|&nibble| nibble > 0xf) {
            return Err(DecodeError::Other("a nibble larger than fifteen"));
        }
        Ok(Prefix(SmallVec::from_slice(&nibbles)))
    }
}

bincode::impl_borrow_decode!(Prefix);

/// The path from the root to a node: steps and skipped prefixes.
///
/// It stands for the region of all keys that begin with it. Paths sort like the keys in their
/// regions.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, bincode::Encode)]
pub struct Path(Vec<u8>);

impl Path {
    /// The path of the root.
    pub fn root() -> Path {
        Path::default()
    }

    /// The complete path of a key, which may be longer than that of its leaf.
    pub(super) fn to_key(key: &[u8]) -> Path {
        Path((0..=nibbles(key)).map(|depth| Step::after(key, depth).0).collect())
    }

    /// Whether this is the path of the root.
    pub fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of steps.
    pub fn depth(&self) -> usize {
        self.0.len()
    }

    pub(super) fn push(&mut self, step: Step) {
        self.0.push(step.0);
    }

    pub(super) fn extend(&mut self, prefix: &Prefix) {
        self.0.extend(prefix.0.iter().map(|&nibble| Step::nibble(nibble).0));
    }

    pub(super) fn truncate(&mut self, depth: usize) {
        self.0.truncate(depth);
    }

    /// The path of a slot: this path, a prefix and a step.
    pub(super) fn below(&self, prefix: &Prefix, step: Step) -> Path {
        let mut path = self.clone();
        path.extend(prefix);
        path.push(step);
        path
    }

    /// The first `depth` steps.
    pub(super) fn up_to(&self, depth: usize) -> Path {
        Path(self.0[..depth].to_vec())
    }

    /// A bound that sorts after all paths that begin with this one, and before all later ones. It
    /// is no valid path.
    pub(super) fn end_of_region(&self) -> Path {
        Path([&self.0[..], &[u8::MAX]].concat())
    }

    /// Whether the path ends with the end of a key.
    pub(super) fn is_complete_key(&self) -> bool {
        self.0.last() == Some(&Step::END.0)
    }

    /// Whether keys can continue after `depth` nibbles, or end there if `some_end` is set.
    pub(super) fn allows_branch_at(depth: usize, some_end: bool) -> bool {
        depth < MAX_NIBBLES && (!some_end || depth.is_multiple_of(2))
    }

    /// The steps from `depth` on.
    pub(super) fn steps(&self, depth: usize) -> impl Iterator<Item = Step> {
        self.0[depth..].iter().map(|&step| Step(step))
    }

    /// The step after `depth`; none at the end of the path.
    pub(super) fn step(&self, depth: usize) -> Option<Step> {
        self.0.get(depth).map(|&step| Step(step))
    }

    /// Whether the path continues with the prefix from `depth` on.
    pub(super) fn continues_with(&self, prefix: &Prefix, depth: usize) -> bool {
        let nibbles = prefix.0.iter().map(|&nibble| Step::nibble(nibble));
        self.0.len() >= depth + prefix.len() && nibbles.eq(self.steps(depth).take(prefix.len()))
    }

    /// Whether the other path begins with this one.
    pub(super) fn is_prefix_of(&self, other: &Path) -> bool {
        other.0.starts_with(&self.0)
    }

    /// Whether a key with this path can exist. Its end must be last and between whole bytes.
    pub(super) fn is_valid(&self) -> bool {
        let (nibbles, ends) = match self.0.last() {
            Some(&step) if Step(step) == Step::END => (&self.0[..self.0.len() - 1], true),
            _ => (&self.0[..], false),
        };
        nibbles.len() <= MAX_NIBBLES
            && (!ends || nibbles.len().is_multiple_of(2))
            && nibbles.iter().all(|&step| (1..=16).contains(&step))
    }

    /// Compares the region with `key`. `Equal` means that the region may contain the key.
    pub(super) fn order(&self, key: &[u8]) -> Ordering {
        let steps = (0..).map(|index| Step::after(key, index));
        let mut pairs = self.steps(0).zip(steps);
        pairs.find_map(|(own, other)| unequal(own, other)).unwrap_or(Ordering::Equal)
    }
}

impl fmt::Debug for Path {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "/")?;
        self.steps(0).try_for_each(|step| match step.as_nibble() {
            Some(nibble) => write!(out, "{nibble:x}"),
            None => write!(out, "."),
        })
    }
}

impl<C> Decode<C> for Path {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let path = Path(Blob::decode(decoder)?.to_vec());
        if path.is_valid() { Ok(path) } else { Err(DecodeError::Other("a path that no key takes")) }
    }
}

bincode::impl_borrow_decode!(Path);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_compares_like_its_steps() {
        let bytes = [0x00, 0x01, 0x10, 0x11];
        let mut keys = vec![Vec::new()];
        for index in 0..21 {
            keys.extend(bytes.map(|byte| [&keys[index][..], &[byte]].concat()));
        }
        for (source, key) in keys.iter().flat_map(|one| keys.iter().map(move |other| (one, other)))
        {
            for (length, depth) in
                (0..=nibbles(source)).flat_map(|length| (0..8).map(move |depth| (length, depth)))
            {
                let prefix = Prefix::of(source, 0, length);
                let own: Vec<_> = prefix.0.iter().copied().map(Step::nibble).collect();
                let other: Vec<_> =
                    (depth..depth + length).map(|at| Step::after(key, at)).collect();
                let common = own.iter().zip(&other).take_while(|(one, other)| one == other).count();
                assert_eq!(prefix.common(key, depth), common, "{prefix:?} {key:?} {depth}");
                assert_eq!(prefix.order(key, depth), own.cmp(&other), "{prefix:?} {key:?} {depth}");
            }
        }
    }
}
