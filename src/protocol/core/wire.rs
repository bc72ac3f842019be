//! The canonical binary encoding of all messages, log records and state.
//!
//! Each value has exactly one encoding: fixed-width little-endian integers, and lengths as `u64`.
//! There are no maps, floats or zero-sized elements. Signatures and digests cover these bytes.
//!
//! Decoding does not trust lengths: a [`List`] or [`Blob`] longer than the remaining input is
//! refused before memory is allocated. Trailing bytes are refused.
//!
//! Only this module configures bincode. Other modules derive or implement its traits.

use crate::Frozen;
use crate::types::View;
use bincode::de::read::{Reader, SliceReader};
use bincode::de::{BorrowDecode, BorrowDecoder, Decode, Decoder, DecoderImpl};
use bincode::enc::write::SizeWriter;
use bincode::enc::{Encode, Encoder, EncoderImpl};
use bincode::error::{DecodeError, EncodeError};
use std::fmt;
use std::ops::Deref;

pub use crate::blob::{Blob, MIN_SHARED_BYTES};

/// Maximum bytes of an encoded value. Connections apply lower limits to each kind of message.
pub const MAX_BYTES: Frozen<usize> = 64 << 20;

/// What [`decode_untrusted`] may allocate for each byte of its input. A list of empty blobs needs
/// five.
const MEMORY_PER_BYTE: Frozen<usize> = 8;

/// What `decode_untrusted` may allocate in addition, whatever the size of its input, so that a
/// short encoding of a large type is no problem.
const MEMORY_SLACK: Frozen<usize> = 64 << 10;

const MAX_MEMORY: Frozen<usize> = MEMORY_PER_BYTE * MAX_BYTES + MEMORY_SLACK;

const CONFIGURATION: bincode::config::Configuration<
    bincode::config::LittleEndian,
    bincode::config::Fixint,
> = bincode::config::legacy();

/// A type that can be encoded and decoded.
pub trait Wire: Encode + Decode<()> {}
impl<T: Encode + Decode<()>> Wire for T {}

/// Whether a message may overtake others on its connection (TR-1).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Priority {
    /// Overtakes bulk messages.
    Urgent,
    /// A view-change or new-view for this view. It overtakes bulk messages, too. But it can be
    /// large, so it lets urgent ones pass, and it is dropped when one for a later view follows.
    ForView(View),
    /// Overtakes nothing.
    Bulk,
}

/// Why bytes could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The input exceeds the limit for this kind of value.
    #[error("{bytes} bytes exceed the limit of {limit}")]
    TooLarge {
        /// The input's length.
        bytes: usize,
        /// The maximum length.
        limit: usize,
    },
    /// The value ends before the input does.
    #[error("{extra} extra bytes after the end of the value")]
    Trailing {
        /// The number of bytes after the value.
        extra: usize,
    },
    /// The value would take far more memory than its encoding.
    #[error("the value needs too much memory for its size")]
    TooMuchMemory,
    /// The input is not an encoding of this type.
    #[error("malformed value: {0}")]
    Unreadable(String),
}

/// The canonical encoding of a value.
pub fn encode<T: Encode>(value: &T) -> Vec<u8> {
    bincode::encode_to_vec(value, CONFIGURATION).expect("encoding our types cannot fail")
}

/// Appends the canonical encoding of a value to `out`.
pub fn encode_into<T: Encode>(value: &T, out: &mut Vec<u8>) {
    // A growing buffer would copy large values several times.
    out.reserve(size(value));
    bincode::encode_into_std_write(value, out, CONFIGURATION)
        .expect("encoding our types to memory cannot fail");
}

/// The length of the encoding in bytes, computed without encoding.
pub fn size<T: Encode>(value: &T) -> usize {
    let mut encoder = EncoderImpl::new(SizeWriter::default(), CONFIGURATION);
    value.encode(&mut encoder).expect("encoding our types cannot fail");
    encoder.into_writer().bytes_written
}

/// Decodes a value from exactly these bytes.
pub fn decode<T: Decode<()>>(bytes: &[u8], limit: usize) -> Result<T, Malformed> {
    if bytes.len() > limit.min(MAX_BYTES) {
        return Err(Malformed::TooLarge { bytes: bytes.len(), limit: limit.min(MAX_BYTES) });
    }
    let (value, read) = bincode::decode_from_slice(bytes, CONFIGURATION)
        .map_err(|error| Malformed::Unreadable(error.to_string()))?;
    match bytes.len() - read {
        0 => Ok(value),
        extra => Err(Malformed::Trailing { extra }),
    }
}

