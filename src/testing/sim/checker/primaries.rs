//! Checks complaints: a failed primary is replaced, a working one is kept for its term, and faulty
//! replicas can neither end a view nor choose the next one.

use super::inspection::Observation;
use super::{Checker, Invariant};
use quorate_core::types::{Epoch, Instant, ReplicaId, Span};
use quorate_replica::{ReplicaSettings, ViewChangeReason};
use std::collections::{BTreeMap, BTreeSet};

/// Steps that a backup may take after its timeout before it complains.
const STEPS: u64 = 8;

/// Time during which a backup has work and executes nothing.
#[derive(Clone, Copy)]
struct Wait {
    view: u64,
    executed: u64,
    since: Instant,
    /// When the timeout was first exceeded, and the number of steps since.
    late: Option<(Instant, u64)>,
}

/// A replica's time in one view.
#[derive(Clone, Copy)]
struct Term {
    view: (Epoch, u64),
    /// The last executed number, and when it was executed.
    executed: (u64, Instant),
    /// A lower bound of the busy time.
    busy: Span,
}

/// Observed waits, terms, complaints and entered views.
#[derive(Default)]
pub(super) struct PrimaryChecks {
    waits: BTreeMap<ReplicaId, Wait>,
    terms: BTreeMap<ReplicaId, Term>,
    pub(super) settings: ReplicaSettings,
    /// The highest view that each replica has complained for, in each epoch.
    complaints: BTreeMap<Epoch, BTreeMap<ReplicaId, u64>>,
    /// Replicas whose primaries must be kept, once the network has healed.
    reliable: Option<BTreeSet<ReplicaId>>,
    /// Epoch and view that each replica entered since then.
    entered: BTreeMap<ReplicaId, (Epoch, u64)>,
}

impl PrimaryChecks {
    /// Forgets a replica whose process ended.
    pub(super) fn forget(&mut self, id: ReplicaId) {
        self.waits.remove(&id);
        self.terms.remove(&id);
        self.entered.remove(&id);
    }
}

impl Checker {
    /// Checks that a backup complains about a view in which nothing is executed for its deadline
    /// (VC-2).
    ///
    /// This applies only if the backup holds a request and no replica has executed more. The
    /// request may be one that the primary rightly holds back, so the deadline begins after the
    /// longest such hold (SC-4).
    pub(super) fn check_wait(&mut self, id: ReplicaId, seen: &Observation) {
        let ahead = self.decisions.highest_executed.values().any(|other| *other > seen.executed);
        if !seen.waits || ahead || self.primary(self.epoch_of(id), seen.view) == id {
            self.primaries.waits.remove(&id);
            return;
        }
        let view = seen.view;
        let executed = seen.executed;
        let now = seen.instant;
        let new = Wait { view, executed, since: now, late: None };
        let wait = self.primaries.waits.entry(id).or_insert(new);
        if (wait.view, wait.executed) != (view, executed) {
            *wait = new;
        }
        let since = wait.since;
        let timed_from = since.plus(self.replay.longest_hold());
        if now <= timed_from.plus(seen.view_change_timeout.times(4)) {
            return;
        }
        let (first, steps) = wait.late.get_or_insert((now, 0));
        *steps += 1;
        if *steps > STEPS && now > first.plus(seen.view_change_timeout) {
            let problem =
                format!("{id:?} has waited since {since:?} and does not complain: {seen:?}");
            self.fail(Invariant::Progress, problem);
        }
    }

    /// Expects from now on that replicas keep the primaries among these replicas.
    pub fn expect_stable_primaries(&mut self, reliable: BTreeSet<ReplicaId>) {
        self.primaries.reliable = Some(reliable);
    }

    pub(super) fn record_entered_view(&mut self, id: ReplicaId, view: u64) {
        if self.primaries.reliable.is_some() {
            self.primaries.entered.insert(id, (self.epoch_of(id), view));
        }
    }

    /// Sets the settings of the correct replicas.
    pub fn expect_terms(&mut self, settings: &ReplicaSettings) {
        self.primaries.settings = *settings;
    }

