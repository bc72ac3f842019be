//! Draws and changes the schedules of the search for stalls.
//!
//! In such a schedule, `f` hostile parties play random [`Move`]s against a cluster that has the
//! default settings and a healthy network.

use super::costs::use_defaults_without_faults;
use super::draw::one_of;
use super::{
    Action, Age, ClientAttack, Event, Fault, GOOD_NETWORK, Kind, Link, Move, Phase, Plan,
    ReplicaSet, Tcp, Trigger, worst_case,
};
use crate::Options;
use quorate_core::model::Signatures;
use quorate_core::random::Random;
use quorate_core::types::{Instant, ReplicaId, Span};
use quorate_message::transport::SMALL_BYTES;
use std::collections::BTreeSet;
use std::ops::Range;

/// The cluster starts in the first phase, which therefore has no moves.
const PLAYED_PHASES: Range<usize> = 1..5;

const START: Span = Span::milliseconds(500);

/// The last phase lasts this long for each hostile party. It must be long enough for a wait to
/// exceed its bound.
const LAST_PHASE: Span = Span::seconds(14);

/// The same for the worst case, which may begin only after an outage.
const LAST_PHASE_OF_WORST_CASE: Span = Span::seconds(90);

/// An outage begins before this time, while the earlier phases still run.
const LATEST_OUTAGE: Instant = Instant(8_000_000);

const MAX_MOVES: usize = 12;

/// The events that may end a phase before its time.
const EVENTS: [Event; 7] = [
    Event::Never,
    Event::AsksForView,
    Event::EntersView,
    Event::NearsCheckpoint,
    Event::ExecutesCheckpoint,
    Event::Stable,
    Event::BeginsTransfer,
];

pub(super) fn draw(random: &mut Random, plan: &mut Plan, options: &Options) {
    use_defaults_without_faults(plan);
    plan.has_hostile_party = true;
    plan.replicas = options.replicas.unwrap_or(4);
    plan.signatures = Signatures::Modelled;
    plan.healed_network = GOOD_NETWORK;
    plan.tcp = Some(draw_network(random));
    if options.worst_case {
        worst_case::draw_ceiling(random, plan);
    }

    // One honest client is light, but nearly always has a request open when a stall begins.
    plan.clients = 1;
    plan.siblings = 0;
    plan.is_busy = true;
    plan.max_pause = Span::milliseconds(500);

    plan.hostile = vec![ClientAttack::ServesItsParty];
    plan.hostile_first = false;
    plan.sends_bad_signatures = false;
    let first = one_of(random, if options.worst_case { &[0, 1] } else { &[0, 0, 0, 1] });
    let distance = one_of(random, &[1, 1, 2]);
    let parties = 0..plan.max_faulty() as u16;
    plan.players = parties.map(|party| ReplicaId(first + party * distance)).collect();
    plan.focus = [(); 2].map(|()| draw_correct_replica(random, plan));

    plan.phases = vec![Phase::timed(START)];
    for _ in PLAYED_PHASES.skip(1) {
        plan.phases.push(draw_phase(random, plan));
    }
    let last_phase = if options.worst_case { LAST_PHASE_OF_WORST_CASE } else { LAST_PHASE };
    plan.phases.push(Phase::timed(last_phase.times(plan.players.len() as u64)));
    for _ in 0..random.between(4, 8) {
        plan.moves.push(draw_move(random, plan));
    }

    if options.worst_case && random.in_thousand(500) {
        plan.moves.truncate(2);
        plan.moves.push(abstention());
    }
    let mut allowances = options.worst_case.then(|| Allowances::draw(random, plan));

    for change in &options.changes {
        let mut random = Random::new(*change);
        for _ in 0..random.between(1, 3) {
            match &mut allowances {
                Some(allowances) if random.in_thousand(250) => allowances.mutate(&mut random, plan),
                _ => mutate(&mut random, plan),
            }
        }
    }
    plan.heals_at = plan.end_of_phases();
    if let Some(Allowances { slow_links, outage }) = allowances {
        plan.faults = [slow_links, outage].concat();
        plan.faults.sort();
    }
}

/// An outage costs nothing while the hostile parties vote, so many schedules begin with this move.
fn abstention() -> Move {
    let kinds = [Kind::Proposal, Kind::Prepare, Kind::Commit, Kind::Complaint, Kind::NewView];
    Move { action: Action::Drop(kinds.into()), peers: ReplicaSet::All, phases: PLAYED_PHASES }
}

/// The faults that a search for the worst case may choose, besides the moves.
struct Allowances {
    slow_links: Vec<(Instant, Fault)>,
    outage: Vec<(Instant, Fault)>,
}

impl Allowances {
    fn draw(random: &mut Random, plan: &Plan) -> Allowances {
        let slow_links = worst_case::draw_slow_links(random, plan, plan.end_of_phases());
        let outage = worst_case::draw_outage(random, plan, LATEST_OUTAGE);
        Allowances { slow_links, outage: if random.in_thousand(600) { outage } else { Vec::new() } }
    }

