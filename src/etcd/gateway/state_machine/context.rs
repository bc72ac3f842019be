//! How actors ask the cluster, set timers, and tell each other of events.

use super::checks::Check;
use super::feeds::FeedId;
use super::health::stalls::Stalls;
use super::lists::Lists;
use super::subscriptions::Subscription;
use super::transitions::Transition;
use super::{Answer, CallId, Limits, Output, Question, Reply, Ticket};
use crate::api::etcdserverpb::WatchRequest;
use quorate_client::Error;
use quorate_core::types::{Instant, Span};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Actor {
    /// Sends the next revision check.
    NextCheck,
    /// The reads that share a check.
    Group(u64),
    OrderedCheck,
    Feed(FeedId),
    /// Finds the keys for a new feed.
    Search(FeedId),
    Mirror,
    ReadAhead,
    Call(CallId),
    /// Reads the history for the watch with this ID.
    History(CallId, i64),
    /// The [`Subscription`] that retries and completes the watch whose ticket has this number.
    Subscription(u64),
    /// Asks for the size of the store, for this call and later ones.
    Size(CallId),
    Stalls,
    Probe,
    Inquiry,
}

#[derive(Debug)]
pub(super) enum Event {
    Start,
    Reply(Reply),
    Checked(Check),
    /// There may be a feed now for the keys that the actor has asked for, so it should ask again.
    FeedFound,
    /// The actor's question, check or search has failed.
    Failed(Error),
    Timer,
    /// A feed has advanced or ended, or a question for the store's size has ended. The event may
    /// arrive after the actor has stopped waiting for it.
    News,
    /// The subscriptions with these numbers may have changes.
    Woken(Vec<i64>),
    /// The actor has become the first in a queue of this gateway.
    Turn,
    Requests(Vec<WatchRequest>),
    /// The caller has taken all answers.
    Taken,
    /// The caller takes no more answers.
    Abandoned,
}

pub(super) struct Context {
    pub(super) limits: Limits,
    pub(super) now: Instant,
    /// The highest revision in any response of this gateway.
    pub(super) answered: u64,
    pub(super) events: VecDeque<(Actor, Event)>,
    pub(super) outputs: VecDeque<Output>,
    /// For each call whose caller is still there.
    pub(super) answers: BTreeMap<CallId, VecDeque<Answer>>,
    /// Stalls are tracked here, because every watch in the cluster begins in [`Context::ask`].
    pub(super) stalls: Stalls,
    subscriptions: BTreeMap<u64, Subscription>,
    lists: Lists,
    questions: BTreeMap<Actor, Ticket>,
    timers: BTreeMap<Actor, Instant>,
    deadlines: BTreeSet<(Instant, Actor)>,
    last_number: u64,
}

impl Context {
    pub(super) fn new(limits: Limits) -> Context {
        Context {
            limits,
            now: Instant(0),
            answered: 0,
            events: VecDeque::new(),
            outputs: VecDeque::new(),
            answers: BTreeMap::new(),
            stalls: Stalls::default(),
            subscriptions: BTreeMap::new(),
            lists: Lists::default(),
            questions: BTreeMap::new(),
            timers: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            last_number: 0,
        }
    }

    pub(super) fn new_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// The event is handled before the machine's next input.
    pub(super) fn tell(&mut self, actor: Actor, event: Event) {
        self.events.push_back((actor, event));
    }

    pub(super) fn answer(&mut self, call: CallId, answer: Answer) {
        if let Some(answers) = self.answers.get_mut(&call) {
            answers.push_back(answer);
            self.outputs.push_back(Output::Wake(call));
        }
    }

    pub(super) fn has_untaken_answer(&self, call: CallId) -> bool {
        self.answers.get(&call).is_some_and(|answers| !answers.is_empty())
    }

