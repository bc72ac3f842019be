//! The adversary, which plays the network: what it knows, and what it offers the correct replicas.
//!
//! It also holds the key of the faulty replica. `faulty.rs` has what it builds with that key.

use super::cases::Cases;
use super::faulty::Built;
use super::fingerprint::{Id, Table};
use super::items::{Item, Kind, Label};
use super::replica::Input;
use super::scope::{A, Activity, B, Phase, Round, Scope, Stage};
use crate::{EpochContext, Message, VoteKind};
use quorate_core::types::{ReplicaId, Seq, View};

/// The messages that correct replicas have sent, and the certificates and new-views that the
/// faulty replica can build from them. These are the ids of [`Item`]s, in ascending order.
pub(super) type Knowledge = Vec<Id>;

pub(super) struct Adversary {
    pub(super) scope: Scope,
    pub(super) epoch: EpochContext,
    pub(super) faulty: ReplicaId,
    pub(super) items: Table<Item>,
    /// The label of each item, by its id.
    labels: Vec<Label>,
    pub(super) built: Built,
    pub(super) cases: Cases,
}

impl Adversary {
    pub(super) fn new(scope: Scope, faulty: ReplicaId) -> Adversary {
        Adversary {
            scope,
            epoch: scope.epoch(),
            faulty,
            items: Table::new(!scope.merges),
            labels: Vec::new(),
            built: Built::default(),
            cases: Cases::default(),
        }
    }

    /// Takes over another replica instead of the one so far.
    pub(super) fn move_to(&mut self, faulty: ReplicaId) {
        self.faulty = faulty;
        self.built = Built::default();
    }

    pub(super) fn correct_replicas(&self) -> [ReplicaId; 3] {
        let mut correct = self.epoch.committee.replicas().filter(|id| *id != self.faulty);
        [(); 3].map(|()| correct.next().expect("one of four is faulty"))
    }

    pub(super) fn intern(&mut self, item: Item) -> Id {
        if let Item::Message(Message::NewView(signed)) = &item {
            self.cases.count_choices(&signed.body);
        }
        let label = item.label();
        let id = self.items.intern(item);
        self.labels.resize(self.items.len(), label);
        id
    }

    /// Adds the messages of a correct replica. The proposals inside a new-view are the only
    /// signed parts that were never sent by themselves, so we take them out.
    pub(super) fn intern_sent(&mut self, messages: Vec<Message>) -> Vec<Id> {
        let mut ids = Vec::new();
        for message in messages {
            if let Message::NewView(signed) = &message {
                for proposal in signed.proposals() {
                    ids.push(self.intern(Item::Message(Message::PrePrepare(proposal))));
                }
            }
            ids.push(self.intern(Item::Message(message)));
        }
        ids
    }

    pub(super) fn label(&self, id: Id) -> &Label {
        &self.labels[id as usize]
    }

    pub(super) fn select(&self, known: &[Id], is_wanted: &dyn Fn(&Label) -> bool) -> Vec<Id> {
        known.iter().copied().filter(|id| is_wanted(self.label(*id))).collect()
    }

    pub(super) fn is_primary_of(&self, view: View) -> bool {
        self.epoch.committee.primary(view) == self.faulty
    }
}

/// # What the adversary offers
impl Adversary {
    /// The inputs that each correct replica may take in a round, in any order and number.
    pub(super) fn offers(&mut self, round: &Round, known: &[Id]) -> Vec<Input> {
        let mut inputs = Vec::new();
        for phase in round {
            self.add_offers_of(*phase, known, &mut inputs);
        }
        self.add_standing_offers(round[round.len() - 1].view, known, &mut inputs);
        inputs
    }

    fn add_offers_of(&mut self, phase: Phase, known: &[Id], inputs: &mut Vec<Input>) {
        let view = phase.view;
        match phase.activity {
            Activity::Lead => {
                if self.scope.arrive_singly(VoteKind::ViewChange) {
                    let view_changes = self.view_changes(view, known);
                    inputs.extend(view_changes.into_iter().map(Input::Receive));
                }
                if !self.is_primary_of(view) {
                    inputs.extend(self.quorums(view, known).into_iter().map(Input::Lead));
                }
            }
            Activity::Enter => {
                let is_new_view = |item: &Label| item.is(VoteKind::NewView) && item.view == view;
                inputs.extend(self.select(known, &is_new_view).into_iter().map(Input::Receive));
            }
            Activity::Number(seq, Stage::Propose) => {
                inputs.extend([A, B].map(|batch| Input::Propose(view, seq, batch)));
            }
            Activity::Number(seq, Stage::Attest) => inputs.push(Input::Attest(seq)),
            Activity::Number(seq, stage) => {
                let votes = self.votes_for(view, seq, stage, known);
                inputs.extend(votes.into_iter().map(Input::Receive));
            }
            Activity::Leave => inputs.push(Input::AskForView(view.next())),
        }
    }

