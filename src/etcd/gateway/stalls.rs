//! Notices that the gateway's watches have stalled, so that its health checks fail.
//!
//! It looks only at the symptom: the cluster has a later revision, and a watch of the gateway in
//! the cluster gets no closer to it. An idle cluster has no later revision. Slow applications play
//! no role, because the gateway's own watches do not wait for them.
//!
//! Time is counted in ticks of this task. If the gateway's own process is paused, that is no stall.

use quorate_client::Client;
use quorate_client::internal::{current_epoch, member_connections};
use quorate_core::sync::Mutex;
use quorate_kv::{KvOperation, MAX_PAGE_BYTES};
use quorate_net::ConnectionLimits;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// What operators are told about a stall.
pub(super) const ADVICE: &str = "the watches of this gateway have stalled, although the cluster has later \
    revisions: use another gateway, and look for a faulty replica or a saturated link with 'quorate status'";

/// Time between two looks at the watches.
const TICK: Duration = Duration::from_secs(1);

/// Ticks for which a watch may be behind without progress, while no large frames arrive. A lost
/// page is sent again after three seconds (RD-12).
const MAX_QUIET_TICKS: u64 = 10;

/// How far one watch in the cluster has come.
pub(super) struct Progress {
    through: AtomicU64,
    has_moved: AtomicBool,
}

impl Progress {
    pub(super) fn new(through: u64) -> Progress {
        Progress { through: AtomicU64::new(through), has_moved: AtomicBool::new(false) }
    }

    /// Notes that the watch has received more, which may be only a part of a large revision.
    pub(super) fn note_step(&self) {
        self.has_moved.store(true, Ordering::Relaxed);
    }

    /// Notes that the watch has delivered all changes up to a revision.
    pub(super) fn note_revision(&self, through: u64) {
        if self.through.fetch_max(through, Ordering::Relaxed) < through {
            self.note_step();
        }
    }

    /// Notes that the watch expects no more changes.
    pub(super) fn note_end(&self) {
        self.note_revision(u64::MAX);
    }
}

/// What is known about the cluster at one tick.
#[derive(Clone, Copy)]
struct Observation {
    /// A revision that a correct replica has reached.
    latest: u64,
    /// Whether a part of a large frame has arrived since the previous tick. It may belong to the
    /// next page.
    is_receiving: bool,
    /// Ticks in which the slowest supported link carries the largest page. A faulty replica can
    /// send parts all the time, so they explain no longer wait.
    max_ticks: u64,
}

/// A watch, and for how long it has been behind without progress.
struct Tracked {
    progress: Weak<Progress>,
    ticks: u64,
    /// Those of the ticks in which no large frames arrived.
    quiet_ticks: u64,
}

/// Whether any of the gateway's watches in the cluster has stalled.
#[derive(Default)]
pub(super) struct Stalls {
    watches: Mutex<Vec<Tracked>>,
    /// A revision that a correct replica has reached.
    latest: AtomicU64,
    is_stalled: AtomicBool,
}

impl Stalls {
    /// Observes the watches until the result is dropped.
    pub(super) fn observe(client: Client) -> Arc<Stalls> {
        let stalls = Arc::new(Stalls::default());
        tokio::spawn(learn_latest(Arc::downgrade(&stalls), client.clone()));
        tokio::spawn(count_ticks(Arc::downgrade(&stalls), client));
        stalls
    }

