//! `quorate bench`: measures the throughput and latency of a cluster.
//!
//! | module | task |
//! | --- | --- |
//! | `target` | the cluster under test: started here, or an existing one |
//! | `work` | the requests: keys, values, reads and writes |
//! | `fill` | writes all keys before the measurement |
//! | `load` | the clients: in a closed loop or at a fixed rate |
//! | `tally` | latencies, pauses and errors |
//! | `usage` | CPU time, memory and disk writes of processes |
//! | `traffic` | bytes sent by replicas |
//! | `report` | the results as table and JSON |

mod fill;
mod load;
mod report;
mod tally;
mod target;
mod traffic;
mod usage;
mod work;

use crate::Failure;
use crate::output::Output;
use crate::serve::replica::raise_file_limit;
use crate::signals::Stops;
use clap::Args;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use load::{Load, Pace};
use report::{Report, Run};
use std::path::PathBuf;
use std::time::Duration;
use target::{LocalArgs, Target};
use tokio::task::block_in_place;
use work::Workload;

const MAX_CLIENTS: i64 = 10_000;

/// Measure the throughput and latency of a cluster
///
/// Each client has its own identity and connections. All clients run in this process.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate bench                                      4 local replicas, 16 clients
  quorate bench --clients 1,16,64,256                one measurement for each number
  quorate bench --clients 1 --in-flight 256          one client, 256 concurrent requests
  quorate bench --clients 64 --rate 2000             2000 requests/s, regardless of responses
  quorate bench --replicas 7 --byzantine 1=equivocating
  quorate bench --keys 1000000 --fill                writes to a store of a million keys
  quorate bench --cluster demo --clients 4 -o json   a running cluster

Without --rate, each client sends its next request after a response (closed loop). With --rate,
requests are due at fixed times, and latency counts from the due time. So a stall shows in the
latency of every request that it delays.

In a running cluster, the written keys remain; they have the prefix bench/.")]
pub struct Bench {
    /// 'local' to start replicas in a temporary directory, or the directory of a running cluster
    /// created by 'quorate init'
    #[arg(long, value_name = "local|DIR", default_value = "local")]
    cluster: PathBuf,
    #[command(flatten)]
    local: LocalArgs,
    /// Number of clients; several values are measured in turn
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "16",
          value_parser = clap::value_parser!(u32).range(1..=MAX_CLIENTS))]
    clients: Vec<u32>,
    /// Concurrent requests per client
    #[arg(long, value_name = "M", default_value_t = 1, conflicts_with = "rate",
          value_parser = clap::value_parser!(u32).range(1..=4_096))]
    in_flight: u32,
    /// Requests per second, over all clients
    #[arg(long, value_name = "R", value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    rate: Option<u32>,
    /// Duration of a measurement, in seconds
    #[arg(long, value_name = "S", default_value_t = 10,
          value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Warm-up before each measurement, in seconds
    #[arg(long, value_name = "S", default_value_t = 3,
          value_parser = clap::value_parser!(u64).range(0..=3_600))]
    warm_up: u64,
    /// Share of reads and writes
    #[arg(long, value_enum, default_value_t = Workload::Put)]
    workload: Workload,
    /// Size of a value
    #[arg(long, value_name = "BYTES", default_value_t = 100,
          value_parser = clap::value_parser!(u32).range(0..=1 << 20))]
    value_bytes: u32,
    /// Number of keys
    #[arg(long, value_name = "N", default_value_t = 10_000,
          value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    keys: u32,
    /// Write all keys before the measurement; always done for workloads with reads
    #[arg(long)]
    fill: bool,
    /// Threads for all clients [default: half the number of cores]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1_024))]
    threads: Option<u16>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

impl Bench {
    pub fn run(&self) -> Result<(), Failure> {
        raise_file_limit();
        let runtime = crate::globals::runtime(Some(self.threads()))?;
        // Catch signals before the replicas start, so that they always end with this process.
        let mut stops = runtime.block_on(async { Stops::new() })?;
        let clients = self.clients.iter().copied().max().unwrap_or(1);
        let mut target = Target::open(&self.cluster, clients, &self.local)?;
        let runs = runtime.block_on(async {
            tokio::select! {
                biased;
                () = stops.next() => {
                    Err(Failure::local("interrupted: the measurements so far are discarded"))
                }
                runs = self.measure(&mut target) => runs,
            }
        });
        runtime.shutdown_background();
        let report = Report::new(self, target.replicas(), runs?);
        drop(target);
        self.output.print(&format!("{}\n", report.table()), &report.json())
    }

    async fn measure(&self, target: &mut Target) -> Result<Vec<Run>, Failure> {
        let progress = progress();
        let mut load = Load::new(self.work());
        let mut runs = Vec::new();
        for count in &self.clients {
            progress.set_message(format!("connecting {count} clients"));
            load.connect(target, *count).await?;
            if self.fill || self.workload != Workload::Put {
                progress.set_message("writing all keys");
                load.fill().await?;
            }
            runs.push(self.measure_run(target, &load, *count, &progress).await?);
            progress.suspend(|| target.require_alive())?;
        }
        progress.finish_and_clear();
        Ok(runs)
    }

    async fn measure_run(
        &self,
        target: &Target,
        load: &Load,
        clients: u32,
        progress: &ProgressBar,
    ) -> Result<Run, Failure> {
        let running = load.start(clients, self.pace());
        let wait = async |name: &str, seconds: u64| {
            for second in 0..seconds {
                let done = running.done();
                progress.set_message(format!(
                    "{clients} clients, {name} {second}/{seconds} s, {done} done"
                ));
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        };
        wait("warm-up", self.warm_up).await;
        let before = block_in_place(|| target.usage());
        let start = running.measure();
        wait("measuring", self.seconds).await;
        running.stop();
        let seconds = start.elapsed().as_secs_f64();
        let usage = block_in_place(|| target.usage()).since(&before);
        progress.set_message(format!("{clients} clients, waiting for the last answers"));
        let tally = running.end().await;
        if tally.is_empty() {
            let message = format!(
                "no request of {clients} clients was answered within {} s ({}): run 'quorate \
                 status' to check the replicas",
                self.seconds,
                tally.main_error()
            );
            return Err(Failure::no_quorum(message));
        }
        Ok(Run::new(clients, tally, seconds, usage))
    }

    /// Number of client threads. By default, half of the cores are left for local replicas.
    fn threads(&self) -> usize {
        let half = || std::thread::available_parallelism().map_or(1, |all| all.get().div_ceil(2));
        self.threads.map_or_else(half, usize::from)
    }

    fn work(&self) -> work::Settings {
        work::Settings {
            workload: self.workload,
            value_bytes: usize::try_from(self.value_bytes).unwrap_or(usize::MAX),
            keys: self.keys,
        }
    }

    fn pace(&self) -> Pace {
        match self.rate {
            None => Pace::Closed { in_flight: self.in_flight },
            Some(rate) => Pace::Open { rate },
        }
    }
}

/// A progress line, shown only on a terminal.
fn progress() -> ProgressBar {
    let progress = ProgressBar::new_spinner().with_style(ProgressStyle::default_spinner());
    progress.set_draw_target(ProgressDrawTarget::stderr());
    progress.enable_steady_tick(Duration::from_millis(200));
    progress
}
