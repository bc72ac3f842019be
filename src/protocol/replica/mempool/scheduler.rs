//! Chooses the requests of the primary's next batch, so that one party's load does not make the
//! others slow.
//!
//! *Turns* (SC-1) decide whose request is next. Each of the levels below is served round-robin, so
//! a party cannot get a larger share by using more client keys or processes:
//!
//! ```text
//! party ── client ── lane ── session ── lowest number
//! ```
//!
//! Turns alone are not enough. A client that writes one value after another has nothing waiting
//! between two of them. In that moment, a busy party would get all turns and fill the pipeline, and
//! the next write would be executed behind all of that. So while others are active, a party gets
//! turns only until it has one *window* of work in progress (SC-2).
//!
//! For example, acme floods values of 1 MB, and bolt writes small ones. One of acme's values fills
//! its window. So bolt's write waits for that one, and not for the eight that acme has sent.
//!
//! This limit never leaves the cluster idle, because a party is only held back while it has work in
//! progress. Only a client that has exceeded its rate limit, and so is *in debt*, has to wait for
//! time to pass (SC-4).
//!
//! All this is the primary's private policy. Backups only make allowance for clients in debt, and
//! replace a primary that misses the deadline for any other reason (VC-2).

use super::estimates::{Estimates, RequestSize};
use super::pool::{Hold, Pool, Requester, requester_of};
use super::turns::{Activity, Contender, Turn};
use crate::core::Core;
use quorate_core::types::{ClientId, Instant, SessionId, Span};
use quorate_execution::{ExecutedItem, ItemOutcome};
use quorate_message::BatchItem;
use quorate_message::batch::{ItemKey, Lane, RequestKey};
use quorate_state::work::Work;
use std::collections::BTreeMap;

/// Each party (an organisation with its clients) has a window: a limit on the work of its requests
/// that are proposed but not executed yet. This is the minimum window, which applies if the network
/// latency is low. It amounts to about 130 small puts, or 650 KB.
const MIN_WINDOW: Work = Work::of_time(Span::milliseconds(4));

/// If the replicas are far apart, the work that a party may have in progress (its window) is the
/// time that agreement takes, divided by this number. A larger window does no harm there, because
/// work in progress mostly waits for the network, and delays nobody.
const AGREEMENT_PER_WINDOW: u64 = 4;

/// The work that a party may have in progress beyond its window while no other party is active. The
/// amount is enough to keep the replicas busy. It is limited so that, when another party becomes
/// active, its first request does not wait behind too much work.
const EXTRA_WHEN_ALONE: Work = Work::of_time(Span::milliseconds(30));

/// After a request, its sender counts as active for `MIN_ACTIVE_TIME`, or for `ACTIVE_AGREEMENTS`
/// times the duration of an agreement if that is longer.
const MIN_ACTIVE_TIME: Span = Span::milliseconds(250);
const ACTIVE_AGREEMENTS: u64 = 4;

/// A party's turn in the round-robin ends after this much work. If each turn were a single request,
/// a party with tiny requests would get almost no share next to many parties with large ones.
const TURN: Work = Work::of_time(Span::milliseconds(1));

/// After a rate-limited client has replayed a request that was already executed, we allow it only
/// one request in progress for this long. Replays do not count against the rate limit, so the
/// client could otherwise get any number of them ordered.
const CAUTION: Span = Span::seconds(2);

/// A batch is full once it has this many operations. We chose this value so that a batch of plain
/// puts stays below the limit on the work of one batch, beyond which execution would skip requests
/// (NC-9).
const ENOUGH_OPERATIONS: u64 = 4_096;

/// The primary's round-robin positions, and its record of who was recently active. Both are kept
/// from batch to batch, and across views.
#[derive(Default)]
pub(super) struct Scheduler {
    turn: Turn<Contender>,
    /// The party that was served last, and the work that it has got in that turn.
    last_turn: Option<(Contender, Work)>,
    activity: Activity<Contender>,
    parties: BTreeMap<Contender, PartyTurns>,
    clients: BTreeMap<ClientId, ClientTurns>,
}

