//! Draws directed schedules and changes them.
//!
//! They are short and fast: four replicas, small windows, a good network. Most faults and rules
//! name the same two replicas. Most attacks need one replica that knows more than the others, and
//! one that is behind.

use super::draw::{INTERRUPTED, add_interrupted_recovery, any_client, any_replica, one_of};
use super::{
    CRASH_POINTS, ClientAttack, EVENTS, Event, Fate, Fault, GOOD_NETWORK, MESSAGE_KINDS,
    MessageKinds, Numbers, Phase, Plan, ReplicaSet, Rule, Trigger, Views,
};
use quorate_byzantine::behaviours;
use quorate_core::random::Random;
use quorate_core::types::{Instant, ReplicaId, Span};

const MAX_PHASES: usize = 10;

/// Maximum rules, and maximum faults, of a phase.
const MAX_PER_PHASE: usize = 4;

/// Faults and rules that name one of the two focused replicas, per thousand.
const FOCUSED: u64 = 800;

/// Schedules in which a fault is planned to move to another replica, per thousand.
const MOVING: u64 = 750;

/// Schedules that begin with a recovery, per thousand.
const RECOVERING: u64 = 250;

/// Rules that set one replica apart from the others, per thousand.
const SEPARATING: u64 = 400;

/// Time at which everything heals at the latest.
pub(super) const LATEST_HEALING: Instant = Instant(20_000_000);

/// Turns a plan into a directed schedule.
pub(super) fn direct(random: &mut Random, plan: &mut Plan) {
    shorten(random, plan);
    plan.focus = [any_replica(random, plan), any_replica(random, plan)];
    plan.heals_at = LATEST_HEALING;
    for _ in 0..random.between(2, 6) {
        let phase = draw_phase(random, plan);
        plan.phases.push(phase);
    }
    if random.in_thousand(MOVING) {
        add_moving_fault(random, plan);
    }
    plan.isolates_recovering = random.in_thousand(500);
    if random.in_thousand(RECOVERING) {
        prepend_recovery(random, plan);
    }
    if random.in_thousand(INTERRUPTED) {
        let replica = focused_replica(random, plan);
        add_interrupted_recovery(random, plan, replica, Span::milliseconds(300));
    }
}

/// Removes the random faults of a plan, and makes its cluster small and its timers short.
pub(super) fn shorten(random: &mut Random, plan: &mut Plan) {
    plan.replicas = 4;
    plan.clients = u32::try_from(random.between(1, 3)).unwrap_or(1);
    plan.operations = random.between(4, 24) / u64::from(plan.clients) + 2;
    plan.max_pause = Span::milliseconds(random.between(10, 100));
    plan.is_busy = random.in_thousand(800);
    // With fast retries, backups learn of requests and suspect a primary that ignores them.
    plan.retry_interval = Span::milliseconds(random.between(10, 100));
    plan.hostile = Vec::from_iter(random.in_thousand(300).then_some(ClientAttack::ProbesRights));
    plan.byzantine_behaviours.clear();
    plan.twins = None;
    plan.faults.clear();
    plan.large_values = false;
    plan.max_step_delay = Span(0);
    plan.network = GOOD_NETWORK;
    plan.healed_network = GOOD_NETWORK;
    plan.parameters.checkpoint_interval = one_of(random, &[2, 4, 4, 8]);
    plan.parameters.window = plan.parameters.checkpoint_interval * random.between(2, 3);
    plan.parameters.recovery_spacing = Span::milliseconds(one_of(random, &[0, 50, 300]));
    plan.parameters.bundle_operations = 2;
    plan.parameters.client_window = one_of(random, &[4, 6, 12, 512]);
    let settings = &mut plan.settings;
    settings.view_change_timeout = Span::milliseconds(random.between(60, 200));
    settings.max_view_change_timeout = Some(Span::seconds(1));
    settings.status_interval = Span::milliseconds(random.between(25, 60));
    settings.fetch_timeout = Span::milliseconds(random.between(20, 50));
    settings.shared_checks_timeout = Span::milliseconds(random.between(5, 15));
    settings.term = Span::milliseconds(one_of(random, &[300, 4_000, 4_000, 4_000]));
    settings.batching_delay = Span(0);
    settings.pipeline = random.between(2, 8);
}

