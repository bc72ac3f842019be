//! Watches: the events on which the streams of `W` replicas agree (RD-8, RD-12, RD-13).
//!
//! A faulty replica could invent an event, or leave one out. So a watch subscribes at all replicas,
//! and each sends a **stream** of pages. A page claims "after this position come exactly these
//! events, and no others up to that revision". Pages end at different places, so the client
//! compares events and not pages. It **accepts** the next event when `W` streams have it next, and
//! it accepts that there is none up to a revision when `W` streams say so. One of them is correct,
//! and each stream has no gap since the last accepted position. So no event is forged, lost or
//! reordered.
//!
//! A watch is never wrong, but may be late: a faulty replica and one that is cut off can agree for
//! ever that nothing new has happened.
//!
//! Events that are not accepted yet wait in memory, so each stream may send only as much as its
//! **credit** allows.
//!
//! | file | contains |
//! | --- | --- |
//! | `stream` | what one replica has sent, and its credit |
//! | `watch` | which events are accepted |
//! | `carriers` | which replicas send large events in full |
//! | `holdings` | how much memory one replica may occupy in all watches |

mod carriers;
mod holdings;
mod stream;
mod watch;

use super::arrivals::Arrivals;
use super::outcome::{Recipient, SubmitError};
use super::output::Output;
use carriers::Carriers;
use holdings::Holdings;
use quorate_core::types::{Committee, Instant, Nonce, ReplicaId, RequestNumber};
use quorate_core::wire::Blob;
use quorate_message::stream::{Page, StreamId};
use quorate_message::{ClientMessage, DropReason};
use quorate_state::stream::{Position, Topic};
use std::collections::{BTreeMap, BTreeSet};
use watch::Watch;

/// Maximum watches of a process.
pub const MAX_WATCHES: usize = 512;

/// Identifies a watch of a session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct WatchId(pub RequestNumber);

/// What a watch has learned since its caller last asked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WatchProgress {
    /// The next events in the service's encoding, and the position after them. There may be no
    /// events.
    Events(Vec<Blob>, Position),
    /// `W` replicas cannot continue. One of them may be faulty and one behind, so the caller must
    /// order the query for the next page to learn whether, and why, the watch has ended.
    Refused,
}

/// What all watches of a session know about the replicas.
struct Senders {
    committee: Committee,
    carriers: Carriers,
    holdings: Holdings,
}

impl Senders {
    /// The credit of a replica's stream in a watch with this credit.
    fn credit_of(&self, replica: ReplicaId, credit: u64) -> u64 {
        if self.holdings.is_full(replica, self.committee) { 0 } else { credit }
    }
}

/// All watches of a process.
pub(super) struct Watches {
    senders: Senders,
    next: RequestNumber,
    open: BTreeMap<WatchId, Watch>,
    /// The watches that lack an event on which the streams agree.
    awaiting_carriers: BTreeSet<WatchId>,
    /// The highest revision that a watch has accepted. A correct replica has reached it.
    reached: u64,
}

impl Watches {
    pub(super) fn new(committee: Committee, nonce: Nonce) -> Watches {
        let carriers = Carriers::new(committee, nonce.0);
        Watches {
            senders: Senders { committee, carriers, holdings: Holdings::default() },
            next: RequestNumber(nonce.0),
            open: BTreeMap::new(),
            awaiting_carriers: BTreeSet::new(),
            reached: 0,
        }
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
        let mut watch = Watch::new(id.0, topic, from, credit);
        watch.restart_streams(now, &self.senders, out);
        self.open.insert(id, watch);
        Ok(id)
    }

    pub(super) fn cancel(&mut self, id: WatchId, out: &mut Output) {
        let Some(watch) = self.open.remove(&id) else { return };
        for (replica, held) in watch.held() {
            self.senders.holdings.subtract(replica, held);
        }
        self.awaiting_carriers.remove(&id);
        out.send(Recipient::All, ClientMessage::CancelWatch(id.0));
    }

    /// Forgets all that is not accepted yet, and subscribes at the members of a new epoch (EP-19).
    pub(super) fn begin_epoch(&mut self, now: Instant, committee: Committee, out: &mut Output) {
        let carriers = Carriers::new(committee, self.next.0);
        self.senders = Senders { committee, carriers, holdings: Holdings::default() };
        self.awaiting_carriers.clear();
        for watch in self.open.values_mut() {
            watch.restart_streams(now, &self.senders, out);
        }
    }

