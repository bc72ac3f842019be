//! The settings of one replica.
//!
//! Safety does not depend on them, and they may differ between replicas. For progress, the time
//! limits of all replicas should be of the same order of magnitude.

use crate::sync::sources::KINDS;
use quorate_core::types::Span;
use quorate_message::transport::transfer_time;
use quorate_message::{ActiveEpoch, Parameters};

/// The deadline (how long a request may wait before we call for a new primary), as a multiple of
/// the view-change timeout (VC-2).
pub(crate) const DEADLINE_TIMEOUTS: u64 = 4;

/// Clusters that would need a higher ceiling by their size must have faster links.
const HIGHEST_DEFAULT_CEILING: Span = Span::seconds(20);

/// With its default settings, a client turns from the primary to the backups within this time.
const CLIENT_RETRY: Span = Span::milliseconds(500);

/// The settings of one replica. All times are measured by its own clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaSettings {
    /// Initial view-change timeout (VC-8). A primary is replaced if it is silent for that long, or
    /// makes a request or proposal wait for four times as long.
    pub view_change_timeout: Span,
    /// The ceiling of the view-change timeout, and so of all waits that a hostile party can cause.
    /// None for the lowest one with which the cluster still works on slow links: see
    /// [`ReplicaSettings::max_timeout`].
    pub max_view_change_timeout: Option<Span>,
    /// Maximum term of a primary: the time under load after which it is routinely replaced by the
    /// next one (VC-20). A term lasts at least four view-change timeouts, even if this setting is
    /// lower.
    pub term: Span,
    /// Interval between two status messages to all peers.
    pub status_interval: Span,
    /// Time without any data from the source of a fetch, after which another replica is asked
    /// (TR-3).
    pub fetch_timeout: Span,
    /// Maximum batches that the primary has proposed and not executed yet. A backup also votes at
    /// most this far ahead of its own execution (NC-13).
    pub pipeline: u64,
    /// The primary proposes small batches only while fewer than this many batches are in progress.
    /// It allows more if the latency between the replicas is high, and only one if very many clients
    /// are active.
    pub eager_batches: u64,
    /// Maximum time for which the primary holds a small batch back for more requests.
    ///
    /// The primary waits for requests from as many clients as it has recently served. The delay is
    /// never longer than agreement on a batch takes. 0 disables the delay.
    pub batching_delay: Span,
    /// For batches with at least this many requests, only some backups check the clients'
    /// signatures, and the others rely on their votes (OP-2). For smaller batches, checking is
    /// faster than waiting for those votes.
    pub shared_checks_min_requests: usize,
    /// Minimum time for which this replica waits for other backups to check the signatures in a
    /// batch, before it checks them itself.
    ///
    /// If agreement on a batch usually takes longer, the replica waits for that long instead, but
    /// at most for a quarter of `view_change_timeout`.
    pub shared_checks_timeout: Span,
    /// The number of sequence numbers that one vote reservation covers. A reservation is a log
    /// record that announces in advance that this replica might vote on those numbers (OP-3).
    ///
    /// A prepare or pre-prepare for a reserved number needs no disk sync of its own. In return, the
    /// replica may have to abstain on these numbers after a crash (OP-4). With 0, each vote is
    /// synced before it is sent.
    pub vote_reservation: u64,
    /// Bytes of executed batches after which the state is saved (CP-7).
    ///
    /// After a restart, the replica executes all batches since the last saved state again. A lower
    /// value makes the restart faster, but the replica writes more to disk.
    pub replay_bytes: u64,
    /// If agreement always takes at least this long, the replica sends tentative replies: results
    /// of batches that it has executed speculatively, before they are decided (TE-5).
    pub tentative_threshold: Span,
}

impl ReplicaSettings {
    /// The ceiling of the view-change timeout. The specification calls it `M` (VC-8).
    ///
    /// A request that cannot reach all backups within one deadline would end every view, for ever.
    /// So by default, the longest deadline is the time that we allow the largest request on the
    /// slowest supported link.
    pub fn max_timeout(&self, epoch: &ActiveEpoch) -> Span {
        // Even a cluster that allows only small requests needs this time for its view changes.
        let largest = epoch.parameters.bundle_bytes.max(Parameters::default().bundle_bytes);
        let to_all_backups = transfer_time(largest).times(epoch.committee().size() as u64 - 1);
        let for_slow_links =
            Span(to_all_backups.0 / DEADLINE_TIMEOUTS).min(HIGHEST_DEFAULT_CEILING);
        self.max_view_change_timeout.unwrap_or(for_slow_links).max(self.view_change_timeout)
    }

    /// The most by which the timeout of a fetch is extended while data keeps arriving. The
    /// specification calls this `E` (TR-3).
    pub fn max_extension(&self, epoch: &ActiveEpoch) -> Span {
        epoch.max_extension().min(self.max_timeout(epoch).times(DEADLINE_TIMEOUTS))
    }

    /// The longest that `f` hostile parties can make a write wait on fast links, if all correct
    /// replicas have these settings. `docs/spec/worst-case.md` derives each part.
    pub fn worst_case_wait(&self, epoch: &ActiveEpoch) -> Span {
        let faults = epoch.committee().faults() as u64;
        let held_fetches = self.fetch_timeout.times(2).plus(self.status_interval.times(3));
        let downloads = held_fetches.times(KINDS.len() as u64 * faults);
        let catching_up = self.view_change_timeout.plus(downloads);
        let lost_view = self.max_timeout(epoch).times(DEADLINE_TIMEOUTS).plus(catching_up);
        let missing_batch = self.view_change_timeout.halved();
        CLIENT_RETRY.plus(lost_view.times(faults + 1)).plus(missing_batch)
    }
}

impl Default for ReplicaSettings {
    fn default() -> ReplicaSettings {
        ReplicaSettings {
            view_change_timeout: Span::milliseconds(1_000),
            max_view_change_timeout: None,
            term: Span::seconds(60),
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
