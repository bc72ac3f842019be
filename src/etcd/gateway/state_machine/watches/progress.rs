//! Reports of progress. Clients take one as a place to continue, so it must follow all changes up
//! to its revision, and must not go back behind any that were sent.

use super::watcher::EventSource;
use super::{NO_WATCH, Stream};
use crate::api::etcdserverpb::WatchResponse;
use crate::state_machine::context::{Actor, Context};
use crate::state_machine::machine::Shared;
use crate::state_machine::transitions::Transition;
use quorate_core::types::{Instant, Span};
use std::mem::take;

/// Time after which a watch without changes reports its progress, if its client wants that.
const INTERVAL: Span = Span::seconds(5);

/// Time within which a requested report is sent, or else left out. The client then asks again.
const MAX_DELAY: Span = Span::milliseconds(100);

#[derive(Default)]
pub(super) struct Progress {
    /// The revision for which the client wants a report, and until when.
    wanted: Option<(u64, Instant)>,
    /// The highest revision of an answer with changes.
    sent: u64,
    has_interval_ended: bool,
}

impl Progress {
    pub(super) fn note_sent(&mut self, revision: u64) {
        self.sent = self.sent.max(revision);
    }

    /// Notes a request for a report, which must reach the highest revision in any response so far.
    pub(super) fn on_request(&mut self, context: &Context) {
        // An open request keeps its revision. Otherwise, steady writes could put off the report for
        // ever.
        let revision = self.wanted.map_or(context.answered, |(revision, _)| revision);
        self.wanted = Some((revision, context.now.plus(MAX_DELAY)));
    }
}

impl Stream {
    pub(super) fn on_progress_timer(&mut self, shared: &mut Shared) {
        self.progress.has_interval_ended = !self.watchers.is_empty();
        shared.context.set_timer(Actor::Call(self.call), INTERVAL);
    }

    pub(super) fn report_progress(&mut self, shared: &mut Shared) {
        if take(&mut self.progress.has_interval_ended) {
            self.report_idle_watches(shared);
        }
        let Some((wanted, until)) = self.progress.wanted else { return };
        let synced = self.watchers.keys().map(|id| self.synced(*id, shared)).min().flatten();
        let reported = self.watchers.values().map(|watcher| watcher.reported);
        let needed = reported.fold(wanted.max(self.progress.sent), u64::max);
        match synced.filter(|synced| *synced >= needed) {
            Some(revision) => self.send_report(revision, shared),
            None if shared.context.now < until => {
                Transition::ProgressReportWaits.note();
                shared.feeds.await_news(self.call);
            }
            None => {
                Transition::ProgressReportIsLeftOut.note();
                self.progress.wanted = None;
            }
        }
    }

    /// Reports for the whole stream.
    pub(super) fn send_report(&mut self, revision: u64, shared: &mut Shared) {
        self.progress.wanted = None;
        self.send(revision, WatchResponse { watch_id: NO_WATCH, ..Default::default() }, shared);
    }

    fn report_idle_watches(&mut self, shared: &mut Shared) {
        let mut idle = Vec::new();
        for (id, watcher) in &mut self.watchers {
            if !take(&mut watcher.is_active) && watcher.reports_progress {
                idle.push(*id);
            }
        }
        for watch_id in idle {
            if let Some(revision) = self.synced(watch_id, shared) {
                Transition::IdleWatchReportsProgress.note();
                self.watcher(watch_id).reported = revision;
                self.send(revision, WatchResponse { watch_id, ..Default::default() }, shared);
            }
        }
    }

    /// The revision up to which a watch has all changes. None if it reads the history, or begins
    /// later.
    fn synced(&self, id: i64, shared: &mut Shared) -> Option<u64> {
        let feed = shared.feeds.of((self.call, id));
        let through = feed.next_for((self.call, id)) - 1;
        (matches!(self.watchers[&id].source, EventSource::Feed) && through <= feed.through())
            .then_some(through)
    }
}
