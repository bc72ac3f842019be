//! Keeps the schedules that reach a new state of the cluster, and prefers those that have reached a
//! rare situation on the way to a fork.

use super::{Corpus, MAX_CHANGES, Schedule};
use crate::Report;
use crate::world::Situation;
use quorate_core::random::Random;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum schedules kept; a further one replaces a random one.
const MAX_KEPT: usize = 1_024;

/// Changed schedules that are chosen for their rare situation, per thousand.
const RARE: u64 = 750;

/// Maximum schedules kept for one situation.
const MAX_PER_SITUATION: u64 = 8;

/// Schedules that replace a kept one of the same situation, per thousand.
const REPLACING: u64 = 300;

/// Visits that are added to those of each situation. So a new one does not take all runs.
const FIRST_VISITS: u64 = 20;

/// How often a situation was reached, and some of the schedules that did.
#[derive(Default)]
struct Visits {
    count: u64,
    schedules: Vec<Schedule>,
}

#[derive(Default)]
pub(super) struct Novelties {
    summaries: BTreeSet<u64>,
    /// Schedules that reached a new summary.
    kept: Vec<Schedule>,
    situations: BTreeMap<Situation, Visits>,
}

impl Novelties {
    /// Prefers schedules that were kept recently: they lead to new states more often.
    fn pick_recent(&self, random: &mut Random) -> Option<Schedule> {
        let count = self.kept.len() as u64;
        let later = random.below(count).max(random.below(count));
        self.kept.get(usize::try_from(later).ok()?).cloned()
    }

    /// Picks a situation in inverse proportion to its visits, and then one of its schedules.
    fn pick_rare(&self, random: &mut Random) -> Option<Schedule> {
        let weight = |visits: &Visits| u64::from(u32::MAX) / (FIRST_VISITS + visits.count);
        let mut left = random.below(self.situations.values().map(weight).sum());
        for visits in self.situations.values() {
            let Some(rest) = left.checked_sub(weight(visits)) else {
                return random.pick(&visits.schedules).cloned();
            };
            left = rest;
        }
        None
    }

    fn record_visit(&mut self, situation: Situation, schedule: &Schedule, random: &mut Random) {
        let visits = self.situations.entry(situation).or_default();
        visits.count += 1;
        if schedule.1.len() >= MAX_CHANGES {
            return;
        }
        if (visits.schedules.len() as u64) < MAX_PER_SITUATION {
            visits.schedules.push(schedule.clone());
        } else if random.in_thousand(REPLACING) {
            let place = usize::try_from(random.below(MAX_PER_SITUATION)).unwrap_or(0);
            visits.schedules[place] = schedule.clone();
        }
    }
}

impl Corpus for Novelties {
    fn pick(&mut self, random: &mut Random) -> Option<Schedule> {
        if random.in_thousand(RARE) { self.pick_rare(random) } else { self.pick_recent(random) }
    }

    fn learn(&mut self, schedule: Schedule, report: &Report, random: &mut Random) {
        for situation in &report.reached.situations {
            self.record_visit(*situation, &schedule, random);
        }
        let before = self.summaries.len();
        self.summaries.extend(&report.reached.summaries);
        if self.summaries.len() == before {
            return;
        }
        if self.kept.len() < MAX_KEPT {
            return self.kept.push(schedule);
        }
        let place = usize::try_from(random.below(MAX_KEPT as u64)).unwrap_or(0);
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
        let mut corpus = Novelties::default();
        let random = &mut Random::new(0);
        for seed in 1..1_000 {
            corpus.record_visit(Situation::default(), &(seed, vec![]), random);
        }
        corpus.record_visit((Some(Event::MayVote), Default::default()), &(0, vec![]), random);
        let rare = (0..100).filter(|_| corpus.pick_rare(random) == Some((0, vec![]))).count();
        assert!(rare >= 90, "{rare} of 100");
    }
}