/// Like [`decode`], but stops before the value takes more than eight times the memory of its
/// encoding.
///
/// A list of five-byte values that each take 150 bytes in memory would turn a frame into gigabytes.
/// Correct replicas send clients nothing like that.
pub fn decode_untrusted<T: Decode<()>>(bytes: &[u8]) -> Result<T, Malformed> {
    if bytes.len() > MAX_BYTES {
        return Err(Malformed::TooLarge { bytes: bytes.len(), limit: MAX_BYTES });
    }
    let configuration = CONFIGURATION.with_limit::<MAX_MEMORY>();
    let mut decoder = DecoderImpl::new(SliceReader::new(bytes), configuration, ());
    // The limit of bincode is a constant, so we use up the part that this input is not entitled to.
    let allowed = MEMORY_PER_BYTE * bytes.len() + MEMORY_SLACK;
    let decoded =
        decoder.claim_bytes_read(MAX_MEMORY - allowed).and_then(|()| T::decode(&mut decoder));
    match decoded {
        Ok(value) if decoder.reader().peek_read(1).is_none() => Ok(value),
        Ok(_) => Err(Malformed::Unreadable("extra bytes after the end of the value".to_owned())),
        Err(DecodeError::LimitExceeded) => Err(Malformed::TooMuchMemory),
        Err(error) => Err(Malformed::Unreadable(error.to_string())),
    }
}

/// Decodes a value from the first bytes, and ignores the others.
pub fn decode_beginning<T: Decode<()>>(bytes: &[u8]) -> Result<T, Malformed> {
    bincode::decode_from_slice(bytes, CONFIGURATION)
        .map(|(value, _)| value)
        .map_err(|error| Malformed::Unreadable(error.to_string()))
}

/// Reads a length, and refuses it if the remaining input is shorter.
///
/// Each element takes at least one byte. [`decode`] reads from a slice, so `peek_read` sees all of
/// the remaining input.
fn claimed_length<D: Decoder>(decoder: &mut D) -> Result<usize, DecodeError> {
    let claimed = u64::decode(decoder)?;
    let claimed = usize::try_from(claimed)
        .map_err(|_| DecodeError::Other("a length exceeds the address space"))?;
    if decoder.reader().peek_read(claimed).is_none() {
        return Err(DecodeError::Other("a length exceeds the remaining input"));
    }
    Ok(claimed)
}

/// A list that is allocated as its elements are decoded, not ahead by its claimed length.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, bincode::Encode)]
pub struct List<T>(pub Vec<T>);

impl<T> Default for List<T> {
    fn default() -> Self {
        List(Vec::new())
    }
}

impl<T> Deref for List<T> {
    type Target = [T];
    fn deref(&self) -> &[T] {
        &self.0
    }
}

impl<T> FromIterator<T> for List<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        List(items.into_iter().collect())
    }
}

impl<T> From<Vec<T>> for List<T> {
    fn from(items: Vec<T>) -> Self {
        List(items)
    }
}

impl<'a, T> IntoIterator for &'a List<T> {
    type Item = &'a T;
    type IntoIter = std::slice::Iter<'a, T>;
    fn into_iter(self) -> Self::IntoIter {
        self.0.iter()
    }
}

impl<T> IntoIterator for List<T> {
    type Item = T;
    type IntoIter = std::vec::IntoIter<T>;
    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl<T: fmt::Debug> fmt::Debug for List<T> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

impl<C, T: Decode<C>> Decode<C> for List<T> {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        const { assert!(size_of::<T>() > 0, "elements must have a size") };
        let claimed = claimed_length(decoder)?;
        // Only `decode_untrusted` has a limit that this counts against.
        decoder.claim_bytes_read(claimed.saturating_mul(size_of::<T>()))?;
        // Start small: an element may take one byte of input but many bytes of memory.
        let mut items = Vec::with_capacity(claimed.min(64));
        for _ in 0..claimed {
            items.push(T::decode(decoder)?);
        }
        Ok(List(items))
    }
}

