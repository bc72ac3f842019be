//! The event loop's inbox: one bounded queue for each source, served round-robin.
//!
//! When a source's queue is full, only that source waits, because its socket is not read. The
//! work in one step is limited, in total and for each source.
//!
//! A message first reserves its [`InboxSlot`], and fills it when the signature pool has checked it.
//! So the same bounds cover the pool, and its threads never wait for room.

use crate::QueueLimits;
use crate::turns::Turns;
use quorate_core::sync::Mutex;
use quorate_core::types::{ClientId, Principal, ReplicaId, Span};
use quorate_link::Capacity;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::sync::Notify;

/// Maximum work for one source in one step, in CPU time.
const MAX_WORK_PER_SOURCE: Span = Span::milliseconds(2);

/// Maximum work in one step, in CPU time.
const MAX_WORK: Span = Span::milliseconds(16);

/// The source of a message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum MessageSource {
    /// A peer's own messages.
    Peer(ReplicaId),
    /// Requests that a peer relays. They have a queue of their own, apart from the peer's votes.
    Relayed(ReplicaId),
    /// A client's messages.
    Client(ClientId),
    /// The streams of a client's watches. They send nothing, but have a budget of their own for
    /// their pages.
    Streams(ClientId),
}

impl MessageSource {
    /// The budget that pays for a response to a client.
    pub(crate) fn paying_for(client: ClientId, is_page: bool) -> MessageSource {
        if is_page { MessageSource::Streams(client) } else { MessageSource::Client(client) }
    }

    pub(crate) fn is_client(self) -> bool {
        matches!(self, MessageSource::Client(_))
    }

    /// The principal whose connection the messages came from.
    pub(crate) fn principal(self) -> Principal {
        match self {
            MessageSource::Peer(id) | MessageSource::Relayed(id) => Principal::Replica(id),
            MessageSource::Client(id) | MessageSource::Streams(id) => Principal::Client(id),
        }
    }
}

impl From<Principal> for MessageSource {
    fn from(principal: Principal) -> MessageSource {
        match principal {
            Principal::Replica(id) => MessageSource::Peer(id),
            Principal::Client(id) => MessageSource::Client(id),
        }
    }
}

/// The cost of a waiting message.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Weight {
    /// Size of its frame.
    pub(crate) bytes: usize,
    /// CPU time for checking and handling it.
    pub(crate) work: Span,
}

/// The room for one message. It must go back to [`Inbox::fill`].
#[must_use]
pub(crate) struct InboxSlot {
    pub(crate) source: MessageSource,
    pub(crate) weight: Weight,
}

/// The inbox is closed, because the node stops.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Closed;

/// Current length of the queues.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Depth {
    /// Messages of peers.
    pub peers: usize,
    /// Messages of clients.
    pub clients: usize,
    /// Bytes of all messages.
    pub bytes: usize,
}

struct Queue<T> {
    waiting: VecDeque<(T, Weight)>,
    /// The number of reserved slots, filled or not, and their bytes.
    places: usize,
    bytes: usize,
    room: Arc<Notify>,
}

impl<T> Queue<T> {
    fn new() -> Queue<T> {
        Queue { waiting: VecDeque::new(), places: 0, bytes: 0, room: Arc::default() }
    }

    fn has_room(&self, room: Capacity, bytes: usize) -> bool {
        self.places == 0 || (self.places < room.frames && self.bytes + bytes <= room.bytes)
    }
}

struct Queues<T> {
    room: Capacity,
    max_clients_bytes: usize,
    by_source: BTreeMap<MessageSource, Queue<T>>,
    /// The sources with waiting messages.
    turns: Turns,
    urgent: VecDeque<T>,
    depth: Depth,
    clients_bytes: usize,
    clients_room: Arc<Notify>,
    is_closed: bool,
}

/// The inbox of the event loop. See the [module](self).
pub(crate) struct Inbox<T> {
    queues: Mutex<Queues<T>>,
    filled: Notify,
}

impl<T> Inbox<T> {
    pub(crate) fn new(limits: &QueueLimits) -> Inbox<T> {
        let queues = Queues {
            room: limits.inbox,
            max_clients_bytes: limits.inbox_client_bytes,
            by_source: BTreeMap::new(),
            turns: Turns::default(),
            urgent: VecDeque::new(),
            depth: Depth::default(),
            clients_bytes: 0,
            clients_room: Arc::default(),
            is_closed: false,
        };
        Inbox { queues: Mutex::new(queues), filled: Notify::new() }
    }

