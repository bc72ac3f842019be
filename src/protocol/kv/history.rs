//! The keys and their history, as entries of the state.
//!
//! | key | value |
//! | --- | --- |
//! | `00` | [`Summary`] |
//! | `01 key` | the [`Record`] of a key |
//! | `02 key` | the record of a deleted key, while the history has its deletion |
//! | `03 revision(8) index(4) key` | a change: the record that it replaced; empty if there was none |
//! | `04`, `05`, `08` | leases: see `lease` |
//! | `06 client(4)` | the [`Usage`](super::records::Usage) of a client |
//! | `07` | the [`Marks`] of the history |
//!
//! Numbers in keys are big-endian. A record names the place of its key's last change in the history. So
//! the records of a key form a chain, from the latest to the oldest.

use super::operation::{Event, Item, KvOutcome, KvRefusal, MAX_PAGE_BYTES, Watch};
use super::records::{Record, SUMMARY, Summary, add_usage};
use super::{capacity, lease};
use bincode::{Decode, Encode};
use quorate_core::types::ClientId;
use quorate_core::wire::{self, Blob};
use quorate_state::data::{Data, Snapshot, Value, data_key};
use quorate_state::namespace::key_in;
use quorate_state::stream::{Changes, Position, Topic};
use quorate_state::tree::KeyRange;
use quorate_state::work::{self, ITEM};
use quorate_state::{Cause, Context, KeyWrite};
use std::collections::BTreeMap;

const PRESENT: u8 = 0x01;
const DELETED: u8 = 0x02;
const CHANGES: u8 = 0x03;
const MARKS: u8 = 0x07;

/// Bytes that an entry of the state takes besides its key and value.
const ENTRY_BYTES: u64 = 200;

/// Changes that each operation removes from the history, if they are not needed any more.
const MIN_REMOVED: usize = 16;

/// How far a revision may be in the future for a read to wait for it.
const MAX_AWAITED_REVISIONS: u64 = 1_000;

/// Revisions that divide the history. A mark follows whenever a quarter of its maximum size was added. It wakes
/// idle watches, which then advance before the history that they need is deleted.
#[derive(Clone, Copy, Debug, Default, Encode, Decode)]
struct Marks {
    earlier: u64,
    latest: u64,
}

impl Marks {
    fn of(snapshot: &Snapshot<'_>) -> Marks {
        let stored = snapshot.get(&[MARKS]);
        stored.and_then(|value| wire::decode(value.read(), 16).ok()).unwrap_or_default()
    }
}

/// The key of the state's tree for a current key. Proofs show its entry.
pub fn entry_key(key: &[u8]) -> Vec<u8> {
    data_key(&key_in(PRESENT, &[key]))
}

/// The store's key that a write changes. None for the store's own entries, such as its history.
pub fn key_of(write: &KeyWrite) -> Option<&[u8]> {
    write.key.strip_prefix(&[PRESENT])
}

/// The changes of the store's keys among the writes of one executed operation, in the order of their keys.
pub fn events_of(cause: &Cause, writes: &[KeyWrite]) -> Vec<Event> {
    let writer = match cause {
        Cause::Request { client, .. } => Some(*client),
        Cause::Expiry { .. } => None,
    };
    let summary = writes.iter().find(|write| *write.key == [SUMMARY]);
    let summary =
        summary.and_then(|write| wire::decode(write.value.as_ref()?, wire::MAX_BYTES).ok());
    // Every change of a key raises the revision.
    let Some(Summary { revision, .. }) = summary else { return Vec::new() };
    let event = |write: &KeyWrite| {
        let key = key_of(write)?;
        let item = |record: &Blob| Record::from_bytes(record).item(key, true);
        let (item, previous) = (write.value.as_ref().map(item), write.previous.as_ref().map(item));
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

fn change_key(record: &Record<'_>, key: &[u8]) -> Vec<u8> {
    key_in(CHANGES, &[&record.modified.to_be_bytes(), &record.index.to_be_bytes(), key])
}

/// The current record of a key.
pub(super) fn latest<'a>(snapshot: &Snapshot<'a>, key: &[u8]) -> Option<Record<'a>> {
    snapshot.get(&key_in(PRESENT, &[key])).map(Record::of)
}

