//! The status and the evidence that a node shows to operators.
//!
//! These messages are JSON, and play no part in agreement. The names of their fields are part of the
//! interface.

use quorate_core::hex::unhex;
use quorate_core::types::Principal;
use quorate_core::wire::{self, List};
use quorate_message::{EpochProof, Evidence, Parameters};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

/// The time within which a healthy cluster executes a request, even if that takes a view change.
/// All health checks use this threshold.
pub const MAX_REQUEST_WAIT: Duration = Duration::from_secs(5);

/// The status of a node at a recent moment. All times are in milliseconds.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Number of the replica.
    pub id: u16,
    /// Version of the program.
    pub version: String,
    /// The name of the replicated service. Absent in release 0.7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_name: Option<String>,
    /// The version of that service, unless it is the key-value store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_version: Option<String>,
    /// Id of the cluster, in hexadecimal digits.
    pub cluster: String,
    /// Time since the replica's process started.
    pub uptime_ms: u64,
    /// The replica's wall clock, since 1970.
    pub clock_ms: u64,
    /// How long requests or a view change have waited while the replica executed nothing.
    pub no_progress_ms: u64,
    /// A voting key that someone else has announced in this replica's name since this replica
    /// started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub foreign_key: Option<String>,
    /// How long a replica that has lost its voting key must still wait before it can get a new one.
    /// The wait applies if the replica had already lost its disk a short time before.
    #[serde(default)]
    pub recovery_wait_ms: u64,
    /// The highest protocol version that the program supports.
    #[serde(default)]
    pub protocol_version: u16,
    /// Number of the epoch.
    #[serde(default)]
    pub epoch: u64,
    /// A change of members or parameters in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub change: Option<ChangeStatus>,
    /// The epoch proofs from epoch 0 to this one, encoded as on the wire, in hexadecimal digits.
    /// They prove the keys of the replicas. Absent in epoch 0.
    #[serde(rename = "links", default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub epoch_proofs: Option<String>,
    /// Current view, or the view that the replica has asked for.
    pub view: u64,
    /// Whether the replica takes part in that view; false while it waits for the new-view.
    pub active: bool,
    /// Primary of that view.
    pub primary: u16,
    /// Whether the replica is that primary.
    pub role: Role,
    /// Whether the replica may vote, or why not.
    pub participation: ReportedParticipation,
    /// Whether the replica handles messages, or why not.
    pub run_state: RunState,
    /// Why checkpoints cannot be written. Meanwhile the replica signs none. Absent if they can be
    /// written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint_write_error: Option<DiskProblem>,
    /// Median duration of the log's latest syncs. Null before the first one.
    pub sync_ms: Option<u64>,
    /// Last executed sequence number.
    pub executed: u64,
    /// Sequence number of the stable checkpoint.
    pub stable: u64,
    /// Certificate of the stable checkpoint, encoded as on the wire, in hexadecimal digits. Null
    /// before the first checkpoint.
    #[doc(hidden)]
    pub stable_certificate: Option<String>,
    /// Whether the replica fetches a state from its peers.
    pub in_state_transfer: bool,
    /// Whether the replica's state has differed from the state that a quorum certified, and has not
    /// been replaced yet.
    pub diverged: bool,
    /// The first checkpoint at which the replica's state differed from the certified state. It is
    /// reported until an operator dismisses the incident.
    pub diverged_at: Option<u64>,
    /// State transfers and divergence since the process started.
    #[serde(default)]
    #[doc(hidden)]
    pub since_start: SinceStart,
    /// The replica's state at the checkpoint that no quorum has certified yet. It might differ from
    /// the state that the replica signed for that checkpoint, if the replica has switched to
    /// another release of Quorate since then. Absent if the replica has no such state, or does not
    /// report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub uncertified_state: Option<StateStatus>,
    /// Describes a split, in which the replicas have signed such different states for a checkpoint
    /// that none of the states can get a quorum. Absent if there is no split.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub split: Option<SplitStatus>,
    #[serde(default)]
    #[doc(hidden)]
    pub disk: DiskStatus,
    /// Current view-change timeout.
    pub view_change_timeout_ms: u64,
    /// Whether the view-change timeout has grown beyond its configured value, because several
    /// primaries have stalled.
    #[serde(default)]
    pub has_timeout_grown: bool,
    /// Whether primaries have lately stalled although the view-change timeout was at its ceiling.
    #[serde(default)]
    pub is_timeout_capped: bool,
    /// The length of a primary's term: for how long a view may process requests (idle time does not
    /// count) before this replica asks for a routine change to the next primary.
    #[serde(default)]
    pub term_ms: u64,
    /// How much of `term_ms` the current view has used.
    #[serde(default)]
    pub term_used_ms: u64,
    /// Time until the replica's next timer expires.
    pub next_deadline_ms: u64,
    /// The view-change timer. Absent if it does not run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub view_change_timer: Option<TimerStatus>,
    /// Time since the replica last processed an event and published this status. The other times in
    /// the status are already adjusted by it.
    #[serde(default)]
    pub age_ms: u64,
    /// The last view change that this replica asked for.
    #[doc(hidden)]
    pub last_view_change: Option<ViewChangeStatus>,
    /// Evidence against faulty replicas, from this and earlier epochs. Evidence that an operator
    /// has dismissed is left out.
    pub evidence: Vec<EvidenceSummary>,
    /// The other replicas, as seen by this one.
    #[doc(hidden)]
    pub peers: Vec<PeerStatus>,
    /// Who has flooded this replica with TLS records or connections in the last minute. Absent if
    /// nobody has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[doc(hidden)]
    pub floods: Vec<FloodStatus>,
    /// The long waits of client requests that this backup has seen in the last ten minutes, by
    /// primary and by the party that owns the client. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[doc(hidden)]
    pub waits: Vec<WaitStatus>,
    /// The proposals that wait for approvals. The list may be a second old. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[doc(hidden)]
    pub open_proposals: Vec<OpenProposal>,
    /// Number of items in memory, by kind.
    #[doc(hidden)]
    pub memory: MemoryStatus,
    /// Statistics about the service's data, by name. The entry `watches` counts the waiting
    /// watches.
    #[serde(default)]
    pub service: BTreeMap<String, u64>,
    /// The bytes that count against the quota of the asking client's party, or on the admin
    /// address, against that of the replica's own party. Absent if no such quota applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub party_bytes: Option<u64>,
    /// Information about the clients. Absent if the status is read from the admin address, because
    /// that address requires no authentication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub clients: Option<ClientsStatus>,
    /// The names of the connected clients that would be refused after a switch of the protocol
    /// version. Absent if the status is read from the admin address, which requires no
    /// authentication.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    #[doc(hidden)]
    pub outdated_clients: BTreeSet<String>,
}

