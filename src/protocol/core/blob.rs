//! Bytes that are cheap to clone, and how a large value keeps one buffer from the socket to the
//! tree.
//!
//! A value is nested in an operation, and that in a frame. Decoding each layer would copy it again.
//! So the owner of the outer layer *lends* its buffer while the inner one is decoded
//! ([`Blob::lend`]). A blob that is then made from those bytes refers to them instead.
//!
//! A blob keeps its whole buffer alive. If any part could be shared, a client could keep a batch
//! of 4 MiB in every replica's memory with each small value, and no quota would notice. So a blob
//! shares a buffer only if it fills nearly all of it. Any other part is copied into a buffer of its
//! own, which the next layer can share.

use std::cell::Cell;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::{Deref, Range};
use std::sync::Arc;

/// Smaller blobs are always copied, which costs less than the bookkeeping of a shared buffer.
pub const MIN_SHARED_BYTES: usize = 16 << 10;

type Buffer = Arc<Vec<u8>>;

thread_local! {
    /// The buffer that is lent at the moment. It is not passed as an argument, because bincode's
    /// derived decoders and a service's code lie between the lender and the borrower. It changes
    /// only where bytes are stored, and never what they are.
    static LENT: Cell<Option<Buffer>> = const { Cell::new(None) };
}

/// Opaque bytes that are cheap to clone: keys, values, operations, results.
#[derive(Clone)]
pub struct Blob(Storage);

#[derive(Clone)]
enum Storage {
    Own(Arc<[u8]>),
    Shared(Arc<Part>),
}

// Every entry of the state has a blob, so a blob must stay small.
const _: () = assert!(size_of::<Blob>() == 2 * size_of::<usize>());

struct Part {
    buffer: Buffer,
    range: Range<usize>,
}

impl Blob {
    /// Joins parts, and copies each byte once.
    pub fn concat(head: &[u8], rest: &[u8]) -> Blob {
        let mut bytes: Arc<[u8]> = std::iter::repeat_n(0, head.len() + rest.len()).collect();
        let (first, second) = Arc::get_mut(&mut bytes).expect("it is new").split_at_mut(head.len());
        first.copy_from_slice(head);
        second.copy_from_slice(rest);
        Blob(Storage::Own(bytes))
    }

    /// Takes over a buffer without copying it, also if it has much unused capacity.
    pub fn from_buffer(buffer: Vec<u8>) -> Blob {
        let range = 0..buffer.len();
        Blob(Storage::Shared(Arc::new(Part { buffer: Arc::new(buffer), range })))
    }

    /// Runs `work`. A blob that it makes from nearly all of these bytes shares their buffer.
    pub fn lend<T>(&self, work: impl FnOnce() -> T) -> T {
        /// Ends the loan, also if the meter stops a service by unwinding.
        struct Loan {
            earlier: Option<Buffer>,
        }

        impl Drop for Loan {
            fn drop(&mut self) {
                LENT.set(self.earlier.take());
            }
        }

        let Storage::Shared(part) = &self.0 else { return work() };
        let _loan = Loan { earlier: LENT.replace(Some(Arc::clone(&part.buffer))) };
        work()
    }
}

impl Part {
    /// The part of the lent buffer that holds these very bytes, if it is worth keeping that buffer
    /// for them.
    fn of_lent_buffer(bytes: &[u8]) -> Option<Part> {
        let buffer = LENT.take()?;
        LENT.set(Some(Arc::clone(&buffer)));

        let start = bytes.as_ptr().addr().checked_sub(buffer.as_ptr().addr())?;
        let range = start..start + bytes.len();
        let is_within = range.end <= buffer.len();
        (is_within && fills_nearly_all(bytes, &buffer)).then_some(Part { buffer, range })
    }
}

/// Whether a buffer takes at most an eighth more memory than the bytes that it is kept for.
fn fills_nearly_all(bytes: &[u8], buffer: &Vec<u8>) -> bool {
    buffer.capacity() <= bytes.len() + bytes.len() / 8
}

