//! Turns the runs of the long suites into the book's page of evidence.
//!
//! The runner keeps the output of each such run below `target`. This task counts what that output
//! reports, adds the figures to the raw results beside the page, and writes the page from those. So
//! the runs of one release may be spread over several machines and days.

use super::runner::bash;
use super::skips;
use super::table::{self, Suite, Table};
use crate::Result;
use crate::markdown::{self, replace_block, with_separators};
use crate::process::{CommandExt, target_directory};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub const PAGE: &str = "docs/reference/evidence.md";
const RAW_RESULTS: &str = "docs/reference/evidence.json";

/// The directory for the runs, beside the logs of the suites.
const RUNS: &str = "runs";

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(Serialize, Deserialize)]
pub struct Run {
    suite: String,
    /// Runs with different options add up, whereas a repetition replaces its predecessor.
    options: Vec<String>,
    version: String,
    /// When it ended, in milliseconds since 1970.
    ended: u128,
    seconds: u64,
    has_passed: bool,
    /// How many of its predecessors have failed. Many runs are random, so a later pass may be luck.
    earlier_failures: u32,
    figures: BTreeMap<String, u64>,
    details: Vec<String>,
    skips: BTreeSet<String>,
}

/// Keeps a run of a long suite, whose output is still among the `logs`.
pub fn keep(
    logs: &Path,
    suite: &Suite,
    options: &[String],
    took: Duration,
    has_passed: bool,
) -> Result {
    let run = Run {
        suite: suite.name.clone(),
        options: options.to_vec(),
        version: VERSION.into(),
        ended: SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis(),
        seconds: took.as_secs(),
        has_passed,
        earlier_failures: 0,
        figures: BTreeMap::new(),
        details: Vec::new(),
        skips: BTreeSet::new(),
    };
    fs::create_dir_all(logs.join(RUNS))?;
    let path = logs.join(RUNS).join(format!("{}-{}.json", run.suite, run.ended));
    fs::copy(logs.join(&suite.name), path.with_extension("log"))?;
    Ok(fs::write(path, serde_json::to_string(&run)?)?)
}

pub fn publish() -> Result {
    let table = Table::parse(&fs::read_to_string(table::PATH)?)?;
    let runs = merge(published()?, kept_runs(&table, &target_directory()?.join("suites"))?);
    let page = page(&table, &runs)?;
    fs::write(RAW_RESULTS, serde_json::to_string_pretty(&runs)? + "\n")?;
    fs::write(PAGE, page)?;
    println!("Wrote {PAGE}. Compare its figures with those in the README.");
    Ok(())
}

pub fn published() -> Result<Vec<Run>> {
    Ok(serde_json::from_str(&fs::read_to_string(RAW_RESULTS)?)?)
}

pub fn kept_runs(table: &Table, logs: &Path) -> Result<Vec<Run>> {
    let mut runs = Vec::new();
    for entry in fs::read_dir(logs.join(RUNS)).into_iter().flatten() {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "json") {
            let mut run: Run = serde_json::from_str(&fs::read_to_string(&path)?)?;
            if run.has_passed && run.version == VERSION {
                let log = path.with_extension("log");
                run.count(table, &log).map_err(|error| format!("{}: {error}", log.display()))?;
            }
            runs.push(run);
        }
    }
    Ok(runs)
}

impl Run {
    fn count(&mut self, table: &Table, log: &Path) -> Result {
        let script = &evidence_of(table.find(&self.suite)?)?.count;
        for line in bash(script).env("log", log).read()?.lines() {
            if let Some(detail) = line.strip_prefix("- ") {
                self.details.push(detail.into());
                continue;
            }
            let figure = line.split_once(' ').and_then(|(name, n)| Some((name, n.parse().ok()?)));
            let (name, number): (_, u64) = figure.ok_or(format!("{line:?} is no figure"))?;
            *self.figures.entry(name.into()).or_default() += number;
        }
        let declarations = fs::read_to_string(skips::PATH)?;
        let declared = skips::declared(&String::from_utf8_lossy(&fs::read(log)?), &declarations)?;
        self.skips = declared.into_iter().map(String::from).collect();
        Ok(())
    }
}

fn evidence_of(suite: &Suite) -> Result<&table::Evidence> {
    let missing = || format!("the suite {} lacks its `evidence` in {}", suite.name, table::PATH);
    Ok(suite.evidence.as_ref().ok_or_else(missing)?)
}

