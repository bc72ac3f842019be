//! The larger scopes, which `cargo xtask test search` runs one after another.

use super::cases::Case::*;
use super::items::Kind;
use super::reductions::{TWO_VIEWS, compare, unreduced};
use super::scope::{Disks, Order, PLAIN, Scope};
use super::{POSITIONS, search};
use crate::VoteKind::{Commit, NewView, Prepare, ViewChange};

const TWO_NUMBERS: Scope = Scope { numbers: 2, views: 3, symmetry: true, ..PLAIN };
const RESTARTS: Scope = Scope { views: 3, restarts: 1, restarts_in_last_view: false, ..PLAIN };

#[test]
#[ignore = "part of the long search"]
fn two_numbers_in_four_views() {
    search(Scope { views: 4, must_reach: &[NullBatchBeatsRival], ..TWO_NUMBERS });
}

#[test]
#[ignore = "part of the long search"]
fn two_numbers_without_the_symmetry() {
    search(Scope { symmetry: false, must_reach: &[NullBatchBeatsRival], ..TWO_NUMBERS });
}

#[test]
#[ignore = "part of the long search"]
fn two_numbers_with_forgeries_decisions_and_timing() {
    let must_reach = &[NullBatchBeatsRival, Refused(Kind::Vote(NewView)), EntersUnasked];
    search(Scope { forgeries: true, decisions: true, timing: true, must_reach, ..TWO_NUMBERS });
}

#[test]
#[ignore = "part of the long search"]
fn two_numbers_with_checkpoints() {
    let must_reach = &[NullBatchBeatsRival, UnequalCheckpoints];
    search(Scope { decisions: true, checkpoints: 1, must_reach, ..TWO_NUMBERS });
}

#[test]
#[ignore = "part of the long search"]
fn two_numbers_with_restarts() {
    let must_reach = &[NullBatchBeatsRival, UnloggedVote];
    search(Scope { numbers: 2, symmetry: true, must_reach, ..RESTARTS });
}

#[test]
#[ignore = "part of the long search"]
fn restarts_with_checkpoints() {
    let must_reach = &[RivalCertificates, UnequalCheckpoints, RestartDuringViewChange];
    search(Scope { decisions: true, checkpoints: 1, must_reach, ..RESTARTS });
}

#[test]
#[ignore = "part of the long search"]
fn restarts_with_timing() {
    let must_reach = &[RivalCertificates, EntersUnasked, RestartDuringViewChange];
    search(Scope { timing: true, must_reach, ..RESTARTS });
}

#[test]
#[ignore = "part of the long search"]
fn restarts_with_compactions_and_old_logs() {
    let must_reach = &[RivalCertificates, RollbackNoticed];
    search(Scope { compactions: true, disks: Disks::RolledBack, must_reach, ..RESTARTS });
}

#[test]
#[ignore = "part of the long search"]
fn restarts_with_late_messages() {
    let must_reach = &[EarlyVote, OldMessage, RestartDuringViewChange];
    search(Scope { views: 2, restarts: 1, order: Order::LateMessages, must_reach, ..PLAIN });
}

#[test]
#[ignore = "part of the long search"]
fn single_view_changes_in_three_views() {
    let must_reach = &[RivalCertificates];
    search(Scope { views: 3, single_votes: &[ViewChange], must_reach, ..PLAIN });
}

#[test]
#[ignore = "part of the long search"]
fn view_change_without_merging_or_phases() {
    compare(TWO_VIEWS, unreduced(TWO_VIEWS), &POSITIONS);
}

#[test]
#[ignore = "part of the long search"]
fn decisions_without_any_reduction() {
    let reduced = Scope { decisions: true, ..PLAIN };
    compare(reduced, unreduced(Scope { single_votes: &[Prepare, Commit], ..reduced }), &POSITIONS);
}

#[test]
#[ignore = "part of the long search"]
fn two_numbers_in_any_order() {
    let reduced = Scope { numbers: 2, ..PLAIN };
    compare(reduced, unreduced(reduced), &POSITIONS);
}

#[test]
#[ignore = "part of the long search"]
fn many_random_walks() {
    super::walks::walk(0..200_000);
}
