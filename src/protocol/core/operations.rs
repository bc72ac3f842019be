//! The operations of a request, and their short form in signatures and digests (ID-8).
//!
//! A request is signed, belongs to a batch with a digest, and each of its operations has a digest
//! that replies name. All three cover a large operation by its hash, so its bytes are hashed only
//! once.

use crate::Frozen;
use crate::marked::{KnownHashes, OperationHash};
use crate::types::Digest;
use crate::wire::{Blob, List};
use bincode::de::{Decode, Decoder};
use bincode::enc::write::Writer;
use bincode::enc::{Encode, Encoder};
use bincode::error::{DecodeError, EncodeError};
use std::cmp::Ordering;
use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

/// Maximum bytes of an operation that is not replaced by its hash. Hashing many tiny operations one
/// by one would cost far more than their sender pays for their bytes (LI-2).
pub const MAX_UNABRIDGED_BYTES: Frozen<usize> = 256;

/// An operation as signatures and digests cover it: its length, then its bytes or their hash.
///
/// The length tells which of the two follows, so no two operations have the same encoding.
#[derive(Clone, Copy)]
pub struct Abridged<'a> {
    operation: &'a [u8],
    hash: Option<Digest>,
    known_hashes: KnownHashes<'a>,
}

impl<'a> Abridged<'a> {
    /// Hashes the operation if it is large.
    pub fn of(operation: &'a [u8]) -> Abridged<'a> {
        let hash = is_large(operation).then(|| OperationHash::of(operation).hash);
        Abridged { operation, hash, known_hashes: KnownHashes::default() }
    }

    /// The hashes of its marked values, if it belongs to [`Operations`].
    pub fn known_hashes(&self) -> KnownHashes<'a> {
        self.known_hashes
    }

    pub(crate) fn length(&self) -> [u8; 8] {
        (self.operation.len() as u64).to_le_bytes()
    }

    pub(crate) fn content(&self) -> &[u8] {
        self.hash.as_ref().map_or(self.operation, |hash| &hash.0)
    }
}

impl Encode for Abridged<'_> {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        encoder.writer().write(&self.length())?;
        encoder.writer().write(self.content())
    }
}

fn is_large(operation: &[u8]) -> bool {
    operation.len() > MAX_UNABRIDGED_BYTES
}

/// An immutable list of operations. Clones share the list and its hashes. It is encoded like a
/// [`List`].
#[derive(Clone, Default)]
pub struct Operations(Arc<Inner>);

#[derive(Default)]
struct Inner {
    operations: List<Blob>,
    /// The hashes of the large operations, in their order.
    hashes: OnceLock<Vec<OperationHash>>,
}

impl Operations {
    /// The operations in their short form. The first call hashes the large ones.
    pub fn abridged(&self) -> impl ExactSizeIterator<Item = Abridged<'_>> {
        let large = self.iter().filter(|operation| is_large(operation));
        let hash_all = || large.map(|operation| OperationHash::of(operation)).collect();
        let mut hashes = self.0.hashes.get_or_init(hash_all).iter();
        self.iter().map(move |operation| {
            let hashed = if is_large(operation) { hashes.next() } else { None };
            Abridged {
                operation,
                hash: hashed.map(|hashed| hashed.hash),
                known_hashes: hashed
                    .map(|hashed| hashed.known_hashes(operation))
                    .unwrap_or_default(),
            }
        })
    }

    /// Encodes the operations like a [`List`] of their short forms.
    pub fn abridged_encoding(&self) -> impl Encode + '_ {
        AbridgedList(self)
    }
}

struct AbridgedList<'a>(&'a Operations);

impl Encode for AbridgedList<'_> {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (self.0.len() as u64).encode(encoder)?;
        self.0.abridged().try_for_each(|operation| operation.encode(encoder))
    }
}

impl Deref for Operations {
    type Target = [Blob];
    fn deref(&self) -> &[Blob] {
        &self.0.operations
    }
}

impl<'a> IntoIterator for &'a Operations {
    type Item = &'a Blob;
    type IntoIter = std::slice::Iter<'a, Blob>;
    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl From<Vec<Blob>> for Operations {
    fn from(operations: Vec<Blob>) -> Operations {
        Operations(Arc::new(Inner { operations: List(operations), hashes: OnceLock::new() }))
    }
}

impl FromIterator<Blob> for Operations {
    fn from_iter<I: IntoIterator<Item = Blob>>(operations: I) -> Operations {
        Vec::from_iter(operations).into()
    }
}

impl PartialEq for Operations {
    fn eq(&self, other: &Operations) -> bool {
        **self == **other
    }
}

impl Eq for Operations {}

impl PartialOrd for Operations {
    fn partial_cmp(&self, other: &Operations) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Operations {
    fn cmp(&self, other: &Operations) -> Ordering {
        (**self).cmp(other)
    }
}

impl fmt::Debug for Operations {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(out)
    }
}

impl Encode for Operations {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.0.operations.encode(encoder)
    }
}

impl<C> Decode<C> for Operations {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        List::decode(decoder).map(|List(operations)| operations.into())
    }
}

bincode::impl_borrow_decode!(Operations);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire;

    fn abridged(operations: &[&[u8]]) -> Vec<u8> {
        let operations: Operations = operations.iter().copied().map(Blob::from).collect();
        wire::encode(&operations.abridged_encoding())
    }

    #[test]
    fn only_large_operations_are_replaced_by_their_hashes() {
        let small = &[1; 256][..];
        let large = &[2; 257][..];
        let larger = &[3; 300][..];
        let hash = |operation| Digest::of(operation).0;
        let expected = [
            &3u64.to_le_bytes()[..],
            &257u64.to_le_bytes(),
            &hash(large),
            &256u64.to_le_bytes(),
            small,
            &300u64.to_le_bytes(),
            &hash(larger),
        ];
        assert_eq!(abridged(&[large, small, larger]), expected.concat());
    }

    #[test]
    fn hash_of_an_operation_cannot_pass_for_it() {
        let large = &[2; 257][..];
        assert_ne!(abridged(&[large]), abridged(&[&Digest::of(large).0]));
        assert_ne!(abridged(&[large]), abridged(&[&wire::encode(&Abridged::of(large))]));
    }
}
