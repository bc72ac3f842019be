//! One watch: compares the streams of the replicas, and grants them credit.

use super::stream::{ClaimedEvent, Stream};
use super::{Senders, WatchProgress};
use crate::outcome::Recipient;
use crate::output::Output;
use quorate_core::types::{Instant, ReplicaId, RequestNumber, Span};
use quorate_core::wire::Blob;
use quorate_message::stream::{MAX_CREDIT, Page, StreamId, StreamedEvent, WatchCredit};
use quorate_message::{ClientMessage, DropReason};
use quorate_state::stream::{Position, Topic};
use std::collections::BTreeMap;

/// Maximum time between two grants to a stream (RD-12).
const GRANT_INTERVAL: Span = Span::seconds(3);

/// What `W` streams say about the next event.
enum NextEvent {
    Unknown,
    Agreed(Position, Blob),
    /// They agree on its digest, but no carrier has delivered it.
    Missing,
}

pub(super) struct Watch {
    number: RequestNumber,
    topic: Topic,
    /// The credit of each stream, and the bound of `ready_cost`.
    credit: u64,
    streams: BTreeMap<ReplicaId, Stream>,
    /// Counts the starts of streams, so that no two streams of a replica have the same id.
    restarts: u64,
    accepted: Position,
    /// The accepted events that the caller has not taken.
    ready: Vec<Blob>,
    ready_cost: u64,
    /// The position that the caller knows.
    taken: Position,
    is_refused: bool,
    awaits_carriers: bool,
    grants_due: Instant,
}

impl Watch {
    pub(super) fn new(number: RequestNumber, topic: Topic, from: Position, credit: u64) -> Watch {
        Watch {
            number,
            topic,
            credit: credit.clamp(1, MAX_CREDIT),
            streams: BTreeMap::new(),
            restarts: 0,
            accepted: from,
            ready: Vec::new(),
            ready_cost: 0,
            taken: from,
            is_refused: false,
            awaits_carriers: false,
            grants_due: Instant(0),
        }
    }

    /// Whether the streams agree on the digest of the next event, and no carrier has delivered it.
    pub(super) fn awaits_carriers(&self) -> bool {
        self.awaits_carriers
    }

    /// The credit that each replica's events use.
    pub(super) fn held(&self) -> impl Iterator<Item = (ReplicaId, u64)> {
        self.streams.iter().map(|(replica, stream)| (*replica, stream.held()))
    }

    /// Starts a stream at each member, from the accepted position.
    pub(super) fn restart_streams(&mut self, now: Instant, senders: &Senders, out: &mut Output) {
        self.restarts += 1;
        let stream = |replica| (replica, Stream::new(self.restarts, self.accepted));
        self.streams = senders.committee.replicas().map(stream).collect();
        self.is_refused = false;
        self.awaits_carriers = false;
        self.grant_all(now, senders, out);
    }

    pub(super) fn has_stream(&self, replica: ReplicaId, restarts: u64) -> bool {
        self.streams.get(&replica).is_some_and(|stream| stream.restarts == restarts)
    }

    pub(super) fn on_page(
        &mut self,
        from: ReplicaId,
        page: Page,
        senders: &Senders,
        out: &mut Output,
    ) -> Result<(), DropReason> {
        let stream = self
            .streams
            .get_mut(&from)
            .filter(|stream| stream.restarts == page.stream.restarts)
            .ok_or(DropReason::Unrequested)?;
        if page.from <= stream.end {
            return stream.add(page, senders.credit_of(from, self.credit));
        }
        // An earlier page was lost. Counting this one would confirm a liar who omits the lost
        // events.
        self.restarts += 1;
        stream.restarts = self.restarts;
        self.grant(from, senders, out);
        Ok(())
    }

    /// Accepts all that `W` streams agree on, and returns their credit. Returns the highest
    /// revision that they have shown to exist in this call, or else 0.
    pub(super) fn accept_events(&mut self, senders: &Senders, out: &mut Output) -> u64 {
        let weak_quorum = senders.committee.weak_quorum();
        let mut reached = 0;
        self.awaits_carriers = false;

        // If the caller takes nothing, we stop here. The streams then run out of credit, and pause.
        while self.ready_cost < self.credit {
            let quiet_through = self.quiet_through(weak_quorum);
            if quiet_through > self.accepted.through {
                reached = quiet_through;
                self.advance_to(Position::after(quiet_through));
                continue;
            }
            match self.next_event(weak_quorum) {
                NextEvent::Unknown => break,
                NextEvent::Agreed(position, event) => {
                    self.ready_cost += StreamedEvent::cost_of(&event);
                    self.ready.push(event);
                    self.advance_to(position);
                }
                NextEvent::Missing => {
                    self.awaits_carriers = true;
                    break;
                }
            }
        }
        let refusals = self.streams.values().filter(|stream| stream.is_refused).count();
        self.is_refused = refusals >= weak_quorum;
        self.grant_freed_credit(senders, out);
        reached
    }

