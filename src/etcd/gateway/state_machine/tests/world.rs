//! A machine with its callers and its clock.

use super::cluster::{Cluster, KEYS, TIMEOUT};
use super::health::Health;
use super::locks::Locks;
use super::network::{Exchange, is_of_watch};
use super::reads::Reader;
use super::steps::{self, Step, Theme};
use super::watches::Stream;
use super::{Choices, Model};
use crate::state_machine::{Answer, Answered, Call, CallId, Limits, Machine, Output, Ticket};
use quorate_core::random::Random;
use quorate_core::types::{Instant, Span};
use quorate_kv::Action;
use std::collections::{BTreeMap, VecDeque};

pub(super) const LARGE: usize = 1 << 20;

/// Steps without any time in between, after which the gateway is taken to be in a loop.
const MAX_BUSY_STEPS: usize = 5_000;

pub(super) enum Role {
    Reader(Box<Reader>),
    Stream(Stream),
    /// Calls of locks affect each other, so [`Locks`] has them all.
    Lock,
    Health,
    /// A page that has waited for the size since then.
    Size(Instant),
}

pub(super) struct Caller {
    pub(super) role: Role,
    /// For each answer that waits, the number of the input that has caused it.
    untaken: VecDeque<u64>,
}

/// Who does nothing while all others do their best.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Frozen {
    Nobody,
    WatchesInTheCluster,
    /// All questions but the watches.
    Requests,
    Callers,
    Cluster,
}

pub(super) struct World {
    pub(super) machine: Machine,
    pub(super) limits: Limits,
    pub(super) cluster: Cluster,
    pub(super) exchanges: BTreeMap<Ticket, Exchange>,
    pub(super) callers: BTreeMap<CallId, Caller>,
    pub(super) locks: Locks,
    pub(super) health: Health,
    /// The highest revision in any response.
    pub(super) answered: u64,
    headers: Answered,
    /// The latest compaction through this gateway, and the latest one while it was up to date.
    pub(super) compacted: u64,
    pub(super) compacted_at_rest: u64,
    pub(super) last_read: Instant,
    pub(super) was_last_read_a_hit: bool,
    pub(super) theme: Theme,
    steps: Vec<Step>,
    inputs: u64,
}

impl Model for World {
    fn new(random: &mut Random) -> World {
        let limits = Limits {
            timeout: TIMEOUT,
            mirror_bytes: random.one_of(&[0, 3_000, 5_000, LARGE, LARGE, LARGE]),
            serializable_age: random.one_in(2).then_some(Span::seconds(1)),
            unread_bytes: random.one_of(&[1_000, LARGE]),
            feed_bytes: random.one_of(&[1_000, 4_000, LARGE]),
            revision_bytes: random.one_of(&[1_000, LARGE]),
            answer_bytes: random.one_of(&[20, 400, LARGE]),
            checks: random.one_of(&[1, 2, 32]),
            lists: random.one_of(&[1, 2, 256]),
            history_readers: random.one_of(&[1, 2, 8]),
            silent_watches: random.one_of(&[3, 16]),
            history_readers_of_stream: random.one_of(&[1, 2]),
            narrowing_delay: Span::milliseconds(random.one_of(&[0, 500, 3_000, 60_000])),
            mirror_idle: Span::seconds(random.one_of(&[4, 4, 60])),
            segment_idle: Span::seconds(random.one_of(&[1, 600])),
        };
        let theme = random.one_of(&[Theme::Reads, Theme::Watches, Theme::Locks, Theme::All]);
        narrate!("{theme:?}, {limits:?}");
        let mut cluster = Cluster::new();
        let headers = Answered::default();
        let mut world = World {
            machine: Machine::new(limits, headers.clone()),
            headers,
            limits,
            locks: Locks::new(&mut cluster),
            cluster,
            exchanges: BTreeMap::new(),
            callers: BTreeMap::new(),
            health: Health::new(),
            answered: 0,
            compacted: 0,
            compacted_at_rest: 0,
            last_read: Instant(0),
            was_last_read_a_hit: false,
            theme,
            steps: steps::choose_mix(theme, random),
            inputs: 0,
        };
        world.apply(KEYS.iter().map(|key| Action::put(key, "first")).collect());
        for _ in 0..random.below(4) {
            world.write(random);
        }
        world
    }