/// The record of a deleted key.
fn deleted<'a>(snapshot: &Snapshot<'a>, key: &[u8]) -> Option<Record<'a>> {
    snapshot.get(&key_in(DELETED, &[key])).map(Record::of)
}

/// The current records of a range, in the order of their keys.
pub(super) fn latest_in<'v, 'a>(
    snapshot: &'v Snapshot<'a>,
    keys: &KeyRange,
) -> impl Iterator<Item = (&'a [u8], Record<'a>)> + use<'v, 'a> {
    snapshot.range(&present_range(keys)).map(record_of)
}

fn record_of<'a>((key, value): (&'a [u8], Value<'a>)) -> (&'a [u8], Record<'a>) {
    (&key[1..], Record::of(value))
}

/// The records of a range at an earlier revision, in the order of their keys.
///
/// If that is much work, it ends with the key at which the rest begins, as an error.
pub(super) fn earlier_in<'v, 'a>(
    snapshot: &'v Snapshot<'a>,
    keys: &KeyRange,
    revision: u64,
) -> impl Iterator<Item = Result<(&'a [u8], Record<'a>), &'a [u8]>> + use<'v, 'a> {
    let mut present = latest_in(snapshot, keys).peekable();
    let mut deleted = snapshot.range(&region_range(DELETED, keys)).map(record_of).peekable();
    let next = move || match (present.peek(), deleted.peek()) {
        (Some((one, _)), Some((other, _))) if other < one => deleted.next(),
        (None, _) => deleted.next(),
        _ => present.next(),
    };
    std::iter::from_fn(next).filter_map(move |(key, record)| {
        if snapshot.is_half_spent() {
            return Some(Err(key));
        }
        earlier(snapshot, key, record, revision).filter(exists).map(|record| Ok((key, record)))
    })
}

/// Follows the chain of a key's records back to a revision. The result may be the record of a deletion.
fn earlier<'a>(
    snapshot: &Snapshot<'a>,
    key: &[u8],
    mut record: Record<'a>,
    revision: u64,
) -> Option<Record<'a>> {
    while record.modified > revision {
        record = Record::of(snapshot.get(&change_key(&record, key))?);
    }
    Some(record)
}

fn exists(record: &Record<'_>) -> bool {
    record.version > 0
}

/// The keys of the service's data of which one is written when the store reaches a revision, or is raised past it.
fn changes_of(revision: u64) -> Vec<KeyRange> {
    vec![KeyRange::prefix(&key_in(CHANGES, &[&revision.to_be_bytes()])), KeyRange::single(&[MARKS])]
}

/// The keys of the service's data that are written with a revision, if a read must wait for it. Replicas
/// that lag a little answer a read at the latest revision like the others.
pub(super) fn awaited_revision(snapshot: &Snapshot<'_>, revision: u64) -> Option<Vec<KeyRange>> {
    if revision == 0 {
        return None;
    }
    let latest = Summary::of(snapshot).revision;
    let must_wait = latest < revision && revision <= latest.saturating_add(MAX_AWAITED_REVISIONS);
    must_wait.then(|| changes_of(revision))
}

/// Maximum changes that an answer to a watch covers from its first event on, except for those of a single revision.
const MAX_EVENTS: usize = 1_000;

/// The changes after a revision that are in the history: revision, key and replaced record.
fn changes_after<'v, 'a>(
    snapshot: &'v Snapshot<'a>,
    after: u64,
    end: u64,
) -> impl Iterator<Item = (u64, &'a [u8], Value<'a>)> + use<'v, 'a> {
    snapshot.range(&changes_range(after, end)).map(|(key, before)| {
        let (place, key) = key[1..].split_at_checked(12).unwrap_or((&[0; 12], &[]));
        (u64::from_be_bytes(place[..8].try_into().expect("8 bytes")), key, before)
    })
}

fn changes_range(after: u64, end: u64) -> KeyRange {
    let [from, until] = [after, end].map(|revision| revision.saturating_add(1).to_be_bytes());
    KeyRange::between(&key_in(CHANGES, &[&from]), &key_in(CHANGES, &[&until]))
}

