//! Runs in which some replicas get a release that executes an operation differently (CP-9, CP-10).

use super::draw::{self, any_replica, one_of};
use super::{Event, Fate, Fault, GOOD_NETWORK, MemberChange, MessageKinds, Numbers, Phase, Plan};
use super::{ReplicaSet, Rule, Trigger, Views};
use crate::Options;
use crate::release::{Disputed, Release};
use quorate_core::random::Random;
use quorate_core::types::{ReplicaId, Span};
use quorate_message::Parameters;

/// The behaviours that decide whether a side has a quorum.
const BEHAVIOURS: [&str; 4] =
    ["silent", "checkpoint-liar", "checkpoint-withholder", "checkpoint-conspirator"];

pub(super) fn is_selected(options: &Options) -> bool {
    options.bad_release || (options.is_left_to_the_seed() && options.seed % 20 == 9)
}

pub(super) fn plan(random: &mut Random, options: &Options) -> Plan {
    let mut plan = draw_background(random, options);
    let mut upgraded = Vec::new();
    let mut others = Vec::from_iter((0..plan.replicas).map(ReplicaId));
    let replicas = u64::from(plan.replicas);
    let sizes = [replicas / 2, replicas.div_ceil(2), random.between(1, replicas - 1)];
    for _ in 0..one_of(random, &sizes) {
        upgraded.push(others.remove(random.below(others.len() as u64) as usize));
    }
    add_upgrade(random, &mut plan, &upgraded);

    let target = one_of(random, &[Release::Old, Release::New]);
    let (mut moving, staying) = match target {
        Release::Old => (upgraded, others),
        Release::New => (others, upgraded),
    };
    add_dispute(random, &mut plan, &staying);
    add_wait(random, &mut plan);
    if random.in_thousand(150) {
        // One operator goes the wrong way first.
        add_rollout(random, &mut plan, &staying[..1], target.other());
        moving.push(staying[0]);
    }
    if random.in_thousand(400) {
        // The rest follow only if the cluster needs them.
        moving.truncate(random.below(moving.len() as u64) as usize);
    }
    add_rollout(random, &mut plan, &moving, target);
    plan.target_release = Some(target);
    plan.heals_at = plan.end_of_phases().plus(Span(1));
    plan
}

/// An ordinary plan, in which the members and the faulty ones among them never change.
fn draw_background(random: &mut Random, options: &Options) -> Plan {
    let replicas = options.replicas.or(Some(one_of(random, &[4, 4, 4, 5, 6, 7])));
    let mut plan = draw::plan(random, &Options { replicas, ..options.clone() });
    plan.faults.retain(|(_, fault)| {
        use Fault::{Damage, DamageAndRestart, MoveTo, Repair};
        !fault.makes_faulty()
            && !matches!(fault, Damage(_) | DamageAndRestart(_) | MoveTo(..) | Repair(_))
    });
    plan.twins = None;
    plan.changes.clear();
    plan.hostile.clear();
    if options.behaviour.is_none() && random.in_thousand(500) {
        for (_, behaviour) in &mut plan.byzantine_behaviours {
            *behaviour = one_of(random, &BEHAVIOURS);
        }
    }

    // Most runs must fill a window within a phase.
    plan.is_busy = true;
    plan.max_pause = Span::milliseconds(60);
    plan.skips_key_wait = true;
    plan.parameters.checkpoint_interval = one_of(random, &[2, 4, 4, 8]);
    plan.parameters.window = plan.parameters.checkpoint_interval * one_of(random, &[2, 3, 4, 4]);
    if random.in_thousand(700) {
        plan.network = GOOD_NETWORK;
    }
    plan
}

