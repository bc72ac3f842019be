//! What a stream of watches may be told: etcd's guarantees, with the differences in
//! `docs/reference/etcd.md`.

use super::Choices;
use super::cluster::{Cluster, Mark, any_keys};
use super::world::{Role, World};
use crate::api::etcdserverpb::watch_create_request::FilterType;
use crate::api::etcdserverpb::watch_request::RequestUnion;
use crate::api::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use crate::api::mvccpb::Event;
use crate::convert::{self, signed};
use crate::state_machine::{Answer, Call, CallId, Change};
use prost::Message;
use quorate_core::random::Random;
use quorate_state::KeyRange;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::ops::RangeInclusive;

pub(super) const PROGRESS: RequestUnion = RequestUnion::ProgressRequest(WatchProgressRequest {});

pub(super) fn watch_of(keys: &KeyRange) -> WatchCreateRequest {
    let range_end = keys.until.as_ref().map_or(vec![0], |until| until.to_vec()).into();
    WatchCreateRequest { key: keys.from.to_vec().into(), range_end, ..Default::default() }
}

pub(super) fn any_request(cluster: &Cluster, random: &mut Random) -> RequestUnion {
    // Few IDs, so that a new watch gets that of a cancelled one.
    let watch_id = signed(random.below(4));
    match random.below(7) {
        0 | 1 => return RequestUnion::CancelRequest(WatchCancelRequest { watch_id }),
        2 => return PROGRESS,
        _ => {}
    }
    let start = (signed(cluster.now().latest) + 3 - signed(random.below(12))).max(-1);
    let filters = [FilterType::Noput, FilterType::Nodelete].map(i32::from);
    RequestUnion::CreateRequest(WatchCreateRequest {
        watch_id,
        start_revision: random.one_of(&[0, start]),
        prev_kv: random.one_in(3),
        fragment: random.one_in(3),
        progress_notify: random.one_in(3),
        filters: filters.into_iter().filter(|_| random.one_in(8)).collect(),
        ..watch_of(&any_keys(random))
    })
}

impl World {
    pub(super) fn open_stream(&mut self) -> CallId {
        let call = self.begin(Call::Watch);
        self.take_answer(call);
        call
    }

    pub(super) fn stream(&mut self, call: CallId) -> &mut Stream {
        match self.callers.get_mut(&call).map(|caller| &mut caller.role) {
            Some(Role::Stream(stream)) => stream,
            _ => fail!("the stream has ended"),
        }
    }

    /// Does nothing while the stream is busy with earlier requests.
    pub(super) fn request(&mut self, call: CallId, requests: Vec<RequestUnion>) {
        let sent = Sent {
            at: self.cluster.mark(),
            compacted: self.compacted.max(self.compacted_at_rest),
            compacted_at_rest: self.compacted_at_rest,
        };
        let answered = self.answered;
        let stream = self.stream(call);
        if !take(&mut stream.wants_requests) {
            return;
        }
        narrate!("{call:?} requests {requests:?}");
        stream.sent = sent;
        stream.unanswered = requests.clone().into();
        let asking_for_progress = requests.iter().filter(|request| **request == PROGRESS);
        stream.wanted_reports.extend(asking_for_progress.map(|_| answered));
        let wrap = |request| WatchRequest { request_union: Some(request) };
        self.input(|machine| machine.on_requests(call, requests.into_iter().map(wrap).collect()));
    }
}

/// When the latest requests were sent.
#[derive(Default)]
struct Sent {
    at: Mark,
    compacted: u64,
    compacted_at_rest: u64,
}

#[derive(Default)]
pub(super) struct Stream {
    /// Faults before this moment excuse nothing.
    rested: Mark,
    wants_requests: bool,
    unanswered: VecDeque<RequestUnion>,
    sent: Sent,
    /// For each request for progress, the revision that its report must cover.
    pub(super) wanted_reports: VecDeque<u64>,
    pub(super) watches: BTreeMap<i64, Watch>,
    assigned_ids: BTreeSet<i64>,
    highest_event: u64,
}

