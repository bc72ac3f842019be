//! How much the primary proposes for one client, however its requests arrive (LI-6).
//!
//! The primary holds a queue back while it has its share of operations in progress, or while its
//! client adds too much to the ledger. Backups must not blame it for either. So it holds a queue
//! back only for reasons that they see in the executed batches, too.

use super::pool::{Pool, Requester};
use crate::observation::Observation;
use quorate_core::types::{Instant, RateLimit, Span};
use std::collections::BTreeMap;

/// Operations that one queue may have in progress, in client windows. One process never reaches
/// this.
const WINDOWS_IN_PROGRESS: u64 = 2;

/// For how long in advance a client may use its ledger rate.
const LEDGER_BURST: Span = Span::seconds(10);

/// Bytes that a request counts besides its own, for the certificate of a batch.
const CERTIFICATE_BYTES: u64 = 512;

/// Returns the operations that one queue may have in progress.
pub(super) fn share(replica: &Observation<'_>) -> u64 {
    replica.epoch.parameters.client_window.saturating_mul(WINDOWS_IN_PROGRESS)
}

/// Returns how long a request of this size takes at its client's ledger rate, if there is one.
fn ledger_time(requester: Requester, bytes: usize, replica: &Observation<'_>) -> Option<Span> {
    let rate = replica.executor.state().ledger_rate(requester.client()?)?;
    Some(Span(Span::seconds(bytes as u64 + CERTIFICATE_BYTES).0 / rate))
}

/// What one queue of a client with a rate or a quota has added to the ledger.
#[derive(Default)]
struct LedgerUse {
    /// The requests that this replica has proposed.
    proposed: RateLimit,
    /// The end of the pause after the last ordered request. All replicas measure it.
    paused_until: Instant,
}

#[derive(Default)]
pub(super) struct Shares(BTreeMap<Requester, LedgerUse>);

/// Until when the primary proposes nothing from a queue.
#[derive(Clone, Copy)]
pub(super) enum Hold {
    /// Until other requests of its client have been proposed or executed.
    ForProgress,
    Until(Instant),
}

impl Shares {
    /// Returns why the primary holds a queue back now, if it does.
    ///
    /// After its burst, a queue gets one request at a time, and a pause after each. That request
    /// goes ahead of all others of its client. Else one of these could use up its numbers, and it
    /// would pass as a replay, without a pause.
    pub(super) fn hold(
        &self,
        requester: Requester,
        pool: &Pool,
        replica: &Observation<'_>,
    ) -> Option<Hold> {
        let other = requester.other_lane()?;
        let now = replica.now;
        let must_wait = match self.pause_after_burst(requester, now) {
            Some(end) if now < end => return Some(Hold::Until(end)),
            Some(_) => pool.in_progress(requester) + pool.in_progress(other) > 0,
            None => {
                let is_other_due = self.pause_after_burst(other, now).is_some_and(|end| end <= now)
                    && pool.has_item_of(other)
                    && pool.in_progress(other) == 0;
                is_other_due || pool.in_progress(requester) >= share(replica)
            }
        };
        must_wait.then_some(Hold::ForProgress)
    }

    /// Returns the end of a queue's last pause, if it has used up its burst.
    fn pause_after_burst(&self, requester: Requester, now: Instant) -> Option<Instant> {
        let used = self.0.get(&requester)?;
        (used.proposed.excess(now, LEDGER_BURST) > Span::ZERO).then_some(used.paused_until)
    }

    /// Returns until when the primary may hold back a queue that has nothing in progress.
    pub(super) fn paused_until(&self, requester: Requester) -> Instant {
        self.0.get(&requester).map(|used| used.paused_until).unwrap_or_default()
    }

    pub(super) fn on_proposed(
        &mut self,
        requester: Requester,
        bytes: usize,
        replica: &Observation<'_>,
    ) {
        if let Some(time) = ledger_time(requester, bytes, replica) {
            self.0.entry(requester).or_default().proposed.charge(replica.now, time);
        }
    }

    /// Starts the pause after a new request. With pauses for replays, a faulty primary could stop
    /// the timers.
    pub(super) fn on_executed(
        &mut self,
        requester: Requester,
        bytes: usize,
        replica: &Observation<'_>,
    ) {
        let Some(time) = ledger_time(requester, bytes, replica) else {
            self.0.remove(&requester);
            return;
        };
        let used = self.0.entry(requester).or_default();
        used.paused_until = used.paused_until.max(replica.now.plus(time));
    }
}

#[cfg(feature = "testing")]
mod audit {
    use super::*;
    use quorate_core::audit::{Audit, Audited};
    use quorate_message::batch::Lane;

    impl Audited for Shares {
        fn audit(&self, audit: &mut Audit) {
            let Shares(uses) = self;
            audit.at_most(
                "shares of the ledger",
                uses.len(),
                Lane::ALL.len() * audit.scale.clients,
            );
        }
    }
}