    fn advance_to(&mut self, accepted: Position) {
        assert!(accepted > self.accepted, "a watch delivers each event once, and in order");
        self.accepted = accepted;
        for stream in self.streams.values_mut() {
            stream.skip_to(accepted);
        }
    }

    /// The highest revision up to which `W` streams have no further event.
    fn quiet_through(&self, weak_quorum: usize) -> u64 {
        let mut claimed: Vec<u64> = self.streams.values().map(Stream::quiet_through).collect();
        claimed.sort_unstable_by(|one, other| other.cmp(one));
        claimed[weak_quorum - 1]
    }

    fn next_event(&self, weak_quorum: usize) -> NextEvent {
        // An event of a later revision can be next only when `W` streams have shown that there is
        // none before it. Then `accept_events` has moved the position up to that revision.
        let next = self.accepted.after_event(self.accepted.through.saturating_add(1));
        let claims = || {
            let first = self.streams.values().filter_map(Stream::first_claim);
            first.filter(|claim| Some(claim.position) == next)
        };
        for claim in claims() {
            let is_equal = |other: &&ClaimedEvent| other.abridged == claim.abridged;
            if claims().filter(is_equal).count() < weak_quorum {
                continue;
            }
            return match claims().filter(is_equal).find_map(|claim| claim.event.clone()) {
                Some(event) => NextEvent::Agreed(claim.position, event),
                None => NextEvent::Missing,
            };
        }
        NextEvent::Unknown
    }

    /// Tells the replicas their new roles. The events that the replaced carrier has sent still
    /// count when they arrive.
    pub(super) fn on_carrier_replaced(
        &mut self,
        replaced: ReplicaId,
        senders: &Senders,
        out: &mut Output,
    ) {
        self.grant(replaced, senders, out);
        for carrier in senders.carriers.all() {
            // A replica sends an event again only in a new stream.
            if let Some(stream) = self.streams.get_mut(&carrier)
                && stream.has_digests()
            {
                self.restarts += 1;
                *stream = Stream::new(self.restarts, self.accepted);
            }
            self.grant(carrier, senders, out);
        }
    }

    /// Grants credit to the streams for which half of it has become free.
    fn grant_freed_credit(&mut self, senders: &Senders, out: &mut Output) {
        let is_due = |replica: &ReplicaId| {
            let stream = &self.streams[replica];
            let room = stream.room(senders.credit_of(*replica, self.credit));
            let freed = stream.spent.saturating_add(room).saturating_sub(stream.limit);
            !stream.is_refused && freed > self.credit / 2
        };
        let due: Vec<ReplicaId> = self.streams.keys().copied().filter(is_due).collect();
        for replica in due {
            self.grant(replica, senders, out);
        }
    }

    fn grant_all(&mut self, now: Instant, senders: &Senders, out: &mut Output) {
        self.grants_due = now.plus(GRANT_INTERVAL);
        for replica in senders.committee.replicas() {
            self.grant(replica, senders, out);
        }
    }

    fn grant(&mut self, to: ReplicaId, senders: &Senders, out: &mut Output) {
        let Some(stream) = self.streams.get_mut(&to) else { return };
        let credit = stream.room(senders.credit_of(to, self.credit));
        stream.limit = stream.spent.saturating_add(credit);
        let grant = WatchCredit {
            stream: StreamId { watch: self.number, restarts: stream.restarts },
            topic: self.topic.clone(),
            from: stream.end,
            spent: stream.spent,
            credit,
            is_carrier: senders.carriers.has(to),
        };
        out.send(Recipient::One(to), ClientMessage::Credit(grant));
    }

    pub(super) fn take_progress(&mut self) -> Option<WatchProgress> {
        if self.taken < self.accepted {
            self.taken = self.accepted;
            self.ready_cost = 0;
            return Some(WatchProgress::Events(std::mem::take(&mut self.ready), self.accepted));
        }
        self.is_refused.then_some(WatchProgress::Refused)
    }

    /// Sends the grants that are due.
    pub(super) fn on_tick(&mut self, now: Instant, senders: &Senders, out: &mut Output) {
        if self.grants_due <= now {
            self.grant_all(now, senders, out);
        }
    }

    pub(super) fn next_deadline(&self) -> Instant {
        self.grants_due
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Watch {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Watch {
                counted: streams, ready;
                single: topic;
                fixed: number, credit, restarts, accepted, ready_cost, taken, is_refused,
                    awaits_carriers, grants_due;
            });
            inspection.only_members("streams of a watch", streams.keys());
            for stream in streams.values() {
                stream.check_invariants(inspection);
                inspection.at_most(
                    "credit in a stream's events",
                    stream.held_before_last() as usize,
                    3 * *credit as usize,
                );
            }
            inspection.recounted(
                "the cost of ready events",
                *ready_cost,
                ready.iter().map(|event| StreamedEvent::cost_of(event)).sum(),
            );
            let last = ready.last().map_or(0, |event| StreamedEvent::cost_of(event));
            inspection.at_most(
                "credit in ready events",
                (ready_cost - last) as usize,
                *credit as usize,
            );
        }
    }
}
