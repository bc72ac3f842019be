//! The requests that this replica knows and has not executed.
//!
//! The primary's `scheduler` picks batches from the pool. A backup watches the pool to see that the
//! primary orders them (VC-2). Each signed request has its own entry.
//!
//! Each client has two queues, or *lanes*: one for small control requests, and one for data. All
//! its sessions share them, and they are limited in count and in bytes (LI-6). Requests that do not
//! fit are dropped, and the client repeats them. At the primary, each queue has a separate quota,
//! or *room*, for the items from each backup. That quota is as large as the backup's own queue. So
//! a client cannot fill the primary's queue to keep out an item that a backup is waiting for
//! (NC-2).

use super::estimates::RequestSize;
use quorate_core::crypto::PublicKey;
use quorate_core::types::{ClientId, Instant, ReplicaId, RequestNumber, SessionId};
use quorate_core::wire;
use quorate_message::BatchItem;
use quorate_message::batch::{ItemKey, Lane, RequestKey};
use quorate_message::transport::MAX_OFFERED;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Maximum waiting key announcements, or timer reports, of one replica. The limit applies
/// separately to each quota (`Quota`) of the queue.
const MAX_ITEMS_OF_REPLICA: usize = 4;

/// Once the whole pool holds this many bytes, each quota (`Quota`) of a client's queue admits only
/// one request at a time.
const MAX_BYTES: usize = 1 << 30;

/// When a backup tells the primary which items it holds (an offer), it lists only the oldest
/// unproposed items of each queue, up to this many bytes. The first item is listed even if it is
/// larger.
const MAX_OFFERED_BYTES: usize = 1 << 20;

/// The replica or client that sent an item. Each has one queue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Requester {
    /// A replica that announces a voting key. Announcements have a different queue than timer
    /// reports. Otherwise a primary could censor a key, and hide that by ordering the same
    /// replica's reports.
    NextKey(ReplicaId),
    /// A replica that reports the expiry of replicated timers, such as those of leases.
    TimerReport(ReplicaId),
    Client(ClientId, Lane),
}

impl Requester {
    pub(crate) fn client(self) -> Option<ClientId> {
        match self {
            Requester::Client(client, _) => Some(client),
            Requester::NextKey(_) | Requester::TimerReport(_) => None,
        }
    }
}

/// A hold on a queue: the primary proposes none of the queue's items until the hold ends.
#[derive(Clone, Copy)]
pub(super) enum Hold {
    /// Until the next batch has been executed, because the client or its party (the organisation
    /// that owns it) has reached its limit on work in progress (SC-2).
    ForProgress,
    /// Until this time, because the client has exceeded its rate limit, and must wait for the
    /// excess to drain (SC-4).
    Until(Instant),
}

/// The quota within a queue against which an item counts. Each quota has its own limits, so that a
/// client cannot fill the primary's queue to keep out an item that a backup forwards.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Quota {
    Common,
    /// At the primary: for the items that this peer has sent.
    ForwardedBy(ReplicaId),
}

#[derive(Clone, Copy, Default)]
struct RoomUse {
    items: usize,
    bytes: usize,
}

/// An item's position in the order of arrival at this replica. A backup needs this order because it
/// tells the primary about its oldest items first, and times how long they wait.
type Arrival = u64;

pub(crate) fn requester_of(key: ItemKey) -> Requester {
    match key {
        ItemKey::Request(key) => Requester::Client(key.client, key.lane),
        ItemKey::NextKey(replica, _) => Requester::NextKey(replica),
        ItemKey::TimerReport(replica, _) => Requester::TimerReport(replica),
    }
}

/// A request or announcement that waits for its execution.
#[derive(Clone, Debug)]
pub struct PendingItem {
    /// The request or announcement.
    pub item: BatchItem,
    /// When it arrived at this replica.
    pub since: Instant,
    proposed: bool,
    arrival: Arrival,
    quota: Quota,
    bytes: usize,
    /// When this backup last told the primary of this view the item's ID (`offered`), and when it
    /// last sent the item itself (`forwarded`).
    offered: Option<Instant>,
    forwarded: Option<Instant>,
}

/// The items of one requester.
#[derive(Default)]
struct Queue {
    items: BTreeMap<ItemKey, PendingItem>,
    arrived: BTreeMap<Arrival, ItemKey>,
    unproposed: BTreeMap<Arrival, ItemKey>,
    quotas: BTreeMap<Quota, RoomUse>,
    bytes: usize,
    unproposed_bytes: usize,
    proposed_operations: u64,
    /// The earliest time from which we count this queue's items as waiting for the primary. Before
    /// then, the client is over its rate limit, so the primary is allowed to hold it back (SC-4).
    timers_from: Instant,
}

