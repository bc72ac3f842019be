//! Decides when to send the next bundle, which is one request with the operations of several
//! callers.
//!
//! A round of consensus costs the cluster as much CPU time as a few dozen operations, so it pays to
//! delay operations briefly and send them together. Operations wait for two things:
//!
//! - *The bundles in progress.* If those are only waiting for the network, another bundle delays
//!   nobody, so we send bundles in quick succession. If they are waiting for CPU time, fewer and
//!   larger bundles are faster. As in TCP Vegas, we tell the two cases apart by how far the latency
//!   exceeds its minimum.
//! - *The callers of the bundle that has just ended.* Under load, these callers submit their next
//!   operations one after another. If we didn't wait for them, the first would get a round of
//!   consensus to itself.
//!
//! A client with only one caller never delays its operations.

use quorate_core::types::{Instant, Span};

/// Maximum bundles in progress. Further operations wait until one of them ends.
pub(super) const MAX_BUNDLES: usize = 32;

/// With this many bundles in progress, either the cluster is overloaded or a faulty primary is
/// delaying the bundles. We then send at most one bundle per `OVERDUE_SPACING`.
///
/// The reason is that backups replace a primary that delays a request for too long (VC-2), but they
/// can only time requests that we have sent. If we quickly reached `MAX_BUNDLES`, further
/// operations would wait in this client, where no backup can see their delay.
pub(super) const USUAL_BUNDLES: usize = 16;
const OVERDUE_SPACING: Span = Span::milliseconds(300);

/// The minimum time between sending two bundles while the first is still in progress. The spacing
/// grows when latencies show that requests are queueing in the cluster.
const MIN_SPACING: Span = Span::milliseconds(8);

/// Replaces `MIN_SPACING` in a cluster whose bundles take at least [`DISTANT_LATENCY`]. Such
/// replicas mostly wait for the network, so extra rounds of consensus cost little, whereas spacing
/// delays each caller by half the interval on average.
const MIN_DISTANT_SPACING: Span = Span::milliseconds(4);
const DISTANT_LATENCY: Span = Span::milliseconds(25);

/// The longest that the spacing between two bundles can grow because of queueing in the cluster.
const MAX_SPACING: Span = Span::milliseconds(25);

/// Maximum time to wait for the callers of a finished bundle to submit their next operations. The
/// wait is also never longer than that bundle took.
const MAX_GATHERING: Span = Span::milliseconds(5);

/// We stop waiting for the callers of a finished bundle if none of them submits anything for this
/// long.
const MAX_SILENCE: Span = Span::milliseconds(1);

/// The recent history of a client's bundles.
#[derive(Default)]
pub(super) struct Pacing {
    /// The shortest time that a bundle has taken. Unlike an average, it does not grow with the
    /// load.
    min_latency: Option<Span>,
    /// How much longer than `min_latency` the last bundle took.
    queueing: Span,
    last_sent: Instant,
    /// When the last caller arrived, or the last bundle ended.
    last_event: Instant,
    /// How many callers of finished bundles have not submitted another operation yet.
    absent_callers: usize,
    gather_until: Instant,
}

impl Pacing {
    pub(super) fn on_caller(&mut self, now: Instant) {
        self.absent_callers = self.absent_callers.saturating_sub(1);
        self.last_event = now;
    }

    pub(super) fn on_sent(&mut self, now: Instant) {
        self.last_sent = now;
        self.absent_callers = 0;
    }

    /// Notes that a bundle of this many callers was executed.
    pub(super) fn on_done(&mut self, now: Instant, latency: Span, callers: usize) {
        let min_latency = self.min_latency.map_or(latency, |min| min.min(latency));
        self.min_latency = Some(min_latency);
        self.queueing = Span(latency.0 - min_latency.0);
        self.absent_callers += callers;
        self.last_event = now;
        self.gather_until = now.plus(latency.min(MAX_GATHERING));
    }

    /// The earliest time at which to send a bundle that is not full. The answer can change when a
    /// caller submits an operation or a bundle completes.
    pub(super) fn due(&self, in_progress: usize) -> Instant {
        if in_progress >= USUAL_BUNDLES {
            return self.last_sent.plus(OVERDUE_SPACING);
        }
        let is_distant = self.min_latency >= Some(DISTANT_LATENCY);
        let min_spacing = if is_distant { MIN_DISTANT_SPACING } else { MIN_SPACING };
        let spacing = min_spacing.plus(self.queueing).min(MAX_SPACING);
        let spaced = (in_progress > 0).then(|| self.last_sent.plus(spacing));
        let gathered = (self.absent_callers > 0)
            .then(|| self.gather_until.min(self.last_event.plus(MAX_SILENCE)));
        spaced.max(gathered).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant(1_000_000);

    fn after_bundle(latency: Span, callers: usize) -> Pacing {
        let mut pacing = Pacing::default();
        pacing.on_done(NOW, latency, callers);
        pacing
    }

    #[test]
    fn caller_alone_never_waits() {
        let mut pacing = after_bundle(Span::milliseconds(2), 1);
        pacing.on_caller(NOW);
        assert!(pacing.due(0) <= NOW);
    }

    #[test]
    fn bundle_waits_for_returning_callers_while_they_keep_arriving() {
        let mut pacing = after_bundle(Span::seconds(1), 3);
        assert_eq!(pacing.due(0), NOW.plus(MAX_SILENCE));
        let soon = NOW.plus(Span(700));
        pacing.on_caller(soon);
        assert_eq!(pacing.due(0), soon.plus(MAX_SILENCE));
        pacing.on_caller(NOW.plus(MAX_GATHERING));
        assert_eq!(pacing.due(0), NOW.plus(MAX_GATHERING));
        pacing.on_caller(NOW.plus(MAX_GATHERING));
        assert!(pacing.due(0) <= NOW, "all have returned");
    }

    #[test]
    fn wait_for_callers_is_not_longer_than_their_bundle_took() {
        assert_eq!(after_bundle(Span(300), 2).due(0), NOW.plus(Span(300)));
    }

    #[test]
    fn overlapping_bundles_are_spaced_by_queueing_and_more_closely_at_a_distance() {
        let mut pacing = after_bundle(Span::milliseconds(50), 1);
        let mut spacing_after = |milliseconds| {
            pacing.on_done(NOW, Span::milliseconds(milliseconds), 1);
            pacing.on_sent(NOW);
            pacing.due(1).since(NOW)
        };
        assert_eq!(spacing_after(50), MIN_DISTANT_SPACING);
        assert_eq!(spacing_after(57), MIN_DISTANT_SPACING.plus(Span::milliseconds(7)));
        assert_eq!(spacing_after(1_000), MAX_SPACING);
        assert_eq!(spacing_after(2), MIN_SPACING);
    }
}
