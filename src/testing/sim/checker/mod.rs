//! Checks all invariants after every step of a simulation.
//!
//! The checker sees everything that is signed, stored, executed and accepted. It counts votes
//! itself and calls no rule of the replica's code.
//!
//! | file | checks |
//! | --- | --- |
//! | `steps`, `sent`, `inspection` | the entries: an input's effects, a message that leaves, a replica's state |
//! | `roster` | which replicas are held to the rules |
//! | `validity` | batches hold only what was really signed |
//! | `evidence` | evidence proves a fault, and is kept |
//! | `ledger` | records all signed votes, and finds conflicting ones |
//! | `certificates` | certificates and new-views have enough valid votes |
//! | `signatures` | verifies all signatures in accepted messages again |
//! | `decisions` | one batch is decided for each number, and no other one can be |
//! | `epochs` | epochs begin and end by the rules; a rolled-back disk is noticed |
//! | `splits` | states differ only after a disputed operation; only real splits are reported |
//! | `members` | computes the members and parameters of each epoch |
//! | `disk` | data is on disk before a vote that depends on it is sent |
//! | `exposure` | the same for every other output; exposed commits certify one batch |
//! | `memory` | the replica, its queues and its results stay within their limits; counts equal a recount |
//! | `promises` | no later record or compaction takes that data back |
//! | `tentative` | a tentative reply stands for commits, and an accepted one for a decision |
//! | `vote_reservation` | votes that need no sync are reserved and written |
//! | `primaries` | complaints, terms, and the end of views |
//! | `replay` | executes the agreed history again, with a simple model |
//! | `clients` | models the clients; [`quorate_kv::model`] models the store |
//! | `sessions` | models the sessions; each operation is signed and executed once |
//! | `timers` | no replica reports the end of a timer too early |
//! | `traffic` | records what clients have asked for |
//! | `answers` | answers to clients match that history |
//! | `watches` | so do pages, and the events that clients accept |
//! | `mirror` | so does what a gateway would keep and answer |
//! | `acceptance` | clients accept only what enough members have told them |
//! | `cases` | recognises the hard cases of the safety rules, for the coverage |
//! | `risks` | recognises steps towards a fork, for the search |
//! | `proof_trace` | exports the run, for the guards of the proof |

mod acceptance;
mod answers;
mod cases;
mod certificates;
mod clients;
mod decisions;
mod disk;
mod epochs;
mod evidence;
mod exposure;
mod inspection;
mod ledger;
mod members;
mod memory;
mod mirror;
mod primaries;
mod promises;
mod proof_trace;
mod replay;
mod responses;
mod risks;
mod roster;
mod sent;
mod sessions;
mod signatures;
mod splits;
mod steps;
mod tentative;
#[cfg(test)]
mod tests;
mod timers;
mod traffic;
mod validity;
mod vote_reservation;
mod watches;

pub use cases::Case;
pub use disk::OnDisk;
pub use ledger::Vote;
pub use members::WEAK_KEY;

pub(crate) use self::replay::Replay;
pub use self::risks::Risks;
use super::linearizability::Event;
use decisions::Decisions;
use epochs::{EpochFacts, Epochs};
use inspection::Inspections;
use ledger::Ledger;
use primaries::PrimaryChecks;
use quorate_core::crypto::{PublicKey, Scheme, SigningDomain};
use quorate_core::types::{ClientId, Epoch, ReplicaId, Seq};
use quorate_core::wire::Blob;
use quorate_message::{ActiveEpoch, Genesis};
use roster::Roster;
use sent::Durability;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use traffic::ClientTraffic;
use validity::Contents;

/// An invariant of the protocol.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Invariant {
    /// Correct replicas decide and execute the same batches, and have the same states.
    Agreement,
    /// Only requests that listed clients signed are executed, each once.
    Validity,
    /// A correct replica signs no conflicting votes, and its view-changes hide no certificate.
    Honesty,
    /// Decisions, checkpoints and views rest on enough valid votes.
    Certificates,
    /// Data is on disk before a vote that depends on it is sent (ST-1).
    Durability,
    /// Views, stable checkpoints and executed numbers never decrease.
    Monotony,
    /// The agreed time never goes back, nor ahead of all correct clocks.
    Time,
    /// Clients accept only results of the agreed history.
    Clients,
    /// Memory, log and votes stay within their limits, and what is counted incrementally equals a
    /// recount.
    Bounds,
    /// Clients are answered in time, and working primaries are kept.
    Progress,
    /// Evidence is valid and names no correct replica.
    FalseAccusation,
}

impl Invariant {
    pub const ALL: [Invariant; 11] = [
        Invariant::Agreement,
        Invariant::Validity,
        Invariant::Honesty,
        Invariant::Certificates,
        Invariant::Durability,
        Invariant::Monotony,
        Invariant::Time,
        Invariant::Clients,
        Invariant::Bounds,
        Invariant::Progress,
        Invariant::FalseAccusation,
    ];
}

/// A broken invariant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    pub invariant: Invariant,
    /// Description of the observed violation.
    pub description: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:?}: {}", self.invariant, self.description)
    }
}

