//! Simulates a cluster with its clients, network, disks and clocks.
//!
//! | file | part |
//! | --- | --- |
//! | `replicas` | starts and kills replicas |
//! | `process` | schedules the event loop, connections and workers of a replica |
//! | `observer` | shows the checker what passes the event loop |
//! | `disks` | checks disks, and handles their failures |
//! | `socket` | feeds a replica's connections, and empties its outboxes |
//! | `network` | drops, delays, repeats and delivers messages |
//! | `tcp`, `traffic` | connections with costs, instead of that lossy network |
//! | `party` | follows the ledger, and uses the signatures that it collects |
//! | `clients`, `hostile` | correct and hostile clients |
//! | `hostile_party`, `bounds` | a client that works with the byzantine replicas, and the limits of what they gain |
//! | `moves`, `waits` | the moves of hostile parties, and the waits that guide a search for stalls |
//! | `actors` | parties and their clients, which attempt anything |
//! | `watches` | lets clients watch keys, and read from a mirror |
//! | `locks` | lets clients compete for a lock |
//! | `injection` | injects faults, and heals them |
//! | `faulty` | keeps the number of faulty replicas at `f` or below |
//! | `members` | changes the members and parameters of the cluster |
//! | `novelty` | records the reached states for a search |
//! | `phases` | runs the phases and rules of directed schedules |
//! | `operator` | restarts stopped replicas, and replaces disks |
//! | `rollout` | installs releases, and ends splits |
//! | `record` | records messages and events for a diagram |
//! | `checkup` | requires real results at the end |
//! | `verdict` | decides whether the run has ended well |

mod actors;
mod arrivals;
mod bounds;
mod checkup;
mod clients;
mod damage;
mod disks;
mod faulty;
mod hostile;
mod hostile_party;
mod injection;
mod locks;
mod members;
mod moves;
mod network;
mod novelty;
mod observer;
mod operator;
mod party;
mod phases;
mod process;
mod record;
mod replicas;
mod rollout;
mod socket;
mod tcp;
mod traffic;
mod verdict;
mod waits;
mod watches;

use self::actors::Actors;
use self::checkup::{Checkup, Service};
use self::clients::Client;
use self::hostile::Hostile;
use self::locks::{Holder, LockStep};
use self::members::PlannedChange;
use self::network::{Links, Packet};
pub use self::novelty::{ReachedStates, Situation};
use self::phases::Phases;
use self::replicas::Node;
pub use self::waits::{LongestWaits, Wait};
use crate::checker::Checker;
use crate::plan::{ClientAttack, Fault, MemberChange, Plan};
use crate::recording::{Participant, Recording, Tag};
use crate::release::Release;
use crate::{Coverage, Options, Report};
use quorate_byzantine::Collusion;
use quorate_core::model::public_keys;
use quorate_core::random::Random;
use quorate_core::sync::Mutex;
use quorate_core::types::{ClientProcess, Epoch, Instant, ReplicaId, Span};
use quorate_message::{
    ClientMessage, ClientProfile, DropReason, Genesis, PeerMessage, ToClient, VerifiedGenesis,
};
use quorate_state::{KeyRange, Right};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

/// Maximum events of a run. Two changes of the members take three million if a replica of eleven is
/// silent.
const MAX_STEPS: u64 = 10_000_000;

/// Time limit for progress after everything has healed, in maximum view-change timeouts.
const GRACE_WAITS: u64 = 20;

/// Further time for progress, in maximum delays of a message and its sync.
const GRACE_DELAYS: u64 = 1_000;

/// Further time for each change of the members: a faulty one may withhold its next key (EP-16).
const EPOCH_CHANGE: Span = Span::seconds(130);

/// Maximum time between two ticks that a replica measures for its agreed timers, in status
/// intervals.
const MAX_TICK_PAUSE: u64 = 10;

/// Separates the random stream of a run from that of its plan.
const RUNNING: u64 = 0x7275_6e6e_696e_6721;

