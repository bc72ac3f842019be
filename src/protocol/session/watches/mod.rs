//! Watches: the events on which the streams of `W` replicas agree (RD-8, RD-12, RD-13).
//!
//! | file | contains |
//! | --- | --- |
//! | `stream` | what one replica has sent, and its credit |
//! | `watch` | which events are believed, and which replica is the source |

mod stream;
mod watch;

use super::outcome::{Recipient, SubmitError};
use super::output::Output;
use quorate_core::types::{Committee, Instant, Nonce, ReplicaId, RequestNumber, Span};
use quorate_core::wire::Blob;
use quorate_message::stream::Page;
use quorate_message::{ClientMessage, Reject};
use quorate_state::stream::{Position, Topic};
use std::collections::BTreeMap;
use watch::{Rules, Watch};

/// Maximum watches of a process.
pub const MAX_WATCHES: usize = 512;

/// Identifies a watch of a session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct WatchId(pub RequestNumber);

/// What a watch has learned since its caller last asked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WatchProgress {
    /// The next events in the service's encoding, and the position after them. There may be no events.
    Events(Vec<Blob>, Position),
    /// `W` replicas cannot continue. One of them may be faulty and one behind, so the caller must order the
    /// query for the next page to learn whether, and why, the watch has ended.
    Refused,
}

/// All watches of a process.
pub(super) struct Watches {
    rules: Rules,
    next: RequestNumber,
    open: BTreeMap<WatchId, Watch>,
    /// The source that was chosen last. New watches begin with it.
    source: Option<ReplicaId>,
    /// The highest revision that a watch has believed. A correct replica has reached it.
    reached: u64,
}

impl Watches {
    pub(super) fn new(committee: Committee, retry_interval: Span, nonce: Nonce) -> Watches {
        let (rules, next) = (Rules { committee, retry_interval }, RequestNumber(nonce.0));
        Watches { rules, next, open: BTreeMap::new(), source: None, reached: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(super) fn reached(&self) -> u64 {
        self.reached
    }

    pub(super) fn start(
        &mut self,
        now: Instant,
        topic: Topic,
        from: Position,
        credit: u64,
        out: &mut Output,
    ) -> Result<WatchId, SubmitError> {
        if self.open.len() >= MAX_WATCHES {
            return Err(SubmitError::TooManyWatches(self.open.len()));
        }
        let id = WatchId(self.next);
        self.next = RequestNumber(self.next.0.wrapping_add(1));
        let mut watch = Watch::new(id.0, topic, from, credit, self.source);
        watch.restart_streams(now, self.rules.committee, out);
        self.open.insert(id, watch);
        Ok(id)
    }

    pub(super) fn cancel(&mut self, id: WatchId, out: &mut Output) {
        if self.open.remove(&id).is_some() {
            out.send(Recipient::All, ClientMessage::CancelWatch(id.0));
        }
    }

    /// Forgets all that is not believed yet, and subscribes at the members of a new epoch (EP-19).
    pub(super) fn begin_epoch(&mut self, now: Instant, committee: Committee, out: &mut Output) {
        self.rules.committee = committee;
        self.open.values_mut().for_each(|watch| watch.restart_streams(now, committee, out));
    }

    /// Keeps a page of the latest epoch. It counts in the next [`Watches::believe`].
    pub(super) fn on_page(
        &mut self,
        now: Instant,
        from: ReplicaId,
        page: Page,
        out: &mut Output,
    ) -> Result<(), Reject> {
        let watch = self.open.get_mut(&WatchId(page.stream.watch)).ok_or(Reject::Unrequested)?;
        watch.on_page(now, from, page, self.rules, out)
    }

    /// Believes what the streams of a watch agree on. The epoch must be confirmed.
    pub(super) fn believe(&mut self, now: Instant, id: WatchId, out: &mut Output) {
        let Some(watch) = self.open.get_mut(&id) else { return };
        let source = watch.source();
        self.reached = self.reached.max(watch.believe(now, self.rules, out));
        if watch.source() != source {
            self.source = watch.source();
        }
    }

    pub(super) fn ids(&self) -> Vec<WatchId> {
        self.open.keys().copied().collect()
    }

    pub(super) fn take_progress(&mut self, id: WatchId) -> Option<WatchProgress> {
        self.open.get_mut(&id)?.take_progress()
    }

    /// Sends the grants that are due. Returns the watches whose source is late.
    pub(super) fn on_tick(&mut self, now: Instant, out: &mut Output) -> Vec<WatchId> {
        let late = |(id, watch): (&WatchId, &mut Watch)| watch.on_tick(now, out).then_some(*id);
        self.open.iter_mut().filter_map(late).collect()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.open.values().map(Watch::next_deadline).min()
    }
}
