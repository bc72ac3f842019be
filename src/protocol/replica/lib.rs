//! The PBFT protocol: one replica as a deterministic state machine.
//!
//! [`Replica::handle`] takes one input and the current time. It returns [`Effects`]: the
//! records to write to disk, and the messages to send. [`Replica::next_deadline`] is the time
//! at which the replica must be called even if no input arrives. This crate uses no sockets,
//! files, clocks, threads or random numbers, and no iteration order that may vary.
//!
//! **Begin with the page at the top of `agreement/mod.rs`**, which explains PBFT. Comments cite the
//! rules of `docs/spec` by numbers such as `VC-8`, and use the letters below. If `n` is not
//! exactly `3f + 1`, a quorum is the smallest size above `(n + f) / 2`, e.g. four of five.
//!
//! | letter | meaning | with four replicas |
//! | --- | --- | --- |
//! | `n` | the number of replicas | 4 |
//! | `f` | how many of them may be faulty | 1 |
//! | `Q` | a **quorum**, `2f + 1`: any two quorums share a correct replica | 3 |
//! | `W` | a **weak quorum**, `f + 1`: it contains a correct replica | 2 |
//!
//! # Reading guide
//!
//! The directories are grouped by what a mistake in them costs. Each `mod.rs` lists the invariants
//! and the files of its directory.
//!
//! | directory | responsibility | cost of a mistake |
//! | --- | --- | --- |
//! | `agreement/` | ordering batches, view changes, checkpoints | a fork |
//! | `epoch/` | restarts, voting keys, membership changes | a fork |
//! | `serve/` | requests, reads, receipts | a wrong answer |
//! | `sync/` | retransmission, fetches, state transfer | a slow or diverged replica |
//! | `watchdog/` | when to leave a view | a slow cluster |
//! | `mempool/` | waiting requests, batching, forwarding | a slow client |
//!
//! - **To follow a write**, read `on_request` in `serve/clients.rs`, then
//!   `agreement/normal_case.rs` from top to bottom.
//! - **To audit safety**, read `agreement/`, `epoch/` and `serve/`, and `effects.rs` for the order
//!   of writes and sends. In `sync/`, read how `transfer.rs` installs a state. The rules that need
//!   no state are in [`quorate_message`]: a replica receives only [`Verified`] votes and
//!   certificates. [`quorate_execution`] counts approvals and admits members.
//!   `docs/contributing/architecture.md` has the complete list, including the code outside the
//!   protocol.
//! - **A safety audit can skip** `watchdog/` and `mempool/`. They never get the [`Replica`], only
//!   events and the read-only view in `observation.rs`, and they return decisions. `liveness.rs`
//!   shows what these can cause. Safety only needs the mempool to return items unchanged.
//! - **To host a replica**, start with [`Input`] and [`Effects`].
//! - **To find a deadline**, see `timers.rs`, which lists them all.

#[cfg(panic = "abort")]
compile_error!(
    "a replica stops expensive operations by unwinding: build it with panic = \"unwind\""
);

mod agreement;
mod chore;
mod effects;
mod epoch;
mod liveness;
mod mempool;
mod observation;
mod outgoing;
mod serve;
mod settings;
mod sync;
mod timers;
mod watchdog;

pub use agreement::tally::{Counted, Tally};
pub use chore::Chore;
pub use effects::{
    Compaction, Durable, Effects, Input, Notice, Now, Outgoing, Outputs, Parts, Record, Save, To,
    Unsynced, VerifiedRecord, ViewChangeReason,
};
pub use epoch::disk_snapshot::{DiskError, DiskSnapshot};
pub use epoch::start::{DiskContents, RawDisk, StartError, StartOptions};
pub use epoch::voting_keys::{RandomBytes, StoredKeys};
pub use outgoing::Remote;
pub use serve::deferred::DeferredAnswer;
pub use serve::ledger::{ArchiveRange, ArchiveRead};
pub use serve::tentative::ShadowOutcome;
pub use settings::ReplicaSettings;
pub use watchdog::{MAX_EVIDENCE, MAX_REPEATED_EVIDENCE_BYTES};