impl<'de, C, T: Decode<C>> BorrowDecode<'de, C> for List<T> {
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(
        decoder: &mut D,
    ) -> Result<Self, DecodeError> {
        Self::decode(decoder)
    }
}

impl Encode for Blob {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        use bincode::enc::write::Writer;
        (self.len() as u64).encode(encoder)?;
        encoder.writer().write(self)
    }
}

impl<C> Decode<C> for Blob {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let claimed = claimed_length(decoder)?;
        Blob::decode_bytes(decoder, claimed)
    }
}

impl Blob {
    /// Decodes the bytes that follow a length.
    pub(crate) fn decode_bytes<D: Decoder>(
        decoder: &mut D,
        claimed: usize,
    ) -> Result<Blob, DecodeError> {
        let reference_counts = 2 * size_of::<usize>();
        decoder.claim_bytes_read(claimed.saturating_add(reference_counts))?;
        let reader = decoder.reader();
        let bytes = reader
            .peek_read(claimed)
            .ok_or(DecodeError::Other("a length exceeds the remaining input"))?;
        let blob = Blob::from(bytes);
        reader.consume(claimed);
        Ok(blob)
    }
}

bincode::impl_borrow_decode!(Blob);

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 1 << 20;

    #[test]
    fn lists_and_blobs_survive_encoding() {
        let value: (List<Blob>, u16) = (List(vec![Blob::from("a"), Blob::default()]), 7);
        let bytes = encode(&value);
        assert_eq!(bytes.len(), 8 + 8 + 1 + 8 + 2);
        assert_eq!(size(&value), bytes.len());
        assert_eq!(decode::<(List<Blob>, u16)>(&bytes, LIMIT).expect("it was encoded"), value);
    }

    #[test]
    fn trailing_bytes_are_refused() {
        let mut bytes = encode(&7u64);
        bytes.push(0);
        assert_eq!(decode::<u64>(&bytes, LIMIT), Err(Malformed::Trailing { extra: 1 }));
    }

    #[test]
    fn truncated_values_are_refused() {
        let bytes = encode(&List(vec![Blob::from("abc"), Blob::from("d")]));
        for length in 0..bytes.len() {
            assert!(decode::<List<Blob>>(&bytes[..length], LIMIT).is_err(), "{length}");
        }
    }

    /// Fault D1.
    #[test]
    fn claimed_lengths_beyond_the_input_are_refused() {
        for claimed in [9u64, 1 << 32, 1 << 40, u64::MAX] {
            let mut bytes = encode(&claimed);
            bytes.extend([0; 8]);
            assert!(decode::<Blob>(&bytes, LIMIT).is_err(), "{claimed}");
            assert!(decode::<List<u64>>(&bytes, LIMIT).is_err(), "{claimed}");
            assert!(decode::<List<List<u64>>>(&bytes, LIMIT).is_err(), "{claimed}");
        }
    }

    /// Fault D1.
    #[test]
    fn untrusted_input_takes_memory_in_proportion_to_its_size() {
        let inflating: List<Option<[u64; 16]>> = List(vec![None; 100_000]);
        let decoded = decode_untrusted::<List<Option<[u64; 16]>>>(&encode(&inflating));
        assert_eq!(decoded, Err(Malformed::TooMuchMemory));

        let empty_blobs = List(vec![Blob::default(); 100_000]);
        let mut bytes = encode(&empty_blobs);
        assert_eq!(decode_untrusted(&bytes), Ok(empty_blobs));
        bytes.push(0);
        assert!(decode_untrusted::<List<Blob>>(&bytes).is_err());
    }

    #[test]
    fn input_above_the_limit_is_refused() {
        let bytes = encode(&List(vec![0u8; 100]));
        assert_eq!(
            decode::<List<u8>>(&bytes, 50),
            Err(Malformed::TooLarge { bytes: 108, limit: 50 })
        );
    }

    /// Fault D2.
    #[test]
    fn unknown_enum_tags_are_refused() {
        assert!(decode::<bool>(&[2], LIMIT).is_err());
        assert!(decode::<Option<u8>>(&[2, 0], LIMIT).is_err());
        assert!(decode::<Option<u8>>(&[1], LIMIT).is_err());
    }
}
