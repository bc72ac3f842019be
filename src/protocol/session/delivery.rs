//! Which replica gets a request, and when (NC-1).
//!
//! A late request goes to the replicas that have no copy. The others get a marker, and another copy
//! only if their answer shows that the first one is lost (TR-2).

use super::outcome::Recipient;
use super::output::Output;
use super::settings::ClientSettings;
use quorate_core::types::{Committee, Instant, Latency, Nonce, ReplicaId, SessionId, Span};
use quorate_core::wire;
use quorate_message::transport::transfer_time;
use quorate_message::{ClientMessage, Parameters, Request, Signed};
use std::collections::{BTreeMap, BTreeSet};

/// Copies of a larger request would compete with those of the primary on a slow link.
const LARGE_BYTES: usize = 32 << 10;

/// A small request goes to all replicas after this many usual latencies, but not before this part
/// of the retry interval.
const EARLY_RETRY_LATENCIES: u64 = 4;
const EARLY_RETRY_DIVISOR: u64 = 5;

/// While a large request is on its way, the primary is pinged this many times per retry interval.
const PINGS_PER_INTERVAL: u64 = 3;

/// The nonce of a session query that only shows whether the primary is up.
const PING: Nonce = Nonce(0);

/// A signed request, and its copies.
pub(super) struct Sent {
    pub(super) request: Signed<Request>,
    bytes: usize,
    /// When each replica was last sent a copy.
    copies: BTreeMap<ReplicaId, Instant>,
    /// When it was first sent, or last retried.
    asked: Instant,
    pub(super) retry_at: Instant,
    pause: Span,
}

impl Sent {
    fn is_large(&self) -> bool {
        self.bytes > LARGE_BYTES
    }

    /// Sends a copy to those of these replicas that have none.
    fn send_to(
        &mut self,
        now: Instant,
        replicas: &[ReplicaId],
        members: Committee,
        out: &mut Output,
    ) {
        let mut lacking = replicas.to_vec();
        lacking.retain(|replica| !self.copies.contains_key(replica));
        self.copies.extend(lacking.iter().map(|replica| (*replica, now)));
        let mut send = |to| out.send(to, ClientMessage::Request(self.request.clone()));
        if lacking.len() == members.size() {
            send(Recipient::All);
        } else {
            lacking.into_iter().map(Recipient::One).for_each(send);
        }
    }

    /// Forgets all copies, and makes a retry due.
    pub(super) fn begin_epoch(&mut self, now: Instant) {
        self.copies.clear();
        self.retry_at = now;
    }
}

/// What the requests of a process share.
pub(super) struct Delivery {
    members: Committee,
    settings: ClientSettings,
    /// The most by which a timeout is extended for a transfer in progress (`E` in TR-3).
    max_extension: Span,
    primary: ReplicaId,
    is_primary_down: bool,
    /// When the primary last sent anything.
    heard: Instant,
    /// When a large request last had a result. The next one may have waited behind it.
    large_done: Instant,
    pinged: Instant,
    last_marker: Instant,
    /// The average latency of small requests.
    latency: Latency,
}

impl Delivery {
    pub(super) fn new(
        members: Committee,
        parameters: &Parameters,
        settings: ClientSettings,
    ) -> Delivery {
        Delivery {
            members,
            settings,
            max_extension: parameters.max_extension(members),
            primary: ReplicaId(0),
            is_primary_down: false,
            heard: Instant(0),
            large_done: Instant(0),
            pinged: Instant(0),
            last_marker: Instant(0),
            latency: Latency::default(),
        }
    }

    pub(super) fn begin_epoch(&mut self, members: Committee, parameters: &Parameters) {
        self.members = members;
        self.max_extension = parameters.max_extension(members);
    }

    /// Returns whether the primary's connection has just closed.
    pub(super) fn set_primary_down(&mut self, is_down: bool) -> bool {
        let was_down = std::mem::replace(&mut self.is_primary_down, is_down);
        is_down && !was_down
    }

    pub(super) fn note_heard(&mut self, from: ReplicaId, now: Instant) {
        if from == self.primary {
            self.heard = now;
        }
    }

