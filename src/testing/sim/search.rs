//! Searches for schedules that reach new cluster states, as coverage-guided fuzzers do.
//!
//! A search draws directed schedules, keeps those that reach a new state, and changes them again.
//! It prefers schedules that reached a rare situation on the way to a fork. A search depends only
//! on its seed. The seed of a schedule and the seeds of its changes name the schedule: `42.7.1093`.

use super::world::Situation;
use super::{Options, Report};
use quorate_core::random::Random;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum schedules kept; a further one replaces a random one.
const MAX_KEPT: usize = 1_024;

/// Maximum changes of a schedule. This keeps its name on one line.
const MAX_CHANGES: usize = 48;

/// Schedules drawn from a new seed, per thousand; the others change a kept one.
const DRAWN: u64 = 200;

/// Upper limit of drawn seeds. This keeps the names short.
const SHORT: u64 = 1 << 20;

/// Changed schedules that are chosen for their rare situation, per thousand.
const RARE: u64 = 750;

/// Maximum schedules kept for one situation.
const MAX_PER_SITUATION: u64 = 8;

/// Schedules that replace a kept one of the same situation, per thousand.
const REPLACING: u64 = 300;

/// Visits that are added to those of each situation. So a new one does not take all runs.
const FIRST_VISITS: u64 = 20;

/// The seed of a schedule, and the seeds of its changes.
type Schedule = (u64, Vec<u64>);

/// How often a situation was reached, and some of the schedules that did.
#[derive(Default)]
struct Visits {
    count: u64,
    schedules: Vec<Schedule>,
}

pub struct Search {
    random: Random,
    summaries: BTreeSet<u64>,
    /// Schedules that reached a new summary.
    kept: Vec<Schedule>,
    situations: BTreeMap<Situation, Visits>,
}

impl Search {
    pub fn new(seed: u64) -> Search {
        Search {
            random: Random::new(seed),
            summaries: Default::default(),
            kept: Default::default(),
            situations: Default::default(),
        }
    }

    /// Returns the next schedule to run.
    pub fn propose(&mut self, options: &Options) -> Options {
        let parent =
            if self.random.in_thousand(RARE) { self.pick_rare() } else { self.pick_recent() };
        let random = &mut self.random;
        let is_drawn = random.in_thousand(DRAWN);
        let (seed, changes) = match parent.filter(|_| !is_drawn) {
            Some((seed, mut changes)) if changes.len() < MAX_CHANGES => {
                changes.push(random.below(SHORT));
                (seed, changes)
            }
            _ => (random.below(SHORT), vec![]),
        };
        Options { seed, changes, directed: true, ..options.clone() }
    }

    /// Prefers schedules that were kept recently: they lead to new states more often.
    fn pick_recent(&mut self) -> Option<Schedule> {
        let count = self.kept.len() as u64;
        let later = self.random.below(count).max(self.random.below(count));
        self.kept.get(usize::try_from(later).ok()?).cloned()
    }

    /// Picks a situation in inverse proportion to its visits, and then one of its schedules.
    fn pick_rare(&mut self) -> Option<Schedule> {
        let weight = |visits: &Visits| u64::from(u32::MAX) / (FIRST_VISITS + visits.count);
        let mut left = self.random.below(self.situations.values().map(weight).sum());
        for visits in self.situations.values() {
            let Some(rest) = left.checked_sub(weight(visits)) else {
                return self.random.pick(&visits.schedules).cloned();
            };
            left = rest;
        }
        None
    }

    fn record_visit(&mut self, situation: Situation, schedule: &Schedule) {
        let visits = self.situations.entry(situation).or_default();
        visits.count += 1;
        if schedule.1.len() >= MAX_CHANGES {
            return;
        }
        if (visits.schedules.len() as u64) < MAX_PER_SITUATION {
            visits.schedules.push(schedule.clone());
        } else if self.random.in_thousand(REPLACING) {
            let place = usize::try_from(self.random.below(MAX_PER_SITUATION)).unwrap_or(0);
            visits.schedules[place] = schedule.clone();
        }
    }

    /// Records the states that a schedule reached, and keeps the schedule if one is new or rare.
    pub fn learn(&mut self, options: &Options, report: &Report) {
        let schedule = (options.seed, options.changes.clone());
        for situation in &report.reached.situations {
            self.record_visit(*situation, &schedule);
        }
        let before = self.summaries.len();
        self.summaries.extend(&report.reached.summaries);
        if self.summaries.len() == before {
            return;
        }
        if self.kept.len() < MAX_KEPT {
            return self.kept.push(schedule);
        }
        let place = usize::try_from(self.random.below(MAX_KEPT as u64)).unwrap_or(0);
        self.kept.remove(place);
        self.kept.push(schedule);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Event;

    #[test]
    fn search_prefers_the_schedule_of_a_rare_situation() {
        let mut search = Search::new(0);
        for seed in 1..1_000 {
            search.record_visit(Situation::default(), &(seed, vec![]));
        }
        search.record_visit((Some(Event::MayVote), Default::default()), &(0, vec![]));
        let rare = (0..100).filter(|_| search.pick_rare() == Some((0, vec![]))).count();
        assert!(rare >= 90, "{rare} of 100");
    }
}
