//! Checks all invariants after every step of a simulation.
//!
//! The checker sees everything that is signed, stored, executed and accepted. It counts votes
//! itself and calls no rule of the replica's code.
//!
//! | file | checks |
//! | --- | --- |
//! | `mod` | batches, states and evidence; which replicas are held to the rules |
//! | `ledger` | records all signed votes, and finds conflicting ones |
//! | `certificates` | certificates and new-views have enough valid votes |
//! | `signatures` | verifies all signatures in accepted messages again |
//! | `decisions` | one batch is decided for each number, and no other one can be |
//! | `epochs` | epochs begin and end by the rules; a rolled-back disk is noticed |
//! | `members` | computes the members and parameters of each epoch |
//! | `disk` | data is on disk before a vote that depends on it is sent |
//! | `exposure` | the same for every other output; exposed commits certify one batch |
//! | `memory` | the replica, its queues and its results stay within their limits; counts equal a recount |
//! | `promises` | no later record or compaction takes that data back |
//! | `vote_reservation` | votes that need no sync are reserved and written |
//! | `primaries` | complaints, terms, and the end of views |
//! | `replay` | executes the agreed history again, with a simple model |
//! | `clients` | models the clients; [`quorate_kv::model`] models the store |
//! | `sessions` | models the sessions; each operation is signed and executed once |
//! | `timers` | no replica reports the end of a timer too early |
//! | `history` | answers to clients match that history |
//! | `watches` | so do pages, and the events that clients believe |
//! | `mirror` | so does what a gateway would keep and answer |
//! | `acceptance` | clients accept only what enough members have told them |
//! | `risks` | recognises steps towards a fork, for the search |
//! | `proof_trace` | exports the run, for the guards of the proof |

mod acceptance;
mod certificates;
mod clients;
mod decisions;
mod disk;
mod epochs;
mod exposure;
mod history;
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
mod sessions;
mod signatures;
#[cfg(test)]
mod tests;
mod timers;
mod vote_reservation;
mod watches;

pub use disk::OnDisk;
pub use ledger::Vote;
pub use members::WEAK_KEY;

pub use self::risks::Risks;
use super::history::Event;
use decisions::Deciders;
use epochs::{EpochFacts, Epochs};
use history::{MAX_ANSWERED, Query, Submission};
use ledger::{Ledger, VoteKind, votes_in};
use primaries::PrimaryChecks;
use quorate_core::crypto::{Check, PublicKey, Scheme, Signature, SigningDomain};
use quorate_core::types::RequestNumber;
use quorate_core::types::{
    ClientId, ClientProcess, Digest, Epoch, Instant, ReplicaId, Seq, Span, Timestamp,
};
use quorate_core::wire::{self, Blob};
use quorate_message::batch::NULL;
use quorate_message::{
    ActiveEpoch, Batch, Body, Evidence, Genesis, Item, NextKey, Parameters, PeerMessage, Request,
    Signed, ToClient, Verified,
};
use quorate_replica::Record;
use quorate_replica::{Effects, Notice, Now, Outgoing, Participation, Replica};
use quorate_session::Ticket;
use quorate_state::stream::Topic;
use replay::{Replay, StateSummary};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// An audit recounts everything, so it follows only one in this many inputs. Most leaks and wrong counts last.
const AUDIT_EVERY: u64 = 13;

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
    /// Memory, log and votes stay within their limits, and what is counted incrementally equals a recount.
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

/// State of a replica as seen from outside.
#[derive(Clone, Copy, Debug, Default)]
struct Observation {
    view: u64,
    stable: u64,
    executed: u64,
    held: quorate_replica::MemoryUsage,
    wall: Timestamp,
    instant: Instant,
    /// Whether the replica votes. While it starts, it may hold more votes of previous views.
    may_vote: bool,
    /// Whether the replica takes part in its view, and has not complained about it.
    is_content: bool,
    /// Whether it also holds requests to order.
    waits: bool,
    view_change_timeout: Span,
    max_extension: Span,
}

