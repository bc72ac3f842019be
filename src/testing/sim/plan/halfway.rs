//! Runs in which several views in a row end halfway, so that a new-view has to choose between rival
//! certificates (VC-9). Random faults hardly ever achieve that.
//!
//! It takes three views. In the first one, only one replica prepares a batch. The second one begins
//! without that replica's view-change, and so prepares another batch for the same number. The third
//! one then hears of both. These runs also draw longer series, and add restarts, replicas that are
//! behind, and liars. The rules only make all this likely, so `checker::Case` counts what happened.

use super::direct::{LATEST_HEALING, shorten};
use super::draw::{any_replica, one_of};
use super::{
    CRASH_POINTS, CrashPoint, Event, Fate, Fault, MemberChange, MessageKinds, Numbers, Phase, Plan,
    ReplicaSet, Rule, Trigger, Views, change,
};
use crate::Options;
use quorate_core::random::Random;
use quorate_core::types::{Instant, ReplicaId, Span};

/// Runs with byzantine replicas, per thousand.
const WITH_BYZANTINE: u64 = 650;

/// The behaviour that may show one replica different batches for one number.
const ALTERNATING: &str = "alternating-proposer";

/// Behaviours that lie about views or proposals, but still help to form quorums.
const BEHAVIOURS: [&str; 3] = ["hider", "two-new-views", ALTERNATING];

/// Runs whose first series of views is at the end of an epoch, per thousand.
const AT_END_OF_EPOCH: u64 = 350;

/// Views in which replicas crash or restart, per thousand.
const WITH_RESTARTS: u64 = 400;

/// The number of phases of a view: its beginning, its stall, and the change to the next one.
const PHASES_OF_VIEW: usize = 3;

/// The time after which a phase ends, if its event has not come.
const PATIENCE: Span = Span::milliseconds(1_500);

pub(super) fn is_selected(options: &Options) -> bool {
    // No seed with this remainder selects another kind of run, such as a bad release.
    options.halfway || (options.is_left_to_the_seed() && options.seed % 5 == 1)
}

pub(super) fn draw(random: &mut Random, plan: &mut Plan, options: &Options) {
    shorten(random, plan);
    plan.replicas = options.replicas.unwrap_or(one_of(random, &[4, 4, 4, 4, 4, 4, 4, 7]));
    plan.heals_at = LATEST_HEALING;
    plan.changes.clear();
    plan.parameters.protocol_version = change::first_version(options.seed);
    keep_batches_in_progress(random, plan);
    // Each stalled view lasts for a deadline, and only the phases should end views.
    plan.settings.view_change_timeout = Span::milliseconds(random.between(40, 70));
    plan.settings.term = Span::seconds(20);
    plan.settings.vote_reservation = one_of(random, &[0, 4, 16, 16, 64]);

    if options.behaviour.is_some() || random.in_thousand(WITH_BYZANTINE) {
        add_byzantine(random, plan, options);
    }
    if random.in_thousand(AT_END_OF_EPOCH) {
        add_series_at_end_of_epoch(random, plan);
    } else {
        add_series_after_work(random, plan);
    }
    add_series_after_work(random, plan);
}

/// Lets the primary propose several batches at once, because a gap needs a later batch.
fn keep_batches_in_progress(random: &mut Random, plan: &mut Plan) {
    plan.clients = 3;
    plan.operations = 4;
    plan.is_busy = true;
    plan.max_pause = Span::milliseconds(random.between(20, 60));
    plan.parameters.batch_items = random.between(1, 2);
    plan.settings.pipeline = random.between(3, 8);
    plan.settings.eager_batches = plan.settings.pipeline;
}

fn add_byzantine(random: &mut Random, plan: &mut Plan, options: &Options) {
    let all = quorate_byzantine::behaviours();
    let chosen = all.iter().find(|kind| Some(kind.name) == options.behaviour.as_deref());
    let name = chosen.map_or(one_of(random, &BEHAVIOURS), |kind| kind.name);
    if name == ALTERNATING {
        plan.byzantine_behaviours.push((ReplicaId(0), name));
        add_crashes_after_first_votes(random, plan);
    }
    while plan.byzantine().len() < plan.max_faulty() {
        let entry = (any_replica(random, plan), name);
        if !plan.byzantine_behaviours.contains(&entry) {
            plan.byzantine_behaviours.push(entry);
        }
    }
    // Otherwise the first lie would end all later views of these replicas at once.
    plan.keeps_faulty_primaries = true;
}

/// Crashes each backup between sending its first prepare and syncing it. The first primary then
/// repeats its proposal, and may name another batch (OP-4).
fn add_crashes_after_first_votes(random: &mut Random, plan: &mut Plan) {
    let crash = |id| Fault::CrashAt(ReplicaId(id), CrashPoint::FreeSent, draw_outage(random));
    let faults = (1..plan.replicas).map(crash).collect();
    plan.phases.push(Phase { faults, ..until(Event::EntersView) });
    plan.settings.vote_reservation = 16;
}

/// Ends the first epoch, and lets a series of views compete for its last numbers (EP-16).
fn add_series_at_end_of_epoch(random: &mut Random, plan: &mut Plan) {
    let checkpoint_interval = plan.parameters.checkpoint_interval;
    let window = plan.parameters.window;
    plan.changes.push((Instant(0), MemberChange::SetWindow { checkpoint_interval, window }));
    // The last window is then so small that the primary proposes all of it at once.
    plan.parameters.checkpoint_interval = 2;
    plan.parameters.window = 4;
    plan.phases.push(until(Event::EntersLastWindow));
    add_series(random, plan);
}

