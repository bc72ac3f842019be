//! The latest changes of one range of keys, and how far each subscriber has seen them.

use super::previous::PreviousValues;
use super::subscribers::{Position, Subscriber, SubscriberId, Subscribers, prefix_length};
use crate::api::mvccpb::{self, event::EventType};
use crate::convert::{key_value, signed};
use crate::state_machine::transitions::Transition;
use crate::state_machine::{Limits, Topic};
use prost::Message;
use quorate_core::wire::Blob;
use quorate_kv::Event;
use quorate_state::KeyRange;
use std::collections::VecDeque;
use std::mem::take;
use std::ops;

/// Memory of a change besides its keys and values: its slot in the queue, and up to eight
/// allocations.
const CHANGE_OVERHEAD: usize = 640;

/// After this many widenings, the next one goes to all readable keys. Each widening delays all events
/// by up to a round trip, and a caller could otherwise force one for each byte of a watched key.
const MAX_WIDENINGS: usize = 8;

const MAX_LOGGED_BYTES: usize = 64;

/// A change of a key.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    pub(crate) revision: u64,
    pub(crate) event: mvccpb::Event,
}

impl From<Event> for Change {
    fn from(Event { revision, key, item, previous, .. }: Event) -> Change {
        let kind = if item.is_some() { EventType::Put } else { EventType::Delete };
        let deleted = || mvccpb::KeyValue {
            key: bytes::Bytes::from_owner(key),
            mod_revision: signed(revision),
            ..Default::default()
        };
        let kv = Some(item.map_or_else(deleted, key_value));
        let event = mvccpb::Event { r#type: kind.into(), kv, prev_kv: previous.map(key_value) };
        Change { revision, event }
    }
}

impl Change {
    pub(crate) fn key(&self) -> &[u8] {
        self.event.kv.as_ref().map_or(&[], |kv| &kv.key)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.event.encoded_len()
    }

    fn memory(&self) -> usize {
        CHANGE_OVERHEAD + self.bytes()
    }
}

/// Changes for a watch.
pub(crate) struct Found {
    pub(crate) changes: Vec<Change>,
    /// There are no other changes up to this revision.
    pub(crate) through: u64,
    /// Whether the feed has later changes.
    pub(crate) is_cut: bool,
}

/// Why a feed cannot tell the next changes.
pub(crate) enum Missing {
    /// They are older than the feed.
    Old,
    /// The gateway may not read these keys any more.
    Forbidden,
}

pub(crate) struct Feed {
    /// The keys that the gateway was found to have the right to read. They include `keys`.
    readable: KeyRange,
    /// The keys that the feed follows.
    keys: KeyRange,
    limits: Limits,
    /// The feed has all changes after this revision, up to `through`, except as `widened` says.
    after: u64,
    through: u64,
    /// The keys before the latest widening, and the revision that the feed had reached then. Of any
    /// other keys, it has only the later changes.
    widened: Option<(KeyRange, u64)>,
    /// How often the feed was widened since it was last narrowed.
    widenings: usize,
    changes: VecDeque<Change>,
    bytes: usize,
    /// The oldest revision and its memory, cached so that `evict` need not add it up each time.
    oldest: (u64, usize),
    previous: PreviousValues,
    subscribers: Subscribers,
    is_forbidden: bool,
}

impl Feed {
    pub(super) fn new(readable: KeyRange, keys: KeyRange, after: u64, limits: Limits) -> Feed {
        Feed {
            readable,
            keys,
            limits,
            after,
            through: after,
            widened: None,
            widenings: 0,
            changes: VecDeque::new(),
            bytes: 0,
            oldest: (0, 0),
            previous: PreviousValues::default(),
            subscribers: Subscribers::default(),
            is_forbidden: false,
        }
    }

    pub(crate) fn keys(&self) -> &KeyRange {
        &self.keys
    }

    /// Callers choose the keys, so we log only their beginnings.
    pub(super) fn log(&self, message: &str) {
        let shortened = |key: &[u8]| Blob::from(&key[..key.len().min(MAX_LOGGED_BYTES)]);
        let until = self.keys.until.as_deref().map(shortened);
        tracing::info!(from = ?shortened(&self.keys.from), ?until, "{message}");
    }

