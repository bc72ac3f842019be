//! The change requests in the state.
//!
//! | key | value |
//! | --- | --- |
//! | `09 number(8)` | the [`Header`] of a request |
//! | `0a number(8)` | its edits |
//! | `0b` | the last number |

use super::{ChangeRequest, Edit};
use crate::records::load;
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::types::Digest;
use quorate_core::wire::{self, List, MAX_BYTES};
use quorate_state::data::{RawData, RawSnapshot, StoredValue};
use quorate_state::namespace::key_in;
use quorate_state::tree::KeyRange;
use quorate_state::work::ITEM;

const HEADERS: Frozen<u8> = 0x09;
const EDITS: Frozen<u8> = 0x0a;
const LAST_NUMBER: Frozen<u8> = 0x0b;

/// The part of a request that other requests read.
#[derive(Clone, Encode, Decode)]
pub(super) struct Header {
    pub(super) request: ChangeRequest,
    /// Short hashes of the request's keys. At worst, a collision makes another request stale.
    keys: List<[u8; 8]>,
}

impl Header {
    pub(super) fn new(request: ChangeRequest, edits: &[Edit]) -> Header {
        let hash = |edit: &Edit| *Digest::of(&edit.key).0.first_chunk().expect("32 bytes");
        Header { request, keys: edits.iter().map(hash).collect() }
    }

    pub(super) fn shares_key_with(&self, other: &Header) -> bool {
        self.keys.iter().any(|key| other.keys.contains(key))
    }

    pub(super) fn store(&self, data: &mut RawData<'_>) {
        data.put(&key_of(HEADERS, self.request.number), wire::encode(self));
    }

    fn decode(snapshot: &RawSnapshot<'_>, value: StoredValue<'_>) -> Option<Header> {
        let header: Header = wire::decode(&value.read(), MAX_BYTES).ok()?;
        let parties = header.request.protection.policy.parties().len();
        snapshot.count(ITEM.times(2 + (parties + header.keys.len() / 8) as u64));
        Some(header)
    }
}

fn key_of(region: u8, number: u64) -> Vec<u8> {
    key_in(region, &[&number.to_be_bytes()])
}

pub(super) fn header(snapshot: &RawSnapshot<'_>, number: u64) -> Option<Header> {
    Header::decode(snapshot, snapshot.get(&key_of(HEADERS, number))?)
}

/// The requests after a number, the oldest first.
pub(super) fn headers_after<'v>(
    snapshot: &'v RawSnapshot<'_>,
    number: u64,
) -> impl Iterator<Item = Header> + 'v {
    let from = [&key_of(HEADERS, number)[..], &[0]].concat();
    let entries = snapshot.range(&KeyRange::between(&from, [HEADERS + 1]));
    entries.filter_map(|(_, value)| Header::decode(snapshot, value))
}

pub(super) fn edits(snapshot: &RawSnapshot<'_>, number: u64) -> Option<List<Edit>> {
    let edits: List<Edit> = load(snapshot, &key_of(EDITS, number))?;
    snapshot.count(ITEM.times(edits.len() as u64));
    Some(edits)
}

pub(super) fn last_number(snapshot: &RawSnapshot<'_>) -> u64 {
    load(snapshot, &[LAST_NUMBER]).unwrap_or(0)
}

/// Stores the edits of a new request, and uses up its number.
pub(super) fn open(data: &mut RawData<'_>, number: u64, edits: &List<Edit>) {
    data.put(&key_of(EDITS, number), wire::encode(edits));
    data.put(&[LAST_NUMBER], wire::encode(&number));
}

pub(super) fn remove(data: &mut RawData<'_>, number: u64) {
    data.remove(&key_of(HEADERS, number));
    data.remove(&key_of(EDITS, number));
}

/// Drops all requests, for a restore. The old cluster may have given out further numbers after the
/// backup, so we continue above the new revision to avoid reusing them (RS-3).
pub(crate) fn clear(data: &mut RawData<'_>, revision: u64) {
    let snapshot = data.snapshot();
    let numbers = Vec::from_iter(headers_after(&snapshot, 0).map(|header| header.request.number));
    let last = last_number(&snapshot).max(revision);
    for number in numbers {
        remove(data, number);
    }
    data.put(&[LAST_NUMBER], wire::encode(&last));
}
