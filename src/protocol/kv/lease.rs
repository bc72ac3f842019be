//! Leases: keys that are deleted when their client does not renew the lease in time.
//!
//! | key | value |
//! | --- | --- |
//! | `04 lease(8)` | the [`Lease`] |
//! | `05 lease(8) key` | nothing: the key belongs to the lease |
//!
//! A lease is an agreed timer with the same number.

use super::operation::{KvOutcome, KvRefusal, LeaseOperation};
use super::records::{KeyRecord, StoreSummary, load};
use super::usage::{self, LEASE_BYTES, Usage};
use crate::LeaseId;
use crate::limits::{LIMITED_LEASES, LIMITED_TTL, LimitError, MAX_TTL};
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::types::{ClientId, Span, Timestamp};
use quorate_core::wire::{self, Blob};
use quorate_state::RawContext;
use quorate_state::data::{RawData, RawSnapshot};
use quorate_state::namespace::key_in;
use quorate_state::tree::KeyRange;
use quorate_state::work::{BRANCH, CAP, KEY_BYTE, STALE_BRANCH, Work};

const LEASES: Frozen<u8> = 0x04;
const KEYS: Frozen<u8> = 0x05;

/// The shortest time to live.
pub const MIN_TTL: Frozen<Span> = Span::seconds(2);

/// The maximum weight of a lease for a client with the lowest cap. A lease's weight bounds the work
/// of its expiry. This allows 1,000 keys of 100 bytes on the deepest possible paths of the tree.
const LIMITED_WEIGHT: Frozen<Work> = CAP.times(5);

/// The maximum weight of a lease for any client. Revoking a lease returns its keys, and up to this
/// weight they fit into a result of the default size.
const MAX_WEIGHT: Frozen<Work> = CAP.times(60);

/// The weight of a lease without keys. It covers the entries and branches that an expiry changes
/// only once.
pub(super) const EMPTY_WEIGHT: Frozen<Work> = Work(200_000);

/// The weight of a key besides its bytes: four writes, the branches above the key and within the
/// revision after it, and its owner's usage.
const KEY_WEIGHT: Frozen<Work> = Work(42_000);

/// The weight of one byte of a value. The expiry counts each byte only twice, but we weigh it more
/// so that the values of a lease alone cannot take more than one [`CAP`].
const VALUE_BYTE_WEIGHT: Frozen<Work> = Work(10);

/// A lease, as encoded in the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Lease {
    /// The client that was granted the lease.
    client: ClientId,
    /// Whether `client` had all rights. If so, other clients with all rights may use the lease too.
    is_shared: bool,
    /// How long the lease lives after each renewal.
    ttl: Span,
    /// The agreed time of the last renewal.
    renewed: Timestamp,
    /// [`EMPTY_WEIGHT`] plus the [`weight`] of each key.
    weight: u64,
}

/// An upper bound on the work of deleting a key when its lease expires (WK-1).
///
/// A key can move deeper into the tree after it was attached, so we assume the worst case of one
/// branch for each nibble. The expiry walks to the key in three places. Among the current and among
/// the replaced records, each branch may be stale (not yet changed in this batch), which costs
/// more. Among the replaced records, a zero byte is escaped and so adds a third branch. The third
/// walk is among the keys of the lease, which have fewer branches than keys.
pub(super) fn weight_of(key: &[u8], value_bytes: usize) -> Work {
    let of_nibble = BRANCH.times(3).plus(STALE_BRANCH.times(2));
    let of_key = of_nibble.times(2).plus(KEY_BYTE.times(8)).times(key.len() as u64);
    let of_value = VALUE_BYTE_WEIGHT.times(value_bytes as u64);
    let zeros = key.iter().filter(|byte| **byte == 0).count() as u64;
    let of_zeros = BRANCH.plus(STALE_BRANCH).plus(KEY_BYTE).times(zeros);
    KEY_WEIGHT.plus(of_key).plus(of_zeros).plus(of_value)
}

/// The weight up to which a client with this cap of work may fill a lease.
pub(super) fn max_weight(cap: Work) -> Work {
    cap.clamp(LIMITED_WEIGHT, MAX_WEIGHT)
}

/// The [weight](weight_of) of a stored key.
pub(super) fn weight(key: &[u8], record: &KeyRecord<'_>) -> i64 {
    weight_of(key, record.value.len()).0.cast_signed()
}

fn find(snapshot: &RawSnapshot<'_>, lease: LeaseId) -> Option<Lease> {
    load(snapshot, &key_in(LEASES, &[&lease.0.to_be_bytes()]))
}

