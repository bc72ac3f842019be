//! Keeps the schedules with the longest waits.
//!
//! A search that kept only the longest wait of the client would never get beyond a primary that
//! sits out its deadline, because that is easy to find, and most steps towards a better attack make
//! the wait shorter. So, as in MAP-Elites, a schedule competes only with those in which all kinds of
//! waits were about as long as its own.

use super::{Corpus, Schedule};
use crate::Report;
use crate::world::{LongestWaits, Wait};
use quorate_core::random::Random;
use quorate_core::types::Span;
use std::collections::{BTreeMap, BTreeSet};

/// Waits below this count as equal. Longer ones do if they are within the same power of two.
const SHORT_WAIT: Span = Span::milliseconds(250);

/// Almost any change moves the waits by this much. If such a gain counted, the best schedules would
/// soon have used up their changes.
const NOISE: Span = Span::milliseconds(50);

/// After a record has been picked so often, its waits count for only half.
const PATIENCE: u64 = 16;

/// The best schedule for each combination of magnitudes of the waits.
#[derive(Default)]
pub(super) struct Records(BTreeMap<Vec<Option<u32>>, Record>);

#[derive(Default)]
struct Record {
    schedule: Schedule,
    waits: LongestWaits,
    /// How often a schedule with waits of these magnitudes has been picked.
    picks: u64,
}

impl Record {
    /// The sum of these waits, which fades so that a dead end does not take all runs.
    fn promise(&self, kinds: &[Wait]) -> u64 {
        let sum = total(kinds.iter().filter_map(|kind| self.waits.get(kind)));
        sum.0 * PATIENCE / (PATIENCE + self.picks)
    }
}

fn total<'a>(waits: impl Iterator<Item = &'a Span>) -> Span {
    waits.copied().fold(Span::ZERO, Span::plus)
}

impl Records {
    fn add(&mut self, schedule: Schedule, waits: &LongestWaits) {
        let magnitude = |wait: &Span| (wait.0 / SHORT_WAIT.0).checked_ilog2();
        let record = self.0.entry(waits.values().map(magnitude).collect()).or_default();
        if total(waits.values()) > total(record.waits.values()).plus(NOISE) {
            record.schedule = schedule;
            record.waits.clone_from(waits);
        }
    }
}

impl Corpus for Records {
    /// Chooses one or two kinds of waits that the party is known to cause, and then the schedule
    /// that promises most for those.
    fn pick(&mut self, random: &mut Random) -> Option<Schedule> {
        let waits = self.0.values().flat_map(|record| &record.waits);
        let long = waits.filter(|(_, wait)| **wait >= SHORT_WAIT).map(|(kind, _)| *kind);
        let caused = Vec::from_iter(BTreeSet::from_iter(long));
        let mut kinds = vec![*random.pick(&caused)?];
        if random.in_thousand(300) {
            kinds.extend(random.pick(&caused));
        }
        let record = self.0.values_mut().max_by_key(|record| record.promise(&kinds))?;
        record.picks += 1;
        Some(record.schedule.clone())
    }

    fn learn(&mut self, schedule: Schedule, report: &Report, _: &mut Random) {
        self.add(schedule, &report.waits);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how often each schedule is picked. Each has a wait of the client and of a replica.
    fn picks<const N: usize>(seconds: [(u64, u64); N]) -> [usize; N] {
        let mut records = Records::default();
        for (seed, (client, replica)) in (0..).zip(seconds) {
            let waits =
                [(Wait::Outcome, Span::seconds(client)), (Wait::Batch, Span::seconds(replica))];
            records.add((seed, vec![]), &waits.into());
        }
        let random = &mut Random::new(0);
        let mut counts = [0; N];
        for _ in 0..100 {
            let (seed, _) = records.pick(random).expect("some waits are long");
            counts[seed as usize] += 1;
        }
        counts
    }

    #[test]
    fn stuck_replica_is_pursued_although_no_client_waits() {
        let [_, stuck, harmless] = picks([(4, 0), (0, 1), (0, 0)]);
        assert!(stuck >= 30, "{stuck} of 100");
        assert_eq!(harmless, 0);
    }

    #[test]
    fn longest_wait_gets_most_runs_but_not_all() {
        let [similar, longest, other] = picks([(4, 0), (5, 0), (2, 0)]);
        assert_eq!(similar, 0);
        assert!(longest > other && other >= 10, "{longest} and {other} of 100");
    }
}
