//! The event loop, which owns the replica and its storage.
//!
//! Each step takes the waiting events, passes them to the replica and carries out the effects. One
//! disk sync serves the whole step. An output leaves only after the records that it depends on are
//! on disk; the types enforce this ([`quorate_replica::Unsynced`]). The event loop makes no decision
//! of the protocol.

use super::answer_worker::AnswerWorker;
use super::budget::{Budgets, cost_of_bytes, cost_of_message, cost_of_signatures};
use super::check_worker::CheckWorker;
use super::clock::Clock;
use super::current_verifier::CurrentVerifier;
use super::event::{Event, principal_of};
use super::first_key::FirstKey;
use super::inbox::{Inbox, Source};
use super::incidents::Incidents;
use super::interceptor::Interceptor;
use super::metrics::Metrics;
use super::monitor::{Monitor, milliseconds};
use super::outboxes::Outboxes;
use super::recorder::Recorder;
use super::report;
use super::{NodeError, Published};
use quorate_config::FileFollower;
use quorate_core::crypto::PublicKey;
use quorate_core::types::{Digest, Epoch, Instant, Seq, Span};
use quorate_core::wire;
use quorate_message::{ActiveEpoch, EpochProof, PeerMessage, Received};
use quorate_net::status::{DiskProblem, PeerStatus, RunState, Status, TimerStatus};
use quorate_net::{Alarm, ConnectionState, Endpoint, Principal};
use quorate_replica::{
    Durable, Effects, Input, Notice, Outgoing, Outputs, Participation, Remote, Replica,
};
use quorate_storage::{Archive, Storage, StorageError};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Maximum events in one step.
const MAX_EVENTS: usize = 512;

/// Bytes of answers after which a step sends its messages at once. The outboxes are bounded; the
/// effects that a step collects are not.
const MAX_ANSWER_BYTES: usize = 8 << 20;

/// Minimum time between two updates of the published status.
const PUBLISH_INTERVAL: Span = Span::milliseconds(200);

/// Time between two attempts to write to a full disk.
const DISK_FULL_RETRY: Duration = Duration::from_secs(1);

/// An event whose signatures are valid.
enum VerifiedEvent {
    Input(Input),
    StateSaved(Result<(Seq, Digest), StorageError>),
}

fn input(from: Remote, message: Received) -> VerifiedEvent {
    VerifiedEvent::Input(match (from, message) {
        (Remote::Replica(from), Received::Peer(epoch, message)) => {
            Input::Peer { from, epoch, message }
        }
        (Remote::Client(from), Received::Client(message)) => Input::Client { from, message },
        (Remote::Replica(_), Received::Client(_)) | (Remote::Client(_), Received::Peer(..)) => {
            unreachable!("connections decode messages by the kind of their sender")
        }
    })
}

/// Checks that this program supports the protocol version of an epoch.
pub(super) fn require_version(epoch: &ActiveEpoch) -> Result<(), NodeError> {
    let parameters = &epoch.parameters;
    parameters.are_supported().then_some(()).ok_or(NodeError::Version(parameters.protocol_version))
}

/// The state of the event loop.
pub(super) struct EventLoop {
    pub(super) replica: Replica,
    /// Dropped before the storage, which has the lock of the data directory.
    pub(super) archive: Archive,
    pub(super) storage: Storage,
    pub(super) interceptor: Arc<dyn Interceptor>,
    pub(super) outboxes: Arc<Outboxes>,
    pub(super) inbox: Arc<Inbox<Event>>,
    pub(super) alarm: Alarm,
    pub(super) clock: Clock,
    pub(super) metrics: Arc<Metrics>,
    pub(super) monitor: Monitor,
    pub(super) incidents: Incidents,
    pub(super) published: Arc<Published>,
    pub(super) recorder: Arc<Recorder>,
    pub(super) publish_due: Instant,
    /// Why checkpoints cannot be written, if the disk is full or read-only.
    pub(super) checkpoint_write_error: Option<DiskProblem>,
    pub(super) verifier: Arc<CurrentVerifier>,
    pub(super) check_worker: CheckWorker,
    pub(super) answer_worker: AnswerWorker,
    pub(super) budgets: Arc<Budgets>,
    /// The file of the first voting key. The log has the key after the first sync.
    pub(super) first_key: FirstKey,
    /// The data directory.
    pub(super) data: PathBuf,
    pub(super) cluster_file: FileFollower,
    /// This replica's permanent key.
    pub(super) identity: PublicKey,
    pub(super) endpoint: Endpoint,
    /// The epoch and the last change whose members this node has followed.
    pub(super) followed: Option<(Epoch, u64)>,
    /// The last change of clients that this node has followed.
    pub(super) followed_clients: Option<Seq>,
    /// The lowest read barrier since the start. Below it, the replica may not know all clients.
    pub(super) first_barrier: Seq,
}