/// Upgrades these replicas, and waits for the moment at which the difference is to show.
fn add_upgrade(random: &mut Random, plan: &mut Plan, upgraded: &[ReplicaId]) {
    if random.in_thousand(200) {
        // The first checkpoint is saved before it has a certificate (CP-6).
        let installs = upgraded.iter().map(|id| Fault::Install(*id, Release::New));
        return plan.phases.push(phase(installs.collect(), 0));
    }

    // The new release may find a disputed operation in the log.
    let early = random.in_thousand(100).then_some(Fault::Submit(Disputed::Write));
    plan.phases.push(phase(Vec::from_iter(early), random.below(800)));
    add_rollout(random, plan, upgraded, Release::New);
    if random.in_thousand(300) {
        // The last state of an epoch is saved without a certificate, too.
        let Parameters { checkpoint_interval, window, .. } = plan.parameters;
        let window = window + checkpoint_interval;
        let change = MemberChange::SetWindow { checkpoint_interval, window };
        plan.changes.push((plan.end_of_phases(), change));
        let ends = Trigger { event: Event::EntersLastWindow, by: None };
        plan.phases.push(Phase { ends, ..phase(Vec::new(), 3_000) });
    }
}

/// Submits a disputed operation. Some replicas may learn only much later that their states differ.
fn add_dispute(random: &mut Random, plan: &mut Plan, staying: &[ReplicaId]) {
    let disputed = if random.in_thousand(800) { Disputed::Write } else { Disputed::Read };
    let mut dispute = phase(vec![Fault::Submit(disputed)], random.between(100, 2_000));
    if random.in_thousand(200) {
        dispute.faults.push(Fault::Crash(any_replica(random, plan)));
    } else if random.in_thousand(200) {
        // The side that will give way may certify a state that nobody else fetches.
        dispute.faults.extend(staying.iter().copied().map(Fault::Crash));
    }
    if random.in_thousand(400) {
        let one = any_replica(random, plan);
        let sets = [ReplicaSet::All, ReplicaSet::Only(one), ReplicaSet::AllBut(one)];
        dispute.rules.push(Rule {
            kinds: MessageKinds::Checkpoints,
            views: Views::All,
            numbers: Numbers::Above(0),
            from: ReplicaSet::All,
            to: one_of(random, &sets),
            fate: if random.in_thousand(500) { Fate::Held } else { Fate::Dropped },
            phases: random.between(1, 8) as usize,
        });
    }
    plan.phases.push(dispute);
}

/// Adds what happens until the operators have understood the problem.
fn add_wait(random: &mut Random, plan: &mut Plan) {
    for _ in 0..random.below(4) {
        let id = any_replica(random, plan);
        let faults = match random.below(6) {
            0 => vec![Fault::CrashAll],
            1 => vec![Fault::RestartAll],
            2 => vec![Fault::Crash(id), Fault::Restart(id)],
            3 => vec![Fault::Submit(Disputed::Write)],
            _ => vec![Fault::SkipDays(random.between(1, 40))],
        };
        plan.phases.push(phase(faults, random.below(800)));
    }
}

/// Installs a release on these replicas, one by one or all at once.
fn add_rollout(random: &mut Random, plan: &mut Plan, replicas: &[ReplicaId], release: Release) {
    let at_once = one_of(random, &[1, usize::from(plan.replicas)]);
    for group in replicas.chunks(at_once) {
        let stop = if random.in_thousand(500) { Fault::Stop } else { Fault::Crash };
        let mut faults = Vec::from_iter(group.iter().copied().map(stop));
        faults.extend(group.iter().map(|id| Fault::Install(*id, release)));
        if random.in_thousand(200) {
            // The state of the other release may be half replaced.
            let point = one_of(random, &super::CRASH_POINTS);
            faults.push(Fault::CrashAt(group[0], point, Span::milliseconds(10)));
        }
        plan.phases.push(phase(faults, random.below(400)));
    }
}

fn phase(faults: Vec<Fault>, milliseconds: u64) -> Phase {
    Phase { faults, ..Phase::timed(Span::milliseconds(milliseconds)) }
}
