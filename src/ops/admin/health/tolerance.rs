//! How many replicas can be stopped now, whichever they are.
//!
//! A spare replica hides a cut link or a slow replica. Without it, a quorum needs every vote of its
//! members. So only a group counts in which each replica is current, and works with each other one.

use super::row::Row;
use quorate_core::types::{Committee, Span};

/// With syncs this slow, the two rounds of votes take the whole default view-change timeout.
const MAX_SYNC_MS: u64 = 1_000;

/// The number of replicas by which such a group exceeds a quorum.
pub(super) fn count_spare_replicas(
    rows: &[Row],
    committee: Committee,
    time_tolerance: Span,
) -> usize {
    let is_fit =
        |row: &&Row| row.problem.is_none() && row.sync_ms().is_none_or(|ms| ms < MAX_SYNC_MS);
    let work_together = |first: &Row, second: &Row| {
        first.id == second.id
            || (first.is_linked_to(second)
                && clock_gap_ms(first, second) <= time_tolerance.0 / 1_000)
    };
    let mut group: Vec<&Row> = rows.iter().filter(is_fit).collect();
    // Finding the largest group takes exponential time. A smaller one only understates the
    // tolerance.
    loop {
        let conflicts = |row| group.iter().filter(|other| !work_together(row, other)).count();
        match group.iter().map(|row| (conflicts(row), row.id)).max() {
            Some((1.., worst)) => group.retain(|row| row.id != worst),
            _ => return group.len().saturating_sub(committee.quorum()),
        }
    }
}

fn clock_gap_ms(first: &Row, second: &Row) -> u64 {
    first.clock.zip(second.clock).map_or(0, |(first, second)| first.ms.abs_diff(second.ms))
}