impl From<&[u8]> for Blob {
    fn from(bytes: &[u8]) -> Self {
        if bytes.len() < MIN_SHARED_BYTES {
            return Blob(Storage::Own(bytes.into()));
        }
        match Part::of_lent_buffer(bytes) {
            Some(part) => Blob(Storage::Shared(Arc::new(part))),
            None => Blob::from_buffer(bytes.to_vec()),
        }
    }
}

impl From<Vec<u8>> for Blob {
    fn from(bytes: Vec<u8>) -> Self {
        if bytes.len() >= MIN_SHARED_BYTES && fills_nearly_all(&bytes, &bytes) {
            return Blob::from_buffer(bytes);
        }
        Blob::from(&bytes[..])
    }
}

impl From<&str> for Blob {
    fn from(text: &str) -> Self {
        Blob::from(text.as_bytes())
    }
}

impl Default for Blob {
    fn default() -> Self {
        Blob(Storage::Own(Arc::default()))
    }
}

impl Deref for Blob {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match &self.0 {
            Storage::Own(bytes) => bytes,
            Storage::Shared(part) => &part.buffer[part.range.clone()],
        }
    }
}

impl AsRef<[u8]> for Blob {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl std::borrow::Borrow<[u8]> for Blob {
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl PartialEq for Blob {
    fn eq(&self, other: &Blob) -> bool {
        is_same(self, other)
    }
}

/// Compares bytes, but spares the work for clones, which can be large.
pub(crate) fn is_same(one: &[u8], other: &[u8]) -> bool {
    std::ptr::eq(one, other) || one == other
}

impl Eq for Blob {}

impl PartialOrd for Blob {
    fn partial_cmp(&self, other: &Blob) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Blob {
    fn cmp(&self, other: &Blob) -> Ordering {
        self[..].cmp(other)
    }
}

impl Hash for Blob {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self[..].hash(hasher);
    }
}

impl fmt::Debug for Blob {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "\"{}\"", self.escape_ascii())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FRAME_BYTES: usize = 9 * MIN_SHARED_BYTES;

    fn frame() -> Blob {
        Blob::from(Vec::from_iter((0..FRAME_BYTES).map(|index| (index % 251) as u8)))
    }

    fn is_shared(outer: &Blob, range: Range<usize>) -> bool {
        let bytes = &outer[range];
        let inner = outer.lend(|| Blob::from(bytes));
        assert_eq!(*inner, *bytes);
        inner.as_ptr() == bytes.as_ptr()
    }

    #[test]
    fn part_is_shared_only_if_it_fills_nearly_all_of_its_buffer() {
        assert!(is_shared(&frame(), MIN_SHARED_BYTES..FRAME_BYTES));
        assert!(!is_shared(&frame(), MIN_SHARED_BYTES + 1..FRAME_BYTES));
    }

    /// Otherwise each layer could waste another eighth.
    #[test]
    fn part_of_a_part_is_measured_against_the_whole_buffer() {
        let frame = frame();
        let operation = frame.lend(|| Blob::from(&frame[MIN_SHARED_BYTES..]));
        assert!(!is_shared(&operation, 1..operation.len()));
    }

    #[test]
    fn unused_capacity_counts_as_part_of_a_buffer() {
        let mut buffer = Vec::with_capacity(2 * FRAME_BYTES);
        buffer.extend_from_slice(&frame());
        assert!(!is_shared(&Blob::from_buffer(buffer), 0..FRAME_BYTES));
    }

    #[test]
    fn bytes_outside_of_the_lent_buffer_are_copied() {
        let frames = [frame(), Blob::from(vec![7; FRAME_BYTES])];
        for (lender, other) in [(&frames[0], &frames[1]), (&frames[1], &frames[0])] {
            assert_eq!(lender.lend(|| Blob::from(&other[..])), *other);
        }
    }

    #[test]
    fn loan_ends_when_the_borrower_unwinds() {
        let frame = frame();
        let stopped = std::panic::catch_unwind(|| {
            frame.lend(|| std::panic::resume_unwind(Box::new(())));
        });
        assert!(stopped.is_err());
        assert_ne!(Blob::from(&frame[..]).as_ptr(), frame.as_ptr());
    }
}
