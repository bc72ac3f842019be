//! `quorate-sim`: tests simulated clusters and reports the first seed that breaks an
//! invariant.

#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "only the runs must be deterministic"
)]

/// Prints a line to standard output. Unlike `println!`, it survives `quorate-sim --trace | head`.
macro_rules! say {
    ($($message:tt)*) => { drop(writeln!(std::io::stdout(), $($message)*)) };
}

macro_rules! note {
    ($($message:tt)*) => { drop(writeln!(std::io::stderr(), $($message)*)) };
}

mod diagram;
mod expected;
mod runs;
mod show;

use clap::builder::{PossibleValue, PossibleValuesParser};
use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, ValueEnum};
use quorate_byzantine::behaviours;
use quorate_sim::recording::Keep;
use quorate_sim::shrink::{Failing, Shrunk, shrink};
use quorate_sim::{Control, Invariant, Options, Plan, Report};
use runs::{Failure, How, Sum, Sweep};
use std::io::Write;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const CANNOT_WRITE: u8 = 7;
const SAFETY: u8 = 10;
const PROGRESS: u8 = 11;
const PANIC: u8 = 12;
const MISSING_COVERAGE: u8 = 13;

/// Test simulated clusters with random faults, reproducible by seed
///
/// Without --keep-going, it stops at the lowest seed that breaks an invariant.
#[derive(Parser)]
#[command(name = "quorate-sim", version)]
#[command(after_help = "Examples:
  quorate-sim --seeds 0..10000                      run 10,000 simulations on all cores
  quorate-sim --seed 42 --trace                     print every event of one simulation
  quorate-sim --seed 42 --html run.html             draw it as a space-time diagram
  quorate-sim --seed 42 --shrink                    find a smaller run with the same failure
  quorate-sim --search 10000 --seeds 0..8           search for schedules that reach new states
  quorate-sim --search 2000 --seeds 0..2 --hostile-party    search for stalls
  quorate-sim --schedule 42.7.1093 --trace          rerun a schedule that a search found
  quorate-sim --behaviour two-faced --replicas 7    two colluding byzantine replicas of seven
  quorate-sim --control lying-disks --seeds 0..50   check that a broken assumption is detected
  quorate-sim --seeds 0..1000 -o json | jq .coverage

