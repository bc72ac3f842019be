//! The steps of the model, and its properties.

use super::rules::Epochs;
use super::state::{
    Batch, EPOCHS, Epoch, Keys, NONE, Reader, Replica, State, members, quorum, weak_quorum,
};
use super::{
    NO_FALSE_REPLY, NO_LOST_WRITE, NO_SECOND_COMMIT, NO_STALE_READ, ONE_CLOSE, ONE_DECISION,
    PROGRESS,
};
use crate::replica_set::{REPLICAS, ReplicaSet};
use crate::voting_keys::{Key, Secrets};
use stateright::{Model, Property};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    Propose { epoch: usize, batch: Batch },
    Commit { replica: usize, batch: usize },
    Execute { replica: usize, batch: usize },
    SignClose { replica: usize },
    Enter { replica: usize, epoch: usize },
    TurnByzantine { replica: usize },
    LoseDisk { replica: usize },
    Repair { replica: usize },
    FetchState { replica: usize },
    SwitchOff { replica: usize },
    BeginRead,
    FollowLink,
}

impl Epochs {
    /// Members of epoch 0 that no change names.
    fn interchangeable(&self) -> ReplicaSet {
        let is_named = |replica: usize| {
            self.changes.iter().any(|change| match *change {
                super::Change::None | super::Change::Add(_) => false,
                super::Change::Replace(old, _) => old == replica,
            })
        };
        ReplicaSet::filter(|replica| replica < self.members && !is_named(replica))
    }

    /// Whether `replica` is a member of an epoch.
    fn is_used(&self, replica: usize) -> bool {
        let joins = |change: &super::Change| match *change {
            super::Change::None => false,
            super::Change::Replace(_, new) | super::Change::Add(new) => new == replica,
        };
        replica < self.members || self.changes.iter().any(joins)
    }

    fn add_proposals(&self, state: &State, steps: &mut Vec<Step>) {
        for epoch in 0..=state.newest_epoch() {
            let at = state.epoch(epoch);
            let places = if state.faults_are_over { 1 } else { self.batches[epoch] };
            let is_present = |replica: usize| {
                let own = &state.replicas[replica];
                (own.byzantine && !state.faults_are_over) || own.epoch as usize == epoch
            };
            let present = members(&at.keys).and(ReplicaSet::filter(is_present));
            if present.len() >= quorum(&at.keys) && at.batches.iter().flatten().count() < places {
                let mut batches = self.possible_batches(state, epoch);
                // The order of two conflicting batches does not matter.
                if let Some(first) = batches.iter().position(|&batch| at.batches[0] == Some(batch))
                {
                    batches.drain(..=first);
                }
                steps.extend(batches.into_iter().map(|batch| Step::Propose { epoch, batch }));
            }
        }
    }

    fn add_steps_of(&self, state: &State, replica: usize, steps: &mut Vec<Step>) {
        let own = &state.replicas[replica];
        let later =
            (0..=state.newest_epoch()).rev().filter(|&epoch| self.may_enter(state, replica, epoch));
        steps.extend(later.map(|epoch| Step::Enter { replica, epoch }));
        if own.lacks_state {
            let can_fetch = self.can_fetch_state(state, own.epoch as usize);
            steps.extend(can_fetch.then_some(Step::FetchState { replica }));
            return;
        }
        if !own.has_disk() || state.epoch(own.epoch as usize).keys[replica].is_none() {
            return;
        }
        let epoch = own.epoch as usize;
        let can_sign = state.can_sign(replica, epoch);
        for batch in 0..2 {
            if state.epoch(epoch).batches[batch].is_some() && own.committed == NONE && can_sign {
                steps.push(Step::Commit { replica, batch });
            }
            if own.executed == NONE && self.is_decided(state, epoch, batch) {
                steps.push(Step::Execute { replica, batch });
            }
        }
        if own.executed != NONE && !own.closed && epoch < self.last_epoch() && can_sign {
            steps.push(Step::SignClose { replica });
        }
    }

