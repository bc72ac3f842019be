//! Gives feeds and readers of the history a watch in the cluster that has whole changes, and fails only for good.
//!
//! The client library's watch does less. It reports each passing failure, and an event leaves its
//! previous value out if both values are large. So a *subscription* stands between each such watch
//! and the actor that has asked for it. It tries again, and reads the missing values.

use super::context::{Actor, Context, Event};
use super::transitions::Transition;
use super::{Change, Output, PAUSE, Question, Reply, Ticket};
use crate::errors::is_final;
use quorate_client::Error;

pub(super) struct Subscription {
    watch: Ticket,
    /// The latest reply, while previous values are missing in it.
    held: Option<Held>,
}

struct Held {
    changes: Vec<Change>,
    through: u64,
    /// How many of the changes are known to be whole. The next one's previous value is being read.
    whole: usize,
}

impl Subscription {
    pub(super) fn new(watch: Ticket) -> Subscription {
        Subscription { watch, held: None }
    }

    fn actor(&self) -> Actor {
        Actor::Subscription(self.watch.number)
    }

    pub(super) fn watch(&self) -> Ticket {
        self.watch
    }

    /// Handles a reply of the watch, or of the read of a previous value, or the end of a pause.
    /// Returns the reply for the actor, once there is one.
    pub(super) fn on_event(
        &mut self,
        event: Event,
        context: &mut Context,
    ) -> Option<Result<Reply, Error>> {
        let Some(held) = &mut self.held else { return self.on_event_of_watch(event, context) };
        let previous = match event {
            Event::Reply(Reply::Previous(previous)) => previous,
            // The history was compacted meanwhile, or the gateway has lost its right.
            Event::Failed(error) if is_final(&error) || matches!(error, Error::Closed) => {
                Transition::PreviousValueIsGone.note();
                None
            }
            Event::Timer => return self.read_next_value(context),
            _ => {
                Transition::PreviousValueIsReadAgain.note();
                context.set_timer(self.actor(), PAUSE);
                return None;
            }
        };
        held.changes[held.whole].event.prev_kv = previous;
        held.whole += 1;

        // On a slow link, all values together may take so long that it would look like a stall.
        context.stalls.note_step(self.watch.actor);
        self.read_next_value(context)
    }

    fn on_event_of_watch(
        &mut self,
        event: Event,
        context: &mut Context,
    ) -> Option<Result<Reply, Error>> {
        match event {
            Event::Reply(Reply::Changes(changes, through)) => {
                self.held = Some(Held { changes, through, whole: 0 });
                return self.read_next_value(context);
            }
            Event::Failed(error) if is_final(&error) => return Some(Err(error)),
            Event::Failed(error) => {
                Transition::WatchOutlastsAFailure.note();
                tracing::debug!(%error, "no changes of keys");
                context.set_timer(self.actor(), PAUSE);
            }
            Event::Timer => context.outputs.push_back(Output::Continue(self.watch)),
            _ => unreachable!("a watch replies with changes"),
        }
        None
    }

    /// Returns the held changes if no value is missing.
    fn read_next_value(&mut self, context: &mut Context) -> Option<Result<Reply, Error>> {
        let mut held = self.held.take().expect("the watch has replied");
        held.whole +=
            held.changes[held.whole..].iter().take_while(|change| is_whole(change)).count();
        let Some(change) = held.changes.get(held.whole) else {
            return Some(Ok(Reply::Changes(held.changes, held.through)));
        };
        let key = change.key().into();
        context.ask(self.actor(), Question::Previous { key, revision: change.revision - 1 });
        self.held = Some(held);
        None
    }
}

/// The store marks a previous value that it has left out by version 0, which no key has.
fn is_whole(change: &Change) -> bool {
    change.event.prev_kv.as_ref().is_none_or(|previous| previous.version > 0)
}
