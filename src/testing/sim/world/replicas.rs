//! Starts replicas from their disks, and kills them.

use super::disks::OFTEN;
use super::network::Packet;
use super::observer::{Observed, Observer};
use super::process::Process;
use super::{Host, Task, World};
use crate::clock::Clock;
use crate::disk::Disk;
use crate::executor::Executor;
use crate::plan::{CrashPoint, Fault, Stage};
use crate::recording::Event;
use crate::release::Release;
use quorate_byzantine::{Behaviour, ByzantineReplica};
use quorate_core::crypto::VotingSecret;
use quorate_core::model::{Signatures, seed};
use quorate_core::random::Random;
use quorate_core::types::{Digest, Epoch, Instant, Nonce, ReplicaId, Span};
use quorate_driver::{Host as _, Server};
use quorate_message::{ActiveEpoch, Verifier};
use quorate_replica::{DiskContents, Notice, Now, Remote, Replica, StartError, StartOptions};
use quorate_storage::{DiskOwner, StorageError};
use std::collections::{BTreeSet, VecDeque};
use std::error::Error;
use std::rc::Rc;
use std::sync::Arc;

/// State and behaviour of a byzantine replica.
pub(super) type Byzantine = (ByzantineReplica, Box<dyn Behaviour>);

/// Whether a replica's disk still holds all votes that were synced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DiskStatus {
    Intact,
    /// The disk has lost data, or may lose some at the next crash. The replica counts as faulty
    /// until it votes in a later epoch than this.
    LostData(Epoch),
}

/// Whether a replica belongs to the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Membership {
    /// The replica may join.
    Joining,
    /// The latest epoch lists the replica.
    Member,
    /// The latest epoch does not list the replica any more.
    Left,
    /// The replica has stopped for ever.
    Stopped,
}

/// A host and the replica that runs on it.
pub(super) struct Node {
    pub(super) id: ReplicaId,
    pub(super) replica: Option<Replica>,
    /// The rest of its process.
    pub(super) running: Option<Process>,
    pub(super) release: Release,
    pub(super) disk: Disk,
    pub(super) backup: Option<Disk>,
    pub(super) clock: Clock,
    pub(super) byzantine: Option<Byzantine>,
    /// Latest sent messages, kept in case the replica becomes byzantine.
    pub(super) sent: VecDeque<Rc<Packet>>,
    pub(super) received: VecDeque<Rc<Packet>>,
    pub(super) disk_status: DiskStatus,
    /// The latest epoch that the replica began.
    pub(super) latest_epoch: Epoch,
    /// The epoch with which the replica became reliable again.
    pub(super) renewed_in: Option<Epoch>,
    /// The secret in the key file, which the first start erases.
    pub(super) first_secret: Option<VotingSecret>,
    pub(super) membership: Membership,
    /// Replicas to which this one is connected; only recorded if members may change.
    pub(super) contacts: BTreeSet<ReplicaId>,
    /// The epoch and the last command from which the contacts follow.
    pub(super) followed: Option<(Epoch, u64)>,
    /// Number of the current process. Tasks of previous processes are ignored.
    pub(super) process: u64,
    /// Whether the host has lost power, and does not even reset its connections.
    pub(super) is_dark: bool,
    /// What correct replicas have sent to this process, for the count of needed bytes.
    pub(super) was_sent: BTreeSet<(Option<ReplicaId>, Digest)>,
    pub(super) paused_until: Instant,
    /// Until when a slow thread or disk may delay the replica.
    pub(super) slow_until: Instant,
    /// The times at which the process is scheduled to run.
    pub(super) wakes: BTreeSet<Instant>,
    /// Crash point at which the replica will crash, and the time until its restart.
    pub(super) armed: Option<(CrashPoint, Span)>,
    /// Faults that wait for a stage of a recovery, with their delays.
    pub(super) waiting: Vec<(Stage, Vec<(Span, Fault)>)>,
    pub(super) random: Random,
}

impl Node {
    pub(super) fn new(id: ReplicaId, mut random: Random) -> Node {
        Node {
            id,
            replica: None,
            release: Release::Old,
            disk: Disk::new(&mut random),
            backup: None,
            clock: Clock::default(),
            byzantine: None,
            sent: VecDeque::new(),
            received: VecDeque::new(),
            disk_status: DiskStatus::Intact,
            latest_epoch: Epoch::FIRST,
            renewed_in: None,
            first_secret: Some(first_secret(id)),
            membership: Membership::Member,
            contacts: BTreeSet::new(),
            followed: None,
            process: 0,
            running: None,
            is_dark: false,
            was_sent: BTreeSet::new(),
            paused_until: Instant(0),
            slow_until: Instant(0),
            wakes: BTreeSet::new(),
            armed: None,
            waiting: Vec::new(),
            random,
        }
    }

    /// Creates the host of a replica that may join. It draws its first voting key itself.
    pub(super) fn joining(id: ReplicaId, random: Random) -> Node {
        Node { first_secret: None, membership: Membership::Joining, ..Node::new(id, random) }
    }

