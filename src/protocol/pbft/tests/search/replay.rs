//! Turns a failure into a schedule, and plays that schedule again on fresh replicas.
//!
//! The search merges states, so a failure might be an artefact of the search. The replay neither
//! merges nor forgets. If it fails too, the fault is real, and its transcript shows how it happens.

use super::adversary::{Adversary, Knowledge};
use super::explore::{Cause, Search, Step, path_to};
use super::fingerprint::Id;
use super::panics::{catch, latest_panic};
use super::replica::{Ending, Replica, Setting};
use super::scope::{Round, Scope};
use quorate_core::types::ReplicaId;
use std::collections::BTreeMap;

/// A real fault usually fails many combinations of states, of which some are impossible. We try
/// so many of them.
const MAX_ATTEMPTS: usize = 100;

/// The steps of one replica, each with the position of its round.
type Moves = Vec<(usize, Step)>;

/// For some states of a replica, the moves with which it plays its part in the rest of the failure.
type Continuations = BTreeMap<Id, Moves>;

impl Search {
    pub(super) fn run_or_explain(&mut self, faulty: ReplicaId) {
        if self.run(faulty).is_err() {
            panic!("{}", self.explain_failure());
        }
    }

    /// Explains why the last round has failed, with one line for each step.
    pub(super) fn explain_failure(&mut self) -> String {
        let round = self.rounds.len() - 1;
        let mut attempts = 0;
        for (known, states) in self.layers[round].clone() {
            let phases = self.rounds[round].clone();
            let Err(cause) = self.successors(&phases, &known, states) else { continue };
            let schedule = self.find_schedule(&known, &cause);
            if let Some(explanation) = schedule.and_then(|schedule| self.shorten(schedule)) {
                return explanation;
            }
            attempts += 1;
            if attempts == MAX_ATTEMPTS {
                break;
            }
        }
        let violation = latest_panic();
        format!("Fresh replicas do not fail, so suspect the search's reductions: {violation}")
    }

    /// Removes the steps that a failure does not need, and explains it. Returns `None` if fresh
    /// replicas do not fail with this schedule.
    fn shorten(&self, mut schedule: [Moves; 3]) -> Option<String> {
        let mut explanation = self.failure_of(&schedule)?;
        while let Some((shorter, failure)) = shorter_than(&schedule)
            .into_iter()
            .find_map(|shorter| self.failure_of(&shorter).map(|failure| (shorter, failure)))
        {
            schedule = shorter;
            explanation = failure;
        }
        Some(explanation)
    }

    fn failure_of(&self, schedule: &[Moves; 3]) -> Option<String> {
        let mut transcript = vec![format!("{:?} is faulty.", self.adversary.faulty)];
        let has_failed = catch(|| self.replay(schedule, &mut transcript)).is_none();
        has_failed.then(|| format!("{}\nFailure: {}", transcript.join("\n"), latest_panic()))
    }

    fn find_schedule(&mut self, known: &Knowledge, cause: &Cause) -> Option<[Moves; 3]> {
        let round = self.rounds.len() - 1;
        let states = self.layers[round][known];
        let nothing = self.lists.intern(Vec::new());
        let continuations = [0, 1, 2].map(|position| match *cause {
            Cause::Steps { position: culprit, start, ref steps } if culprit == position => {
                Continuations::from([(start, steps.iter().map(|step| (round, *step)).collect())])
            }
            Cause::Messages(sent) if sent[position] != nothing => {
                self.continuations(round, known, states[position], sent[position], None)
            }
            _ => self.lists[states[position]].iter().map(|state| (*state, Moves::new())).collect(),
        });
        self.trace_back(round, known, continuations)
    }

    /// Looks for a way from the start to a knowledge in `layers[layer]`, on which each replica
    /// arrives in a state from which it can continue.
    fn trace_back(
        &mut self,
        layer: usize,
        known: &Knowledge,
        later: [Continuations; 3],
    ) -> Option<[Moves; 3]> {
        if later.iter().any(Continuations::is_empty) {
            return None;
        }
        let Some(round) = layer.checked_sub(1) else {
            return Some(later.map(|only_start| only_start.into_values().flatten().collect()));
        };
        let phases = self.rounds[round].clone();
        for (earlier, states) in self.layers[round].clone() {
            let successors = self.successors(&phases, &earlier, states).ok()?;
            for (_, outcomes) in successors.iter().filter(|(next, _)| next == known) {
                let continuations = [0, 1, 2].map(|position| {
                    let sent = outcomes[position].sent;
                    self.continuations(
                        round,
                        &earlier,
                        states[position],
                        sent,
                        Some(&later[position]),
                    )
                });
                if let Some(schedule) = self.trace_back(round, &earlier, continuations) {
                    return Some(schedule);
                }
            }
        }
        None
    }