/// The role of a replica in its view.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Proposes batches.
    Primary,
    /// Votes on the primary's proposals.
    Backup,
}

/// Whether a replica may vote, or why not.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ReportedParticipation {
    /// The replica queries its peers before it votes.
    Starting,
    /// The replica has no voting key in this epoch, so it cannot vote before the next one.
    AwaitingNextEpoch,
    /// The replica takes part in consensus.
    Voting,
    /// The replica has lost data, runs on an old copy of its data, or runs twice.
    Halted,
    /// A value that this release does not know, reported by another release or by a faulty replica.
    #[serde(other)]
    Unknown,
}

/// Whether a replica handles messages, or why not.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum RunState {
    /// The replica handles messages.
    Running,
    /// The replica waits until it can write its log.
    #[serde(untagged)]
    Blocked(DiskProblem),
    /// The replica has stopped. The text is `stopped`, followed by the error if there was one.
    #[serde(untagged)]
    Stopped(String),
}

/// The results of a replica's integrity checks of its files since it started (ST-13).
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiskStatus {
    /// Parts of the data directory with damage that is not repaired yet.
    pub unrepaired: u64,
    pub repairs: u64,
    /// Damaged segments in the archive.
    pub archive_gaps: u64,
    /// The number of completed integrity checks of all files.
    pub scrubs: u64,
    pub scrubbed_bytes: u64,
}

/// Why a replica cannot write to its disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum DiskProblem {
    /// The disk has no free space.
    #[serde(rename = "disk full")]
    Full,
    /// The file system is mounted read-only.
    #[serde(rename = "disk read-only")]
    ReadOnly,
}

macro_rules! display_as_in_json {
    ($($name:ident),*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.serialize(out)
            }
        }
    )*};
}
display_as_in_json!(Role, ReportedParticipation, RunState, DiskProblem);

