//! Random reads and watches of a gateway, compared with a model of the store.
//!
//! The comparison with etcd has few keys, small values and clients that read at once. So it never
//! leaves the gateway's fastest paths. Here, answers have several parts, mirrors and feeds have
//! only some of the data, and watches fall behind.

use super::support::{gateway_of, limit_client_1, revision};
use crate::support::{POLL_INTERVAL, within};
use bytes::Bytes;
use quorate_core::random::Random;
use quorate_gateway::api::etcdserverpb as pb;
use quorate_gateway::api::etcdserverpb::kv_client::KvClient;
use quorate_gateway::api::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_gateway::api::etcdserverpb::request_op::Request as Operation;
use quorate_gateway::api::etcdserverpb::response_op::Response as Answer;
use quorate_gateway::api::etcdserverpb::watch_client::WatchClient;
use quorate_gateway::api::etcdserverpb::watch_request::RequestUnion;
use quorate_gateway::api::mvccpb::event::EventType;
use quorate_gateway::api::mvccpb::{Event, KeyValue};
use quorate_gateway::{Gateway, GatewayOptions};
use quorate_testkit::Cluster;
use std::collections::{BTreeMap, VecDeque};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tonic::codegen::tokio_stream::wrappers::UnboundedReceiverStream;

const KEYS: [&str; 8] = ["a", "a1", "a2", "a3", "b", "b1", "b2", "c"];

/// A few of these exceed a page, a result and an answer of a watch.
const LARGE_VALUE_BYTES: usize = 450_000;

/// A fragment exceeds this only with a single event.
const MAX_FRAGMENT_BYTES: usize = 1 << 20;

async fn connect(cluster: &Cluster, client: u32, mirror_bytes: usize) -> Gateway {
    let options = GatewayOptions { mirror_bytes, ..GatewayOptions::default() };
    gateway_of(cluster, client, options).await
}

fn store(gateway: &Gateway) -> KvClient<Gateway> {
    KvClient::new(gateway.clone()).max_decoding_message_size(usize::MAX)
}

/// Describes an item without printing a large value.
fn describe(item: &KeyValue) -> String {
    let KeyValue { key, value, create_revision, mod_revision, version, .. } = item;
    let bytes = value.len();
    let first = value.first();
    format!("{key:?}: {bytes} of {first:?}, {create_revision} {mod_revision} v{version}")
}

fn describe_all<'a>(items: impl IntoIterator<Item = &'a KeyValue>) -> Vec<String> {
    items.into_iter().map(describe).collect()
}

