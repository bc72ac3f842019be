//! The settings of one replica.
//!
//! Safety does not depend on them, and they may differ between replicas. For progress, the time
//! limits of all replicas should be of the same order of magnitude.

use quorate_core::types::Span;
use quorate_message::ActiveEpoch;

/// The settings of one replica. All times are measured by its own clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaSettings {
    /// Initial view-change timeout (VC-8). A primary is replaced if it is silent for that long, or
    /// makes anything wait for four times as long.
    pub view_change_timeout: Span,
    /// Maximum view-change timeout. It must exceed the slowest view change that may occur,
    /// including the fetch of missing batches.
    pub max_view_change_timeout: Span,
    /// Maximum busy time after which the primary is replaced by the next one (VC-20). A term lasts
    /// at least four view-change timeouts, even if that is more.
    pub term: Span,
    /// Whether this replica declines its routine turn as the primary (VC-22).
    pub decline_turn: bool,
    /// Interval between two status messages to all peers.
    pub status_interval: Span,
    /// Time without any data from the source of a fetch, after which another replica is asked
    /// (TR-3).
    pub fetch_timeout: Span,
    /// Maximum batches that the primary has in progress, and that a backup votes ahead (NC-13).
    pub pipeline: u64,
    /// The primary proposes small batches only while fewer than this number are in progress. A
    /// distant cluster allows more.
    pub eager_batches: u64,
    /// Maximum time for which the primary holds a small batch back for more requests.
    ///
    /// It expects requests of as many clients as recently. The delay is never longer than agreement
    /// takes. 0 disables it.
    pub batching_delay: Span,
    /// Minimum requests in a batch for which replicas share the signature checks (OP-2). For
    /// smaller batches, the check is faster than waiting for the votes of others.
    pub shared_checks_min_requests: usize,
    /// Minimum time that others have to check a batch before this replica checks it, too.
    ///
    /// If agreement takes longer, they have that long, but at most a quarter of
    /// `view_change_timeout`.
    pub shared_checks_timeout: Span,
    /// Numbers for which this replica reserves its votes in advance (OP-3).
    ///
    /// Reserved votes need no sync of their own, but a crash may cost this replica some of them
    /// (OP-4). With 0, each vote is synced before it is sent.
    pub vote_reservation: u64,
    /// Bytes of executed batches after which the state is saved (CP-7).
    ///
    /// A start executes the batches since then again. With a lower value, it is faster, and the
    /// replica writes more.
    pub replay_bytes: u64,
    /// The replica sends tentative replies while agreement usually takes at least this long (TE-5).
    pub tentative_threshold: Span,
}

impl ReplicaSettings {
    /// `E`: the longest extension of the timeout of a fetch by a transfer (TR-3).
    pub fn max_extension(&self, epoch: &ActiveEpoch) -> Span {
        epoch.max_extension().min(self.max_view_change_timeout)
    }
}

impl Default for ReplicaSettings {
    fn default() -> ReplicaSettings {
        ReplicaSettings {
            view_change_timeout: Span::milliseconds(1_000),
            max_view_change_timeout: Span::seconds(20),
            term: Span::seconds(60),
            decline_turn: false,
            status_interval: Span::milliseconds(200),
            fetch_timeout: Span::milliseconds(500),
            pipeline: 8,
            eager_batches: 2,
            batching_delay: Span::milliseconds(10),
            shared_checks_min_requests: 16,
            shared_checks_timeout: Span::milliseconds(50),
            vote_reservation: 64,
            replay_bytes: 256 << 20,
            tentative_threshold: Span::milliseconds(10),
        }
    }
}