/// Information about the cluster's clients, which a replica gives to a client that asks for its
/// status.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClientsStatus {
    /// Name of the client that asks.
    pub own_name: String,
    /// Number of clients that are not revoked.
    pub count: usize,
}

/// A pending change of the members or parameters. It is pending while the cluster waits for the
/// next epoch to begin, or for an admitted replica to join.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangeStatus {
    /// Replicas that were admitted but have not joined yet.
    pub may_join: Vec<u16>,
    /// Whether the current epoch ends soon.
    pub is_ending: bool,
    /// Members that have not announced their voting key for the next epoch yet. The cluster waits
    /// about two minutes for them.
    pub missing_keys: Vec<u16>,
    /// The last sequence number of the current epoch, once it is known.
    pub end: Option<u64>,
}

/// The state transfers and divergence that a replica has had since its process started.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SinceStart {
    /// The latest checkpoint whose state the replica has fetched from its peers instead of
    /// computing it.
    pub fetched: Option<u64>,
    /// The first checkpoint at which the replica's state differed from the certified state, even if
    /// an operator has dismissed the incident.
    pub diverged_at: Option<u64>,
}

/// A proposal that waits for approvals.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct OpenProposal {
    /// Its id, such as `acme/7`.
    pub id: String,
    /// The parties that have neither approved nor declined it.
    pub waits_for: Vec<String>,
    /// Whether `waits_for` includes the party that owns the reporting replica.
    #[serde(skip)]
    pub waits_for_owner: bool,
}

/// The state of a replica at a checkpoint.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StateStatus {
    /// Sequence number of the checkpoint.
    pub seq: u64,
    /// Digest of the state, in hexadecimal digits.
    pub digest: String,
}

/// A split, in which the replicas disagree on the state so much that a checkpoint cannot get a
/// quorum. Each replica derives this from the checkpoint signatures that it has received (CP-11).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SplitStatus {
    /// The last checkpoint on which a quorum has agreed.
    pub certified: u64,
    /// The replicas that have already signed the last checkpoint in their voting window. A replica
    /// signs each checkpoint only once, so these replicas can no longer change sides in the split.
    pub signed_last: Vec<u16>,
    /// Whether the replicas disagree at every checkpoint in that window. No checkpoint can then
    /// become stable, so the window can never advance.
    pub is_final: bool,
}

/// A view change that a replica asked for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ViewChangeStatus {
    /// The requested view.
    pub view: u64,
    /// The reason, in words.
    pub reason: String,
    /// Time since the replica asked for it, in milliseconds.
    pub ago_ms: u64,
}

/// A running view-change timer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TimerStatus {
    /// The primary about which the replica complains when the timer expires.
    pub suspected_primary: u16,
    /// The view that the replica then asks for.
    pub next_view: u64,
    /// Time until the timer expires, in milliseconds.
    pub expires_in_ms: u64,
}

/// Names a replica that signed two conflicting messages.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EvidenceSummary {
    /// Number of the faulty replica.
    pub replica: u16,
    /// Kind of the messages: `pre-prepare`, `prepare`, `commit`, `checkpoint`, `view-change` or
    /// `new-view`.
    pub kind: String,
}

/// Evidence against a replica. Anybody can verify it with the cluster's file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EvidenceRecord {
    /// The faulty replica, and the kind of the messages.
    #[serde(flatten)]
    pub summary: EvidenceSummary,
    /// The epoch in which the replica signed the messages.
    pub epoch: u64,
    /// The `SavedEvidence`, encoded as on the wire, in hexadecimal digits.
    pub record: String,
}

/// A peer, as seen by one replica.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeerStatus {
    /// Number of the peer.
    pub id: u16,
    /// Whether this replica is connected to it.
    pub connected: bool,
    /// Why it is not connected.
    pub reason: Option<String>,
    /// Time since its last message, in milliseconds. Null if none has arrived.
    pub last_seen_ago_ms: Option<u64>,
    /// How far the peer lags, in milliseconds. The peer's latest status names the last sequence
    /// number that it has executed. The lag runs from when this replica executed beyond that number
    /// until the status arrived.
    pub behind_ms: Option<u64>,
    /// The throughput of the link to the peer, in kbit/s. Null unless the link is saturated,
    /// meaning that this replica has lately spent most of its time waiting to send on it.
    pub saturated_kbit_s: Option<u64>,
    /// Whether two different processes have alternately connected with the peer's TLS key in the
    /// last minute.
    #[serde(default)]
    pub is_key_shared: bool,
    /// The view that the peer last reported.
    pub view: Option<u64>,
    /// The highest executed sequence number that the peer last reported.
    pub executed: Option<u64>,
    /// The sequence number of the stable checkpoint that the peer last reported.
    pub stable: Option<u64>,
}

