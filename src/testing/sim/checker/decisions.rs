//! Checks that one batch is decided for each number.
//!
//! A replica counts its own commit before that is on disk, but sends nothing that depends on it. If
//! it crashes then, and no other replica knows the decision, the number counts as undecided again.

use super::disk::OnDisk;
use super::ledger::{Vote, VoteContent, VoteKind};
use super::members::max_faulty;
use super::{Checker, Invariant};
use quorate_core::types::{Digest, Epoch, ReplicaId, Seq};
use std::collections::BTreeMap;

/// Replicas that know a decision, with the epoch and view of the commits they counted.
pub(super) type Deciders = BTreeMap<ReplicaId, (Epoch, u64)>;

impl Checker {
    /// Checks a decision against those of other replicas.
    pub(super) fn record_decision(&mut self, id: ReplicaId, seq: Seq, digest: Digest) {
        let before = *self.decided.entry(seq).or_insert(digest);
        if before != digest {
            let problem =
                format!("{id:?} decided {digest:?} for {seq:?}, other replicas decided {before:?}");
            self.fail(Invariant::Agreement, problem);
        }
    }

    /// Whether another batch was decided than the one in this commit.
    pub(super) fn is_overruled(&self, (.., seq, digest): &VoteContent) -> bool {
        self.decided.get(&Seq(*seq)).is_some_and(|decided| decided != digest)
    }

    /// Checks that a replica which still votes in a view cannot complete a quorum against a decision.
    ///
    /// Any `f` replicas may turn faulty later and add their commits. So this check finds a possible fork,
    /// also if the schedule lacks the last steps.
    pub(super) fn check_second_quorum(&mut self, id: ReplicaId, view: u64, executed: u64) {
        let is_correct =
            |id: &ReplicaId| !self.faulty.contains(id) && !self.exempted.contains_key(id);
        let epoch = self.epoch_of(id);
        let may_be_decided = |commit: &&VoteContent| {
            let mut voters = self.ledger.senders(commit);
            voters.insert(id);
            voters.retain(is_correct);
            voters.len() + max_faulty(self.configuration(epoch).members.len()) >= self.quorum(epoch)
        };
        let found = self
            .ledger
            .commits_above(epoch, view, executed)
            .filter(|commit| self.is_overruled(commit))
            .find(may_be_decided)
            .copied();
        if let Some(commit) = found {
            let problem =
                format!("{id:?} can complete a quorum for {commit:?}, against the decision");
            self.fail(Invariant::Agreement, problem);
        }
    }

    /// Records a decision that a replica made from commits of this view.
    pub(super) fn record_decision_in_view(
        &mut self,
        id: ReplicaId,
        view: u64,
        seq: Seq,
        digest: Digest,
    ) {
        self.record_decision(id, seq, digest);
        if self.honest.contains(&id) && !self.final_decisions.contains(&seq) {
            let view = (self.epoch_of(id), view);
            self.deciders.entry(seq).or_default().insert(id, view);
        }
    }

    /// Undoes decisions that only a crashed replica knew, unless its disk and other replicas
    /// support them.
    pub fn record_crash(&mut self, id: ReplicaId, on_disk: &OnDisk<'_>) {
        let found: Vec<(Seq, (Epoch, u64))> = self
            .deciders
            .iter()
            .filter_map(|(seq, deciders)| deciders.get(&id).map(|view| (*seq, *view)))
            .collect();
        let mut undone = None;
        for (seq, view) in found {
            if self.is_decision_durable(id, view, seq, on_disk) {
                self.deciders.remove(&seq);
                self.final_decisions.insert(seq);
                continue;
            }
            let others = self.deciders.get_mut(&seq).expect("this number was just found");
            others.remove(&id);
            if others.is_empty() {
                self.deciders.remove(&seq);
                self.decided.remove(&seq);
                undone = undone.or(Some(seq));
            }
        }
        if let Some(first) = undone {
            self.truncate_history(id, first.previous());
        }
    }

    /// Whether a quorum has committed, counting this replica only if its commit is on disk.
    fn is_decision_durable(
        &self,
        id: ReplicaId,
        (epoch, view): (Epoch, u64),
        seq: Seq,
        on_disk: &OnDisk<'_>,
    ) -> bool {
        let Some(digest) = self.decided.get(&seq).copied() else { return false };
        let by = id;
        let own = Vote { by, epoch, kind: VoteKind::Commit, view, seq: seq.0, digest };
        let mut committed = self.ledger.senders(&own.content());
        // Votes of replicas that lost data are not recorded as sent.
        let said = self.ledger.signers(&own.content());
        committed.extend(said.into_iter().filter(|signer| self.exempted.contains_key(signer)));
        if on_disk.check_durable(&own, false).is_ok() {
            committed.insert(id);
        }
        self.may_be_quorum(epoch, &committed)
    }

    /// Removes the numbers after `last` from the agreed history.
    fn truncate_history(&mut self, id: ReplicaId, last: Seq) {
        if let Some(ever) = self.highest_executed.get_mut(&id) {
            *ever = last.0.min(*ever);
        }
        if self.replay.executed() <= last.0 {
            return;
        }
        let mut replay = self.replay.begun_anew();
        for (_, digest) in self.decided.range(..=last) {
            replay.execute(*digest, self.batches.get(digest));
        }
        self.replay = replay;
    }
}
