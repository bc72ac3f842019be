//! The metrics of a node, in the format that Prometheus scrapes.
//!
//! Their names and labels are part of the interface. The library adds `_total` to the names of
//! counters. Each node has its own registry, because several nodes may share a process. Gauges are set
//! from the replica whenever the node publishes its status, or from that [`NodeStatus`] at a scrape.

use super::causes::{describe_reject, describe_view_change};
use super::monitor::milliseconds;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use quorate_core::types::ReplicaId;
use quorate_driver::Server;
use quorate_message::{ActiveEpoch, DropReason};
use quorate_net::node_status::{NodeStatus, RunState};
use quorate_net::{ConnectionState, Directory, Endpoint, PeerConnections, Principal};
use quorate_replica::{Replica, ViewChangeReason};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// Declares sets of labels. A field's name is the label's name.
macro_rules! labels {
    ($($name:ident $fields:tt)*) => {$(
        #[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
        struct $name $fields
    )*};
}

labels! {
    RejectLabels { from: String, kind: &'static str, cause: &'static str }
    CauseLabel { cause: &'static str }
    PeerLabel { peer: u64, name: String }
    AccusedLabel { accused: String }
    ProposalLabel { proposal: String }
    FromLabel { from: String }
    WaitLabels { primary: u64, party: String }
    ToLabel { to: &'static str }
    NameLabel { name: String }
    VersionLabel { version: &'static str }
    PhaseLabel { phase: &'static str }
}

/// The phases of a batch at one replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// From the pre-prepare to the prepared certificate.
    Prepare,
    /// From the prepared certificate to the commit certificate.
    Commit,
    /// From the commit certificate to the end of the execution.
    Execute,
    /// From the pre-prepare to the end of the execution.
    Total,
}

impl Phase {
    fn label(self) -> PhaseLabel {
        let phase = match self {
            Phase::Prepare => "prepare",
            Phase::Commit => "commit",
            Phase::Execute => "execute",
            Phase::Total => "total",
        };
        PhaseLabel { phase }
    }
}

/// The sender of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Sender {
    /// This peer.
    Peer(ReplicaId),
    /// Any client. A label for each client could make too many time series.
    Clients,
}

impl From<Principal> for Sender {
    fn from(principal: Principal) -> Sender {
        match principal {
            Principal::Replica(id) => Sender::Peer(id),
            Principal::Client(_) => Sender::Clients,
        }
    }
}

/// Buckets for durations, from 0.1 ms to 13 s.
fn durations() -> Histogram {
    Histogram::new(exponential_buckets(0.000_1, 2.0, 18))
}

/// Buckets for counts, from 1 to 2,048.
fn counts() -> Histogram {
    Histogram::new(exponential_buckets(1.0, 2.0, 12))
}

/// Declares [`Metrics`]. A field's name is the metric's name, and its comment is the help text.
macro_rules! metrics {
    (@initial) => { Default::default() };
    (@initial $initial:expr) => { $initial };
    ($($(#[doc = $help:literal])+ $vis:vis $name:ident: $kind:ty $(= $initial:expr)?,)*) => {
        pub(super) struct Metrics {
            registry: Registry,
            /// Has the names of the peers.
            directory: Arc<Directory>,
            $($vis $name: $kind,)*
        }

        impl Metrics {
            pub(super) fn new(directory: Arc<Directory>) -> Metrics {
                let mut registry = Registry::with_prefix("quorate");
                $(
                    let $name: $kind = metrics!(@initial $($initial)?);
                    registry.register(stringify!($name), concat!($($help),+).trim(), $name.clone());
                )*
                Metrics { registry, directory, $($name),* }
            }
        }
    };
}

metrics! {
    /// Time that a batch spends in each phase at this replica
    consensus_phase_seconds: Family<PhaseLabel, Histogram, fn() -> Histogram> =
        Family::new_with_constructor(durations),
    /// Requests in a batch
    pub(super) batch_requests: Histogram = counts(),
    /// Duration of a sync of the log to disk
    pub(super) log_sync_seconds: Histogram = durations(),
    /// Events handled in one step of the event loop
    pub(super) step_events: Histogram = counts(),
    /// CPU time of the event loop's thread, which limits the throughput on any number of cores
    event_loop_busy_seconds: Counter<f64, AtomicU64>,
    /// View changes that this replica asked for, by cause
    view_changes_requested: Family<CauseLabel, Counter>,
    /// Samples, five a second, in which a request had waited for more than two view-change timeouts
    pub(super) long_waits: Counter,
    /// Views entered
    pub(super) views_entered: Counter,
    /// Log entries (batches) executed
    pub(super) entries_executed: Counter,
    /// Checkpoints that became stable
    pub(super) stable_checkpoints: Counter,
    /// Checkpoints written to disk
    pub(super) checkpoints_written: Counter,
    /// State transfers started
    pub(super) state_transfers: Counter,
    /// Parts of a state received from peers
    pub(super) state_transfer_received_parts: Counter,
    /// Bytes of the parts of a state received from peers
    pub(super) state_transfer_received_bytes: Counter,
    /// Rejected messages, by sender and cause; no correct sender causes those of kind hostile
    rejected_messages: Family<RejectLabels, Counter>,
    /// Times that a sender's next message had to wait, because its budget of CPU time was used up
    throttled: Family<FromLabel, Counter>,
    /// Bytes of messages sent, before encryption
    sent_bytes: Family<ToLabel, Counter>,
    /// Messages to a peer dropped because its outbox was full
    dropped_messages: Family<PeerLabel, Counter>,
    /// Requests relayed by peers and dropped because too many waited
    pub(super) dropped_relayed_requests: Counter,
    /// Closed connections, by cause
    closed_connections: Family<CauseLabel, Counter>,
    /// Connections refused before they were established, by cause
    refused_connections: Family<CauseLabel, Counter>,
    /// Floods of TLS records or connections, by sender; one that goes on counts every few seconds
    floods: Family<FromLabel, Counter>,
    /// Always 1; the label has the version of the binary
    build_info: Family<VersionLabel, Gauge>,
    /// Space that the replica can still use on the file system of its data directory
    disk_free_bytes: Gauge,
    /// Parts of the data directory with damage that is not repaired yet
    disk_unrepaired: Gauge,
    /// Completed repairs of damaged files
    disk_repairs: Counter,
    /// Damaged segments in the archive, which are not repaired
    disk_archive_gaps: Gauge,
    /// Complete checks of all files in the background
    disk_scrubs: Counter,
    /// Bytes that these checks have read
    disk_scrubbed_bytes: Counter,
    /// When the process started, since 1970
    pub(super) start_time_seconds: Gauge<f64, AtomicU64>,
    /// The same time if the previous process has crashed or was killed, and otherwise 0
    pub(super) start_after_crash_time_seconds: Gauge<f64, AtomicU64>,
    /// Resident memory of the process; 0 on other systems than Linux
    resident_memory_bytes: Gauge,
    /// Current epoch. It ends when members or parameters change, or a disk was lost
    epoch: Gauge,
    /// 1 if a change waits for the next epoch, or for a replica that may join
    change_in_progress: Gauge,
    /// Current view, or the view that the replica has asked for
    view: Gauge,
    /// 1 if the replica is the primary of its view
    is_primary: Gauge,
    /// 1 if the replica serves clients, as /readyz reports
    is_ready: Gauge,
    /// Time for which requests or a view change have waited while nothing was executed
    no_progress_seconds: Gauge<f64, AtomicU64>,
    /// The replica's wall clock, since 1970
    clock_seconds: Gauge<f64, AtomicU64>,
    /// Clock difference above which replicas reject each other's proposals
    time_tolerance_seconds: Gauge<f64, AtomicU64>,
    /// Size of the service's data above which writes are refused
    data_limit_bytes: Gauge,
    /// Size of the data that counts against the quota of this replica's party
    party_bytes: Gauge,
    /// Size of a party's data above which its writes are refused
    party_limit_bytes: Gauge,
    /// 1 if the store or the quota of this replica's party is full, so that large writes are refused
    is_data_full: Gauge,
    /// 1 if someone else has announced a voting key in this replica's name since its start
    is_impersonated: Gauge,
    /// Peers whose TLS key two processes have used in the last minute
    peers_with_shared_key: Gauge,
    /// 1 if the replica may vote
    is_voting: Gauge,
    /// 1 if the replica handles messages; 0 while its log cannot be written
    is_running: Gauge,
    /// 1 if checkpoints can be written; 0 while the disk is full or read-only
    can_write_checkpoints: Gauge,
    /// Checkpoints that wait to be written to disk
    pending_checkpoint_writes: Gauge,
    /// Last executed sequence number
    executed_seq: Gauge,
    /// Sequence number of the stable checkpoint
    stable_checkpoint_seq: Gauge,
    /// Sequence numbers that the replica is behind the correct peers
    execution_lag: Gauge,
    /// Current view-change timeout; it doubles when several primaries stall
    view_change_timeout_seconds: Gauge<f64, AtomicU64>,
    /// Longest wait of a party's requests under a primary in the last ten minutes; no proof, because
    /// either can cause it
    longest_wait_seconds: Family<WaitLabels, Gauge<f64, AtomicU64>>,
    /// Views of a primary that a party's requests have lately ended by reaching the deadline; no
    /// proof, because either can cause that
    ended_views: Family<WaitLabels, Gauge>,
    /// Evidence records held against replicas
    evidence_records: Gauge,
    /// 1 for each replica against which this one holds evidence
    evidence_against: Family<AccusedLabel, Gauge>,
    /// 1 if the replica's state has differed from a certified one, until an operator dismisses that
    has_diverged: Gauge,
    /// 1 while the replicas have signed different states, and none can get a quorum
    is_split: Gauge,
    /// 1 while the replica fetches a state from its peers
    in_state_transfer: Gauge,
    /// 1 for each open proposal that this replica's party has neither approved nor declined
    proposal_waiting: Family<ProposalLabel, Gauge>,
    /// Peers that this replica is connected to
    connected_peers: Gauge,
    /// 1 if this replica is connected to this other member and hears from it, and 0 if not
    peer_connected: Family<PeerLabel, Gauge>,
    /// Clients that are connected
    connected_clients: Gauge,
    /// Numbers about the data of the service, by name
    service: Family<NameLabel, Gauge>,
    /// Messages of peers that wait to be handled
    inbox_peer_messages: Gauge,
    /// Messages of clients that wait to be handled
    inbox_client_messages: Gauge,
    /// Bytes of all messages that wait to be handled
    inbox_bytes: Gauge,
    /// Bytes that wait to be sent to a peer
    outbox_bytes: Family<PeerLabel, Gauge>,
}

/// Whether a peer has sent anything lately. The connection alone proves little, because the kernel
/// keeps it open for a process that hangs.
fn is_heard(status: &NodeStatus, peer: ReplicaId) -> bool {
    /// Even an idle replica sends its status every second.
    const MAX_SILENCE_MS: u64 = 10_000;
    let seen = status.peers.iter().find(|seen| seen.id == peer.0);
    seen.and_then(|seen| seen.last_seen_ago_ms).is_some_and(|ago| ago <= MAX_SILENCE_MS)
}

impl Metrics {
    fn label_of(&self, sender: Sender) -> String {
        match sender {
            Sender::Peer(id) => self.directory.label(Principal::Replica(id)),
            Sender::Clients => "clients".to_owned(),
        }
    }

    pub(super) fn count_throttled(&self, sender: Sender) {
        self.throttled.get_or_create(&FromLabel { from: self.label_of(sender) }).inc();
    }

    /// Counts a rejected message.
    pub(super) fn count_rejected(&self, sender: Sender, reject: DropReason) {
        let from = self.label_of(sender);
        let (kind, cause) = describe_reject(reject);
        let labels = RejectLabels { from, kind: kind.name(), cause };
        self.rejected_messages.get_or_create(&labels).inc();
    }

    /// Sets the total CPU time of the event loop. Only its thread calls this.
    pub(super) fn set_busy_time(&self, total: Duration) {
        let counter = &self.event_loop_busy_seconds;
        counter.inc_by((total.as_secs_f64() - counter.get()).max(0.0));
    }

    /// Records how long a batch was in a phase.
    pub(super) fn observe_phase(&self, phase: Phase, seconds: f64) {
        self.consensus_phase_seconds.get_or_create(&phase.label()).observe(seconds);
    }

    /// Counts a view change that this replica asked for.
    pub(super) fn count_view_change(&self, reason: ViewChangeReason) {
        let (cause, _) = describe_view_change(reason);
        self.view_changes_requested.get_or_create(&CauseLabel { cause }).inc();
    }

    /// Sets the number of checkpoints that wait for the disk.
    pub(super) fn set_pending_checkpoint_writes(&self, count: usize) {
        self.pending_checkpoint_writes.set(signed(count));
    }

    /// Counts a closed connection.
    pub(super) fn count_closed_connection(&self, cause: &'static str) {
        self.closed_connections.get_or_create(&CauseLabel { cause }).inc();
    }

    /// Sets the metrics of the process, and of the disk with this data directory.
    pub(super) fn measure_host(&self, data: &std::path::Path) {
        self.build_info.get_or_create(&VersionLabel { version: env!("CARGO_PKG_VERSION") }).set(1);
        if let Ok(disk) = rustix::fs::statvfs(data) {
            self.disk_free_bytes.set(signed(disk.f_bavail.saturating_mul(disk.f_frsize)));
        }
        self.resident_memory_bytes.set(signed(quorate_os::resident_bytes().unwrap_or(0)));
    }

    /// Sets the gauges that need nothing but the replica.
    pub(super) fn set_replica(&self, replica: &Replica) {
        self.epoch.set(signed(replica.epoch().number().0));
        self.view.set(signed(replica.view().0));
        self.executed_seq.set(signed(replica.executed().0));
        self.stable_checkpoint_seq.set(signed(replica.stable().0));
        let timeout_ms = milliseconds(replica.view_change_timeout());
        self.view_change_timeout_seconds.set(timeout_ms as f64 / 1e3);
        self.is_split.set(i64::from(replica.split().is_some()));
        self.in_state_transfer.set(i64::from(replica.is_in_transfer()));
    }

    /// Writes all metrics in the OpenMetrics text format.
    pub(super) fn scrape(
        &self,
        status: &NodeStatus,
        epoch: &ActiveEpoch,
        server: &Server,
        peers: &PeerConnections,
        endpoint: &Endpoint,
    ) -> String {
        let reasons = status.not_ready_reasons(epoch.committee().quorum());
        self.is_ready.set(i64::from(reasons.is_empty()));
        self.time_tolerance_seconds.set(epoch.parameters.time_tolerance.0 as f64 / 1e6);
        self.data_limit_bytes.set(signed(epoch.parameters.data_bytes));
        self.party_bytes.set(signed(status.party_bytes.unwrap_or(0)));
        self.party_limit_bytes.set(signed(epoch.parameters.party_quota()));
        self.is_data_full.set(i64::from(status.is_data_full(&epoch.parameters)));
        self.set_status(status);
        self.set_peers(peers, status, epoch);
        self.set_traffic(server, endpoint);
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.registry)
            .expect("writing to a string does not fail");
        text
    }

    fn set_peers(&self, peers: &PeerConnections, status: &NodeStatus, epoch: &ActiveEpoch) {
        let mut connected = 0;
        // A replica that has left must not keep a series.
        self.outbox_bytes.clear();
        self.peer_connected.clear();
        for peer in peers.all() {
            let id = peer.to();
            let is_connected = peer.state() == ConnectionState::Connected;
            connected += i64::from(is_connected);
            let name = epoch.member(id).map(|member| member.name.to_string()).unwrap_or_default();
            let label = PeerLabel { peer: u64::from(id.0), name };
            // The other peers have left or not joined yet, so nobody should be alerted about them.
            if epoch.member(id).is_some() {
                let is_present = is_connected && is_heard(status, id);
                self.peer_connected.get_or_create(&label).set(i64::from(is_present));
            }
            self.outbox_bytes.get_or_create(&label).set(signed(peer.outbox().depth().1));
            raise(&self.dropped_messages.get_or_create(&label), peer.outbox().dropped());
        }
        self.connected_peers.set(connected);
    }

    fn set_traffic(&self, server: &Server, endpoint: &Endpoint) {
        self.connected_clients.set(signed(server.outboxes().connected_clients()));
        let inbox = server.inbox_depth();
        self.inbox_peer_messages.set(signed(inbox.peers));
        self.inbox_client_messages.set(signed(inbox.clients));
        self.inbox_bytes.set(signed(inbox.bytes));
        for (to, bytes) in server.outboxes().sent_bytes() {
            raise(&self.sent_bytes.get_or_create(&ToLabel { to }), bytes);
        }
        for (member, count) in endpoint.floods().totals() {
            // A label for each address would let outsiders make any number of time series.
            let from = member.map_or("strangers".to_owned(), |member| self.directory.label(member));
            raise(&self.floods.get_or_create(&FromLabel { from }), count);
        }
        for (cause, count) in endpoint.refusals() {
            raise(&self.refused_connections.get_or_create(&CauseLabel { cause }), count);
        }
    }

    fn set_status(&self, status: &NodeStatus) {
        self.no_progress_seconds.set(status.no_progress_ms as f64 / 1e3);
        self.clock_seconds.set(status.clock_ms as f64 / 1e3);
        self.is_impersonated.set(i64::from(status.foreign_key.is_some()));
        let shared_keys = status.peers.iter().filter(|peer| peer.is_key_shared).count();
        self.peers_with_shared_key.set(signed(shared_keys));
        self.change_in_progress.set(i64::from(status.change.is_some()));
        self.is_primary.set(i64::from(status.is_primary()));
        self.is_voting.set(i64::from(status.is_voting()));
        self.is_running
            .set(i64::from(status.run_state == RunState::Running && !status.is_stalled()));
        self.can_write_checkpoints.set(i64::from(status.checkpoint_write_error.is_none()));
        self.disk_unrepaired.set(signed(status.disk.unrepaired));
        self.disk_archive_gaps.set(signed(status.disk.archive_gaps));
        raise(&self.disk_repairs, status.disk.repairs);
        raise(&self.disk_scrubs, status.disk.scrubs);
        raise(&self.disk_scrubbed_bytes, status.disk.scrubbed_bytes);
        self.execution_lag.set(signed(status.lag()));
        self.has_diverged.set(i64::from(status.diverged_at.is_some()));
        self.evidence_records.set(signed(status.evidence.len()));
        self.evidence_against.clear();
        for evidence in &status.evidence {
            let accused = self.label_of(Sender::Peer(ReplicaId(evidence.replica)));
            self.evidence_against.get_or_create(&AccusedLabel { accused }).set(1);
        }
        self.longest_wait_seconds.clear();
        self.ended_views.clear();
        for wait in &status.waits {
            let labels = WaitLabels { primary: wait.primary.into(), party: wait.party.clone() };
            self.longest_wait_seconds.get_or_create(&labels).set(wait.longest_ms as f64 / 1e3);
            self.ended_views.get_or_create(&labels).set(signed(wait.ended_views));
        }
        self.proposal_waiting.clear();
        for open in status.open_proposals.iter().filter(|open| open.waits_for_owner) {
            let label = ProposalLabel { proposal: open.id.clone() };
            self.proposal_waiting.get_or_create(&label).set(1);
        }
        for (name, value) in &status.service {
            self.service.get_or_create(&NameLabel { name: name.clone() }).set(signed(*value));
        }
    }
}

fn signed(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

/// Raises a counter to a total that is counted elsewhere.
fn raise(counter: &Counter, total: u64) {
    counter.inc_by(total.saturating_sub(counter.get()));
}
