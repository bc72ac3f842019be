//! Detects a split: a checkpoint on which the replicas disagree so much that no digest can get a
//! quorum (CP-11).
//!
//! This is only a report for operators. It is computed on demand, so it keeps no state, and does
//! not slow down the handling of inputs.

use crate::Replica;
use quorate_core::types::{Committee, Digest, ReplicaId, Seq};
use std::collections::{BTreeMap, BTreeSet};

/// Who has signed which digest for one checkpoint.
type Signers = BTreeMap<Digest, BTreeSet<ReplicaId>>;

/// A checkpoint on which the replicas disagree so much that no digest can get a quorum (a split),
/// as far as the signatures that one replica holds show.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Split {
    /// The last checkpoint on which a quorum has agreed.
    pub certified: Seq,
    /// The latest checkpoint that can get no certificate.
    pub seq: Seq,
    /// Who has signed which digest for the checkpoint `seq`.
    pub signers: Signers,
    /// The replicas that have signed the last checkpoint of the window. A replica signs each
    /// checkpoint only once, so these replicas have no checkpoint left in the window on which they
    /// could switch to agreeing with the others.
    pub signed_last: BTreeSet<ReplicaId>,
    /// Whether every checkpoint in the window of sequence numbers is split. The window only moves
    /// when one of its checkpoints gets a quorum, so the cluster then cannot get past it.
    pub is_final: bool,
}

impl Replica {
    /// Returns the latest checkpoint on which no digest can get a quorum any more, if there is one.
    /// This reads all votes on checkpoints.
    pub fn split(&self) -> Option<Split> {
        let certified = self.highest_certified();
        let mut checkpoints: BTreeMap<Seq, Signers> = BTreeMap::new();
        for vote in self.core.agreement.checkpoint_votes().filter(|vote| vote.seq > certified) {
            let signers = checkpoints.entry(vote.seq).or_default();
            signers.entry(vote.digest).or_default().insert(vote.by);
        }

        // We compute the window from the highest certified checkpoint. It will become our stable
        // checkpoint, even if our disk has not got that far yet.
        let epoch_end = self.core.epoch_end().unwrap_or(Seq(u64::MAX));
        let window_end = certified.plus(self.core.epoch.parameters.window).min(epoch_end);
        let interval = self.core.epoch.parameters.checkpoint_interval;
        let last = certified.plus(window_end.since(certified) / interval * interval);
        let signed_last = checkpoints.get(&last).map(all_of).unwrap_or_default();

        checkpoints.retain(|_, signers| is_split(signers, self.core.epoch.committee()));
        let is_final = certified.plus(checkpoints.len() as u64 * interval) >= last;
        let (seq, signers) = checkpoints.pop_last()?;
        Some(Split { certified, seq, signers, signed_last, is_final })
    }
}

/// Whether no digest would have a quorum, even with the votes of all who have not signed yet.
///
/// The correct replicas alone are a quorum. So as long as they agree, faulty replicas cannot cause
/// a false alarm.
fn is_split(signers: &Signers, committee: Committee) -> bool {
    let undecided = committee.size() - all_of(signers).len();
    signers.values().all(|side| side.len() + undecided < committee.quorum())
}

fn all_of(signers: &Signers) -> BTreeSet<ReplicaId> {
    signers.values().flatten().copied().collect()
}