    /// Checks that a backup complains when the longest term is over (VC-20).
    pub(super) fn check_term(&mut self, id: ReplicaId, seen: &Observation) {
        if !seen.is_content || self.primary(self.epoch_of(id), seen.view) == id {
            self.primaries.terms.remove(&id);
            return;
        }
        let ReplicaSettings { term: length, view_change_timeout, status_interval, .. } =
            self.primaries.settings;
        let view = (self.epoch_of(id), seen.view);
        let executed = (seen.executed, seen.instant);
        let new = Term { view, executed, busy: Span::ZERO };
        let term = self.primaries.terms.entry(id).or_insert(new);
        if term.view != view {
            *term = new;
        }
        if term.executed.0 == seen.executed {
            return;
        }
        term.busy = term.busy.plus(seen.instant.since(term.executed.1).min(view_change_timeout));
        term.executed = executed;
        // The complaint follows at the next tick. The timeout may just have been halved.
        let longest = length.max(seen.view_change_timeout.times(8));
        if term.busy > longest.plus(status_interval.times(10)).plus(view_change_timeout) {
            let problem = format!("{id:?} keeps v{} after {:?} of busy time", seen.view, term.busy);
            self.fail(Invariant::Progress, problem);
        }
    }

    /// Returns the correct replicas that have complained for a view or a later one.
    fn complainers(&self, epoch: Epoch, view: u64) -> BTreeSet<ReplicaId> {
        self.primaries
            .complaints
            .get(&epoch)
            .into_iter()
            .flatten()
            .filter(|(_, wanted)| **wanted >= view)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Checks that a complaint has the reason that it claims, and records it.
    pub(super) fn check_complaint(
        &mut self,
        id: ReplicaId,
        left: u64,
        wanted: u64,
        why: ViewChangeReason,
    ) {
        let epoch = self.epoch_of(id);
        let primary = self.primary(epoch, left);
        let others = self.complainers(epoch, wanted);
        let is_justified = match why {
            ViewChangeReason::Joined => !others.is_empty(),
            // Only a correct replica's own reason moves the view.
            _ if wanted != left + 1 => false,
            ViewChangeReason::ProvenFaulty => {
                !self.allows_faulty_primaries && !self.roster.is_accountable(primary, epoch)
            }
            ViewChangeReason::PrimaryResigned => {
                self.complainers(epoch, left + 1).contains(&primary)
                    || !self.roster.is_accountable(primary, epoch)
            }
            _ => true,
        };
        if !is_justified {
            let problem = format!("{id:?} in v{left} wants v{wanted} without cause: {why:?}");
            self.fail(Invariant::FalseAccusation, problem);
        }
        let highest = self.primaries.complaints.entry(epoch).or_default().entry(id).or_default();
        *highest = wanted.max(*highest);
        self.check_working_primary(id, left, why);
    }

    /// Checks that a replica leaves its view only if a quorum may have complained (VC-4).
    pub(super) fn check_complaint_quorum(&mut self, id: ReplicaId, asked: u64) {
        let epoch = self.epoch_of(id);
        let complainers = self.complainers(epoch, asked);
        if !self.may_be_quorum(epoch, &complainers) {
            let problem = format!("{id:?} asks for v{asked}, but only {complainers:?} complained");
            self.fail(Invariant::Certificates, problem);
        }
    }

    /// Checks that no timer expires under a working primary, in a view that all reliable replicas
    /// have entered after the network has healed.
    fn check_working_primary(&mut self, id: ReplicaId, left: u64, why: ViewChangeReason) {
        let Some(reliable) = &self.primaries.reliable else { return };
        let epoch = self.epoch_of(id);
        let primary = self.primary(epoch, left);
        let entered = Some(&(epoch, left));
        let members = || reliable.iter().filter(|replica| self.is_member(epoch, **replica));
        let all_entered = members().all(|replica| self.primaries.entered.get(replica) == entered);
        let is_enough = members().count() >= self.quorum(epoch);
        let must_stay =
            all_entered && is_enough && reliable.contains(&primary) && reliable.contains(&id);
        self.primaries.entered.remove(&id);
        let is_timeout = matches!(why, ViewChangeReason::Silence | ViewChangeReason::Deadline);
        if must_stay && is_timeout {
            let problem =
                format!("{id:?} complains in v{left} although {primary:?} works: {why:?}");
            self.fail(Invariant::Progress, problem);
        }
    }
}
