//! Model of the size of the store's history, and of the removal of its oldest revisions.

use crate::{Item, LeaseId};
use quorate_core::wire::Blob;
use std::collections::VecDeque;

/// Bytes of an entry besides its key and its record.
const ENTRY_BYTES: u64 = 200;

/// Bytes of a record besides its value.
const RECORD_BYTES: u64 = 36;

/// Changes that are removed together. Each operation removes at least this many, if it can.
const GROUP: usize = 16;

/// The changes in the history.
#[derive(Clone, Debug)]
pub(super) struct Retention {
    max_bytes: u64,
    /// The lowest revision that can be read; 0 at the beginning.
    pub(super) first: u64,
    /// Revision and bytes of each change, the oldest first.
    changes: VecDeque<(u64, u64)>,
}

/// Returns the bytes of a key that exists. Its lease has another entry for it.
pub(super) fn present_bytes(item: &Item) -> u64 {
    let of_lease =
        if item.lease == LeaseId::NONE { 0 } else { ENTRY_BYTES + item.key.len() as u64 };
    ENTRY_BYTES + (item.key.len() + item.value.len()) as u64 + of_lease
}

impl Retention {
    pub(super) fn new(max_bytes: u64) -> Retention {
        Retention { max_bytes, first: 0, changes: VecDeque::new() }
    }

    /// Returns the size of the history.
    pub(super) fn bytes(&self) -> u64 {
        self.changes.iter().map(|(_, bytes)| *bytes).sum()
    }

    /// Adds a change. Returns its bytes.
    pub(super) fn add(&mut self, revision: u64, key: &Blob, before: Option<&Item>) -> u64 {
        let entry = ENTRY_BYTES + key.len() as u64;
        let bytes = entry + before.map_or(0, |item| entry + RECORD_BYTES + item.value.len() as u64);
        self.changes.push_back((revision, bytes));
        bytes
    }

    /// Removes old changes after an operation that added this much. Gives up revisions while the
    /// history is too large.
    pub(super) fn remove_old(&mut self, latest: u64, added_bytes: u64) {
        let before = self.bytes();
        let mut removed = 0;
        while removed < GROUP || before - self.bytes() < 2 * added_bytes {
            if let Some((oldest, ..)) = self.changes.front()
                && self.bytes() > self.max_bytes
            {
                self.first = self.first.max(latest.min(oldest + 1));
            }
            let old = self.changes.partition_point(|(revision, ..)| *revision < self.first);
            if old == 0 {
                return;
            }
            removed += self.changes.drain(..old.min(GROUP)).count();
        }
    }
}
