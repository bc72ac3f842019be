//! The space that clients and parties use, and their quotas (CM-12).
//!
//! | key | value |
//! | --- | --- |
//! | `06 client(4)` | the [`Usage`] of a client |
//! | `0c owner` | the bytes of all clients whose usage names this owner, and of its permanent entries |

use super::operation::{KvOutcome, KvRefusal};
use super::records::load;
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::types::ClientId;
use quorate_core::wire::{self, MAX_BYTES};
use quorate_state::data::{RawData, RawSnapshot};
use quorate_state::namespace::key_in;
use quorate_state::work::ITEM;
use quorate_state::{KeyRange, Owner, RawContext};
use std::collections::BTreeMap;
use std::ops::Deref;

const CLIENTS: Frozen<u8> = 0x06;
const PARTIES: Frozen<u8> = 0x0c;

/// Bytes that a lease counts against the limit of its client.
pub const LEASE_BYTES: Frozen<u64> = 200;

/// The usage of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Usage {
    /// The bytes of the keys that it wrote last.
    pub(super) bytes: u64,
    pub(super) leases: u64,
    /// The party whose quota these bytes count against. If the client's rights change, this field
    /// is updated at the client's next write.
    party: Option<Owner>,
}

impl Usage {
    pub(super) fn of(snapshot: &RawSnapshot<'_>, client: ClientId) -> Usage {
        load(snapshot, &client_key(client)).unwrap_or_default()
    }

    fn total(&self) -> u64 {
        self.bytes.saturating_add(self.leases.saturating_mul(LEASE_BYTES))
    }

    /// Requires that the client stays within its own limit with this many more bytes.
    pub(super) fn require_room(&self, added: u64, limit: u64) -> Result<(), KvRefusal> {
        let has_room = self.total().saturating_add(added) <= limit;
        if has_room { Ok(()) } else { Err(KvRefusal::Quota { limit }) }
    }
}

fn client_key(client: ClientId) -> Vec<u8> {
    key_in(CLIENTS, &[&client.0.to_be_bytes()])
}

fn party_key(owner: &Owner) -> Vec<u8> {
    key_in(PARTIES, &[&wire::encode(owner)])
}

pub(super) fn party_bytes(snapshot: &RawSnapshot<'_>, owner: &Owner) -> u64 {
    load(snapshot, &party_key(owner)).unwrap_or(0)
}

/// Requires that the client of an operation stays within its own quota, and within that of its
/// party. `added` has the bytes that the data of each client gains or loses. An operation that does
/// not add to a quota needs no room in it.
pub(super) fn require_room(
    snapshot: &RawSnapshot<'_>,
    context: &RawContext,
    added: &BTreeMap<ClientId, i64>,
) -> Result<(), KvRefusal> {
    let Some(own) = added.get(&context.client).filter(|own| **own > 0) else { return Ok(()) };
    if let Some(limit) = context.space.client {
        Usage::of(snapshot, context.client).require_room(own.unsigned_abs(), limit)?;
    }
    if !context.space.uses_party_quota {
        return Ok(());
    }
    let limit = context.space.party;
    let is_counted = |usage: &Usage| usage.party.as_ref() == Some(&context.owner);
    let of_party = added.iter().filter(|(client, _)| {
        **client == context.client || is_counted(&Usage::of(snapshot, **client))
    });
    let growth: i64 = of_party.map(|(_, bytes)| bytes).sum();
    let usage = Usage::of(snapshot, context.client);
    let joining = if is_counted(&usage) { 0 } else { usage.bytes };
    let used = party_bytes(snapshot, &context.owner).saturating_add(joining);
    if growth > 0 && used.saturating_add_signed(growth) > limit {
        return Err(KvRefusal::PartyQuota { limit });
    }
    Ok(())
}

