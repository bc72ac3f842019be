//! The data of the mirror: ranges of keys, each with all its items.
//!
//! All segments have received the changes up to one revision, `through`. A segment equals the store
//! at every revision from its `changed` up to `through`. A page may be from a later revision than
//! `through`: its segment then receives changes that it has already. It is unusable meanwhile, and
//! right again after the last of them.

use crate::api::mvccpb::{KeyValue, event::EventType};
use crate::state_machine::Change;
use crate::state_machine::transitions::Transition;
use bytes::Bytes;
use quorate_core::types::Instant;
use quorate_core::wire::Blob;
use quorate_kv::{Content, Range};
use quorate_state::KeyRange;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

/// Maximum items of a segment. A change moves them, or copies them if a read is using them.
const MAX_ITEMS: usize = if cfg!(test) { 2 } else { 512 };

/// Maximum memory of a segment with several items. Segments are evicted as a whole.
const MAX_SEGMENT_BYTES: usize = 1 << 20;

/// Memory of an item besides its key and value: its slot, a spare one, and its allocations.
pub(super) const ITEM_OVERHEAD: usize = 256;

/// Memory of a segment besides its bounds and items.
const SEGMENT_OVERHEAD: usize = 640;

struct Segment {
    keys: KeyRange,
    /// In the order of their keys. Reads share them, so that they need no lock.
    items: Arc<Vec<KeyValue>>,
    /// The revision of its page, or of a later change.
    changed: u64,
    bytes: usize,
    used: Instant,
}

impl Segment {
    fn new(keys: KeyRange, items: Vec<KeyValue>, changed: u64, used: Instant) -> Segment {
        let bounds = keys.from.len() + keys.until.as_ref().map_or(0, |until| until.len());
        let bytes = SEGMENT_OVERHEAD + bounds + items.iter().map(memory).sum::<usize>();
        Segment { keys, items: Arc::new(items), changed, bytes, used }
    }

    fn is_too_large(&self) -> bool {
        self.items.len() > MAX_ITEMS || (self.items.len() > 1 && self.bytes > MAX_SEGMENT_BYTES)
    }

    fn write(&mut self, item: &KeyValue, kind: EventType) {
        let items = Arc::make_mut(&mut self.items);
        let place = items.binary_search_by(|known| known.key.cmp(&item.key));
        if let Ok(place) = place {
            self.bytes -= memory(&items[place]);
        }
        match (kind, place) {
            (EventType::Put, Ok(place)) => items[place] = detached(item),
            (EventType::Put, Err(place)) => items.insert(place, detached(item)),
            (EventType::Delete, Ok(place)) => drop(items.remove(place)),
            (EventType::Delete, Err(_)) => {}
        }
        match kind {
            EventType::Put => self.bytes += memory(item),
            EventType::Delete => items.shrink_to(2 * items.len()),
        }
    }
}

fn memory(item: &KeyValue) -> usize {
    ITEM_OVERHEAD + item.key.len() + item.value.len()
}

/// A copy that keeps no larger buffer alive.
fn detached(item: &KeyValue) -> KeyValue {
    let mut value = Bytes::from([&item.key[..], &item.value[..]].concat());
    KeyValue { key: value.split_to(item.key.len()), value, ..*item }
}

/// The items with these keys.
fn within<'a>(items: &'a [KeyValue], keys: &KeyRange) -> &'a [KeyValue] {
    let items = &items[items.partition_point(|item| item.key[..] < keys.from[..])..];
    &items[..items.partition_point(|item| keys.is_before_end(&item.key))]
}

/// All items of a range, as they were at each revision from `changed` up to `through`. There may be
/// no such revision.
#[derive(Debug)]
pub(crate) struct Excerpt {
    keys: KeyRange,
    parts: Vec<Arc<Vec<KeyValue>>>,
    pub(crate) changed: u64,
    pub(crate) through: u64,
}

impl Excerpt {
    /// The items in the order of their keys.
    pub(crate) fn items(&self) -> impl Iterator<Item = &KeyValue> {
        self.parts.iter().flat_map(|part| within(part, &self.keys))
    }

    /// The bytes of each item that a range returns, if it has no filter and no order.
    pub(crate) fn sizes(&self, range: &Range) -> impl Iterator<Item = usize> {
        let limit = if range.limit == 0 { usize::MAX } else { range.limit as usize };
        let has_values = range.content == Content::Items;
        let size =
            move |item: &KeyValue| item.key.len() + if has_values { item.value.len() } else { 0 };
        self.items().take(limit).map(size)
    }

    pub(crate) fn count(&self) -> u64 {
        self.parts.iter().map(|part| within(part, &self.keys).len() as u64).sum()
    }
}

