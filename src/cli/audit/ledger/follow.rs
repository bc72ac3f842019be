//! `quorate ledger follow`: saves the total order of a running cluster.

use crate::Failure;
use crate::audit::download::{self, Bandwidth};
use crate::globals::Globals;
use crate::serve::directories::Directories;
use crate::serve::metrics::{MetricsAddress, seconds};
use clap::Args;
use indicatif::ProgressBar;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use quorate_client::internal::{ReplicaMetrics, probe};
use quorate_client::{Client, Ledger, LedgerError, LedgerEvent};
use quorate_core::types::{Seq, Span, Timestamp};
use quorate_state::RawService;
use serde::Serialize;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::UNIX_EPOCH;
use std::time::{Duration, Instant};

/// Pause between two attempts during an outage.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Minimum time between two log lines about progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);

/// Time between two requests without an effect, with which an idle cluster shows that the ledger is
/// current.
const HEARTBEAT: Duration = Duration::from_secs(60);

/// Record a running cluster's requests, until interrupted
///
/// Verifies each batch of requests that the cluster commits, and appends it to the ledger. Your
/// client needs the right to read all keys. Be aware that deleted keys and their values remain in
/// the ledger.
///
/// An existing ledger is verified, and then continued. A new ledger gets a subdirectory with a
/// unique name, so that its copies never overwrite those of another ledger. It begins with the
/// cluster's first batch if the replicas still have it, and otherwise with their current state. To
/// record a restored cluster from its first batch, put base.state beside the cluster file.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate ledger follow ledger
  quorate ledger follow ledger --once -o json | jq .seq")]
pub struct Follow {
    /// The directory of the ledger
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Stop once the ledger has every write that was acknowledged before the command began. Its last
    /// batch then has the present time, even in an idle cluster
    #[arg(long)]
    once: bool,
    /// If the replicas no longer have the next batch, continue from their current state, which
    /// leaves a gap in the ledger
    #[arg(long)]
    allow_gap: bool,
    #[command(flatten)]
    bandwidth: Bandwidth,
    #[command(flatten)]
    metrics: MetricsAddress,
    #[command(flatten)]
    directories: Directories,
}

/// The last saved batch.
#[derive(Default)]
struct Metrics {
    seq: Gauge,
    time: Gauge,
}

#[derive(Serialize)]
struct FollowJson {
    seq: Seq,
    gaps: Vec<Gap>,
}

#[derive(Serialize)]
struct Gap {
    after: Seq,
    seq: Seq,
}

impl Follow {
    pub fn run(&self, globals: &Globals, service: Arc<dyn RawService>) -> Result<(), Failure> {
        let mut gaps = Vec::new();
        let directory = self.directory.display();
        let config = globals.service_config(&self.directories)?;
        let seq = download::run(globals, config, service, async |client, bar, stops| {
            let metrics = self.serve_metrics(client);
            let mut ledger = Ledger::open(client, &self.directory)?
                .allow_gaps(self.allow_gap)
                .pace(self.bandwidth.pace(bar));
            if !self.once {
                bar.suspend(|| note!("quorate: following the cluster into {directory}"));
            }
            let followed = tokio::select! {
                followed = self.follow(&mut ledger, bar, &metrics, &mut gaps) => followed.map_err(Failure::from),
                () = stops.next() => if self.once {
                    Err(Failure::refused("interrupted: run the command again to continue"))
                } else {
                    Ok(())
                },
            };
            followed.and(ledger.sync().map_err(Failure::from)).map(|()| Seq(ledger.reached()))
        })?;
        let text = format!("The ledger in {directory} reaches batch {seq}.\n");
        globals.output().print(&text, &FollowJson { seq, gaps })
    }

    fn serve_metrics(&self, client: &Client) -> Metrics {
        let metrics = Metrics::default();
        let mut registry = Registry::with_prefix("quorate_ledger");
        registry.register("seq", "Number of the last saved batch", metrics.seq.clone());
        registry.register("time_seconds", "Agreed time of that batch", metrics.time.clone());
        registry.register_collector(ReplicaMetrics::of(client));
        self.metrics.serve(registry);
        if self.metrics.is_set() {
            let client = client.clone();
            tokio::spawn(async move {
                loop {
                    tokio::join!(probe(&client, HEARTBEAT), tokio::time::sleep(HEARTBEAT));
                }
            });
        }
        metrics
    }

    async fn follow(
        &self,
        ledger: &mut Ledger,
        bar: &ProgressBar,
        metrics: &Metrics,
        gaps: &mut Vec<Gap>,
    ) -> Result<(), LedgerError> {
        let end = if self.once {
            format!(" of {}", ledger.stop_at_present().await?)
        } else {
            String::new()
        };
        let mut is_down = false;
        let mut next_report = Instant::now();
        loop {
            match ledger.next().await {
                Ok(None) => return Ok(()),
                Ok(Some(LedgerEvent::Batch { seq, time, .. })) => {
                    let time = Timestamp(
                        Span::from(time.duration_since(UNIX_EPOCH).unwrap_or_default()).0,
                    );
                    metrics.seq.set(seq.cast_signed());
                    metrics.time.set(seconds(time));
                    let doing = if ledger.is_online() { "saved" } else { "verified" };
                    bar.set_message(format!("{doing} batch {seq}{end}"));
                    if std::mem::take(&mut is_down) {
                        bar.suspend(|| note!("quorate: following again, at batch {seq}"));
                    }
                    // A service has no progress bar, so its log must show that it works.
                    let is_service = !self.once && bar.is_hidden();
                    if is_service && ledger.is_online() && Instant::now() >= next_report {
                        note!("quorate: saved batch {seq}, of {}", time.rounded());
                        next_report = Instant::now() + REPORT_INTERVAL;
                    }
                }
                Ok(Some(LedgerEvent::Gap { after, seq })) => {
                    let gap = Gap { after: Seq(after), seq: Seq(seq) };
                    bar.suspend(|| report_gap(gap.after, gap.seq, ledger.lacks_base()));
                    gaps.push(gap);
                }
                Ok(Some(_)) => {}
                Err(error) if error.is_outage() && !self.once => {
                    if !std::mem::replace(&mut is_down, true) {
                        bar.suspend(|| note!("quorate: warning: {error}; retrying"));
                    }
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(error) => return Err(error),
            }
        }
    }
}

fn report_gap(after: Seq, seq: Seq, lacks_base: bool) {
    if after == Seq::GENESIS && lacks_base {
        note!(
            "quorate: warning: the ledger lacks batches 1 to {seq}, because this cluster was restored and \
             base.state was missing: put it beside the client's cluster.toml, and follow into a new directory"
        );
    } else if after == Seq::GENESIS {
        note!(
            "quorate: the ledger begins with the state at checkpoint {seq}: the replicas no longer had the batches before it"
        );
    } else {
        note!("quorate: warning: the ledger has a gap: it lacks batches {} to {seq}", after.next());
    }
}