    /// Finds the states from which a replica can send a list of messages in a round, and arrive in
    /// a state of the `later` continuations, if there are any.
    fn continuations(
        &mut self,
        round: usize,
        known: &[Id],
        states: Id,
        sent: Id,
        later: Option<&Continuations>,
    ) -> Continuations {
        let mut found = Continuations::new();
        let Ok(offers) = self.offers(&self.rounds[round].clone(), known) else { return found };
        for start in self.lists[states].clone() {
            let visits = self.explore(&[start], offers).unwrap_or_default();
            let mut ways = Vec::new();
            for (position, visit) in
                visits.iter().enumerate().filter(|(_, visit)| visit.sent == sent)
            {
                let rest = later.map_or(Some(&[][..]), |later| {
                    later.get(&visit.replica).map(|moves| &moves[..])
                });
                if let Some(rest) = rest {
                    let steps = path_to(&visits, position).1.into_iter().map(|step| (round, step));
                    ways.push(Moves::from_iter(steps.chain(rest.iter().copied())));
                }
            }
            found.extend(ways.into_iter().min_by_key(Vec::len).map(|shortest| (start, shortest)));
        }
        found
    }

    /// Plays a schedule with a new adversary, which knows only what is really sent in this run.
    fn replay(&self, schedule: &[Moves; 3], transcript: &mut Vec<String>) {
        let scope = Scope { merges: false, symmetry: false, ..self.adversary.scope };
        let mut adversary = Adversary::new(scope, self.adversary.faulty);
        let mut replicas = adversary.correct_replicas().map(|id| Replica::new(id, &scope));
        let mut known = Knowledge::new();
        for (position, round) in self.rounds.iter().enumerate() {
            let mut sent = Vec::new();
            adversary.offers(round, &known);
            for (replica, moves) in replicas.iter_mut().zip(schedule) {
                for (_, step) in moves.iter().filter(|(round, _)| *round == position) {
                    let words = self.inputs[step.input].in_words(&self.adversary.items);
                    let turn = Turn { round, known: &known, words: &words, ending: step.ending };
                    let Some(messages) = turn.play(replica, &mut adversary, transcript) else {
                        return;
                    };
                    sent.extend(messages);
                }
            }
            known = adversary.learn(round, &known, &sent).expect("the replay uses no symmetry");
        }
    }
}

/// The schedules in which one replica leaves out some consecutive steps. Leaving out single steps
/// would not do, because a crash and the later start of voting, for example, can only go together.
fn shorter_than(schedule: &[Moves; 3]) -> Vec<[Moves; 3]> {
    let mut all = Vec::new();
    for (replica, moves) in schedule.iter().enumerate() {
        for first in 0..moves.len() {
            for last in (first..moves.len()).rev() {
                let mut shorter = schedule.clone();
                shorter[replica].drain(first..=last);
                all.push(shorter);
            }
        }
    }
    all
}

/// One step of a replay. The input is given in words, because the messages of the replay may have
/// other proofs than those of the search.
struct Turn<'a> {
    round: &'a Round,
    known: &'a [Id],
    words: &'a str,
    ending: Ending,
}

impl Turn<'_> {
    /// Returns what the replica sends, or `None` if it cannot take this step.
    fn play(
        &self,
        replica: &mut Replica,
        adversary: &mut Adversary,
        transcript: &mut Vec<String>,
    ) -> Option<Vec<Id>> {
        transcript.push(format!("{:?} {}.", replica.agreement.id, self.words));
        transcript.extend(self.ending.in_words());
        let mut inputs = adversary.offers(self.round, self.known);
        inputs.retain(|input| input.in_words(&adversary.items) == self.words);

        // Several prepared certificates may fit the words. We take one that has an effect.
        let setting = &mut Setting::of(adversary);
        let results =
            inputs.iter().rev().filter_map(|input| replica.step(input, self.ending, setting));
        let (next, messages) = results.max_by_key(|(_, messages)| messages.len())?;
        *replica = next;

        let sent = adversary.intern_sent(messages);
        transcript.extend(sent.iter().map(|id| format!("  It sends {}.", adversary.items[*id])));
        Some(sent)
    }
}
