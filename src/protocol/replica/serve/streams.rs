//! The streams of watches (RD-8, RD-12, RD-13).
//!
//! For each stream, the replica keeps only a position in the history and a **credit**: the bytes
//! that it may still send. The stream's **pages** of events come from the history in the state, so
//! a slow client costs no memory. The client opens a stream with a **credit message**, and sends
//! further credit messages to say how far it has got and how many more bytes it will take. Both
//! sides count the bytes since the stream began, as TCP does, so a duplicate credit message gives
//! no extra credit.
//!
//! The event loop makes cheap pages itself. Expensive pages are **deferred** to a worker thread,
//! and the replica does not learn where they end. So a deferred page uses up all credit, and the
//! stream pauses until the client's next credit message names the new position.
//!
//! Pages are not paid from the budget for the client's requests. Otherwise watches that catch up
//! would use it up, and the client's lease renewals would wait until it has lost its locks.
//! Instead, the event loop gives the pages of each client a small share of its time, and the worker
//! has a budget for the rest.

use super::reads::{PLAIN_READ, Reads, WORK_PER_STEP};
use super::watches::{WatchId, Watches};
use crate::Effects;
use crate::core::Core;
use crate::deferred::DeferredAnswer;
use quorate_core::types::{ClientId, ClientProcess, Instant, RateLimit, RequestNumber, Span};
use quorate_core::wire::{self, Blob, List};
use quorate_message::stream::{
    MAX_CREDIT, Page, STREAM_LIFETIME, StreamId, StreamedEvent, WatchCredit,
};
use quorate_message::{DropReason, ToClient};
use quorate_state::KeyRange;
use quorate_state::stream::{Position, Topic, TopicChanges};
use quorate_state::work::Work;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum streams, and bytes of their topics, of one client.
const LIMIT_EACH: Usage = Usage { streams: 1_024, bytes: 2 << 20 };

/// Maximum streams, and bytes of their topics, of all clients together.
const LIMIT: Usage = Usage { streams: 1 << 14, bytes: 32 << 20 };

/// A page of watch events that takes more work to compute than this is left to the worker thread.
const MAX_INLINE_WORK: Work = Work(WORK_PER_STEP.0 / 2);

/// For any one client, the event loop spends at most one sixteenth of its time on computing pages
/// of watch events. Further pages are left to the worker thread.
const INLINE_SHARE: u64 = 16;

/// The burst that the rate limit of `INLINE_SHARE` allows each client.
const INLINE_RESERVE: Span = Span::milliseconds(250);

/// A stream's credit is the number of bytes that the client allows us to send. Searching for events
/// also uses up credit, at one byte for this much work. This bounds the CPU time that a stream can
/// take before the client must grant more credit.
const WORK_PER_CREDIT: u64 = 8;

/// The rate limit for a client's pages of watch events, as the minimum average time between two of
/// them. A page that directly answers the client's credit message is exempt. No events are lost by
/// this limit: a delayed page just carries more of them.
const PAGE_INTERVAL: Span = Span::microseconds(250);

/// The send times of rate-limited pages are rounded up to a multiple of this interval, so that many
/// of them leave together.
const DELAY_STEP: Span = Span::milliseconds(5);

type StreamKey = (ClientProcess, RequestNumber);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Usage {
    streams: usize,
    bytes: usize,
}

impl Usage {
    fn has_room(self, bytes: usize, limit: Usage) -> bool {
        self.streams < limit.streams && self.bytes + bytes <= limit.bytes
    }
}

/// The rate limits on one client's watch streams: one for the number of pages of events, and one
/// for the work that the event loop spends on making them.
#[derive(Default)]
struct Rates {
    pages: RateLimit,
    /// Limits the work of making pages. Only the work above `PLAIN_READ` counts for each page,
    /// because the limit in `pages` already bounds the rest.
    inline_work: RateLimit,
}

