//! Looks at a replica after each of its steps, and compares it with the previous look.

use super::answers::MAX_ANSWERED;
use super::replay::StateSummary;
use super::{Checker, Invariant};
use quorate_core::types::{ClientId, Instant, ReplicaId, Span, Timestamp};
use quorate_message::Parameters;
use quorate_replica::{Now, Participation, Replica};
use std::collections::{BTreeMap, BTreeSet};

/// An inspection recounts everything, so it follows only one in this many inputs. Most leaks and wrong
/// counts last.
const INSPECTION_EVERY: u64 = 13;

/// State of a replica as seen from outside.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Observation {
    pub(super) view: u64,
    pub(super) stable: u64,
    pub(super) executed: u64,
    pub(super) held: quorate_replica::MemoryUsage,
    pub(super) wall: Timestamp,
    pub(super) instant: Instant,
    /// Whether the replica votes. While it starts, it may hold more votes of previous views.
    pub(super) may_vote: bool,
    /// Whether the replica takes part in its view, and has not complained about it.
    pub(super) is_content: bool,
    /// Whether it also holds requests to order.
    pub(super) waits: bool,
    pub(super) view_change_timeout: Span,
}

/// The state of each replica after its latest step.
#[derive(Default)]
pub(super) struct Inspections {
    pub(super) observations: BTreeMap<ReplicaId, Observation>,
    /// How often any replica was inspected.
    pub(super) count: u64,
    pub(super) latest_clock: Timestamp,
    /// Replicas that have diverged, and not fetched a state since.
    pub(super) diverged: BTreeSet<ReplicaId>,
    /// Replicas that answered each starting replica since its latest start.
    pub(super) start_answers: BTreeMap<ReplicaId, BTreeSet<ReplicaId>>,
}

impl Checker {
    /// Checks a replica's state after a step.
    pub fn inspect(&mut self, id: ReplicaId, replica: &Replica, now: Now) {
        if !self.roster.honest.contains(&id) {
            return;
        }
        let held = replica.memory_usage();
        let may_vote = *replica.participation() == Participation::Voting;
        // At the end of the window or the epoch, no primary can propose anything.
        let end = self.replay.end_of(replica.epoch().number()).unwrap_or(u64::MAX);
        let Parameters { checkpoint_interval, window, .. } = replica.epoch().parameters;
        let end = end.min(replica.stable().0.saturating_add(window));
        let has_room = replica.executed().0 < end;
        let takes_part = may_vote && replica.is_active() && !replica.is_in_transfer() && has_room;
        let is_content = may_vote && replica.is_active() && replica.wanted_view() == replica.view();
        let observation = Observation {
            view: replica.view().0,
            stable: replica.stable().0,
            executed: replica.executed().0,
            held,
            wall: now.wall,
            instant: now.instant,
            may_vote,
            is_content,
            waits: is_content && takes_part && held.waiting > 0,
            view_change_timeout: replica.view_change_timeout(),
        };
        if !self.inspections.observations.contains_key(&id) {
            self.check_restored_evidence(id, replica.evidence());
            self.check_restored_view(id, observation.view);
        }
        self.inspections.count += 1;
        if self.inspections.count.is_multiple_of(INSPECTION_EVERY) {
            self.inspect_component(id, replica);
            self.check_reported_split(replica);
        }
        let executed = observation.executed;
        let instant = observation.instant;
        let before = self.record_observation(id, observation);
        if may_vote && !before.may_vote {
            self.check_start_answers(id);
        }
        let may_lower_barrier = !before.may_vote || before.is_content != is_content;
        if may_vote
            && (may_lower_barrier || self.inspections.count.is_multiple_of(INSPECTION_EVERY))
        {
            self.check_read_barrier(id, replica);
        }
        if may_vote && replica.is_active() {
            self.check_second_quorum(id, observation.view, executed);
        }
        let is_serving = may_vote && replica.is_active() && !replica.is_in_transfer();
        let measured = self.measurements.measure(id, instant, is_serving);
        self.check_timers(id, before.executed, executed, measured);
        if before.held.queries < MAX_ANSWERED {
            self.check_waiting_reads(id, replica, held.queries);
        }
        self.check_wait(id, &observation);
        self.check_term(id, &observation);
        if before.executed != observation.executed {
            self.check_summary(
                id,
                observation.executed,
                &summarize(replica, self.cluster.clients.len()),
            );
            self.check_plan(id, replica);
            if observation.executed.is_multiple_of(checkpoint_interval) {
                self.check_content(id, replica);
                self.check_session_entries(replica);
            }
        }
    }

    /// Checks that a start returns to the highest view in the log, or a later one (ST-3).
    fn check_restored_view(&mut self, id: ReplicaId, view: u64) {
        let recorded = self.durability.recorded_views.get(&id).copied().unwrap_or_default();
        if view < recorded {
            let problem = format!("{id:?} started in v{view}, but its log holds v{recorded}");
            self.fail(Invariant::Durability, problem);
        }
    }

    pub(super) fn record_observation(&mut self, id: ReplicaId, now: Observation) -> Observation {
        self.inspections.latest_clock = self.inspections.latest_clock.max(now.wall);
        let before = self.inspections.observations.insert(id, now).unwrap_or_default();
        if now.view < before.view || now.stable < before.stable || now.executed < before.executed {
            let problem = format!("{id:?} went back from {before:?} to {now:?}");
            self.fail(Invariant::Monotony, problem);
        }
        before
    }
}

/// Summarizes a replica's agreed state.
pub(super) fn summarize(replica: &Replica, clients: usize) -> StateSummary {
    let agreed = replica.agreed();
    let state = replica.state();
    let clients = (0u32..).map(ClientId).take(clients);
    StateSummary {
        time: agreed.time,
        chain: agreed.chain,
        sessions: clients.map(|id| (state.floor(id), state.sessions(id))).collect(),
    }
}
