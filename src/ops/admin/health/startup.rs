//! Tells a cluster that is starting from one that is broken.
//!
//! Replicas start one after another, and each needs a moment to connect to the others. Until then, their reports look
//! exactly like those of a network partition, and only their age tells the difference.

use super::{Cause, Problem, Row};
use quorate_core::types::Committee;
use quorate_net::status::{NotReady, Participation};

/// For how long after their start replicas may still be connecting. After that, the usual diagnosis applies.
const STARTUP_MS: u64 = 10_000;

/// Replaces the findings that the start of the cluster explains. Returns whether there were any.
pub(super) fn explain(rows: &mut [Row], causes: &mut Vec<Cause>, committee: Committee) -> bool {
    let is_new = |row: &Row| row.answer.as_ref().is_ok_and(|status| status.uptime_ms < STARTUP_MS);
    // With fewer, the others are down or have run for a while. Their outage must not pass for a start, even if
    // some replicas restart again and again, or lie about their age.
    if rows.iter().filter(|row| is_new(row)).count() < committee.quorum() {
        return false;
    }
    let mut is_starting = false;
    for row in rows {
        if is_new(row) && row.problem.is_some_and(ends_once_connected) {
            row.problem = Some(Problem::Starting);
            is_starting = true;
        }
    }
    let found = causes.len();
    causes.retain(|cause| !matches!(cause, Cause::Partition(_) | Cause::CutLinks(_)));
    is_starting || causes.len() < found
}

fn ends_once_connected(problem: Problem) -> bool {
    matches!(
        problem,
        Problem::UnreachableForPeers
            | Problem::NotReady(
                NotReady::CutOff { .. } | NotReady::NotVoting(Participation::Starting)
            )
    )
}