    /// Tracks a watch that has all changes up to a revision, until the result is dropped.
    pub(super) fn track(&self, through: u64) -> Arc<Progress> {
        let progress = Arc::new(Progress::new(through));
        let tracked = Tracked { progress: Arc::downgrade(&progress), ticks: 0, quiet_ticks: 0 };
        self.watches.lock().push(tracked);
        progress
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    fn on_tick(&self, observation: Observation) {
        let mut is_stalled = false;
        self.watches.lock().retain_mut(|watch| {
            let Some(progress) = watch.progress.upgrade() else { return false };
            let has_moved = progress.has_moved.swap(false, Ordering::Relaxed);
            let is_behind = progress.through.load(Ordering::Relaxed) < observation.latest;
            if is_behind && !has_moved {
                watch.ticks += 1;
                watch.quiet_ticks += u64::from(!observation.is_receiving);
            } else {
                watch.ticks = 0;
                watch.quiet_ticks = 0;
            }
            is_stalled |= watch.quiet_ticks >= MAX_QUIET_TICKS;
            is_stalled |= watch.ticks >= observation.max_ticks;
            true
        });
        let was_stalled = self.is_stalled.swap(is_stalled, Ordering::Relaxed);
        if is_stalled && !was_stalled {
            tracing::warn!(latest_revision = observation.latest, "{ADVICE}");
        } else if was_stalled && !is_stalled {
            tracing::info!("no watch of this gateway is stalled any more");
        }
    }
}

async fn count_ticks(stalls: Weak<Stalls>, client: Client) {
    loop {
        let previous_tick = Instant::now();
        sleep(TICK).await;
        let Some(stalls) = stalls.upgrade() else { return };
        let Some(connections) = member_connections(&client) else { return };
        let last_part = connections.iter().filter_map(|connection| connection.sent_at()).max();
        // The last event of a page may exceed the page's size.
        let event_bytes = current_epoch(&client).parameters.result_bytes;
        let page_bytes = MAX_PAGE_BYTES.saturating_add(event_bytes as usize);
        stalls.on_tick(Observation {
            latest: stalls.latest.load(Ordering::Relaxed),
            is_receiving: last_part.is_some_and(|arrived| arrived >= previous_tick),
            max_ticks: ConnectionLimits::default().transfer_timeout(page_bytes).as_secs()
                / TICK.as_secs(),
        });
    }
}

/// Asks for the latest revision while there are watches. A stalled watch would not tell it, and the
/// applications may send nothing. Unlike a revision check, this query is never ordered, so it does
/// not count against the client's rate.
async fn learn_latest(stalls: Weak<Stalls>, client: Client) {
    loop {
        sleep(TICK).await;
        let Some(stalls) = stalls.upgrade() else { return };
        if stalls.watches.lock().is_empty() {
            continue;
        }
        let query = KvOperation::Revision.to_bytes().into();
        let Ok(responses) = client.check_revision(query).await else { continue };
        let reached = responses.reached(responses.revisions());
        stalls.latest.fetch_max(reached.unwrap_or(0), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUIET: Observation = Observation { latest: 7, is_receiving: false, max_ticks: 90 };

    /// None if there is no stall after some minutes.
    fn ticks_to_stall(stalls: &Stalls, observation: Observation, step: impl Fn()) -> Option<u64> {
        (1..1_000).find(|_| {
            step();
            stalls.on_tick(observation);
            stalls.is_stalled()
        })
    }

    #[test]
    fn watch_that_is_behind_stalls_until_it_moves_or_is_dropped() {
        let stalls = Stalls::default();
        let _current = stalls.track(7);
        let behind = stalls.track(5);
        assert_eq!(ticks_to_stall(&stalls, QUIET, || {}), Some(10));
        behind.note_revision(6);
        assert_eq!(ticks_to_stall(&stalls, QUIET, || behind.note_revision(6)), Some(11));
        drop(behind);
        assert_eq!(ticks_to_stall(&stalls, QUIET, || {}), None);
    }

    #[test]
    fn watch_that_receives_a_large_revision_in_steps_does_not_stall() {
        let stalls = Stalls::default();
        let behind = stalls.track(5);
        assert_eq!(ticks_to_stall(&stalls, QUIET, || behind.note_step()), None);
    }

    #[test]
    fn arriving_frames_explain_a_wait_only_for_the_time_of_the_largest_page() {
        let stalls = Stalls::default();
        let _behind = stalls.track(5);
        let receiving = Observation { is_receiving: true, ..QUIET };
        assert_eq!(ticks_to_stall(&stalls, receiving, || {}), Some(90));
    }
}
