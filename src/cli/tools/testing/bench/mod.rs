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
use crate::globals::Globals;
use crate::serve::replica::raise_file_limit;
use crate::signals::Stops;
use clap::Args;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use load::{Load, Pace};
use quorate_core::size::Size;
use quorate_core::types::Span;
use report::{Report, Run};
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;
use target::{LocalArgs, Target};
use tokio::task::block_in_place;
use work::Workload;

const MAX_CLIENTS: i64 = 10_000;

/// Measure the throughput and latency of a cluster
///
/// Starts a temporary cluster, unless --dir names a running one. All clients run in this process, each with
/// its own identity and connections, so --config is not used.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate bench --clients 1,16,64,256
  quorate bench --clients 64 --rate 2000 --duration 1m
  quorate bench --replicas 7 --byzantine 1=equivocating
  quorate bench --dir demo --clients 4 -o json

Without --rate, each client sends its next request after a response (closed loop). With --rate,
requests are due at fixed times, and latency counts from the due time. So a stall shows in the
latency of every request that it delays.

In a running cluster, the written keys remain; they have the prefix bench/.")]
pub struct Bench {
    /// Directory of a running cluster that 'quorate init' created [default: a temporary cluster]
    #[arg(long, value_name = "DIR", conflicts_with_all = ["replicas", "byzantine"])]
    dir: Option<PathBuf>,
    #[command(flatten)]
    local: LocalArgs,
    /// Number of clients; several values are measured in turn
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "16",
          value_parser = clap::value_parser!(u32).range(1..=MAX_CLIENTS))]
    clients: Vec<u32>,
    /// Concurrent requests per client
    #[arg(long, value_name = "N", default_value_t = 1, conflicts_with = "rate",
          value_parser = clap::value_parser!(u32).range(1..=4_096))]
    in_flight: u32,
    /// Requests per second, over all clients
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    rate: Option<u32>,
    /// Duration of a measurement
    #[arg(long, value_name = "DURATION", default_value = "10s",
          value_parser = within(Span::milliseconds(1)..=Span::seconds(86_400)))]
    duration: Span,
    /// Warm-up before each measurement
    #[arg(long, value_name = "DURATION", default_value = "3s",
          value_parser = within(Span::ZERO..=Span::seconds(3_600)))]
    warm_up: Span,
    /// Share of reads and writes
    #[arg(long, value_enum, default_value_t = Workload::Put)]
    workload: Workload,
    /// Size of a value
    #[arg(long, value_name = "SIZE", default_value = "100B",
          value_parser = within(Size(0)..=Size(1 << 20)))]
    value_bytes: Size,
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
}

fn within<T>(range: RangeInclusive<T>) -> impl Fn(&str) -> Result<T, String> + Clone
where
    T: FromStr<Err: Display> + Display + Ord + Clone,
{
    move |text| match text.parse() {
        Ok(value) if range.contains(&value) => Ok(value),
        Ok(_) => Err(format!("expected {} to {}", range.start(), range.end())),
        Err(error) => Err(error.to_string()),
    }
}

impl Bench {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        raise_file_limit();
        let runtime = crate::globals::runtime(Some(self.threads()))?;
        // Catch signals before the replicas start, so that they always end with this process.
        let mut stops = runtime.block_on(async { Stops::new() })?;
        let clients = self.clients.iter().copied().max().unwrap_or(1);
        let mut target = match &self.dir {
            Some(directory) => Target::find(directory, clients)?,
            None => Target::start(clients, &self.local)?,
        };
        target.timeout = globals.timeout();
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
        globals.output().show(&report)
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
        let wait = async |name: &str, total: Span| {
            let show_progress = async {
                for second in 0..u32::MAX {
                    let done = running.done();
                    progress.set_message(format!(
                        "{clients} clients, {name} {second}s/{total}, {done} done"
                    ));
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            };
            let _ = tokio::time::timeout(total.into(), show_progress).await;
        };
        wait("warm-up", self.warm_up).await;
        let before = block_in_place(|| target.usage());
        let start = running.measure();
        wait("measuring", self.duration).await;
        running.stop();
        let seconds = start.elapsed().as_secs_f64();
        let usage = block_in_place(|| target.usage()).since(&before);
        progress.set_message(format!("{clients} clients, waiting for the last answers"));
        let tally = running.end().await;
        if tally.is_empty() {
            let message = format!(
                "no request of {clients} clients was answered within {} ({}): run 'quorate \
                 status' to check the replicas",
                self.duration,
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
            value_bytes: usize::try_from(self.value_bytes.0).unwrap_or(usize::MAX),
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
