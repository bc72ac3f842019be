//! One watch: compares the streams of the replicas, and grants them credit.

use super::WatchProgress;
use super::stream::{Claim, Stream};
use crate::outcome::Recipient;
use crate::output::Output;
use quorate_core::types::{Committee, Instant, ReplicaId, RequestNumber, Span};
use quorate_core::wire::Blob;
use quorate_message::stream::{Grant, MAX_CREDIT, Page, StreamId, StreamedEvent};
use quorate_message::{ClientMessage, Reject};
use quorate_state::stream::{Position, Topic};
use std::collections::BTreeMap;

/// Maximum time between two grants to a stream (RD-12).
const GRANT_INTERVAL: Span = Span::seconds(3);

/// What all watches of a session share.
#[derive(Clone, Copy)]
pub(super) struct Rules {
    pub(super) committee: Committee,
    pub(super) retry_interval: Span,
}

/// What `W` streams say about the next event.
enum NextEvent {
    Unknown,
    Agreed(Position, Blob),
    /// They agree on its digest. If the source has not delivered it by then, this replica replaces it.
    Missing {
        due: Instant,
        candidate: ReplicaId,
    },
}

pub(super) struct Watch {
    number: RequestNumber,
    topic: Topic,
    /// The credit of each stream, and the bound of `ready`.
    credit: u64,
    streams: BTreeMap<ReplicaId, Stream>,
    /// The streams that were started so far. So no two of them have the same id.
    restarts: u64,
    believed: Position,
    /// The believed events that the caller has not taken, and their cost.
    ready: (Vec<Blob>, u64),
    /// The position that the caller knows.
    taken: Position,
    is_refused: bool,
    source: Option<ReplicaId>,
    /// The source is not replaced before this time.
    source_kept_until: Instant,
    /// When the source is late with the next event.
    source_due: Option<Instant>,
    grants_due: Instant,
}

impl Watch {
    pub(super) fn new(
        number: RequestNumber,
        topic: Topic,
        from: Position,
        credit: u64,
        source: Option<ReplicaId>,
    ) -> Watch {
        Watch {
            number,
            topic,
            credit: credit.clamp(1, MAX_CREDIT),
            streams: BTreeMap::new(),
            restarts: 0,
            believed: from,
            ready: (Vec::new(), 0),
            taken: from,
            is_refused: false,
            source,
            source_kept_until: Instant(0),
            source_due: None,
            grants_due: Instant(0),
        }
    }

    pub(super) fn source(&self) -> Option<ReplicaId> {
        self.source
    }

    /// Starts a stream at each member, from the believed position.
    pub(super) fn restart_streams(&mut self, now: Instant, members: Committee, out: &mut Output) {
        self.restarts += 1;
        let stream = |replica| (replica, Stream::new(self.restarts, self.believed));
        self.streams = members.replicas().map(stream).collect();
        self.is_refused = false;
        self.grant_all(now, out);
    }

    pub(super) fn on_page(
        &mut self,
        now: Instant,
        from: ReplicaId,
        page: Page,
        rules: Rules,
        out: &mut Output,
    ) -> Result<(), Reject> {
        let stream = self.streams.get_mut(&from);
        let stream = stream.filter(|stream| stream.restarts == page.stream.restarts);
        let stream = stream.ok_or(Reject::Unrequested)?;
        if page.from <= stream.end {
            return stream.add(now, page, self.credit, rules.retry_interval);
        }
        // An earlier page was lost.
        self.restarts += 1;
        stream.restarts = self.restarts;
        self.grant(from, out);
        Ok(())
    }

    /// Believes all that `W` streams agree on, and returns their credit. Returns the highest revision that they
    /// have shown to exist in this call, or else 0.
    pub(super) fn believe(&mut self, now: Instant, rules: Rules, out: &mut Output) -> u64 {
        let (weak_quorum, mut reached) = (rules.committee.weak_quorum(), 0);
        self.source_due = None;
        while self.ready.1 < self.credit {
            let quiet_through = self.quiet_through(weak_quorum);
            if quiet_through > self.believed.through {
                reached = quiet_through;
                self.advance_to(Position::after(quiet_through));
                continue;
            }
            match self.next_event(weak_quorum) {
                NextEvent::Unknown => break,
                NextEvent::Agreed(position, event) => {
                    self.ready.1 += StreamedEvent::cost_of(&event);
                    self.ready.0.push(event);
                    self.advance_to(position);
                }
                NextEvent::Missing { due, candidate } => {
                    self.source_due = self.source_deadline(due).filter(|due| now < *due);
                    if self.source_due.is_none() {
                        self.replace_source(now, candidate, rules, out);
                    }
                    break;
                }
            }
        }
        let refusals = self.streams.values().filter(|stream| stream.is_refused).count();
        self.is_refused = refusals >= weak_quorum;
        self.grant_freed_credit(out);
        reached
    }