/// Adds `bytes`, which may be negative, to the usage of a client and of its party. `writer` is the
/// context of the operation that changed the keys, or `None` if a lease has ended.
pub(super) fn add_bytes(
    data: &mut RawData<'_>,
    client: ClientId,
    bytes: i64,
    writer: Option<&RawContext>,
) {
    let mut usage = Usage::of(&data.snapshot(), client);
    let party = match writer.filter(|writer| writer.client == client) {
        Some(writer) => writer.space.uses_party_quota.then(|| writer.owner.clone()),
        None => usage.party.clone(),
    };
    let mut of_party = bytes;
    if party != usage.party {
        add_party_bytes(data, usage.party.as_ref(), usage.bytes.cast_signed().saturating_neg());
        of_party = bytes.saturating_add_unsigned(usage.bytes);
    }
    add_party_bytes(data, party.as_ref(), of_party);
    usage.bytes = usage.bytes.saturating_add_signed(bytes);
    usage.party = party;
    store(data, client, &usage);
}

pub(super) fn add_leases(data: &mut RawData<'_>, client: ClientId, leases: i64) {
    let mut usage = Usage::of(&data.snapshot(), client);
    usage.leases = usage.leases.saturating_add_signed(leases);
    store(data, client, &usage);
}

fn store(data: &mut RawData<'_>, client: ClientId, usage: &Usage) {
    if usage.total() == 0 {
        data.remove(&client_key(client));
    } else {
        data.put(&client_key(client), wire::encode(usage));
    }
}

pub(super) fn add_party_bytes(data: &mut RawData<'_>, owner: Option<&Owner>, added: i64) {
    let Some(owner) = owner.filter(|_| added != 0) else { return };
    match party_bytes(&data.snapshot(), owner).saturating_add_signed(added) {
        0 => data.remove(&party_key(owner)),
        bytes => data.put(&party_key(owner), wire::encode(&bytes)),
    };
}

/// What all clients and parties use.
pub(super) fn list(snapshot: &RawSnapshot<'_>) -> KvOutcome {
    let clients = entries(snapshot, CLIENTS).filter_map(|(key, value)| {
        let usage: Usage = wire::decode(&value, MAX_BYTES).ok()?;
        Some((ClientId(u32::from_be_bytes(key.try_into().ok()?)), usage.total()))
    });
    KvOutcome::Usage { clients: clients.collect(), parties: of_parties(snapshot).into() }
}

/// What all parties use.
pub(super) fn of_parties(snapshot: &RawSnapshot<'_>) -> Vec<(Owner, u64)> {
    let parties = entries(snapshot, PARTIES).filter_map(|(key, value)| {
        Some((wire::decode(key, MAX_BYTES).ok()?, wire::decode(&value, 8).ok()?))
    });
    parties.collect()
}

fn entries<'a>(
    snapshot: &'a RawSnapshot<'_>,
    region: u8,
) -> impl Iterator<Item = (&'a [u8], impl Deref<Target = [u8]>)> {
    let all = snapshot.range(&KeyRange::prefix([region])).inspect(|_| snapshot.count(ITEM));
    all.map(|(key, value)| (&key[1..], value.read()))
}

/// Compares the usage of all clients and parties with the bytes and leases that each client has.
/// `by_party` has the bytes of the permanent entries.
#[cfg(feature = "testing")]
pub(super) fn check_invariants(
    snapshot: &RawSnapshot<'_>,
    bytes: BTreeMap<ClientId, u64>,
    leases: BTreeMap<ClientId, u64>,
    mut by_party: BTreeMap<Owner, u64>,
    inspection: &mut quorate_core::invariants::Inspection,
) {
    let mut by_client = bytes.clone();
    for (client, count) in leases {
        *by_client.entry(client).or_default() += count * LEASE_BYTES;
    }
    for (client, bytes) in bytes {
        if let Some(party) = Usage::of(snapshot, client).party {
            *by_party.entry(party).or_default() += bytes;
        }
    }
    let KvOutcome::Usage { clients, parties } = list(snapshot) else { unreachable!() };
    inspection.recounted("the usage of the clients", clients.into_iter().collect(), by_client);
    inspection.recounted("the usage of the parties", parties.into_iter().collect(), by_party);
}
