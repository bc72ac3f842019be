//! One replica as a deterministic state machine: PBFT, and all that a service needs around it.
//!
//! [`Replica::handle`] takes one input and the current time. It returns [`Effects`]: the
//! records to write to disk, and the messages to send. [`Replica::next_deadline`] is the time
//! at which the replica must be called even if no input arrives. This crate uses no sockets,
//! files, clocks, threads or random numbers, and no iteration order that may vary.
//!
//! **Begin with [`quorate_pbft`]**, which is the algorithm, and explains it. Comments cite the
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
//! | `order/` | carrying out what the agreement says: the log, checks of batches, execution | a fork |
//! | `core/` | the agreement, its batches and the executor; whether the replica may vote | a fork |
//! | `states/` | the states at checkpoints: signing, saving and deleting them | lost data |
//! | `epoch/` | voting keys, membership changes, the votes that expose a rolled-back disk | a fork |
//! | `serve/` | requests, reads, receipts | a wrong answer |
//! | `sync/` | retransmission, fetches, state transfer | a slow replica |
//! | `watchdog/` | when to leave a view | a slow cluster |
//! | `proposer/` | when the primary proposes a batch | a slow cluster |
//! | `mempool/` | waiting requests, whose turn it is, forwarding | a slow client |
//!
//! `order/` and the files beside this one are methods of the [`Replica`]. They own the core, with
//! the states, and connect the last six directories, which are components. A component owns its
//! state, and never gets the [`Replica`]. Its signatures show all that it needs: a shared reference
//! to the core or to another component, and the [`Effects`] if it sends anything.
//!
//! - **To follow an input**, read [`Replica::handle`], `inputs.rs` and `order/outputs.rs`. A write
//!   begins with `on_request` in `requests.rs`.
//! - **To audit safety**, read what [`quorate_pbft`] requires of its caller. `order/`, `core/`,
//!   `states/`, `epoch/` and the files beside this one do that, and `effects.rs` has the order of
//!   writes and sends. `serve/` decides what clients are told. The rules that need no state are in
//!   [`quorate_pbft`] and [`quorate_message`], and [`quorate_execution`] counts approvals and admits
//!   members. `docs/contributing/audit-scope.md` has the complete list, including the code outside
//!   the protocol.
//! - **The rest can only cost progress,** with two exceptions. The primary proposes what the mempool
//!   returns without checking it again. And `watchdog/timeout.rs` bounds how old a batch's timestamp
//!   may be (NC-6). What `sync/` fetches is checked against a digest in `order/` before it is used,
//!   and the votes that it repeats wait for the log like any other message.
//! - **To host a replica**, start with [`Input`] and [`Effects`].
//! - **To find a deadline**, see `timers.rs`, which lists them all.

#[cfg(panic = "abort")]
compile_error!(
    "a replica stops expensive operations by unwinding: build it with panic = \"unwind\""
);

mod chore;
mod core;
mod deferred;
mod effects;
mod epoch;
mod inputs;
mod liveness;
mod mempool;
mod next_epoch;
mod order;
mod outgoing;
mod peers;
mod proposer;
mod requests;
mod serve;
mod settings;
mod split;
mod start;
mod states;
mod status;
mod sync;
mod timers;
mod watchdog;

pub use chore::Chore;
pub use core::Participation;
pub use deferred::DeferredAnswer;
pub use effects::{
    Compaction, Durable, Effects, Input, Notice, Now, Outgoing, Outputs, Parts, Record, Save, To,
    Unsynced, VerifiedRecord, ViewChangeReason,
};
pub use epoch::disk::{DiskContents, RawDisk, StartError};
pub use epoch::disk_snapshot::{DiskError, DiskSnapshot};
pub use epoch::lost_proofs::LostProofs;
pub use epoch::voting_keys::{RandomBytes, StoredKeys};
pub use outgoing::Remote;
pub use serve::ledger::{ArchiveRange, ArchiveRead};
pub use serve::tentative::SpeculationOutcome;
pub use settings::ReplicaSettings;
pub use split::Split;
pub use start::StartOptions;
pub use status::{ClientWait, MemoryUsage};
pub use watchdog::{MAX_EVIDENCE, MAX_REPEATED_EVIDENCE_BYTES};

use core::Core;
use epoch::Epochs;
use mempool::Mempool;
use order::shared_checks::CheckerTrust;
use proposer::Proposer;
use quorate_core::crypto::Scheme;
use quorate_core::types::{RateLimit, ReplicaId, Seq};
use quorate_message::Verifier;
use quorate_state::Work;
use serve::agreed_timers::AgreedTimers;
use serve::reads::Reads;
use serve::tentative::Tentative;
use std::mem::take;
use sync::Synchroniser;
use watchdog::Watchdog;

/// One replica.
pub struct Replica {
    core: Core,

    // Checking and executing batches.
    checkers: CheckerTrust,
    /// Limits the empty batches that this replica accepts.
    empty_batch_limit: RateLimit,
    work_since_tick: Work,

    // The components.
    epochs: Epochs,
    reads: Reads,
    tentative: Tentative,
    agreed_timers: AgreedTimers,
    sync: Synchroniser,
    watchdog: Watchdog,
    mempool: Mempool,
    proposer: Proposer,

