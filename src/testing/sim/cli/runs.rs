//! Runs seeds on all cores and collects those that fail.

use indicatif::{ProgressBar, ProgressStyle};
use quorate_core::sync::Mutex;
use quorate_core::types::Span;
use quorate_sim as sim;
use quorate_sim::search::Search;
use quorate_sim::world::Wait;
use quorate_sim::{Coverage, Options, Report};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::Write;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};

/// A failed run.
pub struct Failure {
    pub options: Options,
    /// The seed of the run, or of the search that found it.
    from: u64,
    pub how: How,
}

pub enum How {
    Violation(Box<Report>),
    /// A replica panicked with this message.
    Panic(String),
}

impl How {
    /// In one line.
    fn cause(&self) -> String {
        let text = match self {
            How::Violation(report) => report.violation.iter().map(ToString::to_string).collect(),
            How::Panic(text) => text.clone(),
        };
        text.replace('\n', " ")
    }
}

/// The combined results of all runs.
#[derive(Default)]
pub struct Sum {
    /// Number of finished runs.
    pub runs: u64,
    pub steps: u64,
    /// Simulated time, in microseconds.
    pub simulated: u64,
    messages: Vec<u64>,
    requests: Vec<u64>,
    /// Faults, events and messages that occurred.
    pub coverage: Coverage,
    pub proof_trace: Vec<String>,
    /// The longest wait of a client that a search for stalls has found within the bound.
    pub longest_wait: Option<(Span, Options)>,
    /// The failure with the lowest seed.
    pub failure: Option<Failure>,
    /// Each failed run with its cause, by its seed or that of its search. A whole [`Failure`] has
    /// all events of its run, so thousands of them would not fit in memory.
    pub failed: BTreeMap<u64, (Options, String)>,
}

/// How a range of seeds is run.
#[derive(Clone, Copy)]
pub struct Sweep {
    pub jobs: usize,
    /// Whether higher seeds still run after one has failed.
    pub keeps_going: bool,
}

impl Sweep {
    pub const SINGLE: Sweep = Sweep { jobs: 1, keeps_going: false };
}

impl Sum {
    /// Median number of delivered messages per run.
    pub fn median_messages(&self) -> u64 {
        median(&self.messages)
    }

    /// Median number of answered requests per run.
    pub fn median_requests(&self) -> u64 {
        median(&self.requests)
    }

    fn add(&mut self, report: &Report) {
        self.runs += 1;
        self.steps += report.steps;
        self.simulated += report.simulated.0;
        self.messages.push(report.messages);
        self.requests.push(report.requests);
        self.coverage.merge(&report.coverage);
        self.proof_trace.extend_from_slice(&report.proof_trace);
    }

    fn note_wait(&mut self, schedule: &Options, report: &Report) {
        if let Some(wait) = report.waits.get(&Wait::Outcome)
            && self.longest_wait.as_ref().is_none_or(|(longest, _)| wait > longest)
        {
            self.longest_wait = Some((*wait, schedule.clone()));
        }
    }

    fn fail(&mut self, failure: Failure) {
        self.failed.insert(failure.from, (failure.options.clone(), failure.how.cause()));
        if self.failure.as_ref().is_none_or(|first| failure.from < first.from) {
            self.failure = Some(failure);
        }
    }
}

fn median(values: &[u64]) -> u64 {
    let mut sorted = values.to_vec();
    sorted.sort_unstable();
    sorted.get(sorted.len() / 2).copied().unwrap_or(0)
}

thread_local! {
    static PANIC: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Records panics instead of printing them, to report them with their seed.
pub fn capture_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let earlier = PANIC.replace(panic.to_string());
        // A panic while another one unwinds ends the process.
        if !earlier.is_empty() {
            note!("{earlier}\n{panic}");
        }
    }));
}

pub fn run_one(options: &Options) -> Result<Report, Failure> {
    let failure = |how| Failure { options: options.clone(), from: options.seed, how };
    match catch_unwind(AssertUnwindSafe(|| sim::run(options))) {
        Err(_) => Err(failure(How::Panic(PANIC.take()))),
        Ok(report) if report.violation.is_some() => {
            // Repeat the run to record its events.
            let traced = sim::run(&Options { trace: true, ..options.clone() });
            Err(failure(How::Violation(Box::new(traced))))
        }
        Ok(report) => Ok(report),
    }
}

