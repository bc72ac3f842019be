//! Batching delay: holds back a batch that is too small to be worth a round of votes.
//!
//! Clients whose requests were executed together send their next ones at nearly the same time. A
//! primary that proposed the first of these at once would order it alone. So it waits until all
//! expected clients have sent a request, but not longer than agreement takes.

use super::pool::{Requester, requester_of};
use crate::Replica;
use crate::serve::executor::ExecutedItem;
use quorate_core::types::{Instant, Seq};
use quorate_message::Parameters;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// Range for the number of items that are enough for a batch. Within it, half of the expected
/// clients are enough: one batch can fill up while another is agreed on.
const ENOUGH_ITEMS: RangeInclusive<usize> = 64..=256;

/// Bytes that are enough for a batch.
const ENOUGH_BYTES: usize = 64 << 10;

/// Maximum items in a batch, and maximum bytes of all items together.
pub(crate) fn batch_limits(parameters: &Parameters) -> (usize, usize) {
    /// Bytes of a batch besides its items: the time and two lengths.
    const OVERHEAD: u64 = 64;
    let max_items = usize::try_from(parameters.batch_items).unwrap_or(usize::MAX);
    let max_bytes = parameters.batch_bytes.saturating_sub(OVERHEAD);
    (max_items, usize::try_from(max_bytes).unwrap_or(usize::MAX))
}

/// The state of the batching delay at the primary.
#[derive(Default)]
pub(crate) struct BatchingDelay {
    /// Clients that were served by the last executed batch, or had requests in the pool then.
    expected_clients: usize,
    /// When the current delay began.
    since: Option<Instant>,
}

impl BatchingDelay {
    /// Counts the clients that will probably send a request soon, after a batch was executed.
    ///
    /// Expects the `waiting` requesters, and the served clients that do not wait.
    pub(crate) fn count_expected_clients(
        &mut self,
        executed: &[ExecutedItem],
        waiting: usize,
        is_waiting: impl Fn(Requester) -> bool,
    ) {
        let served: BTreeSet<Requester> =
            executed.iter().map(|item| requester_of(item.key).0).collect();
        let clients = served.into_iter().filter(|served| matches!(served, Requester::Client(_)));
        self.expected_clients = waiting + clients.filter(|client| !is_waiting(*client)).count();
    }

    /// Ends the delay, because the requests are proposed.
    pub(crate) fn end(&mut self) {
        self.since = None;
    }
}

impl Replica {
    /// Whether to hold the batch for this number back until more requests arrive.
    pub(crate) fn should_delay_batch(&mut self, seq: Seq) -> bool {
        let (items, bytes) = self.pool.backlog();
        let (max_items, max_bytes) = batch_limits(&self.epoch.parameters);
        let expected = self.batching_delay.expected_clients;
        let enough_items = expected.div_ceil(2).clamp(*ENOUGH_ITEMS.start(), *ENOUGH_ITEMS.end());
        if items >= max_items.min(enough_items) || bytes >= max_bytes.min(ENOUGH_BYTES) {
            return false;
        }
        if !self.allows_small_batch(seq) {
            return true;
        }
        if items == 0 || self.pool.ready_requesters() >= expected {
            return false;
        }
        self.batching_delay.since.get_or_insert(self.now.instant);
        self.batching_deadline().is_some_and(|due| self.now.instant < due)
    }

    /// Returns when this primary must propose a batch, even if no further request arrives.
    pub(crate) fn proposal_deadline(&self) -> Option<Instant> {
        self.empty_batch_deadline().into_iter().chain(self.batching_deadline()).min()
    }

    /// Returns when the delayed requests are proposed at the latest.
    fn batching_deadline(&self) -> Option<Instant> {
        let since = self.batching_delay.since?;
        let seq = self.next_seq_to_propose().filter(|seq| self.allows_small_batch(*seq));
        let has_requests = self.pool.ready_requesters() > 0;
        let max_delay = || self.settings.batching_delay.min(self.progress.agreement_time());
        (seq.is_some() && has_requests).then(|| since.plus(max_delay()))
    }

    /// Whether few enough batches are in progress that this one may be small.
    fn allows_small_batch(&self, seq: Seq) -> bool {
        seq.previous().since(self.executed()) < self.settings.eager_batches
    }
}
