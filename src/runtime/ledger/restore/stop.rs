//! Keeps the state at which a restore is told to stop, whichever input passes it.

use super::{Point, RestoreError, Until};
use quorate_core::types::{Seq, Timestamp};
use quorate_execution::Executor;
use quorate_message::Batch;
use std::collections::BTreeMap;

pub(super) struct Stop {
    pub(super) until: Until,
    /// The earliest state whose next batch is too late.
    point: Option<Point>,
    /// The earliest certified state that is too late itself.
    beyond: Option<Seq>,
    /// For [`Until::Time`], the agreed time of each state.
    times: BTreeMap<Seq, Timestamp>,
}

impl Stop {
    pub(super) fn new(until: Until) -> Stop {
        Stop { until, point: None, beyond: None, times: BTreeMap::new() }
    }

    /// Call this for each state, with the next batch if there is one.
    pub(super) fn before_batch(&mut self, executor: &Executor, batch: Option<&Batch>) {
        let is_last = match self.until {
            Until::End => false,
            Until::Seq(last) => executor.executed() == last,
            Until::Time(last) => {
                self.times.insert(executor.executed(), executor.agreed().time);
                batch.is_some_and(|batch| batch.time() > last)
            }
        };
        if is_last && self.point.as_ref().is_none_or(|point| executor.executed() < point.seq) {
            self.point = Some(Point::of(executor));
        }
    }

    /// Call this for each state that was loaded instead of executed.
    pub(super) fn after_gap(&mut self, executor: &Executor) {
        if self.is_beyond(executor) {
            self.beyond = self.beyond.into_iter().chain([executor.executed()]).min();
        }
    }

    pub(super) fn is_beyond(&self, executor: &Executor) -> bool {
        match self.until {
            Until::End => false,
            Until::Seq(last) => executor.executed() > last,
            Until::Time(last) => executor.agreed().time > last,
        }
    }

    /// Fails if a later state shows that the first time after the limit was wrong (TM-6). That
    /// state may be after the limit, too, if the inputs have a gap.
    fn require_unambiguous_time(&self) -> Result<(), RestoreError> {
        let Until::Time(limit) = self.until else { return Ok(()) };
        let mut states = self.times.iter().skip_while(|(_, time)| **time <= limit);
        let Some((&ahead, wrong)) = states.next() else { return Ok(()) };
        let last_within = states.clone().filter(|(_, time)| **time <= limit).last();
        match last_within.or_else(|| states.find(|(_, time)| *time < wrong)) {
            Some((&corrected, _)) => Err(RestoreError::AmbiguousTime { ahead, corrected }),
            None => Ok(()),
        }
    }

    pub(super) fn is_reached(&self) -> bool {
        self.point.is_some()
    }

    /// The state at which to stop. None for the one at `end`, the last executed number.
    pub(super) fn finish(self, end: Seq) -> Result<Option<Point>, RestoreError> {
        self.require_unambiguous_time()?;
        match (self.point.as_ref().map(|point| point.seq), self.beyond, self.until) {
            (seq, Some(next), _) if seq.is_none_or(|seq| seq >= next) => {
                Err(RestoreError::Gap(next))
            }
            (None, _, Until::Seq(_)) => Err(RestoreError::BeyondEnd(end)),
            (Some(Seq::GENESIS), _, Until::Time(_)) => Err(RestoreError::BeforeStart),
            _ => Ok(self.point),
        }
    }
}
