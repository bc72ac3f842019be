//! Chooses the mutants of one measurement.

use super::generate::{self, Mutant};
use crate::Result;
use crate::process::CommandExt;
use clap::Args;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The code that is mutated.
const COVERED: [&str; 7] = [
    "src/protocol",
    "src/runtime/driver",
    "src/runtime/storage",
    "src/runtime/client",
    "src/runtime/ledger",
    "src/ops/admin",
    "src/etcd/gateway",
];

#[derive(Args)]
pub struct Selection {
    /// Only mutants in these files or directories
    #[arg(value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Only mutants in lines that have changed since this commit, e.g. main
    #[arg(long, value_name = "COMMIT")]
    diff: Option<String>,
    /// Only the mutants that this file names, e.g. the report of an earlier run
    #[arg(long, value_name = "FILE")]
    only: Option<PathBuf>,
    /// At most this many mutants, chosen at random
    #[arg(long, value_name = "N", default_value = "200")]
    sample: usize,
}

impl Selection {
    /// Returns the sample in the order of the code, and the number of mutants to choose from.
    pub fn choose(&self, seed: u64) -> Result<(Vec<Mutant>, usize)> {
        let mut mutants = all_mutants()?;
        if !self.paths.is_empty() {
            mutants.retain(|mutant| is_in_any(&mutant.file, &self.paths));
        }
        if let Some(commit) = &self.diff {
            let changed = changed_lines(&diff_since(commit)?);
            mutants.retain(|mutant| {
                mutant.lines.clone().any(|line| changed.contains(&(mutant.file.clone(), line)))
            });
        }
        if let Some(file) = &self.only {
            let text = fs::read_to_string(file)
                .map_err(|error| format!("cannot read {}: {error}", file.display()))?;
            let names: BTreeSet<_> = text.split_whitespace().collect();
            mutants.retain(|mutant| names.contains(mutant.name().as_str()));
        }
        if mutants.is_empty() && self.diff.is_none() {
            let covered = COVERED.join(", ");
            return Err(format!("this selects no mutant; the covered code is in {covered}").into());
        }
        let candidates = mutants.len();
        fastrand::Rng::with_seed(seed).shuffle(&mut mutants);
        mutants.truncate(self.sample);
        mutants.sort_by_key(|mutant| (mutant.file.clone(), mutant.line, mutant.column));
        Ok((mutants, candidates))
    }
}

/// The files of the working tree that Git does not ignore, including new ones.
pub fn source_files() -> Result<Vec<String>> {
    let listed =
        Command::new("git").words("ls-files -z --cached --others --exclude-standard").read()?;
    let files: BTreeSet<_> = listed.split('\0').filter(|file| Path::new(file).is_file()).collect();
    Ok(files.into_iter().map(String::from).collect())
}

fn all_mutants() -> Result<Vec<Mutant>> {
    let mut mutants = Vec::new();
    let mut only_for_tests = Vec::new();
    for file in source_files()? {
        let is_ours = !["/generated/", "/examples/", "/example.rs", "/import/"]
            .iter()
            .any(|part| file.contains(part));
        if !file.ends_with(".rs") || !is_ours || !is_in_any(&file, &COVERED) {
            continue;
        }
        let found = generate::find(&file, &fs::read_to_string(&file)?)
            .map_err(|error| format!("{file}:{}: {error}", error.span().start().line))?;
        mutants.extend(found.mutants);
        for module in found.test_modules {
            let directory = directory_of_submodules(&file).join(module);
            only_for_tests.push(directory.with_extension("rs"));
            only_for_tests.push(directory);
        }
    }
    mutants.retain(|mutant| !is_in_any(&mutant.file, &only_for_tests));
    Ok(mutants)
}

fn directory_of_submodules(file: &str) -> PathBuf {
    let file = Path::new(file);
    if file.ends_with("lib.rs") || file.ends_with("mod.rs") {
        file.with_file_name("")
    } else {
        file.with_extension("")
    }
}

fn is_in_any(file: &str, paths: &[impl AsRef<Path>]) -> bool {
    paths.iter().any(|path| Path::new(file).starts_with(path))
}

fn diff_since(commit: &str) -> Result<String> {
    let mut git = Command::new("git");
    git.words("diff --unified=0 --no-color --no-ext-diff --no-prefix --merge-base");
    git.args([commit, "--"]).read()
}

/// The files and numbers of the lines that a diff without context adds.
fn changed_lines(diff: &str) -> BTreeSet<(String, usize)> {
    let mut changed = BTreeSet::new();
    let mut file = "";
    for line in diff.lines() {
        if let Some(name) = line.strip_prefix("+++ ") {
            file = name;
        } else if let Some(lines) = lines_of_hunk(line) {
            changed.extend(lines.map(|number| (file.to_string(), number)));
        }
    }
    changed
}

/// Parses the new lines of `@@ -7,2 +9,3 @@`. A count of one is left out.
fn lines_of_hunk(header: &str) -> Option<std::ops::Range<usize>> {
    let new = header.strip_prefix("@@ ")?.split(' ').nth(1)?.strip_prefix('+')?;
    let (first, count) = new.split_once(',').unwrap_or((new, "1"));
    let first: usize = first.parse().ok()?;
    Some(first..first + count.parse::<usize>().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diff_selects_added_and_changed_lines() {
        let diff = "--- a.rs\n+++ a.rs\n@@ -1 +1 @@\n-x\n+y\n@@ -5,2 +4,0 @@ fn f() {\n-x\n-y\n\
                    --- b.rs\n+++ b.rs\n@@ -7,0 +8,2 @@\n+x\n+y\n";
        let expected = [("a.rs".into(), 1), ("b.rs".into(), 8), ("b.rs".into(), 9)];
        assert_eq!(changed_lines(diff), expected.into());
    }
}
