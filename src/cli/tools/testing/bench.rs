//! `quorate bench`: measures the throughput and latency of a cluster.

use super::{own_binary, parse_behaviour};
use crate::Failure;
use crate::globals::Globals;
use crate::serve::replica::raise_file_limit;
use crate::signals::Stops;
use clap::Args;
use indicatif::ProgressBar;
use quorate_bench::{BenchError, Benchmark, Cluster, Pace, Requests, TemporaryCluster, Workload};
use quorate_core::size::Size;
use quorate_core::types::{MIN_REPLICAS, Span};
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::pin::pin;
use std::str::FromStr;
use std::time::Duration;

const MAX_CLIENTS: i64 = 10_000;

/// Measure the throughput and latency of a cluster
///
/// Starts a temporary cluster, unless --dir names a running one. All clients run in this process,
/// each with its own identity and connections, so --config is not used.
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
    /// Number of replicas
    #[arg(long, value_name = "N", default_value_t = MIN_REPLICAS,
          value_parser = clap::value_parser!(u16).range(4..=31))]
    replicas: u16,
    /// Make this replica misbehave, e.g. 0=equivocating
    #[arg(long, value_name = "REPLICA=BEHAVIOUR", value_parser = parse_behaviour::<u16>)]
    byzantine: Vec<(u16, String)>,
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
        if !quorate_node::internal::is_optimised() {
            note!(
                "quorate: warning: this build is unoptimised, so its figures say little: use \
                 'cargo run --release -- bench'"
            );
        }
        raise_file_limit();
        let runtime = crate::globals::runtime(Some(self.threads()))?;
        // Catch signals before the replicas start, so that they always end with this process.
        let mut stops = runtime.block_on(async { Stops::new() })?;
        let benchmark = Benchmark {
            cluster: self.cluster()?,
            clients: self.clients.clone(),
            requests: self.requests(),
            pace: self.pace(),
            warm_up: self.warm_up,
            duration: self.duration,
            fill: self.fill,
            timeout: globals.timeout(),
        };
        // A progress line, shown only on a terminal.
        let progress = ProgressBar::new_spinner();
        progress.enable_steady_tick(Duration::from_millis(200));
        let report = benchmark.run(runtime, pin!(stops.next()), &|line| progress.set_message(line));
        progress.finish_and_clear();
        globals.output().show(&report?)
    }

    fn cluster(&self) -> Result<Cluster, Failure> {
        Ok(match &self.dir {
            Some(directory) => Cluster::Running(directory.clone()),
            None => Cluster::Temporary(TemporaryCluster {
                binary: own_binary()?,
                replicas: self.replicas,
                byzantine: self.byzantine.iter().cloned().collect(),
            }),
        })
    }

    /// Number of client threads. By default, half of the cores are left for local replicas.
    fn threads(&self) -> usize {
        let half = || std::thread::available_parallelism().map_or(1, |all| all.get().div_ceil(2));
        self.threads.map_or_else(half, usize::from)
    }

    fn requests(&self) -> Requests {
        Requests {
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

impl From<BenchError> for Failure {
    fn from(error: BenchError) -> Failure {
        match error {
            BenchError::Client(error) => error.into(),
            BenchError::NoSuchReplica { .. } | BenchError::TooManyFaulty { .. } => {
                Failure::usage(error)
            }
            BenchError::NoQuorum(_) | BenchError::NoResponse { .. } => Failure::no_quorum(error),
            _ => Failure::local(error),
        }
    }
}