impl Queue {
    /// The time from which the wait of the oldest item counts against the primary.
    fn waits_since(&self) -> Option<Instant> {
        let oldest = self.arrived.values().next()?;
        Some(self.items[oldest].since.max(self.timers_from))
    }
}

/// All items that wait for their execution.
pub struct Pool {
    queues: BTreeMap<Requester, Queue>,
    /// Requesters with an unproposed item.
    ready: BTreeSet<Requester>,
    /// The requesters in `ready` whose items this primary must not propose for now.
    held_back: BTreeMap<Requester, Hold>,
    /// All items in order of arrival.
    arrived: BTreeMap<Arrival, ItemKey>,
    next: Arrival,
    bytes: usize,
    unproposed_bytes: usize,
    unproposed: usize,
    /// Cap on the bytes of the requests in each quota (`Quota`) of a client's queue.
    max_bytes_each: usize,
}

impl Pool {
    pub(crate) fn new(max_bytes_each: usize) -> Pool {
        Pool {
            queues: BTreeMap::new(),
            ready: BTreeSet::new(),
            held_back: BTreeMap::new(),
            arrived: BTreeMap::new(),
            next: 0,
            bytes: 0,
            unproposed_bytes: 0,
            unproposed: 0,
            max_bytes_each,
        }
    }

    /// Adds an item, unless it is in the pool already, or the quota `quota` of its queue is full.
    /// Returns whether it was added.
    pub(super) fn insert(
        &mut self,
        item: BatchItem,
        quota: Quota,
        since: Instant,
        max_requests: u64,
    ) -> bool {
        let key = item.key();
        let requester = requester_of(key);
        if !self.has_room(key, quota, max_requests) {
            return false;
        }
        let arrival = self.next;
        self.next += 1;
        let queue = self.queues.entry(requester).or_default();
        let bytes = wire::size(&item);
        let used = queue.quotas.entry(quota).or_default();
        used.items += 1;
        used.bytes += bytes;
        queue.bytes += bytes;
        queue.unproposed_bytes += bytes;
        self.bytes += bytes;
        self.unproposed_bytes += bytes;
        self.unproposed += 1;
        queue.arrived.insert(arrival, key);
        queue.unproposed.insert(arrival, key);
        let pending = PendingItem {
            item,
            since,
            proposed: false,
            arrival,
            quota,
            bytes,
            offered: None,
            forwarded: None,
        };
        queue.items.insert(key, pending);
        self.arrived.insert(arrival, key);
        self.ready.insert(requester);
        true
    }

    /// Whether [`Pool::insert`] would add an item.
    pub(super) fn has_room(&self, key: ItemKey, quota: Quota, max_requests: u64) -> bool {
        let requester = requester_of(key);
        let Some(queue) = self.queues.get(&requester) else { return true };
        let used = queue.quotas.get(&quota).copied().unwrap_or_default();
        let is_full = match requester {
            Requester::Client(..) if self.bytes >= MAX_BYTES => used.items > 0,
            Requester::Client(..) => {
                used.bytes >= self.max_bytes_each || used.items as u64 >= max_requests
            }
            _ => used.items >= MAX_ITEMS_OF_REPLICA,
        };
        !is_full && !queue.items.contains_key(&key)
    }

    /// Returns the number of items.
    pub(crate) fn held(&self) -> usize {
        self.arrived.len()
    }

    pub(crate) fn has_unproposed(&self) -> bool {
        self.unproposed > 0
    }

    /// Returns the number of queues that have an item, except those that the primary is holding
    /// back because of a rate limit or too much work in progress.
    pub(super) fn unheld_requesters(&self) -> usize {
        self.queues.len() - self.held_back.len()
    }

    pub(crate) fn has_item_of(&self, requester: Requester) -> bool {
        self.queues.contains_key(&requester)
    }

    /// Returns the number of requesters with an item that may be proposed.
    pub(crate) fn ready_requesters(&self) -> usize {
        self.ready.len() - self.held_back.len()
    }

    /// Returns the number of items that may be proposed, and their bytes.
    pub(crate) fn backlog(&self) -> (usize, usize) {
        let held_back = self.held_back.keys().map(|requester| &self.queues[requester]);
        held_back.fold((self.unproposed, self.unproposed_bytes), |(items, bytes), queue| {
            (items - queue.unproposed.len(), bytes - queue.unproposed_bytes)
        })
    }

    /// The requesters that have an item.
    pub(super) fn requesters(&self) -> impl Iterator<Item = Requester> {
        self.queues.keys().copied()
    }

