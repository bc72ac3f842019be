//! Tells the leader of an election: once, or again after each change of it.

use super::Trigger;
use crate::convert::key_value;
use crate::errors;
use crate::state_machine::context::{Actor, Event};
use crate::state_machine::machine::{Next, Shared};
use crate::state_machine::transitions::Transition;
use crate::state_machine::{Answer, CallId, PAUSE, Question, Reply};
use bytes::Bytes;
use quorate_client::Error;
use quorate_kv::{Action, Item, KvOperation, KvOutcome, Range};
use quorate_session::lease::queue;
use tonic::Status;

pub(in crate::state_machine) struct Observer {
    call: CallId,
    name: Bytes,
    is_stream: bool,
    /// The mod revision of the leader's key that we sent last.
    sent: Option<u64>,
    /// None while it reads the first key.
    trigger: Option<Trigger>,
}

impl Observer {
    pub(crate) fn once(call: CallId, name: Bytes) -> Observer {
        Observer { call, name, is_stream: false, sent: None, trigger: None }
    }

    pub(crate) fn for_ever(call: CallId, name: Bytes) -> Observer {
        Observer { is_stream: true, ..Observer::once(call, name) }
    }

    pub(crate) fn on_event(&mut self, event: Event, shared: &mut Shared) -> Next {
        match event {
            Event::Start | Event::Timer => self.read(shared),
            Event::Reply(Reply::Executed(revision, KvOutcome::Range { items, .. })) => {
                self.on_leader(revision, items.0.into_iter().next(), shared)
            }
            Event::Reply(_) => Next::refuse(errors::unexpected()),
            Event::Failed(error) if self.is_stream && !matches!(error, Error::Refused(_)) => {
                Transition::ObserverOutlastsAFailure.note();
                shared.context.set_timer(Actor::Call(self.call), PAUSE);
                Next::Wait
            }
            Event::Failed(error) => Next::fail(&error),
            _ => self.await_change(shared),
        }
    }

    fn read(&mut self, shared: &mut Shared) -> Next {
        let read = KvOperation::Do(Action::Range(Range { limit: 1, ..queue(&self.name) }));
        shared.context.ask(Actor::Call(self.call), Question::Order(read));
        self.trigger = None;
        Next::Wait
    }

    fn on_leader(&mut self, revision: u64, leader: Option<Item>, shared: &mut Shared) -> Next {
        if !self.is_stream {
            return match leader {
                Some(leader) => Next::Answer(Answer::Leader(revision, key_value(leader))),
                None => Next::refuse(Status::unknown("election: no leader")),
            };
        }
        self.trigger = Some(Trigger { keys: queue(&self.name).keys, after: revision });
        let Some(leader) = leader.filter(|leader| self.sent != Some(leader.modified)) else {
            return self.await_change(shared);
        };

        // The wait for the next change begins when the caller has taken this answer.
        self.sent = Some(leader.modified);
        shared.context.answer(self.call, Answer::Leader(revision, key_value(leader)));
        Next::Wait
    }

    fn await_change(&mut self, shared: &mut Shared) -> Next {
        match &self.trigger {
            Some(trigger) if trigger.poll(self.call, shared) => self.read(shared),
            _ => Next::Wait,
        }
    }
}
