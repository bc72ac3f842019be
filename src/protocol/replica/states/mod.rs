//! This replica's states at checkpoints, from hashing to deletion (CP-1, CP-2, CP-5 to CP-10).
//!
//! Others forget their votes because of our signature on a state. So we may sign it only if it
//! would survive a crash, and must not go on from it if a quorum has signed another one. [`States`]
//! decides both. Like the agreement, it takes inputs, and [`States::poll`] returns what to do.
//!
//! # The stages of a state
//!
//! ```text
//!  executed     fetched, or replayed     loaded at a start
//!     │             at a start                  │
//!     ▼                 ▼                       ▼
//!  Hashing ────────▶ Hashed ───────────────▶ Durable ──▶ we sign it. Once a quorum has,
//!     │                 │    a start could      │        its checkpoint is stable
//!     │                 │    reproduce it       │
//!     └─────────────────┴─────▶ Suspect ◀───────┘
//!                       it may be wrong, and is deleted
//! ```
//!
//! Usually, the log makes a state durable as soon as it is hashed. `saved` says when it must be
//! written itself.
//!
//! A certificate may come at any stage: at a slow replica, even before the state. If the two
//! differ, this replica has **diverged**. It then executes and signs nothing, and keeps its window,
//! until it has fetched a certified state.
//!
//! # Invariants
//!
//! - Only a durable state is signed, or becomes stable.
//! - No input deletes a state or a certificate. Each records what has happened, and
//!   [`States::delete_unneeded`] alone decides what stays. So no way out can forget an entry.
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
    /// Sign what [`States::signable`] allows: a state has become durable, or certified.
    Vote,
    /// Move the window to this checkpoint.
    MakeStable(Verified<CheckpointCertificate>),
    /// Report that our own state differs from this certified one, and fetch that.
    Diverged { certificate: Verified<CheckpointCertificate>, own: Digest },
    /// Report a wrong value, and give up all that shares memory with our states.
    WrongValue,
    /// Fetch the latest certified state, unless a transfer is running.
    FetchLatest,
    /// Let the log delete what the saved state replaces.
    Compact,
    /// Free these states on another thread.
    Free(Vec<Tree>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Another thread computes its digest.
    Hashing,
    /// A crash would lose it.
    Hashed,
    /// A start can reproduce it from this replica's disk.
    Durable,
    /// It may descend from a wrong state.
    Suspect,
}

/// This replica's state at a checkpoint.
struct OwnState {
    stage: Stage,
    tree: Tree,
    /// The effort of all batches that this process had executed by then.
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
    /// It descends from a state that differs from the certified one (CP-5).
    Diverged,
    /// One of its values does not match the digest that is stored with it (ST-14).
    WrongValue,
}

/// The last state that this replica has fetched in this epoch.
#[derive(Clone, Copy, Default)]
struct Fetched {
    seq: Seq,
    /// Whether the disk has had no room since.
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
    /// The last number of the epoch, if one of our states fixes it.
    epoch_end: Option<Seq>,
    /// The certificate for that number, once its state is durable.
    last_certificate: Option<Verified<CheckpointCertificate>>,
    window: u64,
    stable: Seq,
    /// Usually the stable checkpoint before the current one, because peers may still fetch it.
    oldest_needed: Seq,

    /// The effort to execute all batches again that this process has executed (CP-7).
    effort: u64,
    /// The effort that a start should not exceed.
    replay_bytes: u64,

    is_comparison_due: bool,
    outputs: VecDeque<Output>,
}

impl States {
    /// No states yet. [`States::begin_epoch`] comes next.
    pub(crate) fn new(replay_bytes: u64) -> States {
        States { replay_bytes, ..States::default() }
    }

    /// Takes the next output. After each input, take all of them.
    pub(crate) fn poll(&mut self) -> Option<Output> {
        // We compare only after our votes are cast. Peers may need them, and they may complete a
        // higher certificate, which then goes first.
        if self.outputs.is_empty() && mem::take(&mut self.is_comparison_due) {
            self.compare_with_certificates();
        }
        self.outputs.pop_front()
    }

    /// Takes the certificate that ends the epoch, once its state is durable (EP-7).
    ///
    /// This is no output, because all outputs, also the agreement's, belong to the epoch that ends.
    pub(crate) fn take_last_certificate(&mut self) -> Option<Verified<CheckpointCertificate>> {
        self.last_certificate.take()
    }

    /// Marks the states that a start could reproduce, and saves those that the log cannot (CP-6).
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
        // Another release must be able to compute this state again (CP-10). Nothing waits for the
        // records of its last batches, but a compaction has the log synced before the save.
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
    /// A different state shows a divergence immediately (CP-5). An equal one counts only when it is
    /// durable, because the votes up to it are then forgotten (CP-2).
    fn compare_with_certificates(&mut self) {
        // A later state may be right again, if a write has erased the difference. But the state that
        // we are fetching will replace it, and would leave us below our stable checkpoint.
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
        // The log does not lead across a fetched state, or into another epoch. So an earlier state
        // that is not durable never will be. We have not signed it (CP-1), and have deleted no
        // record because of it (CP-2).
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

        // Peers need the highest certificate. With a slow disk, that is always ahead of our durable
        // states, so we also keep each that may still become stable.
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
            // A replica that halts at its start leaves a few untaken.
            inspection.at_most("outputs about states", outputs.len(), checkpoints);
        }
    }

    impl States {
        /// Whether checkpoints wait for a save that has not begun.
        pub(crate) fn is_stuck(&self) -> bool {
            !self.is_diverged() && self.is_saving_overdue() && !self.saved.is_saving()
        }
    }
}