/// Index of a simulated host. Twins are one replica on two hosts.
type Host = usize;

/// The part of the simulation that gets the results of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Purpose {
    /// Only the checker.
    Check,
    /// The planned change with this index.
    Command(usize),
    /// A contender for the lock.
    Lock(LockStep),
    /// The holder of the lease that a hostile party must not end.
    Renewal,
    Checkup(Service),
}

/// A task that the simulation runs at its time.
enum Task {
    DeliverToReplica { from: ReplicaId, to: Host, packet: Rc<Packet>, tag: Tag },
    DeliverFromClient { client: ClientProcess, to: Host, message: Rc<ClientMessage>, tag: Tag },
    DeliverToClient { from: ReplicaId, client: ClientProcess, message: Box<ToClient>, tag: Tag },
    Wake { host: Host },
    ReceiveSegment { path: tcp::Path, since: Instant, bytes: usize },
    CheckConnections,
    CheckBounds,
    RunParty,
    RunActors,
    RunCheckup,
    WatchRollout { target: Release },
    CloseConnection { from: ReplicaId, to: Host },
    TickByzantine { host: Host },
    SendHeld { from: Host, to: ReplicaId, message: Box<PeerMessage> },
    RepeatOldMessages,
    TickClient { client: usize },
    SubmitRequest { client: usize },
    SubmitLockStep { client: usize, step: LockStep },
    CheckLease { client: usize },
    RunHostileClient { hostile: usize },
    RestartByOperator { host: Host, process: u64, recover: bool },
    FreeDiskSpace { host: Host },
    IsolateNext { island: u16, every: Span, until: Instant },
    SwitchTwins,
    ChangeMembers { change: usize },
    InjectFault { fault: Box<Fault> },
    FinishMove { repaired: Host, next: Box<Fault> },
    BeginPhase { phase: usize },
    Heal,
    LimitDamage,
    SkipKeyWait { skipped: Option<Epoch> },
}

/// A simulated cluster with its environment.
pub struct World {
    plan: Plan,
    genesis: Arc<VerifiedGenesis>,
    nodes: Vec<Node>,
    clients: Vec<Client>,
    hostile: Vec<Hostile>,
    actors: Actors,
    bounds: bounds::Bounds,
    waits: waits::Waits,
    old_messages: moves::OldMessages,
    checkup: Checkup,
    rollout: rollout::Rollout,
    links: Links,
    connections: tcp::Connections,
    party: party::Party,
    /// Tasks of the same time run in the order in which they were scheduled.
    queue: BTreeMap<(Instant, u64), Task>,
    order: u64,
    now: Instant,
    /// Time at which everything healed.
    healed: Option<Instant>,
    /// Healing waits until this time for a fault that moves to another replica.
    moves_until: Instant,
    phases: Phases,
    changes: Vec<PlannedChange>,
    /// Latest epoch that a replica has begun; only recorded if members may change.
    latest_epoch: Epoch,
    /// The members of that epoch, as all cluster files list them.
    in_files: BTreeSet<ReplicaId>,
    /// Whether replicas become byzantine later. Then their messages are kept for them.
    turns_byzantine_later: bool,
    checker: Checker,
    collusion: Arc<Mutex<Collusion>>,
    coverage: Coverage,
    reached: ReachedStates,
    rejects: BTreeMap<DropReason, u64>,
    /// Leases that a client renewed when their end was reported.
    renewed: BTreeSet<u64>,
    holder: Option<Holder>,
    /// Contenders for the lock that have revoked their lease.
    released: BTreeSet<usize>,
    messages: u64,
    steps: u64,
    digest: u64,
    trace: Option<Vec<String>>,
    recording: Option<Recording>,
}