impl EventLoop {
    /// Runs until the inbox is closed or an error stops the node.
    pub(super) async fn run(mut self, first: Effects) -> Result<(), NodeError> {
        let result = self.run_steps(first).await;
        let text = match &result {
            Ok(()) => "stopped".to_owned(),
            Err(error) => format!("stopped: {error}"),
        };
        self.publish_now(RunState::Stopped(text));
        result
    }

    async fn run_steps(&mut self, first: Effects) -> Result<(), NodeError> {
        self.carry_out(first).await?;
        self.first_key.erase();
        self.update_cluster_file();
        loop {
            if *self.replica.participation() == Participation::Halted {
                // At the next start, the peers may have forgotten the signatures that prove the loss.
                if let Err(error) = quorate_storage::mark_rolled_back(&self.data) {
                    tracing::error!(%error, "cannot mark the data directory: do not use it again");
                }
                return Err(NodeError::RolledBack);
            }
            self.publish_if_due();
            let deadline = self.next_deadline();
            let events = tokio::select! {
                biased;
                events = self.inbox.take(MAX_EVENTS) => events,
                () = self.alarm.until(deadline) => Vec::new(),
            };
            let is_stopping = events.is_empty() && self.inbox.is_closed();
            let effects = self.handle(events).await?;
            self.carry_out(effects).await?;
            if self.replica.is_removed() {
                return Err(NodeError::Removed(self.replica.epoch().number()));
            }
            // Lets the connections write this step's messages and read input for the next step.
            tokio::task::yield_now().await;
            if !self.inbox.has_waiting() {
                self.budgets.grant_idle_time();
            }
            if is_stopping {
                let effects = self.replica.handle(self.clock.now(), Input::Stops);
                self.carry_out(effects).await?;
                // Reserved votes were sent before their records were synced.
                self.sync(self.storage.has_waiting()).await?;
                return Ok(());
            }
        }
    }

    fn next_deadline(&self) -> Option<tokio::time::Instant> {
        let replica = self.replica.next_deadline();
        let delayed = self.interceptor.next_deadline();
        let first = delayed.map_or(replica, |delayed| delayed.min(replica));
        self.clock.at(first).map(tokio::time::Instant::from_std)
    }

    /// Passes the events to the replica, and a tick if one of its timers has expired.
    async fn handle(&mut self, events: Vec<Event>) -> Result<Effects, NodeError> {
        let mut effects = Effects::default();
        if !events.is_empty() {
            self.metrics.step_events.observe(events.len() as f64);
        }
        for event in self.verify(events) {
            let mut input = match event {
                VerifiedEvent::Input(input) => input,
                VerifiedEvent::StateSaved(Ok((seq, digest))) => {
                    self.checkpoint_write_error = None;
                    self.metrics.checkpoints_written.inc();
                    Input::Saved(seq, digest)
                }
                // The storage keeps the state and writes it when there is room.
                VerifiedEvent::StateSaved(Err(error)) if error.is_full() => {
                    tracing::error!(
                        %error,
                        "cannot write a checkpoint: the replica signs none until the disk has \
                         room, and retries by itself"
                    );
                    self.checkpoint_write_error = Some(report::disk_problem(&error));
                    continue;
                }
                VerifiedEvent::StateSaved(Err(error)) => return Err(NodeError::Storage(error)),
            };
            if let Input::Peer { message, .. } = &mut input {
                self.interceptor.on_receive(message);
            }
            let now = self.clock.now();
            self.monitor.on_input(now.instant, &input);
            self.recorder.on_input(self.replica.epoch().number(), &input);
            effects.merge(self.replica.handle(now, input));
            if effects.answer_bytes() > MAX_ANSWER_BYTES {
                self.carry_out(std::mem::take(&mut effects)).await?;
                tokio::task::yield_now().await;
            }
        }
        let now = self.clock.now();
        if self.replica.next_deadline() <= now.instant {
            effects.merge(self.replica.handle(now, Input::Tick));
        }
        self.interceptor.on_tick(now.instant, &mut |message| self.transmit(message));
        Ok(effects)
    }