    /// Replaces the disk by an empty one.
    pub(super) fn replace_disk(&mut self) {
        self.disk = Disk::new(&mut self.random);
    }

    pub(super) fn fill_disk(&mut self, is_full: bool) {
        self.disk.fill(is_full, &mut self.random);
    }

    fn begin_process(&mut self) {
        self.process += 1;
        self.running = None;
        self.followed = None;
        self.is_dark = false;
        self.was_sent.clear();
    }
}

/// The secret of a replica's voting key in the genesis.
pub(super) fn first_secret(id: ReplicaId) -> VotingSecret {
    VotingSecret::new(|| seed(usize::from(id.0)))
}

impl World {
    /// Starts a replica from its disk. `recover` sets the data on the disk aside.
    pub(super) fn start(&mut self, host: Host, recover: bool) {
        if self.nodes[host].membership == Membership::Stopped {
            return;
        }
        if recover {
            self.mark_data_lost(host);
        } else {
            self.judge_damage(host);
        }
        let now = self.now;
        let key = self.identity_index(self.nodes[host].id);
        let node = &mut self.nodes[host];
        node.begin_process();
        node.clock.restart(now);
        let identity = DiskOwner { cluster: self.genesis.cluster(), replica: node.id };
        let executor = Executor::new(node.clock.read(now));
        let scheme = match self.plan.signatures {
            Signatures::Modelled => &Signatures::Modelled,
            Signatures::Real => &Signatures::Real,
        };
        let first = ActiveEpoch::first(Arc::clone(&self.genesis));
        let server = Server::new(executor.platform(), scheme, self.plan.limits, first);
        let mut found = match node.disk.open(identity, recover, server.on_saved()) {
            Ok(found) => found,
            Err(error) => return self.handle_open_error(host, &error),
        };
        if let Some(lost) = node.disk.adopt(&found)
            && node.disk_status == DiskStatus::Intact
        {
            self.checker.fail_lost_data(node.id, &lost);
        }
        if !self.replace_lost_proofs(host, &mut found.disk) {
            return;
        }
        let node = &mut self.nodes[host];
        let is_listed = node.id.0 < self.plan.replicas;
        let has_secret = found.disk.keys.is_some() || node.first_secret.is_some();
        if !recover && is_listed && !has_secret {
            return self.start(host, true);
        }
        self.checker.record_restored_log(node.id, &found.disk.records);
        let random = Digest::of(&node.random.any().to_le_bytes()).0;
        let first_secret = node.first_secret.clone().filter(|_| !recover);
        let genesis = Arc::clone(&self.genesis);
        let signatures = self.plan.signatures;
        let verifier_for = |epoch: &Arc<_>| Verifier::for_epoch(Arc::clone(epoch), signatures);
        let disk = match DiskContents::verify(genesis, found.disk, verifier_for) {
            Ok(disk) => disk,
            // A replica with a damaged log may have signed messages that others reject.
            Err(StartError::Record { .. }) if node.disk_status != DiskStatus::Intact => {
                return self.replace_damaged_disk(host, "its log holds an invalid message");
            }
            Err(error) => panic!("{:?} wrote invalid data: {error}", node.id),
        };
        let mut settings = self.plan.settings;
        if self.plan.players.contains(&node.id) {
            // A hostile party chooses its own settings, and these fill a window most quickly.
            settings.eager_batches = settings.pipeline;
            settings.batching_delay = Span::ZERO;
        }
        let origin = StartOptions {
            id: node.id,
            settings,
            identity: self.plan.signatures.identity(key),
            create_signer: self.plan.signatures.factory(),
            first_secret,
            random: Box::new(move || random),
            service: node.release.service(),
            nonce: Nonce(node.random.any()),
        };
        let read = node.clock.read(now);
        match Replica::start(read, origin, disk) {
            Err(error) => self.handle_start_error(host, &error),
            Ok((mut replica, mut effects)) => {
                if self.plan.keeps_faulty_primaries {
                    replica.tolerate_faulty_primaries();
                }
                let id = node.id;
                self.checker.record_restart(id, replica.executed(), replica.epoch());
                let mut observed = Observed::default();
                let checker = &mut self.checker;
                let disk = &mut node.disk;
                let limits = &self.plan.limits;
                Observer {
                    id,
                    checker,
                    disk,
                    byzantine: None,
                    limits,
                    observed: &mut observed,
                    arrivals: &mut Default::default(),
                }
                .on_effects(&replica, read, &mut effects);
                server.follow_epoch(replica.epoch());
                node.running = Some(Process::new(server, executor, effects, observed));
                node.replica = Some(replica);
                self.log(|| format!("{id:?} starts{}", if recover { " without data" } else { "" }));
                let text = if recover { "starts without data" } else { "starts" };
                self.record(id, || (now.0 > 0).then(|| Event::Heal(Some(id), text.into())));
                self.reach_stage(host, Stage::Started);
                self.check_disk(host, if now.0 > 0 { 1_000 } else { OFTEN });
                self.connect_peers(host);
                self.wake_at(host, now);
            }
        }
    }

