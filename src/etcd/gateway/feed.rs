//! The latest changes of keys, which all watches of a gateway and its mirror share.
//!
//! A feed has one watch in the cluster, whatever the number of clients. A watch of a client
//! remembers only the next revision that it needs. So a slow client costs no memory: if the feed
//! does not have that revision any more, the changes come from the history of the store.

use super::api::mvccpb::{self, event::EventType};
use super::convert::{key_value, signed};
use super::errors;
use super::previous::{Interest, PreviousValues};
use super::stalls::{Progress, Stalls};
use super::subscribers::{Inbox, Position, Subscriber, Subscribers};
use prost::Message;
use quorate_client::{Error, KeyValueClient, ReadMode, Watch};
use quorate_core::sync::Mutex;
use quorate_kv::{Content, Event, KvRefusal, Range};
use quorate_state::KeyRange;
use std::collections::VecDeque;
use std::ops;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::{Instant, sleep_until};

/// Maximum memory of the changes in a feed, besides its oldest revision.
const MAX_FEED_BYTES: usize = 32 << 20;

/// Maximum memory of the oldest revision. Without it, each watch of a large deletion would make the
/// replicas scan that.
const MAX_REVISION_BYTES: usize = 256 << 20;

/// Memory of a change besides its keys and values: its slot in the queue, and up to eight
/// allocations.
const CHANGE_OVERHEAD: usize = 640;

/// Maximum bytes of the changes in one answer to a client. All changes of a revision are in the
/// same answer.
pub(super) const MAX_ANSWER_BYTES: usize = 1 << 20;

/// Maximum watches of all clients that read the history at the same time.
pub(super) const MAX_HISTORIES: usize = 64;

/// Time between two checks whether the watches need other previous values.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// The first check waits for the watch that has started the feed.
const FIRST_UPDATE: Duration = Duration::from_millis(10);

/// Minimum lifetime of a feed, so that short watches share it.
const MIN_LIFETIME: Duration = Duration::from_secs(2);

/// Pause after a failure.
pub(super) const PAUSE: Duration = Duration::from_millis(200);

/// A change of a key.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) revision: u64,
    pub(super) event: mvccpb::Event,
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
    /// Converts events. On a slow link, their previous values may take long, so each event counts
    /// as progress.
    pub(super) async fn of_all(
        client: &KeyValueClient,
        events: Vec<Event>,
        progress: &Progress,
    ) -> Vec<Change> {
        let mut changes = Vec::with_capacity(events.len());
        for event in events {
            changes.push(Change::of(client, event).await);
            progress.note_step();
        }
        changes
    }

    /// Converts an event. Reads the previous value if the event leaves it out, because both are
    /// large.
    async fn of(client: &KeyValueClient, mut event: Event) -> Change {
        if event.previous.as_ref().is_some_and(|previous| previous.version == 0) {
            event.previous = loop {
                match client.get_at(&event.key, event.revision - 1).await {
                    Ok(found) => break found,
                    Err(Error::Closed) => break None,
                    // The history was deleted meanwhile.
                    Err(error) if errors::is_final(&error) => break None,
                    Err(_) => tokio::time::sleep(PAUSE).await,
                }
            };
        }
        Change::from(event)
    }

    fn key(&self) -> &[u8] {
        self.event.kv.as_ref().map_or(&[], |kv| &kv.key)
    }

    pub(super) fn bytes(&self) -> usize {
        self.event.encoded_len()
    }

    fn memory(&self) -> usize {
        CHANGE_OVERHEAD + self.bytes()
    }
}

/// Changes for a watch.
pub(super) struct Found {
    pub(super) changes: Vec<Change>,
    /// There are no other changes up to this revision.
    pub(super) through: u64,
    /// Whether the feed has later changes.
    pub(super) is_cut: bool,
}

/// Why a feed cannot tell the next changes.
pub(super) enum Missing {
    /// They are older than the feed.
    Old,
    /// The gateway may not read these keys any more.
    Forbidden,
}

#[derive(Default)]
struct Recent {
    /// All later changes, up to `through`, are here.
    after: u64,
    through: u64,
    changes: VecDeque<Change>,
    bytes: usize,
    /// The revision that was last seen to be the oldest, and its memory.
    oldest: (u64, usize),
    previous: PreviousValues,
    subscribers: Subscribers,
    is_forbidden: bool,
}