    /// Adds a message, and waits while the source's queue is full.
    pub(crate) async fn put(
        &self,
        source: MessageSource,
        item: T,
        weight: Weight,
    ) -> Result<(), Closed> {
        let place = self.reserve(source, weight).await?;
        self.fill([(place, Some(item))]);
        Ok(())
    }

    /// Adds a message if its source's queue has room; returns whether it had.
    pub(crate) fn try_put(
        &self,
        source: MessageSource,
        item: T,
        weight: Weight,
    ) -> Result<bool, Closed> {
        let Some(place) = self.try_reserve(source, weight)? else { return Ok(false) };
        self.fill([(place, Some(item))]);
        Ok(true)
    }

    /// Reserves room for a message, and waits while the source's queue is full.
    pub(crate) async fn reserve(
        &self,
        source: MessageSource,
        weight: Weight,
    ) -> Result<InboxSlot, Closed> {
        loop {
            let room = match self.queues.lock().offer(source, weight) {
                Offered::Taken(place) => return Ok(place),
                Offered::Closed => return Err(Closed),
                // We still hold the lock, so no notification can come before this future exists.
                Offered::Full(room) => room.notified_owned(),
            };
            room.await;
        }
    }

    /// Reserves room for a message, unless the source's queue is full.
    pub(crate) fn try_reserve(
        &self,
        source: MessageSource,
        weight: Weight,
    ) -> Result<Option<InboxSlot>, Closed> {
        match self.queues.lock().offer(source, weight) {
            Offered::Taken(place) => Ok(Some(place)),
            Offered::Full(_) => Ok(None),
            Offered::Closed => Err(Closed),
        }
    }

    /// Appends messages to their queues. A slot without a message becomes free.
    pub(crate) fn fill(&self, places: impl IntoIterator<Item = (InboxSlot, Option<T>)>) {
        let mut queues = self.queues.lock();
        let was_empty = queues.is_empty();
        for (place, item) in places {
            match item {
                Some(item) => queues.append(place, item),
                None => queues.free(place),
            }
        }
        drop(queues);
        if was_empty {
            self.wake();
        }
    }

    /// Adds an event of this node itself, ahead of all messages.
    pub(crate) fn put_urgent(&self, item: T) {
        self.queues.lock().urgent.push_back(item);
        self.filled.notify_one();
    }

    /// Adds an event of this node itself, unless the last one that waits says the same.
    pub(crate) fn repeat_urgent(&self, item: T, is_same: impl FnOnce(&T) -> bool) {
        let is_waiting = self.queues.lock().urgent.back().is_some_and(is_same);
        if !is_waiting {
            self.put_urgent(item);
        }
    }

    /// Drops all waiting messages of a source.
    pub(crate) fn discard(&self, source: MessageSource) {
        self.queues.lock().discard(source);
    }

    /// Takes about `max` messages at most. None if the inbox is closed and empty.
    pub(crate) fn take(&self, max: usize) -> Option<Vec<T>> {
        let mut queues = self.queues.lock();
        (!queues.is_closed || !queues.is_empty()).then(|| queues.take(max))
    }

    /// Waits until the inbox has a message or is closed, or until there is other work. Cancel-safe;
    /// only one task may wait.
    pub(crate) async fn wait_for_events(&self, has_other_work: impl Fn() -> bool) {
        while !self.has_waiting() && !self.is_closed() && !has_other_work() {
            self.filled.notified().await;
        }
    }

    /// Makes the waiting task look for work again.
    pub(crate) fn wake(&self) {
        self.filled.notify_one();
    }

    pub(crate) fn sizes(&self) -> Vec<(MessageSource, Vec<usize>)> {
        let sizes =
            |queue: &Queue<T>| queue.waiting.iter().map(|(_, waiting)| waiting.bytes).collect();
        self.queues.lock().by_source.iter().map(|(source, queue)| (*source, sizes(queue))).collect()
    }

    /// Whether any message waits.
    pub(crate) fn has_waiting(&self) -> bool {
        !self.queues.lock().is_empty()
    }

    /// Current length of the queues.
    pub(crate) fn depth(&self) -> Depth {
        self.queues.lock().depth
    }

    fn is_closed(&self) -> bool {
        self.queues.lock().is_closed
    }

    /// Only one task may wait.
    pub(crate) async fn wait_until_closed(&self) {
        while !self.is_closed() {
            self.filled.notified().await;
        }
    }