    fn advance_to(&mut self, believed: Position) {
        self.believed = believed;
        self.streams.values_mut().for_each(|stream| stream.skip_to(believed));
    }

    /// The highest revision up to which `W` streams have no further event.
    fn quiet_through(&self, weak_quorum: usize) -> u64 {
        let mut claimed: Vec<u64> = self.streams.values().map(Stream::quiet_through).collect();
        claimed.sort_unstable_by(|one, other| other.cmp(one));
        claimed[weak_quorum - 1]
    }

    fn next_event(&self, weak_quorum: usize) -> NextEvent {
        let next = self.believed.after_event(self.believed.through.saturating_add(1));
        let claims = || {
            let first = self.streams.iter().filter_map(|(id, it)| Some((*id, it.first_claim()?)));
            first.filter(|(_, claim)| Some(claim.position) == next)
        };
        for (_, claim) in claims() {
            let mut equal: Vec<(ReplicaId, &Claim)> =
                claims().filter(|(_, other)| other.abridged == claim.abridged).collect();
            if equal.len() < weak_quorum {
                continue;
            }
            if let Some(event) = equal.iter().find_map(|(_, claim)| claim.event.clone()) {
                return NextEvent::Agreed(claim.position, event);
            }
            // A faulty replica can neither bring this time forward nor put it off alone.
            equal.sort_by_key(|(_, claim)| claim.due);
            let due = equal[weak_quorum - 1].1.due;
            equal.sort_by_key(|(id, claim)| (Some(*id) == self.source, claim.arrived));
            return NextEvent::Missing { due, candidate: equal[0].0 };
        }
        NextEvent::Unknown
    }

    /// Until when the source may deliver an event that is due at this time. None if no source can deliver it.
    fn source_deadline(&self, due: Instant) -> Option<Instant> {
        let source = self.streams.get(&self.source?)?;
        (!source.is_refused).then(|| due.max(self.source_kept_until))
    }

    /// RD-13. The events that the previous source has sent still count when they arrive.
    fn replace_source(
        &mut self,
        now: Instant,
        candidate: ReplicaId,
        rules: Rules,
        out: &mut Output,
    ) {
        self.restarts += 1;
        let stream = Stream::new(self.restarts, self.believed);
        let replaced = self.streams.insert(candidate, stream).expect("the candidate has a stream");
        self.source_kept_until = now.plus(replaced.patience(rules.retry_interval));
        self.source_due = Some(self.source_kept_until);
        let previous = self.source.replace(candidate).filter(|previous| *previous != candidate);
        previous.into_iter().chain([candidate]).for_each(|replica| self.grant(replica, out));
    }

    /// Grants credit to the streams for which half of it has become free.
    fn grant_freed_credit(&mut self, out: &mut Output) {
        let is_due = |stream: &Stream| {
            let freed = stream.spent.saturating_add(stream.room(self.credit));
            !stream.is_refused && freed.saturating_sub(stream.limit) > self.credit / 2
        };
        let due = self.streams.iter().filter(|(_, stream)| is_due(stream));
        let due: Vec<ReplicaId> = due.map(|(replica, _)| *replica).collect();
        due.into_iter().for_each(|replica| self.grant(replica, out));
    }

    fn grant_all(&mut self, now: Instant, out: &mut Output) {
        self.grants_due = now.plus(GRANT_INTERVAL);
        let replicas: Vec<ReplicaId> = self.streams.keys().copied().collect();
        replicas.into_iter().for_each(|replica| self.grant(replica, out));
    }

    fn grant(&mut self, to: ReplicaId, out: &mut Output) {
        let Some(stream) = self.streams.get_mut(&to) else { return };
        let (spent, credit) = (stream.spent, stream.room(self.credit));
        stream.limit = spent.saturating_add(credit);
        let grant = Grant {
            stream: StreamId { watch: self.number, restarts: stream.restarts },
            topic: self.topic.clone(),
            from: stream.end,
            spent,
            credit,
            is_source: self.source == Some(to),
        };
        out.send(Recipient::One(to), ClientMessage::Grant(grant));
    }

    pub(super) fn take_progress(&mut self) -> Option<WatchProgress> {
        if std::mem::replace(&mut self.taken, self.believed) < self.believed {
            let (events, _) = std::mem::take(&mut self.ready);
            return Some(WatchProgress::Events(events, self.believed));
        }
        self.is_refused.then_some(WatchProgress::Refused)
    }

    /// Sends the grants that are due. Returns whether the source is late.
    pub(super) fn on_tick(&mut self, now: Instant, out: &mut Output) -> bool {
        if self.grants_due <= now {
            self.grant_all(now, out);
        }
        self.source_due.take_if(|due| *due <= now).is_some()
    }

    pub(super) fn next_deadline(&self) -> Instant {
        self.source_due.map_or(self.grants_due, |due| due.min(self.grants_due))
    }
}
