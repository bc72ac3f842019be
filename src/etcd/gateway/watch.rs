//! Watches. All watches of a stream are served by one task, in the order of revisions.

use super::api::etcdserverpb as pb;
use super::api::etcdserverpb::watch_create_request::FilterType;
use super::api::etcdserverpb::watch_request::RequestUnion;
use super::api::etcdserverpb::watch_server::Watch;
use super::api::mvccpb::event::EventType;
use super::convert::{self, signed};
use super::feed::{self, Change, Found, MAX_ANSWER_BYTES, Missing, PAUSE, Subscription};
use super::kv::AnswerStream;
use super::previous::Interest;
use super::subscribers::Inbox;
use super::{Gateway, errors};
use futures_util::FutureExt;
use quorate_client::{Error, KeyValueClient};
use quorate_kv::{KvOperation, KvOutcome, KvRefusal};
use quorate_state::KeyRange;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

/// Answers that wait for the client. The changes behind them stay in the feed or in the store.
const MAX_ANSWERS: usize = 16;

/// Maximum requests of a stream that share one revision check.
const MAX_REQUESTS_AT_ONCE: usize = 1_024;

/// Maximum parts of the history that a stream reads ahead.
const MAX_HISTORIES: usize = 8;

/// Time after which a watch without changes reports its progress, if its client wants that.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Time within which a requested progress report is sent, or else left out.
const MAX_PROGRESS_DELAY: Duration = Duration::from_millis(100);

/// The ID in answers that belong to no watch.
const NO_WATCH: i64 = -1;

/// One watch of a stream.
struct Watcher {
    keys: KeyRange,
    subscription: Subscription,
    /// None if the client does not want previous values.
    previous: Option<Arc<Interest>>,
    /// As in etcd, changes up to the revision that was compacted when the watch was created have no
    /// previous values.
    compacted: u64,
    has_puts: bool,
    has_deletions: bool,
    is_fragmented: bool,
    reports_progress: bool,
    /// Whether an answer was sent since the last report of progress.
    is_active: bool,
    source: Source,
}

/// Where the next changes of a watch come from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Feed,
    /// From the history, once the stream has room for another task.
    Waiting,
    /// From the task with this number, which reads the history.
    History(u64),
}

impl Watcher {
    /// The next changes, if the feed has them in the form that this watch needs.
    fn changes(&self) -> Result<Found, Missing> {
        let found = self.subscription.changes()?;
        let first = found.changes.first().filter(|_| self.previous.is_some());
        let is_complete = first
            .is_none_or(|first| self.subscription.feed.has_previous(&self.keys, first.revision));
        if is_complete { Ok(found) } else { Err(Missing::Old) }
    }

    /// A watch in the cluster for the changes that the feed does not have.
    fn past_changes(&mut self, client: &KeyValueClient) -> quorate_client::Watch {
        let previous = self.previous.iter().map(|_| KeyRange::all()).collect();
        client
            .watch_after(self.keys.clone(), self.subscription.next() - 1)
            .with_previous_of(previous)
    }

    /// The revision up to which this watch has all changes. None if it reads the history, or begins
    /// later.
    fn synced(&mut self) -> Option<u64> {
        let through = self.subscription.next() - 1;
        (self.source == Source::Feed && through <= self.subscription.feed.through())
            .then_some(through)
    }
}

/// A watch in the cluster that has started, and its permit.
type History = (quorate_client::Watch, OwnedSemaphorePermit);

/// The result of reading the history for a watch.
struct Past {
    watch: i64,
    task: u64,
    found: Result<(Vec<Change>, u64), Error>,
    /// None if the next part needs a new watch.
    history: Option<History>,
}

/// A stream of watches.
struct Watches {
    gateway: Gateway,
    answers: mpsc::Sender<Result<pb::WatchResponse, Status>>,
    watchers: BTreeMap<i64, Watcher>,
    inbox: Arc<Inbox>,
    /// The watches that wait to read the history, and some that were cancelled since.
    waiting: VecDeque<i64>,
    next_id: i64,
    histories: JoinSet<Past>,
    tasks: u64,
    /// The revision for which the client wants a report of progress, and until when.
    wanted: Option<(u64, Instant)>,
    /// The highest revision of a sent change. Clients may take a report of progress as a place to
    /// continue, so it must not be lower.
    sent: u64,
}

