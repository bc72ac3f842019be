//! All that callers, operators, clocks and the cluster can do.

use super::cluster::{KEYS, LONG_OUTAGE, any_keys};
use super::network::is_of_watch;
use super::world::{Frozen, Role, World};
use super::{Choices, locks, reads, watches};
use crate::state_machine::{Call, Question};
use quorate_core::random::Random;
use quorate_core::types::Span;
use quorate_kv::{Action, Block, Delete, KvOperation};
use quorate_state::KeyRange;

pub(super) type Step = fn(&mut World, &mut Random);

const MAX_CALLERS: usize = 10;
const MAX_STREAMS: usize = 3;

/// The calls of a run. Those of one kind meet more often if there are no others.
#[derive(Clone, Copy, Debug)]
pub(super) enum Theme {
    Reads,
    Watches,
    Locks,
    All,
}

/// Gives the steps other weights in each run, and leaves some out ("swarm testing"). With one mix for
/// all runs, the faults would end each call before it has got far.
pub(super) fn choose_mix(theme: Theme, random: &mut Random) -> Vec<Step> {
    let calls: &[usize] = if matches!(theme, Theme::All) { &[20, 50] } else { &[10, 30] };
    let weights: &[(Step, &[usize])] = &[
        (World::call, calls),
        (World::call_with_disturbances, &[0, 4, 12]),
        (World::check_health, &[0, 0, 6]),
        (World::take_any_answer, &[5, 30]),
        (World::give_up, &[0, 2, 8]),
        (World::change_data, &[5, 20]),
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

/// Most mistakes need a certain event in a certain stage of a call. Independent steps rarely hit that.
impl World {
    /// Takes a call through its stages, and lets something happen in many of them.
    fn call_with_disturbances(&mut self, random: &mut Random) {
        self.run(Span::milliseconds(1), Frozen::Nobody, random);
        self.call(random);
        let disturbances: &[Step] = &[
            World::overtake_requests,
            World::overtake_requests,
            World::overtake_feeds,
            World::overtake_with_another_call,
            World::overtake_with_another_call,
            World::fail_any_check,
            World::fail_any_request,
            World::give_up,
            World::overtake_with_other_rights,
            World::interrupt,
        ];
        let chosen = [random.one_of(disturbances), random.one_of(disturbances)];
        let rarity = random.one_of(&[2, 5]);
        for _ in 0..16 {
            if !self.do_any_work(Frozen::Nobody, random) {
                return;
            }
            if random.one_in(rarity) {
                random.one_of(&chosen)(self, random);
            }
        }
    }

    /// The feeds learn of a change, while all replies are still on their way.
    fn overtake_requests(&mut self, random: &mut Random) {
        self.change_data(random);
        self.run(Span::ZERO, Frozen::Requests, random);
    }

    fn overtake_feeds(&mut self, random: &mut Random) {
        self.change_data(random);
        self.change_data(random);
        self.compact(random);
        self.move_only_feeds(random);
    }

    fn overtake_with_other_rights(&mut self, random: &mut Random) {
        self.change_rights(random);
        self.move_only_feeds(random);
    }

    fn move_only_feeds(&mut self, random: &mut Random) {
        let is_needed = |question: &Question| match question {
            Question::Watch(topic) => topic.follows_revisions,
            question => matches!(question, Question::Check(_) | Question::Previous { .. }),
        };
        while let Some(ticket) = self.movable(is_needed).pop() {
            self.move_exchange(ticket, random);
            self.run(Span::ZERO, Frozen::Cluster, random);
        }
    }

    fn overtake_with_another_call(&mut self, random: &mut Random) {
        self.change_data(random);
        self.call(random);
        self.run(Span::milliseconds(2), Frozen::Cluster, random);
        if random.one_in(2) {
            self.fail_any_check(random);
        }
    }

    fn interrupt(&mut self, random: &mut Random) {
        let span = if random.one_in(4) { LONG_OUTAGE } else { Span::milliseconds(1_100) };
        self.change_data(random);
        self.run(span, Frozen::Cluster, random);
    }
}

/// Callers.
impl World {
    fn call(&mut self, random: &mut Random) {
        match self.theme {
            Theme::Reads => self.read(random),
            Theme::Watches => self.watch(random),
            Theme::Locks => self.use_lock(random),
            Theme::All => {
                let calls = [World::read, World::watch, World::use_lock];
                random.one_of(&calls)(self, random)
            }
        }
    }

    fn read(&mut self, random: &mut Random) {
        self.begin_if_room(reads::any_read(&self.cluster, random));
    }

    fn use_lock(&mut self, random: &mut Random) {
        self.begin_if_room(locks::any_call(&self.cluster, random));
    }

    fn check_health(&mut self, random: &mut Random) {
        self.begin_if_room(random.one_of(&[Call::Health, Call::RecentSize]));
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
        let actions = match random.below(12) {
            0 => {
                let keys = any_keys(random);
                vec![Action::Delete(Delete { keys, returns_previous: false })]
            }
            1 | 2 => vec![Action::delete(random.one_of(&KEYS))],
            3 | 4 => {
                let keys = KEYS.iter().rev().filter(|_| random.one_in(2));
                keys.map(|key| Action::put(key, &value)).collect()
            }
            _ => vec![Action::put(random.one_of(&KEYS), value)],
        };
        self.apply(actions);
        if random.one_in(2) {
            narrate!("  through this gateway");
            self.respond(self.cluster.now().latest);
        }
    }

    pub(super) fn apply(&mut self, actions: Vec<Action>) {
        narrate!("after revision {}, writes {actions:?}", self.cluster.now().latest);
        let block = Block { then: actions.into(), ..Block::default() };
        self.cluster.execute(&KvOperation::Txn(vec![block].into())).expect("it is valid");
    }

    fn change_data(&mut self, random: &mut Random) {
        let is_of_lock = match self.theme {
            Theme::Reads | Theme::Watches => false,
            Theme::Locks => random.one_in(2),
            Theme::All => random.one_in(4),
        };
        if is_of_lock {
            self.locks.act_elsewhere(&mut self.cluster, random)
        } else {
            self.write(random)
        }
    }

    fn compact(&mut self, random: &mut Random) {
        let revision = self.cluster.now().latest.saturating_sub(random.one_of(&[0, 0, 1, 4]));
        self.compact_to(revision);
        self.cluster.hides_compactions = random.one_in(4);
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
            // With the one before, this allows ranges that no single right covers.
            KeyRange::prefix("b"),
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
        let requests = self.movable(|question| !is_of_watch(question));
        if let Some(ticket) = random.pick(&requests) {
            self.move_exchange(*ticket, random);
        }
    }

    fn move_any_watch(&mut self, random: &mut Random) {
        let watches = self.movable(is_of_watch);
        if let Some(ticket) = random.pick(&watches) {
            self.move_exchange(*ticket, random);
        }
    }

    fn work_a_while(&mut self, random: &mut Random) {
        let frozen = random.one_of(&[
            Frozen::Nobody,
            Frozen::Requests,
            Frozen::WatchesInTheCluster,
            Frozen::Callers,
        ]);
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
