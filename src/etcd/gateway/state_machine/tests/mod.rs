//! Model-based tests: random inputs drive the machines, and each answer is compared with what the
//! documentation promises. The models look only at inputs and outputs.
//!
//! | module | contains |
//! | --- | --- |
//! | `world`, `steps` | a machine among callers, operators and clocks, and what these can do |
//! | `cluster`, `network` | the store with its whole past, and the questions on their way |
//! | `reads`, `watches`, `locks`, `health` | what each kind of call may be told |
//! | `experiments` | promises that hold only in calm conditions, such as "a second list hits" |
//! | `access` | logins, tokens and reloads |
//!
//! A run is a list of numbers, and each number decides one step. So any step can be left out, which
//! is how a failure shrinks. `QUORATE_SEEDS=7..8` replays a run, and a wider range searches further.
//! `--nocapture` shows how many runs have reached each transition.

/// Like `assert!`, but silent: a failure repeats hundreds of times while it shrinks.
macro_rules! require {
    ($condition:expr, $($message:tt)*) => {
        match $condition {
            true => {}
            false => fail!($($message)*),
        }
    };
}

macro_rules! fail {
    ($($message:tt)*) => {
        std::panic::resume_unwind(Box::new(format!("{}:{}: {}", file!(), line!(), format!($($message)*))))
    };
}

/// Prints a line if this is the replay of a failure.
macro_rules! narrate {
    ($($line:tt)*) => {
        if $crate::state_machine::tests::IS_NARRATING.get() {
            println!($($line)*);
        }
    };
}

mod access;
mod cluster;
mod experiments;
mod health;
mod locks;
mod network;
mod reads;
mod steps;
mod watches;
mod world;

use super::transitions::{self, Transition};
use proptest::prelude::{Strategy, any};
use proptest::test_runner::{Config, RngSeed, TestError, TestRunner};
use quorate_core::random::Random;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

const MAX_STEPS: usize = 400;

thread_local! {
    static REACHED: RefCell<BTreeSet<Transition>> = RefCell::default();
    static IS_NARRATING: Cell<bool> = Cell::default();
}

pub(super) fn note_reached(transition: Transition) {
    narrate!("      ({transition:?})");
    REACHED.with_borrow_mut(|reached| reached.insert(transition));
}

#[test]
fn reads_watches_locks_and_health_match_the_documentation() {
    explore::<world::World>(0..1_000, transitions::MACHINE);
}

#[test]
#[ignore = "slow without optimization"]
fn further_runs_match() {
    explore::<world::World>(1_000..5_000, transitions::MACHINE);
}

/// A machine together with what it should do.
trait Model {
    fn new(random: &mut Random) -> Self;

    fn step(&mut self, random: &mut Random);

    /// Ends all faults, and requires that all work gets done.
    fn finish(&mut self) {}
}

/// Fails if a run fails, or if no run reaches one of these transitions.
fn explore<M: Model>(seeds: Range<u64>, transitions: &[Transition]) {
    let chosen = std::env::var("QUORATE_SEEDS").ok().map(|text| {
        let bounds = text.split_once("..");
        let seeds = bounds.and_then(|(first, end)| Some(first.parse().ok()?..end.parse().ok()?));
        seeds.expect("QUORATE_SEEDS is a range, such as 7..8")
    });
    let mut runs: BTreeMap<Transition, u64> = transitions.iter().map(|name| (*name, 0)).collect();
    for seed in chosen.clone().unwrap_or(seeds) {
        check_seed::<M>(seed);
        for transition in REACHED.take() {
            *runs.entry(transition).or_default() += 1;
        }
    }
    for (transition, count) in &runs {
        println!("{count:>6} runs: {transition:?}");
    }
    runs.retain(|_, count| *count == 0);
    assert!(chosen.is_some() || runs.is_empty(), "no run has reached {:?}", runs.keys());
}

fn check_seed<M: Model>(seed: u64) {
    let run = |steps: &[u64]| {
        let mut model = M::new(&mut Random::new(seed));
        for step in steps {
            model.step(&mut Random::new(*step));
        }
        model.finish();
    };
    let mut runner = TestRunner::new(Config {
        cases: 1,
        rng_seed: RngSeed::Fixed(seed),
        max_shrink_iters: 2 * MAX_STEPS as u32,
        failure_persistence: None,
        ..Config::default()
    });
    let steps = proptest::collection::vec(any::<u64>().no_shrink(), 0..MAX_STEPS);
    let result = runner.run(&steps, |steps| {
        run(&steps);
        Ok(())
    });
    if let Err(TestError::Fail(reason, steps)) = result {
        IS_NARRATING.set(true);
        std::panic::catch_unwind(|| run(&steps)).expect_err("a run is deterministic");
        panic!(
            "QUORATE_SEEDS={seed}..{} fails in the {} steps above: {reason}",
            seed + 1,
            steps.len()
        );
    }
}

trait Choices {
    fn one_in(&mut self, count: u64) -> bool;

    fn one_of<T: Clone>(&mut self, choices: &[T]) -> T;
}

impl Choices for Random {
    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    fn one_of<T: Clone>(&mut self, choices: &[T]) -> T {
        self.pick(choices).expect("there is a choice").clone()
    }
}