    /// Replaces the actor's open question.
    pub(super) fn ask(&mut self, actor: Actor, question: Question) {
        self.forget_question(actor);
        let ticket = Ticket { actor, number: self.new_number() };
        self.questions.insert(actor, ticket);
        if let Question::Watch(topic) = &question {
            self.stalls.track(actor, topic.after);
            self.subscriptions.insert(ticket.number, Subscription::new(ticket));
        }
        if let Question::List(range) = question {
            self.lists.add(ticket, range);
            self.outputs.extend(self.lists.send_next(self.limits.lists));
        } else {
            self.outputs.push_back(Output::Ask(ticket, question));
        }
    }

    /// Continues the actor's watch, which has reached this revision.
    pub(super) fn continue_watch(&mut self, actor: Actor, through: u64) {
        self.stalls.track(actor, through);
        self.outputs.push_back(Output::Continue(self.questions[&actor]));
    }

    pub(super) fn is_asking(&self, actor: Actor) -> bool {
        self.questions.contains_key(&actor)
    }

    pub(super) fn is_open(&self, ticket: Ticket) -> bool {
        self.questions.get(&ticket.actor) == Some(&ticket)
    }

    pub(super) fn on_reply(&mut self, ticket: Ticket, reply: Result<Reply, Error>) {
        if !self.is_open(ticket) {
            Transition::LateReplyIsDropped.note();
        } else if self.subscriptions.contains_key(&ticket.number) {
            self.on_subscription_event(
                ticket.number,
                reply.map_or_else(Event::Failed, Event::Reply),
            );
        } else {
            self.pass_to_actor(ticket, reply);
        }
        if self.lists.on_reply(ticket) {
            self.outputs.push_back(Output::Forget(ticket));
            self.outputs.extend(self.lists.send_next(self.limits.lists));
        }
    }

    pub(super) fn on_subscription_event(&mut self, number: u64, event: Event) {
        let Some(mut subscription) = self.subscriptions.remove(&number) else { return };
        let watch = subscription.watch();
        let reply = subscription.on_event(event, self);
        self.subscriptions.insert(number, subscription);
        if let Some(reply) = reply {
            self.pass_to_actor(watch, reply);
        }
    }

    fn pass_to_actor(&mut self, ticket: Ticket, reply: Result<Reply, Error>) {
        match reply {
            // Until the watch is continued, it waits for an application, and not for the cluster.
            Ok(Reply::Changes(..)) => self.stalls.forget(ticket.actor),
            _ => self.forget_question(ticket.actor),
        }
        self.tell(ticket.actor, reply.map_or_else(Event::Failed, Event::Reply));
    }

    fn forget_question(&mut self, actor: Actor) {
        let Some(ticket) = self.questions.remove(&actor) else { return };
        if self.subscriptions.remove(&ticket.number).is_some() {
            self.end(Actor::Subscription(ticket.number));
        }
        // A waiting list was never sent, so there is nothing to cancel. A sent one must run until
        // its reply, which frees its place in `lists`.
        if !self.lists.give_up(ticket) {
            self.outputs.push_back(Output::Forget(ticket));
        }
    }

    /// Replaces the actor's timer.
    pub(super) fn set_timer(&mut self, actor: Actor, span: Span) {
        self.stop_timer(actor);
        let due = self.now.plus(span);
        self.timers.insert(actor, due);
        self.deadlines.insert((due, actor));
    }

    pub(super) fn stop_timer(&mut self, actor: Actor) {
        if let Some(due) = self.timers.remove(&actor) {
            self.deadlines.remove(&(due, actor));
        }
    }

    pub(super) fn next_timer(&self) -> Option<(Instant, Actor)> {
        self.deadlines.first().copied()
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.answers.is_empty()
            && self.timers.is_empty()
            && !self.stalls.has_watches()
            && self.subscriptions.is_empty()
            && self.lists.is_empty()
    }

    /// Ends the question and the timer of an actor.
    pub(super) fn end(&mut self, actor: Actor) {
        self.forget_question(actor);
        self.stop_timer(actor);
        self.stalls.forget(actor);
    }
}