/// Disjoint segments, whose memory stays within a limit.
///
/// Read-ahead stops at 3/4 of the limit and pages at 7/8, and loading never evicts anything. Only
/// changes that exceed the limit do, down to 7/8, and so does a long time without a read. So data
/// that does not fit is not loaded and evicted again and again.
pub(super) struct Segments {
    /// The segments, each stored under its first key.
    segments: BTreeMap<Blob, Segment>,
    through: u64,
    bytes: usize,
    limit: usize,
}

impl Segments {
    pub(super) fn new(through: u64, limit: usize) -> Segments {
        Segments { segments: BTreeMap::new(), through, bytes: 0, limit }
    }

    pub(super) fn through(&self) -> u64 {
        self.through
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn has_room_to_read_ahead(&self) -> bool {
        self.bytes < self.limit / 4 * 3
    }

    fn room_for_pages(&self) -> usize {
        (self.limit / 8 * 7).saturating_sub(self.bytes)
    }

    fn containing(&mut self, key: &[u8]) -> Option<&mut Segment> {
        let mut before = self.segments.range_mut::<[u8], _>((Unbounded, Included(key)));
        before
            .next_back()
            .map(|(_, segment)| segment)
            .filter(|segment| segment.keys.is_before_end(key))
    }

    /// The items of a range; none if segments do not cover all of it.
    pub(super) fn excerpt(&mut self, keys: &KeyRange, now: Instant) -> Option<Excerpt> {
        let mut parts = Vec::new();
        let mut changed = 0;
        let mut from = keys.from.clone();
        loop {
            let segment = self.containing(&from)?;
            segment.used = now;
            changed = changed.max(segment.changed);
            parts.push(Arc::clone(&segment.items));
            match &segment.keys.until {
                Some(until) if keys.is_before_end(until) => from = until.clone(),
                _ => {
                    return Some(Excerpt {
                        keys: keys.clone(),
                        parts,
                        changed,
                        through: self.through,
                    });
                }
            }
        }
    }

    /// The beginning of a range that has more than this many items, if segments cover that much.
    pub(super) fn first_keys(&mut self, keys: &KeyRange, items: usize) -> Option<KeyRange> {
        let mut until = keys.from.clone();
        let mut found = 0;
        while found <= items {
            let segment = self.containing(&until)?;
            found += within(&segment.items, keys).len();
            until = segment.keys.until.clone().filter(|until| keys.is_before_end(until))?;
        }
        Some(KeyRange { from: keys.from.clone(), until: Some(until) })
    }

    /// The keys from the first one of a range that no segment covers, up to the next segment or the
    /// end of `bounds`.
    pub(super) fn gap(&mut self, keys: &KeyRange, bounds: &KeyRange) -> Option<KeyRange> {
        let mut from = keys.from.clone();
        while let Some(segment) = self.containing(&from) {
            from = segment.keys.until.clone().filter(|until| keys.is_before_end(until))?;
        }
        let next = self.segments.range::<[u8], _>((Excluded(&from[..]), Unbounded)).next();
        let next = next.map(|(next, _)| next).filter(|next| bounds.is_before_end(next));
        let gap = KeyRange { from, until: next.or(bounds.until.as_ref()).cloned() };
        (!gap.is_empty()).then_some(gap)
    }

    /// Whether [`Segments::insert`] may add anything of these keys.
    pub(super) fn wants(&mut self, keys: &KeyRange) -> bool {
        self.room_for_pages() > SEGMENT_OVERHEAD && self.gap(keys, keys).is_some()
    }

    /// Adds as much of a page as is missing and fits. `later` are all changes of its keys after its
    /// revision, at least up to `through`.
    pub(super) fn insert(&mut self, page: &Loaded<'_>, later: &[Change], now: Instant) {
        while let Some(mut gap) = self.gap(&page.keys, &page.keys) {
            let Some(mut room) = self.room_for_pages().checked_sub(SEGMENT_OVERHEAD) else { break };
            let mut items = Vec::new();
            for item in within(page.items, &gap) {
                let Some(rest) = room.checked_sub(memory(item)) else {
                    gap.until = Some(item.key[..].into());
                    break;
                };
                items.push(detached(item));
                room = rest;
            }
            if gap.is_empty() {
                break;
            }
            // The bounds may be slices of a larger buffer, too.
            let until = gap.until.map(|until| until[..].into());
            let keys = KeyRange { from: gap.from[..].into(), until };
            self.add(Segment::new(keys, items, page.revision, now));
        }
        // Some of these changes hit older segments, which have them already. That does no harm,
        // because each key ends with its newest change, and no read sees the steps between. A
        // change beyond `through` makes its segment unusable until the feed has caught up.
        self.apply(later, self.through);
    }

    /// Applies changes in their order. Together with the earlier ones, they must be complete up to
    /// the new `through`.
    pub(super) fn apply(&mut self, changes: &[Change], through: u64) {
        for change in changes {
            self.apply_one(change);
        }
        self.through = through;
        if self.bytes > self.limit {
            Transition::WritesEvictSegments.note();
            self.evict(|segments, _| segments.bytes > segments.limit / 8 * 7);
        }
    }

    fn apply_one(&mut self, Change { revision, event }: &Change) {
        let Some(item) = &event.kv else { return };
        let Some(segment) = self.containing(&item.key) else { return };
        let before = segment.bytes;
        segment.write(item, event.r#type());
        segment.changed = segment.changed.max(*revision);
        let must_reshape = segment.items.is_empty() || segment.is_too_large();
        let after = segment.bytes;
        let from = must_reshape.then(|| segment.keys.from.clone());
        self.bytes = self.bytes + after - before;
        if let Some(segment) = from.and_then(|from| self.remove(&from)) {
            self.add(segment);
        }
    }

    /// Adds a segment. Splits a large one, and joins an empty one to its predecessor.
    fn add(&mut self, mut segment: Segment) {
        if segment.is_too_large() {
            let Segment { keys: KeyRange { from, until }, items, changed, used, .. } = segment;
            let (lower, upper) = items.split_at(items.len() / 2);
            let middle = Blob::from(&upper[0].key[..]);
            let first = KeyRange { from, until: Some(middle.clone()) };
            self.add(Segment::new(first, lower.to_vec(), changed, used));
            let second = KeyRange { from: middle, until };
            return self.add(Segment::new(second, upper.to_vec(), changed, used));
        }
        if segment.items.is_empty()
            && let Some(previous) = self.remove_predecessor(&segment.keys.from)
        {
            let keys = KeyRange { from: previous.keys.from, until: segment.keys.until };
            let changed = previous.changed.max(segment.changed);
            let used = previous.used.max(segment.used);
            segment = Segment::new(keys, Arc::unwrap_or_clone(previous.items), changed, used);
        }
        self.bytes += segment.bytes;
        self.segments.insert(segment.keys.from.clone(), segment);
    }

    fn remove_predecessor(&mut self, key: &Blob) -> Option<Segment> {
        let (from, previous) = self.segments.range::<Blob, _>(..key).next_back()?;
        let from = (previous.keys.until.as_ref() == Some(key)).then(|| from.clone())?;
        self.remove(&from)
    }

    fn remove(&mut self, from: &Blob) -> Option<Segment> {
        self.segments.remove(from).inspect(|segment| self.bytes -= segment.bytes)
    }

    /// Makes room for other keys, if segments have not been read since a moment.
    pub(super) fn evict_unused(&mut self, since: Instant) {
        if !self.has_room_to_read_ahead() {
            self.evict(|_, used| used < since);
        }
    }

    /// Evicts the least recently used segment while a condition holds.
    fn evict(&mut self, must_go: impl Fn(&Segments, Instant) -> bool) {
        let mut by_use: Vec<(Instant, Blob)> =
            self.segments.iter().map(|(from, segment)| (segment.used, from.clone())).collect();
        by_use.sort_by_key(|(used, _)| *used);
        for (used, from) in by_use {
            if !must_go(self, used) {
                return;
            }
            self.remove(&from);
        }
    }
}

/// All items of a range at a revision, in the order of their keys.
pub(crate) struct Loaded<'a> {
    pub(crate) keys: KeyRange,
    pub(crate) revision: u64,
    pub(crate) items: &'a [KeyValue],
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_mirror_keeps_its_keys_until_they_are_unused() {
        let mut segments = Segments::new(1, 50_000);
        let start = Instant(0);
        let mut offer = |key: u8| {
            let value = vec![0; 1_000].into();
            let items = [KeyValue { key: vec![key].into(), value, ..Default::default() }];
            let keys = KeyRange::between([key], [key + 1]);
            segments.insert(&Loaded { keys, revision: 1, items: &items }, &[], start);
        };
        (0..200).for_each(&mut offer);
        let later = Instant(1);
        assert!(!segments.has_room_to_read_ahead());
        assert!(segments.excerpt(&KeyRange::single([199]), later).is_none());
        assert!(segments.excerpt(&KeyRange::single([0]), later).is_some());
        segments.evict_unused(later);
        assert!(segments.has_room_to_read_ahead());
        assert!(segments.excerpt(&KeyRange::single([0]), later).is_some());
        assert!(segments.excerpt(&KeyRange::single([1]), later).is_none());
    }
}