/// Why a stream ends: the client is gone, or an error.
type End = Result<(), Status>;

fn gone<T>(_: T) -> Status {
    Status::cancelled("etcdserver: watch canceled")
}

/// The requests up to the end of their stream, which is the last one.
fn until_end<T>(
    requests: impl Iterator<Item = Result<Option<T>, Status>>,
) -> Result<Vec<Option<T>>, Status> {
    let mut taken = Vec::new();
    for request in requests {
        taken.push(request?);
        if matches!(taken.last(), Some(None)) {
            break;
        }
    }
    Ok(taken)
}

impl Watches {
    async fn run(mut self, mut requests: Streaming<pb::WatchRequest>) -> End {
        let mut news = self.gateway.0.feeds.news();
        let mut ticks = interval(PROGRESS_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks.tick().await;
        let answers = self.answers.clone();
        let inbox = Arc::clone(&self.inbox);
        let mut is_open = true;
        loop {
            tokio::select! {
                // At the end of its requests, the client may still wait for changes.
                first = requests.message(), if is_open => {
                    let others = std::iter::from_fn(|| requests.message().now_or_never());
                    let all = [first].into_iter().chain(others).take(MAX_REQUESTS_AT_ONCE);
                    is_open = self.on_requests(until_end(all)?).await?;
                }
                woken = inbox.take() => {
                    for id in woken {
                        self.send_changes(id).await?;
                    }
                }
                Some(past) = self.histories.join_next() => {
                    self.on_past(past.map_err(|_| Status::internal("a task failed"))?).await?;
                }
                _ = news.changed(), if self.wanted.is_some() => {}
                _ = ticks.tick() => self.report_progress().await?,
                () = answers.closed() => return Ok(()),
            }
            self.start_histories();
            self.send_wanted_progress().await?;
        }
    }

    async fn send(&self, revision: u64, answer: pb::WatchResponse) -> End {
        let answer = pb::WatchResponse { header: self.gateway.header(revision), ..answer };
        self.answers.send(Ok(answer)).await.map_err(gone)
    }

    /// Handles requests that have all arrived, so that one revision check serves them. Returns
    /// whether more may follow.
    async fn on_requests(
        &mut self,
        requests: Vec<Option<pb::WatchRequest>>,
    ) -> Result<bool, Status> {
        let mut latest = None;
        for request in requests {
            let Some(request) = request else { return Ok(false) };
            self.on_request(request, &mut latest).await?;
        }
        Ok(true)
    }

    async fn on_request(&mut self, request: pb::WatchRequest, latest: &mut Option<u64>) -> End {
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => {
                let revision = match *latest {
                    Some(revision) => revision,
                    None => self
                        .gateway
                        .0
                        .revisions
                        .latest()
                        .await
                        .map_err(|error| errors::of(&error))?,
                };
                self.create(request, *latest.insert(revision)).await
            }
            Some(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id })) => {
                let Some(watcher) = self.watchers.remove(&watch_id) else { return Ok(()) };
                let revision = watcher.subscription.feed.through();
                let answer = pb::WatchResponse { watch_id, canceled: true, ..Default::default() };
                self.send(revision, answer).await
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                if self.watchers.is_empty() {
                    // Without watches, no change is outstanding.
                    let latest = self
                        .gateway
                        .0
                        .revisions
                        .latest()
                        .await
                        .map_err(|error| errors::of(&error))?;
                    self.wanted = None;
                    let report = pb::WatchResponse { watch_id: NO_WATCH, ..Default::default() };
                    return self.send(latest, report).await;
                }
                // An open request stays as it is. Otherwise, steady writes could put off the report
                // for ever.
                let open = self.wanted.map(|(revision, _)| revision);
                let revision = open.unwrap_or_else(|| self.gateway.highest_revision());
                self.wanted = Some((revision, Instant::now() + MAX_PROGRESS_DELAY));
                Ok(())
            }
            None => Ok(()),
        }
    }

    async fn create(&mut self, request: pb::WatchCreateRequest, latest: u64) -> End {
        match self.watcher(&request, latest).await {
            Ok((watch_id, watcher)) => {
                let answer = pb::WatchResponse { watch_id, created: true, ..Default::default() };
                self.send(latest, answer).await?;
                self.watchers.insert(watch_id, watcher);
                Ok(())
            }
            // The client connects again, and keeps its watch.
            Err(reason) if reason.code() == Code::Unavailable => Err(reason),
            Err(reason) => {
                let answer = pb::WatchResponse {
                    watch_id: NO_WATCH,
                    created: true,
                    canceled: true,
                    cancel_reason: reason.message().to_owned(),
                    ..Default::default()
                };
                self.send(latest, answer).await
            }
        }
    }

    /// The watch of a request with its ID, or why there is none.
    async fn watcher(
        &mut self,
        request: &pb::WatchCreateRequest,
        latest: u64,
    ) -> Result<(i64, Watcher), Status> {
        let next = match request.start_revision {
            0 => latest + 1,
            start => u64::try_from(start).map_err(|_| errors::compacted())?,
        };
        // Here, no key stands for the lowest one.
        let first =
            if request.key.is_empty() { b"\0".as_slice().into() } else { request.key.clone() };
        let keys = convert::keys(&first, &request.range_end)?;
        if keys.is_empty() {
            return Err(Status::invalid_argument("mvcc: watcher range is empty"));
        }
        // A feed that exists already would not ask the cluster.
        KvOperation::CheckRead(keys.clone())
            .check()
            .map_err(|refusal| errors::of(&Error::Service(refusal)))?;
        let id = match request.watch_id {
            0 => {
                while self.watchers.contains_key(&self.next_id) {
                    self.next_id += 1;
                }
                self.next_id += 1;
                self.next_id - 1
            }
            id if self.watchers.contains_key(&id) => {
                let message = "mvcc: duplicate watch ID provided on the WatchStream";
                return Err(Status::invalid_argument(message));
            }
            id => id,
        };
        let feed =
            self.gateway.0.feeds.of(&keys, latest).await.map_err(|error| errors::of(&error))?;
        let filters: Vec<FilterType> = request.filters().collect();
        let watcher = Watcher {
            previous: request.prev_kv.then(|| feed.request_previous(&keys)),
            subscription: feed.subscribe(keys.clone(), next, &self.inbox, id),
            keys,
            compacted: self.gateway.0.compacted.load(Ordering::Relaxed),
            has_puts: !filters.contains(&FilterType::Noput),
            has_deletions: !filters.contains(&FilterType::Nodelete),
            is_fragmented: request.fragment,
            reports_progress: request.progress_notify,
            is_active: true,
            source: Source::Feed,
        };
        Ok((id, watcher))
    }

    /// Sends a watch the next changes that its feed has.
    async fn send_changes(&mut self, id: i64) -> End {
        let watcher = self.watchers.get_mut(&id).filter(|watcher| watcher.source == Source::Feed);
        let Some(watcher) = watcher else { return Ok(()) };
        match watcher.changes() {
            Ok(Found { changes, through, is_cut }) => {
                if is_cut {
                    self.inbox.wake(id);
                }
                self.send_to(id, changes, through).await
            }
            Err(Missing::Old) => {
                watcher.source = Source::Waiting;
                self.waiting.push_back(id);
                Ok(())
            }
            Err(Missing::Forbidden) => self.change_feed(id).await,
        }
    }

    /// Each task holds its answer until this stream sends it, so their number is limited.
    fn start_histories(&mut self) {
        while self.histories.len() < MAX_HISTORIES
            && let Some(id) = self.waiting.pop_front()
        {
            if self.watchers.get(&id).is_some_and(|watcher| watcher.source == Source::Waiting) {
                self.read_history(id, None);
            }
        }
    }

    /// Moves a watch to another feed, because the gateway may not read all keys of this one any
    /// more.
    async fn change_feed(&mut self, id: i64) -> End {
        let Some(watcher) = self.watchers.get_mut(&id) else { return Ok(()) };
        let feeds = &self.gateway.0.feeds;
        match feeds.of(&watcher.keys, watcher.subscription.feed.through()).await {
            Ok(feed) => {
                watcher.previous =
                    watcher.previous.take().map(|_| feed.request_previous(&watcher.keys));
                let keys = watcher.keys.clone();
                let next = watcher.subscription.next();
                watcher.subscription = feed.subscribe(keys, next, &self.inbox, id);
            }
            Err(error) if errors::is_final(&error) => {
                self.cancel(id, 0, errors::of(&error).message()).await?;
            }
            Err(error) => return Err(errors::of(&error)),
        }
        Ok(())
    }

    /// Sends changes to a watch: all that there are up to a revision.
    async fn send_to(&mut self, id: i64, changes: Vec<Change>, through: u64) -> End {
        let Some(watcher) = self.watchers.get_mut(&id) else { return Ok(()) };
        let next = watcher.subscription.next();
        watcher.subscription.advance(through);
        let is_wanted = |change: &Change| {
            let is_put = change.event.r#type() == EventType::Put;
            change.revision >= next && if is_put { watcher.has_puts } else { watcher.has_deletions }
        };
        let previous_after = if watcher.previous.is_some() { watcher.compacted } else { u64::MAX };
        let is_fragmented = watcher.is_fragmented;
        let mut events: Vec<_> = changes.into_iter().filter(is_wanted).collect();
        if events.is_empty() {
            return Ok(());
        }
        watcher.is_active = true;
        self.sent = self.sent.max(through);
        while !events.is_empty() {
            let mut bytes = 0;
            let fits = |change: &&Change| {
                bytes += change.bytes();
                !is_fragmented || bytes <= MAX_ANSWER_BYTES
            };
            let count = events.iter().take_while(fits).count().max(1);
            let rest = events.split_off(count);
            let part = std::mem::replace(&mut events, rest).into_iter().map(
                |Change { revision, event }| {
                    let prev_kv = event.prev_kv.filter(|_| revision > previous_after);
                    super::api::mvccpb::Event { prev_kv, ..event }
                },
            );
            let answer = pb::WatchResponse {
                watch_id: id,
                events: part.collect(),
                fragment: !events.is_empty(),
                ..Default::default()
            };
            self.send(through, answer).await?;
        }
        Ok(())
    }

    /// Reads the next part of the history for a watch.
    fn read_history(&mut self, watch: i64, history: Option<History>) {
        let Some(watcher) = self.watchers.get_mut(&watch) else { return };
        self.tasks += 1;
        let task = self.tasks;
        watcher.source = Source::History(task);
        let client = self.gateway.0.client.clone();
        let permits = Arc::clone(&self.gateway.0.feeds.histories);
        let stalls = Arc::clone(&self.gateway.0.feeds.stalls);
        let unstarted = watcher.past_changes(&client);
        self.histories.spawn(async move {
            let (mut history, permit) = match history {
                Some(history) => history,
                None => {
                    (unstarted, Arc::clone(&permits).acquire_owned().await.expect("it is open"))
                }
            };
            // Only the wait for the cluster is tracked. Between two parts, the watch waits for its
            // client.
            let progress = stalls.track(history.revision());
            let found = loop {
                match history.next_revisions_in_steps(|| progress.note_step()).await {
                    Ok((events, through)) => {
                        break Ok((Change::of_all(&client, events, &progress).await, through));
                    }
                    Err(error) if errors::is_final(&error) => break Err(error),
                    Err(_) => tokio::time::sleep(PAUSE).await,
                }
            };
            // A client may stop receiving. Such clients must not hold all permits.
            let is_kept = permits.available_permits() > feed::MAX_HISTORIES / 2;
            Past { watch, task, found, history: is_kept.then_some((history, permit)) }
        });
    }

    async fn on_past(&mut self, past: Past) -> End {
        let Past { watch, task, found, history } = past;
        let watcher = self.watchers.get_mut(&watch);
        // The client may have cancelled the watch, and created another one with its ID.
        let Some(watcher) = watcher.filter(|watcher| watcher.source == Source::History(task))
        else {
            return Ok(());
        };
        watcher.source = Source::Feed;
        match found {
            Ok((changes, through)) => {
                self.send_to(watch, changes, through).await?;
                let watcher = self.watchers.get(&watch);
                let is_old = |watcher: &Watcher| matches!(watcher.changes(), Err(Missing::Old));
                if watcher.is_some_and(is_old) {
                    self.read_history(watch, history);
                } else {
                    self.inbox.wake(watch);
                }
                Ok(())
            }
            Err(Error::Service(KvRefusal::Compacted)) => {
                let first = self.gateway.first_revision().await?;
                self.cancel(watch, first, errors::compacted().message()).await
            }
            Err(error) => self.cancel(watch, 0, errors::of(&error).message()).await,
        }
    }

    async fn cancel(&mut self, watch_id: i64, compact_revision: u64, reason: &str) -> End {
        let Some(watcher) = self.watchers.remove(&watch_id) else { return Ok(()) };
        let answer = pb::WatchResponse {
            watch_id,
            canceled: true,
            compact_revision: signed(compact_revision),
            cancel_reason: reason.to_owned(),
            ..Default::default()
        };
        self.send(watcher.subscription.feed.through(), answer).await
    }

    /// The revision up to which all watches have all changes. None if one of them is still behind,
    /// or begins later.
    fn synced(&mut self) -> Option<u64> {
        self.watchers.values_mut().map(Watcher::synced).min().flatten()
    }

    /// Sends the report of progress that the client has requested, as soon as it covers all that
    /// this gateway has told so far. Otherwise the client asks again.
    async fn send_wanted_progress(&mut self) -> End {
        let Some((wanted, until)) = self.wanted else { return Ok(()) };
        if let Some(revision) = self.synced().filter(|synced| *synced >= wanted.max(self.sent)) {
            self.wanted = None;
            let answer = pb::WatchResponse { watch_id: NO_WATCH, ..Default::default() };
            return self.send(revision, answer).await;
        }
        self.wanted = self.wanted.filter(|_| Instant::now() < until);
        Ok(())
    }

    /// Reports the progress of watches without changes.
    async fn report_progress(&mut self) -> End {
        let mut idle = Vec::new();
        for (id, watcher) in &mut self.watchers {
            let is_active = std::mem::take(&mut watcher.is_active);
            if watcher.reports_progress && !is_active {
                idle.extend(watcher.synced().map(|through| (*id, through)));
            }
        }
        for (watch_id, through) in idle {
            let answer = pb::WatchResponse { watch_id, ..Default::default() };
            self.send(through, answer).await?;
        }
        Ok(())
    }
}

impl Gateway {
    /// The lowest revision that can be read.
    async fn first_revision(&self) -> Result<u64, Status> {
        match self.execute(KvOperation::Size).await? {
            (_, KvOutcome::Size { first, .. }) => Ok(first),
            _ => Err(super::kv::unexpected()),
        }
    }
}

#[tonic::async_trait]
impl Watch for Gateway {
    type WatchStream = AnswerStream<pb::WatchResponse>;

    async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (answers, receiver) = mpsc::channel(MAX_ANSWERS);
        let watches = Watches {
            gateway: self.clone(),
            answers: answers.clone(),
            watchers: BTreeMap::new(),
            inbox: Arc::default(),
            waiting: VecDeque::new(),
            next_id: 0,
            histories: JoinSet::new(),
            tasks: 0,
            wanted: None,
            sent: 0,
        };
        tokio::spawn(async move {
            if let Err(status) = watches.run(request.into_inner()).await {
                // An error means that the client does not wait any more.
                let _ = answers.send(Err(status)).await;
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }
}
