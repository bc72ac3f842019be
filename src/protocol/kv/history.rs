//! The keys and their history, as entries of the state.
//!
//! | key | value |
//! | --- | --- |
//! | `00` | [`StoreSummary`] |
//! | `01 key` | the [`KeyRecord`] of a key |
//! | `02 key 0000 revision(8)` | the record that a change at this revision replaced or deleted |
//! | `03 revision(8) index(4) kind(1) key` | a [`Change`]; for a deletion, the client that made it; then at index 0, the [`Circumstances`] |
//! | `04`, `05` | leases: see `lease` |
//! | `06`, `0c` | the space that clients and parties use: see `usage` |
//! | `07` | the [`WatchWakeups`] of the history |
//! | `09`, `0a`, `0b` | change requests: see `consent` |
//! | `0d`, `0e` | only in release 0.7: see `programs` |
//! | `0f`, `10` | the changes that stay on record for ever: see `consent::permanent` |
//!
//! Numbers in keys are big-endian. Among the replaced records, each zero byte of a key is followed
//! by `ff`, so that these records sort by key and then by revision. To read a key at a revision, we
//! take its first record that was replaced after that revision, or else its current record.

use super::evaluate::Changes;
use super::operation::Event;
use super::policy::Authority;
use super::records::{KeyRecord, SUMMARY, StoreSummary, load};
use super::{capacity, lease, usage};
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::types::{ClientId, Seq, Timestamp};
use quorate_core::wire::{self, Blob};
use quorate_state::data::{RawData, RawSnapshot, StoredValue, data_key};
use quorate_state::namespace::key_in;
use quorate_state::tree::{KeyRange, TreeValue};
use quorate_state::versions::KEY_HISTORY;
use quorate_state::{KeyWrite, RawContext, StepCause};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

const PRESENT: Frozen<u8> = 0x01;
const REPLACED: Frozen<u8> = 0x02;
const CHANGES: Frozen<u8> = 0x03;
pub(super) const MARKS: Frozen<u8> = 0x07;

/// Bytes that an entry of the state takes besides its key and value.
const ENTRY_BYTES: Frozen<u64> = 200;

/// Changes that each operation removes from the history, if they are not needed any more.
const MIN_REMOVED: Frozen<usize> = 16;

/// How far a revision may be in the future for a read to wait for it.
const MAX_AWAITED_REVISIONS: Frozen<u64> = 1_000;

/// The last two revisions at which the history had grown by another quarter of its maximum size.
/// Every idle watch waits for a write to this entry, so it wakes up and advances before the history
/// that it needs is deleted.
#[derive(Clone, Copy, Debug, Default, Encode, Decode)]
struct WatchWakeups {
    earlier: u64,
    latest: u64,
}

impl WatchWakeups {
    fn of(snapshot: &RawSnapshot<'_>) -> WatchWakeups {
        load(snapshot, &[MARKS]).unwrap_or_default()
    }
}

/// The key of the state's tree for a current key.
pub fn entry_key(key: &[u8]) -> Vec<u8> {
    data_key(&key_in(PRESENT, &[key]))
}

/// The store's key that a write changes. None for the store's own entries, such as its history.
pub fn key_of(write: &KeyWrite) -> Option<&[u8]> {
    write.key.strip_prefix(&[PRESENT])
}

/// The changes of the store's keys among the writes of one executed operation, in the order of
/// their keys.
pub fn events_of(cause: &StepCause, writes: &[KeyWrite]) -> Vec<Event> {
    let writer = match cause {
        StepCause::Request { client, .. } => Some(*client),
        StepCause::Expiry { .. } => None,
    };
    let summary = writes
        .iter()
        .find(|write| *write.key == [SUMMARY])
        .and_then(|write| wire::decode(write.value.as_ref()?, wire::MAX_BYTES).ok());
    // Every change of a key raises the revision.
    let Some(StoreSummary { revision, .. }) = summary else { return Vec::new() };
    let event = |write: &KeyWrite| {
        let key = key_of(write)?;
        let item = |record: &Blob| KeyRecord::of(StoredValue::uncounted(record)).item(key, true);
        let previous = write.previous.as_ref().map(item);
        let item = write.value.as_ref().map(item);
        // A reassigned key names its new holder, and not the client that carried the proposal.
        let writer = item.as_ref().map(|item| item.writer).or(writer);
        Some(Event { revision, key: key.into(), item, previous, writer })
    };
    writes.iter().filter_map(event).collect()
}

