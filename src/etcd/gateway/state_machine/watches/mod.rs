//! A stream of watches. Each watch gets its changes from a [feed](super::feeds), or from the
//! history while it is behind that.
//!
//! A stream does one thing at a time: it handles a request, or sends one watch its next changes. It
//! goes on only when its client has taken the answer. So a slow client keeps its changes in the
//! feed or in the store, and not here.

mod history_readers;
mod progress;
mod requests;
mod watcher;

pub(super) use history_readers::HistoryReaders;

use super::context::{Actor, Event};
use super::feeds::{Found, Missing};
use super::machine::{Next, Shared};
use super::transitions::Transition;
use super::{Answer, CallId, Change};
use crate::api::etcdserverpb::WatchResponse;
use crate::convert::signed;
use crate::errors;
use progress::Progress;
use quorate_client::Error;
use requests::Requests;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::{replace, take};
use tonic::{Code, Status};
use watcher::{EventSource, Watcher};

/// The ID in answers that belong to no watch.
const NO_WATCH: i64 = -1;

/// What holds up a whole stream.
enum Awaited {
    Check,
    FeedForRequest,
    /// Another feed for this watch.
    FeedFor(i64),
}

pub(super) struct Stream {
    call: CallId,
    awaited: Option<Awaited>,
    requests: Option<Requests>,
    watchers: BTreeMap<i64, Watcher>,
    next_id: i64,
    /// The watches that may have something to send: in this round, and in the next. Rounds keep a
    /// busy watch from holding up the others.
    round: BTreeSet<i64>,
    woken: BTreeSet<i64>,
    /// The watches that read the history.
    reading: BTreeSet<i64>,
    /// Those that wait to do so, and some that were cancelled since.
    behind: VecDeque<i64>,
    progress: Progress,
}

impl Stream {
    pub(super) fn new(call: CallId) -> Stream {
        Stream {
            call,
            awaited: None,
            requests: Some(Requests::default()),
            watchers: BTreeMap::new(),
            next_id: 0,
            round: BTreeSet::new(),
            woken: BTreeSet::new(),
            reading: BTreeSet::new(),
            behind: VecDeque::new(),
            progress: Progress::default(),
        }
    }

    pub(super) fn count_watches(&self) -> usize {
        self.watchers.len()
    }

    pub(super) fn on_event(&mut self, event: Event, shared: &mut Shared) -> Next {
        match event {
            Event::Start | Event::Timer => self.on_progress_timer(shared),
            Event::Requests(requests) => {
                assert!(self.requests.is_none(), "the stream has asked for them");
                self.requests = Some(Requests { waiting: requests.into(), latest: None });
            }
            Event::Checked(check) => {
                self.awaited = None;
                shared.compacted = shared.compacted.max(check.confirmed.first.unwrap_or(0));
                self.requests.as_mut().expect("they have asked").latest =
                    Some(check.confirmed.latest);
            }
            Event::FeedFound => self.awaited = None,
            Event::Woken(ids) => self.woken.extend(ids),
            Event::Failed(error) => {
                if let Err(status) = self.on_failure(&error, shared) {
                    // The client connects again, and keeps its watches.
                    Transition::StreamFails.note();
                    return Next::refuse(status);
                }
            }
            _ => {}
        }
        self.advance(shared);
        Next::Wait
    }

    fn on_failure(&mut self, error: &Error, shared: &mut Shared) -> Result<(), Status> {
        let status = errors::of(error);
        match self.awaited.take() {
            Some(Awaited::FeedForRequest) if status.code() != Code::Unavailable => {
                self.refuse_request(&status, shared)
            }
            Some(Awaited::FeedFor(id)) if errors::is_final(error) => {
                Transition::WatchLosesItsRight.note();
                self.cancel(id, 0, status.message(), shared);
            }
            _ => return Err(status),
        }
        Ok(())
    }

