//! Tests that run for minutes to days.

use crate::options::{Flag, Options};
use crate::process::{
    BINARY, CommandExt, build_binary, cargo, is_installed, supervised, target_directory,
};
use crate::{Result, Task};
use std::time::{SystemTime, UNIX_EPOCH};

pub const SOAK: Task = Task {
    name: "soak",
    about: "Simulate new seeds until Ctrl-C or a failure",
    flags: &[
        Flag("first-seed", "", "the first seed; by default derived from the clock"),
        Flag("runs", "5000", "random runs per round, followed by as many directed schedules"),
        Flag("rounds", "", "stop after this many rounds"),
        BINARY,
    ],
    run: soak,
};

pub const TORTURE: Task = Task {
    name: "torture",
    about: "Kill real replicas under load, and check that no acknowledged write is lost",
    flags: &[
        Flag("rounds", "1000", "number of kills"),
        Flag("seed", "", "seed of the random choices"),
    ],
    run: torture,
};

pub const FUZZ: Task = Task {
    name: "fuzz",
    about: "Fuzz decoders, frames, configuration files, the log, ledgers and running replicas",
    flags: &[
        Flag("seconds", "1800", "duration per target"),
        Flag("targets", "decode,frames,config,log,ledger,live", "targets in tests/search/fuzz"),
    ],
    run: fuzz,
};

/// Schedules in one directed search.
const SEARCH_LENGTH: u64 = 500;

/// Alternates random runs and directed schedules, because each finds bugs that the other misses.
fn soak(options: &Options) -> Result {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let first = options.optional("first-seed")?.unwrap_or(now * 1000);
    let runs: u64 = options.get("runs")?;
    let rounds = options.optional("rounds")?.unwrap_or(u64::MAX);
    let binary = build_binary(options, "quorate-sim", "release")?;
    let simulate = |words: String| supervised(&binary).words(&words).run();
    for round in 0..rounds {
        let start = first + round * runs;
        let (end, searches_end) = (start + runs, start + runs.div_ceil(SEARCH_LENGTH));
        simulate(format!("--seeds {start}..{end}"))?;
        simulate(format!("--seeds {start}..{searches_end} --search {}", runs.min(SEARCH_LENGTH)))?;
        println!("no violation in the seeds {first}..{end}");
    }
    Ok(())
}

fn torture(options: &Options) -> Result {
    let seed = options.optional::<u64>("seed")?.map(|seed| ("QUORATE_SEED", seed.to_string()));
    let name = "no_acknowledged_write_is_lost_under_random_kills";
    let test = format!("test --release --package quorate --test cluster -- {name}");
    // A filter that matches no test succeeds.
    if !cargo(&test).arg("--list").read()?.contains(name) {
        return Err(format!("there is no test {name}; correct its name in {}", file!()).into());
    }
    cargo(&test)
        .arg("--nocapture")
        .env("QUORATE_ROUNDS", options.get::<u64>("rounds")?.to_string())
        .envs(seed)
        .run()
}

/// Starts from the committed corpus, and keeps new inputs in `target/fuzz`.
fn fuzz(options: &Options) -> Result {
    let seconds: u64 = options.get("seconds")?;
    if !is_installed("cargo-fuzz") {
        return Err("cargo-fuzz is missing; run `cargo install --locked cargo-fuzz`".into());
    }
    let directory = target_directory()?.join("fuzz");
    for target in options.list::<String>("targets")? {
        let corpus = directory.join("corpus").join(&target);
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
