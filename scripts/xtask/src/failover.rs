//! Measures what a change of the primary, a faulty primary and an overload cost the clients.

use crate::Result;
use crate::cluster::{Cluster, REPLICAS};
use crate::process::{Binary, CommandExt, Server, scratch_directory, wait_until};
use clap::Args;
use std::fs;
use std::time::Duration;

/// Measure hand-overs, crashes of the primary, faulty primaries and overload
#[derive(Args)]
pub struct Options {
    /// Measurements of each event; the table has their medians
    #[arg(long, default_value = "3")]
    rounds: u64,
    /// Measure only the events whose names contain this text
    #[arg(long)]
    only: Option<String>,
    /// Port of replica 0
    #[arg(long, default_value = "24100")]
    base_port: u16,
    #[command(flatten)]
    binary: Binary,
}

/// What happens to a cluster under load.
#[derive(Clone, Copy)]
enum Fault {
    None,
    SuccessorIsDown,
    StopPrimary,
    KillPrimary,
    Byzantine(&'static str),
}

const LOAD: &str = "--duration 5s";

/// Longer than four terms of four seconds, the shortest with the default timeout.
const ROUND_OF_TERMS: &str = "--duration 17s";

/// Name, `term`, fault and options of `quorate bench`.
const EVENTS: [(&str, &str, Fault, &str); 10] = [
    ("nothing", "1h", Fault::None, LOAD),
    ("end of a term", "4s", Fault::None, LOAD),
    ("end of a term, the next primary is down", "4s", Fault::SuccessorIsDown, LOAD),
    ("SIGTERM to the primary", "1h", Fault::StopPrimary, LOAD),
    ("SIGKILL to the primary", "1h", Fault::KillPrimary, LOAD),
    ("a round of terms", "4s", Fault::None, ROUND_OF_TERMS),
    ("a round with `slow-primary`", "4s", Fault::Byzantine("slow-primary"), ROUND_OF_TERMS),
    ("a round with `censor`", "4s", Fault::Byzantine("censor"), ROUND_OF_TERMS),
    (
        "peak load of 16 KiB values",
        "1m",
        Fault::None,
        "--duration 10s --value-bytes 16384 --in-flight 16",
    ),
    (
        "32 times the peak load",
        "1m",
        Fault::None,
        "--duration 10s --value-bytes 16384 --in-flight 512",
    ),
];

pub fn run(options: &Options) -> Result {
    let Options { rounds, base_port, .. } = *options;
    let only = options.only.as_deref().unwrap_or_default();
    let binary = options.binary.or_build("quorate", "dist")?;
    println!("| event | writes/s | longest pause, ms | view changes |\n| --- | --- | --- | --- |");
    for (name, term, fault, load) in EVENTS.into_iter().filter(|event| event.0.contains(only)) {
        let mut reports = Vec::new();
        for _ in 0..rounds.max(1) {
            let directory = scratch_directory("failover")?;
            let cluster = Cluster::init(&binary, directory.join("cluster"), base_port)?;
            reports.push(measure(&cluster, term, fault, load)?);
            fs::remove_dir_all(directory)?;
        }
        let median = |field: &str| {
            let mut values: Vec<f64> =
                reports.iter().filter_map(|report| report["runs"][0][field].as_f64()).collect();
            values.sort_by(f64::total_cmp);
            values.get(values.len() / 2).copied().ok_or(format!("quorate bench reports no {field}"))
        };
        let rate = median("throughput")?;
        let pause = median("longest_pause_ms")?;
        println!("| {name} | {rate:.0} | {pause:.0} | {} |", median("view_changes")?);
    }
    Ok(())
}

/// Returns the report of `quorate bench`.
fn measure(cluster: &Cluster, term: &str, fault: Fault, load: &str) -> Result<serde_json::Value> {
    let mut replicas = Vec::new();
    for id in 0..REPLICAS {
        let file = cluster.config_file(&format!("replica-{id}"));
        let settings = format!("[settings]\nterm = \"{term}\"");
        fs::write(&file, fs::read_to_string(&file)?.replace("[settings]", &settings))?;
        replicas.push(match fault {
            Fault::Byzantine(behaviour) if id == 1 => Server::start(
                cluster
                    .quorate("byzantine-node --behaviour")
                    .arg(behaviour)
                    .arg("--config")
                    .arg(file),
                &cluster.directory.join("byzantine.log"),
            )?,
            _ => cluster.start(id, "")?,
        });
    }
    wait_until("all replicas are ready", || (0..REPLICAS).all(|id| cluster.is_ready(id)))?;
    if matches!(fault, Fault::SuccessorIsDown) {
        replicas.remove(1);
    }
    std::thread::scope(|scope| {
        let bench = scope.spawn(|| {
            let mut bench = cluster.quorate("bench --clients 8 --warm-up 1s -o json --dir");
            bench.arg(&cluster.directory).words(load).read().map_err(|error| error.to_string())
        });
        std::thread::sleep(Duration::from_secs(2));
        match fault {
            Fault::StopPrimary => replicas.remove(0).stop()?,
            Fault::KillPrimary => drop(replicas.remove(0)),
            Fault::None | Fault::SuccessorIsDown | Fault::Byzantine(_) => {}
        }
        let report = bench.join().expect("the benchmark thread does not panic")?;
        Ok(serde_json::from_str(&report)?)
    })
}
