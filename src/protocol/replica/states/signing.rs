//! Signs one checkpoint at a time, so that a bad software release cannot stop the cluster for good
//! (CP-9).
//!
//! If two releases execute an operation differently, it can happen that no digest gets a quorum. No
//! replica may sign a checkpoint twice. So if the replicas signed every checkpoint of the window,
//! the window would never move again, even after they had agreed on one release.
//!
//! ```text
//! checkpoint   r0  r1  r2  r3
//!        256    B   B   A   A    no quorum, so nobody signs 384
//!        384    A                r0 has gone back, and has executed its log again
//!        384    A       A   A    r2 and r3 see that they are a quorum with r0
//! ```

use super::{Stage, States};
use quorate_core::types::{Digest, ReplicaId, Seq};
use quorate_message::{ActiveEpoch, Checkpoint};
use std::collections::{BTreeMap, BTreeSet};

impl States {
    /// The states that this replica may sign, given all votes on checkpoints in ascending order.
    pub(crate) fn signable<'a>(
        &self,
        id: ReplicaId,
        epoch: &ActiveEpoch,
        votes: impl Iterator<Item = &'a Checkpoint>,
    ) -> Vec<(Seq, Digest)> {
        if self.is_diverged() {
            return Vec::new();
        }

        // For each peer, the latest checkpoint at which it has signed the same state as we have.
        let mut shared = BTreeMap::new();
        // The checkpoints for which we have signed another state than we have now.
        let mut abandoned = BTreeSet::new();
        let last_durable = self.last_durable();
        for vote in votes.take_while(|vote| vote.seq <= last_durable) {
            let is_for_our_state = self.digest(vote.seq) == Some(vote.digest);
            if vote.by != id && is_for_our_state {
                shared.insert(vote.by, vote.seq);
            } else if vote.by == id && !is_for_our_state {
                abandoned.insert(vote.seq);
            }
        }

        let may_go_on_from = |previous: Seq| {
            // We sign a checkpoint only if a quorum agrees with our state at the previous
            // checkpoint. A peer also counts as agreeing if it has signed one of our later states.
            // That peer might have signed a different state at `previous`, and then switched to our
            // software release. It could not tell us by signing `previous` again, because a replica
            // signs each checkpoint only once.
            let peers = shared.values().filter(|latest| **latest >= previous).count();
            let has_quorum = peers + 1 >= epoch.committee().quorum();

            // We don't wait for a quorum at `previous` if we cannot be part of it, because we have
            // no state there or have already signed a different one. The others might need our vote
            // to reach a quorum at the next checkpoint.
            let cannot_sign = abandoned.contains(&previous) || self.state(previous).is_none();
            previous <= self.highest_certified() || has_quorum || cannot_sign
        };
        let interval = epoch.parameters.checkpoint_interval;
        self.at_stage(Stage::Durable)
            .filter(|seq| may_go_on_from(Seq(seq.0.saturating_sub(interval))))
            .map(|seq| (seq, self.own[&seq].tree.digest()))
            .collect()
    }
}
