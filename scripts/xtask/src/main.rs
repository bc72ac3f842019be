//! Checks, long tests and benchmarks of this repository. `cargo xtask` lists them.

mod book;
mod check;
mod cluster;
mod compare;
mod components;
mod crates;
mod dist;
mod features;
mod http;
mod layers;
mod links;
mod long_tests;
mod markdown;
mod mutants;
mod process;
mod rules;
mod suites;

use clap::Parser;
use std::process::ExitCode;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Checks, long tests and benchmarks of this repository
#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Task {
    Test(suites::Options),
    /// Write the book's page of evidence, from the long suites that have run here
    Evidence,
    Check(check::Options),
    Book(book::Options),
    #[command(hide = true)]
    BookPreprocessor(book::preprocessor::Preprocessor),
    Dist(dist::Options),
    Soak(long_tests::Soak),
    Torture(long_tests::Torture),
    Fuzz(long_tests::Fuzz),
    Mutants(mutants::Options),
    Compare(compare::Options),
    #[command(hide = true)]
    Trial(compare::Trial),
}

fn main() -> ExitCode {
    match run(&Task::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("cargo xtask: {error}");
            ExitCode::FAILURE
        }
    }
}

/// All tasks run in the root directory of the repository.
fn run(task: &Task) -> Result {
    std::env::set_current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))?;
    match task {
        Task::Test(options) => suites::run(options),
        Task::Evidence => suites::evidence::publish(),
        Task::Check(options) => check::run(options),
        Task::Book(options) => book::run(options),
        Task::BookPreprocessor(preprocessor) => preprocessor.run(),
        Task::Dist(options) => dist::run(options),
        Task::Soak(options) => long_tests::soak(options),
        Task::Torture(options) => long_tests::torture(options),
        Task::Fuzz(options) => long_tests::fuzz(options),
        Task::Mutants(options) => mutants::run(options),
        Task::Compare(options) => compare::run(options),
        Task::Trial(trial) => trial.run(),
    }
}
