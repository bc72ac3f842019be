//! Tests of the batches that a new view chooses (VC-9): a few examples, and a comparison with the
//! reference on all inputs of a small scope.

use super::{LIMIT, prepared_of, stable_of};
use crate::new_view::{NewViewPlan, choose};
use crate::tests::reference;
use crate::{NULL, PrePrepare, PreparedCertificate, Signed, ViewChange};
use quorate_core::crypto::Signature;
use quorate_core::types::{Digest, ReplicaId, Seq, View};

const A: Digest = Digest([1; 32]);
const B: Digest = Digest([2; 32]);
const HIGHEST: Digest = Digest([0xff; 32]);

/// A certificate without valid signatures, because the choice does not look at them.
fn prepared(view: u64, seq: u64, digest: Digest) -> PreparedCertificate {
    let body = PrePrepare { view: View(view), seq: Seq(seq), digest, by: ReplicaId(0) };
    prepared_of(Signed { body, signature: Signature([0; 64]) }, vec![])
}

fn view_change(stable: Option<u64>, prepared: Vec<PreparedCertificate>) -> ViewChange {
    let stable = stable.map(|seq| stable_of(Seq(seq), A, vec![]));
    ViewChange { view: View(LIMIT - 1), by: ReplicaId(0), stable, prepared: prepared.into() }
}

/// The plan that chooses these digests for the numbers after `stable`.
fn plan(stable: u64, digests: &[Digest]) -> NewViewPlan {
    let numbers = (stable + 1..).map(Seq);
    NewViewPlan { stable: Seq(stable), chosen: numbers.zip(digests.iter().copied()).collect() }
}

fn chosen_from(start: u64, view_changes: &[&ViewChange]) -> NewViewPlan {
    choose(Seq(start), view_changes.iter().copied())
}

/// Compares the choice with the reference, for every list of up to `longest` of the candidates.
fn compare_all_lists(start: u64, candidates: &[ViewChange], longest: u32) {
    for length in 0..=longest {
        for index in 0..candidates.len().pow(length) {
            let digit = |place| index / candidates.len().pow(place) % candidates.len();
            let mut list: Vec<&ViewChange> =
                (0..length).map(|place| &candidates[digit(place)]).collect();
            let expected = reference::choose(Seq(start), &list);
            assert_eq!(chosen_from(start, &list), expected, "from {start}: {list:#?}");

            // The order must not matter even with more than `f` faulty replicas, so that all
            // replicas then make the same wrong choice.
            list.reverse();
            assert_eq!(chosen_from(start, &list), expected, "from {start}: {list:#?}");
        }
    }
}

/// No certificate for this number, and one for each of these views with each kind of digest. A null
/// batch can be prepared like any other, and must then win against the batches of earlier views.
fn rivals(seq: u64, views: &[u64]) -> Vec<Option<PreparedCertificate>> {
    let mut rivals = vec![None];
    for view in views {
        rivals.extend([NULL, A, HIGHEST].map(|digest| Some(prepared(*view, seq, digest))));
    }
    rivals
}

/// V6
#[test]
fn choice_among_rivals_for_one_number_follows_the_rule() {
    let rivals = rivals(2, &[0, 1, 2, LIMIT - 2]).into_iter();
    let candidates: Vec<ViewChange> =
        rivals.map(|rival| view_change(None, Vec::from_iter(rival))).collect();
    compare_all_lists(0, &candidates, 3);
}

/// V6
#[test]
fn choice_for_one_number_does_not_depend_on_another() {
    let mut candidates = Vec::new();
    for first in rivals(1, &[0, 1]) {
        for second in rivals(2, &[0, 1]) {
            candidates.push(view_change(None, first.iter().cloned().chain(second).collect()));
        }
    }
    compare_all_lists(0, &candidates, 2);
}

/// V6. The window has three numbers, and the last start lets it end at the highest valid number.
#[test]
fn range_of_chosen_numbers_follows_the_rule() {
    for start in [0, 5, LIMIT - 8] {
        let mut candidates = Vec::new();
        for stable in [None, Some(start + 2), Some(start + 4)] {
            let checkpoint = stable.unwrap_or(start);
            for subset in 0..8 {
                let offsets = (0..3).filter(|offset| subset & (1 << offset) != 0);
                let digest = Digest([subset; 32]);
                let certificate = |offset| prepared(offset, checkpoint + 1 + offset, digest);
                candidates.push(view_change(stable, offsets.map(certificate).collect()));
            }
        }
        compare_all_lists(start, &candidates, if start == 5 { 3 } else { 2 });
    }
}

#[test]
fn no_prepared_certificates_choose_no_batches() {
    assert_eq!(chosen_from(0, &[]), plan(0, &[]));
    assert_eq!(chosen_from(0, &[&view_change(Some(8), vec![])]), plan(8, &[]));
}

/// V2, V6: one view-change with the certificate is enough.
#[test]
fn highest_view_wins_and_gaps_get_null_batches() {
    let first =
        view_change(None, vec![prepared(0, 2, A), prepared(3, 5, A), prepared(1, 6, HIGHEST)]);
    let second = view_change(Some(4), vec![prepared(2, 5, B), prepared(0, 8, B)]);
    let third = view_change(None, vec![]);
    assert_eq!(chosen_from(0, &[&first, &second, &third]), plan(4, &[A, HIGHEST, NULL, B]));
}

#[test]
fn numbers_up_to_highest_checkpoint_are_not_chosen() {
    let behind = view_change(None, vec![prepared(9, 3, A), prepared(9, 8, A)]);
    let at_eight = view_change(Some(8), vec![]);
    assert_eq!(chosen_from(0, &[&behind, &at_eight]), plan(8, &[]));
    let at_four = view_change(Some(4), vec![]);
    assert_eq!(chosen_from(0, &[&behind, &at_four]), plan(4, &[NULL, NULL, NULL, A]));
}
