//! The plan of a run: participants, faults and their times.
//!
//! A plan is a plain value. It can be changed and run again.

mod authority;
mod bad_release;
mod change;
mod costs;
mod direct;
mod draw;
mod fault;
mod halfway;
mod hostile_party;
mod large_cluster;
mod moves;
mod phase;
mod restarts;
mod stalls;
mod worst_case;

pub use authority::{Authority, Theme};
pub use change::{ClientEdit, MemberChange};
pub use costs::{Link, Tcp};
pub use fault::{CRASH_POINTS, CrashPoint, Fault, Stage};
pub use moves::{Action, Age, Kind, Move};
pub use phase::{
    ActiveRule, EVENTS, Event, Fate, MESSAGE_KINDS, MessageInfo, MessageKinds, Numbers, Phase,
    ReplicaSet, Rule, Trigger, Views,
};

use super::Options;
use crate::release::Release;
use quorate_core::model::Signatures;
use quorate_core::random::Random;
use quorate_core::types::{Instant, ReplicaId, Span};
use quorate_driver::QueueLimits;
use quorate_link::Capacity;
use quorate_message::Parameters;
use quorate_replica::ReplicaSettings;
use std::collections::BTreeSet;

/// One in this many seeds has slow disks at all replicas.
const SLOW_DISKS_EVERY: u64 = 20;

/// Quality of the network.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NetworkConditions {
    /// Lost messages, per thousand.
    pub lost: u64,
    /// Messages delivered twice, per thousand.
    pub duplicated: u64,
    /// Messages delivered again much later, per thousand.
    pub replayed: u64,
    /// Maximum delay of a message.
    pub max_delay: Span,
}

/// A network that loses nothing and is fast.
pub const GOOD_NETWORK: NetworkConditions =
    NetworkConditions { lost: 0, duplicated: 0, replayed: 0, max_delay: Span::milliseconds(3) };

/// Attack of a hostile client. All but [`ClientAttack::Unlisted`] use a listed key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ClientAttack {
    /// Sends each request to all replicas, many times.
    Repeats,
    /// Sends the same request to all replicas forever.
    RepeatsForever,
    /// Uses a request number again for another operation.
    ReusesNumbers,
    /// Signs two requests with one number, and sends them to different replicas.
    Equivocates,
    /// Sends far more requests than its window allows.
    Floods,
    /// Sends one request to one replica, possibly a backup, and stops.
    Vanishes,
    /// Uses numbers near the maximum of the integer type.
    UsesLastNumbers,
    /// Uses an id that the genesis does not list.
    Unlisted,
    /// Tries to revoke another client, without the right to do so.
    Revokes,
    /// Sends operations, reads and commands of all kinds, within and beyond its rights.
    ProbesRights,
    /// Sends requests in many sessions, also expired ones and ones born in the future.
    OpensSessions,
    /// Stores a large value, and then orders a burst of reads of it, in many sessions.
    AmplifiesReads,
    /// Sends queries from many processes, none of which reads from its connection.
    ReadsNothing,
    /// Sends bursts of requests with bad signatures.
    ForgesSignatures,
    /// Works with the byzantine replicas, to give them as much time as possible. Only runs with
    /// [`Plan::has_hostile_party`] or [`Plan::is_large_cluster`] have it.
    ServesItsParty,
}

pub const CLIENT_ATTACKS: [ClientAttack; 14] = [
    ClientAttack::ReadsNothing,
    ClientAttack::ForgesSignatures,
    ClientAttack::AmplifiesReads,
    ClientAttack::Repeats,
    ClientAttack::RepeatsForever,
    ClientAttack::ReusesNumbers,
    ClientAttack::Equivocates,
    ClientAttack::Floods,
    ClientAttack::Vanishes,
    ClientAttack::UsesLastNumbers,
    ClientAttack::Unlisted,
    ClientAttack::Revokes,
    ClientAttack::ProbesRights,
    ClientAttack::OpensSessions,
];

/// Breaks the assumption of at most `f` faulty replicas. The checker must notice it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Control {
    /// `f + 1` replicas equivocate.
    Equivocators,
    /// All disks ignore syncs, and all replicas crash at once.
    LyingDisks,
}

/// Time before which the members of a directed schedule change. Its phases are short.
const DIRECTED_CHANGES_END: Instant = Instant(1_000_000);

