//! The value of an entry, and its digest.
//!
//! The key-value service puts a few fields of its own, the *head*, before each client's value.
//! Joining the two would mean copying and hashing a large value again. So a large value may keep
//! its head apart, and its digest covers the rest by a hash that the request already has (ID-8).

use quorate_core::Frozen;
use quorate_core::marked::KnownHashes;
use quorate_core::types::Digest;
use quorate_core::wire::{Blob, MIN_SHARED_BYTES};
use std::borrow::Cow;
use std::fmt;
use std::sync::{Arc, OnceLock};

/// From this size on, a value is hashed once, and stored once on disk, however many entries have
/// it.
const LARGE_VALUE_BYTES: Frozen<usize> = 1 << 10;

/// The first bytes of a large value are hashed apart from the rest. A service that keeps exactly
/// this much of its own before a client's value gets the hash of the rest for free (ID-8).
pub const VALUE_HEAD_BYTES: Frozen<usize> = 36;

const VALUE_TAG: Frozen<&[u8]> = b"quorate tree value";
const LARGE_VALUE_TAG: Frozen<&[u8]> = b"quorate tree large value";

/// The bytes that a key has. Clones share them, and their digest.
///
/// Whether the head is kept apart changes nothing that can be observed. A replica that has loaded
/// its state has each value in one piece.
#[derive(Clone, Default)]
pub struct TreeValue {
    /// All bytes, or those after the head if that is kept apart.
    bytes: Blob,
    large: Option<Arc<Large>>,
}

#[derive(Default)]
struct Large {
    head: Option<[u8; VALUE_HEAD_BYTES]>,
    digest: OnceLock<Digest>,
}

impl TreeValue {
    /// A head, followed by the rest. The rest is not copied if it fills a buffer that is lent
    /// ([`Blob::lend`]).
    pub fn with_head(head: [u8; VALUE_HEAD_BYTES], rest: &[u8]) -> TreeValue {
        if rest.len() < MIN_SHARED_BYTES {
            return Blob::concat(&head, rest).into();
        }
        let large = Large { head: Some(head), digest: OnceLock::new() };
        TreeValue { bytes: rest.into(), large: Some(Arc::new(large)) }
    }

    /// A value whose digest the caller has computed or stored, so that it is not hashed again.
    pub fn with_digest(bytes: Blob, digest: Digest) -> TreeValue {
        let large = || Arc::new(Large { head: None, digest: digest.into() });
        TreeValue { large: (bytes.len() >= LARGE_VALUE_BYTES).then(large), bytes }
    }

    /// Hashes a large value again, and returns whether it has the digest that it keeps.
    pub fn matches_digest(&self) -> bool {
        self.digest_if_large().is_none_or(|kept| kept == self.hash_large())
    }

    fn hash_large(&self) -> Digest {
        let (head, rest) = self.head_and_rest();
        large_value_digest(head, Digest::of(rest))
    }

    pub fn len(&self) -> usize {
        let (head, rest) = self.parts();
        head.len() + rest.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The bytes in two parts. The first is empty, unless the head is kept apart.
    pub fn parts(&self) -> (&[u8], &[u8]) {
        let head = self.large.as_ref().and_then(|large| large.head.as_ref());
        (head.map_or(&[], |head| head), &self.bytes)
    }

    /// The bytes in one piece. They are copied if the head is kept apart.
    pub fn whole(&self) -> Cow<'_, [u8]> {
        let (head, rest) = self.parts();
        join(head, rest)
    }

    /// Like [`TreeValue::whole`], for a caller that keeps the bytes.
    pub fn to_blob(&self) -> Blob {
        match self.parts() {
            ([], _) => self.bytes.clone(),
            (head, rest) => Blob::concat(head, rest),
        }
    }

    /// The digest of the value, if that is large.
    pub fn digest_if_large(&self) -> Option<Digest> {
        Some(*self.large.as_ref()?.digest.get_or_init(|| self.hash_large()))
    }

    /// The digest of the value. That of a large one is computed only once.
    pub fn digest(&self) -> Digest {
        self.digest_if_large().unwrap_or_else(|| value_digest(&self.bytes))
    }

    /// Spares the hashing of a client's value that is hashed already.
    pub(crate) fn use_known_hashes(&self, known: &mut KnownHashes) {
        let Some(large) = &self.large else { return };
        let (head, rest) = self.head_and_rest();
        if let Some(hash) = known.take(rest) {
            large.digest.get_or_init(|| large_value_digest(head, hash));
        }
    }

    /// Whether the value is large, and its digest is computed.
    #[cfg(test)]
    pub(crate) fn has_digest(&self) -> bool {
        self.large.as_ref().is_some_and(|large| large.digest.get().is_some())
    }

    /// Divides a large value after its head, however it is kept.
    fn head_and_rest(&self) -> (&[u8], &[u8]) {
        match self.parts() {
            ([], whole) => whole.split_at(VALUE_HEAD_BYTES),
            parts => parts,
        }
    }
}

/// Two parts in one piece, which needs a copy only if both have bytes.
pub(crate) fn join<'a>(head: &'a [u8], rest: &'a [u8]) -> Cow<'a, [u8]> {
    match (head, rest) {
        ([], whole) | (whole, []) => Cow::Borrowed(whole),
        _ => Cow::Owned([head, rest].concat()),
    }
}

/// The digest of a value.
pub(super) fn value_digest(value: &[u8]) -> Digest {
    if value.len() < LARGE_VALUE_BYTES {
        return Digest::of_parts(&[VALUE_TAG, value]);
    }
    let (head, rest) = value.split_at(VALUE_HEAD_BYTES);
    large_value_digest(head, Digest::of(rest))
}

fn large_value_digest(head: &[u8], hash_of_rest: Digest) -> Digest {
    Digest::of_parts(&[LARGE_VALUE_TAG, head, &hash_of_rest.0])
}

impl<T: Into<Blob>> From<T> for TreeValue {
    fn from(bytes: T) -> TreeValue {
        let bytes = bytes.into();
        let large = (bytes.len() >= LARGE_VALUE_BYTES).then(Arc::default);
        TreeValue { bytes, large }
    }
}

impl PartialEq for TreeValue {
    fn eq(&self, other: &TreeValue) -> bool {
        if self.parts().0 == other.parts().0 {
            return self.bytes == other.bytes;
        }
        self.whole() == other.whole()
    }
}

impl Eq for TreeValue {}

impl fmt::Debug for TreeValue {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_blob().fmt(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One replica may have executed the put, while another has loaded or fetched the value.
    #[test]
    fn value_is_the_same_with_its_head_apart_and_in_one_piece() {
        let head = [1; VALUE_HEAD_BYTES];
        for length in [0, LARGE_VALUE_BYTES, MIN_SHARED_BYTES] {
            let rest = vec![2; length];
            let bytes = [&head[..], &rest].concat();
            let apart = TreeValue::with_head(head, &rest);
            assert_eq!(apart, TreeValue::from(bytes.clone()));
            assert_ne!(apart, TreeValue::with_head([3; VALUE_HEAD_BYTES], &rest));
            assert_eq!(apart.digest(), value_digest(&bytes));
            assert_eq!(apart.len(), bytes.len());
            assert_eq!(*apart.to_blob(), bytes);
        }
    }
}
