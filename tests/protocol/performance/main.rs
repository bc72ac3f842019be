//! A guard against performance regressions. It counts the work of typical operations, and compares
//! it with `counts.txt`. It measures no time, so the speed of the machine does not matter.
//!
//! This is a binary of its own, because counting allocations replaces the global allocator.

#![allow(unreachable_pub, reason = "this is no library")]

mod cluster;
mod counters;
mod loads;
mod node;
mod signature_pool;

use counters::{COUNTERS, Counter};
use loads::LOADS;
use std::fs;

const TABLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/performance/counts.txt");

const HEADER: &str = "\
# Work per operation, summed over four replicas and their client. See \"Counted work\" in docs/contributing/testing.md.
";

/// Allocations vary a little with the versions of Rust and of dependencies, and with optimization.
const ALLOCATION_TOLERANCE: f64 = 0.04;

#[test]
fn work_per_operation_matches_the_table() {
    let columns = LOADS.map(|load| load.measure());
    let found = COUNTERS.map(|(counter, _)| columns.map(|column| round(column[counter as usize])));
    if std::env::var("QUORATE_REWRITE").is_ok_and(|value| value == "1") {
        fs::write(TABLE, format_table(&found)).expect("a writable table");
    }
    let table = fs::read_to_string(TABLE).unwrap_or_default();
    let mut changes = Vec::new();
    for ((counter, name), found) in COUNTERS.into_iter().zip(found) {
        let Some(expected) = parse_row(&table, name) else {
            changes.push(format!("the row \"{name}\" is missing or malformed"));
            continue;
        };
        for ((load, expected), found) in LOADS.iter().zip(expected).zip(found) {
            if (found - expected).abs() > expected * tolerance(counter) {
                let load = load.name;
                let percent = 100.0 * (found / expected - 1.0);
                changes.push(format!("{load}: {name}: {expected} -> {found} ({percent:+.1} %)"));
            }
        }
    }
    assert!(
        changes.is_empty(),
        "the work per operation differs from tests/protocol/performance/counts.txt:\n  {}\nIf the change is \
         intended, run this command and commit the table:\n  QUORATE_REWRITE=1 cargo test --test \
         performance",
        changes.join("\n  ")
    );
}

/// Applies in both directions, so that an improvement lowers the limit.
fn tolerance(counter: Counter) -> f64 {
    match counter {
        Counter::Allocations | Counter::AllocatedBytes => ALLOCATION_TOLERANCE,
        _ => 0.0,
    }
}

/// Three decimals show one more message in the largest load.
fn round(value: f64) -> f64 {
    if value < 100.0 { (value * 1e3).round() / 1e3 } else { value.round() }
}

fn format_table(rows: &[[f64; LOADS.len()]]) -> String {
    let line = |name: &str, cells: [String; LOADS.len()]| {
        format!("{name:26}{}\n", cells.map(|cell| format!("{cell:>16}")).concat())
    };
    let mut table = HEADER.to_owned() + &line("", LOADS.map(|load| load.name.into()));
    for ((_, name), row) in COUNTERS.iter().zip(rows) {
        table += &line(name, row.map(|value| value.to_string()));
    }
    table
}

fn parse_row(table: &str, name: &str) -> Option<[f64; LOADS.len()]> {
    let cells = table.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace();
    let values: Option<Vec<f64>> = cells.map(|cell| cell.parse().ok()).collect();
    values?.try_into().ok()
}
