//! All that callers, operators, clocks and the cluster can do.

use super::cluster::{KEYS, any_keys};
use super::world::{Frozen, Role, World};
use super::{Choices, locks, reads, watches};
use crate::decisions::{Call, Question};
use quorate_core::random::Random;
use quorate_core::types::Span;
use quorate_kv::{Action, Block, Delete, KvOperation};
use quorate_state::KeyRange;

pub(super) type Step = fn(&mut World, &mut Random);

const MAX_CALLERS: usize = 10;
const MAX_STREAMS: usize = 3;

/// Gives the steps other weights in each run, and leaves some out ("swarm testing"). With one mix for
/// all runs, the faults would end each call before it has got far.
pub(super) fn choose_mix(random: &mut Random) -> Vec<Step> {
    let weights: &[(Step, &[usize])] = &[
        (World::read, &[0, 10, 30]),
        (World::watch, &[0, 5, 20]),
        (World::use_lock, &[0, 0, 10, 25]),
        (World::check_health, &[0, 0, 3]),
        (World::take_any_answer, &[5, 30]),
        (World::give_up, &[0, 2, 8]),
        (World::write, &[5, 20]),
        (World::compete_for_lock, &[0, 0, 3, 10]),
        (World::compact, &[0, 1, 6]),
        (World::change_rights, &[0, 0, 1, 4]),
        (World::change_replicas, &[0, 0, 5]),
        (World::move_any_request, &[30, 60]),
        (World::move_any_watch, &[2, 30]),
        (World::work_a_while, &[2, 15]),
        (World::fail_any_request, &[0, 0, 3, 12]),
        (World::fail_any_check, &[0, 0, 15]),
        (World::wait_briefly, &[15]),
        (World::wait_long, &[0, 1, 3]),
        (World::rest, &[0, 2]),
        (World::experiment, &[0, 0, 1]),
    ];
    weights.iter().flat_map(|(step, weights)| vec![*step; random.one_of(weights)]).collect()
}

/// Callers.
impl World {
    fn read(&mut self, random: &mut Random) {
        self.begin_if_room(reads::any_read(&self.cluster, random));
    }

    fn use_lock(&mut self, random: &mut Random) {
        self.begin_if_room(locks::any_call(&self.cluster, random));
    }

    fn check_health(&mut self, _: &mut Random) {
        self.begin_if_room(Call::Health);
    }

    fn begin_if_room(&mut self, call: Call) {
        if self.callers.len() < MAX_CALLERS {
            self.begin(call);
        }
    }

    fn watch(&mut self, random: &mut Random) {
        let streams = self.calls(|role| matches!(role, Role::Stream(_)));
        let is_new = streams.is_empty() || (streams.len() < MAX_STREAMS && random.one_in(8));
        let call = if is_new { self.open_stream() } else { random.one_of(&streams) };
        let count = random.one_of(&[1, 1, 3]);
        let requests = (0..count).map(|_| watches::any_request(&self.cluster, random)).collect();
        self.request(call, requests);
    }

    fn take_any_answer(&mut self, random: &mut Random) {
        if let Some(call) = random.pick(&self.calls_with_answers()) {
            self.take_answer(*call);
        }
    }

    fn give_up(&mut self, random: &mut Random) {
        if let Some(call) = random.pick(&self.calls(|_| true)) {
            self.hang_up(*call);
        }
    }
}

/// Writers and operators, at this gateway or at another.
impl World {
    pub(super) fn write(&mut self, random: &mut Random) {
        let value = random.below(1_000).to_string();
        let actions = match random.below(8) {
            0 => {
                let keys = any_keys(random);
                vec![Action::Delete(Delete { keys, returns_previous: false })]
            }
            1 => vec![Action::delete(random.one_of(&KEYS))],
            2 => {
                let keys = KEYS.iter().rev().filter(|_| random.one_in(2));
                keys.map(|key| Action::put(key, &value)).collect()
            }
            _ => vec![Action::put(random.one_of(&KEYS), value)],
        };
        self.apply(actions);
        if random.one_in(2) {
            narrate!("  through this gateway");
            self.answered = self.cluster.now().latest;
        }
    }

    pub(super) fn apply(&mut self, actions: Vec<Action>) {
        narrate!("after revision {}, writes {actions:?}", self.cluster.now().latest);
        let block = Block { then: actions.into(), ..Block::default() };
        self.cluster.execute(&KvOperation::Txn(vec![block].into())).expect("it is valid");
    }

    fn compete_for_lock(&mut self, random: &mut Random) {
        self.locks.act_elsewhere(&mut self.cluster, random);
    }

    fn compact(&mut self, random: &mut Random) {
        let revision = self.cluster.now().latest.saturating_sub(random.one_of(&[0, 0, 1, 4]));
        self.compact_to(revision);
        if random.one_in(2) {
            self.tell_of_compaction(revision);
        }
    }

    pub(super) fn compact_to(&mut self, revision: u64) {
        narrate!("compacts to {revision}");
        self.cluster.change().first = self.cluster.now().first.max(revision);
    }

    pub(super) fn tell_of_compaction(&mut self, revision: u64) {
        narrate!("  through this gateway");
        self.compacted = self.compacted.max(revision);
        self.input(|machine| machine.on_compacted(revision));
    }

    fn change_rights(&mut self, random: &mut Random) {
        let mut rights = vec![
            KeyRange::all(),
            KeyRange::prefix("a"),
            KeyRange::prefix("b/"),
            KeyRange::single("c"),
        ];
        rights.retain(|_| random.one_in(2));
        narrate!("may now read the locks, and {rights:?}");
        rights.push(KeyRange::prefix(locks::PREFIX));
        self.cluster.change().rights = rights;
    }

    fn change_replicas(&mut self, random: &mut Random) {
        self.health.change_replicas(random);
    }
}

/// The network and the clock.
impl World {
    fn move_any_request(&mut self, random: &mut Random) {
        let requests = self.movable(|question| !matches!(question, Question::Watch(_)));
        if let Some(ticket) = random.pick(&requests) {
            self.move_exchange(*ticket, random);
        }
    }

    fn move_any_watch(&mut self, random: &mut Random) {
        let watches = self.movable(|question| matches!(question, Question::Watch(_)));
        if let Some(ticket) = random.pick(&watches) {
            self.move_exchange(*ticket, random);
        }
    }

    fn work_a_while(&mut self, random: &mut Random) {
        let frozen = random.one_of(&[Frozen::Nobody, Frozen::WatchesInTheCluster, Frozen::Callers]);
        for _ in 0..random.below(30) {
            if !self.do_any_work(frozen, random) {
                return;
            }
        }
    }

    fn fail_any_request(&mut self, random: &mut Random) {
        if let Some(ticket) = random.pick(&self.movable(|_| true)) {
            self.fail_exchange(*ticket, random);
        }
    }

    fn fail_any_check(&mut self, random: &mut Random) {
        let checks = self.movable(|question| matches!(question, Question::Check(_)));
        if let Some(ticket) = random.pick(&checks) {
            self.fail_exchange(*ticket, random);
        }
    }

    fn wait_briefly(&mut self, random: &mut Random) {
        let milliseconds = random.one_of(&[0, 0, 1, 1, 15, 120, 400]);
        self.run(Span::milliseconds(milliseconds), Frozen::Cluster, random);
    }

    fn wait_long(&mut self, random: &mut Random) {
        let seconds = random.one_of(&[1, 1, 2, 5, 11]);
        let frozen =
            random.one_of(&[Frozen::Cluster, Frozen::WatchesInTheCluster, Frozen::Callers]);
        self.run(Span::seconds(seconds), frozen, random);
    }
}