/// The entries of the current keys in a range.
pub(super) fn present_range(keys: &KeyRange) -> KeyRange {
    region_range(PRESENT, keys)
}

fn region_range(region: u8, keys: &KeyRange) -> KeyRange {
    let from = key_in(region, &[&keys.from]);
    let until = keys.until.as_ref().map_or(vec![region + 1], |until| key_in(region, &[until]));
    KeyRange::between(&from, &until)
}

/// The current record of a key.
pub(super) fn latest<'a>(snapshot: &RawSnapshot<'a>, key: &[u8]) -> Option<KeyRecord<'a>> {
    snapshot.get(&key_in(PRESENT, &[key])).map(KeyRecord::of)
}

/// The current records of a range, in the order of their keys.
pub(super) fn latest_in<'v, 'a>(
    snapshot: &'v RawSnapshot<'a>,
    keys: &KeyRange,
) -> impl Iterator<Item = (&'a [u8], KeyRecord<'a>)> + use<'v, 'a> {
    snapshot.range(&present_range(keys)).map(record_of)
}

fn record_of<'a>((key, value): (&'a [u8], StoredValue<'a>)) -> (&'a [u8], KeyRecord<'a>) {
    (&key[1..], KeyRecord::of(value))
}

/// The beginning of the entries of a key's replaced records.
fn replaced_prefix(key: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::with_capacity(key.len() + 11);
    prefix.push(REPLACED);
    for part in key.split_inclusive(|byte| *byte == 0) {
        prefix.extend(part);
        prefix.extend(part.ends_with(&[0]).then_some(0xff));
    }
    prefix
}

fn replaced_key(key: &[u8], revision: u64) -> Vec<u8> {
    let mut entry = replaced_prefix(key);
    entry.extend([0, 0].into_iter().chain(revision.to_be_bytes()));
    entry
}

/// The entries of the replaced records of these keys.
fn replaced_range(keys: &KeyRange) -> KeyRange {
    let until = keys.until.as_ref().map_or(vec![REPLACED + 1], |until| replaced_prefix(until));
    KeyRange::between(replaced_prefix(&keys.from), &until)
}

/// The inverse of [`replaced_key`].
fn split_replaced(entry: &[u8]) -> (Cow<'_, [u8]>, u64) {
    let (rest, revision) = entry.split_last_chunk().unwrap_or((&[], &[0; 8]));
    let escaped = rest.get(1..rest.len().saturating_sub(2)).unwrap_or_default();
    let key = if escaped.contains(&0) {
        let follows_zero = |at: usize| at > 0 && escaped[at - 1] == 0;
        (0..escaped.len()).filter(|at| !follows_zero(*at)).map(|at| escaped[at]).collect()
    } else {
        Cow::Borrowed(escaped)
    };
    (key, u64::from_be_bytes(*revision))
}

/// The record that a change at this revision replaced.
pub(super) fn replaced<'a>(
    snapshot: &RawSnapshot<'a>,
    key: &[u8],
    revision: u64,
) -> Option<KeyRecord<'a>> {
    snapshot.get(&replaced_key(key, revision)).map(KeyRecord::of)
}

/// The last of these revisions that has replaced or deleted a record of the key.
pub(super) fn last_replacement(
    snapshot: &RawSnapshot<'_>,
    key: &[u8],
    revisions: RangeInclusive<u64>,
) -> Option<u64> {
    let from = replaced_key(key, *revisions.start());
    let until = replaced_key(key, revisions.end() + 1);
    let (entry, _) = snapshot.last(&KeyRange::between(from, until))?;
    entry.last_chunk().copied().map(u64::from_be_bytes)
}

