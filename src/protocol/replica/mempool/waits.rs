//! How a backup tells a request that waits for its turn from one that is censored (SC-5).
//!
//! A party can make its own request wait for as long as it likes: behind its other clients, its
//! other sessions, or its earlier requests. If that ran the backups' timers down, any party could
//! depose any primary. But if all service to a party restarted them, a faulty primary could censor
//! one request while it serves the others.
//!
//! The turns (SC-1) tell the two apart. A correct primary serves no client, lane or session twice
//! before another one that waits. So only a request that was *due first* excuses the primary, and a
//! censor soon runs out of those.
//!
//! For example, the clients a, b and c belong to one party, and c's request waits here. The primary
//! serves a and b: both were due first. If it then serves a again, the timers of c keep running.

use super::pool::{Pool, Requester, requester_of};
use super::turns::Contender;
use crate::observation::Observation;
use quorate_core::types::{ClientId, Instant, SessionId, Span};
use quorate_execution::{ExecutedItem, ItemOutcome};
use quorate_message::batch::{ItemKey, Lane, RequestKey};
use std::collections::BTreeMap;

/// The sessions of a party of which we remember the last turn. A party that uses more only makes
/// it harder to notice that it is censored.
const MAX_SESSIONS: usize = 4_096;

/// The parties that have requests waiting at this backup.
#[derive(Default)]
pub(super) struct Waits(BTreeMap<Contender, PartyWaits>);

#[derive(Default)]
struct PartyWaits {
    queues: BTreeMap<Requester, Wait>,
    clients_served: BTreeMap<ClientId, Instant>,
    lanes_served: BTreeMap<(ClientId, Lane), Instant>,
    sessions_served: BTreeMap<(ClientId, Lane, SessionId), Instant>,
}

/// One time for each level at which the requests of a party take turns.
#[derive(Clone, Copy)]
struct Levels<T> {
    client: T,
    lane: T,
    session: T,
}

/// The oldest request of a queue.
struct Wait {
    request: RequestKey,
    /// When the round began at whose end its client, lane or session has its turn. That is a
    /// timeout later than it seems here: the primary may not have had the request yet, and had
    /// other batches under way.
    round: Levels<Instant>,
}

impl Waits {
    /// Restarts the timers of the queues that an executed batch excuses. The pool still has the
    /// items of that batch.
    pub(super) fn on_executed(
        &mut self,
        items: &[ExecutedItem],
        pool: &mut Pool,
        replica: &Observation<'_>,
    ) {
        let timeout = replica.settings.view_change_timeout;
        self.follow(pool, timeout, replica);
        if self.0.is_empty() {
            return;
        }
        // A faulty primary has any number of replays, so they must excuse nothing.
        for item in items.iter().filter(|item| item.outcome == ItemOutcome::Executed) {
            let ItemKey::Request(served) = item.key else { continue };
            let party = Contender::of(requester_of(item.key), replica.executor.state());
            let Some(party) = self.0.get_mut(&party) else { continue };
            let last_served = party.note_turn(served, replica.now);
            for (requester, wait) in &mut party.queues {
                if wait.was_due_first(served, last_served) {
                    wait.begin_rounds_after(served, replica.now.plus(timeout));
                    pool.delay_timers(*requester, replica.now);
                }
            }
        }
    }

    /// Keeps a wait for the oldest request of each queue, and for no other.
    fn follow(&mut self, pool: &Pool, timeout: Span, replica: &Observation<'_>) {
        let mut earlier = std::mem::take(&mut self.0);
        let mut earlier_waits = BTreeMap::new();
        for party in earlier.values_mut() {
            earlier_waits.append(&mut party.queues);
        }
        for (requester, request) in pool.oldest_requests() {
            // While a queue is held back for its debt, the rounds of its party go on without it.
            let held_until = Some(pool.timers_from(requester)).filter(|end| *end > replica.now);
            let begin = held_until.unwrap_or(replica.now).plus(timeout);
            let wait = match earlier_waits.remove(&requester) {
                Some(wait) if wait.request == request && held_until.is_none() => wait,
                _ => Wait { request, round: Levels { client: begin, lane: begin, session: begin } },
            };
            let party = Contender::of(requester, replica.executor.state());
            let party = self
                .0
                .entry(party)
                .or_insert_with_key(|key| earlier.remove(key).unwrap_or_default());
            party.queues.insert(requester, wait);
        }
    }
}

impl PartyWaits {
    /// Notes a turn. Returns when its client, lane and session had their previous one.
    fn note_turn(&mut self, served: RequestKey, now: Instant) -> Levels<Option<Instant>> {
        let RequestKey { client, lane, session, .. } = served;
        if self.sessions_served.len() >= MAX_SESSIONS {
            self.sessions_served.clear();
        }
        Levels {
            client: self.clients_served.insert(client, now),
            lane: self.lanes_served.insert((client, lane), now),
            session: self.sessions_served.insert((client, lane, session), now),
        }
    }
}

impl Wait {
    /// Whether a correct primary may have served this request before the waiting one.
    fn was_due_first(&self, served: RequestKey, last_served: Levels<Option<Instant>>) -> bool {
        let waiting = &self.request;
        if served.client != waiting.client {
            last_served.client < Some(self.round.client)
        } else if served.lane != waiting.lane {
            last_served.lane < Some(self.round.lane)
        } else if served.session != waiting.session {
            last_served.session < Some(self.round.session)
        } else {
            served.first <= waiting.first
        }
    }

    /// Begins a new round at each level where the served request has used the waiting one's turn.
    fn begin_rounds_after(&mut self, served: RequestKey, next_round: Instant) {
        if served.client != self.request.client {
            return;
        }
        self.round.client = next_round;
        if served.lane != self.request.lane {
            return;
        }
        self.round.lane = next_round;
        if served.session == self.request.session {
            self.round.session = next_round;
        }
    }
}

#[cfg(feature = "testing")]
mod audit {
    use super::*;
    use quorate_core::audit::{Audit, Audited};
    use quorate_core::fields;

    impl Audited for Waits {
        fn audit(&self, audit: &mut Audit) {
            let Waits(parties) = self;
            audit.at_most("parties that wait", parties.len(), audit.scale.clients);
            parties.audit(audit);
        }
    }

    impl Audited for PartyWaits {
        fn audit(&self, audit: &mut Audit) {
            fields!(audit, self => PartyWaits {
                counted: queues, clients_served, lanes_served, sessions_served;
            });
            let lanes = Lane::ALL.len() * audit.scale.clients;
            audit.at_most("queues that wait", queues.len(), lanes);
            audit.at_most("served clients", clients_served.len(), audit.scale.clients);
            audit.at_most("served lanes", lanes_served.len(), lanes);
            audit.at_most("served sessions", sessions_served.len(), MAX_SESSIONS);
        }
    }
}
