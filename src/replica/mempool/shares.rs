//! How much the primary proposes for one client, however its requests arrive (LI-6).
//!
//! The primary holds a queue back while it has its share of operations in progress, or while its client
//! adds too much to the ledger. Backups must not blame it for either. So it holds a queue back only for
//! reasons that they see in the executed batches, too.

use super::pool::Requester;
use crate::observation::Observation;
use quorate_core::types::{Instant, RateLimit, Span};
use std::collections::BTreeMap;

/// Operations that one queue may have in progress, in client windows. One process never reaches this.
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

impl Shares {
    /// Whether the primary proposes nothing from a queue that has this many operations in progress.
    ///
    /// After its burst, a queue gets one request at a time, and a pause after each.
    pub(super) fn holds_back(
        &self,
        requester: Requester,
        in_progress: u64,
        replica: &Observation<'_>,
    ) -> bool {
        let is_paced = |used: &LedgerUse| {
            used.proposed.excess(replica.now, LEDGER_BURST) > Span::ZERO
                && (in_progress > 0 || replica.now < used.paused_until)
        };
        in_progress >= share(replica) || self.0.get(&requester).is_some_and(is_paced)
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

    /// Starts the pause after a request. Pauses do not add up, because a faulty primary can repeat requests.
    pub(super) fn on_ordered(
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
