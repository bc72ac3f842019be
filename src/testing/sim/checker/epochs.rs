//! Checks epochs (EP-1 to EP-7), and the start of a replica in each of them (ST-4, ST-5).

use super::disk::OnDisk;
use super::ledger::{self, Vote, VoteKind};
use super::members::{id_of, quorum};
use super::{Checker, Invariant};
use quorate_core::crypto::{PublicKey, SigningDomain};
use quorate_core::types::{Epoch, ReplicaId, Seq};
use quorate_message::{ActiveEpoch, Configuration, PeerMessage, SignedVote, VerifiedStartAnswer};
use quorate_replica::Replica;
use std::collections::{BTreeMap, BTreeSet};

/// An epoch as replicas know it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct EpochFacts {
    /// The id for which votes are signed.
    pub(super) id: SigningDomain,
    /// The members and parameters.
    pub(super) configuration: Configuration,
}

#[derive(Default)]
pub(super) struct Epochs {
    pub(super) known: BTreeMap<Epoch, EpochFacts>,
    /// Current epoch of each replica.
    present: BTreeMap<ReplicaId, Epoch>,
    /// Latest epoch in which each replica sent a vote.
    voted_in: BTreeMap<ReplicaId, Epoch>,
}

impl Checker {
    /// Returns the current epoch of a replica.
    pub(super) fn epoch_of(&self, id: ReplicaId) -> Epoch {
        self.epochs.present.get(&id).copied().unwrap_or_default()
    }

    /// Returns the configuration of an epoch that a correct replica has begun.
    ///
    /// For other epochs, returns that of the latest known epoch before.
    pub(super) fn configuration(&self, epoch: Epoch) -> &Configuration {
        let known = self.epochs.known.range(..=epoch).next_back();
        &known.expect("epoch 0 is always known").1.configuration
    }

    /// Returns the checkpoint with which an epoch begins.
    pub(super) fn start_of(&self, epoch: Epoch) -> u64 {
        self.configuration(epoch).start.0
    }

    pub(super) fn window(&self, epoch: Epoch) -> u64 {
        self.configuration(epoch).parameters.window
    }

    pub(super) fn is_member(&self, epoch: Epoch, id: ReplicaId) -> bool {
        self.configuration(epoch).members.iter().any(|member| member.id == id)
    }

    pub(super) fn quorum(&self, epoch: Epoch) -> usize {
        quorum(self.configuration(epoch).members.len())
    }

    /// Returns the primary of a view (EP-1).
    pub(super) fn primary(&self, epoch: Epoch, view: u64) -> ReplicaId {
        let configuration = self.configuration(epoch);
        let members = &configuration.members;
        let first = members
            .iter()
            .position(|member| member.id == configuration.primary)
            .expect("the first primary is a member") as u64;
        let index = (first + view % members.len() as u64) % members.len() as u64;
        members[usize::try_from(index).unwrap_or(0)].id
    }

    pub(super) fn voting_key(&self, epoch: Epoch, id: ReplicaId) -> Option<PublicKey> {
        let members = &self.epochs.known.get(&epoch)?.configuration.members;
        members.iter().find(|member| member.id == id).map(|member| member.key)
    }

    /// Records that a replica began an epoch. It forgets everything about the one before.
    pub(super) fn record_epoch(&mut self, id: ReplicaId, replica: &Replica) {
        let epoch = replica.epoch();
        let number = epoch.number();
        let before = self.epoch_of(id);
        if number <= before {
            let problem = format!("{id:?} began {number:?} after {before:?}");
            self.fail(Invariant::Monotony, problem);
        }
        self.check_waiting_requests(id, replica);
        self.inspections.observations.remove(&id);
        self.inspections.start_answers.remove(&id);
        self.durability.shown_evidence.remove(&id);
        self.durability.recorded_views.remove(&id);
        self.durability.reserved.remove(&id);
        self.durability.promises.entry(id).or_default().inherited = None;
        self.primaries.forget(id);
        self.enter_epoch(id, epoch);
    }

    /// Checks that a replica keeps its waiting requests in a new epoch (EP-7).
    fn check_waiting_requests(&mut self, id: ReplicaId, replica: &Replica) {
        let Some(before) = self.inspections.observations.get(&id) else { return };
        // The announcements and reports of the replicas become invalid: up to four of each.
        let kept = replica.memory_usage().waiting + 4 * self.roster.identities.len();
        if before.executed == replica.executed().0 && kept < before.held.waiting {
            self.fail(Invariant::Progress, format!("{id:?} dropped requests in a new epoch"));
        }
    }

