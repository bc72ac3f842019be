//! Model of the limits of the data, and of the quotas of clients and parties (CM-12, HI-4).
//!
//! The store keeps sums. The model counts all keys again for each operation.

use super::retention::present_bytes;
use super::{Keys, Store};
use crate::{Edit, KvRefusal, LimitError};
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Span};
use quorate_state::Owner;

/// Bytes that a lease counts against the quota of its client.
const LEASE_BYTES: u64 = 200;

/// The limits of the whole store.
#[derive(Clone, Copy, Debug)]
pub struct Room {
    pub data_bytes: u64,
    /// The quota of each party. The model is exact only for clients whose rights stay the same.
    pub party_bytes: u64,
    pub leases: u64,
    pub result_bytes: u64,
}

impl Room {
    pub const UNLIMITED: Room = Room {
        data_bytes: u64::MAX,
        party_bytes: u64::MAX,
        leases: u64::MAX,
        result_bytes: u64::MAX,
    };
}

/// The bytes of the keys that some clients have written last.
fn bytes_of(keys: &Keys, is_counted: impl Fn(ClientId) -> bool) -> u64 {
    keys.values().filter(|item| is_counted(item.writer)).map(present_bytes).sum()
}

/// The bytes that a permanent entry counts. A creation pays for the deletion, too.
fn entry_bytes(edit: &Edit, parties: &[Name]) -> u64 {
    let of_parties: usize = parties.iter().map(|party| 8 + party.as_str().len()).sum();
    let entries = u64::from(edit.value.is_some()) + u64::from(edit.replaces == Some(0));
    entries * (295 + edit.key.len() + of_parties) as u64
}

impl Store {
    fn permanent_bytes(&self, is_counted: impl Fn(&Name) -> bool) -> u64 {
        let counted = self.permanent.iter().filter(|(proposer, _)| is_counted(proposer));
        counted.map(|(_, bytes)| bytes).sum()
    }

    pub(super) fn data_bytes(&self, keys: &Keys) -> u64 {
        bytes_of(keys, |_| true) + self.permanent_bytes(|_| true)
    }

    fn party_bytes(&self, keys: &Keys, party: &Owner) -> u64 {
        bytes_of(keys, |client| self.party_with_quota(client) == Some(party))
            + self.permanent_bytes(|proposer| party.party() == Some(proposer))
    }

    /// Counts the permanent entries of a request, if they have room. A deletion always has room.
    pub(super) fn add_permanent(
        &mut self,
        proposer: &Name,
        parties: &[Name],
        edits: &[Edit],
        after: &Keys,
    ) -> Result<(), KvRefusal> {
        let added: u64 = edits.iter().map(|edit| entry_bytes(edit, parties)).sum();
        if edits.iter().any(|edit| edit.value.is_some()) {
            let before = self.keys_at(self.latest());
            let Room { data_bytes, party_bytes, .. } = self.room;
            if self.data_bytes(after) + added > data_bytes.max(self.data_bytes(before)) {
                return Err(KvRefusal::Full { limit: data_bytes });
            }
            if self.party_bytes(before, &Owner::Party(proposer.clone())) + added > party_bytes {
                return Err(KvRefusal::PartyQuota { limit: party_bytes });
            }
            let share = data_bytes / self.parties.len().max(1) as u64;
            if self.permanent_bytes(|party| party == proposer) + added > share {
                return Err(KvRefusal::PartyQuota { limit: share });
            }
        }
        self.permanent.push((proposer.clone(), added));
        Ok(())
    }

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
        let exceeds = |limit: u64, bytes: &dyn Fn(&Keys) -> u64| {
            limit < u64::MAX && bytes(after) > limit.max(bytes(before))
        };
        let Room { data_bytes, party_bytes, .. } = self.room;
        if exceeds(data_bytes, &|keys| self.data_bytes(keys)) {
            return Err(KvRefusal::Full { limit: data_bytes });
        }
        if !exceeds(0, &|keys| bytes_of(keys, |client| client == self.caller.id)) {
            return Ok(());
        }
        self.require_quota(after, self.own_leases())?;
        let party = self.party_with_quota(self.caller.id);
        if party.is_some_and(|party| exceeds(party_bytes, &|keys| self.party_bytes(keys, party))) {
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