    fn add_faults_of(&self, state: &State, replica: usize, steps: &mut Vec<Step>) {
        let own = &state.replicas[replica];
        if state.faults_left > 0 {
            steps.push(Step::TurnByzantine { replica });
            let is_member = state.epoch(state.newest_epoch()).keys[replica].is_some();
            if self.may_lose_disk && (own.has_disk() || is_member) {
                steps.push(Step::LoseDisk { replica });
            }
        }
        if self.progress && own.has_disk() && own.epoch > 0 {
            let epoch = own.epoch as usize;
            let is_removed = state.epoch(epoch).keys[replica].is_none();
            if is_removed && (self.is_open(state, epoch) || !self.rules.serve_until_open) {
                steps.push(Step::SwitchOff { replica });
            }
        }
    }

    /// Whether the reader counts answers from members of its epoch.
    fn counts_answers(&self, state: &State) -> bool {
        state.reader.has_begun && (state.reader.confirmed || !self.rules.confirm_epoch)
    }

    fn safety(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(ONE_DECISION, |model, state| {
                (0..=state.newest_epoch())
                    .all(|epoch| !(0..2).all(|batch| model.is_decided(state, epoch, batch)))
            }),
            Property::<Self>::always(ONE_CLOSE, |model, state| {
                let ending = 0..model.last_epoch().min(state.newest_epoch() + 1);
                ending
                    .into_iter()
                    .all(|epoch| !(0..2).all(|batch| model.is_closed(state, epoch, batch)))
            }),
            Property::<Self>::always(NO_LOST_WRITE, |_, state| {
                let mut later = (0..=state.newest_epoch()).skip(state.acknowledged as usize + 1);
                state.acknowledged == NONE || later.all(|epoch| state.epoch(epoch).written)
            }),
            Property::<Self>::always(NO_SECOND_COMMIT, |_, state| !state.committed_twice),
        ]
    }

    fn safety_of_reads(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(NO_STALE_READ, |model, state| {
                let keys = &state.epoch(state.reader.epoch as usize).keys;
                let matching =
                    state.reader.stale_answers.or(state.reader.false_answers).and(members(keys));
                !(model.counts_answers(state)
                    && state.acknowledged != NONE
                    && matching.len() >= quorum(keys))
            }),
            Property::<Self>::always(NO_FALSE_REPLY, |model, state| {
                let keys = &state.epoch(state.reader.epoch as usize).keys;
                let false_answers = state.reader.false_answers.and(members(keys));
                !(model.counts_answers(state) && false_answers.len() >= weak_quorum(keys))
            }),
        ]
    }

    /// States that must be reached. Otherwise the scenario checks less than it seems to.
    fn coverage(&self) -> Vec<Property<Self>> {
        let mut all = vec![
            Property::<Self>::sometimes("the last epoch opens", |model, state| {
                let last = model.last_epoch();
                let has_entered = |replica: usize| {
                    let own = &state.replicas[replica];
                    own.is_correct() && own.epoch as usize == last
                };
                state.newest_epoch() == last
                    && ReplicaSet::filter(has_entered).len() >= quorum(&state.epoch(last).keys)
            }),
            Property::<Self>::sometimes("all faults happen", |_, state| state.faults_left == 0),
        ];
        if !self.write_in.is_empty() {
            let is_acknowledged = |_: &Self, state: &State| state.acknowledged != NONE;
            all.push(Property::<Self>::sometimes("the write is acknowledged", is_acknowledged));
        }
        all
    }
}