    /// All changes up to this revision are known.
    pub(crate) fn through(&self) -> u64 {
        self.through
    }

    pub(crate) fn is_forbidden(&self) -> bool {
        self.is_forbidden
    }

    /// Whether the feed follows these keys, or could be widened to do so.
    pub(crate) fn may_follow(&self, keys: &KeyRange) -> bool {
        !self.is_forbidden && self.readable.covers(keys)
    }

    /// Also follows these keys from now on. The feed's watch in the cluster must then start again.
    pub(super) fn widen(&mut self, keys: &KeyRange) {
        // We remember one widening. Several at the same revision count as one, so that the watches
        // which were running before them keep the changes that they have not been sent yet.
        if self.widened.as_ref().is_none_or(|(_, through)| *through < self.through) {
            self.after = self.complete_after(&self.keys);
            self.widened = Some((self.keys.clone(), self.through));
        }
        let wanted = if self.widenings < MAX_WIDENINGS { keys } else { &self.readable };
        self.keys = self.enclosing(wanted, &self.keys);
        self.widenings += 1;
    }

    /// Follows only the keys that the subscribers need. Returns whether those are fewer than
    /// before, in which case the feed's watch in the cluster must start again.
    pub(super) fn narrow(&mut self) -> bool {
        let wanted = Vec::from_iter(self.subscribers.all().map(|wanting| wanting.keys.clone()));
        let needed = wanted.into_iter().reduce(|one, other| self.enclosing(&one, &other));
        let narrower = needed.filter(|needed| *needed != self.keys && self.keys.covers(needed));
        let Some(narrower) = narrower else { return false };
        self.keys = narrower;
        self.widenings = 0;
        true
    }

    /// A range that covers two readable ones. We take their common prefix, and not only the keys
    /// between them, because ascending keys would otherwise widen the feed once each.
    fn enclosing(&self, one: &KeyRange, other: &KeyRange) -> KeyRange {
        if one.covers(other) {
            return one.clone();
        }
        let from = (&one.from).min(&other.from).clone();
        let until = one.until.clone().zip(other.until.clone()).map(|(one, other)| one.max(other));
        let both = KeyRange { from, until };
        let prefix = KeyRange::prefix(&both.from[..prefix_length(&both).min(both.from.len())]);
        if self.readable.covers(&prefix) { prefix } else { self.readable.clone() }
    }

    /// The revision after which the feed has all changes of these keys.
    fn complete_after(&self, keys: &KeyRange) -> u64 {
        assert!(self.keys.covers(keys), "the feed follows the keys that it is asked about");
        match &self.widened {
            Some((before, through)) if !before.covers(keys) => self.after.max(*through),
            _ => self.after,
        }
    }

    /// The watch in the cluster that continues the changes.
    pub(super) fn topic(&self) -> Topic {
        Topic {
            keys: self.keys.clone(),
            after: self.through,
            previous: self.previous.ranges(),
            follows_revisions: true,
        }
    }

    /// Updates the keys for which the feed fetches previous values. Returns whether they have
    /// changed, in which case the feed's watch in the cluster must start again.
    pub(super) fn update_previous(&mut self) -> bool {
        let wanting = self.subscribers.all().filter(|subscriber| subscriber.wants_previous);
        self.previous.update(wanting.map(|subscriber| &subscriber.keys), self.through)
    }

    /// Adds the changes of whole revisions. Returns the subscribers that they concern.
    pub(super) fn add(&mut self, changes: Vec<Change>, through: u64) -> Vec<SubscriberId> {
        let revisions = changes.chunk_by(|one, other| one.revision == other.revision);
        for (index, change) in revisions.flat_map(|changes| changes.iter().enumerate()) {
            self.subscribers.on_change(change.key(), Position { revision: change.revision, index });
        }
        self.bytes += changes.iter().map(Change::memory).sum::<usize>();
        self.changes.extend(changes);
        self.through = through;
        self.evict();
        take(&mut self.subscribers.woken).into_iter().collect()
    }

