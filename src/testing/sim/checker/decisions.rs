//! Checks that one batch is decided for each number.
//!
//! A replica counts its own commit before that is on disk, but sends nothing that depends on it. If
//! it crashes then, and no other replica knows the decision, the number counts as undecided again.

use super::disk::OnDisk;
use super::ledger::{Vote, VoteContent, VoteKind};
use super::members::max_faulty;
use super::{Checker, Invariant};
use quorate_core::types::{Digest, Epoch, ReplicaId, Seq};
use std::collections::{BTreeMap, BTreeSet};

/// Replicas that know a decision, with the epoch and view of the commits they counted.
pub(super) type Deciders = BTreeMap<ReplicaId, (Epoch, u64)>;

/// What was decided and executed, and by whom.
#[derive(Default)]
pub(super) struct Decisions {
    pub(super) digests: BTreeMap<Seq, Digest>,
    /// Numbers whose decision no crash can undo.
    pub(super) final_decisions: BTreeSet<Seq>,
    /// Replicas that know a decision which a crash may still undo.
    pub(super) deciders: BTreeMap<Seq, Deciders>,
    /// Digest of the state at each number.
    pub(super) states: BTreeMap<Seq, Digest>,
    pub(super) executed: BTreeMap<ReplicaId, Seq>,
    /// Highest number that each replica ever executed, also before a data loss.
    pub(super) highest_executed: BTreeMap<ReplicaId, u64>,
}

impl Checker {
    /// Checks a decision against those of other replicas.
    pub(super) fn record_decision(&mut self, id: ReplicaId, seq: Seq, digest: Digest) {
        let before = *self.decisions.digests.entry(seq).or_insert(digest);
        if before != digest {
            let problem =
                format!("{id:?} decided {digest:?} for {seq:?}, other replicas decided {before:?}");
            self.fail(Invariant::Agreement, problem);
        }
    }

    /// Whether another batch was decided than the one in this commit.
    pub(super) fn is_overruled(&self, (.., seq, digest): &VoteContent) -> bool {
        self.decisions.digests.get(&Seq(*seq)).is_some_and(|decided| decided != digest)
    }

    /// Checks that a replica which still votes in a view cannot complete a quorum against a
    /// decision.
    ///
    /// Any `f` replicas may turn faulty later and add their commits. So this check finds a possible
    /// fork, also if the schedule lacks the last steps.
    pub(super) fn check_second_quorum(&mut self, id: ReplicaId, view: u64, executed: u64) {
        let is_correct = |id: &ReplicaId| {
            !self.roster.faulty.contains(id) && !self.roster.exempted.contains_key(id)
        };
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
        if self.roster.honest.contains(&id) && !self.decisions.final_decisions.contains(&seq) {
            let view = (self.epoch_of(id), view);
            self.decisions.deciders.entry(seq).or_default().insert(id, view);
        }
    }

    /// Undoes decisions that only a crashed replica knew, unless its disk and other replicas
    /// support them.
    pub fn record_crash(&mut self, id: ReplicaId, on_disk: &OnDisk<'_>) {
        let found: Vec<(Seq, (Epoch, u64))> = self
            .decisions
            .deciders
            .iter()
            .filter_map(|(seq, deciders)| deciders.get(&id).map(|view| (*seq, *view)))
            .collect();
        let mut undone = None;
        for (seq, view) in found {
            if self.is_decision_durable(id, view, seq, on_disk) {
                self.decisions.deciders.remove(&seq);
                self.decisions.final_decisions.insert(seq);
                continue;
            }
            let others = self.decisions.deciders.get_mut(&seq).expect("this number was just found");
            others.remove(&id);
            if others.is_empty() {
                self.decisions.deciders.remove(&seq);
                self.decisions.digests.remove(&seq);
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
        let Some(digest) = self.decisions.digests.get(&seq).copied() else { return false };
        let by = id;
        let own = Vote { by, epoch, kind: VoteKind::Commit, view, seq: seq.0, digest };
        let mut committed = self.ledger.senders(&own.content());
        // Votes of replicas that lost data are not recorded as sent.
        let said = self.ledger.signers(&own.content());
        committed
            .extend(said.into_iter().filter(|signer| self.roster.exempted.contains_key(signer)));
        if on_disk.check_durable(&own, false).is_ok() {
            committed.insert(id);
        }
        self.may_be_quorum(epoch, &committed)
    }

    /// Removes the numbers after `last` from the agreed history.
    fn truncate_history(&mut self, id: ReplicaId, last: Seq) {
        if let Some(ever) = self.decisions.highest_executed.get_mut(&id) {
            *ever = last.0.min(*ever);
        }
        if self.replay.executed() <= last.0 {
            return;
        }
        let mut replay = self.replay.begun_anew();
        for (_, digest) in self.decisions.digests.range(..=last) {
            replay.execute(*digest, self.contents.batches.get(digest));
        }
        self.replay = replay;
    }

    pub(super) fn check_execution(&mut self, id: ReplicaId, seq: Seq, digest: Digest) {
        let before = self.decisions.executed.insert(id, seq).unwrap_or_default();
        if seq.0 != before.0 + 1 {
            let problem = format!("{id:?} executed {seq:?} after {before:?}");
            self.fail(Invariant::Monotony, problem);
        }
        self.record_executed(id, seq.0);
        self.check_batch(id, self.epoch_of(id), digest);
        while self.replay.executed() < seq.0 {
            let next = Seq(self.replay.executed() + 1);
            let Some(digest) = self.decisions.digests.get(&next).copied() else { return };
            let batch = self.contents.batches.get(&digest);
            self.replay.execute(digest, batch);
        }
    }

    pub(super) fn record_executed(&mut self, id: ReplicaId, seq: u64) {
        let ever = self.decisions.highest_executed.entry(id).or_default();
        *ever = seq.max(*ever);
    }

    /// Checks that all replicas have the same state at a number.
    pub(super) fn check_state(&mut self, id: ReplicaId, seq: Seq, digest: Digest) {
        let before = *self.decisions.states.entry(seq).or_insert(digest);
        if before != digest {
            let problem =
                format!("{id:?} has state {digest:?} at {seq:?}, other replicas have {before:?}");
            self.fail(Invariant::Agreement, problem);
        }
    }
}
