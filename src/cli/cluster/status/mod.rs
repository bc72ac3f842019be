//! `quorate status`: the health of the cluster and of each replica.

mod text;

use crate::globals::{Globals, on_runtime};
use crate::output::Reader;
use crate::{Exit, Failure};
use clap::Args;
use quorate_admin::health::{Checkup, HealthVerdict, Observer};
use quorate_core::types::Span;
use quorate_core::wire::Blob;
use quorate_message::node_status::MAX_REQUEST_WAIT;
use std::io::{IsTerminal, stdout};
use std::time::Duration;

const CLEAR_SCREEN: &str = "\x1b[2J\x1b[H";

/// Default timeout for the answer of a replica.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(3);

/// Show the health of the cluster and of each replica
///
/// Sends a test request that is ordered like a write but changes no data, and then queries every
/// replica. The cluster is available if it executes the request within 5 seconds. The output
/// separates verified data from data that the replicas merely report.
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
    /// Runs the command. `query` is a read-only operation of the service, whose results are
    /// compared.
    pub fn run(&self, globals: &Globals, query: Option<Blob>) -> Result<(), Failure> {
        let timeout = globals.timeout().unwrap_or(DEFAULT_TIMEOUT);
        let observer = Observer::new(globals.client_builder()?, timeout)?;
        let probe_timeout = globals.timeout().unwrap_or(MAX_REQUEST_WAIT).min(MAX_REQUEST_WAIT);
        let clear = if self.watch && stdout().is_terminal() { CLEAR_SCREEN } else { "" };
        on_runtime(async {
            let client = globals.client_builder()?.timeout(probe_timeout).connect().await?;
            loop {
                let checkup = observer.check(&client, query.clone(), probe_timeout).await;
                let text = format!("{clear}{}", text::describe(&checkup));
                match globals.output().stream(&text, &checkup)? {
                    _ if !self.watch => return require_available(&checkup),
                    Reader::Closed => return Ok(()),
                    Reader::Open => tokio::time::sleep(self.every).await,
                }
            }
        })
    }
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
        (Exit::NoQuorum, "the cluster is full")
    } else if health.verdict == HealthVerdict::Split {
        (Exit::NoQuorum, "the cluster is split")
    } else if health.verdict == HealthVerdict::Starting {
        (Exit::NoQuorum, "the cluster is still starting")
    } else {
        (Exit::NoQuorum, "the cluster is not available")
    };
    Err(Failure::new(exit, message).beside_answer())
}
