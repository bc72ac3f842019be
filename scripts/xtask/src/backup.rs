//! Measures snapshots and restores of a large state, and the verification of a ledger.

use crate::Result;
use crate::cluster::Cluster;
use crate::process::{Binary, CommandExt, Server, scratch_directory, wait_until};
use clap::Args;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

/// Measure saving, verifying and restoring a snapshot, and verifying a ledger
#[derive(Args)]
pub struct Options {
    /// Keys in the snapshot
    #[arg(long, default_value = "1000000")]
    keys: u64,
    /// Size of a value
    #[arg(long, default_value = "1024")]
    value_bytes: u64,
    /// Duration of a measurement of throughput
    #[arg(long, default_value = "10")]
    seconds: u64,
    /// Measurements with and without a ledger
    #[arg(long, default_value = "3")]
    rounds: u32,
    /// Port of replica 0
    #[arg(long, default_value = "24300")]
    base_port: u16,
    #[command(flatten)]
    binary: Binary,
}

/// The client that saves. It is no writer, so it has its CPU budget to itself.
const READER: &str = "client-7";

/// Maximum keys of the clusters that measure the ledger.
const LEDGER_KEYS: u64 = 10_000;

/// Seconds after which a load stops, if nothing has stopped it before.
const MAX_LOAD_SECONDS: u64 = 1_800;

struct Experiment {
    binary: PathBuf,
    directory: PathBuf,
    base_port: u16,
    keys: u64,
    value_bytes: u64,
    seconds: u64,
}

/// What one command took.
struct Usage {
    time: Duration,
    peak_bytes: u64,
}

pub fn run(options: &Options) -> Result {
    let experiment = Experiment {
        base_port: options.base_port,
        keys: options.keys,
        value_bytes: options.value_bytes,
        seconds: options.seconds,
        binary: options.binary.or_build("quorate", "dist")?,
        directory: scratch_directory("backup")?,
    };
    experiment.snapshot()?;
    experiment.ledger(options.rounds)?;
    Ok(fs::remove_dir_all(experiment.directory)?)
}

impl Experiment {
    fn snapshot(&self) -> Result {
        let cluster = self.cluster()?;
        let file = cluster.directory.join("snapshot");
        let genesis = cluster.config_file("cluster");
        let replicas = cluster.start_all()?;
        self.bench(&cluster, self.keys, 1).arg("--fill").read()?;
        let load = self.start_load(&cluster, self.keys)?;
        let before = self.steady_throughput(&cluster)?;
        let data = cluster.statistic("data_bytes")?;
        let history = cluster.statistic("history_bytes")?;
        let mut save = cluster.quorate("snapshot save --config");
        save.arg(cluster.config_file(READER)).arg(&file);
        let (save, during) = throughput_during(&cluster, || self.measure(&mut save))?;
        drop((load, replicas));

        println!(
            "State: {} keys, {} MiB of data and {} MiB of history. Snapshot: {} MiB.\n",
            self.keys,
            data >> 20,
            history >> 20,
            file.metadata()?.len() >> 20
        );
        println!("| command | time | peak memory | memory / state |\n| --- | --- | --- | --- |");
        let print = |name: &str, Usage { time, peak_bytes }| {
            let ratio = peak_bytes as f64 / (data + history) as f64;
            println!("| `{name}` | {time:.1?} | {} MiB | {ratio:.2} |", peak_bytes >> 20);
        };
        print("snapshot save", save);
        let mut verify = cluster.quorate("snapshot verify --config");
        print("snapshot verify", self.measure(verify.arg(cluster.config_file(READER)).arg(&file))?);
        let mut restore = cluster.quorate("snapshot restore --dir");
        restore.arg(cluster.directory.join("restored")).arg("--cluster").arg(&genesis);
        print("snapshot restore", self.measure(restore.arg(&file))?);
        println!(
            "\nWrites/s: {before:.0} before the save, {during:.0} during it; ratio {:.2}.\n",
            during / before
        );
        Ok(fs::remove_dir_all(cluster.directory)?)
    }

