//! Model of the limits of the data, and of the quotas of clients and parties (CM-12).
//!
//! The store keeps sums. The model counts all keys again for each operation.

use super::retention::present_bytes;
use super::{Keys, Store};
use crate::{KvRefusal, LimitError};
use quorate_core::types::{ClientId, Span};

/// Bytes that a lease counts against the quota of its client.
const LEASE_BYTES: u64 = 200;

/// The limits of the whole store.
#[derive(Clone, Copy, Debug)]
pub struct Room {
    pub data_bytes: u64,
    /// The quota of each party. The model is exact only for clients whose rights stay the same.
    pub party_bytes: u64,
    pub leases: u64,
}

impl Room {
    pub const UNLIMITED: Room =
        Room { data_bytes: u64::MAX, party_bytes: u64::MAX, leases: u64::MAX };
}

/// The bytes of the keys that some clients have written last.
fn bytes_of(keys: &Keys, is_counted: impl Fn(ClientId) -> bool) -> u64 {
    keys.values().filter(|item| is_counted(item.writer)).map(present_bytes).sum()
}

impl Store {
    fn own_leases(&self) -> u64 {
        self.leases.values().filter(|lease| lease.owner.id == self.caller.id).count() as u64
    }

    fn require_quota(&self, keys: &Keys, leases: u64) -> Result<(), KvRefusal> {
        let used = bytes_of(keys, |client| client == self.caller.id) + leases * LEASE_BYTES;
        let exceeded = self.caller.quota.filter(|quota| used > *quota);
        exceeded.map_or(Ok(()), |limit| Err(KvRefusal::Quota { limit }))
    }

    /// Only an operation that adds to a sum needs room in it.
    pub(super) fn require_room(&self, before: &Keys, after: &Keys) -> Result<(), KvRefusal> {
        let exceeds = |limit: u64, is_counted: &dyn Fn(ClientId) -> bool| {
            limit < u64::MAX
                && bytes_of(after, is_counted) > limit.max(bytes_of(before, is_counted))
        };
        let Room { data_bytes, party_bytes, .. } = self.room;
        if exceeds(data_bytes, &|_| true) {
            return Err(KvRefusal::Full { limit: data_bytes });
        }
        if !exceeds(0, &|client| client == self.caller.id) {
            return Ok(());
        }
        self.require_quota(after, self.own_leases())?;
        let party = self.party_with_quota(self.caller.id);
        if party.is_some() && exceeds(party_bytes, &|client| self.party_with_quota(client) == party)
        {
            return Err(KvRefusal::PartyQuota { limit: party_bytes });
        }
        Ok(())
    }

    pub(super) fn require_room_for_lease(&self, keys: &Keys, ttl: Span) -> Result<(), KvRefusal> {
        self.require_quota(keys, self.own_leases() + 1)?;
        let has_all_rights = self.caller.has_all_rights;
        let max = Span::seconds(if has_all_rights { 9_000_000_000 } else { 86_400 });
        if ttl > max {
            return Err(LimitError::LeaseTtl { max }.into());
        }
        // A client without all rights must leave as many leases to others as it has.
        let left_to_others = if has_all_rights { 0 } else { self.own_leases() };
        if self.leases.len() as u64 + left_to_others >= self.room.leases {
            return Err(LimitError::Leases { max: self.room.leases }.into());
        }
        Ok(())
    }
}