/// Records what happened in a run, and keeps the first violation.
pub struct Checker {
    cluster: Cluster,
    scheme: Box<dyn Scheme>,
    /// Permanent keys of all replicas, also of later members.
    identities: BTreeMap<PublicKey, ReplicaId>,
    /// Replicas that run the unmodified protocol now.
    honest: BTreeSet<ReplicaId>,
    /// Replicas that are or were byzantine: they may have signed anything.
    faulty: BTreeSet<ReplicaId>,
    /// Repaired ones among them, with the first epoch that lists their new key (M-4).
    repaired: BTreeMap<ReplicaId, Epoch>,
    /// Replicas that lost data, with the first epoch whose votes are checked again. None until that
    /// epoch begins.
    exempted: BTreeMap<ReplicaId, Option<Epoch>>,
    ledger: Ledger,
    /// Votes that each process has signed, and that are in none of its outputs yet.
    unexposed: BTreeMap<ReplicaId, BTreeMap<Vote, Signature>>,
    /// For each epoch and number, the commits that `f` replicas could complete to a certificate.
    certifiable: BTreeMap<(Epoch, u64), Vec<Vote>>,
    epochs: Epochs,
    primaries: PrimaryChecks,
    /// Latest vote reservation of each replica: view and highest number.
    reserved: BTreeMap<ReplicaId, (u64, u64)>,
    /// Highest view in each replica's log at its latest start.
    recorded_views: BTreeMap<ReplicaId, u64>,
    /// Highest checkpoint known to have a quorum.
    known_stable: u64,
    /// Highest number for which any replica has voted.
    highest_voted: u64,
    decided: BTreeMap<Seq, Digest>,
    /// Whether replicas keep a primary that is proven faulty.
    allows_faulty_primaries: bool,
    /// Numbers whose decision no crash can undo.
    final_decisions: BTreeSet<Seq>,
    /// Replicas that know a decision which a crash may still undo.
    deciders: BTreeMap<Seq, Deciders>,
    /// Digest of the state at each number.
    states: BTreeMap<Seq, Digest>,
    executed: BTreeMap<ReplicaId, Seq>,
    /// Highest number that each replica ever executed, also before a data loss.
    highest_executed: BTreeMap<ReplicaId, u64>,
    /// Numbers that a replica must execute before it answers a read (RD-3).
    read_positions: BTreeMap<(ReplicaId, Query), Vec<u64>>,
    inboxes: BTreeMap<ClientProcess, acceptance::Inbox>,
    promises: BTreeMap<ReplicaId, promises::Promises>,
    /// Replicas that answered each starting replica since its latest start.
    start_answers: BTreeMap<ReplicaId, BTreeSet<ReplicaId>>,
    /// Evidence that each replica sent. It was on disk by then.
    shown_evidence: BTreeMap<ReplicaId, Vec<Evidence>>,
    observations: BTreeMap<ReplicaId, Observation>,
    /// How often any replica was inspected.
    inspections: u64,
    latest_clock: Timestamp,
    measurements: timers::Measurements,
    batches: BTreeMap<Digest, Batch>,
    signed_requests: BTreeSet<(ClientId, Digest)>,
    /// Announcements of voting keys that replicas signed.
    next_keys: BTreeSet<Digest>,
    /// Operations of clients, by digest.
    queries: BTreeMap<Digest, Blob>,
    /// The topic of each watch that a replica was asked for.
    topics: BTreeMap<(ClientProcess, RequestNumber), Topic>,
    /// What was submitted under each ticket.
    tickets: BTreeMap<(ClientProcess, Ticket), Submission>,
    /// Highest number that a client has learned from a result.
    highest_learned: u64,
    /// The processes of correct clients.
    processes: BTreeMap<ClientProcess, sessions::Process>,
    /// Contents of the receipts that replicas signed.
    receipts: BTreeSet<(ReplicaId, ClientId, u64, u64, Digest, Digest)>,
    checked: BTreeSet<Digest>,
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
        let all = (0u16..).map(ReplicaId).take(genesis.replicas.len());
        let replay = Replay::new(genesis);
        let configuration = replay.epoch(Epoch::FIRST).expect("epoch 0 has begun").clone();
        let first = EpochFacts { id: cluster.id, configuration };
        let identities = genesis.identities.iter().copied().zip((0u16..).map(ReplicaId));
        let mut checker = Checker {
            faulty: all.filter(|id| !honest.contains(id)).collect(),
            identities: identities.collect(),
            cluster,
            scheme,
            honest,
            repaired: BTreeMap::new(),
            exempted: BTreeMap::new(),
            ledger: Ledger::default(),
            unexposed: BTreeMap::new(),
            certifiable: BTreeMap::new(),
            epochs: Epochs::default(),
            primaries: PrimaryChecks::default(),
            reserved: BTreeMap::new(),
            recorded_views: BTreeMap::new(),
            known_stable: 0,
            highest_voted: 0,
            decided: BTreeMap::new(),
            final_decisions: BTreeSet::new(),
            allows_faulty_primaries: false,
            deciders: BTreeMap::new(),
            states: BTreeMap::new(),
            executed: BTreeMap::new(),
            highest_executed: BTreeMap::new(),
            read_positions: BTreeMap::new(),
            inboxes: BTreeMap::new(),
            promises: BTreeMap::new(),
            start_answers: BTreeMap::new(),
            shown_evidence: BTreeMap::new(),
            observations: BTreeMap::new(),
            inspections: 0,
            latest_clock: Timestamp(0),
            measurements: timers::Measurements::default(),
            batches: BTreeMap::new(),
            signed_requests: BTreeSet::new(),
            next_keys: BTreeSet::new(),
            queries: BTreeMap::new(),
            topics: BTreeMap::new(),
            tickets: BTreeMap::new(),
            highest_learned: 0,
            processes: BTreeMap::new(),
            receipts: BTreeSet::new(),
            checked: BTreeSet::new(),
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

    /// Adds a correct replica that may join the cluster.
    pub fn add_replica(&mut self, id: ReplicaId, identity: PublicKey) {
        self.identities.insert(identity, id);
        self.honest.insert(id);
    }

    /// Marks a replica as byzantine: it may sign anything from now on.
    pub fn mark_byzantine(&mut self, id: ReplicaId) {
        self.honest.remove(&id);
        self.faulty.insert(id);
        self.repaired.remove(&id);
        self.exempt(id);
        self.observations.remove(&id);
        self.primaries.forget(id);
    }

    /// Marks a byzantine replica as repaired. Its earlier votes remain unchecked.
    pub fn mark_repaired(&mut self, id: ReplicaId) {
        self.honest.insert(id);
    }

    /// Stops checking a replica's votes, because its disk lost data.
    pub fn exempt(&mut self, id: ReplicaId) {
        self.exempted.insert(id, None);
        self.promises.remove(&id);
        self.unexposed.remove(&id);
        self.shown_evidence.remove(&id);
    }

    /// Checks a replica's votes again from this epoch on.
    pub fn end_exemption(&mut self, id: ReplicaId, epoch: Epoch) {
        self.exempted.insert(id, Some(epoch));
        if self.honest.contains(&id) {
            self.repaired.entry(id).or_insert(epoch);
        }
        self.shown_evidence.remove(&id);
        // While it waited for the epoch, the replica answered no reads.
        let executed = self.executed.get(&id).map_or(0, |seq| seq.0);
        self.highest_executed.insert(id, executed);
    }

    /// Whether a replica may have signed anything with its voting key of an epoch.
    fn may_sign_anything(&self, id: ReplicaId, epoch: Epoch) -> bool {
        self.faulty.contains(&id) && self.repaired.get(&id).is_none_or(|since| epoch < *since)
    }

    /// Whether the replica's disk may have lost data that the current epoch needs.
    fn may_lack_data(&self, id: ReplicaId) -> bool {
        self.exempted.get(&id) == Some(&None)
    }

    /// Whether a replica's votes in this epoch are checked.
    fn is_accountable(&self, by: ReplicaId, epoch: Epoch) -> bool {
        let first = self.exempted.get(&by).copied().unwrap_or(Some(Epoch::FIRST));
        self.honest.contains(&by) && first.is_some_and(|first| epoch >= first)
    }

    /// Records that a replica was started again.
    ///
    /// It may execute the numbers after its latest saved state again. It may also enter a view
    /// again if it did not sync the new-view. Votes that it sent still bind it: see
    /// [`Checker::check_sent`].
    pub fn record_restart(&mut self, id: ReplicaId, executed: Seq, epoch: &ActiveEpoch) {
        self.observations.remove(&id);
        self.start_answers.remove(&id);
        self.unexposed.remove(&id);
        self.ledger.record_restart(id);
        self.measurements.forget(id);
        self.primaries.forget(id);
        self.executed.insert(id, executed);
        if self.honest.contains(&id) {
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

    /// Records a request that a client signed.
    pub fn record_request(&mut self, request: &Request) {
        self.signed_requests.insert((request.client, Digest::of(&wire::encode(request))));
    }

    /// Records the operation of a read whose outcome no client reports.
    pub fn record_query(&mut self, operation: &Blob) {
        self.queries.insert(Digest::of(operation), operation.clone());
    }

    /// Records the operations that a client submitted under a ticket.
    pub fn record_submission(
        &mut self,
        client: ClientProcess,
        ticket: Ticket,
        operations: Vec<Blob>,
    ) {
        for operation in operations.iter() {
            self.record_query(operation);
        }
        self.processes.entry(client).or_default().submit(ticket, &operations);
        let submission = Submission { operations, known: self.highest_learned };
        self.tickets.insert((client, ticket), submission);
    }

    /// Checks one step of a replica: its votes, records, answers and notices.
    pub fn check_step(&mut self, id: ReplicaId, replica: &Replica, effects: &Effects) {
        let epoch = replica.epoch();
        if self.honest.contains(&id) {
            self.learn_epoch(epoch);
            self.check_votes_written(id, effects.messages(), effects.records(), epoch.number());
            // Uses the reservation from before this step.
            self.check_abdications(id, effects.notices());
        }
        self.record_votes(id, effects.messages());
        if self.honest.contains(&id) {
            let executed = replica.executed().0;
            let began_epoch =
                effects.notices().iter().any(|notice| matches!(notice, Notice::BeganEpoch(..)));
            let has_no_key =
                *replica.participation() == Participation::AwaitingNextEpoch && !began_epoch;
            for outgoing in effects.messages() {
                if let Outgoing::Client(client, message) = outgoing {
                    self.check_answer(id, executed, *client, message);
                    self.check_refusal(id, replica, message);
                    if has_no_key && matches!(message, ToClient::Reply(_)) {
                        let problem = format!("{id:?} sent a result without a voting key");
                        self.fail(Invariant::Clients, problem);
                    }
                    if let ToClient::Page(page) = message {
                        self.check_page(id, replica, *client, page);
                    }
                    if let Some(query) = Query::answered(*client, message) {
                        let may_vote = *replica.participation() == Participation::Voting;
                        self.check_may_answer_reads(id, executed, may_vote);
                        self.check_epoch_of_answer(id, epoch.number(), executed);
                        self.check_read_position(id, executed, query);
                    }
                }
            }
            // Notices before a new epoch are about the previous one. The records are about the new one.
            for notice in effects.notices() {
                match notice {
                    Notice::BeganEpoch(..) => self.record_epoch(id, replica),
                    notice => self.check_notice(id, notice),
                }
            }
            self.check_reported_changes(id, effects.notices());
            for record in effects.records() {
                self.check_record(id, record);
                if let Record::Reserved(view, up_to) = record {
                    self.check_reservation(id, replica, *view, *up_to);
                }
            }
        }
    }

    fn record_votes<'a>(&mut self, id: ReplicaId, outgoing: impl Iterator<Item = &'a Outgoing>) {
        for message in outgoing {
            let Outgoing::Peer(_, epoch, message) = message else { continue };
            if let PeerMessage::NextKey(next) = &**message
                && next.body.replica == id
            {
                self.record_next_key(&next.body);
            }
            if let PeerMessage::TimerReport(report) = &**message
                && report.body.replica == id
            {
                // After a restart, others may return a report from before it.
                let is_new = self.next_keys.insert(Digest::of(&wire::encode(&report.body)));
                if is_new && self.honest.contains(&id) {
                    self.measurements.record_report(id, &report.body);
                }
            }
            self.record_unexposed(id, *epoch, message);
            let present = self.epoch_of(id);
            for vote in votes_in(*epoch, message) {
                if vote.by == id {
                    if self.is_accountable(id, *epoch) {
                        let outcome = self.ledger.check_signing(&vote);
                        self.require(Invariant::Honesty, outcome);
                    }
                    self.ledger.record_signed(&vote);
                    self.highest_voted = self.highest_voted.max(vote.seq);
                    if self.honest.contains(&id) {
                        self.check_epoch_of_vote(&vote, present);
                        self.check_window(&vote);
                    }
                }
            }
            self.record_batch(message);
        }
    }

    /// Records the announcement of a voting key that a replica signed.
    fn record_next_key(&mut self, next: &NextKey) {
        self.next_keys.insert(Digest::of(&wire::encode(next)));
    }

    fn check_window(&mut self, vote: &Vote) {
        let window = self.window(vote.epoch);
        // The known checkpoint is a lower limit of the highest one, and saves a search.
        if vote.seq <= self.known_stable.saturating_add(window) {
            return;
        }
        let is_enough = |signers: &BTreeSet<_>| self.may_be_quorum(vote.epoch, signers);
        let stable =
            self.ledger.highest_stable(vote.epoch, is_enough).max(self.start_of(vote.epoch));
        self.known_stable = stable;
        if vote.seq > stable.saturating_add(window) {
            let problem =
                format!("{vote:?} is above the window; the highest stable checkpoint is s{stable}");
            self.fail(Invariant::Bounds, problem);
        }
    }

    /// Records a message that a byzantine replica invented.
    ///
    /// Its batch may be executed. Peers may return its timer report after a repair: the replica then
    /// only forwards the report.
    pub fn record_invented(&mut self, message: &PeerMessage) {
        self.record_batch(message);
        if let PeerMessage::TimerReport(report) = message
            && !self.honest.contains(&report.body.replica)
        {
            self.next_keys.insert(Digest::of(&wire::encode(&report.body)));
        }
    }

    /// Records a batch that any message carries.
    pub fn record_batch(&mut self, message: &PeerMessage) {
        if let PeerMessage::Propose(_, Some(batch))
        | PeerMessage::Batch(batch)
        | PeerMessage::Decided(_, Some(batch)) = message
        {
            self.batches.entry(batch.digest()).or_insert_with(|| batch.clone());
        }
    }

    /// Checks a message when a replica sends it, against the replica's disk.
    pub fn check_sent<'a>(
        &mut self,
        from: ReplicaId,
        epoch: Epoch,
        message: &PeerMessage,
        on_disk: impl FnOnce() -> OnDisk<'a>,
    ) {
        if !self.honest.contains(&from) {
            return;
        }
        if let PeerMessage::Complaint(view) = message {
            if !on_disk().keeps_complaint(epoch, view.0) {
                let problem = format!("the log of {from:?} lacks its complaint for {view:?}");
                self.fail(Invariant::Durability, problem);
            }
            return;
        }
        let mut votes = votes_in(epoch, message);
        votes.retain(|vote| vote.by == from && self.is_accountable(from, epoch));
        let on_disk = (!votes.is_empty()).then(on_disk);
        for (vote, on_disk) in votes.iter().zip(on_disk.iter().cycle()) {
            self.check_exposed(vote, on_disk);
        }
        match message {
            PeerMessage::ViewChange(view_change) if !votes.is_empty() => {
                let outcome = self.ledger.check_view_change(epoch, &view_change.body);
                self.require(Invariant::Honesty, outcome);
            }
            PeerMessage::Decided(certificate, _) => {
                let claim = ledger::commit_claim(epoch, certificate);
                self.check_claim(from, &claim, self.quorum(epoch));
            }
            PeerMessage::Stable(certificate) => {
                let claim = ledger::checkpoint_claim(epoch, certificate);
                self.check_claim(from, &claim, self.quorum(epoch));
            }
            PeerMessage::Evidence(evidence)
                if !self.may_lack_data(from) && epoch == self.epoch_of(from) =>
            {
                self.shown_evidence.entry(from).or_default().push(evidence.clone());
            }
            _ => {}
        }
    }

    /// Checks a vote in an output of its signer.
    fn check_exposed(&mut self, vote: &Vote, on_disk: &OnDisk<'_>) {
        self.export_vote(vote, on_disk);
        let Vote { by: from, epoch, .. } = *vote;
        self.unexposed.entry(from).or_default().remove(vote);
        self.record_epoch_of_sent(vote);
        let outcome = self.ledger.record_sent(vote);
        let is_new = *outcome.as_ref().unwrap_or(&true);
        self.require(Invariant::Honesty, outcome.map(drop));
        if is_new {
            self.promises.entry(from).or_default().votes.push(*vote);
            if vote.kind == VoteKind::Commit {
                self.check_assembled(vote);
            }
        }
        self.require(Invariant::Durability, on_disk.check_durable(vote, is_new));
        let Parameters { checkpoint_interval, window, .. } = self.configuration(epoch).parameters;
        let spared = self.promises.get(&from).map_or(0, |promises| promises.spared_records);
        // A replica that begins to vote may settle a window in the step in which it records its votes.
        let log = on_disk.check_truncated(checkpoint_interval, spared.max(2 * window));
        self.require(Invariant::Bounds, log.map_err(|why| format!("{from:?}: {why}")));
        if matches!(vote.kind, VoteKind::Propose | VoteKind::Prepare) {
            self.check_batch(from, epoch, vote.digest);
        }
    }

    /// A client after the agreed history so far, as an operator would look it up.
    pub fn client_record(&self, client: ClientId) -> Option<&quorate_state::ClientRecord> {
        self.replay.client(client)
    }

    /// All clients after the agreed history so far, by number.
    pub fn client_records(&self) -> &[quorate_state::ClientRecord] {
        self.replay.members.clients().records()
    }

    /// The policies after the agreed history so far.
    pub fn policies(&self) -> &[quorate_state::Protection] {
        self.replay.members.policies()
    }

    /// The members and administrators after the agreed history so far.
    pub fn overview(&self) -> quorate_message::Overview {
        let summary = self.replay.summary(self.replay.executed());
        self.replay.members.overview(summary.expect("each number has a summary").time.0)
    }

    /// The revision of the store after the agreed history so far.
    pub fn revision(&self) -> u64 {
        self.replay.revision_at(self.replay.executed())
    }

    /// The basis of a proposal after the agreed history so far.
    pub fn basis(&self) -> quorate_message::Basis {
        self.replay.members.basis()
    }

    /// The number of the latest change request.
    pub fn last_request(&self) -> u64 {
        self.replay.last_request()
    }

    fn check_notice(&mut self, id: ReplicaId, notice: &Notice) {
        self.export_notice(id, notice);
        match notice {
            Notice::Decided(seq, digest, view) => {
                self.record_decision_in_view(id, view.0, *seq, *digest);
                self.check_commit_quorum(id, view.0, seq.0, *digest);
            }
            Notice::Skipped(seq, first) => self.replay.skip_from(*seq, *first),
            Notice::Executed(seq, digest) => {
                self.record_decision(id, *seq, *digest);
                self.check_execution(id, *seq, *digest);
            }
            Notice::Stable(seq, digest) => {
                self.check_state(id, *seq, *digest);
                self.check_checkpoint_quorum(id, seq.0, *digest);
            }
            Notice::Entered(view) => {
                self.check_view_change_quorum(id, view.0);
                self.record_entered_view(id, view.0);
            }
            Notice::Evidence(evidence) => self.check_evidence(id, evidence),
            Notice::TransferDone(seq) => {
                self.executed.insert(id, *seq);
                self.record_executed(id, seq.0);
            }
            Notice::Diverged { seq, .. } => {
                self.fail(Invariant::Agreement, format!("{id:?} has diverged at {seq:?}"));
            }
            Notice::RolledBack if self.exempted.contains_key(&id) => {}
            Notice::RolledBack => {
                self.fail(
                    Invariant::Honesty,
                    format!("{id:?} reports a rolled-back disk, which is intact"),
                );
            }
            Notice::Complains { left, wanted, why } => {
                self.check_complaint(id, left.0, wanted.0, *why);
            }
            Notice::AsksForView { asked, .. } => self.check_complaint_quorum(id, asked.0),
            Notice::MayVote => self.check_first_checkpoint(id),
            Notice::Rejected(..)
            | Notice::Worked(..)
            | Notice::TimeSetBack(_)
            | Notice::Changed(_)
            | Notice::MissedChanges(_)
            | Notice::TransferBegan(_)
            | Notice::BeganEpoch(..)
            | Notice::AwaitsNextEpoch
            | Notice::StartAnswers(..) => {}
        }
    }

    fn check_execution(&mut self, id: ReplicaId, seq: Seq, digest: Digest) {
        let before = self.executed.insert(id, seq).unwrap_or_default();
        if seq.0 != before.0 + 1 {
            let problem = format!("{id:?} executed {seq:?} after {before:?}");
            self.fail(Invariant::Monotony, problem);
        }
        self.record_executed(id, seq.0);
        self.check_batch(id, self.epoch_of(id), digest);
        while self.replay.executed() < seq.0 {
            let next = Seq(self.replay.executed() + 1);
            let Some(digest) = self.decided.get(&next).copied() else { return };
            let batch = self.batches.get(&digest);
            self.replay.execute(digest, batch);
        }
    }

    fn record_executed(&mut self, id: ReplicaId, seq: u64) {
        let ever = self.highest_executed.entry(id).or_default();
        *ever = seq.max(*ever);
    }

    /// Checks that a batch is within the limits and holds only signed items, each once.
    fn check_batch(&mut self, id: ReplicaId, epoch: Epoch, digest: Digest) {
        if digest == NULL || !self.checked.insert(digest) {
            return;
        }
        let outcome = match self.batches.get(&digest) {
            Some(batch) => self.validate_batch(epoch, batch),
            None => Err("no replica sent the batch".to_string()),
        };
        let outcome =
            outcome.map_err(|why| format!("{id:?} accepted invalid batch {digest:?}: {why}"));
        self.require(Invariant::Validity, outcome);
    }

    fn validate_batch(&self, epoch: Epoch, batch: &Batch) -> Result<(), String> {
        let mut keys = BTreeSet::new();
        if batch.items().len() as u64 > self.configuration(epoch).parameters.batch_items {
            return Err(format!("it has {} items", batch.items().len()));
        }
        for item in batch.items() {
            if !keys.insert(item.key()) {
                return Err(format!("it has {:?} twice", item.key()));
            }
            match item {
                Item::Request(request) => self.validate_request(request)?,
                Item::NextKey(next) => {
                    let digest = Digest::of(&wire::encode(&next.body));
                    // Byzantine replicas may invent keys. Their announcements have no effect.
                    let signer = self.identities.get(&next.body.identity);
                    let is_known = signer.is_none_or(|signer| self.faulty.contains(signer))
                        || self.next_keys.contains(&digest);
                    if !is_known {
                        return Err(format!("{:?} was not signed by the replica", item.key()));
                    }
                }
                Item::TimerReport(report) => {
                    let digest = Digest::of(&wire::encode(&report.body));
                    let signer = self.identities.get(&report.body.identity);
                    let is_known = signer.is_none_or(|signer| self.faulty.contains(signer))
                        || self.next_keys.contains(&digest);
                    if !is_known {
                        return Err(format!("{:?} was not signed by the replica", item.key()));
                    }
                }
            }
        }
        self.audit(epoch, batch)
    }

    fn validate_request(&self, request: &Signed<Request>) -> Result<(), String> {
        let client = request.body.client;
        let key = usize::try_from(client.0)
            .ok()
            .and_then(|index| self.cluster.clients.get(index))
            .copied();
        let digest = Digest::of(&wire::encode(&request.body));
        // Other keys sign requests without effect.
        let is_known =
            key != Some(request.body.key) || self.signed_requests.contains(&(client, digest));
        if is_known {
            return Ok(());
        }
        let first = request.body.first;
        Err(format!("the request {first:?} was not signed by {client:?}"))
    }

    /// Whether the signature over tag, epoch or cluster, and canonical body belongs to this key.
    fn is_signed<T: Body>(
        &self,
        key: Option<PublicKey>,
        signed_for: SigningDomain,
        signed: &Signed<T>,
    ) -> bool {
        let body = wire::encode(&signed.body);
        let body = if T::TAG == Request::TAG { replay::abridge_request(&body) } else { body };
        let statement = [&T::TAG[..], &signed_for.0.0, &body].concat();
        let signature = signed.signature;
        key.is_some_and(|key| self.scheme.verify(&Check { key, statement, signature }))
    }

    /// Checks that all replicas have the same state at a number.
    fn check_state(&mut self, id: ReplicaId, seq: Seq, digest: Digest) {
        let before = *self.states.entry(seq).or_insert(digest);
        if before != digest {
            let problem =
                format!("{id:?} has state {digest:?} at {seq:?}, other replicas have {before:?}");
            self.fail(Invariant::Agreement, problem);
        }
    }

    fn check_evidence(&mut self, id: ReplicaId, evidence: &Evidence) {
        let accused = evidence.accused();
        let epoch = self.epoch_of(id);
        if self.is_accountable(accused, epoch) {
            let problem = format!("{id:?} holds evidence against correct replica {accused:?}");
            self.fail(Invariant::FalseAccusation, problem);
        }
        if !self.proves_fault(epoch, evidence) {
            let problem = format!("{id:?} holds invalid evidence: {evidence:?}");
            self.fail(Invariant::FalseAccusation, problem);
        }
    }

    /// Whether evidence proves a fault, by itself and the keys of its epoch alone.
    fn proves_fault(&self, epoch: Epoch, evidence: &Evidence) -> bool {
        let Some(id) = self.epochs.known.get(&epoch).map(|facts| facts.id) else { return false };
        let place = |by: ReplicaId, view: u64, seq: u64, digest: Digest| (by, view, seq, digest);
        macro_rules! pair {
            ($first:expr, $second:expr, $body:ident => $place:expr) => {{
                let of = |$body: &_| $place;
                let first = of(&$first.body);
                let second = of(&$second.body);
                let key = self.voting_key(epoch, first.0);
                let is_signed = self.is_signed(key, id, $first) && self.is_signed(key, id, $second);
                let is_one_place = (first.0, first.1, first.2) == (second.0, second.1, second.2);
                is_signed && is_one_place && first.3 != second.3
            }};
        }
        use quorate_message::{Checkpoint, Commit, NewView, PrePrepare, Prepare, ViewChange};
        match evidence {
            Evidence::PrePrepare(first, second) => pair!(first, second, body => {
                let body: &PrePrepare = body;
                place(body.by, body.view.0, body.seq.0, body.digest)
            }),
            Evidence::Prepare(first, second) => pair!(first, second, body => {
                let body: &Prepare = body;
                place(body.by, body.view.0, body.seq.0, body.digest)
            }),
            Evidence::Commit(first, second) => pair!(first, second, body => {
                let body: &Commit = body;
                place(body.by, body.view.0, body.seq.0, body.digest)
            }),
            Evidence::Checkpoint(first, second) => pair!(first, second, body => {
                let body: &Checkpoint = body;
                place(body.by, 0, body.seq.0, body.digest)
            }),
            Evidence::ViewChange(first, second) => pair!(first, second, body => {
                let body: &ViewChange = body;
                place(body.by, body.view.0, 0, Digest::of(&wire::encode(body)))
            }),
            Evidence::NewView(first, second) => pair!(first, second, body => {
                let body: &NewView = body;
                place(body.by, body.view.0, 0, Digest::of(&wire::encode(body)))
            }),
        }
    }

    /// Checks a replica's state after a step.
    pub fn inspect(&mut self, id: ReplicaId, replica: &Replica, now: Now) {
        if !self.honest.contains(&id) {
            return;
        }
        let held = replica.memory_usage();
        let may_vote = *replica.participation() == Participation::Voting;
        // At the end of the window or the epoch, no primary can propose anything.
        let end = self.replay.end_of(replica.epoch().number()).unwrap_or(u64::MAX);
        let Parameters { checkpoint_interval, window, .. } = replica.epoch().parameters;
        let end = end.min(replica.stable().0.saturating_add(window));
        let has_room = replica.executed().0 < end;
        let takes_part = may_vote && replica.is_active() && !replica.is_in_transfer() && has_room;
        let is_content = may_vote && replica.is_active() && replica.wanted_view() == replica.view();
        let observation = Observation {
            view: replica.view().0,
            stable: replica.stable().0,
            executed: replica.executed().0,
            held,
            wall: now.wall,
            instant: now.instant,
            may_vote,
            is_content,
            waits: is_content && takes_part && held.waiting > 0,
            view_change_timeout: replica.view_change_timeout(),
            max_extension: replica.epoch().max_extension(),
        };
        if !self.observations.contains_key(&id) {
            self.check_restored_evidence(id, replica.evidence());
            self.check_restored_view(id, observation.view);
        }
        self.inspections += 1;
        if self.inspections.is_multiple_of(AUDIT_EVERY) {
            self.audit_component(id, replica);
        }
        let executed = observation.executed;
        let instant = observation.instant;
        let before = self.record_observation(id, observation);
        if may_vote && !before.may_vote {
            self.check_start_answers(id);
        }
        let may_lower_barrier = !before.may_vote || before.is_content != is_content;
        if may_vote && (may_lower_barrier || self.inspections.is_multiple_of(AUDIT_EVERY)) {
            self.check_read_barrier(id, replica);
        }
        if may_vote && replica.is_active() {
            self.check_second_quorum(id, observation.view, executed);
        }
        let is_serving = may_vote && replica.is_active() && !replica.is_in_transfer();
        let measured = self.measurements.measure(id, instant, is_serving);
        self.check_timers(id, before.executed, executed, measured);
        if before.held.queries < MAX_ANSWERED {
            self.check_waiting_reads(id, replica, held.queries);
        }
        self.check_wait(id, &observation);
        self.check_term(id, &observation);
        if before.executed != observation.executed {
            self.check_summary(
                id,
                observation.executed,
                &summarize(replica, self.cluster.clients.len()),
            );
            self.check_plan(id, replica);
            if observation.executed.is_multiple_of(checkpoint_interval) {
                self.check_content(id, replica);
                self.check_session_entries(replica);
            }
        }
    }

    /// Checks that a start returns to the highest view in the log, or a later one (ST-3).
    fn check_restored_view(&mut self, id: ReplicaId, view: u64) {
        let recorded = self.recorded_views.get(&id).copied().unwrap_or_default();
        if view < recorded {
            let problem = format!("{id:?} started in v{view}, but its log holds v{recorded}");
            self.fail(Invariant::Durability, problem);
        }
    }

    /// Checks that a start keeps the evidence that the replica sent earlier, unless a compaction may omit it.
    fn check_restored_evidence(&mut self, id: ReplicaId, held: &[Verified<Evidence>]) {
        let shown = self.shown_evidence.get(&id).into_iter().flatten();
        let mut small = shown.filter(|evidence| {
            wire::size(*evidence) <= quorate_replica::MAX_REPEATED_EVIDENCE_BYTES
        });
        let is_held = |shown: &Evidence| held.iter().any(|held| **held == *shown);
        if let Some(lost) = small.find(|evidence| !is_held(evidence)) {
            let problem = format!("{id:?} lost evidence that it had sent: {lost:?}");
            self.fail(Invariant::Durability, problem);
        }
    }

    fn record_observation(&mut self, id: ReplicaId, now: Observation) -> Observation {
        self.latest_clock = self.latest_clock.max(now.wall);
        let before = self.observations.insert(id, now).unwrap_or_default();
        if now.view < before.view || now.stable < before.stable || now.executed < before.executed {
            let problem = format!("{id:?} went back from {before:?} to {now:?}");
            self.fail(Invariant::Monotony, problem);
        }
        before
    }

    /// Reports that a client was not answered, or replicas did not settle, in time.
    pub fn fail_progress(&mut self, problem: String) {
        self.fail(Invariant::Progress, problem);
    }
}

/// Summarizes a replica's agreed state.
fn summarize(replica: &Replica, clients: usize) -> StateSummary {
    let agreed = replica.agreed();
    let state = replica.state();
    let clients = (0u32..).map(ClientId).take(clients);
    StateSummary {
        time: agreed.time,
        chain: agreed.chain,
        sessions: clients.map(|id| (state.floor(id), state.sessions(id))).collect(),
    }
}
