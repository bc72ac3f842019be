//! Compares the batches that a new-view chooses with a second implementation of VC-9.

use proptest::prelude::*;
use quorate_core::crypto::Signature;
use quorate_core::types::{Digest, ReplicaId, Seq, View};
use quorate_core::wire::List;
use quorate_message::batch::NULL;
use quorate_message::{PrePrepare, PreparedCertificate, Signed, ViewChange, new_view};
use world::{prepared_of, stable_of};

/// The numbers in a view-change: the stable checkpoint (0 is the genesis), and the number, view
/// and digest of each prepared certificate. A small integer stands for a digest.
#[derive(Clone, Debug)]
struct Summary {
    stable: u64,
    prepared: Vec<(u64, u64, u8)>,
}

fn letter(letter: u8) -> Digest {
    Digest([letter; 32])
}

/// A certificate without valid signatures, which this test does not need.
fn certificate(seq: u64, view: u64, digest: u8) -> PreparedCertificate {
    let view = View(view);
    let seq = Seq(seq);
    let digest = letter(digest);
    let body = PrePrepare { view, seq, digest, by: ReplicaId(0) };
    prepared_of(Signed { body, signature: Signature([0; 64]) }, vec![])
}

fn view_change(by: u16, summary: &Summary) -> ViewChange {
    let stable =
        (summary.stable > 0).then(|| stable_of(Seq(summary.stable), Digest([0xee; 32]), vec![]));
    let prepared =
        summary.prepared.iter().map(|(seq, view, digest)| certificate(*seq, *view, *digest));
    ViewChange { view: View(100), by: ReplicaId(by), stable, prepared: prepared.collect() }
}

/// VC-9, step by step: the highest stable checkpoint, and for each number up to the highest
/// prepared one the digest of the certificate with the highest view, or the null batch.
fn expected_choice(summaries: &[Summary]) -> (u64, Vec<(u64, Digest)>) {
    let mut min = 0;
    let mut max = 0;
    for summary in summaries {
        if summary.stable > min {
            min = summary.stable;
        }
        for (seq, _, _) in &summary.prepared {
            if *seq > max {
                max = *seq;
            }
        }
    }
    let mut chosen = Vec::new();
    let mut seq = min + 1;
    while seq <= max {
        let mut highest: Option<(u64, u8)> = None;
        for summary in summaries {
            for (prepared, view, digest) in &summary.prepared {
                let is_better = match highest {
                    None => true,
                    // Correct quorums never prepare two digests in one view. If it happens, the
                    // greater one wins, so that all replicas choose the same.
                    Some((best, other)) => *view > best || (*view == best && *digest > other),
                };
                if *prepared == seq && is_better {
                    highest = Some((*view, *digest));
                }
            }
        }
        chosen.push((seq, highest.map_or(NULL, |(_, digest)| letter(digest))));
        seq += 1;
    }
    (min, chosen)
}

fn decide(summaries: &[Summary]) -> (u64, Vec<(u64, Digest)>) {
    let bodies: Vec<ViewChange> =
        (0..).zip(summaries).map(|(by, summary)| view_change(by, summary)).collect();
    let outcome = new_view::choose(Seq::GENESIS, &bodies);
    (outcome.stable.0, outcome.chosen.into_iter().map(|(seq, digest)| (seq.0, digest)).collect())
}

/// Generates the view-change of one replica: ascending numbers above its checkpoint, with gaps.
fn summary(one_digest_for_each_view: bool) -> impl Strategy<Value = Summary> {
    let step = (1u64..4, 0u64..5, 1u8..4);
    (0u64..5, prop::collection::vec(step, 0..6)).prop_map(move |(checkpoint, steps)| {
        let stable = 4 * checkpoint;
        let mut seq = stable;
        let prepared = steps.into_iter().map(|(gap, view, digest)| {
            seq += gap;
            // Correct quorums prepare one digest for each view and number.
            let agreed = u8::try_from((seq * 7 + view * 3) % 5).expect("small") + 1;
            (seq, view, if one_digest_for_each_view { agreed } else { digest })
        });
        Summary { stable, prepared: prepared.collect() }
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    /// V6
    #[test]
    fn chosen_batches_follow_the_rule(
        summaries in prop::collection::vec(summary(true), 0..6),
    ) {
        prop_assert_eq!(decide(&summaries), expected_choice(&summaries));
    }

    /// Holds even with more than `f` faulty replicas: all replicas then make the same wrong choice.
    #[test]
    fn chosen_batches_do_not_depend_on_order_of_view_changes(
        summaries in prop::collection::vec(summary(false), 0..6),
        turn in 0usize..6,
    ) {
        let chosen = decide(&summaries);
        prop_assert_eq!(&chosen, &expected_choice(&summaries));
        let mut reordered = summaries;
        let places = reordered.len().max(1);
        reordered.rotate_left(turn % places);
        prop_assert_eq!(&chosen, &decide(&reordered));
        reordered.reverse();
        prop_assert_eq!(&chosen, &decide(&reordered));
    }
}

#[test]
fn no_prepared_certificates_choose_no_batches() {
    assert_eq!(decide(&[]), (0, vec![]));
    let idle = Summary { stable: 8, prepared: vec![] };
    assert_eq!(decide(&[idle]), (8, vec![]));
}

/// V2, V6: one view-change with the certificate is enough.
#[test]
fn highest_view_wins_and_gaps_get_null_batches() {
    let first = Summary { stable: 0, prepared: vec![(2, 0, 1), (5, 3, 1), (6, 1, 3)] };
    let second = Summary { stable: 4, prepared: vec![(5, 2, 2), (8, 0, 2)] };
    let third = Summary { stable: 0, prepared: vec![] };
    let expected = vec![(5, letter(1)), (6, letter(3)), (7, NULL), (8, letter(2))];
    assert_eq!(decide(&[first, second, third]), (4, expected));
}

#[test]
fn numbers_up_to_highest_checkpoint_are_not_chosen() {
    let behind = Summary { stable: 0, prepared: vec![(3, 9, 1), (8, 9, 1)] };
    let ahead = Summary { stable: 8, prepared: vec![] };
    assert_eq!(decide(&[behind.clone(), ahead]), (8, vec![]));
    let at_seven = Summary { stable: 4, prepared: vec![] };
    let (stable, chosen) = decide(&[behind, at_seven]);
    assert_eq!((stable, chosen.len()), (4, 4));
    assert_eq!(List(chosen).last(), Some(&(8, letter(1))));
}