/// Maximum parties in [`NodeStatus::waits`] for each primary.
pub const MAX_WAITING_PARTIES: usize = 16;

/// How long the requests of one party have waited under one primary, as seen by one backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WaitStatus {
    /// Number of the primary.
    pub primary: u16,
    /// Name of the party, or of a client that belongs to none.
    pub party: String,
    /// Name of the client whose request has waited longest.
    pub client: String,
    /// How long that request has waited, in milliseconds, including its time in earlier views.
    pub longest_ms: u64,
    /// The number of views that have ended because a request of this party was not executed by its
    /// deadline.
    pub ended_views: u64,
}

/// Maximum length of [`NodeStatus::floods`].
pub const MAX_REPORTED_FLOODS: usize = 16;

/// A flood of TLS records or connections, as seen by one replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FloodStatus {
    /// The sender of the flood.
    pub from: FloodSender,
    /// Time since the flood was last observed, in milliseconds.
    pub ago_ms: u64,
}

/// The sender of a flood.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FloodSender {
    /// The sender has authenticated with the key of this replica.
    Replica(u16),
    /// The sender has authenticated with a key of this client.
    Client(u32),
    /// The sender has not authenticated, so only its address is known. For IPv6, this is a /64
    /// network.
    Address(IpAddr),
}

impl From<Principal> for FloodSender {
    fn from(member: Principal) -> FloodSender {
        match member {
            Principal::Replica(id) => FloodSender::Replica(id.0),
            Principal::Client(id) => FloodSender::Client(id.0),
        }
    }
}

/// Number of items that a replica holds in memory.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct MemoryStatus {
    /// Slots of the current view.
    pub slots: usize,
    /// Prepared certificates.
    pub prepared_certificates: usize,
    /// Decided batches with their certificates.
    pub decided_batches: usize,
    /// All batches.
    pub batches: usize,
    /// Requests that wait for execution.
    pub waiting_requests: usize,
    /// Own votes, kept so that the replica signs no conflicting ones.
    pub signed_votes: usize,
}

impl NodeStatus {
    /// The epoch proofs to the epoch of the replica. They are not verified.
    #[doc(hidden)]
    pub fn epoch_proofs(&self) -> Option<List<EpochProof>> {
        wire::decode(&unhex(self.epoch_proofs.as_deref()?)?, wire::MAX_BYTES).ok()
    }

    /// Adjusts the clocks, ages and countdowns in a status that was published `elapsed_ms` ago, so
    /// that they are correct now.
    #[doc(hidden)]
    pub fn after(&self, elapsed_ms: u64) -> NodeStatus {
        let mut later = self.clone();
        later.age_ms += elapsed_ms;
        later.uptime_ms += elapsed_ms;
        later.clock_ms += elapsed_ms;
        later.recovery_wait_ms = later.recovery_wait_ms.saturating_sub(elapsed_ms);
        later.next_deadline_ms = later.next_deadline_ms.saturating_sub(elapsed_ms);
        if let Some(timer) = &mut later.view_change_timer {
            timer.expires_in_ms = timer.expires_in_ms.saturating_sub(elapsed_ms);
        }
        if let Some(view_change) = &mut later.last_view_change {
            view_change.ago_ms += elapsed_ms;
        }
        for ms in later.peers.iter_mut().filter_map(|peer| peer.last_seen_ago_ms.as_mut()) {
            *ms += elapsed_ms;
        }
        for flood in &mut later.floods {
            flood.ago_ms += elapsed_ms;
        }
        later
    }

    /// Whether the replica hangs: a timer expired long ago, and it has taken no step since.
    pub fn is_stalled(&self) -> bool {
        self.next_deadline_ms == 0 && self.age_ms >= STALLED_MS
    }

    /// Whether the replica is the primary of its view.
    pub fn is_primary(&self) -> bool {
        self.id == self.primary
    }

