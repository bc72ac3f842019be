//! The events of a watch, from the history (RD-8).

use super::history::{self, Change, Kind, MARKS, present_range};
use super::operation::{Event, Item, KvOutcome, KvRefusal, MAX_PAGE_BYTES, WatchQuery};
use super::records::{KeyRecord, SUMMARY, StoreSummary};
use quorate_core::{Frozen, wire};
use quorate_state::data::RawSnapshot;
use quorate_state::stream::{Position, Topic, TopicChanges};
use quorate_state::tree::KeyRange;
use quorate_state::work::{self, ITEM};

/// Maximum changes that an answer to a watch covers from its first event on, except for those of a
/// single revision.
const MAX_EVENTS: Frozen<usize> = 1_000;

/// The bytes of an event without its keys and values.
const EVENT_BYTES: Frozen<usize> = 200;

/// One page of the changes that a watch asks for, with their previous values.
pub(super) fn events(
    snapshot: &RawSnapshot<'_>,
    watch: &WatchQuery,
) -> Result<KvOutcome, KvRefusal> {
    let (events, through) = page(snapshot, watch, &[KeyRange::all()], MAX_PAGE_BYTES)?;
    Ok(KvOutcome::Events { events: events.into(), through })
}

/// The next page of a stream (RD-8).
pub(super) fn stream(
    snapshot: &RawSnapshot<'_>,
    topic: &Topic,
    from: Position,
    max_bytes: u64,
) -> Result<TopicChanges, KvRefusal> {
    let watch =
        WatchQuery { keys: topic.keys.clone(), after: from.through, until: 0, skip: from.events };
    let max_bytes = usize::try_from(max_bytes).unwrap_or(usize::MAX).min(MAX_PAGE_BYTES);
    let (events, through) = page(snapshot, &watch, &topic.previous, max_bytes)?;
    let awaited = (through >= StoreSummary::of(snapshot).revision).then(|| {
        if topic.reports_revisions {
            return vec![KeyRange::single([SUMMARY])];
        }
        vec![present_range(&topic.keys), KeyRange::single([MARKS])]
    });
    let events = events.iter().map(|event| (event.revision, wire::encode(event).into())).collect();
    Ok(TopicChanges { events, through, awaited })
}

/// The next events of a watch, and the revision up to which they are complete. At least one event
/// fits.
fn page(
    snapshot: &RawSnapshot<'_>,
    watch: &WatchQuery,
    previous: &[KeyRange],
    max_bytes: usize,
) -> Result<(Vec<Event>, u64), KvRefusal> {
    let summary = StoreSummary::of(snapshot);
    if watch.after.saturating_add(1) < summary.first {
        return Err(KvRefusal::Compacted);
    }
    if watch.until > summary.revision {
        return Err(KvRefusal::Future);
    }
    let end = if watch.until == 0 { summary.revision.max(watch.after) } else { watch.until };
    let start = first_match(snapshot, watch, end).map_or(end, |first| first - 1);
    let mut events = Vec::new();
    let mut bytes = 0;
    let mut last = start;
    let mut known = watch.skip;
    for (scanned, change) in history::changes_after(snapshot, start, end).enumerate() {
        if scanned >= MAX_EVENTS && change.revision != last {
            return Ok((events, change.revision - 1));
        }
        last = change.revision;
        if !watch.keys.contains(change.key) {
            continue;
        }
        if known > 0 && change.revision - 1 == watch.after {
            known -= 1;
            continue;
        }
        let found = Found::of(snapshot, change, previous);
        bytes += found.bytes();
        if bytes > max_bytes && !events.is_empty() {
            return Ok((events, last - 1));
        }
        events.push(found.into_event());
    }
    Ok((events, end))
}

/// The first revision after `watch.after` that changes a watched key. If that revision is beyond
/// `end`, the result may be `None`.
///
/// Two searches take turns, and either gives the result. One scans the history up to the first
/// match, which is short for a busy watch. The other visits all later changes of the watched keys:
/// none for an idle watch.
fn first_match(snapshot: &RawSnapshot<'_>, watch: &WatchQuery, end: u64) -> Option<u64> {
    let WatchQuery { keys, after, .. } = watch;
    let since = history::first_batch_after(snapshot, *after)?;
    let mut own = history::revisions_since(snapshot, keys, since);
    let mut lowest = None;
    for change in history::changes_after(snapshot, *after, end) {
        if keys.contains(change.key) {
            return Some(change.revision);
        }
        let Some(found) = own.next() else { return lowest };
        lowest = lowest.into_iter().chain((found > *after).then_some(found)).min();
    }
    None
}

/// A change with its records, whose values are not read yet.
struct Found<'a> {
    change: Change<'a>,
    after: Option<KeyRecord<'a>>,
    before: Option<KeyRecord<'a>>,
}

impl<'a> Found<'a> {
    /// `previous` are the keys whose events include the previous record.
    fn of(snapshot: &RawSnapshot<'a>, change: Change<'a>, previous: &[KeyRange]) -> Found<'a> {
        let Change { revision, key, kind, .. } = change;
        snapshot.count(ITEM.plus(work::step(key).times(previous.len() as u64)));
        let is_wanted = kind != Kind::Creation && previous.iter().any(|keys| keys.contains(key));
        let after = (kind != Kind::Deletion).then(|| history::at(snapshot, key, revision));
        let before = is_wanted.then(|| history::replaced(snapshot, key, revision));
        Found { change, after: after.flatten(), before: before.flatten() }
    }

    fn value_bytes(&self) -> [usize; 2] {
        [self.after, self.before].map(|record| record.map_or(0, |record| record.value.len()))
    }

    fn has_room_for_previous(&self) -> bool {
        let [after, before] = self.value_bytes();
        after == 0 || after + before <= MAX_PAGE_BYTES
    }

    fn bytes(&self) -> usize {
        let [after, before] = self.value_bytes();
        let before = if self.has_room_for_previous() { before } else { 0 };
        EVENT_BYTES + 3 * self.change.key.len() + after + before
    }

    fn into_event(self) -> Event {
        let Change { revision, key, .. } = self.change;
        let has_value = self.has_room_for_previous();
        let previous = self.before.map(|before| {
            let item = before.item(key, has_value);
            Item { version: if has_value { item.version } else { 0 }, ..item }
        });
        let writer = self.after.map_or_else(|| self.change.deleter(), |after| Some(after.owner));
        let item = self.after.map(|after| after.item(key, true));
        Event { revision, key: key.into(), item, previous, writer }
    }
}