fn describe_event(event: &Event) -> String {
    format!("{:?} {:?}", event.r#type(), describe_all(event.kv.iter().chain(&event.prev_kv)))
}

fn describe_range(response: &pb::RangeResponse) -> String {
    format!("{:?} of {}, more: {}", describe_all(&response.kvs), response.count, response.more)
}

fn contains(first: &Bytes, end: &Bytes, key: &Bytes) -> bool {
    if end.is_empty() { key == first } else { first <= key && key < end }
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().expect("each event has an item").mod_revision
}

/// The store as the list of all its events. It also draws the requests.
struct Model {
    random: Random,
    events: Vec<Event>,
    revision: i64,
}

impl Model {
    fn new(seed: u64) -> Model {
        Model { random: Random::new(seed), events: Vec::new(), revision: 1 }
    }

    fn below(&mut self, bound: i64) -> i64 {
        self.random.below(bound.cast_unsigned()).cast_signed()
    }

    fn one_in(&mut self, chances: i64) -> bool {
        self.below(chances) == 0
    }

    fn items_at(&self, revision: i64) -> BTreeMap<Bytes, KeyValue> {
        let mut items = BTreeMap::new();
        for event in self.events.iter().filter(|event| revision_of(event) <= revision) {
            let item = event.kv.clone().expect("each event has an item");
            match event.r#type() {
                EventType::Put => items.insert(item.key.clone(), item),
                EventType::Delete => items.remove(&item.key),
            };
        }
        items
    }

    /// Adds an event to the next revision. Returns the previous item.
    fn change(&mut self, key: Bytes, value: Option<Bytes>) -> Option<KeyValue> {
        let mod_revision = self.revision + 1;
        let previous = self.items_at(mod_revision).remove(&key);
        let mut item = KeyValue { key, mod_revision, ..KeyValue::default() };
        let mut kind = EventType::Delete;
        if let Some(value) = value {
            kind = EventType::Put;
            item.value = value;
            item.version = previous.as_ref().map_or(1, |old| old.version + 1);
            item.create_revision =
                previous.as_ref().map_or(mod_revision, |old| old.create_revision);
        }
        if kind == EventType::Put || previous.is_some() {
            let prev_kv = previous.clone();
            self.events.push(Event { r#type: kind.into(), kv: Some(item), prev_kv });
        }
        previous
    }

    fn read(&self, request: &pb::RangeRequest) -> pb::RangeResponse {
        let revision = if request.revision == 0 { i64::MAX } else { request.revision };
        let mut kvs = Vec::from_iter(self.items_at(revision).into_values());
        kvs.retain(|item| contains(&request.key, &request.range_end, &item.key));
        let count = kvs.len() as i64;
        kvs.retain(|item| !request.count_only && item.mod_revision >= request.min_mod_revision);
        match request.sort_target() {
            SortTarget::Value => kvs.sort_by_key(|item| item.value.clone()),
            SortTarget::Version => kvs.sort_by_key(|item| item.version),
            _ => {}
        }
        let limit = if request.limit == 0 { usize::MAX } else { request.limit as usize };
        let more = kvs.len() > limit;
        kvs.truncate(limit);
        if request.keys_only {
            for item in &mut kvs {
                item.value.clear();
            }
        }
        pb::RangeResponse { header: None, kvs, more, count }
    }

    /// A single key, or a range that is not empty.
    fn draw_keys(&mut self) -> (Bytes, Bytes) {
        let first = *self.random.pick(&["a", "a", "a", "a2", "b", "b1"]).expect("a key");
        let end = *self.random.pick(&["", "b2", "c", "z", "z"]).expect("a key");
        (first.into(), end.into())
    }

    fn draw_read(&mut self) -> pb::RangeRequest {
        let (key, range_end) = self.draw_keys();
        let mut request = pb::RangeRequest { key, range_end, ..Default::default() };
        request.limit = self.below(2) * self.below(8);
        request.keys_only = self.one_in(4);
        request.count_only = self.one_in(8);
        if self.one_in(3) {
            request.revision = (self.revision - self.below(4)).max(1);
        }
        if self.one_in(6) {
            request.min_mod_revision = (self.revision - self.below(8)).max(1);
        }
        if self.one_in(4) {
            request.set_sort_order(SortOrder::Ascend);
            let by_value = self.one_in(2);
            request.set_sort_target(if by_value { SortTarget::Value } else { SortTarget::Version });
        }
        request
    }

    /// Draws an operation on one key or a read, applies it, and describes its answer.
    fn draw_operation(&mut self, key: &'static str) -> (Operation, String) {
        let prev_kv = self.one_in(2);
        let key = Bytes::from(key);
        let (operation, value) = match self.below(6) {
            0 => {
                let read = self.draw_read();
                let answer = describe_range(&self.read(&read));
                return (Operation::RequestRange(read), answer);
            }
            1 => {
                let delete =
                    pb::DeleteRangeRequest { key: key.clone(), prev_kv, ..Default::default() };
                (Operation::RequestDeleteRange(delete), None)
            }
            _ => {
                let bytes = if self.one_in(2) { LARGE_VALUE_BYTES } else { 1 };
                let value = Bytes::from(vec![self.below(256) as u8; bytes]);
                let put = pb::PutRequest {
                    key: key.clone(),
                    value: value.clone(),
                    prev_kv,
                    ..Default::default()
                };
                (Operation::RequestPut(put), Some(value))
            }
        };
        let previous = self.change(key, value).filter(|_| prev_kv);
        (operation, format!("{:?}", describe_all(&previous)))
    }

    /// Executes a transaction on three keys, and checks its answer.
    async fn write(&mut self, gateway: &Gateway) {
        let first = self.below(KEYS.len() as i64) as usize;
        let (operations, expected): (Vec<_>, Vec<_>) = KEYS
            .iter()
            .cycle()
            .skip(first)
            .step_by(3)
            .take(3)
            .map(|key| self.draw_operation(key))
            .unzip();
        self.revision = self.events.last().map_or(1, revision_of);

        let operations =
            operations.into_iter().map(|request| pb::RequestOp { request: Some(request) });
        let mut request = pb::TxnRequest::default();
        if self.one_in(2) {
            request.success = operations.collect();
        } else {
            // A missing key has no value to compare.
            let target = pb::compare::CompareTarget::Value.into();
            request.compare.push(pb::Compare {
                key: "missing".into(),
                target,
                ..Default::default()
            });
            request.failure = operations.collect();
        }
        let response = store(gateway).txn(request).await.expect("executed").into_inner();
        assert_eq!(revision(response.header), self.revision);
        let answers = response.responses.iter().map(|answer| match &answer.response {
            Some(Answer::ResponseRange(range)) => describe_range(range),
            Some(Answer::ResponsePut(put)) => format!("{:?}", describe_all(&put.prev_kv)),
            Some(Answer::ResponseDeleteRange(deleted)) => {
                format!("{:?}", describe_all(&deleted.prev_kvs))
            }
            _ => panic!("an answer of another kind"),
        });
        assert_eq!(Vec::from_iter(answers), expected);
    }
}

/// Joins the parts of a streamed range.
async fn read_as_stream(
    gateway: &Gateway,
    request: pb::RangeRequest,
) -> Result<pb::RangeResponse, tonic::Status> {
    let mut parts = store(gateway).range_stream(request).await?.into_inner();
    let mut whole = pb::RangeResponse::default();
    while let Some(part) = parts.message().await? {
        let part = part.range_response.expect("a part");
        whole = pb::RangeResponse { kvs: [whole.kvs, part.kvs].concat(), ..part };
    }
    Ok(whole)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn reads_match_the_model_with_any_size_of_the_mirror() {
    let cluster = Cluster::builder().start().await.expect("a cluster");
    let mut gateways = Vec::new();
    for mirror_bytes in [0, 3 * LARGE_VALUE_BYTES, 64 << 20] {
        gateways.push(connect(&cluster, 0, mirror_bytes).await);
    }
    let mut model = Model::new(1);
    for round in 0..30 {
        model.write(&gateways[round % gateways.len()]).await;
        for gateway in gateways.iter().chain(&gateways) {
            let request = model.draw_read();
            let response = if model.one_in(3) {
                read_as_stream(gateway, request.clone()).await.expect("streamed")
            } else {
                store(gateway).range(request.clone()).await.expect("read").into_inner()
            };
            let expected = model.read(&request);
            assert_eq!(describe_range(&response), describe_range(&expected), "{request:?}");
            assert_eq!(revision(response.header), model.revision);
        }
    }
    cluster.shutdown().await.expect("a regular end");
}

/// One stream of watches. It checks each answer against the model.
struct Stream {
    requests: UnboundedSender<pb::WatchRequest>,
    answers: tonic::Streaming<pb::WatchResponse>,
    /// The watches that the gateway has not confirmed yet, in order.
    requested: VecDeque<pb::WatchCreateRequest>,
    /// Each open watch, and the number of events that it has received.
    open: BTreeMap<i64, (pb::WatchCreateRequest, usize)>,
    /// The highest revision of a received event.
    highest: i64,
}

impl Stream {
    async fn open(gateway: &Gateway) -> Stream {
        let (requests, receiver) = unbounded_channel();
        let mut client = WatchClient::new(gateway.clone()).max_decoding_message_size(usize::MAX);
        let answers = client
            .watch(UnboundedReceiverStream::new(receiver))
            .await
            .expect("a stream")
            .into_inner();
        Stream { requests, answers, requested: VecDeque::new(), open: BTreeMap::new(), highest: 0 }
    }

    fn send(&self, request: RequestUnion) {
        let request = pb::WatchRequest { request_union: Some(request) };
        self.requests.send(request).expect("an open stream");
    }

    /// Replaces the watch with this ID, if there is one.
    fn watch(&mut self, request: pb::WatchCreateRequest) {
        let watch_id = request.watch_id;
        self.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }));
        self.send(RequestUnion::CreateRequest(request.clone()));
        self.requested.push_back(request);
    }

    /// The events that a watch has not received yet.
    fn due(&self, model: &Model, id: i64) -> Vec<Event> {
        let (request, received) = &self.open[&id];
        let is_wanted = |event: &&Event| {
            let item = event.kv.as_ref().expect("each event has an item");
            // The filters have the numbers of the kinds that they leave out.
            item.mod_revision >= request.start_revision
                && contains(&request.key, &request.range_end, &item.key)
                && !request.filters.contains(&event.r#type)
        };
        let as_requested = |event: &Event| {
            let prev_kv = event.prev_kv.clone().filter(|_| request.prev_kv);
            Event { prev_kv, ..event.clone() }
        };
        model.events.iter().filter(is_wanted).skip(*received).map(as_requested).collect()
    }

    /// A client may continue after the revision of a header, so no earlier event may still be due.
    fn assert_complete(&self, model: &Model, id: i64, through: i64) {
        let next = self.due(model, id).first().map(revision_of);
        assert!(next.is_none_or(|next| next > through), "watch {id} lacks {next:?} at {through}");
    }

    async fn receive(&mut self, model: &Model) -> pb::WatchResponse {
        let answer = self.answers.message().await.expect("no error").expect("an open stream");
        let id = answer.watch_id;
        let through = revision(answer.header);
        if answer.created {
            let request = self.requested.pop_front().expect("a request");
            assert_eq!((id, answer.canceled), (request.watch_id, false));
            self.open.insert(id, (request, 0));
        } else if answer.canceled {
            self.open.remove(&id).expect("an open watch");
        } else if id == -1 {
            assert!(through >= self.highest, "progress went back to {through}");
            for id in self.open.keys() {
                self.assert_complete(model, *id, through);
            }
        } else {
            self.check_events(model, &answer);
        }
        answer
    }

    fn check_events(&mut self, model: &Model, answer: &pb::WatchResponse) {
        let id = answer.watch_id;
        let events = &answer.events;
        let due = self.due(model, id);
        let expected = Vec::from_iter(due.iter().take(events.len()).map(describe_event));
        assert_eq!(Vec::from_iter(events.iter().map(describe_event)), expected, "watch {id}");

        let (request, received) = self.open.get_mut(&id).expect("an open watch");
        *received += events.len();
        self.highest = events.iter().map(revision_of).fold(self.highest, i64::max);
        let items = events.iter().flat_map(|event| event.kv.iter().chain(&event.prev_kv));
        let bytes: usize = items.map(|item| item.value.len()).sum();
        assert!(!request.fragment || events.len() == 1 || bytes <= MAX_FRAGMENT_BYTES);
        assert!(request.fragment || !answer.fragment, "watch {id} wants no fragments");
        assert!(request.progress_notify || !events.is_empty(), "watch {id} wants no progress");
        if !answer.fragment {
            self.assert_complete(model, id, revision(answer.header));
        }
    }

    /// Receives until the gateway reports that all watches are at the latest revision.
    async fn catch_up(&mut self, model: &Model) {
        let reach = async {
            loop {
                self.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
                while let Ok(answer) =
                    tokio::time::timeout(POLL_INTERVAL, self.receive(model)).await
                {
                    let is_current =
                        answer.watch_id == -1 && revision(answer.header) == model.revision;
                    if is_current && self.requested.is_empty() {
                        return;
                    }
                }
            }
        };
        within("all watches catch up", reach).await;
    }
}

fn draw_watch(model: &mut Model, watch_id: i64) -> pb::WatchCreateRequest {
    let (key, range_end) = model.draw_keys();
    pb::WatchCreateRequest {
        key,
        range_end,
        watch_id,
        // Some begin in the future.
        start_revision: (model.revision + 2 - model.below(12)).max(1),
        prev_kv: model.one_in(2),
        fragment: model.one_in(2),
        progress_notify: model.one_in(2),
        filters: Vec::from_iter(model.one_in(4).then(|| model.below(2) as i32)),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn watches_match_the_model_although_they_fall_behind() {
    let cluster = Cluster::builder().start().await.expect("a cluster");
    let gateway = connect(&cluster, 0, 0).await;
    let mut model = Model::new(2);
    // These changes are older than the gateway's feed, so watches must read them from the history.
    for _ in 0..10 {
        model.write(&gateway).await;
    }
    let mut stream = Stream::open(&gateway).await;
    for _ in 0..3 {
        for _ in 0..14 {
            let id = 1 + model.below(14);
            stream.watch(draw_watch(&mut model, id));
        }
        stream.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
        // Nobody reads the stream meanwhile.
        let before = model.revision;
        while model.revision < before + 5 {
            model.write(&gateway).await;
        }
        stream.catch_up(&model).await;
    }

    stream.watch(pb::WatchCreateRequest { progress_notify: true, ..draw_watch(&mut model, 99) });
    let before = model.revision;
    while model.revision < before + 2 {
        model.write(&gateway).await;
    }
    let is_report = |answer: pb::WatchResponse| {
        answer.watch_id == 99 && !answer.created && answer.events.is_empty()
    };
    within("a report of progress", async { while !is_report(stream.receive(&model).await) {} })
        .await;
    cluster.shutdown().await.expect("a regular end");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn watches_end_exactly_if_they_lose_their_right() {
    let cluster = Cluster::builder().clients(2).start().await.expect("a cluster");
    let writer = connect(&cluster, 0, 0).await;
    let mut stream = Stream::open(&connect(&cluster, 1, 0).await).await;
    let mut model = Model::new(3);
    for (watch_id, key, end) in [(1, "a", "b"), (2, "a2", ""), (3, "a", "z"), (4, "b", "c")] {
        let key = key.into();
        let range_end = end.into();
        stream.watch(pb::WatchCreateRequest {
            watch_id,
            key,
            range_end,
            prev_kv: true,
            ..Default::default()
        });
    }
    stream.catch_up(&model).await;

    limit_client_1(&cluster, "r:a");
    for _ in 0..8 {
        model.write(&writer).await;
    }
    stream.catch_up(&model).await;
    assert_eq!(Vec::from_iter(stream.open.keys()), [&1, &2]);
    cluster.shutdown().await.expect("a regular end");
}