    /// Returns an item of the pool with its size.
    pub(super) fn item(&self, key: ItemKey) -> (&BatchItem, RequestSize) {
        let PendingItem { item, bytes, .. } = &self.queues[&requester_of(key)].items[&key];
        (item, RequestSize { operations: item.operations(), bytes: *bytes })
    }

    pub(super) fn oldest_unproposed(&self, requester: Requester) -> Option<ItemKey> {
        self.queues.get(&requester)?.unproposed.values().next().copied()
    }

    /// Serves a client's sessions round-robin. We search the sessions from `place` on, wrapping
    /// around after the last one, until we find a session with unproposed requests. The result is
    /// its unproposed request with the lowest number. Returns `None` if the primary must not
    /// propose from this queue for now.
    pub(super) fn next_in_round(
        &self,
        client: ClientId,
        lane: Lane,
        place: Bound<SessionId>,
    ) -> Option<RequestKey> {
        let requester = Requester::Client(client, lane);
        if !self.ready.contains(&requester) || self.held_back.contains_key(&requester) {
            return None;
        }
        let from = match place {
            Bound::Included(session) => Bound::Included(lowest_key(client, session)),
            Bound::Excluded(session) => Bound::Excluded(highest_key(client, session)),
            Bound::Unbounded => Bound::Unbounded,
        };
        let items = &self.queues[&requester].items;
        let mut in_turn = items.range((from, Bound::Unbounded)).chain(items);
        let (key, _) = in_turn.find(|(_, pending)| !pending.proposed)?;
        as_request(key)
    }

    /// Returns the total size of a requester's items that are proposed, but not executed yet.
    pub(super) fn in_progress(&self, requester: Requester) -> RequestSize {
        let Some(queue) = self.queues.get(&requester) else { return RequestSize::default() };
        let bytes = queue.bytes - queue.unproposed_bytes;
        RequestSize { operations: queue.proposed_operations, bytes }
    }

    /// Holds a queue back: its items no longer count as ready to be proposed, so the primary
    /// neither starts nor delays a batch for them. If the queue is already held back, that hold is
    /// kept.
    pub(super) fn hold_back(&mut self, requester: Requester, hold: Hold) {
        if self.ready.contains(&requester) {
            self.held_back.entry(requester).or_insert(hold);
        }
    }

    pub(super) fn end_all_holds(&mut self) {
        self.held_back.clear();
    }

    pub(super) fn end_expired_holds(&mut self, now: Instant) {
        self.held_back.retain(|_, hold| !matches!(hold, Hold::Until(end) if *end <= now));
    }

    /// Whether any queue is held back because its client or party has too much work in progress.
    pub(crate) fn has_full_window(&self) -> bool {
        self.held_back.values().any(|hold| matches!(hold, Hold::ForProgress))
    }

    /// Returns the times from which the primary may again propose the requests of clients that have
    /// exceeded their rate limits.
    pub(crate) fn hold_deadlines(&self) -> impl Iterator<Item = Instant> {
        self.held_back.values().filter_map(|hold| match hold {
            Hold::Until(end) => Some(*end),
            Hold::ForProgress => None,
        })
    }

    /// Makes the waiting time of a requester's items count against the primary only from `until`
    /// on.
    pub(super) fn delay_timers(&mut self, requester: Requester, until: Instant) {
        if let Some(queue) = self.queues.get_mut(&requester) {
            queue.timers_from = queue.timers_from.max(until);
        }
    }

    /// The clients of waiting requests.
    pub(super) fn clients(&self) -> BTreeSet<ClientId> {
        self.queues.keys().copied().filter_map(Requester::client).collect()
    }

    fn queues_of(&self, client: ClientId) -> impl Iterator<Item = &Queue> {
        let requesters = Lane::ALL.map(|lane| Requester::Client(client, lane));
        requesters.into_iter().filter_map(|requester| self.queues.get(&requester))
    }

    /// Returns the number of the first operation in each of a session's waiting requests.
    pub(crate) fn waiting_of(
        &self,
        (client, session): (ClientId, SessionId),
    ) -> impl Iterator<Item = RequestNumber> {
        self.queues_of(client).flat_map(move |queue| {
            queue.items.range(lowest_key(client, session)..).map_while(move |(key, _)| match key {
                ItemKey::Request(key) if key.session == session => Some(key.first),
                _ => None,
            })
        })
    }

    /// The sessions of a client's waiting requests.
    pub(super) fn sessions_of(&self, client: ClientId) -> BTreeSet<(ClientId, SessionId)> {
        let keys = self.queues_of(client).flat_map(|queue| queue.items.keys());
        let session = |key: &ItemKey| match key {
            ItemKey::Request(key) => Some((client, key.session)),
            ItemKey::NextKey(..) | ItemKey::TimerReport(..) => None,
        };
        keys.filter_map(session).collect()
    }