impl Model for Epochs {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let keys: Keys = std::array::from_fn(|replica| (replica < self.members).then_some(Key(0)));
        let replicas = std::array::from_fn(|replica| {
            let is_member = replica < self.members;
            let mut own = Replica {
                byzantine: false,
                switched_off: false,
                epoch: if is_member { 0 } else { NONE },
                secrets: Secrets::FIRST,
                stolen: 0,
                announced: [0; EPOCHS - 1],
                committed: NONE,
                executed: NONE,
                closed: false,
                lacks_state: false,
            };
            if is_member {
                own.announce(0);
            }
            own
        });
        let mut state = State {
            interchangeable: self.interchangeable(),
            epochs: [Some(Epoch::new(keys, false)), None, None],
            replicas,
            faults_left: self.faults,
            acknowledged: NONE,
            reader: Reader::default(),
            committed_twice: false,
            faults_are_over: false,
        };
        self.take_forced_steps(&mut state);
        vec![state]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        self.add_proposals(state, steps);
        let is_correct = |replica: &usize| state.replicas[*replica].is_correct();
        let correct = || (0..REPLICAS).filter(|&replica| self.is_used(replica)).filter(is_correct);
        for replica in correct() {
            self.add_steps_of(state, replica, steps);
        }
        if state.faults_are_over {
            return;
        }
        for replica in correct() {
            self.add_faults_of(state, replica, steps);
        }
        if self.may_repair {
            steps.extend(state.byzantine().iter().map(|replica| Step::Repair { replica }));
        }
        if self.reader && !state.reader.has_begun {
            steps.push(Step::BeginRead);
        }
        if self.reader
            && self.rules.confirm_epoch
            && (state.reader.epoch as usize) < state.newest_epoch()
        {
            steps.push(Step::FollowLink);
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut state = *state;
        match step {
            Step::Propose { epoch, batch } => {
                let at = state.epoch_mut(epoch);
                let free = at.batches.iter().position(Option::is_none)?;
                at.batches[free] = Some(batch);
            }
            Step::Commit { replica, batch } => self.commit(&mut state, replica, batch),
            Step::Execute { replica, batch } => state.replicas[replica].executed = batch as u8,
            Step::SignClose { replica } => self.sign_close(&mut state, replica),
            Step::Enter { replica, epoch } => self.enter(&mut state, replica, epoch),
            Step::TurnByzantine { replica } => self.turn_byzantine(&mut state, replica),
            Step::LoseDisk { replica } => self.lose_disk(&mut state, replica),
            Step::Repair { replica } => self.repair(&mut state, replica),
            Step::FetchState { replica } => state.replicas[replica].lacks_state = false,
            Step::SwitchOff { replica } => {
                let own = &mut state.replicas[replica];
                own.epoch = NONE;
                own.switched_off = true;
            }
            Step::BeginRead => state.reader.has_begun = true,
            Step::FollowLink => {
                state.reader.epoch += 1;
                state.reader.confirmations = ReplicaSet::NONE;
                state.reader.stale_answers = ReplicaSet::NONE;
                state.reader.false_answers = ReplicaSet::NONE;
            }
        }
        self.take_forced_steps(&mut state);
        (state.faults_are_over || self.is_within_bound(&state)).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut all = self.safety();
        all.extend(self.coverage());
        if self.reader {
            all.extend(self.safety_of_reads());
        }
        if self.progress {
            all.push(Property::<Self>::always(PROGRESS, |model, state| {
                model.can_open_next_epochs(state)
            }));
        }
        all
    }
}

/// Describes a step as a line of a schedule.
pub fn describe(step: &Step) -> String {
    match *step {
        Step::Propose { epoch, batch } => {
            let write = if batch.write { " with the write" } else { "" };
            let members = (0..REPLICAS).filter_map(|replica| Some((replica, batch.next[replica]?)));
            let next: Vec<_> = members.map(|(replica, key)| format!("{replica} ({key})")).collect();
            let next = if next.is_empty() {
                String::new()
            } else {
                format!("; next members: {}", next.join(", "))
            };
            format!("a batch is proposed in epoch {epoch}{write}{next}")
        }
        Step::Commit { replica, batch } => format!("replica {replica} commits to batch {batch}"),
        Step::Execute { replica, batch } => format!("replica {replica} executes batch {batch}"),
        Step::SignClose { replica } => format!("replica {replica} signs the closing checkpoint"),
        Step::Enter { replica, epoch } => format!("replica {replica} enters epoch {epoch}"),
        Step::TurnByzantine { replica } => format!("replica {replica} TURNS BYZANTINE"),
        Step::LoseDisk { replica } => format!("replica {replica} LOSES ITS DISK"),
        Step::Repair { replica } => format!("replica {replica} is repaired, with an empty disk"),
        Step::FetchState { replica } => format!("replica {replica} fetches the state"),
        Step::SwitchOff { replica } => format!("removed replica {replica} is switched off"),
        Step::BeginRead => "the read begins".into(),
        Step::FollowLink => "the reader verifies the next epoch".into(),
    }
}
