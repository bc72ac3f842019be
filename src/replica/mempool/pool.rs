//! The requests that this replica knows and has not executed.
//!
//! The primary picks batches from the pool, one requester after another (NC-3). A backup
//! watches the pool to see that the primary orders them (VC-2). A place in the pool belongs to
//! the client and the request's number, not to its content (CL-6).
//!
//! Bounds: numbers of a client can reach up to four times its window above its acknowledged
//! number, because this replica may be behind. So the pool holds at most `4 * client_window`
//! requests of a client. It takes no more of them once they have the bytes of a few batches.
//! Requests that find no place are dropped, and the client repeats them.

use quorate_core::types::{ClientId, Digest, Instant, ReplicaId, RequestNumber, Span};
use quorate_core::wire;
use quorate_message::batch::ItemKey;
use quorate_message::{Item, Request};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};

/// Maximum announcements and timer reports that wait for one replica.
const MAX_ITEMS_OF_REPLICA: usize = 4;

/// Above this pool size in bytes, each client may queue only one request.
const MAX_BYTES: usize = 1 << 30;

/// Maximum bytes of large items forwarded to the primary at once; one larger item is
/// allowed. Every backup forwards them, and the primary has most of them from the clients.
const MAX_BYTES_FORWARDED: usize = 1 << 20;

/// Maximum small items forwarded again at once, besides the oldest of each requester. The primary
/// accepts about as many in one `status_interval` (LI-2).
const MAX_FURTHER_FORWARDED: usize = 512;

/// Minimum bytes of a large item. Smaller ones are forwarded without a limit.
const MIN_LARGE_BYTES: usize = 4 << 10;

/// The replica or client that sent an item. The primary serves requesters in turn.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Requester {
    /// A replica that announces a voting key. Queued apart from timer reports, so that ordering those
    /// cannot mask a censored key.
    NextKey(ReplicaId),
    /// A replica that reports timers.
    TimerReport(ReplicaId),
    /// A client.
    Client(ClientId),
}

/// The place of an item in its requester's queue: the first number of a request, or the start of a
/// digest. A place does not identify an item; its [`ItemKey`] does.
type Number = u64;

/// Counts the items that arrived at this replica. Each requester is served in this order, so
/// that none of its items waits forever.
type Arrival = u64;

pub(super) fn requester_of(key: ItemKey) -> (Requester, Number) {
    let place = |digest: Digest| u64::from_le_bytes(std::array::from_fn(|at| digest.0[at]));
    match key {
        ItemKey::Request(client, RequestNumber(number), _) => (Requester::Client(client), number),
        ItemKey::NextKey(replica, digest) => (Requester::NextKey(replica), place(digest)),
        ItemKey::TimerReport(replica, digest) => (Requester::TimerReport(replica), place(digest)),
    }
}

/// A request or announcement that waits for its execution.
#[derive(Clone, Debug)]
pub struct PendingItem {
    /// The request or announcement.
    pub item: Item,
    /// When it arrived at this replica, or this view began.
    pub since: Instant,
    proposed: bool,
    /// When the request last got a higher acknowledgement.
    renewed: Instant,
    arrival: Arrival,
    /// When the item was last forwarded to the primary.
    forwarded: Instant,
    /// The pause until it is forwarded again, unless its client repeats it.
    pause: Span,
}

impl PendingItem {
    /// Whether the pause since the item was last forwarded is over.
    fn is_due(&self, now: Instant, min_pause: Span) -> bool {
        self.forwarded.plus(self.pause.max(min_pause)) <= now
    }

    fn double_pause(&mut self, min: Span, max: Span) {
        self.pause = self.pause.max(min).times(2).min(max);
    }
}

/// The items of one requester.
#[derive(Default)]
struct Queue {
    items: BTreeMap<Number, PendingItem>,
    arrived: BTreeMap<Arrival, Number>,
    unproposed: BTreeMap<Arrival, Number>,
    bytes: usize,
    operations: u64,
}

