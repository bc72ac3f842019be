//! Stores a large row in several values of a table.
//!
//! The database rounds the size of a value up to a power of two, and writes all of it. So a row
//! with one entry of 64 KiB would take 128 KiB.

use super::StoreError;
use super::rows::MAX_BYTES;
use redb::{AccessGuard, Key, StorageError};

/// Maximum bytes of a chunk. A row with several entries fits into one, also with the head of a
/// piece.
const CHUNK_BYTES: usize = MAX_BYTES + 64;

/// The chunks of a row, each with its index. An empty row has none.
pub(super) fn split(row: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    (0..).zip(row.chunks(CHUNK_BYTES))
}

/// A chunk with its key in a table.
type Stored<'a, K> = (AccessGuard<'a, K>, AccessGuard<'a, &'static [u8]>);

/// Joins chunks to rows, each with the key of its first chunk. `index` returns the index in a
/// chunk's key.
pub(super) fn join<'a, K: Key + 'static>(
    chunks: impl Iterator<Item = Result<Stored<'a, K>, StorageError>>,
    index: fn(K::SelfType<'_>) -> u32,
) -> impl Iterator<Item = Result<(AccessGuard<'a, K>, Vec<u8>), StoreError>> {
    let mut chunks = chunks.peekable();
    let continues = move |chunk: &Result<Stored<'a, K>, StorageError>| {
        chunk.as_ref().map_or(true, |(key, _)| index(key.value()) > 0)
    };
    std::iter::from_fn(move || {
        let first = chunks.next()?;
        Some(first.map_err(StoreError::from).and_then(|(key, first)| {
            let mut row = first.value().to_vec();
            while let Some(next) = chunks.next_if(continues) {
                row.extend_from_slice(next?.1.value());
            }
            Ok((key, row))
        }))
    })
}
