//! What a cluster that executes nothing is waiting for.
//!
//! This names a step of the protocol, and no replica. From outside, a vote that was withheld looks
//! like one that was lost or ignored.

use super::Row;
use quorate_core::types::Committee;
use quorate_net::node_status::NodeStatus;
use std::fmt;

/// What must happen before the next request is executed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Awaited {
    /// This many more replicas must participate.
    Replicas(usize),
    Checkpoint,
    NewView,
    Batch,
}

impl Awaited {
    /// Returns `None` if a quorum may participate, and too few replicas report that they wait.
    pub(super) fn find(rows: &[Row], committee: Committee, window: u64) -> Option<Awaited> {
        let participating = rows.iter().filter(|row| row.problem.is_none()).count();
        if participating < committee.quorum() {
            let unseen = rows.iter().filter(|row| row.is_reached_only_by_peers(rows, committee));
            let missing = committee.quorum().saturating_sub(participating + unseen.count());
            return (missing > 0).then_some(Awaited::Replicas(missing));
        }
        let statuses = rows.iter().flat_map(|row| &row.answer);
        let reported = Vec::from_iter(statuses.filter_map(|status| Awaited::by(status, window)));
        // A replica that is behind still waits for a batch when the window of the others is full.
        // No batch or new view helps then, so the checkpoint comes first.
        [Awaited::Checkpoint, Awaited::NewView, Awaited::Batch].into_iter().find(|step| {
            reported.iter().filter(|other| *other == step).count() >= committee.weak_quorum()
        })
    }

    /// What one replica waits for, by its own report.
    pub(super) fn by(status: &NodeStatus, window: u64) -> Option<Awaited> {
        let epoch_end = status.change.as_ref().and_then(|change| change.end).unwrap_or(u64::MAX);
        if status.executed >= status.stable.saturating_add(window).min(epoch_end) {
            Some(Awaited::Checkpoint)
        } else if !status.active {
            Some(Awaited::NewView)
        } else {
            (status.no_progress_ms > 0).then_some(Awaited::Batch)
        }
    }
}

impl fmt::Display for Awaited {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Awaited::Replicas(1) => out.write_str("1 more replica to participate"),
            Awaited::Replicas(count) => write!(out, "{count} more replicas to participate"),
            Awaited::Checkpoint => out.write_str("a quorum to sign the same checkpoint"),
            Awaited::NewView => out.write_str("a view change to end"),
            Awaited::Batch => out.write_str("a batch to be proposed, and a quorum to vote for it"),
        }
    }
}