pub(super) struct Watch {
    pub(super) request: WatchCreateRequest,
    keys: KeyRange,
    /// It has all events before this revision.
    pub(super) next: u64,
    /// Its client would continue after this revision, if it had to reconnect.
    told: u64,
    fragments: Vec<Event>,
    /// From the compaction that the gateway had to know of, to the latest one at the creation.
    compacted: RangeInclusive<u64>,
    starts_too_early: bool,
    pub(super) reports: u64,
}

impl Stream {
    pub(super) fn new(cluster: &Cluster) -> Stream {
        Stream { rested: cluster.mark(), ..Stream::default() }
    }

    /// Returns whether more answers follow.
    pub(super) fn on_answer(&mut self, answer: Answer, world: &World) -> bool {
        let cluster = &world.cluster;
        match answer {
            Answer::Yields => {}
            Answer::WantsRequests => {
                let skipped = self.next_request();
                require!(skipped.is_none() && !self.wants_requests, "{skipped:?} got no answer");
                self.wants_requests = true;
            }
            Answer::Watch(revision, response) if response.created => {
                self.on_created(revision, &response, world)
            }
            Answer::Watch(_, response) if response.canceled => {
                self.on_cancelled(&response, cluster)
            }
            Answer::Watch(revision, WatchResponse { watch_id: -1, .. }) => {
                self.on_report(revision, cluster)
            }
            Answer::Watch(revision, response) => {
                let items = response.events.iter().flat_map(|event| &event.kv);
                let revisions = items.map(|item| item.mod_revision.cast_unsigned());
                self.highest_event = revisions.fold(self.highest_event, u64::max);
                let Some(watch) = self.watches.get_mut(&response.watch_id) else {
                    fail!("there is no such watch")
                };
                watch.on_response(revision, response, world);
            }
            Answer::Failed(status) if cluster.explains(status.message(), None, self.rested) => {
                return false;
            }
            _ => fail!("a stream is told {answer:?}"),
        }
        true
    }

    /// The next request that must be answered in its order.
    fn next_request(&mut self) -> Option<RequestUnion> {
        std::iter::from_fn(|| self.unanswered.pop_front()).find(|request| match request {
            RequestUnion::CreateRequest(_) => true,
            RequestUnion::CancelRequest(request) => self.watches.contains_key(&request.watch_id),
            RequestUnion::ProgressRequest(_) => false,
        })
    }

    fn on_created(&mut self, revision: u64, response: &WatchResponse, world: &World) {
        let Some(RequestUnion::CreateRequest(request)) = self.next_request() else {
            fail!("no creation is due")
        };
        let keys = convert::keys(&request.key, &request.range_end).expect("they are valid");
        let is_duplicate = request.watch_id != 0 && self.watches.contains_key(&request.watch_id);
        let is_invalid = is_duplicate || request.start_revision < 0;
        if response.canceled {
            let is_refused = is_refusal(response, &keys, self.sent.at, &world.cluster);
            return require!(response.watch_id == -1 && (is_invalid || is_refused), "it is valid");
        }
        require!(!is_invalid, "an invalid watch is created");
        require!(revision >= world.cluster.at(self.sent.at).latest, "the watch begins in the past");
        let has_right_id = match request.watch_id {
            0 => self.assigned_ids.insert(response.watch_id),
            wanted => response.watch_id == wanted,
        };
        require!(has_right_id && !self.watches.contains_key(&response.watch_id), "the ID is wrong");
        let next = match request.start_revision {
            0 => revision + 1,
            start => start.cast_unsigned(),
        };
        let watch = Watch {
            request,
            keys,
            next,
            told: next - 1,
            fragments: Vec::new(),
            compacted: self.sent.compacted..=world.cluster.now().first.min(revision),
            starts_too_early: next < self.sent.compacted_at_rest,
            reports: 0,
        };
        self.watches.insert(response.watch_id, watch);
    }