    /// Sends a new primary the requests that are overdue.
    pub(super) fn follow_primary<'a>(
        &mut self,
        now: Instant,
        primary: ReplicaId,
        open: impl Iterator<Item = &'a mut Sent>,
        out: &mut Output,
    ) {
        if std::mem::replace(&mut self.primary, primary) != primary {
            self.heard = now;
            let is_overdue = |at: &Instant| now.since(*at) >= self.settings.retry_interval;
            for sent in open.filter(|sent| sent.copies.values().any(is_overdue)) {
                sent.send_to(now, &[primary], self.members, out);
            }
        }
    }

    /// Sends a new request to the primary, or to all replicas while the primary is down.
    pub(super) fn send(&self, now: Instant, request: Signed<Request>, out: &mut Output) -> Sent {
        let bytes = wire::size(&request);
        let pause = self.settings.retry_interval;
        let copies = BTreeMap::new();
        let mut sent =
            Sent { request, bytes, copies, asked: now, retry_at: now.plus(pause), pause };
        if !sent.is_large() {
            sent.retry_at = now.plus(self.first_retry_delay());
        }
        if self.is_primary_down {
            sent.send_to(now, &self.all(), self.members, out);
        } else {
            sent.send_to(now, &[self.primary], self.members, out);
            if sent.is_large() {
                sent.retry_at = now.plus(self.ping_interval());
            }
        }
        sent
    }

    /// Sends all replicas a new version of a request.
    pub(super) fn replace(
        &self,
        now: Instant,
        sent: &mut Sent,
        request: Signed<Request>,
        out: &mut Output,
    ) {
        sent.bytes = wire::size(&request);
        sent.request = request;
        sent.asked = now;
        sent.copies.clear();
        sent.send_to(now, &self.all(), self.members, out);
    }

    /// Records the time from the last retry of a request to its outcome.
    ///
    /// Time before that does not count, or a primary that answers only after a retry would get more
    /// time for the next request.
    pub(super) fn on_outcome(&mut self, now: Instant, sent: &Sent) {
        if sent.is_large() {
            self.large_done = now;
        } else if self.latency.average() == Span::ZERO {
            self.latency = Latency::new(now.since(sent.asked));
        } else {
            self.latency.record(now.since(sent.asked));
        }
    }

    /// Retries the requests that are due. They come in order, each with whether its caller still
    /// waits.
    pub(super) fn retry<'a>(
        &mut self,
        now: Instant,
        session: SessionId,
        open: impl Iterator<Item = (&'a mut Sent, bool)>,
        out: &mut Output,
    ) {
        let mut unsure = BTreeSet::new();
        let mut has_older_large = false;
        for (sent, is_awaited) in open {
            // The oldest large request is enough to start the timers of the backups.
            let waits_for_older = sent.is_large() && has_older_large;
            has_older_large |= sent.is_large();
            if sent.retry_at > now {
                continue;
            }
            if let Some(until) = self.transfer_deadline(sent).filter(|until| *until > now) {
                sent.retry_at = until.min(now.plus(self.ping_interval()));
                self.ping(now, out);
                continue;
            }
            unsure.extend(sent.copies.keys().copied());
            let max_pause = self.settings.max_retry_interval;
            if waits_for_older {
                sent.retry_at = now.plus(self.settings.retry_interval);
                sent.send_to(now, &[self.primary], self.members, out);
                continue;
            }
            sent.pause = if is_awaited { sent.pause.times(2).min(max_pause) } else { max_pause };
            sent.asked = now;
            sent.retry_at = now.plus(sent.pause);
            sent.send_to(now, &self.all(), self.members, out);
        }

        // These replicas were sent a copy, which may only be late. Their answer to the marker tells
        // whether it is lost.
        for replica in unsure {
            self.last_marker = now;
            out.send(Recipient::One(replica), ClientMessage::Marker(now, session));
        }
    }

    /// Sends a replica another copy of a request that it lacks after the marker with this time, if
    /// the last copy was sent before.
    pub(super) fn repeat(
        &self,
        now: Instant,
        (to, marker): (ReplicaId, Instant),
        sent: &mut Sent,
        out: &mut Output,
    ) {
        // The replica echoes the marker's time. A faulty one could name a later time, to get a copy
        // for each answer.
        if sent.copies.get(&to).is_some_and(|at| *at < marker.min(self.last_marker)) {
            sent.copies.remove(&to);
            sent.send_to(now, &[to], self.members, out);
        }
    }

    /// Returns until when a large request that only the primary has may be on its way, to it or to
    /// the backups.
    fn transfer_deadline(&self, sent: &Sent) -> Option<Instant> {
        if !sent.is_large() || self.is_primary_down || !sent.copies.keys().eq([&self.primary]) {
            return None;
        }
        let time = transfer_time((sent.bytes * self.members.size()) as u64).min(self.max_extension);
        let limit = sent.asked.max(self.large_done).plus(self.settings.retry_interval).plus(time);

        // A primary that has stopped answering our pings gets no further time.
        let silence = self.settings.retry_interval.plus(self.ping_interval());
        Some(limit.min(self.heard.max(sent.asked).plus(silence)))
    }

    fn ping(&mut self, now: Instant, out: &mut Output) {
        if now.since(self.pinged) >= self.ping_interval().halved() {
            self.pinged = now;
            out.send(Recipient::One(self.primary), ClientMessage::Session(PING));
        }
    }

    fn ping_interval(&self) -> Span {
        Span(self.settings.retry_interval.0 / PINGS_PER_INTERVAL)
    }

    /// How long the primary alone has for a small request.
    ///
    /// The backups' timers start only with these copies, so this delay adds to every outage of a
    /// primary. In a cluster that usually answers at once, there is no reason to wait long. And
    /// the delay never exceeds the retry interval, or a primary would gain time by being slow.
    fn first_retry_delay(&self) -> Span {
        let latency = self.latency.average();
        if latency == Span::ZERO {
            return self.settings.retry_interval;
        }
        let shortest = Span(self.settings.retry_interval.0 / EARLY_RETRY_DIVISOR);
        latency.times(EARLY_RETRY_LATENCIES).max(shortest).min(self.settings.retry_interval)
    }

    fn all(&self) -> Vec<ReplicaId> {
        self.members.replicas().collect()
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Sent {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Sent {
                counted: copies;
                single: request;
                fixed: bytes, asked, retry_at, pause;
            });
            inspection.only_members("copies of a request", copies.keys());
        }
    }

    impl Invariants for Delivery {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Delivery {
                fixed: members, settings, max_extension, primary, is_primary_down, heard,
                    large_done, pinged, last_marker, latency;
            });
            inspection.is_current("the recipients of requests", *members);
        }
    }
}
