//! This replica's states at checkpoints, from hashing to deletion (CP-1, CP-2, CP-5 to CP-10).
//!
//! Replicas delete their votes up to a checkpoint once a quorum has signed its state. So we may
//! sign a state only if it would survive a crash, and must not continue from it if a quorum has
//! signed a different one. [`States`] decides both. Like the agreement, it takes inputs, and
//! [`States::poll`] returns what to do.
//!
//! # The stages of a state
//!
//! ```text
//!  executed     fetched, or replayed     loaded at a restart
//!     │             at a restart                │
//!     ▼                 ▼                       ▼
//!  Hashing ────────▶ Hashed ───────────────▶ Durable ──▶ we sign it. Once a quorum has,
//!     │                 │    a restart could    │        its checkpoint is stable
//!     │                 │    reproduce it       │
//!     └─────────────────┴─────▶ Suspect ◀───────┘
//!                       it may be wrong, and is deleted
//! ```
//!
//! A state is **durable** if it would survive a crash. Usually, that is so as soon as it is hashed,
//! because a restart could compute it again from the log. The module `saved` decides when the state
//! itself must be written to disk.
//!
//! A checkpoint certificate may arrive at any stage, and at a slow replica even before the state
//! exists. If their digests differ, this replica has **diverged**. It then executes and signs
//! nothing, and does not move its window, until it has fetched a certified state.
//!
//! # Invariants
//!
//! - Only a durable state is signed, or becomes stable.
//! - No input deletes a state or a certificate. Each input only records what has happened, and
//!   [`States::delete_unneeded`] alone decides what stays. So no code path can leak an entry by
//!   forgetting to delete it.
//!
//! | file | content |
//! | --- | --- |
//! | this one | the stages, the comparison with certificates, and what is kept |
//! | `inputs` | all that can happen to a state |
//! | `saved` | which states are written to disk, and when |
//! | `signing` | which durable states may be signed yet |
//! | `queries` | what other components may ask |

mod inputs;
mod queries;
pub(crate) mod saved;
mod signing;
#[cfg(test)]
mod tests;

use crate::Save;
use quorate_core::types::{Digest, Seq};
use quorate_message::{CheckpointCertificate, Verified};
use quorate_state::Tree;
use saved::{Milestone, SavedStates};
use std::collections::{BTreeMap, VecDeque};
use std::mem;

/// What the replica must do, in the order in which [`States::poll`] returns it.
pub(crate) enum Output {
    /// Hash this state on another thread, and then call [`States::on_hashed`].
    Hash(Seq, Tree),
    /// Write a state to disk, and then call [`States::on_saved`].
    Save(Save),
    /// Sign the checkpoints that [`States::signable`] allows. There may be new ones, because
    /// another state can now survive a crash, or a checkpoint certificate has arrived.
    Vote,
    /// Make this checkpoint stable, which moves the window of sequence numbers that we vote on.
    MakeStable(Verified<CheckpointCertificate>),
    /// Report that our own state differs from this certificate, and fetch the certified state.
    Diverged { certificate: Verified<CheckpointCertificate>, own: Digest },
    /// Report that a stored value does not match its digest. Also drop the snapshots that we keep
    /// for downloads by others, and any running state transfer, because they may share that value
    /// with our states.
    WrongValue,
    /// Fetch the latest certified state, unless a transfer is running.
    FetchLatest,
    /// Compact the log, which may delete the records that the saved state makes unnecessary.
    Compact,
    /// Free these states on another thread.
    Free(Vec<Tree>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Another thread is computing the state's digest.
    Hashing,
    /// The state's digest is known, but a crash would still lose the state.
    Hashed,
    /// After a restart, this replica could reproduce the state from its own disk.
    Durable,
    /// The state may have been computed from a wrong state, and will be deleted.
    Suspect,
}

/// This replica's state at a checkpoint.
struct OwnState {
    stage: Stage,
    tree: Tree,
    /// The total replay effort (see `effort_of`) of the batches that this process had executed when
    /// it reached this state.
    effort: u64,
}

impl OwnState {
    fn has_digest(&self) -> bool {
        matches!(self.stage, Stage::Hashed | Stage::Durable)
    }

    fn milestone(&self, seq: Seq) -> Milestone {
        assert!(self.has_digest(), "to hash a state here would make the replica pause");
        Milestone { seq, digest: self.tree.digest(), effort: self.effort }
    }
}

/// What this replica knows to be wrong with the state on which it executes.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Condition {
    #[default]
    Sound,
    /// The state was computed from one that differs from its checkpoint certificate (CP-5).
    Diverged,
    /// A value in the state does not match the digest that is stored with it (ST-14).
    WrongValue,
}