/// All items that wait for their execution.
pub struct Pool {
    queues: BTreeMap<Requester, Queue>,
    /// Requesters with an unproposed item.
    ready: BTreeSet<Requester>,
    /// All items in order of arrival.
    arrived: BTreeMap<Arrival, (Requester, Number)>,
    next: Arrival,
    bytes: usize,
    unproposed_bytes: usize,
    unproposed: usize,
    /// The requester of the last picked item.
    last_served: Option<Requester>,
    /// Cap on the bytes of one client's waiting requests.
    max_bytes_each: usize,
}

impl Pool {
    pub(super) fn new(max_bytes_each: usize) -> Pool {
        Pool {
            queues: BTreeMap::new(),
            ready: BTreeSet::new(),
            arrived: BTreeMap::new(),
            next: 0,
            bytes: 0,
            unproposed_bytes: 0,
            unproposed: 0,
            last_served: None,
            max_bytes_each,
        }
    }

    /// Adds an item, unless its number is taken or its requester has no room. Returns whether it
    /// was added.
    pub(super) fn insert(&mut self, item: Item, since: Instant) -> bool {
        let (requester, number) = requester_of(item.key());
        if !self.has_room(requester, number) {
            self.renew(&item, since);
            return false;
        }
        let arrival = self.next;
        self.next += 1;
        let queue = self.queues.entry(requester).or_default();
        let bytes = wire::size(&item);
        queue.bytes += bytes;
        queue.operations += operations_in(&item);
        self.bytes += bytes;
        self.unproposed_bytes += bytes;
        self.unproposed += 1;
        queue.arrived.insert(arrival, number);
        queue.unproposed.insert(arrival, number);
        let pending = PendingItem {
            item,
            since,
            proposed: false,
            renewed: since,
            arrival,
            forwarded: since,
            pause: Span(0),
        };
        queue.items.insert(number, pending);
        self.arrived.insert(arrival, (requester, number));
        self.ready.insert(requester);
        true
    }

    fn has_room(&self, requester: Requester, number: Number) -> bool {
        let Some(queue) = self.queues.get(&requester) else { return true };
        let is_full = match requester {
            Requester::Client(_) if self.bytes >= MAX_BYTES => !queue.items.is_empty(),
            Requester::Client(_) => queue.bytes >= self.max_bytes_each,
            _ => queue.items.len() >= MAX_ITEMS_OF_REPLICA,
        };
        !is_full && !queue.items.contains_key(&number)
    }

    /// Replaces a request by the same one that acknowledges more results. The old one may be refused.
    fn renew(&mut self, item: &Item, now: Instant) {
        let Item::Request(new) = item else { return };
        let (requester, number) = requester_of(item.key());
        let Some(queue) = self.queues.get_mut(&requester) else { return };
        let Some(pending) = queue.items.get_mut(&number) else { return };
        let Item::Request(old) = &pending.item else { return };
        if !new.body.renews(&old.body) {
            return;
        }
        let (old, new) = (wire::size(&pending.item), wire::size(item));
        let change = |bytes: &mut usize| *bytes = *bytes + new - old;
        change(&mut queue.bytes);
        change(&mut self.bytes);
        if !pending.proposed {
            change(&mut self.unproposed_bytes);
        }
        pending.item = item.clone();
        pending.renewed = now;
    }

    /// Returns the number of items.
    pub(crate) fn held(&self) -> usize {
        self.arrived.len()
    }

    /// Returns the number of operations in all requests of a client. Requests may overlap.
    pub(crate) fn operations_of(&self, client: ClientId) -> u64 {
        self.queues.get(&Requester::Client(client)).map_or(0, |queue| queue.operations)
    }

    /// Returns the number of requesters with an item.
    pub(super) fn requesters(&self) -> usize {
        self.queues.len()
    }

    pub(super) fn has_item_of(&self, requester: Requester) -> bool {
        self.queues.contains_key(&requester)
    }

    /// Returns the number of requesters with an unproposed item.
    pub(super) fn ready_requesters(&self) -> usize {
        self.ready.len()
    }

    /// Returns the number of unproposed items, and their bytes.
    pub(crate) fn backlog(&self) -> (usize, usize) {
        (self.unproposed, self.unproposed_bytes)
    }