#[derive(Default)]
struct PartyTurns {
    turn: Turn<ClientId>,
    activity: Activity<ClientId>,
}

#[derive(Default)]
struct ClientTurns {
    is_data_next: bool,
    /// The round-robin position among the client's sessions, for its control queue and its data
    /// queue.
    sessions: [Turn<SessionId>; Lane::ALL.len()],
    /// If this client is rate-limited, it may have only one request in progress until this time,
    /// because it has recently sent a request that was executed before (SC-4).
    distrusted_until: Instant,
}

/// The measurements and limits that the scheduler needs to pick one batch from the pool.
pub(super) struct Conditions<'a> {
    pub(super) core: &'a Core,
    pub(super) estimates: &'a Estimates,
    /// The shortest time that agreement has taken.
    pub(super) agreement_time: Span,
    /// The bytes at which the batch is full, unless its first request is larger (NC-3).
    pub(super) usual_bytes: usize,
    /// When the last batch was executed.
    pub(super) executed_at: Instant,
}

/// The scheduler's temporary data about one party while it picks the items of a batch.
#[derive(Default)]
struct Candidate {
    in_progress: Work,
    /// Its clients that may still get a turn in this batch.
    clients: BTreeMap<ClientId, ()>,
}

impl Conditions<'_> {
    fn window(&self) -> Work {
        Work::of_time(Span(self.agreement_time.0 / AGREEMENT_PER_WINDOW)).max(MIN_WINDOW)
    }

    fn is_recent(&self, activity: Option<Instant>) -> bool {
        let active_time = self.agreement_time.times(ACTIVE_AGREEMENTS).max(MIN_ACTIVE_TIME);
        activity.is_some_and(|at| self.core.now.since(at) < active_time)
    }

    fn work_in_progress(&self, requester: Requester, pool: &Pool) -> Work {
        self.estimates.work(requester, pool.in_progress(requester))
    }
}

/// Returns until when a queue is held back because its client is in debt, that is, has exceeded its
/// rate limit. Returns `None` if the queue is not held back (SC-4).
///
/// The debt shrinks by the replicated clock, which only advances when a batch is executed, and so
/// stands still in an idle cluster. We therefore measure the remaining wait from the last execution
/// on our own monotonic clock. The primary and its backups then get the same result even if their
/// wall clocks differ.
pub(super) fn end_of_debt_hold(
    requester: Requester,
    executed_at: Instant,
    core: &Core,
) -> Option<Instant> {
    let Requester::Client(client, lane) = requester else { return None };
    let wait = core.executor.wait_for_debt(client, lane);
    Some(executed_at.plus(wait)).filter(|end| *end > core.now)
}

impl Scheduler {
    /// Picks the items of a batch, and marks them as proposed. Marks the queues that must wait as
    /// held back.
    pub(super) fn pick(&mut self, pool: &mut Pool, conditions: &Conditions<'_>) -> Vec<BatchItem> {
        let executor = &conditions.core.executor;
        let (max_items, max_bytes) = batch_limits(&conditions.core.epoch.parameters);
        let mut limit = conditions.usual_bytes.min(max_bytes);
        let mut picked = Vec::new();
        let mut total = RequestSize::default();
        let mut first_without_room = None;

        let mut candidates = self.gather_candidates(pool, conditions);
        while picked.len() < max_items
            && total.operations < ENOUGH_OPERATIONS
            && let Some(party) = self.turn.next(&candidates)
        {
            let candidate = candidates.get_mut(&party).expect("it has the turn");
            let Some(key) = self.next_of_party(&party, candidate, pool, conditions) else {
                candidates.remove(&party);
                continue;
            };
            let (item, size) = pool.item(key);

            // We drop a request that can no longer be executed, for example because it expired
            // while it waited. Ordering it would take up space in the history of batches without
            // counting against its client's rate limit.
            if let BatchItem::Request(request) = item
                && executor.require_open(&request.body).is_err()
            {
                pool.remove(key);
                continue;
            }

            // If the request does not fit, the other parties fill the rest of this batch, and this
            // party goes first in the next one. So large requests are not starved, and do not hold
            // up small ones.
            if total.bytes + size.bytes > limit && !picked.is_empty() {
                candidates.remove(&party);
                first_without_room.get_or_insert(party);
                continue;
            }
            if size.bytes > limit {
                limit = max_bytes.min(size.bytes + limit);
            }

            total.bytes += size.bytes;
            total.operations += size.operations;
            picked.push(item.clone());
            pool.mark_proposed(key);
            let work = conditions.estimates.work(requester_of(key), size);
            candidate.in_progress = candidate.in_progress.plus(work);
            self.note_served(party, key, work);
        }
        if let Some(party) = first_without_room {
            self.turn.give_to(party);
        }
        picked
    }