/// The record of a key at a revision.
pub(super) fn at<'a>(
    snapshot: &RawSnapshot<'a>,
    key: &[u8],
    revision: u64,
) -> Option<KeyRecord<'a>> {
    let existed = |record: &KeyRecord<'_>| record.modified <= revision;
    latest(snapshot, key).filter(existed).or_else(|| {
        let later = KeyRange::between(replaced_key(key, revision + 1), replaced_key(key, u64::MAX));
        snapshot.range(&later).next().map(|(_, record)| KeyRecord::of(record)).filter(existed)
    })
}

/// The batch that made the first change after a revision. The tree stamps each entry with the batch
/// that wrote it, so the caller can use the result to find all entries written since.
pub(super) fn first_batch_after(snapshot: &RawSnapshot<'_>, revision: u64) -> Option<Seq> {
    let (entry, _) = snapshot.range(&changes_range(revision, u64::MAX)).next()?;
    snapshot.written_at(entry)
}

/// The revisions of all changes of these keys that were made in this batch or later, among some
/// others, in no order.
pub(super) fn revisions_since<'v, 'a>(
    snapshot: &'v RawSnapshot<'a>,
    keys: &KeyRange,
    since: Seq,
) -> impl Iterator<Item = u64> + use<'v, 'a> {
    let present = snapshot.range_since(&present_range(keys), since);
    let replaced = snapshot.range_since(&replaced_range(keys), since);
    present.map(|(_, record)| KeyRecord::of(record).modified).chain(
        replaced.flat_map(|(key, record)| [split_replaced(key).1, KeyRecord::of(record).modified]),
    )
}

/// For each key of a range, the first record that was replaced after a revision. `since` is the
/// [`first_batch_after`] it.
fn replaced_after<'v, 'a>(
    snapshot: &'v RawSnapshot<'a>,
    keys: &KeyRange,
    revision: u64,
    since: Option<Seq>,
) -> impl Iterator<Item = (Cow<'a, [u8]>, KeyRecord<'a>)> + use<'v, 'a> {
    let mut rest = replaced_range(keys);
    std::iter::from_fn(move || {
        loop {
            let (entry, record) = snapshot.range_since(&rest, since?).next()?;
            let (key, replaced_at) = split_replaced(entry);
            if replaced_at > revision {
                rest.from = replaced_key(&key, u64::MAX).into();
                return Some((key, KeyRecord::of(record)));
            }
            rest.from = replaced_key(&key, revision + 1).into();
        }
    })
}

/// A key that exists now, or that has changed since a revision.
pub(super) struct Earlier<'a> {
    pub(super) key: Cow<'a, [u8]>,
    /// Its record at the revision.
    pub(super) record: Option<KeyRecord<'a>>,
    pub(super) exists_now: bool,
}

/// Merges current records and those of [`replaced_after`], in the order of their keys.
fn merge<'a>(
    present: impl Iterator<Item = (&'a [u8], KeyRecord<'a>)>,
    replaced: impl Iterator<Item = (Cow<'a, [u8]>, KeyRecord<'a>)>,
    revision: u64,
) -> impl Iterator<Item = Earlier<'a>> {
    let mut present = present.peekable();
    let mut replaced = replaced.peekable();
    std::iter::from_fn(move || {
        let old = replaced.next_if(|(key, _)| present.peek().is_none_or(|now| **key <= *now.0));
        let now = present.next_if(|(key, _)| old.as_ref().is_none_or(|old| *old.0 == **key));
        let (key, record) = old.or(now.map(|(key, record)| (key.into(), record)))?;
        let record = Some(record).filter(|record| record.modified <= revision);
        Some(Earlier { key, record, exists_now: now.is_some() })
    })
}

/// The keys of a range at an earlier revision, in order.
pub(super) fn earlier_in<'v, 'a>(
    snapshot: &'v RawSnapshot<'a>,
    keys: &KeyRange,
    revision: u64,
) -> impl Iterator<Item = Earlier<'a>> + use<'v, 'a> {
    let replaced = replaced_after(snapshot, keys, revision, first_batch_after(snapshot, revision));
    merge(latest_in(snapshot, keys), replaced, revision)
}

