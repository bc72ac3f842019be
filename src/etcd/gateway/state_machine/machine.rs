//! Takes the inputs, and passes each event to its actor.

use super::checks::Checks;
use super::context::{Actor, Context, Event};
use super::feeds::Feeds;
use super::health::{Health, Observation, RecentSize};
use super::locks::{self, Observer, Queues, Waiter};
use super::mirror::Mirror;
use super::reads::Read;
use super::watches::{HistoryReaders, Stream};
use super::{Answer, Answered, Call, CallId, Limits, Output, Reply, Ticket};
use crate::api::etcdserverpb::WatchRequest;
use crate::errors;
use bytes::Bytes;
use quorate_client::Error;
use quorate_core::types::{Instant, ReplicaId};
use std::collections::{BTreeMap, VecDeque};
use tonic::Status;

/// What all calls use.
pub(super) struct Shared {
    pub(super) context: Context,
    pub(super) checks: Checks,
    pub(super) feeds: Feeds,
    pub(super) mirror: Mirror,
    pub(super) history_readers: HistoryReaders,
    pub(super) queues: Queues,
    /// The revision of the latest compaction that this gateway knows of.
    pub(super) compacted: u64,
}

/// What becomes of a call after an event.
#[must_use]
pub(super) enum Next {
    Wait,
    /// It ends with this answer.
    Answer(Answer),
    End,
}

impl Next {
    pub(super) fn refuse(status: Status) -> Next {
        Next::Answer(Answer::Failed(status))
    }

    pub(super) fn fail(error: &Error) -> Next {
        Next::refuse(errors::of(error))
    }
}

enum OpenCall {
    Read(Box<Read>),
    Watch(Box<Stream>),
    Lead(Box<Waiter>),
    Observe(Box<Observer>),
    Release { key: Bytes, created: Option<u64> },
    Proclaim { key: Bytes, created: u64, value: Bytes },
    Health,
    RecentSize,
}

/// After each input, the caller takes all [outputs](Machine::poll), and looks at the
/// [next deadline](Machine::next_deadline).
pub(crate) struct Machine {
    shared: Shared,
    answered: Answered,
    health: Health,
    recent_size: RecentSize,
    calls: BTreeMap<CallId, OpenCall>,
}

impl Machine {
    pub(crate) fn new(limits: Limits, answered: Answered) -> Machine {
        let shared = Shared {
            context: Context::new(limits),
            checks: Checks::new(limits.serializable_age),
            feeds: Feeds::default(),
            mirror: Mirror::Stopped,
            history_readers: HistoryReaders::default(),
            queues: Queues::default(),
            compacted: 0,
        };
        Machine {
            shared,
            answered,
            health: Health::default(),
            recent_size: RecentSize::default(),
            calls: BTreeMap::new(),
        }
    }

    /// Precedes each input.
    pub(crate) fn advance(&mut self, now: Instant) {
        self.shared.context.now = now;
        self.shared.context.answered = self.answered.highest();
    }

    /// Begins a call. [`Machine::abandon`] must follow, also after its last answer.
    pub(crate) fn begin(&mut self, call: Call) -> CallId {
        let id = CallId(self.shared.context.new_number());
        let open = match call {
            Call::Read(range, kind) => OpenCall::Read(Box::new(Read::new(id, range, kind))),
            Call::Watch => OpenCall::Watch(Box::new(Stream::new(id))),
            Call::Lead { name, lease, value } => {
                OpenCall::Lead(Box::new(Waiter::new(id, name, lease, value)))
            }
            Call::Leader { name } => OpenCall::Observe(Box::new(Observer::once(id, name))),
            Call::Observe { name } => OpenCall::Observe(Box::new(Observer::for_ever(id, name))),
            Call::Release { key, created } => OpenCall::Release { key, created },
            Call::Proclaim { key, created, value } => OpenCall::Proclaim { key, created, value },
            Call::Health => OpenCall::Health,
            Call::RecentSize => OpenCall::RecentSize,
        };
        self.calls.insert(id, open);
        self.shared.context.answers.insert(id, VecDeque::new());
        self.handle(Actor::Call(id), Event::Start);
        id
    }

    /// Passes requests to a stream that [wants them](Answer::WantsRequests). All have arrived by now,
    /// so one revision check serves them.
    pub(crate) fn on_requests(&mut self, call: CallId, requests: Vec<WatchRequest>) {
        self.handle(Actor::Call(call), Event::Requests(requests));
    }

    pub(crate) fn take_answer(&mut self, call: CallId) -> Option<Answer> {
        let answers = self.shared.context.answers.get_mut(&call)?;
        let answer = answers.pop_front()?;
        if answers.is_empty() {
            self.handle(Actor::Call(call), Event::Taken);
        }
        Some(answer)
    }

    pub(crate) fn abandon(&mut self, call: CallId) {
        self.shared.context.answers.remove(&call);
        self.handle(Actor::Call(call), Event::Abandoned);
    }

    pub(crate) fn on_reply(&mut self, ticket: Ticket, reply: Result<Reply, Error>) {
        self.shared.context.on_reply(ticket, reply);
        self.settle();
    }

    /// A watch in the cluster has received a part of its next reply.
    pub(crate) fn on_progress(&mut self, ticket: Ticket) {
        if self.shared.context.is_open(ticket) {
            self.shared.context.stalls.note_step(ticket.actor);
        }
    }

