//! `quorate status`: the health of the cluster and of each replica.

mod text;

use crate::globals::{Globals, on_runtime};
use crate::output::{Output, Reader, clear_screen};
use crate::{Exit, Failure};
use clap::Args;
use quorate_admin::health::{Checkup, HealthVerdict, Observer};
use quorate_admin::store_output::ListedRequest;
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
#[derive(Args)]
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
        let observer = Observer::new(globals.client_builder()?, timeout)?;
        let probe_timeout = globals.timeout().unwrap_or(MAX_REQUEST_WAIT).min(MAX_REQUEST_WAIT);
        on_runtime(async {
            let client = globals.client_builder()?.timeout(probe_timeout).connect().await?;
            loop {
                let checkup = observer.check(&client, query.clone(), probe_timeout).await;
                let health = &checkup.health;
                let serves_reads = health.is_available() || health.verdict == HealthVerdict::Full;
                let requests = if encoding == Encoding::Store && serves_reads {
                    open_change_requests(&client, probe_timeout).await
                } else {
                    Vec::new()
                };
                if self.watch && globals.output() == Output::Table {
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