    /// Groups the queues by party, and notes who is active.
    fn gather_candidates(
        &mut self,
        pool: &mut Pool,
        conditions: &Conditions<'_>,
    ) -> BTreeMap<Contender, Candidate> {
        let replica = conditions.core;
        let mut candidates: BTreeMap<Contender, Candidate> = BTreeMap::new();
        pool.end_all_holds();
        for requester in Vec::from_iter(pool.requesters()) {
            let party = Contender::of(requester, replica.executor.state());
            let candidate = candidates.entry(party.clone()).or_default();
            let Some(client) = requester.client() else { continue };
            let work = conditions.work_in_progress(requester, pool);
            candidate.in_progress = candidate.in_progress.plus(work);

            if let Some(end) = end_of_debt_hold(requester, conditions.executed_at, replica) {
                pool.hold_back(requester, Hold::Until(end));
            } else {
                candidate.clients.insert(client, ());
                self.note_activity(party, client, replica.now);
            }
        }
        candidates
    }

    /// Returns the item for a party's turn, unless it has none or must wait.
    fn next_of_party(
        &mut self,
        party: &Contender,
        candidate: &mut Candidate,
        pool: &mut Pool,
        conditions: &Conditions<'_>,
    ) -> Option<ItemKey> {
        if let Contender::Replica(requester) = party {
            return pool.oldest_unproposed(*requester);
        }
        let window = conditions.window();
        let has_rivals = conditions.is_recent(self.activity.of_others(party));
        let party_window = if has_rivals { window } else { window.plus(EXTRA_WHEN_ALONE) };
        let is_party_full = candidate.in_progress >= party_window;

        let turns = self.parties.get(party)?;
        while let Some(client) = turns.turn.next(&candidate.clients) {
            let queues = Lane::ALL.map(|lane| Requester::Client(client, lane));
            let [control, data] = queues.map(|queue| conditions.work_in_progress(queue, pool));
            let has_siblings = conditions.is_recent(turns.activity.of_others(&client));
            let is_client_full = has_siblings && control.plus(data) >= window;

            let own = self.clients.entry(client).or_default();
            if !is_party_full
                && !is_client_full
                && let Some(request) = own.next_request(client, pool)
                && own.may_add(request, pool, conditions)
            {
                return Some(ItemKey::Request(request));
            }
            // We hold back both of the client's queues. A large data request might have to wait
            // until the client has nothing else in progress. If we kept proposing from the control
            // queue, a stream of lease renewals could starve that request.
            for queue in queues {
                pool.hold_back(queue, Hold::ForProgress);
            }
            candidate.clients.remove(&client);
        }
        None
    }

    /// Advances the round-robin positions among parties, their clients, each client's two queues,
    /// and its sessions after an item has been picked.
    fn note_served(&mut self, party: Contender, served: ItemKey, work: Work) {
        if let ItemKey::Request(RequestKey { client, lane, session, .. }) = served {
            self.parties.entry(party.clone()).or_default().turn.pass_beyond(client);
            let own = self.clients.entry(client).or_default();
            own.is_data_next = lane == Lane::Control;
            own.sessions[lane as usize].pass_beyond(session);
        }

        let in_this_turn = match self.last_turn.take() {
            Some((last, earlier)) if last == party => earlier.plus(work),
            _ => work,
        };
        if in_this_turn < TURN {
            self.turn.give_to(party.clone());
            self.last_turn = Some((party, in_this_turn));
        } else {
            self.turn.pass_beyond(party);
        }
    }

