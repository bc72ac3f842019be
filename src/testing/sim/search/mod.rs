//! Searches for schedules that break an invariant, as coverage-guided fuzzers do.
//!
//! A search draws directed schedules, keeps the promising ones, and changes those again. What is
//! promising depends on its goal: `forks` looks for violations of safety, and `stalls` for long
//! waits beside a hostile party.
//!
//! A search depends only on its seed. The seed of a schedule and the seeds of its changes name the
//! schedule: `42.7.1093`.

mod forks;
mod stalls;

use crate::{Options, Report};
use quorate_core::random::Random;

/// Maximum changes of a schedule. This keeps its name on one line.
const MAX_CHANGES: usize = 48;

/// Schedules drawn from a new seed, per thousand; the others change a kept one.
const DRAWN: u64 = 200;

/// Upper limit of drawn seeds. This keeps the names short.
const SHORT: u64 = 1 << 20;

/// The seed of a schedule, and the seeds of its changes.
type Schedule = (u64, Vec<u64>);

/// The schedules that a search has kept.
trait Corpus {
    /// Chooses the schedule to change next.
    fn pick(&mut self, random: &mut Random) -> Option<Schedule>;

    /// Keeps a schedule if its run was promising.
    fn learn(&mut self, schedule: Schedule, report: &Report, random: &mut Random);
}

pub struct Search {
    options: Options,
    random: Random,
    corpus: Box<dyn Corpus>,
}

impl Search {
    /// Begins a search for stalls if the options ask for a hostile party, and otherwise for forks.
    pub fn new(seed: u64, options: &Options) -> Search {
        let corpus: Box<dyn Corpus> = if options.hostile_party {
            Box::new(stalls::Records::default())
        } else {
            Box::new(forks::Novelties::default())
        };
        Search { options: options.clone(), random: Random::new(seed), corpus }
    }

    /// Returns the next schedule to run.
    pub fn propose(&mut self) -> Options {
        let random = &mut self.random;
        let parent = self.corpus.pick(random);
        let is_drawn = random.in_thousand(DRAWN);
        let (seed, changes) = match parent.filter(|_| !is_drawn) {
            Some((seed, mut changes)) if changes.len() < MAX_CHANGES => {
                changes.push(random.below(SHORT));
                (seed, changes)
            }
            _ => (random.below(SHORT), vec![]),
        };
        Options { seed, changes, directed: true, ..self.options.clone() }
    }

    /// Takes note of how a proposed schedule has run.
    pub fn learn(&mut self, options: &Options, report: &Report) {
        let schedule = (options.seed, options.changes.clone());
        self.corpus.learn(schedule, report, &mut self.random);
    }
}
