//! `quorate status`: the health of the cluster and of each replica.

mod text;

use crate::globals::{Globals, on_runtime};
use crate::output::{Output, Reader, clear_screen};
use crate::serve::directories::Directories;
use crate::serve::metrics::MetricsAddress;
use crate::{Exit, Failure};
use clap::Args;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use quorate_admin::health::{Checkup, Health, HealthVerdict, Observer};
use quorate_admin::store_output::ListedRequest;
use quorate_client::internal::ClientConfig;
use quorate_client::{Client, KeyValueClient};
use quorate_core::types::Span;
use quorate_kv::{ChangeRequest, KvOperation, RequestStatus};
use quorate_net::node_status::MAX_REQUEST_WAIT;
use quorate_receipt::Encoding;
use serde::Serialize;
use std::time::Duration;

/// Default timeout for the answer of a replica.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(3);

/// Show the health of the cluster and of each replica
///
/// Sends a test request that goes through consensus like a write but changes no data, and then
/// queries every replica. The cluster counts as available if it executes the request within 5
/// seconds. Because a faulty replica can lie, the output separates what the command has verified
/// from what the replicas merely report. It also lists the proposals and change requests that are
/// waiting for approval.
///
/// With --watch and --metrics, the command publishes the health for Prometheus, and prints the
/// status only when its first line changes.
#[derive(Args)]
#[command(mut_arg("metrics", |metrics| metrics.requires("watch")))]
#[command(after_help = "Examples:
  quorate status
  quorate status --watch
  quorate status -o json | jq .failures_tolerated

Exits with 3 if the cluster is unavailable, full or split, or if its fault limit is exceeded.")]
pub struct ShowStatus {
    /// Repeat until Ctrl-C
    #[arg(long)]
    watch: bool,
    /// Pause between two queries, at least 100ms
    #[arg(long, value_name = "DURATION", default_value = "1s", requires = "watch",
          value_parser = parse_interval)]
    every: Duration,
    #[command(flatten)]
    metrics: MetricsAddress,
    #[command(flatten)]
    directories: Directories,
}

/// What the alerts know of the cluster's health.
#[derive(Default)]
struct Metrics {
    is_healthy: Gauge,
    failures_tolerated: Gauge,
}

impl Metrics {
    fn record(&self, health: &Health) {
        self.is_healthy.set((health.verdict == HealthVerdict::Healthy).into());
        self.failures_tolerated.set(health.failures_tolerated().try_into().unwrap_or(i64::MAX));
    }

    fn registry(&self) -> Registry {
        let mut registry = Registry::with_prefix("quorate_cluster");
        let tolerated = self.failures_tolerated.clone();
        registry.register("is_healthy", "1 if the status says healthy", self.is_healthy.clone());
        registry.register("failures_tolerated", "Further replicas that may fail", tolerated);
        registry
    }
}

#[derive(Serialize)]
struct StatusJson<'a> {
    #[serde(flatten)]
    checkup: &'a Checkup,
    open_change_requests: Vec<ListedRequest>,
}

/// Minimum pause between two queries of all replicas.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = text.parse::<Span>().map(Duration::from).map_err(|error| error.to_string())?;
    if interval < MIN_INTERVAL {
        return Err("must be at least 100ms, to limit the load on the replicas".to_owned());
    }
    Ok(interval)
}

impl ShowStatus {
    pub fn run(&self, globals: &Globals, encoding: Encoding) -> Result<(), Failure> {
        // The replicas' results for this read are compared, in order to find a liar.
        let query = (encoding == Encoding::Store).then(|| KvOperation::Size.to_bytes().into());
        let timeout = globals.timeout().unwrap_or(DEFAULT_TIMEOUT);
        let directories = (&self.directories).into();
        let config = ClientConfig::load_for_service(&globals.client_config_path()?, &directories)?;
        let observer = Observer::new(globals.client_builder_of(config.clone())?, timeout)?;
        let probe_timeout = globals.timeout().unwrap_or(MAX_REQUEST_WAIT).min(MAX_REQUEST_WAIT);
        on_runtime(async {
            let client =
                globals.client_builder_of(config)?.timeout(probe_timeout).connect().await?;
            let metrics = Metrics::default();
            self.metrics.serve(metrics.registry());
            let mut headline = String::new();
            loop {
                let checkup = observer.check(&client, query.clone(), probe_timeout).await;
                let health = &checkup.health;
                metrics.record(health);
                let is_news = std::mem::replace(&mut headline, health.headline()) != headline;
                if self.metrics.is_set() && !is_news {
                    tokio::time::sleep(self.every).await;
                    continue;
                }
                let serves_reads = health.is_available() || health.verdict == HealthVerdict::Full;
                let requests = if encoding == Encoding::Store && serves_reads {
                    open_change_requests(&client, probe_timeout).await
                } else {
                    Vec::new()
                };
                if self.watch && !self.metrics.is_set() && globals.output() == Output::Table {
                    clear_screen();
                }
                let text = text::describe(&checkup, &requests);
                let open_change_requests = requests.iter().map(ListedRequest::new).collect();
                let json = StatusJson { checkup: &checkup, open_change_requests };
                match globals.output().stream(&text, &json)? {
                    _ if !self.watch => return require_available(&checkup),
                    Reader::Closed => return Ok(()),
                    Reader::Open => tokio::time::sleep(self.every).await,
                }
            }
        })
    }
}

/// The open change requests that this client may read. They have no bearing on the cluster's health,
/// so a failure to list them does not fail the command.
async fn open_change_requests(client: &Client, timeout: Duration) -> Vec<ChangeRequest> {
    let store = KeyValueClient::new(client.clone());
    let Ok(Ok(mut requests)) = tokio::time::timeout(timeout, store.raw_change_requests()).await
    else {
        return Vec::new();
    };
    requests.retain(|request| request.status == RequestStatus::Open);
    requests
}

fn require_available(Checkup { health, .. }: &Checkup) -> Result<(), Failure> {
    if health.is_available() {
        return Ok(());
    }
    let (exit, message) = if health.verdict == HealthVerdict::Refused {
        let message = "the replicas refuse this client: see their reasons above, and check that it has \
                       their cluster.toml";
        (Exit::NotAuthorised, message)
    } else if health.verdict == HealthVerdict::Full {
        (Exit::NoQuorum, "the store, or the quota of this client's party, is full")
    } else if health.verdict == HealthVerdict::Split {
        (Exit::NoQuorum, "the cluster is split")
    } else if health.verdict == HealthVerdict::Starting {
        (Exit::NoQuorum, "the cluster is still starting")
    } else {
        (Exit::NoQuorum, "the cluster is not available")
    };
    Err(Failure::new(exit, message).beside_answer())
}
