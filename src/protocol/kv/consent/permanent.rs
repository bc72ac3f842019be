//! The **permanent entries**: one for each change that several parties have consented to (HI-3).
//!
//! Requests are dropped and the history is compacted, and one party can cause both. No operation
//! changes or removes these entries, and a restore keeps them. So their space is limited (HI-4).
//!
//! | key | value |
//! | --- | --- |
//! | `0f length(8) key revision(8)` | a [`PermanentEntry`] |
//! | `10 party` | the bytes of the entries of that party's requests |

use super::{ChangeRequest, Edit};
use crate::evaluate::Changes;
use crate::records::load;
use crate::{KvRefusal, RecordedValue, StoreSummary, history, usage};
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Timestamp};
use quorate_core::wire::{self, List, MAX_BYTES};
use quorate_state::namespace::key_in;
use quorate_state::versions::KEY_HISTORY;
use quorate_state::work::ITEM;
use quorate_state::{KeyRange, Owner, RawContext, RawData, RawSnapshot, StoredValue};

const ENTRIES: Frozen<u8> = 0x0f;
const BYTES_OF_PARTIES: Frozen<u8> = 0x10;

/// The change of one key.
#[derive(Encode, Decode)]
pub(crate) struct PermanentEntry {
    pub(crate) revision: u64,
    /// The revision of the value that it has replaced; 0 if the key did not exist.
    pub(crate) replaces: u64,
    pub(crate) time: Timestamp,
    /// The client that gave the last consent.
    pub(crate) client: ClientId,
    /// The parties in the order of their consents. So the proposer is the first.
    pub(crate) parties: List<Name>,
    /// The digest and size of the new value, without its bytes; none for a deletion.
    pub(crate) value: Option<RecordedValue>,
}

impl PermanentEntry {
    /// The last entry of a key up to a revision.
    pub(crate) fn last_until(snapshot: &RawSnapshot<'_>, key: &[u8], until: u64) -> Option<Self> {
        let range = KeyRange::between(entry_key(key, 0), entry_key(key, until + 1));
        let (_, value) = snapshot.last(&range)?;
        Self::decode(snapshot, value)
    }

    /// The first entry of a key after a revision.
    pub(crate) fn first_after(snapshot: &RawSnapshot<'_>, key: &[u8], after: u64) -> Option<Self> {
        let range = KeyRange::between(entry_key(key, after + 1), entry_key(key, u64::MAX));
        let (_, value) = snapshot.range(&range).next()?;
        Self::decode(snapshot, value)
    }

    /// The bytes that this entry counts against the limits, when it is stored under `entry_key`.
    ///
    /// A deletion is never refused, so it must count nothing. Otherwise a few parties could fill
    /// the store by deleting, or use up the quota of whoever removes their junk. The entry that
    /// creates a key pays for that of its deletion in advance.
    fn counted_bytes(&self, entry_key: &[u8]) -> u64 {
        let bytes = history::data_bytes(entry_key, wire::size(self));
        match self.value {
            None => 0,
            Some(_) if self.replaces == 0 => 2 * bytes,
            Some(_) => bytes,
        }
    }

    fn decode(snapshot: &RawSnapshot<'_>, value: StoredValue<'_>) -> Option<Self> {
        let entry: Self = wire::decode(&value.read(), MAX_BYTES).ok()?;
        snapshot.count(ITEM.times(1 + entry.parties.len() as u64 / 4));
        Some(entry)
    }
}

/// The length keeps the entries of a key apart from those of longer keys that begin with it.
fn entry_key(key: &[u8], revision: u64) -> Vec<u8> {
    let length = key.len() as u64;
    key_in(ENTRIES, &[&length.to_be_bytes(), key, &revision.to_be_bytes()])
}

fn party_key(party: &Name) -> Vec<u8> {
    key_in(BYTES_OF_PARTIES, &[party.as_str().as_bytes()])
}

fn bytes_of_party(snapshot: &RawSnapshot<'_>, party: &Name) -> u64 {
    load(snapshot, &party_key(party)).unwrap_or(0)
}

/// The entries of a request that is about to be executed.
pub(super) struct NewEntries {
    proposer: Name,
    /// The new entries, each with its key in the state.
    entries: Vec<(Vec<u8>, PermanentEntry)>,
}

