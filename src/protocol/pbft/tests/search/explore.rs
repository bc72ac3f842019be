//! The search itself. It handles only ids, and runs the real code once for each pair of a
//! replica's state and an input.

use super::adversary::{Adversary, Knowledge, union};
use super::fingerprint::{Id, Map, Table};
use super::panics::catch;
use super::replica::{Ending, Input, Replica, Setting};
use super::scope::{Activity, Order, Round, Scope};
use quorate_core::types::{ReplicaId, View};
use std::collections::BTreeMap;
use std::rc::Rc;

/// Everything that can be true after a round: each possible knowledge of the adversary, and with it
/// the list of states in which each of the three correct replicas may be.
pub(super) type Layer = BTreeMap<Knowledge, [Id; 3]>;

pub(super) struct Search {
    pub(super) adversary: Adversary,
    /// The rounds so far. `rounds[i]` leads from `layers[i]` to `layers[i + 1]`.
    pub(super) rounds: Vec<Round>,
    pub(super) layers: Vec<Layer>,
    pub(super) replicas: Table<Replica>,
    pub(super) inputs: Table<Input>,
    /// Lists of states, of inputs or of items. Each is in ascending order.
    pub(super) lists: Table<Vec<Id>>,
    /// What follows from a state and an input.
    steps: Map<(Id, Id), Rc<[Successor]>>,
    /// What follows from a list of states and a list of inputs, if they must end in a view.
    outcomes: Map<(Id, Id, View), Rc<[Outcome]>>,
    unions: Map<(Id, Id), Id>,
}

#[derive(Clone, Copy)]
pub(super) struct Step {
    pub(super) input: Id,
    pub(super) ending: Ending,
}

struct Successor {
    ending: Ending,
    replica: Id,
    /// A list of items.
    sent: Id,
}

/// One list of messages that a replica can send in a round, and the list of states in which it may
/// be afterwards.
#[derive(Clone, Copy)]
pub(super) struct Outcome {
    pub(super) sent: Id,
    pub(super) states: Id,
}

/// A state that a replica can reach within a round.
pub(super) struct Visit {
    pub(super) replica: Id,
    /// The list of all that it has sent in this round.
    pub(super) sent: Id,
    /// The position of the previous visit, and the step from there.
    previous: Option<(usize, Step)>,
}

/// Why a round has failed, with an assertion or a panic.
pub(super) enum Cause {
    /// Taking these steps from this state, a correct replica breaks a rule.
    Steps { position: usize, start: Id, steps: Vec<Step> },
    /// The adversary gets too far with the lists of messages that the three replicas have sent.
    Messages([Id; 3]),
}

impl Search {
    pub(super) fn new(scope: Scope) -> Search {
        Search {
            adversary: Adversary::new(scope, ReplicaId(0)),
            rounds: Vec::new(),
            layers: Vec::new(),
            replicas: Table::new(!scope.merges),
            inputs: Table::new(true),
            lists: Table::new(true),
            steps: Map::default(),
            outcomes: Map::default(),
            unions: Map::default(),
        }
    }

    /// Searches the scope with this faulty replica. A correct replica does not know which one that
    /// is, so the steps that we remember from earlier runs remain valid.
    pub(super) fn run(&mut self, faulty: ReplicaId) -> Result<(), Cause> {
        let scope = self.adversary.scope;
        self.adversary.move_to(faulty);
        let first_states = self.adversary.correct_replicas().map(|id| {
            let replica = self.replicas.intern(Replica::new(id, &scope));
            self.lists.intern(vec![replica])
        });
        self.layers = vec![Layer::from([(Knowledge::new(), first_states)])];
        self.rounds.clear();
        for round in scope.rounds() {
            self.play(&round)?;
            while scope.order == Order::Any && !self.is_at_fixpoint() {
                self.play(&round)?;
            }
        }
        Ok(())
    }

    fn is_at_fixpoint(&self) -> bool {
        matches!(&self.layers[..], [.., before, after] if before == after)
    }

    /// Computes the next layer.
    fn play(&mut self, round: &Round) -> Result<(), Cause> {
        self.rounds.push(round.clone());
        let mut next = Layer::new();
        for (known, states) in self.layers[self.layers.len() - 1].clone() {
            for (known, outcomes) in self.successors(round, &known, states)? {
                let states = outcomes.map(|outcome| outcome.states);
                let merged = next.entry(known).or_insert(states);
                *merged = [0, 1, 2].map(|position| self.unite(merged[position], states[position]));
            }
        }
        self.layers.push(next);
        Ok(())
    }

    /// Plays a round from one knowledge. Within a round, no replica hears of the others, so we
    /// explore each by itself, and then combine the messages that they can send.
    pub(super) fn successors(
        &mut self,
        round: &Round,
        known: &[Id],
        states: [Id; 3],
    ) -> Result<Vec<(Knowledge, [Outcome; 3])>, Cause> {
        let offers = self.offers(round, known)?;
        let first = self.outcomes(round, 0, states[0], offers)?;
        let second = self.outcomes(round, 1, states[1], offers)?;
        let third = self.outcomes(round, 2, states[2], offers)?;

        let mut successors = Vec::new();
        for (first, second) in first.iter().flat_map(|one| second.iter().map(move |two| (one, two)))
        {
            for third in third.iter() {
                let outcomes = [*first, *second, *third];
                let lists = outcomes.map(|outcome| outcome.sent);
                let sent = lists.map(|list| &self.lists[list][..]).concat();
                let learned = catch(|| self.adversary.learn(round, known, &sent));
                let learned = learned.ok_or(Cause::Messages(lists))?;
                successors.extend(learned.map(|known| (known, outcomes)));
            }
        }
        Ok(successors)
    }

