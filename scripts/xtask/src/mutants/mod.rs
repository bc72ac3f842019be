//! Mutation testing: measures which mutants the simulator and the tests would notice.
//!
//! Bugs that we plant by hand show only what we have already thought of. So a machine makes them:
//!
//! 1. [`generate`] lists each guard that could be removed, each statement that could be deleted,
//!    and each comparison that could be off by one. [`selection`] takes a sample.
//! 2. [`copy`] builds all mutants of the sample into one copy of the repository, each behind a
//!    switch. A build for each mutant would take minutes.
//! 3. The *survey* runs each of the [`trials`] with all switches off, and notes which mutants it
//!    reaches.
//! 4. Each mutant is switched on alone, and meets the trials that reach it until one fails.
//! 5. The [`report`] lists the survivors. One that was never reached calls for new inputs, and one
//!    that was reached calls for a new rule.

mod copy;
mod generate;
mod report;
mod selection;
#[cfg(test)]
mod tests;
mod trials;

use crate::Result;
use clap::Args;
use copy::{Numbered, SourceCopy};
use generate::Mutant;
use report::{Report, Verdict, crate_of};
use selection::Selection;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use trials::{Judge, Runner, Surveyed, Trial};

/// Generate mutants, and report those that neither the simulator nor a test notices
#[derive(Args)]
#[command(after_help = "Examples:
  cargo xtask mutants                      a new sample of 200 mutants
  cargo xtask mutants --diff main          the mutants in the lines that you have changed
  cargo xtask mutants --only report.txt    the survivors of an earlier run, again
  cargo xtask mutants src/protocol/kv --judges simulator
  cargo xtask mutants src/protocol/pbft --judges crate --sample 1000

Survivors do not change the exit code, because many are harmless.
See docs/contributing/mutation-testing.md.")]
pub struct Options {
    #[command(flatten)]
    selection: Selection,
    /// Decides the sample and the simulated runs; by default derived from the clock
    #[arg(long)]
    seed: Option<u32>,
    /// Only list the mutants
    #[arg(long)]
    list: bool,
    /// What may catch a mutant
    #[arg(long, value_delimiter = ',', default_value = "simulator,tests,clusters,etcd")]
    judges: Vec<Judge>,
    /// Simulated runs among which to look for those that reach a mutant
    #[arg(long, value_name = "N", default_value = "600")]
    runs: u32,
    /// Simulate each mutant at most this often
    #[arg(long, value_name = "N", default_value = "100")]
    runs_per_mutant: usize,
    /// Time for each mutant with each kind of test; the shortest tests run first
    #[arg(long, value_name = "SECONDS", default_value = "90")]
    test_seconds: u64,
    /// Trials at the same time; by default twice the cores, because real clusters mostly wait
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=128))]
    jobs: Option<u8>,
}

const GATEWAY: &str = "src/etcd/gateway";

pub fn run(options: &Options) -> Result {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let seed = options.seed.map_or(now, u64::from);
    let (sample, candidates) = options.selection.choose(seed)?;
    eprintln!("{} of {candidates} mutants, with --seed {seed}", sample.len());
    if options.list || sample.is_empty() {
        for mutant in &sample {
            println!("{}  {}", mutant.name(), mutant.code);
        }
        return Ok(());
    }

    let copy = SourceCopy::new()?;
    let mut mutants: Numbered = sample.into_iter().enumerate().collect();
    let trials = build_trials(options, seed, &copy, &mut mutants)?;
    let surveyed = survey(options, &copy, trials)?;

    eprintln!("== switch each mutant on");
    let numbers: Vec<usize> = mutants.keys().copied().collect();
    let verdicts = in_parallel(options, &copy, &numbers, |runner, number| {
        let mutant = &mutants[number];
        let verdict = try_mutant(options, runner, &surveyed, *number, mutant)?;
        eprintln!("{number:4} {}: {verdict}", mutant.name());
        Ok(verdict)
    })?;

    let verdicts = numbers.into_iter().zip(verdicts).collect();
    let report = Report { mutants: &mutants, verdicts }.to_string();
    let file = copy.directory.join("report.txt");
    print!("{report}");
    std::fs::write(&file, report)?;
    eprintln!("wrote this report to {}", file.display());
    Ok(())
}

fn build_trials(
    options: &Options,
    seed: u64,
    copy: &SourceCopy,
    mutants: &mut Numbered,
) -> Result<Vec<Trial>> {
    let mut trials = Vec::new();
    if options.judges.contains(&Judge::Crate) {
        for directory in BTreeSet::from_iter(mutants.values().map(crate_of)) {
            eprintln!("== build the tests of {directory}");
            let arguments = format!("test --no-run --lib --manifest-path {directory}/Cargo.toml");
            for program in copy.build(&arguments, mutants)?.iter().filter(|one| one.is_test) {
                trials.extend(trials::tests_of_crate(program)?);
            }
        }
    }
    if options.judges.iter().any(|judge| ![Judge::Simulator, Judge::Crate].contains(judge)) {
        eprintln!("== build the tests");
        let programs = copy.build("test --no-run --tests", mutants)?;
        if mutants.values().any(|mutant| crate_of(mutant) == GATEWAY) {
            trials.extend(trials::etcd_scripts(copy));
        }
        for program in programs.iter().filter(|program| program.is_test) {
            trials.extend(trials::tests(program)?);
        }
    }
    if options.judges.contains(&Judge::Simulator) {
        eprintln!("== build the simulator");
        let programs = copy.build("build --release --package quorate-sim", mutants)?;
        let simulator = programs.first().ok_or("Cargo has built no simulator")?;
        let first = seed * 1000;
        trials.extend(trials::simulations(simulator, first..first + u64::from(options.runs)));
    }
    trials.retain(|trial| options.judges.contains(&trial.judge));
    Ok(trials)
}

