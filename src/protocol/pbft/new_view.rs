//! Computes the batches that a new view must start with (VC-9).
//!
//! The new primary runs this to build its new-view, and each backup runs it again to check that
//! message. This step preserves every decided batch, because at least one of the view-changes comes
//! from a correct replica that committed the batch. That view-change contains the batch's prepared
//! certificate, or a checkpoint above it.
//!
//! For example, with a stable checkpoint at 4:
//!
//! | number | view-change 1 | view-change 2 | view-change 3 | chosen |
//! | --- | --- | --- | --- | --- |
//! | 5 | `A` in view 0 | | | `A` |
//! | 6 | `B` in view 0 | `C` in view 1 | | `C`, because its view is higher |
//! | 7 | | | | the null batch |
//! | 8 | | | `D` in view 1 | `D` |

use crate::{NULL, ViewChange};
use quorate_core::types::{Digest, Seq, View};
use std::collections::BTreeMap;

/// The start of a new view, as computed from a quorum of view-changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewViewPlan {
    /// The highest stable checkpoint in the view-changes (`min-s` in the paper).
    pub stable: Seq,
    /// The chosen digest for each sequence number above `stable`, up to the highest prepared one.
    /// It is the digest of the prepared certificate with the highest view, or [`NULL`] if there is
    /// no certificate.
    pub chosen: Vec<(Seq, Digest)>,
}

/// Computes the start of a new view, in an epoch that began at `start`. The caller has verified the
/// view-changes.
///
/// Certificates of the same view and sequence number have the same digest, because quorums
/// intersect. If more than `f` replicas are faulty, they may differ. We then pick the highest
/// digest, so that the choice is still deterministic.
pub fn choose<'a>(
    start: Seq,
    view_changes: impl IntoIterator<Item = &'a ViewChange> + Clone,
) -> NewViewPlan {
    // Everything up to the highest checkpoint is executed and certified, so it needs no further
    // votes. Replicas that lack it fetch the state.
    let stable = view_changes
        .clone()
        .into_iter()
        .map(|change| change.stable_seq(start))
        .max()
        .unwrap_or(start);
    let best = highest_prepared(view_changes, stable);
    let highest = best.last_key_value().map_or(stable, |(seq, _)| *seq);

    // Nobody in the quorum has prepared the sequence numbers in the gaps, so nothing was decided
    // there. They still need a batch, or execution could never pass them.
    let chosen = (stable.0 + 1..=highest.0)
        .map(Seq)
        .map(|seq| (seq, best.get(&seq).map_or(NULL, |(_, digest)| *digest)))
        .collect();
    NewViewPlan { stable, chosen }
}

/// The view and digest of the highest prepared certificate for each sequence number above `stable`.
fn highest_prepared<'a>(
    view_changes: impl IntoIterator<Item = &'a ViewChange>,
    stable: Seq,
) -> BTreeMap<Seq, (View, Digest)> {
    let mut best: BTreeMap<Seq, (View, Digest)> = BTreeMap::new();
    for certificate in view_changes.into_iter().flat_map(|change| &change.prepared) {
        if certificate.seq() > stable {
            // If a batch was decided in some view, all certificates from that view on are for it.
            // Older ones may be for other batches, so the highest view wins.
            let candidate = (certificate.view(), certificate.digest());
            let entry = best.entry(certificate.seq()).or_insert(candidate);
            *entry = candidate.max(*entry);
        }
    }
    best
}
