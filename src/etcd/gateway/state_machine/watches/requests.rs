//! The requests of a stream. They are answered in their order.

use super::watcher::Watcher;
use super::{Awaited, NO_WATCH, Stream};
use crate::api::etcdserverpb::watch_request::RequestUnion;
use crate::api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use crate::state_machine::Answer;
use crate::state_machine::context::Actor;
use crate::state_machine::machine::Shared;
use crate::state_machine::transitions::Transition;
use std::collections::VecDeque;
use tonic::Status;

/// Requests that have arrived together. They keep the result of their revision check in `latest`,
/// so that a later request cannot use a check that was sent before it arrived.
#[derive(Default)]
pub(super) struct Requests {
    pub(super) waiting: VecDeque<WatchRequest>,
    pub(super) latest: Option<u64>,
}

impl Stream {
    /// Handles the first request. It stays the first while it waits for a check or a feed.
    pub(super) fn handle_request(&mut self, shared: &mut Shared) {
        let Requests { waiting, latest } = self.requests.as_ref().expect("there are some");
        let Some(request) = waiting.front().cloned() else {
            self.requests = None;
            self.begin_round(shared);
            return shared.context.answer(self.call, Answer::WantsRequests);
        };
        match (request.request_union, *latest) {
            (None, _) => {}
            (Some(RequestUnion::CancelRequest(request)), _) => {
                self.cancel(request.watch_id, 0, "", shared)
            }
            (Some(RequestUnion::ProgressRequest(_)), _) if !self.watchers.is_empty() => {
                self.progress.on_request(&shared.context)
            }
            (Some(_), None) => {
                shared.checks.request(Actor::Call(self.call), &mut shared.context);
                self.awaited = Some(Awaited::Check);
            }
            // Without watches, no change is outstanding.
            (Some(RequestUnion::ProgressRequest(_)), Some(latest)) => {
                self.send_report(latest, shared)
            }
            (Some(RequestUnion::CreateRequest(request)), Some(latest)) => {
                if let Err(reason) = self.create(&request, latest, shared) {
                    return self.refuse_request(&reason, shared);
                }
            }
        }
        if self.awaited.is_none() {
            self.requests.as_mut().expect("there are some").waiting.pop_front();
        }
    }

    fn create(
        &mut self,
        request: &WatchCreateRequest,
        latest: u64,
        shared: &mut Shared,
    ) -> Result<(), Status> {
        // The watch counts as created at `latest`, so a later compaction does not concern it.
        let compacted = shared.compacted.min(latest);
        let watcher = Watcher::new(request, latest, compacted)?;
        if request.watch_id != 0 && self.watchers.contains_key(&request.watch_id) {
            return Err(Status::invalid_argument(
                "mvcc: duplicate watch ID provided on the WatchStream",
            ));
        }
        let Shared { feeds, context, .. } = shared;
        let Some(feed) =
            feeds.find_or_start(&watcher.keys, latest, Actor::Call(self.call), context)
        else {
            self.awaited = Some(Awaited::FeedForRequest);
            return Ok(());
        };
        let id = if request.watch_id == 0 { self.new_id() } else { request.watch_id };
        let next = watcher.reported + 1;
        feeds.subscribe((self.call, id), feed, watcher.keys.clone(), next, watcher.wants_previous);
        self.watchers.insert(id, watcher);
        if next < compacted {
            // The feed may still have these changes, but etcd cancels such a watch. We leave that to
            // the history, so that a watch is cancelled only if the cluster has refused it.
            Transition::WatchBeginsBeforeACompaction.note();
            self.await_history(id);
        } else {
            self.woken.insert(id);
        }
        self.send(
            latest,
            WatchResponse { watch_id: id, created: true, ..Default::default() },
            shared,
        );
        Ok(())
    }

    fn new_id(&mut self) -> i64 {
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Refuses to create the watch of the first request.
    pub(super) fn refuse_request(&mut self, reason: &Status, shared: &mut Shared) {
        Transition::WatchIsRefused.note();
        let Requests { waiting, latest } = self.requests.as_mut().expect("there are some");
        waiting.pop_front();
        let latest = latest.expect("a creation begins with its check");
        let response = WatchResponse {
            watch_id: NO_WATCH,
            created: true,
            canceled: true,
            cancel_reason: reason.message().to_owned(),
            ..Default::default()
        };
        self.send(latest, response, shared);
    }
}