impl World {
    /// Creates the cluster of a plan.
    pub fn new(mut plan: Plan, options: &Options) -> World {
        // A reduced plan may lack the hostile client that a change names.
        let hostile = plan.hostile.len();
        plan.changes.retain(|(_, change)| match change {
            MemberChange::Client(_, index) => *index < hostile,
            _ => true,
        });
        let mut random = Random::new(options.seed ^ RUNNING);
        let mut actors = Actors::new(&plan, random.fork());
        let genesis = genesis(&plan, &mut actors);
        let honest = (0..plan.replicas).map(ReplicaId).filter(|id| plan.twins != Some(*id));
        let mut world = World {
            checker: Checker::new(&genesis, honest.collect(), Box::new(plan.signatures))
                .with_proof_trace(options.proof_trace),
            links: Links::new(random.fork(), &plan),
            collusion: Arc::new(Mutex::new(Collusion::new(&mut random))),
            connections: tcp::Connections::default(),
            party: party::Party::new(random.fork()),
            nodes: Vec::new(),
            clients: Vec::new(),
            hostile: Vec::new(),
            actors,
            bounds: Default::default(),
            waits: Default::default(),
            old_messages: Default::default(),
            rollout: Default::default(),
            // A run on given links measures time and traffic, to which a checkup would add its own.
            checkup: if options.link_mbits.is_some() { Checkup::Over } else { Checkup::Due },
            queue: BTreeMap::new(),
            order: 0,
            now: Instant(0),
            healed: None,
            moves_until: Instant(0),
            phases: Phases::default(),
            changes: plan.changes.iter().map(|(_, change)| PlannedChange::new(*change)).collect(),
            latest_epoch: Epoch::FIRST,
            in_files: BTreeSet::new(),
            turns_byzantine_later: plan.turns_byzantine_later(),
            coverage: Coverage::default(),
            reached: ReachedStates::default(),
            rejects: BTreeMap::new(),
            renewed: BTreeSet::new(),
            holder: None,
            released: BTreeSet::new(),
            messages: 0,
            steps: 0,
            digest: 0,
            trace: options.trace.then(Vec::new),
            recording: options.record.map(Recording::new),
            genesis,
            plan,
        };
        world.checker.expect_terms(&world.plan.settings);
        if world.plan.keeps_faulty_primaries {
            world.checker.allow_faulty_primaries();
        }
        world.checker.tolerate_outage(world.plan.settings.status_interval.times(MAX_TICK_PAUSE));
        world.add_participants(&mut random);
        for (at, fault) in world.plan.faults.clone() {
            world.schedule_at(at, Task::InjectFault { fault: Box::new(fault) });
        }
        for (change, (at, _)) in world.plan.changes.clone().into_iter().enumerate() {
            world.schedule_at(at, Task::ChangeMembers { change });
        }
        if !world.plan.phases.is_empty() {
            world.schedule_at(Instant(0), Task::BeginPhase { phase: 0 });
        }
        if world.plan.tcp.is_some() {
            world.schedule_at(Instant(0), Task::CheckConnections);
        }
        if world.plan.has_hostile_party || world.plan.is_large_cluster {
            world.schedule_at(Instant(0), Task::CheckBounds);
        }
        if !world.plan.players.is_empty() {
            world.schedule_at(Instant(0), Task::RepeatOldMessages);
        }
        if world.plan.has_party {
            world.schedule_at(Instant(0), Task::RunParty);
        }
        if world.plan.authority.is_some() {
            world.schedule_at(Instant(0), Task::RunActors);
        }
        world.schedule_at(world.plan.heals_at, Task::Heal);
        world
    }