struct Stream {
    id: StreamId,
    topic: Topic,
    /// The position in the history at which the next page of events begins.
    position: Position,
    /// How much flow-control credit, in bytes, all pages so far have used.
    spent: u64,
    /// The value of `spent` at which the stream runs out of credit.
    limit: u64,
    /// Whether the client has chosen this replica to send large events in full. Otherwise we send
    /// only their digests, because the client gets the full events from other replicas (RD-13).
    is_carrier: bool,
    /// When the client's last credit message arrived; none if the client has cancelled the stream.
    granted: Option<Instant>,
    /// Whether we have yet to answer the client's last credit message. Each credit message is
    /// answered with a page, even if that page is empty.
    owes_page: bool,
    /// Whether a page that we left to the worker thread may still be on its way to the client.
    /// Later pages must not overtake it.
    is_deferred: bool,
    /// When the stream may send its next page, if the client's rate limit has delayed that page.
    turn: Option<Instant>,
    /// The id of this stream in `Streams::index`.
    entry: WatchId,
}

/// The streams of all clients.
#[derive(Default)]
pub(super) struct Streams {
    all: BTreeMap<StreamKey, Stream>,
    /// Finds the streams that wait for a changed key. Each stream has one entry, which lists no
    /// keys while the stream is not allowed to send more bytes.
    ///
    /// The entry also has the timestamp of the client's last credit message. We use that to find
    /// the streams that have expired because their client sends no more credit messages.
    pub(super) index: Watches<StreamKey>,
    usage: BTreeMap<ClientId, Usage>,
    total: Usage,
    /// The rate limits of the clients that have streams.
    rates: BTreeMap<ClientId, Rates>,
    /// The streams whose next page is delayed by the rate limit, each with the time at which it may
    /// be sent.
    delayed: BTreeSet<(Instant, StreamKey)>,
}

impl Streams {
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// Returns the earliest time at which a delayed stream may send its page.
    pub(super) fn next_turn(&self) -> Option<Instant> {
        self.delayed.first().map(|(turn, _)| *turn)
    }

    fn wake_delayed(&mut self, now: Instant) {
        while self.next_turn().is_some_and(|turn| turn <= now)
            && let Some((_, key)) = self.delayed.pop_first()
        {
            self.index.wake_watch(self.all[&key].entry);
        }
    }

    /// Whether a woken stream may send a page now. If not, it is woken again when it may.
    ///
    /// Pages of events are rate-limited, because one write can wake all streams of a client. The
    /// exception is the page that answers a credit message, because the credit message was already
    /// charged to the client's budget for messages (LI-2).
    fn take_turn(&mut self, key: StreamKey, stream: &mut Stream, now: Instant) -> bool {
        if stream.turn.is_none() && !stream.owes_page {
            let rate = &mut self.rates.entry(key.0.client).or_default().pages;
            rate.charge(now, PAGE_INTERVAL);
            let wait = rate.excess(now, PAGE_INTERVAL.times(LIMIT_EACH.streams as u64));
            if wait > Span::ZERO {
                let turn = Instant(now.plus(wait).0.next_multiple_of(DELAY_STEP.0));
                stream.turn = Some(turn);
                self.delayed.insert((turn, key));
            }
        }
        stream.turn.take_if(|turn| *turn <= now);
        stream.turn.is_none() || stream.owes_page
    }

    /// Whether the event loop may try to make another page for this client.
    fn may_work_inline(&self, client: ClientId, now: Instant) -> bool {
        let rates = self.rates.get(&client);
        rates.is_none_or(|rates| rates.inline_work.excess(now, INLINE_RESERVE) == Span::ZERO)
    }

    fn charge_inline_work(&mut self, client: ClientId, work: Work, now: Instant) {
        let cost = work.minus(PLAIN_READ).time().times(INLINE_SHARE);
        self.rates.entry(client).or_default().inline_work.charge(now, cost);
    }

