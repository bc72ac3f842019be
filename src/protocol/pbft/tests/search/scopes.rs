//! The scopes that `cargo test` searches. `long.rs` has larger ones.

use super::cases::Case::{self, *};
use super::items::Kind;
use super::scope::{Disks, Order, PLAIN, Scope};
use super::search;
use crate::VoteKind::{Checkpoint, Commit, NewView, Prepare, ViewChange};

/// Declares a test for each scope, and a list of them all.
macro_rules! scopes {
    ($($(#[$comment:meta])* $name:ident = $scope:expr;)*) => {
        const ALL: &[Scope] = &[$($scope),*];
        $(
            $(#[$comment])*
            #[test]
            fn $name() {
                search($scope);
            }
        )*
    };
}

scopes! {
    /// The smallest scope in which a correct primary fills a gap with the null batch, and a later
    /// view must choose between that batch and an older one.
    two_numbers_in_three_views = Scope {
        numbers: 2,
        views: 3,
        symmetry: true,
        must_reach: &[
            RivalCertificates,
            NullBatchBeatsRival,
            Gap,
            DecisionInLastView,
            Call("propose"),
            Call("on_pre_prepare"),
            Call("accept"),
            Call("on_prepare"),
            Call("start_view_change"),
            Call("on_view_change"),
            Call("send_new_view"),
            Call("on_new_view"),
            Call("poll"),
            Call("retain_needed_batches"),
        ],
        ..PLAIN
    };

    four_views = Scope { views: 4, must_reach: &[RivalCertificates, DecisionInLastView], ..PLAIN };

    forgeries = Scope {
        views: 3,
        forgeries: true,
        must_reach: &[
            Refused(Kind::Prepared),
            Refused(Kind::Committed),
            Refused(Kind::Vote(ViewChange)),
            Refused(Kind::Vote(NewView)),
            RivalCertificates,
            OldMessage,
        ],
        ..PLAIN
    };

    timing = Scope {
        views: 3,
        timing: true,
        must_reach: &[EntersUnasked, RivalCertificates],
        ..PLAIN
    };

    late_and_repeated_messages = Scope {
        views: 2,
        order: Order::LateMessages,
        single_votes: &[Prepare],
        must_reach: &[EarlyVote, OldMessage, Equivocation],
        ..PLAIN
    };

    single_commits = Scope {
        views: 2,
        decisions: true,
        single_votes: &[Commit],
        symmetry: true,
        must_reach: &[Equivocation, Call("on_commit"), Call("on_commit_certificate")],
        ..PLAIN
    };

    skipped_votes = Scope {
        views: 2,
        decisions: true,
        skipped_votes: true,
        must_reach: &[SkippedVoteCast, Call("skip_votes_on_decided"), Call("on_peer_progress")],
        ..PLAIN
    };

    single_view_changes = Scope {
        views: 2,
        single_votes: &[ViewChange],
        must_reach: &[DecisionInLastView],
        ..PLAIN
    };

    missing_batches = Scope {
        numbers: 2,
        views: 2,
        missing_batches: true,
        must_reach: &[Gap, Call("on_batch")],
        ..PLAIN
    };

    checkpoints_and_forgeries = Scope {
        views: 2,
        decisions: true,
        checkpoints: 1,
        forgeries: true,
        must_reach: &[UnequalCheckpoints, Refused(Kind::Stable), Call("vote_for_checkpoint")],
        ..PLAIN
    };

    single_checkpoint_votes = Scope {
        decisions: true,
        checkpoints: 1,
        single_votes: &[Checkpoint],
        must_reach: &[Equivocation, Call("on_checkpoint")],
        ..PLAIN
    };

    window_of_one_number = Scope {
        numbers: 2,
        views: 2,
        window: 1,
        decisions: true,
        checkpoints: 2,
        symmetry: true,
        must_reach: &[ChosenAboveWindow, UnequalCheckpoints],
        ..PLAIN
    };

    /// The epoch ends after the first of the two numbers that the faulty primary proposes.
    later_epoch_with_an_end = Scope {
        numbers: 2,
        epoch_length: Some(1),
        decisions: true,
        checkpoints: 1,
        must_reach: &[DecisionInLastView, Call("begin_voting"), Call("certify_start")],
        ..PLAIN
    };

    restart_around_a_view_change = Scope {
        views: 2,
        restarts: 1,
        compactions: true,
        disks: Disks::RolledBack,
        must_reach: &[RestartDuringViewChange, RollbackNoticed, Call("compare_log_with")],
        ..PLAIN
    };

    /// The vote on the second number relies on the reservation that the first one has made.
    two_restarts_with_reserved_votes = Scope {
        numbers: 2,
        restarts: 2,
        compactions: true,
        symmetry: true,
        must_reach: &[UnloggedVote, Call("on_reserved"), Call("stop")],
        ..PLAIN
    };

    restart_around_a_checkpoint = Scope {
        decisions: true,
        checkpoints: 1,
        restarts: 1,
        compactions: true,
        disks: Disks::RolledBack,
        must_reach: &[RollbackNoticed, Call("restore_decision"), Call("make_stable")],
        ..PLAIN
    };
}

/// A new way to change an `Agreement` must become an input of the search.
#[test]
fn every_input_of_an_agreement_occurs_in_a_quick_scope() {
    let required = Vec::from_iter(ALL.iter().flat_map(|scope| scope.must_reach));
    let inputs = inputs_of_agreement();
    assert!(inputs.contains(&"on_new_view".into()), "the source is no longer read correctly");
    for input in inputs {
        let is_call = |case: &&Case| matches!(case, Call(method) if *method == input);
        assert!(required.iter().any(is_call), "no scope must reach a call of `{input}`");
    }
}

/// The names of the crate's public methods that take `&mut self`. Only `Agreement` has any.
#[expect(clippy::disallowed_methods, reason = "this test reads the crate's source")]
fn inputs_of_agreement() -> Vec<String> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(env!("CARGO_MANIFEST_DIR")).expect("the crate's sources") {
        // Subdirectories cannot be read as text.
        let source = std::fs::read_to_string(entry.expect("a file").path()).unwrap_or_default();
        for function in source.split("pub fn ").skip(1) {
            let (name, parameters) = function.split_once('(').expect("a list of parameters");
            if parameters.trim_start().starts_with("&mut self") {
                names.push(name.into());
            }
        }
    }
    names
}
