//! The requests that wait to be ordered. **A mistake here makes a client wait**: its request is
//! late, or it must send the request again.
//!
//! # Invariants
//!
//! - The [`Mempool`] gets events and a read-only [`Core`]. It returns items to propose or to
//!   forward. It cannot sign, send or write anything.
//! - It returns only items that it was given, unchanged. This is the one property that safety
//!   needs: a primary verifies signatures when items arrive, not when it proposes them (OP-1).
//! - Losing or repeating an item is harmless. Clients retry, and execution skips used numbers.
//! - Its memory is bounded for each client (LI-1), and parties are served in turn (SC-1).
//!
//! | file | contents |
//! | --- | --- |
//! | this one | the events |
//! | `offers` | how items get from a backup to the primary (NC-2) |
//! | `pool` | the queue of each requester |
//! | `scheduler` | whose requests the primary proposes next (SC-1, SC-2, SC-4) |
//! | `turns` | the rounds in which it serves them |
//! | `estimates` | how much work a request will be (SC-3) |

mod estimates;
mod offers;
mod pool;
mod scheduler;
mod turns;

pub(crate) use pool::{Pool, Quota, Requester, requester_of};
pub(crate) use scheduler::batch_limits;

use crate::core::Core;
use estimates::Estimates;
use offers::Offers;
use quorate_core::types::{ClientId, Instant, SessionId, Span};
use quorate_execution::{BatchOutcome, ItemOutcome};
use quorate_message::batch::ItemKey;
use quorate_message::{BatchItem, Parameters};
use quorate_state::{NumberStatus, State};
use scheduler::{Conditions, Scheduler, end_of_debt_hold};
use std::collections::BTreeMap;

/// Maximum waiting requests in one queue of a client, as a multiple of the parameter
/// `client_window` (LI-6).
const MAX_WINDOWS: u64 = 4;

fn max_requests(parameters: &Parameters) -> u64 {
    parameters.client_window.saturating_mul(MAX_WINDOWS)
}

/// The waiting items, and the rules for scheduling and forwarding them.
pub(crate) struct Mempool {
    pool: Pool,
    scheduler: Scheduler,
    estimates: Estimates,
    offers: Offers,
    /// When this replica last executed a batch or installed a fetched state. The replicated clock,
    /// by which rate limits are measured, advances only at those moments.
    executed_at: Instant,
}

impl Mempool {
    pub(crate) fn new(max_bytes_per_client: usize) -> Mempool {
        Mempool {
            pool: Pool::new(max_bytes_per_client),
            scheduler: Default::default(),
            estimates: Default::default(),
            offers: Default::default(),
            executed_at: Default::default(),
        }
    }

    pub(crate) fn pool(&self) -> &Pool {
        &self.pool
    }

    // Events.

    /// Adds a verified item. The item counts against `quota`, which is one of the quotas of its
    /// queue. Returns false if that quota is full, or if the item is already in the pool.
    pub(crate) fn add(&mut self, item: BatchItem, quota: Quota, core: &Core) -> bool {
        let requester = requester_of(item.key());
        let max_requests = max_requests(&core.epoch.parameters);
        let is_added = self.pool.insert(item, quota, core.now, max_requests);
        self.pause_timers_for_debt(requester, core);
        is_added
    }

    /// Pauses the timers for a client's requests while the client is over its rate limit ("in
    /// debt"). A correct primary does not propose such requests (SC-4), and backups must not blame
    /// it for that delay. So they time the requests only from when the primary is allowed to
    /// propose them again.
    fn pause_timers_for_debt(&mut self, requester: Requester, core: &Core) {
        if let Some(end) = end_of_debt_hold(requester, self.executed_at, core) {
            self.pool.delay_timers(requester, end);
        }
    }

    /// Re-evaluates which clients are over their limits, after the replicated state has changed. We
    /// release all queues that the primary was holding back, since the scheduler checks them again
    /// when it picks a batch. For clients that are still over their rate limit, we pause the timers
    /// by which a backup would blame the primary.
    fn on_new_state(&mut self, core: &Core) {
        self.executed_at = core.now;
        self.pool.end_all_holds();
        for requester in Vec::from_iter(self.pool.requesters()) {
            self.pause_timers_for_debt(requester, core);
        }
    }

    /// Treats an item as if it had been waiting since this earlier time, so that the primary's
    /// deadline for it comes sooner.
    pub(crate) fn backdate(&mut self, key: ItemKey, since: Instant) {
        self.pool.backdate(key, since);
    }

    /// Marks an item of a proposed batch, so that it is not proposed again.
    pub(crate) fn mark_proposed(&mut self, item: &BatchItem) {
        self.pool.mark_proposed(item.key());
    }

