//! Measures how long a replica with a large state takes to return while clients write: after a
//! crash, after the loss of its disk, and after it has missed many requests.

use crate::Result;
use crate::cluster::Cluster;
use crate::process::{Binary, CommandExt, Server, scratch_directory, wait_until};
use clap::Args;
use std::fmt;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

/// Measure restart, disk replacement and catch-up of a replica with a large state
#[derive(Args)]
pub struct Options {
    /// Keys in the state
    #[arg(long, default_value = "1000000")]
    keys: u64,
    /// Size of a value
    #[arg(long, default_value = "100")]
    value_bytes: u64,
    /// Size of the history, which is filled first
    #[arg(long, default_value = "536870912")]
    history_bytes: u64,
    /// Requests that the replica misses
    #[arg(long, default_value = "100000")]
    missed: u64,
    /// Duration of a measurement
    #[arg(long, default_value = "10")]
    seconds: u64,
    /// Port of replica 0
    #[arg(long, default_value = "24100")]
    base_port: u16,
    #[command(flatten)]
    binary: Binary,
}

/// The replica that fails: a backup.
const VICTIM: u16 = 3;

/// A replica has caught up if it is less than one default checkpoint interval behind.
const MAX_LAG: u64 = 128;

struct Experiment {
    cluster: Cluster,
    keys: u64,
    value_bytes: u64,
    seconds: u64,
}

/// The result of one or more runs of `quorate bench`.
#[derive(Default)]
struct Load {
    seconds: u64,
    operations: u64,
    longest_pause_ms: f64,
}

impl Load {
    fn add(&mut self, other: Load) {
        self.seconds += other.seconds;
        self.operations += other.operations;
        self.longest_pause_ms = self.longest_pause_ms.max(other.longest_pause_ms);
    }
}

impl fmt::Display for Load {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rate = self.operations / self.seconds.max(1);
        write!(formatter, "{rate} requests/s, longest pause {:.0} ms", self.longest_pause_ms)
    }
}

pub fn run(options: &Options) -> Result {
    let Options { history_bytes, missed, .. } = *options;
    let binary = options.binary.or_build("quorate", "dist")?;
    let directory = scratch_directory("recovery")?;
    let arguments = format!("--clients 8 --set history_bytes={history_bytes}");
    let experiment = Experiment {
        cluster: Cluster::init_with(
            &binary,
            directory.join("cluster"),
            options.base_port,
            &arguments,
        )?,
        keys: options.keys,
        value_bytes: options.value_bytes,
        seconds: options.seconds,
    };
    let mut others = experiment.cluster.start_all()?;
    let victim = others.remove(VICTIM.into());

    println!("| event | result |\n| --- | --- |");
    experiment.fill()?;
    experiment.under_load("`snapshot save`", || experiment.save_snapshot())?;
    experiment.report_resources(&victim)?;
    drop(victim);
    drop(experiment.under_load("killed replica serves again", || experiment.restart(""))?);
    fs::remove_dir_all(experiment.victim_directory())?;
    let recover = || experiment.restart("--recover");
    experiment.under_load("replica with an empty disk votes again", recover)?.stop()?;
    experiment.miss(missed)?;
    let event = format!("replica that missed {missed} requests has caught up");
    drop(experiment.under_load(&event, || experiment.restart(""))?);

    drop(others);
    Ok(fs::remove_dir_all(directory)?)
}

impl Experiment {
    /// Writes all keys, and overwrites them until the history is full.
    fn fill(&self) -> Result {
        let cluster = &self.cluster;
        let statistic = |name| cluster.statistic(name);
        self.bench(1, "--fill")?;
        // Only a full history drops its first revision.
        while statistic("first_revision")? == 0 {
            self.bench(2, "")?;
        }
        let load = self.bench(self.seconds, "")?;
        wait_until("the backup has executed all requests", || {
            cluster.metric(VICTIM, "executed_seq") == cluster.metric(0, "executed_seq")
        })?;
        let data = statistic("data_bytes")? >> 20;
        let history = statistic("history_bytes")? >> 20;
        println!("| data; history | {data} MiB; {history} MiB |");
        println!("| load with a full history | {load} |");
        Ok(())
    }

    fn report_resources(&self, victim: &Server) -> Result {
        let peak =
            victim.peak_memory().ok_or("the replica has exited; see target/xtask for logs")?;
        println!("| peak memory of a replica | {} MiB |", peak >> 20);
        let disk = Command::new("du").arg("-sm").arg(self.victim_directory()).read()?;
        println!("| disk of a replica | {} MiB |", disk.split('\t').next().unwrap_or_default());
        Ok(())
    }

    fn victim_directory(&self) -> PathBuf {
        self.cluster.directory.join(format!("data/replica-{VICTIM}"))
    }

    fn save_snapshot(&self) -> Result {
        let file = self.cluster.directory.join("snapshot");
        let mut save = self.cluster.quorate("snapshot save --config");
        save.arg(self.cluster.config_file("client-7")).arg(&file).read()?;
        Ok(fs::remove_file(file)?)
    }

    /// Starts the victim, and waits until it has caught up.
    fn restart(&self, arguments: &str) -> Result<Server> {
        let cluster = &self.cluster;
        let victim = cluster.start(VICTIM, arguments)?;
        wait_until("the replica has caught up", || {
            cluster.is_ready(VICTIM)
                && cluster.metric(VICTIM, "execution_lag").is_some_and(|lag| lag < MAX_LAG)
        })?;
        Ok(victim)
    }

    fn miss(&self, requests: u64) -> Result {
        let mut missed = 0;
        while missed < requests {
            missed += self.bench(self.seconds, "")?.operations;
        }
        Ok(())
    }

    /// Runs an action while the clients write, and reports how long it took and what they noticed.
    fn under_load<T>(&self, event: &str, action: impl FnOnce() -> Result<T>) -> Result<T> {
        let is_done = AtomicBool::new(false);
        let write = || {
            let mut total = Load::default();
            while total.seconds == 0 || !is_done.load(Ordering::Relaxed) {
                total.add(self.bench(self.seconds, "").map_err(|error| error.to_string())?);
            }
            Ok::<Load, String>(total)
        };
        std::thread::scope(|scope| {
            let writers = scope.spawn(write);
            let start = Instant::now();
            let result = action();
            let time = start.elapsed();
            is_done.store(true, Ordering::Relaxed);
            let load = writers.join().expect("the benchmark thread does not panic")?;
            let result = result?;
            println!("| {event} | {time:.1?}; meanwhile {load} |");
            Ok(result)
        })
    }

    fn bench(&self, seconds: u64, arguments: &str) -> Result<Load> {
        let Self { cluster, keys, value_bytes, .. } = self;
        let report = cluster
            .quorate("bench --clients 4 --in-flight 32 --warm-up 1s -o json --dir")
            .arg(&cluster.directory)
            .words(&format!("--keys {keys} --value-bytes {value_bytes} --duration {seconds}s"))
            .words(arguments)
            .read()?;
        let report: serde_json::Value = serde_json::from_str(&report)?;
        let field = |name: &str| {
            report["runs"][0][name].as_f64().ok_or(format!("quorate bench did not report {name}"))
        };
        Ok(Load {
            seconds,
            operations: field("operations")? as u64,
            longest_pause_ms: field("longest_pause_ms")?,
        })
    }
}