    /// Picks the items of a batch: one of each requester in turn, until the batch is full.
    pub(super) fn pick(&mut self, max_items: usize, max_bytes: usize) -> Vec<Item> {
        let mut picked = Vec::new();
        let mut bytes = 0;
        while picked.len() < max_items {
            let Some(requester) = self.next_requester() else { break };
            let queue = self.queues.get_mut(&requester).expect("a ready requester has a queue");
            let number = *queue.unproposed.values().next().expect("its queue has an item");
            let pending = queue.items.get(&number).expect("an unproposed item is in the queue");
            bytes += wire::size(&pending.item);
            if bytes > max_bytes && !picked.is_empty() {
                break;
            }
            picked.push(pending.item.clone());
            self.set_proposed(requester, number);
            self.last_served = Some(requester);
        }
        picked
    }

    fn next_requester(&self) -> Option<Requester> {
        use std::ops::Bound::{Excluded, Unbounded};
        let after = self
            .last_served
            .and_then(|last| self.ready.range((Excluded(last), Unbounded)).next().copied());
        after.or_else(|| self.ready.first().copied())
    }

    /// The clients of waiting requests.
    pub(super) fn clients(&self) -> Vec<ClientId> {
        let client = |requester: &Requester| match requester {
            Requester::Client(client) => Some(*client),
            Requester::NextKey(_) | Requester::TimerReport(_) => None,
        };
        self.queues.keys().filter_map(client).collect()
    }

    /// The item with this key. An item of the same number that another key signed is not the same.
    fn find(&self, key: ItemKey) -> Option<&PendingItem> {
        let (requester, number) = requester_of(key);
        let pending = self.queues.get(&requester)?.items.get(&number)?;
        (pending.item.key() == key).then_some(pending)
    }

    /// Marks an item of a proposed batch, so that it is not proposed again.
    pub(super) fn mark_proposed(&mut self, item: &Item) {
        let key = item.key();
        if self.find(key).is_some_and(|pending| !pending.item.acknowledges_more_than(item)) {
            let (requester, number) = requester_of(key);
            self.set_proposed(requester, number);
        }
    }

    fn set_proposed(&mut self, requester: Requester, number: Number) {
        let Some(queue) = self.queues.get_mut(&requester) else { return };
        let Some(pending) = queue.items.get_mut(&number) else { return };
        if !pending.proposed {
            pending.proposed = true;
            self.unproposed_bytes -= wire::size(&pending.item);
            self.unproposed -= 1;
        }
        queue.unproposed.remove(&pending.arrival);
        if queue.unproposed.is_empty() {
            self.ready.remove(&requester);
        }
    }

    /// Prepares the pool for a new view: no item is proposed, and all timers start again.
    pub(super) fn restart_timers(&mut self, now: Instant) {
        self.forget_proposed();
        for pending in self.queues.values_mut().flat_map(|queue| queue.items.values_mut()) {
            pending.since = now;
            pending.renewed = now;
            (pending.forwarded, pending.pause) = (now, Span(0));
        }
    }

    /// Marks all items as unproposed.
    pub(super) fn forget_proposed(&mut self) {
        self.unproposed = self.arrived.len();
        self.unproposed_bytes = self.queues.values().map(|queue| queue.bytes).sum();
        for (requester, queue) in &mut self.queues {
            queue.items.values_mut().for_each(|pending| pending.proposed = false);
            queue.unproposed = queue.arrived.clone();
            self.ready.insert(*requester);
        }
    }

    /// Removes an item that was executed or refused. Returns whether it was in the pool.
    pub(super) fn remove_executed(&mut self, key: ItemKey) -> bool {
        let (requester, number) = requester_of(key);
        // A request uses up its number, whichever of the client's keys signed it (CL-6).
        let is_same = matches!(key, ItemKey::Request(..)) || self.find(key).is_some();
        is_same && self.remove(requester, number)
    }

    /// Frees the place of a refused request (CL-6). A renewal of that request stays, and has waited since
    /// its own arrival. Returns whether the place was taken.
    pub(super) fn remove_refused(&mut self, refused: &Request) -> bool {
        let (requester, number) = (Requester::Client(refused.client), refused.first.0);
        let queue = self.queues.get(&requester);
        let pending = queue.and_then(|queue| queue.items.get(&number)).cloned();
        let is_removed = self.remove(requester, number);
        if let Some(PendingItem { item: Item::Request(request), renewed, .. }) = pending
            && request.body.renews(refused)
        {
            self.insert(Item::Request(request), renewed);
        }
        is_removed
    }

