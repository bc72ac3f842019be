//! The mirror while it is in use: keeps it current, reads ahead, and tells when it should stop.

use super::segments::{Excerpt, ITEM_OVERHEAD, Loaded, Segments};
use super::{takes_pages_of, time_to_send};
use crate::state_machine::context::{Actor, Context, Event};
use crate::state_machine::feeds::{FeedId, Feeds, Found};
use crate::state_machine::transitions::Transition;
use crate::state_machine::{PAUSE, Page, Question, Reply};
use prost::Message;
use quorate_core::types::Instant;
use quorate_kv::Range;
use quorate_session::mirror::keys_of_page;
use quorate_state::KeyRange;
use std::collections::VecDeque;
use std::mem::replace;

/// Maximum misses that wait for the read-ahead. The next read of any further keys tries again.
const MAX_MISSES: usize = 64;

/// Read-ahead pauses so that it takes about this fraction of the gateway's budget at the replicas.
const BUDGET_DIVISOR: u64 = 3;

/// A read whose keys were not in the mirror.
#[derive(Clone)]
pub(crate) struct Miss {
    pub(super) keys: KeyRange,
    pub(super) latest: u64,
    /// False if the pages of the read itself fill the gap.
    reads_ahead: bool,
}

impl Miss {
    pub(super) fn of(range: &Range, latest: u64) -> Miss {
        let reads_ahead = range.limit > 0 || !takes_pages_of(range);
        Miss { keys: range.keys.clone(), latest, reads_ahead }
    }
}

enum ReadAhead {
    Idle,
    Loading(Range),
    Pausing,
}

pub(crate) struct Active {
    feed: FeedId,
    pub(super) segments: Segments,
    last_read: Instant,
    /// The mirror's bytes at the last read, and the bytes of the changes since.
    bytes_at_last_read: usize,
    unread_bytes: usize,
    misses: VecDeque<Miss>,
    read_ahead: ReadAhead,
}

impl Active {
    pub(super) fn new(feed: FeedId, feeds: &Feeds, context: &Context) -> Active {
        Active {
            feed,
            segments: Segments::new(feeds.get(feed).through(), context.limits.mirror_bytes),
            last_read: context.now,
            bytes_at_last_read: 0,
            unread_bytes: 0,
            misses: VecDeque::new(),
            read_ahead: ReadAhead::Idle,
        }
    }

    /// The mirror's items of a range, if it has them all.
    pub(super) fn excerpt(
        &mut self,
        range: &Range,
        latest: u64,
        feeds: &mut Feeds,
        context: &mut Context,
    ) -> Option<Excerpt> {
        let may_follow = feeds.get(self.feed).may_follow(&range.keys);
        if !may_follow || !feeds.widen(self.feed, &range.keys, latest, context) {
            return None;
        }
        self.last_read = context.now;
        self.bytes_at_last_read = self.segments.bytes();
        self.unread_bytes = 0;
        let excerpt = self.segments.excerpt(&range.keys, context.now);
        if excerpt.is_none() {
            self.on_miss(Miss::of(range, latest), feeds, context);
        }
        excerpt
    }

    /// Applies the feed's changes. Returns false if the mirror must stop.
    pub(super) fn follow(&mut self, feeds: &Feeds, context: &Context) -> bool {
        let feed = feeds.get(self.feed);
        if feed.is_forbidden() {
            Transition::MirrorLosesItsRight.note();
            return false;
        }
        if context.now.since(self.last_read) > context.limits.mirror_idle {
            Transition::IdleMirrorStops.note();
            return false;
        }
        if self.unread_bytes > self.bytes_at_last_read + context.limits.unread_bytes {
            Transition::MirrorStopsUnderWrites.note();
            return false;
        }
        while self.segments.through() < feed.through() {
            if let Ok(Found { changes, through, .. }) =
                feed.changes(feed.keys(), self.segments.through() + 1)
            {
                self.unread_bytes +=
                    changes.iter().map(|change| ITEM_OVERHEAD + change.bytes()).sum::<usize>();
                self.segments.apply(&changes, through);
            } else {
                // Changes were lost, for example in a compaction.
                Transition::MirrorIsEmptied.note();
                self.segments = Segments::new(feed.through(), context.limits.mirror_bytes);
            }
        }
        true
    }