    /// Whether the service's data has reached its limit, or the party's data its quota.
    #[doc(hidden)]
    pub fn is_data_full(&self, parameters: &Parameters) -> bool {
        let data_bytes = self.service.get("data_bytes");
        data_bytes.is_some_and(|bytes| is_data_full(*bytes, parameters.data_bytes))
            || self.party_bytes.is_some_and(|bytes| is_data_full(bytes, parameters.party_quota()))
    }

    /// Whether the replica may vote.
    pub fn is_voting(&self) -> bool {
        self.participation == ReportedParticipation::Voting
    }

    /// How many sequence numbers the replica is behind the highest one that a correct peer has
    /// executed.
    pub fn lag(&self) -> u64 {
        let reported = self.peers.iter().filter_map(|peer| peer.executed);
        let max_faulty = self.peers.len() / 3;
        highest_credible(reported, max_faulty).unwrap_or(0).saturating_sub(self.executed)
    }

    /// Returns the reasons why the node cannot serve clients, the most basic one first, or nothing
    /// if the node is ready. Among other things, a ready node must be connected to a quorum of
    /// replicas, counting itself.
    #[doc(hidden)]
    pub fn not_ready_reasons(&self, quorum: usize) -> Vec<NotReady> {
        let connected = 1 + self.peers.iter().filter(|peer| peer.connected).count();
        let is_stuck = Duration::from_millis(self.no_progress_ms) >= MAX_REQUEST_WAIT;

        // A starting replica that is fetching the state is held up by that transfer, and
        // `NotVoting(Starting)` would wrongly suggest that its peers don't answer. We therefore
        // report only `FetchingState` for it (ST-12).
        let starts_by_fetching =
            self.participation == ReportedParticipation::Starting && self.in_state_transfer;
        let reasons = [
            match self.run_state {
                RunState::Running => self.is_stalled().then_some(NotReady::Hangs(self.age_ms)),
                RunState::Blocked(disk) => Some(NotReady::CannotWriteLog(disk)),
                RunState::Stopped(_) => Some(NotReady::Stopped),
            },
            self.checkpoint_write_error.map(NotReady::CannotWriteCheckpoints),
            (!self.is_voting() && !starts_by_fetching)
                .then_some(NotReady::NotVoting(self.participation)),
            self.diverged.then_some(NotReady::Diverged),
            self.in_state_transfer.then_some(NotReady::FetchingState),
            (connected < quorum).then_some(NotReady::CutOff { connected, quorum }),
            is_stuck.then_some(NotReady::NoProgress(self.no_progress_ms)),
        ];
        reasons.into_iter().flatten().collect()
    }
}

/// Why a replica does not serve clients. A view change does not count as a reason unless it takes
/// too long.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NotReady {
    #[error("it has stopped")]
    Stopped,
    #[error("it cannot write its log: {0}")]
    CannotWriteLog(DiskProblem),
    /// Holds the milliseconds since the replica's last step.
    #[error("it has done nothing for {} s: its disk may hang", .0 / 1_000)]
    Hangs(u64),
    #[error("it does not vote: it is {0}")]
    NotVoting(ReportedParticipation),
    #[error("its state was wrong and is being replaced")]
    Diverged,
    #[error("it fetches the state from its peers")]
    FetchingState,
    #[error("it cannot write checkpoints: {0}")]
    CannotWriteCheckpoints(DiskProblem),
    #[error("{connected} replicas are connected, and {quorum} are needed")]
    CutOff { connected: usize, quorum: usize },
    /// Holds [`NodeStatus::no_progress_ms`].
    #[error("it has waited {} s without executing a request: run 'quorate status'", .0 / 1_000)]
    NoProgress(u64),
}

/// Free space in which any single write fits, with the overhead of its keys.
const LARGEST_WRITE_BYTES: u64 = 4 << 20;

/// Whether the data is so close to its limit that large writes are refused. All health checks use
/// this function. The data counts as full once the largest write no longer fits. With a small limit
/// that could always be the case, so the data must also be within 5% of the limit.
pub fn is_data_full(bytes: u64, limit: u64) -> bool {
    limit.saturating_sub(bytes) <= LARGEST_WRITE_BYTES.min(limit / 20)
}

