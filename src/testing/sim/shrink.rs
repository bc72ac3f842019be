//! Finds a smaller plan that fails in the same way.
//!
//! It removes parts of the plan as long as the run still fails. Each part of a run has its own
//! random stream, so a removal changes little of the rest.

use super::plan::{GOOD_NETWORK, Kind, MemberChange, Plan};
use super::{Invariant, Options, Report, run_plan};
use quorate_core::types::ReplicaId;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// How a run fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failing {
    /// It breaks this invariant.
    Invariant(Invariant),
    /// A replica panics.
    Panic,
}

pub struct Shrunk {
    /// The smallest plan found that fails in the same way.
    pub plan: Plan,
    /// Report of that plan; none if it panics.
    pub report: Option<Report>,
    pub runs: u64,
}

/// Maximum runs for one plan.
pub const MAX_RUNS: u64 = 400;

struct Search<'a> {
    options: &'a Options,
    failing: Failing,
    runs: u64,
    plan: Plan,
    report: Option<Report>,
}

/// Removes everything from a plan that its failure does not need.
///
/// Returns none if the given plan does not fail in this way.
pub fn shrink(options: &Options, plan: Plan, failing: Failing) -> Option<Shrunk> {
    let mut search = Search { options, failing, runs: 0, plan: plan.clone(), report: None };
    if !search.try_plan(plan) {
        return None;
    }
    loop {
        let before = search.plan.clone();
        // Moves refer to their phases by number, so those must stay.
        if search.plan.players.is_empty() {
            search.remove_phases();
        }
        search.remove_moves();
        search.remove_changes();
        search.remove_faults();
        search.remove_participants();
        search.reduce_load();
        if search.plan == before || search.runs >= MAX_RUNS {
            break;
        }
    }
    let Search { plan, report, runs, .. } = search;
    let traced = Options { trace: true, ..options.clone() };
    let report = report.map(|_| run_plan(plan.clone(), &traced));
    Some(Shrunk { plan, report, runs })
}

impl Search<'_> {
    /// Runs a plan, and keeps it if it fails in the same way.
    fn try_plan(&mut self, plan: Plan) -> bool {
        if self.runs >= MAX_RUNS {
            return false;
        }
        self.runs += 1;
        // Unwind safety: a simulation that panicked is dropped with all its state.
        let outcome = catch_unwind(AssertUnwindSafe(|| run_plan(plan.clone(), self.options)));
        let report = outcome.ok();
        let failing = match &report {
            None => Some(Failing::Panic),
            Some(report) => {
                report.violation.as_ref().map(|violation| Failing::Invariant(violation.invariant))
            }
        };
        if failing != Some(self.failing) {
            return false;
        }
        self.plan = plan;
        self.report = report;
        true
    }

    /// Tries the best plan with a change.
    fn try_change(&mut self, change: impl FnOnce(&mut Plan)) -> bool {
        let mut plan = self.plan.clone();
        change(&mut plan);
        plan != self.plan && self.try_plan(plan)
    }

    /// Removes phases of a directed schedule, and rules and faults of the remaining ones.
    fn remove_phases(&mut self) {
        for at in (0..self.plan.phases.len()).rev() {
            if self.try_change(|plan| drop(plan.phases.remove(at))) {
                continue;
            }
            for rule in (0..self.plan.phases[at].rules.len()).rev() {
                self.try_change(|plan| {
                    plan.phases[at].rules.remove(rule);
                });
            }
            for fault in (0..self.plan.phases[at].faults.len()).rev() {
                self.try_change(|plan| drop(plan.phases[at].faults.remove(fault)));
            }
        }
    }

    /// Removes moves of hostile parties, and kinds of messages from the remaining ones.
    fn remove_moves(&mut self) {
        for at in (0..self.plan.moves.len()).rev() {
            if self.try_change(|plan| drop(plan.moves.remove(at))) {
                continue;
            }
            for kind in Kind::ALL {
                self.try_change(|plan| {
                    if let Some(kinds) = plan.moves[at].action.kinds_mut() {
                        kinds.remove(&kind);
                    }
                });
            }
        }
    }

    /// Removes changes of the members. Without a new replica, none may leave.
    fn remove_changes(&mut self) {
        for at in (0..self.plan.changes.len()).rev() {
            self.try_change(|plan| {
                let (_, removed) = plan.changes.remove(at);
                if removed == MemberChange::Admit(None) {
                    plan.changes.retain(|(_, change)| !matches!(change, MemberChange::Remove(_)));
                }
            });
        }
    }

    /// Removes faults: first half of the list at a time, then ever fewer.
    fn remove_faults(&mut self) {
        let mut count = self.plan.faults.len();
        while count > 0 {
            let mut from = 0;
            while from < self.plan.faults.len() {
                let to = (from + count).min(self.plan.faults.len());
                if !self.try_change(|plan| drop(plan.faults.drain(from..to))) {
                    from = to;
                }
            }
            count /= 2;
        }
    }

    fn remove_participants(&mut self) {
        for index in (0..self.plan.byzantine_behaviours.len()).rev() {
            self.try_change(|plan| _ = plan.byzantine_behaviours.remove(index));
        }
        for index in (0..self.plan.hostile.len()).rev() {
            self.try_change(|plan| _ = plan.hostile.remove(index));
        }
        self.try_change(|plan| plan.authority = None);
        self.try_change(|plan| plan.has_lock = false);
        self.try_change(|plan| plan.twins = None);
        for replicas in 4..self.plan.replicas {
            if self.try_change(|plan| keep_replicas(plan, replicas)) {
                break;
            }
        }
        while self.plan.clients > 1 && self.try_change(|plan| plan.clients -= 1) {}
    }

    fn reduce_load(&mut self) {
        self.try_change(|plan| plan.isolates_recovering = false);
        self.try_change(|plan| plan.network = GOOD_NETWORK);
        self.try_change(|plan| plan.network.replayed = 0);
        self.try_change(|plan| plan.network.duplicated = 0);
        self.try_change(|plan| plan.network.lost = 0);
        while self.plan.operations > 1 && self.try_change(|plan| plan.operations /= 2) {}
        self.try_change(|plan| plan.operations = plan.operations.saturating_sub(1).max(1));
        while self
            .try_change(|plan| plan.authority.iter_mut().for_each(|actors| actors.rounds /= 2))
        {
        }
        self.try_change(|plan| plan.keys = 1);
        self.try_change(|plan| plan.settings.term = quorate_core::types::Span::seconds(20));
        self.try_change(|plan| plan.heals_at.0 = plan.heals_at.0 * 2 / 3);
    }
}

/// Reduces the cluster to this many replicas, with at most `f` byzantine ones.
fn keep_replicas(plan: &mut Plan, replicas: u16) {
    let is_kept = |id: &ReplicaId| id.0 < replicas;
    plan.replicas = replicas;
    plan.byzantine_behaviours.retain(|(id, _)| is_kept(id));
    plan.twins = plan.twins.filter(is_kept);
    plan.faults.retain(|(_, fault)| fault.replicas().iter().all(is_kept));
    plan.changes.retain(|(_, change)| {
        !matches!(change, MemberChange::Remove(_)) && change.leaving().iter().all(is_kept)
    });
    if plan.control.is_none() {
        let twins = usize::from(plan.twins.is_some());
        let max = plan.max_faulty().saturating_sub(twins);
        let kept: Vec<ReplicaId> = plan.byzantine().into_iter().take(max).collect();
        plan.byzantine_behaviours.retain(|(id, _)| kept.contains(id));
        plan.players.retain(|id| kept.contains(id));
    }
}