    fn step(&mut self, random: &mut Random) {
        random.one_of(&self.steps)(self, random);
    }

    fn finish(&mut self) {
        let random = &mut Random::new(self.inputs);
        self.rest(random);
        if random.one_in(3) {
            self.idle_gateway_holds_nothing(random);
        }
    }
}

impl World {
    pub(super) fn now(&self) -> Instant {
        self.cluster.now().time
    }

    pub(super) fn input<T>(&mut self, input: impl FnOnce(&mut Machine) -> T) -> T {
        self.machine.advance(self.now());
        let result = input(&mut self.machine);
        self.take_outputs();
        result
    }

    /// A method sends a response with this revision in its header.
    pub(super) fn respond(&mut self, revision: u64) {
        self.answered = self.answered.max(revision);
        self.headers.note(revision);
    }

    fn take_outputs(&mut self) {
        self.inputs += 1;
        while let Some(output) = self.machine.poll() {
            match output {
                Output::Ask(ticket, question) => self.on_ask(ticket, question),
                Output::Continue(ticket) => self.on_continue(ticket),
                Output::Forget(ticket) => self.on_forget(ticket),
                Output::Wake(call) => self.on_wake(call),
                Output::Free(_) => {}
            }
        }
        let bytes = self.machine.mirror_bytes();
        require!(bytes <= self.limits.mirror_bytes, "the mirror has {bytes} bytes");
    }

    fn on_wake(&mut self, call: CallId) {
        let Some(Caller { role, untaken }) = self.callers.get_mut(&call) else {
            fail!("{call:?} is answered after its end")
        };
        // A second input may add the call's last answer.
        let has_room = untaken.front() == untaken.back();
        require!(has_room, "answers pile up for {call:?}, which takes none");
        untaken.push_back(self.inputs);

        match role {
            // The answer to such a call describes this moment, so we take it at once.
            Role::Health | Role::Size(_) => self.take_answer(call),
            Role::Lock => self.locks.on_wake(call, self.cluster.now().time),
            Role::Reader(_) | Role::Stream(_) => {}
        }
    }

    pub(super) fn begin(&mut self, call: Call) -> CallId {
        self.machine.advance(self.now());
        let id = self.machine.begin(call.clone());
        narrate!("begins {id:?} {call:?}");
        let role = match call {
            Call::Read(range, kind) => Role::Reader(Box::new(Reader::new(range, kind, self))),
            Call::Watch => Role::Stream(Stream::new(&self.cluster)),
            Call::Health => Role::Health,
            Call::RecentSize => Role::Size(self.now()),
            call => {
                self.locks.begin(id, call, &self.cluster);
                Role::Lock
            }
        };
        self.callers.insert(id, Caller { role, untaken: VecDeque::new() });
        self.take_outputs();
        id
    }

    pub(super) fn calls(&self, is_chosen: impl Fn(&Role) -> bool) -> Vec<CallId> {
        self.callers
            .iter()
            .filter(|(_, caller)| is_chosen(&caller.role))
            .map(|(id, _)| *id)
            .collect()
    }

    pub(super) fn calls_with_answers(&self) -> Vec<CallId> {
        let woken = self.callers.iter().filter(|(_, caller)| !caller.untaken.is_empty());
        woken.map(|(id, _)| *id).collect()
    }

    pub(super) fn take_answer(&mut self, call: CallId) {
        self.callers.get_mut(&call).expect("it is open").untaken.pop_front();
        let Some(answer) = self.input(|machine| machine.take_answer(call)) else {
            fail!("{call:?} was woken without an answer")
        };
        narrate!("{call:?} takes {answer:?}");
        let revision = revision_of(&answer);
        require!(revision <= self.cluster.now().latest, "revision {revision} does not exist");
        self.respond(revision);
        if let Answer::Range(range) = &answer {
            self.was_last_read_a_hit = range.is_from_mirror;
        }

        let mut caller = self.callers.remove(&call).expect("it is open");
        let continues = match &mut caller.role {
            Role::Reader(reader) => reader.on_answer(answer, self),
            Role::Stream(stream) => stream.on_answer(answer, self),
            Role::Lock => self.locks.on_answer(call, answer, &self.cluster),
            Role::Health => {
                self.health.judge(&answer, &self.machine, self.now());
                false
            }
            Role::Size(began) => {
                self.health.judge_size(&answer, &self.machine, *began, self.now());
                false
            }
        };
        self.callers.insert(call, caller);
        if !continues {
            self.hang_up(call);
        }
    }