/// The last state that this replica has fetched in this epoch.
#[derive(Clone, Copy, Default)]
struct Fetched {
    seq: Seq,
    /// Whether a save has failed for lack of disk space since this state was fetched.
    has_lacked_room: bool,
}

/// This replica's states, and the certificates that wait for them.
#[derive(Default)]
pub(crate) struct States {
    own: BTreeMap<Seq, OwnState>,
    /// The certificates of this epoch.
    certificates: BTreeMap<Seq, Verified<CheckpointCertificate>>,
    saved: SavedStates,
    condition: Condition,
    fetched: Fetched,

    epoch_start: Seq,
    /// The last sequence number of the epoch, once one of our states has determined it.
    epoch_end: Option<Seq>,
    /// The certificate for the checkpoint `epoch_end`, once our matching state is on disk.
    last_certificate: Option<Verified<CheckpointCertificate>>,
    window: u64,
    stable: Seq,
    /// The oldest checkpoint whose state we keep. This is usually the previous stable checkpoint,
    /// because peers may still be fetching that state.
    oldest_needed: Seq,

    /// The total replay effort of the batches that this process has executed: an estimate of what
    /// executing them again after a restart would cost (CP-7).
    effort: u64,
    /// The limit on the cost of replaying the log after a restart, in the same unit as `effort`. We
    /// save a state when this limit is reached.
    replay_bytes: u64,

    is_comparison_due: bool,
    outputs: VecDeque<Output>,
}

impl States {
    /// Creates an instance without any states. Call [`States::begin_epoch`] next.
    pub(crate) fn new(replay_bytes: u64) -> States {
        States { replay_bytes, ..States::default() }
    }

    /// Takes the next output. After each input, take all of them.
    pub(crate) fn poll(&mut self) -> Option<Output> {
        // We compare our states with the checkpoint certificates only after the caller has handled
        // all outputs, so that our checkpoint votes (`Output::Vote`) are cast first. Peers might
        // need those votes, and we could no longer cast them once the comparison has made the
        // checkpoint stable or found our state wrong. Our votes might also complete the certificate
        // of a later checkpoint, which the comparison can then use.
        if self.outputs.is_empty() && mem::take(&mut self.is_comparison_due) {
            self.compare_with_certificates();
        }
        self.outputs.pop_front()
    }

    /// Takes the certificate of the epoch's last checkpoint, once our matching state is on disk
    /// (EP-7).
    ///
    /// This is not an `Output`, because all outputs, including those of the agreement, belong to
    /// the old epoch, and must be handled before the next epoch begins.
    pub(crate) fn take_last_certificate(&mut self) -> Option<Verified<CheckpointCertificate>> {
        self.last_certificate.take()
    }

    /// Marks each state that a restart could reproduce from our disk as durable, which allows us to
    /// sign it. Also begins to save those that cannot be reproduced from the log (CP-6).
    fn make_states_durable(&mut self) {
        self.is_comparison_due = true;
        if self.is_diverged() {
            return;
        }
        let is_overdue = self.is_saving_overdue();
        let waiting = Vec::from_iter(self.undurable());
        for &seq in &waiting {
            let ends_epoch = self.epoch_end == Some(seq);
            if self.saved.must_save(seq, ends_epoch) {
                self.save_uncertified(seq);
            }
            let must_wait = is_overdue && seq > self.stable;
            if !must_wait && self.saved.reproduces(seq, ends_epoch) {
                self.own.entry(seq).and_modify(|own| own.stage = Stage::Durable);
            }
        }
        if self.undurable().count() < waiting.len() {
            self.outputs.push_back(Output::Vote);
        }
    }

    fn save_uncertified(&mut self, seq: Seq) {
        // No quorum has certified this state yet, and replicas that run another software release
        // might have computed a different state. If our operator switches to that release, it must
        // be able to recompute this state from the log (CP-10). So all batches must be on disk
        // before the state is. We request a compaction only because it syncs the log before the
        // save.
        self.outputs.push_back(Output::Compact);
        let save = self.begin_saving(seq);
        self.outputs.push_back(Output::Save(save));
    }

    fn begin_saving(&mut self, seq: Seq) -> Save {
        let own = &self.own[&seq];
        let state = own.milestone(seq);
        self.saved.begin_saving(state);
        let tree = own.tree.clone();
        Save { seq, digest: state.digest, tree, is_fetched: false, is_stable: false }
    }

