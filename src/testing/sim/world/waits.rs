//! Measures the longest waits of a run with hostile parties, for the search for stalls.
//!
//! Only the client's wait has a bound. But a client notices nothing while one correct replica is
//! stuck, until a further move makes the cluster depend on that replica. The other waits let the
//! search recognise such a half of an attack.

use super::{Client, World};
use quorate_core::types::{Instant, ReplicaId, Seq, Span};
use std::collections::BTreeMap;

/// What a correct client or replica waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Wait {
    /// A client waits for the outcome of a request.
    Outcome,
    /// A replica waits for the next batch, which another one has executed.
    Batch,
    /// A replica fetches a state.
    State,
    /// A replica has filled its window, and waits for a stable checkpoint.
    Checkpoint,
    /// A replica has left its view, and waits for the next one.
    View,
}

/// The longest wait of each kind.
pub type LongestWaits = BTreeMap<Wait, Span>;

#[derive(Default)]
pub(super) struct Waits {
    pub(super) longest: LongestWaits,
    /// When each replica was last seen without each wait.
    began: BTreeMap<(ReplicaId, Wait), Instant>,
    executed: BTreeMap<ReplicaId, Seq>,
}

impl Waits {
    pub(super) fn record(&mut self, wait: Wait, time: Span) {
        let longest = self.longest.entry(wait).or_default();
        *longest = time.max(*longest);
    }
}

impl World {
    /// Whether the moves are over, and no client waits any more. The run then ends, because it would
    /// take as long again to let all leases expire.
    pub(super) fn has_measured_all_waits(&self) -> bool {
        !self.plan.players.is_empty()
            && self.healed.is_some()
            && self.clients.iter().all(Client::is_idle)
    }

    pub(super) fn measure_waits_of_replicas(&mut self) {
        let correct = self.nodes.iter().filter(|node| node.byzantine.is_none());
        for replica in correct.filter_map(|node| node.replica.as_ref()) {
            let executed = replica.executed();
            let is_still = self.waits.executed.insert(replica.id(), executed) == Some(executed);
            let conditions = [
                (Wait::Batch, is_still && executed.0 < self.checker.executed()),
                (Wait::State, replica.is_in_transfer()),
                (Wait::Checkpoint, executed.since(replica.stable()) >= self.plan.parameters.window),
                (Wait::View, !replica.is_active()),
            ];
            for (wait, is_waiting) in conditions {
                let began = self.waits.began.entry((replica.id(), wait)).or_default();
                if !is_waiting {
                    *began = self.now;
                }
                let time = self.now.since(*began);
                self.waits.record(wait, time);
            }
        }
    }
}