/// Properties of the cluster that are equal in all epochs.
struct Cluster {
    id: SigningDomain,
    clients: Vec<PublicKey>,
    tolerance: u64,
}

/// Records what happened in a run, and keeps the first violation.
pub struct Checker {
    cluster: Cluster,
    scheme: Box<dyn Scheme>,
    roster: Roster,
    ledger: Ledger,
    durability: Durability,
    epochs: Epochs,
    primaries: PrimaryChecks,
    /// Highest checkpoint known to have a quorum.
    known_stable: u64,
    /// Highest number for which any replica has voted.
    highest_voted: u64,
    decisions: Decisions,
    /// Whether replicas keep a primary that is proven faulty.
    allows_faulty_primaries: bool,
    inspections: Inspections,
    measurements: timers::Measurements,
    cases: cases::Cases,
    contents: Contents,
    traffic: ClientTraffic,
    replay: Replay,
    proof_trace: Option<proof_trace::ProofTrace>,
    /// Operations as clients saw them, by key.
    pub histories: BTreeMap<Blob, Vec<Event>>,
    /// The first violation.
    pub violation: Option<Violation>,
}

impl Checker {
    /// Starts a checker. `honest` are the replicas that run the unmodified protocol.
    pub fn new(genesis: &Genesis, honest: BTreeSet<ReplicaId>, scheme: Box<dyn Scheme>) -> Checker {
        let cluster = Cluster {
            id: genesis.cluster().domain(),
            clients: genesis.clients.to_vec(),
            tolerance: genesis.parameters.time_tolerance.0,
        };
        let replay = Replay::new(genesis);
        let configuration = replay.epoch(Epoch::FIRST).expect("epoch 0 has begun").clone();
        let first = EpochFacts { id: cluster.id, configuration };
        let mut checker = Checker {
            roster: Roster::new(genesis, honest),
            cluster,
            scheme,
            ledger: Ledger::default(),
            durability: Durability::default(),
            epochs: Epochs::default(),
            primaries: PrimaryChecks::default(),
            known_stable: 0,
            highest_voted: 0,
            decisions: Decisions::default(),
            allows_faulty_primaries: false,
            inspections: Inspections::default(),
            measurements: timers::Measurements::default(),
            cases: cases::Cases::default(),
            contents: Contents::default(),
            traffic: ClientTraffic::default(),
            replay,
            proof_trace: None,
            histories: BTreeMap::new(),
            violation: None,
        };
        checker.epochs.known.insert(Epoch::FIRST, first);
        checker
    }

    /// Reports a violation. Only the first one is kept.
    pub fn fail(&mut self, invariant: Invariant, mut problem: String) {
        /// A description may quote a message of any size.
        const MAX_CHARS: usize = 2_000;
        if let Some((end, _)) = problem.char_indices().nth(MAX_CHARS) {
            problem = format!("{}... ({} more bytes)", &problem[..end], problem.len() - end);
        }
        self.violation.get_or_insert(Violation { invariant, description: problem });
    }

    fn require(&mut self, invariant: Invariant, outcome: Result<(), String>) {
        if let Err(problem) = outcome {
            self.fail(invariant, problem);
        }
    }

    /// Expects that replicas keep a primary that is proven faulty.
    pub fn allow_faulty_primaries(&mut self) {
        self.allows_faulty_primaries = true;
    }

    /// Records that a replica was started again.
    ///
    /// It may execute the numbers after its latest saved state again. It may also enter a view
    /// again if it did not sync the new-view. Votes that it sent still bind it: see
    /// [`Checker::check_sent`].
    pub fn record_restart(&mut self, id: ReplicaId, executed: Seq, epoch: &ActiveEpoch) {
        self.inspections.observations.remove(&id);
        self.inspections.start_answers.remove(&id);
        self.durability.unexposed.remove(&id);
        self.ledger.record_restart(id);
        self.measurements.forget(id);
        self.primaries.forget(id);
        self.decisions.executed.insert(id, executed);
        if self.roster.honest.contains(&id) {
            self.enter_epoch(id, epoch);
            self.check_restored_epoch(id);
        }
    }

    /// Returns the epoch that waits for voting keys, and the members that owe them (EP-16).
    pub fn missing_keys(&self) -> Option<(Epoch, Vec<ReplicaId>)> {
        self.replay.members.missing_keys()
    }

    /// Reports that a start did not find synced data.
    pub fn fail_lost_data(&mut self, id: ReplicaId, data: &str) {
        self.fail(Invariant::Durability, format!("{id:?} lost synced data: {data}"));
    }

    /// A client after the agreed history so far, as an operator would look it up.
    pub fn client_record(&self, client: ClientId) -> Option<&quorate_state::ClientRecord> {
        self.replay.client(client)
    }

    /// The basis of a proposal after the agreed history so far.
    pub fn basis(&self) -> quorate_message::Basis {
        self.replay.members.basis()
    }

    /// The model, after the agreed history so far.
    pub(crate) fn model(&self) -> &Replay {
        &self.replay
    }

    /// Reports that a client was not answered, or replicas did not settle, in time.
    pub fn fail_progress(&mut self, problem: String) {
        self.fail(Invariant::Progress, problem);
    }
}