    /// Rounds and batches of requests take turns, so that neither starves the other.
    fn advance(&mut self, shared: &mut Shared) {
        let mut served = 0;
        while self.awaited.is_none() && !shared.context.has_untaken_answer(self.call) {
            if served == shared.context.limits.silent_watches {
                Transition::StreamYields.note();
                shared.context.answer(self.call, Answer::Yields);
            } else if let Some(id) = self.round.pop_first() {
                served += 1;
                self.serve(id, shared);
            } else if self.requests.is_some() {
                self.handle_request(shared);
            } else {
                self.begin_round(shared);
                if self.round.is_empty() {
                    break;
                }
            }
        }
        self.start_history_readers(shared);
    }

    fn begin_round(&mut self, shared: &mut Shared) {
        self.report_progress(shared);
        self.round = take(&mut self.woken);
    }

    fn serve(&mut self, id: i64, shared: &mut Shared) {
        let Some(watcher) = self.watchers.get_mut(&id) else { return };
        match replace(&mut watcher.source, EventSource::Feed) {
            EventSource::Feed => self.serve_from_feed(id, shared),
            EventSource::Fetched(changes, through) => {
                self.send_changes(id, changes, through, shared);
                self.after_history(id, through, shared);
            }
            EventSource::Ended { compact_revision, reason } => {
                self.cancel(id, compact_revision, reason.message(), shared)
            }
            source @ (EventSource::Behind | EventSource::History) => watcher.source = source,
        }
    }

    fn serve_from_feed(&mut self, id: i64, shared: &mut Shared) {
        let subscriber = (self.call, id);
        match shared.feeds.of(subscriber).changes_for(subscriber) {
            Ok(Found { changes, through, is_cut }) => {
                if is_cut {
                    Transition::WatchGetsAPartOfTheFeed.note();
                    self.woken.insert(id);
                }
                self.send_changes(id, changes, through, shared);
            }
            Err(Missing::Old) => self.await_history(id),
            Err(Missing::Forbidden) => self.change_feed(id, shared),
        }
    }

    /// Moves a watch to another feed, because the gateway may not read all keys of this one any
    /// more.
    fn change_feed(&mut self, id: i64, shared: &mut Shared) {
        let Shared { feeds, context, .. } = shared;
        let subscriber = (self.call, id);
        let Watcher { keys, wants_previous, .. } = &self.watchers[&id];
        let through = feeds.of(subscriber).through();
        match feeds.find_or_start(keys, through, Actor::Call(self.call), context) {
            Some(feed) => {
                Transition::WatchMovesToAnotherFeed.note();
                let next = feeds.of(subscriber).next_for(subscriber);
                feeds.subscribe(subscriber, feed, keys.clone(), next, *wants_previous);
            }
            None => self.awaited = Some(Awaited::FeedFor(id)),
        }
        self.round.insert(id);
    }

    /// Sends changes to a watch: all that there are up to a revision.
    fn send_changes(
        &mut self,
        id: i64,
        mut changes: Vec<Change>,
        through: u64,
        shared: &mut Shared,
    ) {
        let subscriber = (self.call, id);
        let feed = shared.feeds.of(subscriber);
        let next = feed.next_for(subscriber);
        feed.advance(subscriber, through);
        changes.retain(|change| change.revision >= next);
        for response in
            self.watchers[&id].responses(id, changes, shared.context.limits.answer_bytes)
        {
            self.watcher(id).is_active = true;
            self.progress.note_sent(through);
            self.send(through, response, shared);
        }
    }

    fn cancel(&mut self, id: i64, compact_revision: u64, reason: &str, shared: &mut Shared) {
        if self.watchers.remove(&id).is_none() {
            return;
        }
        let revision = shared.feeds.of((self.call, id)).through();
        shared.feeds.unsubscribe((self.call, id));
        self.stop_reading(id, shared);
        let response = WatchResponse {
            watch_id: id,
            canceled: true,
            compact_revision: signed(compact_revision),
            cancel_reason: reason.to_owned(),
            ..Default::default()
        };
        self.send(revision, response, shared);
    }

    fn send(&self, revision: u64, response: WatchResponse, shared: &mut Shared) {
        shared.context.answer(self.call, Answer::Watch(revision, response));
    }

    fn watcher(&mut self, id: i64) -> &mut Watcher {
        self.watchers.get_mut(&id).expect("the watch is not cancelled")
    }
}