    /// Begins again after a revision. Returns all subscribers, because any may have missed a change.
    pub(super) fn skip_to(&mut self, after: u64) -> Vec<SubscriberId> {
        for subscriber in self.subscribers.all() {
            subscriber.add_unseen(Position::start_of(self.through + 1), Position::end_of(after));
        }
        self.after = after;
        self.through = after;
        self.changes = VecDeque::new();
        self.bytes = 0;
        self.subscribers.ids().collect()
    }

    /// Returns all subscribers.
    pub(super) fn forbid(&mut self) -> Vec<SubscriberId> {
        self.is_forbidden = true;
        self.subscribers.ids().collect()
    }

    /// Forgets the oldest revisions while the feed is too large.
    fn evict(&mut self) {
        while self.bytes > self.limits.feed_bytes
            && let Some(revision) = self.changes.front().map(|change| change.revision)
        {
            let count = self.changes.partition_point(|change| change.revision == revision);
            if self.oldest.0 != revision {
                self.oldest = (revision, self.changes.range(..count).map(Change::memory).sum());
            }
            if self.bytes <= self.limits.feed_bytes + self.oldest.1.min(self.limits.revision_bytes)
            {
                return;
            }
            Transition::FeedEvictsARevision.note();
            self.changes.drain(..count);
            self.after = self.after.max(revision);
            self.bytes -= self.oldest.1;
        }
    }

    /// The changes of these keys from a revision on, as many as fit into an answer.
    pub(crate) fn changes(&self, keys: &KeyRange, next: u64) -> Result<Found, Missing> {
        self.changes_in(keys, (Position::start_of(next), Position::end_of(u64::MAX)))
    }

    /// The changes of these keys between two positions, as many as fit into an answer.
    fn changes_in(&self, keys: &KeyRange, span: (Position, Position)) -> Result<Found, Missing> {
        if self.is_forbidden {
            return Err(Missing::Forbidden);
        }
        if span.0.revision <= self.complete_after(keys) {
            return Err(Missing::Old);
        }
        let mut changes = Vec::new();
        let mut bytes = 0;
        let mut last = 0;
        for change in self.changes.range(self.indices(span)) {
            if bytes > self.limits.answer_bytes && change.revision > last {
                return Ok(Found { changes, through: last, is_cut: true });
            }
            last = change.revision;
            if keys.contains(change.key()) {
                bytes += change.bytes();
                changes.push(change.clone());
            }
        }
        Ok(Found { changes, through: self.through, is_cut: false })
    }

    /// The indices in `changes` from one position up to and including another.
    fn indices(&self, (first, last): (Position, Position)) -> ops::Range<usize> {
        let index_of = |revision, index: usize| {
            let start = self.changes.partition_point(|change| change.revision < revision);
            let end = self.changes.partition_point(|change| change.revision <= revision);
            start.saturating_add(index).min(end)
        };
        let start = index_of(first.revision, first.index);
        start..index_of(last.revision, last.index.saturating_add(1)).max(start)
    }
}

/// Subscribers.
impl Feed {
    pub(super) fn has_subscribers(&self) -> bool {
        self.subscribers.ids().next().is_some()
    }

    pub(super) fn subscribe(
        &mut self,
        id: SubscriberId,
        keys: KeyRange,
        next: u64,
        wants_previous: bool,
    ) {
        let span = (Position::start_of(next), Position::end_of(self.through));
        let unseen = (next <= self.through).then_some(span);
        self.subscribers.add(id, Subscriber { keys, wants_previous, next, unseen });
    }

    pub(super) fn unsubscribe(&mut self, id: SubscriberId) {
        self.subscribers.remove(id);
    }

    /// The first revision at which a subscriber may have a change that it has not seen.
    pub(crate) fn next_for(&mut self, id: SubscriberId) -> u64 {
        self.unseen(id).0.revision
    }

    /// Notes that a subscriber has seen all changes up to a revision.
    pub(crate) fn advance(&mut self, id: SubscriberId, through: u64) {
        let Subscriber { next, unseen, .. } = self.subscribers.get(id);
        *next = (through + 1).max(*next);
        unseen.take_if(|(_, last)| last.revision < *next);
    }