fn store(data: &mut RawData<'_>, lease: LeaseId, record: &Lease) {
    data.put(&key_in(LEASES, &[&lease.0.to_be_bytes()]), wire::encode(record));
}

/// Whether the client may see and revoke a lease: its own, or any if it has all rights.
fn is_visible(lease: &Lease, context: &RawContext) -> bool {
    lease.client == context.client || context.may_do_everything
}

fn require_visible(
    snapshot: &RawSnapshot<'_>,
    lease: LeaseId,
    context: &RawContext,
) -> Result<Lease, KvRefusal> {
    let found = find(snapshot, lease).ok_or(KvRefusal::NoLease { lease })?;
    if is_visible(&found, context) {
        return Ok(found);
    }
    Err(KvRefusal::OtherLease { lease })
}

/// Requires a lease that the client may renew, and to which it may add keys.
///
/// Once a lease has ended, a client with few rights can create another one with the same ID. A
/// client with all rights must not mistake the new lease for its own, because the other client
/// could end it at any time and so delete the attached keys.
fn require_usable(
    snapshot: &RawSnapshot<'_>,
    lease: LeaseId,
    context: &RawContext,
) -> Result<Lease, KvRefusal> {
    let found = require_visible(snapshot, lease, context)?;
    if found.client == context.client || found.is_shared {
        return Ok(found);
    }
    Err(KvRefusal::OtherLease { lease })
}

/// Requires a lease to which the client may add keys.
pub(super) fn require(
    snapshot: &RawSnapshot<'_>,
    lease: LeaseId,
    context: &RawContext,
) -> Result<(), KvRefusal> {
    require_usable(snapshot, lease, context).map(drop)
}

/// Requires that a lease with this much more weight can still expire in one revision.
pub(super) fn require_room(
    snapshot: &RawSnapshot<'_>,
    lease: LeaseId,
    added: i64,
    context: &RawContext,
) -> Result<(), KvRefusal> {
    let weight = find(snapshot, lease).map_or(0, |lease| lease.weight).saturating_add_signed(added);
    let max = max_weight(context.cap);
    if Work(weight) > max {
        return Err(LimitError::LeaseWeight { lease, max: max.time() }.into());
    }
    Ok(())
}

/// Updates the leases of a key after it has changed.
pub(super) fn follow_key(
    data: &mut RawData<'_>,
    key: &[u8],
    before: Option<&KeyRecord<'_>>,
    next: &KeyRecord<'_>,
) {
    let size_of = |record: &KeyRecord<'_>| (record.lease, weight(key, record));
    let before = before.map(size_of).unwrap_or_default();
    let next = size_of(next);
    if before == next {
        return;
    }
    let has_moved = before.0 != next.0;
    for ((lease, weight), sign) in [(before, -1), (next, 1)] {
        if lease == LeaseId::NONE {
            continue;
        }
        let entry = key_in(KEYS, &[&lease.0.to_be_bytes(), key]);
        if has_moved && sign > 0 {
            data.put(&entry, Blob::default());
        } else if has_moved {
            data.remove(&entry);
        }
        let found = find(&data.snapshot(), lease);
        if let Some(found) = found {
            let weight = found.weight.saturating_add_signed(sign * weight);
            store(data, lease, &Lease { weight, ..found });
        }
    }
}

/// The keys of a lease, in order. Its weight limits their bytes.
pub(super) fn keys_of(snapshot: &RawSnapshot<'_>, lease: LeaseId) -> Vec<Blob> {
    let keys = KeyRange::prefix(key_in(KEYS, &[&lease.0.to_be_bytes()]));
    snapshot.range(&keys).map(|(key, _)| snapshot.counted(&key[9..]).read()[..].into()).collect()
}

/// Deletes a lease. The caller deletes its keys.
pub(super) fn remove(data: &mut RawData<'_>, summary: &mut StoreSummary, lease: LeaseId) {
    summary.leases = summary.leases.saturating_sub(1);
    if let Some(Lease { client, .. }) = find(&data.snapshot(), lease) {
        usage::add_leases(data, client, -1);
    }
    data.remove(&key_in(LEASES, &[&lease.0.to_be_bytes()]));
    data.stop_timer(lease.0);
}

/// Requires that a client with this many leases may have another one.
fn require_limits(
    ttl: Span,
    own: u64,
    summary: &StoreSummary,
    context: &RawContext,
) -> Result<(), LimitError> {
    let is_limited = !context.may_do_everything;
    let max = context.space.leases;
    let max_ttl = if is_limited { LIMITED_TTL } else { MAX_TTL };
    if ttl > max_ttl {
        return Err(LimitError::LeaseTtl { max: max_ttl });
    }
    if is_limited && own >= LIMITED_LEASES {
        return Err(LimitError::ClientLeases { max: LIMITED_LEASES });
    }
    // A limited client must leave as many leases free as it holds, so that a few such clients
    // cannot use up all leases.
    let must_stay_free = if is_limited { own } else { 0 };
    if summary.leases.saturating_add(must_stay_free) >= max {
        return Err(LimitError::Leases { max });
    }
    Ok(())
}