    /// Adds replicas and clients, each with its own random stream.
    fn add_participants(&mut self, random: &mut Random) {
        self.coverage.count(&format!("signatures {:?}", self.plan.signatures));
        for id in (0..self.plan.replicas).map(ReplicaId) {
            self.nodes.push(Node::new(id, random.fork()));
        }
        for id in self.plan.byzantine() {
            let behaviours: Vec<&str> = self.plan.behaviours_of(id).collect();
            self.turn_byzantine(usize::from(id.0), &behaviours);
        }
        for id in self.plan.players.clone() {
            self.give_behaviour(usize::from(id.0), Box::new(moves::Player), "plays moves");
        }
        for planned in self.plan.moves.clone() {
            self.log(|| format!("** {planned:?}"));
        }
        if let Some(id) = self.plan.twins {
            self.coverage.count("behaviour twins");
            self.record_note(Participant::Replica(id), || "twins: two hosts, one key".into());
            self.nodes.push(Node::new(id, random.fork()));
            self.schedule_at(Instant(0), Task::SwitchTwins);
        }
        for host in 0..self.nodes.len() {
            self.start(host, false);
        }
        for client in 0..self.plan.clients {
            self.add_client(usize::try_from(client).unwrap_or(0), random.fork());
        }
        if self.plan.has_lock {
            for client in 0..self.clients.len() {
                let task = Task::SubmitLockStep { client, step: LockStep::Enter };
                self.schedule_at(Instant(random.below(500_000)), task);
            }
        }
        for (nth, attack) in self.plan.hostile.clone().into_iter().enumerate() {
            self.coverage.count(&format!("hostile client {attack:?}"));
            self.add_hostile(nth, attack, random.fork());
        }
    }

    /// Runs until all clients are served and all replicas agree, or an invariant is broken.
    pub fn run(mut self, options: &Options) -> Report {
        while self.checker.violation.is_none() && self.steps < MAX_STEPS {
            let Some(((at, _), task)) = self.queue.pop_first() else { break };
            self.now = self.now.max(at);
            self.steps += 1;
            self.update_digest();
            self.run_task(task);
            if self.rollout.needs_restore || self.has_measured_all_waits() {
                return self.finish(options);
            }
            if self.has_settled() {
                match self.checkup {
                    Checkup::Due => self.begin_checkup(),
                    Checkup::Awaits(_) => {}
                    Checkup::Over => return self.finish(options),
                }
            }
            if self.healed.is_some_and(|healed| self.now > healed.plus(self.grace())) {
                let missing = self.describe_state();
                self.checker.fail_progress(missing);
            }
        }
        let missing = self.describe_state();
        self.checker.fail_progress(missing);
        self.finish(options)
    }

    /// Time limit for progress after everything has healed.
    fn grace(&self) -> Span {
        // The leases of a run with hostile parties take long to expire, however low the ceiling is.
        let ceiling = self.plan.settings.max_view_change_timeout;
        let ceiling = ceiling.filter(|_| !self.plan.has_hostile_party);
        let waits = ceiling.unwrap_or(Span::seconds(20)).times(GRACE_WAITS);
        let improvised = if self.plan.authority.is_some() { 2 } else { 0 };
        let changes = EPOCH_CHANGE.times(self.plan.changes.len() as u64 + improvised);
        let delay =
            self.plan.healed_network.max_delay.plus(self.plan.slowest_sync.unwrap_or_default());
        waits.plus(delay.times(GRACE_DELAYS)).plus(changes)
    }

    fn schedule_at(&mut self, at: Instant, task: Task) {
        self.order += 1;
        self.queue.insert((at, self.order), task);
    }

    fn schedule_after(&mut self, span: Span, task: Task) {
        self.schedule_at(self.now.plus(span), task);
    }

