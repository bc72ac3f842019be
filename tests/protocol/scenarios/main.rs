//! Scenarios: runs a small cluster step by step, as text files describe it.
//!
//! Each `.scenario` file has commands, a line of dashes, and the expected results. At the end of
//! each scenario, the test also checks the invariants of the protocol.
//!
//! `QUORATE_SCENARIO=name` runs only the scenarios with that text in their name.
//! `QUORATE_REWRITE=1` writes the actual results into the files, for review as a diff.

#![allow(unreachable_pub, reason = "this is no library")]

mod commands;
mod invariants;

use commands::Scenario;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

/// A piece of a scenario file.
enum Piece {
    /// A comment or an empty line.
    Comment(String),
    /// Commands and their expected results.
    Step { commands: Vec<String>, expected: Vec<String> },
}

/// The line between commands and results.
const RULE: &str = "----";

fn parse(text: &str) -> Vec<Piece> {
    let mut pieces = Vec::new();
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        if line.is_empty() || line.starts_with('#') {
            pieces.push(Piece::Comment(line.to_string()));
            continue;
        }
        let mut commands = vec![line.to_string()];
        while let Some(line) = lines.next_if(|line| *line != RULE && !line.is_empty()) {
            commands.push(line.to_string());
        }
        lines.next_if_eq(&RULE);
        let mut expected = Vec::new();
        while let Some(line) = lines.next_if(|line| !line.is_empty()) {
            expected.push(line.to_string());
        }
        pieces.push(Piece::Step { commands, expected });
    }
    pieces
}

/// Runs the commands of a step, and returns its results.
fn run_step(commands: &[String], scenario: &mut Scenario) -> Vec<String> {
    let commands: Vec<&str> = commands.iter().map(String::as_str).collect();
    let lines = scenario.run(&commands);
    if lines.is_empty() { vec!["ok".to_string()] } else { lines }
}

/// Runs a scenario. Returns the file with the actual results, and whether the invariants held.
fn run(pieces: &[Piece]) -> (String, Result<(), String>) {
    let mut scenario = Scenario::default();
    let mut text = String::new();
    let mut outcome = Ok(());
    for piece in pieces {
        match piece {
            Piece::Comment(line) => text += &format!("{line}\n"),
            Piece::Step { commands, .. } if outcome.is_err() => {
                text += &format!("{}\n{RULE}\n", commands.join("\n"));
            }
            Piece::Step { commands, expected } => {
                let results = catch_unwind(AssertUnwindSafe(|| run_step(commands, &mut scenario)));
                let lines = results.unwrap_or_else(|panic| {
                    outcome = Err(format!("{}: {}", commands.join(" / "), reason(&*panic)));
                    expected.clone()
                });
                text += &format!("{}\n{RULE}\n{}\n", commands.join("\n"), lines.join("\n"));
            }
        }
    }
    if outcome.is_ok() {
        outcome = scenario.check_invariants().map(drop);
    }
    (text, outcome)
}

fn reason(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| text.to_string()))
        .unwrap_or_else(|| "panicked".to_string())
}

/// Describes the first lines in which two texts differ.
fn difference(expected: &str, found: &str) -> String {
    let mut left = expected.lines();
    let mut right = found.lines();
    for number in 1.. {
        match (left.next(), right.next()) {
            (Some(expected), Some(found)) if expected == found => {}
            (expected, found) => {
                let show = |line: Option<&str>| line.unwrap_or("(end of file)").to_string();
                return format!(
                    "line {number}\n    expected: {}\n    found:    {}",
                    show(expected),
                    show(found)
                );
            }
        }
    }
    unreachable!("the texts differ")
}

fn check(path: &Path) -> Result<(), String> {
    let text = std::fs::read_to_string(path).expect("a readable scenario file");
    if !text.starts_with('#') {
        return Err("the file must start with a comment that says what it shows".to_string());
    }
    let (found, outcome) = run(&parse(&text));
    if found != text && std::env::var_os("QUORATE_REWRITE").is_some() {
        std::fs::write(path, &found).expect("a writable scenario file");
    } else if found != text && outcome.is_ok() {
        return Err(difference(&text, &found));
    }
    outcome
}

fn scenarios() -> Vec<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
    let filter = std::env::var("QUORATE_SCENARIO").unwrap_or_default();
    let paths = std::fs::read_dir(directory)
        .expect("the directory of scenarios")
        .map(|entry| entry.expect("a readable directory").path());
    let mut scenarios: Vec<PathBuf> = paths
        .filter(|path| path.extension().is_some_and(|extension| extension == "scenario"))
        .filter(|path| {
            path.file_stem().is_some_and(|name| name.to_string_lossy().contains(&filter))
        })
        .collect();
    scenarios.sort();
    scenarios
}

#[test]
fn all_scenarios_have_expected_results() {
    let scenarios = scenarios();
    assert!(!scenarios.is_empty(), "no scenario has that name");
    let failures: Vec<String> = scenarios
        .iter()
        .filter_map(|path| {
            let failure = check(path).err()?;
            Some(format!("{}: {failure}", path.file_name()?.to_string_lossy()))
        })
        .collect();
    assert!(failures.is_empty(), "{} failed:\n{}", failures.len(), failures.join("\n"));
}
