//! The findings about one replica.

use super::problem::Problem;
use quorate_client::internal::{ClockOffset, NoResponse};
use quorate_core::types::ReplicaId;
use quorate_net::status::Status;

/// One replica in the report.
pub(super) struct Row {
    pub(super) id: ReplicaId,
    /// The status that the replica reports, or why there is no answer.
    pub(super) answer: Result<Status, NoResponse>,
    /// Checkpoint number proved by the reported certificate, or why the certificate is invalid.
    pub(super) verified: Result<u64, String>,
    /// Why the replica does not participate; `None` if it does.
    pub(super) problem: Option<Problem>,
    /// Its clock, relative to the median of all clocks.
    pub(super) clock: Option<ClockOffset>,
    /// Its answers to this client that contradicted the agreed history.
    pub(super) wrong_answers: u64,
    /// The last view change that the replica requested, with its reason.
    pub(super) view_change: Option<String>,
    /// Sequence numbers behind a correct replica; `None` if too few replicas answer to tell.
    pub(super) lag: Option<u64>,
    /// Time since any replica received a message from this one, in milliseconds.
    pub(super) last_seen_ago_ms: Option<u64>,
}

impl Row {
    /// Whether this replica reports that it has no connection to a peer.
    pub(super) fn cannot_reach(&self, other: ReplicaId) -> bool {
        let mut peers = self.answer.iter().flat_map(|status| &status.peers);
        peers.any(|peer| peer.id == other.0 && !peer.connected)
    }
}