/// Runs the seeds of a range.
pub fn run_all(range: Range<u64>, sweep: Sweep, options: impl Fn(u64) -> Options + Sync) -> Sum {
    let bar = progress(range.end - range.start);
    let sum = for_each_seed(range, sweep, |seed, sum, _| {
        let outcome = run_one(&options(seed));
        bar.inc(1);
        add_outcome(sum, seed, outcome)
    });
    bar.finish_and_clear();
    sum
}

/// Runs a search with `count` schedules for each seed of a range. A failure ends its search.
pub fn search_all(range: Range<u64>, sweep: Sweep, count: u64, options: &Options) -> Sum {
    let bar = progress((range.end - range.start).saturating_mul(count));
    let sum = for_each_seed(range, sweep, |seed, sum, is_needed| {
        let mut search = Search::new(seed, options);
        for _ in 0..count {
            let schedule = search.propose();
            let outcome = run_one(&schedule);
            bar.inc(1);
            if let Ok(report) = &outcome {
                search.learn(&schedule, report);
                sum.lock().note_wait(&schedule, report);
            }
            if add_outcome(sum, seed, outcome) || !is_needed() {
                return true;
            }
        }
        false
    });
    bar.finish_and_clear();
    sum
}

/// Adds the result of a run. Returns whether it failed.
fn add_outcome(sum: &Mutex<Sum>, from: u64, outcome: Result<Report, Failure>) -> bool {
    let mut sum = sum.lock();
    match outcome {
        Ok(report) => sum.add(&report),
        Err(failure) => {
            if let How::Violation(report) = &failure.how {
                sum.add(report);
            }
            sum.fail(Failure { from, ..failure });
            return true;
        }
    }
    false
}

/// Calls `run` for each seed on several threads. `run` returns whether that seed has failed.
///
/// The last argument of `run` tells whether the seed is still needed.
fn for_each_seed(
    range: Range<u64>,
    sweep: Sweep,
    run: impl Fn(u64, &Mutex<Sum>, &dyn Fn() -> bool) -> bool + Sync,
) -> Sum {
    let next = AtomicU64::new(range.start);
    let end = AtomicU64::new(range.end);
    let sum = Mutex::new(Sum::default());
    std::thread::scope(|scope| {
        for _ in 0..sweep.jobs {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::SeqCst);
                    // Lower seeds than the failed one still finish, since they may fail too.
                    let is_needed = || seed < end.load(Ordering::SeqCst);
                    if !is_needed() {
                        return;
                    }
                    if !run(seed, &sum, &is_needed) {
                        continue;
                    }
                    if sweep.keeps_going {
                        // Ctrl-C may come before the report.
                        note!("seed {seed} has failed; going on");
                    } else {
                        end.fetch_min(seed, Ordering::SeqCst);
                    }
                }
            });
        }
    });
    sum.into_inner()
}

/// A progress bar, shown only on a terminal.
fn progress(count: u64) -> ProgressBar {
    if count < 2 {
        return ProgressBar::hidden();
    }
    let template = "{elapsed_precise} {wide_bar} {pos}/{len} runs, {per_sec}, {eta} left";
    let style =
        ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(count).with_style(style)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_sweep_that_keeps_going_finds_all_failures() {
        for (keeps_going, expected) in [(false, vec![3]), (true, vec![3, 7])] {
            let sum = for_each_seed(0..10, Sweep { jobs: 1, keeps_going }, |seed, sum, _| {
                let how = How::Panic(String::new());
                let failure = Failure { options: Options::default(), from: seed, how };
                seed % 4 == 3 && add_outcome(sum, seed, Err(failure))
            });
            assert_eq!(Vec::from_iter(sum.failed.into_keys()), expected);
            assert_eq!(sum.failure.map(|lowest| lowest.from), Some(3));
        }
    }
}