    /// Marks an item of a proposed batch, so that it is not proposed again.
    pub(super) fn mark_proposed(&mut self, key: ItemKey) {
        let requester = requester_of(key);
        let Some(queue) = self.queues.get_mut(&requester) else { return };
        let Some(pending) = queue.items.get_mut(&key) else { return };
        if !pending.proposed {
            pending.proposed = true;
            let bytes = pending.bytes;
            queue.proposed_operations += pending.item.operations();
            queue.unproposed_bytes -= bytes;
            self.unproposed_bytes -= bytes;
            self.unproposed -= 1;
        }
        queue.unproposed.remove(&pending.arrival);
        if queue.unproposed.is_empty() {
            self.ready.remove(&requester);
            self.held_back.remove(&requester);
        }
    }

    /// Marks a request as unproposed again, because the execution of its batch has skipped it.
    pub(super) fn propose_again(&mut self, key: ItemKey) {
        let requester = requester_of(key);
        let Some(queue) = self.queues.get_mut(&requester) else { return };
        let Some(pending) = queue.items.get_mut(&key).filter(|pending| pending.proposed) else {
            return;
        };
        pending.proposed = false;
        let bytes = pending.bytes;
        queue.proposed_operations -= pending.item.operations();
        queue.unproposed_bytes += bytes;
        self.unproposed_bytes += bytes;
        self.unproposed += 1;
        queue.unproposed.insert(pending.arrival, key);
        self.ready.insert(requester);
    }

    /// Prepares the pool for a new view: no item counts as proposed, or as known to the primary.
    pub(super) fn begin_view(&mut self) {
        self.forget_proposed();
        for pending in self.queues.values_mut().flat_map(|queue| queue.items.values_mut()) {
            pending.offered = None;
            pending.forwarded = None;
        }
    }

    /// Marks all items as unproposed.
    pub(super) fn forget_proposed(&mut self) {
        self.end_all_holds();
        self.unproposed = self.arrived.len();
        self.unproposed_bytes = self.queues.values().map(|queue| queue.bytes).sum();
        for (requester, queue) in &mut self.queues {
            for pending in queue.items.values_mut() {
                pending.proposed = false;
            }
            queue.unproposed = queue.arrived.clone();
            queue.unproposed_bytes = queue.bytes;
            queue.proposed_operations = 0;
            self.ready.insert(*requester);
        }
    }

    pub(super) fn remove(&mut self, key: ItemKey) {
        let requester = requester_of(key);
        let Some(queue) = self.queues.get_mut(&requester) else { return };
        let Some(pending) = queue.items.remove(&key) else { return };
        let bytes = pending.bytes;
        let used = queue.quotas.get_mut(&pending.quota).expect("an item takes up its room");
        used.items -= 1;
        used.bytes -= bytes;
        queue.bytes -= bytes;
        self.bytes -= bytes;
        if pending.proposed {
            queue.proposed_operations -= pending.item.operations();
        } else {
            queue.unproposed_bytes -= bytes;
            self.unproposed_bytes -= bytes;
            self.unproposed -= 1;
        }
        queue.arrived.remove(&pending.arrival);
        queue.unproposed.remove(&pending.arrival);
        self.arrived.remove(&pending.arrival);
        if queue.unproposed.is_empty() {
            self.ready.remove(&requester);
            self.held_back.remove(&requester);
        }
        if queue.items.is_empty() {
            self.queues.remove(&requester);
        }
    }

    /// Removes a session's finished requests. A request is finished if none of its operations can
    /// be executed any more, which `is_open` tells for each operation's number.
    ///
    /// The client has acknowledged the numbers up to `acknowledged`, and the numbers up to
    /// `through` might just have been executed. A request that begins above both cannot have been
    /// affected, so we don't check it.
    pub(super) fn remove_settled(
        &mut self,
        (client, session): (ClientId, SessionId),
        acknowledged: RequestNumber,
        through: u64,
        is_open: impl Fn(RequestNumber) -> bool,
    ) {
        let mut settled = Vec::new();
        for queue in self.queues_of(client) {
            // The number ranges of requests may overlap. To avoid checking the same numbers again
            // and again, each search for an open number continues where the last one ended.
            let mut searched_to = acknowledged.0;
            for (key, pending) in queue.items.range(lowest_key(client, session)..) {
                let ItemKey::Request(request) = key else { break };
                if request.session != session || request.first.0 > through.max(acknowledged.0) {
                    break;
                }
                let from = searched_to.max(request.first.0);
                let last = pending.item.last();
                let open = (from..=last).find(|number| is_open(RequestNumber(*number)));
                searched_to = searched_to.max(open.unwrap_or(last));
                settled.extend(open.is_none().then_some(*key));
            }
        }
        for key in settled {
            self.remove(key);
        }
    }