    /// Updates the scheduler after a batch was executed, by noting which clients are active or have
    /// sent replays. If the batch reached its limit on work, execution has skipped the remaining
    /// requests, and the first of them gets the next turn.
    pub(super) fn on_executed(&mut self, items: &[ExecutedItem], core: &Core) {
        // In reverse, so that the first skipped request gets the next turn.
        for item in items.iter().rev() {
            let ItemKey::Request(RequestKey { client, lane, session, .. }) = item.key else {
                continue;
            };
            // This request was not signed with its client's key, so a faulty earlier primary may
            // have invented both the request and the client ID. We keep no entry for such a client,
            // because the map could then grow without bound.
            if item.outcome == ItemOutcome::Unsigned && !self.clients.contains_key(&client) {
                continue;
            }
            let party = Contender::of(requester_of(item.key), core.executor.state());
            self.note_activity(party.clone(), client, core.now);

            let own = self.clients.entry(client).or_default();
            if matches!(item.outcome, ItemOutcome::Repeated | ItemOutcome::Unsigned) {
                own.distrusted_until = core.now.plus(CAUTION);
            }
            if item.outcome == ItemOutcome::Skipped {
                own.sessions[lane as usize].give_to(session);
                own.is_data_next = lane == Lane::Data;
                self.parties.entry(party.clone()).or_default().turn.give_to(client);
                self.turn.give_to(party);
            }
        }
    }

    fn note_activity(&mut self, party: Contender, client: ClientId, now: Instant) {
        self.parties.entry(party.clone()).or_default().activity.note(client, now);
        self.activity.note(party, now);
    }
}

impl ClientTurns {
    /// Returns the request for this client's turn.
    fn next_request(&self, client: ClientId, pool: &Pool) -> Option<RequestKey> {
        let lanes = match self.is_data_next {
            true => [Lane::Data, Lane::Control],
            false => [Lane::Control, Lane::Data],
        };
        lanes
            .into_iter()
            .find_map(|lane| pool.next_in_round(client, lane, self.sessions[lane as usize].place()))
    }

    /// Whether a request may be proposed in addition to those that its client already has in
    /// progress.
    fn may_add(&self, request: RequestKey, pool: &Pool, conditions: &Conditions<'_>) -> bool {
        let queues = Lane::ALL.map(|lane| Requester::Client(request.client, lane));
        let in_progress: usize = queues.iter().map(|queue| pool.in_progress(*queue).bytes).sum();
        if in_progress == 0 {
            return true;
        }

        // A request is charged to its client's rate limit only when it is executed, and a replayed
        // request is never charged. So we also limit the bytes that a rate-limited client has in
        // progress. Otherwise the client could get far more ordered than its rate allows (SC-4).
        let Some(debt) = conditions.core.executor.debt_if_limited(request.client) else {
            return true;
        };
        if conditions.core.now < self.distrusted_until {
            return false;
        }
        let (_, size) = pool.item(ItemKey::Request(request));
        debt.has_room_for(in_progress + size.bytes)
    }
}

/// Maximum items in a batch, and maximum bytes of all items together.
pub(crate) fn batch_limits(parameters: &quorate_message::Parameters) -> (usize, usize) {
    /// Bytes of a batch besides its items: the timestamp and two lengths.
    const OVERHEAD: u64 = 64;
    let max_items = usize::try_from(parameters.batch_items).unwrap_or(usize::MAX);
    let max_bytes = parameters.batch_bytes.saturating_sub(OVERHEAD);
    (max_items, usize::try_from(max_bytes).unwrap_or(usize::MAX))
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Scheduler {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Scheduler {
                counted: parties, clients;
                single: turn, last_turn, activity;
            });
            // The map has an entry for the party of each client. A revoked client no longer belongs
            // to its party, and gets an entry of its own, so there can be up to two entries for
            // each client.
            inspection.at_most("turns of parties", parties.len(), 2 * inspection.scale.clients);
            inspection.at_most("turns of clients", clients.len(), inspection.scale.clients);
        }
    }
}