/// Everything that a seed decides before the first step.
#[derive(Clone, PartialEq, Debug)]
pub struct Plan {
    pub replicas: u16,
    /// Parameters in the genesis.
    pub parameters: Parameters,
    pub settings: ReplicaSettings,
    /// Number of correct client processes.
    pub clients: u32,
    /// Number of further processes that use the keys of the first client process.
    pub siblings: u32,
    /// Number of operations of each correct client.
    pub operations: u64,
    /// Whether clients send further requests until all clients are served.
    pub is_busy: bool,
    /// Maximum pause between two requests of a client.
    pub max_pause: Span,
    /// Maximum time before a client first repeats a request.
    pub retry_interval: Span,
    /// Number of keys that clients use.
    pub keys: u64,
    /// Attacks of the hostile clients.
    pub hostile: Vec<ClientAttack>,
    /// Whether the ids of hostile clients come before those of correct ones.
    pub hostile_first: bool,
    /// Time after which a client gives up a request.
    pub timeout: Span,
    /// Whether values are large enough to reach the limits in bytes.
    pub large_values: bool,
    /// Whether the correct clients compete for a lock.
    pub has_lock: bool,
    /// Whether wall clocks jump over the wait for a missing voting key, once everything has healed.
    pub skips_key_wait: bool,
    /// The queues of each server.
    pub limits: QueueLimits,
    pub peer_outbox: Capacity,
    /// Connections with costs, instead of the lossy network.
    pub tcp: Option<Tcp>,
    /// Whether a client follows the ledger, and shares what it learns with the byzantine replicas.
    pub has_party: bool,
    /// Whether hostile parties are the only fault, so that the bounds on their share and on all
    /// waits must hold.
    pub has_hostile_party: bool,
    /// Whether those parties are given grown timeouts and outages, so that only the worst case
    /// holds.
    pub enforces_worst_case: bool,
    /// Whether the run tests view changes at their real size, each of which must then succeed.
    pub is_large_cluster: bool,
    /// The release on which the operators agree after a split. None if the run has only one.
    pub target_release: Option<Release>,
    /// Whether byzantine replicas also send the messages that will cost them their connections.
    pub sends_bad_signatures: bool,
    /// Whether background threads sometimes wait long for a core.
    pub starves_threads: bool,
    /// Whether some watches get so little credit that each event takes a round trip.
    pub starves_watches: bool,
    /// Maximum time for which the event loop waits for a core in a step; 0 for none.
    pub max_step_delay: Span,
    /// If set, each sync of every log takes up to this long, even after everything has healed.
    pub slowest_sync: Option<Span>,
    /// Byzantine replicas and their behaviours. A replica with several behaviours changes between
    /// them.
    pub byzantine_behaviours: Vec<(ReplicaId, &'static str)>,
    /// Byzantine replicas that have no behaviour, and play [`Plan::moves`] instead.
    pub players: BTreeSet<ReplicaId>,
    pub moves: Vec<Move>,
    /// Whether replicas keep a primary that is proven faulty.
    pub keeps_faulty_primaries: bool,
    /// Time after which a byzantine replica changes its behaviour.
    pub behaviour_period: Span,
    /// A replica that runs twice, with one key and two disks. Both copies follow the protocol.
    pub twins: Option<ReplicaId>,
    /// Faults and their times.
    pub faults: Vec<(Instant, Fault)>,
    /// Changes of the members and parameters, and their times.
    pub changes: Vec<(Instant, MemberChange)>,
    /// Parties that attempt changes of all kinds at random, instead of the planned ones.
    pub authority: Option<Authority>,
    /// The two replicas that most faults and rules of a directed schedule name.
    pub focus: [ReplicaId; 2],
    /// Phases of a directed schedule, or of views that end halfway; empty for random faults.
    /// Everything heals after the last phase.
    pub phases: Vec<Phase>,
    /// Whether a replica that lost data misses all ordering messages until its recovery ends.
    pub isolates_recovering: bool,
    /// Quality of the network before everything heals.
    pub network: NetworkConditions,
    /// Quality of the network after everything has healed.
    pub healed_network: NetworkConditions,
    /// Time at which everything heals except byzantine replicas.
    pub heals_at: Instant,
    pub signatures: Signatures,
    /// The assumption to break. If none, faults that would make more than `f` replicas faulty are
    /// postponed or skipped.
    pub control: Option<Control>,
}

impl Plan {
    /// Draws the plan that the options select.
    pub fn of(options: &Options) -> Plan {
        let mut random = Random::new(options.seed);
        if bad_release::is_selected(options) {
            return bad_release::plan(&mut random, options);
        }
        let mut plan = draw::plan(&mut random, options);
        if large_cluster::is_selected(options) {
            large_cluster::draw(&mut random, &mut plan, options);
            return plan;
        }
        if halfway::is_selected(options) {
            halfway::draw(&mut random, &mut plan, options);
            return plan;
        }
        if options.hostile_party && options.directed {
            stalls::draw(&mut random, &mut plan, options);
            return plan;
        }
        if hostile_party::is_selected(options) {
            hostile_party::draw(&mut random, &mut plan, options);
            return plan;
        }
        if options.directed {
            direct::direct(&mut random, &mut plan);
            plan.changes = change::draw_changes(options.seed, &plan, DIRECTED_CHANGES_END);
            if options.restarts {
                restarts::restart_with_open_votes(&mut plan);
            }
            for change in &options.changes {
                direct::mutate(&mut Random::new(*change), &mut plan);
            }
        }
        plan.parameters.protocol_version = change::first_version(options.seed);
        costs::draw(&mut random, &mut plan, options);
        if !options.directed && options.control.is_none() && options.link_mbits.is_none() {
            authority::draw(options.seed, &mut plan);
        }
        if options.is_left_to_the_seed() && options.seed % SLOW_DISKS_EVERY == 13 {
            costs::slow_down_all_disks(&mut random, &mut plan);
        }
        plan
    }