Exit codes: 0 all invariants held, 2 usage, 7 cannot write the file, 10 safety violated,
11 no progress, 12 panic, 13 expected coverage is missing after 300 seeds or more")]
struct Simulate {
    /// Run one seed
    #[arg(long, value_name = "N", group = "single", conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run the seeds from A to B - 1
    #[arg(long, value_name = "A..B", value_parser = parse_seeds, default_value = "0..1000")]
    seeds: Range<u64>,
    /// Go on after a failure, and list all runs that have failed
    #[arg(long, conflicts_with = "single")]
    keep_going: bool,
    /// Spend this many runs per seed searching for short schedules that reach new states or,
    /// with --hostile-party, for the longest wait of a client
    #[arg(long, value_name = "RUNS", conflicts_with_all = ["seed", "behaviour"])]
    search: Option<u64>,
    /// Run one schedule, by the name that a search printed
    #[arg(long, value_name = "NAME", value_parser = parse_schedule, group = "single")]
    schedule: Option<Schedule>,
    /// Make the schedule restart replicas while their votes are open
    #[arg(long, requires = "schedule")]
    restarts: bool,
    /// Number of replicas [default: chosen by the seed]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(4..=16))]
    replicas: Option<u16>,
    /// Behaviour of the byzantine replicas [default: chosen by the seed]
    #[arg(long, value_name = "NAME", value_parser = behaviour_names())]
    behaviour: Option<String>,
    /// Violate an assumption of the protocol, to check that the simulator detects it
    #[arg(long, value_enum, value_name = "ASSUMPTION")]
    control: Option<ViolatedAssumption>,
    /// Instead of faults: default settings, links of this many Mbit/s, and one put of 1 MB
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=100_000))]
    #[arg(conflicts_with_all = ["search", "schedule", "behaviour", "control"])]
    link_mbits: Option<u64>,
    /// Instead of faults: default settings, and f parties that attack with replica, clock and client
    #[arg(long, conflicts_with_all = ["control", "link_mbits"])]
    hostile_party: bool,
    /// Give those parties grown timeouts and outages, and enforce the worst case of waits
    #[arg(long, requires = "hostile_party", conflicts_with = "large_cluster")]
    worst_case: bool,
    /// Instead of faults: default settings, and three terms of 10 or 16 replicas on slow links
    #[arg(long, conflicts_with_all = ["search", "schedule", "control", "bad_release"])]
    large_cluster: bool,
    /// Upgrade some replicas to a release that executes an operation differently
    #[arg(long, conflicts_with_all = ["search", "schedule", "control", "link_mbits", "hostile_party"])]
    bad_release: bool,
    /// Instead of random faults: several views in a row that end halfway, with restarts
    #[arg(long, conflicts_with_all = ["search", "schedule", "control", "link_mbits"])]
    #[arg(conflicts_with_all = ["hostile_party", "large_cluster", "bad_release"])]
    halfway: bool,
    /// Print every event of the run
    #[arg(long, requires = "single")]
    trace: bool,
    /// Draw the run as a space-time diagram, in one self-contained HTML file
    #[arg(long, value_name = "FILE", requires = "single")]
    html: Option<PathBuf>,
    /// Write the votes, logs and restarts as JSON lines, for tests/search/proof
    #[arg(long, value_name = "FILE", requires = "single")]
    proof_trace: Option<PathBuf>,
    /// Search for a smaller run with the same failure
    #[arg(long)]
    shrink: bool,
    /// Number of concurrent simulations [default: number of cores]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=256))]
    jobs: Option<u16>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Output {
    Table,
    Json,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ViolatedAssumption {
    /// More than f replicas equivocate
    Equivocators,
    /// All disks acknowledge syncs without performing them
    LyingDisks,
}

/// The seed of a schedule, and the seeds of its changes.
#[derive(Clone)]
struct Schedule(Vec<u64>);

fn parse_schedule(text: &str) -> Result<Schedule, String> {
    let number = |part: &str| part.parse().map_err(|_| format!("{part:?} is not a number"));
    text.split('.').map(number).collect::<Result<_, _>>().map(Schedule)
}

fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let (from, to) = text.split_once("..").ok_or("expected a range of seeds, e.g. 0..1000")?;
    let number = |part: &str| part.parse::<u64>().map_err(|_| format!("{part:?} is not a number"));
    let range = number(from)?..number(to)?;
    if range.is_empty() { Err("the range contains no seed".to_string()) } else { Ok(range) }
}

fn behaviour_names() -> PossibleValuesParser {
    behaviours().iter().map(|kind| PossibleValue::new(kind.name).help(kind.about)).into()
}

fn main() -> ExitCode {
    let simulate = Simulate::parse();
    if simulate.search.is_some() && simulate.replicas.is_some() && !simulate.hostile_party {
        let problem = "a search for forks always has four replicas: remove --replicas, or add \
                       --hostile-party to search for stalls";
        <Simulate as CommandFactory>::command().error(ErrorKind::ArgumentConflict, problem).exit();
    }
    simulate.run()
}

