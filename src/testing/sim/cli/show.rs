//! Formats the results as text and as a JSON object with stable names.

use super::runs::{Failure, How, Sum};
use comfy_table::{CellAlignment, Table, presets};
use quorate_sim::Report;
use quorate_sim::shrink::Shrunk;
use serde::Serialize;
use std::collections::BTreeMap;

/// Groups of the coverage, by the prefix of their names.
const GROUPS: [(&str, &str); 9] = [
    ("run ", "runs with"),
    ("behaviour ", "byzantine behaviours"),
    ("hostile client ", "hostile clients"),
    ("fault ", "faults"),
    ("event ", "events"),
    ("shown ", "messages with"),
    ("reject ", "rejected by correct replicas"),
    ("bytes ", "bytes between replicas"),
    ("", "clients"),
];

/// The prefix of the hard cases, which have their own table.
const CASE: &str = "case ";

/// The totals of all runs, in one line.
pub fn totals(sum: &Sum) -> String {
    format!(
        "{} runs, {} steps, {:.2} simulated hours; median per run: {} messages, {} requests",
        sum.runs,
        sum.steps,
        hours(sum),
        sum.median_messages(),
        sum.median_requests(),
    )
}

fn hours(sum: &Sum) -> f64 {
    sum.simulated as f64 / 3.6e9
}

pub fn coverage(sum: &Sum) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(["GROUP", "ITEM", "COUNT"]);
    let group_of = |item: &str| GROUPS.iter().position(|(prefix, _)| item.starts_with(prefix));
    for (index, (prefix, group)) in GROUPS.iter().enumerate() {
        let mut name = *group;
        for (item, count) in &sum.coverage.0 {
            if group_of(item) == Some(index) && !item.starts_with(CASE) {
                table.add_row([
                    name,
                    item.strip_prefix(prefix).unwrap_or(item),
                    &count.to_string(),
                ]);
                name = "";
            }
        }
    }
    if let Some(column) = table.column_mut(2) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table.to_string()
}

/// How many runs have reached each hard case of the safety rules; none if no run has reached any.
pub fn cases(sum: &Sum) -> Option<String> {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(["HARD CASE", "RUNS"]);
    for (item, count) in &sum.coverage.0 {
        if let Some(case) = item.strip_prefix(CASE) {
            table.add_row([case, &count.to_string()]);
        }
    }
    table.column_mut(1)?.set_cell_alignment(CellAlignment::Right);
    (!table.is_empty()).then(|| table.to_string())
}

/// A failed run: its last events, its plan, the violated invariant and the command to repeat it.
pub fn failure(failure: &Failure, command: &str) -> String {
    let name = failure.options.name();
    match &failure.how {
        How::Panic(text) => format!("{name}: a replica panicked: {text}\nto reproduce: {command}"),
        How::Violation(report) => {
            format!("{}\nto reproduce: {command}", describe_violation(report, &name))
        }
    }
}

fn describe_violation(report: &Report, name: &str) -> String {
    let violation = report.violation.as_ref().map(ToString::to_string).unwrap_or_default();
    format!(
        "last events:\n{}\n\nplan: {:#?}\n\n{name} violates {violation}",
        report.last_events().join("\n"),
        report.plan
    )
}

/// The smallest run found with the same failure.
pub fn shrunk(shrunk: &Shrunk) -> String {
    let description = match &shrunk.report {
        Some(report) => describe_violation(report, "the smaller run"),
        None => format!("plan: {:#?}\n\na replica still panics", shrunk.plan),
    };
    format!("\nsmallest run with the same failure, after {} attempts:\n{description}", shrunk.runs)
}

#[derive(Serialize)]
struct Summary<'a> {
    runs: u64,
    steps: u64,
    simulated_hours: f64,
    messages_median: u64,
    requests_median: u64,
    /// The longest wait within the bound, and its schedule, after a search for stalls.
    longest_wait_ms: Option<u64>,
    longest_wait_schedule: Option<String>,
    coverage: &'a BTreeMap<String, u64>,
    missing_coverage: &'a [String],
    failure: Option<FailedRun<'a>>,
    /// With `--keep-going`, the command and the cause of each failed run.
    failed: &'a [(String, &'a str)],
}

#[derive(Serialize)]
struct FailedRun<'a> {
    seed: u64,
    changes: &'a [u64],
    /// None after a panic.
    invariant: Option<String>,
    description: &'a str,
    command: &'a str,
    last_events: &'a [String],
    plan: Option<String>,
    shrunk_plan: Option<String>,
    shrunk_last_events: Option<&'a [String]>,
}

pub fn as_json(
    sum: &Sum,
    shrunk: Option<&Shrunk>,
    missing: &[String],
    command: &str,
    failed: &[(String, &str)],
) -> String {
    let failure = sum.failure.as_ref().map(|failure| {
        let (report, panic) = match &failure.how {
            How::Panic(text) => (None, text.as_str()),
            How::Violation(report) => (Some(report), ""),
        };
        let violation = report.and_then(|report| report.violation.as_ref());
        FailedRun {
            seed: failure.options.seed,
            changes: &failure.options.changes,
            invariant: violation.map(|violation| format!("{:?}", violation.invariant)),
            description: violation.map_or(panic, |violation| &violation.description),
            command,
            last_events: report.map_or(&[], |report| report.last_events()),
            plan: report.map(|report| format!("{:?}", report.plan)),
            shrunk_plan: shrunk.map(|shrunk| format!("{:?}", shrunk.plan)),
            shrunk_last_events: shrunk
                .and_then(|shrunk| shrunk.report.as_ref())
                .map(Report::last_events),
        }
    });
    let summary = Summary {
        runs: sum.runs,
        steps: sum.steps,
        simulated_hours: hours(sum),
        messages_median: sum.median_messages(),
        requests_median: sum.median_requests(),
        longest_wait_ms: sum.longest_wait.as_ref().map(|(wait, _)| wait.0 / 1_000),
        longest_wait_schedule: sum.longest_wait.as_ref().map(|(_, options)| options.schedule()),
        coverage: &sum.coverage.0,
        missing_coverage: missing,
        failure,
        failed,
    };
    serde_json::to_string_pretty(&summary).expect("all keys are strings")
}

pub fn missing_coverage(sum: &Sum, missing: &[String]) -> String {
    format!(
        "expected coverage is missing after {} seeds: {}\n\
         The runs no longer reach these items, so adapt their plans in src/testing/sim/plan.",
        sum.runs,
        missing.join(", ")
    )
}