    /// Closes the inbox: further messages are refused, also those that wait for room.
    pub(crate) fn close(&self) {
        let mut queues = self.queues.lock();
        queues.is_closed = true;
        queues.clients_room.notify_waiters();
        for queue in queues.by_source.values() {
            queue.room.notify_waiters();
        }
        self.filled.notify_one();
    }
}

enum Offered {
    Taken(InboxSlot),
    Full(Arc<Notify>),
    Closed,
}

impl<T> Queues<T> {
    fn is_empty(&self) -> bool {
        self.urgent.is_empty() && self.turns.is_empty()
    }

    fn offer(&mut self, source: MessageSource, weight: Weight) -> Offered {
        let bytes = weight.bytes;
        if self.is_closed {
            return Offered::Closed;
        }
        let is_first = self.clients_bytes == 0;
        if source.is_client() && !is_first && self.clients_bytes + bytes > self.max_clients_bytes {
            return Offered::Full(Arc::clone(&self.clients_room));
        }
        let queue = self.by_source.entry(source).or_insert_with(Queue::new);
        if !queue.has_room(self.room, bytes) {
            return Offered::Full(Arc::clone(&queue.room));
        }
        queue.places += 1;
        queue.bytes += bytes;
        self.depth.bytes += bytes;
        if source.is_client() {
            self.clients_bytes += bytes;
            self.depth.clients += 1;
        } else {
            self.depth.peers += 1;
        }
        Offered::Taken(InboxSlot { source, weight })
    }

    fn append(&mut self, InboxSlot { source, weight }: InboxSlot, item: T) {
        let queue = self.by_source.get_mut(&source).expect("a place keeps its queue");
        if queue.waiting.is_empty() {
            self.turns.push(source);
        }
        queue.waiting.push_back((item, weight));
    }

    fn take(&mut self, max: usize) -> Vec<T> {
        let mut taken: Vec<T> = self.urgent.drain(..).collect();
        let mut step = Taken::default();
        while (self.turns.is_in_round() || (taken.len() < max && step.work < MAX_WORK))
            && let Some(source) = self.turns.pop()
        {
            taken.push(self.take_turn(source, &mut step));
        }
        for source in step.exhausted {
            self.turns.push(source);
        }
        let is_counted = (self.depth, self.clients_bytes) != Default::default();
        assert_eq!(is_counted, !self.by_source.is_empty(), "the counters follow the queues");
        taken
    }

    /// Takes the oldest message of a source. If more wait, the source gets another turn: in the
    /// next step if it has used up its share of this one, else in this step.
    fn take_turn(&mut self, source: MessageSource, step: &mut Taken) -> T {
        let (item, weight) = self.take_oldest(source).expect("a source with a turn has a message");
        let is_exhausted = step.add(source, weight.work);
        if self.by_source.get(&source).is_some_and(|queue| !queue.waiting.is_empty()) {
            if is_exhausted {
                step.exhausted.push(source);
            } else {
                self.turns.push(source);
            }
        }
        item
    }

    fn take_oldest(&mut self, source: MessageSource) -> Option<(T, Weight)> {
        let (item, weight) = self.by_source.get_mut(&source)?.waiting.pop_front()?;
        self.free(InboxSlot { source, weight });
        Some((item, weight))
    }

    /// Frees the room of a message, and removes its queue if that is unused then.
    fn free(&mut self, InboxSlot { source, weight }: InboxSlot) {
        let queue = self.by_source.get_mut(&source).expect("a place keeps its queue");
        queue.places -= 1;
        queue.bytes -= weight.bytes;
        queue.room.notify_waiters();
        if queue.places == 0 {
            self.by_source.remove(&source);
        }
        self.depth.bytes -= weight.bytes;
        if source.is_client() {
            self.clients_bytes -= weight.bytes;
            self.depth.clients -= 1;
            self.clients_room.notify_waiters();
        } else {
            self.depth.peers -= 1;
        }
    }

    fn discard(&mut self, source: MessageSource) {
        while self.take_oldest(source).is_some() {}
        self.turns.remove(source);
    }
}

/// The work taken in one step.
#[derive(Default)]
struct Taken {
    work: Span,
    work_by_source: BTreeMap<MessageSource, Span>,
    /// Sources with waiting messages that have used up their share of the step.
    exhausted: Vec<MessageSource>,
}