use agreement::checkpoints::Checkpoints;
use agreement::entries::Entries;
use agreement::views::Views;
use agreement::vote_guard::VoteGuard;
use epoch::epochs::Announcements;
use epoch::voting_keys::VotingKeys;
use mempool::Mempool;
use quorate_core::crypto::Scheme;
use quorate_core::types::{Committee, Epoch, Instant, Nonce, RateLimit, ReplicaId, Seq, View};
use quorate_execution::{Agreed, Executor};
use quorate_message::{
    ActiveEpoch, CheckpointCertificate, EpochProof, Evidence, Fetch, PeerMessage, Reject, Verified,
    VerifiedPeerMessage, Verifier,
};
use serve::agreed_timers::AgreedTimers;
use std::collections::BTreeSet;
use std::sync::Arc;
use sync::deliveries::Deliveries;
use sync::fetches::Fetches;
use sync::lent_states::LentStates;
use sync::peers::Peers;
use sync::sources::{Download, Sources};
use sync::transfer::Transfer;
use watchdog::Watchdog;

/// Whether this replica may vote, and why not.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Participation {
    /// The replica has started, and asks its peers for its own latest signatures (ST-4).
    Starting {
        /// The nonce of the start query.
        nonce: Nonce,
        /// The replicas that answered, this one included.
        answered: BTreeSet<ReplicaId>,
        /// When the query is repeated.
        retry_at: Instant,
        /// The peers that this replica queried again because their own query came later.
        asked_again: BTreeSet<ReplicaId>,
    },
    /// The replica lacks the voting key that the epoch lists: it lost its disk, or is about to
    /// join. It waits for the next epoch (EP-5).
    AwaitingNextEpoch,
    /// The replica votes.
    Voting,
    /// The replica's disk has lost signed votes. The replica does nothing more (ST-5).
    Halted,
}

/// One replica.
pub struct Replica {
    id: ReplicaId,
    epoch: Arc<ActiveEpoch>,
    committee: Committee,
    /// The epoch proofs from the first epoch to the current one.
    epoch_proofs: Vec<Arc<EpochProof>>,
    settings: ReplicaSettings,
    participation: Participation,
    /// The nonce of the latest start query.
    start_nonce: Nonce,
    voting_keys: VotingKeys,
    announcements: Announcements,
    vote_guard: VoteGuard,
    executor: Executor,
    work_since_tick: quorate_state::Work,
    views: Views,
    entries: Entries,
    checkpoints: Checkpoints,
    mempool: Mempool,
    watchdog: Watchdog,
    peers: Peers,
    deliveries: Deliveries,
    sources: Sources,
    /// The batches and proposals that this replica fetches.
    fetches: Fetches,
    transfer: Option<Transfer>,
    lent_states: LentStates,
    agreed_timers: AgreedTimers,
    /// Limits the empty batches that this replica accepts.
    empty_batch_limit: RateLimit,
    checkers: agreement::shared_checks::CheckerTrust,
    vote_reservation: agreement::vote_reservation::VoteReservation,
    reads: serve::reads::Reads,
    tentative: serve::tentative::Tentative,
    now: Now,
    /// Whether the current input has made records of the log obsolete.
    is_compaction_due: bool,
    /// The effects of the current input.
    out: Effects,
}

impl Replica {
    /// Handles one input. A rejected input only causes a notice.
    pub fn handle(&mut self, now: Now, input: Input) -> Effects {
        // Timers assume that the time never goes back.
        self.now = Now { instant: now.instant.max(self.now.instant), wall: now.wall };
        self.out = Effects::in_epoch(self.epoch.number());
        if self.participation != Participation::Halted {
            self.on_input(input);
        }
        self.begin_due_epoch();
        self.answer_pending_reads();
        self.advance_shadow();
        self.save_stable_state(self.saving_limit());
        self.permit_compaction();
        std::mem::take(&mut self.out)
    }

