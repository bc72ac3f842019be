//! Tells the clients that ask for it whether this replica can serve, in heartbeats (TR-4).
//!
//! The event loop assesses the replica whenever it publishes its status. The connections send the
//! latest result.

use quorate_core::sync::Mutex;
use quorate_core::types::{Committee, ReplicaId, Span};
use quorate_core::wire::Priority;
use quorate_net::Outbox;
use quorate_net::heartbeat::{INTERVAL, ReplicaStanding};
use quorate_net::node_status::{NodeStatus, PeerStatus, RunState};
use quorate_replica::ReplicaSettings;
use std::time::{Duration, Instant};

/// Minimum time without a sign of life after which a peer, or the event loop, counts as gone.
const MIN_SILENCE: Duration = Duration::from_secs(3);

/// The time without a sign of life, counted in status intervals. An idle replica sends its status
/// in every fifth interval, so it may miss two statuses.
const SILENT_INTERVALS: u64 = 15;

/// The standing of this replica.
pub(super) struct Heartbeats {
    settings: ReplicaSettings,
    /// The latest assessment, and when it was made.
    latest: Mutex<(ReplicaStanding, Instant)>,
}

impl Heartbeats {
    pub(super) fn new(settings: ReplicaSettings) -> Heartbeats {
        Heartbeats { settings, latest: Mutex::new((ReplicaStanding::NotVoting, Instant::now())) }
    }

    /// Derives the standing from a new status. `worst_case` is the longest wait that hostile parties
    /// can cause.
    pub(super) fn assess(&self, status: &NodeStatus, members: Committee, worst_case: Span) {
        let standing = if status.run_state != RunState::Running || !status.is_voting() {
            ReplicaStanding::NotVoting
        } else if self.hears_quorum(status, members)
            && !self.has_waited_too_long(status, worst_case)
        {
            ReplicaStanding::Serving
        } else {
            ReplicaStanding::Stuck
        };
        *self.latest.lock() = (standing, Instant::now());
    }

    /// Sends heartbeats to one client.
    pub(super) async fn send_to(&self, outbox: &Outbox) -> ! {
        loop {
            outbox.push(self.standing(Instant::now()).frame(), Priority::Urgent);
            tokio::time::sleep(INTERVAL).await;
        }
    }

    fn standing(&self, now: Instant) -> ReplicaStanding {
        let (standing, assessed) = *self.latest.lock();
        // With many cores, the connections continue while a disk blocks the event loop.
        let hangs = now.saturating_duration_since(assessed) > self.max_silence();
        if hangs { ReplicaStanding::NotVoting } else { standing }
    }

    fn max_silence(&self) -> Duration {
        MIN_SILENCE.max(self.settings.status_interval.times(SILENT_INTERVALS).into())
    }

    fn hears_quorum(&self, status: &NodeStatus, members: Committee) -> bool {
        let is_heard = |peer: &&PeerStatus| {
            let silence = peer.last_seen_ago_ms.map_or(Duration::MAX, Duration::from_millis);
            members.has(ReplicaId(peer.id)) && silence <= self.max_silence()
        };
        1 + status.peers.iter().filter(is_heard).count() >= members.quorum()
    }

    /// A faulty peer can be heard and never vote, and so hide that too few replicas are left. Only
    /// time tells that from view changes, which end within the worst case.
    fn has_waited_too_long(&self, status: &NodeStatus, worst_case: Span) -> bool {
        // A primary may also hold back a waiting request for a moment (SC-4), however short the
        // timeouts are.
        let explained = self.max_silence().max(worst_case.into());
        Duration::from_millis(status.no_progress_ms) > explained
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_net::node_status::status_with;
    use serde_json::{Value, json};

    fn assessed(settings: ReplicaSettings, fields: &Value) -> Heartbeats {
        let heartbeats = Heartbeats::new(settings);
        let members = Committee::new(4).expect("a valid size");
        heartbeats.assess(&status_with(0, fields), members, Span::seconds(40));
        heartbeats
    }

    fn standing(settings: ReplicaSettings, fields: &Value) -> ReplicaStanding {
        assessed(settings, fields).latest.lock().0
    }

    #[test]
    fn replica_serves_while_it_hears_a_quorum_of_members() {
        let hearing = |settings, silences: [(u16, u64); 2]| {
            let peers = silences.map(
                |(id, silence)| json!({ "id": id, "connected": true, "last_seen_ago_ms": silence }),
            );
            standing(settings, &json!({ "peers": peers }))
        };
        let usual = ReplicaSettings::default();
        assert_eq!(hearing(usual, [(1, 0), (2, 3_000)]), ReplicaStanding::Serving);
        assert_eq!(hearing(usual, [(1, 0), (2, 3_001)]), ReplicaStanding::Stuck);
        assert_eq!(hearing(usual, [(1, 0), (4, 0)]), ReplicaStanding::Stuck, "4 is no member");
        let quiet = ReplicaSettings { status_interval: Span::seconds(1), ..usual };
        assert_eq!(hearing(quiet, [(1, 0), (2, 6_000)]), ReplicaStanding::Serving);
    }

    #[test]
    fn replica_serves_for_as_long_as_view_changes_explain_its_wait() {
        let waiting = |settings, seconds: u64| {
            standing(settings, &json!({ "active": false, "no_progress_ms": seconds * 1_000 }))
        };
        let usual = ReplicaSettings::default();
        assert_eq!(waiting(usual, 40), ReplicaStanding::Serving);
        assert_eq!(waiting(usual, 41), ReplicaStanding::Stuck);
    }

    #[test]
    fn replica_without_a_key_a_disk_or_an_event_loop_does_not_vote() {
        let settings = ReplicaSettings::default();
        for fields in [json!({ "participation": "halted" }), json!({ "run_state": "disk full" })] {
            assert_eq!(standing(settings, &fields), ReplicaStanding::NotVoting);
        }
        let later = Duration::from_secs(4);
        let heartbeats = assessed(settings, &json!({}));
        assert_eq!(heartbeats.standing(Instant::now() + later), ReplicaStanding::NotVoting);
    }
}
