//! Runs in which `f` whole parties are hostile, and nothing else goes wrong.

use super::costs::use_defaults_without_faults;
use super::draw::one_of;
use super::{ClientAttack, Fault, GOOD_NETWORK, NetworkConditions, Plan, worst_case};
use crate::Options;
use crate::clock::TRUE_RATE;
use quorate_byzantine::find_behaviour;
use quorate_core::model::Signatures;
use quorate_core::random::Random;
use quorate_core::types::{Instant, ReplicaId, Span};

/// Long enough for a hostile term of full length, and for two rounds of short ones.
const DURATION: Span = Span::seconds(120);

/// The behaviours that cost time, and leave no evidence.
const BEHAVIOURS: [&str; 8] = [
    "holding-primary",
    "holding-primary",
    "staller",
    "censor",
    "slow-primary",
    "withholder",
    SLOW_SOURCE,
    SLOW_SOURCE,
];

const SLOW_SOURCE: &str = "transfer-forcer";
const ABSTAINER: &str = "mute-after-prepare";

pub(super) fn is_selected(options: &Options) -> bool {
    let is_chosen_by_seed = options.is_left_to_the_seed() && options.seed % 300 == 217;
    options.hostile_party || is_chosen_by_seed || worst_case::is_selected(options)
}

pub(super) fn draw(random: &mut Random, plan: &mut Plan, options: &Options) {
    use_defaults_without_faults(plan);
    plan.has_hostile_party = true;
    plan.replicas = options.replicas.unwrap_or(one_of(random, &[4, 4, 7]));
    plan.signatures = Signatures::Modelled;
    plan.network = NetworkConditions { max_delay: Span::milliseconds(25), ..GOOD_NETWORK };
    plan.healed_network = plan.network;
    plan.heals_at = Instant(0).plus(DURATION);

    // The honest clients are light, and never stop.
    plan.clients = 2;
    plan.siblings = 0;
    plan.is_busy = true;
    plan.max_pause = Span::seconds(2);

    plan.hostile = vec![ClientAttack::ServesItsParty; 2];
    plan.hostile_first = false;
    plan.sends_bad_signatures = false;
    plan.behaviour_period = Span::seconds(random.between(2, 40));
    let chosen = options.behaviour.as_deref().and_then(|name| find_behaviour(name).ok());
    let mut position = random.below(plan.replicas.into());
    for _ in 0..plan.max_faulty() {
        let id = ReplicaId((position % u64::from(plan.replicas)) as u16);
        for _ in 0..random.between(1, 2) {
            let name = chosen.as_ref().map_or(one_of(random, &BEHAVIOURS), |kind| kind.name);
            plan.byzantine_behaviours.push((id, name));
        }
        plan.faults.extend(stop_clock_again_and_again(random, id));

        // Hostile primaries in a row cause the longest waits.
        position += one_of(random, &[1, 1, 2, 3]);
    }
    if worst_case::is_selected(options) {
        grant_allowances(random, plan);
    }
    plan.faults.sort();

    // A third client gives a slow source a tree that it can send level by level.
    if plan.byzantine_behaviours.iter().any(|(_, name)| *name == SLOW_SOURCE) {
        plan.hostile.push(ClientAttack::ServesItsParty);
    }
}

fn grant_allowances(random: &mut Random, plan: &mut Plan) {
    worst_case::draw_ceiling(random, plan);
    let slow_links = worst_case::draw_slow_links(random, plan, plan.heals_at);
    plan.faults.extend(slow_links);
    if random.in_thousand(700) {
        let outage = worst_case::draw_outage(random, plan, Instant(DURATION.0 / 3));
        plan.faults.extend(outage);
    }

    // Without the parties' votes, the cluster depends on every correct replica.
    let abstainers = plan.byzantine().into_iter().map(|id| (id, ABSTAINER));
    plan.byzantine_behaviours.extend(abstainers);
}

/// The clock jumps ahead, and stands still until it is as far behind (NC-6).
fn stop_clock_again_and_again(random: &mut Random, id: ReplicaId) -> Vec<(Instant, Fault)> {
    let mut faults = Vec::new();
    for begin in (0..DURATION.0).step_by(Span::seconds(25).0 as usize).map(Instant) {
        let leeway = Span::seconds(random.between(1, 9));
        let end = begin.plus(leeway.times(2));
        let jump = Fault::ClockJump(id, leeway.0.cast_signed());
        faults.extend([(begin, jump.clone()), (begin, Fault::WallRate(id, 0))]);
        faults.extend([(end, jump), (end, Fault::WallRate(id, TRUE_RATE))]);
    }
    faults
}
