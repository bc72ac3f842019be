//! Runs in which anybody attempts anything, and the model decides what must happen.

use super::Plan;
use super::draw::one_of;
use quorate_core::random::Random;
use quorate_message::command::MAX_ADMINS;

/// The parties of a run, and what their clients attempt. These clients are called *actors*.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Authority {
    /// The number of administrators in the genesis.
    pub parties: usize,
    /// How many of them must approve a change.
    pub needed: u16,
    /// The number of actors in the genesis.
    pub actors: usize,
    /// How often some of them send requests.
    pub rounds: u64,
    pub theme: Theme,
}

/// What the actors do most of the time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Theme {
    /// They propose and approve changes of all kinds.
    Governance,
    /// They work on keys that have a policy.
    SharedRecords,
}

/// Random runs with actors, per thousand.
const WITH_ACTORS: u64 = 200;

/// Actors may remove replicas. Up to this size, that cannot reduce `f`.
const MAX_REPLICAS: u16 = 6;

/// Separates this random stream from that of the other parts of a plan.
const AUTHORITY: u64 = 0x6175_7468_6f72_6974;

/// Gives some plans actors. They replace the planned changes, which rely on certain administrators.
pub(super) fn draw(seed: u64, plan: &mut Plan) {
    let mut random = Random::new(seed ^ AUTHORITY);
    if plan.replicas > MAX_REPLICAS || plan.is_busy || !random.in_thousand(WITH_ACTORS) {
        return;
    }
    // With few parties, thresholds are met and missed most often.
    let max_parties = one_of(&mut random, &[3, 5, 5, MAX_ADMINS as u64]);
    let parties = random.between(1, max_parties);
    let theme = if random.in_thousand(500) { Theme::Governance } else { Theme::SharedRecords };
    plan.authority = Some(Authority {
        parties: parties as usize,
        needed: random.between(1, parties) as u16,
        actors: (parties + random.between(1, 3)) as usize,
        rounds: random.between(30, 100),
        theme,
    });
    plan.changes.clear();
    plan.hostile.clear();
    if theme == Theme::SharedRecords {
        plan.operations = 1;
        plan.has_lock = false;
    }
}