/// The highest number that some correct replica is sure to have reached, given that up to
/// `max_faulty` of the reports may be false. Returns `None` if there are too few reports.
pub fn highest_credible(reported: impl Iterator<Item = u64>, max_faulty: usize) -> Option<u64> {
    let mut reported: Vec<u64> = reported.collect();
    reported.sort_unstable();
    reported.into_iter().rev().nth(max_faulty)
}

/// A replica counts as stalled if one of its timers has expired and it has processed nothing for
/// this many milliseconds. The usual cause is a disk that hangs.
const STALLED_MS: u64 = 10_000;

impl EvidenceSummary {
    /// Summarises evidence.
    #[doc(hidden)]
    pub fn of(evidence: &Evidence) -> EvidenceSummary {
        let kind = match evidence {
            Evidence::PrePrepare(..) => "pre-prepare",
            Evidence::Prepare(..) => "prepare",
            Evidence::Commit(..) => "commit",
            Evidence::Checkpoint(..) => "checkpoint",
            Evidence::ViewChange(..) => "view-change",
            Evidence::NewView(..) => "new-view",
        };
        EvidenceSummary { replica: evidence.accused().0, kind: kind.to_owned() }
    }
}

/// The status of an idle replica of four in view 0, except for the given fields.
#[cfg(any(test, feature = "testing"))]
pub fn status_with(id: u16, fields: &serde_json::Value) -> NodeStatus {
    let peers: Vec<_> = (0..4)
        .filter(|peer| *peer != id)
        .map(|id| serde_json::json!({ "id": id, "connected": true, "last_seen_ago_ms": 0 }))
        .collect();
    let mut status = serde_json::json!({
        "clock_ms": 0, "no_progress_ms": 0,
        "id": id, "version": "0", "cluster": "", "uptime_ms": 60_000, "view": 0, "active": true,
        "primary": 0, "role": if id == 0 { "primary" } else { "backup" },
        "participation": "voting", "run_state": "running", "executed": 7, "stable": 0,
        "stable_certificate": null, "in_state_transfer": false, "diverged": false,
        "view_change_timeout_ms": 2_000, "next_deadline_ms": 100, "last_view_change": null,
        "evidence": [], "peers": peers, "memory": {
            "slots": 0, "prepared_certificates": 0, "decided_batches": 0, "batches": 0,
            "waiting_requests": 0, "signed_votes": 0,
        },
    });
    for (name, value) in fields.as_object().expect("an object") {
        status[name] = value.clone();
    }
    serde_json::from_value(status).expect("a status")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn run_state_has_the_same_text_in_json_and_on_screen() {
        for (text, state) in [
            ("running", RunState::Running),
            ("disk full", RunState::Blocked(DiskProblem::Full)),
            ("disk read-only", RunState::Blocked(DiskProblem::ReadOnly)),
            ("stopped: why", RunState::Stopped("stopped: why".to_owned())),
        ] {
            assert_eq!(status_with(0, &json!({ "run_state": text })).run_state, state);
            assert_eq!(json!(state), text);
            assert_eq!(state.to_string(), text);
        }
    }

    #[test]
    fn replica_with_unknown_participation_does_not_count_as_voting() {
        let status = status_with(0, &json!({ "participation": "all is well" }));
        assert!(!status.is_voting());
        assert_eq!(status.participation.to_string(), "unknown");
    }

    #[test]
    fn view_change_affects_readiness_only_if_it_takes_long() {
        let reasons = |ms: u64| {
            status_with(0, &json!({ "active": false, "no_progress_ms": ms })).not_ready_reasons(3)
        };
        assert_eq!(reasons(300), []);
        assert_eq!(reasons(5_000), [NotReady::NoProgress(5_000)]);
    }

    #[test]
    fn lag_ignores_numbers_that_only_faulty_peers_report() {
        let lag = |executed: [Option<u64>; 3]| {
            let peer = |executed: &Option<u64>| {
                json!({
                    "id": 1, "connected": true, "reason": null, "last_seen_ago_ms": null,
                    "view": null, "executed": executed, "stable": null,
                })
            };
            let peers: Vec<Value> = executed.iter().map(peer).collect();
            status_with(0, &json!({ "peers": peers })).lag()
        };
        assert_eq!(lag([Some(u64::MAX), Some(7), Some(5)]), 0);
        assert_eq!(lag([Some(u64::MAX), Some(9), Some(5)]), 2);
        assert_eq!(lag([Some(u64::MAX), None, None]), 0);
    }
}
