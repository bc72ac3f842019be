//! What the watchdog and the mempool may read.

use crate::ReplicaSettings;
use crate::agreement::checkpoints::Checkpoints;
use crate::agreement::entries::Entries;
use crate::agreement::views::Views;
use crate::serve::reads::Reads;
use crate::sync::peers::Peers;
use quorate_core::types::{Instant, ReplicaId, Seq, Timestamp};
use quorate_execution::Executor;
use quorate_message::ActiveEpoch;

/// A read-only view of a replica. It includes neither the signing keys nor the effects.
pub(crate) struct Observation<'a> {
    pub(crate) id: ReplicaId,
    pub(crate) now: Instant,
    pub(crate) wall_clock: Timestamp,
    pub(crate) may_vote: bool,
    pub(crate) is_in_transfer: bool,
    pub(crate) executed: Seq,
    /// The highest executed number with a commit certificate.
    pub(crate) provable_through: Seq,
    pub(crate) window_end: Seq,
    pub(crate) settings: &'a ReplicaSettings,
    pub(crate) epoch: &'a ActiveEpoch,
    pub(crate) views: &'a Views,
    pub(crate) entries: &'a Entries,
    pub(crate) checkpoints: &'a Checkpoints,
    pub(crate) executor: &'a Executor,
    pub(crate) reads: &'a Reads,
    pub(crate) peers: &'a Peers,
}

impl Observation<'_> {
    /// Whether this replica has entered its view, and is not the primary.
    pub(crate) fn is_active_backup(&self) -> bool {
        self.views.is_active() && !self.views.is_primary()
    }
}

/// Borrows an [`Observation`] from a replica. A method would borrow the whole replica, including
/// the component that receives the observation.
macro_rules! observe {
    ($replica:expr) => {
        &$crate::observation::Observation {
            id: $replica.id,
            now: $replica.now.instant,
            wall_clock: $replica.now.wall,
            may_vote: $replica.may_vote(),
            is_in_transfer: $replica.is_in_transfer(),
            executed: $replica.executed(),
            provable_through: $replica.provable_through(),
            window_end: $replica.window_end(),
            settings: &$replica.settings,
            epoch: &$replica.epoch,
            views: &$replica.views,
            entries: &$replica.entries,
            checkpoints: &$replica.checkpoints,
            executor: &$replica.executor,
            reads: &$replica.reads,
            peers: &$replica.peers,
        }
    };
}

pub(crate) use observe;
