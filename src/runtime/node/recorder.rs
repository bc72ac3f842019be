//! Records the node's protocol steps for the console, but only while a client asks for them.

use super::causes::describe_view_change;
use super::clock::Clock;
use quorate_core::sync::Mutex;
use quorate_core::types::{Digest, Epoch, Instant, Seq, Span, View};
use quorate_message::{
    Batch, BatchItem, PeerMessage, Request, Signed, ToClient, VerifiedClientMessage,
    VerifiedPeerMessage,
};
use quorate_net::trace::{
    Counterpart, MAX_EVENTS, MessageKind, MessageSummary, Reason, Tag, TraceEvent, TraceReport,
    TraceStep,
};
use quorate_replica::{Input, Notice, Outgoing, Record, To};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

/// How long the node records after a query.
const RECORDING_TIME: Span = Span::seconds(10);

/// Maximum requests that are recorded for one batch, so that they do not displace the votes.
const MAX_REQUESTS: usize = 16;

/// The number of the first event that a connection has not fetched; none before its first query.
#[derive(Clone, Copy, Default)]
pub(super) struct Cursor(Option<u64>);

pub(super) struct Recorder {
    clock: Clock,
    /// Spares the event loop the lock and the clock while nobody asks.
    is_recording: AtomicBool,
    ring: Mutex<Ring>,
}

#[derive(Default)]
struct Ring {
    /// The latest [`MAX_EVENTS`] events.
    events: VecDeque<TraceEvent>,
    /// The number of the next event.
    next: u64,
    records_until: Option<Instant>,
    /// Requests since the last executed batch or query.
    requests: usize,
    /// The batch of the last reply. One reply stands for all replies of a batch.
    replied: Option<Seq>,
}

impl Ring {
    fn push(&mut self, event: TraceEvent) {
        match event.step {
            TraceStep::Received(Counterpart::Clients, _) if self.requests >= MAX_REQUESTS => return,
            TraceStep::Received(Counterpart::Clients, _) => self.requests += 1,
            TraceStep::Sent(Counterpart::Clients, reply) if reply.seq == self.replied => return,
            TraceStep::Sent(Counterpart::Clients, reply) => self.replied = reply.seq,
            TraceStep::Executed(_) => self.requests = 0,
            _ => {}
        }
        if self.events.len() >= MAX_EVENTS {
            self.events.pop_front();
        }
        self.events.push_back(event);
        self.next += 1;
    }
}

impl Recorder {
    pub(super) fn new(clock: Clock) -> Recorder {
        Recorder { clock, is_recording: AtomicBool::new(false), ring: Mutex::default() }
    }

    /// Returns the events after the cursor and advances it. Starts or prolongs the recording.
    pub(super) fn report(&self, cursor: &mut Cursor) -> TraceReport {
        let mut ring = self.ring.lock();
        let now = self.clock.now().instant;
        ring.records_until = Some(now.plus(RECORDING_TIME));
        ring.requests = 0;
        self.is_recording.store(true, Ordering::Relaxed);
        let new = cursor.0.replace(ring.next).map_or(0, |first| ring.next - first);
        let known = ring.events.len().checked_sub(usize::try_from(new).unwrap_or(usize::MAX));
        let events = ring.events.iter().skip(known.unwrap_or(0)).cloned().collect();
        TraceReport { now, events, is_cut: known.is_none() }
    }

    fn record<I: IntoIterator<Item = TraceStep>>(&self, epoch: Epoch, steps: impl FnOnce() -> I) {
        if !self.is_recording.load(Ordering::Relaxed) {
            return;
        }
        let mut ring = self.ring.lock();
        let at = self.clock.now().instant;
        if ring.records_until.is_none_or(|until| until < at) {
            self.is_recording.store(false, Ordering::Relaxed);
            ring.events = VecDeque::new();
            return;
        }
        for step in steps() {
            ring.push(TraceEvent { at, epoch, step });
        }
    }

    pub(super) fn on_input(&self, current: Epoch, input: &Input) {
        match input {
            Input::Peer { from, epoch, message } => self.record(*epoch, || {
                let from = Counterpart::Replica(*from);
                summarise_received(message).map(|summary| TraceStep::Received(from, summary))
            }),
            Input::Client { message: VerifiedClientMessage::Request(signed), .. } => {
                self.record(current, || {
                    [TraceStep::Received(Counterpart::Clients, request(signed))]
                });
            }
            _ => {}
        }
    }

    /// Notes a message as it leaves, after the interceptor.
    pub(super) fn on_send(&self, current: Epoch, outgoing: &Outgoing) {
        match outgoing {
            Outgoing::Peer(to, epoch, message) => self.record(*epoch, || {
                let sent = summarise_sent(message).map(|summary| match to {
                    To::Everyone => TraceStep::Broadcast(summary),
                    To::Peer(to) => TraceStep::Sent(Counterpart::Replica(*to), summary),
                });
                sent.into_iter().chain(batched_requests(message))
            }),
            Outgoing::Client(_, ToClient::Reply(reply)) => self.record(current, || {
                let reply = summary(MessageKind::Reply, Some(reply.view), Some(reply.seq));
                [TraceStep::Sent(Counterpart::Clients, reply)]
            }),
            Outgoing::Client(..) | Outgoing::Reserved(..) => {}
        }
    }

    pub(super) fn on_effects(&self, current: Epoch, records: &[Record], notices: &[Notice]) {
        let prepared = |record: &Record| match record {
            Record::Prepared(votes, _) => Some(TraceStep::Prepared(votes.view(), votes.seq())),
            _ => None,
        };
        self.record(current, || {
            records.iter().filter_map(prepared).chain(notices.iter().filter_map(step_of))
        });
    }
}