    /// Removes an item, but not another one of the same number that another key signed.
    pub(super) fn remove_same(&mut self, key: ItemKey) {
        if self.find(key).is_some() {
            self.remove_executed(key);
        }
    }

    fn remove(&mut self, requester: Requester, number: Number) -> bool {
        let Some(queue) = self.queues.get_mut(&requester) else { return false };
        let Some(pending) = queue.items.remove(&number) else { return false };
        let bytes = wire::size(&pending.item);
        queue.bytes -= bytes;
        queue.operations -= operations_in(&pending.item);
        self.bytes -= bytes;
        if !pending.proposed {
            self.unproposed_bytes -= bytes;
            self.unproposed -= 1;
        }
        queue.arrived.remove(&pending.arrival);
        queue.unproposed.remove(&pending.arrival);
        self.arrived.remove(&pending.arrival);
        if queue.unproposed.is_empty() {
            self.ready.remove(&requester);
        }
        if queue.items.is_empty() {
            self.queues.remove(&requester);
        }
        true
    }

    /// Removes a client's requests that have no open number left, after numbers were executed.
    ///
    /// `floor` is the acknowledged number. A request has at most `max_operations` numbers, so only
    /// requests near the executed numbers are checked.
    pub(super) fn remove_settled(
        &mut self,
        client: ClientId,
        floor: RequestNumber,
        executed: RangeInclusive<Number>,
        max_operations: u64,
        is_open: impl Fn(RequestNumber) -> bool,
    ) {
        let requester = Requester::Client(client);
        let Some(queue) = self.queues.get(&requester) else { return };
        let from = executed.start().saturating_sub(max_operations).max(floor.0.saturating_add(1));
        let below = queue.items.range(..=floor.0);
        let nearby = queue.items.range(from..=(*executed.end()).max(from));
        // Requests may overlap. Each search for an open number continues where the last one ended.
        let mut searched_to = floor.0;
        let mut is_settled = |first: Number, last: Number| {
            let open =
                (searched_to.max(first)..=last).find(|number| is_open(RequestNumber(*number)));
            searched_to = searched_to.max(open.unwrap_or(last));
            last <= floor.0 || open.is_none()
        };
        let settled: BTreeSet<Number> = below
            .chain(nearby)
            .filter(|(first, pending)| is_settled(**first, pending.item.last()))
            .map(|(first, _)| *first)
            .collect();
        for number in settled {
            self.remove(requester, number);
        }
    }

    /// Removes all requests of a client that have no open number left.
    pub(super) fn remove_all_settled(
        &mut self,
        client: ClientId,
        floor: RequestNumber,
        is_open: impl Fn(RequestNumber) -> bool,
    ) {
        self.remove_settled(client, floor, 0..=u64::MAX, 0, is_open);
    }

    pub(super) fn remove_void(&mut self, is_void: impl Fn(&Item) -> bool) {
        self.remove_void_below(None, is_void);
    }

    /// Removes the items of replicas that are void.
    pub(super) fn remove_void_of_replicas(&mut self, is_void: impl Fn(&Item) -> bool) {
        self.remove_void_below(Some(Requester::Client(ClientId(0))), is_void);
    }

    fn remove_void_below(&mut self, end: Option<Requester>, is_void: impl Fn(&Item) -> bool) {
        let end = end.map_or(Bound::Unbounded, Bound::Excluded);
        let items = self.queues.range((Bound::Unbounded, end)).flat_map(|(requester, queue)| {
            queue.items.iter().map(|(number, pending)| (*requester, *number, &pending.item))
        });
        let void: Vec<(Requester, Number)> = items
            .filter(|(.., item)| is_void(item))
            .map(|(requester, number, _)| (requester, number))
            .collect();
        for (requester, number) in void {
            self.remove(requester, number);
        }
    }

    /// Returns when the oldest item arrived.
    pub(crate) fn oldest(&self) -> Option<Instant> {
        let (requester, number) = self.arrived.values().next()?;
        self.queues.get(requester)?.items.get(number).map(|pending| pending.since)
    }

