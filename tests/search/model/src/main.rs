//! Checks the scenarios of [`scenarios`]. The README explains them.

mod announcements;
mod check;
mod epochs;
mod replica_set;
mod scenarios;
mod voting_keys;

use scenarios::Scenario;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

fn main() -> ExitCode {
    let names: Vec<String> = std::env::args().skip(1).collect();
    let is_chosen = |scenario: &Scenario| match &names[..] {
        [] => !scenario.name.starts_with("long-"),
        names => names.iter().any(|name| scenario.name.starts_with(name.as_str())),
    };
    let chosen: Vec<Scenario> = scenarios::all().into_iter().filter(is_chosen).collect();
    if chosen.is_empty() {
        eprintln!("no scenario has a name that begins with {}", names.join(" or "));
        return ExitCode::from(2);
    }
    if run(&chosen) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs `scenarios` on two threads. Returns whether all results are the expected ones.
fn run(scenarios: &[Scenario]) -> bool {
    let next = AtomicUsize::new(0);
    let all_expected = AtomicBool::new(true);
    thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while let Some(scenario) = scenarios.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let outcome = (scenario.check)();
                    let mark = if outcome.is_expected { "ok        " } else { "UNEXPECTED" };
                    print!("{mark} {}: {}", scenario.name, outcome.text);
                    if !outcome.is_expected {
                        all_expected.store(false, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    all_expected.into_inner()
}
