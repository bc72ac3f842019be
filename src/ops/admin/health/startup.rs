//! Tells replicas that are starting from those that are cut off.
//!
//! A new process needs a moment to connect to the others. Until then, the reports look exactly like
//! those of a network partition, and only the replica's age tells the difference.

use super::{ReplicaProblem, Row};
use quorate_core::types::Committee;
use quorate_net::node_status::{NotReady, ReportedParticipation};

/// For how long after its start a replica may still be connecting. After that, the usual diagnosis
/// applies.
const STARTUP_MS: u64 = 10_000;

/// Marks the new replicas that are still connecting. One that lies about its age gains nothing,
/// because it then does not count as participating.
pub(super) fn mark_starting(rows: &mut [Row]) {
    for index in 0..rows.len() {
        let row = &rows[index];
        let mut others = rows.iter().filter(|other| other.id != row.id && other.answer.is_ok());
        let is_connecting = match row.problem {
            Some(problem) => ends_once_connected(problem),
            // Only the younger end of a missing link is connecting. Otherwise, one restart in a new
            // cluster would make the working replicas look as if they were starting.
            None => {
                others.any(|other| !row.is_linked_to(other) && uptime_ms(row) <= uptime_ms(other))
            }
        };
        if is_new(row) && is_connecting {
            rows[index].problem = Some(ReplicaProblem::Starting);
        }
    }
}

/// Whether the cluster as a whole is starting.
pub(super) fn is_cluster_starting(rows: &[Row], committee: Committee) -> bool {
    // With fewer new replicas, the others are down or have run for a while. Their outage must not
    // pass for a start, even if some replicas restart again and again, or lie about their age.
    let new = rows.iter().filter(|row| is_new(row)).count();
    new >= committee.quorum()
        && rows.iter().any(|row| row.problem == Some(ReplicaProblem::Starting))
}

/// Whether a replica's start may explain its missing connections. A worse problem, such as wrong
/// answers, takes the place of [`ReplicaProblem::Starting`].
pub(super) fn may_be_connecting(row: &Row) -> bool {
    is_new(row)
        && row
            .problem
            .is_some_and(|problem| problem == ReplicaProblem::Starting || problem.is_byzantine())
}

fn is_new(row: &Row) -> bool {
    uptime_ms(row).is_some_and(|ms| ms < STARTUP_MS)
}

fn uptime_ms(row: &Row) -> Option<u64> {
    row.answer.as_ref().ok().map(|status| status.uptime_ms)
}

fn ends_once_connected(problem: ReplicaProblem) -> bool {
    matches!(
        problem,
        ReplicaProblem::UnreachableForPeers
            | ReplicaProblem::NotReady(
                NotReady::CutOff { .. } | NotReady::NotVoting(ReportedParticipation::Starting)
            )
    )
}