    /// Returns the oldest items of each requester, to forward them to a new primary.
    ///
    /// Requesters take turns until the forwarding budget is used up. Each replica starts with
    /// another requester, so that together they forward more items.
    pub(super) fn earliest_of_each(&self, max_each: usize, start: usize) -> Vec<Item> {
        let mut queues: Vec<_> = self
            .queues
            .values()
            .map(|queue| (queue, queue.arrived.values().take(max_each)))
            .collect();
        rotate(&mut queues, start);
        let mut budget = ForwardingBudget::default();
        let mut items = Vec::new();
        while !queues.is_empty() {
            queues.retain_mut(|(queue, numbers)| {
                let pending = numbers.next().and_then(|number| queue.items.get(number));
                let forwarded = pending.filter(|pending| budget.try_add(&pending.item));
                items.extend(forwarded.map(|pending| pending.item.clone()));
                pending.is_some()
            });
        }
        items
    }

    /// Whether an item is in an accepted proposal that was not executed.
    pub(super) fn is_proposed(&self, key: ItemKey) -> bool {
        self.find(key).is_some_and(|pending| pending.proposed)
    }

    /// Whether to forward an item again because its client repeated it; at most once per interval.
    pub(super) fn try_forward_again(&mut self, key: ItemKey, now: Instant, interval: Span) -> bool {
        let (requester, number) = requester_of(key);
        let queue = self.queues.get_mut(&requester);
        let Some(pending) = queue.and_then(|queue| queue.items.get_mut(&number)) else {
            return false;
        };
        let is_due = !pending.proposed && pending.forwarded.plus(interval) <= now;
        if is_due {
            pending.forwarded = now;
        }
        is_due
    }

    /// Returns unproposed items that are due to be forwarded again: the oldest of each requester, and
    /// further small ones.
    ///
    /// The pause doubles each time, up to `max_interval`: the primary may have the item already. Only
    /// for a small oldest item, it stays the same. Large items that do not fit into the forwarding budget
    /// come first the next time. Among equally old ones, each replica starts with another requester.
    pub(super) fn take_overdue(
        &mut self,
        now: Instant,
        interval: Span,
        max_interval: Span,
        start: usize,
    ) -> Vec<Item> {
        let mut items = self.take_oldest_overdue(now, interval, max_interval, start);
        // The timers of all these items run. One for each interval would be too slow.
        let mut left = MAX_FURTHER_FORWARDED;
        for (requester, number) in self.arrived.values() {
            let queue = self.queues.get_mut(requester);
            let pending = queue.and_then(|queue| queue.items.get_mut(number));
            let pending = pending.expect("arrived items are in the pool");
            if left == 0 || pending.since.plus(interval) > now {
                break;
            }
            if !pending.proposed && pending.is_due(now, interval) && !is_large(&pending.item) {
                pending.forwarded = now;
                pending.double_pause(interval, max_interval);
                items.push(pending.item.clone());
                left -= 1;
            }
        }
        items
    }

    fn take_oldest_overdue(
        &mut self,
        now: Instant,
        interval: Span,
        max_interval: Span,
        start: usize,
    ) -> Vec<Item> {
        let overdue = |requester: &Requester| -> Option<(Instant, Requester, Number)> {
            let queue = self.queues.get(requester)?;
            let number = queue.unproposed.values().next()?;
            let pending = queue.items.get(number)?;
            pending.is_due(now, interval).then_some((pending.forwarded, *requester, *number))
        };
        let mut due: Vec<(Instant, Requester, Number)> =
            self.ready.iter().filter_map(overdue).collect();
        rotate(&mut due, start);
        due.sort_by_key(|(forwarded, ..)| *forwarded);
        let mut budget = ForwardingBudget::default();
        let mut items = Vec::new();
        for (_, requester, number) in due {
            let queue = self.queues.get_mut(&requester);
            let pending = queue.and_then(|queue| queue.items.get_mut(&number));
            let pending = pending.expect("due items are in the pool");
            if budget.try_add(&pending.item) {
                pending.forwarded = now;
                if is_large(&pending.item) {
                    pending.double_pause(interval, max_interval);
                } else {
                    pending.pause = interval;
                }
                items.push(pending.item.clone());
            }
        }
        items
    }
}

