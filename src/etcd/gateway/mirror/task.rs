//! The task that starts the mirror, keeps it current, reads ahead, and stops it when nobody reads.

use super::segments::{ITEM_OVERHEAD, Segments};
use super::{Active, Miss, Shared, time_to_send};
use crate::feed::{Feed, Feeds, Found, Missing, PAUSE};
use quorate_client::KeyValueClient;
use quorate_kv::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

/// Time without a read after which the mirror stops.
const MAX_IDLE: Duration = Duration::from_secs(60);

/// The mirror also stops if the changes since the last read exceed its size by this much: loading
/// it again is cheaper than following more writes.
const MAX_UNREAD_BYTES: usize = 1 << 20;

/// Time without a read after which a segment of a full mirror makes room for others.
const MAX_UNUSED: Duration = Duration::from_secs(600);

/// Time between two searches for unused segments.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Pause before the mirror starts again, so that forbidden reads cause few further queries.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// Read-ahead pauses so that it takes about this fraction of the gateway's budget at the replicas.
const BUDGET_DIVISOR: u32 = 3;

/// Runs until the gateway is dropped.
pub(super) async fn run(
    shared: Arc<Shared>,
    client: KeyValueClient,
    feeds: Arc<Feeds>,
    mut misses: mpsc::Receiver<Miss>,
) {
    while let Some(first) = misses.recv().await {
        if let Ok(feed) = feeds.of(&first.keys, first.latest).await {
            shared.start(feed);
            tokio::select! {
                () = follow(&shared, &feeds) => {}
                () = read_ahead(&shared, &client, first, &mut misses) => {}
            }
            // Frees the memory outside the lock.
            let stopped = shared.active.lock().take();
            drop(stopped);
        }
        sleep(RESTART_PAUSE).await;
        while misses.try_recv().is_ok() {}
    }
}

/// Applies the changes of the feed, until the mirror must stop.
async fn follow(shared: &Shared, feeds: &Feeds) {
    let mut news = feeds.news();
    let mut sweeps = interval(SWEEP_INTERVAL);
    sweeps.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while let Some(has_more) = shared.apply_changes() {
        shared.progress.send_replace(());
        if has_more {
            tokio::task::yield_now().await;
            continue;
        }
        tokio::select! {
            _ = news.changed() => {}
            _ = sweeps.tick() => shared.evict_unused(),
        }
    }
}

/// Loads one page for each miss, until the gateway is dropped.
async fn read_ahead(
    shared: &Shared,
    client: &KeyValueClient,
    mut miss: Miss,
    misses: &mut mpsc::Receiver<Miss>,
) {
    loop {
        if let Some(range) = shared.range_to_load(&miss) {
            let pause = match shared.load(client, range).await {
                Ok((_, bytes)) => time_to_send(bytes) * BUDGET_DIVISOR,
                Err(error) => {
                    tracing::debug!(%error, "cannot read ahead");
                    PAUSE
                }
            };
            if pause >= Duration::from_millis(1) {
                sleep(pause).await;
            }
        }
        let Some(next) = misses.recv().await else { return };
        miss = next;
    }
}

impl Shared {
    fn start(&self, feed: Arc<Feed>) {
        let segments = Segments::new(feed.through(), self.limit);
        let last_read = Instant::now();
        let active = Active { feed, segments, last_read, bytes_at_last_read: 0, unread_bytes: 0 };
        *self.active.lock() = Some(active);
    }

    /// Applies the next changes. Returns whether there are more; none if the mirror must stop.
    fn apply_changes(&self) -> Option<bool> {
        let mut active = self.active.lock();
        let Active { feed, segments, last_read, bytes_at_last_read, unread_bytes } =
            active.as_mut()?;
        if last_read.elapsed() > MAX_IDLE || *unread_bytes > *bytes_at_last_read + MAX_UNREAD_BYTES
        {
            return None;
        }
        match feed.changes(feed.keys(), segments.through() + 1) {
            Ok(Found { changes, through, is_cut }) => {
                *unread_bytes +=
                    changes.iter().map(|change| ITEM_OVERHEAD + change.bytes()).sum::<usize>();
                segments.apply(&changes, through);
                Some(is_cut)
            }
            // Changes were lost, for example in a compaction.
            Err(Missing::Old) => {
                *segments = Segments::new(feed.through(), self.limit);
                Some(true)
            }
            Err(Missing::Forbidden) => None,
        }
    }

    fn evict_unused(&self) {
        if let Some(since) = Instant::now().checked_sub(MAX_UNUSED)
            && let Some(active) = self.active.lock().as_mut()
        {
            active.segments.evict_unused(since);
        }
    }

    fn range_to_load(&self, miss: &Miss) -> Option<Range> {
        let mut active = self.active.lock();
        let Active { feed, segments, .. } = active.as_mut()?;
        let is_wanted = miss.reads_ahead && feed.keys().covers(&miss.keys);
        if !is_wanted || !segments.has_room_to_read_ahead() {
            return None;
        }
        let revision = segments.through().max(miss.latest);
        segments.gap(&miss.keys, feed.keys()).map(|gap| Range { revision, ..Range::of(gap) })
    }
}
