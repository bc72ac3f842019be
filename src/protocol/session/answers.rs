//! Keeps the answers to a quorum read until enough of them match.

use quorate_core::types::Digest;
use quorate_core::wire::Blob;
use quorate_message::transport::SMALL_BYTES;
use std::cell::LazyCell;

/// Maximum bytes of large results that all open reads keep in full.
pub(super) const MAX_KEPT_BYTES: usize = 16 << 20;

/// A replica's result, for comparing it with later ones.
///
/// Comparing is much faster than hashing, so results are usually kept in full. But a faulty replica
/// could answer each of a thousand open reads with a megabyte. A digest is enough then: the answer
/// that completes the quorum has the result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum KeptResult {
    Full(Blob),
    Digest(Digest),
}

impl KeptResult {
    /// The form in which a read keeps a result. It equals a known one if the results are equal, and
    /// then shares its memory.
    ///
    /// `room` returns how many more bytes may be kept in full.
    pub(super) fn new<'a>(
        result: &Blob,
        mut known: impl Iterator<Item = &'a KeptResult>,
        room: impl FnOnce() -> usize,
    ) -> KeptResult {
        let digest = LazyCell::new(|| Digest::of(result));
        let equal = known.find(|known| match known {
            KeptResult::Full(other) => other == result,
            KeptResult::Digest(other) => *other == *digest,
        });
        match equal {
            Some(equal) => equal.clone(),
            None if result.len() <= SMALL_BYTES || result.len() <= room() => {
                KeptResult::Full(result.clone())
            }
            None => KeptResult::Digest(*digest),
        }
    }

    pub(super) fn full(&self) -> Option<&Blob> {
        match self {
            KeptResult::Full(result) => Some(result),
            KeptResult::Digest(_) => None,
        }
    }
}