fn step_of(notice: &Notice) -> Option<TraceStep> {
    Some(match notice {
        Notice::Decided(seq, _, view) => TraceStep::Decided(*view, *seq),
        Notice::Executed(seq, _) => TraceStep::Executed(*seq),
        Notice::Stable(seq, _) => TraceStep::Stable(*seq),
        Notice::Complains { wanted, why, .. } => {
            TraceStep::Complains(*wanted, Reason::new(describe_view_change(*why).1))
        }
        Notice::Entered(view) => TraceStep::EnteredView(*view),
        Notice::BeganEpoch(_, seq) => TraceStep::BeganEpoch(*seq),
        Notice::Evidence(evidence) => TraceStep::Evidence(evidence.accused()),
        Notice::TransferBegan(seq) => TraceStep::TransferBegan(*seq),
        Notice::TransferDone(seq) => TraceStep::TransferDone(*seq),
        _ => return None,
    })
}

fn summary(kind: MessageKind, view: Option<View>, seq: Option<Seq>) -> MessageSummary {
    MessageSummary { kind, view, seq, tag: None, requests: None }
}

fn vote(kind: MessageKind, view: Option<View>, seq: Seq, digest: Digest) -> MessageSummary {
    MessageSummary { tag: digest.0.first_chunk().copied(), ..summary(kind, view, Some(seq)) }
}

fn tag_of(request: &Signed<Request>) -> Option<Tag> {
    request.signature.0.first_chunk().copied()
}

fn request(signed: &Signed<Request>) -> MessageSummary {
    MessageSummary { tag: tag_of(signed), ..summary(MessageKind::Request, None, None) }
}

/// Summarises a sent or a received message. Both ends must give the same summary.
macro_rules! summarise {
    ($type:ident, $message:expr) => {{
        use MessageKind as Kind;
        match $message {
            $type::Relay(signed) => Some(request(signed)),
            $type::Propose(signed, _) => Some(vote(
                Kind::PrePrepare,
                Some(signed.body.view),
                signed.body.seq,
                signed.body.digest,
            )),
            $type::Prepare(signed) => Some(vote(
                Kind::Prepare,
                Some(signed.body.view),
                signed.body.seq,
                signed.body.digest,
            )),
            $type::Commit(signed) => Some(vote(
                Kind::Commit,
                Some(signed.body.view),
                signed.body.seq,
                signed.body.digest,
            )),
            $type::Checkpoint(signed) => {
                Some(vote(Kind::Checkpoint, None, signed.body.seq, signed.body.digest))
            }
            $type::Complaint(view) => Some(summary(Kind::Complaint, Some(*view), None)),
            $type::ViewChange(signed) => {
                Some(summary(Kind::ViewChange, Some(signed.body.view), None))
            }
            $type::NewView(signed) => Some(summary(Kind::NewView, Some(signed.body.view), None)),
            $type::Fetch(_) => Some(summary(Kind::Fetch, None, None)),
            $type::Batch(_) => Some(summary(Kind::Batch, None, None)),
            $type::Decided(votes, _) => Some(summary(Kind::DecidedBatch, None, Some(votes.seq()))),
            $type::Part(seq, ..) => Some(summary(Kind::StatePart, None, Some(*seq))),
            _ => None,
        }
    }};
}

fn summarise_received(message: &VerifiedPeerMessage) -> Option<MessageSummary> {
    summarise!(VerifiedPeerMessage, message)
}

fn summarise_sent(message: &PeerMessage) -> Option<MessageSummary> {
    let requests = match message {
        PeerMessage::Propose(_, batch) => u32::try_from(requests_in(batch).count()).ok(),
        _ => None,
    };
    summarise!(PeerMessage, message).map(|summary| MessageSummary { requests, ..summary })
}

fn requests_in(batch: &Option<Batch>) -> impl Iterator<Item = &Signed<Request>> {
    batch.iter().flat_map(Batch::items).filter_map(|item| match item {
        BatchItem::Request(request) => Some(request),
        BatchItem::NextKey(_) | BatchItem::TimerReport(_) => None,
    })
}

fn batched_requests(message: &PeerMessage) -> Vec<TraceStep> {
    let PeerMessage::Propose(proposal, batch) = message else { return Vec::new() };
    let tags = requests_in(batch).take(MAX_REQUESTS).filter_map(tag_of);
    tags.map(|tag| TraceStep::Batched(tag, proposal.body.seq)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn execute(recorder: &Recorder, count: usize) {
        let notices = vec![Notice::Executed(Seq(1), Digest::default()); count];
        recorder.on_effects(Epoch::FIRST, &[], &notices);
    }

    #[test]
    fn records_only_while_a_client_asks() {
        let recorder = Recorder::new(Clock::start());
        let mut cursor = Cursor::default();
        execute(&recorder, 1);
        assert_eq!(recorder.ring.lock().next, 0);
        recorder.report(&mut cursor);
        execute(&recorder, 2);
        assert_eq!(recorder.report(&mut cursor).events.len(), 2);
        assert_eq!(recorder.report(&mut cursor).events.len(), 0);
        recorder.ring.lock().records_until = None;
        execute(&recorder, 1);
        assert_eq!(recorder.ring.lock().events.capacity(), 0);
    }

    #[test]
    fn slow_client_learns_that_it_missed_events() {
        let recorder = Recorder::new(Clock::start());
        let mut cursor = Cursor::default();
        recorder.report(&mut cursor);
        execute(&recorder, MAX_EVENTS + 1);
        let report = recorder.report(&mut cursor);
        assert_eq!((report.events.len(), report.is_cut), (MAX_EVENTS, true));
    }
}