    /// Adds a line to the trace, if one is kept.
    fn log(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{:>10.3} {}", self.now.0 as f64 / 1e6, line()));
        }
    }

    /// Adds the time and the number of scheduled tasks to the digest. Runs that differ soon differ
    /// in one of them.
    fn update_digest(&mut self) {
        let mark = self.now.0.rotate_left(32) ^ self.order;
        self.digest = (self.digest ^ mark).wrapping_mul(0xff51_afd7_ed55_8ccd).rotate_left(29);
    }

    fn run_task(&mut self, task: Task) {
        match task {
            Task::DeliverToReplica { from, to, packet, tag } => {
                self.deliver_to_replica(from, to, packet, tag);
            }
            Task::DeliverFromClient { client, to, message, tag } => {
                self.deliver_from_client(client, to, message, tag);
            }
            Task::DeliverToClient { from, client, message, tag } => {
                self.record_arrival(tag);
                self.deliver_to_client(from, client, *message);
            }
            Task::Wake { host } => self.wake(host),
            Task::ReceiveSegment { path, since, bytes } => self.receive_segment(path, since, bytes),
            Task::CheckConnections => self.check_connections(),
            Task::CheckBounds => self.check_bounds(),
            Task::RunActors => self.run_actors(),
            Task::RunCheckup => self.run_checkup(),
            Task::WatchRollout { target } => self.watch_rollout(target),
            Task::RunParty => self.run_party(),
            Task::CloseConnection { from, to } => self.close_connection(from, to),
            Task::TickByzantine { host } => self.tick_byzantine(host),
            Task::SendHeld { from, to, message } => self.send_as_player(from, to, *message),
            Task::RepeatOldMessages => self.repeat_old_messages(),
            Task::TickClient { client } => self.tick_client(client),
            Task::SubmitRequest { client } => self.submit_request(client),
            Task::SubmitLockStep { client, step } => self.submit_lock_step(client, step),
            Task::CheckLease { client } => self.check_lease(client),
            Task::RunHostileClient { hostile } => self.run_hostile_client(hostile),
            Task::RestartByOperator { host, process, recover } => {
                self.restart_by_operator(host, process, recover);
            }
            Task::FreeDiskSpace { host } => self.free_disk_space(host),
            Task::IsolateNext { island, every, until } => self.isolate_next(island, every, until),
            Task::SwitchTwins => self.switch_twins(),
            Task::ChangeMembers { change } => self.change_members(change),
            Task::InjectFault { fault } => {
                if self.healed.is_none() {
                    self.inject(&fault);
                }
            }
            Task::FinishMove { repaired, next } => self.finish_move(repaired, next),
            Task::BeginPhase { phase } => self.begin_phase(phase),
            Task::SkipKeyWait { skipped } => self.skip_key_wait(skipped),
            Task::LimitDamage => self.limit_damage(),
            Task::Heal => self.heal(),
        }
    }

    /// Returns the ids of the replicas in the genesis; twins have one id.
    fn replicas(&self) -> impl Iterator<Item = ReplicaId> + use<> {
        (0..self.plan.replicas).map(ReplicaId)
    }
}

fn genesis(plan: &Plan, actors: &mut Actors) -> Arc<VerifiedGenesis> {
    let replicas = usize::from(plan.replicas);
    let clients = usize::try_from(plan.clients).unwrap_or(1) + plan.hostile.len();
    let all = public_keys(replicas + clients);
    let mut genesis = Genesis {
        name: b"simulated".to_vec().into(),
        replica_names: quorate_core::name::Name::sequence("replica", replicas),
        client_profiles: ClientProfile::sequence(clients),
        replicas: all[..replicas].to_vec().into(),
        identities: all[..replicas].to_vec().into(),
        admins: members::admins(plan),
        clients: all[replicas..].to_vec().into(),
        client_identities: all[replicas..].to_vec().into(),
        parameters: plan.parameters,
        origin: None,
    };
    if let Some(authority) = plan.authority {
        actors.found(authority, &mut genesis);
    }
    if plan.hostile.contains(&ClientAttack::ServesItsParty) {
        let keys = KeyRange::prefix(hostile_party::OWN_PREFIX);
        let right = Right { keys, read: true, write: true };
        for profile in &mut genesis.client_profiles.0[plan.clients as usize..] {
            profile.rights.keys = vec![right.clone()].into();
        }
    }
    genesis.checked().expect("a plan has a valid genesis")
}