    pub(super) fn evict_unused(&mut self, context: &Context) {
        let unused_since = context.now.0.saturating_sub(context.limits.segment_idle.0);
        self.segments.evict_unused(Instant(unused_since));
    }

    pub(super) fn first_gap(&mut self, keys: &KeyRange, feeds: &Feeds) -> Option<Range> {
        let gap =
            self.segments.gap(keys, keys).filter(|gap| feeds.get(self.feed).keys().covers(gap))?;
        self.segments
            .wants(&gap)
            .then(|| Range { revision: self.segments.through(), ..Range::of(gap) })
    }

    /// Adds a page, if the feed has all changes since its revision.
    pub(super) fn insert(&mut self, asked: &Range, page: &Page, feeds: &Feeds, context: &Context) {
        let feed = feeds.get(self.feed);
        let Some(keys) = keys_of_page(asked, page.next.as_ref()) else { return };
        if !feed.keys().covers(&keys) || !self.segments.wants(&keys) {
            return;
        }

        // The mirror has moved on while the page was on its way, and has skipped the changes of
        // these keys. Without them, the page would pass for current.
        let mut later = Vec::new();
        let mut through = asked.revision;
        while through < self.segments.through() {
            let Ok(found) = feed.changes(&keys, through + 1) else {
                return Transition::PageIsOlderThanTheFeed.note();
            };
            Transition::PageCatchesUp.note();
            later.extend(found.changes);
            through = found.through;
        }
        let loaded = Loaded { keys, revision: asked.revision, items: &page.items };
        self.segments.insert(&loaded, &later, context.now);
        self.bytes_at_last_read = self.segments.bytes();
    }

    pub(super) fn on_miss(&mut self, miss: Miss, feeds: &Feeds, context: &mut Context) {
        if miss.reads_ahead && self.misses.len() < MAX_MISSES {
            self.misses.push_back(miss);
            self.load_next(feeds, context);
        }
    }

    /// Loads one page for each miss, one at a time.
    fn load_next(&mut self, feeds: &Feeds, context: &mut Context) {
        while matches!(self.read_ahead, ReadAhead::Idle)
            && let Some(miss) = self.misses.pop_front()
        {
            if self.segments.has_room_to_read_ahead()
                && let Some(gap) = self.segments.gap(&miss.keys, feeds.get(self.feed).keys())
            {
                Transition::MirrorReadsAhead.note();
                let range =
                    Range { revision: self.segments.through().max(miss.latest), ..Range::of(gap) };
                context.ask(Actor::ReadAhead, Question::Read(range.clone()));
                self.read_ahead = ReadAhead::Loading(range);
            }
        }
    }

    pub(super) fn on_read_ahead(&mut self, event: Event, feeds: &Feeds, context: &mut Context) {
        match (replace(&mut self.read_ahead, ReadAhead::Pausing), event) {
            (ReadAhead::Loading(asked), Event::Reply(Reply::Page(page))) => {
                self.insert(&asked, &page, feeds, context);
                let bytes = page.items.iter().map(Message::encoded_len).sum();
                context.set_timer(Actor::ReadAhead, time_to_send(bytes).times(BUDGET_DIVISOR));
            }
            (ReadAhead::Loading(_), _) => context.set_timer(Actor::ReadAhead, PAUSE),
            (ReadAhead::Pausing | ReadAhead::Idle, _) => {
                self.read_ahead = ReadAhead::Idle;
                self.load_next(feeds, context);
            }
        }
    }
}