    fn grant(
        &mut self,
        from: ClientProcess,
        grant: WatchCredit,
        now: Instant,
    ) -> Result<(), DropReason> {
        let WatchCredit { stream: id, topic, from: position, spent, credit, is_carrier } = grant;
        let key = (from, id.watch);
        if !self.all.contains_key(&key) {
            self.reserve(from.client, &topic)?;
        }
        let stream = self.all.entry(key).or_insert_with(|| Stream {
            id,
            topic,
            position,
            spent,
            limit: spent,
            is_carrier,
            granted: None,
            owes_page: false,
            is_deferred: false,
            turn: None,
            entry: self.index.add(key, now, Vec::new()),
        });

        // A stream's position only moves forward. To get lost pages again, the client restarts the
        // stream with a higher `restarts` counter. We then ignore credit messages that still have
        // the old counter.
        if id.restarts < stream.id.restarts {
            return Err(DropReason::Duplicate);
        }
        if id.restarts > stream.id.restarts {
            stream.id = id;
            stream.position = position;
            stream.spent = spent;
            stream.limit = spent;
        }

        // Both sides count the bytes of flow-control credit that the pages have used. Our count,
        // `stream.spent`, includes any page that we have left to the worker thread. Once the
        // client's count has caught up with ours, the client must have received that page, so later
        // pages can no longer overtake it.
        stream.is_deferred &= spent < stream.spent;

        // The client may be ahead of this stream, because other replicas have sent it the events
        // already. Then we skip those events.
        stream.position = stream.position.max(position);
        stream.spent = stream.spent.max(spent);
        stream.limit = stream.limit.max(spent.saturating_add(credit.min(MAX_CREDIT)));
        stream.is_carrier = is_carrier;
        stream.granted = Some(now);
        stream.owes_page = true;
        self.index.wake_watch(stream.entry);
        Ok(())
    }

    fn cancel(&mut self, key: StreamKey) {
        if let Some(stream) = self.all.get_mut(&key) {
            stream.granted = None;
            self.index.wake_watch(stream.entry);
        }
    }

    fn reserve(&mut self, client: ClientId, topic: &Topic) -> Result<(), DropReason> {
        let bytes = wire::size(topic);
        let own = self.usage.get(&client).copied().unwrap_or_default();
        if !own.has_room(bytes, LIMIT_EACH) || !self.total.has_room(bytes, LIMIT) {
            return Err(DropReason::NotReady);
        }
        for usage in [self.usage.entry(client).or_default(), &mut self.total] {
            *usage = Usage { streams: usage.streams + 1, bytes: usage.bytes + bytes };
        }
        Ok(())
    }

    fn release(&mut self, client: ClientId, topic: &Topic) {
        let bytes = wire::size(topic);
        for usage in [self.usage.entry(client).or_default(), &mut self.total] {
            *usage = Usage { streams: usage.streams - 1, bytes: usage.bytes - bytes };
        }
        if self.usage[&client] == Usage::default() {
            self.usage.remove(&client);
            self.rates.remove(&client);
        }
    }

    /// Takes out the next stream to examine, with the time at which its client last granted it
    /// credit. Forgets the streams that were cancelled, or have expired for lack of such credit
    /// messages.
    fn take_woken(&mut self, now: Instant) -> Option<(StreamKey, Stream, Instant)> {
        loop {
            let key = self.index.take_woken()?;
            let stream = self.all.remove(&key).expect("the index has only known streams");
            match stream.granted.filter(|granted| now.since(*granted) < STREAM_LIFETIME) {
                Some(granted) => return Some((key, stream, granted)),
                None => {
                    if let Some(turn) = stream.turn {
                        _ = self.delayed.remove(&(turn, key));
                    }
                    self.release(key.0.client, &stream.topic);
                }
            }
        }
    }

    /// Puts a stream back after it was examined. It sleeps until a key in one of the `awaited`
    /// ranges changes. If `awaited` is `None`, it has more to send, and is woken again at once.
    fn put_back(&mut self, key: StreamKey, stream: Stream, granted: Instant, awaited: Awaited) {
        let has_more = awaited.is_none();
        let entry = self.index.add(key, granted, awaited.unwrap_or_default());
        if has_more {
            self.index.wake_watch(entry);
        }
        self.all.insert(key, Stream { entry, ..stream });
    }
}

/// See [`TopicChanges::awaited`].
type Awaited = Option<Vec<KeyRange>>;

/// An empty list of key ranges, for a stream that no change of the data should wake, for example
/// because the client must first allow it to send more bytes.
const AWAITS_GRANT: Awaited = Some(Vec::new());

impl Reads {
    pub(crate) fn on_credit(
        &mut self,
        from: ClientProcess,
        grant: WatchCredit,
        core: &Core,
        out: &mut Effects,
    ) -> Result<(), DropReason> {
        let stream = grant.stream;
        let spent = grant.spent;
        let position = grant.from;
        let result = self.streams.grant(from, grant, core.now);
        if result == Err(DropReason::NotReady) {
            // We have no room for another stream, so we refuse it. If enough replicas refuse, the
            // client fetches the events with requests that go through consensus instead (RD-8).
            let epoch = core.epoch.number();
            let events = List::default();
            let through = position.through;
            let page =
                Page { stream, epoch, spent, from: position, events, through, is_refused: true };
            out.reply(from, ToClient::Page(page));
        }
        result
    }