/// Lets the cluster work up to a checkpoint, and then adds a series of views. One replica falls
/// behind meanwhile.
fn add_series_after_work(random: &mut Random, plan: &mut Plan) {
    let first = plan.phases.len();
    plan.phases.push(Phase::timed(Span::milliseconds(random.between(30, 150))));
    plan.phases.push(until(Event::ExecutesCheckpoint));
    add_series(random, plan);

    let behind = ReplicaSet::Only(any_replica(random, plan));
    let phases = plan.phases.len() - first;
    match random.below(5) {
        // The replica executes everything, but its window does not move.
        0 => {
            let rule = Rule { phases, ..lose(MessageKinds::Checkpoints, behind) };
            plan.phases[first].rules.push(rule);
        }
        // The replica will have to fetch a state while the views change.
        1 | 2 => {
            let phases = random.between(2, 4) as usize;
            plan.phases[first].rules.push(Rule { phases, ..lose(MessageKinds::All, behind) });
        }
        // The checkpoint becomes stable only in the last view, and not at this replica.
        _ => {
            let to_one = Rule { phases: phases - 1, ..lose(MessageKinds::Checkpoints, behind) };
            let to_all =
                Rule { phases: to_one.phases - PHASES_OF_VIEW, to: ReplicaSet::All, ..to_one };
            plan.phases[first + 1].rules.extend([to_one, to_all]);
        }
    }
}

/// Adds two to four views in a row that end halfway.
fn add_series(random: &mut Random, plan: &mut Plan) {
    let mut alone = any_replica(random, plan);
    add_lone_view(random, plan, alone);
    for _ in 0..one_of(random, &[0, 1, 1, 1, 2]) {
        alone = other_replica(random, plan, alone);
        add_lone_view(random, plan, alone);
    }
    add_overruling_view(random, plan, alone);
}

/// Adds a view in which only one replica prepares some batches, and that ends without its
/// view-change.
fn add_lone_view(random: &mut Random, plan: &mut Plan, alone: ReplicaId) {
    // If the others prepare the later batches, the next view fills the gap with null batches.
    let numbers = one_of(random, &[Numbers::All, Numbers::UpTo(1), Numbers::UpTo(2)]);
    let prepares = Rule { numbers, ..lose(MessageKinds::Prepares, ReplicaSet::AllBut(alone)) };
    add_view(random, plan, vec![prepares], alone);
}

/// Adds a view in which all replicas prepare, except for one that keeps its older certificates. The
/// view ends without the view-change of another replica, which may be the only one to have decided.
fn add_overruling_view(random: &mut Random, plan: &mut Plan, outdated: ReplicaId) {
    let unheard = other_replica(random, plan, outdated);
    let undecided = one_of(random, &[ReplicaSet::All, ReplicaSet::AllBut(unheard)]);
    let prepares = lose(MessageKinds::Prepares, ReplicaSet::Only(outdated));
    let commits = lose(MessageKinds::Commits, undecided);
    add_view(random, plan, vec![prepares, commits], unheard);
}

/// Adds a view that stalls because of these rules, and ends without one replica's view-change.
fn add_view(random: &mut Random, plan: &mut Plan, mut rules: Vec<Rule>, unheard: ReplicaId) {
    rules.push(Rule {
        from: ReplicaSet::Only(unheard),
        fate: one_of(random, &[Fate::Dropped, Fate::Held]),
        ..lose(MessageKinds::ViewChanges, ReplicaSet::All)
    });
    // As the next primary, that replica would put its own view-change into the new-view.
    rules.push(lose(MessageKinds::ViewChanges, ReplicaSet::Only(unheard)));

    // The first phase lets all replicas enter the view, so that their events don't end the others.
    let beginning = Phase { rules, ..Phase::timed(Span::milliseconds(random.between(15, 40))) };
    let mut phases: [Phase; PHASES_OF_VIEW] =
        [beginning, until(Event::AsksForView), until(Event::EntersView)];
    if random.in_thousand(WITH_RESTARTS) {
        let replica = any_replica(random, plan);
        let phase = one_of(random, &[0, 1, 1, 2]);
        phases[phase].faults.push(draw_restart(random, replica));
    }
    plan.phases.extend(phases);
}

fn other_replica(random: &mut Random, plan: &Plan, than: ReplicaId) -> ReplicaId {
    let distance = random.between(1, u64::from(plan.replicas) - 1) as u16;
    ReplicaId((than.0 + distance) % plan.replicas)
}

fn draw_restart(random: &mut Random, replica: ReplicaId) -> Fault {
    match random.below(6) {
        0 | 1 => Fault::CrashAll,
        2 => Fault::RestartAll,
        // At this point, the replica may have sent a vote that its disk lacks.
        3 | 4 => Fault::CrashAt(replica, CrashPoint::FreeSent, draw_outage(random)),
        _ => Fault::CrashAt(replica, one_of(random, &CRASH_POINTS), draw_outage(random)),
    }
}

fn draw_outage(random: &mut Random) -> Span {
    Span::milliseconds(random.between(1, 30))
}

/// A rule that drops these messages for the phases of one view.
fn lose(kinds: MessageKinds, to: ReplicaSet) -> Rule {
    Rule {
        kinds,
        views: Views::All,
        numbers: Numbers::All,
        from: ReplicaSet::All,
        to,
        fate: Fate::Dropped,
        phases: PHASES_OF_VIEW,
    }
}

fn until(event: Event) -> Phase {
    Phase { ends: Trigger { event, by: None }, ..Phase::timed(PATIENCE) }
}
