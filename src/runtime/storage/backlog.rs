//! The bounded queue of the state writer.
//!
//! A slow or full disk must not cost unbounded memory. So the queue drops old states: a later one
//! replaces them.

use super::states::Job;
use std::collections::VecDeque;

/// Maximum number of queued states. They share memory with each other and with the replica's own
/// states.
pub(super) const MAX_STATES: usize = 64;

/// Queued jobs, in order.
#[derive(Default)]
pub(super) struct Backlog {
    jobs: VecDeque<Job>,
    states: usize,
}

impl Backlog {
    /// Adds a job. It may replace an older one, or be dropped.
    pub(super) fn add(&mut self, job: Job) {
        match &job {
            // The replica has dropped the queued states, and has voted for none of them (SY-4).
            // Writing them first would need room for all of them, which a disk that was just full
            // may never get.
            Job::Save(save) if save.is_fetched => {
                self.jobs.retain(|job| !matches!(job, Job::Save(_)));
                self.states = 0;
            }
            Job::Save(_) => {
                if self.states == MAX_STATES {
                    self.drop_oldest(|job| matches!(job, Job::Save(_)));
                }
            }
            Job::Forget(_) => self.drop_oldest(|job| matches!(job, Job::Forget(_))),
        }
        self.count(&job);
        self.jobs.push_back(job);
    }

    /// Removes up to `max` jobs, the oldest first.
    pub(super) fn take(&mut self, max: usize) -> Vec<Job> {
        let taken: Vec<Job> = self.jobs.drain(..max.min(self.jobs.len())).collect();
        for job in &taken {
            self.discount(job);
        }
        taken
    }

    /// Returns jobs that could not be done to the front of the queue.
    pub(super) fn put_back(&mut self, taken: Vec<Job>) {
        let later = std::mem::take(self);
        for job in taken.into_iter().chain(later.jobs) {
            self.add(job);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    pub(super) fn clear(&mut self) {
        *self = Backlog::default();
    }

    /// Number of queued states.
    pub(super) fn states(&self) -> usize {
        self.states
    }

    /// Drops the oldest job of a kind.
    fn drop_oldest(&mut self, matches: impl Fn(&Job) -> bool) {
        if let Some(job) = self.jobs.iter().position(matches).and_then(|at| self.jobs.remove(at)) {
            self.discount(&job);
        }
    }

    fn count(&mut self, job: &Job) {
        self.states += usize::from(matches!(job, Job::Save(_)));
    }

    fn discount(&mut self, job: &Job) {
        self.states -= usize::from(matches!(job, Job::Save(_)));
    }
}

#[cfg(feature = "testing")]
mod audit {
    use super::*;
    use quorate_core::audit::{Audit, Audited};
    use quorate_core::fields;

    impl Audited for Backlog {
        fn audit(&self, audit: &mut Audit) {
            fields!(audit, self => Backlog {
                counted: jobs;
                fixed: states;
            });
            let saves = jobs.iter().filter(|job| matches!(job, Job::Save(_))).count();
            audit.recounted("the number of queued states", *states, saves);
            audit.at_most("queued states", saves, MAX_STATES);
            audit.at_most("other queued jobs", jobs.len() - saves, 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::Seq;
    use quorate_replica::Save;
    use quorate_state::Tree;

    fn state(seq: u64) -> Job {
        let tree = Tree::new();
        Job::Save(Save { seq: Seq(seq), digest: tree.digest(), tree, is_fetched: false })
    }

    fn fetched_state(seq: u64) -> Job {
        let tree = Tree::new();
        Job::Save(Save { seq: Seq(seq), digest: tree.digest(), tree, is_fetched: true })
    }

    fn numbers(jobs: &[Job]) -> Vec<u64> {
        let number = |job: &Job| match job {
            Job::Save(save) => save.seq.0,
            Job::Forget(below) => 1_000 + below.0,
        };
        jobs.iter().map(number).collect()
    }

    /// S7: a slow disk.
    #[test]
    fn keeps_only_the_latest_states() {
        let mut backlog = Backlog::default();
        for seq in 0..200 {
            backlog.add(state(seq));
        }
        assert_eq!(backlog.states(), MAX_STATES);
        let taken = backlog.take(usize::MAX);
        assert_eq!(numbers(&taken), (200 - MAX_STATES as u64..200).collect::<Vec<_>>());
        assert!(backlog.is_empty() && backlog.states() == 0);
    }

    /// SY-4. The state at 40 is wrong, and the fetched one corrects it.
    #[test]
    fn fetched_state_replaces_the_states_before_it() {
        let mut backlog = Backlog::default();
        for job in [state(8), Job::Forget(Seq(4)), state(40), fetched_state(32), state(40)] {
            backlog.add(job);
        }
        assert_eq!(backlog.states(), 2);
        assert_eq!(numbers(&backlog.take(usize::MAX)), [1_004, 32, 40]);
    }

    /// SY-4
    #[test]
    fn fetched_state_replaces_the_states_of_a_failed_write() {
        let mut backlog = Backlog::default();
        backlog.add(state(8));
        let taken = backlog.take(usize::MAX);
        backlog.add(fetched_state(32));
        backlog.put_back(taken);
        assert_eq!(numbers(&backlog.take(usize::MAX)), [32]);
    }

    #[test]
    fn keeps_only_the_last_compaction() {
        let mut backlog = Backlog::default();
        for seq in 1..4 {
            backlog.add(Job::Forget(Seq(seq)));
            backlog.add(state(seq));
        }
        assert_eq!(numbers(&backlog.take(usize::MAX)), [1, 2, 1_003, 3]);
    }

    #[test]
    fn returned_jobs_come_before_newer_ones() {
        let mut backlog = Backlog::default();
        backlog.add(state(1));
        let taken = backlog.take(usize::MAX);
        backlog.add(state(2));
        backlog.put_back(taken);
        assert_eq!(numbers(&backlog.take(usize::MAX)), [1, 2]);
    }
}
