//! A green run must mean that everything was checked, so each skip has to be declared.

use crate::Result;

pub const PATH: &str = "tests/suites/skips";

/// The declarations of all that a suite's output reports as skipped.
pub fn declared<'a>(output: &str, declarations: &'a str) -> Result<Vec<&'a str>> {
    let find = |name: &str| {
        let found = declarations.lines().find(|line| name_in(line) == name);
        found.ok_or_else(|| {
            format!("{name} was skipped: make it run, or declare it with a reason in {PATH}").into()
        })
    };
    output.lines().filter_map(skipped_in).map(find).collect()
}

/// Understands the reports of our scripts, pytest, Go and Node.js.
fn skipped_in(line: &str) -> Option<&str> {
    let after = |prefixes: &[&str]| prefixes.iter().find_map(|prefix| line.strip_prefix(prefix));
    if let Some(report) = after(&["SKIPPED ", "XFAIL "]) {
        return Some(name_in(report));
    }
    if let Some(count) = after(&["ℹ skipped ", "ℹ todo "]) {
        return (count != "0").then_some("tests of Node.js");
    }
    line.trim_start().strip_prefix("--- SKIP: ")?.split(' ').next()
}

fn name_in(line: &str) -> &str {
    line.split_once(": ").map_or(line, |(name, _)| name)
}