    /// Records the epoch of a replica that began it or was started in it.
    pub(super) fn enter_epoch(&mut self, id: ReplicaId, epoch: &ActiveEpoch) {
        self.epochs.present.insert(id, epoch.number());
        let facts = EpochFacts { id: epoch.id(), configuration: Configuration::clone(epoch) };
        self.check_epoch(id, epoch.number(), facts);
    }

    /// Records an epoch that a correct replica is about to begin.
    pub(super) fn learn_epoch(&mut self, epoch: &ActiveEpoch) {
        self.epochs.known.entry(epoch.number()).or_insert_with(|| EpochFacts {
            id: epoch.id(),
            configuration: Configuration::clone(epoch),
        });
    }

    /// Checks that all replicas agree on an epoch, and that it follows from the history.
    pub(super) fn check_epoch(&mut self, id: ReplicaId, number: Epoch, facts: EpochFacts) {
        let known = self.epochs.known.entry(number).or_insert_with(|| facts.clone());
        if *known != facts {
            let problem = format!("{id:?} began {number:?} as {facts:?}, others as {known:?}");
            self.fail(Invariant::Agreement, problem);
        }
        if self.replay.executed() < facts.configuration.start.0 {
            return;
        }
        let expected = self.replay.epoch(number);
        if expected != Some(&facts.configuration) || facts.id != id_of(&facts.configuration) {
            let problem = format!("{id:?} began {number:?} as {facts:?}, expected {expected:?}");
            self.fail(Invariant::Validity, problem);
        }
    }

    /// Records the epoch of a sent vote. A crash may undo a vote that still waits for its sync.
    pub(super) fn record_epoch_of_sent(&mut self, vote: &Vote) {
        let latest = self.epochs.voted_in.entry(vote.by).or_default();
        *latest = vote.epoch.max(*latest);
    }

    /// Checks that a replica started in the latest epoch in which it has voted.
    pub(super) fn check_restored_epoch(&mut self, id: ReplicaId) {
        let epoch = self.epoch_of(id);
        let voted = self.epochs.voted_in.get(&id).copied();
        if voted > Some(epoch) && !self.roster.exempted.contains_key(&id) {
            let problem = format!("{id:?} started in {epoch:?}, but it has voted in {voted:?}");
            self.fail(Invariant::Durability, problem);
        }
    }

    /// Checks that a vote belongs to the current epoch of its replica, and to a number of that
    /// epoch.
    pub(super) fn check_epoch_of_vote(&mut self, vote: &Vote, present: Epoch) {
        let start = self.start_of(vote.epoch);
        // The members sign the first checkpoint again (EP-7).
        let first = if vote.kind == VoteKind::Checkpoint { start } else { start + 1 };
        let end = self.replay.end_of(vote.epoch).unwrap_or(u64::MAX);
        let is_within = vote.seq == 0 || (first..=end).contains(&vote.seq);
        if vote.epoch < present || !is_within {
            let problem =
                format!("{vote:?} was signed in {present:?}; its epoch has s{start} to s{end}");
            self.fail(Invariant::Honesty, problem);
        }
    }

    /// Checks that a removed replica stops only after a quorum has signed a checkpoint (EP-13).
    pub fn check_removal(&mut self, id: ReplicaId) {
        let epoch = self.epoch_of(id);
        let is_enough = |signers: &BTreeSet<_>| self.may_be_quorum(epoch, signers);
        let stable = self.ledger.highest_stable(epoch, is_enough);
        if self.roster.honest.contains(&id) && stable < self.start_of(epoch) {
            let problem = format!("{id:?} stopped before a quorum had the state of {epoch:?}");
            self.fail(Invariant::Certificates, problem);
        }
    }

    /// Records that a peer answered a starting replica.
    pub fn record_start_answer(&mut self, id: ReplicaId, by: ReplicaId) {
        self.inspections.start_answers.entry(id).or_default().insert(by);
    }

    /// Checks that a replica votes only after a quorum of answers, its own included (ST-4).
    pub(super) fn check_start_answers(&mut self, id: ReplicaId) {
        let mut answers = self.inspections.start_answers.get(&id).cloned().unwrap_or_default();
        answers.insert(id);
        let epoch = self.epoch_of(id);
        answers.retain(|by| self.is_member(epoch, *by));
        if answers.len() < self.quorum(epoch) {
            self.fail(
                Invariant::Certificates,
                format!("{id:?} voted after answers of only {answers:?}"),
            );
        }
    }

