//! Runs the event loop on tokio. Makes connections, files and reports for operators follow the
//! replica.

use super::clock::Clock;
use super::first_key::FirstKey;
use super::heartbeats::Heartbeats;
use super::incidents::Incidents;
use super::interceptor::{Inspector, Interceptor};
use super::metrics::Metrics;
use super::monitor::Monitor;
use super::recorder::Recorder;
use super::report::{self, PartyUsage, StatusSources};
use super::{NodeError, Published};
use quorate_config::FileFollower;
use quorate_core::crypto::PublicKey;
use quorate_core::types::{Epoch, Instant, Seq, Span};
use quorate_driver::{Disk, EventLoop, Host, LoopProgress, Server, Stage};
use quorate_net::node_status::{DiskProblem, RunState};
use quorate_net::strangers::thread_cpu_time;
use quorate_net::{Alarm, Endpoint, PeerConnections};
use quorate_replica::{Effects, Input, Notice, Now, Outgoing, Record, Replica};
use quorate_state::RawService;
use quorate_storage::{Storage, StorageError};
use std::mem::{replace, take};
use std::sync::Arc;
use tokio::task::yield_now;
use tokio::time::timeout;

/// Minimum time between two updates of the published status.
const PUBLISH_INTERVAL: Span = Span::milliseconds(200);

/// The parts of a node that only the thread of its event loop uses.
pub(super) struct NodeHost {
    pub(super) server: Arc<Server>,
    pub(super) storage: Storage,
    pub(super) service: Arc<dyn RawService>,
    pub(super) interceptor: Arc<dyn Interceptor>,
    pub(super) inspector: Option<Arc<dyn Inspector>>,
    pub(super) peers: Arc<PeerConnections>,
    pub(super) alarm: Alarm,
    pub(super) clock: Clock,
    pub(super) metrics: Arc<Metrics>,
    pub(super) monitor: Monitor,
    pub(super) incidents: Incidents,
    pub(super) published: Arc<Published>,
    pub(super) heartbeats: Arc<Heartbeats>,
    pub(super) recorder: Arc<Recorder>,
    pub(super) publish_due: Instant,
    /// When the replica had handled the inputs of the current step.
    pub(super) handled_at: Instant,
    /// Why checkpoints cannot be written, if the disk is full or read-only.
    pub(super) checkpoint_write_error: Option<DiskProblem>,
    pub(super) is_disk_full: bool,
    /// The file of the first voting key. The data directory has the key after the first step.
    pub(super) first_key: Option<FirstKey>,
    /// An empty file that exists from the start until an orderly stop.
    pub(super) running_file: std::path::PathBuf,
    pub(super) epoch: Epoch,
    pub(super) cluster_file: FileFollower,
    pub(super) is_cluster_file_stale: bool,
    /// This replica's identity key.
    pub(super) identity: PublicKey,
    pub(super) endpoint: Endpoint,
    /// The last change of clients that this node has followed.
    pub(super) followed_clients: Option<Seq>,
    /// The lowest read barrier since the start. Below it, the replica may not know all clients.
    pub(super) first_barrier: Seq,
}

impl Host for NodeHost {
    fn disk(&mut self) -> &mut dyn Disk {
        &mut self.storage
    }

    fn on_events(&mut self, count: usize) {
        self.metrics.step_events.observe(count as f64);
    }

    fn on_input(&mut self, replica: &Replica, now: Now, input: &mut Input) {
        self.interceptor.on_input(replica, now.instant, input);
        if let Input::Saved(..) = input {
            self.checkpoint_write_error = None;
            self.metrics.checkpoints_written.inc();
        }
        self.monitor.on_input(now.instant, input);
        self.recorder.on_input(replica.epoch().number(), input);
    }

    fn on_epoch(&mut self, replica: &Replica) {
        self.epoch = replica.epoch().number();
        self.is_cluster_file_stale = true;
        self.interceptor.on_epoch(replica.epoch(), replica.vote_signer());
    }

    /// Connects to new members, and disconnects from those that left.
    fn on_members(&mut self, replica: &Replica) {
        self.endpoint.directory().set_replicas(replica.contacts(), replica.epoch());
        self.peers.update_from_directory(&self.endpoint, None);
        let peers = self.peers.all().into_iter().map(|peer| (peer.to(), Arc::clone(peer.outbox())));
        self.server.outboxes().set_peers(peers.collect());
    }