impl Taken {
    /// Adds work of a source; returns whether the source has used up its share.
    fn add(&mut self, source: MessageSource, work: Span) -> bool {
        self.work = self.work.plus(work);
        let of_source = self.work_by_source.entry(source).or_default();
        *of_source = of_source.plus(work);
        *of_source >= MAX_WORK_PER_SOURCE
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::Inspection;

    impl<T> Inbox<T> {
        /// `sizes` are those of all messages that have a slot, whether they wait here or in the
        /// pool.
        pub(crate) fn check_invariants(
            &self,
            inspection: &mut Inspection,
            sizes: &[(MessageSource, Vec<usize>)],
        ) {
            fields!(inspection, self => Inbox {
                counted: queues;
                single: filled;
            });
            queues.lock().check_invariants(inspection, sizes);
        }
    }

    impl<T> Queues<T> {
        fn check_invariants(
            &self,
            inspection: &mut Inspection,
            sizes: &[(MessageSource, Vec<usize>)],
        ) {
            fields!(inspection, self => Queues {
                counted: by_source, turns, urgent;
                single: clients_room;
                fixed: room, max_clients_bytes, depth, clients_bytes, is_closed;
            });
            let mut actual = Depth::default();
            let mut of_clients = 0;
            for (source, sizes) in sizes {
                let queue = &by_source[source];
                let bytes = sizes.iter().sum();
                inspection.recounted(
                    "the places in the inbox of a source",
                    queue.places,
                    sizes.len(),
                );
                inspection.recounted("the bytes in the inbox of a source", queue.bytes, bytes);
                let turns = turns.iter().filter(|other| other == source).count();
                inspection.recounted("the turns of a source", turns, queue.waiting.len().min(1));
                actual.bytes += bytes;
                if source.is_client() {
                    actual.clients += sizes.len();
                    of_clients += bytes;
                } else {
                    actual.peers += sizes.len();
                }
            }
            inspection.recounted("the depth of the inbox", *depth, actual);
            inspection.recounted("the clients' bytes in the inbox", *clients_bytes, of_clients);
            inspection.at_most("turns in the inbox", turns.iter().count(), by_source.len());
            // Only this node causes urgent events: one for each checked batch, saved state and
            // closed connection.
            inspection.at_most(
                "urgent events",
                urgent.len(),
                8 * inspection.scale.window * inspection.scale.replicas,
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_MESSAGES: usize = QueueLimits::DEFAULT.inbox.frames;
    const MAX_BYTES: usize = QueueLimits::DEFAULT.inbox.bytes;
    const MAX_CLIENTS_BYTES: usize = QueueLimits::DEFAULT.inbox_client_bytes;
    const PEER: MessageSource = MessageSource::Peer(ReplicaId(1));
    const OTHER_PEER: MessageSource = MessageSource::Peer(ReplicaId(2));

    /// A message of one byte that needs no work.
    const LIGHT: Weight = Weight { bytes: 1, work: Span::ZERO };

    fn bytes(bytes: usize) -> Weight {
        Weight { bytes, work: Span::ZERO }
    }

    fn client(id: u32) -> MessageSource {
        MessageSource::Client(ClientId(id))
    }

    fn fill(inbox: &Inbox<u32>, source: MessageSource, items: impl IntoIterator<Item = u32>) {
        for item in items {
            assert_eq!(inbox.try_put(source, item, LIGHT), Ok(true));
        }
    }

    #[test]
    fn repeated_event_waits_only_once_and_is_never_lost() {
        let inbox = Inbox::new(&QueueLimits::DEFAULT);
        let repeat = |item: u32| inbox.repeat_urgent(item, |last| *last == item);
        [1, 1, 2, 1].into_iter().for_each(repeat);
        assert_eq!(inbox.take(10), Some(vec![1, 2, 1]));
        repeat(1);
        assert_eq!(inbox.take(10), Some(vec![1]));
    }

    #[test]
    fn serves_sources_in_turn_and_limits_clients_in_each_round() {
        let inbox = Inbox::new(&QueueLimits::DEFAULT);
        fill(&inbox, PEER, 100..103);
        fill(&inbox, OTHER_PEER, 200..201);
        for id in 0..20 {
            fill(&inbox, client(id), [id]);
        }
        let round: Vec<u32> = inbox.take(1).expect("open");
        assert_eq!(round, [100, 200, 0, 1, 2, 3, 4, 5, 6, 7]);
        assert_eq!(inbox.take(1).expect("open"), [101, 8, 9, 10, 11, 12, 13, 14, 15]);
        assert_eq!(inbox.depth(), Depth { peers: 1, clients: 4, bytes: 5 });
    }

    /// X6: a source that sends much work cannot keep other messages out of a step.
    #[test]
    fn limits_work_of_one_source_in_each_step() {
        let inbox = Inbox::new(&QueueLimits::DEFAULT);
        let heavy = Weight { bytes: 1, work: MAX_WORK_PER_SOURCE.halved() };
        for item in 0..5 {
            assert_eq!(inbox.try_put(PEER, item, heavy), Ok(true));
            assert_eq!(inbox.try_put(client(1), 10 + item, heavy), Ok(true));
        }
        fill(&inbox, OTHER_PEER, 100..103);
        assert_eq!(inbox.take(100).expect("open"), [0, 100, 10, 1, 101, 11, 102]);
        assert_eq!(inbox.take(100).expect("open"), [2, 12, 3, 13]);
        assert_eq!(inbox.take(100).expect("open"), [4, 14]);
    }

    #[test]
    fn discarding_a_source_frees_its_room_and_lets_it_send_again() {
        let inbox = Inbox::new(&QueueLimits::DEFAULT);
        fill(&inbox, PEER, 0..5);
        fill(&inbox, OTHER_PEER, 10..11);
        inbox.discard(PEER);
        inbox.discard(client(1));
        assert_eq!(inbox.depth(), Depth { peers: 1, clients: 0, bytes: 1 });
        fill(&inbox, PEER, 7..8);
        assert_eq!(inbox.take(100).expect("open"), [10, 7]);
    }

    #[test]
    fn takes_urgent_events_first() {
        let inbox = Inbox::new(&QueueLimits::DEFAULT);
        fill(&inbox, PEER, [1, 2]);
        inbox.put_urgent(0);
        assert_eq!(inbox.take(3).expect("open"), [0, 1, 2]);
    }

    /// X6
    #[test]
    fn full_queue_of_one_source_leaves_room_for_others() {
        let inbox = Inbox::new(&QueueLimits::DEFAULT);
        fill(&inbox, PEER, 0..MAX_MESSAGES as u32);
        assert_eq!(inbox.try_put(PEER, 0, LIGHT), Ok(false));
        assert_eq!(inbox.try_put(MessageSource::Relayed(ReplicaId(1)), 0, LIGHT), Ok(true));
        assert_eq!(inbox.try_put(OTHER_PEER, 0, LIGHT), Ok(true));
    }

    #[test]
    fn limits_bytes_of_one_source_but_accepts_one_larger_message() {
        let inbox = Inbox::new(&QueueLimits::DEFAULT);
        assert_eq!(inbox.try_put(PEER, 0, bytes(MAX_BYTES + 1)), Ok(true));
        assert_eq!(inbox.try_put(PEER, 0, LIGHT), Ok(false));
    }

    /// K6
    #[test]
    fn limits_bytes_of_all_clients_together() {
        let inbox = Inbox::new(&QueueLimits::DEFAULT);
        let max_clients = u32::try_from(MAX_CLIENTS_BYTES / MAX_BYTES).expect("few");
        for id in 0..max_clients {
            assert_eq!(inbox.try_put(client(id), 0, bytes(MAX_BYTES)), Ok(true));
        }
        assert_eq!(inbox.try_put(client(max_clients), 0, LIGHT), Ok(false));
        assert_eq!(inbox.try_put(PEER, 0, LIGHT), Ok(true));
    }

    #[tokio::test]
    async fn waiting_source_continues_when_its_queue_has_room() {
        let inbox = Arc::new(Inbox::new(&QueueLimits::DEFAULT));
        fill(&inbox, PEER, 0..MAX_MESSAGES as u32);
        let blocked = Arc::clone(&inbox);
        let blocked = tokio::spawn(async move { blocked.put(PEER, 7, LIGHT).await });
        tokio::task::yield_now().await;
        assert_eq!(inbox.take(1).expect("open"), [0]);
        assert_eq!(blocked.await.expect("no panic"), Ok(()));
        assert_eq!(inbox.take(MAX_MESSAGES).expect("open").last(), Some(&7));
    }

    #[tokio::test]
    async fn closing_refuses_new_and_waiting_messages() {
        let inbox = Arc::new(Inbox::new(&QueueLimits::DEFAULT));
        fill(&inbox, PEER, 0..MAX_MESSAGES as u32);
        let blocked = Arc::clone(&inbox);
        let blocked = tokio::spawn(async move { blocked.put(PEER, 7, LIGHT).await });
        tokio::task::yield_now().await;
        inbox.close();
        assert_eq!(blocked.await.expect("no panic"), Err(Closed));
        assert_eq!(inbox.try_put(OTHER_PEER, 0, LIGHT), Err(Closed));
    }
}
