//! One watch of a stream: what it wants, and where its next changes come from.

use crate::api::etcdserverpb::watch_create_request::FilterType;
use crate::api::etcdserverpb::{WatchCreateRequest, WatchResponse};
use crate::api::mvccpb::event::EventType;
use crate::state_machine::Change;
use crate::state_machine::transitions::Transition;
use crate::{convert, errors};
use prost::Message;
use quorate_client::Error;
use quorate_kv::KvOperation;
use quorate_state::KeyRange;
use tonic::Status;

pub(super) enum EventSource {
    Feed,
    /// The history, once the stream has room for that.
    Behind,
    /// The history, which has not answered yet.
    History,
    /// The history has returned all changes up to this revision.
    Fetched(Vec<Change>, u64),
    /// The history has refused.
    Ended {
        compact_revision: u64,
        reason: Status,
    },
}

pub(super) struct Watcher {
    pub(super) keys: KeyRange,
    /// The revision after which it began, or that it was last reported to have reached. No report
    /// may go back behind this, or its client would continue from there after a reconnection.
    pub(super) reported: u64,
    pub(super) source: EventSource,
    pub(super) wants_previous: bool,
    /// As in etcd, changes up to the revision that was compacted when the watch was created have no
    /// previous values.
    compacted: u64,
    has_puts: bool,
    has_deletions: bool,
    is_fragmented: bool,
    pub(super) reports_progress: bool,
    /// Whether an answer was sent since the last report of progress.
    pub(super) is_active: bool,
}

impl Watcher {
    pub(super) fn new(
        request: &WatchCreateRequest,
        latest: u64,
        compacted: u64,
    ) -> Result<Watcher, Status> {
        if request.start_revision < 0 {
            return Err(errors::compacted());
        }
        // In a watch, unlike in other requests, an empty key is valid and means the lowest key.
        let first =
            if request.key.is_empty() { b"\0".as_slice().into() } else { request.key.clone() };
        let keys = convert::keys(&first, &request.range_end)?;
        if keys.is_empty() {
            return Err(Status::invalid_argument("mvcc: watcher range is empty"));
        }
        // We validate the range here, because a watch that joins an existing feed never sends its
        // range to the cluster.
        KvOperation::CheckRead(keys.clone())
            .check()
            .map_err(|refusal| errors::of(&Error::Refused(refusal)))?;
        Ok(Watcher {
            keys,
            reported: request.start_revision.cast_unsigned().checked_sub(1).unwrap_or(latest),
            source: EventSource::Feed,
            wants_previous: request.prev_kv,
            compacted,
            has_puts: request.filters().all(|filter| filter != FilterType::Noput),
            has_deletions: request.filters().all(|filter| filter != FilterType::Nodelete),
            is_fragmented: request.fragment,
            reports_progress: request.progress_notify,
            is_active: true,
        })
    }

    /// None if the watch wants none of these changes, and several only if it takes fragments.
    pub(super) fn responses(
        &self,
        watch_id: i64,
        changes: Vec<Change>,
        fragment_bytes: usize,
    ) -> Vec<WatchResponse> {
        let is_wanted = |change: &Change| match change.event.r#type() {
            EventType::Put => self.has_puts,
            EventType::Delete => self.has_deletions,
        };
        let mut responses = Vec::new();
        let mut events = Vec::new();
        let mut bytes = 0;
        for Change { revision, mut event } in changes.into_iter().filter(is_wanted) {
            event.prev_kv.take_if(|_| !self.wants_previous || revision <= self.compacted);
            let size = event.encoded_len();
            if self.is_fragmented && !events.is_empty() && bytes + size > fragment_bytes {
                Transition::WatchGetsFragments.note();
                responses.push(WatchResponse {
                    watch_id,
                    events,
                    fragment: true,
                    ..Default::default()
                });
                events = Vec::new();
                bytes = 0;
            }
            bytes += size;
            events.push(event);
        }
        if !events.is_empty() {
            responses.push(WatchResponse { watch_id, events, ..Default::default() });
        }
        responses
    }
}