    /// Checks the batches that the replica wants checked: large ones in the worker thread, others
    /// here.
    fn check_batches(&mut self, effects: &mut Effects) {
        loop {
            let checks = self.check_worker.submit(effects.take_checks());
            if checks.is_empty() {
                return;
            }
            for checked in self.verifier.get().check_all(checks) {
                let now = self.clock.now();
                effects.merge(self.replica.handle(now, Input::BatchChecked(checked)));
            }
        }
    }

    /// Checks the signatures of all messages together. After a bad signature, the sender's waiting
    /// messages are dropped.
    fn verify(&mut self, events: Vec<Event>) -> Vec<VerifiedEvent> {
        let mut verified = Vec::with_capacity(events.len());
        let (mut unverified, mut disconnected) = (Vec::new(), Vec::new());
        for event in events {
            match event {
                Event::Disconnected(peer) => disconnected.push(Input::Disconnected(peer)),
                Event::HandOver => verified.push(VerifiedEvent::Input(Input::HandOver)),
                Event::StateSaved(result) => verified.push(VerifiedEvent::StateSaved(result)),
                Event::VotesReserved(view, up_to) => {
                    verified.push(VerifiedEvent::Input(Input::Reserved(view, up_to)));
                }
                Event::Verified(from, message) => verified.push(input(from, message)),
                Event::BatchChecked(checked) => {
                    verified.push(VerifiedEvent::Input(Input::BatchChecked(checked)));
                }
                Event::Unverified(from, message) => unverified.push((from, message)),
            }
        }
        let mut forgers = BTreeSet::new();
        for (from, verdict) in self.verifier.get().verify_messages(unverified) {
            match verdict {
                Ok(message) => verified.push(input(from, message)),
                Err(reject) => {
                    self.metrics.count_rejected(principal_of(from).into(), reject);
                    forgers.insert(principal_of(from));
                }
            }
        }
        verified.extend(disconnected.into_iter().map(VerifiedEvent::Input));
        for forger in forgers {
            self.budgets.punish_bad_signature(forger);
            match forger {
                Principal::Replica(id) => {
                    self.inbox.discard(Source::Peer(id));
                    self.inbox.discard(Source::Relayed(id));
                }
                Principal::Client(id) => self.inbox.discard(Source::Client(id)),
            }
        }
        verified
    }

    /// Writes the records, and releases the outputs as soon as the disk allows it.
    async fn carry_out(&mut self, mut effects: Effects) -> Result<(), NodeError> {
        self.check_batches(&mut effects);
        // Before anything is written: a newer program continues in the epoch before.
        require_version(self.replica.epoch())?;
        let is_new_epoch = self.follow_epoch();
        let mut parts = effects.into_parts();
        let now = self.clock.now().instant;
        for (epoch, epoch_proof) in &parts.epoch_proofs {
            self.add_epoch_proof(*epoch, epoch_proof).await?;
        }
        if parts.compaction.is_some() || !parts.records.is_empty() {
            self.storage.append(parts.compaction, &parts.records)?;
        }
        if !parts.immediate.is_empty() {
            parts.immediate.into_iter().for_each(|outgoing| self.send(outgoing));
            tokio::task::yield_now().await;
        }
        let outputs = match parts.after_sync.try_release() {
            Some(outputs) => outputs,
            None => parts.after_sync.release(&self.sync(self.storage.has_waiting()).await?),
        };
        if is_new_epoch {
            self.update_cluster_file();
        }
        self.follow_state();
        self.monitor.on_records(now, &parts.records);
        self.recorder.on_effects(self.replica.epoch().number(), &parts.records, &outputs.notices);
        self.deliver(now, outputs);
        Ok(())
    }

    fn deliver(&mut self, now: Instant, outputs: Outputs) {
        let Outputs { messages, answers, archive, archive_reads, saves, notices } = outputs;
        notices.iter().for_each(|notice| self.on_notice(now, notice));
        messages.into_iter().for_each(|outgoing| self.send(outgoing));
        answers.into_iter().for_each(|answer| self.answer_worker.submit(answer));
        self.archive.append(archive, !saves.is_empty());
        for read in archive_reads {
            let reader = self.archive.reader();
            self.answer_worker.submit(read.answer(move |range| reader.read(range)));
        }
        saves.into_iter().for_each(|save| self.storage.save(save));
    }