/// Adds phases around a recovery. One replica is set apart before the recovery, and one near its
/// end.
fn prepend_recovery(random: &mut Random, plan: &mut Plan) {
    let recovering = focused_replica(random, plan);
    let other = any_replica(random, plan);
    let max_duration = Span::milliseconds(800);
    let until = |event, by| Phase { ends: Trigger { event, by }, ..Phase::timed(max_duration) };
    let rules = vec![draw_separating_rule(random, recovering)];
    let before = Phase { rules, ..until(Event::AsksForView, Some(recovering)) };
    // A view-change leaves only after it is on disk.
    let pause = Phase::timed(Span::milliseconds(10));
    let faults = vec![Fault::LoseDisk(recovering)];
    let during = Phase { faults, ..until(Event::NearsEpochEnd, None) };
    let rules = vec![draw_separating_rule(random, other)];
    let end = Phase { rules, ..until(Event::MayVote, Some(recovering)) };
    plan.phases.splice(..0, [before, pause, during, end]);
}

/// Lets one replica misbehave, and another one right after its repair (M-4).
fn add_moving_fault(random: &mut Random, plan: &mut Plan) {
    let first = focused_replica(random, plan);
    let next = any_replica(random, plan);
    if first != next {
        plan.phases[0].faults.push(Fault::TurnByzantine(first, draw_behaviours(random)));
    }
    let phase = 1 + index(random, plan.phases.len() - 1);
    plan.phases[phase].faults.push(Fault::MoveTo(next, draw_behaviours(random)));
}

/// Changes a directed schedule in one to three places.
pub(super) fn mutate(random: &mut Random, plan: &mut Plan) {
    for _ in 0..one_of(random, &[1, 1, 2, 3]) {
        match random.below(12) {
            0 | 1 if plan.phases.len() < MAX_PHASES => {
                let at = index(random, plan.phases.len() + 1);
                let phase = draw_phase(random, plan);
                plan.phases.insert(at, phase);
            }
            2 if plan.phases.len() > 1 => {
                plan.phases.remove(index(random, plan.phases.len()));
            }
            3 => {
                plan.operations = random.between(2, 24);
                plan.max_pause = Span::milliseconds(random.between(10, 100));
            }
            4 => plan.isolates_recovering = !plan.isolates_recovering,
            _ => {
                let at = index(random, plan.phases.len());
                let mut phase = plan.phases[at].clone();
                change_phase(random, plan, &mut phase);
                plan.phases[at] = phase;
            }
        }
    }
}

fn change_phase(random: &mut Random, plan: &Plan, phase: &mut Phase) {
    match random.below(8) {
        0 | 1 if phase.rules.len() < MAX_PER_PHASE => phase.rules.push(draw_rule(random, plan)),
        2 if !phase.rules.is_empty() => drop(phase.rules.remove(index(random, phase.rules.len()))),
        3 if phase.faults.len() < MAX_PER_PHASE => phase.faults.push(draw_fault(random, plan)),
        4 if !phase.faults.is_empty() => {
            phase.faults.remove(index(random, phase.faults.len()));
        }
        5 => phase.ends = draw_trigger(random, plan),
        6 => phase.max_duration = max_duration(random),
        _ => {
            let count = phase.rules.len();
            if let Some(rule) = phase.rules.get_mut(index(random, count)) {
                let new = draw_rule(random, plan);
                match random.below(5) {
                    0 => rule.kinds = new.kinds,
                    1 => {
                        rule.from = new.from;
                        rule.to = new.to;
                    }
                    2 => {
                        rule.views = new.views;
                        rule.numbers = new.numbers;
                    }
                    3 => rule.fate = new.fate,
                    _ => rule.phases = new.phases,
                }
            }
        }
    }
}

fn index(random: &mut Random, count: usize) -> usize {
    usize::try_from(random.below(count as u64)).unwrap_or(0)
}

fn max_duration(random: &mut Random) -> Span {
    Span::milliseconds(one_of(random, &[10, 50, 150, 400, 800]))
}

fn draw_phase(random: &mut Random, plan: &Plan) -> Phase {
    let faults = (0..one_of(random, &[0, 0, 1, 1, 2])).map(|_| draw_fault(random, plan)).collect();
    let rules = (0..one_of(random, &[0, 1, 1, 2, 3])).map(|_| draw_rule(random, plan)).collect();
    Phase { faults, rules, ends: draw_trigger(random, plan), max_duration: max_duration(random) }
}

