//! Merges the replicas' reports into the arrows and marks of one diagram. No I/O.
//!
//! # Invariants
//!
//! - A report sets only its own replica's end of an arrow, and marks only its own lane. The one
//!   exception: a sender's end moves by at most [`MAX_CLOCK_ERROR_US`], so that no arrow points
//!   back in time.
//! - Each replica has its own share of the memory, so a flood displaces only its author's events.
//! - All times lie in the recent past.

mod marks;
#[cfg(test)]
mod tests;

use super::clock::RemoteClock;
use quorate_core::hex::hex;
use quorate_core::types::{Committee, Epoch, ReplicaId, Seq};
use quorate_diagram::{Annotation, Arrow, ArrowKind, MarkKind, Trace};
use quorate_net::trace::{
    Counterpart, MessageKind, MessageSummary, Tag, TraceEvent, TraceReport, TraceStep,
};
use std::collections::{BTreeMap, VecDeque};

/// Maximum ends of arrows, and maximum marks, that are kept of one replica.
const MAX_PER_REPLICA: usize = 4_096;

/// How long events are kept, and the oldest that a report may have.
const MAX_AGE_US: u64 = 60_000_000;

/// The longest time between the ends of an arrow.
const MAX_FLIGHT_US: u64 = 10_000_000;

/// How much earlier than it was sent a message may seem to arrive.
const MAX_CLOCK_ERROR_US: u64 = 50_000;

/// Maximum copies of one message among which the other end of an arrow is sought.
const MAX_COPIES: usize = 16;

pub(super) fn lane_id(who: Counterpart) -> String {
    match who {
        Counterpart::Clients => "clients".to_owned(),
        Counterpart::Replica(id) => format!("r{}", id.0),
    }
}

/// What both ends know about a message. Its retransmissions are equal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Message {
    summary: MessageSummary,
    epoch: Epoch,
    from: Counterpart,
    to: Counterpart,
}

/// A message and the id of one of its arrows.
type ArrowKey = (Message, u64);

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Sender,
    Receiver,
}

#[derive(Default)]
struct Flight {
    sent_us: Option<u64>,
    received_us: Option<u64>,
    /// The number of requests in a pre-prepare.
    requests: Option<u32>,
    /// The batch of a request.
    batch: Option<Seq>,
    changed_us: u64,
    /// The replicas that still keep their end.
    holders: u8,
}

impl Flight {
    /// The time in flight if this end belongs to the arrow.
    fn duration_with(&self, end: End, at_us: u64) -> Option<u64> {
        let (sent, received) = match (end, self.sent_us, self.received_us) {
            (End::Sender, None, Some(received)) => (at_us, received),
            (End::Receiver, Some(sent), None) => (sent, at_us),
            _ => return None,
        };
        let is_possible = sent <= received + MAX_CLOCK_ERROR_US && received <= sent + MAX_FLIGHT_US;
        is_possible.then(|| sent.abs_diff(received))
    }
}

/// What one replica has reported, the oldest first, each with the time of the report.
#[derive(Default)]
struct Share {
    ends: VecDeque<(u64, ArrowKey)>,
    marks: VecDeque<(u64, Annotation)>,
    /// The time of the latest report from which events are missing.
    cut_us: Option<u64>,
}

pub(super) struct Timeline {
    arrows: BTreeMap<ArrowKey, Flight>,
    /// The console's own marks have no replica.
    shares: BTreeMap<Option<ReplicaId>, Share>,
    next_id: u64,
}

impl Timeline {
    pub(super) fn new(first_id: u64) -> Timeline {
        Timeline { arrows: BTreeMap::new(), shares: BTreeMap::new(), next_id: first_id }
    }

    pub(super) fn merge(
        &mut self,
        author: ReplicaId,
        report: &TraceReport,
        clock: RemoteClock,
        members: Committee,
        now_us: u64,
    ) {
        for event in report.events.iter().filter(|event| event.at <= report.now) {
            let at_us = clock.to_local(event.at.0).map(|at_us| at_us.min(now_us));
            if let Some(at_us) = at_us.filter(|at_us| now_us - at_us <= MAX_AGE_US) {
                self.add_event(author, event, at_us, members, now_us);
            }
        }
        if report.is_cut {
            self.shares.entry(Some(author)).or_default().cut_us = Some(now_us);
        }
        self.trim(now_us);
    }

