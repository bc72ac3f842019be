//! The size of the store for the pages of metrics and health.
//!
//! Anybody may ask for these, and they must also answer in an outage. So the cluster is asked at
//! most once a second, and a page that has waited too long gets the last known size.

use super::PROBE_VALIDITY;
use crate::state_machine::context::{Actor, Context, Event};
use crate::state_machine::machine::Next;
use crate::state_machine::transitions::Transition;
use crate::state_machine::{Answer, CallId, Question, Reply};
use quorate_core::types::{Instant, Span};
use quorate_net::node_status::{MAX_REQUEST_WAIT, is_data_full};

/// How long a page waits for the size. Kubernetes gives a probe one second by default.
const MAX_WAIT: Span = Span::milliseconds(750);

/// Numbers that a correct replica has reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Size {
    pub(crate) revision: u64,
    /// This leaves the history out, which has a limit of its own and never fills the store. So the
    /// store is full when this reaches the quota, as etcd's alerts assume.
    pub(crate) data_bytes: u64,
    pub(crate) quota_bytes: u64,
    /// Whether the party of the gateway's client has used up its own quota within the store.
    /// `None` if too few replicas have answered in time.
    pub(crate) is_party_full: Option<bool>,
}

impl Size {
    pub(crate) fn is_full(self) -> bool {
        self.is_party_full == Some(true) || is_data_full(self.data_bytes, self.quota_bytes)
    }
}

#[derive(Default)]
pub(in crate::state_machine) struct RecentSize {
    size: Option<Size>,
    asked: Option<Instant>,
}

impl RecentSize {
    /// Takes the latest size. If that says nothing about the party's quota, we keep what we knew,
    /// because slow replicas must not end an alarm.
    pub(super) fn update(&mut self, mut size: Size) {
        let known = self.size.and_then(|previous| previous.is_party_full);
        size.is_party_full = size.is_party_full.or(known);
        self.size = Some(size);
    }

    pub(super) fn is_full(&self) -> bool {
        self.size.is_some_and(Size::is_full)
    }

    pub(in crate::state_machine) fn on_call_event(
        &mut self,
        call: CallId,
        event: &Event,
        has_quorum: bool,
        context: &mut Context,
    ) -> Next {
        let is_due = self.asked.is_none_or(|asked| context.now.since(asked) >= PROBE_VALIDITY);
        match event {
            Event::Start if is_due => {
                self.asked = Some(context.now);
                if has_quorum {
                    // The question outlives the call. On a slow link, it serves the next page.
                    context.ask(Actor::Size(call), Question::Size);
                    context.set_timer(Actor::Size(call), MAX_REQUEST_WAIT.into());
                    context.set_timer(Actor::Call(call), MAX_WAIT);
                    return Next::Wait;
                }
            }
            Event::Timer => Transition::PageGetsAnOldSize.note(),
            _ => {}
        }
        Next::Answer(Answer::Size(self.size))
    }

    /// The question of this call has a reply, or has timed out.
    pub(in crate::state_machine) fn on_end(
        &mut self,
        call: CallId,
        event: &Event,
        context: &mut Context,
    ) {
        if let Event::Reply(Reply::Size(size)) = event {
            self.update(*size);
        }
        context.end(Actor::Size(call));
        context.tell(Actor::Call(call), Event::News);
    }
}