/// The first revision after the known one that changes a watched key. If that is beyond the end, may be none.
///
/// Two searches take turns, and either gives the result. One scans the history up to the first match, which is
/// short for a busy watch. The other visits all later changes of the watched keys: none for an idle watch (RD-8).
fn first_match(snapshot: &Snapshot<'_>, watch: &Watch, end: u64) -> Option<u64> {
    let Watch { keys, after, .. } = watch;
    let (oldest, _) = snapshot.range(&changes_range(*after, end)).next()?;
    let since = snapshot.written_at(oldest)?;
    let written = |region| snapshot.range_since(&region_range(region, keys), since);
    let records = [PRESENT, DELETED].into_iter().flat_map(written).map(record_of);
    let mut own = records.flat_map(|(key, record)| {
        let previous =
            move |record: &Record<'_>| snapshot.get(&change_key(record, key)).map(Record::of);
        let chain = std::iter::successors(Some(record), previous);
        chain.map(|record| record.modified).take_while(|revision| revision > after)
    });
    let mut lowest = None;
    for (revision, key, _) in changes_after(snapshot, *after, end) {
        if keys.contains(key) {
            return Some(revision);
        }
        let Some(found) = own.next() else { return lowest };
        lowest = Some(found.min(lowest.unwrap_or(found)));
    }
    None
}

/// One page of the changes that a watch asks for, with their previous values.
pub(super) fn events(snapshot: &Snapshot<'_>, watch: &Watch) -> Result<KvOutcome, KvRefusal> {
    let (events, through) = page(snapshot, watch, &[KeyRange::all()], MAX_PAGE_BYTES)?;
    Ok(KvOutcome::Events { events: events.into(), through })
}

/// The next page of a stream (RD-8).
pub(super) fn stream(
    snapshot: &Snapshot<'_>,
    topic: &Topic,
    from: Position,
    max_bytes: u64,
) -> Result<Changes, KvRefusal> {
    let watch =
        Watch { keys: topic.keys.clone(), after: from.through, until: 0, skip: from.events };
    let max_bytes = usize::try_from(max_bytes).unwrap_or(usize::MAX).min(MAX_PAGE_BYTES);
    let (events, through) = page(snapshot, &watch, &topic.previous, max_bytes)?;
    let awaited = (through >= Summary::of(snapshot).revision).then(|| {
        if topic.reports_revisions {
            return vec![KeyRange::single(&[SUMMARY])];
        }
        vec![present_range(&topic.keys), KeyRange::single(&[MARKS])]
    });
    let events = events.iter().map(|event| (event.revision, wire::encode(event).into())).collect();
    Ok(Changes { events, through, awaited })
}

/// The next events of a watch, and the revision up to which they are complete.
fn page(
    snapshot: &Snapshot<'_>,
    watch: &Watch,
    previous: &[KeyRange],
    max_bytes: usize,
) -> Result<(Vec<Event>, u64), KvRefusal> {
    let summary = Summary::of(snapshot);
    if watch.after.saturating_add(1) < summary.first {
        return Err(KvRefusal::Compacted);
    }
    if watch.until > summary.revision {
        return Err(KvRefusal::Future);
    }
    let end = if watch.until == 0 { summary.revision.max(watch.after) } else { watch.until };
    let start = first_match(snapshot, watch, end).map_or(end, |first| first - 1);
    let (mut through, mut last, mut known) = (end, start, watch.skip);
    let (mut found, mut found_bytes) = (Vec::new(), 0);
    for (scanned, (revision, key, before)) in changes_after(snapshot, start, end).enumerate() {
        // Looking up all keys of a large revision could exceed the cap. Those of one page cannot.
        let is_full = found_bytes > max_bytes && watch.keys.contains(key);
        if is_full || scanned >= MAX_EVENTS && revision != last {
            through = revision - 1;
            break;
        }
        last = revision;
        if !watch.keys.contains(key) {
            continue;
        }
        if known > 0 && revision - 1 == watch.after {
            known -= 1;
            continue;
        }
        found_bytes += event_bytes(key);
        found.push((revision, key, before));
    }
    let mut later: BTreeMap<&[u8], Record<'_>> = BTreeMap::new();
    let mut changes = Vec::with_capacity(found.len());
    for (revision, key, before) in found.into_iter().rev() {
        snapshot.count(ITEM.plus(work::step(key).times(previous.len() as u64)));
        let before = Record::of(before);
        let after = later.insert(key, before).or_else(|| at(snapshot, key, revision));
        let is_wanted = exists(&before) && previous.iter().any(|keys| keys.contains(key));
        changes.push((revision, key, after, is_wanted.then_some(before)));
    }
    Ok(first_events(changes.into_iter().rev(), through, max_bytes))
}

