//! The programs that may notice a mutant: runs of the simulator, and tests.

use super::copy::{Executable, SourceCopy};
use crate::Result;
use crate::process::{CommandExt, supervised};
use clap::ValueEnum;
use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// A kind of trial. A mutant meets them in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Judge {
    /// Random runs and directed schedules
    Simulator,
    /// Only the unit tests of the mutant's own crate, without the ignored ones
    Crate,
    /// Unit and protocol tests
    Tests,
    /// Tests with real clusters
    Clusters,
    /// The comparison with etcd, and the Go tests
    Etcd,
}

/// One process that passes or fails.
pub struct Trial {
    pub judge: Judge,
    pub name: String,
    program: PathBuf,
    arguments: Vec<String>,
    directory: PathBuf,
}

/// A trial that passes without a mutant.
pub struct Surveyed {
    pub trial: Trial,
    pub duration: Duration,
    /// The numbers of the mutants that it reaches.
    pub reached: BTreeSet<usize>,
}

/// Ignored tests that are too long to run for each mutant, or need an idle machine.
const LEFT_OUT: [&str; 11] = [
    "tests::search::long::",
    "situations::",
    "tests::repair::scrub_repairs_damage_at_every_place",
    "tests::repair::start_loads_no_wrong_state",
    "membership::changes::",
    "membership::releases::",
    "faults::large_state::",
    "faults::torture::",
    "byzantine::hostile_party::",
    "byzantine::attacks::writes_stay_fast",
    "byzantine::tls_floods::writer_keeps_half",
];

/// A mutant may allocate without end.
const MEMORY_LIMIT: u64 = 8 << 30;

/// A simulated run takes about a third of a second. One that takes this long is in a loop.
const SIMULATION_CPU_SECONDS: u64 = 60;

/// How long a trial may take without a mutant.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(900);

/// Every fourth run is a directed schedule.
pub fn simulations(simulator: &Executable, seeds: Range<u64>) -> Vec<Trial> {
    let trial = |seed: u64| {
        let kind = if seed % 4 == 3 { "schedule" } else { "seed" };
        Trial {
            judge: Judge::Simulator,
            name: format!("{kind} {seed}"),
            program: simulator.path.clone(),
            arguments: vec![format!("--{kind}={seed}")],
            directory: simulator.package_directory.clone(),
        }
    };
    seeds.map(trial).collect()
}

/// One trial for each test of a test program.
pub fn tests(program: &Executable) -> Result<Vec<Trial>> {
    // This program has no tests to list: it is a service that the cluster tests start.
    if program.target == "bank_binary" {
        return Ok(Vec::new());
    }
    let list = Command::new(&program.path).arg("--list").read()?;
    let names = list
        .lines()
        .filter_map(|line| line.strip_suffix(": test"))
        .filter(|name| !LEFT_OUT.iter().any(|prefix| name.starts_with(prefix)));
    let trial = |name: &str| Trial {
        judge: if program.target == "cluster" { Judge::Clusters } else { Judge::Tests },
        name: format!("{} {name}", program.target),
        program: program.path.clone(),
        arguments: ["--include-ignored", "--exact", name].map(String::from).into(),
        directory: program.package_directory.clone(),
    };
    Ok(names.map(trial).collect())
}

/// One trial for each unit test that `cargo test` runs in a crate.
pub fn tests_of_crate(program: &Executable) -> Result<Vec<Trial>> {
    let mut trials = tests(program)?;
    for trial in &mut trials {
        trial.judge = Judge::Crate;
        trial.arguments.retain(|argument| argument != "--include-ignored");
    }
    Ok(trials)
}