impl Simulate {
    fn run(&self) -> ExitCode {
        runs::capture_panics();
        let sum = self.run_simulations();
        let shrunk =
            sum.failure.as_ref().filter(|_| self.shrink).and_then(|failure| self.shrink(failure));
        let is_random = self.options(0).is_left_to_the_seed() && self.search.is_none();
        // The expected coverage is that of the usual mix of cluster sizes.
        let is_usual = is_random && self.replicas.is_none();
        let missing = if is_usual { expected::missing(&sum.coverage, sum.runs) } else { vec![] };
        self.print(&sum, shrunk.as_ref(), &missing);
        if let Some(path) = &self.html
            && let Err(error) = self.draw(&sum, path)
        {
            let path = path.display();
            note!("quorate-sim: cannot write {path} ({error}): choose another file with --html");
            return ExitCode::from(CANNOT_WRITE);
        }
        if let Some(path) = &self.proof_trace
            && let Err(error) = std::fs::write(path, sum.proof_trace.join("\n"))
        {
            note!("quorate-sim: cannot write {} ({error}): choose another file", path.display());
            return ExitCode::from(CANNOT_WRITE);
        }
        ExitCode::from(exit_code(&sum, &missing))
    }

    /// Repeats the run with a recording, and writes its diagram.
    fn draw(&self, sum: &Sum, path: &Path) -> std::io::Result<()> {
        let Some(options) = self.single_run() else { return Ok(()) };
        let keep = match sum.failure.as_ref().map(|failure| &failure.how) {
            None => Keep::Beginning,
            Some(How::Violation(_)) => Keep::End,
            Some(How::Panic(_)) => {
                note!("{} was not written: a run that panics has no diagram", path.display());
                return Ok(());
            }
        };
        let title = self.command(&options).replace(" --trace", "");
        let report = quorate_sim::run(&Options { trace: false, record: Some(keep), ..options });
        let Some(recording) = &report.recording else { return Ok(()) };
        let page = quorate_diagram::page(&diagram::trace(title, &report, recording));
        std::fs::write(path, page)?;
        note!("wrote the diagram to {}: open it in a browser", path.display());
        Ok(())
    }

    /// The run that `--seed` or `--schedule` selects.
    fn single_run(&self) -> Option<Options> {
        let scheduled = self.schedule.as_ref().and_then(|Schedule(seeds)| seeds.split_first()).map(
            |(seed, changes)| Options {
                directed: true,
                changes: changes.to_vec(),
                ..self.options(*seed)
            },
        );
        scheduled.or_else(|| self.seed.map(|seed| self.options(seed)))
    }

    fn run_simulations(&self) -> Sum {
        match (self.single_run(), self.search) {
            (Some(options), _) if self.trace => self.trace(&options),
            (Some(options), _) => runs::run_all(0..1, Sweep::SINGLE, |_| options.clone()),
            (None, Some(count)) => {
                runs::search_all(self.seeds.clone(), self.sweep(), count, &self.options(0))
            }
            (None, None) => {
                runs::run_all(self.seeds.clone(), self.sweep(), |seed| self.options(seed))
            }
        }
    }

    fn sweep(&self) -> Sweep {
        let cores = || std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        Sweep { jobs: self.jobs.map_or_else(cores, usize::from), keeps_going: self.keep_going }
    }

    fn options(&self, seed: u64) -> Options {
        Options {
            seed,
            replicas: self.replicas,
            behaviour: self.behaviour.clone(),
            trace: self.trace,
            link_mbits: self.link_mbits,
            hostile_party: self.hostile_party,
            worst_case: self.worst_case,
            large_cluster: self.large_cluster,
            bad_release: self.bad_release,
            halfway: self.halfway,
            proof_trace: self.proof_trace.is_some(),
            restarts: self.restarts,
            control: self.control.map(|assumption| match assumption {
                ViolatedAssumption::Equivocators => Control::Equivocators,
                ViolatedAssumption::LyingDisks => Control::LyingDisks,
            }),
            ..Options::default()
        }
    }