    fn on_cancelled(&mut self, response: &WatchResponse, cluster: &Cluster) {
        let watch_id = response.watch_id;
        let Some(watch) = self.watches.get(&watch_id) else { fail!("there is no such watch") };
        let compacted = response.compact_revision.cast_unsigned();
        let has_reason = if compacted > 0 {
            watch.next < compacted
                && cluster.since(self.rested).iter().any(|then| then.first == compacted)
        } else if response.cancel_reason.is_empty() {
            self.next_request()
                == Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }))
        } else {
            is_refusal(response, &watch.keys, self.rested, cluster)
        };
        require!(has_reason, "the watch is cancelled without a reason");
        self.watches.remove(&watch_id);
    }

    fn on_report(&mut self, revision: u64, cluster: &Cluster) {
        let Some(wanted) = self.wanted_reports.pop_front() else { fail!("nobody has asked") };
        require!(revision >= wanted.max(self.highest_event), "the report goes back");
        for watch in self.watches.values_mut() {
            watch.on_report(revision, cluster);
        }
    }

    pub(super) fn at_rest(&mut self, cluster: &Cluster) {
        require!(self.wants_requests, "a stream takes no more requests");
        self.rested = cluster.mark();
        for (id, watch) in &mut self.watches {
            require!(cluster.now().may_read(&watch.keys), "watch {id} outlives its right");
            watch.receive(Vec::new(), cluster.now().latest, cluster);
        }
    }
}

/// A timeout is not a refusal. It must end the whole stream, because only then do clients try
/// again.
fn is_refusal(response: &WatchResponse, keys: &KeyRange, since: Mark, cluster: &Cluster) -> bool {
    let reason = &response.cancel_reason;
    reason != crate::errors::timeout().message() && cluster.explains(reason, Some(keys), since)
}

impl Watch {
    fn on_response(&mut self, revision: u64, response: WatchResponse, world: &World) {
        if response.events.is_empty() {
            require!(self.request.progress_notify, "this watch wants no reports");
            self.reports += 1;
            return self.on_report(revision, &world.cluster);
        }
        let bytes: usize = response.events.iter().map(Message::encoded_len).sum();
        let is_small = bytes <= world.limits.answer_bytes || response.events.len() == 1;
        let has_right_form = if self.request.fragment { is_small } else { !response.fragment };
        require!(has_right_form, "the fragments are not as requested");
        self.fragments.extend(response.events);
        if !response.fragment {
            let events = take(&mut self.fragments);
            self.receive(events, revision, &world.cluster);
        }
    }

    fn on_report(&mut self, revision: u64, cluster: &Cluster) {
        require!(revision >= self.told, "the report is behind revision {}", self.told);
        self.told = revision;
        self.receive(Vec::new(), revision, cluster);
    }

    /// Requires that these are exactly the next events, up to a revision.
    fn receive(&mut self, mut events: Vec<Event>, through: u64, cluster: &Cluster) {
        require!(!self.starts_too_early, "a watch from before a compaction is served");
        let mut expected = Vec::new();
        for event in cluster.events(&self.keys, self.next - 1, through) {
            let filter =
                if event.item.is_some() { FilterType::Noput } else { FilterType::Nodelete };
            if self.request.filters.contains(&filter.into()) {
                continue;
            }
            let is_refused =
                cluster.refused_previous.contains(&(event.key.clone(), event.revision));
            let Change { revision, mut event } = event.into();
            event.prev_kv.take_if(|_| !self.request.prev_kv || revision <= *self.compacted.start());
            if (is_refused || revision <= *self.compacted.end())
                && let Some(Event { prev_kv: optional @ None, .. }) = events.get_mut(expected.len())
            {
                optional.clone_from(&event.prev_kv);
            }
            expected.push(event);
        }
        require!(events == expected, "{:?} gets\n{events:?}, and not\n{expected:?}", self.request);
        self.next = self.next.max(through + 1);
    }
}