    pub(super) fn remove_void(&mut self, is_void: impl Fn(&BatchItem) -> bool) {
        self.remove_void_below(None, is_void);
    }

    /// Removes the key announcements and timer reports for which `is_void` holds.
    pub(super) fn remove_void_of_replicas(&mut self, is_void: impl Fn(&BatchItem) -> bool) {
        self.remove_void_below(Some(Requester::Client(ClientId(0), Lane::Control)), is_void);
    }

    fn remove_void_below(&mut self, end: Option<Requester>, is_void: impl Fn(&BatchItem) -> bool) {
        let end = end.map_or(Bound::Unbounded, Bound::Excluded);
        let items = self.queues.range((Bound::Unbounded, end)).flat_map(|(_, queue)| &queue.items);
        let void = items.filter(|(_, pending)| is_void(&pending.item));
        for key in void.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.remove(key);
        }
    }

    /// Returns since when the longest-waiting item has been waiting, not counting the time for
    /// which its client was held back by a rate limit.
    pub(crate) fn oldest(&self) -> Option<Instant> {
        self.queues.values().filter_map(Queue::waits_since).min()
    }

    /// Returns, for each queue of a client, that client and since when the queue's oldest item has
    /// been waiting.
    pub(crate) fn waiting_clients(&self) -> impl Iterator<Item = (ClientId, Instant)> {
        let queues = self.queues.iter();
        queues.filter_map(|(requester, queue)| requester.client().zip(queue.waits_since()))
    }

    pub(super) fn backdate(&mut self, key: ItemKey, since: Instant) {
        if let Some(pending) = self.find_mut(key) {
            pending.since = pending.since.min(since);
        }
    }

    /// Returns the IDs of the items that this backup tells the primary about next (an offer), and
    /// marks the items as offered. Takes the oldest unproposed items of all queues round-robin, and
    /// leaves out those that have already been offered since `repeats_before`.
    pub(super) fn offer(&mut self, repeats_before: Instant, now: Instant) -> Vec<ItemKey> {
        let mut due = Vec::new();
        for queue in self
            .ready
            .iter()
            .map(|requester| &self.queues[requester])
            .filter(|queue| queue.timers_from <= now)
        {
            let mut bytes = 0;
            for (place, key) in queue.unproposed.values().take(MAX_OFFERED).enumerate() {
                let pending = &queue.items[key];
                bytes += pending.bytes;
                if place > 0 && bytes > MAX_OFFERED_BYTES {
                    break;
                }
                if pending.offered.is_none_or(|offered| offered < repeats_before) {
                    due.push((place, *key));
                }
            }
        }
        due.sort_by_key(|(place, _)| *place);
        due.truncate(MAX_OFFERED);
        for (_, key) in &due {
            self.find_mut(*key).expect("due items are in the pool").offered = Some(now);
        }
        due.into_iter().map(|(_, key)| key).collect()
    }

    /// Hands out an unproposed item for the primary, at most once for each offer.
    ///
    /// At the time `offered`, we told the primary that we have this item, and the primary has now
    /// asked for it. Returns `None` if the item was never offered, or has been forwarded since.
    pub(super) fn forward(
        &mut self,
        key: ItemKey,
        offered: Instant,
        now: Instant,
    ) -> Option<BatchItem> {
        let pending = self.find_mut(key).filter(|pending| !pending.proposed)?;
        if pending.forwarded >= Some(pending.offered?.min(offered)) {
            return None;
        }
        pending.forwarded = Some(now);
        Some(pending.item.clone())
    }

    fn find_mut(&mut self, key: ItemKey) -> Option<&mut PendingItem> {
        self.queues.get_mut(&requester_of(key))?.items.get_mut(&key)
    }
}

fn as_request(key: &ItemKey) -> Option<RequestKey> {
    match key {
        ItemKey::Request(key) => Some(*key),
        ItemKey::NextKey(..) | ItemKey::TimerReport(..) => None,
    }
}

/// Sorts after all requests of a session.
fn highest_key(client: ClientId, session: SessionId) -> ItemKey {
    let first = RequestNumber(u64::MAX);
    let key = PublicKey([u8::MAX; 32]);
    let lane = Lane::Data;
    ItemKey::Request(RequestKey { client, session, first, acknowledged: first, key, lane })
}

