//! Fetches the replicas' protocol steps while a page is open.

use super::Context;
use super::attention::Attention;
use super::clock::{RemoteClock, wall_clock};
use super::timeline::{Timeline, lane_id};
use axum::Json;
use axum::extract::{Query, State};
use quorate_client::internal::TraceReader;
use quorate_core::sync::Mutex;
use quorate_core::types::{Epoch, ReplicaId, Span};
use quorate_diagram::{LaneKind, Lifeline, MarkKind, Trace};
use quorate_message::ActiveEpoch;
use quorate_net::trace::Counterpart;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Time between two queries of one replica.
const QUERY_INTERVAL: Duration = Duration::from_millis(250);

/// Time between two attempts to connect, and between two checks for new members.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Time after which a silent replica gets a new connection.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Tracer {
    pub(super) attention: Attention,
    started: Instant,
    /// The wall clock at the start. With it, a page that stays open across a restart sees time move
    /// forward.
    started_us: u64,
    timeline: Mutex<Timeline>,
}

impl Tracer {
    pub(super) fn new() -> Tracer {
        let started_us = wall_clock().0;
        let timeline = Mutex::new(Timeline::new(started_us));
        Tracer { attention: Attention::default(), started: Instant::now(), started_us, timeline }
    }

    fn now_us(&self) -> u64 {
        self.started_us + Span::from(self.started.elapsed()).0
    }

    /// Locks the timeline before it reads the clock, so that no change is older than a page's
    /// cursor.
    fn with_timeline<T>(&self, work: impl FnOnce(&mut Timeline, u64) -> T) -> T {
        let mut timeline = self.timeline.lock();
        work(&mut timeline, self.now_us())
    }

    pub(super) fn mark(&self, replica: ReplicaId, kind: MarkKind, epoch: Epoch, text: String) {
        self.with_timeline(|timeline, now| timeline.add_own_mark(replica, kind, epoch, text, now));
    }
}

#[derive(Deserialize)]
pub(super) struct Since {
    #[serde(default)]
    after_us: u64,
}

pub(super) async fn get_trace(
    State(context): State<Arc<Context>>,
    Query(Since { after_us }): Query<Since>,
) -> Json<Trace> {
    context.tracer.attention.renew();
    let changes = context.tracer.with_timeline(|timeline, now| timeline.changes(after_us, now));
    Json(Trace { lanes: lanes(&context.observer.survey.epoch()), ..changes })
}

fn lanes(epoch: &ActiveEpoch) -> Vec<Lifeline> {
    let lane =
        |who, name: &str, kind| Lifeline { id: lane_id(who), name: name.into(), kind, note: None };
    let mut lanes = vec![lane(Counterpart::Clients, "clients", LaneKind::Client)];
    for member in &epoch.members {
        lanes.push(lane(Counterpart::Replica(member.id), member.name.as_str(), LaneKind::Replica));
    }
    lanes
}

pub(super) async fn run(context: Arc<Context>) {
    loop {
        context.tracer.attention.run_while_watched(follow_members(&context)).await;
    }
}

/// Runs a task for each replica that is or becomes a member.
async fn follow_members(context: &Arc<Context>) {
    let mut tasks = JoinSet::new();
    let mut followed = BTreeSet::new();
    loop {
        for replica in context.observer.survey.epoch().committee().replicas() {
            if followed.insert(replica) {
                tasks.spawn(follow_replica(Arc::clone(context), replica));
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

async fn follow_replica(context: Arc<Context>, replica: ReplicaId) {
    let survey = &context.observer.survey;
    loop {
        if survey.epoch().committee().has(replica)
            && let Ok(Ok(reader)) = timeout(RESPONSE_TIMEOUT, survey.trace(replica)).await
        {
            read_reports(&context, replica, reader).await;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Reads until the connection fails, or the replica is no longer a member. The cluster view shows
/// why.
async fn read_reports(context: &Context, replica: ReplicaId, mut reader: TraceReader) {
    let tracer = &context.tracer;
    let survey = &context.observer.survey;
    let identity = || survey.epoch().member(replica).map(|member| member.identity);
    let connected_to = identity();
    let mut best = None::<RemoteClock>;
    while identity() == connected_to {
        let asked_us = tracer.now_us();
        let Ok(Ok(report)) = timeout(RESPONSE_TIMEOUT, reader.fetch()).await else { return };
        let reading = RemoteClock::read(asked_us, report.now.0, tracer.now_us());
        let clock = best.map_or(reading, |best| best.or_better(reading));
        best = Some(clock);
        let epoch = survey.epoch();
        tracer.with_timeline(|timeline, now| {
            timeline.merge(replica, &report, clock, epoch.committee(), now);
        });
        sleep(QUERY_INTERVAL).await;
    }
}