    /// Whether a replica's stream with this id is open.
    pub(super) fn expects_page(&self, from: ReplicaId, stream: StreamId) -> bool {
        let watch = self.open.get(&WatchId(stream.watch));
        watch.is_some_and(|watch| watch.has_stream(from, stream.restarts))
    }

    /// Keeps a page of the latest epoch. It counts in the next [`Watches::accept_events`].
    pub(super) fn on_page(
        &mut self,
        from: ReplicaId,
        page: Page,
        out: &mut Output,
    ) -> Result<(), DropReason> {
        let id = WatchId(page.stream.watch);
        let verdict = self.change(id, |watch, senders| watch.on_page(from, page, senders, out));
        verdict.unwrap_or(Err(DropReason::Unrequested))
    }

    /// Accepts what the streams of a watch agree on. The epoch must be confirmed.
    pub(super) fn accept_events(&mut self, id: WatchId, out: &mut Output) {
        let reached = self.change(id, |watch, senders| watch.accept_events(senders, out));
        self.reached = self.reached.max(reached.unwrap_or(0));
    }

    /// Replaces a carrier if the watches have waited too long for large events (RD-13).
    pub(super) fn check_carriers(&mut self, now: Instant, arrivals: &Arrivals, out: &mut Output) {
        let is_behind = !self.awaiting_carriers.is_empty();
        let Some(replaced) = self.senders.carriers.set_behind(now, is_behind, arrivals) else {
            return;
        };
        for id in self.ids() {
            self.change(id, |watch, senders| watch.on_carrier_replaced(replaced, senders, out));
        }
    }

    /// Changes the streams of a watch, and updates the totals of all watches. None if the watch is
    /// not open.
    fn change<T>(
        &mut self,
        id: WatchId,
        change: impl FnOnce(&mut Watch, &Senders) -> T,
    ) -> Option<T> {
        let watch = self.open.get_mut(&id)?;
        let before: Vec<(ReplicaId, u64)> = watch.held().collect();
        let result = change(watch, &self.senders);
        let holdings = &mut self.senders.holdings;
        for (replica, held) in before {
            holdings.subtract(replica, held);
        }
        for (replica, held) in watch.held() {
            holdings.add(replica, held);
        }
        if watch.awaits_carriers() {
            self.awaiting_carriers.insert(id);
        } else {
            self.awaiting_carriers.remove(&id);
        }
        Some(result)
    }

    pub(super) fn ids(&self) -> Vec<WatchId> {
        self.open.keys().copied().collect()
    }

    pub(super) fn take_progress(&mut self, id: WatchId) -> Option<WatchProgress> {
        self.open.get_mut(&id)?.take_progress()
    }

    /// Sends the grants that are due, and replaces a carrier if that is due, too.
    pub(super) fn on_tick(&mut self, now: Instant, arrivals: &Arrivals, out: &mut Output) {
        self.check_carriers(now, arrivals, out);
        for watch in self.open.values_mut() {
            watch.on_tick(now, &self.senders, out);
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.open
            .values()
            .map(Watch::next_deadline)
            .chain(self.senders.carriers.next_update())
            .min()
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Watches {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Watches {
                counted: open, awaiting_carriers;
                nested: senders;
                fixed: next, reached;
            });
            inspection.at_most("watches", open.len(), MAX_WATCHES);
            open.check_invariants(inspection);
            for replica in senders.committee.replicas() {
                let held = open
                    .values()
                    .flat_map(Watch::held)
                    .filter(|(of, _)| *of == replica)
                    .map(|(_, held)| held)
                    .sum();
                inspection.recounted(
                    "the holdings of a replica",
                    senders.holdings.of(replica),
                    held,
                );
            }
            let awaiting =
                open.iter().filter(|(_, watch)| watch.awaits_carriers()).map(|(id, _)| *id);
            inspection.recounted(
                "the watches that await carriers",
                awaiting_carriers,
                &awaiting.collect(),
            );
        }
    }

    impl Invariants for Senders {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Senders {
                nested: carriers, holdings;
                fixed: committee;
            });
            inspection.is_current("the committee for watches", *committee);
        }
    }
}