/// Sorts before all requests of a session.
fn lowest_key(client: ClientId, session: SessionId) -> ItemKey {
    let first = RequestNumber(0);
    let key = PublicKey([0; 32]);
    let lane = Lane::Control;
    ItemKey::Request(RequestKey { client, session, first, acknowledged: first, key, lane })
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Pool {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Pool {
                counted: queues, ready, held_back, arrived;
                fixed: next, bytes, unproposed_bytes, unproposed, max_bytes_each;
            });
            let requesters =
                2 * inspection.scale.replicas + Lane::ALL.len() * inspection.scale.clients;
            inspection.at_most("queues of requests", queues.len(), requesters);
            queues.check_invariants(inspection);

            let sum = |of: fn(&Queue) -> usize| queues.values().map(of).sum::<usize>();
            inspection.recounted("the pool's bytes", *bytes, sum(|queue| queue.bytes));
            inspection.recounted(
                "the pool's unproposed bytes",
                *unproposed_bytes,
                sum(|queue| queue.unproposed_bytes),
            );
            inspection.recounted(
                "the pool's unproposed items",
                *unproposed,
                sum(|queue| queue.unproposed.len()),
            );
            let arrivals = queues.values().flat_map(|queue| queue.arrived.clone());
            inspection.recounted("the order of arrival", arrived, &arrivals.collect());
            let with_unproposed = queues
                .iter()
                .filter(|(_, queue)| !queue.unproposed.is_empty())
                .map(|(requester, _)| *requester);
            inspection.recounted("the ready requesters", ready, &with_unproposed.collect());
            let are_ready = held_back.keys().all(|requester| ready.contains(requester));
            inspection.holds("only ready requesters are held back", are_ready);
        }
    }

    impl Invariants for Queue {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Queue {
                counted: items, arrived, unproposed, quotas;
                fixed: bytes, unproposed_bytes, proposed_operations, timers_from;
            });
            inspection.holds("each queue has an item", !items.is_empty());
            inspection.at_most("rooms of a queue", quotas.len(), inspection.scale.replicas + 1);
            for (quota, used) in quotas {
                inspection.at_most(
                    "items in a room",
                    used.items,
                    4 * inspection.scale.client_window,
                );
                let sizes =
                    items.values().filter(|item| item.quota == *quota).map(|item| item.bytes);
                inspection.recounted(
                    "the use of a room",
                    (used.items, used.bytes),
                    (sizes.clone().count(), sizes.sum()),
                );
            }

            let all = items.iter().map(|(key, item)| (item.arrival, *key));
            let open = all.clone().filter(|(_, key)| !items[key].proposed);
            inspection.recounted("a queue's order of arrival", arrived, &all.collect());
            inspection.recounted("a queue's unproposed items", unproposed, &open.collect());
            let (proposed, open): (Vec<_>, Vec<_>) = items.values().partition(|item| item.proposed);
            inspection.recounted(
                "a queue's bytes",
                *bytes,
                items.values().map(|item| item.bytes).sum(),
            );
            inspection.recounted(
                "a queue's unproposed bytes",
                *unproposed_bytes,
                open.iter().map(|item| item.bytes).sum(),
            );
            let operations = proposed.iter().map(|pending| pending.item.operations()).sum();
            inspection.recounted("a queue's proposed operations", *proposed_operations, operations);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::crypto::{ClusterId, SecretKey};
    use quorate_core::types::{Digest, ProcessId};
    use quorate_core::wire::Blob;
    use quorate_message::{NextKey, Request, Signed};
    use std::ops::RangeInclusive;

    const SESSION: SessionId = SessionId::first(ProcessId(0));
    const SMALL: &[u8] = &[0; 32];
    const ANNA: ClientId = ClientId(0);
    const BERT: ClientId = ClientId(1);

    /// A client's sessions are served round-robin (SC-1).
    #[test]
    fn round_goes_through_the_sessions_and_takes_the_lowest_number_of_each() {
        let session = |process| SessionId::first(ProcessId(process));
        let mut pool = Pool::new(usize::MAX);
        for (process, first) in [(1, 7), (1, 3), (2, 9)] {
            let BatchItem::Request(mut request) = request(ANNA, first, &[SMALL]) else {
                unreachable!()
            };
            request.body.session = session(process);
            assert!(add(&mut pool, BatchItem::Request(request), 0));
        }
        let next = |place| pool.next_in_round(ANNA, Lane::Data, place).map(|key| key.first.0);
        assert_eq!(next(Bound::Unbounded), Some(3));
        assert_eq!(next(Bound::Included(session(2))), Some(9));
        assert_eq!(next(Bound::Excluded(session(1))), Some(9));
        assert_eq!(next(Bound::Excluded(session(2))), Some(3));
    }

    /// One client cannot exhaust the pool's memory (fault K6 in the specification).
    #[test]
    fn client_with_too_many_waiting_bytes_gets_no_place() {
        let mut pool = Pool::new(1_000);
        let large = [7; 400];
        let added = (1..=100).filter(|first| add(&mut pool, request(ANNA, *first, &[&large]), 1));
        assert_eq!(added.count(), 2);
        assert!(add(&mut pool, request(BERT, 1, &[&large]), 1), "other clients keep their room");
        assert_eq!(pool.backlog().0, 3);
        pool.remove(request(ANNA, 1, &[SMALL]).key());
        assert!(add(&mut pool, request(ANNA, 9, &[&large]), 1));
        assert_eq!(pool.held(), 3);
        assert_eq!(propose_all(&mut pool).len(), 3);
        assert_eq!(pool.backlog(), (0, 0));
        pool.begin_view();
        assert_eq!(pool.backlog().0, 3);
    }

    /// A backup offers the primary the IDs of its requests, and the primary fetches those that it
    /// lacks. It cannot fetch a request twice for the same offer (NC-2, TR-2).
    #[test]
    fn request_is_forwarded_again_only_for_an_offer_that_followed_it() {
        let mut pool = Pool::new(usize::MAX);
        let item = request(ANNA, 1, &[SMALL]);
        add(&mut pool, item.clone(), 0);
        let forwards = |pool: &mut Pool, offered, now| {
            pool.forward(item.key(), Instant(offered), Instant(now)).is_some()
        };
        assert!(!forwards(&mut pool, 5, 5), "it was not offered");
        assert_eq!(offer(&mut pool, 0, 10), [(ANNA, 1)]);
        assert_eq!(offer(&mut pool, 10, 20), []);
        assert_eq!(offer(&mut pool, 11, 20), [(ANNA, 1)]);
        assert!(forwards(&mut pool, 10, 30));
        assert!(!forwards(&mut pool, 20, 40) && !forwards(&mut pool, 99, 40));
        assert_eq!(offer(&mut pool, 21, 50), [(ANNA, 1)]);
        assert!(forwards(&mut pool, 50, 60));
    }

    /// A client with many or large requests cannot crowd others out of the list of waiting requests
    /// that a backup sends to the primary (NC-2).
    #[test]
    fn offers_have_the_oldest_requests_of_each_client_in_turn() {
        let mut pool = Pool::new(usize::MAX);
        let large = vec![7; MAX_OFFERED_BYTES];
        for number in 1..=600 {
            assert!(add(&mut pool, request(ANNA, number, &[SMALL]), 0));
        }
        for number in 1..=2 {
            assert!(add(&mut pool, request(BERT, number, &[&large]), 0));
        }
        let first = offer(&mut pool, 0, 1);
        assert_eq!(
            (first.len(), &first[..3]),
            (MAX_OFFERED, &[(ANNA, 1), (BERT, 1), (ANNA, 2)][..])
        );
        assert_eq!(offer(&mut pool, 0, 2), [(ANNA, MAX_OFFERED as u64)]);
        pool.mark_proposed(request(BERT, 1, &[&large]).key());
        assert_eq!(offer(&mut pool, 0, 3), [(BERT, 2)]);
    }

    #[test]
    fn overlapping_requests_stay_while_one_of_their_numbers_is_open() {
        let mut pool = Pool::new(usize::MAX);
        for (first, count) in [(1, 2), (2, 5), (3, 2), (4, 2), (5, 1), (6, 2), (8, 1)] {
            add(&mut pool, request(ANNA, first, &vec![SMALL; count]), 0);
        }
        pool.remove_settled((ANNA, SESSION), RequestNumber(2), u64::MAX, |number| {
            [5, 8].contains(&number.0)
        });
        let left: Vec<u64> = propose_all(&mut pool).into_iter().map(|(_, first)| first).collect();
        assert_eq!(left, [2, 4, 5, 8]);
    }

    #[test]
    fn new_announcement_does_not_displace_waiting_ones() {
        let mut pool = Pool::new(usize::MAX);
        assert!((1..5).all(|key| add(&mut pool, next_key(key), 1)));
        assert!(!add(&mut pool, next_key(7), 1));
        pool.remove_void(
            |item| matches!(item, BatchItem::NextKey(next) if next.body.key.0[0] == 2),
        );
        assert!(add(&mut pool, next_key(7), 1));
    }

    #[test]
    fn request_stays_until_all_its_numbers_are_executed_or_acknowledged() {
        let mut pool = Pool::new(usize::MAX);
        add(&mut pool, request(ANNA, 5, &[b"a", b"b", b"c"]), 1);
        add(&mut pool, request(ANNA, 6, &[b"d"]), 2);
        add(&mut pool, request(ANNA, 20, &[b"e"]), 3);
        let execute = |pool: &mut Pool, floor, numbers: RangeInclusive<u64>| {
            pool.remove_settled((ANNA, SESSION), RequestNumber(floor), *numbers.end(), |number| {
                number.0 > *numbers.end()
            });
            pool.held()
        };
        assert_eq!(execute(&mut pool, 0, 4..=6), 2, "number 7 of the first request is open");
        assert_eq!(execute(&mut pool, 0, 7..=7), 1);
        assert_eq!(execute(&mut pool, 20, 30..=30), 0, "20 is acknowledged");
        assert_eq!(pool.oldest(), None);
    }

    /// Requests with the same numbers must not displace each other. For one thing, a client can
    /// sign a refused request again, and the second version might be executed. For another, anybody
    /// can sign a request in a client's name, because a valid signature does not show that the key
    /// belongs to that client.
    #[test]
    fn each_signed_request_has_its_own_entry() {
        let changes: [fn(&mut Request); 4] = [
            |_| {},
            |request| request.acknowledged.0 += 1,
            |request| request.key.0[31] ^= 1,
            |request| request.session.process.0 += 1,
        ];
        let mut pool = Pool::new(usize::MAX);
        let items = changes.map(|change| {
            let BatchItem::Request(mut request) = request(ANNA, 4, &[SMALL]) else {
                unreachable!()
            };
            change(&mut request.body);
            BatchItem::Request(request)
        });
        assert!(items.iter().all(|item| add(&mut pool, item.clone(), 1)));
        pool.remove(items[0].key());
        assert_eq!(pool.held(), 3);
        pool.remove_settled((ANNA, SESSION), RequestNumber(0), 4, |_| false);
        assert_eq!(Vec::from_iter(pool.arrived.into_values()), [items[3].key()]);
    }

    #[test]
    fn oldest_request_is_found_by_arrival_not_by_number() {
        let mut pool = Pool::new(usize::MAX);
        add(&mut pool, request(BERT, 9, &[SMALL]), 1);
        add(&mut pool, request(ANNA, 2, &[SMALL]), 2);
        add(&mut pool, request(BERT, 1, &[SMALL]), 3);
        assert_eq!(pool.oldest(), Some(Instant(1)));
        pool.remove(request(BERT, 9, &[SMALL]).key());
        assert_eq!(pool.oldest(), Some(Instant(2)));
    }

    fn request(client: ClientId, first: u64, operations: &[&[u8]]) -> BatchItem {
        let body = Request {
            client,
            key: PublicKey([1; 32]),
            session: SESSION,
            first: RequestNumber(first),
            acknowledged: RequestNumber(0),
            operations: operations.iter().map(|operation| Blob::from(*operation)).collect(),
        };
        let key = SecretKey::from_seed(&[1; 32]);
        BatchItem::Request(Signed::sign(body, &ClusterId(Digest::default()), &key))
    }

    fn next_key(first_byte: u8) -> BatchItem {
        let mut key = PublicKey([0; 32]);
        let replica = ReplicaId(3);
        let identity = key;
        let replaces = key;
        key.0[0] = first_byte;
        let body = NextKey { replica, identity, replaces, key, disk_was_lost: true };
        let signer = SecretKey::from_seed(&[1; 32]);
        BatchItem::NextKey(Signed::sign(body, &ClusterId(Digest::default()), &signer))
    }

    fn add(pool: &mut Pool, item: BatchItem, since: u64) -> bool {
        pool.insert(item, Quota::Common, Instant(since), u64::MAX)
    }

    /// The client and the first number of a request.
    fn name_of(key: ItemKey) -> (ClientId, u64) {
        let ItemKey::Request(key) = key else { panic!("not a request") };
        (key.client, key.first.0)
    }

    /// Marks all items as proposed, and returns them in their order of arrival.
    fn propose_all(pool: &mut Pool) -> Vec<(ClientId, u64)> {
        let keys = Vec::from_iter(pool.arrived.values().copied());
        for key in &keys {
            pool.mark_proposed(*key);
        }
        keys.into_iter().map(name_of).collect()
    }

    fn offer(pool: &mut Pool, repeats_before: u64, now: u64) -> Vec<(ClientId, u64)> {
        pool.offer(Instant(repeats_before), Instant(now)).into_iter().map(name_of).collect()
    }
}
