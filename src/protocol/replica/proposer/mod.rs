//! The primary's decision to propose a batch now, or to wait (NC-3). **A mistake here makes the
//! cluster slow.**
//!
//! The primary asks the [`Proposer`] three questions, in this order:
//!
//! 1. Is there room for another batch ([`Proposer::next_seq`])? The pipeline limits the number of
//!    batches in progress, and `congestion_window` limits their bytes.
//! 2. Is it time for one ([`Proposer::decide`])? `batching_delay` holds a small batch back while
//!    more requests are expected. An epoch that is ending also needs empty batches (CP-4).
//! 3. If not, when should it ask again ([`Proposer::deadline`])?
//!
//! The last two depend only on a [`Situation`], so a new rule belongs in `batching_delay`, with a
//! field in the situation for each new fact that it needs, and a case in `tests`.
//!
//! Which requests go into the batch is a matter of fairness, and is decided by the mempool.

mod batching_delay;
mod congestion_window;
#[cfg(test)]
mod tests;

use crate::ReplicaSettings;
use crate::core::Core;
use crate::mempool::Pool;
use crate::peers::Peers;
use crate::watchdog::Watchdog;
use batching_delay::BatchingDelay;
use congestion_window::CongestionWindow;
use quorate_core::types::{Instant, Seq, Span};
use quorate_execution::ExecutedItem;
use quorate_message::Parameters;

/// What the decision about the next batch depends on.
#[derive(Clone, Copy)]
pub(crate) struct Situation<'a> {
    now: Instant,
    settings: &'a ReplicaSettings,
    parameters: &'a Parameters,
    batches_in_progress: u64,
    /// The number and size of the waiting items that could be proposed now.
    items: usize,
    bytes: usize,
    /// How many senders these items have.
    ready_senders: usize,
    /// Whether a client is held back because it has too much work in progress.
    has_busy_client: bool,
    /// When the first client that is over its rate limit may be served again.
    first_release: Option<Instant>,
    /// How long agreement usually takes at the current load.
    median_agreement: Span,
    /// When a batch is due even if it is empty.
    empty_batch_due: Option<Instant>,
}

impl<'a> Situation<'a> {
    pub(crate) fn before(
        seq: Seq,
        pool: &Pool,
        peers: &Peers,
        watchdog: &Watchdog,
        core: &'a Core,
    ) -> Situation<'a> {
        let (items, bytes) = pool.backlog();
        Situation {
            now: core.now,
            settings: &core.settings,
            parameters: &core.epoch.parameters,
            batches_in_progress: seq.previous().since(core.executed()),
            items,
            bytes,
            ready_senders: pool.ready_requesters(),
            has_busy_client: pool.has_full_window(),
            first_release: pool.hold_deadlines().min(),
            median_agreement: watchdog.timeouts().agreement_time(),
            empty_batch_due: empty_batch_due(watchdog.last_progress(), peers, core),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Decision {
    Wait,
    /// Propose the waiting items, unless the mempool holds all of them back.
    Propose,
    ProposeEvenIfEmpty,
}

#[derive(Default)]
pub(crate) struct Proposer {
    delay: BatchingDelay,
    congestion_window: CongestionWindow,
}

impl Proposer {
    /// The sequence number of the next batch, if this replica is the primary and has room for one.
    pub(crate) fn next_seq(&self, core: &Core) -> Option<Seq> {
        let next = core.agreement.next_seq(core.executed())?;
        let in_progress = next.previous().since(core.executed());
        let has_room = in_progress < core.pipeline()
            && core.proposed_bytes_above(core.executed())
                < self.congestion_window.bytes(&core.epoch.parameters);
        has_room.then_some(next)
    }

    pub(crate) fn decide(&mut self, situation: &Situation<'_>) -> Decision {
        let decision = if situation.empty_batch_due.is_some_and(|due| due <= situation.now) {
            Decision::ProposeEvenIfEmpty
        } else if self.delay.should_delay(situation) {
            return Decision::Wait;
        } else {
            Decision::Propose
        };
        self.delay.end();
        decision
    }

    /// Returns when the decision may change, even if no further request arrives.
    pub(crate) fn deadline(&self, situation: &Situation<'_>) -> Option<Instant> {
        let deadlines =
            [situation.empty_batch_due, situation.first_release, self.delay.deadline(situation)];
        deadlines.into_iter().flatten().min()
    }

    /// A batch usually takes at most half of the congestion window, so that the next batch can be
    /// sent while this one is being agreed on.
    pub(crate) fn usual_batch_bytes(&self, parameters: &Parameters) -> usize {
        usize::try_from(self.congestion_window.bytes(parameters) / 2).unwrap_or(usize::MAX)
    }

    /// The time that agreement takes without any load, as far as it is known.
    pub(crate) fn min_agreement(&self) -> Span {
        self.delay.min_agreement()
    }

    // Events.

    pub(crate) fn on_proposed(&mut self, seq: Seq, bytes: usize, core: &Core) {
        let in_progress = core.proposed_bytes_above(core.executed()) + bytes as u64;
        self.congestion_window.on_proposed(seq, in_progress, core.now);
    }

    /// `waiting` is the number of senders that still have items in the pool, and are not held back.
    pub(crate) fn on_executed(
        &mut self,
        items: &[ExecutedItem],
        waiting: usize,
        pool: &Pool,
        core: &Core,
    ) {
        let seq = core.executed();
        self.delay.count_clients(seq, items, waiting, pool);
        if core.views().is_primary()
            && let Some(proposed) = core.proposals.accepted_at(seq)
        {
            self.delay.measure_agreement(core.now.since(proposed));
        }
        self.congestion_window.on_executed(seq, core.now);
    }

    pub(crate) fn on_state_fetched(&mut self, core: &Core) {
        self.congestion_window.on_executed(core.executed(), core.now);
    }

    pub(crate) fn on_enter_view(&mut self) {
        self.congestion_window.begin_view();
    }
}

/// Returns when the primary should propose an empty batch, if the epoch needs one (CP-4).
fn empty_batch_due(last_progress: Instant, peers: &Peers, core: &Core) -> Option<Instant> {
    if !core.needs_empty_batches() {
        return None;
    }
    if (core.epoch_end().is_some() && can_quorum_save_quickly(peers, core))
        || core.lacks_first_checkpoint(core.highest_proposed())
    {
        return Some(last_progress);
    }
    // Otherwise we propose empty batches slowly, one at a time, because the epoch cannot end yet.
    // The epoch might be waiting for new voting keys. That wait times out by the timestamps of
    // batches, so an occasional batch is enough. Or the epoch might be waiting for replicas to save
    // their states. Going slowly then leaves its remaining sequence numbers for clients' requests.
    let is_idle = core.highest_proposed() == core.executed();
    let pause = core.settings.view_change_timeout.halved().halved();
    is_idle.then(|| last_progress.plus(pause))
}

/// Whether a quorum of members has little state left to save. Only then does the primary rush to the
/// end of the epoch with empty batches. We can take the members' word for how much they have to
/// save, because the epoch cannot end before a quorum has saved its last state anyway.
fn can_quorum_save_quickly(peers: &Peers, core: &Core) -> bool {
    let slow = usize::from(core.states.has_much_to_save()) + peers.count_with_much_to_save();
    let committee = core.epoch.committee();
    slow + committee.quorum() <= committee.size()
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Proposer {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Proposer {
                nested: delay, congestion_window;
            });
        }
    }
}
