//! Chooses among the suites of tests, checks their tools, and runs them.

pub mod evidence;
mod runner;
mod skips;
mod table;
#[cfg(test)]
mod tests;

use crate::Result;
use crate::process::{CommandExt, target_directory};
use clap::Args;
use runner::{Runner, bash};
use std::process::Command;
use table::{Build, Suite, Table};

/// Run the tests that your change calls for, the cheapest first
#[derive(Args)]
pub struct Options {
    /// Run these suites instead
    #[arg(conflicts_with_all = ["all", "since"])]
    suites: Vec<String>,
    /// Describe all suites, and mark those that would run
    #[arg(long)]
    list: bool,
    /// Run all suites that CI runs for each commit
    #[arg(long, conflicts_with = "since")]
    all: bool,
    /// Your change is all that differs from this commit [default: the upstream branch, or main]
    #[arg(long, value_name = "COMMIT")]
    since: Option<String>,
    /// Install the missing tools, some of which need root
    #[arg(long)]
    install: bool,
    /// Run suites side by side, as CI does; needs Linux
    #[arg(long, conflicts_with = "options")]
    overlap: bool,
    /// Options for a long suite
    #[arg(last = true, requires = "suites")]
    options: Vec<String>,
}

pub fn run(options: &Options) -> Result {
    let table = Table::parse(&std::fs::read_to_string(table::PATH)?)?;
    let chosen = choose(&table, options)?;
    if options.list {
        list(&table, &chosen);
        return Ok(());
    }
    run_chosen(
        &table,
        chosen,
        options,
        &mut Runner::new(&table, target_directory()?.join("suites"))?,
    )
}

fn choose<'a>(table: &'a Table, options: &Options) -> Result<Vec<&'a Suite>> {
    if options.all {
        return Ok(table.suites.iter().filter(|suite| !suite.long).collect());
    }
    if !options.suites.is_empty() {
        return options.suites.iter().map(|name| table.find(name)).collect();
    }
    let changed = changed_paths(options.since.as_deref())?;
    let (long, chosen): (Vec<_>, _) = called_for(table, &changed).partition(|suite| suite.long);
    if !long.is_empty() {
        println!("These long suites also guard your change, and run each night: {}", names(&long));
    }
    Ok(chosen)
}

fn called_for<'a>(table: &'a Table, changed: &str) -> impl Iterator<Item = &'a Suite> {
    table.suites.iter().filter(|suite| changed.lines().any(|path| suite.guards(path)))
}

/// One line for each path, whether its change is committed or not.
fn changed_paths(since: Option<&str>) -> Result<String> {
    let git = |words: &str| Command::new("git").words(words).read();
    let upstream = Command::new("git").words("rev-parse @{upstream}").output()?.status.success();
    let since = since.unwrap_or(if upstream { "@{upstream}" } else { "main" });
    let changed = git(&format!("diff --name-only --no-renames --merge-base {since}"))?;
    Ok(changed + &git("ls-files --others --exclude-standard")?)
}

fn names(suites: &[&Suite]) -> String {
    Vec::from_iter(suites.iter().map(|suite| &suite.name[..])).join(" ")
}

fn list(table: &Table, chosen: &[&Suite]) {
    for (long, title) in [(false, "For each commit"), (true, "Each night, and before a release")] {
        println!("\n{title}\n  {:<14} MINUTES", "SUITE");
        for Suite { name, minutes, about, tools, .. } in
            table.suites.iter().filter(|suite| suite.long == long)
        {
            let mark = if chosen.iter().any(|suite| suite.name == *name) { '*' } else { ' ' };
            let root = if tools.iter().any(|tool| tool == "root") { " (needs root)" } else { "" };
            println!("{mark} {name:<14} {minutes:>7}  {about}{root}");
        }
    }
    println!("\n{} has their commands, their tools, and the paths that they guard.", table::PATH);
}

fn run_chosen(
    table: &Table,
    chosen: Vec<&Suite>,
    options: &Options,
    runner: &mut Runner,
) -> Result {
    if chosen.is_empty() {
        println!("Nothing has changed. Name a suite, or pass --since, --all or --list.");
        return Ok(());
    }
    let minutes: f64 = chosen.iter().map(|suite| suite.minutes).sum();
    println!("Suites: {} (about {minutes:.0} minutes, and their builds)", names(&chosen));
    let mut missing = missing_tools(table, &chosen)?;
    if options.install {
        install(table, &chosen, &missing, runner)?;
        missing = missing_tools(table, &chosen)?;
    }
    for name in &missing {
        let tool = &table.tools[*name];
        let advice = if tool.install.is_some() { "pass --install" } else { &tool.advice };
        let users =
            Vec::from_iter(chosen.iter().copied().filter(|suite| suite.tools.contains(name)));
        println!("MISSING {name}, for {}: {advice}", names(&users));
    }

    let has_tools = |suite: &&Suite| !suite.tools.iter().any(|tool| missing.contains(&tool));
    let (mut ready, blocked): (Vec<_>, Vec<_>) = chosen.into_iter().partition(has_tools);
    if options.overlap {
        runner.run_overlapping(&ready)?;
    } else {
        ready.sort_by(|one, other| {
            one.build.cmp(&other.build).then(one.minutes.total_cmp(&other.minutes))
        });
        ready.iter().try_for_each(|suite| runner.run(suite, &options.options))?;
    }
    if !blocked.is_empty() {
        return Err(format!(
            "these suites lack their tools, and have not run: {}",
            names(&blocked)
        )
        .into());
    }
    runner.announce(if runner.skips.is_empty() {
        "passed"
    } else {
        "passed, except for these skips"
    });
    runner.skips.iter().for_each(|skip| println!("SKIPPED {skip}"));
    Ok(())
}

/// They are in the order in which the suites name them, because installing one may need another.
fn missing_tools<'a>(table: &Table, suites: &[&'a Suite]) -> Result<Vec<&'a String>> {
    let mut seen = std::collections::BTreeSet::new();
    let mut missing = Vec::new();
    for name in suites.iter().flat_map(|suite| &suite.tools).filter(|name| seen.insert(*name)) {
        if !bash(&table.tools[name].check).output()?.status.success() {
            missing.push(name);
        }
    }
    Ok(missing)
}

/// Installing mostly waits for downloads, so we compile meanwhile.
fn install(table: &Table, suites: &[&Suite], missing: &[&String], runner: &mut Runner) -> Result {
    let scripts = missing.iter().filter_map(|name| table.tools[*name].install.as_deref());
    let script = String::from_iter(scripts.map(|script| format!("({script})\n")));
    let mut installation = bash(&script).stdin(std::process::Stdio::null()).spawn()?;
    let needs_build = suites.iter().any(|suite| suite.build == Some(Build::Debug));
    let built = if needs_build { runner.build(Build::Debug) } else { Ok(()) };
    if !installation.wait()?.success() {
        return Err("the tools could not be installed; see the messages above".into());
    }
    built
}
