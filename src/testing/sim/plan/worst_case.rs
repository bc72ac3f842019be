//! Gives the hostile parties of a run what they would otherwise have to earn.
//!
//! The correct replicas begin with timeouts and remembered response times anywhere up to their
//! ceilings, and one of them may be down for a while. Such a run enforces the worst case of the
//! specification, instead of the usual wait.

use super::draw::one_of;
use super::{Fault, Plan};
use crate::Options;
use quorate_core::random::Random;
use quorate_core::types::{Instant, ReplicaId, Span};

/// The replicas have started by then.
const BEGIN: Instant = Instant(400_000);

/// A grown timeout halves after sixteen times its length, so we let it grow again this often.
const GRANT_INTERVAL: Span = Span::seconds(25);

pub(super) fn is_selected(options: &Options) -> bool {
    options.worst_case || (options.is_left_to_the_seed() && options.seed % 300 == 67)
}

pub(super) fn draw_ceiling(random: &mut Random, plan: &mut Plan) {
    plan.enforces_worst_case = true;
    let other = [1, 2].map(|seconds| Some(Span::seconds(seconds)));
    plan.settings.max_view_change_timeout = one_of(random, &[None, None, None, other[0], other[1]]);
}

/// Draws the times of each correct replica, again and again until `end`.
pub(super) fn draw_slow_links(
    random: &mut Random,
    plan: &Plan,
    end: Instant,
) -> Vec<(Instant, Fault)> {
    let mut faults = Vec::new();
    for at in (BEGIN.0..end.0).step_by(GRANT_INTERVAL.0 as usize).map(Instant) {
        faults.extend(correct_replicas(plan).into_iter().map(|id| (at, slow_links(random, id))));
    }
    faults
}

/// Draws the outage of a correct replica, which begins before `latest`. A short one matters too,
/// because a replica that has crashed sits out the rest of its view (OP-4).
pub(super) fn draw_outage(
    random: &mut Random,
    plan: &Plan,
    latest: Instant,
) -> Vec<(Instant, Fault)> {
    let id = one_of(random, &correct_replicas(plan));
    let begin = Instant(random.between(BEGIN.0, latest.0));
    let end = begin.plus(Span::milliseconds(one_of(random, &[10, 10, 1_000, 10_000, 40_000])));
    let stop = if random.in_thousand(700) { Fault::Crash(id) } else { Fault::Stop(id) };
    let mut faults = vec![(begin, stop), (end, Fault::Restart(id))];
    if random.in_thousand(500) {
        faults.push((end.plus(Span::milliseconds(100)), slow_links(random, id)));
    }
    faults
}

/// The replica cuts both times down to their ceilings, so most draws end up there.
fn slow_links(random: &mut Random, id: ReplicaId) -> Fault {
    let mut draw = || {
        let anywhere = Span::milliseconds(random.below(8_000));
        one_of(random, &[anywhere, Span::seconds(60), Span::seconds(60)])
    };
    Fault::AssumeSlowLinks { id, timeout: draw(), response_time: draw() }
}

fn correct_replicas(plan: &Plan) -> Vec<ReplicaId> {
    let hostile = plan.byzantine();
    (0..plan.replicas).map(ReplicaId).filter(|id| !hostile.contains(id)).collect()
}