    /// Handles a storage that is full, failed or damaged.
    fn handle_open_error(&mut self, host: Host, error: &StorageError) {
        match error {
            // The replica starts again when there is space.
            StorageError::Full { .. } => self.coverage.count("fault no room to start"),
            StorageError::RolledBack { .. } => self.schedule_start_without_data(host),
            StorageError::Failed { .. } => self.handle_disk_failure(host, error),
            _ => self.handle_start_error(host, error),
        }
    }

    fn handle_start_error(&mut self, host: Host, error: &dyn Error) {
        self.check_start_error(host, error);
        self.replace_damaged_disk(host, &error.to_string());
    }

    /// Reports an error over an intact disk.
    fn check_start_error(&mut self, host: Host, error: &dyn Error) {
        let node = &self.nodes[host];
        if node.disk_status == DiskStatus::Intact && self.plan.control.is_none() {
            let id = node.id;
            self.checker.fail_progress(format!(
                "{id:?} cannot start, although its disk is intact: {error}"
            ));
        }
    }

    /// Crashes a replica. Unsynced data may be lost.
    pub(super) fn kill(&mut self, host: Host, why: &str) {
        let node = &mut self.nodes[host];
        if node.replica.take().is_none() {
            return;
        }
        node.begin_process();
        if node.disk.crash(&mut node.random) {
            self.coverage.count("fault crash within the commit of a state");
        }
        if node.disk.has_unsynced() {
            self.coverage.count("fault unsynced records lost");
        }
        let node = &self.nodes[host];
        let id = node.id;
        self.checker.record_crash(id, &node.disk.durable_data());
        self.log(|| format!("{id:?} stops: {why}"));
        self.record(id, || Some(Event::Fault(Some(id), format!("stops: {why}"))));
        // Peers notice the end of a process at once, but not that of a machine.
        self.nodes[host].is_dark = self.nodes[host].random.in_thousand(600);
        if self.healed.is_none() && self.plan.tcp.is_none() && !self.nodes[host].is_dark {
            for to in (0..self.nodes.len()).filter(|to| *to != host) {
                let delay = Span(self.nodes[host].random.below(20_000));
                self.schedule_after(delay, Task::CloseConnection { from: id, to });
            }
        }
    }

    pub(super) fn close_connection(&mut self, from: ReplicaId, to: Host) {
        if self.healed.is_none() && !self.is_paused(to) {
            self.close_socket(Remote::Replica(from), to);
        }
    }

    /// Crashes the replica if it was to crash at this point. Returns whether it did.
    pub(super) fn crash_if_armed(&mut self, host: Host, point: CrashPoint) -> bool {
        let Some((armed, span)) = self.nodes[host].armed else { return false };
        if armed != point || self.nodes[host].replica.is_none() {
            return false;
        }
        self.nodes[host].armed = None;
        self.coverage.count(&format!("fault crash at {point:?}"));
        self.kill(host, &format!("{point:?}"));
        self.restart_after(host, span);
        true
    }

    pub(super) fn now_of(&self, host: Host) -> Now {
        self.nodes[host].clock.read(self.now)
    }

    pub(super) fn is_running(&self, host: Host) -> bool {
        self.nodes[host].replica.is_some()
    }

    /// Returns a verifier for the epoch of a running replica.
    pub(super) fn verifier_of(&self, host: Host) -> Option<Verifier<Signatures>> {
        let epoch = Arc::clone(self.nodes[host].replica.as_ref()?.epoch());
        Some(Verifier::for_epoch(epoch, self.plan.signatures))
    }

    pub(super) fn is_paused(&self, host: Host) -> bool {
        self.nodes[host].paused_until > self.now
    }

    pub(super) fn record_notice(&mut self, host: Host, notice: &Notice) {
        let node = &self.nodes[host];
        let id = node.id;
        let is_honest = node.byzantine.is_none() && self.plan.twins != Some(node.id);
        self.record_progress(id, notice);
        let kind = match notice {
            Notice::Rejected(_, reject) => {
                if is_honest {
                    *self.rejects.entry(*reject).or_default() += 1;
                }
                return;
            }
            Notice::StartAnswers(..) | Notice::Decided(..) => return,
            Notice::Complains { why, .. } => format!("complains {why:?}"),
            Notice::Evidence(_) => "evidence".to_string(),
            Notice::Executed(..) => "Executed".to_string(),
            Notice::Stable(..) => "Stable".to_string(),
            other => format!("{other:?}").split(['(', ' ']).next().unwrap_or_default().to_string(),
        };
        self.trigger_events_of(id, notice);
        self.coverage.count(&format!("event {kind}"));
        match notice {
            Notice::Evidence(evidence) => {
                let accused = evidence.accused();
                self.log(|| format!("{id:?} holds evidence against {accused:?}"));
            }
            other => self.log(|| format!("{id:?} {other:?}")),
        }
        if let Notice::TransferBegan(_) = notice {
            self.reach_stage(host, Stage::Fetching);
        }
        if *notice == Notice::MayVote {
            self.reach_stage(host, Stage::Voting);
        }
    }
}
