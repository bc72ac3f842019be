//! Tests that run for minutes to days.

use crate::Result;
use crate::process::{Binary, CommandExt, cargo, is_installed, supervised, target_directory};
use clap::Args;
use std::path::Path;
use std::process::Stdio;
use std::time::{SystemTime, UNIX_EPOCH};

/// Simulate new seeds until Ctrl-C, and list those that fail
#[derive(Args)]
pub struct Soak {
    /// The first seed; by default derived from the clock
    #[arg(long)]
    first_seed: Option<u64>,
    /// Random runs per round, followed by as many directed schedules
    #[arg(long, default_value = "5000")]
    runs: u64,
    /// Stop after this many rounds
    #[arg(long)]
    rounds: Option<u64>,
    #[command(flatten)]
    binary: Binary,
}

/// Kill real replicas under load, and check that no acknowledged write is lost
#[derive(Args)]
pub struct Torture {
    /// Number of kills
    #[arg(long, default_value = "1000")]
    rounds: u64,
    /// Seed of the random choices
    #[arg(long)]
    seed: Option<u64>,
}

/// Fuzz decoders, frames, configuration files, the log, ledgers, replicas and the gateway
#[derive(Args)]
pub struct Fuzz {
    /// Duration per target
    #[arg(long, default_value = "1200")]
    seconds: u64,
    /// Targets in tests/search/fuzz
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "decode,frames,config,log,ledger,live,http2,hpack,json"
    )]
    targets: Vec<String>,
}

/// Schedules in one directed search.
const SEARCH_LENGTH: u64 = 500;

/// Alternates random runs and directed schedules, because each finds bugs that the other misses.
pub fn soak(options: &Soak) -> Result {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let first = options.first_seed.unwrap_or(now * 1000);
    let runs = options.runs;
    let rounds = options.rounds.unwrap_or(u64::MAX);
    let binary = options.binary.or_build("quorate-sim", "release")?;
    let mut failures = Vec::new();
    for round in 0..rounds {
        let start = first + round * runs;
        let end = start + runs;
        let searches_end = start + runs.div_ceil(SEARCH_LENGTH);
        let searches =
            format!("--seeds {start}..{searches_end} --search {}", runs.min(SEARCH_LENGTH));
        failures.extend(simulate(&binary, &format!("--seeds {start}..{end}"))?);
        failures.extend(simulate(&binary, &searches)?);

        // Each round repeats the whole list, because Ctrl-C may end the next one.
        println!("{} failures in the seeds {first}..{end}", failures.len());
        failures.iter().for_each(|failure| println!("{failure}"));
    }
    if failures.is_empty() { Ok(()) } else { Err("the runs above have failed".into()) }
}

/// Returns a line for each failure.
fn simulate(binary: &Path, arguments: &str) -> Result<Vec<String>> {
    let mut simulator = supervised(binary);
    let output =
        simulator.words(arguments).arg("--keep-going").stderr(Stdio::inherit()).output()?;
    let report = String::from_utf8_lossy(&output.stdout);
    print!("{report}");
    let failed = report.lines().filter(|line| line.starts_with("FAILED "));
    let mut failures = Vec::from_iter(failed.map(String::from));

    // Coverage is missing, or the simulator itself has crashed.
    if failures.is_empty() && !output.status.success() {
        failures.push(format!("FAILED quorate-sim {arguments}: {}", output.status));
    }
    Ok(failures)
}

pub fn torture(options: &Torture) -> Result {
    let seed = options.seed.map(|seed| ("QUORATE_SEED", seed.to_string()));
    let name = "no_acknowledged_write_is_lost_under_random_kills";
    let test = format!("test --release --package quorate --test cluster -- --ignored {name}");
    // A filter that matches no test succeeds.
    if !cargo(&test).arg("--list").read()?.contains(name) {
        return Err(format!("there is no test {name}; correct its name in {}", file!()).into());
    }
    cargo(&test)
        .arg("--nocapture")
        .env("QUORATE_ROUNDS", options.rounds.to_string())
        .envs(seed)
        .run()
}

/// Starts from the committed corpus, and keeps new inputs in `target/fuzz`.
pub fn fuzz(options: &Fuzz) -> Result {
    let seconds = options.seconds;
    if !is_installed("cargo-fuzz") {
        return Err("cargo-fuzz is missing; run `cargo install --locked cargo-fuzz`".into());
    }
    let directory = target_directory()?.join("fuzz");
    for target in &options.targets {
        let corpus = directory.join("corpus").join(target);
        std::fs::create_dir_all(&corpus)?;
        cargo(&format!("fuzz run --fuzz-dir tests/search/fuzz --sanitizer none {target}"))
            .arg(corpus)
            .arg(format!("tests/search/fuzz/corpus/{target}"))
            .words(&format!("-- -max_total_time={seconds} -max_len=16384 -print_final_stats=1"))
            // The fuzzer's instrumentation needs unstable compiler flags.
            .env("RUSTC_BOOTSTRAP", "1")
            .env("CARGO_TARGET_DIR", &directory)
            .run()?;
    }
    Ok(())
}
