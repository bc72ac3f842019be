//! Decides when to set the agreed time back, after wrong clocks have moved it into the future
//! (TM-6). The agreed time is the cluster's clock, which follows the timestamps of the batches.
//!
//! Those timestamps cannot show that the agreed time is wrong, because a faulty primary can make
//! them jump back and forth. Instead, each member reports when the agreed time is far ahead of its
//! own clock, and a quorum of reports sets the time back. With correct clocks, that never happens.

use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::types::{ReplicaId, Span, Timestamp};
use quorate_core::wire::List;
use quorate_message::FutureTime;

/// The cluster's clock is set back once a quorum of members report that it is too far ahead. Each
/// report counts only for this long. Without this limit, clocks that were wrong on different days
/// could add up to a quorum.
const REPORT_LIFETIME: Frozen<Span> = Span::seconds(60);

#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
pub struct TimeCorrection {
    /// How often the agreed time was set back.
    corrections: u64,
    /// The members that have reported that the agreed time (the cluster's clock) is too far ahead,
    /// each with the timestamp that it reported. The list is cleared by a correction or a new
    /// epoch.
    reports: List<(ReplicaId, Timestamp)>,
}

fn is_recent(reported: Timestamp, agreed: Timestamp) -> bool {
    reported <= agreed && agreed.distance(reported) <= REPORT_LIFETIME
}

impl TimeCorrection {
    /// Builds the report with which a member says that this agreed time is in the future.
    pub(super) fn report_of(&self, time: Timestamp) -> FutureTime {
        FutureTime { time, corrections: self.corrections }
    }

    /// Whether a member's report would count towards the quorum that sets the cluster's clock back.
    pub(super) fn accepts(&self, by: ReplicaId, report: FutureTime, agreed: Timestamp) -> bool {
        report.corrections == self.corrections
            && is_recent(report.time, agreed)
            && !self.reports.iter().any(|(other, time)| *other == by && is_recent(*time, agreed))
    }

    /// Counts a report that [`TimeCorrection::accepts`]. Returns whether it completes a quorum.
    pub(super) fn count(
        &mut self,
        by: ReplicaId,
        report: FutureTime,
        agreed: Timestamp,
        quorum: usize,
    ) -> bool {
        self.reports.0.retain(|(_, time)| is_recent(*time, agreed));
        self.reports.0.push((by, report.time));
        let is_complete = self.reports.len() >= quorum;
        if is_complete {
            *self = TimeCorrection { corrections: self.corrections + 1, reports: List::default() };
        }
        is_complete
    }

    pub(super) fn begin_epoch(&mut self) {
        self.reports = List::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The simulator does not cover this, because its runs are too short for a report to expire.
    #[test]
    fn reports_add_up_only_within_their_lifetime() {
        let first = Timestamp(1_000);
        let lifetime = REPORT_LIFETIME.0;
        for (later, is_alive) in [(lifetime, true), (lifetime + 1, false)] {
            let mut correction = TimeCorrection::default();
            let now = Timestamp(first.0 + later);
            assert_eq!(
                correction.accepts(ReplicaId(0), correction.report_of(first), now),
                is_alive
            );

            assert!(!correction.count(ReplicaId(0), correction.report_of(first), first, 2));
            let report = correction.report_of(now);
            assert_eq!(correction.accepts(ReplicaId(0), report, now), !is_alive);
            assert_eq!(correction.count(ReplicaId(1), report, now, 2), is_alive);
        }
    }
}