/// Keeps the latest run of this version for each suite and its options.
pub fn merge(published: Vec<Run>, mut kept: Vec<Run>) -> Vec<Run> {
    kept.sort_by_key(|run| run.ended);
    let mut latest: BTreeMap<_, Run> = BTreeMap::new();
    for mut run in published.into_iter().chain(kept).filter(|run| run.version == VERSION) {
        let key = (run.suite.clone(), run.options.clone());
        if let Some(known) = latest.get(&key) {
            if run.ended < known.ended {
                continue;
            }
            let follows_failure = run.ended > known.ended && !known.has_passed;
            run.earlier_failures = known.earlier_failures + u32::from(follows_failure);
        }
        latest.insert(key, run);
    }
    latest.into_values().collect()
}

pub fn page(table: &Table, runs: &[Run]) -> Result<String> {
    replace_block(&fs::read_to_string(PAGE)?, "evidence", "runs", &render(table, runs)?)
}

pub fn render(table: &Table, runs: &[Run]) -> Result<String> {
    let mut rows = Vec::new();
    let mut lists = Vec::new();
    let mut not_run = Vec::new();
    for suite in table.suites.iter().filter(|suite| suite.long) {
        let own = Vec::from_iter(runs.iter().filter(|run| run.suite == suite.name));
        let evidence = evidence_of(suite)?;
        let name = format!("`{}`", suite.name);
        if own.is_empty() {
            not_run.push(format!("The suite {name}: {}.", suite.about));
            continue;
        }
        let minutes = own.iter().map(|run| run.seconds).sum::<u64>().div_ceil(60).to_string();
        let options = own.iter().filter(|run| !run.options.is_empty());
        let options = options.map(|run| format!("<br>`{}`", run.options.join(" ")));
        let command = name.clone() + &String::from_iter(options);
        if own.iter().any(|run| !run.has_passed) {
            rows.push(vec![command, suite.about.clone(), "**a failure**".into(), minutes]);
            continue;
        }
        let fill = |text| fill_in(text, &own).map_err(|error| format!("{}: {error}", suite.name));
        let mut found = fill(&evidence.found)?;
        match own.iter().map(|run| run.earlier_failures).sum::<u32>() {
            0 => {}
            1 => found += ", after a failed run",
            failures => found += &format!(", after {failures} failed runs"),
        }
        rows.push(vec![command, fill(&evidence.ran)?, found, minutes]);

        let details = Vec::from_iter(own.iter().flat_map(|run| &run.details));
        if !details.is_empty() {
            let title = &evidence.details;
            lists.push(format!(
                "<details><summary>{title}</summary>\n\n{}\n\n</details>",
                list(details)
            ));
        }
        let skips = BTreeSet::from_iter(own.iter().flat_map(|run| &run.skips));
        not_run.extend(skips.into_iter().map(|skip| format!("In {name}, {skip}.")));
    }

    let header = ["suite", "what ran", "what it found", "minutes"].map(String::from);
    let table = markdown::table(header.into(), 3, rows.into_iter());
    let not_run = if not_run.is_empty() {
        "Every long suite has run, without a skip.".into()
    } else {
        list(not_run)
    };
    let introduction = match runs.first() {
        Some(Run { version, .. }) => {
            format!("These are the [results](evidence.json) for **Quorate {version}**.")
        }
        None => "No long suite has run for this release yet.".into(),
    };
    let blocks = [introduction, table].into_iter().chain(lists);
    Ok(Vec::from_iter(blocks.chain(["## What was not run".into(), not_run])).join("\n\n"))
}

fn list(items: Vec<impl std::fmt::Display>) -> String {
    Vec::from_iter(items.iter().map(|item| format!("- {item}"))).join("\n")
}

/// Replaces each `{NAME}` by the sum of that figure over the runs.
fn fill_in(text: &str, runs: &[&Run]) -> Result<String> {
    let Some((before, rest)) = text.split_once('{') else { return Ok(text.into()) };
    let (name, after) = rest.split_once('}').ok_or("a brace is not closed")?;
    let figures = runs.iter().filter_map(|run| run.figures.get(name).copied());
    let sum = figures.reduce(|sum, figure| sum + figure);
    let sum = sum.ok_or(format!("no run has reported the figure {name}; correct `count`"))?;
    Ok(format!("{before}{}{}", with_separators(sum.to_string()), fill_in(after, runs)?))
}
