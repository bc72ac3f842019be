//! The findings about one replica.

use quorate_client::internal::NoResponse;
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
    pub(super) problem: Option<String>,
    /// The last view change that the replica requested, with its reason.
    pub(super) view_change: Option<String>,
    /// Sequence numbers behind a correct replica; `None` if too few replicas answer to tell.
    pub(super) lag: Option<u64>,
    /// Time since any replica received a message from this one, in milliseconds.
    pub(super) last_seen_ago_ms: Option<u64>,
}