    fn add_event(
        &mut self,
        author: ReplicaId,
        event: &TraceEvent,
        at_us: u64,
        members: Committee,
        now_us: u64,
    ) {
        let own = Counterpart::Replica(author);
        let peers = || members.replicas().filter(|id| *id != author).map(Counterpart::Replica);
        let mut add = |end: End, other: Counterpart, summary: MessageSummary| {
            let (from, to) = if end == End::Sender { (own, other) } else { (other, own) };
            let is_possible = match (from, to) {
                (Counterpart::Clients, _) => summary.kind == MessageKind::Request,
                (_, Counterpart::Clients) => summary.kind == MessageKind::Reply,
                _ => summary.kind != MessageKind::Reply && peers().any(|peer| peer == other),
            };
            if is_possible {
                let message = Message { summary, epoch: event.epoch, from, to };
                self.add_end(author, message, end, at_us, now_us);
            }
        };
        match event.step {
            TraceStep::Sent(to, summary) => add(End::Sender, to, summary),
            TraceStep::Broadcast(summary) => peers().for_each(|to| add(End::Sender, to, summary)),
            TraceStep::Received(from, summary) => add(End::Receiver, from, summary),
            TraceStep::Batched(tag, seq) => {
                for from in peers().chain([Counterpart::Clients]) {
                    let request =
                        Message { summary: request(tag), epoch: event.epoch, from, to: own };
                    self.assign_batch(request, seq, now_us);
                }
            }
            _ => {
                if let Some(mark) = marks::from_event(author, event, at_us) {
                    self.add_mark(Some(author), mark, now_us);
                }
            }
        }
    }

    /// Completes the closest arrow of this message that lacks the end, or begins another one.
    fn add_end(
        &mut self,
        author: ReplicaId,
        mut message: Message,
        end: End,
        at_us: u64,
        now_us: u64,
    ) {
        let requests = message.summary.requests.take();
        let copies = self.arrows.range((message, 0)..=(message, u64::MAX)).rev().take(MAX_COPIES);
        let open =
            copies.filter_map(|((_, id), flight)| Some((flight.duration_with(end, at_us)?, *id)));
        let key = (message, open.min().map_or_else(|| self.take_id(), |(_, id)| id));
        let flight = self.arrows.entry(key).or_default();
        match end {
            End::Sender => {
                flight.sent_us = Some(at_us);
                flight.requests = requests;
            }
            End::Receiver => flight.received_us = Some(at_us),
        }
        flight.changed_us = now_us;
        flight.holders += 1;
        self.shares.entry(Some(author)).or_default().ends.push_back((now_us, key));
    }

    fn assign_batch(&mut self, request: Message, seq: Seq, now_us: u64) {
        for (_, flight) in
            self.arrows.range_mut((request, 0)..=(request, u64::MAX)).take(MAX_COPIES)
        {
            if flight.received_us.is_some() && flight.batch.is_none() {
                flight.batch = Some(seq);
                flight.changed_us = now_us;
            }
        }
    }

    /// Adds a mark that the console itself knows to be true.
    pub(super) fn add_own_mark(
        &mut self,
        replica: ReplicaId,
        kind: MarkKind,
        epoch: Epoch,
        text: String,
        now_us: u64,
    ) {
        self.add_mark(None, marks::on_lane(replica, kind, epoch, text, now_us), now_us);
        self.trim(now_us);
    }

    fn add_mark(&mut self, author: Option<ReplicaId>, mark: Annotation, now_us: u64) {
        let mark = Annotation { id: format!("m{}", self.take_id()), ..mark };
        self.shares.entry(author).or_default().marks.push_back((now_us, mark));
    }

