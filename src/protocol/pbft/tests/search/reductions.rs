//! Compares the reduced search with one that lifts its reductions, in scopes that are tiny enough.
//!
//! Both must pass, and both must find the same things possible. If the reduced search found less,
//! it could miss a bug in a larger scope, and if it found more, it could invent one.
//! `long.rs` has the comparisons that take longer. None of them has more than two views.

use super::POSITIONS;
use super::explore::Search;
use super::fingerprint::Id;
use super::items::{Kind, Label};
use super::scope::{Order, PLAIN, Scope};
use crate::VoteKind;
use quorate_core::types::{ReplicaId, View};
use std::collections::BTreeSet;

/// Sets of messages and certificates that can exist together, in words that leave out the proofs.
type Possibilities = BTreeSet<BTreeSet<String>>;

/// One view, in which each prepare can arrive by itself at any moment, and nothing is merged.
#[test]
fn one_view_without_any_reduction() {
    compare(PLAIN, unreduced(Scope { single_votes: &[VoteKind::Prepare], ..PLAIN }), &POSITIONS);
}

/// Proofs travel in view-changes and new-views, so it takes two views to merge any of them. The
/// faulty replica is the new primary here, because it can then build the most of them.
#[test]
fn view_change_without_merging() {
    compare(TWO_VIEWS, Scope { merges: false, ..TWO_VIEWS }, &[ReplicaId(1)]);
}

pub(super) const TWO_VIEWS: Scope = Scope { views: 2, ..PLAIN };

pub(super) fn unreduced(scope: Scope) -> Scope {
    Scope { order: Order::Any, merges: false, timing: true, ..scope }
}

pub(super) fn compare(reduced: Scope, unreduced: Scope, positions: &[ReplicaId]) {
    let mut reduced = Search::new(reduced);
    let mut unreduced = Search::new(unreduced);
    for faulty in positions {
        reduced.run_or_explain(*faulty);
        unreduced.run_or_explain(*faulty);
        assert_eq!(decisions(&reduced), decisions(&unreduced), "{faulty:?} is faulty");
        assert_eq!(ends_of_views(&reduced), ends_of_views(&unreduced), "{faulty:?} is faulty");
    }
    assert!(reduced.replicas.len() < unreduced.replicas.len(), "nothing is reduced");
}

/// The sets of commit certificates that can exist.
fn decisions(search: &Search) -> Possibilities {
    let is_decision = |item: &Label| item.kind == Kind::Committed;
    let last_layer = search.layers.last().expect("the search has run");
    last_layer.keys().map(|known| in_words(search, known, &is_decision)).collect()
}

/// The ways in which a view can end: the view-changes of all three correct replicas, and the
/// certificates that the faulty one can show.
fn ends_of_views(search: &Search) -> Possibilities {
    let mut ends = Possibilities::new();
    for next in (1..search.adversary.scope.views).map(View) {
        let is_view_change = |item: &Label| item.is(VoteKind::ViewChange) && item.view == next;
        let is_relevant = |item: &Label| match item.kind {
            Kind::Prepared | Kind::Committed => item.view < next,
            _ => is_view_change(item),
        };
        for known in search.layers.iter().flat_map(|layer| layer.keys()) {
            if search.adversary.select(known, &is_view_change).len() == 3 {
                ends.insert(in_words(search, known, &is_relevant));
            }
        }
    }
    ends
}

fn in_words(search: &Search, known: &[Id], is_wanted: &dyn Fn(&Label) -> bool) -> BTreeSet<String> {
    let wanted = search.adversary.select(known, is_wanted);
    wanted.into_iter().map(|id| search.adversary.items[id].to_string()).collect()
}
