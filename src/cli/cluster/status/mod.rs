//! `quorate status`: the health of the cluster and of each replica.

mod causes;
mod diagnosis;
pub mod health;
pub mod observer;
mod problem;
pub mod replicas;
pub mod row;
mod tolerance;

use crate::duration::span;
use crate::globals::{Globals, on_runtime};
use crate::output::{Output, Reader, display_bytes, json_in_ascii, print, print_to_reader};
use crate::{Exit, Failure};
use causes::Cause;
use clap::Args;
use comfy_table::{Table, presets::NOTHING};
use health::{Health, Observations, Verdict};
use observer::{Observer, compare_answers, reports_evidence};
pub use problem::Problem;
use quorate_client::internal::{is_refused, probe, wrong_answers};
use quorate_core::wire::Blob;
use quorate_net::status::MAX_REQUEST_WAIT;
use replicas::Replicas;
use row::Row;
use serde_json::{Value, json};
use std::io::IsTerminal;
use std::time::{Duration, Instant};

/// Default timeout for the answer of a replica.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(3);

/// Show the health of the cluster and of each replica
///
/// Sends a test request that is ordered like a write but changes no data, and then queries every replica.
/// The cluster is available if it executes the request within 5 seconds. The output separates verified
/// data from data that the replicas merely report.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate status --config demo/config/client-0.toml
  quorate status --config demo/config/client-0.toml --watch
  quorate status --config demo/config/client-0.toml -o json | jq .failures_tolerated

Exit codes: 0 available, 2 usage, 3 unavailable, full or fault limit exceeded, 6 not authorised, 7 local
configuration or keys")]
pub struct ShowStatus {
    /// Repeat until Ctrl-C
    #[arg(long)]
    watch: bool,
    /// Pause between two queries, at least 100ms
    #[arg(long, value_name = "TIME", default_value = "1s", requires = "watch",
          value_parser = parse_interval)]
    every: Duration,
    #[command(flatten)]
    common: Globals,
}

/// Minimum pause between two queries of all replicas.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if interval < MIN_INTERVAL {
        return Err("must be at least 100ms, to limit the load on the replicas".to_owned());
    }
    Ok(interval)
}

impl ShowStatus {
    /// Runs the command. `query` is a read-only operation of the service, whose results are compared.
    pub fn run(&self, query: Option<Blob>) -> Result<(), Failure> {
        let timeout = self.common.timeout().unwrap_or(DEFAULT_TIMEOUT);
        let observer = Observer::new(self.common.client_builder()?, timeout)?;
        let cluster = observer.directory.cluster().0;
        let probe_timeout = self.common.timeout().unwrap_or(MAX_REQUEST_WAIT).min(MAX_REQUEST_WAIT);
        on_runtime(async {
            let client = self.common.client_builder()?.timeout(probe_timeout).connect().await?;
            loop {
                let began = Instant::now();
                let is_probe_executed = probe(&client, probe_timeout).await;
                let probe_ms =
                    u64::try_from(began.elapsed().as_millis()).ok().filter(|_| is_probe_executed);
                let (answers, clocks) = observer.survey.statuses_and_clocks().await;
                if is_probe_executed {
                    // The probe may have been executed before a replica was connected.
                    compare_answers(&client, query.clone(), probe_timeout).await;
                }
                let evidence = if reports_evidence(&answers) {
                    observer.fetch_evidence().await
                } else {
                    Vec::new()
                };
                let is_refused = is_refused(&answers, observer.survey.epoch().committee());
                let (health, replicas) = observer.judge(Observations {
                    is_probe_executed,
                    accused: observer.weigh_evidence(&evidence),
                    wrong_answers: wrong_answers(&client),
                    answers,
                    clocks,
                });
                let reader = self.show(&health, probe_ms, &cluster.to_string(), &replicas)?;
                if !self.watch {
                    return exit_status(&health, is_refused);
                }
                if reader == Reader::Closed {
                    return Ok(());
                }
                tokio::time::sleep(self.every).await;
            }
        })
    }

    fn show(
        &self,
        health: &Health,
        probe_ms: Option<u64>,
        cluster: &str,
        replicas: &Replicas,
    ) -> Result<Reader, Failure> {
        if self.common.output() == Output::Json {
            let value = health_json(health, probe_ms, cluster, replicas);
            return print_to_reader(format!("{}\n", json_in_ascii(&value)).as_bytes());
        }
        if self.watch && std::io::stdout().is_terminal() {
            print(b"\x1b[2J\x1b[H")?;
        }
        print_to_reader(health_text(health, probe_ms, cluster, replicas).as_bytes())
    }
}

/// The result of the command, after the health was printed.
fn exit_status(health: &Health, is_refused: bool) -> Result<(), Failure> {
    if health.verdict.is_available() {
        return Ok(());
    }
    let (exit, message) = if is_refused {
        let message = "the replicas refuse this client: see their reasons above, and check that it has \
                       their cluster.toml";
        (Exit::NotAuthorised, message)
    } else if health.verdict == Verdict::Full {
        (Exit::NoQuorum, "the cluster is full")
    } else {
        (Exit::NoQuorum, "the cluster is not available")
    };
    Err(Failure::new(exit, message).beside_answer())
}