fn draw_trigger(random: &mut Random, plan: &Plan) -> Trigger {
    let by = random.in_thousand(500).then(|| focused_replica(random, plan));
    Trigger { event: one_of(random, &EVENTS), by }
}

fn focused_replica(random: &mut Random, plan: &Plan) -> ReplicaId {
    if random.in_thousand(FOCUSED) {
        one_of(random, &plan.focus)
    } else {
        any_replica(random, plan)
    }
}

/// Draws a rule by which only this replica prepares or decides, or only this replica stays behind.
fn draw_separating_rule(random: &mut Random, replica: ReplicaId) -> Rule {
    let separations = [
        (MessageKinds::Prepares, ReplicaSet::AllBut(replica)),
        (MessageKinds::Commits, ReplicaSet::AllBut(replica)),
        (MessageKinds::Ordering, ReplicaSet::Only(replica)),
        (MessageKinds::NewViews, ReplicaSet::Only(replica)),
    ];
    let (kinds, to) = one_of(random, &separations);
    Rule {
        kinds,
        from: ReplicaSet::All,
        to,
        views: one_of(random, &[Views::All, Views::Old]),
        numbers: Numbers::All,
        fate: one_of(random, &[Fate::Dropped, Fate::Held]),
        phases: one_of(random, &[1, 1, 2, 3]),
    }
}

fn draw_rule(random: &mut Random, plan: &Plan) -> Rule {
    let replica = focused_replica(random, plan);
    if random.in_thousand(SEPARATING) {
        return draw_separating_rule(random, replica);
    }
    let (from, to) = match random.below(8) {
        0 => (ReplicaSet::All, ReplicaSet::All),
        1 | 2 => (ReplicaSet::All, ReplicaSet::Only(replica)),
        3 | 4 => (ReplicaSet::All, ReplicaSet::AllBut(replica)),
        5 | 6 => (ReplicaSet::Only(replica), ReplicaSet::All),
        _ => (ReplicaSet::Only(replica), ReplicaSet::Only(focused_replica(random, plan))),
    };
    let kinds = one_of(random, &MESSAGE_KINDS);
    Rule {
        kinds,
        from,
        to,
        views: one_of(random, &[Views::All, Views::All, Views::All, Views::Old, Views::New]),
        numbers: match random.below(6) {
            0 => Numbers::Above(random.below(3)),
            1 => Numbers::OfCheckpoints,
            _ => Numbers::All,
        },
        fate: one_of(random, &[Fate::Dropped, Fate::Held]),
        phases: one_of(random, &[1, 1, 1, 2, 3, 5]),
    }
}

/// Behaviours that help most in directed schedules; a repeated name is drawn more often.
const FAVOURED: [&str; 4] = ["supporter", "supporter", "silent", "hider"];

fn draw_behaviours(random: &mut Random) -> Vec<&'static str> {
    let roles = behaviours();
    let mut behaviours: Vec<&'static str> = Vec::new();
    for _ in 0..one_of(random, &[1, 1, 2]) {
        let behaviour = if random.in_thousand(500) {
            one_of(random, &FAVOURED)
        } else {
            roles[index(random, roles.len())].name
        };
        if !behaviours.contains(&behaviour) {
            behaviours.push(behaviour);
        }
    }
    behaviours
}

fn draw_fault(random: &mut Random, plan: &Plan) -> Fault {
    let replica = focused_replica(random, plan);
    let client = any_client(random, plan);
    let short = Span::milliseconds(random.between(1, 100));
    match random.below(18) {
        16 | 17 => Fault::ReplayKeys(replica),
        0..=2 => Fault::LoseDisk(replica),
        3..=5 => Fault::TurnByzantine(replica, draw_behaviours(random)),
        6 => Fault::Repair(replica),
        7 => Fault::Recover(replica),
        8 => Fault::CrashPrimary(short),
        9 => Fault::CrashAt(replica, one_of(random, &CRASH_POINTS), short),
        10 => Fault::RestartAll,
        11 => Fault::CrashAll,
        12 => Fault::LoseDiskUnnoticed(replica),
        13 => Fault::Pause(replica, short),
        _ => Fault::ClientRestarts(client),
    }
}