/// The revision, the key, its record after the change, which may be that of a deletion, and its record before.
type Change<'a> = (u64, &'a [u8], Option<Record<'a>>, Option<Record<'a>>);

/// The bytes of an event without its values.
fn event_bytes(key: &[u8]) -> usize {
    200 + 3 * key.len()
}

/// As many events as fit into an answer, and at least one.
fn first_events<'a>(
    changes: impl Iterator<Item = Change<'a>>,
    through: u64,
    max_bytes: usize,
) -> (Vec<Event>, u64) {
    let (mut events, mut bytes): (Vec<Event>, usize) = (Vec::new(), 0);
    for (revision, key, after, before) in changes {
        let size = |record: &Option<Record<'_>>| record.map_or(0, |record| record.value.len());
        let has_previous = size(&after) + size(&before) <= MAX_PAGE_BYTES;
        bytes += event_bytes(key) + size(&after) + if has_previous { size(&before) } else { 0 };
        if bytes > max_bytes && !events.is_empty() {
            return (events, revision - 1);
        }
        let item = after.filter(exists).map(|after| after.item(key, true));
        let writer = after.map(|after| after.owner).filter(|owner| *owner != ClientId::NONE);
        let previous = before.map(|before| {
            let item = before.item(key, has_previous);
            Item { version: if has_previous { item.version } else { 0 }, ..item }
        });
        events.push(Event { revision, key: key.into(), item, previous, writer });
    }
    (events, through)
}

/// The record of a key at an earlier revision.
fn at<'a>(snapshot: &Snapshot<'a>, key: &[u8], revision: u64) -> Option<Record<'a>> {
    earlier(snapshot, key, latest(snapshot, key).or_else(|| deleted(snapshot, key))?, revision)
}

/// The bytes that an entry of the state takes.
pub(super) fn data_bytes(key: &[u8], value_bytes: usize) -> u64 {
    ENTRY_BYTES + (key.len() + value_bytes) as u64
}

/// The bytes that a current key takes.
pub(super) fn present_bytes(key: &[u8], record: &Record<'_>) -> i64 {
    capacity::stored_bytes(key, record.value.len(), record.lease).cast_signed()
}

/// Changes a key, and keeps the previous record in the history. Returns that record.
fn change(data: &mut Data<'_>, summary: &mut Summary, key: &[u8], bytes: &Blob) -> Blob {
    let next = &Record::from_bytes(bytes);
    let is_written = next.version > 0;
    let present = key_in(PRESENT, &[key]);
    let before = if is_written { data.put(&present, bytes.clone()) } else { data.remove(&present) };
    let replaced = before.as_ref().map(|before| Record::from_bytes(before));
    lease::follow_key(data, key, replaced.as_ref(), next);
    let deleted = || key_in(DELETED, &[key]);
    let before = before.or_else(|| {
        let before = data.remove(&deleted())?;
        summary.history_bytes = summary.history_bytes.saturating_sub(data_bytes(key, before.len()));
        Some(before)
    });
    if !is_written {
        summary.add_history(data, data_bytes(key, bytes.len()));
        data.put(&deleted(), bytes.clone());
    }
    let before = before.unwrap_or_default();
    summary.add_history(data, data_bytes(key, before.len()));
    data.put(&change_key(next, key), before.clone());
    before
}

/// Writes the changes of an operation. All have the next revision. Returns the bytes of the new records.
pub(super) fn write(
    data: &mut Data<'_>,
    summary: &mut Summary,
    changes: &[(Blob, Blob)],
    bytes_of_clients: &BTreeMap<ClientId, i64>,
) -> u64 {
    let mut written = 0;
    for (key, next) in changes {
        change(data, summary, key, next);
        written += data_bytes(key, next.len());
    }
    summary.revision += u64::from(!changes.is_empty());
    add_data_bytes(data, summary, bytes_of_clients);
    written
}