    /// The list of inputs that are on offer.
    pub(super) fn offers(&mut self, round: &Round, known: &[Id]) -> Result<Id, Cause> {
        let Some(inputs) = catch(|| self.adversary.offers(round, known)) else {
            return Err(Cause::Messages([self.lists.intern(Vec::new()); 3]));
        };
        let inputs = Vec::from_iter(inputs.into_iter().map(|input| self.inputs.intern(input)));
        Ok(self.lists.intern(union(&inputs, &[])))
    }

    /// Groups the states that a replica can reach by the messages that it sends on the way.
    fn outcomes(
        &mut self,
        round: &Round,
        position: usize,
        states: Id,
        offers: Id,
    ) -> Result<Rc<[Outcome]>, Cause> {
        // Unless the scope is about timing, every replica leaves its view at the end. A view-change
        // that is never sent differs from a lost one only in where it leaves its author.
        let phase = round[round.len() - 1];
        let must_leave = phase.activity == Activity::Leave && !self.adversary.scope.timing;
        let lowest_view = if must_leave { phase.view.next() } else { View::FIRST };

        let key = (states, offers, lowest_view);
        if let Some(outcomes) = self.outcomes.get(&key) {
            return Ok(Rc::clone(outcomes));
        }
        let visits = self.explore(&self.lists[states].clone(), offers);
        let visits = visits.map_err(|(start, steps)| Cause::Steps { position, start, steps })?;

        let mut groups: BTreeMap<Id, Vec<Id>> = BTreeMap::new();
        for visit in visits {
            if self.replicas[visit.replica].agreement.view() >= lowest_view {
                groups.entry(visit.sent).or_default().push(visit.replica);
            }
        }
        let outcomes = Rc::from_iter(groups.into_iter().map(|(sent, states)| Outcome {
            sent,
            states: self.lists.intern(union(&states, &[])),
        }));
        self.outcomes.insert(key, Rc::clone(&outcomes));
        Ok(outcomes)
    }

    /// Visits all states to which any sequence of the offers leads, including the empty sequence.
    /// After a failure, returns the state and the steps that lead to it.
    pub(super) fn explore(
        &mut self,
        starts: &[Id],
        offers: Id,
    ) -> Result<Vec<Visit>, (Id, Vec<Step>)> {
        let nothing = self.lists.intern(Vec::new());
        let start = |replica: &Id| Visit { replica: *replica, sent: nothing, previous: None };
        let mut visits = Vec::from_iter(starts.iter().map(start));
        let mut seen: Map<(Id, Id), ()> = starts.iter().map(|id| ((*id, nothing), ())).collect();
        let offers = self.lists[offers].clone();

        let mut position = 0;
        while let Some(&Visit { replica, sent, .. }) = visits.get(position) {
            for &input in &offers {
                let successors = self.step(replica, input).map_err(|ending| {
                    let (start, mut steps) = path_to(&visits, position);
                    steps.push(Step { input, ending });
                    (start, steps)
                })?;
                for successor in successors.iter() {
                    let sent = self.unite(sent, successor.sent);
                    if seen.insert((successor.replica, sent), ()).is_none() {
                        let previous = Some((position, Step { input, ending: successor.ending }));
                        visits.push(Visit { replica: successor.replica, sent, previous });
                    }
                }
            }
            position += 1;
        }
        Ok(visits)
    }

    /// Gives a replica an input, once without a crash and once with each possible crash. After a
    /// failure, returns the ending that has caused it.
    fn step(&mut self, replica: Id, input: Id) -> Result<Rc<[Successor]>, Ending> {
        if let Some(successors) = self.steps.get(&(replica, input)) {
            return Ok(Rc::clone(successors));
        }
        let mut successors = Vec::from_iter(self.real_step(replica, input, Ending::Normal)?);
        if !successors.is_empty() {
            let setting = &mut Setting::of(&mut self.adversary);
            for kept in self.replicas[replica].crash_points(&self.inputs[input], setting) {
                successors.extend(self.real_step(replica, input, Ending::Crash(kept))?);
            }
        }
        let successors = Rc::from(successors);
        self.steps.insert((replica, input), Rc::clone(&successors));
        Ok(successors)
    }

    fn real_step(
        &mut self,
        replica: Id,
        input: Id,
        ending: Ending,
    ) -> Result<Option<Successor>, Ending> {
        let mut setting = Setting::of(&mut self.adversary);
        let result =
            catch(|| self.replicas[replica].step(&self.inputs[input], ending, &mut setting));
        let Some((next, sent)) = result.ok_or(ending)? else { return Ok(None) };
        let sent = union(&self.adversary.intern_sent(sent), &[]);
        Ok(Some(Successor {
            ending,
            replica: self.replicas.intern(next),
            sent: self.lists.intern(sent),
        }))
    }

    /// The union of two lists.
    fn unite(&mut self, one: Id, other: Id) -> Id {
        if one == other {
            return one;
        }
        let lists = &mut self.lists;
        *self
            .unions
            .entry((one, other))
            .or_insert_with(|| lists.intern(union(&lists[one], &lists[other])))
    }
}

/// The state at which the way to a visit has begun, and the steps from there.
pub(super) fn path_to(visits: &[Visit], mut position: usize) -> (Id, Vec<Step>) {
    let mut steps = Vec::new();
    while let Some((previous, step)) = visits[position].previous {
        steps.insert(0, step);
        position = previous;
    }
    (visits[position].replica, steps)
}
