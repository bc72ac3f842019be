//! Checks that backups leave a failed primary and keep a working one.

use super::{Checker, Invariant, Observation};
use quorate_core::types::{Epoch, Instant, ReplicaId};
use quorate_replica::ViewChangeReason;
use std::collections::{BTreeMap, BTreeSet};

/// Steps that a backup may take after its timeout before it leaves the view.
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

/// Observed waits and entered views.
#[derive(Default)]
pub(super) struct PrimaryChecks {
    waits: BTreeMap<ReplicaId, Wait>,
    /// Replicas whose primaries must be kept, once the network has healed.
    reliable: Option<BTreeSet<ReplicaId>>,
    /// Epoch and view that each replica entered since then.
    entered: BTreeMap<ReplicaId, (Epoch, u64)>,
}

impl PrimaryChecks {
    /// Forgets a replica whose process ended.
    pub(super) fn forget(&mut self, id: ReplicaId) {
        self.waits.remove(&id);
        self.entered.remove(&id);
    }
}

impl Checker {
    /// Checks that a backup leaves a view in which nothing is executed for its timeout (VC-1).
    ///
    /// This applies only if the backup holds a request and no replica has executed more.
    pub(super) fn check_wait(&mut self, id: ReplicaId, seen: &Observation) {
        let ahead = self.highest_executed.values().any(|other| *other > seen.executed);
        if !seen.waits || ahead || self.primary(self.epoch_of(id), seen.view) == id {
            self.primaries.waits.remove(&id);
            return;
        }
        let (view, executed, now) = (seen.view, seen.executed, seen.instant);
        let new = Wait { view, executed, since: now, late: None };
        let wait = self.primaries.waits.entry(id).or_insert(new);
        if (wait.view, wait.executed) != (view, executed) {
            *wait = new;
        }
        let since = wait.since;
        if now <= since.plus(seen.view_change_timeout) {
            return;
        }
        let (first, steps) = wait.late.get_or_insert((now, 0));
        *steps += 1;
        if *steps > STEPS && now > first.plus(seen.view_change_timeout) {
            let problem =
                format!("{id:?} has waited since {since:?} and does not leave the view: {seen:?}");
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

    /// Checks that only proven-faulty primaries are accused or skipped (EV-2).
    pub(super) fn check_skipped_primaries(
        &mut self,
        id: ReplicaId,
        left: u64,
        to: u64,
        why: ViewChangeReason,
    ) {
        let first = if why == ViewChangeReason::ProvenFaulty { left } else { left + 1 };
        // The replica follows others. It accuses no primary.
        if why == ViewChangeReason::Joined {
            return;
        }
        let epoch = self.epoch_of(id);
        let primaries = (first..to).map(|view| self.primary(epoch, view));
        let skipped: Vec<ReplicaId> =
            primaries.filter(|primary| !self.may_skip(epoch, *primary)).collect();
        if !skipped.is_empty() {
            let problem =
                format!("{id:?} went from v{left} to v{to}, past correct {skipped:?}: {why:?}");
            self.fail(Invariant::FalseAccusation, problem);
        }
    }

    /// Whether there may be evidence against a primary: it was byzantine or lost data in the epoch.
    pub(super) fn may_skip(&self, epoch: Epoch, primary: ReplicaId) -> bool {
        !self.allows_faulty_primaries && !self.is_accountable(primary, epoch)
    }

    /// Checks that no replica leaves a working primary after the network has healed.
    ///
    /// The view must be entered by all these replicas. Rotation is allowed, and so is suspicion of
    /// slowness: byzantine replicas can distort that measurement, and each false alarm makes it
    /// less strict. They can also pretend to have left the view.
    pub(super) fn check_left_primary(&mut self, id: ReplicaId, left: u64, why: ViewChangeReason) {
        let Some(reliable) = &self.primaries.reliable else { return };
        let epoch = self.epoch_of(id);
        let primary = self.primary(epoch, left);
        let is_allowed = matches!(
            why,
            ViewChangeReason::Rotation | ViewChangeReason::Slow | ViewChangeReason::ReplicaLeft
        );
        // Other replicas may reach the checkpoint of a rotation first.
        let rotates = self.configuration(epoch).parameters.rotation > 0;
        let is_allowed = is_allowed || rotates && why == ViewChangeReason::Joined;
        let entered = Some(&(epoch, left));
        let members = || reliable.iter().filter(|replica| self.is_member(epoch, **replica));
        let all_entered = members().all(|replica| self.primaries.entered.get(replica) == entered);
        let is_enough = members().count() >= self.quorum(epoch);
        let must_stay =
            all_entered && is_enough && reliable.contains(&primary) && reliable.contains(&id);
        self.primaries.entered.remove(&id);
        if must_stay && !is_allowed {
            let problem =
                format!("{id:?} left v{left} although its primary {primary:?} works: {why:?}");
            self.fail(Invariant::Progress, problem);
        }
    }
}
