//! Packs many entries into one row of a table, because each row takes at least a page.
//!
//! Each key is stored as its length (4), the length of the rest (4), the key, and the rest. That is
//! empty for a removed key. Otherwise it is the stamp (8), and then the byte 0 and a small value,
//! or the byte 1 and the digest of a large one.

use super::values;
use quorate_core::types::{Digest, Seq};
use quorate_state::tree::Entry;

/// Maximum bytes of a row, if it has several entries. With the database's overhead, that is sixteen
/// pages.
pub(super) const MAX_BYTES: usize = 60_000;

/// Bytes of an entry besides its key and value.
const HEAD_BYTES: usize = 17;

const SMALL: u8 = 0;
const LARGE: u8 = 1;

/// The most bytes that a key and its entry take in a row.
pub(super) fn stored_bytes(key: &[u8], entry: Option<&Entry>) -> usize {
    let value_bytes = |entry: &Entry| {
        entry.value.digest_if_large().map_or(entry.value.len(), |digest| digest.0.len())
    };
    HEAD_BYTES + key.len() + entry.map_or(0, value_bytes)
}

/// A row being built: keys in order, each with its entry, or without if it was removed.
#[derive(Default)]
pub(super) struct Row {
    bytes: Vec<u8>,
}

impl Row {
    /// Whether the row has room for this key and entry.
    pub(super) fn has_room(&self, key: &[u8], entry: Option<&Entry>) -> bool {
        self.is_empty() || self.bytes.len() + stored_bytes(key, entry) <= MAX_BYTES
    }

    pub(super) fn push(&mut self, key: &[u8], entry: Option<&Entry>) {
        let Some(entry) = entry else { return self.push_stored(key, &[]) };
        let stamp = entry.changed.0.to_le_bytes();
        match entry.value.digest_if_large() {
            Some(digest) => self.push_stored(key, &[&stamp, &[LARGE], &digest.0]),
            None => self.push_stored(key, &[&stamp, &[SMALL], &entry.value.whole()]),
        }
    }

    /// Adds a key with the parts of its stored entry.
    pub(super) fn push_stored(&mut self, key: &[u8], parts: &[&[u8]]) {
        for length in [key.len(), parts.iter().map(|part| part.len()).sum()] {
            self.bytes.extend_from_slice(&(length as u32).to_le_bytes());
        }
        self.bytes.extend_from_slice(key);
        for part in parts {
            self.bytes.extend_from_slice(part);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) fn clear(&mut self) {
        self.bytes.clear();
    }
}

/// The keys of a row with their stored entries; None for an invalid one.
pub(super) fn stored(mut rest: &[u8]) -> impl Iterator<Item = Option<(&[u8], &[u8])>> {
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let found = split_first(&mut rest);
        rest = if found.is_some() { rest } else { &[] };
        Some(found)
    })
}

fn split_first<'a>(bytes: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let (key_length, rest) = bytes.split_first_chunk::<4>()?;
    let (entry_length, rest) = rest.split_first_chunk::<4>()?;
    let (key, rest) = rest.split_at_checked(u32::from_le_bytes(*key_length) as usize)?;
    let (entry, rest) = rest.split_at_checked(u32::from_le_bytes(*entry_length) as usize)?;
    *bytes = rest;
    Some((key, entry))
}

/// The entries of a row; None for an invalid one.
///
/// A key whose large value was deleted counts as removed. A later delta then replaces its entry, or
/// else the state has a wrong digest.
pub(super) fn entries<'a>(
    row: &'a [u8],
    values: &'a values::Loaded,
) -> impl Iterator<Item = Option<(&'a [u8], Option<Entry>)>> {
    stored(row).map(|found| {
        let (key, entry) = found?;
        if entry.is_empty() {
            return Some((key, None));
        }
        let (stamp, rest) = entry.split_first_chunk()?;
        let value = match rest.split_first()? {
            (&SMALL, value) => Some(value.into()),
            (&LARGE, digest) => values.get(&Digest(digest.try_into().ok()?)).cloned(),
            _ => return None,
        };
        Some((key, value.map(|value| Entry::new(value, Seq(u64::from_le_bytes(*stamp))))))
    })
}