    pub(super) fn hang_up(&mut self, call: CallId) {
        narrate!("{call:?} hangs up");
        match self.callers.remove(&call).expect("it is open").role {
            Role::Reader(_) => self.last_read = self.now(),
            Role::Lock => self.locks.end(call, &self.cluster),
            Role::Stream(_) | Role::Health | Role::Size(_) => {}
        }
        self.input(|machine| machine.abandon(call));
    }

    /// Lets time pass, without any new fault.
    pub(super) fn run(&mut self, span: Span, frozen: Frozen, random: &mut Random) {
        narrate!("at {:?}, runs for {span}; frozen: {frozen:?}", self.now());
        let end = self.now().plus(span);
        loop {
            let has_paused = (0..MAX_BUSY_STEPS).any(|_| !self.do_any_work(frozen, random));
            require!(has_paused, "the gateway is in a loop");
            if self.now() == end {
                return;
            }
            let deadline = self.machine.next_deadline().unwrap_or(end);
            self.cluster.change().time = end.min(deadline).min(self.health.next_tick());
            if self.now() == self.health.next_tick() {
                self.tick();
            }
        }
    }

    /// Does one piece of the work that is not frozen. Returns false if there is none.
    pub(super) fn do_any_work(&mut self, frozen: Frozen, random: &mut Random) -> bool {
        let movable = self.movable(|question| match frozen {
            Frozen::Nobody | Frozen::Callers => true,
            Frozen::WatchesInTheCluster => !is_of_watch(question),
            Frozen::Requests => is_of_watch(question),
            Frozen::Cluster => false,
        });
        let are_callers_awake = !matches!(frozen, Frozen::Callers | Frozen::Cluster);
        if self.machine.next_deadline().is_some_and(|due| due <= self.now()) {
            self.input(Machine::on_deadline);
        } else if let Some(ticket) = random.pick(&movable) {
            self.move_exchange(*ticket, random);
        } else if are_callers_awake && let Some(call) = random.pick(&self.calls_with_answers()) {
            self.take_answer(*call);
        } else {
            return false;
        }
        true
    }

    /// Lets everything come to rest, and requires that nobody is left waiting without a reason.
    pub(super) fn rest(&mut self, random: &mut Random) {
        self.run(Span::milliseconds(2_500), Frozen::Nobody, random);
        for (call, caller) in &mut self.callers {
            match &mut caller.role {
                Role::Stream(stream) => stream.at_rest(&self.cluster),
                Role::Lock => {}
                Role::Reader(_) | Role::Health | Role::Size(_) => fail!("{call:?} does not end"),
            }
        }
        self.locks.at_rest(&self.cluster);
        require!(
            self.topics().all(|topic| topic.follows_revisions),
            "a watch stays in the history"
        );
        require!(!self.machine.is_stalled(), "a stall is reported at rest");

        // The mirror looks at its last read every five seconds.
        let patience = self.limits.mirror_idle.plus(Span::seconds(6)).plus(TIMEOUT);
        let is_unread = self.now().since(self.last_read) > patience;
        require!(!is_unread || self.machine.mirror_bytes() == 0, "an unread mirror does not stop");
    }
}

/// The revision in the header of the response, or 0.
fn revision_of(answer: &Answer) -> u64 {
    match answer {
        Answer::Range(range) => range.revision,
        Answer::Watch(revision, _)
        | Answer::Leads { revision, .. }
        | Answer::Leader(revision, _)
        | Answer::Done(revision) => *revision,
        _ => 0,
    }
}