impl Recent {
    /// Forgets the oldest revisions while the feed is too large.
    fn evict(&mut self) {
        while self.bytes > MAX_FEED_BYTES
            && let Some(revision) = self.changes.front().map(|change| change.revision)
        {
            let count = self.changes.partition_point(|change| change.revision == revision);
            if self.oldest.0 != revision {
                self.oldest = (revision, self.changes.range(..count).map(Change::memory).sum());
            }
            if self.bytes <= MAX_FEED_BYTES + self.oldest.1.min(MAX_REVISION_BYTES) {
                return;
            }
            self.changes.drain(..count);
            self.after = revision;
            self.bytes -= self.oldest.1;
        }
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

    /// The changes of these keys between two positions, as many as fit into an answer.
    fn changes(&self, keys: &KeyRange, span: (Position, Position)) -> Result<Found, Missing> {
        if self.is_forbidden {
            return Err(Missing::Forbidden);
        }
        if span.0.revision <= self.after {
            return Err(Missing::Old);
        }
        let mut changes = Vec::new();
        let mut bytes = 0;
        let mut last = 0;
        for change in self.changes.range(self.indices(span)) {
            if bytes > MAX_ANSWER_BYTES && change.revision > last {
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

    /// The positions from the revision `next` on at which a subscriber may have changes. There may
    /// be none.
    fn unseen(&mut self, id: u64, next: u64) -> (Position, Position) {
        let unseen = &mut self.subscribers.get(id).unseen;
        *unseen = unseen.filter(|(_, last)| last.revision >= next);
        let none = (Position::start_of(self.through + 1), Position::end_of(self.through));
        let (first, last) = unseen.unwrap_or(none);
        (first.max(Position::start_of(next)), last)
    }
}

/// One watch's place in a feed. Its inbox is woken when it may have changes.
pub(super) struct Subscription {
    pub(super) feed: Arc<Feed>,
    id: u64,
    /// The watch has seen all changes before this revision.
    next: u64,
}

impl Subscription {
    /// The first revision at which the watch may have a change that it has not seen.
    pub(super) fn next(&mut self) -> u64 {
        self.next = self.feed.recent.lock().unseen(self.id, self.next).0.revision;
        self.next
    }

    /// Notes that the watch has seen all changes up to a revision.
    pub(super) fn advance(&mut self, through: u64) {
        self.next = self.next.max(through + 1);
        self.next();
    }

    /// The changes from [`Subscription::next`] on.
    pub(super) fn changes(&self) -> Result<Found, Missing> {
        let mut recent = self.feed.recent.lock();
        let span = recent.unseen(self.id, self.next);
        let keys = recent.subscribers.get(self.id).keys.clone();
        recent.changes(&keys, span)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.feed.recent.lock().subscribers.remove(self.id);
    }
}

/// The latest changes of a range of keys.
pub(super) struct Feed {
    keys: KeyRange,
    recent: Mutex<Recent>,
    /// The feed owns this, so that it also stalls if its task has failed.
    progress: Arc<Progress>,
    /// Dropping this stops the task that adds the changes.
    _stop: oneshot::Sender<()>,
}

impl Feed {
    pub(super) fn keys(&self) -> &KeyRange {
        &self.keys
    }

    /// Makes the feed fetch the previous values of these keys soon.
    pub(super) fn request_previous(&self, keys: &KeyRange) -> Arc<Interest> {
        self.recent.lock().previous.request(keys)
    }

    /// Whether the change of these keys at a revision has its previous value.
    pub(super) fn has_previous(&self, keys: &KeyRange, revision: u64) -> bool {
        self.recent.lock().previous.known_after(keys).is_some_and(|after| after < revision)
    }

    /// A watch that continues the changes.
    fn watch(&self, client: &KeyValueClient) -> Watch {
        let Recent { previous, through, .. } = &*self.recent.lock();
        let watch = client.watch_after(self.keys.clone(), *through).following_revisions();
        watch.with_previous_of(previous.ranges())
    }

    /// Returns whether the watch must start again, for other previous values.
    fn update_previous(&self) -> bool {
        let Recent { previous, through, .. } = &mut *self.recent.lock();
        previous.update(*through)
    }

    /// All changes up to this revision are known.
    pub(super) fn through(&self) -> u64 {
        self.recent.lock().through
    }

    /// The changes of these keys from a revision on, as many as fit into an answer.
    pub(super) fn changes(&self, keys: &KeyRange, next: u64) -> Result<Found, Missing> {
        self.recent.lock().changes(keys, (Position::start_of(next), Position::end_of(u64::MAX)))
    }

    /// Subscribes a watch to the changes of these keys from a revision on, and wakes it for the
    /// first time.
    pub(super) fn subscribe(
        self: Arc<Feed>,
        keys: KeyRange,
        next: u64,
        inbox: &Arc<Inbox>,
        watch: i64,
    ) -> Subscription {
        let mut recent = self.recent.lock();
        let span = (Position::start_of(next), Position::end_of(recent.through));
        let unseen = (next <= recent.through).then_some(span);
        let id =
            recent.subscribers.add(Subscriber { keys, inbox: Arc::clone(inbox), watch, unseen });
        drop(recent);
        inbox.wake(watch);
        Subscription { feed: self, id, next }
    }

    /// Adds the changes of whole revisions.
    fn add(&self, changes: Vec<Change>, through: u64) {
        let mut recent = self.recent.lock();
        let revisions = changes.chunk_by(|one, other| one.revision == other.revision);
        for (index, change) in revisions.flat_map(|changes| changes.iter().enumerate()) {
            let position = Position { revision: change.revision, index };
            recent.subscribers.on_change(change.key(), position);
        }
        recent.bytes += changes.iter().map(Change::memory).sum::<usize>();
        recent.changes.extend(changes);
        recent.through = through;
        recent.evict();
        self.progress.note_revision(through);
    }

    /// Forgets the changes before a revision, because their history was deleted.
    fn forget_before(&self, revision: u64) {
        let mut recent = self.recent.lock();
        let kept = recent.changes.partition_point(|change| change.revision < revision);
        let forgotten: usize = recent.changes.drain(..kept).map(|change| change.memory()).sum();
        recent.bytes -= forgotten;
        recent.after = recent.after.max(recent.through.min(revision.saturating_sub(1)));
    }

    /// Begins again after a revision.
    fn restart(&self, after: u64) {
        let mut recent = self.recent.lock();
        let first = Position::start_of(recent.through + 1);
        let last = Position::end_of(after);
        for subscriber in recent.subscribers.all() {
            subscriber.add_unseen(first, last);
        }
        recent.after = after;
        recent.through = after;
        recent.changes = VecDeque::new();
        recent.bytes = 0;
        self.progress.note_revision(after);
    }

    /// Ends the feed, because the cluster has refused its keys.
    pub(super) fn forbid(&self) {
        let mut recent = self.recent.lock();
        recent.is_forbidden = true;
        self.progress.note_end();
        for subscriber in recent.subscribers.all() {
            subscriber.inbox.wake(subscriber.watch);
        }
    }

    pub(super) fn is_forbidden(&self) -> bool {
        self.recent.lock().is_forbidden
    }
}

/// The feeds in use. Usually there is one, of all keys.
pub(super) struct Feeds {
    client: KeyValueClient,
    feeds: Mutex<Vec<Weak<Feed>>>,
    news: watch::Sender<()>,
    /// Limits the tasks that read the history for watches. The client library allows some hundred
    /// watches.
    pub(super) histories: Arc<Semaphore>,
    pub(super) stalls: Arc<Stalls>,
}

impl Feeds {
    pub(super) fn new(client: KeyValueClient) -> Feeds {
        let histories = Arc::new(Semaphore::new(MAX_HISTORIES));
        let stalls = Stalls::observe(client.client().clone());
        Feeds { client, feeds: Mutex::default(), news: watch::Sender::new(()), histories, stalls }
    }

    /// Tells whenever a feed has changed.
    pub(super) fn news(&self) -> watch::Receiver<()> {
        self.news.subscribe()
    }

    /// Forgets the changes before a revision. So watches from there end as they do without a feed.
    pub(super) fn forget_before(&self, revision: u64) {
        for feed in self.feeds.lock().iter().filter_map(Weak::upgrade) {
            feed.forget_before(revision);
        }
    }

    /// A feed with the changes of these keys from now on. `latest` is the latest revision.
    ///
    /// If the gateway may not read all keys, the feed has the shortest prefix that it may read. So
    /// there is about one feed for each of its rights: each feed receives messages for each
    /// revision.
    pub(super) async fn of(&self, keys: &KeyRange, latest: u64) -> Result<Arc<Feed>, Error> {
        if let Some(feed) = self.find(keys) {
            return Ok(feed);
        }
        let range = self.readable_range_around(keys).await?;
        // Another watch may have started it meanwhile.
        if let Some(feed) = self.find(keys) {
            return Ok(feed);
        }
        let recent = Recent { after: latest, through: latest, ..Recent::default() };
        let (stop, stopped) = oneshot::channel();
        let progress = self.stalls.track(latest);
        let feed = Arc::new(Feed {
            keys: range,
            recent: Mutex::new(recent),
            progress: Arc::clone(&progress),
            _stop: stop,
        });
        let follow =
            follow(Arc::downgrade(&feed), progress, self.client.clone(), self.news.clone());
        self.feeds.lock().push(Arc::downgrade(&feed));
        let kept = Arc::clone(&feed);
        let unused = async move {
            tokio::time::sleep(MIN_LIFETIME).await;
            drop(kept);
            stopped.await
        };
        tokio::spawn(async move {
            tokio::select! {
                () = follow => {}
                _ = unused => {}
            }
        });
        Ok(feed)
    }

    fn find(&self, keys: &KeyRange) -> Option<Arc<Feed>> {
        let mut feeds = self.feeds.lock();
        feeds.retain(|feed| feed.strong_count() > 0);
        let covers = |feed: &Arc<Feed>| feed.keys.covers(keys) && !feed.is_forbidden();
        feeds.iter().filter_map(Weak::upgrade).find(covers)
    }

    async fn readable_range_around(&self, keys: &KeyRange) -> Result<KeyRange, Error> {
        let prefix = |length: usize| KeyRange::prefix(&keys.from[..length]);
        let covering = (0..=keys.from.len().min(quorate_kv::MAX_KEY_BYTES))
            .take_while(|length| prefix(*length).covers(keys));
        // A binary search for the length, which starts with the usual case: all keys.
        let mut lengths = 0..covering.count();
        let mut length = 0;
        let mut widest = None;
        while !lengths.is_empty() {
            match self.require_readable(&prefix(length)).await {
                Ok(()) => {
                    lengths.end = length;
                    widest = Some(prefix(length));
                }
                Err(error) if errors::is_final(&error) => lengths.start = length + 1,
                Err(error) => return Err(error),
            }
            length = lengths.start.midpoint(lengths.end);
        }
        match widest {
            Some(range) => Ok(range),
            None => self.require_readable(keys).await.map(|()| keys.clone()),
        }
    }

    async fn require_readable(&self, keys: &KeyRange) -> Result<(), Error> {
        let range = Range { limit: 1, content: Content::Keys, ..Range::of(keys.clone()) };
        let read = || self.client.range(range.clone(), ReadMode::Quorum);
        errors::patiently(read).await.map(|_| ())
    }
}

/// Adds the changes to a feed.
async fn follow(
    feed: Weak<Feed>,
    progress: Arc<Progress>,
    client: KeyValueClient,
    news: watch::Sender<()>,
) {
    let Some(mut watch) = feed.upgrade().map(|feed| feed.watch(&client)) else { return };
    // A restart loses what has arrived of the next revision. So each one waits until the previous
    // one has delivered.
    let mut update_at = Instant::now() + FIRST_UPDATE;
    let mut may_restart = true;
    loop {
        let next = tokio::select! {
            biased;
            () = sleep_until(update_at), if may_restart => {
                update_at = Instant::now() + UPDATE_INTERVAL;
                if let Some(feed) = feed.upgrade().filter(|feed| feed.update_previous()) {
                    watch = feed.watch(&client);
                    may_restart = false;
                }
                continue;
            }
            next = watch.next_revisions_in_steps(|| progress.note_step()) => next,
        };
        let Some(feed) = feed.upgrade() else { return };
        match next {
            Ok((events, through)) => {
                feed.add(Change::of_all(&client, events, &progress).await, through);
                may_restart = true;
            }
            // The history was deleted during an outage. The watches will notice it, too.
            Err(Error::Service(KvRefusal::Compacted)) => {
                if let Ok(latest) = client.revision().await {
                    feed.restart(latest);
                    watch = feed.watch(&client);
                }
            }
            Err(error @ Error::Service(KvRefusal::Denied(_))) if errors::is_final(&error) => {
                feed.forbid();
            }
            Err(error) => {
                tracing::debug!(%error, "no changes of keys");
                tokio::time::sleep(PAUSE).await;
                continue;
            }
        }
        news.send_replace(());
        if feed.is_forbidden() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn feed() -> Feed {
        Feed {
            keys: KeyRange::all(),
            recent: Mutex::default(),
            progress: Arc::new(Progress::new(0)),
            _stop: oneshot::channel().0,
        }
    }

    fn change(revision: u64, key: &str) -> Change {
        Change::from(Event { revision, key: key.into(), item: None, previous: None, writer: None })
    }

    #[test]
    fn idle_watch_stays_current_while_the_changes_of_others_are_forgotten() {
        let feed = Arc::new(feed());
        let inbox = Arc::default();
        let subscribe =
            |key: &[u8]| Arc::clone(&feed).subscribe(KeyRange::single(key), 1, &inbox, 0);
        let mut idle = subscribe(b"idle");
        let mut busy = subscribe(b"busy");
        feed.add(vec![change(3, "busy"), change(5, "other")], 5);
        feed.forget_before(5);
        feed.add(vec![change(7, "idle"), change(8, "other")], 8);
        assert!(matches!((busy.next(), busy.changes()), (3, Err(Missing::Old))));
        let Ok(found) = idle.changes() else { panic!("the feed has the change") };
        assert_eq!((idle.next(), found.changes.len(), found.through), (7, 1, 8));
        idle.advance(found.through);
        feed.restart(20);
        assert!(matches!((idle.next(), idle.changes()), (9, Err(Missing::Old))));
    }

    #[test]
    fn watch_examines_only_its_part_of_a_large_revision() {
        let feed = Arc::new(feed());
        let inbox = Arc::default();
        let watch = Arc::clone(&feed).subscribe(KeyRange::prefix(b"50"), 1, &inbox, 0);
        let deleted = (100..1_000).map(|number| change(2, &number.to_string()));
        feed.add([change(1, "a")].into_iter().chain(deleted).chain([change(3, "a")]).collect(), 3);
        let Ok(found) = watch.changes() else { panic!("the feed has the changes") };
        let mut recent = feed.recent.lock();
        let span = recent.unseen(watch.id, 1);
        let examined = recent.indices(span).len();
        drop(recent);
        assert_eq!((found.changes.len(), examined), (10, 10));
    }

    #[test]
    fn large_revision_stays_until_later_changes_fill_the_feed() {
        let feed = feed();
        let count = MAX_FEED_BYTES / CHANGE_OVERHEAD + 1;
        let has = |revision| feed.changes(&KeyRange::single(b"b"), revision).is_ok();
        feed.add(vec![change(1, "a"); count], 1);
        feed.add(vec![change(2, "a")], 2);
        assert!(has(1));
        feed.add(vec![change(3, "a"); count], 3);
        assert_eq!([1, 2, 3].map(has), [false, false, true]);
        assert!(feed.recent.lock().bytes < 2 * MAX_FEED_BYTES);
    }

    #[test]
    fn small_changes_count_with_their_memory() {
        let feed = feed();
        let last = (MAX_FEED_BYTES / size_of::<Change>()) as u64;
        let change = |revision| Change { revision, event: mvccpb::Event::default() };
        feed.add((1..=last).map(change).collect(), last);
        assert!(feed.recent.lock().changes.len() * 2 * size_of::<Change>() <= MAX_FEED_BYTES);
        assert!(matches!(feed.changes(&KeyRange::all(), 1), Err(Missing::Old)));
        feed.forget_before(last + 1);
        assert_eq!(feed.recent.lock().bytes, 0);
    }
}