/// Like [`earlier_in`], but without most keys that have not changed since.
pub(super) fn changed_in<'v, 'a>(
    snapshot: &'v RawSnapshot<'a>,
    keys: &KeyRange,
    revision: u64,
) -> impl Iterator<Item = Earlier<'a>> + use<'v, 'a> {
    let since = first_batch_after(snapshot, revision);
    let present = since
        .map(|since| snapshot.range_since(&present_range(keys), since))
        .into_iter()
        .flatten()
        .map(record_of);
    merge(present, replaced_after(snapshot, keys, revision, since), revision)
}

/// The entries that a read can wait on until the store has a revision. Reaching the revision writes
/// its changes, and raising the store past the revision writes the [`WatchWakeups`].
fn changes_of(revision: u64) -> Vec<KeyRange> {
    vec![KeyRange::prefix(key_in(CHANGES, &[&revision.to_be_bytes()])), KeyRange::single([MARKS])]
}

/// If a read asks for a revision that we have almost reached, returns the entries to wait on. By
/// waiting, a replica that lags a little gives the same answer as the others.
pub(super) fn awaited_revision(snapshot: &RawSnapshot<'_>, revision: u64) -> Option<Vec<KeyRange>> {
    if revision == 0 {
        return None;
    }
    let latest = StoreSummary::of(snapshot).revision;
    let must_wait = latest < revision && revision <= latest.saturating_add(MAX_AWAITED_REVISIONS);
    must_wait.then(|| changes_of(revision))
}

/// A change of a key.
#[derive(Clone, Copy)]
pub(super) struct Change<'a> {
    pub(super) revision: u64,
    pub(super) key: &'a [u8],
    pub(super) kind: Kind,
    value: StoredValue<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Creation = 0,
    Update = 1,
    Deletion = 2,
}

impl<'a> Change<'a> {
    fn of((entry, value): (&'a [u8], StoredValue<'a>)) -> Change<'a> {
        let (head, key) = entry.split_first_chunk::<14>().unwrap_or((&[0; 14], &[]));
        let revision = u64::from_be_bytes(head[1..9].try_into().expect("8 bytes"));
        let kind = match head[13] {
            0 => Kind::Creation,
            1 => Kind::Update,
            _ => Kind::Deletion,
        };
        Change { revision, key, kind, value }
    }

    /// The client that made a deletion. None if a lease expired.
    pub(super) fn deleter(&self) -> Option<ClientId> {
        let client = ClientId(u32::from_le_bytes(*self.value.read().first_chunk()?));
        Some(client).filter(|client| *client != ClientId::NONE)
    }
}

/// When and how the changes of a revision were made (HI-2).
///
/// The circumstances are stored with the revision's first change, because a separate entry would be
/// one more for each put to write, hash and save.
#[derive(Decode)]
pub(super) struct Circumstances {
    pub(super) time: Timestamp,
    pub(super) authority: Authority,
}

impl Circumstances {
    const BYTES: Frozen<usize> = 12;

    /// Returns `None` before the switch to protocol version 4. Every write calls this, so we encode
    /// by hand to avoid the buffer of [`wire::encode`].
    fn encoded(context: &RawContext, authority: Authority) -> Option<Blob> {
        let time = context.time.0.to_le_bytes();
        let variant = (authority as u32).to_le_bytes();
        (context.protocol_version >= KEY_HISTORY).then(|| Blob::concat(&time, &variant))
    }

    /// None for a revision from before the switch.
    pub(super) fn of(snapshot: &RawSnapshot<'_>, revision: u64) -> Option<Circumstances> {
        let value = changes_at(snapshot, revision).next()?.value.read();
        wire::decode(value.last_chunk::<{ Self::BYTES }>()?, Self::BYTES).ok()
    }
}

/// The changes of one revision.
pub(super) fn changes_at<'v, 'a>(
    snapshot: &'v RawSnapshot<'a>,
    revision: u64,
) -> impl Iterator<Item = Change<'a>> + use<'v, 'a> {
    changes_after(snapshot, revision.saturating_sub(1), revision)
}

