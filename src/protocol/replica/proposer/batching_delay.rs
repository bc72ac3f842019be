//! Batching delay: holds back a batch that is too small to be worth a round of votes.
//!
//! Clients whose requests were executed together send their next ones at nearly the same time. A
//! primary that proposed the first of these at once would order it alone. So it waits until all
//! expected clients have sent a request, but not longer than agreement takes.
//!
//! With many clients, waiting for all of them would leave the replicas idle while the clients work,
//! and the other way round. So a batch is large enough once it serves half of the clients, and the
//! other half fills the next batch while this one is being agreed on.

use super::Situation;
use crate::mempool::{Pool, Requester, batch_limits, requester_of};
use quorate_core::types::{Instant, Seq, Span};
use quorate_execution::{ExecutedItem, ItemOutcome};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The lower and upper limit on the number of items at which a batch is proposed without delay.
/// Within these limits, that number is half the number of clients.
const ENOUGH_ITEMS: RangeInclusive<usize> = 64..=256;

/// A client counts as active if one of this many latest batches has served it. The last batch alone
/// would miss the clients whose replies or next requests are still on their way, and these are the
/// majority if the clients' hosts are busy.
const ACTIVE_BATCHES: u64 = 4;

/// A batch with this many bytes is proposed without delay.
const ENOUGH_BYTES: usize = 64 << 10;

/// If the replicas are far apart, the primary is allowed more small batches in progress. We divide
/// the time that agreement takes by this interval: for example, 50 ms allow ten batches.
const SMALL_BATCH_INTERVAL: Span = Span::milliseconds(5);

/// The state of the batching delay at the primary.
#[derive(Default)]
pub(super) struct BatchingDelay {
    /// The number of clients that we expect to send a request soon. It counts the clients that the
    /// last executed batch served, and those that had requests in the pool at that time.
    expected_clients: usize,
    /// The active clients, each with the latest batch that has served it. A client that uses both
    /// of its queues counts twice.
    active: BTreeMap<Requester, Seq>,
    /// When the current delay began.
    since: Option<Instant>,
    /// The shortest time that a batch of this primary has taken from its proposal to its execution.
    /// Unlike an average, the minimum does not grow with the load.
    min_agreement: Option<Span>,
}

impl BatchingDelay {
    /// Counts the active clients, and those that will probably send a request soon, after the batch
    /// `seq` was executed.
    ///
    /// We expect the clients that the batch has just served, and the `waiting` senders that have an
    /// item in the pool. Those leave out the senders that the primary holds back for exceeding a limit.
    pub(super) fn count_clients(
        &mut self,
        seq: Seq,
        executed: &[ExecutedItem],
        waiting: usize,
        pool: &Pool,
    ) {
        self.expected_clients = waiting;

        // A faulty primary can invent any number of clients, so only signed requests count.
        let signed = executed.iter().filter(|item| item.outcome != ItemOutcome::Unsigned);
        let served = signed.map(|item| requester_of(item.key));
        for client in served.filter(|served| served.client().is_some()) {
            let is_first_item = self.active.insert(client, seq) != Some(seq);
            self.expected_clients += usize::from(is_first_item && !pool.has_item_of(client));
        }
        self.active.retain(|_, served| seq.since(*served) < ACTIVE_BATCHES);
    }

    /// Notes how long one of this primary's batches has taken from its proposal to its execution.
    pub(super) fn measure_agreement(&mut self, taken: Span) {
        self.min_agreement = Some(self.min_agreement.map_or(taken, |least| least.min(taken)));
    }

    /// The time that agreement takes without any load, as far as it is known.
    pub(super) fn min_agreement(&self) -> Span {
        self.min_agreement.unwrap_or_default()
    }

    /// Ends the delay, because the requests are proposed.
    pub(super) fn end(&mut self) {
        self.since = None;
    }

    /// Whether to hold the next batch back until more requests arrive.
    pub(super) fn should_delay(&mut self, situation: &Situation<'_>) -> bool {
        let Situation { items, bytes, .. } = *situation;
        let (max_items, max_bytes) = batch_limits(situation.parameters);
        let expected = self.expected_clients;
        let clients = if self.is_crowded() { self.active.len().max(expected) } else { expected };
        let enough_items = clients.div_ceil(2).clamp(*ENOUGH_ITEMS.start(), *ENOUGH_ITEMS.end());
        if items >= max_items.min(enough_items) || bytes >= max_bytes.min(ENOUGH_BYTES) {
            return false;
        }
        if !self.allows_small_batch(situation) {
            return true;
        }
        if items == 0 || situation.ready_senders >= expected {
            return false;
        }
        self.since.get_or_insert(situation.now);
        self.deadline(situation).is_some_and(|due| situation.now < due)
    }

    /// Returns the time at which the delay ends, and the waiting requests are proposed even if no
    /// more have arrived.
    pub(super) fn deadline(&self, situation: &Situation<'_>) -> Option<Instant> {
        let since = self.since?;
        let may_propose = self.allows_small_batch(situation) && situation.ready_senders > 0;
        let delay = situation.settings.batching_delay.min(situation.median_agreement);
        may_propose.then(|| since.plus(delay))
    }

    /// Whether there are enough clients to keep the replicas' CPUs busy. If the replicas are far
    /// apart, the same clients mostly wait for the network, and larger batches would only delay them.
    fn is_crowded(&self) -> bool {
        self.active.len() > 2 * ENOUGH_ITEMS.start() && self.min_agreement() < SMALL_BATCH_INTERVAL
    }

    /// Whether few enough batches are in progress that this one may be small.
    ///
    /// A batch that is waiting for the network costs no CPU time, so more small batches are allowed
    /// if the replicas are far apart.
    fn allows_small_batch(&self, situation: &Situation<'_>) -> bool {
        let for_distance = self.min_agreement.map_or(0, |time| time.0 / SMALL_BATCH_INTERVAL.0);
        let usual = situation.settings.eager_batches.max(for_distance);
        let allowed = if situation.has_busy_client {
            // We allow one more small batch while a busy client is held back by its limit on work
            // in progress. Without the extra batch, the small requests of other clients would wait
            // twice: first for the busy client's current batch, and then for its next requests,
            // with which they would share a batch.
            usual.saturating_add(1)
        } else if self.is_crowded() {
            // A further small batch would only queue behind the one in progress. Its requests can
            // as well wait here, where later ones can join them.
            1
        } else {
            usual
        };
        situation.batches_in_progress < allowed
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};
    use quorate_message::batch::Lane;

    impl Invariants for BatchingDelay {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => BatchingDelay {
                counted: active;
                fixed: expected_clients, since, min_agreement;
            });
            let queues = Lane::ALL.len() * inspection.scale.clients;
            inspection.at_most("active clients", active.len(), queues);
        }
    }
}
