//! Entries of the state that both the history and the leases use. `history` lists their keys.

use super::operation::{Item, KvOutcome, KvRefusal};
use crate::LeaseId;
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::types::ClientId;
use quorate_core::wire::{self, Blob, Wire};
use quorate_state::data::{RawSnapshot, StoredValue};
use quorate_state::tree::TreeValue;

pub(super) const SUMMARY: Frozen<u8> = 0x00;

/// Reads and decodes the entry with this key.
pub(super) fn load<T: Wire>(snapshot: &RawSnapshot<'_>, key: &[u8]) -> Option<T> {
    wire::decode(&snapshot.get(key)?.read(), wire::MAX_BYTES).ok()
}

/// The state of the whole store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StoreSummary {
    /// The latest revision. Each operation that changes keys raises it by one.
    pub revision: u64,
    /// The lowest revision that can be read; 0 if no history was deleted.
    pub first: u64,
    /// The bytes of all current keys and permanent entries.
    pub data_bytes: u64,
    /// The bytes of the history.
    pub history_bytes: u64,
    /// The number of leases.
    pub leases: u64,
    /// Bytes added to the history since idle watches were last woken: see `history::WatchWakeups`.
    pub(super) unmarked_bytes: u64,
}

impl StoreSummary {
    /// Reads the summary.
    pub fn of(snapshot: &RawSnapshot<'_>) -> StoreSummary {
        load(snapshot, &[SUMMARY]).unwrap_or(StoreSummary {
            revision: 1,
            first: 0,
            data_bytes: 0,
            history_bytes: 0,
            leases: 0,
            unmarked_bytes: 0,
        })
    }

    pub(super) fn add_history(&mut self, bytes: u64) {
        self.history_bytes += bytes;
        self.unmarked_bytes += bytes;
    }

    /// The size of the store, for its users.
    pub(super) fn size(&self) -> KvOutcome {
        let StoreSummary { first, data_bytes, history_bytes, leases, .. } = *self;
        KvOutcome::Size { first, data_bytes, history_bytes, leases }
    }

    /// Requires that the data stays within its limit, unless it does not grow.
    pub(super) fn require_room(&self, added: i64, limit: u64) -> Result<(), KvRefusal> {
        if added > 0 && self.data_bytes.saturating_add_signed(added) > limit {
            return Err(KvRefusal::Full { limit });
        }
        Ok(())
    }

    /// Requires that a revision exists, and that its history was not deleted.
    pub(super) fn require(&self, revision: u64) -> Result<(), KvRefusal> {
        if revision < self.first {
            return Err(KvRefusal::Compacted);
        }
        if revision > self.revision {
            return Err(KvRefusal::Future);
        }
        Ok(())
    }
}

/// A key's value and its metadata. In the state, the metadata is a head of fixed size, and the
/// value follows it.
#[derive(Clone, Copy, Debug)]
pub struct KeyRecord<'a> {
    /// The revision at which the key was created.
    pub created: u64,
    /// The revision of the last change.
    pub modified: u64,
    /// The number of changes since the key was created; 0 if the key was deleted.
    pub version: u64,
    /// The lease with which the key ends.
    pub lease: LeaseId,
    /// The client that wrote the key last.
    pub owner: ClientId,
    pub value: StoredValue<'a>,
}

/// Bytes of a record before its value. The tree hashes a head of exactly this size apart from the
/// rest, so it can reuse the digest that is already known for a large value (ID-8).
const RECORD_BYTES: Frozen<usize> = quorate_state::tree::VALUE_HEAD_BYTES;

impl<'a> KeyRecord<'a> {
    /// The record of a key that does not exist.
    pub(super) const NOTHING: KeyRecord<'a> = KeyRecord {
        created: 0,
        modified: 0,
        version: 0,
        lease: LeaseId::NONE,
        owner: ClientId(0),
        value: StoredValue::uncounted(&[]),
    };

    /// Decodes a record that the current operation has written or replaced. Its bytes were charged
    /// to the operation's work then, so reading them through the result is not charged again.
    pub(super) fn from_value(value: &'a TreeValue) -> KeyRecord<'a> {
        KeyRecord::of(StoredValue::uncounted_value(value))
    }

    /// Decodes a record of the state. A damaged record yields wrong fields instead of a panic,
    /// because the replica must keep running until the next checkpoint reveals the damage.
    pub(super) fn of(stored: StoredValue<'a>) -> KeyRecord<'a> {
        let (head, value) = stored.read_head();
        let head = head.unwrap_or(&[0; RECORD_BYTES]);
        let number = |at: usize| u64::from_le_bytes(head[at..at + 8].try_into().expect("8 bytes"));
        let short = |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().expect("4 bytes"));
        KeyRecord {
            created: number(0),
            modified: number(8),
            version: number(16),
            lease: LeaseId(number(24)),
            owner: ClientId(short(32)),
            value,
        }
    }

    pub(super) fn to_value(self) -> TreeValue {
        let mut head = [0; RECORD_BYTES];
        let (numbers, owner) = head.split_at_mut(32);
        for (place, number) in
            numbers.chunks_mut(8).zip([self.created, self.modified, self.version, self.lease.0])
        {
            place.copy_from_slice(&number.to_le_bytes());
        }
        owner.copy_from_slice(&self.owner.0.to_le_bytes());
        TreeValue::with_head(head, &self.value.read())
    }

    /// Converts the record into the item that clients see. Leaves the value out unless `has_value`.
    pub(super) fn item(&self, key: &[u8], has_value: bool) -> Item {
        let value = if has_value { self.value.read()[..].into() } else { Blob::default() };
        let KeyRecord { created, modified, version, lease, owner, .. } = *self;
        Item { key: key.into(), value, created, modified, version, lease, writer: owner }
    }
}