/// The changes after a revision, and up to another one, that are in the history.
pub(super) fn changes_after<'v, 'a>(
    snapshot: &'v RawSnapshot<'a>,
    after: u64,
    end: u64,
) -> impl Iterator<Item = Change<'a>> + use<'v, 'a> {
    snapshot.range(&changes_range(after, end)).map(Change::of)
}

fn changes_range(after: u64, end: u64) -> KeyRange {
    let [from, until] = [after, end].map(|revision| revision.saturating_add(1).to_be_bytes());
    KeyRange::between(key_in(CHANGES, &[&from]), key_in(CHANGES, &[&until]))
}

/// The bytes that an entry of the state takes.
pub(super) fn data_bytes(key: &[u8], value_bytes: usize) -> u64 {
    ENTRY_BYTES + (key.len() + value_bytes) as u64
}

/// The bytes that a current key takes.
pub(super) fn present_bytes(key: &[u8], record: &KeyRecord<'_>) -> i64 {
    capacity::stored_bytes(key, record.value.len(), record.lease).cast_signed()
}

/// Changes a key, and keeps the previous record in the history. Returns that record.
fn change(
    data: &mut RawData<'_>,
    summary: &mut StoreSummary,
    index: u32,
    key: &[u8],
    record: &TreeValue,
    circumstances: Option<Blob>,
) -> Option<TreeValue> {
    let next = &KeyRecord::from_value(record);
    let written = (next.version > 0).then(|| record.clone());
    let before = data
        .replace_and_move(&key_in(PRESENT, &[key]), written, || replaced_key(key, next.modified));
    lease::follow_key(data, key, before.as_ref().map(KeyRecord::from_value).as_ref(), next);
    let kind = match (next.version, &before) {
        (0, _) => Kind::Deletion,
        (_, None) => Kind::Creation,
        (_, Some(_)) => Kind::Update,
    };
    let mut value = circumstances.unwrap_or_default();
    if kind == Kind::Deletion {
        value = Blob::concat(&next.owner.0.to_le_bytes(), &value);
    }
    let place = [&next.modified.to_be_bytes()[..], &index.to_be_bytes(), &[kind as u8], key];
    data.put(&key_in(CHANGES, &place), value);
    summary.add_history(change_bytes(key, before.as_ref()));
    before
}

/// The bytes that a change takes in the history.
fn change_bytes(key: &[u8], replaced: Option<&TreeValue>) -> u64 {
    data_bytes(key, 0) + replaced.map_or(0, |record| data_bytes(key, record.len()))
}

/// Writes the changes of an operation. All have the next revision.
pub(super) fn write(
    data: &mut RawData<'_>,
    summary: &mut StoreSummary,
    Changes { records, bytes, authority }: &Changes,
    context: &RawContext,
) {
    let mut circumstances = Circumstances::encoded(context, *authority);
    for (index, (key, next)) in (0..).zip(records) {
        change(data, summary, index, key, next, circumstances.take());
    }
    summary.revision += u64::from(!records.is_empty());
    add_data_bytes(data, summary, bytes, Some(context));
}

/// Deletes the keys of a lease in the next revision, without looking them up first.
pub(super) fn delete_all(
    data: &mut RawData<'_>,
    summary: &mut StoreSummary,
    keys: &[Blob],
    context: &RawContext,
) {
    let owner = context.client;
    let mut circumstances = Circumstances::encoded(context, Authority::Lease);
    let mut bytes_of_clients = BTreeMap::new();
    let next = KeyRecord { modified: summary.revision + 1, owner, ..KeyRecord::NOTHING }.to_value();
    for (index, key) in (0..).zip(keys) {
        let before =
            change(data, summary, index, key, &next, circumstances.take()).unwrap_or_default();
        let before = KeyRecord::from_value(&before);
        *bytes_of_clients.entry(before.owner).or_default() -= present_bytes(key, &before);
    }
    summary.revision += u64::from(!keys.is_empty());
    add_data_bytes(data, summary, &bytes_of_clients, None);
}

fn add_data_bytes(
    data: &mut RawData<'_>,
    summary: &mut StoreSummary,
    of_clients: &BTreeMap<ClientId, i64>,
    writer: Option<&RawContext>,
) {
    for (client, added) in of_clients.iter().filter(|(_, added)| **added != 0) {
        summary.data_bytes = summary.data_bytes.saturating_add_signed(*added);
        usage::add_bytes(data, *client, *added, writer);
    }
}

