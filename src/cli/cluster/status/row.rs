//! The findings about one replica.

use super::problem::Problem;
use quorate_client::internal::{ClockOffset, NoResponse};
use quorate_core::types::ReplicaId;
use quorate_net::status::{MAX_REQUEST_WAIT, PeerStatus, Status};
use std::time::Duration;

/// One replica in the report.
pub struct Row {
    pub id: ReplicaId,
    /// The status that the replica reports, or why there is no answer.
    pub answer: Result<Status, NoResponse>,
    /// Checkpoint number proved by the reported certificate, or why the certificate is invalid.
    pub verified: Result<u64, String>,
    /// Why the replica does not participate; `None` if it does.
    pub problem: Option<Problem>,
    /// Its clock, relative to the median of all clocks.
    pub clock: Option<ClockOffset>,
    /// Its answers to this client that contradicted the agreed history.
    pub wrong_answers: u64,
    /// The last view change that the replica requested, with its reason.
    pub view_change: Option<String>,
    /// Sequence numbers behind a correct replica; `None` if too few replicas answer to tell.
    pub lag: Option<u64>,
    /// Time since any replica received a message from this one, in milliseconds.
    pub last_seen_ago_ms: Option<u64>,
}

impl Row {
    /// What this replica reports about a peer.
    pub fn peer(&self, other: ReplicaId) -> Option<&PeerStatus> {
        self.answer.as_ref().ok()?.peers.iter().find(|peer| peer.id == other.0)
    }

    /// Whether both replicas confirm the link between them, so that a faulty one cannot make it up.
    pub fn is_linked_to(&self, other: &Row) -> bool {
        self.confirms_link(other.id) && other.confirms_link(self.id)
    }

    /// A connection stays open for a while after a firewall drops its packets, so messages must arrive, too.
    fn confirms_link(&self, other: ReplicaId) -> bool {
        let seen =
            self.peer(other).filter(|peer| peer.connected).and_then(|it| it.last_seen_ago_ms);
        // The report says nothing about the time after it was made.
        let age_ms = self.answer.as_ref().map_or(0, |status| status.age_ms);
        seen.is_some_and(|ms| Duration::from_millis(ms.saturating_sub(age_ms)) < MAX_REQUEST_WAIT)
    }

    pub fn sync_ms(&self) -> Option<u64> {
        self.answer.as_ref().ok()?.sync_ms
    }

    /// Whether this replica reports that it has no connection to a peer.
    pub fn cannot_reach(&self, other: ReplicaId) -> bool {
        self.peer(other).is_some_and(|peer| !peer.connected)
    }
}