/// Executes an operation on leases. The caller deletes a revoked lease, with its keys.
pub(super) fn execute(
    operation: &LeaseOperation,
    summary: &mut StoreSummary,
    context: &RawContext,
    data: &mut RawData<'_>,
) -> Result<KvOutcome, KvRefusal> {
    let (id, lease) = match *operation {
        LeaseOperation::Grant(id, ttl) => {
            if !context.may_write {
                return Err(KvRefusal::ReadOnly);
            }
            if id == LeaseId::NONE || find(&data.snapshot(), id).is_some() {
                return Err(KvRefusal::LeaseExists { lease: id });
            }
            let usage = Usage::of(&data.snapshot(), context.client);
            if let Some(limit) = context.space.client {
                usage.require_room(LEASE_BYTES, limit)?;
            }
            require_limits(ttl, usage.leases, summary, context)?;
            let RawContext { client, may_do_everything: is_shared, .. } = *context;
            usage::add_leases(data, client, 1);
            summary.leases += 1;
            let ttl = ttl.max(MIN_TTL);
            let renewed = context.time;
            let weight = EMPTY_WEIGHT.0;
            (id, Lease { client, is_shared, ttl, renewed, weight })
        }
        LeaseOperation::KeepAlive(id) => {
            (id, Lease { renewed: context.time, ..require_usable(&data.snapshot(), id, context)? })
        }
        LeaseOperation::Info(id) | LeaseOperation::Revoke(id) => {
            let snapshot = data.snapshot();
            let Lease { ttl, renewed, .. } = require_visible(&snapshot, id, context)?;
            let age = context.time.0.saturating_sub(renewed.0);
            let remaining = Span(ttl.0.saturating_sub(age));
            return Ok(KvOutcome::Lease { ttl, remaining, keys: keys_of(&snapshot, id).into() });
        }
        LeaseOperation::List => {
            let snapshot = data.snapshot();
            let all = snapshot.range(&KeyRange::prefix([LEASES]));
            let visible = all.filter(|(_, value)| {
                let lease = wire::decode(&value.read(), wire::MAX_BYTES);
                lease.is_ok_and(|lease| is_visible(&lease, context))
            });
            let ids =
                visible.filter_map(|(key, _)| key.last_chunk().copied().map(u64::from_be_bytes));
            return Ok(KvOutcome::Leases(ids.map(LeaseId).collect()));
        }
    };
    store(data, id, &lease);
    data.start_timer(id.0, lease.ttl);
    Ok(KvOutcome::Lease { ttl: lease.ttl, remaining: lease.ttl, keys: Default::default() })
}

/// Compares the keys and the weight of each lease with the keys that name it. Returns how many
/// leases each client has.
#[cfg(feature = "testing")]
pub(super) fn check_invariants(
    snapshot: &RawSnapshot<'_>,
    mut keys_by_lease: std::collections::BTreeMap<LeaseId, Vec<(&[u8], KeyRecord<'_>)>>,
    inspection: &mut quorate_core::invariants::Inspection,
) -> std::collections::BTreeMap<ClientId, u64> {
    let attached = snapshot.range(&KeyRange::prefix([KEYS])).count();
    inspection.recounted(
        "the number of keys with a lease",
        attached,
        keys_by_lease.values().map(Vec::len).sum(),
    );
    let mut by_client = std::collections::BTreeMap::new();
    for (entry, _) in snapshot.range(&KeyRange::prefix([LEASES])) {
        let id = LeaseId(u64::from_be_bytes(*entry.last_chunk().expect("the number of a lease")));
        let lease = find(snapshot, id).expect("the lease was just listed");
        let keys = keys_by_lease.remove(&id).unwrap_or_default();
        let names = keys.iter().map(|(key, _)| Blob::from(*key)).collect();
        inspection.recounted("the keys of a lease", keys_of(snapshot, id), names);
        let of_keys: u64 =
            keys.iter().map(|(key, record)| weight_of(key, record.value.len()).0).sum();
        inspection.recounted("the weight of a lease", lease.weight, EMPTY_WEIGHT.0 + of_keys);
        *by_client.entry(lease.client).or_default() += 1;
    }
    inspection.holds("the lease of each key exists", keys_by_lease.is_empty());
    by_client
}