    /// An application has compacted the history through this gateway. Revision checks show that, too,
    /// but a lying replica can keep them from doing so.
    pub(crate) fn on_compacted(&mut self, revision: u64) {
        self.shared.compacted = self.shared.compacted.max(revision);
    }

    /// Comes once in each [`TICK`](super::health::TICK). Returns whom to ask for heartbeats.
    pub(crate) fn on_observation(&mut self, observation: &Observation) -> Vec<ReplicaId> {
        self.health.on_observation(observation, &mut self.shared.context);
        let silent = observation.members.iter().filter(|heard| heard.needs_request());
        silent.map(|heard| heard.member).collect()
    }

    pub(crate) fn on_deadline(&mut self) {
        while let Some((due, actor)) = self.shared.context.next_timer()
            && due <= self.shared.context.now
        {
            self.shared.context.stop_timer(actor);
            self.handle(actor, Event::Timer);
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.shared.context.next_timer().map(|(due, _)| due)
    }

    pub(crate) fn poll(&mut self) -> Option<Output> {
        self.shared.context.outputs.pop_front()
    }

    pub(crate) fn has_quorum(&self) -> bool {
        self.health.has_quorum()
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.shared.context.stalls.is_stalled()
    }

    pub(crate) fn mirror_bytes(&self) -> usize {
        self.shared.mirror.bytes()
    }

    /// The open watches of all streams.
    pub(crate) fn count_watches(&self) -> usize {
        let of_call = |call: &OpenCall| match call {
            OpenCall::Watch(stream) => stream.count_watches(),
            _ => 0,
        };
        self.calls.values().map(of_call).sum()
    }

    /// Whether nothing is left of any call.
    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        let Shared { context, checks, feeds, history_readers, queues, .. } = &self.shared;
        self.calls.is_empty()
            && context.is_empty()
            && checks.is_empty()
            && feeds.is_empty()
            && history_readers.is_empty()
            && queues.is_empty()
            && self.mirror_bytes() == 0
    }

    fn handle(&mut self, actor: Actor, event: Event) {
        self.dispatch(actor, event);
        self.settle();
    }

    fn settle(&mut self) {
        while let Some((actor, event)) = self.shared.context.events.pop_front() {
            self.dispatch(actor, event);
        }
    }

    fn dispatch(&mut self, actor: Actor, event: Event) {
        let Shared { context, checks, feeds, mirror, .. } = &mut self.shared;
        match actor {
            Actor::NextCheck => checks.send_next(feeds, context),
            Actor::Group(number) => checks.on_group_event(number, event, feeds, context),
            Actor::OrderedCheck => checks.on_ordered(event, feeds, context),
            Actor::Feed(id) => feeds.on_feed_event(id, event, checks, context),
            Actor::Search(id) => feeds.on_search_event(id, event, context),
            Actor::Mirror => mirror.on_event(event, feeds, context),
            Actor::ReadAhead => mirror.on_read_ahead(event, feeds, context),
            Actor::Stalls | Actor::Probe | Actor::Inquiry => {
                self.health.on_event(actor, event, &mut self.recent_size, context)
            }
            Actor::Subscription(number) => context.on_subscription_event(number, event),
            Actor::Size(call) => self.recent_size.on_end(call, &event, context),
            Actor::Call(id) => self.on_call_event(id, event),
            Actor::History(id, watch) => {
                if let Some(OpenCall::Watch(stream)) = self.calls.get_mut(&id) {
                    let next = stream.on_history(watch, event, &mut self.shared);
                    self.continue_call(id, next);
                }
            }
        }
    }

    fn on_call_event(&mut self, id: CallId, event: Event) {
        let Some(call) = self.calls.get_mut(&id) else { return };
        let shared = &mut self.shared;
        let next = match call {
            // Only a waiter has something to undo in the cluster.
            OpenCall::Lead(waiter) => waiter.on_event(event, shared),
            _ if matches!(event, Event::Abandoned) => Next::End,
            OpenCall::Read(read) => read.on_event(event, shared),
            OpenCall::Watch(stream) => stream.on_event(event, shared),
            OpenCall::Observe(observer) => observer.on_event(event, shared),
            OpenCall::Release { key, created } => {
                locks::release(id, key, *created, event, &mut shared.context)
            }
            OpenCall::Proclaim { key, created, value } => {
                locks::proclaim(id, key, *created, value, event, &mut shared.context)
            }
            OpenCall::Health => self.health.check(id, &mut shared.context),
            OpenCall::RecentSize => {
                let has_quorum = self.health.has_quorum();
                self.recent_size.on_call_event(id, &event, has_quorum, &mut shared.context)
            }
        };
        self.continue_call(id, next);
    }

    /// However a call ends, it gives back all that it holds.
    fn continue_call(&mut self, id: CallId, next: Next) {
        let Shared { context, feeds, history_readers, queues, .. } = &mut self.shared;
        match next {
            Next::Wait => return,
            Next::Answer(answer) => context.answer(id, answer),
            Next::End => {}
        }
        if let Some(OpenCall::Watch(stream)) = self.calls.remove(&id) {
            stream.end_history_readers(history_readers, context);
        }
        context.end(Actor::Call(id));
        feeds.forget_call(id);
        queues.leave_all(id, context);
    }
}