fn health_text(
    health: &Health,
    probe_ms: Option<u64>,
    cluster: &str,
    replicas: &Replicas,
) -> String {
    let mut text = format!("Cluster {}: {}\n", &cluster[..8], health.headline());
    health.causes.iter().for_each(|cause| text += &format!("  - {}\n", cause.describe(replicas)));
    text += &format!("\n{}\n", table(health, replicas));
    text += &format!(
        "\nVERIFIED is the checkpoint that {} replicas signed; its signatures were checked here. \
         CLOCK is relative to the median.\nThe other numbers are reported by the replicas.\n",
        health.committee.quorum()
    );
    if let Some(ms) = probe_ms {
        text += &format!("\nTest request: executed in {}\n", span(ms));
    }
    if !health.service.is_empty() {
        let numbers = health.service.iter().map(|(name, value)| format!("{name} {value}"));
        text += &format!("\nService: {}\n", numbers.collect::<Vec<_>>().join(", "));
    }
    if let Some(clients) = health.clients() {
        text += &format!("\nClients: {}; this one is {}\n", clients.count, clients.own_name);
    }
    let sections = [
        ("Change in progress:", &health.change),
        ("Diagnosis:", &health.diagnosis),
        ("Recommended actions:", &health.advice),
    ];
    for (title, lines) in sections.into_iter().filter(|(_, lines)| !lines.is_empty()) {
        text += &format!("\n{title}\n");
        lines.iter().for_each(|line| text += &format!("  {line}\n"));
    }
    text
}

fn table(health: &Health, replicas: &Replicas) -> Table {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header([
        "REPLICA",
        "STATE",
        "ROLE",
        "VIEW",
        "EXECUTED",
        "LAG",
        "CHECKPOINT",
        "VERIFIED",
        "CLOCK",
        "SYNC",
        "LAST SEEN",
        "VERSION",
        "LAST VIEW CHANGE",
    ]);
    for row in &health.rows {
        table.add_row(cells(row, replicas));
    }
    table
}

fn cells(row: &Row, replicas: &Replicas) -> Vec<String> {
    let none = || "-".to_owned();
    let seen = match row.last_seen_ago_ms {
        Some(0) => "now".to_owned(),
        Some(ms) => format!("{} ago", span(ms)),
        None => "never".to_owned(),
    };
    let state =
        row.problem.map_or_else(|| "participating".to_owned(), |problem| problem.to_string());
    let view_change = row.view_change.clone().unwrap_or_else(none);
    let Ok(status) = &row.answer else {
        let unknown = std::iter::repeat_with(none).take(8);
        let first = [replicas.name(row.id), state];
        return first.into_iter().chain(unknown).chain([seen, none(), view_change]).collect();
    };
    let view = if status.active {
        status.view.to_string()
    } else {
        format!("{} (requested)", status.view)
    };
    vec![
        replicas.name(row.id),
        state,
        status.role.to_string(),
        view,
        status.executed.to_string(),
        row.lag.map_or_else(none, |lag| lag.to_string()),
        status.stable.to_string(),
        row.verified.as_ref().map_or_else(|_| "INVALID".to_owned(), u64::to_string),
        row.clock.map_or_else(none, |clock| format!("{:+.1} s", (clock.ms / 100) as f64 / 10.0)),
        status.sync_ms.map_or_else(none, span),
        seen,
        display_bytes(status.version.as_bytes()),
        view_change,
    ]
}

fn health_json(
    health: &Health,
    probe_ms: Option<u64>,
    cluster: &str,
    replicas: &Replicas,
) -> Value {
    let row = |row: &Row| {
        json!({
            "id": row.id.0,
            "name": replicas.names.get(&row.id).map(ToString::to_string),
            "address": replicas.addresses.get(&row.id),
            "participating": row.problem.is_none(),
            "problem": row.problem.map(|problem| problem.to_string()),
            "clock_offset_ms": row.clock.map(|clock| clock.ms),
            "wrong_answers": row.wrong_answers,
            "reachable": row.answer.is_ok(),
            "connection_error": row.answer.as_ref().err().map(|silence| &silence.why),
            "last_seen_ago_ms": row.last_seen_ago_ms,
            "lag": row.lag,
            "verified_checkpoint": row.verified.as_ref().ok(),
            "certificate_error": row.verified.as_ref().err(),
            "status": row.answer.as_ref().ok(),
        })
    };
    let cause =
        |cause: &Cause| json!({ "cause": cause.name(), "message": cause.describe(replicas) });
    json!({
        "cluster": cluster,
        "health": health.verdict.name(),
        "available": health.verdict.is_available(),
        "test_request_ms": probe_ms,
        "causes": health.causes.iter().map(cause).collect::<Vec<_>>(),
        "failures_tolerated": health.failures_tolerated(),
        "participating": health.participating,
        "replicas": health.committee.size(),
        "quorum": health.committee.quorum(),
        "change": health.change,
        "clients": health.clients(),
        "service": health.service,
        "diagnosis": health.diagnosis,
        "advice": health.advice,
        "members": health.rows.iter().map(row).collect::<Vec<_>>(),
    })
}
