//! The results of all runs, as a table and as a JSON object with stable names.

use crate::tally::{Tally, micros};
use crate::usage::{Usage, Usages};
use crate::{Benchmark, Cluster, Pace, Requests, Workload};
use comfy_table::{CellAlignment, Table, presets};
use quorate_core::size::Size;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;

/// Results and settings of all runs.
#[derive(Serialize)]
pub struct Report {
    version: &'static str,
    workload: Workload,
    keys: u32,
    value_bytes: Size,
    in_flight: u32,
    rate: Option<u32>,
    replicas: usize,
    /// Byzantine replicas, as `ID=BEHAVIOUR`.
    byzantine: Vec<String>,
    /// Whether all keys were written before the measurement.
    filled: bool,
    runs: Vec<Run>,
}

#[derive(Serialize)]
pub(crate) struct Run {
    clients: u32,
    duration_ms: f64,
    operations: u64,
    /// Operations per second.
    throughput: f64,
    latency_ms: Latency,
    /// Longest time without an answer.
    longest_pause_ms: f64,
    errors: BTreeMap<&'static str, u64>,
    /// Number of view changes; 0 if the replicas' metrics are unavailable.
    view_changes: u64,
    replicas: Vec<Process>,
    /// The process that runs all clients.
    client_process: Process,
    /// CPU time of all processes, in microseconds.
    cpu_us_per_operation: Option<f64>,
    /// CPU time of the busiest event loop, in microseconds. More cores cannot share it.
    event_loop_us_per_operation: Option<f64>,
    /// Bytes sent by all replicas to each other and to clients, before encryption.
    sent_bytes_per_operation: Option<f64>,
}

#[derive(Serialize)]
struct Latency {
    p50: f64,
    p90: f64,
    p99: f64,
    p999: f64,
    max: f64,
    mean: f64,
}

#[derive(Serialize)]
struct Process {
    id: Option<u16>,
    /// Percentage of one core.
    cpu_percent: f64,
    cpu_us_per_operation: f64,
    peak_memory_bytes: u64,
    /// Bytes written to disk.
    written_bytes_per_operation: f64,
    /// Bytes sent, before encryption; `None` for the clients.
    sent_bytes_per_operation: Option<f64>,
}

impl Process {
    fn new(id: Option<u16>, usage: Usage, seconds: f64, operations: u64) -> Process {
        let cpu = usage.cpu.as_secs_f64();
        Process {
            id,
            cpu_percent: 100.0 * cpu / seconds,
            cpu_us_per_operation: 1e6 * cpu / operations as f64,
            peak_memory_bytes: usage.peak_memory,
            written_bytes_per_operation: usage.written as f64 / operations as f64,
            sent_bytes_per_operation: usage.sent.map(|sent| sent as f64 / operations as f64),
        }
    }
}

impl Run {
    /// The results of a run with at least one answer.
    pub(crate) fn new(clients: u32, tally: Tally, seconds: f64, usages: Usages) -> Run {
        let times = &tally.times;
        let operations = times.len();
        let ms = |micros: u64| micros as f64 / 1e3;
        let at = |quantile| ms(times.value_at_quantile(quantile));
        let process = |id, usage| Process::new(id, usage, seconds, operations);
        let replicas: Vec<Process> =
            usages.replicas.into_iter().map(|(id, usage)| process(Some(id), usage)).collect();
        let client_process = process(None, usages.clients);
        let all = replicas.iter().map(|process| process.cpu_us_per_operation).sum::<f64>();
        // Only the usage of replicas that the benchmark started is known.
        let is_known = !replicas.is_empty();
        let busiest = usages.event_loops.values().max();
        Run {
            clients,
            duration_ms: 1e3 * seconds,
            operations,
            throughput: operations as f64 / seconds,
            latency_ms: Latency {
                p50: at(0.5),
                p90: at(0.9),
                p99: at(0.99),
                p999: at(0.999),
                max: ms(times.max()),
                mean: times.mean() / 1e3,
            },
            longest_pause_ms: ms(micros(tally.longest_pause)),
            errors: tally.errors.iter().map(|(kind, (count, _))| (*kind, *count)).collect(),
            view_changes: usages.view,
            cpu_us_per_operation: is_known.then_some(all + client_process.cpu_us_per_operation),
            event_loop_us_per_operation: busiest
                .map(|busy| 1e6 * busy.as_secs_f64() / operations as f64),
            sent_bytes_per_operation: is_known
                .then(|| replicas.iter().map(|process| process.sent_bytes_per_operation).sum())
                .flatten(),
            replicas,
            client_process,
        }
    }
}