    /// Returns the behaviours of a replica; none if it starts as a correct one.
    pub fn behaviours_of(&self, id: ReplicaId) -> impl Iterator<Item = &'static str> {
        self.byzantine_behaviours
            .iter()
            .filter(move |(replica, _)| *replica == id)
            .map(|(_, name)| *name)
    }

    /// Returns all replicas that are byzantine from the beginning.
    pub fn byzantine(&self) -> BTreeSet<ReplicaId> {
        self.byzantine_behaviours.iter().map(|(id, _)| id).chain(&self.players).copied().collect()
    }

    /// Returns all planned faults, also those in phases.
    pub fn planned_faults(&self) -> impl Iterator<Item = &Fault> {
        let in_phases = self.phases.iter().flat_map(|phase| &phase.faults);
        self.faults.iter().map(|(_, fault)| fault).chain(in_phases)
    }

    /// Whether a replica becomes byzantine during the run.
    pub fn turns_byzantine_later(&self) -> bool {
        self.planned_faults()
            .any(|fault| matches!(fault, Fault::TurnByzantine(..) | Fault::MoveTo(..)))
    }

    /// Whether a byzantine replica has this behaviour at any time.
    pub fn has_behaviour(&self, name: &str) -> bool {
        let is_later = self.planned_faults().any(|fault| match fault {
            Fault::TurnByzantine(_, behaviours) | Fault::MoveTo(_, behaviours) => {
                behaviours.contains(&name)
            }
            _ => false,
        });
        is_later || self.byzantine_behaviours.iter().any(|(_, behaviour)| *behaviour == name)
    }

    /// Whether the members or their number may change.
    pub fn may_change_members(&self) -> bool {
        !self.changes.is_empty() || self.authority.is_some()
    }

    /// Returns the largest window that any epoch may have.
    pub fn max_window(&self) -> u64 {
        let windows = self.changes.iter().map(|(_, change)| match change {
            MemberChange::SetWindow { window, .. } => *window,
            _ => 0,
        });
        windows.max().unwrap_or(0).max(self.parameters.window)
    }

    /// The time at which the last phase ends, if no event ends a phase early.
    fn end_of_phases(&self) -> Instant {
        self.phases.iter().map(|phase| phase.max_duration).fold(Instant(0), Instant::plus)
    }

    /// Computes `f`, without the protocol's code. No planned change reduces it.
    pub fn max_faulty(&self) -> usize {
        usize::from((self.replicas.max(1) - 1) / 3)
    }
}
