//! Remembers whose requests have waited under which primary, so that operators can find the party
//! that slows the cluster down. The protocol does not use this.
//!
//! A long wait alone accuses nobody: a primary can delay any party, and a party can delay its own
//! requests under any primary. So we keep both names, and leave the comparison to `quorate status`.

use super::monitor::milliseconds;
use quorate_core::types::{ClientId, Instant, Span};
use quorate_net::node_status::{MAX_WAITING_PARTIES, PeerStatus, WaitStatus};
use quorate_replica::{ClientWait, Replica};
use std::collections::BTreeMap;

/// Shorter waits are normal under load, and too short for the rate of our samples.
const MIN_WAIT: Span = Span::milliseconds(500);

/// For how long a wait is remembered. This is longer than a round of default terms.
const MEMORY: Span = Span::seconds(600);

/// A request reaches the backups at slightly different times. So the others may end the view when
/// it has waited only for this percentage of the deadline here.
const NEARLY_DUE_PERCENT: u64 = 95;

#[derive(Default)]
pub(super) struct Waits {
    /// The recent waits by primary and party, each with the last time that a wait came near its
    /// longest one.
    recent: BTreeMap<u16, BTreeMap<String, (WaitStatus, Instant)>>,
    oldest: Option<OldestRequest>,
}

/// The oldest request in the latest sample.
struct OldestRequest {
    epoch_and_view: (u64, u64),
    wait: WaitStatus,
    in_this_view: Span,
    nearly_due_at: Instant,
}

impl Waits {
    /// Notes the requests that wait now. Returns all recent waits.
    pub(super) fn sample(
        &mut self,
        now: Instant,
        replica: &Replica,
        peers: &[PeerStatus],
    ) -> Vec<WaitStatus> {
        let epoch_and_view = (replica.epoch().number().0, replica.view().0);
        if let Some(oldest) = self.oldest.take()
            && oldest.epoch_and_view != epoch_and_view
            && oldest.nearly_due_at <= now
        {
            self.note_ended_view(now, oldest.wait);
        }

        // A primary is no witness of itself, and none can order anything without a quorum.
        let connected = 1 + peers.iter().filter(|peer| peer.connected).count();
        let committee = replica.epoch().committee();
        let primary = committee.primary(replica.view());
        let is_witness = primary != replica.id() && connected >= committee.quorum();
        let nearly_due = Span(replica.deadline().0 / 100 * NEARLY_DUE_PERCENT);

        // We list a request only under the primaries that have made it wait themselves, but with
        // its whole wait, because that is what its client has suffered.
        for ClientWait { client, in_total, in_this_view } in replica.waits() {
            if !is_witness || in_this_view < MIN_WAIT {
                continue;
            }
            let Some(wait) = describe(client, in_total, replica, primary.0) else { continue };
            self.note(now, &wait);
            if self.oldest.as_ref().is_none_or(|oldest| oldest.in_this_view < in_this_view) {
                let nearly_due_at = now.plus(nearly_due.minus(in_this_view));
                self.oldest =
                    Some(OldestRequest { epoch_and_view, wait, in_this_view, nearly_due_at });
            }
        }
        self.report(now)
    }

    /// For how many milliseconds the oldest request of the latest sample had waited in its view.
    pub(super) fn oldest_ms(&self) -> u64 {
        self.oldest.as_ref().map_or(0, |oldest| milliseconds(oldest.in_this_view))
    }

    fn note_ended_view(&mut self, now: Instant, wait: WaitStatus) {
        tracing::warn!(
            primary = wait.primary,
            party = wait.party,
            client = wait.client,
            "a request has reached the deadline, and ended the view. Its party or the primary may \
             be the cause: compare the waits in 'quorate status'"
        );
        self.note(now, &WaitStatus { ended_views: 1, ..wait });
    }

    fn note(&mut self, now: Instant, wait: &WaitStatus) {
        let parties = self.recent.entry(wait.primary).or_default();
        let Some((known, confirmed_at)) = parties.get_mut(&wait.party) else {
            if parties.len() < MAX_WAITING_PARTIES {
                parties.insert(wait.party.clone(), (wait.clone(), now));
            }
            return;
        };
        known.ended_views += wait.ended_views;
        if wait.longest_ms > known.longest_ms {
            known.longest_ms = wait.longest_ms;
            known.client.clone_from(&wait.client);
        }
        // Short waits must not keep the memory of one long wait alive.
        if wait.longest_ms >= known.longest_ms / 2 {
            *confirmed_at = now;
        }
    }

    fn report(&mut self, now: Instant) -> Vec<WaitStatus> {
        for parties in self.recent.values_mut() {
            parties.retain(|_, (_, confirmed_at)| now.since(*confirmed_at) < MEMORY);
        }
        self.recent.values().flat_map(BTreeMap::values).map(|(wait, _)| wait.clone()).collect()
    }
}

fn describe(client: ClientId, waited: Span, replica: &Replica, primary: u16) -> Option<WaitStatus> {
    let record = replica.state().client(client)?;
    let client = record.name.escape_ascii().to_string();
    let party = record.owner.party().map_or_else(|| client.clone(), ToString::to_string);
    Some(WaitStatus { primary, party, client, longest_ms: milliseconds(waited), ended_views: 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_wait_is_forgotten_although_short_ones_follow() {
        let of = |longest_ms| WaitStatus {
            primary: 3,
            party: "acme".to_owned(),
            client: "billing".to_owned(),
            longest_ms,
            ended_views: 0,
        };
        let mut waits = Waits::default();
        waits.note(Instant(0), &of(3_900));
        waits.note(Instant(1), &of(600));
        assert_eq!(waits.report(Instant(1)), [of(3_900)]);
        assert_eq!(waits.report(Instant(MEMORY.0)), []);
    }
}
