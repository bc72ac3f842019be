//! Checks tentative replies (TE-1 to TE-3).
//!
//! When a client accepts them, no replica may know the decision yet. The checker then decides the
//! batches itself, for good. So any later view, crash or read that contradicts the client breaks one
//! of the usual invariants.

use super::{Checker, Invariant};
use quorate_core::types::{Digest, Epoch, ReplicaId, Seq, View};
use quorate_message::Reply;
use std::collections::BTreeSet;

impl Checker {
    /// Checks that a correct replica has committed all that it has not executed, up to this reply.
    pub(super) fn check_tentative_reply(
        &mut self,
        id: ReplicaId,
        executed: u64,
        reply: &Reply,
        epoch: Epoch,
    ) {
        for seq in (executed + 1..=reply.seq.0).map(Seq) {
            if self.find_commit(epoch, reply.view, seq, |signers| signers.contains(&id)).is_none() {
                let problem = format!("{id:?} sent {reply:?} without its commit for {seq:?}");
                self.fail(Invariant::Honesty, problem);
            }
        }
    }

    /// Decides all numbers up to that of a result which a client has accepted tentatively.
    pub(super) fn decide_early(&mut self, epoch: Epoch, view: View, last: Seq) {
        self.replay.events.add("result accepted tentatively", 1);
        while self.replay.executed() < last.0 {
            let seq = Seq(self.replay.executed() + 1);
            let is_quorum = |signers: &BTreeSet<_>| self.may_be_quorum(epoch, signers);
            let decided = self.decisions.digests.get(&seq).copied();
            let Some(digest) = decided.or_else(|| self.find_commit(epoch, view, seq, is_quorum))
            else {
                let problem = format!("a client relies on {seq:?} without a quorum in {view:?}");
                return self.fail_client(problem);
            };
            self.decisions.digests.insert(seq, digest);
            self.decisions.final_decisions.insert(seq);
            self.replay.execute(digest, self.contents.batches.get(&digest));
            self.replay.events.add("batch decided by a client first", 1);
        }

        // No crash may undo the earlier decisions any more.
        let later = self.decisions.deciders.split_off(&last.next());
        let earlier = std::mem::replace(&mut self.decisions.deciders, later);
        self.decisions.final_decisions.extend(earlier.into_keys());
    }

    /// The batch for which enough replicas have signed a commit.
    fn find_commit(
        &self,
        epoch: Epoch,
        view: View,
        seq: Seq,
        is_enough: impl Fn(&BTreeSet<ReplicaId>) -> bool,
    ) -> Option<Digest> {
        let from_here = self.ledger.commits_above(epoch, view.0, seq.previous().0);
        let mut commits = from_here.take_while(|(.., number, _)| *number == seq.0);
        commits.find(|commit| is_enough(&self.ledger.signers(commit))).map(|(.., digest)| *digest)
    }
}
