//! Compares the clocks of the replicas with each other, and with that of this host.

use super::HealthCause;
use quorate_client::internal::ClockOffset;
use quorate_core::types::{Committee, ReplicaId, Span};
use std::collections::BTreeMap;

/// A clock is reported if it is off by the time tolerance divided by this.
const SKEW_DIVISOR: u64 = 4;

type Clocks = BTreeMap<ReplicaId, ClockOffset>;

/// `clocks` are relative to this host's.
pub(super) fn find_causes(
    clocks: &Clocks,
    committee: Committee,
    tolerance: Span,
) -> Vec<HealthCause> {
    let Some(median) = median(clocks, committee) else { return Vec::new() };
    let tolerance_ms = tolerance.0 / 1_000;
    let is_skewed = |clock: ClockOffset| least_distance_ms(clock) > tolerance_ms / SKEW_DIVISOR;
    let mut skewed = offsets_from_median(clocks, committee);
    skewed.retain(|_, clock| is_skewed(*clock));
    if 2 * skewed.len() >= clocks.len() {
        return vec![HealthCause::ClocksSplit];
    }

    let mut causes = Vec::new();
    // The agreed time follows the median. Unlike the time of the last batch, that also advances in
    // an idle or stalled cluster.
    if is_skewed(median) {
        let do_replicas_agree = skewed.is_empty();
        causes.push(HealthCause::AgreedTimeSkew { ms: median.ms, do_replicas_agree });
        // A clock that agrees with this host's may be the only right one.
        skewed.retain(|id, _| is_skewed(clocks[id]));
    }
    for (replica, clock) in skewed {
        causes.push(HealthCause::ClockSkew { replica, ms: clock.ms, tolerance_ms });
    }
    causes
}

fn least_distance_ms(clock: ClockOffset) -> u64 {
    clock.ms.unsigned_abs().saturating_sub(clock.error_ms)
}

/// Among `2f + 1` clocks, the median lies between two correct ones. With fewer, there is no result.
/// The local clock only chooses between two middle ones.
fn median(clocks: &Clocks, committee: Committee) -> Option<ClockOffset> {
    if clocks.len() <= 2 * committee.faults() {
        return None;
    }
    let mut sorted: Vec<ClockOffset> = clocks.values().copied().collect();
    sorted.sort_by_key(|clock| clock.ms);
    let lower = sorted[(sorted.len() - 1) / 2];
    let upper = sorted[sorted.len() / 2];
    Some(std::cmp::min_by_key(lower, upper, |clock| clock.ms.unsigned_abs()))
}

/// Returns each clock's offset from the median, if there is one.
pub(super) fn offsets_from_median(clocks: &Clocks, committee: Committee) -> Clocks {
    let Some(median) = median(clocks, committee) else { return Clocks::new() };
    let from_median = |clock: &ClockOffset| ClockOffset {
        ms: clock.ms.saturating_sub(median.ms),
        error_ms: clock.error_ms.saturating_add(median.error_ms),
    };
    clocks.iter().map(|(id, clock)| (*id, from_median(clock))).collect()
}