    /// Prepares the node for the messages of the replica's epoch. Returns whether that epoch is new.
    fn follow_epoch(&mut self) -> bool {
        let is_new = self.verifier.follow(self.replica.epoch());
        if is_new {
            self.budgets.follow(self.replica.epoch());
            self.interceptor.on_epoch(self.replica.epoch(), self.replica.vote_signer());
        }
        is_new
    }

    /// Makes the connections follow the members and clients in the replica's state.
    fn follow_state(&mut self) {
        self.follow_members();
        self.follow_clients();
        if self.endpoint.directory().is_outdated() {
            let barrier = self.replica.read_barrier().unwrap_or(self.first_barrier);
            self.first_barrier = self.first_barrier.min(barrier);
            self.endpoint.directory().set_outdated(self.replica.executed() < self.first_barrier);
        }
    }

    /// Writes the epoch proofs to the cluster file, for the next start.
    fn update_cluster_file(&mut self) {
        let epoch = self.replica.epoch();
        // With an earlier replica of the same number in its file, this one could not start.
        let own = epoch.member(self.replica.id());
        if own.is_none_or(|own| own.identity == self.identity)
            && let Err(error) =
                self.cluster_file.follow(epoch, report::epoch_proofs_of(&self.replica).0)
        {
            tracing::warn!("{error}");
        }
    }

    /// Accepts the keys of new clients, and disconnects the clients that have lost a key. These connect
    /// again if they may.
    pub(super) fn follow_clients(&mut self) {
        let state = self.replica.state();
        let latest = state.last_client_change();
        if self.followed_clients == Some(latest) {
            return;
        }
        let changed = state.clients_since(self.followed_clients);
        let are_all = self.followed_clients.is_none();
        let ended = self.endpoint.directory().set_clients(changed, are_all);
        for client in ended {
            self.outboxes.disconnect(client);
            self.endpoint.disconnect(client);
        }
        self.followed_clients = Some(latest);
    }

    /// Connects to new members, and disconnects from those that left.
    pub(super) fn follow_members(&mut self) {
        let latest = (self.replica.epoch().number(), self.replica.agreed().changes);
        if self.followed != Some(latest) {
            self.followed = Some(latest);
            let directory = self.endpoint.directory();
            directory.set_replicas(self.replica.contacts(), self.replica.epoch());
            self.outboxes.exclude(self.replica.departed());
            self.outboxes.peers().update_from_directory(&self.endpoint, None);
        }
    }

    async fn add_epoch_proof(
        &mut self,
        epoch: Epoch,
        epoch_proof: &EpochProof,
    ) -> Result<(), NodeError> {
        self.write(|storage| storage.add_epoch_proof(epoch, epoch_proof)).await
    }

    /// Syncs the log to disk.
    async fn sync(&mut self, is_measured: bool) -> Result<Durable, NodeError> {
        let before = std::time::Instant::now();
        let durable = self.write(Storage::sync).await?;
        if is_measured {
            self.monitor.on_sync(before.elapsed().into());
        }
        Ok(durable)
    }

    /// Writes to the disk. While it is full, the replica handles nothing: to its peers it is down. It
    /// continues when there is room.
    async fn write<T>(
        &mut self,
        mut write: impl FnMut(&mut Storage) -> Result<T, StorageError>,
    ) -> Result<T, NodeError> {
        let mut was_full = false;
        loop {
            match write(&mut self.storage) {
                Ok(durable) => {
                    if was_full {
                        tracing::info!("there is room on the disk again: the replica continues");
                    }
                    return Ok(durable);
                }
                Err(error) if error.is_full() => {
                    if !was_full {
                        tracing::error!(
                            %error,
                            "cannot write the log: the replica pauses until the disk has room, and \
                             retries by itself"
                        );
                    }
                    was_full = true;
                    self.publish_now(RunState::Blocked(report::disk_problem(&error)));
                    if self.inbox.wait_until_closed(DISK_FULL_RETRY).await {
                        return Err(NodeError::DiskFullAtStop(error));
                    }
                }
                Err(error) => return Err(NodeError::Storage(error)),
            }
        }
    }

