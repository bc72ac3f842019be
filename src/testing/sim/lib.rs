//! Simulates whole clusters with random faults. One seed decides a run and replays it.
//!
//! Replicas with their driver and storage, the service and client sessions are the production code.
//! Network, file systems, threads and clocks are simulated.
//!
//! Faults happen in the first part of a run. Then everything heals except byzantine replicas. From
//! then on, clients must be answered within a limit, and correct replicas must reach the same
//! state. The [`checker`] runs after every step.

pub mod checker;
pub mod clock;
pub mod disk;
mod executor;
pub mod linearizability;
pub mod plan;
pub mod recording;
pub mod release;
pub mod search;
pub mod shrink;

pub mod world;

pub use checker::{Invariant, Violation};
pub use plan::{Control, Plan};

use quorate_core::types::Span;
use std::collections::BTreeMap;

/// Selects the run.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Decides everything in the run.
    pub seed: u64,
    /// Number of replicas; by default the seed chooses it.
    pub replicas: Option<u16>,
    /// Behaviour of the byzantine replicas; by default the seed chooses it.
    pub behaviour: Option<String>,
    /// Whether to record a line for each event.
    pub trace: bool,
    /// Whether to record what the guards of the proof refer to.
    pub proof_trace: bool,
    /// Records this part of the run for a diagram.
    pub record: Option<recording::Keep>,
    /// Breaks an assumption on purpose, to test the checker.
    pub control: Option<Control>,
    /// Replaces all faults by one large put on links of this many Mbit/s, with the default
    /// settings.
    pub link_mbits: Option<u64>,
    /// Replaces all faults by `f` hostile parties, with the default settings. Some seeds do so
    /// anyway.
    pub hostile_party: bool,
    /// Gives those parties grown timeouts and outages, and enforces the worst case instead of the
    /// usual wait. Some seeds do so anyway.
    pub worst_case: bool,
    /// Replaces all faults by several terms of 10 or 16 replicas on slow links, with the default
    /// settings. Some seeds do so anyway.
    pub large_cluster: bool,
    /// Gives some replicas a release that executes an operation differently. Some seeds do so
    /// anyway.
    pub bad_release: bool,
    /// Replaces all faults by several views in a row that end halfway. Some seeds do so anyway.
    pub halfway: bool,
    /// Whether to run a directed schedule. With hostile parties, it consists of their moves.
    pub directed: bool,
    /// Whether the directed schedule restarts replicas while their votes are open.
    pub restarts: bool,
    /// Seeds of the changes to the directed schedule, in order.
    pub changes: Vec<u64>,
}

impl Options {
    /// Whether the seed alone decides the kind of the run.
    pub fn is_left_to_the_seed(&self) -> bool {
        !self.directed
            && !self.hostile_party
            && !self.large_cluster
            && !self.bad_release
            && !self.halfway
            && self.control.is_none()
            && self.behaviour.is_none()
            && self.link_mbits.is_none()
    }

    /// Names the run: `seed 42`, or `schedule 42.7.1093` for a directed schedule.
    pub fn name(&self) -> String {
        if self.directed {
            format!("schedule {}", self.schedule())
        } else {
            format!("seed {}", self.seed)
        }
    }

    /// Joins the seed of a directed schedule and the seeds of its changes.
    pub fn schedule(&self) -> String {
        let seeds = std::iter::once(&self.seed).chain(&self.changes);
        seeds.map(u64::to_string).collect::<Vec<_>>().join(".")
    }
}

/// Counts how often each kind of event happened.
#[derive(Clone, Default, Debug, PartialEq, Eq)]
pub struct Coverage(pub BTreeMap<String, u64>);

impl Coverage {
    pub fn count(&mut self, event: &str) {
        self.add(event, 1);
    }

    /// Counts an event at most once. Merged counts then tell in how many runs it happened.
    pub fn count_once(&mut self, event: &str) {
        self.0.insert(event.to_string(), 1);
    }

    /// Counts an event several times.
    pub fn add(&mut self, event: &str, times: u64) {
        match self.0.get_mut(event) {
            Some(count) => *count += times,
            None => {
                self.0.insert(event.to_string(), times);
            }
        }
    }

    /// Adds the counts of another run.
    pub fn merge(&mut self, other: &Coverage) {
        for (event, count) in &other.0 {
            *self.0.entry(event.clone()).or_default() += count;
        }
    }
}

#[derive(Clone, Debug)]
pub struct Report {
    pub seed: u64,
    /// Number of events.
    pub steps: u64,
    /// Number of delivered messages.
    pub messages: u64,
    /// Number of answered client operations.
    pub requests: u64,
    /// Simulated time that passed.
    pub simulated: Span,
    /// Kinds of events that happened, with their counts.
    pub coverage: Coverage,
    /// Cluster states that the run reached.
    pub reached: world::ReachedStates,
    /// The longest waits, if the run has hostile parties.
    pub waits: world::LongestWaits,
    /// Digest over all events. Two runs of one seed have the same digest.
    pub digest: u64,
    /// The first broken invariant.
    pub violation: Option<Violation>,
    /// One line for each event, if [`Options::trace`] is set.
    pub trace: Vec<String>,
    /// JSON lines, if [`Options::proof_trace`] is set.
    pub proof_trace: Vec<String>,
    /// The messages and events, if [`Options::record`] is set.
    pub recording: Option<recording::Recording>,
    /// The plan that the seed decided.
    pub plan: Plan,
}

/// Number of events shown for a failed run.
const LAST_EVENTS: usize = 60;

impl Report {
    /// Returns the events shown for a failed run.
    pub fn last_events(&self) -> &[String] {
        &self.trace[self.trace.len().saturating_sub(LAST_EVENTS)..]
    }
}

/// Runs the simulation that the options select.
pub fn run(options: &Options) -> Report {
    run_plan(Plan::of(options), options)
}

/// Runs a plan, which may have been changed after it was drawn.
///
/// Independent parts of a run draw from separate random streams. So a changed plan runs much like
/// the original one.
pub fn run_plan(plan: Plan, options: &Options) -> Report {
    world::World::new(plan, options).run(options)
}