    pub(crate) fn on_cancel_watch(&mut self, from: ClientProcess, watch: RequestNumber) {
        self.streams.cancel((from, watch));
    }

    /// Sends pages of events for the watch streams that were woken, up to a limit of work for one
    /// step of the event loop. The replica must be able to answer reads.
    pub(super) fn send_pages(&mut self, core: &Core, out: &mut Effects) {
        let now = core.now;
        let mut spent = Work(0);
        self.streams.index.wake_oldest(|granted| now.since(granted) >= STREAM_LIFETIME);
        self.streams.wake_delayed(now);
        while spent < WORK_PER_STEP
            && let Some((key @ (to, _), mut stream, granted)) = self.streams.take_woken(now)
        {
            if !self.streams.take_turn(key, &mut stream, now) {
                self.streams.put_back(key, stream, granted, AWAITS_GRANT);
                continue;
            }
            let (awaited, work) = self.send_page(to, &mut stream, core, out);
            self.streams.charge_inline_work(to.client, work, now);
            spent = spent.plus(work.max(PLAIN_READ));
            self.streams.put_back(key, stream, granted, awaited);
        }
    }

    /// Sends a stream's next page of events, or leaves that page to the worker thread. Returns the
    /// key ranges whose changes should wake the stream again, and the work done here.
    fn send_page(
        &mut self,
        to: ClientProcess,
        stream: &mut Stream,
        core: &Core,
        out: &mut Effects,
    ) -> (Awaited, Work) {
        let owes_page = std::mem::take(&mut stream.owes_page);
        let Stream { id, position: from, spent, is_carrier, .. } = *stream;
        let epoch = core.epoch.number();
        let events = List::default();
        let through = from.through;
        let empty = Page { stream: id, epoch, spent, from, events, through, is_refused: false };
        let max_bytes = stream.limit.saturating_sub(spent).min(core.epoch.parameters.result_bytes);
        if max_bytes == 0 {
            // The client's flow control allows us to send no more events. We still answer each of
            // its credit messages with an empty page, whose position shows the client whether it
            // has missed a page. If a page from the worker thread may be on its way, the empty page
            // must go through the worker, too. Otherwise it could arrive first, and the client
            // would think the earlier page lost.
            if owes_page && stream.is_deferred {
                out.defer_answer(DeferredAnswer::page(to, move || (Work(0), empty)));
            } else if owes_page {
                out.reply(to, ToClient::Page(empty));
            }
            return (AWAITS_GRANT, Work(0));
        }
        let reader = core.executor.state().reader();
        let read = move |topic: &Topic, cap| reader.changes(cap, to.client, topic, from, max_bytes);
        let may_work_inline = self.streams.may_work_inline(to.client, core.now);
        let inline = if may_work_inline { read(&stream.topic, MAX_INLINE_WORK) } else { None };
        let Some((changes, work)) = inline else {
            // We leave this page to the worker thread, and will not learn at which event it ends,
            // so we cannot continue after it. We therefore count all of the stream's flow-control
            // credit as spent. That pauses the stream until the client's next credit message,
            // which also tells us the new position.
            stream.spent = spent.saturating_add(MAX_CREDIT);
            stream.is_deferred = true;
            let topic = stream.topic.clone();
            let empty = Page { spent: stream.spent, ..empty };
            // Computing a page may require scanning all the changes that one operation has made. So
            // we allow it as much work as the largest operation, or the stream might never get past
            // such an operation.
            let cap = Work::of_time(core.epoch.parameters.operation_work);
            out.defer_answer(DeferredAnswer::page(to, move || {
                let (changes, work) = read(&topic, cap).unwrap_or((None, cap));
                (work, fill_page(empty, changes.as_ref(), is_carrier))
            }));
            return (AWAITS_GRANT, if may_work_inline { MAX_INLINE_WORK } else { Work(0) });
        };
        let mut page = fill_page(empty, changes.as_ref(), is_carrier);
        // An empty page that only answers the client's credit message uses none of the granted
        // bytes. Otherwise the client would send another credit message to replace those bytes, we
        // would answer that one, too, and the exchange would never end.
        if !owes_page || !page.events.is_empty() {
            page.spent = spent.saturating_add(page.cost().max(work.0 / WORK_PER_CREDIT));
        }
        stream.spent = page.spent;
        out.reply(to, ToClient::Page(page));
        let Some(changes) = changes else { return (AWAITS_GRANT, work) };
        stream.position =
            from.after_page(changes.events.iter().map(|event| event.0), changes.through);
        (changes.awaited, work)
    }
}