/// Runs all trials without a mutant, and returns those that pass.
fn survey(options: &Options, copy: &SourceCopy, trials: Vec<Trial>) -> Result<Vec<Surveyed>> {
    eprintln!("== find out which mutants each of {} trials reaches", trials.len());
    let outcomes = in_parallel(options, copy, &trials, |runner, trial| runner.survey(trial))?;
    let mut surveyed = Vec::new();
    for (trial, outcome) in trials.into_iter().zip(outcomes) {
        match outcome {
            Some((duration, reached)) => surveyed.push(Surveyed { trial, duration, reached }),
            None if trial.judge == Judge::Simulator => {
                let name = trial.name;
                let problem = "the simulator fails without a mutant";
                return Err(format!("{problem}; fix that first: quorate-sim --{name}").into());
            }
            None => eprintln!("left out, because it fails without a mutant: {}", trial.name),
        }
    }
    Ok(surveyed)
}

fn try_mutant(
    options: &Options,
    runner: &Runner,
    surveyed: &[Surveyed],
    number: usize,
    mutant: &Mutant,
) -> Result<Verdict> {
    let reaching = |judge: Judge| {
        let of_judge = surveyed.iter().filter(|surveyed| surveyed.trial.judge == judge);
        of_judge.filter(|surveyed| surveyed.reached.contains(&number)).collect::<Vec<_>>()
    };
    let mut judges = vec![Judge::Simulator, Judge::Crate, Judge::Tests];
    // Real clusters are slow, so they judge only what is outside the simulator.
    if reaching(Judge::Simulator).is_empty() {
        judges.push(Judge::Clusters);
    }
    if crate_of(mutant) == GATEWAY {
        judges.push(Judge::Etcd);
    }

    let mut passed = Vec::new();
    for judge in judges {
        let mut candidates = reaching(judge);
        if judge == Judge::Crate {
            candidates.retain(|surveyed| surveyed.trial.is_in(&crate_of(mutant)));
        }
        let chosen = within_budget(options, judge, candidates.clone());
        for surveyed in &chosen {
            if runner.catches(surveyed, number)? {
                return Ok(Verdict::Caught { judge, trial: surveyed.trial.name.clone() });
            }
        }
        if !candidates.is_empty() {
            passed.push((judge, chosen.len(), candidates.len()));
        }
    }
    Ok(if passed.is_empty() { Verdict::NeverReached } else { Verdict::NotJudged(passed) })
}

fn within_budget<'a>(
    options: &Options,
    judge: Judge,
    mut trials: Vec<&'a Surveyed>,
) -> Vec<&'a Surveyed> {
    match judge {
        Judge::Simulator => trials.truncate(options.runs_per_mutant),
        Judge::Crate | Judge::Tests | Judge::Clusters => {
            trials.sort_by_key(|surveyed| surveyed.duration);
            let mut spent = Duration::ZERO;
            trials.retain(|surveyed| {
                let has_time = spent < Duration::from_secs(options.test_seconds);
                spent += surveyed.duration;
                has_time
            });
        }
        Judge::Etcd => {}
    }
    trials
}

/// Applies `work` to each item, with one runner for each job. Keeps the order of the items.
fn in_parallel<Item: Sync, Output: Send>(
    options: &Options,
    copy: &SourceCopy,
    items: &[Item],
    work: impl Fn(&Runner, &Item) -> Result<Output> + Sync,
) -> Result<Vec<Output>> {
    let cores = std::thread::available_parallelism()?.get();
    let jobs = options.jobs.map_or(2 * cores, usize::from);
    let next = AtomicUsize::new(0);
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        for number in 0..jobs {
            let next = &next;
            let work = &work;
            let sender = sender.clone();
            scope.spawn(move || {
                let runner = Runner { copy, number };
                loop {
                    let index = next.fetch_add(1, Ordering::Relaxed);
                    let Some(item) = items.get(index) else { return };
                    let output = work(&runner, item).map_err(|error| error.to_string());
                    sender.send((index, output)).expect("the receiver outlives the threads");
                }
            });
        }
    });
    let mut outputs: Vec<_> = receiver.try_iter().collect();
    outputs.sort_by_key(|(index, _)| *index);
    outputs.into_iter().map(|(_, output)| Ok(output?)).collect()
}