    /// Checks that the members sign the first checkpoint of an epoch again (EP-7).
    pub(super) fn check_first_checkpoint(&mut self, id: ReplicaId) {
        let epoch = self.epoch_of(id);
        if self.ledger.highest_stable(epoch, |signers| !signers.is_empty()) < self.start_of(epoch) {
            let problem = format!("{id:?} votes in {epoch:?}, whose start nobody has signed");
            self.fail(Invariant::Certificates, problem);
        }
    }

    /// Checks that a start would execute a bounded number of batches to reach the stable state
    /// (CP-7).
    pub fn check_replay_is_bounded(
        &mut self,
        id: ReplicaId,
        replica: &Replica,
        on_disk: &OnDisk<'_>,
    ) {
        const MIN_BATCH_BYTES: u64 = 4 << 10;
        let stable = replica.stable();
        let Some((saved, _)) = on_disk.states.range(..=stable).next_back() else { return };
        let batches = on_disk.decided.range(saved.next()..).take_while(|(seq, _)| **seq <= stable);

        // The checkpoints within the window may have been durable before the limit was reached.
        // Saving the last state of an epoch ends the wait, too, and frees the window up to there.
        let has_later_state = on_disk.states.range(stable.next()..).next().is_some();
        let windows = 1 + u64::from(has_later_state);
        let limit = 2 * self.primaries.settings.replay_bytes / MIN_BATCH_BYTES
            + windows * replica.epoch().parameters.window;
        if on_disk.reproduces(stable) {
            self.check_bound(
                id,
                "batches that a start must replay",
                batches.count(),
                limit as usize,
            );
        }
    }

    /// Checks that a replica has a stable state on disk when it begins to vote (ST-4).
    pub fn check_stable_state(&mut self, id: ReplicaId, stable: Seq, on_disk: &OnDisk<'_>) {
        let is_saved = stable == Seq::GENESIS
            || on_disk.lost_state
            || on_disk.reproduces(stable)
            || on_disk.states.range(stable..).next().is_some();
        if self.roster.honest.contains(&id) && !is_saved {
            let problem = format!("{id:?} votes, but its disk lacks the state at {stable:?}");
            self.fail(Invariant::Durability, problem);
        }
    }

    /// Finds a vote of a starting replica that a peer has and the replica's disk lacks (ST-5).
    /// Ignores byzantine replicas, and the answers of replicas that are not members.
    pub fn vote_missing_on_disk(
        &self,
        id: ReplicaId,
        from: ReplicaId,
        answer: &VerifiedStartAnswer,
        on_disk: &OnDisk<'_>,
    ) -> Option<Vote> {
        let epoch = self.epoch_of(id);
        if !self.is_member(epoch, from) {
            return None;
        }
        // A new-view also holds pre-prepares. A replica that left the view needs none of them.
        let held = answer.held.iter().filter(|held| !matches!(***held, SignedVote::NewView(_)));
        let mut own = held
            .flat_map(|held| ledger::votes_in(epoch, &message_of(held)))
            .filter(|vote| vote.by == id && self.roster.honest.contains(&id));
        own.find(|vote| !on_disk.knows_of(vote))
    }

    /// Reports that a replica continues although a peer showed it a vote that its disk lost.
    pub fn fail_ignored_rollback(&mut self, id: ReplicaId, vote: &Vote) {
        let problem = format!("{id:?} continues although a peer showed it a lost vote: {vote:?}");
        self.fail(Invariant::Honesty, problem);
    }
}

fn message_of(held: &SignedVote) -> PeerMessage {
    match held {
        SignedVote::PrePrepare(signed) => PeerMessage::Propose(signed.clone(), None),
        SignedVote::Prepare(signed) => PeerMessage::Prepare(signed.clone()),
        SignedVote::Commit(signed) => PeerMessage::Commit(signed.clone()),
        SignedVote::Checkpoint(signed) => PeerMessage::Checkpoint(signed.clone()),
        SignedVote::ViewChange(signed) => PeerMessage::ViewChange(signed.clone()),
        SignedVote::NewView(signed) => PeerMessage::NewView(signed.clone()),
    }
}