    /// The changes from [`Feed::next_for`] on, if the feed has them in the form that is wanted.
    pub(crate) fn changes_for(&mut self, id: SubscriberId) -> Result<Found, Missing> {
        let span = self.unseen(id);
        let subscriber = self.subscribers.get(id);
        let keys = subscriber.keys.clone();
        let wants_previous = subscriber.wants_previous;
        let found = self.changes_in(&keys, span)?;
        if wants_previous
            && let Some(first) = found.changes.first()
            && self.previous.known_after(&keys).is_none_or(|after| after >= first.revision)
        {
            Transition::FeedLacksPreviousValues.note();
            return Err(Missing::Old);
        }
        Ok(found)
    }

    /// The positions at which a subscriber may have changes. There may be none.
    fn unseen(&mut self, id: SubscriberId) -> (Position, Position) {
        let Subscriber { next, unseen, .. } = self.subscribers.get(id);
        let none = (Position::start_of(self.through + 1), Position::end_of(self.through));
        let (first, last) = unseen.filter(|(_, last)| last.revision >= *next).unwrap_or(none);
        (first.max(Position::start_of(*next)), last)
    }
}

/// What a feed costs. The model judges only its answers.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::state_machine::CallId;

    const MAX_FEED_BYTES: usize = Limits::DEFAULT.feed_bytes;

    fn feed() -> Feed {
        Feed::new(KeyRange::all(), KeyRange::all(), 0, Limits::DEFAULT)
    }

    #[test]
    fn caller_cannot_restart_a_feed_for_each_byte_of_a_key() {
        let key = [b'k'; 1_000];
        let mut feed = Feed::new(KeyRange::all(), KeyRange::single(key), 0, Limits::DEFAULT);
        let mut restarts = 0;
        for length in (0..key.len()).rev() {
            let other = KeyRange::single([&key[..length], b"a"].concat());
            if !feed.keys().covers(&other) {
                feed.widen(&other);
                restarts += 1;
            }
        }
        assert_eq!(restarts, MAX_WIDENINGS + 1);
    }

    fn change(revision: u64, key: &str) -> Change {
        Change::from(Event { revision, key: key.into(), item: None, previous: None, writer: None })
    }

    #[test]
    fn watch_examines_only_its_part_of_a_large_revision() {
        let mut feed = feed();
        let watch = (CallId(0), 0);
        feed.subscribe(watch, KeyRange::prefix(b"50"), 1, false);
        let deleted = (100..1_000).map(|number| change(2, &number.to_string()));
        feed.add([change(1, "a")].into_iter().chain(deleted).chain([change(3, "a")]).collect(), 3);
        let span = feed.unseen(watch);
        assert_eq!(feed.indices(span).len(), 10);
    }

    #[test]
    fn large_revision_stays_until_later_changes_fill_the_feed() {
        let mut feed = feed();
        let count = MAX_FEED_BYTES / CHANGE_OVERHEAD + 1;
        let has = |feed: &Feed, revision| feed.changes(&KeyRange::single(b"b"), revision).is_ok();
        feed.add(vec![change(1, "a"); count], 1);
        feed.add(vec![change(2, "a")], 2);
        assert!(has(&feed, 1));
        feed.add(vec![change(3, "a"); count], 3);
        assert_eq!([1, 2, 3].map(|revision| has(&feed, revision)), [false, false, true]);
        assert!(feed.bytes < 2 * MAX_FEED_BYTES);
    }

    #[test]
    fn small_changes_count_with_their_memory() {
        let mut feed = feed();
        let last = (MAX_FEED_BYTES / size_of::<Change>()) as u64;
        let change = |revision| Change { revision, event: mvccpb::Event::default() };
        feed.add((1..=last).map(change).collect(), last);
        assert!(feed.changes.len() * 2 * size_of::<Change>() <= MAX_FEED_BYTES);
        assert!(matches!(feed.changes(&KeyRange::all(), 1), Err(Missing::Old)));
        assert_eq!(feed.bytes, feed.changes.iter().map(Change::memory).sum::<usize>());
    }
}