    fn on_input(&mut self, input: Input) {
        match input {
            Input::Peer { from, epoch, message } => {
                let outcome = self.on_peer(from, epoch, *message);
                self.report_rejection(Some(from), outcome);
            }
            Input::Client { from, message } => {
                let outcome = self.on_client(from, message);
                self.report_rejection(None, outcome);
            }
            Input::BatchChecked(verdict) => {
                let (proposer, outcome) = self.on_checked(verdict);
                self.report_rejection(proposer, outcome);
            }
            Input::Hashed(seq) => self.on_state_hashed(seq),
            Input::Measured(seq, bytes) => self.on_state_measured(seq, bytes),
            Input::Shadowed(outcome) => self.on_shadowed(*outcome),
            Input::Saved(seq, digest) => self.on_state_saved(seq, digest),
            Input::Reserved(view, up_to) => self.vote_reservation.on_durable(view, up_to),
            Input::Disconnected(peer) => self.peers.note_disconnected(peer),
            Input::Sending(peer) => {
                self.peers.note_heard(peer, self.now.instant);
                self.sources.on_sending(peer, self.now.instant);
            }
            Input::HandOver => self.watchdog.on_stopping(),
            Input::Stops => {
                if let Some(record) = self.vote_reservation.release(self.view()) {
                    self.out.record(record);
                }
                // The next start is then fast. It may also be that of a new release, which should
                // not have to execute old batches exactly as this one did.
                self.save_stable_state(0);
            }
            Input::Tick => self.on_tick(),
        }
    }

    fn report_rejection(&mut self, from: Option<ReplicaId>, outcome: Result<(), Reject>) {
        if let Err(reject) = outcome {
            self.out.notice(Notice::Rejected(from, reject));
        }
    }

    /// Handles one input, and does the signature checks and chores immediately.
    pub fn handle_synchronously<S: Scheme>(
        &mut self,
        now: Now,
        input: Input,
        verifier: &Verifier<S>,
    ) -> Effects {
        let mut effects = self.handle(now, input);
        loop {
            let checks = effects.take_checks();
            let chores = effects.take_chores();
            if checks.is_empty() && chores.is_empty() {
                return effects;
            }
            let verdicts = verifier.check_all(checks).into_iter().map(Input::BatchChecked);
            for result in verdicts.chain(chores.into_iter().filter_map(Chore::run)) {
                effects.merge(self.handle(now, result));
            }
        }
    }

    fn on_peer(
        &mut self,
        from: ReplicaId,
        epoch: Epoch,
        message: VerifiedPeerMessage,
    ) -> Result<(), Reject> {
        if from == self.id {
            return Err(Reject::FromSelf);
        }
        if epoch != self.epoch.number() {
            return self.on_other_epoch(from, epoch);
        }

        // Replicas that have left or are about to join connect, too. They may catch up, but have no
        // say in agreement.
        let is_allowed = match message {
            // The sender or this replica may be in an earlier epoch. Epoch proofs prove themselves.
            VerifiedPeerMessage::Status(_) | VerifiedPeerMessage::EpochProofs(_) => true,
            // A replica that has left stops when it has this certificate.
            VerifiedPeerMessage::Fetch(Fetch::Stable(_)) => true,
            VerifiedPeerMessage::Fetch(_)
            | VerifiedPeerMessage::NextKey(_)
            | VerifiedPeerMessage::Marker(_) => self.may_have_data(from),
            _ => self.committee.has(from),
        };
        if !is_allowed {
            return Err(Reject::NotAMember);
        }

        self.peers.note_heard(from, self.now.instant);
        match message {
            VerifiedPeerMessage::Relay(request) => self.on_relay(from, request),
            VerifiedPeerMessage::TimerReport(report) => self.on_timer_report(from, report),
            VerifiedPeerMessage::NextKey(next) => self.on_next_key(from, next),
            VerifiedPeerMessage::Propose(proposal, batch) => {
                self.on_proposal_message(from, proposal, batch)
            }
            VerifiedPeerMessage::Prepare(vote) => self.on_prepare(vote),
            VerifiedPeerMessage::Commit(vote) => self.on_commit(vote),
            VerifiedPeerMessage::Checkpoint(vote) => self.on_checkpoint(from, vote),
            VerifiedPeerMessage::ViewChange(view_change) => self.on_view_change(view_change),
            VerifiedPeerMessage::Complaint(wanted) => {
                self.on_complaint(from, wanted);
                Ok(())
            }
            VerifiedPeerMessage::NewView(new_view) => self.on_new_view(new_view),
            VerifiedPeerMessage::Stable(certificate) => self.on_stable(from, certificate),
            VerifiedPeerMessage::Status(status) => self.on_status(from, status),
            VerifiedPeerMessage::Marker(marker) => {
                self.on_marker(from, marker);
                Ok(())
            }
            VerifiedPeerMessage::Offer(offer) => self.on_offer(from, &offer),
            VerifiedPeerMessage::Fetch(fetch) => self.on_fetch(from, fetch),
            VerifiedPeerMessage::Batch(batch) => {
                self.on_response(from, &Download::Batch(batch.digest()), batch.size());
                self.on_batch(batch)
            }
            VerifiedPeerMessage::Decided(certificate, batch) => {
                self.on_decided(from, certificate, batch)
            }
            VerifiedPeerMessage::Part(seq, path, part) => self.on_part(from, seq, path, part),
            VerifiedPeerMessage::NoState(seq) => self.on_no_state(from, seq),
            VerifiedPeerMessage::StartQuery(nonce) => self.on_start_query(from, nonce),
            VerifiedPeerMessage::StartAnswer(answer) => self.on_start_answer(from, *answer),
            VerifiedPeerMessage::Evidence(evidence) => self.on_evidence(&evidence),
            VerifiedPeerMessage::EpochProofs(epoch_proofs) => self.on_epoch_proofs(epoch_proofs),
            // The verifier was that of an earlier epoch. The sender repeats the message.
            VerifiedPeerMessage::OtherEpoch => Err(Reject::OtherEpoch),
        }
    }