impl NewEntries {
    /// None before the switch to version 4, or if one party's consent was enough.
    pub(super) fn of(
        snapshot: &RawSnapshot<'_>,
        request: &ChangeRequest,
        edits: &[Edit],
        revision: u64,
        context: &RawContext,
    ) -> Option<NewEntries> {
        if context.protocol_version < KEY_HISTORY || request.consents.len() < 2 {
            return None;
        }
        let entries = edits.iter().map(|edit| {
            let entry = PermanentEntry {
                revision,
                replaces: edit.replaces.unwrap_or(0),
                time: context.time,
                client: context.client,
                parties: request.approvers().into(),
                value: edit.value.as_ref().map(|value| RecordedValue::hash(snapshot, value)),
            };
            (entry_key(&edit.key, revision), entry)
        });
        Some(NewEntries { proposer: request.proposer.clone(), entries: entries.collect() })
    }

    fn bytes(&self) -> u64 {
        self.entries.iter().map(|(key, entry)| entry.counted_bytes(key)).sum()
    }

    /// Requires room in the store and in the proposer's quota, whatever rights its client has.
    pub(super) fn require_room(
        &self,
        snapshot: &RawSnapshot<'_>,
        changes: &Changes,
        summary: &StoreSummary,
        context: &RawContext,
    ) -> Result<(), KvRefusal> {
        // Parties must be able to withdraw a record, even if a limit was lowered meanwhile.
        if self.bytes() == 0 {
            return Ok(());
        }
        let space = context.space;
        let added = changes.bytes.values().sum::<i64>().saturating_add_unsigned(self.bytes());
        summary.require_room(added, space.data)?;

        let require_within = |used: u64, limit: u64| {
            let has_room = used.saturating_add(self.bytes()) <= limit;
            if has_room { Ok(()) } else { Err(KvRefusal::PartyQuota { limit }) }
        };
        let owner = Owner::Party(self.proposer.clone());
        require_within(usage::party_bytes(snapshot, &owner), space.party)?;

        // The quotas of `f` faulty parties can add up to the whole store, by default from 13
        // parties on. The other parties could free space by deleting keys, but nobody can delete
        // permanent entries. So each party's entries get at most an equal share of the store.
        let parties = snapshot.parties().map_or(0, |parties| parties.len() as u64);
        let share = space.data / parties.max(1);
        require_within(bytes_of_party(snapshot, &self.proposer), share)
    }

    pub(super) fn store(self, data: &mut RawData<'_>, summary: &mut StoreSummary) {
        let bytes = self.bytes();
        for (key, entry) in self.entries {
            data.put(&key, wire::encode(&entry));
        }
        let of_party = bytes_of_party(&data.snapshot(), &self.proposer).saturating_add(bytes);
        data.put(&party_key(&self.proposer), wire::encode(&of_party));
        usage::add_party_bytes(data, Some(&Owner::Party(self.proposer)), bytes.cast_signed());
        summary.data_bytes = summary.data_bytes.saturating_add(bytes);
    }
}

/// Recounts the bytes of each party's entries, and returns them.
#[cfg(feature = "testing")]
pub(crate) fn check_invariants(
    snapshot: &RawSnapshot<'_>,
    inspection: &mut quorate_core::invariants::Inspection,
) -> std::collections::BTreeMap<Owner, u64> {
    let mut by_party = std::collections::BTreeMap::<Name, u64>::new();
    for (key, value) in snapshot.range(&KeyRange::prefix([ENTRIES])) {
        let entry = PermanentEntry::decode(snapshot, value);
        inspection.holds("each permanent entry is readable", entry.is_some());
        let Some(entry) = entry else { continue };
        *by_party.entry(entry.parties[0].clone()).or_default() += entry.counted_bytes(key);
    }
    by_party.retain(|_, bytes| *bytes > 0);
    for (party, bytes) in &by_party {
        inspection.recounted(
            "the bytes of permanent entries",
            bytes_of_party(snapshot, party),
            *bytes,
        );
    }
    by_party.into_iter().map(|(party, bytes)| (Owner::Party(party), bytes)).collect()
}
