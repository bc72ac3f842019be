//! Explores a model and compares the result with the expected one.

use stateright::{Checker, HasDiscoveries, Model, Property};
use std::fmt::Debug;
use std::hash::Hash;
use std::time::Instant;

/// The expected result of a scenario.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expected {
    /// All properties hold in all states.
    Holds,
    /// This property is violated.
    Violates(&'static str),
}

/// The result of a scenario.
pub struct Outcome {
    pub is_expected: bool,
    /// The result in one line, and the schedule of a violation.
    pub text: String,
}

/// Explores `model` completely, or until the expected violation.
///
/// One thread explores a model, so the result and the schedule are always the same.
pub fn check<M>(model: M, expected: Expected, describe: fn(&M::Action) -> String) -> Outcome
where
    M: Model + Send + Sync + 'static,
    M::State: Hash + Debug + Clone + PartialEq + Send + Sync + 'static,
    M::Action: Copy + PartialEq,
{
    let start = Instant::now();
    // Breadth first finds short schedules; depth first needs less memory.
    match expected {
        Expected::Violates(property) => {
            let builder = model.checker().finish_when(HasDiscoveries::AllOf([property].into()));
            report(&builder.spawn_bfs().join(), expected, describe, start)
        }
        Expected::Holds => {
            let builder = model.checker().finish_when(HasDiscoveries::AnyFailures);
            report(&builder.spawn_dfs().join(), expected, describe, start)
        }
    }
}

fn report<M>(
    checker: &impl Checker<M>,
    expected: Expected,
    describe: fn(&M::Action) -> String,
    start: Instant,
) -> Outcome
where
    M: Model,
    M::State: Hash + Debug + Clone + PartialEq,
    M::Action: Copy + PartialEq,
{
    let model = checker.model();
    let found = checker.discoveries();
    let (safety, reachability): (Vec<_>, Vec<_>) = model
        .properties()
        .into_iter()
        .partition(|property| property.expectation.discovery_is_failure());
    let names = |properties: Vec<Property<M>>, is_found: bool| -> Vec<&'static str> {
        let names = properties.into_iter().map(|property| property.name);
        names.filter(|name| found.contains_key(name) == is_found).collect()
    };
    let violated = names(safety, true);
    let unreached = names(reachability, false);

    let is_expected = match expected {
        Expected::Violates(property) => violated.contains(&property),
        Expected::Holds => violated.is_empty() && unreached.is_empty(),
    };
    let result = if violated.is_empty() {
        "holds".into()
    } else {
        format!("violates: {}", violated.join("; "))
    };
    let states = checker.unique_state_count();
    let seconds = start.elapsed().as_secs_f32();
    let mut text = format!("{result}; {states} states, {seconds:.1} s\n");
    if violated.is_empty() {
        text.extend(unreached.iter().map(|name| format!("    never reached: {name}\n")));
    }
    let shown = match expected {
        Expected::Violates(property) if violated.contains(&property) => Some(property),
        _ => violated.first().copied(),
    };
    if let Some(property) = shown {
        let steps = shorten(model, property, found[property].clone().into_actions());
        text.extend(steps.iter().map(|step| format!("    {}\n", describe(step))));
    }
    Outcome { is_expected, text }
}

/// Removes each step that the violation does not need.
fn shorten<M>(model: &M, property: &'static str, mut steps: Vec<M::Action>) -> Vec<M::Action>
where
    M: Model,
    M::Action: Copy + PartialEq,
{
    let is_violated = |steps: &[M::Action]| {
        let mut state = model.init_states().remove(0);
        for &step in steps {
            let mut possible = Vec::new();
            model.actions(&state, &mut possible);
            let next = possible.contains(&step).then(|| model.next_state(&state, step)).flatten();
            let Some(next) = next else { return false };
            state = next;
        }
        !(model.property(property).condition)(model, &state)
    };
    let mut place = steps.len();
    while place > 0 {
        place -= 1;
        let mut fewer = steps.clone();
        fewer.remove(place);
        if is_violated(&fewer) {
            steps = fewer;
            place = steps.len();
        }
    }
    steps
}