    // Accessors for status, metrics and tests.

    /// The epoch of this replica. Its messages must be verified for this epoch.
    pub fn epoch(&self) -> &Arc<ActiveEpoch> {
        &self.epoch
    }

    pub fn id(&self) -> ReplicaId {
        self.id
    }

    /// The current view, or the one that this replica has asked for.
    pub fn view(&self) -> View {
        self.views.current()
    }

    /// Whether this replica has entered its view.
    pub fn is_active(&self) -> bool {
        self.views.is_active()
    }

    /// Whether this replica may vote, and why not.
    pub fn participation(&self) -> &Participation {
        &self.participation
    }

    /// The number of the stable checkpoint.
    pub fn stable(&self) -> Seq {
        self.checkpoints.stable()
    }

    /// This replica's state at one of its recent checkpoints.
    pub fn checkpoint_state(&self, seq: Seq) -> Option<&quorate_state::Tree> {
        self.checkpoints.state(seq)
    }

    /// The last executed number.
    pub fn executed(&self) -> Seq {
        self.executor.executed()
    }

    /// The replicated state after the last executed batch.
    pub fn state(&self) -> &quorate_state::State {
        self.executor.state()
    }

    /// The part of the replicated state that belongs to the protocol.
    pub fn agreed(&self) -> &Agreed {
        self.executor.agreed()
    }

    /// The evidence against faulty replicas.
    pub fn evidence(&self) -> &[Verified<Evidence>] {
        self.watchdog.accusations.all()
    }

    /// The certificate of the stable checkpoint; none for the genesis.
    pub fn stable_certificate(&self) -> Option<&Verified<CheckpointCertificate>> {
        self.checkpoints.certificate.as_ref()
    }

    /// The current view-change timeout (VC-8).
    pub fn view_change_timeout(&self) -> quorate_core::types::Span {
        self.watchdog.timeouts.view_change()
    }

    /// The length of a primary's term, and how much of it the current view has used (VC-20).
    pub fn term(&self) -> (quorate_core::types::Span, quorate_core::types::Span) {
        (self.settings.term, self.settings.term.minus(self.watchdog.term_left()))
    }

    /// Whether this replica is fetching a state.
    pub fn is_in_transfer(&self) -> bool {
        self.transfer.is_some()
    }

    /// Whether this replica has diverged and not replaced its state yet (CP-5).
    pub fn is_diverged(&self) -> bool {
        self.checkpoints.diverged
    }

    /// Counts the items that this replica holds in memory.
    pub fn memory_usage(&self) -> MemoryUsage {
        MemoryUsage {
            slots: self.views.slots(Seq::GENESIS).count(),
            prepared: self.entries.all_prepared().len(),
            decided: self.entries.count_decided(),
            batches: self.entries.batches(),
            signed_votes: self.vote_guard.held(),
            view_changes: self.views.view_changes().len(),
            waiting: self.mempool.pool().held(),
            wanted: self.fetches.len(),
            checkpoints: self.checkpoints.held() + self.lent_states.len(),
            unsaved_states: self.checkpoints.undurable().count(),
            evidence: self.evidence().len(),
            queries: self.reads.held(),
        }
    }