/// Raises the latest revision, and gives up the history before it. Writing the new `WatchWakeups`
/// wakes all waiting watches.
pub(super) fn raise(data: &mut RawData<'_>, summary: &mut StoreSummary, revision: u64) {
    if revision > summary.revision {
        summary.revision = revision;
        summary.first = revision;
        summary.unmarked_bytes = 0;
        data.put(&[MARKS], wire::encode(&WatchWakeups { earlier: revision, latest: revision }));
    }
}

/// Stores the summary, if it has changed.
pub(super) fn save(data: &mut RawData<'_>, before: &StoreSummary, summary: &StoreSummary) {
    if before != summary {
        data.put(&[SUMMARY], wire::encode(summary));
    }
}

/// Removes the oldest changes that are no longer needed, aiming to free twice the bytes that the
/// operation has added. While the history is too large, this also compacts its oldest revisions.
///
/// The removal stops once it has used half the cap on work. It continues, however, while the
/// history is both larger than before the operation and more than a quarter above its limit.
pub(super) fn remove_old_changes(
    data: &mut RawData<'_>,
    before: &StoreSummary,
    summary: &mut StoreSummary,
    context: &RawContext,
) {
    let added_bytes = summary.history_bytes.saturating_sub(before.history_bytes);
    if summary.unmarked_bytes > context.space.history / 4 {
        let marks = WatchWakeups {
            earlier: WatchWakeups::of(&data.snapshot()).latest,
            latest: summary.revision,
        };
        data.put(&[MARKS], wire::encode(&marks));
        summary.unmarked_bytes = 0;
    }
    let all = region_range(CHANGES, &KeyRange::all());
    let revision_of = |key: &[u8]| u64::from_be_bytes(key[1..9].try_into().expect("8 bytes"));
    let mut freed = 0;
    let mut removed = 0;
    let hard_limit = context.space.history.saturating_add(context.space.history / 4);
    while removed < MIN_REMOVED || freed < 2 * added_bytes {
        let snapshot = data.snapshot();
        if snapshot.is_half_spent() && summary.history_bytes <= before.history_bytes.max(hard_limit)
        {
            return;
        }
        if summary.history_bytes > context.space.history
            && let Some((oldest, _)) = snapshot.range(&all).next()
        {
            let next = revision_of(oldest) + 1;
            summary.first = summary.first.max(next.min(summary.revision));
        }
        if summary.first == 0 {
            return;
        }
        let oldest = snapshot.range(&all).take(MIN_REMOVED).map(|(key, _)| key.to_vec());
        let is_old = |key: &Vec<u8>| revision_of(key) < summary.first;
        let old: Vec<Vec<u8>> = oldest.take_while(is_old).collect();
        if old.is_empty() {
            return;
        }
        let bytes: u64 = old.iter().map(|change| remove_change(data, change)).sum();
        summary.history_bytes = summary.history_bytes.saturating_sub(bytes);
        freed += bytes;
        removed += old.len();
    }
}

/// Deletes the whole history at once. The caller compacts at a later revision.
pub(super) fn clear(data: &mut RawData<'_>) {
    for region in [REPLACED, CHANGES] {
        let all = KeyRange::prefix([region]);
        let keys: Vec<Vec<u8>> = data.snapshot().range(&all).map(|(key, _)| key.to_vec()).collect();
        for key in &keys {
            drop(data.remove(key));
        }
    }
    let before = StoreSummary::of(&data.snapshot());
    save(data, &before, &StoreSummary { history_bytes: 0, ..before });
}

/// Removes a change, and the record that it replaced. Returns their bytes.
fn remove_change(data: &mut RawData<'_>, entry: &[u8]) -> u64 {
    let Change { revision, key, kind, .. } = Change::of((entry, StoredValue::uncounted(&[])));
    data.remove(entry);
    let replaced = (kind != Kind::Creation).then(|| data.remove(&replaced_key(key, revision)));
    change_bytes(key, replaced.flatten().as_ref())
}
