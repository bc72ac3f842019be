//! Counts the cases that a search has met, because a clean search says nothing about the others.

use super::items::Kind;
use crate::{NULL, NewView};
use std::collections::BTreeMap;

/// A situation in which some rule of the algorithm matters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Case {
    /// The view-changes of a new-view name different batches for one number.
    RivalCertificates,
    /// One of the rivals is the null batch, and it wins.
    NullBatchBeatsRival,
    /// A new-view has no certificate for a number below its highest one.
    Gap,
    /// A new-view begins at a checkpoint that one of its view-changes lacks.
    UnequalCheckpoints,
    /// A number is decided in the last view of the scope.
    DecisionInLastView,
    /// The checks have refused a message or certificate of this kind from the faulty replica.
    Refused(Kind),

    /// A replica enters a view for which it has not asked.
    EntersUnasked,
    /// A replica enters a view whose new-view chooses a number above its window.
    ChosenAboveWindow,
    /// A replica counts a vote that had arrived before its new-view.
    EarlyVote,
    /// A replica rejects a message of a view that it has left.
    OldMessage,
    /// A replica casts a vote that it had skipped, because a peer needs it.
    SkippedVoteCast,
    /// A replica holds evidence against the faulty one.
    Equivocation,

    /// A replica restarts with a log that lacks a vote which it has sent.
    UnloggedVote,
    /// A replica restarts while it waits for a new-view.
    RestartDuringViewChange,
    /// A replica learns from a peer that its log was rolled back.
    RollbackNoticed,

    /// This method of `Agreement` was called, with or without an effect.
    Call(&'static str),
}

#[derive(Default)]
pub(super) struct Cases(BTreeMap<Case, u64>);

impl Cases {
    pub(super) fn count(&mut self, case: Case) {
        *self.0.entry(case).or_default() += 1;
    }

    pub(super) fn count_if(&mut self, case: Case, is_met: bool) {
        if is_met {
            self.count(case);
        }
    }

    /// Prints the counts, and fails unless each of these cases was met.
    pub(super) fn require(&self, cases: &[Case]) {
        for (case, count) in &self.0 {
            println!("{count:>12} {case:?}");
        }
        for case in cases {
            assert!(self.0.contains_key(case), "{case:?} has never occurred");
        }
    }

    /// Counts the choices that a valid new-view has had to make.
    pub(super) fn count_choices(&mut self, new_view: &NewView) {
        let view_changes = || new_view.view_changes.iter().map(|signed| &signed.body);
        for chosen in new_view.pre_prepares.iter().map(|signed| signed.body) {
            let certificates = view_changes().flat_map(|view_change| &view_change.prepared);
            let mut candidates = certificates.filter(|proof| proof.seq() == chosen.seq).peekable();
            self.count_if(Case::Gap, candidates.peek().is_none());

            let has_rival = candidates.any(|proof| proof.digest() != chosen.digest);
            self.count_if(Case::RivalCertificates, has_rival);
            self.count_if(Case::NullBatchBeatsRival, has_rival && chosen.digest == NULL);
        }
        let checkpoints = || view_changes().map(|one| one.stable.as_ref().map(|proof| proof.seq()));
        self.count_if(Case::UnequalCheckpoints, checkpoints().min() != checkpoints().max());
    }
}