    /// Acts on the highest certificate that can be compared with a state of ours.
    ///
    /// If our state differs from the certificate, it is wrong, and we report that immediately
    /// (CP-5). If it matches, the checkpoint becomes stable only once a restart could reproduce our
    /// state from disk, because a stable checkpoint makes us delete the votes up to it (CP-2).
    fn compare_with_certificates(&mut self) {
        // While we know that our state is wrong, we make no checkpoint stable. One of our later
        // states might match its certificate again, if a write has overwritten the wrong data. But
        // we are already fetching a replacement state, which might be older than that checkpoint,
        // and installing it would then put us below our own stable checkpoint.
        if self.is_diverged() {
            return;
        }
        for (&seq, certificate) in self.certificates.range(self.stable.next()..).rev() {
            let Some(own) = self.digest(seq) else { continue };
            if own != certificate.digest() {
                return self.diverge(certificate.clone(), own);
            }
            if self.own[&seq].stage == Stage::Durable {
                return self.make_stable(certificate.clone());
            }
        }
    }

    fn diverge(&mut self, certificate: Verified<CheckpointCertificate>, own: Digest) {
        if self.condition == Condition::Sound {
            self.condition = Condition::Diverged;
            self.outputs.push_back(Output::Diverged { certificate, own });
        }
    }

    fn make_stable(&mut self, certificate: Verified<CheckpointCertificate>) {
        assert!(self.has_durable(&certificate), "the state must replace the votes");
        if self.epoch_end == Some(certificate.seq()) {
            self.last_certificate = Some(certificate);
            return;
        }
        self.oldest_needed = self.stable;
        self.stable = certificate.seq();
        self.saved.on_certificate(&certificate);
        self.outputs.push_back(Output::MakeStable(certificate));
        self.outputs.push_back(Output::Compact);
        self.delete_unneeded();
    }

    /// Decides which states and certificates are kept.
    fn delete_unneeded(&mut self) {
        // A state becomes `Durable` when a restart could reproduce it by replaying the log. But a
        // replay begins no earlier than the last fetched state or the start of the epoch, so an
        // older state that is not `Durable` yet can never reach that stage, and we drop it. That is
        // safe, because only `Durable` states are signed (CP-1) or allow log records to be deleted
        // (CP-2).
        let first_reachable = self.epoch_start.max(self.fetched.seq);
        let mut garbage = Vec::new();
        self.own.retain(|&seq, own| {
            let is_needed = match own.stage {
                Stage::Hashing | Stage::Hashed => seq >= first_reachable.max(self.oldest_needed),
                Stage::Durable => seq >= self.oldest_needed,
                Stage::Suspect => false,
            };
            if !is_needed {
                garbage.push(own.tree.clone());
            }
            is_needed
        });
        if !garbage.is_empty() {
            self.outputs.push_back(Output::Free(garbage));
        }

        // We keep the highest certificate, because peers need it. But a checkpoint becomes stable
        // only once we could reproduce its state from disk, and with a slow disk, the highest
        // certificate may always be ahead of that. So we also keep each lower certificate whose
        // checkpoint may still become stable here.
        let highest = self.highest_certified();
        let executable = first_reachable..=self.stable.plus(self.window);
        self.certificates.retain(|seq, _| {
            let may_get_state = self.own.contains_key(seq) || executable.contains(seq);
            *seq == highest || (*seq > self.stable && may_get_state)
        });
    }
}

#[cfg(any(test, feature = "testing"))]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for States {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => States {
                counted: own, certificates, outputs;
                nested: saved;
                single: last_certificate;
                fixed: condition, fetched, epoch_start, epoch_end, window, stable, oldest_needed,
                    effort, replay_bytes, is_comparison_due;
            });
            let checkpoints = inspection.scale.checkpoints;
            let hashed = self.hashed().count();
            let superseded = certificates.len().saturating_sub(1);
            inspection.at_most("superseded certificates", superseded, checkpoints);
            // The states since the previous stable checkpoint stay, for peers that still fetch one.
            inspection.at_most("own checkpoints", hashed, 2 * checkpoints);
            inspection.at_most("unhashed states", own.len() - hashed, checkpoints);
            // Outputs are normally taken after each input, but a replica that halts during startup
            // leaves a few behind.
            inspection.at_most("outputs about states", outputs.len(), checkpoints);
        }
    }

    impl States {
        /// Whether further checkpoints are blocked until a state is saved, although no save is
        /// running.
        pub(crate) fn is_stuck(&self) -> bool {
            !self.is_diverged() && self.is_saving_overdue() && !self.saved.is_saving()
        }
    }
}