    fn on_release(&mut self, replica: &Replica, records: &[Record], notices: &[Notice]) {
        if take(&mut self.is_disk_full) {
            tracing::info!("there is room on the disk again: the replica continues");
        }
        if take(&mut self.is_cluster_file_stale) {
            self.update_cluster_file(replica);
        }
        self.follow_clients(replica);
        if self.endpoint.directory().is_outdated() {
            let barrier = replica.read_barrier().unwrap_or(self.first_barrier);
            self.first_barrier = self.first_barrier.min(barrier);
            self.endpoint.directory().set_outdated(replica.executed() < self.first_barrier);
        }
        self.monitor.on_records(self.handled_at, records);
        self.recorder.on_effects(self.epoch, records, notices);
        for notice in notices {
            self.on_notice(replica, self.handled_at, notice);
        }
    }

    fn on_send(&mut self, outgoing: Outgoing, send: &mut dyn FnMut(Outgoing)) {
        self.interceptor.on_send(outgoing, &mut |message| {
            self.recorder.on_send(self.epoch, &message);
            send(message);
        });
    }

    fn on_state_delayed(&mut self, error: &StorageError) {
        if self.checkpoint_write_error.replace(report::disk_problem(error)).is_some() {
            return;
        }
        tracing::error!(
            %error,
            "cannot save the state: the replica retries by itself, and soon signs no more \
             checkpoints unless the disk gets room"
        );
    }
}

impl NodeHost {
    /// Runs until the server is closed or an error stops the node.
    pub(super) async fn run(
        mut self,
        mut replica: Replica,
        first: Effects,
    ) -> Result<(), NodeError> {
        let result = self.run_steps(&mut replica, first).await;
        let text = match &result {
            Ok(()) => "stopped".to_owned(),
            Err(error) => format!("stopped: {error}"),
        };
        if result.is_ok() {
            drop(std::fs::remove_file(&self.running_file));
        }
        self.publish_now(&replica, RunState::Stopped(text));
        result
    }

    async fn run_steps(&mut self, replica: &mut Replica, first: Effects) -> Result<(), NodeError> {
        let mut event_loop = EventLoop::new(Arc::clone(&self.server), first);
        let mut sync_began = None;
        loop {
            match event_loop.advance(replica, self)? {
                LoopProgress::Idle(deadline) => self.wait_for_events(deadline).await,
                LoopProgress::Reached(Stage::Handled) => self.handled_at = self.clock.now().instant,
                LoopProgress::Reached(Stage::Appended { has_sent, will_sync }) => {
                    // The connections run on this thread, which the sync is about to block. So we
                    // first let them write what this step has sent.
                    if has_sent {
                        yield_now().await;
                    }
                    sync_began =
                        (will_sync && self.storage.has_waiting()).then(std::time::Instant::now);
                }
                LoopProgress::Reached(Stage::Synced) => {
                    sync_began.inspect(|began| self.monitor.on_sync(began.elapsed().into()));
                }
                LoopProgress::Reached(Stage::Released) => {
                    // The first step has stored the key. It has no new vote, because a replica
                    // queries its peers before it votes.
                    if let Some(first_key) = self.first_key.take() {
                        first_key.erase()?;
                    }
                    self.send_delayed();
                    self.show_to_inspector(replica);
                    // Lets the connections write this step's messages and read input for the next
                    // step.
                    yield_now().await;
                    self.metrics.set_busy_time(thread_cpu_time().into());
                    self.publish_if_due(replica);
                }
                LoopProgress::DiskFull(error, pause) => {
                    self.wait_for_room(replica, error, pause).await?
                }
                LoopProgress::Stopped => return Ok(()),
            }
        }
    }

    async fn wait_for_events(&mut self, deadline: Instant) {
        let first = self.interceptor.next_deadline().map_or(deadline, |due| due.min(deadline));
        tokio::select! {
            biased;
            () = self.server.wait_for_events() => return,
            () = self.alarm.until(self.clock.at(first).map(tokio::time::Instant::from_std)) => {}
        }
        self.send_delayed();
        yield_now().await;
    }