    /// Runs one simulation and prints its events; with JSON output, to standard error.
    fn trace(&self, options: &Options) -> Sum {
        let mut lines = Vec::new();
        let sum = runs::run_all(0..1, Sweep::SINGLE, |_| options.clone());
        let report = match sum.failure.as_ref().map(|failure| &failure.how) {
            Some(How::Violation(report)) => Some(Report::clone(report)),
            Some(How::Panic(_)) => None,
            None => runs::run_one(options).ok(),
        };
        if let Some(report) = report {
            lines.extend(report.trace);
            lines.push(format!("trace digest {}", report.digest));
        }
        match self.output {
            Output::Table => lines.iter().for_each(|line| say!("{line}")),
            Output::Json => lines.iter().for_each(|line| note!("{line}")),
        }
        sum
    }

    fn shrink(&self, failure: &Failure) -> Option<Shrunk> {
        let options = Options { trace: false, ..failure.options.clone() };
        let failing = match &failure.how {
            How::Panic(_) => Failing::Panic,
            How::Violation(report) => Failing::Invariant(report.violation.as_ref()?.invariant),
        };
        note!("{} failed; searching for a smaller run with the same failure", options.name());
        shrink(&options, Plan::of(&options), failing)
    }

    fn print(&self, sum: &Sum, shrunk: Option<&Shrunk>, missing: &[String]) {
        let command =
            sum.failure.as_ref().map(|failure| self.command(&failure.options)).unwrap_or_default();
        let failed = sum.failed.values().map(|(options, cause)| (self.command(options), &**cause));
        let failed = Vec::from_iter(failed.filter(|_| self.keep_going));
        if self.output == Output::Json {
            return say!("{}", show::as_json(sum, shrunk, missing, &command, &failed));
        }
        say!("{}\n\n{}\n", show::coverage(sum), show::totals(sum));
        if let Some(cases) = show::cases(sum) {
            say!("{cases}\n");
        }
        if let Some((wait, schedule)) = &sum.longest_wait {
            say!("the longest wait within the bound was {wait}: {}", self.command(schedule));
        }
        match &sum.failure {
            None => say!("all invariants held"),
            Some(failure) => say!("{}", show::failure(failure, &command)),
        }
        if let Some(shrunk) = shrunk {
            say!("{}", show::shrunk(shrunk));
        }
        if !missing.is_empty() {
            say!("{}", show::missing_coverage(sum, missing));
        }
        for (command, cause) in failed {
            say!("FAILED {command}: {cause}");
        }
    }

    /// The command that repeats a run.
    fn command(&self, options: &Options) -> String {
        let mut command = if options.directed {
            format!("quorate-sim --schedule {} --trace", options.schedule())
        } else {
            format!("quorate-sim --seed {} --trace", options.seed)
        };
        if self.hostile_party {
            command += " --hostile-party";
        }
        if self.worst_case {
            command += " --worst-case";
        }
        if self.large_cluster {
            command += " --large-cluster";
        }
        if self.bad_release {
            command += " --bad-release";
        }
        if self.halfway {
            command += " --halfway";
        }
        if let Some(mbits) = self.link_mbits {
            command += &format!(" --link-mbits {mbits}");
        }
        if self.restarts {
            command += " --restarts";
        }
        if let Some(replicas) = self.replicas {
            command += &format!(" --replicas {replicas}");
        }
        if let Some(behaviour) = &self.behaviour {
            command += &format!(" --behaviour {behaviour}");
        }
        if let Some(name) = self.control.as_ref().and_then(ValueEnum::to_possible_value) {
            command += &format!(" --control {}", name.get_name());
        }
        command
    }
}

fn exit_code(sum: &Sum, missing: &[String]) -> u8 {
    match sum.failure.as_ref().map(|failure| &failure.how) {
        Some(How::Panic(_)) => PANIC,
        Some(How::Violation(report)) => {
            let invariant = report.violation.as_ref().map(|violation| violation.invariant);
            if invariant == Some(Invariant::Progress) { PROGRESS } else { SAFETY }
        }
        None if !missing.is_empty() => MISSING_COVERAGE,
        None => 0,
    }
}