    // Helpers for all modules.

    /// Whether this replica may sign votes.
    fn may_vote(&self) -> bool {
        self.participation == Participation::Voting
    }

    /// The last number on which this replica votes: a window above its stable checkpoint, but not
    /// beyond the end of the epoch.
    fn window_end(&self) -> Seq {
        let end = self.stable().plus(self.epoch.parameters.window);
        self.epoch_end().map_or(end, |last| end.min(last))
    }

    fn require_window(&self, seq: Seq) -> Result<(), Reject> {
        if seq <= self.stable() {
            return Err(Reject::BelowWindow);
        }
        if seq > self.window_end() {
            return Err(Reject::AboveWindow);
        }
        Ok(())
    }

    /// Rejects a vote or proposal unless this replica has entered its view.
    ///
    /// A message of a higher view only makes this replica fetch the new-view from the sender
    /// (VC-13).
    fn require_active_view(&mut self, view: View, by: ReplicaId) -> Result<(), Reject> {
        if view < self.view() {
            return Err(Reject::OldView);
        }
        if view > self.view() {
            if self.peers.try_fetch_view(self.now.instant, self.settings.fetch_timeout) {
                self.out.send(To::Peer(by), PeerMessage::Fetch(Fetch::NewView(view)));
            }
            return Err(Reject::FutureView);
        }
        if !self.is_active() {
            return Err(Reject::ChangingViews);
        }
        Ok(())
    }

    fn others(&self) -> impl Iterator<Item = ReplicaId> + use<> {
        let id = self.id;
        self.committee.replicas().filter(move |replica| *replica != id)
    }
}

/// The number of items that a replica holds in memory, for metrics and tests.
///
/// Each has a limit that follows from the genesis (LI-1). So has every other field: see the audits.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MemoryUsage {
    /// Slots of the current view; at most the window.
    pub slots: usize,
    /// Prepared certificates; at most the window.
    pub prepared: usize,
    /// Commit certificates; at most the window.
    pub decided: usize,
    /// Batches; at most three for each number of the window.
    pub batches: usize,
    /// Signed votes that the double-sign protection remembers.
    pub signed_votes: usize,
    /// View-changes; at most one for each replica.
    pub view_changes: usize,
    /// Waiting requests; at most four windows for each lane of a client.
    pub waiting: usize,
    /// Fetches in progress. For each number of the window, at most two of batches and one of a
    /// proposal.
    pub wanted: usize,
    /// States at checkpoints, checkpoint certificates, and votes on checkpoints.
    pub checkpoints: usize,
    /// States that wait for the disk; at most one for each checkpoint of the window, and a fetched
    /// one.
    pub unsaved_states: usize,
    /// Evidence against faulty replicas.
    pub evidence: usize,
    /// Waiting reads; limited for each client and in total.
    pub queries: usize,
}

#[cfg(feature = "testing")]
mod audit {
    use super::*;
    use quorate_core::audit::{Audit, Audited};
    use quorate_core::fields;

    impl Audited for Replica {
        fn audit(&self, audit: &mut Audit) {
            fields!(audit, self => Replica {
                counted: epoch_proofs, participation, vote_guard;
                audited: views, entries, checkpoints, mempool, watchdog, peers, deliveries, sources,
                    fetches, transfer, lent_states, agreed_timers, checkers, reads, tentative;
                single: epoch, voting_keys, executor, out;
                fixed: id, committee, settings, start_nonce, work_since_tick, empty_batch_limit,
                    vote_reservation, announcements, now, is_compaction_due;
            });
            self.check_invariants(audit);
            audit.at_most("epoch proofs", epoch_proofs.len(), audit.scale.epochs);
            if let Participation::Starting { answered, asked_again, .. } = participation {
                audit.one_per_replica("start answers", answered.len().max(asked_again.len()));
            }
            // While it starts, a replica also remembers the votes of earlier views.
            if self.may_vote() {
                vote_guard.audit(audit);
            }
            // Only a fetched state can be above the window (SY-4).
            let above_window = checkpoints.undurable().filter(|seq| *seq > self.window_end());
            audit.at_most("unsaved states above the window", above_window.count(), 1);
        }
    }
}
