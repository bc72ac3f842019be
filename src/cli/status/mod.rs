//! `quorate status`: the health of the cluster and of each replica.

mod diagnosis;
mod health;
mod row;

use super::access::{CommonArgs, Output, Reader, on_runtime, print, print_to_reader};
use super::duration::span;
use super::evidence::parse_record;
use super::{Exit, Failure};
use clap::Args;
use comfy_table::{Table, presets::NOTHING};
use health::Health;
pub(super) use health::problem;
use quorate_client::internal::{Responses, Survey, is_refused};
use quorate_core::crypto::Ed25519;
use quorate_core::types::ReplicaId;
use quorate_message::Verifier;
use quorate_net::status::Status;
use row::Row;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Default timeout for the answer of a replica, and for the end of a view change.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(3);

/// Pause between two queries during a view change.
const VIEW_CHANGE_PAUSE: Duration = Duration::from_millis(300);

/// Show the health of the cluster and of each replica
///
/// Queries every replica. The output separates verified data from data that the replicas merely
/// report. During a view change, the command waits for its end, up to the timeout.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate status --config demo/config/client-0.toml
  quorate status --config demo/config/client-0.toml --watch
  quorate status --config demo/config/client-0.toml -o json | jq .failures_tolerated

Exit codes: 0 available, 2 usage, 3 unavailable or fault limit exceeded, 6 not authorised, 7 local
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
    common: CommonArgs,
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
    /// Runs the command.
    pub fn run(&self) -> Result<(), Failure> {
        let builder = self.common.client_builder()?;
        let genesis = Arc::clone(builder.directory().genesis());
        let (cluster, directory) =
            (builder.directory().cluster().0, Arc::clone(builder.directory()));
        let verifier = Verifier::new(genesis, Ed25519);
        let timeout = self.common.timeout().unwrap_or(DEFAULT_TIMEOUT);
        let survey = Survey::new(builder, timeout).map_err(Failure::local)?;
        on_runtime(async {
            let start = Instant::now();
            loop {
                let answers = survey.statuses().await;
                let committee = survey.epoch().committee();
                let address = |id| Some((id, directory.address_of(id)?));
                let addresses: BTreeMap<ReplicaId, String> =
                    committee.replicas().filter_map(address).collect();
                let is_refused = is_refused(&answers, committee);
                let faulty = proven_faulty(&survey, &answers, &verifier).await;
                let health = Health::new(answers, &faulty, &verifier, committee, &addresses);
                // A view change usually ends soon. The answers are from different moments, so they
                // may also show one that has just ended.
                if health.availability.is_temporary() && !self.watch && start.elapsed() < timeout {
                    tokio::time::sleep(VIEW_CHANGE_PAUSE).await;
                    continue;
                }
                let reader = self.show(&health, &cluster.to_string(), &addresses)?;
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
        cluster: &str,
        addresses: &BTreeMap<ReplicaId, String>,
    ) -> Result<Reader, Failure> {
        if self.common.output() == Output::Json {
            let value = health_json(health, cluster, addresses);
            return print_to_reader(format!("{value}\n").as_bytes());
        }
        if self.watch && std::io::stdout().is_terminal() {
            print(b"\x1b[2J\x1b[H")?;
        }
        print_to_reader(health_text(health, cluster).as_bytes())
    }
}

/// The result of the command, after the health was printed.
fn exit_status(health: &Health, is_refused: bool) -> Result<(), Failure> {
    if health.availability.is_available() {
        return Ok(());
    }
    let (exit, message) = if is_refused {
        let message = "this client and the replicas belong to different clusters: use the \
                       cluster.toml of the replicas";
        (Exit::NotAuthorised, message)
    } else {
        (Exit::NoQuorum, "the cluster is not available")
    };
    Err(Failure::new(exit, message).beside_answer())
}

/// Replicas against which there is valid evidence.
async fn proven_faulty(
    survey: &Survey,
    answers: &Responses<Status>,
    verifier: &Verifier<Ed25519>,
) -> BTreeSet<ReplicaId> {
    if answers.values().flatten().all(|status| status.evidence.is_empty()) {
        return BTreeSet::new();
    }
    let exhibits = survey.evidence().await;
    let exhibits = exhibits.values().flatten().flatten();
    let records = exhibits.filter_map(|exhibit| parse_record(&exhibit.record, verifier).ok());
    records.map(|(_, conflict)| conflict.evidence.accused()).collect()
}

fn health_text(health: &Health, cluster: &str) -> String {
    let mut text =
        format!("Cluster {}: {}\n\n{}\n", &cluster[..8], health.headline(), table(health));
    text += &format!(
        "\nVERIFIED is the checkpoint that {} replicas signed; its signatures were checked here. \
         The other columns are reported by the replicas.\n",
        health.committee.quorum()
    );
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

fn table(health: &Health) -> Table {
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
        "LAST SEEN",
        "VERSION",
        "LAST VIEW CHANGE",
    ]);
    for row in &health.rows {
        table.add_row(cells(row));
    }
    table
}

fn cells(row: &Row) -> Vec<String> {
    let none = || "-".to_owned();
    let seen = match row.last_seen_ago_ms {
        Some(0) => "now".to_owned(),
        Some(ms) => format!("{} ago", span(ms)),
        None => "never".to_owned(),
    };
    let state = row.problem.clone().unwrap_or_else(|| "participating".to_owned());
    let view_change = row.view_change.clone().unwrap_or_else(none);
    let Ok(status) = &row.answer else {
        let unknown = std::iter::repeat_with(none).take(6);
        let first = [row.id.to_string(), state];
        return first.into_iter().chain(unknown).chain([seen, none(), view_change]).collect();
    };
    let view = if status.active {
        status.view.to_string()
    } else {
        format!("{} (requested)", status.view)
    };
    vec![
        row.id.to_string(),
        state,
        status.role.to_string(),
        view,
        status.executed.to_string(),
        row.lag.map_or_else(none, |lag| lag.to_string()),
        status.stable.to_string(),
        row.verified.as_ref().map_or_else(|_| "INVALID".to_owned(), u64::to_string),
        seen,
        status.version.clone(),
        view_change,
    ]
}

fn health_json(health: &Health, cluster: &str, addresses: &BTreeMap<ReplicaId, String>) -> Value {
    let row = |row: &Row| {
        json!({
            "id": row.id.0,
            "address": addresses.get(&row.id),
            "participating": row.problem.is_none(),
            "problem": row.problem,
            "reachable": row.answer.is_ok(),
            "connection_error": row.answer.as_ref().err().map(|silence| &silence.why),
            "last_seen_ago_ms": row.last_seen_ago_ms,
            "lag": row.lag,
            "verified_checkpoint": row.verified.as_ref().ok(),
            "certificate_error": row.verified.as_ref().err(),
            "status": row.answer.as_ref().ok(),
        })
    };
    json!({
        "cluster": cluster,
        "health": health.availability.name(),
        "available": health.availability.is_available(),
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