/// Limits the large items that are forwarded at once.
#[derive(Default)]
struct ForwardingBudget {
    bytes: usize,
}

impl ForwardingBudget {
    /// Adds an item if it fits. Small items always do.
    fn try_add(&mut self, item: &Item) -> bool {
        if !is_large(item) {
            return true;
        }
        let bytes = wire::size(item);
        let fits = self.bytes == 0 || self.bytes + bytes <= MAX_BYTES_FORWARDED;
        if fits {
            self.bytes += bytes;
        }
        fits
    }
}

fn operations_in(item: &Item) -> u64 {
    match item {
        Item::Request(request) => request.body.operations.len() as u64,
        Item::NextKey(_) | Item::TimerReport(_) => 0,
    }
}

fn is_large(item: &Item) -> bool {
    wire::size(item) >= MIN_LARGE_BYTES
}

fn rotate<T>(items: &mut [T], start: usize) {
    if !items.is_empty() {
        items.rotate_left(start % items.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::crypto::{ClusterId, PublicKey, SecretKey};
    use quorate_core::types::SessionId;
    use quorate_core::wire::Blob;
    use quorate_message::NextKey;
    use quorate_message::Signed;

    const ANNA: ClientId = ClientId(0);
    const BERT: ClientId = ClientId(1);

    #[test]
    fn pick_alternates_between_clients_and_keeps_each_clients_arrival_order() {
        let mut pool = Pool::new(usize::MAX);
        for first in [7, 3, 5] {
            assert!(add(&mut pool, request(ANNA, first, &[b"x"]), first));
        }
        assert!(add(&mut pool, request(BERT, 1, &[b"x"]), 9));
        let (anna, bert) = (Requester::Client(ANNA), Requester::Client(BERT));
        assert_eq!(pick_all(&mut pool), [(anna, 7), (bert, 1), (anna, 3), (anna, 5)]);
        assert_eq!(pick_all(&mut pool), []);
        pool.restart_timers(Instant(20));
        assert_eq!(pick_all(&mut pool), [(bert, 1), (anna, 7), (anna, 3), (anna, 5)]);
    }

    /// Covers K6.
    #[test]
    fn client_with_too_many_waiting_bytes_gets_no_place() {
        let mut pool = Pool::new(1_000);
        let large = [7; 400];
        let added = (1..=100).filter(|first| add(&mut pool, request(ANNA, *first, &[&large]), 1));
        assert_eq!(added.count(), 2);
        assert!(add(&mut pool, request(BERT, 1, &[&large]), 1), "other clients keep their room");
        assert_eq!(pool.backlog().0, 3);
        assert!(pool.remove_executed(request(ANNA, 1, &[b"x"]).key()));
        assert!(add(&mut pool, request(ANNA, 9, &[&large]), 1));
        assert_eq!(pool.held(), 3);
        assert_eq!(pick_all(&mut pool).len(), 3);
        assert_eq!(pool.backlog(), (0, 0));
        pool.restart_timers(Instant(2));
        assert_eq!(pool.backlog().0, 3);
    }

    #[test]
    fn unproposed_large_requests_are_forwarded_with_doubling_pauses() {
        let mut pool = Pool::new(usize::MAX);
        add(&mut pool, request(BERT, 1, &[b"x"]), 0);
        let times = (0..350).filter(|now| !forwarded(&mut pool, *now).is_empty());
        assert_eq!(times.collect::<Vec<_>>(), [100, 200, 300], "small requests, fixed pauses");
        pool.remove_executed(request(BERT, 1, &[b"x"]).key());
        let (first, second) =
            (request(ANNA, 1, &[&[7; MIN_LARGE_BYTES]]), request(ANNA, 2, &[b"x"]));
        add(&mut pool, first.clone(), 1_000);
        add(&mut pool, second, 1_000);
        let times = (1_000..3_000).filter(|now| !forwarded(&mut pool, *now).is_empty());
        assert_eq!(times.collect::<Vec<_>>(), [1_100, 1_300, 1_700, 2_400]);
        pool.mark_proposed(&first);
        let anna = Requester::Client(ANNA);
        assert_eq!(forwarded(&mut pool, 3_100), [(anna, 2)]);
        assert!(!pool.try_forward_again(first.key(), Instant(9_000), Span(100)));
        pool.restart_timers(Instant(9_000));
        assert_eq!(forwarded(&mut pool, 9_099), []);
        assert_eq!(forwarded(&mut pool, 9_100), [(anna, 1), (anna, 2)]);
    }

    #[test]
    fn large_requests_beyond_the_forwarding_budget_come_next() {
        let mut pool = Pool::new(usize::MAX);
        let large = vec![7; MAX_BYTES_FORWARDED];
        for client in [ANNA, BERT] {
            add(&mut pool, request(client, 1, &[&large]), 1);
            add(&mut pool, request(client, 2, &[b"x"]), 1);
        }
        let (anna, bert) = (Requester::Client(ANNA), Requester::Client(BERT));
        let earliest = |start| -> Vec<_> {
            let items = pool.earliest_of_each(9, start);
            items.iter().map(|item| requester_of(item.key())).collect()
        };
        assert_eq!(earliest(0), [(anna, 1), (anna, 2), (bert, 2)], "small requests always fit");
        assert_eq!(earliest(3), [(bert, 1), (bert, 2), (anna, 2)], "another replica's start");
        assert_eq!(forwarded(&mut pool, 101), [(anna, 1), (anna, 2), (bert, 2)]);
        assert_eq!(forwarded(&mut pool, 102), [(bert, 1)]);
        assert_eq!(forwarded(&mut pool, 103), []);
    }

    #[test]
    fn oldest_request_of_each_client_is_forwarded_besides_a_limited_number_of_others() {
        let mut pool = Pool::new(usize::MAX);
        (1..=600).for_each(|number| assert!(add(&mut pool, request(ANNA, number, &[b"x"]), 0)));
        add(&mut pool, request(BERT, 1, &[b"x"]), 0);
        let first = forwarded(&mut pool, 100);
        assert_eq!(first.len(), 2 + MAX_FURTHER_FORWARDED);
        assert!(first.contains(&(Requester::Client(BERT), 1)));
        assert_eq!(forwarded(&mut pool, 101).len(), 599 - MAX_FURTHER_FORWARDED);
    }

    #[test]
    fn overlapping_requests_stay_while_one_of_their_numbers_is_open() {
        let mut pool = Pool::new(usize::MAX);
        for (first, count) in [(1, 2), (2, 5), (3, 2), (4, 2), (5, 1), (6, 2), (8, 1)] {
            add(&mut pool, request(ANNA, first, &vec![&b"x"[..]; count]), 0);
        }
        pool.remove_all_settled(ANNA, RequestNumber(2), |number| [5, 8].contains(&number.0));
        assert_eq!(pool.operations_of(ANNA), 5 + 2 + 1 + 1);
        let left: Vec<Number> = pick_all(&mut pool).into_iter().map(|(_, first)| first).collect();
        assert_eq!(left, [2, 4, 5, 8]);
    }

    #[test]
    fn new_announcement_does_not_displace_waiting_ones() {
        let mut pool = Pool::new(usize::MAX);
        assert!((1..5).all(|key| add(&mut pool, next_key(key), 1)));
        assert!(!add(&mut pool, next_key(7), 1));
        pool.remove_void(|item| matches!(item, Item::NextKey(next) if next.body.key.0[0] == 2));
        assert!(add(&mut pool, next_key(7), 1));
    }

    #[test]
    fn request_stays_until_all_its_numbers_are_executed_or_acknowledged() {
        let mut pool = Pool::new(usize::MAX);
        add(&mut pool, request(ANNA, 5, &[b"a", b"b", b"c"]), 1);
        add(&mut pool, request(ANNA, 6, &[b"d"]), 2);
        add(&mut pool, request(ANNA, 20, &[b"e"]), 3);
        let execute = |pool: &mut Pool, floor, numbers: RangeInclusive<u64>| {
            pool.remove_settled(ANNA, RequestNumber(floor), numbers.clone(), 3, |number| {
                number.0 > *numbers.end()
            });
            pool.held()
        };
        assert_eq!(execute(&mut pool, 0, 4..=6), 2, "number 7 of the first request is open");
        assert_eq!(execute(&mut pool, 0, 7..=7), 1);
        assert_eq!(execute(&mut pool, 20, 30..=30), 0, "20 is acknowledged");
        assert_eq!(pool.oldest(), None);
    }

    /// The cluster refused request 4, because the results of earlier ones need too much room.
    #[test]
    fn refused_request_stays_if_it_acknowledges_more_now() {
        let mut pool = Pool::new(usize::MAX);
        let signed = |acknowledged| match request(ANNA, 4, &[b"x"]) {
            Item::Request(mut request) => {
                request.body.acknowledged = RequestNumber(acknowledged);
                Item::Request(request)
            }
            other => other,
        };
        let body = |acknowledged| match signed(acknowledged) {
            Item::Request(request) => request.body,
            _ => unreachable!(),
        };
        add(&mut pool, signed(0), 1);
        assert_eq!(pick_all(&mut pool).len(), 1);
        assert!(!add(&mut pool, signed(3), 2), "it has the place of the first one");
        pool.remove_refused(&body(0));
        // The first one's time does not count against the primary.
        assert_eq!((pool.oldest(), pool.backlog().0), (Some(Instant(2)), 1));
        assert_eq!(pool.pick(9, usize::MAX), [signed(3)]);
        pool.remove_refused(&body(3));
        assert_eq!((pool.held(), pool.backlog()), (0, (0, 0)));
    }

    /// A faulty primary could find an invalid item whose key or digest begins like that of its victim.
    #[test]
    fn item_is_not_removed_by_another_whose_key_has_the_same_prefix() {
        let mut pool = Pool::new(usize::MAX);
        add(&mut pool, request(ANNA, 1, &[b"x"]), 1);
        add(&mut pool, next_key(1), 1);
        let Item::Request(mut forged) = request(ANNA, 1, &[b"x"]) else { unreachable!() };
        forged.body.key.0[31] ^= 1;
        pool.remove_same(Item::Request(forged).key());
        let ItemKey::NextKey(replica, mut digest) = next_key(1).key() else { unreachable!() };
        digest.0[31] ^= 1;
        pool.remove_executed(ItemKey::NextKey(replica, digest));
        assert_eq!(pool.held(), 2);
    }

    #[test]
    fn oldest_request_is_found_by_arrival_not_by_number() {
        let mut pool = Pool::new(usize::MAX);
        add(&mut pool, request(BERT, 9, &[b"x"]), 1);
        add(&mut pool, request(ANNA, 2, &[b"x"]), 2);
        add(&mut pool, request(BERT, 1, &[b"x"]), 3);
        assert_eq!(pool.oldest(), Some(Instant(1)));
        pool.remove_executed(request(BERT, 9, &[b"x"]).key());
        assert_eq!(pool.oldest(), Some(Instant(2)));
    }

    fn request(client: ClientId, first: u64, operations: &[&[u8]]) -> Item {
        let body = Request {
            client,
            key: PublicKey([1; 32]),
            session: SessionId(0),
            first: RequestNumber(first),
            acknowledged: RequestNumber(0),
            operations: operations.iter().map(|operation| Blob::from(*operation)).collect(),
        };
        let key = SecretKey::from_seed(&[1; 32]);
        Item::Request(Signed::sign(body, &ClusterId(Digest::default()), &key))
    }

    fn next_key(first_byte: u8) -> Item {
        let mut key = PublicKey([0; 32]);
        let (replica, identity, replaces) = (ReplicaId(3), key, key);
        key.0[0] = first_byte;
        let body = NextKey { replica, identity, replaces, key, disk_was_lost: true };
        let signer = SecretKey::from_seed(&[1; 32]);
        Item::NextKey(Signed::sign(body, &ClusterId(Digest::default()), &signer))
    }

    fn add(pool: &mut Pool, item: Item, since: u64) -> bool {
        pool.insert(item, Instant(since))
    }

    fn pick_all(pool: &mut Pool) -> Vec<(Requester, Number)> {
        pool.pick(100, usize::MAX).iter().map(|item| requester_of(item.key())).collect()
    }

    fn forwarded(pool: &mut Pool, now: u64) -> Vec<(Requester, Number)> {
        let overdue = pool.take_overdue(Instant(now), Span(100), Span(700), 0);
        overdue.iter().map(|item| requester_of(item.key())).collect()
    }
}