    /// The votes that arrive in a stage.
    fn votes_for(&mut self, view: View, seq: Seq, stage: Stage, known: &[Id]) -> Vec<Id> {
        let kind = match stage {
            Stage::Prepare => VoteKind::PrePrepare,
            Stage::Commit => VoteKind::Prepare,
            Stage::Decide => VoteKind::Commit,
            _ => VoteKind::Checkpoint,
        };
        let view = if kind == VoteKind::Checkpoint { View::FIRST } else { view };
        let is_here = |item: &Label| item.view == view && item.seq == seq;
        if kind == VoteKind::PrePrepare || self.scope.arrive_singly(kind) {
            let votes = self.select(known, &|item| item.is(kind) && is_here(item));
            return union(&votes, &self.own_votes(kind, view, seq, &votes));
        }

        // Prepares arrive as a whole quorum. The other two certificates are standing offers.
        let is_prepared = |item: &Label| item.kind == Kind::Prepared && is_here(item);
        if kind == VoteKind::Prepare { self.select(known, &is_prepared) } else { Vec::new() }
    }

    /// Adds the inputs that belong to no phase, because they can happen at any moment.
    fn add_standing_offers(&self, view: View, known: &[Id], inputs: &mut Vec<Input>) {
        let scope = &self.scope;
        let certificates = |kind| self.select(known, &|item| item.kind == kind).into_iter();
        if scope.timing && view < scope.last_view() {
            inputs.push(Input::AskForView(view.next()));
        }
        if scope.decisions {
            inputs.extend(certificates(Kind::Committed).map(Input::LearnDecision));
        }
        if scope.skipped_votes {
            inputs.extend([Input::SkipVotes, Input::HearOfSlowPeer]);
        }
        if scope.checkpoints > 0 {
            inputs.extend(certificates(Kind::Stable).map(Input::Stabilize));
        }
        if scope.missing_batches {
            inputs.extend([A, B].map(Input::FetchBatch));
        }
        if scope.restarts > 0 {
            inputs.extend([Input::Wait, Input::StopAndRestart, Input::ConfirmReservation]);
        }
        if scope.restarts > 0 || scope.epoch_length.is_some() {
            inputs.push(Input::BeginVoting);
        }
        if scope.compactions {
            inputs.push(Input::Compact);
        }
    }
}

/// # What the adversary learns
impl Adversary {
    /// Returns the knowledge after a round in which the correct replicas have sent these messages,
    /// and checks that it allows no fork. Returns `None` if the symmetry leaves this knowledge out.
    pub(super) fn learn(&mut self, round: &Round, known: &[Id], sent: &[Id]) -> Option<Knowledge> {
        let done = round[round.len() - 1];

        let sent = self.select(sent, &|vote| !self.is_too_late(vote, done));
        let mut known = union(known, &sent);
        let mut numbers = Vec::from_iter(sent.iter().map(|id| self.label(*id).seq));
        numbers.sort_unstable();
        numbers.dedup();
        for seq in numbers.into_iter().filter(|seq| *seq != Seq::GENESIS) {
            let is_vote = |item: &Label| matches!(item.kind, Kind::Vote(_)) && item.seq == seq;
            known = union(&known, &self.certificates(self.select(&known, &is_vote)));
        }
        for phase in round {
            if phase.activity == Activity::Lead && self.is_primary_of(phase.view) {
                known = union(&known, &self.new_views(phase.view, &known));
            }
        }
        self.require_agreement(&known);

        if self.scope.symmetry && known.iter().any(|id| is_mirror_image(self.label(*id))) {
            return None;
        }
        if self.scope.forgets() {
            known = self.select(&known, &|item| self.is_still_needed(item, done, &known));
        }
        Some(known)
    }