    fn ledger(&self, rounds: u32) -> Result {
        println!("| round | writes/s | verified/s | verified / written |");
        println!("| --- | --- | --- | --- |");
        for round in 1..=rounds {
            let (written, cluster, replicas) = self.write()?;
            let verified = self.verify_ledger(&cluster, replicas)?;
            fs::remove_dir_all(cluster.directory)?;
            println!("| {round} | {written:.0} | {verified:.0} | {:.2} |", verified / written);
        }
        Ok(())
    }

    /// Measures the throughput of a new cluster, and leaves it running without load.
    fn write(&self) -> Result<(f64, Cluster, Vec<Server>)> {
        let cluster = self.cluster()?;
        let replicas = cluster.start_all()?;
        let _load = self.start_load(&cluster, self.keys.min(LEDGER_KEYS))?;
        Ok((self.steady_throughput(&cluster)?, cluster, replicas))
    }

    /// Fetches the whole ledger, and stops the replicas. Returns the verified writes per second.
    fn verify_ledger(&self, cluster: &Cluster, replicas: Vec<Server>) -> Result<f64> {
        let ledger = cluster.directory.join("ledger");
        let mut follow = cluster.quorate("ledger follow --once --config");
        follow.arg(cluster.config_file(READER)).arg(&ledger).read()?;
        let writes = cluster.statistic("revision")?;
        drop(replicas);
        let mut verify = cluster.quorate("ledger verify --require-from 1 --config");
        let usage = self.measure(verify.arg(cluster.config_file(READER)).arg(&ledger))?;
        Ok(writes as f64 / usage.time.as_secs_f64())
    }

    fn cluster(&self) -> Result<Cluster> {
        Cluster::init(&self.binary, self.directory.join("cluster"), self.base_port)
    }

    fn bench(&self, cluster: &Cluster, keys: u64, seconds: u64) -> Command {
        let mut bench = cluster.quorate("bench --clients 4 --in-flight 32 --warm-up 1s --dir");
        bench.arg(&cluster.directory).words(&format!("--keys {keys} --duration {seconds}s"));
        bench.words(&format!("--value-bytes {}", self.value_bytes));
        bench
    }

    /// Starts writers, and waits for their first write.
    fn start_load(&self, cluster: &Cluster, keys: u64) -> Result<Server> {
        let idle = cluster.statistic("revision")?;
        let mut bench = self.bench(cluster, keys, MAX_LOAD_SECONDS);
        let load = Server::start(&mut bench, &self.directory.join("load.log"))?;
        wait_until("the load has started", || {
            cluster.statistic("revision").is_ok_and(|revision| revision > idle)
        })?;
        Ok(load)
    }

    /// Writes per second, after a warm-up.
    fn steady_throughput(&self, cluster: &Cluster) -> Result<f64> {
        let duration = Duration::from_secs(self.seconds);
        std::thread::sleep(duration / 4);
        let wait = || {
            std::thread::sleep(duration);
            Ok(())
        };
        Ok(throughput_during(cluster, wait)?.1)
    }

    /// Runs a command. Its peak memory is sampled, and may miss the last 20 ms.
    fn measure(&self, command: &mut Command) -> Result<Usage> {
        let log = self.directory.join("command.log");
        let start = Instant::now();
        let mut process = Server::start(command, &log)?;
        let mut peak_bytes = 0;
        wait_until("the command has finished", || {
            peak_bytes = process.peak_memory().unwrap_or(peak_bytes);
            !matches!(process.exit_status(), Ok(None))
        })?;
        if !process.exit_status()?.is_some_and(|status| status.success()) {
            return Err(format!("{command:?} failed: {}", fs::read_to_string(log)?).into());
        }
        Ok(Usage { time: start.elapsed(), peak_bytes })
    }
}

/// Returns the result of `work`, and the writes per second meanwhile. Each put is one revision.
fn throughput_during<T>(cluster: &Cluster, work: impl FnOnce() -> Result<T>) -> Result<(T, f64)> {
    let first = cluster.statistic("revision")?;
    let start = Instant::now();
    let done = work()?;
    let writes = cluster.statistic("revision")?.saturating_sub(first);
    Ok((done, writes as f64 / start.elapsed().as_secs_f64()))
}
