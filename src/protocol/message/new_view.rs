//! Computes the batches that a new view must start with (VC-9).

use super::batch::NULL;
use super::bodies::ViewChange;
use quorate_core::types::{Digest, Seq, View};
use std::collections::BTreeMap;

/// The start of a new view, as computed from a quorum of view-changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewViewPlan {
    /// The highest stable checkpoint in the view-changes (`min-s` in the paper).
    pub stable: Seq,
    /// The chosen digest for each number from there to the highest prepared one: that of the
    /// certificate with the highest view, or [`NULL`].
    pub chosen: Vec<(Seq, Digest)>,
}

/// Computes the start of a new view, in an epoch that began at `start`. The caller has verified the
/// view-changes.
///
/// Certificates of the same view and number have the same digest, because quorums intersect. If
/// more than `f` replicas are faulty, the order of digests still makes the choice deterministic.
pub fn decide<'a>(
    start: Seq,
    view_changes: impl IntoIterator<Item = &'a ViewChange> + Clone,
) -> NewViewPlan {
    let stable = view_changes
        .clone()
        .into_iter()
        .map(|change| change.stable_seq(start))
        .max()
        .unwrap_or(start);
    let best = highest_prepared(view_changes, stable);
    let highest = best.last_key_value().map_or(stable, |(seq, _)| *seq);
    let chosen = (stable.0 + 1..=highest.0)
        .map(Seq)
        .map(|seq| (seq, best.get(&seq).map_or(NULL, |(_, digest)| *digest)))
        .collect();
    NewViewPlan { stable, chosen }
}

/// The view and digest of the highest prepared certificate for each number above `stable`.
fn highest_prepared<'a>(
    view_changes: impl IntoIterator<Item = &'a ViewChange>,
    stable: Seq,
) -> BTreeMap<Seq, (View, Digest)> {
    let mut best: BTreeMap<Seq, (View, Digest)> = BTreeMap::new();
    for certificate in view_changes.into_iter().flat_map(|change| &change.prepared) {
        if certificate.seq() > stable {
            let candidate = (certificate.view(), certificate.digest());
            let entry = best.entry(certificate.seq()).or_insert(candidate);
            *entry = candidate.max(*entry);
        }
    }
    best
}