    fn send_delayed(&self) {
        let due = self.interceptor.on_tick(self.clock.now().instant, &mut |message| {
            self.recorder.on_send(self.epoch, &message);
            self.server.outboxes().send(message);
        });
        for input in due {
            self.server.put_input(input);
        }
    }

    async fn wait_for_room(
        &mut self,
        replica: &mut Replica,
        error: StorageError,
        pause: Span,
    ) -> Result<(), NodeError> {
        if !replace(&mut self.is_disk_full, true) {
            tracing::error!(
                %error,
                "cannot write the log: the replica pauses until the disk has room, and retries by itself"
            );
        }
        self.publish_now(replica, RunState::Blocked(report::disk_problem(&error)));
        match timeout(pause.into(), self.server.wait_until_closed()).await {
            Ok(()) => Err(NodeError::DiskFullAtStop(error)),
            Err(_) => Ok(()),
        }
    }

    /// Writes the epoch proofs to the cluster file, for the next start.
    fn update_cluster_file(&mut self, replica: &Replica) {
        let epoch = replica.epoch();
        // A replica that catches up may pass through epochs in which its id belonged to another
        // replica. With such an epoch in its cluster file, it could not start again.
        let own = epoch.member(replica.id());
        if own.is_none_or(|own| own.identity == self.identity)
            && let Err(error) = self.cluster_file.follow(epoch, report::epoch_proofs_of(replica).0)
        {
            tracing::warn!("{error}");
        }
    }

    /// Accepts the keys of new clients, and disconnects the clients that have lost a key. These
    /// connect again if they may.
    pub(super) fn follow_clients(&mut self, replica: &Replica) {
        let state = replica.state();
        let latest = state.last_client_change();
        if self.followed_clients == Some(latest) {
            return;
        }
        let changed = state.clients_since(self.followed_clients);
        let are_all = self.followed_clients.is_none();
        let ended = self.endpoint.directory().set_clients(changed, are_all);
        for client in ended {
            self.server.outboxes().disconnect(client);
            self.endpoint.disconnect(client);
        }
        self.followed_clients = Some(latest);
    }

    fn on_notice(&mut self, replica: &Replica, now: Instant, notice: &Notice) {
        self.monitor.on_notice(now, notice, replica.epoch());
        self.incidents.on_notice(notice, replica);
        if matches!(notice, Notice::Evidence(_) | Notice::BeganEpoch(..)) {
            self.published.set_evidence(self.incidents.evidence(replica));
        }
        if matches!(notice, Notice::Entered(_)) {
            self.publish_due = now;
        }
        if matches!(notice, Notice::TransferDone(_)) {
            // After a divergence, the previous state may have had other clients.
            self.followed_clients = None;
        }
    }

    fn show_to_inspector(&mut self, replica: &Replica) {
        let Some(inspector) = self.inspector.clone() else { return };
        self.publish_now(replica, RunState::Running);
        inspector.on_step(replica, &self.published.status());
    }

    fn publish_if_due(&mut self, replica: &Replica) {
        let now = self.clock.now().instant;
        if now >= self.publish_due {
            self.publish_due = now.plus(PUBLISH_INTERVAL);
            if self.incidents.refresh(replica) {
                self.published.set_evidence(self.incidents.evidence(replica));
            }
            self.publish_now(replica, RunState::Running);
        }
    }

    fn publish_now(&mut self, replica: &Replica, run_state: RunState) {
        let now = self.clock.now();
        let sources = StatusSources {
            service: &*self.service,
            storage: &self.storage,
            endpoint: &self.endpoint,
            peers: &self.peers,
            shared_keys: &self.published.shared_keys,
            incidents: &self.incidents,
            evidence: &self.published.evidence(),
            monitor: &mut self.monitor,
            run_state,
            checkpoint_write_error: self.checkpoint_write_error,
        };
        let status = sources.into_status(replica, now);
        self.metrics.set_replica(replica);
        self.metrics.set_pending_checkpoint_writes(self.storage.states_waiting());
        self.monitor.report_split(replica.split().as_ref());
        self.monitor.record_progress(now.instant, &status);
        self.monitor.report_foreign_key(&status);
        self.heartbeats.assess(&status, replica.epoch().committee(), replica.worst_case_wait());
        *self.published.party_usage.lock() = PartyUsage::of(replica);
        self.published.set_status(status);
    }
}