    fn mutate(&mut self, random: &mut Random, plan: &Plan) {
        if random.in_thousand(500) {
            self.slow_links = worst_case::draw_slow_links(random, plan, plan.end_of_phases());
        } else {
            self.outage = worst_case::draw_outage(random, plan, LATEST_OUTAGE);
        }
    }
}

fn mutate(random: &mut Random, plan: &mut Plan) {
    let chosen = random.below(plan.moves.len() as u64) as usize;
    let drawn = draw_move(random, plan);
    match random.below(20) {
        0..=6 if plan.moves.len() < MAX_MOVES => plan.moves.push(drawn),
        7 | 8 if plan.moves.len() > 1 => _ = plan.moves.remove(chosen),
        9 | 10 => plan.moves[chosen].phases = drawn.phases,
        11 => plan.moves[chosen].peers = drawn.peers,
        12..=15 => change_kinds(random, &mut plan.moves[chosen].action),
        16 | 17 => {
            let phase = draw_played_phase(random).min(PLAYED_PHASES.end - 2);
            plan.phases[phase] = draw_phase(random, plan);
        }
        18 => plan.tcp = Some(draw_network(random)),
        _ => plan.moves[chosen].action = drawn.action,
    }
}

fn change_kinds(random: &mut Random, action: &mut Action) {
    let Some(kinds) = action.kinds_mut() else { return };
    let drawn = draw_kinds(random);
    if random.in_thousand(600) {
        kinds.extend(drawn);
    } else {
        kinds.retain(|kind| !drawn.contains(kind));
    }
}

fn draw_network(random: &mut Random) -> Tcp {
    let link = Link { mbits: 1_000, latency: Span(one_of(random, &[100, 500, 2_500])) };
    Tcp { replicas: vec![link], clients: link, limits: Default::default() }
}

fn draw_phase(random: &mut Random, plan: &Plan) -> Phase {
    let event = one_of(random, &EVENTS);
    let by = random.in_thousand(500).then(|| draw_correct_replica(random, plan));
    Phase { ends: Trigger { event, by }, ..Phase::timed(just_before_a_timeout(random, plan)) }
}

fn just_before_a_timeout(random: &mut Random, plan: &Plan) -> Span {
    let silence = plan.settings.view_change_timeout;
    let timeouts = [
        plan.settings.status_interval,
        plan.settings.fetch_timeout,
        silence,
        silence.times(2),
        silence.times(4),
    ];
    let grown = if plan.enforces_worst_case { one_of(random, &[1, 2, 4]) } else { 1 };
    Span(one_of(random, &timeouts).0 * grown * random.between(80, 99) / 100)
}

fn draw_move(random: &mut Random, plan: &Plan) -> Move {
    // Moves combine only if they meet at the same replica, so most of them name the same one.
    let peer = plan.focus[usize::from(random.in_thousand(100))];
    let peers = match random.below(5) {
        0 | 1 => ReplicaSet::All,
        2 | 3 => ReplicaSet::Only(peer),
        _ => ReplicaSet::AllBut(peer),
    };

    let mut phases = PLAYED_PHASES;
    if random.in_thousand(600) {
        phases.start = draw_played_phase(random);
    }
    if random.in_thousand(300) {
        phases.end = draw_played_phase(random).max(phases.start) + 1;
    }
    Move { action: draw_action(random, plan), peers, phases }
}

fn draw_action(random: &mut Random, plan: &Plan) -> Action {
    let window = plan.parameters.window.cast_signed();
    let errors = [-window, -1, 0, 1, window];
    let kinds = draw_kinds(random);
    match random.below(13) {
        0..=3 => Action::Drop(kinds),
        4 => Action::Ignore(kinds),
        5 | 6 => Action::Hold(kinds, just_before_a_timeout(random, plan)),
        7 | 8 => Action::Repeat(kinds, one_of(random, &[Age::First, Age::Latest])),
        9 => {
            Action::Misreport { executed: one_of(random, &errors), stable: one_of(random, &errors) }
        }
        10 => Action::AnswerMinimally,
        _ => Action::FillWindow { value_bytes: one_of(random, &[1, 1, SMALL_BYTES]) },
    }
}

/// Draws anything from a single kind to nearly all of them.
fn draw_kinds(random: &mut Random) -> BTreeSet<Kind> {
    let share = one_of(random, &[0, 200, 500, 900]);
    let mut kinds = BTreeSet::from([one_of(random, &Kind::ALL)]);
    kinds.extend(Kind::ALL.into_iter().filter(|_| random.in_thousand(share)));
    kinds
}

fn draw_played_phase(random: &mut Random) -> usize {
    PLAYED_PHASES.start + random.below(PLAYED_PHASES.len() as u64) as usize
}

fn draw_correct_replica(random: &mut Random, plan: &Plan) -> ReplicaId {
    let correct = (0..plan.replicas).map(ReplicaId).filter(|id| !plan.players.contains(id));
    one_of(random, &Vec::from_iter(correct))
}