    /// Removes the items that the batch just executed has completed or made invalid, and updates
    /// the measurements for scheduling. Returns how many senders still have items, apart from those
    /// that the primary was holding back.
    pub(crate) fn on_executed(&mut self, executed: &BatchOutcome, core: &Core) -> usize {
        let executor = &core.executor;
        if core.views().is_primary() {
            self.scheduler.on_executed(&executed.items, core);
        }

        let mut sessions = BTreeMap::new();
        for item in &executed.items {
            match item.outcome {
                ItemOutcome::Skipped => self.pool.propose_again(item.key),
                _ => self.pool.remove(item.key),
            }
            if let ItemKey::Request(key) = item.key {
                let through = sessions.entry((key.client, key.session)).or_insert(0);
                *through = item.last.max(*through);
                if item.outcome == ItemOutcome::Executed {
                    self.estimates.learn(item);
                }
            }
        }
        for session in executed.expired.iter().flat_map(|client| self.pool.sessions_of(*client)) {
            sessions.entry(session).or_insert(0);
        }
        for (session, through) in sessions {
            self.remove_settled(session, through, executor.state());
        }
        if executed.planned || executed.changed_clients {
            self.remove_invalid_items(core);
        }
        if executed.changed_timers {
            self.pool.remove_void_of_replicas(|item| match item {
                BatchItem::TimerReport(report) => !executor.accepts_report(&report.body),
                BatchItem::Request(_) | BatchItem::NextKey(_) => false,
            });
        }
        let waiting = self.pool.unheld_requesters();
        self.on_new_state(core);
        self.schedule_offer(core);
        waiting
    }

    /// Removes a session's finished requests: those that have no operation left to execute.
    /// `through` is the highest request number that may have just been executed, so later requests
    /// need no check.
    fn remove_settled(
        &mut self,
        (client, session): (ClientId, SessionId),
        through: u64,
        state: &State,
    ) {
        let is_open = |number| state.status(client, session, number) == NumberStatus::Open;
        let acknowledged = state.acknowledged(client, session);
        self.pool.remove_settled((client, session), acknowledged, through, is_open);
    }

    /// Removes the items that are already executed or invalid according to a fetched state.
    ///
    /// The remaining requests are marked as unproposed, unless they are in a batch after the
    /// fetched state. The reason is that a batch which the state transfer skipped might have
    /// refused a request, and that request must be proposed again.
    pub(crate) fn on_state_fetched(&mut self, core: &Core) {
        for client in self.pool.clients() {
            for session in self.pool.sessions_of(client) {
                self.remove_settled(session, u64::MAX, core.executor.state());
            }
        }
        self.remove_invalid_items(core);
        self.on_new_state(core);
        self.pool.forget_proposed();
        let accepted = core.views().accepted(core.executed().next());
        for batch in accepted.filter_map(|(_, digest)| core.batches.get(digest)) {
            for item in batch.items() {
                self.pool.mark_proposed(item.key());
            }
        }
    }

    /// Marks all items as unproposed, and as not yet reported to the primary, because the new
    /// primary may not know them.
    ///
    /// The scheduler keeps its round-robin position. If it started over and views were short, the
    /// same clients would be served first in every view, and the others never.
    pub(crate) fn on_enter_view(&mut self, now: Instant) {
        self.pool.begin_view();
        self.offers = Offers::due_at(now);
    }

    /// Removes key announcements and timer reports, because their signatures are valid only in the
    /// epoch that has ended.
    pub(crate) fn on_new_epoch(&mut self) {
        self.pool.remove_void_of_replicas(|_| true);
    }

    /// Removes all items that can no longer have an effect.
    pub(crate) fn remove_invalid_items(&mut self, core: &Core) {
        self.pool.remove_void(|item| !core.executor.is_open(item, core.wall_clock));
    }

    // Batching, as the primary (NC-3).

    /// Releases the clients whose rate limit has held their requests back until now.
    pub(crate) fn end_expired_holds(&mut self, now: Instant) {
        self.pool.end_expired_holds(now);
    }

    /// Returns the items of the next batch, and marks them as proposed. The batch should not exceed
    /// `usual_bytes`, and `agreement_time` is how long agreement takes without any load.
    pub(crate) fn take_batch(
        &mut self,
        usual_bytes: usize,
        agreement_time: Span,
        core: &Core,
    ) -> Vec<BatchItem> {
        if self.pool.ready_requesters() == 0 {
            return Vec::new();
        }
        let conditions = Conditions {
            core,
            estimates: &self.estimates,
            agreement_time,
            usual_bytes,
            executed_at: self.executed_at,
        };
        self.scheduler.pick(&mut self.pool, &conditions)
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Mempool {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Mempool {
                nested: pool, scheduler, estimates, offers;
                fixed: executed_at;
            });
        }
    }
}
