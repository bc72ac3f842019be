//! The metrics of a node, in the format that Prometheus scrapes.
//!
//! Their names and labels are part of the interface. The library adds `_total` to the names of
//! counters. Each node has its own registry, because several nodes may share a process. Gauges that
//! mirror the replica's state are set at each scrape, from the latest [`Status`].

use super::causes::{describe_reject, describe_view_change};
use super::inbox::Depth;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Metric, Registry};
use quorate_core::types::ReplicaId;
use quorate_message::Reject;
use quorate_net::Party;
use quorate_net::status::{RUNNING, Status};
use quorate_replica::ViewChangeReason;
use std::sync::{Mutex, PoisonError};

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct RejectLabels {
    from: String,
    kind: &'static str,
    cause: &'static str,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct CauseLabel {
    cause: &'static str,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct PeerLabel {
    peer: u64,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct ToLabel {
    to: &'static str,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct NameLabel {
    name: String,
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

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct PhaseLabel {
    phase: &'static str,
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

/// The sender of a rejected message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Sender {
    /// This peer.
    Peer(ReplicaId),
    /// Any client. A label for each client could make too many time series.
    Clients,
}

impl From<Party> for Sender {
    fn from(party: Party) -> Sender {
        match party {
            Party::Replica(id) => Sender::Peer(id),
            Party::Client(_) => Sender::Clients,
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

/// The metrics of a node. See [`Metrics::register`] for their names and meanings.
pub(super) struct Metrics {
    registry: Mutex<Registry>,
    rejected_messages: Family<RejectLabels, Counter>,
    phases: Family<PhaseLabel, Histogram, fn() -> Histogram>,
    pub(super) batch_requests: Histogram,
    pub(super) log_syncs: Histogram,
    pub(super) step_events: Histogram,
    view_changes_requested: Family<CauseLabel, Counter>,
    pub(super) views_entered: Counter,
    pub(super) entries_executed: Counter,
    pub(super) stable_checkpoints: Counter,
    pub(super) checkpoints_written: Counter,
    pub(super) state_transfers: Counter,
    pub(super) received_parts: Counter,
    pub(super) received_part_bytes: Counter,
    pub(super) dropped_relays: Counter,
    closed_connections: Family<CauseLabel, Counter>,
    refused_connections: Family<CauseLabel, Counter>,
    sent_bytes: Family<ToLabel, Counter>,
    dropped_messages: Family<PeerLabel, Counter>,
    gauges: Gauges,
}

/// The gauges. All but `pending_checkpoint_writes` are set at each scrape.
#[derive(Default)]
struct Gauges {
    epoch: Gauge,
    change_in_progress: Gauge,
    view: Gauge,
    is_primary: Gauge,
    is_voting: Gauge,
    is_running: Gauge,
    can_write_checkpoints: Gauge,
    pending_checkpoint_writes: Gauge,
    executed: Gauge,
    stable: Gauge,
    lag: Gauge,
    view_change_timeout: Gauge<f64, std::sync::atomic::AtomicU64>,
    evidence: Gauge,
    in_state_transfer: Gauge,
    connected_peers: Gauge,
    connected_clients: Gauge,
    service: Family<NameLabel, Gauge>,
    inbox_peer_messages: Gauge,
    inbox_client_messages: Gauge,
    inbox_bytes: Gauge,
    outbox_bytes: Family<PeerLabel, Gauge>,
}

/// State of the connections, read at a scrape.
#[derive(Default)]
pub(super) struct Traffic {
    /// Length of the inbox.
    pub(super) inbox: Depth,
    /// Number of connected clients.
    pub(super) clients: usize,
    /// The links to all peers.
    pub(super) links: Vec<LinkTraffic>,
    /// Bytes sent since the start, to replicas and to clients.
    pub(super) sent_bytes: [(&'static str, u64); 2],
    /// Refused connections since the start, by cause.
    pub(super) refused: Vec<(&'static str, u64)>,
}

/// State of the link to one peer.
pub(super) struct LinkTraffic {
    pub(super) peer: ReplicaId,
    pub(super) is_connected: bool,
    /// Bytes that wait in the outbox.
    pub(super) outbox_bytes: usize,
    /// Messages dropped from a full outbox since the start.
    pub(super) dropped: u64,
}

impl Metrics {
    pub(super) fn new() -> Metrics {
        let metrics = Metrics {
            registry: Mutex::default(),
            rejected_messages: Family::default(),
            phases: Family::new_with_constructor(durations),
            batch_requests: counts(),
            log_syncs: durations(),
            step_events: counts(),
            view_changes_requested: Family::default(),
            views_entered: Counter::default(),
            entries_executed: Counter::default(),
            stable_checkpoints: Counter::default(),
            checkpoints_written: Counter::default(),
            state_transfers: Counter::default(),
            received_parts: Counter::default(),
            received_part_bytes: Counter::default(),
            dropped_relays: Counter::default(),
            closed_connections: Family::default(),
            refused_connections: Family::default(),
            sent_bytes: Family::default(),
            dropped_messages: Family::default(),
            gauges: Gauges::default(),
        };
        metrics.register();
        metrics
    }

    fn register(&self) {
        let mut registry = self.registry.lock().unwrap_or_else(PoisonError::into_inner);
        let quorate = registry.sub_registry_with_prefix("quorate");
        self.register_consensus(quorate);
        self.register_traffic(quorate);
        self.gauges.register(quorate);
    }

    fn register_consensus(&self, registry: &mut Registry) {
        add(
            registry,
            "consensus_phase_seconds",
            "Time that a batch spends in each phase at this replica",
            &self.phases,
        );
        add(registry, "batch_requests", "Requests in a batch", &self.batch_requests);
        add(registry, "log_sync_seconds", "Duration of a sync of the log to disk", &self.log_syncs);
        add(
            registry,
            "step_events",
            "Events handled in one step of the event loop",
            &self.step_events,
        );
        add(
            registry,
            "view_changes_requested",
            "View changes that this replica asked for, by cause",
            &self.view_changes_requested,
        );
        add(registry, "views_entered", "Views entered", &self.views_entered);
        add(registry, "entries_executed", "Log entries (batches) executed", &self.entries_executed);
        add(
            registry,
            "stable_checkpoints",
            "Checkpoints that became stable",
            &self.stable_checkpoints,
        );
        add(
            registry,
            "checkpoints_written",
            "Checkpoints written to disk",
            &self.checkpoints_written,
        );
        add(registry, "state_transfers", "State transfers started", &self.state_transfers);
        add(
            registry,
            "state_transfer_received_parts",
            "Parts of a state received from peers",
            &self.received_parts,
        );
        add(
            registry,
            "state_transfer_received_bytes",
            "Bytes of the parts of a state received from peers",
            &self.received_part_bytes,
        );
    }

    fn register_traffic(&self, registry: &mut Registry) {
        add(
            registry,
            "rejected_messages",
            "Rejected messages, by sender and cause; no correct sender causes those of kind \
             hostile",
            &self.rejected_messages,
        );
        add(registry, "sent_bytes", "Bytes of messages sent, before encryption", &self.sent_bytes);
        add(
            registry,
            "dropped_messages",
            "Messages to a peer dropped because its outbox was full",
            &self.dropped_messages,
        );
        add(
            registry,
            "dropped_relayed_requests",
            "Requests relayed by peers and dropped because too many waited",
            &self.dropped_relays,
        );
        add(
            registry,
            "closed_connections",
            "Closed connections, by cause",
            &self.closed_connections,
        );
        add(
            registry,
            "refused_connections",
            "Connections refused before they were established, by cause",
            &self.refused_connections,
        );
    }

    /// Counts a rejected message.
    pub(super) fn count_rejected(&self, sender: Sender, reject: Reject) {
        let from = match sender {
            Sender::Peer(id) => format!("replica {id}"),
            Sender::Clients => "clients".to_owned(),
        };
        let (kind, cause) = describe_reject(reject);
        let labels = RejectLabels { from, kind: kind.name(), cause };
        self.rejected_messages.get_or_create(&labels).inc();
    }

    /// Records how long a batch was in a phase.
    pub(super) fn observe_phase(&self, phase: Phase, seconds: f64) {
        self.phases.get_or_create(&phase.label()).observe(seconds);
    }

    /// Counts a view change that this replica asked for.
    pub(super) fn count_view_change(&self, reason: ViewChangeReason) {
        let (cause, _) = describe_view_change(reason);
        self.view_changes_requested.get_or_create(&CauseLabel { cause }).inc();
    }

    /// Sets the number of checkpoints that wait for the disk.
    pub(super) fn set_pending_checkpoint_writes(&self, count: usize) {
        self.gauges.pending_checkpoint_writes.set(i64::try_from(count).unwrap_or(i64::MAX));
    }

    /// Counts a closed connection.
    pub(super) fn count_closed_connection(&self, cause: &'static str) {
        self.closed_connections.get_or_create(&CauseLabel { cause }).inc();
    }

    /// Writes all metrics in the OpenMetrics text format.
    pub(super) fn scrape(&self, status: &Status, traffic: &Traffic) -> String {
        self.gauges.set_status(status);
        self.set_traffic(traffic);
        let mut text = String::new();
        let registry = self.registry.lock().unwrap_or_else(PoisonError::into_inner);
        prometheus_client::encoding::text::encode(&mut text, &registry)
            .expect("writing to a string does not fail");
        text
    }

    fn set_traffic(&self, traffic: &Traffic) {
        let gauges = &self.gauges;
        gauges.connected_clients.set(signed(traffic.clients));
        gauges.inbox_peer_messages.set(signed(traffic.inbox.peers));
        gauges.inbox_client_messages.set(signed(traffic.inbox.clients));
        gauges.inbox_bytes.set(signed(traffic.inbox.bytes));
        let connected = traffic.links.iter().filter(|link| link.is_connected).count();
        gauges.connected_peers.set(signed(connected));
        for link in &traffic.links {
            let label = PeerLabel { peer: u64::from(link.peer.0) };
            gauges.outbox_bytes.get_or_create(&label).set(signed(link.outbox_bytes));
            raise(&self.dropped_messages.get_or_create(&label), link.dropped);
        }
        for (to, bytes) in traffic.sent_bytes {
            raise(&self.sent_bytes.get_or_create(&ToLabel { to }), bytes);
        }
        for (cause, count) in &traffic.refused {
            raise(&self.refused_connections.get_or_create(&CauseLabel { cause }), *count);
        }
    }
}

impl Gauges {
    fn register(&self, registry: &mut Registry) {
        add(
            registry,
            "epoch",
            "Current epoch. It ends when members or parameters change, or a disk was lost",
            &self.epoch,
        );
        add(
            registry,
            "change_in_progress",
            "1 if a change waits for the next epoch, or for a replica that may join",
            &self.change_in_progress,
        );
        add(
            registry,
            "view",
            "Current view, or the view that the replica has asked for",
            &self.view,
        );
        add(
            registry,
            "is_primary",
            "1 if the replica is the primary of its view",
            &self.is_primary,
        );
        add(registry, "is_voting", "1 if the replica may vote", &self.is_voting);
        add(
            registry,
            "is_running",
            "1 if the replica handles messages; 0 while its log cannot be written",
            &self.is_running,
        );
        add(
            registry,
            "can_write_checkpoints",
            "1 if checkpoints can be written; 0 while the disk is full or read-only",
            &self.can_write_checkpoints,
        );
        add(
            registry,
            "pending_checkpoint_writes",
            "Checkpoints that wait to be written to disk",
            &self.pending_checkpoint_writes,
        );
        add(registry, "executed_seq", "Last executed sequence number", &self.executed);
        add(
            registry,
            "stable_checkpoint_seq",
            "Sequence number of the stable checkpoint",
            &self.stable,
        );
        add(
            registry,
            "execution_lag",
            "Sequence numbers that the replica is behind the correct peers",
            &self.lag,
        );
        add(
            registry,
            "view_change_timeout_seconds",
            "Current view-change timeout; it doubles with each view without progress",
            &self.view_change_timeout,
        );
        add(registry, "evidence_records", "Evidence records held against replicas", &self.evidence);
        add(
            registry,
            "in_state_transfer",
            "1 while the replica fetches a state from its peers",
            &self.in_state_transfer,
        );
        add(
            registry,
            "connected_peers",
            "Peers that this replica is connected to",
            &self.connected_peers,
        );
        add(registry, "connected_clients", "Clients that are connected", &self.connected_clients);
        add(registry, "service", "Numbers about the data of the service, by name", &self.service);
        add(
            registry,
            "inbox_peer_messages",
            "Messages of peers that wait to be handled",
            &self.inbox_peer_messages,
        );
        add(
            registry,
            "inbox_client_messages",
            "Messages of clients that wait to be handled",
            &self.inbox_client_messages,
        );
        add(
            registry,
            "inbox_bytes",
            "Bytes of all messages that wait to be handled",
            &self.inbox_bytes,
        );
        add(registry, "outbox_bytes", "Bytes that wait to be sent to a peer", &self.outbox_bytes);
    }

    fn set_status(&self, status: &Status) {
        let number = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        self.epoch.set(number(status.epoch));
        self.change_in_progress.set(i64::from(status.change.is_some()));
        self.view.set(number(status.view));
        self.is_primary.set(i64::from(status.is_primary()));
        self.is_voting.set(i64::from(status.is_voting()));
        self.is_running.set(i64::from(status.run_state == RUNNING && !status.is_stalled()));
        self.can_write_checkpoints.set(i64::from(status.checkpoint_write_error.is_none()));
        self.executed.set(number(status.executed));
        self.stable.set(number(status.stable));
        self.lag.set(number(status.lag()));
        self.view_change_timeout.set(status.view_change_timeout_ms as f64 / 1e3);
        self.evidence.set(signed(status.evidence.len()));
        self.in_state_transfer.set(i64::from(status.in_state_transfer));
        for (name, value) in &status.service {
            self.service.get_or_create(&NameLabel { name: name.clone() }).set(number(*value));
        }
    }
}

fn add(registry: &mut Registry, name: &str, help: &str, metric: &(impl Metric + Clone)) {
    registry.register(name, help, metric.clone());
}

fn signed(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

/// Raises a counter to a total that is counted elsewhere.
fn raise(counter: &Counter, total: u64) {
    counter.inc_by(total.saturating_sub(counter.get()));
}
