//! A schedule that restarts replicas while their votes are open (OP-3, OP-4). Random faults rarely
//! do.

use super::{Event, Fate, Fault, MessageKinds, Numbers, Phase, Plan, ReplicaSet, Rule};
use super::{Trigger, Views};
use quorate_core::types::Span;

/// Replaces the phases of a directed schedule.
pub(super) fn restart_with_open_votes(plan: &mut Plan) {
    use MessageKinds::{Commits, Prepares, Proposals};
    let behind = plan.focus[0];
    let all = ReplicaSet::All;
    let one = ReplicaSet::Only(behind);
    let lose = |kinds, to, numbers, phases| {
        let from = all;
        let views = Views::All;
        let fate = Fate::Dropped;
        Rule { kinds, from, to, views, numbers, fate, phases }
    };
    let phase = |faults: &[Fault], rules: &[Rule], event, milliseconds| Phase {
        faults: faults.to_vec(),
        rules: rules.to_vec(),
        ends: Trigger { event, by: Some(behind) },
        max_duration: Span::milliseconds(milliseconds),
    };
    let undecided = [lose(Commits, all, Numbers::All, 2), lose(Proposals, one, Numbers::All, 2)];
    let gap = [lose(Prepares, all, Numbers::OfCheckpoints, 1)];
    plan.phases = vec![
        phase(&[], &[], Event::NearsCheckpoint, 800),
        // One replica votes for some chosen batches, and gets the others only after a crash.
        phase(&[], &undecided, Event::EntersView, 800),
        phase(&[], &[], Event::Never, 20),
        phase(&[Fault::CrashAll], &[], Event::Stable, 800),
        // Without certificates, nothing syncs the reserved votes.
        phase(&[], &[lose(Prepares, all, Numbers::All, 1)], Event::Never, 50),
        phase(&[Fault::CrashAll], &[], Event::Stable, 800),
        // A clean shutdown releases the reservations. The next new-view has gaps.
        phase(&[Fault::RestartAll], &gap, Event::EntersView, 800),
    ];
    plan.changes.clear();
    plan.is_busy = true;
    plan.settings.vote_reservation = 16;
}