    fn take_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    fn trim(&mut self, now_us: u64) {
        for Share { ends, marks, cut_us } in self.shares.values_mut() {
            while pop_excess(marks, cut_us, now_us).is_some() {}
            while let Some(key) = pop_excess(ends, cut_us, now_us) {
                let Some(flight) = self.arrows.get_mut(&key) else { continue };
                flight.holders -= 1;
                if flight.holders == 0 {
                    self.arrows.remove(&key);
                }
            }
        }
    }

    /// The arrows and marks that are new or have changed since a time. The lanes are left empty.
    pub(super) fn changes(&mut self, after_us: u64, now_us: u64) -> Trace {
        self.trim(now_us);
        let after_us = if after_us > now_us { 0 } else { after_us };
        let mut arrows: Vec<Arrow> = self
            .arrows
            .iter()
            .filter(|(_, flight)| flight.changed_us >= after_us)
            .map(|(key, flight)| to_arrow(key, flight))
            .collect();
        arrows.sort_by_key(|arrow| arrow.sent_us.or(arrow.received_us));
        let mut marks: Vec<Annotation> = self
            .shares
            .values()
            .flat_map(|share| &share.marks)
            .filter(|(added_us, _)| *added_us >= after_us)
            .map(|(_, mark)| mark.clone())
            .collect();
        marks.sort_by_key(|mark| mark.at_us);
        let is_cut = self.shares.values().any(|share| share.cut_us >= Some(after_us));
        Trace { now_us, arrows, marks, is_cut, ..Trace::default() }
    }
}

/// Removes the oldest entry if it has expired, or if there are too many.
fn pop_excess<T>(
    entries: &mut VecDeque<(u64, T)>,
    cut_us: &mut Option<u64>,
    now_us: u64,
) -> Option<T> {
    let added_us = entries.front()?.0;
    if entries.len() > MAX_PER_REPLICA {
        *cut_us = Some(added_us).max(*cut_us);
    } else if now_us.saturating_sub(added_us) <= MAX_AGE_US {
        return None;
    }
    entries.pop_front().map(|(_, entry)| entry)
}

fn request(tag: Tag) -> MessageSummary {
    MessageSummary {
        kind: MessageKind::Request,
        view: None,
        seq: None,
        tag: Some(tag),
        requests: None,
    }
}

fn to_arrow((message, id): &ArrowKey, flight: &Flight) -> Arrow {
    let Message { summary, epoch, from, to } = *message;
    let (kind, detail) = match summary.kind {
        MessageKind::Request if from == Counterpart::Clients => (ArrowKind::Request, None),
        MessageKind::Request => (ArrowKind::Request, Some("forwarded")),
        MessageKind::PrePrepare => (ArrowKind::PrePrepare, None),
        MessageKind::Prepare => (ArrowKind::Prepare, None),
        MessageKind::Commit => (ArrowKind::Commit, None),
        MessageKind::Reply => (ArrowKind::Reply, None),
        MessageKind::Checkpoint => (ArrowKind::Checkpoint, None),
        MessageKind::Complaint => (ArrowKind::Complaint, None),
        MessageKind::ViewChange => (ArrowKind::ViewChange, None),
        MessageKind::NewView => (ArrowKind::NewView, None),
        MessageKind::Fetch => (ArrowKind::Fetch, Some("asks for missing data")),
        MessageKind::Batch => (ArrowKind::Fetch, Some("a missing batch")),
        MessageKind::DecidedBatch => (ArrowKind::Fetch, Some("a decided batch")),
        MessageKind::StatePart => (ArrowKind::Fetch, Some("a part of the state")),
    };
    let requests = flight.requests.map(|count| match count {
        1 => "1 request".to_owned(),
        count => format!("{count} requests"),
    });
    Arrow {
        id: format!("a{id}"),
        kind,
        from: lane_id(from),
        to: lane_id(to),
        sent_us: flight.sent_us.map(|sent| sent.min(flight.received_us.unwrap_or(sent))),
        received_us: flight.received_us,
        epoch: epoch.0,
        view: summary.view.map(|view| view.0),
        seq: summary.seq.or(flight.batch).map(|seq| seq.0),
        digest: summary.tag.filter(|_| kind != ArrowKind::Request).map(|tag| hex(&tag)),
        detail: detail.map(str::to_owned).or(requests),
    }
}
