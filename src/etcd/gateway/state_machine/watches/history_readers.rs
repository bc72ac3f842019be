//! A watch whose next changes are not in its feed reads them with a watch of its own in the
//! cluster.

use super::Stream;
use super::watcher::EventSource;
use crate::errors;
use crate::state_machine::context::{Actor, Context, Event};
use crate::state_machine::feeds::Missing;
use crate::state_machine::machine::{Next, Shared};
use crate::state_machine::transitions::Transition;
use crate::state_machine::{Question, Reply, Topic};
use quorate_client::Error;
use quorate_kv::{KvOperation, KvOutcome, KvRefusal};
use quorate_state::KeyRange;
use std::collections::{BTreeSet, VecDeque};

/// Limits such watches for all streams together.
#[derive(Default)]
pub(crate) struct HistoryReaders {
    open: BTreeSet<Actor>,
    waiting: VecDeque<(Actor, Topic)>,
}

impl HistoryReaders {
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty() && self.waiting.is_empty()
    }

    fn open(&mut self, actor: Actor, topic: Topic, context: &mut Context) {
        if self.open.len() < context.limits.history_readers {
            self.open.insert(actor);
            context.ask(actor, Question::Watch(topic));
        } else {
            Transition::HistoryWaitsForRoom.note();
            self.waiting.push_back((actor, topic));
        }
    }

    fn close(&mut self, actor: Actor, context: &mut Context) {
        context.end(actor);
        if !self.open.remove(&actor) {
            self.waiting.retain(|(waiting, _)| *waiting != actor);
        } else if let Some((next, topic)) = self.waiting.pop_front() {
            self.open(next, topic, context);
        }
    }
}

impl Stream {
    pub(super) fn await_history(&mut self, id: i64) {
        self.watcher(id).source = EventSource::Behind;
        self.behind.push_back(id);
    }

    pub(super) fn start_history_readers(&mut self, shared: &mut Shared) {
        while self.reading.len() < shared.context.limits.history_readers_of_stream
            && let Some(id) = self.behind.pop_front()
        {
            if self
                .watchers
                .get(&id)
                .is_some_and(|watcher| matches!(watcher.source, EventSource::Behind))
            {
                self.reading.insert(id);
                self.read_history(id, shared);
            }
        }
    }

    fn read_history(&mut self, id: i64, shared: &mut Shared) {
        let after = shared.feeds.of((self.call, id)).next_for((self.call, id)) - 1;
        let watcher = self.watcher(id);
        watcher.source = EventSource::History;
        let previous = Vec::from_iter(watcher.wants_previous.then(KeyRange::all));
        let topic = Topic { keys: watcher.keys.clone(), after, previous, follows_revisions: false };
        shared.history_readers.open(Actor::History(self.call, id), topic, &mut shared.context);
    }

    pub(in crate::state_machine) fn on_history(
        &mut self,
        id: i64,
        event: Event,
        shared: &mut Shared,
    ) -> Next {
        let actor = Actor::History(self.call, id);
        let Shared { history_readers, context, .. } = shared;
        let was_watching = history_readers.open.contains(&actor);

        // A reader stays open until its client has taken the changes, which a client may never do.
        // So once half of the places are in use, we close each reader as soon as it replies.
        let is_crowded = history_readers.open.len() >= context.limits.history_readers / 2;
        if is_crowded || !matches!(event, Event::Reply(Reply::Changes(..))) {
            history_readers.close(actor, context);
        }
        self.watcher(id).source = match event {
            Event::Reply(Reply::Changes(changes, through)) => {
                EventSource::Fetched(changes, through)
            }
            // The client is told the lowest revision that can be read.
            Event::Failed(Error::Refused(KvRefusal::Compacted)) => {
                context.ask(actor, Question::Order(KvOperation::Size));
                return Next::Wait;
            }
            Event::Reply(Reply::Executed(_, KvOutcome::Size { first, .. })) => {
                Transition::WatchIsCompacted.note();
                EventSource::Ended { compact_revision: first, reason: errors::compacted() }
            }
            Event::Failed(error) if was_watching => {
                EventSource::Ended { compact_revision: 0, reason: errors::of(&error) }
            }
            Event::Failed(error) => return Next::fail(&error),
            _ => return Next::refuse(errors::unexpected()),
        };
        self.on_event(Event::Woken(vec![id]), shared)
    }

    /// The watch has been sent the history up to a revision.
    pub(super) fn after_history(&mut self, id: i64, through: u64, shared: &mut Shared) {
        let actor = Actor::History(self.call, id);
        let in_feed = shared.feeds.of((self.call, id)).changes_for((self.call, id));
        if !matches!(in_feed, Err(Missing::Old)) {
            Transition::WatchCatchesUp.note();
            self.stop_reading(id, shared);
            self.woken.insert(id);
        } else if shared.history_readers.open.contains(&actor) {
            Transition::HistoryContinues.note();
            self.watcher(id).source = EventSource::History;
            shared.context.continue_watch(actor, through);
        } else {
            Transition::HistoryIsOpenedAgain.note();
            self.read_history(id, shared);
        }
    }

    pub(super) fn stop_reading(&mut self, id: i64, shared: &mut Shared) {
        if self.reading.remove(&id) {
            shared.history_readers.close(Actor::History(self.call, id), &mut shared.context);
        }
    }

    pub(in crate::state_machine) fn end_history_readers(
        self,
        history_readers: &mut HistoryReaders,
        context: &mut Context,
    ) {
        for id in self.reading {
            history_readers.close(Actor::History(self.call, id), context);
        }
    }
}