/// Adds the events of `changes` to an empty page. If `changes` is `None`, because the query was
/// refused, marks the page as a refusal.
fn fill_page(empty: Page, changes: Option<&TopicChanges>, is_carrier: bool) -> Page {
    let Some(TopicChanges { events, through, .. }) = changes else {
        return Page { is_refused: true, ..empty };
    };
    let streamed = |event: &Blob| {
        if is_carrier { StreamedEvent::Full(event.clone()) } else { StreamedEvent::abridged(event) }
    };
    let events = events.iter().map(|(revision, event)| (*revision, streamed(event))).collect();
    Page { events, through: *through, ..empty }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Streams {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Streams {
                counted: all, usage, rates, delayed;
                nested: index;
                fixed: total;
            });
            let mut actual = BTreeMap::<ClientId, Usage>::new();
            for ((process, _), stream) in all {
                let used = actual.entry(process.client).or_default();
                used.streams += 1;
                used.bytes += wire::size(&stream.topic);
                inspection.at_most("streams of a client", used.streams, LIMIT_EACH.streams);
                inspection.at_most("bytes of a client's topics", used.bytes, LIMIT_EACH.bytes);
            }
            inspection.at_most("streams", all.len(), LIMIT.streams);
            inspection.holds("the usage of each client is that of its streams", *usage == actual);
            inspection.recounted("the number of streams", total.streams, all.len());
            inspection.recounted(
                "the bytes of topics",
                total.bytes,
                actual.values().map(|used| used.bytes).sum(),
            );
            inspection.recounted("the streams in the index", index.len(), all.len());
            let have_streams = rates.keys().all(|client| actual.contains_key(client));
            inspection.holds("only clients with streams have a rate", have_streams);
            let has_turn = |(turn, key): &(Instant, StreamKey)| {
                all.get(key).is_some_and(|stream| stream.turn == Some(*turn))
            };
            inspection
                .holds("each delayed stream waits for that turn", delayed.iter().all(has_turn));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(watch: u64, key_bytes: usize) -> WatchCredit {
        let keys = KeyRange { from: vec![0; key_bytes].into(), until: None };
        WatchCredit {
            stream: StreamId { watch: RequestNumber(watch), restarts: 0 },
            topic: Topic { keys, previous: List::default(), reports_revisions: false },
            from: Position::after(1),
            spent: 0,
            credit: MAX_CREDIT,
            is_carrier: false,
        }
    }

    /// Starts streams of a client until one finds no room. Returns how many did.
    fn fill(streams: &mut Streams, client: u32, key_bytes: usize) -> usize {
        let from = ClientProcess { client: ClientId(client), process: Default::default() };
        let mut start = |watch| streams.grant(from, grant(watch, key_bytes), Instant(0)).is_ok();
        (0..2 * LIMIT.streams as u64).take_while(|watch| start(*watch)).count()
    }

    /// LI-1
    #[test]
    fn streams_are_bounded_and_freed_when_they_expire() {
        for (key_bytes, each, total) in [(1, LIMIT_EACH.streams, LIMIT.streams), (1_000_000, 2, 33)]
        {
            let mut streams = Streams::default();
            assert_eq!(fill(&mut streams, 0, key_bytes), each);
            for client in 1..40 {
                _ = fill(&mut streams, client, key_bytes);
            }
            assert_eq!(streams.len(), total);
            assert!(streams.take_woken(Instant(0).plus(STREAM_LIFETIME)).is_none());
            assert!(streams.all.is_empty() && streams.usage.is_empty());
            assert!(streams.total == Usage::default());
        }
    }
}