    fn send(&mut self, outgoing: Outgoing) {
        match &outgoing {
            Outgoing::Peer(.., message) => {
                if let PeerMessage::Relay(request) = &**message {
                    let cost = cost_of_message(wire::size(request)).plus(cost_of_signatures(1));
                    self.budgets.charge_forwarding(request.body.client, cost);
                }
            }
            Outgoing::Client(to, _) if !self.outboxes.is_connected(*to) => return,
            Outgoing::Client(to, message) => {
                let cost = cost_of_bytes(message.result_bytes());
                if cost > Span::ZERO {
                    self.budgets.charge(Source::Client(to.client), cost);
                }
            }
            Outgoing::Reserved(view, up_to) => {
                self.inbox.put_urgent(Event::VotesReserved(*view, *up_to));
                return;
            }
        }
        self.interceptor.on_send(outgoing, &mut |message| self.transmit(message));
    }

    /// Sends a message that has passed the interceptor.
    fn transmit(&self, message: Outgoing) {
        self.recorder.on_send(self.replica.epoch().number(), &message);
        self.outboxes.send(message);
    }

    fn on_notice(&mut self, now: Instant, notice: &Notice) {
        self.monitor.on_notice(now, notice, self.replica.epoch());
        self.incidents.on_notice(notice, &self.replica);
        if matches!(notice, Notice::Evidence(_) | Notice::BeganEpoch(..)) {
            self.published.set_evidence(self.incidents.evidence(&self.replica));
        }
        if matches!(notice, Notice::Entered(_)) {
            self.publish_due = now;
        }
        if let Notice::Worked(client, time) = notice {
            self.budgets.charge(Source::Client(*client), *time);
        }
        if matches!(notice, Notice::TransferDone(_)) {
            // After a divergence, the previous state may have had other clients.
            self.followed_clients = None;
        }
    }

    fn publish_if_due(&mut self) {
        let now = self.clock.now().instant;
        if now >= self.publish_due {
            self.publish_due = now.plus(PUBLISH_INTERVAL);
            if self.incidents.refresh(&self.replica) {
                self.published.set_evidence(self.incidents.evidence(&self.replica));
            }
            self.publish_now(RunState::Running);
        }
    }

    fn publish_now(&mut self, run_state: RunState) {
        let clocks = self.clock.now();
        let now = clocks.instant;
        let primary = self.replica.epoch().committee().primary(self.replica.view()).0;
        self.metrics.set_pending_checkpoint_writes(self.storage.states_waiting());
        let mut status = Status {
            run_state,
            checkpoint_write_error: self.checkpoint_write_error,
            next_deadline_ms: milliseconds(self.replica.next_deadline().since(now)),
            view_change_timer: self.replica.complaint_due().map(|due| TimerStatus {
                suspected_primary: primary,
                next_view: self.replica.view().next().0,
                expires_in_ms: milliseconds(due.since(now)),
            }),
            last_view_change: self.monitor.last_view_change(now),
            peers: self.peers(now),
            sync_ms: self.monitor.median_sync().map(milliseconds),
            diverged_at: self.incidents.diverged_at(),
            ..report::status_of(&self.replica, self.published.cluster(), primary, clocks)
        };
        status.no_progress_ms = milliseconds(self.monitor.measure_wait(now, &status));
        self.monitor.record_progress(now, &status);
        self.monitor.report_foreign_key(&status);
        self.published.set_status(status);
    }

    fn peers(&self, now: Instant) -> Vec<PeerStatus> {
        let peer = |connection: &Arc<quorate_net::PeerConnection>| {
            let latest = self.monitor.latest_from(connection.to());
            let reach = connection.state();
            PeerStatus {
                id: connection.to().0,
                connected: reach == ConnectionState::Connected,
                reason: match reach {
                    ConnectionState::Unreachable(why)
                    | ConnectionState::Refused(why)
                    | ConnectionState::KeyRefused(why) => Some(why.to_string()),
                    ConnectionState::Connected | ConnectionState::Dialing => None,
                },
                last_seen_ago_ms: latest.received_at.map(|at| milliseconds(now.since(at))),
                behind_ms: latest.behind.map(milliseconds),
                view: latest.status.map(|(view, ..)| view),
                executed: latest.status.map(|(_, executed, _)| executed),
                stable: latest.status.map(|(.., stable)| stable),
            }
        };
        self.outboxes.peers().all().iter().map(peer).collect()
    }
}
