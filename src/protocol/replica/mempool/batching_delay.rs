//! Batching delay: holds back a batch that is too small to be worth a round of votes.
//!
//! Clients whose requests were executed together send their next ones at nearly the same time. A
//! primary that proposed the first of these at once would order it alone. So it waits until all
//! expected clients have sent a request, but not longer than agreement takes.
//!
//! With many clients, waiting for all of them would leave the replicas idle while the clients work,
//! and the other way round. So a batch is large enough once it serves half of the clients, and the
//! other half fills the next batch while this one is being agreed on.

use super::pool::{Pool, Requester, requester_of};
use crate::observation::Observation;
use quorate_core::types::{Instant, Seq, Span};
use quorate_execution::{ExecutedItem, ItemOutcome};
use quorate_message::Parameters;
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

/// Maximum items in a batch, and maximum bytes of all items together.
pub(super) fn batch_limits(parameters: &Parameters) -> (usize, usize) {
    /// Bytes of a batch besides its items: the timestamp and two lengths.
    const OVERHEAD: u64 = 64;
    let max_items = usize::try_from(parameters.batch_items).unwrap_or(usize::MAX);
    let max_bytes = parameters.batch_bytes.saturating_sub(OVERHEAD);
    (max_items, usize::try_from(max_bytes).unwrap_or(usize::MAX))
}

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
    /// We expect the clients that the batch has just served, and the senders that have an item in
    /// the pool. Senders that the primary is holding back for exceeding a limit are left out.
    pub(super) fn count_clients(&mut self, seq: Seq, executed: &[ExecutedItem], pool: &Pool) {
        self.expected_clients = pool.unheld_requesters();

        // A faulty primary can invent any number of clients, so only signed requests count.
        let signed = executed.iter().filter(|item| item.outcome != ItemOutcome::Unsigned);
        let served = signed.map(|item| requester_of(item.key));
        for client in served.filter(|served| served.client().is_some()) {
            let is_first_item = self.active.insert(client, seq) != Some(seq);
            self.expected_clients += usize::from(is_first_item && !pool.has_item_of(client));
        }
        self.active.retain(|_, served| seq.since(*served) < ACTIVE_BATCHES);
    }

    /// Measures how long the batch that was just executed took since its proposal, if this replica
    /// is the primary.
    pub(super) fn measure_agreement(&mut self, replica: &Observation<'_>) {
        let accepted_at =
            replica.proposals.accepted_at(replica.executed).filter(|_| replica.views.is_primary());
        let taken = accepted_at.map(|at| replica.now.since(at));
        self.min_agreement = self.min_agreement.into_iter().chain(taken).min();
    }

    /// The time that agreement takes without any load, as far as it is known.
    pub(super) fn min_agreement(&self) -> Span {
        self.min_agreement.unwrap_or_default()
    }

    /// Ends the delay, because the requests are proposed.
    pub(super) fn end(&mut self) {
        self.since = None;
    }

    /// Whether to hold the batch for this sequence number back until more requests arrive.
    pub(super) fn should_delay(
        &mut self,
        seq: Seq,
        pool: &Pool,
        agreement_time: impl FnOnce() -> Span,
        replica: &Observation<'_>,
    ) -> bool {
        let (items, bytes) = pool.backlog();
        let (max_items, max_bytes) = batch_limits(&replica.epoch.parameters);
        let expected = self.expected_clients;
        let clients = if self.is_crowded() { self.active.len().max(expected) } else { expected };
        let enough_items = clients.div_ceil(2).clamp(*ENOUGH_ITEMS.start(), *ENOUGH_ITEMS.end());
        if items >= max_items.min(enough_items) || bytes >= max_bytes.min(ENOUGH_BYTES) {
            return false;
        }
        if !self.allows_small_batch(seq, pool, replica) {
            return true;
        }
        if items == 0 || pool.ready_requesters() >= expected {
            return false;
        }
        self.since.get_or_insert(replica.now);
        self.deadline(seq, pool, agreement_time, replica).is_some_and(|due| replica.now < due)
    }

    /// Returns the time at which the delay ends, and the waiting requests are proposed for `seq`
    /// even if no more have arrived.
    pub(super) fn deadline(
        &self,
        seq: Seq,
        pool: &Pool,
        agreement_time: impl FnOnce() -> Span,
        replica: &Observation<'_>,
    ) -> Option<Instant> {
        let since = self.since?;
        let may_propose =
            self.allows_small_batch(seq, pool, replica) && pool.ready_requesters() > 0;
        may_propose.then(|| since.plus(replica.settings.batching_delay.min(agreement_time())))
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
    fn allows_small_batch(&self, seq: Seq, pool: &Pool, replica: &Observation<'_>) -> bool {
        let for_distance = self.min_agreement.map_or(0, |time| time.0 / SMALL_BATCH_INTERVAL.0);
        let usual = replica.settings.eager_batches.max(for_distance);
        let allowed = if pool.has_full_window() {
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
        seq.previous().since(replica.executed) < allowed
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