    // The current input.
    due: Due,
    out: Effects,
}

/// Flags for the follow-up steps that the current input may have made possible. Trying every step
/// after every input would be too costly, so `settle` only tries those that are flagged here.
#[derive(Clone, Copy, Default)]
struct Due {
    /// Checking whether the replica may begin to vote, after a restart or in a new epoch.
    voting: bool,
    /// Signing further checkpoints. We hold back our vote on each checkpoint until enough peers
    /// agree with us on the previous checkpoint (CP-9).
    checkpoint_votes: bool,
    /// Deleting the batches that are no longer needed.
    deletion: bool,
    new_view: bool,
    proposal: bool,
    compaction: bool,
    /// Fetching more decided batches. Holds the peer that has just sent us a commit certificate,
    /// and the sequence number of that certificate.
    fetch_after: Option<(ReplicaId, Seq)>,
    /// The number of timers that still have to run for the current tick.
    timers: usize,
}

impl Replica {
    /// Handles one input. If it is a message that does not count, a [`Notice`] gives the reason.
    pub fn handle(&mut self, now: Now, input: Input) -> Effects {
        // Timers assume that the time never goes back.
        self.core.now = now.instant.max(self.core.now);
        self.core.wall_clock = now.wall;
        self.out = Effects::in_epoch(self.core.epoch.number());
        if !self.is_halted() {
            self.on_input(input);
        }
        self.settle();
        self.begin_due_epoch();
        self.settle();

        // These steps come last, because the steps above may still change what they depend on.
        // Reads and speculative execution depend on how far we have executed and voted. Compaction
        // copies records, such as that of the current view, into the new log.
        let may_answer = self.may_answer_reads();
        self.reads.answer_pending_reads(may_answer, &self.core, &mut self.out);
        self.tentative.speculate(may_answer, &self.core, &mut self.out);
        self.save_stable_state(self.saving_limit());
        self.permit_compaction();
        take(&mut self.out)
    }

    /// Takes every step that follows from an input, until none is left. Input handlers never call
    /// this function. They only queue outputs or set a flag in `due`.
    ///
    /// An earlier kind of step always goes first:
    ///
    /// 1. The agreement's outputs, so that the log and all components catch up with the agreement.
    /// 2. The outputs about states. They may move the window, or stop execution.
    /// 3. The first votes after a restart, and votes on checkpoints. Both need a state that would
    ///    survive a crash.
    /// 4. Deleting unused batches. This must follow the outputs, whose log records may need them.
    /// 5. Installing a fetched state, and then execution, which continues from that state.
    /// 6. A new-view or a proposal. Execution has made room in the pipeline by then, and removed
    ///    requests from the pool.
    /// 7. Fetching further decisions, which depends on how far we have executed.
    /// 8. The next timer, so that each timer sees all consequences of the timers before it.
    fn settle(&mut self) {
        while !self.is_halted() {
            if let Some(output) = self.core.agreement.poll() {
                self.on_output(output);
            } else if let Some(output) = self.core.states.poll() {
                self.on_states_output(output);
            } else if take(&mut self.due.voting) {
                self.try_begin_voting();
            } else if take(&mut self.due.checkpoint_votes) {
                self.vote_for_checkpoints();
            } else if take(&mut self.due.deletion) {
                self.delete_unused_batches();
            } else if let Some((certificate, tree)) = self.sync.take_fetched_state() {
                self.install_state(certificate, tree);
            } else if self.execute_next() {
                continue;
            } else if take(&mut self.due.new_view) {
                self.try_send_new_view();
            } else if self.due.proposal {
                self.due.proposal = self.propose_next();
            } else if let Some((peer, seq)) = self.due.fetch_after.take() {
                self.sync.after_decided(peer, seq, &self.core, &mut self.out);
            } else if self.due.timers > 0 {
                self.run_next_timer();
            } else {
                break;
            }
        }
    }

    /// Handles one input, and runs the resulting signature checks and background work (chores) on
    /// the calling thread, before it returns.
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
            let verdicts =
                checks.into_iter().map(|batch| Input::BatchChecked(verifier.check(batch)));
            for result in verdicts.chain(chores.into_iter().filter_map(Chore::run)) {
                effects.merge(self.handle(now, result));
            }
        }
    }

    // Helpers for all modules.

    fn is_halted(&self) -> bool {
        *self.participation() == Participation::Halted
    }

    fn may_answer_reads(&self) -> bool {
        self.core.may_answer_reads(self.sync.is_in_transfer())
    }

    /// Sends the next periodic status message early. That message tells the peers how far this
    /// replica has got, and they respond by retransmitting what it lacks. So the replica calls this
    /// whenever it is waiting for something.
    fn hasten_status(&mut self) {
        self.sync.hasten_status(&self.core);
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Replica {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Replica {
                nested: core, checkers, epochs, reads, tentative, agreed_timers, sync, watchdog,
                    mempool, proposer;
                single: out;
                fixed: empty_batch_limit, work_since_tick, due;
            });
            let could_vote_twice =
                core.awaits_next_epoch() && self.epochs.keys().signer().is_some();
            inspection.holds("a replica that lost its disk has no voting key", !could_vote_twice);
        }
    }
}
