//! Large values within operations, marked so that each process hashes them once (ID-8).
//!
//! A value is covered by two digests: that of its operation, which the client signs, and that of
//! the state, which the replicas sign. If both covered its bytes, a replica would hash them twice.
//! So both cover its hash instead.
//!
//! The protocol does not decode operations. A service therefore shows where a value is, by a mark
//! in place of its usual length:
//!
//! ```text
//! operation   … q v a l │ length (4) │ the value      │ …
//! hashed      … q v a l │ length (4) │ SHA-256 of it  │ …
//! ```
//!
//! Marks are found by their bytes alone, from left to right, so anybody can compute the hash of any
//! operation. Other data may look like a mark; it is then hashed in the same way, which is
//! harmless. Two operations of one length never have the same hashed bytes: up to their first
//! difference, they have the same marks.

use crate::Frozen;
use crate::blob::is_same;
use crate::types::Digest;
use crate::wire::Blob;
use bincode::de::read::Reader;
use bincode::de::{Decode, Decoder};
use bincode::enc::write::Writer;
use bincode::enc::{Encode, Encoder};
use bincode::error::{DecodeError, EncodeError};
use std::ops::Range;

/// Values of at least this size are marked.
pub const MIN_MARKED_BYTES: Frozen<usize> = 1 << 10;

const TAG: Frozen<[u8; 4]> = *b"qval";

/// A value in an operation. It is encoded like a [`Blob`], but with a mark if it is large.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MarkedValue(pub Blob);

impl Encode for MarkedValue {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        match u32::try_from(self.0.len()) {
            Ok(length) if self.0.len() >= MIN_MARKED_BYTES => {
                (TAG, length).encode(encoder)?;
                encoder.writer().write(&self.0)
            }
            // No decoder accepts a value of 4 GiB, in any form.
            _ => self.0.encode(encoder),
        }
    }
}

impl<C> Decode<C> for MarkedValue {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<MarkedValue, DecodeError> {
        let is_marked = decoder.reader().peek_read(TAG.len()) == Some(&TAG);
        let value = if is_marked {
            let (_, length) = <([u8; 4], u32)>::decode(decoder)?;
            Blob::decode_bytes(decoder, length as usize)?
        } else {
            Blob::decode(decoder)?
        };
        if is_marked != (value.len() >= MIN_MARKED_BYTES) {
            return Err(DecodeError::Other("exactly the large values must be marked"));
        }
        Ok(MarkedValue(value))
    }
}

bincode::impl_borrow_decode!(MarkedValue);

/// A marked value of an operation.
struct HashedValue {
    bytes: Range<usize>,
    hash: Digest,
}

/// The hash of an operation, and those of its marked values.
pub(crate) struct OperationHash {
    pub(crate) hash: Digest,
    values: Vec<HashedValue>,
}

impl OperationHash {
    pub(crate) fn of(operation: &[u8]) -> OperationHash {
        let mut values = Vec::new();
        let mut from = 0;
        while let Some(bytes) = next_value(operation, from) {
            from = bytes.end;
            values.push(HashedValue { hash: Digest::of(&operation[bytes.clone()]), bytes });
        }

        let mut parts: Vec<&[u8]> = Vec::new();
        let mut from = 0;
        for value in &values {
            parts.push(&operation[from..value.bytes.start]);
            parts.push(&value.hash.0);
            from = value.bytes.end;
        }
        parts.push(&operation[from..]);
        OperationHash { hash: Digest::of_parts(&parts), values }
    }

    pub(crate) fn known_hashes<'a>(&'a self, operation: &'a [u8]) -> KnownHashes<'a> {
        KnownHashes { operation, values: &self.values }
    }
}

/// Finds the first marked value from an offset on. A mark counts only if its value is large, and
/// ends within the operation.
fn next_value(operation: &[u8], from: usize) -> Option<Range<usize>> {
    memchr::memmem::find_iter(&operation[from..], &TAG).find_map(|offset| {
        let (length, rest) = operation[from + offset + TAG.len()..].split_first_chunk()?;
        let length = u32::from_le_bytes(*length) as usize;
        let start = operation.len() - rest.len();
        (MIN_MARKED_BYTES..=rest.len()).contains(&length).then(|| start..start + length)
    })
}

/// The hashes of the marked values in the operation that is being executed.
#[derive(Clone, Copy, Default)]
pub struct KnownHashes<'a> {
    operation: &'a [u8],
    /// The marked values that were not taken yet.
    values: &'a [HashedValue],
}

impl KnownHashes<'_> {
    /// The SHA-256 hash of these bytes, if they are the next marked value of their size.
    ///
    /// Services write values in the order of the operation. So one comparison is enough, and a
    /// client cannot cause more by many values that are nearly equal.
    pub fn take(&mut self, bytes: &[u8]) -> Option<Digest> {
        let index = self.values.iter().position(|value| value.bytes.len() == bytes.len())?;
        let value = &self.values[index];
        if !is_same(&self.operation[value.bytes.clone()], bytes) {
            return None;
        }
        self.values = &self.values[index + 1..];
        Some(value.hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire;

    fn marked(byte: u8, length: usize) -> Vec<u8> {
        wire::encode(&MarkedValue(vec![byte; length].into()))
    }

    fn hash(operation: &[u8]) -> Digest {
        OperationHash::of(operation).hash
    }

    #[test]
    fn each_value_has_one_encoding() {
        let decode = |bytes: &[u8]| {
            wire::decode::<MarkedValue>(bytes, usize::MAX).map(|value| value.0.len())
        };
        assert_eq!(decode(&marked(1, 1023)), Ok(1023));
        assert_eq!(decode(&marked(1, 1024)), Ok(1024));
        assert!(decode(&wire::encode(&Blob::from(vec![1; 1024]))).is_err());
        assert!(decode(&[&TAG[..], &[1, 0, 0, 0, 7]].concat()).is_err());
        assert!(decode(&marked(1, 1024)[..1031]).is_err());
    }

    #[test]
    fn hash_covers_marked_values_by_their_hashes() {
        let operation = [b"a", &marked(1, 1024)[..], b"b"].concat();
        let value = Digest::of(&[1; 1024]);
        assert_eq!(hash(&operation), Digest::of_parts(&[b"aqval\0\x04\0\0", &value.0, b"b"]));

        let cut = &operation[..operation.len() - 2];
        assert_eq!(hash(cut), Digest::of(cut), "the value does not end within it");
    }

    /// If the sender chose which marks count, these two would have the same hashed bytes.
    #[test]
    fn hash_of_a_value_cannot_pass_for_it() {
        let abridged = |byte| [&marked(byte, 1024)[..8], &Digest::of(&[byte; 1024]).0].concat();
        let one = [marked(1, 1024), abridged(2)].concat();
        let other = [abridged(1), marked(2, 1024)].concat();
        assert_eq!(one.len(), other.len());
        assert_ne!(hash(&one), hash(&other));
    }

    #[test]
    fn known_hash_is_only_given_for_equal_bytes() {
        let operation = [marked(1, 2000), marked(2, 2000), marked(3, 3000)].concat();
        let hashed = OperationHash::of(&operation);
        let mut known = hashed.known_hashes(&operation);
        assert_eq!(known.take(&[9; 2000]), None);
        for value in [&[1; 2000][..], &[2; 2000], &[3; 3000]] {
            assert_eq!(known.take(value), Some(Digest::of(value)));
        }
    }
}