/// The scripts that run etcd's clients against the gateway, as the suites `etcd` and `go` do.
pub fn etcd_scripts(copy: &SourceCopy) -> Vec<Trial> {
    let trial = |script: &str, arguments: &str| Trial {
        judge: Judge::Etcd,
        name: script.into(),
        program: copy.source().join(script),
        arguments: arguments.split(' ').map(String::from).collect(),
        directory: copy.source(),
    };
    vec![
        trial("tests/external/etcd/run.sh", "--without-import 1000 77"),
        trial("tests/go/run.sh", "--short"),
    ]
}

impl Trial {
    /// Whether the trial is a test of the crate in this directory of the repository.
    pub fn is_in(&self, directory: &str) -> bool {
        self.directory.ends_with(directory)
    }
}

/// Runs trials one after another. Several runners work at the same time.
pub struct Runner<'a> {
    pub copy: &'a SourceCopy,
    /// Gives each runner its own ports.
    pub number: usize,
}

impl Runner<'_> {
    /// Runs a trial without a mutant, unless an earlier measurement did so with the same copy.
    /// Returns its duration and what it reaches, or `None` if it fails.
    pub fn survey(&self, trial: &Trial) -> Result<Option<(Duration, BTreeSet<usize>)>> {
        let name = trial.name.replace(['/', ' '], "-");
        let reached_file = self.copy.survey().join(format!("{name}.reached"));
        let duration_file = self.copy.survey().join(format!("{name}.milliseconds"));
        if !duration_file.exists() {
            fs::create_dir_all(self.copy.survey())?;
            fs::write(&reached_file, "")?;
            let began = Instant::now();
            let mut command = self.command(trial, SURVEY_TIMEOUT);
            if !command.env("MUTANTS_REACHED", &reached_file).status()?.success() {
                return Ok(None);
            }
            fs::write(&duration_file, began.elapsed().as_millis().to_string())?;
        }
        let duration = Duration::from_millis(fs::read_to_string(duration_file)?.parse()?);
        Ok(Some((duration, read_numbers(&reached_file)?)))
    }

    /// Whether the trial fails with this mutant.
    pub fn catches(&self, surveyed: &Surveyed, mutant: usize) -> Result<bool> {
        let timeout = Duration::from_secs(30) + 4 * surveyed.duration;
        let passes = |mutant: Option<usize>| -> Result<bool> {
            let mut command = self.command(&surveyed.trial, timeout);
            command.envs(mutant.map(|number| ("MUTANT", number.to_string())));
            Ok(command.status()?.success())
        };
        if passes(Some(mutant))? {
            return Ok(false);
        }
        // Only the simulator is deterministic. A test may fail because the machine is busy, so it
        // must pass without the mutant now, and then fail with it again.
        Ok(surveyed.trial.judge == Judge::Simulator || (passes(None)? && !passes(Some(mutant))?))
    }

    fn command(&self, trial: &Trial, timeout: Duration) -> Command {
        let mut command = supervised("prlimit");
        command.words(&format!("--data={MEMORY_LIMIT} --core=0"));
        if trial.judge == Judge::Simulator {
            // Real clusters need a core as soon as they stop waiting, so simulations yield to them.
            // Then only their CPU time can be limited.
            command.words(&format!("--cpu={SIMULATION_CPU_SECONDS} nice -n 19"));
        } else {
            command.words(&format!("timeout --kill-after=5 {}", timeout.as_secs()));
        }
        command.arg(&trial.program).args(&trial.arguments).current_dir(&trial.directory);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command.env("CARGO_MANIFEST_DIR", &trial.directory);
        command.env("CARGO_TARGET_DIR", self.copy.target());
        command.env("QUORATE", self.copy.target().join("debug/quorate"));
        command.env("ETCD_CLIENTS", self.copy.directory.join("etcd-clients"));
        command.env("BASE_PORT", (24_100 + 50 * self.number).to_string());
        command
    }
}

fn read_numbers(file: &Path) -> Result<BTreeSet<usize>> {
    let text = fs::read_to_string(file)?;
    Ok(text.lines().map(str::parse).collect::<std::result::Result<_, _>>()?)
}