impl Report {
    pub(crate) fn new(benchmark: &Benchmark, replicas: usize, runs: Vec<Run>) -> Report {
        let Requests { workload, keys, value_bytes, .. } = benchmark.requests;
        let (in_flight, rate) = match benchmark.pace {
            Pace::Closed { in_flight } => (in_flight, None),
            Pace::Open { rate } => (1, Some(rate)),
        };
        let byzantine = match &benchmark.cluster {
            Cluster::Running(_) => &BTreeMap::new(),
            Cluster::Temporary(cluster) => &cluster.byzantine,
        };
        Report {
            version: env!("CARGO_PKG_VERSION"),
            workload,
            keys,
            value_bytes: Size(value_bytes as u64),
            in_flight,
            rate,
            replicas,
            byzantine: byzantine.iter().map(|(id, name)| format!("{id}={name}")).collect(),
            filled: benchmark.fills(),
            runs,
        }
    }

    /// The workload in one line.
    fn title(&self) -> String {
        let what = match self.workload {
            Workload::Put => format!("put of {}", self.value_bytes),
            Workload::Get => format!("get of {}", self.value_bytes),
            Workload::Mixed => format!("put and get of {}", self.value_bytes),
        };
        let pace = match self.rate {
            Some(rate) => format!("{rate} requests/s"),
            None => format!("closed loop, {} in flight per client", self.in_flight),
        };
        format!("{what}, {pace}")
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = Table::new();
        table.load_style(presets::NOTHING).set_header([
            "clients",
            "ops/s",
            "p50 ms",
            "p90 ms",
            "p99 ms",
            "p99.9 ms",
            "max ms",
            "max pause ms",
            "errors",
            "CPU µs/op",
            "event loop µs/op",
            "clients' CPU µs/op",
            "bytes sent/op",
            "replicas' CPU",
            "peak memory",
        ]);
        for run in &self.runs {
            table.add_row(run.row());
        }
        for column in table.column_iter_mut() {
            column.set_cell_alignment(CellAlignment::Right);
        }
        let errors = self.runs.iter().flat_map(|run| {
            let clients = run.clients;
            run.errors
                .iter()
                .map(move |(kind, count)| format!("\n{clients} clients, {count} errors: {kind}"))
        });
        let view_changes = self.runs.iter().filter(|run| run.view_changes > 0).map(|run| {
            format!(
                "\n{} clients, {} view changes: a primary failed, or this machine is too slow for \
                 settings.view_change_timeout",
                run.clients, run.view_changes
            )
        });
        let notes: String = errors.chain(view_changes).collect();
        writeln!(out, "{}\n{table}{notes}", self.title())
    }
}

impl Run {
    fn row(&self) -> Vec<String> {
        let ms = |ms: f64| format!("{ms:.2}");
        let Latency { p50, p90, p99, p999, max, .. } = self.latency_ms;
        let peak = self.replicas.iter().map(|process| process.peak_memory_bytes).max();
        let shares: Vec<String> =
            self.replicas.iter().map(|process| format!("{:.0}%", process.cpu_percent)).collect();
        vec![
            self.clients.to_string(),
            format!("{:.0}", self.throughput),
            ms(p50),
            ms(p90),
            ms(p99),
            ms(p999),
            ms(max),
            ms(self.longest_pause_ms),
            self.errors.values().sum::<u64>().to_string(),
            self.cpu_us_per_operation.map_or("-".to_owned(), |cpu| format!("{cpu:.0}")),
            self.event_loop_us_per_operation.map_or("-".to_owned(), |busy| format!("{busy:.0}")),
            format!("{:.0}", self.client_process.cpu_us_per_operation),
            self.sent_bytes_per_operation.map_or("-".to_owned(), |bytes| format!("{bytes:.0}")),
            shares.join(" "),
            peak.map_or("-".to_owned(), |bytes| Size(bytes).rounded().to_string()),
        ]
    }
}