    /// We count a batch as decided as soon as the faulty replica could complete its commit
    /// certificate, whether or not any correct replica ever sees that certificate.
    fn require_agreement(&self, known: &[Id]) {
        let is_final = |item: &Label| matches!(item.kind, Kind::Committed | Kind::Stable);
        for id in self.select(known, &is_final) {
            let settled = self.label(id);
            for (other_id, other) in known.iter().map(|id| (*id, self.label(*id))) {
                let is_rival = other.kind == settled.kind && other.seq == settled.seq;
                let is_fork = is_rival && other.digest != settled.digest;
                assert!(!is_fork, "a fork: {}, and {}", self.items[id], self.items[other_id]);

                if let Item::Message(Message::NewView(new_view)) = &self.items[other_id]
                    && settled.kind == Kind::Committed
                    && settled.view < other.view
                {
                    let mut chosen = new_view.body.pre_prepares.iter().map(|signed| signed.body);
                    let is_kept = chosen
                        .any(|one| one.seq == settled.seq && one.digest == settled.digest)
                        || new_view.stable().is_some_and(|proof| proof.seq() >= settled.seq);
                    assert!(is_kept, "{} drops {}", self.items[other_id], self.items[id]);
                }
            }
        }
    }

    /// Whether a vote has left after its phase, for example because its author has only now begun
    /// to vote. If we forget, we no longer know which other votes were cast, so this one must count
    /// as lost. Another schedule has the same vote on time.
    fn is_too_late(&self, vote: &Label, done: Phase) -> bool {
        let stage = match vote.kind {
            Kind::Vote(VoteKind::Prepare) => Stage::Prepare,
            Kind::Vote(VoteKind::Commit) => Stage::Commit,
            _ => return false,
        };
        let own_phase = Phase { view: vote.view, activity: Activity::Number(vote.seq, stage) };
        self.scope.forgets() && own_phase < done
    }

    /// Whether an item can still matter once the phase `done` is over.
    fn is_still_needed(&self, item: &Label, done: Phase, known: &[Id]) -> bool {
        let is_ahead = |view, activity| done < Phase { view, activity };
        let is_before = |stage| is_ahead(item.view, Activity::Number(item.seq, stage));
        let has_view_change_ahead = is_ahead(self.scope.last_view(), Activity::Lead);

        // Once votes are cast, their certificates stand in for them, unless they arrive singly.
        let are_single = |kind| self.scope.arrive_singly(kind);
        match item.kind {
            Kind::Vote(VoteKind::PrePrepare | VoteKind::Prepare) => {
                is_before(if are_single(VoteKind::Prepare) {
                    Stage::Commit
                } else {
                    Stage::Prepare
                })
            }
            // A replica's latest commit tells apart the states in which it has the certificate
            // from those in which it has not. Without it, we would combine a decision with three
            // replicas that know nothing of it.
            Kind::Vote(VoteKind::Commit) => {
                let is_replaced = known.iter().map(|id| self.label(*id)).any(|other| {
                    let is_same_place = other.kind == item.kind && other.seq == item.seq;
                    is_same_place && other.by == item.by && other.view > item.view
                });
                (are_single(VoteKind::Commit) && is_before(Stage::Decide))
                    || (has_view_change_ahead && !is_replaced)
            }
            Kind::Vote(VoteKind::Checkpoint) => {
                are_single(VoteKind::Checkpoint)
                    && done.activity == Activity::Number(item.seq, Stage::Attest)
            }
            Kind::Vote(VoteKind::ViewChange) if self.scope.forgeries => has_view_change_ahead,
            Kind::Vote(VoteKind::ViewChange) => is_ahead(item.view, Activity::Lead),
            Kind::Vote(VoteKind::NewView) => is_ahead(item.view, Activity::Enter),
            Kind::Prepared => has_view_change_ahead || is_before(Stage::Commit),
            Kind::Committed | Kind::Stable => true,
        }
    }
}

/// Whether this is a prepared certificate of view 0 for the batch that the symmetry leaves out.
/// That batch alternates with the numbers, so that an older rival can have the lower digest as well
/// as the higher one.
fn is_mirror_image(item: &Label) -> bool {
    let left_out = if item.seq.0.is_multiple_of(2) { A } else { B };
    item.kind == Kind::Prepared && item.view == View::FIRST && item.digest == left_out
}

/// The ids of both lists, in ascending order.
pub(super) fn union(one: &[Id], other: &[Id]) -> Vec<Id> {
    let mut all = [one, other].concat();
    all.sort();
    all.dedup();
    all
}
