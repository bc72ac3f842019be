//! Observes the cluster while a page is open.
//!
//! Probes, statuses and evidence have loops of their own, so that a replica that delays one of them
//! does not delay the others.

use super::attention::Attention;
use super::clock::wall_clock;
use super::cluster::{self, ClusterReport, Findings, Sample};
use super::{ApiError, Context};
use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use quorate_admin::evidence::{Accused, HeldEvidence};
use quorate_admin::health::{HealthVerdict, Observations, compare_answers, reports_evidence};
use quorate_client::internal::probe;
use quorate_core::sync::Mutex;
use quorate_core::types::Span;
use quorate_kv::KvOperation;
use quorate_net::node_status::MAX_REQUEST_WAIT;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Time between two probes, and between two surveys.
const INTERVAL: Duration = Duration::from_secs(1);

/// Probes for each query whose results are compared. Only that query counts against the client's
/// rate (WK-2).
const PROBES_PER_QUERY: u64 = 5;

/// Time between two fetches of evidence, while a replica claims to hold some.
const EVIDENCE_INTERVAL: Duration = Duration::from_secs(3);

/// How far back the charts reach.
const HISTORY: Span = Span::seconds(5 * 60);

/// Maximum time that a request waits for the first report.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Monitor {
    attention: Attention,
    /// The response to `/api/cluster`; none while nobody looks, because it would be stale.
    report: watch::Sender<Option<Arc<ClusterReport>>>,
    probes: watch::Sender<Probes>,
    is_evidence_reported: watch::Sender<bool>,
    /// The verified records that the replicas last presented.
    evidence: Mutex<Arc<[HeldEvidence]>>,
    history: Mutex<VecDeque<Sample>>,
}

#[derive(Clone, Copy, Default)]
struct Probes {
    /// Whether the last probe was executed; none before the first one has ended.
    is_executed: Option<bool>,
    pending_since: Option<Instant>,
    /// A revision that a correct replica has reached, and when it was read.
    revision: Option<(u64, Instant)>,
}

pub(super) async fn get_cluster(State(context): State<Arc<Context>>) -> Result<Response, ApiError> {
    context.monitor.attention.renew();
    // Someone who sees a fault in one view then looks for it in the diagram.
    context.tracer.attention.renew();
    let mut reports = context.monitor.report.subscribe();
    let report = timeout(FIRST_REPORT_TIMEOUT, reports.wait_for(Option::is_some))
        .await
        .ok()
        .and_then(|report| report.ok()?.clone());
    let late = || ApiError::unavailable("the replicas have not responded yet: retry");
    Ok(Json(&*report.ok_or_else(late)?).into_response())
}

pub(super) async fn run(context: Arc<Context>) {
    let monitor = &context.monitor;
    loop {
        let work = async {
            tokio::join!(send_probes(&context), survey(&context), collect_evidence(&context));
        };
        monitor.attention.run_while_watched(work).await;
        monitor.report.send_replace(None);
        monitor.probes.send_replace(Probes::default());
    }
}

async fn send_probes(context: &Context) {
    let monitor = &context.monitor;
    let client = context.store.client();
    for round in 0_u64.. {
        let began = Instant::now();
        monitor.probes.send_modify(|probes| probes.pending_since = Some(began));
        let is_executed = probe(client, MAX_REQUEST_WAIT).await;
        let latency = is_executed.then(|| began.elapsed());
        monitor.probes.send_modify(|probes| {
            probes.is_executed = Some(is_executed);
            probes.pending_since = None;
        });
        let writes_per_second = if is_executed { measure_writes(context).await } else { None };
        monitor.add_sample(latency, writes_per_second);
        if is_executed && round % PROBES_PER_QUERY == 0 {
            let query = KvOperation::Size.to_bytes().into();
            compare_answers(client, Some(query), MAX_REQUEST_WAIT).await;
        }
        sleep_until(began + INTERVAL).await;
    }
}

/// Reads the revision, and returns its growth per second since the previous reading.
async fn measure_writes(context: &Context) -> Option<f64> {
    let revision = timeout(INTERVAL, context.store.recent_revision()).await.ok()?.ok()?;
    let now = Instant::now();
    let previous = context.monitor.probes.borrow().revision;
    // Other replicas than last time may have answered, and they may lag. The revision must not seem
    // to go back.
    let revision = previous.map_or(revision, |(before, _)| before.max(revision));
    context.monitor.probes.send_modify(|probes| probes.revision = Some((revision, now)));
    previous.map(|(before, at)| (revision - before) as f64 / (now - at).as_secs_f64())
}

async fn survey(context: &Context) {
    let monitor = &context.monitor;
    let observer = &context.observer;
    let mut probes = monitor.probes.subscribe();
    loop {
        let began = Instant::now();
        let (answers, clocks) = observer.survey.statuses_and_clocks().await;
        monitor.is_evidence_reported.send_replace(reports_evidence(&answers));
        let Ok(latest) =
            probes.wait_for(|probe| probe.is_executed.is_some()).await.map(|probe| *probe)
        else {
            return;
        };
        let epoch = observer.survey.epoch();
        // Without a quorum, the page need not wait for the pending probe's timeout.
        let is_doomed = latest.pending_since.is_some_and(|since| since.elapsed() > INTERVAL)
            && answers.values().flatten().count() < epoch.committee().quorum();
        let is_probe_executed = latest.is_executed == Some(true) && !is_doomed;
        let evidence = monitor.evidence.lock().clone();
        let health = observer.judge(Observations {
            is_probe_executed,
            accused: Accused::new(&evidence, &epoch),
            wrong_answers: context.wrong_answers.of_members(&epoch),
            answers,
            clocks,
        });
        if health.verdict == HealthVerdict::Split {
            // The answers of the slower side must not count as lies once the split has ended.
            health.rows.iter().for_each(|row| context.wrong_answers.forget(row.id));
        }
        let revision = latest.revision.map(|(revision, _)| revision);
        let findings = Findings { health, epoch, evidence, revision };
        let report = cluster::describe(context, &findings, &monitor.history.lock());
        monitor.report.send_replace(Some(Arc::new(report)));
        sleep_until(began + INTERVAL).await;
    }
}

async fn collect_evidence(context: &Context) {
    let monitor = &context.monitor;
    let mut is_reported = monitor.is_evidence_reported.subscribe();
    // One more fetch after the last report removes the dismissed records.
    let is_due = |is_reported: &bool| *is_reported || !monitor.evidence.lock().is_empty();
    while is_reported.wait_for(is_due).await.is_ok() {
        let evidence = context.observer.fetch_evidence().await;
        *monitor.evidence.lock() = evidence.into();
        sleep(EVIDENCE_INTERVAL).await;
    }
}

impl Monitor {
    fn add_sample(&self, latency: Option<Duration>, writes_per_second: Option<f64>) {
        let view = self.report.borrow().as_ref().and_then(|report| report.reported.view);
        let at = wall_clock();
        let latency_ms = latency.map(|latency| latency.as_secs_f64() * 1_000.0);
        let mut history = self.history.lock();
        history.retain(|sample| (at.minus(HISTORY)..=at).contains(&sample.at));
        history.push_back(Sample { at, writes_per_second, latency_ms, view });
    }
}