/// Deletes current keys in the next revision, without looking them up first. Returns the bytes of the new records.
pub(super) fn delete_all(
    data: &mut Data<'_>,
    summary: &mut Summary,
    keys: &[Blob],
    owner: ClientId,
) -> u64 {
    let (mut written, mut bytes_of_clients) = (0, BTreeMap::new());
    for (index, key) in (0..).zip(keys) {
        let next =
            Record { modified: summary.revision + 1, index, owner, ..Record::NOTHING }.to_bytes();
        let before = change(data, summary, key, &next);
        let before = Record::from_bytes(&before);
        *bytes_of_clients.entry(before.owner).or_default() -= present_bytes(key, &before);
        written += data_bytes(key, next.len());
    }
    summary.revision += u64::from(!keys.is_empty());
    add_data_bytes(data, summary, &bytes_of_clients);
    written
}

fn add_data_bytes(
    data: &mut Data<'_>,
    summary: &mut Summary,
    of_clients: &BTreeMap<ClientId, i64>,
) {
    for (client, added) in of_clients.iter().filter(|(_, added)| **added != 0) {
        summary.data_bytes = summary.data_bytes.saturating_add_signed(*added);
        add_usage(data, *client, *added, 0);
    }
}

/// Raises the latest revision, and gives up the history before it. The new marks wake all waiting watches.
pub(super) fn raise(data: &mut Data<'_>, summary: &mut Summary, revision: u64) {
    if revision > summary.revision {
        (summary.revision, summary.first, summary.unmarked_bytes) = (revision, revision, 0);
        data.put(&[MARKS], wire::encode(&Marks { earlier: revision, latest: revision }));
    }
}

/// Stores the summary, if it has changed.
pub(super) fn save(data: &mut Data<'_>, before: &Summary, summary: &Summary) {
    if before != summary {
        data.put(&[SUMMARY], wire::encode(summary));
    }
}

/// Removes the oldest changes that are not needed any more: more bytes than the operation has added. While
/// the history is too large, it gives up the oldest revisions.
pub(super) fn remove_old_changes(
    data: &mut Data<'_>,
    summary: &mut Summary,
    context: &Context,
    added_bytes: u64,
) {
    if summary.unmarked_bytes > context.space.history / 4 {
        let marks = Marks { earlier: Marks::of(&data.snapshot()).latest, latest: summary.revision };
        data.put(&[MARKS], wire::encode(&marks));
        summary.unmarked_bytes = 0;
    }
    let all = region_range(CHANGES, &KeyRange::all());
    let revision_of = |key: &[u8]| u64::from_be_bytes(key[1..9].try_into().expect("8 bytes"));
    let (mut freed, mut removed) = (0, 0);
    while (removed < MIN_REMOVED || freed < 2 * added_bytes) && !data.snapshot().is_half_spent() {
        let snapshot = data.snapshot();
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
        (freed, removed) = (freed + bytes, removed + old.len());
    }
}

/// Deletes the whole history at once. The caller compacts at a later revision.
pub(super) fn clear(data: &mut Data<'_>) {
    for region in [DELETED, CHANGES] {
        let all = KeyRange::prefix(&[region]);
        let keys: Vec<Vec<u8>> = data.snapshot().range(&all).map(|(key, _)| key.to_vec()).collect();
        keys.iter().for_each(|key| drop(data.remove(key)));
    }
    let before = Summary::of(&data.snapshot());
    save(data, &before, &Summary { history_bytes: 0, ..before });
}

/// Removes a change. If it deleted the key, also removes the record of the deleted key. Returns their bytes.
fn remove_change(data: &mut Data<'_>, change: &[u8]) -> u64 {
    let key = &change[13..];
    let before = data.remove(change).unwrap_or_default();
    let deleted = key_in(DELETED, &[key]);
    let is_same = |value| change_key(&Record::of(value), key) == change;
    let is_deletion = data.snapshot().get(&deleted).is_some_and(is_same);
    let tombstone = is_deletion.then(|| data.remove(&deleted)).flatten();
    data_bytes(key, before.len()) + tombstone.map_or(0, |record| data_bytes(key, record.len()))
}
